//! The copy-on-write B+-tree of a large collection, and the reads that workers and clients share (docs/internals/tree.md).
//!
//! ```text
//! index ──> head ──┬──> branch ──> ... ──> leaves     the elements, ordered by `Key`
//!                  └──> branch ──> ... ──> leaves     a sorted set's scores by member, or a stream's groups
//! ```
//! A write copies the changed leaves and their paths, and commits by replacing the head. The old pages are freed only after
//! that has changed the version of the head's bucket. So a reader validates every page against that one version.

mod leaf;
mod page;
mod view;

pub use leaf::{Format, Leaf, Place};
pub use page::{Head, Node, Slot, BRANCH_SLOTS_MAX, PAGE_HEADER_BYTES, SLOT_BYTES};
pub use view::{Buffers, Pages, Torn, View};

use crate::compact::Compact;
use crate::layout::Kind;
use crate::parts::{part_key, CollectionId, PartKey};
use smallvec::SmallVec;

/// An element with more bytes of name and value is a leaf of its own, so that no write copies it.
pub const PACKED_ELEMENT_BYTES_MAX: usize = 512;
/// In the tree of scores by member, a longer member is named by one more byte than this of its BLAKE3 digest.
const PLAIN_MEMBER_BYTES_MAX: usize = 16;

/// An element as the log has it: a field and its value, a member and its score, a chunk of a list, or a stream's entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Element<'a> {
    pub name: &'a [u8],
    pub value: &'a [u8],
    /// A hash field's expiry time in Unix ms, or 0.
    pub deadline: u64,
    /// The value is a compact value with several elements of a list.
    pub is_chunk: bool,
}

impl Element<'_> {
    /// How many ranks the element takes.
    #[inline]
    pub fn count(&self) -> u64 {
        match self.is_chunk {
            true => Compact::parse(self.value).map_or(1, |chunk| chunk.count as u64),
            false => 1,
        }
    }
}

/// Elements are ordered by a number that `Format::key` derives from them, and then by their names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key<'a> {
    pub sort: u64,
    pub name: &'a [u8],
}

/// The formats of a collection's two trees. The second tree of a hash, set or list is empty.
pub fn formats_of(kind: Kind) -> [Format; 2] {
    match kind {
        Kind::Set => [Format::Members; 2],
        Kind::Zset => [Format::Scores, Format::ScoresByMember],
        Kind::List => [Format::Chunks; 2],
        Kind::Stream => [Format::Entries, Format::Groups],
        _ => [Format::Fields; 2],
    }
}

/// The key of a collection's head in the index: `parts::PREFIX`, the slot, the byte 1, and the id.
#[inline]
pub fn head_key(collection: CollectionId) -> PartKey {
    part_key(collection.slot, collection.id << 8 | 1, &[(collection.id >> 56) as u8])
}

/// A member's name in the tree of scores by member.
#[inline]
pub fn member_name(member: &[u8]) -> SmallVec<[u8; 24]> {
    match member.len() <= PLAIN_MEMBER_BYTES_MAX {
        true => SmallVec::from_slice(member),
        false => SmallVec::from_slice(&blake3::hash(member).as_bytes()[..=PLAIN_MEMBER_BYTES_MAX]),
    }
}

/// A score as a number that sorts as the scores do (IEEE 754 totalOrder; minus zero counts as zero).
#[inline]
pub fn score_sort(score: f64) -> u64 {
    let bits = if score == 0.0 { 0 } else { score.to_bits() };
    if bits >> 63 == 1 {
        !bits
    } else {
        bits | 1 << 63
    }
}
