//! Pages that are being emptied: a slab, an extent, or a stretch for a large entry. New entries stay out of them while the owner
//! moves theirs elsewhere, a slice at a time (`owner/budget/moving.rs`). Nothing of this is stored, so a kill needs no repair.

use super::Heap;
use shm::layout::*;
use shm::memory::OwnerMap;
use smallvec::SmallVec;
use std::ops::Range;

/// Entries that one slice moves.
pub const SLICE_ENTRIES_MAX: usize = 32;

/// What stands at a page.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Part {
    Free,
    Hole,
    Retired,
    Slab(u32),
    Large(Offset),
    /// Set aside for a view, or held by another `Emptying`.
    Fixed,
}

#[derive(Default)]
pub struct Emptying {
    pages: Range<u64>,
    /// Everything before this page has been moved.
    pub(super) next_page: u64,
    /// Held pages without a slab, as starts and lengths.
    runs: Vec<(u64, u64)>,
    slabs: Vec<u32>,
    /// A large entry that stays, because it is about to be deleted.
    pub(super) spare: Option<Offset>,
    /// These pages go back to the system afterwards.
    pub(super) to_retire: Range<u64>,
    /// Moved entries may take new memory up to so many pages in all.
    pub taken_max: u64,
    /// A slab that is emptied first, so that another class can have its pages.
    pub helper: Option<Box<Emptying>>,
    pub has_moved: bool,
}

impl Emptying {
    pub fn is_one_slab(&self) -> bool {
        self.slabs.len() == 1 && self.pages.end - self.pages.start == SLAB_PAGES
    }

    /// Where the part begins that is being emptied.
    pub fn page(&self) -> u64 {
        self.next_page
    }

    pub(super) fn pages(&self) -> u64 {
        self.pages.end - self.pages.start
    }

    pub(super) fn free_pages(&self) -> u64 {
        self.runs.iter().map(|&(_, pages)| pages).sum()
    }
}

impl Heap {
    /// The part that has this page, with all its pages.
    pub(super) fn part_at(&self, page: u64) -> (Part, Range<u64>) {
        if let Some(number) = self.slabs.at(page) {
            let slab = &self.slabs[number];
            return (if slab.is_held { Part::Fixed } else { Part::Slab(number) }, slab.pages());
        }
        if let Some((&first, large)) = self
            .large
            .range(..=page)
            .next_back()
            .filter(|&(&first, large)| page < first + large.pages)
        {
            return (Part::Large(large.offset), first..first + large.pages);
        }
        let free = self.pool.free.around(page).map(|pages| (Part::Free, pages));
        free.or_else(|| self.pool.holes.around(page).map(|pages| (Part::Hole, pages)))
            .or_else(|| self.pool.retired_around(page).map(|pages| (Part::Retired, pages)))
            .unwrap_or_else(|| (Part::Fixed, page..page + self.aside.get(&page).copied().unwrap_or(1)))
    }

    /// Begin to empty the sparsest slab. None if that gains no pages.
    pub fn hold_sparse_slab(&mut self, with_buckets: bool) -> Option<Emptying> {
        let number = self.slabs.sparsest(with_buckets)?;
        Some(self.hold(self.slabs[number].pages()))
    }

    /// Begin to empty these pages. No slab or large entry lies partly in them.
    pub(super) fn hold(&mut self, pages: Range<u64>) -> Emptying {
        let mut job = Emptying {
            pages: pages.clone(),
            next_page: pages.start,
            ..Emptying::default()
        };
        let mut page = pages.start;
        while page < pages.end {
            let (part, of_part) = self.part_at(page);
            if let Part::Slab(number) = part {
                self.slabs.change(number, |slab| slab.is_held = true);
                job.slabs.push(number);
            }
            page = of_part.end;
        }
        self.hold_free_pages(&mut job);
        job
    }

    /// Keep new entries out of the pages that have become free.
    fn hold_free_pages(&mut self, job: &mut Emptying) {
        for (first, pages) in self.pool.free.within(job.pages.clone()) {
            self.pool.free.claim(first, pages);
            job.runs.push((first, pages));
        }
    }

    /// What to move next: places of one slab with their class, or one large entry. None when the pages are empty.
    pub fn obstacles(&mut self, job: &mut Emptying) -> Option<(Option<usize>, SmallVec<Offset, SLICE_ENTRIES_MAX>)> {
        self.hold_free_pages(job);
        let next_large = self
            .large
            .range(job.next_page..job.pages.end)
            .find(|(_, large)| Some(large.offset) != job.spare);
        while job.next_page < next_large.map_or(job.pages.end, |(&first, _)| first) {
            let slab = self.slabs.at(job.next_page).map(|number| &self.slabs[number]);
            if let Some(slab) = slab.filter(|slab| slab.is_held && slab.used() > 0) {
                let places = slab.used_places().take(SLICE_ENTRIES_MAX);
                return Some((Some(slab.class), places.map(|at| Offset(self.base + at)).collect()));
            }
            job.next_page = slab.map_or(job.next_page + 1, |slab| slab.pages().end).min(job.pages.end);
        }
        next_large.map(|(_, large)| (None, SmallVec::from([large.offset])))
    }

    /// Let new entries in again. `is_stuck`: the part at `job.page()` could not be emptied.
    pub fn end_emptying(&mut self, map: &mut OwnerMap, job: Emptying, is_stuck: bool) {
        if let Some(helper) = job.helper {
            self.end_emptying(map, *helper, false);
        }
        for (first, pages) in job.runs {
            self.pool.free.give(first, pages);
        }
        for number in job.slabs {
            if self.slabs[number].used() == 0 {
                self.drop_slab(map, number);
            } else {
                let is_stuck = is_stuck && self.slabs[number].first_page == job.next_page;
                self.slabs
                    .change(number, |slab| (slab.is_held, slab.is_stuck) = (false, is_stuck));
            }
        }
        if job.next_page == job.pages.end {
            self.pool.retire(job.to_retire);
        }
    }

    /// Make the pages that housekeeping holds or has retired available again. False if there are none.
    pub fn recall(&mut self, map: &mut OwnerMap) -> bool {
        let has_any = self.emptying.is_some() || self.pool.retired_pages() > 0;
        if let Some(job) = self.emptying.take() {
            self.end_emptying(map, job, false);
        }
        self.pool.recall();
        has_any
    }
}
