//! One long chain with overflow buckets of both sizes, and a crash at every passage of every fail point in its changes.

use super::crash::crash_once;
use crate::index::FIRST_LEVEL;
use crate::owner::testing::{run, Regions};
use crate::owner::Owner;
use shm::failpoint::FailPoint;
use shm::layout::policy::Policy;
use shm::layout::*;

/// Keys of layout 1, and all keys.
const OLD_KEYS: usize = 16;
const KEYS: usize = 36;

/// Keys of bucket 0. The first split moves two of three.
fn colliding_keys(owner: &Owner) -> Vec<[u8; 4]> {
    let mut candidates = (0u32..).map(u32::to_le_bytes);
    let low_bits = |key: &[u8; 4]| owner.index.hash(key) % (2 << FIRST_LEVEL);
    let wanted = (0..KEYS).map(|number| u64::from(number % 3 != 0) << FIRST_LEVEL);
    wanted
        .map(|bits| candidates.find(|key| low_bits(key) == bits).unwrap())
        .collect()
}

fn value_of(key: &[u8]) -> Vec<u8> {
    key.repeat(key[0] as usize % 5)
}

fn overflow_sizes(owner: &Owner, bucket: u64) -> Vec<u64> {
    owner
        .index
        .overflow_buckets(&owner.map, bucket)
        .map(Offset::bucket_bytes)
        .collect()
}

/// Grow, move, split, merge and empty the chain. `stored` counts the keys whose SET has returned and whose DEL has not begun.
fn change_chain(owner: &mut Owner, keys: &[[u8; 4]], stored: &mut usize) {
    for key in &keys[OLD_KEYS..] {
        run(owner, &[b"SET", key, &value_of(key)]);
        *stored += 1;
    }
    let sizes = [64, 64, 32, 32, 32, 32, 32, 32];
    assert_eq!(overflow_sizes(owner, 0), sizes);
    for overflow in owner.index.overflow_buckets(&owner.map, 0).collect::<Vec<_>>() {
        let from = Offset(overflow.at());
        assert!(owner
            .index
            .move_overflow(&mut owner.map, &mut owner.heap, &mut owner.hints, from));
        owner.heap.free_bucket(&mut owner.map, from);
    }
    assert_eq!(overflow_sizes(owner, 0), sizes);
    owner.index.split(&mut owner.map, &mut owner.heap, &mut owner.hints).unwrap();
    assert_eq!(
        (overflow_sizes(owner, 0), overflow_sizes(owner, 1 << FIRST_LEVEL)),
        (vec![64], vec![32; 6])
    );
    owner.index.merge(&mut owner.map, &mut owner.heap, &mut owner.hints).unwrap();
    for key in keys.iter().rev() {
        *stored -= 1;
        run(owner, &[b"DEL", key]);
    }
    assert!(overflow_sizes(owner, 0).is_empty());
}

#[test]
fn no_key_of_a_mixed_chain_is_lost_in_a_crash() {
    let points = [
        FailPoint::EntryWritten,
        FailPoint::OverflowFilled,
        FailPoint::OverflowLinked,
        FailPoint::ChainTrimmed,
        FailPoint::SplitFilled,
        FailPoint::SplitPublished,
        FailPoint::SplitMoved,
        FailPoint::MergeMoved,
        FailPoint::MergePublished,
    ];
    for point in points {
        for after in 0.. {
            let regions = Regions::new();
            let mut owner = regions.create(1 << 20, 64 << 10, Policy::NoEviction);
            let keys = colliding_keys(&owner);
            owner.map.store(header::STAMP_BASE, 0);
            for key in &keys[..OLD_KEYS] {
                run(&mut owner, &[b"SET", key, &value_of(key)]);
            }
            owner.use_short_headers();
            let (mut stored, mut is_finished) = (OLD_KEYS, false);
            let (_owner, crashed) = crash_once(&regions, owner, point, after, |owner| {
                change_chain(owner, &keys, &mut stored);
                is_finished = true;
            });
            let reader = regions.reader();
            for (number, key) in keys.iter().enumerate() {
                let found = reader.read(key, |map, glimpse| {
                    let mut value = vec![0; glimpse.meta.value_bytes() as usize];
                    map.read(glimpse.offset.at() + glimpse.meta.value_at(), &mut value);
                    value
                });
                let is_right = match found.unwrap() {
                    Some(value) => number <= stored && value == value_of(key),
                    None => number >= stored,
                };
                assert!(is_right, "key {number} of {stored} after {point:?} {after}");
            }
            if is_finished {
                assert!(after > 0, "{point:?} was never reached");
                break;
            }
            // A failed assertion in `change_chain` looks like a crash, in every round.
            assert!(crashed && after < 100, "{point:?}");
        }
    }
}
