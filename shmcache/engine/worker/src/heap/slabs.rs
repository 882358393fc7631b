//! All slabs. Each class lists those with free places by how empty they are: new entries go into the fullest and compaction
//! empties the emptiest, both in constant time.

use super::marks::IdleMarks;
use super::slab::{Slab, LISTS, NOT_LISTED};
use shm::layout::classes::{class_places, is_bucket_class, CLASSES, ENTRY_CLASSES};
use shm::layout::{PAGE_BYTES, SLAB_PAGES};

#[derive(Default)]
struct Lists {
    /// Slab numbers, from the fullest list to the emptiest.
    numbers: [Vec<u32>; LISTS],
    /// A bit for each list that has a slab.
    filled: u8,
}

pub struct Slabs {
    all: Vec<Slab>,
    /// Numbers in `all` that no slab has.
    unused: Vec<u32>,
    /// Page -> slab number plus one. Pages behind its end have no slab.
    of_page: Vec<u32>,
    lists: Vec<Lists>,
    /// By class, of the listed slabs.
    free_places: [u64; CLASSES],
    pub idle_marks: IdleMarks,
}

impl Default for Slabs {
    fn default() -> Slabs {
        Slabs {
            all: Vec::new(),
            unused: Vec::new(),
            of_page: Vec::new(),
            lists: (0..CLASSES).map(|_| Lists::default()).collect(),
            free_places: [0; CLASSES],
            idle_marks: IdleMarks::default(),
        }
    }
}

impl std::ops::Index<u32> for Slabs {
    type Output = Slab;

    #[inline]
    fn index(&self, number: u32) -> &Slab {
        &self.all[number as usize]
    }
}

impl Slabs {
    /// The number of the slab that has this page.
    #[inline]
    pub fn at(&self, page: u64) -> Option<u32> {
        self.of_page.get(page as usize)?.checked_sub(1)
    }

    /// All slabs have numbers below this.
    pub fn numbers(&self) -> u32 {
        self.all.len() as u32
    }

    pub fn is_alive(&self, number: u32) -> bool {
        self.at(self[number].first_page) == Some(number)
    }

    pub fn alive(&self) -> impl Iterator<Item = u32> + '_ {
        (0..self.numbers()).filter(|&number| self.is_alive(number))
    }

    #[inline]
    pub fn free_places(&self, class: usize) -> u64 {
        self.free_places[class]
    }

    /// How many slabs compaction can empty.
    pub fn spare(&self) -> u64 {
        let spare = (0..CLASSES).filter(|&class| self.has_spare(class));
        spare.map(|class| self.free_places[class] / class_places(class)).sum()
    }

    fn has_spare(&self, class: usize) -> bool {
        self.free_places[class] >= class_places(class)
    }

    /// One of the emptiest slabs whose entries fit into the others of its class.
    pub fn sparsest(&self, with_buckets: bool) -> Option<u32> {
        let classes = (0..if with_buckets { CLASSES } else { ENTRY_CLASSES }).filter(|&class| self.has_spare(class));
        let lists = classes.map(|class| &self.lists[class]).max_by_key(|lists| lists.filled)?;
        lists.numbers[lists.filled.ilog2() as usize].first().copied()
    }

    /// Take a place of one of the fullest slabs. Returns its byte position in the heap.
    #[inline]
    pub fn take(&mut self, class: usize) -> Option<u64> {
        let lists = &self.lists[class];
        let number = *lists.numbers.get(lists.filled.trailing_zeros() as usize)?.last()?;
        let slab = &mut self.all[number as usize];
        let at = slab.take();
        self.free_places[class] -= 1;
        if slab.list != slab.due_list() {
            self.change(number, |_| ());
        }
        Some(at)
    }

    /// Give a place back. Returns the number of its slab.
    #[inline]
    pub fn give(&mut self, heap_at: u64) -> u32 {
        let number = self.of_page[(heap_at / PAGE_BYTES) as usize] - 1;
        let slab = &mut self.all[number as usize];
        slab.give(heap_at);
        self.free_places[slab.class] += u64::from(slab.list != NOT_LISTED);
        if slab.list != slab.due_list() {
            self.change(number, |_| ());
        }
        number
    }

    /// As `Slab::see`.
    #[inline]
    pub fn see(&mut self, number: u32, heap_at: u64) {
        self.all[number as usize].see(heap_at);
    }

    /// Change a slab, and put it at the end of the list where it then belongs.
    pub fn change(&mut self, number: u32, change: impl FnOnce(&mut Slab)) {
        let Slab {
            class, list, listed_at, ..
        } = self[number];
        let lists = &mut self.lists[class];
        if list != NOT_LISTED {
            let numbers = &mut lists.numbers[list as usize];
            numbers.swap_remove(listed_at as usize);
            if let Some(&moved) = numbers.get(listed_at as usize) {
                self.all[moved as usize].listed_at = listed_at;
            }
            lists.filled &= !(u8::from(numbers.is_empty()) << list);
            self.free_places[class] -= self.all[number as usize].free();
        }
        let slab = &mut self.all[number as usize];
        change(slab);
        slab.list = slab.due_list();
        if slab.list != NOT_LISTED {
            let numbers = &mut lists.numbers[slab.list as usize];
            slab.listed_at = numbers.len() as u32;
            numbers.push(number);
            lists.filled |= 1 << slab.list;
            self.free_places[class] += slab.free();
        }
    }

    pub fn add(&mut self, slab: Slab) {
        let number = self.unused.pop().unwrap_or(self.numbers());
        let pages = slab.pages();
        if is_bucket_class(slab.class) {
            self.idle_marks.add_slab(pages.clone());
        }
        self.of_page.resize(self.of_page.len().max(pages.end as usize), 0);
        self.of_page[pages.start as usize..pages.end as usize].fill(number + 1);
        match self.all.get_mut(number as usize) {
            Some(unused) => *unused = slab,
            None => self.all.push(slab),
        }
        self.change(number, |_| ());
    }

    pub fn remove(&mut self, number: u32) {
        self.change(number, Slab::discard);
        let pages = self[number].pages();
        self.of_page[pages.start as usize..pages.end as usize].fill(0);
        self.unused.push(number);
        if is_bucket_class(self[number].class) {
            self.idle_marks.remove_slab(pages);
        }
    }

    /// Pages of all slabs. An error names a contradiction.
    pub fn verify(&self) -> Result<u64, String> {
        let mut free_places = [0; CLASSES];
        for number in self.alive() {
            let slab = &self[number];
            let listed = self.lists[slab.class].numbers.get(slab.list as usize);
            if slab.list != slab.due_list() || listed.is_some_and(|listed| listed.get(slab.listed_at as usize) != Some(&number)) {
                return Err(format!(
                    "slab {number} has {} free places and is in list {}",
                    slab.free(),
                    slab.list
                ));
            }
            free_places[slab.class] += listed.map_or(0, |_| slab.free());
        }
        if free_places != self.free_places {
            return Err("the counts of free places differ from the slabs".into());
        }
        let pages = self.alive().count() as u64 * SLAB_PAGES;
        match self.of_page.iter().filter(|&&number| number != 0).count() as u64 {
            mapped if mapped == pages => Ok(pages),
            mapped => Err(format!("slabs take {pages} pages by count, {mapped} by the page map")),
        }
    }
}
