//! The parts of a stream, and the order in which they stand: its entries by their ids, then what is known of it and of its consumer groups.
//!
//! ```text
//! name                                      value
//! 00 | id                                   fields and values of an entry, as in a compact hash
//! 01                                        last id | largest id that was deleted | number of entries ever added
//! 02 | group                                last id that was delivered | entries that the group has read (all ones: not known)
//! 03 | length (2) | group | consumer        when it asked last | when it was given something last, unix ms
//! 04 | length (2) | group | id              delivered when, unix ms | how often | consumer: an entry that is not acknowledged
//! ```
//! An id is milliseconds and a sequence number; both, and the length, are big-endian, so that names are in the order of what they say. Other numbers
//! are little-endian 64-bit words. A stream is always a large collection, as it may be without entries.

use super::large::{Element, Large};
use super::order::Item;
use crate::owner::Owner;
use protocol::Refused;
use shm::compact::Builder;
use std::ops::Range;

const ENTRY: u8 = 0;
/// Name of the part that every stream has.
pub const STATE: &[u8] = &[1];
const GROUP: u8 = 2;
const CONSUMER: u8 = 3;
const PENDING: u8 = 4;
const ID_BYTES: usize = 16;
/// All that are no entries are sorted by this, then by their names.
const BESIDES: u64 = 1 << 63;
const UNKNOWN: u64 = u64::MAX;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct StreamId {
    pub ms: u64,
    pub seq: u64,
}

impl StreamId {
    pub const MAX: StreamId = StreamId {
        ms: u64::MAX,
        seq: u64::MAX,
    };

    pub fn next(self) -> Option<StreamId> {
        match self.seq.checked_add(1) {
            Some(seq) => Some(StreamId { seq, ..self }),
            None => self.ms.checked_add(1).map(|ms| StreamId { ms, seq: 0 }),
        }
    }

    pub fn previous(self) -> Option<StreamId> {
        match self.seq.checked_sub(1) {
            Some(seq) => Some(StreamId { seq, ..self }),
            None => self.ms.checked_sub(1).map(|ms| StreamId { ms, seq: u64::MAX }),
        }
    }

    fn to_bytes(self) -> [u8; ID_BYTES] {
        ((self.ms as u128) << 64 | self.seq as u128).to_be_bytes()
    }

    /// The id that ends a name.
    fn at_end_of(name: &[u8]) -> StreamId {
        let bytes = name.last_chunk::<ID_BYTES>().copied().unwrap_or_default();
        let both = u128::from_be_bytes(bytes);
        StreamId {
            ms: (both >> 64) as u64,
            seq: both as u64,
        }
    }
}

impl std::fmt::Display for StreamId {
    fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        write!(f, "{}-{}", self.ms, self.seq)
    }
}

/// By what a part is sorted, before its name.
pub fn sort_of_name(name: &[u8]) -> u64 {
    match name.first() {
        // Half of the milliseconds: the other half of the numbers is for what is no entry.
        Some(&ENTRY) => StreamId::at_end_of(name).ms >> 1,
        _ => BESIDES,
    }
}

fn entry_name(id: StreamId) -> [u8; 1 + ID_BYTES] {
    let mut name = [ENTRY; 1 + ID_BYTES];
    name[1..].copy_from_slice(&id.to_bytes());
    name
}

fn group_name(group: &[u8]) -> Vec<u8> {
    [&[GROUP], group].concat()
}

/// What the names of a group's consumers, or of its pending entries, begin with.
fn prefix_of(sort: u8, group: &[u8]) -> Vec<u8> {
    [&[sort], &(group.len() as u16).to_be_bytes()[..], group].concat()
}

/// The first name behind all that begin with this, which is not all ones.
fn behind(mut prefix: Vec<u8>) -> Vec<u8> {
    while prefix.last() == Some(&u8::MAX) {
        prefix.pop();
    }
    *prefix.last_mut().expect("its first byte is small") += 1;
    prefix
}

/// A word of a value; 0 where a damaged one has none.
fn word(value: &[u8], index: usize) -> u64 {
    let bytes = value.get(8 * index..).and_then(<[u8]>::first_chunk::<8>);
    bytes.map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

fn words(values: &[u64]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(8 * values.len());
    values.iter().for_each(|value| bytes.extend_from_slice(&value.to_le_bytes()));
    bytes
}

fn id_of_words(value: &[u8], index: usize) -> StreamId {
    StreamId {
        ms: word(value, index),
        seq: word(value, index + 1),
    }
}

/// What is known of the stream itself.
#[derive(Clone, Copy, Default)]
pub struct State {
    pub last: StreamId,
    pub max_deleted: StreamId,
    pub added: u64,
}

impl State {
    pub fn of_value(value: &[u8]) -> State {
        State {
            last: id_of_words(value, 0),
            max_deleted: id_of_words(value, 2),
            added: word(value, 4),
        }
    }

    pub fn to_value(self) -> Vec<u8> {
        words(&[
            self.last.ms,
            self.last.seq,
            self.max_deleted.ms,
            self.max_deleted.seq,
            self.added,
        ])
    }
}

#[derive(Clone, Copy)]
pub struct Group {
    pub last: StreamId,
    /// Entries that it has read, as far as that is known.
    pub read: Option<u64>,
}

impl Group {
    pub fn of_value(value: &[u8]) -> Group {
        let read = word(value, 2);
        Group {
            last: id_of_words(value, 0),
            read: (read != UNKNOWN).then_some(read),
        }
    }

    pub fn to_value(self) -> Vec<u8> {
        words(&[self.last.ms, self.last.seq, self.read.unwrap_or(UNKNOWN)])
    }
}

#[derive(Clone, Copy)]
pub struct Consumer {
    pub seen_ms: u64,
    /// All ones: it was never given anything.
    pub active_ms: u64,
}

impl Consumer {
    pub fn of_value(value: &[u8]) -> Consumer {
        Consumer {
            seen_ms: word(value, 0),
            active_ms: word(value, 1),
        }
    }

    pub fn to_value(self) -> Vec<u8> {
        words(&[self.seen_ms, self.active_ms])
    }
}

/// An entry that was delivered and is not acknowledged.
#[derive(Clone)]
pub struct Pending {
    pub id: StreamId,
    pub consumer: Vec<u8>,
    pub delivered_ms: u64,
    pub count: u64,
}

impl Pending {
    pub fn of_value(id: StreamId, value: &[u8]) -> Pending {
        Pending {
            id,
            consumer: value.get(16..).unwrap_or_default().to_vec(),
            delivered_ms: word(value, 0),
            count: word(value, 1),
        }
    }

    pub fn to_value(&self) -> Vec<u8> {
        let mut value = words(&[self.delivered_ms, self.count]);
        value.extend_from_slice(&self.consumer);
        value
    }
}

/// An entry's value.
pub fn entry_value(fields: &[&[u8]]) -> Vec<u8> {
    let mut builder = Builder::with_room(fields.iter().map(|field| field.len() + 2).sum());
    fields.chunks_exact(2).for_each(|pair| builder.pair(pair[0], pair[1]));
    builder.finish()
}

/// What a part is, by its name.
#[derive(Debug, PartialEq, Eq)]
pub enum Part<'a> {
    Entry(StreamId),
    State,
    Group(&'a [u8]),
    /// Group and consumer.
    Consumer(&'a [u8], &'a [u8]),
    /// Group and id.
    Pending(&'a [u8], StreamId),
}

impl Part<'_> {
    /// None for a name that no part has: it may be of another instance's making.
    pub fn of_name(name: &[u8]) -> Option<Part<'_>> {
        let (&sort, rest) = name.split_first()?;
        match sort {
            ENTRY if rest.len() == ID_BYTES => Some(Part::Entry(StreamId::at_end_of(rest))),
            1 if rest.is_empty() => Some(Part::State),
            GROUP => Some(Part::Group(rest)),
            CONSUMER | PENDING => {
                let (length, rest) = rest.split_first_chunk::<2>()?;
                let (group, rest) = rest.split_at_checked(u16::from_be_bytes(*length) as usize)?;
                match sort {
                    CONSUMER => Some(Part::Consumer(group, rest)),
                    _ if rest.len() == ID_BYTES => Some(Part::Pending(group, StreamId::at_end_of(rest))),
                    _ => None,
                }
            }
            _ => None,
        }
    }

    pub fn name(&self) -> Vec<u8> {
        match self {
            Part::Entry(id) => entry_name(*id).to_vec(),
            Part::State => STATE.to_vec(),
            Part::Group(name) => group_name(name),
            Part::Consumer(group, name) => [&prefix_of(CONSUMER, group), *name].concat(),
            Part::Pending(group, id) => pending_name(group, *id),
        }
    }
}

impl Owner {
    /// A new stream without entries.
    pub fn new_stream(&mut self, key: &[u8]) -> Result<Large, Refused> {
        let state = Element {
            name: STATE.to_vec(),
            value: State::default().to_value(),
            deadline: 0,
        };
        self.store_large(key, shm::layout::Kind::Stream, &[state], 0)
    }

    pub fn stream_state(&self, large: &Large) -> State {
        State::of_value(self.part_value(large, STATE).unwrap_or_default())
    }

    pub fn put_stream_state(&mut self, large: &Large, state: State) -> Result<(), Refused> {
        self.put_part(large, STATE, &state.to_value(), 0)
    }

    // ------------------------------------------------------------ entries

    /// Ranks of the parts from one name on, up to another one.
    fn ranks_between(&mut self, large: &Large, from: &[u8], before: &[u8]) -> Range<usize> {
        self.order(large);
        let rank = |name: &[u8]| {
            let (position, _) = self.find_in_order(large, sort_of_name(name), name);
            self.known_order(large).rank(position)
        };
        let start = rank(from);
        start..rank(before).max(start)
    }

    /// Ranks of the entries with these ids and those between them.
    pub fn entry_ranks(&mut self, large: &Large, from: StreamId, to: StreamId) -> Range<usize> {
        match to.next() {
            Some(next) => self.ranks_between(large, &entry_name(from), &entry_name(next)),
            None => self.ranks_between(large, &entry_name(from), STATE),
        }
    }

    pub fn entry_count(&mut self, large: &Large) -> usize {
        self.entry_ranks(large, StreamId::default(), StreamId::MAX).end
    }

    /// The id of a part that is an entry.
    pub fn entry_id(&self, item: Item) -> StreamId {
        StreamId::at_end_of(self.item_name(item))
    }

    /// The entry of this rank, which must be below `entry_count`.
    pub fn entry_at(&self, large: &Large, rank: usize) -> Option<StreamId> {
        let order = self.known_order(large);
        order.get(order.at_rank(rank)).map(|item| self.entry_id(item))
    }

    pub fn stream_entry(&self, large: &Large, id: StreamId) -> Option<&[u8]> {
        self.part_value(large, &entry_name(id))
    }

    pub fn put_entry_of(&mut self, large: &Large, id: StreamId, value: &[u8]) -> Result<(), Refused> {
        self.put_part(large, &entry_name(id), value, 0)
    }

    /// False if there is none.
    pub fn remove_entry(&mut self, large: &Large, id: StreamId) -> bool {
        self.remove_part(large, &entry_name(id))
    }

    // ------------------------------------------------------------ groups

    pub fn group(&self, large: &Large, name: &[u8]) -> Option<Group> {
        self.part_value(large, &group_name(name)).map(Group::of_value)
    }

    pub fn put_group(&mut self, large: &Large, name: &[u8], group: Group) -> Result<(), Refused> {
        self.put_part(large, &group_name(name), &group.to_value(), 0)
    }

    /// With its consumers and what is pending.
    pub fn remove_group(&mut self, large: &Large, name: &[u8]) {
        for sort in [CONSUMER, PENDING] {
            for part in self.names(large, &prefix_of(sort, name)) {
                self.remove_part(large, &part);
            }
        }
        self.remove_part(large, &group_name(name));
    }

    /// Names of all groups, in order.
    pub fn groups(&mut self, large: &Large) -> Vec<Vec<u8>> {
        let names = self.names(large, &[GROUP]).into_iter();
        names.map(|name| name[1..].to_vec()).collect()
    }

    /// Names of the parts that begin with this.
    fn names(&mut self, large: &Large, prefix: &[u8]) -> Vec<Vec<u8>> {
        let ranks = self.ranks_between(large, prefix, &behind(prefix.to_vec()));
        let items = self.known_order(large).range(ranks);
        items.map(|item| self.item_name(item).to_vec()).collect()
    }

    pub fn consumer(&self, large: &Large, group: &[u8], name: &[u8]) -> Option<Consumer> {
        self.part_value(large, &Part::Consumer(group, name).name())
            .map(Consumer::of_value)
    }

    pub fn put_consumer(&mut self, large: &Large, group: &[u8], name: &[u8], consumer: Consumer) -> Result<(), Refused> {
        self.put_part(large, &Part::Consumer(group, name).name(), &consumer.to_value(), 0)
    }

    pub fn remove_consumer(&mut self, large: &Large, group: &[u8], name: &[u8]) -> bool {
        self.remove_part(large, &Part::Consumer(group, name).name())
    }

    pub fn consumer_count(&mut self, large: &Large, group: &[u8]) -> usize {
        let prefix = prefix_of(CONSUMER, group);
        self.ranks_between(large, &prefix, &behind(prefix.clone())).len()
    }

    /// Names of a group's consumers, in order.
    pub fn consumers(&mut self, large: &Large, group: &[u8]) -> Vec<Vec<u8>> {
        let prefix = prefix_of(CONSUMER, group);
        let names = self.names(large, &prefix).into_iter();
        names.map(|name| name[prefix.len()..].to_vec()).collect()
    }

    // ------------------------------------------------------------ what is pending

    pub fn pending(&self, large: &Large, group: &[u8], id: StreamId) -> Option<Pending> {
        let value = self.part_value(large, &pending_name(group, id))?;
        Some(Pending::of_value(id, value))
    }

    pub fn put_pending(&mut self, large: &Large, group: &[u8], pending: &Pending) -> Result<(), Refused> {
        self.put_part(large, &pending_name(group, pending.id), &pending.to_value(), 0)
    }

    pub fn remove_pending(&mut self, large: &Large, group: &[u8], id: StreamId) -> bool {
        self.remove_part(large, &pending_name(group, id))
    }

    /// Ranks of a group's pending entries with these ids and those between them.
    pub fn pending_ranks(&mut self, large: &Large, group: &[u8], from: StreamId, to: StreamId) -> Range<usize> {
        let before = match to.next() {
            Some(next) => pending_name(group, next),
            None => behind(prefix_of(PENDING, group)),
        };
        self.ranks_between(large, &pending_name(group, from), &before)
    }

    /// What is pending, by ranks.
    pub fn pendings(&self, large: &Large, ranks: Range<usize>) -> impl Iterator<Item = Pending> + '_ {
        let items = self.known_order(large).range(ranks);
        items.map(|item| Pending::of_value(StreamId::at_end_of(self.item_name(item)), self.item_value(item)))
    }
}

fn pending_name(group: &[u8], id: StreamId) -> Vec<u8> {
    [&prefix_of(PENDING, group)[..], &id.to_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_in_the_order_of_what_they_say() {
        let id = |ms, seq| StreamId { ms, seq };
        let ids = [
            id(0, 1),
            id(0, u64::MAX),
            id(1, 0),
            id(2, 7),
            id(3, 0),
            id(u64::MAX, 0),
            StreamId::MAX,
        ];
        let place = |name: &[u8]| (sort_of_name(name), name.to_vec());
        assert!(ids
            .windows(2)
            .all(|two| place(&entry_name(two[0])) < place(&entry_name(two[1]))));
        assert!(place(&entry_name(StreamId::MAX)) < place(STATE) && place(STATE) < place(&group_name(b"")));
        assert!(ids
            .windows(2)
            .all(|two| pending_name(b"g", two[0]) < pending_name(b"g", two[1])));
        // Groups whose names begin alike, or end with ones, stay apart.
        for (group, other) in [(&b"a"[..], &b"ab"[..]), (b"\xff", b"\xff\xff"), (b"", b"a")] {
            let (from, to) = (prefix_of(PENDING, group), behind(prefix_of(PENDING, group)));
            assert!((from.clone()..to.clone()).contains(&pending_name(group, StreamId::MAX)));
            assert!(!(from..to).contains(&pending_name(other, StreamId::default())));
        }
        for id in ids {
            assert_eq!(StreamId::at_end_of(&entry_name(id)), id);
            assert_eq!(id.next().map_or(id, |next| next.previous().unwrap()), id);
        }
    }

    #[test]
    fn only_known_forms_are_parts() {
        let parts = [
            Part::Entry(StreamId::MAX),
            Part::State,
            Part::Group(b"g"),
            Part::Consumer(b"g", b"c"),
            Part::Consumer(b"", b""),
            Part::Pending(b"g", StreamId::MAX),
        ];
        assert!(parts.iter().all(|part| Part::of_name(&part.name()).as_ref() == Some(part)));
        for wrong in [&b""[..], b"\0", b"\x01\0", b"\x03", b"\x03\0\x02g", b"\x04\0\x01g", b"\x05"] {
            assert!(Part::of_name(wrong).is_none(), "{wrong:?}");
        }
    }
}
