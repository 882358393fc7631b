//! Log records, as in the AOF, snapshots and replication: they survive a round trip, and splitting leaves whole groups.
#![no_main]

use shm::layout::SLOT_COUNT;
use shm::log::record::{records, Record};
use shm::log::{frame, merge, shipped, split, steps};
use std::sync::LazyLock;

const SHARDS: usize = 3;
static SLOTS: LazyLock<Vec<u16>> = LazyLock::new(|| (0..SLOT_COUNT).map(|slot| (slot % SHARDS) as u16).collect());

fn assert_whole_groups(data: &[u8]) {
    let last = records(data).map(|found| found.expect("a valid record").0).last();
    assert!(last.is_none_or(|record| !record.more));
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    // These run before a record's checksum is verified.
    let _ = (split::check(input), shipped::unpack(input), shipped::unpack_acks(input));
    let _ = (steps::only_shard(input, &SLOTS), frame::noted_gaps(input));
    assert_eq!(steps::pieces(input, 100).collect::<Vec<_>>().concat(), input);

    let mut data = fuzz::sealed_records(input);
    for (record, _) in records(&data).flatten() {
        let mut written = Vec::new();
        record.encode(&mut written);
        assert_eq!(Record::decode(&written), Ok((record, written.len())));
        let _ = (record.place(), record.patch(), record.body());
    }
    let Ok(parts) = split::split(&data, &SLOTS, SHARDS, 0) else {
        return;
    };
    for part in &parts {
        assert_whole_groups(part);
        assert_eq!(steps::steps(part, 100).collect::<Vec<_>>().concat(), *part);
    }
    let first = steps::steps(&data, data.len() / 2).next().unwrap_or_default();
    let logs = [(0, first), (1, &data[first.len()..])];
    for step in merge::merge(&logs, 0, &SLOTS, SHARDS).expect("records that can be split") {
        step.parts.iter().for_each(|part| assert_whole_groups(part));
    }
    merge::join(&mut data);
    assert_whole_groups(&data);
});
