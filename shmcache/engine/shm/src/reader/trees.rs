//! Lock-free reads of a large collection's trees (`tree/`).

use super::lookup::{Lookup, Reading};
use super::{Glimpse, ShardReader, Ticket, Unread};
use crate::layout::{Meta, Offset};
use crate::memory::ReaderMap;
use crate::parts::CollectionId;
use crate::tree::{head_key, Head, Pages, Torn};
use std::cell::Cell;

/// After this many conflicts with writes, the caller has to ask the worker.
const ATTEMPTS: usize = 3;

/// A head, unless it is corrupt, and the place of its index word.
type FoundHead = (Option<Head>, u64);

/// The pages below one version of a head.
pub struct ValidatedPages<'a> {
    pub(super) lookup: &'a Lookup<'a>,
    pub(super) reading: Reading<'a>,
    largest_copy_bytes: Cell<usize>,
}

impl<'a> ValidatedPages<'a> {
    #[inline]
    pub(super) fn new(lookup: &'a Lookup<'a>, reading: Reading<'a>) -> ValidatedPages<'a> {
        let largest_copy_bytes = Cell::new(0);
        ValidatedPages {
            lookup,
            reading,
            largest_copy_bytes,
        }
    }

    /// The caller's buffers have grown to this size.
    #[inline]
    pub fn largest_copy_bytes(&self) -> usize {
        self.largest_copy_bytes.get()
    }
}

impl Pages for ValidatedPages<'_> {
    #[inline(always)]
    fn open(&self, at: u64) -> Result<Meta, Torn> {
        // The position comes from the heap, as that of an overflow bucket's word does, so it is validated before its use.
        let found = self.reading.glimpse(u64::MAX, Offset(at));
        found.map(|found| found.meta).map_err(|()| Torn)
    }

    #[inline(always)]
    fn words<const COUNT: usize>(&self, at: u64) -> [u64; COUNT] {
        self.lookup.words(at)
    }

    #[inline(always)]
    fn bytes<'a>(&'a self, at: u64, bytes: usize, buffer: &'a mut Vec<u8>) -> Result<&'a [u8], Torn> {
        self.largest_copy_bytes.set(self.largest_copy_bytes.get().max(bytes));
        buffer.clear();
        self.lookup.append(at, bytes, buffer);
        self.reading.confirm().map(|()| &buffer[..]).map_err(|()| Torn)
    }

    #[inline(always)]
    fn prefetch(&self, at: u64) {
        self.lookup.prefetch(at);
    }
}

impl ShardReader {
    /// Call `read` with one version of a collection's trees, and again if a write interferes. None if there is no head.
    #[inline]
    pub fn read_trees<T>(
        &self,
        collection: CollectionId,
        mut read: impl FnMut(&ValidatedPages, &Head) -> Result<T, Torn>,
    ) -> Result<Option<T>, Unread> {
        for _ in 0..ATTEMPTS {
            if let Ok(result) = self.read_trees_once(collection, &mut read)? {
                return Ok(result);
            }
        }
        Err(Unread::Busy)
    }

    /// One attempt of `read_trees`.
    #[inline]
    pub fn read_trees_once<T>(
        &self,
        collection: CollectionId,
        read: impl FnOnce(&ValidatedPages, &Head) -> Result<T, Torn>,
    ) -> Result<Result<Option<T>, Torn>, Unread> {
        // Not `enter_command`, which must not overlap: `read` may create Python objects, and a finalizer may then read too.
        let lookup = self.enter();
        let (Some((head, _)), ticket) = self.find_head(&lookup, collection)? else {
            return Ok(Ok(None));
        };
        let pages = ValidatedPages::new(&lookup, lookup.resume_reading(ticket));
        Ok(head.ok_or(Torn).and_then(|head| read(&pages, &head)).map(Some))
    }

    /// It is not inlined, because every command would get a copy of the whole lookup.
    #[inline(never)]
    fn find_head(&self, lookup: &Lookup, collection: CollectionId) -> Result<(Option<FoundHead>, Ticket), Unread> {
        let key = head_key(collection);
        self.find::<_, false>(lookup, self.hash(&key), &key, |map: &ReaderMap, Glimpse { offset, meta }| {
            let is_head = meta.is_head() && meta.value_bytes() == Head::BYTES as u64;
            is_head.then(|| Head::of(map.words(offset.at() + meta.value_at())))?
        })
    }
}
