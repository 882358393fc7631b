//! Lines: how processes on the host ask an owner something without a message through the kernel.
//!
//! A line is one client's, with one shard: two rings in shared memory (`ring.rs`, layout in `layout/line.rs`) and a bell, which is rung only for
//! a side that sleeps. Both sides look for a while before they sleep, as long as that has paid lately (`patience.rs`): then a request and
//! its reply cost no system call. The owner serves all its lines in one loop (`serving.rs`).
#![allow(unsafe_code)]

mod bell;
pub mod buffers;
mod dealer;
pub mod header;
mod link;
pub mod patience;
pub mod ring;
mod session;
mod tcp_watch;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod wire;

use crate::reply::ReplyRoom;
use bell::Heard;
use buffers::{empty, reserve};
use ring::{Broken, Place, Reader, Writer};
use shm::layout::line::{FRAME_HEADER_BYTES, REPLIES, REQUESTS, RINGS_AT};
use shm::layout::{line, padded, LAYOUT_VERSION, MAGIC_LINE, WORD};
use shm::memory::{object_bytes, SharedMap};
use shm::system::HUGE_BUFFER_BYTES;
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::sync::Arc;

pub use bell::Bell;
pub use dealer::Dealer;
pub use link::Link;
pub use patience::{Patience, Spin};
pub use session::{Session, SESSION_PREFIX, TOKEN_BYTES};
pub use tcp_watch::TcpWatch;
pub use wire::Wire;

/// The line has ended: the other side is gone, or does not keep to the protocol.
#[derive(Debug, PartialEq, Eq)]
pub struct Gone;

impl From<Broken> for Gone {
    fn from(_: Broken) -> Gone {
        Gone
    }
}

const PREFIX_BYTES: usize = WORD as usize + FRAME_HEADER_BYTES;
const _: () = assert!(PREFIX_BYTES.is_multiple_of(WORD as usize));
/// Rings that are not taken from a bell's descriptor: to take them costs a system call each time, and it holds some hundred.
const UNHEARD_MAX: u32 = 64;
/// A large payload is published in pieces, so that the other side copies one while this side copies the next.
const PIECE_BYTES: usize = line::RING_BYTES as usize / 2;
/// A push ends after so many bytes, even if the other side keeps making room. `may_sleep` is then false.
const PUSH_BYTES_MAX: u64 = 1 << 20;

pub type Header = [u8; FRAME_HEADER_BYTES];
pub type Payload = Box<dyn AsRef<[u8]> + Send + Sync>;

/// A large payload that belongs `at` this position of the outbox. Its last word is in the outbox, so that is not empty.
struct Owned {
    at: usize,
    payload: Payload,
    unsent: Range<usize>,
}

/// One side of a line.
pub struct Line {
    pub map: Arc<SharedMap>,
    bell: Bell,
    writer: Writer,
    reader: Reader,
    /// What was taken from the ring and is not a whole frame yet, or not looked at, from `parsed` on.
    inbox: Vec<u8>,
    parsed: usize,
    /// What had no room in the ring, from `sent` on.
    outbox: Vec<u8>,
    sent: usize,
    owned: VecDeque<Owned>,
    frame_bytes_max: usize,
    patience: Patience,
    /// Rings that the owner was told of and has not taken from the bell.
    unheard: u32,
}

/// Make a new object, all zeros, of a line's size, a line.
pub fn format(memory: BorrowedFd) -> io::Result<()> {
    let map = SharedMap::fixed(memory, object_bytes(memory)?)?;
    map.store(line::LAYOUT_VERSION, LAYOUT_VERSION);
    map.store(line::HAS_NO_LEASES, 1);
    map.store(line::MAGIC, MAGIC_LINE);
    Ok(())
}

impl Line {
    /// The side that asks. `frame_bytes_max`: a longer payload ends the line.
    pub fn client(memory: BorrowedFd, bell: OwnedFd, frame_bytes_max: usize) -> io::Result<Line> {
        Line::asking(memory, Bell::of_client(bell), frame_bytes_max)
    }

    /// The same in a worker, whose descriptors nobody else closes.
    pub fn peer(memory: BorrowedFd, bell: OwnedFd, frame_bytes_max: usize) -> io::Result<Line> {
        Line::asking(memory, Bell::of_owner(bell), frame_bytes_max)
    }

    fn asking(memory: BorrowedFd, bell: Bell, frame_bytes_max: usize) -> io::Result<Line> {
        let line = Line::open(memory, bell, frame_bytes_max, REQUESTS, REPLIES)?;
        line.limit_replies(ReplyRoom::of_process());
        Ok(line)
    }

    /// The side that answers.
    pub fn owner(memory: BorrowedFd, bell: OwnedFd, frame_bytes_max: usize) -> io::Result<Line> {
        Line::open(memory, Bell::of_owner(bell), frame_bytes_max, REPLIES, REQUESTS)
    }

    fn open(memory: BorrowedFd, bell: Bell, frame_bytes_max: usize, out: u64, into: u64) -> io::Result<Line> {
        let wrong = |what| io::Error::new(io::ErrorKind::InvalidData, what);
        let bytes = object_bytes(memory)?;
        let Some(ring_bytes) = line::ring_bytes(bytes) else {
            return Err(wrong("not a line: another size"));
        };
        let map = SharedMap::fixed(memory, bytes)?;
        if (map.load(line::MAGIC), map.load(line::LAYOUT_VERSION)) != (MAGIC_LINE, LAYOUT_VERSION) {
            return Err(wrong("not a line of this layout"));
        }
        let place = |control| Place {
            control,
            data: if control == REQUESTS {
                RINGS_AT
            } else {
                RINGS_AT + ring_bytes
            },
            bytes: ring_bytes,
        };
        Ok(Line {
            map: Arc::new(map),
            bell,
            writer: Writer::new(place(out)),
            reader: Reader::new(place(into)),
            inbox: Vec::new(),
            parsed: 0,
            outbox: Vec::new(),
            sent: 0,
            owned: VecDeque::new(),
            frame_bytes_max,
            patience: Patience::default(),
            unheard: 0,
        })
    }

    /// Send a frame, as much of it as there is room for; the rest goes out by `push`.
    #[inline]
    pub fn send(&mut self, header: &Header, payload: &[u8]) -> Result<(), Gone> {
        self.send_parts(header, &[payload])
    }

    /// The same for a payload in parts, which are copied straight into the ring.
    #[inline(always)]
    pub fn send_parts(&mut self, header: &Header, parts: &[&[u8]]) -> Result<(), Gone> {
        let (mut prefix, bytes) = ([0; PREFIX_BYTES], parts.iter().map(|part| part.len()).sum::<usize>());
        prefix[..8].copy_from_slice(&(bytes as u64).to_le_bytes());
        prefix[8..].copy_from_slice(header);
        let room = if self.outbox.is_empty() { self.writer.room(&self.map, PREFIX_BYTES + bytes)? } else { 0 };
        let mut put = 0;
        if let Some(room) = room.checked_sub(PREFIX_BYTES) {
            // The room is whole words, so only the end of the payload is padded.
            // SAFETY: only this line accesses its rings' data through `map`, and it is borrowed mutably.
            unsafe { self.writer.put(&self.map, &prefix) };
            for part in parts {
                let first = &part[..part.len().min(room - put)];
                // SAFETY: only this line accesses its rings' data through `map`, and it is borrowed mutably.
                unsafe { self.writer.put(&self.map, first) };
                put += first.len();
            }
            self.publish();
            if put == bytes {
                return Ok(());
            }
            reserve(&mut self.outbox, (bytes - put).next_multiple_of(WORD as usize));
        } else {
            reserve(&mut self.outbox, PREFIX_BYTES + bytes.next_multiple_of(WORD as usize));
            self.outbox.extend_from_slice(&prefix);
        }
        for part in parts {
            self.outbox.extend_from_slice(&part[put.min(part.len())..]);
            put = put.saturating_sub(part.len());
        }
        self.outbox.resize(self.outbox.len().next_multiple_of(WORD as usize), 0);
        self.push()
    }

    /// As `send`, without a copy of what has to wait for room.
    pub fn send_owned(&mut self, header: &Header, payload: Payload) -> Result<(), Gone> {
        let bytes = (*payload).as_ref();
        if bytes.len() <= WORD as usize {
            return self.send(header, bytes);
        }
        self.outbox.extend_from_slice(&(bytes.len() as u64).to_le_bytes());
        self.outbox.extend_from_slice(header);
        let (at, last_word) = (self.outbox.len(), (padded(bytes.len() as u64) - WORD) as usize);
        self.outbox.extend_from_slice(&bytes[last_word..]);
        self.outbox.resize(at + WORD as usize, 0);
        self.owned.push_back(Owned { at, payload, unsent: 0..last_word });
        self.push()
    }

    /// As `send`; a large buffer is not copied.
    #[inline]
    pub fn send_buffer(&mut self, header: &Header, payload: Vec<u8>) -> Result<(), Gone> {
        if payload.len() > PUSH_BYTES_MAX as usize { self.send_owned(header, Box::new(payload)) } else { self.send(header, &payload) }
    }

    /// Send what had no room, as far as there is some now.
    #[inline]
    pub fn push(&mut self) -> Result<(), Gone> {
        if self.outbox.is_empty() { Ok(()) } else { self.push_waiting() }
    }

    #[inline(never)]
    fn push_waiting(&mut self) -> Result<(), Gone> {
        let end = self.writer.head() + PUSH_BYTES_MAX;
        while !self.outbox.is_empty() && self.writer.head() < end {
            let (waiting, sent) = match self.owned.front_mut() {
                Some(Owned { at, payload, unsent }) if *at == self.sent => {
                    (&(**payload).as_ref()[unsent.start..unsent.end.min(unsent.start + PIECE_BYTES)], &mut unsent.start)
                }
                next => (&self.outbox[self.sent..next.map_or(self.outbox.len(), |owned| owned.at)], &mut self.sent),
            };
            let room = self.writer.room(&self.map, waiting.len())?.min(waiting.len());
            if room == 0 {
                break;
            }
            // SAFETY: only this line accesses its rings' data through `map`, and it is borrowed mutably.
            unsafe { self.writer.put(&self.map, &waiting[..room]) };
            *sent += room;
            self.publish();
            if self.owned.front().is_some_and(|owned| owned.unsent.is_empty()) {
                self.owned.pop_front();
            }
            if self.sent == self.outbox.len() {
                empty(&mut self.outbox);
                self.sent = 0;
            }
        }
        Ok(())
    }

    #[inline]
    fn publish(&mut self) {
        if self.writer.publish(&self.map) {
            self.bell.ring();
        }
    }

    /// Position behind all that was sent.
    pub fn sent(&self) -> u64 {
        let owned: usize = self.owned.iter().map(|owned| owned.unsent.len()).sum();
        self.writer.head() + (owned + self.outbox.len() - self.sent) as u64
    }

    /// Position behind what the other side has taken. A frame that ends behind it was never seen whole.
    pub fn taken(&self) -> u64 {
        self.writer.taken(&self.map)
    }

    /// Whether the PARK frame with this request id may have written. Exact for the newest of them, once the worker is gone.
    pub fn park_may_have_written(&self, request: u64) -> bool {
        self.map.load(line::PARK_WROTE) >= request
    }

    /// For the client, before a request.
    #[inline]
    pub fn limit_replies(&self, room: ReplyRoom) {
        self.map.store(line::REPLY_BYTES_MAX, room.0.max(1) as u64);
    }

    #[inline]
    pub fn reply_room(&self) -> ReplyRoom {
        match self.map.load(line::REPLY_BYTES_MAX) as usize {
            0 => ReplyRoom::default(),
            bytes => ReplyRoom(bytes.min(ReplyRoom::default().0)),
        }
    }

    /// Whether closing the line could end a lease.
    pub fn may_hold_leases(&self) -> bool {
        self.map.load(line::HAS_NO_LEASES) != 1
    }

    /// For the owner. It sets this before it sends the reply that grants a lease, which publishes the word, too.
    pub fn set_may_hold_leases(&self, may_hold: bool) {
        self.map.store(line::HAS_NO_LEASES, u64::from(!may_hold));
    }

    /// For a client that lives on, before it closes the line. Closing the socket publishes the word.
    pub fn keep_permits(&self) {
        self.map.store(line::KEEPS_PERMITS, 1);
    }

    pub fn keeps_permits(&self) -> bool {
        self.map.load(line::KEEPS_PERMITS) == 1
    }

    /// Whether all that was sent is in the ring.
    pub fn is_pushed(&self) -> bool {
        self.outbox.is_empty()
    }

    /// The next whole frame, if there is one: its payload's place, for `frame`. What is in the ring is taken once, so that nobody who
    /// sends a long frame keeps this side from others.
    #[inline]
    pub fn next_frame(&mut self) -> Result<Option<Range<usize>>, Gone> {
        if let Some(payload) = self.parse()? {
            return Ok(Some(payload));
        }
        let ready = self.reader.ready(&self.map)?;
        if ready == 0 {
            return Ok(None);
        }
        reserve(&mut self.inbox, ready as usize);
        // SAFETY: only this line accesses its rings' data through `map`, and it is borrowed mutably.
        if unsafe { self.reader.take(&self.map, ready, &mut self.inbox) } {
            self.bell.ring();
        }
        self.parse()
    }

    /// The frames that were found are no longer needed. A side that may now stay idle calls this to free their memory.
    #[inline]
    pub fn release_frames(&mut self) {
        if self.parsed == self.inbox.len() {
            empty(&mut self.inbox);
            self.parsed = 0;
        }
    }

    /// Make room for a frame of so many bytes, of which a part has arrived.
    #[cold]
    fn expect_frame(&mut self, bytes: usize) {
        self.inbox.drain(..std::mem::take(&mut self.parsed));
        if bytes >= HUGE_BUFFER_BYTES && bytes > self.inbox.capacity() {
            // The start of the next frame may arrive with the end of this one.
            let missing = bytes - self.inbox.len() + line::LARGE_RING_BYTES as usize;
            reserve(&mut self.inbox, missing);
        }
    }

    #[inline(always)]
    fn parse(&mut self) -> Result<Option<Range<usize>>, Gone> {
        let rest = &self.inbox[self.parsed..];
        if rest.is_empty() {
            self.release_frames();
            return Ok(None);
        }
        let Some(bytes) = rest.first_chunk::<8>().map(|word| u64::from_le_bytes(*word)) else {
            return Err(Gone);
        };
        if bytes > self.frame_bytes_max as u64 {
            return Err(Gone);
        }
        let end = PREFIX_BYTES + padded(bytes) as usize;
        if rest.len() < end {
            self.expect_frame(end);
            return Ok(None);
        }
        let start = self.parsed + PREFIX_BYTES;
        self.parsed += end;
        Ok(Some(start..start + bytes as usize))
    }

    /// Position behind what this side has taken from the ring.
    #[inline]
    pub fn received(&self) -> u64 {
        self.reader.tail()
    }

    /// What has arrived and `next_frame` has yet to find, in bytes since the line began.
    pub fn unparsed(&self) -> Range<u64> {
        let tail = self.reader.tail();
        tail - (self.inbox.len() - self.parsed) as u64..tail + self.reader.ready(&self.map).unwrap_or(0)
    }

    /// Have `next_frame` find the frame that it has just found once more.
    pub fn unread(&mut self, payload: Range<usize>) {
        self.parsed = payload.start - PREFIX_BYTES;
    }

    /// The buffer that has the frame which `next_frame` has just found, at the same place. Only what follows the frame is copied.
    pub fn take_buffer(&mut self) -> Vec<u8> {
        let rest = self.inbox.split_off(std::mem::take(&mut self.parsed));
        std::mem::replace(&mut self.inbox, rest)
    }

    /// Header and payload of what `next_frame` found. Good until it is called again.
    #[inline]
    pub fn frame(&self, payload: Range<usize>) -> (&Header, &[u8]) {
        let header = &self.inbox[payload.start - FRAME_HEADER_BYTES..payload.start];
        (header.try_into().expect("a header's bytes"), &self.inbox[payload])
    }

    /// Begin to wait, for `look` and `wait_on`.
    #[inline]
    pub fn begin(&mut self) -> Spin {
        self.patience.begin()
    }

    /// The next frame, if it comes while one looks so many times, or as long as that pays.
    #[inline]
    pub fn look(&mut self, spin: &mut Spin, looks: u32) -> Result<Option<Range<usize>>, Gone> {
        loop {
            self.push()?;
            if let Some(payload) = self.next_frame()? {
                self.patience.end(spin, true);
                return Ok(Some(payload));
            }
            if spin.looks() >= looks || !spin.lasts() {
                return Ok(None);
            }
        }
    }

    /// The next frame, if it comes as long as it pays to look. Nobody sleeps.
    pub fn linger(&mut self) -> Result<Option<Range<usize>>, Gone> {
        let mut spin = self.begin();
        let found = self.look(&mut spin, u32::MAX)?;
        if found.is_none() {
            self.patience.end(&spin, false);
        }
        Ok(found)
    }

    /// Wait for the next frame, as long as the bell's descriptor waits, which may be not at all. Rings that were meant for something else
    /// end the wait, too.
    pub fn wait(&mut self) -> Result<Option<Range<usize>>, Gone> {
        let spin = self.begin();
        self.wait_on(spin)
    }

    /// The same after `look`.
    pub fn wait_on(&mut self, spin: Spin) -> Result<Option<Range<usize>>, Gone> {
        self.wait_by(spin, Bell::hear)
    }

    /// As `wait`, for at most so many ms, whatever the bell's descriptor does.
    pub fn listen_for(&mut self, ms: i32) -> Result<Option<Range<usize>>, Gone> {
        self.listen_awake(std::time::Duration::ZERO, ms)
    }

    /// The same, after a spin as in `Patience::begin_for`.
    pub fn listen_awake(&mut self, awake: std::time::Duration, ms: i32) -> Result<Option<Range<usize>>, Gone> {
        let spin = self.patience.begin_for(awake);
        self.wait_by(spin, |bell| if bell.rest(ms) { bell.hear() } else { Heard::Nothing })
    }

    fn wait_by(&mut self, mut patience: Spin, hear: impl FnOnce(&Bell) -> Heard) -> Result<Option<Range<usize>>, Gone> {
        loop {
            let head = self.writer.head();
            self.push()?;
            if let Some(payload) = self.next_frame()? {
                self.patience.end(&patience, true);
                return Ok(Some(payload));
            }
            if self.writer.head() != head {
                // The other side is taking a large frame.
                self.patience.end(&patience, true);
                patience = self.begin();
            }
            if patience.lasts() || !self.may_sleep() {
                continue;
            }
            self.patience.end(&patience, false);
            let heard = hear(&self.bell);
            self.reader.is_awake(&self.map);
            self.push()?;
            let found = self.next_frame()?;
            return match heard {
                // What it said before it went away still counts.
                Heard::Gone if found.is_none() => Err(Gone),
                _ => Ok(found),
            };
        }
    }

    /// As `wait`, without waiting. None: the other side rings when there is something.
    pub fn take(&mut self) -> Result<Option<Range<usize>>, Gone> {
        self.push()?;
        if let Some(found) = self.next_frame()? {
            return Ok(Some(found));
        }
        let heard = self.bell.hear_now();
        loop {
            self.push()?;
            let found = self.next_frame()?;
            if found.is_some() || self.may_sleep() {
                return if found.is_none() && heard == Heard::Gone {
                    Err(Gone)
                } else {
                    Ok(found)
                };
            }
        }
    }

    /// Announce a sleep: from here on the other side rings. False: there is something to do.
    #[inline]
    pub fn may_sleep(&mut self) -> bool {
        self.reader.may_sleep(&self.map) && (self.outbox.is_empty() || self.writer.may_sleep(&self.map))
    }

    /// The same for a side that looks at nothing new before all that it has sent is in the ring.
    #[inline]
    pub fn may_sleep_answering(&mut self) -> bool {
        if self.outbox.is_empty() {
            self.reader.may_sleep(&self.map)
        } else {
            self.writer.may_sleep(&self.map)
        }
    }

    /// The caller was told of a ring. It is taken from the bell only when there are some: that costs a system call each time, and may tell that the other
    /// side is gone.
    pub fn rang(&mut self) -> bool {
        self.unheard += 1;
        self.unheard >= UNHEARD_MAX && self.listen() == Heard::Gone
    }

    /// Whether the other side is gone. The end shows only behind the last ring.
    pub fn has_ended(&mut self) -> bool {
        std::iter::repeat_with(|| self.listen()).find(|heard| *heard != Heard::Ring) == Some(Heard::Gone)
    }

    /// Take note of all rings. They may be more than `unheard`, since epoll reports rings that come together once, and a full socket wakes nobody.
    fn listen(&mut self) -> Heard {
        self.unheard = 0;
        self.bell.hear_now()
    }

    /// What to wait with for the other side's ring.
    pub fn bell(&self) -> &Bell {
        &self.bell
    }
}

#[cfg(test)]
mod tests;
