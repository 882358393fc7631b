//! The blocks of snapshots and of the append-only file.

use crate::convert::{borrow_fd, drain_into_bytes};
use crate::errors::EngineError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyTuple};
use shm::log::block::{self, Head};
use shm::log::segment::{SegmentCursor, SegmentError, Track};
use std::collections::BTreeMap;

/// Less takes no longer than releasing the GIL.
const DETACHED_BYTES_MIN: usize = 64 << 10;

#[pyfunction]
#[pyo3(signature = (data, value = 0))]
fn crc32(py: Python<'_>, data: &[u8], value: u32) -> u32 {
    if data.len() < DETACHED_BYTES_MIN {
        return block::crc32(data, value);
    }
    py.detach(|| block::crc32(data, value))
}

/// In the order of `blocks.Head`.
fn fields<'py>(py: Python<'py>, head: &Head) -> PyResult<Bound<'py, PyTuple>> {
    let short = [
        head.kind.into(),
        head.codec.into(),
        head.number,
        head.raw_bytes,
        head.records,
        head.shard,
    ];
    let long = [
        head.from_position,
        head.to_position,
        head.first_seq,
        head.last_seq,
        head.last_stamp,
        head.time_ms,
        head.synced_to,
    ];
    PyTuple::new(py, [&short.map(u64::from)[..], &long].concat())
}

#[pyfunction]
fn parse_block_head<'py>(py: Python<'py>, data: &[u8]) -> PyResult<(Bound<'py, PyTuple>, u32, u32)> {
    let head = Head::parse(data).map_err(EngineError::new_err)?;
    Ok((fields(py, &head)?, head.stored_bytes, head.checksum))
}

#[pyfunction]
fn pack_block_head<'py>(py: Python<'py>, fields: [u64; 13], stored_bytes: u32, checksum: u32) -> PyResult<Bound<'py, PyBytes>> {
    let head = Head {
        checksum,
        stored_bytes,
        kind: fields[0].try_into()?,
        codec: fields[1].try_into()?,
        number: fields[2].try_into()?,
        raw_bytes: fields[3].try_into()?,
        records: fields[4].try_into()?,
        shard: fields[5].try_into()?,
        from_position: fields[6],
        to_position: fields[7],
        first_seq: fields[8],
        last_seq: fields[9],
        last_stamp: fields[10],
        time_ms: fields[11],
        synced_to: fields[12],
    };
    Ok(PyBytes::new(py, &head.to_bytes()))
}

#[pyclass(name = "SegmentCursor", module = "shmcache._engine")]
struct PySegmentCursor {
    cursor: SegmentCursor,
    buffer: Vec<u8>,
}

type PyBlock<'py> = (u64, Bound<'py, PyTuple>, Bound<'py, PyBytes>);

#[pymethods]
impl PySegmentCursor {
    #[new]
    fn new(fd: i32, file_id: &[u8], offset: u64, starts: BTreeMap<u32, u64>, wanted: BTreeMap<u32, u64>) -> PyResult<Self> {
        let track = |(shard, position)| {
            let wanted_from = wanted.get(&shard).copied();
            (shard, Track { position, wanted_from })
        };
        let file = borrow_fd(&fd)?.try_clone_to_owned()?.into();
        Ok(PySegmentCursor {
            cursor: SegmentCursor::new(file, file_id, offset, starts.into_iter().map(track).collect())?,
            buffer: Vec::new(),
        })
    }

    fn read<'py>(&mut self, py: Python<'py>, may_join: bool) -> PyResult<Option<PyBlock<'py>>> {
        match py.detach(|| self.cursor.read(&mut self.buffer, may_join)) {
            Ok(None) => Ok(None),
            Ok(Some((offset, head))) => Ok(Some((offset, fields(py, &head)?, drain_into_bytes(py, &mut self.buffer)?))),
            Err(SegmentError::Damaged(offset, what)) => Err(EngineError::new_err((offset, what))),
            Err(SegmentError::Io(error)) => Err(match error.raw_os_error() {
                Some(code) => pyo3::exceptions::PyOSError::new_err((code, error.to_string())),
                None => error.into(),
            }),
        }
    }

    #[getter]
    fn offset(&self) -> u64 {
        self.cursor.sound.end
    }

    #[getter]
    fn whole(&self) -> (u64, u32, bool, BTreeMap<u32, u64>, u64, u64) {
        let whole = self.cursor.whole;
        let positions = self.cursor.positions();
        (
            whole.end,
            whole.blocks,
            whole.is_ended,
            positions,
            whole.last_stamp,
            whole.last_ms,
        )
    }
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    module.add("BLOCK_MAGIC", PyBytes::new(module.py(), block::MAGIC))?;
    module.add("BLOCK_HEAD_BYTES", block::HEAD_BYTES)?;
    classes!(module, PySegmentCursor)?;
    functions!(module, parse_block_head, pack_block_head, crc32)
}
