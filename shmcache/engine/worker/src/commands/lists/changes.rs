//! What changes a list. Small ones are written anew here, large ones a part at a time by the owner (`owner/collections/list.rs`).

use crate::owner::collections::large::{decode, Element, Opened};
use crate::owner::collections::list::End;
use crate::owner::{Entry, Owner};
use protocol::number::int_arg;
use protocol::Fail;
use reads::lists::{rank, ranks};
use shm::compact::Builder;
use shm::layout::Kind;
use std::ops::Range;

fn elements_of(owner: &Owner, entry: &Entry) -> Vec<Element> {
    decode(Kind::List, owner.small(entry))
}

/// A small list's elements after a change, under its deadline.
fn rewrite(owner: &mut Owner, key: &[u8], entry: &Entry, elements: &[Element]) -> Result<(), Fail> {
    let deadline = owner.deadline(entry);
    owner.store(key, Kind::List, elements, deadline)?;
    Ok(())
}

/// Write a list unchanged, for the sake of the keyspace event.
pub(super) fn touch(owner: &mut Owner, key: &[u8]) -> Result<(), Fail> {
    match owner.open(key, Kind::List)? {
        Opened::Missing => Ok(()),
        Opened::Compact(entry) => rewrite(owner, key, &entry, &elements_of(owner, &entry)),
        Opened::Large(large) => Ok(owner.put_root(key, &large)?),
    }
}

/// Put elements to an end, one after the other; the new length.
pub(super) fn push(owner: &mut Owner, key: &[u8], elements: &[&[u8]], end: End, only_existing: bool) -> Result<usize, Fail> {
    let limit = owner.compact_limits.list;
    match owner.open(key, Kind::List)? {
        Opened::Missing if only_existing => Ok(0),
        Opened::Missing => {
            let mut all: Vec<Element> = elements.iter().map(|element| Element::of_list(element)).collect();
            if end == End::Left {
                all.reverse();
            }
            owner.store(key, Kind::List, &all, 0)?;
            Ok(all.len())
        }
        Opened::Compact(entry) => {
            let old = owner.small(&entry);
            let fits = old.count + elements.len() <= limit.elements
                && elements.iter().all(|element| element.len() <= limit.element_bytes.max(8));
            if !fits {
                let large = owner.enlarge(key, Kind::List, &entry)?;
                return Ok(owner.push_elements(key, large, elements, end)?);
            }
            let room = elements.iter().map(|element| element.len() + 2).sum::<usize>();
            let mut builder = Builder::with_room(owner.value(&entry).len() + room);
            if end == End::Left {
                elements.iter().rev().for_each(|element| builder.string(element));
            }
            builder.strings(&old);
            if end == End::Right {
                elements.iter().for_each(|element| builder.string(element));
            }
            let (length, deadline) = (builder.count(), owner.deadline(&entry));
            owner.put(key, Kind::List, &builder.finish(), deadline)?;
            Ok(length)
        }
        Opened::Large(large) => Ok(owner.push_elements(key, large, elements, end)?),
    }
}

/// Take up to `count` elements from an end; None without a list.
pub(crate) fn pop(owner: &mut Owner, key: &[u8], end: End, count: usize) -> Result<Option<Vec<Vec<u8>>>, Fail> {
    let mut room = owner.reply_room();
    let mut popped: Vec<Vec<u8>> = match owner.open(key, Kind::List)? {
        Opened::Missing => return Ok(None),
        _ if count == 0 => Vec::new(),
        Opened::Compact(entry) => {
            let list = owner.small(&entry);
            let (gone, kept) = divide(list.count, end, count);
            let popped = list.some(gone).strings().map(|element| room.copy_popped(element)).collect::<Result<_, _>>()?;
            if kept.is_empty() {
                owner.remove(key);
            } else {
                let mut builder = Builder::with_room(owner.value(&entry).len());
                builder.strings(&list.some(kept));
                let deadline = owner.deadline(&entry);
                owner.put(key, Kind::List, &builder.finish(), deadline)?;
            }
            popped
        }
        // On a peer, the root can be there without its elements (`owner/collections/hidden_roots.rs`).
        Opened::Large(large) if owner.length(&large) == 0 => return Ok(None),
        Opened::Large(large) => {
            let (gone, kept) = divide(owner.length(&large), end, count);
            let popped = owner.list_range(&large, gone).map(|element| room.copy_popped(element)).collect::<Result<_, _>>()?;
            owner.keep_elements(key, &large, kept)?;
            popped
        }
    };
    if end == End::Right {
        popped.reverse();
    }
    Ok(Some(popped))
}

/// Ranks of `count` elements at an end, and of the others.
fn divide(length: usize, end: End, count: usize) -> (Range<usize>, Range<usize>) {
    let count = count.min(length);
    match end {
        End::Left => (0..count, count..length),
        End::Right => (length - count..length, 0..length - count),
    }
}

pub(super) fn set_element(owner: &mut Owner, key: &[u8], at: &[u8], value: &[u8]) -> Result<(), Fail> {
    let outside = || Fail::err("index out of range");
    match owner.open(key, Kind::List)? {
        Opened::Missing => Err(Fail::err("no such key")),
        Opened::Compact(entry) => {
            let mut elements = elements_of(owner, &entry);
            let rank = rank(int_arg(at)?, elements.len()).ok_or_else(outside)?;
            elements[rank].value = value.to_vec();
            rewrite(owner, key, &entry, &elements)
        }
        Opened::Large(large) => {
            let rank = rank(int_arg(at)?, owner.length(&large)).ok_or_else(outside)?;
            Ok(owner.replace_element(key, &large, rank, value)?)
        }
    }
}

/// Put an element before or after the first that equals `pivot`. The new length, 0 without a list, -1 without such an element.
pub(super) fn insert(owner: &mut Owner, key: &[u8], pivot: &[u8], value: &[u8], after: bool) -> Result<i64, Fail> {
    match owner.open(key, Kind::List)? {
        Opened::Missing => Ok(0),
        Opened::Compact(entry) => {
            let mut elements = elements_of(owner, &entry);
            let Some(at) = elements.iter().position(|element| element.value == pivot) else {
                return Ok(-1);
            };
            elements.insert(at + after as usize, Element::of_list(value));
            rewrite(owner, key, &entry, &elements)?;
            Ok(elements.len() as i64)
        }
        Opened::Large(large) => {
            let length = owner.length(&large);
            let Some(at) = owner.list_range(&large, 0..length).position(|element| element == pivot) else {
                return Ok(-1);
            };
            owner.insert_element(key, &large, at + after as usize, value)?;
            Ok(length as i64 + 1)
        }
    }
}

/// Remove the first `count` elements that equal one, the last for a negative number, all for 0; how many there were.
pub(super) fn remove_equal(owner: &mut Owner, key: &[u8], count: i64, value: &[u8]) -> Result<usize, Fail> {
    let most = if count == 0 {
        usize::MAX
    } else {
        count.unsigned_abs() as usize
    };
    match owner.open(key, Kind::List)? {
        Opened::Missing => Ok(0),
        Opened::Compact(entry) => {
            let mut elements = elements_of(owner, &entry);
            let length = elements.len();
            let mut left = most;
            let mut keep = |element: &Element| {
                let goes = left > 0 && element.value == value;
                left -= goes as usize;
                !goes
            };
            if count < 0 {
                elements.reverse();
                elements.retain(&mut keep);
                elements.reverse();
            } else {
                elements.retain(&mut keep);
            }
            let gone = length - elements.len();
            if gone > 0 {
                rewrite(owner, key, &entry, &elements)?;
            }
            Ok(gone)
        }
        Opened::Large(large) => {
            let end = if count < 0 { End::Right } else { End::Left };
            Ok(owner.remove_equal(key, &large, value, most, end)?)
        }
    }
}

pub(super) fn trim(owner: &mut Owner, key: &[u8], first: i64, last: i64) -> Result<(), Fail> {
    match owner.open(key, Kind::List)? {
        Opened::Missing => Ok(()),
        Opened::Compact(entry) => {
            let mut elements = elements_of(owner, &entry);
            let ranks = ranks(first, last, elements.len());
            if ranks.len() < elements.len() || owner.notifies() {
                elements.truncate(ranks.end);
                elements.drain(..ranks.start);
                rewrite(owner, key, &entry, &elements)?;
            }
            Ok(())
        }
        Opened::Large(large) => {
            let ranks = ranks(first, last, owner.length(&large));
            if ranks.len() == owner.length(&large) && owner.notifies() {
                return touch(owner, key);
            }
            Ok(owner.keep_elements(key, &large, ranks)?)
        }
    }
}

/// The element at an end; None without a list.
pub(super) fn peek(owner: &mut Owner, key: &[u8], end: End) -> Result<Option<Vec<u8>>, Fail> {
    let mut room = owner.reply_room();
    let element = match owner.open(key, Kind::List)? {
        Opened::Missing => None,
        Opened::Compact(entry) => {
            let list = owner.small(&entry);
            let (outermost, _) = divide(list.count, end, 1);
            list.some(outermost).strings().next().map(|element| room.copy_popped(element))
        }
        Opened::Large(large) => {
            let (outermost, _) = divide(owner.length(&large), end, 1);
            owner.list_range(&large, outermost).next().map(|element| room.copy_popped(element))
        }
    };
    Ok(element.transpose()?)
}

/// Take the element, which is at one end of a list, and put it to the other end, or the same one.
pub(super) fn rotate(owner: &mut Owner, key: &[u8], element: &[u8], from: End, to: End) -> Result<(), Fail> {
    match owner.open(key, Kind::List)? {
        Opened::Missing => Ok(()),
        Opened::Compact(entry) => {
            let mut elements = elements_of(owner, &entry);
            match (from, to) {
                (End::Left, End::Right) => elements.rotate_left(1),
                (End::Right, End::Left) => elements.rotate_right(1),
                _ => {}
            }
            rewrite(owner, key, &entry, &elements)
        }
        Opened::Large(large) => owner.grouped(|owner| {
            owner.push_elements(key, large, &[element], to)?;
            pop(owner, key, from, 1)?;
            Ok(())
        }),
    }
}
