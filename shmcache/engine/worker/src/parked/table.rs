//! The waiters of a shard and their queues, in the owner's private memory.

use super::request::{Request, Want};
use super::watches::Watches;
use super::{encoded, reply_with, NIL};
use crate::ack::{Ack, Pause};
use crate::commands::latencies::Latencies;
use crate::owner::lease_table::OWN_LINE;
use protocol::lines::Header;
use protocol::Fail;
use shm::clock::monotonic_us;
use shm::layout::line::PARK_WROTE;
use shm::memory::SharedMap;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::Duration;

/// Waiters of one shard.
pub const PARKED_MAX: usize = 65_536;
/// Their commands and their places in queues, together.
pub const PARKED_BYTES_MAX: usize = 64 << 20;
/// What an argument and a place in a queue take besides their own bytes, roughly.
const ARGUMENT_BYTES: usize = 32;
const PLACE_BYTES: usize = 512;
/// Set in the id of another worker's watch, which therefore stands behind all commands.
const WATCH: u64 = 1 << 63;
/// An empty queue keeps its AWAIT for this long, because a consumer repeats its command as soon as it has timed out.
const IDLE_US: u64 = 100_000;
const IDLE_QUEUES_MAX: usize = 1024;

/// The frame that a waiter came in.
#[derive(Clone, Copy)]
pub struct Origin {
    pub line: u64,
    pub header: Header,
    pub ack: Ack,
    pub reply_room: protocol::reply::ReplyRoom,
}

impl Origin {
    fn request(&self) -> u64 {
        u64::from_le_bytes(self.header[8..16].try_into().expect("eight bytes"))
    }
}

/// A reply that `serving/parked_replies.rs` has yet to send or hold.
pub struct Reply {
    pub origin: Origin,
    pub payload: Vec<u8>,
    /// The epoch of the primary lease in which the command wrote; None if it wrote nothing.
    pub lease: Option<u64>,
    /// Other shards that it wrote in.
    pub rests: Vec<u16>,
}

/// Names a queue.
#[derive(Clone, PartialEq)]
pub(super) struct Topic {
    pub key: Arc<[u8]>,
    pub want: Want,
    /// The key's shard, unless it is this one.
    pub shard: Option<u16>,
}

pub(super) struct Waiter {
    pub request: Request,
    /// One for each of `request.awaited`.
    pub topics: Vec<Topic>,
    pub origin: Origin,
    until_us: u64,
    bytes: usize,
}

#[derive(Default)]
pub(super) struct Queue {
    pub ids: BTreeSet<u64>,
    /// The request id of its AWAIT at the key's shard, while one is out.
    pub watch: Option<u64>,
    is_deferred: bool,
}

#[derive(Default)]
struct Awaited {
    queues: BTreeMap<Want, Queue>,
    is_remote: bool,
    is_ready: bool,
}

#[derive(Default)]
pub struct Parked {
    keys: HashMap<Arc<[u8]>, Awaited>,
    /// Keys that were written since their queues were served, in the order of the writes.
    ready: VecDeque<Arc<[u8]>>,
    /// Queues to be served between frames, each with the most waiters that can succeed.
    deferred: VecDeque<(Topic, u64)>,
    /// By id, which grows in the order of arrival.
    waiters: HashMap<u64, Arc<Waiter>>,
    /// (line, request id, id)
    requests: BTreeSet<(u64, u64, u64)>,
    /// (when, id)
    timeouts: BTreeSet<(u64, u64)>,
    /// Queues that were left empty with an AWAIT out, and when they are to be removed unless they have waiters again.
    idle: VecDeque<(u64, Topic)>,
    last_id: u64,
    bytes: usize,
    pub(super) watches: Watches,
    pub(super) uncounted: Option<Box<Latencies>>,
    pub(super) is_serving: bool,
    pub(crate) is_draining: bool,
    /// `Lines::note_pause` keeps it current.
    pub(crate) pause: Pause,
    /// PARK frames, with their commands, whose first attempt waits for a claim.
    pub(super) unclaimed: VecDeque<(Origin, Vec<u8>)>,
    /// Since when these, or the deferred queues, wait for one; else 0.
    pub(crate) claim_since: u64,
    pub replies: Vec<Reply>,
    /// The memory of each open line.
    lines: HashMap<u64, Arc<SharedMap>>,
}

impl Parked {
    /// To be called for each record of a key.
    #[inline]
    pub fn touch(&mut self, key: &[u8]) {
        if self.is_awaited(key) {
            self.mark_ready(key.into());
        }
    }

    /// Whether a waiter's command is running.
    #[inline]
    pub fn is_serving(&self) -> bool {
        self.is_serving
    }

    pub fn touch_all(&mut self) {
        let keys: Vec<_> = self.keys.keys().cloned().collect();
        keys.into_iter().for_each(|key| self.mark_ready(key));
    }

    #[inline]
    pub fn is_awaited(&self, key: &[u8]) -> bool {
        !self.keys.is_empty() && self.keys.contains_key(key)
    }

    fn mark_ready(&mut self, key: Arc<[u8]>) {
        if let Some(awaited) = self
            .keys
            .get_mut(&key)
            .filter(|awaited| !awaited.is_remote && !awaited.is_ready)
        {
            awaited.is_ready = true;
            self.ready.push_back(key);
        }
    }

    #[inline]
    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// The queues of the next ready key.
    pub(super) fn next_ready(&mut self) -> Option<Vec<Topic>> {
        let key = self.ready.pop_front()?;
        let Some(awaited) = self.keys.get_mut(&key) else {
            return Some(Vec::new());
        };
        awaited.is_ready = false;
        let topic = |want: &Want| Topic {
            key: key.clone(),
            want: want.clone(),
            shard: None,
        };
        Some(awaited.queues.keys().map(topic).collect())
    }

    /// Whether a waiter that needs another shard is due, and has not asked for its claim yet.
    pub fn has_deferred(&self) -> bool {
        !self.deferred.is_empty() && self.claim_since == 0
    }

    /// The lines that have waiters.
    pub fn waiting_lines(&self) -> impl Iterator<Item = u64> + '_ {
        let first_from = |line| self.requests.range((line, 0, 0)..).next().map(|request| request.0);
        std::iter::successors(first_from(0), move |line| first_from(line.checked_add(1)?))
    }

    /// How long the worker may sleep before `Owner::serve_parked`, or `replies`, needs it; None: indefinitely.
    #[inline]
    pub fn due_in(&self) -> Option<Duration> {
        if self.has_ready() || self.has_deferred() || !self.replies.is_empty() {
            return Some(Duration::ZERO);
        }
        let timeout = self.timeouts.first().map(|first| first.0);
        let until_us = timeout.into_iter().chain(self.idle.front().map(|first| first.0)).min()?;
        Some(Duration::from_micros(until_us.saturating_sub(monotonic_us())))
    }

    /// The commands that wait for a key or a claim, and the keys of this shard that commands of any shard wait for.
    pub fn counts(&self) -> (usize, usize) {
        let commands = self.waiters.keys().filter(|&id| id & WATCH == 0).count();
        let keys = self.keys.values().filter(|awaited| !awaited.is_remote).count();
        (commands + self.unclaimed.len(), keys)
    }

    pub(super) fn add(&mut self, origin: Origin, request: Request, topics: Vec<Topic>) -> Result<(), Fail> {
        // A place has copies of the key and of the group's name.
        let place_bytes = |topic: &Topic| {
            PLACE_BYTES
                + topic.key.len()
                + if let Want::Group(name) = &topic.want {
                    3 * name.len()
                } else {
                    0
                }
        };
        let arguments = request.args.iter().map(|arg| ARGUMENT_BYTES + arg.len());
        let bytes = arguments.chain(topics.iter().map(place_bytes)).sum::<usize>();
        if self.waiters.len() >= PARKED_MAX || self.bytes + bytes > PARKED_BYTES_MAX {
            let megabytes = PARKED_BYTES_MAX >> 20;
            return Err(Fail::new(
                "LIMIT",
                format!("a shard holds at most {PARKED_MAX} blocked commands, of {megabytes} MB together"),
            ));
        }
        self.last_id += 1;
        self.bytes += bytes;
        let id = self.last_id | if request.is_watch { WATCH } else { 0 };
        for topic in &topics {
            let awaited = self.keys.entry(topic.key.clone()).or_default();
            awaited.is_remote = topic.shard.is_some();
            awaited.queues.entry(topic.want.clone()).or_default().ids.insert(id);
        }
        // The worker need not wake up for these.
        while self.idle.back().is_some_and(|(_, idle)| topics.contains(idle)) {
            self.idle.pop_back();
        }
        let until_us = monotonic_us().saturating_add(request.timeout_ms.saturating_mul(1000));
        if request.timeout_ms > 0 {
            self.timeouts.insert((until_us, id));
        }
        self.requests.insert((origin.line, origin.request(), id));
        let waiter = Waiter {
            request,
            topics,
            origin,
            until_us,
            bytes,
        };
        self.waiters.insert(id, Arc::new(waiter));
        Ok(())
    }

    fn remove(&mut self, id: u64) -> Option<Arc<Waiter>> {
        let waiter = self.waiters.remove(&id)?;
        self.bytes -= waiter.bytes;
        self.timeouts.remove(&(waiter.until_us, id));
        self.requests.remove(&(waiter.origin.line, waiter.origin.request(), id));
        for topic in &waiter.topics {
            // A command may name a key twice.
            let Some(queue) = self.queue(topic) else { continue };
            let is_left = queue.ids.remove(&id) && queue.ids.is_empty();
            if is_left && queue.watch.is_some() && self.idle.len() < IDLE_QUEUES_MAX {
                self.idle.push_back((monotonic_us() + IDLE_US, topic.clone()));
            } else if is_left {
                self.remove_if_empty(topic);
            }
        }
        Some(waiter)
    }

    fn remove_if_empty(&mut self, topic: &Topic) {
        let Some(awaited) = self.keys.get_mut(&topic.key) else {
            return;
        };
        if let Some(queue) = awaited.queues.get(&topic.want).filter(|queue| queue.ids.is_empty()) {
            queue.watch.inspect(|&watch| self.watches.cancel(watch));
            awaited.queues.remove(&topic.want);
        }
        if awaited.queues.is_empty() {
            self.keys.remove(&topic.key);
        }
    }

    pub(super) fn queue(&mut self, topic: &Topic) -> Option<&mut Queue> {
        self.keys.get_mut(&topic.key)?.queues.get_mut(&topic.want)
    }

    pub(super) fn first(&mut self, topic: &Topic) -> Option<(u64, Arc<Waiter>)> {
        let id = *self.queue(topic)?.ids.first()?;
        Some((id, self.waiters[&id].clone()))
    }

    pub(super) fn defer(&mut self, topic: &Topic, most: u64) {
        if self
            .queue(topic)
            .is_some_and(|queue| !std::mem::replace(&mut queue.is_deferred, true))
        {
            self.deferred.push_back((topic.clone(), most));
        }
    }

    pub(super) fn next_deferred(&mut self) -> Option<(Topic, u64)> {
        let next = self.deferred.pop_front()?;
        if let Some(queue) = self.queue(&next.0) {
            queue.is_deferred = false;
        }
        Some(next)
    }

    pub(super) fn find(&self, line: u64, request: u64) -> Option<u64> {
        Some(self.requests.range((line, request, 0)..=(line, request, u64::MAX)).next()?.2)
    }

    /// End a wait with its command's result; `lease` and `rests` as in `Reply`.
    pub(super) fn finish(&mut self, id: u64, result: &[u8], lease: Option<u64>, rests: Vec<u16>) {
        if let Some(waiter) = self.remove(id) {
            self.replies.push(Reply {
                origin: waiter.origin,
                payload: reply_with(result),
                lease,
                rests,
            });
        }
    }

    /// End a wait that has written nothing.
    pub(super) fn answer(&mut self, id: u64, result: &[u8]) {
        self.finish(id, result, None, Vec::new());
    }

    /// End the waits for which there is an error, in the order of their arrival.
    pub(super) fn fail_where(&mut self, error: impl Fn(&Waiter) -> Option<Fail>) {
        let failed: BTreeMap<u64, Fail> = self
            .waiters
            .iter()
            .filter_map(|(&id, waiter)| Some((id, error(waiter)?)))
            .collect();
        failed.into_iter().for_each(|(id, fail)| self.answer(id, &encoded(&fail)));
    }

    pub(super) fn expire(&mut self) {
        while self.idle.front().is_some_and(|(until_us, _)| *until_us <= monotonic_us()) {
            let (_, topic) = self.idle.pop_front().expect("there is one");
            self.remove_if_empty(&topic);
        }
        while let Some(&(_, id)) = self.timeouts.first().filter(|(until_us, _)| *until_us <= monotonic_us()) {
            let waiter = self.waiters[&id].clone();
            match waiter
                .topics
                .iter()
                .any(|topic| self.queue(topic).is_some_and(|queue| queue.is_deferred))
            {
                // Its key is ready, so nil would be wrong.
                true => self.answer(id, &super::encoded(&super::unavailable("the command's shards are busy"))),
                false => self.answer(id, NIL),
            }
        }
    }

    pub fn add_line(&mut self, line: u64, memory: Arc<SharedMap>) {
        self.lines.insert(line, memory);
    }

    pub(super) fn has_line(&self, line: u64) -> bool {
        line == OWN_LINE || self.lines.contains_key(&line)
    }

    /// Tell a request's line that it is about to write. Returns the function that takes this back.
    pub(super) fn announce_write(&self, origin: &Origin) -> impl FnOnce() + use<> {
        let memory = self.lines.get(&origin.line).cloned();
        let before = memory
            .as_ref()
            .map(|memory| memory.word(PARK_WROTE).fetch_max(origin.request(), Ordering::SeqCst));
        move || {
            if let Some((memory, before)) = memory.zip(before) {
                memory.word(PARK_WROTE).store(before, Ordering::SeqCst);
            }
        }
    }

    /// Cancel the waiters of a line that has ended.
    pub fn end_line(&mut self, line: u64) {
        self.lines.remove(&line);
        self.unclaimed.retain(|(origin, _)| origin.line != line);
        while let Some(&(.., id)) = self.requests.range((line, 0, 0)..=(line, u64::MAX, u64::MAX)).next() {
            self.remove(id);
        }
    }
}
