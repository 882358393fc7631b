//! What a relay needs to know about records during a slot move. It reads only their headers, so their checksums must have been checked.

use super::record::{Effect, Record, HEADER_BYTES};
use crate::layout::SLOT_COUNT;
use crate::parts::is_reserved;

/// Each record's effect and bytes.
fn skim(mut data: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    const EFFECT_AT: usize = 3 * 8 + 6;
    std::iter::from_fn(move || {
        let length = u32::from_le_bytes(*data.first_chunk()?) as usize;
        let (record, rest) = data.split_at_checked(length.max(HEADER_BYTES as usize))?;
        data = rest;
        Some((record[EFFECT_AT], record))
    })
}

/// How many keys these entries of a copy have. Subkeys do not count.
pub fn count_keys(entries: &[u8]) -> usize {
    skim(entries)
        .filter(|&(effect, record)| effect == Effect::Set as u8 && !is_reserved(&record[HEADER_BYTES as usize..]))
        .count()
}

/// The slots that a move empties with these records, if any.
pub fn dropped_slots(data: &[u8]) -> Option<[u8; SLOT_COUNT / 8]> {
    let mut dropped = None;
    let flushes = skim(data).filter(|&(effect, _)| effect == Effect::Flush as u8);
    for (flush, _) in flushes.filter_map(|(_, record)| Record::decode(record).ok()) {
        if flush.is_move() {
            for (at, byte) in dropped.get_or_insert([0; SLOT_COUNT / 8]).iter_mut().enumerate() {
                // An empty scope means all slots.
                *byte |= flush.value.get(at).unwrap_or(&u8::MAX);
            }
        }
    }
    dropped
}
