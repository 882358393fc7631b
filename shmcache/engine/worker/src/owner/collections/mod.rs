//! What the owner knows of the large collections: which parts each has, in order, and which roots name it.
//!
//! None of it lies in shared memory. Every change of the index goes through `link`, `unlink` and `compact`, and these tell it here, whether a command
//! made the change, a replay, or recovery; the walk after an attach tells the rest. All of it may be told twice.

mod chunk;
mod collection_table;
pub(super) mod collection_tombstones;
mod compact_form;
mod consumers;
pub(super) mod dropped;
mod garbage;
pub mod hidden_roots;
pub mod large;
pub mod list;
pub mod long_names;
pub mod order;
mod positions;
mod revivals;
pub mod stream;
pub mod tree;
mod zset_scan;

use super::Owner;
use chunk::Chunk;
use collection_table::CollectionTable;
use order::{BlockList, Blocks, Editor, Item, Order};
use shm::layout::classes::{COLLECTION_BYTES, ITEM_BYTES};
use shm::layout::roots::root_id;
use shm::layout::*;
use shm::memory::{OwnerMap, PrivateVec};
use shm::parts::{id_in, is_part_key, name_in, CollectionId};
use shm::slots::slot_of;
pub use shm::tree::score_sort;
use smallvec::SmallVec;
use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::LazyLock;
use xxhash_rust::xxh3::xxh3_64;

/// So many parts before its turn one is fetched into the processor's cache.
const PARTS_AHEAD: usize = 8;

#[derive(Default)]
pub struct Collection {
    order: BlockList,
    /// Offsets of the roots: one, or two while a key gets another name.
    roots: SmallVec<[u64; 2]>,
    /// When a part came last, unix ms.
    fed_ms: u64,
    /// Stamp of the latest collection tombstone; 0 = none.
    pub deleted_to: u64,
    /// Parts up to this stamp are still to be freed; 0 = none, ALL_PARTS = all.
    free_to: u64,
    /// Elements at the end of the order that `free_dying` has passed over.
    skipped: usize,
    /// A slot move has brought a part.
    is_imported: bool,
    /// `learn` has added parts out of order.
    is_unsorted: bool,
    /// A command of this worker has added a long name.
    has_long_names: bool,
}

#[cfg(test)]
const _: () = assert!(COLLECTION_BYTES == CollectionTable::<Collection>::RECORD_BYTES + 2 * size_of::<Item>() as u64);

const ALL_PARTS: u64 = u64::MAX;

impl Collection {
    fn free_up_to(&mut self, stamp: u64) {
        (self.free_to, self.skipped) = (stamp, 0);
    }
}

#[derive(Default)]
pub struct Collections {
    by_id: CollectionTable<Collection>,
    blocks: Blocks,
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
    /// It is kept between changes of trees, for its buffers.
    draft: Option<Box<tree::Draft>>,
}

/// The reverse of `score_sort`.
#[inline]
pub fn sort_score(sort: u64) -> f64 {
    f64::from_bits(if sort >> 63 == 1 { sort & !(1 << 63) } else { !sort })
}

/// By what a part is sorted, before its name.
pub fn sort_of(kind_code: u8, name: &[u8], value: &[u8]) -> u64 {
    const LIST: u8 = Kind::ListPart as u8;
    const CHUNK: u8 = Kind::ListChunk as u8;
    const ZSET: u8 = Kind::ZsetPart as u8;
    const STREAM: u8 = Kind::StreamPart as u8;
    let word = |bytes: &[u8]| <[u8; 8]>::try_from(bytes.get(..8).unwrap_or(&[0; 8])).expect("eight bytes");
    match kind_code {
        LIST | CHUNK => u64::from_be_bytes(word(name)),
        ZSET => score_sort(f64::from_le_bytes(word(value))),
        STREAM => stream::sort_of_name(name),
        _ => xxh3_64(name),
    }
}

fn meta_at(map: &OwnerMap, offset: u64) -> Meta {
    map.meta(Offset(offset))
}

#[inline]
pub fn name_at(map: &OwnerMap, offset: u64) -> &[u8] {
    let meta = meta_at(map, offset);
    if long_names::has_long_key(meta) {
        return long_names::split(map, offset, meta).0;
    }
    name_in(map.slice(Offset(offset).at() + meta.key_at(), meta.key_bytes()))
}

#[inline]
pub fn value_at(map: &OwnerMap, offset: u64) -> &[u8] {
    let meta = meta_at(map, offset);
    if long_names::has_long_key(meta) {
        return long_names::split(map, offset, meta).1;
    }
    map.slice(Offset(offset).at() + meta.value_at(), meta.value_bytes())
}

fn id_at(map: &OwnerMap, offset: u64) -> CollectionId {
    let meta = meta_at(map, offset);
    id_in(map.slice(Offset(offset).at() + meta.key_at(), meta.key_bytes()))
}

/// The large collection whose root is the entry at this offset; None for any other entry.
pub fn rooted_at(map: &OwnerMap, offset: u64) -> Option<CollectionId> {
    let meta = meta_at(map, offset);
    if !meta.is_collection() {
        return None;
    }
    let id = root_id(value_at(map, offset))?;
    let slot = slot_of(map.slice(Offset(offset).at() + meta.key_at(), meta.key_bytes()));
    Some(CollectionId { slot, id })
}

fn sort_at(map: &OwnerMap, offset: u64) -> u64 {
    sort_of(meta_at(map, offset).kind_code(), name_at(map, offset), value_at(map, offset))
}

fn item_at(map: &OwnerMap, offset: u64) -> Item {
    let elements = match meta_at(map, offset).kind_code() {
        code if code == Kind::ListChunk as u8 => Chunk::of(code, value_at(map, offset)).count(),
        _ => 1,
    };
    Item::new(sort_at(map, offset), offset, elements)
}

fn is_part_entry(map: &OwnerMap, offset: u64) -> bool {
    let meta = meta_at(map, offset);
    meta.is_part() && is_part_key(map.slice(Offset(offset).at() + meta.key_at(), meta.key_bytes()))
}

impl Collections {
    pub fn get(&self, id: CollectionId) -> Option<&Collection> {
        self.by_id.get(&id)
    }

    /// Empty if the collection is not known.
    #[inline]
    pub fn order(&self, id: CollectionId) -> Order<'_> {
        static NONE: LazyLock<BlockList> = LazyLock::new(BlockList::default);
        Order::new(self.by_id.get(&id).map_or(&NONE, |known| &known.order), &self.blocks)
    }

    /// The private memory of all collections. It depends only on the data, so it is equal on a replica and after a restart.
    #[inline]
    pub fn bytes(&self) -> u64 {
        self.blocks.item_count() * ITEM_BYTES + self.by_id.len() as u64 * COLLECTION_BYTES
    }

    /// Change the order of a collection, which becomes known by that.
    #[inline]
    fn edit<T>(&mut self, id: CollectionId, change: impl FnOnce(&mut Editor) -> T) -> T {
        let (list, blocks) = (&mut self.by_id.get_or_default(id).order, &mut self.blocks);
        let result = change(&mut Editor { id, list, blocks });
        self.blocks
            .close_gaps(|id, from, to| self.by_id.get_or_default(id).order.note_move(from, to));
        result
    }

    /// Offsets of a collection's roots.
    pub fn roots(&self, id: CollectionId) -> &[u64] {
        self.by_id.get(&id).map_or(&[], |collection| &collection.roots)
    }

    /// The collections that have these ids, in any slot. It looks at all collections.
    pub fn with_ids(&self, ids: &[u64]) -> HashMap<u64, CollectionId> {
        let wanted: HashSet<u64> = ids.iter().copied().collect();
        let found = self.by_id.iter().filter(|(each, _)| wanted.contains(&each.id));
        found.map(|(each, _)| (each.id, each)).collect()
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
        !self.dying.is_empty()
    }

    /// A full sync of these slots begins or ends.
    pub fn set_syncing(&mut self, scope: &[u8], is_syncing: bool) {
        let slots = (0..shm::layout::SLOT_COUNT as u16).filter(|&slot| shm::slots::in_scope(scope, slot));
        if is_syncing {
            self.syncing.extend(slots);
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
            collection.free_up_to(ALL_PARTS);
            self.dying.push_back(id);
        }
    }

    /// A collection tombstone covers the parts up to this stamp. If there is no root, they are freed in slices.
    pub fn delete_to(&mut self, id: CollectionId, stamp: u64) {
        if let Some(collection) = self.by_id.get_mut(&id).filter(|known| known.deleted_to < stamp) {
            collection.deleted_to = stamp;
            collection.free_up_to(stamp);
            if collection.roots.is_empty() {
                self.dying.push_back(id);
            }
        }
    }

    /// The stamp of a collection tombstone, and the parts, if it may cover some of them.
    #[inline]
    pub fn pending_deletion(&self, id: CollectionId) -> Option<(u64, Order<'_>)> {
        let collection = self.by_id.get(&id).filter(|known| !matches!(known.free_to, 0 | ALL_PARTS))?;
        Some((collection.free_to, Order::new(&collection.order, &self.blocks)))
    }

    /// All parts that the collection tombstone covers are freed.
    pub fn end_deletion(&mut self, id: CollectionId) {
        if let Some(collection) = self.by_id.get_mut(&id) {
            collection.free_up_to(0);
        }
    }

    /// Those that have no root, are not dying yet, and of which `garbage` says so.
    fn condemn_where(&mut self, garbage: impl Fn(&Collection) -> bool) {
        let dying: HashSet<CollectionId> = self.dying.iter().copied().collect();
        for (id, collection) in self.by_id.iter_mut() {
            if collection.roots.is_empty() && garbage(collection) && !dying.contains(&id) {
                collection.free_up_to(ALL_PARTS);
                self.dying.push_back(id);
            }
        }
    }

    pub fn clear(&mut self) {
        *self = Collections::default();
    }

    /// The part at `from` is now the one at `to`; None: there was, or is, none. Both entries must still be readable.
    pub fn reorder(&mut self, map: &OwnerMap, from: Option<u64>, to: Option<u64>, now_ms: u64) {
        let from = from.filter(|&at| is_part_entry(map, at));
        let to = to.filter(|&at| is_part_entry(map, at));
        let Some(any) = to.or(from) else { return };
        let id = id_at(map, any);
        if to.is_none() && self.by_id.get(&id).is_none() {
            return;
        }
        let to = to.map(|at| item_at(map, at));
        let from = from.map(|at| (sort_at(map, at), at));
        let mut replaced = None;
        let is_empty = self.edit(id, |editor| {
            if let Some((sort, at)) = from.filter(|&(sort, _)| to.is_none_or(|to| to.sort != sort)) {
                let (position, there) = editor.order().find(sort, name_at(map, at), |at| name_at(map, at));
                if there {
                    replaced = editor.order().get(position);
                    editor.remove(position);
                }
            }
            if let Some(to) = to {
                let (position, there) = editor.order().find(to.sort, name_at(map, to.at()), |at| name_at(map, at));
                if there {
                    replaced = editor.order().get(position);
                    editor.set(position, to);
                } else {
                    editor.insert(position, to);
                }
            }
            editor.list.is_empty()
        });
        if !self.consumers.is_empty() && meta_at(map, any).kind_code() == Kind::StreamPart as u8 {
            self.consumers.follow(map, id, replaced.map(Item::at), to.map(Item::at));
        }
        if to.is_some() {
            self.by_id.get_or_default(id).fed_ms = now_ms;
        } else if is_empty && self.roots(id).is_empty() {
            self.by_id.remove(&id);
        }
    }

    /// Some of all parts that there are, in any order. They replace what was known of their collections. `sort_learned` must follow.
    pub fn learn(&mut self, map: &OwnerMap, parts: &[u64], now_ms: u64) {
        self.consumers.forget_pending();
        let mut forgotten = PrivateVec::default();
        for (number, &at) in parts.iter().enumerate() {
            if let Some(&next) = parts.get(number + PARTS_AHEAD) {
                map.prefetch(next);
                map.prefetch(next + BUCKET_BYTES / 2);
            }
            if !is_part_entry(map, at) {
                continue;
            }
            let (id, item) = (id_at(map, at), item_at(map, at));
            let collection = self.by_id.get_or_default(id);
            collection.fed_ms = now_ms;
            if !std::mem::replace(&mut collection.is_unsorted, true) {
                while self.edit(id, |editor| editor.pop_last(&mut forgotten)) {}
                forgotten.resize(0, item);
            }
            self.edit(id, |editor| editor.append(item));
        }
    }

    /// The items move to one buffer and back a block at a time, so sorting needs no further memory.
    pub fn sort_learned(&mut self, map: &OwnerMap) {
        let mut items = PrivateVec::default();
        for number in 0..self.by_id.len() {
            let id = self.by_id.id_at(number);
            if !std::mem::take(&mut self.by_id.get_or_default(id).is_unsorted) {
                continue;
            }
            while self.edit(id, |editor| editor.pop_last(&mut items)) {}
            items.sort_unstable_by(|one, two| {
                let by_name = || name_at(map, one.at()).cmp(name_at(map, two.at()));
                one.sort.cmp(&two.sort).then_with(by_name)
            });
            while self.edit(id, |editor| editor.push_last(&mut items)) {}
            self.by_id.get_or_default(id).order.reverse_blocks();
        }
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

    /// The root at this offset is out of the index. `frees_parts`: if it was the last one, the collection dies.
    pub fn root_unlinked(&mut self, map: &OwnerMap, offset: u64, frees_parts: bool) {
        let Some(id) = rooted_at(map, offset) else { return };
        let Some(collection) = self.by_id.get_mut(&id) else { return };
        collection.roots.retain(|&mut root| root != offset);
        if collection.roots.is_empty() {
            if collection.order.is_empty() {
                self.by_id.remove(&id);
            } else if frees_parts {
                self.condemn(id);
            }
        }
    }

    /// Collections that have a root and no part any more: their roots.
    pub fn emptied(&self, id: CollectionId) -> Option<u64> {
        let collection = self.by_id.get(&id)?;
        collection
            .order
            .is_empty()
            .then(|| collection.roots.first().copied())
            .flatten()
    }
}

impl Owner {
    /// A large collection's root, key and parts; None if it has no root.
    pub fn collection(&self, id: CollectionId) -> Option<(Offset, &[u8], Order<'_>)> {
        let root = Offset(*self.collections.roots(id).first()?);
        Some((root, self.key_at(root), self.collections.order(id)))
    }

    /// Pair ids with their slots. Clients of earlier releases send no slots, which are then searched for.
    pub fn collection_ids(&self, ids: &[u64], slots: Option<&[u16]>) -> Vec<CollectionId> {
        if let Some(slots) = slots {
            return ids.iter().zip(slots).map(|(&id, &slot)| CollectionId { slot, id }).collect();
        }
        let found = self.collections.with_ids(ids);
        let paired = |&id: &u64| found.get(&id).copied().unwrap_or(CollectionId { slot: 0, id });
        ids.iter().map(paired).collect()
    }

    /// An entry was linked in place of another.
    #[inline]
    pub(super) fn collection_linked(&mut self, bucket: u64, from: Option<(Offset, Meta)>, to: Offset, meta: Meta) {
        let concerned =
            meta.is_part() || meta.is_collection() || from.is_some_and(|(_, old)| old.is_part() || old.is_collection());
        if !concerned {
            return;
        }
        let is_peer = self.is_active_active();
        if let Some((old, _)) = from.filter(|_| is_peer) {
            self.note_removed_root(old, Some(to));
        }
        from.into_iter().for_each(|(offset, old)| self.note_stale_root(offset, old));
        if self.is_before_walk(bucket) {
            return from.into_iter().for_each(|(offset, old)| self.forget_seen(offset, old));
        }
        if meta.is_collection() {
            self.collections.root_linked(&self.map, to.0);
            self.note_loaded_root(to);
        }
        let old = from.filter(|(_, old)| old.is_part()).map(|(offset, _)| offset.0);
        if (meta.is_part() || old.is_some()) && !self.is_committing() {
            let new = meta.is_part().then_some(to.0);
            self.collections.reorder(&self.map, old, new, self.now_ms);
        }
        if meta.is_part() && self.event() == shm::events::IMPORTED {
            let id = self.part_id(to);
            if let Some(known) = self.collections.by_id.get_mut(&id) {
                known.is_imported = true;
            }
        }
        if let Some((offset, _)) = from.filter(|(_, old)| old.is_collection()) {
            self.collections.root_unlinked(&self.map, offset.0, !is_peer);
        }
        if is_peer {
            self.review_collection_of(to);
        }
    }

    fn review_collection_of(&mut self, offset: Offset) {
        let part_of = is_part_entry(&self.map, offset.0).then(|| self.part_id(offset));
        if let Some(id) = part_of.or_else(|| rooted_at(&self.map, offset.0)) {
            self.request_review(id);
        }
    }

    /// An entry is out of the index, and its memory not yet given back.
    #[inline]
    pub(super) fn collection_unlinked(&mut self, bucket: u64, offset: Offset, meta: Meta) {
        let is_peer = self.is_active_active();
        if is_peer {
            self.note_removed_root(offset, None);
        }
        self.note_stale_root(offset, meta);
        if self.is_before_walk(bucket) {
            return self.forget_seen(offset, meta);
        }
        if meta.is_part() && !self.is_committing() {
            self.collections.reorder(&self.map, Some(offset.0), None, self.now_ms);
        } else if meta.is_collection() {
            self.collections.root_unlinked(&self.map, offset.0, !is_peer);
        }
        if is_peer {
            self.review_collection_of(offset);
        }
    }

    /// Compaction moved an entry; both places hold it.
    #[inline]
    pub(super) fn collection_moved(&mut self, from: Offset, to: Offset, meta: Meta) {
        if meta.is_part() {
            self.collections.reorder(&self.map, Some(from.0), Some(to.0), self.now_ms);
        } else if meta.is_collection() {
            self.collections.root_linked(&self.map, to.0);
            self.collections.root_unlinked(&self.map, from.0, false);
        }
    }

    /// The walk after an attach met an entry.
    #[inline]
    pub(super) fn collection_seen(&mut self, offset: Offset, meta: Meta) {
        if meta.is_part() {
            if !self.knows_parts() {
                self.collections.reorder(&self.map, None, Some(offset.0), self.now_ms);
            }
        } else if meta.is_collection() {
            self.collections.root_linked(&self.map, offset.0);
            self.note_stale_root(offset, meta);
        } else if meta.is_tombstone() {
            self.tombstone_seen(offset);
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

    /// An entry leaves a bucket ahead of the walk. The walk may have seen it all the same, before a split moved it there.
    fn forget_seen(&mut self, offset: Offset, meta: Meta) {
        if meta.is_part() {
            self.collections.reorder(&self.map, Some(offset.0), None, self.now_ms);
        } else if meta.is_collection() {
            self.collections.root_unlinked(&self.map, offset.0, false);
        }
    }

    /// True if the walk has yet to come to this bucket, and will tell what is in it.
    fn is_before_walk(&self, bucket: u64) -> bool {
        self.walk
            .as_ref()
            .is_some_and(|walk| bucket >= walk.next_bucket && !walk.knows_parts)
    }

    /// Whether the command or the records under way work on this collection.
    pub(super) fn is_collection_needed(&self, id: CollectionId) -> bool {
        self.is_pinned(id) || self.is_collection_operand(id) || self.is_persistent(id)
    }

    pub(super) fn part_id(&self, offset: Offset) -> CollectionId {
        id_at(&self.map, offset.0)
    }

    /// Check that the orders are what the index says. Part of `verify`.
    pub(super) fn verify_collections(&self) -> Result<(), String> {
        let mut parts = 0;
        for (id, _) in self.collections.by_id.iter() {
            let order = self.collections.order(id);
            let mut last: Option<(u64, &[u8])> = None;
            let mut elements = 0;
            for item in order.iter() {
                let found = self.found_at(Offset(item.at()));
                let at = item.at();
                if found.is_none() || !is_part_entry(&self.map, at) || id_at(&self.map, at) != id {
                    return Err(format!("collection {id:x?} names an entry at {at} that is no part of it"));
                }
                let this = (item.sort, name_at(&self.map, at));
                if item != item_at(&self.map, at) || last.is_some_and(|last| last >= this) {
                    return Err(format!("collection {id:x?} is not in order at {at}"));
                }
                last = Some(this);
                elements += item.elements();
                parts += 1;
            }
            if elements != order.len() {
                return Err(format!(
                    "collection {id:x?} has {elements} elements, {} by count",
                    order.len()
                ));
            }
        }
        if parts != self.tally.parts || parts != self.collections.blocks.item_count() {
            return Err(format!("{parts} parts in order, {} by count", self.tally.parts));
        }
        self.verify_consumers()
    }
}
