//! Keeping huge pages whole in a full shard. Each punch of a few scattered pages would split one.

use crate::owner::Owner;
use shm::layout::*;

/// Instead of a punch, a write exceeds the bound by up to this fraction.
const EXCESS_DIVISOR: u64 = 64;
const EXCESS_PAGES_MAX: u64 = 8 * EXTENT_PAGES;
/// Extents that are copied without a gain, and without a write in between.
const FUTILE_COPIES_MAX: u32 = 32;

#[derive(Default)]
pub struct Copying {
    log_position: u64,
    least_excess: u64,
    futile: u32,
}

impl Owner {
    /// Use huge pages once the shard is large (`heap/huge_pages.rs`). Only a worker does, because it takes a thread.
    pub fn enable_huge_pages(&mut self) {
        if self.has_holes() && self.heap.pool.punch_end(&mut self.map).is_ok() {
            self.map.start_collapser();
        }
    }

    pub(in crate::owner) fn review_huge_pages(&mut self) {
        self.heap.pool.review_huge_pages(&self.map);
        if self.heap.pool.has_huge_pages {
            self.index.convert_extents(&self.map);
        }
    }

    fn excess_bound(&self) -> u64 {
        self.heap
            .page_bound
            .saturating_add((self.heap.page_bound / EXCESS_DIVISOR).min(EXCESS_PAGES_MAX))
    }

    /// Whether these pages may be taken although the heap is at its bound. Housekeeping then returns whole extents.
    pub(super) fn may_exceed_bound(&self, pages: u64) -> bool {
        let pool = &self.heap.pool;
        pool.has_huge_pages && pool.taken_pages() + pages <= self.excess_bound() && !self.map.lacks(EXCESS_PAGES_MAX * PAGE_BYTES)
    }

    /// Begin to empty an extent whose entries fit into no free run. They move to new memory, side by side.
    pub(super) fn begin_copying(&mut self, excess: u64) -> bool {
        let (log_position, copying) = (self.log_position(), &mut self.budget.release.copying);
        if log_position != copying.log_position || excess < copying.least_excess {
            *copying = Copying {
                log_position,
                least_excess: excess,
                futile: 0,
            };
        }
        copying.futile += 1;
        let may_gain = copying.futile <= FUTILE_COPIES_MAX && self.heap.spare_pages() >= EXTENT_PAGES;
        if may_gain && self.may_exceed_bound(0) && !self.is_release_blocked() {
            let taken_max = self.excess_bound();
            self.heap.emptying = self.heap.hold_sparse_extent();
            self.heap.emptying.iter_mut().for_each(|job| job.taken_max = taken_max);
        }
        self.heap.emptying.is_some()
    }
}
