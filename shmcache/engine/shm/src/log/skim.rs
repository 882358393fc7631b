//! Reads the headers and keys of log records without verifying their checksums.

use super::record::{record_bytes, Effect, FLAG_MORE, HEADER_BYTES};

pub struct Skimmed<'a> {
    /// The whole record.
    pub bytes: &'a [u8],
    pub key: &'a [u8],
    pub has_more: bool,
    effect: u8,
}

impl Skimmed<'_> {
    #[inline]
    pub fn is(&self, effect: Effect) -> bool {
        self.effect == effect as u8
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

/// The records of `data`, up to the first one whose lengths are impossible.
pub fn skim_all(mut data: &[u8]) -> impl Iterator<Item = Skimmed<'_>> {
    std::iter::from_fn(move || {
        let record = skim(data)?;
        data = &data[record.bytes.len()..];
        Some(record)
    })
}
