//! `Embedded`: the engine of `memory://` (`worker::serving::embedded`).
//!
//! The interpreter's lock is its lock. No Python code runs while it is borrowed, so neither another thread, nor a signal
//! handler, nor a finalizer can find it in use.

use crate::embedded_hub::PyEmbeddedHub;
use crate::errors::EngineError;
use crate::owning::owner::{damaged, PyOwner};
use protocol::lines::{header, Header};
use protocol::reply::Sink;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use shm::forks;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use worker::commands::latencies::Latencies;
use worker::owner::lease_table::OWN_LINE;
use worker::owner::Owner;
use worker::scripting::{Host, Scripts, Settings};
use worker::serving::embedded::Embedded;
use worker::serving::request_id;

type Reply = (Header, Vec<u8>);

/// Messages that one call of scripts may log; further ones are dropped.
const LOGGED_MAX: usize = 1_000;

/// What scripts have logged since the last call ended: level and text.
#[derive(Clone, Default)]
struct Logged(Arc<Mutex<Vec<(u8, String)>>>);

struct Application {
    logged: Logged,
    hub: Py<PyEmbeddedHub>,
}

impl Host for Application {
    fn log(&self, level: u8, event: &str, text: &str) {
        if let Some(mut logged) = self.logged.0.lock().ok().filter(|logged| logged.len() < LOGGED_MAX) {
            logged.push((level, format!("{event}: {text}")));
        }
    }

    fn start_hub(&self) -> bool {
        false
    }

    fn ask_own_hub(&self, commands: &[Vec<u8>]) -> Option<Vec<u8>> {
        let mut batch = Vec::new();
        batch.array(commands.len());
        commands.iter().for_each(|command| batch.extend_from_slice(command));
        self.hub.get().results(&batch)
    }
}

#[pyclass(name = "Embedded", module = "shmcache._engine")]
pub struct PyEmbedded {
    owner: Py<PyOwner>,
    engine: Embedded,
    /// By request id.
    receivers: HashMap<u64, Py<PyAny>>,
    logged: Logged,
    log: Py<PyAny>,
    /// `forks::depth` of its process.
    depth: u64,
}

impl PyEmbedded {
    #[inline]
    fn with<T>(
        slf: &Bound<Self>,
        work: impl FnOnce(&mut Embedded, &mut Owner, &mut Latencies) -> Result<T, String>,
    ) -> PyResult<T> {
        let mut this = slf.try_borrow_mut()?;
        if this.is_inherited() {
            return Err(EngineError::new_err("a forked child cannot use its parent's memory:// cache"));
        }
        let this = &mut *this;
        let mut owner = this.owner.try_borrow_mut(slf.py())?;
        let (owner, latencies) = owner.parts()?;
        work(&mut this.engine, owner, latencies).map_err(damaged)
    }

    /// Give each reply to its receiver. An exception of one receiver does not keep the others waiting.
    fn deliver(slf: &Bound<Self>) -> PyResult<()> {
        let (py, replies) = (slf.py(), std::mem::take(slf.try_borrow_mut()?.engine.replies()));
        let mut outcome = Ok(());
        for (header, payload) in replies {
            let receiver = slf.try_borrow_mut()?.receivers.remove(&request_id(&header));
            if let Some(receiver) = receiver {
                let reply = (PyBytes::new(py, &header), PyBytes::new(py, &payload));
                outcome = outcome.and(receiver.call1(py, (reply,)).map(drop));
            }
        }
        outcome
    }

    fn pass_on_log(slf: &Bound<Self>) -> PyResult<()> {
        let this = slf.try_borrow()?;
        let logged = this.logged.0.lock().ok().map(|mut logged| std::mem::take(&mut *logged));
        let log = this.log.clone_ref(slf.py());
        drop(this);
        (logged.into_iter().flatten()).try_for_each(|entry| log.call1(slf.py(), entry).map(drop))
    }

    /// Execute a batch now. None if it would have to wait, or in a forked child: then it has changed nothing.
    #[inline]
    pub fn call(slf: &Bound<Self>, header: Header, batch: &[u8]) -> PyResult<Option<Reply>> {
        if slf.try_borrow()?.is_inherited() {
            return Ok(None);
        }
        let (reply, has_others) = Self::with(slf, |engine, owner, latencies| {
            let is_done = engine.submit(header, batch, false, owner, latencies);
            let reply = is_done.then(|| engine.replies().pop()).flatten();
            engine.catch_up(owner.time(), owner, latencies)?;
            Ok((reply, !engine.replies().is_empty()))
        })?;
        if has_others {
            Self::deliver(slf)?;
        }
        if header[1] & header::SCRIPTS != 0 {
            Self::pass_on_log(slf)?;
        }
        Ok(reply)
    }
}

#[pymethods]
impl PyEmbedded {
    #[new]
    #[pyo3(signature = (owner, hub, *, script_time_ms, redis_version, log))]
    fn new(
        owner: Bound<PyOwner>,
        hub: Py<PyEmbeddedHub>,
        script_time_ms: u64,
        redis_version: String,
        log: Py<PyAny>,
    ) -> PyResult<PyEmbedded> {
        forks::watch();
        let logged = Logged::default();
        let settings = Settings {
            folder: None,
            instance: String::new(),
            shard: 0,
            shards: 1,
            time_limit: Duration::from_millis(script_time_ms),
            redis_version,
            run_id: "0".repeat(40),
            host: Box::new(Application {
                logged: logged.clone(),
                hub,
            }),
        };
        let scripts = Scripts::new(settings, owner.try_borrow_mut()?.parts()?.0);
        owner.try_borrow_mut()?.parts()?.0.scripts = Some(Box::new(scripts));
        let (engine, receivers) = Default::default();
        Ok(PyEmbedded {
            owner: owner.unbind(),
            engine,
            receivers,
            logged,
            log,
            depth: forks::depth(),
        })
    }

    #[getter]
    fn is_inherited(&self) -> bool {
        self.depth != forks::depth()
    }

    fn send(slf: &Bound<Self>, header: &[u8], payload: &[u8], receiver: Py<PyAny>) -> PyResult<()> {
        let header: Header = header.try_into().map_err(|_| EngineError::new_err("malformed header"))?;
        let _replaced = slf.try_borrow_mut()?.receivers.insert(request_id(&header), receiver);
        Self::with(slf, |engine, owner, latencies| {
            // An INFO or DBSIZE after a pause must not count the keys that have expired meanwhile.
            engine.catch_up(Instant::now(), owner, latencies)?;
            engine.submit(header, payload, true, owner, latencies);
            engine.catch_up(owner.time(), owner, latencies)
        })?;
        Self::deliver(slf).and_then(|()| Self::pass_on_log(slf))
    }

    fn forget(slf: &Bound<Self>, request: u64) -> PyResult<()> {
        let receiver = slf.try_borrow_mut()?.receivers.remove(&request);
        if receiver.is_none() || slf.try_borrow()?.is_inherited() {
            return Ok(());
        }
        Self::with(slf, |_, owner, _| {
            owner.unpark(OWN_LINE, request.to_string().as_bytes(), &mut Vec::new());
            Ok(())
        })
    }

    fn catch_up(slf: &Bound<Self>) -> PyResult<Option<f64>> {
        let due_in = Self::with(slf, |engine, owner, latencies| {
            engine
                .catch_up(Instant::now(), owner, latencies)
                .map(|()| Embedded::due_in(owner))
        })?;
        Self::deliver(slf).map(|()| due_in.map(|time| time.as_secs_f64()))
    }

    fn set_clock(slf: &Bound<Self>, unix_us: u64) -> PyResult<()> {
        Self::with(slf, |engine, owner, _| engine.set_clock(unix_us, owner))
    }

    fn retire(slf: &Bound<Self>) -> PyResult<()> {
        Self::with(slf, |engine, owner, _| {
            engine.retire(owner);
            Ok(())
        })?;
        Self::deliver(slf)
    }
}
