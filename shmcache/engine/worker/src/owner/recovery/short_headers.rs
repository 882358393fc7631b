//! The change from layout 1 to layout 2, which has short headers (`layout/entry.rs`) and small overflow buckets (`layout/chain.rs`).
//! Existing entries and buckets keep their form.

use crate::owner::Owner;
use shm::layout::*;

/// Copied and restored entries keep their stamps, so the range of short stamps begins a year ago.
const BASE_AGE_MS: u64 = 365 * 24 * 3_600_000;

impl Owner {
    /// From now on this region gets short headers, unless it is too large for them.
    pub fn use_short_headers(&mut self) {
        if self.map.load(header::STAMP_BASE) != 0 {
            return;
        }
        if self.map.bytes() <= SHORT_REGION_BYTES_MAX {
            self.map
                .publish(header::STAMP_BASE, self.now_ms.saturating_sub(BASE_AGE_MS).max(1) << 16);
        }
        self.trim_page_table();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::owner::testing::{run, Regions};
    use crate::owner::tests::crash::crash_once;
    use shm::failpoint::FailPoint;
    use shm::layout::policy::Policy;
    use shm::log::{Effect, Record};

    const FAR_MS: u64 = 4_000_000_000_000;

    fn record(effect: Effect, origin: Origin, deadline: u64, value: &[u8]) -> Vec<u8> {
        let Origin { stamp, node } = origin;
        let (kind, key, mut data) = (Kind::String, b"key", Vec::new());
        Record {
            seq: 1,
            stamp,
            epoch: 1,
            node,
            effect,
            kind,
            event: 0,
            more: false,
            created: false,
            deadline,
            key,
            value,
        }
        .encode(&mut data);
        data
    }

    /// Origin, deadline and value as a reader sees them, and whether the header is short.
    fn read(regions: &Regions, key: &[u8]) -> (Origin, u64, Vec<u8>, bool) {
        let found = regions.reader().read(key, |map, glimpse| {
            let (offset, meta) = (glimpse.offset, glimpse.meta);
            let mut value = vec![0; meta.value_bytes() as usize];
            map.read(offset.at() + meta.value_at(), &mut value);
            (
                Origin {
                    stamp: map.stamp(offset),
                    node: meta.node(),
                },
                map.deadline(offset, meta),
                value,
                offset.is_short(),
            )
        });
        found.unwrap().unwrap()
    }

    #[test]
    fn only_stamps_in_the_range_get_short_headers() {
        let regions = Regions::new();
        let mut owner = regions.create(16 << 20, 1 << 20, Policy::NoEviction);
        let base = owner.map.load(header::STAMP_BASE);
        let end = base + SHORT_STAMPS;
        for (stamp, is_short) in [
            (1, false),
            (base, false),
            (base + 1, true),
            (end - (1 << 33), true),
            (end - 1, false),
            (end, false),
        ] {
            // Each size differs from the last, so no entry is overwritten in place.
            let (origin, value) = (Origin { stamp, node: 0 }, vec![7; owner.log_position() as usize / 8]);
            owner.apply(&record(Effect::Set, origin, 0, &value)).unwrap();
            assert_eq!(read(&regions, b"key"), (origin, 0, value, is_short));
        }
    }

    #[test]
    fn a_change_that_a_short_header_cannot_hold_is_whole_or_absent_after_a_crash() {
        let points = [
            (FailPoint::EntryWritten, false),
            (FailPoint::LogPublished, true),
            (FailPoint::BucketOdd, true),
            (FailPoint::ValueOverwritten, true),
            (FailPoint::DeadlineStored, true),
            (FailPoint::StampStored, true),
            (FailPoint::WordSwung, true),
            (FailPoint::EntryFreed, true),
        ];
        let patch = [&[0; 16][..], b"new"].concat();
        let changes: [(Effect, &[u8], u64, &[u8]); 3] = [
            (Effect::Set, b"new", FAR_MS + 1, b"new"),
            (Effect::Deadline, b"", FAR_MS + 1, b"old"),
            (Effect::Patch, &patch, FAR_MS, b"new"),
        ];
        for ((point, is_done), (effect, bytes, deadline, value)) in
            points.into_iter().flat_map(|point| changes.map(|change| (point, change)))
        {
            for (later, node, is_short) in [(1, 0, true), (SHORT_STAMPS, 0, false), (1, 3, false)] {
                let regions = Regions::new();
                let mut owner = regions.create(1 << 20, 64 << 10, Policy::NoEviction);
                run(&mut owner, &[b"SET", b"key", b"old", b"PXAT", FAR_MS.to_string().as_bytes()]);
                let old = read(&regions, b"key");
                assert!(old.3);
                let origin = Origin {
                    stamp: old.0.stamp + later,
                    node,
                };
                let change = record(effect, origin, deadline, bytes);
                let (_, crashed) = crash_once(&regions, owner, point, 0, |owner| {
                    assert_eq!(owner.apply(&change).unwrap(), 1)
                });
                let wanted = if is_done || !crashed {
                    (origin, deadline, value.to_vec(), is_short)
                } else {
                    old
                };
                assert_eq!(read(&regions, b"key"), wanted, "{point:?} {effect:?}");
            }
        }
    }

    #[test]
    fn local_writes_take_long_headers_when_the_stamps_leave_the_range() {
        let regions = Regions::new();
        let mut owner = regions.create(1 << 20, 64 << 10, Policy::NoEviction);
        run(&mut owner, &[b"MSET", b"set", b"old", b"mset", b"old", b"group", b"old"]);
        run(&mut owner, &[b"SET", b"expire", b"new", b"EX", b"1000"]);
        let end = owner.map.load(header::STAMP_BASE) + SHORT_STAMPS;
        owner.last_stamp = end;
        run(&mut owner, &[b"SET", b"set", b"new"]);
        run(&mut owner, &[b"MSET", b"mset", b"new", b"set", b"new"]);
        run(&mut owner, &[b"EXPIRE", b"expire", b"2000"]);
        owner.grouped(|owner| owner.put(b"group", Kind::String, b"new", 0)).unwrap();
        for key in ["set", "mset", "expire", "group"] {
            let (origin, _, value, is_short) = read(&regions, key.as_bytes());
            assert!(origin.stamp > end && value == b"new" && !is_short, "{key}");
        }
        owner.verify().unwrap();
    }

    #[test]
    fn compaction_moves_all_forms_of_one_size() {
        let regions = Regions::new();
        let mut owner = regions.create(16 << 20, 1 << 20, Policy::NoEviction);
        let key = |number: u16| number.to_le_bytes();
        // 504 bytes each: short, short with a deadline, long.
        let forms = [(Kind::String, 488, 0), (Kind::String, 480, FAR_MS), (Kind::Hash, 480, 0)];
        for number in 0..520 {
            let (kind, bytes, deadline) = forms[number as usize % 3];
            owner.put(&key(number), kind, &vec![1; bytes], deadline).unwrap();
        }
        (0..520)
            .filter(|number| number % 10 != 0)
            .for_each(|number| assert!(owner.remove(&key(number))));
        let slabs = |owner: &mut Owner| {
            let offsets = (0..520)
                .step_by(10)
                .map(|number| owner.lookup(&key(number)).unwrap().offset.at() / SLAB_BYTES);
            offsets.collect::<std::collections::BTreeSet<_>>().len()
        };
        let (digest, before) = (owner.digest(), slabs(&mut owner));
        while owner.compact(false) {}
        assert!(before >= 4 && slabs(&mut owner) == 1);
        assert_eq!(owner.digest(), digest);
        owner.verify().unwrap();
    }
}
