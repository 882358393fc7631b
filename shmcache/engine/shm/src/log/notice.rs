//! Notices: records that carry the keyspace event of a write that a later write of its group has replaced.
//!
//! A notice has that write's stamp, event, deadline and `created` flag. It is encoded as the deletion of a subkey that never
//! exists, so it is routed with its key's slot, and releases that do not know it find nothing to delete:
//! ```text
//! key     | PREFIX | slot | collection id 0 | the write's effect (1 byte) |
//! value   the write's key
//! ```

use super::record::{record_bytes, Effect, Record};
use crate::parts::{id_in, is_part_key, part_key, PartKey, NAME_AT};
use crate::slots::slot_of;

/// Commands log notices only while a tailer of this name is registered.
pub const TAILER_NAME: &str = "hub";
const KEY_BYTES: usize = NAME_AT + 1;

/// The record's key for a write of `key`.
pub fn key(key: &[u8], effect: Effect) -> PartKey {
    part_key(slot_of(key), 0, &[effect as u8])
}

/// The record's length for a write of `key`.
pub fn bytes(key: &[u8]) -> u64 {
    record_bytes(KEY_BYTES, key.len())
}

impl<'a> Record<'a> {
    /// If this is a notice: the replaced write, without its value.
    #[inline]
    pub fn replaced_write(&self) -> Option<Record<'a>> {
        if self.effect != Effect::Delete || self.key.len() != KEY_BYTES || !is_part_key(self.key) || id_in(self.key).id != 0 {
            return None;
        }
        Some(Record {
            effect: Effect::from_code(self.key[NAME_AT])?,
            key: self.value,
            value: &[],
            ..*self
        })
    }
}
