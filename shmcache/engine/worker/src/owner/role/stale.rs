//! The marks of a full sync: first every entry is marked stale, then the primary's snapshot and records come in and clear what they confirm or
//! replace, at last what is still marked is deleted. Readers go on being served from the old entries meanwhile.
//!
//! A mark is one bit of the entry's header, changed by a plain store without touching the bucket's version. Readers may do without: they load the
//! word once, old and new one describe the same entry, and no reader looks at the bit.
//!
//! Both walks go up the bucket numbers. A split moves entries only to the index's end, so what is there from the first step to the
//! last is met however the index grows. It does not shrink meanwhile.

use super::peers::Seen;
use crate::index::Found;
use crate::owner::Owner;
use shm::clock::now_ms;
use shm::layout::*;
use shm::log::Effect;
use shm::slots::{slot_of, SlotSet};
use smallvec::SmallVec;
use std::time::{Duration, Instant};

/// Buckets walked between two looks at the clock.
const SLICE_BUCKETS: u64 = 64;
const BUCKETS_AHEAD: u64 = 2;
/// How long the next step of a walk may take to come.
pub(in crate::owner) const STEP_WAIT_MS: u64 = 60_000;

/// Empty for all slots, which saves computing the slot of each key.
fn simplified(scope: &[u8]) -> &[u8] {
    if scope.iter().all(|&byte| byte == u8::MAX) { &[] } else { scope }
}

impl Owner {
    /// Mark the entries of these slots (empty: all) from bucket `cursor` on. The next cursor, 0 when all is done.
    pub fn mark_stale(&mut self, cursor: u64, scope: &[u8], budget: Duration) -> u64 {
        self.publish_syncs();
        if cursor == 0 || self.role.stale_to == 0 {
            // What is written while the marking is under way is not older than the sync. A successor of the owner that began it does not know when
            // that was, and takes all that is there by now: on a replica nothing is written into the slots of the sync meanwhile.
            self.role.stale_to = self.last_stamp;
            self.collections.set_syncing(scope, true);
            // The sync may skip the end of a drop.
            self.keep_slots(&SlotSet::of_scope(scope));
        }
        self.role.is_unmarked = self.walk.is_none() && self.tally.entries() == 0;
        if self.role.is_unmarked {
            return 0;
        }
        self.begin_displacing(scope);
        let scope = simplified(scope);
        self.walk_buckets(cursor, budget, |owner, bucket| {
            for word in owner.words_where(bucket, scope, |meta| !meta.is_stale()) {
                let offset = word.offset();
                if owner.map.stamp(offset) <= owner.role.stale_to {
                    owner.map.set_stale(offset, true);
                }
            }
        })
    }

    /// Delete the entries of these slots that are still marked, from bucket `cursor` on. The next cursor, and how many were deleted.
    pub fn sweep_stale(&mut self, cursor: u64, scope: &[u8], budget: Duration) -> (u64, u64) {
        self.set_time();
        let mut deleted = 0;
        let first = if self.role.is_unmarked { u64::MAX } else { cursor };
        let next = self.walk_buckets(first, budget, |owner, bucket| {
            for word in owner.words_where(bucket, scope, Meta::is_stale) {
                if let Some(found) = owner.found_word(bucket, word) {
                    owner.erase_stale(&found);
                    deleted += 1;
                }
            }
        });
        if next == 0 {
            self.collections.set_syncing(scope, false);
            self.end_displacing(scope);
        }
        self.publish_gauges();
        (next, deleted)
    }

    /// Undo a sync that has only marked entries. The next cursor, 0 when all is done.
    pub fn unmark_stale(&mut self, cursor: u64, budget: Duration) -> u64 {
        let next = self.walk_buckets(cursor, budget, |owner, bucket| {
            for word in owner.words_where(bucket, &[], Meta::is_stale) {
                owner.map.set_stale(word.offset(), false);
            }
        });
        if next == 0 {
            self.collections.set_syncing(&[], false);
            self.end_displacing(&[]);
        }
        next
    }

    /// At an active-active peer: mark the entries whose writes the other peer has seen. It takes writes meanwhile.
    pub fn mark_seen(&mut self, cursor: u64, scope: &[u8], seen: &Seen, budget: Duration) -> u64 {
        self.walk_buckets(cursor, budget, |owner, bucket| {
            for word in owner.words_where(bucket, simplified(scope), |meta| !meta.is_stale()) {
                if seen.has(owner.origin_at(word.offset())) {
                    owner.map.set_stale(word.offset(), true);
                }
            }
        })
    }

    /// As `sweep_stale`, after `mark_seen`. A mark may be left from a sync with another peer.
    pub fn sweep_seen(&mut self, cursor: u64, scope: &[u8], seen: &Seen, budget: Duration) -> (u64, u64) {
        self.set_time();
        let mut deleted = 0;
        let next = self.walk_buckets(cursor, budget, |owner, bucket| {
            for word in owner.words_where(bucket, simplified(scope), Meta::is_stale) {
                if let Some(found) = owner.found_word(bucket, word).filter(|found| seen.has(owner.origin_of(found))) {
                    owner.erase_absent(&found);
                    deleted += 1;
                }
            }
        });
        self.publish_gauges();
        (next, deleted)
    }

    /// Whether an entry is worth nothing until a sync confirms it. At an active-active peer, a marked entry counts as ever.
    #[inline]
    pub(in crate::owner) fn is_void(&self, meta: Meta) -> bool {
        meta.is_stale() && !self.is_active_active()
    }

    /// It leaves no tombstone: what the sync does not have may yet come from another node.
    pub(super) fn erase_stale(&mut self, found: &Found) {
        let origin = self.next_origin();
        self.erase_as(found, Effect::Delete, origin, false);
    }

    /// The sync confirmed the entry.
    pub(in crate::owner) fn clear_stale(&mut self, found: &Found) {
        self.map.set_stale(found.offset, false);
    }

    pub(super) fn walk_buckets(&mut self, cursor: u64, budget: Duration, mut visit: impl FnMut(&mut Owner, u64)) -> u64 {
        let begun = Instant::now();
        let mut bucket = cursor;
        while bucket < self.index.state.buckets() {
            self.expect_walk(bucket);
            visit(self, bucket);
            bucket += 1;
            if bucket.is_multiple_of(SLICE_BUCKETS) && begun.elapsed() >= budget {
                break;
            }
        }
        if bucket < self.index.state.buckets() {
            self.walked_until_ms = now_ms() + STEP_WAIT_MS;
            bucket
        } else {
            // The index still must not shrink: each upstream shard has its own walk, and another may be between two steps.
            0
        }
    }

    /// Prefetch for a walk that is at this bucket: the entries of a later one, and those behind the links of a nearer one.
    pub(super) fn expect_walk(&self, bucket: u64) {
        self.expect_bucket(bucket + 2 * BUCKETS_AHEAD);
        if bucket + BUCKETS_AHEAD < self.index.state.buckets() {
            for span in self.index.chain(&self.map, bucket + BUCKETS_AHEAD).skip(1) {
                let words = span.places().map(|at| IndexWord(self.map.load(at)));
                words.filter(|word| !word.is_empty()).for_each(|word| self.map.prefetch(word.offset().at()));
            }
        }
    }

    pub(super) fn words_where(&self, bucket: u64, scope: &[u8], wanted: impl Fn(Meta) -> bool) -> SmallVec<[IndexWord; 8]> {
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
