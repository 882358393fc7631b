//! What a coordinator needs to know about the other worker processes. The engine itself knows no processes.

use protocol::lines::Line;
use shm::log::pacing::WatchedLog;
use shm::memory::ReaderMap;
use shm::reader::ShardReader;

pub trait Workers: Send + Sync {
    /// A new channel to a shard's worker; None if the worker has not accepted it yet. Only the first call for a
    /// channel waits.
    fn open(&mut self, shard: u16) -> Option<Line>;

    /// Whether the shard's worker is stopped, by a signal or a debugger.
    fn is_stopped(&mut self, shard: u16) -> bool;

    /// Whether the shard has a worker that serves, and that is not stopped.
    fn is_running(&mut self, shard: u16) -> bool;

    /// None if the shard has no log yet.
    fn watch_log(&mut self, shard: u16) -> Option<WatchedLog>;

    /// The header of the shard's data region; None if it has none yet.
    fn map_header(&mut self, shard: u16) -> Option<ReaderMap>;

    /// None if the shard has no data region yet.
    fn open_reader(&mut self, shard: u16) -> Option<ShardReader>;
}
