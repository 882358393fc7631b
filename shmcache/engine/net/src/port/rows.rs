//! What the port does with each row of the command table.

use protocol::table::{Command, Other, Spec, COMMANDS, OTHERS};
use protocol::{table, Args, Fail};
use std::sync::LazyLock;

#[derive(Clone, Copy)]
pub enum Action {
    /// A reader or the shards answer it.
    Data(&'static Spec),
    Script,
    /// A Python handler answers it.
    Call,
    Ping,
    Echo,
    Select,
    Multi,
    Exec,
    Discard,
    Watch,
    Unwatch,
    Wait,
    /// CLIENT SETINFO.
    SetInfo,
    /// CLIENT SHM.
    Greet,
    /// SCRIPT EXISTS, which one worker answers for all.
    FindScripts,
    Publish {
        is_shard: bool,
    },
    /// `kind` is the hub's: `c`, `p` or `s`.
    Subscribe {
        kind: u8,
        is_on: bool,
    },
}

pub struct Row {
    pub name: &'static str,
    /// Its place in `ROWS`.
    pub number: usize,
    arity: i32,
    pub action: Action,
    pub writes: bool,
    flags: &'static str,
    /// MULTI does not queue it.
    pub runs_at_once: bool,
    subcommands: Vec<&'static Other>,
}

fn has(flags: &str, flag: &str) -> bool {
    flags.split(' ').any(|word| word == flag)
}

fn action(name: &str) -> Action {
    let kind = match name.as_bytes() {
        [b'P', ..] => b'p',
        [b'S', b'S', ..] | [b'S', b'U', b'N', ..] => b's',
        _ => b'c',
    };
    match name {
        "EVAL" | "EVALSHA" | "EVAL_RO" | "EVALSHA_RO" | "FCALL" | "FCALL_RO" => Action::Script,
        "CLIENT|SETINFO" => Action::SetInfo,
        "CLIENT|SHM" => Action::Greet,
        "SCRIPT|EXISTS" => Action::FindScripts,
        "PING" => Action::Ping,
        "ECHO" => Action::Echo,
        "SELECT" => Action::Select,
        "MULTI" => Action::Multi,
        "EXEC" => Action::Exec,
        "DISCARD" => Action::Discard,
        "WATCH" => Action::Watch,
        "UNWATCH" => Action::Unwatch,
        "WAIT" | "WAITAOF" => Action::Wait,
        "PUBLISH" | "SPUBLISH" => Action::Publish {
            is_shard: name == "SPUBLISH",
        },
        _ if name.ends_with("SUBSCRIBE") => Action::Subscribe {
            kind,
            is_on: !name.contains("UN"),
        },
        _ => Action::Call,
    }
}

const OWN_PARTS: [(&str, i32); 3] = [("CLIENT|SETINFO", 4), ("CLIENT|SHM", 3), ("SCRIPT|EXISTS", -3)];

pub static ROWS: LazyLock<Vec<Row>> = LazyLock::new(|| {
    let others = OTHERS.iter().filter(|other| !other.name.contains(' '));
    let specs = COMMANDS
        .iter()
        .filter(|spec| OTHERS.iter().all(|other| other.name != spec.name));
    let rows = specs.map(|spec| (spec.name, spec.arity, Action::Data(spec), spec.flags & table::WRITE != 0, ""));
    let rows = rows.chain(others.map(|other| {
        (
            other.name,
            other.arity,
            action(other.name),
            has(other.flags, "write"),
            other.flags,
        )
    }));
    // Subcommands that the port answers have rows for their statistics. They come last.
    let rows = rows.chain(OWN_PARTS.map(|(name, arity)| (name, arity, action(name), false, "")));
    let row = |(number, (name, arity, action, writes, flags))| Row {
        name,
        number,
        arity,
        action,
        writes,
        flags,
        runs_at_once: has(flags, "at_once"),
        subcommands: OTHERS
            .iter()
            .filter(|part| part.name.split_once(' ').is_some_and(|(of, _)| of == name))
            .collect(),
    };
    rows.enumerate().map(row).collect()
});

/// Open addressing by `table::place_of`.
static BY_NAME: LazyLock<Vec<Option<&'static Row>>> = LazyLock::new(|| {
    let mut places = vec![None; table::PLACES];
    for row in &ROWS[..ROWS.len() - OWN_PARTS.len()] {
        let mut probes = (table::place_of(row.name.as_bytes())..).map(|at| at % table::PLACES);
        let free = probes.find(|&at| places[at].is_none()).expect("the probes do not end");
        places[free] = Some(row);
    }
    places
});

#[inline]
pub fn find(name: &[u8]) -> Option<&'static Row> {
    let probes = (table::place_of(&name[..name.len().min(32)])..).map_while(|at| BY_NAME[at % table::PLACES]);
    probes.into_iter().find(|row| row.name.as_bytes().eq_ignore_ascii_case(name))
}

/// Whether the command with this name and number of words `reads_one_key`.
#[inline]
pub fn is_read(name: &[u8], words: usize) -> bool {
    find(name).is_some_and(|row| row.reads_one_key(words))
}

/// An argument in an error message.
pub fn shown(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(128)]).into_owned()
}

pub fn is_one_of(word: &[u8], names: &[&str]) -> bool {
    names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
}

impl Row {
    #[inline]
    pub fn takes(&self, args: &Args) -> bool {
        table::arity_fits(self.arity, args.len())
    }

    /// Whether shared memory may answer it, and the second of its `words` is its only key.
    #[inline]
    pub fn reads_one_key(&self, words: usize) -> bool {
        let Action::Data(spec) = self.action else { return false };
        reads::instance::is_local(spec) && spec.keys.0 == 1 && (words == 2 || words > 2 && spec.keys.1 == 1)
    }

    pub fn has(&self, flag: &str) -> bool {
        has(self.flags, flag)
    }

    /// The row of the subcommand, if the command has subcommands and it is not HELP.
    #[inline]
    pub fn subcommand(&self, args: &Args) -> Result<Option<&'static Other>, Fail> {
        if self.subcommands.is_empty() || args.len() < 2 || args[1].eq_ignore_ascii_case(b"HELP") {
            return Ok(None);
        }
        match self
            .subcommands
            .iter()
            .find(|part| is_one_of(args[1], &[&part.name[self.name.len() + 1..]]))
        {
            Some(part) if table::arity_fits(part.arity, args.len()) => Ok(Some(part)),
            Some(part) => Err(Fail::arity(part.name)),
            None => Err(Fail::err(format!(
                "unknown subcommand '{}'. Try {} HELP.",
                shown(args[1]),
                self.name
            ))),
        }
    }

    /// The row of a subcommand that the port answers, if the number of arguments is right.
    #[inline]
    pub fn own_part(&self, args: &Args) -> Option<&'static Row> {
        if !matches!(self.action, Action::Call) || !matches!(self.name, "CLIENT" | "SCRIPT") {
            return None;
        }
        let mut parts = ROWS[ROWS.len() - OWN_PARTS.len()..].iter();
        let is_named = |part: &Row| part.name.starts_with(self.name) && is_one_of(args[1], &[&part.name[self.name.len() + 1..]]);
        parts.find(|part| part.takes(args) && is_named(part))
    }

    /// MEMORY USAGE is the one subcommand with a key of a command that Python answers.
    #[inline]
    pub fn action_for(&self, args: &Args) -> Action {
        match self.action {
            Action::Call if self.name == "MEMORY" && args.len() > 2 && is_one_of(args[1], &["USAGE"]) => {
                Action::Data(&COMMANDS[Command::Memory as usize])
            }
            Action::Call => self.own_part(args).map_or(Action::Call, |part| part.action),
            action => action,
        }
    }

    /// Whether it is refused at the memory limit.
    pub fn denies_oom(&self, args: &Args) -> bool {
        match self.action {
            Action::Data(spec) => spec.denies_oom(args),
            _ => self
                .subcommand(args)
                .ok()
                .flatten()
                .is_some_and(|part| has(part.flags, "denyoom")),
        }
    }
}
