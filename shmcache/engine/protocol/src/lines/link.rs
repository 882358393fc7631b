//! Both ways of one who asks: the memory that it shares with a worker, or a connection to a router.

use super::bell::Bell;
use super::wire::Wire;
use super::{Gone, Header, Line, Spin};
use std::ops::Range;

type Found = Result<Option<Range<usize>>, Gone>;

pub enum Link {
    Line(Line),
    Wire(Wire),
}

/// The same of both.
macro_rules! both {
    ($link:expr, $one:ident => $result:expr) => {
        match $link {
            Link::Line($one) => $result,
            Link::Wire($one) => $result,
        }
    };
}

impl Link {
    #[inline]
    pub fn send(&mut self, header: &Header, payload: &[u8]) -> Result<(), Gone> {
        both!(self, one => one.send(header, payload))
    }

    pub fn is_pushed(&self) -> bool {
        both!(self, one => one.is_pushed())
    }

    pub fn wait(&mut self) -> Found {
        both!(self, one => one.wait())
    }

    pub fn take(&mut self) -> Found {
        both!(self, one => one.take())
    }

    #[inline]
    pub fn frame(&self, payload: Range<usize>) -> (&Header, &[u8]) {
        both!(self, one => one.frame(payload))
    }

    #[inline]
    pub fn release_frames(&mut self) {
        both!(self, one => one.release_frames())
    }

    pub fn bell(&self) -> &Bell {
        both!(self, one => one.bell())
    }

    /// As of `Line`. What a router has taken nobody sees: nothing counts as not taken.
    pub fn sent(&self) -> u64 {
        match self {
            Link::Line(line) => line.sent(),
            Link::Wire(_) => 0,
        }
    }

    pub fn taken(&self) -> u64 {
        match self {
            Link::Line(line) => line.taken(),
            Link::Wire(_) => 0,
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
            Link::Wire(_) => Spin::default(),
        }
    }

    /// As of `Line`. A connection tells by itself: nobody looks.
    #[inline]
    pub fn look(&mut self, spin: &mut Spin, looks: u32) -> Found {
        match self {
            Link::Line(line) => line.look(spin, looks),
            Link::Wire(_) => Ok(None),
        }
    }

    /// As of `Line`.
    pub fn linger(&mut self) -> Found {
        match self {
            Link::Line(line) => line.linger(),
            Link::Wire(wire) => wire.take(),
        }
    }

    pub fn wait_on(&mut self, spin: Spin) -> Found {
        match self {
            Link::Line(line) => line.wait_on(spin),
            Link::Wire(wire) => wire.wait(),
        }
    }
}
