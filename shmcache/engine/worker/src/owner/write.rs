//! Writing: the four steps of every mutation (see the top of `owner`), and making room for them.

use super::budget::room::Replaced;
use super::{Entry, Owner};
use crate::deadlines::Deadlines;
use crate::index::{Found, Place, Reservation};
use protocol::Refused;
use shm::clock::next_stamp;
use shm::databases::has_prefix;
use shm::failpoint::{pass, FailPoint};
use shm::intents::Intents;
use shm::layout::*;
use shm::log::Body;
use shm::log::record::{FLAG_CREATED, FLAG_MORE};
use shm::log::{Effect, Record};
use shm::parts::{is_part_key, is_storable};
use shm::slowdown::{allows, Work};
use smallvec::SmallVec;

impl Owner {
    /// A replica ignores its clock. Otherwise its own deletions in a full sync could make old data look newer than the primary's.
    #[inline]
    fn coming_stamp(&self) -> u64 {
        next_stamp(self.last_stamp, if self.is_replica() { 0 } else { self.now_us })
    }

    #[inline]
    pub(super) fn next_stamp(&mut self) -> u64 {
        self.last_stamp = self.coming_stamp();
        self.map.store(header::LAST_STAMP, self.last_stamp);
        self.last_stamp
    }

    /// Stamp and node of a write that is made here.
    #[inline]
    pub(super) fn next_origin(&mut self) -> Origin {
        Origin {
            stamp: self.next_stamp(),
            node: self.node(),
        }
    }

    /// The origin that `next_origin` would return now.
    #[inline]
    pub(super) fn coming_origin(&self) -> Origin {
        Origin {
            stamp: self.coming_stamp(),
            node: self.node(),
        }
    }

    /// Who wrote an entry of the index, and when.
    #[inline]
    pub(super) fn origin_of(&self, found: &Found) -> Origin {
        Origin {
            stamp: self.map.stamp(found.offset),
            node: found.meta.node(),
        }
    }

    #[inline]
    pub(super) fn origin_at(&self, offset: Offset) -> Origin {
        Origin {
            stamp: self.map.stamp(offset),
            node: self.map.meta(offset).node(),
        }
    }

    /// Give a key this value. `deadline` unix ms, 0 = none. Returns the stamp of the write.
    #[inline]
    pub fn put(&mut self, key: &[u8], kind: Kind, value: &[u8], deadline: u64) -> Result<u64, Refused> {
        // Other kinds are not written over, or have been looked up.
        if kind != Kind::String || self.in_group() {
            self.expire_if_due(key);
            return self.put_anew(key, kind, value, deadline, true);
        }
        let old = self.lookup(key);
        self.put_over(old.as_ref(), key, kind, value, deadline)
    }

    /// As `put`, of a key that was looked up just now.
    #[inline]
    pub fn put_over(&mut self, old: Option<&Entry>, key: &[u8], kind: Kind, value: &[u8], deadline: u64) -> Result<u64, Refused> {
        if let Some(stamp) = old.and_then(|old| self.overwrite(old, key, kind, value, deadline)) {
            return Ok(stamp);
        }
        self.put_anew(key, kind, value, deadline, old.is_some())
    }

    /// In an entry of its own. `replaces`: the key may have an old value, which counts as room.
    #[inline]
    fn put_anew(&mut self, key: &[u8], kind: Kind, value: &[u8], deadline: u64, replaces: bool) -> Result<u64, Refused> {
        let replaces = (replaces && self.group.is_none()).then_some(None);
        let offset = self.new_entry(key, kind, value, deadline, self.coming_origin(), replaces)?;
        let origin = self.next_entry_origin();
        self.map.set_stamp(offset, origin.stamp);
        if self.group.is_some() {
            self.pend(key, Some(offset), origin, Effect::Set);
            return Ok(origin.stamp);
        }
        if !self.has_slots() {
            self.hold_slot(key);
        }
        self.put_entry(key, value, offset, origin, deadline, true)?;
        Ok(origin.stamp)
    }

    /// Steps 2 to 4 for an entry that is written. `may_exist`: false if the index is known to lack the key.
    #[inline]
    pub(super) fn put_entry(
        &mut self,
        key: &[u8],
        value: &[u8],
        offset: Offset,
        origin: Origin,
        deadline: u64,
        may_exist: bool,
    ) -> Result<(), Refused> {
        let place = match if may_exist { self.place_for(key) } else { self.new_place(self.index.hash(key)) } {
            Ok(place) => place,
            Err(refused) => {
                self.free_entry(offset);
                return Err(refused);
            }
        };
        let flags = if self.is_there(place.1.as_ref()) { 0 } else { FLAG_CREATED };
        match place.1.and_then(|old| self.splice_between(old.offset, offset)) {
            Some(splice) => self.stage_splice(key, &splice, offset, origin, flags),
            None => self.stage_entry(key, value, self.log.wants_value(value.len()), (offset, origin, deadline, flags)),
        }
        self.log.commit();
        pass(FailPoint::LogPublished);
        self.link(place, key, offset);
        self.applied();
        Ok(())
    }

    /// Steps 1: memory for an entry, filled in but for its stamp. With `replaces` nothing can refuse it
    /// afterwards, and the key's old value goes at once: if need be before it, by a deletion of this origin, or one that is made for it.
    /// `origin` decides the header's form: the entry must get this stamp, or one drawn soon after it.
    pub(super) fn new_entry(
        &mut self,
        key: &[u8],
        kind: Kind,
        value: &[u8],
        deadline: u64,
        origin: Origin,
        replaces: Option<Option<Origin>>,
    ) -> Result<Offset, Refused> {
        if !is_storable(key) {
            return Err(Refused::KeyTooLong);
        }
        if value.len() > MAX_VALUE_BYTES {
            return Err(Refused::ValueTooLong);
        }
        self.note_database(key);
        let meta = Meta::new(kind, key.len(), value.len(), deadline != 0).with_node(origin.node);
        // The slots of trees store plain positions.
        let meta = if self.map.fits_short(origin) && !is_part_key(key) { meta.shortened() } else { meta };
        let offset = self.allocate(meta.entry_bytes(), replaces.map(|deletion| Replaced { key, deletion }))?.holding(meta);
        self.fill_entry(offset, meta, key, value, deadline);
        Ok(offset)
    }

    /// Write all of an entry but its stamp.
    #[inline]
    pub(super) fn fill_entry(&mut self, offset: Offset, meta: Meta, key: &[u8], value: &[u8], deadline: u64) {
        self.map.write_header(offset, self.fence_entry(meta, value), deadline);
        self.map.write(offset.at() + meta.key_at(), key);
        self.map.write(offset.at() + meta.value_at(), value);
        pass(FailPoint::EntryWritten);
    }

    /// Before a key can be found: FLUSHDB must never take it for one of database 0.
    #[inline]
    pub(super) fn note_database(&mut self, key: &[u8]) {
        if has_prefix(key) && !self.has_databases() {
            self.publish_databases(true);
        }
    }

    pub(super) fn free_entry(&mut self, offset: Offset) {
        let meta = self.map.meta(offset);
        self.heap.free(&mut self.map, offset, meta.entry_bytes());
    }

    /// Where the key's word is, or is to be. Nothing can fail after this.
    #[inline]
    pub(super) fn place_for(&mut self, key: &[u8]) -> Result<(Place, Option<Found>), Refused> {
        let hash = self.index.hash(key);
        if let Some(found) = self.index.find(&self.map, hash, key) {
            return Ok((found.place, Some(found)));
        }
        self.new_place(hash)
    }

    #[inline]
    fn new_place(&mut self, hash: u64) -> Result<(Place, Option<Found>), Refused> {
        loop {
            match self.index.empty_place(&mut self.map, &mut self.heap, &mut self.hints, hash) {
                Ok(place) => return Ok((place, None)),
                Err(full) => self.make_way(full)?,
            }
        }
    }

    /// Whether a key that was looked up is there, neither deleted nor expired.
    #[inline]
    pub(super) fn is_there(&self, found: Option<&Found>) -> bool {
        found.is_some_and(|found| !found.meta.is_tombstone() && !self.is_expired(&Entry::from(*found)))
    }

    /// A log record of the running command, without value, deadline or flags.
    #[inline]
    pub(super) fn record<'a>(&self, effect: Effect, origin: Origin, key: &'a [u8]) -> Record<'a> {
        Record {
            seq: 0,
            stamp: origin.stamp,
            epoch: self.epoch(),
            node: origin.node,
            effect,
            kind: Kind::String,
            event: self.event(),
            more: false,
            created: false,
            deadline: 0,
            key,
            value: &[],
        }
    }

    /// Stage a record that writes no key. `more` says that its group continues.
    pub(super) fn stage_body(&mut self, body: &Body, origin: Origin, more: bool) {
        let base = Record { more, ..self.record(Effect::Delete, origin, &[]) };
        base.storing(body, |record| self.log.stage(record));
    }

    /// `flags`: as in a record.
    #[inline]
    pub(super) fn stage_set(&mut self, key: &[u8], value: &[u8], offset: Offset, origin: Origin, deadline: u64, flags: u8) {
        self.stage_entry(key, value, value.len() <= self.log.max_value_bytes(), (offset, origin, deadline, flags));
    }

    pub(super) fn stage_splice(&mut self, key: &[u8], splice: &[u8], offset: Offset, origin: Origin, flags: u8) {
        self.tell_leases(key, Effect::Splice);
        let meta = self.map.meta(offset);
        self.log.stage(Record {
            kind: meta.kind(),
            more: flags & FLAG_MORE != 0,
            created: flags & FLAG_CREATED != 0,
            deadline: self.map.deadline(offset, meta),
            value: splice,
            ..self.record(Effect::Splice, origin, key)
        });
    }

    /// Unless the record `has_value`, it refers to the entry.
    #[inline]
    fn stage_entry(&mut self, key: &[u8], value: &[u8], has_value: bool, (offset, origin, deadline, flags): (Offset, Origin, u64, u8)) {
        self.tell_leases(key, Effect::Set);
        self.keep_hidden(key, Some(value), origin.stamp);
        let record = Record {
            kind: self.map.meta(offset).kind(),
            more: flags & FLAG_MORE != 0,
            created: flags & FLAG_CREATED != 0,
            deadline,
            value,
            ..self.record(Effect::Set, origin, key)
        };
        if has_value {
            self.log.stage(record);
        } else {
            let mut reference = [0; 16];
            reference[..8].copy_from_slice(&offset.0.to_le_bytes());
            reference[8..].copy_from_slice(&(value.len() as u64).to_le_bytes());
            self.log.note_outside(value.len() as u64);
            self.log.stage(Record {
                effect: Effect::SetRef,
                value: &reference,
                ..record
            });
        }
    }

    #[inline]
    pub(super) fn stage_delete(&mut self, key: &[u8], effect: Effect, origin: Origin, more: bool) {
        self.tell_leases(key, effect);
        self.removed.deletion_stamp = origin.stamp;
        self.log.stage(Record {
            event: if effect == Effect::Delete || self.event() == shm::events::HEXPIRED { self.event() } else { 0 },
            more,
            ..self.record(effect, origin, key)
        });
    }

    /// Step 3 for a new value.
    #[inline]
    pub(super) fn link(&mut self, (place, old): (Place, Option<Found>), key: &[u8], offset: Offset) {
        let meta = self.map.meta(offset);
        let hash = self.index.hash(key);
        let word = IndexWord::entry(tag_of(hash), offset, meta);
        self.index.swing(&mut self.map, place, word);
        if meta.has_deadline() {
            self.deadlines.note(place.bucket, self.map.stored_deadline(offset));
        }
        self.collection_linked(old.map(|old| (old.offset, old.meta)), offset, meta);
        match old {
            Some(old) => {
                self.forget_lock(old.offset);
                self.heap.free(&mut self.map, old.offset, old.meta.entry_bytes());
                pass(FailPoint::EntryFreed);
                let is_same = old.meta.is_tombstone() == meta.is_tombstone() && old.meta.is_part() == meta.is_part();
                if !is_same || old.meta.has_deadline() != meta.has_deadline() {
                    self.entry_removed(place.bucket, old.meta, self.home_at(offset));
                    self.entry_added(place.bucket, meta, self.home_at(offset));
                }
                if is_same {
                    self.evictor.touch(&self.hints, self.index.mark_at(place.at));
                } else {
                    self.mark_new(place.at, hash, meta);
                }
            }
            None => {
                self.entry_added(place.bucket, meta, self.home_at(offset));
                self.mark_new(place.at, hash, meta);
                // Tombstones are linked in the middle of walks over a bucket, which must not be split then.
                if !meta.is_tombstone() {
                    self.grow_index();
                }
            }
        }
        self.note_lock(offset);
        let old_bytes = old.map_or(0, |old| old.meta.entry_bytes());
        self.turn_clock(meta.entry_bytes(), meta.entry_bytes().saturating_sub(old_bytes));
    }

    /// Split as many buckets as the new key asks for. Without memory the chains get longer until there is some.
    #[inline]
    pub(super) fn grow_index(&mut self) {
        for _ in 0..2 {
            if !self.index.wants_split(self.tally.entries()) || !allows(Work::IndexGrowth) || !self.split_bucket() {
                return;
            }
            self.index.reservation = Reservation::None;
        }
    }

    /// False if there is no memory for another bucket.
    pub(super) fn split_bucket(&mut self) -> bool {
        let (old, new) = (self.index.state.split(), self.index.state.buckets());
        // A group that has used the reserve would take quadratic time to link, and overflow buckets instead.
        let may_grow = self.try_draw(BUCKET_BYTES + WORD) || self.is_committing() && self.index.wants_split(self.tally.entries() / 2);
        if !may_grow || !self.heap.has_buckets_for_split(&self.map) {
            return false;
        }
        let Ok(moved) = self.index.split(&mut self.map, &mut self.heap, &mut self.hints) else {
            return false;
        };
        self.entries_moved(old, moved);
        self.deadlines.inherit(old, new);
        true
    }

    pub(super) fn may_shrink(&self) -> bool {
        // What is prepared has its overflow buckets reserved.
        self.walk.is_none() && self.prepared.is_none() && self.now_ms >= self.walked_until_ms
    }

    /// Merge up to `most` buckets, as long as there are too many for the keys. True if any were. Not in the middle of a walk over all buckets: what moves
    /// would be missed.
    pub(super) fn shrink_index(&mut self, most: u64) -> bool {
        let mut merged = false;
        for _ in 0..most {
            let wants_merge = self.index.wants_merge(self.tally.entries());
            if !wants_merge && self.index.reservation == Reservation::Released {
                self.index.reservation = Reservation::None;
            }
            if !wants_merge || !self.may_shrink() {
                break;
            }
            let Ok((last, into)) = self.index.merge(&mut self.map, &mut self.heap, &mut self.hints) else {
                break;
            };
            self.deadlines.inherit(last, into);
            merged = true;
        }
        merged
    }

    /// Step 4.
    #[inline]
    pub(super) fn applied(&mut self) {
        self.map.publish(header::APPLIED_SEQ, self.log.seq);
        self.map.publish(header::APPLIED_POSITION, self.log.head());
        pass(FailPoint::Applied);
        if !self.removed.roots.is_empty() {
            self.log_collection_tombstones();
        }
    }

    /// Delete a key. False if there is none.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        self.tell_leases(key, Effect::Delete);
        let is_there = self.lookup(key).is_some();
        if !is_there && self.keeps_tombstones() {
            self.expire_if_due(key);
        }
        if !(is_there || self.keeps_tombstones() && is_storable(key)) {
            return false;
        }
        if self.group.is_some() {
            let origin = self.next_origin();
            self.pend(key, None, origin, Effect::Delete);
            return is_there;
        }
        if !is_there {
            self.delete_unknown(key);
            return false;
        }
        let hash = self.index.hash(key);
        if let Some(found) = self.index.find(&self.map, hash, key) {
            self.erase(&found, Effect::Delete);
        }
        true
    }

    /// Delete an entry of the index, for the reason that the log will tell.
    pub(super) fn erase(&mut self, found: &Found, effect: Effect) {
        if effect != Effect::Delete && self.is_active_active() {
            return self.erase_version(found, effect);
        }
        let origin = self.next_origin();
        self.erase_as(found, effect, origin, self.keeps_tombstones());
    }

    /// `bury`: leave a tombstone.
    pub(super) fn erase_as(&mut self, found: &Found, effect: Effect, origin: Origin, bury: bool) {
        let key = SmallVec::<u8, 64>::from(self.key_at(found.offset));
        self.stage_delete(&key, effect, origin, false);
        self.log.commit();
        pass(FailPoint::LogPublished);
        self.counters.expiry_records += u64::from(effect == Effect::Expired);
        match effect {
            // As in Redis, a hash that has lost its last field is no expired key.
            Effect::Expired if self.event() == shm::events::HEXPIRED => {}
            Effect::Expired => self.counters.expired += 1,
            // A load counts only its own evictions, not those in the files.
            Effect::Evicted if !self.is_loading() => self.counters.evicted += 1,
            _ => {}
        }
        self.unlink(found);
        if bury {
            self.bury(&key, origin);
        }
        self.applied();
    }

    pub(super) fn unlink(&mut self, found: &Found) {
        self.index.swing(&mut self.map, found.place, IndexWord::EMPTY);
        self.forget_entry(found);
        self.index
            .trim(&mut self.map, &mut self.heap, &self.hints, found.place.bucket);
    }

    /// The accounts of an entry that is out of the index, and its memory.
    pub(super) fn forget_entry(&mut self, found: &Found) {
        self.collection_unlinked(found.offset, found.meta);
        self.forget_lock(found.offset);
        let home = self.home_at(found.offset);
        self.heap.free(&mut self.map, found.offset, found.meta.entry_bytes());
        pass(FailPoint::EntryFreed);
        self.entry_removed(found.place.bucket, found.meta, home);
    }

    /// Change a live entry's deadline (unix ms, 0 = none).
    pub fn set_deadline(&mut self, key: &[u8], entry: &Entry, deadline: u64) -> Result<(), Refused> {
        if deadline == 0 && !entry.meta.has_deadline() {
            return Ok(());
        }
        self.write_as_lock(self.is_lock(entry), |owner| owner.write_deadline(key, entry, deadline))
    }

    fn write_deadline(&mut self, key: &[u8], entry: &Entry, deadline: u64) -> Result<(), Refused> {
        if self.draft_deadline(key, entry, deadline, None) {
            return Ok(());
        }
        // Among several writers a deadline travels with its value: another node may have the deadline's record but an older or newer value.
        // (A stale entry is replaced as well, for it is no longer what the full sync will find or miss.)
        let in_place =
            entry.meta.has_deadline() && deadline != 0 && self.group.is_none() && self.has_one_writer() && !entry.meta.is_stale();
        if !in_place || !self.map.can_restamp(entry.offset, self.coming_origin()) {
            self.leases.keeps_value = true;
            let written = self.rewrite_with_deadline(key, entry, deadline);
            self.leases.keeps_value = false;
            return written;
        }
        let origin = self.next_entry_origin();
        let place = entry.place.expect("no group is open");
        self.change_deadline(key, place, entry.offset, deadline, origin);
        Ok(())
    }

    fn rewrite_with_deadline(&mut self, key: &[u8], entry: &Entry, deadline: u64) -> Result<(), Refused> {
        if self.change_head(key, key, deadline)? {
            return Ok(());
        }
        let kind = entry.meta.kind();
        let value = self.value(entry).to_vec();
        self.rewrite(entry, |owner| owner.put(key, kind, &value, deadline).map(|_| ()))
    }

    /// Steps 2 to 4 of a deadline that changes in place.
    pub(super) fn change_deadline(&mut self, key: &[u8], place: Place, offset: Offset, deadline: u64, origin: Origin) {
        self.change_in_place(key, Kind::String, place, offset, Some(deadline), origin);
    }

    /// Steps 2 to 4 of a new stamp for the root of a large collection, which says that its parts have changed.
    pub(super) fn change_root(&mut self, key: &[u8], found: &Found, origin: Origin) {
        self.change_in_place(key, found.meta.kind(), found.place, found.offset, None, origin);
        self.evictor.touch(&self.hints, self.index.mark_at(found.place.at));
    }

    /// An entry's new stamp, and deadline if it gets one; its value stays.
    fn change_in_place(&mut self, key: &[u8], kind: Kind, place: Place, offset: Offset, deadline: Option<u64>, origin: Origin) {
        self.stage_change(key, kind, deadline, origin);
        self.log.commit();
        pass(FailPoint::LogPublished);
        self.store_stamp(place, offset, deadline, origin);
        self.applied();
    }

    /// The record of a change in place.
    pub(super) fn stage_change(&mut self, key: &[u8], kind: Kind, deadline: Option<u64>, origin: Origin) {
        let effect = deadline.map_or(Effect::Changed, |_| Effect::Deadline);
        self.tell_leases(key, effect);
        self.keep_hidden(key, None, origin.stamp);
        self.log.stage(Record { kind, deadline: deadline.unwrap_or(0), ..self.record(effect, origin, key) });
    }

    /// Step 3 of what changes an entry in place.
    pub(super) fn store_stamp(&mut self, place: Place, offset: Offset, deadline: Option<u64>, origin: Origin) {
        self.forget_lock(offset);
        self.index.begin_change(&mut self.map, place.bucket);
        if let Some(deadline) = deadline {
            self.map.set_deadline(offset, deadline);
            pass(FailPoint::DeadlineStored);
        }
        self.map.set_node(offset, origin.node);
        pass(FailPoint::NodeStored);
        // The stamp last: a redo that finds it done has nothing left to do.
        self.map.set_stamp(offset, origin.stamp);
        pass(FailPoint::StampStored);
        self.index.end_change(&mut self.map, place.bucket);
        self.note_lock(offset);
        if let Some(deadline) = deadline {
            self.deadlines.note(place.bucket, deadline);
        }
    }

    pub(super) fn drop_all(&mut self) {
        self.with_intents(Intents::ALL, |owner| owner.index.flush(&mut owner.map));
        self.heap.clear(&mut self.map);
        (self.tally, self.databases) = Default::default();
        self.slots.clear_census();
        self.publish_databases(false);
        self.collections.clear();
        self.walk = None;
        self.deadlines = Deadlines::new(self.map.load(header::CREATED_MS), self.index.state.buckets(), true);
        self.evictor.forget();
    }
}
