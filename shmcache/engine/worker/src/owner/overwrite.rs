//! A value of the same size as the old one is written over it: nothing has to be allocated, freed, linked or put in order.
//!
//! The steps are those of every write (see the top of `owner`), but the third changes the entry itself, while its bucket is closed to readers. A kill in the
//! middle of that leaves a torn value with its old stamp. So the bucket stays closed until the next owner has redone the record.

use super::collections::replay::is_element;
use super::{Entry, Owner};
use crate::index::{Found, Index, Place, PREFETCHED};
use shm::failpoint::{pass, FailPoint};
use shm::intents::Intents;
use shm::layout::*;
use shm::log::record::{record_bytes, records, Effect, Record, FLAG_MORE};
use shm::memory::OwnerMap;
use shm::parts::id_in;
use shm::tree::head_key;
use smallvec::SmallVec;

/// A longer value gets an entry of its own, for readers wait while this one is written.
const VALUE_BYTES_MAX: usize = 1024;
// The log must have the value itself: a reference would point to the entry that `commit_over` frees.
const _: () = assert!(VALUE_BYTES_MAX <= shm::log::writer::SMALL_VALUE_BYTES);

impl Owner {
    /// The stamp of the write; None if the value cannot take the old one's place.
    #[inline]
    pub(super) fn overwrite(&mut self, old: &Entry, key: &[u8], kind: Kind, value: &[u8], deadline: u64) -> Option<u64> {
        if self.used_bytes() > self.memory_limit() {
            // The usual way makes room, or refuses: a full shard takes no writes, whatever their size.
            return None;
        }
        let place = self.place_over(old, key, kind, value, deadline, self.coming_origin())?;
        let origin = self.next_entry_origin();
        self.write_over(old, place, key, value, deadline, origin);
        Some(origin.stamp)
    }

    /// The same for a record of another host that is newer than the entry; false if its value cannot take the old one's place.
    #[inline]
    pub(super) fn replay_over(&mut self, old: &Entry, record: &Record) -> bool {
        let place = self.place_over(old, record.key, record.kind, record.value, record.deadline, record.origin());
        if let Some(place) = place {
            self.write_over(old, place, record.key, record.value, record.deadline, record.origin());
        }
        place.is_some()
    }

    /// The same for a record that our own log has already.
    pub(super) fn redo_over(&mut self, found: Option<Found>, record: &Record) -> bool {
        let Some(old) = found.map(Entry::from) else { return false };
        let place = self.place_over(&old, record.key, record.kind, record.value, record.deadline, record.origin());
        if let Some(place) = place {
            self.write_value(&old, place, record.value, record.deadline, record.origin());
        }
        place.is_some()
    }

    /// The same for an entry of this kind that a group has logged. Its entry is freed, so the next group finds that memory in the processor's cache.
    #[inline]
    pub(super) fn commit_over(&mut self, old: &Entry, key: &[u8], kind: Kind, new: Offset) -> bool {
        let meta = self.map.meta(new);
        let (value, deadline) = (self.map.slice(new.at() + meta.value_at(), meta.value_bytes()), self.map.deadline(new, meta));
        let origin = Origin { stamp: self.map.stamp(new), node: meta.node() };
        let place = self.place_over(old, key, kind, value, deadline, origin);
        // After a kill, only a newer record can mend the entry.
        let can_be_redone = origin.stamp > self.stamp(old);
        let Some(place) = place.filter(|_| meta.long() == old.meta.long() && can_be_redone) else {
            return false;
        };
        self.write_value(old, place, &SmallVec::<u8, 256>::from(value), deadline, origin);
        self.free_entry(new);
        true
    }

    /// Where the entry stands in the index, if the new one would differ from it only by value, deadline and stamp.
    #[inline]
    fn place_over(&self, old: &Entry, key: &[u8], kind: Kind, value: &[u8], deadline: u64, origin: Origin) -> Option<Place> {
        let place = old.place.filter(|_| self.group.is_none())?;
        // Of other kinds something is known by their values: an order, or which parts they have.
        let fits = matches!(kind, Kind::String | Kind::HashPart)
            && value.len() <= VALUE_BYTES_MAX
            && old.meta.long() == Meta::new(kind, key.len(), value.len(), deadline != 0).with_node(origin.node)
            && self.map.can_restamp(old.offset, origin);
        fits.then_some(place)
    }

    #[inline]
    fn write_over(&mut self, old: &Entry, place: Place, key: &[u8], value: &[u8], deadline: u64, origin: Origin) {
        self.stage_set(key, value, old.offset, origin, deadline, 0);
        self.log.commit();
        pass(FailPoint::LogPublished);
        self.write_value(old, place, value, deadline, origin);
        self.applied();
    }

    /// Several strings over the old ones, all or none. False if one of them cannot take the old one's place, or the log has no room for a group so large.
    pub(super) fn overwrite_all(&mut self, pairs: &[(&[u8], &[u8])]) -> bool {
        if self.used_bytes() > self.memory_limit() {
            return false;
        }
        let mut places = SmallVec::<(Entry, Place), PREFETCHED>::new();
        let mut intents = Intents::default();
        let mut bytes = 0;
        for (key, value) in pairs {
            let hash = self.index.hash(key);
            intents.add(hash);
            let old = self.index.find(&self.map, hash, key).map(Entry::from);
            let place = old.and_then(|old| Some((old, self.place_over(&old, key, Kind::String, value, 0, self.coming_origin())?)));
            let Some(place) = place else { return false };
            places.push(place);
            bytes += record_bytes(key.len(), value.len());
        }
        if bytes > self.log.max_group_bytes() {
            return false;
        }
        let mut origins = SmallVec::<Origin, PREFETCHED>::new();
        for (number, ((key, value), (old, _))) in pairs.iter().zip(&places).enumerate() {
            let origin = self.next_origin();
            let flags = if number + 1 < pairs.len() { FLAG_MORE } else { 0 };
            self.stage_set(key, value, old.offset, origin, 0, flags);
            origins.push(origin);
        }
        self.log.commit();
        pass(FailPoint::GroupLogged);
        self.with_intents(intents, |owner| {
            for (((_, value), (old, place)), origin) in pairs.iter().zip(&places).zip(&origins) {
                owner.write_value(old, *place, value, 0, *origin);
                pass(FailPoint::GroupHalfApplied);
            }
        });
        self.applied();
        true
    }

    /// Step 3.
    #[inline]
    fn write_value(&mut self, old: &Entry, place: Place, value: &[u8], deadline: u64, origin: Origin) {
        self.index.begin_change(&mut self.map, place.bucket);
        self.map.write(old.offset.at() + old.meta.value_at(), value);
        pass(FailPoint::ValueOverwritten);
        self.store_stamp(place, old.offset, (deadline != 0).then_some(deadline), origin);
        self.evictor.touch(&self.hints, self.index.mark_at(place.at));
        self.turn_clock(old.meta.entry_bytes(), 0);
    }
}

/// Whether a value in this bucket may be half written over. Then the bucket stays closed until the records are redone.
pub(super) fn may_be_torn(map: &OwnerMap, index: &Index, bucket: u64, redo: &[u8]) -> bool {
    records(redo).flatten().any(|(record, _)| {
        if is_element(&record) && index.state.bucket_of(index.hash(&head_key(id_in(record.key)))) == bucket {
            return true;
        }
        let found = index.find(map, index.hash(record.key), record.key);
        matches!(record.effect, Effect::Set | Effect::Patch)
            && found.is_some_and(|found| found.place.bucket == bucket && map.stamp(found.offset) < record.stamp)
    })
}

#[cfg(test)]
mod tests {
    use super::super::testing::{run, set_record, Regions};
    use super::super::Owner;
    use shm::failpoint::{arm, FailPoint};
    use shm::layout::policy::Policy;
    use shm::reader::{ShardReader, Unread};
    use std::panic::{catch_unwind, AssertUnwindSafe};

    fn read(reader: &ShardReader) -> Result<Option<Vec<u8>>, Unread> {
        reader.read(b"key", |map, glimpse| {
            let mut value = vec![0; glimpse.meta.value_bytes() as usize];
            map.read(glimpse.offset.at() + glimpse.meta.value_at(), &mut value);
            value
        })
    }

    #[test]
    fn the_entry_stays_where_it_is_as_long_as_the_size_does() {
        let regions = Regions::new();
        let mut owner = regions.create(16 << 20, 1 << 20, Policy::NoEviction);
        let reader = regions.reader();
        let mut place = |command: &[&[u8]], value: &[u8]| {
            run(&mut owner, command);
            assert_eq!(read(&reader).unwrap().unwrap(), value);
            let entry = owner.lookup(b"key").unwrap();
            (entry.offset.0, owner.stamp(&entry))
        };
        let first = place(&[b"SET", b"key", b"1234567"], b"1234567");
        let second = place(&[b"INCR", b"key"], b"1234568");
        assert!(second.0 == first.0 && second.1 > first.1);
        assert_ne!(place(&[b"SET", b"key", b"123456789"], b"123456789").0, first.0);
        assert_ne!(place(&[b"SET", b"key", b"1234567", b"EX", b"100"], b"1234567").0, first.0);
        owner.verify().unwrap();
    }

    #[test]
    fn what_comes_from_another_host_takes_the_old_ones_place_too() {
        let regions = Regions::new();
        let mut owner = regions.create(16 << 20, 1 << 20, Policy::NoEviction);
        let record = |stamp, value| set_record(b"key", value, stamp);
        assert_eq!(owner.apply(&record(1 << 40, b"first")).unwrap(), 1);
        let first = owner.lookup(b"key").unwrap().offset.0;
        assert_eq!(owner.apply(&record(2 << 40, b"after")).unwrap(), 1);
        assert_eq!(
            owner.apply(&record(1 << 40, b"first")).unwrap(),
            0,
            "older than what is there"
        );
        let entry = owner.lookup(b"key").unwrap();
        assert_eq!((entry.offset.0, owner.stamp(&entry)), (first, 2 << 40));
        // Killed half way.
        arm(Some(FailPoint::ValueOverwritten), 0);
        assert!(catch_unwind(AssertUnwindSafe(|| owner.apply(&record(3 << 40, b"third")))).is_err());
        drop(owner);
        assert_eq!(read(&regions.reader()), Err(Unread::Busy));
        let mut owner = regions.attach().unwrap();
        assert_eq!(read(&regions.reader()), Ok(Some(b"third".to_vec())));
        let entry = owner.lookup(b"key").unwrap();
        assert_eq!(owner.stamp(&entry), 3 << 40);
        owner.verify().unwrap();
    }

    #[test]
    fn several_are_written_over_all_or_none() {
        write_over_and_crash(false);
        write_over_and_crash(true);
    }

    fn write_over_and_crash(in_units: bool) {
        const PAIRS: usize = 40;
        let keys: Vec<_> = (0..PAIRS).map(|number| format!("key:{number}").into_bytes()).collect();
        let set = |owner: &mut Owner, value: &[u8]| {
            let mut args: Vec<&[u8]> = vec![b"MSET"];
            // The last one twice.
            keys.iter().chain(keys.last()).for_each(|key| args.extend([key, value]));
            if !in_units {
                return drop(run(owner, &args));
            }
            owner.open_group();
            for pair in args[1..].chunks(2) {
                owner.next_unit();
                run(owner, &[b"SET", pair[0], pair[1]]);
            }
            owner.commit_group().unwrap();
        };
        let points = [
            (FailPoint::LogWritten, false),
            (FailPoint::GroupLogged, true),
            (FailPoint::BucketOdd, true),
            (FailPoint::ValueOverwritten, true),
            (FailPoint::NodeStored, true),
            (FailPoint::StampStored, true),
            (FailPoint::BucketEven, true),
            (FailPoint::GroupHalfApplied, true),
        ];
        for (point, is_done) in points {
            for after in [0, 1, 7, 40] {
                let regions = Regions::new();
                let mut owner = regions.create(16 << 20, 1 << 20, Policy::NoEviction);
                set(&mut owner, b"old");
                let first = owner.lookup(&keys[0]).unwrap().offset.0;
                set(&mut owner, b"mid");
                assert_eq!(owner.lookup(&keys[0]).unwrap().offset.0, first);
                arm(Some(point), after);
                let crashed = catch_unwind(AssertUnwindSafe(|| set(&mut owner, b"new"))).is_err();
                arm(None, 0);
                drop(owner);
                let mut owner = regions.attach().unwrap();
                let wanted: &[u8] = if is_done || !crashed { b"new" } else { b"mid" };
                let reader = regions.reader();
                for key in &keys {
                    let entry = owner.lookup(key).unwrap();
                    assert_eq!(owner.value(&entry), wanted, "{point:?} {after}");
                    let read = reader.read(key, |map, glimpse| {
                        let mut value = vec![0; glimpse.meta.value_bytes() as usize];
                        map.read(glimpse.offset.at() + glimpse.meta.value_at(), &mut value);
                        value
                    });
                    assert_eq!(read, Ok(Some(wanted.to_vec())), "{point:?} {after}");
                }
                owner.verify().unwrap();
            }
        }
    }

    #[test]
    fn nobody_reads_a_value_before_it_is_whole() {
        let regions = Regions::new();
        let mut owner = regions.create(16 << 20, 1 << 20, Policy::NoEviction);
        let reader = regions.reader();
        run(&mut owner, &[b"SET", b"key", b"old"]);
        arm(Some(FailPoint::ValueOverwritten), 0);
        assert!(catch_unwind(AssertUnwindSafe(|| run(&mut owner, &[b"SET", b"key", b"new"]))).is_err());
        drop(owner);
        assert_eq!(read(&reader), Err(Unread::Busy));
        // The next owner dies, too, before it has redone anything.
        arm(Some(FailPoint::ValueOverwritten), 0);
        assert!(catch_unwind(AssertUnwindSafe(|| regions.attach())).is_err());
        assert_eq!(read(&reader), Err(Unread::Busy));
        let mut owner = regions.attach().unwrap();
        assert_eq!(read(&reader), Ok(Some(b"new".to_vec())));
        owner.verify().unwrap();
    }
}
