//! The writes of an open group, found by key. Keys lie in one arena, and the buffers serve one group after the other.
//!
//! A unit keeps only its last write of a key. The writes of earlier units stay, so that the log has a record for each unit and key.

use shm::layout::{Offset, Origin};
use shm::log::Effect;
use shm::name_sets::IdHasher;
use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::num::NonZeroU32;

/// The buffers of a larger group are freed.
const KEPT_WRITES_MAX: usize = 1024;
const KEPT_KEY_BYTES_MAX: usize = 64 << 10;
/// At so many writes each buffer grows by a large step, whose pages cost nothing until they are used. Doubling would leave
/// the smaller copies resident in malloc's heap.
const LARGE_WRITES: usize = 16 << 10;
const LARGE_STEP_BYTES: usize = 16 << 20;

/// A write that waits for its group's commit.
#[derive(Clone, Copy)]
pub struct Pending {
    /// None: the key is deleted.
    pub offset: Option<Offset>,
    pub origin: Origin,
    /// What the log will call it.
    pub effect: Effect,
    pub event: u8,
    /// Whether the key exists before this write, if an earlier write of the group decides that.
    pub existed: Option<bool>,
    /// The same for keyspace events, if this write has replaced one that left a notice.
    pub announced: Option<bool>,
}

impl Pending {
    #[inline]
    pub fn new(offset: Option<Offset>, origin: Origin, effect: Effect, event: u8) -> Pending {
        Pending {
            offset,
            origin,
            effect,
            event,
            existed: None,
            announced: None,
        }
    }

    /// Whether it is a change of a draft. Then `offset` is the linked entry.
    #[inline]
    pub fn is_change(&self) -> bool {
        self.effect.keeps_value()
    }

    /// The entry that the group has allocated for it.
    #[inline]
    pub fn own_entry(&self) -> Option<Offset> {
        self.offset.filter(|_| !self.is_change())
    }
}

pub struct Write<P = Pending> {
    /// In the arena.
    key_at: usize,
    pub key_bytes: u32,
    /// The key's hash in the index.
    pub hash: u64,
    /// How far back the previous write with this hash is.
    earlier: Option<NonZeroU32>,
    pub pending: P,
}

pub struct Overlay<P = Pending> {
    keys: Vec<u8>,
    pub writes: Vec<Write<P>>,
    /// By hash: the latest write.
    latest: HashMap<u64, usize, BuildHasherDefault<IdHasher>>,
    /// The writes before this one belong to earlier units.
    pub unit_start: usize,
}

impl<P> Default for Overlay<P> {
    fn default() -> Self {
        let (keys, writes, latest, unit_start) = Default::default();
        Overlay {
            keys,
            writes,
            latest,
            unit_start,
        }
    }
}

impl<P> Overlay<P> {
    #[inline]
    pub fn key(&self, at: usize) -> &[u8] {
        let write = &self.writes[at];
        &self.keys[write.key_at..write.key_at + write.key_bytes as usize]
    }

    /// The position of the key's latest write.
    #[inline]
    pub fn find(&self, hash: u64, key: &[u8]) -> Option<usize> {
        let mut at = *self.latest.get(&hash)?;
        while self.key(at) != key {
            at -= self.writes[at].earlier?.get() as usize;
        }
        Some(at)
    }

    #[inline]
    pub fn push(&mut self, hash: u64, key: &[u8], pending: P) {
        let (at, key_at) = (self.writes.len(), self.keys.len());
        if at == LARGE_WRITES {
            self.writes.reserve(LARGE_STEP_BYTES / size_of::<Write<P>>());
            self.keys.reserve(LARGE_STEP_BYTES);
        }
        let distance = |earlier: usize| NonZeroU32::new((at - earlier).try_into().expect("the overlay is below 256 GB"));
        let earlier = self.latest.insert(hash, at).and_then(distance);
        self.keys.extend_from_slice(key);
        self.writes.push(Write {
            key_at,
            key_bytes: key.len() as u32,
            hash,
            earlier,
            pending,
        });
    }

    /// Undo the last `push`.
    pub fn pop(&mut self) {
        let write = self.writes.pop().expect("a write was pushed");
        self.keys.truncate(write.key_at);
        match write.earlier {
            Some(earlier) => self.latest.insert(write.hash, self.writes.len() - earlier.get() as usize),
            None => self.latest.remove(&write.hash),
        };
    }

    /// Each key with its latest write.
    pub fn latest(&self) -> impl Iterator<Item = (&[u8], &Write<P>)> {
        let all = self.writes.iter().enumerate();
        all.filter(|(at, write)| self.find(write.hash, self.key(*at)) == Some(*at))
            .map(|(at, write)| (self.key(at), write))
    }

    /// An empty overlay with these buffers.
    pub fn recycled(mut self) -> Self {
        if self.writes.capacity() > KEPT_WRITES_MAX || self.keys.capacity() > KEPT_KEY_BYTES_MAX {
            return Overlay::default();
        }
        self.keys.clear();
        self.writes.clear();
        self.latest.clear();
        Overlay { unit_start: 0, ..self }
    }
}
