//! Both trees of one collection, and the elements in them by name.

use super::leaf::number_at;
use super::{digest_name, formats_of, member_name, tree_of, Buffers, Element, Format, Head, Key, Pages, Slot, Torn, View};
use crate::layout::Kind;
use crate::parts::{long_digest, LONG_START_AT, MAX_NAME_BYTES};
use std::ops::ControlFlow;

pub struct Trees<'a, P> {
    pub pages: &'a P,
    pub head: Head,
    pub buffers: &'a mut Buffers,
}

impl<P: Pages> Trees<'_, P> {
    #[inline(always)]
    pub fn view(&mut self, tree: usize) -> View<'_, P> {
        View {
            pages: self.pages,
            format: formats_of(self.head.kind)[tree],
            top: self.head.tops[tree],
            buffers: self.buffers,
        }
    }

    /// The elements of a hash, set, sorted set or list, including expired fields, or the entries of a stream.
    #[inline]
    pub fn count(&self) -> usize {
        self.head.tops[0].count() as usize
    }

    /// Call `take` with the element of this name, even if that has expired.
    #[inline]
    pub fn get<T>(&mut self, name: &[u8], take: impl FnOnce(Element) -> T) -> Result<Option<T>, Torn> {
        if self.head.kind == Kind::Zset {
            let member = member_name(name);
            let key = Format::ScoresByMember.key(&member, &[]);
            return self.view(1).get(key, |found| take(Element { name, ..found }));
        }
        let mut view = self.view(tree_of(self.head.kind, name));
        view.get(view.format.key(name, &[]), take)
    }

    /// The key of this name in `tree_of` it. None if it is a missing member of a sorted set, which has no place.
    #[inline]
    pub fn key<'n>(&mut self, name: &'n [u8]) -> Result<Option<Key<'n>>, Torn> {
        match self.head.kind {
            Kind::Zset => self.get(name, |found| Format::Scores.key(name, found.value)),
            kind => Ok(Some(formats_of(kind)[tree_of(kind, name)].key(name, &[]))),
        }
    }

    /// The single leaf of this name, if its element is one.
    pub fn single_of(&mut self, name: &[u8]) -> Result<Option<Slot>, Torn> {
        let Some(key) = self.key(name)? else { return Ok(None) };
        self.view(tree_of(self.head.kind, name)).single_of(key)
    }

    /// The complete name of the element that has this long subkey (`parts.rs`).
    #[cold]
    pub fn long_name(&mut self, subkey: &[u8]) -> Result<Option<Vec<u8>>, Torn> {
        let (digest, start) = (long_digest(subkey), &subkey[LONG_START_AT..]);
        let sort = match self.head.kind {
            Kind::Zset => {
                let member = digest_name(digest, start);
                let key = Format::ScoresByMember.key(&member, &[]);
                self.view(1).get(key, |found| Format::Scores.key(&[], found.value).sort)?
            }
            _ => Some(number_at(digest, 0)),
        };
        let Some(sort) = sort else { return Ok(None) };
        let (mut view, mut name) = (self.view(0), None);
        let (rank, _) = view.rank(Key { sort, name: start })?;
        view.visit(rank, false, |element, _| {
            let is_candidate = element.name.starts_with(start);
            if is_candidate && element.name.len() > MAX_NAME_BYTES && blake3::hash(element.name).as_bytes() == digest {
                name = Some(element.name.to_vec());
            }
            match is_candidate && name.is_none() {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        })?;
        Ok(name)
    }
}
