//! A mark: the versions of a key, a tag or a glob pattern that a failed call has made outdated.
//! ```text
//! 0             8            16     18       24
//! | first stamp | last stamp | kind | length | key or pattern | padding to a word | extension |
//!
//! 0          8       10     12       16
//! | checksum | scope | data | data | 0 | for `Unseen`, a stamp for each of GROUP shards |      the extension
//! ```
//! The checksum of all bytes up to the end of the text identifies the mark. Release 0.3.0 reads no further, and takes an unknown
//! kind for corruption. So the `Scope` of a pattern is in the extension, whose own checksum is seeded with that identity.

use crate::glob;
use crate::slots::{shard_of_slot, slot_of};
use std::borrow::Cow;
use std::ops::RangeInclusive;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

pub const BYTES: usize = 512;
const HEAD_BYTES: usize = 24;
pub const TEXT_BYTES_MAX: usize = BYTES - HEAD_BYTES;
const EXTENSION_HEAD_BYTES: usize = 16;
/// The shards whose stamps fit into one mark.
pub const GROUP: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Key,
    /// A tag's stamp changes with its TTL, so a later stamp does not show that it was replaced.
    Tag,
    Pattern,
    /// A hidden value has got a new stamp with its TTL. This mark deletes nothing, as the one before it may be a pattern.
    Renewed,
}

/// What a pattern stands for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Scope {
    /// Some of the keys that match, such as a long key. It may match other users' keys too, so it only hides.
    Unknown,
    /// A failed `clear`: strings, except for locks.
    Clear,
    /// A failed `delete_matching`: strings, except for locks, and for the tags of the cache with a prefix of this length.
    Values { prefix_bytes: u16, spares_packed: bool },
    /// Keys that were missing when their write was dropped. Only a version that a shard had not stored yet can be outdated, so
    /// each shard of this group has its own first stamp. `table` is the code of their slot table. It only hides.
    Unseen {
        table: u16,
        group: u16,
        firsts: Box<[u64; GROUP]>,
    },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mark<'a> {
    pub kind: Kind,
    pub text: Cow<'a, [u8]>,
    pub stamps: RangeInclusive<u64>,
    pub scope: Scope,
}

/// Whether a key without its prefix is a tuple or UUID: the byte c1, and a msgpack array that begins with an empty extension.
pub fn is_packed_key(key: &[u8]) -> bool {
    matches!(
        key,
        [0xc1, 0x91..=0x9f, 0xc7, 0, ..] | [0xc1, 0xdc, _, _, 0xc7, 0, ..] | [0xc1, 0xdd, _, _, _, _, 0xc7, 0, ..]
    )
}

/// It is never 0 or 1, which the table uses for places without a mark.
fn identity(bytes: &[u8]) -> u64 {
    xxh3_64(bytes) | 2
}

fn word_in(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(*bytes[at..].first_chunk().expect("the word is within the mark"))
}

impl Scope {
    /// Whether a primary deletes the versions that the mark covers.
    pub fn deletes(&self) -> bool {
        matches!(self, Scope::Clear | Scope::Values { .. })
    }

    /// The extension after its checksum.
    fn encode(&self) -> Vec<u8> {
        let (fields, stamps): ([u16; 4], &[u64]) = match self {
            Scope::Unknown => ([0; 4], &[]),
            Scope::Clear => ([1, 0, 0, 0], &[]),
            &Scope::Values {
                prefix_bytes,
                spares_packed,
            } => ([2, prefix_bytes, spares_packed.into(), 0], &[]),
            Scope::Unseen { table, group, firsts } => ([3, *table, *group, 0], &firsts[..]),
        };
        let stamps = stamps.iter().flat_map(|stamp| stamp.to_le_bytes());
        fields.into_iter().flat_map(u16::to_le_bytes).chain(stamps).collect()
    }

    /// None if these bytes are no extension of this mark, such as the remains of an earlier one.
    fn decode(identity: u64, room: &mut [u8], read: impl Fn(usize, &mut [u8])) -> Option<Scope> {
        read(0, room.get_mut(..EXTENSION_HEAD_BYTES)?);
        let [scope, first, second] = [0, 16, 32].map(|shift| (word_in(room, 8) >> shift) as u16);
        let bytes = room.get_mut(..EXTENSION_HEAD_BYTES + if scope == 3 { 8 * GROUP } else { 0 })?;
        read(EXTENSION_HEAD_BYTES, &mut bytes[EXTENSION_HEAD_BYTES..]);
        match scope {
            _ if word_in(bytes, 0) != xxh3_64_with_seed(&bytes[8..], identity) => None,
            1 => Some(Scope::Clear),
            2 => Some(Scope::Values {
                prefix_bytes: first,
                spares_packed: second != 0,
            }),
            3 => {
                let firsts = Box::new(std::array::from_fn(|at| word_in(bytes, EXTENSION_HEAD_BYTES + 8 * at)));
                Some(Scope::Unseen {
                    table: first,
                    group: second,
                    firsts,
                })
            }
            _ => None,
        }
    }
}

impl<'a> Mark<'a> {
    pub fn new(kind: Kind, text: &'a [u8], stamps: RangeInclusive<u64>) -> Mark<'a> {
        Mark {
            kind,
            text: text.into(),
            stamps,
            scope: Scope::Unknown,
        }
    }

    /// A pattern that leaves no room for its scope only hides.
    pub fn pattern(text: &'a [u8], stamps: RangeInclusive<u64>, scope: Scope) -> Mark<'a> {
        let fits = HEAD_BYTES + text.len().next_multiple_of(8) + 8 + scope.encode().len() <= BYTES;
        Mark {
            scope: if fits { scope } else { Scope::Unknown },
            ..Mark::new(Kind::Pattern, text, stamps)
        }
    }

    pub fn into_owned(self) -> Mark<'static> {
        Mark {
            text: self.text.into_owned().into(),
            ..self
        }
    }

    pub fn last(&self) -> u64 {
        *self.stamps.end()
    }

    /// Whether this version of a key is among those that the mark names.
    pub fn covers(&self, key: &[u8], stamp: u64) -> bool {
        if !self.stamps.contains(&stamp) {
            return false;
        }
        if self.kind != Kind::Pattern {
            return *self.text == *key;
        }
        glob::matches(&self.text, key)
            && match &self.scope {
                Scope::Unknown | Scope::Clear => true,
                Scope::Values {
                    prefix_bytes,
                    spares_packed,
                } => !(*spares_packed && key.get(*prefix_bytes as usize..).is_some_and(is_packed_key)),
                Scope::Unseen { table, group, firsts } => {
                    let shard = shard_of_slot(*table, slot_of(key)) as usize;
                    shard / GROUP == *group as usize && firsts[shard % GROUP] <= stamp
                }
            }
    }

    /// Whether this mark hides and deletes all that the other one does.
    pub fn includes(&self, other: &Mark) -> bool {
        let has_scope = match (&self.scope, &other.scope) {
            (Scope::Clear, _) | (Scope::Unknown, Scope::Unseen { .. }) => true,
            (
                Scope::Unseen { table, group, firsts },
                Scope::Unseen {
                    table: its_table,
                    group: its_group,
                    firsts: its_firsts,
                },
            ) => (table, group) == (its_table, its_group) && firsts.iter().zip(its_firsts.iter()).all(|(own, its)| own <= its),
            (own, its) => own == its,
        };
        has_scope && self.text == other.text && self.stamps.start() <= other.stamps.start() && other.last() <= self.last()
    }

    /// The mark's identity, and its bytes, which are whole words.
    pub(super) fn encode(&self) -> (u64, Vec<u8>) {
        let head = [
            *self.stamps.start(),
            self.last(),
            self.kind as u64 | (self.text.len() as u64) << 16,
        ];
        let mut bytes = [head.map(u64::to_le_bytes).as_flattened(), &self.text].concat();
        let (identity, extension) = (identity(&bytes), self.scope.encode());
        bytes.resize(bytes.len().next_multiple_of(8), 0);
        if self.kind == Kind::Pattern && bytes.len() + 8 + extension.len() <= BYTES {
            bytes.extend(xxh3_64_with_seed(&extension, identity).to_le_bytes());
            bytes.extend(extension);
        }
        (identity, bytes)
    }

    /// `read` fills whole words from an offset within the mark. None if the mark does not have the `expected` identity.
    pub(super) fn decode(expected: u64, buffer: &'a mut [u8; BYTES], read: impl Fn(usize, &mut [u8])) -> Option<Mark<'a>> {
        read(0, &mut buffer[..HEAD_BYTES]);
        let (stamps, form) = (word_in(buffer, 0)..=word_in(buffer, 8), word_in(buffer, 16));
        let end = HEAD_BYTES + ((form >> 16) as usize).min(TEXT_BYTES_MAX);
        let (bytes, room) = buffer.split_at_mut(end.next_multiple_of(8));
        read(HEAD_BYTES, &mut bytes[HEAD_BYTES..]);
        let kind = *[Kind::Key, Kind::Tag, Kind::Pattern, Kind::Renewed].get(form as u16 as usize)?;
        let mut mark = (identity(&bytes[..end]) == expected).then(|| Mark::new(kind, &bytes[HEAD_BYTES..end], stamps))?;
        if kind == Kind::Pattern {
            let read_extension = |at, out: &mut [u8]| read(bytes.len() + at, out);
            mark.scope = Scope::decode(expected, room, read_extension).unwrap_or(Scope::Unknown);
        }
        Some(mark)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored_over(place: &mut [u8; BYTES], mark: &Mark) -> Option<Mark<'static>> {
        let (identity, bytes) = mark.encode();
        place[..bytes.len()].copy_from_slice(&bytes);
        let read = |at: usize, out: &mut [u8]| out.copy_from_slice(&place[at..at + out.len()]);
        Mark::decode(identity, &mut [0; BYTES], read).map(Mark::into_owned)
    }

    fn unseen(table: u16, shard: usize, first: u64) -> Scope {
        let mut firsts = Box::new([u64::MAX; GROUP]);
        firsts[shard % GROUP] = first;
        Scope::Unseen {
            table,
            group: (shard / GROUP) as u16,
            firsts,
        }
    }

    #[test]
    fn a_pattern_keeps_its_scope_and_never_inherits_that_of_an_earlier_mark() {
        let values = Scope::Values {
            prefix_bytes: 3,
            spares_packed: true,
        };
        for length in 0..=TEXT_BYTES_MAX {
            let (text, mut place) = (vec![b'k'; length], [0; BYTES]);
            for (scope, length_max) in [(Scope::Clear, 472), (values.clone(), 472), (unseen(64, 40, 7), 216)] {
                let mark = Mark::pattern(&text, 0..=9, scope.clone());
                assert_eq!(mark.scope == scope, length <= length_max);
                assert_eq!(stored_over(&mut place, &mark), Some(mark));
                let hiding = Mark::new(Kind::Pattern, &text, 0..=10);
                assert_eq!(stored_over(&mut place, &hiding), Some(hiding));
            }
        }
    }

    #[test]
    fn missing_keys_cover_only_the_later_versions_of_their_own_shard() {
        for table in [64, 64 | 1 << 15] {
            let mark = Mark::pattern(b"*", 5..=9, unseen(table, 40, 7));
            for key in (0..1000).map(|number: u32| number.to_string().into_bytes()) {
                let is_own = shard_of_slot(table, slot_of(&key)) == 40;
                assert_eq!(
                    [6, 7, 9, 10].map(|stamp| mark.covers(&key, stamp)),
                    [false, is_own, is_own, false]
                );
            }
        }
    }
}
