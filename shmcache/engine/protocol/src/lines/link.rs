//! How a client sends requests: through the memory that it shares with a worker, or by a connection to a router.

use super::wire::Wire;
use super::{Dealer, Gone, Header, Line, Session, Spin};
use std::ops::Range;
use std::os::fd::{AsRawFd, RawFd};

type Found = Result<Option<Range<usize>>, Gone>;

pub enum Link {
    Line(Line),
    Wire(Wire),
    Dealer(Dealer),
}

/// The same for each kind.
macro_rules! each {
    ($link:expr, $one:ident => $result:expr) => {
        match $link {
            Link::Line($one) => $result,
            Link::Wire($one) => $result,
            Link::Dealer($one) => $result,
        }
    };
}

impl Link {
    /// None for shared memory.
    #[inline]
    pub fn session(&self) -> Option<&Session> {
        match self {
            Link::Line(_) => None,
            Link::Wire(Wire { session, .. }) | Link::Dealer(Dealer { session, .. }) => Some(session),
        }
    }

    pub fn session_mut(&mut self) -> Option<&mut Session> {
        match self {
            Link::Line(_) => None,
            Link::Wire(Wire { session, .. }) | Link::Dealer(Dealer { session, .. }) => Some(session),
        }
    }

    #[inline]
    pub fn send(&mut self, header: &Header, payload: &[u8]) -> Result<(), Gone> {
        each!(self, one => one.send(header, payload))
    }

    /// As `send`, for a further request of the same call. It may stay unsent until `wait`.
    pub fn send_more(&mut self, header: &Header, payload: &[u8]) -> Result<(), Gone> {
        let Link::Wire(wire) = self else { return self.send(header, payload) };
        wire.queue(header, payload);
        Ok(())
    }

    /// False if a request could still go out after its caller has given up.
    pub fn is_pushed(&self) -> bool {
        match self {
            Link::Line(line) => line.is_pushed(),
            Link::Wire(wire) => wire.is_pushed(),
            Link::Dealer(dealer) => dealer.is_answered(),
        }
    }

    pub fn wait(&mut self) -> Found {
        match self {
            Link::Line(line) => line.wait(),
            Link::Wire(wire) => wire.wait(),
            Link::Dealer(dealer) => dealer.receive(true),
        }
    }

    pub fn take(&mut self) -> Found {
        match self {
            Link::Line(line) => line.take(),
            Link::Wire(wire) => wire.take(),
            Link::Dealer(dealer) => dealer.receive(false),
        }
    }

    #[inline]
    pub fn frame(&self, payload: Range<usize>) -> (&Header, &[u8]) {
        each!(self, one => one.frame(payload))
    }

    #[inline]
    pub fn release_frames(&mut self) {
        each!(self, one => one.release_frames())
    }

    /// What to wait for. Python has a dealer's descriptor itself.
    pub fn fd(&self) -> RawFd {
        match self {
            Link::Line(line) => line.bell().as_raw_fd(),
            Link::Wire(wire) => wire.bell().as_raw_fd(),
            Link::Dealer(_) => -1,
        }
    }

    /// As of `Line`. What a router has taken nobody sees: nothing counts as not taken.
    pub fn sent(&self) -> u64 {
        match self {
            Link::Line(line) => line.sent(),
            Link::Wire(_) | Link::Dealer(_) => 0,
        }
    }

    pub fn taken(&self) -> u64 {
        match self {
            Link::Line(line) => line.taken(),
            Link::Wire(_) | Link::Dealer(_) => 0,
        }
    }

    /// As of `Line`. Leases that were taken through a router do not end with the connection.
    pub fn may_hold_leases(&self) -> bool {
        matches!(self, Link::Line(line) if line.may_hold_leases())
    }

    #[inline]
    pub fn begin(&mut self) -> Spin {
        match self {
            Link::Line(line) => line.begin(),
            Link::Wire(_) | Link::Dealer(_) => Spin::default(),
        }
    }

    /// As of `Line`. A connection tells by itself: nobody looks.
    #[inline]
    pub fn look(&mut self, spin: &mut Spin, looks: u32) -> Found {
        match self {
            Link::Line(line) => line.look(spin, looks),
            Link::Wire(_) | Link::Dealer(_) => Ok(None),
        }
    }

    /// As of `Line`.
    pub fn linger(&mut self) -> Found {
        match self {
            Link::Line(line) => line.linger(),
            // The tasks of a loop share it, so the next reply may be another task's.
            Link::Wire(_) | Link::Dealer(_) => Ok(None),
        }
    }

    pub fn wait_on(&mut self, spin: Spin) -> Found {
        match self {
            Link::Line(line) => line.wait_on(spin),
            _ => self.wait(),
        }
    }
}
