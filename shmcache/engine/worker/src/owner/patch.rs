//! A long string that changes in one place, or grows, stays where it is: only what changes is written, and only that is logged.
//!
//! The steps are those of `overwrite.rs`. A value that has no room to grow moves, and gets more room than it needs: so it moves the more seldom, the longer
//! it is. How much room there is only the owner knows (`heap`); to the next one the pages behind the value are free. So the record says which entry has the
//! change: who redoes it after a kill needs no memory, and finds either the old entry with its room, or the new one whole.
//!
//! Who copies a long value begins again when it changes meanwhile, and changes of some bytes could go on for ever. Whom that befalls asks for time
//! (`Hints::ask_for_time`): then the value moves a few times, and the one that is linked stays as it is while its copy is made.

#[cfg(test)]
mod draft_tests;
pub(super) mod drafts;

use super::budget::room::Replaced;
use super::{Entry, Owner};
use crate::index::{Found, Place};
use protocol::Refused;
use shm::failpoint::{pass, FailPoint};
use shm::hints::SLOW_TO_READ_BYTES;
use shm::layout::*;
use shm::log::record::FLAG_CREATED;
use shm::log::{Effect, Record};
use smallvec::SmallVec;

/// Shorter values are written whole, and so are those of which more than half changes.
const WHOLE_BYTES: usize = 1024;
const _: () = assert!(WHOLE_BYTES as u64 > SHORT_ENTRY_BYTES_MAX, "a short entry cannot change its length");
/// A value that moves gets the first of these parts of its size as room that fits.
const ROOM_DIVISORS: [u64; 2] = [4, 32];

/// A value with `bytes` in it at `at`, and zeros before them if it was shorter.
fn patched(old: &[u8], at: usize, bytes: &[u8]) -> Vec<u8> {
    let mut value = Vec::with_capacity(old.len().max(at + bytes.len()));
    value.extend_from_slice(old);
    value.resize(old.len().max(at + bytes.len()), 0);
    value[at..at + bytes.len()].copy_from_slice(bytes);
    value
}

impl Owner {
    /// Write `bytes` into a string at `at`, behind zeros if it is shorter; its deadline stays. Returns its length.
    pub fn patch(&mut self, key: &[u8], old: Option<&Entry>, at: usize, bytes: &[u8]) -> Result<usize, Refused> {
        let old_bytes = old.map_or(0, |old| old.meta.value_bytes() as usize);
        let length = old_bytes.max(at + bytes.len());
        self.expect_value(length as u64)?;
        // Among several writers a change travels with its value: another node may have an older or newer one. (See also `set_deadline`.)
        let short =
            old.filter(|old| old_bytes >= WHOLE_BYTES && bytes.len() <= old_bytes / 2 && self.has_one_writer() && !old.meta.is_stale());
        let is_done = match short {
            Some(old) if self.in_group() => self.patch_pending(key, old, at, bytes, None).map(|()| true)?,
            // A full shard takes no writes, whatever their size: the usual way makes room, or refuses.
            Some(old) if self.used_bytes() <= self.memory_limit() => {
                match self.patch_linked(key, old, at, bytes, None) {
                    // The usual way needs less, for the old value goes first.
                    Err(Refused::OutOfMemory | Refused::LargerThanMemory | Refused::NoSpace) if !self.is_deferred() => false,
                    result => result.map(|()| true)?,
                }
            }
            _ => false,
        };
        if !is_done {
            let old = self.lookup(key);
            let (value, deadline) = match &old {
                Some(old) => (patched(self.value(old), at, bytes), self.deadline(old)),
                None => (patched(&[], at, bytes), 0),
            };
            match old {
                Some(old) if short.is_some() && length > old_bytes => self.replace_with_room(key, &old, &value, deadline)?,
                _ => _ = self.put_over(old.as_ref(), key, Kind::String, &value, deadline)?,
            }
        }
        Ok(length)
    }

    /// Several writes of one command, in ascending order. They are atomic, and have one keyspace event.
    pub fn patch_all(&mut self, key: &[u8], old: Option<&Entry>, writes: &[(usize, &[u8])]) -> Result<(), Refused> {
        let Some((&(last_at, last), earlier)) = writes.split_last() else { return Ok(()) };
        if earlier.is_empty() {
            return self.patch(key, old, last_at, last).map(drop);
        }
        if let Some(old) = old.filter(|old| self.can_draft(key, old, writes)) {
            return self.grouped(|owner| {
                for &(at, bytes) in writes {
                    let (origin, event) = (owner.next_origin(), if at == last_at { owner.event() } else { 0 });
                    owner.with_event(event, |owner| owner.draft_patch(key, old, at, bytes, origin));
                }
                Ok(())
            });
        }
        let (start, value) = (writes[0].0, old.map_or(&[][..], |old| self.value(old)));
        let mut span = patched(value.get(start..last_at.min(value.len())).unwrap_or_default(), last_at - start, last);
        earlier.iter().for_each(|(at, bytes)| span[at - start..][..bytes.len()].copy_from_slice(bytes));
        self.patch(key, old, start, &span).map(drop)
    }

    /// As `patch`, for a record of another host that is newer than the entry. False: there is no room for both values.
    pub(super) fn replay_patch(&mut self, found: Found, record: &Record) -> Result<bool, Refused> {
        let (at, bytes) = record.patch().expect("it was checked");
        match self.patch_linked(record.key, &found.into(), at, bytes, Some(record.origin())) {
            Err(Refused::OutOfMemory | Refused::LargerThanMemory | Refused::NoSpace) => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// The value that a record of another host makes of an entry.
    pub(super) fn value_with(&self, old: &Entry, record: &Record) -> (Vec<u8>, u64) {
        let (at, bytes) = record.patch().expect("it was checked");
        (patched(self.value(old), at, bytes), self.deadline(old))
    }

    /// Redoes a patch that moved the value. `redo_changes` has done the others.
    pub(super) fn redo_patch(&mut self, record: &Record) -> Result<(), Refused> {
        let offset = Offset(record.patched_entry().expect("an owner wrote it"));
        // It was written whole before its record was, and is linked by nothing yet.
        let meta = self.map.meta(offset);
        self.heap.adopt(offset, meta.entry_bytes());
        let place = self.place_for(record.key)?;
        self.link(place, record.key, offset);
        Ok(())
    }

    /// `origin` None: of a write that is made here.
    fn patch_linked(&mut self, key: &[u8], old: &Entry, at: usize, bytes: &[u8], origin: Option<Origin>) -> Result<(), Refused> {
        let deadline = self.deadline(old);
        let goes_alone = bytes.len() <= self.log.max_value_bytes();
        let place = old.place.filter(|_| goes_alone && self.may_reach(old, at + bytes.len()));
        let place = place.filter(|place| !self.must_leave(old, *place));
        // No view reaches beyond the value's end.
        let appends = at as u64 >= old.meta.value_bytes();
        if let Some(place) = place.filter(|place| appends || self.shut_out_views(place.bucket, old.offset, old.meta)) {
            let origin = origin.unwrap_or_else(|| self.next_origin());
            self.stage_patch(Record { deadline, ..self.record(Effect::Patch, origin, key) }, at, bytes, old.offset);
            self.log.commit();
            pass(FailPoint::LogPublished);
            self.write_patch(old, place, at, bytes, origin);
            self.applied();
            return Ok(());
        }
        let offset = self.roomy_entry(key, old, at, bytes)?;
        // Its stamp is larger than those of what was evicted for it.
        let origin = origin.unwrap_or_else(|| self.next_origin());
        self.set_origin(offset, origin);
        let place = match self.place_for(key) {
            Ok(place) => place,
            Err(refused) => {
                self.free_entry(offset);
                return Err(refused);
            }
        };
        // The old value may have been evicted for the new one: then the log has nothing that a patch could change.
        if goes_alone && place.1.is_some_and(|found| found.offset == old.offset) {
            self.stage_patch(Record { deadline, ..self.record(Effect::Patch, origin, key) }, at, bytes, offset);
        } else {
            let flags = if self.is_there(place.1.as_ref()) { 0 } else { FLAG_CREATED };
            let meta = self.map.meta(offset);
            let value = self.map.slice(offset.at() + meta.value_at(), meta.value_bytes()).to_vec();
            self.stage_set(key, &value, offset, origin, deadline, flags);
        }
        self.log.commit();
        pass(FailPoint::LogPublished);
        self.link(place, key, offset);
        self.applied();
        Ok(())
    }

    /// In an open group. Without a draft, the group changes an entry of its own, and logs the whole value.
    pub(super) fn patch_pending(&mut self, key: &[u8], old: &Entry, at: usize, bytes: &[u8], replayed: Option<Origin>) -> Result<(), Refused> {
        let origin = replayed.unwrap_or_else(|| self.next_origin());
        if self.can_draft(key, old, &[(at, bytes)]) {
            self.draft_patch(key, old, at, bytes, origin);
            return Ok(());
        }
        let is_ours = old.place.is_none() && self.draft_of(old).is_none() && self.may_reach(old, at + bytes.len());
        if is_ours && self.renew_pending(key, origin) {
            self.write_bytes(old, at, bytes);
            self.set_origin(old.offset, origin);
            return Ok(());
        }
        let offset = self.roomy_entry(key, old, at, bytes)?;
        let origin = replayed.unwrap_or_else(|| self.next_origin());
        self.set_origin(offset, origin);
        self.pend(key, Some(offset), origin, Effect::Set);
        Ok(())
    }

    /// True if the value can have bytes up to `end` where it is.
    fn may_reach(&self, old: &Entry, end: usize) -> bool {
        let length = old.meta.value_bytes().max(end as u64);
        let needed = old.meta.with_value_bytes(length).entry_bytes();
        self.heap.fits(old.offset, old.meta.entry_bytes(), needed)
    }

    /// True if somebody copies the value and must have it unchanged for a while.
    fn must_leave(&self, old: &Entry, place: Place) -> bool {
        old.meta.value_bytes() >= SLOW_TO_READ_BYTES && self.hints.gives_time(place.bucket)
    }

    /// A copy of the entry with the change in it, and with room to grow; its stamp is missing.
    fn roomy_entry(&mut self, key: &[u8], old: &Entry, at: usize, bytes: &[u8]) -> Result<Offset, Refused> {
        let meta = old.meta.with_value_bytes(old.meta.value_bytes().max((at + bytes.len()) as u64));
        // The old one must not go for the new one: if there is no room for both, another way is found.
        let offset = self.keeping(Some(key), |owner| owner.allocate_with_room(meta.entry_bytes(), None))?;
        // The copy comes after that, because a refused transaction still runs all its commands. A linked entry may have moved.
        let linked = || self.index.find(&self.map, self.index.hash(key), key).map(Entry::from);
        let Some(old) = old.place.map_or(Some(*old), |_| linked()) else {
            self.heap.free(&mut self.map, offset, meta.entry_bytes());
            return Err(Refused::OutOfMemory);
        };
        self.fill_entry(offset, meta, key, &patched(self.value(&old), at, bytes), self.deadline(&old));
        Ok(offset)
    }

    /// The room lies after the entry. It is smaller if memory is short.
    fn allocate_with_room(&mut self, bytes: u64, replaced: Option<Replaced>) -> Result<Offset, Refused> {
        for divisor in ROOM_DIVISORS.into_iter().filter(|_| bytes > MAX_SLAB_ENTRY_BYTES) {
            let roomy = bytes + padded(bytes / divisor);
            // Room to grow is no reason to evict from a cache that the value itself fits into.
            if !self.try_draw(roomy + 2 * PAGE_BYTES) && self.cache_has_room(bytes) && !self.cache_has_room(roomy + 2 * PAGE_BYTES) {
                continue;
            }
            match self.allocate(roomy, replaced) {
                Err(_) if !self.is_deferred() => {}
                result => return result,
            }
        }
        self.allocate(bytes, replaced)
    }

    /// A growing value that does not fit twice takes the old one's memory. Without room, it would be rewritten each time.
    fn replace_with_room(&mut self, key: &[u8], old: &Entry, value: &[u8], deadline: u64) -> Result<(), Refused> {
        let meta = old.meta.with_value_bytes(value.len() as u64);
        let offset = self.allocate_with_room(meta.entry_bytes(), Some(Replaced { key, deletion: None }))?;
        self.fill_entry(offset, meta, key, value, deadline);
        let origin = self.next_origin();
        self.set_origin(offset, origin);
        self.put_entry(key, value, offset, origin, deadline, true)
    }

    fn set_origin(&mut self, offset: Offset, origin: Origin) {
        self.map.set_node(offset, origin.node);
        self.map.set_stamp(offset, origin.stamp);
    }

    fn stage_patch(&mut self, record: Record, at: usize, bytes: &[u8], entry: Offset) {
        self.tell_leases(record.key, Effect::Patch);
        let mut value = SmallVec::<u8, 256>::from((at as u64).to_le_bytes());
        value.extend_from_slice_copy(&entry.0.to_le_bytes());
        value.extend_from_slice_copy(bytes);
        self.log.stage(Record { value: &value, ..record });
    }

    /// Step 3.
    fn write_patch(&mut self, old: &Entry, place: Place, at: usize, bytes: &[u8], origin: Origin) {
        self.index.begin_change(&mut self.map, place.bucket);
        self.write_bytes(old, at, bytes);
        pass(FailPoint::ValueOverwritten);
        self.store_stamp(place, old.offset, None, origin);
        self.evictor.touch(&self.hints, self.index.mark_at(place.at));
        self.turn_clock(bytes.len() as u64, 0);
    }

    /// Put the bytes into an entry that has room for them, zeros before them, and give it its new length.
    fn write_bytes(&mut self, old: &Entry, at: usize, bytes: &[u8]) {
        let (old_bytes, end) = (old.meta.value_bytes() as usize, at + bytes.len());
        // Whole words: their rest is what was there, or zeros behind the value's end.
        let start = at.min(old_bytes) & !7;
        let mut words = vec![0; end.next_multiple_of(8).saturating_sub(start)];
        let value_at = old.offset.at() + old.meta.value_at();
        let kept = old_bytes.saturating_sub(start).min(words.len());
        words[..kept].copy_from_slice(self.map.slice(value_at + start as u64, kept as u64));
        words[at - start..end - start].copy_from_slice(bytes);
        self.map.write(value_at + start as u64, &words);
        self.map.set_value_bytes(old.offset, old_bytes.max(end) as u64);
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{run, Regions};
    use super::super::Owner;
    use shm::failpoint::{arm, FailPoint};
    use shm::layout::policy::Policy;
    use shm::log::tailer::read_groups;
    use shm::testing::Random;
    use std::panic::{catch_unwind, AssertUnwindSafe};

    fn value(owner: &mut Owner, key: &[u8]) -> Vec<u8> {
        let entry = owner.lookup(key).unwrap();
        owner.value(&entry).to_vec()
    }

    #[test]
    fn a_growing_value_costs_what_it_grows_by() {
        let regions = Regions::new();
        let mut owner = regions.create(64 << 20, 16 << 20, Policy::NoEviction);
        let mut moves = 0;
        let mut last = 0;
        let mut model = Vec::new();
        for number in 0..60_000u32 {
            let text = [number as u8; 100];
            run(&mut owner, &[b"APPEND", b"k", &text]);
            model.extend_from_slice(&text);
            let offset = owner.lookup(b"k").unwrap().offset.0;
            moves += (offset != last) as u32;
            last = offset;
        }
        assert!(value(&mut owner, b"k") == model);
        assert!(moves < 130, "{moves}");
        assert!(owner.log_position() < 60_000 * 200, "{}", owner.log_position());
        assert!(owner.used_bytes() < 2 * 6_000_000);
        owner.verify().unwrap();
        run(&mut owner, &[b"DEL", b"k"]);
        assert!(owner.used_bytes() < 100_000, "its room is free, too");
        owner.verify().unwrap();
    }

    #[test]
    fn a_value_that_does_not_fit_twice_still_gets_room() {
        for (policy, megabytes) in [(Policy::NoEviction, 9), (Policy::AllKeysLru, 14)] {
            let regions = Regions::new();
            let mut owner = regions.create(16 << 20, 1 << 20, policy);
            run(&mut owner, &[b"SET", b"k", &vec![1; megabytes << 20], b"EX", b"1000"]);
            let mut places = std::collections::HashSet::new();
            for _ in 0..40 {
                run(&mut owner, &[b"APPEND", b"k", &[2; 5000]]);
                places.insert(owner.lookup(b"k").filter(|entry| owner.deadline(entry) != 0).unwrap().offset.0);
            }
            assert_eq!(places.len(), 1);
            assert!(value(&mut owner, b"k") == [vec![1; megabytes << 20], vec![2; 200_000]].concat());
            owner.verify().unwrap();
        }
    }

    #[test]
    fn a_group_changes_its_own_copy() {
        let regions = Regions::new();
        let mut owner = regions.create(64 << 20, 1 << 20, Policy::NoEviction);
        run(&mut owner, &[b"SET", b"k", &[1; 50_000]]);
        for commits in [false, true] {
            owner.open_group();
            for _ in 0..1000 {
                run(&mut owner, &[b"APPEND", b"k", b"0123456789"]);
            }
            run(&mut owner, &[b"SETRANGE", b"k", b"0", b"ab"]);
            if commits {
                owner.commit_group().unwrap();
            } else {
                owner.abandon_group();
                assert!(value(&mut owner, b"k") == [1; 50_000]);
            }
            owner.verify().unwrap();
        }
        let now = value(&mut owner, b"k");
        assert_eq!((now.len(), &now[..3], &now[59_999..]), (60_000, &b"ab\x01"[..], &b"9"[..]));
    }

    #[test]
    fn a_kill_leaves_the_old_value_or_the_new_one() {
        let points = [
            (FailPoint::EntryWritten, false),
            (FailPoint::LogWritten, false),
            (FailPoint::LogPublished, true),
            (FailPoint::BucketOdd, true),
            (FailPoint::ValueOverwritten, true),
            (FailPoint::NodeStored, true),
            (FailPoint::StampStored, true),
            (FailPoint::WordSwung, true),
            (FailPoint::BucketEven, true),
            (FailPoint::EntryFreed, true),
            (FailPoint::Applied, true),
        ];
        let mut random = Random(5);
        let mut crashes = 0;
        for (point, is_done) in points {
            for size in [1500, 16_000, 70_000] {
                for (at, bytes) in [
                    (3, 700),
                    (size, 9),
                    (size - 5, 400),
                    (size + 3, 90),
                    (size + 20_000, 1),
                    (size, size / 2),
                ] {
                    let regions = Regions::new();
                    let mut owner = regions.create(16 << 20, 1 << 20, Policy::NoEviction);
                    let old: Vec<u8> = (0..size).map(|_| random.number() as u8).collect();
                    run(&mut owner, &[b"SET", b"k", &old, b"EX", b"1000"]);
                    let start = owner.log_position();
                    let bytes = vec![7; bytes];
                    arm(Some(point), 0);
                    let write = |owner: &mut Owner| run(owner, &[b"SETRANGE", b"k", at.to_string().as_bytes(), &bytes]);
                    let crashed = catch_unwind(AssertUnwindSafe(|| write(&mut owner))).is_err();
                    arm(None, 0);
                    crashes += crashed as u32;
                    drop(owner);
                    let mut owner = regions.attach().unwrap();
                    let new = super::patched(&old, at, &bytes);
                    let found = value(&mut owner, b"k");
                    // The bucket of a large value is closed to views before the record is written.
                    let is_done = is_done && !(point == FailPoint::BucketOdd && size == 70_000 && at + bytes.len() <= size);
                    assert!(found == if is_done || !crashed { new } else { old }, "{point:?} {size} {at}");
                    let entry = owner.lookup(b"k").unwrap();
                    assert!(owner.deadline(&entry) != 0);
                    owner.verify().unwrap();
                    let mut log = Vec::new();
                    read_groups(owner.log.map(), start, usize::MAX, &mut log).unwrap();
                    assert!(log.len() < bytes.len() + 150, "only what changed is logged");
                }
            }
        }
        assert!(crashes > 100, "{crashes}");
    }

    #[test]
    fn a_kill_in_a_full_region_is_mended_without_memory() {
        for point in [FailPoint::LogPublished, FailPoint::ValueOverwritten, FailPoint::BucketEven] {
            let regions = Regions::new();
            let mut owner = regions.create(16 << 20, 1 << 20, Policy::NoEviction);
            run(&mut owner, &[b"SET", b"k", &vec![1; 5 << 20]]);
            // It moves, and has room from now on. The rest of the memory goes to others.
            run(&mut owner, &[b"APPEND", b"k", &[2; 5000]]);
            for number in 0..12u8 {
                run(&mut owner, &[b"SET", &[number], &vec![number; 1 << 20]]);
            }
            assert!(owner.used_bytes() > 14 << 20);
            arm(Some(point), 0);
            let append = catch_unwind(AssertUnwindSafe(|| run(&mut owner, &[b"APPEND", b"k", &[7; 5000]])));
            arm(None, 0);
            assert!(append.is_err());
            drop(owner);
            let mut owner = regions.attach().unwrap();
            let found = value(&mut owner, b"k");
            assert!(found.len() == (5 << 20) + 10_000 && found.ends_with(&[7; 5000]));
            assert!(value(&mut owner, &[3]) == vec![3; 1 << 20]);
            owner.verify().unwrap();
        }
    }
}
