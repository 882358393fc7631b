//! Reads the headers and keys of log records without verifying their checksums.

use super::body::{is_special, Body};
use super::record::{record_bytes, Effect, Record, FLAG_MORE, HEADER_BYTES};
use crate::slots::SlotSet;

pub struct Skimmed<'a> {
    pub bytes: &'a [u8],
    pub key: &'a [u8],
    pub has_more: bool,
    effect: u8,
}

impl<'a> Skimmed<'a> {
    #[inline]
    pub fn is(&self, effect: Effect) -> bool {
        self.effect == effect as u8
    }

    fn word(&self, number: usize) -> u64 {
        u64::from_le_bytes(self.bytes[number * 8..][..8].try_into().expect("eight bytes"))
    }

    pub fn seq(&self) -> u64 {
        self.word(1)
    }

    pub fn stamp(&self) -> u64 {
        self.word(2)
    }

    pub fn effect(&self) -> Option<Effect> {
        Effect::from_code(self.effect)
    }

    /// As `Record::body`. A corrupt record counts as a write, and the worker that applies it reports the error.
    #[inline]
    pub fn body(&self) -> Body<'a> {
        if !self.is(Effect::Flush) && !is_special(self.key) {
            return Body::Write;
        }
        Record::parse(self.bytes, false).map_or(Body::Write, |(record, _)| record.body())
    }

    /// The slots that the record empties, if it is the flush that ends a slot move.
    #[inline]
    pub fn dropped_slots(&self) -> Option<SlotSet> {
        let (flush, _) = self.is(Effect::Flush).then(|| Record::decode(self.bytes).ok())??;
        flush.is_move().then(|| SlotSet::of_scope(flush.value))
    }
}

/// The record at the start of `data`, unless its lengths are impossible.
#[inline]
pub fn skim(data: &[u8]) -> Option<Skimmed<'_>> {
    let header = data.first_chunk::<{ HEADER_BYTES as usize }>()?;
    let number = |at: usize| u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]) as usize;
    let (bytes, key_bytes) = (number(0), number(32));
    (bytes <= data.len() && record_bytes(key_bytes, number(36)) == bytes as u64).then(|| Skimmed {
        bytes: &data[..bytes],
        key: &data[header.len()..][..key_bytes],
        has_more: header[31] & FLAG_MORE != 0,
        effect: header[30],
    })
}

pub fn skim_all(mut data: &[u8]) -> impl Iterator<Item = Skimmed<'_>> {
    std::iter::from_fn(move || {
        let record = skim(data)?;
        data = &data[record.bytes.len()..];
        Some(record)
    })
}
