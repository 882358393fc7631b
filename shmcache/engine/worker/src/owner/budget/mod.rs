//! The memory limit, and how a write gets room within it.

pub mod admission;
pub mod clearance;
pub mod limit;
mod moving;
mod private_memory;
pub(super) mod release;
pub(super) mod room;
pub mod shortage;
