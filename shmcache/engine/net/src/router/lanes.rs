//! One thread's line to one worker, the requests that are on it, and those that wait for a worker.

use super::message::{Request, Route};
use protocol::lines::{header as fields, Line};
use shm::name_sets::IdHasher;
use std::collections::{HashMap, VecDeque};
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
    pub backlog: VecDeque<Waiting>,
    pub backlog_bytes: usize,
    number: u64,
}

impl Lane {
    pub fn is_up(&self) -> bool {
        self.line.is_some() && !self.is_draining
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

    pub fn push_backlog(&mut self, waiting: Waiting) {
        self.backlog_bytes += waiting.request.payload.len();
        self.backlog.push_back(waiting);
    }

    pub fn pop_backlog(&mut self) -> Option<Waiting> {
        self.backlog
            .pop_front()
            .inspect(|waiting| self.backlog_bytes -= waiting.request.payload.len())
    }

    /// Take some requests out of the backlog.
    pub fn withdraw(&mut self, is_meant: impl Fn(&Request) -> bool) -> VecDeque<Waiting> {
        let own: VecDeque<Waiting>;
        (own, self.backlog) = self.backlog.drain(..).partition(|waiting| is_meant(&waiting.request));
        self.backlog_bytes -= own.iter().map(|waiting| waiting.request.payload.len()).sum::<usize>();
        own
    }
}
