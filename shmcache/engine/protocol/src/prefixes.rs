//! Databases other than 0: which arguments of a command get the prefix (`shm::databases`), and which parts of its result lose it.

use crate::keys::{KeyRule, Words, SCAN_OPTIONS};
use crate::table::{Command, Spec};
use crate::Args;
use shm::databases::prefix;
use smallvec::SmallVec;

/// Inserted after the cursor of SCAN before the prefixes are added. A later MATCH replaces it.
pub const MATCH_ALL: [&[u8]; 2] = [b"MATCH", b"*"];

/// Positions of the keys and key patterns. `command` is None for a command that Python executes.
#[inline]
pub fn prefixed<W: Words + ?Sized>(command: Option<Command>, rule: KeyRule, args: &W) -> SmallVec<usize, 8> {
    match command {
        Some(Command::Keys | Command::Peerdel | Command::Unlease) => (1..args.count().min(2)).collect(),
        Some(Command::Scan) => SCAN_OPTIONS.values(args, &["MATCH"]).collect(),
        _ => rule.positions(args).chain(rule.patterns(args)).collect(),
    }
}

/// Call `with` with the command as it is stored: its keys and key patterns have the database's prefix.
#[inline]
pub fn in_database<T>(database: u8, spec: &Spec, args: &Args, with: impl FnOnce(&Args) -> T) -> T {
    if database == 0 {
        return with(args);
    }
    let (prefix, mut room) = (prefix(database), SmallVec::<u8, 256>::new());
    let mut words: SmallVec<&[u8], 8> = args.into();
    if spec.command == Command::Scan {
        words.insert_from_slice_copy(2, &MATCH_ALL);
    }
    let places = prefixed(Some(spec.command), spec.key_rule(), &words[..]);
    for &at in &places {
        room.extend_from_slice_copy(&prefix);
        room.extend_from_slice_copy(words[at]);
    }
    let mut rest = &room[..];
    for &at in &places {
        (words[at], rest) = rest.split_at(prefix.len() + words[at].len());
    }
    with(&words)
}

/// Where a result has keys: at this depth of arrays, first in their array or everywhere in it. Depth 0: nowhere.
#[derive(Clone, Copy, Default)]
pub struct KeysAt {
    pub depth: u8,
    is_first_only: bool,
}

impl KeysAt {
    pub fn of(spec: &Spec) -> KeysAt {
        let (depth, is_first_only) = match spec.command {
            Command::Keys => (1, false),
            Command::Scan => (2, false),
            Command::Xread | Command::Xreadgroup => (2, true),
            // A command that pops from one of several keys names that key.
            _ => (u8::from(spec.access == "RW access delete" && spec.keys.1 != 1), true),
        };
        KeysAt { depth, is_first_only }
    }

    #[inline]
    pub fn is_key(self, depth: usize, index: usize) -> bool {
        depth > 0 && depth == self.depth as usize && (index == 0 || !self.is_first_only)
    }
}
