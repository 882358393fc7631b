//! The states of a connection and their transitions, without I/O.
//!
//! ```text
//! Wait: what the connection waits for. Commands begin only in `Nothing`, apart from pipelined SUBSCRIBEs.
//!
//!            ┌─ commands are sent to shards or the hub ──> Units ───── the last reply ──────────┐
//!            ├─ a blocking command is sent to wait ──────> Parked ──── the worker's reply ──────┤
//!   Nothing ─┼─ Python has to send the commands ─────────> Handed ──── `finish` ────────────────┼─> Nothing
//!            ├─ Python has to run or check a command ────> Python ──── `answer` ────────────────┤
//!            ├─ the subscriptions change ────────────────> Hub ─────── the last confirmation ───┤
//!            └─ WAIT or WAITAOF lacks acknowledgements ──> Replicas ── `end_wait` ──────────────┘
//!
//! Exec       None ── MULTI ──> Queuing ── EXEC, DISCARD or RESET ──> None
//!            None ── the shards have run an EXEC with commands for the port ──> Replaying ── its last step ──> None
//!
//! Replies    On <── CLIENT REPLY ON, OFF ──> Off          On ── CLIENT REPLY SKIP ──> SkipNext ── a command ──> On
//!
//! Closing    No ──> WhenIdle ──> AfterReply ──> Now       Steps may be skipped. Only `lingers` goes back one.
//! ```

use crate::port::transactions::{Step, Transaction};
use crate::port::{Question, Request};
use protocol::acl::Rights;
use protocol::table::COMMANDS;
use reads::instance::is_local;
use std::collections::VecDeque;

#[derive(PartialEq)]
pub enum Wait {
    Nothing,
    /// This many commands or transactions are in flight to the shards or the hub.
    Units(usize),
    /// A blocking command waits at this shard, in the frame with this number.
    Parked(u16, u64),
    Handed,
    Python {
        question: Question,
        is_silent: bool,
    },
    Hub(Box<Subscribing>),
    Replicas {
        is_silent: bool,
    },
}

/// Changes of subscriptions that the hub has not confirmed yet.
#[derive(Default, PartialEq)]
pub struct Subscribing {
    pub confirmations_left: usize,
    /// The client gets these replies after the last confirmation.
    pub replies: Vec<u8>,
    /// `c`, `p` or `s`, for channels, patterns or shard channels.
    pub kind: u8,
    /// These new subscriptions are undone if the hub refuses one.
    pub added: Request,
}

pub enum Exec {
    None,
    Queuing(Transaction),
    /// The shards have committed an EXEC. The port now sends its replies and runs its remaining commands, before any new input.
    Replaying {
        steps: VecDeque<Step>,
        is_silent: bool,
    },
}

impl Exec {
    #[inline]
    pub fn queued(&self) -> Option<&Transaction> {
        match self {
            Exec::Queuing(transaction) => Some(transaction),
            _ => None,
        }
    }

    #[inline]
    pub fn is_queuing(&self) -> bool {
        self.queued().is_some()
    }

    #[inline]
    pub fn is_replaying(&self) -> bool {
        matches!(self, Exec::Replaying { .. })
    }

    /// End `Queuing` and return its transaction. Any other state stays, and gives None.
    pub fn take_queued(&mut self) -> Option<Transaction> {
        match std::mem::replace(self, Exec::None) {
            Exec::Queuing(transaction) => return Some(transaction),
            other => *self = other,
        }
        None
    }

    /// Make the queued transaction's EXEC fail.
    pub fn doom(&mut self) {
        if let Exec::Queuing(transaction) = self {
            transaction.is_broken = true;
        }
    }

    pub fn next_step(&mut self) -> Option<Step> {
        let Exec::Replaying { steps, .. } = self else { return None };
        steps.pop_front().or_else(|| {
            *self = Exec::None;
            None
        })
    }
}

#[derive(Clone, Copy, Default, PartialEq)]
pub enum Replies {
    #[default]
    On,
    Off,
    SkipNext,
}

impl Replies {
    pub fn set(&mut self, wanted: Replies) {
        if (*self, wanted) != (Replies::Off, Replies::SkipNext) {
            *self = wanted;
        }
    }

    #[inline]
    pub fn end_command(&mut self) {
        if *self == Replies::SkipNext {
            *self = Replies::On;
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Closing {
    No,
    /// The connection closes when all input is answered, but not within a request or a transaction.
    WhenIdle,
    /// The connection closes when the commands that have begun are answered.
    AfterReply,
    Now,
}

/// Why the port closes a connection without being asked to.
#[derive(Clone, Copy)]
pub enum Complaint {
    /// The client has not read this kind of output, which is now over its limit.
    Unread(&'static str),
    Other(&'static str),
}

#[derive(Clone, Copy, PartialEq)]
pub enum Standing {
    /// The port has not admitted the connection, so it does not count as a client.
    Refused,
    New,
    /// Python knows of the connection too, and must be told when it ends.
    Known,
}

/// The checks that Python has already made for the next command.
#[derive(Default)]
pub struct Clearance {
    latest: Option<Question>,
    pub has_awaited_slot: bool,
}

impl Clearance {
    pub fn grant(&mut self, question: Question) {
        self.latest = Some(question);
        self.has_awaited_slot |= question == Question::Slot;
    }

    #[inline]
    pub fn is_checked(&self) -> bool {
        matches!(self.latest, Some(Question::Check | Question::Hub))
    }

    pub fn has_awaited_hub(&self) -> bool {
        self.latest == Some(Question::Hub)
    }
}

/// How a blocked command ends early if there is still nothing for it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The client gets the reply of a timeout.
    Nil,
    Unblocked,
    /// The wait is cancelled here and handed to Python, for example at shutdown.
    Recalled,
}

/// The state of a connection's blocking command. It is first tried like any command, and parked if it finds nothing.
#[derive(Default)]
pub struct Blocked {
    /// The port has asked the worker to end the wait.
    pub verdict: Option<Verdict>,
    /// Skip the non-blocking first attempt, because this command or the previous one had to wait.
    pub parks_at_once: bool,
}

impl Blocked {
    /// The worker has found nothing for the command. Returns how the command ends, or None if it is sent again.
    pub fn after_nothing(&mut self, was_parked: bool, is_cross_shard: bool) -> Option<Verdict> {
        match self.verdict {
            None if was_parked => return Some(Verdict::Nil),
            None => self.parks_at_once = true,
            // Another shard may be about to report a key that was written before CLIENT UNBLOCK, so one more try follows.
            Some(Verdict::Nil | Verdict::Unblocked) if was_parked && is_cross_shard => self.parks_at_once = false,
            verdict => return verdict,
        }
        None
    }
}

pub struct Restriction {
    pub rights: Rights,
    /// The serialized `rights`, which are sent to the worker with a script.
    pub packed: Vec<u8>,
    /// The user may run every local read on every key.
    pub reads_all: bool,
}

#[derive(Default)]
pub struct Session {
    pub resp3: bool,
    pub database: u8,
    pub replies: Replies,
    pub needs_login: bool,
    pub restriction: Option<Box<Restriction>>,
    /// From CLIENT SETINFO: the library's name, its version, and the first name that it gave.
    pub library: [Vec<u8>; 3],
    pub is_monitor: bool,
    /// The client came through a Sentinel port, which may have no password. The hub never learns of its subscriptions.
    pub is_sentinel: bool,
    /// The client has sent READONLY, so a replica in a cluster serves its reads.
    pub reads_stale: bool,
    /// This replica may lack writes that it has forwarded for the client (`late_writes.py`).
    pub has_late_writes: bool,
}

impl Session {
    /// Set whether the client must still authenticate, and its serialized ACL permissions. If `packed` is None, everything is
    /// allowed. If it is malformed, the client must authenticate again.
    pub fn log_in(&mut self, needs_login: bool, packed: Option<&[u8]>) {
        let local = COMMANDS
            .iter()
            .filter(|spec| is_local(spec))
            .map(|spec| spec.command as usize);
        self.restriction = packed.and_then(|packed| {
            let rights = Rights::unpack(packed)?;
            let (reads_all, packed) = (rights.reads_all(local), packed.to_vec());
            Some(Box::new(Restriction {
                rights,
                packed,
                reads_all,
            }))
        });
        self.needs_login = needs_login || packed.is_some() && self.restriction.is_none();
    }

    #[inline]
    pub fn rights(&self) -> Option<&Rights> {
        self.restriction.as_ref().map(|found| &found.rights)
    }
}
