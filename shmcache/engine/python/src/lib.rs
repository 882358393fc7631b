//! The border to Python: the only place where PyO3 appears. `_engine.pyi` is its documentation.

/// Gives Python these constants of a Rust module, under their own names.
macro_rules! export {
    ($to:ident.$add:ident, $from:ident: $($name:ident)+) => {
        $($to.$add(stringify!($name), $from::$name)?;)+
    };
}

macro_rules! functions {
    ($module:ident, $($name:path),+) => {
        Ok(())$(.and_then(|()| $module.add_function(wrap_pyfunction!($name, $module)?)))+
    };
}

macro_rules! classes {
    ($module:ident, $($name:ty),+) => {
        Ok(())$(.and_then(|()| $module.add_class::<$name>()))+
    };
}

mod acks;
mod acl;
mod blocks;
mod calls;
mod convert;
mod dispatcher;
mod dumps;
mod embedded;
mod embedded_hub;
mod errors;
mod following;
#[cfg(target_os = "linux")]
mod hub;
mod interrupts;
mod keys;
mod line_pool;
mod lines;
mod log;
mod owning;
mod pages;
mod permits;
#[cfg(target_os = "linux")]
mod port;
mod reading;
mod regions;
mod results;
#[cfg(target_os = "linux")]
mod router;
mod rows;
mod values;

use convert::bytes_of;
use errors::EngineError;
use protocol::{decode, hub_wire, lines::header};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyTuple};
use shm::failpoint::{arm, FAIL_POINTS};
use shm::layout::{line, policy::Policy};
use shm::log::record;
use shm::parts::PREFIX;
use shm::slots::slot_of;
use shm::{databases, layout};
use worker::commands::{batch, leases};
use worker::owner::budget::{limit, pool};
use worker::owner::collections::large;

#[pyfunction]
fn glob_matches(pattern: &[u8], text: &[u8]) -> bool {
    shm::glob::matches(pattern, text)
}

#[pyfunction]
fn merge_info(texts: Vec<Bound<PyAny>>) -> PyResult<Vec<u8>> {
    let texts = texts.iter().map(|text| bytes_of(text, |text| String::from_utf8_lossy(text).into_owned()));
    Ok(protocol::info::sum(&texts.collect::<PyResult<Vec<_>>>()?).into_bytes())
}

/// Arm, or with an empty name disarm, a fail point.
#[pyfunction]
#[pyo3(signature = (name, after = 0))]
fn arm_fail_point(name: &str, after: u32) -> PyResult<()> {
    if name.is_empty() {
        arm(None, 0);
        return Ok(());
    }
    let point = FAIL_POINTS
        .iter()
        .find(|(known, _)| *known == name)
        .ok_or_else(|| EngineError::new_err(format!("no fail point {name:?}")))?;
    arm(Some(point.1), after);
    Ok(())
}

#[pyfunction]
fn slow_down(path: Option<&str>) -> PyResult<()> {
    shm::slowdown::obey(path.map(std::fs::File::open).transpose()?);
    Ok(())
}

#[pyfunction]
fn seed_entropy(seed: Option<u64>) {
    shm::entropy::seed(seed);
}

#[pyfunction]
fn use_portable_backing() {
    shm::system::use_portable();
}

#[pyfunction]
fn key_slot(key: &Bound<PyAny>) -> PyResult<u16> {
    bytes_of(key, slot_of)
}

#[pyfunction]
fn key_slots(keys: &Bound<PyAny>) -> PyResult<Vec<u16>> {
    keys.try_iter()?.map(|key| bytes_of(&key?, slot_of)).collect()
}

/// `so_far`: of what stands before.
#[pyfunction]
#[pyo3(name = "crc32c", signature = (data, so_far = 0))]
fn checksum(data: &[u8], so_far: u32) -> u32 {
    crc32c::crc32c_append(so_far, data)
}

// Pins and the readers' serial counters rely on the GIL.
#[pymodule(gil_used = true)]
fn _engine(module: &Bound<PyModule>) -> PyResult<()> {
    let py = module.py();
    // Now rather than at the first attach: it is free while the process has one thread.
    shm::system::register_for_barriers();
    let is_debug_build = cfg!(all(debug_assertions, not(feature = "checked")));
    if is_debug_build {
        let warnings = py.import("warnings")?;
        warnings.call_method1("warn", ("shmcache._engine is a debug build: slow, not for use",))?;
    }
    module.add("DEBUG_BUILD", is_debug_build)?;
    module.add("HAS_ASSERTIONS", cfg!(debug_assertions))?;
    export!(module.add, layout: LAYOUT_VERSION TREE_LAYOUT_VERSION);
    export!(module.add, layout: LOG_VERSION RECORDS_VERSION);
    export!(module.add, layout: SLOT_COUNT MAX_KEY_BYTES MAX_VALUE_BYTES MIN_MEMORY_BYTES);
    export!(module.add, decode: MAX_BATCH_COMMANDS MAX_TRANSACTION_COMMANDS);
    export!(module.add, batch: FLAG_TRANSACTION FLAG_READ_ONLY);
    export!(module.add, pool: ROOM_DIVISOR);
    module.add("BOOT_CLOCK", shm::system::CLOCK_BOOTTIME)?;
    module.add("PACKED_ELEMENT_BYTES_MAX", shm::tree::PACKED_ELEMENT_BYTES_MAX)?;
    module.add("SHARE_MINIMUM_DIVISOR", limit::MINIMUM_DIVISOR)?;
    let (frames, hub) = (PyDict::new(py), PyDict::new(py));
    export!(frames.set_item, header: VERSION SLOT_MAX TRANSACTION READ_ONLY CONTROL ERROR OPTIONS HOST_CLOCK FORWARDED SCRIPTS);
    export!(hub.set_item, hub_wire: SUBSCRIBE UNSUBSCRIBE REQUEST FRAME PREFIX_BYTES CHANNEL PATTERN SHARD PROBE VERSION);
    export!(hub.set_item, hub_wire: REFUSED FOREIGN HEADER_BYTES NAME_BYTES_MAX PAYLOAD_BYTES_MAX SUBSCRIPTIONS_MAX);
    export!(module.add, layout: PAGE_BYTES);
    export!(module.add, line: FRAME_HEADER_BYTES);
    export!(module.add, record: FLAGS_AT FLAG_MORE);
    export!(module.add, leases: MAX_LEASE_MS);
    export!(module.add, large: COMPACT_ENTRIES_MAX);
    module.add("FRAME_HEADER", frames)?;
    module.add("HUB_WIRE", hub)?;
    module.add("POLICIES", PyTuple::new(py, Policy::ALL.map(|(name, _)| name))?)?;
    module.add("FAIL_POINTS", PyTuple::new(py, FAIL_POINTS.iter().map(|(name, _)| *name))?)?;
    let prefixes = (0..databases::COUNT).map(|database| PyBytes::new(py, &databases::prefix(database)));
    module.add("DATABASE_PREFIXES", PyTuple::new(py, prefixes)?)?;
    module.add("PART_PREFIX", PyBytes::new(py, &PREFIX))?;
    module.add("EVENTS_TAILER_NAME", shm::log::body::EVENTS_TAILER)?;
    module.add("MARK_KEY", PyBytes::new(py, &shm::log::body::MARK_KEY))?;
    functions!(module, arm_fail_point)?;
    module.add("BACKGROUND_WORK", PyTuple::new(py, shm::slowdown::WORK_NAMES)?)?;
    functions!(module, slow_down, seed_entropy, use_portable_backing, glob_matches, merge_info, key_slot, key_slots, checksum)?;
    acks::register(module)?;
    acl::register(module)?;
    blocks::register(module)?;
    values::envelopes::register(module)?;
    errors::register(module)?;
    following::register(module)?;
    reading::stream::register(module)?;
    reading::survey::register(module)?;
    reading::caches::register(module)?;
    reading::call_site::register(module)?;
    reading::fetcher::register(module)?;
    interrupts::register(module)?;
    owning::decisions::register(module)?;
    dispatcher::register(module)?;
    dumps::register(module)?;
    classes!(module, embedded::PyEmbedded, embedded_hub::PyEmbeddedHub, embedded_hub::PyEmbeddedSub)?;
    lines::register(module)?;
    #[cfg(target_os = "linux")]
    module.add_class::<hub::PyHubCore>()?;
    classes!(module, reading::changes::PyWatchedKeys, reading::summary::PySummaries)?;
    reading::near::register(module)?;
    owning::owner::register(module)?;
    #[cfg(target_os = "linux")]
    port::register(module)?;
    pages::register(module)?;
    permits::register(module)?;
    owning::claims::register(module)?;
    owning::parked::register(module)?;
    owning::suspended::register(module)?;
    reading::reader::register(module)?;
    results::register(module)?;
    #[cfg(target_os = "linux")]
    router::register(module)?;
    rows::register(module)?;
    keys::register(module)?;
    reading::curve::register(module)?;
    regions::register(module)?;
    reading::samples::register(module)?;
    owning::scripts::register(module)?;
    values::value_packer::register(module)?;
    values::value_unpacker::register(module)?;
    values::buffers::register(module)?;
    values::seals::register(module)?;
    log::register(module)?;
    Ok(())
}
