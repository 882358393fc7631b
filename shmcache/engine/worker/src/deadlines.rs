//! Which buckets may hold expired entries: a lower bound of the earliest deadline of each bucket.
//!
//! That is four bytes for about six keys instead of a queue with an entry per key. Nothing is updated when a deadline is
//! postponed or its key deleted: a bound that is too early costs one visit. The bounds are private to the owner.
//!
//! They are the leaves of a tree in which no node is later than its children, so a search skips what is not due.

use shm::memory::PrivateVec;
use std::ops::Range;

/// Bounds count ticks since the epoch. 32 bits last for 17 years; later deadlines have the last tick.
const TICK_MS: u64 = 128;
const NEVER: u32 = u32::MAX;
const LAST_TICK: u32 = NEVER - 1;
const LEVELS: usize = 3;
/// A node has 64 children.
const FANOUT_BITS: usize = 6;

pub struct Deadlines {
    epoch_ms: u64,
    /// Level 0 has the bounds of the buckets.
    levels: [PrivateVec<u32>; LEVELS],
    /// The bucket at which the search continues, so that every bucket gets its turn when expiry falls behind.
    hand: usize,
}

impl Deadlines {
    /// With `known` false every bucket is due at once.
    pub fn new(epoch_ms: u64, buckets: u64, known: bool) -> Deadlines {
        let mut deadlines = Deadlines {
            epoch_ms,
            levels: Default::default(),
            hand: 0,
        };
        deadlines.resize(buckets as usize, if known { NEVER } else { 0 });
        deadlines
    }

    fn resize(&mut self, buckets: usize, bound: u32) {
        for (level, nodes) in self.levels.iter_mut().enumerate() {
            nodes.resize(buckets.div_ceil(1 << (level * FANOUT_BITS)), bound);
        }
    }

    /// The owner's private memory for the bounds.
    pub fn bytes(&self) -> u64 {
        self.levels.iter().map(|nodes| size_of_val(&nodes[..]) as u64).sum()
    }

    /// Drop the bounds of buckets that merges have removed.
    pub fn trim(&mut self, buckets: u64) {
        if self.levels[0].len() > buckets as usize {
            self.resize(buckets as usize, NEVER);
            self.hand = self.hand.min(buckets as usize);
        }
    }

    fn tick(&self, unix_ms: u64) -> u32 {
        (unix_ms.saturating_sub(self.epoch_ms) / TICK_MS).min(LAST_TICK.into()) as u32
    }

    /// An entry in `bucket` has this deadline (unix ms).
    #[inline]
    pub fn note(&mut self, bucket: u64, deadline: u64) {
        // Rounded up: when the bucket is due, this deadline has passed.
        self.note_tick(bucket as usize, (self.tick(deadline) + 1).min(LAST_TICK));
    }

    #[inline]
    fn note_tick(&mut self, bucket: usize, tick: u32) {
        if bucket >= self.levels[0].len() {
            self.resize(bucket + 1, NEVER);
        }
        for level in 0..LEVELS {
            let bound = &mut self.levels[level][bucket >> (level * FANOUT_BITS)];
            if *bound <= tick {
                return;
            }
            *bound = tick;
        }
    }

    /// A split or a merge has moved entries from one bucket to another.
    pub fn inherit(&mut self, from: u64, to: u64) {
        let tick = self.levels[0].get(from as usize).copied().unwrap_or(NEVER);
        self.note_tick(to as usize, tick);
    }

    /// The time (unix ms) before which no bucket is due.
    pub fn earliest_ms(&self) -> u64 {
        let tick = self.levels[LEVELS - 1].iter().copied().min().unwrap_or(NEVER);
        self.epoch_ms + u64::from(tick) * TICK_MS
    }

    /// A bucket that may hold an expired entry, or that a merge has removed. Its bound is forgotten: the caller examines
    /// its entries and notes those that remain.
    pub fn take_due(&mut self, now_ms: u64) -> Option<u64> {
        if now_ms < self.epoch_ms || self.tick(now_ms) == LAST_TICK {
            // The clock has stepped out of the range of the ticks.
            *self = Deadlines::new(now_ms, self.levels[0].len() as u64, false);
        }
        let now = self.tick(now_ms);
        loop {
            if let Some(bucket) = self.search(LEVELS - 1, 0..self.levels[LEVELS - 1].len(), now) {
                self.levels[0][bucket] = NEVER;
                self.hand = bucket + 1;
                return Some(bucket as u64);
            }
            if std::mem::take(&mut self.hand) == 0 {
                return None;
            }
        }
    }

    /// The first due bucket under these nodes, from the hand on. Nodes that yield none get their children's minimum.
    fn search(&mut self, level: usize, nodes: Range<usize>, now: u32) -> Option<usize> {
        let mut node = nodes.start.max(self.hand >> (level * FANOUT_BITS));
        loop {
            node += self.levels[level][node..nodes.end].iter().position(|&bound| bound <= now)?;
            if level == 0 {
                return Some(node);
            }
            let children = node << FANOUT_BITS..((node + 1) << FANOUT_BITS).min(self.levels[level - 1].len());
            if let Some(bucket) = self.search(level - 1, children.clone(), now) {
                return Some(bucket);
            }
            self.levels[level][node] = self.levels[level - 1][children].iter().copied().fold(NEVER, u32::min);
            node += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shm::testing::Random;

    const YEAR_MS: u64 = 365 * 24 * 3_600_000;

    fn all_due(deadlines: &mut Deadlines, now_ms: u64) -> Vec<u64> {
        std::iter::from_fn(|| deadlines.take_due(now_ms)).collect()
    }

    #[test]
    fn a_bucket_is_due_once_from_its_earliest_deadline_on() {
        let mut deadlines = Deadlines::new(1_000_000, 64, true);
        deadlines.note(17, 1_005_000);
        deadlines.note(17, 1_020_000);
        deadlines.note(16, 1_009_000);
        assert_eq!(deadlines.take_due(1_004_999), None);
        assert_eq!(all_due(&mut deadlines, 1_005_200), [17]);
        assert!((1_009_000..=1_009_000 + TICK_MS).contains(&deadlines.earliest_ms()));
        assert_eq!(all_due(&mut deadlines, 1_100_000), [16]);
    }

    #[test]
    fn unknown_buckets_are_visited_once() {
        for buckets in [64, 4096, 9001] {
            assert!(all_due(&mut Deadlines::new(0, buckets, false), 1).into_iter().eq(0..buckets));
        }
    }

    #[test]
    fn a_bucket_that_is_always_due_does_not_starve_the_others() {
        let mut deadlines = Deadlines::new(0, 100, false);
        for bucket in 0..100 {
            assert_eq!(deadlines.take_due(1000), Some(bucket));
            deadlines.note(0, 1);
        }
    }

    #[test]
    fn no_deadline_is_missed_whatever_the_clock_does() {
        for seed in 1..=8 {
            let mut random = Random(seed);
            let mut now_ms = 50 * YEAR_MS;
            let mut deadlines = Deadlines::new(now_ms, 256, true);
            // Bucket and deadline.
            let mut entries: Vec<(u64, u64)> = Vec::new();
            for _ in 0..300 {
                for _ in 0..10 {
                    let range_ms = [2000, 60_000, 40 * YEAR_MS, u64::MAX - now_ms][random.below(4) as usize];
                    let (bucket, deadline) = (random.below(9000), now_ms + random.below(range_ms));
                    deadlines.note(bucket, deadline);
                    entries.push((bucket, deadline));
                }
                let moved = random.below(entries.len() as u64) as usize;
                let to = random.below(9000);
                deadlines.inherit(std::mem::replace(&mut entries[moved].0, to), to);
                now_ms = match random.below(50) {
                    0 => random.below(100 * YEAR_MS),
                    1..=5 => now_ms.saturating_sub(random.below(3000)),
                    _ => now_ms + random.below(500),
                };
                let due: std::collections::BTreeSet<u64> = all_due(&mut deadlines, now_ms).into_iter().collect();
                entries.retain(|(bucket, deadline)| *deadline > now_ms || !due.contains(bucket));
                for &(bucket, deadline) in &entries {
                    if due.contains(&bucket) {
                        deadlines.note(bucket, deadline);
                    }
                    assert!(deadline.saturating_add(TICK_MS) > now_ms, "missed with seed {seed}");
                }
                assert_eq!(deadlines.take_due(now_ms), None, "due too early with seed {seed}");
                let earliest = entries.iter().map(|&(_, deadline)| deadline).min().unwrap_or(u64::MAX);
                assert!(deadlines.earliest_ms() <= earliest.max(now_ms).saturating_add(TICK_MS));
            }
        }
    }
}
