//! The native threads of the Redis port and of the router, and the pub/sub hub.
//!
//! Not a goal: writing to a shard. The port and the router read shared memory, and send all other commands to the workers.
#![cfg(target_os = "linux")]

pub mod hub;
pub mod port;
pub mod router;
pub mod sharing;
