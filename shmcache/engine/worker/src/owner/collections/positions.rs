//! Positions of a large list's parts.
//!
//! Parts are numbered far apart, so that one can be put between two others. When two neighbours have no number left between them, the parts
//! of the smallest window around them that is sparse enough get new numbers, evenly spaced: order maintenance by relabelling (P. F. Dietz and
//! D. D. Sleator, "Two algorithms for maintaining order in a list", STOC 1987), with windows that are aligned ranges of numbers and grow by doubling
//! (M. A. Bender and others, "Two simplified algorithms for maintaining order in a list", ESA 2002). The work is O(log n) moves per insertion,
//! amortised.

use super::large::Large;
use super::list::End;
use super::tree::items::Item;
use crate::owner::Owner;
use protocol::Refused;
use shm::layout::Kind;

/// Positions are this far apart, so that parts can be put between.
const STEP: u64 = 1 << 20;
/// The position of a list's first part: both ends are 2^63 away.
const MIDDLE: u64 = 1 << 63;

/// A window of 2^i numbers may hold up to (2/T)^i parts: here T is 3/2.
const GROWTH: f64 = 4.0 / 3.0;
/// The smallest window, as a power of two: what it may hold has more than four numbers to each.
const FIRST_WINDOW: u32 = 4;
/// Parts that move in one group.
const MOVES: usize = 16;

pub fn name_of(position: u64) -> [u8; 8] {
    position.to_be_bytes()
}

pub fn position_of(item: Item) -> u64 {
    shm::tree::Format::Chunks.key(item.name, &[]).sort
}

impl Owner {
    /// The position before the first part or after the last one; None if there is no number left there.
    pub fn position_at(&mut self, large: &Large, end: End) -> Option<u64> {
        let order = self.items(large);
        match end {
            End::Left => order.first().map_or(Some(MIDDLE), |item| position_of(item).checked_sub(STEP)),
            End::Right => order.last().map_or(Some(MIDDLE), |item| position_of(item).checked_add(STEP)),
        }
    }

    /// True if `count` parts fit at this end.
    fn has_room(&mut self, large: &Large, end: End, count: usize) -> bool {
        let order = self.items(large);
        let room = match end {
            End::Left => order.first().map_or(MIDDLE, position_of),
            End::Right => u64::MAX - order.last().map_or(MIDDLE, position_of),
        };
        room / STEP > count as u64
    }

    /// Have numbers for `count` parts at this end: after 2^43 steps in one direction the list is written anew, from the middle on.
    pub fn make_room(&mut self, key: &[u8], large: Large, end: End, count: usize) -> Result<Large, Refused> {
        if self.has_room(&large, end, count) {
            return Ok(large);
        }
        let Some(entry) = self.lookup(key) else { return Ok(large) };
        let elements = self.elements(key, Kind::List, entry);
        self.store_large(key, Kind::List, &elements, large.deadline)
    }

    /// A position for a new part before the one that begins with the element of this rank (their number: behind the last). Others may move to make
    /// room for it.
    pub fn position_before(&mut self, large: &Large, rank: usize) -> Result<u64, Refused> {
        loop {
            let length = self.length(large);
            if rank == 0 || rank >= length {
                let end = if rank == 0 { End::Left } else { End::Right };
                if let Some(position) = self.position_at(large, end) {
                    return Ok(position);
                }
            }
            let order = self.items(large);
            let sort = |rank: usize| order.seek(rank).map(|(item, _)| position_of(item));
            let before = if rank == 0 { 0 } else { sort(rank - 1).unwrap_or(0) };
            let after = sort(rank).unwrap_or(u64::MAX);
            if after - before >= 2 {
                return Ok(before + (after - before) / 2);
            }
            self.renumber(large, if rank == 0 { after } else { before })?;
        }
    }

    /// Spread the parts around this position.
    fn renumber(&mut self, large: &Large, position: u64) -> Result<(), Refused> {
        let order = self.items(large);
        let mut moves: Vec<(u64, u64)> = Vec::new();
        for bits in FIRST_WINDOW..=64 {
            let size = 1u128 << bits;
            let low = position as u128 / size * size;
            let positions = || order.ranked(order.rank(&name_of(low as u64))).map(|(_, item)| position_of(item));
            let window = || positions().take_while(|&position| u128::from(position) < low + size);
            let count = window().count();
            if count as f64 > GROWTH.powi(bits as i32) && bits < 64 {
                continue;
            }
            let gap = size / count.max(1) as u128;
            moves = window()
                .enumerate()
                .map(|(index, old)| (old, (low + index as u128 * gap + gap / 2) as u64))
                .filter(|(old, new)| old != new)
                .collect();
            break;
        }
        // One by one, none over another: those that go up from the last on, those that go down from the first on. So the list is in order at any
        // time, whatever a kill leaves undone.
        let up = moves.iter().rev().filter(|(old, new)| new > old);
        let down = moves.iter().filter(|(old, new)| new < old);
        let moves: Vec<(u64, u64)> = up.chain(down).copied().collect();
        for some in moves.chunks(MOVES) {
            match self.grouped(|owner| owner.move_parts(large, some)) {
                Err(Refused::GroupTooLarge) => {
                    for one in some.chunks(1) {
                        self.grouped(|owner| owner.move_parts(large, one))?;
                    }
                }
                other => other?,
            }
        }
        Ok(())
    }

    fn move_parts(&mut self, large: &Large, moves: &[(u64, u64)]) -> Result<(), Refused> {
        for &(old, new) in moves {
            let Some(entry) = self.part(large, &name_of(old)) else {
                continue;
            };
            let (kind, value) = (entry.kind_in(Kind::List), entry.value.to_vec());
            self.put_chunk(large, new, kind, &value)?;
            self.remove_part(large, &name_of(old))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::owner::collections::large::Opened;
    use crate::owner::testing::{run, Regions};
    use shm::layout::policy::Policy;
    use shm::testing::Random;

    fn elements(owner: &mut Owner, key: &[u8]) -> Vec<Vec<u8>> {
        let entry = owner.lookup(key).unwrap();
        owner
            .elements(key, Kind::List, entry)
            .into_iter()
            .map(|element| element.value)
            .collect()
    }

    fn large(owner: &mut Owner, key: &[u8]) -> Large {
        match owner.open(key, Kind::List) {
            Ok(Opened::Large(large)) => large,
            _ => panic!("a large list"),
        }
    }

    /// Widths of elements: many to a part, and one.
    const WIDTHS: [usize; 2] = [0, 300];

    #[test]
    fn thousands_of_insertions_at_one_place() {
        for (width, moves) in WIDTHS.into_iter().zip([1, 20]) {
            let regions = Regions::new();
            let mut owner = regions.create(64 << 20, 8 << 20, Policy::NoEviction);
            let mut model: Vec<Vec<u8>> = (0..300).map(|number| format!("e{number}").into_bytes()).collect();
            for element in &model {
                run(&mut owner, &[b"RPUSH", b"l", element]);
            }
            for number in 0..4000 {
                let element = format!("new{number:width$}").into_bytes();
                run(&mut owner, &[b"LINSERT", b"l", b"AFTER", b"e150", &element]);
                model.insert(151, element);
            }
            assert_eq!(elements(&mut owner, b"l"), model);
            let records = owner.log.seq;
            // Two records for each insertion; what more there is are moves and halves, two records each.
            assert!(records < 300 * 2 + 4000 * 2 + 4000 * 2 * moves, "{records}");
            owner.verify().unwrap();
        }
    }

    #[test]
    fn insertions_anywhere_are_in_order() {
        for width in WIDTHS {
            let regions = Regions::new();
            let mut owner = regions.create(64 << 20, 8 << 20, Policy::NoEviction);
            let mut random = Random(3);
            let mut model: Vec<Vec<u8>> = (0..200).map(|number| format!("{number}").into_bytes()).collect();
            for element in &model {
                run(&mut owner, &[b"RPUSH", b"l", element]);
            }
            for number in 200..3000 {
                let element = format!("{number:width$}").into_bytes();
                let list = large(&mut owner, b"l");
                // Mostly near one place, so that numbers run out.
                let rank = if random.below(4) == 0 {
                    random.below(model.len() as u64 + 1)
                } else {
                    100 + random.below(3)
                } as usize;
                owner.insert_element(b"l", &list, rank, &element).unwrap();
                model.insert(rank, element);
                owner.unpin();
            }
            assert_eq!(elements(&mut owner, b"l"), model);
            owner.verify().unwrap();
        }
    }

    #[test]
    fn the_ends_of_the_numbers_are_no_end_of_the_list() {
        let regions = Regions::new();
        let mut owner = regions.create(64 << 20, 8 << 20, Policy::NoEviction);
        for end in [End::Left, End::Right] {
            run(&mut owner, &[b"DEL", b"l"]);
            for number in 0..200 {
                run(&mut owner, &[b"RPUSH", b"l", format!("{number}").as_bytes()]);
            }
            let list = large(&mut owner, b"l");
            let at = if end == End::Left { STEP / 2 } else { u64::MAX - STEP / 2 };
            owner.put_part(&list, &name_of(at), b"edge", 0).unwrap();
            owner.put_root(b"l", &list).unwrap();
            let name: &[u8] = if end == End::Left { b"LPUSH" } else { b"RPUSH" };
            run(&mut owner, &[name, b"l", b"x", b"y"]);
            let mut found = elements(&mut owner, b"l");
            if end == End::Left {
                found.reverse();
            }
            assert_eq!(found.len(), 203);
            assert_eq!(found[200..], [b"edge".to_vec(), b"x".to_vec(), b"y".to_vec()]);
            owner.verify().unwrap();
        }
    }
}
