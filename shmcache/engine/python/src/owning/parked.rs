//! What the worker's Python does with blocked commands (`worker::parked`).

use super::owner::PyOwner;
use pyo3::prelude::*;
use worker::parked::PARKED_BYTES_MAX;

#[pyfunction]
fn unblock_writers(owner: &mut PyOwner) -> PyResult<()> {
    owner.parts().map(|(owner, _)| owner.unblock_writers())
}

#[pyfunction]
fn drain_parked(owner: &mut PyOwner) -> PyResult<()> {
    owner.parts().map(|(owner, _)| owner.drain_parked())
}

#[pyfunction]
fn parked_counts(owner: &mut PyOwner) -> PyResult<(usize, usize)> {
    Ok(owner.parts()?.0.parked.counts())
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    module.add("PARKED_BYTES_MAX", PARKED_BYTES_MAX)?;
    functions!(module, unblock_writers, drain_parked, parked_counts)
}
