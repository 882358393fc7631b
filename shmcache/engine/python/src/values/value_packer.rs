//! `pack_value`: a value of `shmcache.Cache` as msgpack (`cache/encoding/packing.py`). `encode_value`: as it is stored.
//!
//! The msgpack package writes the same bytes, but cannot tell that it meets an object for the second time.

use super::buffers::{join_buffers, joined};
use super::envelopes::{write_envelope, Generations};
use protocol::number::parse_int;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use pyo3::types::{
    PyBool, PyByteArray, PyBytes, PyDict, PyFloat, PyFrozenSet, PyInt, PyList, PyMemoryView, PySet, PyString, PyTuple,
};
use rmp::encode::{self as mp, ByteBuf};
use shm::envelope::{self, Fingerprint};
use std::collections::HashSet;

/// Below the nesting limit of every supported msgpack version.
const DEPTH_MAX: usize = 500;
/// Repeated strings and tuples may add this much to a value, or as much as the rest of it has.
const REPEATED_BYTES_MAX: usize = 64 << 10;
/// Shorter strings, such as the keys of rows, are not tracked.
const TRACKED_STRING_BYTES_MIN: usize = 32;
pub const TUPLE_CODE: u8 = 100;

enum Stop {
    NotATree,
    Error(PyErr),
}

impl From<PyErr> for Stop {
    fn from(error: PyErr) -> Stop {
        Stop::Error(error)
    }
}

/// How the walk has reached an item.
#[derive(Clone, Copy, PartialEq)]
enum Path {
    First,
    /// Through a tuple or frozenset that it has packed before.
    Repeat,
    /// Sharing does not matter, or the item is a temporary field of another.
    Untracked,
}

struct Packer<'a, 'py> {
    out: ByteBuf,
    fields: &'a Bound<'py, PyAny>,
    array_type: &'a Bound<'py, PyAny>,
    root: usize,
    seen: HashSet<usize>,
    repeated_bytes: usize,
    /// Buffers that are not copied, and where each belongs in `out`.
    lent: Vec<(usize, Bound<'py, PyAny>)>,
}

#[allow(deprecated)] // Its replacement is unsafe, and under the interpreter's lock the count is exact.
fn references(item: &Bound<PyAny>) -> isize {
    item.get_refcnt()
}

fn length(items: usize) -> Result<u32, Stop> {
    u32::try_from(items).map_err(|_| Stop::NotATree)
}

/// `fields` runs Python code, during which another thread may change a container.
fn changed() -> Stop {
    PyRuntimeError::new_err("the value changed while it was being stored").into()
}

// Writes to a `ByteBuf` cannot fail, so their results are dropped.
impl<'a, 'py> Packer<'a, 'py> {
    /// None: the value is not a tree.
    fn of(
        value: &Bound<'py, PyAny>,
        fields: &'a Bound<'py, PyAny>,
        array_type: &'a Bound<'py, PyAny>,
        path: Path,
    ) -> PyResult<Option<Self>> {
        let mut packer = Packer {
            out: ByteBuf::with_capacity(256),
            fields,
            array_type,
            root: value.as_ptr() as usize,
            seen: HashSet::new(),
            repeated_bytes: 0,
            lent: Vec::new(),
        };
        match packer.pack(value, 0, path) {
            Ok(()) => Ok(Some(packer)),
            Err(Stop::NotATree) => Ok(None),
            Err(Stop::Error(error)) => Err(error),
        }
    }

    fn into_bytes_after(self, head: &[u8]) -> PyResult<Bound<'py, PyBytes>> {
        let (py, out, mut start) = (self.fields.py(), self.out.as_slice(), 0);
        if self.lent.is_empty() {
            return joined(py, &[head, out]);
        }
        let parts = PyList::new(py, [head])?;
        for (end, buffer) in self.lent {
            parts.append(&out[std::mem::replace(&mut start, end)..end])?;
            parts.append(buffer)?;
        }
        parts.append(joined(py, &[&out[start..]])?)?;
        join_buffers(py, parts.extract()?)
    }

    fn is_repeat(&mut self, item: &Bound<'py, PyAny>, depth: usize, path: Path) -> bool {
        if path != Path::First || depth == 0 {
            return path == Path::Repeat;
        }
        let address = item.as_ptr() as usize;
        // The item's container holds one reference and the walk another: with two, nothing else leads here.
        address == self.root || (references(item) > 2 && !self.seen.insert(address))
    }

    fn mutable(&mut self, item: &Bound<'py, PyAny>, depth: usize, path: Path) -> Result<(), Stop> {
        match depth > DEPTH_MAX || self.is_repeat(item, depth, path) {
            true => Err(Stop::NotATree),
            false => Ok(()),
        }
    }

    /// Packs a string or an immutable container, and counts its bytes if it is a repeat.
    fn immutable(
        &mut self,
        item: &Bound<'py, PyAny>,
        depth: usize,
        path: Path,
        write: impl FnOnce(&mut Self, Path) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        if depth > DEPTH_MAX {
            return Err(Stop::NotATree);
        }
        if path != Path::First || !self.is_repeat(item, depth, path) {
            return write(self, path);
        }
        // The repeat is no longer than its first occurrence, which has passed this check.
        let start = self.out.as_slice().len();
        write(self, Path::Repeat)?;
        let end = self.out.as_slice().len();
        self.repeated_bytes += end - start;
        match self.repeated_bytes > REPEATED_BYTES_MAX.max(end - self.repeated_bytes) {
            true => Err(Stop::NotATree),
            false => Ok(()),
        }
    }

    fn string(&mut self, item: &Bound<'py, PyAny>, data: &[u8], is_text: bool, depth: usize, path: Path) -> Result<(), Stop> {
        let bytes = length(data.len())?;
        let write = |packer: &mut Self, _| {
            let _ = match is_text {
                true => mp::write_str_len(&mut packer.out, bytes),
                false => mp::write_bin_len(&mut packer.out, bytes),
            };
            packer.out.as_mut_vec().extend_from_slice(data);
            Ok(())
        };
        match data.len() < TRACKED_STRING_BYTES_MIN {
            true => write(self, path),
            false => self.immutable(item, depth, path, write),
        }
    }

    /// An array whose first item is an empty extension with this code.
    fn marked(&mut self, code: u8, items: &Bound<'py, PyTuple>, depth: usize, path: Path) -> Result<(), Stop> {
        let _ = mp::write_array_len(&mut self.out, length(items.len() + 1)?);
        self.out.as_mut_vec().extend_from_slice(&[0xc7, 0, code]);
        items.iter().try_for_each(|one| self.pack(&one, depth + 1, path))
    }

    fn dict(&mut self, dict: &Bound<'py, PyDict>, depth: usize, path: Path) -> Result<(), Stop> {
        let (count, mut pairs) = (dict.len(), dict.iter());
        let _ = mp::write_map_len(&mut self.out, length(count)?);
        for _ in 0..count {
            // The iterator would panic.
            let (key, value) = (dict.len() == count).then(|| pairs.next()).flatten().ok_or_else(changed)?;
            self.pack(&key, depth + 1, path)?;
            self.pack(&value, depth + 1, path)?;
        }
        Ok(())
    }

    fn list(&mut self, list: &Bound<'py, PyList>, depth: usize, path: Path) -> Result<(), Stop> {
        let count = list.len();
        let _ = mp::write_array_len(&mut self.out, length(count)?);
        (0..count).try_for_each(|at| self.pack(&list.get_item(at).map_err(|_| changed())?, depth + 1, path))
    }

    /// A type that Python takes apart. `path` is that of its fields.
    fn other(&mut self, item: &Bound<'py, PyAny>, depth: usize, path: Path) -> Result<(), Stop> {
        let found = self.fields.call1((item,))?;
        if let Ok(packed) = found.cast_exact::<PyBytes>() {
            self.out.as_mut_vec().extend_from_slice(packed.as_bytes());
            return Ok(());
        }
        if found.is_exact_instance_of::<PyMemoryView>() {
            let _ = mp::write_bin_len(&mut self.out, length(found.len()?)?);
            self.lent.push((self.out.as_slice().len(), found));
            return Ok(());
        }
        let (code, items): (u8, Bound<PyTuple>) = found.extract()?;
        self.marked(code, &items, depth, path)
    }

    fn pack(&mut self, item: &Bound<'py, PyAny>, depth: usize, path: Path) -> Result<(), Stop> {
        if let Ok(text) = item.cast_exact::<PyString>() {
            match text.to_str() {
                Ok(text) => self.string(item, text.as_bytes(), true, depth, path),
                Err(_) => self.immutable(item, depth, path, |packer, path| packer.other(item, depth, path)),
            }
        } else if item.is_exact_instance_of::<PyInt>() {
            let Ok(number) = item.extract::<i64>() else {
                return self.other(item, depth, Path::Untracked);
            };
            let _ = mp::write_sint(&mut self.out, number);
            Ok(())
        } else if let Ok(dict) = item.cast_exact::<PyDict>() {
            self.mutable(item, depth, path)?;
            self.dict(dict, depth, path)
        } else if let Ok(list) = item.cast_exact::<PyList>() {
            self.mutable(item, depth, path)?;
            self.list(list, depth, path)
        } else if let Ok(number) = item.cast_exact::<PyFloat>() {
            let _ = mp::write_f64(&mut self.out, number.value());
            Ok(())
        } else if item.is_none() {
            let _ = mp::write_nil(&mut self.out);
            Ok(())
        } else if let Ok(flag) = item.cast_exact::<PyBool>() {
            let _ = mp::write_bool(&mut self.out, flag.is_true());
            Ok(())
        } else if let Ok(bytes) = item.cast_exact::<PyBytes>() {
            self.string(item, bytes.as_bytes(), false, depth, path)
        } else if let Ok(tuple) = item.cast_exact::<PyTuple>() {
            self.immutable(item, depth, path, |packer, path| {
                packer.marked(TUPLE_CODE, tuple, depth, path)
            })
        } else if item.is_exact_instance_of::<PyFrozenSet>() {
            self.immutable(item, depth, path, |packer, path| packer.other(item, depth, path))
        } else if item.is_exact_instance_of::<PySet>() {
            self.mutable(item, depth, path)?;
            self.other(item, depth, path)
        } else {
            if item.get_type_ptr().cast() == self.array_type.as_ptr() || item.is_exact_instance_of::<PyByteArray>() {
                self.mutable(item, depth, path)?;
            }
            self.other(item, depth, Path::Untracked)
        }
    }
}

#[pyfunction]
fn pack_value<'py>(
    value: &Bound<'py, PyAny>,
    fields: &Bound<'py, PyAny>,
    array_type: &Bound<'py, PyAny>,
    expands: bool,
) -> PyResult<Option<Bound<'py, PyBytes>>> {
    let packer = Packer::of(value, fields, array_type, if expands { Path::Untracked } else { Path::First })?;
    packer.map(|packer| packer.into_bytes_after(&[])).transpose()
}

#[pyfunction]
fn encode_value<'py>(
    value: &Bound<'py, PyAny>,
    fields: &Bound<'py, PyAny>,
    array_type: &Bound<'py, PyAny>,
    fresh_until_ms: u64,
    tags: Generations,
    fingerprint: Option<Fingerprint>,
) -> PyResult<Option<Bound<'py, PyBytes>>> {
    let (py, may_be_plain) = (value.py(), fresh_until_ms == 0 && tags.is_empty() && fingerprint.is_none());
    let head = |kind| write_envelope(kind, fresh_until_ms, tags, None, None, fingerprint);
    // `to_str` would leave a UTF-8 copy in the caller's string.
    let stored = if let Some(text) = value.cast_exact::<PyString>().ok().and_then(|text| text.encode_utf8().ok()) {
        match may_be_plain && parse_int(text.as_bytes()).is_none() {
            true => text,
            false => joined(py, &[&head(envelope::TEXT)?, text.as_bytes()])?,
        }
    } else if let Ok(bytes) = value.cast_exact::<PyBytes>() {
        joined(py, &[&head(envelope::BYTES)?, bytes.as_bytes()])?
    } else if let Some(Ok(number)) = (may_be_plain && value.is_exact_instance_of::<PyInt>()).then(|| value.extract::<i64>()) {
        PyBytes::new(py, itoa::Buffer::new().format(number).as_bytes())
    } else if let Some(packer) = Packer::of(value, fields, array_type, Path::First)? {
        packer.into_bytes_after(&head(envelope::MSGPACK)?)?
    } else {
        return Ok(None);
    };
    Ok(Some(stored))
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    module.add("TUPLE_CODE", TUPLE_CODE)?;
    functions!(module, encode_value, pack_value)
}
