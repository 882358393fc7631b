//! The order of a large collection's parts: sorted blocks, as in Grant Jenks' `sortedcontainers` (2014): a list of short sorted lists. Finding is two
//! binary searches, a rank is a sum over the blocks' lengths, changing moves one block's few kilobytes.
//!
//! This is the owner's private knowledge, like free lists: what lies in shared memory are the parts alone, and the walk after an attach makes the
//! order anew.

use std::cmp::Ordering;

/// Items of a block; a full one is halved.
const BLOCK: usize = 512;
/// Neighbours that have fewer together become one.
const MERGE: usize = 192;

/// One part: what it is sorted by first, and where its entry lies. Among equals the names decide.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Item {
    pub sort: u64,
    /// The entry's offset, and above it how many elements the part has beyond one: chunks of lists have.
    place: u64,
}

const OFFSET_BITS: u32 = 47;

impl Item {
    #[inline]
    pub fn new(sort: u64, at: u64, elements: usize) -> Item {
        let more = (elements.max(1) as u64 - 1).min(u64::MAX >> OFFSET_BITS);
        Item {
            sort,
            place: more << OFFSET_BITS | at,
        }
    }

    #[inline]
    pub fn at(self) -> u64 {
        self.place & ((1 << OFFSET_BITS) - 1)
    }

    #[inline]
    pub fn elements(self) -> usize {
        (self.place >> OFFSET_BITS) as usize + 1
    }
}

fn elements_of(items: &[Item]) -> usize {
    items.iter().map(|item| item.elements()).sum()
}

/// A place in the order: valid until the next change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Position {
    block: usize,
    index: usize,
}

#[derive(Default)]
pub struct Order {
    blocks: Vec<Vec<Item>>,
    /// How many elements each block has, side by side so that adding them up is fast.
    lengths: Vec<u32>,
    /// By what the last item of each block is sorted, side by side so that a search does not touch the blocks.
    lasts: Vec<u64>,
    length: usize,
}

impl Order {
    /// Of items in order.
    pub fn of(items: &[Item]) -> Order {
        // Neither full, as each would be halved by the next insertion, nor so short that neighbours would be merged.
        let blocks: Vec<Vec<Item>> = items
            .chunks(BLOCK * 3 / 4)
            .map(|some| {
                let mut block = Vec::with_capacity(BLOCK);
                block.extend_from_slice(some);
                block
            })
            .collect();
        Order {
            lengths: blocks.iter().map(|block| elements_of(block) as u32).collect(),
            lasts: blocks.iter().filter_map(|block| block.last()).map(|item| item.sort).collect(),
            length: elements_of(items),
            blocks,
        }
    }

    /// Elements, as all ranks are.
    pub fn len(&self) -> usize {
        self.length
    }

    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// The first item that is not `before`; all that are must precede all that are not.
    pub fn first_not(&self, before: impl Fn(&Item) -> bool) -> Position {
        let block = self
            .blocks
            .partition_point(|block| before(block.last().expect("no block is empty")));
        let index = self.blocks.get(block).map_or(0, |items| items.partition_point(&before));
        Position { block, index }
    }

    /// Where an item of this sort and name stands or would stand; true if it is there.
    pub fn find<'a>(&self, sort: u64, name: &[u8], name_at: impl Fn(u64) -> &'a [u8]) -> (Position, bool) {
        let compare = |item: &Item| item.sort.cmp(&sort).then_with(|| name_at(item.at()).cmp(name));
        let before = |item: &Item| compare(item) == Ordering::Less;
        let mut block = self.lasts.partition_point(|&last| last < sort);
        let equal = self.lasts[block..].iter().take_while(|&&last| last == sort).take(2).count();
        if equal > 0 {
            // Names decide in which of the blocks that end with this sort. Nearly always there is one at most.
            let end = match equal {
                1 => block + 1,
                _ => block + self.lasts[block..].partition_point(|&last| last == sort),
            };
            block += self.blocks[block..end].partition_point(|items| before(items.last().expect("no block is empty")));
        }
        let index = self.blocks.get(block).map_or(0, |items| {
            // The last item of the block before says where this one begins, and lies at hand.
            let first = block.checked_sub(1).map_or(items[0].sort, |before| self.lasts[before]);
            near(items, guess(items.len(), first, self.lasts[block], sort), before)
        });
        let position = Position { block, index };
        let there = self.get(position).is_some_and(|item| compare(&item) == Ordering::Equal);
        (position, there)
    }

    #[inline]
    pub fn get(&self, position: Position) -> Option<Item> {
        self.blocks.get(position.block)?.get(position.index).copied()
    }

    pub fn set(&mut self, position: Position, item: Item) {
        let old = std::mem::replace(&mut self.blocks[position.block][position.index], item);
        self.count(position.block, item.elements() as isize - old.elements() as isize);
    }

    /// A block has more elements, or fewer, and perhaps another last item.
    #[inline]
    fn count(&mut self, block: usize, more: isize) {
        self.length = self.length.wrapping_add_signed(more);
        self.lengths[block] = self.lengths[block].wrapping_add_signed(more as i32);
        self.lasts[block] = self.blocks[block].last().expect("no block is empty").sort;
    }

    pub fn insert(&mut self, position: Position, item: Item) {
        let Position { mut block, mut index } = position;
        if block == self.blocks.len() {
            let Some(last) = block.checked_sub(1) else {
                self.length = item.elements();
                self.add_block(0, vec![item]);
                return;
            };
            (block, index) = (last, self.blocks[last].len());
        }
        if self.blocks[block].len() == BLOCK {
            // Before it would grow: its memory never exceeds what a full one takes.
            let at_end = index == BLOCK && block + 1 == self.blocks.len();
            if at_end || (index == 0 && block == 0) {
                // At the ends, where queues grow, a full block stays full.
                let place = block + at_end as usize;
                self.length += item.elements();
                self.add_block(place, vec![item]);
                return;
            }
            let rest = self.blocks[block].split_off(BLOCK / 2);
            self.note(block);
            self.add_block(block + 1, rest);
            if index > BLOCK / 2 {
                (block, index) = (block + 1, index - BLOCK / 2);
            }
        }
        self.blocks[block].insert(index, item);
        self.count(block, item.elements() as isize);
    }

    fn add_block(&mut self, place: usize, items: Vec<Item>) {
        self.blocks.insert(place, items);
        self.lengths.insert(place, 0);
        self.lasts.insert(place, 0);
        self.note(place);
    }

    fn remove_block(&mut self, place: usize) -> Vec<Item> {
        self.lengths.remove(place);
        self.lasts.remove(place);
        self.blocks.remove(place)
    }

    /// Keep what is known of a block, which is not empty, beside it.
    fn note(&mut self, block: usize) {
        let items = &self.blocks[block];
        self.lengths[block] = elements_of(items) as u32;
        self.lasts[block] = items.last().expect("no block is empty").sort;
    }

    pub fn remove(&mut self, position: Position) -> Item {
        let Position { block, index } = position;
        let item = self.blocks[block].remove(index);
        let length = self.blocks[block].len();
        if length == 0 {
            self.length -= item.elements();
            self.remove_block(block);
            return item;
        }
        self.count(block, -(item.elements() as isize));
        if length < MERGE / 2 && block + 1 < self.blocks.len() && length + self.blocks[block + 1].len() < MERGE {
            let next = self.remove_block(block + 1);
            self.blocks[block].extend(next);
            self.note(block);
        }
        item
    }

    /// How many elements stand before.
    pub fn rank(&self, position: Position) -> usize {
        let before = self.lengths[..position.block]
            .iter()
            .map(|&length| length as usize)
            .sum::<usize>();
        before
            + match self.blocks.get(position.block) {
                Some(items) if self.lengths[position.block] as usize != items.len() => elements_of(&items[..position.index]),
                _ => position.index,
            }
    }

    /// The place of this rank; the end for any that is too large.
    pub fn at_rank(&self, rank: usize) -> Position {
        self.seek(rank).0
    }

    /// The place of this rank, and how many elements of the part there come before it.
    pub fn seek(&self, rank: usize) -> (Position, usize) {
        if rank >= self.length {
            return (self.end(), 0);
        }
        // From the nearer end: queues are read there.
        if rank >= self.length / 2 {
            let mut behind = self.length - rank;
            for (block, &length) in self.lengths.iter().enumerate().rev() {
                if behind <= length as usize {
                    return self.seek_in(block, length as usize - behind);
                }
                behind -= length as usize;
            }
        }
        let mut rest = rank;
        for (block, &length) in self.lengths.iter().enumerate() {
            if rest < length as usize {
                return self.seek_in(block, rest);
            }
            rest -= length as usize;
        }
        (self.end(), 0)
    }

    fn seek_in(&self, block: usize, mut rank: usize) -> (Position, usize) {
        let items = &self.blocks[block];
        if self.lengths[block] as usize == items.len() {
            return (Position { block, index: rank }, 0);
        }
        let mut first = self.lengths[block] as usize;
        if rank >= first / 2 {
            for (index, item) in items.iter().enumerate().rev() {
                first -= item.elements();
                if rank >= first {
                    return (Position { block, index }, rank - first);
                }
            }
        }
        for (index, item) in items.iter().enumerate() {
            if rank < item.elements() {
                return (Position { block, index }, rank);
            }
            rank -= item.elements();
        }
        (self.end(), 0)
    }

    fn end(&self) -> Position {
        Position {
            block: self.blocks.len(),
            index: 0,
        }
    }

    pub fn first(&self) -> Option<Item> {
        self.blocks.first().and_then(|block| block.first()).copied()
    }

    pub fn last(&self) -> Option<Item> {
        self.blocks.last().and_then(|block| block.last()).copied()
    }

    /// Items from a place on, forward.
    pub fn forward(&self, from: Position) -> impl Iterator<Item = Item> + '_ {
        let rest = self
            .blocks
            .get(from.block)
            .map_or(&[][..], |items| &items[from.index.min(items.len())..]);
        let after = self.blocks.get(from.block + 1..).unwrap_or(&[]);
        rest.iter().chain(after.iter().flatten()).copied()
    }

    /// Items before a place, backward.
    pub fn backward(&self, from: Position) -> impl Iterator<Item = Item> + '_ {
        let rest = self
            .blocks
            .get(from.block)
            .map_or(&[][..], |items| &items[..from.index.min(items.len())]);
        let before = &self.blocks[..from.block.min(self.blocks.len())];
        rest.iter()
            .rev()
            .chain(before.iter().rev().flat_map(|block| block.iter().rev()))
            .copied()
    }

    pub fn iter(&self) -> impl Iterator<Item = Item> + '_ {
        self.blocks.iter().flatten().copied()
    }

    /// Items of these ranks, where each has one element.
    pub fn range(&self, ranks: std::ops::Range<usize>) -> impl Iterator<Item = Item> + '_ {
        self.forward(self.at_rank(ranks.start)).take(ranks.len())
    }

    /// An item, each as likely as any other; `below` gives a random number below its argument. A random place of a random block is tried until there is an
    /// item at it: on the average a few times, whatever the size.
    pub fn random(&self, mut below: impl FnMut(usize) -> usize) -> Option<Item> {
        const FEW: usize = 64;
        if self.blocks.len() <= FEW {
            return (self.length > 0)
                .then(|| self.get(self.at_rank(below(self.length))))
                .flatten();
        }
        loop {
            let (block, index) = (below(self.blocks.len()), below(BLOCK));
            if let Some(&item) = self.blocks[block].get(index) {
                return Some(item);
            }
        }
    }

    /// Take the last item away.
    pub fn pop(&mut self) -> Option<Item> {
        let block = self.blocks.len().checked_sub(1)?;
        let index = self.blocks[block].len() - 1;
        Some(self.remove(Position { block, index }))
    }
}

/// Where an item of this sort would be if `length` items were spread evenly from `first` to `last`: hashes of names are, positions in lists mostly.
fn guess(length: usize, first: u64, last: u64, sort: u64) -> usize {
    if sort <= first || first >= last {
        return 0;
    }
    let share = (sort.min(last) - first) as f64 / (last - first) as f64;
    (share * (length - 1) as f64) as usize
}

/// The first item that is not `before`, searched from a guess on in steps that double: as fast as the guess is good, never much slower than halving.
fn near(items: &[Item], guess: usize, before: impl Fn(&Item) -> bool) -> usize {
    let (mut low, mut high, mut step) = (guess, guess, 1);
    if items.get(guess).is_some_and(&before) {
        // All up to `low` are before.
        loop {
            high = low + step;
            if high >= items.len() || !before(&items[high]) {
                break;
            }
            (low, step) = (high, step * 2);
        }
        high = high.min(items.len());
        low += 1;
    } else {
        // None from `high` on is.
        while high > 0 {
            low = high.saturating_sub(step);
            if before(&items[low]) {
                low += 1;
                break;
            }
            (high, step) = (low, step * 2);
        }
    }
    low + items[low..high].partition_point(before)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::owner::testing::Random;

    /// The names are the places themselves.
    fn name(at: u64) -> &'static [u8] {
        Box::leak(at.to_be_bytes().to_vec().into_boxed_slice())
    }

    #[test]
    fn a_guess_changes_nothing() {
        let mut random = Random(5);
        for _ in 0..2_000 {
            let bits = random.below(60);
            let spread = 1 + random.below(1 << bits);
            let mut sorts: Vec<u64> = (0..1 + random.below(40)).map(|_| random.below(spread)).collect();
            sorts.sort_unstable();
            let items: Vec<Item> = sorts.iter().map(|&sort| Item::new(sort, 0, 1)).collect();
            for sort in sorts.iter().flat_map(|&sort| [sort.saturating_sub(1), sort, sort + 1]) {
                let before = |item: &Item| item.sort < sort;
                let expected = items.partition_point(before);
                assert_eq!(
                    near(&items, guess(items.len(), sorts[0], *sorts.last().unwrap(), sort), before),
                    expected
                );
                assert_eq!(near(&items, random.below(items.len() as u64) as usize, before), expected);
            }
        }
    }

    #[test]
    fn one_made_at_once_is_as_one_that_grew() {
        for length in [0, 1, BLOCK * 3 / 4, 5_000] {
            let items: Vec<Item> = (0..length as u64).map(|at| Item::new(at / 3, at, 1)).collect();
            let mut order = Order::of(&items);
            assert!(order.iter().eq(items.iter().copied()));
            assert_eq!((order.len(), order.last()), (length, items.last().copied()));
            for item in items {
                let (position, there) = order.find(item.sort, name(item.at()), name);
                assert!(there);
                order.remove(position);
            }
            assert!(order.is_empty());
        }
    }

    #[test]
    fn it_is_a_sorted_list_whatever_happens() {
        // Of parts with one element each, and of chunks.
        for most in [1, 5] {
            let mut random = Random(11);
            let mut order = Order::default();
            let mut model: Vec<(u64, u64)> = Vec::new();
            let elements = |at: u64| (at % most) as usize + 1;
            let all_of = |model: &[(u64, u64)]| model.iter().map(|item| elements(item.1)).sum::<usize>();
            for step in 0..30_000 {
                let growing = (step / 5_000) % 2 == 0;
                let (sort, at) = (random.below(50), random.below(3_000));
                let (position, there) = order.find(sort, name(at), name);
                let place = model.binary_search(&(sort, at));
                assert_eq!(there, place.is_ok());
                match place {
                    Ok(index) if !growing || random.below(3) == 0 => {
                        order.remove(position);
                        model.remove(index);
                    }
                    Err(index) if growing || random.below(3) == 0 => {
                        order.insert(position, Item::new(sort, at, 1));
                        order.set(order.find(sort, name(at), name).0, Item::new(sort, at, elements(at)));
                        model.insert(index, (sort, at));
                    }
                    _ => {}
                }
                let lasts = order.blocks.iter().map(|block| block.last().unwrap().sort);
                assert!(lasts.eq(order.lasts.iter().copied()) && order.lengths.len() == order.lasts.len());
                if step % 500 == 0 {
                    assert!(order.iter().map(|item| (item.sort, item.at())).eq(model.iter().copied()));
                    assert_eq!(order.len(), all_of(&model));
                    let index = random.below(model.len() as u64) as usize;
                    let within = random.below(elements(model[index].1) as u64) as usize;
                    let (position, found) = order.seek(all_of(&model[..index]) + within);
                    assert_eq!((order.rank(position), found), (all_of(&model[..index]), within));
                    let ahead = order.forward(position).map(|item| item.at());
                    assert!(ahead.eq(model[index..].iter().map(|item| item.1)));
                    let behind = order.backward(position).map(|item| item.at());
                    assert!(behind.eq(model[..index].iter().rev().map(|item| item.1)));
                    assert_eq!(order.rank(order.at_rank(order.len())), order.len());
                }
            }
            while let Some(item) = order.pop() {
                assert_eq!(model.pop(), Some((item.sort, item.at())));
            }
            assert!(model.is_empty() && order.is_empty());
        }
    }
}
