//! `View`: a pinned value as a read-only buffer.
#![allow(unsafe_code)]

use super::private_views::PyPrivateView;
use super::reader::PyReader;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyMemoryView, PyTuple};
use pyo3::{ffi, intern};
use shm::envelope::{self, Envelope};
use shm::layout::{header, MAX_SLAB_ENTRY_BYTES};
use shm::memory::ReaderMap;
use shm::pins::viewer::Viewer;
use shm::pins::Pin;
use shm::reader::ShardReader;
use std::ffi::c_int;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

/// The mappings of an instance, and a viewer for each shard. Viewers are locked only under the interpreter's lock, and
/// no Python runs meanwhile: so a fork never meets a locked one.
pub struct Viewers {
    pub reader: Py<PyReader>,
    shards: Vec<Mutex<Viewer>>,
    data_paths: Vec<PathBuf>,
}

impl Viewers {
    pub fn new(reader: Py<PyReader>, region_paths: Vec<(PathBuf, PathBuf)>) -> Arc<Viewers> {
        let (data_paths, hints_paths): (Vec<_>, Vec<_>) = region_paths.into_iter().unzip();
        let shards = Viewer::for_instance(hints_paths).map(Mutex::new).collect();
        Arc::new(Viewers { reader, shards, data_paths })
    }

    /// During a lookup: the view may be read once that is found valid. None: the value has to be copied.
    pub fn pin(self: &Arc<Self>, reader: &ShardReader, map: &ReaderMap, at: u64, bytes: u64) -> Option<PyView> {
        let shard = reader.header(header::SHARD) as usize;
        let viewer = self.shards.get(shard).filter(|_| bytes >= MAX_SLAB_ENTRY_BYTES)?;
        let place = viewer.lock().ok()?.pin(reader, Pin::of(at, bytes))?;
        Some(PyView {
            viewers: self.clone(),
            shard,
            place,
            at: at as usize,
            address: map.address(at, bytes),
            bytes: bytes as usize,
        })
    }
}

#[pyclass(name = "View", module = "shmcache._engine", frozen)]
pub struct PyView {
    viewers: Arc<Viewers>,
    shard: usize,
    place: usize,
    /// In the data region.
    at: usize,
    address: usize,
    bytes: usize,
}

impl PyView {
    /// Without its first bytes.
    pub fn skip(mut self, bytes: usize) -> PyView {
        assert!(bytes <= self.bytes);
        self.at += bytes;
        self.address += bytes;
        self.bytes -= bytes;
        self
    }
}

impl Drop for PyView {
    fn drop(&mut self) {
        if let Ok(mut viewer) = self.viewers.shards[self.shard].lock() {
            viewer.unpin(&self.viewers.reader.get().shards[self.shard], self.place);
        }
    }
}

#[pymethods]
impl PyView {
    /// The region is opened for each mapping, so that neither a cache nor a view keeps a descriptor.
    fn map_private(slf: &Bound<Self>, count_max: usize) -> io::Result<PyPrivateView> {
        let view = slf.get();
        let region = File::open(&view.viewers.data_paths[view.shard])?;
        if region.metadata()?.ino() != view.viewers.reader.get().shards[view.shard].inodes[0] {
            return Err(io::Error::other("the shard has a new region"));
        }
        PyPrivateView::map(&region, view.at, view.bytes, slf.clone().unbind(), count_max)
    }

    /// SAFETY: called by Python, with a `view` to fill in.
    unsafe fn __getbuffer__(slf: Bound<Self>, view: *mut ffi::Py_buffer, flags: c_int) -> PyResult<()> {
        let &PyView { address, bytes, .. } = slf.get();
        // SAFETY: the buffer holds a reference to `slf`, and with it the mapping and the pin; it is read-only.
        match unsafe { ffi::PyBuffer_FillInfo(view, slf.as_ptr(), address as *mut _, bytes as isize, 1, flags) } {
            0 => Ok(()),
            _ => Err(PyErr::fetch(slf.py())),
        }
    }
}

/// The memoryview or array that uses this payload, as `Codec.view` in `cache/encoding/values.py`. None for other types.
pub fn wrap<'py>(payload: &Bound<'py, PyAny>, envelope: &Envelope) -> PyResult<Option<Bound<'py, PyAny>>> {
    static FROMBUFFER: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let py = payload.py();
    Ok(Some(match (envelope.kind, &envelope.shape) {
        (0 | envelope::BYTES | envelope::TEXT, _) => PyMemoryView::from(payload)?.into_any(),
        (envelope::ARRAY, Some(shape)) => {
            let flat = FROMBUFFER.import(py, "numpy", "frombuffer")?.call1((payload, shape.dtype))?;
            let (reshape, dimensions) = (intern!(py, "reshape"), shape.dimensions.iter());
            if shape.dimensions[..] == [flat.len()? as u64] {
                flat
            } else if shape.is_fortran {
                flat.call_method1(reshape, (PyTuple::new(py, dimensions.rev())?,))?.getattr(intern!(py, "T"))?
            } else {
                flat.call_method1(reshape, (PyTuple::new(py, dimensions)?,))?
            }
        }
        _ => return Ok(None),
    }))
}
