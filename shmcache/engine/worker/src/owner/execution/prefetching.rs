//! Memory that the next commands will touch, asked for ahead. Each waits for a few places that nobody has read lately, and that takes as long as
//! all else that a small command does; asked for together they come together. Nothing here is ever wrong, only useless.

use crate::index::PREFETCHED;
use crate::owner::Owner;
use shm::layout::{tag_of, WORD};
use smallvec::SmallVec;

/// The first arguments of a command, its name among them; empty where there are none.
pub type Head<'a> = [&'a [u8]; 4];

impl Owner {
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

    /// These commands come next, PREFETCHED at most.
    #[inline]
    pub fn prefetch_commands<'a>(&self, commands: impl Iterator<Item = Head<'a>>) {
        let mut sets = SmallVec::<(u64, usize), PREFETCHED>::new();
        let hashes = commands.map(|head| match head[0] {
            // EVAL and FCALL have their first key behind the script and a number.
            [b'E', b'V', ..] | [b'F', b'C', ..] => self.index.hash(head[3]),
            b"SET" => {
                sets.push((self.index.hash(head[1]), head[1].len() + head[2].len()));
                sets[sets.len() - 1].0
            }
            // Nearly always a command's first argument is its key.
            _ => self.index.hash(head[1]),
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
        resized.collect::<SmallVec<_, PREFETCHED>>().into_iter().for_each(|offset| self.heap.prefetch_place(offset));
    }

    #[inline]
    pub(in crate::owner) fn prefetch_hashes(&self, hashes: SmallVec<u64, PREFETCHED>) {
        self.index.prefetch_hashes(&self.map, &hashes);
        for &hash in &hashes {
            self.hints.prefetch(self.index.marks_of(hash));
        }
    }
}
