//! `Owner`: the one writer of a shard.

use super::workers::PyWorkers;
use crate::calls::{calls_dict, told};
use crate::convert::{borrow_fd, served_slots, slot_bitmap, to_bytes, PySink};
use crate::errors::{self, EngineError};
use protocol::decode::Unfit;
use protocol::resolve;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyList, PyTuple};
use shm::layout::policy::Policy;
use shm::layout::SLOT_COUNT;
use shm::log::mark::Mark;
use shm::parts::CollectionId;
use shm::slots::SlotSet;
use std::time::Duration;
use worker::commands::latencies::Latencies;
use worker::commands::slow::{shortened, MAX_ENTRIES};
use worker::commands::spikes::{Spikes, EVENTS};
use worker::commands::suspended::Outcome;
use worker::cross::{Answer, Peers};
use worker::owner::budget::limit::Goal;
use worker::owner::lease_table::Caller;
use worker::owner::{Options, Owner, Seen};

const DEFAULT_LOG_BYTES: u64 = 16 << 20;

#[pyclass(name = "Owner", module = "shmcache._engine")]
pub struct PyOwner {
    owner: Option<Owner>,
    latencies: Latencies,
}

fn policy(name: &str) -> PyResult<Policy> {
    Policy::from_name(name).ok_or_else(|| {
        let known = Policy::ALL.map(|(name, _)| name).join(", ");
        EngineError::new_err(format!("unknown eviction policy {name:?}; the policies are {known}"))
    })
}

pub(crate) fn damaged(what: String) -> PyErr {
    EngineError::new_err(format!("the region is inconsistent: {what}"))
}

fn slot_set(bitmap: &[u8]) -> PyResult<SlotSet> {
    slot_bitmap(bitmap).map(SlotSet::of)
}

/// Slots that a walk concerns: none given, all.
fn scope(slots: Option<&[u8]>) -> PyResult<&[u8]> {
    slots.map_or(Ok(&[]), |bitmap| Ok(slot_bitmap(bitmap)?))
}

impl PyOwner {
    fn get(&mut self) -> PyResult<&mut Owner> {
        self.owner
            .as_mut()
            .ok_or_else(|| EngineError::new_err("this owner is closed"))
    }

    /// The latencies, with the commands of all committed scripts.
    fn recorded(&mut self) -> &Latencies {
        if let Some(owner) = &mut self.owner {
            owner.record_script_calls(&mut self.latencies);
        }
        &self.latencies
    }

    /// The owner, and where its latencies are noted.
    pub fn parts(&mut self) -> PyResult<(&mut Owner, &mut Latencies)> {
        match &mut self.owner {
            Some(owner) => {
                owner.record_script_calls(&mut self.latencies);
                Ok((owner, &mut self.latencies))
            }
            None => Err(EngineError::new_err("this owner is closed")),
        }
    }

    /// The owner, that knows all its figures.
    fn counted(&mut self) -> PyResult<&mut Owner> {
        let (owner, latencies) = self.parts()?;
        owner.counters.families = latencies.counts();
        Ok(owner)
    }

    fn wrap(owner: Owner) -> PyOwner {
        let mut latencies = Latencies::after(owner.counters.families);
        let (threshold_us, entries) = owner.slow();
        latencies.slow.configure(threshold_us, entries);
        latencies.spikes.threshold_ms = owner.spike_ms();
        PyOwner {
            latencies,
            owner: Some(owner),
        }
    }
}

type SlowEntry<'py> = (u64, u64, u64, usize, Vec<Bound<'py, PyBytes>>);

/// A command's words; what is none (for whom a script runs) is left out.
fn words(args: &Bound<PyList>) -> Vec<Vec<u8>> {
    args.iter().filter_map(|arg| to_bytes(&arg).ok()).collect()
}

fn slices(words: &[Vec<u8>]) -> Vec<&[u8]> {
    words.iter().map(Vec::as_slice).collect()
}

#[pyfunction]
fn slow_words<'py>(py: Python<'py>, args: &Bound<'py, PyList>) -> Vec<Bound<'py, PyBytes>> {
    let cut = shortened(&slices(&words(args)));
    cut.iter().map(|word| PyBytes::new(py, word)).collect()
}

fn may_prepare(owner: &Owner, token: u64) -> PyResult<()> {
    match (token, owner.prepared()) {
        (0, _) => Err(EngineError::new_err("a token is not 0")),
        (_, 0) => Ok(()),
        _ => Err(EngineError::new_err("a group is prepared already")),
    }
}

#[pymethods]
impl PyOwner {
    #[staticmethod]
    #[pyo3(signature = (data_fd, hints_fd, log_fd, *, memory_bytes, shard = 0, shards = 1, is_spread = false, log_bytes = DEFAULT_LOG_BYTES, policy = "noeviction", capacity_bytes = None, short_headers = true))]
    #[allow(clippy::too_many_arguments)]
    fn create(
        data_fd: i32,
        hints_fd: i32,
        log_fd: i32,
        memory_bytes: u64,
        shard: u64,
        shards: u64,
        is_spread: bool,
        log_bytes: u64,
        policy: &str,
        capacity_bytes: Option<u64>,
        short_headers: bool,
    ) -> PyResult<PyOwner> {
        let policy = self::policy(policy)?;
        let capacity_bytes = capacity_bytes.unwrap_or(crate::regions::default_capacity_bytes(memory_bytes));
        let options = Options {
            memory_bytes,
            capacity_bytes,
            log_bytes,
            shard,
            shards,
            is_spread,
            policy,
        };
        let mut owner =
            Owner::create(borrow_fd(&data_fd)?, borrow_fd(&hints_fd)?, borrow_fd(&log_fd)?, &options).map_err(errors::own)?;
        if short_headers {
            owner.use_short_headers();
        }
        Ok(PyOwner::wrap(owner))
    }

    #[staticmethod]
    #[pyo3(signature = (data_fd, hints_fd, log_fd, commit_prepared = false))]
    fn attach(py: Python, data_fd: i32, hints_fd: i32, log_fd: i32, commit_prepared: bool) -> PyResult<PyOwner> {
        let (data, hints, log) = (borrow_fd(&data_fd)?, borrow_fd(&hints_fd)?, borrow_fd(&log_fd)?);
        // Attaching checks what it costs little to check. What damage still trips over is found by an assertion: nothing that outlives the
        // panic was changed but the region, and that is refused.
        // Other threads run meanwhile, because a start converts several old regions at once.
        let owner = py
            .detach(|| std::panic::catch_unwind(|| Owner::attach_deciding(data, hints, log, commit_prepared)))
            .map_err(|_| EngineError::new_err("the region is corrupt: attaching to it failed"))?
            .map_err(errors::own)?;
        Ok(PyOwner::wrap(owner))
    }

    #[getter]
    fn recovery<'py>(&mut self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        let recovery = self.get()?.recovery.clone();
        let dict = PyDict::new(py);
        dict.set_item("created", recovery.created)?;
        dict.set_item("clean", recovery.clean)?;
        dict.set_item("keys", recovery.keys)?;
        dict.set_item("repaired_buckets", recovery.repaired_buckets)?;
        dict.set_item("redone_records", recovery.redone_records)?;
        dict.set_item("duration_us", recovery.duration_us)?;
        Ok(dict)
    }

    #[getter]
    fn has_databases(&mut self) -> PyResult<bool> {
        Ok(self.get()?.has_databases())
    }

    #[getter]
    fn generation(&mut self) -> PyResult<u64> {
        Ok(self.get()?.generation())
    }

    #[pyo3(signature = (payload, flags = 0))]
    fn execute<'py>(&mut self, py: Python<'py>, payload: &[u8], flags: u32) -> PyResult<Bound<'py, PyBytes>> {
        let (owner, latencies) = self.parts()?;
        let reply = owner
            .execute(payload, flags, latencies)
            .map_err(|unfit| errors::unfit(py, unfit))?;
        Ok(PyBytes::new(py, &reply))
    }

    fn execute_for<'py>(
        &mut self,
        py: Python<'py>,
        payload: &[u8],
        flags: u32,
        line: u64,
        ticket: u64,
    ) -> PyResult<Bound<'py, PyAny>> {
        let (owner, latencies) = self.parts()?;
        match owner.execute_for(Caller { line, ticket, ..Caller::default() }, payload, flags, latencies) {
            Ok(Outcome::Reply(reply)) => Ok(PyBytes::new(py, &reply).into_any()),
            Ok(Outcome::Suspended(_)) => Err(EngineError::new_err("the batch has to wait for room")),
            Err(Unfit::Parked(former)) => Ok(former.into_pyobject(py)?.into_any()),
            Err(unfit) => Err(errors::unfit(py, unfit)),
        }
    }

    fn next_waiter(&mut self) -> PyResult<Option<u64>> {
        Ok(self.get()?.leases.next_due())
    }

    fn end_wait(&mut self, ticket: u64) -> PyResult<()> {
        self.get().map(|owner| owner.leases.end_wait(ticket))
    }

    fn end_line(&mut self, line: u64) -> PyResult<()> {
        self.get().map(|owner| owner.leases.end_line(line))
    }

    fn fix_time(&mut self, unix_us: u64) -> PyResult<()> {
        self.get().map(|owner| _ = owner.fix_time(unix_us))
    }

    fn advance_leases(&mut self, ms: u32) -> PyResult<()> {
        self.get().map(|owner| owner.leases.ahead_us += u64::from(ms) * 1000)
    }

    #[getter]
    fn leases(&mut self) -> PyResult<usize> {
        let leases = &mut self.get()?.leases;
        leases.expire();
        Ok(leases.count())
    }

    #[pyo3(signature = (*args))]
    fn command<'py>(&mut self, py: Python<'py>, args: &Bound<'py, PyTuple>) -> PyResult<Bound<'py, PyAny>> {
        let (owner, latencies) = self.parts()?;
        let copies = args.iter().map(|arg| to_bytes(&arg)).collect::<PyResult<Vec<_>>>()?;
        let args: Vec<&[u8]> = copies.iter().map(Vec::as_slice).collect();
        // In a transaction and in a script time stands still.
        if !owner.in_group() {
            owner.set_time();
            owner.refresh_served();
        }
        let spec = resolve(&args).map_err(|fail| errors::fail(py, fail))?;
        // The reply is encoded first: a second kind of sink would compile all commands a second time.
        let (mut reply, mut sink) = (Vec::new(), PySink::new(py, false));
        latencies.run(owner, spec, &args, &mut reply);
        owner.counters.commands += 1;
        owner.publish_gauges();
        Answer::of(&reply).map_err(|malformed| errors::fail(py, malformed.into()))?.write(&mut sink);
        sink.finish()
    }

    #[pyo3(signature = (is_part = false))]
    fn begin_group(&mut self, is_part: bool) -> PyResult<()> {
        let owner = self.get()?;
        if owner.in_group() {
            return Err(EngineError::new_err("a group is open already"));
        }
        owner.open_group();
        owner.set_asked(is_part);
        Ok(())
    }

    #[pyo3(signature = (payload, token, decider, flags = 0))]
    fn prepare<'py>(
        &mut self,
        py: Python<'py>,
        payload: &[u8],
        token: u64,
        decider: u64,
        flags: u32,
    ) -> PyResult<Bound<'py, PyBytes>> {
        let (owner, latencies) = self.parts()?;
        may_prepare(owner, token)?;
        if owner.in_group() {
            return Err(EngineError::new_err("a group is open already"));
        }
        let reply = owner
            .prepare(payload, flags, token, decider, latencies)
            .map_err(|unfit| errors::unfit(py, unfit))?;
        Ok(PyBytes::new(py, &reply))
    }

    #[pyo3(signature = (token, decider, moment = 0, shards = Vec::new()))]
    fn prepare_group(&mut self, py: Python<'_>, token: u64, decider: u64, moment: u64, shards: Vec<u16>) -> PyResult<()> {
        let owner = self.get()?;
        may_prepare(owner, token)?;
        if !owner.in_group() {
            return Err(EngineError::new_err("no group is open"));
        }
        let mark = (moment != 0).then(|| Mark::new(moment, owner.node(), &shards));
        owner
            .prepare_group(token, decider, mark)
            .map_err(|refused| errors::fail(py, refused.into()))
    }

    #[getter]
    fn prepared(&mut self) -> PyResult<u64> {
        Ok(self.get()?.prepared())
    }

    #[pyo3(signature = (shards = Vec::new()))]
    fn commit_prepared(&mut self, shards: Vec<u64>) -> PyResult<()> {
        let owner = self.get()?;
        owner.commit_prepared(&shards);
        owner.publish_gauges();
        Ok(())
    }

    fn abandon_prepared(&mut self) -> PyResult<()> {
        let owner = self.get()?;
        owner.abandon_prepared();
        owner.publish_gauges();
        Ok(())
    }

    #[pyo3(signature = (budget_us = 1000))]
    fn tick(&mut self, budget_us: u64) -> PyResult<bool> {
        self.get()?.leases.expire();
        self.counted()?.tick(Duration::from_micros(budget_us)).map_err(damaged)
    }

    #[pyo3(signature = (**options))]
    fn configure(&mut self, options: Option<&Bound<PyDict>>) -> PyResult<()> {
        let (owner, latencies) = self.parts()?;
        let Some(options) = options else { return Ok(()) };
        let mut sampling = [None; 3];
        let mut slow = owner.slow();
        for (name, value) in options {
            let name: String = name.extract()?;
            match name.as_str() {
                "memory_bytes" => owner.set_memory(value.extract()?).map_err(EngineError::new_err)?,
                "policy" => owner.set_policy(policy(&value.extract::<String>()?)?),
                "samples" => sampling[0] = Some(value.extract()?),
                "lfu_log_factor" => sampling[1] = Some(value.extract()?),
                "lfu_decay_ms" => sampling[2] = Some(value.extract()?),
                "spike_ms" => {
                    latencies.spikes.threshold_ms = value.extract()?;
                    owner.set_spike_ms(latencies.spikes.threshold_ms);
                }
                "slow_us" => slow.0 = value.extract()?,
                "slow_entries" => slow.1 = value.extract::<usize>()?.min(MAX_ENTRIES),
                "epoch" => owner.set_epoch(value.extract()?),
                "tombstone_life_ms" => owner.set_tombstone_life(value.extract()?).map_err(EngineError::new_err)?,
                "replica" => owner.set_replica(value.extract()?),
                "node" => owner.set_node(value.extract()?).map_err(EngineError::new_err)?,
                _ => match owner.compact_limits.by_option(&name) {
                    Some((limit, most)) => {
                        let wanted: usize = value.extract()?;
                        if wanted > most {
                            return Err(EngineError::new_err(format!("{name} must be at most {most}")));
                        }
                        *limit = wanted;
                    }
                    None => return Err(EngineError::new_err(format!("no option {name:?}"))),
                },
            }
        }
        if slow != owner.slow() {
            owner.set_slow(slow.0, slow.1);
            latencies.slow.configure(slow.0, slow.1);
        }
        owner
            .set_sampling(sampling[0], sampling[1], sampling[2])
            .map_err(EngineError::new_err)
    }

    #[getter]
    fn memory(&mut self) -> PyResult<(u64, u64, u64)> {
        let owner = self.get()?;
        Ok((owner.used_bytes(), owner.memory_bytes(), owner.share_bytes()))
    }

    fn set_limit(&mut self, limit_bytes: u64) -> PyResult<()> {
        self.get()?.set_limit(limit_bytes);
        Ok(())
    }

    fn join_pool(&mut self, peers: Bound<PyAny>) -> PyResult<()> {
        let is_stopped = Some(peers.getattr("is_stopped")?.unbind());
        let workers = PyWorkers { open: peers.unbind(), is_stopped, open_log: None, frame_bytes_max: 0 };
        self.get().map(|owner| owner.join_pool(Box::new(workers)))
    }

    fn try_draw(&mut self, more_bytes: u64) -> PyResult<bool> {
        self.get().map(|owner| owner.try_draw(more_bytes))
    }

    fn awaits_pages(&mut self) -> PyResult<bool> {
        self.get().map(Owner::awaits_pages)
    }

    fn reserve_limit(&mut self, limit_bytes: u64) -> PyResult<()> {
        self.get().map(|owner| owner.reserve_limit(limit_bytes))
    }

    fn raise_limit(&mut self, limit_bytes: u64) -> PyResult<()> {
        self.get().map(|owner| owner.raise_limit(limit_bytes))
    }

    fn lower_limit(&mut self, limit_bytes: u64, victim_bytes_max: u64, is_forced: bool) -> PyResult<()> {
        self.get()?.lower_limit(Goal { limit_bytes, victim_bytes_max, is_forced });
        Ok(())
    }

    fn signal_shortage(&mut self, eventfd: i32) -> PyResult<()> {
        self.get()?.signal_shortage(borrow_fd(&eventfd)?.try_clone_to_owned()?.into());
        Ok(())
    }

    fn set_slots(&mut self, bitmap: Option<&[u8]>) -> PyResult<()> {
        self.get()?.set_slots(bitmap.map(slot_set).transpose()?);
        Ok(())
    }

    /// `slots`: the shard of each slot, two bytes each. The callbacks: as in `PyWorkers`.
    #[pyo3(signature = (shard, slots, frame_bytes_max, open, is_stopped = None, open_log = None))]
    fn set_peers(
        &mut self,
        shard: u16,
        slots: &[u8],
        frame_bytes_max: usize,
        open: Py<PyAny>,
        is_stopped: Option<Py<PyAny>>,
        open_log: Option<Py<PyAny>>,
    ) -> PyResult<()> {
        let slots: Vec<u16> = slots
            .as_chunks::<2>()
            .0
            .iter()
            .map(|slot| u16::from_le_bytes([slot[0], slot[1]]))
            .collect();
        if slots.len() != SLOT_COUNT {
            return Err(EngineError::new_err(format!("there are {SLOT_COUNT} slots")));
        }
        let workers = PyWorkers {
            open,
            open_log,
            is_stopped,
            frame_bytes_max,
        };
        self.get()?.set_peers(Peers::new(shard, slots, Box::new(workers)));
        Ok(())
    }

    fn finish_sweep(&mut self) -> PyResult<()> {
        self.get().map(Owner::finish_sweep)
    }

    fn set_caches(&mut self, fd: i32) -> PyResult<()> {
        Ok(self.get()?.set_caches(borrow_fd(&fd)?)?)
    }

    fn await_permit_holders(&mut self) -> PyResult<()> {
        self.get()?.await_permit_holders();
        Ok(())
    }

    fn set_cluster(&mut self, fd: Option<i32>) -> PyResult<()> {
        self.get()?.set_cluster(fd.map(served_slots).transpose()?);
        Ok(())
    }

    #[getter]
    fn is_replica(&mut self) -> PyResult<bool> {
        Ok(self.get()?.is_replica())
    }

    #[getter]
    fn import_lock(&mut self) -> PyResult<u64> {
        Ok(self.get()?.import_lock())
    }

    fn set_import_lock(&mut self, token: u64) -> PyResult<()> {
        self.get()?.set_import_lock(token);
        Ok(())
    }

    fn follow_syncs(&mut self, region: &crate::acks::PyAcks) -> PyResult<()> {
        self.get()?.follow_syncs(region.0.clone());
        Ok(())
    }

    fn raise_stamp(&mut self, stamp: u64) -> PyResult<()> {
        self.get()?.raise_stamp(stamp);
        Ok(())
    }

    fn set_primary(&mut self, address: &str) -> PyResult<()> {
        self.get()?.set_primary(address).map_err(EngineError::new_err)
    }

    #[pyo3(signature = (cursor, slots, budget_us))]
    fn mark_stale(&mut self, cursor: u64, slots: Option<&[u8]>, budget_us: u64) -> PyResult<u64> {
        let scope = scope(slots)?;
        Ok(self.get()?.mark_stale(cursor, scope, Duration::from_micros(budget_us)))
    }

    #[pyo3(signature = (cursor, slots, budget_us))]
    fn sweep_stale(&mut self, cursor: u64, slots: Option<&[u8]>, budget_us: u64) -> PyResult<(u64, u64)> {
        let scope = scope(slots)?;
        Ok(self.get()?.sweep_stale(cursor, scope, Duration::from_micros(budget_us)))
    }

    #[getter]
    fn log_position(&mut self) -> PyResult<u64> {
        Ok(self.get()?.log_position())
    }

    #[getter]
    fn last_stamp(&mut self) -> PyResult<u64> {
        Ok(self.get()?.last_stamp())
    }

    fn unmark_stale(&mut self, cursor: u64, budget_us: u64) -> PyResult<u64> {
        Ok(self.get()?.unmark_stale(cursor, Duration::from_micros(budget_us)))
    }

    fn mark_seen(&mut self, cursor: u64, slots: &[u8], seen: Vec<[u64; 3]>, budget_us: u64) -> PyResult<u64> {
        let (scope, budget) = (scope(Some(slots))?, Duration::from_micros(budget_us));
        Ok(self.get()?.mark_seen(cursor, scope, &Seen::of(&seen), budget))
    }

    fn sweep_seen(&mut self, cursor: u64, slots: &[u8], seen: Vec<[u64; 3]>, budget_us: u64) -> PyResult<(u64, u64)> {
        let (scope, budget) = (scope(Some(slots))?, Duration::from_micros(budget_us));
        Ok(self.get()?.sweep_seen(cursor, scope, &Seen::of(&seen), budget))
    }

    fn delete_by_pattern(&mut self, record: &[u8], cursor: u64, budget_us: u64) -> PyResult<u64> {
        let (record, _) = shm::log::Record::decode(record).map_err(EngineError::new_err)?;
        Ok(self.get()?.delete_by_pattern(&record, cursor, Duration::from_micros(budget_us)))
    }

    fn apply_unseen(&mut self, records: &[u8], seen: Vec<[u64; 3]>) -> PyResult<u64> {
        self.get()?.with_seen(Seen::of(&seen), |owner| owner.apply(records)).map_err(errors::apply)
    }

    fn set_catching_up(&mut self, is_catching_up: bool) -> PyResult<()> {
        self.get()?.set_catching_up(is_catching_up);
        Ok(())
    }

    #[pyo3(signature = (records, *, is_logged = true))]
    fn apply(&mut self, py: Python<'_>, records: &[u8], is_logged: bool) -> PyResult<u64> {
        let owner = self.get()?;
        let apply = if is_logged { Owner::apply } else { Owner::apply_unlogged };
        // Others may run meanwhile: what is read from disk next, for one.
        py.detach(|| apply(owner, records)).map_err(errors::apply)
    }

    fn apply_together(&mut self, py: Python<'_>, parts: Vec<(u16, Bound<'_, PyBytes>)>, stamp: u64) -> PyResult<Option<bool>> {
        let (owner, parts): (_, Vec<_>) = (self.get()?, parts.iter().map(|(shard, part)| (*shard, part.as_bytes())).collect());
        Ok(match py.detach(|| owner.apply_together(&parts, stamp)) {
            Err(protocol::Refused::Unavailable) => None,
            Err(full @ (protocol::Refused::OutOfMemory | protocol::Refused::LargerThanMemory | protocol::Refused::NoSpace)) => return Err(errors::apply(full.into())),
            result => Some(result.is_ok()),
        })
    }

    #[pyo3(signature = (keys, budget_us = u64::MAX))]
    fn reserve(&mut self, py: Python<'_>, keys: u64, budget_us: u64) -> PyResult<bool> {
        let owner = self.get()?;
        Ok(py.detach(|| owner.reserve_index(keys, Duration::from_micros(budget_us))))
    }

    #[pyo3(signature = (limit_bytes_max=0))]
    fn begin_load(&mut self, limit_bytes_max: u64) -> PyResult<()> {
        self.get().map(|owner| owner.begin_load(limit_bytes_max.min(owner.capacity_bytes())))
    }

    fn shed_pages(&mut self, py: Python<'_>) -> PyResult<()> {
        let owner = self.get()?;
        py.detach(|| owner.shed_pages());
        Ok(())
    }

    fn end_load(&mut self) -> PyResult<bool> {
        self.get().map(Owner::end_load)
    }

    fn enlarge_for_peers(&mut self) -> PyResult<()> {
        self.get()?.enlarge_for_peers().map_err(errors::apply)
    }

    fn barrier(&mut self, py: Python<'_>, slots: &[u8]) -> PyResult<()> {
        self.get()?.barrier(&slot_set(slots)?).map_err(|fail| errors::fail(py, fail))
    }

    fn import_records(&mut self, py: Python<'_>, records: &[u8], slots: &[u8]) -> PyResult<u64> {
        self.get()?.import(records, &slot_set(slots)?).map_err(|fail| errors::fail(py, fail))
    }

    fn drop_slots(&mut self, py: Python<'_>, slots: &[u8], budget_us: u64) -> PyResult<bool> {
        let done = self.get()?.drop_slots(&slot_set(slots)?, Duration::from_micros(budget_us));
        done.map_err(|fail| errors::fail(py, fail))
    }

    fn ticks_ms(&mut self) -> PyResult<Vec<u64>> {
        Ok(self.get()?.ticks_ms())
    }

    fn collection_keys(&mut self, ids: Vec<u64>, slots: Vec<u16>, max_bytes: usize) -> PyResult<Option<Vec<Option<&[u8]>>>> {
        let (owner, mut bytes) = (&*self.get()?, 0);
        let ids = ids.into_iter().zip(slots).map(|(id, slot)| CollectionId { slot, id });
        let keys = ids.map(|id| owner.collection(id).map(|(_, key)| key));
        let fitting = keys.take_while(|key| {
            bytes += key.map_or(0, <[u8]>::len);
            bytes <= max_bytes
        });
        Ok((!owner.is_rebuilding()).then(|| fitting.collect()))
    }

    fn collection_size(&mut self, id: u64, slot: u16) -> PyResult<Option<(u64, usize)>> {
        let owner = self.get()?;
        let id = CollectionId { slot, id };
        Ok(if owner.is_rebuilding() { None } else { owner.collection_size(id) })
    }

    #[pyo3(signature = (counts_clients = false))]
    fn stats<'py>(&mut self, py: Python<'py>, counts_clients: bool) -> PyResult<Bound<'py, PyDict>> {
        let owner = self.counted()?;
        owner.publish_figures();
        let stats = owner.stats();
        let counters = &owner.counters;
        let dict = PyDict::new(py);
        for (name, value) in [
            ("keys", stats.keys),
            ("expires", stats.expires),
            ("mean_ttl_ms", stats.mean_ttl_ms),
            ("peak_bytes", counters.peak_bytes),
            ("tombstones", stats.tombstones),
            ("parts", stats.parts),
            ("tombstones_dropped", counters.tombstones_dropped),
            ("flush_marks", stats.flush_marks),
            ("flush_marks_dropped", counters.flush_marks_dropped),
            ("used_bytes", stats.used_bytes),
            ("memory_bytes", stats.memory_bytes),
            ("limit_bytes", owner.nominal_bytes()),
            ("heap_used_bytes", stats.heap_used_bytes),
            ("heap_committed_bytes", stats.heap_committed_bytes),
            ("heap_free_page_bytes", stats.heap_free_page_bytes),
            ("viewed_bytes", owner.viewed_bytes()),
            ("set_aside_bytes", owner.set_aside_bytes()),
            ("index_bytes", stats.index_bytes),
            ("hints_bytes", stats.hints_bytes),
            ("buckets", stats.buckets),
            ("log_bytes", stats.log_bytes),
            ("log_head", stats.log_head),
            ("log_seq", stats.log_seq),
            ("last_stamp", stats.last_stamp),
            ("hits", counters.hits + stats.clients.hits),
            ("misses", counters.misses + stats.clients.misses),
            ("local_hits", stats.clients.hits),
            ("local_misses", stats.clients.misses),
            ("local_retries", stats.clients.retries),
            ("cross_commands", counters.cross_commands),
            ("expired", counters.expired),
            ("expired_subkeys", counters.expired_subkeys),
            ("script_calls", counters.script_calls),
            ("evicted", counters.evicted),
            ("refaults", counters.refaults),
            ("released_bytes", counters.released_bytes),
            ("taken_bytes", counters.taken_bytes),
            ("releasable_bytes", counters.releasable_bytes),
            ("held_bytes", counters.held_bytes),
            ("release_blocked", counters.release_blocked),
            ("pool_bytes", counters.pool_bytes),
            ("ceiling_bytes", counters.ceiling_bytes),
            ("private_bytes", counters.private_bytes),
            ("tolerated_bytes", counters.tolerated_bytes),
            ("commands", counters.commands),
            ("batches", counters.batches),
            ("errors", counters.errors),
            ("compactions", counters.compactions),
            ("busy_ns", counters.busy_ns),
            ("slow", counters.slow),
            ("messages", counters.messages),
            ("refused", counters.refused),
            ("generation", owner.generation()),
            ("epoch", owner.epoch() as u64),
            ("node", owner.node() as u64),
            ("replica", owner.is_replica() as u64),
            ("samples", owner.samples()),
            ("lfu_log_factor", owner.lfu().0),
            ("lfu_decay_ms", owner.lfu().1),
            ("rebuilding", owner.is_rebuilding() as u64),
        ] {
            dict.set_item(name, value)?;
        }
        let (slow_us, slow_entries) = owner.slow();
        if counts_clients {
            dict.set_item("clients", owner.living_clients())?;
        }
        dict.set_item("slow_us", slow_us)?;
        dict.set_item("spike_ms", owner.spike_ms())?;
        dict.set_item("slow_entries", slow_entries)?;
        dict.set_item("eviction_age_s", counters.eviction_age_ms as f64 / 1000.0)?;
        for (name, limit) in owner.compact_limits.options() {
            dict.set_item(name, limit)?;
        }
        let (shard, shards) = owner.shard();
        dict.set_item("shard", shard)?;
        dict.set_item("shards", shards)?;
        dict.set_item("policy", owner.policy().name())?;
        let tailers = stats
            .tailers
            .iter()
            .map(|(name, pid, position, seen_ms)| {
                let tailer = PyDict::new(py);
                tailer.set_item("name", name)?;
                tailer.set_item("pid", pid)?;
                tailer.set_item("position", position)?;
                tailer.set_item("lag_bytes", stats.log_head.saturating_sub(*position))?;
                tailer.set_item("seen_ms", seen_ms)?;
                Ok(tailer)
            })
            .collect::<PyResult<Vec<_>>>()?;
        dict.set_item("viewers", owner.viewers())?;
        dict.set_item("tailers", tailers)?;
        Ok(dict)
    }

    fn enable_huge_pages(&mut self) -> PyResult<()> {
        self.get().map(Owner::enable_huge_pages)
    }

    fn waited(&mut self, ns: u64) -> PyResult<()> {
        self.get()?.work.wait(Duration::from_nanos(ns));
        Ok(())
    }

    #[pyo3(signature = (clear = false))]
    fn slow_log<'py>(&mut self, py: Python<'py>, clear: bool) -> Vec<SlowEntry<'py>> {
        let entries = &mut self.latencies.slow.entries;
        let told = entries.iter().map(|slow| {
            let words = slow.words.iter().map(|word| PyBytes::new(py, word)).collect();
            (slow.at_us, slow.took_us, slow.request, slow.place, words)
        });
        let told = told.collect();
        if clear {
            entries.clear();
        }
        told
    }

    fn spikes<'py>(&mut self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        let dict = PyDict::new(py);
        for (name, spikes) in EVENTS.iter().zip(&self.latencies.spikes.events) {
            if !spikes.samples.is_empty() {
                dict.set_item(name, (spikes.most_ms, Vec::from(spikes.samples.clone())))?;
            }
        }
        Ok(dict)
    }

    fn note_spike(&mut self, ns: u64) {
        self.latencies.spikes.note(0, ns);
    }

    fn forget_spikes(&mut self, event: &str) {
        if let Some(at) = EVENTS.iter().position(|&name| name == event) {
            self.latencies.spikes.events[at] = Spikes::default();
        }
    }

    fn received(&mut self, messages: u64, refused: u64) -> PyResult<()> {
        let counters = &mut self.get()?.counters;
        counters.messages += messages;
        counters.refused += refused;
        Ok(())
    }

    fn waiting_tailers(&mut self) -> PyResult<Vec<String>> {
        Ok(self.get()?.waiting_tailers())
    }

    fn latencies<'py>(&mut self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        let families = PyDict::new(py);
        for (family, numbers) in self.recorded().summary() {
            let dict = PyDict::new(py);
            for (name, value) in ["count", "p50_ns", "p99_ns", "p999_ns", "max_ns"].iter().zip(numbers) {
                dict.set_item(name, value)?;
            }
            families.set_item(family, dict)?;
        }
        Ok(families)
    }

    fn command_calls<'py>(&mut self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        let calls = calls_dict(py, &self.recorded().commands)?;
        for (name, figures) in self.owner.iter().filter_map(|owner| owner.scripts.as_ref()).flat_map(|scripts| scripts.calls()) {
            calls.set_item(name, told(figures))?;
        }
        Ok(calls)
    }

    fn digest(&mut self) -> PyResult<u64> {
        Ok(self.get()?.digest())
    }

    fn verify<'py>(&mut self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        let keys = self.get()?.verify().map_err(damaged)?;
        let dict = PyDict::new(py);
        dict.set_item("keys", keys)?;
        Ok(dict)
    }

    fn retire(&mut self) -> PyResult<()> {
        self.get()?.retire();
        Ok(())
    }

    fn close(&mut self) -> PyResult<()> {
        self.counted()?.close();
        self.owner = None;
        Ok(())
    }
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    classes!(module, PyOwner)?;
    functions!(module, slow_words)
}
