//! What a thread decides: where a request goes, what waits, and what is refused. No sockets.
//!
//! A request passes `accept` (its client may have to wait), `check` (session, role and plan), `admit` (the limits) and
//! `dispatch`. Each one that `admit` has counted ends in `settle` exactly once.

mod replies;
mod workers;

use super::checks;
use super::clients::{Clients, State};
use super::lanes::Lane;
use super::message::{Client, Outlet, Request, Route};
use super::sessions::{is_token, Sessions};
use super::{Event, Keys, Shared, View};
use protocol::bundle;
use protocol::lines::{header as fields, Header};
use protocol::sockets::Alarm;
use protocol::{Fail, Reason};
use replies::{Collections, COLLECT_TIME};
use std::borrow::Cow;
use std::collections::HashMap;
use std::ops::Deref;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::Arc;
use std::time::Instant;

/// Deferred requests of one client in one turn.
const RESUMED_MAX: usize = 64;

#[derive(Clone, Copy, Default)]
pub struct Counts {
    pub requests: u64,
    pub replies: u64,
    pub refused: u64,
    /// Requests without a reply.
    pub outstanding: u64,
    /// Those of them that wait for a worker to start.
    pub waiting: u64,
}

#[derive(PartialEq)]
enum Phase {
    Open,
    /// Requests are kept until the end. A client that were refused now would be back before this router has gone.
    Closing,
    Closed,
}

type Forwarded = (bool, Option<Box<Request<'static>>>);

pub struct Routing<O> {
    pub outlet: O,
    pub counts: Counts,
    pub sessions: Sessions,
    shared: Arc<Shared>,
    thread: usize,
    alarm: Arc<Alarm>,
    view: View,
    /// False until Python sets a view, even if its guards hold.
    has_view: bool,
    /// Python has been told of that.
    pub awaits_view: bool,
    phase: Phase,
    clients: Clients,
    /// The clients that have deferred requests.
    deferring: Vec<Client>,
    lanes: Vec<Lane>,
    /// The lanes that may have work. A turn visits only these, so its cost does not grow with the number of workers.
    active: Vec<usize>,
    /// The writes that Python has for the primary: of each one with this id, whether it is a waiter, and its withdrawal.
    forwarded: HashMap<(Route, u64), Vec<Forwarded>>,
    collections: Collections,
    late: Vec<(Route, Header)>,
}

/// The client may send the request again later.
fn too_many(text: String) -> Fail {
    Fail {
        reason: Some(Reason::Outstanding),
        ..Fail::new("LIMIT", text)
    }
}

fn unavailable(text: impl Into<Cow<'static, str>>) -> Fail {
    Fail::new("UNAVAILABLE", text)
}

impl<O: Outlet> Routing<O> {
    /// `alarm` wakes the thread.
    pub fn new(shared: Arc<Shared>, thread: usize, alarm: Arc<Alarm>, outlet: O) -> Self {
        Routing {
            outlet,
            counts: Counts::default(),
            sessions: Sessions::new(shared.limits.sessions),
            lanes: (0..shared.shards()).map(|_| Lane::default()).collect(),
            shared,
            thread,
            alarm,
            view: View::default(),
            has_view: false,
            awaits_view: false,
            phase: Phase::Open,
            clients: Clients::default(),
            deferring: Vec::new(),
            active: Vec::new(),
            forwarded: HashMap::new(),
            collections: Collections::default(),
            late: Vec::new(),
        }
    }

    pub fn set_view(&mut self, mut view: View) {
        view.reader = view.reader.map(|reader| reader.for_thread(self.view.reader.as_ref()));
        (self.view, self.has_view, self.awaits_view) = (view, true, false);
    }

    /// The next request waits for `set_view`.
    pub fn expire_view(&mut self) {
        self.has_view = false;
    }

    /// A change of the directory or of the role holds for the very next request.
    fn is_current(&mut self) -> bool {
        let is_current = self.has_view && self.view.guards.iter().all(|(pages, at, value)| pages.word(*at) == *value);
        if !is_current && !std::mem::replace(&mut self.awaits_view, true) {
            self.shared.events.push(Event::Stale);
        }
        is_current
    }

    // --- from clients ---

    /// Take a message. `frames`: those after the identity.
    pub fn accept(&mut self, client: Client, curve_key: &[u8], frames: &[impl Deref<Target = [u8]>]) {
        self.counts.requests += 1;
        let mut request = match Request::parse(client, frames) {
            Ok(request) => request,
            Err((route, fail)) => return self.refuse(route, &Header::default(), fail),
        };
        request.curve_key = Cow::Borrowed(curve_key);
        if request.flags() & fields::CAUGHT_UP != 0 {
            self.sessions.release(&request.route.client, curve_key);
        }
        match bundle::is_bundle(&request.header, &request.payload) {
            true => self.accept_bundle(&request),
            false => self.accept_one(request),
        }
    }

    /// Each part passes every check and limit, as if it had come alone.
    fn accept_bundle(&mut self, bundle: &Request) {
        match bundle.parts() {
            Ok(mut parts) => {
                if self.phase == Phase::Open {
                    self.begin_collection(bundle, &mut parts);
                }
                parts.into_iter().for_each(|part| self.accept_one(part));
            }
            Err(fail) => self.refuse(bundle.route.clone(), &bundle.header, fail),
        }
    }

    fn accept_one(&mut self, mut request: Request) {
        if is_token(&request.route.client) {
            request.header[1] &= !fields::CAUGHT_UP;
        }
        request.fix_deadline();
        let state = self.clients.get(&request.route.client);
        let must_wait = state.is_some_and(|state| !state.deferred.is_empty() || self.is_blocked(state));
        match self.phase != Phase::Closed && (must_wait || !self.is_current()) {
            true => self.defer(request),
            false => self.check(request, false),
        }
    }

    fn is_blocked(&self, state: &State) -> bool {
        state.is_asked || state.unread_bytes() >= self.shared.limits.unread_bytes[0]
    }

    fn defer(&mut self, request: Request) {
        let (limits, state) = (self.shared.limits, self.clients.state(&request.route.client));
        if state.deferred.is_empty() {
            self.deferring.push(request.route.client.clone());
            state.deferred_bytes = request.payload.len();
            return state.deferred.push_back(request.into_owned());
        }
        if state.deferred.len() < limits.deferred_requests && state.deferred_bytes < limits.deferred_bytes {
            state.deferred_bytes += request.payload.len();
            state.deferred.push_back(request.into_owned());
        } else {
            let (requests, bytes) = (limits.deferred_requests, limits.deferred_bytes);
            let text = format!("{requests} requests or {bytes} bytes of this client wait, because it does not read its replies or sends control calls too fast");
            self.refuse(request.route, &request.header, too_many(text));
        }
    }

    /// Go on with deferred requests. Returns whether more of them could go on at once.
    pub fn resume_clients(&mut self) -> bool {
        let mut has_more = false;
        for client in std::mem::take(&mut self.deferring) {
            has_more |= (0..RESUMED_MAX).all(|_| self.resume_one(&client));
            if self.clients.get(&client).is_some_and(|state| !state.deferred.is_empty()) {
                self.deferring.push(client);
            }
        }
        has_more
    }

    fn resume_one(&mut self, client: &Client) -> bool {
        let state = self.clients.get(client);
        if state.is_none_or(|state| state.deferred.is_empty() || self.is_blocked(state)) || !self.is_current() {
            return false;
        }
        let state = self.clients.state(client);
        let request = state.deferred.pop_front().expect("there is one");
        state.deferred_bytes -= request.payload.len();
        self.check(request, false);
        true
    }

    /// Python's verdict on an `Event::Asked`: the request if it passes, or None if Python answers it.
    pub fn resume(&mut self, client: &Client, passed: Option<Request>) {
        self.clients.state(client).is_asked = false;
        passed.into_iter().for_each(|request| self.check(request, true));
    }

    fn check(&mut self, mut request: Request, has_passed_python: bool) {
        if self.phase == Phase::Closed {
            return self.refuse(
                request.route,
                &request.header,
                unavailable("the router stopped; not executed"),
            );
        }
        // Python checks the session of a control call first, because the call may open it.
        let curve_key = (!has_passed_python).then_some(&*request.curve_key);
        if (has_passed_python || request.flags() & fields::CONTROL == 0)
            && !self.sessions.admits(&request.route.client, curve_key)
        {
            return self.refuse(
                request.route,
                &request.header,
                Fail::new("NOSESSION", "the connection has no open session; not executed"),
            );
        }
        if let Some(fail) = checks::refusal(&self.view, &request) {
            return self.refuse(request.route, &request.header, fail);
        }
        if !has_passed_python && checks::needs_python(&self.view, &request) {
            self.clients.state(&request.route.client).is_asked = true;
            return self.shared.events.push(Event::Asked(request.into_owned()));
        }
        request.route = request.route.with_envelope(&[]);
        if self.phase == Phase::Closing {
            return self.put_aside(request);
        }
        match self.read(&request) {
            Some((header, payload)) => self.answer(&request.route, &header, Cow::Owned(payload)),
            None => self.admit(request),
        }
    }

    /// The reply from shared memory. A read goes to the worker behind its client's unanswered writes.
    fn read(&mut self, request: &Request) -> Option<(Header, Vec<u8>)> {
        let reader = self
            .view
            .reader
            .as_ref()
            .filter(|_| !request.may_write() && request.route.hops.is_empty())?;
        if self
            .clients
            .get(&request.route.client)
            .is_some_and(|state| state.outstanding > 0)
        {
            return None;
        }
        reader
            .reply(&request.header, &request.payload, self.view.epoch)
            .unwrap_or_else(|_retired| {
                self.view.reader = None;
                self.shared.events.push(Event::Retired);
                None
            })
    }

    fn admit(&mut self, request: Request) {
        let (limits, view) = (self.shared.limits, &self.view);
        let is_forwarded = view.forwards && request.may_write();
        let shard = if is_forwarded {
            self.lanes.len()
        } else {
            view.shard_of[fields::slot(&request.header) as usize] as usize
        };
        let waiters = self.shared.waiters.load(Relaxed);
        let is_waiter = waiters < limits.waiters && checks::is_waiter(&request);
        // Another node's router speaks for many clients, and has applied the limit to each.
        let is_node = view.cluster.is_some() && request.route.envelope().is_some() && !view.forwards;
        let state = self.clients.state(&request.route.client);
        let text = if !is_waiter && !is_node && state.outstanding >= limits.outstanding_per_client {
            format!(
                "{} requests of this client are outstanding (outstanding_per_client)",
                limits.outstanding_per_client
            )
        } else if self.shared.loads[shard].fetch_add(1, Relaxed) >= limits.outstanding_per_shard + waiters {
            self.shared.loads[shard].fetch_sub(1, Relaxed);
            format!(
                "{} requests for shard {shard} are outstanding (outstanding_per_shard)",
                limits.outstanding_per_shard
            )
        } else {
            match is_waiter {
                true => drop(self.shared.waiters.fetch_add(1, Relaxed)),
                false => state.outstanding += 1,
            }
            self.counts.outstanding += 1;
            if request.flags() & fields::READ_ONLY == 0 {
                self.sessions.note_write(&request.route.client, request.id());
            }
            return if is_forwarded {
                self.forward(request, is_waiter)
            } else {
                self.dispatch(shard, request, is_waiter)
            };
        };
        self.refuse(request.route, &request.header, too_many(text));
    }

    fn settle(&mut self, client: &Client, is_waiter: bool) {
        self.counts.outstanding -= 1;
        match is_waiter {
            true => drop(self.shared.waiters.fetch_sub(1, Relaxed)),
            false => self.clients.state(client).outstanding -= 1,
        }
    }

    /// End the requests of these keys that wait: for their turn, for a worker to start, or for a lock or lease.
    pub fn revoke(&mut self, revoked: &Keys) {
        let is_revoked = |request: &Request| revoked.contains(&*request.curve_key);
        for client in &self.deferring {
            let state = self.clients.state(client);
            state.deferred.retain(|request| !is_revoked(request));
            state.deferred_bytes = state.deferred.iter().map(|request| request.payload.len()).sum();
        }
        self.withdraw(is_revoked, "the key was revoked");
        let sent = self.lanes.iter().flat_map(|lane| lane.sent.values());
        let forwarded = self.forwarded.values().flatten();
        let all = sent.map(|sent| &sent.withdrawal).chain(forwarded.map(|copy| &copy.1));
        let due: Vec<_> = all.flatten().filter(|request| is_revoked(request)).cloned().collect();
        due.into_iter().for_each(|request| self.admit(*request));
    }

    // --- to the primary ---

    fn forward(&mut self, request: Request, is_waiter: bool) {
        self.forwarded
            .entry((request.route.clone(), request.id()))
            .or_default()
            .push((is_waiter, is_waiter.then(|| checks::withdrawal(&request)).flatten()));
        self.shared.events.push(Event::Write(request.into_owned()));
    }

    /// Python is done with an `Event::Write`.
    pub fn finish(&mut self, route: &Route, id: u64) {
        let key = (route.clone().with_envelope(&[]), id);
        let Some(copies) = self.forwarded.get_mut(&key) else { return };
        let (is_waiter, _) = copies.pop().expect("an empty list is removed");
        if copies.is_empty() {
            self.forwarded.remove(&key);
        }
        self.shared.loads[self.lanes.len()].fetch_sub(1, Relaxed);
        self.settle(&route.client, is_waiter);
    }

    // --- the end ---

    /// From now on nothing is sent to a worker. What they have is still answered.
    pub fn begin_close(&mut self) {
        self.phase = Phase::Closing;
    }

    fn put_aside(&mut self, request: Request) {
        match self.late.len() < self.shared.limits.deferred_requests {
            true => self.late.push((request.route, request.header)),
            false => self.refuse(
                request.route,
                &request.header,
                unavailable("the router is stopping; not executed"),
            ),
        }
    }

    /// Refuse all that no worker has, so that the clients repeat it at the next router.
    pub fn close(&mut self) {
        self.phase = Phase::Closed;
        for shard in 0..self.lanes.len() {
            while let Some(waiting) = self.pop_backlog(shard) {
                self.give_up(shard, waiting.request, waiting.is_waiter, "the router stopped".into());
            }
        }
        for client in std::mem::take(&mut self.deferring) {
            let deferred = std::mem::take(&mut self.clients.state(&client).deferred);
            self.late
                .extend(deferred.into_iter().map(|request| (request.route, request.header)));
        }
        for (route, header) in std::mem::take(&mut self.late) {
            self.refuse(route, &header, unavailable("the router stopped; not executed"));
        }
        self.send_due_collections(|| Instant::now() + COLLECT_TIME);
    }
}
