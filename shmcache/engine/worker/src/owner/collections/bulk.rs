//! What flushes, full syncs and active-active peers do to whole trees.

use super::elements::{ElementWrite, Route};
use super::tree::items::{each_element, Items};
use crate::index::Found;
use crate::owner::Owner;
use protocol::Refused;
use shm::layout::{Meta, Offset, Origin, SLAB_BYTES};
use shm::log::{Effect, Record};
use shm::parts::{key_of, CollectionId};
use shm::tree::{Element, Head};

/// So many names are copied at a time.
pub(super) const SLICE: usize = 256;
/// A search for elements to remove yields at most one in so many of a huge collection.
const SLICES: usize = 64;

/// The origin of packed elements in a conflict. Peers write none, so they are older than all their writes.
const PACKED: Origin = Origin { stamp: 0, node: 0 };

impl Owner {
    /// The names of up to `most` elements of a tree from this rank on, and the rank after them.
    pub(super) fn names_from(&self, head: &Head, tree: usize, mut rank: usize, most: usize) -> (Vec<Vec<u8>>, usize) {
        let (mut names, mut bytes) = (Vec::new(), 0);
        Items::of(&self.map, head, tree).each(rank, |element, _| {
            names.push(element.name.to_vec());
            (rank, bytes) = (rank + element.count() as usize, bytes + element.name.len() as u64);
            names.len() < most.min(SLICE) && bytes < SLAB_BYTES
        });
        (names, rank)
    }

    /// Delete a stale head's collection. Each deletion is logged, because the readers of this log may have the elements too.
    pub(in crate::owner) fn erase_stale_head(&mut self, found: &Found) {
        let (id, head, origin) = (
            self.collection_at(found.offset),
            self.head_at(found.offset).head,
            self.next_origin(),
        );
        // A copy of this shard must not read an element after the record of its deletion.
        self.index.begin_change(&mut self.map, found.place.bucket);
        for tree in 0..head.element_trees() {
            let mut rank = 0;
            while rank < head.tops[tree].count() as usize {
                let names;
                (names, rank) = self.names_from(&head, tree, rank, SLICE);
                for subkey in names.iter().map(|name| key_of(id, name)) {
                    self.log.stage(Record {
                        event: 0,
                        ..self.record(Effect::Delete, origin, &subkey)
                    });
                    self.log.commit();
                    self.applied();
                }
            }
        }
        self.unlink(found);
    }

    /// Whether `covers` holds for the origin of any element below a head.
    pub(in crate::owner) fn has_element(&self, head: Offset, covers: impl Fn(Origin) -> bool) -> bool {
        let is_covered = |single: Option<Offset>| covers(single.map_or(PACKED, |single| self.origin_at(single)));
        !each_element(&self.map, &self.head_at(head).head, |_, single| !is_covered(single))
    }

    /// The names of the first wanted elements, and whether those are all. Each call searches from the start, so a slice grows
    /// with the collection: changing its elements takes about as long as finding them.
    fn slice_where(&self, head: &Head, mut wanted: impl FnMut(Option<Offset>) -> bool) -> (Vec<Vec<u8>>, bool) {
        let (mut names, most) = (
            Vec::new(),
            SLICE.max(head.tops[0].count().max(head.tops[1].count()) as usize / SLICES),
        );
        let is_all = each_element(&self.map, head, |element, single| {
            names.extend(wanted(single).then(|| element.name.to_vec()));
            names.len() < most
        });
        (names, is_all)
    }

    /// Remove the elements that are older than `origin`, without records. With `buries`, each leaves a tombstone.
    pub(in crate::owner) fn remove_older(&mut self, id: CollectionId, origin: Origin, buries: bool) {
        while !self.remove_some_older(id, origin, buries) {}
    }

    /// A slice of that work. Returns whether it was the last.
    pub(super) fn remove_some_older(&mut self, id: CollectionId, origin: Origin, buries: bool) -> bool {
        let Some(found) = self.find_head(id) else { return true };
        let is_all = || self.collections.is_older(id, origin.stamp) || !self.has_element(found.offset, |own| own >= origin);
        if !buries && is_all() {
            self.unlink(&found);
            return true;
        }
        let head = self.head_at(found.offset).head;
        let (names, is_last) = self.slice_where(&head, |single| {
            single.map_or(PACKED, |single| self.origin_at(single)) < origin
        });
        let write = ElementWrite::new(if buries { origin } else { PACKED }, Effect::Delete, 0, buries);
        let remove = |name: &Vec<u8>| {
            self.write_element((id, head.kind, name), None, write, Route::Unlogged)
                .is_ok()
        };
        if !names.iter().all(remove) {
            // On a full /dev/shm, the newer elements are evicted with them.
            self.find_head(id).iter().for_each(|found| self.unlink(found));
        }
        is_last
    }

    /// Set or clear the stale flags of the single leaves below a head, as far as `wanted` holds.
    pub(in crate::owner) fn flag_leaves(&mut self, head: Offset, is_stale: bool, wanted: impl Fn(Meta, Origin) -> bool) {
        let mut leaves = Vec::new();
        each_element(&self.map, &self.head_at(head).head, |_, single| {
            leaves.extend(single.filter(|&single| wanted(self.map.meta(single), self.origin_at(single))));
            true
        });
        leaves.into_iter().for_each(|single| self.map.set_stale(single, is_stale));
    }

    /// Delete a slice of the stale elements below a head for which `wanted` holds, and count them. False if more can be deleted.
    pub(in crate::owner) fn erase_stale_leaves(
        &mut self,
        head: Offset,
        effect: Effect,
        wanted: impl Fn(Origin) -> bool,
        deleted: &mut u64,
    ) -> bool {
        let (id, head) = (self.collection_at(head), self.head_at(head).head);
        let is_wanted = |single: Offset| self.map.meta(single).is_stale() && wanted(self.origin_at(single));
        let (names, is_last) = self.slice_where(&head, |single| single.is_some_and(is_wanted));
        let erase = |name: &&Vec<u8>| {
            let Some(leaf) = self.single_leaf(id, name) else {
                return false;
            };
            let origin = if effect == Effect::Evicted {
                self.origin_of_absence(&leaf)
            } else {
                self.next_origin()
            };
            let write = ElementWrite::new(origin, effect, 0, false);
            self.write_element((id, head.kind, name), None, write, Route::Direct).is_ok()
        };
        let count = names.iter().filter(erase).count();
        *deleted += count as u64;
        is_last || count == 0
    }

    /// At a new active-active peer: make each element of a collection a single leaf. It gets the head's stamp, which is older than
    /// any later write.
    pub(in crate::owner) fn unpack(&mut self, id: CollectionId) -> Result<(), Refused> {
        let Some(stamped) = self.stamped_head(id) else { return Ok(()) };
        let write = ElementWrite::new(
            Origin {
                stamp: stamped.stamp,
                node: 0,
            },
            Effect::Set,
            0,
            false,
        );
        let mut names = Vec::new();
        each_element(&self.map, &stamped.head, |element, single| {
            names.extend(single.is_none().then(|| element.name.to_vec()));
            true
        });
        for name in &names {
            let copy = |element: Element| (element.value.to_vec(), element.deadline, element.is_chunk);
            let old = self.with_trees(self.head(id, stamped.head.kind), |trees| trees.get(name, copy));
            if let Some((ref value, deadline, is_chunk)) = old {
                let (address, element) = (
                    (id, stamped.head.kind, &name[..]),
                    Element {
                        name,
                        value,
                        deadline,
                        is_chunk,
                    },
                );
                self.with_credit(self.used_bytes() + SLAB_BYTES, |owner| {
                    owner.write_element(address, Some(element), write, Route::Unlogged)
                })?;
            }
        }
        Ok(())
    }
}
