//! Execution of a batch, unit by unit. A unit is atomic: a command, `["MULTI", n]` with its n commands, or a whole frame flagged TRANSACTION.

use super::latencies::Latencies;
use super::suspended::Lack;
use super::timing::Watch;
use crate::cross::forecast::PEEK;
use crate::cross::round::Round;
use crate::index::PREFETCHED;
use crate::owner::budget::admission::Reserve;
use crate::owner::lease_table::Caller;
use crate::owner::Owner;
use crate::scripting::{Entry, Request};
use protocol::decode::{Batch, Unfit, BRIEF_REPLY_BYTES, FULL_REPLY_BYTES};
use protocol::reply::{ReplyRoom, Sink};
use protocol::results::error_code;
use protocol::table::Spec;
use protocol::{resolve, table, Args, Fail, Refused, WIDER};
use smallvec::SmallVec;
use std::ops::Range;

pub const FLAG_TRANSACTION: u32 = 1;
pub const FLAG_READ_ONLY: u32 = 2;
/// The batch may have the commands of `scripting`.
pub const FLAG_SCRIPTS: u32 = 4;
/// The reply is full at `BRIEF_REPLY_BYTES`.
pub const FLAG_BRIEF: u32 = 1 << 16;
const NOT_EXECUTED: &str = "not executed: the earlier replies already fill the message";

/// A batch in execution.
pub struct Job<'a> {
    pub(crate) batch: Batch<'a>,
    pub(crate) flags: u32,
    /// The request's id, for the slow log.
    pub request: u64,
    pub caller: Caller,
    /// It has a unit for another shard, so others may follow.
    pub(crate) is_mixed: bool,
    /// The units before this command were in a round that failed: each runs alone.
    pub(crate) alone_until: usize,
    /// Of the served slots with which it began (`Owner::view_number`).
    view_number: u64,
    /// The script that was stopped last.
    stopped: Option<usize>,
    /// No script so far could touch an undeclared key.
    pub is_confined: bool,
    /// One of those scripts could push.
    pub may_push: bool,
    /// A script has called a write command.
    has_script_written: bool,
    /// The first command that has no result yet.
    pub(crate) next: usize,
    /// Units from these commands on may wait for room (`suspended.rs`).
    pub(super) defers_from: usize,
    pub(super) borrows_from: usize,
    pub(super) may_be_paced: bool,
    /// These three are for `cross/claiming.rs`, and the last two concern the next unit.
    pub(crate) may_await_claim: bool,
    pub(crate) claims_all: bool,
    pub(crate) claim_since: u64,
    /// Set while it is suspended.
    pub(crate) lack: Option<Box<Lack>>,
    /// Where the results of the running unit begin. In a round of several units, it may be an earlier unit's.
    unit_start: usize,
    /// The reply so far.
    pub out: Vec<u8>,
}

#[derive(Clone)]
pub(crate) struct Unit {
    /// Its results: those of its commands, after that of MULTI if it has one.
    pub results: Range<usize>,
    pub commands: Range<usize>,
    pub is_transaction: bool,
}

impl<'a> Job<'a> {
    #[inline(always)]
    pub fn new(payload: &'a [u8], flags: u32) -> Result<Job<'a>, Unfit> {
        let batch = Batch::parse(payload, flags & FLAG_TRANSACTION != 0)?;
        let mut out = Vec::with_capacity(64 + batch.count() * 16);
        out.array(batch.count());
        Ok(Job {
            batch,
            flags,
            request: 0,
            caller: Caller::default(),
            is_mixed: false,
            alone_until: 0,
            view_number: 0,
            stopped: None,
            is_confined: true,
            may_push: false,
            has_script_written: false,
            next: 0,
            defers_from: usize::MAX,
            borrows_from: usize::MAX,
            may_be_paced: false,
            may_await_claim: false,
            claims_all: false,
            claim_since: 0,
            lack: None,
            unit_start: 0,
            out,
        })
    }

    /// The same job with a copy of its payload.
    pub fn into_owned(self) -> Job<'static> {
        Job { batch: self.batch.into_owned(), ..self }
    }

    /// See `Batch::detached`.
    pub fn detached(self) -> Job<'static> {
        Job { batch: self.batch.detached(), ..self }
    }

    /// Whether it may change the function libraries.
    pub fn has_function_command(&self) -> bool {
        self.flags & FLAG_SCRIPTS != 0 && (0..self.batch.count()).any(|number| self.batch.arg(number, 0).eq_ignore_ascii_case(b"FUNCTION"))
    }

    /// Whether it has no write command, and its scripts have called none so far.
    pub fn has_only_read(&self) -> bool {
        !self.has_script_written && may_only_read(&self.batch)
    }

    /// Whether it may have to wait for a lease.
    pub fn may_wait(&self) -> bool {
        self.batch.count() == 1 && self.batch.arg(0, 0).eq_ignore_ascii_case(b"LEASE")
    }

    #[inline]
    pub fn is_done(&self) -> bool {
        self.next == self.batch.count()
    }

    /// What is left for the running unit; None if its results are too large.
    #[inline]
    pub(crate) fn reply_room(&self) -> Option<ReplyRoom> {
        self.caller.reply_room.0.checked_sub(self.out.len().saturating_sub(self.unit_start)).map(ReplyRoom)
    }

    /// The unit that begins with this command.
    #[inline]
    pub(crate) fn unit_at(&self, start: usize) -> Unit {
        let (commands, is_transaction) = match self.flags & FLAG_TRANSACTION {
            0 => match self.batch.multi_at(start) {
                Some(count) => (start + 1..start + 1 + count, true),
                None => (start..start + 1, false),
            },
            _ => (0..self.batch.count(), true),
        };
        Unit { results: start..commands.end, commands, is_transaction }
    }

    /// Answer the commands up to `end` with an error.
    pub(crate) fn fail_up_to(&mut self, end: usize, fail: &Fail) {
        (self.next..end).for_each(|_| self.out.fail(fail));
        (self.next, self.is_confined) = (end, false);
    }

    /// A job runs under one view of the served slots, so that no command overtakes one that was refused for its slot.
    fn keep_view(&mut self, view_number: u64) {
        if std::mem::replace(&mut self.view_number, view_number) != view_number && self.next > 0 {
            self.fail_up_to(self.batch.count(), &Refused::Unavailable.into());
        }
    }

    /// The sender repeats a unit that was refused with UNAVAILABLE or WIDER, so no later unit may take effect before it.
    #[inline]
    pub(crate) fn keep_order(&mut self, result_at: usize) {
        if error_code(&self.out[result_at..]).is_some_and(|code| code == "UNAVAILABLE" || code == WIDER) {
            self.fail_up_to(self.batch.count(), &Refused::Unavailable.into());
        }
    }
}

/// Whether a batch contains a write command.
pub fn has_write(payload: &[u8]) -> bool {
    Batch::parse(payload, true).is_ok_and(|batch| {
        let mut specs = (0..batch.count()).filter_map(|number| table::find(batch.arg(number, 0)));
        specs.any(|spec| spec.flags & table::WRITE != 0)
    })
}

/// Whether a batch has scripts, and can write only through them. Any other batch that is not flagged as a read asks for
/// acknowledgements on purpose: a forwarded WAIT is such a PING.
pub(crate) fn may_only_read(batch: &Batch) -> bool {
    let is_any = |word: &[u8], names: &[&str]| names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()));
    let has_scripts = (0..batch.count()).any(|number| Entry::of(batch.arg(number, 0)).is_some());
    has_scripts && (0..batch.count()).all(|number| match table::find(batch.arg(number, 0)) {
        Some(spec) => spec.flags & table::WRITE == 0,
        None => match Entry::of(batch.arg(number, 0)) {
            Some(Entry::Function) => is_any(batch.arg(number, 1), &["LIST", "DUMP", "STATS", "HELP", "KILL"]),
            Some(entry) => entry != Entry::Keyspace,
            None => is_any(batch.arg(number, 0), &["MULTI"]),
        },
    })
}

impl Owner {
    /// Run a batch. The reply's array has one result per command, in order.
    pub fn execute(&mut self, payload: &[u8], flags: u32, latencies: &mut Latencies) -> Result<Vec<u8>, Unfit> {
        let mut job = Job::new(payload, flags)?;
        job.caller.reply_room = self.reply_room();
        self.run_job(&mut job, latencies)?;
        Ok(job.out)
    }

    /// Run a job until it is done or suspended.
    pub(super) fn run_job(&mut self, job: &mut Job, latencies: &mut Latencies) -> Result<(), Unfit> {
        job.request = latencies.slow.request;
        if !self.start(job, latencies)? {
            self.resume(std::slice::from_mut(job), latencies);
        }
        Ok(())
    }

    /// Run a job up to its first unit that needs a round or room. True if there is none; else `resume` has to follow.
    pub fn start(&mut self, job: &mut Job, latencies: &mut Latencies) -> Result<bool, Unfit> {
        if job.flags & FLAG_TRANSACTION != 0 || job.batch.count() > 1 {
            job.caller.ticket = 0;
        }
        self.set_time();
        self.refresh_served();
        self.follow_invalidations();
        job.view_number = self.view_number();
        self.advance(job, &mut Watch::begin(latencies, self.time(), self.counters.errors));
        self.note_running(0);
        if let Some(former) = self.leases.parked.take() {
            // The command is counted when it is answered.
            return Err(Unfit::Parked(former));
        }
        if job.is_done() {
            self.count_batch(job);
        }
        Ok(job.is_done())
    }

    /// Run jobs in order, in common rounds, until the first is done or suspended. Returns how many are done.
    pub fn resume(&mut self, jobs: &mut [Job], latencies: &mut Latencies) -> usize {
        jobs[0].caller.ticket = 0;
        while !jobs[0].is_done() && jobs[0].lack.is_none() {
            self.set_time();
            self.refresh_served();
            if self.is_sharded() {
                jobs.iter_mut().for_each(|job| job.keep_view(self.view_number()));
            }
            let mut watch = Watch::begin(latencies, self.time(), self.counters.errors);
            self.advance(&mut jobs[0], &mut watch);
            if !jobs[0].is_done() && jobs[0].lack.is_none() {
                let (start, before) = (jobs[0].next, jobs[0].out.len());
                self.leases.caller = jobs[0].caller;
                self.begin_unit(jobs[0].may_wait_for_room());
                self.run_round(jobs, &mut watch);
                if self.has_refusal() {
                    self.suspends(&mut jobs[0], start, before);
                }
                self.leases.caller = Default::default();
                self.forbid_waits();
                self.serve_ready();
            }
        }
        self.note_running(0);
        jobs.iter().take_while(|job| job.is_done()).inspect(|job| self.count_batch(job)).count()
    }

    /// Run a batch as a transaction that is not committed but prepared (`owner/prepared.rs`), unless it is refused as a whole: `prepared` tells.
    pub fn prepare(
        &mut self,
        payload: &[u8],
        flags: u32,
        token: u64,
        decider: u64,
        latencies: &mut Latencies,
    ) -> Result<Vec<u8>, Unfit> {
        let mut job = Job::new(payload, flags | FLAG_TRANSACTION)?;
        self.set_time();
        self.refresh_served();
        let mut watch = Watch::begin(latencies, self.time(), self.counters.errors);
        // The client sends each shard its own part.
        self.set_asked(true);
        let round = Round::of(self, &job, job.unit_at(0));
        self.run_alone(&mut job, round, &mut watch, |owner| owner.prepare_group(token, decider, None));
        self.set_asked(false);
        self.count_batch(&job);
        Ok(job.out)
    }

    pub(super) fn count_batch(&mut self, job: &Job) {
        self.send_script_messages();
        self.counters.commands += job.batch.count() as u64;
        self.counters.batches += 1;
        self.publish_gauges();
    }

    /// Record the times of the commands that have run.
    #[inline]
    pub(crate) fn time_up_to(&mut self, job: &Job, watch: &mut Watch) {
        if let Some(slow) = watch.before(None, self.counters.errors) {
            self.counters.slow += watch.note_slow(&slow, job.next, &job.batch);
        }
    }

    /// Run a job's units until one needs other shards or room.
    #[inline]
    fn advance(&mut self, job: &mut Job, watch: &mut Watch) {
        let count = job.batch.count();
        (self.leases.caller, watch.latencies.slow.request) = (job.caller, job.request);
        self.note_running(job.request);
        while !job.is_done() && !job.claims_all {
            let before = job.out.len();
            job.unit_start = before;
            if before > BRIEF_REPLY_BYTES && (job.flags & FLAG_BRIEF != 0 || before > FULL_REPLY_BYTES.min(job.caller.reply_room.0 / 2)) {
                self.time_up_to(job, watch);
                job.fail_up_to(count, &Fail::new("MOVED", NOT_EXECUTED));
                break;
            }
            let (start, unit) = (job.next, job.unit_at(job.next));
            if self.laggard().is_some_and(|name| job.may_write(&unit) && job.wait_for_tailer(self.own_shard(), name)) {
                break;
            }
            self.begin_unit(job.may_wait_for_room());
            if unit.is_transaction {
                self.time_up_to(job, watch);
                let round = Round::of(self, job, unit);
                if round.is_remote() {
                    break;
                }
                self.run_alone(job, round, watch, Owner::commit_group);
            } else if self.reaches() && self.needs_round(job) {
                break;
            } else {
                self.run_command(job, count, watch);
                match error_code(&job.out[before..]) {
                    None => {}
                    Some("MOVED") if count > 1 && !job.is_mixed && self.is_for_higher_shard(&job.batch.args(unit.results.start)) => {
                        (watch.count, self.counters.errors) = (watch.count.saturating_sub(1), self.counters.errors.saturating_sub(1));
                        job.out.truncate(before);
                        job.next = unit.results.start;
                        break;
                    }
                    // The command is counted when it runs again.
                    Some(_) if self.must_wait() => watch.count = watch.count.saturating_sub(1),
                    Some(_) => {
                        self.time_up_to(job, watch);
                        job.keep_order(before);
                    }
                }
            }
            if self.has_refusal() && self.suspends(job, start, before) {
                break;
            }
            if self.take_contention() {
                job.runs_again(start, before);
            }
            self.serve_ready();
        }
        job.is_mixed |= !job.is_done() && job.lack.is_none();
        self.time_up_to(job, watch);
        self.leases.caller = Default::default();
        self.forbid_waits();
    }

    fn is_for_higher_shard(&self, args: &Args) -> bool {
        let is_higher = |spec: &Spec| spec.key_positions(args).map(|at| self.shard_of(args[at])).min() > Some(self.own_shard());
        self.reaches() && resolve(args).is_ok_and(is_higher)
    }

    /// The one place where a command of a batch runs, in a group or not. Similar commands that follow it before `end` may run with it (`runs.rs`).
    #[inline]
    pub(crate) fn run_command(&mut self, job: &mut Job, end: usize, watch: &mut Watch) {
        let (room, frame_room) = (job.reply_room().unwrap_or(ReplyRoom(0)), job.caller.reply_room);
        let Job { batch, flags, next, out, stopped, is_confined, may_push, has_script_written, .. } = job;
        let (number, before) = (*next, out.len());
        *next += 1;
        if end > 1 && number.is_multiple_of(PREFETCHED) {
            let coming = (number..batch.count()).take(PREFETCHED);
            self.prefetch_commands(coming.map(|number| std::array::from_fn(|at| batch.arg(number, at))));
        }
        let args = batch.args(number);
        let requester = match batch.requester(number).transpose() {
            Ok(requester) => requester,
            Err(fail) => {
                *is_confined = false;
                return self.refuse(fail, out);
            }
        };
        if let Some(entry) = (*flags & FLAG_SCRIPTS != 0).then(|| Entry::of(args[0])).flatten() {
            if let Some(slow) = watch.before(None, self.counters.errors) {
                self.counters.slow += watch.note_slow(&slow, number, batch);
            }
            if !entry.runs_script() {
                self.note_effects();
            } else if let Err(fail) = self.check_complete() {
                return self.refuse(fail, out);
            }
            let (requester, may_write) = (requester.unwrap_or_default(), *flags & FLAG_READ_ONLY == 0);
            let mut request = Request { entry, args: &args, requester, may_write, reply_room: room, place: number, was_stopped: *stopped == Some(number), is_confined: false, may_push: true, has_written: false };
            let ended = self.run_scripting(&mut request, watch.latencies, out);
            // A sync may have reached another shard before the script locked it.
            if let (true, Err(fail)) = (entry.runs_script(), self.check_complete()) {
                out.truncate(before);
                out.fail(&fail);
            }
            *stopped = if request.was_stopped { Some(number) } else { *stopped };
            *is_confined &= request.is_confined;
            *may_push |= request.may_push;
            *has_script_written |= request.has_written;
            return watch.skip_to(ended);
        }
        let resolved = match requester {
            Some(_) => Err(Fail::err("only script commands can be executed on behalf of a user")),
            None => resolve(&args),
        };
        if let Some(slow) = watch.before(resolved.as_ref().ok().copied(), self.counters.errors) {
            self.counters.slow += watch.note_slow(&slow, number, batch);
        }
        let spec = match resolved {
            Ok(spec) => spec,
            Err(_) if args.len() == 2 && args[0] == b"UNPARK" => return self.unpark(self.leases.caller.line, args[1], out),
            Err(fail) => return self.refuse(fail, out),
        };
        let writes = spec.flags & table::WRITE != 0;
        if writes && *flags & FLAG_READ_ONLY != 0 {
            return self.refuse(Fail::new("READONLY", format!("{} writes; the batch is flagged read-only", spec.name)), out);
        }
        if spec.keys.1 != 1 && args.len() > 3 {
            // MSET and its like touch many places.
            self.prefetch_keys(spec.key_positions(&args).take(PREFETCHED).map(|at| args[at]));
        }
        let later = (number + 1..end).map(|number| batch.args(number));
        let count = self.with_reply_room(room, |owner| {
            let merged = if later.len() == 0 { 0 } else { owner.run_merged(spec, &args, later, out) };
            if merged == 0 {
                owner.run(spec, &args, out);
            }
            merged.max(1)
        });
        *next = number + count;
        watch.count += count;
        if out.len() > frame_room.0 && !writes && !self.in_group() {
            out.truncate(before);
            if number == 0 {
                return self.refuse(Refused::ReplyTooLarge.into(), out);
            }
            drop(args);
            self.time_up_to(job, watch);
            job.next = number;
            job.fail_up_to(job.batch.count(), &Fail::new("MOVED", NOT_EXECUTED));
        }
    }

    /// Run commands within the open group of another worker's transaction; their results. `event`: what their changes are called, 0: as they say.
    /// `reserve`: that of the command of which they are parts.
    pub fn run_asked(&mut self, payload: &[u8], event: u8, reserve: Reserve, room: ReplyRoom) -> Result<Vec<u8>, Refused> {
        let job = Job::new(payload, FLAG_TRANSACTION).map_err(|unfit| match unfit {
            Unfit::Malformed(_) | Unfit::Parked(_) => Refused::Unavailable,
            Unfit::TooLarge(_) => Refused::GroupTooLarge,
        })?;
        if job.batch.count() > 1 && self.evicts() {
            job.each_key(&job.unit_at(0), |key| self.note_operand(key));
        }
        let Job { batch, mut out, .. } = job;
        let outer = self.grant_reserve(reserve);
        let (mut is_too_large, mut prefetched_to) = (false, 0);
        for number in 0..batch.count() {
            if batch.has_text_name(number) {
                self.next_unit();
            }
            let args = batch.args(number);
            if args.len() == 2 && args[0] == PEEK.as_bytes() {
                if number >= prefetched_to {
                    prefetched_to = self.prefetch_keys_from(&batch, number);
                }
                self.note_operand(args[1]);
                self.peek(args[1], &mut out);
                continue;
            }
            let before = out.len();
            match resolve(&args) {
                Ok(spec) => {
                    if number >= prefetched_to && spec.command != table::Command::Mset {
                        prefetched_to = self.prefetch_keys_from(&batch, number);
                    }
                    let (left, event) = (ReplyRoom(room.0.saturating_sub(before)), if event == 0 { spec.event } else { event });
                    self.with_reply_room(left, |owner| owner.run_as(spec, &args, event, &mut out));
                }
                Err(fail) => self.refuse(fail, &mut out),
            }
            is_too_large = out.len() > room.0 || ReplyRoom::has_refused(&out[before..]);
            if is_too_large {
                break;
            }
        }
        self.end_admission(outer);
        (!is_too_large).then_some(out).ok_or(Refused::ReplyTooLarge)
    }

    /// Prefetch the keys of the next commands together. Returns the first command that is not covered.
    fn prefetch_keys_from(&self, batch: &Batch, mut number: usize) -> usize {
        let mut keys: SmallVec<&[u8], PREFETCHED> = SmallVec::new();
        while number < batch.count() && keys.len() < PREFETCHED / 2 {
            match table::find(batch.arg(number, 0)).filter(|spec| spec.keys.1 == -1) {
                Some(spec) => keys.extend(batch.args(number).into_iter().skip(spec.keys.0 as usize).step_by(spec.keys.2 as usize).take(PREFETCHED / 2)),
                None => keys.push(batch.arg(number, 1)),
            }
            number += 1;
        }
        if keys.len() > 1 {
            self.prefetch_keys(keys.into_iter());
        }
        number
    }

    pub(crate) fn refuse(&mut self, fail: Fail, out: &mut impl Sink) {
        // Only the coordinator knows whether a write that lacks memory runs again, so it counts the refusal.
        let is_counted_later = self.is_asked() && fail.is_for_memory();
        if !self.waits_instead(&fail, self.in_group()) && !is_counted_later {
            self.count_refusal(&fail);
        }
        self.note_failure(&fail);
        let fail = self.explained(fail);
        out.fail(&fail);
    }

    pub(crate) fn count_refusal(&mut self, fail: &Fail) {
        self.counters.errors += 1;
        self.counters.out_of_memory += u64::from(fail.is_for_memory());
    }
}

/// A check at the head of a transaction decides about all of it.
pub(crate) fn is_check(args: &Args) -> bool {
    args[0].eq_ignore_ascii_case(b"CHECKSTAMP")
}
