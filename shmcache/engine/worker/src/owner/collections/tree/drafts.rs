//! The trees as the open group sees them: its heads, the pages that only it has, and the elements that it will log.
//!
//! No reader can reach a *fresh* page, so a later change edits or frees it at once. The pages of committed versions are freed by the
//! commit. Within a savepoint, older fresh pages count as committed, so a failed command is undone by restoring the heads.

use super::change::{Change, UNLIMITED};
use super::heads::Stamped;
use crate::owner::collections::elements::ElementWrite;
use crate::owner::overlay::Overlay;
use crate::owner::Owner;
use protocol::Refused;
use shm::layout::classes::entry_footprint;
use shm::layout::{Offset, WORD};
use shm::name_sets::IdHasher;
use shm::parts::CollectionId;
use shm::tree::head_key;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hash, Hasher};

/// The buffers keep room for so many items between groups.
const KEPT_MAX: usize = 64;

type Map<K, V> = HashMap<K, V, BuildHasherDefault<IdHasher>>;

#[derive(Clone, Copy, PartialEq, Eq)]
struct Page(u64);

impl Hash for Page {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64((self.0 / WORD).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(26));
    }
}

#[derive(Clone, Copy)]
struct Draft {
    head: Stamped,
    /// The number of the latest savepoint at its last change.
    serial: u64,
}

/// The lengths of `Drafts::replaced` and of the writes at the start of a savepoint, and what it has overwritten.
#[derive(Default)]
struct Savepoint {
    replaced: usize,
    writes: usize,
    heads: Vec<(CollectionId, Option<Draft>)>,
    overwritten: Vec<(usize, ElementWrite)>,
}

#[derive(Default)]
pub(in crate::owner) struct Drafts {
    heads: Map<CollectionId, Draft>,
    /// With the number of the latest savepoint at their allocation.
    fresh: Map<Page, u64>,
    pub replaced: Vec<u64>,
    pub replaced_bytes: u64,
    /// The last write of each element. Its value is in the tree.
    pub writes: Overlay<ElementWrite>,
    /// The entries that `reserve_heads` has written for the commit.
    entries: Vec<(CollectionId, Option<Offset>)>,
    serial: u64,
    /// The number of the open savepoint, or 0.
    floor: u64,
    savepoint: Savepoint,
}

impl Drafts {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.heads.is_empty() && self.writes.writes.is_empty()
    }

    #[inline]
    pub fn head(&self, collection: CollectionId) -> Option<Stamped> {
        match self.heads.is_empty() {
            true => None,
            false => self.heads.get(&collection).map(|draft| draft.head),
        }
    }

    pub fn head_count(&self) -> usize {
        self.heads.len()
    }

    #[inline]
    pub fn is_writable(&self, at: u64) -> bool {
        !self.fresh.is_empty() && self.fresh.get(&Page(at)).is_some_and(|&serial| serial >= self.floor)
    }

    /// `write.has_existed` keeps the value of the element's first write.
    #[inline]
    pub fn note_write(&mut self, hash: u64, key: &[u8], write: ElementWrite) {
        let Some(at) = self.writes.find(hash, key) else {
            return self.writes.push(hash, key, write);
        };
        let before = self.writes.writes[at].pending;
        if self.floor != 0 && at < self.savepoint.writes {
            self.savepoint.overwritten.push((at, before));
        }
        self.writes.writes[at].pending = ElementWrite {
            has_existed: before.has_existed,
            ..write
        };
    }

    #[inline]
    pub fn begin_savepoint(&mut self) {
        self.serial += 1;
        self.floor = self.serial;
        (self.savepoint.replaced, self.savepoint.writes) = (self.replaced.len(), self.writes.writes.len());
    }
}

impl Change<'_> {
    /// Add the change to the drafts.
    #[inline]
    pub fn draft(&mut self) {
        let drafts = &mut self.owner.collections.drafts;
        let (head, serial) = (self.head, drafts.serial);
        let before = drafts.heads.insert(self.collection, Draft { head, serial });
        if drafts.floor != 0 && before.is_none_or(|before| before.serial < drafts.floor) {
            drafts.savepoint.heads.push((self.collection, before));
        }
        drafts.fresh.extend(self.journal.added.iter().map(|&at| (Page(at), serial)));
        self.journal.retired.retain(|&at| {
            let is_garbage = drafts.is_writable(at);
            if is_garbage {
                drafts.fresh.remove(&Page(at));
            } else {
                drafts.replaced.push(at);
                drafts.replaced_bytes += entry_footprint(self.owner.map.meta(Offset(at)).entry_bytes());
            }
            is_garbage
        });
    }
}

impl Owner {
    /// End the savepoint, and with `is_undone` restore the trees of its start.
    #[inline]
    pub(in crate::owner) fn end_savepoint(&mut self, is_undone: bool) {
        let drafts = &mut self.collections.drafts;
        let floor = std::mem::take(&mut drafts.floor);
        if !drafts.is_empty() {
            self.settle_savepoint(floor, is_undone);
        }
    }

    fn settle_savepoint(&mut self, floor: u64, is_undone: bool) {
        let (drafts, mut garbage) = (&mut self.collections.drafts, Vec::new());
        for number in (drafts.savepoint.replaced..drafts.replaced.len()).rev() {
            let at = drafts.replaced[number];
            if is_undone || drafts.fresh.remove(&Page(at)).inspect(|_| garbage.push(at)).is_some() {
                drafts.replaced.swap_remove(number);
                drafts.replaced_bytes -= entry_footprint(self.map.meta(Offset(at)).entry_bytes());
            }
        }
        if is_undone && !drafts.savepoint.heads.is_empty() {
            garbage.extend(drafts.fresh.extract_if(|_, serial| *serial >= floor).map(|(page, _)| page.0));
        }
        for (collection, before) in drafts.savepoint.heads.drain(..).filter(|_| is_undone) {
            self.collections.consumers.forget_pending(collection);
            match before {
                Some(before) => drafts.heads.insert(collection, before),
                None => drafts.heads.remove(&collection),
            };
        }
        for (at, before) in drafts.savepoint.overwritten.drain(..).rev().filter(|_| is_undone) {
            drafts.writes.writes[at].pending = before;
        }
        while is_undone && drafts.writes.writes.len() > drafts.savepoint.writes {
            drafts.writes.pop();
        }
        garbage.into_iter().for_each(|at| self.free_entry(Offset(at)));
    }

    /// Write the entries of the drafted heads. Their pages were admitted, so the memory limit does not apply.
    pub(in crate::owner) fn reserve_heads(&mut self) -> Result<(), Refused> {
        self.free_head_entries();
        let Drafts { heads, entries, .. } = &mut self.collections.drafts;
        entries.extend(heads.keys().map(|&collection| (collection, None)));
        for number in 0..entries.len() {
            let collection = self.collections.drafts.entries[number].0;
            let head = self.collections.drafts.heads[&collection].head;
            self.collections.drafts.entries[number].1 = self.new_head(collection, &head, UNLIMITED)?;
        }
        Ok(())
    }

    fn free_head_entries(&mut self) {
        while let Some((_, entry)) = self.collections.drafts.entries.pop() {
            entry.into_iter().for_each(|offset| self.free_entry(offset));
        }
    }

    /// Commit the heads of `reserve_heads`. `Owner::reserve` must have counted them.
    pub(in crate::owner) fn link_heads(&mut self) {
        while let Some((collection, entry)) = self.collections.drafts.entries.pop() {
            let new = entry.map(|offset| (offset, self.reserved_place_for(&head_key(collection))));
            self.link_head(collection, new);
            shm::failpoint::pass(shm::failpoint::FailPoint::GroupHalfApplied);
        }
    }

    /// After a commit, free the replaced pages; otherwise the fresh ones.
    #[inline]
    pub(in crate::owner) fn end_drafts(&mut self, is_committed: bool) {
        self.collections.drafts.floor = 0;
        if self.collections.drafts.is_empty() {
            return;
        }
        self.free_head_entries();
        let drafts = &mut self.collections.drafts;
        if !is_committed {
            drafts.replaced.clear();
            drafts.replaced.extend(drafts.fresh.keys().map(|page| page.0));
            drafts
                .heads
                .keys()
                .for_each(|&stream| self.collections.consumers.forget_pending(stream));
        }
        while let Some(at) = self.collections.drafts.replaced.pop() {
            self.free_entry(Offset(at));
        }
        let drafts = &mut self.collections.drafts;
        drafts.heads.clear();
        drafts.fresh.clear();
        drafts.savepoint.heads.clear();
        drafts.savepoint.overwritten.clear();
        // Clearing a table takes time in proportion to its capacity.
        drafts.heads.shrink_to(KEPT_MAX);
        drafts.fresh.shrink_to(KEPT_MAX);
        drafts.replaced.shrink_to(KEPT_MAX);
        drafts.entries.shrink_to(KEPT_MAX);
        (drafts.writes, drafts.replaced_bytes) = (std::mem::take(&mut drafts.writes).recycled(), 0);
    }
}
