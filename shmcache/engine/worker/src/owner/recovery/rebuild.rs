//! After an attach: walking the index, in slices between batches, to learn what the heap holds and how many keys there are
//! (see `heap/rebuild.rs`). Reading and writing go on meanwhile.

use crate::index::Moved;
use crate::owner::slots::census::Home;
use crate::owner::tally::Tally;
use crate::owner::Owner;
use shm::databases::Counts;
use shm::layout::chain::MAX_CHAIN;
use shm::layout::*;
use smallvec::SmallVec;

/// Buckets walked between two looks at the clock.
pub const SLICE_BUCKETS: u64 = 32;

/// So many buckets before its turn an entry is fetched into the processor's cache.
const BUCKETS_AHEAD: u64 = 4;


/// How far the walk is. Buckets below `next_bucket` are counted here, and what happens to them later is added and subtracted.
#[derive(Default)]
pub struct Walk {
    pub next_bucket: u64,
    tally: Tally,
}

/// Add a key to its database's counts, or subtract it.
#[inline]
pub(in crate::owner) fn count(database: usize, meta: Meta, change: i64, counts: &mut Counts) {
    let [keys, expires] = &mut counts[database];
    *keys = keys.saturating_add_signed(change);
    *expires = expires.saturating_add_signed(change * meta.has_deadline() as i64);
}

impl Owner {
    /// Count an entry under its database and slot, unless the walk will.
    #[inline]
    fn count_entry(&mut self, bucket: u64, meta: Meta, home: Home, change: i32) {
        if self.walk.as_ref().is_none_or(|walk| bucket < walk.next_bucket) {
            self.count_in_census(home, meta, change);
            if !meta.is_tombstone() && !meta.is_part() {
                count(home.database, meta, change.into(), &mut self.databases);
            }
        }
    }

    /// Walk some buckets on. True if there are more. An error says how the region contradicts itself.
    pub fn walk_slice(&mut self, buckets: u64) -> Result<bool, String> {
        let Some(Walk { next_bucket, mut tally }) = self.walk else {
            return Ok(false);
        };
        let all = self.index.state.buckets();
        let end = (next_bucket + buckets).min(all);
        for bucket in next_bucket..end {
            self.index.prefetch_bucket(&self.map, (bucket + BUCKETS_AHEAD).min(all - 1));
            self.walk_bucket(bucket, &mut tally)?;
        }
        if let Some(walk) = &mut self.walk {
            (walk.next_bucket, walk.tally) = (end, tally);
            if end == all {
                self.tally = tally;
                self.walk = None;
                self.see_unlinked_pages();
                self.heap.become_sure(&mut self.map);
                if self.has_trees() {
                    self.review_walked_collections();
                }
                self.publish_gauges();
            }
        }
        Ok(self.walk.is_some())
    }

    pub fn finish_walk(&mut self) -> Result<(), String> {
        while self.walk_slice(SLICE_BUCKETS)? {}
        Ok(())
    }

    /// Finish the walk for a decision that needs all roots and heads. False if the region is corrupt, which `tick` reports.
    pub(in crate::owner) fn learn_collections(&mut self) -> bool {
        self.finish_walk().is_ok()
    }

    /// Call `visit` for each word of a bucket's chain, links as well. An error says how the region contradicts itself.
    fn each_word(&self, bucket: u64, mut visit: impl FnMut(IndexWord)) -> Result<(), String> {
        let mut span = self.index.span_of(bucket);
        for _ in 0..MAX_CHAIN {
            for at in span.places() {
                let word = IndexWord(self.map.load(at));
                if word.is_empty() {
                    continue;
                }
                if !self.heap.contains(word.offset()) {
                    return Err(format!("bucket {bucket} points outside the heap"));
                }
                visit(word);
            }
            match self.map.link_of(span) {
                Some(offset) => span = Span::of_overflow(offset),
                None => return Ok(()),
            }
        }
        Err(format!("the chain of bucket {bucket} has no end"))
    }

    /// Learn the entries of a bucket, and add them to `tally`.
    fn walk_bucket(&mut self, bucket: u64, tally: &mut Tally) -> Result<(), String> {
        let mut words = SmallVec::<IndexWord, 16>::new();
        self.each_word(bucket, |word| words.push(word))?;
        for word in words {
            if word.is_link() {
                self.heap.see(word.offset(), || word.offset().bucket_bytes());
                continue;
            }
            let (meta, home) = (self.meta_of(word.offset()), self.home_at(word.offset()));
            self.count_in_census(home, meta, 1);
            match () {
                _ if word.is_tombstone() => tally.tombstones += 1,
                _ if meta.is_part() => tally.parts += 1,
                _ => {
                    tally.keys += 1;
                    tally.expires += meta.has_deadline() as u64;
                    count(home.database, meta, 1, &mut self.databases);
                }
            }
            self.heap.see(word.offset(), || meta.entry_bytes());
            self.collection_seen(word.offset(), meta)?;
            self.note_lock(word.offset());
        }
        Ok(())
    }

    /// An entry was linked into this bucket.
    #[inline]
    pub(in crate::owner) fn entry_added(&mut self, bucket: u64, meta: Meta, home: Home) {
        self.count_entry(bucket, meta, home, 1);
        self.tally.add(meta);
        if let Some(walk) = self.walk.as_mut().filter(|walk| bucket < walk.next_bucket) {
            walk.tally.add(meta);
        }
    }

    #[inline]
    pub(in crate::owner) fn entry_removed(&mut self, bucket: u64, meta: Meta, home: Home) {
        self.count_entry(bucket, meta, home, -1);
        self.tally.remove(meta);
        if let Some(walk) = self.walk.as_mut().filter(|walk| bucket < walk.next_bucket) {
            walk.tally.remove(meta);
        }
    }

    /// A split moved entries out of this bucket to the index's end, where the walk comes last.
    #[inline]
    pub(in crate::owner) fn entries_moved(&mut self, bucket: u64, moved: Moved) {
        if let Some(walk) = self.walk.as_mut().filter(|walk| bucket < walk.next_bucket) {
            walk.tally.keys -= moved.keys;
            walk.tally.expires -= moved.expires;
            walk.tally.tombstones -= moved.tombstones;
            walk.tally.parts -= moved.parts;
            let mut offsets = SmallVec::<Offset, 16>::new();
            let last = self.index.state.buckets() - 1;
            self.index.for_each(&self.map, last, |_, word| offsets.push(word.offset()));
            for offset in offsets {
                self.count_entry(bucket, self.meta_of(offset), self.home_at(offset), -1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::owner::testing::{run, Regions};
    use shm::layout::policy::Policy;
    use shm::testing::Random;

    fn filled(regions: &Regions) -> Owner {
        let mut owner = regions.create(64 << 20, 16 << 20, Policy::NoEviction);
        for number in 0..20_000 {
            run(&mut owner, &[b"SET", format!("key:{number}").as_bytes(), b"v"]);
        }
        for number in 0..3_000 {
            let name = format!("{number}");
            run(&mut owner, &[b"RPUSH", b"list", name.as_bytes()]);
            run(&mut owner, &[b"HSET", b"hash", name.as_bytes(), b"v"]);
            run(
                &mut owner,
                &[b"ZADD", b"zset", format!("{}", number % 50).as_bytes(), name.as_bytes()],
            );
        }
        owner
    }

    #[test]
    fn large_collections_are_served_during_the_walk() {
        let regions = Regions::new();
        drop(filled(&regions));
        let mut random = Random(7);
        for percent in [0, 1, 90] {
            let mut owner = regions.attach().expect("a sound region");
            owner.walk_slice(owner.index.state.buckets() * percent / 100).expect("a sound region");
            assert_eq!(
                run(&mut owner, &[b"LINDEX", b"list", b"1234"]),
                run(&mut owner, &[b"LINDEX", b"list", b"-1766"])
            );
            assert!(owner.walk.is_some(), "nobody waited for it");
            for step in 0..2_000u64 {
                // What is before the walk, and what is behind it, changes, and changes back.
                let name = format!("new:{}", random.below(300));
                run(&mut owner, &[b"RPUSH", b"list", name.as_bytes()]);
                run(&mut owner, &[b"HSET", b"hash", name.as_bytes(), b"w"]);
                run(&mut owner, &[b"ZADD", b"zset", b"7", name.as_bytes()]);
                run(&mut owner, &[b"SET", b"other", name.as_bytes()]);
                run(&mut owner, &[b"RPOP", b"list"]);
                run(&mut owner, &[b"HDEL", b"hash", name.as_bytes()]);
                run(&mut owner, &[b"ZREM", b"zset", name.as_bytes()]);
                if step % 100 == 0 {
                    run(&mut owner, &[b"RENAME", b"list", b"renamed"]);
                    run(&mut owner, &[b"RENAME", b"renamed", b"list"]);
                }
                owner.walk_slice(random.below(4)).expect("a sound region");
            }
            run(&mut owner, &[b"DEL", b"other"]);
            owner.verify().unwrap();
            let length = run(&mut owner, &[b"LLEN", b"list"]);
            assert_eq!(length, run(&mut owner, &[b"HLEN", b"hash"]));
            assert_eq!(length, run(&mut owner, &[b"ZCARD", b"zset"]));
        }
    }

    #[test]
    fn a_key_that_goes_before_the_walk_has_met_it_takes_its_parts_along() {
        let regions = Regions::new();
        drop(filled(&regions));
        let mut owner = regions.attach().expect("a sound region");
        run(&mut owner, &[b"LLEN", b"list"]);
        run(&mut owner, &[b"LINDEX", b"list", b"5"]);
        run(&mut owner, &[b"DEL", b"list", b"hash"]);
        while owner.tick(std::time::Duration::from_millis(1)).expect("a sound region") {}
        owner.verify().unwrap();
        assert_eq!(owner.tally.parts, 1, "the head of the sorted set");
    }

    #[test]
    fn databases_are_counted_while_the_index_grows_during_the_walk() {
        let regions = Regions::new();
        let set = |owner: &mut Owner, number: u64| {
            let key = [shm::databases::prefix((number % 3) as u8), number.to_string().into_bytes()].concat();
            run(owner, &[b"SET", &key, b"v", b"EX", b"1000"]);
        };
        let mut owner = regions.create(16 << 20, 1 << 20, Policy::NoEviction);
        (0..3_000).for_each(|number| set(&mut owner, number));
        drop(owner);
        let mut owner = regions.attach().expect("a sound region");
        let buckets = owner.index.state.buckets();
        owner.walk_slice(buckets - 1).expect("a sound region");
        (0..30_000).for_each(|number| set(&mut owner, number));
        assert!(owner.walk.is_some() && owner.index.state.buckets() > buckets);
        owner.verify().unwrap();
        assert_eq!(owner.databases[..4], [[10_000; 2], [10_000; 2], [10_000; 2], [0; 2]]);
    }
}
