//! `Router`: the threads of `net::router`, for the router's Python. Each method releases the GIL while it waits for a thread.

use crate::convert::{owned_fd, slot_table, zmq_socket};
use crate::errors::EngineError;
use crate::pages::PyPages;
use crate::reading::reader::PyReader;
use net::router::{Cluster, Event, Keys, Limits, Loop, Outcome, Plan, Request, Route, SessionLimits, Shared, Thread, View};
use protocol::lines::{Header, Line};
use protocol::Fail;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::{PyBytes, PyDict, PyList};
use pyo3::IntoPyObjectExt;
use std::borrow::Cow;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::Arc;
use std::time::Duration;

fn failed(error: impl ToString) -> PyErr {
    EngineError::new_err(error.to_string())
}

/// The keyword arguments of `Router`, which `_engine.pyi` describes.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
struct GivenLimits {
    outstanding_per_client: usize,
    outstanding_per_shard: usize,
    waiters: usize,
    unavailable_wait_ms: u64,
    backlog_bytes: usize,
    deferred_requests: usize,
    deferred_bytes: usize,
    unread_bytes: [usize; 2],
    sessions: usize,
    session_replies: usize,
    session_bytes: usize,
    sessions_bytes: usize,
    reply_age_ms: u64,
    outcomes_bytes: usize,
}

/// The keyword arguments of `set_view`.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
struct GivenView {
    guards: Vec<(Py<PyPages>, u64, u64)>,
    reader: Option<Py<PyReader>>,
    slots: PyBackedBytes,
    table_code: u16,
    epoch: u32,
    forwards: bool,
    logs: Vec<Py<PyPages>>,
    cluster: Option<GivenCluster>,
}

/// The fields of `Cluster`, in its order.
type GivenCluster = (Py<PyPages>, u64, Option<Vec<u8>>, bool);
type Frames = Vec<PyBackedBytes>;

fn route_of(frames: &[PyBackedBytes]) -> PyResult<Route> {
    let (client, hops) = frames
        .split_first()
        .filter(|(client, _)| !client.is_empty())
        .ok_or_else(|| failed("no client"))?;
    Ok(Route {
        client: client[..].into(),
        hops: hops.iter().map(|hop| hop.to_vec()).collect(),
    })
}

/// A request or a reply.
fn message_of(frames: &[PyBackedBytes]) -> PyResult<Request<'_>> {
    let [route @ .., header, payload] = frames else {
        return Err(failed("no header"));
    };
    let header = Header::try_from(&header[..]).map_err(failed)?;
    Ok(Request {
        route: route_of(route)?,
        header,
        payload: Cow::Borrowed(payload),
        curve_key: Cow::Borrowed(&[]),
    })
}

fn frames_of<'py>(py: Python<'py>, request: &Request) -> PyResult<Bound<'py, PyList>> {
    let hops = request.route.hops.iter().map(Vec::as_slice);
    let frames = [&request.route.client[..]]
        .into_iter()
        .chain(hops)
        .chain([&request.header[..], &request.payload]);
    PyList::new(py, frames.map(|frame| PyBytes::new(py, frame)).collect::<Vec<_>>())
}

#[pyclass(name = "Router", module = "shmcache._engine", frozen)]
struct PyRouter {
    shared: Arc<Shared>,
    threads: Vec<Arc<Thread>>,
    /// By socket.
    thread_of: Vec<usize>,
}

impl PyRouter {
    fn each<T: Send>(&self, py: Python, wakes: bool, work: impl Fn(&mut Loop) -> T + Sync) -> Vec<T> {
        py.detach(|| self.threads.iter().map(|thread| thread.with(wakes, &work)).collect())
    }

    fn at_socket<T: Send>(&self, py: Python, socket: u8, work: impl FnOnce(&mut Loop) -> T + Send) -> PyResult<T> {
        let &thread = self.thread_of.get(socket as usize).ok_or_else(|| failed("no such socket"))?;
        Ok(py.detach(|| self.threads[thread].with(true, work)))
    }

    fn checked_shard(&self, shard: usize) -> PyResult<usize> {
        Some(shard)
            .filter(|&shard| shard < self.shared.shards())
            .ok_or_else(|| failed("no such shard"))
    }
}

#[pymethods]
impl PyRouter {
    #[new]
    #[pyo3(signature = (sockets, shards, /, **limits))]
    #[allow(unsafe_code)]
    fn new<'py>(
        py: Python<'py>,
        sockets: Vec<(usize, usize)>,
        shards: usize,
        limits: Option<&Bound<'py, PyDict>>,
    ) -> PyResult<PyRouter> {
        let given: GivenLimits = limits.into_pyobject(py)?.extract()?;
        let thread_of: Vec<usize> = sockets.iter().map(|&(thread, _)| thread).collect();
        let count = thread_of.iter().max().map_or(1, |last| last + 1);
        let limits = Limits {
            outstanding_per_client: given.outstanding_per_client,
            outstanding_per_shard: given.outstanding_per_shard,
            waiters: given.waiters,
            unavailable_wait: Duration::from_millis(given.unavailable_wait_ms),
            backlog_bytes: given.backlog_bytes / count,
            deferred_requests: given.deferred_requests,
            deferred_bytes: given.deferred_bytes,
            unread_bytes: given.unread_bytes,
            sessions: SessionLimits {
                count: given.sessions / count,
                replies: given.session_replies,
                bytes: given.session_bytes,
                total_bytes: given.sessions_bytes / count,
                age_us: given.reply_age_ms * 1000,
                outcomes_bytes: given.outcomes_bytes,
            },
        };
        let shared = Arc::new(Shared::new(shards, limits).map_err(failed)?);
        let start = |thread: usize| {
            let own = sockets.iter().enumerate().filter(|(_, socket)| socket.0 == thread);
            // SAFETY: Python lends the sockets, as `_engine.pyi` requires, and each goes to one thread.
            let own = own.map(|(number, socket)| Ok((u8::try_from(number).map_err(failed)?, unsafe { zmq_socket(socket.1) }?)));
            Thread::start(shared.clone(), thread, own.collect::<PyResult<_>>()?).map_err(failed)
        };
        Ok(PyRouter {
            threads: (0..count).map(start).collect::<PyResult<_>>()?,
            shared,
            thread_of,
        })
    }

    fn fileno(&self) -> i32 {
        self.shared.events.as_raw_fd()
    }

    fn take_events(&self, py: Python) -> PyResult<Vec<Py<PyAny>>> {
        let row = |event| match event {
            Event::Asked(request) => ("asked", (frames_of(py, &request)?, PyBytes::new(py, &request.curve_key))).into_py_any(py),
            Event::Write(request) => ("write", (frames_of(py, &request)?, PyBytes::new(py, &request.curve_key))).into_py_any(py),
            Event::Lost(thread, shard) => ("lost", (thread, shard)).into_py_any(py),
            Event::Retired => ("retired", py.None()).into_py_any(py),
            Event::Stale => ("stale", py.None()).into_py_any(py),
        };
        self.shared.events.take().into_iter().map(row).collect()
    }

    #[pyo3(signature = (**view))]
    fn set_view<'py>(&self, py: Python<'py>, view: Option<&Bound<'py, PyDict>>) -> PyResult<()> {
        let given: GivenView = view.into_pyobject(py)?.extract()?;
        let (pages, reader) = (
            |pages: &Py<PyPages>| pages.get().0.clone(),
            given.reader.map(|reader| reader.get().all.clone()),
        );
        reader
            .iter()
            .flat_map(|reader| reader.shards.iter())
            .for_each(|shard| shard.set_serial(false));
        let view = View {
            guards: given
                .guards
                .iter()
                .map(|(own, at, value)| (pages(own), *at, *value))
                .collect(),
            reader,
            shard_of: slot_table(&given.slots, self.shared.shards())?.into(),
            table_code: given.table_code,
            epoch: given.epoch,
            forwards: given.forwards,
            logs: given.logs.iter().map(pages).collect(),
            cluster: (given.cluster).map(|(region, epoch, term, is_replica)| Cluster {
                region: Some(pages(&region)),
                epoch,
                term,
                is_replica,
            }),
        };
        self.each(py, true, |state| state.routing.set_view(view.clone()));
        Ok(())
    }

    fn expire_view(&self, py: Python) {
        self.each(py, false, |state| state.routing.expire_view());
    }

    #[allow(unsafe_code)]
    fn add_line(&self, py: Python, thread: usize, shard: usize, memory: i32, bell: i32, frame_bytes_max: usize) -> PyResult<()> {
        // SAFETY: Python gives both descriptors away, as `_engine.pyi` requires.
        let (memory, bell) = unsafe { (owned_fd(memory), owned_fd(bell)) };
        let shard = self.checked_shard(shard)?;
        let line = Line::peer(memory.as_fd(), bell, frame_bytes_max).map_err(failed)?;
        let thread = self.threads.get(thread).ok_or_else(|| failed("no such thread"))?;
        py.detach(|| thread.with(true, |state| state.add_line(shard, line)))
            .map_err(failed)
    }

    fn drain_lines(&self, py: Python, shard: usize) -> PyResult<()> {
        let shard = self.checked_shard(shard)?;
        self.each(py, false, |state| state.routing.lane(shard).is_draining = true);
        Ok(())
    }

    fn end_lines(&self, py: Python, shard: usize) -> PyResult<()> {
        let shard = self.checked_shard(shard)?;
        self.each(py, true, |state| state.routing.end_line(shard));
        Ok(())
    }

    fn resume(&self, py: Python, request: Frames, passes: bool) -> PyResult<()> {
        let request = message_of(&request)?;
        let client = request.route.client.clone();
        self.at_socket(py, request.route.socket(), |state| {
            state.routing.resume(&client, passes.then_some(request))
        })
    }

    fn check_session(&self, py: Python, request: Frames, curve_key: &[u8], opens: bool) -> PyResult<Option<bool>> {
        let request = message_of(&request)?;
        let client = &request.route.client;
        let check = |state: &mut Loop| {
            if opens {
                state.routing.sessions.open(client, curve_key, request.id());
            }
            state.routing.sessions.admits(client, Some(curve_key))
        };
        net::router::is_token(client)
            .then(|| self.at_socket(py, request.route.socket(), check))
            .transpose()
    }

    fn outcomes(&self, py: Python, token: &[u8], curve_key: &[u8], ids: Vec<u64>) -> PyResult<Option<Vec<Py<PyAny>>>> {
        let mut found = Vec::new();
        for socket in (0..=u8::MAX).take(self.thread_of.len()) {
            let client = [token, &[socket]].concat();
            found.extend(self.at_socket(py, socket, |state| state.routing.outcomes(&client, curve_key, &ids))?);
        }
        let row = |outcome| match outcome {
            Outcome::Reply(frames) => frames.into_py_any(py),
            Outcome::Pending => "pending".into_py_any(py),
            Outcome::Never => "never".into_py_any(py),
            Outcome::Forgotten => "forgotten".into_py_any(py),
        };
        // If a client has used its token at two sockets, neither session knows all of its writes.
        let sole = found.pop().filter(|_| found.is_empty());
        sole.map(|outcomes| outcomes.into_iter().map(row).collect()).transpose()
    }

    fn answer(&self, py: Python, reply: Frames) -> PyResult<()> {
        let Request {
            route, header, payload, ..
        } = message_of(&reply)?;
        self.at_socket(py, route.socket(), |state| state.routing.answer(&route, &header, payload))
    }

    fn refuse(&self, py: Python, request: Frames, code: &str, text: String) -> PyResult<()> {
        let Request { route, header, .. } = message_of(&request)?;
        self.at_socket(py, route.socket(), |state| {
            state.routing.refuse_with(route, &header, code, &text, None)
        })
    }

    fn finish(&self, py: Python, route: Frames, request_id: u64, reply: Option<[PyBackedBytes; 2]>) -> PyResult<()> {
        let route = route_of(&route)?;
        let reply = reply
            .as_ref()
            .map(|[header, payload]| Header::try_from(&header[..]).map(|header| (header, &payload[..])));
        let reply = reply.transpose().ok().flatten();
        self.at_socket(py, route.socket(), |state| {
            state.routing.finish(&route, request_id);
            reply
                .into_iter()
                .for_each(|(header, payload)| state.routing.answer(&route, &header, payload.into()));
        })
    }

    fn take_heard(&self, py: Python, socket: u8) -> PyResult<(Vec<i32>, bool)> {
        self.at_socket(py, socket, |state| state.routing.outlet.take_heard(socket))
    }

    fn revoke(&self, py: Python, socket: u8, keys: Keys) -> PyResult<Vec<i32>> {
        self.at_socket(py, socket, |state| {
            state.routing.revoke(&keys);
            state.routing.outlet.revoke(socket, &keys)
        })
    }

    fn counts(&self, py: Python) -> Vec<(u64, u64, u64, u64, u64)> {
        let all = self.each(py, false, |state| state.routing.counts).into_iter();
        all.map(|own| (own.requests, own.replies, own.refused, own.outstanding, own.waiting))
            .collect()
    }

    fn begin_close(&self, py: Python) {
        self.each(py, false, |state| state.routing.begin_close());
    }

    fn stop(&self, py: Python, messages_max: usize) {
        self.each(py, true, |state| state.stop(messages_max));
    }
}

#[pyfunction]
#[pyo3(signature = (tag, epoch, table_code, *, is_forwarded, is_direct))]
fn plan_refusal(
    tag: u32,
    epoch: Option<u64>,
    table_code: u16,
    is_forwarded: bool,
    is_direct: bool,
) -> Option<(&'static str, String)> {
    let found = net::router::plan_refusal(
        tag,
        &Plan {
            epoch,
            table_code,
            is_forwarded,
            is_direct,
        },
    );
    found.map(|Fail { code, message, .. }| (code, message.into_owned()))
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    classes!(module, PyRouter)?;
    functions!(module, plan_refusal)
}
