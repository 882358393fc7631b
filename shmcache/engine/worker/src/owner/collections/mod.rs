//! What the owner knows of the large collections in its private memory: their roots, and which of them are to be freed.
//!
//! Every change of the index reports here, whether a command, a replay or recovery has made it. The walk after an attach reports
//! the rest, so an entry may be reported twice. The elements are in shared memory (`tree/`).

mod bulk;
mod chunk;
mod collection_table;
pub(super) mod collection_tombstones;
mod compact_form;
mod consumers;
pub(super) mod dropped;
pub(super) mod elements;
mod garbage;
pub mod hidden_roots;
pub mod large;
pub mod list;
mod positions;
pub(super) mod replay;
mod revivals;
pub mod stream;
pub mod tree;
mod trims;

use super::Owner;
use collection_table::CollectionTable;
use shm::layout::classes::COLLECTION_BYTES;
use shm::layout::roots::root_id;
use shm::layout::*;
use shm::memory::OwnerMap;
use shm::parts::CollectionId;
use shm::slots::slot_of;
pub use shm::tree::score_sort;
use smallvec::SmallVec;
use std::collections::{BTreeSet, HashSet, VecDeque};

/// A collection that has a root or a head.
#[derive(Default)]
pub struct Collection {
    /// Offsets of the roots: one, or two while a key gets another name.
    roots: SmallVec<u64, 2>,
    /// When an element's record came last, unix ms.
    fed_ms: u64,
    /// Stamp of the latest collection tombstone; 0 = none.
    pub deleted_to: u64,
    /// Elements up to this stamp are still to be freed; 0 = none, ALL_PARTS = all.
    free_to: u64,
    /// No element of an active-active peer is newer than this; 0 = not known.
    newest_stamp: u64,
    /// A slot move has brought an element.
    is_imported: bool,
    /// A command of this worker has added a long name.
    has_long_names: bool,
}

#[cfg(test)]
const _: () = assert!(COLLECTION_BYTES >= CollectionTable::<Collection>::RECORD_BYTES);

const ALL_PARTS: u64 = u64::MAX;

#[derive(Default)]
pub struct Collections {
    by_id: CollectionTable<Collection>,
    consumers: consumers::Consumers,
    dying: VecDeque<CollectionId>,
    /// When rootless collections were looked for last, unix ms.
    searched_ms: u64,
    /// An open group or the walk after an attach has put such a search off.
    is_search_due: bool,
    /// Collections whose last part seems to have expired.
    maybe_emptied: BTreeSet<CollectionId>,
    /// Slots in a full sync. A collection that loses its root there may get one under another key, so it keeps its parts until the sweep.
    syncing: HashSet<u16>,
    /// Dying collections of slots that the node does not serve. An import may yet bring their roots.
    foreign: HashSet<CollectionId>,
    /// Some collection may have `has_long_names`.
    has_long_names: bool,
    /// Some head may be stale.
    pub(super) may_have_stale: bool,
    /// The sum of `Owner::growth_of` all heads. It is incomplete during the walk after an attach.
    pub(super) growth_bytes: u64,
    pub(super) garbage: tree::upkeep::Garbage,
    pub(super) drafts: tree::drafts::Drafts,
    /// The collections of the running changes. Making room for one can begin another.
    changing: SmallVec<CollectionId, 2>,
    /// See `Owner::locate_head`.
    latest_head: tree::heads::LatestHead,
    /// It is kept between changes, for its buffers.
    journal: Option<Box<tree::change::Journal>>,
}

#[inline]
pub fn value_at(map: &OwnerMap, offset: u64) -> &[u8] {
    let meta = map.meta(Offset(offset));
    map.slice(Offset(offset).at() + meta.value_at(), meta.value_bytes())
}

/// The large collection whose root is the entry at this offset; None for any other entry.
pub fn rooted_at(map: &OwnerMap, offset: u64) -> Option<CollectionId> {
    let meta = map.meta(Offset(offset));
    if !meta.is_collection() {
        return None;
    }
    let id = root_id(value_at(map, offset))?;
    let slot = slot_of(map.slice(Offset(offset).at() + meta.key_at(), meta.key_bytes()));
    Some(CollectionId { slot, id })
}

impl Collections {
    pub fn get(&self, id: CollectionId) -> Option<&Collection> {
        self.by_id.get(&id)
    }

    /// The private memory of all collections. It depends only on the data, so it is equal on a replica and after a restart.
    #[inline]
    pub fn bytes(&self) -> u64 {
        self.by_id.len() as u64 * COLLECTION_BYTES
    }

    /// An element's record was applied.
    #[inline]
    fn note_record(&mut self, id: CollectionId, event: u8, now_ms: u64) {
        if let Some(known) = self.by_id.get_mut(&id) {
            known.fed_ms = now_ms;
            known.is_imported |= event == shm::events::IMPORTED;
        }
    }

    /// An element has got this stamp of an active-active peer. For a new collection, `collection_linked` covers it.
    fn note_stamp(&mut self, id: CollectionId, stamp: u64) {
        if let Some(known) = self.by_id.get_mut(&id).filter(|known| known.newest_stamp != 0) {
            known.newest_stamp = known.newest_stamp.max(stamp);
        }
    }

    /// Whether all elements are known to be older than this stamp of an active-active peer.
    fn is_older(&self, id: CollectionId, stamp: u64) -> bool {
        self.by_id.get(&id).is_some_and(|known| (1..stamp).contains(&known.newest_stamp))
    }

    fn note_long_name(&mut self, id: CollectionId) {
        self.by_id.get_or_default(id).has_long_names = true;
        self.has_long_names = true;
    }

    /// Offsets of a collection's roots.
    pub fn roots(&self, id: CollectionId) -> &[u64] {
        self.by_id.get(&id).map_or(&[], |collection| &collection.roots)
    }

    /// Whether a collection has subkeys and no root.
    pub fn is_rootless(&self, id: CollectionId) -> bool {
        self.by_id.get(&id).is_some_and(|known| known.roots.is_empty())
    }

    /// Offsets of all roots; None if there are more than `most` collections.
    pub fn all_roots(&self, most: usize) -> Option<impl Iterator<Item = Offset> + '_> {
        let roots = || self.by_id.iter().flat_map(|(_, collection)| &collection.roots).map(|&root| Offset(root));
        (self.by_id.len() <= most).then(roots)
    }

    pub fn is_any_dying(&self) -> bool {
        !self.dying.is_empty() || !self.garbage.is_empty()
    }

    /// A full sync of these slots begins or ends.
    pub fn set_syncing(&mut self, scope: &[u8], is_syncing: bool) {
        let slots = (0..shm::layout::SLOT_COUNT as u16).filter(|&slot| shm::slots::in_scope(scope, slot));
        if is_syncing {
            self.syncing.extend(slots);
            self.may_have_stale = true;
        } else {
            slots.for_each(|slot| _ = self.syncing.remove(&slot));
        }
    }

    /// The node has gained or dropped slots: look at the dying collections of unserved slots again.
    pub fn release_foreign(&mut self) {
        let foreign = std::mem::take(&mut self.foreign).into_iter();
        self.dying.extend(foreign.filter(|id| self.by_id.get(id).is_some()));
    }

    pub fn ids(&self) -> Vec<CollectionId> {
        self.by_id.iter().map(|(id, _)| id).collect()
    }

    /// A collection that was begun and not finished.
    pub fn condemn(&mut self, id: CollectionId) {
        if let Some(collection) = self.by_id.get_mut(&id) {
            collection.free_to = ALL_PARTS;
            self.dying.push_back(id);
        }
    }

    /// A collection tombstone covers the parts up to this stamp. If there is no root, they are freed in slices.
    pub fn delete_to(&mut self, id: CollectionId, stamp: u64) {
        if let Some(collection) = self.by_id.get_mut(&id).filter(|known| known.deleted_to < stamp) {
            collection.deleted_to = stamp;
            collection.free_to = stamp;
            if collection.roots.is_empty() {
                self.dying.push_back(id);
            }
        }
    }

    /// The stamp of a collection tombstone that may cover some elements.
    #[inline]
    pub fn pending_deletion(&self, id: CollectionId) -> Option<u64> {
        self.by_id.get(&id).map(|known| known.free_to).filter(|free_to| !matches!(*free_to, 0 | ALL_PARTS))
    }

    /// All parts that the collection tombstone covers are freed.
    pub fn end_deletion(&mut self, id: CollectionId) {
        if let Some(collection) = self.by_id.get_mut(&id) {
            collection.free_to = 0;
        }
    }

    /// Those that have no root, are not dying yet, and of which `garbage` says so.
    fn condemn_where(&mut self, garbage: impl Fn(&Collection) -> bool) {
        let dying: HashSet<CollectionId> = self.dying.iter().copied().collect();
        for (id, collection) in self.by_id.iter_mut() {
            if collection.roots.is_empty() && garbage(collection) && !dying.contains(&id) {
                collection.free_to = ALL_PARTS;
                self.dying.push_back(id);
            }
        }
    }

    pub fn clear(&mut self) {
        *self = Collections::default();
    }

    /// The root at this offset is in the index.
    pub fn root_linked(&mut self, map: &OwnerMap, offset: u64) {
        if let Some(id) = rooted_at(map, offset) {
            let roots = &mut self.by_id.get_or_default(id).roots;
            if !roots.contains(&offset) {
                roots.push(offset);
            }
        }
    }

}

impl Owner {
    /// The root at this offset is out of the index. `frees_parts`: if it was the last one, the collection dies.
    fn root_unlinked(&mut self, offset: Offset, frees_parts: bool) {
        let Some(id) = rooted_at(&self.map, offset.0) else { return };
        let known = self.collections.by_id.get_or_default(id);
        known.roots.retain(|&root| root != offset.0);
        if !known.roots.is_empty() {
            return;
        }
        if self.find_head(id).is_none() {
            self.collections.by_id.remove(&id);
        } else if frees_parts {
            self.collections.condemn(id);
        }
    }

    /// The root of a collection that has no elements any more.
    pub(super) fn emptied(&self, id: CollectionId) -> Option<u64> {
        let root = self.collections.roots(id).first().copied();
        root.filter(|_| self.stamped_head(id).is_none())
    }

    /// A large collection's root and key; None if it has no root.
    pub fn collection(&self, id: CollectionId) -> Option<(Offset, &[u8])> {
        let root = Offset(*self.collections.roots(id).first()?);
        Some((root, self.key_at(root)))
    }

    /// An entry was linked, perhaps in place of another. `link_head` replaces heads without this.
    #[inline]
    pub(super) fn collection_linked(&mut self, from: Option<(Offset, Meta)>, to: Offset, meta: Meta) {
        if meta.is_head() {
            self.collections.growth_bytes += self.growth_of(&self.head_at(to).head);
            return self.head_seen(to, meta);
        }
        let old = from.filter(|(_, old)| old.is_collection());
        if !meta.is_collection() && old.is_none() {
            return;
        }
        let is_peer = self.is_active_active();
        if meta.is_collection() {
            self.collections.root_linked(&self.map, to.0);
            self.note_loaded_root(to);
        }
        if let Some((offset, old)) = old {
            if is_peer {
                self.note_removed_root(offset, Some(to));
            }
            self.note_stale_root(offset, old);
            self.root_unlinked(offset, !is_peer);
        }
        if let Some(id) = rooted_at(&self.map, to.0).filter(|_| is_peer) {
            self.request_review(id);
        }
    }

    /// An entry is out of the index, and its memory not yet given back.
    #[inline]
    pub(super) fn collection_unlinked(&mut self, offset: Offset, meta: Meta) {
        let is_peer = self.is_active_active();
        let id = if meta.is_head() {
            Some(self.head_unlinked(offset))
        } else if meta.is_collection() {
            if is_peer {
                self.note_removed_root(offset, None);
            }
            self.note_stale_root(offset, meta);
            self.root_unlinked(offset, !is_peer);
            rooted_at(&self.map, offset.0)
        } else {
            None
        };
        id.into_iter().filter(|_| is_peer).for_each(|id| self.request_review(id));
    }

    fn head_unlinked(&mut self, offset: Offset) -> CollectionId {
        let (id, head) = (self.collection_at(offset), self.head_at(offset).head);
        self.collections.growth_bytes = self.collections.growth_bytes.saturating_sub(self.growth_of(&head));
        self.collections.latest_head = Default::default();
        // A change that removes the last element frees the pages itself.
        if !self.is_changing(id) {
            self.collections.garbage.add(&head);
        }
        self.collections.consumers.forget(id);
        if self.collections.roots(id).is_empty() {
            self.collections.by_id.remove(&id);
        }
        id
    }

    fn head_seen(&mut self, offset: Offset, meta: Meta) {
        let known = self.collections.by_id.get_or_default(shm::tree::collection_of_head(
            self.map.slice(offset.at() + meta.key_at(), meta.key_bytes()),
        ));
        (known.fed_ms, known.newest_stamp) = (self.now_ms, self.last_stamp);
        if meta.is_stale() && !self.is_replica() {
            // The shard was promoted during a full sync.
            self.map.set_stale(offset, false);
        }
    }

    /// Compaction moved an entry; both places hold it.
    #[inline]
    pub(super) fn collection_moved(&mut self, from: Offset, to: Offset, meta: Meta) {
        self.collections.latest_head = Default::default();
        if meta.is_collection() {
            self.collections.root_linked(&self.map, to.0);
            self.root_unlinked(from, false);
        }
    }

    /// The walk after an attach met an entry.
    #[inline]
    pub(super) fn collection_seen(&mut self, offset: Offset, meta: Meta) -> Result<(), String> {
        if meta.is_head() {
            self.see_tree(offset, meta)?;
            self.head_seen(offset, meta);
        } else if meta.is_collection() {
            self.collections.root_linked(&self.map, offset.0);
            self.note_stale_root(offset, meta);
        } else if meta.is_tombstone() {
            self.tombstone_seen(offset);
        }
        Ok(())
    }

    /// All roots and heads are known now.
    pub(super) fn review_walked_collections(&mut self) {
        let heads = self.collections.by_id.iter().filter_map(|(id, _)| self.find_head(id));
        (self.collections.growth_bytes, self.collections.may_have_stale) = heads.fold((0, false), |(bytes, is_stale), head| {
            (bytes + self.growth_of(&self.head_at(head.offset).head), is_stale || head.meta.is_stale())
        });
        self.collections.may_have_stale |= !self.collections.syncing.is_empty();
        self.note_attached();
        if self.is_active_active() {
            self.resume_deletions();
        } else if !self.is_replica() {
            // A kill may have left collections that were being made or freed.
            self.condemn_rootless_soon();
        }
    }

    /// A promotion ends a full sync. A head that stayed stale would be emptied by the next record, if the shard follows a primary again.
    pub(super) fn keep_stale_heads(&mut self) {
        if self.collections.may_have_stale {
            for id in self.collections.ids() {
                self.find_head(id).iter().for_each(|head| self.map.set_stale(head.offset, false));
            }
            self.collections.may_have_stale = self.walk.is_some();
        }
    }

    /// A stale root during the walk shows that the previous worker was in a full sync, which this one continues.
    /// The root may leave the index before the walk reaches it.
    #[inline]
    fn note_stale_root(&mut self, offset: Offset, meta: Meta) {
        if meta.is_stale() && self.walk.is_some() {
            self.collections.syncing.extend(rooted_at(&self.map, offset.0).map(|id| id.slot));
        }
    }

    /// Whether the command or the records under way work on this collection.
    pub(super) fn is_collection_needed(&self, id: CollectionId) -> bool {
        self.is_pinned(id) || self.is_collection_operand(id) || self.is_persistent(id) || self.is_changing(id)
    }

    /// What the collection's next root has to say.
    #[inline]
    fn has_long_names(&self, large: &large::Large) -> bool {
        let has_got_one = || self.collections.get(large.collection()).is_some_and(|known| known.has_long_names);
        large.has_long_names || self.collections.has_long_names && has_got_one()
    }

    /// The meta to store in a new entry. The root of a large collection is fenced (`Meta::fenced`).
    #[inline]
    pub(super) fn fence_entry(&self, meta: Meta, value: &[u8]) -> Meta {
        if meta.is_collection() && root_id(value).is_some() {
            meta.fenced()
        } else {
            meta
        }
    }
}
