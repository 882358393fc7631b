//! Whether two hosts have the same entries: a digest per slot, and the keys of slots whose digests differ.
//!
//! A slot's digest is the wrapping sum of its entries' digests, so neither the order of the walk nor the hosts' numbers of shards matter.
//! Tombstones and entries past their deadline are left out: hosts forget them at different times.
//! Elements count under their subkeys. Packed ones have no stamps, so all elements of node 0 count with stamp 0.

use super::elements::TreeWalk;
use super::walk::{KeyBuffer, Sight, Visitor};
use super::{ShardReader, Unread};
use crate::layout::SLOT_COUNT;
use crate::log::record::Record;
use crate::parts::CollectionId;
use crate::slots::{in_scope, slot_of};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed, Xxh3};

/// Bytes of a value that are hashed at a time; the largest value must not need its size in memory.
const PIECE_BYTES: usize = 64 << 10;

/// The digest of one entry: key, value, stamp, node, deadline, kind. Hosts compare it: a change is a change of protocol.
fn entry_digest(sight: &Sight, key: &[u8], piece: &mut Vec<u8>) -> u64 {
    let meta = sight.meta();
    let length = meta.value_bytes() as usize;
    let seed = xxh3_64(key);
    piece.resize(length.min(PIECE_BYTES), 0);
    let value = if length <= PIECE_BYTES {
        sight.value(0, piece);
        xxh3_64_with_seed(piece, seed)
    } else {
        let mut hasher = Xxh3::with_seed(seed);
        for start in (0..length).step_by(PIECE_BYTES) {
            piece.truncate(length - start);
            sight.value(start as u64, piece);
            hasher.update(piece);
        }
        hasher.digest()
    };
    combined(value, stamp_of(sight), sight.deadline, meta.node(), meta.kind_code())
}

/// The same digest for an element of a packed leaf.
fn packed_digest(record: &Record) -> u64 {
    let value = xxh3_64_with_seed(record.value, xxh3_64(record.key));
    combined(value, 0, record.deadline, 0, record.kind as u8)
}

fn combined(value: u64, stamp: u64, deadline: u64, node: u16, kind_code: u8) -> u64 {
    let origin = (node as u64) << 8 | kind_code as u64;
    let mut rest = [0; 32];
    for (room, word) in rest.as_chunks_mut::<8>().0.iter_mut().zip([value, stamp, deadline, origin]) {
        room.copy_from_slice(&word.to_le_bytes());
    }
    xxh3_64(&rest)
}

fn stamp_of(sight: &Sight) -> u64 {
    match sight.meta().is_part() && sight.meta().node() == 0 {
        true => 0,
        false => sight.stamp(),
    }
}

/// One entry of a slot that was asked for.
#[derive(Debug, PartialEq, Eq)]
pub struct SlotEntry {
    pub key: Vec<u8>,
    pub stamp: u64,
    pub node: u16,
    pub digest: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Unlisted {
    Unread(Unread),
    /// There are more entries than were allowed.
    TooMany,
}

/// Sums or lists the digests of the entries that hosts compare.
#[derive(Default)]
struct Digests<'a> {
    now_ms: u64,
    /// The elements of large collections are left out.
    keys_only: bool,
    /// The slots whose entries are listed, with their keys. None: all are summed instead.
    listed: Option<&'a [u8]>,
    max_entries: usize,
    key: KeyBuffer,
    piece: Vec<u8>,
    /// Entries with their slots. Summed ones stay only until their bucket or leaf is validated.
    found: Vec<(u16, SlotEntry)>,
    sums: Vec<u64>,
    trees: Vec<CollectionId>,
}

impl Digests<'_> {
    fn is_expired(&self, deadline: u64) -> bool {
        (1..=self.now_ms).contains(&deadline)
    }

    /// Walk the shard, or stop as soon as more than `max_entries` are listed.
    fn walk(&mut self, shard: &ShardReader) -> Result<(), Unread> {
        let mut cursor = 0;
        loop {
            // A walk may end before a bucket that is busy; to be the first of the next walk is that bucket's second chance.
            cursor = shard.walk(cursor, self)?;
            for mut tree in std::mem::take(&mut self.trees).into_iter().map(TreeWalk::new) {
                while self.go_on() && !tree.advance(shard, self)? {}
            }
            if !self.go_on() || cursor == 0 {
                return Ok(());
            }
        }
    }
}

impl Visitor for Digests<'_> {
    fn mark(&self) -> usize {
        self.found.len()
    }

    fn rewind(&mut self, mark: usize) {
        self.found.truncate(mark);
    }

    fn visit(&mut self, sight: &Sight) {
        if sight.is_tombstone() || self.keys_only && sight.meta().is_part() || self.is_expired(sight.deadline) {
            return;
        }
        let key = sight.key(&mut self.key);
        let slot = slot_of(key);
        if in_scope(self.listed.unwrap_or_default(), slot) {
            let entry = SlotEntry {
                key: self.listed.map_or(Vec::new(), |_| key.to_vec()),
                stamp: stamp_of(sight),
                node: sight.meta().node(),
                digest: entry_digest(sight, key, &mut self.piece),
            };
            self.found.push((slot, entry));
        }
    }

    fn visit_packed(&mut self, record: &Record) {
        if !self.is_expired(record.deadline) {
            let entry = SlotEntry {
                key: self.listed.map_or(Vec::new(), |_| record.key.to_vec()),
                stamp: 0,
                node: 0,
                digest: packed_digest(record),
            };
            self.found.push((slot_of(record.key), entry));
        }
    }

    fn defers_tree(&mut self, collection: CollectionId) {
        if !self.keys_only && in_scope(self.listed.unwrap_or_default(), collection.slot) {
            self.trees.push(collection);
        }
    }

    fn go_on(&mut self) -> bool {
        if self.listed.is_none() {
            for (slot, entry) in self.found.drain(..) {
                let sum = &mut self.sums[slot as usize];
                *sum = sum.wrapping_add(entry.digest);
            }
        }
        self.found.len() <= self.max_entries && self.trees.is_empty()
    }
}

impl ShardReader {
    /// Digest of each slot at `now_ms`. Exact if nothing is written meanwhile; else of some moment of each bucket and leaf.
    pub fn slot_digests(&self, now_ms: u64, keys_only: bool) -> Result<Vec<u64>, Unread> {
        let mut digests = Digests {
            now_ms,
            keys_only,
            sums: vec![0; SLOT_COUNT],
            ..Digests::default()
        };
        digests.walk(self).map(|()| digests.sums)
    }

    /// Entries of the slots whose bits are set (bit s%8 of byte s/8), in no order.
    pub fn slot_entries(
        &self,
        slots: &[u8; SLOT_COUNT / 8],
        now_ms: u64,
        max_entries: usize,
        keys_only: bool,
    ) -> Result<Vec<SlotEntry>, Unlisted> {
        let mut digests = Digests {
            now_ms,
            keys_only,
            listed: Some(slots),
            max_entries,
            ..Digests::default()
        };
        digests.walk(self).map_err(Unlisted::Unread)?;
        if digests.found.len() > max_entries {
            return Err(Unlisted::TooMany);
        }
        Ok(digests.found.into_iter().map(|(_, entry)| entry).collect())
    }
}
