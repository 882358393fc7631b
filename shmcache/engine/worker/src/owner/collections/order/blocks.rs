//! The memory of all orders' blocks: one array without gaps for each size class.
//!
//! ```text
//! | header | items of block 0 ... | header | items of block 1 ... | ...      header: the id of the block's collection
//! ```
//! The last block of a class moves into each place that becomes free. So there is no fragmentation, whichever
//! collections go, and the memory goes back to the system at once.

use super::{Item, BLOCK};
use shm::memory::PrivateVec;
use shm::parts::CollectionId;
use smallvec::SmallVec;

/// A class for each length up to 16, then eight to a doubling: less than an eighth of a block is unused.
const CLASSES: usize = class_of(BLOCK) + 1;
/// The header of a free place. No slot has this number.
const FREE: Item = Item {
    sort: 0,
    place: u64::MAX,
};

const fn class_of(length: usize) -> usize {
    let last = length.saturating_sub(1);
    let shift = (last | 8).ilog2() as usize - 3;
    shift * 8 + (last >> shift)
}

/// The items that a place of this class holds.
#[inline]
const fn capacity(class: usize) -> usize {
    if class < 16 {
        class + 1
    } else {
        (class % 8 + 9) << (class / 8 - 1)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Place {
    /// Below 2^32: a shard holds fewer blocks of one class.
    number: u32,
    class: u16,
}

impl Place {
    #[inline]
    fn header_at(self) -> usize {
        self.number as usize * (capacity(self.class.into()) + 1)
    }
}

#[derive(Clone, Copy)]
pub struct Block {
    number: u32,
    class: u16,
    length: u16,
}

impl Block {
    #[inline]
    pub fn len(self) -> usize {
        self.length.into()
    }

    #[inline]
    pub(super) fn place(self) -> Place {
        let Block { number, class, .. } = self;
        Place { number, class }
    }

    pub(super) fn move_to(&mut self, place: Place) {
        (self.number, self.class) = (place.number, place.class);
    }
}

pub struct Blocks {
    classes: Box<[PrivateVec<Item>; CLASSES]>,
    /// Places that were freed since `close_gaps`.
    gaps: SmallVec<[Place; 4]>,
    items: u64,
}

impl Default for Blocks {
    fn default() -> Blocks {
        Blocks {
            classes: Box::new(std::array::from_fn(|_| PrivateVec::default())),
            gaps: SmallVec::new(),
            items: 0,
        }
    }
}

impl Blocks {
    /// Of all blocks.
    #[inline]
    pub fn item_count(&self) -> u64 {
        self.items
    }

    /// What the blocks take, with their headers and unused ends.
    #[cfg(test)]
    pub fn bytes(&self) -> usize {
        self.classes.iter().map(|class| size_of_val(&class[..])).sum()
    }

    #[inline]
    pub(super) fn items(&self, block: Block) -> &[Item] {
        &self.classes[block.class as usize][block.place().header_at() + 1..][..block.len()]
    }

    #[inline]
    pub(super) fn items_mut(&mut self, block: Block) -> &mut [Item] {
        &mut self.classes[block.class as usize][block.place().header_at() + 1..][..block.len()]
    }

    /// A block of one to `BLOCK` items.
    pub(super) fn add(&mut self, id: CollectionId, items: &[Item]) -> Block {
        let header = Item {
            sort: id.id,
            place: id.slot.into(),
        };
        let block = self.allocate(header, items.len());
        self.items_mut(block).copy_from_slice(items);
        self.items += items.len() as u64;
        block
    }

    fn allocate(&mut self, header: Item, length: usize) -> Block {
        let class = class_of(length);
        let (array, stride) = (&mut self.classes[class], capacity(class) + 1);
        let number = u32::try_from(array.len() / stride).expect("fewer than 2^32 blocks of one class");
        array.resize(array.len() + stride, header);
        let (class, length) = (class as u16, length as u16);
        Block { number, class, length }
    }

    pub(super) fn remove(&mut self, block: Block) {
        self.items -= block.len() as u64;
        self.free(block.place());
    }

    fn free(&mut self, place: Place) {
        self.classes[place.class as usize][place.header_at()] = FREE;
        self.gaps.push(place);
    }

    /// Cut a block, or extend it by items that the caller then sets. A block keeps room for one more item, so that a
    /// queue of constant length does not move at each step.
    #[inline]
    pub(super) fn resize(&mut self, block: &mut Block, length: usize) {
        self.items = self.items + length as u64 - block.len() as u64;
        if (class_of(length)..=class_of(length + 1)).contains(&block.class.into()) {
            block.length = length as u16;
            return;
        }
        let (old, kept) = (block.place(), block.len().min(length));
        *block = self.allocate(self.classes[old.class as usize][old.header_at()], length);
        let both = self.classes.get_disjoint_mut([old.class.into(), usize::from(block.class)]);
        let [from, to] = both.expect("two classes");
        to[block.place().header_at() + 1..][..kept].copy_from_slice(&from[old.header_at() + 1..][..kept]);
        self.free(old);
    }

    /// To be called after each change of an order. `moved` gets the collection of each block that moves, with its old
    /// and its new place.
    #[inline]
    pub fn close_gaps(&mut self, mut moved: impl FnMut(CollectionId, Place, Place)) {
        while let Some(gap) = self.gaps.pop() {
            let (array, stride) = (&mut self.classes[gap.class as usize], capacity(gap.class.into()) + 1);
            while array.len() > gap.header_at() && array[gap.header_at()] == FREE {
                let last_at = array.len() - stride;
                let header = array[last_at];
                if header != FREE {
                    array.copy_within(last_at.., gap.header_at());
                    let (slot, number) = (header.place as u16, (last_at / stride) as u32);
                    moved(CollectionId { slot, id: header.sort }, Place { number, ..gap }, gap);
                }
                array.resize(last_at, FREE);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_length_has_the_smallest_class_that_holds_it() {
        for length in 1..=BLOCK {
            let class = class_of(length);
            assert!((length..=length + length / 8).contains(&capacity(class)), "{length}");
            assert!(class == 0 || capacity(class - 1) < length, "{length}");
        }
    }
}
