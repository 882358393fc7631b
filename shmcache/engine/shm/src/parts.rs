//! Subkeys: how log records and stored files name the elements of large collections.
//!
//! A large collection is a root entry under its key, and a tree of elements (`tree/`). Each element is logged under a key that no
//! user can give:
//! ```text
//!  0        4      6          14
//! | PREFIX | slot | id        | name: the hash's field, the member, or the position in the list (8 bytes, big-endian)
//! ```
//! The slot is that of the collection's key, so elements go wherever their root goes. A key that is deleted and created again has
//! another id, so no lookup finds the elements of its former value.
//!
//! A name that is too long for such a key continues in the value:
//! ```text
//!  key, LONG_KEY_BYTES                                                 value
//!  0                  14             18                   50
//! | PREFIX, slot, id | rest's length | BLAKE3 of the name | name's start | name's rest | the element's value |
//! ```
//! The digest makes the key unique. The key ends at a word, so the name is contiguous in an entry.

use crate::layout::MAX_KEY_BYTES;
use smallvec::SmallVec;
use std::borrow::Cow;
use std::hash::{Hash, Hasher};

/// No user key may begin with this.
pub const PREFIX: [u8; 4] = [0xff, b'P', 0x00, 0xff];
const SLOT_AT: usize = 4;
const ID_AT: usize = 6;
pub const NAME_AT: usize = 14;
/// Longest field or member that fits into a key.
pub const MAX_NAME_BYTES: usize = MAX_KEY_BYTES - NAME_AT;
/// The key of a part with a longer name has exactly this length. No other key is as long.
pub const LONG_KEY_BYTES: usize = MAX_KEY_BYTES + 8;

const DIGEST_AT: usize = NAME_AT + size_of::<u32>();
pub const LONG_START_AT: usize = DIGEST_AT + blake3::OUT_LEN;
/// So many bytes of a long name are in its key.
pub const LONG_START_BYTES: usize = LONG_KEY_BYTES - LONG_START_AT;

const _: () = assert!(LONG_KEY_BYTES.is_multiple_of(8) && LONG_START_BYTES <= MAX_NAME_BYTES);

/// Keys up to here need no memory of their own.
const SHORT_BYTES: usize = 64;
pub type PartKey = SmallVec<u8, SHORT_BYTES>;

/// Identifies a large collection. The id alone does not: stored data from earlier releases can have one id in several slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CollectionId {
    pub slot: u16,
    pub id: u64,
}

impl Hash for CollectionId {
    #[inline]
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.id ^ self.slot as u64);
    }
}

#[inline]
pub fn is_part_key(key: &[u8]) -> bool {
    key.len() >= NAME_AT && key[..SLOT_AT] == PREFIX
}

/// Whether an entry can have this key.
#[inline]
pub fn is_storable(key: &[u8]) -> bool {
    key.len() <= MAX_KEY_BYTES || key.len() == LONG_KEY_BYTES && is_part_key(key)
}

/// True for a key that is kept for the parts.
#[inline]
pub fn is_reserved(key: &[u8]) -> bool {
    key.len() >= PREFIX.len() && key[..SLOT_AT] == PREFIX
}

#[inline]
pub fn part_key(slot: u16, id: u64, name: &[u8]) -> PartKey {
    // Filled in where it stays: a vector that grows piece by piece takes as long as the look-up, and to move one that was just written byte by byte nearly so.
    let length = NAME_AT + name.len();
    let mut key = if length <= SHORT_BYTES {
        PartKey::inline([0; SHORT_BYTES])
    } else {
        PartKey::from(vec![0; length])
    };
    key.truncate(length);
    let bytes = key.as_mut_slice();
    bytes[..SLOT_AT].copy_from_slice(&PREFIX);
    bytes[SLOT_AT..ID_AT].copy_from_slice(&slot.to_le_bytes());
    bytes[ID_AT..NAME_AT].copy_from_slice(&id.to_le_bytes());
    bytes[NAME_AT..].copy_from_slice(name);
    key
}

/// The subkey of an element with this name, of any length.
#[inline]
pub fn key_of(collection: CollectionId, name: &[u8]) -> PartKey {
    if name.len() <= MAX_NAME_BYTES {
        return part_key(collection.slot, collection.id, name);
    }
    let (start, rest) = name.split_at(LONG_START_BYTES);
    let fields = [&(rest.len() as u32).to_le_bytes()[..], blake3::hash(name).as_bytes(), start].concat();
    part_key(collection.slot, collection.id, &fields)
}

/// What a record or entry has as its value for this element.
#[inline]
pub fn stored_value<'a>(name: &[u8], value: &'a [u8]) -> Cow<'a, [u8]> {
    match name.len() <= MAX_NAME_BYTES {
        true => Cow::Borrowed(value),
        false => Cow::Owned([&name[LONG_START_BYTES..], value].concat()),
    }
}

/// The reverse of `key_of` and `stored_value`: an element's name and value.
#[inline]
pub fn name_and_value<'a>(key: &'a [u8], value: &'a [u8]) -> (Cow<'a, [u8]>, &'a [u8]) {
    if key.len() != LONG_KEY_BYTES {
        return (Cow::Borrowed(name_in(key)), value);
    }
    let (rest, value) = value.split_at(long_rest_bytes(key).min(value.len()));
    (Cow::Owned([&key[LONG_START_AT..], rest].concat()), value)
}

/// How many bytes of a long name are in the value. `key` may be cut after `LONG_START_AT` bytes.
pub fn long_rest_bytes(key: &[u8]) -> usize {
    u32::from_le_bytes(key[NAME_AT..DIGEST_AT].try_into().expect("four bytes")) as usize
}

pub fn long_digest(key: &[u8]) -> &[u8] {
    &key[DIGEST_AT..LONG_START_AT]
}

/// The slot of a part key.
#[inline]
pub fn slot_in(key: &[u8]) -> u16 {
    u16::from_le_bytes([key[SLOT_AT], key[SLOT_AT + 1]])
}

/// The collection of a part key.
#[inline]
pub fn id_in(key: &[u8]) -> CollectionId {
    CollectionId {
        slot: slot_in(key),
        id: u64::from_le_bytes(key[ID_AT..NAME_AT].try_into().expect("eight bytes")),
    }
}

#[inline]
pub fn name_in(key: &[u8]) -> &[u8] {
    &key[NAME_AT..]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::slot_of;

    #[test]
    fn a_part_lies_in_the_slot_of_its_collection() {
        let key = part_key(slot_of(b"foo"), 7, b"{bar}");
        assert!(is_part_key(&key));
        assert_eq!(
            (slot_of(&key), id_in(&key).id, name_in(&key)),
            (slot_of(b"foo"), 7, &b"{bar}"[..])
        );
        assert!(!is_part_key(b"foo") && !is_reserved(b"foo") && is_reserved(&PREFIX));
    }
}
