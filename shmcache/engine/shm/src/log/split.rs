//! A stream of log records divided among the shards of another host, which may have another number of shards.

use super::body::Route;
use super::record::{records, Record, Regrouped};
use crate::layout::SLOT_COUNT;
use crate::slots::slot_of;

const BITMAP_BYTES: usize = SLOT_COUNT / 8;

/// The offset of a corrupt record, and what is wrong with it.
pub type Damage = (usize, &'static str);

pub fn check(data: &[u8]) -> Result<u64, Damage> {
    let mut count = 0;
    for item in records(data) {
        item?;
        count += 1;
    }
    Ok(count)
}

/// Give each record to the shard that `slots` names for its slot, in order. A group becomes one group in each shard that has a
/// part of it. The records of `drop_node` are left out, unless that is 0.
pub fn split(data: &[u8], slots: &[u16], shards: usize, drop_node: u16) -> Result<Vec<Vec<u8>>, Damage> {
    split_noting(data, slots, shards, drop_node, |_| false).map(|(parts, _)| parts)
}

/// As `split`, but also leaves out the records that `is_known` accepts, and returns whether a group spans several shards.
pub fn split_noting(
    data: &[u8],
    slots: &[u16],
    shards: usize,
    drop_node: u16,
    is_known: impl Fn(&Record) -> bool,
) -> Result<(Vec<Vec<u8>>, bool), Damage> {
    debug_assert!(slots.len() == SLOT_COUNT && slots.iter().all(|&shard| (shard as usize) < shards));
    let room = data.len() / shards / 8 * 9;
    let mut parts: Vec<Regrouped> = (0..shards).map(|_| Regrouped::onto(Vec::with_capacity(room))).collect();
    // These shards have got a record of the current group.
    let mut touched: Vec<usize> = Vec::new();
    let mut at = 0;
    let (mut open, mut is_spread) = (false, false);
    for item in records(data) {
        let (record, end) = item?;
        let bytes = &data[at..end];
        if (drop_node == 0 || record.node != drop_node) && !is_known(&record) {
            let mut give = |shard: usize| {
                parts[shard].push(bytes);
                touched.push(shard);
            };
            match record.body().route() {
                Route::Slot | Route::Instance => give(slots[slot_of(record.key) as usize].into()),
                Route::Slots(scope) => shards_in(scope, slots, shards)
                    .map_err(|what| (at, what))?
                    .into_iter()
                    .for_each(give),
                Route::Nowhere => {}
            }
        }
        open = record.more;
        if !open {
            is_spread |= touched.iter().any(|&shard| shard != touched[0]);
            for shard in touched.drain(..) {
                parts[shard].end_group();
            }
        }
        at = end;
    }
    if open {
        return Err((at, "the records end within a group"));
    }
    Ok((parts.into_iter().map(|part| part.bytes).collect(), is_spread))
}

fn shards_in(scope: &[u8], slots: &[u16], shards: usize) -> Result<Vec<usize>, &'static str> {
    let named: Box<dyn Fn(usize) -> bool> = match scope.len() {
        0 => Box::new(|_| true),
        BITMAP_BYTES => Box::new(|slot| scope[slot / 8] >> (slot % 8) & 1 == 1),
        _ => return Err("a flush has neither all slots nor a bitmap of them"),
    };
    let mut owns = vec![false; shards];
    for (slot, &shard) in slots.iter().enumerate() {
        owns[shard as usize] |= named(slot);
    }
    Ok((0..shards).filter(|&shard| owns[shard]).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::Effect;

    fn record<'a>(key: &'a [u8], effect: Effect, value: &'a [u8], node: u16, more: bool) -> Record<'a> {
        Record {
            seq: 1,
            stamp: 2,
            epoch: 3,
            node,
            effect,
            more,
            value,
            ..Record::deletion(key)
        }
    }

    fn encoded(all: &[Record]) -> Vec<u8> {
        let mut bytes = Vec::new();
        all.iter().for_each(|record| record.encode(&mut bytes));
        bytes
    }

    /// The lower half of the slots is shard 0's.
    fn halves() -> Vec<u16> {
        (0..SLOT_COUNT).map(|slot| (slot >= SLOT_COUNT / 2) as u16).collect()
    }

    #[test]
    fn a_group_becomes_one_group_per_shard() {
        // foo: slot 12182; bar: 5061; the empty key: 0.
        let set = |key, more| record(key, Effect::Set, b"v", 0, more);
        let data = encoded(&[
            set(b"foo", true),
            set(b"bar", true),
            set(b"foo", true),
            set(b"", false),
            set(b"foo", false),
        ]);
        let parts = split(&data, &halves(), 2, 0).unwrap();
        assert_eq!(parts[0], encoded(&[set(b"bar", true), set(b"", false)]));
        assert_eq!(
            parts[1],
            encoded(&[set(b"foo", true), set(b"foo", false), set(b"foo", false)])
        );
    }

    #[test]
    fn own_records_are_left_out() {
        let set = |node, more| record(b"foo", Effect::Set, b"v", node, more);
        let data = encoded(&[set(1, true), set(2, false), set(2, false)]);
        assert_eq!(split(&data, &halves(), 2, 2).unwrap(), [vec![], encoded(&[set(1, false)])]);
        assert_eq!(split(&data, &halves(), 2, 0).unwrap(), [vec![], data]);
    }

    #[test]
    fn a_flush_goes_to_whom_it_concerns() {
        let everything = encoded(&[record(b"", Effect::Flush, b"", 0, false)]);
        assert_eq!(
            split(&everything, &halves(), 3, 0).unwrap(),
            [everything.clone(), everything, vec![]]
        );
        let mut bitmap = [0; BITMAP_BYTES];
        bitmap[BITMAP_BYTES - 1] = 1;
        let one_slot = encoded(&[record(b"", Effect::Flush, &bitmap, 0, false)]);
        assert_eq!(split(&one_slot, &halves(), 2, 0).unwrap(), [vec![], one_slot]);
        let neither = encoded(&[record(b"", Effect::Flush, b"x", 0, false)]);
        assert!(split(&neither, &halves(), 2, 0).is_err());
    }

    #[test]
    fn half_a_group_is_an_error() {
        let data = encoded(&[record(b"foo", Effect::Set, b"v", 0, true)]);
        assert_eq!(
            split(&data, &halves(), 2, 0),
            Err((data.len(), "the records end within a group"))
        );
    }
}
