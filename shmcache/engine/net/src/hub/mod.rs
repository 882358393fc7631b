//! Pub/sub (docs/internals/protocol.md): the hub's numbering, matching, replay and stream socket, and the Redis port's client.
//!
//! The hub has one thread. It stays in `Hub::serve` until there is work for its Python side, which has the upstream link,
//! the control calls and the ZeroMQ subscriptions.

pub mod channels;
pub mod feed;
pub mod key_events;
mod patterns;
mod peers;
mod remote;
mod replay;
mod serving;
mod table;
#[cfg(test)]
mod tests;

pub use serving::Hub;

/// Settings and limits of one hub. `limits.py` documents the limits.
#[derive(Clone, Copy)]
pub struct Limits {
    pub message_bytes: usize,
    pub queue_frames: usize,
    pub queue_bytes: usize,
    pub replay_messages: usize,
    pub replay_seconds: u64,
    pub replay_bytes: usize,
    pub topics: usize,
    pub patterns: usize,
    pub cached_matches: usize,
    pub tracked_channels: usize,
    pub seen_messages: usize,
    pub hops: u8,
    pub streams: usize,
    pub stream_topics: usize,
}

/// Work for the Python side, in order.
pub enum Work {
    /// For the ZeroMQ subscribers. Python gets it only behind other work, or to check their backlogs first.
    Frame(Vec<u8>),
    /// An XPUB socket has a message.
    Subscriptions,
    /// The number of refused subscriptions so far, at each power of two.
    Refused(u64),
    Unaccepted(std::io::Error),
    // The others occur only while the hub is linked to an upstream.
    Forward {
        kind: u8,
        channel: Vec<u8>,
        payload: Vec<u8>,
        origin: protocol::hub_wire::Origin,
    },
    FirstSubscriber(Vec<u8>),
    LastSubscriber(Vec<u8>),
    /// To be answered once the upstream has confirmed its topic.
    Probe(Vec<u8>),
}

type Names<T> = hashlink::LinkedHashMap<Vec<u8>, T, shm::name_sets::NameHashes>;
