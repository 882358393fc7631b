//! The ACL matcher: whether a user may run a command. The Redis port and scripts share it.
//!
//! Python parses the rules and packs them; `server/common/acl/passing.py` describes the format.

use crate::hub_wire::next_bytes as text;
use crate::rows::{Row, ROWS};
use rmp::decode;
use shm::glob::matches;

pub const READ: u8 = 1;
pub const WRITE: u8 = 2;

#[derive(Debug, PartialEq, Eq, Clone)]
pub enum Denial {
    /// The full name in lower case, such as `config|set`.
    Command(&'static str),
    Key(Vec<u8>),
    Channel(Vec<u8>),
}

/// The READ and WRITE bits that a key specification's flags require. With 0, any key pattern suffices.
pub fn needs(key_use: &str) -> u8 {
    let need = |word| match word {
        "access" => READ,
        "insert" | "update" | "delete" => WRITE,
        _ => 0,
    };
    key_use.split(' ').fold(0, |all, word| all | need(word))
}

/// The root rules of a user, or one selector.
#[derive(Debug)]
struct Selector {
    /// The allowed commands, as a bit for each `Row::number`.
    commands: Vec<u64>,
    /// Commands that are allowed only with one of these first arguments.
    first_args: Vec<(usize, Vec<Vec<u8>>)>,
    channels: Vec<Vec<u8>>,
    /// Key patterns with their READ and WRITE bits. None allows all keys.
    keys: Option<Vec<(Vec<u8>, u8)>>,
}

/// A denial that borrows from the arguments, so that trying several selectors does not allocate.
enum Refused<'a> {
    Command,
    Key(&'a [u8]),
    Channel(&'a [u8]),
}

fn list<'a, T>(data: &mut &'a [u8], mut item: impl FnMut(&mut &'a [u8]) -> Option<T>) -> Option<Vec<T>> {
    (0..decode::read_array_len(data).ok()?).map(|_| item(data)).collect()
}

impl Selector {
    fn unpack(data: &mut &[u8]) -> Option<Selector> {
        decode::read_array_len(data).ok().filter(|&fields| fields == 4)?;
        let begins_with_all = decode::read_bool(data).ok()?;
        let mut commands = vec![0u64; ROWS.all.len().div_ceil(64)];
        for &number in list(data, text)?.into_iter().filter_map(|name| ROWS.by_name.get(name)) {
            commands[number / 64] |= 1 << (number % 64);
        }
        if begins_with_all {
            commands.iter_mut().for_each(|word| *word = !*word);
        }
        let (mut first_args, mut channels) = (Vec::new(), Vec::new());
        for _ in 0..decode::read_map_len(data).ok()? {
            let (name, words) = (text(data)?, list(data, |data| text(data).map(<[u8]>::to_vec))?);
            match ROWS.by_name.get(name) {
                Some(&number) => first_args.push((number, words)),
                None if name == b"&" => channels = words,
                None => {}
            }
        }
        let keys = match data.strip_prefix(&[0xc0]) {
            Some(rest) => {
                *data = rest;
                None
            }
            None => Some(list(data, |data| {
                decode::read_array_len(data).ok().filter(|&fields| fields == 2)?;
                Some((
                    text(data)?.to_vec(),
                    decode::read_int(data).ok().filter(|kind| (1..=READ | WRITE).contains(kind))?,
                ))
            })?),
        };
        Some(Selector {
            commands,
            first_args,
            channels,
            keys,
        })
    }

    fn allows_command(&self, number: usize) -> bool {
        self.commands[number / 64] >> (number % 64) & 1 == 1
    }

    /// Whether this key, or with None every key, may be used. One pattern must grant all that is needed, as in Redis.
    fn allows_key(&self, key: Option<&[u8]>, needs: u8) -> bool {
        let covers = |pattern: &[u8]| key.map_or(pattern == b"*", |key| matches(pattern, key));
        let allows = |(pattern, has): &(Vec<u8>, u8)| has & needs == needs && covers(pattern);
        self.keys.as_ref().is_none_or(|patterns| patterns.iter().any(allows))
    }

    fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let allows = |allowed: &Vec<u8>| allowed == b"*" || if is_pattern { allowed == name } else { matches(allowed, name) };
        self.channels.iter().any(allows)
    }

    fn refusal<'a>(&self, row: &Row, args: &[&'a [u8]]) -> Option<Refused<'a>> {
        let number = row.number;
        let has_first_arg = |(command, words): &(usize, Vec<Vec<u8>>)| {
            *command == number
                && args
                    .get(1)
                    .is_some_and(|arg| words.iter().any(|word| word.eq_ignore_ascii_case(arg)))
        };
        if !self.allows_command(number) && !row.is_open && !self.first_args.iter().any(has_first_arg) {
            return Some(Refused::Command);
        }
        let name = row.name.as_str();
        if let "publish" | "spublish" | "subscribe" | "ssubscribe" | "psubscribe" = name {
            let mut channels = args[1..].iter().take(if name.ends_with("publish") { 1 } else { usize::MAX });
            return channels
                .find(|channel| !self.allows_channel(channel, name == "psubscribe"))
                .map(|name| Refused::Channel(name));
        }
        self.keys.as_ref()?;
        let denied = row
            .key_uses(args)
            .find(|&(at, key_use)| !self.allows_key(Some(args[at]), needs(key_use)));
        // SORT BY and GET read keys whose names depend on the data.
        let reads_unknown = || (row.rule.patterns(args).next().is_some() && !self.allows_key(None, READ)).then_some(1);
        denied
            .map(|(at, _)| at)
            .or_else(reads_unknown)
            .map(|at| Refused::Key(args[at]))
    }
}

#[derive(Debug)]
pub struct Rights(Vec<Selector>);

impl Rights {
    pub fn unpack(mut data: &[u8]) -> Option<Rights> {
        list(&mut data, Selector::unpack).filter(|_| data.is_empty()).map(Rights)
    }

    /// Why the user may not run a command, whose keys have no database prefix; None if a selector allows it.
    ///
    /// A denied key or channel is reported in preference to a denied command. An unknown command is denied.
    pub fn denial(&self, args: &[&[u8]]) -> Option<Denial> {
        let Some(row) = Row::of(args) else {
            return Some(Denial::Command("unknown"));
        };
        let mut reason = Refused::Command;
        for selector in &self.0 {
            let refused = selector.refusal(row, args)?;
            if let Refused::Command = reason {
                reason = refused;
            }
        }
        Some(match reason {
            Refused::Command => Denial::Command(&row.name),
            Refused::Key(key) => Denial::Key(key.to_vec()),
            Refused::Channel(name) => Denial::Channel(name.to_vec()),
        })
    }

    /// Whether one selector allows these commands on every key. Each command is a `Row::number`.
    pub fn reads_all(&self, commands: impl Iterator<Item = usize> + Clone) -> bool {
        self.0
            .iter()
            .any(|selector| selector.allows_key(None, READ) && commands.clone().all(|number| selector.allows_command(number)))
    }

    /// Whether the user may read this key, which is given without its database prefix.
    pub fn may_read(&self, key: &[u8]) -> bool {
        self.0.iter().any(|selector| selector.allows_key(Some(key), READ))
    }

    /// Whether the user may use this channel. A pattern subscription needs a rule with exactly that pattern.
    pub fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        self.0.iter().any(|selector| selector.allows_channel(name, is_pattern))
    }
}
