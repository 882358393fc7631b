//! `Fetcher`: a hit of `shmcache.Cache` in one call. It finds the key, checks freshness and tags, and makes the value.

use super::reader::PyReader;
use super::receipts::PyReceipt;
use super::value_file::{PyValueFile, Version};
use super::views::{wrap, PyView, Viewers};
use crate::interrupts::keep_interrupt;
use crate::values::envelopes::plain_value;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyInt, PyMemoryView, PySlice, PyString};
use pyo3::IntoPyObjectExt;
use shm::envelope::{self, Envelope, Fingerprint};
use shm::layout::Kind;
use shm::memory::ReaderMap;
use shm::reader::route::Route;
use shm::reader::{Glimpse, ShardReader, Unread};
use smallvec::SmallVec;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::Arc;

/// A key behind its cache's prefix.
type Name = SmallVec<[u8; 128]>;
/// Values up to this size are copied to the stack first, larger ones into a `bytes` object.
const SMALL_BYTES: usize = 512;
/// From this size on, a value is read as a file.
const FILE_BYTES: usize = 64 << 10;

/// What stays when a cache attaches anew.
struct Cache {
    prefix: Vec<u8>,
    unpack: Py<PyAny>,
    missing: Py<PyAny>,
    unsure: Py<PyAny>,
    hits: AtomicU64,
}

#[pyclass(name = "Fetcher", module = "shmcache._engine", frozen)]
pub struct PyFetcher {
    cache: Arc<Cache>,
    attached: Option<Attached>,
}

struct Attached {
    viewers: Arc<Viewers>,
    /// Decodes large values, and all that is neither bytes, text nor msgpack.
    decode: Py<PyAny>,
    table_in: Py<PyAny>,
}

/// The first eight bytes of a value, which may begin inside a word.
#[inline]
fn first_bytes(map: &ReaderMap, at: u64) -> [u8; 8] {
    let mut bytes = [0; 8];
    map.read(at, &mut bytes);
    bytes
}

/// Copies what may be the value's envelope to `start`, and returns its length.
#[inline(always)]
pub fn copy_envelope(map: &ReaderMap, glimpse: Glimpse, start: &mut [u8]) -> usize {
    let (at, length) = (glimpse.offset.at() + glimpse.meta.value_at(), glimpse.meta.value_bytes() as usize);
    let bytes = if length < 8 { 0 } else { envelope::claimed_bytes(u64::from_le_bytes(first_bytes(map, at))).min(length) };
    map.read(at, &mut start[..bytes]);
    bytes
}

/// Whether a value is fresh, and all its tags still have the generations that it names.
pub fn is_current(reader: &PyReader, envelope: &Envelope) -> Result<bool, Unread> {
    for &(key, generation) in &envelope.tags {
        let is_same = reader.shard_of(key).read(key, |map, glimpse| {
            glimpse.meta.value_bytes() == 8 && first_bytes(map, glimpse.offset.at() + glimpse.meta.value_at())[..] == generation[..]
        })?;
        if is_same != Some(true) {
            return Ok(false);
        }
    }
    Ok(envelope.fresh_until_ms == 0 || reader.shards[0].time_ms() < envelope.fresh_until_ms)
}

/// None unless the value is current.
#[inline(never)]
fn decode_file<'py>(reader: &PyReader, decode: &Bound<'py, PyAny>, name: &[u8], mut file: PyValueFile, expected: Option<&Fingerprint>) -> PyResult<Option<Bound<'py, PyAny>>> {
    let start = file.read(decode.py(), Some(envelope::BYTES_MAX))?;
    let (envelope, _) = Envelope::read(start.as_bytes()).unwrap_or_default();
    let is_hit = envelope::matches(envelope.fingerprint, expected) && is_current(reader, &envelope) == Ok(true);
    is_hit.then(|| decode.call1((name, &start, file))).transpose()
}

/// A value that is pinned, or else copied.
struct InPlace<'py> {
    envelope_bytes: usize,
    length: usize,
    stamp: u64,
    data: Result<PyView, PyResult<Bound<'py, PyBytes>>>,
}

impl<'py> InPlace<'py> {
    /// Copies the envelope to `start`. The inner None: the key has another type.
    #[inline(always)]
    fn find(py: Python<'py>, viewers: &Arc<Viewers>, shard: Route, name: &[u8], start: &mut [u8]) -> Result<Option<Option<Self>>, Unread> {
        shard.read(name, |map, glimpse| {
            (glimpse.meta.kind_code() == Kind::String as u8).then(|| {
                let (at, length) = (glimpse.offset.at() + glimpse.meta.value_at(), glimpse.meta.value_bytes() as usize);
                let envelope_bytes = copy_envelope(map, glimpse, start);
                let copy = |buffer: &mut [u8]| {
                    map.read(at, buffer);
                    Ok(())
                };
                let data = viewers.pin(&shard, map, at, length as u64).ok_or_else(|| PyBytes::new_with(py, length, copy));
                InPlace { envelope_bytes, length, stamp: map.stamp(glimpse.offset), data }
            })
        })
    }

    /// A read-only buffer of the bytes from `at` on.
    #[inline(always)]
    fn buffer(self, py: Python<'py>, at: usize) -> PyResult<Bound<'py, PyAny>> {
        match self.data {
            Ok(view) => Bound::new(py, view.skip(at)).map(Bound::into_any),
            Err(copy) => PyMemoryView::from(copy?.as_any())?.get_item(PySlice::new(py, at as isize, isize::MAX, 1)),
        }
    }
}

impl PyFetcher {
    /// None for an unusual type: Python knows what to make of it.
    #[inline]
    fn name(&self, key: &Bound<PyAny>, name: &mut Name) -> Option<()> {
        name.extend_from_slice(&self.cache.prefix);
        if let Ok(text) = key.cast_exact::<PyString>() {
            name.extend_from_slice(text.to_str().ok()?.as_bytes());
        } else if let Ok(bytes) = key.cast_exact::<PyBytes>() {
            name.extend_from_slice(bytes.as_bytes());
        } else {
            let number: i64 = key.cast_exact::<PyInt>().ok()?.extract().ok()?;
            name.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
        }
        Some(())
    }

    /// Whether a value without an envelope may be that of a tag or lock. `cache/encoding/reserved.py` decides.
    #[inline]
    fn may_be_reserved(&self, name: &[u8], value_bytes: usize) -> bool {
        let key = &name[self.cache.prefix.len()..];
        match value_bytes {
            8 => key.starts_with(b"tag:"),
            24 => key.starts_with(b"lock:"),
            _ => false,
        }
    }

    /// None: it is not a plain hit or miss.
    #[inline(always)]
    fn find<'py>(&self, key: &Bound<'py, PyAny>, expected: Option<&Fingerprint>) -> PyResult<Option<Bound<'py, PyAny>>> {
        let (py, mut name) = (key.py(), Name::new());
        let (Some(Attached { viewers, decode, .. }), Some(())) = (&self.attached, self.name(key, &mut name)) else {
            return Ok(None);
        };
        let (reader, mut small, mut version) = (viewers.reader.get(), [0; SMALL_BYTES], None);
        let shard = reader.shard_of(&name);
        let found = shard.read(&name, |map, glimpse| {
            let (at, length) = (glimpse.offset.at() + glimpse.meta.value_at(), glimpse.meta.value_bytes() as usize);
            let copy = |buffer: &mut [u8]| {
                map.read(at, buffer);
                Ok(())
            };
            let large = match small.get_mut(..length) {
                Some(buffer) => copy(buffer).map(|()| None),
                None if length >= FILE_BYTES => {
                    version = Some(Version::of(map, glimpse));
                    Ok(None)
                }
                None => PyBytes::new_with(py, length, copy).map(Some),
            };
            (glimpse.meta.kind_code() == Kind::String as u8, length, large)
        });
        let (length, large) = match found {
            Ok(Some((true, FILE_BYTES.., _))) => {
                let file = PyValueFile::new(viewers.reader.clone_ref(py), &name, version.expect("the lookup has set it"));
                return Ok(decode_file(reader, decode.bind(py), &name, file, expected)?.inspect(|_| self.count_hit(&shard)));
            }
            Ok(Some((true, length, large))) => (length, large?),
            Ok(None) => {
                shard.count(false);
                return Ok(Some(self.cache.missing.bind(py).clone()));
            }
            _ => return Ok(None),
        };
        let data = large.as_ref().map_or_else(|| &small[..length], |large| large.as_bytes());
        let value = match Envelope::read(data) {
            None if self.may_be_reserved(&name, length) => return Ok(None),
            None => plain_value(py, data),
            Some((envelope, _)) if !envelope::matches(envelope.fingerprint, expected) => return Ok(None),
            Some((envelope, _)) if is_current(reader, &envelope) != Ok(true) => return Ok(None),
            Some((envelope, at)) => match (envelope.kind, &large) {
                (envelope::BYTES, _) => PyBytes::new(py, &data[at..]).into_any(),
                (envelope::TEXT, _) => PyString::from_bytes(py, &data[at..])?.into_any(),
                (envelope::MSGPACK, _) => self.cache.unpack.bind(py).call1((&data[at..],))?,
                (kind, large) => {
                    let stored = large.clone().unwrap_or_else(|| PyBytes::new(py, data));
                    decode.bind(py).call1((&name[..], stored, py.None(), if kind == envelope::PICKLE { at } else { 0 }))?
                }
            },
        };
        self.count_hit(&shard);
        Ok(Some(value))
    }

    /// As `find`, without a copy if the value can be pinned. A value that is not current is missing.
    fn find_view<'py>(&self, key: &Bound<'py, PyAny>) -> PyResult<Option<Bound<'py, PyAny>>> {
        let (py, mut name) = (key.py(), Name::new());
        let (Some(Attached { viewers, table_in, .. }), Some(())) = (&self.attached, self.name(key, &mut name)) else {
            return Ok(None);
        };
        let (reader, mut start) = (viewers.reader.get(), [0; envelope::BYTES_MAX]);
        let shard = reader.shard_of(&name);
        let miss = || {
            shard.count(false);
            Ok(Some(self.cache.missing.bind(py).clone()))
        };
        let found = match InPlace::find(py, viewers, shard, &name, &mut start) {
            Ok(Some(Some(found))) => found,
            Ok(None) => return miss(),
            _ => return Ok(None),
        };
        let (envelope, at) = Envelope::read(&start[..found.envelope_bytes]).unwrap_or_default();
        if at == 0 && self.may_be_reserved(&name, found.length) {
            return Ok(None);
        }
        match is_current(reader, &envelope) {
            Ok(true) => {}
            Ok(false) => return miss(),
            Err(_) => return Ok(None),
        }
        let payload = found.buffer(py, at)?;
        let value = match envelope.kind {
            envelope::ARROW => Some(table_in.bind(py).call1((payload,))?),
            _ => wrap(&payload, &envelope)?,
        };
        Ok(value.inspect(|_| self.count_hit(&shard)))
    }

    fn find_pinned<'py>(&self, key: &Bound<'py, PyAny>, expected: Option<&Fingerprint>) -> PyResult<Option<Bound<'py, PyAny>>> {
        let (py, mut name) = (key.py(), Name::new());
        let (Some(Attached { viewers, .. }), Some(())) = (&self.attached, self.name(key, &mut name)) else {
            return Ok(None);
        };
        let (reader, mut start) = (viewers.reader.get(), [0; envelope::BYTES_MAX]);
        let shard = reader.shard_of(&name);
        let found = match InPlace::find(py, viewers, shard, &name, &mut start) {
            Ok(Some(Some(found))) if !self.may_be_reserved(&name, found.length) => found,
            Ok(None) => {
                shard.count(false);
                return Ok(Some(self.cache.missing.bind(py).clone()));
            }
            _ => return Ok(None),
        };
        shard.count(true);
        let ((envelope, _), stamp) = (Envelope::read(&start[..found.envelope_bytes]).unwrap_or_default(), found.stamp);
        let is_hit = envelope::matches(envelope.fingerprint, expected) && is_current(reader, &envelope) == Ok(true);
        (PyMemoryView::from(&found.buffer(py, 0)?)?, stamp, is_hit).into_bound_py_any(py).map(Some)
    }

    fn find_receipt<'py>(&self, key: &Bound<'py, PyAny>, fingerprint: &Fingerprint, known: Option<&Bound<'py, PyReceipt>>) -> Option<PyResult<Bound<'py, PyAny>>> {
        let (viewers, mut name) = (&self.attached.as_ref()?.viewers, Name::new());
        if let Some(known) = known {
            self.count_hit(known.get().confirm::<true>(viewers.reader.get(), fingerprint)?.shard);
            return Some(Ok(known.clone().into_any()));
        }
        self.name(key, &mut name)?;
        Some(PyReceipt::of(viewers, &name, *fingerprint)?.into_bound_py_any(key.py()))
    }

    #[inline]
    fn count_hit(&self, shard: &ShardReader) {
        shard.count(true);
        // The interpreter's lock is held: no atomic addition is needed.
        self.cache.hits.store(self.cache.hits.load(Relaxed) + 1, Relaxed);
    }

    #[inline]
    fn or_unsure<'py>(&self, py: Python<'py>, found: PyResult<Option<Bound<'py, PyAny>>>) -> PyResult<Bound<'py, PyAny>> {
        match found {
            Ok(Some(value)) => Ok(value),
            Ok(None) => Ok(self.cache.unsure.bind(py).clone()),
            // The long way meets a value that cannot be decoded again, and counts it.
            Err(error) => keep_interrupt(py, error).map(|()| self.cache.unsure.bind(py).clone()),
        }
    }
}

#[pymethods]
impl PyFetcher {
    #[new]
    fn new(prefix: Vec<u8>, unpack: Py<PyAny>, missing: Py<PyAny>, unsure: Py<PyAny>) -> PyFetcher {
        let cache = Cache {
            prefix,
            unpack,
            missing,
            unsure,
            hits: AtomicU64::new(0),
        };
        PyFetcher {
            cache: Arc::new(cache),
            attached: None,
        }
    }

    fn attached(&self, reader: Py<PyReader>, decode: Py<PyAny>, table_in: Py<PyAny>, region_paths: Vec<(PathBuf, PathBuf)>) -> PyFetcher {
        let viewers = Viewers::new(reader, region_paths);
        PyFetcher {
            cache: self.cache.clone(),
            attached: Some(Attached { viewers, decode, table_in }),
        }
    }

    #[pyo3(signature = (key, /))]
    fn fetch<'py>(&self, py: Python<'py>, key: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        self.or_unsure(py, self.find(key, None))
    }

    #[pyo3(signature = (key, fingerprint, /))]
    fn fetch_matching<'py>(&self, py: Python<'py>, key: &Bound<'py, PyAny>, fingerprint: &[u8]) -> PyResult<Bound<'py, PyAny>> {
        self.or_unsure(py, self.find(key, Some(fingerprint.try_into()?)))
    }

    #[pyo3(signature = (key, fingerprint, known, /))]
    fn receipt<'py>(&self, key: &Bound<'py, PyAny>, fingerprint: &[u8], known: Option<&Bound<'py, PyReceipt>>) -> PyResult<Bound<'py, PyAny>> {
        self.or_unsure(key.py(), self.find_receipt(key, fingerprint.try_into()?, known).transpose())
    }

    #[pyo3(signature = (key, /))]
    fn view<'py>(&self, py: Python<'py>, key: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        self.or_unsure(py, self.find_view(key))
    }

    #[pyo3(signature = (key, fingerprint, /))]
    fn pin<'py>(&self, py: Python<'py>, key: &Bound<'py, PyAny>, fingerprint: Option<&[u8]>) -> PyResult<Bound<'py, PyAny>> {
        self.or_unsure(py, self.find_pinned(key, fingerprint.map(TryInto::try_into).transpose()?))
    }

    #[getter]
    fn hits(&self) -> u64 {
        self.cache.hits.load(Relaxed)
    }
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    module.add_class::<PyValueFile>()?;
    module.add_class::<PyReceipt>()?;
    module.add_class::<PyFetcher>()
}
