//! `Reader`: all shards of an instance, lock-free. Its `get` is the hottest path of the project.

use crate::convert::{borrow_bytes, borrow_fd, bytes_of, served_slots, slot_bitmap, slot_table, value_object, PySink};
use crate::errors::{self, EngineError};
use crate::regions::header_dict;
use protocol::{resolve, table, Fail};
use pyo3::exceptions::PyMemoryError;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::{PyBytes, PyDict, PyList, PyTuple};
use protocol::reply::REPLY_BYTES_MAX;
use reads::local::ShardWalk;
use reads::scan;
use reads::shards::Shards;
use reads::view::Busy;
use shm::caches::functions::Counts;
use shm::caches::Caches;
use shm::layout::{header, Kind};
use shm::memory::ReaderMap;
use shm::reader::digest::SlotEntry;
use shm::reader::moment::{Moment, CHANGES};
use shm::reader::prefetch::{prefetch, KEYS_AHEAD};
use shm::reader::route::Route;
use shm::reader::{Glimpse, ShardReader, Unread};
use smallvec::SmallVec;
use std::borrow::Cow;
use std::sync::atomic::Ordering::Relaxed;
use std::ops::Deref;

#[pyclass(name = "Reader", module = "shmcache._engine", frozen, weakref, mapping)]
pub struct PyReader {
    pub(crate) all: Shards,
    pub(super) decode: bool,
    pub(super) caches: Option<Caches>,
}

impl Deref for PyReader {
    type Target = Shards;

    #[inline]
    fn deref(&self) -> &Shards {
        &self.all
    }
}

/// Key, stamp, node, digest.
type SlotRow<'py> = (Bound<'py, PyBytes>, u64, u16, u64);
type TypedKey = (Vec<u8>, &'static str);

impl PyReader {
    pub fn shard(&self, shard: usize) -> PyResult<&ShardReader> {
        self.shards
            .get(shard)
            .ok_or_else(|| EngineError::new_err(format!("there is no shard {shard}")))
    }

    #[inline]
    fn read_value<'py>(&self, py: Python<'py>, key: &[u8]) -> PyResult<Option<Bound<'py, PyAny>>> {
        let shard = self.shard_of(key);
        self.read_hashed(py, shard, shard.hash(key), key)
    }

    #[inline]
    fn read_hashed<'py>(
        &self,
        py: Python<'py>,
        shard: Route,
        hash: u64,
        key: &[u8],
    ) -> PyResult<Option<Bound<'py, PyAny>>> {
        match self.find(py, shard, hash, key, Alone)? {
            None => Ok(None),
            Some((kind, value)) if kind == Kind::String as u8 => Ok(Some(value)),
            Some(_) => Err(errors::fail(py, Fail::wrong_type())),
        }
    }

    /// A key's value and kind.
    #[inline]
    fn find<'a, 'py>(
        &'a self,
        py: Python<'py>,
        shard: Route<'a>,
        hash: u64,
        key: &[u8],
        look: impl Look<'a>,
    ) -> PyResult<Option<(u8, Bound<'py, PyAny>)>> {
        let found = if self.decode {
            find_text(py, shard, hash, key, look)?
        } else {
            let bytes = look.read(shard, hash, key, |map, glimpse| {
                let length = glimpse.meta.value_bytes() as usize;
                let bytes = PyBytes::new_with(py, length, |buffer| {
                    map.read(glimpse.offset.at() + glimpse.meta.value_at(), buffer);
                    Ok(())
                });
                // A `PyResult` is too large to pass through the lookup in registers.
                (glimpse.meta.kind_code(), bytes.ok())
            });
            match bytes.map_err(errors::unread)? {
                Some((kind, bytes)) => Some((kind, bytes.ok_or_else(|| PyMemoryError::new_err(()))?.into_any())),
                None => None,
            }
        };
        shard.count(found.is_some());
        Ok(found)
    }

    /// The value of one of several keys; None also for what is no string, as in Redis. `again` as in `Moment::read`.
    #[inline]
    fn read_among<'a, 'py>(
        &'a self,
        py: Python<'py>,
        moment: &mut Moment<'a>,
        key: &Bound<'py, PyAny>,
        (shard, hash): (Route<'a>, u64),
        again: Option<usize>,
    ) -> PyResult<Option<Bound<'py, PyAny>>> {
        let found = bytes_of(key, |key| self.find(py, shard, hash, key, Among(moment, again)))??;
        Ok(found.filter(|(kind, _)| *kind == Kind::String as u8).map(|(_, value)| value))
    }
}

/// `PyReader::find` with `decode`. Out of line, it keeps the code of the usual GET compact.
#[inline(never)]
fn find_text<'a, 'py>(py: Python<'py>, shard: Route<'a>, hash: u64, key: &[u8], look: impl Look<'a>) -> PyResult<Option<(u8, Bound<'py, PyAny>)>> {
    let text = look.read(shard, hash, key, |map, glimpse| {
        (glimpse.meta.kind_code(), copy_value(map, glimpse))
    });
    Ok(match text.map_err(errors::unread)? {
        // The bytes of another kind are no text, and the caller discards them.
        Some((kind, data)) => Some((kind, value_object(py, &data, kind == Kind::String as u8)?)),
        None => None,
    })
}

/// How a key is looked at.
trait Look<'a> {
    fn read<T>(
        self,
        shard: Route<'a>,
        hash: u64,
        key: &[u8],
        copy: impl FnMut(&ReaderMap, Glimpse) -> T,
    ) -> Result<Option<T>, Unread>;
}

struct Alone;

impl<'a> Look<'a> for Alone {
    #[inline]
    fn read<T>(
        self,
        shard: Route<'a>,
        hash: u64,
        key: &[u8],
        copy: impl FnMut(&ReaderMap, Glimpse) -> T,
    ) -> Result<Option<T>, Unread> {
        shard.read_hashed(hash, key, copy)
    }
}

/// Together with others; the second field as in `Moment::read`.
struct Among<'b, 'a>(&'b mut Moment<'a>, Option<usize>);

impl<'a> Look<'a> for Among<'_, 'a> {
    #[inline]
    fn read<T>(
        self,
        shard: Route<'a>,
        hash: u64,
        key: &[u8],
        copy: impl FnMut(&ReaderMap, Glimpse) -> T,
    ) -> Result<Option<T>, Unread> {
        self.0.read(shard, hash, key, self.1, copy)
    }
}

fn copy_value(map: &ReaderMap, glimpse: Glimpse) -> Vec<u8> {
    let mut data = vec![0; glimpse.meta.value_bytes() as usize];
    map.read(glimpse.offset.at() + glimpse.meta.value_at(), &mut data);
    data
}

#[pymethods]
impl PyReader {
    #[new]
    #[pyo3(signature = (shards, slots, decode = false, cluster_fd = None, caches_fd = None))]
    fn new(shards: &Bound<PyAny>, slots: &[u8], decode: bool, cluster_fd: Option<i32>, caches_fd: Option<i32>) -> PyResult<PyReader> {
        let caches = caches_fd.as_ref().map(borrow_fd).transpose()?.and_then(|fd| Caches::open(fd).ok());
        let served = cluster_fd.map(served_slots).transpose()?;
        let open = |pair: PyResult<Bound<PyAny>>| {
            let (data, hints) = pair?.extract()?;
            let mut shard = ShardReader::open(borrow_fd(&data)?, borrow_fd(&hints)?).map_err(errors::own)?;
            served.iter().for_each(|served| shard.set_served(served.clone()));
            // Commands hold the GIL, except in the threads of the Redis port (`port.rs`).
            shard.set_serial(true);
            Ok(shard)
        };
        let shards = shards.try_iter()?.map(open).collect::<PyResult<Vec<_>>>()?;
        let slots = slot_table(slots, shards.len())?;
        Ok(PyReader { all: Shards { shards: shards.into(), slots: slots.into() }, decode, caches })
    }

    #[pyo3(signature = (key, stamp, tags, /))]
    fn hides(&self, key: &[u8], stamp: Option<u64>, tags: Vec<PyBackedBytes>) -> bool {
        let stamp = stamp.or_else(|| self.has_marks().then(|| self.stamp_of(key).unwrap_or(Some(1)))?);
        stamp.is_some_and(|stamp| self.is_invalid(key, stamp, tags.iter().map(Deref::deref)))
    }

    #[pyo3(signature = (key, stamp, /))]
    fn is_marked(&self, key: &[u8], stamp: u64) -> bool {
        self.caches.as_ref().is_some_and(|caches| caches.hides(key, stamp, std::iter::empty()))
    }

    /// The value of a tag and its PTTL, which count as no read. None and 0 if the worker has to be asked.
    #[pyo3(signature = (tag, /))]
    fn generation<'py>(&self, py: Python<'py>, tag: &[u8]) -> (Option<Bound<'py, PyBytes>>, i64) {
        let (shard, mut value) = (self.shard_of(tag), [0; 8]);
        let deadline = shard.read(tag, |map, Glimpse { offset, meta }| {
            (meta.kind_code() == Kind::String as u8 && meta.value_bytes() == 8).then(|| {
                map.read(offset.at() + meta.value_at(), &mut value);
                map.deadline(offset, meta)
            })
        });
        match deadline {
            Ok(Some(Some(0))) => (Some(PyBytes::new(py, &value)), -1),
            Ok(Some(Some(deadline))) => (Some(PyBytes::new(py, &value)), deadline.saturating_sub(shard.time_ms()) as i64),
            Ok(None) => (None, -2),
            _ => (None, 0),
        }
    }

    #[pyo3(signature = (key, hits, misses, /))]
    fn count(&self, key: &[u8], hits: u64, misses: u64) {
        let shard = self.shard_of(key);
        shard.count_many(true, hits);
        shard.count_many(false, misses);
    }

    #[pyo3(signature = (row, counts, /))]
    pub(super) fn count_function(&self, row: &[u8], counts: Counts) {
        self.caches.iter().for_each(|caches| caches.count(row, counts));
    }

    #[pyo3(signature = (key, /))]
    fn get<'py>(&self, py: Python<'py>, key: &Bound<'py, PyAny>) -> PyResult<Option<Bound<'py, PyAny>>> {
        bytes_of(key, |key| self.read_value(py, key))?
    }

    /// The same as `get`. A slot needs no parsing of arguments.
    fn __getitem__<'py>(&self, py: Python<'py>, key: &Bound<'py, PyAny>) -> PyResult<Option<Bound<'py, PyAny>>> {
        self.get(py, key)
    }

    #[pyo3(signature = (key, field, /))]
    fn hget<'py>(
        &self,
        py: Python<'py>,
        key: &Bound<'py, PyAny>,
        field: &Bound<'py, PyAny>,
    ) -> PyResult<Option<Bound<'py, PyAny>>> {
        self.find_field(py, key, field)
    }

    #[pyo3(signature = (key, member, /))]
    fn zscore(&self, py: Python, key: &Bound<PyAny>, member: &Bound<PyAny>) -> PyResult<Option<f64>> {
        self.find_score(py, key, member)
    }

    #[pyo3(signature = (key, member, /))]
    fn sismember<'py>(&self, py: Python<'py>, key: &Bound<'py, PyAny>, member: &Bound<'py, PyAny>) -> PyResult<u8> {
        Ok(self.find_member(py, key, member)? as u8)
    }

    #[pyo3(signature = (keys, /))]
    fn mget<'py>(&self, py: Python<'py>, keys: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyList>> {
        // The list of references keeps the keys alive whatever runs while values are made.
        let keys: Vec<Bound<PyAny>> = match keys.cast_exact::<PyList>() {
            Ok(list) => list.iter().collect(),
            Err(_) => keys.try_iter()?.collect::<PyResult<_>>()?,
        };
        let mut hashed = Vec::with_capacity(keys.len());
        for key in &keys {
            hashed.push(bytes_of(key, |key| {
                let shard = self.shard_of(key);
                (shard, shard.hash(key))
            })?);
        }
        let mut moment = Moment::with_capacity(keys.len());
        let mut values = Vec::with_capacity(keys.len());
        let (bytes_max, mut bytes) = (REPLY_BYTES_MAX.load(Relaxed), 0);
        for index in 0..keys.len() {
            if index.is_multiple_of(KEYS_AHEAD) {
                prefetch(hashed[index..].iter().map(|(route, hash)| (route.shard, *hash)));
            }
            values.push(self.read_among(py, &mut moment, &keys[index], hashed[index], None)?);
            if bytes_max != usize::MAX {
                bytes += values[index].as_ref().map_or(Ok(0), |value| value.len())?;
                if bytes > bytes_max {
                    return Err(errors::fail(py, protocol::Refused::ReplyTooLarge.into()));
                }
            }
        }
        for _ in 0..CHANGES {
            let changed = moment.changed().map_err(errors::unread)?;
            if changed.is_empty() {
                return PyList::new(py, values);
            }
            for index in changed {
                values[index] = self.read_among(py, &mut moment, &keys[index], hashed[index], Some(index))?;
            }
        }
        Err(errors::unread(Unread::Busy))
    }

    #[pyo3(signature = (key, /))]
    fn get_stamped<'py>(&self, py: Python<'py>, key: &Bound<'py, PyAny>) -> PyResult<Option<(Bound<'py, PyAny>, u64)>> {
        bytes_of(key, |key| {
            let shard = self.shard_of(key);
            let found = shard.read(key, |map, glimpse| {
                (glimpse.meta.kind_code(), map.stamp(glimpse.offset), copy_value(map, glimpse))
            });
            let found = found.map_err(errors::unread)?;
            shard.count(found.is_some());
            match found {
                None => Ok(None),
                Some((kind, stamp, data)) if kind == Kind::String as u8 => {
                    Ok(Some((value_object(py, &data, self.decode)?, stamp)))
                }
                Some(_) => Err(errors::fail(py, Fail::wrong_type())),
            }
        })?
    }

    #[pyo3(signature = (*args))]
    pub(crate) fn command<'py>(&self, py: Python<'py>, args: &Bound<'py, PyTuple>) -> PyResult<Bound<'py, PyAny>> {
        let objects: SmallVec<_, 4> = args.iter_borrowed().collect();
        let mut words = SmallVec::<Cow<[u8]>, 4>::new();
        for arg in &objects {
            words.push(borrow_bytes(arg)?);
        }
        let args: SmallVec<&[u8], 4> = words.iter().map(Deref::deref).collect();
        let spec = resolve(&args).map_err(|fail| errors::fail(py, fail))?;
        if spec.flags & table::LOCAL == 0 {
            return Err(EngineError::new_err(format!("{} is not answered from shared memory", spec.name)));
        }
        let mut sink = PySink::new(py, self.decode);
        self.read_locally(py, |local| match spec.has_keys() {
            true => local.read(spec, &args, &mut sink),
            false => local.over_all_shards(spec.command, &args, &mut sink),
        })?;
        sink.finish()
    }

    #[pyo3(signature = (shard, cursor, r#match, count, kind))]
    fn scan<'py>(
        &self,
        py: Python<'py>,
        shard: usize,
        cursor: u64,
        r#match: Option<&[u8]>,
        count: u64,
        kind: Option<&str>,
    ) -> PyResult<(u64, Bound<'py, PyList>)> {
        let reader = self.shard(shard)?;
        let mut walk = ShardWalk::new(reader);
        let step = scan::ScanArgs { cursor, pattern: r#match, count, kind: kind.map(str::as_bytes) }.step(&mut walk);
        let (next, keys) = step.map_err(|Busy| errors::unread(walk.failed.unwrap_or(Unread::Busy)))?;
        let keys = keys
            .iter()
            .map(|key| value_object(py, key, self.decode))
            .collect::<PyResult<Vec<_>>>()?;
        Ok((next, PyList::new(py, keys)?))
    }

    /// Whether a shard has more than it may, and evicts nothing, or so little that it would not help.
    #[getter(is_full)]
    fn get_is_full(&self) -> bool {
        self.is_full()
    }

    /// Whether other databases than 0 may have keys.
    #[getter(has_databases)]
    fn get_has_databases(&self) -> bool {
        self.has_databases()
    }

    #[pyo3(signature = (shard, now_ms, keys_only=false))]
    fn slot_digests<'py>(&self, py: Python<'py>, shard: usize, now_ms: u64, keys_only: bool) -> PyResult<Bound<'py, PyBytes>> {
        let reader = self.shard(shard)?;
        let digests = py.detach(|| reader.slot_digests(now_ms, keys_only)).map_err(errors::unread)?;
        let bytes: Vec<u8> = digests.into_iter().flat_map(u64::to_le_bytes).collect();
        Ok(PyBytes::new(py, &bytes))
    }

    fn large_keys(&self, py: Python, shard: usize, cursor: u64, count: usize) -> PyResult<(u64, Vec<TypedKey>)> {
        let reader = self.shard(shard)?;
        let (next, keys) = py.detach(|| reader.large_keys(cursor, count)).map_err(errors::unread)?;
        Ok((next, keys.into_iter().map(|(key, kind)| (key, kind.name())).collect()))
    }

    #[pyo3(signature = (shard, slots, now_ms, max_entries, keys_only=false))]
    fn slot_entries<'py>(
        &self,
        py: Python<'py>,
        shard: usize,
        slots: &[u8],
        now_ms: u64,
        max_entries: usize,
        keys_only: bool,
    ) -> PyResult<Vec<SlotRow<'py>>> {
        let reader = self.shard(shard)?;
        let slots = slot_bitmap(slots)?;
        let entries = py
            .detach(|| reader.slot_entries(slots, now_ms, max_entries, keys_only))
            .map_err(|error| errors::unlisted(error, max_entries))?;
        let row = |entry: SlotEntry| (PyBytes::new(py, &entry.key), entry.stamp, entry.node, entry.digest);
        Ok(entries.into_iter().map(row).collect())
    }

    fn applied_position(&self, shard: usize) -> PyResult<u64> {
        Ok(self.shard(shard)?.header_acquire(header::APPLIED_POSITION))
    }

    fn prepared(&self, shard: usize) -> PyResult<u64> {
        // Who finds none finds in the log what there was (`owner/prepared.rs`).
        Ok(self.shard(shard)?.header_acquire(header::PREPARED_TOKEN))
    }

    fn shard_info<'py>(&self, py: Python<'py>, shard: usize) -> PyResult<Bound<'py, PyDict>> {
        let reader = self.shard(shard)?;
        header_dict(py, |field| reader.header(field))
    }
}

#[pyfunction]
fn limit_replies(bytes_max: usize) {
    REPLY_BYTES_MAX.store(bytes_max, Relaxed);
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    module.add("RESP_SOCKET_BYTES_MAX", protocol::reply::SOCKET_BYTES_MAX)?;
    classes!(module, PyReader)?;
    functions!(module, limit_replies)
}
