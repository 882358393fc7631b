//! Which pages of marks no overflow bucket needs any more. These are the system's pages. One covers at least eight heap pages,
//! so neighbouring slabs may share it.

use shm::hints::heap_mark_pages;
use std::collections::btree_map::{BTreeMap, Entry};
use std::collections::BTreeSet;
use std::ops::Range;

/// Pages of marks are numbered from that of the heap's first page.
pub struct IdleMarks {
    page_bytes: u64,
    /// Page -> slabs of overflow buckets that need it.
    users: BTreeMap<u64, u8>,
    /// Needed pages that may have no memory yet.
    pub uncommitted: BTreeSet<u64>,
    idle: BTreeSet<u64>,
    /// Idle since before the grace period began.
    leaving: BTreeSet<u64>,
}

impl Default for IdleMarks {
    fn default() -> IdleMarks {
        IdleMarks {
            page_bytes: shm::system::page_bytes(),
            users: BTreeMap::new(),
            uncommitted: BTreeSet::new(),
            idle: BTreeSet::new(),
            leaving: BTreeSet::new(),
        }
    }
}

impl IdleMarks {
    pub(super) fn add_slab(&mut self, heap_pages: Range<u64>) {
        for page in heap_mark_pages(heap_pages) {
            *self.users.entry(page).or_default() += 1;
            self.uncommitted.insert(page);
            self.idle.remove(&page);
            self.leaving.remove(&page);
        }
    }

    pub(super) fn remove_slab(&mut self, heap_pages: Range<u64>) {
        for page in heap_mark_pages(heap_pages) {
            if let Entry::Occupied(mut users) = self.users.entry(page) {
                *users.get_mut() -= 1;
                if *users.get() == 0 {
                    users.remove();
                    self.uncommitted.remove(&page);
                    self.idle.insert(page);
                }
            }
        }
    }

    pub(super) fn remove_all_slabs(&mut self) {
        self.uncommitted.clear();
        self.idle.extend(std::mem::take(&mut self.users).into_keys());
    }

    /// A former owner took memory for this page.
    pub fn note(&mut self, page: u64) {
        if !self.users.contains_key(&page) {
            self.idle.insert(page);
        }
    }

    pub fn bytes(&self) -> u64 {
        (self.idle.len() + self.leaving.len()) as u64 * self.page_bytes
    }

    /// Bytes of the pages that are not idle.
    pub fn needed_bytes(&self) -> u64 {
        self.users.len() as u64 * self.page_bytes
    }

    pub fn begin_leaving(&mut self) {
        self.leaving.append(&mut self.idle);
    }

    /// The next page to give back, once the grace period has passed.
    pub fn next_leaving(&mut self) -> Option<u64> {
        self.leaving.pop_first()
    }
}
