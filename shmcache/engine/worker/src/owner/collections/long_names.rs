//! Fields and members that are too long for a part's key.
//!
//! ```text
//!  key, LONG_KEY_BYTES                                                 value
//!  0                  14             18                   50
//! | PREFIX, slot, id | rest's length | BLAKE3 of the name | name's start | name's rest | the element's value |
//! ```
//! The digest makes the key unique. The key ends at a word, so the name is contiguous in the entry. The log, the files and
//! replication treat it as any other part. Earlier releases refuse a record with so long a key.

use super::large::Large;
use crate::owner::{Entry, Owner};
use protocol::Refused;
use shm::layout::roots::has_long_names;
use shm::layout::{Kind, Meta, LONG_NAMES_LOG_VERSION, MAX_VALUE_BYTES, WORD};
use shm::memory::OwnerMap;
use shm::parts::{part_key, CollectionId, PartKey, LONG_KEY_BYTES, MAX_NAME_BYTES, NAME_AT};

const DIGEST_AT: usize = NAME_AT + size_of::<u32>();
const START_AT: usize = DIGEST_AT + blake3::OUT_LEN;
const START_BYTES: usize = LONG_KEY_BYTES - START_AT;

const _: () = assert!(LONG_KEY_BYTES.is_multiple_of(WORD as usize) && START_BYTES <= MAX_NAME_BYTES);

/// The key of the part with this name, of any length.
#[inline]
pub fn key_of(collection: CollectionId, name: &[u8]) -> PartKey {
    if name.len() > MAX_NAME_BYTES {
        return long_key(collection, name);
    }
    part_key(collection.slot, collection.id, name)
}

#[cold]
fn long_key(collection: CollectionId, name: &[u8]) -> PartKey {
    let (start, rest) = name.split_at(START_BYTES);
    let fields = [&(rest.len() as u32).to_le_bytes()[..], blake3::hash(name).as_bytes(), start].concat();
    part_key(collection.slot, collection.id, &fields)
}

#[inline]
pub fn has_long_key(meta: Meta) -> bool {
    meta.key_bytes() == LONG_KEY_BYTES as u64
}

/// The name and the element's value in the entry at this position, which has a long key.
#[cold]
pub fn split(map: &OwnerMap, at: u64, meta: Meta) -> (&[u8], &[u8]) {
    let entry = map.slice(at + meta.key_at(), meta.key_bytes() + meta.value_bytes());
    let rest_bytes = u32::from_le_bytes(entry[NAME_AT..DIGEST_AT].try_into().expect("four bytes"));
    // A tombstone has no value.
    entry[START_AT..].split_at(START_BYTES + meta.value_bytes().min(rest_bytes.into()) as usize)
}

impl Owner {
    /// As `put_part`, for a name that is longer than `MAX_NAME_BYTES`.
    #[cold]
    pub(super) fn put_long_part(&mut self, large: &Large, name: &[u8], value: &[u8], deadline: u64) -> Result<(), Refused> {
        // The names of a stream's parts have 16 bits for the length of the group's name.
        if large.kind == Kind::Stream {
            return Err(Refused::NameTooLong);
        }
        let rest = &name[START_BYTES..];
        if rest.len() + value.len() > MAX_VALUE_BYTES {
            return Err(Refused::ValueTooLong);
        }
        self.put(
            &long_key(large.collection(), name),
            large.kind.part(),
            &[rest, value].concat(),
            deadline,
        )?;
        self.collections.by_id.get_or_default(large.collection()).has_long_names = true;
        self.collections.has_long_names = true;
        Ok(())
    }

    /// What the collection's next root has to say.
    #[inline]
    pub(super) fn has_long_names(&self, large: &Large) -> bool {
        let has_got_one = || {
            self.collections
                .get(large.collection())
                .is_some_and(|known| known.has_long_names)
        };
        large.has_long_names || self.collections.has_long_names && has_got_one()
    }

    /// The meta to store in a new entry. If earlier releases would misread the entry, this keeps them from it.
    #[inline]
    pub(in crate::owner) fn fence_long_names(&self, meta: Meta, value: &[u8]) -> Meta {
        let is_root = meta.is_collection() && has_long_names(value);
        if is_root || has_long_key(meta) {
            self.log.require(LONG_NAMES_LOG_VERSION);
        }
        if is_root {
            meta.with_long_names()
        } else {
            meta
        }
    }

    /// The hash's value or the score in a part.
    #[inline]
    pub fn element_value(&self, part: &Entry) -> &[u8] {
        if has_long_key(part.meta) {
            return split(&self.map, part.offset.at(), part.meta).1;
        }
        self.value(part)
    }
}
