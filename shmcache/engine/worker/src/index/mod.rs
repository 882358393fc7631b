//! The owner's side of the hash index: linear hashing (Litwin 1980), so that it grows a bucket at a time and never pauses.
//!
//! The crash rule of every change: it is a sequence of single-word stores, and after each of them every key is
//! still found (perhaps twice: the repair removes the second). The bucket stays odd meanwhile, so no reader sees the middle.

mod merge;
mod overflow;
mod pages;
mod reservation;
mod split;

use shm::bucket;
use shm::failpoint::{pass, FailPoint};
use shm::hints::{mark_at, Hints};
use shm::layout::chain::MAX_CHAIN;
use shm::layout::*;
use shm::memory::OwnerMap;
use shm::samples::Tripwire;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub use reservation::Reservation;
pub use split::Moved;

/// The index grows at 6.8 entries per bucket. Fuller buckets save little memory, and make longer chains.
const LOAD_NUMERATOR: u64 = 34;
const LOAD_DENOMINATOR: u64 = 5;
/// An entry's share of a bucket and its marks, at least.
pub const BUCKET_SHARE_BYTES: u64 = (BUCKET_BYTES + WORD) * LOAD_DENOMINATOR / LOAD_NUMERATOR;
pub const FIRST_LEVEL: u32 = 8;

/// Where an index word stands.
#[derive(Clone, Copy, Debug)]
pub struct Place {
    pub bucket: u64,
    /// Byte position of the word in the region.
    pub at: u64,
}

/// An entry that the index points at.
#[derive(Clone, Copy, Debug)]
pub struct Found {
    pub place: Place,
    pub word: IndexWord,
    pub offset: Offset,
    pub meta: Meta,
}

impl Found {
    /// A single leaf of a tree, for the rules that it shares with the index's entries. It has no place or word.
    pub fn unlinked(offset: Offset, meta: Meta) -> Found {
        let (place, word) = (Place { bucket: 0, at: 0 }, IndexWord::EMPTY);
        Found { place, word, offset, meta }
    }
}

/// Keys whose memory is fetched at a time: about what a core keeps track of.
pub const PREFETCHED: usize = 16;
/// Overflow buckets of a chain that are prefetched. Longer chains are rare.
pub const PREFETCHED_LINKS: usize = 3;

/// Count a step along a chain. A region whose chains have no end is damaged beyond what a repair mends: the owner stops, loudly.
#[inline(always)]
fn bounded(steps: &mut u32) {
    *steps += 1;
    assert!(*steps <= MAX_CHAIN, "the chain of a bucket has no end: the region is damaged");
}

/// A bucket of a chain and those behind it.
#[inline(always)]
fn chain_from(map: &OwnerMap, first: Span) -> impl Iterator<Item = Span> + '_ {
    let mut steps = 0;
    std::iter::successors(Some(first), move |&span| {
        bounded(&mut steps);
        map.link_of(span).map(Span::of_overflow)
    })
}

pub struct Index {
    base: u64,
    seed: u64,
    pub state: IndexState,
    pages: pages::Pages,
    pub tripwire: Tripwire,
    pub reservation: Reservation,
}

impl Index {
    pub fn new(map: &OwnerMap, max_buckets: u64) -> Index {
        Index {
            base: map.load(header::INDEX_BASE),
            seed: map.load(header::HASH_SEED),
            state: IndexState(map.load(header::INDEX_STATE)),
            pages: pages::Pages::new(max_buckets),
            tripwire: Tripwire::default(),
            reservation: Reservation::None,
        }
    }

    #[inline]
    pub fn hash(&self, key: &[u8]) -> u64 {
        xxh3_64_with_seed(key, self.seed)
    }

    #[inline]
    pub fn bucket_at(&self, bucket: u64) -> u64 {
        self.base + bucket * BUCKET_BYTES
    }

    /// Where the mark of the word at this place lies.
    #[inline]
    pub fn mark_at(&self, word_at: u64) -> u64 {
        mark_at(self.base, word_at)
    }

    /// Where the marks of the bucket lie that a key of this hash is in.
    #[inline]
    pub fn marks_of(&self, hash: u64) -> u64 {
        self.mark_at(self.bucket_at(self.state.bucket_of(hash)))
    }

    /// Bytes that the buckets take (chained ones are in the heap).
    pub fn used_bytes(&self) -> u64 {
        self.state.buckets() * BUCKET_BYTES
    }

    #[inline]
    pub fn prefetch(&self, map: &OwnerMap, hash: u64) {
        map.prefetch(self.bucket_at(self.state.bucket_of(hash)));
    }

    /// Have what keys of these hashes will touch on its way to the cache, all at a time: a bucket each, then the entry that it names, and the rest
    /// of its chain.
    #[inline]
    pub fn prefetch_hashes(&self, map: &OwnerMap, hashes: &[u64]) {
        for &hash in hashes {
            self.prefetch(map, hash);
        }
        let mut chained = SmallVec::<(Span, u64), PREFETCHED>::new();
        for &hash in hashes {
            let next = Self::prefetch_in(map, self.span_of(self.state.bucket_of(hash)), hash);
            chained.extend(next.map(|span| (span, hash)));
        }
        for _ in 0..PREFETCHED_LINKS {
            chained.retain_mut(|(span, hash)| Self::prefetch_in(map, *span, *hash).map(|next| *span = next).is_some());
        }
    }

    /// Prefetch what a prefetched bucket leads to: the key's entry, and the overflow bucket with its marks.
    #[inline]
    pub fn prefetch_behind(&self, map: &OwnerMap, hints: &Hints, hash: u64) {
        if let Some(next) = Self::prefetch_in(map, self.span_of(self.state.bucket_of(hash)), hash) {
            hints.prefetch(self.mark_at(next.first_at));
        }
    }

    #[inline(always)]
    pub fn span_of(&self, bucket: u64) -> Span {
        Span::of_bucket(self.bucket_at(bucket))
    }

    /// A bucket and its overflow buckets.
    #[inline(always)]
    pub fn chain<'a>(&self, map: &'a OwnerMap, bucket: u64) -> impl Iterator<Item = Span> + use<'a> {
        chain_from(map, self.span_of(bucket))
    }

    /// Prefetch what one bucket of a chain has for this hash. Returns the next bucket.
    #[inline(always)]
    fn prefetch_in(map: &OwnerMap, span: Span, hash: u64) -> Option<Span> {
        for (_, word) in map.entries_in(span, |word| word.tag() == tag_of(hash)) {
            word.offset().first_lines().for_each(|at| map.prefetch(at));
        }
        map.link_of(span).map(Span::of_overflow).inspect(|next| map.prefetch(next.first_at))
    }

    /// The entry of a key.
    #[inline]
    pub fn find(&self, map: &OwnerMap, hash: u64, key: &[u8]) -> Option<Found> {
        self.tripwire.pass(hash);
        let bucket = self.state.bucket_of(hash);
        let (mut span, mut steps) = (self.span_of(bucket), 0);
        loop {
            bounded(&mut steps);
            for (word_at, word) in map.entries_in(span, |word| word.tag() == tag_of(hash)) {
                let offset = word.offset();
                let meta = map.meta(offset);
                if meta.key_bytes() == key.len() as u64 && map.equals(offset.at() + meta.key_at(), key) {
                    return Some(Found {
                        place: Place { bucket, at: word_at },
                        word,
                        offset,
                        meta,
                    });
                }
            }
            span = Span::of_overflow(map.link_of(span)?);
        }
    }

    /// Call `visit` for each index word of a bucket's chain, links left out.
    #[inline]
    pub fn for_each(&self, map: &OwnerMap, bucket: u64, mut visit: impl FnMut(Place, IndexWord)) {
        for span in self.chain(map, bucket) {
            for at in span.places() {
                let word = IndexWord(map.load(at));
                if word.is_entry() {
                    visit(Place { bucket, at }, word);
                }
            }
        }
    }

    #[inline]
    pub fn begin_change(&self, map: &mut OwnerMap, bucket: u64) {
        map.store(header::CHANGING_BUCKET, bucket + 1);
        bucket::begin_change(map.word(self.bucket_at(bucket)));
        pass(FailPoint::BucketOdd);
    }

    #[inline]
    pub fn end_change(&self, map: &mut OwnerMap, bucket: u64) {
        bucket::end_change(map.word(self.bucket_at(bucket)));
        pass(FailPoint::BucketEven);
    }

    /// Point a place at another entry, or at none.
    #[inline]
    pub fn swing(&self, map: &mut OwnerMap, place: Place, word: IndexWord) {
        self.begin_change(map, place.bucket);
        map.store(place.at, word.0);
        pass(FailPoint::WordSwung);
        self.end_change(map, place.bucket);
    }

    /// True if a split is due at this number of entries.
    #[inline]
    pub fn wants_split(&self, entries: u64) -> bool {
        entries * LOAD_DENOMINATOR > self.state.buckets() * LOAD_NUMERATOR
    }

    /// Hash of the key of the entry at `offset`.
    pub fn hash_of(&self, map: &OwnerMap, offset: Offset) -> u64 {
        let meta = map.meta(offset);
        self.hash(map.slice(offset.at() + meta.key_at(), meta.key_bytes()))
    }

    /// Make readers in the middle of a lookup begin again.
    pub fn restart_lookups(&mut self, map: &mut OwnerMap) {
        self.state = IndexState::new(self.state.flush_epoch().wrapping_add(1), self.state.level(), self.state.split());
        map.publish(header::INDEX_STATE, self.state.0);
    }

    /// Drop all entries at once. Readers in the middle of a lookup see the flush epoch change.
    pub fn flush(&mut self, map: &mut OwnerMap) {
        self.state = IndexState::new(self.state.flush_epoch().wrapping_add(1), FIRST_LEVEL, 0);
        map.publish(header::INDEX_STATE, self.state.0);
        pass(FailPoint::FlushEpoch);
        self.reservation = Reservation::None;
        for bucket in 0..self.state.buckets() {
            self.begin_change(map, bucket);
            for number in 1..=PLACES as u64 {
                map.store(self.bucket_at(bucket) + number * WORD, 0);
            }
            pass(FailPoint::FlushBuckets);
            self.end_change(map, bucket);
        }
    }

    /// After an unclean stop: make the bucket that was being changed whole. True if there was anything to mend: then readers keep waiting for it until
    /// `end_change`.
    pub fn repair(&self, map: &mut OwnerMap, hints: &Hints, bucket: u64) -> bool {
        if bucket >= self.state.buckets() {
            return false;
        }
        // A split that died between its last stores left words behind that belong to the new half, or twice.
        let mut seen = SmallVec::<u64, 16>::new();
        let mut keep = SmallVec::<(u64, u8), 16>::new();
        let mut dropped = false;
        let mut words = SmallVec::<(Place, IndexWord), 16>::new();
        self.for_each(map, bucket, |place, word| words.push((place, word)));
        for (place, word) in words {
            if seen.contains(&word.0) || self.state.bucket_of(self.hash_of(map, word.offset())) != bucket {
                dropped = true;
                continue;
            }
            seen.push(word.0);
            keep.push((word.0, hints.mark(self.mark_at(place.at))));
        }
        let was_odd = map.load(self.bucket_at(bucket)) & 1 == 1;
        if was_odd || dropped {
            self.begin_change(map, bucket);
        }
        if dropped {
            self.close_ranks(map, hints, bucket, &keep);
        }
        was_odd || dropped
    }
}
