//! Freeing the parts of collections that have no root, and deleting the roots that have no parts.
//!
//! A collection whose last root is gone is dying: its head is unlinked and its pages are freed in slices, without records, because every host that
//! sees the root go does the same. Active-active peers free only what a collection tombstone covers
//! (`collection_tombstones.rs`). Other parts without a root stay for an hour, because a full sync brings entries in no order.
//!
//! Invariant: nothing is deleted for lack of a root or of parts until the index walk after an attach has ended. Before that,
//! an entry that the owner does not know may still be in the index.

use super::ALL_PARTS;
use crate::owner::Owner;
use shm::layout::{Kind, Offset, Origin};
use shm::parts::CollectionId;

/// How long parts may be without a root before they are garbage.
const ROOTLESS_MS: u64 = 3_600_000;
/// The queue of dying collections keeps room for so many once it is empty.
const DYING_KEPT: usize = 1024;
/// The size of the dying collections is estimated from so many of them.
const DYING_SAMPLES: usize = 8;

impl Owner {
    /// One slice of housekeeping. False if there is nothing to do now.
    pub(in crate::owner) fn collect_garbage(&mut self) -> bool {
        if self.walk.is_some() {
            return self.free_garbage();
        }
        // An open transaction may have deleted the last element, and may yet abort.
        let is_certain = !self.in_group();
        let Some(id) = is_certain.then(|| self.collections.maybe_emptied.pop_first()).flatten() else {
            return self.free_dying();
        };
        // A slot move may have begun since, which brings roots before their parts.
        if self.serves_slot(id.slot) {
            self.drop_if_emptied(id);
        }
        true
    }

    /// An estimate of what `free_dying` will free.
    #[cold]
    pub(in crate::owner) fn dying_bytes(&self) -> u64 {
        let stride = self.collections.dying.len().div_ceil(DYING_SAMPLES).max(1);
        let sampled = self.collections.dying.iter().step_by(stride).filter(|_| self.walk.is_none());
        let rootless = sampled.filter(|&&id| self.collections.is_rootless(id));
        self.collections.garbage.bytes + rootless.map(|&id| self.tree_bytes(id)).sum::<u64>() * stride as u64
    }

    /// Free some pages of collections that are gone. True if any were. It finishes the walk, if there are such collections.
    pub(in crate::owner) fn free_dying(&mut self) -> bool {
        if !self.collections.garbage.is_empty() {
            return self.free_garbage();
        }
        if self.collections.dying.is_empty() || !self.learn_collections() {
            return false;
        }
        let mut passed = 0;
        while let Some(&id) = self
            .collections
            .dying
            .front()
            .filter(|_| passed < self.collections.dying.len())
        {
            if self.is_pinned(id) || self.is_changing(id) {
                // The command under way still reads it, and may need the memory of those behind it.
                self.collections.dying.rotate_left(1);
                passed += 1;
                continue;
            }
            if !self.serves_slot(id.slot) {
                self.collections.foreign.extend(self.collections.dying.pop_front());
                continue;
            }
            // A worker that has started during a sync does not know all of its slots.
            let may_be_syncing = self.is_syncing() && !self.is_loading();
            if may_be_syncing || self.is_replica() && self.collections.syncing.contains(&id.slot) {
                break;
            }
            self.collections.dying.pop_front();
            // It may have been given a root again.
            let dying = self.collections.by_id.get(&id).filter(|known| known.roots.is_empty());
            let before = self.used_bytes();
            match dying.map_or(0, |known| known.free_to) {
                0 => {}
                ALL_PARTS if !self.begin_freeing(id) => {}
                ALL_PARTS => match self.find_head(id) {
                    Some(head) => self.unlink(&head),
                    None => self.collections.by_id.remove(&id),
                },
                stamp => {
                    let (stamp, node) = (stamp + 1, 0);
                    if !self.remove_some_older(id, Origin { stamp, node }, false) {
                        self.collections.dying.push_front(id);
                    }
                }
            }
            if self.free_garbage() || self.used_bytes() < before {
                return true;
            }
        }
        false
    }

    /// Parts without a root are garbage: nothing is on its way that would bring one.
    pub(in crate::owner) fn condemn_rootless(&mut self) {
        self.collections.condemn_where(|_| true);
    }

    /// The same, but at a later tick if a group is open or the walk is under way: not all roots are known then.
    pub(in crate::owner) fn condemn_rootless_soon(&mut self) {
        self.collections.is_search_due = self.in_group() || self.walk.is_some();
        if !self.collections.is_search_due {
            self.condemn_rootless();
        }
    }

    /// A promotion: the former primary sends no further root.
    pub(in crate::owner) fn condemn_rootless_at_tick(&mut self) {
        self.collections.is_search_due = true;
    }

    /// The same for imported parts alone. A replica may be between the parts and the root of a later write.
    pub(in crate::owner) fn condemn_imported_rootless(&mut self) {
        self.collections.condemn_where(|collection| collection.is_imported);
    }

    /// Now and then: collections that have been without a root for too long.
    pub(in crate::owner) fn find_rootless(&mut self) {
        if std::mem::take(&mut self.collections.is_search_due) && !self.is_replica() && !self.is_active_active() {
            self.condemn_rootless_soon();
        }
        if self.collections.dying.is_empty() {
            self.collections.dying.shrink_to(DYING_KEPT);
        }
        let now_ms = self.now_ms;
        if self.walk.is_some() || now_ms < self.collections.searched_ms + 60_000 {
            return;
        }
        self.collections.searched_ms = now_ms;
        self.prune_hidden_roots();
        self.collections
            .condemn_where(|collection| collection.fed_ms + ROOTLESS_MS < now_ms);
    }

    /// As `drop_if_emptied`, at a later tick.
    #[cold]
    pub(in crate::owner) fn drop_if_emptied_soon(&mut self, id: CollectionId) {
        if self.removes_keys() && self.stamped_head(id).is_none() {
            self.collections.maybe_emptied.insert(id);
        }
    }

    /// After parts expired: the key of a collection that has none left goes too.
    pub(in crate::owner) fn drop_if_emptied(&mut self, id: CollectionId) {
        if self.walk.is_some() {
            return self.drop_if_emptied_soon(id);
        }
        // During a full sync a root can arrive before its parts. A replica waits for its primary's record.
        let Some(root) = self.emptied(id).filter(|_| self.removes_keys()) else {
            return;
        };
        if self.is_active_active() {
            self.hide_root(Offset(root), shm::log::Effect::Expired);
        } else if let Some(found) = self.found_at(Offset(root)) {
            let event = if found.meta.kind() == Kind::Hash {
                shm::events::HEXPIRED
            } else {
                0
            };
            self.with_event(event, |owner| owner.erase(&found, shm::log::Effect::Expired));
        }
    }
}
