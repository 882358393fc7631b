//! The topics in use and their subscribers.

use super::patterns::Patterns;
use super::{Limits, Names};
use protocol::hub_wire::{is_whole, name_of, NAME_BYTES_MAX, PATTERN};
use std::os::fd::RawFd;
use std::sync::Arc;

pub const TOPIC_BYTES_MAX: usize = NAME_BYTES_MAX + 2;

#[derive(Default)]
pub struct Topic {
    /// All subscriptions. A connection may have several.
    pub count: u64,
    /// Those of ZeroMQ sockets.
    pub remote: u64,
    /// Those of `remote` that are other hubs'.
    pub links: u64,
    /// The subscribed stream connections, each once.
    pub peers: Vec<RawFd>,
    /// Of a pattern: the number of messages sent under it.
    pub seq: u64,
}

impl Topic {
    /// The subscriptions that PUBLISH, PUBSUB and INFO count.
    pub fn clients(&self) -> u64 {
        self.count - self.links
    }
}

#[derive(Default)]
pub struct Table {
    pub topics: Names<Topic>,
    /// Subscriptions of ZeroMQ sockets that are not whole topics. They may match any frame.
    pub prefixes: Names<Topic>,
    pub patterns: Patterns,
}

impl Table {
    fn map_of(&mut self, topic: &[u8]) -> &mut Names<Topic> {
        if is_whole(topic) {
            &mut self.topics
        } else {
            &mut self.prefixes
        }
    }

    pub fn get(&mut self, topic: &[u8]) -> Option<&mut Topic> {
        self.map_of(topic).get_mut(topic)
    }

    /// Counts a subscription. None if it is over a limit.
    pub fn add(&mut self, topic: &[u8], limits: &Limits) -> Option<&mut Topic> {
        if self.get(topic).is_none() {
            let is_pattern = is_whole(topic) && topic[0] == PATTERN;
            let is_full = self.topics.len() + self.prefixes.len() >= limits.topics;
            if is_full || topic.len() > TOPIC_BYTES_MAX || is_pattern && self.patterns.count >= limits.patterns {
                return None;
            }
            if is_pattern {
                self.patterns.add(topic);
            }
            self.map_of(topic).insert(topic.to_vec(), Topic::default());
        }
        let entry = self.get(topic)?;
        entry.count += 1;
        Some(entry)
    }

    /// Takes back `times` subscriptions and returns whether they were the topic's last.
    pub fn remove(&mut self, topic: &[u8], times: u64) -> bool {
        let Some(entry) = self.get(topic) else { return false };
        entry.count -= times;
        if entry.count > 0 {
            return false;
        }
        self.map_of(topic).remove(topic);
        if is_whole(topic) && topic[0] == PATTERN {
            self.patterns.remove(topic);
        }
        true
    }

    pub fn count(&self, topic: &[u8]) -> u64 {
        self.topics.get(topic).map_or(0, |entry| entry.count)
    }

    pub fn clients(&self, topic: &[u8]) -> u64 {
        self.topics.get(topic).map_or(0, Topic::clients)
    }

    /// The channels or patterns of one kind to which a client has subscribed.
    pub fn names(&self, kind: u8) -> impl Iterator<Item = &[u8]> {
        let topics = self
            .topics
            .iter()
            .filter(move |(topic, entry)| topic[0] == kind && entry.clients() > 0);
        topics.map(|(topic, _)| name_of(topic))
    }

    /// The topics of the patterns that match a channel's name.
    pub fn matching(&mut self, channel: &[u8], limits: &Limits) -> Arc<[Arc<[u8]>]> {
        self.patterns.matching(channel, limits.cached_matches)
    }
}
