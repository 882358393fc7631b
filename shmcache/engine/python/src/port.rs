//! `Port`: the I/O threads of `net::port`, for the gateway's Python. Each method releases the GIL while it waits for a thread.

use crate::acks::PyAcks;
use crate::calls::told;
use crate::convert::{borrow_fd, owned_fd, slot_table};
use crate::errors::EngineError;
use crate::pages::PyPages;
use crate::reading::reader::PyReader;
use ::permits::issuer::{revoke, Issuer};
use ::permits::view::Memory;
use net::port::rows::ROWS;
use net::port::{
    tls, Accepted, Arrival, Closing, Complaint, Connection, Context, Event, Failure, Handed, Io, Options, Outcome, OutputLimit,
    Permits, PortKind, Question, Redirects, Replies, Request, Shared, Thread, Topology, Tracking, Verdict, Welcome,
};
use protocol::lines::Line;
use protocol::plan::SlotMap;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict};
use pyo3::IntoPyObjectExt;
use reads::instance::Instance;
use shm::acks::{FIRST_PORT_WAITER, WAITERS};
use shm::memory::Pages;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

fn failed(error: impl ToString) -> PyErr {
    EngineError::new_err(error.to_string())
}

fn copy_of(fd: i32) -> PyResult<OwnedFd> {
    borrow_fd(&fd)?.try_clone_to_owned().map_err(failed)
}

#[pyclass(name = "TlsContext", module = "shmcache._engine", frozen)]
struct PyTlsContext(Arc<tls::Context>);

#[pymethods]
impl PyTlsContext {
    #[new]
    fn new(libraries: Vec<String>, cert: &[u8], key: &[u8], ca: &[u8], needs_cert: bool) -> PyResult<PyTlsContext> {
        tls::Context::new(&libraries, cert, key, ca, needs_cert)
            .map(|context| PyTlsContext(Arc::new(context)))
            .map_err(failed)
    }
}

#[pyclass(name = "Accepted", module = "shmcache._engine")]
struct PyAccepted(Option<Accepted>);

#[pyclass(name = "Port", module = "shmcache._engine", frozen)]
struct PyPort {
    shared: Arc<Shared>,
    threads: Vec<Arc<Thread>>,
}

impl PyPort {
    fn each<T: Send>(&self, py: Python, wakes: bool, work: impl Fn(&mut Io) -> T + Sync) -> Vec<T> {
        py.detach(|| self.threads.iter().map(|thread| thread.with(wakes, &work)).collect())
    }

    /// None if the connection is gone.
    fn change<T: Send>(&self, py: Python, id: u64, work: impl FnOnce(&mut Connection, &mut Context) -> T + Send) -> Option<T> {
        py.detach(|| self.threads[self.shared.thread_of(id)].with(true, |io| io.change(id, work)))
    }
}

fn event_row(py: Python, event: Event) -> PyResult<Py<PyAny>> {
    match event {
        Event::Accepted(accepted) => ("accepted", PyAccepted(Some(accepted))).into_py_any(py),
        Event::Unaccepted(reason) => ("unaccepted", reason).into_py_any(py),
        Event::Asked {
            id,
            question,
            database,
            args,
            queued,
            is_in_exec,
            slot,
        } => {
            let name = match question {
                Question::Call => "call",
                Question::Check => "check",
                Question::Hub => "hub",
                Question::Slot => "slot",
            };
            (name, id, database, args, queued, is_in_exec, slot).into_py_any(py)
        }
        Event::Units(id, units) => {
            let row = |unit: Handed| {
                let is_lost = matches!(unit.failure, Failure::Lost);
                let refusal = if let Failure::Refused(error) = unit.failure {
                    Some(error)
                } else {
                    None
                };
                (
                    unit.commands,
                    unit.is_transaction,
                    unit.is_blocking,
                    is_lost,
                    refusal,
                    unit.slot,
                )
            };
            ("units", id, units.into_iter().map(row).collect::<Vec<_>>()).into_py_any(py)
        }
        Event::Called(database, args) => ("called", database, args).into_py_any(py),
        Event::HungUp(id) => ("hung_up", id).into_py_any(py),
        Event::Closed(id, complaint, peer) => {
            let (text, is_unread) = match complaint {
                Some(Complaint::Unread(output)) => (format!("it does not read its {output}"), true),
                Some(Complaint::Other(text)) => (text.to_owned(), false),
                None => Default::default(),
            };
            ("closed", id, text, is_unread, peer.map(address)).into_py_any(py)
        }
        Event::Stale => ("stale",).into_py_any(py),
        Event::Late => ("late",).into_py_any(py),
        Event::Slow(took, ended, number, senders) => {
            let senders: Vec<_> = senders
                .into_iter()
                .map(|(count, id, peer)| (count, id, peer.map(address)))
                .collect();
            ("slow", took.as_secs_f64(), ended.elapsed().as_secs_f64(), number, senders).into_py_any(py)
        }
    }
}

/// The fields of `gateway.connection.State`, in its order.
type StateRow = (
    (u64, u8, f64, &'static str, usize, usize, usize),
    (
        i64,
        usize,
        Request,
        [Request; 3],
        Option<Request>,
        Option<TrackingRow>,
        [Vec<u8>; 3],
    ),
);
/// The fields of `gateway.failover.redis_cluster.Redirects`.
type RedirectsRow = (Vec<u16>, Vec<u8>, Vec<Option<[String; 2]>>, bool);
type TrackingRow = (bool, Option<bool>);
/// The fields of `gateway.clients.Arrival`.
type ArrivalRow = (u64, Option<Address>, Option<Address>, i32, bool, bool, bool, bool, f64);
/// The fields of `gateway.clients.Welcome`.
type WelcomeRow<'py> = (
    [(bool, Option<Vec<u8>>); 2],
    bool,
    usize,
    Option<Bound<'py, PyTlsContext>>,
    [[Vec<u8>; 2]; 2],
);
type Address = (String, u16);

fn address(found: SocketAddr) -> Address {
    (found.ip().to_string(), found.port())
}

fn state_row(own: &Connection) -> StateRow {
    let (count, bytes) = own
        .exec
        .queued()
        .map_or((-1, 0), |queued| (queued.count as i64, queued.requests.len()));
    let topics = own.topics.each_ref().map(|names| names.iter().cloned().collect());
    let tracking = own.tracking.as_ref().map(|tracking| (tracking.is_broken, tracking.caching));
    let sizes = (own.input.rest().len(), own.output.rest().len());
    (
        (
            own.id,
            own.session.database,
            own.heard.elapsed().as_secs_f64(),
            own.last_command,
            sizes.0,
            sizes.1,
            own.pending(),
        ),
        (
            count,
            bytes,
            own.watched.keys().cloned().collect(),
            topics,
            own.is_blocked().then(|| own.awaited()),
            tracking,
            own.session.library.clone(),
        ),
    )
}

#[pymethods]
impl PyPort {
    #[new]
    fn new(gateway: u64, doorbells: Vec<(String, i32)>, hub: PathBuf, permits: Option<(String, i32)>) -> PyResult<PyPort> {
        let issuer = permits.and_then(|(name, fd)| Issuer::create(copy_of(fd).ok()?, name).ok());
        let shared = Arc::new(Shared::new(gateway, doorbells.len(), issuer.map(Permits::new)).map_err(failed)?);
        let start = |(number, (name, fd))| Thread::start(shared.clone(), number, name, copy_of(fd)?, hub.clone()).map_err(failed);
        let threads = doorbells.into_iter().enumerate().map(start).collect::<PyResult<_>>()?;
        // The probe may fork, which would otherwise delay the first requests.
        std::sync::LazyLock::force(&net::port::uring::IS_HARMLESS);
        Ok(PyPort { shared, threads })
    }

    fn fileno(&self) -> i32 {
        self.shared.events.as_raw_fd()
    }

    fn take_events(&self, py: Python) -> PyResult<Vec<Py<PyAny>>> {
        self.shared
            .events
            .take()
            .into_iter()
            .map(|event| event_row(py, event))
            .collect()
    }

    #[allow(clippy::too_many_arguments)]
    fn configure(
        &self,
        py: Python,
        checks_all: bool,
        has_monitors: bool,
        is_in_cluster: bool,
        output: [OutputLimit; 2],
        input_bytes_max: usize,
        idle_timeout_s: u64,
        slow_us: i64,
        tracked_keys_max: usize,
        redirects: Option<RedirectsRow>,
        welcome: WelcomeRow,
    ) -> PyResult<()> {
        let (logins, is_protected, clients_max, tls, hellos) = welcome;
        let redirects = redirects.map(|(sets, held, primaries, is_primary)| {
            Redirects::new(sets, held, primaries, is_primary).ok_or_else(|| failed("a slot has no replica set"))
        });
        let (idle_timeout, slow) = (
            Duration::from_secs(idle_timeout_s),
            u64::try_from(slow_us).ok().map(Duration::from_micros),
        );
        let options = Options {
            checks_all,
            has_monitors,
            is_in_cluster,
            redirects: redirects.transpose()?.map(Arc::new),
            output,
            input_bytes_max,
            idle_timeout,
            slow,
            tracked_keys_max,
            welcome: Welcome {
                logins,
                is_protected,
                clients_max,
                hellos,
                tls: tls.map(|context| context.get().0.clone()),
            },
        };
        self.shared.permits.iter().for_each(|permits| permits.set_options(&options));
        self.each(py, true, |io| {
            if let Some(former) = std::mem::replace(&mut io.cx.options, options.clone()).redirects {
                io.follow_slots(&former);
            }
            io.cx.changes.limit(tracked_keys_max);
        });
        Ok(())
    }

    #[allow(clippy::too_many_arguments)]
    fn set_topology(
        &self,
        py: Python,
        reader: Py<PyReader>,
        slots: &[u8],
        guards: Vec<(Py<PyPages>, u64, u64)>,
        lease: Option<Py<PyPages>>,
        is_direct: bool,
        is_read_only: bool,
        message_bytes: usize,
        names: Vec<String>,
    ) -> PyResult<()> {
        reader.get().shards.iter().for_each(|shard| shard.set_serial(false));
        let shards = reader.get().shards.len();
        let slots = SlotMap::new(slot_table(slots, shards)?, shards);
        let memory = Instance {
            reader: reader.get().all.clone(),
            guards: guards
                .iter()
                .map(|(pages, at, value)| (pages.get().0.clone(), *at, *value))
                .collect(),
            lease: lease.map(|pages| pages.get().0.clone()),
        };
        self.shared
            .permits
            .iter()
            .for_each(|permits| permits.set_memory(Memory::of(&memory, &names)));
        let topology = Topology {
            memory,
            slots,
            is_direct,
            is_read_only,
            message_bytes,
        };
        self.each(py, false, |io| io.set_topology(topology.clone()));
        Ok(())
    }

    fn set_logs(&self, py: Python, logs: Vec<i32>, disk_path: PathBuf) -> PyResult<()> {
        let pages = logs.iter().map(|fd| Pages::new(borrow_fd(fd)?).map_err(failed));
        let pages: Arc<[Pages]> = pages.collect::<PyResult<_>>()?;
        let logs = Arc::new(logs.into_iter().map(copy_of).collect::<PyResult<Vec<_>>>()?);
        self.each(py, true, |io| {
            io.cx.changes.set_logs(logs.clone());
            io.cx.waits.set_logs(pages.clone(), disk_path.clone());
        });
        Ok(())
    }

    fn set_acks(&self, py: Python, acks: &PyAcks, first_waiter: u64) -> PyResult<()> {
        if !(FIRST_PORT_WAITER..=WAITERS - self.threads.len() as u64).contains(&first_waiter) {
            return Err(failed(format!("{first_waiter} is not the number of a thread")));
        }
        self.each(py, true, |io| {
            io.cx.waits.set_acks(acks.0.clone(), first_waiter + io.number as u64)
        });
        Ok(())
    }

    fn missing_lines(&self, py: Python, serving: Vec<bool>) -> Vec<Vec<usize>> {
        self.each(py, false, |io| io.missing_lines(&serving))
    }

    #[allow(clippy::too_many_arguments)]
    #[allow(unsafe_code)]
    fn add_line(
        &self,
        py: Python,
        thread: usize,
        shard: usize,
        memory: i32,
        bell: i32,
        epoch: u32,
        frame_bytes_max: usize,
    ) -> PyResult<()> {
        // SAFETY: Python gives both descriptors away, as `_engine.pyi` requires.
        let (memory, bell) = unsafe { (owned_fd(memory), owned_fd(bell)) };
        let line = Line::peer(std::os::fd::AsFd::as_fd(&memory), bell, frame_bytes_max).map_err(failed)?;
        py.detach(|| self.threads[thread].with(false, |io| io.add_line(shard, line, epoch)))
            .map_err(failed)
    }

    fn invalidate_all(&self, py: Python) {
        self.each(py, true, |io| io.cx.changes.invalidate_all(true));
    }

    fn listen(&self, py: Python, fd: i32, has_tls: bool, is_sentinel: bool) -> PyResult<()> {
        let (socket, kind) = (copy_of(fd)?, PortKind { has_tls, is_sentinel });
        py.detach(|| self.threads[0].with(true, |io| io.listen(socket, kind)))
            .map_err(failed)
    }

    fn admit(&self, py: Python, accepted: &mut PyAccepted) {
        if let Some(accepted) = accepted.0.take() {
            py.detach(|| self.threads[self.shared.thread_of(accepted.id)].with(true, |io| io.admit(accepted)));
        }
    }

    fn take_arrivals(&self, py: Python) -> Vec<ArrivalRow> {
        let row = |own: Arrival| {
            let (peer, local, age_s) = (
                own.peer.map(address),
                own.local.map(address),
                own.since.elapsed().as_secs_f64(),
            );
            (
                own.id,
                peer,
                local,
                own.descriptor,
                own.kind.has_tls,
                own.kind.is_sentinel,
                own.is_authenticated,
                own.resp3,
                age_s,
            )
        };
        self.each(py, false, Io::take_arrivals)
            .into_iter()
            .flatten()
            .map(row)
            .collect()
    }

    fn set_session(&self, py: Python, id: u64, resp3: bool, is_monitor: bool, needs_login: bool, rights: Option<&[u8]>) {
        self.change(py, id, |connection, _| {
            (connection.session.resp3, connection.session.is_monitor) = (resp3, is_monitor);
            connection.session.log_in(needs_login, rights);
        });
    }

    fn blocking_command(&self, py: Python, id: u64) -> Request {
        self.change(py, id, |connection, _| connection.blocking_command())
            .unwrap_or_default()
    }

    fn set_reads_stale(&self, py: Python, id: u64, reads_stale: bool) {
        self.change(py, id, |connection, _| connection.session.reads_stale = reads_stale);
    }

    fn set_late_writes(&self, py: Python, id: u64, has_any: bool) {
        self.change(py, id, |connection, _| connection.session.has_late_writes = has_any);
    }

    fn reset(&self, py: Python, id: u64) {
        self.change(py, id, Connection::reset);
    }

    fn mute(&self, py: Python, id: u64, is_muted: Option<bool>) {
        let wanted = is_muted.map_or(
            Replies::SkipNext,
            |is_muted| if is_muted { Replies::Off } else { Replies::On },
        );
        self.change(py, id, |connection, _| connection.set_replies(wanted));
    }

    fn track(&self, py: Python, id: u64, options: Option<(bool, bool, bool, bool, u64, Request)>) {
        let tracking = options.map(|(is_broadcast, is_optin, is_optout, no_loop, redirect, prefixes)| Tracking {
            is_broadcast,
            is_optin,
            is_optout,
            no_loop,
            redirect,
            prefixes,
            ..Tracking::default()
        });
        self.change(py, id, |connection, cx| connection.track(cx, tracking));
    }

    fn set_caching(&self, py: Python, id: u64, caching: bool) {
        self.change(py, id, |connection, _| {
            connection.tracking.iter_mut().for_each(|own| own.caching = Some(caching))
        });
    }

    fn answer(&self, py: Python, id: u64, reply: Option<&[u8]>) {
        self.change(py, id, |connection, cx| connection.answer(cx, reply));
    }

    fn finish(&self, py: Python, id: u64, outcomes: Vec<Option<(bool, Bound<PyBytes>)>>) {
        let outcomes = outcomes.iter().map(|outcome| match outcome {
            Some((true, results)) => Outcome::Results(results.as_bytes()),
            Some((false, reply)) => Outcome::Reply(reply.as_bytes()),
            None => Outcome::Postponed,
        });
        let outcomes = outcomes.collect();
        self.change(py, id, |connection, cx| connection.finish(cx, outcomes));
    }

    fn push(&self, py: Python, id: u64, data: &[u8]) {
        self.change(py, id, |connection, _| connection.push(data));
    }

    fn unpark(&self, py: Python, id: u64, with_error: Option<bool>) -> bool {
        let verdict = with_error.map_or(
            Verdict::Recalled,
            |with_error| if with_error { Verdict::Unblocked } else { Verdict::Nil },
        );
        self.change(py, id, |connection, cx| connection.unpark(cx, verdict)) == Some(true)
    }

    fn close(&self, py: Python, id: u64, urgency: usize) {
        let closing = [Closing::WhenIdle, Closing::AfterReply, Closing::Now][urgency.min(2)];
        self.change(py, id, |connection, _| connection.closing = connection.closing.max(closing));
    }

    fn states(&self, py: Python, ids: Vec<u64>) -> Vec<StateRow> {
        let found = self.each(py, false, |io| {
            ids.iter()
                .filter_map(|id| io.connections.get(id))
                .map(|own| state_row(own))
                .collect::<Vec<_>>()
        });
        found.into_iter().flatten().collect()
    }

    fn totals(&self, py: Python) -> Vec<usize> {
        py.detach(|| net::port::totals(&self.threads))
    }

    fn subscribers(&self, py: Python, channels: Vec<Vec<u8>>) -> Vec<u64> {
        let found = self.each(py, false, |io| {
            let listening = io.connections.values().filter(|own| own.hears_any(&channels));
            listening.map(|own| own.id).collect::<Vec<_>>()
        });
        found.concat()
    }

    fn take_counts(&self, py: Python) -> PyResult<Vec<Py<PyAny>>> {
        let row = |counts: net::port::Counts| {
            let calls = PyDict::new(py);
            for (&number, (own, rejected)) in &counts.calls {
                let (count, failed, total_ns, steps) = told(own);
                calls.set_item(ROWS[number as usize].name, (count, failed, total_ns, steps, rejected))?;
            }
            let totals = (
                counts.commands,
                counts.bytes_in,
                counts.bytes_out,
                counts.frames,
                counts.frame_commands,
                counts.connections,
                counts.rejected,
            );
            (totals, counts.waited.as_secs_f64(), counts.errors.0, calls).into_py_any(py)
        };
        self.each(py, false, |io| std::mem::take(&mut io.cx.counts))
            .into_iter()
            .map(row)
            .collect()
    }

    fn expect_acks(&self, py: Python) {
        self.each(py, false, |io| io.cx.has_ack = true);
    }

    fn drain(&self, py: Python) -> bool {
        let are_busy = self.each(py, true, |io| {
            io.cx.is_draining = true;
            io.connections
                .values_mut()
                .fold(false, |is_busy, connection| connection.drain(&mut io.cx) | is_busy)
        });
        are_busy.contains(&true)
    }

    fn stop(&self, py: Python) {
        self.shared.permits.iter().for_each(|permits| permits.set_memory(None));
        self.each(py, true, |io| {
            io.is_stopping = true;
            io.cx.changes = Default::default();
        });
    }
}

#[pyfunction]
fn revoke_permits(fd: i32) -> PyResult<()> {
    revoke(borrow_fd(&fd)?).map_err(failed)
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    classes!(module, PyAccepted, PyTlsContext, PyPort)?;
    functions!(module, revoke_permits)
}
