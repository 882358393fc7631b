//! Functions on a shard's regions that need no owner.

use crate::convert::borrow_fd;
use crate::errors::{self, EngineError};
use pyo3::prelude::*;
use pyo3::types::PyDict;
use shm::grace::period::noted_blocker;
use shm::layout::check::check_header;
use shm::layout::hints::{all_places, CLIENT_HITS, CLIENT_MISSES, MARKS_AT};
use shm::layout::policy::Policy;
use shm::layout::{header, hints, IndexState, PAGE_BYTES, STATE_RETIRED, STATE_SERVING, STATE_SHARDED};
use shm::memory::{object_bytes, OwnerMap, ReaderMap, SharedMap};
use shm::pins::table::Pinned;
use shm::reader::retired::note_copied;
use shm::reader::ShardReader;
use std::collections::BTreeSet;
use std::os::unix::fs::FileExt;
use worker::owner::budget::limit;
use worker::owner::{figures_in, MIN_CAPACITY_BYTES};

#[pyfunction]
fn retire_region(data_fd: i32) -> PyResult<()> {
    let fd = borrow_fd(&data_fd)?;
    let bytes = object_bytes(fd).map_err(|error| EngineError::new_err(error.to_string()))?;
    if bytes < header::BYTES {
        return Err(errors::LayoutMismatch::new_err(format!("a data region of {bytes} bytes")));
    }
    let mut map = OwnerMap::new(fd, bytes).map_err(|error| EngineError::new_err(error.to_string()))?;
    check_header(|at| map.load(at), bytes).map_err(errors::own)?;
    map.publish(header::STATE, STATE_RETIRED);
    // Who is in the middle of a lookup must not take what it finds from now on.
    let state = IndexState(map.load(header::INDEX_STATE));
    let after = IndexState::new(state.flush_epoch().wrapping_add(1), state.level(), state.split());
    map.publish(header::INDEX_STATE, after.0);
    Ok(())
}

fn kept_pages(py: Python, data_fd: i32, hints_fd: i32) -> PyResult<BTreeSet<u64>> {
    let reader = ShardReader::observe(borrow_fd(&data_fd)?, borrow_fd(&hints_fd)?).map_err(errors::own)?;
    py.detach(|| reader.kept_pages()).map_err(errors::unread)
}

#[pyfunction]
fn kept_bytes(py: Python, data_fd: i32, hints_fd: i32) -> PyResult<u64> {
    Ok(kept_pages(py, data_fd, hints_fd)?.len() as u64 * PAGE_BYTES)
}

#[pyfunction]
fn release_entries(py: Python, data_fd: i32, hints_fd: i32, start: u64, end: u64) -> PyResult<()> {
    let fd = borrow_fd(&data_fd)?;
    let bytes = object_bytes(fd).map_err(|error| EngineError::new_err(error.to_string()))?;
    let mut map = OwnerMap::new(fd, bytes).map_err(|error| EngineError::new_err(error.to_string()))?;
    check_header(|at| map.load(at), bytes).map_err(errors::own)?;
    if map.load(header::STATE) != STATE_RETIRED {
        return Err(EngineError::new_err(
            "this region is not retired: its readers would meet zeros",
        ));
    }
    let mut pinned = Pinned::of_retired(&map, Some(borrow_fd(&hints_fd)?));
    let kept = kept_pages(py, data_fd, hints_fd)?;
    pinned.keep(kept.range(start.min(end) / PAGE_BYTES..=end / PAGE_BYTES).copied());
    note_copied(&mut map, end);
    for (at, size) in worker::heap::entry_pages(&map, start, end) {
        pinned.release_others(fd, at..at + size).map_err(|error| EngineError::new_err(error.to_string()))?;
    }
    Ok(())
}

#[pyfunction]
#[pyo3(signature = (fd, hints_fd = None))]
fn give_back(fd: i32, hints_fd: Option<i32>) -> PyResult<()> {
    let (fd, hints_fd) = (borrow_fd(&fd)?, hints_fd.as_ref().map(borrow_fd).transpose()?);
    // Where clients count, they go on counting.
    let kept = hints::MARKS_AT;
    let freed = object_bytes(fd).and_then(|bytes| {
        let mut magic = [0; 8];
        std::fs::File::from(fd.try_clone_to_owned()?).read_at(&mut magic, header::MAGIC)?;
        let pinned = match bytes > kept && u64::from_le_bytes(magic) == shm::layout::MAGIC_DATA {
            true => Pinned::of_retired(&OwnerMap::new(fd, bytes)?, hints_fd),
            false => Pinned::default(),
        };
        pinned.release_others(fd, kept..bytes)
    });
    freed.map_err(|error| EngineError::new_err(error.to_string()))
}

#[pyfunction]
fn region_info(py: Python<'_>, data_fd: i32) -> PyResult<Bound<'_, PyDict>> {
    let fd = borrow_fd(&data_fd)?;
    let bytes = object_bytes(fd).map_err(|error| EngineError::new_err(error.to_string()))?;
    if bytes < header::BYTES {
        return Err(errors::LayoutMismatch::new_err(format!("a data region of {bytes} bytes")));
    }
    let map = ReaderMap::new(fd, bytes).map_err(|error| EngineError::new_err(error.to_string()))?;
    check_header(|at| map.load(at), bytes).map_err(errors::own)?;
    header_dict(py, |at| map.load(at))
}

#[pyfunction]
fn local_lookups(hints_fd: i32) -> PyResult<(u64, u64)> {
    let map = map_places(hints_fd)?;
    let sum = |field| all_places().map(|place| map.load(place + field)).fold(0, u64::wrapping_add);
    Ok((sum(CLIENT_HITS), sum(CLIENT_MISSES)))
}

#[pyfunction]
fn local_clients(hints_fd: i32) -> PyResult<u64> {
    let (fd, bytes) = (borrow_fd(&hints_fd)?, map_places(hints_fd)?.bytes());
    Ok(shm::hints::living_clients(Some(fd), &SharedMap::fixed(fd, bytes)?))
}

#[pyfunction]
fn can_collapse() -> bool {
    shm::system::can_collapse()
}

#[pyfunction]
fn release_blocker(hints_fd: i32) -> PyResult<Option<(&'static str, u32, u64)>> {
    let map = map_places(hints_fd)?;
    Ok(noted_blocker(|at| map.load(at)))
}

/// The hints without their marks, read-only.
fn map_places(hints_fd: i32) -> PyResult<ReaderMap> {
    let fd = borrow_fd(&hints_fd)?;
    let bytes = object_bytes(fd).map_err(|error| EngineError::new_err(error.to_string()))?;
    if bytes < MARKS_AT {
        return Err(errors::LayoutMismatch::new_err(format!("a hints region of {bytes} bytes")));
    }
    ReaderMap::new(fd, MARKS_AT).map_err(|error| EngineError::new_err(error.to_string()))
}

#[pyfunction]
pub fn default_capacity_bytes(memory_bytes: u64) -> u64 {
    memory_bytes.saturating_mul(4).max(MIN_CAPACITY_BYTES)
}

#[pyfunction]
#[pyo3(signature = (limit_bytes, uses_reserve = false))]
fn taken_bytes_max(limit_bytes: u64, uses_reserve: bool) -> u64 {
    worker::owner::taken_bytes_max(limit_bytes, uses_reserve)
}

/// The header of a data region as a dict.
pub fn header_dict(py: Python<'_>, load: impl Fn(u64) -> u64) -> PyResult<Bound<'_, PyDict>> {
    let dict = PyDict::new(py);
    // In the reverse order of `Owner::publish_limit`.
    dict.set_item("goal_bytes", load(header::GOAL_BYTES))?;
    dict.set_item("limit_bytes", limit::limit_in(&load))?;
    shm::sync::fence(shm::sync::Ordering::Acquire);
    dict.set_item("has_trees", load(header::ELEMENTS) == header::ELEMENTS_IN_TREES)?;
    dict.set_item("capacity_bytes", limit::capacity_in(&load))?;
    for (name, field) in [
        ("layout_version", header::LAYOUT_VERSION),
        ("region_bytes", header::REGION_BYTES),
        ("shard", header::SHARD),
        ("shards", header::SHARDS),
        ("created_ms", header::CREATED_MS),
        ("generation", header::GENERATION),
        ("owner_pid", header::OWNER_PID),
        ("heartbeat_ms", header::HEARTBEAT_MS),
        ("keys", header::KEYS),
        ("expires", header::EXPIRES),
        ("tombstones", header::TOMBSTONES),
        ("parts", header::PARTS),
        ("node", header::NODE),
        ("used_bytes", header::USED_BYTES),
        ("memory_bytes", header::MEMORY_BYTES),
        ("reserved_bytes", header::RESERVED_BYTES),
        ("viewed_bytes", header::VIEWED_BYTES),
        ("epoch", header::EPOCH),
        ("last_stamp", header::LAST_STAMP),
        ("forgotten_ms", header::FORGOTTEN_MS),
        ("samples", header::SAMPLES),
        ("lfu_log_factor", header::LFU_LOG_FACTOR),
        ("lfu_decay_ms", header::LFU_DECAY_MS),
        ("heap_base", header::HEAP_BASE),
        ("heap_end", header::HEAP_COMMITTED),
    ] {
        dict.set_item(name, load(field))?;
    }
    for (name, value) in figures_in(&load) {
        dict.set_item(name, value)?;
    }
    dict.set_item("clean", load(header::CLEAN) == 1)?;
    dict.set_item("is_spread", load(header::IS_SPREAD) != 0)?;
    dict.set_item("is_replica", load(header::REPLICA) != 0)?;
    let is_importing = load(header::IMPORT_LOCK) != 0;
    dict.set_item("policy", if is_importing { Policy::NoEviction } else { Policy::stored(&load) }.name())?;
    let state = match load(header::STATE) {
        STATE_SERVING | STATE_SHARDED => "serving",
        STATE_RETIRED => "retired",
        _ => "new",
    };
    dict.set_item("state", state)?;
    Ok(dict)
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    functions!(
        module,
        retire_region,
        kept_bytes,
        release_entries,
        local_lookups,
        local_clients,
        can_collapse,
        release_blocker,
        default_capacity_bytes,
        taken_bytes_max,
        give_back,
        region_info
    )
}
