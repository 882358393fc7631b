//! Ghosts: the marks of recently evicted keys, so that the ranks also learn from the keys that were not kept.
//!
//! A ghost is 9 bits of the key's hash (never 0) above the 7 bits of its mark. One new key in 64 is taken for
//! another's ghost.

use shm::hints::density_mark::{self, MARKS};
use shm::memory::{prefetch, PrivateVec};
use std::ops::Range;

const WAYS: usize = 8;
const SET_BYTES: u64 = size_of::<[u16; WAYS]>() as u64;
const GHOSTS_PER_KEY: u64 = 4;
/// A new table takes at most the memory limit divided by this. It stays until the limit has halved.
const LIMIT_DIVISOR: u64 = 32;
const MARK_MASK: u16 = MARKS as u16 - 1;

#[derive(Default)]
pub struct Ghosts {
    sets: PrivateVec<[u16; WAYS]>,
    charged_bytes: u64,
    /// Hash and mark of the last evicted key.
    latest: Option<(u64, u8)>,
}

fn fingerprint(hash: u64) -> u16 {
    ((hash >> 48) as u16 & !MARK_MASK).max(MARK_MASK + 1)
}

fn mark_in(ghost: u16) -> u8 {
    (ghost & MARK_MASK) as u8
}

impl Ghosts {
    pub fn sets(&self) -> u64 {
        self.sets.len() as u64
    }

    /// At least the table's size.
    #[inline]
    pub fn charged_bytes(&self) -> u64 {
        self.charged_bytes
    }

    /// Give up the table. True if that frees memory under the limit.
    pub fn clear(&mut self) -> bool {
        std::mem::take(self).charged_bytes > 0
    }

    fn sets_for(keys: u64, limit_bytes: u64) -> u64 {
        (keys * GHOSTS_PER_KEY / WAYS as u64)
            .min(limit_bytes / LIMIT_DIVISOR / SET_BYTES)
            .max(1)
    }

    pub fn is_too_large(&self, keys: u64, limit_bytes: u64) -> bool {
        self.charged_bytes / SET_BYTES > Self::sets_for(2 * keys, limit_bytes.saturating_mul(2))
    }

    /// Charge up to `bytes` more for a new table, if there is none or its size is off by more than a factor of two.
    ///
    /// The table is made when all of it is charged. Charging it at once would make one write evict 3 % of the keys, and making it
    /// sooner would take that much above the limit.
    pub fn fit(&mut self, keys: u64, limit_bytes: u64, bytes: u64) {
        let wanted = Self::sets_for(keys, limit_bytes);
        if 2 * self.sets() >= wanted && !self.is_too_large(keys, limit_bytes) {
            self.charged_bytes = self.sets() * SET_BYTES;
            return;
        }
        self.charged_bytes = (self.charged_bytes + bytes).min(wanted * SET_BYTES);
        if self.charged_bytes == wanted * SET_BYTES {
            self.sets = PrivateVec::zeros(wanted as usize);
        }
    }

    /// None while there is no table. The hash's low bits choose the bucket, and evictions go by buckets.
    #[inline]
    fn set_of(&mut self, hash: u64) -> Option<&mut [u16; WAYS]> {
        let number = self.number_of(hash);
        self.sets.get_mut(number)
    }

    #[inline]
    fn number_of(&self, hash: u64) -> usize {
        ((u64::from((hash >> 23) as u32) * self.sets()) >> 32) as usize
    }

    #[inline]
    pub fn prefetch(&self, hash: u64) {
        self.sets.get(self.number_of(hash)).into_iter().for_each(|set| prefetch(set));
    }

    /// The ghost enters its set at the next call, when that is in the processor's cache. Returns the mark of a ghost that had to go: the oldest of a full set.
    pub fn insert(&mut self, hash: u64, mark: u8) -> Option<u8> {
        self.prefetch(hash);
        let (hash, mark) = self.latest.replace((hash, mark))?;
        let age = |ghost: u16| {
            if ghost == 0 {
                usize::MAX
            } else {
                density_mark::age(mark_in(ghost))
            }
        };
        let place = self.set_of(hash)?.iter_mut().max_by_key(|ghost| age(**ghost))?;
        let old = std::mem::replace(place, fingerprint(hash) | density_mark::index(mark) as u16);
        (old != 0).then(|| mark_in(old))
    }

    /// Remove the ghost of a key, and return its mark.
    #[inline]
    pub fn take(&mut self, hash: u64) -> Option<u8> {
        if let Some((_, mark)) = self.latest.take_if(|latest| latest.0 == hash && !self.sets.is_empty()) {
            return Some(density_mark::index(mark) as u8);
        }
        let ghost = self
            .set_of(hash)?
            .iter_mut()
            .find(|ghost| **ghost & !MARK_MASK == fingerprint(hash))?;
        Some(mark_in(std::mem::take(ghost)))
    }

    /// Replace the marks in these sets by what the table has for them.
    pub fn translate(&mut self, sets: Range<u64>, table: &[u8; MARKS]) {
        for ghost in self.sets[sets.start as usize..sets.end as usize].as_flattened_mut() {
            let translated = *ghost & !MARK_MASK | u16::from(table[mark_in(*ghost) as usize]);
            *ghost = if *ghost == 0 { 0 } else { translated };
        }
    }
}
