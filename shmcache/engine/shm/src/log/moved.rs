//! What a relay needs to know about records during a slot move. It reads only their headers, so their checksums must have been checked.

use super::record::{Effect, Record};
use super::skim::skim_all;
use crate::layout::SLOT_COUNT;
use crate::parts::is_reserved;

/// How many keys these entries of a copy have. Subkeys do not count.
pub fn count_keys(entries: &[u8]) -> usize {
    skim_all(entries)
        .filter(|record| record.is(Effect::Set) && !is_reserved(record.key))
        .count()
}

/// The slots that a move empties with these records, if any.
pub fn dropped_slots(data: &[u8]) -> Option<[u8; SLOT_COUNT / 8]> {
    let mut dropped = None;
    let flushes = skim_all(data).filter(|record| record.is(Effect::Flush));
    for (flush, _) in flushes.filter_map(|record| Record::decode(record.bytes).ok()) {
        if flush.is_move() {
            for (at, byte) in dropped.get_or_insert([0; SLOT_COUNT / 8]).iter_mut().enumerate() {
                // An empty scope means all slots.
                *byte |= flush.value.get(at).unwrap_or(&u8::MAX);
            }
        }
    }
    dropped
}
