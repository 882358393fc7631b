//! What the owner does between batches, in bounded slices: heartbeat, expiry, eviction, compaction, release of memory, decay of counters.

use super::budget::EXCESS_VICTIMS;
use super::{Entry, Owner};
use shm::layout::*;
use shm::slowdown::{allows, Work};
use std::time::{Duration, Instant};

impl Owner {
    /// Work for at most about `budget`. True if there is more to do at once. An error says how the region contradicts itself.
    pub fn tick(&mut self, budget: Duration) -> Result<bool, String> {
        let begun = Instant::now();
        self.set_time();
        self.refresh_served();
        self.map.store(header::HEARTBEAT_MS, self.now_ms);
        self.publish_syncs();
        self.review_pins();
        self.expire_spared();
        self.review_sampling(begun);
        self.review_reservation();
        let mut more = false;
        while allows(Work::Walk) && self.walk_slice(super::recovery::rebuild::SLICE_BUCKETS)? {
            if begun.elapsed() > budget {
                more = true;
                break;
            }
        }
        self.lease_epoch();
        self.review_invalidations();
        more |= allows(Work::Freeing) && self.scan_for_patterns(budget);
        // Each kind of work gets at least one slice.
        let mut repeat = |owner: &mut Owner, work: Work, slice: fn(&mut Owner) -> bool| {
            while allows(work) && slice(owner) {
                if begun.elapsed() > budget {
                    more = true;
                    break;
                }
            }
        };
        repeat(self, Work::Expiry, Owner::expire_some);
        repeat(self, Work::MemoryMove, Owner::approach_goal);
        self.review_pool();
        repeat(self, Work::Eviction, Owner::evict_excess);
        repeat(self, Work::Eviction, Owner::drop_stale_for_others);
        repeat(self, Work::Freeing, |owner| owner.review_collection() || owner.collect_garbage() || owner.drop_some());
        repeat(self, Work::Eviction, |owner| owner.shrink_index(64) || (0..EXCESS_VICTIMS).all(|_| owner.evict_ahead()));
        self.review_release();
        repeat(self, Work::Compaction, Owner::tidy_heap);
        self.review_huge_pages();
        self.find_rootless();
        self.review_ghosts();
        self.review_private_memory();
        self.log.tidy();
        self.publish_figures();
        self.publish_limit();
        self.review_shortage();
        Ok(more | self.decay_counters(4096))
    }

    pub fn publish_gauges(&mut self) {
        self.map.store(header::KEYS, self.tally.keys);
        self.map.store(header::TOMBSTONES, self.tally.tombstones);
        self.map.store(header::PARTS, self.tally.parts);
        let used = self.used_bytes();
        self.map.store(header::USED_BYTES, used);
        self.map.store(header::NEEDED_BYTES, self.needed_bytes());
        self.summarize_gauges(used);
    }

    /// Order-free digest of all live entries: the sum of each one's hash.
    pub fn digest(&mut self) -> u64 {
        self.set_time();
        let mut sum = 0u64;
        for bucket in 0..self.index.state.buckets() {
            self.live_entries(bucket, |entry| sum = sum.wrapping_add(self.entry_digest(&entry)));
        }
        sum
    }

    fn entry_digest(&self, entry: &Entry) -> u64 {
        if entry.meta.is_head() {
            return self.elements_digest(entry.offset);
        }
        let key = xxhash_rust::xxh3::xxh3_64(self.key_at(entry.offset));
        let value = xxhash_rust::xxh3::xxh3_64_with_seed(self.value(entry), key);
        let rest = [
            value,
            self.stamp(entry),
            self.deadline(entry),
            entry.meta.kind_code() as u64 | (entry.meta.node() as u64) << 8,
        ]
        .map(u64::to_le_bytes)
        .concat();
        xxhash_rust::xxh3::xxh3_64(&rest)
    }

    /// Elements of node 0 count without their stamps, because packed ones have none.
    fn elements_digest(&self, head: Offset) -> u64 {
        let (seed, mut sum) = (self.collection_at(head).id, 0u64);
        super::collections::tree::items::each_element(&self.map, &self.head_at(head).head, |element, single| {
            let origin = single.map(|single| self.origin_at(single)).filter(|origin| origin.node != 0);
            let rest = origin.map_or(0, |origin| origin.stamp.rotate_left(9) ^ u64::from(origin.node)) ^ element.deadline;
            let name = xxhash_rust::xxh3::xxh3_64_with_seed(element.name, seed ^ rest);
            let digest = xxhash_rust::xxh3::xxh3_64_with_seed(element.value, name);
            sum = sum.wrapping_add(if self.is_live(&element) { digest } else { 0 });
            true
        });
        sum
    }

    /// Walk everything and check that the accounts add up.
    pub fn verify(&mut self) -> Result<u64, String> {
        self.finish_walk()?;
        while self.free_garbage() {}
        let (mut keys, mut tombstones, mut parts, mut expires) = (0, 0, 0, 0);
        let (mut bytes, mut foreign) = (self.heap.aside_bytes(), 0);
        let (mut error, mut databases) = (None, shm::databases::Counts::default());
        for bucket in 0..self.index.state.buckets() {
            if self.map.load(self.index.bucket_at(bucket)) & 1 == 1 {
                return Err(format!("bucket {bucket} is marked as being changed"));
            }
            self.index.for_each(&self.map, bucket, |_, word| {
                let offset = word.offset();
                let meta = self.map.meta(offset);
                if word.is_tombstone() {
                    tombstones += 1;
                } else if meta.is_part() {
                    parts += 1;
                    match meta.is_head().then(|| self.verify_tree(offset)) {
                        Some(Ok(taken)) => bytes += taken,
                        Some(Err(wrong)) => error = Some(wrong),
                        None => error = Some(format!("the index has an element at {}", offset.at())),
                    }
                } else {
                    keys += 1;
                    expires += meta.has_deadline() as u64;
                    super::recovery::rebuild::count(self.home_at(offset).database, meta, 1, &mut databases);
                }
                foreign += u64::from(!self.serves_slot(self.home_at(offset).slot));
                bytes += self.heap.taken(offset, meta.entry_bytes());
                let hash = self.index.hash_of(&self.map, offset);
                if self.index.state.bucket_of(hash) != bucket || tag_of(hash) != word.tag() {
                    error = Some(format!(
                        "the entry at {} is in bucket {bucket}, where it does not belong",
                        offset.at()
                    ));
                } else if meta.has_deadline() != word.has_deadline() {
                    error = Some(format!(
                        "the entry at {} and its index word disagree about a deadline",
                        offset.at()
                    ));
                } else if meta.is_tombstone() != word.is_tombstone() {
                    error = Some(format!(
                        "the entry at {} and its index word disagree about a tombstone",
                        offset.at()
                    ));
                } else if meta.is_part() != word.is_part() {
                    error = Some(format!(
                        "the entry at {} and its index word disagree about being a part",
                        offset.at()
                    ));
                } else if self
                    .index
                    .find(&self.map, hash, self.key_at(offset))
                    .map(|found| found.offset)
                    != Some(offset)
                {
                    error = Some(format!("the entry at {} is hidden by another of its key", offset.at()));
                }
            });
        }
        if let Some(error) = error {
            return Err(error);
        }
        if (keys, tombstones, parts) != (self.tally.keys, self.tally.tombstones, self.tally.parts) {
            return Err(format!(
                "{keys} keys, {tombstones} tombstones and {parts} parts in the index, {}, {} and {} by count",
                self.tally.keys, self.tally.tombstones, self.tally.parts
            ));
        }
        if expires != self.tally.expires {
            return Err(format!("{expires} keys have a deadline, {} by count", self.tally.expires));
        }
        if databases != self.databases {
            return Err(format!("the databases have {databases:?}, {:?} by count", self.databases));
        }
        if self.census().is_some_and(|census| (census.total_entries(), census.foreign_entries) != (keys + tombstones + parts, foreign)) {
            return Err(format!("the count by slots does not add up to the index, which has {foreign} foreign entries"));
        }
        self.verify_consumers()?;
        let chains: u64 = self
            .heap
            .used_bytes()
            .checked_sub(bytes)
            .ok_or_else(|| format!("entries take {bytes} bytes, by count {}", self.heap.used_bytes()))?;
        let overflow = (0..self.index.state.buckets()).flat_map(|bucket| self.index.overflow_buckets(&self.map, bucket));
        let linked: u64 = overflow.map(Offset::bucket_bytes).sum();
        if chains != linked {
            return Err(format!("{chains} bytes belong to no entry; linked overflow buckets take {linked}"));
        }
        self.heap.verify()?;
        Ok(keys)
    }
}
