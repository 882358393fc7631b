//! Waiting for keys of other shards.
//!
//! For each queue of such a key, the worker parks one `AWAIT` at the key's shard, on a line that carries nothing else.
//! AWAIT takes nothing, and is answered as soon as the key is ready, also if it already is: no wake-up is lost between
//! an attempt and the next AWAIT. Its result is the number of elements, so that no more waiters are tried than can succeed.

use super::request::Want;
use super::table::{Parked, Queue, Topic};
use super::{encoded, unavailable};
use crate::cross::peers::batch;
use crate::cross::Answer;
use crate::owner::Owner;
use protocol::lines::{header, Header, Line};
use std::collections::HashMap;
use std::os::fd::{AsRawFd, RawFd};

#[derive(Default)]
pub(super) struct Watches {
    /// By shard.
    lines: HashMap<u16, Line>,
    /// Shards whose line the worker's epoll does not have yet.
    unregistered: Vec<u16>,
    /// Shards whose line had no room for a frame, and has not been asked to ring when it has.
    unpushed: Vec<u16>,
    /// By request id.
    topics: HashMap<u64, Topic>,
    last_request: u64,
}

impl Watches {
    fn send(&mut self, shard: u16, request: u64, payload: &[u8]) {
        let Some(line) = self.lines.get_mut(&shard) else { return };
        let mut frame = Header::default();
        (frame[0], frame[1]) = (header::VERSION, header::READ_ONLY);
        frame[8..16].copy_from_slice(&request.to_le_bytes());
        // `Parked::hear` sees the end of the line.
        if line.send(&frame, payload).is_ok() && !line.is_pushed() && !self.unpushed.contains(&shard) {
            self.unpushed.push(shard);
        }
    }

    pub fn cancel(&mut self, request: u64) {
        if let Some(shard) = self.topics.remove(&request).and_then(|topic| topic.shard) {
            self.send(
                shard,
                0,
                &batch(&[&[b"UNPARK", itoa::Buffer::new().format(request).as_bytes()]]),
            );
        }
    }
}

impl Owner {
    /// Park an AWAIT for a queue of another shard's key, unless the queue is empty or has one.
    pub(super) fn watch(&mut self, topic: &Topic) {
        let Some(shard) = topic.shard else { return };
        let needs_none = |queue: &mut Queue| queue.ids.is_empty() || queue.watch.is_some();
        if self.parked.queue(topic).is_none_or(needs_none) {
            return;
        }
        if !self.parked.watches.lines.contains_key(&shard) {
            let Some(line) = self.open_line(shard) else {
                return self.parked.refuse(topic);
            };
            self.parked.watches.lines.insert(shard, line);
            self.parked.watches.unregistered.push(shard);
        }
        let watches = &mut self.parked.watches;
        watches.last_request += 1;
        let (request, (kind, argument)) = (watches.last_request, topic.want.words());
        watches.topics.insert(request, topic.clone());
        watches.send(
            shard,
            request,
            &batch(&[&[b"PARK"], &[b"AWAIT", &topic.key, kind, &argument]]),
        );
        self.parked.queue(topic).expect("it was seen").watch = Some(request);
    }
}

impl Parked {
    /// Give `register` the descriptors of new lines, for which `hear` is to be called. To be called before the worker sleeps.
    #[inline]
    pub fn prepare_sleep(&mut self, mut register: impl FnMut(RawFd) -> bool) {
        while let Some(shard) = self.watches.unregistered.pop() {
            match self
                .watches
                .lines
                .get(&shard)
                .is_some_and(|line| register(line.bell().as_raw_fd()))
            {
                true => self.take_replies(shard),
                false => self.lose_line(shard),
            }
        }
        while let Some(shard) = self.watches.unpushed.pop() {
            self.take_replies(shard);
        }
    }

    /// The epoll has reported a descriptor. False if it is not that of a line with watches.
    pub fn hear(&mut self, fd: RawFd) -> bool {
        let found = self.watches.lines.iter().find(|(_, line)| line.bell().as_raw_fd() == fd);
        found
            .map(|(&shard, _)| shard)
            .inspect(|&shard| self.take_replies(shard))
            .is_some()
    }

    /// Empty a line, after which the other worker rings for its next reply.
    fn take_replies(&mut self, shard: u16) {
        while let Some(line) = self.watches.lines.get_mut(&shard) {
            match line.take() {
                Ok(None) => break,
                Ok(Some(place)) => {
                    let (frame, payload) = line.frame(place);
                    let request = u64::from_le_bytes(frame[8..16].try_into().expect("eight bytes"));
                    let result = Answer::all(payload).ok().and_then(|mut results| results.pop());
                    self.end_watch(request, result);
                }
                Err(_) => self.lose_line(shard),
            }
        }
    }

    fn lose_line(&mut self, shard: u16) {
        self.watches.lines.remove(&shard);
        let lost = self.watches.topics.iter().filter(|(_, topic)| topic.shard == Some(shard));
        let lost: Vec<u64> = lost.map(|(&request, _)| request).collect();
        lost.into_iter().for_each(|request| self.end_watch(request, None));
    }

    fn end_watch(&mut self, request: u64, result: Option<Answer>) {
        let Some(topic) = self.watches.topics.remove(&request) else {
            return;
        };
        self.queue(&topic).expect("a removed queue cancels its watch").watch = None;
        match (result, &topic.want) {
            (Some(Answer::Int(elements)), Want::List | Want::Zset) => self.defer(&topic, elements as u64),
            (Some(Answer::Int(_)), _) => self.defer(&topic, u64::MAX),
            _ => self.refuse(&topic),
        }
    }

    /// End the waits of a queue whose key cannot be watched. Their senders repeat them.
    fn refuse(&mut self, topic: &Topic) {
        let error = encoded(&unavailable("another shard that the command waits for is not available"));
        while let Some((id, _)) = self.first(topic) {
            self.answer(id, &error);
        }
    }
}
