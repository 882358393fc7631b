//! Numbers each message and routes it to its subscribers.
//!
//! Channels are numbered also while they have no subscriber, so that a later one can tell what it has missed.

use super::key_events::KEYSPACE_PREFIX;
use super::peers::Peers;
use super::replay::Replay;
use super::table::{Table, Topic, TOPIC_BYTES_MAX};
use super::{Limits, Names, Work};
use hashlink::LinkedHashSet;
use protocol::hub_wire::{Message, Origin, CHANNEL, FRAME, PATTERN, PREFIX_BYTES, PROBE, PROBE_BYTES, SHARD};
use protocol::{hub_wire, Fail, WRONG_SET};
use shm::clock::now_ms;
use shm::slots::{slot_of, SlotSet};
use std::io;
use std::mem::take;
use std::os::fd::RawFd;
use std::sync::Arc;

/// A frame that has more takes no further message.
const FRAME_BYTES_MAX: usize = 16_384;
/// The frames that wait for the Python side take at most as much as this many queues. Subscribers see the rest as gaps.
const WORK_QUEUES_MAX: usize = 4;
/// Only the hub publishes in these channels.
const RESERVED_PREFIX: &str = "__shmcache__:";

#[derive(Default)]
pub struct Channel {
    pub seq: u64,
    pub messages: u64,
    pub dropped: u64,
}

/// See docs/reference/metrics.md.
#[derive(Default)]
pub struct Counts {
    pub requests: u64,
    pub published: u64,
    pub delivered: u64,
    pub dropped: u64,
    pub cut: u64,
    pub missed_upstream: u64,
    pub forgotten_channels: u64,
    pub refused_subscriptions: u64,
}

pub struct Channels {
    pub limits: Limits,
    pub generation: u64,
    /// Whether the hub passes messages on to other hubs.
    pub is_linked: bool,
    /// In a cluster of several replica sets: the slots that this one owns. A cutover does not block channels.
    pub own_slots: Option<SlotSet>,
    pub table: Table,
    /// By topic, oldest first.
    pub tracked: Names<Channel>,
    pub replay: Replay,
    pub counts: Counts,
    pub peers: Peers,
    pub work: Vec<Work>,
    /// The frames in `work`. One message makes a frame for each matching pattern.
    pub work_bytes: usize,
    /// The stream connections that hold each probe.
    probes: Names<Vec<RawFd>>,
    /// The highest sequence number of a forgotten channel. New channels continue from it.
    floor: u64,
    number: u64,
    /// Origin and number of recent messages from other hubs.
    seen: LinkedHashSet<(u64, u64)>,
    topic: Vec<u8>,
    /// The record of the frame that is being filled, the length of its topic, and its messages.
    frame: Vec<u8>,
    frame_topic_bytes: usize,
    frame_messages: u64,
}

/// The record of a frame with one message.
fn frame_record(topic: &[u8], message: &Message) -> Vec<u8> {
    let mut record = Vec::new();
    hub_wire::begin_record(&mut record, FRAME);
    record.extend_from_slice(topic);
    message.write(&mut record);
    hub_wire::end_record(&mut record, 0);
    record
}

fn is_keyspace(topic: &[u8]) -> bool {
    topic
        .strip_prefix(&[CHANNEL])
        .is_some_and(|name| name.starts_with(KEYSPACE_PREFIX))
}

impl Channels {
    pub fn new(generation: u64, limits: Limits) -> io::Result<Channels> {
        Ok(Channels {
            limits,
            generation,
            is_linked: false,
            own_slots: None,
            table: Table::default(),
            tracked: Names::default(),
            replay: Replay::default(),
            counts: Counts::default(),
            peers: Peers::new(limits)?,
            work: Vec::new(),
            work_bytes: 0,
            probes: Names::default(),
            floor: 0,
            number: 0,
            seen: LinkedHashSet::new(),
            topic: Vec::new(),
            frame: Vec::new(),
            frame_topic_bytes: 0,
            frame_messages: 0,
        })
    }

    /// Whether this is a shard channel of another replica set.
    fn is_foreign(&self, kind: u8, channel: &[u8]) -> bool {
        kind == SHARD && self.own_slots.as_ref().is_some_and(|slots| !slots.has(slot_of(channel)))
    }

    /// Whether a client may publish to this channel here.
    pub fn check_set(&self, kind: u8, channel: &[u8]) -> Result<(), Fail> {
        if self.is_foreign(kind, channel) {
            let text = format!("the shard channel's slot {} belongs to another replica set", slot_of(channel));
            return Err(Fail::new(WRONG_SET, text));
        }
        Ok(())
    }

    /// Whether a client may publish a message of this size.
    pub fn check(&self, kind: u8, channel: &[u8], bytes: usize) -> Result<(), Fail> {
        hub_wire::check_name(channel)?;
        self.check_set(kind, channel)?;
        if channel.starts_with(RESERVED_PREFIX.as_bytes()) {
            return Err(Fail::err(format!("channels that begin with {RESERVED_PREFIX} are reserved")));
        }
        let most = self.limits.message_bytes;
        if bytes > most {
            let text = format!("a message of {bytes} bytes is over the limit of {most} (channel_message_size)");
            return Err(Fail::new("LIMIT", text));
        }
        Ok(())
    }

    /// Publishes a client's message and returns the number of clients' subscriptions that it matched.
    pub fn publish(&mut self, kind: u8, channel: &[u8], payload: &[u8], unix_ms: u64) -> Result<u64, Fail> {
        self.check(kind, channel, payload.len())?;
        self.counts.published += 1;
        let origin = self.next_origin(unix_ms);
        if self.is_linked {
            self.work.push(Work::Forward {
                kind,
                channel: channel.to_vec(),
                payload: payload.to_vec(),
                origin: Origin { hops: 1, ..origin },
            });
        }
        Ok(self.deliver(kind, channel, payload, origin))
    }

    /// Publishes a message of the hub itself. False if subscribers get a gap instead, because the channel's name is too long.
    ///
    /// A keyspace channel may have a name that cannot be a topic. It then has no sequence number, and only patterns match it.
    pub fn announce(&mut self, channel: &[u8], payload: &[u8]) -> bool {
        if channel.len() > hub_wire::CARRIED_NAME_BYTES_MAX {
            return !self.skip_patterns(channel, 1);
        }
        let origin = self.next_origin(now_ms());
        if hub_wire::check_name(channel).is_ok() {
            self.deliver(CHANNEL, channel, payload, origin);
        } else {
            self.deliver_to_patterns(&Message {
                generation: self.generation,
                origin,
                channel,
                payload,
                ..Message::default()
            });
        }
        true
    }

    /// Whether a message of the hub needs `announce`. If not, this call has numbered it.
    ///
    /// There is a keyspace channel for every key, so only those are numbered that have had a subscriber.
    #[inline]
    pub fn is_watched(&mut self, channel: &[u8]) -> bool {
        let replays = self.limits.replay_messages > 0 || self.limits.replay_seconds > 0;
        self.topic.clear();
        self.topic.push(CHANNEL);
        self.topic.extend_from_slice(channel);
        self.topic.push(0);
        let table = &self.table;
        let has_subscriber = !table.topics.is_empty() && table.topics.contains_key(&self.topic);
        if replays || has_subscriber || !table.prefixes.is_empty() || table.patterns.has_match(channel) {
            return true;
        }
        let Some(tracked) = self.tracked.get_mut(&self.topic) else {
            return !channel.starts_with(KEYSPACE_PREFIX);
        };
        (tracked.seq, tracked.messages) = (tracked.seq.wrapping_add(1), tracked.messages + 1);
        false
    }

    /// Delivers a message from another hub. False if it has been here before or has come too far.
    pub fn take(&mut self, kind: u8, channel: &[u8], payload: &[u8], origin: Origin) -> bool {
        let key = (origin.hub, origin.number);
        if origin.hub == self.generation || origin.hops > self.limits.hops || self.seen.contains(&key) {
            self.counts.cut += 1;
            return false;
        }
        self.seen.insert(key);
        if self.seen.len() > self.limits.seen_messages {
            self.seen.pop_front();
        }
        self.deliver(kind, channel, payload, origin);
        true
    }

    /// Advances a topic by messages that an upstream sent in vain, so that subscribers see the gap.
    pub fn skip(&mut self, topic: &[u8], count: u64) {
        self.counts.missed_upstream = self.counts.missed_upstream.saturating_add(count);
        let seq = if topic.first() != Some(&PATTERN) {
            &mut self.track(topic).seq
        } else if let Some(entry) = self.table.topics.get_mut(topic) {
            &mut entry.seq
        } else {
            return;
        };
        *seq = seq.wrapping_add(count);
    }

    /// As `skip`, for a channel and all patterns that match it.
    pub fn skip_channel(&mut self, channel: &[u8], count: u64) {
        self.skip(&hub_wire::topic_of(CHANNEL, channel), count);
        self.skip_patterns(channel, count);
    }

    /// Advances the patterns that match a channel. False if there are none.
    fn skip_patterns(&mut self, channel: &[u8], count: u64) -> bool {
        let patterns = self.table.matching(channel, &self.limits);
        for pattern in patterns.iter() {
            let entry = &mut self.table.topics[&**pattern];
            entry.seq = entry.seq.wrapping_add(count);
        }
        !patterns.is_empty()
    }

    /// Counts messages that a subscriber has lost.
    pub fn count_dropped(&mut self, topic: &[u8], count: u64) {
        self.counts.dropped = self.counts.dropped.saturating_add(count);
        if let Some(channel) = self.tracked.get_mut(topic) {
            channel.dropped = channel.dropped.saturating_add(count);
        }
    }

    fn next_origin(&mut self, unix_ms: u64) -> Origin {
        self.number += 1;
        Origin {
            hub: self.generation,
            number: self.number,
            hops: 0,
            unix_ms,
        }
    }

    fn deliver(&mut self, kind: u8, channel: &[u8], payload: &[u8], origin: Origin) -> u64 {
        let mut topic = take(&mut self.topic);
        topic.clear();
        topic.push(kind);
        topic.extend_from_slice(channel);
        topic.push(0);
        let tracked = self.track(&topic);
        tracked.seq = tracked.seq.wrapping_add(1);
        tracked.messages += 1;
        let seq = tracked.seq;
        let message = Message {
            kind,
            flags: 0,
            seq,
            topic_seq: seq,
            generation: self.generation,
            origin,
            channel,
            payload,
        };
        let (receivers, links) = self
            .table
            .topics
            .get(&topic)
            .map_or((0, 0), |entry| (entry.count, entry.links));
        if receivers > 0 || !self.table.prefixes.is_empty() {
            self.send(&topic, &message);
        }
        if self.limits.replay_messages > 0 || self.limits.replay_seconds > 0 {
            let mut frame = Vec::with_capacity(topic.len() + hub_wire::HEADER_BYTES + channel.len() + payload.len());
            frame.extend_from_slice(&topic);
            message.write(&mut frame);
            self.replay.add(&topic, seq, origin.unix_ms, frame, &self.limits);
        }
        self.topic = topic;
        self.counts.delivered += receivers;
        let by_pattern = if kind == CHANNEL {
            self.deliver_to_patterns(&message)
        } else {
            0
        };
        receivers - links + by_pattern
    }

    /// Returns the number of clients' subscriptions that match.
    fn deliver_to_patterns(&mut self, message: &Message) -> u64 {
        if self.table.patterns.count == 0 {
            return 0;
        }
        let mut clients = 0;
        for pattern in self.table.matching(message.channel, &self.limits).iter() {
            let entry = &mut self.table.topics[&**pattern];
            entry.seq = entry.seq.wrapping_add(1);
            clients += entry.clients();
            self.counts.delivered += entry.count;
            let topic_seq = entry.seq;
            self.send(
                pattern,
                &Message {
                    kind: PATTERN,
                    topic_seq,
                    ..*message
                },
            );
        }
        clients
    }

    fn track(&mut self, topic: &[u8]) -> &mut Channel {
        if !self.tracked.contains_key(topic) {
            // Forgets the oldest channel without subscribers.
            while self.tracked.len() >= self.limits.tracked_channels + self.table.topics.len() {
                let Some((oldest, channel)) = self.tracked.pop_front() else {
                    break;
                };
                if !self.table.topics.contains_key(&oldest) {
                    // The next messages of a keyspace channel get no number, so a returning subscriber has to see a gap.
                    self.floor = self.floor.max(channel.seq.saturating_add(is_keyspace(&oldest).into()));
                    self.counts.forgotten_channels += 1;
                    break;
                }
                self.tracked.insert(oldest, channel);
            }
            self.tracked.insert(
                topic.to_vec(),
                Channel {
                    seq: self.floor,
                    ..Channel::default()
                },
            );
        }
        &mut self.tracked[topic]
    }

    /// Consecutive messages of one topic share a frame.
    fn send(&mut self, topic: &[u8], message: &Message) {
        let is_open = self.frame.get(PREFIX_BYTES..PREFIX_BYTES + self.frame_topic_bytes) == Some(topic);
        if !is_open || self.frame.len() > PREFIX_BYTES + topic.len() + FRAME_BYTES_MAX {
            self.end_frame();
            hub_wire::begin_record(&mut self.frame, FRAME);
            self.frame.extend_from_slice(topic);
            self.frame_topic_bytes = topic.len();
        }
        message.write(&mut self.frame);
        self.frame_messages += 1;
    }

    /// Queues the frame that is being filled for its subscribers.
    pub fn end_frame(&mut self) {
        if self.frame.is_empty() {
            return;
        }
        let (mut frame, messages) = (take(&mut self.frame), take(&mut self.frame_messages));
        hub_wire::end_record(&mut frame, 0);
        let topic = &frame[PREFIX_BYTES..][..self.frame_topic_bytes];
        let entry = self.table.topics.get(topic);
        let is_remote = entry.is_some_and(|entry| entry.remote > 0) || !self.table.prefixes.is_empty();
        if is_remote && self.work_bytes < WORK_QUEUES_MAX * self.limits.queue_bytes {
            self.work_bytes += frame.len();
            self.work.push(Work::Frame(frame[PREFIX_BYTES..].to_vec()));
        }
        if let Some(entry) = entry.filter(|entry| !entry.peers.is_empty()) {
            let record = Arc::from(&frame[..]);
            let full: Vec<_> = entry
                .peers
                .iter()
                .copied()
                .filter(|&fd| self.peers.put(fd, &record, true))
                .collect();
            for fd in full.into_iter().filter(|_| messages > 0) {
                self.count_dropped(topic, messages);
                self.notify_dropped(fd, topic);
            }
        }
        frame.clear();
        frame.shrink_to(hub_wire::KEPT_BYTES);
        self.frame = frame;
    }

    /// The clients of a multiplexed connection see no sequence numbers, so their gateway has to learn of a loss.
    fn notify_dropped(&mut self, fd: RawFd, topic: &[u8]) {
        if self
            .peers
            .get(fd)
            .is_some_and(|peer| peer.gaps.insert(topic.to_vec(), ()).is_none())
        {
            let flags = hub_wire::DROPPED | hub_wire::FOREIGN;
            let record = frame_record(
                topic,
                &Message {
                    flags,
                    ..self.status(topic)
                },
            );
            self.peers.put(fd, &record.into(), false);
        }
    }

    /// Adds a subscription or probe of a stream connection, or else of a ZeroMQ socket.
    ///
    /// It also keeps one to another set's shard channel: the subscriber may have learned of a slot move before this hub.
    pub fn subscribe(&mut self, from: Option<RawFd>, topic: &[u8]) {
        self.end_frame();
        let (topic, is_link) = from.map_or_else(|| hub_wire::split_link(topic), |_| (topic, false));
        let is_probe = topic.first() == Some(&PROBE);
        if is_keyspace(topic) && topic.len() <= TOPIC_BYTES_MAX {
            self.track(topic);
        }
        let holders = if is_probe {
            from.map(|_| self.probes.entry(topic.to_vec()).or_insert_with(Vec::new))
        } else if let Some(entry) = self.table.add(topic, &self.limits) {
            entry.remote += from.is_none() as u64;
            entry.links += is_link as u64;
            if entry.count == 1 && self.is_linked {
                self.work.push(Work::FirstSubscriber(topic.to_vec()));
            }
            Some(&mut entry.peers)
        } else {
            self.counts.refused_subscriptions += 1;
            if self.counts.refused_subscriptions.is_power_of_two() {
                self.work.push(Work::Refused(self.counts.refused_subscriptions));
            }
            return;
        };
        if let (Some(fd), Some(holders), Some(peer)) = (from, holders, from.and_then(|fd| self.peers.get(fd))) {
            let times = peer.topics.entry(topic.to_vec()).or_insert(0);
            *times += 1;
            peer.gaps.remove(topic);
            if *times == 1 {
                holders.push(fd);
            }
        }
        if is_probe && self.is_linked {
            self.work.push(Work::Probe(topic.to_vec()));
        } else if is_probe {
            self.answer_probe(topic, from.is_none());
        }
    }

    /// Takes back one `subscribe`. Unknown and refused subscriptions are ignored.
    pub fn unsubscribe(&mut self, from: Option<RawFd>, topic: &[u8]) {
        self.end_frame();
        let (topic, is_link) = from.map_or_else(|| hub_wire::split_link(topic), |_| (topic, false));
        let mut leaving = None;
        if let Some(fd) = from {
            let Some(topics) = self.peers.get(fd).map(|peer| &mut peer.topics) else {
                return;
            };
            match topics.get_mut(topic) {
                None => return,
                Some(1) => leaving = topics.remove(topic).and(from),
                Some(times) => *times -= 1,
            }
        } else {
            let held = |entry: &Topic| if is_link { entry.links } else { entry.remote - entry.links };
            let Some(entry) = self.table.get(topic).filter(|entry| held(entry) > 0) else {
                return;
            };
            entry.remote -= 1;
            entry.links -= is_link as u64;
        }
        self.release(topic, 1, leaving);
    }

    pub fn disconnect(&mut self, fd: RawFd) {
        self.end_frame();
        for (topic, times) in self.peers.remove(fd).into_iter().flat_map(|peer| peer.topics) {
            self.release(&topic, times, Some(fd));
        }
    }

    /// `leaving` is a connection that no longer holds the topic.
    fn release(&mut self, topic: &[u8], times: u64, leaving: Option<RawFd>) {
        if let Some(holders) = self.probes.get_mut(topic) {
            holders.retain(|&fd| Some(fd) != leaving);
            if holders.is_empty() {
                self.probes.remove(topic);
            }
        } else if let Some(entry) = self.table.get(topic) {
            entry.peers.retain(|&fd| Some(fd) != leaving);
            if self.table.remove(topic, times) && self.is_linked {
                self.work.push(Work::LastSubscriber(topic.to_vec()));
            }
        }
    }

    /// Tells a subscriber, in order with the messages, its topic's sequence number. A malformed probe gets no answer.
    pub fn answer_probe(&mut self, probe: &[u8], to_remote: bool) {
        let Some(topic) = probe
            .get(PROBE_BYTES..)
            .filter(|topic| hub_wire::is_whole(topic) && topic.len() <= TOPIC_BYTES_MAX)
        else {
            return;
        };
        self.end_frame();
        let record = frame_record(probe, &self.status(topic));
        if to_remote {
            self.work.push(Work::Frame(record[PREFIX_BYTES..].to_vec()));
        }
        let record = record.into();
        for &fd in self.probes.get(probe).into_iter().flatten() {
            self.peers.put(fd, &record, false);
        }
    }

    /// Sends the subscribers of other sets' shard channels a refusal under the topic itself. False if there are none.
    pub fn notify_foreign(&mut self) -> bool {
        let topics = self.table.topics.keys();
        let foreign = topics.filter(|topic| self.is_foreign(topic[0], hub_wire::name_of(topic)));
        let foreign: Vec<_> = foreign.cloned().collect();
        for topic in &foreign {
            self.end_frame();
            self.send(topic, &self.status(topic));
            // A full queue that drops the refusal loses no message.
            self.frame_messages = 0;
        }
        self.end_frame();
        !foreign.is_empty()
    }

    /// A topic's sequence number, and whether subscriptions to it are refused.
    fn status<'a>(&self, topic: &'a [u8]) -> Message<'a> {
        let entry = self.table.topics.get(topic);
        let seq = match topic[0] {
            PATTERN => entry.map_or(0, |entry| entry.seq),
            _ => self.tracked.get(topic).map_or(self.floor, |channel| channel.seq),
        };
        Message {
            kind: PROBE,
            flags: match entry {
                _ if self.is_foreign(topic[0], hub_wire::name_of(topic)) => hub_wire::REFUSED | hub_wire::FOREIGN,
                Some(_) => 0,
                None => hub_wire::REFUSED,
            },
            seq,
            topic_seq: seq,
            generation: self.generation,
            origin: Origin {
                hub: self.generation,
                unix_ms: now_ms(),
                ..Origin::default()
            },
            channel: hub_wire::name_of(topic),
            payload: &[],
        }
    }
}
