//! Deleting everything at once, in all slots or in some. A flush record's value is its scope: empty for all slots, else a bitmap (slot s is bit
//! s % 8 of byte s / 8).
//!
//! The fast way drops index and heap whole. It needs to know that nothing stays: that all entries are older, which the newest stamp tells, and
//! that all of them lie in the scope, which takes a look at every key unless HELD_SLOTS in the header says so: it is the hash of a bitmap
//! that contains the slot of each entry. A cluster node knows it from its count by slots (`census.rs`).

use super::Owner;
use shm::events::{is_move, DROPPED, DROPPING};
use shm::failpoint::{pass, FailPoint};
use shm::intents::Intents;
use shm::layout::flush_marks::ranges;
use shm::layout::*;
use shm::log::{Effect, Record};
use shm::slots::{in_scope, slot_of, SlotSet};
use smallvec::SmallVec;

impl Owner {
    /// Whether other databases than 0 may have keys: then they cannot be dropped with everything.
    #[inline]
    pub fn has_databases(&self) -> bool {
        self.map.load(header::DATABASES) & 1 != 0
    }

    pub(super) fn publish_databases(&mut self, has_databases: bool) {
        self.map.publish(header::DATABASES, u64::from(has_databases) | u64::from(self.is_sharded()) << 1);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.walk.is_none() && self.tally.keys == 0 && self.tally.tombstones == 0
    }

    /// FLUSHALL: everything that the shard owns and the node serves.
    pub fn flush(&mut self) {
        let origin = self.next_origin();
        let slots = self.slots.owned_and_served();
        let scope = slots.as_ref().map_or(&[][..], SlotSet::bytes);
        // The stamp just made is larger than every entry's.
        self.with_intents(Intents::ALL, |owner| owner.flush_as(origin, scope, true, 0));
    }

    /// Log a flush and do it. `all_older`: it is known to be newer than everything here. `event`: 0, or that of a slot move.
    pub(super) fn flush_as(&mut self, origin: Origin, scope: &[u8], all_older: bool, event: u8) {
        if !is_move(event) {
            self.count_flush();
        }
        self.parked.touch_all();
        self.leases.void_where(|key| in_scope(scope, slot_of(key)));
        self.log.stage(Record { event, value: scope, ..self.record(Effect::Flush, origin, &[]) });
        self.log.commit();
        pass(FailPoint::LogPublished);
        if event == DROPPING {
            self.begin_drop(SlotSet::of_scope(scope));
        } else if event == DROPPED {
            self.finish_drop(origin, scope, all_older);
        } else {
            self.flush_scope(origin, scope, all_older);
        }
        self.applied();
    }

    /// Delete what lies in the scope and is older. It may have been done in part already.
    pub(super) fn flush_scope(&mut self, origin: Origin, scope: &[u8], all_older: bool) {
        let mut remembered = true;
        if self.keeps_tombstones() {
            let ranges = ranges(scope);
            self.flush_marks.add(&mut self.map, origin, &ranges);
            remembered = self.flush_marks.know(origin, &ranges);
        }
        let slots = SlotSet::of_scope(scope);
        let all_inside = scope.is_empty() || self.slots.holds_all_in(scope) || self.holds_only(&slots);
        if all_older && all_inside && remembered {
            self.drop_all();
        } else if !self.is_vacant(&slots) {
            // Tombstones of elements may split buckets, which moves keys to the end.
            let mut bucket = 0;
            while bucket < self.index.state.buckets() {
                self.flush_bucket(bucket, origin, scope, !remembered);
                bucket += 1;
            }
        }
        // The flush itself covers their subkeys.
        self.removed.roots.clear();
        self.hold_own_slots_if_empty();
    }

    /// `bury`: the marks have no room for the flush, so its keys are remembered one by one, as by any other deletion.
    pub(super) fn flush_bucket(&mut self, bucket: u64, origin: Origin, scope: &[u8], bury: bool) {
        let mut words = SmallVec::<IndexWord, 8>::new();
        self.index.for_each(&self.map, bucket, |_, word| {
            if self.is_flushed(word, origin, scope) && !(bury && word.is_tombstone()) {
                words.push(word);
            }
        });
        let (heads, words): (Vec<_>, Vec<_>) = words.into_iter().partition(|&word| self.has_stamped_leaves(word, origin));
        let heads: Vec<_> = heads.into_iter().map(|word| self.collection_at(word.offset())).collect();
        for word in words {
            let Some(found) = self.found_word(bucket, word) else {
                continue;
            };
            let key = bury.then(|| self.key_at(found.offset).to_vec());
            self.unlink(&found);
            if let Some(key) = key {
                self.bury(&key, origin);
            }
        }
        heads.into_iter().for_each(|id| self.remove_older(id, origin, bury));
    }

    /// Whether this is a head whose elements a flush has to compare one by one.
    fn has_stamped_leaves(&self, word: IndexWord, flush: Origin) -> bool {
        self.needs_stamp(flush) && self.map.meta(word.offset()).is_head()
    }

    fn is_flushed(&self, word: IndexWord, origin: Origin, scope: &[u8]) -> bool {
        let is_older = || match self.has_stamped_leaves(word, origin) {
            true => self.has_element(word.offset(), |own| own < origin),
            false => self.origin_at(word.offset()) < origin,
        };
        in_scope(scope, slot_of(self.key_at(word.offset()))) && is_older()
    }

    /// Replay a flush. `newest` is the largest stamp seen before it. One that would change nothing is not logged again.
    pub(super) fn replay_flush(&mut self, record: &Record, newest: u64) -> bool {
        let all_older = newest < record.stamp;
        if self.keeps_tombstones() {
            // Marks tell what was flushed already, so that a flush does not go round between relays for ever.
            let (origin, ranges) = (record.origin(), ranges(record.value));
            let done =
                self.flush_marks.know(origin, &ranges) || self.flush_marks.are_full_for(origin) && !self.would_flush(record);
            if !done {
                self.flush_as(origin, record.value, all_older, 0);
            }
            return !done;
        }
        // Followers of this log wait for the records of a slot move.
        if !all_older && !record.is_move() && !self.would_flush(record) {
            return false;
        }
        self.flush_as(record.origin(), record.value, all_older, record.event);
        true
    }

    fn would_flush(&self, record: &Record) -> bool {
        (0..self.index.state.buckets()).any(|bucket| {
            let mut any = false;
            self.index.for_each(&self.map, bucket, |_, word| {
                any = any || !word.is_tombstone() && self.is_flushed(word, record.origin(), record.value);
            });
            any
        })
    }
}
