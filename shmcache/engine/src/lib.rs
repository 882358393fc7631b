//! The native engine of shmcache: one shard of a cache in shared memory.
//!
//! Goals: one writer per shard, readers that never block and never trust, an owner that may die at any instruction, a
//! log record for each effect, a bound on everything.
//!
//! Not goals: making sockets, processes, topology, disks (the Python around it has those); durability against power loss (the log's tailers do
//! that); more than one writer.
#![deny(unsafe_code)]

pub mod acl;
#[cfg(feature = "python")]
mod bindings;
pub mod bucket;
pub mod clock;
pub mod commands;
pub mod compact;
pub mod cross;
pub mod curve;
pub mod databases;
pub mod deadlines;
pub mod dispatch;
pub mod entropy;
pub mod envelope;
pub mod failpoint;
pub mod forks;
pub mod grace;
pub mod heap;
pub mod hints;
pub mod hub;
pub mod index;
pub mod intents;
pub mod layout;
pub mod lines;
pub mod log;
pub mod memory;
pub mod name_sets;
pub mod owner;
pub mod parked;
pub mod parts;
pub mod pins;
pub mod plan;
pub mod port;
pub mod presence;
pub mod rdb;
pub mod reader;
pub mod reads;
pub mod resp;
pub mod samples;
pub mod scripting;
pub mod served;
pub mod slots;
pub mod sockets;
pub mod sync;
#[cfg(test)]
pub mod testing;
