//! The patterns in use, indexed by their literal prefixes: a channel is compared only with patterns that begin like it.

use super::Names;
use protocol::hub_wire::{name_of, NAME_BYTES_MAX};
use shm::glob;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// Longer prefixes are cut, which bounds the lookups for one channel.
const PREFIX_BYTES_MAX: usize = 128;
/// The cache holds this many matches for each of its channels, on average.
const CACHED_PER_CHANNEL_MAX: usize = 100;

type Topic = Arc<[u8]>;

#[derive(Default)]
pub struct Patterns {
    /// Each topic has a serial number, so that matches keep the order of subscription.
    by_prefix: Names<HashMap<Topic, u64>>,
    /// The number of patterns for each length of prefix.
    lengths: BTreeMap<usize, usize>,
    serial: u64,
    pub count: usize,
    /// The matches of recent channels, and their total number.
    cache: Names<Arc<[Topic]>>,
    cached: usize,
}

fn prefix_of(topic: &[u8]) -> &[u8] {
    let name = name_of(topic);
    let literal = name.iter().take(PREFIX_BYTES_MAX).take_while(|byte| !b"*?[\\".contains(byte));
    &name[..literal.count()]
}

impl Patterns {
    /// The topic must be new.
    pub fn add(&mut self, topic: &[u8]) {
        let prefix = prefix_of(topic);
        self.serial += 1;
        let group = self.by_prefix.entry(prefix.to_vec()).or_insert_with(HashMap::new);
        group.insert(topic.into(), self.serial);
        *self.lengths.entry(prefix.len()).or_default() += 1;
        self.count += 1;
        self.clear_cache();
    }

    /// The topic must have been added.
    pub fn remove(&mut self, topic: &[u8]) {
        let prefix = prefix_of(topic);
        let group = &mut self.by_prefix[prefix];
        group.remove(topic);
        if group.is_empty() {
            self.by_prefix.remove(prefix);
        }
        if let Some(count @ 2..) = self.lengths.remove(&prefix.len()) {
            self.lengths.insert(prefix.len(), count - 1);
        }
        self.count -= 1;
        self.clear_cache();
    }

    pub fn topics(&self) -> impl Iterator<Item = &Topic> {
        self.by_prefix.values().flat_map(HashMap::keys)
    }

    #[inline]
    fn search<'a>(&'a self, channel: &'a [u8]) -> impl Iterator<Item = (&'a Topic, &'a u64)> {
        let lengths = self.lengths.range(..=channel.len());
        let candidates = lengths
            .filter_map(|(&bytes, _)| self.by_prefix.get(&channel[..bytes]))
            .flatten();
        candidates.filter(|(topic, _)| glob::matches(name_of(topic), channel))
    }

    /// It does not fill the cache, because most keyspace channels occur only once.
    #[inline]
    pub fn has_match(&self, channel: &[u8]) -> bool {
        self.count > 0
            && self
                .cache
                .get(channel)
                .map_or_else(|| self.search(channel).next().is_some(), |found| !found.is_empty())
    }

    /// The topics of the patterns that match a channel's name.
    pub fn matching(&mut self, channel: &[u8], cached_channels_max: usize) -> Arc<[Topic]> {
        if let Some(found) = self.cache.get(channel) {
            return found.clone();
        }
        if self.cache.len().max(self.cached / CACHED_PER_CHANNEL_MAX) >= cached_channels_max {
            self.clear_cache();
        }
        let mut found: Vec<_> = self.search(channel).collect();
        found.sort_unstable_by_key(|&(_, &serial)| serial);
        let found: Arc<[_]> = found.into_iter().map(|(topic, _)| topic.clone()).collect();
        if channel.len() <= NAME_BYTES_MAX {
            self.cached += found.len();
            self.cache.insert(channel.to_vec(), found.clone());
        }
        found
    }

    fn clear_cache(&mut self) {
        self.cache.clear();
        self.cached = 0;
    }
}
