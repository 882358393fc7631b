//! Room for large values, and the shrinking index: nothing goes in vain, and a kill at any fail point leaves whole values.

use super::crash::crash_once;
use crate::owner::testing::{run, Regions};
use crate::owner::Owner;
use shm::failpoint::{FailPoint, FAIL_POINTS};
use shm::layout::policy::Policy;
use shm::layout::PAGE_BYTES;
use shm::testing::Random;
use std::collections::BTreeSet;
use std::time::Duration;

const MB: usize = 1 << 20;
const FAR: &[u8] = b"4102444800"; // 2100-01-01
const FAR_MS: u64 = 4_102_444_800_000;

fn value_of(owner: &mut Owner, key: &[u8]) -> Option<(Vec<u8>, u64)> {
    let entry = owner.lookup(key)?;
    Some((owner.value(&entry).to_vec(), owner.deadline(&entry)))
}

fn small_key(number: u64) -> Vec<u8> {
    format!("small:{number}").into_bytes()
}

fn set_small(owner: &mut Owner, count: u64) {
    for number in 0..count {
        run(owner, &[b"SET", &small_key(number), b"a small value"]);
    }
}

fn missing(owner: &mut Owner, count: u64) -> usize {
    (0..count)
        .filter(|&number| owner.lookup(&small_key(number)).is_none())
        .count()
}

/// A command, the name afterwards, and whether the value had, and has, a deadline.
type Change<'a> = (&'a [&'a [u8]], &'a [u8], bool, bool);

#[test]
fn a_large_value_keeps_its_place_under_another_head_whenever_it_ends() {
    let longer: &[u8] = &[b'l'; 300];
    let changes: [Change; 5] = [
        (&[b"EXPIREAT", b"key", FAR], b"key", false, true),
        (&[b"PERSIST", b"key"], b"key", true, false),
        (&[b"RENAME", b"key", longer], longer, false, false),
        (&[b"RENAME", b"key", b"k"], b"k", true, true),
        (&[b"RENAME", b"key", b"taken"], b"taken", false, false),
    ];
    let value: Vec<u8> = (0..100_000).map(|at| (at % 251) as u8).collect();
    let mut reached = BTreeSet::new();
    // With the small ring the record refers to the value, with the other it has it.
    for log_bytes in [64 << 10, 32 << 20] {
        for (command, name, had, has) in changes {
            for &(point_name, point) in FAIL_POINTS {
                let regions = Regions::new();
                let mut owner = regions.create(2 << 20, log_bytes, Policy::NoEviction);
                set_small(&mut owner, 20);
                run(&mut owner, &[b"SET", b"taken", &[9; 40_000]]);
                match had {
                    true => run(&mut owner, &[b"SET", b"key", &value, b"EXAT", FAR]),
                    false => run(&mut owner, &[b"SET", b"key", &value]),
                };
                let end = |owner: &mut Owner, name: &[u8]| {
                    let entry = owner.lookup(name).expect("the value");
                    entry.offset.at() + entry.meta.entry_bytes()
                };
                let place = end(&mut owner, b"key");
                let (mut owner, crashed) = crash_once(&regions, owner, point, 0, |owner| drop(run(owner, command)));
                let what = format!("{} at {point_name}", String::from_utf8_lossy(command[0]));
                let deadline = |is: bool| if is { FAR_MS } else { 0 };
                let done = value_of(&mut owner, name) == Some((value.clone(), deadline(has)));
                if crashed {
                    reached.insert(point_name);
                    let undone = value_of(&mut owner, b"key") == Some((value.clone(), deadline(had)));
                    assert!(done != undone, "{what}");
                } else {
                    assert!(done && end(&mut owner, name) == place, "{what}");
                }
                assert_eq!(owner.lookup(b"key").is_some(), !done || name == b"key", "{what}");
                assert_eq!(missing(&mut owner, 20), 0, "{what}");
                // What is free really is: others fit beside it, and leave it alone.
                run(&mut owner, &[b"SET", b"other", &[1; MB]]);
                assert!(
                    value_of(&mut owner, if done { name } else { b"key" }).expect("still there").0 == value,
                    "{what}"
                );
                owner.verify().unwrap_or_else(|error| panic!("{what}: {error}"));
            }
        }
    }
    assert!(
        reached.contains("HeadWritten") && reached.contains("WordSwung"),
        "{reached:?}"
    );
}

#[test]
fn small_entries_behind_the_old_value_move_out_of_the_way() {
    let regions = Regions::new();
    let mut owner = regions.create(2 << 20, 64 << 10, Policy::AllKeysLru);
    owner.heap.page_limit = (2 << 20) / PAGE_BYTES;
    set_small(&mut owner, 500);
    run(&mut owner, &[b"SET", b"key", &vec![1; 1_200_000]]);
    run(&mut owner, &[b"SET", b"behind", &vec![1; 700]]);
    for bytes in [1_500_000, 1_200_000, 1_600_000] {
        run(&mut owner, &[b"SET", b"key", &vec![2; bytes]]);
        assert_eq!((missing(&mut owner, 500), owner.counters.evicted), (0, 0), "{bytes}");
    }
    assert!(owner.lookup(b"behind").is_some());
    owner.verify().unwrap();
}

#[test]
fn a_value_that_fits_only_in_place_of_the_old_one_costs_nobody_else() {
    const PAGES: u64 = (2 << 20) / PAGE_BYTES;
    for &(name, point) in FAIL_POINTS {
        for after in 0..2 {
            let regions = Regions::new();
            let mut owner = regions.create(2 << 20, 64 << 10, Policy::AllKeysLru);
            owner.heap.page_limit = PAGES;
            set_small(&mut owner, 500);
            run(&mut owner, &[b"SET", b"key", &vec![1; 1_200_000]]);
            let (mut owner, crashed) = crash_once(&regions, owner, point, after, |owner| {
                run(owner, &[b"SET", b"key", &vec![2; 1_500_000]]);
                run(owner, &[b"SET", b"key", &vec![3; 1_000_000]]);
            });
            let found = value_of(&mut owner, b"key").map(|(value, _)| (value[0], value.len()));
            let before = [(1, 1_200_000), (2, 1_500_000)];
            match found {
                Some(found) => assert!(
                    found == (3, 1_000_000) || crashed && before.contains(&found),
                    "{name}: {found:?}"
                ),
                None => assert!(crashed, "{name}"),
            }
            assert_eq!(missing(&mut owner, 500), 0, "{name}");
            assert_eq!(owner.counters.evicted, 0);
            run(&mut owner, &[b"SET", b"key", b"again"]);
            owner.verify().unwrap_or_else(|what| panic!("{name}: {what}"));
        }
    }
}

#[test]
fn what_lies_between_free_pages_is_moved_out_of_the_way() {
    const PAGES: u64 = (17 << 20) / PAGE_BYTES;
    const BLOCK_BYTES: usize = MB - 100;
    let mut reached = BTreeSet::new();
    let points = [
        "None",
        "EntryMoved",
        "OverflowFilled",
        "OverflowLinked",
        "BucketOdd",
        "SlabMarked",
        "HeapGrown",
    ];
    for name in points {
        let point = FAIL_POINTS.iter().find(|(other, _)| *other == name).map(|&(_, point)| point);
        let regions = Regions::new();
        let mut owner = regions.create(16 << 20, 64 << 10, Policy::NoEviction);
        owner.heap.page_limit = PAGES;
        let block = |number: u64| format!("block:{number}").into_bytes();
        // Small entries and overflow buckets lie everywhere between the large ones.
        for number in 0..12 {
            run(&mut owner, &[b"SET", &block(number), &vec![number as u8; BLOCK_BYTES]]);
            for small in number * 3500..(number + 1) * 3500 {
                run(&mut owner, &[b"SET", &small_key(small), b"a small value"]);
            }
        }
        for number in (0..12).filter(|number| *number != 6) {
            run(&mut owner, &[b"DEL", &block(number)]);
        }
        let value = vec![77; 11 * MB + MB / 2];
        let set = |owner: &mut Owner| {
            owner.heap.page_limit = PAGES;
            let reply = run(owner, &[b"SET", b"large", &value]);
            assert_ne!(reply[0], 0xc7, "{}", String::from_utf8_lossy(&reply));
        };
        let (mut owner, crashed) = match point {
            Some(point) => crash_once(&regions, owner, point, 0, set),
            None => {
                set(&mut owner);
                (owner, false)
            }
        };
        if crashed {
            reached.insert(name);
        } else {
            assert!(value_of(&mut owner, b"large").is_some_and(|(found, _)| found == value));
        }
        assert_eq!(missing(&mut owner, 42_000), 0, "{name}");
        let (kept, _) = value_of(&mut owner, &block(6)).expect("it was not deleted");
        assert!(kept == vec![6; BLOCK_BYTES], "{name}");
        owner.verify().unwrap_or_else(|what| panic!("{name}: {what}"));
    }
    assert!(
        reached.contains("EntryMoved") && reached.contains("OverflowLinked"),
        "{reached:?}"
    );
}

#[test]
fn the_index_shrinks_and_no_key_is_missed_meanwhile() {
    let mut random = Random(5);
    let points = [
        FailPoint::MergeMoved,
        FailPoint::MergePublished,
        FailPoint::BucketEven,
        FailPoint::OverflowLinked,
    ];
    for point in points.into_iter().cycle().take(8) {
        let regions = Regions::new();
        let mut owner = regions.create(16 << 20, 1 << 20, Policy::NoEviction);
        set_small(&mut owner, 30_000);
        let buckets = owner.index_state().buckets();
        let reader = regions.reader();
        for number in 3000..30_000 {
            run(&mut owner, &[b"DEL", &small_key(number)]);
        }
        let (mut owner, crashed) = crash_once(&regions, owner, point, random.below(1500) as u32, |owner| {
            while owner.tick(Duration::from_micros(10)).expect("a sound region") {
                let key = small_key(random.below(3000));
                let read = reader.read(&key, |map, glimpse| map.stamp(glimpse.offset));
                assert!(matches!(read, Ok(Some(_))));
            }
        });
        assert!(crashed || point == FailPoint::OverflowLinked, "{point:?}");
        assert_eq!(missing(&mut owner, 3000), 0, "{point:?}");
        while owner.tick(Duration::from_millis(1)).expect("a sound region") {}
        assert!(owner.index_state().buckets() * 4 < buckets);
        // It grows again as if it had never been larger.
        set_small(&mut owner, 20_000);
        assert_eq!(missing(&mut owner, 20_000), 0);
        owner.verify().unwrap();
    }
}
