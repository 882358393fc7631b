//! The router's threads: requests from ZeroMQ ROUTER sockets to shared memory or to the workers (docs/internals/router.md).
//!
//! Each thread has its own sockets and its own line to each worker. It never takes the GIL. What needs Python becomes an
//! `Event`, and only that client waits for the answer.

mod checks;
mod clients;
mod lanes;
mod message;
mod routing;
mod sessions;
mod sockets;
#[cfg(test)]
mod tests;
mod thread;

pub use checks::{plan_refusal, Plan};
pub(crate) use message::{Outlet, FRAMES_MAX};
pub use message::{Payload, Request, Route};
pub use routing::Counts;
pub use sessions::{is_token, Outcome, SessionLimits};
pub use sockets::{Keys, Listeners};
pub use thread::{Loop, Thread};

use crate::sharing::EventQueue;
use reads::shards::Shards;
use shm::memory::Pages;
use std::sync::atomic::AtomicUsize;
use std::sync::Arc;
use std::time::Duration;

/// The instance as Python last saw it.
#[derive(Clone, Default)]
pub struct View {
    /// Words of shared memory, with the values that they have while nothing has changed.
    pub guards: Vec<(Arc<Pages>, u64, u64)>,
    /// None while the regions cannot be mapped: the workers then answer all reads.
    pub reader: Option<Shards>,
    pub shard_of: Arc<[u16]>,
    /// `SlotTable.code`, for plan tags.
    pub table_code: u16,
    pub epoch: u32,
    /// Python forwards the writes to a primary.
    pub forwards: bool,
    /// Of a primary, whose replies to forwarded writes have the newest stamp of each.
    pub logs: Vec<Arc<Pages>>,
    pub cluster: Option<Cluster>,
}

#[derive(Clone, Default)]
pub struct Cluster {
    /// It has the primary lease, and the serial number of the served slots.
    pub region: Option<Arc<Pages>>,
    /// Of the replica set.
    pub epoch: u64,
    /// What a forwarded write must name. None unless this node is the primary.
    pub term: Option<Vec<u8>>,
    pub is_replica: bool,
}

/// `limits.py` and the options explain them.
#[derive(Clone, Copy)]
pub struct Limits {
    pub outstanding_per_client: usize,
    pub outstanding_per_shard: usize,
    pub waiters: usize,
    pub unavailable_wait: Duration,
    /// For each thread.
    pub backlog_bytes: usize,
    pub deferred_requests: usize,
    pub deferred_bytes: usize,
    /// With more bytes of unread replies, a client's requests are deferred; and its replies are dropped.
    pub unread_bytes: [usize; 2],
    pub sessions: SessionLimits,
}

pub enum Event {
    /// Python is to answer this request or to let it pass, and then to `resume` its client.
    Asked(Request<'static>),
    /// Python is to forward this write to the primary, and then to `finish` it.
    Write(Request<'static>),
    /// Thread and shard of a line that has ended.
    Lost(usize, usize),
    /// The regions of `View::reader` were replaced.
    Retired,
    /// Requests wait for a new `View`.
    Stale,
}

/// What the threads share.
pub struct Shared {
    pub events: EventQueue<Event>,
    limits: Limits,
    /// The requests that each shard's worker has or will get. The last place is the primary's.
    loads: Vec<AtomicUsize>,
    /// Requests with WAIT. They have a limit of their own, or they would keep out the FILL that they wait for.
    waiters: AtomicUsize,
}

impl Shared {
    pub fn new(shards: usize, limits: Limits) -> std::io::Result<Shared> {
        Ok(Shared {
            events: EventQueue::new()?,
            limits,
            loads: (0..=shards).map(|_| AtomicUsize::new(0)).collect(),
            waiters: AtomicUsize::new(0),
        })
    }

    pub fn shards(&self) -> usize {
        self.loads.len() - 1
    }
}
