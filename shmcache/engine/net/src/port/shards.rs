//! One I/O thread's channel to one shard. The units of many connections share a frame.

use protocol::lines::{buffers, header as fields, Gone, Header, Line};
use shm::layout::line::LARGE_RING_BYTES;
use smallvec::SmallVec;
use std::time::{Duration, Instant};

/// Room for the batch's msgpack array header, whose length is known last.
const HEAD_BYTES: usize = 5;
/// A frame with this many commands is sent without waiting for the reply to the one before.
const FULL_COMMANDS: usize = 4096;
/// The same for the size of a cross-shard frame, which keeps the single-shard units of several workers waiting.
const JOINED_BYTES_MAX: usize = 48 << 10;
/// After this time a frame that the worker has taken no longer holds up the next: its reply may wait for the disk or for replicas.
pub const GATHER_TIME: Duration = Duration::from_millis(1);
/// With more bytes that its worker has not taken yet, a shard has a backlog...
const BACKLOG_BYTES: u64 = LARGE_RING_BYTES;
/// ...unless its worker has not answered for this long: a stalled shard must not hold up the clients of others.
pub const BACKLOG_TIME: Duration = Duration::from_millis(5);

/// Some units of one connection in a frame.
pub struct Item {
    pub connection: u64,
    /// Its place in the connection's queue.
    pub unit: u32,
    pub commands: u32,
}

/// Cross-shard units have frames of their own, so that single-shard units do not wait for other shards.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Lane {
    Single,
    Joined,
    /// As those two, for waves that only read. Where writes can be paced, a shared frame would make the reads wait too.
    SingleReads,
    JoinedReads,
    /// Its frames are sent at once.
    Parked,
}

const LANES: [Lane; 5] = [Lane::Single, Lane::Joined, Lane::SingleReads, Lane::JoinedReads, Lane::Parked];

/// A frame that is being filled, or waits for its reply.
pub struct Frame {
    pub number: u64,
    pub lane: Lane,
    pub since: Instant,
    pub items: Vec<Item>,
    pub commands: usize,
    pub writes: bool,
    /// As in a `Unit`.
    scripts: u8,
    /// The channel's position behind it; `u64::MAX` until it is sent.
    pub end: u64,
}

impl Frame {
    fn new(lane: Lane, items: usize) -> Frame {
        Frame {
            number: 0,
            lane,
            since: Instant::now(),
            items: Vec::with_capacity(items),
            commands: 0,
            writes: false,
            scripts: 0,
            end: u64::MAX,
        }
    }
}

/// A thread's channels. A turn visits only the active ones, so its cost does not grow with the number of workers.
#[derive(Default)]
pub struct Shards {
    places: Vec<Option<Shard>>,
    /// Those that have unsent or unanswered frames, or have ended; perhaps some more.
    active: Vec<usize>,
}

impl Shards {
    pub fn count(&self) -> usize {
        self.places.len()
    }

    pub fn resize(&mut self, count: usize) {
        self.places.resize_with(count, || None);
    }

    /// Whatever the caller does with it, the next turn visits it.
    #[inline]
    pub fn place(&mut self, number: usize) -> Option<&mut Option<Shard>> {
        let place = self.places.get_mut(number)?;
        if place
            .as_mut()
            .is_some_and(|shard| !std::mem::replace(&mut shard.is_active, true))
        {
            self.active.push(number);
        }
        Some(place)
    }

    #[inline]
    pub fn get(&mut self, number: usize) -> Option<&mut Shard> {
        self.place(number)?.as_mut()
    }

    pub fn remove(&mut self, number: usize) -> Option<Shard> {
        self.active.retain(|&other| other != number);
        self.places.get_mut(number)?.take()
    }

    pub fn active_numbers(&self) -> SmallVec<usize, 32> {
        self.active.as_slice().into()
    }

    pub fn active(&self) -> impl Iterator<Item = &Shard> {
        self.active.iter().filter_map(|&number| self.places[number].as_ref())
    }

    /// Visit the active shards, and forget those that have nothing left to do.
    pub fn visit(&mut self, mut work: impl FnMut(&mut Shard)) {
        self.active.retain(|&number| {
            self.places[number].as_mut().is_some_and(|shard| {
                work(shard);
                shard.is_active = shard.has_ended || shard.has_unsent() || !shard.is_idle();
                shard.is_active
            })
        });
    }
}

pub struct Shard {
    /// It is in `Shards::active`.
    is_active: bool,
    pub line: Line,
    /// Its worker is gone.
    pub has_ended: bool,
    /// It gets no further units: its worker is stopping, or is of a release that takes none.
    pub is_retired: bool,
    /// The header of its frames, but for flags and number.
    header: Header,
    bytes_max: usize,
    /// What an empty lane's buffer keeps.
    kept_bytes: usize,
    /// By lane.
    next: [(Frame, Vec<u8>); LANES.len()],
    pub sent: Vec<Frame>,
    pub parked: super::Map<Frame>,
    number: u64,
}

impl Shard {
    /// `first_number` makes the numbers of its frames unique in the process. `bytes_max`: frames are kept below it where possible.
    pub fn new(line: Line, slot: u16, epoch: u32, first_number: u64, bytes_max: usize, shards: usize) -> Shard {
        let mut header = Header::default();
        header[0] = fields::VERSION;
        header[2..4].copy_from_slice(&slot.to_le_bytes());
        header[4..8].copy_from_slice(&epoch.to_le_bytes());
        Shard {
            is_active: false,
            is_retired: false,
            line,
            has_ended: false,
            header,
            bytes_max,
            kept_bytes: buffers::kept_per_shard(shards),
            next: LANES.map(|lane| (Frame::new(lane, 0), vec![0; HEAD_BYTES])),
            sent: Vec::new(),
            parked: Default::default(),
            number: first_number,
        }
    }

    /// Make sure that a connection's wave of this size goes in one frame: a retry cannot restore the order of two.
    #[inline]
    pub fn make_room(&mut self, lane: Lane, bytes: usize) {
        let (frame, payload) = &self.next[lane as usize];
        let bytes_max = if matches!(lane, Lane::Joined | Lane::JoinedReads) {
            self.bytes_max.min(JOINED_BYTES_MAX)
        } else {
            self.bytes_max
        };
        if frame.commands >= FULL_COMMANDS || payload.len() + bytes > bytes_max {
            self.send(lane);
        }
    }

    #[inline]
    pub fn add(&mut self, lane: Lane, item: Item, body: &[u8], writes: bool, scripts: u8) {
        let (frame, payload) = &mut self.next[lane as usize];
        payload.extend_from_slice(body);
        frame.commands += item.commands as usize;
        frame.writes |= writes;
        frame.scripts |= scripts;
        frame.items.push(item);
    }

    /// A lane gathers units while a frame of it is in flight: a frame costs as much as about ten commands.
    fn is_free(&self, lane: Lane) -> bool {
        let is_held = |frame: &Frame| frame.end <= self.line.taken() && frame.since.elapsed() >= GATHER_TIME;
        self.sent.iter().rfind(|frame| frame.lane == lane).is_none_or(is_held)
    }

    pub fn has_unsent(&self) -> bool {
        self.next.iter().any(|(frame, _)| frame.commands > 0)
    }

    pub fn has_backlog(&self, now: Instant) -> bool {
        let gathered: usize = self.next.iter().map(|(_, payload)| payload.len()).sum();
        match self.sent.first() {
            Some(frame) if now - frame.since >= BACKLOG_TIME => false,
            Some(_) => gathered as u64 + self.line.sent().saturating_sub(self.line.taken()) > BACKLOG_BYTES,
            None => gathered as u64 > BACKLOG_BYTES,
        }
    }

    /// How many commands could be sent.
    pub fn gathered(&self) -> usize {
        let waiting = self
            .next
            .iter()
            .filter(|(frame, _)| frame.commands > 0 && self.is_free(frame.lane));
        waiting.map(|(frame, _)| frame.commands).sum()
    }

    pub fn send_gathered(&mut self) {
        for &lane in &LANES[..Lane::Parked as usize] {
            if self.next[lane as usize].0.commands > 0 && self.is_free(lane) {
                self.send(lane);
            }
        }
    }

    /// Send the lane's frame if it has commands, and return its number.
    pub fn send(&mut self, lane: Lane) -> u64 {
        self.send_with(lane, &[])
    }

    /// `bodies`: of the last items, which were added without them.
    pub fn send_with(&mut self, lane: Lane, bodies: &[&[u8]]) -> u64 {
        self.send_by(lane, |line, header, payload| {
            let parts: SmallVec<&[u8], 16> = std::iter::once(payload).chain(bodies.iter().copied()).collect();
            line.send_parts(header, &parts)
        })
    }

    /// `send` gets the frame's header, and the payload that was gathered.
    pub fn send_by(&mut self, lane: Lane, send: impl FnOnce(&mut Line, &Header, &[u8]) -> Result<(), Gone>) -> u64 {
        let (frame, payload) = &mut self.next[lane as usize];
        if frame.commands == 0 {
            return 0;
        }
        let mut frame = std::mem::replace(frame, Frame::new(lane, frame.items.len()));
        self.number += 1;
        payload[0] = 0xdd;
        payload[1..HEAD_BYTES].copy_from_slice(&(frame.commands as u32).to_be_bytes());
        self.header[1] = if frame.writes { 0 } else { fields::READ_ONLY } | frame.scripts;
        self.header[8..16].copy_from_slice(&self.number.to_le_bytes());
        self.has_ended |= send(&mut self.line, &self.header, payload).is_err();
        payload.truncate(HEAD_BYTES);
        payload.shrink_to(self.kept_bytes);
        (frame.number, frame.since, frame.end) = (self.number, Instant::now(), self.line.sent());
        match lane {
            Lane::Parked => drop(self.parked.insert(self.number, frame)),
            _ => self.sent.push(frame),
        }
        self.number
    }

    /// The frame that a reply answers. Replies that wait for the disk or for replicas come later than others.
    pub fn answered(&mut self, number: u64) -> Option<Frame> {
        match self.sent.iter().position(|frame| frame.number == number) {
            Some(at) => Some(self.sent.remove(at)),
            None => self.parked.remove(&number),
        }
    }

    /// All frames that have no reply, each with whether the worker may have executed it.
    pub fn into_frames(self) -> impl Iterator<Item = (Frame, bool)> {
        let unsent = self.next.into_iter().map(|(frame, _)| frame);
        self.sent
            .into_iter()
            .chain(self.parked.into_values())
            .chain(unsent)
            .map(move |frame| {
                let has_waited = frame.lane == Lane::Parked && !self.line.park_may_have_written(frame.number);
                let may_have_run = frame.end <= self.line.taken() && !has_waited;
                (frame, may_have_run)
            })
    }

    pub fn is_idle(&self) -> bool {
        self.sent.is_empty() && self.parked.is_empty()
    }
}
