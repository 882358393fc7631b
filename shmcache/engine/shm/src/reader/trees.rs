//! Lock-free reads of a large collection's trees (`tree/`).

use super::lookup::{Lookup, Reading};
use super::{Glimpse, ShardReader, Unread};
use crate::layout::{Meta, Offset};
use crate::memory::ReaderMap;
use crate::parts::CollectionId;
use crate::tree::{head_key, Head, Pages, Torn};

/// After this many conflicts with writes, the caller has to ask the worker.
const ATTEMPTS: usize = 3;

/// The pages below one version of a head.
pub struct ValidatedPages<'a> {
    lookup: &'a Lookup<'a>,
    reading: Reading<'a>,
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
        let key = head_key(collection);
        let (hash, lookup) = (self.hash(&key), self.enter_command());
        let copy = |map: &ReaderMap, Glimpse { offset, meta }| {
            let is_head = meta.value_bytes() == Head::BYTES as u64 && !offset.is_short();
            is_head.then(|| Head::of(map.words(offset.at() + meta.value_at())))
        };
        for _ in 0..ATTEMPTS {
            let (Some((head, _)), ticket) = self.find::<_, false>(&lookup, hash, &key, copy)? else {
                return Ok(None);
            };
            let pages = ValidatedPages {
                lookup: &lookup,
                reading: lookup.resume_reading(ticket),
            };
            if let Some(Ok(result)) = head.map(|head| read(&pages, &head)) {
                return Ok(Some(result));
            }
        }
        Err(Unread::Busy)
    }
}
