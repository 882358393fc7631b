//! Credit: a write that replaces data may exceed the memory limit by the size of those data, until it has committed.
//!
//! An atomic write keeps the old entries until its group is published. Without credit, a full shard would refuse a value that fits
//! in place of its predecessor, or evict other keys for memory that is free a moment later.

use super::admission::Reserve;
use crate::owner::create::page_limit;
use crate::owner::Owner;
use protocol::Refused;
use shm::layout::classes::entry_footprint;
use shm::layout::{PAGE_BYTES, SLAB_BYTES};
use shm::system::free_bytes;
use std::os::fd::AsFd;

/// A command with more writes gets credit for each entry that it overwrites. Smaller ones save the lookups.
pub(in crate::owner) const MANY_WRITES: usize = 1000;
/// The entries of a write and its log records take at most so many times the size of its data.
const SPACE_FACTOR: u64 = 4;

#[derive(Clone, Copy, Default)]
pub(in crate::owner) struct Credit {
    pub(super) bytes: u64,
    /// If overwritten entries add to the credit: how many writes of the open group are counted.
    counted: Option<usize>,
    /// An allocation has failed because /dev/shm or the region is full.
    has_lacked_space: bool,
}

impl Owner {
    /// Run `work` with so much credit.
    pub(in crate::owner) fn with_credit<T>(&mut self, bytes: u64, work: impl FnOnce(&mut Owner) -> T) -> T {
        if bytes == 0 {
            return work(self);
        }
        let outer = self.budget.credit;
        self.set_credit(outer.bytes + bytes);
        let result = work(self);
        self.end_credit(outer);
        result
    }

    /// For a command of `MANY_WRITES`, whose growth was admitted. Returns the argument for `end_credit`.
    pub(in crate::owner) fn begin_long_write(&mut self) -> Credit {
        self.must_complete();
        let credit = Credit {
            counted: Some(0),
            ..Credit::default()
        };
        std::mem::replace(&mut self.budget.credit, credit)
    }

    pub(in crate::owner) fn end_credit(&mut self, outer: Credit) {
        self.set_credit(outer.bytes);
        self.budget.credit.counted = outer.counted;
    }

    fn set_credit(&mut self, bytes: u64) {
        self.budget.credit.bytes = bytes;
        self.heap.page_limit = self.page_limit();
    }

    /// The most pages that the heap may take.
    pub(super) fn page_limit(&self) -> u64 {
        match self.is_replica() {
            true => u64::MAX,
            false => page_limit(self.budget.admission.base_bytes + self.budget.credit.bytes),
        }
    }

    /// At the limit: add the entries that the open group has overwritten since the last call.
    pub(super) fn credit_overwritten(&mut self) {
        let (Some(counted), Some(group)) = (self.budget.credit.counted, &self.group) else {
            return;
        };
        let (overlay, mut bytes) = (&group.overlay, self.budget.credit.bytes);
        for (at, write) in overlay.writes.iter().enumerate().skip(counted) {
            let old = self.index.find(&self.map, write.hash, overlay.key(at));
            bytes += old.map_or(0, |old| entry_footprint(old.meta.entry_bytes()));
        }
        self.budget.credit.counted = Some(overlay.writes.len());
        self.set_credit(bytes);
    }

    /// A shard that credit has left beyond its reserve gets no more.
    pub(in crate::owner) fn is_within_reserve(&self) -> bool {
        self.used_bytes() <= self.limit_with(Reserve::All)
    }

    /// An entry of `bytes` was refused.
    pub(super) fn note_lack(&mut self, refused: Refused, bytes: u64) {
        self.budget.credit.has_lacked_space |= refused == Refused::NoSpace || !self.region_has_room(bytes + SLAB_BYTES);
    }

    pub(in crate::owner) fn has_lacked_space(&self) -> bool {
        self.budget.credit.has_lacked_space
    }

    fn region_has_room(&self, bytes: u64) -> bool {
        self.heap.pool.taken_pages() * PAGE_BYTES + bytes <= self.capacity_bytes() / 8 * 9
    }

    /// Whether /dev/shm and the region can hold a group with so many bytes of data, in addition to everything else.
    pub(in crate::owner) fn has_space_for_group(&self, bytes: u64) -> bool {
        let free = self.log.map().object().ok().and_then(|object| free_bytes(object.as_fd()));
        self.region_has_room(2 * bytes) && free.is_none_or(|free| free >= SPACE_FACTOR * bytes)
    }
}
