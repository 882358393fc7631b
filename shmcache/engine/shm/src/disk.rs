//! What the Redis port reads of the persistence region, which `protocol/shm/persistence.py` draws.

use crate::memory::Pages;
use std::fs::File;
use std::os::fd::AsFd;
use std::path::Path;

const WORDS_AT: u64 = 64;
/// The number of the word with the state of the append-only file; 0 if there is none.
pub const STATE: u64 = 2;
/// A row for each shard. It begins with the log position up to which everything is on disk.
pub const ROWS_AT: u64 = 576;
pub const ROW_BYTES: u64 = 64;

pub struct Disk(Pages);

impl Disk {
    /// None until the instance has such a region.
    pub fn open(path: &Path, shards: usize) -> Option<Disk> {
        let region = Pages::new(File::open(path).ok()?.as_fd()).ok()?;
        (region.bytes() >= ROWS_AT + ROW_BYTES * shards as u64).then_some(Disk(region))
    }

    pub fn has_aof(&self) -> bool {
        self.0.word(WORDS_AT + 8 * STATE) != 0
    }

    /// Whether the append-only file has every shard's log up to its end in `ends`.
    pub fn has(&self, ends: &[u64]) -> bool {
        self.has_aof()
            && (0..)
                .zip(ends)
                .all(|(shard, &end)| self.0.word(ROWS_AT + ROW_BYTES * shard) >= end)
    }
}
