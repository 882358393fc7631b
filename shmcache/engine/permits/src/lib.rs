//! Local reads for Redis clients: the gateway's permits, and the reads under them (docs/internals/library.md).
//!
//! Goal: a local read returns the bytes that the port would have sent. In any doubt the request is sent.
//!
//! Not goals: sockets, threads, waiting, retries, redirects and parsing replies. The Redis client keeps those jobs.

pub mod handle;
pub mod issuer;
pub mod layout;
mod mappings;
pub mod reason;
pub mod session;
pub mod view;

/// What this library can read. Increase it, and `OLDEST_READER_VERSION` with it, when the regions, the view or a local
/// command's reply change so that an earlier library would answer differently. `shm::layout::LAYOUT_VERSION` is too coarse for that.
pub const READER_VERSION: u64 = 1;
/// A gateway refuses earlier libraries, which then send every request.
pub const OLDEST_READER_VERSION: u64 = 1;
