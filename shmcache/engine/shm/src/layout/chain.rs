//! A bucket and the overflow buckets that follow it.
//!
//! ```text
//! bucket, 64 bytes                 | version | 7 index words |
//! overflow bucket, 64 bytes        | unused  | 7 index words |
//! small overflow bucket, 32 bytes  | 4 index words |
//! ```
//! The last word of each may be a link to the next. Layout 2 makes only small overflow buckets, and a chain may have both sizes.
//!
//! A link to a small one has the [`Offset`] of a short entry of 32 bytes (`entry.rs`). Readers of earlier releases find that outside
//! the heap, and ask the owner.

use super::{header, IndexWord, Offset, BUCKET_BYTES, PLACES, WORD};
use crate::memory::{OwnerMap, ReaderMap};

pub const SMALL_BUCKET_BYTES: u64 = 32;
const SMALL_PLACES: usize = (SMALL_BUCKET_BYTES / WORD) as usize;

/// The index words of one bucket in a chain, by their positions in the region.
#[derive(Clone, Copy, Debug)]
pub struct Span {
    pub first_at: u64,
    pub last_at: u64,
}

impl Span {
    /// Of the bucket of 64 bytes at this position.
    #[inline(always)]
    pub fn of_bucket(at: u64) -> Span {
        Span {
            first_at: at + WORD,
            last_at: at + BUCKET_BYTES - WORD,
        }
    }

    /// Of the overflow bucket that a link names.
    #[inline(always)]
    pub fn of_overflow(offset: Offset) -> Span {
        Span {
            first_at: offset.at() + if offset.is_short() { 0 } else { WORD },
            last_at: offset.at() + offset.bucket_bytes() - WORD,
        }
    }

    #[inline(always)]
    pub fn place_count(self) -> u64 {
        (self.last_at - self.first_at) / WORD + 1
    }

    #[inline(always)]
    pub fn places(self) -> impl Iterator<Item = u64> {
        (0..self.place_count()).map(move |number| self.first_at + number * WORD)
    }
}

impl IndexWord {
    #[inline(always)]
    pub fn is_entry(self) -> bool {
        !self.is_empty() && !self.is_link()
    }
}

impl Offset {
    /// The size of the overflow bucket that a link names.
    #[inline(always)]
    pub fn bucket_bytes(self) -> u64 {
        if self.is_short() {
            SMALL_BUCKET_BYTES
        } else {
            BUCKET_BYTES
        }
    }

    /// What a link says for an overflow bucket of `bytes` at this position.
    pub fn of_bucket_size(self, bytes: u64) -> Offset {
        if bytes == SMALL_BUCKET_BYTES {
            self.short(bytes, false)
        } else {
            self
        }
    }
}

impl OwnerMap {
    /// The size of new overflow buckets.
    pub fn overflow_bytes(&self) -> u64 {
        if self.load(header::STAMP_BASE) == 0 {
            BUCKET_BYTES
        } else {
            SMALL_BUCKET_BYTES
        }
    }
}

/// The wanted words, as bits. No branch depends on a word's position, which the processor could not predict.
#[inline(always)]
fn wanted_bits<const COUNT: usize>(words: [u64; COUNT], wants: impl Fn(IndexWord) -> bool) -> u32 {
    (0..COUNT).fold(0, |bits, number| bits | u32::from(wants(IndexWord(words[number]))) << number)
}

macro_rules! bucket_loads {
    ($map:ty) => {
        impl $map {
            /// The overflow bucket behind this one.
            #[inline(always)]
            pub fn link_of(&self, span: Span) -> Option<Offset> {
                let last = IndexWord(self.load(span.last_at));
                last.is_link().then(|| last.offset())
            }

            /// The wanted entries of one bucket, with their places. `wants` also sees empty words and links.
            #[inline(always)]
            pub fn entries_in(
                &self,
                span: Span,
                wants: impl Fn(IndexWord) -> bool,
            ) -> impl Iterator<Item = (u64, IndexWord)> + '_ {
                let mut bits = if span.place_count() == PLACES as u64 {
                    wanted_bits(self.words::<PLACES>(span.first_at), wants)
                } else {
                    wanted_bits(self.words::<SMALL_PLACES>(span.first_at), wants)
                };
                let wanted = std::iter::from_fn(move || {
                    let at = (bits != 0).then(|| span.first_at + WORD * u64::from(bits.trailing_zeros()))?;
                    bits &= bits - 1;
                    Some((at, IndexWord(self.load(at))))
                });
                wanted.filter(|(_, word)| word.is_entry())
            }
        }
    };
}

bucket_loads!(OwnerMap);
bucket_loads!(ReaderMap);

/// Buckets that a chain may have. A real one has a few; one that goes round in a circle must not hold the owner for ever.
pub const MAX_CHAIN: u32 = 4096;
