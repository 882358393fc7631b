//! `Decisions`: what a shard has decided about transactions over several shards.

use crate::convert::borrow_fd;
use crate::errors::EngineError;
use pyo3::prelude::*;
use shm::log::tailer::map_log;
use worker::owner::Decisions;

#[pyclass(name = "Decisions", module = "shmcache._engine", frozen)]
struct PyDecisions {
    decisions: Decisions,
}

#[pymethods]
impl PyDecisions {
    #[new]
    fn new(data_fd: i32) -> PyResult<PyDecisions> {
        let decisions = Decisions::open(borrow_fd(&data_fd)?).map_err(|error| EngineError::new_err(error.to_string()))?;
        Ok(PyDecisions { decisions })
    }

    #[getter]
    fn prepared(&self) -> (u64, u64) {
        self.decisions.prepared()
    }

    fn outcome(&self, token: u64, shard: u64) -> Option<bool> {
        self.decisions.outcome(token, shard)
    }

    fn final_outcome(&self, token: u64, shard: u64, log_fd: i32) -> PyResult<bool> {
        let log = map_log(borrow_fd(&log_fd)?).map_err(|error| EngineError::new_err(format!("the log: {error:?}")))?;
        Ok(self.decisions.final_outcome(token, shard, &log))
    }
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    module.add_class::<PyDecisions>()
}
