//! How many entries of each sort the index has.

use shm::layout::{header, Meta};
use shm::memory::OwnerMap;

#[derive(Clone, Copy, Default)]
pub(super) struct Tally {
    /// Without tombstones and parts.
    pub keys: u64,
    /// The keys that have a TTL.
    pub expires: u64,
    pub tombstones: u64,
    /// Parts of large collections.
    pub parts: u64,
}

impl Tally {
    /// As the previous owner has published it: an estimate until the walk after an attach ends.
    pub fn load(map: &OwnerMap) -> Tally {
        Tally {
            keys: map.load(header::KEYS),
            expires: map.load(header::EXPIRES),
            tombstones: map.load(header::TOMBSTONES),
            parts: map.load(header::PARTS),
        }
    }

    #[inline]
    pub fn entries(&self) -> u64 {
        self.keys + self.tombstones + self.parts
    }

    #[inline]
    pub fn add(&mut self, meta: Meta) {
        self.change(meta, |count, step| count + step);
    }

    /// Saturates, because an estimate may be too low.
    #[inline]
    pub fn remove(&mut self, meta: Meta) {
        self.change(meta, u64::saturating_sub);
    }

    #[inline]
    fn change(&mut self, meta: Meta, changed: impl Fn(u64, u64) -> u64) {
        if meta.is_tombstone() {
            self.tombstones = changed(self.tombstones, 1);
        } else if meta.is_part() {
            self.parts = changed(self.parts, 1);
        } else {
            self.keys = changed(self.keys, 1);
            self.expires = changed(self.expires, meta.has_deadline().into());
        }
    }
}
