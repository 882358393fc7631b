//! The two forms of an entry's header, and the only code that loads or stores a header by its offset.
//!
//! ```text
//! long   word 0    stamp
//!        word 1    meta (`Meta`)
//! short  word 0     63                                  11 10      8  7  6            0
//!                  +--------------------------------------+---------+---+--------------+
//!                  | stamp - header::STAMP_BASE (53)      | pad (3) | s | key bytes (7)|
//!                  +--------------------------------------+---------+---+--------------+
//!                  pad: zeros behind the value   s: stale
//! both   [word]    deadline, unix ms, 0 = none
//!        key       after a long header, padded with zeros to a multiple of 8
//!        value     padded with zeros to the end of a word
//! ```
//! A short entry is a string of node 0. Its size, and whether it has a deadline, are in its index word and in its [`Offset`]:
//! ```text
//!  46  45          40 39                      3  2   1   0
//! +---+--------------+-------------------------+---+---+---+
//! | 1 | size / 8 - 1 | position / 8 (37)       | 0 | v | 0 |
//! +---+--------------+-------------------------+---+---+---+
//! ```
//! Read as a plain position, that lies outside every region. So readers of earlier releases give up and ask the owner, and code that
//! bypasses `Offset::at` fails the bounds check.

use super::{header, IndexWord, Kind, Meta, Offset, Origin, WORD};
use crate::memory::{OwnerMap, ReaderMap};

pub const SHORT_ENTRY_BYTES_MAX: u64 = 512;
pub const SHORT_KEY_BYTES_MAX: u64 = 127;
/// A larger region has only long headers.
pub const SHORT_REGION_BYTES_MAX: u64 = 1 << SIZE_SHIFT;

pub(super) const SHORT: u64 = 1 << 46;
const SIZE_SHIFT: u32 = 40;
const STALE: u64 = 1 << 7;
const PAD_SHIFT: u32 = 8;
const STAMP_SHIFT: u32 = 11;
/// About 4.3 years.
pub const SHORT_STAMPS: u64 = 1 << (64 - STAMP_SHIFT);
/// The form is chosen before the stamp is drawn, and evictions or other keys of the command draw stamps in between.
const STAMP_MARGIN: u64 = 1 << 32;

const _: () = assert!(SHORT_ENTRY_BYTES_MAX / WORD == SHORT >> SIZE_SHIFT && SHORT_KEY_BYTES_MAX == STALE - 1);

impl Offset {
    #[inline(always)]
    pub fn is_short(self) -> bool {
        self.0 & SHORT != 0
    }

    /// The position in the region, in bytes.
    #[inline(always)]
    pub fn at(self) -> u64 {
        self.0
            & if self.is_short() {
                SHORT_REGION_BYTES_MAX - WORD
            } else {
                u64::MAX
            }
    }

    /// The header's size without a deadline.
    #[inline(always)]
    pub fn header_bytes(self) -> u64 {
        if self.is_short() {
            WORD
        } else {
            2 * WORD
        }
    }

    /// The size of a short entry.
    #[inline(always)]
    pub fn short_bytes(self) -> Option<u64> {
        self.is_short()
            .then_some(((self.0 & (SHORT - 1)) >> SIZE_SHIFT) * WORD + WORD)
    }

    /// The cache lines to prefetch for this entry: all of a short one, and the first of a long one, whose size is unknown.
    #[inline(always)]
    pub fn first_lines(self) -> impl Iterator<Item = u64> {
        const LINE_BYTES: u64 = 64;
        let end = self.at() + self.short_bytes().unwrap_or(3 * LINE_BYTES);
        (self.at() / LINE_BYTES..end.div_ceil(LINE_BYTES)).map(|line| line * LINE_BYTES)
    }

    /// The offset of a short entry of `bytes` at this position.
    #[inline]
    pub fn short(self, bytes: u64, has_deadline: bool) -> Offset {
        let deadline = if has_deadline { IndexWord::HAS_DEADLINE } else { 0 };
        Offset(SHORT | (bytes / WORD - 1) << SIZE_SHIFT | self.at() | deadline)
    }

    /// The offset of an entry with this meta at this newly allocated position.
    #[inline]
    pub fn holding(self, meta: Meta) -> Offset {
        if meta.is_short() {
            self.short(meta.entry_bytes(), meta.has_deadline())
        } else {
            self
        }
    }
}

impl Meta {
    /// The short form, if kind and sizes permit it. The caller checks the origin (`OwnerMap::fits_short`).
    #[inline]
    pub fn shortened(self) -> Meta {
        let short = Meta(self.0 | Meta::SHORT);
        let fits = self.key_bytes() <= SHORT_KEY_BYTES_MAX && short.entry_bytes() <= SHORT_ENTRY_BYTES_MAX;
        if fits && self.kind_code() == Kind::String as u8 {
            short
        } else {
            self
        }
    }

    /// A damaged or torn header gives wrong lengths, but `entry_bytes` still covers key and value.
    #[inline(always)]
    fn of_short(offset: Offset, word: u64) -> Meta {
        let (key_bytes, has_deadline) = (word & SHORT_KEY_BYTES_MAX, offset.0 & IndexWord::HAS_DEADLINE != 0);
        let after_header = ((offset.0 & (SHORT - 1)) >> SIZE_SHIFT) * WORD;
        let others = u64::from(has_deadline) * WORD + key_bytes + (word >> PAD_SHIFT & 7);
        let meta = Meta::new(
            Kind::String,
            key_bytes as usize,
            after_header.saturating_sub(others) as usize,
            has_deadline,
        );
        Meta(meta.0 | Meta::SHORT | if word & STALE != 0 { Meta::STALE } else { 0 })
    }
}

macro_rules! header_loads {
    ($map:ty) => {
        impl $map {
            #[inline(always)]
            pub fn meta(&self, offset: Offset) -> Meta {
                if offset.is_short() {
                    Meta::of_short(offset, self.load(offset.at()))
                } else {
                    Meta(self.load(offset.at() + WORD)).long()
                }
            }

            /// 0 for an entry that has no stamp yet, or whose memory was released.
            #[inline]
            pub fn stamp(&self, offset: Offset) -> u64 {
                let word = self.load(offset.at());
                match word >> STAMP_SHIFT {
                    _ if !offset.is_short() => word,
                    0 => 0,
                    distance => self.load(header::STAMP_BASE).wrapping_add(distance),
                }
            }

            /// Unix ms, of an entry whose meta or index word says that it has a deadline.
            #[inline(always)]
            pub fn stored_deadline(&self, offset: Offset) -> u64 {
                self.load(offset.at() + offset.header_bytes())
            }

            /// Unix ms; 0 = none.
            #[inline(always)]
            pub fn deadline(&self, offset: Offset, meta: Meta) -> u64 {
                if meta.has_deadline() {
                    self.stored_deadline(offset)
                } else {
                    0
                }
            }
        }
    };
}

header_loads!(OwnerMap);
header_loads!(ReaderMap);

impl OwnerMap {
    /// Whether a short header can have this origin, or one drawn soon after it.
    #[inline]
    pub fn fits_short(&self, origin: Origin) -> bool {
        let base = self.load(header::STAMP_BASE);
        base != 0 && origin.node == 0 && (1..SHORT_STAMPS - STAMP_MARGIN).contains(&origin.stamp.saturating_sub(base))
    }

    /// Whether the entry can get this origin in place.
    #[inline]
    pub fn can_restamp(&self, offset: Offset, origin: Origin) -> bool {
        !offset.is_short() || self.fits_short(origin)
    }

    /// Write the header of an unlinked entry, with stamp 0.
    #[inline]
    pub fn write_header(&mut self, offset: Offset, meta: Meta, deadline: u64) {
        debug_assert!(offset.is_short() == meta.is_short());
        if offset.is_short() {
            let pad_bytes = meta.entry_bytes() - meta.value_at() - meta.value_bytes();
            self.store(offset.at(), meta.key_bytes() | pad_bytes << PAD_SHIFT);
        } else {
            self.store(offset.at(), 0);
            self.store(offset.at() + WORD, meta.0);
        }
        if meta.has_deadline() {
            self.set_deadline(offset, deadline);
        }
    }

    #[inline]
    pub fn set_stamp(&mut self, offset: Offset, stamp: u64) {
        let word = if offset.is_short() {
            let distance = stamp.saturating_sub(self.load(header::STAMP_BASE));
            assert!((1..SHORT_STAMPS).contains(&distance), "the stamp does not fit a short header");
            distance << STAMP_SHIFT | self.load(offset.at()) & ((1 << STAMP_SHIFT) - 1)
        } else {
            stamp
        };
        self.publish(offset.at(), word);
    }

    #[inline]
    pub fn set_node(&mut self, offset: Offset, node: u16) {
        if offset.is_short() {
            assert!(node == 0, "a short header has no node");
        } else {
            self.publish(offset.at() + WORD, self.meta(offset).with_node(node).0);
        }
    }

    /// The entry must have a deadline.
    #[inline]
    pub fn set_deadline(&mut self, offset: Offset, deadline: u64) {
        self.store(offset.at() + offset.header_bytes(), deadline);
    }

    pub fn set_stale(&mut self, offset: Offset, is_stale: bool) {
        let (at, bit) = if offset.is_short() {
            (offset.at(), STALE)
        } else {
            (offset.at() + WORD, Meta::STALE)
        };
        self.store(at, self.load(at) & !bit | if is_stale { bit } else { 0 });
    }

    /// The entry must have a long header.
    pub fn set_value_bytes(&mut self, offset: Offset, bytes: u64) {
        assert!(!offset.is_short(), "a short entry cannot change its length");
        self.publish(offset.at() + WORD, self.meta(offset).with_value_bytes(bytes).0);
    }
}
