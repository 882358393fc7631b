//! Filling a shard in bulk: an index that is sized in advance, writes without log records, and pages that go back without ticks.
//!
//! An index that grows with its entries reads each of their keys again, once or twice, from a random place of the heap. The larger
//! the heap, the more of these reads miss the processor's caches and its TLB.

use super::{ApplyError, Owner};
use crate::index::Reservation;
use shm::layout::{BUCKET_BYTES, WORD};
use std::time::{Duration, Instant};

/// A reservation grows the index to at most the memory limit divided by this.
const INDEX_SHARE_DIVISOR: u64 = 8;
/// Memory is short once less than the limit divided by this is free.
const SHORT_DIVISOR: u64 = 32;
/// A load keeps free pages up to this fraction of its share or its use, because later records are likely to need them.
const KEPT_DIVISOR: u64 = 16;
/// Splits between two looks at the clock.
const SLICE_BUCKETS: u64 = 64;

impl Owner {
    /// Grow the index for `entries` in all, for about `budget`. True when it has that size, or may not grow further.
    pub fn reserve_index(&mut self, entries: u64, budget: Duration) -> bool {
        if self.in_group() || self.prepared() != 0 {
            return true;
        }
        self.set_time();
        let begun = Instant::now();
        let buckets_max = self.usable_bytes() / INDEX_SHARE_DIVISOR / (BUCKET_BYTES + WORD);
        let entries = entries.min(self.usable_bytes());
        let is_done = loop {
            let buckets = self.index.state.buckets();
            if buckets >= buckets_max || !self.index.wants_split(entries) || self.is_short_of_memory() || !self.split_bucket() {
                break true;
            }
            self.index.reservation = Reservation::Held {
                entries: self.tally.entries(),
                since_ms: self.now_ms,
            };
            if buckets.is_multiple_of(SLICE_BUCKETS) && begun.elapsed() >= budget {
                break false;
            }
        };
        self.publish_gauges();
        is_done
    }

    /// A replica's limit follows its use.
    fn usable_bytes(&self) -> u64 {
        self.nominal_bytes()
            .max(if self.is_replica() { self.share_bytes() } else { 0 })
    }

    fn is_short_of_memory(&self) -> bool {
        self.used_bytes() > self.usable_bytes() - self.usable_bytes() / SHORT_DIVISOR
    }

    /// At each tick.
    pub(super) fn review_reservation(&mut self) {
        if self.is_short_of_memory() {
            self.index.reservation.release();
        }
        let (entries, buckets) = (self.tally.entries(), self.index.state.buckets());
        self.index.reservation.review(entries, buckets, self.now_ms);
    }

    /// Unused buckets go before a write of `bytes` is refused, or evicts.
    pub(super) fn unreserve_for(&mut self, bytes: u64) {
        while self.index.reservation != Reservation::None && self.used_bytes().saturating_add(bytes) > self.memory_limit() {
            self.index.reservation.release();
            if !self.shrink_index(1) {
                break;
            }
        }
    }

    /// During a load: return free pages to the system if there are many. Unlike a tick, it neither expires nor evicts keys.
    pub fn shed_pages(&mut self) {
        if self.releasable_bytes() <= self.share_bytes().max(self.used_bytes()) / KEPT_DIVISOR {
            return;
        }
        // The buckets may have been reserved for a peak that is over.
        if self.index.needed_bytes() > self.share_bytes().max(2 * self.used_bytes()) / INDEX_SHARE_DIVISOR {
            self.index.reservation.release();
        }
        self.shrink_index(u64::MAX);
        self.begin_shedding();
        let bound = self.heap.page_bound;
        loop {
            // Above its bound, `tidy_heap` would evict.
            self.heap.page_bound = bound.max(self.heap.pool.taken_pages());
            if !self.tidy_heap() {
                break;
            }
        }
        self.heap.page_bound = bound;
        self.publish_gauges();
    }

    /// As `apply`, for a shard whose log has no readers. After a kill the same records have to be applied again, and only
    /// if none of them replaces an entry: a value may be half overwritten.
    pub fn apply_unlogged(&mut self, data: &[u8]) -> Result<u64, ApplyError> {
        self.log.begin_gap();
        let effective = self.apply(data);
        self.log.end_gap();
        effective
    }
}
