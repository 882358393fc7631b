//! One thread's line to one worker, the requests that are on it, and those that wait for a worker.

use super::message::{Client, Request, Route};
use super::sessions::is_token;
use protocol::lines::{header as fields, Line};
use shm::name_sets::IdHasher;
use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::BuildHasherDefault;
use std::time::Instant;

/// A request that the worker has, or may have.
pub struct Sent {
    pub route: Route,
    pub id: u64,
    pub is_waiter: bool,
    /// See `checks::withdrawal`.
    pub withdrawal: Option<Box<Request<'static>>>,
    /// The line's position behind it.
    pub end: u64,
}

pub struct Waiting {
    pub request: Request<'static>,
    pub is_waiter: bool,
    pub refused_at: Instant,
}

#[derive(Default)]
pub struct Lane {
    pub line: Option<Line>,
    /// Its worker still answers what it was sent, and takes nothing new.
    pub is_draining: bool,
    pub has_ended: bool,
    /// It is in `Routing::active`.
    pub is_active: bool,
    /// By the router's own number.
    pub sent: HashMap<u64, Sent, BuildHasherDefault<IdHasher>>,
    /// The number of the newest request with a client's id. Only that one counts as outstanding. Sessions repeat no id.
    pub newest: HashMap<(Client, u64), u64>,
    pub backlog: VecDeque<Waiting>,
    pub backlog_bytes: usize,
    /// The routes and ids in the backlog.
    waiting: HashSet<(Route, u64)>,
    number: u64,
}

impl Lane {
    pub fn is_up(&self) -> bool {
        self.line.is_some() && !self.is_draining
    }

    /// Whether the worker or the backlog has this very write. A copy could take effect long after the reply to the first.
    pub fn has(&self, request: &Request) -> bool {
        // A program that does not number its requests repeats none.
        if !request.may_write() || request.id() == 0 {
            return false;
        }
        let number = self.newest.get(&(request.route.client.clone(), request.id()));
        number.is_some_and(|number| self.sent[number].route == request.route)
            || !self.waiting.is_empty() && self.waiting.contains(&(request.route.clone(), request.id()))
    }

    /// Returns the request's number and the position behind it, or None if it was not sent.
    pub fn send(&mut self, request: &Request, bytes_max: usize) -> Option<(u64, u64)> {
        let line = self
            .line
            .as_mut()
            .filter(|line| line.sent().saturating_sub(line.taken()) <= bytes_max as u64)?;
        self.number += 1;
        // While a write waits for room, the worker holds back only the requests with the same sender bits.
        let number = self.number | xxhash_rust::xxh3::xxh3_64(&request.route.client) & fields::SENDER_BITS;
        self.has_ended |= line
            .send(&fields::renumbered(request.header, number), &request.payload)
            .is_err();
        (!self.has_ended).then(|| (number, line.sent()))
    }

    /// Take a request off the line. The flag tells whether it counted as outstanding.
    pub fn remove(&mut self, number: u64) -> Option<(Sent, bool)> {
        let sent = self.sent.remove(&number)?;
        if is_token(&sent.route.client) {
            return Some((sent, true));
        }
        let key = (sent.route.client.clone(), sent.id);
        let is_newest = self.newest.get(&key) == Some(&number) && self.newest.remove(&key).is_some();
        Some((sent, is_newest))
    }

    pub fn push_backlog(&mut self, waiting: Waiting) {
        self.backlog_bytes += waiting.request.payload.len();
        self.waiting.insert((waiting.request.route.clone(), waiting.request.id()));
        self.backlog.push_back(waiting);
    }

    pub fn pop_backlog(&mut self) -> Option<Waiting> {
        self.backlog.pop_front().inspect(|waiting| self.note_left(&waiting.request))
    }

    /// Take some requests out of the backlog.
    pub fn withdraw(&mut self, is_meant: impl Fn(&Request) -> bool) -> VecDeque<Waiting> {
        let own: VecDeque<Waiting>;
        (own, self.backlog) = self.backlog.drain(..).partition(|waiting| is_meant(&waiting.request));
        own.iter().for_each(|waiting| self.note_left(&waiting.request));
        own
    }

    fn note_left(&mut self, request: &Request) {
        self.backlog_bytes -= request.payload.len();
        self.waiting.remove(&(request.route.clone(), request.id()));
    }
}
