//! Jobs that stop before a unit which lacks memory (`owner/budget/shortage.rs`), or which would outrun a tailer of the write
//! log (`shm/src/log/pacing.rs`). They go on when there is room.

use super::batch::{Job, Unit, FLAG_READ_ONLY};
use super::latencies::Latencies;
use crate::owner::budget::clearance::{Clearance, Progress};
use crate::owner::budget::shortage::{MayWait, LARGE_WRITE_BYTES};
use crate::owner::lease_table::Caller;
use crate::owner::Owner;
use crate::scripting::Entry;
use protocol::decode::Unfit;
use protocol::keys::script_keys;
use protocol::{table, Fail};
use shm::databases;
use std::collections::BTreeMap;
use std::time::Duration;

/// What a unit waits for if that is not memory.
pub enum Obstacle {
    /// A tailer of a shard's log lags.
    Tailer { shard: u16, name: String },
    /// Another coordinator has claimed its shards (`cross/claiming.rs`).
    Claim { stalled_by: Option<u16> },
}

/// What a job's next unit waits for.
#[derive(Default)]
pub struct Lack {
    /// As in a `Shortage` of this shard; both 0 without one.
    pub needed_bytes: u64,
    pub wanted_bytes: u64,
    /// Otherwise one of these shards has refused.
    pub shards: Vec<u16>,
    pub is_large: bool,
    /// The keys that it declares, by shard.
    pub keys: BTreeMap<u16, Vec<Vec<u8>>>,
    clearance: Option<Clearance>,
    /// Instead of all that.
    pub obstacle: Option<Obstacle>,
}

pub struct Suspended {
    pub(crate) job: Job<'static>,
    /// Other shards that it has written in.
    pub rests: Vec<u16>,
}

pub enum Outcome {
    Reply(Vec<u8>),
    Suspended(Box<Suspended>),
}

impl Job<'_> {
    /// Let its units wait, if the worker takes suspended jobs.
    #[inline]
    pub fn allow_waits(&mut self, owner: &Owner) {
        if let Some(can_borrow) = owner.can_borrow() {
            (self.defers_from, self.borrows_from) = (0, if can_borrow { 0 } else { usize::MAX });
            (self.may_be_paced, self.may_await_claim) = (true, true);
        }
    }

    /// Suspend it until a tailer has advanced. False if it cannot wait for that.
    #[cold]
    pub(crate) fn wait_for_tailer(&mut self, shard: u16, name: String) -> bool {
        // A resumed LEASE could no longer wait for its lease.
        let waits = self.may_be_paced && self.flags & FLAG_READ_ONLY == 0 && !self.may_wait();
        if waits {
            self.claim_since = 0;
            self.lack = Some(Box::new(Lack {
                obstacle: Some(Obstacle::Tailer { shard, name }),
                ..Lack::default()
            }));
        }
        waits
    }

    #[cold]
    pub(crate) fn may_write(&self, unit: &Unit) -> bool {
        unit.commands
            .clone()
            .map(|number| self.batch.arg(number, 0))
            .any(|name| match table::find(name) {
                Some(spec) => spec.flags & table::WRITE != 0,
                None => Entry::of(name).is_some_and(Entry::runs_script),
            })
    }

    #[inline]
    pub(crate) fn may_wait_for_room(&self) -> MayWait {
        MayWait {
            to_evict: self.next >= self.defers_from,
            to_borrow: self.next >= self.borrows_from,
            is_large: self.batch.bytes() as u64 >= LARGE_WRITE_BYTES && self.is_next_unit_large(),
        }
    }

    /// Visit the keys that the commands of a unit declare.
    pub(crate) fn each_key(&self, unit: &Unit, mut visit: impl FnMut(&[u8])) {
        for number in unit.commands.clone() {
            let args = self.batch.args(number);
            match table::find(args[0]) {
                Some(spec) if spec.arity_fits(args.len()) => spec.key_positions(&args).for_each(|at| visit(args[at])),
                None if Entry::of(args[0]).is_some_and(Entry::runs_script) => {
                    let database = self
                        .batch
                        .requester(number)
                        .and_then(Result::ok)
                        .map_or(0, |requester| requester.database);
                    args[script_keys(&args)]
                        .iter()
                        .for_each(|key| databases::with_key(database as u8, key, &mut visit));
                }
                _ => {}
            }
        }
    }

    #[inline(never)]
    fn is_next_unit_large(&self) -> bool {
        let commands = self.unit_at(self.next).commands;
        commands.map(|number| self.batch.command_bytes(number)).sum::<usize>() as u64 >= LARGE_WRITE_BYTES
    }
}

impl Suspended {
    /// A job without a `Lack` only waits behind another one.
    pub fn new(mut job: Job<'static>, rests: Vec<u16>) -> Box<Suspended> {
        job.lack.get_or_insert_default();
        Box::new(Suspended { job, rests })
    }

    pub fn lack(&self) -> &Lack {
        self.job.lack.as_ref().expect("a suspended job has one")
    }

    /// How many commands have their results.
    pub fn position(&self) -> usize {
        self.job.next
    }

    pub fn bytes(&self) -> usize {
        self.job.batch.bytes() + self.job.out.len()
    }

    /// Evict for the next unit, for about `budget`.
    pub fn clear(&mut self, owner: &mut Owner, budget: Duration) -> Progress {
        let clearance = self.job.lack.as_mut().and_then(|lack| lack.clearance.as_mut());
        clearance.map_or(Progress::Done, |clearance| owner.clear(clearance, budget))
    }

    /// Go on; the reply, or None if a unit has to wait. The flags say what the first unit may wait for again.
    pub fn resume(&mut self, owner: &mut Owner, latencies: &mut Latencies, to_evict: bool, to_borrow: bool) -> Option<Vec<u8>> {
        let job = &mut self.job;
        job.lack = None;
        job.defers_from = job.defers_from.max(job.next + usize::from(!to_evict));
        job.borrows_from = job.borrows_from.max(job.next + usize::from(!to_borrow));
        owner.resume(std::slice::from_mut(job), latencies);
        self.rests.append(&mut owner.take_rests());
        self.job.is_done().then(|| self.reply())
    }

    /// The reply, in which the remaining commands have this error.
    pub fn abandon(&mut self, owner: &mut Owner, fail: &Fail) -> Vec<u8> {
        self.job.fail_up_to(self.job.batch.count(), fail);
        owner.count_batch(&self.job);
        self.reply()
    }

    fn reply(&mut self) -> Vec<u8> {
        self.rests.sort_unstable();
        self.rests.dedup();
        self.job.lack.get_or_insert_default();
        std::mem::take(&mut self.job.out)
    }
}

impl Owner {
    /// As `execute`, for a caller that may hold leases by its line, and wait.
    pub fn execute_for(
        &mut self,
        caller: Caller,
        payload: &[u8],
        flags: u32,
        latencies: &mut Latencies,
    ) -> Result<Outcome, Unfit> {
        self.execute_noting(caller, payload, flags, latencies, |_| {})
    }

    /// The same. `note` sees the job after it has run.
    pub(crate) fn execute_noting(
        &mut self,
        caller: Caller,
        payload: &[u8],
        flags: u32,
        latencies: &mut Latencies,
        note: impl FnOnce(&Job),
    ) -> Result<Outcome, Unfit> {
        let mut job = Job::new(payload, flags)?;
        (job.caller, job.may_await_claim) = (caller, self.can_borrow().is_some());
        if !job.has_function_command() {
            job.allow_waits(self);
        }
        self.run_job(&mut job, latencies)?;
        note(&job);
        Ok(match job.is_done() {
            true => Outcome::Reply(job.out),
            false => Outcome::Suspended(Suspended::new(job.into_owned(), self.take_rests())),
        })
    }

    /// The unit at `start` has met a refusal. If it is to wait, take its results back, which begin at `out_bytes`, and return true.
    #[cold]
    pub(crate) fn suspends(&mut self, job: &mut Job, start: usize, out_bytes: usize) -> bool {
        let (must_wait, shortage) = self.end_unit();
        if !must_wait {
            return false;
        }
        job.next = start;
        job.out.truncate(out_bytes);
        job.alone_until = job.alone_until.max(job.unit_at(start).results.end);
        let mut lack = Lack {
            is_large: job.may_wait_for_room().is_large,
            keys: self.keys_by_shard(job),
            ..Lack::default()
        };
        match shortage.map(|shortage| self.for_whole_unit(shortage)) {
            Some(shortage) => {
                (lack.needed_bytes, lack.wanted_bytes) = (shortage.needed_bytes, shortage.wanted_bytes);
                lack.is_large |= shortage.is_large;
                lack.clearance = (shortage.needed_bytes == 0).then(|| self.begin_clearance(shortage));
            }
            None => {
                lack.shards = lack.keys.keys().copied().filter(|&shard| shard != self.own_shard()).collect();
                // A script may write keys that it has not declared.
                lack.shards
                    .extend(self.shards_without_pages().filter(|shard| !lack.keys.contains_key(shard)));
            }
        }
        job.lack = Some(Box::new(lack));
        true
    }

    /// The keys that the job's next unit declares, by shard.
    fn keys_by_shard(&self, job: &Job) -> BTreeMap<u16, Vec<Vec<u8>>> {
        let mut shards = BTreeMap::<u16, Vec<Vec<u8>>>::new();
        job.each_key(&job.unit_at(job.next), |key| {
            shards.entry(self.shard_of(key)).or_default().push(key.to_vec())
        });
        shards
    }
}
