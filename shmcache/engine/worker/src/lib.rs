//! The only writer of a shard: allocation, the index, eviction, command execution, cross-shard transactions and Lua.
//!
//! Goals: a log record for each effect, and recovery after a kill at any instruction.
//!
//! Not goals: more than one writer; sockets, processes and disks (Python); durability against power loss (the log's tailers).

pub mod ack;
pub mod commands;
pub mod cross;
pub mod deadlines;
pub mod heap;
pub mod index;
pub mod owner;
pub mod parked;
pub mod rdb;
pub mod scripting;
pub mod serving;
