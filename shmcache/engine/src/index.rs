//! The owner's side of the hash index: linear hashing (Litwin 1980), so that it grows a bucket at a time and never pauses.
//!
//! The crash rule of every change: it is a sequence of single-word stores, and after each of them every key is
//! still found (perhaps twice: the repair removes the second). The bucket stays odd meanwhile, so no reader sees the middle.

mod merge;
mod split;

use crate::bucket;
use crate::failpoint::{pass, FailPoint};
use crate::heap::{Full, Heap};
use crate::hints::{mark_at, Hints};
use crate::layout::*;
use crate::memory::OwnerMap;
use crate::samples::Tripwire;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub use split::Moved;

/// Entries per bucket at which the index grows. Chosen by measurement of memory per key against
/// the length of chains: docs/internals/memory.md.
pub const LOAD_NUMERATOR: u64 = 6;
pub const LOAD_DENOMINATOR: u64 = 1;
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

/// Keys whose memory is fetched at a time: about what a core keeps track of.
pub const EXPECTED: usize = 16;

/// Buckets that a chain may have. A real one has a few; one that goes round in a circle must not hold the owner for ever.
pub const MAX_CHAIN: u32 = 4096;

/// Count a step along a chain. A region whose chains have no end is damaged beyond what a repair mends: the owner stops, loudly.
#[inline(always)]
pub fn bounded(steps: &mut u32) {
    *steps += 1;
    assert!(*steps <= MAX_CHAIN, "the chain of a bucket has no end: the region is damaged");
}

pub struct Index {
    base: u64,
    seed: u64,
    pub state: IndexState,
    max_buckets: u64,
    committed_buckets: u64,
    pub tripwire: Tripwire,
}

impl Index {
    pub fn new(map: &OwnerMap, max_buckets: u64) -> Index {
        Index {
            base: map.load(header::INDEX_BASE),
            seed: map.load(header::HASH_SEED),
            state: IndexState(map.load(header::INDEX_STATE)),
            max_buckets,
            committed_buckets: 0,
            tripwire: Tripwire::default(),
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

    /// A former owner took memory for the buckets that exist, and for their marks.
    pub fn assume_committed(&mut self, hints: &mut Hints) {
        self.committed_buckets = self.state.buckets();
        hints.assume_committed(self.mark_at(self.base), self.committed_buckets * WORD);
    }

    /// Memory for the first `buckets` buckets and their marks.
    pub fn commit_buckets(&mut self, map: &OwnerMap, hints: &mut Hints, buckets: u64) -> Result<(), Full> {
        if buckets <= self.committed_buckets {
            return Ok(());
        }
        if buckets > self.max_buckets {
            return Err(Full::Limit);
        }
        let step = 4096; // buckets: 256 KiB at a time
        let wanted = buckets.next_multiple_of(step).min(self.max_buckets);
        let from = self.bucket_at(self.committed_buckets);
        hints
            .commit_marks(self.mark_at(from), (wanted - self.committed_buckets) * WORD)
            .map_err(|_| Full::System)?;
        map.commit(from, (wanted - self.committed_buckets) * BUCKET_BYTES)
            .map_err(|_| Full::System)?;
        self.committed_buckets = wanted;
        pass(FailPoint::IndexGrown);
        Ok(())
    }

    #[inline]
    pub fn prefetch(&self, map: &OwnerMap, hash: u64) {
        map.prefetch(self.bucket_at(self.state.bucket_of(hash)));
    }

    /// Have what keys of these hashes will touch on its way to the cache, all at a time: a bucket each, then the entry that it names, and the rest
    /// of its chain.
    #[inline]
    pub fn expect(&self, map: &OwnerMap, hashes: &[u64]) {
        for &hash in hashes {
            self.prefetch(map, hash);
        }
        let mut chained = SmallVec::<[(u64, u64); EXPECTED]>::new();
        for &hash in hashes {
            let next = Self::expect_in(map, self.bucket_at(self.state.bucket_of(hash)), hash);
            chained.extend(next.map(|at| (at, hash)));
        }
        for (at, hash) in chained {
            Self::expect_in(map, at, hash);
        }
    }

    /// The places of one bucket whose words have this hash's tag, as bits, and the next bucket of the chain. It has no branch that depends on
    /// a word's position, which the processor could not predict.
    #[inline(always)]
    fn scan(map: &OwnerMap, at: u64, hash: u64) -> (u32, Option<u64>) {
        let words = map.slice(at + WORD, WORD * PLACES as u64);
        let word = |number: usize| IndexWord(u64::from_le_bytes(*words[8 * number..].first_chunk().expect("a word")));
        let tagged = (0..PLACES).fold(0, |bits, number| bits | u32::from(word(number).tag() == tag_of(hash)) << number);
        // Only the last word can be a link.
        let last = word(PLACES - 1);
        (tagged, last.is_link().then(|| last.offset().0))
    }

    /// The entries among the places that `scan` has found. Empty words and links have the tag 0.
    #[inline(always)]
    fn tagged(map: &OwnerMap, at: u64, mut bits: u32) -> impl Iterator<Item = (u64, IndexWord)> + '_ {
        let places = std::iter::from_fn(move || {
            let word_at = (bits != 0).then(|| at + WORD * (bits.trailing_zeros() as u64 + 1))?;
            bits &= bits - 1;
            Some((word_at, IndexWord(map.load(word_at))))
        });
        places.filter(|(_, word)| !word.is_empty() && !word.is_link())
    }

    /// Prefetch what one bucket of a chain has for this hash. Returns the next bucket.
    #[inline]
    fn expect_in(map: &OwnerMap, at: u64, hash: u64) -> Option<u64> {
        let (bits, next) = Self::scan(map, at, hash);
        for (_, word) in Self::tagged(map, at, bits) {
            // Entries are not aligned to cache lines.
            map.prefetch(word.offset().at());
            map.prefetch(word.offset().at() + 7 * WORD);
        }
        next.inspect(|&next| map.prefetch(next))
    }

    /// The entry of a key.
    #[inline]
    pub fn find(&self, map: &OwnerMap, hash: u64, key: &[u8]) -> Option<Found> {
        self.tripwire.pass(hash);
        let bucket = self.state.bucket_of(hash);
        let mut at = self.bucket_at(bucket);
        let mut steps = 0;
        loop {
            bounded(&mut steps);
            let (bits, next) = Self::scan(map, at, hash);
            for (word_at, word) in Self::tagged(map, at, bits) {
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
            at = next?;
        }
    }

    /// Call `visit` for each index word of a bucket's chain, links left out.
    #[inline]
    pub fn for_each(&self, map: &OwnerMap, bucket: u64, mut visit: impl FnMut(Place, IndexWord)) {
        let mut at = self.bucket_at(bucket);
        let mut steps = 0;
        loop {
            bounded(&mut steps);
            let mut next = None;
            for number in 0..PLACES {
                let word_at = at + WORD * (number as u64 + 1);
                let word = IndexWord(map.load(word_at));
                if word.is_link() {
                    next = Some(word.offset());
                } else if !word.is_empty() {
                    visit(Place { bucket, at: word_at }, word);
                }
            }
            match next {
                Some(offset) => at = offset.0,
                None => return,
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

    /// An empty place for a new key of this hash; makes an overflow bucket if there is none.
    pub fn empty_place(&self, map: &mut OwnerMap, heap: &mut Heap, hints: &mut Hints, hash: u64) -> Result<Place, Full> {
        let bucket = self.state.bucket_of(hash);
        let mut at = self.bucket_at(bucket);
        let mut steps = 0;
        loop {
            bounded(&mut steps);
            let mut next = None;
            for number in 0..PLACES {
                let word_at = at + WORD * (number as u64 + 1);
                let word = IndexWord(map.load(word_at));
                if word.is_empty() {
                    return Ok(Place { bucket, at: word_at });
                }
                if word.is_link() {
                    next = Some(word.offset());
                }
            }
            match next {
                Some(offset) => at = offset.0,
                None => {
                    let last_at = at + WORD * PLACES as u64;
                    let overflow = self.chain(map, heap, hints, bucket, last_at)?;
                    hints.set_mark(self.mark_at(overflow.0 + WORD), hints.mark(self.mark_at(last_at)));
                    return Ok(Place {
                        bucket,
                        at: overflow.0 + 2 * WORD,
                    });
                }
            }
        }
    }

    /// An overflow bucket, with memory for its marks.
    fn allocate_overflow(&self, map: &mut OwnerMap, heap: &mut Heap, hints: &mut Hints) -> Result<Offset, Full> {
        let overflow = heap.allocate_bucket(map)?;
        if hints.commit_marks(self.mark_at(overflow.0), WORD).is_err() {
            heap.free_bucket(map, overflow);
            return Err(Full::System);
        }
        Ok(overflow)
    }

    /// Replace the word at `last_at` by a link to a new overflow bucket that holds it.
    fn chain(&self, map: &mut OwnerMap, heap: &mut Heap, hints: &mut Hints, bucket: u64, last_at: u64) -> Result<Offset, Full> {
        let overflow = self.allocate_overflow(map, heap, hints)?;
        let displaced = map.load(last_at);
        for number in 0..=PLACES as u64 {
            map.store(overflow.0 + number * WORD, if number == 1 { displaced } else { 0 });
        }
        pass(FailPoint::OverflowFilled);
        self.begin_change(map, bucket);
        map.store(last_at, IndexWord::link(overflow).0);
        pass(FailPoint::OverflowLinked);
        self.end_change(map, bucket);
        Ok(overflow)
    }

    /// Put the overflow bucket at `from` elsewhere; the caller frees it. False if there is no memory, or nothing says whose it is.
    pub fn move_overflow(&self, map: &mut OwnerMap, heap: &mut Heap, hints: &mut Hints, from: Offset) -> bool {
        // Any entry in it, or behind it, is of the bucket that it belongs to.
        let (mut at, mut steps) = (from.0, 0);
        let entry = loop {
            bounded(&mut steps);
            let words = (1..=PLACES as u64).map(|number| IndexWord(map.load(at + number * WORD)));
            if let Some(word) = words.clone().find(|word| !word.is_empty() && !word.is_link()) {
                break word.offset();
            }
            match words.last().filter(|word| word.is_link()) {
                Some(link) => at = link.offset().0,
                None => return false,
            }
        };
        let bucket = self.state.bucket_of(self.hash_of(map, entry));
        let (mut at, mut steps) = (self.bucket_at(bucket), 0);
        let link_at = loop {
            bounded(&mut steps);
            let last_at = at + WORD * PLACES as u64;
            let last = IndexWord(map.load(last_at));
            match last.is_link() {
                true if last.offset() == from => break last_at,
                true => at = last.offset().0,
                false => return false,
            }
        };
        let Ok(to) = self.allocate_overflow(map, heap, hints) else {
            return false;
        };
        for word_at in (0..=PLACES as u64).map(|number| number * WORD) {
            map.store(to.0 + word_at, map.load(from.0 + word_at));
            hints.set_mark(self.mark_at(to.0 + word_at), hints.mark(self.mark_at(from.0 + word_at)));
        }
        pass(FailPoint::OverflowFilled);
        self.begin_change(map, bucket);
        map.store(link_at, IndexWord::link(to).0);
        pass(FailPoint::OverflowLinked);
        self.end_change(map, bucket);
        true
    }

    /// While the last overflow bucket of a chain holds at most one word, put that in place of the link.
    pub fn trim(&self, map: &mut OwnerMap, heap: &mut Heap, hints: &Hints, bucket: u64) {
        loop {
            let mut link_at = 0;
            let mut at = self.bucket_at(bucket);
            let mut steps = 0;
            loop {
                bounded(&mut steps);
                let last_at = at + WORD * PLACES as u64;
                let last = IndexWord(map.load(last_at));
                if !last.is_link() {
                    break;
                }
                link_at = last_at;
                at = last.offset().0;
            }
            if link_at == 0 {
                return;
            }
            let mut held = SmallVec::<[(u64, u64); PLACES]>::new();
            for word_at in (1..=PLACES as u64).map(|number| at + number * WORD) {
                if map.load(word_at) != 0 {
                    held.push((map.load(word_at), word_at));
                }
            }
            if held.len() > 1 {
                return;
            }
            if let Some(&(_, word_at)) = held.first() {
                hints.set_mark(self.mark_at(link_at), hints.mark(self.mark_at(word_at)));
            }
            self.begin_change(map, bucket);
            map.store(link_at, held.first().map_or(0, |&(word, _)| word));
            pass(FailPoint::ChainTrimmed);
            self.end_change(map, bucket);
            heap.free_bucket(map, Offset(at));
        }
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
        let mut seen = SmallVec::<[u64; 16]>::new();
        let mut keep = SmallVec::<[(u64, u8); 16]>::new();
        let mut dropped = false;
        let mut words = SmallVec::<[(Place, IndexWord); 16]>::new();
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
