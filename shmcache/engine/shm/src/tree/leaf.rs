//! The body of a packed leaf: encoded elements, called items, in the order of their keys.
//!
//! ```text
//! Members           name
//! Fields, Groups    name (flag: it expires) | value | expiry time (6 bytes, if flagged)
//! Scores            score (8 bytes) | name
//! ScoresByMember    name | score (8 bytes)
//! Chunks            position (8 bytes) | value (flag: a chunk)
//! Entries           ms, less the leaf's base (zigzag) | sequence number | value (flag: it has the leaf's field names)
//! ```
//! Numbers without a size are LEB128. A name or value follows its length, or twice its length plus its flag.
//!
//! A leaf of `Entries` begins with a prefix: its base (8 bytes), and the field names of the entry that started it. A flagged
//! entry stores only its values. No item depends on another one, so a leaf is edited and split without decoding its items.

use super::{score_sort, Element, Key, Slot, Torn};
use crate::compact::{put_number, put_string, same, Compact};
use crate::layout::roots::{score_of, FORM_COMPACT};
use crate::parts::MAX_NAME_BYTES;
use smallvec::SmallVec;
use std::cmp::Ordering;
use std::ops::Range;
use xxhash_rust::xxh3::xxh3_64;

const EXPIRY_BYTES: usize = 6;
/// A stream entry's name is a zero byte, and the two big-endian numbers of its id.
const ENTRY_NAME_BYTES: usize = 17;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Members,
    Fields,
    Scores,
    ScoresByMember,
    Chunks,
    Entries,
    /// A stream's state, groups, consumers and pending entries.
    Groups,
}

#[inline(always)]
fn take_number(rest: &mut &[u8]) -> Option<u64> {
    let mut number = u64::from(*rest.split_off_first()?);
    if number >= 0x80 {
        number &= 0x7f;
        for shift in (7..64).step_by(7) {
            let byte = *rest.split_off_first()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                break;
            }
        }
    }
    Some(number)
}

#[inline(always)]
fn take_string<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    take_number(rest).and_then(|bytes| rest.split_off(..bytes as usize))
}

#[inline(always)]
fn take_flagged<'a>(rest: &mut &'a [u8]) -> Option<(&'a [u8], bool)> {
    let number = take_number(rest)?;
    Some((rest.split_off(..(number >> 1) as usize)?, number & 1 == 1))
}

/// A stream entry's ms and sequence number.
#[inline(always)]
fn take_id(rest: &mut &[u8], base_ms: u64) -> Option<(u64, u64)> {
    let (zigzag, sequence) = (take_number(rest)?, take_number(rest)?);
    Some((base_ms.wrapping_add(zigzag >> 1 ^ (zigzag & 1).wrapping_neg()), sequence))
}

#[inline]
fn put_flagged(string: &[u8], flag: bool, out: &mut Vec<u8>) {
    put_number((string.len() as u64) << 1 | u64::from(flag), out);
    out.extend_from_slice(string);
}

/// The big-endian number in the eight bytes from `at` on. Missing bytes count as zeros.
#[inline]
pub(super) fn number_at(name: &[u8], at: usize) -> u64 {
    let rest = name.get(at..).unwrap_or_default();
    rest.first_chunk().map_or_else(
        || (0..8).fold(0, |number, at| number << 8 | u64::from(*rest.get(at).unwrap_or(&0))),
        |bytes| u64::from_be_bytes(*bytes),
    )
}

#[inline(never)]
fn hash_of(name: &[u8]) -> u64 {
    xxh3_64(name)
}

/// Rebuild a stream entry's compact value from the leaf's field names and the entry's values.
fn join_fields(mut names: &[u8], mut values: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let (start, mut count) = (out.len(), 0u32);
    out.extend([FORM_COMPACT, 0, 0, 0, 0, 0, 0, 0]);
    while !names.is_empty() {
        put_string(take_string(&mut names)?, out);
        put_string(take_string(&mut values)?, out);
        count += 1;
    }
    out[start + 4..start + 8].copy_from_slice(&count.to_le_bytes());
    Some(())
}

impl Format {
    /// A sorted set's element has its score as its value. The other formats need only the name.
    #[inline(always)]
    pub fn key<'a>(self, name: &'a [u8], value: &[u8]) -> Key<'a> {
        let sort = match self {
            // The record of a long name's deletion has its digest, but not all of the name.
            Format::Members | Format::Fields if name.len() > MAX_NAME_BYTES => number_at(blake3::hash(name).as_bytes(), 0),
            Format::Members | Format::Fields | Format::ScoresByMember => hash_of(name),
            Format::Scores => score_sort(score_of(value)),
            Format::Chunks | Format::Groups => number_at(name, 0),
            Format::Entries => number_at(name, 1),
        };
        Key { sort, name }
    }

    /// Whether an item can hold this element without loss. A record of another host may have any shape.
    #[inline]
    pub fn can_pack(self, element: &Element) -> bool {
        let Element {
            name,
            value,
            deadline,
            is_chunk,
        } = *element;
        let is_plain = deadline == 0 && (!is_chunk || self == Format::Chunks);
        match self {
            Format::Fields | Format::Groups => !is_chunk && deadline >> (8 * EXPIRY_BYTES) == 0,
            Format::Members => is_plain && value.is_empty(),
            Format::Scores | Format::ScoresByMember => is_plain && value.len() == 8,
            Format::Chunks => is_plain && name.len() == 8,
            Format::Entries => is_plain && name.len() == ENTRY_NAME_BYTES && name[0] == 0,
        }
    }

    /// Lists and streams change at their ends and are read in runs, so their pages are larger.
    #[inline]
    pub fn page_bytes_max(self) -> usize {
        match self {
            Format::Chunks | Format::Entries => 2048,
            _ => 768,
        }
    }

    /// Append the prefix of a leaf that begins with this element.
    pub fn write_prefix(self, first: &Element, out: &mut Vec<u8>) {
        if self == Format::Entries {
            let mut names = Vec::new();
            let fields = Compact::parse(first.value).unwrap_or_default().pairs();
            fields.for_each(|(name, _)| put_string(name, &mut names));
            out.extend(number_at(first.name, 1).to_le_bytes());
            put_string(&names, out);
        }
    }
}

/// Where a key is or belongs in a leaf.
pub struct Place {
    /// The bytes of the key's item. The range is empty if the key is missing.
    pub item: Range<usize>,
    /// The ranks that the earlier items take.
    pub before: u64,
}

#[derive(Clone, Copy)]
pub struct Leaf<'a> {
    pub format: Format,
    pub prefix: &'a [u8],
    pub items: &'a [u8],
}

impl<'a> Leaf<'a> {
    #[inline(always)]
    pub fn of(format: Format, body: &'a [u8]) -> Result<Leaf<'a>, Torn> {
        let mut items = body;
        if format == Format::Entries {
            items.split_off(..8).and_then(|_| take_string(&mut items)).ok_or(Torn)?;
        }
        let prefix = &body[..body.len() - items.len()];
        Ok(Leaf { format, prefix, items })
    }

    fn base_ms(&self) -> u64 {
        u64::from_le_bytes(*self.prefix.first_chunk().unwrap_or(&[0; 8]))
    }

    pub fn field_names(&self) -> &'a [u8] {
        self.prefix
            .get(8..)
            .and_then(|mut rest| take_string(&mut rest))
            .unwrap_or_default()
    }

    /// Append the item of an element for which `Format::can_pack` holds.
    #[inline]
    pub fn encode(&self, element: &Element, out: &mut Vec<u8>) {
        let Element {
            name,
            value,
            deadline,
            is_chunk,
        } = *element;
        match self.format {
            Format::Members => put_string(name, out),
            Format::Fields | Format::Groups => {
                put_flagged(name, deadline != 0, out);
                put_string(value, out);
                out.extend_from_slice(&deadline.to_le_bytes()[..if deadline == 0 { 0 } else { EXPIRY_BYTES }]);
            }
            Format::Scores => {
                out.extend_from_slice(value);
                put_string(name, out);
            }
            Format::ScoresByMember => {
                put_string(name, out);
                out.extend_from_slice(value);
            }
            Format::Chunks => {
                out.extend_from_slice(name);
                put_flagged(value, is_chunk, out);
            }
            Format::Entries => self.encode_entry(name, value, out),
        }
    }

    fn encode_entry(&self, name: &[u8], value: &[u8], out: &mut Vec<u8>) {
        let delta = number_at(name, 1).wrapping_sub(self.base_ms()) as i64;
        put_number((delta << 1 ^ delta >> 63) as u64, out);
        put_number(number_at(name, 9), out);
        // The values alone are stored only if joining them with the leaf's names gives the very same bytes.
        let (mut values, mut joined) = (Vec::with_capacity(value.len()), Vec::with_capacity(value.len()));
        let fields = Compact::parse(value).unwrap_or_default().pairs();
        fields.for_each(|(_, value)| put_string(value, &mut values));
        let shares_names = join_fields(self.field_names(), &values, &mut joined).is_some() && joined == value;
        put_flagged(if shares_names { &values } else { value }, shares_names, out);
    }

    /// Cut the next item off `rest`. A stream's entry stays encoded: its name is the two numbers, and `is_chunk` its flag.
    #[inline(always)]
    fn take(&self, rest: &mut &'a [u8]) -> Option<Element<'a>> {
        let mut item = Element::default();
        match self.format {
            Format::Members => item.name = take_string(rest)?,
            Format::Fields | Format::Groups => {
                let expires;
                (item.name, expires) = take_flagged(rest)?;
                item.value = take_string(rest)?;
                if expires {
                    let bytes = rest.split_off(..EXPIRY_BYTES)?;
                    item.deadline = bytes.iter().rfold(0, |time, &byte| time << 8 | u64::from(byte));
                }
            }
            Format::Scores => (item.value, item.name) = (rest.split_off(..8)?, take_string(rest)?),
            Format::ScoresByMember => (item.name, item.value) = (take_string(rest)?, rest.split_off(..8)?),
            Format::Chunks => (item.name, (item.value, item.is_chunk)) = (rest.split_off(..8)?, take_flagged(rest)?),
            Format::Entries => {
                let start = *rest;
                take_number(rest).and(take_number(rest))?;
                item.name = &start[..start.len() - rest.len()];
                (item.value, item.is_chunk) = take_flagged(rest)?;
            }
        }
        Some(item)
    }

    fn entry_name(&self, mut numbers: &[u8]) -> [u8; ENTRY_NAME_BYTES] {
        let (ms, sequence) = take_id(&mut numbers, self.base_ms()).unwrap_or_default();
        let mut name = [0; ENTRY_NAME_BYTES];
        name[1..].copy_from_slice(&(u128::from(ms) << 64 | u128::from(sequence)).to_be_bytes());
        name
    }

    #[inline(always)]
    fn count_of(&self, item: &Element) -> u64 {
        if self.format == Format::Chunks {
            item.count()
        } else {
            1
        }
    }

    #[inline(always)]
    fn with_key<T>(&self, item: &Element, take: impl FnOnce(Key) -> T) -> T {
        match self.format {
            Format::Entries => take(self.format.key(&self.entry_name(item.name), &[])),
            format => take(format.key(item.name, item.value)),
        }
    }

    /// The item that begins at this offset, and where it ends. Except in a stream's first tree, it is the element itself.
    #[inline(always)]
    pub fn item_at(&self, at: usize) -> Result<(Element<'a>, usize), Torn> {
        let mut rest = &self.items[at..];
        Ok((self.take(&mut rest).ok_or(Torn)?, self.items.len() - rest.len()))
    }

    #[inline]
    pub fn end_of(&self, at: usize) -> Result<usize, Torn> {
        Ok(self.item_at(at)?.1)
    }

    #[inline]
    pub fn count_at(&self, at: usize) -> Result<u64, Torn> {
        Ok(self.count_of(&self.item_at(at)?.0))
    }

    #[inline]
    pub fn with_key_at<T>(&self, at: usize, take: impl FnOnce(Key) -> T) -> Result<T, Torn> {
        Ok(self.with_key(&self.item_at(at)?.0, take))
    }

    /// The element at this offset, and where its item ends. A stream's entry is decoded into `buffer`.
    #[inline(always)]
    pub fn element_at<'b>(&self, at: usize, buffer: &'b mut Vec<u8>) -> Result<(Element<'b>, usize), Torn>
    where
        'a: 'b,
    {
        let (item, end) = self.item_at(at)?;
        if self.format != Format::Entries {
            return Ok((item, end));
        }
        buffer.clear();
        buffer.extend(self.entry_name(item.name));
        if item.is_chunk {
            join_fields(self.field_names(), item.value, buffer).ok_or(Torn)?;
        }
        let (name, joined) = buffer.split_at(ENTRY_NAME_BYTES);
        let value = if item.is_chunk { joined } else { item.value };
        Ok((
            Element {
                name,
                value,
                ..Element::default()
            },
            end,
        ))
    }

    /// The ranks that the items take, and their earliest expiry time.
    pub fn totals(&self) -> Result<(u64, u64), Torn> {
        let (mut rest, mut count, mut expiry) = (self.items, 0, 0);
        while !rest.is_empty() {
            let item = self.take(&mut rest).ok_or(Torn)?;
            (count, expiry) = (count + self.count_of(&item), Slot::earlier(expiry, item.deadline));
        }
        Ok((count, expiry))
    }

    /// Without `needs_place`, the place of a missing key is arbitrary. Finding it costs some hashing.
    #[inline(never)]
    pub fn find(&self, key: Key, needs_place: bool) -> Result<Place, Torn> {
        // Each arm gets a loop without branches on the format.
        let with = |format| Leaf { format, ..*self };
        match self.format {
            Format::Members => with(Format::Members).find_hashed(key, needs_place),
            Format::Fields => with(Format::Fields).find_hashed(key, needs_place),
            Format::ScoresByMember => with(Format::ScoresByMember).find_hashed(key, needs_place),
            Format::Scores => with(Format::Scores).find_ordered(key, (0, 0)),
            Format::Entries => self.find_ordered(key, self.skip_entries(key).ok_or(Torn)?),
            Format::Chunks | Format::Groups => self.find_ordered(key, (0, 0)),
        }
    }

    #[inline(always)]
    fn find_hashed(&self, key: Key, needs_place: bool) -> Result<Place, Torn> {
        let (mut at, mut before, mut starts) = (0, 0, SmallVec::<u16, 128>::new());
        while at < self.items.len() {
            let (item, end) = self.item_at(at)?;
            // A scan seeks its cursor with an empty name, which is not the element of that name.
            if same(item.name, key.name) && (!key.name.is_empty() || key.sort == hash_of(&[])) {
                return Ok(Place { item: at..end, before });
            }
            if needs_place {
                starts.push(at as u16);
            }
            (at, before) = (end, before + 1);
        }
        let before = starts.partition_point(|&at| self.with_key_at(at.into(), |own| own < key) == Ok(true));
        let at = starts.get(before).map_or(at, |&at| at.into());
        Ok(Place {
            item: at..at,
            before: before as u64,
        })
    }

    /// The bytes and the number of the stream entries whose ids are less than the key's. A leaf has hundreds, so none is decoded.
    fn skip_entries(&self, key: Key) -> Option<(usize, u64)> {
        let (base_ms, id, mut rest, mut count) = (self.base_ms(), (key.sort, number_at(key.name, 9)), self.items, 0);
        while !rest.is_empty() {
            let mut next = rest;
            if take_id(&mut next, base_ms)? >= id {
                break;
            }
            take_flagged(&mut next)?;
            (rest, count) = (next, count + 1);
        }
        Some((self.items.len() - rest.len(), count))
    }

    /// The search begins at the offset `at`, after `before` ranks.
    #[inline(always)]
    fn find_ordered(&self, key: Key, (mut at, mut before): (usize, u64)) -> Result<Place, Torn> {
        while at < self.items.len() {
            let (item, end) = self.item_at(at)?;
            match self.with_key(&item, |own| if own.sort < key.sort { Ordering::Less } else { own.cmp(&key) }) {
                Ordering::Less => (at, before) = (end, before + self.count_of(&item)),
                Ordering::Equal => return Ok(Place { item: at..end, before }),
                Ordering::Greater => break,
            }
        }
        Ok(Place { item: at..at, before })
    }
}
