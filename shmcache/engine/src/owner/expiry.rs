//! Deleting expired entries in housekeeping. `deadlines.rs` says which buckets are due.
//!
//! Due buckets and their entries are scattered, so cache misses are the main cost. A group of buckets is therefore
//! prefetched in stages: the buckets, their overflow buckets, the deadlines of their entries, and what the deletions
//! will read.

use super::Owner;
use crate::index::{Found, EXPECTED};
use crate::layout::*;
use crate::log::Effect;
use smallvec::SmallVec;

/// With so many deadlines, entries are not in the processor's cache, and each visit to a bucket is expensive.
const MANY_DEADLINES: u64 = 1 << 17;
/// Then a visit waits up to so long for other entries of the bucket to expire as well.
const GATHER_MS: u64 = 512;

/// Buckets and index words.
type Expired = SmallVec<[(u64, IndexWord); 2 * EXPECTED]>;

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
        group.iter().for_each(|&bucket| self.prefetch_deadlines(bucket));
        let mut expired = Expired::new();
        group.iter().for_each(|&bucket| self.find_expired(bucket, &mut expired));
        expired.iter().for_each(|(_, word)| self.prefetch_deletion(word.offset()));
        for &(bucket, word) in &expired {
            // A deletion moves words within the chain, and can move, delete or write other entries.
            match self.found_word(bucket, word) {
                Some(found) if self.is_expired(&found.into()) => self.expire_entry(&found),
                _ => self.deadlines.note(bucket, self.now_ms),
            }
        }
        // Deleting a collection can write entries. A bucket that was split for them may have had no bound to pass on.
        for bucket in buckets..self.index.state.buckets() {
            self.deadlines.note(bucket, self.now_ms);
        }
        taken > 0
    }

    fn prefetch_deadlines(&self, bucket: u64) {
        self.index.for_each(&self.map, bucket, |_, word| {
            if word.has_deadline() {
                self.map.prefetch(word.offset().at() + word.offset().header_bytes());
            }
        });
    }

    fn prefetch_deletion(&self, offset: Offset) {
        // The header and a short key may span two cache lines.
        self.map.prefetch(offset.at());
        self.map.prefetch(offset.at() + BUCKET_BYTES / 2);
        self.heap.prefetch_place(offset);
    }

    /// Add the expired entries of a bucket, and note when the bucket is due for the others.
    fn find_expired(&mut self, bucket: u64, expired: &mut Expired) {
        let mut later = SmallVec::<[u64; 16]>::new();
        self.index.for_each(&self.map, bucket, |_, word| {
            if !word.has_deadline() {
                return;
            }
            let deadline = self.map.stored_deadline(word.offset());
            if deadline > self.now_ms {
                later.push(deadline);
            } else if deadline != 0 && !self.is_foreign(word.offset()) {
                // Foreign entries need no bound: all buckets are due when a slot is gained.
                expired.push((bucket, word));
            }
        });
        if let Some(&earliest) = later.iter().min() {
            let wait_ms = if self.expires >= MANY_DEADLINES { GATHER_MS } else { 0 };
            let gathered = later.iter().filter(|&deadline| deadline - earliest <= wait_ms);
            self.deadlines.note(bucket, gathered.copied().fold(earliest, u64::max));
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
