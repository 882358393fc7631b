//! A slice of a full sync or slot move, cut into the steps in which the receiver's workers apply it.
//!
//! The caller has verified the slice's checksum, and each worker verifies the records that it applies. So a slice that
//! belongs to one shard is only skimmed.

use super::body::Route;
use super::skim::skim;
use super::split::{split, Damage};
use crate::slots::slot_of;
use std::borrow::Cow;

/// A shard's number and its records.
pub type Share<'a> = (usize, Cow<'a, [u8]>);

/// The shard that all of these records belong to, if there is one.
pub fn only_shard(mut data: &[u8], slots: &[u16]) -> Option<usize> {
    let (mut only, mut is_open) = (None, false);
    while !data.is_empty() {
        let record = skim(data).filter(|record| matches!(record.body().route(), Route::Slot | Route::Instance))?;
        let shard = slots[slot_of(record.key) as usize] as usize;
        if *only.get_or_insert(shard) != shard {
            return None;
        }
        (data, is_open) = (&data[record.bytes.len()..], record.has_more);
    }
    only.filter(|_| !is_open)
}

/// As `split`, but records that all belong to one shard are not copied.
pub fn divide<'a>(data: &'a [u8], slots: &[u16], shards: usize) -> Result<Vec<Share<'a>>, Damage> {
    Ok(match only_shard(data, slots) {
        Some(shard) => vec![(shard, Cow::Borrowed(data))],
        None => split(data, slots, shards, 0)?
            .into_iter()
            .map(Cow::Owned)
            .enumerate()
            .collect(),
    })
}

/// Cut the records into pieces of `bytes`, rounded up to a whole record.
pub fn pieces(mut records: &[u8], bytes: usize) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let mut end = if records.len() <= bytes { records.len() } else { 0 };
        while end < bytes.min(records.len()) {
            // The receiver reports a corrupt record.
            end = skim(&records[end..]).map_or(records.len(), |record| end + record.bytes.len());
        }
        let piece;
        (piece, records) = records.split_at(end);
        (end > 0).then_some(piece)
    })
}

/// Cut one shard's records between groups into steps of at most `max_bytes`. A larger group is a step of its own.
pub fn steps(mut share: &[u8], max_bytes: usize) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (mut at, mut end) = (0, 0);
        while let Some(record) = skim(&share[at..]) {
            at += record.bytes.len();
            if at > max_bytes && end > 0 {
                break;
            }
            if !record.has_more {
                end = at;
            }
        }
        let step;
        (step, share) = share.split_at(end);
        (end > 0).then_some(step)
    })
}
