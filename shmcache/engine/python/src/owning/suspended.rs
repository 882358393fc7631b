//! What the worker's Python does with writes that wait for room (`commands/suspended.rs`).

use super::owner::PyOwner;
use protocol::lines::header::SENDER_BITS;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use std::collections::BTreeMap;
use std::time::Duration;
use worker::commands::suspended::Obstacle;
use worker::owner::budget::clearance::Progress;
use worker::serving::senders::{self, Sender};
use worker::serving::submitted::Waiting;

#[pyclass(name = "Suspended", module = "shmcache._engine")]
pub struct PySuspended(pub Waiting);

#[pymethods]
impl PySuspended {
    fn __len__(&self) -> usize {
        self.0.job.bytes()
    }

    #[getter]
    fn position(&self) -> usize {
        self.0.job.position()
    }

    #[getter]
    fn limits(&self) -> (u64, u64) {
        (self.0.job.lack().needed_bytes, self.0.job.lack().wanted_bytes)
    }

    #[getter]
    fn shards(&self) -> Vec<u16> {
        self.0.job.lack().shards.clone()
    }

    #[getter]
    fn keys(&self) -> BTreeMap<u16, Vec<Vec<u8>>> {
        self.0.job.lack().keys.clone()
    }

    #[getter]
    fn is_large(&self) -> bool {
        self.0.job.lack().is_large
    }

    #[getter]
    fn obstacle(&self) -> Option<(Option<u16>, Option<&str>)> {
        Some(match self.0.job.lack().obstacle.as_ref()? {
            Obstacle::Tailer { shard, name } => (Some(*shard), Some(name)),
            Obstacle::Claim { stalled_by } => (*stalled_by, None),
        })
    }

    fn evict(&mut self, owner: &mut PyOwner, budget_us: u64) -> PyResult<Option<bool>> {
        let progress = self.0.job.clear(owner.parts()?.0, Duration::from_micros(budget_us));
        Ok((progress != Progress::Unfinished).then_some(progress == Progress::Done))
    }
}

#[pyfunction]
fn allow_suspension(owner: &mut PyOwner, can_borrow: bool) -> PyResult<()> {
    owner.parts().map(|(owner, _)| owner.allow_suspension(can_borrow))
}

#[pyfunction]
fn note_failed_borrow(owner: &mut PyOwner, refusal: String, pause_ms: u64) -> PyResult<()> {
    owner
        .parts()
        .map(|(owner, _)| owner.note_failed_borrow(refusal, Duration::from_millis(pause_ms)))
}

#[pyfunction]
fn take_asked_shortage(owner: &mut PyOwner) -> PyResult<(u64, u64)> {
    let shortage = owner.parts()?.0.take_asked_shortage().unwrap_or_default();
    Ok((shortage.needed_bytes, shortage.wanted_bytes))
}

#[pyfunction]
fn spare_keys(owner: &mut PyOwner, token: u64, keys: Vec<Bound<PyBytes>>, duration_ms: u64) -> PyResult<()> {
    let keys: Vec<&[u8]> = keys.iter().map(|key| key.as_bytes()).collect();
    owner.parts().map(|(owner, _)| owner.spare(token, &keys, duration_ms))
}

#[pyfunction]
fn sender_of(line: u64, request: u64) -> Sender {
    senders::sender_of(line, request)
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    module.add("SENDER_BITS", SENDER_BITS)?;
    classes!(module, PySuspended)?;
    functions!(
        module,
        allow_suspension,
        note_failed_borrow,
        take_asked_shortage,
        spare_keys,
        sender_of
    )
}
