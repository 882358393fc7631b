//! A connection's byte streams, as an adapter at the level of the socket sees them.

use crate::layout::Traffic;
use crate::session::{local_spec, Session, Stats};
use protocol::requests::Parser;
use protocol::table::{Command, COMMANDS};
use std::sync::LazyLock;

/// A request's name ends within so many bytes, if it is the name of a local read.
const NAME_END_BYTES: usize = 48;
/// An empty buffer of replies keeps up to this much memory.
const KEPT_BYTES: usize = 256 << 10;

/// The handshake's request.
pub static GREETING: LazyLock<String> = LazyLock::new(|| {
    let version = crate::READER_VERSION.to_string();
    format!("*3\r\n$6\r\nCLIENT\r\n$3\r\nSHM\r\n${}\r\n{version}\r\n", version.len())
});

#[derive(Default)]
pub struct Handle {
    session: Session,
    traffic: Traffic,
    parser: Parser,
    /// Local replies, of which the client has taken the first `taken` bytes. They precede all that is unread in the socket.
    replies: Vec<u8>,
    taken: usize,
    /// The next bytes must be sent. A TLS library may already have encrypted them for a write that will be repeated.
    has_declined: bool,
    /// The reply of `get`.
    value: Vec<u8>,
}

impl Handle {
    /// Take the reply to `GREETING`. Returns whether reads can be local.
    pub fn attach(&mut self, line: &[u8]) -> bool {
        (self.traffic, self.has_declined, self.taken) = (Traffic::default(), false, 0);
        self.replies.clear();
        // A server sends these before it closes a new connection. They are the client's to report.
        if line.starts_with(b"-DENIED") || line.starts_with(b"-ERR max number of clients") {
            self.replies.extend_from_slice(line);
        }
        self.session.attach(line).is_ok()
    }

    /// Answer the leading reads of bytes that the client is about to send, and return their size.
    #[inline]
    pub fn offer(&mut self, requests: &[u8]) -> usize {
        let mut answered = 0;
        while answered < requests.len() && !self.has_declined {
            match self.answer(&requests[answered..]) {
                Some(bytes) => answered += bytes,
                None => self.has_declined = true,
            }
            self.parser.reset();
        }
        answered
    }

    /// If these bytes continue a request that was partly sent, the permit's counts do not match, whatever they look like.
    #[inline]
    fn answer(&mut self, data: &[u8]) -> Option<usize> {
        if data[0] != b'*' {
            return None;
        }
        // A large write is not parsed beyond its name.
        self.parser.parse(&data[..data.len().min(NAME_END_BYTES)], false).ok()?;
        let spec = local_spec(self.parser.name(data))?;
        let bytes = self.parser.parse(data, false).ok()??;
        let args = self.parser.words(data);
        self.session
            .read(spec, &args, Some(self.traffic), &mut self.replies)
            .then_some(bytes)
    }

    /// Move local replies into the client's buffer, and return their size.
    #[inline]
    pub fn take(&mut self, room: usize, copy: impl FnOnce(&[u8])) -> usize {
        let count = room.min(self.replies.len() - self.taken);
        copy(&self.replies[self.taken..][..count]);
        self.taken += count;
        // Also before the end, for a client that never stops sending before it has read everything.
        if count > 0 && self.taken >= self.replies.len() - self.taken {
            self.replies.drain(..std::mem::take(&mut self.taken));
            self.replies.shrink_to(KEPT_BYTES);
        }
        count
    }

    pub fn sent(&mut self, bytes: usize) {
        self.traffic.requests = self.traffic.requests.wrapping_add(bytes as u64);
        self.has_declined &= bytes == 0;
    }

    pub fn received(&mut self, bytes: usize) {
        self.traffic.replies = self.traffic.replies.wrapping_add(bytes as u64);
    }

    /// Whether the client need not ask the socket if the connection is alive.
    pub fn is_alive(&self) -> bool {
        self.taken < self.replies.len() || self.session.has_permit(self.traffic)
    }

    /// The result of GET; None if it must be sent.
    #[inline]
    pub fn get(&mut self, key: &[u8]) -> Option<Option<&[u8]>> {
        self.value.clear();
        self.value.shrink_to(KEPT_BYTES);
        let spec = &COMMANDS[Command::Get as usize];
        if !self.session.read(spec, &[b"GET", key], Some(self.traffic), &mut self.value) {
            return None;
        }
        // Nil is one line in RESP2 and RESP3.
        let start = self.value.iter().position(|&byte| byte == b'\n')? + 1;
        Some(self.value[start..].strip_suffix(b"\r\n"))
    }

    pub fn stats(&self) -> Stats {
        self.session.stats
    }
}
