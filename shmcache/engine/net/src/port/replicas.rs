//! WAIT and WAITAOF. The thread notes where the write logs end, and compares that with the acknowledgements and the disk's
//! positions in shared memory. No worker takes part: the relay wakes the thread by a socket (docs/internals/gateway.md, "WAIT").

use super::connection::{Closing, Connection, Flow, Replies, Verdict, Wait};
use super::rows::Row;
use super::{Context, Map, Question};
use protocol::number::{int_arg, parse_int};
use protocol::reply::Sink;
use protocol::{Args, Fail, DEMOTED};
use shm::acks::{Acks, FSYNCS_AT};
use shm::disk::Disk;
use shm::layout::{header, log};
use shm::memory::Pages;
use shm::reader::ShardReader;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

/// Nothing announces the end of a prepared part, or this instance's own fsync, so the thread polls for them.
const POLL: Duration = Duration::from_millis(2);
const ON_REPLICA: &str = "cannot be used with replica instances after a write. Send both to the primary";
const ON_FORWARDER: &str = "WAITAOF cannot count replicas on a replica that forwards writes. Send it to the primary";
const NO_AOF: &str = "WAITAOF cannot be used when numlocal is set but appendonly is disabled.";
const RESYNCED: &str = "this instance has resynchronized with a primary since the connection's last write, which may be lost";

/// Where the writes must be.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    /// WAIT.
    Memory,
    ReplicaDisks,
    /// This instance's, too.
    AllDisks,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Need {
    place: Place,
    replicas: u32,
}

/// What has the writes.
#[derive(Clone, Copy, Default)]
struct Reached {
    own_disk: bool,
    replicas: u32,
}

impl Need {
    const LEAST: Need = Need {
        place: Place::Memory,
        replicas: 0,
    };

    fn is_met(self, reached: Reached) -> bool {
        reached.replicas >= self.replicas && (reached.own_disk || self.place != Place::AllDisks)
    }

    fn of_wait(args: &Args) -> Result<Need, Fail> {
        let replicas = int_arg(args[1])?.clamp(0, u32::MAX.into()) as u32;
        Ok(Need {
            place: Place::Memory,
            replicas,
        })
    }

    fn of_waitaof(args: &Args) -> Result<Need, Fail> {
        let place = match int_arg(args[1])? {
            0 => Place::ReplicaDisks,
            1 => Place::AllDisks,
            _ => return Err(Fail::err("value is out of range, value must between 0 and 1")),
        };
        let replicas = parse_int(args[2]).filter(|&count| count >= 0);
        let replicas = replicas.ok_or(Fail::err("value is out of range, must be positive"))?;
        Ok(Need {
            place,
            replicas: replicas.try_into().unwrap_or(u32::MAX),
        })
    }
}

/// The writes that a wait concerns.
enum Target {
    /// Shards and the tokens of their prepared parts. If a worker was killed, such a part may belong to a committed
    /// transaction, so the logs' ends are noted after it. Empty: the thread has no logs yet.
    Prepared(Vec<(usize, u64)>),
    Ends(Vec<u64>),
}

struct Waiter {
    need: Need,
    target: Target,
    /// Grows in the order in which the logs' ends were noted.
    number: u64,
    deadline: Option<Instant>,
}

/// The connections of one thread that are blocked in WAIT or WAITAOF.
#[derive(Default)]
pub struct Waits {
    /// By shard.
    pub(super) logs: Arc<[Pages]>,
    /// An instance without a relay has none.
    acks: Option<Acks>,
    /// CONFIG SET can start an append-only file at any time, so WAITAOF looks for its region.
    disk: Option<Disk>,
    disk_path: PathBuf,
    /// The thread's number among the waiters of `Acks`.
    own_number: u64,
    waiters: Map<Waiter>,
    /// Those with `Target::Ends`, by `need` and `number`. Logs only grow, so each `need` is a queue that is served in order.
    queues: BTreeMap<(Need, u64), u64>,
    /// The others.
    unsettled: BTreeSet<u64>,
    deadlines: BTreeSet<(Instant, u64)>,
    last_number: u64,
    /// `syncs_begun` when the oldest waiter came.
    syncs: u64,
}

impl Waits {
    pub fn set_logs(&mut self, logs: Arc<[Pages]>, disk_path: PathBuf) {
        self.disk = Disk::open(&disk_path, logs.len());
        (self.logs, self.disk_path) = (logs, disk_path);
    }

    pub fn set_acks(&mut self, acks: Acks, own_number: u64) {
        (self.acks, self.own_number) = (Some(acks), own_number);
    }

    pub fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    #[inline]
    pub(super) fn syncs_begun(&self) -> u64 {
        self.acks.as_ref().map_or(0, Acks::syncs_begun)
    }

    pub(super) fn disk_holds_replies(&self) -> bool {
        self.disk.as_ref().is_some_and(Disk::holds_replies)
    }

    fn is_replica(&self) -> bool {
        self.acks.as_ref().is_some_and(Acks::is_replica)
    }

    /// Whether it asks for an append-only file that this instance does not have.
    fn lacks_aof(&self, need: Need) -> bool {
        need.place == Place::AllDisks && !self.disk.as_ref().is_some_and(Disk::has_aof)
    }

    fn prepare_waitaof(&mut self, need: Need, forwards: bool) -> Result<(), Fail> {
        self.disk = self.disk.take().or_else(|| Disk::open(&self.disk_path, self.logs.len()));
        match need.replicas {
            _ if self.lacks_aof(need) => Err(Fail::err(NO_AOF)),
            1.. if forwards => Err(Fail::err(ON_FORWARDER)),
            1.. if self.logs.len() as u64 > FSYNCS_AT => Err(Fail::err(format!(
                "WAITAOF counts replicas only with up to {FSYNCS_AT} workers"
            ))),
            _ => Ok(()),
        }
    }

    /// `prepared`: the parts that were prepared when the WAIT came, as far as that is known.
    fn target(&self, shards: &[ShardReader], prepared: Option<&[(usize, u64)]>) -> Target {
        if self.logs.is_empty() || self.logs.len() != shards.len() {
            return Target::Prepared(Vec::new());
        }
        let tokens = shards.iter().map(|shard| shard.header_acquire(header::PREPARED_TOKEN));
        let is_awaited = |part: &(usize, u64)| part.1 != 0 && prepared.is_none_or(|before| before.contains(part));
        let parts: Vec<_> = tokens.enumerate().filter(is_awaited).collect();
        match parts.is_empty() {
            true => Target::Ends(self.logs.iter().map(|pages| pages.word(log::HEAD)).collect()),
            false => Target::Prepared(parts),
        }
    }

    fn reached(&self, need: Need, target: &Target) -> Reached {
        let Target::Ends(ends) = target else {
            return Reached::default();
        };
        let on_disk = need.place != Place::Memory;
        let has_columns = !on_disk || ends.len() as u64 <= FSYNCS_AT;
        Reached {
            own_disk: on_disk && self.disk.as_ref().is_some_and(|disk| disk.has(ends)),
            replicas: self
                .acks
                .as_ref()
                .filter(|_| has_columns)
                .map_or(0, |acks| acks.count(ends, on_disk)),
        }
    }

    fn add(&mut self, id: u64, need: Need, target: Target, deadline: Option<Instant>) {
        self.last_number += 1;
        let number = self.last_number;
        if matches!(target, Target::Ends(_)) {
            self.queues.insert((need, number), id);
        } else {
            self.unsettled.insert(id);
        }
        self.deadlines.extend(deadline.map(|deadline| (deadline, id)));
        self.waiters.insert(
            id,
            Waiter {
                need,
                target,
                number,
                deadline,
            },
        );
    }

    fn remove(&mut self, id: u64) -> Waiter {
        let waiter = self.waiters.remove(&id).expect("the connection waits");
        self.queues.remove(&(waiter.need, waiter.number));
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
                need,
                target: Target::Prepared(parts),
                deadline,
                ..
            } = self.remove(id)
            else {
                unreachable!("it was unsettled");
            };
            let target = self.target(shards, Some(&parts[..]).filter(|parts| !parts.is_empty()));
            self.add(id, need, target, deadline);
        }
    }

    /// The connections whose wait is over, each with the verdict for `Connection::end_wait`.
    fn due(&mut self, shards: &[ShardReader], now: Instant) -> Vec<(u64, Verdict)> {
        let mut due: Vec<_> = self
            .deadlines
            .range(..=(now, u64::MAX))
            .map(|&(_, id)| (id, Verdict::Nil))
            .collect();
        if self.syncs_begun() != self.syncs {
            return self.waiters.keys().map(|&id| (id, Verdict::Recalled)).collect();
        }
        self.settle(shards);
        if let Some(acks) = &self.acks {
            acks.request_ring(self.own_number);
        }
        let mut from = (Need::LEAST, 0);
        while let Some((&(need, number), &id)) = self.queues.range(from..).next() {
            if need.is_met(self.reached(need, &self.waiters[&id].target)) || self.lacks_aof(need) {
                due.push((id, Verdict::Nil));
                from = (need, number + 1);
            } else {
                from = (need, u64::MAX);
            }
        }
        due
    }

    /// How long the thread may sleep for their sake.
    pub(super) fn sleep_max(&self) -> Duration {
        let needs_own_disk = self
            .queues
            .last_key_value()
            .is_some_and(|((need, _), _)| need.place == Place::AllDisks);
        let poll = match needs_own_disk || !self.unsettled.is_empty() {
            true => POLL,
            false => Duration::MAX,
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
            if let Some(connection) = connections
                .get_mut(&id)
                .filter(|own| matches!(own.wait, Wait::Replicas { .. }))
            {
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
        let is_replica = cx.waits.is_replica();
        let forwards = is_replica && cx.topology.as_ref().is_some_and(|topology| !topology.is_direct);
        // A former primary may be about to discard the write, although its own replicas have it.
        if is_replica && !forwards && self.syncs_at_write.is_some() {
            return Err(Fail::err(format!("{} {ON_REPLICA}", row.name)));
        }
        let need = if row.name == "WAIT" {
            Need::of_wait(args)
        } else {
            Need::of_waitaof(args)
        }?;
        let timeout = timeout_of(args[args.len() - 1])?;
        let syncs = cx.waits.syncs_begun();
        self.check_last_write(syncs)?;
        if need.place != Place::Memory {
            cx.waits.prepare_waitaof(need, forwards)?;
        } else if forwards {
            return Ok(self.ask(cx, Question::Call, row, args));
        }
        let shards = cx
            .topology
            .as_ref()
            .map_or(&[][..], |topology| &topology.memory.reader.shards);
        let target = cx.waits.target(shards, None);
        let reached = cx.waits.reached(need, &target);
        if need.is_met(reached) || self.exec.is_replaying() && self.has_ended() {
            self.reply_reached(need, reached);
            return Ok(Flow::Next);
        }
        if cx.waits.is_empty() {
            cx.waits.syncs = syncs;
        }
        let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        cx.waits.add(self.id, need, target, deadline);
        self.wait = Wait::Replicas {
            is_silent: self.is_silent(),
        };
        if self.has_ended() {
            self.closing = Closing::Now;
        }
        Ok(Flow::Last)
    }

    fn reply_reached(&mut self, need: Need, reached: Reached) {
        self.reply(|out| {
            if need.place != Place::Memory {
                out.array(2);
                out.int(reached.own_disk.into());
            }
            out.int(reached.replicas.into());
        });
    }

    /// After a failover the replicas have all of the logs, but perhaps not a write that the instance has discarded.
    pub(super) fn check_last_write(&self, syncs_begun: u64) -> Result<(), Fail> {
        match self.syncs_at_write {
            Some(before) if before != syncs_begun => Err(Fail::new("OUTCOMEUNKNOWN", RESYNCED)),
            _ => Ok(()),
        }
    }

    /// Answer its WAIT or WAITAOF. `Verdict::Nil`: with what has the writes.
    pub(super) fn end_wait(&mut self, cx: &mut Context, verdict: Verdict) {
        let waiter = cx.waits.remove(self.id);
        let reached = cx.waits.reached(waiter.need, &waiter.target);
        if let Some(acks) = cx.waits.acks.as_ref().filter(|_| cx.waits.is_empty()) {
            acks.cancel_ring(cx.waits.own_number);
        }
        if self.wait == (Wait::Replicas { is_silent: true }) {
            self.session.replies.set(Replies::SkipNext);
        }
        (self.wait, self.heard) = (Wait::Nothing, cx.now);
        match verdict {
            Verdict::Nil if cx.waits.lacks_aof(waiter.need) => self.fail(cx, &Fail::err(NO_AOF)),
            Verdict::Nil if cx.waits.syncs == cx.waits.syncs_begun() => self.reply_reached(waiter.need, reached),
            Verdict::Unblocked => self.fail(cx, &Fail::new("UNBLOCKED", "client unblocked via CLIENT UNBLOCK")),
            _ => {
                // As in Redis, the connection closes when the instance becomes a replica.
                self.fail(cx, &Fail::new("UNBLOCKED", DEMOTED));
                self.closing = self.closing.max(Closing::AfterReply);
            }
        }
        self.session.replies.end_command();
        cx.due.push(self.id);
    }
}
