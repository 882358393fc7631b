//! The connections to the stream socket and their output queues.

use super::{Limits, Names};
use protocol::hub_wire::Records;
use protocol::sockets::{Epoll, READABLE, WRITABLE};
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice, Write};
use std::net::Shutdown;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;

/// Records of one `writev`.
const WRITE_RECORDS_MAX: usize = 256;

pub struct Peer {
    pub socket: UnixStream,
    pub records: Records,
    /// How often it has subscribed to each topic or probe.
    pub topics: Names<u64>,
    /// It carries many clients, so its queue is limited only in bytes.
    pub is_multiplexed: bool,
    /// The topics whose losses it has been notified of since its queue last had room.
    pub gaps: Names<()>,
    /// Records are shared among their subscribers.
    queue: VecDeque<Arc<[u8]>>,
    queue_bytes: usize,
    /// Of the first record.
    sent: usize,
    /// The socket is full, and epoll reports when it has room.
    is_blocked: bool,
}

impl Peer {
    /// Writes as much as the socket takes.
    pub fn write(&mut self, poll: &Epoll) {
        let is_blocked = loop {
            let Some(first) = self.queue.front() else { break false };
            let mut slices: SmallVec<IoSlice, 8> = SmallVec::new();
            slices.push(IoSlice::new(&first[self.sent..]));
            slices.extend(
                self.queue
                    .iter()
                    .take(WRITE_RECORDS_MAX)
                    .skip(1)
                    .map(|record| IoSlice::new(record)),
            );
            let written = (&self.socket).write_vectored(&slices);
            drop(slices);
            match written {
                Ok(bytes) => self.sent += bytes,
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => break true,
                Err(_) => self.abort(),
            }
            while let Some(bytes) = self
                .queue
                .front()
                .map(|record| record.len())
                .filter(|&bytes| bytes <= self.sent)
            {
                self.queue.pop_front();
                self.sent -= bytes;
                self.queue_bytes -= bytes;
            }
        };
        if is_blocked != self.is_blocked {
            self.is_blocked = is_blocked;
            let events = if is_blocked { READABLE | WRITABLE } else { READABLE };
            if poll.modify(&self.socket, self.socket.as_raw_fd() as u64, events).is_err() {
                self.abort();
            }
        }
    }

    /// Reading finds the end of the stream and removes the peer.
    fn abort(&mut self) {
        let _ = self.socket.shutdown(Shutdown::Both);
        (self.queue, self.queue_bytes, self.sent) = (VecDeque::new(), 0, 0);
    }
}

pub struct Peers {
    pub poll: Epoll,
    limits: Limits,
    by_fd: Vec<Option<Box<Peer>>>,
    pub count: usize,
    /// Those with records that no write has been tried for.
    unwritten: Vec<RawFd>,
}

impl Peers {
    pub fn new(limits: Limits) -> io::Result<Peers> {
        Ok(Peers {
            poll: Epoll::new()?,
            limits,
            by_fd: Vec::new(),
            count: 0,
            unwritten: Vec::new(),
        })
    }

    /// Closes a connection that is over the limit.
    pub fn add(&mut self, socket: UnixStream) {
        let fd = socket.as_raw_fd();
        if self.count >= self.limits.streams || socket.set_nonblocking(true).is_err() || self.poll.add_level(fd).is_err() {
            return;
        }
        self.by_fd.resize_with(self.by_fd.len().max(fd as usize + 1), || None);
        self.by_fd[fd as usize] = Some(Box::new(Peer {
            socket,
            records: Records::default(),
            topics: Names::default(),
            is_multiplexed: false,
            gaps: Names::default(),
            queue: VecDeque::new(),
            queue_bytes: 0,
            sent: 0,
            is_blocked: false,
        }));
        self.count += 1;
    }

    pub fn get(&mut self, fd: RawFd) -> Option<&mut Peer> {
        self.by_fd.get_mut(fd as usize)?.as_deref_mut()
    }

    pub fn remove(&mut self, fd: RawFd) -> Option<Box<Peer>> {
        let peer = self.by_fd.get_mut(fd as usize)?.take()?;
        self.poll.remove(&fd);
        self.count -= 1;
        Some(peer)
    }

    /// Queues a record, or drops it if the queue is full. Returns true for a loss that no subscriber will report.
    ///
    /// A multiplexed connection loses only messages. It is closed when replies fill its queue to twice the limit.
    pub fn put(&mut self, fd: RawFd, record: &Arc<[u8]>, is_message: bool) -> bool {
        let Some(Some(peer)) = self.by_fd.get_mut(fd as usize) else {
            return false;
        };
        if !peer.is_blocked && peer.queue.len() >= self.limits.queue_frames.min(WRITE_RECORDS_MAX) {
            peer.write(&self.poll);
        }
        if !peer.is_multiplexed {
            if peer.queue.len() >= self.limits.queue_frames.max(1) || peer.queue_bytes >= self.limits.queue_bytes {
                return false;
            }
        } else if peer.queue_bytes >= self.limits.queue_bytes {
            if is_message {
                return true;
            } else if peer.queue_bytes >= 2 * self.limits.queue_bytes {
                peer.abort();
                return false;
            }
        } else if !peer.gaps.is_empty() {
            peer.gaps = Names::default();
        }
        if peer.queue.is_empty() {
            self.unwritten.push(fd);
        }
        peer.queue_bytes += record.len();
        peer.queue.push_back(record.clone());
        false
    }

    /// Writes the new records, then all of `last`: subscribers get a message no later than its publisher gets the reply.
    pub fn write(&mut self, last: Option<RawFd>) {
        for fd in self.unwritten.drain(..).filter(|&fd| Some(fd) != last).chain(last) {
            if let Some(Some(peer)) = self.by_fd.get_mut(fd as usize) {
                peer.write(&self.poll);
            }
        }
    }

    /// Closes all connections after one more write.
    pub fn close(&mut self) {
        self.by_fd.drain(..).flatten().for_each(|mut peer| peer.write(&self.poll));
        self.count = 0;
    }
}
