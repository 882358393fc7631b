//! The marks of `allkeys-density`, and the counters of the hits on them.
//!
//! ```text
//!   7  6      3 2      0
//! +---+--------+--------+     age:  steps since the last use
//! | - | age    | uses   |     uses: ticks in which the key was used again, 7 = 7 or more
//! +---+--------+--------+
//! ```
//! A hit on a mark of age 0 stores nothing. Each other mark has a counter of 32 bits, two in a word. There are eight
//! copies of the counters, so that readers seldom share a cache line. They fill the rest of the hints' header page,
//! which has memory in the regions of every release.

use super::Hints;
use crate::layout::{hints, WORD};

pub const AGES: usize = 16;
pub const USES: usize = 8;
pub const MARKS: usize = AGES * USES;

/// The value of `header::MARK_CLOCK` under this policy. No LRU clock has bit 8.
pub const DENSITY_CLOCK: u64 = 0x181;

pub const COPIES: usize = 8;
const COPY_BYTES: u64 = (MARKS - USES) as u64 * WORD / 2;
const _: () = assert!(hints::COMMON_PLACE + hints::CLIENT_BYTES <= hints::USED_AT);
const _: () = assert!(hints::USED_AT + COPIES as u64 * COPY_BYTES <= hints::CLIENTS_AT);

/// A mark as an index below `MARKS`: the byte may hold anything.
#[inline(always)]
pub fn index(mark: u8) -> usize {
    mark as usize % MARKS
}

#[inline(always)]
pub fn age(mark: u8) -> usize {
    index(mark) / USES
}

#[inline(always)]
pub fn uses(mark: u8) -> usize {
    mark as usize % USES
}

/// The mark after a use.
#[inline(always)]
pub fn used_again(mark: u8) -> u8 {
    (uses(mark) + 1).min(USES - 1) as u8
}

/// The word of a counter, and the shift to its half.
#[inline(always)]
fn counter_at(copy: usize, mark: usize) -> (u64, usize) {
    (
        hints::USED_AT + copy as u64 * COPY_BYTES + (mark - USES) as u64 / 2 * WORD,
        mark % 2 * 32,
    )
}

impl Hints {
    #[inline(always)]
    pub fn touch_density(&self, at: u64, place: u64) {
        let mark = self.mark(at);
        if age(mark) != 0 {
            // No atomic addition: a lost count costs less than a locked instruction.
            let (word_at, shift) = counter_at((place / hints::CLIENT_BYTES) as usize % COPIES, index(mark));
            self.map.store(word_at, self.map.load(word_at).wrapping_add(1 << shift));
            self.set_mark(at, used_again(mark));
        }
    }

    /// Each copy's count of the hits on a mark. The counts wrap, and a race can set one back.
    pub fn hits_on(&self, mark: usize) -> [u32; COPIES] {
        if mark < USES {
            return [0; COPIES];
        }
        std::array::from_fn(|copy| {
            let (word_at, shift) = counter_at(copy, mark);
            (self.map.load(word_at) >> shift) as u32
        })
    }

    /// Replace `count` marks by what the table has for them. A reader's mark may be lost meanwhile.
    pub fn translate_marks(&self, first_at: u64, count: u64, table: &[u8; MARKS]) {
        for at in first_at..first_at + count {
            self.set_mark(at, table[index(self.mark(at))]);
        }
    }
}
