//! Prefetching what several lookups will read, so that their cache misses overlap.
//!
//! Its result is never used as data. It follows an overflow link only after the checks of a lookup (`lookup.rs`).

use super::ShardReader;
use crate::hints::{mark_at, MARK_NONE};
use crate::layout::{header, tag_of, IndexWord, BUCKET_BYTES};
use smallvec::SmallVec;

/// The entries of this many keys fit into the first-level cache together.
pub const KEYS_AHEAD: usize = 32;
/// Few keys are further down their chain.
const DEPTH_MAX: usize = 3;

/// Prefetch the first `KEYS_AHEAD` of these keys, which are given by shard and hash. Each pass reads what the one before has
/// requested: first the buckets, then entries and overflow buckets.
#[inline]
pub fn prefetch<'a>(keys: impl Iterator<Item = (&'a ShardReader, u64)>) {
    let mut keys: SmallVec<_, KEYS_AHEAD> = keys
        .take(KEYS_AHEAD)
        .map(|(shard, hash)| (shard, hash, IndexWord::EMPTY))
        .collect();
    if keys.len() > 1 {
        prefetch_chains(&mut keys);
    }
}

/// The index words are working space.
fn prefetch_chains(mut keys: &mut [(&ShardReader, u64, IndexWord)]) {
    keys.iter().for_each(|(shard, hash, _)| shard.prefetch_bucket(*hash));
    for depth in 0..DEPTH_MAX {
        keys.iter_mut()
            .for_each(|(shard, hash, word)| *word = shard.next_word(*hash, depth).unwrap_or(IndexWord::EMPTY));
        // A prefetch holds up later instructions during a TLB miss. Only in so short a loop do several such misses overlap.
        keys.iter()
            .for_each(|(shard, _, word)| shard.map.prefetch(word.offset().at()));
        let mut unfinished = 0;
        for number in 0..keys.len() {
            let (shard, _, word) = keys[number];
            if word.is_entry() {
                word.offset().first_lines().skip(1).for_each(|at| shard.map.prefetch(at));
            } else if word.is_link() {
                // The link is not validated yet, and may point before the index.
                shard
                    .hints
                    .prefetch(shard.map.mark_at(word.offset().at().max(shard.map.bucket_at(0))));
                keys[unfinished] = keys[number];
                unfinished += 1;
            }
        }
        keys = &mut keys[..unfinished];
    }
}

impl ShardReader {
    #[inline]
    fn prefetch_bucket(&self, hash: u64) {
        let bucket = self.state().bucket_of(hash);
        self.map.prefetch(self.map.bucket_at(bucket));
        if self.map.load(header::MARK_MODE) != MARK_NONE {
            self.hints.prefetch(mark_at(0, bucket * BUCKET_BYTES));
        }
    }

    /// The word with the key's tag in this bucket of its chain, or else the link to the next bucket.
    #[inline]
    fn next_word(&self, hash: u64, depth: usize) -> Option<IndexWord> {
        let (lookup, state) = (self.enter_command(), self.state());
        // A retired region may have returned its memory.
        if self.is_retired() {
            return None;
        }
        let span = lookup.begin_reading(state, state.bucket_of(hash))?.span(depth)?;
        let entry = lookup.entries_in(span, |word| word.tag() == tag_of(hash)).next();
        let link = || Some(IndexWord(lookup.load(span.last_at))).filter(|word| word.is_link());
        entry.map(|(_, word)| word).or_else(link)
    }
}
