//! The hub's loop: reads the stream socket and the ROUTER sockets, and answers publications and subscriptions.

use super::channels::Channels;
use super::remote::Remote;
use super::table::TOPIC_BYTES_MAX;
use super::{Limits, Work};
use crate::router::{Outlet, Payload, Request, FRAMES_MAX};
use protocol::hub_wire::{self, Records, CHANNEL, PROBE, REQUEST, SHARD, SUBSCRIBE, UNSUBSCRIBE};
use protocol::lines::{header, Header, Patience};
use protocol::reply::Sink;
use protocol::zmq::Socket;
use rmp::decode::{read_array_len, read_int};
use shm::clock::{monotonic_us, now_ms};
use smallvec::SmallVec;
use std::borrow::Cow;
use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::mem::take;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixListener;
use std::time::{Duration, Instant};

/// Longer batches are left to the Python side, which refuses those over its own limit.
const BATCH_COMMANDS_MAX: u32 = 10_000;
const PROBE_BYTES_MAX: usize = TOPIC_BYTES_MAX + 64;
/// From one ROUTER, before other connections have their turn.
const MESSAGES_PER_TURN: usize = 128;
const BYTES_PER_TURN: usize = 1 << 20;

/// Kind, channel and payload of a publication; None is PING.
type Command<'a> = Option<(u8, &'a [u8], Cow<'a, [u8]>)>;

/// Why a connection's records are not processed further.
enum Stop {
    Exhausted,
    /// A request that the Python side has to answer first.
    Request(Vec<u8>),
    /// The Python side has to see a probe first.
    Probe,
}

pub struct Hub {
    pub channels: Channels,
    pub remote: Remote,
    listener: Option<UnixListener>,
    /// False after a failure to accept, usually for lack of descriptors, until the next `tick`.
    is_accepting: bool,
    /// Readable when the Python side has input.
    outer: RawFd,
    events: protocol::sockets::Events,
    ready: VecDeque<RawFd>,
    /// The connection whose buffer may still hold records.
    paused: Option<RawFd>,
    patience: Patience,
    /// A connection was served since the last wait.
    is_busy: bool,
    reply: Vec<u8>,
}

impl Hub {
    pub fn new(generation: u64, limits: Limits) -> io::Result<Hub> {
        Ok(Hub {
            channels: Channels::new(generation, limits)?,
            remote: Remote::default(),
            listener: None,
            is_accepting: false,
            outer: -1,
            events: Default::default(),
            ready: VecDeque::new(),
            paused: None,
            patience: Patience::default(),
            is_busy: false,
            reply: Vec::new(),
        })
    }

    /// `serve` returns whenever `outer` is readable.
    pub fn listen(&mut self, listener: UnixListener, outer: RawFd) -> io::Result<()> {
        listener.set_nonblocking(true)?;
        self.channels.peers.poll.add_level(outer)?;
        (self.listener, self.outer) = (Some(listener), outer);
        Ok(())
    }

    /// Serves a ROUTER and an XPUB until `close`. The sides are numbered from 0.
    pub fn add_side(&mut self, mut control: Socket, out: Socket) -> io::Result<()> {
        self.channels.peers.poll.add_level(control.fd())?;
        self.remote.fds.push(control.fd());
        self.remote.controls.add(self.remote.outs.len() as u8, control);
        self.remote.outs.push(out);
        Ok(())
    }

    /// Starts or resumes accepting, and expires the replay buffer.
    pub fn tick(&mut self) {
        if let Some(listener) = self.listener.as_ref().filter(|_| !self.is_accepting) {
            self.is_accepting = self.channels.peers.poll.add_level(listener.as_raw_fd()).is_ok();
        }
        self.channels.replay.expire(now_ms(), &self.channels.limits);
    }

    /// Serves until the timeout, or until the Python side has input or work. A returned request is to be answered by `reply`.
    pub fn serve(&mut self, timeout: Duration) -> Option<(RawFd, Vec<u8>)> {
        let until = Instant::now() + timeout;
        let (mut left, mut is_last) = (timeout, false);
        // Python may have consumed their signals. They come first, or a stream of requests for Python would starve them.
        self.remote.controls.set_all_due();
        self.serve_controls();
        loop {
            while let Some(fd) = self.paused.or_else(|| self.ready.pop_front()) {
                if fd == self.outer {
                    is_last = true;
                } else if self.listener.as_ref().is_some_and(|listener| listener.as_raw_fd() == fd) {
                    self.accept();
                } else if let Some(side) = self.remote.fds.iter().position(|&own| own == fd) {
                    self.remote.controls.0[side].is_due = true;
                } else {
                    match self.serve_peer(fd) {
                        Stop::Exhausted => {}
                        Stop::Request(request) => return Some((fd, request)),
                        Stop::Probe => return None,
                    }
                }
            }
            self.serve_controls();
            self.send_frames();
            if self.remote.has_unannounced() {
                self.channels.work.push(Work::Subscriptions);
            }
            let needs_python = !self.channels.work.is_empty() || !self.remote.requests.is_empty();
            if is_last {
                return None;
            }
            let is_due = needs_python || self.remote.is_due();
            self.wait(if is_due { Duration::ZERO } else { left });
            left = until.saturating_duration_since(Instant::now());
            is_last = needs_python || left.is_zero() || self.ready.is_empty() && !is_due;
        }
    }

    pub fn reply(&mut self, fd: RawFd, body: &[u8]) {
        let mut record = Vec::new();
        hub_wire::put_record(&mut record, REQUEST, body);
        self.channels.peers.put(fd, &record.into(), false);
        self.channels.peers.write(Some(fd));
    }

    /// Sends what was published outside `serve`, and returns the work for the Python side.
    pub fn flush(&mut self) -> Vec<Work> {
        self.channels.end_frame();
        self.channels.peers.write(None);
        self.send_frames();
        self.channels.work_bytes = 0;
        take(&mut self.channels.work)
    }

    pub fn close(&mut self) {
        self.channels.peers.close();
        (self.listener, self.remote) = (None, Remote::default());
    }

    /// Executes a short-form message or a batch of PUBLISH, SPUBLISH and PING. False, and nothing done, for other payloads.
    pub fn execute(&mut self, flags: u8, payload: &[u8], out: &mut Vec<u8>) -> bool {
        let Some(commands) = parse(flags, payload) else { return false };
        let unix_ms = now_ms();
        out.array(commands.len());
        for command in commands {
            match command.map(|(kind, channel, payload)| self.channels.publish(kind, channel, &payload, unix_ms)) {
                Some(Ok(receivers)) => out.int(receivers as i64),
                Some(Err(fail)) => out.fail(&fail),
                None => out.status("PONG"),
            }
        }
        self.channels.end_frame();
        true
    }

    /// Sends the frames at the front of the work.
    fn send_frames(&mut self) {
        let mut sent = 0;
        while let Some(Work::Frame(frame)) = self.channels.work.get_mut(sent) {
            if !self.remote.may_send() {
                break;
            }
            self.remote.send(take(frame));
            sent += 1;
        }
        self.channels.work.drain(..sent);
        if self.channels.work.is_empty() {
            self.channels.work_bytes = 0;
        }
    }

    fn serve_controls(&mut self) {
        let (mut frames, mut results) = (Vec::new(), take(&mut self.reply));
        for side in 0..self.remote.controls.0.len() {
            let mut bytes = 0;
            for _ in 0..MESSAGES_PER_TURN {
                let control = &mut self.remote.controls.0[side];
                let may_receive = control.is_due && bytes + self.channels.work_bytes < BYTES_PER_TURN;
                let Some(client) = may_receive.then(|| control.receive(&mut frames)).flatten() else {
                    break;
                };
                bytes += frames.iter().map(|frame| frame.len()).sum::<usize>();
                results.clear();
                // No request overtakes one that waits for Python.
                let request = Request::parse(client, &frames[1..])
                    .ok()
                    .filter(|_| self.remote.requests.is_empty());
                match request.filter(|request| self.execute_request(&request.header, &request.payload, &mut results)) {
                    Some(request) => {
                        self.channels.peers.write(None);
                        self.send_frames();
                        let header = hub_wire::request_header(request.id());
                        self.remote.controls.send(&request.route, &header, Payload::Small(&results));
                    }
                    // Its last frames may have been cut off, so it has no header to answer.
                    None if frames.len() > FRAMES_MAX => {}
                    None => self.remote.requests.push((side as u8, take(&mut frames))),
                }
            }
        }
        self.reply = results;
    }

    fn wait(&mut self, timeout: Duration) {
        let mut wait = |timeout, ready: &mut VecDeque<RawFd>| {
            self.channels.peers.poll.wait(&mut self.events, Some(timeout));
            ready.extend(self.events.iter().map(|(fd, _)| fd as RawFd));
        };
        if take(&mut self.is_busy) && !timeout.is_zero() {
            let mut spin = self.patience.begin();
            while self.ready.is_empty() && spin.lasts() {
                wait(Duration::ZERO, &mut self.ready);
            }
            self.patience.end(&spin, !self.ready.is_empty());
        }
        if self.ready.is_empty() {
            wait(timeout, &mut self.ready);
        }
    }

    fn accept(&mut self) {
        while let Some(listener) = &self.listener {
            match listener.accept() {
                Ok((socket, _)) => self.channels.peers.add(socket),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => {
                    self.channels.peers.poll.remove(listener);
                    self.is_accepting = false;
                    return self.channels.work.push(Work::Unaccepted(error));
                }
            }
        }
    }

    /// Reads once, so that other connections get their turn.
    fn serve_peer(&mut self, fd: RawFd) -> Stop {
        let is_resumed = self.paused.take().is_some();
        let Some(peer) = self.channels.peers.get(fd) else {
            return Stop::Exhausted;
        };
        let mut records = take(&mut peer.records);
        let read = if is_resumed { Ok(false) } else { records.read(&peer.socket) };
        let stop = read.and_then(|_| self.take_records(fd, &mut records));
        self.channels.peers.write(Some(fd));
        self.is_busy = true;
        let (Ok(stop), Some(peer)) = (stop, self.channels.peers.get(fd)) else {
            self.channels.disconnect(fd);
            return Stop::Exhausted;
        };
        peer.records = records;
        self.paused = (!matches!(stop, Stop::Exhausted)).then_some(fd);
        stop
    }

    fn take_records(&mut self, fd: RawFd, records: &mut Records) -> io::Result<Stop> {
        while let Some((kind, body)) = records.take()? {
            let most = self.channels.limits.stream_topics;
            let peer = self.channels.peers.get(fd).ok_or(ErrorKind::NotConnected)?;
            match kind {
                REQUEST => {
                    if self.answer(fd, body).is_none() {
                        return Ok(Stop::Request(body.to_vec()));
                    }
                }
                SUBSCRIBE if body == hub_wire::MULTIPLEXED => peer.is_multiplexed = true,
                SUBSCRIBE if is_subscribable(body) && peer.topics.len() < most => {
                    self.channels.subscribe(Some(fd), body);
                    if body[0] == PROBE && self.channels.is_linked {
                        return Ok(Stop::Probe);
                    }
                }
                UNSUBSCRIBE => self.channels.unsubscribe(Some(fd), body),
                _ => return Err(ErrorKind::InvalidData.into()),
            }
        }
        Ok(Stop::Exhausted)
    }

    /// As `execute`, but also false for a request that is to be refused.
    fn execute_request(&mut self, head: &Header, payload: &[u8], out: &mut Vec<u8>) -> bool {
        let deadline_us = header::deadline_us(head);
        let is_late = head[1] & header::HOST_CLOCK != 0 && deadline_us != 0 && monotonic_us() > deadline_us;
        let is_valid = head[0] == header::VERSION && header::slot(head) <= header::SLOT_MAX;
        let is_done = is_valid && !is_late && self.execute(head[1], payload, out);
        self.channels.counts.requests += u64::from(is_done);
        is_done
    }

    /// None if Python has to answer.
    fn answer(&mut self, fd: RawFd, request: &[u8]) -> Option<()> {
        let (head, payload): (&Header, _) = request.split_first_chunk()?;
        let mut reply = take(&mut self.reply);
        reply.clear();
        hub_wire::begin_record(&mut reply, REQUEST);
        reply.extend_from_slice(&hub_wire::request_header(hub_wire::request_id(head)));
        let is_done = self.execute_request(head, payload, &mut reply);
        if is_done {
            hub_wire::end_record(&mut reply, 0);
            self.channels.peers.put(fd, &reply[..].into(), false);
        }
        self.reply = reply;
        is_done.then_some(())
    }
}

/// Whether it is a whole topic or a probe.
fn is_subscribable(topic: &[u8]) -> bool {
    match topic.first() {
        Some(&PROBE) => topic.len() <= PROBE_BYTES_MAX && hub_wire::split_topic(topic).is_some_and(|(_, rest)| rest.is_empty()),
        _ => topic.len() <= TOPIC_BYTES_MAX && hub_wire::is_whole(topic),
    }
}

fn parse(flags: u8, mut payload: &[u8]) -> Option<SmallVec<Command<'_>, 16>> {
    let mut commands = SmallVec::new();
    if let kind @ (CHANNEL | SHARD) = *payload.first()? {
        let (topic, data) = hub_wire::split_topic(payload)?;
        commands.push(Some((kind, hub_wire::name_of(topic), data.into())));
        return Some(commands);
    }
    let data = &mut payload;
    let count = read_array_len(data)
        .ok()
        .filter(|&count| count <= BATCH_COMMANDS_MAX && flags & header::CONTROL == 0)?;
    commands.reserve(count as usize);
    for _ in 0..count {
        commands.push(match (read_array_len(data).ok()?, hub_wire::next_bytes(data)?) {
            (1, b"PING") => None,
            (3, b"PUBLISH") => Some((CHANNEL, hub_wire::next_bytes(data)?, next_payload(data)?)),
            (3, b"SPUBLISH") => Some((SHARD, hub_wire::next_bytes(data)?, next_payload(data)?)),
            _ => return None,
        });
    }
    data.is_empty().then_some(commands)
}

fn next_payload<'a>(data: &mut &'a [u8]) -> Option<Cow<'a, [u8]>> {
    match hub_wire::next_bytes(data) {
        Some(bytes) => Some(bytes.into()),
        None => Some(read_int::<i64, _>(data).ok()?.to_string().into_bytes().into()),
    }
}
