//! Deleting expired entries in housekeeping. `deadlines.rs` says which buckets are due.
//!
//! Due buckets and their entries are scattered, so cache misses are the main cost. A group of buckets is therefore
//! prefetched in stages: the buckets, their overflow buckets, and the entries that have a deadline.

use super::Owner;
use crate::index::{Found, EXPECTED};
use crate::layout::*;
use crate::log::Effect;
use smallvec::SmallVec;

impl Owner {
    /// Visit one group of due buckets. False if none is due.
    pub(super) fn expire_some(&mut self) -> bool {
        // A replica keeps its bounds until it is promoted.
        if !self.removes_keys() {
            return false;
        }
        let buckets = self.index.state.buckets();
        let mut group = SmallVec::<[u64; EXPECTED]>::new();
        let mut taken = 0;
        while taken < EXPECTED {
            let Some(bucket) = self.deadlines.take_due(self.now_ms) else {
                break;
            };
            taken += 1;
            if bucket < buckets {
                self.map.prefetch(self.index.bucket_at(bucket));
                group.push(bucket);
            }
        }
        group.iter().for_each(|&bucket| self.prefetch_overflow(bucket));
        group.iter().for_each(|&bucket| self.prefetch_expiring(bucket));
        group.iter().for_each(|&bucket| self.expire_bucket(bucket));
        // Deleting a collection can write entries. A bucket that was split for them may have had no bound to pass on.
        for bucket in buckets..self.index.state.buckets() {
            self.deadlines.note(bucket, self.now_ms);
        }
        taken > 0
    }

    fn prefetch_expiring(&self, bucket: u64) {
        self.index.for_each(&self.map, bucket, |_, word| {
            if word.has_deadline() {
                // The header and a short key may span two cache lines.
                self.map.prefetch(word.offset().at());
                self.map.prefetch(word.offset().at() + BUCKET_BYTES / 2);
            }
        });
    }

    /// Delete the expired entries of a bucket and note the earliest deadline of the others.
    fn expire_bucket(&mut self, bucket: u64) {
        let mut expired = SmallVec::<[IndexWord; 8]>::new();
        let mut earliest = None;
        self.index.for_each(&self.map, bucket, |_, word| {
            if !word.has_deadline() {
                return;
            }
            let deadline = self.map.stored_deadline(word.offset());
            if deadline > self.now_ms {
                earliest = Some(deadline.min(earliest.unwrap_or(u64::MAX)));
            } else if deadline != 0 && !self.is_foreign(word.offset()) {
                // Foreign entries need no bound: all buckets are due when a slot is gained.
                expired.push(word);
            }
        });
        if let Some(deadline) = earliest {
            self.deadlines.note(bucket, deadline);
        }
        for word in expired {
            // A deletion moves words within the chain, and can move or delete other entries.
            match self.found_word(bucket, word) {
                Some(found) => self.expire_entry(&found),
                None => self.deadlines.note(bucket, self.now_ms),
            }
        }
    }

    fn expire_entry(&mut self, found: &Found) {
        if found.word.is_tombstone() {
            // Every node drops its own tombstones, without a record.
            return self.unlink(found);
        }
        let id = found.meta.is_part().then(|| self.part_id(found.offset));
        self.erase(found, Effect::Expired);
        if let Some(id) = id {
            self.drop_if_emptied(id);
        }
    }
}
