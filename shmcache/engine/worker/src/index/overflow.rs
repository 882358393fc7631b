//! Adding, moving and removing overflow buckets (`layout/chain.rs`). Each change fills memory that nothing links to, then stores one word.

use super::{chain_from, Index, Place};
use crate::heap::{Full, Heap};
use shm::failpoint::{pass, FailPoint};
use shm::hints::Hints;
use shm::layout::*;
use shm::memory::OwnerMap;

impl Index {
    /// An empty place for a new key of this hash; makes an overflow bucket if there is none.
    pub fn empty_place(&self, map: &mut OwnerMap, heap: &mut Heap, hints: &mut Hints, hash: u64) -> Result<Place, Full> {
        let bucket = self.state.bucket_of(hash);
        for span in self.chain(map, bucket) {
            if let Some(at) = span.places().find(|&at| map.load(at) == IndexWord::EMPTY.0) {
                return Ok(Place { bucket, at });
            }
        }
        let at = self.extend(map, heap, hints, bucket)?.first_at + WORD;
        Ok(Place { bucket, at })
    }

    /// The overflow buckets of a chain.
    pub fn overflow_buckets<'a>(&self, map: &'a OwnerMap, bucket: u64) -> impl Iterator<Item = Offset> + use<'a> {
        self.chain(map, bucket).filter_map(|span| map.link_of(span))
    }

    /// An overflow bucket of `bytes`, with memory for its marks.
    pub(super) fn allocate_overflow(
        &self,
        map: &mut OwnerMap,
        heap: &mut Heap,
        hints: &mut Hints,
        bytes: u64,
    ) -> Result<Offset, Full> {
        let overflow = heap.allocate_bucket(map, bytes)?;
        if hints.commit_marks(self.mark_at(overflow.at()), bytes / WORD).is_err() {
            heap.free_bucket(map, overflow);
            return Err(Full::System);
        }
        Ok(overflow.of_bucket_size(bytes))
    }

    /// Replace a chain's last word by a link to a new overflow bucket that begins with that word.
    pub(super) fn extend(&self, map: &mut OwnerMap, heap: &mut Heap, hints: &mut Hints, bucket: u64) -> Result<Span, Full> {
        let overflow = self.empty_overflow(map, heap, hints)?;
        Ok(self.extend_with(map, hints, bucket, overflow))
    }

    /// An overflow bucket without words that no chain links to.
    pub fn empty_overflow(&self, map: &mut OwnerMap, heap: &mut Heap, hints: &mut Hints) -> Result<Offset, Full> {
        let overflow = self.allocate_overflow(map, heap, hints, map.overflow_bytes())?;
        Span::of_overflow(overflow)
            .places()
            .for_each(|at| map.store(at, IndexWord::EMPTY.0));
        Ok(overflow)
    }

    /// As `empty_place`, for a full chain and an overflow bucket from `empty_overflow`.
    pub fn place_in(&self, map: &mut OwnerMap, hints: &Hints, hash: u64, overflow: Offset) -> Place {
        let bucket = self.state.bucket_of(hash);
        Place {
            bucket,
            at: self.extend_with(map, hints, bucket, overflow).first_at + WORD,
        }
    }

    fn extend_with(&self, map: &mut OwnerMap, hints: &Hints, bucket: u64, overflow: Offset) -> Span {
        let last_at = self.chain(map, bucket).last().expect("the bucket itself").last_at;
        let span = Span::of_overflow(overflow);
        self.copy_word(map, hints, last_at, span.first_at);
        self.link_overflow(map, Place { bucket, at: last_at }, overflow);
        span
    }

    /// Copy the overflow bucket at the position `from` elsewhere; the caller frees it. False if there is no memory, or nothing says whose it is.
    pub fn move_overflow(&self, map: &mut OwnerMap, heap: &mut Heap, hints: &mut Hints, from: Offset) -> bool {
        let Some(bytes) = heap.place_bytes(from) else { return false };
        let from = from.of_bucket_size(bytes);
        let Some(link) = self.link_to(map, from) else { return false };
        let Ok(to) = self.allocate_overflow(map, heap, hints, bytes) else {
            return false;
        };
        for (from_at, to_at) in Span::of_overflow(from).places().zip(Span::of_overflow(to).places()) {
            self.copy_word(map, hints, from_at, to_at);
        }
        self.link_overflow(map, link, to);
        true
    }

    /// The place of the link to an overflow bucket. Any entry in that bucket or behind it tells the chain.
    fn link_to(&self, map: &OwnerMap, overflow: Offset) -> Option<Place> {
        let places = chain_from(map, Span::of_overflow(overflow)).flat_map(Span::places);
        let entry = places.map(|at| IndexWord(map.load(at))).find(|word| word.is_entry())?;
        let bucket = self.state.bucket_of(self.hash_of(map, entry.offset()));
        let span = self.chain(map, bucket).find(|&span| map.link_of(span) == Some(overflow))?;
        Some(Place {
            bucket,
            at: span.last_at,
        })
    }

    /// While the last overflow bucket of a chain holds at most one word, put that in place of the link.
    pub fn trim(&self, map: &mut OwnerMap, heap: &mut Heap, hints: &Hints, bucket: u64) {
        loop {
            let links = self
                .chain(map, bucket)
                .filter_map(|span| Some((span.last_at, map.link_of(span)?)));
            let Some((link_at, overflow)) = links.last() else { return };
            let span = Span::of_overflow(overflow);
            let mut held = span.places().filter(|&at| map.load(at) != IndexWord::EMPTY.0);
            let (word_at, None) = (held.next().unwrap_or(span.first_at), held.next()) else {
                return;
            };
            drop(held);
            self.begin_change(map, bucket);
            self.copy_word(map, hints, word_at, link_at);
            pass(FailPoint::ChainTrimmed);
            self.end_change(map, bucket);
            heap.free_bucket(map, overflow);
        }
    }

    /// With its mark.
    fn copy_word(&self, map: &mut OwnerMap, hints: &Hints, from_at: u64, to_at: u64) {
        hints.set_mark(self.mark_at(to_at), hints.mark(self.mark_at(from_at)));
        map.store(to_at, map.load(from_at));
    }

    fn link_overflow(&self, map: &mut OwnerMap, place: Place, overflow: Offset) {
        pass(FailPoint::OverflowFilled);
        self.begin_change(map, place.bucket);
        map.store(place.at, IndexWord::link(overflow).0);
        pass(FailPoint::OverflowLinked);
        self.end_change(map, place.bucket);
    }
}
