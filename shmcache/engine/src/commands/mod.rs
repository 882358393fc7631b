//! Command execution: from arguments to a reply, over the owner (all commands) or a lock-free reader (those flagged LOCAL).

pub(crate) mod assign;
pub mod batch;
mod bitfield;
mod bits;
mod conditions;
pub mod decode;
pub(crate) mod dump;
pub mod events;
mod geo;
mod geo_search;
pub mod glob;
mod hash_expiry;
mod hashes;
mod hyperloglog;
pub mod keys;
pub mod latencies;
mod lcs;
pub mod leases;
mod list_changes;
pub(crate) mod list_moves;
mod lists;
mod memory;
pub(crate) mod names;
pub mod number;
mod object;
pub mod parts;
mod picks;
pub mod read;
pub(crate) mod readiness;
pub mod reply;
pub mod reply_types;
pub mod scan;
pub mod scores;
mod server;
pub(crate) mod set_algebra;
mod runs;
mod sets;
pub mod slow;
mod sort;
pub mod spikes;
mod stamps;
pub(crate) mod stream_args;
mod stream_claims;
mod stream_deletion;
mod stream_groups;
mod stream_info;
mod stream_progress;
pub(crate) mod streams;
mod subcommand;
pub mod suspended;
pub mod sweep;
pub mod table;
pub mod timing;
mod write;
pub(crate) mod zset_algebra;
mod zset_changes;
mod zset_picks;
mod zset_pops;
pub(crate) mod zset_ranges;
mod zset_view;
pub mod zsets;

use crate::cross;
use crate::layout::Kind;
use crate::owner::large::WrongKind;
use crate::owner::{Owner, Refused};
use crate::parts::is_reserved;
use crate::served::unserved;
use crate::slots::slot_of;
use read::{Busy, View};
use reply::Sink;
use std::borrow::Cow;
use table::{Command, Spec};

/// A command's error reply.
#[derive(Debug, PartialEq, Eq)]
pub struct Fail {
    /// First word of the reply.
    pub code: &'static str,
    pub message: Cow<'static, str>,
}

impl Fail {
    pub(crate) fn is_for_memory(&self) -> bool {
        Fail::is_memory_code(self.code)
    }

    pub(crate) fn is_memory_code(code: &str) -> bool {
        matches!(code, "OOM" | "NOSPACE")
    }

    pub fn new(code: &'static str, message: impl Into<Cow<'static, str>>) -> Fail {
        Fail {
            code,
            message: message.into(),
        }
    }

    pub fn err(message: impl Into<Cow<'static, str>>) -> Fail {
        Fail::new("ERR", message)
    }

    pub fn syntax() -> Fail {
        Fail::err("syntax error")
    }

    pub fn wrong_type() -> Fail {
        Fail::new("WRONGTYPE", "Operation against a key holding the wrong kind of value")
    }
}

impl From<Refused> for Fail {
    fn from(refused: Refused) -> Fail {
        match refused {
            Refused::OutOfMemory => Fail::new("OOM", "command not allowed when used memory > 'maxmemory'."),
            Refused::LargerThanMemory => Fail::new(
                "OOM",
                "the value is larger than its shard's memory: raise `maxmemory`, or `--memory` at the next start",
            ),
            Refused::NoSpace => Fail::new("NOSPACE", "the host has no memory left for the region (/dev/shm is full)"),
            Refused::NameTooLong => Fail::new("LIMIT", "a field or member of a large collection can have at most 65522 bytes"),
            Refused::KeyTooLong => Fail::new("LIMIT", "the key is longer than 65536 bytes"),
            Refused::ValueTooLong => Fail::new("LIMIT", "the value is longer than 512 MB"),
            Refused::Unavailable => Fail::new(
                "UNAVAILABLE",
                "another shard that the command needs is busy or starting; not executed",
            ),
            Refused::Wider => Fail::new(
                cross::WIDER,
                "the command needs more shards than its keys say: ask the first one",
            ),
            Refused::GroupTooLarge => Fail::new(
                "LIMIT",
                "the transaction's writes exceed the write log's limit of 1 GB, not counting large values",
            ),
        }
    }
}

impl From<WrongKind> for Fail {
    fn from(_: WrongKind) -> Fail {
        Fail::wrong_type()
    }
}

/// Code of an answer that a reader does not have: the owner does. No client sees it.
pub const ASK_OWNER: &str = "ASKOWNER";

impl From<Busy> for Fail {
    fn from(_: Busy) -> Fail {
        Fail::new(ASK_OWNER, "the bucket is being changed, or only the owner knows")
    }
}

/// Arguments, the name first.
pub type Args<'a> = [&'a [u8]];

/// Check a command against its row: name, number of arguments, slots.
#[inline]
pub fn resolve(args: &Args) -> Result<&'static Spec, Fail> {
    let Some(spec) = args.first().and_then(|name| table::find(name)) else {
        return Err(unknown_command(args));
    };
    if !spec.arity_fits(args.len()) {
        return Err(Fail::err(format!(
            "wrong number of arguments for '{}' command",
            spec.name.to_lowercase()
        )));
    }
    // Seldom does any argument begin so.
    if args.iter().any(|arg| is_reserved(arg)) && spec.key_positions(args).any(|at| is_reserved(args[at])) {
        return Err(Fail::new(
            "LIMIT",
            "keys that begin with the bytes ff 50 00 ff are reserved for the parts of large collections",
        ));
    }
    Ok(spec)
}

/// Bytes of the arguments that the refusal of an unknown command repeats: whoever sent it by mistake shall recognise it.
const SHOWN_BYTES: usize = 128;

pub fn unknown_command(args: &Args) -> Fail {
    let shown = |text: &[u8]| String::from_utf8_lossy(&text[..text.len().min(SHOWN_BYTES)]).into_owned();
    let mut message = format!(
        "unknown command '{}', with args beginning with: ",
        args.first().map_or(String::new(), |name| shown(name))
    );
    let mut left = SHOWN_BYTES;
    for argument in args.iter().skip(1) {
        if left == 0 {
            break;
        }
        let part = shown(&argument[..argument.len().min(left)]);
        left -= argument.len().min(left);
        message.push_str(&format!("'{part}' "));
    }
    // An error is one line on the wires.
    Fail::err(message.replace(['\r', '\n'], " "))
}

impl Owner {
    /// Run one command and write its reply. Nothing but the reply tells of a failure.
    #[inline]
    pub fn run(&mut self, spec: &Spec, args: &Args, out: &mut impl Sink) {
        self.run_as(spec, args, spec.event, out);
    }

    /// The same; its changes are called `event`.
    #[inline]
    pub fn run_as(&mut self, spec: &Spec, args: &Args, event: u8, out: &mut impl Sink) {
        let mark = out.mark();
        self.event = event;
        let outer = self.begin_admission(spec, args);
        let result = self.carry_out(spec, args, out);
        self.end_admission(outer);
        self.unpin();
        self.release_operands();
        self.event = 0;
        if let Err(fail) = result {
            out.rewind(mark);
            self.refuse(fail, out);
        } else if self.in_group() && spec.flags & table::WRITE != 0 {
            self.note_write();
        }
    }

    /// Run a command here, or with the other shards that it needs.
    #[inline]
    pub(crate) fn carry_out(&mut self, spec: &Spec, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
        let mark = out.mark();
        match self.try_run(spec, args, out) {
            Err(fail) if fail.code == "MOVED" && self.reaches() => {
                out.rewind(mark);
                cross::run(self, spec, args, out)
            }
            result => result,
        }
    }

    /// Whether this shard takes the command at present.
    #[inline]
    fn admit(&self, spec: &Spec, args: &Args) -> Result<(), Fail> {
        let is_routed = self.has_slots() && !self.gathers;
        let mut elsewhere = None;
        if is_routed || self.is_sharded() {
            for at in spec.key_positions(args) {
                let slot = slot_of(args[at]);
                if !self.serves_slot(slot) {
                    return Err(unserved(slot));
                }
                if is_routed && !self.owns_slot(slot) {
                    elsewhere.get_or_insert(slot);
                }
            }
            if let Some(named) = spec.named {
                self.check_served(named.stored(args))?;
            }
        }
        if self.is_replica() && spec.flags & table::WRITE != 0 {
            return Err(Fail::new("READONLY", self.refusal()));
        }
        if let Some(slot) = elsewhere {
            return Err(Fail::new("MOVED", format!("slot {slot} belongs to another shard")));
        }
        if self.in_group() && !spec.has_keys() && spec.flags & table::WRITE != 0 {
            return Err(Fail::err(format!("{} has no key: not allowed in a transaction", spec.name)));
        }
        if spec.flags & table::ALL_SHARDS != 0 && self.in_group() && self.reaches() {
            return Err(Fail::new("MOVED", "all shards are concerned"));
        }
        Ok(())
    }

    #[inline]
    pub(crate) fn try_run(&mut self, spec: &Spec, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
        self.admit(spec, args)?;
        self.note_operands(spec, args);
        let result = self.run_admitted(spec, args, out).inspect_err(|fail| self.note_shortage(fail));
        self.sample_command(spec, args);
        result
    }

    #[inline(always)]
    fn run_admitted(&mut self, spec: &Spec, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
        if spec.flags & table::LOCAL != 0 && spec.has_keys() {
            return read_local(self, spec, args, out);
        }
        match spec.family {
            table::HASH => return hashes::run(self, spec.command, args, out),
            table::LIST => return lists::run(self, spec.command, args, out),
            table::SET => return sets::run(self, spec.command, args, out),
            table::ZSET => return zsets::run(self, spec.command, args, out),
            table::STREAM => return streams::run(self, spec.command, args, out),
            _ => {}
        }
        match spec.command {
            Command::Scan | Command::Keys | Command::Randomkey | Command::Dbsize => scan::run(self, spec.command, args, out),
            Command::Ping | Command::Echo | Command::Time | Command::Info => server::run(self, spec.command, args, out),
            Command::Object => object::run(self, args, out),
            Command::Memory => memory::run(self, args, out),
            Command::Sort | Command::SortRo => sort::run(self, args, out),
            Command::Dump | Command::Restore => dump::run(self, spec.command, args, out),
            Command::Lease | Command::Fill | Command::Leave | Command::Unlease => leases::run(self, spec.command, args, out),
            Command::Checkstamp => stamps::check(self, args, out),
            _ => write::run(self, spec.command, args, out),
        }
    }
}

/// Run a command flagged LOCAL that has a key.
#[inline]
pub fn read_local<V: View, S: Sink>(view: &mut V, spec: &Spec, args: &Args, out: &mut S) -> Result<(), Fail> {
    match spec.family {
        table::HASH => hashes::read(view, spec.command, args, out),
        table::LIST => lists::read(view, spec.command, args, out),
        table::SET => sets::read(view, spec.command, args, out),
        table::ZSET => zsets::read(view, spec.command, args, out),
        _ => read::run(view, spec.command, args, out),
    }
}

/// The only kind that string commands accept.
#[inline]
pub fn expect_string(kind_code: u8) -> Result<(), Fail> {
    if kind_code == Kind::String as u8 {
        Ok(())
    } else {
        Err(Fail::wrong_type())
    }
}
