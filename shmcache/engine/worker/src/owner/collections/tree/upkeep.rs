//! What the heap needs of trees: freeing their pages in slices, finding them after a restart, moving them, and checking them.

use super::SOUND;
use crate::owner::Owner;
use shm::layout::classes::entry_footprint;
use shm::layout::{Meta, Offset, WORD};
use shm::memory::OwnerMap;
use shm::parts::{id_in, is_part_key, CollectionId};
use shm::tree::*;

/// Pages that are freed between two looks at the clock, or when memory is wanted.
const FREE_SLICE: usize = 64;

/// The trees of heads that have left the index. After a kill, the next worker's walk frees them.
#[derive(Default)]
pub(in crate::owner) struct Garbage {
    slots: Vec<Slot>,
    pub bytes: u64,
}

impl Garbage {
    pub fn add(&mut self, head: &Head) {
        self.slots.extend(head.tops.into_iter().filter(|top| !top.is_empty()));
        self.bytes += head.bytes;
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }
}

/// The branch at a position; None for a leaf.
fn branch_at(map: &OwnerMap, at: u64) -> Option<Node> {
    Node::of(at, map.meta(Offset(at)), |at| map.load(at)).filter(|node| node.level > 0)
}

fn slots_of(map: &OwnerMap, branch: Node) -> impl Iterator<Item = Slot> + '_ {
    (0..branch.slots()).map(move |number| Slot(map.words(branch.slot_at(number))))
}

impl Owner {
    /// Free some pages of deleted trees. False if there are none.
    pub(in crate::owner) fn free_garbage(&mut self) -> bool {
        let has_any = !self.collections.garbage.is_empty();
        for _ in 0..FREE_SLICE {
            let garbage = &mut self.collections.garbage;
            let Some(slot) = garbage.slots.pop() else {
                garbage.slots.shrink_to(FREE_SLICE);
                break;
            };
            let below = branch_at(&self.map, slot.at())
                .into_iter()
                .flat_map(|node| slots_of(&self.map, node));
            garbage.slots.extend(below.inspect(|slot| self.map.prefetch(slot.at())));
            garbage.bytes = garbage
                .bytes
                .saturating_sub(entry_footprint(self.map.meta(Offset(slot.at())).entry_bytes()));
            self.free_entry(Offset(slot.at()));
        }
        has_any
    }

    /// After a restart, tell the heap which pages a head has. Only branches are read.
    pub(in crate::owner) fn see_tree(&mut self, offset: Offset, meta: Meta) -> Result<(), String> {
        let corrupt = || format!("the tree of the head at {} is corrupt", offset.at());
        let head = Head::of(self.map.words(offset.at() + meta.value_at())).ok_or_else(corrupt)?;
        let tops = head.tops.into_iter().filter(|top| !top.is_empty());
        let mut open: Vec<(Slot, u8)> = tops.map(|top| (top, LEVELS_MAX)).collect();
        while let Some((slot, above)) = open.pop() {
            let page = Offset(slot.at());
            self.heap.contains(page).then_some(()).ok_or_else(corrupt)?;
            self.heap.see(page, || self.map.meta(page).entry_bytes());
            if let Some(branch) = (above > 1).then(|| branch_at(&self.map, page.at())).flatten() {
                (branch.level < above && branch.slots() <= BRANCH_SLOTS_MAX)
                    .then_some(())
                    .ok_or_else(corrupt)?;
                open.extend(slots_of(&self.map, branch).map(|slot| (slot, branch.level)));
            }
        }
        Ok(())
    }

    /// At the end of that walk: no head leads to the pages that wait to be freed, and the heap must not free them too.
    pub(in crate::owner) fn see_unlinked_pages(&mut self) {
        while self.free_garbage() {}
        for &at in &self.collections.drafts.replaced {
            self.heap.see(Offset(at), || self.map.meta(Offset(at)).entry_bytes());
        }
    }

    /// The collection of the page or single leaf in this place of the heap.
    fn collection_in(&self, place: Offset) -> Option<CollectionId> {
        let bytes = self.heap.place_bytes(place).unwrap_or(u64::MAX);
        let meta = (bytes >= PAGE_HEADER_BYTES as u64).then(|| self.map.meta(place));
        let meta = meta.filter(|meta| meta.entry_bytes() <= bytes)?;
        if meta.is_page() {
            return Some(Node::collection_in(self.map.words(place.at())));
        }
        (meta.is_part() && is_part_key(self.key_at(place))).then(|| id_in(self.key_at(place)))
    }

    /// For the page or single leaf in this place: its head's bucket, and the position of its slot. None if no committed tree has it.
    pub(in crate::owner) fn slot_of_page(&self, place: Offset) -> Option<(u64, u64)> {
        let found = self.find_head(self.collection_in(place).filter(|&id| !self.is_changing(id))?)?;
        let mut first = place.at();
        while let Some(branch) = branch_at(&self.map, first) {
            first = slots_of(&self.map, branch).next()?.at();
        }
        let (mut buffers, mut own_buffers, mut decoded) = Default::default();
        let (pages, head, buffers) = (&self.map, self.head_at(found.offset).head, &mut buffers);
        let mut trees = Trees { pages, head, buffers };
        // A page does not say which tree it is of. Its first key leads to it in the right one.
        let slot_at = (0..2).find_map(|tree| {
            let mut view = trees.view(tree);
            let element = match Node::of(first, pages.meta(Offset(first)), |at| pages.load(at)) {
                Some(node) => {
                    let leaf = Leaf::of(view.format, pages.slice(node.body_at(), node.body_bytes as u64)).ok()?;
                    leaf.element_at(0, &mut decoded).ok()?.0
                }
                None => single_in(pages, first, true, &mut own_buffers).ok()?,
            };
            let key = view.format.key(element.name, element.value);
            let mut slot_at = found.offset.at() + found.meta.value_at() + WORD + (tree * SLOT_BYTES) as u64;
            loop {
                let slot = Some(Slot(pages.words(slot_at))).filter(|slot| !slot.is_empty())?;
                if slot.at() == place.at() {
                    return Some(slot_at);
                }
                let branch = branch_at(pages, slot.at())?;
                slot_at = branch.slot_at(view.child(branch, key).expect(SOUND));
            }
        });
        Some((found.place.bucket, slot_at?))
    }

    /// Point a slot from `slot_of_page` at a copy of its page. One word changes, so a kill leaves either version.
    pub(in crate::owner) fn relink_page(&mut self, (bucket, slot_at): (u64, u64), to: Offset) {
        let Slot([_, word, _]) = Slot(self.map.words(slot_at)).moved_to(to.at());
        self.index.begin_change(&mut self.map, bucket);
        self.map.store(slot_at + WORD, word);
        self.index.end_change(&mut self.map, bucket);
    }

    /// Check a head's order, counts and size. Returns what its pages take in the heap.
    pub(in crate::owner) fn verify_tree(&self, offset: Offset) -> Result<u64, String> {
        let (head, id) = (self.head_at(offset).head, self.collection_at(offset));
        let (mut bytes, mut taken, mut is_sound) = (0, 0, !head.is_empty());
        is_sound &= head.kind != shm::layout::Kind::Zset || head.tops[0].count() == head.tops[1].count();
        self.with_trees(head, |trees| {
            for tree in 0..2 {
                let mut view = trees.view(tree);
                view.each_page(&mut |at, size| {
                    (bytes, taken) = (bytes + entry_footprint(size), taken + self.heap.taken(Offset(at), size));
                })?;
                let (format, mut last, mut count, mut expiry) = (view.format, (0, Vec::new()), 0, 0);
                view.visit(0, false, |element, _| {
                    let key = format.key(element.name, element.value);
                    is_sound &= count == 0 || (last.0, &last.1[..]) < (key.sort, key.name);
                    last.0 = key.sort;
                    key.name.clone_into(&mut last.1);
                    (count, expiry) = (count + element.count(), Slot::earlier(expiry, element.deadline));
                    std::ops::ControlFlow::Continue(())
                })?;
                is_sound &= count == view.top.count() && Slot::new(0, 0, 0, expiry).expiry() == view.top.expiry();
            }
            Ok(())
        });
        match is_sound && bytes == head.bytes && self.collections.get(id).is_some() {
            true => Ok(taken),
            false => Err(format!("the trees of collection {id:x?} disagree with their head")),
        }
    }
}
