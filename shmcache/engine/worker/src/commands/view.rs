//! What the reading commands see of an owner's shard.

use crate::owner::{Entry, Owner};
use protocol::reply::ReplyRoom;
use reads::scan::{Names, Walk};
use reads::view::{Busy, Part, Seen, View};
use shm::layout::{IndexState, Kind};
use shm::memory::OwnerMap;
use shm::parts::CollectionId;
use shm::tree::{Torn, Trees};

impl View for Owner {
    const CONCURRENT: bool = false;
    type Pages<'a> = OwnerMap;

    fn reply_room(&self) -> ReplyRoom {
        Owner::reply_room(self)
    }

    fn time_ms(&mut self) -> u64 {
        self.now_ms
    }

    #[inline]
    fn look<T>(&mut self, key: &[u8], part: Part, visit: impl FnOnce(Option<Seen>) -> T) -> Result<T, Busy> {
        let entry = self.access(key);
        Ok(visit(entry.map(|entry| seen_of(self, &entry, part))))
    }

    fn peek<T>(&mut self, key: &[u8], visit: impl FnOnce(Option<Seen>) -> T) -> Result<T, Busy> {
        let entry = self.lookup(key);
        self.count_read(key, entry.as_ref());
        Ok(visit(entry.map(|entry| seen_of(self, &entry, Part::Nothing))))
    }

    fn uncounted<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> T {
        let before = (self.counters.hits, self.counters.misses);
        let result = read(self);
        (self.counters.hits, self.counters.misses) = before;
        result
    }

    #[inline]
    fn prefetch(&self, key: &[u8]) {
        Owner::prefetch(self, key);
    }

    #[inline]
    fn trees<T>(
        &mut self,
        _: &[u8],
        kind: Kind,
        collection: CollectionId,
        read: impl FnOnce(&mut Trees<'_, OwnerMap>, u64) -> Result<T, Torn>,
    ) -> Result<T, Busy> {
        Ok(self.with_trees(self.head(collection, kind), |trees| read(trees, self.expiry_ms())))
    }

    fn draw(&mut self) -> u64 {
        self.random()
    }
}

#[inline]
fn seen_of<'a>(owner: &'a Owner, entry: &Entry, part: Part) -> Seen<'a> {
    let total = entry.meta.value_bytes();
    let (start, length) = part.of(total);
    Seen {
        stamp: owner.stamp(entry),
        deadline: owner.deadline(entry),
        kind_code: entry.meta.kind_code(),
        total,
        value: &owner.value(entry)[start as usize..(start + length) as usize],
    }
}

impl Walk for Owner {
    fn reply_room(&self) -> ReplyRoom {
        Owner::reply_room(self)
    }

    fn state(&self) -> IndexState {
        self.index_state()
    }

    fn bucket(&mut self, bucket: u64, mut keep: impl FnMut(&[u8]) -> bool) -> Result<Vec<(Vec<u8>, u8)>, Busy> {
        let mut found = Vec::new();
        self.prefetch_bucket(bucket);
        self.bucket_entries(bucket, |entry| {
            let key = self.key_at(entry.offset);
            if keep(key) {
                found.extend(self.visible_kind(key, entry.meta).map(|kind| (key.to_vec(), kind)));
            }
        });
        Ok(found)
    }

    fn waiting(&self) -> Vec<(Vec<u8>, u8)> {
        self.waiting_keys()
    }

    fn hash(&self, key: &[u8]) -> u64 {
        self.hash_key(key)
    }

    fn random(&mut self) -> u64 {
        Owner::random(self)
    }

    fn keys(&self) -> u64 {
        self.visible_keys()
    }

    fn size(&mut self) -> u64 {
        self.visible_keys_in(0)
    }

    /// Nothing changes meanwhile, so the buckets are taken in the order in which they lie.
    fn all(&mut self, keep: impl Fn(&[u8]) -> bool, names: &mut Names) -> Result<(), Busy> {
        for bucket in 0..self.index_state().buckets() {
            self.prefetch_bucket(bucket + BUCKETS_AHEAD);
            self.bucket_entries(bucket, |entry| {
                let key = self.key_at(entry.offset);
                if keep(key) && self.visible_kind(key, entry.meta).is_some() {
                    names.push(key);
                }
            });
        }
        let waiting = self.waiting_keys();
        waiting
            .iter()
            .filter(|(key, _)| keep(key))
            .for_each(|(key, _)| names.push(key));
        Ok(())
    }
}

/// Entries of a bucket are on their way to the cache so many buckets before its turn.
const BUCKETS_AHEAD: u64 = 4;
