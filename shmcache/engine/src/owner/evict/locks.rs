//! Keys that are probably held locks, which every policy evicts last.
//!
//! A lock is written once and then idle, like a key that is never used again. So the owner remembers the small
//! strings that were set with NX, or renewed with IFEQ and a TTL, for as long as they keep their value. The table is
//! private and bounded: ordinary data that is written with NX must neither fill the memory nor slow eviction down.

use crate::index::Found;
use crate::layout::Kind;
use crate::owner::collections::IdHasher;
use crate::owner::{Entry, Owner};
use std::collections::{BTreeSet, HashMap};
use std::hash::BuildHasherDefault;
use xxhash_rust::xxh3::xxh3_64;

/// Key and value of a lock together.
const LOCK_BYTES_MAX: usize = 1024;
/// The table has one place for so many bytes of the memory limit, up to `LOCKS_MAX`.
const LIMIT_BYTES_PER_LOCK: u64 = 8 << 10;
const LOCKS_MAX: u64 = 1 << 16;

#[derive(Clone, Copy)]
struct Lock {
    value_hash: u64,
    /// The deadline, unix ms. Locks without one come after all others, the oldest last.
    end: u64,
}

#[derive(Default)]
pub struct Locks {
    by_key_hash: HashMap<u64, Lock, BuildHasherDefault<IdHasher>>,
    /// (end, key hash)
    by_end: BTreeSet<(u64, u64)>,
    inserted: u64,
}

impl Locks {
    fn insert(&mut self, key_hash: u64, value_hash: u64, deadline: u64) {
        self.inserted += 1;
        let end = if deadline == 0 { u64::MAX - self.inserted } else { deadline };
        self.by_key_hash.insert(key_hash, Lock { value_hash, end });
        self.by_end.insert((end, key_hash));
    }

    fn remove(&mut self, key_hash: u64) -> Option<Lock> {
        let lock = self.by_key_hash.remove(&key_hash)?;
        self.by_end.remove(&(lock.end, key_hash));
        Some(lock)
    }

    /// Forget a lock that has expired, else the one that ends last: locks have shorter TTLs than cached values.
    fn drop_one(&mut self, now_ms: u64) {
        let expired = self.by_end.first().filter(|(end, _)| *end <= now_ms);
        if let Some(&(_, key_hash)) = expired.or(self.by_end.last()) {
            self.remove(key_hash);
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.by_key_hash.is_empty()
    }
}

impl Owner {
    /// This key was set the way a lock is taken or renewed. `deadline`: unix ms, 0 = none.
    pub fn note_lock(&mut self, key: &[u8], value: &[u8], deadline: u64) {
        if key.len() + value.len() > LOCK_BYTES_MAX {
            return;
        }
        let (locks, key_hash) = (&mut self.evictor.locks, self.index.hash(key));
        locks.remove(key_hash);
        let places = (self.memory_bytes / LIMIT_BYTES_PER_LOCK).clamp(1, LOCKS_MAX);
        while locks.by_end.len() as u64 >= places {
            locks.drop_one(self.now_ms);
        }
        locks.insert(key_hash, xxh3_64(value), deadline);
    }

    /// This key gets another deadline.
    #[inline]
    pub(in crate::owner) fn renew_lock(&mut self, key: &[u8], deadline: u64) {
        if !self.evictor.locks.is_empty() {
            let key_hash = self.index.hash(key);
            if let Some(lock) = self.evictor.locks.remove(key_hash) {
                self.evictor.locks.insert(key_hash, lock.value_hash, deadline);
            }
        }
    }

    /// This entry is deleted.
    #[inline]
    pub(in crate::owner) fn forget_lock(&mut self, found: &Found) {
        if let Some(key_hash) = self.possible_lock(found) {
            self.evictor.locks.remove(key_hash);
        }
    }

    pub(super) fn is_held_lock(&self, found: &Found) -> bool {
        let entry = Entry::from(*found);
        let lock = self
            .possible_lock(found)
            .and_then(|key_hash| self.evictor.locks.by_key_hash.get(&key_hash));
        lock.is_some_and(|lock| lock.value_hash == xxh3_64(self.value(&entry)) && !self.is_expired(&entry))
    }

    /// The hash of the entry's key, unless it cannot be a lock.
    #[inline]
    fn possible_lock(&self, found: &Found) -> Option<u64> {
        let is_small = found.meta.key_bytes() + found.meta.value_bytes() <= LOCK_BYTES_MAX as u64;
        let is_possible = !self.evictor.locks.is_empty() && is_small && found.meta.kind_code() == Kind::String as u8;
        is_possible.then(|| self.index.hash_of(&self.map, found.offset))
    }
}
