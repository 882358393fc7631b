//! The ACL matcher: whether a user may run a command. The Redis port and scripts share it.
//!
//! Python parses the rules and packs them; `server/common/acl/passing.py` describes the format.

use crate::hub_wire::next_bytes as text;
use crate::keys::{KeysAfter, NamedKeys};
use crate::number::parse_int;
use crate::table::{self, COMMANDS, OTHERS};
use rmp::decode;
use shm::glob::matches;
use std::collections::HashMap;
use std::sync::LazyLock;

const READ: u8 = 1;
const WRITE: u8 = 2;
const NAME_BYTES_MAX: usize = 32;

#[derive(Debug, PartialEq, Eq, Clone)]
pub enum Denial {
    /// The full name in lower case, such as `config|set`.
    Command(&'static str),
    Key(Vec<u8>),
    Channel(Vec<u8>),
}

/// A command or subcommand. Its position in `Rows::all` is its bit in a selector.
#[derive(Default)]
struct Row {
    name: String,
    keys: (i32, i32, i32),
    numkeys: usize,
    keys_after: Option<KeysAfter>,
    named: Option<&'static NamedKeys>,
    /// The access that the first key and the other keys need.
    needs: (u8, u8),
    is_open: bool,
    subcommands: Vec<(&'static str, usize)>,
}

struct Rows {
    /// Starts with `COMMANDS`, in the same order.
    all: Vec<Row>,
    by_name: HashMap<Vec<u8>, usize>,
}

fn needs(access: &str, writes: bool) -> (u8, u8) {
    let of = |words: &str| {
        let kinds = [("access", READ), ("insert", WRITE), ("update", WRITE), ("delete", WRITE)];
        kinds
            .iter()
            .filter(|(word, _)| words.contains(word))
            .fold(0, |all, (_, kind)| all | kind)
    };
    match access.split_once(", ") {
        Some((first, rest)) => (of(first), of(rest)),
        None if !access.is_empty() => (of(access), of(access)),
        None if writes => (READ | WRITE, READ | WRITE),
        None => (READ, READ),
    }
}

impl Rows {
    fn add(&mut self, row: Row) -> usize {
        *self.by_name.entry(row.name.to_uppercase().into_bytes()).or_insert_with(|| {
            self.all.push(row);
            self.all.len() - 1
        })
    }

    fn find(&self, name: &[u8]) -> Option<usize> {
        table::find(name).map(|spec| spec.command as usize).or_else(|| {
            let mut buffer = [0; NAME_BYTES_MAX];
            let upper = buffer.get_mut(..name.len())?;
            upper.copy_from_slice(name);
            upper.make_ascii_uppercase();
            self.by_name.get(&*upper).copied().filter(|_| !name.contains(&b'|'))
        })
    }
}

static ROWS: LazyLock<Rows> = LazyLock::new(|| {
    let mut rows = Rows {
        all: Vec::new(),
        by_name: HashMap::new(),
    };
    for spec in COMMANDS {
        let writes = spec.flags & table::WRITE != 0 && spec.named.is_none_or(|named| named.stores.is_empty());
        rows.add(Row {
            name: spec.name.to_lowercase(),
            keys: spec.keys,
            numkeys: spec.numkeys,
            keys_after: spec.keys_after,
            named: spec.named,
            needs: needs(spec.access, writes),
            ..Row::default()
        });
    }
    for spec in OTHERS {
        let has = |flag| spec.flags.split(' ').any(|word| word == flag);
        let number = rows.add(Row {
            name: spec.name.replace(' ', "|").to_lowercase(),
            keys: spec.keys,
            numkeys: spec.numkeys,
            keys_after: spec.keys_after,
            needs: needs(spec.access, has("write")),
            is_open: has("no_auth"),
            ..Row::default()
        });
        if let Some((command, word)) = spec.name.split_once(' ') {
            let help = rows.add(Row {
                name: format!("{}|help", command.to_lowercase()),
                ..Row::default()
            });
            let parent = &mut rows.all[rows.by_name[command.as_bytes()]];
            if parent.subcommands.is_empty() {
                parent.keys = (0, 0, 0);
                parent.subcommands.push(("HELP", help));
            }
            parent.subcommands.push((word, number));
        }
    }
    rows
});

fn is_any(arg: &[u8], words: &[&str]) -> bool {
    words.iter().any(|word| arg.eq_ignore_ascii_case(word.as_bytes()))
}

/// The row number of a command or its subcommand. An unknown subcommand gives the command's row.
fn row_of(args: &[&[u8]]) -> Option<usize> {
    let number = ROWS.find(args.first()?)?;
    let mut parts = ROWS.all[number].subcommands.iter();
    let part = args.get(1).and_then(|arg| parts.find(|(word, _)| is_any(arg, &[word])));
    Some(part.map_or(number, |part| part.1))
}

/// Whether the command exists, and its subcommand if the arguments name one.
pub fn is_command(args: &[&[u8]]) -> bool {
    row_of(args).is_some_and(|number| args.len() == 1 || ROWS.all[number].subcommands.is_empty())
}

/// Positions of the arguments that follow an option such as STORE (true) or BY (false).
pub fn named_positions<'a>(named: &'a NamedKeys, args: &'a [&[u8]]) -> impl Iterator<Item = (usize, bool)> + 'a {
    let mut at = named.begin;
    std::iter::from_fn(move || {
        while at + 1 < args.len() {
            let stores = is_any(args[at], named.stores);
            if stores || is_any(args[at], named.reads) {
                at += 2;
                return Some((at - 1, stores));
            }
            at += 1;
        }
        None
    })
}

impl Row {
    /// Key positions. A wrong number of keys names none, because the command fails later.
    fn positions(&self, args: &[&[u8]]) -> impl Iterator<Item = usize> {
        let (first, last, step) = self.keys;
        let end = if last < 0 {
            args.len().saturating_sub((-last - 1) as usize)
        } else {
            args.len().min(last as usize + 1)
        };
        let mut fixed = if first == 0 { 0..0 } else { first as usize..end };
        let mut listed = 0..0;
        if self.numkeys != 0 {
            match args.get(self.numkeys).and_then(|text| usize::try_from(parse_int(text)?).ok()) {
                Some(count) if count < args.len() - self.numkeys => listed = self.numkeys + 1..self.numkeys + 1 + count,
                _ => fixed = 0..0,
            }
        } else if let Some(KeysAfter { word, options }) = self.keys_after {
            // MIGRATE has five fixed arguments and only keys after its word; XREAD has keys, then as many IDs.
            let (mut at, share) = if first == 0 { (1, 2) } else { (6, 1) };
            while let Some(arg) = args.get(at) {
                at += 1;
                if is_any(arg, &[word]) {
                    (fixed, listed) = (0..0, at..at + (args.len() - at) / share);
                    break;
                }
                at += options
                    .iter()
                    .find(|(name, _)| is_any(arg, &[name]))
                    .map_or(0, |option| option.1);
            }
        }
        fixed.step_by(step.max(1) as usize).chain(listed)
    }
}

/// The root rules of a user, or one selector.
#[derive(Debug)]
struct Selector {
    commands: Vec<u64>,
    /// Commands that are allowed only with one of these first arguments.
    first_args: Vec<(usize, Vec<Vec<u8>>)>,
    channels: Vec<Vec<u8>>,
    /// None allows all keys.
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
        let (mut first_args, mut channels, mut names_all) = (Vec::new(), Vec::new(), false);
        for _ in 0..decode::read_map_len(data).ok()? {
            let (name, words) = (text(data)?, list(data, |data| text(data).map(<[u8]>::to_vec))?);
            match ROWS.by_name.get(name) {
                Some(&number) => first_args.push((number, words)),
                None if name == b"&" => channels = words,
                None => names_all |= name == b"*",
            }
        }
        if !names_all {
            // Earlier releases do not say whether these are allowed, and their scripts cannot call them.
            let is_unnamed = |row: &Row| row.name == "swapdb" || row.name.starts_with("pubsub");
            for (number, _) in ROWS.all.iter().enumerate().filter(|(_, row)| is_unnamed(row)) {
                commands[number / 64] &= !(1 << (number % 64));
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

    fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let allows = |allowed: &Vec<u8>| allowed == b"*" || if is_pattern { allowed == name } else { matches(allowed, name) };
        self.channels.iter().any(allows)
    }

    fn refusal<'a>(&self, number: usize, args: &[&'a [u8]]) -> Option<Refused<'a>> {
        let row = &ROWS.all[number];
        let has_first_arg = |(command, words): &(usize, Vec<Vec<u8>>)| {
            *command == number
                && args
                    .get(1)
                    .is_some_and(|arg| words.iter().any(|word| word.eq_ignore_ascii_case(arg)))
        };
        if self.commands[number / 64] >> (number % 64) & 1 == 0 && !row.is_open && !self.first_args.iter().any(has_first_arg) {
            return Some(Refused::Command);
        }
        let name = row.name.as_str();
        if let "publish" | "spublish" | "subscribe" | "ssubscribe" | "psubscribe" = name {
            let mut channels = args[1..].iter().take(if name.ends_with("publish") { 1 } else { usize::MAX });
            return channels
                .find(|channel| !self.allows_channel(channel, name == "psubscribe"))
                .map(|name| Refused::Channel(name));
        }
        let patterns = self.keys.as_ref()?;
        // One pattern must grant all the access that a key needs, as in Redis.
        let check = |key: &'a [u8], needs: u8| {
            let is_allowed = patterns
                .iter()
                .any(|(pattern, has)| has & needs == needs && matches(pattern, key));
            (!is_allowed).then_some(Refused::Key(key))
        };
        let has_option = |from: usize, words: &[&str]| args.iter().skip(from).any(|arg| is_any(arg, words));
        let (first, rest) = match name {
            "set" if !has_option(3, &["GET", "IFEQ", "IFNE", "WAIT"]) => (WRITE, WRITE),
            "bitfield" if !has_option(2, &["SET", "INCRBY"]) => (READ, READ),
            "debug" if args.len() > 2 && is_any(args[1], &["OBJECT"]) => return check(args[2], READ),
            _ => row.needs,
        };
        let mut keys = row.positions(args).enumerate();
        keys.find_map(|(index, at)| check(args[at], if index == 0 { first } else { rest }))
            .or_else(|| {
                let named = row.named?;
                let options = || named_positions(named, args);
                options()
                    .filter(|option| option.1)
                    .last()
                    .and_then(|(at, _)| check(args[at], WRITE))
                    .or_else(|| {
                        // SORT BY and GET read keys whose names depend on the data.
                        let reads_any = options().any(|(at, stores)| !stores && args[at].contains(&b'*'));
                        let may_read_all = || patterns.iter().any(|(pattern, has)| pattern == b"*" && has & READ != 0);
                        (reads_any && !may_read_all()).then(|| Refused::Key(args[1]))
                    })
            })
    }
}

/// What one user may do.
#[derive(Debug)]
pub struct Rights(Vec<Selector>);

impl Rights {
    /// None if the data is malformed.
    pub fn unpack(mut data: &[u8]) -> Option<Rights> {
        list(&mut data, Selector::unpack).filter(|_| data.is_empty()).map(Rights)
    }

    /// Why the user may not run a command, whose keys have no database prefix; None if a selector allows it.
    ///
    /// A denied key or channel is reported in preference to a denied command. An unknown command is denied.
    pub fn denial(&self, args: &[&[u8]]) -> Option<Denial> {
        let Some(number) = row_of(args) else {
            return Some(Denial::Command("unknown"));
        };
        let mut reason = Refused::Command;
        for selector in &self.0 {
            let refused = selector.refusal(number, args)?;
            if let Refused::Command = reason {
                reason = refused;
            }
        }
        Some(match reason {
            Refused::Command => Denial::Command(&ROWS.all[number].name),
            Refused::Key(key) => Denial::Key(key.to_vec()),
            Refused::Channel(name) => Denial::Channel(name.to_vec()),
        })
    }

    /// A subscription to a pattern needs a rule with exactly that pattern.
    pub fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        self.0.iter().any(|selector| selector.allows_channel(name, is_pattern))
    }
}
