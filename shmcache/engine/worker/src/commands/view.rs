//! What the reading commands see of an owner's shard.

use super::hashes::live_items;
use super::picks::random_items;
use crate::owner::collections::large::{Large, Opened};
use crate::owner::collections::long_names::key_of;
use crate::owner::collections::order::{Item, Order};
use crate::owner::collections::{score_sort, sort_score};
use crate::owner::{Entry, Owner};
use protocol::reply::ReplyRoom;
use protocol::Fail;
use reads::hashes::Pair;
use reads::random::{Dice, Wanted};
use reads::scan::{Names, Walk};
use reads::view::{Busy, Elements, Part, Seen, View};
use reads::zset_view::Scored;
use shm::layout::roots::score_of;
use shm::layout::{IndexState, Kind};
use shm::parts::CollectionId;
use std::ops::Range;

impl View for Owner {
    const CONCURRENT: bool = false;
    type Large<'a> = Ordered<'a>;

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
    fn large(&mut self, key: &[u8], kind: Kind) -> Result<Ordered<'_>, Fail> {
        let large = open_large(self, key, kind)?;
        self.order(&large);
        Ok(Ordered {
            owner: self,
            order: self.known_order(&large),
            large,
        })
    }

    fn large_rank(&mut self, key: &[u8], member: &[u8]) -> Result<Option<(usize, f64, usize)>, Fail> {
        let large = open_large(self, key, Kind::Zset)?;
        let score = self.part(&large, member).map(|entry| score_of(self.element_value(&entry)));
        let length = self.length(&large);
        Ok(score.and_then(|score| {
            let (position, there) = self.find_in_order(&large, score_sort(score), member);
            there.then(|| (self.known_order(&large).rank(position), score, length))
        }))
    }

    fn long_part(&mut self, collection: CollectionId, name: &[u8]) -> Result<Option<Vec<u8>>, Busy> {
        Ok(self
            .lookup(&key_of(collection, name))
            .map(|part| self.element_value(&part).to_vec()))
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

/// A part as score and member.
pub fn scored(owner: &Owner, item: Item) -> Scored<'_> {
    (score_of(owner.item_value(item)), owner.item_name(item))
}

#[inline]
fn open_large(owner: &mut Owner, key: &[u8], kind: Kind) -> Result<Large, Fail> {
    match owner.open(key, kind)? {
        Opened::Large(large) => Ok(large),
        _ => unreachable!("nothing came between the two looks"),
    }
}

pub struct Ordered<'a> {
    owner: &'a Owner,
    order: Order<'a>,
    large: Large,
}

impl Ordered<'_> {
    fn pairs_of(&self, items: Vec<Item>) -> impl ExactSizeIterator<Item = Pair<'_>> {
        items
            .into_iter()
            .map(|item| (self.owner.item_name(item), self.owner.item_value(item)))
    }
}

impl Elements for Ordered<'_> {
    fn count(&self) -> usize {
        self.order.len()
    }

    fn pairs(&self) -> impl ExactSizeIterator<Item = Pair<'_>> {
        self.pairs_of(live_items(self.owner, &self.large))
    }

    fn random(&self, wanted: Wanted, dice: &mut Dice) -> impl ExactSizeIterator<Item = Pair<'_>> {
        self.pairs_of(random_items(self.owner, &self.large, wanted, dice))
    }

    fn values<'a>(&'a self, ranks: Range<usize>, visit: impl FnMut(&'a [u8])) {
        self.owner.list_range(&self.large, ranks).for_each(visit);
    }

    fn scored<'a>(&'a self, ranks: Range<usize>, backward: bool, mut visit: impl FnMut(Scored<'a>)) {
        let visit = |item| visit(scored(self.owner, item));
        match backward {
            false => self.order.range(ranks).for_each(visit),
            true => self
                .order
                .backward(self.order.at_rank(ranks.end))
                .take(ranks.len())
                .for_each(visit),
        }
    }

    fn scores_before(&self, before: impl Fn(f64) -> bool) -> usize {
        self.order.rank(self.order.first_not(|item| before(sort_score(item.sort))))
    }

    fn members_before(&self, before: impl Fn(&[u8]) -> bool) -> usize {
        self.order
            .rank(self.order.first_not(|item| before(self.owner.item_name(*item))))
    }
}
