//! The ROUTER sockets of a routing thread, or of the hub. Only this module of the router sends or receives by libzmq.

use super::message::{Client, Outlet, Payload, Route, FRAMES_MAX};
use protocol::lines::Header;
use protocol::zmq::{Frame, Socket};
use shm::name_sets::IdHasher;
use std::collections::{HashMap, HashSet};
use std::hash::BuildHasherDefault;
use std::os::fd::RawFd;

/// Public CURVE keys, in Z85.
pub type Keys = HashSet<Vec<u8>>;

pub struct Listener {
    /// Unique in the process.
    pub number: u8,
    pub socket: Socket,
    /// It has signalled, or was used since `receive` last failed, so it may have a message.
    pub is_due: bool,
    /// The descriptors of the connections by which messages have come (`network/unfinished.py`).
    pub heard: HashSet<u64, BuildHasherDefault<IdHasher>>,
    /// The key of each descriptor's latest message. libzmq tells a connection's key in no other way.
    keys: HashMap<u64, Vec<u8>, BuildHasherDefault<IdHasher>>,
    revoked: Keys,
}

impl Listener {
    /// The sender of the next message, whose first frame is its identity. None also for a revoked key's message.
    pub fn receive(&mut self, frames: &mut Vec<Frame>) -> Option<Client> {
        self.is_due = self.socket.receive(frames, FRAMES_MAX + 1, false);
        let mut client = Client::from(&frames.first().filter(|_| self.is_due)?[..]);
        client.push(self.number);
        let last = frames.last()?;
        let (fd, key) = (last.source().map(|fd| fd as u64), last.user_id());
        self.heard.extend(fd);
        if let Some(fd) = fd.filter(|_| !key.is_empty()) {
            key.clone_into(self.keys.entry(fd).or_default());
        }
        (!self.revoked.contains(key)).then_some(client)
    }
}

#[derive(Default)]
pub struct Listeners(pub Vec<Listener>);

impl Listeners {
    pub fn add(&mut self, number: u8, socket: Socket) {
        self.0.push(Listener {
            number,
            socket,
            is_due: true,
            heard: HashSet::default(),
            keys: HashMap::default(),
            revoked: Keys::new(),
        });
    }

    pub fn set_all_due(&mut self) {
        self.0.iter_mut().for_each(|listener| listener.is_due = true);
    }

    /// The connections by which messages have come since the last call, and whether another message waits.
    pub fn take_heard(&mut self, socket: u8) -> (Vec<RawFd>, bool) {
        let Some(listener) = self.numbered(socket) else {
            return Default::default();
        };
        listener.is_due = true;
        (
            listener.heard.drain().map(|fd| fd as RawFd).collect(),
            listener.socket.has_message(),
        )
    }

    /// Drop the messages of exactly these keys from now on. Returns the descriptors that they have used since the last call.
    pub fn revoke(&mut self, socket: u8, revoked: &Keys) -> Vec<RawFd> {
        let Some(listener) = self.numbered(socket) else {
            return Vec::new();
        };
        listener.revoked.clone_from(revoked);
        let used = listener.keys.extract_if(|_, key| revoked.contains(key));
        used.map(|(fd, _)| fd as RawFd).collect()
    }

    pub fn numbered(&mut self, number: u8) -> Option<&mut Listener> {
        self.0.iter_mut().find(|listener| listener.number == number)
    }
}

impl Outlet for Listeners {
    fn send(&mut self, route: &Route, header: &Header, payload: Payload) -> bool {
        let Some(Listener { socket, is_due, .. }) = self.numbered(route.socket()) else {
            return false;
        };
        *is_due = true;
        // Only the first frame can fail, and only with ROUTER_MANDATORY. The hub's sockets drop the message silently.
        if !socket.send(&route.client[..route.client.len() - 1], true) {
            return false;
        }
        route.hops.iter().for_each(|hop| _ = socket.send(hop, true));
        socket.send(header, true);
        match payload {
            Payload::Small(payload) => _ = socket.send(payload, false),
            Payload::Large(queued) => socket.send_last(Frame::of(queued)),
        }
        true
    }
}
