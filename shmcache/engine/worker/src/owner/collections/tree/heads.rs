//! The index entries that commit a collection's trees.

use super::SOUND;
use crate::index::{Found, Place};
use crate::owner::Owner;
use protocol::Refused;
use shm::layout::classes::entry_footprint;
use shm::layout::{tag_of, IndexWord, Kind, Meta, Offset};
use shm::parts::CollectionId;
use shm::tree::{collection_of_head, head_key, Head, HEAD_KEY_BYTES};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// About what a single leaf's slot takes, or a member in the second tree.
const SLOT_GROWTH_BYTES: u64 = 32;
/// Elements that take at most this on average are smaller than in earlier releases.
const SHRUNK_BYTES_MAX: u64 = 96;
/// A larger one may be alone in its leaf, and have a larger size class. That adds at most this, and at most a quarter.
const GROWTH_BYTES_MAX: u64 = 128;

#[derive(Clone, Copy)]
pub(in crate::owner) struct Stamped {
    pub head: Head,
    /// The collection has the effects of all records of node 0 that are older than this (`replay.rs`).
    pub stamp: u64,
    /// A full sync has yet to replace the collection.
    pub is_stale: bool,
}

impl Stamped {
    pub fn empty(kind: Kind, stamp: u64) -> Stamped {
        Stamped {
            head: Head::empty(kind),
            stamp,
            is_stale: false,
        }
    }
}

/// The slot and id of a collection, the hash of its head's key, and that head's offset or 0. They are atomic only because Python
/// requires `Owner` to be `Sync`.
#[derive(Default)]
pub(in crate::owner) struct LatestHead([AtomicU64; 4]);

impl LatestHead {
    #[inline]
    fn get(&self, collection: CollectionId) -> Option<(u64, Offset)> {
        let [slot, id, hash, offset] = self.0.each_ref().map(|word| word.load(Relaxed));
        (id == collection.id && slot == u64::from(collection.slot) && offset != 0).then_some((hash, Offset(offset)))
    }

    #[inline]
    fn set(&self, CollectionId { slot, id }: CollectionId, hash: u64, offset: Offset) {
        for (word, value) in self.0.iter().zip([slot.into(), id, hash, offset.0]) {
            word.store(value, Relaxed);
        }
    }
}

impl Owner {
    /// The hash of a head's key, and its entry. A command asks several times, so the latest answer is kept until that entry goes.
    #[inline]
    fn locate_head(&self, collection: CollectionId) -> Option<(u64, Offset)> {
        self.collections
            .latest_head
            .get(collection)
            .or_else(|| self.search_head(collection))
    }

    fn search_head(&self, collection: CollectionId) -> Option<(u64, Offset)> {
        let key = head_key(collection);
        let hash = self.index.hash(&key);
        let found = self.index.find(&self.map, hash, &key).filter(|found| found.meta.is_head())?;
        self.collections.latest_head.set(collection, hash, found.offset);
        Some((hash, found.offset))
    }

    #[inline]
    pub(in crate::owner) fn find_head(&self, collection: CollectionId) -> Option<Found> {
        let (hash, offset) = self.locate_head(collection)?;
        let word = IndexWord::entry(tag_of(hash), offset, self.map.meta(offset));
        self.found_word(self.index.state.bucket_of(hash), word)
    }

    #[inline]
    pub(in crate::owner) fn head_at(&self, offset: Offset) -> Stamped {
        let meta = self.map.meta(offset);
        Stamped {
            head: Head::of(self.map.words(offset.at() + meta.value_at())).expect(SOUND),
            stamp: self.map.stamp(offset),
            is_stale: meta.is_stale(),
        }
    }

    pub(in crate::owner) fn collection_at(&self, head: Offset) -> CollectionId {
        collection_of_head(self.key_at(head))
    }

    /// A collection's head as the open group sees it. None if it has no elements.
    #[inline]
    pub(in crate::owner) fn stamped_head(&self, collection: CollectionId) -> Option<Stamped> {
        match self.collections.drafts.head(collection) {
            Some(drafted) => (!drafted.head.is_empty()).then_some(drafted),
            None => self.locate_head(collection).map(|(_, offset)| self.head_at(offset)),
        }
    }

    /// The same for a command. The head is empty then.
    #[inline]
    pub fn head(&self, collection: CollectionId, kind: Kind) -> Head {
        let head = self.stamped_head(collection).map(|stamped| stamped.head);
        head.filter(|head| head.kind == kind).unwrap_or(Head::empty(kind))
    }

    /// The memory of a collection's committed head and pages.
    pub fn tree_bytes(&self, collection: CollectionId) -> u64 {
        let bytes = |found: Found| entry_footprint(found.meta.entry_bytes()) + self.head_at(found.offset).head.bytes;
        self.find_head(collection).map_or(0, bytes)
    }

    /// By how much a collection may exceed its size in an earlier release, because its leaves have headers and slots, and its
    /// members are in two trees.
    #[inline]
    pub(in crate::owner) fn growth_of(&self, head: &Head) -> u64 {
        if self.keeps_tombstones() {
            return SLOT_GROWTH_BYTES * (head.tops[0].count() + head.tops[1].count());
        }
        let count: u64 = head.tops[..head.element_trees()].iter().map(|top| top.count()).sum();
        u64::from(head.bytes > count * SHRUNK_BYTES_MAX) * (count * GROWTH_BYTES_MAX).min(head.bytes / 4)
    }

    /// An unlinked entry for a head; None for an empty one.
    #[inline]
    pub(in crate::owner) fn new_head(
        &mut self,
        id: CollectionId,
        stamped: &Stamped,
        credit: u64,
    ) -> Result<Option<Offset>, Refused> {
        if stamped.head.is_empty() {
            return Ok(None);
        }
        let expiry = stamped.head.tops[0].expiry();
        let meta = Meta::of_head(HEAD_KEY_BYTES, Head::BYTES, expiry != 0);
        let offset = self.allocate_page(meta.entry_bytes(), credit.saturating_add(meta.entry_bytes()))?;
        self.fill_entry(offset, meta, &head_key(id), stamped.head.to_value().as_flattened(), expiry);
        self.map.set_stamp(offset, stamped.stamp);
        if stamped.is_stale {
            self.map.set_stale(offset, true);
        }
        Ok(Some(offset))
    }

    /// Commit a head from `new_head`, at the place of its key. The caller then frees the pages that it has replaced.
    #[inline]
    pub(in crate::owner) fn link_head(&mut self, id: CollectionId, new: Option<(Offset, (Place, Option<Found>))>) {
        match new {
            Some((offset, (place, Some(old)))) if old.meta.is_head() => {
                let meta = self.map.meta(offset);
                self.index
                    .swing(&mut self.map, place, IndexWord::entry(old.word.tag(), offset, meta));
                if meta.has_deadline() {
                    self.deadlines.note(place.bucket, self.map.stored_deadline(offset));
                }
                let heads = [old.offset, offset].map(|head| self.head_at(head).head);
                let ([before, after], [less, more]) = (heads.map(|head| head.bytes), heads.map(|head| self.growth_of(&head)));
                self.collections.growth_bytes = (self.collections.growth_bytes + more).saturating_sub(less);
                if let Some((hash, _)) = self.collections.latest_head.get(id) {
                    self.collections.latest_head.set(id, hash, offset);
                }
                self.free_entry(old.offset);
                self.turn_clock(
                    after.saturating_sub(before).max(meta.entry_bytes()),
                    after.saturating_sub(before),
                );
            }
            Some((offset, place)) => self.link(place, &head_key(id), offset),
            None => self.find_head(id).iter().for_each(|found| self.unlink(found)),
        }
        if self.is_active_active() {
            self.request_review(id);
        }
    }
}
