//! Log records: effects with absolute values, so that applying one twice changes nothing (docs/internals/log-and-files.md).
//!
//! ```text
//!  word 0   length, bytes, a multiple of 8 (32) | CRC-32C of all that follows (32)
//!  word 1   sequence number, dense per shard
//!  word 2   stamp
//!  word 3   epoch (32) | node (9) | event (7) | effect (8) | kind of the value, 0 = string (4) | flags (4)
//!  word 4   key bytes (32) | value bytes (32)
//!  word 5   deadline, unix ms; 0 = none
//!  key      padded with zeros to a multiple of 8
//!  value    padded likewise
//! ```
//! A filler at the ring's end, where the next record does not fit, is word 0 alone with FILLER in its length's top bit.

use crate::layout::{padded, Kind, Origin, MAX_NODE, MAX_VALUE_BYTES, WORD};

pub const HEADER_BYTES: u64 = 6 * WORD;
pub const FILLER: u32 = 1 << 31;
/// More records of the same atomic group follow.
pub const FLAG_MORE: u8 = 1;
pub const FLAG_CREATED: u8 = 2;
/// The upper half of the flags byte is the value's kind.
const KIND_SHIFT: u32 = 4;
const EVENT_SHIFT: u32 = 41;
const MAX_EVENT: u8 = 127;

/// What a record did. Numbers are stored: never reuse one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Effect {
    Set = 1,
    Delete = 2,
    /// The key's deadline is now this; its value is unchanged.
    Deadline = 3,
    Expired = 4,
    Evicted = 5,
    /// The shard's keys are deleted. The record has no key.
    Flush = 6,
    /// As Set, but the value is too large for the ring: `value` is its offset and length in the data region, 8 bytes each. A tailer
    /// reads the key, and takes the value if it still has this stamp; if not, a later record has a newer one.
    SetRef = 7,
    /// Subkeys of the key's large collection changed. Its root gets this stamp, and keeps its value and deadline.
    Changed = 8,
    /// Refers to an atomic group that is too large for the ring: `value` is its offset and length in the overflow area
    /// (`annex.rs`), 8 bytes each. The header is that of the group's first record. Tailers get the group's records instead.
    Group = 9,
    /// A range of the key's string changed. `value` is the range's offset (8 bytes), the entry's offset in the writer's region
    /// (8 bytes), and the new bytes. A shorter string is padded with zeros first.
    Patch = 10,
    /// A part of the key's compact collection changed: `value` builds it from its previous version (`splice.rs`).
    Splice = 11,
}

impl Effect {
    pub fn from_code(code: u8) -> Option<Effect> {
        Some(match code {
            1 => Effect::Set,
            2 => Effect::Delete,
            3 => Effect::Deadline,
            4 => Effect::Expired,
            5 => Effect::Evicted,
            6 => Effect::Flush,
            7 => Effect::SetRef,
            8 => Effect::Changed,
            9 => Effect::Group,
            10 => Effect::Patch,
            11 => Effect::Splice,
            _ => return None,
        })
    }

    /// Whether the record modifies an existing entry, and does not contain its whole value.
    pub fn keeps_value(self) -> bool {
        matches!(self, Effect::Deadline | Effect::Changed | Effect::Patch | Effect::Splice)
    }

    /// Whether the record has only a part of the new value, which some receivers cannot apply.
    #[inline]
    pub fn is_partial(self) -> bool {
        matches!(self, Effect::Patch | Effect::Splice)
    }

    pub fn name(self) -> &'static str {
        match self {
            Effect::Set => "set",
            Effect::Delete => "delete",
            Effect::Deadline => "expire_at",
            Effect::Expired => "expired",
            Effect::Evicted => "evicted",
            Effect::Flush => "flush",
            Effect::SetRef => "set_ref",
            Effect::Changed | Effect::Patch | Effect::Splice => "changed",
            Effect::Group => "group",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Record<'a> {
    pub seq: u64,
    pub stamp: u64,
    pub epoch: u32,
    pub node: u16,
    pub effect: Effect,
    /// The type of the value; String if the record has none.
    pub kind: Kind,
    /// The keyspace event, as a row number in `events.rs`. 0 means that it is derived from `effect`.
    pub event: u8,
    pub more: bool,
    /// The write has created its key. `Body::Sweep` and `Body::Libraries` reuse this bit for flags of their own.
    pub created: bool,
    pub deadline: u64,
    pub key: &'a [u8],
    pub value: &'a [u8],
}

pub fn record_bytes(key: usize, value: usize) -> u64 {
    HEADER_BYTES + padded(key as u64) + padded(value as u64)
}

impl<'a> Record<'a> {
    pub fn deletion(key: &'a [u8]) -> Record<'a> {
        let (effect, kind) = (Effect::Delete, Kind::String);
        Record {
            seq: 0,
            stamp: 0,
            epoch: 0,
            node: 0,
            effect,
            kind,
            event: 0,
            more: false,
            created: false,
            deadline: 0,
            key,
            value: &[],
        }
    }

    /// The version that decides whether the record is newer than an entry.
    #[inline]
    pub fn origin(&self) -> Origin {
        Origin {
            stamp: self.stamp,
            node: self.node,
        }
    }

    /// Whether a slot move has logged the record. Clients are not notified of such records.
    #[inline]
    pub fn is_move(&self) -> bool {
        crate::events::is_move(self.event)
    }

    /// The offset and length in the value of a SetRef or Group record.
    pub fn place(&self) -> Option<(u64, u64)> {
        let (at, bytes) = self.value.split_first_chunk::<8>()?;
        Some((u64::from_le_bytes(*at), u64::from_le_bytes(bytes.try_into().ok()?)))
    }

    pub fn patch(&self) -> Option<(usize, &'a [u8])> {
        let (at, rest) = self.value.split_first_chunk::<8>()?;
        let (_, bytes) = rest.split_first_chunk::<8>()?;
        let at = usize::try_from(u64::from_le_bytes(*at)).ok()?;
        (at <= MAX_VALUE_BYTES && at + bytes.len() <= MAX_VALUE_BYTES).then_some((at, bytes))
    }

    /// The offset of the patched entry, which is valid only in the region of the shard that logged the record.
    pub fn patched_entry(&self) -> Option<u64> {
        let (place, _) = self.value.get(8..)?.split_first_chunk::<8>()?;
        Some(u64::from_le_bytes(*place))
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        let start = self.begin(self.value.len(), out);
        out.extend_from_slice(self.value);
        out.resize(out.len().next_multiple_of(8), 0);
        seal(&mut out[start..]);
    }

    /// As `encode`, but `fill` writes the value in place, which saves a copy of a large one.
    pub fn encode_with(&self, value_bytes: usize, out: &mut Vec<u8>, fill: impl FnOnce(&mut [u8])) {
        let start = self.begin(value_bytes, out);
        let value_at = out.len();
        out.resize(value_at + padded(value_bytes as u64) as usize, 0);
        fill(&mut out[value_at..value_at + value_bytes]);
        seal(&mut out[start..]);
    }

    fn begin(&self, value_bytes: usize, out: &mut Vec<u8>) -> usize {
        let start = out.len();
        let length = record_bytes(self.key.len(), value_bytes);
        out.reserve(length as usize);
        let kind = if self.kind == Kind::String { 0 } else { self.kind as u8 };
        let flags = kind << KIND_SHIFT | if self.more { FLAG_MORE } else { 0 } | if self.created { FLAG_CREATED } else { 0 };
        let word3 = self.epoch as u64
            | (self.node as u64) << 32
            | (self.event as u64) << EVENT_SHIFT
            | (self.effect as u64) << 48
            | (flags as u64) << 56;
        let sizes = self.key.len() as u64 | (value_bytes as u64) << 32;
        let mut header = [[0; 8]; 6];
        for (bytes, word) in header
            .iter_mut()
            .zip([length, self.seq, self.stamp, word3, sizes, self.deadline])
        {
            *bytes = word.to_le_bytes();
        }
        out.extend_from_slice(header.as_flattened());
        out.extend_from_slice(self.key);
        out.resize(out.len().next_multiple_of(8), 0);
        start
    }

    /// Decode the record at the start of `data`; also returns its length. An error says what is wrong with it.
    pub fn decode(data: &'a [u8]) -> Result<(Record<'a>, usize), &'static str> {
        Record::parse(data, true)
    }

    #[inline(always)]
    pub fn parse(data: &'a [u8], verifies: bool) -> Result<(Record<'a>, usize), &'static str> {
        let word = |index: usize| u64::from_le_bytes(data[index * 8..index * 8 + 8].try_into().expect("eight bytes"));
        if data.len() < HEADER_BYTES as usize {
            return Err("shorter than a record's header");
        }
        let length = (word(0) & 0xffff_ffff) as usize;
        if length < HEADER_BYTES as usize || !length.is_multiple_of(8) || length > data.len() {
            return Err("its length is impossible");
        }
        if verifies && crc32c::crc32c(&data[8..length]) != (word(0) >> 32) as u32 {
            return Err("its checksum is wrong");
        }
        let (key_bytes, value_bytes) = ((word(4) & 0xffff_ffff) as usize, (word(4) >> 32) as usize);
        if record_bytes(key_bytes, value_bytes) != length as u64 {
            return Err("its parts do not add up to its length");
        }
        let effect = Effect::from_code((word(3) >> 48) as u8).ok_or("its kind is unknown")?;
        let flags = (word(3) >> 56) as u8;
        let kind = match flags >> KIND_SHIFT {
            0 => Kind::String,
            code => Kind::from_code(code).ok_or("the kind of its value is unknown")?,
        };
        let key_at = HEADER_BYTES as usize;
        let value_at = key_at + padded(key_bytes as u64) as usize;
        let record = Record {
            seq: word(1),
            stamp: word(2),
            epoch: word(3) as u32,
            node: (word(3) >> 32) as u16 & MAX_NODE,
            effect,
            kind,
            event: (word(3) >> EVENT_SHIFT) as u8 & MAX_EVENT,
            more: flags & FLAG_MORE != 0,
            created: flags & FLAG_CREATED != 0,
            deadline: word(5),
            key: &data[key_at..key_at + key_bytes],
            value: &data[value_at..value_at + value_bytes],
        };
        Ok((record, length))
    }
}

fn seal(record: &mut [u8]) {
    let checksum = crc32c::crc32c(&record[8..]);
    record[4..8].copy_from_slice(&checksum.to_le_bytes());
}

pub const FLAGS_AT: usize = 3 * 8 + 7;

/// Rewrites groups from which records were removed, so that the last remaining record of each has no FLAG_MORE.
#[derive(Default)]
pub struct Regrouped {
    pub bytes: Vec<u8>,
    last: Option<usize>,
}

impl Regrouped {
    pub fn onto(bytes: Vec<u8>) -> Regrouped {
        Regrouped { bytes, last: None }
    }

    #[inline]
    pub fn push(&mut self, record: &[u8]) {
        self.last = Some(self.bytes.len());
        self.bytes.extend_from_slice(record);
    }

    /// Let `write` append a record. Its bytes are removed again unless it returns `Ok(true)`.
    pub fn push_if<E>(&mut self, write: impl FnOnce(&mut Vec<u8>) -> Result<bool, E>) -> Result<bool, E> {
        let start = self.bytes.len();
        let written = write(&mut self.bytes);
        if let Ok(true) = written {
            self.last = Some(start);
        } else {
            self.bytes.truncate(start);
        }
        written
    }

    #[inline]
    pub fn end_group(&mut self) {
        if let Some(start) = self.last.take() {
            let record = &mut self.bytes[start..];
            if record[FLAGS_AT] & FLAG_MORE != 0 {
                record[FLAGS_AT] &= !FLAG_MORE;
                seal(record);
            }
        }
    }
}

pub(super) fn continue_group(record: &mut [u8]) {
    if record[FLAGS_AT] & FLAG_MORE == 0 {
        record[FLAGS_AT] |= FLAG_MORE;
        seal(record);
    }
}

/// The records in `data`, each with the offset of its end. The first corrupt record gives an error, and is the last item.
pub fn records(data: &[u8]) -> impl Iterator<Item = Result<(Record<'_>, usize), (usize, &'static str)>> {
    let mut at = 0;
    let mut failed = false;
    std::iter::from_fn(move || {
        if failed || at == data.len() {
            return None;
        }
        match Record::decode(&data[at..]) {
            Ok((record, length)) => {
                at += length;
                Some(Ok((record, at)))
            }
            Err(what) => {
                failed = true;
                Some(Err((at, what)))
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> Vec<u8> {
        let mut bytes = Vec::new();
        let record = Record {
            seq: 7,
            stamp: 9 << 16,
            epoch: 3,
            node: 2,
            effect: Effect::Set,
            kind: Kind::Hash,
            event: 5,
            more: true,
            created: true,
            deadline: 11,
            key: b"key",
            value: b"some value",
        };
        record.encode(&mut bytes);
        assert_eq!(Record::decode(&bytes), Ok((record, bytes.len())));
        bytes
    }

    #[test]
    fn any_flipped_bit_is_found() {
        let bytes = example();
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(Record::decode(&damaged).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn a_value_written_in_place_gives_the_same_record() {
        let bytes = example();
        let (record, _) = Record::decode(&bytes).unwrap();
        let mut other = vec![1; 8];
        record.encode_with(record.value.len(), &mut other, |room| room.copy_from_slice(record.value));
        assert_eq!(other[8..], bytes);
    }

    #[test]
    fn what_is_left_of_a_group_is_a_group() {
        let mut regrouped = Regrouped::default();
        regrouped.push(&example());
        regrouped.push(&example());
        let kept: Result<bool, ()> = regrouped.push_if(|out| {
            out.extend_from_slice(b"half a record");
            Ok(false)
        });
        assert_eq!(kept, Ok(false));
        regrouped.end_group();
        let more: Vec<bool> = records(&regrouped.bytes).map(|item| item.unwrap().0.more).collect();
        assert_eq!(more, [true, false]);
    }

    #[test]
    fn any_cut_is_found() {
        let bytes = example();
        for length in 0..bytes.len() {
            assert!(Record::decode(&bytes[..length]).is_err());
        }
    }
}
