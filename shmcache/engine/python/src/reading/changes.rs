//! `WatchedKeys`: the hub's filter of the write logs for near caches.

use crate::log::PyLogTailer;
use pyo3::prelude::*;
use shm::log::record::Effect;
use shm::name_sets::NameHashes;
use std::collections::HashSet;

/// A key, and the Unix time in ms until which its value stays.
type Change = (Vec<u8>, u64);

#[pyclass(name = "WatchedKeys", module = "shmcache._engine")]
#[derive(Default)]
pub struct PyWatchedKeys(HashSet<Box<[u8]>, NameHashes>);

#[pymethods]
impl PyWatchedKeys {
    #[new]
    fn new() -> PyWatchedKeys {
        PyWatchedKeys::default()
    }

    fn add(&mut self, key: &[u8]) {
        self.0.insert(key.into());
    }

    fn discard(&mut self, key: &[u8]) {
        self.0.remove(key);
    }

    fn changes(&self, tailer: &mut PyLogTailer) -> PyResult<Option<Vec<Change>>> {
        let (mut changes, mut has_flush) = (Vec::new(), false);
        tailer.read_to_head(|record| {
            match record.effect {
                _ if record.is_move() => {}
                Effect::Flush => has_flush = true,
                _ if !self.0.contains(record.key) => {}
                // Each write with a tag moves the tag's deadline, which must not end the copies of other values.
                Effect::Deadline => changes.extend((record.deadline != 0).then(|| (record.key.to_vec(), record.deadline))),
                _ => changes.push((record.key.to_vec(), 0)),
            }
            !has_flush
        })?;
        Ok((!has_flush).then_some(changes))
    }
}
