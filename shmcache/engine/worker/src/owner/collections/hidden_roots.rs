//! Hidden roots: on active-active peers, a large collection without elements is a missing key.
//!
//! Concurrent writes can leave a root without subkeys, for example when two peers each remove one of two fields.
//! A root also looks empty while a full sync is still delivering its subkeys. A peer cannot tell these cases apart,
//! so it must not delete the key. It replaces the root with a tombstone that has the same stamp and node and keeps
//! the root's contents. When a subkey arrives, the root comes back.
//!
//! Both steps are logged with the root's own stamp. Peers ignore such records and decide for themselves.
//! Replicas and other readers of the log follow them.

use super::{rooted_at, value_at};
use crate::index::Found;
use crate::owner::Owner;
use shm::events::event;
use shm::failpoint::{pass, FailPoint};
use shm::layout::roots::{has_long_names, root_id, root_value, HiddenRoot, HIDDEN_ROOT_BYTES};
use shm::layout::*;
use shm::log::{Effect, Record};
use shm::parts::CollectionId;
use shm::slots::slot_of;
use std::collections::{BTreeSet, HashMap};

/// Both members have at most one element for each root or tombstone of the index, or for one that has just left it.
#[derive(Default)]
pub struct HiddenRoots {
    keys: HashMap<CollectionId, Vec<u8>>,
    /// Collections whose root may have to be hidden or restored at the next tick.
    to_review: BTreeSet<CollectionId>,
}

impl Owner {
    /// A root or subkey of this collection has changed.
    pub(in crate::owner) fn request_review(&mut self, collection: CollectionId) {
        let has_root = !self.collections.roots(collection).is_empty();
        if self.emptied(collection).is_some()
            || has_root && self.collections.pending_deletion(collection).is_some()
            || !has_root && self.hidden.keys.contains_key(&collection)
        {
            self.hidden.to_review.insert(collection);
        }
    }

    /// Hide or restore the root of one collection, if necessary. False if none waits for that.
    pub(in crate::owner) fn review_collection(&mut self) -> bool {
        // An open transaction may have changed any collection, and may yet abort.
        if self.walk.is_some() || !self.is_active_active() || !self.collections.drafts.is_empty() {
            return false;
        }
        let Some(collection) = self.hidden.to_review.pop_first() else {
            return false;
        };
        self.free_deleted(collection);
        match self.emptied(collection) {
            Some(root) => self.hide_root(Offset(root), Effect::Delete),
            None if self.collections.get(collection).is_some() => self.restore_root(collection),
            None => {}
        }
        true
    }

    /// `effect`: what the log calls it. Without memory for the tombstone the root stays.
    pub(super) fn hide_root(&mut self, root: Offset, effect: Effect) {
        let (Some(found), Some(collection)) = (self.found_at(root), rooted_at(&self.map, root.0)) else {
            return;
        };
        let (key, origin) = (self.key_at(root).to_vec(), self.origin_of(&found));
        let hidden = HiddenRoot {
            id: collection.id,
            deadline: self.map.deadline(root, found.meta),
            kind: found.meta.kind(),
            has_long_names: has_long_names(value_at(&self.map, root.0)),
        };
        let meta = Meta::new(Kind::Tombstone, key.len(), HIDDEN_ROOT_BYTES, true).with_node(origin.node);
        // It takes about as much as the root frees, so the memory limit does not apply.
        let Ok(offset) = self.heap.allocate(&mut self.map, meta.entry_bytes()) else {
            return;
        };
        self.fill_entry(offset, meta, &key, &hidden.to_value(), self.now_ms + self.tombstone_life_ms);
        self.map.set_stamp(offset, origin.stamp);
        self.with_event(event("del"), |owner| owner.stage_delete(&key, effect, origin, false));
        self.log.commit();
        pass(FailPoint::LogPublished);
        self.counters.expiry_records += (effect == Effect::Expired) as u64;
        self.link((found.place, Some(found)), &key, offset);
        self.applied();
        self.hidden.keys.insert(collection, key);
        // The open transaction may have removed the last subkey, and may yet be rolled back.
        self.request_review(collection);
    }

    fn restore_root(&mut self, collection: CollectionId) {
        let Some(key) = self.hidden.keys.remove(&collection) else {
            return;
        };
        let Some((origin, root)) = self.hidden_root(&key, collection) else {
            return;
        };
        let value = root_value(root.id, root.has_long_names);
        let meta = Meta::new(root.kind, key.len(), value.len(), root.deadline != 0).with_node(origin.node);
        let Ok(offset) = self.heap.allocate(&mut self.map, meta.entry_bytes()) else {
            // The next subkey causes another attempt.
            self.hidden.keys.insert(collection, key);
            return;
        };
        self.fill_entry(offset, meta, &key, &value, root.deadline);
        self.map.set_stamp(offset, origin.stamp);
        // It takes the tombstone's place in the index, so nothing can refuse it.
        let _ = self.with_event(0, |owner| owner.put_entry(&key, &value, offset, origin, root.deadline, true));
    }

    /// The hidden root of this collection, if the key still has it.
    fn hidden_root(&self, key: &[u8], collection: CollectionId) -> Option<(Origin, HiddenRoot)> {
        let found = self.index.find(&self.map, self.index.hash(key), key)?;
        let root = HiddenRoot::parse(value_at(&self.map, found.offset.0))?;
        (found.meta.is_tombstone() && root.id == collection.id).then(|| (self.origin_of(&found), root))
    }

    /// The walk after a start has met a tombstone.
    pub(super) fn tombstone_seen(&mut self, offset: Offset) {
        if let Some(HiddenRoot { id, .. }) = HiddenRoot::parse(value_at(&self.map, offset.0)) {
            let key = self.key_at(offset).to_vec();
            let slot = slot_of(&key);
            self.hidden.keys.insert(CollectionId { slot, id }, key);
        }
    }

    /// Forget the hidden roots that have expired or were overwritten.
    pub(super) fn prune_hidden_roots(&mut self) {
        let mut keys = std::mem::take(&mut self.hidden.keys);
        keys.retain(|&collection, key| self.hidden_root(key, collection).is_some());
        keys.shrink_to_fit();
        self.hidden.keys = keys;
    }

    /// Whether a record that has the entry's own stamp and node hides or restores a root here.
    #[cold]
    pub(in crate::owner) fn follows_hiding(&self, found: &Found, record: &Record) -> bool {
        match record.effect {
            Effect::Set => {
                let is_root = record.kind.is_collection() && root_id(record.value).is_some();
                is_root && found.meta.is_tombstone() && found.meta.value_bytes() == 0
            }
            Effect::Delete | Effect::Expired if !self.is_active_active() => {
                rooted_at(&self.map, found.offset.0).is_some_and(|collection| self.find_head(collection).is_none())
            }
            _ => false,
        }
    }
}
