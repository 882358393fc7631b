//! One I/O thread: an epoll loop over its connections, its channels to the shards, and the hub.
//!
//! Its state is behind one lock, which the thread holds except while it sleeps. Python changes it between two turns.

use super::connection::{Closing, Connection};
use super::pubsub::hear_hub;
use super::shards::{Frame, Lane, Shard, BACKLOG_TIME, GATHER_TIME};
use super::tracking::Notice;
use super::waves::{Failure, Known};
use super::{lock, Context, Event, Map, Shared, Topology};
use crate::hub::feed::Feed;
use protocol::lines::{header as fields, Line};
use protocol::results::{Malformed, Results};
use protocol::sockets::{self, Epoll, Events, ENDED, READABLE, WRITABLE};
use shm::layout::line::LARGE_RING_BYTES;
use std::io;
use std::os::fd::OwnedFd;
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::path::PathBuf;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Read from a socket at a time.
const READ_BYTES: usize = 64 << 10;
/// A frame waits up to this many turns while each brings more commands for it.
const GATHER_TURNS: u32 = 4;
/// While something is awaited, the thread reviews it this often.
const TICK: Duration = Duration::from_millis(50);
const SWEEP: Duration = Duration::from_secs(1);
/// Two frames fit into the channel, so the worker executes one while the next is written.
const FRAME_BYTES: usize = LARGE_RING_BYTES as usize / 2;
/// A connection's id has the gateway's number above this bit.
const ID_BITS: u32 = 48;

// The thread's own tokens in its epoll. Connections have their ids there, which are smaller.
const ALARM: u64 = u64::MAX;
const DOORBELL: u64 = u64::MAX - 1;
const HUB: u64 = u64::MAX - 2;
const SHARDS_FROM: u64 = u64::MAX - (1 << 17);

pub struct Io {
    pub cx: Context,
    pub connections: Map<Box<Connection>>,
    pub number: usize,
    id_base: u64,
    epoll: Arc<Epoll>,
    /// Workers ring it when their logs grow, and the relay when replicas acknowledge.
    doorbell: OwnedFd,
    /// Turns that the frames have waited, and their commands then.
    gathered: (u32, usize),
    lines_opened: u64,
    /// The hub has sent something that is not handed on yet.
    hears_hub: bool,
    ticked: Instant,
    swept: Instant,
    pub is_stopping: bool,
}

pub struct Thread {
    io: Mutex<Io>,
    /// Callers that wait for the lock. The thread lets them go first.
    wanted: AtomicUsize,
}

impl Thread {
    /// `name`: of its log tailers, whose `doorbell` the workers ring.
    pub fn start(shared: Arc<Shared>, number: usize, name: String, doorbell: OwnedFd, hub: PathBuf) -> io::Result<Arc<Thread>> {
        let (epoll, now) = (Arc::new(Epoll::new()?), Instant::now());
        epoll.add(&shared.mailboxes[number].0, ALARM)?;
        epoll.add(&doorbell, DOORBELL)?;
        let mut cx = Context {
            shared,
            topology: None,
            options: Default::default(),
            shards: Vec::new(),
            changes: Default::default(),
            waits: Default::default(),
            feed: Feed::new(hub),
            hub_fd: None,
            subscribers: Map::default(),
            unsubscribed: Vec::new(),
            scripts: Default::default(),
            counts: Default::default(),
            due: Vec::new(),
            deferred: Default::default(),
            now,
            room: vec![0; READ_BYTES].into(),
            scratch: Vec::new(),
        };
        cx.changes.name = name;
        let io = Io {
            cx,
            connections: Map::default(),
            number,
            id_base: 0,
            epoll: epoll.clone(),
            doorbell,
            gathered: (0, 0),
            lines_opened: 0,
            hears_hub: false,
            ticked: now,
            swept: now,
            is_stopping: false,
        };
        let thread = Arc::new(Thread {
            io: Mutex::new(io),
            wanted: AtomicUsize::new(0),
        });
        let own = thread.clone();
        std::thread::Builder::new()
            .name(format!("port {number}"))
            .stack_size(16 << 20)
            .spawn(move || {
                // The supervisor restarts a gateway that has ended, but would not notice a dead thread.
                catch_unwind(AssertUnwindSafe(|| own.run(&epoll))).unwrap_or_else(|_| std::process::abort());
            })?;
        Ok(thread)
    }

    fn run(&self, epoll: &Epoll) {
        let mut events = Events::default();
        loop {
            while self.wanted.load(Relaxed) > 0 {
                std::thread::yield_now();
            }
            let mut io = lock(&self.io);
            if io.is_stopping {
                return io.connections.clear();
            }
            let wait = io.turn(&events);
            drop(io);
            epoll.wait(&mut events, wait);
        }
    }

    /// Work on the state between two turns. `wakes`: the thread has a turn afterwards.
    pub fn with<T>(&self, wakes: bool, work: impl FnOnce(&mut Io) -> T) -> T {
        self.wanted.fetch_add(1, Relaxed);
        let mut io = lock(&self.io);
        self.wanted.fetch_sub(1, Relaxed);
        let result = work(&mut io);
        let (shared, number) = (io.cx.shared.clone(), io.number);
        drop(io);
        if wakes {
            shared.mailboxes[number].0.ring();
        }
        result
    }
}

impl Io {
    pub fn add(&mut self, connection: Connection) -> io::Result<()> {
        self.epoll.add(&connection.stream.socket, connection.id)?;
        self.id_base = connection.id >> ID_BITS << ID_BITS;
        self.cx.due.push(connection.id);
        self.connections.insert(connection.id, Box::new(connection));
        Ok(())
    }

    /// Change a connection, which then goes on.
    pub fn change<T>(&mut self, id: u64, work: impl FnOnce(&mut Connection, &mut Context) -> T) -> Option<T> {
        let connection = self.connections.get_mut(&id)?;
        self.cx.due.push(id);
        Some(work(connection, &mut self.cx))
    }

    pub fn set_topology(&mut self, topology: Arc<Topology>) {
        let shards = topology.slots.shards();
        (shards..self.cx.shards.len()).for_each(|shard| self.drop_shard(shard));
        self.cx.shards.resize_with(shards, || None);
        self.cx.topology = Some(topology);
    }

    /// The shards that need a channel. One whose worker is not `serving` gets no further frames.
    pub fn missing_lines(&mut self, serving: &[bool]) -> Vec<usize> {
        let shards = self.cx.shards.iter_mut().zip(serving).enumerate();
        let missing = shards.filter_map(|(number, (shard, &is_serving))| {
            shard
                .iter_mut()
                .for_each(|shard| shard.is_retired = !is_serving || !shard.line.takes_units());
            (is_serving && shard.is_none()).then_some(number)
        });
        missing.collect()
    }

    pub fn add_line(&mut self, shard: usize, line: Line, epoch: u32) -> io::Result<()> {
        let shards = self.cx.shards.len();
        let (Some(topology), Some(place @ None)) = (&self.cx.topology, self.cx.shards.get_mut(shard)) else {
            return Ok(());
        };
        self.epoll.add(line.bell(), SHARDS_FROM + shard as u64)?;
        self.lines_opened += 1;
        // A connection has one frame in flight at a shard.
        let first_number =
            1 << 62 | protocol::lines::header::UNORDERED | (self.number as u64) << 56 | (self.lines_opened & 0xffff) << 40;
        let bytes_max = FRAME_BYTES.min(topology.message_bytes / 2);
        *place = Some(Shard::new(
            line,
            topology.slots.slot_in(shard as u16),
            epoch,
            first_number,
            bytes_max,
            shards,
        ));
        Ok(())
    }

    /// Do what there is to do, and return how long to sleep.
    fn turn(&mut self, events: &Events) -> Option<Duration> {
        self.cx.now = Instant::now();
        self.hears_hub |= self.cx.feed.has_events();
        for (token, heard) in events.iter() {
            match token {
                ALARM => self.take_mail(),
                DOORBELL => while let Ok(Some(1..)) = sockets::receive(&self.doorbell, &mut [0]) {},
                HUB => self.hears_hub = true,
                SHARDS_FROM.. => {
                    if let Some(Some(shard)) = self.cx.shards.get_mut((token - SHARDS_FROM) as usize) {
                        shard.has_ended |= shard.line.rang() || heard & ENDED != 0;
                    }
                }
                id => {
                    let Some(connection) = self.connections.get_mut(&id) else {
                        continue;
                    };
                    connection.stream.has_hung_up |= heard & ENDED != 0;
                    connection.stream.is_readable |= heard & (READABLE | ENDED) != 0;
                    connection.stream.is_full &= heard & (WRITABLE | ENDED) == 0;
                    self.cx.due.push(id);
                }
            }
        }
        (0..self.cx.shards.len()).for_each(|shard| self.take_replies(shard));
        if self.cx.now - self.ticked >= TICK {
            self.tick();
        }
        if self.cx.changes.is_open() {
            // Clients that track a key hear of a write before its author does.
            self.cx.changes.drain();
            self.deliver_notices();
        }
        if self.hears_hub
            && self
                .cx
                .topology
                .as_ref()
                .is_some_and(|topology| !topology.memory.has_same_users())
        {
            // Python closes the subscribers that have lost a channel before they get another message.
            self.cx.shared.tell(Event::Stale);
        } else if std::mem::take(&mut self.hears_hub) {
            hear_hub(&mut self.cx, &mut self.connections, self.id_base, false);
        }
        while !self.cx.deferred.is_empty() && !self.cx.has_backlog() {
            let id = self.cx.deferred.pop_front().expect("there is one");
            self.connections
                .get_mut(&id)
                .into_iter()
                .for_each(|connection| connection.is_deferred = false);
            self.advance(id);
        }
        self.cx.review_waits(&mut self.connections);
        let due = std::mem::take(&mut self.cx.due);
        due.iter().for_each(|&id| self.advance(id));
        if self.cx.due.is_empty() {
            self.cx.due = due;
            self.cx.due.clear();
        }
        self.deliver_notices();
        // For the waits that have just begun.
        self.cx.review_waits(&mut self.connections);
        let wait = self.send();
        match self.cx.waits.is_empty() {
            true => wait,
            false => Some(wait.unwrap_or(TICK).min(TICK).min(self.cx.waits.sleep_max())),
        }
    }

    fn send(&mut self) -> Option<Duration> {
        let cx = &mut self.cx;
        if let Some(fd) = cx.feed.fd() {
            if cx.hub_fd.replace(fd) != Some(fd) {
                let _ = self.epoll.add(&fd, HUB);
            }
        }
        cx.feed.flush();
        let waiting = cx.shards.iter().flatten().map(Shard::gathered).sum();
        // A single client gains nothing by waiting.
        if waiting > self.gathered.1 && self.gathered.0 < GATHER_TURNS && self.connections.len() > 1 {
            self.gathered = (self.gathered.0 + 1, waiting);
            return Some(Duration::ZERO);
        }
        self.gathered = (0, 0);
        cx.shards.iter_mut().flatten().for_each(Shard::send_gathered);
        let is_busy = |shard: &mut Shard| shard.has_ended || !shard.is_idle() && !shard.line.may_sleep();
        if !cx.due.is_empty()
            || !cx.deferred.is_empty() && !cx.has_backlog()
            || cx.feed.has_events() && !self.hears_hub
            || cx.shards.iter_mut().flatten().any(is_busy)
            || !cx.changes.may_sleep()
        {
            return Some(Duration::ZERO);
        }
        let awaits_hub = cx.feed.is_waiting() || cx.hub_fd.is_none() && cx.feed.has_subscriptions();
        match () {
            _ if cx.feed.wants_write() || self.hears_hub => Some(Duration::from_millis(1)),
            _ if cx.shards.iter().flatten().any(Shard::has_unsent) => Some(GATHER_TIME),
            _ if !cx.deferred.is_empty() => Some(BACKLOG_TIME),
            _ if awaits_hub || cx.changes.is_open() || !cx.shards.iter().flatten().all(Shard::is_idle) => Some(TICK),
            _ => (!self.connections.is_empty()).then_some(SWEEP),
        }
    }

    fn advance(&mut self, id: u64) {
        let Some(connection) = self.connections.get_mut(&id) else {
            return;
        };
        connection.is_due = false;
        if connection.closing != Closing::Now && catch_unwind(AssertUnwindSafe(|| connection.advance(&mut self.cx))).is_err() {
            (connection.closing, connection.complaint) = (Closing::Now, "internal error");
        }
        self.look_after(id);
    }

    /// Close the connection if it is over, or have epoll tell when its socket has room.
    fn look_after(&mut self, id: u64) {
        let Some(connection) = self.connections.get_mut(&id) else {
            return;
        };
        if connection.closing == Closing::Now {
            connection.unpark(&mut self.cx, super::Verdict::Nil);
            connection.reset(&mut self.cx);
            self.epoll.remove(&connection.stream.socket);
            self.cx.shared.tell(Event::Closed(id, connection.complaint));
            self.connections.remove(&id);
        } else if connection.stream.is_full && !std::mem::replace(&mut connection.awaits_room, true) {
            self.epoll.add_writes(&connection.stream.socket, id);
        }
    }

    fn take_mail(&mut self) {
        let (alarm, mail) = &self.cx.shared.mailboxes[self.number];
        alarm.silence();
        self.cx.changes.notices.append(&mut lock(mail));
    }

    fn deliver_notices(&mut self) {
        while !self.cx.changes.notices.is_empty() {
            let mut told = Vec::new();
            for (id, notice) in std::mem::take(&mut self.cx.changes.notices) {
                let thread = self.cx.shared.thread_of(id);
                match (self.connections.get_mut(&id), notice) {
                    (Some(connection), notice) => {
                        connection.notify(&mut self.cx, notice);
                        told.push(id);
                    }
                    (None, notice) if thread != self.number => {
                        let (alarm, mail) = &self.cx.shared.mailboxes[thread];
                        lock(mail).push((id, notice));
                        alarm.ring();
                    }
                    (None, Notice::Redirected(from, _)) => self.cx.changes.notices.push((from, Notice::Broken)),
                    _ => {}
                }
            }
            for id in told {
                self.connections
                    .get_mut(&id)
                    .into_iter()
                    .for_each(|connection| connection.flush(&mut self.cx, false));
                self.look_after(id);
            }
        }
    }

    fn tick(&mut self) {
        let cx = &mut self.cx;
        self.ticked = cx.now;
        let sweeps = cx.now - self.swept >= SWEEP;
        if cx
            .shards
            .iter()
            .flatten()
            .any(|shard| shard.sent.first().is_some_and(|frame| cx.now - frame.since >= TICK))
        {
            cx.shared.tell(Event::Late);
        }
        let has_parked = cx.shards.iter().flatten().any(|shard| !shard.parked.is_empty());
        if (has_parked || !cx.waits.is_empty() || cx.changes.is_open()) && !cx.is_current() {
            cx.shared.tell(Event::Stale);
        }
        if cx.changes.is_open() {
            cx.changes.review(sweeps);
        }
        if cx.feed.has_subscriptions() {
            cx.feed.connect();
        }
        if cx.feed.is_waiting() {
            hear_hub(cx, &mut self.connections, self.id_base, true);
        }
        if sweeps || cx.changes.clients > 0 {
            for connection in self.connections.values_mut() {
                if sweeps {
                    connection.sweep(cx);
                }
                if connection.closing == Closing::Now || connection.tell_blocked(cx) {
                    cx.due.push(connection.id);
                }
            }
        }
        if sweeps {
            self.swept = cx.now;
        }
    }

    /// Hand on what a shard has answered.
    fn take_replies(&mut self, number: usize) {
        let place = &mut self.cx.shards[number];
        let Some(mut shard) = place.take_if(|shard| shard.has_ended || !shard.is_idle()) else {
            return;
        };
        // What a worker said before its end still counts.
        shard.has_ended |= shard.line.push().is_err();
        while let Ok(Some(place)) = shard.line.next_frame().inspect_err(|_| shard.has_ended = true) {
            let request = *shard.line.frame(place.clone()).0[8..].first_chunk().expect("eight bytes");
            let Some(frame) = shard.answered(u64::from_le_bytes(request)) else {
                continue;
            };
            // The worker has something to do while these replies go out.
            shard.send_gathered();
            let (header, payload) = shard.line.frame(place);
            for item in frame.items.iter().filter(|_| header[1] & fields::SCRIPTS != 0) {
                if let Some(connection) = self.connections.get(&item.connection) {
                    self.cx.learn(&connection.queue.units[item.unit as usize], Known::Confined);
                }
            }
            if header[1] & fields::ERROR != 0 {
                self.lose(&frame, Failure::Refused(payload.to_vec()));
            } else if self.deliver(&frame, Results(payload)).is_err() {
                for item in &frame.items {
                    self.change(item.connection, |connection, _| connection.closing = Closing::Now);
                }
            }
        }
        let has_ended = shard.has_ended;
        self.cx.shards[number] = Some(shard);
        if has_ended {
            self.drop_shard(number);
            self.cx.shared.tell(Event::Stale);
        }
    }

    fn deliver(&mut self, frame: &Frame, mut results: Results) -> Result<(), Malformed> {
        let (took, cx) = (self.cx.now.saturating_duration_since(frame.since), &mut self.cx);
        if results.array()? != frame.commands {
            return Err(Malformed);
        }
        if frame.lane != Lane::Parked {
            cx.counts.frames += 1;
            cx.counts.frame_commands += frame.commands as u64;
            cx.counts.waited += took;
            if cx.options.slow.is_some_and(|slow| took >= slow) {
                let senders = frame.items.iter().map(|item| (item.commands, item.connection));
                cx.shared.tell(Event::Slow(took, cx.now, frame.number, senders.collect()));
            }
        }
        for items in frame.items.chunk_by(|one, other| one.connection == other.connection) {
            let mut connection = self.connections.get_mut(&items[0].connection);
            for item in items {
                let own = results;
                results.skip(item.commands as usize)?;
                if let Some(connection) = &mut connection {
                    connection.take_answer(cx, item.unit as usize, own, took)?;
                }
            }
        }
        Ok(())
    }

    fn lose(&mut self, frame: &Frame, failure: Failure) {
        for item in &frame.items {
            if let Some(connection) = self.connections.get_mut(&item.connection) {
                connection.lose(&mut self.cx, item.unit as usize, failure.clone());
            }
        }
    }

    fn drop_shard(&mut self, number: usize) {
        let Some(shard) = self.cx.shards[number].take() else { return };
        self.epoll.remove(shard.line.bell());
        for (frame, may_have_run) in shard.into_frames() {
            self.lose(&frame, if may_have_run { Failure::Lost } else { Failure::NotExecuted });
        }
    }
}
