//! `Dispatcher`: a client's command, pipeline or transaction as one native call (`protocol::dispatch`).

use crate::convert::slot_table;
use crate::embedded::PyEmbedded;
use crate::errors::Detour;
use crate::interrupts::keep_interrupt;
use crate::line_pool::PyLinePool;
use crate::lines::PyLine;
use crate::pages::PyPages;
use crate::reading::reader::PyReader;
use crate::results::result_of;
use crate::values::unpacking::Unpacker;
use protocol::bundle;
use protocol::decode::MAX_TRANSACTION_COMMANDS;
use protocol::dispatch::{ask, ask_all, is_plain, next_wave, Asked, Frame, Kind, Request, Unit};
use protocol::lines::header::{request_id, OPTIONS, READ_ONLY, TRANSACTION};
use protocol::lines::Header;
use protocol::plan::{Reach, SlotMap};
use protocol::pushes::Effect;
use protocol::reply::Sink;
use protocol::reply_types::Reply;
use protocol::table::{self, Command, Spec};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyFloat, PyInt, PyList, PyString, PyTuple};
use shm::clock::monotonic_coarse_us;
use shm::system::HUGE_BUFFER_BYTES;
use smallvec::SmallVec;
use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a call waits before its caller checks whether the worker is still there.
const WAIT: Duration = Duration::from_millis(50);

/// A brief call sleeps for 1 ms, the shortest sleep of a line. It sleeps again only if something else woke it within this time.
const BRIEF: Duration = Duration::from_micros(100);

/// An event loop does not spin for the results of more commands than this.
const LINGER_COMMANDS_MAX: usize = 64;

/// What a thread keeps for packing; more is given back.
const SCRATCH_BYTES_MAX: usize = 1 << 20;

thread_local! {
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// A shard's worker: its lines, and what the caller knows it by.
type Way = (Py<PyLinePool>, Py<PyAny>);

/// The keyword arguments of `Dispatcher`, which `_engine.pyi` describes.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
struct Instance {
    reader: Option<Py<PyReader>>,
    embedded: Option<Py<PyEmbedded>>,
    ways: Vec<Option<Way>>,
    guards: Vec<(Py<PyPages>, u64, u64)>,
    epoch: u32,
    plan: u32,
    ahead_us: i64,
    /// The frames go to a router, which takes bundles, and can execute a wave's reads after its other frames.
    #[pyo3(default)]
    bundles: bool,
    frame_bytes: usize,
    frame_commands: usize,
    decode: bool,
    in_loop: bool,
}

#[pyclass(name = "Dispatcher", module = "shmcache._engine", frozen)]
struct PyDispatcher {
    instance: Arc<Instance>,
    slots: Arc<SlotMap>,
    /// Packed request options; empty if there are none.
    for_reads: Vec<u8>,
    for_writes: Vec<u8>,
}

/// A frame on its way.
struct Flight {
    frame: Frame,
    slot: u16,
    /// None once it has ended without taking the request.
    line: Option<Py<PyLine>>,
    /// It uses the line of the call's first flight, because a router has one connection for all shards.
    is_guest: bool,
    /// It has the wave's deferred reads, which a router executes after the other flights.
    is_deferred: bool,
    asked: Option<Asked>,
    reply: Option<Answer>,
}

enum Answer {
    /// The payload's place in the line.
    InLine(Range<usize>),
    Copied(Box<(Header, Vec<u8>)>),
}

const OK: &[u8] = b"\x91\xa2OK";

#[inline(always)]
fn keep_scratch(payload: Vec<u8>) {
    if payload.capacity() <= SCRATCH_BYTES_MAX {
        SCRATCH.set(payload);
    }
}

/// Nothing was sent.
fn detour<T>() -> PyResult<T> {
    Err(Detour::new_err(()))
}

/// Packs an argument, and returns the length of its text, with which `out` then ends. Raises Detour for one of no plain type.
#[inline]
fn put(out: &mut Vec<u8>, object: &Bound<PyAny>) -> PyResult<usize> {
    let mut data = |data: &[u8]| {
        out.bytes(data);
        Ok(data.len())
    };
    if let Ok(bytes) = object.cast_exact::<PyBytes>() {
        data(bytes.as_bytes())
    } else if let Ok(text) = object.cast_exact::<PyString>() {
        data(text.to_str().or_else(|_| detour())?.as_bytes())
    } else if let Ok(number) = object.cast_exact::<PyInt>() {
        let number: i64 = number.extract().or_else(|_| detour())?;
        data(itoa::Buffer::new().format(number).as_bytes())
    } else if let Ok(number) = object.cast_exact::<PyFloat>() {
        data(number.repr()?.to_str()?.as_bytes())
    } else {
        detour()
    }
}

/// Packs the map behind a script's arguments, of which this client uses only `{"db": number}`.
fn put_caller(out: &mut Vec<u8>, caller: &Bound<PyDict>) -> PyResult<()> {
    let Some(database) = caller.get_item("db")?.filter(|_| caller.len() == 1) else {
        return detour();
    };
    out.extend_from_slice(b"\x81\xa2db");
    out.int(database.extract()?);
    Ok(())
}

#[inline(always)]
fn kind_of(args: &Bound<PyTuple>) -> PyResult<Kind> {
    match args.get_borrowed_item(0)?.cast_exact::<PyString>() {
        Ok(name) => name.to_str().ok().and_then(Kind::of).map_or_else(detour, Ok),
        Err(_) => detour(),
    }
}

/// The timeout, and its end. The coarse clock lags, so a request is never executed later than it may be.
#[inline]
fn deadline(timeout: f64) -> PyResult<(Duration, u64)> {
    match Duration::try_from_secs_f64(timeout) {
        Ok(timeout) if timeout >= WAIT => Ok((timeout, monotonic_coarse_us() + timeout.as_micros().min(1 << 60) as u64)),
        _ => detour(),
    }
}

impl Flight {
    #[inline]
    fn with_reply<T>(&self, py: Python, take: impl FnOnce(&Header, &[u8]) -> T) -> Option<T> {
        Some(match self.reply.as_ref()? {
            Answer::Copied(reply) => take(&reply.0, &reply.1),
            Answer::InLine(place) => {
                let line = self.line.as_ref()?.borrow(py);
                let (header, payload) = line.line.frame(place.clone());
                take(header, payload)
            }
        })
    }

    /// The payload of its reply, if that holds results.
    #[inline]
    fn with_results<T>(&self, py: Python, take: impl FnOnce(&[u8]) -> Option<T>) -> Option<T> {
        self.with_reply(py, |header, payload| is_plain(header).then(|| take(payload))?)?
    }
}

impl PyDispatcher {
    /// Packs a command. Returns its reach, its slot if it has one key, and where its first argument is in `out`.
    /// `is_raw`: it may end with a caller map.
    #[inline(always)]
    fn pack(&self, out: &mut Vec<u8>, kind: Kind, args: &Bound<PyTuple>, is_raw: bool) -> PyResult<(Reach, Option<u16>, Range<usize>)> {
        out.array(args.len());
        out.status(args.get_borrowed_item(0)?.cast_exact::<PyString>()?.to_str()?);
        let mut rest = args.iter_borrowed().skip(1);
        if kind.has_one_key() && args.len() > 1 {
            let length = put(out, &*args.get_borrowed_item(1)?)?;
            let key = out.len() - length..out.len();
            let (shard, slot) = self.slots.place(&out[key.clone()]);
            rest.skip(1).try_for_each(|arg| put(out, &arg).map(drop))?;
            return Ok((Reach::One(shard), Some(slot), key));
        }
        let mut words: SmallVec<Range<usize>, 32> = SmallVec::new();
        words.push(0..0);
        rest.try_for_each(|arg| match arg.cast_exact::<PyDict>() {
            Ok(caller) if is_raw && kind.spec().is_none() => put_caller(out, &caller),
            _ => put(out, &arg).map(|length| words.push(out.len() - length..out.len())),
        })?;
        let first = words.get(1).cloned().unwrap_or_default();
        let words: SmallVec<&[u8], 32> = words.into_iter().map(|word| &out[word]).collect();
        Ok((kind.reach(&self.slots, &words), None, first))
    }

    /// Begins a payload of so many commands. Returns the flags of its header.
    #[inline]
    fn begin(&self, out: &mut Vec<u8>, flags: u8, commands: usize) -> u8 {
        let options = if flags & READ_ONLY == 0 { &self.for_writes } else { &self.for_reads };
        out.clear();
        out.extend_from_slice(options);
        out.array(commands);
        flags | if options.is_empty() { 0 } else { OPTIONS }
    }

    /// A flight with an idle line to the frame's worker, if there is one. A flight that `may_lack_line` is otherwise sent by Python.
    #[inline(always)]
    fn flight(&self, py: Python, frame: Frame, slot: Option<u16>, host: Option<&Py<PyLine>>, may_lack_line: bool) -> Option<Flight> {
        let (pool, _) = self.instance.ways[frame.shard as usize].as_ref()?;
        let mut line = host.map_or_else(|| pool.get().take(), |line| Some(line.clone_ref(py)));
        let is_new_at_router = self.instance.reader.is_none() && host.is_none();
        let has_expired = |line: &Py<PyLine>| line.borrow(py).line.session().is_some_and(|session| monotonic_coarse_us() >= session.valid_until_us);
        if let Some(line) = line.take_if(|line| is_new_at_router && has_expired(line)) {
            pool.get().give(py, line);
        }
        (line.is_some() || may_lack_line).then(|| Flight {
            line,
            is_guest: host.is_some(),
            is_deferred: false,
            slot: slot.unwrap_or(self.slots.slot_in(frame.shard)),
            frame,
            asked: None,
            reply: None,
        })
    }

    fn way(&self, flight: &Flight) -> &Way {
        let way = &self.instance.ways[flight.frame.shard as usize];
        way.as_ref().expect("a flight has its line from a way")
    }

    #[inline(always)]
    fn request(&self, flight: &Flight, epoch: u32, until_us: u64) -> Request {
        Request {
            flags: flight.frame.flags,
            slot: flight.slot,
            epoch,
            until_us,
            ahead_us: self.instance.ahead_us,
        }
    }

    /// Sends the frames of a wave: to a router as one message, if they fit into one.
    fn send_all(&self, py: Python, flights: &mut [Flight], until_us: u64, payloads: &[Vec<u8>]) {
        let Instance { plan, bundles, frame_bytes, .. } = *self.instance;
        let bytes = payloads.iter().map(|payload| bundle::PART_BYTES + payload.len());
        if bundles && flights.len() > 1 && bytes.sum::<usize>() < frame_bytes {
            let requests = flights.iter().map(|flight| self.request(flight, plan, until_us));
            let requests: Vec<_> = requests.zip(payloads.iter().map(Vec::as_slice)).collect();
            let asked = flights[0].line.as_ref().and_then(|line| ask_all(&mut line.borrow_mut(py).line, &requests).ok());
            return match asked {
                Some(asked) => flights.iter_mut().zip(asked).for_each(|(flight, asked)| flight.asked = Some(asked)),
                None => flights.iter_mut().for_each(|flight| flight.line = None),
            };
        }
        for (at, payload) in payloads.iter().enumerate() {
            if flights[at].is_guest && flights[0].line.is_none() {
                flights[at].line = None;
            }
            self.send(py, &mut flights[at], plan, until_us, payload);
        }
    }

    #[inline(always)]
    fn send(&self, py: Python, flight: &mut Flight, epoch: u32, until_us: u64, payload: &[u8]) {
        let request = self.request(flight, epoch, until_us);
        let line = flight.line.as_ref();
        flight.asked = line.and_then(|line| ask(&mut line.borrow_mut(py).line, &request, payload, flight.is_guest).ok());
        if flight.asked.is_none() {
            flight.line = None;
        }
    }

    /// Waits until all flights have their replies, one line has ended, or `WAIT` is over. A flight that is parked at its worker,
    /// or brief, `sleeps` that long instead. An event loop only spins. Raises what a signal handler raises.
    #[inline(always)]
    fn wait(&self, py: Python, flights: &mut [Flight], sleeps: Option<Duration>) -> PyResult<()> {
        let mut began = None;
        for flight in flights.iter_mut() {
            let (Some(line), Some(asked)) = (&flight.line, &mut flight.asked) else { break };
            let mut line = line.borrow_mut(py);
            let mut found = match self.instance.in_loop {
                true if line.is_awaited || flight.frame.places.len() > LINGER_COMMANDS_MAX => break,
                true => asked.linger(&mut line.line),
                false => asked.look(&mut line.line),
            };
            let line = &mut line.line;
            while found == Ok(None)
                && !self.instance.in_loop
                && began.get_or_insert_with(Instant::now).elapsed() < sleeps.unwrap_or(WAIT)
            {
                found = py.detach(|| if let Some(most) = sleeps { asked.sleep(line, most) } else { asked.wait(line) });
                // With a reply, the interpreter runs pending signal handlers when this call returns.
                if found == Ok(None) {
                    py.check_signals()?;
                }
            }
            let Ok(Some(reply)) = found else { break };
            flight.reply = Some(Answer::InLine(reply));
        }
        Ok(())
    }

    /// As `wait`, for flights on one connection. Their replies come in any order.
    fn wait_at_router(&self, py: Python, flights: &mut [Flight]) -> PyResult<()> {
        let Some(line) = flights[0].line.as_ref().filter(|_| !self.instance.in_loop).map(|line| line.clone_ref(py)) else {
            return Ok(());
        };
        let (began, mut missing) = (Instant::now(), flights.iter().filter(|flight| flight.asked.is_some()).count());
        while missing > 0 && began.elapsed() < WAIT {
            let line = &mut line.borrow_mut(py).line;
            let found = py.detach(|| line.wait());
            let Ok(Some(place)) = found else {
                py.check_signals()?;
                if found.is_err() { break } else { continue }
            };
            let (header, payload) = line.frame(place);
            bundle::each_reply(header, payload, |header, payload| {
                let is_its = |flight: &&mut Flight| flight.asked.as_ref().is_some_and(|asked| asked.number == request_id(header));
                if let Some(flight) = flights.iter_mut().find(is_its).filter(|flight| flight.reply.is_none()) {
                    flight.reply = Some(Answer::Copied(Box::new((*header, payload.to_vec()))));
                    missing -= 1;
                }
            });
        }
        Ok(())
    }

    /// Returns the lines to their pools. Their next users drop replies that are still due.
    #[inline(always)]
    fn release(&self, py: Python, flights: &mut [Flight]) {
        for flight in flights {
            let is_reusable = |line: &Py<PyLine>| self.instance.in_loop || flight.asked.is_none() || line.borrow(py).line.is_pushed();
            if let Some(line) = flight.line.take().filter(|line| !flight.is_guest && is_reusable(line)) {
                self.way(flight).0.get().give(py, line);
            }
        }
    }

    /// The `Detour` that lets the caller continue these flights, after the commands that are `done`.
    #[cold]
    fn hand_over<T>(&self, py: Python, flights: &mut [Flight], done: &[Bound<PyAny>], until_us: u64) -> PyResult<T> {
        let sent = PyList::empty(py);
        for flight in flights.iter() {
            let reply = flight.with_reply(py, |header, payload| (PyBytes::new(py, header), PyBytes::new(py, payload)));
            let (frame, known) = (&flight.frame, &self.way(flight).1);
            let number = flight.asked.as_ref().map_or(0, |asked| asked.number);
            sent.append((frame.shard, flight.slot, &frame.places[..], known, flight.line.as_ref(), number, reply, flight.is_deferred))?;
        }
        if self.instance.in_loop {
            // The tasks of a loop share its lines.
            self.release(py, flights);
        }
        Err(Detour::new_err((PyList::new(py, done)?.unbind(), sent.unbind(), until_us as f64 / 1e6)))
    }

    /// Executes a frame in this process, and `take`s its results. Any other reply is handed over, as that of a flight.
    #[inline(never)]
    fn call_embedded<T>(&self, engine: &Bound<PyEmbedded>, frame: &Frame, until_us: u64, payload: &[u8], take: impl FnOnce(&[u8]) -> Option<PyResult<T>>) -> PyResult<T> {
        let (py, request) = (engine.py(), Request { flags: frame.flags, slot: 0, epoch: 0, until_us, ahead_us: 0 });
        let (number, header) = request.numbered();
        let Some((header, reply)) = PyEmbedded::call(engine, header, payload)? else {
            return detour();
        };
        if let Some(result) = is_plain(&header).then(|| take(&reply)).flatten() {
            return result;
        }
        let known = self.instance.ways[0].as_ref().map(|way| &way.1);
        let sent = (0, 0, &frame.places[..], known, py.None(), number, (PyBytes::new(py, &header), PyBytes::new(py, &reply)), false);
        Err(Detour::new_err((PyList::empty(py).unbind(), PyList::new(py, [sent])?.unbind(), until_us as f64 / 1e6)))
    }

    /// A pipeline or transaction as one frame, in this process.
    fn run_embedded<'py>(&self, engine: &Bound<'py, PyEmbedded>, mut frame: Frame, until_us: u64, data: &[u8]) -> PyResult<Vec<Bound<'py, PyAny>>> {
        let (count, mut payload) = (frame.places.len(), Vec::new());
        if data.len() > self.instance.frame_bytes || count > self.instance.frame_commands {
            return detour();
        }
        frame.flags = self.begin(&mut payload, frame.flags, count);
        payload.extend_from_slice(data);
        self.call_embedded(engine, &frame, until_us, &payload, |reply| {
            let mut unpacker = Unpacker::new(engine.py(), reply, count, false)?;
            (0..count).map(|_| unpacker.result()).collect::<Option<_>>().map(Ok)
        })
    }

    fn read<'py>(&self, reader: &PyReader, spec: &Spec, args: &Bound<'py, PyTuple>) -> PyResult<Bound<'py, PyAny>> {
        match reader.command(args.py(), args) {
            Ok(result) => result_of(Some(spec), args, result, self.instance.decode),
            Err(error) => keep_interrupt(args.py(), error).and_then(|()| detour()),
        }
    }

    /// The raw result of a pipeline's local read. None: a worker must answer, also to word an error.
    fn read_raw<'py>(&self, commands: &Bound<'py, PyList>, at: usize) -> PyResult<Option<Bound<'py, PyAny>>> {
        let Some(reader) = self.instance.reader.as_ref().filter(|_| self.is_current()) else {
            return Ok(None);
        };
        match reader.get().command(commands.py(), commands.get_item(at)?.cast_exact::<PyTuple>()?) {
            Ok(result) => Ok(Some(result)),
            Err(error) => keep_interrupt(commands.py(), error).map(|()| None),
        }
    }

    /// The only result of a reply, as the client's method returns it, unless `is_raw`.
    #[inline]
    fn finished<'py>(&self, kind: Kind, args: &Bound<'py, PyTuple>, is_raw: bool, payload: &[u8]) -> Option<PyResult<Bound<'py, PyAny>>> {
        let (py, reply) = (args.py(), kind.spec().map_or(&Reply::Plain, |spec| spec.reply));
        if is_raw {
            return Unpacker::new(py, payload, 1, false)?.result().map(Ok);
        }
        if payload == OK && matches!(reply, Reply::Status("OK")) {
            return Some(Ok(true.into_pyobject(py).ok()?.to_owned().into_any()));
        }
        // Plain data are decoded at once.
        let is_done = self.instance.decode && matches!(reply, Reply::Plain);
        let result = Unpacker::new(py, payload, 1, is_done)?.result()?;
        Some(match is_done {
            true => Ok(result),
            false => result_of(kind.spec(), args, result, self.instance.decode),
        })
    }

    /// Flights for all frames and their payloads, or for none if one is too large or lacks a line.
    fn prepare(&self, py: Python, frames: Vec<Frame>, data: &[u8], units: &[Unit], may_lack_lines: bool) -> Option<(Vec<Flight>, Vec<Vec<u8>>)> {
        let fits = |frame: &Frame| frame.places.iter().map(|&at| units[at].bytes.len()).sum::<usize>() <= self.instance.frame_bytes;
        if !self.is_current() || !frames.iter().all(fits) {
            return None;
        }
        let (count, mut flights) = (frames.len(), Vec::<Flight>::new());
        for frame in frames {
            let host = flights.first().filter(|_| self.instance.reader.is_none()).and_then(|first| first.line.as_ref());
            let Some(flight) = self.flight(py, frame, None, host, may_lack_lines) else { break };
            flights.push(flight);
        }
        if flights.len() < count {
            self.release(py, &mut flights);
            return None;
        }
        let payloads = flights.iter_mut().map(|Flight { frame, .. }| {
            let mut payload = Vec::new();
            frame.flags = self.begin(&mut payload, frame.flags, frame.places.len());
            for &place in &frame.places {
                payload.extend_from_slice(&data[units[place].bytes.clone()]);
            }
            payload
        });
        let payloads = payloads.collect();
        Some((flights, payloads))
    }
}

#[pymethods]
impl PyDispatcher {
    #[new]
    #[pyo3(signature = (slots, /, **instance))]
    fn new<'py>(py: Python<'py>, slots: &[u8], instance: Option<&Bound<'py, PyDict>>) -> PyResult<PyDispatcher> {
        let instance: Instance = instance.into_pyobject(py)?.extract()?;
        let shards = instance.ways.len();
        Ok(PyDispatcher {
            slots: Arc::new(SlotMap::new(slot_table(slots, shards)?, shards)),
            instance: Arc::new(instance),
            for_reads: Vec::new(),
            for_writes: Vec::new(),
        })
    }

    fn with_options(&self, for_reads: &[u8], for_writes: &[u8]) -> PyDispatcher {
        PyDispatcher {
            instance: self.instance.clone(),
            slots: self.slots.clone(),
            for_reads: for_reads.to_vec(),
            for_writes: for_writes.to_vec(),
        }
    }

    #[getter]
    #[inline]
    fn is_current(&self) -> bool {
        (self.instance.guards.iter()).all(|(pages, at, value)| pages.get().0.word(*at) == *value)
    }

    #[pyo3(signature = (args, timeout, is_raw = false, is_brief = false, /))]
    fn call<'py>(&self, py: Python<'py>, args: &Bound<'py, PyTuple>, timeout: f64, is_raw: bool, is_brief: bool) -> PyResult<Bound<'py, PyAny>> {
        let (instance, kind) = (&*self.instance, kind_of(args)?);
        if !self.is_current() {
            return detour();
        }
        if let Some((reader, spec)) = (instance.reader.as_ref().zip(kind.spec())).filter(|(_, spec)| spec.flags & table::LOCAL != 0) {
            // The caller checks a replica's age, and MGET has a reader method of its own.
            let is_left = is_raw || !self.for_reads.is_empty() || spec.command == Command::Mget;
            return if is_left { detour() } else { self.read(reader.get(), spec, args) };
        }
        let (timeout, until_us) = deadline(timeout)?;
        // The value of a SET or FILL. The caller would pack it again after `WAIT`, and can send it without a copy.
        let is_large = |arg: &Bound<PyAny>| arg.cast_exact::<PyBytes>().is_ok_and(|bytes| bytes.as_bytes().len() >= HUGE_BUFFER_BYTES);
        if (2..args.len().min(4)).any(|at| args.get_borrowed_item(at).is_ok_and(|arg| is_large(&arg))) && instance.embedded.is_none() {
            return detour();
        }
        let mut payload = SCRATCH.take();
        let flags = self.begin(&mut payload, kind.flags(), 1);
        let (reach, slot, _) = self.pack(&mut payload, kind, args, is_raw)?;
        let frame = Frame {
            shard: reach.shard(),
            flags,
            places: [0].into(),
        };
        if let Some(engine) = instance.embedded.as_ref().filter(|_| payload.len() <= instance.frame_bytes) {
            let result = self.call_embedded(engine.bind(py), &frame, until_us, &payload, |reply| self.finished(kind, args, is_raw, reply));
            keep_scratch(payload);
            return result;
        }
        let Some(flight) = (payload.len() <= instance.frame_bytes).then(|| self.flight(py, frame, slot, None, false)).flatten() else {
            return detour();
        };
        let flights = &mut [flight];
        let epoch = if slot.is_some() { instance.epoch } else { instance.plan };
        self.send(py, &mut flights[0], epoch, until_us, &payload);
        keep_scratch(payload);
        // Thousands of processes may wait for one load.
        let is_parked = instance.reader.is_some() && kind.spec().is_some_and(|spec| spec.command == Command::Lease);
        let result = match self.wait(py, flights, if is_brief { Some(BRIEF) } else { is_parked.then_some(timeout) }) {
            Err(interrupt) => Some(Err(interrupt)),
            Ok(()) => flights[0].with_results(py, |payload| self.finished(kind, args, is_raw, payload)),
        };
        let Some(result) = result else {
            return self.hand_over(py, flights, &[], until_us);
        };
        self.release(py, flights);
        result
    }

    #[pyo3(signature = (commands, timeout, is_transaction, /))]
    fn run<'py>(&self, commands: &Bound<'py, PyList>, timeout: f64, is_transaction: bool) -> PyResult<Vec<Bound<'py, PyAny>>> {
        let (py, instance, (_, until_us)) = (commands.py(), &*self.instance, deadline(timeout)?);
        if is_transaction && commands.len() > MAX_TRANSACTION_COMMANDS {
            return detour();
        }
        let (mut data, mut units) = (Vec::new(), Vec::with_capacity(commands.len()));
        let reads_locally = (instance.reader.is_some() || instance.bundles) && self.for_reads.is_empty() && !is_transaction;
        let is_local = |kind: Kind| reads_locally && kind.has_one_key() && kind.spec().is_some_and(|spec| spec.flags & table::LOCAL != 0);
        for args in commands {
            let args = args.cast_exact::<PyTuple>().or_else(|_| detour())?;
            let (kind, start) = (kind_of(args)?, data.len());
            let (reach, _, first) = self.pack(&mut data, kind, args, true)?;
            let (bytes, flags) = (start..data.len(), kind.flags());
            let effect = match kind.effect(args.len(), &data[first]) {
                Effect::Read if is_local(kind) => Effect::LocalRead { has_one_key: true },
                effect => effect,
            };
            units.push(Unit { bytes, reach, effect, flags });
        }
        if let Some(engine) = &instance.embedded {
            let mut frame = Frame::joined(&units, 0..units.len(), 0);
            frame.flags |= if is_transaction { TRANSACTION } else { 0 };
            return self.run_embedded(engine.bind(py), frame, until_us, &data);
        }
        // A router answers a frame of only reads by itself, and defers reads only within one bundle.
        if instance.bundles && (data.len() > instance.frame_bytes / 2 || units.iter().all(|unit| unit.effect.is_read())) {
            units.iter_mut().filter(|unit| unit.effect.is_local()).for_each(|unit| unit.effect = Effect::Read);
        }
        let mut results = vec![py.None().into_bound(py); units.len()];
        let mut done = 0;
        while done < units.len() {
            if units[done].effect.is_local() {
                match self.read_raw(commands, done)? {
                    Some(result) => (results[done], done) = (result, done + 1),
                    None => units[done].effect = Effect::Read,
                }
                continue;
            }
            let (mut frames, deferred, end) = if is_transaction {
                let reach = units.iter().fold(Reach::Any, |reach, unit| reach.and(unit.reach));
                let mut frame = Frame::joined(&units, 0..units.len(), reach.shard());
                frame.flags |= TRANSACTION;
                (vec![frame], Vec::new(), units.len())
            } else {
                next_wave(&units, &data, done..units.len().min(done + instance.frame_commands), self.slots.shards())
            };
            let sends_reads = instance.bundles && !deferred.is_empty();
            if sends_reads {
                let shard = deferred.iter().fold(Reach::Any, |reach, &at| reach.and(units[at].reach)).shard();
                frames.push(Frame { shard, flags: READ_ONLY, places: deferred[..].into() });
            }
            // Python's own plan would use one worker, and so never open the lines that this plan needs.
            let may_lack_lines = !sends_reads && !deferred.is_empty();
            let Some((mut flights, mut payloads)) = self.prepare(py, frames, &data, &units, may_lack_lines) else {
                return self.hand_over(py, &mut [], &results[..done], until_us);
            };
            if let Some((flight, payload)) = flights.last_mut().zip(payloads.last_mut()).filter(|_| sends_reads) {
                flight.is_deferred = true;
                payload.insert(0, bundle::DEFERRED);
            }
            self.send_all(py, &mut flights, until_us, &payloads);
            // Until a deferred read has its result, `Rest` knows it by this mark.
            let (mark, deferred) = (py.Ellipsis().into_bound(py), if sends_reads { &[] } else { &deferred[..] });
            deferred.iter().for_each(|&at| results[at] = mark.clone());
            let known = if deferred.is_empty() { done } else { end };
            let waited = match flights.last().is_some_and(|flight| flight.is_guest) {
                true => self.wait_at_router(py, &mut flights),
                false => self.wait(py, &mut flights, None),
            };
            waited.inspect_err(|_| self.release(py, &mut flights))?;
            let mut unpack = |flight: &Flight| {
                flight.with_results(py, |payload| {
                    let mut unpacker = Unpacker::new(py, payload, flight.frame.places.len(), false)?;
                    (flight.frame.places.iter()).try_for_each(|&place| unpacker.result().map(|result| results[place] = result))
                })
            };
            if !flights.iter().all(|flight| unpack(flight).is_some()) {
                return self.hand_over(py, &mut flights, &results[..known], until_us);
            }
            self.release(py, &mut flights);
            for &at in deferred {
                let Some(result) = self.read_raw(commands, at)? else {
                    return self.hand_over(py, &mut [], &results[..known], until_us);
                };
                results[at] = result;
            }
            done = end;
        }
        Ok(results)
    }

    fn read_deferred<'py>(&self, commands: &Bound<'py, PyList>, results: &Bound<'py, PyList>) -> PyResult<bool> {
        let mark = commands.py().Ellipsis();
        for (at, _) in results.iter().enumerate().filter(|(_, result)| result.is(&mark)) {
            let Some(result) = self.read_raw(commands, at)? else { return Ok(false) };
            results.set_item(at, result)?;
        }
        Ok(true)
    }
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    classes!(module, PyLinePool, PyDispatcher)
}
