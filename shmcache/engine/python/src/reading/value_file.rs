//! `ValueFile`: one version of a large value as a binary file, so that pickle and numpy copy it straight to its final place.
//!
//! Each read is a validated lookup, and fails if the key has another version. A pin would do too, but then a plain `get`
//! could make a concurrent overwrite run out of memory.
#![allow(unsafe_code)]

use super::reader::PyReader;
use crate::errors::EngineError;
use crate::values::buffers::{filled_bytes, with_room, Room};
use pyo3::buffer::PyBuffer;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use shm::layout::Meta;
use shm::memory::ReaderMap;
use shm::reader::Glimpse;

/// The most that one lookup copies. A write to another key of the bucket repeats only that.
const STEP_BYTES: usize = 1 << 20;

#[derive(Clone, Copy, PartialEq)]
pub struct Version(pub u64, Meta);

impl Version {
    #[inline]
    pub fn of(map: &ReaderMap, glimpse: Glimpse) -> Version {
        Version(map.stamp(glimpse.offset), glimpse.meta)
    }
}

#[pyclass(name = "ValueFile", module = "shmcache._engine")]
pub struct PyValueFile {
    reader: Py<PyReader>,
    name: Vec<u8>,
    version: Version,
    position: usize,
}

impl PyValueFile {
    pub fn new(reader: Py<PyReader>, name: &[u8], version: Version) -> PyValueFile {
        PyValueFile {
            reader,
            name: name.to_vec(),
            version,
            position: 0,
        }
    }

    fn left(&self) -> usize {
        (self.version.1.value_bytes() as usize).saturating_sub(self.position)
    }

    /// `room` is no longer than what is left.
    fn fill(&mut self, room: &mut Room) -> PyResult<()> {
        let shard = self.reader.get().shard_of(&self.name);
        for step in room.chunks_mut(STEP_BYTES) {
            let found = shard.reread(shard.hash(&self.name), &self.name, |map, glimpse| {
                let at = glimpse.offset.at() + glimpse.meta.value_at() + self.position as u64;
                (Version::of(map, glimpse) == self.version).then(|| map.fill(at, step))
            });
            if found != Ok(Some(Some(()))) {
                return Err(EngineError::new_err("the value changed while it was being read"));
            }
            self.position += step.len();
        }
        Ok(())
    }
}

#[pymethods]
impl PyValueFile {
    pub fn seek(&mut self, position: usize) {
        self.position = position;
    }

    #[pyo3(signature = (size = None, /))]
    pub fn read<'py>(&mut self, py: Python<'py>, size: Option<usize>) -> PyResult<Bound<'py, PyBytes>> {
        let length = self.left().min(size.unwrap_or(usize::MAX));
        // SAFETY: `fill` writes all of the room, or fails.
        unsafe { filled_bytes(py, length, |room| self.fill(room)) }
    }

    fn readinto(&mut self, buffer: PyBuffer<u8>) -> PyResult<usize> {
        let length = self.left().min(buffer.len_bytes());
        // SAFETY: `fill` stores only initialised bytes, keeps the GIL, and runs no Python code.
        unsafe { with_room(&buffer, |room| self.fill(&mut room[..length])) }?.map(|()| length)
    }

    fn readline(&self) -> PyResult<()> {
        Err(EngineError::new_err("a pickle of protocol 5 has no lines"))
    }

    fn __len__(&self) -> usize {
        self.version.1.value_bytes() as usize
    }
}
