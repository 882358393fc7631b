//! Reads that shared memory may answer, and their order among a connection's other commands (docs/internals/gateway.md, "Reads").

use super::commands::Timer;
use super::connection::{Connection, Flow};
use super::rows::{self, Action, Row};
use super::units::{read_command, Kind, State};
use super::Context;
use protocol::plan::Reach;
use protocol::pushes::Effect;
use protocol::resp::RespSink;
use protocol::results::first_argument;
use protocol::table::Spec;
use protocol::Args;
use shm::reader::prefetch::{prefetch, KEYS_AHEAD};
use shm::reader::ShardReader;

/// An estimate: a round trip to a worker costs as much as reading so many arguments locally saves.
const WAIT_COST: usize = 64;
/// A connection may have sixteen waits that do not pay...
const WAIT_DEBT_MAX: usize = 16 * WAIT_COST;
/// ...and one more for every sixteen packets, in case its requests have changed.
pub const WAIT_CREDIT: usize = WAIT_COST / 16;

/// So many reads in a row end the queue. A worker would return all their replies at once, whatever their size.
const QUEUED_RUN_MAX: usize = 64;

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
        // Its keys are being written, or a sync is running. No later command may take effect before it.
        self.add_command(cx, row, Some(spec), args, Kind::Command);
        Flow::Last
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
        if cx.is_direct() {
            let has_one_key = row.reads_one_key(args.len());
            self.queue.units[at].effect = Effect::LocalRead { has_one_key };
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
        let is_answered = cx.read(0, spec, &args, timer, &mut sink);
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
