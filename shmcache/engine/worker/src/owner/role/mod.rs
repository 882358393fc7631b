//! The shard's role: primary, replica or one of several writers.

pub mod fencing;
mod replica;
pub(super) mod stale;
