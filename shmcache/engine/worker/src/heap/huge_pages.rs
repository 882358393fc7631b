//! Which extents of the heap become huge pages (docs/internals/memory.md, "Huge pages").
//!
//! A *prepared* extent is still a hole to the pool, but may have memory. It counts as taken, and goes back like other idle
//! memory. After a kill, HOLE_CHANGING or its place right behind HEAP_COMMITTED makes the next owner punch it.

use super::pool::Pool;
use shm::layout::*;
use shm::memory::OwnerMap;
use std::io;
use std::ops::Range;

/// A smaller heap has few page tables, and a prepared extent would be a notable part of it.
const TAKEN_PAGES_MIN: u64 = 32 * EXTENT_PAGES;
/// This fraction of the heap is prepared, but at least one extent.
const LEAD_DIVISOR: u64 = 64;
const LEAD_PAGES_MAX: u64 = 8 * EXTENT_PAGES;
const FILLED_HOLES_MAX: usize = 16;

impl Pool {
    /// Convert all extents once the heap is large enough.
    pub fn review_huge_pages(&mut self, map: &OwnerMap) {
        if !self.has_huge_pages && self.taken_pages() >= TAKEN_PAGES_MIN && map.collapser().is_some() {
            self.has_huge_pages = true;
            self.convert_extents(map, 0..self.end);
        }
    }

    /// These pages have been filled.
    pub(super) fn convert_extents(&mut self, map: &OwnerMap, pages: Range<u64>) {
        let Some(collapser) = map.collapser().filter(|_| self.has_huge_pages) else {
            return self.review_huge_pages(map);
        };
        for (first, count) in self.prepared.within(pages.clone()) {
            self.prepared.claim(first, count);
        }
        for first in (pages.start / EXTENT_PAGES * EXTENT_PAGES..pages.end).step_by(EXTENT_PAGES as usize) {
            if first + EXTENT_PAGES <= self.end && self.holes.within(first..first + EXTENT_PAGES).is_empty() {
                collapser.convert(self.base + first * PAGE_BYTES);
            }
        }
    }

    /// Before `pages` are taken from a hole: shorter holes would keep their extents split for ever.
    pub(super) fn fill_small_holes(&mut self, map: &mut OwnerMap, pages: u64, taken_max: u64) {
        for _ in 0..if self.has_huge_pages { FILLED_HOLES_MAX } else { 0 } {
            let most = self.room(taken_max).saturating_sub(pages).min(pages.min(SLAB_PAGES) - 1);
            let hole = self
                .holes
                .best_fit(1)
                .filter(|hole| hole.end - hole.start <= most && hole.end <= self.end);
            if hole.is_none_or(|hole| self.fill(map, hole).is_err()) {
                break;
            }
        }
    }

    /// The heap is growing into this hole, and may take `room` more pages.
    pub(super) fn prepare_extents(&mut self, map: &mut OwnerMap, hole: Range<u64>, room: u64) {
        if !self.has_huge_pages || map.lacks(4 * LEAD_PAGES_MAX * PAGE_BYTES) {
            return;
        }
        let lead = (self.taken_pages() / LEAD_DIVISOR)
            .clamp(EXTENT_PAGES, LEAD_PAGES_MAX)
            .min(room);
        let mut first = hole.start.next_multiple_of(EXTENT_PAGES);
        while first + EXTENT_PAGES <= hole.end.min(hole.start + lead) && self.prepared.pages() + EXTENT_PAGES <= lead {
            if self.prepared.within(first..first + EXTENT_PAGES).is_empty() {
                self.mark(map, first..self.end.min(first + EXTENT_PAGES), HOLE_CHANGING);
                self.prepared.give(first, EXTENT_PAGES);
                map.collapser()
                    .inspect(|collapser| collapser.prepare(self.base + first * PAGE_BYTES));
            }
            first += EXTENT_PAGES;
        }
    }

    /// Give a run of prepared pages back. Returns the bytes.
    pub(super) fn punch_prepared(&mut self, map: &mut OwnerMap) -> io::Result<u64> {
        let Some(run) = self.prepared.longest().next() else {
            return Ok(0);
        };
        let count = run.end - run.start;
        map.release(self.base + run.start * PAGE_BYTES, count * PAGE_BYTES)?;
        self.mark(map, run.start..run.end.min(self.end), HOLE);
        self.prepared.claim(run.start, count);
        Ok(count * PAGE_BYTES)
    }

    /// Give back what a former owner has prepared behind HEAP_COMMITTED.
    pub fn punch_end(&self, map: &mut OwnerMap) -> io::Result<()> {
        map.release(self.base + self.end * PAGE_BYTES, LEAD_PAGES_MAX * PAGE_BYTES)
    }
}
