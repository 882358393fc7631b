//! The Redis port: I/O threads that serve every connection from its first byte to its last (docs/internals/gateway.md).
//!
//! Each command is parsed, checked, given its database prefix, and answered from shared memory or sent to a shard.
//! The threads never take the GIL. What needs Python becomes an `Event`, and only that connection waits for the answer.

mod accepting;
mod batches;
mod commands;
mod connection;
mod flow_control;
mod huge;
mod lookahead;
mod lost_slots;
mod permits;
mod pubsub;
mod reading;
mod redirects;
mod replicas;
mod results;
pub mod rows;
mod shards;
mod stream;
mod thread;
pub mod tls;
mod tracking;
mod transactions;
mod units;
pub mod uring;
mod waves;

pub use self::permits::Permits;
pub use accepting::{Accepted, Arrival, PortKind, Welcome};
pub use connection::{census::totals, Closing, Complaint, Connection, Replies, Verdict};
pub use redirects::Redirects;
pub use thread::{Io, Thread};
pub use tracking::Tracking;
pub use waves::{Failure, Handed, Outcome};

use crate::hub::feed::Feed;
use crate::sharing::{lock, EventQueue};
use connection::census;
use protocol::calls::Calls;
use protocol::plan::SlotMap;
use protocol::sockets::Alarm;
use reads::instance::Instance;
use shm::name_sets::IdHasher;
use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

type Map<T> = HashMap<u64, T, BuildHasherDefault<IdHasher>>;
pub type Request = Vec<Vec<u8>>;

/// A connection's id has the gateway's number above this bit.
const ID_BITS: u32 = 48;

/// The instance as Python last saw it.
#[derive(Clone)]
pub struct Topology {
    pub memory: Instance,
    pub slots: SlotMap,
    /// Writes go to the workers of this host. Otherwise Python forwards them.
    pub is_direct: bool,
    /// A replica in a cluster refuses writes when MULTI queues them.
    pub is_read_only: bool,
    /// The largest frame that a worker takes.
    pub message_bytes: usize,
}

/// Above `hard_bytes` of unsent replies a client is closed at once, above `soft_bytes` after `seconds`. 0: no limit.
pub type OutputLimit = (usize, usize, u64);

#[derive(Clone, Default)]
pub struct Options {
    /// Python checks each command first: during MONITOR, CLIENT PAUSE, a busy script or a failover.
    pub checks_all: bool,
    pub has_monitors: bool,
    pub is_in_cluster: bool,
    /// With `--resp-cluster`. It changes together with `checks_all`.
    pub redirects: Option<Arc<Redirects>>,
    /// For ordinary clients, and for subscribers and monitors.
    pub output: [OutputLimit; 2],
    pub input_bytes_max: usize,
    /// Zero: idle clients stay.
    pub idle_timeout: Duration,
    /// Python hears of frames that take this long.
    pub slow: Option<Duration>,
    pub tracked_keys_max: usize,
    pub welcome: Welcome,
}

/// What Python is to do for a connection, which waits meanwhile.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Question {
    /// Run the command's handler, and `reply`.
    Call,
    /// Decide whether the command may run: `proceed` or `refuse`.
    Check,
    /// Wait for the hub, with the same answers.
    Hub,
    /// Wait until the command's slot is served or has moved, with the same answers.
    Slot,
}

pub enum Event {
    /// Python is to catch up with users and role, and then `admit` it.
    Accepted(Accepted),
    /// Why a client could not be accepted or admitted.
    Unaccepted(String),
    Asked {
        id: u64,
        question: Question,
        database: u8,
        args: Request,
        /// In a transaction: its commands if this is EXEC, otherwise none.
        queued: Option<Vec<Request>>,
        /// The command is part of an EXEC.
        is_in_exec: bool,
        /// With `--resp-cluster`.
        slot: Option<u16>,
    },
    /// Python is to execute these units, and `finish` them.
    Units(u64, Vec<Handed>),
    /// A script has called a command while a client monitors.
    Called(u8, Request),
    /// The client sends nothing more, but is still owed replies.
    HungUp(u64),
    /// A connection has ended. With a complaint comes the client's address, if Python does not know it.
    Closed(u64, Option<Complaint>, Option<SocketAddr>),
    /// The topology has changed, or a worker is gone.
    Stale,
    /// A frame has been waiting for a while, perhaps for a script.
    Late,
    /// Duration, end and number of a slow frame, and how many of its commands came from which connection. One that Python
    /// does not know may end before it looks, so it has its address.
    Slow(Duration, Instant, u64, Vec<(u32, u64, Option<SocketAddr>)>),
}

/// What a thread has done since Python last took the counts.
#[derive(Default)]
pub struct Counts {
    pub connections: u64,
    /// Connections that were refused at the limit.
    pub rejected: u64,
    pub commands: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
    pub frames: u64,
    pub frame_commands: u64,
    pub waited: Duration,
    pub errors: results::Errors,
    /// By row: the commands that the port answered itself, and how many it rejected.
    pub calls: Map<(Calls, u64)>,
}

/// What other threads have for one thread.
struct Mailbox {
    alarm: Alarm,
    notices: Mutex<Vec<(u64, tracking::Notice)>>,
    accepted: Mutex<Vec<Accepted>>,
}

/// What the threads of a process share.
pub struct Shared {
    pub events: EventQueue<Event>,
    /// By thread.
    mailboxes: Vec<Mailbox>,
    /// The gateway's number, as it is in the ids of its connections.
    id_base: u64,
    next_id: AtomicU64,
    clients: AtomicUsize,
    watched_keys: census::KeyCounts,
    awaited_keys: census::KeyCounts,
    /// The last interval in which some thread has reported `Event::Late`.
    late_in: AtomicU64,
    /// None if their region could not be made.
    pub permits: Option<Permits>,
}

impl Shared {
    pub fn new(gateway: u64, threads: usize, permits: Option<Permits>) -> std::io::Result<Shared> {
        let mailboxes = (0..threads).map(|_| {
            Ok(Mailbox {
                alarm: Alarm::new()?,
                notices: Mutex::default(),
                accepted: Mutex::default(),
            })
        });
        Ok(Shared {
            id_base: gateway << ID_BITS,
            next_id: AtomicU64::new((gateway << ID_BITS) + 1),
            clients: AtomicUsize::new(0),
            watched_keys: Default::default(),
            awaited_keys: Default::default(),
            late_in: AtomicU64::new(0),
            permits,
            events: EventQueue::new()?,
            mailboxes: mailboxes.collect::<std::io::Result<_>>()?,
        })
    }

    pub fn thread_of(&self, connection: u64) -> usize {
        connection as usize % self.mailboxes.len()
    }

    fn tell(&self, event: Event) {
        self.events.push(event);
    }
}

/// Everything of one thread but its connections.
pub struct Context {
    /// The gateway is about to stop, so no command begins, and no blocking one is sent.
    pub is_draining: bool,
    /// At the last tick, a tailer could make writes wait.
    has_paced_log: bool,
    /// The instance has `--ack`.
    pub has_ack: bool,
    shared: Arc<Shared>,
    topology: Option<Arc<Topology>>,
    pub options: Options,
    shards: shards::Shards,
    pub changes: tracking::Changes,
    pub waits: replicas::Waits,
    feed: Feed,
    /// The feed's socket, once epoll has it.
    hub_fd: Option<std::os::fd::RawFd>,
    /// Subscribers by their sockets, which are their numbers in the feed.
    subscribers: Map<u64>,
    /// Subscriptions to take back after the feed has reported its events.
    unsubscribed: Vec<(u32, u8, Vec<u8>)>,
    /// What workers have told of scripts, by their hashes.
    scripts: Map<waves::Known>,
    pub counts: Counts,
    census: census::Census,
    /// Connections that can go on.
    due: Vec<u64>,
    /// Connections whose next read waits for the end of a backlog.
    deferred: std::collections::VecDeque<u64>,
    /// When this turn of the loop began.
    now: Instant,
    room: Box<[u8]>,
    scratch: reads::local::Scratch,
    lookahead_parser: protocol::requests::Parser,
}

impl Context {
    fn is_current(&self) -> bool {
        self.topology.as_ref().is_some_and(|topology| topology.memory.is_current())
    }

    fn is_full(&self) -> bool {
        self.topology
            .as_ref()
            .is_some_and(|topology| topology.memory.reader.is_full())
    }

    #[inline]
    fn calls(&mut self, row: &rows::Row) -> &mut (Calls, u64) {
        self.counts.calls.entry(row.number as u64).or_default()
    }
}
