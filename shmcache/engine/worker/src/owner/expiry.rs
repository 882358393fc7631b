//! Deleting expired entries in housekeeping. `deadlines.rs` says which buckets are due.
//!
//! Due buckets and their entries are scattered, so cache misses are the main cost. A group of buckets is therefore
//! prefetched in stages: the buckets, their overflow buckets, the deadlines of their entries, and what the deletions
//! will read.

use super::Owner;
use crate::index::Found;
use shm::layout::*;
use shm::log::Effect;
use smallvec::SmallVec;

/// With so many deadlines, entries are not in the processor's cache, and each visit to a bucket is expensive.
const MANY_DEADLINES: u64 = 1 << 17;
/// Then a visit waits up to so long for other entries of the bucket to expire as well.
const GATHER_MS: u64 = 512;
/// Due buckets that are visited together.
const GROUP: usize = 32;

/// Peers send ten heartbeats a second.
const RENEWAL_POLL_MS: u64 = 200;

/// Index words with their buckets.
type Words = Vec<(u64, IndexWord)>;

impl Owner {
    /// Visit one group of due buckets. False if none is due.
    pub(super) fn expire_some(&mut self) -> bool {
        // A replica keeps its bounds until it is promoted.
        if !self.removes_keys() || self.has_drafts() {
            return false;
        }
        let buckets = self.index.state.buckets();
        let mut group = SmallVec::<u64, GROUP>::new();
        let mut taken = 0;
        while taken < GROUP {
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
        let expired = self.find_expired(&self.words_with_deadlines(&group));
        expired.iter().for_each(|(_, word)| self.prefetch_deletion(word.offset()));
        for (bucket, word) in expired {
            // A deletion moves words within the chain, and can move, delete or write other entries.
            match self.found_word(bucket, word) {
                Some(found) if self.awaits_renewal(&found) => self.deadlines.note(bucket, self.now_ms + RENEWAL_POLL_MS),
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

    /// The deadlines are prefetched.
    fn words_with_deadlines(&self, buckets: &[u64]) -> Words {
        let mut words = Words::with_capacity(buckets.len() * PLACES);
        for &bucket in buckets {
            self.index.for_each(&self.map, bucket, |_, word| {
                if word.has_deadline() {
                    self.map.prefetch(word.offset().at() + word.offset().header_bytes());
                    words.push((bucket, word));
                }
            });
        }
        words
    }

    /// Returns the expired entries, and notes when each bucket is due for its others.
    fn find_expired(&mut self, words: &Words) -> Words {
        let wait_ms = if self.tally.expires >= MANY_DEADLINES { GATHER_MS } else { 0 };
        let mut expired = Words::new();
        for of_bucket in words.chunk_by(|one, other| one.0 == other.0) {
            let deadline = |&(_, word): &(u64, IndexWord)| self.map.stored_deadline(word.offset());
            let mut earliest = u64::MAX;
            for entry in of_bucket {
                match deadline(entry) {
                    later if later > self.now_ms => earliest = earliest.min(later),
                    // Foreign entries need no bound: all buckets are due when a slot is gained.
                    past if past == 0 || self.is_foreign(entry.1.offset()) => {}
                    _ => expired.push(*entry),
                }
            }
            if earliest != u64::MAX {
                let latest = earliest.saturating_add(wait_ms);
                let gathered = of_bucket.iter().map(deadline).filter(|&deadline| deadline <= latest);
                self.deadlines.note(of_bucket[0].0, gathered.fold(earliest, u64::max));
            }
        }
        expired
    }

    fn prefetch_deletion(&self, offset: Offset) {
        // The header and a short key may span two cache lines.
        self.map.prefetch(offset.at());
        self.map.prefetch(offset.at() + BUCKET_BYTES / 2);
        self.heap.prefetch_place(offset);
    }

    fn expire_entry(&mut self, found: &Found) {
        if found.word.is_tombstone() {
            // Every node drops its own tombstones, without a record.
            self.note_forgotten(self.map.stamp(found.offset));
            return self.unlink(found);
        }
        if !found.meta.is_head() {
            self.erase(found, Effect::Expired);
        } else if !self.expire_fields(found.offset) {
            self.deadlines.note(found.place.bucket, self.now_ms + RENEWAL_POLL_MS);
        }
    }
}
