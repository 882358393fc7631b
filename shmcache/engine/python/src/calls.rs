//! What commands have done, for INFO commandstats and its kin.

use protocol::calls::{Calls, CallsByCommand};
use pyo3::prelude::*;
use pyo3::types::PyDict;

/// (Calls, of them failed, ns in all, how many were in each step).
pub fn told(calls: &Calls) -> (u64, u64, u64, &[u64]) {
    (calls.calls, calls.failed, calls.total_ns, &calls.steps)
}

/// Name -> (calls, of them failed, ns in all, how many were in each step).
pub fn calls_dict<'py>(py: Python<'py>, calls: &CallsByCommand) -> PyResult<Bound<'py, PyDict>> {
    let dict = PyDict::new(py);
    for (name, found) in calls.called() {
        dict.set_item(name, told(found))?;
    }
    Ok(dict)
}
