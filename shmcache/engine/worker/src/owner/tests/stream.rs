//! Streams through groups that fail, kills, replay and deletion in slices.

use super::stories::{is_what_was_written, survives_kills, Model, Story};
use crate::owner::collections::large::Opened;
use crate::owner::collections::stream::StreamId;
use crate::owner::testing::{run, Regions};
use crate::owner::{Entry, Owner};
use shm::layout::policy::Policy;
use shm::layout::Kind;
use shm::testing::Random;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Ids are milliseconds only.
#[derive(Clone, Default, PartialEq, Debug)]
struct Stream {
    last: u64,
    entries: BTreeSet<u64>,
    groups: BTreeMap<Vec<u8>, Group>,
}

#[derive(Clone, Default, PartialEq, Debug)]
struct Group {
    last: u64,
    /// Id -> consumer.
    pending: BTreeMap<u64, Vec<u8>>,
}

struct Streams;

impl Story for Streams {
    type Content = Stream;
    const PREFIX: &'static str = "x";
    const KEYS: u64 = 3;

    fn content(owner: &mut Owner, key: &[u8], entry: Entry) -> Stream {
        let Opened::Large(large) = owner.opened(key, Kind::Stream, entry) else {
            panic!("a stream is large")
        };
        let mut found = Stream {
            last: owner.stream_state(&large).last.ms,
            ..Stream::default()
        };
        let ranks = owner.entry_ranks(&large, StreamId::default(), StreamId::MAX);
        let ids = ranks.map(|rank| owner.entry_at(&large, rank).unwrap().ms);
        found.entries = ids.collect();
        for name in owner.groups(&large) {
            let ranks = owner.pending_ranks(&large, &name, StreamId::default(), StreamId::MAX);
            let pending = owner
                .pendings(&large, ranks)
                .map(|pending| (pending.id.ms, pending.consumer))
                .collect();
            let last = owner.group(&large, &name).unwrap().last.ms;
            found.groups.insert(name, Group { last, pending });
        }
        found
    }

    fn step(random: &mut Random, owner: &mut Owner, model: &mut Model<Streams>) {
        let (name, to) = (Self::key(random.below(Self::KEYS)), Self::key(random.below(Self::KEYS)));
        let group = format!("g{}", random.below(2)).into_bytes();
        let consumer = format!("c{}", random.below(3)).into_bytes();
        let text = |number: u64| number.to_string().into_bytes();
        let known = model.get(&name).cloned();
        let mut stream = known.clone().unwrap_or_default();
        let some: Vec<u64> = (0..3).map(|_| random.below(stream.last + 2)).collect();
        let ids: Vec<Vec<u8>> = some.iter().map(|&id| text(id)).collect();
        match random.below(100) {
            0..=44 => {
                stream.last += 1 + random.below(3);
                stream.entries.insert(stream.last);
                run(owner, &[b"XADD", &name, &text(stream.last), b"field", &[b'v'; 40]]);
            }
            45..=54 => {
                run(owner, &[b"XDEL", &name, &ids[0], &ids[1], &ids[2]]);
                stream.entries.retain(|id| !some.contains(id));
            }
            55..=59 => {
                run(owner, &[b"XTRIM", &name, b"MAXLEN", b"30"]);
                while stream.entries.len() > 30 {
                    stream.entries.pop_first();
                }
            }
            60..=64 => {
                run(owner, &[b"XGROUP", b"CREATE", &name, &group, b"0", b"MKSTREAM"]);
                stream.groups.entry(group).or_default();
                model.insert(name, stream);
                return;
            }
            65..=79 => {
                run(
                    owner,
                    &[
                        b"XREADGROUP",
                        b"GROUP",
                        &group,
                        &consumer,
                        b"COUNT",
                        b"3",
                        b"STREAMS",
                        &name,
                        b">",
                    ],
                );
                if let Some(group) = stream.groups.get_mut(&group) {
                    for &id in stream.entries.range(group.last + 1..).take(3) {
                        group.last = id;
                        group.pending.insert(id, consumer.clone());
                    }
                }
            }
            80..=87 => {
                run(owner, &[b"XACK", &name, &group, &ids[0], &ids[1], &ids[2]]);
                if let Some(group) = stream.groups.get_mut(&group) {
                    some.iter().for_each(|id| drop(group.pending.remove(id)));
                }
            }
            88..=90 => {
                // A group that is given up leaves nothing.
                owner.open_group();
                run(owner, &[b"XADD", &name, b"*", b"f", b"v"]);
                run(owner, &[b"XTRIM", &name, b"MAXLEN", b"1"]);
                owner.abandon_group();
            }
            91..=92 => {
                run(owner, &[b"COPY", &name, &to, b"REPLACE"]);
                if let Some(stream) = known.filter(|_| name != to) {
                    model.insert(to, stream);
                }
                return;
            }
            93 => {
                run(owner, &[b"XGROUP", b"DESTROY", &name, &group]);
                stream.groups.remove(&group);
            }
            94 => {
                run(owner, &[b"DEL", &name]);
                model.remove(&name);
                return;
            }
            _ => drop(owner.tick(Duration::from_millis(1))),
        }
        if known.is_some() || !stream.entries.is_empty() {
            model.insert(name, stream);
        }
    }
}

#[test]
fn they_are_what_was_written() {
    is_what_was_written::<Streams>(32 << 20, 1 << 20, 5, 20_000, 1_000);
}

#[test]
fn kills_leave_whole_ones_and_a_log_that_tells_the_same() {
    survives_kills::<Streams>(20, 7919, 40);
}

#[test]
fn a_compact_one_from_elsewhere_is_empty() {
    let regions = Regions::new();
    let mut owner = regions.create(16 << 20, 1 << 20, Policy::NoEviction);
    owner.put(b"x", Kind::Stream, &[1, 0, 0, 0, 0, 0, 0, 0], 0).unwrap();
    run(&mut owner, &[b"DUMP", b"x"]);
    run(&mut owner, &[b"COPY", b"x", b"y"]);
    run(&mut owner, &[b"XADD", b"x", b"1", b"f", b"v"]);
    owner.verify().unwrap();
}
