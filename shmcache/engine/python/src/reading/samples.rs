//! An observer's end of a shard's sampled accesses.

use crate::convert::borrow_fd;
use crate::errors;
use crate::regions::header_dict;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use shm::reader::ShardReader;
use shm::samples::{Ring, Sample, ALL, DRAWS_BIT, LEVELS};

#[pyclass(name = "Sampler", module = "shmcache._engine")]
struct PySampler {
    shard: ShardReader,
    positions: [Option<u64>; 2],
}

impl PySampler {
    fn take(&mut self, ring: Ring, bit: usize) -> Option<(Vec<Sample>, u64)> {
        if self.shard.is_retired() {
            return None;
        }
        self.shard.request_samples(bit);
        self.shard.samples_since(ring, &mut self.positions[ring as usize])
    }
}

#[pymethods]
impl PySampler {
    #[new]
    fn new(data_fd: i32, hints_fd: i32) -> PyResult<PySampler> {
        let shard = ShardReader::observe(borrow_fd(&data_fd)?, borrow_fd(&hints_fd)?).map_err(errors::own)?;
        Ok(PySampler { shard, positions: [None; 2] })
    }

    fn draws(&mut self) -> Option<(Vec<Sample>, u64)> {
        self.take(Ring::Draws, DRAWS_BIT)
    }

    fn trace(&mut self, level: usize) -> Option<(Vec<Sample>, u64)> {
        let level = level.min(LEVELS - 1);
        let taken = self.take(Ring::Trace, level);
        taken.filter(|_| self.shard.sample_rates().of(Ring::Trace) >= ALL >> level)
    }

    fn key(&self, hash: u64) -> Option<Vec<u8>> {
        self.shard.key_of_hash(hash).ok().flatten()
    }

    fn info<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        let (info, clients) = (header_dict(py, |field| self.shard.header(field))?, self.shard.client_totals());
        info.set_item("client_hits", clients.hits)?;
        info.set_item("client_misses", clients.misses)?;
        info.set_item("flush_epoch", self.shard.index_state().flush_epoch())?;
        info.set_item("sampling", self.shard.sample_rates().0 != 0)?;
        Ok(info)
    }
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    module.add_class::<PySampler>()
}
