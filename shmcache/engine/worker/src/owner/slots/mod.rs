//! The hash slots that the shard owns and that its node serves.

pub(super) mod census;
pub(crate) mod serving;
mod transfer;
