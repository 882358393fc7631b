//! The worker's private records of stream consumers: their pending entries, and their last attempts that got nothing.
//!
//! Pending entries are stored in the order of their ids. The first query by consumer or by idle time builds an index of
//! the group, which then follows every change until the group has no pending entry. It takes about 70 bytes for each.
//!
//! An attempt that gets nothing is not logged, because each poll would be a write. A worker that takes over a stream does
//! not know its predecessor's attempts, so it counts idle times from that moment.

use super::large::Large;
use super::stream::{Consumer, Part, Pending, StreamId};
use crate::owner::Owner;
use shm::clock::now_ms;
use shm::parts::CollectionId;
use std::collections::{BTreeMap, BTreeSet};

/// The ids of each consumer that has pending entries.
pub type PendingIds = BTreeMap<Vec<u8>, BTreeSet<StreamId>>;

#[derive(Default, PartialEq)]
struct Index {
    by_consumer: PendingIds,
    by_delivery: BTreeSet<(u64, StreamId)>,
}

impl Index {
    fn add(&mut self, pending: Pending) {
        self.by_delivery.insert((pending.delivered_ms, pending.id));
        self.by_consumer.entry(pending.consumer).or_default().insert(pending.id);
    }

    fn remove(&mut self, pending: Pending) {
        self.by_delivery.remove(&(pending.delivered_ms, pending.id));
        let ids = self.by_consumer.get_mut(&pending.consumer);
        if ids.is_some_and(|ids| ids.remove(&pending.id) && ids.is_empty()) {
            self.by_consumer.remove(&pending.consumer);
        }
    }
}

pub struct Consumers {
    /// By stream and group.
    pending: BTreeMap<CollectionId, BTreeMap<Vec<u8>, Index>>,
    /// By stream and the name of the consumer's part, in Unix ms.
    attempts: BTreeMap<(CollectionId, Vec<u8>), u64>,
    /// Earlier attempts are unknown.
    since_ms: u64,
}

impl Default for Consumers {
    fn default() -> Consumers {
        Consumers {
            pending: BTreeMap::new(),
            attempts: BTreeMap::new(),
            since_ms: now_ms(),
        }
    }
}

impl Consumers {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.attempts.is_empty()
    }

    /// A group's changes of this stream were undone.
    pub fn forget_pending(&mut self, stream: CollectionId) {
        self.pending.remove(&stream);
    }

    /// The stream is gone.
    pub fn forget(&mut self, stream: CollectionId) {
        self.forget_pending(stream);
        while let Some((key, _)) = self
            .attempts
            .range((stream, Vec::new())..)
            .next()
            .filter(|(key, _)| key.0 == stream)
        {
            self.attempts.remove(&key.clone());
        }
    }

    /// An item of a stream's second tree had the value `old`, and now has `new`.
    pub fn follow(&mut self, stream: CollectionId, name: &[u8], old: Option<&[u8]>, new: Option<&[u8]>) {
        match Part::of_name(name) {
            Some(Part::Consumer(..)) if new.is_none() => drop(self.attempts.remove(&(stream, name.to_vec()))),
            Some(Part::Pending(group, id)) => {
                let Some(groups) = self.pending.get_mut(&stream) else { return };
                let Some(index) = groups.get_mut(group) else { return };
                old.into_iter().for_each(|value| index.remove(Pending::of_value(id, value)));
                new.into_iter().for_each(|value| index.add(Pending::of_value(id, value)));
                if index.by_consumer.is_empty() {
                    groups.remove(group);
                }
                if groups.is_empty() {
                    self.pending.remove(&stream);
                }
            }
            _ => {}
        }
    }

    fn index(&self, stream: CollectionId, group: &[u8]) -> Option<&Index> {
        self.pending.get(&stream)?.get(group)
    }
}

impl Owner {
    /// None if the group has no pending entry.
    fn pending_index(&mut self, large: &Large, group: &[u8]) -> (&Owner, Option<&Index>) {
        let stream = large.collection();
        let ranks = self.pending_ranks(large, group, StreamId::default(), StreamId::MAX);
        if !ranks.is_empty() && self.collections.consumers.index(stream, group).is_none() {
            let mut index = Index::default();
            self.pendings(large, ranks).for_each(|pending| index.add(pending));
            let groups = self.collections.consumers.pending.entry(stream).or_default();
            groups.insert(group.to_vec(), index);
        }
        (self, self.collections.consumers.index(stream, group))
    }

    /// The pending entries of a group, by consumer.
    pub fn pending_ids(&mut self, large: &Large, group: &[u8]) -> &PendingIds {
        static NONE: PendingIds = BTreeMap::new();
        self.pending_index(large, group).1.map_or(&NONE, |index| &index.by_consumer)
    }

    /// The pending entries of one consumer, from an id on.
    pub fn pendings_of<'a>(
        &'a mut self,
        large: &'a Large,
        group: &'a [u8],
        consumer: &[u8],
        first: StreamId,
    ) -> impl Iterator<Item = Pending> + use<'a> {
        let (owner, index) = self.pending_index(large, group);
        let ids = index.and_then(|index| index.by_consumer.get(consumer));
        let ids = ids.into_iter().flat_map(move |ids| ids.range(first..));
        ids.filter_map(move |&id| owner.pending(large, group, id))
    }

    /// Up to `most` pending entries that are idle for so long and not deleted, the longest idle first.
    pub fn idle_pendings(&mut self, large: &Large, group: &[u8], least_ms: u64, most: usize) -> Vec<Pending> {
        let (owner, index) = self.pending_index(large, group);
        let all = index.into_iter().flat_map(|index| &index.by_delivery);
        let idle = all.take_while(|(delivered_ms, _)| owner.now_ms.saturating_sub(*delivered_ms) >= least_ms);
        let kept = idle.filter(|&&(_, id)| owner.stream_entry(large, id).is_some());
        kept.filter_map(|&(_, id)| owner.pending(large, group, id))
            .take(most)
            .collect()
    }

    /// A consumer that exists has asked, and got nothing.
    pub fn note_attempt(&mut self, large: &Large, group: &[u8], name: &[u8]) {
        let consumer = (large.collection(), Part::Consumer(group, name).name());
        self.collections.consumers.attempts.insert(consumer, self.now_ms);
    }

    /// As `consumer`, with the attempts that were not logged.
    pub fn seen_consumer(&self, large: &Large, group: &[u8], name: &[u8]) -> Option<Consumer> {
        let mut consumer = self.consumer(large, group, name)?;
        let key = (large.collection(), Part::Consumer(group, name).name());
        let attempt_ms = self.collections.consumers.attempts.get(&key).copied();
        consumer.seen_ms = consumer.seen_ms.max(attempt_ms.unwrap_or(0));
        Some(consumer)
    }

    /// No consumer counts as idle before this time. A replica reports the logged times.
    pub fn attempts_known_since_ms(&self) -> u64 {
        if self.is_replica() || self.clock.fixed_us.is_some() {
            return 0;
        }
        self.collections.consumers.since_ms
    }

    /// Another worker has served some of this shard's streams until now.
    pub(in crate::owner) fn take_over_consumers(&mut self) {
        self.collections.consumers.since_ms = now_ms();
    }

    /// Part of `verify`.
    pub(in crate::owner) fn verify_consumers(&self) -> Result<(), String> {
        for (&stream, groups) in &self.collections.consumers.pending {
            let mut found: BTreeMap<Vec<u8>, Index> = BTreeMap::new();
            for item in super::tree::items::Items::of(&self.map, &self.head(stream, shm::layout::Kind::Stream), 1).all() {
                match Part::of_name(item.name) {
                    Some(Part::Pending(group, id)) if groups.contains_key(group) => {
                        let pending = Pending::of_value(id, item.value);
                        found.entry(group.to_vec()).or_default().add(pending);
                    }
                    _ => {}
                }
            }
            if found != *groups {
                return Err(format!("stream {stream:x?} has other pending entries than its index"));
            }
        }
        Ok(())
    }
}
