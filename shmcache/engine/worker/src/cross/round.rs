//! Rounds: consecutive units of one or several batches in one group, under one prepare and one decision (docs/internals/transactions.md).
//!
//! Commands that `split.rs` can defer collect in the shards' outboxes, and travel together. Any other command first has the outboxes flushed, and
//! then asks step by step. A round that cannot commit leaves nothing, and its units run again one by one.

mod plan;

use super::failure_in;
use crate::commands::batch::{Job, Unit};
use crate::commands::timing::Watch;
use crate::owner::Owner;
use crate::scripting::Entry;
use protocol::keys::script_keys;
use protocol::reply::{ReplyRoom, Sink};
use protocol::results::error_code;
use protocol::table::Spec;
use protocol::{resolve, table, Fail, Refused, WIDER, WRONG_SET};
use shm::claims::ShardSet;
use shm::databases;
use std::ops::Range;
use std::time::{Duration, Instant};

/// A round ends once its commands that are not deferred have taken this long.
const ROUND_TIME: Duration = Duration::from_micros(500);

#[derive(Clone, Copy)]
enum Way {
    /// The result of MULTI.
    Multi,
    /// CHECKSTAMP at the head of a transaction. It also writes the result of MULTI.
    Check,
    Deferred(&'static Spec),
    Direct,
}

struct Step {
    job: usize,
    /// Of the command in its batch.
    number: usize,
    way: Way,
    /// In `Round::key_shards`.
    keys: Range<usize>,
    in_transaction: bool,
    has_failed: bool,
}

#[derive(Default)]
pub(crate) struct Round {
    /// Each with its job, and the end of its steps.
    units: Vec<(usize, Unit, usize)>,
    steps: Vec<Step>,
    /// The shard of each key.
    key_shards: Vec<u16>,
    /// Whether a unit that was planned for it may write.
    writes: bool,
    locks_all: bool,
    /// It may have an FCALL, which must not see a guessed result (`history.rs`).
    has_function: bool,
    /// Its scripts must not defer writes: it cannot run again if one fails, or is doing so.
    is_eager: bool,
    /// Whether it is known to need other shards.
    is_remote: bool,
    /// Shards are yet to be locked or prepared, or steps are deferred.
    must_flush: bool,
    /// The steps before this one have their results.
    settled: usize,
    /// The time spent on the deferred steps.
    deferred_ns: u64,
    /// Its only unit is too large, has a key that the node does not serve, or meets a sync. It has no steps.
    refusal: Option<Fail>,
}

fn is_script(name: &[u8]) -> bool {
    Entry::of(name).is_some_and(Entry::runs_script)
}

impl Owner {
    /// Whether a command of a batch declares a key of another shard. A command with one key is not looked at before the batch is known to be mixed.
    #[inline]
    pub(crate) fn needs_round(&self, job: &Job) -> bool {
        let name = job.batch.arg(job.next, 0);
        let spec = table::find(name);
        if !job.is_mixed && spec.is_some_and(|spec| spec.keys.1 == 1 && spec.numkeys == 0) {
            return false;
        }
        let args = job.batch.args(job.next);
        let is_foreign = |at: usize| self.shard_of(args[at]) != self.own_shard();
        match spec {
            Some(spec) => {
                (job.is_mixed || args.len() > 2) && spec.arity_fits(args.len()) && spec.key_positions(&args).any(is_foreign)
            }
            None => is_script(name) && script_keys(&args).any(is_foreign),
        }
    }

    /// Run one round, which begins with the next unit of the first job.
    pub(crate) fn run_round(&mut self, jobs: &mut [Job], watch: &mut Watch) {
        let round = Round::plan(self, jobs);
        // Before any shard is locked: a prepared part must never wait, because tailers need it to go on.
        if let Some((shard, name)) = self.peers.as_mut().and_then(|peers| peers.laggard(round.written_shards()))
            && jobs[0].wait_for_tailer(shard, name)
        {
            return;
        }
        let claims_all = round.locks_all || round.units.iter().any(|&(at, ..)| jobs[at].claims_all);
        let job = &mut jobs[0];
        let shards = if claims_all {
            ShardSet::ALL
        } else {
            ShardSet::of(round.key_shards.iter().copied())
        };
        let claims = job.may_await_claim && self.reaches() && round.refusal.is_none();
        if claims && !self.claim(shards, &mut job.claim_since) {
            let stalled_by = self.stalled_by(shards);
            if stalled_by.is_some() && round.units.len() > 1 {
                // Its first unit alone may not need the stalled shards.
                job.alone_until = round.units[0].1.results.end;
                return;
            }
            return self.wait_for_claim(job, shards, stalled_by);
        }
        (job.claim_since, job.claims_all) = (0, false);
        let (start, before, is_alone) = (job.next, job.out.len(), round.units.len() == 1);
        self.run_planned(jobs, round, watch);
        if self.take_contention() && is_alone {
            jobs[0].runs_again(start, before);
        }
        if claims {
            self.end_claim();
        }
    }

    fn run_planned(&mut self, jobs: &mut [Job], mut round: Round, watch: &mut Watch) {
        let (_, unit, _) = &round.units[0];
        if round.units.len() == 1 {
            let is_lower = round.key_shards.iter().any(|&shard| shard < self.own_shard());
            if unit.is_transaction || round.refusal.is_some() || matches!(round.steps[0].way, Way::Deferred(_)) && !is_lower {
                return self.run_alone(&mut jobs[0], round, watch, Owner::commit_group);
            }
            // A script, or a command that asks step by step, opens its own group.
            let (before, job) = (jobs[0].out.len(), &mut jobs[0]);
            self.run_command(job, unit.results.end, watch);
            self.time_up_to(job, watch);
            return job.keep_order(before);
        }
        let involved = &mut jobs[..=round.units[round.units.len() - 1].0];
        let before: Vec<(usize, usize)> = involved.iter().map(|job| (job.next, job.out.len())).collect();
        let ended = self.try_round(involved, &mut round, watch, &Owner::commit_group);
        // A unit waits for room only when it runs alone.
        self.end_unit();
        if ended.is_err() {
            for (job, (next, bytes)) in involved.iter_mut().zip(before) {
                job.next = next;
                job.out.truncate(bytes);
            }
            if self.take_contention() && involved[0].may_await_claim {
                involved[0].claims_all = true;
                return;
            }
            round
                .units
                .iter()
                .for_each(|(at, unit, _)| involved[*at].alone_until = unit.results.end);
        }
    }

    /// Run a round of one unit, whose group `end` commits or prepares. If that fails, every result of the unit is the error.
    pub(crate) fn run_alone(
        &mut self,
        job: &mut Job,
        mut round: Round,
        watch: &mut Watch,
        end: impl Fn(&mut Owner) -> Result<(), Refused>,
    ) {
        let (results, before) = (round.units[0].1.results.clone(), job.out.len());
        if let Some(fail) = round.refusal {
            self.counters.errors += 1;
            return job.fail_up_to(results.end, &fail);
        }
        while let Err(fail) = self.try_round(std::slice::from_mut(job), &mut round, watch, &end) {
            job.out.truncate(before);
            job.next = results.start;
            if self.may_stem_from_deferral(&fail) {
                round.is_eager = true;
                continue;
            }
            if self.waits_instead(&fail, true) {
                return;
            }
            if fail.code != WIDER || self.own_shard() != 0 || !self.reaches() || std::mem::replace(&mut round.locks_all, true) {
                self.counters.out_of_memory += u64::from(fail.is_for_memory());
                if let [Step {
                    way: Way::Deferred(spec),
                    ..
                }] = round.steps[..]
                {
                    self.counters.errors += 1;
                    watch.latencies.record(spec, 1, round.deferred_ns, 1);
                } else if round.is_remote || self.is_asked() {
                    self.counters.errors += u64::from(fail.is_for_memory());
                }
                job.fail_up_to(results.end, &if round.is_remote { fail } else { self.explained(fail) });
                return job.keep_order(before);
            }
        }
    }

    fn try_round(
        &mut self,
        jobs: &mut [Job],
        round: &mut Round,
        watch: &mut Watch,
        end: &impl Fn(&mut Owner) -> Result<(), Refused>,
    ) -> Result<(), Fail> {
        self.open_group();
        self.begin_deferring(!round.is_eager && !round.has_function);
        round.settled = 0;
        // An earlier command of a transaction must not evict the key of a later one.
        for (job, unit, _) in &round.units {
            if unit.commands.len() > 1 && self.evicts() {
                jobs[*job].each_key(unit, |key| self.note_operand(key));
            }
        }
        if round.is_remote || round.locks_all {
            round.is_remote = true;
            round
                .key_shards
                .iter()
                .for_each(|&shard| self.hold_later(shard, round.has_function));
            let peers = self.peers();
            peers.outboxes.iter_mut().for_each(|outbox| outbox.is_due |= round.locks_all);
            peers.forecast.is_repeatable = round.units.len() > 1 && !round.has_function;
        }
        round.must_flush = round.is_remote;
        if round.units.len() > 1 {
            self.peek_for_scripts(jobs, round);
        }
        let mut ran = self.run_units(jobs, round, watch);
        // Again, because a sync may have reached another shard before that was locked.
        if ran.is_ok() && self.is_syncing() {
            ran = round
                .units
                .iter()
                .try_for_each(|(job, unit, _)| self.check_one_read(&jobs[*job], unit));
        }
        if ran.is_err() {
            self.abandon_group();
        }
        let ended = ran.and_then(|()| Ok(end(self)?));
        round.deferred_ns += watch.lap();
        if ended.is_ok() && round.is_remote {
            self.time_deferred(jobs, round, watch);
        }
        ended
    }

    fn peek_for_scripts(&mut self, jobs: &[Job], round: &Round) {
        for step in round.steps.iter().filter(|step| matches!(step.way, Way::Direct)) {
            let batch = &jobs[step.job].batch;
            let args = batch.args(step.number);
            let keys = if is_script(args[0]) { &args[script_keys(&args)] } else { &[] };
            let database = batch
                .requester(step.number)
                .and_then(Result::ok)
                .map_or(0, |requester| requester.database);
            for (&key, &shard) in keys.iter().zip(&round.key_shards[step.keys.clone()]) {
                match database {
                    _ if shard == self.own_shard() => {}
                    0 => self.peek_at(shard, key),
                    _ => self.peek_at(shard, &[&databases::prefix(database as u8), key].concat()),
                }
            }
        }
    }

    /// After an error the group must be abandoned.
    fn run_units(&mut self, jobs: &mut [Job], round: &mut Round, watch: &mut Watch) -> Result<(), Fail> {
        let (mut at, mut direct_since) = (0, None);
        for number in 0..round.units.len() {
            let (job, unit, end) = round.units[number].clone();
            if round.is_remote {
                self.peers().unit = number as u32 + 1;
            }
            watch.latencies.slow.request = jobs[job].request;
            self.note_running(jobs[job].request);
            let mut is_timed = false;
            while at < end {
                let step = &round.steps[at];
                at += 1;
                match step.way {
                    Way::Multi => {}
                    Way::Deferred(spec) if round.is_remote => {
                        self.time_up_to(&jobs[job], watch);
                        let (args, shards) = (jobs[job].batch.args(step.number), &round.key_shards[step.keys.clone()]);
                        self.forget_forecast(spec, &args);
                        self.peers().defer(spec, &args, shards);
                        drop(args);
                        round.must_flush = true;
                        if at < end && self.peers().outboxes[shards[0] as usize].is_full() {
                            self.settle(jobs, round, at, watch)?;
                        }
                    }
                    way => {
                        self.settle(jobs, round, at - 1, watch)?;
                        round.settled = at;
                        is_timed = round.units.len() > 1;
                        if is_timed {
                            direct_since.get_or_insert_with(Instant::now);
                        }
                        let before = jobs[job].out.len();
                        let goes_on = self.run_direct(&mut jobs[job], &unit, matches!(way, Way::Check), watch)?;
                        // Alone, the unit has more room. Writes of single values do not check theirs.
                        let lacks_room = is_timed && ReplyRoom::has_refused(jobs[job].out.get(before..).unwrap_or_default());
                        if lacks_room || jobs[job].reply_room().is_none() {
                            return Err(Refused::ReplyTooLarge.into());
                        }
                        if !goes_on {
                            (at, round.settled) = (end, end);
                            round.steps[..end]
                                .iter_mut()
                                .rev()
                                .take(unit.commands.len())
                                .for_each(|step| step.way = Way::Direct);
                        }
                    }
                }
            }
            self.time_up_to(&jobs[job], watch);
            if is_timed && direct_since.is_some_and(|since| since.elapsed() > ROUND_TIME) {
                break;
            }
        }
        if round.is_remote {
            self.peers().commands = at as u64;
            self.prepare_with_flush();
            round.must_flush = true;
        }
        self.settle(jobs, round, at, watch)
    }

    /// Run a command that is not deferred. False if it is a check that has failed: then its unit is answered.
    fn run_direct(&mut self, job: &mut Job, unit: &Unit, is_check: bool, watch: &mut Watch) -> Result<bool, Fail> {
        if self.peers.as_mut().is_some_and(|peers| peers.enters_own()) {
            self.next_unit();
        }
        if unit.is_transaction {
            self.note_transaction();
        }
        let before = job.out.len();
        let mut checked = Ok(());
        if is_check {
            (unit.results.start..unit.commands.start).for_each(|_| job.out.ok());
            let args = job.batch.args(unit.commands.start);
            checked = resolve(&args).and_then(|spec| self.carry_out(spec, &args, &mut job.out));
            self.unpin();
        } else {
            self.run_command(job, unit.commands.end, watch);
        }
        let refused = self.peers.as_ref().and_then(|peers| peers.failed);
        // A script abandons the group at its time limit. A lone command that fails after a write must leave nothing, unless it is a script.
        let is_half = || !unit.is_transaction && self.has_written() && !is_script(job.batch.arg(unit.commands.start, 0));
        // A pattern of SORT has led to another replica set. A script can return any code.
        let is_foreign = |code: &str| code == WRONG_SET && !is_script(job.batch.arg(job.next - 1, 0));
        if refused.is_some()
            || !self.in_group()
            || error_code(&job.out[before..]).is_some_and(|code| is_half() || is_foreign(code))
        {
            self.time_up_to(job, watch);
            return Err(refused.map_or_else(|| failure_in(&job.out[before..]), Fail::from));
        }
        self.counters.errors += u64::from(checked.is_err());
        match checked {
            Ok(()) if is_check => job.next = unit.commands.start + 1,
            Ok(()) => {}
            // A prepared part must not stay open.
            Err(fail) if self.is_asked() => return Err(fail),
            Err(fail) => {
                job.out.truncate(before);
                job.fail_up_to(unit.results.end, &fail);
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Lock the round's shards, and give the steps before `end` their results.
    fn settle(&mut self, jobs: &mut [Job], round: &mut Round, end: usize, watch: &mut Watch) -> Result<(), Fail> {
        let steps = &mut round.steps[std::mem::replace(&mut round.settled, end)..end];
        if std::mem::take(&mut round.must_flush) {
            // A round of several jobs that fails runs unit by unit, each with its own room.
            let room = jobs[0].reply_room().unwrap_or(ReplyRoom(0));
            self.for_reply(room, |owner| owner.flush_outboxes(0))?;
            self.take_peeked();
            round.deferred_ns += watch.lap();
        }
        for step in steps {
            let job = &mut jobs[step.job];
            job.next = step.number + 1;
            let Way::Deferred(spec) = step.way else {
                job.out.ok();
                continue;
            };
            let merged = self.peers().merge(spec, &round.key_shards[step.keys.clone()], &mut job.out);
            step.has_failed = merged.is_err();
            match merged {
                Ok(()) if job.reply_room().is_none() => return Err(Refused::ReplyTooLarge.into()),
                Ok(()) => {}
                Err(failed) if failed.is_partial || step.in_transaction && failed.fail.is_for_memory() => return Err(failed.fail),
                Err(failed) if self.waits_instead(&failed.fail, true) => return Err(failed.fail),
                Err(failed) => {
                    if failed.fail.is_for_memory() {
                        self.count_refusal(&failed.fail);
                    }
                    job.out.fail(&failed.fail);
                }
            }
        }
        Ok(())
    }

    /// The deferred commands share their time evenly.
    fn time_deferred(&mut self, jobs: &[Job], round: &Round, watch: &mut Watch) {
        let deferred = round.steps[..round.settled].iter().filter_map(|step| match step.way {
            Way::Deferred(spec) => Some((spec, step)),
            _ => None,
        });
        let ns = round.deferred_ns / deferred.clone().count().max(1) as u64;
        for (spec, step) in deferred {
            let job = &jobs[step.job];
            watch.latencies.slow.request = job.request;
            self.counters.slow += watch.record(spec, ns, step.has_failed, step.number, &job.batch);
        }
    }
}
