//! The values of a large collection's entries: its root, a hidden root, and a sorted set's scores.

use super::*;

/// First byte of a collection's value: everything is in this entry, or in parts.
pub const FORM_COMPACT: u8 = 1;
pub const FORM_LARGE: u8 = 2;
/// Value of a root: form, a byte that is 1 once the collection has had a long name (`parts.rs`), and the id in the second word.
pub const ROOT_BYTES: usize = 16;

/// The value of a large collection's root.
pub fn root_value(id: u64, has_long_names: bool) -> [u8; ROOT_BYTES] {
    let mut value = [0; ROOT_BYTES];
    value[0] = FORM_LARGE;
    value[1] = has_long_names.into();
    value[8..].copy_from_slice(&id.to_le_bytes());
    value
}

/// The id in a collection's value; None if it is compact.
pub fn root_id(value: &[u8]) -> Option<u64> {
    if value.len() == ROOT_BYTES && value[0] == FORM_LARGE {
        Some(u64::from_le_bytes(value[8..].try_into().expect("eight bytes")))
    } else {
        None
    }
}

/// Of a collection's value; false if it is compact.
#[inline]
pub fn has_long_names(value: &[u8]) -> bool {
    matches!(value, [FORM_LARGE, 1, ..])
}

pub const HIDDEN_ROOT_BYTES: usize = 24;

/// The value of the tombstone: three little-endian words.
pub struct HiddenRoot {
    pub id: u64,
    /// Of the key, unix ms; 0 = none.
    pub deadline: u64,
    pub kind: Kind,
    /// In the byte after the kind.
    pub has_long_names: bool,
}

impl HiddenRoot {
    pub fn parse(value: &[u8]) -> Option<HiddenRoot> {
        let value: &[u8; HIDDEN_ROOT_BYTES] = value.try_into().ok()?;
        let word = |at: usize| u64::from_le_bytes(value[at..at + 8].try_into().expect("eight bytes"));
        Some(HiddenRoot {
            id: word(0),
            deadline: word(8),
            kind: Kind::from_code(value[16]).filter(|kind| kind.is_collection())?,
            has_long_names: value[17] == 1,
        })
    }

    pub fn to_value(&self) -> Vec<u8> {
        let kind = self.kind as u64 | u64::from(self.has_long_names) << 8;
        [self.id, self.deadline, kind].map(u64::to_le_bytes).concat()
    }
}

/// The score in a sorted set's part.
pub fn score_of(value: &[u8]) -> f64 {
    value
        .get(..8)
        .map_or(0.0, |bytes| f64::from_le_bytes(bytes.try_into().expect("eight bytes")))
}
