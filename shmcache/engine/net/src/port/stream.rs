//! A connection's socket, with or without TLS, and its buffers.

use super::tls::Session;
use protocol::lines::buffers;
use protocol::sockets;
use std::io;
use std::os::fd::OwnedFd;

/// An empty buffer keeps up to this much memory, until the connection is idle.
const KEPT_BYTES: usize = 8 << 10;
/// Read at a time from a client that sends much. It exceeds a full queue, because each read ends a wave.
const BULK_READ_BYTES: usize = 320 << 10;
/// Plaintext of a TLS record.
const RECORD_BYTES: usize = 16 << 10;

#[inline]
pub fn empty<T>(buffer: &mut Vec<T>) {
    buffer.clear();
    if buffer.capacity() * size_of::<T>() > KEPT_BYTES {
        *buffer = Vec::new();
    }
}

/// Bytes that are appended at the end and consumed from the front.
#[derive(Default)]
pub struct Buffer {
    pub data: Vec<u8>,
    at: usize,
}

impl Buffer {
    #[inline]
    pub fn rest(&self) -> &[u8] {
        &self.data[self.at..]
    }

    #[inline]
    pub fn append(&mut self, bytes: &[u8]) {
        buffers::reserve(&mut self.data, bytes.len());
        self.data.extend_from_slice(bytes);
    }

    /// Consume bytes, and return the memory that has them. Only the later bytes are copied.
    pub fn take_front(&mut self, bytes: usize) -> Vec<u8> {
        let data = self.rest()[bytes..].to_vec();
        std::mem::replace(self, Buffer { data, at: 0 }).data
    }

    /// Make room for a request of so many bytes, in huge pages: these are faster to fill and to free.
    #[cold]
    pub fn expect(&mut self, bytes: usize) {
        let missing = bytes.saturating_sub(self.rest().len()) + BULK_READ_BYTES;
        if missing > self.data.spare_capacity_mut().len() && self.data.try_reserve(missing).is_ok() {
            shm::system::prefer_huge_pages(&mut self.data.spare_capacity_mut()[..missing]);
        }
    }

    #[inline]
    pub fn consume(&mut self, bytes: usize) {
        self.at += bytes;
        if self.at == self.data.len() {
            buffers::empty(&mut self.data);
            self.at = 0;
        } else if self.at >= KEPT_BYTES && self.at >= self.data.len() / 2 {
            // The next connection gets this memory while it is in the processor's cache.
            self.data.drain(..std::mem::take(&mut self.at));
            self.data.shrink_to_fit();
        }
    }
}

pub struct Stream {
    pub tls: Option<Session>,
    pub socket: OwnedFd,
    /// The socket may have bytes. Epoll reports each arrival once.
    pub is_readable: bool,
    /// The peer has closed its side; bytes may still be unread.
    pub has_hung_up: bool,
    /// The last write was incomplete, and epoll has not reported room since.
    pub is_full: bool,
    /// Epoll was asked to report when the socket has room.
    pub awaits_room: bool,
}

impl Drop for Stream {
    /// Closing a socket with unread input discards what is corked, so that is sent first.
    fn drop(&mut self) {
        self.tls = None;
        sockets::end_writes(&self.socket);
    }
}

impl Stream {
    /// Append what has arrived. None: nothing; 0: the end. It passes through `room` so that `into` stays small, unless much is expected.
    #[inline]
    pub fn receive(&mut self, room: &mut [u8], into: &mut Vec<u8>, is_bulk: bool) -> Option<usize> {
        if is_bulk && self.tls.is_none() {
            let count = sockets::append(&self.socket, into, BULK_READ_BYTES, sockets::RecvFlags::DONTWAIT).unwrap_or(Some(0));
            self.is_readable = count.is_some_and(|count| count == BULK_READ_BYTES || self.has_hung_up);
            return count;
        }
        let (count, may_have_more) = match &mut self.tls {
            None => {
                let count = sockets::receive(&self.socket, room).unwrap_or(Some(0));
                (count, count == Some(room.len()))
            }
            Some(tls) => {
                // OpenSSL reads ahead by a full record. It has emptied the socket if it returns less, and keeps nothing
                // before or after: with a record at hand, it does not read the socket at all.
                let had_pending = tls.has_pending();
                let count = tls.receive(room);
                let is_large = count.is_some_and(|count| count >= RECORD_BYTES / 2);
                (count, had_pending || is_large || tls.has_pending())
            }
        };
        self.is_readable = count.is_some() && (may_have_more || self.has_hung_up);
        into.extend_from_slice(&room[..count?]);
        count
    }

    /// Send as much as the socket takes, and return how much that was.
    #[inline]
    pub fn send(&mut self, output: &mut Buffer) -> io::Result<usize> {
        let mut sent = 0;
        while !self.is_full && !output.rest().is_empty() {
            let count = match &mut self.tls {
                None => sockets::send(&self.socket, output.rest())?,
                Some(tls) => tls.send(output.rest())?,
            };
            self.is_full = count == 0;
            output.consume(count);
            sent += count;
        }
        Ok(sent)
    }
}
