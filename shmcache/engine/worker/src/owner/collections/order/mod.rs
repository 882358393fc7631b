//! The order of a large collection's parts: sorted blocks, as in Grant Jenks' `sortedcontainers` (2014): a list of short sorted lists. Finding is two
//! binary searches, a rank is a sum over the blocks' lengths, changing moves one block's few kilobytes.
//!
//! This is the owner's private knowledge, like free lists: what lies in shared memory are the parts alone, and the walk after an attach rebuilds
//! the order.

mod blocks;
mod edit;

pub use blocks::Blocks;
pub use edit::Editor;

use blocks::Block;
use smallvec::SmallVec;
use std::cmp::Ordering;

/// Items of a block; a full one is halved.
const BLOCK: usize = 512;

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

/// The blocks of one order.
#[derive(Default)]
pub struct BlockList {
    blocks: SmallVec<[Block; 2]>,
    /// How many elements each block has, side by side so that adding them up is fast.
    lengths: SmallVec<[u32; 2]>,
    /// By what the last item of each block is sorted, side by side so that a search does not touch the blocks.
    lasts: SmallVec<[u64; 2]>,
    length: usize,
}

impl BlockList {
    pub fn is_empty(&self) -> bool {
        self.length == 0
    }
}

#[derive(Clone, Copy)]
pub struct Order<'a> {
    list: &'a BlockList,
    blocks: &'a Blocks,
}

impl<'a> Order<'a> {
    #[inline]
    pub fn new(list: &'a BlockList, blocks: &'a Blocks) -> Order<'a> {
        Order { list, blocks }
    }

    /// Elements, as all ranks are.
    pub fn len(self) -> usize {
        self.list.length
    }

    pub fn is_empty(self) -> bool {
        self.list.is_empty()
    }

    /// Empty beyond the last block.
    #[inline]
    fn items(self, block: usize) -> &'a [Item] {
        self.list.blocks.get(block).map_or(&[], |&block| self.blocks.items(block))
    }

    #[inline]
    fn last_in(self, block: &Block) -> &'a Item {
        self.blocks.items(*block).last().expect("no block is empty")
    }

    /// The first item that is not `before`; all that are must precede all that are not.
    pub fn first_not(self, before: impl Fn(&Item) -> bool) -> Position {
        let block = self.list.blocks.partition_point(|block| before(self.last_in(block)));
        let index = self.items(block).partition_point(&before);
        Position { block, index }
    }

    /// Where an item of this sort and name stands or would stand; true if it is there.
    pub fn find<'n>(self, sort: u64, name: &[u8], name_at: impl Fn(u64) -> &'n [u8]) -> (Position, bool) {
        let compare = |item: &Item| item.sort.cmp(&sort).then_with(|| name_at(item.at()).cmp(name));
        let before = |item: &Item| compare(item) == Ordering::Less;
        let lasts = &self.list.lasts[..];
        let mut block = lasts.partition_point(|&last| last < sort);
        let equal = lasts[block..].iter().take_while(|&&last| last == sort).take(2).count();
        if equal > 0 {
            // Names decide in which of the blocks that end with this sort. Nearly always there is one at most.
            let end = match equal {
                1 => block + 1,
                _ => block + lasts[block..].partition_point(|&last| last == sort),
            };
            block += self.list.blocks[block..end].partition_point(|block| before(self.last_in(block)));
        }
        let items = self.items(block);
        let index = items.first().map_or(0, |first| {
            // The last item of the block before says where this one begins, and lies at hand.
            let first = block.checked_sub(1).map_or_else(|| first.sort, |before| lasts[before]);
            near(items, guess(items.len(), first, lasts[block], sort), before)
        });
        let there = items.get(index).is_some_and(|item| compare(item) == Ordering::Equal);
        (Position { block, index }, there)
    }

    #[inline]
    pub fn get(self, position: Position) -> Option<Item> {
        self.items(position.block).get(position.index).copied()
    }

    /// How many elements stand before.
    pub fn rank(self, position: Position) -> usize {
        let before = self.list.lengths[..position.block]
            .iter()
            .map(|&length| length as usize)
            .sum::<usize>();
        let items = self.items(position.block);
        match self.list.lengths.get(position.block) {
            Some(&length) if length as usize != items.len() => before + elements_of(&items[..position.index]),
            _ => before + position.index,
        }
    }

    /// The place of this rank; the end for any that is too large.
    pub fn at_rank(self, rank: usize) -> Position {
        self.seek(rank).0
    }

    /// The place of this rank, and how many elements of the part there come before it.
    pub fn seek(self, rank: usize) -> (Position, usize) {
        if rank >= self.list.length {
            return (self.end(), 0);
        }
        // From the nearer end: queues are read there.
        if rank >= self.list.length / 2 {
            let mut behind = self.list.length - rank;
            for (block, &length) in self.list.lengths.iter().enumerate().rev() {
                if behind <= length as usize {
                    return self.seek_in(block, length as usize - behind);
                }
                behind -= length as usize;
            }
        }
        let mut rest = rank;
        for (block, &length) in self.list.lengths.iter().enumerate() {
            if rest < length as usize {
                return self.seek_in(block, rest);
            }
            rest -= length as usize;
        }
        (self.end(), 0)
    }

    fn seek_in(self, block: usize, mut rank: usize) -> (Position, usize) {
        let items = self.items(block);
        if self.list.lengths[block] as usize == items.len() {
            return (Position { block, index: rank }, 0);
        }
        let mut first = self.list.lengths[block] as usize;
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

    fn end(self) -> Position {
        Position {
            block: self.list.blocks.len(),
            index: 0,
        }
    }

    pub fn first(self) -> Option<Item> {
        self.items(0).first().copied()
    }

    pub fn last(self) -> Option<Item> {
        self.list.blocks.last().map(|block| *self.last_in(block))
    }

    /// Items from a place on, forward.
    pub fn forward(self, from: Position) -> impl Iterator<Item = Item> + 'a {
        let rest = self.items(from.block).get(from.index..).unwrap_or(&[]);
        let after = self.list.blocks.get(from.block + 1..).unwrap_or(&[]);
        let after = after.iter().flat_map(move |&block| self.blocks.items(block));
        rest.iter().chain(after).copied()
    }

    /// Items before a place, backward.
    pub fn backward(self, from: Position) -> impl Iterator<Item = Item> + 'a {
        let items = self.items(from.block);
        let before = &self.list.blocks[..from.block.min(self.list.blocks.len())];
        let before = before.iter().flat_map(move |&block| self.blocks.items(block));
        before.chain(&items[..from.index.min(items.len())]).rev().copied()
    }

    pub fn iter(self) -> impl Iterator<Item = Item> + 'a {
        self.list
            .blocks
            .iter()
            .flat_map(move |&block| self.blocks.items(block))
            .copied()
    }

    /// Items of these ranks, where each has one element.
    pub fn range(self, ranks: std::ops::Range<usize>) -> impl Iterator<Item = Item> + 'a {
        self.forward(self.at_rank(ranks.start)).take(ranks.len())
    }

    /// An item, each as likely as any other; `below` gives a random number below its argument. A random place of a random block is tried until there is an
    /// item at it: on the average a few times, whatever the size.
    pub fn random(self, mut below: impl FnMut(usize) -> usize) -> Option<Item> {
        const FEW: usize = 64;
        if self.list.blocks.len() <= FEW {
            return (self.list.length > 0)
                .then(|| self.get(self.at_rank(below(self.list.length))))
                .flatten();
        }
        loop {
            let (block, index) = (below(self.list.blocks.len()), below(BLOCK));
            if let Some(&item) = self.items(block).get(index) {
                return Some(item);
            }
        }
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

/// Some orders that share their blocks' memory, as a shard's do.
#[cfg(test)]
pub struct Orders {
    lists: Vec<BlockList>,
    blocks: Blocks,
}

#[cfg(test)]
impl Orders {
    pub fn new(count: usize) -> Orders {
        let lists = (0..count).map(|_| BlockList::default()).collect();
        let blocks = Blocks::default();
        Orders { lists, blocks }
    }

    pub fn order(&self, number: usize) -> Order<'_> {
        Order::new(&self.lists[number], &self.blocks)
    }

    pub fn edit(&mut self, number: usize, change: impl FnOnce(&mut Editor)) {
        let Orders { lists, blocks } = self;
        let (slot, id) = (0, number as u64);
        let (id, list) = (shm::parts::CollectionId { slot, id }, &mut lists[number]);
        change(&mut Editor { id, list, blocks });
        blocks.close_gaps(|id, from, to| lists[id.id as usize].note_move(from, to));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shm::layout::classes::ITEM_BYTES;
    use shm::testing::Random;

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
    fn orders_take_what_they_count_however_they_grow_and_shrink() {
        for length in [129, 257, 513, 1_000, 20_000] {
            let (mut random, mut orders) = (Random(length), Orders::new(40_000 / length as usize));
            let is_within = |orders: &Orders| orders.blocks.bytes() as u64 * 100 <= orders.blocks.item_count() * ITEM_BYTES * 102;
            for at in 0..length {
                for number in 0..orders.lists.len() {
                    let sort = random.below(u64::MAX);
                    let (position, _) = orders.order(number).find(sort, &[], |_| &[]);
                    orders.edit(number, |editor| editor.insert(position, Item::new(sort, at, 1)));
                }
            }
            assert!(is_within(&orders), "{length}");
            // From front to back, a few items of each block stay.
            for number in 0..orders.lists.len() {
                for step in 0..length - length / 100 - 1 {
                    let position = orders.order(number).at_rank(step as usize / 99);
                    orders.edit(number, |editor| editor.remove(position));
                }
            }
            let spare = 3 * 16 * orders.lists.len();
            assert!(
                orders.blocks.bytes() <= (orders.blocks.item_count() * ITEM_BYTES) as usize + spare,
                "{length}"
            );
        }
    }

    #[test]
    fn it_is_a_sorted_list_whatever_happens() {
        // Of parts with one element each, and of chunks.
        for most in [1, 5] {
            let mut random = Random(11);
            // The blocks of the second order move those of the first.
            let mut orders = Orders::new(2);
            let mut model: Vec<(u64, u64)> = Vec::new();
            let elements = |at: u64| (at % most) as usize + 1;
            let all_of = |model: &[(u64, u64)]| model.iter().map(|item| elements(item.1)).sum::<usize>();
            for step in 0..30_000 {
                let growing = (step / 5_000) % 2 == 0;
                let (sort, at) = (random.below(50), random.below(3_000));
                let (position, there) = orders.order(0).find(sort, name(at), name);
                let place = model.binary_search(&(sort, at));
                assert_eq!(there, place.is_ok());
                match place {
                    Ok(index) if !growing || random.below(3) == 0 => {
                        (0..2).for_each(|number| orders.edit(number, |editor| editor.remove(position)));
                        model.remove(index);
                    }
                    Err(index) if growing || random.below(3) == 0 => {
                        for number in 0..2 {
                            orders.edit(number, |editor| editor.insert(position, Item::new(sort, at, 1)));
                            let (position, _) = orders.order(number).find(sort, name(at), name);
                            orders.edit(number, |editor| editor.set(position, Item::new(sort, at, elements(at))));
                        }
                        model.insert(index, (sort, at));
                    }
                    _ => {}
                }
                let order = orders.order(step % 2);
                let lasts = order.list.blocks.iter().map(|block| order.last_in(block).sort);
                assert!(lasts.eq(order.list.lasts.iter().copied()) && order.list.lengths.len() == order.list.lasts.len());
                if step % 499 == 0 {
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
            while let Some(expected) = model.pop() {
                for number in 0..2 {
                    let order = orders.order(number);
                    assert_eq!(order.last().map(|item| (item.sort, item.at())), Some(expected));
                    let position = order.at_rank(order.len() - 1);
                    orders.edit(number, |editor| editor.remove(position));
                }
            }
            assert_eq!((orders.blocks.item_count(), orders.blocks.bytes()), (0, 0));
        }
    }
}
