//! Room for a large entry where there are enough free pages, but not side by side: a stretch of pages is chosen, held against new entries, emptied by the
//! owner (`owner/moving.rs`) and given back as one free run.

use super::classes::is_bucket_class;
use super::Heap;
use crate::layout::*;
use crate::memory::OwnerMap;
use std::collections::VecDeque;

/// What stands at a page.
#[derive(Clone, Copy)]
enum Part {
    Free,
    Slab(u32),
    Large(Offset),
}

/// Consecutive pages that are being emptied.
pub struct Stretch {
    /// First page, number of pages, and what is there.
    parts: Vec<(u64, u64, Part)>,
}

/// What has to be moved out of a stretch.
pub enum Obstacle {
    Entry(Offset),
    Overflow(Offset),
}

impl Heap {
    /// The stretch of `pages` pages that takes the least moving, and needs no more room elsewhere than there is. `spare`: an entry that will be gone by then.
    /// No stretch goes over the pages in `fixed`, where something cannot be moved, nor over viewed ones.
    pub fn choose_stretch(&self, pages: u64, spare: Option<Offset>, fixed: &[u64]) -> Option<Stretch> {
        let end = self.committed_pages + self.room();
        let free_pages = self.runs.pages() + self.room();
        if free_pages + spare.map_or(0, |offset| self.large_pages(offset)) < pages {
            return None;
        }
        let mut window = VecDeque::new();
        // Of the window: all pages, free ones, and those that what is to be moved takes elsewhere.
        let (mut length, mut free, mut cost) = (0, 0, 0);
        let mut best: Option<(u64, Stretch)> = None;
        let mut page = 0;
        let pinned = self.pinned();
        while page < end {
            let (part, taken, moved) = self.part_at(page, end, spare);
            let aside = self.aside.get(&page).copied();
            let is_viewed = matches!(part, Part::Large(_)) && pinned.overlaps(self.in_region(page, taken));
            if fixed.contains(&page) || aside.is_some() || is_viewed {
                window.clear();
                (length, free, cost) = (0, 0, 0);
                page += aside.unwrap_or(taken);
                continue;
            }
            window.push_back((page, taken, part, moved));
            length += taken;
            cost += moved;
            free += if matches!(part, Part::Free) { taken } else { 0 };
            page += taken;
            while let Some(&(_, taken, part, moved)) = window.front() {
                if length - taken < pages {
                    break;
                }
                window.pop_front();
                length -= taken;
                cost -= moved;
                free -= if matches!(part, Part::Free) { taken } else { 0 };
            }
            if length < pages {
                continue;
            }
            // Of free pages at either end only what is needed.
            let excess = length - pages;
            let behind = match window.back() {
                Some(&(_, taken, Part::Free, _)) => taken.min(excess),
                _ => 0,
            };
            let before = match window.front() {
                Some(&(_, taken, Part::Free, _)) if window.len() > 1 => taken.min(excess - behind),
                _ => 0,
            };
            if cost <= free_pages - free + behind + before && best.as_ref().is_none_or(|(least, _)| cost < *least) {
                let mut parts: Vec<_> = window.iter().map(|&(page, taken, part, _)| (page, taken, part)).collect();
                parts[0].0 += before;
                parts[0].1 -= before;
                parts[window.len() - 1].1 -= behind;
                parts.retain(|&(_, taken, _)| taken > 0);
                best = Some((cost, Stretch { parts }));
            }
        }
        best.map(|(_, stretch)| stretch)
    }

    fn large_pages(&self, offset: Offset) -> u64 {
        let first = (offset.at() - self.base) / PAGE_BYTES;
        self.large.get(&first).map_or(0, |large| large.pages)
    }

    /// What begins at this page, how many pages it has, and how many it would take elsewhere.
    fn part_at(&self, page: u64, end: u64, spare: Option<Offset>) -> (Part, u64, u64) {
        if page >= self.committed_pages {
            return (Part::Free, end - page, 0);
        }
        match self.slab_of_page[page as usize] {
            0 => {}
            number => {
                let slab = &self.slabs[number as usize - 1];
                let used_bytes = slab.used() * super::class_bytes(slab.class);
                return (Part::Slab(number - 1), SLAB_PAGES, used_bytes.div_ceil(PAGE_BYTES));
            }
        }
        if let Some(large) = self.large.get(&page) {
            let moved = if spare == Some(large.offset) { 0 } else { large.pages };
            return (Part::Large(large.offset), large.pages, moved);
        }
        (Part::Free, self.runs.beginning_at(page).max(1), 0)
    }

    /// Keep new entries out of a stretch. An error is the page from which on the system has no memory.
    pub fn hold_stretch(&mut self, map: &mut OwnerMap, stretch: &Stretch) -> Result<(), u64> {
        let end = stretch.parts.last().map_or(0, |&(page, pages, _)| page + pages);
        if end > self.committed_pages {
            let from = self.committed_pages;
            self.grow(map, end - from + self.runs.ending_at(from)).map_err(|_| from)?;
        }
        for &(page, pages, part) in &stretch.parts {
            match part {
                Part::Free => assert!(self.runs.claim(page, pages), "free pages"),
                Part::Slab(number) => self.unlist(number),
                Part::Large(_) => {}
            }
        }
        Ok(())
    }

    /// What is in the way, and the first page of the part of the stretch that has it.
    pub fn obstacles(&self, stretch: &Stretch, spare: Option<Offset>) -> Vec<(u64, Obstacle)> {
        let mut obstacles = Vec::new();
        for &(page, _, part) in &stretch.parts {
            match part {
                Part::Large(offset) if spare != Some(offset) => obstacles.push((page, Obstacle::Entry(offset))),
                Part::Slab(number) => {
                    let slab = &self.slabs[number as usize];
                    let places = slab.used_places().into_iter().map(|at| Offset(self.base + at));
                    if is_bucket_class(slab.class) {
                        obstacles.extend(places.map(|offset| (page, Obstacle::Overflow(offset))));
                    } else {
                        obstacles.extend(places.map(|offset| (page, Obstacle::Entry(offset))));
                    }
                }
                _ => {}
            }
        }
        obstacles
    }

    /// Let new entries into what is free of a stretch.
    pub fn release_stretch(&mut self, map: &mut OwnerMap, stretch: &Stretch) {
        for &(page, pages, part) in &stretch.parts {
            match part {
                Part::Free => self.runs.give(page, pages),
                Part::Slab(number) if self.slab_of_page[page as usize] == number + 1 => {
                    if self.slabs[number as usize].used() == 0 {
                        self.drop_slab(map, number);
                    } else {
                        self.admit(Offset(self.base + page * PAGE_BYTES));
                    }
                }
                Part::Slab(_) | Part::Large(_) => {}
            }
        }
    }
}
