//! Pub/sub: the formats of the hub's stream socket, and the Redis port's client of it (docs/internals/protocol.md).

pub mod feed;
pub mod wire;
