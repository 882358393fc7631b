//! Learning what is free in a heap that a former owner left.
//!
//! Only a walk of the index tells entries from garbage, and it takes long (about 35 ns a key). So the owner serves at once and walks in
//! slices. Until it is through, nothing of the old heap is given away but what this owner itself has freed; new
//! entries go into fresh pages. Each old slab keeps a map of the places known to hold an entry: the walk adds what it meets, writing adds
//! what it takes, and freeing removes. So when the walk has passed every bucket, exactly the linked entries are in it.

use super::slab::Slab;
use super::{Heap, Large};
use crate::failpoint::{pass, FailPoint};
use crate::heap::classes::{class_bytes, CLASSES};
use crate::heap::runs::Runs;
use crate::layout::*;
use crate::memory::OwnerMap;

impl Heap {
    /// The heap of a region that somebody owned before; `used_bytes` is an estimate. None if its page table is damaged.
    pub fn unknown(map: &OwnerMap, used_bytes: u64) -> Option<Heap> {
        let mut heap = Heap::new(map);
        let mut page = 0;
        while page < heap.committed_pages {
            let mark = map.byte(heap.page_table + page);
            if mark == NO_SLAB {
                page += 1;
                continue;
            }
            let class = mark as usize - 1;
            if class >= CLASSES || page + SLAB_PAGES > heap.committed_pages {
                return None;
            }
            heap.register(Slab::unknown(page, class));
            page += SLAB_PAGES;
        }
        heap.used_bytes = used_bytes;
        heap.unsure = true;
        Some(heap)
    }

    /// True if the offset lies in the committed heap.
    #[inline]
    pub fn contains(&self, offset: Offset) -> bool {
        offset.at() >= self.base && offset.at() < self.base + self.committed_bytes()
    }

    /// The index (or a chain) points at this entry. `bytes` is asked only for what lies in no slab.
    #[inline]
    pub fn see(&mut self, offset: Offset, bytes: impl FnOnce() -> u64) {
        let at = offset.at() - self.base;
        match self.slab_of_page[(at / PAGE_BYTES) as usize] {
            0 => {
                let (first, pages) = self.pages_of(offset, bytes());
                self.large.insert(first, Large { pages, offset });
            }
            number => self.slabs[number as usize - 1].see(at),
        }
    }

    /// An entry that a former owner wrote and this one links.
    pub fn adopt(&mut self, offset: Offset, bytes: u64) {
        if bytes > MAX_SLAB_ENTRY_BYTES {
            // Under another name it may just have been deleted.
            let (first, pages) = self.pages_of(offset, bytes);
            self.free_aside();
            for page in first..first + pages {
                self.runs.claim(page, 1);
            }
            self.set_aside(0, self.committed_pages);
        }
        self.see(offset, || bytes);
        self.used_bytes += self.taken(offset, bytes);
    }

    /// Every linked entry has been seen: the rest is free, unless it is viewed.
    pub fn become_sure(&mut self, map: &mut OwnerMap) {
        if !std::mem::take(&mut self.unsure) {
            return;
        }
        let alive: Vec<u32> = (0..self.slabs.len() as u32).filter(|&number| self.is_alive(number)).collect();
        let mut taken: Vec<(u64, u64)> = self.large.iter().map(|(&first, large)| (first, large.pages)).collect();
        self.used_bytes = taken.iter().map(|(_, pages)| pages * PAGE_BYTES).sum();
        for &number in &alive {
            self.unlist(number);
            let slab = &mut self.slabs[number as usize];
            slab.become_known();
            taken.push((slab.first_page, SLAB_PAGES));
            self.used_bytes += slab.used() * class_bytes(slab.class);
            if slab.free() > 0 {
                slab.listed_at = self.listed[slab.class].len() as u32;
                self.listed[slab.class].push(number);
            }
        }
        taken.sort_unstable();
        self.runs = Runs::default();
        let mut next = 0;
        for (first, pages) in taken {
            if first > next {
                self.runs.give(next, first - next);
            }
            next = first + pages;
        }
        if next < self.committed_pages {
            self.runs.give(next, self.committed_pages - next);
        }
        self.aside.clear();
        self.set_aside(0, self.committed_pages);
        pass(FailPoint::PinsAdopted);
        for number in alive {
            if self.slabs[number as usize].used() == 0 {
                self.drop_slab(map, number);
            }
        }
    }

    /// False for a place of `slabs` that waits for its next use.
    pub(super) fn is_alive(&self, number: u32) -> bool {
        let first = self.slabs[number as usize].first_page as usize;
        self.slab_of_page.get(first) == Some(&(number + 1))
    }
}
