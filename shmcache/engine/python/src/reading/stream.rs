//! `ShardStream`: a shard's entries and log as frames of records, read without the GIL.

use super::reader::PyReader;
use crate::convert::{drain_into_bytes, slot_bitmap};
use crate::errors;
use crate::log::PyLogTailer;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use shm::log::libraries::Files;
use shm::reader::copy::Scope;
use shm::stream::ShardStream;
use std::path::PathBuf;

#[pyclass(name = "StreamFrame", module = "shmcache._engine", frozen, get_all)]
struct PyStreamFrame {
    records: Py<PyBytes>,
    keys: usize,
    last_stamp: u64,
    position: u64,
    head: u64,
    is_walked: bool,
    permille: u32,
    next_value_bytes: usize,
}

#[pyclass(name = "ShardStream", module = "shmcache._engine")]
struct PyShardStream {
    reader: Py<PyReader>,
    shard: usize,
    tailer: Option<Py<PyLogTailer>>,
    stream: ShardStream,
    buffer: Vec<u8>,
}

impl PyShardStream {
    fn next_frame(&mut self, py: Python, max_bytes: usize, whole: bool, is_log_only: bool) -> PyResult<PyStreamFrame> {
        let reader = self.reader.get().shard(self.shard)?;
        let mut borrowed = self.tailer.as_ref().map(|tailer| tailer.try_borrow_mut(py)).transpose()?;
        let mut tailer = borrowed.as_mut().map(|tailer| tailer.get()).transpose()?;
        let (stream, buffer) = (&mut self.stream, &mut self.buffer);
        let read = if is_log_only {
            ShardStream::read_log
        } else {
            ShardStream::read
        };
        buffer.clear();
        let frame = py
            .detach(|| read(stream, reader, tailer.as_deref_mut(), max_bytes, whole, buffer))
            .map_err(errors::frame)?;
        let records = drain_into_bytes(py, buffer)?.unbind();
        if stream.is_walked() {
            // Many streams may wait for their log now.
            buffer.shrink_to_fit();
        }
        Ok(PyStreamFrame {
            records,
            keys: frame.keys,
            last_stamp: frame.last_stamp,
            position: tailer.as_ref().map_or(0, |tailer| tailer.position),
            head: tailer.as_ref().map_or(0, |tailer| tailer.position + tailer.lag_bytes()),
            is_walked: stream.is_walked(),
            permille: stream.permille(),
            next_value_bytes: stream.next_value_bytes(),
        })
    }
}

#[pymethods]
impl PyShardStream {
    #[new]
    #[pyo3(signature = (reader, shard, tailer = None, *, slots = None, filters_log = false, flushes = false, within = None, libraries = None, skips_trees = false))]
    #[allow(clippy::too_many_arguments)]
    fn new(
        reader: Py<PyReader>,
        shard: usize,
        tailer: Option<Py<PyLogTailer>>,
        slots: Option<&[u8]>,
        filters_log: bool,
        flushes: bool,
        within: Option<(u64, u64)>,
        libraries: Option<(PathBuf, PathBuf)>,
        skips_trees: bool,
    ) -> PyResult<PyShardStream> {
        reader.get().shard(shard)?;
        let slots = slots
            .map(slot_bitmap)
            .transpose()?
            .map_or(Vec::new(), |bitmap| bitmap.to_vec());
        let mut stream = ShardStream::new(
            Scope {
                slots,
                within,
                skips_trees,
            },
            filters_log,
            flushes,
        );
        stream.libraries = libraries.filter(|_| shard == 0).map(|(current, spare)| Files {
            current,
            spare,
            gid: None,
        });
        Ok(PyShardStream {
            reader,
            shard,
            tailer,
            stream,
            buffer: Vec::new(),
        })
    }

    #[pyo3(signature = (max_bytes, whole = false))]
    fn read(&mut self, py: Python, max_bytes: usize, whole: bool) -> PyResult<PyStreamFrame> {
        self.next_frame(py, max_bytes, whole, false)
    }

    #[pyo3(signature = (max_bytes, whole = false))]
    fn read_log(&mut self, py: Python, max_bytes: usize, whole: bool) -> PyResult<PyStreamFrame> {
        self.next_frame(py, max_bytes, whole, true)
    }
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    classes!(module, PyStreamFrame, PyShardStream)
}
