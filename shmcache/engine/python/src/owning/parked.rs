//! What the worker's Python does with blocked commands (`worker::parked`).

use super::owner::PyOwner;
use crate::errors::{unfit, EngineError};
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use worker::parked::{command_of, Origin, PARKED_BYTES_MAX, PARKED_MAX};

#[pyfunction]
fn is_park(batch: &[u8]) -> bool {
    command_of(batch).is_some()
}

#[pyfunction]
fn park<'py>(
    py: Python<'py>,
    owner: &mut PyOwner,
    line: u64,
    header: &[u8],
    options: &[u8],
    batch: &[u8],
) -> PyResult<Option<Bound<'py, PyBytes>>> {
    let (Some(command), Ok(header)) = (command_of(batch), header.try_into()) else {
        return Err(EngineError::new_err("not a PARK frame"));
    };
    let (owner, latencies) = owner.parts()?;
    let reply = owner.park(Origin::new(line, header, options), command, latencies);
    Ok(reply.map_err(|error| unfit(py, error))?.map(|reply| PyBytes::new(py, &reply)))
}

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
    module.add("PARKED_MAX", PARKED_MAX)?;
    module.add("PARKED_BYTES_MAX", PARKED_BYTES_MAX)?;
    module.add("PEERS_SERVED", worker::serving::SERVED)?;
    module.add_function(wrap_pyfunction!(is_park, module)?)?;
    module.add_function(wrap_pyfunction!(park, module)?)?;
    module.add_function(wrap_pyfunction!(unblock_writers, module)?)?;
    module.add_function(wrap_pyfunction!(drain_parked, module)?)?;
    module.add_function(wrap_pyfunction!(parked_counts, module)?)
}
