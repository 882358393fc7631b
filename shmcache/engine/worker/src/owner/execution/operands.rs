//! Operands: the keys that a command, a transaction or a script works with. Making room for it never evicts them.
//!
//! They are known by their hashes, so a collision merely spares another key. A command with one key registers nothing outside a group:
//! the write itself keeps that key (`Owner::keep`).
//!
//! While a unit waits for room, other shards evict for it too. So its worker has each shard *spare* the unit's keys until it has run.

use crate::owner::Owner;
use protocol::table::Spec;
use protocol::Args;
use shm::name_sets::IdHasher;
use shm::parts::CollectionId;
use std::collections::{HashMap, HashSet};
use std::hash::BuildHasherDefault;

/// The memory of a larger set is freed when its unit ends.
const KEPT_HASHES_MAX: usize = 256;
/// Beyond so many, a unit registers only keys that exist.
const UNCHECKED_HASHES_MAX: usize = 1 << 16;

type Hashes = HashSet<u64, BuildHasherDefault<IdHasher>>;

/// The keys of a waiting unit in this shard.
struct Spared {
    hashes: Hashes,
    bytes: u64,
    /// Unix ms. The unit's worker may be killed before it releases them.
    until_ms: u64,
}

#[derive(Default)]
pub(super) struct Operands {
    /// Hashes of keys, and ids of collections.
    running: Hashes,
    /// They belong to a command outside a group, and outlast the groups that it opens.
    is_of_command: bool,
    /// By the token of the waiting unit.
    spared: HashMap<u64, Spared>,
}

impl Operands {
    fn clear(&mut self) {
        self.is_of_command = false;
        self.running.clear();
        self.running.shrink_to(KEPT_HASHES_MAX);
    }
}

impl Owner {
    /// Register the keys of a command that is about to run.
    #[inline]
    pub(crate) fn note_operands(&mut self, spec: &Spec, args: &Args) {
        if self.in_group() || spec.keys.1 != 1 || spec.numkeys != 0 || spec.named.is_some() {
            self.note_keys_of(spec, args);
        }
    }

    #[inline(never)]
    fn note_keys_of(&mut self, spec: &Spec, args: &Args) {
        spec.key_positions(args).for_each(|at| self.note_operand(args[at]));
    }

    /// Do not evict this key before the open group ends, or else the running command.
    pub(crate) fn note_operand(&mut self, key: &[u8]) {
        if !self.evicts() {
            return;
        }
        let hash = self.index.hash(key);
        if self.execution.operands.running.len() < UNCHECKED_HASHES_MAX || self.index.find(&self.map, hash, key).is_some() {
            self.execution.operands.running.insert(hash);
            self.execution.operands.is_of_command |= !self.in_group();
        }
    }

    /// The same for a large collection, with or without a root.
    pub(in crate::owner) fn note_collection_operand(&mut self, collection: CollectionId) {
        self.add_collection_operand(collection);
        self.execution.operands.is_of_command |= !self.in_group();
    }

    /// Do not evict this collection before the records that are being applied end.
    pub(in crate::owner) fn add_collection_operand(&mut self, collection: CollectionId) {
        self.execution.operands.running.insert(collection.id);
    }

    pub(in crate::owner) fn is_collection_operand(&self, collection: CollectionId) -> bool {
        self.execution.operands.running.contains(&collection.id)
    }

    #[inline]
    pub(in crate::owner) fn end_group_operands(&mut self) {
        if !self.execution.operands.is_of_command && !self.execution.operands.running.is_empty() {
            self.execution.operands.clear();
        }
    }

    pub(in crate::owner) fn spared_bytes(&self) -> u64 {
        self.execution.operands.spared.values().map(|spared| spared.bytes).sum()
    }

    pub(in crate::owner) fn expire_spared(&mut self) {
        self.execution
            .operands
            .spared
            .retain(|_, spared| spared.until_ms > self.now_ms);
    }

    /// A command has ended.
    #[inline]
    pub(crate) fn release_operands(&mut self) {
        if self.execution.operands.is_of_command && !self.in_group() {
            self.execution.operands.clear();
        }
    }

    /// Whether the running unit, or one that waits, works with this key.
    pub(in crate::owner) fn is_operand(&self, key: &[u8]) -> bool {
        let Operands { running, spared, .. } = &self.execution.operands;
        if running.is_empty() && spared.is_empty() {
            return false;
        }
        let hash = self.index.hash(key);
        running.contains(&hash) || spared.values().any(|spared| spared.hashes.contains(&hash))
    }

    /// Evict none of these keys for `duration_ms`, or until the next call with this token. The supervisor sees their size at once.
    pub fn spare(&mut self, token: u64, keys: &[&[u8]], duration_ms: u64) {
        self.set_time();
        let mut spared = Spared {
            hashes: Hashes::default(),
            bytes: 0,
            until_ms: self.now_ms.saturating_add(duration_ms),
        };
        for key in keys {
            let hash = self.index.hash(key);
            if let Some(found) = self.index.find(&self.map, hash, key).filter(|_| spared.hashes.insert(hash)) {
                spared.bytes += self.bytes_of(&found);
            }
        }
        if spared.hashes.is_empty() {
            self.execution.operands.spared.remove(&token);
        } else {
            self.execution.operands.spared.insert(token, spared);
        }
        self.publish_figures();
    }
}
