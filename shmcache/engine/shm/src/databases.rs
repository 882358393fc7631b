//! Databases, as clients of the Redis port choose them by SELECT: all lie in the one keyspace, and the keys of those after 0 have a prefix.
//! ```text
//!  0    1    2          3
//! | ff | 'D' | database | ff | the key, as clients know it
//! ```
//! A key has the same slot in every database. What walks all keys passes over those with a prefix, unless its pattern begins with one.

/// Databases that there are.
pub const COUNT: u8 = 16;
pub const PREFIX_BYTES: usize = 4;
const MARKS: [u8; 3] = [0xff, b'D', 0xff];

/// As the beginning of a pattern: the prefix of any of them.
pub const ANY_OTHER: &[u8] = b"\xffD?\xff";

/// What stands before the keys of a database; nothing before those of database 0.
pub fn prefix(database: u8) -> Vec<u8> {
    match database {
        0 => Vec::new(),
        other => vec![MARKS[0], MARKS[1], other, MARKS[2]],
    }
}

/// Call `with` with a key of this database as it is stored.
#[inline]
pub fn with_key(database: u8, key: &[u8], with: impl FnOnce(&[u8])) {
    match database {
        0 => with(key),
        other => with(&[&prefix(other), key].concat()),
    }
}

/// Whether a key (or a pattern for keys) is one of another database than 0.
#[inline]
pub fn has_prefix(key: &[u8]) -> bool {
    matches!(key, [first, second, 1..COUNT, last, ..] if [*first, *second, *last] == MARKS)
}

/// The database of a stored key.
#[inline]
pub fn number_of(key: &[u8]) -> usize {
    if has_prefix(key) {
        key[2] as usize
    } else {
        0
    }
}

/// For each database, its keys and how many of them have a deadline.
pub type Counts = [[u64; 2]; COUNT as usize];

/// A key without its database.
#[inline]
pub fn bare(key: &[u8]) -> &[u8] {
    if has_prefix(key) {
        &key[PREFIX_BYTES..]
    } else {
        key
    }
}

/// Whether a walk over all keys that match a pattern shows this one.
#[inline]
pub fn is_shown(key: &[u8], pattern: Option<&[u8]>) -> bool {
    !has_prefix(key) || pattern.is_some_and(|pattern| has_prefix(pattern) || pattern.starts_with(ANY_OTHER))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::slot_of;

    #[test]
    fn a_key_has_one_slot_in_all_databases() {
        for key in [&b"foo"[..], b"", b"{user}:1", b"\xffD", b"\xffD\x10\xff", b"\xffD\x00\xffk"] {
            for database in 0..COUNT {
                let named = [&prefix(database), key].concat();
                assert_eq!((bare(&named), slot_of(&named)), (key, slot_of(key)));
                assert_eq!(has_prefix(&named), database > 0);
            }
        }
    }
}
