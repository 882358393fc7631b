//! Serving several connections together: receive from all, run their commands, and send to all.
//!
//! The first and last step only do in advance what `Connection::read` and `flush` would do, which handle all that remains.

use super::thread::{Io, READ_BYTES};
use super::uring::{Ring, BATCH};
use smallvec::SmallVec;

/// A smaller batch would save at most one system call in each direction.
const CONNECTIONS_MIN: usize = 3;
/// The extra cache lines keep the buffers in different sets of the processor's cache.
const STRIDE_BYTES: usize = READ_BYTES + 5 * 64;

type Ids = SmallVec<u64, BATCH>;

#[derive(Default)]
pub struct Batches {
    ring: Ring,
    /// Only the pages that have received something take memory.
    rooms: Vec<u8>,
}

impl Io {
    pub(super) fn advance_all(&mut self, due: &[u64]) {
        for group in due.chunks(BATCH) {
            let mut ids = Ids::new();
            for id in group {
                if !ids.contains(id) {
                    ids.push(*id);
                }
            }
            let is_batch = ids.len() >= CONNECTIONS_MIN && self.batches.ring.is_usable();
            if is_batch {
                self.receive_all(&ids);
            }
            ids.retain(|id| self.advance(*id, is_batch));
            if !ids.is_empty() {
                self.send_all(&ids);
            }
        }
    }

    fn receive_all(&mut self, ids: &[u64]) {
        let (Batches { ring, rooms }, connections) = (&mut self.batches, &mut self.connections);
        if rooms.is_empty() {
            *rooms = vec![0; BATCH * STRIDE_BYTES];
        }
        let is_ready = |id: &u64| connections.get(id).is_some_and(|connection| connection.may_read_in_batch());
        let ids: Ids = ids.iter().copied().filter(is_ready).collect();
        let sockets = ids.iter().map(|id| &connections[id].stream.socket);
        let moved = ring.receive(sockets.zip(rooms.chunks_mut(STRIDE_BYTES).map(|room| &mut room[..READ_BYTES])));
        for ((id, room), bytes) in ids.iter().zip(rooms.chunks(STRIDE_BYTES)).zip(moved) {
            if let Some(connection) = connections.get_mut(id).filter(|_| bytes > 0) {
                connection.input.append(&room[..bytes]);
                connection.stream.is_readable = bytes == READ_BYTES;
                connection.note_received(&mut self.cx, Some(bytes));
            }
        }
    }

    fn send_all(&mut self, ids: &[u64]) {
        let connections = ids.iter().map(|id| &self.connections[id]);
        let writes = connections.map(|connection| (&connection.stream.socket, connection.output.rest()));
        for (id, bytes) in ids.iter().zip(self.batches.ring.send(writes)) {
            let connection = self.connections.get_mut(id).expect("it was found");
            connection.output.consume(bytes);
            connection.note_sent(&mut self.cx, bytes);
            connection.flush(&mut self.cx, false);
            self.look_after(*id);
        }
    }
}
