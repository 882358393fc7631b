//! `Acks` and `Ringer`: what the replicas have acknowledged, and how its waiters are woken.

use crate::errors::EngineError;
use crate::pages::PyPages;
use protocol::sockets::Ringer;
use pyo3::prelude::*;
use shm::acks::{self, Acks};
use shm::disk;
use std::collections::HashMap;
use std::path::PathBuf;
use worker::ack::Ack;

pub fn checked_shard(shard: u64) -> PyResult<u64> {
    match shard < acks::FIRST_PORT_WAITER {
        true => Ok(shard),
        false => Err(EngineError::new_err(format!("there is no shard {shard}"))),
    }
}

#[pyclass(name = "Acks", module = "shmcache._engine", frozen)]
pub struct PyAcks(pub Acks);

#[pymethods]
impl PyAcks {
    #[new]
    fn new(region: &PyPages, is_in_cluster: bool) -> PyResult<PyAcks> {
        let acks = Acks::new(region.0.clone(), is_in_cluster);
        acks.map(PyAcks).map_err(|error| EngineError::new_err(error.to_string()))
    }

    fn standby_position(&self, shard: u64) -> PyResult<Option<u64>> {
        Ok(self.0.standby_position(checked_shard(shard)?))
    }

    fn fsynced_rows(&self, shard: u64, position: u64) -> PyResult<u32> {
        Ok(self.0.rows_with([(checked_shard(shard)?, position)].into_iter(), true))
    }

    fn take_waiters(&self, shards: Vec<u64>) -> PyResult<Vec<u64>> {
        shards.iter().try_for_each(|&shard| checked_shard(shard).map(drop))?;
        Ok(self.0.take_waiters(&shards))
    }
}

#[pyclass(name = "Ringer", module = "shmcache._engine")]
#[derive(Default)]
struct PyRinger(Ringer);

#[pymethods]
impl PyRinger {
    #[new]
    fn new() -> PyRinger {
        PyRinger::default()
    }

    fn ring(&mut self, path: std::ffi::OsString) {
        self.0.ring(&PathBuf::from(path));
    }

    fn close(&mut self) {
        self.0 = Ringer::default();
    }
}

#[pyfunction]
fn needed_acks(level: i8, replicas: u32, has_standby: bool) -> u32 {
    Ack { level, timeout_ms: None }.needed(replicas, has_standby)
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    let layout = HashMap::from([
        ("IS_REPLICA", acks::IS_REPLICA),
        ("REPLICAS_KNOWN", acks::REPLICAS_KNOWN),
        ("STANDBY_ROWS", acks::STANDBY_ROWS),
        ("FULL_SYNCS", acks::FULL_SYNCS),
        ("PAUSE", acks::PAUSE),
        ("HAS_EVICTED", acks::HAS_EVICTED),
        ("PEERS_KNOWN_MS", acks::PEERS_KNOWN_MS),
        ("OFFLINE_ROWS", acks::OFFLINE_ROWS),
        ("STANDBY_ABSENT", acks::STANDBY_ABSENT),
        ("ROWS_AT", acks::ROWS_AT),
        ("FSYNCS_AT", acks::FSYNCS_AT),
        ("FIRST_PORT_WAITER", acks::FIRST_PORT_WAITER),
        ("WAITERS", acks::WAITERS),
    ]);
    module.add("ACKS_LAYOUT", layout)?;
    let layout = [
        ("STATE", disk::STATE),
        ("ALWAYS", disk::ALWAYS),
        ("WAITING", disk::WAITING),
        ("ROWS_AT", disk::ROWS_AT),
        ("ROW_BYTES", disk::ROW_BYTES),
    ];
    module.add("DISK_LAYOUT", HashMap::from(layout))?;
    module.add("NAMED_ACKS", worker::ack::NAMES.into_pyobject(module.py())?)?;
    classes!(module, PyAcks, PyRinger)?;
    functions!(module, needed_acks)
}
