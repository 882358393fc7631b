//! Viewed pages (`pins/`). If no entry has them any more they are set aside: they count as used until their pins end.

use super::Heap;
use shm::failpoint::{pass, FailPoint};
use shm::layout::*;
use shm::pins::table::{Pinned, Table};
use std::ops::Range;

impl Heap {
    /// Heap pages as pages of the region.
    pub(super) fn in_region(&self, first: u64, pages: u64) -> Range<u64> {
        self.base / PAGE_BYTES + first..self.base / PAGE_BYTES + first + pages
    }

    fn pinned_among(&self, first: u64, pages: u64) -> Pinned {
        self.pins.as_ref().map(|pins| pins.pinned(self.in_region(first, pages))).unwrap_or_default()
    }

    pub fn pinned(&self) -> Pinned {
        self.pinned_among(0, self.pool.end)
    }

    #[inline]
    pub fn has_had_viewers(&self) -> bool {
        self.pins.as_ref().is_some_and(Table::is_used)
    }

    /// Whether an entry of `bytes` is viewed. A no stays true only while its bucket is closed.
    #[inline]
    pub fn is_viewed(&self, offset: Offset, bytes: u64) -> bool {
        bytes > MAX_SLAB_ENTRY_BYTES && {
            let (first, pages) = self.pages_of(offset, bytes);
            !self.pinned_among(first, pages).0.is_empty()
        }
    }

    pub fn aside_bytes(&self) -> u64 {
        self.aside.values().sum::<u64>() * PAGE_BYTES
    }

    /// Take the pinned ones of these pages out of the free runs. Readers must be unable to find their entries by now.
    pub(super) fn set_aside(&mut self, first: u64, pages: u64) {
        let base = self.base / PAGE_BYTES;
        for pinned in self.pinned_among(first, pages).0 {
            for (start, length) in self.pool.free.within(pinned.start - base..pinned.end - base) {
                self.pool.free.claim(start, length);
                self.aside.insert(start, length);
                self.used_bytes += length * PAGE_BYTES;
                pass(FailPoint::RunSetAside);
            }
        }
    }

    /// Free all runs that are set aside. `set_aside` must follow before anything is allocated.
    pub(super) fn free_aside(&mut self) {
        self.used_bytes = self.used_bytes.saturating_sub(self.aside_bytes());
        for (first, pages) in std::mem::take(&mut self.aside) {
            self.pool.free.give(first, pages);
        }
    }

    /// Free the pages whose views have ended. False if there are none.
    pub fn reclaim(&mut self) -> bool {
        let before = self.used_bytes;
        if !self.aside.is_empty() {
            self.free_aside();
            self.set_aside(0, self.pool.end);
        }
        self.used_bytes < before
    }
}
