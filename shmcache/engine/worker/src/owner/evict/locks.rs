//! Keys that are probably held locks, which every policy evicts last.
//!
//! A lock is written once and then idle, like a key that is never used again. So the write that takes or renews it
//! gets a lock stamp (`clock.rs`). Stamps travel with their entries, so the next owner, a replica and the target of a
//! slot move all recognize the lock, and no format has to change.
//!
//! Only the locks in a private, bounded table are protected: ordinary data that is written with NX must neither fill
//! the memory nor slow eviction down.

use crate::index::Found;
use crate::owner::{Entry, Owner};
use shm::clock::{is_lock_stamp, lock_stamp};
use shm::layout::*;
use std::collections::BTreeSet;

/// Key and value of a lock together.
const LOCK_BYTES_MAX: u64 = 1024;
/// The table has one place for so many bytes of the memory limit, up to `LOCKS_MAX`.
const LIMIT_BYTES_PER_LOCK: u64 = 8 << 10;
const LOCKS_MAX: u64 = 1 << 16;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Lock {
    /// The deadline, unix ms. Locks without one come after all others, the oldest last.
    end: u64,
    stamp: u64,
}

#[derive(Default)]
pub struct Locks {
    table: BTreeSet<Lock>,
    /// The write under way takes or renews a lock.
    is_writing: bool,
}

impl Locks {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    pub fn len(&self) -> u64 {
        self.table.len() as u64
    }

    pub fn clear(&mut self) {
        self.table.clear();
    }

    /// A full table forgets an expired lock, else the one that ends last: locks have shorter TTLs than cached values.
    fn insert(&mut self, lock: Lock, limit_bytes: u64, now_ms: u64) {
        self.table.insert(lock);
        while self.table.len() as u64 > (limit_bytes / LIMIT_BYTES_PER_LOCK).clamp(1, LOCKS_MAX) {
            match self.table.first() {
                Some(first) if first.end <= now_ms => self.table.pop_first(),
                _ => self.table.pop_last(),
            };
        }
    }
}

impl Owner {
    /// Run the write of one key. `is_lock`: it takes or renews a lock.
    #[inline]
    pub fn write_as_lock<T>(&mut self, is_lock: bool, write: impl FnOnce(&mut Owner) -> T) -> T {
        self.evictor.locks.is_writing = is_lock;
        let result = write(self);
        self.evictor.locks.is_writing = false;
        result
    }

    /// As `next_origin`, for the entry of the key that is being written.
    #[inline]
    pub(in crate::owner) fn next_entry_origin(&mut self) -> Origin {
        let mut origin = self.next_origin();
        if self.evictor.locks.is_writing {
            origin.stamp = lock_stamp(origin.stamp);
            self.note_stamp(origin.stamp);
        }
        origin
    }

    /// Whether the entry was written as a lock.
    #[inline]
    pub fn is_lock(&self, entry: &Entry) -> bool {
        self.lock_at(entry.offset).is_some()
    }

    #[inline]
    fn lock_at(&self, offset: Offset) -> Option<Lock> {
        let stamp = self.map.stamp(offset);
        if !is_lock_stamp(stamp) {
            return None;
        }
        let meta = self.map.meta(offset);
        if meta.kind_code() != Kind::String as u8 || meta.key_bytes() + meta.value_bytes() > LOCK_BYTES_MAX {
            return None;
        }
        let end = match self.map.deadline(offset, meta) {
            0 => u64::MAX - stamp,
            deadline => deadline,
        };
        Some(Lock { end, stamp })
    }

    /// This entry is in the index, with its final stamp and deadline.
    #[inline]
    pub(in crate::owner) fn note_lock(&mut self, offset: Offset) {
        if let Some(lock) = self.lock_at(offset) {
            // A shard that has lent its free memory can get many locks before the memory is back.
            let limit_bytes = self.memory_bytes().max(self.share_bytes());
            self.evictor.locks.insert(lock, limit_bytes, self.now_ms);
        }
    }

    /// This entry is about to be freed, or to get another stamp.
    #[inline]
    pub(in crate::owner) fn forget_lock(&mut self, offset: Offset) {
        if !self.evictor.locks.is_empty()
            && let Some(lock) = self.lock_at(offset)
        {
            self.evictor.locks.table.remove(&lock);
        }
    }

    pub(super) fn is_held_lock(&self, found: &Found) -> bool {
        let lock = self.lock_at(found.offset);
        lock.is_some_and(|lock| lock.end > self.now_ms && self.evictor.locks.table.contains(&lock))
    }
}
