//! Marks: what a transaction over several shards leaves in each log, so that whoever takes the logs knows what belongs together.
//!
//! Each shard's part is a group, and the group begins with a mark: a deletion of a name that no key has, whose value is the list of all shards that have a part
//! (16 bits each). Releases that do not know it find nothing to delete.
//!
//! All marks of a transaction have the same stamp, the *moment* of it. It is larger than every stamp that one of the shards gave before, and every one that
//! they give afterwards is larger still (Lamport 1978). So in each of these logs
//! ```text
//! stamps below the moment | the transaction's part, which has the moment | stamps above it
//! ```
//! and who has read one of these logs up to a stamp that is not below the moment has that part, too. What somebody must still read of the other logs is then one
//! number for each (`Needs`), however many transactions there were.

use super::record::{Effect, HEADER_BYTES};

/// In place of a key. No user's key begins so (`parts.rs`), and a part's name is longer.
pub const KEY: [u8; 5] = [0xff, b'P', 0x00, 0xff, b'x'];

/// Between the largest stamp that the shards gave and the moment: room for what they delete to make room for their parts.
pub const STAMPS_BEFORE: u64 = 1024;

/// A group's mark.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mark {
    /// The moment.
    pub stamp: u64,
    pub node: u16,
    /// The shards.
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
}

/// Up to which stamp the logs of other shards belong to what was read: (shard, stamp), each shard once.
pub type Needs = Vec<(u16, u64)>;

/// Take note of a record's mark, if it is one. `data` begins with the record, whose checksum was checked.
#[inline]
pub fn note(data: &[u8], effect: u8, needs: &mut Needs) {
    let key_at = HEADER_BYTES as usize;
    let lengths = u64::from_le_bytes(data[32..40].try_into().expect("eight bytes"));
    if effect == Effect::Delete as u8 && lengths as u32 as usize == KEY.len() && data[key_at..].starts_with(&KEY) {
        note_mark(data, (lengths >> 32) as usize, needs);
    }
}

#[cold]
fn note_mark(data: &[u8], value_bytes: usize, needs: &mut Needs) {
    let stamp = u64::from_le_bytes(data[16..24].try_into().expect("eight bytes"));
    let value_at = HEADER_BYTES as usize + KEY.len().next_multiple_of(8);
    for shard in data[value_at..value_at + value_bytes].chunks_exact(2) {
        let shard = u16::from_le_bytes([shard[0], shard[1]]);
        match needs.iter_mut().find(|need| need.0 == shard) {
            Some(need) => need.1 = need.1.max(stamp),
            None => needs.push((shard, stamp)),
        }
    }
}
