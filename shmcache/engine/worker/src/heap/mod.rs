//! The heap: slabs of equal places for entries up to 16 KiB, page runs for larger ones, all from one array of pages.
//!
//! What lies in shared memory is only the page table: which class a slab has, and which pages are holes. Free places and runs are
//! the owner's private knowledge, rebuilt from the index after a restart, in slices: see `rebuild.rs`.

mod emptying;
mod huge_pages;
mod large;
mod marks;
mod pool;
mod rebuild;
mod runs;
mod slab;
mod slabs;
mod stretch;
mod views;

use shm::failpoint::{pass, FailPoint};
use shm::layout::classes::*;
use shm::layout::*;
use shm::memory::OwnerMap;
use shm::pins::table::Table;
pub use emptying::Emptying;
use large::Large;
use marks::IdleMarks;
use pool::Pool;
use slab::Slab;
use slabs::Slabs;
use std::collections::BTreeMap;
pub use stretch::Wanted;

/// Why memory cannot be had.
#[derive(Debug, PartialEq, Eq, Clone, Copy)]
pub enum Full {
    /// The configured limit of pages is reached: evicting or compacting may help.
    Limit,
    /// The system has no more (tmpfs or cgroup full).
    System,
}

/// The pages between two places of the heap that hold no overflow buckets, as places and sizes: those lead to entries elsewhere.
pub fn entry_pages(map: &OwnerMap, from: u64, to: u64) -> Vec<(u64, u64)> {
    let (base, table) = (map.load(header::HEAP_BASE), map.load(header::PAGE_TABLE_BASE));
    let page_of = |at: u64| at.clamp(base, map.load(header::HEAP_COMMITTED)).saturating_sub(base) / PAGE_BYTES;
    let (mut start, end) = (page_of(from), page_of(to));
    let mut found = Vec::new();
    let mut give = |first: u64, last: u64| {
        if first < last {
            found.push((base + first * PAGE_BYTES, (last - first) * PAGE_BYTES));
        }
    };
    let mut page = 0;
    while page < end {
        let mark = map.byte(table + page);
        let is_slab = !matches!(mark, NO_SLAB | HOLE | HOLE_CHANGING);
        if is_slab && is_bucket_class(mark as usize - 1) {
            give(start, page);
            start = start.max(page + SLAB_PAGES);
        }
        page += if is_slab { SLAB_PAGES } else { 1 };
    }
    give(start, end);
    found
}

/// A split of the index adds no more overflow buckets than this: it frees about as many as it takes.
const SPLIT_BUCKETS_MAX: u64 = 8;
const BUCKET_CLUSTER_SLABS: u64 = (1 << 20) / SLAB_BYTES;

pub struct Heap {
    base: u64,
    /// The heap never takes more pages than this.
    pub page_limit: u64,
    /// The pages that it should take at most (`owner/budget/release.rs`). Beyond them it takes only what one allocation needs.
    pub page_bound: u64,
    pub pool: Pool,
    slabs: Slabs,
    used_bytes: u64,
    /// By their first page.
    large: BTreeMap<u64, Large>,
    /// The index has not been walked since an attach: there may be more large entries than are known.
    unsure: bool,
    pub pins: Option<Table>,
    /// Runs that only views still need: first page -> pages.
    aside: BTreeMap<u64, u64>,
    /// What housekeeping is emptying.
    pub emptying: Option<Emptying>,
    /// Where the next search for pages to empty begins.
    hand: u64,
    /// Free overflow buckets that a group's commit may yet need.
    pub reserved_buckets: u64,
    /// New slabs and runs will be filled at once, so one system call faults in all of their pages.
    pub prefaults: bool,
}

impl Heap {
    pub fn new(map: &OwnerMap) -> Heap {
        Heap {
            base: map.load(header::HEAP_BASE),
            page_limit: u64::MAX,
            page_bound: u64::MAX,
            pool: Pool::new(map),
            slabs: Slabs::default(),
            used_bytes: 0,
            large: BTreeMap::new(),
            unsure: false,
            reserved_buckets: 0,
            prefaults: false,
            pins: None,
            aside: BTreeMap::new(),
            emptying: None,
            hand: 0,
        }
    }

    /// Bytes of places and pages that entries and overflow buckets take.
    pub fn used_bytes(&self) -> u64 {
        self.used_bytes
    }

    /// Bytes of the pages that have memory.
    pub fn committed_bytes(&self) -> u64 {
        self.pool.taken_pages() * PAGE_BYTES
    }

    pub fn free_page_bytes(&self) -> u64 {
        let held = self.emptying.as_ref().map_or(0, Emptying::free_pages);
        (self.pool.free.pages() + self.pool.retired_pages() + held) * PAGE_BYTES
    }

    /// Pages that are free, or that compaction can make free.
    pub fn spare_pages(&self) -> u64 {
        self.pool.free.pages() + self.slabs.spare() * SLAB_PAGES + self.emptying.as_ref().map_or(0, Emptying::pages)
    }

    /// Pages that may be taken from the system before the heap has `taken_max`.
    pub fn room(&self, taken_max: u64) -> u64 {
        self.pool.room(taken_max.min(self.page_limit))
    }

    pub fn idle_marks(&self) -> &IdleMarks {
        &self.slabs.idle_marks
    }

    pub fn idle_marks_mut(&mut self) -> &mut IdleMarks {
        &mut self.slabs.idle_marks
    }

    /// Memory for an entry of `bytes`, its content undefined.
    #[inline]
    pub fn allocate(&mut self, map: &mut OwnerMap, bytes: u64) -> Result<Offset, Full> {
        self.allocate_within(map, bytes, u64::MAX)
    }

    /// As `allocate`, but new memory is taken only up to `taken_max` pages in all.
    #[inline]
    pub fn allocate_within(&mut self, map: &mut OwnerMap, bytes: u64, taken_max: u64) -> Result<Offset, Full> {
        if bytes <= MAX_SLAB_ENTRY_BYTES {
            self.allocate_place(map, class_of(bytes), taken_max)
        } else {
            self.allocate_run(map, bytes, taken_max)
        }
    }

    pub fn allocate_bucket(&mut self, map: &mut OwnerMap, bytes: u64) -> Result<Offset, Full> {
        self.allocate_place(map, bucket_class(bytes), u64::MAX)
    }

    /// Have a free overflow bucket for each of `count` new keys, and some more for splits of the index.
    pub fn reserve_buckets(&mut self, map: &mut OwnerMap, count: u64) -> Result<(), Full> {
        self.reserve_places(map, bucket_class(map.overflow_bytes()), count + 2 * SPLIT_BUCKETS_MAX, u64::MAX)
    }

    /// Whether a split of the index leaves the reserved overflow buckets alone.
    #[inline]
    pub fn has_buckets_for_split(&self, map: &OwnerMap) -> bool {
        self.reserved_buckets == 0 || self.slabs.free_places(bucket_class(map.overflow_bytes())) >= self.reserved_buckets + SPLIT_BUCKETS_MAX
    }

    /// Have so many free places of a class.
    #[inline]
    pub fn reserve_places(&mut self, map: &mut OwnerMap, class: usize, places: u64, taken_max: u64) -> Result<(), Full> {
        while self.slabs.free_places(class) < places {
            self.new_slab(map, class, taken_max)?;
        }
        Ok(())
    }

    #[inline]
    fn allocate_place(&mut self, map: &mut OwnerMap, class: usize, taken_max: u64) -> Result<Offset, Full> {
        self.reserve_places(map, class, 1, taken_max)?;
        let at = self.slabs.take(class).expect("a place was reserved");
        self.used_bytes += class_footprint(class);
        Ok(Offset(self.base + at))
    }

    /// Take back the memory of an entry of `bytes`.
    #[inline]
    pub fn free(&mut self, map: &mut OwnerMap, offset: Offset, bytes: u64) {
        if bytes <= MAX_SLAB_ENTRY_BYTES {
            self.free_place(map, offset);
        } else {
            self.free_run(offset, bytes);
        }
    }

    /// The size of the slab place at `offset`, without touching it; None for a large entry.
    #[inline]
    pub fn place_bytes(&self, offset: Offset) -> Option<u64> {
        let number = self.slabs.at((offset.at() - self.base) / PAGE_BYTES)?;
        Some(class_bytes(self.slabs[number].class))
    }

    /// Load what freeing this entry will read. A loop over several entries overlaps their cache misses.
    #[inline]
    pub fn prefetch_place(&self, offset: Offset) {
        let at = offset.at() - self.base;
        if let Some(number) = self.slabs.at(at / PAGE_BYTES) {
            std::hint::black_box(self.slabs[number].word_of(at));
        }
    }

    /// All slabs have numbers below this.
    pub fn slab_numbers(&self) -> u64 {
        self.slabs.numbers().into()
    }

    /// Where the slab of this number begins, if it holds overflow buckets. A large group reserves many that stay empty.
    pub fn bucket_slab(&self, number: u64) -> Option<Offset> {
        let slab = &self.slabs[number as u32];
        (is_bucket_class(slab.class) && self.slabs.is_alive(number as u32) && slab.used() > 0).then(|| Offset(self.base + slab.first_page * PAGE_BYTES))
    }

    pub fn free_bucket(&mut self, map: &mut OwnerMap, offset: Offset) {
        self.free_place(map, offset);
    }

    #[inline]
    fn free_place(&mut self, map: &mut OwnerMap, offset: Offset) {
        let number = self.slabs.give(offset.at() - self.base);
        let slab = &self.slabs[number];
        // Saturating: until the index has been walked after an attach this is an estimate.
        self.used_bytes = self.used_bytes.saturating_sub(class_footprint(slab.class));
        // The last slab with free places stays: a class that swings about zero would take and give pages for ever.
        let reserved = || if is_bucket_class(slab.class) { self.reserved_buckets } else { 0 };
        if slab.used() == 0 && !slab.is_held && self.slabs.free_places(slab.class) > slab.free() + reserved() {
            self.drop_slab(map, number);
        }
    }

    #[inline(never)]
    fn new_slab(&mut self, map: &mut OwnerMap, class: usize, taken_max: u64) -> Result<(), Full> {
        self.add_slab(map, class, taken_max)?;
        // A reader needs a page table for the marks of each 16 MB that have an overflow bucket. So a growing heap clusters them.
        if is_bucket_class(class) && self.pool.prepared.pages() > 0 {
            let slabs = self.idle_marks().needed_bytes() * WORD / SLAB_BYTES;
            let _ = (0..(slabs / 2).min(BUCKET_CLUSTER_SLABS)).try_for_each(|_| self.add_slab(map, class, taken_max.min(self.page_bound)));
        }
        Ok(())
    }

    fn add_slab(&mut self, map: &mut OwnerMap, class: usize, taken_max: u64) -> Result<(), Full> {
        let first = self.take_pages(map, SLAB_PAGES, taken_max)?;
        self.pool.mark(map, first..first + 1, class as u8 + 1);
        pass(FailPoint::SlabMarked);
        self.slabs.add(Slab::new(first, class));
        Ok(())
    }

    fn drop_slab(&mut self, map: &mut OwnerMap, number: u32) {
        let first = self.slabs[number].first_page;
        // The mark goes before the pages can serve anything else.
        self.pool.mark(map, first..first + 1, NO_SLAB);
        pass(FailPoint::SlabDropped);
        self.slabs.remove(number);
        self.pool.free.give(first, SLAB_PAGES);
    }

    fn take_pages(&mut self, map: &mut OwnerMap, pages: u64, taken_max: u64) -> Result<u64, Full> {
        let first = self.pool.take(map, pages, taken_max.min(self.page_limit), self.page_bound)?;
        if self.prefaults {
            map.populate(self.base + first * PAGE_BYTES, pages * PAGE_BYTES);
        }
        Ok(first)
    }

    /// Forget every entry and overflow bucket: all pages with memory are free, except for viewed ones.
    pub fn clear(&mut self, map: &mut OwnerMap) {
        let old = std::mem::take(&mut self.slabs);
        for first in old.alive().map(|number| old[number].first_page) {
            self.pool.mark(map, first..first + 1, NO_SLAB);
        }
        self.slabs.idle_marks = old.idle_marks;
        self.slabs.idle_marks.remove_all_slabs();
        (self.large, self.aside, self.emptying, self.used_bytes, self.unsure) = Default::default();
        self.pool.free_all_but(Vec::new());
        self.set_aside(0, self.pool.end);
    }

    /// Check the accounts; an error names the contradiction.
    pub fn verify(&self) -> Result<(), String> {
        let slab_bytes = self.slabs.verify()? * PAGE_BYTES;
        let large = self.large.values().map(|large| large.pages).sum::<u64>() * PAGE_BYTES + self.aside_bytes();
        let (taken, free) = (self.committed_bytes(), self.free_page_bytes());
        if slab_bytes + free + large != taken {
            return Err(format!("{taken} bytes of pages: {slab_bytes} in slabs, {free} free, {large} of large entries"));
        }
        let slabs = self.slabs.alive().map(|number| &self.slabs[number]);
        let used: u64 = slabs.map(|slab| slab.used() * class_footprint(slab.class)).sum();
        if used + large != self.used_bytes {
            return Err(format!("used bytes: {used} in slabs + {large} large, {} by count", self.used_bytes));
        }
        Ok(())
    }
}
