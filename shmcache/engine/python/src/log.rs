//! `LogTailer`, and what is made of the records that it reads.

use crate::convert::{borrow_fd, buffer_bytes, join_into_bytes, slot_table};
use crate::errors::{self, EngineError};
use crate::reading::reader::PyReader;
use pyo3::buffer::PyBuffer;
use pyo3::prelude::*;
use pyo3::types::{IntoPyDict, PyBytes, PyDict, PyList};
use shm::events::EVENTS;
use shm::layout::SLOT_COUNT;
use shm::log::mark::Needs;
use shm::log::pacing::WatchedLog;
use shm::log::record::{records, Effect, Record};
use shm::log::{mark, merge, moved, pattern_deletion, shipped, split, steps, Body, LogTailer};
use std::io::Write;
use worker::owner::Seen;

#[pyclass(name = "LogFrame", module = "shmcache._engine", frozen, get_all)]
struct PyLogFrame {
    from_position: u64,
    to_position: u64,
    first_seq: u64,
    last_seq: u64,
    last_stamp: u64,
    count: u64,
    needs: Needs,
    is_torn: bool,
    records: Py<PyBytes>,
}

#[pyclass(name = "LogTailer", module = "shmcache._engine")]
pub struct PyLogTailer {
    tailer: Option<LogTailer>,
    buffer: Vec<u8>,
}

/// A slice of this size stays in the processor's cache.
const SLICE_BYTES: usize = 32 << 10;

impl PyLogTailer {
    /// Visit the records that the log has now. If `visit` returns false, the reading ends with its slice.
    pub fn read_to_head(&mut self, mut visit: impl FnMut(Record) -> bool) -> PyResult<()> {
        let mut buffer = std::mem::take(&mut self.buffer);
        let tailer = self.get()?;
        let (head, mut goes_on) = (tailer.position + tailer.lag_bytes(), true);
        while goes_on {
            buffer.clear();
            tailer.poll(SLICE_BYTES, &mut buffer).map_err(errors::tail)?;
            goes_on = tailer.position < head && !buffer.is_empty();
            let mut at = 0;
            while at < buffer.len() {
                // The tailer has verified the checksum.
                let (record, bytes) = Record::parse(&buffer[at..], false).map_err(|what| damaged((at, what)))?;
                goes_on &= visit(record);
                at += bytes;
            }
        }
        buffer.clear();
        buffer.shrink_to(2 * SLICE_BYTES);
        self.buffer = buffer;
        Ok(())
    }

    pub fn get(&mut self) -> PyResult<&mut LogTailer> {
        self.tailer
            .as_mut()
            .ok_or_else(|| EngineError::new_err("this tailer is closed"))
    }
}

#[pymethods]
impl PyLogTailer {
    #[new]
    #[pyo3(signature = (log_fd, name, position = None))]
    fn new(log_fd: i32, name: &str, position: Option<u64>) -> PyResult<PyLogTailer> {
        let tailer = LogTailer::register(borrow_fd(&log_fd)?, name, position).map_err(errors::tail)?;
        Ok(PyLogTailer {
            tailer: Some(tailer),
            buffer: Vec::new(),
        })
    }

    #[getter]
    fn position(&mut self) -> PyResult<u64> {
        Ok(self.get()?.position)
    }

    #[getter]
    fn lag_bytes(&mut self) -> PyResult<u64> {
        Ok(self.get()?.lag_bytes())
    }

    #[getter]
    fn ring_bytes(&mut self) -> PyResult<u64> {
        Ok(self.get()?.ring_bytes())
    }

    #[getter]
    fn head_seq(&mut self) -> PyResult<u64> {
        Ok(self.get()?.head_seq())
    }

    #[getter]
    fn first_position(&mut self) -> PyResult<u64> {
        Ok(self.get()?.first_position())
    }

    fn keep_for_replicas(&mut self, position: Option<u64>) -> PyResult<()> {
        self.get().map(|tailer| tailer.keep_for_replicas(position))
    }

    fn pace(&mut self, lag_bytes_max: u64) -> PyResult<()> {
        self.get().map(|tailer| tailer.pace(lag_bytes_max))
    }

    #[pyo3(signature = (max_bytes = 1 << 20))]
    fn poll<'py>(&mut self, py: Python<'py>, max_bytes: usize) -> PyResult<Bound<'py, PyBytes>> {
        let tailer = self
            .tailer
            .as_mut()
            .ok_or_else(|| EngineError::new_err("this tailer is closed"))?;
        self.buffer.clear();
        tailer.poll(max_bytes, &mut self.buffer).map_err(errors::tail)?;
        Ok(PyBytes::new(py, &self.buffer))
    }

    #[pyo3(signature = (max_bytes = 1 << 20, reader = None, shard = 0, whole = false, until = u64::MAX, *, joins = false, notes_gaps = false))]
    #[allow(clippy::too_many_arguments)]
    fn poll_frame(
        &mut self,
        py: Python,
        max_bytes: usize,
        reader: Option<&Bound<PyReader>>,
        shard: usize,
        whole: bool,
        until: u64,
        joins: bool,
        notes_gaps: bool,
    ) -> PyResult<Option<PyLogFrame>> {
        let reader = reader.map(|reader| reader.get().shard(shard)).transpose()?;
        let tailer = self.get()?;
        let frame = py
            .detach(|| tailer.poll_frame(max_bytes, reader, whole, until))
            .map_err(errors::frame)?;
        let frame = frame.map(|frame| if joins { frame.join_gaps() } else { frame });
        let frame = frame.map(|frame| if notes_gaps { frame.note_gaps() } else { frame });
        Ok(frame.map(|frame| PyLogFrame {
            from_position: frame.from,
            to_position: frame.to,
            first_seq: frame.first_seq,
            last_seq: frame.last_seq,
            last_stamp: frame.last_stamp,
            count: frame.count,
            needs: frame.needs,
            is_torn: frame.is_torn,
            records: PyBytes::new(py, &frame.records).unbind(),
        }))
    }

    fn prepare_wait(&mut self) -> PyResult<bool> {
        Ok(self.get()?.prepare_wait())
    }

    fn cancel_wait(&mut self) -> PyResult<()> {
        self.get()?.cancel_wait();
        Ok(())
    }

    fn resume_at_oldest(&mut self) -> PyResult<u64> {
        Ok(self.get()?.resume_at_oldest())
    }

    fn close(&mut self) {
        self.tailer = None;
    }
}

#[pyfunction]
fn decode_records<'py>(py: Python<'py>, records: &[u8]) -> PyResult<Bound<'py, PyList>> {
    let row = py.import("shmcache._engine")?.getattr("LogRecord")?;
    let list = PyList::empty(py);
    for item in self::records(records) {
        let (record, _) = item.map_err(damaged)?;
        if let Body::Notice(_) | Body::Libraries(_) = record.body() {
            continue;
        }
        let (at, value) = match record.effect {
            Effect::Set | Effect::Flush => (None, Some(record.value)),
            Effect::Patch => record.patch().unzip(),
            _ => (None, None),
        };
        let value = value.map(|value| PyBytes::new(py, value));
        let key = PyBytes::new(py, record.key);
        let fields = (
            record.seq,
            record.stamp,
            record.epoch,
            record.node,
            record.effect.name(),
            key,
            value,
            record.deadline,
            record.more,
            record.kind.name_in_log(),
            EVENTS.get(record.event as usize).map_or("", |event| event.1),
            record.created,
        );
        let row = match at {
            None => row.call1(fields)?,
            Some(at) => row.call(fields, Some(&[("at", at)].into_py_dict(py)?))?,
        };
        list.append(row)?;
    }
    Ok(list)
}

#[pyfunction]
fn needs_of(records: &[u8]) -> PyResult<Needs> {
    let mut needs = Needs::new();
    for item in self::records(records) {
        let (record, _) = item.map_err(damaged)?;
        if let Body::Mark(shards) = record.body() {
            mark::add_needs(shards, record.stamp, &mut needs);
        }
    }
    Ok(needs)
}

#[pyfunction]
#[allow(unsafe_code)]
fn slice_checksum(py: Python, data: PyBuffer<u8>) -> PyResult<u32> {
    // SAFETY: the relay does not change a message's buffer, as `_engine.pyi` requires.
    let data = unsafe { buffer_bytes(&data) }?;
    Ok(py.detach(|| crc32c::crc32c(data)))
}

#[pyfunction]
fn bytes_up_to_stamp(records: &[u8], stamp: u64) -> usize {
    merge::bytes_up_to_stamp(records, stamp)
}

#[pyfunction]
fn join_groups<'py>(py: Python<'py>, records: &[u8]) -> PyResult<Bound<'py, PyBytes>> {
    PyBytes::new_with(py, records.len(), |joined| {
        joined.copy_from_slice(records);
        merge::join(joined);
        Ok(())
    })
}

#[pyfunction]
fn bytes_up_to_seq(records: &[u8], seq: u64) -> usize {
    merge::bytes_up_to_seq(records, seq)
}

#[pyfunction]
fn dropped_slots<'py>(py: Python<'py>, records: &[u8]) -> Option<Bound<'py, PyBytes>> {
    moved::dropped_slots(records).map(|slots| PyBytes::new(py, slots.bytes()))
}

#[pyfunction]
fn pattern_deletions<'py>(py: Python<'py>, records: PyBuffer<u8>) -> PyResult<Vec<Bound<'py, PyBytes>>> {
    // SAFETY: the relay does not change a message's buffer, as `_engine.pyi` requires.
    #[allow(unsafe_code)]
    let data = unsafe { buffer_bytes(&records) }?;
    Ok(pattern_deletion::find_all(data).map(|record| PyBytes::new(py, record)).collect())
}

fn damaged((at, what): (usize, &'static str)) -> PyErr {
    EngineError::new_err(format!("the record at byte {at} is damaged: {what}"))
}

/// Fields of a frame as `unpack_frame` gives them: shard, epoch, history, from and to position, first and last sequence number, largest stamp, moment, records.
type Fields<'py> = (u16, u32, u64, u64, u64, u64, u64, u64, u64, Bound<'py, PyBytes>);

#[allow(clippy::too_many_arguments)]
#[pyfunction]
#[pyo3(signature = (shard, epoch, history, from_position, to_position, first_seq, last_seq, last_stamp, sent_ms, records, uncompressed_bytes = None, is_marked = false))]
fn pack_frame<'py>(
    py: Python<'py>,
    shard: u16,
    epoch: u32,
    history: u64,
    from_position: u64,
    to_position: u64,
    first_seq: u64,
    last_seq: u64,
    last_stamp: u64,
    sent_ms: u64,
    records: &[u8],
    uncompressed_bytes: Option<u32>,
    is_marked: bool,
) -> PyResult<Bound<'py, PyBytes>> {
    let kind = match uncompressed_bytes {
        Some(_) => shipped::COMPRESSED,
        None if records.is_empty() && from_position == to_position => shipped::HEARTBEAT,
        None => 0,
    };
    let head = shipped::head(&shipped::Header {
        flags: kind | if is_marked { shipped::MARKED } else { 0 },
        shard,
        epoch,
        history,
        from: from_position,
        to: to_position,
        first_seq,
        last_seq,
        last_stamp,
        sent_ms,
        size: uncompressed_bytes.unwrap_or(records.len() as u32),
    });
    PyBytes::new_with_writer(py, head.len() + records.len(), |out| {
        out.write_all(&head)?;
        Ok(out.write_all(records)?)
    })
}

#[pyfunction]
fn log_subscriptions(py: Python<'_>, shard: u16, with_records: bool) -> Vec<Bound<'_, PyBytes>> {
    let prefixes = shipped::subscriptions(shard, with_records);
    prefixes.iter().map(|prefix| PyBytes::new(py, prefix)).collect()
}

/// The fields, the size of the records before compression if they are compressed, and whether there are marks among them.
#[pyfunction]
fn unpack_frame<'py>(py: Python<'py>, message: &[u8]) -> PyResult<(Fields<'py>, Option<u32>, bool)> {
    let (header, records) = shipped::unpack(message).map_err(EngineError::new_err)?;
    let fields = (
        header.shard,
        header.epoch,
        header.history,
        header.from,
        header.to,
        header.first_seq,
        header.last_seq,
        header.last_stamp,
        header.sent_ms,
        PyBytes::new(py, records),
    );
    let size = (header.flags & shipped::COMPRESSED != 0).then_some(header.size);
    Ok((fields, size, header.flags & shipped::MARKED != 0))
}

#[pyfunction]
fn pack_acks<'py>(py: Python<'py>, replica_id: &str, positions: Vec<(u16, u64)>) -> Bound<'py, PyBytes> {
    PyBytes::new(py, &shipped::pack_acks(replica_id, &positions))
}

#[pyfunction]
fn unpack_acks(data: &[u8]) -> Option<(&str, Vec<(u16, u64)>)> {
    shipped::unpack_acks(data)
}

/// Each step's shard and call, and the slots that the records drop.
type MergedStep<'py> = (Option<u64>, Vec<(usize, Bound<'py, PyBytes>)>);
type Steps<'py> = (Vec<(usize, Bound<'py, PyBytes>)>, Option<Bound<'py, PyBytes>>);

/// Divides records among the shards of a slot table, which is read once: to read it takes as long as to divide a thousand records.
#[pyclass(name = "RecordSplitter", module = "shmcache._engine", frozen)]
struct PyRecordSplitter {
    slots: Vec<u16>,
    shards: usize,
}

#[pymethods]
impl PyRecordSplitter {
    #[new]
    fn new(slots: &[u8], shards: usize) -> PyResult<Self> {
        if shards == 0 || shards > SLOT_COUNT {
            return Err(EngineError::new_err(format!(
                "records cannot be divided among {shards} shards"
            )));
        }
        Ok(PyRecordSplitter {
            slots: slot_table(slots, shards)?,
            shards,
        })
    }

    fn merge<'py>(&self, py: Python<'py>, frames: Vec<(usize, Bound<'py, PyBytes>)>, repeated: u64) -> PyResult<Vec<MergedStep<'py>>> {
        let frames: Vec<_> = frames.iter().map(|(log, records)| (*log, records.as_bytes())).collect();
        let steps = py.detach(|| merge::merge(&frames, repeated, &self.slots, self.shards)).map_err(damaged)?;
        let convert = |step: merge::Step| {
            let parts = step.parts.iter().enumerate().filter(|(_, part)| !part.is_empty());
            (step.stamp, parts.map(|(shard, part)| (shard, PyBytes::new(py, part))).collect())
        };
        Ok(steps.into_iter().map(convert).collect())
    }

    #[pyo3(signature = (records, drop_node = 0))]
    fn split<'py>(&self, py: Python<'py>, records: Bound<'py, PyBytes>, drop_node: u16) -> PyResult<Bound<'py, PyList>> {
        self.split_noting(py, records, drop_node, Vec::new()).map(|(parts, _)| parts)
    }

    #[pyo3(signature = (records, drop_node = 0, seen = Vec::new()))]
    fn split_noting<'py>(
        &self,
        py: Python<'py>,
        records: Bound<'py, PyBytes>,
        drop_node: u16,
        seen: Vec<[u64; 3]>,
    ) -> PyResult<(Bound<'py, PyList>, bool)> {
        let (data, seen) = (records.as_bytes(), Seen::of(&seen));
        let only = match (self.shards, drop_node) {
            (1, 0) => Some(0),
            (_, 0) => steps::only_shard(data, &self.slots),
            _ => None,
        };
        if let Some(only) = only {
            py.detach(|| split::check(data)).map_err(damaged)?;
            let empty = PyBytes::new(py, &[]);
            return Ok((PyList::new(py, (0..self.shards).map(|shard| if shard == only { &records } else { &empty }))?, false));
        }
        let (parts, is_spread) = py
            .detach(|| split::split_noting(data, &self.slots, self.shards, drop_node, |record| seen.has_copy(record)))
            .map_err(damaged)?;
        Ok((PyList::new(py, parts.iter().map(|part| PyBytes::new(py, part)))?, is_spread))
    }

    #[allow(unsafe_code)]
    fn steps<'py>(&self, py: Python<'py>, records: PyBuffer<u8>, head: &[u8], max_bytes: usize) -> PyResult<Steps<'py>> {
        const BIN_32: u8 = 0xc6;
        // SAFETY: the relay does not change a message's buffer, as `_engine.pyi` requires.
        let data = unsafe { buffer_bytes(&records) }?;
        let (shares, dropped) = py.detach(|| (steps::divide(data, &self.slots, self.shards), moved::dropped_slots(data)));
        let (shares, mut found) = (shares.map_err(damaged)?, Vec::new());
        py.detach(|| {
            for (shard, share) in &shares {
                for step in steps::steps(share, max_bytes) {
                    found.push((*shard, [head, &[BIN_32], &(step.len() as u32).to_be_bytes()].concat(), step));
                }
            }
        });
        let pairs: Vec<_> = found.iter().map(|(_, head, step)| [head.as_slice(), step]).collect();
        let calls = found.iter().map(|step| step.0).zip(join_into_bytes(py, &pairs)?).collect();
        Ok((calls, dropped.map(|slots| PyBytes::new(py, slots.bytes()))))
    }
}

#[pyclass(name = "WatchedLog", module = "shmcache._engine")]
struct PyWatchedLog(WatchedLog);

#[pymethods]
impl PyWatchedLog {
    #[new]
    fn new(log_fd: i32) -> PyResult<PyWatchedLog> {
        Ok(PyWatchedLog(WatchedLog::open(borrow_fd(&log_fd)?)?))
    }

    fn laggard(&mut self) -> Option<String> {
        self.0.laggard()
    }
}

#[pyfunction]
fn noted_gaps(records: &[u8]) -> Vec<(u64, u64)> {
    shm::log::frame::noted_gaps(records)
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    let namedtuple = module.py().import("collections")?.getattr("namedtuple")?;
    let record = [
        "seq",
        "stamp",
        "epoch",
        "node",
        "kind",
        "key",
        "value",
        "expiry_ms",
        "more",
        "type",
        "event",
        "created",
        "at",
    ]
    .as_slice();
    let defaults = PyDict::new(module.py());
    defaults.set_item("defaults", (module.py().None(),))?;
    let row = namedtuple.call(("LogRecord", record.to_vec()), Some(&defaults))?;
    row.setattr("__module__", "shmcache._engine")?;
    module.add("LogRecord", row)?;
    classes!(module, PyLogFrame, PyLogTailer, PyWatchedLog)?;
    functions!(
        module,
        decode_records,
        needs_of,
        join_groups,
        noted_gaps,
        bytes_up_to_stamp,
        bytes_up_to_seq,
        slice_checksum,
        dropped_slots,
        pattern_deletions
    )?;
    module.add("LOG_RUNNING_AT", shm::layout::log::RUNNING)?;
    classes!(module, PyRecordSplitter)?;
    functions!(module, pack_frame, log_subscriptions, unpack_frame, pack_acks, unpack_acks)?;
    Ok(())
}
