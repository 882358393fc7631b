//! Error replies, and the refusals that become one.

use std::borrow::Cow;

#[derive(Debug, PartialEq, Eq)]
pub struct Fail {
    /// First word of the reply.
    pub code: &'static str,
    pub message: Cow<'static, str>,
    pub reason: Option<Reason>,
}

/// Tells apart the errors of one code, so that no decision depends on a message (docs/internals/protocol.md).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    LargerThanMemory,
    NoFunction,
    Replica,
    Outstanding,
    ReplyTooLarge,
    Demoted,
    WorkerExited,
    NoKey,
    BadPayload,
    LibraryExists,
}

impl Reason {
    const ALL: [Reason; 10] = [
        Reason::LargerThanMemory,
        Reason::NoFunction,
        Reason::Replica,
        Reason::Outstanding,
        Reason::ReplyTooLarge,
        Reason::Demoted,
        Reason::WorkerExited,
        Reason::NoKey,
        Reason::BadPayload,
        Reason::LibraryExists,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Reason::LargerThanMemory => "too_large",
            Reason::NoFunction => "no_function",
            Reason::Replica => "replica",
            Reason::Outstanding => "outstanding",
            Reason::ReplyTooLarge => "reply_too_large",
            Reason::Demoted => "demoted",
            Reason::WorkerExited => "worker_exited",
            Reason::NoKey => "no_key",
            Reason::BadPayload => "bad_payload",
            Reason::LibraryExists => "library_exists",
        }
    }

    pub fn named(name: &str) -> Option<Reason> {
        Reason::ALL.into_iter().find(|reason| reason.name() == name)
    }
}

impl Fail {
    pub fn is_for_memory(&self) -> bool {
        Fail::is_memory_code(self.code)
    }

    pub fn is_memory_code(code: &str) -> bool {
        matches!(code, "OOM" | "NOSPACE")
    }

    pub fn new(code: &'static str, message: impl Into<Cow<'static, str>>) -> Fail {
        Fail {
            code,
            message: message.into(),
            reason: None,
        }
    }

    pub fn because(self, reason: Reason) -> Fail {
        Fail {
            reason: Some(reason),
            ..self
        }
    }

    pub fn err(message: impl Into<Cow<'static, str>>) -> Fail {
        Fail::new("ERR", message)
    }

    pub fn syntax() -> Fail {
        Fail::err("syntax error")
    }

    /// The "wrong number of arguments" error for a command or subcommand.
    pub fn arity(name: &str) -> Fail {
        let name = name.to_lowercase().replace(' ', "|");
        Fail::err(format!("wrong number of arguments for '{name}' command"))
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
            )
            .because(Reason::LargerThanMemory),
            Refused::NoSpace => Fail::new("NOSPACE", "the host has no memory left for the region (/dev/shm is full)"),
            Refused::NameTooLong => Fail::new(
                "LIMIT",
                "the names of a stream's group and consumer can have about 65500 bytes together",
            ),
            Refused::KeyTooLong => Fail::new("LIMIT", "the key is longer than 65536 bytes"),
            Refused::ValueTooLong => Fail::new("LIMIT", "the value is longer than 512 MB"),
            Refused::Unavailable => Fail::new(
                "UNAVAILABLE",
                "another shard that the command needs is busy or starting; not executed",
            ),
            Refused::Wider => Fail::new(WIDER, "the command needs more shards than its keys say: ask the first one"),
            Refused::ReplyTooLarge => Fail::err(REPLY_TOO_LARGE).because(Reason::ReplyTooLarge),
            Refused::GroupTooLarge => Fail::new(
                "LIMIT",
                "the transaction's writes exceed the write log's limit of 1 GB, not counting large values",
            ),
        }
    }
}

pub const REPLY_TOO_LARGE: &str = "the reply is larger than 512 MB or the Redis port's --resp-output: request less at a time";

/// With this code, a read from shared memory says that only the worker can answer. No client sees it.
pub const ASK_OWNER: &str = "ASKOWNER";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refused {
    /// The memory limit is reached and the policy allows no eviction, or nothing is left to evict.
    OutOfMemory,
    /// Even an empty shard would have no room for the value.
    LargerThanMemory,
    /// /dev/shm or the cgroup is full.
    NoSpace,
    KeyTooLong,
    /// The name of a stream's group or consumer is too long.
    NameTooLong,
    ValueTooLong,
    /// A transaction's records would take more than the log has room for (`log/annex.rs`).
    GroupTooLarge,
    /// Another shard that the command needs cannot be locked now. Nothing was executed.
    Unavailable,
    /// The command needs a shard below one that it has locked, but locks are taken in ascending order. Nothing was executed.
    Wider,
    ReplyTooLarge,
}

impl Refused {
    const ALL: [Refused; 10] = [
        Refused::OutOfMemory,
        Refused::LargerThanMemory,
        Refused::NoSpace,
        Refused::KeyTooLong,
        Refused::NameTooLong,
        Refused::ValueTooLong,
        Refused::GroupTooLarge,
        Refused::Unavailable,
        Refused::Wider,
        Refused::ReplyTooLarge,
    ];

    /// The number with which one worker reports this refusal to another.
    pub fn number(self) -> u8 {
        self as u8
    }

    pub fn from_number(number: u8) -> Refused {
        Refused::ALL.get(number as usize).copied().unwrap_or(Refused::Unavailable)
    }
}

/// This error code tells the sender to repeat the command at the first shard, which can lock all others.
pub const WIDER: &str = "WIDER";

/// The error code for a slot that the node does not serve.
pub const WRONG_SET: &str = "WRONGSET";

#[cold]
pub fn unserved(slot: u16) -> Fail {
    let advice = "connect with a shmcache client of the server's release, or with a Redis Cluster client, \
        and give keys that are used together one {hash tag}";
    Fail::new(WRONG_SET, format!("slot {slot} belongs to another replica set: {advice}"))
}

/// The message of UNBLOCKED when the instance becomes a replica.
pub const DEMOTED: &str = "force unblock from blocking operation, instance state changed (master -> replica?)";
