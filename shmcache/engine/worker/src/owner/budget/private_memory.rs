//! The owner's private memory that grows with the data, and loaded data that fit only without it.
//!
//! Large collections can take more than in earlier releases (`allowance_bytes`), so data that come from a
//! warm restart, from disk or from a full sync may exceed the limit by that much. Housekeeping evicts nothing for this
//! excess. Each write of a client evicts twice what it takes, or is refused, until the shard is within its limit.

use crate::owner::collections::rooted_at;
use crate::owner::create::page_limit;
use crate::owner::Owner;
use shm::layout::classes::COLLECTION_BYTES;
use shm::layout::{Offset, PAGE_BYTES};
use shm::log::Record;

/// Data that exceed the limit by this fraction of it even without that allowance did not fit in an earlier release either.
/// It allows for a limit that the supervisor has not yet adjusted to the shard's use.
const MISFIT_DIVISOR: u64 = 16;

impl Owner {
    /// During the walk after an attach, the estimate of the heap's use includes the collections' records.
    #[inline]
    pub(in crate::owner) fn collection_bytes(&self) -> u64 {
        if self.walk.is_none() {
            self.collections.bytes()
        } else {
            0
        }
    }

    /// What an entry takes in addition to its own memory: a head its pages, and a root its collection's record.
    pub(super) fn bytes_below(&self, offset: Offset) -> u64 {
        match self.meta_of(offset).is_head() {
            true => self.head_at(offset).head.bytes,
            false => rooted_at(&self.map, offset.0).map_or(0, |_| COLLECTION_BYTES),
        }
    }

    /// By how much the large collections may exceed their size in an earlier release.
    fn allowance_bytes(&self) -> u64 {
        match self.walk {
            Some(_) => 0,
            None => self.collections.bytes() + self.collections.growth_bytes,
        }
    }

    /// What counts against the bound on the memory taken (`release.rs`).
    pub(in crate::owner) fn private_bytes(&self) -> u64 {
        self.collection_bytes() + self.evictor.charged_bytes() + self.deadlines.bytes()
    }

    /// How far the data may exceed the limit.
    pub(in crate::owner) fn tolerated_bytes(&self) -> u64 {
        match self.walk {
            _ if !self.budget.has_loaded_data && !self.is_replica() => 0,
            // As the previous owner has published it.
            Some(_) => self.counters.tolerated_bytes,
            None => self.allowance_bytes(),
        }
    }

    /// How far they do.
    pub fn tolerated_excess_bytes(&self) -> u64 {
        self.used_bytes()
            .saturating_sub(self.memory_bytes())
            .min(self.tolerated_bytes())
    }

    /// Whether housekeeping has to evict down to the limit.
    pub(in crate::owner) fn has_excess(&mut self) -> bool {
        let excess = self.used_bytes().saturating_sub(self.memory_bytes());
        self.budget.has_loaded_data &= excess <= self.tolerated_bytes().saturating_add(self.memory_bytes() / MISFIT_DIVISOR);
        excess > self.tolerated_bytes()
    }

    /// The shard's data come from a previous owner, or from its former primary.
    pub(in crate::owner) fn note_loaded_data(&mut self) {
        self.budget.has_loaded_data = true;
    }

    /// Before records are applied. Those that fill an empty shard come from disk or from a full sync.
    pub(in crate::owner) fn begin_loading(&mut self) {
        self.budget.has_loaded_data |= self.tally.keys + self.tally.parts == 0 && !self.has_dropped();
    }

    /// Before each of these records. Another peer's command is no loaded data: it evicts as a client's write does.
    #[inline]
    pub(in crate::owner) fn admit_loaded(&mut self, record: &Record) {
        let is_command = || record.event != 0 && self.is_active_active() && self.evicts() && !self.is_loading();
        if self.budget.has_loaded_data && self.allowance_bytes() > 0 && !is_command() {
            let reserve_end = || page_limit(self.memory_bytes()) * PAGE_BYTES;
            let limit = if self.evicts() { self.memory_bytes() } else { reserve_end() };
            self.budget.admission.raised_limit = limit.saturating_add(self.allowance_bytes());
        }
    }

    /// Whether the running records may use the allowance.
    pub(super) fn admits_loaded(&self) -> bool {
        self.is_loading() || self.budget.has_loaded_data && self.budget.admission.raised_limit != 0
    }

    /// After such records.
    pub(in crate::owner) fn end_loading(&mut self) {
        if self.is_replica() || self.tolerated_bytes() == 0 {
            return;
        }
        let excess = self.used_bytes().saturating_sub(self.memory_bytes());
        if excess > 0 {
            self.evict_excess_gradually();
        }
        // A reserve that followed a larger excess would let the records grow without a bound.
        if (1..=self.tolerated_bytes()).contains(&excess) {
            self.limit_pages();
        }
        // Other shards that are loading read these figures.
        self.publish_figures();
    }

    /// After an attach, and again when its walk has found the collections.
    pub(in crate::owner) fn note_attached(&mut self) {
        if !self.is_replica() && self.tolerated_excess_bytes() > 0 {
            self.evict_excess_gradually();
            self.limit_pages();
        }
    }

    /// The tolerance ends when the shard evicts as any full one does, or when loaded records do not fit even with it.
    #[inline]
    pub(in crate::owner) fn review_loaded_at_eviction(&mut self) {
        let is_for_client = self.budget.admission.raised_limit == 0;
        if !self.budget.has_loaded_data || is_for_client && self.used_bytes() > self.memory_bytes() {
            return;
        }
        self.budget.has_loaded_data = false;
        self.evict_excess_gradually();
        if self.is_loading() {
            // No client waits yet, so the next record evicts all of the excess.
            (self.budget.ceiling_bytes, self.budget.admission.raised_limit) = (0, 0);
        }
    }

    /// At each tick.
    pub(in crate::owner) fn review_private_memory(&mut self) {
        self.deadlines.trim(self.index.state.buckets());
        if !self.evictor.shrinks {
            // Writes must not fill again what was deleted above the limit.
            self.budget.ceiling_bytes = self.budget.ceiling_bytes.min(self.used_bytes());
        }
    }
}
