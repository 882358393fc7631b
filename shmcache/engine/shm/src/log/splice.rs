//! The value of a Splice record: how to build a compact collection from its previous version.
//!
//! ```text
//! | XXH3-64 of the previous value (8) | step | step | ...
//! step: | offset (4) | copied bytes (4) | inserted bytes (4) | these bytes |
//! ```
//! Each step copies a range of the previous value, and then appends its own bytes. Numbers are little-endian. The hash names
//! the version, because a stamp would not do: two primaries can give one stamp to different values.

use crate::compact::Compact;
use crate::layout::Kind;
use std::ops::Range;
use xxhash_rust::xxh3::xxh3_64;

/// A shorter value is logged whole.
pub const VALUE_BYTES_MIN: usize = 160;
/// Each element that is new or has moved costs a search of the previous value.
const SEARCHES_MAX: usize = 64;
const STEP_BYTES: usize = 12;

fn push_step(out: &mut Vec<u8>, copied: &Range<usize>, inserted: &[u8]) {
    for number in [copied.start, copied.len(), inserted.len()] {
        out.extend_from_slice(&(number as u32).to_le_bytes());
    }
    out.extend_from_slice(inserted);
}

/// This bounds the memory that a corrupt record can ask for.
fn result_bytes_max(old: &[u8], splice: &[u8]) -> usize {
    2 * old.len() + splice.len()
}

/// None unless both values are compact, and the splice is at most half as long as the new one.
pub fn between(kind: Kind, old: &[u8], new: &[u8]) -> Option<Vec<u8>> {
    let (before, after) = (Compact::parse(old)?, Compact::parse(new)?);
    let mut out = Vec::with_capacity(128);
    out.extend_from_slice(&xxh3_64(old).to_le_bytes());
    let (mut cursor, mut searches) = (old.len() - before.bytes(), 0);
    let (mut copied, mut inserted) = (0..0, 0..new.len() - after.bytes());
    for range in after.elements(kind, inserted.end) {
        let element = &new[range.clone()];
        if !old[cursor..].starts_with(element) {
            searches += 1;
            if searches > SEARCHES_MAX {
                return None;
            }
            let mut all = before
                .elements(kind, cursor)
                .chain(before.elements(kind, old.len() - before.bytes()));
            let Some(found) = all.find(|other| crate::compact::same(&old[other.clone()], element)) else {
                inserted.end = range.end;
                continue;
            };
            cursor = found.start;
        }
        if !inserted.is_empty() || copied.end != cursor {
            push_step(&mut out, &copied, &new[inserted]);
            copied = cursor..cursor;
        }
        cursor += element.len();
        (copied.end, inserted) = (cursor, range.end..range.end);
    }
    push_step(&mut out, &copied, &new[inserted.clone()]);
    let is_whole = inserted.end == new.len() && new.len() <= result_bytes_max(old, &out);
    (is_whole && out.len() <= new.len() / 2).then_some(out)
}

/// None if the splice was made for another value, or is corrupt.
pub fn apply(old: &[u8], splice: &[u8]) -> Option<Vec<u8>> {
    let (hash, mut rest) = splice.split_first_chunk::<8>()?;
    if u64::from_le_bytes(*hash) != xxh3_64(old) {
        return None;
    }
    let mut new = Vec::with_capacity(old.len() + splice.len());
    while !rest.is_empty() {
        let (step, after) = rest.split_first_chunk::<STEP_BYTES>()?;
        let number = |at: usize| u32::from_le_bytes(step[at..at + 4].try_into().expect("four bytes")) as usize;
        let inserted;
        (inserted, rest) = after.split_at_checked(number(8))?;
        new.extend_from_slice(old.get(number(0)..)?.get(..number(4))?);
        new.extend_from_slice(inserted);
        if new.len() > result_bytes_max(old, splice) {
            return None;
        }
    }
    Some(new)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compact::Builder;
    use crate::testing::Random;

    fn value(kind: Kind, numbers: &[u64]) -> Vec<u8> {
        let mut builder = Builder::with_room(0);
        for number in numbers {
            let name = format!("element {number}").repeat(1 + (number % 97 / 96 * 12) as usize);
            match kind {
                Kind::Hash => builder.pair(name.as_bytes(), &number.to_le_bytes()),
                Kind::Zset => builder.scored(*number as f64, name.as_bytes()),
                _ => builder.string(name.as_bytes()),
            }
        }
        builder.finish()
    }

    #[test]
    fn a_few_changes_give_a_short_splice_that_fits_only_its_value() {
        let mut random = Random(100);
        for round in 0..600 {
            let kind = [Kind::Hash, Kind::List, Kind::Zset][round % 3];
            let mut numbers: Vec<u64> = (0..200).map(|_| random.number() % 300).collect();
            let old = value(kind, &numbers);
            for _ in 0..round % 4 {
                let [from, to] = [0; 2].map(|_| random.number() as usize % (numbers.len() - 1));
                let taken = numbers.remove(from);
                match random.number() % 3 {
                    0 => numbers.insert(to, taken),
                    1 => numbers.insert(to, 1000 + taken),
                    _ => {}
                }
            }
            let new = value(kind, &numbers);
            let mut splice = between(kind, &old, &new).expect("it is short");
            assert!(splice.len() < 700, "{}", splice.len());
            assert_eq!(apply(&old, &splice).as_ref(), Some(&new));
            assert!(old == new || apply(&new, &splice).is_none());
            let at = random.number() as usize % splice.len();
            splice[at] = random.number() as u8;
            assert!(apply(&old, &splice).is_none_or(|value| value.len() <= result_bytes_max(&old, &splice)));
        }
    }

    #[test]
    fn another_value_is_logged_whole() {
        let [old, new] = [0, 500].map(|first| value(Kind::Set, &Vec::from_iter(first..first + 50)));
        assert_eq!(between(Kind::Set, &old, &new), None);
    }
}
