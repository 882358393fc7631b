//! Memory that the next commands will touch, asked for ahead. Each waits for a few places that nobody has read lately, and that takes as long as
//! all else that a small command does; asked for together they come together. Nothing here is ever wrong, only useless.

use crate::index::PREFETCHED;
use crate::owner::collections::large::Large;
use crate::owner::Owner;
use shm::layout::{tag_of, Kind, WORD};
use shm::parts::{part_key, MAX_NAME_BYTES};
use smallvec::SmallVec;

/// The first arguments of a command, its name among them; empty where there are none.
pub type Head<'a> = [&'a [u8]; 4];

/// The large collection that a command worked on last: the next ones often work on it, too.
#[derive(Default)]
pub struct Lately {
    key: SmallVec<[u8; 32]>,
    large: Option<Large>,
}

impl Owner {
    #[inline]
    pub(in crate::owner) fn note_large(&mut self, key: &[u8], large: &Large) {
        if self.execution.lately.large.is_none_or(|known| known.collection() != large.collection()) {
            self.execution.lately = Lately {
                key: SmallVec::from_slice(key),
                large: Some(*large),
            };
        }
    }

    /// These keys will be looked for.
    #[inline]
    pub fn prefetch_keys<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        self.prefetch_hashes(keys.map(|key| self.index.hash(key)).collect());
    }

    /// The entries of this bucket, if there is one, will be looked at.
    #[inline]
    pub fn prefetch_bucket(&self, bucket: u64) {
        if bucket < self.index.state.buckets() {
            self.index.prefetch_bucket(&self.map, bucket);
        }
    }

    /// Parts of these names will be looked for, or made.
    #[inline]
    pub fn prefetch_parts<'a>(&self, large: &Large, names: impl ExactSizeIterator<Item = &'a [u8]>) {
        if names.len() < 2 {
            return;
        }
        self.prefetch_hashes(
            names
                .filter(|name| name.len() <= MAX_NAME_BYTES)
                .map(|name| self.index.hash(&part_key(large.slot, large.id, name)))
                .collect(),
        );
    }

    /// These commands come next, PREFETCHED at most.
    #[inline]
    pub fn prefetch_commands<'a>(&self, commands: impl Iterator<Item = Head<'a>>) {
        let mut sets = SmallVec::<[(u64, usize); PREFETCHED]>::new();
        let hashes = commands.filter_map(|head| match &self.execution.lately.large {
            Some(large) if head[1] == &self.execution.lately.key[..] => self.part_hash(large, &head),
            // EVAL and FCALL have their first key behind the script and a number.
            _ if matches!(head[0], [b'E', b'V', ..] | [b'F', b'C', ..]) => Some(self.index.hash(head[3])),
            _ if head[0] == b"SET" => Some(self.index.hash(head[1])).inspect(|&hash| sets.push((hash, head[1].len() + head[2].len()))),
            // Nearly always a command's first argument is its key.
            _ => Some(self.index.hash(head[1])),
        });
        self.prefetch_hashes(hashes.collect());
        sets.iter().for_each(|&(hash, _)| self.evictor.prefetch_key(hash));
        self.prefetch_resizes(&sets);
    }

    /// A SET of another size frees its key's place, which takes three cache misses in a row. `sets`: hash, and bytes of key and value.
    #[inline]
    fn prefetch_resizes(&self, sets: &[(u64, usize)]) {
        let resized = sets.iter().filter_map(|&(hash, bytes)| {
            let span = self.index.span_of(self.index.state.bucket_of(hash));
            let offset = self.map.entries_in(span, |word| word.tag() == tag_of(hash)).next()?.1.offset();
            // Header, deadline and padding take up to three words.
            (offset.short_bytes()?.wrapping_sub(bytes as u64) >= 3 * WORD).then_some(offset)
        });
        resized.collect::<SmallVec<[_; PREFETCHED]>>().into_iter().for_each(|offset| self.heap.prefetch_place(offset));
    }

    #[inline]
    pub(in crate::owner) fn prefetch_hashes(&self, hashes: SmallVec<[u64; PREFETCHED]>) {
        self.index.prefetch_hashes(&self.map, &hashes);
        for &hash in &hashes {
            self.hints.prefetch(self.index.marks_of(hash));
        }
    }

    /// Of the part that a command on this collection is about.
    fn part_hash(&self, large: &Large, [_, _, second, third]: &Head) -> Option<u64> {
        let hash = |part: &[u8]| (part.len() <= MAX_NAME_BYTES).then(|| self.index.hash(&part_key(large.slot, large.id, part)));
        match large.kind {
            Kind::Zset => hash(third),
            // The ends of a list lie at hand.
            Kind::List => None,
            _ => hash(second),
        }
    }
}
