//! The classes of a worker process.

pub mod claims;
pub mod decisions;
pub mod owner;
pub mod parked;
pub mod scripts;
pub mod suspended;
pub mod workers;
