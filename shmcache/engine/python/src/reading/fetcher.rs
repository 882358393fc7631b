//! `Fetcher`: a hit of `shmcache.Cache` in one call. It finds the key, checks freshness and tags, and makes the value.

use super::key_plan::Name;
use super::reader::PyReader;
use super::receipts::PyReceipt;
use super::value_file::{PyValueFile, Version};
use super::views::{wrap, PyView, Viewers};
use crate::interrupts::keep_interrupt;
use crate::values::envelopes::plain_value;
use crate::values::seals::Codec;
use crate::values::value_unpacker::PyValueUnpacker;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyInt, PyMemoryView, PySlice, PyString};
use pyo3::IntoPyObjectExt;
use shm::clock::monotonic_coarse_us;
use shm::envelope::{self, Envelope, Fingerprint};
use shm::layout::Kind;
use shm::memory::ReaderMap;
use shm::reader::route::Route;
use shm::reader::{Glimpse, ShardReader, Unread};
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::Arc;

/// The memoized function or loader for whose row a hit counts.
type Loader<'a, 'py> = Option<&'a Bound<'py, PyAny>>;
/// Values up to this size are copied to the stack first, larger ones into a `bytes` object.
const SMALL_BYTES: usize = 512;
/// From this size on, a value is read as a file.
const FILE_BYTES: usize = 64 << 10;

/// What stays when a cache attaches anew.
struct Cache {
    prefix: Vec<u8>,
    unpack: Py<PyValueUnpacker>,
    missing: Py<PyAny>,
    unsure: Py<PyAny>,
    hits: AtomicU64,
    draws: Draws,
}

/// Chooses the hits that go into the table of functions: all of them at low rates, and at least one in `WEIGHT_MAX`.
#[derive(Default)]
struct Draws {
    hits: AtomicU64,
    /// The number of the next chosen hit, and for how many hits it stands, as a power of two.
    next: AtomicU64,
    weight_bits: AtomicU64,
    second: AtomicU64,
    in_second: AtomicU64,
}

impl Draws {
    const WEIGHT_MAX: u64 = 512;
    /// So many hits in a second are all chosen. Then the weight doubles after each `STEP` draws.
    const EXACT: u64 = 2000;
    const STEP: u64 = 500;

    /// Returns the weight of this draw. A geometric distance to the next one gives each hit the same chance.
    fn take(&self, hits: u64, random: u64) -> u64 {
        let second = monotonic_coarse_us() / 1_000_000;
        let count = if self.second.swap(second, Relaxed) == second { self.in_second.load(Relaxed) + 1 } else { 0 };
        self.in_second.store(count, Relaxed);
        let bits = ((count + Self::STEP).saturating_sub(Self::EXACT) / Self::STEP).min(Self::WEIGHT_MAX.ilog2().into());
        let chance = ((random >> 11) + 1) as f64 / (1u64 << 53) as f64;
        let skipped = if bits == 0 { 0.0 } else { chance.ln() / (1.0 - 1.0 / f64::from(1 << bits)).ln() };
        self.next.store(hits + 1 + skipped as u64, Relaxed);
        1 << self.weight_bits.swap(bits, Relaxed)
    }
}

#[pyclass(name = "Fetcher", module = "shmcache._engine", frozen)]
pub struct PyFetcher {
    cache: Arc<Cache>,
    attached: Option<Attached>,
}

struct Attached {
    viewers: Arc<Viewers>,
    codec: Codec,
    table_in: Py<PyAny>,
    row_name: Py<PyAny>,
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

/// A value's key and stamp, if there were marks of dropped writes before it was read.
pub type Suspect<'a> = Option<(&'a [u8], u64)>;

/// Whether a value is fresh, no dropped write concerns it, and all its tags still have the generations that it names.
#[inline]
pub fn is_current(reader: &PyReader, envelope: &Envelope, suspect: Suspect) -> Result<bool, Unread> {
    if suspect.is_some_and(|(name, stamp)| reader.is_invalid(name, stamp, envelope.tags.iter().map(|tag| tag.0))) {
        return Ok(false);
    }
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
fn decode_file<'py>(decode: &Bound<'py, PyAny>, name: &[u8], mut file: PyValueFile, accepts: impl Fn(&Envelope) -> bool) -> PyResult<Option<Bound<'py, PyAny>>> {
    let start = file.read(decode.py(), Some(envelope::BYTES_MAX))?;
    let (envelope, _) = Envelope::read(start.as_bytes()).unwrap_or_default();
    accepts(&envelope).then(|| decode.call1((name, &start, file))).transpose()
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
        name.extend_from_slice_copy(&self.cache.prefix);
        if let Ok(text) = key.cast_exact::<PyString>() {
            name.extend_from_slice_copy(text.to_str().ok()?.as_bytes());
        } else if let Ok(bytes) = key.cast_exact::<PyBytes>() {
            name.extend_from_slice_copy(bytes.as_bytes());
        } else {
            let number: i64 = key.cast_exact::<PyInt>().ok()?.extract().ok()?;
            name.extend_from_slice_copy(itoa::Buffer::new().format(number).as_bytes());
        }
        Some(())
    }

    /// Whether a value without an envelope may be that of a tag or lock. `cache/encoding/reserved.py` decides.
    #[inline]
    fn may_be_reserved(&self, name: &[u8], value_bytes: usize) -> bool {
        reads::reserved::has_reserved_shape(&name[self.cache.prefix.len()..], value_bytes)
    }

    #[inline(always)]
    fn accepts(&self, reader: &PyReader, envelope: &Envelope, expected: Option<&Fingerprint>, suspect: Suspect) -> bool {
        envelope::matches(envelope.fingerprint, expected) && is_current(reader, envelope, suspect) == Ok(true)
    }

    /// None: it is not a plain hit or miss.
    #[inline(always)]
    fn find<'py>(&self, key: &Bound<'py, PyAny>, expected: Option<&Fingerprint>, counts: bool, load: Loader) -> PyResult<Option<Bound<'py, PyAny>>> {
        let mut name = Name::new();
        self.name(key, &mut name).map_or(Ok(None), |()| self.find_named::<true>(key.py(), &name, expected, counts, load))
    }

    pub(super) fn prefix(&self) -> &[u8] {
        &self.cache.prefix
    }

    /// `fetch_matching` for a key that has its prefix.
    #[inline(always)]
    pub(super) fn fetch_named<'py>(&self, name: &Name, fingerprint: &[u8], row: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        self.or_unsure(row.py(), self.find_named::<true>(row.py(), name, Some(fingerprint.try_into()?), true, Some(row)))
    }

    #[inline(always)]
    fn find_named<'py, const UNPICKLES: bool>(&self, py: Python<'py>, name: &Name, expected: Option<&Fingerprint>, counts: bool, load: Loader) -> PyResult<Option<Bound<'py, PyAny>>> {
        let (Some(Attached { viewers, codec, .. }), name) = (&self.attached, &name[..]) else {
            return Ok(None);
        };
        let (reader, mut small, mut version) = (viewers.reader.get(), [0; SMALL_BYTES], None);
        let (shard, has_marks, mut suspect) = (reader.shard_of(name), reader.has_marks(), None);
        let found = shard.read(name, |map, glimpse| {
            suspect = has_marks.then(|| (name, map.stamp(glimpse.offset)));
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
                let file = PyValueFile::new(viewers.reader.clone_ref(py), name, version.expect("the lookup has set it"));
                let accepts = |envelope: &Envelope| (UNPICKLES || envelope.kind != envelope::PICKLE) && self.accepts(reader, envelope, expected, suspect);
                let value = decode_file(codec.decode.bind(py), name, file, accepts)?;
                return self.count_hit(&shard, counts && value.is_some(), load).map(|()| value);
            }
            Ok(Some((true, length, large))) => (length, large?),
            Ok(None) => {
                shard.count_many(false, counts.into());
                return Ok(Some(self.cache.missing.bind(py).clone()));
            }
            _ => return Ok(None),
        };
        let data = large.as_ref().map_or_else(|| &small[..length], |large| large.as_bytes());
        let value = match Envelope::read(data) {
            None if self.may_be_reserved(name, length) => return Ok(None),
            None if (has_marks || expected.is_some()) && !self.accepts(reader, &Envelope::default(), expected, suspect) => return Ok(None),
            None => plain_value(py, data),
            Some((envelope, _)) if !self.accepts(reader, &envelope, expected, suspect) => return Ok(None),
            Some((envelope, at)) => match envelope.kind {
                envelope::BYTES => PyBytes::new(py, &data[at..]).into_any(),
                envelope::TEXT => PyString::from_bytes(py, &data[at..])?.into_any(),
                envelope::MSGPACK => self.cache.unpack.get().unpack(py, &data[at..], None)?,
                envelope::PICKLE if !UNPICKLES => return Ok(None),
                kind => match codec.load(py, name, kind, data, at, large.as_ref())? {
                    Some(value) => value,
                    None => return Ok(None),
                },
            },
        };
        self.count_hit(&shard, counts, load)?;
        Ok(Some(value))
    }

    /// As `find`, without a copy if the value can be pinned. A value that is not current is missing.
    fn find_view<'py>(&self, key: &Bound<'py, PyAny>) -> PyResult<Option<Bound<'py, PyAny>>> {
        let (py, mut name) = (key.py(), Name::new());
        let (Some(Attached { viewers, table_in, .. }), Some(())) = (&self.attached, self.name(key, &mut name)) else {
            return Ok(None);
        };
        let (reader, mut start) = (viewers.reader.get(), [0; envelope::BYTES_MAX]);
        let (shard, has_marks) = (reader.shard_of(&name), reader.has_marks());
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
        match is_current(reader, &envelope, has_marks.then_some((&name, found.stamp))) {
            Ok(true) => {}
            Ok(false) => return miss(),
            Err(_) => return Ok(None),
        }
        let payload = found.buffer(py, at)?;
        let value = match envelope.kind {
            envelope::ARROW => Some(table_in.bind(py).call1((payload,))?),
            _ => wrap(&payload, &envelope)?,
        };
        self.count_hit(&shard, value.is_some(), None).map(|()| value)
    }

    fn find_pinned<'py>(&self, key: &Bound<'py, PyAny>, expected: Option<&Fingerprint>, counts: bool, load: Loader) -> PyResult<Option<Bound<'py, PyAny>>> {
        let (py, mut name) = (key.py(), Name::new());
        let (Some(Attached { viewers, .. }), Some(())) = (&self.attached, self.name(key, &mut name)) else {
            return Ok(None);
        };
        let (reader, mut start) = (viewers.reader.get(), [0; envelope::BYTES_MAX]);
        let (shard, has_marks) = (reader.shard_of(&name), reader.has_marks());
        let found = match InPlace::find(py, viewers, shard, &name, &mut start) {
            Ok(Some(Some(found))) if !self.may_be_reserved(&name, found.length) => found,
            Ok(None) => {
                shard.count_many(false, counts.into());
                return Ok(Some(self.cache.missing.bind(py).clone()));
            }
            _ => return Ok(None),
        };
        let ((envelope, _), stamp) = (Envelope::read(&start[..found.envelope_bytes]).unwrap_or_default(), found.stamp);
        let is_hit = self.accepts(reader, &envelope, expected, has_marks.then_some((&name, stamp)));
        self.count_hit(&shard, counts && is_hit, load)?;
        (PyMemoryView::from(&found.buffer(py, 0)?)?, stamp, is_hit).into_bound_py_any(py).map(Some)
    }

    fn find_receipt<'py>(&self, key: &Bound<'py, PyAny>, fingerprint: &Fingerprint, known: Option<&Bound<'py, PyReceipt>>, load: Loader) -> Option<PyResult<Bound<'py, PyAny>>> {
        let (viewers, mut name) = (&self.attached.as_ref()?.viewers, Name::new());
        if let Some(known) = known {
            let (reader, receipt) = (viewers.reader.get(), known.get());
            let shard = receipt.confirm::<true>(reader, fingerprint)?.shard;
            return Some(self.count_hit(shard, true, load).map(|()| known.clone().into_any()));
        }
        self.name(key, &mut name)?;
        Some(PyReceipt::of(viewers, &name, *fingerprint)?.into_bound_py_any(key.py()))
    }

    #[inline]
    fn count_hit(&self, shard: &ShardReader, counts: bool, load: Loader) -> PyResult<()> {
        if !counts {
            return Ok(());
        }
        shard.count(true);
        // The interpreter's lock is held: no atomic addition is needed.
        self.cache.hits.store(self.cache.hits.load(Relaxed) + 1, Relaxed);
        load.map_or(Ok(()), |load| self.credit(load, 1))
    }

    #[cold]
    fn draw(&self, load: &Bound<PyAny>, hits: u64, number: u64) -> PyResult<()> {
        let Some(Attached { viewers, row_name, .. }) = &self.attached else { return Ok(()) };
        let reader = viewers.reader.get();
        let weight = self.cache.draws.take(number, reader.shards[0].random());
        // A memoized function passes its `Row`, which is a subclass of bytes.
        let is_row = load.is_instance_of::<PyBytes>() && !load.is_exact_instance_of::<PyBytes>();
        let row = if is_row { load.clone() } else { row_name.bind(load.py()).call1((load,))? };
        let tag = if is_row { row.getattr(pyo3::intern!(load.py(), "tag"))?.extract()? } else { 0 };
        reader.count_function(row.extract()?, [hits.saturating_mul(weight), 0, 0, 0, tag]);
        Ok(())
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
    fn new(prefix: Vec<u8>, unpack: Py<PyValueUnpacker>, missing: Py<PyAny>, unsure: Py<PyAny>) -> PyFetcher {
        let cache = Cache {
            prefix,
            unpack,
            missing,
            unsure,
            hits: AtomicU64::new(0),
            draws: Draws::default(),
        };
        PyFetcher {
            cache: Arc::new(cache),
            attached: None,
        }
    }

    fn attached(&self, reader: Py<PyReader>, codec: Codec, table_in: Py<PyAny>, row_name: Py<PyAny>, region_paths: Vec<(PathBuf, PathBuf)>) -> PyFetcher {
        let viewers = Viewers::new(reader, region_paths);
        PyFetcher {
            cache: self.cache.clone(),
            attached: Some(Attached { viewers, codec, table_in, row_name }),
        }
    }

    #[pyo3(signature = (key, load = None, /))]
    fn fetch<'py>(&self, py: Python<'py>, key: &Bound<'py, PyAny>, load: Loader) -> PyResult<Bound<'py, PyAny>> {
        self.or_unsure(py, self.find(key, None, true, load))
    }

    #[pyo3(signature = (key, counts, /))]
    fn fetch_data<'py>(&self, py: Python<'py>, key: &Bound<'py, PyAny>, counts: bool) -> PyResult<Bound<'py, PyAny>> {
        let mut name = Name::new();
        self.or_unsure(py, self.name(key, &mut name).map_or(Ok(None), |()| self.find_named::<false>(py, &name, None, counts, None)))
    }

    #[pyo3(signature = (key, fingerprint, load = None, /))]
    fn fetch_matching<'py>(&self, py: Python<'py>, key: &Bound<'py, PyAny>, fingerprint: &[u8], load: Loader) -> PyResult<Bound<'py, PyAny>> {
        self.or_unsure(py, self.find(key, Some(fingerprint.try_into()?), true, load))
    }

    #[pyo3(signature = (key, fingerprint, /))]
    fn peek<'py>(&self, py: Python<'py>, key: &Bound<'py, PyAny>, fingerprint: Option<&[u8]>) -> PyResult<Bound<'py, PyAny>> {
        self.or_unsure(py, self.find(key, fingerprint.map(TryInto::try_into).transpose()?, false, None))
    }

    #[pyo3(signature = (key, fingerprint, known, load = None, /))]
    fn receipt<'py>(&self, key: &Bound<'py, PyAny>, fingerprint: &[u8], known: Option<&Bound<'py, PyReceipt>>, load: Loader) -> PyResult<Bound<'py, PyAny>> {
        self.or_unsure(key.py(), self.find_receipt(key, fingerprint.try_into()?, known, load).transpose())
    }

    #[pyo3(signature = (key, /))]
    fn view<'py>(&self, py: Python<'py>, key: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        self.or_unsure(py, self.find_view(key))
    }

    #[pyo3(signature = (key, fingerprint, counts = false, load = None, /))]
    fn pin<'py>(&self, py: Python<'py>, key: &Bound<'py, PyAny>, fingerprint: Option<&[u8]>, counts: bool, load: Loader) -> PyResult<Bound<'py, PyAny>> {
        self.or_unsure(py, self.find_pinned(key, fingerprint.map(TryInto::try_into).transpose()?, counts, load))
    }

    #[inline]
    #[pyo3(signature = (load, hits, /))]
    fn credit(&self, load: &Bound<PyAny>, hits: u64) -> PyResult<()> {
        let draws = &self.cache.draws;
        let number = draws.hits.load(Relaxed) + 1;
        draws.hits.store(number, Relaxed);
        if number < draws.next.load(Relaxed) {
            return Ok(());
        }
        self.draw(load, hits, number)
    }

    #[getter]
    fn hits(&self) -> u64 {
        self.cache.hits.load(Relaxed)
    }
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    classes!(module, PyValueFile, PyReceipt, PyFetcher)
}
