//! Lists through kills, replay and deletion in slices.

use super::stories::{is_what_was_written, survives_kills, Model, Story};
use crate::commands::latencies::Latencies;
use crate::owner::testing::{run, Regions};
use crate::owner::{Entry, Owner};
use shm::layout::policy::Policy;
use shm::layout::Kind;
use shm::log::record::records;
use shm::log::tailer::read_groups;
use shm::parts::is_part_key;
use shm::testing::Random;
use std::time::Duration;

struct Lists;

/// Many that share a part, some that fill half of one or all of it, some that need one to themselves.
fn element(number: u64) -> Vec<u8> {
    const WIDTHS: [usize; 8] = [0, 0, 0, 0, 90, 127, 253, 1000];
    let width = WIDTHS[number as usize % WIDTHS.len()];
    format!("e{number:0width$}").into_bytes()
}

impl Story for Lists {
    type Content = Vec<Vec<u8>>;
    const PREFIX: &'static str = "l";
    const KEYS: u64 = 3;

    fn content(owner: &mut Owner, key: &[u8], entry: Entry) -> Self::Content {
        let elements = owner.elements(key, Kind::List, entry);
        elements.into_iter().map(|element| element.value).collect()
    }

    fn step(random: &mut Random, owner: &mut Owner, model: &mut Model<Lists>) {
        let (name, to) = (Self::key(random.below(Self::KEYS)), Self::key(random.below(Self::KEYS)));
        let (element, other) = (element(random.below(60)), element(random.below(12)));
        let list = model.entry(name.clone()).or_default();
        let rank = random.below(list.len() as u64 + 1) as usize;
        match random.below(100) {
            0..=29 => {
                let some: Vec<Vec<u8>> = (0..1 + random.below(12)).map(self::element).collect();
                let left = random.below(2) == 0;
                let push: &[u8] = if left { b"LPUSH" } else { b"RPUSH" };
                if list.len() > 128 && random.below(2) == 0 {
                    // In a batch; to a large list, so that they run together.
                    let commands: Vec<Words> = some.iter().map(|element| words(&[push, &name, element])).collect();
                    execute(owner, &commands);
                } else {
                    let mut args: Vec<&[u8]> = vec![push, &name];
                    args.extend(some.iter().map(Vec::as_slice));
                    run(owner, &args);
                }
                if left {
                    list.splice(0..0, some.into_iter().rev());
                } else {
                    list.extend(some);
                }
            }
            30..=59 => {
                let after = random.below(2) == 0;
                run(
                    owner,
                    &[b"LINSERT", &name, if after { b"AFTER" } else { b"BEFORE" }, &other, &element],
                );
                if let Some(at) = list.iter().position(|pivot| *pivot == other) {
                    list.insert(at + after as usize, element);
                }
            }
            60..=69 => {
                let (left, count) = (random.below(2) == 0, random.below(20) as usize);
                run(
                    owner,
                    &[if left { b"LPOP" } else { b"RPOP" }, &name, count.to_string().as_bytes()],
                );
                let count = count.min(list.len());
                if left {
                    list.drain(..count);
                } else {
                    list.truncate(list.len() - count);
                }
            }
            70..=79 => {
                let length = list.len();
                let moved = list.pop();
                run(owner, &[b"RPOPLPUSH", &name, &to]);
                if let Some(moved) = moved {
                    model.entry(to).or_default().insert(0, moved);
                }
                assert!(length < 100_000);
            }
            80..=87 => {
                let backward = random.below(2) == 0;
                run(owner, &[b"LREM", &name, if backward { b"-3" } else { b"3" }, &other]);
                let mut left = 3;
                let stays = |one: &Vec<u8>| {
                    let goes = left > 0 && *one == other;
                    left -= goes as usize;
                    !goes
                };
                if backward {
                    list.reverse();
                    list.retain(stays);
                    list.reverse();
                } else {
                    list.retain(stays);
                }
            }
            88..=93 => {
                run(owner, &[b"LSET", &name, rank.to_string().as_bytes(), &element]);
                if let Some(old) = list.get_mut(rank) {
                    *old = element;
                }
            }
            94..=95 => {
                let last = rank + random.below(200) as usize;
                run(
                    owner,
                    &[
                        b"LTRIM",
                        &name,
                        (rank / 4).to_string().as_bytes(),
                        last.to_string().as_bytes(),
                    ],
                );
                list.truncate(last + 1);
                list.drain(..(rank / 4).min(list.len()));
            }
            96 => {
                // A group that is given up leaves nothing, not even new numbers.
                owner.open_group();
                for _ in 0..30 {
                    run(owner, &[b"LINSERT", &name, b"AFTER", b"e1", b"never"]);
                }
                run(owner, &[b"RPOPLPUSH", &name, &to]);
                owner.abandon_group();
            }
            97 => {
                run(owner, &[b"COPY", &name, &to, b"REPLACE"]);
                let copied = list.clone();
                if !copied.is_empty() && name != to {
                    model.insert(to, copied);
                }
            }
            98 => {
                run(owner, &[b"DEL", &name]);
                list.clear();
            }
            _ => drop(owner.tick(Duration::from_millis(1))),
        }
        model.retain(|_, list| !list.is_empty());
    }
}

#[test]
fn lists_are_what_was_written() {
    is_what_was_written::<Lists>(64 << 20, 4 << 20, 17, 15_000, 1_000);
}

#[test]
fn kills_leave_lists_in_order_and_a_log_that_tells_the_same() {
    survives_kills::<Lists>(25, 104_729, 100);
}

type Words = Vec<Vec<u8>>;

fn words(command: &[&[u8]]) -> Words {
    command.iter().map(|word| word.to_vec()).collect()
}

/// The results of a batch.
fn execute(owner: &mut Owner, commands: &[Words]) -> Vec<u8> {
    let mut batch = Vec::new();
    rmp::encode::write_array_len(&mut batch, commands.len() as u32).unwrap();
    for command in commands {
        rmp::encode::write_array_len(&mut batch, command.len() as u32).unwrap();
        command
            .iter()
            .for_each(|word| rmp::encode::write_bin(&mut batch, word).unwrap());
    }
    let mut latencies = Latencies::default();
    let reply = owner.execute(&batch, 0, &mut latencies).unwrap();
    let calls: u64 = latencies.commands.called().map(|(_, calls)| calls.calls).sum();
    assert_eq!(calls, commands.len() as u64);
    let mut results = &reply[..];
    rmp::decode::read_array_len(&mut results).unwrap();
    results.to_vec()
}

/// What the log calls the changes of keys from this position on.
fn events(owner: &Owner, position: &mut u64) -> Vec<(Vec<u8>, u8)> {
    let mut log = Vec::new();
    while *position < owner.log_position() {
        *position = read_groups(owner.log.map(), *position, usize::MAX, &mut log).unwrap();
    }
    let all = records(&log).map(|record| record.unwrap().0);
    let of_keys = all.filter(|record| !is_part_key(record.key));
    of_keys.map(|record| (record.key.to_vec(), record.event)).collect()
}

#[test]
fn pushes_that_run_together_tell_what_they_tell_apart() {
    let mut random = Random(9);
    let regions = [Regions::new(), Regions::new()];
    let [mut together, mut apart] = regions
        .each_ref()
        .map(|regions| regions.create(64 << 20, 16 << 20, Policy::NoEviction));
    let mut positions = [0, 0];
    run(&mut together, &[b"SET", b"text", b"x"]);
    run(&mut apart, &[b"SET", b"text", b"x"]);
    for round in 0..300 {
        let mut commands: Vec<Words> = Vec::new();
        for _ in 0..1 + random.below(8) {
            let name: &[u8] = [&b"LPUSH"[..], b"RPUSH", b"lpush", b"LLEN", b"LPOP"][random.below(5) as usize];
            let key: &[u8] = [&b"a"[..], b"a", b"b", b"text"][random.below(4) as usize];
            for _ in 0..1 + random.below(100) {
                let mut command = words(&[name, key]);
                if name.to_ascii_uppercase().ends_with(b"PUSH") {
                    // Seldom two.
                    command.extend((0..1 + random.below(12) / 11).map(|_| element(random.below(99))));
                }
                commands.push(command);
            }
        }
        let replies: Vec<u8> = commands
            .iter()
            .flat_map(|command| execute(&mut apart, std::slice::from_ref(command)))
            .collect();
        assert_eq!(execute(&mut together, &commands), replies, "round {round}");
        assert_eq!(events(&together, &mut positions[0]), events(&apart, &mut positions[1]));
    }
    let all = [words(&[b"LRANGE", b"a", b"0", b"-1"]), words(&[b"LRANGE", b"b", b"0", b"-1"])];
    assert_eq!(execute(&mut together, &all), execute(&mut apart, &all));
    assert!(together.log_position() < apart.log_position(), "parts are written less often");
    together.verify().unwrap();
    apart.verify().unwrap();
}
