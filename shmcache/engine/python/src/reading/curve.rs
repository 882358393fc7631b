//! `ShardModel`: `shm::curve` for `shmcache/observation/curve.py`.

use pyo3::prelude::*;
use shm::curve::{Cache, ShardModel, PERCENTS};
use shm::samples::Sample;

#[pyclass(name = "ShardModel", module = "shmcache._engine")]
struct PyShardModel(ShardModel);

#[pymethods]
impl PyShardModel {
    #[new]
    #[pyo3(signature = (memory_bytes, keys_max, overhead_bytes=0))]
    fn new(memory_bytes: u64, keys_max: usize, overhead_bytes: u64) -> PyShardModel {
        PyShardModel(ShardModel::new(memory_bytes, keys_max, overhead_bytes))
    }

    fn feed(&mut self, samples: Vec<Sample>, now: f64) -> usize {
        samples.into_iter().filter(|&sample| self.0.feed(sample, now)).count()
    }

    fn halve(&mut self) {
        self.0.halve();
    }

    fn expire(&mut self, now: f64) {
        self.0.expire(now);
    }

    fn flush(&mut self) {
        self.0.flush();
    }

    fn restart_counts(&mut self) {
        self.0.restart_counts();
    }

    fn counts(&self) -> [(usize, u64, u64, u64); PERCENTS.len()] {
        let row = |cache: &Cache| (cache.keys(), cache.counts.misses, cache.counts.assumed_misses, cache.counts.assumed_hits);
        self.0.caches.each_ref().map(row)
    }

    #[getter]
    fn level(&self) -> u32 {
        self.0.level
    }

    #[getter]
    fn is_warm(&self) -> bool {
        self.0.largest().is_warm
    }

    #[getter]
    fn real_misses(&self) -> u64 {
        self.0.real_misses
    }

    #[getter]
    fn sampled_reads(&self) -> u64 {
        self.0.sampled_reads
    }
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    module.add("MODEL_PERCENTS", PERCENTS)?;
    module.add_class::<PyShardModel>()
}
