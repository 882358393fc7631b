//! The native threads of the Redis port, and the pub/sub hub.
//!
//! Not a goal: writing to a shard. The port reads shared memory, and sends all other commands to the workers.
#![cfg(target_os = "linux")]

pub mod hub;
pub mod port;
