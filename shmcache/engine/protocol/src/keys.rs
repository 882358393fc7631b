//! Which arguments of a command are keys and options. Routing, ACLs, database prefixes and COMMAND GETKEYS all ask here.
//!
//! Arguments are parsed from left to right, as the commands do, so a key or value may be spelled like an option.

use crate::number::parse_int;
use crate::table::{Command, Other, Spec};
use std::ops::Range;

/// Arguments of a command, the name first.
pub trait Words {
    fn count(&self) -> usize;
    /// Lend one of them; None if it is no text.
    fn word<T>(&self, at: usize, take: impl FnOnce(&[u8]) -> T) -> Option<T>;

    fn is(&self, at: usize, name: &str) -> bool {
        self.word(at, |word| word.eq_ignore_ascii_case(name.as_bytes())).unwrap_or(false)
    }

    fn is_any(&self, at: usize, names: &[&str]) -> bool {
        names.iter().any(|name| self.is(at, name))
    }
}

impl Words for [&[u8]] {
    #[inline]
    fn count(&self) -> usize {
        self.len()
    }

    #[inline]
    fn word<T>(&self, at: usize, take: impl FnOnce(&[u8]) -> T) -> Option<T> {
        self.get(at).map(|word| take(word))
    }
}

/// Where a command's options begin, and how many arguments each takes. Options that are not listed take none.
#[derive(Clone, Copy)]
pub struct Options(pub usize, pub &'static [(&'static str, usize)]);

impl Options {
    /// Positions of the options' names.
    pub fn positions<W: Words + ?Sized>(self, args: &W) -> impl Iterator<Item = usize> + '_ {
        let arguments = move |at| self.1.iter().find(|(name, _)| args.is(at, name)).map_or(0, |option| option.1);
        std::iter::successors(Some(self.0), move |&at| Some(at + 1 + arguments(at))).take_while(|&at| at < args.count())
    }

    /// Positions of the first arguments of these options.
    pub fn values<'a, W: Words + ?Sized>(self, args: &'a W, names: &'a [&str]) -> impl Iterator<Item = usize> + 'a {
        let given = self.positions(args).filter(|&at| at + 1 < args.count() && args.is_any(at, names));
        given.map(|at| at + 1)
    }

    pub fn has_any<W: Words + ?Sized>(self, args: &W, names: &[&str]) -> bool {
        self.positions(args).any(|at| args.is_any(at, names))
    }
}

/// Options that take a number need no entry: a number is not spelled like an option.
pub const SET_OPTIONS: Options = Options(3, &[("IFEQ", 1), ("IFNE", 1), ("IFDEQ", 1), ("IFDNE", 1)]);
pub const SCAN_OPTIONS: Options = Options(2, &[("MATCH", 1), ("TYPE", 1)]);
const LEASE_OPTIONS: Options = Options(4, &[]);

/// Keys that follow a word, which ends the options.
#[derive(Clone, Copy)]
pub struct KeysAfter {
    pub word: &'static str,
    pub options: Options,
    /// One in so many of the remaining arguments is a key.
    share: usize,
}

const fn after(word: &'static str, share: usize, options: Options) -> KeysAfter {
    KeysAfter { word, options, share }
}

pub const STREAMS: KeysAfter = after("STREAMS", 2, Options(1, &[("COUNT", 1), ("BLOCK", 1)]));
pub const GROUP_STREAMS: KeysAfter = after("STREAMS", 2, Options(1, &[("GROUP", 2), ("COUNT", 1), ("BLOCK", 1), ("CLAIM", 1)]));
pub const MIGRATED: KeysAfter = after("KEYS", 1, Options(6, &[("COPY", 0), ("REPLACE", 0), ("AUTH", 1), ("AUTH2", 2)]));

/// Keys that options name.
pub struct NamedKeys {
    pub options: Options,
    /// These name a key that is written; the last one counts.
    pub stores: &'static [&'static str],
    /// These name a pattern of keys that are read.
    pub reads: &'static [&'static str],
}

const fn named(options: Options, stores: &'static [&'static str], reads: &'static [&'static str]) -> NamedKeys {
    NamedKeys { options, stores, reads }
}

const SORT_OPTIONS: Options = Options(2, &[("BY", 1), ("GET", 1), ("STORE", 1)]);
const GEO_STORES: &[(&str, usize)] = &[("STORE", 1), ("STOREDIST", 1)];
pub const SORTED: NamedKeys = named(SORT_OPTIONS, &["STORE"], &["BY", "GET"]);
pub const SORTED_ONLY: NamedKeys = named(SORT_OPTIONS, &[], &["BY", "GET"]);
pub const BEHIND_PLACE: NamedKeys = named(Options(6, GEO_STORES), &["STORE", "STOREDIST"], &[]);
pub const BEHIND_MEMBER: NamedKeys = named(Options(5, GEO_STORES), &["STORE", "STOREDIST"], &[]);

impl NamedKeys {
    /// Whether a command has such options.
    pub fn are_in(&self, args: &[&[u8]]) -> bool {
        self.options.has_any(args, self.stores) || self.options.has_any(args, self.reads)
    }

    /// The position of the key that is written.
    pub fn stored<W: Words + ?Sized>(&self, args: &W) -> Option<usize> {
        self.options.values(args, self.stores).last()
    }
}

/// The columns of the command table that say where keys stand (see `Spec`).
#[derive(Clone, Copy, Default)]
pub struct KeyRule {
    pub keys: (i32, i32, i32),
    pub numkeys: usize,
    pub keys_after: Option<KeysAfter>,
    pub named: Option<&'static NamedKeys>,
}

impl KeyRule {
    /// Positions of the keys, ascending; the name has position 0. With a wrong number of keys there are none: the command fails.
    #[inline]
    pub fn positions<W: Words + ?Sized>(&self, args: &W) -> impl Iterator<Item = usize> + use<W> {
        let (first, last, step) = self.keys;
        let (mut fixed, mut told, step) = (0..0, 0..0, step.max(1) as usize);
        if first != 0 {
            let end = if last < 0 { (args.count() as i32 + last).max(0) } else { last };
            fixed = first as usize..args.count().min(end as usize + 1);
        }
        if self.numkeys != 0 {
            told = counted(args, self.numkeys, step);
            fixed = if told.is_empty() { 0..0 } else { fixed };
        } else if let Some(KeysAfter { word, options, share }) = self.keys_after {
            if let Some(at) = options.positions(args).find(|&at| args.is(at, word)) {
                (fixed, told) = (0..0, at + 1..at + 1 + (args.count() - at - 1) / share);
            }
        } else if let Some(at) = self.named.and_then(|named| named.stored(args)) {
            told = at..at + 1;
        }
        fixed.step_by(step).chain(told.step_by(step))
    }

    /// Positions of the patterns of SORT's BY and GET: they name keys by the data. Without `*` a pattern names none.
    pub fn patterns<'a, W: Words + ?Sized>(&self, args: &'a W) -> impl Iterator<Item = usize> + use<'a, W> {
        let values = self.named.into_iter().flat_map(|named| named.options.values(args, named.reads));
        values.filter(|&at| args.word(at, |word| word.contains(&b'*')) == Some(true))
    }
}

/// The arguments that a number of keys at this position stands for, `step` for each key.
#[inline]
fn counted<W: Words + ?Sized>(args: &W, at: usize, step: usize) -> Range<usize> {
    let count = args.word(at, parse_int).flatten().and_then(|count| usize::try_from(count).ok());
    let length = count.map(|count| count.saturating_mul(step)).filter(|&length| length < args.count() - at);
    let start = args.count().min(at + 1);
    start..start + length.unwrap_or(0)
}

/// Positions of the keys that EVAL, FCALL and their variants declare.
#[inline]
pub fn script_keys(args: &[&[u8]]) -> Range<usize> {
    counted(args, 2, 1)
}

impl Other {
    pub fn key_rule(&self) -> KeyRule {
        let Other { keys, numkeys, keys_after, .. } = *self;
        KeyRule { keys, numkeys, keys_after, named: None }
    }
}

impl Spec {
    #[inline]
    pub fn key_rule(&self) -> KeyRule {
        let Spec { keys, numkeys, keys_after, named, .. } = *self;
        KeyRule { keys, numkeys, keys_after, named }
    }

    pub fn has_keys(&self) -> bool {
        self.keys.0 != 0 || self.numkeys != 0 || self.keys_after.is_some()
    }

    #[inline]
    pub fn key_positions<'a>(&self, args: &[&'a [u8]]) -> impl Iterator<Item = usize> + use<'a> {
        self.key_rule().positions(args)
    }

    /// The position of the argument of an option of SET, LEASE, XREAD or XREADGROUP, such as WAIT or BLOCK. The last one counts.
    pub fn option_at<W: Words + ?Sized>(&self, args: &W, name: &str) -> Option<usize> {
        let (options, end) = match self.command {
            Command::Set => (SET_OPTIONS, args.count()),
            Command::Lease => (LEASE_OPTIONS, args.count()),
            _ => (self.keys_after?.options, self.key_rule().positions(args).next()?),
        };
        options.values(args, &[name]).filter(|&at| at < end).last()
    }
}

#[cfg(test)]
mod tests {
    use crate::rows::Row;

    #[test]
    fn keys_are_found_whatever_they_are_called() {
        for (command, wanted) in [
            ("MSET a 1 b 2", &[1, 3][..]),
            ("DEL a b c", &[1, 2, 3]),
            ("RENAME a b", &[1, 2]),
            ("BITOP AND a b c", &[2, 3, 4]),
            ("BLPOP a b 0", &[1, 2]),
            ("OBJECT FREQ a", &[2]),
            ("OBJECT FREQ", &[]),
            ("PING", &[]),
            ("XREADGROUP COUNT 1 GROUP streams bob streams a b > >", &[7, 8]),
            ("SORT a STORE store", &[1, 3]),
            ("SORT store by Store get STORE limit 0 1", &[1]),
            ("SORT a STORE b sToRe by", &[1, 5]),
            ("GEORADIUSBYMEMBER store store 1 km STORE storedist", &[1, 6]),
            ("MSETEX 2 a 1 b 2 NX", &[2, 4]),
            ("MSETEX 2 a 1 b", &[]),
            ("ZUNIONSTORE a 2 weights b WEIGHTS 1 2", &[1, 3, 4]),
            ("ZUNIONSTORE a 3 b c", &[]),
            ("EVAL script 1 a b", &[3]),
            ("MIGRATE host 1 keys 0 1 AUTH keys", &[3]),
            ("MIGRATE host 1  0 1 AUTH2 keys keys KEYS keys b", &[10, 11]),
        ] {
            let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            let found: Vec<usize> = Row::of(&words[..]).unwrap().rule.positions(&words[..]).collect();
            assert_eq!(found, wanted, "{command}");
        }
    }
}
