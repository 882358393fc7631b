//! How the index grows: one bucket's entries are divided between it and a new one.

use super::{Index, Place};
use crate::heap::{Full, Heap};
use shm::bucket;
use shm::failpoint::{pass, FailPoint};
use shm::hints::Hints;
use shm::layout::*;
use shm::memory::OwnerMap;
use smallvec::SmallVec;

/// Entries that a split put into the new bucket.
#[derive(Clone, Copy, Default)]
pub struct Moved {
    pub keys: u64,
    pub expires: u64,
    pub tombstones: u64,
    pub parts: u64,
}

impl Index {
    /// Have all entries of this bucket on their way to the cache, and the next bucket itself: whoever goes on in order asks for that one's entries
    /// next.
    pub fn prefetch_bucket(&self, map: &OwnerMap, bucket: u64) {
        for number in 1..=PLACES as u64 {
            let word = IndexWord(map.load(self.bucket_at(bucket) + number * WORD));
            if !word.is_empty() {
                map.prefetch(word.offset().at());
                // A short key may lie on the next line.
                map.prefetch(word.offset().at() + BUCKET_BYTES / 2);
            }
        }
        map.prefetch(self.bucket_at(bucket + 1));
    }

    /// Split one bucket in two; which entries went to the new one. An error leaves everything as it was (chains get longer instead).
    pub fn split(&mut self, map: &mut OwnerMap, heap: &mut Heap, hints: &mut Hints) -> Result<Moved, Full> {
        let old = self.state.split();
        let new = self.state.buckets();
        self.commit_buckets(map, hints, new + 1)?;
        self.prefetch_bucket(map, old + 1);
        let next = self.state.next();
        let mut stay = SmallVec::<(u64, u8), 16>::new();
        let mut go = SmallVec::<(u64, u8), 16>::new();
        let mut words = SmallVec::<(Place, IndexWord), 16>::new();
        self.for_each(map, old, |place, word| words.push((place, word)));
        for (place, word) in words {
            let mark = hints.mark(self.mark_at(place.at));
            let goes = next.bucket_of(self.hash_of(map, word.offset())) == new;
            if goes { &mut go } else { &mut stay }.push((word.0, mark));
        }
        // Memory first: nothing may fail once the change has begun.
        let mut overflow = SmallVec::<Offset, 4>::new();
        let mut room = PLACES;
        while room < go.len() {
            match self.allocate_overflow(map, heap, hints, map.overflow_bytes()) {
                Ok(offset) => {
                    overflow.push(offset);
                    // Its link takes a place.
                    room += Span::of_overflow(offset).place_count() as usize - 1;
                }
                Err(full) => {
                    for offset in overflow {
                        heap.free_bucket(map, offset);
                    }
                    return Err(full);
                }
            }
        }
        self.renew_version(map, new);
        self.begin_change(map, old);
        // Nobody looks into the new bucket before the state says so, except a reader that was interrupted before
        // a flush: the odd version and the flush epoch stop that one.
        bucket::begin_change(map.word(self.bucket_at(new)));
        self.fill(map, hints, new, &go, &overflow);
        bucket::end_change(map.word(self.bucket_at(new)));
        pass(FailPoint::SplitFilled);
        self.state = next;
        map.publish(header::INDEX_STATE, next.0);
        pass(FailPoint::SplitPublished);
        self.close_ranks(map, hints, old, &stay);
        self.end_change(map, old);
        self.trim(map, heap, hints, old);
        let tombstones = go.iter().filter(|&&(word, _)| IndexWord(word).is_tombstone()).count() as u64;
        let is_part = |word: u64| map.meta(IndexWord(word).offset()).is_part();
        let parts = go.iter().filter(|&&(word, _)| is_part(word)).count() as u64;
        let expires = |word: u64| IndexWord(word).has_deadline() && !IndexWord(word).is_tombstone() && !is_part(word);
        Ok(Moved {
            keys: go.len() as u64 - tombstones - parts,
            expires: go.iter().filter(|&&(word, _)| expires(word)).count() as u64,
            tombstones,
            parts,
        })
    }

    /// Write `words` into an unreachable bucket and its overflow buckets.
    fn fill(&self, map: &mut OwnerMap, hints: &Hints, bucket: u64, words: &[(u64, u8)], overflow: &[Offset]) {
        let (mut span, mut links, mut rest) = (self.span_of(bucket), overflow.iter(), words.iter());
        loop {
            let link = links.next();
            for at in span.places() {
                match link {
                    Some(&offset) if at == span.last_at => map.store(at, IndexWord::link(offset).0),
                    _ => self.put(map, hints, at, rest.next()),
                }
            }
            let Some(&offset) = link else { break };
            span = Span::of_overflow(offset);
        }
        debug_assert!(rest.next().is_none());
    }

    /// Store a word and its mark, or empty the place.
    #[inline]
    fn put(&self, map: &mut OwnerMap, hints: &Hints, at: u64, marked: Option<&(u64, u8)>) {
        if let Some(&(_, mark)) = marked {
            hints.set_mark(self.mark_at(at), mark);
        }
        map.store(at, marked.map_or(IndexWord::EMPTY.0, |&(word, _)| word));
    }

    /// Leave only `stay` in a chain, moved to its front. Each word is written at or before the place it came from, in order,
    /// so that none is ever missing.
    pub(super) fn close_ranks(&self, map: &mut OwnerMap, hints: &Hints, bucket: u64, stay: &[(u64, u8)]) {
        let spans: SmallVec<Span, 4> = self.chain(map, bucket).collect();
        let mut rest = stay.iter();
        for at in spans.into_iter().flat_map(Span::places) {
            if !IndexWord(map.load(at)).is_link() {
                self.put(map, hints, at, rest.next());
                pass(FailPoint::SplitMoved);
            }
        }
    }
}
