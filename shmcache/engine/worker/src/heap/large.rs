//! Entries above 16 KiB, each in a run of pages of its own.

use super::{Full, Heap};
use shm::failpoint::{pass, FailPoint};
use shm::layout::classes::{class_bytes, class_of, entry_footprint};
use shm::layout::*;
use shm::memory::OwnerMap;

#[derive(Clone, Copy)]
pub(super) struct Large {
    pub pages: u64,
    pub offset: Offset,
}

impl Heap {
    pub(super) fn allocate_run(&mut self, map: &mut OwnerMap, bytes: u64, taken_max: u64) -> Result<Offset, Full> {
        let pages = bytes.div_ceil(PAGE_BYTES);
        let first = self.take_pages(map, pages, taken_max)?;
        self.used_bytes += pages * PAGE_BYTES;
        // It ends where its pages do: the room before it is for a longer name, or a deadline.
        let offset = Offset(self.base + (first + pages) * PAGE_BYTES - bytes);
        self.large.insert(first, Large { pages, offset });
        Ok(offset)
    }

    pub(super) fn free_run(&mut self, offset: Offset, bytes: u64) {
        let (first, pages) = self.pages_of(offset, bytes);
        self.used_bytes = self.used_bytes.saturating_sub(pages * PAGE_BYTES);
        self.large.remove(&first);
        pass(FailPoint::RunUnlinked);
        self.pool.free.give(first, pages);
        self.set_aside(first, pages);
    }

    pub(super) fn large_pages(&self, offset: Offset) -> u64 {
        let first = (offset.at() - self.base) / PAGE_BYTES;
        self.large.get(&first).map_or(0, |large| large.pages)
    }

    /// Where the pages of a large entry begin, and how many there are. A string that grows has more than it needs (`owner/patch.rs`).
    pub(super) fn pages_of(&self, offset: Offset, bytes: u64) -> (u64, u64) {
        let (first, within) = ((offset.at() - self.base) / PAGE_BYTES, (offset.at() - self.base) % PAGE_BYTES);
        let known = self.large.get(&first).filter(|large| large.offset == offset);
        (
            first,
            known.map_or((within + bytes).div_ceil(PAGE_BYTES), |large| large.pages),
        )
    }

    /// What an entry of `bytes` takes here.
    pub fn taken(&self, offset: Offset, bytes: u64) -> u64 {
        if bytes <= MAX_SLAB_ENTRY_BYTES {
            entry_footprint(bytes)
        } else {
            self.pages_of(offset, bytes).1 * PAGE_BYTES
        }
    }

    /// True if an entry of `bytes` may have `wanted` where it is.
    pub fn fits(&self, offset: Offset, bytes: u64, wanted: u64) -> bool {
        if bytes.max(wanted) <= MAX_SLAB_ENTRY_BYTES {
            return class_of(bytes) == class_of(wanted);
        }
        wanted <= self.room_of(offset, bytes)
    }

    /// The size to which an entry can grow where it is.
    pub fn room_of(&self, offset: Offset, bytes: u64) -> u64 {
        if bytes <= MAX_SLAB_ENTRY_BYTES {
            return class_bytes(class_of(bytes));
        }
        let (first, pages) = self.pages_of(offset, bytes);
        self.base + (first + pages) * PAGE_BYTES - offset.at()
    }

    /// Whether a large entry can begin at `to` and have `to_bytes`, while its end stays where it is.
    pub fn can_reshape(&self, from: Offset, from_bytes: u64, to: Offset, to_bytes: u64) -> bool {
        if to.0 < self.base || to_bytes <= MAX_SLAB_ENTRY_BYTES {
            return false;
        }
        let ((old, _), new) = (self.pages_of(from, from_bytes), (to.0 - self.base) / PAGE_BYTES);
        new >= old || self.pool.free.are_free(new, old - new)
    }

    /// Do that.
    pub fn reshape(&mut self, from: Offset, from_bytes: u64, to: Offset) {
        let ((old, old_pages), new) = (self.pages_of(from, from_bytes), (to.0 - self.base) / PAGE_BYTES);
        let new_pages = old + old_pages - new;
        if new < old {
            self.pool.free.claim(new, old - new);
        } else if new > old {
            self.pool.free.give(old, new - old);
        }
        self.large.remove(&old);
        self.large.insert(
            new,
            Large {
                pages: new_pages,
                offset: to,
            },
        );
        self.used_bytes = (self.used_bytes + new_pages * PAGE_BYTES).saturating_sub(old_pages * PAGE_BYTES);
    }
}
