use crate::owner::testing::{run, Regions};
use crate::owner::Owner;
use protocol::Refused;
use shm::failpoint::{arm, FAIL_POINTS};
use shm::layout::policy::Policy;
use shm::log::tailer::read_groups;
use shm::pins::viewer::Viewer;
use shm::pins::Pin;
use shm::testing::Random;
use std::os::fd::AsRawFd;
use std::panic::{catch_unwind, AssertUnwindSafe};

const KEYS: [&str; 3] = ["a", "b", "c"];

fn create(regions: &Regions) -> Owner {
    regions.create(64 << 20, 32 << 20, Policy::NoEviction)
}

fn call(owner: &mut Owner, command: &str) -> Vec<u8> {
    run(owner, &command.split(' ').map(str::as_bytes).collect::<Vec<_>>())
}

fn state(owner: &mut Owner) -> Vec<Option<(Vec<u8>, u64)>> {
    KEYS.map(|key| {
        owner
            .lookup(key.as_bytes())
            .map(|entry| (owner.value(&entry).to_vec(), owner.deadline(&entry)))
    })
    .into()
}

fn log_since(owner: &Owner, position: u64) -> Vec<u8> {
    let mut log = Vec::new();
    read_groups(owner.log.map(), position, usize::MAX, &mut log).unwrap();
    log
}

fn draw(random: &mut Random, size: u64) -> String {
    let (key, other) = (KEYS[random.below(3) as usize], KEYS[random.below(3) as usize]);
    let (at, far, text) = (random.below(size + 300), random.below(size), random.below(1 << 40));
    match random.below(24) {
        0..4 => format!("SETBIT {key} {} {}", 8 * at + text % 8, far % 2),
        4..7 => format!("SETRANGE {key} {at} {text}"),
        7..10 => format!("APPEND {key} {}", "x".repeat(1 + text as usize % 600)),
        10..13 => format!(
            "BITFIELD {key} INCRBY u9 {} 3 SET i64 {} {text} GET u16 #{}",
            8 * at + 3,
            8 * far,
            at / 2
        ),
        13..16 => format!("PEXPIREAT {key} {}", (1 << 42) + text),
        16 => format!("GETRANGE {key} -700 -1"),
        17 => format!("PEXPIRETIME {key}"),
        18 => format!("STRLEN {key}"),
        19 => format!("COPY {key} {other} REPLACE"),
        20 => format!("SET {key} {}", "y".repeat(size as usize)),
        21 => format!("PERSIST {key}"),
        22 => format!("RENAME {key} {other}"),
        _ => format!("DEL {key}"),
    }
}

/// The reference runs the same commands outside groups.
#[test]
fn groups_equal_single_commands_through_undos_kills_and_replication() {
    let (mut random, mut kills) = (Random(56), 0);
    for size in [1024, 3000, 30_000, 200_000] {
        let regions = [(); 3].map(|()| Regions::new());
        let [mut owner, mut reference, mut replica] = regions.each_ref().map(create);
        for round in 0..400 {
            let (start, commits) = (owner.log_position(), random.below(6) > 0);
            owner.open_group();
            for _ in 0..=random.below(7) {
                let command = draw(&mut random, size);
                if random.below(4) == 0 {
                    owner.next_unit();
                }
                if random.below(8) == 0 {
                    let twice = |owner: &mut Owner| Err::<(), _>([call(owner, &command), call(owner, &command)]);
                    owner.within(twice).unwrap_err();
                } else {
                    let reply = call(&mut owner, &command);
                    assert!(
                        !commits || reply == call(&mut reference, &command),
                        "{size} {round} {command:.60}"
                    );
                }
            }
            if commits {
                owner.prepare_group(7, 1, None).unwrap();
                arm(
                    Some(FAIL_POINTS[random.below(FAIL_POINTS.len() as u64) as usize].1),
                    random.below(2) as _,
                );
                let is_killed = catch_unwind(AssertUnwindSafe(|| owner.commit_prepared(&[]))).is_err();
                arm(None, 0);
                if is_killed {
                    drop(owner);
                    (owner, kills) = (regions[0].attach_committing().unwrap(), kills + 1);
                }
            } else {
                owner.abandon_group();
            }
            replica.apply(&log_since(&owner, start)).unwrap();
            let expected = state(&mut reference);
            assert!(
                state(&mut owner) == expected && state(&mut replica) == expected,
                "{size} {round}"
            );
        }
        owner.verify().unwrap();
        replica.verify().unwrap();
    }
    assert!(kills > 100, "{kills}");
}

#[test]
fn a_group_neither_moves_nor_logs_the_value_also_on_a_replica() {
    let regions = [(); 2].map(|()| Regions::new());
    let [mut owner, mut replica] = regions.each_ref().map(create);
    run(&mut owner, &[b"SET", b"a", &vec![0; 1_000_000], b"EX", b"1000"]);
    // The first one moves the value, and gives it room.
    call(&mut owner, "APPEND a x");
    replica.apply(&log_since(&owner, 0)).unwrap();
    let places = |owner: &mut Owner| (owner.lookup(b"a").unwrap().offset, owner.log_position());
    let before = [places(&mut owner), places(&mut replica)];
    let commands = [
        "SETBIT a 7 1",
        "SETBIT a 7000000 1",
        "EXPIRE a 2000",
        "APPEND a x",
        "BITFIELD a SET u1 1 1 SET u1 7900000 1",
    ];
    owner
        .grouped(|owner| Ok::<_, Refused>(commands.map(|command| call(owner, command))))
        .unwrap();
    call(&mut owner, "BITFIELD a SET u1 2 1 SET u1 7900001 1");
    replica.apply(&log_since(&owner, before[0].1)).unwrap();
    assert!(state(&mut owner) == state(&mut replica));
    for (before, after) in before.iter().zip([places(&mut owner), places(&mut replica)]) {
        assert!(after.0 == before.0 && after.1 - before.1 < 700, "{before:?} {after:?}");
    }
}

#[test]
fn a_view_keeps_its_bytes_whenever_it_begins() {
    for (is_prepared, is_killed) in [(false, false), (true, false), (true, true)] {
        let regions = Regions::new();
        let mut owner = create(&regions);
        run(&mut owner, &[b"SET", b"a", &vec![b'.'; 200_000]]);
        let reader = regions.reader();
        let mut viewer = Viewer::new(format!("/dev/fd/{}", regions.hints.as_raw_fd()).into());
        owner.open_group();
        call(&mut owner, "SETRANGE a 0 x");
        call(&mut owner, "SETRANGE a 2 y");
        if is_prepared {
            owner.write_group(None).unwrap();
        }
        let viewed = reader.read(b"a", |_, glimpse| {
            let at = glimpse.offset.at() + glimpse.meta.value_at();
            viewer.pin(&reader, Pin::of(at, glimpse.meta.value_bytes())).map(|_| at)
        });
        owner.prepare_group(7, 1, None).unwrap();
        if is_killed {
            drop(owner);
            owner = regions.attach_committing().unwrap();
        }
        owner.commit_prepared(&[]);
        assert_eq!(owner.map.slice(viewed.unwrap().unwrap().unwrap(), 4), b"....");
        assert!(call(&mut owner, "GETRANGE a 0 3").ends_with(b"x.y."));
        owner.verify().unwrap();
    }
}

#[test]
fn a_draft_outlives_the_evictions_and_moves_of_its_group() {
    let (regions, mut random, mut commits) = (Regions::new(), Random(3), 0);
    let mut owner = regions.create(4 << 20, 1 << 20, Policy::AllKeysLru);
    for round in 0..400 {
        let mut model = vec![b'.'; [2000, 40_000, 300_000][round % 3]];
        run(&mut owner, &[b"SET", b"a", &model]);
        owner.open_group();
        for at in 0..4 {
            if !call(&mut owner, &format!("SETRANGE a {at} x"))
                .windows(3)
                .any(|word| word == b"OOM")
            {
                model[at] = b'x';
            }
            let bytes = random.below([3000, 50_000, 1_200_000][(round + at) % 3]) as usize;
            run(&mut owner, &[b"SET", &random.below(300).to_le_bytes(), &vec![0; bytes]]);
        }
        if owner.commit_group().is_ok() {
            commits += 1;
            assert!(state(&mut owner)[0] == Some((model, 0)), "{round}");
        }
        owner.verify().unwrap();
    }
    assert!(commits > 300 && owner.counters.evicted > 300, "{commits}");
}
