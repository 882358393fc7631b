//! Marks: the records that tie the parts of a cross-shard transaction together.
//!
//! Each shard logs its part as a group, which begins with a mark. The mark lists all shards that have a part, with 16 bits each.
//!
//! All marks of a transaction have the same stamp. It is larger than every earlier stamp of these shards, and smaller than
//! every later one (Lamport 1978). So a reader that has reached this stamp in one of the logs has that log's part, and one
//! stamp for each log (`Needs`) says what it still lacks, however many transactions there were.

use super::body::MARK_KEY;
use super::record::record_bytes;

/// A cross-shard transaction skips this many stamps before its own, for the evictions that make room for it.
pub const STAMPS_BEFORE: u64 = 1024;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mark {
    pub stamp: u64,
    pub node: u16,
    pub value: Vec<u8>,
}

impl Mark {
    pub fn new(stamp: u64, node: u16, shards: &[u16]) -> Mark {
        Mark {
            stamp,
            node,
            value: shards.iter().flat_map(|shard| shard.to_le_bytes()).collect(),
        }
    }

    pub fn record_bytes(&self) -> u64 {
        record_bytes(MARK_KEY.len(), self.value.len())
    }
}

/// Pairs of a shard and the stamp up to which its log must be read to complete the transactions seen so far.
pub type Needs = Vec<(u16, u64)>;

/// Record in `needs` that the logs of these `shards` must be read up to `stamp`.
#[cold]
pub fn add_needs(shards: &[u8], stamp: u64, needs: &mut Needs) {
    for shard in shards.as_chunks::<2>().0 {
        let shard = u16::from_le_bytes([shard[0], shard[1]]);
        match needs.iter_mut().find(|need| need.0 == shard) {
            Some(need) => need.1 = need.1.max(stamp),
            None => needs.push((shard, stamp)),
        }
    }
}
