//! Large lists: reading and changing elements by their ranks. Each part has a chunk of them (`chunk.rs`), at a position of its own (`positions.rs`).

use super::chunk::{chunks, fit, fitting, join, Chunk, CHUNK_BYTES};
use super::large::{Element, Large};
use super::positions::{name_of, position_of};
use super::tree::items::Item;
use crate::owner::Owner;
use protocol::Refused;
use shm::layout::Kind;
use smallvec::SmallVec;
use std::borrow::Cow;
use std::ops::Range;

/// More parts than this that would change go by writing the rest of the list anew, if that is less.
const MANY: usize = 1000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    Left,
    Right,
}

type Elements<'a> = SmallVec<&'a [u8], 64>;

/// The position of a part, and what it is to have: kind and value, or nothing any more.
type Change = (u64, Option<(Kind, Vec<u8>)>);

fn chunk_of(item: Item<'_>) -> Chunk<'_> {
    Chunk::of(item.kind_in(Kind::List) as u8, item.value)
}

impl Owner {
    /// Elements of these ranks.
    pub fn list_range(&self, large: &Large, ranks: Range<usize>) -> impl Iterator<Item = &[u8]> + use<'_> {
        let chunks = self.items(large).ranked(ranks.start);
        let elements = chunks.flat_map(move |(first, item)| chunk_of(item).elements().skip(ranks.start.saturating_sub(first)));
        elements.take(ranks.len())
    }

    /// All elements, from the last to the first.
    pub fn list_backward(&self, large: &Large) -> impl Iterator<Item = &[u8]> + use<'_> {
        let chunks = self.items(large).before(self.length(large)).map(chunk_of);
        chunks.flat_map(|chunk| chunk.elements().collect::<Elements>().into_iter().rev())
    }

    /// What the elements of a part may take together. Among several writers each has a part to itself: the last write of a part wins, and what another
    /// writer did to its neighbours must not be lost with it.
    fn chunk_bytes(&self) -> usize {
        if self.has_one_writer() {
            CHUNK_BYTES
        } else {
            0
        }
    }

    pub(super) fn put_chunk(&mut self, large: &Large, position: u64, kind: Kind, value: &[u8]) -> Result<(), Refused> {
        let (name, is_chunk) = (&name_of(position), kind == Kind::ListChunk);
        self.put_item(large, Item { name, value, deadline: 0, is_chunk }).map(drop)
    }

    /// A new list's parts.
    pub(super) fn put_elements(&mut self, large: &Large, elements: &[Element]) -> Result<(), Refused> {
        let elements: Vec<&[u8]> = elements.iter().map(|element| &element.value[..]).collect();
        for chunk in chunks(&elements, self.chunk_bytes()) {
            let position = self.position_at(large, End::Right).expect("a new list has room");
            let (kind, value) = join_in_order(chunk, End::Right);
            self.put_chunk(large, position, kind, &value)?;
        }
        Ok(())
    }

    /// Put elements to an end, one after the other; the new length.
    pub fn push_elements(&mut self, key: &[u8], large: Large, elements: &[&[u8]], end: End) -> Result<usize, Refused> {
        let most_bytes = self.chunk_bytes();
        self.expect_room(elements.iter().map(|element| self.bytes_within(Kind::List, 0, element.len())).sum())?;
        let large = self.make_room(key, large, end, elements.len())?;
        let order = self.items(&large);
        let (mut rest, mut outermost) = (elements, None);
        if let Some(item) = if end == End::Left { order.first() } else { order.last() } {
            let chunk = chunk_of(item);
            let count = fitting(chunk.bytes(), elements, most_bytes);
            if count > 0 {
                let mut pieces: SmallVec<Chunk, 8> = elements[..count].iter().map(|element| Chunk::One(element)).collect();
                pieces.insert(0, chunk);
                if end == End::Left {
                    pieces.reverse();
                }
                let (kind, value) = join(&pieces);
                outermost = Some((position_of(item), kind, value.into_owned()));
                rest = &elements[count..];
            }
        }
        let new: SmallVec<&[&[u8]], 2> = chunks(rest, most_bytes).collect();
        self.several(key, new.len() + outermost.is_some() as usize, |owner| {
            if let Some((position, kind, value)) = &outermost {
                owner.put_chunk(&large, *position, *kind, value)?;
            }
            for chunk in &new {
                let position = owner.position_at(&large, end).expect("there is room");
                let (kind, value) = join_in_order(chunk, end);
                owner.put_chunk(&large, position, kind, &value)?;
            }
            owner.put_root(key, &large)?;
            Ok(owner.length(&large))
        })
    }

    /// Remove all elements but those of these ranks.
    pub fn keep_elements(&mut self, key: &[u8], large: &Large, ranks: Range<usize>) -> Result<(), Refused> {
        let length = self.length(large);
        if ranks.is_empty() {
            // The elements die in slices.
            self.remove(key);
            return Ok(());
        }
        if ranks.len() == length {
            return Ok(());
        }
        let order = self.items(large);
        let left = order.ranked(0).take_while(|&(first, _)| first < ranks.start);
        let right = order.ranked(ranks.end).skip_while(|&(first, _)| first < ranks.start);
        let changes: Vec<Change> = left
            .chain(right)
            .map(|(first, item)| {
                let number = |rank: usize| rank.saturating_sub(first).min(item.count() as usize);
                let kept = number(ranks.start)..number(ranks.end);
                (
                    position_of(item),
                    (!kept.is_empty()).then(|| owned(join(&[chunk_of(item).some(kept)]))),
                )
            })
            .collect();
        if changes.len() > MANY && ranks.len() < length - ranks.len() {
            let rest: Vec<Element> = self.list_range(large, ranks).map(Element::of_list).collect();
            return self.store(key, Kind::List, &rest, large.deadline);
        }
        self.several(key, changes.len(), |owner| owner.change_chunks(key, large, &changes))
    }

    fn change_chunks(&mut self, key: &[u8], large: &Large, changes: &[Change]) -> Result<(), Refused> {
        for (position, chunk) in changes {
            match chunk {
                Some((kind, value)) => self.put_chunk(large, *position, *kind, value)?,
                None => _ = self.remove_part(large, &name_of(*position))?,
            }
        }
        self.put_root(key, large)
    }

    /// These pieces instead of what a part has, if they fit.
    fn joined(&self, item: Item, pieces: &[Chunk]) -> Option<Change> {
        fit(pieces, self.chunk_bytes()).then(|| (position_of(item), Some(owned(join(pieces)))))
    }

    /// Give the element of this rank another value.
    pub fn replace_element(&mut self, key: &[u8], large: &Large, rank: usize, value: &[u8]) -> Result<(), Refused> {
        let joined = |owner: &Owner| {
            let order = owner.items(large);
            let (item, within) = order.seek(rank)?;
            let chunk = chunk_of(item);
            let pieces = [
                chunk.some(0..within),
                Chunk::One(value),
                chunk.some(within + 1..chunk.count()),
            ];
            owner.joined(item, &pieces)
        };
        self.within(|owner| {
            let mut change = joined(owner);
            if change.is_none() {
                owner.split_chunk(large, rank + 1)?;
                owner.split_chunk(large, rank)?;
                change = joined(owner);
            }
            owner.change_chunks(key, large, &[change.expect("a part may have any one element")])
        })
    }

    /// Put an element before the one of this rank (their number: behind the last).
    pub fn insert_element(&mut self, key: &[u8], large: &Large, rank: usize, value: &[u8]) -> Result<(), Refused> {
        // In the chunk of the element before it, or of that behind it.
        let joined = |owner: &Owner| {
            let order = owner.items(large);
            let before = rank.checked_sub(1).and_then(|before| order.seek(before));
            [before.map(|(item, within)| (item, within + 1)), order.seek(rank)]
                .into_iter()
                .flatten()
                .find_map(|(item, within)| {
                    let chunk = chunk_of(item);
                    let pieces = [chunk.some(0..within), Chunk::One(value), chunk.some(within..chunk.count())];
                    owner.joined(item, &pieces)
                })
        };
        self.within(|owner| {
            let mut change = joined(owner);
            if change.is_none() {
                owner.split_chunk(large, rank)?;
                change = joined(owner);
            }
            let change = match change {
                Some(change) => change,
                None => (owner.position_before(large, rank)?, Some((Kind::ListPart, value.to_vec()))),
            };
            owner.change_chunks(key, large, &[change])
        })
    }

    /// See to it that the element of this rank is the first of a part. The list stays as it is, so nobody is told.
    fn split_chunk(&mut self, large: &Large, rank: usize) -> Result<(), Refused> {
        let Some((item, within)) = self.items(large).seek(rank).filter(|&(_, within)| within > 0) else {
            return Ok(());
        };
        let position = self.position_before(large, rank - within + item.count() as usize)?;
        // Perhaps it has moved.
        let Some((item, _)) = self.items(large).seek(rank) else {
            return Ok(());
        };
        let (chunk, own_position) = (chunk_of(item), position_of(item));
        let halves = [chunk.some(0..within), chunk.some(within..chunk.count())].map(|half| owned(join(&[half])));
        self.grouped(|owner| {
            let [(kind, value), (other_kind, other)] = &halves;
            owner.put_chunk(large, position, *other_kind, other)?;
            owner.put_chunk(large, own_position, *kind, value)
        })
    }

    /// Remove elements that equal one, so many at most, from this end on; how many there were.
    pub fn remove_equal(&mut self, key: &[u8], large: &Large, value: &[u8], most: usize, end: End) -> Result<usize, Refused> {
        let length = self.length(large);
        let order = self.items(large);
        let mut left = most;
        let mut changes: Vec<Change> = Vec::new();
        let mut visit = |item: Item| {
            let elements: Elements = chunk_of(item).elements().collect();
            let equal = elements.iter().filter(|&&element| element == value).count();
            let goes = equal.min(left);
            if goes > 0 {
                let gone = if end == End::Left { 0..goes } else { equal - goes..equal };
                let mut number = 0;
                let stays = |element: &&&[u8]| {
                    number += (**element == value) as usize;
                    **element != value || !gone.contains(&(number - 1))
                };
                let kept: SmallVec<Chunk, 64> = elements.iter().filter(stays).map(|element| Chunk::One(element)).collect();
                changes.push((position_of(item), (!kept.is_empty()).then(|| owned(join(&kept)))));
                left -= goes;
            }
            left > 0
        };
        match end {
            End::Left => order.all().all(&mut visit),
            End::Right => order.before(length).all(&mut visit),
        };
        let gone = most - left;
        if gone == length {
            self.remove(key);
        } else if gone > 0 {
            self.several(key, changes.len(), |owner| {
                owner.change_chunks(key, large, &changes)?;
                let smaller = changes.iter().filter(|(_, chunk)| chunk.is_some());
                smaller
                    .map(|&(position, _)| position)
                    .try_for_each(|position| owner.join_small(large, position))
            })?;
        }
        Ok(gone)
    }

    /// Make the part at this position one with that before it, if they leave half of it free. The list stays as it is.
    fn join_small(&mut self, large: &Large, position: u64) -> Result<(), Refused> {
        let order = self.items(large);
        let rank = order.rank(&name_of(position));
        let item = order.seek(rank).map(|(item, _)| item).filter(|&item| position_of(item) == position);
        let (Some(item), Some(before)) = (item, order.before(rank).next()) else {
            return Ok(());
        };
        let pieces = [chunk_of(before), chunk_of(item)];
        if !fit(&pieces, self.chunk_bytes() / 2) {
            return Ok(());
        }
        let ((kind, value), before) = (owned(join(&pieces)), position_of(before));
        self.grouped(|owner| {
            owner.put_chunk(large, before, kind, &value)?;
            owner.remove_part(large, &name_of(position)).map(drop)
        })
    }
}

fn owned((kind, value): (Kind, Cow<[u8]>)) -> (Kind, Vec<u8>) {
    (kind, value.into_owned())
}

/// The part that has these elements after they were pushed one by one.
fn join_in_order<'a>(elements: &[&'a [u8]], end: End) -> (Kind, Cow<'a, [u8]>) {
    let mut pieces: SmallVec<Chunk, 64> = elements.iter().map(|element| Chunk::One(element)).collect();
    if end == End::Left {
        pieces.reverse();
    }
    join(&pieces)
}
