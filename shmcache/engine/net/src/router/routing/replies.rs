//! Replies and refusals on their way to a client. Those to the parts of a bundle are collected into one message.

use super::{Phase, Routing};
use crate::router::message::{Client, Outlet, Payload, Request, Route};
use crate::router::sessions::is_token;
use protocol::bundle::{Bundle, DEFERRED};
use protocol::lines::{header as fields, Header};
use protocol::reply::Sink;
use protocol::{Fail, Reason};
use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

/// A smaller reply is copied, and only libzmq's limit on the number of messages bounds such replies.
const LARGE_REPLY_BYTES: usize = 8 << 10;
/// A slow or dead worker delays the other shards' replies by this much. Later replies are sent one by one.
pub const COLLECT_TIME: Duration = Duration::from_millis(20);
const COLLECT_BYTES_MAX: usize = 256 << 10;

/// A bundle's client, and the id of its first part.
type Key = (Client, u64);

struct Collection {
    id: u64,
    parts: usize,
    replies: Bundle,
    /// The last part, if it has to wait for the replies to all others.
    reads: Option<Request<'static>>,
}

#[derive(Default)]
pub struct Collections {
    open: BTreeMap<Key, Collection>,
    /// When each is sent at the latest, in order. It may have been sent already.
    due: VecDeque<(Instant, Key)>,
    /// Reads that have waited, and run at the end of this turn. No request can be sent while a line is being read.
    ready: Vec<Request<'static>>,
}

impl Collections {
    pub fn next_due(&mut self) -> Option<Instant> {
        if !self.ready.is_empty() {
            return Some(Instant::now());
        }
        while !self.open.contains_key(&self.due.front()?.1) {
            self.due.pop_front();
        }
        Some(self.due[0].0)
    }

    fn of_part(&mut self, route: &Route, id: u64) -> Option<(&Key, &mut Collection)> {
        if self.open.is_empty() || !route.hops.is_empty() {
            return None;
        }
        let found = self.open.range_mut(..=(route.client.clone(), id)).next_back();
        found.filter(|((client, first), found)| *client == route.client && id - first < found.parts as u64)
    }
}

impl<O: Outlet> Routing<O> {
    /// Removes deferred reads from `parts`.
    pub(super) fn begin_collection(&mut self, bundle: &Request, parts: &mut Vec<Request>) {
        let (key, count) = ((bundle.route.client.clone(), parts[0].id()), parts.len());
        let reads = parts.pop_if(|last| count > 1 && !last.may_write() && last.payload.first() == Some(&DEFERRED));
        let reads = reads.map(|mut reads| {
            reads.payload = Cow::Owned(reads.payload[1..].to_vec());
            reads.into_owned()
        });
        // A client may use an id twice.
        self.send_collection(key.clone());
        self.collections.due.push_back((Instant::now() + COLLECT_TIME, key.clone()));
        self.collections.open.insert(
            key,
            Collection {
                id: bundle.id(),
                parts: count,
                reads,
                replies: Bundle::default(),
            },
        );
    }

    pub(super) fn send_due_collections(&mut self, now: impl Fn() -> Instant) {
        while let Some(reads) = self.collections.ready.pop() {
            self.accept_one(reads);
        }
        while self.collections.next_due().is_some_and(|due| due <= now()) {
            let Some((_, key)) = self.collections.due.pop_front() else {
                break;
            };
            self.send_collection(key);
        }
    }

    fn send_collection(&mut self, key: Key) {
        let Some(Collection { id, replies, reads, .. }) = self.collections.open.remove(&key) else {
            return;
        };
        if replies.parts > 0 {
            self.counts.replies += 1;
            self.send(&Route::direct(key.0), &replies.header(id), Cow::Owned(replies.payload));
        }
        if let Some(reads) = reads {
            // After UNAVAILABLE, the client would repeat them before it has the other replies.
            let fail = Fail::err("the replies to the bundle's other parts are late or large; not executed");
            self.refuse(reads.route, &reads.header, fail);
        }
    }

    /// False if the reply needs a message of its own. It then follows those that were collected.
    fn collect(&mut self, route: &Route, header: &Header, payload: &[u8]) -> bool {
        let Some((key, collection)) = self.collections.of_part(route, fields::request_id(header)) else {
            return false;
        };
        let fits = collection.replies.payload.len() + payload.len() <= COLLECT_BYTES_MAX;
        if fits {
            collection.replies.push(header, payload);
        }
        if !fits || collection.replies.parts == collection.parts {
            let key = key.clone();
            self.send_collection(key);
        } else if collection.replies.parts + 1 == collection.parts {
            let reads = collection.reads.take();
            self.collections.ready.extend(reads);
        }
        fits
    }

    /// `request`: its header, for the slot and the id.
    pub(super) fn refuse(&mut self, route: Route, request: &Header, fail: Fail) {
        self.refuse_with(route, request, fail.code, &fail.message, fail.reason);
    }

    pub fn refuse_with(&mut self, route: Route, request: &Header, code: &str, text: &str, reason: Option<Reason>) {
        self.counts.refused += 1;
        // After UNAVAILABLE, the client would retry on this connection. No thread reads it any more, so the write would be in doubt.
        // A control call may be the handshake, which clients do not repeat after NOSESSION.
        let is_last = self.phase == Phase::Closed && code == "UNAVAILABLE";
        let ends_session = is_last && is_token(&route.client) && request[1] & fields::CONTROL == 0;
        let code = if ends_session { "NOSESSION" } else { code };
        let (mut header, mut payload) = (*request, Vec::new());
        header[..2].copy_from_slice(&[fields::VERSION, fields::ERROR]);
        header[4..8].copy_from_slice(&self.view.epoch.to_le_bytes());
        header[16..].fill(0);
        payload.error_with(code, text, reason);
        let route = route.with_envelope(&[]);
        self.sessions.note_reply(&route, &header, &payload);
        if !self.collect(&route, &header, &payload) {
            self.send(&route, &header, Cow::Owned(payload));
        }
    }

    pub fn answer(&mut self, route: &Route, header: &Header, payload: Cow<[u8]>) {
        self.sessions.note_reply(route, header, &payload);
        if !self.collect(route, header, &payload) {
            self.counts.replies += 1;
            self.send(route, header, payload);
        }
    }

    fn send(&mut self, route: &Route, header: &Header, payload: Cow<[u8]>) {
        // An open session gets every reply. Its client learns of the loss from its next request or ping.
        if !self.try_send(route, header, payload) {
            self.sessions.close(&route.client, None);
        }
    }

    fn try_send(&mut self, route: &Route, header: &Header, payload: Cow<[u8]>) -> bool {
        if payload.len() < LARGE_REPLY_BYTES {
            return self.outlet.send(route, header, Payload::Small(&payload));
        }
        let ([resume_below, bytes_max], state) = (self.shared.limits.unread_bytes, self.clients.state(&route.client));
        if state.unread_bytes() >= bytes_max {
            return false;
        }
        let queued = state.queue(payload.into_owned(), resume_below, &self.alarm);
        self.outlet.send(route, header, Payload::Large(queued))
    }
}
