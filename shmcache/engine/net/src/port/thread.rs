//! One I/O thread: an epoll loop over its connections, its channels to the shards, and the hub.
//!
//! Its state is behind one lock, which the thread holds except while it sleeps. Python changes it between two turns.

use super::accepting::{Arrival, Listeners, PortKind};
use super::batches::Batches;
use super::connection::{Closing, Connection};
use super::pubsub::hear_hub;
use super::shards::{Frame, Lane, Shard, Shards, BACKLOG_TIME, GATHER_TIME};
use super::tracking::Notice;
use super::waves::{Failure, Known};
use super::{lock, Context, Event, Map, Shared, Topology};
use crate::hub::feed::Feed;
use crate::sharing::Turns;
use protocol::lines::{header as fields, Line};
use protocol::results::{Malformed, Results};
use protocol::sockets::{self, Epoll, Events, ENDED, READABLE, WRITABLE};
use shm::layout::line::LARGE_RING_BYTES;
use std::io;
use std::os::fd::OwnedFd;
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Under overload every frame is slow, and must not wake Python.
const SLOW_EVENTS_BATCH: usize = 256;

/// Read from a socket at a time.
pub(super) const READ_BYTES: usize = 64 << 10;
/// A frame waits up to this many turns while each brings more commands for it.
const GATHER_TURNS: u32 = 4;
/// While something is awaited, the thread reviews it this often.
const TICK: Duration = Duration::from_millis(50);
const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Two frames fit into the channel, so the worker executes one while the next is written.
const FRAME_BYTES: usize = LARGE_RING_BYTES as usize / 2;

// The thread's own tokens in its epoll. Connections have their ids there, which are smaller.
const ALARM: u64 = u64::MAX;
const DOORBELL: u64 = u64::MAX - 1;
const HUB: u64 = u64::MAX - 2;
const LISTENERS_FROM: u64 = u64::MAX - 64;
const SHARDS_FROM: u64 = u64::MAX - (1 << 17);

pub struct Io {
    pub cx: Context,
    pub connections: Map<Box<Connection>>,
    pub number: usize,
    pub(super) listeners: Listeners,
    pub(super) arrivals: Map<Arrival>,
    pub(super) epoll: Arc<Epoll>,
    pub(super) batches: Batches,
    /// Workers ring it when their logs grow, and the relay when replicas acknowledge.
    doorbell: OwnedFd,
    /// Turns that the frames have waited, and their commands then.
    gathered: (u32, usize),
    lines_opened: u64,
    /// The hub has sent something that is not handed on yet.
    hears_hub: bool,
    ticked: Instant,
    timeouts_checked: Instant,
    pub is_stopping: bool,
}

pub struct Thread {
    io: Turns<Io>,
}

impl Thread {
    /// `name`: of its log tailers, whose `doorbell` the workers ring.
    pub fn start(shared: Arc<Shared>, number: usize, name: String, doorbell: OwnedFd, hub: PathBuf) -> io::Result<Arc<Thread>> {
        let (epoll, now) = (Arc::new(Epoll::new()?), Instant::now());
        epoll.add(&shared.mailboxes[number].alarm, ALARM)?;
        epoll.add(&doorbell, DOORBELL)?;
        let mut cx = Context {
            is_draining: false,
            has_paced_log: false,
            has_ack: false,
            shared,
            topology: None,
            options: Default::default(),
            shards: Default::default(),
            changes: Default::default(),
            waits: Default::default(),
            feed: Feed::new(hub),
            hub_fd: None,
            subscribers: Map::default(),
            unsubscribed: Vec::new(),
            scripts: Default::default(),
            counts: Default::default(),
            census: Default::default(),
            due: Vec::new(),
            deferred: Default::default(),
            now,
            room: vec![0; READ_BYTES].into(),
            scratch: Default::default(),
            lookahead_parser: Default::default(),
        };
        cx.changes.name = name;
        let io = Io {
            cx,
            connections: Map::default(),
            number,
            listeners: Listeners::default(),
            arrivals: Map::default(),
            epoll: epoll.clone(),
            batches: Batches::default(),
            doorbell,
            gathered: (0, 0),
            lines_opened: 0,
            hears_hub: false,
            ticked: now,
            timeouts_checked: now,
            is_stopping: false,
        };
        let thread = Arc::new(Thread { io: Turns::new(io) });
        let own = thread.clone();
        crate::sharing::spawn(format!("port {number}"), move || own.run(&epoll))?;
        Ok(thread)
    }

    fn run(&self, epoll: &Epoll) {
        let mut events = Events::default();
        loop {
            let mut io = self.io.next_turn();
            if io.is_stopping {
                io.listeners.sockets.clear();
                return io.connections.clear();
            }
            let wait = io.turn(&events);
            drop(io);
            epoll.wait(&mut events, wait);
        }
    }

    /// Work on the state between two turns. `wakes`: the thread has a turn afterwards.
    pub fn with<T>(&self, wakes: bool, work: impl FnOnce(&mut Io) -> T) -> T {
        let mut io = self.io.between_turns();
        let result = work(&mut io);
        let (shared, number) = (io.cx.shared.clone(), io.number);
        drop(io);
        if wakes {
            shared.mailboxes[number].alarm.ring();
        }
        result
    }
}

impl Io {
    /// Accept the clients of a non-blocking socket.
    pub fn listen(&mut self, socket: OwnedFd, kind: PortKind) -> io::Result<()> {
        self.epoll
            .add(&socket, LISTENERS_FROM + self.listeners.sockets.len() as u64)?;
        self.listeners.sockets.push((socket, kind, true));
        Ok(())
    }

    /// Change a connection, which then goes on.
    pub fn change<T>(&mut self, id: u64, work: impl FnOnce(&mut Connection, &mut Context) -> T) -> Option<T> {
        let connection = self.connections.get_mut(&id)?;
        self.cx.due.push(id);
        let result = work(connection, &mut self.cx);
        connection.renew_permit(&self.cx);
        Some(result)
    }

    pub fn set_topology(&mut self, mut topology: Topology) {
        let shards = topology.slots.shards();
        (shards..self.cx.shards.count()).for_each(|shard| self.drop_shard(shard));
        self.cx.shards.resize(shards);
        let former = self.cx.topology.as_ref().map(|former| &former.memory.reader);
        topology.memory.reader = topology.memory.reader.for_thread(former);
        self.cx.topology = Some(Arc::new(topology));
    }

    /// The shards that need a channel. One whose worker is not `serving` gets no further frames.
    pub fn missing_lines(&mut self, serving: &[bool]) -> Vec<usize> {
        let missing = serving.iter().enumerate().filter_map(|(number, &is_serving)| {
            let shard = self.cx.shards.place(number)?;
            shard.iter_mut().for_each(|shard| shard.is_retired = !is_serving);
            (is_serving && shard.is_none()).then_some(number)
        });
        missing.collect()
    }

    pub fn add_line(&mut self, shard: usize, line: Line, epoch: u32) -> io::Result<()> {
        let shards = self.cx.shards.count();
        let (Some(topology), Some(place @ None)) = (&self.cx.topology, self.cx.shards.place(shard)) else {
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
        let id_base = self.cx.shared.id_base;
        for (token, heard) in events.iter() {
            match token {
                ALARM => self.take_mail(),
                DOORBELL => while let Ok(Some(1..)) = sockets::receive(&self.doorbell, &mut [0]) {},
                HUB => self.hears_hub = true,
                LISTENERS_FROM.. => self.listeners.sockets[(token - LISTENERS_FROM) as usize].2 = true,
                SHARDS_FROM.. => {
                    if let Some(shard) = self.cx.shards.get((token - SHARDS_FROM) as usize) {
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
        self.cx
            .shards
            .active_numbers()
            .into_iter()
            .for_each(|shard| self.take_replies(shard));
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
            hear_hub(&mut self.cx, &mut self.connections, id_base, false);
        }
        while !self.cx.deferred.is_empty() && !self.cx.has_backlog() {
            let id = self.cx.deferred.pop_front().expect("there is one");
            self.connections
                .get_mut(&id)
                .into_iter()
                .for_each(|connection| connection.is_deferred = false);
            self.advance(id, false);
        }
        self.cx.review_waits(&mut self.connections);
        let due = std::mem::take(&mut self.cx.due);
        self.advance_all(&due);
        if self.cx.due.is_empty() {
            self.cx.due = due;
            self.cx.due.clear();
        }
        // After the connections, so that those that have just ended no longer count.
        self.accept();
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
        if let Some(fd) = cx.feed.fd()
            && cx.hub_fd.replace(fd) != Some(fd)
        {
            let _ = self.epoll.add(&fd, HUB);
        }
        cx.feed.flush();
        let waiting = cx.shards.active().map(Shard::gathered).sum();
        // A single client gains nothing by waiting.
        if waiting > self.gathered.1 && self.gathered.0 < GATHER_TURNS && self.connections.len() > 1 {
            self.gathered = (self.gathered.0 + 1, waiting);
            return Some(Duration::ZERO);
        }
        self.gathered = (0, 0);
        cx.shards.visit(Shard::send_gathered);
        let is_busy = |shards: &mut Shards| {
            let mut is_busy = false;
            shards.visit(|shard| is_busy = is_busy || shard.has_ended || !shard.is_idle() && !shard.line.may_sleep());
            is_busy
        };
        if !cx.due.is_empty()
            || self.listeners.has_waiting() && !self.listeners.has_failed
            || !cx.deferred.is_empty() && !cx.has_backlog()
            || cx.feed.has_events() && !self.hears_hub
            || is_busy(&mut cx.shards)
            || !cx.changes.may_sleep()
        {
            return Some(Duration::ZERO);
        }
        let awaits_hub = cx.feed.is_waiting() || cx.hub_fd.is_none() && cx.feed.has_subscriptions();
        match () {
            _ if cx.feed.wants_write() || self.hears_hub => Some(Duration::from_millis(1)),
            _ if cx.shards.active().any(Shard::has_unsent) => Some(GATHER_TIME),
            _ if !cx.deferred.is_empty() => Some(BACKLOG_TIME),
            _ if self.listeners.has_failed => Some(TICK),
            _ if awaits_hub || cx.changes.is_open() || !cx.shards.active().all(Shard::is_idle) => Some(TICK),
            _ => (!self.connections.is_empty()).then_some(TIMEOUT_CHECK_INTERVAL),
        }
    }

    /// As `Connection::advance`.
    pub(super) fn advance(&mut self, id: u64, is_batch: bool) -> bool {
        let Some(connection) = self.connections.get_mut(&id) else {
            return false;
        };
        connection.is_due = false;
        if connection.closing != Closing::Now {
            match catch_unwind(AssertUnwindSafe(|| connection.advance(&mut self.cx, is_batch))) {
                Ok(true) => return true,
                Ok(false) => {}
                Err(_) => connection.give_up(super::Complaint::Other("internal error")),
            }
        }
        self.look_after(id);
        false
    }

    /// Close the connection if it is over. Otherwise count it, and have epoll tell when its socket has room.
    pub(super) fn look_after(&mut self, id: u64) {
        let Some(connection) = self.connections.get_mut(&id) else {
            return;
        };
        if connection.closing == Closing::Now && !connection.lingers(&mut self.cx) {
            connection.unpark(&mut self.cx, super::Verdict::Nil);
            connection.reset(&mut self.cx);
            connection.uncount(&mut self.cx);
            self.epoll.remove(&connection.stream.socket);
            let connection = self.connections.remove(&id).expect("it was found");
            return self.see_off(&connection);
        }
        connection.recount(&mut self.cx);
        if connection.stream.is_full && !std::mem::replace(&mut connection.stream.awaits_room, true) {
            self.epoll.add_writes(&connection.stream.socket, id);
        }
    }

    fn take_mail(&mut self) {
        let mailbox = &self.cx.shared.mailboxes[self.number];
        mailbox.alarm.silence();
        self.cx.changes.notices.append(&mut lock(&mailbox.notices));
        self.listeners.handed_over.append(&mut lock(&mailbox.accepted));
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
                        let mailbox = &self.cx.shared.mailboxes[thread];
                        lock(&mailbox.notices).push((id, notice));
                        mailbox.alarm.ring();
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
        let (id_base, cx) = (self.cx.shared.id_base, &mut self.cx);
        self.ticked = cx.now;
        cx.has_paced_log = cx.waits.logs.iter().any(shm::log::pacing::is_paced);
        let checks_timeouts = cx.now - self.timeouts_checked >= TIMEOUT_CHECK_INTERVAL;
        if cx
            .shards
            .active()
            .any(|shard| shard.sent.first().is_some_and(|frame| cx.now - frame.since >= TICK))
        {
            let interval = shm::clock::monotonic_us() / TICK.as_micros() as u64;
            if cx.shared.late_in.swap(interval, std::sync::atomic::Ordering::Relaxed) != interval {
                cx.shared.tell(Event::Late);
            }
        }
        let has_parked = cx.shards.active().any(|shard| !shard.parked.is_empty());
        if (has_parked || !cx.waits.is_empty() || cx.changes.is_open()) && !cx.is_current() {
            cx.shared.tell(Event::Stale);
        }
        if cx.changes.is_open() {
            cx.changes.review(checks_timeouts);
        }
        if cx.feed.has_subscriptions() {
            cx.feed.connect();
        }
        if cx.feed.is_waiting() {
            hear_hub(cx, &mut self.connections, id_base, true);
        }
        if checks_timeouts {
            self.timeouts_checked = cx.now;
            cx.census.age_peaks();
        }
        if checks_timeouts || cx.changes.clients > 0 {
            for connection in self.connections.values_mut() {
                if checks_timeouts {
                    connection.check_timeouts(cx);
                    connection.recount(cx);
                }
                if connection.closing == Closing::Now || connection.tell_blocked(cx) {
                    cx.due.push(connection.id);
                }
            }
        }
    }

    /// Hand on what a shard has answered.
    fn take_replies(&mut self, number: usize) {
        let place = self.cx.shards.place(number);
        let Some(mut shard) = place.and_then(|place| place.take_if(|shard| shard.has_ended || !shard.is_idle())) else {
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
                    let (unit, may_push) = (
                        &connection.queue.units[item.unit as usize],
                        header[1] & fields::NO_PUSHES == 0,
                    );
                    self.cx.learn(unit, Known::Confined { may_push });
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
        *self.cx.shards.place(number).expect("it was taken from there") = Some(shard);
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
                let senders = frame.items.chunk_by(|one, other| one.connection == other.connection);
                let senders = senders.map(|items| (items.iter().map(|item| item.commands).sum(), items[0].connection));
                let peer = |id| self.arrivals.get(&id).and_then(|arrival| arrival.peer);
                let senders = senders.map(|(commands, id)| (commands, id, peer(id)));
                // Only SLOWLOG needs it, whose request is a later event.
                cx.shared
                    .events
                    .push_batched(Event::Slow(took, cx.now, frame.number, senders.collect()), SLOW_EVENTS_BATCH);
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
        let Some(shard) = self.cx.shards.remove(number) else { return };
        self.epoll.remove(shard.line.bell());
        for (frame, may_have_run) in shard.into_frames() {
            self.lose(&frame, if may_have_run { Failure::Lost } else { Failure::NotExecuted });
        }
    }
}
