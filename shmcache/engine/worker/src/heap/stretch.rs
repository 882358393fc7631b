//! Choosing consecutive pages to empty: a stretch for a large entry, or an extent that is to go back to the system.
//!
//! Each search goes on where the last one stopped, and takes the best of a few candidates.

use super::emptying::{Emptying, Part};
use super::Heap;
use shm::layout::classes::class_bytes;
use shm::layout::*;
use shm::memory::OwnerMap;
use shm::pins::table::Pinned;
use std::collections::VecDeque;
use std::ops::Range;

/// Parts that are looked at after the first possible stretch, or eight stretches' worth if that is more.
const PARTS_COMPARED: usize = 256;
/// Extents that are compared, and those that are looked at in all.
const EXTENTS_COMPARED: usize = 16;
const EXTENTS_SEEN_MAX: usize = 256;
/// A larger entry is not moved to empty an extent: the copy would take longer than a slice may.
const EVACUATED_PAGES_MAX: u64 = EXTENT_PAGES / 2;

/// What a stretch has to offer.
pub struct Wanted<'a> {
    pub pages: u64,
    /// An entry that will be gone by then.
    pub spare: Option<Offset>,
    /// First pages of parts that cannot be moved.
    pub fixed: &'a [u64],
    /// New memory may be taken up to so many pages in all.
    pub taken_max: u64,
}

impl Heap {
    /// Bytes to copy in order to empty a part. None if it has to stay.
    fn cost_of(&self, part: Part, pages: &Range<u64>, moved_pages_max: u64, pinned: &Pinned) -> Option<u64> {
        let count = pages.end - pages.start;
        match part {
            Part::Free | Part::Hole | Part::Retired => Some(0),
            Part::Slab(number) => Some(self.slabs[number].used() * class_bytes(self.slabs[number].class)),
            Part::Large(_) if count <= moved_pages_max && !pinned.overlaps(self.in_region(pages.start, count)) => {
                Some(count * PAGE_BYTES)
            }
            Part::Large(_) | Part::Fixed => None,
        }
    }

    /// Begin to empty a stretch that takes little moving. An error is the first page of a hole for which the system has no memory.
    pub fn hold_stretch(&mut self, map: &mut OwnerMap, wanted: &Wanted) -> Option<Result<Emptying, u64>> {
        self.recall(map);
        let spare_pages = wanted.spare.map_or(0, |offset| self.large_pages(offset));
        let available = self.spare_pages() + self.room(wanted.taken_max) + spare_pages;
        if available < wanted.pages {
            return None;
        }
        let search = |from| self.choose_stretch(wanted, from, available);
        let pages = search(self.hand).or_else(|| search(0))?;
        self.hand = pages.end % self.pool.reserved_pages;
        for (first, count) in self.pool.holes.within(pages.clone()) {
            if self.pool.fill(map, first..first + count).is_err() {
                return Some(Err(first));
            }
        }
        let mut job = self.hold(pages);
        (job.spare, job.taken_max) = (wanted.spare, wanted.taken_max);
        Some(Ok(job))
    }

    /// `available`: the pages that can be had in all. A longer stretch leaves no room for what is moved out of it.
    fn choose_stretch(&self, wanted: &Wanted, from: u64, available: u64) -> Option<Range<u64>> {
        let (room, pinned) = (self.room(wanted.taken_max), self.pinned());
        let longest = self.pool.free.longest().next().map_or(0, |run| run.end - run.start) + room;
        let mut window = VecDeque::<(Part, Range<u64>, u64)>::new();
        // Of the window: bytes to move, and pages of holes.
        let (mut cost, mut holes) = (0, 0);
        let holes_in = |part: Part, pages: u64| if part == Part::Hole { pages } else { 0 };
        let mut best: Option<(u64, Range<u64>)> = None;
        let (mut page, mut compared) = (self.part_at(from).1.start, 0);
        while page < self.pool.reserved_pages && compared <= PARTS_COMPARED.max(8 * window.len()) {
            let (part, mut pages) = self.part_at(page);
            page = pages.end;
            compared += usize::from(best.is_some());
            if part == Part::Hole {
                pages.end = pages.end.min(pages.start + room);
            }
            let is_spare = wanted.spare.map(Part::Large) == Some(part);
            let moved = self.cost_of(part, &pages, if is_spare { u64::MAX } else { longest }, &pinned);
            let moved = moved
                .filter(|_| !wanted.fixed.contains(&pages.start))
                .map(|bytes| if is_spare { 0 } else { bytes });
            if moved.is_none() || window.back().is_some_and(|(_, last, _)| last.end != pages.start) {
                window.clear();
                (cost, holes) = (0, 0);
            }
            let Some(moved) = moved else { continue };
            let end = pages.end;
            (cost, holes) = (cost + moved, holes + holes_in(part, end - pages.start));
            window.push_back((part, pages, moved));
            while end - window[0].1.end >= wanted.pages {
                let (part, pages, moved) = window.pop_front().expect("the window has a part");
                (cost, holes) = (cost - moved, holes - holes_in(part, pages.end - pages.start));
            }
            let (front, first, _) = window[0].clone();
            let Some(excess) = (end - first.start).checked_sub(wanted.pages) else {
                continue;
            };
            // Of empty parts at either end, only what is needed.
            let cut = |part, pages: u64, most: u64| {
                if matches!(part, Part::Free | Part::Hole) {
                    pages.min(most)
                } else {
                    0
                }
            };
            let behind = cut(part, end - window[window.len() - 1].1.start, excess);
            let before = cut(front, first.end - first.start, excess - behind);
            let stretch = first.start + before..end - behind;
            let fits =
                holes - holes_in(part, behind) - holes_in(front, before) <= room && stretch.end - stretch.start <= available;
            if fits && best.as_ref().is_none_or(|(least, _)| cost < *least) {
                best = Some((cost, stretch));
            }
        }
        best.map(|(_, stretch)| stretch)
    }

    /// Begin to empty a sparse extent, which is then retired.
    pub fn hold_sparse_extent(&mut self) -> Option<Emptying> {
        let pinned = self.pinned();
        let mut best: Option<(u64, Range<u64>, Range<u64>)> = None;
        let mut compared = 0;
        for _ in 0..EXTENTS_SEEN_MAX {
            let first = if self.hand < self.pool.end {
                self.hand / EXTENT_PAGES * EXTENT_PAGES
            } else {
                0
            };
            let extent = first..self.pool.reserved_pages.min(first + EXTENT_PAGES);
            // With the slabs and large entries that reach into it.
            let (mut pages, mut cost, mut has_memory) = (extent.clone(), Some(0), false);
            self.hand = first;
            while self.hand < extent.end {
                let (part, of_part) = self.part_at(self.hand);
                cost = cost
                    .zip(self.cost_of(part, &of_part, EVACUATED_PAGES_MAX, &pinned))
                    .map(|(sum, bytes)| sum + bytes);
                has_memory |= !matches!(part, Part::Hole | Part::Retired);
                if matches!(part, Part::Slab(_) | Part::Large(_)) {
                    pages = pages.start.min(of_part.start)..pages.end.max(of_part.end);
                }
                self.hand = if part == Part::Free {
                    of_part.end.min(extent.end)
                } else {
                    of_part.end
                };
            }
            let Some(cost) = cost.filter(|_| has_memory) else { continue };
            if best.as_ref().is_none_or(|(least, ..)| cost < *least) {
                best = Some((cost, pages, extent));
            }
            compared += 1;
            if compared == EXTENTS_COMPARED {
                break;
            }
        }
        let (_, pages, extent) = best?;
        let mut job = self.hold(pages);
        job.to_retire = extent;
        Some(job)
    }
}
