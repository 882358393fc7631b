//! Reads that shared memory may answer, and their order among a connection's other commands (docs/internals/gateway.md, "Reads").

use super::commands::Timer;
use super::connection::{Connection, Flow};
use super::rows::{self, Action, Row};
use super::units::{read_command, Kind, State};
use super::Context;
use protocol::plan::Reach;
use protocol::prefixes::in_database;
use protocol::pushes::Effect;
use protocol::resp::RespSink;
use protocol::results::first_argument;
use protocol::table::{self, Spec};
use protocol::Args;
use reads::{needs_order, reads_elements};
use shm::layout::roots::{root_id, ROOT_BYTES};
use shm::memory::ReaderMap;
use shm::reader::prefetch::{prefetch, KEYS_AHEAD};
use shm::reader::{Glimpse, ShardReader, Ticket};
use std::collections::VecDeque;

/// An estimate: a round trip to a worker costs as much as reading so many arguments locally saves.
const WAIT_COST: usize = 64;
/// A connection may have sixteen waits that do not pay...
const WAIT_DEBT_MAX: usize = 16 * WAIT_COST;
/// ...and one more for every sixteen packets, in case its requests have changed.
pub const WAIT_CREDIT: usize = WAIT_COST / 16;

/// So many reads in a row end the queue. A worker would return all their replies at once, whatever their size.
const QUEUED_RUN_MAX: usize = 64;

const PARALLEL_READS_MAX: usize = 128;
/// A local read in the queue costs extra copies, so the parallel reads end after so many local ones in a row.
const DEFERRED_RUN_MAX: usize = 4;

/// Single-key reads that run in parallel, because the first of them needs its worker. The queue has no other commands.
#[derive(Default)]
pub struct ParallelReads {
    pub is_open: bool,
    /// By unit, for the reads that their worker does not keep in order. When all earlier replies are known, such a read runs
    /// locally or again, unless a worker has answered it early and its key is still as `Seen`.
    later: VecDeque<(usize, Option<Seen>)>,
}

/// A large collection before its worker has read it.
struct Seen {
    /// Of the shard's region.
    inode: u64,
    hash: u64,
    ticket: Ticket,
    /// Unix ms; 0 = none.
    deadline: u64,
}

impl Seen {
    fn is_unchanged(&self, reader: &ShardReader) -> bool {
        reader.inodes[0] == self.inode
            && reader.ticket(self.hash) == Some(self.ticket)
            && (self.deadline == 0 || self.deadline > reader.time_ms())
    }
}

impl Context {
    /// Write the reply from shared memory. False: a worker must answer.
    #[inline]
    fn read(&mut self, database: u8, spec: &Spec, args: &Args, timer: &mut Timer, out: &mut RespSink) -> bool {
        let memory = self.topology.as_ref().map(|topology| &topology.memory);
        let Some(result) = memory.and_then(|memory| memory.answer(database, spec, args, &mut self.scratch, out)) else {
            return false;
        };
        timer.count(result.is_err());
        result.unwrap_or_else(|fail| self.counts.errors.fail(&fail, &mut out.out));
        true
    }

    fn reader(&self, shard: u16) -> Option<&ShardReader> {
        self.topology.as_ref()?.memory.reader.shards.get(shard as usize)
    }

    /// Whether the key is known not to be a large collection.
    fn is_compact(&self, shard: u16, key: &[u8]) -> bool {
        let found = self.reader(shard).map(|reader| reader.read_raw(key, describe));
        matches!(found, Some(Ok(None | Some((false, _)))))
    }

    fn is_direct(&self) -> bool {
        self.topology.as_ref().is_some_and(|topology| topology.is_direct)
    }
}

impl Connection {
    /// Whether Python has to decide between this replica and its primary for each read.
    #[inline]
    pub(super) fn may_need_primary(&self, cx: &Context) -> bool {
        self.session.has_late_writes && !cx.is_direct()
    }

    #[inline]
    pub(super) fn begin_read(
        &mut self,
        cx: &mut Context,
        row: &'static Row,
        spec: &Spec,
        args: &Args,
        timer: &mut Timer,
    ) -> Flow {
        if self.queue.reads.is_open {
            timer.stop(cx);
            return self.add_parallel_read(cx, row, spec, args);
        }
        if !self.queue.units.is_empty() {
            timer.stop(cx);
            if !row.reads_one_key(args.len()) && self.is_worth_waiting(cx, spec, args) {
                self.wait_debt += WAIT_COST;
                return Flow::Again;
            }
            return self.queue_read(cx, row, spec, args);
        }
        timer.start(cx, row);
        let database = self.session.database;
        if self.reply(|out| cx.read(database, spec, args, timer, out)) {
            self.wait_debt = self.wait_debt.saturating_sub(args.len());
            return Flow::Next;
        }
        // Its collection is large, or its keys are being written. No later command may take effect before it.
        self.add_command(cx, row, Some(spec), args, Kind::Command);
        self.queue.reads.is_open = row.reads_one_key(args.len()) && cx.is_direct();
        if self.queue.reads.is_open {
            Flow::Next
        } else {
            Flow::Last
        }
    }

    /// Whether a read waits for the earlier commands and then uses shared memory, instead of locking several shards.
    fn is_worth_waiting(&self, cx: &Context, spec: &Spec, args: &Args) -> bool {
        let reach = || cx.topology.as_ref().map(|topology| topology.slots.of_command(spec, args));
        // Where the log is paced, each wave of writes may have to wait for the disk or for replicas.
        self.wait_debt < WAIT_DEBT_MAX && !cx.has_paced_log && cx.is_direct() && matches!(reach(), Some(Reach::Several(_)))
    }

    /// Queue a read after other units. The planner sends it with them, or defers it.
    fn queue_read(&mut self, cx: &mut Context, row: &Row, spec: &Spec, args: &Args) -> Flow {
        let (at, run) = (self.queue.units.len(), &mut self.queue.read_run);
        *run = if run.end == at { run.start } else { at }..at + 1;
        if run.len() > QUEUED_RUN_MAX {
            return Flow::Again;
        }
        self.add_command(cx, row, Some(spec), args, Kind::Command);
        let (unit, has_one_key) = (&mut self.queue.units[at], row.reads_one_key(args.len()));
        let is_compact = |args: &Args| cx.is_compact(unit.reach.shard(), args[1]);
        let needs_worker = has_one_key && needs_order(spec) && !in_database(self.session.database, spec, args, is_compact);
        if cx.is_direct() && !needs_worker {
            unit.effect = Effect::LocalRead { has_one_key };
        }
        Flow::Next
    }

    /// The next unit is a deferred read: answer it, or leave it to a worker. `prefetched`: the end of the prefetched units.
    pub(super) fn read_next(&mut self, cx: &mut Context, prefetched: &mut usize, timer: &mut Timer) {
        let (at, queue) = (self.queue.written, &mut self.queue);
        if at >= *prefetched {
            if !(cx.is_direct() && cx.is_current()) {
                let reads = queue.units[at..].iter_mut().filter(|unit| unit.is_deferrable());
                return reads.for_each(|unit| unit.effect = Effect::Read);
            }
            *prefetched = queue.units.len().min(at + KEYS_AHEAD);
            let reads = queue.units[at..*prefetched].iter().filter(|unit| unit.is_deferrable());
            prefetch(reads.filter_map(|unit| {
                let reader = cx.reader(unit.reach.shard())?;
                Some((reader, reader.hash(first_argument(&queue.bodies[unit.body.clone()])?)))
            }));
        }
        if !self.read_deferred(cx, at, timer) {
            self.queue.units[at].effect = Effect::Read;
        }
    }

    fn add_parallel_read(&mut self, cx: &mut Context, row: &Row, spec: &Spec, args: &Args) -> Flow {
        let unit = self.queue.units.len();
        let deferred = self.queue.units.iter().rev().take_while(|unit| unit.is_done()).count();
        let has_room = unit < PARALLEL_READS_MAX && deferred < DEFERRED_RUN_MAX;
        let Some(topology) = cx.topology.as_ref().filter(|_| has_room) else {
            return Flow::Again;
        };
        let reader = topology.memory.reader.shard_of(args[1]).shard;
        let (hash, ticket, found) = in_database(self.session.database, spec, args, |args| {
            let hash = reader.hash(args[1]);
            (hash, reader.ticket(hash), reader.read_raw(args[1], describe))
        });
        let (is_large, deadline) = found.ok().flatten().unwrap_or_default();
        if is_large && is_lookup(spec) {
            // It cannot be deferred (see `read_deferred`), but shared memory answers it once the queue is empty.
            return Flow::Again;
        }
        let follows =
            self.queue.reads.later.is_empty() && self.queue.units[0].reach == Reach::One(topology.slots.shard_of(args[1]));
        if is_large && !follows && spec.family == table::HASH {
            // Its fields expire without a change of the key.
            return Flow::Again;
        }
        let seen = ticket.map(|ticket| Seen {
            inode: reader.inodes[0],
            hash,
            ticket,
            deadline,
        });
        self.add_command(cx, row, Some(spec), args, Kind::Command);
        let (units, later) = (&mut self.queue.units, &mut self.queue.reads.later);
        if !is_large || !needs_order(spec) {
            // It is not sent, and gets its reply in `review_reads`.
            units[unit].state = State::Done(0..0);
            later.push_back((unit, None));
        } else if !follows {
            later.push_back((unit, seen));
        }
        Flow::Next
    }

    /// All units before `queue.written` are answered. Make sure that the next reply does not show an earlier state than theirs.
    pub(super) fn review_reads(&mut self, cx: &mut Context, timer: &mut Timer) {
        let (at, queue) = (self.queue.written, &mut self.queue);
        let Some(unit) = queue.units.get(at) else { return };
        let next = queue.reads.later.front().map_or(queue.units.len(), |(next, _)| *next);
        if next > at {
            if matches!(unit.state, State::Failed(_)) {
                // It will be repeated, and so must the reads that have followed it at its worker.
                let followers = queue.units[at..next]
                    .iter_mut()
                    .filter(|unit| unit.is_done() && unit.commands > 0);
                followers.for_each(|unit| unit.state = State::Unsent);
            }
            return;
        }
        let seen = queue.reads.later.pop_front().and_then(|(_, seen)| seen);
        if !unit.is_done()
            || seen
                .zip(cx.reader(unit.reach.shard()))
                .is_some_and(|(seen, reader)| seen.is_unchanged(reader))
        {
            return;
        }
        if unit.tries > 0 || !cx.is_current() || !self.read_deferred(cx, at, timer) {
            (self.queue.units[at].state, self.queue.units[at].tries) = (State::Unsent, 0);
        }
    }

    /// Answer the next unit from shared memory, straight into the output. False: a worker must.
    fn read_deferred(&mut self, cx: &mut Context, at: usize, timer: &mut Timer) -> bool {
        let unit = &mut self.queue.units[at];
        let args = read_command(&self.queue.bodies[unit.body.clone()]);
        let latest = self.queue.read_row.filter(|row| row.name.as_bytes() == args[0]);
        self.queue.read_row = latest.or_else(|| rows::find(args[0]));
        let Some((row, Action::Data(spec))) = self.queue.read_row.map(|row| (row, row.action_for(&args))) else {
            return false;
        };
        timer.start(cx, row);
        let mut sink = RespSink::behind(std::mem::take(&mut self.output.data), self.session.resp3);
        let start = sink.out.len();
        // The key already has its database's prefix.
        let mut is_answered = cx.read(0, spec, &args, timer, &mut sink);
        // An element changes before its root does. So its lookup could show a newer state than a later read
        // that a worker has answered early, and whose key still looks unchanged.
        is_answered &= !(self.queue.reads.is_open && is_lookup(spec)) || cx.is_compact(unit.reach.shard(), args[1]);
        self.output.data = sink.out;
        if unit.is_silent || !is_answered {
            self.output.data.truncate(start);
        }
        if is_answered {
            unit.state = State::Done(0..0);
        }
        is_answered
    }
}

/// Whether it reads single elements, which shared memory has for large collections too.
fn is_lookup(spec: &Spec) -> bool {
    reads_elements(spec) && !needs_order(spec)
}

/// Whether an entry is the root of a large collection, and its deadline.
fn describe(map: &ReaderMap, Glimpse { offset, meta }: Glimpse) -> (bool, u64) {
    let mut value = [0; ROOT_BYTES];
    if meta.value_bytes() == ROOT_BYTES as u64 && meta.kind_code() != shm::layout::Kind::String as u8 {
        map.read(offset.at() + meta.value_at(), &mut value);
    }
    (root_id(&value).is_some(), map.deadline(offset, meta))
}
