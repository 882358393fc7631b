//! Copy-on-write changes of one tree. They allocate pages, and leave the committed version untouched.

use super::change::Journal;
use super::SOUND;
use crate::owner::Owner;
use protocol::Refused;
use shm::layout::classes::entry_footprint;
use shm::layout::{Meta, Offset, WORD};
use shm::parts::CollectionId;
use shm::tree::*;
use smallvec::SmallVec;
use std::cmp::Ordering;
use std::ops::Range;

type Slots = SmallVec<Slot, { BRANCH_SLOTS_MAX + 4 }>;

/// Whether a subtree is the first and the last of its level.
type Ends = (bool, bool);

/// One change of one tree. Each step retires a page before it allocates its successor, so the old one counts as room.
pub(super) struct Edit<'a> {
    pub owner: &'a mut Owner,
    pub journal: &'a mut Journal,
    pub credit: u64,
    pub collection: CollectionId,
    pub format: Format,
    pub key: Key<'a>,
    /// None removes the key.
    pub element: Option<Element<'a>>,
    /// The element's entry, if it is a single leaf.
    pub single: Option<Offset>,
    /// The edit sets this if the key has existed.
    pub has_found: bool,
    /// In the tree of scores by member, the edit leaves the member's previous score here.
    pub old_score: [u8; 8],
}

impl Edit<'_> {
    /// Returns the new top slot.
    pub fn apply(&mut self, top: Slot) -> Result<Slot, Refused> {
        let mut level = 0;
        if top.is_empty() {
            self.add_leaf()?;
        } else {
            level = self.edit(top, u8::MAX, (true, true))?;
        }
        if self.journal.out.len() > 1 {
            let slots: Slots = self.journal.out.drain(..).collect();
            self.add_branches(level + 1, &slots, (false, false))?;
        }
        let mut top = self.journal.out.pop().unwrap_or_default();
        while self.element.is_none() && !top.is_empty() && !top.is_single() {
            let node = self.node(top);
            if node.level == 0 || node.slots() > 1 {
                break;
            }
            top = self.view().slot(node, 0);
            self.retire(node.at);
        }
        Ok(top)
    }

    #[inline(always)]
    fn view(&mut self) -> View<'_, shm::memory::OwnerMap> {
        View {
            pages: &self.owner.map,
            format: self.format,
            top: Slot::default(),
            buffers: &mut self.journal.buffers,
        }
    }

    #[inline(always)]
    fn node(&mut self, slot: Slot) -> Node {
        self.view().node(slot, u8::MAX).expect(SOUND)
    }

    /// Push the slots that replace this one to `out`. Returns their level.
    fn edit(&mut self, slot: Slot, above: u8, ends: Ends) -> Result<u8, Refused> {
        if slot.is_single() {
            return self.edit_single(slot).map(|()| 0);
        }
        let node = self.view().node(slot, above).expect(SOUND);
        match node.level {
            0 => self.edit_leaf(slot, node, ends)?,
            _ => self.edit_branch(slot, node, ends)?,
        }
        Ok(node.level)
    }

    fn edit_single(&mut self, slot: Slot) -> Result<(), Refused> {
        let key = self.key;
        let order = self.view().compare_first(slot, 1, key).expect(SOUND);
        self.journal.out.extend((order == Ordering::Less).then_some(slot));
        self.add_leaf()?;
        self.journal.out.extend((order == Ordering::Greater).then_some(slot));
        if order == Ordering::Equal {
            self.has_found = true;
            self.retire(slot.at());
        }
        Ok(())
    }

    fn edit_leaf(&mut self, slot: Slot, node: Node, ends: Ends) -> Result<(), Refused> {
        let old = Leaf::of(self.format, self.owner.map.slice(node.body_at(), node.body_bytes as u64)).expect(SOUND);
        let item = old.find(self.key, self.element.is_some()).expect(SOUND).item;
        self.has_found = !item.is_empty();
        if !self.has_found && self.element.is_none() {
            self.journal.out.push(slot);
            return Ok(());
        }
        if self.has_found && self.format == Format::ScoresByMember {
            self.old_score = *old.items[..item.end].last_chunk().expect(SOUND);
        }
        let removed = if self.has_found {
            old.count_at(item.start).expect(SOUND)
        } else {
            0
        };
        let mut body = std::mem::take(&mut self.journal.body);
        body.clear();
        body.extend_from_slice(old.prefix);
        body.extend_from_slice(&old.items[..item.start]);
        let packed = self.element.filter(|_| self.single.is_none());
        packed.inspect(|element| old.encode(element, &mut body));
        let new = item.start..body.len() - old.prefix.len();
        body.extend_from_slice(&old.items[item.end..]);
        let (prefix, items) = body.split_at(old.prefix.len());
        if packed.is_some() && items[new.clone()] == old.items[item] {
            self.journal.body = body;
            self.journal.out.push(slot);
            return Ok(());
        }
        self.retire(node.at);
        let leaf = Leaf {
            format: self.format,
            prefix,
            items,
        };
        let is_full = PAGE_HEADER_BYTES + body.len() > self.format.page_bytes_max();
        // A collection that grows at one end leaves full leaves behind.
        let is_at_end = ends.0 && new.start == 0 || ends.1 && new.end == items.len();
        if self.element.is_some() && (packed.is_none() || is_full && is_at_end) {
            self.add_leaves(leaf, 0..new.start)?;
            self.add_leaf()?;
            self.add_leaves(leaf, new.end..items.len())?;
        } else if is_full || items.is_empty() || slot.expiry() != 0 {
            self.add_leaves(leaf, 0..items.len())?;
        } else {
            let sort = if new.start == 0 {
                leaf.with_key_at(0, |first| first.sort).expect(SOUND)
            } else {
                slot.sort()
            };
            let (added, expiry) = packed.map_or((0, 0), |element| (element.count(), element.deadline));
            let at = self.add_page(0, &[&body])?;
            self.journal
                .out
                .push(Slot::new(sort, at, slot.count() + added - removed, expiry));
        }
        self.journal.body = body;
        Ok(())
    }

    fn edit_branch(&mut self, slot: Slot, node: Node, ends: Ends) -> Result<(), Refused> {
        let (key, last) = (self.key, node.slots() - 1);
        let mut number = self.view().child(node, key).expect(SOUND);
        let mut old = self.view().slot(node, number);
        if old.is_single() && number < last && self.element.is_some() && self.single.is_none() {
            // A small element after a single leaf joins the next leaf, instead of beginning one more.
            let next = self.view().slot(node, number + 1);
            if !next.is_single() && self.view().compare_first(old, 1, key) == Ok(Ordering::Less) {
                (number, old) = (number + 1, next);
            }
        }
        let (mark, ends) = (self.journal.out.len(), (ends.0 && number == 0, ends.1 && number == last));
        self.edit(old, node.level, ends)?;
        let mut replaced = number..number + 1;
        if let [new] = self.journal.out[mark..] {
            if new == old {
                self.journal.out[mark] = slot;
                return Ok(());
            }
            // A queue's first or last page is about to be emptied, so it is not merged.
            let may_merge = self.element.is_none() && last > 0 && ends == (false, false) && !new.is_single();
            let other = if number < last { number + 1 } else { number.wrapping_sub(1) };
            if may_merge && self.is_small(new) && !self.view().slot(node, other).is_single() {
                let neighbour = self.view().slot(node, other);
                self.journal.out.truncate(mark);
                self.merge(if other > number { [new, neighbour] } else { [neighbour, new] })?;
                replaced = number.min(other)..number.max(other) + 1;
            } else if slot.expiry() == 0 {
                let at = self.writable(node)?;
                let slot_at = Node { at, ..node }.slot_at(number);
                self.journal.stores.extend((at == node.at).then_some((slot_at, old)));
                self.owner.store_slots(slot_at, &[new]);
                let sort = if number == 0 { new.sort() } else { slot.sort() };
                self.journal.out[mark] = Slot::new(sort, at, slot.count() + new.count() - old.count(), new.expiry());
                return Ok(());
            }
        }
        let mut slots = self.slots_of(node);
        slots.drain(replaced.clone());
        slots.insert_from_slice_copy(replaced.start, &self.journal.out[mark..]);
        self.journal.out.truncate(mark);
        self.retire(node.at);
        self.add_branches(node.level, &slots, ends)
    }

    fn slots_of(&mut self, branch: Node) -> Slots {
        let view = self.view();
        (0..branch.slots()).map(|number| view.slot(branch, number)).collect()
    }

    fn is_small(&mut self, slot: Slot) -> bool {
        let node = self.node(slot);
        3 * node.body_bytes
            < if node.level == 0 {
                self.format.page_bytes_max()
            } else {
                BRANCH_SLOTS_MAX * SLOT_BYTES
            }
    }

    /// Join two neighbours, or divide their contents evenly if one page cannot hold them.
    #[cold]
    fn merge(&mut self, pair: [Slot; 2]) -> Result<(), Refused> {
        let [first, second] = pair.map(|slot| self.node(slot));
        if first.level > 0 {
            let slots = [self.slots_of(first), self.slots_of(second)].concat();
            self.add_branches(first.level, &slots, (false, false))?;
        } else {
            let [mut body, other] =
                [first, second].map(|node| self.owner.map.slice(node.body_at(), node.body_bytes as u64).to_vec());
            let (other, mut at, mut buffer) = (Leaf::of(self.format, &other).expect(SOUND), 0, Vec::new());
            let own = Leaf::of(self.format, &body).expect(SOUND);
            if own.field_names() != other.field_names() {
                // The stream's entries would have to repeat their field names, and could grow a hundredfold.
                self.journal.out.extend(pair);
                return Ok(());
            }
            // The leaves of a stream have different bases, so the items are encoded again.
            let prefix = own.prefix.to_vec();
            while at < other.items.len() {
                let element;
                (element, at) = other.element_at(at, &mut buffer).expect(SOUND);
                Leaf {
                    prefix: &prefix,
                    ..other
                }
                .encode(&element, &mut body);
            }
            let leaf = Leaf::of(self.format, &body).expect(SOUND);
            self.add_leaves(leaf, 0..leaf.items.len())?;
        }
        self.retire(first.at);
        self.retire(second.at);
        Ok(())
    }

    /// Add a leaf with only the new element, unless the edit is a removal.
    fn add_leaf(&mut self) -> Result<(), Refused> {
        let Some(element) = self.element else { return Ok(()) };
        let Some(offset) = self.single else {
            let (mut prefix, mut items) = (Vec::new(), Vec::new());
            self.format.write_prefix(&element, &mut prefix);
            let leaf = Leaf {
                format: self.format,
                prefix: &prefix,
                items: &[],
            };
            leaf.encode(&element, &mut items);
            return self.add_leaves(Leaf { items: &items, ..leaf }, 0..items.len());
        };
        let slot = Slot::new(self.key.sort, offset.at(), element.count(), element.deadline);
        self.journal.out.push(slot.into_single());
        Ok(())
    }

    /// Add leaves with these items of `leaf`, halving them until they fit.
    fn add_leaves(&mut self, leaf: Leaf, range: Range<usize>) -> Result<(), Refused> {
        let leaf = Leaf {
            items: &leaf.items[range],
            ..leaf
        };
        let bytes = leaf.items.len();
        if bytes == 0 {
            return Ok(());
        }
        let mut cut = leaf.end_of(0).expect(SOUND);
        if cut < bytes && PAGE_HEADER_BYTES + leaf.prefix.len() + bytes > self.format.page_bytes_max() {
            while let Some(next) = Some(leaf.end_of(cut).expect(SOUND)).filter(|next| cut + next < bytes) {
                cut = next;
            }
            self.add_leaves(leaf, 0..cut)?;
            return self.add_leaves(leaf, cut..bytes);
        }
        let (sort, (count, expiry)) = (
            leaf.with_key_at(0, |first| first.sort).expect(SOUND),
            leaf.totals().expect(SOUND),
        );
        let at = self.add_page(0, &[leaf.prefix, leaf.items])?;
        self.journal.out.push(Slot::new(sort, at, count, expiry));
        Ok(())
    }

    /// Add up to two branches with these slots. If the tree has grown at one of its `ends`, the other branch stays full.
    fn add_branches(&mut self, level: u8, slots: &[Slot], ends: Ends) -> Result<(), Refused> {
        let cut = match ends {
            _ if slots.len() <= BRANCH_SLOTS_MAX => 0,
            (_, true) => BRANCH_SLOTS_MAX,
            (true, _) => slots.len() - BRANCH_SLOTS_MAX,
            _ => slots.len() / 2,
        };
        for slots in [&slots[..cut], &slots[cut..]].into_iter().filter(|slots| !slots.is_empty()) {
            let at = self.allocate(level, slots.len() * SLOT_BYTES)?;
            self.owner.store_slots(at + PAGE_HEADER_BYTES as u64, slots);
            let expiry = slots.iter().map(|slot| slot.expiry()).fold(0, Slot::earlier);
            let count = slots.iter().map(|slot| slot.count()).sum();
            self.journal.out.push(Slot::new(slots[0].sort(), at, count, expiry));
        }
        Ok(())
    }

    /// The position of this branch if it is fresh, or else of a fresh copy.
    #[inline]
    fn writable(&mut self, node: Node) -> Result<u64, Refused> {
        if self.journal.added.contains(&node.at) || self.owner.collections.drafts.is_writable(node.at) {
            return Ok(node.at);
        }
        self.retire(node.at);
        let at = self.allocate(node.level, node.body_bytes)?;
        self.owner
            .map
            .copy(node.body_at(), at + PAGE_HEADER_BYTES as u64, node.body_bytes as u64);
        Ok(at)
    }

    #[inline]
    fn add_page(&mut self, level: u8, pieces: &[&[u8]]) -> Result<u64, Refused> {
        let at = self.allocate(level, pieces.iter().map(|piece| piece.len()).sum())?;
        let mut end = at + PAGE_HEADER_BYTES as u64;
        for piece in pieces {
            self.owner.map.write(end, piece);
            end += piece.len() as u64;
        }
        Ok(at)
    }

    /// A fresh page with its header.
    #[inline]
    fn allocate(&mut self, level: u8, body_bytes: usize) -> Result<u64, Refused> {
        let header = Node::header(self.collection, level, body_bytes);
        let bytes = Meta(header[1]).entry_bytes();
        let at = self
            .owner
            .allocate_page(bytes, self.credit.saturating_add(self.journal.retired_bytes))?
            .at();
        (0..bytes).step_by(64).for_each(|line| self.owner.map.prefetch(at + line));
        for (number, word) in (0..).zip(header) {
            self.owner.map.store(at + number * WORD, word);
        }
        self.journal.added.push(at);
        self.journal.added_bytes += entry_footprint(bytes);
        Ok(at)
    }

    #[inline]
    fn retire(&mut self, at: u64) {
        self.journal.retired.push(at);
        self.journal.retired_bytes += entry_footprint(self.owner.map.meta(Offset(at)).entry_bytes());
    }
}

impl Owner {
    #[inline]
    pub(super) fn store_slots(&mut self, at: u64, slots: &[Slot]) {
        for (number, &word) in (0..).zip(slots.iter().flat_map(|slot| &slot.0)) {
            self.map.store(at + number * WORD, word);
        }
    }
}
