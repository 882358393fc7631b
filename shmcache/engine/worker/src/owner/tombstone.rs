//! Tombstones: where there are several writers, a deletion must be remembered, or an older write of the key that arrives later would bring it back.
//! A tombstone is an entry without a value that has the deletion's stamp and node, until its deadline. Nobody but the replay sees it.
//!
//! Remembering is best effort: it never costs a living key. Without room no tombstone is made, and when memory is needed a tombstone goes
//! first, if one is found soon.

use super::Owner;
use shm::failpoint::{pass, FailPoint};
use shm::layout::classes::entry_footprint;
use shm::layout::*;
use shm::log::{Effect, Record};

pub const DEFAULT_TOMBSTONE_LIFE_MS: u64 = 3_600_000;
/// Thirty days. A node that was away for longer needs a full sync anyway.
pub const MAX_TOMBSTONE_LIFE_MS: u64 = 30 * 24 * 3_600_000;
/// Buckets that are looked into for a tombstone before a living entry is evicted.
pub(super) const DROP_PROBES: u64 = 256;

impl Owner {
    pub fn set_tombstone_life(&mut self, life_ms: u64) -> Result<(), String> {
        if !(1..=MAX_TOMBSTONE_LIFE_MS).contains(&life_ms) {
            return Err(format!(
                "tombstone_life_ms is {life_ms}, it must be 1 to {MAX_TOMBSTONE_LIFE_MS}"
            ));
        }
        self.tombstone_life_ms = life_ms;
        self.map.store(header::TOMBSTONE_LIFE_MS, life_ms);
        Ok(())
    }

    /// Remember the deletion of a key that has no entry any more.
    pub(super) fn bury(&mut self, key: &[u8], origin: Origin) {
        if let Some(offset) = self.new_tombstone(key, origin) {
            self.link_tombstone(key, offset);
        }
    }

    /// Delete a key that is not here: another node may have it, or send it yet.
    pub(super) fn delete_unknown(&mut self, key: &[u8]) {
        let origin = self.next_origin();
        self.hold_slot(key);
        self.stage_delete(key, Effect::Delete, origin, false);
        self.log.commit();
        pass(FailPoint::LogPublished);
        self.bury(key, origin);
        self.grow_index();
        self.applied();
    }

    /// Replay the deletion of a key that is not here: it may arrive before what it deletes. False if it cannot be remembered.
    pub(super) fn bury_unknown(&mut self, record: &Record) -> bool {
        self.hold_slot(record.key);
        let Some(offset) = self.new_tombstone(record.key, record.origin()) else {
            return false;
        };
        self.stage_delete(record.key, record.effect, record.origin(), false);
        self.log.commit();
        pass(FailPoint::LogPublished);
        self.link_tombstone(record.key, offset);
        self.grow_index();
        self.applied();
        true
    }

    /// An unlinked tombstone, if its time is not over and there is room without anything having to go.
    pub(super) fn new_tombstone(&mut self, key: &[u8], origin: Origin) -> Option<Offset> {
        let deadline = (origin.stamp >> 16).saturating_add(self.tombstone_life_ms);
        if deadline <= self.now_ms {
            self.note_forgotten(origin.stamp);
            return None;
        }
        let meta = Meta::new(Kind::Tombstone, key.len(), 0, true).with_node(origin.node);
        let bytes = meta.entry_bytes();
        let room = self.try_draw(entry_footprint(bytes) + BUCKET_BYTES) || self.cache_has_room(0);
        let Some(offset) = room.then(|| self.heap.allocate(&mut self.map, bytes).ok()).flatten() else {
            self.lose_tombstone(self.index.hash(key), origin.stamp);
            return None;
        };
        self.map.write_header(offset, meta, deadline);
        self.map.set_stamp(offset, origin.stamp);
        self.map.write(offset.at() + meta.key_at(), key);
        pass(FailPoint::TombstoneWritten);
        Some(offset)
    }

    pub(super) fn link_tombstone(&mut self, key: &[u8], offset: Offset) {
        let hash = self.index.hash(key);
        let place = match self.index.find(&self.map, hash, key) {
            Some(found) => Ok((found.place, Some(found))),
            None => self
                .index
                .empty_place(&mut self.map, &mut self.heap, &mut self.hints, hash)
                .map(|place| (place, None)),
        };
        match place {
            Ok(place) => self.link(place, key, offset),
            Err(_) => {
                self.lose_tombstone(hash, self.map.stamp(offset));
                self.free_entry(offset);
            }
        }
        pass(FailPoint::TombstoneLinked);
    }

    fn lose_tombstone(&mut self, hash: u64, stamp: u64) {
        self.counters.tombstones_dropped += 1;
        self.forget_version(hash, stamp);
    }

    /// Forget a deletion to make room, if one is found in `probes` buckets. The search goes on where the last one ended.
    pub(super) fn drop_tombstone(&mut self, probes: u64) -> bool {
        if self.tally.tombstones == 0 {
            return false;
        }
        let buckets = self.index.state.buckets();
        for _ in 0..probes.min(buckets) {
            let bucket = self.tombstone_bucket % buckets;
            let mut word = None;
            self.index.for_each(&self.map, bucket, |_, other| {
                if other.is_tombstone() {
                    word = Some(other);
                }
            });
            if let Some(found) = word.and_then(|word| self.found_word(bucket, word)) {
                self.lose_tombstone(self.index.hash(self.key_at(found.offset)), self.map.stamp(found.offset));
                self.unlink(&found);
                return true;
            }
            self.tombstone_bucket = bucket + 1;
        }
        false
    }
}
