//! `Line` and `Lines`: both sides of `protocol::lines`.
// What only `serve` needs.
#![cfg_attr(not(target_os = "linux"), allow(dead_code, unused_imports))]

use crate::acks::{checked_shard, PyAcks};
use crate::convert::{borrow_fd, owned_fd, zmq_socket};
use crate::errors::{EngineError, LineGone};
use crate::owning::owner::{damaged, PyOwner};
use crate::owning::suspended::PySuspended;
use protocol::bundle;
use protocol::lines::{self, Bell, Dealer, Gone, Header, Line, Link, TcpWatch, Wire};
#[cfg(target_os = "linux")]
use protocol::sockets::{Epoll, Events, ENDED};
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::{PyBytes, PyList};
use pyo3::IntoPyObjectExt;
use shm::layout::line::{line_bytes, LARGE_RING_BYTES, RING_BYTES};
use shm::system::HUGE_BUFFER_BYTES;
use shm::served;
use std::collections::HashMap;
use std::ffi::OsString;
use std::ops::Range;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use worker::ack::Ack;
use worker::commands::latencies::Latencies;
use worker::owner::lease_table::SHARED_LINE;
use worker::owner::ticks::Ticks;
use worker::owner::Owner;
use worker::serving::submitted::{Request, Submitted};
use worker::serving::{Lines, Mode, Refusal, Route};

pub type Frame<'py> = (Bound<'py, PyBytes>, Bound<'py, PyBytes>);

fn gone(_: Gone) -> PyErr {
    LineGone::new_err("the peer closed the shared-memory channel")
}

fn header(bytes: &[u8]) -> PyResult<&Header> {
    bytes
        .try_into()
        .map_err(|_| EngineError::new_err(format!("a header has {} bytes", size_of::<Header>())))
}

fn io(error: std::io::Error) -> PyErr {
    EngineError::new_err(error.to_string())
}

#[pyfunction]
fn format_line(memory_fd: i32) -> PyResult<()> {
    lines::format(borrow_fd(&memory_fd)?).map_err(io)
}

#[pyfunction]
fn load_libzmq(module_path: &str) -> bool {
    protocol::zmq::load(module_path)
}

fn push_replies<'py>(py: Python<'py>, (header, payload): (&Header, &[u8]), replies: &mut Vec<Frame<'py>>) {
    bundle::each_reply(header, payload, |header, payload| replies.push((PyBytes::new(py, header), PyBytes::new(py, payload))));
}

/// The `Line` objects of this process. Each has one descriptor.
static OPEN_LINES: AtomicUsize = AtomicUsize::new(0);

#[pyfunction]
fn open_lines() -> usize {
    OPEN_LINES.load(Relaxed)
}

#[pyfunction]
fn next_request_id() -> u64 {
    protocol::dispatch::next_request_id()
}

#[pyclass(name = "TcpWatch", module = "shmcache._engine", frozen)]
struct PyTcpWatch(TcpWatch);

#[pymethods]
impl PyTcpWatch {
    #[new]
    fn new(fd: i32) -> PyTcpWatch {
        PyTcpWatch(TcpWatch::new(fd))
    }

    #[getter]
    fn is_open(&self) -> bool {
        self.0.is_open()
    }

    fn traffic(&self) -> Option<(u64, u64, bool)> {
        self.0.traffic().map_or(Some(Default::default()), |counts| (counts.0 > 0).then_some(counts))
    }
}

/// The client's side.
#[pyclass(name = "Line", module = "shmcache._engine")]
pub struct PyLine {
    pub line: Link,
    /// An event loop waits for a reply on this line, so `Dispatcher` must not read from it.
    #[pyo3(get, set)]
    pub is_awaited: bool,
    /// It is dropped after `line`, so it can keep a dealer's socket open.
    #[pyo3(get, set)]
    owner: Option<Py<PyAny>>,
    /// The process that has opened the line. A forked child drops only a copy.
    pid: u32,
}

impl Drop for PyLine {
    /// An exception can drop a line in any call, also one that is unrelated to the permits which were granted through it.
    #[allow(unsafe_code)]
    fn drop(&mut self) {
        // SAFETY: the function only reads a flag of the interpreter, and any thread may call it.
        let is_exiting = unsafe { pyo3::ffi::Py_IsFinalizing() } != 0;
        if let Link::Line(line) = &self.line
            && !is_exiting
            && self.pid == std::process::id()
        {
            line.keep_permits();
        }
        OPEN_LINES.fetch_sub(1, Relaxed);
    }
}

impl PyLine {
    fn of(line: Link) -> PyLine {
        OPEN_LINES.fetch_add(1, Relaxed);
        PyLine { line, is_awaited: false, owner: None, pid: std::process::id() }
    }

    fn found<'py>(&mut self, py: Python<'py>, place: Option<Range<usize>>) -> Option<Frame<'py>> {
        let (header, payload) = self.line.frame(place?);
        let frame = (PyBytes::new(py, header), PyBytes::new(py, payload));
        self.line.release_frames();
        Some(frame)
    }
}

#[pymethods]
impl PyLine {
    #[new]
    fn new(memory_fd: i32, bell_fd: i32, frame_bytes_max: usize) -> PyResult<PyLine> {
        let bell = borrow_fd(&bell_fd)?.try_clone_to_owned().map_err(io)?;
        let line = Line::client(borrow_fd(&memory_fd)?, bell, frame_bytes_max).map_err(io)?;
        Ok(PyLine::of(Link::Line(line)))
    }

    #[staticmethod]
    fn of_connection(fd: i32, frame_bytes_max: usize, came: &[u8]) -> PyResult<PyLine> {
        let connection = borrow_fd(&fd)?.try_clone_to_owned().map_err(io)?;
        Ok(PyLine::of(Link::Wire(Wire::new(connection, frame_bytes_max, came))))
    }

    #[staticmethod]
    #[allow(unsafe_code)]
    fn of_dealer(address: usize, watch: &PyTcpWatch) -> PyResult<PyLine> {
        // SAFETY: Python lends the socket, as `_engine.pyi` requires.
        let socket = unsafe { zmq_socket(address) }?;
        Ok(PyLine::of(Link::Dealer(Dealer::new(socket, watch.0))))
    }

    fn part(&mut self) {
        if let Link::Dealer(dealer) = &mut self.line {
            dealer.part();
        }
    }

    fn set_session(&mut self, ahead_us: i64, valid_until: f64, has_session: bool) {
        if let Some(session) = self.line.session_mut() {
            (session.ahead_us, session.valid_until_us, session.is_open) = (ahead_us, (valid_until * 1e6) as u64, has_session);
        }
    }

    #[getter]
    fn heard_at(&self) -> f64 {
        self.line.session().map_or(0.0, |session| session.heard_us as f64 / 1e6)
    }

    #[getter]
    fn largest_owed(&self) -> usize {
        self.line.session().map_or(0, |session| session.largest_owed)
    }

    fn fileno(&self) -> i32 {
        self.line.fd()
    }

    #[getter]
    fn sent(&self) -> u64 {
        self.line.sent()
    }

    #[getter]
    fn taken(&self) -> u64 {
        self.line.taken()
    }

    #[getter]
    fn may_hold_leases(&self) -> bool {
        self.line.may_hold_leases()
    }

    fn park_may_have_written(&self, request: u64) -> bool {
        !matches!(&self.line, Link::Line(line) if !line.park_may_have_written(request))
    }

    #[getter]
    fn waits_to_write(&self) -> bool {
        matches!(&self.line, Link::Wire(wire) if !wire.is_pushed())
    }

    /// Whether all of it is on its way.
    fn send(&mut self, header: &[u8], payload: &Bound<PyBytes>) -> PyResult<bool> {
        let sent = match &mut self.line {
            Link::Line(line) if payload.as_bytes().len() >= HUGE_BUFFER_BYTES => {
                line.send_owned(self::header(header)?, Box::new(PyBackedBytes::from(payload.clone())))
            }
            line => line.send(self::header(header)?, payload.as_bytes()),
        };
        sent.map_err(gone)?;
        Ok(self.line.is_pushed())
    }

    fn wait<'py>(&mut self, py: Python<'py>) -> PyResult<Option<Frame<'py>>> {
        let line = &mut self.line;
        let place = py.detach(|| line.wait()).map_err(gone)?;
        Ok(self.found(py, place))
    }

    fn linger<'py>(&mut self, py: Python<'py>) -> PyResult<Option<Frame<'py>>> {
        let place = self.line.linger().map_err(gone)?;
        Ok(self.found(py, place))
    }

    fn take_replies<'py>(&mut self, py: Python<'py>, reads: bool) -> (Vec<Frame<'py>>, bool) {
        let (mut replies, mut has_ended) = (Vec::new(), false);
        if let Link::Wire(wire) = &mut self.line {
            has_ended = wire.push().is_err() | (reads && wire.read(false).is_err());
        }
        loop {
            let found = if let Link::Wire(wire) = &mut self.line { wire.parse() } else { self.line.take() };
            let Ok(Some(place)) = found else {
                self.line.release_frames();
                return (replies, has_ended || found.is_err());
            };
            push_replies(py, self.line.frame(place), &mut replies);
        }
    }

    fn take<'py>(&mut self, py: Python<'py>) -> PyResult<Option<Frame<'py>>> {
        let place = self.line.take().map_err(gone)?;
        Ok(self.found(py, place))
    }
}

#[pyclass(name = "SocketGuard", module = "shmcache._engine", frozen)]
struct PySocketGuard(Bell);

#[pymethods]
impl PySocketGuard {
    #[new]
    #[allow(unsafe_code)]
    fn new(fd: i32) -> PyResult<PySocketGuard> {
        borrow_fd(&fd)?;
        // SAFETY: Python gives the descriptor away, as `_engine.pyi` requires.
        Ok(PySocketGuard(Bell::of_client(unsafe { owned_fd(fd) })))
    }

    #[getter]
    fn is_whole(&self) -> bool {
        self.0.as_raw_fd() >= 0
    }
}

/// All lines of one worker.
#[pyclass(name = "Lines", module = "shmcache._engine")]
struct PyLines {
    lines: Lines,
    last: u64,
    /// Bells' descriptors.
    by_fd: HashMap<i32, u64>,
    frame_bytes_max: usize,
    /// When it was looked who rings.
    listened: Instant,
    ticks: Ticks,
    #[pyo3(get, set)]
    stays_until: Option<String>,
    /// The worker's doorbell: its number in the epoll, and a copy.
    doorbell: Option<(i32, OwnedFd)>,
    /// The same for the socket that announces a released claim.
    claim_bell: Option<(i32, OwnedFd)>,
}

/// How long those who ring may wait while others keep the worker busy without ringing.
const LOOK: Duration = Duration::from_micros(400);
/// Unless it stays, `serve` returns so soon after something was answered.
const BUSY: Duration = Duration::from_millis(20);
/// Unless it stays, `serve` trusts its caller's mode for this long. After a longer wait it returns before it serves.
const MODE_LIFE: Duration = Duration::from_millis(100);

const ANSWERS: u8 = 0;
const PASSES: u8 = 1;
const HELD: u8 = 2;

type Passed<'py> = (u64, Bound<'py, PyBytes>, Bound<'py, PyAny>);
/// Level and timeout.
type PyAck = (i8, Option<u32>);

fn ack((level, timeout_ms): PyAck) -> Ack {
    Ack { level, timeout_ms }
}

/// The route and the header of `[route ..., header, payload]`.
fn addressed(message: &Bound<PyList>) -> PyResult<(Route, Header)> {
    let (first, at) = (message.get_item(0)?, message.len().saturating_sub(2));
    let route = match first.is_instance_of::<PyBytes>() {
        true => Route::Socket(message.get_slice(0, at).extract()?),
        false => Route::Line(first.extract()?),
    };
    Ok((route, *header(message.get_item(at)?.extract()?)?))
}

type PyOptions = (PyAck, Option<usize>);

fn options((level, reply_bytes): PyOptions) -> worker::serving::Options {
    worker::serving::Options { ack: ack(level), reply_room: reply_bytes.map(protocol::reply::ReplyRoom) }
}

fn passed(py: Python<'_>, frame: worker::serving::Passed) -> PyResult<Passed<'_>> {
    let payload = match frame.suspended {
        Some(waiting) => PySuspended(waiting).into_bound_py_any(py)?,
        None => PyBytes::new(py, &frame.payload).into_any(),
    };
    Ok((frame.line, PyBytes::new(py, &frame.header), payload))
}

impl PyLines {
    /// Returns whether the path `stays_until` has appeared.
    fn tick(&mut self, owner: &mut Owner, latencies: &Latencies) -> PyResult<bool> {
        self.ticks.tick(owner, latencies).map_err(damaged)?;
        Ok(self.stays_until.take_if(|path| Path::new(path).exists()).is_some())
    }

    /// `others`: descriptors that are none of a line.
    #[cfg(target_os = "linux")]
    fn hear(&mut self, fd: i32, events: u32, others: &mut Vec<i32>) {
        // Only the caller knows how far the disk is.
        let is_of_acks = self.lines.rule.durable.is_none();
        if let Some((_, doorbell)) = self.doorbell.iter().filter(|_| is_of_acks).chain(&self.claim_bell).find(|(own, _)| *own == fd) {
            return drop(protocol::sockets::receive(doorbell, &mut [0]));
        }
        match self.by_fd.get(&fd) {
            Some(&number) if self.lines.contains(number) => self.lines.wake(number, events & ENDED != 0),
            _ => others.push(fd),
        }
    }
}

#[pymethods]
impl PyLines {
    #[new]
    #[pyo3(signature = (frame_bytes_max, dormant_pause_ms = 0, epoch = 0, ack = 0))]
    fn new(frame_bytes_max: usize, dormant_pause_ms: u64, epoch: u32, ack: i8) -> PyLines {
        let mut lines = Lines::default();
        (lines.rule.epoch, lines.rule.ack) = (epoch, ack);
        PyLines {
            lines,
            last: 0,
            by_fd: HashMap::new(),
            frame_bytes_max,
            listened: Instant::now(),
            ticks: Ticks::new(Duration::from_millis(dormant_pause_ms)),
            stays_until: None,
            doorbell: None,
            claim_bell: None,
        }
    }

    fn __len__(&self) -> usize {
        self.lines.count()
    }

    /// `frame_bytes_max`: another limit for this line, 0: that of all.
    #[pyo3(signature = (memory_fd, bell_fd, frame_bytes_max = 0, is_shared = false))]
    fn add(&mut self, memory_fd: i32, bell_fd: i32, frame_bytes_max: usize, is_shared: bool) -> PyResult<i32> {
        let frame_bytes_max = if frame_bytes_max == 0 {
            self.frame_bytes_max
        } else {
            frame_bytes_max
        };
        let bell = borrow_fd(&bell_fd)?.try_clone_to_owned().map_err(io)?;
        let fd = bell.as_raw_fd();
        let line = Line::owner(borrow_fd(&memory_fd)?, bell, frame_bytes_max).map_err(io)?;
        self.last += 1;
        let number = self.last | if is_shared { SHARED_LINE } else { 0 };
        self.lines.add(number, line);
        // A line that had this descriptor before is gone: its number stays with nobody.
        self.by_fd.insert(fd, number);
        Ok(fd)
    }

    fn reply(&mut self, number: u64, header: &[u8], payload: &[u8]) -> PyResult<()> {
        self.lines.reply(number, self::header(header)?, payload);
        Ok(())
    }

    #[getter]
    fn held(&self) -> usize {
        self.lines.held.count()
    }

    #[getter]
    fn has_unacknowledged(&self) -> bool {
        self.lines.held.has_unacknowledged()
    }

    #[getter]
    fn fenced_writes(&self) -> u64 {
        self.lines.fenced_writes
    }

    fn set_waiting(&mut self, sender: (u64, u64), is_waiting: bool) {
        self.lines.waiting.set(sender, is_waiting);
    }

    fn learn(&mut self, encoded: Vec<u8>, options: PyOptions) {
        self.lines.known_options.push((encoded, self::options(options)));
    }

    #[setter]
    fn set_durable(&mut self, durable: Option<u64>) {
        self.lines.rule.durable = durable;
    }

    fn admit_call(&mut self, owner: &mut PyOwner, message: &Bound<PyList>) -> PyResult<bool> {
        let (route, header) = addressed(message)?;
        Ok(self.lines.admit_call(route, &header, owner.parts()?.0))
    }

    fn submit(&mut self, owner: &mut PyOwner, message: &Bound<PyList>, batch: &[u8], options: PyOptions, refusal: Option<Refusal>, ticket: u64) -> PyResult<Option<Py<PyAny>>> {
        let ((route, header), (owner, latencies)) = (addressed(message)?, owner.parts()?);
        match self.lines.submit(Request { route, header, batch, options: self::options(options), refusal, ticket }, owner, latencies) {
            Submitted::Taken => Ok(None),
            Submitted::Ticketed(former) => former.into_py_any(message.py()).map(Some),
            Submitted::Suspended(waiting) => PySuspended(waiting).into_py_any(message.py()).map(Some),
        }
    }

    fn resume(&mut self, owner: &mut PyOwner, message: &Bound<PyList>, job: &mut PySuspended, may_wait: (bool, bool), refusal: Option<Refusal>) -> PyResult<bool> {
        let (owner, latencies) = owner.parts()?;
        Ok(self.lines.resume(addressed(message)?.0, &mut job.0, refusal, may_wait, owner, latencies))
    }

    fn abandon(&mut self, owner: &mut PyOwner, message: &Bound<PyList>, job: &mut PySuspended, text: &str) -> PyResult<()> {
        self.lines.abandon(addressed(message)?.0, &mut job.0, ("UNAVAILABLE", text), owner.parts()?.0);
        Ok(())
    }

    fn count_acks(&mut self, owner: &mut PyOwner, message: &Bound<PyList>, ack: PyAck) -> PyResult<()> {
        let (route, header) = addressed(message)?;
        owner.parts().map(|(owner, _)| self.lines.count_acks(route, &header, self::ack(ack), owner))
    }

    fn set_disk_path(&mut self, path: OsString) {
        self.lines.other_logs.disk_path = path.into();
    }

    fn limit_held(&mut self, timeouts_ms: [u32; 2], limit: usize) {
        (self.lines.rule.held_timeouts_ms, self.lines.rule.held_limit) = (timeouts_ms, limit);
    }

    fn set_acks(&mut self, acks: &PyAcks, shard: u64) -> PyResult<()> {
        self.lines.acks = Some((acks.0.clone(), checked_shard(shard)?));
        Ok(())
    }

    fn set_doorbell(&mut self, fd: i32) -> PyResult<()> {
        self.doorbell = Some((fd, borrow_fd(&fd)?.try_clone_to_owned().map_err(io)?));
        Ok(())
    }

    fn set_claim_bell(&mut self, fd: i32) -> PyResult<()> {
        self.claim_bell = Some((fd, borrow_fd(&fd)?.try_clone_to_owned().map_err(io)?));
        Ok(())
    }

    fn set_tailer_path(&mut self, before: OsString, after: OsString) {
        self.lines.tailers.path = Some((before, after));
    }

    fn wake_tailers(&mut self, owner: &mut PyOwner) -> PyResult<()> {
        self.lines.tailers.wake(owner.parts()?.0);
        Ok(())
    }

    fn release(&mut self, owner: &mut PyOwner, disk_trouble: String) -> PyResult<()> {
        self.lines.rule.disk_trouble = disk_trouble;
        owner.parts().map(|(owner, _)| self.lines.release_due(owner))
    }

    fn take_outbox(&mut self) -> Vec<Vec<Vec<u8>>> {
        std::mem::take(&mut self.lines.outbox)
    }

    /// Frames that were passed on, number of those that were answered, other descriptors that were heard.
    #[cfg(target_os = "linux")]
    fn serve<'py>(
        &mut self,
        py: Python<'py>,
        owner: &Bound<'py, PyOwner>,
        mode: u8,
        epoll_fd: i32,
        wait_ms: u32,
    ) -> PyResult<(Vec<Passed<'py>>, u32, Vec<i32>)> {
        let bells = borrow_fd(&epoll_fd)?;
        let mode = match mode {
            ANSWERS => Mode::Answers,
            HELD => Mode::Held,
            _ => Mode::Passes,
        };
        self.lines.rule.mode = mode;
        let (mut served, mut others) = (0, Vec::new());
        let is_long = self.stays_until.is_none() && u128::from(wait_ms) > MODE_LIFE.as_millis();
        let mode_ends = is_long.then(|| Instant::now() + MODE_LIFE);
        let (mut until, was_holding) = (None, self.lines.held.count() > 0);
        loop {
            let mut owner = owner.borrow_mut();
            let (owner, latencies) = owner.parts()?;
            let turn = self.lines.turn(owner, latencies, &|| Epoll(bells).has_events());
            served += turn.served;
            owner.counters.messages += u64::from(turn.served);
            let mut began = Instant::now();
            let until = until.get_or_insert(began + Duration::from_millis(wait_ms.into()));
            let may_tick = mode != Mode::Held && owner.prepared() == 0;
            if may_tick && self.ticks.due_in(owner, began).is_zero() {
                let must_return = self.tick(owner, latencies)?;
                began = Instant::now();
                if must_return {
                    *until = began;
                }
            }
            if turn.served > 0 && self.stays_until.is_none() {
                *until = (*until).min(began + BUSY);
            }
            let has_woken = self.lines.tailers.wake(owner);
            if may_tick {
                self.lines.release_due(owner);
            }
            if self.lines.held.count() > 0 {
                *until = (*until).min(began + BUSY);
            }
            self.lines.end_leases(owner);
            owner.parked.prepare_sleep(|fd| Epoll(bells).add(&fd, fd as u64).is_ok());
            let due_in = owner.leases.due_in().into_iter().chain(owner.parked.due_in()).min();
            if let Some(due_in) = due_in.filter(|_| mode != Mode::Held) {
                *until = (*until).min(began + due_in);
            }
            let needs_doorbell = !was_holding && self.lines.held.count() > 0 && self.doorbell.is_none();
            let has_tasks = !self.lines.outbox.is_empty() || !turn.passed.is_empty();
            let is_needed = needs_doorbell || has_tasks || began >= *until;
            let mut is_over = is_needed || !(turn.is_idle || turn.is_rung || has_woken || self.stays_until.is_some());
            let mut wait = Duration::ZERO;
            if turn.is_idle && !is_over {
                wait = (*until - began).min(if may_tick { self.ticks.due_in(owner, began) } else { Duration::MAX });
                if self.lines.awaits_claim(owner) {
                    wait = wait.min(Duration::from_micros(shm::claims::RETRY_US));
                }
            }
            if turn.is_idle && !is_over || turn.is_rung || began - self.listened >= LOOK {
                let mut events = Events::default();
                py.detach(|| Epoll(bells).wait(&mut events, Some(wait)));
                self.listened = Instant::now();
                if !wait.is_zero() {
                    owner.work.wait(self.listened - began);
                }
                for (fd, heard) in events.iter() {
                    if !owner.parked.hear(fd as i32) {
                        self.hear(fd as i32, heard, &mut others);
                    }
                }
                if may_tick && self.ticks.is_dormant() && !wait.is_zero() {
                    // Before any request is served: writes may have to wait for the disk by now.
                    is_over |= self.tick(owner, latencies)?;
                }
                self.lines.end_leases(owner);
                is_over |= !events.is_empty() && mode_ends.is_some_and(|end| self.listened >= end);
                is_over |= !others.is_empty() || events.is_empty() && self.listened >= *until;
            }
            if is_over {
                // A tick may have written, and the doorbell may have rung.
                self.lines.tailers.wake(owner);
                if may_tick {
                    self.lines.release_due(owner);
                }
                let passed = turn.passed.into_iter().map(|frame| passed(py, frame));
                return Ok((passed.collect::<PyResult<_>>()?, served, others));
            }
        }
    }
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    functions!(module, format_line, load_libzmq, open_lines, next_request_id)?;
    module.add("SESSION_PREFIX", PyBytes::new(module.py(), lines::SESSION_PREFIX))?;
    module.add("LINE_BYTES", line_bytes(RING_BYTES))?;
    module.add("LARGE_LINE_BYTES", line_bytes(LARGE_RING_BYTES))?;
    export!(module.add, served: LEASE_UNTIL_AT LEASE_EPOCH_AT SERVED_SERIAL_AT CUTOVER_AT SERVED_SLOTS_AT);
    module.add("LINES_ANSWER", ANSWERS)?;
    module.add("LINES_PASS", PASSES)?;
    module.add("LINES_HELD", HELD)?;
    module.add("PEERS_VERSION", worker::cross::peers::VERSION)?;
    classes!(module, PyLine, PyTcpWatch, PySocketGuard, PyLines)
}
