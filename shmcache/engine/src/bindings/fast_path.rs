//! `FastPath`: `crate::fast_path` with a thread of its own.

use super::calls::PyCommandCalls;
use super::convert::borrow_fd;
use super::errors::EngineError;
use super::packing::{PyPacker, PyScope};
use super::pages::PyPages;
use super::reader::PyReader;
use crate::clock::boot_us;
use crate::commands::latencies::CallsByCommand;
use crate::fast_path::{Answered, FastPath, Left, Memory, Outcome, Part, Slow};
use crate::lines::Line;
use crate::owner::fencing::LEASE_UNTIL_AT;
use crate::packing::{Most, Packet};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict};
use std::sync::Arc;
use std::time::Duration;

struct Instance {
    reader: Py<PyReader>,
    /// Words that say, as long as they are the same, that nothing has changed.
    guards: Vec<(Py<PyPages>, u64, u64)>,
    /// The cluster region, at the primary of a cluster.
    lease: Option<Py<PyPages>>,
    is_read_only: bool,
}

impl Memory for Instance {
    fn answer(&self, packet: &Packet, at: usize, most: usize, calls: &mut CallsByCommand, out: &mut Vec<u8>) -> Answered {
        self.reader.get().replies(packet, at, most, calls, out)
    }

    fn refuses_writes(&self) -> bool {
        self.is_read_only || self.reader.get().is_full()
    }

    fn is_fenced(&self) -> bool {
        self.lease.as_ref().is_some_and(|region| boot_us() >= region.get().0.word(LEASE_UNTIL_AT))
    }

    fn is_current(&self) -> bool {
        self.guards.iter().all(|(pages, at, value)| pages.get().0.word(*at) == *value)
    }
}

fn io(error: std::io::Error) -> PyErr {
    EngineError::new_err(error.to_string())
}

#[pyclass(name = "FastPath", module = "shmcache._engine", frozen)]
struct PyFastPath(Arc<FastPath>);

/// Shard, slot, number of commands, whether any writes, whether it is a transaction, msgpack.
type PartRow<'py> = (u16, u16, u32, bool, bool, Bound<'py, PyBytes>);
/// What became of the part: its kind, and what belongs to it.
type OutcomeRow<'py> = (u8, Option<Bound<'py, PyBytes>>, Option<Bound<'py, PyBytes>>);
type LeftRow<'py> = (
    u64,
    u64,
    Bound<'py, PyBytes>,
    Vec<(PartRow<'py>, OutcomeRow<'py>)>,
    Bound<'py, PyBytes>,
    Bound<'py, PyBytes>,
);

/// Seconds that the message took, and since its end, its number, and how many of its commands are whose.
type SlowRow = (f64, f64, u64, Vec<(u32, u64)>);

const RESULTS: u8 = 0;
const REFUSED: u8 = 1;
const UNTAKEN: u8 = 2;
const LOST: u8 = 3;

fn part_row(py: Python<'_>, part: Part) -> (PartRow<'_>, OutcomeRow<'_>) {
    let bytes = |data: &[u8]| PyBytes::new(py, data);
    let outcome = match &part.outcome {
        Outcome::Results(results) | Outcome::Again(results) => (RESULTS, None, Some(bytes(results))),
        Outcome::Refused(header, payload) => (REFUSED, Some(bytes(header)), Some(bytes(payload))),
        Outcome::Lost { is_taken: false } => (UNTAKEN, None, None),
        // Nobody leaves with a part that is due, or with one that was replied to and others that were not.
        Outcome::Lost { is_taken: true } | Outcome::Due | Outcome::Replied => (LOST, None, None),
    };
    let row = (part.shard, part.slot, part.count, part.writes, part.is_transaction, bytes(&part.body));
    (row, outcome)
}

#[pymethods]
impl PyFastPath {
    /// `lines`: descriptors of memory and bell, for each shard; they are copied.
    #[new]
    #[allow(clippy::too_many_arguments)]
    fn new(
        reader: Py<PyReader>,
        packer: &PyPacker,
        lines: Vec<(i32, i32)>,
        guards: Vec<(Py<PyPages>, u64, u64)>,
        epoch: u32,
        frame_bytes_max: usize,
        max_commands: usize,
        max_bytes: usize,
        number: u8,
        lease: Option<Py<PyPages>>,
        is_read_only: bool,
    ) -> PyResult<PyFastPath> {
        if lines.len() != packer.0.shards() {
            return Err(EngineError::new_err("one line for each shard"));
        }
        let open = |&(memory, bell): &(i32, i32)| {
            let bell = borrow_fd(bell)?.try_clone_to_owned().map_err(io)?;
            Line::peer(borrow_fd(memory)?, bell, frame_bytes_max).map_err(io)
        };
        let lines = lines.iter().map(open).collect::<PyResult<Vec<_>>>()?;
        let most = Most {
            commands: max_commands,
            bytes: max_bytes,
            is_alone: true,
        };
        let memory = Box::new(Instance {
            reader,
            guards,
            lease,
            is_read_only,
        });
        let path = FastPath::new(memory, packer.0.clone(), lines, most, epoch, number).map_err(io)?;
        let path = Arc::new(path);
        let own = path.clone();
        let thread = std::thread::Builder::new().name(format!("fast path {number}"));
        thread.spawn(move || own.run()).map_err(io)?;
        Ok(PyFastPath(path))
    }

    fn fileno(&self) -> i32 {
        self.0.told()
    }

    #[pyo3(signature = (id, fd, resp3, scope, data))]
    fn add(&self, py: Python, id: u64, fd: i32, resp3: bool, scope: Option<&PyScope>, data: &[u8]) -> PyResult<bool> {
        let socket = borrow_fd(fd)?.try_clone_to_owned().map_err(io)?;
        let scope = scope.map(|scope| scope.0.clone());
        py.detach(|| self.0.add(id, socket, resp3, scope, data)).map_err(io)
    }

    fn remove(&self, py: Python, id: u64) {
        py.detach(|| self.0.remove(id));
    }

    fn remove_all(&self, py: Python) {
        py.detach(|| self.0.remove_all());
    }

    fn forget(&self, py: Python, id: u64) {
        py.detach(|| self.0.forget(id));
    }

    fn tell(&self, py: Python, tells: bool) {
        py.detach(|| self.0.tell(tells));
    }

    fn let_go(&self, py: Python, frame: u64) {
        py.detach(|| self.0.let_go(frame));
    }

    fn take_news<'py>(&self, py: Python<'py>) -> (Vec<LeftRow<'py>>, u64, bool, f64, bool) {
        let row = |left: Left| {
            let order: Vec<u8> = left.order.iter().flat_map(|number| number.to_le_bytes()).collect();
            let parts = left.parts.into_iter().map(|part| part_row(py, part)).collect();
            let bytes = |data: &[u8]| PyBytes::new(py, data);
            (left.id, left.packets, bytes(&left.unsent), parts, bytes(&order), bytes(&left.rest))
        };
        let news = py.detach(|| self.0.take_news());
        let left = news.left.into_iter().map(row).collect();
        (left, news.untold, news.has_slow, news.waited.as_secs_f64(), news.is_broken)
    }

    #[getter]
    fn waited_s(&self, py: Python) -> f64 {
        py.detach(|| self.0.waited()).as_secs_f64()
    }

    fn __len__(&self) -> usize {
        self.0.count()
    }

    #[allow(clippy::type_complexity)]
    fn take_counts<'py>(
        &self,
        py: Python<'py>,
        slow_s: f64,
        calls: &mut PyCommandCalls,
    ) -> PyResult<(u64, (u64, f64), u64, u64, f64, Bound<'py, PyDict>, Vec<SlowRow>)> {
        let slow = Duration::try_from_secs_f64(slow_s).unwrap_or(Duration::MAX);
        let counts = py.detach(|| self.0.take_counts(slow, &mut calls.0));
        let errors = PyDict::new(py);
        for (code, count) in &counts.errors {
            errors.set_item(code, count)?;
        }
        let row = |slow: Slow| (slow.took.as_secs_f64(), slow.ended.elapsed().as_secs_f64(), slow.number, slow.whose);
        let (transactions, took) = counts.transactions;
        Ok((
            counts.commands,
            (transactions, took.as_secs_f64()),
            counts.bytes_in,
            counts.bytes_out,
            counts.waited.as_secs_f64(),
            errors,
            counts.slow.into_iter().map(row).collect(),
        ))
    }

    fn heard<'py>(&self, py: Python<'py>) -> Vec<(u64, f64, Bound<'py, PyBytes>)> {
        let heard = py.detach(|| self.0.heard()).into_iter();
        heard.map(|(id, ago, last)| (id, ago.as_secs_f64(), PyBytes::new(py, &last))).collect()
    }

    fn close(&self, py: Python) {
        py.detach(|| self.0.close());
    }
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    module.add("FAST_PATH_RESULTS", RESULTS)?;
    module.add("FAST_PATH_UNTAKEN", UNTAKEN)?;
    module.add_class::<PyFastPath>()
}
