//! The hot path of `shmcache import --follow`: a Redis replication stream becomes frames for the target's workers.
//!
//! Only commands that the engine executes unchanged take this path. Python rewrites or refuses the others.

mod batches;
mod stream;

pub use batches::{Batches, SetFrame};
pub use stream::{Command, CommandStream, Rules, Stop};
