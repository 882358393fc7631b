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
mod trees;
mod view;

pub use leaf::{Format, Leaf, Place};
pub use page::{Head, Node, Slot, BRANCH_SLOTS_MAX, PAGE_HEADER_BYTES, SLOT_BYTES};
pub use trees::Trees;
pub use view::{single_in, single_spans, Buffers, Pages, Torn, View, LEVELS_MAX};

use crate::compact::Compact;
use crate::layout::Kind;
use crate::parts::{id_in, part_key, CollectionId, PartKey, NAME_AT};
use smallvec::SmallVec;

/// An element with more bytes of name and value is a leaf of its own, so that no write copies it.
pub const PACKED_ELEMENT_BYTES_MAX: usize = 512;
/// In the tree of scores by member, a longer member is named by so many bytes of its BLAKE3 digest, and its `member_tag`.
pub const PLAIN_MEMBER_BYTES_MAX: usize = 16;
const TAGGED_BYTES_MAX: usize = 1024;
pub const HEAD_KEY_BYTES: usize = NAME_AT + 1;

/// A field and its value, a member and its score, a chunk of a list, or a stream's entry. A long name is complete.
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
    /// The kind of its log record, in a collection of this kind.
    #[inline]
    pub fn kind_in(&self, collection: Kind) -> Kind {
        if self.is_chunk {
            Kind::ListChunk
        } else {
            collection.part()
        }
    }

    /// How many ranks the element takes.
    #[inline]
    pub fn count(&self) -> u64 {
        match self.is_chunk {
            true => Compact::parse(self.value).map_or(1, |chunk| chunk.count.clamp(1, self.value.len()) as u64),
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

/// The reverse of `head_key`.
#[inline]
pub fn collection_of_head(key: &[u8]) -> CollectionId {
    let CollectionId { slot, id } = id_in(key);
    let id = id >> 8 | u64::from(key[NAME_AT]) << 56;
    CollectionId { slot, id }
}

/// The tree that has the element of this name. A sorted set's second tree repeats the scores of its first.
#[inline]
pub fn tree_of(kind: Kind, name: &[u8]) -> usize {
    usize::from(kind == Kind::Stream && name.first() != Some(&0))
}

/// A member's name in the tree of scores by member.
#[inline]
pub fn member_name(member: &[u8]) -> SmallVec<u8, 24> {
    match member.len() <= PLAIN_MEMBER_BYTES_MAX {
        true => SmallVec::from(member),
        false => digest_name(blake3::hash(member).as_bytes(), member),
    }
}

fn digest_name(digest: &[u8], start: &[u8]) -> SmallVec<u8, 24> {
    let mut name = SmallVec::from(&digest[..PLAIN_MEMBER_BYTES_MAX]);
    name.extend_from_slice_copy(&member_tag(start));
    name
}

/// The end of a long member's `member_name`. It is cheap, so ZSCAN can search for such a member among equal scores.
#[inline]
pub fn member_tag(member: &[u8]) -> [u8; 4] {
    (xxhash_rust::xxh3::xxh3_64(&member[..member.len().min(TAGGED_BYTES_MAX)]) as u32).to_le_bytes()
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
