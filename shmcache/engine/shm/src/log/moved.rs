//! What a relay needs to know about records during a slot move. It reads only their headers, so their checksums must have been checked.

use super::body::Route;
use super::record::{Effect, Regrouped};
use super::skim::skim_all;
use crate::parts::is_reserved;
use crate::slots::{slot_of, SlotSet};

/// Count the keys in these records of a slot move. Elements of large collections do not count.
pub fn count_keys(entries: &[u8]) -> usize {
    skim_all(entries)
        .filter(|record| record.is(Effect::Set) && !is_reserved(record.key))
        .count()
}

/// The slots that a move empties with these records, if any.
pub fn dropped_slots(data: &[u8]) -> Option<SlotSet> {
    skim_all(data)
        .filter_map(|record| record.dropped_slots())
        .reduce(|all, slots| all.or(&slots))
}

/// Split `data` into the flushes that end slot moves, and the other records, omitting writes that those flushes delete. Applying
/// the flushes first has the effect of `data`, and lets the rest be one atomic group.
pub fn drops_first(data: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let mut later: Vec<SlotSet> = skim_all(data).filter_map(|record| record.dropped_slots()).collect();
    let (mut drops, mut rest) = (Vec::new(), Regrouped::onto(Vec::with_capacity(data.len())));
    for record in skim_all(data) {
        let has_slot = matches!(record.body().route(), Route::Slot);
        let slot = slot_of(record.key);
        if record.dropped_slots().is_some() {
            later.remove(0);
            drops.extend_from_slice(record.bytes);
        } else if !(has_slot && later.iter().any(|slots| slots.has(slot))) {
            rest.push(record.bytes);
        }
        if !record.has_more {
            rest.end_group();
        }
    }
    (drops, rest.bytes)
}
