//! Elements that the worker borrows from its own mapping, by rank or by name.

use super::SOUND;
use crate::owner::collections::large::Large;
use crate::owner::Owner;
use shm::layout::{Kind, Offset};
use shm::memory::OwnerMap;
use shm::tree::*;
use std::ops::Range;

/// A field, a member, a list's chunk, or an item of a stream's second tree.
pub type Item<'a> = Element<'a>;

/// One tree. A stream's entries must be decoded, so only `each` and `Trees` return them.
#[derive(Clone, Copy)]
pub struct Items<'a> {
    map: &'a OwnerMap,
    format: Format,
    top: Slot,
}

impl<'a> Items<'a> {
    #[inline]
    pub fn of(map: &'a OwnerMap, head: &Head, tree: usize) -> Items<'a> {
        let (format, top) = (formats_of(head.kind)[tree], head.tops[tree]);
        Items { map, format, top }
    }

    #[inline(always)]
    fn view<'b>(self, buffers: &'b mut Buffers) -> View<'b, OwnerMap>
    where
        'a: 'b,
    {
        let (pages, format, top) = (self.map, self.format, self.top);
        View {
            pages,
            format,
            top,
            buffers,
        }
    }

    /// The number of ranks. Each element of a list's chunk has one.
    #[inline]
    pub fn count(self) -> usize {
        self.top.count() as usize
    }

    #[inline]
    fn single(self, slot: Slot) -> Item<'a> {
        let (offset, meta) = (Offset(slot.at()), self.map.meta(Offset(slot.at())));
        let spans = single_spans(self.map, slot.at(), meta, &mut Vec::new()).expect(SOUND);
        let [name, value] = spans.map(|(at, bytes)| self.map.slice(at, bytes as u64));
        Item {
            name,
            value,
            deadline: self.map.deadline(offset, meta),
            is_chunk: meta.kind_code() == Kind::ListChunk as u8,
        }
    }

    #[inline]
    fn packed(self, slot: Slot) -> Leaf<'a> {
        let node = self.view(&mut Buffers::default()).node(slot, LEVELS_MAX).expect(SOUND);
        Leaf::of(self.format, self.map.slice(node.body_at(), node.body_bytes as u64)).expect(SOUND)
    }

    /// The item of this key.
    #[inline]
    pub fn find(self, key: Key) -> Option<Item<'a>> {
        self.locate(key).map(|(item, _)| item)
    }

    /// The same, and the position of its value if it is packed.
    pub fn locate(self, key: Key) -> Option<(Item<'a>, Option<u64>)> {
        let mut buffers = Buffers::default();
        let (mut view, mut slot, mut above) = (self.view(&mut buffers), self.top, LEVELS_MAX);
        while !slot.is_empty() && !slot.is_single() {
            let node = view.node(slot, above).expect(SOUND);
            if node.level == 0 {
                let leaf = Leaf::of(self.format, self.map.slice(node.body_at(), node.body_bytes as u64)).expect(SOUND);
                let item = leaf.find(key, false).expect(SOUND).item;
                let item = (!item.is_empty()).then(|| leaf.item_at(item.start).expect(SOUND).0)?;
                let distance = item.value.as_ptr().addr().wrapping_sub(leaf.items.as_ptr().addr());
                return Some((item, Some(node.body_at().wrapping_add(distance as u64))));
            }
            let number = view.child(node, key).expect(SOUND);
            (slot, above) = (view.slot(node, number), node.level);
        }
        let single = (!slot.is_empty() && slot.sort() == key.sort).then(|| self.single(slot));
        single.filter(|item| item.name == key.name).map(|item| (item, None))
    }

    /// The rank that this name has or would have. Not for the scores of a sorted set.
    pub fn rank(self, name: &[u8]) -> usize {
        let key = self.format.key(name, &[]);
        self.view(&mut Buffers::default()).rank(key).expect(SOUND).0 as usize
    }

    /// The leaves from the one that has this rank on, with their first ranks.
    #[inline]
    fn leaves(self, mut rank: usize) -> impl Iterator<Item = (usize, Slot)> + 'a {
        std::iter::from_fn(move || {
            let leaf_at = || self.view(&mut Buffers::default()).leaf_at(rank as u64).expect(SOUND);
            let (slot, within) = (rank < self.count()).then(leaf_at)?;
            let first = rank - within as usize;
            rank = first + slot.count() as usize;
            Some((first, slot))
        })
    }

    /// The items from the one that has this rank on, with their first ranks.
    #[inline]
    pub fn ranked(self, rank: usize) -> impl Iterator<Item = (usize, Item<'a>)> + 'a {
        debug_assert!(self.format != Format::Entries);
        let (mut leaves, mut open) = (self.leaves(rank), None::<Leaf>);
        let (mut at, mut next) = (0, 0);
        std::iter::from_fn(move || loop {
            if let Some(leaf) = open.filter(|leaf| at < leaf.items.len()) {
                let (item, end) = leaf.item_at(at).expect(SOUND);
                let first = next;
                (at, next) = (end, next + item.count() as usize);
                if next > rank {
                    return Some((first, item));
                }
                continue;
            }
            let (first, slot) = leaves.next()?;
            if slot.is_single() {
                return Some((first, self.single(slot)));
            }
            (open, at, next) = (Some(self.packed(slot)), 0, first);
        })
    }

    /// The items of these ranks. Not for lists.
    #[inline]
    pub fn range(self, ranks: Range<usize>) -> impl Iterator<Item = Item<'a>> + 'a {
        self.ranked(ranks.start).map(|(_, item)| item).take(ranks.len())
    }

    #[inline]
    pub fn all(self) -> impl Iterator<Item = Item<'a>> + 'a {
        self.ranked(0).map(|(_, item)| item)
    }

    /// The item that has this rank, and the rank within it.
    #[inline]
    pub fn seek(self, rank: usize) -> Option<(Item<'a>, usize)> {
        self.ranked(rank).next().map(|(first, item)| (item, rank - first))
    }

    pub fn first(self) -> Option<Item<'a>> {
        self.all().next()
    }

    pub fn last(self) -> Option<Item<'a>> {
        self.before(self.count()).next()
    }

    /// The items before this rank, at which one must begin, from the last to the first.
    pub fn before(self, mut rank: usize) -> impl Iterator<Item = Item<'a>> + 'a {
        std::iter::from_fn(move || {
            let (first, item) = self.ranked(rank.checked_sub(1)?).next()?;
            rank = first;
            Some(item)
        })
    }

    /// Visit the elements from this rank on, until `visit` returns false. A single leaf comes with its entry.
    pub fn each(self, rank: usize, mut visit: impl FnMut(Element, Option<Offset>) -> bool) -> bool {
        self.each_dynamic(rank, &mut visit)
    }

    /// All callers share this copy of the loop, which shortens the build.
    fn each_dynamic(self, rank: usize, visit: &mut dyn FnMut(Element, Option<Offset>) -> bool) -> bool {
        let mut buffer = Vec::new();
        self.leaves(rank).all(|(mut next, slot)| {
            if slot.is_single() {
                return visit(self.single(slot), Some(Offset(slot.at())));
            }
            let (leaf, mut at) = (self.packed(slot), 0);
            while at < leaf.items.len() {
                let element;
                (element, at) = leaf.element_at(at, &mut buffer).expect(SOUND);
                next += element.count() as usize;
                if next > rank && !visit(element, None) {
                    return false;
                }
            }
            true
        })
    }
}

/// Visit all elements that the log has records of, as `Items::each` does. False if `visit` has stopped it.
pub fn each_element(map: &OwnerMap, head: &Head, mut visit: impl FnMut(Element, Option<Offset>) -> bool) -> bool {
    (0..head.element_trees()).all(|tree| Items::of(map, head, tree).each(0, &mut visit))
}

impl Owner {
    /// The first tree, as the open group sees it.
    #[inline]
    pub fn items(&self, large: &Large) -> Items<'_> {
        self.items_in(large, 0)
    }

    #[inline]
    pub fn items_in(&self, large: &Large, tree: usize) -> Items<'_> {
        Items::of(&self.map, &self.head(large.collection(), large.kind), tree)
    }

    /// Visit all elements until `visit` returns false. Returns whether it has seen them all.
    pub fn each_element(&self, head: &Head, mut visit: impl FnMut(Element) -> bool) -> bool {
        each_element(&self.map, head, |element, _| visit(element))
    }

    #[inline]
    pub fn with_trees<T>(&self, head: Head, read: impl FnOnce(&mut Trees<OwnerMap>) -> Result<T, Torn>) -> T {
        let (pages, buffers) = (&self.map, &mut Buffers::default());
        read(&mut Trees { pages, head, buffers }).expect(SOUND)
    }
}
