//! How a full sync removes old data. First every entry is flagged as *stale*. Then the primary's records confirm or replace
//! entries, and at the end those that are still stale are deleted. Meanwhile, readers are served from the old entries.
//! A large collection is replaced as a whole from its first record on, and is not read during a sync (`syncing.rs`).
//!
//! The flag is a bit in the entry's header. Readers ignore it, so it changes without a new version of the bucket.
//!
//! Each walk visits the buckets in ascending order. A split moves entries only to the end of the index, and the index does not
//! shrink meanwhile, so the walk finds every entry that exists from its first step to its last.

use super::peers::Seen;
use crate::index::Found;
use crate::owner::Owner;
use shm::clock::now_ms;
use shm::layout::*;
use shm::log::Effect;
use shm::slots::{slot_of, SlotSet};
use smallvec::SmallVec;
use std::time::{Duration, Instant};

/// A walk over the index checks its time budget after this many buckets.
const SLICE_BUCKETS: u64 = 64;
const BUCKETS_AHEAD: u64 = 2;
/// A cursor has this bit if its bucket is unfinished, because bucket 0 alone would mean the end of the walk.
const AGAIN: u64 = 1 << 62;
/// After each step of a walk over the index, the index does not shrink for this long, so the walk's cursor stays valid.
pub(in crate::owner) const STEP_WAIT_MS: u64 = 60_000;

/// Replace a full slot bitmap by the equivalent empty one, which saves computing each key's slot.
fn simplified(scope: &[u8]) -> &[u8] {
    if scope.iter().all(|&byte| byte == u8::MAX) {
        &[]
    } else {
        scope
    }
}

impl Owner {
    /// Flag the entries of these slots as stale, from bucket `cursor` on. Returns the next cursor, which is 0 at the end.
    pub fn mark_stale(&mut self, cursor: u64, scope: &[u8], budget: Duration) -> u64 {
        self.publish_syncs();
        if cursor == 0 || self.role.stale_to == 0 {
            // Later writes are not stale. A restarted worker takes its present stamp, which is safe because a replica gets no
            // writes for these slots during this walk.
            self.role.stale_to = self.last_stamp;
            self.collections.set_syncing(scope, true);
            // The sync may skip the record that ends a slot move's drop of these slots.
            self.keep_slots(&SlotSet::of_scope(scope));
        }
        self.role.has_no_stale = self.walk.is_none() && self.tally.entries() == 0;
        if self.role.has_no_stale {
            return 0;
        }
        self.begin_displacing(scope);
        self.collections.may_have_stale = true;
        let scope = simplified(scope);
        self.walk_buckets(cursor, budget, |owner, bucket| {
            for word in owner.words_where(bucket, scope, |meta| !meta.is_stale()) {
                let offset = word.offset();
                let stale_to = owner.role.stale_to;
                if owner.flags_leaves(word) {
                    owner.flag_leaves(offset, true, |_, origin| origin.stamp <= stale_to);
                } else if owner.map.stamp(offset) <= stale_to {
                    owner.map.set_stale(offset, true);
                }
            }
        })
    }

    /// Delete the entries of these slots that are still stale, from bucket `cursor` on. Returns the next cursor, and how many were deleted.
    pub fn sweep_stale(&mut self, cursor: u64, scope: &[u8], budget: Duration) -> (u64, u64) {
        self.set_time();
        let mut deleted = 0;
        let first = if self.role.has_no_stale { u64::MAX } else { cursor };
        let next = self.walk_in_slices(first, budget, |owner, bucket| {
            for word in owner.words_where(bucket, scope, Meta::is_stale) {
                if let Some(found) = owner.found_word(bucket, word) {
                    owner.erase_stale(&found);
                    deleted += 1;
                }
            }
            owner.sweep_leaves(bucket, scope, Effect::Delete, |_| true, &mut deleted)
        });
        if next == 0 {
            self.collections.set_syncing(scope, false);
            self.end_displacing(scope);
        }
        self.publish_gauges();
        (next, deleted)
    }

    /// Clear the stale flags of an aborted full sync, from bucket `cursor` on. Returns the next cursor, which is 0 at the end.
    pub fn unmark_stale(&mut self, cursor: u64, budget: Duration) -> u64 {
        let next = self.walk_buckets(cursor, budget, |owner, bucket| {
            for word in owner.words_where(bucket, &[], Meta::is_stale) {
                owner.map.set_stale(word.offset(), false);
            }
            for word in owner.words_where(bucket, &[], |meta| meta.is_head() && owner.keeps_tombstones()) {
                owner.flag_leaves(word.offset(), false, |meta, _| meta.is_stale());
            }
        });
        if next == 0 {
            self.collections.set_syncing(&[], false);
            self.end_displacing(&[]);
        }
        next
    }

    /// Flag as stale the entries that the sending active-active peer has received (`seen`), and so may have deleted.
    pub fn mark_seen(&mut self, cursor: u64, scope: &[u8], seen: &Seen, budget: Duration) -> u64 {
        self.walk_buckets(cursor, budget, |owner, bucket| {
            for word in owner.words_where(bucket, simplified(scope), |meta| !meta.is_stale()) {
                if owner.map.meta(word.offset()).is_head() {
                    owner.flag_leaves(word.offset(), true, |_, origin| seen.has(origin));
                } else if seen.has(owner.origin_at(word.offset())) {
                    owner.map.set_stale(word.offset(), true);
                }
            }
        })
    }

    /// Delete the stale entries in `seen`. A sync with a third peer may have flagged others.
    pub fn sweep_seen(&mut self, cursor: u64, scope: &[u8], seen: &Seen, budget: Duration) -> (u64, u64) {
        self.set_time();
        let mut deleted = 0;
        let next = self.walk_in_slices(cursor, budget, |owner, bucket| {
            for word in owner.words_where(bucket, simplified(scope), Meta::is_stale) {
                if let Some(found) = owner
                    .found_word(bucket, word)
                    .filter(|found| seen.has(owner.origin_of(found)))
                {
                    owner.erase_absent(&found);
                    deleted += 1;
                }
            }
            owner.sweep_leaves(
                bucket,
                simplified(scope),
                Effect::Evicted,
                |origin| seen.has(origin),
                &mut deleted,
            )
        });
        self.publish_gauges();
        (next, deleted)
    }

    /// Where tombstones are kept, the elements are flagged instead of their head. Deleting them all would overrule the copies.
    fn flags_leaves(&self, word: IndexWord) -> bool {
        let is_packed = |origin: Origin| origin.stamp == 0;
        self.keeps_tombstones() && self.map.meta(word.offset()).is_head() && !self.has_element(word.offset(), is_packed)
    }

    /// Delete a slice of such elements below each head of a bucket, and count them. Returns whether none are left.
    pub(super) fn sweep_leaves(
        &mut self,
        bucket: u64,
        scope: &[u8],
        effect: Effect,
        wanted: impl Fn(Origin) -> bool,
        deleted: &mut u64,
    ) -> bool {
        if !self.keeps_tombstones() {
            return true;
        }
        let heads = self.words_where(bucket, scope, Meta::is_head).into_iter();
        let (ids, mut is_done): (Vec<_>, _) = (heads.map(|word| self.collection_at(word.offset())).collect(), true);
        for id in ids {
            if let Some(head) = self.find_head(id) {
                is_done &= self.erase_stale_leaves(head.offset, effect, &wanted, deleted);
            }
        }
        is_done
    }

    /// Whether even an older record replaces this entry: it is stale, and the shard is no active-active peer.
    #[inline]
    pub(in crate::owner) fn is_void(&self, meta: Meta) -> bool {
        meta.is_stale() && !self.is_active_active()
    }

    /// Delete a stale entry without a tombstone, because another peer may still send the key.
    pub(super) fn erase_stale(&mut self, found: &Found) {
        if found.meta.is_head() {
            return self.erase_stale_head(found);
        }
        let origin = self.next_origin();
        self.erase_as(found, Effect::Delete, origin, false);
    }

    pub(in crate::owner) fn clear_stale(&mut self, found: &Found) {
        self.map.set_stale(found.offset, false);
    }

    pub(super) fn walk_buckets(&mut self, cursor: u64, budget: Duration, mut visit: impl FnMut(&mut Owner, u64)) -> u64 {
        self.walk_in_slices(cursor, budget, |owner, bucket| {
            visit(owner, bucket);
            true
        })
    }

    /// The same, but if `visit` returns false, the step ends and the next one visits that bucket again.
    fn walk_in_slices(&mut self, cursor: u64, budget: Duration, mut visit: impl FnMut(&mut Owner, u64) -> bool) -> u64 {
        let begun = Instant::now();
        let (mut bucket, mut again) = (cursor & !AGAIN, 0);
        while bucket < self.index.state.buckets() {
            self.prefetch_walk(bucket);
            if !visit(self, bucket) {
                again = AGAIN;
                break;
            }
            bucket += 1;
            if bucket.is_multiple_of(SLICE_BUCKETS) && begun.elapsed() >= budget {
                break;
            }
        }
        if bucket < self.index.state.buckets() {
            self.walked_until_ms = now_ms() + STEP_WAIT_MS;
            bucket | again
        } else {
            // The index still must not shrink: each upstream shard has its own walk, and another may be between two steps.
            0
        }
    }

    /// Prefetch entries of the next buckets, including those in overflow buckets, for a walk over the index.
    pub(super) fn prefetch_walk(&self, bucket: u64) {
        self.prefetch_bucket(bucket + 2 * BUCKETS_AHEAD);
        if bucket + BUCKETS_AHEAD < self.index.state.buckets() {
            for span in self.index.chain(&self.map, bucket + BUCKETS_AHEAD).skip(1) {
                let words = span.places().map(|at| IndexWord(self.map.load(at)));
                words
                    .filter(|word| !word.is_empty())
                    .for_each(|word| self.map.prefetch(word.offset().at()));
            }
        }
    }

    pub(super) fn words_where(&self, bucket: u64, scope: &[u8], wanted: impl Fn(Meta) -> bool) -> SmallVec<IndexWord, 8> {
        let mut words = SmallVec::new();
        self.index.for_each(&self.map, bucket, |_, word| {
            let offset = word.offset();
            if !word.is_tombstone()
                && wanted(self.map.meta(offset))
                && (scope.is_empty() || shm::slots::in_scope(scope, slot_of(self.key_at(offset))))
            {
                words.push(word);
            }
        });
        words
    }
}
