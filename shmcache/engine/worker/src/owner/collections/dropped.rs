//! Large collections that a shard has evicted while their records still arrive: from disk, or from an active-active peer.
//!
//! A later record would link the root again, above only some of the subkeys. So the shard remembers each such collection, skips its
//! subkeys, and applies its root as an eviction of the key. A collection is therefore complete or absent.
//!
//! A snapshot or a full sync brings subkeys in no order, most of them before their root. If no key is left to evict, a collection
//! without a root is dropped in the same way.

use super::revivals::Revivals;
use super::rooted_at;
use crate::index::Found;
use crate::owner::Owner;
use shm::layout::roots::root_id;
use shm::layout::Offset;
use shm::log::{Effect, Record};
use shm::name_sets::IdHasher;
use shm::parts::{id_in, is_part_key, CollectionId};
use shm::slots::slot_of;
use std::collections::{HashSet, VecDeque};
use std::hash::BuildHasherDefault;

/// A peer remembers one collection for so many bytes of its limit, and forgets the oldest first.
const LIMIT_BYTES_PER_REMEMBERED: u64 = 16 << 10;
/// A load that has dropped so many collections evicts no further key, and fails.
const LOAD_DROPPED_MAX: usize = 1 << 24;
/// A load is repeated if it has evicted keys and yet ends with more than the limit divided by this free.
const WASTED_DIVISOR: u64 = 4;

type Ids = HashSet<CollectionId, BuildHasherDefault<IdHasher>>;

#[derive(Default)]
pub struct Dropped {
    ids: Ids,
    /// On a peer: the same, oldest first.
    history: VecDeque<CollectionId>,
    /// Collections that had no root at the last search.
    rootless: Vec<CollectionId>,
    load: Option<Load>,
}

#[derive(Default)]
struct Load {
    /// Under a volatile policy: the collections whose latest root has no TTL. The first pass finds them, the second spares them.
    persistent: Ids,
    is_second_pass: bool,
    /// The count of evictions before this pass.
    evicted_before: u64,
    /// The limit that the worker borrows if a record is refused.
    limit_bytes_max: u64,
    revivals: Revivals,
}

/// The large collection whose root a record writes.
#[inline]
fn root_in(record: &Record) -> Option<CollectionId> {
    let id = (record.effect == Effect::Set && record.kind.is_collection()).then(|| root_id(record.value))??;
    Some(CollectionId {
        slot: slot_of(record.key),
        id,
    })
}

impl Owner {
    /// Until `end_load`, the applied records are the shard's data from disk, and nobody reads the shard or its log.
    pub fn begin_load(&mut self, limit_bytes_max: u64) {
        self.dropped.load = Some(Load {
            evicted_before: self.counters.evicted,
            limit_bytes_max,
            ..Load::default()
        });
    }

    /// False if all records have to be applied once more. The shard is empty then.
    ///
    /// The second pass knows what the first one has dropped. It evicts no key for these collections, and spares those that turned
    /// out to have no TTL under a volatile policy.
    pub fn end_load(&mut self) -> bool {
        let Some(load) = &mut self.dropped.load else { return true };
        load.revivals.end_waits();
        if !self.is_replica() && !self.is_active_active() {
            self.condemn_rootless();
        }
        while self.free_dying() {}
        self.index.reservation.release();
        self.shrink_index(u64::MAX);
        while !self.is_replica() && (self.free_dying() || self.evict_excess()) {}
        let mut load = self.dropped.load.take().expect("it is loading");
        let dropped = self.dropped.ids.len();
        self.dropped.ids.retain(|id| !load.persistent.contains(id));
        let is_wasteful = dropped > 0 && self.used_bytes() < self.memory_bytes() - self.memory_bytes() / WASTED_DIVISOR;
        let repeats = !load.is_second_pass && (self.dropped.ids.len() < dropped || is_wasteful);
        if !load.revivals.restart() && !repeats {
            self.dropped = Dropped::default();
            return true;
        }
        self.drop_all();
        (load.is_second_pass, self.counters.evicted) = (load.is_second_pass || repeats, load.evicted_before);
        self.dropped.load = Some(load);
        false
    }

    pub(in crate::owner) fn is_loading(&self) -> bool {
        self.dropped.load.is_some()
    }

    #[inline]
    pub(super) fn note_loaded_root(&mut self, offset: Offset) {
        if let Some(load) = &mut self.dropped.load
            && let Some(id) = rooted_at(&self.map, offset.0)
        {
            load.revivals.note_root(id, self.map.stamp(offset));
        }
    }

    /// Before a collection without a root loses subkeys. False if a load knows that it will get a root again.
    pub(super) fn begin_freeing(&mut self, id: CollectionId) -> bool {
        let Dropped { load, ids, .. } = &mut self.dropped;
        load.as_mut()
            .is_none_or(|load| ids.contains(&id) || load.revivals.begin_freeing(id))
    }

    /// Whether the shard can remember another dropped collection.
    pub(in crate::owner) fn may_drop(&self) -> bool {
        self.dropped.ids.len() < LOAD_DROPPED_MAX || !self.is_loading()
    }

    /// Whether the second pass of a load must keep this collection.
    pub(super) fn is_persistent(&self, id: CollectionId) -> bool {
        self.dropped
            .load
            .as_ref()
            .is_some_and(|load| load.is_second_pass && load.persistent.contains(&id))
    }

    /// Whether a record writes a subkey of a dropped collection.
    #[inline]
    pub(in crate::owner) fn is_for_dropped_subkey(&self, record: &Record) -> bool {
        !self.dropped.ids.is_empty()
            && !self.is_replica()
            && is_part_key(record.key)
            && self.dropped.ids.contains(&id_in(record.key))
    }

    /// Before a record is applied: whether it writes the root of a dropped collection. Any other collection whose root it writes
    /// becomes an operand, so that making room for the root cannot evict the subkeys.
    #[inline]
    pub(in crate::owner) fn is_dropped_root(&mut self, record: &Record) -> bool {
        let Some(id) = root_in(record).filter(|_| self.evicts()) else {
            return false;
        };
        let is_volatile = self.evictor.policy.volatile_only();
        if let Some(load) = self.dropped.load.as_mut().filter(|load| is_volatile && !load.is_second_pass) {
            if record.deadline == 0 {
                load.persistent.insert(id);
            } else {
                load.persistent.remove(&id);
            }
        }
        self.add_collection_operand(id);
        self.dropped.ids.contains(&id)
    }

    /// Evict a key. A load logs nothing: a new stamp would make its data look newer than those of other nodes.
    pub(in crate::owner) fn drop_key(&mut self, found: &Found) {
        let collection = rooted_at(&self.map, found.offset.0);
        if self.is_loading() {
            self.counters.evicted += 1;
            if self.keeps_tombstones() {
                self.forget_version(self.index.hash(self.key_at(found.offset)), self.map.stamp(found.offset));
            }
            self.unlink(found);
            // The other peers keep the collection, so it gets no tombstone.
            self.removed.roots.clear();
        } else {
            self.erase(found, Effect::Evicted);
        }
        if let Some(id) =
            collection.filter(|&id| (self.is_loading() || self.is_active_active()) && self.collections.roots(id).is_empty())
        {
            self.drop_collection(id);
        }
    }

    /// Drop a collection whose root has not arrived. False if there is none that may go.
    pub(in crate::owner) fn drop_rootless(&mut self) -> bool {
        // A peer cannot ask for the records again if the root has no TTL. The new collections of a transaction have no root yet.
        if !self.is_loading() && (!self.is_active_active() || self.evictor.policy.volatile_only() || self.in_group()) {
            return false;
        }
        if self.walk.is_some() {
            // The root may only be unknown. The caller searches again, among all roots.
            return self.learn_collections();
        }
        let may_go = |owner: &Owner, id: CollectionId| owner.collections.is_rootless(id) && !owner.is_collection_needed(id);
        for searches in [false, true] {
            if searches {
                self.dropped.rootless = self.collections.ids().into_iter().filter(|&id| may_go(self, id)).collect();
            }
            // A log has one such collection at a time. It fitted when it was written, so the worker borrows for it.
            let can_borrow = self
                .dropped
                .load
                .as_ref()
                .is_some_and(|load| self.memory_bytes() < load.limit_bytes_max);
            if searches && can_borrow && self.dropped.rootless.len() == 1 {
                self.dropped.rootless.clear();
            }
            while let Some(id) = self.dropped.rootless.pop() {
                if may_go(self, id) {
                    self.counters.evicted += u64::from(!self.dropped.ids.contains(&id));
                    self.drop_collection(id);
                    // Its only subkeys may be those of the open group.
                    if self.free_dying() {
                        return true;
                    }
                }
            }
        }
        false
    }

    pub(in crate::owner) fn has_dropped(&self) -> bool {
        !self.dropped.ids.is_empty()
    }

    fn drop_collection(&mut self, id: CollectionId) {
        self.review_loaded_at_eviction();
        self.collections.condemn(id);
        if self.is_loading() && self.is_active_active() {
            self.note_dropped_at_load();
        }
        if self.dropped.ids.insert(id) && !self.is_loading() {
            let remembered_max = (self.memory_bytes() / LIMIT_BYTES_PER_REMEMBERED) as usize;
            let Dropped { ids, history, .. } = &mut self.dropped;
            history.push_back(id);
            let excess = history.len().saturating_sub(remembered_max);
            history.drain(..excess).for_each(|oldest| _ = ids.remove(&oldest));
        }
    }
}
