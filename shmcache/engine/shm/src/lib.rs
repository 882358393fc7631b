//! The formats of a shard in shared memory, and everything that reads them without a lock: the index, the write log, hints and pins.
//!
//! Goals: readers that never block and never trust, a writer that may die at any instruction, and a bound on everything.
//!
//! Not goals: commands (`protocol`, `reads`), allocation and eviction (`worker`), names of regions, processes and disks (Python).

pub mod acks;
pub mod bucket;
pub mod caches;
pub mod claims;
pub mod clock;
pub mod compact;
pub mod curve;
pub mod databases;
pub mod disk;
pub mod entropy;
pub mod envelope;
pub mod events;
pub mod failpoint;
pub mod forks;
pub mod glob;
pub mod grace;
pub mod hints;
pub mod intents;
pub mod layout;
pub mod log;
pub mod memory;
pub mod name_sets;
pub mod parts;
pub mod pins;
pub mod presence;
pub mod reader;
pub mod samples;
pub mod served;
pub mod slots;
pub mod slowdown;
pub mod stream;
pub mod sync;
pub mod system;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod tree;
