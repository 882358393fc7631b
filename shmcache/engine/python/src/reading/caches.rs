//! The caches region for `shmcache.Cache` and for observers.

use super::reader::PyReader;
use crate::convert::borrow_fd;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyBytes;
use shm::caches::functions::Counts;
use shm::caches::invalidations::{present_stamp, Missing};
use shm::caches::mark::{self, Kind, Scope};
use shm::caches::{Caches, BYTES, FIXED_BYTES};
use shm::layout::header;
use shm::reader::Unread;
use shm::slots::{self, SPREAD};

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

/// Make a shard, or all, void their load leases. Returns the last stamp of each shard.
///
/// After this no earlier load is stored, and all earlier batches have read their clock.
fn announce(caches: &Caches, reader: Option<&PyReader>, shard: Option<u64>) -> Vec<u64> {
    caches.announce(shard);
    let shards = reader.map_or(&[][..], |reader| &reader.shards);
    shards.iter().map(|shard| shard.header_acquire(header::LAST_STAMP)).collect()
}

/// The present stamp of a shard, or of all.
fn present(last_stamps: &[u64], shard: Option<u64>) -> u64 {
    let own = shard.map(|shard| last_stamps[shard as usize]);
    present_stamp(own.or_else(|| last_stamps.iter().copied().max()).unwrap_or(0))
}

#[pyfunction]
fn mark_keys(fd: i32, reader: Option<&PyReader>, keys: Vec<(PyBackedBytes, bool)>, all: &[u8]) -> PyResult<()> {
    let fd = borrow_fd(&fd)?;
    let caches = Caches::open(fd)?;
    for (key, is_tag) in keys {
        // The values of a tag are in any shard.
        let own = reader.filter(|reader| !is_tag && !reader.shard_of(&key).shard.is_retired());
        let shard = own.map(|reader| u64::from(reader.slots[slots::slot_of(&key) as usize]));
        let last_stamps = &announce(&caches, reader, shard);
        let missing = own
            .filter(|reader| reader.stamp_of(&key) == Ok(None))
            .zip(shard)
            .map(|(reader, shard)| Missing {
                table: reader.shards.len() as u16 | if reader.slots[1] != 0 { SPREAD } else { 0 },
                shard: shard as usize,
                last_stamps,
            });
        let kind = if is_tag { Kind::Tag } else { Kind::Key };
        caches.mark_key(fd, kind, &key, present(last_stamps, shard), missing, all);
        caches.announce(shard);
    }
    Ok(())
}

#[pyfunction]
fn mark_pattern(fd: i32, reader: Option<&PyReader>, pattern: &[u8], all: &[u8], spared: Option<(usize, bool)>) -> PyResult<()> {
    let fd = borrow_fd(&fd)?;
    let caches = Caches::open(fd)?;
    let scope = spared.map_or(Scope::Clear, |(prefix_bytes, spares_packed)| Scope::Values {
        // A mark has no room for a longer prefix.
        prefix_bytes: prefix_bytes as u16,
        spares_packed,
    });
    caches.mark_pattern(fd, pattern, present(&announce(&caches, reader, None), None), scope, all);
    caches.announce(None);
    Ok(())
}

#[pyfunction]
fn hiding_patterns(fd: i32) -> PyResult<Vec<Vec<u8>>> {
    Ok(Caches::open(borrow_fd(&fd)?)?.hiding_patterns())
}

#[pyfunction]
fn is_packed_key(key: &[u8]) -> bool {
    mark::is_packed_key(key)
}

#[pyfunction]
fn is_lock(key: &[u8], data: &[u8], stamp: u64) -> bool {
    reads::reserved::is_lock(key, data, stamp)
}

#[pyfunction]
fn may_be_reserved(key: &[u8], data: &[u8]) -> bool {
    reads::reserved::may_be_reserved(key, data)
}

#[pyfunction]
fn shard_of_slot(table: u16, slot: u16) -> u16 {
    slots::shard_of_slot(table, slot)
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
    functions!(module, mark_keys, mark_pattern)?;
    module.add("SPREAD_SLOTS", SPREAD)?;
    functions!(
        module,
        hiding_patterns,
        is_packed_key,
        is_lock,
        may_be_reserved,
        shard_of_slot,
        has_marks,
        function_rows
    )
}
