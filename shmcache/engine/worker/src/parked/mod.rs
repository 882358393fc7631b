//! Blocking commands that wait in the worker (docs/internals/protocol.md, "Blocking commands").
//!
//! A write marks its key as ready (`table.rs`). Between two units the owner runs the commands that wait for ready keys,
//! in order of arrival, and queues their replies for `serving/parked_replies.rs`. A command that needs another shard runs between
//! two frames instead, as an ordinary transaction; the other shard only reports that its key is ready (`watches.rs`).

mod request;
mod table;
mod watches;

pub use request::{awaited_keys, command_of};
pub use table::{Origin, Parked, Reply, PARKED_BYTES_MAX, PARKED_MAX};

use crate::commands::batch::{FLAG_READ_ONLY, FLAG_TRANSACTION};
use crate::commands::latencies::Latencies;
use crate::cross::peers::batch;
use crate::cross::Answer;
use crate::owner::slots::serving;
use crate::owner::Owner;
use protocol::decode::{Batch, Unfit};
use protocol::lines::header;
use protocol::reply::Sink;
use protocol::results::error_code;
use protocol::table::Command;
use protocol::{resolve, Args, Fail, Reason, DEMOTED};
use request::{Request, Want};
use shm::claims::ShardSet;
use shm::slots::SlotSet;
use table::{Topic, Waiter};

const NIL: &[u8] = b"\xc0";

fn unavailable(reason: &str) -> Fail {
    Fail::new("UNAVAILABLE", format!("{reason}; not executed"))
}

fn encoded(fail: &Fail) -> Vec<u8> {
    let mut result = Vec::new();
    result.fail(fail);
    result
}

/// The reply to a PARK frame whose command has this result.
fn reply_with(result: &[u8]) -> Vec<u8> {
    [b"\x92\xa2OK", result].concat()
}

fn decoded(result: &[u8]) -> Answer {
    Answer::of(result).unwrap_or(Answer::Nil)
}

/// Commands whose first attempt waits for a claim. The senders of further ones have to repeat them.
const UNCLAIMED_MAX: usize = 4096;

impl Owner {
    /// Run the command of a PARK frame (`command_of`). Returns the reply, or None if the command now waits.
    pub fn park(&mut self, origin: Origin, command: &[u8], latencies: &mut Latencies) -> Result<Option<Vec<u8>>, Unfit> {
        if !self.parked.has_line(origin.line) {
            // It has ended while the frame waited for the worker's Python.
            return Ok(None);
        }
        latencies.slow.request = header::request_id(&origin.header);
        // Before the announcement below, whose retraction would also cover the writes of other waiters.
        self.serve_ready();
        let alone = [b"\x91", command].concat();
        let request = match Request::parse(&Batch::parse(&alone, false)?.args(0)) {
            Ok(request) => request,
            Err(fail) => return Ok(Some(reply_with(&encoded(&fail)))),
        };
        let keys = request.iter().flat_map(|request| request.keys());
        let shards = ShardSet::of(keys.map(|key| self.shard_of(key)));
        let attempted = self.with_claim(shards, |owner| owner.attempt_first(origin, &alone, request, latencies));
        attempted.unwrap_or_else(|| {
            let bytes: usize = self.parked.unclaimed.iter().map(|(_, command)| command.len()).sum();
            if self.parked.is_draining || self.parked.unclaimed.len() >= UNCLAIMED_MAX || bytes >= PARKED_BYTES_MAX {
                return Ok(Some(reply_with(&encoded(&unavailable("the command's shards are busy")))));
            }
            self.parked.unclaimed.push_back((origin, command.to_vec()));
            Ok(None)
        })
    }

    /// None if another coordinator has claimed one of the shards.
    fn with_claim<T>(&mut self, shards: ShardSet, work: impl FnOnce(&mut Owner) -> T) -> Option<T> {
        let (own, mut since) = (ShardSet::of([self.own_shard()]), self.parked.claim_since);
        if own.with(shards) == own {
            return Some(work(self));
        }
        let result = self.claim(shards, &mut since).then(|| work(self));
        self.parked.claim_since = since;
        result.inspect(|_| self.end_claim())
    }

    /// Make the first attempts that have waited for a claim, in order. False if one has to wait again.
    fn park_unclaimed(&mut self, latencies: &mut Latencies) -> bool {
        while let Some((origin, command)) = self.parked.unclaimed.pop_front() {
            let (others, may_write) = (self.parked.unclaimed.len(), origin.header[1] & header::READ_ONLY == 0);
            let lease = (may_write && !self.is_replica()).then(|| self.recent_lease_epoch());
            if lease == Some(0) || lease.is_some() && self.parked.pause.delays(origin.ack) {
                self.answer_unclaimed(origin, &encoded(&unavailable("this node takes no writes at present")));
            } else if let Some(payload) = self.park(origin, &command, latencies).expect("it was parsed before") {
                let rests = self.take_rests();
                self.parked.replies.push(Reply {
                    origin,
                    payload,
                    lease,
                    rests,
                });
            } else if self.parked.unclaimed.len() > others {
                self.parked.unclaimed.rotate_right(1);
                return false;
            }
        }
        true
    }

    fn answer_unclaimed(&mut self, origin: Origin, result: &[u8]) {
        self.parked.replies.push(Reply {
            origin,
            payload: reply_with(result),
            lease: None,
            rests: Vec::new(),
        });
    }

    fn attempt_first(
        &mut self,
        origin: Origin,
        alone: &[u8],
        request: Option<Request>,
        latencies: &mut Latencies,
    ) -> Result<Option<Vec<u8>>, Unfit> {
        if !request.as_ref().is_some_and(|request| request.is_watch) {
            let is_read_only = origin.header[1] & header::READ_ONLY != 0;
            let retract = (!is_read_only).then(|| self.parked.announce_write(&origin));
            let reply = self.with_reply_room(origin.reply_room, |owner| {
                owner.execute(alone, if is_read_only { FLAG_READ_ONLY } else { 0 }, latencies)
            })?;
            if request.is_none() || reply[1..] != *NIL {
                return Ok(Some(reply_with(&reply[1..])));
            }
            self.take_rests();
            retract.into_iter().for_each(|retract| retract());
        }
        let waits = self.enqueue(origin, request.expect("other commands are answered"));
        Ok(waits.err().map(|fail| reply_with(&encoded(&fail))))
    }

    fn enqueue(&mut self, origin: Origin, mut request: Request) -> Result<(), Fail> {
        if self.parked.is_draining {
            return Err(unavailable("the worker is stopping"));
        }
        if request.spec.command == Command::Xread {
            self.resolve_ids(&mut request)?;
        }
        // Resolving the ids may have loaded other served slots.
        self.check_served(request.keys())?;
        let topics = request.awaited.iter().map(|(at, want)| {
            let key = &request.args[*at][..];
            let shard = Some(self.shard_of(key)).filter(|&shard| shard != self.own_shard());
            Topic {
                key: key.into(),
                want: want.clone(),
                shard,
            }
        });
        let topics: Vec<Topic> = topics.collect();
        let is_watch = request.is_watch;
        self.parked.add(origin, request, topics.clone())?;
        for topic in &topics {
            if topic.shard.is_some() {
                self.watch(topic);
            } else if is_watch {
                // The key may have been written since the other worker's attempt.
                self.parked.touch(&topic.key);
            }
        }
        Ok(())
    }

    /// Replace each `$` of XREAD by the id of the stream's last entry.
    fn resolve_ids(&mut self, request: &mut Request) -> Result<(), Fail> {
        let streams = request.awaited.len();
        for (at, want) in &mut request.awaited {
            if request.args[*at + streams] != b"$" {
                continue;
            }
            let key = &request.args[*at][..];
            let is_local = self.shard_of(key) == self.own_shard();
            let mut newest = match (!is_local).then(|| self.last_ids(&[key])).flatten() {
                Some(ids) => Answer::Bytes(ids[0].unwrap_or_default().to_string().into_bytes()),
                None => decoded(&self.attempt(&[b"XREVRANGE", key, b"+", b"-", b"COUNT", b"1"], is_local)).checked()?,
            };
            while let Answer::Array(items) = newest {
                newest = items.into_iter().next().unwrap_or(Answer::Nil);
            }
            let id = if let Answer::Bytes(id) = newest { id } else { b"0-0".to_vec() };
            *want = Want::after(&id)?;
            request.args[*at + streams] = id;
        }
        Ok(())
    }

    /// `UNPARK request_id`: whether that request of the caller's line was waiting.
    pub fn unpark(&mut self, line: u64, request: &[u8], out: &mut impl Sink) {
        let request = std::str::from_utf8(request).ok().and_then(|text| text.parse().ok());
        let is_it = |(origin, _): &(Origin, _)| origin.line == line && Some(header::request_id(&origin.header)) == request;
        if let Some((origin, _)) = self
            .parked
            .unclaimed
            .iter()
            .position(is_it)
            .and_then(|at| self.parked.unclaimed.remove(at))
        {
            self.answer_unclaimed(origin, NIL);
            return out.flag(true);
        }
        let id = request.and_then(|request| self.parked.find(line, request));
        out.flag(id.inspect(|&id| self.parked.answer(id, NIL)).is_some());
    }

    /// The shard has become a replica: end the commands that write.
    pub fn unblock_writers(&mut self) {
        self.parked.fail_where(|waiter| {
            waiter
                .request
                .writes
                .then(|| Fail::new("UNBLOCKED", DEMOTED).because(Reason::Demoted))
        });
    }

    /// The node has lost slots: end the commands that have a key in one.
    pub(crate) fn end_unserved_waits(&mut self, served: &SlotSet) {
        self.parked
            .fail_where(|waiter| serving::check(served, waiter.request.keys()).err());
    }

    /// The worker stops: end all waits, and begin no new one.
    pub fn drain_parked(&mut self) {
        self.parked.is_draining = true;
        while let Some((origin, _)) = self.parked.unclaimed.pop_front() {
            self.answer_unclaimed(origin, &encoded(&unavailable("the worker is stopping")));
        }
        self.parked.fail_where(|_| Some(unavailable("the worker is stopping")));
    }

    /// Serve the waiters of the keys that were written. To be called between units.
    #[inline]
    pub fn serve_ready(&mut self) {
        if self.parked.has_ready() {
            self.serve_keys(false);
        }
    }

    /// Also serve the waiters that need other shards, and end those whose time is over. To be called between frames.
    pub fn serve_parked(&mut self, latencies: &mut Latencies) {
        self.set_time();
        self.refresh_served();
        if self.serve_keys(true) && self.park_unclaimed(latencies) {
            self.parked.claim_since = 0;
        }
        self.parked.expire();
        self.publish_gauges();
    }

    /// False if a waiter has to wait for a claim.
    #[cold]
    fn serve_keys(&mut self, mut may_cross: bool) -> bool {
        if self.parked.is_serving || self.in_group() || self.prepared() != 0 {
            return false;
        }
        self.parked.is_serving = true;
        self.forbid_waits();
        loop {
            if let Some(topics) = self.parked.next_ready() {
                topics
                    .iter()
                    .for_each(|topic| may_cross &= self.serve_queue(topic, u64::MAX, may_cross));
            } else if let Some((topic, most)) = may_cross.then(|| self.parked.next_deferred()).flatten() {
                may_cross = self.serve_queue(&topic, most, true);
                if may_cross {
                    self.watch(&topic);
                }
            } else {
                break;
            }
        }
        self.parked.is_serving = false;
        may_cross
    }

    /// Serve at most `most` waiters of one queue, until one finds nothing. False if the queue is deferred.
    fn serve_queue(&mut self, topic: &Topic, most: u64, may_cross: bool) -> bool {
        for _ in 0..most {
            let Some((id, waiter)) = self.parked.first(topic) else { break };
            if topic.shard.is_none() && !topic.want.is_met(self, &topic.key) {
                break;
            }
            let target = waiter.request.target().map(|key| self.shard_of(key));
            let is_local = topic.shard.is_none() && target.is_none_or(|shard| shard == self.own_shard());
            let shards = ShardSet::of(topic.shard.into_iter().chain(target));
            let serve = |owner: &mut Owner| owner.serve_waiter(id, &waiter, topic, is_local);
            match (is_local || may_cross).then(|| self.with_claim(shards, serve)).flatten() {
                Some(true) => {}
                Some(false) => break,
                None => {
                    self.parked.defer(topic, most);
                    return false;
                }
            }
        }
        true
    }

    /// False if it keeps waiting.
    fn serve_waiter(&mut self, id: u64, waiter: &Waiter, topic: &Topic, is_local: bool) -> bool {
        let lease = waiter.request.writes.then(|| self.recent_lease_epoch());
        if lease == Some(0) || lease.is_some() && (self.is_replica() || self.parked.pause.delays(waiter.origin.ack)) {
            self.parked
                .answer(id, &encoded(&unavailable("this node takes no writes at present")));
            return true;
        }
        let retract = lease.map(|_| self.parked.announce_write(&waiter.origin));
        let Some(result) = self.result_for(waiter, topic, is_local) else {
            retract.into_iter().for_each(|retract| retract());
            return false;
        };
        let rests = if is_local { Vec::new() } else { self.take_rests() };
        let lease = lease.filter(|_| error_code(&result).is_none());
        self.parked.finish(id, &result, lease, rests);
        true
    }

    /// Run a waiter's command for one of its keys. None: it keeps waiting.
    fn result_for(&mut self, waiter: &Waiter, topic: &Topic, is_local: bool) -> Option<Vec<u8>> {
        let request = &waiter.request;
        // XREAD takes nothing away, so it reports all of its streams that one unit has written.
        let reads_all = is_local && request.spec.command == Command::Xread;
        let mut is_picked =
            |other: &Topic| other == topic || reads_all && other.shard.is_none() && other.want.is_met(self, &other.key);
        let picked: Vec<usize> = (0..waiter.topics.len()).filter(|&at| is_picked(&waiter.topics[at])).collect();
        let command = request.command_for(&picked);
        let result = self.with_reply_room(waiter.origin.reply_room, |owner| owner.attempt(&command, is_local));
        let mut type_of = |key: &[u8]| match decoded(&self.attempt(&[b"TYPE", key], is_local)) {
            Answer::Status(name) => name.into_bytes(),
            Answer::Bytes(name) => name,
            _ => b"none".to_vec(),
        };
        match (error_code(&result), &topic.want) {
            (Some("NOGROUP" | "WRONGTYPE"), Want::Group(_)) => Some(encoded(&match &type_of(&topic.key)[..] {
                b"stream" => Fail::new("NOGROUP", "the consumer group this client was blocked on no longer exists"),
                _ => Fail::new("UNBLOCKED", "the stream key no longer exists"),
            })),
            // An awaited key of another type counts as missing. The target of a move does not.
            (Some("WRONGTYPE"), _) => (!matches!(&type_of(request.target()?)[..], b"list" | b"none")).then_some(result),
            _ => (result != NIL).then_some(result),
        }
    }

    /// The result of a command that the statistics do not count: the client's command was counted when it arrived.
    fn attempt(&mut self, args: &Args, is_local: bool) -> Vec<u8> {
        if is_local {
            let mut result = Vec::new();
            self.run(resolve(args).expect("made from a valid command"), args, &mut result);
            return result;
        }
        let mut uncounted = self.parked.uncounted.take().unwrap_or_default();
        let reply = self.execute(&batch(&[args]), FLAG_TRANSACTION, &mut uncounted);
        self.parked.uncounted = Some(uncounted);
        reply.expect("made from a valid command").split_off(1)
    }
}
