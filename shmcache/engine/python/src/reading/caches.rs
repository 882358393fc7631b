//! The caches region for `shmcache.Cache` and for observers.

use super::reader::PyReader;
use crate::convert::borrow_fd;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyBytes;
use shm::caches::functions::row_name;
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
    pub(super) fn is_invalid<'a>(&self, key: &[u8], stamp: u64, mut tags: impl Iterator<Item = &'a [u8]>) -> bool {
        let Some(caches) = &self.caches else { return false };
        // A worker may have deleted this version and freed its mark since it was read.
        let is_gone = || self.stamp_of(key).is_ok_and(|present| present != Some(stamp));
        let oldest = |tag| self.stamp_of(tag).ok().flatten().map_or(stamp, |own| own.min(stamp));
        caches.was_ever_marked(stamp) && (caches.marks_key(key, stamp) || caches.marks_pattern(key, stamp) || is_gone())
            || caches.has_marks() && tags.any(|tag| caches.marks_key(tag, oldest(tag)))
    }
}

fn last_stamp(shard: &ShardReader) -> u64 {
    shard.header_acquire(header::LAST_STAMP)
}

#[pyfunction]
fn mark_keys(fd: i32, reader: Option<&PyReader>, keys: Vec<(PyBackedBytes, bool)>, all: &[u8]) -> PyResult<()> {
    let fd = borrow_fd(&fd)?;
    let caches = Caches::open(fd)?;
    for (key, is_tag) in keys {
        let found = reader
            .map(|reader| (reader, reader.shard_of(&key).shard))
            .filter(|(_, shard)| !shard.is_retired());
        let number = found.map(|(_, shard)| shard.header(header::SHARD));
        // After this no earlier load is stored, and all earlier batches have read their clock.
        caches.announce(number);
        let stamp = found.map_or(0, |(_, shard)| last_stamp(shard));
        let is_missing = !is_tag && found.is_some_and(|(reader, _)| reader.stamp_of(&key) == Ok(None));
        let kind = if is_tag { Kind::Tag } else { Kind::Key };
        caches.mark_key(fd, kind, &key, present_stamp(stamp), is_missing.then_some(stamp), all);
        caches.announce(number);
    }
    Ok(())
}

#[pyfunction]
fn mark_pattern(fd: i32, reader: Option<&PyReader>, pattern: &[u8]) -> PyResult<()> {
    let fd = borrow_fd(&fd)?;
    let caches = Caches::open(fd)?;
    caches.announce(None);
    let stamp = reader.and_then(|reader| reader.shards.iter().map(last_stamp).max());
    caches.mark_pattern(fd, pattern, 0..=present_stamp(stamp.unwrap_or(0)));
    Ok(())
}

#[pyfunction]
fn function_rows(py: Python<'_>, fd: i32) -> PyResult<Vec<(Bound<'_, PyBytes>, [u64; 5])>> {
    let rows = Caches::open(borrow_fd(&fd)?)?.rows();
    Ok(rows
        .into_iter()
        .map(|(name, counts)| (PyBytes::new(py, &name), counts))
        .collect())
}

#[pyfunction]
fn function_of<'py>(py: Python<'py>, key: &[u8]) -> Bound<'py, PyBytes> {
    PyBytes::new(py, &row_name(key))
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    module.add("CACHES_BYTES", BYTES)?;
    module.add("CACHES_FIXED_BYTES", FIXED_BYTES)?;
    module.add_function(wrap_pyfunction!(mark_keys, module)?)?;
    module.add_function(wrap_pyfunction!(mark_pattern, module)?)?;
    module.add_function(wrap_pyfunction!(function_rows, module)?)?;
    module.add_function(wrap_pyfunction!(function_of, module)?)
}
