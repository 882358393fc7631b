//! How the index shrinks: the last bucket's entries go back into the bucket that it was split from.
//!
//! Readers notice as with a split: the key no longer belongs to the bucket that they looked into. After a kill before the new state is published, the words
//! that were copied belong to another bucket, and the repair drops them.

use super::{Index, Reservation, LOAD_DENOMINATOR, LOAD_NUMERATOR};
use crate::heap::{Full, Heap};
use shm::bucket;
use shm::failpoint::{pass, FailPoint};
use shm::hints::Hints;
use shm::layout::*;
use shm::memory::OwnerMap;
use smallvec::SmallVec;

/// Entries per bucket below which the index shrinks: less than half of those at which it grows, so that it does not swing.
const LEAST_LOAD: u64 = 3;

impl Index {
    /// True if a merge is due at this number of entries.
    #[inline]
    pub fn wants_merge(&self, entries: u64) -> bool {
        let buckets = self.state.buckets();
        let is_sparse = match self.reservation {
            Reservation::None => entries < buckets * LEAST_LOAD,
            Reservation::Held { .. } => false,
            Reservation::Released => entries * LOAD_DENOMINATOR <= (buckets - 1) * LOAD_NUMERATOR,
        };
        is_sparse && buckets > 1 << super::FIRST_LEVEL
    }

    /// Merge the last bucket into the one that it was split from; returns both. An error leaves everything as it was.
    pub fn merge(&mut self, map: &mut OwnerMap, heap: &mut Heap, hints: &mut Hints) -> Result<(u64, u64), Full> {
        let state = self.state.previous();
        let (last, into) = (state.buckets(), state.split());
        let mut words = SmallVec::<(u64, u8), 16>::new();
        self.for_each(map, last, |place, word| {
            words.push((word.0, hints.mark(self.mark_at(place.at))))
        });
        // Memory first: nothing may fail once the change has begun.
        while self.free_places(map, into).len() < words.len() {
            if let Err(full) = self.extend(map, heap, hints, into) {
                self.trim(map, heap, hints, into);
                return Err(full);
            }
        }
        self.begin_change(map, into);
        for (&place_at, &(word, mark)) in self.free_places(map, into).iter().zip(&words) {
            hints.set_mark(self.mark_at(place_at), mark);
            map.store(place_at, word);
            pass(FailPoint::MergeMoved);
        }
        self.state = state;
        map.publish(header::INDEX_STATE, state.0);
        pass(FailPoint::MergePublished);
        self.end_change(map, into);
        // Whoever is still reading in there looks again. It stays closed until a split uses it.
        bucket::begin_change(map.word(self.bucket_at(last)));
        for overflow in self.overflow_buckets(map, last).collect::<SmallVec<Offset, 4>>() {
            heap.free_bucket(map, overflow);
        }
        Ok((last, into))
    }

    /// Empty places of a bucket's chain.
    fn free_places(&self, map: &OwnerMap, bucket: u64) -> SmallVec<u64, 16> {
        let places = self.chain(map, bucket).flat_map(Span::places);
        places.filter(|&at| map.load(at) == IndexWord::EMPTY.0).collect()
    }
}
