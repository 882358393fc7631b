//! The keyspace notifications and invalidations that a record of the write log stands for.

use shm::databases;
use shm::events::{event, is_move, ENLARGED, EVENTS, HEXPIRED};
use shm::log::record::{Effect, Record};
use shm::parts::PREFIX;

pub const KEYSPACE_PREFIX: &[u8] = b"__keyspace@";
const INVALIDATE_CHANNEL: &[u8] = b"__invalidate__";

const SET: u8 = event("set");
const HSETEX: u8 = event("hsetex");
const RENAME: u8 = event("rename");
const MOVE: u8 = event("move");
/// Redis deletes the target of these first, so it is always new.
const REPLACEMENTS: [u8; 3] = [RENAME, event("copy_to"), event("restore")];
/// When one of these takes the last element, the key's deletion is an event of its own.
const REMOVALS: [&str; 13] = [
    "hdel",
    "lpop",
    "rpop",
    "lrem",
    "ltrim",
    "srem",
    "spop",
    "zrem",
    "zpopmin",
    "zpopmax",
    "zremrangebyrank",
    "zremrangebyscore",
    "zremrangebylex",
];

/// The letter of its class, and its name.
type Event = (char, &'static str);

pub fn is_rename(record: &Record) -> bool {
    matches!(record.event, RENAME | MOVE) && !record.key.starts_with(&PREFIX)
}

#[inline]
fn events_of(record: &Record) -> [Option<Event>; 3] {
    let named = EVENTS.get(record.event as usize).copied().filter(|_| record.event != 0);
    let new = (record.created || REPLACEMENTS.contains(&record.event)).then_some(('n', "new"));
    let only = |event: Event| [Some(event), None, None];
    match (record.effect, record.event) {
        // The root of a large collection stands for its parts.
        (_, event) if record.key.starts_with(&PREFIX) || is_move(event) || event == ENLARGED => [None; 3],
        (_, HEXPIRED) => [named, Some(('g', "del")), None],
        (Effect::Deadline, _) => only(('g', "expire")),
        (Effect::Flush, _) => only(('g', "flush")),
        (Effect::Expired, _) => only(('x', "expired")),
        (Effect::Evicted, _) => only(('e', "evicted")),
        (Effect::Delete, RENAME) => only(('g', "rename_from")),
        (Effect::Delete, MOVE) => only(('g', "move_from")),
        (Effect::Delete, _) => [named.filter(|event| REMOVALS.contains(&event.1)), Some(('g', "del")), None],
        // A command that changes several parts of a string names its event in the last record.
        (Effect::Group, _) | (Effect::Patch, 0) => [None; 3],
        (_, RENAME) => [new, Some(('g', "rename_to")), None],
        (_, MOVE) => [new, Some(('g', "move_to")), None],
        (_, HSETEX) => [new, Some(('h', "hset")), Some(('h', "hexpire"))],
        (_, event) => [
            new,
            named.or(Some(('$', "set"))),
            (event == SET && record.deadline != 0).then_some(('g', "expire")),
        ],
    }
}

pub struct KeyEvents {
    /// A bit for each letter of the option `notify`.
    letters: u128,
    channel: Vec<u8>,
}

impl KeyEvents {
    pub fn new(letters: &str) -> KeyEvents {
        KeyEvents {
            letters: letters.bytes().fold(0, |bits, letter| bits | 1 << (letter % 128)),
            channel: Vec::new(),
        }
    }

    fn has(&self, letter: char) -> bool {
        self.letters >> letter as u8 & 1 != 0
    }

    #[inline]
    fn channel(&mut self, prefix: &[u8], database: usize, name: &[u8]) -> &[u8] {
        self.channel.clear();
        self.channel.extend_from_slice(prefix);
        self.channel.extend((database >= 10).then_some(b'0' + database as u8 / 10));
        self.channel
            .extend_from_slice(&[b'0' + database as u8 % 10, b'_', b'_', b':']);
        self.channel.extend_from_slice(name);
        &self.channel
    }

    /// Visit the channel and the payload of each message. A flush has no key, so its payload is empty.
    #[inline]
    pub fn each_message(&mut self, record: &Record, mut visit: impl FnMut(&[u8], &[u8])) {
        let (events, database, key) = (
            events_of(record),
            databases::number_of(record.key),
            databases::bare(record.key),
        );
        for &(letter, name) in events.iter().flatten() {
            let is_chosen = self.has(letter) || self.has('A') && letter != 'n';
            if is_chosen && self.has('K') && record.effect != Effect::Flush {
                visit(self.channel(KEYSPACE_PREFIX, database, key), name.as_bytes());
            }
            if is_chosen && self.has('E') {
                visit(self.channel(b"__keyevent@", database, name.as_bytes()), key);
            }
        }
        if self.has('I') && events.iter().any(Option::is_some) && record.effect != Effect::Deadline {
            visit(INVALIDATE_CHANNEL, record.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Effect::*;

    fn messages(effect: Effect, key: &[u8], name: &str, deadline: u64, letters: &str) -> String {
        let (kind, event, mut found) = (shm::layout::Kind::String, event(name), Vec::new());
        let record = Record {
            seq: 1,
            stamp: 1,
            epoch: 0,
            node: 0,
            effect,
            kind,
            event,
            more: false,
            created: false,
            deadline,
            key,
            value: &[],
        };
        KeyEvents::new(letters).each_message(&record, |channel, payload| found.push([channel, b" ", payload].concat()));
        String::from_utf8(found.join(&b',')).unwrap()
    }

    #[test]
    fn the_letters_choose_the_channels_and_the_classes() {
        for (effect, key, letters, expected) in [
            (Set, &b"k"[..], "KE$", "__keyspace@0__:k set,__keyevent@0__:set k"),
            (Set, b"k", "KEgxe", ""),
            (Set, b"k", "A", ""),
            (Delete, b"k", "EA", "__keyevent@0__:del k"),
            (Expired, b"k", "Kx", "__keyspace@0__:k expired"),
            (Evicted, b"k", "Ee", "__keyevent@0__:evicted k"),
            (Deadline, b"k", "Ig", ""),
            (SetRef, b"k", "I", "__invalidate__ k"),
            (Flush, b"", "KEIA", "__keyevent@0__:flush ,__invalidate__ "),
            (
                Set,
                &[&databases::prefix(12), &b"a\0b"[..]].concat(),
                "KA",
                "__keyspace@12__:a\0b set",
            ),
            (Set, &PREFIX, "KEIA", ""),
        ] {
            assert_eq!(messages(effect, key, "", 0, letters), expected);
        }
    }

    #[test]
    fn an_event_has_the_name_of_its_command() {
        for (effect, name, deadline, expected) in [
            (Set, "hset", 0, "hset"),
            (Set, "rename", 0, "rename_to"),
            (Delete, "rename", 0, "rename_from"),
            (Delete, "lpop", 0, "lpop,del"),
            (Delete, "sinterstore", 0, "del"),
            (Set, "set", 99, "set,expire"),
            (Set, "imported", 0, ""),
        ] {
            assert_eq!(
                messages(effect, b"k", name, deadline, "KA").replace("__keyspace@0__:k ", ""),
                expected
            );
        }
    }
}
