//! A DEALER socket of libzmq, used as a line to a router: with CURVE, and in an event loop.

use super::{Gone, Header, Session, TcpWatch};
use crate::zmq::{Frame, Socket};
use std::ops::Range;

pub struct Dealer {
    /// None once Python has taken it back.
    socket: Option<Socket>,
    /// Of the message that was found last.
    frames: Vec<Frame>,
    /// The socket never reconnects, but accepts messages after its connection has ended.
    watch: TcpWatch,
    pub(super) session: Session,
}

// SAFETY: shared references only read a received frame, which nothing changes.
#[allow(unsafe_code)]
unsafe impl Sync for Dealer {}

impl Dealer {
    pub fn new(socket: Socket, watch: TcpWatch) -> Dealer {
        Dealer {
            socket: Some(socket),
            frames: Vec::new(),
            watch,
            session: Session::new(),
        }
    }

    /// Stop using the socket.
    pub fn part(&mut self) {
        self.socket = None;
    }

    /// Otherwise libzmq may still hold a request.
    pub fn is_answered(&self) -> bool {
        self.session.owed == 0
    }

    /// Gone: nothing was sent.
    pub fn send(&mut self, header: &Header, payload: &[u8]) -> Result<(), Gone> {
        let socket = self.socket.as_mut().filter(|_| self.watch.is_open()).ok_or(Gone)?;
        (socket.send(&self.session.flagged(*header), true) && socket.send(payload, false))
            .then(|| self.session.note_request(header, payload))
            .ok_or(Gone)
    }

    /// The next reply. `waits`: as in `Socket::receive`.
    pub fn receive(&mut self, waits: bool) -> Result<Option<Range<usize>>, Gone> {
        let socket = self.socket.as_mut().ok_or(Gone)?;
        while socket.receive(&mut self.frames, 3, waits) {
            // Any other message is skipped.
            if self.frames.len() == 2 && self.frames[0].len() == size_of::<Header>() {
                self.session.note_reply(*self.frame(0..0).0);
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
