//! Every command and subcommand by name, whether the engine or Python executes it, and what it does with its keys.

use crate::keys::{KeyRule, Words, SET_OPTIONS};
use crate::table::{self, COMMANDS, OTHERS};
use std::collections::HashMap;
use std::sync::LazyLock;

/// Uses of a key in Redis' words (see `Spec::access`).
const READS: &str = "RO access";
const CHANGES: &str = "RW access update";
const OVERWRITES: &str = "OW update";
const NAME_BYTES_MAX: usize = 32;

#[derive(Default)]
pub struct Row {
    /// In lower case, such as `config|set`.
    pub name: String,
    /// Its position in `Rows::all`.
    pub number: usize,
    pub rule: KeyRule,
    /// The use of its first key and of the others, unless options decide.
    pub uses: (&'static str, &'static str),
    /// It needs no login.
    pub is_open: bool,
    pub(crate) is_repeatable: bool,
    subcommands: Vec<(&'static str, usize)>,
}

#[derive(Default)]
pub struct Rows {
    /// Starts with `COMMANDS`, in the same order.
    pub all: Vec<Row>,
    /// By the name in upper case.
    pub by_name: HashMap<Vec<u8>, usize>,
}

fn uses(access: &'static str, writes: bool) -> (&'static str, &'static str) {
    match access {
        "" if writes => (CHANGES, CHANGES),
        "" => (READS, READS),
        _ => access.split_once(", ").unwrap_or((access, access)),
    }
}

impl Rows {
    fn add(&mut self, name: &str, row: Row) -> usize {
        *self.by_name.entry(name.into()).or_insert_with(|| {
            let (name, number) = (name.to_lowercase(), self.all.len());
            self.all.push(Row { name, number, ..row });
            number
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

pub static ROWS: LazyLock<Rows> = LazyLock::new(|| {
    let mut rows = Rows::default();
    for spec in COMMANDS {
        // SORT and GEORADIUS write only the key of their STORE option.
        let uses = uses(spec.access, spec.flags & table::WRITE != 0 && spec.named.is_none());
        rows.add(
            spec.name,
            Row {
                rule: spec.key_rule(),
                uses,
                ..Row::default()
            },
        );
    }
    for spec in OTHERS {
        let has = |flag| spec.flags.split(' ').any(|word| word == flag);
        let row = Row {
            rule: spec.key_rule(),
            uses: uses(spec.access, has("write")),
            is_open: has("no_auth"),
            is_repeatable: spec.group == "scripting" && (!has("write") || has("idempotent")),
            ..Row::default()
        };
        let number = rows.add(&spec.name.replace(' ', "|"), row);
        if let Some((command, word)) = spec.name.split_once(' ') {
            let help = rows.add(&format!("{command}|HELP"), Row::default());
            let parent = &mut rows.all[rows.by_name[command.as_bytes()]];
            if parent.subcommands.is_empty() {
                parent.subcommands.push(("HELP", help));
            }
            parent.subcommands.push((word, number));
        }
    }
    rows
});

impl Row {
    /// The row of a command, whatever its subcommand is.
    pub fn named<W: Words + ?Sized>(args: &W) -> Option<&'static Row> {
        Some(&ROWS.all[args.word(0, |name| ROWS.find(name))??])
    }

    /// The row of a command or its subcommand. An unknown subcommand gives the command's row.
    pub fn of<W: Words + ?Sized>(args: &W) -> Option<&'static Row> {
        let row = Row::named(args)?;
        let part = row.subcommands.iter().find(|(word, _)| args.is(1, word));
        Some(part.map_or(row, |part| &ROWS.all[part.1]))
    }

    /// Where the keys stand with these arguments. DEBUG has no rows for its subcommands.
    pub fn rule_for<W: Words + ?Sized>(&self, args: &W) -> KeyRule {
        match self.name == "debug" && args.is(1, "OBJECT") {
            true => KeyRule {
                keys: (2, 2, 1),
                ..self.rule
            },
            false => self.rule,
        }
    }

    /// The position and use of each key. An unknown subcommand has none.
    pub fn key_uses<W: Words + ?Sized>(&self, args: &W) -> impl Iterator<Item = (usize, &'static str)> + use<W> {
        let (first, rest) = match self.name.as_str() {
            "set" if !SET_OPTIONS.has_any(args, &["GET", "IFEQ", "IFNE", "IFDEQ", "IFDNE", "WAIT"]) => (OVERWRITES, ""),
            "bitfield" if !(2..args.count()).any(|at| args.is_any(at, &["SET", "INCRBY"])) => (READS, ""),
            _ if self.rule.named.is_some() => (READS, OVERWRITES),
            _ => self.uses,
        };
        let rule = if self.subcommands.is_empty() {
            self.rule_for(args)
        } else {
            KeyRule::default()
        };
        let uses = std::iter::once(first).chain(std::iter::repeat(rest));
        rule.positions(args).zip(uses)
    }
}

/// Whether the command exists, and its subcommand if the arguments name one.
pub fn is_command(args: &[&[u8]]) -> bool {
    Row::of(args).is_some_and(|row| args.len() == 1 || row.subcommands.is_empty())
}
