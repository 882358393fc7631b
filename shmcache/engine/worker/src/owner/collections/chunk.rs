//! A chunk: the elements that one part of a large list has.
//!
//! One element is the part's value as it is (`Kind::ListPart`), several are a compact value (`Kind::ListChunk`). Whatever changes in a chunk, its part is
//! written and logged anew; so a chunk is small, and an element that is not has a part to itself.

use shm::compact::{string_bytes, Builder, Compact};
use shm::layout::Kind;
use std::borrow::Cow;
use std::ops::Range;

/// What several elements may take in one part. Twice as much would save a byte an element at most, and a single push would copy and log more.
pub const CHUNK_BYTES: usize = 256;

#[derive(Clone, Copy)]
pub enum Chunk<'a> {
    One(&'a [u8]),
    Several(Compact<'a>),
}

impl<'a> Chunk<'a> {
    /// What a part of this kind has.
    #[inline]
    pub fn of(kind_code: u8, value: &'a [u8]) -> Chunk<'a> {
        match Compact::parse(value) {
            Some(several) if kind_code == Kind::ListChunk as u8 => Chunk::Several(several),
            _ => Chunk::One(value),
        }
    }

    #[inline]
    pub fn count(&self) -> usize {
        match self {
            Chunk::One(_) => 1,
            Chunk::Several(several) => several.count,
        }
    }

    pub fn elements(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let (one, several) = match *self {
            Chunk::One(one) => (Some(one), None),
            Chunk::Several(several) => (None, Some(several)),
        };
        one.into_iter()
            .chain(several.into_iter().flat_map(|several| several.strings()))
    }

    /// The elements of these numbers.
    pub fn some(&self, numbers: Range<usize>) -> Chunk<'a> {
        match self {
            Chunk::One(_) if numbers.is_empty() => Chunk::Several(Compact::default()),
            Chunk::One(_) => *self,
            Chunk::Several(several) => Chunk::Several(several.some(numbers)),
        }
    }

    /// What the elements take among others.
    #[inline]
    pub fn bytes(&self) -> usize {
        match self {
            Chunk::One(one) => string_bytes(one),
            Chunk::Several(several) => several.bytes(),
        }
    }
}

/// Whether one part may have all these elements: it may always have one.
pub fn fit(pieces: &[Chunk], most_bytes: usize) -> bool {
    pieces.iter().map(Chunk::bytes).sum::<usize>() <= most_bytes || pieces.iter().map(Chunk::count).sum::<usize>() == 1
}

/// Kind and value of the part that has these elements.
pub fn join<'a>(pieces: &[Chunk<'a>]) -> (Kind, Cow<'a, [u8]>) {
    if pieces.iter().map(Chunk::count).sum::<usize>() == 1 {
        let one = pieces.iter().flat_map(Chunk::elements).next().unwrap_or_default();
        return (Kind::ListPart, Cow::Borrowed(one));
    }
    let mut builder = Builder::with_room(pieces.iter().map(Chunk::bytes).sum());
    for piece in pieces {
        match piece {
            Chunk::One(one) => builder.string(one),
            Chunk::Several(several) => builder.strings(several),
        }
    }
    (Kind::ListChunk, Cow::Owned(builder.finish()))
}

/// How many of these elements, from the first on, fit into a part that has so many bytes of others.
pub fn fitting(mut bytes: usize, elements: &[&[u8]], most_bytes: usize) -> usize {
    let fits = |element: &&&[u8]| {
        bytes += string_bytes(element);
        bytes <= most_bytes
    };
    elements.iter().take_while(fits).count()
}

/// Elements as parts have them, each as full as it may be.
pub fn chunks<'a, 'b>(mut elements: &'a [&'b [u8]], most_bytes: usize) -> impl Iterator<Item = &'a [&'b [u8]]> {
    std::iter::from_fn(move || {
        let count = fitting(0, elements, most_bytes).max(1).min(elements.len());
        let (chunk, rest) = elements.split_at(count);
        elements = rest;
        (count > 0).then_some(chunk)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_are_put_together_as_they_fit() {
        let (small, large) = ([1u8; 99], [2u8; 1000]);
        let elements: Vec<&[u8]> = vec![&small, &small, &small, &large, &small, &large, b"", b""];
        let lengths: Vec<usize> = chunks(&elements, 200).map(<[_]>::len).collect();
        assert_eq!(lengths, [2, 1, 1, 1, 1, 2]);
        assert_eq!(chunks(&elements, 0).count(), elements.len());
        assert_eq!(chunks(&[], 200).count(), 0);
    }

    #[test]
    fn pieces_become_one_part() {
        let (_, value) = join(&[Chunk::One(b"a"), Chunk::One(b""), Chunk::One(b"c")]);
        let chunk = Chunk::of(Kind::ListChunk as u8, &value);
        assert!(chunk.elements().eq([&b"a"[..], b"", b"c"]));
        let (kind, one) = join(&[chunk.some(0..0), chunk.some(2..3)]);
        assert_eq!((kind, &one[..]), (Kind::ListPart, &b"c"[..]));
        let one = Chunk::of(kind as u8, &one);
        assert_eq!((one.count(), one.some(1..1).count(), one.bytes()), (1, 0, 2));
        // A value that looks like several is one where the kind says so.
        assert_eq!(Chunk::of(Kind::ListPart as u8, &value).elements().next(), Some(&value[..]));
        assert!(fit(&[chunk, one], 7) && !fit(&[chunk, one], 6) && fit(&[one], 0));
    }
}
