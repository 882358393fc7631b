//! The heap's pages that hold nothing, and their way back to the system.
//!
//! ```text
//!        retire            begin_leaving            punch, after the grace period
//! free ----------> retired --------------> leaving -------------------------------> holes
//!   ^------------------ take, recall --------'                                        |
//!   '-------------------------------------- fill -------------------------------------'
//! ```
//! Only holes outlive the owner: the page table marks each of their pages. The address space behind HEAP_COMMITTED is one more hole,
//! without marks.
//!
//! The system takes and frees only its own pages, which may be several of ours. So holes begin and end at those.

use super::runs::Runs;
use super::Full;
use shm::failpoint::{pass, FailPoint};
use shm::layout::*;
use shm::memory::OwnerMap;
use std::io;
use std::ops::Range;

pub struct Pool {
    pub(super) base: u64,
    table: u64,
    /// Pages in one page of the system.
    grain: u64,
    /// Pages of the heap's address space.
    pub reserved_pages: u64,
    /// Pages below HEAP_COMMITTED.
    pub end: u64,
    pub free: Runs,
    retired: Runs,
    leaving: Runs,
    pub holes: Runs,
    /// These two are for `huge_pages.rs`.
    pub prepared: Runs,
    pub has_huge_pages: bool,
}

/// The largest part that begins and ends at a multiple of `unit`. It may be empty.
fn aligned(pages: Range<u64>, unit: u64) -> Range<u64> {
    pages.start.next_multiple_of(unit)..pages.end / unit * unit
}

impl Pool {
    /// No page below HEAP_COMMITTED is known to be free or a hole.
    pub fn new(map: &OwnerMap) -> Pool {
        let base = map.load(header::HEAP_BASE);
        let (end, reserved_pages) = (
            (map.load(header::HEAP_COMMITTED) - base) / PAGE_BYTES,
            (map.bytes() - base) / PAGE_BYTES,
        );
        let mut holes = Runs::default();
        holes.give(end, reserved_pages - end);
        Pool {
            base,
            table: map.load(header::PAGE_TABLE_BASE),
            grain: shm::system::page_bytes() / PAGE_BYTES,
            reserved_pages,
            end,
            free: Runs::default(),
            retired: Runs::default(),
            leaving: Runs::default(),
            holes,
            prepared: Runs::default(),
            has_huge_pages: false,
        }
    }

    /// Pages that have memory.
    pub fn taken_pages(&self) -> u64 {
        self.reserved_pages - self.holes.pages()
    }

    /// Pages that are on their way back to the system.
    pub fn retired_pages(&self) -> u64 {
        self.retired.pages() + self.leaving.pages()
    }

    /// Pages that may be filled before `taken_max` are taken.
    pub fn room(&self, taken_max: u64) -> u64 {
        taken_max.min(self.reserved_pages).saturating_sub(self.taken_pages()) & !(self.grain - 1)
    }

    /// The run of retired pages that has this page.
    pub fn retired_around(&self, page: u64) -> Option<Range<u64>> {
        self.retired.around(page).or_else(|| self.leaving.around(page))
    }

    /// Take consecutive pages. New memory is taken up to `taken_max` pages in all, and ahead of need up to `bound`.
    /// With a `taken_max` of 0, retired pages are left alone too.
    pub fn take(&mut self, map: &mut OwnerMap, pages: u64, taken_max: u64, bound: u64) -> Result<u64, Full> {
        if let Some(first) = self.free.take(pages) {
            return Ok(first);
        }
        if taken_max == 0 {
            return Err(Full::Limit);
        }
        if let Some(first) = self.retired.take(pages).or_else(|| self.leaving.take(pages)) {
            return Ok(first);
        }
        self.fill_small_holes(map, pages, taken_max.min(bound));
        if let Some(first) = self.free.take(pages) {
            return Ok(first);
        }
        let (hole, missing) = self.hole_for(pages, taken_max).ok_or(Full::Limit)?;
        let (needed, room) = (hole.start + missing, self.room(taken_max.min(bound)));
        let ahead = needed.next_multiple_of(EXTENT_PAGES).min(hole.end).min(hole.start + room);
        if ahead <= needed || self.fill(map, hole.start..ahead).is_err() {
            self.fill(map, hole.start..needed)?;
        }
        self.prepare_extents(map, ahead.max(needed)..hole.end, self.room(taken_max.min(bound)));
        self.free.take(pages).ok_or(Full::Limit)
    }

    /// The pages of a hole that `take` would fill, if any. None if it would fail although the system has the memory.
    pub fn lacking(&self, pages: u64, taken_max: u64) -> Option<Range<u64>> {
        if [&self.free, &self.retired, &self.leaving]
            .iter()
            .any(|runs| runs.best_fit(pages).is_some())
        {
            return Some(0..0);
        }
        self.hole_for(pages, taken_max)
            .map(|(hole, missing)| hole.start..hole.start + missing)
    }

    /// Fill the holes among these pages, and fault them in, so that a write into them only copies.
    pub fn prefault(&mut self, map: &mut OwnerMap, pages: Range<u64>) -> Result<(), Full> {
        for (first, count) in self
            .holes
            .within(pages)
            .into_iter()
            .filter(|&(first, _)| first <= self.end)
            .collect::<Vec<_>>()
        {
            self.fill(map, first..first + count)?;
            map.populate(self.base + first * PAGE_BYTES, count * PAGE_BYTES);
        }
        Ok(())
    }

    /// The hole to fill, and how many of its pages the free run before it lacks. The smallest hole completes an extent first.
    fn hole_for(&self, pages: u64, taken_max: u64) -> Option<(Range<u64>, u64)> {
        let hole = self.holes.best_fit(pages).or_else(|| self.holes.around(self.end))?;
        let missing = pages - self.free.ending_at(hole.start);
        (missing <= self.room(taken_max).min(hole.end - hole.start)).then_some((hole, missing))
    }

    /// Take memory for pages of one hole, and for the rest of the system's pages that they touch. They become free pages.
    pub fn fill(&mut self, map: &mut OwnerMap, pages: Range<u64>) -> Result<(), Full> {
        assert!(pages.start <= self.end, "no gap before HEAP_COMMITTED");
        let hole = self.holes.around(pages.start).expect("pages of one hole");
        let pages = hole.start.max(pages.start / self.grain * self.grain)..hole.end.min(pages.end.next_multiple_of(self.grain));
        let (count, marked) = (pages.end - pages.start, pages.start..pages.end.min(self.end));
        let table = self.table_end(self.end)..self.table_end(pages.end);
        if !table.is_empty() {
            map.commit(table.start, table.end - table.start).map_err(|_| Full::System)?;
        }
        self.mark(map, marked.clone(), HOLE_CHANGING);
        if map.commit(self.base + pages.start * PAGE_BYTES, count * PAGE_BYTES).is_err() {
            self.mark(map, marked, HOLE);
            return Err(Full::System);
        }
        if !marked.is_empty() {
            pass(FailPoint::HoleFilled);
        }
        self.mark(map, marked, NO_SLAB);
        assert!(self.holes.claim(pages.start, count), "pages of one hole");
        self.free.give(pages.start, count);
        if pages.end > self.end {
            self.end = pages.end;
            map.publish(header::HEAP_COMMITTED, self.base + self.end * PAGE_BYTES);
            pass(FailPoint::HeapGrown);
        }
        self.convert_extents(map, pages);
        Ok(())
    }

    /// Where the memory ends that the page table needs for so many pages.
    pub fn table_end(&self, pages: u64) -> u64 {
        (self.table + pages).next_multiple_of(PAGE_BYTES)
    }

    pub fn mark(&self, map: &mut OwnerMap, pages: Range<u64>, mark: u8) {
        pages.for_each(|page| map.store_byte(self.table + page, mark));
    }

    pub fn mark_of(&self, map: &OwnerMap, page: u64) -> u8 {
        map.byte(self.table + page)
    }

    /// Send the free ones of these pages on their way back to the system.
    pub fn retire(&mut self, pages: Range<u64>) {
        for (first, count) in self.free.within(pages) {
            let whole = aligned(first..first + count, self.grain);
            if !whole.is_empty() {
                self.free.claim(whole.start, whole.end - whole.start);
                self.retired.give(whole.start, whole.end - whole.start);
            }
        }
    }

    /// Retire the whole extents of a long free run, for at least `pages` if it has them. False if there are none.
    pub fn retire_extents(&mut self, pages: u64) -> bool {
        self.retire_units(pages, EXTENT_PAGES)
    }

    /// The same with the system's pages.
    pub fn retire_longest(&mut self, pages: u64) -> bool {
        self.retire_units(pages, self.grain)
    }

    fn retire_units(&mut self, pages: u64, unit: u64) -> bool {
        // A run of two units has a whole one; of the shorter runs only a few are tried.
        let mut runs = self.free.longest().take(8).map(|run| aligned(run, unit));
        let Some(run) = runs.find(|run| !run.is_empty()) else {
            return false;
        };
        drop(runs);
        self.retire(run.start.max(run.end.saturating_sub(pages.next_multiple_of(unit)))..run.end);
        true
    }

    /// Make all retired pages free again.
    pub fn recall(&mut self) {
        self.free.append(&mut self.retired);
        self.free.append(&mut self.leaving);
    }

    /// A grace period begins for the pages that are retired now.
    pub fn begin_leaving(&mut self) {
        self.leaving.append(&mut self.retired);
    }

    /// Give up to an extent back to the system, once the grace period has passed. Returns the bytes; 0 if no page is leaving.
    pub fn punch_some(&mut self, map: &mut OwnerMap) -> io::Result<u64> {
        let run = loop {
            let Some(run) = self.leaving.longest().next() else {
                return self.punch_prepared(map);
            };
            let whole = aligned(run.clone(), self.grain);
            if !whole.is_empty() {
                break whole;
            }
            // `take` has used the rest of their system page.
            self.leaving.claim(run.start, run.end - run.start);
            self.free.give(run.start, run.end - run.start);
        };
        let pages = run.start..run.end.min((run.start + 1).next_multiple_of(EXTENT_PAGES));
        let count = pages.end - pages.start;
        self.punch(map, pages.clone())?;
        self.leaving.claim(pages.start, count);
        Ok(count * PAGE_BYTES)
    }

    /// Make a hole of pages that no reader can reach. After an error they still have their memory.
    pub fn punch(&mut self, map: &mut OwnerMap, pages: Range<u64>) -> io::Result<()> {
        let count = pages.end - pages.start;
        self.mark(map, pages.clone(), HOLE_CHANGING);
        pass(FailPoint::HoleMarked);
        if let Err(error) = map.release(self.base + pages.start * PAGE_BYTES, count * PAGE_BYTES) {
            self.mark(map, pages, NO_SLAB);
            return Err(error);
        }
        pass(FailPoint::HolePunched);
        self.holes.give(pages.start, count);
        self.mark(map, pages, HOLE);
        Ok(())
    }

    /// All pages with memory are free, except for these.
    pub fn free_all_but(&mut self, mut used: Vec<Range<u64>>) {
        (self.free, self.retired, self.leaving) = Default::default();
        used.extend(self.holes.longest());
        used.push(self.end..self.end);
        used.sort_unstable_by_key(|pages| pages.start);
        let mut next = 0;
        for pages in used {
            self.free.give(next, pages.start.saturating_sub(next));
            next = next.max(pages.end);
        }
    }
}
