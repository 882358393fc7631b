//! Which units make a round, and which of their commands are deferred.

use super::{is_script, Round, Step, Way};
use crate::commands::batch::{is_check, Job, Unit, FLAG_READ_ONLY};
use crate::commands::leases::changes_leases;
use crate::cross::split::{is_one_shard, is_separable};
use crate::owner::budget::shortage::LARGE_WRITE_BYTES;
use crate::owner::Owner;
use crate::scripting::Entry;
use protocol::keys::script_keys;
use protocol::table::{Command, Spec, ALL_SHARDS, WRITE};
use protocol::{resolve, table, Args, Fail, Refused};

/// A round takes no further unit once a shard has so many written keys: readers wait on the 512 intent bits.
const ROUND_KEYS_MAX: usize = 256;
/// The same for the number of commands, and for the estimated size of the records.
const ROUND_COMMANDS_MAX: usize = 1024;
const ROUND_BYTES_MAX: usize = 256 << 10;
const RECORD_BYTES: usize = 64;

/// What one unit adds to a round.
#[derive(Default)]
struct Needs {
    bytes: usize,
    /// It has effects that an abort would not undo, is much slower in a group, or is about to be refused.
    runs_alone: bool,
}

/// Check the keys that the commands of a unit declare.
#[inline(never)]
fn check_unit(owner: &Owner, job: &Job, unit: &Unit) -> Result<(), Fail> {
    unit.commands.clone().try_for_each(|number| {
        let args = job.batch.args(number);
        match table::find(args[0]) {
            Some(spec) if spec.arity_fits(args.len()) => owner.check_command(spec, &args),
            None if is_script(args[0]) => owner.check_served(args[script_keys(&args)].iter().copied()),
            _ => Ok(()),
        }
    })
}

/// Refuse a transaction or MSET whose data exceed all memory. Its parts may fit one by one, and would evict in vain.
#[cold]
fn check_size(owner: &Owner, job: &Job, unit: &Unit) -> Result<(), Fail> {
    let stores = |&number: &usize| {
        let args = job.batch.args(number);
        let has_parts =
            |spec: &Spec| unit.is_transaction || matches!(spec.command, Command::Mset | Command::Msetnx | Command::Msetex);
        resolve(&args).is_ok_and(|spec| has_parts(spec) && spec.denies_oom(&args))
    };
    let bytes: usize = unit
        .commands
        .clone()
        .filter(stores)
        .map(|number| job.batch.command_bytes(number))
        .sum();
    match bytes as u64 > owner.instance_bytes().max(LARGE_WRITE_BYTES) && owner.evicts() {
        true => Err(Refused::LargerThanMemory.into()),
        false => Ok(()),
    }
}

impl Round {
    /// Add the steps of a unit. `written`: by shard, the keys that the round writes.
    fn add(&mut self, owner: &Owner, at: usize, job: &Job, unit: Unit, written: &mut [usize]) -> Needs {
        let (mut needs, own, reaches) = (Needs::default(), owner.own_shard(), owner.reaches());
        let is_large = job.batch.bytes() as u64 > LARGE_WRITE_BYTES && job.batch.bytes() as u64 > owner.instance_bytes();
        let served = if owner.is_sharded() {
            check_unit(owner, job, &unit)
        } else {
            Ok(())
        };
        let served = served.and_then(|()| {
            if owner.is_syncing() {
                owner.check_one_read(job, &unit)
            } else {
                Ok(())
            }
        });
        if let Err(fail) = served.and_then(|()| if is_large { check_size(owner, job, &unit) } else { Ok(()) }) {
            // Behind other units it ends the round, and begins the next one.
            self.refusal = self.units.is_empty().then_some(fail);
            self.units.push((at, unit, self.steps.len()));
            needs.runs_alone = true;
            return needs;
        }
        let has_check = unit.is_transaction && !unit.commands.is_empty() && is_check(&[job.batch.arg(unit.commands.start, 0)]);
        for number in if has_check {
            unit.commands.clone()
        } else {
            unit.results.clone()
        } {
            let first_key = self.key_shards.len();
            let mut way = Way::Direct;
            if number < unit.commands.start {
                way = Way::Multi;
            } else if reaches {
                let args = job.batch.args(number);
                let (spec, writes) = self.add_keys(owner, &args, unit.is_transaction, &mut needs);
                let shards = &self.key_shards[first_key..];
                self.is_remote |= shards.iter().any(|&shard| shard != own);
                self.writes |= writes;
                needs.runs_alone |= !owner.may_lock(shards);
                if writes && !written.is_empty() {
                    shards.iter().for_each(|&shard| written[shard as usize] += 1);
                }
                needs.bytes += RECORD_BYTES * shards.len() + args.iter().map(|arg| arg.len()).sum::<usize>();
                // `run_command` words the refusals.
                let is_refused =
                    writes && (job.flags & FLAG_READ_ONLY != 0 || owner.is_replica()) || job.batch.requester(number).is_some();
                let may_defer = |spec: &&Spec| {
                    !shards.is_empty() && spec.named.is_none() && (is_one_shard(shards) || is_separable(spec, &args))
                };
                way = spec
                    .filter(may_defer)
                    .filter(|_| !is_refused)
                    .map_or(Way::Direct, Way::Deferred);
            }
            if has_check && number == unit.commands.start {
                way = Way::Check;
            }
            let keys = first_key..self.key_shards.len();
            self.steps.push(Step {
                job: at,
                number,
                way,
                keys,
                in_transaction: unit.is_transaction,
                has_failed: false,
            });
        }
        self.is_eager |= needs.runs_alone && self.units.is_empty();
        self.units.push((at, unit, self.steps.len()));
        needs
    }

    /// Note the shards of a command's keys. Returns its row, if the engine's table has one, and whether it may write.
    fn add_keys(&mut self, owner: &Owner, args: &Args, in_transaction: bool, needs: &mut Needs) -> (Option<&'static Spec>, bool) {
        use Command::*;
        if let Some(entry) = Entry::of(args[0]).filter(|entry| entry.runs_script()) {
            self.has_function |= entry.is_function();
            self.key_shards
                .extend(args[script_keys(args)].iter().map(|key| owner.shard_of(key)));
            return (None, true);
        }
        let Ok(spec) = resolve(args) else {
            needs.runs_alone = true;
            return (None, false);
        };
        self.key_shards
            .extend(spec.key_positions(args).map(|at| owner.shard_of(args[at])));
        if spec.flags & ALL_SHARDS != 0 || spec.named.is_some_and(|named| named.are_in(args)) {
            // Outside of transactions, such a command locks what it needs by itself.
            needs.runs_alone = true;
            self.locks_all |= in_transaction;
            self.is_remote |= in_transaction && owner.has_other_shards();
        }
        needs.runs_alone |= changes_leases(spec) || matches!(spec.command, Append | Setrange | Setbit | Bitfield);
        (Some(spec), spec.flags & WRITE != 0)
    }

    /// A round of one unit.
    pub fn of(owner: &Owner, job: &Job, unit: Unit) -> Round {
        let mut round = Round::default();
        round.add(owner, 0, job, unit, &mut []);
        round
    }

    /// A round of the next units of these jobs.
    pub(super) fn plan(owner: &Owner, jobs: &[Job]) -> Round {
        let (mut round, mut bytes) = (Round::default(), 0);
        let mut written = vec![0; owner.shard().1 as usize];
        let bytes_max = ROUND_BYTES_MAX.min(owner.group_bytes_max() as usize / 2);
        for (at, job) in jobs.iter().enumerate() {
            let mut next = job.next;
            while next < job.batch.count() {
                let unit = job.unit_at(next);
                next = unit.results.end;
                let before = (round.steps.len(), round.key_shards.len(), round.locks_all, round.is_remote);
                let needs = round.add(owner, at, job, unit, &mut written);
                bytes += needs.bytes;
                let is_full = bytes > bytes_max
                    || round.steps.len() > ROUND_COMMANDS_MAX
                    || written.iter().any(|&keys| keys > ROUND_KEYS_MAX);
                if needs.runs_alone || is_full || next <= job.alone_until {
                    if round.units.len() > 1 {
                        round.units.pop();
                        round.steps.truncate(before.0);
                        round.key_shards.truncate(before.1);
                        (round.locks_all, round.is_remote) = (before.2, before.3);
                    }
                    return round;
                }
            }
        }
        round
    }

    /// The shards whose logs it may fill, as far as its units declare their keys.
    pub(super) fn written_shards(&self) -> &[u16] {
        if self.writes {
            &self.key_shards
        } else {
            &[]
        }
    }

    pub fn is_remote(&self) -> bool {
        self.is_remote
    }
}
