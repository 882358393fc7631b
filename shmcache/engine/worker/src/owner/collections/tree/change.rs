//! The change of one element in a collection's trees. It succeeds or leaves nothing.

use super::edit::Edit;
use super::heads::Stamped;
use crate::owner::Owner;
use protocol::Refused;
use shm::layout::classes::entry_footprint;
use shm::layout::{Kind, Offset};
use shm::parts::CollectionId;
use shm::tree::*;

/// The credit of a removal, which the memory limit never refuses.
pub(in crate::owner) const UNLIMITED: u64 = u64::MAX;

/// What the running change has done, and buffers that are kept between changes.
#[derive(Default)]
pub(in crate::owner) struct Journal {
    pub added: Vec<u64>,
    /// The pages that the new version no longer has. They stay intact until the change has succeeded.
    pub retired: Vec<u64>,
    /// The positions and former contents of slots that were changed in place.
    pub stores: Vec<(u64, Slot)>,
    pub added_bytes: u64,
    pub retired_bytes: u64,
    /// Each level of an edit leaves the slots here that replace its own.
    pub out: Vec<Slot>,
    pub body: Vec<u8>,
    pub buffers: Buffers,
}

/// What becomes of an element.
#[derive(Clone, Copy)]
pub(in crate::owner) struct Target<'a> {
    pub name: &'a [u8],
    /// None removes it.
    pub element: Option<Element<'a>>,
    /// Its entry, if it is a single leaf. The tree takes it over, and a failed change frees it.
    pub single: Option<Offset>,
}

/// A change whose pages are written, but not yet part of a head.
pub(in crate::owner) struct Change<'a> {
    pub owner: &'a mut Owner,
    pub journal: &'a mut Journal,
    pub collection: CollectionId,
    pub head: Stamped,
    /// By so many bytes the pages may exceed the memory limit, in addition to the size of those that they replace.
    pub credit: u64,
    pub has_existed: bool,
}

impl Change<'_> {
    /// False if the element already was as it should be.
    #[inline]
    pub fn has_effect(&self) -> bool {
        !self.journal.added.is_empty() || !self.journal.retired.is_empty()
    }

    #[inline]
    pub fn credit(&self) -> u64 {
        self.credit.saturating_add(self.journal.retired_bytes)
    }

    #[inline]
    fn prefetch_leaf(&mut self, tree: usize, key: Key) {
        let (pages, head, buffers) = (&self.owner.map, self.head.head, &mut self.journal.buffers);
        let _ = Trees { pages, head, buffers }.view(tree).prefetch_leaf(key);
    }

    /// Returns None if the key has not existed, and otherwise `Edit::old_score`.
    #[inline]
    fn edit(
        &mut self,
        tree: usize,
        key: Key,
        element: Option<Element>,
        single: Option<Offset>,
    ) -> Result<Option<[u8; 8]>, Refused> {
        let head = &mut self.head.head;
        let mut edit = Edit {
            owner: self.owner,
            journal: self.journal,
            collection: self.collection,
            credit: self.credit,
            format: formats_of(head.kind)[tree],
            key,
            element,
            single,
            has_found: false,
            old_score: [0; 8],
        };
        head.tops[tree] = edit.apply(head.tops[tree])?;
        Ok(edit.has_found.then_some(edit.old_score))
    }

    /// Returns whether the name has existed.
    #[inline]
    fn apply(&mut self, Target { name, element, single }: Target) -> Result<bool, Refused> {
        let (kind, value) = (self.head.head.kind, element.map_or(&[][..], |element| element.value));
        if kind != Kind::Zset {
            let tree = tree_of(kind, name);
            return Ok(self
                .edit(tree, formats_of(kind)[tree].key(name, value), element, single)?
                .is_some());
        }
        let (member, score) = (member_name(name), value.first_chunk::<8>().unwrap_or(&[0; 8]));
        let (by_member, by_score) = (Format::ScoresByMember.key(&member, &[]), Format::Scores.key(name, score));
        let scored = element.map(|_| Element {
            name: &member,
            value: score,
            ..Element::default()
        });
        if element.is_some() {
            self.prefetch_leaf(0, by_score);
        }
        let old = self
            .edit(1, by_member, scored, None)?
            .map(|score| Format::Scores.key(name, &score));
        let moved = old.filter(|&old| element.is_none() || old != by_score);
        moved.inspect(|&old| self.prefetch_leaf(0, old));
        if element.is_some() {
            self.edit(0, by_score, element, single)?;
        }
        if let Some(old) = moved {
            self.edit(0, old, None, None)?;
        }
        Ok(old.is_some())
    }
}

impl Owner {
    /// Change the trees below `head`, and call `finish`, which must commit or draft the change if that has an effect.
    #[inline]
    pub(in crate::owner) fn change_trees<T>(
        &mut self,
        (collection, head): (CollectionId, Stamped),
        target: Target,
        finish: impl FnOnce(&mut Change) -> Result<T, Refused>,
    ) -> Result<T, Refused> {
        let mut journal = self.collections.journal.take().unwrap_or_default();
        if let Some(single) = target.single {
            journal.added.push(single.at());
            journal.added_bytes = entry_footprint(self.map.meta(single).entry_bytes());
        }
        self.collections.changing.push(collection);
        let mut change = Change {
            credit: if target.element.is_some() { 0 } else { UNLIMITED },
            owner: self,
            journal: &mut journal,
            collection,
            head,
            has_existed: false,
        };
        let result = change.apply(target).and_then(|has_existed| {
            change.has_existed = has_existed;
            change.head.head.bytes = head.head.bytes + change.journal.added_bytes - change.journal.retired_bytes;
            finish(&mut change)
        });
        self.collections.changing.pop();
        if result.is_err() {
            for (at, slot) in journal.stores.drain(..).rev() {
                self.store_slots(at, &[slot]);
            }
            std::mem::swap(&mut journal.added, &mut journal.retired);
        }
        journal.retired.drain(..).for_each(|at| self.free_entry(Offset(at)));
        journal.added.clear();
        journal.stores.clear();
        journal.out.clear();
        (journal.added_bytes, journal.retired_bytes) = (0, 0);
        self.collections.journal = Some(journal);
        result
    }

    /// Whether a running change or the open group works on this collection. Nothing else may then change, move or free its pages.
    #[inline]
    pub(in crate::owner) fn is_changing(&self, collection: CollectionId) -> bool {
        self.collections.changing.contains(&collection) || self.collections.drafts.head(collection).is_some()
    }
}
