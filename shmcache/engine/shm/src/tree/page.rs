//! The layouts of a tree's head, pages and slots. All words are little-endian.
//!
//! ```text
//! head   an entry whose value is:  | kind (top byte), is_open (bit 55), bytes of all pages | slot of the first tree | slot of the second tree |
//!
//! page   word 0   the collection's id, where an entry has its stamp
//!        word 1   `Meta::of_page`, so that the heap finds a page's size as it finds an entry's
//!        word 2   the collection's hash slot (bits 0 to 15), and the level (bits 16 to 23), which is 0 in a leaf
//!        body     a branch's slots, or a packed leaf (`leaf.rs`)
//!
//! slot   word 0   the first sort number below it
//!                  63                48 47  46 45                      3 2  1   0
//!        word 1   | count, upper half  |   0  | position / 8            |  0 | s |    s: a single leaf
//!        word 2   | count, lower half  | earliest expiry time, or 0              |
//! ```
//! A single leaf is no page, but an entry with a subkey (`parts.rs`), and holds one element. The index does not link it.

use crate::layout::{Kind, Meta, WORD};
use crate::parts::CollectionId;

pub const PAGE_HEADER_BYTES: usize = 3 * WORD as usize;
pub const SLOT_BYTES: usize = 3 * WORD as usize;
pub const BRANCH_SLOTS_MAX: usize = 20;

const COUNT_SHIFT: u32 = 48;
const POSITION: u64 = (1 << 46) - WORD;
const SINGLE: u64 = 1;
const EXPIRY: u64 = (1 << COUNT_SHIFT) - 1;
const LEVEL_SHIFT: u32 = 16;
const OPEN_SHIFT: u32 = 55;
const KIND_SHIFT: u32 = 56;

/// A link to a branch or leaf. The default slot stands for an empty tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Slot(pub [u64; 3]);

impl Slot {
    /// `count` must be below 2^32. An expiry time after the year 10000 is shortened.
    #[inline]
    pub fn new(sort: u64, at: u64, count: u64, expiry: u64) -> Slot {
        debug_assert!(at & !POSITION == 0 && count >> 32 == 0);
        Slot([
            sort,
            at | count >> 16 << COUNT_SHIFT,
            expiry.min(EXPIRY) | count << COUNT_SHIFT,
        ])
    }

    #[inline]
    pub fn into_single(mut self) -> Slot {
        self.0[1] |= SINGLE;
        self
    }

    /// The same slot for a copy of its page.
    pub fn moved_to(mut self, at: u64) -> Slot {
        self.0[1] = self.0[1] & !POSITION | at;
        self
    }

    #[inline]
    pub fn is_single(self) -> bool {
        self.0[1] & SINGLE != 0
    }

    #[inline]
    pub fn is_empty(self) -> bool {
        self.at() == 0
    }

    #[inline]
    pub fn sort(self) -> u64 {
        self.0[0]
    }

    #[inline]
    pub fn at(self) -> u64 {
        self.0[1] & POSITION
    }

    #[inline]
    pub fn count(self) -> u64 {
        self.0[1] >> COUNT_SHIFT << 16 | self.0[2] >> COUNT_SHIFT
    }

    #[inline]
    pub fn expiry(self) -> u64 {
        self.0[2] & EXPIRY
    }

    /// The earlier of two expiry times, of which 0 means never.
    #[inline]
    pub fn earlier(one: u64, other: u64) -> u64 {
        one.wrapping_sub(1).min(other.wrapping_sub(1)).wrapping_add(1)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    pub kind: Kind,
    /// The memory of all pages and single leaves.
    pub bytes: u64,
    pub tops: [Slot; 2],
    /// The next record of a command takes effect, whatever its stamp (`worker/src/owner/collections/replay.rs`).
    pub is_open: bool,
}

impl Head {
    pub const BYTES: usize = WORD as usize + 2 * SLOT_BYTES;

    /// An empty collection has no stored head.
    #[inline]
    pub fn empty(kind: Kind) -> Head {
        let (bytes, tops, is_open) = Default::default();
        Head {
            kind,
            bytes,
            tops,
            is_open,
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.tops[0].is_empty() && self.tops[1].is_empty()
    }

    /// How many of the trees hold elements. A sorted set's second tree only repeats the members of its first.
    #[inline]
    pub fn element_trees(&self) -> usize {
        1 + usize::from(self.kind == Kind::Stream)
    }

    /// None if the words are corrupt.
    #[inline]
    pub fn of([first, a, b, c, d, e, f]: [u64; 7]) -> Option<Head> {
        Some(Head {
            kind: Kind::from_code((first >> KIND_SHIFT) as u8).filter(|kind| kind.is_collection())?,
            bytes: first & ((1 << OPEN_SHIFT) - 1),
            is_open: first >> OPEN_SHIFT & 1 == 1,
            tops: [Slot([a, b, c]), Slot([d, e, f])],
        })
    }

    #[inline]
    pub fn to_value(&self) -> [[u8; 8]; 7] {
        let [Slot([a, b, c]), Slot([d, e, f])] = self.tops;
        [
            self.bytes | u64::from(self.is_open) << OPEN_SHIFT | (self.kind as u64) << KIND_SHIFT,
            a,
            b,
            c,
            d,
            e,
            f,
        ]
        .map(u64::to_le_bytes)
    }
}

/// A page whose header has been validated.
#[derive(Clone, Copy, Debug)]
pub struct Node {
    pub at: u64,
    pub level: u8,
    pub body_bytes: usize,
}

impl Node {
    /// None if this is not the header of a page.
    #[inline]
    pub fn of(at: u64, meta: Meta, word: impl FnOnce(u64) -> u64) -> Option<Node> {
        let body_bytes = meta.value_bytes().checked_sub(WORD).filter(|_| meta.is_page())? as usize;
        let level = (word(at + 2 * WORD) >> LEVEL_SHIFT) as u8;
        Some(Node { at, level, body_bytes })
    }

    #[inline]
    pub fn header(collection: CollectionId, level: u8, body_bytes: usize) -> [u64; 3] {
        let meta = Meta::of_page(WORD + body_bytes as u64);
        [
            collection.id,
            meta.0,
            u64::from(collection.slot) | u64::from(level) << LEVEL_SHIFT,
        ]
    }

    /// The collection in the header of a page.
    pub fn collection_in([id, _, word]: [u64; 3]) -> CollectionId {
        CollectionId { slot: word as u16, id }
    }

    #[inline]
    pub fn body_at(self) -> u64 {
        self.at + PAGE_HEADER_BYTES as u64
    }

    #[inline]
    pub fn slot_at(self, number: usize) -> u64 {
        self.body_at() + (number * SLOT_BYTES) as u64
    }

    #[inline]
    pub fn slots(self) -> usize {
        self.body_bytes / SLOT_BYTES
    }
}
