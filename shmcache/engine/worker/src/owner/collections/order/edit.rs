//! Changing an order. Each change may leave gaps in `Blocks`, which the caller closes afterwards.

use super::blocks::{Blocks, Place};
use super::{elements_of, BlockList, Item, Order, Position, BLOCK};
use shm::memory::PrivateVec;
use shm::parts::CollectionId;

/// Neighbours that have fewer items together become one block.
const MERGE: usize = 192;
/// Items of a block in an order that is made at once: a full one would be halved by the next insertion.
const FILLED: usize = BLOCK * 3 / 4;

impl BlockList {
    /// `Blocks::close_gaps` has moved one of these blocks.
    pub fn note_move(&mut self, from: Place, to: Place) {
        let block = self.blocks.iter_mut().rev().find(|block| block.place() == from);
        block.expect("a block belongs to the collection in its header").move_to(to);
    }

    /// After `Editor::push_last` has made all blocks, the last one first.
    pub fn reverse_blocks(&mut self) {
        self.blocks.reverse();
        self.lengths.reverse();
        self.lasts.reverse();
    }
}

pub struct Editor<'a> {
    pub id: CollectionId,
    pub list: &'a mut BlockList,
    pub blocks: &'a mut Blocks,
}

impl Editor<'_> {
    #[inline]
    pub fn order(&self) -> Order<'_> {
        Order::new(self.list, self.blocks)
    }

    pub fn set(&mut self, position: Position, item: Item) {
        let old = std::mem::replace(&mut self.items_mut(position.block)[position.index], item);
        self.count(position.block, item.elements() as isize - old.elements() as isize);
    }

    pub fn insert(&mut self, position: Position, item: Item) {
        let Position { mut block, mut index } = position;
        if block == self.list.blocks.len() {
            let Some(last) = block.checked_sub(1) else {
                return self.add_block(0, &[item]);
            };
            (block, index) = (last, self.length_of(last));
        }
        if self.length_of(block) == BLOCK {
            let at_end = index == BLOCK && block + 1 == self.list.blocks.len();
            if at_end || (index == 0 && block == 0) {
                // At the ends, where queues grow, a full block stays full.
                return self.add_block(block + at_end as usize, &[item]);
            }
            self.halve(block);
            if index > BLOCK / 2 {
                (block, index) = (block + 1, index - BLOCK / 2);
            }
        }
        let length = self.length_of(block);
        self.blocks.resize(&mut self.list.blocks[block], length + 1);
        let items = self.items_mut(block);
        items.copy_within(index..length, index + 1);
        items[index] = item;
        self.count(block, item.elements() as isize);
    }

    pub fn remove(&mut self, position: Position) {
        let Position { block, index } = position;
        let length = self.length_of(block) - 1;
        if length == 0 {
            return self.remove_block(block);
        }
        let items = self.items_mut(block);
        let item = items[index];
        items.copy_within(index + 1.., index);
        self.blocks.resize(&mut self.list.blocks[block], length);
        self.count(block, -(item.elements() as isize));
        if block + 1 < self.list.blocks.len() && length + self.length_of(block + 1) < MERGE {
            self.merge(block);
        } else if block > 0 && length + self.length_of(block - 1) < MERGE {
            self.merge(block - 1);
        }
    }

    /// Add an item at the end, in or out of order.
    pub fn append(&mut self, item: Item) {
        self.insert(self.order().end(), item);
    }

    /// Move the items of the last block to the end of `items`. False if there is no block.
    pub fn pop_last(&mut self, items: &mut PrivateVec<Item>) -> bool {
        let Some(last) = self.list.blocks.len().checked_sub(1) else {
            return false;
        };
        self.items_mut(last).iter().for_each(|&item| items.push(item));
        self.remove_block(last);
        true
    }

    /// Move items from the end of `items` into a new last block. False if there are none.
    pub fn push_last(&mut self, items: &mut PrivateVec<Item>) -> bool {
        let Some(&filler) = items.last() else { return false };
        let rest = (items.len() - 1) / FILLED * FILLED;
        self.add_block(self.list.blocks.len(), &items[rest..]);
        items.resize(rest, filler);
        true
    }

    #[inline]
    fn length_of(&self, block: usize) -> usize {
        self.list.blocks[block].len()
    }

    #[inline]
    fn items_mut(&mut self, block: usize) -> &mut [Item] {
        self.blocks.items_mut(self.list.blocks[block])
    }

    /// A block has more elements, or fewer, and perhaps another last item.
    #[inline]
    fn count(&mut self, block: usize, more: isize) {
        self.list.length = self.list.length.wrapping_add_signed(more);
        self.list.lengths[block] = self.list.lengths[block].wrapping_add_signed(more as i32);
        self.list.lasts[block] = self.items_mut(block).last().expect("no block is empty").sort;
    }

    fn halve(&mut self, block: usize) {
        let rest: [Item; BLOCK / 2] = self.items_mut(block)[BLOCK / 2..].try_into().expect("a full block");
        self.blocks.resize(&mut self.list.blocks[block], BLOCK / 2);
        self.count(block, -(elements_of(&rest) as isize));
        self.add_block(block + 1, &rest);
    }

    /// Join a block and the next one.
    fn merge(&mut self, block: usize) {
        let (length, next) = (self.length_of(block), self.items_mut(block + 1).to_vec());
        self.remove_block(block + 1);
        self.blocks.resize(&mut self.list.blocks[block], length + next.len());
        self.items_mut(block)[length..].copy_from_slice(&next);
        self.count(block, elements_of(&next) as isize);
    }

    fn add_block(&mut self, block: usize, items: &[Item]) {
        self.list.blocks.insert(block, self.blocks.add(self.id, items));
        self.list.lengths.insert(block, 0);
        self.list.lasts.insert(block, 0);
        self.count(block, elements_of(items) as isize);
    }

    fn remove_block(&mut self, block: usize) {
        let list = &mut *self.list;
        self.blocks.remove(list.blocks.remove(block));
        list.length -= list.lengths.remove(block) as usize;
        list.lasts.remove(block);
        if list.blocks.spilled() && list.blocks.len() * 4 <= list.blocks.capacity() {
            list.blocks.shrink_to_fit();
            list.lengths.shrink_to_fit();
            list.lasts.shrink_to_fit();
        }
    }
}
