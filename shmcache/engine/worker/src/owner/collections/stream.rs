//! The parts of a stream, in the order of their names. The first tree has the entries, and the second its state and consumer groups.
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
use crate::owner::Owner;
use protocol::Refused;
pub use reads::streams::ids::StreamId;
use reads::streams::ids::{entry_name, ENTRY, ID_BYTES};
use shm::compact::Builder;
use std::ops::Range;

/// Name of the part that every stream has.
pub const STATE: &[u8] = &[1];
const GROUP: u8 = 2;
const CONSUMER: u8 = 3;
const PENDING: u8 = 4;
const UNKNOWN: u64 = u64::MAX;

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
    fields.as_chunks::<2>().0.iter().for_each(|pair| builder.pair(pair[0], pair[1]));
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
        State::of_value(self.group_item(large, STATE).unwrap_or_default())
    }

    pub fn put_stream_state(&mut self, large: &Large, state: State) -> Result<(), Refused> {
        self.put_part(large, STATE, &state.to_value(), 0).map(drop)
    }

    // ------------------------------------------------------------ entries

    /// Ranks in the second tree, from one name on up to another one.
    fn ranks_between(&self, large: &Large, from: &[u8], before: &[u8]) -> Range<usize> {
        let items = self.items_in(large, 1);
        let start = items.rank(from);
        start..items.rank(before).max(start)
    }

    /// A value of the second tree.
    fn group_item(&self, large: &Large, name: &[u8]) -> Option<&[u8]> {
        self.stored_part(large, name).map(|item| item.value)
    }

    /// Ranks of the entries with these ids and those between them.
    pub fn entry_ranks(&self, large: &Large, from: StreamId, to: StreamId) -> Range<usize> {
        let entries = self.items(large);
        let start = entries.rank(&entry_name(from));
        start..to.next().map_or(entries.count(), |next| entries.rank(&entry_name(next))).max(start)
    }

    pub fn entry_count(&self, large: &Large) -> usize {
        self.length(large)
    }

    /// Visit the entries of these ranks, until `visit` returns false.
    pub fn each_entry(&self, large: &Large, ranks: Range<usize>, mut visit: impl FnMut(StreamId, &[u8]) -> bool) {
        let mut left = ranks.len();
        if left > 0 {
            self.items(large).each(ranks.start, |entry, _| {
                left -= 1;
                visit(StreamId::at_end_of(entry.name), entry.value) && left > 0
            });
        }
    }

    pub fn entry_at(&self, large: &Large, rank: usize) -> Option<StreamId> {
        let mut found = None;
        self.each_entry(large, rank..rank.saturating_add(1), |id, _| found.replace(id).is_none());
        found
    }

    pub fn stream_entry(&self, large: &Large, id: StreamId) -> Option<Vec<u8>> {
        let head = self.head(large.collection(), large.kind);
        self.with_trees(head, |trees| trees.get(&entry_name(id), |entry| entry.value.to_vec()))
    }

    pub fn put_entry_of(&mut self, large: &Large, id: StreamId, value: &[u8]) -> Result<(), Refused> {
        self.put_part(large, &entry_name(id), value, 0).map(drop)
    }

    /// False if there is none.
    pub fn remove_entry(&mut self, large: &Large, id: StreamId) -> Result<bool, Refused> {
        self.remove_part(large, &entry_name(id))
    }

    // ------------------------------------------------------------ groups

    pub fn group(&self, large: &Large, name: &[u8]) -> Option<Group> {
        self.group_item(large, &group_name(name)).map(Group::of_value)
    }

    pub fn put_group(&mut self, large: &Large, name: &[u8], group: Group) -> Result<(), Refused> {
        self.put_part(large, &group_name(name), &group.to_value(), 0).map(drop)
    }

    /// With its consumers and what is pending.
    pub fn remove_group(&mut self, large: &Large, name: &[u8]) -> Result<(), Refused> {
        for sort in [CONSUMER, PENDING] {
            for part in self.names(large, &prefix_of(sort, name)) {
                self.remove_part(large, &part)?;
            }
        }
        self.remove_part(large, &group_name(name)).map(drop)
    }

    /// Names of all groups, in order.
    pub fn groups(&mut self, large: &Large) -> Vec<Vec<u8>> {
        let names = self.names(large, &[GROUP]).into_iter();
        names.map(|name| name[1..].to_vec()).collect()
    }

    /// Names of the parts that begin with this.
    fn names(&mut self, large: &Large, prefix: &[u8]) -> Vec<Vec<u8>> {
        let ranks = self.ranks_between(large, prefix, &behind(prefix.to_vec()));
        let items = self.items_in(large, 1).range(ranks);
        items.map(|item| item.name.to_vec()).collect()
    }

    pub fn consumer(&self, large: &Large, group: &[u8], name: &[u8]) -> Option<Consumer> {
        self.group_item(large, &Part::Consumer(group, name).name())
            .map(Consumer::of_value)
    }

    pub fn put_consumer(&mut self, large: &Large, group: &[u8], name: &[u8], consumer: Consumer) -> Result<(), Refused> {
        self.put_part(large, &Part::Consumer(group, name).name(), &consumer.to_value(), 0).map(drop)
    }

    pub fn remove_consumer(&mut self, large: &Large, group: &[u8], name: &[u8]) -> Result<bool, Refused> {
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
        let value = self.group_item(large, &pending_name(group, id))?;
        Some(Pending::of_value(id, value))
    }

    pub fn put_pending(&mut self, large: &Large, group: &[u8], pending: &Pending) -> Result<(), Refused> {
        self.put_part(large, &pending_name(group, pending.id), &pending.to_value(), 0).map(drop)
    }

    pub fn remove_pending(&mut self, large: &Large, group: &[u8], id: StreamId) -> Result<bool, Refused> {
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
    pub fn pendings(&self, large: &Large, ranks: Range<usize>) -> impl Iterator<Item = Pending> + use<'_> {
        let items = self.items_in(large, 1).range(ranks);
        items.map(|item| Pending::of_value(StreamId::at_end_of(item.name), item.value))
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
