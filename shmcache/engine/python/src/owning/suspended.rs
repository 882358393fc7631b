//! What the worker's Python does with writes that wait for room (`commands/suspended.rs`).

use super::owner::PyOwner;
use protocol::lines::header::SENDER_BITS;
use protocol::Fail;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use std::collections::BTreeMap;
use std::time::Duration;
use worker::commands::suspended::Suspended;
use worker::owner::budget::clearance::Progress;
use worker::serving::senders::{self, Sender};

#[pyclass(name = "Suspended", module = "shmcache._engine")]
pub struct PySuspended {
    job: Box<Suspended>,
    options: Vec<u8>,
}

impl PySuspended {
    pub fn object<'py>(py: Python<'py>, job: Box<Suspended>, options: Vec<u8>) -> PyResult<Bound<'py, PyAny>> {
        Ok(Bound::new(py, PySuspended { job, options })?.into_any())
    }
}

#[pymethods]
impl PySuspended {
    fn __len__(&self) -> usize {
        self.job.bytes()
    }

    #[getter]
    fn options(&self) -> &[u8] {
        &self.options
    }

    #[getter]
    fn lease(&self) -> u64 {
        self.job.lease
    }

    #[getter]
    fn position(&self) -> usize {
        self.job.position()
    }

    #[getter]
    fn limits(&self) -> (u64, u64) {
        (self.job.lack().needed_bytes, self.job.lack().wanted_bytes)
    }

    #[getter]
    fn shards(&self) -> Vec<u16> {
        self.job.lack().shards.clone()
    }

    #[getter]
    fn keys(&self) -> BTreeMap<u16, Vec<Vec<u8>>> {
        self.job.lack().keys.clone()
    }

    #[getter]
    fn is_large(&self) -> bool {
        self.job.lack().is_large
    }

    fn evict(&mut self, owner: &mut PyOwner, budget_us: u64) -> PyResult<Option<bool>> {
        let progress = self.job.clear(owner.parts()?.0, Duration::from_micros(budget_us));
        Ok((progress != Progress::Unfinished).then_some(progress == Progress::Done))
    }

    fn resume<'py>(
        &mut self,
        py: Python<'py>,
        owner: &mut PyOwner,
        may_evict: bool,
        may_borrow: bool,
    ) -> PyResult<Option<Bound<'py, PyBytes>>> {
        let (owner, latencies) = owner.parts()?;
        Ok(self
            .job
            .resume(owner, latencies, may_evict, may_borrow)
            .map(|reply| PyBytes::new(py, &reply)))
    }

    fn abandon<'py>(&mut self, py: Python<'py>, owner: &mut PyOwner, text: String) -> PyResult<Bound<'py, PyBytes>> {
        Ok(PyBytes::new(
            py,
            &self.job.abandon(owner.parts()?.0, &Fail::new("UNAVAILABLE", text)),
        ))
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
    module.add_class::<PySuspended>()?;
    module.add_function(wrap_pyfunction!(allow_suspension, module)?)?;
    module.add_function(wrap_pyfunction!(note_failed_borrow, module)?)?;
    module.add_function(wrap_pyfunction!(take_asked_shortage, module)?)?;
    module.add_function(wrap_pyfunction!(spare_keys, module)?)?;
    module.add_function(wrap_pyfunction!(sender_of, module)?)
}
