//! A slab: sixteen pages of equal places and the owner's private map of the free ones.

use shm::layout::classes::{class_bytes, class_footprint, class_places};
use shm::layout::{PAGE_BYTES, SLAB_BYTES, SLAB_PAGES};
use std::ops::Range;

pub struct Slab {
    pub first_page: u64,
    pub class: usize,
    /// Which of its class' lists it is in (`slabs.rs`), and where.
    pub list: u8,
    pub listed_at: u32,
    /// It is being emptied, and gets no new entries.
    pub is_held: bool,
    /// One of its entries could not be moved. Until it loses one, compaction tries other slabs first.
    pub is_stuck: bool,
    free: u32,
    /// Bit set = place free.
    map: Box<[u64]>,
    /// No free place lies in a word before this one.
    hint: u32,
    /// While a rebuild is under way, in a slab that is older than it: bit set = an entry is known to be there. What is neither here nor free
    /// may be an entry or garbage.
    seen: Option<Box<[u64]>>,
}

pub const LISTS: usize = 8;
pub const NOT_LISTED: u8 = u8::MAX;

impl Slab {
    pub fn new(first_page: u64, class: usize) -> Slab {
        let places = class_places(class) as usize;
        let mut map = vec![!0u64; places.div_ceil(64)].into_boxed_slice();
        if !places.is_multiple_of(64) {
            *map.last_mut().expect("a slab has places") = (1 << (places % 64)) - 1;
        }
        Slab {
            first_page,
            class,
            list: NOT_LISTED,
            listed_at: 0,
            is_held: false,
            is_stuck: false,
            free: places as u32,
            map,
            hint: 0,
            seen: None,
        }
    }

    /// A slab of a former owner: nothing in it may be given away before the index has been walked.
    pub fn unknown(first_page: u64, class: usize) -> Slab {
        let words = class_places(class).div_ceil(64) as usize;
        let nothing = || vec![0u64; words].into_boxed_slice();
        Slab {
            free: 0,
            map: nothing(),
            seen: Some(nothing()),
            ..Slab::new(first_page, class)
        }
    }

    /// The index has been walked: what was not seen is free.
    pub fn become_known(&mut self) {
        let Some(seen) = self.seen.take() else { return };
        *self = Slab::new(self.first_page, self.class);
        for (free, seen) in self.map.iter_mut().zip(seen) {
            *free &= !seen;
        }
        self.free = self.map.iter().map(|word| word.count_ones()).sum();
    }

    /// Its pages are free again.
    pub fn discard(&mut self) {
        (self.free, self.map, self.seen) = Default::default();
    }

    pub fn pages(&self) -> Range<u64> {
        self.first_page..self.first_page + SLAB_PAGES
    }

    /// The list where it belongs: how many eighths of it are free.
    #[inline]
    pub fn due_list(&self) -> u8 {
        match () {
            _ if self.free == 0 || self.is_held => NOT_LISTED,
            _ if self.is_stuck => 0,
            _ => ((self.free() * class_footprint(self.class) - 1) * LISTS as u64 / SLAB_BYTES) as u8,
        }
    }

    #[inline]
    pub fn free(&self) -> u64 {
        self.free as u64
    }

    #[inline]
    pub fn used(&self) -> u64 {
        class_places(self.class) - self.free()
    }

    /// Byte position in the heap of a place.
    pub fn place_at(&self, place: u64) -> u64 {
        self.first_page * PAGE_BYTES + place * class_bytes(self.class)
    }

    fn place_of(&self, heap_at: u64) -> u64 {
        let distance = heap_at - self.first_page * PAGE_BYTES;
        debug_assert!(distance.is_multiple_of(class_bytes(self.class)));
        distance / class_bytes(self.class)
    }

    /// Take a free place; the slab must have one. Returns its byte position in the heap.
    #[inline]
    pub fn take(&mut self) -> u64 {
        let mut word = self.hint as usize;
        while self.map[word] == 0 {
            word += 1;
        }
        self.hint = word as u32;
        let bit = self.map[word].trailing_zeros() as u64;
        self.map[word] &= self.map[word] - 1;
        self.free -= 1;
        if let Some(seen) = &mut self.seen {
            seen[word] |= 1 << bit;
        }
        self.place_at(word as u64 * 64 + bit)
    }

    /// Give a place back.
    #[inline]
    pub fn give(&mut self, heap_at: u64) {
        let place = self.place_of(heap_at);
        let (word, bit) = ((place / 64) as usize, place % 64);
        assert!(self.map[word] >> bit & 1 == 0, "place given back twice");
        self.map[word] |= 1 << bit;
        self.hint = self.hint.min(word as u32);
        self.free += 1;
        self.is_stuck = false;
        if let Some(seen) = &mut self.seen {
            seen[word] &= !(1 << bit);
        }
    }

    /// The word of the map that has this place's bit, for a prefetch. The position may be stale: that of an entry of a former slab.
    #[inline]
    pub fn word_of(&self, heap_at: u64) -> u64 {
        let place = (heap_at - self.first_page * PAGE_BYTES) / class_bytes(self.class);
        self.map.get((place / 64) as usize).copied().unwrap_or(0)
    }

    /// The index points at this place.
    #[inline]
    pub fn see(&mut self, heap_at: u64) {
        let place = self.place_of(heap_at);
        if let Some(seen) = &mut self.seen {
            seen[(place / 64) as usize] |= 1 << (place % 64);
        }
    }

    /// Byte positions of the used places.
    pub fn used_places(&self) -> impl Iterator<Item = u64> + '_ {
        let words = (0..).zip(&self.map).filter(|&(_, &free)| free != u64::MAX);
        let places = words.flat_map(|(word, free)| (0..64).filter(move |bit| free >> bit & 1 == 0).map(move |bit| word * 64 + bit));
        places.take(self.used() as usize).map(|place| self.place_at(place))
    }
}
