//! Lookups, ranks and ranges in one version of a tree. Only validated bytes are parsed, and corrupt ones give an error.

use super::{Element, Format, Key, Leaf, Node, Slot, BRANCH_SLOTS_MAX};
use crate::layout::{Kind, Meta, Offset};
use crate::memory::OwnerMap;
use crate::parts::{long_rest_bytes, LONG_KEY_BYTES, LONG_START_AT, LONG_START_BYTES, NAME_AT};
use smallvec::SmallVec;
use std::cmp::Ordering;
use std::ops::ControlFlow;

/// Levels fall along every path, so this bounds the depth. Even branches that are a third full reach 2^32 elements below it.
pub const LEVELS_MAX: u8 = 16;
/// No leaf's body is larger (`Format::page_bytes_max`, with a stream's field names).
const BODY_BYTES_MAX: usize = 4096;
const PREFETCHED_BYTES: u64 = 768;

/// The tree has changed during the read, or is corrupt.
#[derive(Debug, PartialEq, Eq)]
pub struct Torn;

/// The memory of one version of a tree. The worker reads it directly, and any other process validates what it reads.
pub trait Pages {
    /// The header of the page or entry at a position that came from an opened page. All its bytes may then be read.
    fn open(&self, at: u64) -> Result<Meta, Torn>;
    /// Words of an opened page. They are garbage if a later call of `open` or `bytes` fails.
    fn words<const COUNT: usize>(&self, at: u64) -> [u64; COUNT];
    /// Bytes of an opened page, which may be copied into `buffer`.
    fn bytes<'a>(&'a self, at: u64, bytes: usize, buffer: &'a mut Vec<u8>) -> Result<&'a [u8], Torn>;
    fn prefetch(&self, at: u64);
}

impl Pages for OwnerMap {
    #[inline(always)]
    fn open(&self, at: u64) -> Result<Meta, Torn> {
        Ok(self.meta(Offset(at)))
    }

    #[inline(always)]
    fn words<const COUNT: usize>(&self, at: u64) -> [u64; COUNT] {
        OwnerMap::words(self, at)
    }

    #[inline(always)]
    fn bytes<'a>(&'a self, at: u64, bytes: usize, _: &'a mut Vec<u8>) -> Result<&'a [u8], Torn> {
        Ok(self.slice(at, bytes as u64))
    }

    #[inline(always)]
    fn prefetch(&self, at: u64) {
        OwnerMap::prefetch(self, at);
    }
}

/// Room for a copied leaf and a decoded element. Keep it between reads, so that they do not allocate.
#[derive(Default)]
pub struct Buffers {
    leaf: Vec<u8>,
    element: Vec<u8>,
}

/// The element of the single leaf at a position.
pub fn single_in<'a>(pages: &'a impl Pages, at: u64, has_value: bool, buffers: &'a mut Buffers) -> Result<Element<'a>, Torn> {
    let (meta, Buffers { leaf, element }) = (pages.open(at)?, buffers);
    let deadline = if meta.has_deadline() { pages.words::<3>(at)[2] } else { 0 };
    let [name, value] = single_spans(pages, at, meta, leaf)?;
    Ok(Element {
        name: pages.bytes(name.0, name.1, element)?,
        value: pages.bytes(value.0, if has_value { value.1 } else { 0 }, leaf)?,
        deadline,
        is_chunk: meta.kind_code() == Kind::ListChunk as u8,
    })
}

/// The positions and sizes of name and value in an opened single leaf.
#[inline]
pub fn single_spans(pages: &impl Pages, at: u64, meta: Meta, buffer: &mut Vec<u8>) -> Result<[(u64, usize); 2], Torn> {
    let (key_at, key_bytes) = (at + meta.key_at(), meta.key_bytes() as usize);
    let (value_at, value_bytes) = (at + meta.value_at(), meta.value_bytes() as usize);
    if !meta.is_part() || key_bytes < NAME_AT {
        return Err(Torn);
    }
    if key_bytes != LONG_KEY_BYTES {
        return Ok([(key_at + NAME_AT as u64, key_bytes - NAME_AT), (value_at, value_bytes)]);
    }
    let rest = long_rest_bytes(pages.bytes(key_at, LONG_START_AT, buffer)?).min(value_bytes);
    Ok([
        (key_at + LONG_START_AT as u64, LONG_START_BYTES + rest),
        (value_at + rest as u64, value_bytes - rest),
    ])
}

pub struct View<'a, P> {
    pub pages: &'a P,
    pub format: Format,
    pub top: Slot,
    pub buffers: &'a mut Buffers,
}

impl<P: Pages> View<'_, P> {
    #[inline(always)]
    fn prefetch(&self, slot: Slot) {
        (0..PREFETCHED_BYTES)
            .step_by(64)
            .for_each(|line| self.pages.prefetch(slot.at() + line));
    }

    /// Begin to load the leaf in which a key belongs, so that the cache misses of several keys overlap.
    #[inline]
    pub fn prefetch_leaf(&mut self, key: Key) -> Result<(), Torn> {
        let (mut slot, mut above) = (self.top, LEVELS_MAX);
        while above > 1 && !slot.is_empty() && !slot.is_single() {
            let node = self.open_node(slot, above)?;
            if node.level == 0 {
                break;
            }
            let count = (0..node.slots())
                .filter(|&number| self.slot(node, number).sort() <= key.sort)
                .count();
            (slot, above) = (self.slot(node, count.saturating_sub(1)), node.level);
        }
        self.prefetch(slot);
        Ok(())
    }

    /// Open the page of a slot in a branch of level `above`.
    #[inline(always)]
    pub fn node(&self, slot: Slot, above: u8) -> Result<Node, Torn> {
        // Only leaves are likely to be missing from the processor's cache.
        if above == 1 {
            self.prefetch(slot);
        }
        self.open_node(slot, above)
    }

    #[inline(always)]
    fn open_node(&self, slot: Slot, above: u8) -> Result<Node, Torn> {
        let node = Node::of(slot.at(), self.pages.open(slot.at())?, |at| self.pages.words::<1>(at)[0]).ok_or(Torn)?;
        let fits = match node.level {
            0 => (1..=BODY_BYTES_MAX).contains(&node.body_bytes),
            _ => (1..=BRANCH_SLOTS_MAX).contains(&node.slots()),
        };
        (fits && node.level < above).then_some(node).ok_or(Torn)
    }

    #[inline(always)]
    pub fn slot(&self, branch: Node, number: usize) -> Slot {
        Slot(self.pages.words(branch.slot_at(number)))
    }

    #[inline(always)]
    fn leaf<'b>(pages: &'b P, format: Format, node: Node, buffer: &'b mut Vec<u8>) -> Result<Leaf<'b>, Torn> {
        Leaf::of(format, pages.bytes(node.body_at(), node.body_bytes, buffer)?)
    }

    /// The element of a single leaf. Without `has_value`, a large value is not copied.
    pub fn single(&mut self, slot: Slot, has_value: bool) -> Result<Element<'_>, Torn> {
        single_in(self.pages, slot.at(), has_value, self.buffers)
    }

    /// How the first key below a slot compares with `key`.
    #[inline(always)]
    pub fn compare_first(&mut self, slot: Slot, above: u8, key: Key) -> Result<Ordering, Torn> {
        match slot.sort().cmp(&key.sort) {
            Ordering::Equal => self.compare_first_name(slot, above, key.name),
            order => Ok(order),
        }
    }

    fn compare_first_name(&mut self, mut slot: Slot, mut above: u8, name: &[u8]) -> Result<Ordering, Torn> {
        while !slot.is_single() {
            let node = self.node(slot, above)?;
            if node.level == 0 {
                let leaf = Self::leaf(self.pages, self.format, node, &mut self.buffers.leaf)?;
                return leaf.with_key_at(0, |first| first.name.cmp(name));
            }
            (slot, above) = (self.slot(node, 0), node.level);
        }
        Ok(self.single(slot, false)?.name.cmp(name))
    }

    /// The number of the last slot whose first key is not above `key`, or 0.
    #[inline(always)]
    pub fn child(&mut self, branch: Node, key: Key) -> Result<usize, Torn> {
        let (mut low, mut high) = (0, 0);
        for number in 0..branch.slots() {
            let [sort] = self.pages.words(branch.slot_at(number));
            (low, high) = (low + usize::from(sort < key.sort), high + usize::from(sort <= key.sort));
        }
        while low < high {
            let middle = (low + high) / 2;
            match self.compare_first_name(self.slot(branch, middle), branch.level, key.name)? {
                Ordering::Greater => high = middle,
                _ => low = middle + 1,
            }
        }
        Ok(low.saturating_sub(1))
    }

    /// The key's element if there is one, and with `needs_rank` the rank that the key has or would have.
    #[inline(never)]
    fn search(&mut self, key: Key, needs_rank: bool) -> Result<(Option<Element<'_>>, u64), Torn> {
        let (mut slot, mut above, mut before) = (self.top, LEVELS_MAX, 0u64);
        if slot.is_empty() {
            return Ok((None, 0));
        }
        while !slot.is_single() {
            let node = self.node(slot, above)?;
            if node.level == 0 {
                let leaf = Self::leaf(self.pages, self.format, node, &mut self.buffers.leaf)?;
                let place = leaf.find(key, needs_rank)?;
                let found = (!place.item.is_empty()).then(|| leaf.element_at(place.item.start, &mut self.buffers.element));
                return Ok((found.transpose()?.map(|found| found.0), before + place.before));
            }
            let number = self.child(node, key)?;
            if needs_rank {
                before += (0..number).map(|number| self.slot(node, number).count()).sum::<u64>();
            }
            (slot, above) = (self.slot(node, number), node.level);
        }
        // Even a miss opens the leaf, which validates the slots above it.
        self.pages.open(slot.at())?;
        Ok(match self.compare_first(slot, above, key)? {
            Ordering::Less => (None, before + slot.count()),
            Ordering::Equal => (Some(self.single(slot, !needs_rank)?), before),
            Ordering::Greater => (None, before),
        })
    }

    /// Call `take` with the key's element, even if that has expired.
    #[inline]
    pub fn get<T>(&mut self, key: Key, take: impl FnOnce(Element) -> T) -> Result<Option<T>, Torn> {
        Ok(self.search(key, false)?.0.map(take))
    }

    /// The rank that the key has or would have, and whether it exists.
    #[inline]
    pub fn rank(&mut self, key: Key) -> Result<(u64, bool), Torn> {
        self.search(key, true).map(|(found, rank)| (rank, found.is_some()))
    }

    /// Visit the elements from the first or from the last one on, after skipping `skip` ranks, until `visit` breaks.
    /// If the skipped ranks end within a list's chunk, the first visit gets how many of them lie in it.
    pub fn visit(
        &mut self,
        mut skip: u64,
        is_reverse: bool,
        mut visit: impl FnMut(Element, u64) -> ControlFlow<()>,
    ) -> Result<(), Torn> {
        match self.top.is_empty() {
            true => Ok(()),
            false => self
                .visit_below(self.top, LEVELS_MAX, &mut skip, is_reverse, &mut visit)
                .map(drop),
        }
    }

    /// The visitor is dynamic, because a copy of this function for each caller would make the build much longer.
    fn visit_below(
        &mut self,
        slot: Slot,
        above: u8,
        skip: &mut u64,
        is_reverse: bool,
        visit: &mut dyn FnMut(Element, u64) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, Torn> {
        let mut offer = |element: Element| match skip.checked_sub(element.count().max(1)) {
            Some(left) => {
                *skip = left;
                ControlFlow::Continue(())
            }
            None => visit(element, std::mem::take(skip)),
        };
        if slot.is_single() {
            return Ok(offer(self.single(slot, true)?));
        }
        let node = self.node(slot, above)?;
        if node.level == 0 {
            let leaf = Self::leaf(self.pages, self.format, node, &mut self.buffers.leaf)?;
            let (mut at, mut starts) = (0, SmallVec::<u16, 128>::new());
            while is_reverse && at < leaf.items.len() {
                starts.push(at as u16);
                at = leaf.end_of(at)?;
            }
            while let Some(start) = if is_reverse {
                starts.pop().map(usize::from)
            } else {
                (at < leaf.items.len()).then_some(at)
            } {
                let element;
                (element, at) = leaf.element_at(start, &mut self.buffers.element)?;
                if offer(element).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            return Ok(ControlFlow::Continue(()));
        }
        for number in 0..node.slots() {
            let child = self.slot(node, if is_reverse { node.slots() - 1 - number } else { number });
            if *skip > 0 && *skip >= child.count() {
                *skip -= child.count();
            } else if self.visit_below(child, node.level, skip, is_reverse, visit)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        // Skipping all slots has validated none of their counts.
        self.pages.open(node.at).map(|_| ControlFlow::Continue(()))
    }

    /// The leaf that has this rank, which must exist, and the rank within that leaf.
    #[inline]
    pub fn leaf_at(&self, mut rank: u64) -> Result<(Slot, u64), Torn> {
        let (mut slot, mut above) = (self.top, LEVELS_MAX);
        while above > 1 && !slot.is_single() {
            let node = self.node(slot, above)?;
            for number in 0..if node.level == 0 { 0 } else { node.slots() } {
                slot = self.slot(node, number);
                let Some(left) = rank.checked_sub(slot.count()) else { break };
                rank = left;
            }
            above = node.level;
        }
        Ok((slot, rank))
    }

    /// The single leaf of this key, if its element is one.
    pub fn single_of(&mut self, key: Key) -> Result<Option<Slot>, Torn> {
        let (mut slot, mut above) = (self.top, LEVELS_MAX);
        while !slot.is_empty() && !slot.is_single() {
            let node = self.node(slot, above)?;
            if node.level == 0 {
                return Ok(None);
            }
            let number = self.child(node, key)?;
            (slot, above) = (self.slot(node, number), node.level);
        }
        if slot.is_empty() {
            return Ok(None);
        }
        self.pages.open(slot.at())?;
        Ok(self.compare_first(slot, above, key)?.is_eq().then_some(slot))
    }

    /// Call `take` with the position and size of every page and single leaf.
    pub fn each_page(&self, take: &mut impl FnMut(u64, u64)) -> Result<(), Torn> {
        let mut open = vec![(self.top, LEVELS_MAX)];
        while let Some((slot, above)) = open.pop().filter(|(slot, _)| !slot.is_empty()) {
            take(slot.at(), self.pages.open(slot.at())?.entry_bytes());
            let branch = (!slot.is_single()).then(|| self.node(slot, above)).transpose()?;
            if let Some(branch) = branch.filter(|node| node.level > 0) {
                open.extend((0..branch.slots()).map(|number| (self.slot(branch, number), branch.level)));
            }
        }
        Ok(())
    }
}
