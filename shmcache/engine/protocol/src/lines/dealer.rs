//! A DEALER socket of libzmq, used as a line to a router: with CURVE, and in an event loop.

use super::{Gone, Header};
use crate::bundle;
use crate::zmq::{Frame, Socket};
use shm::clock::monotonic_coarse_us;
use std::ops::Range;

pub struct Dealer {
    /// None once Python has taken it back.
    socket: Option<Socket>,
    /// Of the message that was found last.
    frames: Vec<Frame>,
    /// Requests without a reply. libzmq may still hold them, and send them after a reconnect.
    owed: usize,
    heard_us: u64,
    silence_us_max: u64,
}

// SAFETY: shared references only read a received frame, which nothing changes.
#[allow(unsafe_code)]
unsafe impl Sync for Dealer {}

impl Dealer {
    /// After `silence_us_max` without a reply it `is_outdated`.
    pub fn new(socket: Socket, silence_us_max: u64) -> Dealer {
        Dealer {
            socket: Some(socket),
            frames: Vec::new(),
            owed: 0,
            heard_us: monotonic_coarse_us(),
            silence_us_max,
        }
    }

    /// Stop using the socket. Returns the microseconds since the last reply.
    pub fn part(&mut self) -> u64 {
        self.socket = None;
        self.silence_us()
    }

    fn silence_us(&self) -> u64 {
        monotonic_coarse_us() - self.heard_us
    }

    /// Whether Python has to resolve the router's name again first.
    pub fn is_outdated(&self) -> bool {
        self.silence_us() > self.silence_us_max
    }

    pub fn is_answered(&self) -> bool {
        self.owed == 0
    }

    /// Gone: nothing was sent.
    pub fn send(&mut self, header: &Header, payload: &[u8]) -> Result<(), Gone> {
        let socket = self.socket.as_mut().ok_or(Gone)?;
        (socket.send(header, true) && socket.send(payload, false))
            .then(|| self.owed += bundle::count(header))
            .ok_or(Gone)
    }

    /// The next reply. `waits`: as in `Socket::receive`.
    pub fn receive(&mut self, waits: bool) -> Result<Option<Range<usize>>, Gone> {
        let socket = self.socket.as_mut().ok_or(Gone)?;
        while socket.receive(&mut self.frames, 3, waits) {
            // Any other message is skipped.
            if self.frames.len() == 2 && self.frames[0].len() == size_of::<Header>() {
                let replies = bundle::count(self.frame(0..0).0);
                (self.owed, self.heard_us) = (self.owed.saturating_sub(replies), monotonic_coarse_us());
                return Ok(Some(0..self.frames[1].len()));
            }
        }
        Ok(None)
    }

    pub fn frame(&self, payload: Range<usize>) -> (&Header, &[u8]) {
        (
            self.frames[0].first_chunk().expect("`receive` has checked it"),
            &self.frames[1][payload],
        )
    }

    pub fn release_frames(&mut self) {
        self.frames.clear();
    }
}
