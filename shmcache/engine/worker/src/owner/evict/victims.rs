//! Choosing what to evict: the best of some sampled entries and of a pool of earlier ones, as in Redis (antirez,
//! "Random notes on improving the Redis LRU algorithm", 2016).
//!
//! Keys are spread by their hash, so consecutive buckets are as good a sample as random ones, and cheaper to read.
//! Victims are chosen in groups and prefetched, but each is checked again and evicted only when its memory is needed.

use super::density::IDLE_SCORE;
use crate::index::{Found, Place, PREFETCHED_LINKS};
use crate::owner::Owner;
use shm::layout::policy::Policy;
use shm::layout::*;

/// Candidates that stay for the next group.
const POOL: usize = 16;
const GROUP_MAX: u64 = 16;
/// Small shards have smaller groups: one victim for so many keys.
const KEYS_PER_VICTIM: u64 = 256;
/// Buckets that a sampling looks into. Keys may be sparse among subkeys, or among keys without a TTL.
const PROBES_MAX: u64 = 4096;
/// The sampling prefetches each link of a chain so many buckets earlier than the next link.
const BUCKETS_AHEAD: u64 = 6;
/// After so many of the newest keys in a row, the first of them is evicted. A group's sample has about three.
const NEWEST_PASSED_MAX: u32 = 8;

/// After so many recently used keys in a row, such ones are evicted. If 1 % of the keys are idle, that misses them once in 170 searches.
const RECENT_SEEN_MAX: u64 = 512;

/// The higher the score, the sooner the entry goes. It may be gone or changed by then.
#[derive(Clone, Copy)]
struct Candidate {
    score: u64,
    bucket: u64,
    word: IndexWord,
}

/// What is evicted if nothing else in the pool may go.
#[derive(Clone, Copy, PartialEq)]
enum Fallback {
    Nothing,
    Newest,
    Locks,
}

#[derive(Clone, Copy, PartialEq)]
enum Search {
    /// Up to PROBES_MAX buckets.
    Short,
    /// Further, up to all buckets, until there is a candidate.
    UntilFound,
}

#[derive(Default)]
pub struct Pool {
    /// The best last.
    candidates: Vec<Candidate>,
    /// Victims that may be taken before the next sampling.
    due: u64,
    /// The bucket that was sampled last.
    hand: u64,
}

impl Pool {
    pub fn clear(&mut self) {
        self.candidates.clear();
        self.due = 0;
    }

    /// Keep the best candidates, in order, for `due` victims.
    fn rank(&mut self, due: u64) {
        let excess = self.candidates.len().saturating_sub(due as usize + POOL);
        if excess > 0 {
            self.candidates
                .select_nth_unstable_by_key(excess, |candidate| candidate.score);
            self.candidates.drain(..excess);
        }
        self.candidates.sort_unstable_by_key(|candidate| candidate.score);
        self.due = due;
    }
}

impl Owner {
    /// The entry to evict next, if a short search finds one. It is no held lock.
    pub(super) fn next_victim(&mut self) -> Option<Found> {
        if self.eligible_keys() == 0 {
            return None;
        }
        if self.evictor.pool.due == 0 {
            self.sample(Search::Short, |_, _| true);
        }
        self.take_victim(Fallback::Nothing).or_else(|| {
            // The best candidates must all stay. Read the entries, so that such ones do not crowd out the others.
            self.sample(Search::Short, Owner::is_ordinary_victim);
            self.take_victim(Fallback::Newest)
        })
    }

    /// After `next_victim` has found nothing: a key from anywhere in the index, else a held lock. None if the policy has no key to evict.
    pub(super) fn last_victim(&mut self) -> Option<Found> {
        let locks = self.evictor.locks.len();
        // The short search has seen the roots, unless there are very many.
        let roots = self
            .few_roots()
            .map_or(0, |roots| roots.filter(|root| self.is_candidate(root.word)).count());
        let unseen = self.eligible_keys().saturating_sub(roots as u64);
        if unseen > locks {
            self.sample(Search::UntilFound, Owner::is_ordinary_victim);
            if let Some(victim) = self.take_victim(Fallback::Newest) {
                return Some(victim);
            }
        }
        if unseen == 0 || locks == 0 {
            return None;
        }
        self.sample(Search::UntilFound, |owner, found| {
            !owner.is_needed(found().offset, found().meta)
        });
        let victim = self.take_victim(Fallback::Locks);
        self.evictor.pool.clear();
        victim
    }

    fn is_ordinary_victim(&self, found: &dyn Fn() -> Found) -> bool {
        !self.is_needed(found().offset, found().meta) && !self.is_held_lock(&found())
    }

    /// How many keys the policy chooses from, at most.
    fn eligible_keys(&self) -> u64 {
        match self.walk {
            // The counts are estimates until the walk after an attach ends.
            Some(_) => u64::MAX,
            None if self.evictor.policy.volatile_only() => self.tally.expires,
            None => self.tally.keys,
        }
    }

    /// The roots of all large collections, if looking at them takes no longer than a short search.
    fn few_roots(&self) -> Option<impl Iterator<Item = Found> + '_> {
        Some(
            self.collections
                .all_roots(PROBES_MAX as usize)?
                .filter_map(|root| self.found_at(root)),
        )
    }

    /// Make this victim the next one again.
    pub(super) fn put_back(&mut self, victim: &Found) {
        let score = self.score(victim.place, victim.word).unwrap_or(u64::MAX);
        self.evictor.pool.candidates.push(Candidate {
            score,
            bucket: victim.place.bucket,
            word: victim.word,
        });
        self.evictor.pool.due += 1;
    }

    /// The best candidate that may go. None leaves the pool empty.
    fn take_victim(&mut self, fallback: Fallback) -> Option<Found> {
        let (mut newest, mut passed) = (None, 0);
        self.evictor.pool.due = self.evictor.pool.due.saturating_sub(1);
        while let Some(candidate) = self.evictor.pool.candidates.pop() {
            let Some(found) = self.revisit(&candidate) else { continue };
            if self.walk.is_some() {
                // The walk after an attach may not have reached this entry yet.
                self.note_lock(found.offset);
            }
            if fallback != Fallback::Locks && self.is_held_lock(&found) {
                continue;
            }
            // Density may rank new keys lowest, but the waiters of a load lease must find the value just written.
            if self.evictor.policy != Policy::AllKeysDensity || !self.evictor.density.is_newest(self.map.stamp(found.offset)) {
                return Some(found);
            }
            newest.get_or_insert(found);
            passed += 1;
            if passed == NEWEST_PASSED_MAX {
                return newest;
            }
        }
        newest.filter(|_| fallback != Fallback::Nothing)
    }

    /// As `sample_once`. Under density it goes on while all candidates were used recently, and keeps such ones only if
    /// it finds no others.
    fn sample(&mut self, search: Search, accepts: impl Fn(&Owner, &dyn Fn() -> Found) -> bool) {
        self.sample_once(search, &accepts);
        if self.evictor.policy != Policy::AllKeysDensity {
            return;
        }
        let is_idle = |candidate: &Candidate| candidate.score >= IDLE_SCORE;
        let per_round = (self.tally.keys / KEYS_PER_VICTIM).clamp(1, GROUP_MAX) * self.evictor.samples;
        for _ in 1..RECENT_SEEN_MAX.min(self.tally.keys).div_ceil(per_round) {
            if self.evictor.pool.candidates.last().is_none_or(is_idle) {
                break;
            }
            self.sample_once(search, &accepts);
        }
        let pool = &mut self.evictor.pool;
        if pool.candidates.last().is_some_and(is_idle) {
            pool.candidates.retain(is_idle);
            pool.due = pool.due.min(pool.candidates.len() as u64);
        }
    }

    /// Choose the next group of victims, from `samples` entries for each. `accepts` gets a way to read the entry.
    fn sample_once(&mut self, search: Search, accepts: impl Fn(&Owner, &dyn Fn() -> Found) -> bool) {
        let buckets = self.index.state.buckets();
        let group = (self.tally.keys / KEYS_PER_VICTIM).clamp(1, GROUP_MAX);
        let mut pool = std::mem::take(&mut self.evictor.pool);
        let (pooled, salt) = (pool.candidates.len(), self.evictor.random());
        let seen = |pool: &Pool| (pool.candidates.len() - pooled) as u64;
        let consider = |pool: &mut Pool, place: Place, word: IndexWord| {
            let found = || Found {
                place,
                word,
                offset: word.offset(),
                meta: self.meta_of(word.offset()),
            };
            if self.is_candidate(word) && accepts(self, &found) {
                // Any odd multiplier mixes the word into a random score.
                let score = self.score(place, word).unwrap_or((word.0 ^ salt).wrapping_mul(salt | 1));
                pool.candidates.push(Candidate {
                    score,
                    bucket: place.bucket,
                    word,
                });
            }
        };
        self.prefetch_sizes(pool.hand + 1..buckets.min(pool.hand + 1 + group * self.evictor.samples / PLACES as u64));
        for probes in 0..buckets {
            if seen(&pool) >= group * self.evictor.samples || probes >= PROBES_MAX && (search == Search::Short || seen(&pool) > 0)
            {
                break;
            }
            let bucket = if pool.hand + 1 < buckets { pool.hand + 1 } else { 0 };
            pool.hand = bucket;
            self.prefetch_chains(bucket, buckets - 1);
            self.index
                .for_each(&self.map, bucket, |place, word| consider(&mut pool, place, word));
        }
        if seen(&pool) < self.evictor.samples && buckets > PROBES_MAX {
            // A few large collections can fill a shard.
            self.few_roots()
                .into_iter()
                .flatten()
                .for_each(|root| consider(&mut pool, root.place, root.word));
        }
        pool.rank((seen(&pool) / self.evictor.samples).clamp(1, group));
        for candidate in pool.candidates.iter().rev().take(pool.due as usize) {
            // Entries are not aligned to cache lines.
            self.map.prefetch(candidate.word.offset().at());
            self.map.prefetch(candidate.word.offset().at() + 5 * WORD);
            self.heap.prefetch_place(candidate.word.offset());
        }
        self.evictor.pool = pool;
    }

    /// Density needs the slab of each long entry for its size. A loop that does nothing else overlaps those cache misses.
    fn prefetch_sizes(&self, buckets: std::ops::Range<u64>) {
        let mut long = smallvec::SmallVec::<Offset, 128>::new();
        for bucket in buckets.filter(|_| self.evictor.policy == Policy::AllKeysDensity) {
            let words = self.map.entries_in(self.index.span_of(bucket), |word| {
                !word.offset().is_short() && !word.is_part()
            });
            long.extend(words.map(|(_, word)| word.offset()));
        }
        std::hint::black_box(
            long.into_iter()
                .filter_map(|offset| self.heap.place_bytes(offset))
                .sum::<u64>(),
        );
    }

    /// For the buckets after this one. A link of a chain is known only when the bucket before it has arrived.
    #[inline]
    fn prefetch_chains(&self, bucket: u64, last: u64) {
        let ahead = |depth: usize| (bucket + BUCKETS_AHEAD * (PREFETCHED_LINKS + 1 - depth) as u64).min(last);
        let first_at = self.index.bucket_at(ahead(0));
        self.map.prefetch(first_at);
        self.hints.prefetch(self.index.mark_at(first_at));
        (0..PREFETCHED_LINKS).for_each(|depth| self.prefetch_link(ahead(depth + 1), depth));
    }

    #[inline]
    pub(in crate::owner) fn prefetch_overflow(&self, bucket: u64) {
        self.prefetch_link(bucket, 0);
    }

    /// Prefetch the overflow bucket that follows so many others, and its marks.
    #[inline]
    fn prefetch_link(&self, bucket: u64, depth: usize) {
        if let Some(overflow) = self
            .index
            .chain(&self.map, bucket)
            .nth(depth)
            .and_then(|span| self.map.link_of(span))
        {
            self.map.prefetch(overflow.at());
            self.hints.prefetch(self.index.mark_at(overflow.at()));
        }
    }

    /// Only shards with subkeys, foreign keys or views have to read the entry for this.
    #[inline]
    fn is_candidate(&self, word: IndexWord) -> bool {
        let offset = word.offset();
        let is_excluded = word.is_tombstone()
            || self.evictor.policy.volatile_only() && !word.has_deadline()
            // A collection is evicted whole, by its root. The count is an estimate during the walk after an attach.
            || (self.tally.parts > 0 || self.walk.is_some()) && (word.is_part() || self.meta_of(offset).is_part())
            || self.may_have_foreign() && self.is_foreign(offset)
            || self.heap.has_had_viewers() && self.heap.is_viewed(offset, self.meta_of(offset).entry_bytes());
        !is_excluded
    }

    /// None if the policy chooses at random.
    #[inline]
    fn score(&self, place: Place, word: IndexWord) -> Option<u64> {
        let mark = || self.hints.mark(self.index.mark_at(place.at));
        Some(match self.evictor.policy {
            Policy::AllKeysDensity => self.density_score(word, mark()),
            Policy::AllKeysLru | Policy::VolatileLru => (self.evictor.clock as u8).wrapping_sub(mark()).into(),
            Policy::AllKeysLfu | Policy::VolatileLfu => (u8::MAX - mark()).into(),
            Policy::VolatileTtl => u64::MAX - self.map.stored_deadline(word.offset()),
            Policy::AllKeysRandom | Policy::VolatileRandom | Policy::NoEviction => return None,
        })
    }

    /// The candidate's entry, if it is still there, not used since, and no open group is about to change it.
    fn revisit(&self, candidate: &Candidate) -> Option<Found> {
        if candidate.bucket >= self.index.state.buckets() {
            return None;
        }
        let found = self.found_word(candidate.bucket, candidate.word)?;
        // The scores of large entries drift with the mean size: half a percent of a float is no use of the entry.
        let slack = if self.evictor.policy == Policy::AllKeysDensity {
            1 << 16
        } else {
            0
        };
        let is_used = self
            .score(found.place, found.word)
            .is_some_and(|score| score.saturating_add(slack) < candidate.score);
        (!is_used && !self.is_needed(found.offset, found.meta)).then_some(found)
    }
}
