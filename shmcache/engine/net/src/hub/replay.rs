//! The newest messages of each channel, for late subscribers. Limited by count per channel, by age, and by bytes in all.

use super::{Limits, Names};
use std::collections::{BTreeMap, VecDeque};

struct Kept {
    id: u64,
    seq: u64,
    unix_ms: u64,
    frame: Vec<u8>,
}

#[derive(Default)]
pub struct Replay {
    by_topic: Names<VecDeque<Kept>>,
    /// The topic of every kept message by its id, which is the order of arrival.
    order: BTreeMap<u64, Vec<u8>>,
    last_id: u64,
    pub bytes: usize,
}

impl Replay {
    pub fn count(&self) -> usize {
        self.order.len()
    }

    pub fn add(&mut self, topic: &[u8], seq: u64, unix_ms: u64, frame: Vec<u8>, limits: &Limits) {
        if frame.len() > limits.replay_bytes {
            return;
        }
        self.last_id += 1;
        self.bytes += frame.len();
        self.order.insert(self.last_id, topic.to_vec());
        let kept = self.by_topic.entry(topic.to_vec()).or_insert_with(VecDeque::new);
        kept.push_back(Kept {
            id: self.last_id,
            seq,
            unix_ms,
            frame,
        });
        if limits.replay_messages > 0 && kept.len() > limits.replay_messages {
            let id = kept[0].id;
            self.remove(id);
        }
        while let Some((&id, _)) = self.order.first_key_value().filter(|_| self.bytes > limits.replay_bytes) {
            self.remove(id);
        }
    }

    pub fn expire(&mut self, now_ms: u64, limits: &Limits) {
        let until_ms = now_ms.saturating_sub(limits.replay_seconds * 1000);
        while let Some((&id, topic)) = self.order.first_key_value() {
            if limits.replay_seconds == 0 || self.by_topic[topic][0].unix_ms > until_ms {
                break;
            }
            self.remove(id);
        }
    }

    /// Of the newest `messages` (0: all) up to `upto` and not older than `oldest_ms`: those behind `after`, oldest first.
    pub fn select(
        &self,
        topic: &[u8],
        upto: u64,
        messages: u64,
        oldest_ms: u64,
        after: u64,
    ) -> impl Iterator<Item = &[u8]> + use<'_> {
        let all = self.by_topic.get(topic).into_iter().flatten();
        let fitting = all.filter(move |kept| kept.seq <= upto && kept.unix_ms >= oldest_ms);
        let older = if messages == 0 {
            0
        } else {
            fitting.clone().count().saturating_sub(messages as usize)
        };
        fitting
            .skip(older)
            .filter(move |kept| kept.seq > after)
            .map(|kept| &kept.frame[..])
    }

    /// The message must be the oldest of its channel.
    fn remove(&mut self, id: u64) {
        let topic = self.order.remove(&id).expect("every message is in the order");
        let kept = &mut self.by_topic[&topic];
        self.bytes -= kept.pop_front().map_or(0, |oldest| oldest.frame.len());
        if kept.is_empty() {
            self.by_topic.remove(&topic);
        }
    }
}
