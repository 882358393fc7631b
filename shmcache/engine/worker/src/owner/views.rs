//! The owner's part in views (`pins/`): it changes no viewed value in place, and bounds what is viewed.

use super::Owner;
use shm::layout::*;
use shm::pins::table::Table;
use shm::pins::{NO_VIEWS, SHARE};
use shm::sync::Ordering;

const REVIEW_EVERY_MS: u64 = 50;
const VIEWERS_NAMED: usize = 5;

impl Owner {
    /// Close a large entry's bucket, so that no view of it begins. False if it has one: then the bucket stays open.
    pub(super) fn shut_out_views(&mut self, bucket: u64, offset: Offset, meta: Meta) -> bool {
        if meta.entry_bytes() <= MAX_SLAB_ENTRY_BYTES {
            return true;
        }
        self.index.begin_change(&mut self.map, bucket);
        let is_viewed = self.heap.is_viewed(offset, meta.entry_bytes());
        if is_viewed {
            self.index.end_change(&mut self.map, bucket);
        }
        !is_viewed
    }

    /// At a tick: forget dead viewers, free what is no longer viewed, and tell readers whether the bound is reached.
    pub(super) fn review_pins(&mut self) {
        if !self.heap.has_had_viewers() || self.now_ms.abs_diff(self.pins_reviewed_ms) < REVIEW_EVERY_MS {
            return;
        }
        self.pins_reviewed_ms = self.now_ms;
        self.heap.pins.iter_mut().for_each(Table::sweep);
        self.heap.reclaim();
        let viewed_bytes = self.viewed_bytes();
        self.map.store(header::VIEWED_BYTES, viewed_bytes);
        let (elsewhere, memory_bytes) = self.viewed_elsewhere();
        let is_bound = viewed_bytes + elsewhere > memory_bytes / SHARE;
        if is_bound != (self.map.load(header::READER_FLAGS) & NO_VIEWS != 0) {
            self.map.word(header::READER_FLAGS).fetch_xor(NO_VIEWS, Ordering::Relaxed);
        }
    }

    pub fn viewed_bytes(&self) -> u64 {
        self.heap.pinned().bytes()
    }

    pub fn set_aside_bytes(&self) -> u64 {
        self.heap.aside_bytes()
    }

    /// The pids that view most, with their bytes.
    pub fn viewers(&self) -> Vec<(u64, u64)> {
        self.heap.pins.iter().flat_map(Table::viewers).take(VIEWERS_NAMED).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{run, Regions};
    use super::*;
    use crate::owner::tests::crash::crash_once;
    use shm::failpoint::{FailPoint, FAIL_POINTS};
    use shm::layout::policy::Policy;
    use shm::pins::viewer::Viewer;
    use shm::pins::Pin;
    use shm::reader::ShardReader;
    use std::collections::BTreeSet;
    use std::os::fd::AsRawFd;

    const BYTES: usize = 100_000;

    fn viewer_of(regions: &Regions) -> Viewer {
        Viewer::new(format!("/dev/fd/{}", regions.hints.as_raw_fd()).into())
    }

    /// Where the value lies, if it could be pinned.
    fn view(viewer: &mut Viewer, reader: &ShardReader, key: &[u8]) -> Option<u64> {
        let found = reader.read(key, |_, glimpse| {
            let at = glimpse.offset.at() + glimpse.meta.value_at();
            viewer.pin(reader, Pin::of(at, glimpse.meta.value_bytes())).map(|_| at)
        });
        found.unwrap().unwrap()
    }

    #[test]
    fn a_view_outlives_every_change_and_a_crash_at_every_point() {
        let changes: [&[&[u8]]; 7] = [
            &[b"SET", b"key", &[2; BYTES]],
            &[b"DEL", b"key"],
            &[b"SETRANGE", b"key", b"5000", b"new"],
            &[b"APPEND", b"key", b"new"],
            &[b"RENAME", b"key", &[b'k'; 300]],
            &[b"EXPIRE", b"key", b"1000"],
            &[b"FLUSHALL"],
        ];
        let mut reached = BTreeSet::new();
        // In the small log a record only refers to the value.
        for (change, log_bytes) in changes.iter().flat_map(|change| [(change, 64 << 10), (change, 2 << 20)]) {
            for &(name, point) in FAIL_POINTS {
                let regions = Regions::new();
                let mut owner = regions.create(1 << 20, log_bytes, Policy::AllKeysLru);
                run(&mut owner, &[b"SET", b"key", &[1; BYTES]]);
                let mut viewer = viewer_of(&regions);
                let at = view(&mut viewer, &regions.reader(), b"key").unwrap();
                if point == FailPoint::PinsAdopted {
                    drop(owner);
                    owner = regions.attach().unwrap();
                }
                let (mut owner, crashed) = crash_once(&regions, owner, point, 0, |owner| {
                    run(owner, change);
                    owner.finish_walk().unwrap();
                });
                reached.extend(crashed.then_some(name));
                for number in 0..if crashed { 12 } else { 2 } {
                    run(&mut owner, &[b"SET", &[number], &[3; BYTES]]);
                }
                assert!(owner.map.slice(at, BYTES as u64) == [1; BYTES], "{:?} at {name}", change[0]);
                owner.verify().unwrap();
                drop(viewer);
                owner.review_pins();
                assert_eq!((owner.viewed_bytes(), owner.set_aside_bytes()), (0, 0));
                owner.verify().unwrap();
            }
        }
        assert!(reached.is_superset(&["RunUnlinked", "RunSetAside", "PinsAdopted"].into()));
    }

    #[test]
    fn room_is_made_around_viewed_pages() {
        let regions = Regions::new();
        let mut owner = regions.create(16 << 20, 64 << 10, Policy::NoEviction);
        owner.heap.page_limit = 512;
        for number in 0..20 {
            run(&mut owner, &[b"SET", &[number], &[number; BYTES]]);
        }
        let mut viewer = viewer_of(&regions);
        let views = [1, 4, 18].map(|number| (number, view(&mut viewer, &regions.reader(), &[number]).unwrap()));
        for number in (0..20).step_by(2) {
            run(&mut owner, &[b"DEL", &[number]]);
        }
        run(&mut owner, &[b"SET", b"large", &vec![99; 3 * BYTES]]);
        assert!(owner.lookup(b"large").is_some() && owner.counters.compactions > 0);
        assert!(views.iter().all(|&(number, at)| owner.map.slice(at, BYTES as u64) == [number; BYTES]));
        assert_eq!(owner.set_aside_bytes(), 2 * 25 * PAGE_BYTES);
        owner.verify().unwrap();
    }

    #[test]
    fn nothing_is_pinned_under_an_owner_of_an_older_release() {
        let regions = Regions::new();
        let mut owner = regions.create(1 << 20, 64 << 10, Policy::NoEviction);
        run(&mut owner, &[b"SET", b"key", &[1; BYTES]]);
        owner.map.store(header::GENERATION, owner.generation + 1);
        assert_eq!(view(&mut viewer_of(&regions), &regions.reader(), b"key"), None);
    }
}
