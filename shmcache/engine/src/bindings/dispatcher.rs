//! `Dispatcher`: a client's command with one key as one call, by `crate::dispatch`; and `LinePool`, where it has its lines from.

use super::convert::{slot_table, PySink};
use super::errors::Detour;
use super::interrupts::keep_interrupt;
use super::lines::PyLine;
use super::pages::PyPages;
use super::reader::PyReader;
use super::results::result_of;
use crate::commands::reply::Sink;
use crate::commands::reply_types::Reply;
use crate::commands::table::{self, Spec};
use crate::cutting;
use crate::dispatch::{ask, has_one_key, is_plain, Shards, There};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyFloat, PyInt, PyString, PyTuple};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// So long one call waits before its caller looks whether the worker is still there.
const WAIT: Duration = Duration::from_millis(50);

/// What a line keeps for packing; more is given back.
const SCRATCH_BYTES: usize = 1 << 20;

/// Lines to one worker that are in no call. None: closed, what is given is dropped.
#[pyclass(name = "LinePool", module = "shmcache._engine", frozen, weakref)]
pub struct PyLinePool(Mutex<Option<Vec<Py<PyLine>>>>);

impl PyLinePool {
    /// Never held while anything of Python runs, so neither a finalizer nor a signal's handler can wait for itself.
    fn free(&self) -> MutexGuard<'_, Option<Vec<Py<PyLine>>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[pymethods]
impl PyLinePool {
    #[new]
    fn new() -> PyLinePool {
        PyLinePool(Mutex::new(Some(Vec::new())))
    }

    fn take(&self) -> Option<Py<PyLine>> {
        self.free().as_mut()?.pop()
    }

    fn give(&self, line: Py<PyLine>) {
        // Dropped behind the lock, if it is.
        let _closed = match &mut *self.free() {
            Some(lines) => {
                lines.push(line);
                None
            }
            None => Some(line),
        };
    }

    fn close_one(&self, py: Python) -> bool {
        let may_close = |line: &Py<PyLine>| line.try_borrow(py).is_ok_and(|line| !line.line.may_hold_leases());
        // Dropped after the lock is released.
        let line = self.free().as_mut().and_then(|lines| Some(lines.remove(lines.iter().position(may_close)?)));
        line.is_some()
    }

    fn close(&self) {
        let _lines = self.free().take();
    }
}

/// A shard's worker: its lines, and what the caller knows it by.
type Way = (Py<PyLinePool>, Py<PyAny>);

#[pyclass(name = "Dispatcher", module = "shmcache._engine", frozen)]
struct PyDispatcher {
    reader: Option<Py<PyReader>>,
    shards: Shards,
    ways: Vec<Option<Way>>,
    there: There,
    message_bytes: usize,
    /// Words that say, as long as they are the same, that all of this is true.
    guards: Vec<(Py<PyPages>, u64, u64)>,
    decode: bool,
}

const OK: &[u8] = b"\x91\xa2OK";

fn detour<T>() -> PyResult<T> {
    Err(Detour::new_err(()))
}

/// The argument as `dispatch` sends it. Raises Detour for one that is of no plain type.
#[inline]
fn put(out: &mut Vec<u8>, object: &Bound<PyAny>) -> PyResult<()> {
    if let Ok(bytes) = object.cast_exact::<PyBytes>() {
        out.bytes(bytes.as_bytes());
    } else if let Ok(text) = object.cast_exact::<PyString>() {
        out.status(text.to_str().or_else(|_| detour())?);
    } else if let Ok(number) = object.cast_exact::<PyInt>() {
        out.int(number.extract().or_else(|_| detour())?);
    } else if let Ok(number) = object.cast_exact::<PyFloat>() {
        out.status(number.repr()?.to_str()?);
    } else {
        return detour();
    }
    Ok(())
}

impl PyDispatcher {
    #[inline]
    fn is_current(&self) -> bool {
        self.guards.iter().all(|(pages, at, value)| pages.get().0.word(*at) == *value)
    }

    #[inline]
    fn place(&self, key: &Bound<PyAny>) -> PyResult<(usize, u16)> {
        if let Ok(bytes) = key.cast_exact::<PyBytes>() {
            Ok(self.shards.place(bytes.as_bytes()))
        } else if let Ok(text) = key.cast_exact::<PyString>() {
            Ok(self.shards.place(text.to_str().or_else(|_| detour())?.as_bytes()))
        } else if let Ok(number) = key.cast_exact::<PyInt>() {
            let number: i64 = number.extract().or_else(|_| detour())?;
            Ok(self.shards.place(itoa::Buffer::new().format(number).as_bytes()))
        } else {
            detour()
        }
    }

    fn read<'py>(
        &self,
        py: Python<'py>,
        reader: &Py<PyReader>,
        spec: &Spec,
        args: &Bound<'py, PyTuple>,
    ) -> PyResult<Bound<'py, PyAny>> {
        match reader.get().command(py, args) {
            Ok(result) => result_of(Some(spec), args, result, self.decode),
            Err(error) => keep_interrupt(py, error).and_then(|()| detour()),
        }
    }

    /// The result in a reply. None: it is an error, or no result.
    #[inline]
    fn result<'py>(
        &self,
        py: Python<'py>,
        spec: &Spec,
        args: &Bound<'py, PyTuple>,
        payload: &[u8],
    ) -> Option<PyResult<Bound<'py, PyAny>>> {
        if payload == OK && matches!(spec.reply, Reply::Status("OK")) {
            return Some(Ok(true.into_pyobject(py).ok()?.to_owned().into_any()));
        }
        // Plain data are decoded at once.
        let is_done = self.decode && matches!(spec.reply, Reply::Plain);
        let mut sink = PySink::new(py, is_done);
        cutting::sole(payload, &mut sink).ok()?;
        let result = sink.finish();
        if is_done {
            return Some(result);
        }
        Some(result.and_then(|result| result_of(Some(spec), args, result, self.decode)))
    }
}

#[pymethods]
impl PyDispatcher {
    #[new]
    #[allow(clippy::too_many_arguments)]
    #[pyo3(signature = (reader, slots, ways, epoch, message_bytes, guards, decode, ahead_us = 0))]
    fn new(
        reader: Option<Py<PyReader>>,
        slots: &[u8],
        ways: Vec<Option<Way>>,
        epoch: u32,
        message_bytes: usize,
        guards: Vec<(Py<PyPages>, u64, u64)>,
        decode: bool,
        ahead_us: i64,
    ) -> PyResult<PyDispatcher> {
        Ok(PyDispatcher {
            reader,
            shards: Shards::new(slot_table(slots, ways.len())?, ways.len()),
            ways,
            there: There { epoch, ahead_us },
            message_bytes,
            guards,
            decode,
        })
    }

    #[pyo3(signature = (args, timeout, /))]
    fn call<'py>(&self, py: Python<'py>, args: &Bound<'py, PyTuple>, timeout: f64) -> PyResult<Bound<'py, PyAny>> {
        let name = args.get_borrowed_item(0)?;
        let spec = match name.cast_exact::<PyString>() {
            Ok(name) => table::find(name.to_str()?.as_bytes()),
            Err(_) => None,
        };
        let Some(spec) = spec.filter(|spec| has_one_key(spec) && args.len() > 1 && self.is_current()) else {
            return detour();
        };
        if let Some(reader) = self.reader.as_ref().filter(|_| spec.flags & table::LOCAL != 0) {
            return self.read(py, reader, spec, args);
        }
        let (shard, slot) = self.place(&*args.get_borrowed_item(1)?)?;
        let timeout = Duration::try_from_secs_f64(timeout).unwrap_or_default();
        let Some((pool, target)) = self.ways[shard].as_ref().filter(|_| timeout >= WAIT) else {
            return detour();
        };
        let Some(line) = pool.get().take() else { return detour() };
        let mut borrowed = line.borrow_mut(py);
        let PyLine { line: own, scratch } = &mut *borrowed;
        scratch.clear();
        scratch.array(1);
        scratch.array(args.len());
        scratch.status(spec.name);
        let packed = args.iter_borrowed().skip(1).try_for_each(|arg| put(scratch, &arg));
        if packed.is_err() || scratch.len() > self.message_bytes {
            drop(borrowed);
            pool.get().give(line);
            return packed.and_then(|()| detour());
        }
        let Ok(mut asked) = ask(own, spec, slot, &self.there, timeout.as_micros().min(1 << 60) as u64, scratch) else {
            return detour();
        };
        if scratch.capacity() > SCRATCH_BYTES {
            *scratch = Vec::new();
        }
        let mut found = asked.look(own);
        let mut began = None;
        while let Ok(None) = found {
            // Thousands of processes may wait for one load.
            let sleeps = spec.command == table::Command::Lease && self.reader.is_some();
            if began.get_or_insert_with(Instant::now).elapsed() >= if sleeps { timeout } else { WAIT } {
                break;
            }
            found = py.detach(|| if sleeps { asked.sleep(own) } else { asked.wait(own) });
            // The interpreter runs pending signal handlers when this call returns.
            if found != Ok(None) {
                break;
            }
            if let Err(error) = py.check_signals() {
                // The answer is thrown away by who uses the line next.
                let is_whole = own.is_pushed();
                drop(borrowed);
                if is_whole {
                    pool.get().give(line);
                }
                return Err(error);
            }
        }
        let reply = match found {
            Ok(Some(place)) => {
                let (header, payload) = own.frame(place);
                if is_plain(header) {
                    if let Some(result) = self.result(py, spec, args, payload) {
                        drop(borrowed);
                        pool.get().give(line);
                        return result;
                    }
                }
                Some((PyBytes::new(py, header), PyBytes::new(py, payload)))
            }
            _ => None,
        };
        drop(borrowed);
        Err(Detour::new_err((
            shard,
            target.clone_ref(py),
            line,
            asked.number,
            asked.until_us as f64 / 1e6,
            reply.map(|(header, payload)| (header.unbind(), payload.unbind())),
        )))
    }
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    module.add_class::<PyLinePool>()?;
    module.add_class::<PyDispatcher>()
}
