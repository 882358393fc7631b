//! What a client knows of its connection to a router: the router's clock, and the replies that are owed.

use super::{header as fields, Header};
use crate::bundle;
use shm::clock::monotonic_coarse_us;

/// A token is a ZeroMQ identity of this prefix and 16 random bytes (docs/internals/protocol.md).
pub const SESSION_PREFIX: &[u8; 7] = b"\xffSHMSES";
pub const TOKEN_BYTES: usize = SESSION_PREFIX.len() + 16;

pub struct Session {
    /// By how much the router's monotonic clock is ahead of this host's, at least.
    pub ahead_us: i64,
    /// Afterwards only Python uses the connection.
    pub valid_until_us: u64,
    /// The router keeps replies until it gets CAUGHT_UP.
    pub is_open: bool,
    /// When the last reply came.
    pub heard_us: u64,
    /// Bytes of the largest payload that was sent since nothing was owed.
    pub largest_owed: usize,
    pub(super) owed: usize,
}

impl Session {
    pub(super) fn new() -> Session {
        Session {
            ahead_us: 0,
            valid_until_us: u64::MAX,
            is_open: false,
            heard_us: monotonic_coarse_us(),
            largest_owed: 0,
            owed: 0,
        }
    }

    /// The header as it is sent.
    pub(super) fn flagged(&self, mut header: Header) -> Header {
        if self.is_open && self.owed == 0 {
            header[1] |= fields::CAUGHT_UP;
        }
        header
    }

    pub(super) fn note_request(&mut self, header: &Header, payload: &[u8]) {
        self.owed += bundle::count(header);
        self.largest_owed = self.largest_owed.max(payload.len());
    }

    pub(super) fn note_reply(&mut self, header: Header) {
        self.owed = self.owed.saturating_sub(bundle::count(&header));
        self.heard_us = monotonic_coarse_us();
        if self.owed == 0 {
            self.largest_owed = 0;
        }
    }
}
