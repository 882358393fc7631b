//! What the Redis port and the coordinators read of the persistence region, which `protocol/shm/persistence.py` draws.

use crate::memory::Pages;
use crate::sync::{fence, Ordering};
use std::fs::File;
use std::os::fd::AsFd;
use std::path::Path;

const WORDS_AT: u64 = 64;
/// The number of the word with the state of the append-only file; 0 if there is none.
pub const STATE: u64 = 2;
/// The number of the word that is 1 while replies wait for the disk.
pub const ALWAYS: u64 = 3;
/// A row for each shard. It begins with the log position up to which everything is on disk.
pub const ROWS_AT: u64 = 576;
pub const ROW_BYTES: u64 = 64;

/// The number of the word in a row by which its worker asks the keeper for a ring after every sync.
pub const WAITING: u64 = 6;

pub struct Disk(Pages);

impl Disk {
    /// None until the instance has such a region.
    pub fn open(path: &Path, shards: usize) -> Option<Disk> {
        Disk::map(path, shards, false)
    }

    /// As `open`, for a caller of `set_waiting`.
    pub fn open_to_wait(path: &Path, shards: usize) -> Option<Disk> {
        Disk::map(path, shards, true)
    }

    fn map(path: &Path, shards: usize, is_writable: bool) -> Option<Disk> {
        let file = File::options().read(true).write(is_writable).open(path).ok()?;
        let region = Pages::map(file.as_fd(), is_writable).ok()?;
        (region.bytes() >= ROWS_AT + ROW_BYTES * shards as u64).then_some(Disk(region))
    }

    /// Read the positions after this call.
    pub fn set_waiting(&self, shard: u16, is_waiting: bool) {
        self.0
            .store(ROWS_AT + ROW_BYTES * u64::from(shard) + 8 * WAITING, is_waiting.into());
        fence(Ordering::SeqCst);
    }

    /// The position up to which the shard's log is on disk.
    pub fn durable(&self, shard: u16) -> u64 {
        self.0.word(ROWS_AT + ROW_BYTES * u64::from(shard))
    }

    pub fn has_aof(&self) -> bool {
        self.0.word(WORDS_AT + 8 * STATE) != 0
    }

    pub fn holds_replies(&self) -> bool {
        self.0.word(WORDS_AT + 8 * ALWAYS) != 0
    }

    /// Whether the append-only file has every shard's log up to its end in `ends`.
    pub fn has(&self, ends: &[u64]) -> bool {
        self.has_aof() && (0..).zip(ends).all(|(shard, &end)| self.durable(shard) >= end)
    }
}
