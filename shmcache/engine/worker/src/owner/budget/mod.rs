//! The memory limit, and how a write gets room within it.

pub mod admission;
pub mod clearance;
pub(super) mod credit;
mod drawing;
mod huge_pages;
pub mod limit;
mod moving;
mod neighbours;
pub mod pool;
mod private_memory;
pub(super) mod release;
#[cfg(test)]
mod release_tests;
pub(super) mod room;
pub mod shortage;

use super::Owner;
use shm::memory::OwnerMap;

/// Evictions between two looks at the clock.
pub(super) const EXCESS_VICTIMS: usize = 8;

#[derive(Default)]
pub(super) struct Budget {
    /// The limit in force. See `limit.rs`.
    limit_bytes: u64,
    /// The same, but u64::MAX within `without_limit`.
    memory_bytes: u64,
    pool: pool::Pool,
    lending: limit::Lending,
    /// After the limit was lowered: what may be taken until housekeeping has evicted the rest. See `room.rs`.
    ceiling_bytes: u64,
    admission: admission::Admission,
    credit: credit::Credit,
    shortages: shortage::Shortages,
    release: release::Release,
    /// See `private_memory.rs`.
    has_loaded_data: bool,
}

impl Budget {
    pub fn load(map: &OwnerMap) -> Budget {
        let limit_bytes = limit::limit_in(|at| map.load(at));
        Budget {
            limit_bytes,
            memory_bytes: limit_bytes,
            ..Budget::default()
        }
    }
}

impl Owner {
    #[inline]
    pub fn memory_bytes(&self) -> u64 {
        self.budget.memory_bytes
    }

    /// The limit, or more while housekeeping evicts down to it.
    #[inline]
    pub(super) fn ceiling_bytes(&self) -> u64 {
        self.memory_bytes().max(self.budget.ceiling_bytes)
    }

    /// The memory limit neither refuses the writes of `work` nor evicts for them.
    pub(super) fn without_limit<T>(&mut self, work: impl FnOnce(&mut Owner) -> T) -> T {
        let limit = std::mem::replace(&mut self.budget.memory_bytes, u64::MAX);
        let result = work(self);
        // `work` may have drawn memory.
        self.budget.memory_bytes = limit.max(self.budget.limit_bytes);
        result
    }

    /// Leave the memory above the limit to housekeeping, so that no single write has to evict all of it.
    pub(super) fn evict_excess_gradually(&mut self) {
        self.budget.ceiling_bytes = if self.evicts() { self.used_bytes() } else { 0 };
        self.evictor.shrinks = true;
    }

    /// Bytes that entries and index may take.
    #[inline]
    pub(super) fn memory_limit(&self) -> u64 {
        if self.is_replica() {
            u64::MAX
        } else {
            let limit = self.ceiling_bytes().saturating_add(self.budget.credit.bytes);
            limit.max(self.budget.admission.raised_limit)
        }
    }

    pub(super) fn limit_pages(&mut self) {
        self.place_reserve();
        self.heap.page_bound = self.page_bound(0);
        self.heap.page_limit = self.page_limit();
    }

    /// One slice of eviction down to a lowered limit. False if there is nothing to do.
    pub(super) fn evict_excess(&mut self) -> bool {
        if !self.evictor.shrinks || !self.is_replica() && !self.removes_keys() {
            return false;
        }
        if self.used_bytes() > self.memory_bytes() && self.cache_has_room(0) {
            return false;
        }
        self.evictor.shrinks = (0..EXCESS_VICTIMS).all(|_| self.has_excess() && self.evict_one());
        let is_above = self.evictor.shrinks || self.evicts() && self.tolerated_excess_bytes() > 0;
        self.budget.ceiling_bytes = if is_above { self.used_bytes() } else { 0 };
        self.limit_pages();
        self.evictor.shrinks
    }
}
