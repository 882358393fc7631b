//! WAIT. The thread notes where the write logs end, and compares that with the acknowledgements in shared memory.
//! No worker takes part: the relay rings the thread's doorbell (docs/internals/gateway.md, "WAIT").

use super::connection::{Closing, Connection, Flow, Verdict, Wait};
use super::rows::Row;
use super::{Context, Map, Question};
use protocol::number::{int_arg, parse_int};
use protocol::reply::Sink;
use protocol::{Args, Fail, DEMOTED};
use shm::acks::Acks;
use shm::layout::{header, log};
use shm::memory::Pages;
use shm::reader::ShardReader;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

/// Nothing announces the end of a prepared part, so the thread polls for it.
const PREPARED_POLL: Duration = Duration::from_millis(1);
const ON_REPLICA: &str = "WAIT cannot be used with replica instances after a write. Send both to the primary";
const RESYNCED: &str = "this instance has resynchronized with a primary since the connection's last write, which may be lost";

/// What WAIT reads. An instance without a relay has none.
pub struct Replication {
    pub acks: Acks,
    /// By shard.
    pub logs: Vec<Pages>,
}

/// The writes that a WAIT concerns.
enum Target {
    /// Shards and the tokens of their prepared parts. If a worker was killed, such a part may belong to a committed
    /// transaction, so the logs' ends are noted after it. Empty: the instance has no relay yet.
    Prepared(Vec<(usize, u64)>),
    Ends(Vec<u64>),
}

struct Waiter {
    needed: u32,
    target: Target,
    /// Grows in the order in which the logs' ends were noted.
    number: u64,
    deadline: Option<Instant>,
}

/// The connections of one thread that are blocked in WAIT.
#[derive(Default)]
pub struct Waits {
    replication: Option<Arc<Replication>>,
    /// The thread's number among the waiters of `Acks`.
    own_number: u64,
    waiters: Map<Waiter>,
    /// Those with `Target::Ends`, by `needed` and `number`. Logs only grow, so each `needed` is a queue that is served in order.
    queues: BTreeMap<(u32, u64), u64>,
    /// The others.
    unsettled: BTreeSet<u64>,
    deadlines: BTreeSet<(Instant, u64)>,
    last_number: u64,
    /// `syncs_begun` when the oldest waiter came.
    syncs: u64,
}

impl Waits {
    pub fn set_replication(&mut self, replication: Arc<Replication>, own_number: u64) {
        (self.replication, self.own_number) = (Some(replication), own_number);
    }

    pub fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    #[inline]
    pub(super) fn syncs_begun(&self) -> u64 {
        self.replication.as_ref().map_or(0, |found| found.acks.syncs_begun())
    }

    /// `prepared`: the parts that were prepared when the WAIT came, as far as that is known.
    fn target(&self, shards: &[ShardReader], prepared: Option<&[(usize, u64)]>) -> Target {
        let Some(replication) = self.replication.as_ref().filter(|found| found.logs.len() == shards.len()) else {
            return Target::Prepared(Vec::new());
        };
        let tokens = shards.iter().map(|shard| shard.header_acquire(header::PREPARED_TOKEN));
        let is_awaited = |part: &(usize, u64)| part.1 != 0 && prepared.is_none_or(|before| before.contains(part));
        let parts: Vec<_> = tokens.enumerate().filter(is_awaited).collect();
        match parts.is_empty() {
            true => Target::Ends(replication.logs.iter().map(|pages| pages.word(log::HEAD)).collect()),
            false => Target::Prepared(parts),
        }
    }

    fn count(&self, target: &Target) -> u32 {
        match (&self.replication, target) {
            (Some(replication), Target::Ends(ends)) => replication.acks.count(ends),
            _ => 0,
        }
    }

    fn add(&mut self, id: u64, needed: u32, target: Target, deadline: Option<Instant>) {
        self.last_number += 1;
        let number = self.last_number;
        if matches!(target, Target::Ends(_)) {
            self.queues.insert((needed, number), id);
        } else {
            self.unsettled.insert(id);
        }
        self.deadlines.extend(deadline.map(|deadline| (deadline, id)));
        self.waiters.insert(
            id,
            Waiter {
                needed,
                target,
                number,
                deadline,
            },
        );
    }

    fn remove(&mut self, id: u64) -> Waiter {
        let waiter = self.waiters.remove(&id).expect("the connection waits");
        self.queues.remove(&(waiter.needed, waiter.number));
        self.unsettled.remove(&id);
        if let Some(deadline) = waiter.deadline {
            self.deadlines.remove(&(deadline, id));
        }
        waiter
    }

    /// Note the logs' ends for the waiters whose prepared parts have ended.
    fn settle(&mut self, shards: &[ShardReader]) {
        for id in self.unsettled.iter().copied().collect::<Vec<_>>() {
            let Waiter {
                needed,
                target: Target::Prepared(parts),
                deadline,
                ..
            } = self.remove(id)
            else {
                unreachable!("it was unsettled");
            };
            let target = self.target(shards, Some(&parts[..]).filter(|parts| !parts.is_empty()));
            self.add(id, needed, target, deadline);
        }
    }

    /// The connections whose wait is over, each with the verdict for `Connection::end_wait`.
    fn due(&mut self, shards: &[ShardReader], now: Instant) -> Vec<(u64, Verdict)> {
        let mut due: Vec<_> = self
            .deadlines
            .range(..=(now, u64::MAX))
            .map(|&(_, id)| (id, Verdict::Nil))
            .collect();
        let Some(replication) = self.replication.clone() else {
            return due;
        };
        if replication.acks.syncs_begun() != self.syncs {
            return self.waiters.keys().map(|&id| (id, Verdict::Recalled)).collect();
        }
        self.settle(shards);
        replication.acks.request_ring(self.own_number);
        let mut from = (0, 0);
        while let Some((&(needed, number), &id)) = self.queues.range(from..).next() {
            if self.count(&self.waiters[&id].target) >= needed {
                due.push((id, Verdict::Nil));
                from = (needed, number + 1);
            } else {
                from = (needed, u64::MAX);
            }
        }
        due
    }

    /// How long the thread may sleep for their sake.
    pub(super) fn sleep_max(&self) -> Duration {
        let poll = match self.unsettled.is_empty() || self.replication.is_none() {
            true => Duration::MAX,
            false => PREPARED_POLL,
        };
        let first = self.deadlines.first();
        first.map_or(poll, |(deadline, _)| {
            deadline.saturating_duration_since(Instant::now()).min(poll)
        })
    }
}

impl Context {
    /// End the waits that have enough replicas, or have timed out.
    pub(super) fn review_waits(&mut self, connections: &mut Map<Box<Connection>>) {
        let Some(topology) = self.topology.clone().filter(|_| !self.waits.is_empty()) else {
            return;
        };
        for (id, verdict) in self.waits.due(&topology.memory.reader.shards, self.now) {
            // A connection is listed twice if its time ends together with its wait.
            if let Some(connection) = connections.get_mut(&id).filter(|own| own.wait == Wait::Replicas) {
                connection.end_wait(self, verdict);
            }
        }
    }
}

/// None: no limit.
fn timeout_of(word: &[u8]) -> Result<Option<Duration>, Fail> {
    let ms = parse_int(word).ok_or(Fail::err("timeout is not an integer or out of range"))?;
    let timeout = Duration::from_millis(ms.try_into().map_err(|_| Fail::err("timeout is negative"))?);
    if (SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default() + timeout).as_millis() > i64::MAX as u128 {
        return Err(Fail::err("timeout is out of range"));
    }
    Ok((ms > 0).then_some(timeout))
}

impl Connection {
    pub(super) fn wait_for_replicas(&mut self, cx: &mut Context, row: &Row, args: &Args) -> Result<Flow, Fail> {
        if !self.queue.units.is_empty() {
            return Ok(Flow::Again);
        }
        let is_replica = cx.waits.replication.as_ref().is_some_and(|found| found.acks.is_replica());
        let forwards = cx.topology.as_ref().is_some_and(|topology| !topology.is_direct);
        // A former primary may be about to discard the write, although its own replicas have it.
        if is_replica && !forwards && self.syncs_at_write.is_some() {
            return Err(Fail::err(ON_REPLICA));
        }
        let (needed, timeout) = (int_arg(args[1])?.clamp(0, u32::MAX.into()) as u32, timeout_of(args[2])?);
        let syncs = cx.waits.syncs_begun();
        self.check_last_write(syncs)?;
        if is_replica && forwards {
            return Ok(self.ask(cx, Question::Call, row, args));
        }
        let shards = cx
            .topology
            .as_ref()
            .map_or(&[][..], |topology| &topology.memory.reader.shards);
        let target = cx.waits.target(shards, None);
        let count = cx.waits.count(&target);
        if count >= needed || self.is_in_exec && self.has_ended() {
            self.reply(|out| out.int(count.into()));
            return Ok(Flow::Next);
        }
        if cx.waits.is_empty() {
            cx.waits.syncs = syncs;
        }
        let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        cx.waits.add(self.id, needed, target, deadline);
        (self.wait, self.is_wait_silent) = (Wait::Replicas, self.is_silent());
        if self.has_ended() {
            self.closing = Closing::Now;
        }
        Ok(Flow::Last)
    }

    /// After a failover the replicas have all of the logs, but perhaps not a write that the instance has discarded.
    pub(super) fn check_last_write(&self, syncs_begun: u64) -> Result<(), Fail> {
        match self.syncs_at_write {
            Some(before) if before != syncs_begun => Err(Fail::new("OUTCOMEUNKNOWN", RESYNCED)),
            _ => Ok(()),
        }
    }

    /// Answer its WAIT. `Verdict::Nil`: with the number of replicas.
    pub(super) fn end_wait(&mut self, cx: &mut Context, verdict: Verdict) {
        let waiter = cx.waits.remove(self.id);
        let count = cx.waits.count(&waiter.target);
        if let Some(replication) = cx.waits.replication.as_ref().filter(|_| cx.waits.is_empty()) {
            replication.acks.cancel_ring(cx.waits.own_number);
        }
        (self.wait, self.heard, self.skips_reply) = (Wait::Nothing, cx.now, self.is_wait_silent);
        match verdict {
            Verdict::Nil if cx.waits.syncs == cx.waits.syncs_begun() => self.reply(|out| out.int(count.into())),
            Verdict::Unblocked => self.fail(cx, &Fail::new("UNBLOCKED", "client unblocked via CLIENT UNBLOCK")),
            _ => {
                // As in Redis, the connection closes when the instance becomes a replica.
                self.fail(cx, &Fail::new("UNBLOCKED", DEMOTED));
                self.closing = self.closing.max(Closing::AfterReply);
            }
        }
        self.skips_reply = false;
        cx.due.push(self.id);
    }
}
