//! The fast path of Redis clients: a thread serves connections whose commands need nothing but the shards, without Python.
//!
//! Python accepts connections, and passes those on that send only plain commands (`packing`, and what readers answer). Reads are answered from
//! shared memory; all else goes to the owners of the keys by lines, what many connections want of one shard in one frame. As soon as a client sends
//! anything that is not plain, does not read its replies, or is gone, its connection leaves, with all that was not begun; so it does when Python
//! asks for it, or when the instance is no longer as it was (`Memory::is_current`).
//!
//! Of each connection only one packet is under way: what comes meanwhile waits in its socket. That keeps the order of its commands and replies.
//!
//! The state is behind one lock, which the thread holds but for its waits: between two turns others find it whole.

mod clients;
mod connection;
mod shard;

pub use connection::{Left, Outcome, Part};

use crate::commands::latencies::CallsByCommand;
use crate::lines::{Header, Line};
use crate::packing::{Most, Packer, Packet};
use crate::resp::may_begin_command;
use crate::scope::Scope;
use crate::sockets::{receive, Alarm, Epoll, Events, ENDED, READABLE};
use clients::Clients;
use connection::{Connection, KEPT_BYTES};
use shard::{Flight, Packing, Shard};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Read from a socket at a time.
const READ_BYTES: usize = 64 << 10;
/// Replies are sent when there are so many bytes, also before the end of a packet.
const SEND_BYTES: usize = 64 << 10;
/// The beginning of a command waits here for its end up to this size.
const REST_BYTES_MAX: usize = 64 << 10;
/// Python is told when a frame has waited so long: a script may be running, of which others have to hear.
const LATE: Duration = Duration::from_millis(50);
/// So many turns a frame waits while each brings more for it: to send and answer one costs as much as some ten commands.
const GATHER_TURNS: u32 = 4;
/// Messages that took long, until somebody asks for them.
const SLOW_MAX: usize = 256;

/// The thread's own descriptors in its epoll; connections have their ids there, which are smaller.
const ALARM: u64 = u64::MAX;
const LINES_FROM: u64 = u64::MAX - (1 << 16);

/// What can be answered without asking anybody, and whether the instance is still the one that it was.
pub trait Memory: Send {
    /// Answer the reads at the front of a packet, from `at` on, until there are `most` bytes of replies.
    fn answer(&self, packet: &Packet, at: usize, most: usize, calls: &mut CallsByCommand, out: &mut Vec<u8>) -> Answered;

    /// Whether a transaction that writes is refused as a whole: a shard has no memory and nothing to evict, or this is a replica in a cluster.
    fn refuses_writes(&self) -> bool;

    /// Whether this is the primary of a cluster and its lease has ended, so that another node may have newer data.
    fn is_fenced(&self) -> bool;

    /// Whether the shards are where they were, and everybody has the rights that they had.
    fn is_current(&self) -> bool;
}

pub struct Answered {
    /// Where the first command begins that was not answered.
    pub end: usize,
    pub count: usize,
    /// The keys of that command are being written.
    pub is_busy: bool,
}

/// What was done since the last look.
#[derive(Default)]
pub struct Counts {
    pub commands: u64,
    /// How many of them were EXEC, and how long these took together.
    pub transactions: (u64, Duration),
    pub bytes_in: u64,
    pub bytes_out: u64,
    /// For replies of the shards, all frames together.
    pub waited: Duration,
    /// Replies that are errors, by their codes.
    pub errors: BTreeMap<String, u64>,
    pub slow: Vec<Slow>,
}

/// What Python has to hear of.
pub struct News {
    /// Connections that have left.
    pub left: Vec<Left>,
    /// The number of the last frame of writes that waits for `let_go`; 0: none does.
    pub untold: u64,
    /// There are slow messages among the counts.
    pub has_slow: bool,
    /// How long the oldest message to a worker waits.
    pub waited: Duration,
    /// The thread has ended by a bug. What had come from its connections, and what was sent, is not known.
    pub is_broken: bool,
}

/// A frame that took long.
pub struct Slow {
    pub took: Duration,
    pub ended: Instant,
    pub number: u64,
    /// How many of its commands are whose.
    pub whose: Vec<(u32, u64)>,
}

struct State {
    memory: Box<dyn Memory>,
    packer: Arc<Packer>,
    most: Most,
    epoch: u32,
    shards: Vec<Shard>,
    clients: Clients,
    /// Turns that the frames to the shards have waited, and the commands in them then.
    gathered: (u32, u32),
    /// Whether the replies of writes wait until somebody has told others of what was written, and those that do.
    tells: bool,
    untold: VecDeque<(Flight, Header, Vec<u8>)>,
    /// How many there were before these.
    told_frames: u64,
    room: Box<[u8]>,
    calls: CallsByCommand,
    slow: Duration,
    /// Python was told that a frame waits for long.
    is_late: bool,
    /// The instance is another one than it was: all leave, and nobody comes.
    is_over: bool,
    is_closed: bool,
    is_broken: bool,
}

/// One thread's connections.
pub struct FastPath {
    state: Mutex<State>,
    /// Others who wait for the state: the thread lets them go first.
    wanted: AtomicUsize,
    epoll: Epoll,
    alarm: Alarm,
    /// Rings when a connection has left.
    told: Alarm,
}

impl FastPath {
    /// `lines`: one for each shard. `number`: which one of the process this is, below 128.
    pub fn new(memory: Box<dyn Memory>, packer: Arc<Packer>, lines: Vec<Line>, most: Most, epoch: u32, number: u8) -> io::Result<FastPath> {
        let (epoll, alarm, told) = (Epoll::new()?, Alarm::new()?, Alarm::new()?);
        epoll.add(&alarm, ALARM)?;
        for (shard, line) in lines.iter().enumerate() {
            epoll.add(line.bell(), LINES_FROM + shard as u64)?;
        }
        let state = State {
            memory,
            packer,
            most,
            epoch,
            shards: lines.into_iter().enumerate().map(|(at, line)| Shard::new(line, number, at as u16)).collect(),
            clients: Clients::default(),
            gathered: (0, 0),
            tells: false,
            untold: VecDeque::new(),
            told_frames: 0,
            room: vec![0; READ_BYTES].into(),
            calls: CallsByCommand::default(),
            slow: Duration::MAX,
            is_late: false,
            is_over: false,
            is_closed: false,
            is_broken: false,
        };
        Ok(FastPath {
            state: Mutex::new(state),
            wanted: AtomicUsize::new(0),
            epoll,
            alarm,
            told,
        })
    }

    /// The thread: until `close`. By a bug of ours all connections are lost.
    pub fn run(&self) {
        if catch_unwind(AssertUnwindSafe(|| self.serve())).is_err() {
            let mut state = self.enter();
            state.is_over = true;
            state.is_broken = true;
            self.told.ring();
        }
    }

    fn serve(&self) {
        let mut events = Events::default();
        loop {
            while self.wanted.load(Ordering::Relaxed) > 0 {
                std::thread::yield_now();
            }
            let wait = {
                let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
                if state.is_closed {
                    return;
                }
                state.turn(&events, self)
            };
            self.epoll.wait(&mut events, wait);
        }
    }

    /// The state between two turns.
    fn enter(&self) -> MutexGuard<'_, State> {
        self.wanted.fetch_add(1, Ordering::Relaxed);
        let state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        self.wanted.fetch_sub(1, Ordering::Relaxed);
        state
    }

    /// Readable when there is something for `take_news`.
    pub fn told(&self) -> RawFd {
        self.told.as_raw_fd()
    }

    /// Serve a connection from here on, beginning with what has come from it already. `id`: no other connection has it, now or later.
    /// False: the instance is another one than it was.
    pub fn add(&self, id: u64, socket: OwnedFd, resp3: bool, scope: Option<Arc<Scope>>, data: &[u8]) -> io::Result<bool> {
        let mut state = self.enter();
        if state.is_over {
            return Ok(false);
        }
        self.epoll.add(&socket, id)?;
        state.clients.connections.insert(id, Connection::new(socket, resp3, scope, data));
        state.clients.due.push(id);
        drop(state);
        self.alarm.ring();
        Ok(true)
    }

    /// Have a connection leave as soon as its packet is answered; at once if it has none.
    pub fn remove(&self, id: u64) {
        self.enter().clients.leave(id, self);
    }

    /// The same for all. None begins another packet after this.
    pub fn remove_all(&self) {
        self.enter().clients.leave_all(self);
    }

    /// Drop a connection that nobody wants back.
    pub fn forget(&self, id: u64) {
        let mut state = self.enter();
        if let Some(connection) = state.clients.connections.remove(&id) {
            self.epoll.remove(&connection.socket);
        }
        state.clients.left.retain(|left| left.id != id);
    }

    /// How long the oldest message to a worker waits; zero: there is none.
    pub fn waited(&self) -> Duration {
        self.enter().waited()
    }

    /// What there is to be told.
    pub fn take_news(&self) -> News {
        let mut state = self.enter();
        self.told.silence();
        News {
            left: std::mem::take(&mut state.clients.left),
            untold: if state.untold.is_empty() { 0 } else { state.told_frames + state.untold.len() as u64 },
            has_slow: !state.clients.counts.slow.is_empty(),
            waited: state.waited(),
            is_broken: state.is_broken,
        }
    }

    /// From here on replies of writes wait for `let_go`, if `tells`; `told` rings when there are some.
    pub fn tell(&self, tells: bool) {
        self.enter().tells = tells;
    }

    /// Others have been told of what was written up to this frame.
    pub fn let_go(&self, frame: u64) {
        let state = &mut *self.enter();
        while state.told_frames < frame {
            let Some((flight, header, payload)) = state.untold.pop_front() else { break };
            state.told_frames += 1;
            state.clients.deliver(flight, &header, &payload, self);
        }
        if !state.untold.is_empty() {
            self.told.ring();
        }
        // Connections may have more to do.
        self.alarm.ring();
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.enter().clients.connections.len()
    }

    /// What was done since the last time; what was answered from memory is added to `calls`. Frames that take `slow` from now on are told of.
    pub fn take_counts(&self, slow: Duration, calls: &mut CallsByCommand) -> Counts {
        let mut state = self.enter();
        state.slow = slow;
        calls.take(&mut state.calls);
        std::mem::take(&mut state.clients.counts)
    }

    /// Of each connection: how long ago it sent something, and how its last packet began.
    pub fn heard(&self) -> Vec<(u64, Duration, Vec<u8>)> {
        let state = self.enter();
        let heard = |(&id, connection): (&u64, &Connection)| (id, connection.heard.elapsed(), connection.last.to_vec());
        state.clients.connections.iter().map(heard).collect()
    }

    /// End the thread. Connections that have not left are dropped.
    pub fn close(&self) {
        self.enter().is_closed = true;
        self.alarm.ring();
    }
}

impl State {
    /// Do what there is to do; how long to wait for more.
    fn turn(&mut self, events: &Events, path: &FastPath) -> Option<Duration> {
        if !self.is_over && !self.memory.is_current() {
            self.is_over = true;
            self.clients.leave_all(path);
        }
        self.take_replies(path);
        for (token, heard) in events.iter() {
            match token {
                ALARM => path.alarm.silence(),
                LINES_FROM.. => self.shards[(token - LINES_FROM) as usize].rang(heard & ENDED != 0),
                id => self.hear(id, heard, path),
            }
        }
        for id in std::mem::take(&mut self.clients.due) {
            self.go_on(id, path);
        }
        let waiting = self.shards.iter().map(Shard::gathered).sum();
        if waiting > self.gathered.1 && self.gathered.0 < GATHER_TURNS {
            self.gathered = (self.gathered.0 + 1, waiting);
            return Some(Duration::ZERO);
        }
        self.gathered = (0, 0);
        for shard in self.shards.iter_mut().filter(|shard| shard.is_free()) {
            shard.send(self.epoch);
        }
        self.take_replies(path);
        let may_sleep = self.clients.due.is_empty() && self.shards.iter_mut().all(Shard::may_sleep);
        let waits = self.waited();
        if waits >= LATE && !self.is_late {
            path.told.ring();
        }
        self.is_late = waits >= LATE;
        match may_sleep {
            false => Some(Duration::ZERO),
            true if waits.is_zero() || self.is_late => None,
            true => Some(LATE),
        }
    }

    /// How long the oldest frame has waited for its answer; zero: there is none.
    fn waited(&self) -> Duration {
        let oldest = self.shards.iter().filter_map(Shard::since).min();
        oldest.map_or(Duration::ZERO, |since| since.elapsed().max(Duration::from_nanos(1)))
    }

    fn hear(&mut self, id: u64, heard: u32, path: &FastPath) {
        let Some(connection) = self.clients.connections.get_mut(&id) else { return };
        connection.has_ended |= heard & ENDED != 0;
        connection.is_readable |= heard & (READABLE | ENDED) != 0;
        if connection.due_parts == 0 {
            self.go_on(id, path);
        }
    }

    /// Begin what has come, until something has to be waited for.
    fn go_on(&mut self, id: u64, path: &FastPath) {
        let Some(connection) = self.clients.connections.get_mut(&id) else { return };
        if connection.due_parts > 0 {
            return;
        }
        if connection.is_leaving {
            return self.clients.leave(id, path);
        }
        if connection.rest.is_empty() || connection.is_cut {
            if !connection.is_readable {
                return;
            }
            match receive(&connection.socket, &mut self.room) {
                Ok(None) => {
                    connection.is_readable = false;
                    return;
                }
                // Python finds the same, and knows what to do.
                Ok(Some(0)) | Err(_) => return self.clients.leave(id, path),
                Ok(Some(count)) => {
                    // Its end is told of once, and is found behind all that it has sent.
                    connection.is_readable = count == self.room.len() || connection.has_ended;
                    connection.is_cut = false;
                    connection.rest.extend_from_slice(&self.room[..count]);
                    connection.came(Instant::now());
                    self.clients.counts.bytes_in += count as u64;
                }
            }
        }
        let data = std::mem::take(&mut connection.rest);
        let (end, goes_on) = self.begin(id, &data);
        let Some(connection) = self.clients.connections.get_mut(&id) else { return };
        connection.rest = data;
        connection.rest.drain(..end);
        if connection.rest.is_empty() {
            connection.rest.shrink_to(KEPT_BYTES);
        }
        let is_due = connection.due_parts > 0;
        if !goes_on || !(is_due || connection.flush(&mut self.clients.counts)) {
            return self.clients.leave(id, path);
        }
        if connection.due_parts == 0 && (connection.is_readable || !(connection.rest.is_empty() || connection.is_cut)) {
            // After the others.
            self.clients.due.push(id);
        }
    }

    /// Begin the commands of a packet: where the first begins that has to wait, and whether the connection stays.
    fn begin(&mut self, id: u64, data: &[u8]) -> (usize, bool) {
        // After the packet has arrived: a check per turn would miss a pause of this process in between.
        if self.memory.is_fenced() {
            return (0, false);
        }
        let connection = self.clients.connections.get_mut(&id).expect("the caller has it");
        let scope = connection.scope.clone();
        let packet = Packet {
            data,
            resp3: connection.resp3,
            scope: scope.as_deref(),
        };
        let mut at = 0;
        while at < data.len() {
            let mut most = self.most;
            // What the last packet began with tells what is tried first.
            if !connection.wrote_last {
                let answered = self.memory.answer(&packet, at, SEND_BYTES, &mut self.calls, &mut connection.out);
                self.clients.counts.commands += answered.count as u64;
                at = answered.end;
                if answered.is_busy {
                    // Its keys are being written together. The owner knows when that is done; those behind it wait, so as not to see the time before.
                    most.commands = 1;
                }
                if connection.out.len() >= SEND_BYTES && !connection.flush(&mut self.clients.counts) {
                    return (at, false);
                }
                if answered.count > 0 {
                    continue;
                }
            }
            let mut packing = Packing::new(&mut self.shards);
            let end = self.packer.pack(&packet, at, connection.wrote_last, most, &mut packing);
            if end > at {
                connection.wrote_last = true;
                packing.finish(id, connection);
                for shard in &mut self.shards {
                    shard.send_if_large(self.epoch, self.most);
                }
                return (end, true);
            }
            if connection.wrote_last {
                connection.wrote_last = false;
                continue;
            }
            if let Some(end) = shard::send_alone(&self.packer, &packet, at, self.most, id, connection, &mut self.shards, &*self.memory, self.epoch) {
                return (end, true);
            }
            connection.is_cut = data.len() - at <= REST_BYTES_MAX && may_begin_command(data, at);
            return (at, connection.is_cut);
        }
        (at, true)
    }

    /// Hand on what the shards have answered.
    fn take_replies(&mut self, path: &FastPath) {
        for number in 0..self.shards.len() {
            loop {
                let shard = &mut self.shards[number];
                let Ok(found) = shard.next() else {
                    // What it had taken may have happened.
                    for (flight, is_taken) in self.shards[number].end() {
                        self.clients.lose(flight, is_taken, path);
                    }
                    self.is_over = true;
                    self.clients.leave_all(path);
                    break;
                };
                let Some((flight, place)) = found else { break };
                let took = flight.since.elapsed();
                self.clients.counts.waited += took;
                if took >= self.slow && self.clients.counts.slow.len() < SLOW_MAX {
                    let whose = flight.items.iter().map(|item| (item.count, item.connection)).collect();
                    path.told.ring();
                    self.clients.counts.slow.push(Slow {
                        took,
                        ended: Instant::now(),
                        number: flight.number,
                        whose,
                    });
                }
                // It has something to do while its replies go out.
                if shard.is_free() {
                    shard.send(self.epoch);
                }
                let (header, payload) = shard.frame(place);
                if self.tells && flight.writes {
                    if self.untold.is_empty() {
                        path.told.ring();
                    }
                    self.untold.push_back((flight, *header, payload.to_vec()));
                } else {
                    self.clients.deliver(flight, header, payload, path);
                }
            }
        }
    }
}
