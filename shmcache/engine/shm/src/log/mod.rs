//! The write log of a shard: a ring of effect records in shared memory, one writer, registered tailers.

pub mod annex;
pub mod block;
pub mod body;
pub mod frame;
pub mod libraries;
pub mod mark;
pub mod merge;
pub mod moved;
pub mod pacing;
pub mod pattern_deletion;
pub mod record;
pub mod ring;
pub mod segment;
pub mod shipped;
mod skim;
pub mod splice;
pub mod split;
pub mod steps;
pub mod summary;
pub mod sweep;
pub mod tailer;
pub mod waiting;
pub mod writer;

pub use body::Body;
pub use frame::FrameError;
pub use record::{Effect, Record};
pub use tailer::{LogTailer, TailError};
pub use writer::LogWriter;
