//! Learning what is free in a heap that a former owner left.
//!
//! Only a walk of the index tells entries from garbage, and it takes long (about 35 ns a key). So the owner serves at once and walks in
//! slices. Until it is through, nothing of the old heap is given away but what this owner itself has freed; new
//! entries go into fresh pages. Each old slab keeps a map of the places known to hold an entry: the walk adds what it meets, writing adds
//! what it takes, and freeing removes. So when the walk has passed every bucket, exactly the linked entries are in it.

use super::large::Large;
use super::slab::Slab;
use super::Heap;
use shm::failpoint::{pass, FailPoint};
use shm::layout::classes::{class_footprint, CLASSES};
use shm::layout::*;
use shm::memory::OwnerMap;

impl Heap {
    /// The heap of a region that somebody owned before; `used_bytes` is an estimate. None if its page table is damaged.
    pub fn unknown(map: &mut OwnerMap, used_bytes: u64) -> Option<Heap> {
        let mut heap = Heap::new(map);
        let (mut page, end) = (0, heap.pool.end);
        while page < end {
            let (first, mark) = (page, heap.pool.mark_of(map, page));
            if matches!(mark, NO_SLAB | HOLE | HOLE_CHANGING) {
                page = (first..end).find(|&other| heap.pool.mark_of(map, other) != mark).unwrap_or(end);
            } else {
                page += SLAB_PAGES;
            }
            match mark {
                NO_SLAB => {}
                HOLE => heap.pool.holes.give(first, page - first),
                // After an error the pages stay, and are free when the walk ends.
                HOLE_CHANGING => drop(heap.pool.punch(map, first..page)),
                _ if mark as usize > CLASSES || page > end => return None,
                _ => heap.slabs.add(Slab::unknown(first, mark as usize - 1)),
            }
        }
        heap.used_bytes = used_bytes;
        heap.unsure = true;
        Some(heap)
    }

    /// True if the offset lies in the committed heap.
    #[inline]
    pub fn contains(&self, offset: Offset) -> bool {
        offset.at() >= self.base && offset.at() < self.base + self.pool.end * PAGE_BYTES
    }

    /// The index (or a chain) points at this entry. `bytes` is asked only for what lies in no slab.
    #[inline]
    pub fn see(&mut self, offset: Offset, bytes: impl FnOnce() -> u64) {
        let at = offset.at() - self.base;
        match self.slabs.at(at / PAGE_BYTES) {
            Some(number) => self.slabs.see(number, at),
            None => {
                let (first, pages) = self.pages_of(offset, bytes());
                self.large.insert(first, Large { pages, offset });
            }
        }
    }

    /// An entry that a former owner wrote and this one links.
    pub fn adopt(&mut self, offset: Offset, bytes: u64) {
        if bytes > MAX_SLAB_ENTRY_BYTES {
            // Under another name it may just have been deleted.
            let (first, pages) = self.pages_of(offset, bytes);
            self.free_aside();
            for page in first..first + pages {
                self.pool.free.claim(page, 1);
            }
            self.set_aside(0, self.pool.end);
        }
        self.see(offset, || bytes);
        self.used_bytes += self.taken(offset, bytes);
    }

    /// Every linked entry has been seen: the rest is free, unless it is viewed.
    pub fn become_sure(&mut self, map: &mut OwnerMap) {
        if !std::mem::take(&mut self.unsure) {
            return;
        }
        let alive: Vec<u32> = self.slabs.alive().collect();
        let mut used: Vec<_> = self.large.iter().map(|(&first, large)| first..first + large.pages).collect();
        self.used_bytes = self.large.values().map(|large| large.pages * PAGE_BYTES).sum();
        for &number in &alive {
            self.slabs.change(number, Slab::become_known);
            let slab = &self.slabs[number];
            used.push(slab.pages());
            self.used_bytes += slab.used() * class_footprint(slab.class);
        }
        self.pool.free_all_but(used);
        self.aside.clear();
        self.set_aside(0, self.pool.end);
        pass(FailPoint::PinsAdopted);
        for number in alive {
            if self.slabs[number].used() == 0 {
                self.drop_slab(map, number);
            }
        }
    }
}
