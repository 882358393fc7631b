//! Collection tombstones: how active-active peers agree on the subkeys of a deleted large collection.
//!
//! A later write on another peer can bring a deleted root back. A peer therefore frees a subkey only if a logged
//! collection tombstone covers it. The tombstone covers all subkeys of one collection up to its stamp, which is the
//! stamp of the write that removed the root. Every host applies it, whether or not it still has the root.
//!
//! It is stored like the tombstone of a subkey, so logs, full syncs and snapshots carry it unchanged.

use super::rooted_at;
use crate::owner::Owner;
use shm::failpoint::{pass, FailPoint};
use shm::layout::roots::root_id;
use shm::layout::*;
use shm::log::body::collection_tombstone_key as tombstone_key;
use shm::log::{Effect, Record};
use shm::parts::{id_in, is_part_key, CollectionId};
use shm::slots::slot_of;

/// Roots that the current write has removed. `Owner::applied` logs their collection tombstones.
#[derive(Default)]
pub struct RemovedRoots {
    pub roots: Vec<(CollectionId, u64)>,
    /// Stamp of the deletion that was logged last.
    pub deletion_stamp: u64,
}

impl Owner {
    /// The root at `old` has left the index, replaced by the entry at `new` or deleted.
    pub(super) fn note_removed_root(&mut self, old: Offset, new: Option<Offset>) {
        let Some(collection) = rooted_at(&self.map, old.0) else {
            return;
        };
        let stamp = match new {
            Some(new) if self.meta_of(new).is_tombstone() => return, // A hidden root.
            Some(new) if rooted_at(&self.map, new.0) == Some(collection) => return,
            Some(new) => self.map.stamp(new),
            // A deletion that is redone after a crash was logged by another owner.
            None => self.removed.deletion_stamp.max(self.map.stamp(old)),
        };
        self.removed.roots.push((collection, stamp));
    }

    #[cold]
    pub(in crate::owner) fn log_collection_tombstones(&mut self) {
        let removed = std::mem::take(&mut self.removed.roots);
        // `tick` reports a corrupt region.
        if self.finish_walk().is_err() {
            return;
        }
        for (collection, stamp) in removed {
            // A peer of an earlier release renames a key by giving its collection a second root.
            if !self.collections.roots(collection).is_empty() {
                continue;
            }
            if self.deleted_to(collection) < stamp {
                let origin = Origin {
                    stamp,
                    node: self.node(),
                };
                let tombstone = self.new_tombstone(&tombstone_key(collection), origin);
                self.log_collection_tombstone(collection, origin, tombstone);
            }
            self.collections.delete_to(collection, stamp);
        }
    }

    fn log_collection_tombstone(&mut self, collection: CollectionId, origin: Origin, tombstone: Option<Offset>) {
        let key = tombstone_key(collection);
        self.hold_slot(&key);
        self.with_event(0, |owner| owner.stage_delete(&key, Effect::Delete, origin, false));
        self.log.commit();
        pass(FailPoint::LogPublished);
        if let Some(offset) = tombstone {
            self.link_tombstone(&key, offset);
        }
        self.applied();
    }

    /// Replay a collection tombstone. False if it changes nothing.
    pub(in crate::owner) fn replay_collection_tombstone(&mut self, collection: CollectionId, origin: Origin) -> bool {
        if self.finish_walk().is_err() || self.deleted_to(collection) >= origin.stamp {
            return false;
        }
        let key = tombstone_key(collection);
        let tombstone = self.keeps_tombstones().then(|| self.new_tombstone(&key, origin)).flatten();
        // A record that leaves no trace here would circle between the peers for ever.
        if self.keeps_tombstones() && tombstone.is_none() && self.collections.get(collection).is_none() {
            return false;
        }
        self.log_collection_tombstone(collection, origin, tombstone);
        self.grow_index();
        self.collections.delete_to(collection, origin.stamp);
        if !self.collections.roots(collection).is_empty() {
            self.free_deleted(collection);
        }
        true
    }

    /// The stamp up to which the subkeys of a collection are deleted; 0 if none are.
    pub(super) fn deleted_to(&self, collection: CollectionId) -> u64 {
        let key = tombstone_key(collection);
        let stored = self.index.find(&self.map, self.index.hash(&key), &key);
        // A full shard stores no tombstones.
        let known = self.collections.get(collection).map_or(0, |known| known.deleted_to);
        known.max(stored.map_or(0, |found| self.origin_of(&found).stamp))
    }

    /// Whether a collection tombstone covers this record.
    #[inline]
    pub(in crate::owner) fn is_for_deleted_subkey(&self, record: &Record) -> bool {
        is_part_key(record.key) && record.stamp <= self.deleted_to(id_in(record.key))
    }

    /// Readers find subkeys without the owner, so the deleted ones must be gone before this record brings a root back.
    #[inline]
    pub(in crate::owner) fn prepare_for_root(&mut self, record: &Record) {
        if record.effect != Effect::Set || !record.kind.is_collection() {
            return;
        }
        let Some(id) = root_id(record.value) else { return };
        let slot = slot_of(record.key);
        let collection = CollectionId { slot, id };
        if self.walk.is_some() && self.deleted_to(collection) != 0 {
            let _ = self.finish_walk();
        }
        if self.collections.pending_deletion(collection).is_some() {
            let found = self.index.find(&self.map, self.index.hash(record.key), record.key);
            if found.is_none_or(|found| self.gives_way(&found, record)) {
                self.free_deleted(collection);
            }
        }
    }

    /// Free all subkeys that a collection tombstone covers, at once.
    pub(super) fn free_deleted(&mut self, collection: CollectionId) {
        let Some(stamp) = self
            .collections
            .pending_deletion(collection)
            .filter(|_| !self.is_changing(collection))
        else {
            return;
        };
        self.remove_older(
            collection,
            Origin {
                stamp: stamp + 1,
                node: 0,
            },
            false,
        );
        self.collections.end_deletion(collection);
    }

    /// After the walk of a start: continue what the former owner had begun. Subkeys without a root stay, because
    /// the root may still be on its way from a peer.
    pub(in crate::owner) fn resume_deletions(&mut self) {
        for collection in self.collections.ids() {
            let stamp = self.deleted_to(collection);
            self.collections.delete_to(collection, stamp);
            self.request_review(collection);
        }
    }
}
