//! The caches region for `shmcache.Cache` and for observers.

use super::reader::PyReader;
use crate::convert::borrow_fd;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyBytes;
use shm::caches::functions::Counts;
use shm::caches::invalidations::{present_stamp, Kind};
use shm::caches::{Caches, BYTES, FIXED_BYTES};
use shm::layout::header;
use shm::reader::{ShardReader, Unread};

impl PyReader {
    /// To be asked before a lookup. If it is true, `is_invalid` has to follow.
    #[inline(always)]
    pub(super) fn has_marks(&self) -> bool {
        self.caches.as_ref().is_some_and(Caches::has_marks)
    }

    /// This is no use of the key.
    pub(super) fn stamp_of(&self, key: &[u8]) -> Result<Option<u64>, Unread> {
        let shard = self.shard_of(key);
        shard.reread(shard.hash(key), key, |map, glimpse| map.stamp(glimpse.offset))
    }

    /// Whether a dropped write concerns this version of a value. The caller reads the generations of its tags afterwards.
    #[cold]
    pub(super) fn is_invalid<'a>(&self, key: &[u8], stamp: u64, tags: impl Iterator<Item = &'a [u8]>) -> bool {
        let Some(caches) = &self.caches else { return false };
        // A worker may have deleted this version and freed its mark since it was read.
        let is_gone = || self.stamp_of(key).is_ok_and(|present| present != Some(stamp));
        caches.was_ever_marked(stamp) && (caches.hides(key, stamp, tags) || is_gone())
    }
}

/// Make a shard, or all, void their load leases. Returns the last stamp that they have given.
///
/// After this no earlier load is stored, and all earlier batches have read their clock.
fn announce(caches: &Caches, reader: Option<&PyReader>, shard: Option<&ShardReader>) -> u64 {
    caches.announce(shard.map(|shard| shard.header(header::SHARD)));
    let shards = shard.map_or_else(|| reader.map_or(&[][..], |reader| &reader.shards), std::slice::from_ref);
    shards
        .iter()
        .map(|shard| shard.header_acquire(header::LAST_STAMP))
        .max()
        .unwrap_or(0)
}

#[pyfunction]
fn mark_keys(fd: i32, reader: Option<&PyReader>, keys: Vec<(PyBackedBytes, bool)>, all: &[u8]) -> PyResult<()> {
    let fd = borrow_fd(&fd)?;
    let caches = Caches::open(fd)?;
    for (key, is_tag) in keys {
        // The values of a tag are in any shard.
        let shard = reader
            .map(|reader| reader.shard_of(&key).shard)
            .filter(|shard| !is_tag && !shard.is_retired());
        let stamp = announce(&caches, reader, shard);
        let is_missing = shard.and(reader).is_some_and(|reader| reader.stamp_of(&key) == Ok(None));
        let kind = if is_tag { Kind::Tag } else { Kind::Key };
        caches.mark_key(fd, kind, &key, present_stamp(stamp), is_missing.then_some(stamp), all);
        announce(&caches, reader, shard);
    }
    Ok(())
}

#[pyfunction]
fn mark_pattern(fd: i32, reader: Option<&PyReader>, pattern: &[u8], all: &[u8]) -> PyResult<()> {
    let fd = borrow_fd(&fd)?;
    let caches = Caches::open(fd)?;
    caches.mark_pattern(fd, pattern, present_stamp(announce(&caches, reader, None)), all);
    Ok(())
}

#[pyfunction]
fn has_marks(fd: i32) -> PyResult<bool> {
    Ok(Caches::open(borrow_fd(&fd)?)?.has_marks())
}

#[pyfunction]
fn function_rows(py: Python<'_>, fd: i32) -> PyResult<Vec<(Bound<'_, PyBytes>, Counts, u64)>> {
    let rows = Caches::open(borrow_fd(&fd)?)?.rows();
    Ok(rows
        .into_iter()
        .map(|(name, counts, idle_ms)| (PyBytes::new(py, &name), counts, idle_ms))
        .collect())
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    module.add("CACHES_BYTES", BYTES)?;
    module.add("CACHES_FIXED_BYTES", FIXED_BYTES)?;
    module.add_function(wrap_pyfunction!(mark_keys, module)?)?;
    module.add_function(wrap_pyfunction!(mark_pattern, module)?)?;
    module.add_function(wrap_pyfunction!(has_marks, module)?)?;
    module.add_function(wrap_pyfunction!(function_rows, module)?)
}
