//! A reader's only way past the header of the data region, which may have holes (`grace/`).
//!
//! A [`Lookup`] keeps the owner from punching what has been reachable since it began. That is not enough: freed memory
//! is reused at once, so an offset or a length from the heap may be garbage that points into an old hole. A [`Reading`]
//! validates the bucket before it returns either.

use super::{Glimpse, Ticket};
use crate::bucket;
use crate::grace::registration::Guard;
use crate::layout::chain::MAX_CHAIN;
use crate::layout::*;
use crate::memory::ReaderMap;
use crate::parts::LONG_KEY_BYTES;
use crate::sync::Ordering;
use std::ops::Deref;
use std::sync::atomic::AtomicU64;

pub(super) struct Region {
    map: ReaderMap,
    index_base: u64,
    heap_base: u64,
}

impl Region {
    pub fn new(map: ReaderMap) -> Region {
        Region {
            index_base: map.load(header::INDEX_BASE),
            heap_base: map.load(header::HEAP_BASE),
            map,
        }
    }

    pub fn share(&self) -> ReaderMap {
        self.map.clone()
    }

    /// A word of the header.
    #[inline(always)]
    pub fn word(&self, field: u64) -> &AtomicU64 {
        assert!(field < header::BYTES);
        self.map.word(field)
    }

    #[inline(always)]
    pub fn load(&self, field: u64) -> u64 {
        self.word(field).load(Ordering::Relaxed)
    }

    /// A prefetch never faults, so it needs no guard.
    #[inline(always)]
    pub fn prefetch(&self, at: u64) {
        self.map.prefetch(at);
    }

    #[inline(always)]
    pub fn bucket_at(&self, bucket: u64) -> u64 {
        self.index_base + bucket * BUCKET_BYTES
    }

    #[inline(always)]
    pub fn mark_at(&self, word_at: u64) -> u64 {
        crate::hints::mark_at(self.index_base, word_at)
    }

    #[inline(always)]
    pub fn guarded<'a>(&'a self, guard: Guard<'a>) -> Lookup<'a> {
        Lookup {
            region: self,
            _guard: guard,
        }
    }
}

/// The index state must be loaded after this was made.
pub struct Lookup<'a> {
    region: &'a Region,
    _guard: Guard<'a>,
}

impl Deref for Lookup<'_> {
    type Target = ReaderMap;

    #[inline(always)]
    fn deref(&self) -> &ReaderMap {
        &self.region.map
    }
}

impl Lookup<'_> {
    /// None while the bucket is being changed.
    #[inline(always)]
    pub fn begin_reading(&self, state: IndexState, bucket: u64) -> Option<Reading<'_>> {
        let at = self.region.bucket_at(bucket);
        Some(Reading {
            region: self.region,
            at,
            version: bucket::begin_read(self.word(at))?,
            flush_epoch: state.flush_epoch(),
        })
    }

    /// Continue the reading that has given this ticket, during the same lookup.
    #[inline(always)]
    pub(super) fn resume_reading(&self, ticket: Ticket) -> Reading<'_> {
        Reading {
            region: self.region,
            at: self.region.bucket_at(ticket.bucket),
            version: ticket.version,
            flush_epoch: ticket.flush_epoch,
        }
    }
}

/// One attempt to read a bucket. Its errors mean that what it sees cannot be, or is out of date.
#[derive(Clone, Copy)]
pub struct Reading<'a> {
    region: &'a Region,
    at: u64,
    pub version: u64,
    flush_epoch: u16,
}

impl Reading<'_> {
    /// Whether the bucket's version is still the same.
    #[inline(always)]
    pub fn is_unchanged(self) -> bool {
        bucket::validate(self.region.map.word(self.at), self.version)
    }

    /// No memory that was read so far has been freed. A flush frees it without changing every version.
    #[inline(always)]
    pub(super) fn confirm(self) -> Result<(), ()> {
        let is_valid = self.is_unchanged() && IndexState(self.region.load(header::INDEX_STATE)).flush_epoch() == self.flush_epoch;
        is_valid.then_some(()).ok_or(())
    }

    #[inline(always)]
    fn inside(self, offset: Offset, bytes: u64) -> Result<(), ()> {
        let end = self.region.load(header::HEAP_COMMITTED).min(self.region.map.bytes());
        (offset.at() >= self.region.heap_base && offset.at() + bytes <= end)
            .then_some(())
            .ok_or(())
    }

    /// Check an offset from the index word at `word_at`. Only overflow buckets can hold garbage.
    #[inline(always)]
    fn follow(self, word_at: u64, offset: Offset, bytes: u64) -> Result<(), ()> {
        if word_at >= self.region.heap_base {
            self.confirm()?;
        }
        self.inside(offset, bytes)
    }

    /// The entry of the index word at `word_at`. All its bytes may be read.
    #[inline(always)]
    pub fn glimpse(self, word_at: u64, offset: Offset) -> Result<Glimpse, ()> {
        self.follow(word_at, offset, offset.header_bytes())?;
        let meta = self.region.map.meta(offset);
        self.inside(offset, meta.entry_bytes())?;
        self.confirm()?;
        Ok(Glimpse { offset, meta })
    }

    /// Call `visit` with each wanted entry of the chain and the place of its word, until it returns true. Returns that entry.
    #[inline(always)]
    pub fn search(
        self,
        wants: impl Fn(IndexWord) -> bool,
        mut visit: impl FnMut(Glimpse, u64) -> bool,
    ) -> Result<Option<(Glimpse, u64)>, ()> {
        let map = &self.region.map;
        let mut span = Span::of_bucket(self.at);
        for _ in 0..MAX_CHAIN {
            for (word_at, word) in map.entries_in(span, &wants) {
                let glimpse = self.glimpse(word_at, word.offset())?;
                if visit(glimpse, word_at) {
                    return Ok(Some((glimpse, word_at)));
                }
            }
            let Some(offset) = map.link_of(span) else {
                return Ok(None);
            };
            self.follow(span.last_at, offset, offset.bucket_bytes())?;
            span = Span::of_overflow(offset);
        }
        Err(())
    }

    /// A bucket of the chain that may be read. The first has `depth` 0.
    #[inline(always)]
    pub fn span(self, depth: usize) -> Option<Span> {
        (0..depth).try_fold(Span::of_bucket(self.at), |span, _| {
            let link = self.region.map.link_of(span)?;
            self.follow(span.last_at, link, link.bucket_bytes()).ok()?;
            Some(Span::of_overflow(link))
        })
    }

    /// Prefetch what one bucket of the chain points to: the start of each entry, and the next bucket.
    #[inline(always)]
    pub fn prefetch(self, depth: usize) {
        const ENTRY_LINES: u64 = 3;
        let map = &self.region.map;
        let Some(span) = self.span(depth) else { return };
        for word_at in (span.first_at..=span.last_at).step_by(WORD as usize) {
            let at = IndexWord(map.load(word_at)).offset().at();
            (0..ENTRY_LINES).for_each(|line| map.prefetch(at + line * BUCKET_BYTES));
        }
    }

    /// As `search`, to the chain's end. No visited key is longer than `LONG_KEY_BYTES`.
    #[inline(always)]
    pub fn visit_all(self, wants: impl Fn(IndexWord) -> bool, mut visit: impl FnMut(Glimpse, u64)) -> Result<(), ()> {
        let damaged = self.search(wants, |glimpse, word_at| {
            let is_damaged = glimpse.meta.key_bytes() > LONG_KEY_BYTES as u64;
            if !is_damaged {
                visit(glimpse, word_at);
            }
            is_damaged
        })?;
        damaged.map_or(Ok(()), |_| Err(()))
    }
}
