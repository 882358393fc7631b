//! Groups that are too large for the log's ring, and groups of several units.

use crate::owner::testing::{run, Regions};
use crate::owner::Owner;
use shm::failpoint::{arm, FailPoint};
use shm::layout::log;
use shm::layout::policy::Policy;
use shm::log::record::records;
use shm::log::tailer::read_groups;
use shm::log::{Effect, LogTailer};
use std::os::fd::AsFd;
use std::panic::{catch_unwind, AssertUnwindSafe};

const RING_BYTES: u64 = 64 << 10;

/// Keys, and how long their values are: many small ones, some that go by reference, both.
fn groups() -> [Vec<usize>; 3] {
    [
        vec![20; 1500],
        vec![3000; 40],
        (0..1500).map(|number| number % 1100).collect(),
    ]
}

fn set_all(owner: &mut Owner, sizes: &[usize], byte: u8) -> Vec<u8> {
    let pairs: Vec<_> = sizes
        .iter()
        .enumerate()
        .map(|(number, &size)| (format!("key:{number}").into_bytes(), vec![byte; size]))
        .collect();
    let mut args: Vec<&[u8]> = vec![b"MSET"];
    args.extend(pairs.iter().flat_map(|(key, value)| [key.as_slice(), value]));
    run(owner, &args)
}

fn assert_all(owner: &mut Owner, sizes: &[usize], byte: u8) {
    for (number, &size) in sizes.iter().enumerate() {
        let entry = owner.lookup(format!("key:{number}").as_bytes()).expect("a key of the group");
        assert!(owner.value(&entry) == vec![byte; size], "key {number}");
    }
}

#[test]
fn a_group_larger_than_the_ring_is_there_whole_or_not_at_all() {
    let points = [
        (FailPoint::LogWritten, 0, false),
        (FailPoint::GroupLogged, 0, true),
        (FailPoint::BucketOdd, 30, true),
        (FailPoint::GroupHalfApplied, 0, true),
        (FailPoint::GroupHalfApplied, 39, true),
        (FailPoint::Applied, 0, true),
    ];
    for sizes in groups() {
        for (point, after, is_done) in points {
            let regions = Regions::new();
            let mut owner = regions.create(16 << 20, RING_BYTES, Policy::NoEviction);
            set_all(&mut owner, &sizes, b'a');
            arm(Some(point), after);
            let crashed = catch_unwind(AssertUnwindSafe(|| set_all(&mut owner, &sizes, b'b'))).is_err();
            arm(None, 0);
            assert!(crashed, "{point:?}");
            drop(owner);
            let mut owner = regions.attach().unwrap();
            assert_all(&mut owner, &sizes, if is_done { b'b' } else { b'a' });
            assert_eq!(set_all(&mut owner, &sizes, b'c')[0], 0xa2, "OK");
            assert_all(&mut owner, &sizes, b'c');
            owner.verify().unwrap();
        }
    }
}

#[test]
fn tailers_get_the_records_of_a_large_group() {
    let regions = Regions::new();
    let mut owner = regions.create(16 << 20, RING_BYTES, Policy::NoEviction);
    run(&mut owner, &[b"SET", b"before", b"1"]);
    let (start, seq) = (owner.log.head(), owner.log.seq);
    let _tailer = LogTailer::register(regions.log.as_fd(), "test", None).unwrap();
    set_all(&mut owner, &[20; 1500], b'a');
    owner.open_group();
    for number in 0..1500 {
        run(&mut owner, &[b"DEL", format!("key:{number}").as_bytes()]);
    }
    owner.commit_group().unwrap();
    let mut data = Vec::new();
    let end = read_groups(owner.log.map(), start, usize::MAX, &mut data).unwrap();
    assert_eq!(end, owner.log.head());
    let read: Vec<_> = records(&data).map(|item| item.unwrap().0).collect();
    assert_eq!(read.len(), 3000);
    for (number, record) in read.iter().enumerate() {
        assert_eq!(record.seq, seq + 1 + number as u64);
        assert_eq!(record.effect, if number < 1500 { Effect::Set } else { Effect::Delete });
        assert_eq!(record.more, number % 1500 != 1499);
    }
    // Another host gets all of it, too.
    let others = Regions::new();
    let mut other = others.create(16 << 20, RING_BYTES, Policy::NoEviction);
    assert_eq!(other.apply(&data).unwrap(), 3000);
    assert!(other.lookup(b"key:7").is_none());
}

#[test]
fn large_groups_take_memory_only_while_somebody_needs_them() {
    let regions = Regions::new();
    let mut owner = regions.create(16 << 20, RING_BYTES, Policy::NoEviction);
    let size = || {
        std::fs::File::from(regions.log.try_clone().unwrap())
            .metadata()
            .unwrap()
            .len()
    };
    let empty = size();
    assert_eq!(empty, log::RING_AT + RING_BYTES);
    let mut tailer = LogTailer::register(regions.log.as_fd(), "slow", None).unwrap();
    set_all(&mut owner, &[20; 1500], b'a');
    let one = size() - empty;
    assert!(one > 1500 * 80);
    owner.log.tidy();
    assert_eq!(size() - empty, one, "the tailer has yet to read it");
    for _ in 0..50 {
        set_all(&mut owner, &[20; 1500], b'b');
        set_all(&mut owner, &[21; 1500], b'b');
    }
    assert!(size() - empty <= 8 * RING_BYTES + 2 * one);
    let mut data = Vec::new();
    assert!(tailer.poll(usize::MAX, &mut data).is_err(), "it was overtaken");
    tailer.resume_at_oldest();
    tailer.poll(usize::MAX, &mut data).unwrap();
    assert!(records(&data).count() >= 1500);
    drop(tailer);
    owner.log.tidy();
    assert_eq!(size(), empty);
    // A key as long as the ring.
    let key = vec![b'k'; 65_536];
    run(&mut owner, &[b"SET", &key, b"1"]);
    assert!(owner.lookup(&key).is_some());
}

/// Each unit replaces, grows or deletes what an earlier one has written: strings of every size class, and a large hash.
fn run_units(owner: &mut Owner) {
    let fields: Vec<String> = (0..600).map(|number| number.to_string()).collect();
    let hset: Vec<&[u8]> = [&b"HSET"[..], b"h"].into_iter().chain(fields.iter().map(String::as_bytes)).collect();
    let (medium, large) = (vec![b'm'; 5000], vec![b'l'; 20_000]);
    let units: [&[&[u8]]; 10] = [
        &[b"SET", b"k", b"1"],
        &[b"APPEND", b"k", b"2"],
        &[b"SET", b"k", &medium],
        &[b"SET", b"k", &large],
        &[b"DEL", b"k"],
        &[b"SET", b"k", b"last"],
        &hset,
        &[b"DEL", b"h"],
        &hset,
        &[b"HDEL", b"h", b"0"],
    ];
    owner.open_group();
    for unit in units {
        owner.next_unit();
        run(owner, unit);
    }
}

#[test]
fn the_units_of_a_group_take_effect_together_and_leak_nothing() {
    let kills = [0, 1, 2, 3, 7].map(|passages| Some(Some(passages)));
    for end in [None, Some(None)].into_iter().chain(kills) {
        let regions = Regions::new();
        let mut owner = regions.create(16 << 20, RING_BYTES, Policy::NoEviction);
        run_units(&mut owner);
        match end {
            None => owner.abandon_group(),
            Some(None) => owner.commit_group().expect("there is room"),
            Some(Some(passages)) => {
                arm(Some(FailPoint::GroupHalfApplied), passages);
                assert!(catch_unwind(AssertUnwindSafe(|| owner.commit_group())).is_err());
                drop(owner);
                owner = regions.attach().expect("a region");
            }
        }
        let found = [run(&mut owner, &[b"GET", b"k"]), run(&mut owner, &[b"HLEN", b"h"])].concat();
        let wanted: &[u8] = if end.is_some() { b"\xc4\x04last\xcd\x01\x2b" } else { b"\xc0\x00" };
        assert_eq!(found, wanted, "{end:?}");
        owner.verify().expect("right accounts");
    }
}
