//! Predicted results for scripts, which would otherwise wait a round trip for each call to another shard.
//!
//! A command with a predicted result is deferred. Its shard executes it like any other, and the outbox compares the real result before anything is
//! decided. After a difference the group is abandoned, and the script runs again without predictions.
//!
//! There are two sources. The request that locks a shard for a round also fetches the short strings among the scripts' declared keys, from which
//! the results of simple commands follow. Other results come from `history.rs`.
//!
//! A write whose result the script discards needs neither: the only prediction is that it does not fail.

use super::history::{Call, History};
use super::outbox::ANY_SUCCESS;
use super::{Answer, Peers};
use crate::owner::Owner;
use protocol::number::parse_int;
use protocol::reply::Sink;
use protocol::table::{Command, Spec, WRITE};
use protocol::{Args, Fail, Refused, WIDER};
use shm::layout::Kind;
use shm::name_sets::IdHasher;
use std::collections::HashMap;
use std::hash::BuildHasherDefault;

/// The command between workers that fetches a key without counting as an access.
pub const PEEK: &str = "PEEK";
const TEXT_BYTES_MAX: usize = 1024;
/// A longer lifetime might overflow, in seconds or in milliseconds.
const LIFETIME_MAX: i64 = 1 << 32;
/// A DEL of more keys is worth a round trip of its own.
const SINGLY_DELETED_MAX: usize = 32;

enum Known {
    Missing,
    Text(Vec<u8>),
    /// A long string, or another type.
    Other,
}

#[derive(Default)]
pub struct Forecast {
    /// By the key's hash. None: it is being fetched.
    keys: HashMap<u64, Option<Known>, BuildHasherDefault<IdHasher>>,
    /// The shard and hash of each PEEK in the outboxes.
    peeked: Vec<(u16, u64)>,
    /// The transaction is a round of several units, which run again one by one if it fails, and none of them is a function.
    pub is_repeatable: bool,
    history: History,
    /// The running script, if it has a history.
    script: Option<u64>,
    may_guess: bool,
    has_guessed: bool,
    /// Writes with discarded results may be deferred in this transaction.
    may_defer: bool,
    /// So may the script's running call, if it writes.
    is_discarded: bool,
    /// Such a write was deferred since the last `flush_deferred`.
    has_discarded: bool,
    /// A deferred command has aborted the transaction.
    pub was_wrong: bool,
}

/// A command's result, and what the key is afterwards if that changes.
fn predicted(command: Command, args: &Args, known: &Known) -> Option<(Answer, Option<Known>)> {
    use Command::*;
    let is_lifetime = |text: &[u8]| parse_int(text).is_some_and(|time| (1..LIFETIME_MAX).contains(&time));
    let is_unit = |word: &[u8]| word.eq_ignore_ascii_case(b"EX") || word.eq_ignore_ascii_case(b"PX");
    let stored = |value: &[u8]| {
        let known = if value.len() <= TEXT_BYTES_MAX {
            Known::Text(value.to_vec())
        } else {
            Known::Other
        };
        (Answer::Status("OK".into()), Some(known))
    };
    let added = |step: i64| {
        let sum = match known {
            Known::Missing => step,
            Known::Text(text) => parse_int(text)?.checked_add(step)?,
            Known::Other => return None,
        };
        Some((Answer::Int(sum), Some(Known::Text(sum.to_string().into_bytes()))))
    };
    let exists = Answer::Int(!matches!(known, Known::Missing) as i64);
    match (command, &args[2..], known) {
        (Get, [], Known::Missing) => Some((Answer::Nil, None)),
        (Get, [], Known::Text(text)) => Some((Answer::Bytes(text.clone()), None)),
        (Exists, [], _) => Some((exists, None)),
        (Del | Unlink, [], _) => Some((exists, Some(Known::Missing))),
        (Expire | Pexpire, [time], _) if is_lifetime(time) => Some((exists, None)),
        (Set, [value], _) => Some(stored(value)),
        (Set, [value, unit, time], _) if is_unit(unit) && is_lifetime(time) => Some(stored(value)),
        (Setex | Psetex, [time, value], _) if is_lifetime(time) => Some(stored(value)),
        (Incr, [], _) => added(1),
        (Decr, [], _) => added(-1),
        (Incrby, [step], _) => added(parse_int(step)?),
        (Decrby, [step], _) => added(parse_int(step)?.checked_neg()?),
        _ => None,
    }
}

impl Forecast {
    pub fn clear(&mut self) {
        self.is_repeatable = false;
        if self.keys.capacity() > 0 {
            (self.keys, self.peeked) = Default::default();
        }
    }
}

impl Owner {
    /// Have the round's first flush fetch a key of another shard.
    pub(super) fn peek_at(&mut self, shard: u16, key: &[u8]) {
        let (hash, peers) = (self.hash_key(key), self.peers());
        if peers.forecast.keys.insert(hash, None).is_none() {
            peers.forecast.peeked.push((shard, hash));
            peers.outboxes[shard as usize].add(0, PEEK, &[key], false);
        }
    }

    /// The other side of it.
    pub(crate) fn peek(&mut self, key: &[u8], out: &mut impl Sink) {
        match self.lookup(key) {
            None => out.nil(),
            Some(entry) if entry.meta.kind() == Kind::String && entry.meta.value_bytes() <= TEXT_BYTES_MAX as u64 => {
                out.bytes(self.value(&entry))
            }
            Some(_) => out.int(0),
        }
    }

    /// Take the results of PEEK, which are the first in their outboxes.
    pub(super) fn take_peeked(&mut self) {
        let peers = self.peers();
        for (shard, hash) in std::mem::take(&mut peers.forecast.peeked) {
            let known = match peers.outboxes[shard as usize].next_result(false).map(Answer::of) {
                Some(Ok(Answer::Nil)) => Known::Missing,
                Some(Ok(Answer::Bytes(text))) => Known::Text(text),
                Some(Ok(Answer::Int(_))) => Known::Other,
                _ => continue,
            };
            // A deferred command of the same batch may have changed it.
            peers.forecast.keys.entry(hash).and_modify(|place| *place = Some(known));
        }
    }

    /// A command goes to its shards without a prediction.
    #[inline]
    pub(super) fn forget_forecast(&mut self, spec: &Spec, args: &Args) {
        if spec.flags & WRITE != 0 && !self.peers().forecast.keys.is_empty() {
            for at in spec.key_positions(args) {
                let hash = self.hash_key(args[at]);
                self.peers().forecast.keys.remove(&hash);
            }
        }
    }

    /// Defer a command on a key of another shard, if its result can be predicted.
    pub(super) fn predict(&mut self, spec: &Spec, args: &Args) -> Option<Answer> {
        let key = args.get(1).filter(|_| !self.peers().forecast.keys.is_empty())?;
        let (hash, peers) = (self.hash_key(key), self.peers());
        let shard = peers.shard_of(key);
        let known = peers
            .forecast
            .keys
            .get_mut(&hash)?
            .as_mut()
            .filter(|_| !peers.outboxes[shard as usize].is_full())?;
        let (answer, changed) = predicted(spec.command, args, known)?;
        changed.into_iter().for_each(|changed| *known = changed);
        Some(self.defer_with(Some(answer), shard, spec, args))
    }

    /// `answer` is None if the script discards it.
    fn defer_with(&mut self, answer: Option<Answer>, shard: u16, spec: &Spec, args: &Args) -> Answer {
        let (peers, writes) = (self.peers(), spec.flags & WRITE != 0);
        let outbox = &mut peers.outboxes[shard as usize];
        outbox.add(peers.unit, spec.name, &args[1..], writes);
        match &answer {
            Some(answer) => answer.write(&mut outbox.predicted),
            None => outbox.predicted.push(ANY_SUCCESS),
        }
        peers.has_deferred = true;
        if writes {
            self.note_write();
        }
        answer.unwrap_or(Answer::Nil)
    }

    /// Whether a command on keys of several shards should run key by key, so that `call_at` can defer it.
    pub(super) fn deletes_singly(&mut self, spec: &Spec, args: &Args) -> bool {
        self.peers().forecast.is_discarded
            && matches!(spec.command, Command::Del | Command::Unlink)
            && args.len() <= 1 + SINGLY_DELETED_MAX
    }

    /// Run a command whose keys lie in one other shard, or defer it if a script discards the result or its history predicts it.
    pub(super) fn call_at(&mut self, shard: u16, spec: &Spec, args: &Args) -> Result<Answer, Fail> {
        let peers = self.peers();
        let Some(call) = peers.forecast.script.map(|script| Call::of(script, spec, args)) else {
            return self.at(shard, args);
        };
        let (forecast, has_room) = (&mut peers.forecast, !peers.outboxes[shard as usize].is_full());
        // Some calls fail routinely, such as XGROUP CREATE under pcall. Their script would always run twice.
        let is_discarded = forecast.is_discarded && spec.flags & WRITE != 0 && !forecast.history.was_unusual(call);
        let answer = forecast
            .history
            .predict(call)
            .filter(|_| forecast.may_guess && !is_discarded)
            .cloned();
        if has_room && (is_discarded || answer.is_some()) {
            forecast.has_discarded |= is_discarded;
            forecast.has_guessed |= !is_discarded;
            self.forget_forecast(spec, args);
            return Ok(self.defer_with(answer, shard, spec, args));
        }
        let answer = self.at(shard, args);
        let peers = self.peers();
        if peers.failed.is_none() {
            peers.forecast.history.observe(call, answer.as_ref().ok());
        }
        answer
    }

    /// A group for scripts opens. `may_defer`: the caller runs it again without deferral if `may_stem_from_deferral`.
    #[inline]
    pub(crate) fn begin_deferring(&mut self, may_defer: bool) {
        if let Some(Peers { forecast, .. }) = self.peers.as_deref_mut() {
            (forecast.may_defer, forecast.has_discarded, forecast.was_wrong) = (may_defer, false, false);
        }
    }

    /// The running script is about to call a command.
    #[inline]
    pub(crate) fn note_script_call(&mut self, is_discarded: impl FnOnce() -> bool) {
        if let Some(Peers { forecast, .. }) = self.peers.as_deref_mut() {
            forecast.is_discarded = forecast.may_defer && is_discarded();
        }
    }

    /// Whether the abandoned group might end differently without deferred writes. One that lacked a lock, or waits for
    /// memory, runs again anyway. It must defer then, too, or a large script would pass its time limit.
    pub(crate) fn may_stem_from_deferral(&self, fail: &Fail) -> bool {
        self.peers.as_deref().is_some_and(|Peers { forecast, .. }| {
            forecast.has_discarded && !self.must_wait() && (forecast.was_wrong || !matches!(fail.code, WIDER | "UNAVAILABLE"))
        })
    }

    /// A script with a history begins. `is_repeatable`: its caller runs it again after a wrong guess.
    #[inline]
    pub(crate) fn begin_guessing(&mut self, script: u64, is_repeatable: bool) {
        if let Some(Peers { forecast, .. }) = self.peers.as_deref_mut() {
            (forecast.script, forecast.may_guess) = (Some(script), is_repeatable || forecast.is_repeatable);
        }
    }

    /// It has ended. Returns whether it got results from its history.
    #[inline]
    pub(crate) fn end_guessing(&mut self) -> bool {
        self.peers.as_deref_mut().is_some_and(|Peers { forecast, .. }| {
            (forecast.script, forecast.may_guess, forecast.is_discarded) = (None, false, false);
            std::mem::take(&mut forecast.has_guessed)
        })
    }

    /// The running script is about to do something that an abort would not undo. Lock its shards and verify the guesses now, and make no more
    /// in this transaction.
    pub(crate) fn confirm_guesses(&mut self) -> Result<(), Refused> {
        if let Some(Peers { forecast, .. }) = self.peers.as_deref_mut() {
            (forecast.is_repeatable, forecast.may_defer, forecast.is_discarded) = (false, false, false);
        }
        self.flush_deferred()
    }

    /// Verify all deferred commands. The running script gets no more guesses, but may still defer writes whose results it discards.
    pub(crate) fn flush_deferred(&mut self) -> Result<(), Refused> {
        let Some(peers) = self.peers.as_deref_mut() else {
            return Ok(());
        };
        peers.forecast.may_guess = false;
        if peers.has_deferred {
            self.hold(std::iter::empty())?;
            self.peers().forecast.has_discarded = false;
        }
        Ok(())
    }
}
