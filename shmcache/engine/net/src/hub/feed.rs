//! One non-blocking connection to the hub for all clients of an I/O thread of the Redis port.
//!
//! The thread calls `flush` at the end of each turn, and `receive` when the descriptor is readable or `has_events`.
//! Every ticket is answered exactly once, by `receive` or `expire`. Publications are answered in order. A subscription may be
//! confirmed later than the publications behind it, because the hub first asks its upstream.

use protocol::hub_wire::{Records, FRAME, PROBE, PROBE_BYTES, REQUEST, SUBSCRIBE, UNSUBSCRIBE};
use protocol::lines::Header;
use protocol::reply::Sink;
use protocol::results::{Results, Value};
use protocol::{hub_wire, Fail};
use shm::name_sets::NameHashes;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::io::{self, ErrorKind, Write};
use std::mem::take;
use std::net::Shutdown;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const BATCH_COMMANDS_MAX: u16 = 4_096;
/// A batch of this size takes no further command.
const BATCH_BYTES_MAX: usize = 256 << 10;
/// While the hub leaves this much unread, new publications and subscriptions fail.
const UNSENT_BYTES_MAX: usize = 1 << 30;
/// Of one `receive`, so that a flood of messages does not starve the thread's connections.
const READS_MAX: usize = 16;

#[derive(Debug, PartialEq)]
pub enum Event<'a> {
    Published {
        ticket: u64,
        result: Result<i64, Fail>,
    },
    /// Precedes the client's first message of the topic. Also answers `sync`.
    Subscribed {
        ticket: u64,
        result: Result<(), Fail>,
    },
    /// `topic` is the subscribed name or pattern.
    Message {
        kind: u8,
        topic: &'a [u8],
        channel: &'a [u8],
        payload: &'a [u8],
        clients: &'a [u32],
    },
    /// The hub has dropped messages for these clients.
    Dropped {
        clients: &'a [u32],
    },
    /// The descriptor is closed and pending tickets have been answered. Confirmed subscriptions return with `connect`.
    Lost,
}

/// A command of a batch. All but `Publish` are sent as PING, which keeps their answers in order.
enum Asked {
    Publish,
    BadPublish(Fail),
    BadSubscribe(Fail),
    Sync,
}

impl Asked {
    fn answer(self, ticket: u64, result: Result<i64, Fail>) -> Event<'static> {
        match self {
            Asked::Publish => Event::Published { ticket, result },
            Asked::BadPublish(fail) => Event::Published {
                ticket,
                result: Err(fail),
            },
            Asked::BadSubscribe(fail) => Event::Subscribed {
                ticket,
                result: Err(fail),
            },
            Asked::Sync => Event::Subscribed { ticket, result: Ok(()) },
        }
    }
}

struct Batch {
    id: u64,
    commands: u16,
    since: Instant,
}

struct Probe {
    topic: Vec<u8>,
    client: u32,
    ticket: u64,
    since: Instant,
}

#[derive(Default)]
struct Topic {
    clients: Vec<u32>,
    /// Unconfirmed clients, with the nonce of the probe that will confirm each.
    waiting: HashMap<u32, u64>,
}

#[derive(Default)]
pub struct Feed {
    path: PathBuf,
    socket: Option<UnixStream>,
    records: Records,
    /// `receive` stopped before the socket was empty.
    has_unread: bool,
    out: Vec<u8>,
    sent: usize,
    /// When the hub last took a part of a backlog.
    progressed: Option<Instant>,
    /// Position in `out` of the last batch, while it takes more commands.
    open: Option<usize>,
    batches: VecDeque<Batch>,
    asked: VecDeque<(u64, Asked)>,
    /// Answers that did not need the hub.
    ready: Vec<Event<'static>>,
    probes: BTreeMap<u64, Probe>,
    /// The last request id or nonce. It starts at random, because the hub sends a probe's answer to all who use its nonce.
    serial: u64,
    topics: HashMap<Vec<u8>, Topic, NameHashes>,
}

impl Feed {
    pub fn new(path: PathBuf) -> Feed {
        Feed {
            path,
            serial: shm::entropy::random_u64() >> 1,
            ..Feed::default()
        }
    }

    /// Tries once, unless connected. A new connection subscribes to everything again.
    pub fn connect(&mut self) -> bool {
        if self.socket.is_none() {
            let Ok(socket) = UnixStream::connect(&self.path) else {
                return false;
            };
            if socket.set_nonblocking(true).is_err() {
                return false;
            }
            self.socket = Some(socket);
            hub_wire::put_record(&mut self.out, SUBSCRIBE, hub_wire::MULTIPLEXED);
            for (topic, entry) in &self.topics {
                entry
                    .clients
                    .iter()
                    .for_each(|_| hub_wire::put_record(&mut self.out, SUBSCRIBE, topic));
            }
            self.flush();
        }
        true
    }

    pub fn fd(&self) -> Option<RawFd> {
        self.socket.as_ref().map(AsRawFd::as_raw_fd)
    }

    pub fn wants_write(&self) -> bool {
        self.sent < self.out.len()
    }

    /// Whether `receive` has work that the descriptor may not announce.
    pub fn has_events(&self) -> bool {
        self.has_unread || !self.ready.is_empty()
    }

    /// Whether a ticket waits for the hub.
    pub fn is_waiting(&self) -> bool {
        !self.batches.is_empty() || !self.probes.is_empty()
    }

    /// Whether a lost connection is worth restoring before the next command.
    pub fn has_subscriptions(&self) -> bool {
        !self.topics.is_empty()
    }

    pub fn publish(&mut self, is_shard: bool, channel: &[u8], payload: &[u8], ticket: u64) {
        let checked = hub_wire::check_name(channel).and_then(|()| match (payload.len(), hub_wire::PAYLOAD_BYTES_MAX) {
            (bytes, most) if bytes > most => Err(Fail::err(format!(
                "a message of {bytes} bytes is over the maximum of {most} bytes"
            ))),
            _ => self.check_hub(),
        });
        match checked {
            Ok(()) => self.ask(
                ticket,
                Asked::Publish,
                &[if is_shard { b"SPUBLISH" } else { b"PUBLISH" }, channel, payload],
            ),
            Err(fail) => self.ask(ticket, Asked::BadPublish(fail), &[b"PING"]),
        }
    }

    /// Subscribing again to the same name is confirmed, and counts once.
    pub fn subscribe(&mut self, client: u32, kind: u8, name: &[u8], ticket: u64) {
        let topic = hub_wire::topic_of(kind, name);
        let known = self.topics.get(&topic);
        let is_new = !known.is_some_and(|entry| entry.waiting.contains_key(&client) || entry.clients.contains(&client));
        let checked = hub_wire::check_name(name)
            .map_err(|fail| Fail::err(fail.message))
            .and_then(|()| self.check_hub());
        if let Err(fail) = checked {
            return self.ask(ticket, Asked::BadSubscribe(fail), &[b"PING"]);
        }
        self.serial += 1;
        if is_new {
            self.topics
                .entry(topic.clone())
                .or_default()
                .waiting
                .insert(client, self.serial);
            self.put(SUBSCRIBE, &topic);
        }
        self.put(SUBSCRIBE, &probe_topic(self.serial, &topic));
        self.probes.insert(
            self.serial,
            Probe {
                topic,
                client,
                ticket,
                since: Instant::now(),
            },
        );
    }

    /// The client gets no further message of this name. Unknown names are ignored.
    pub fn unsubscribe(&mut self, client: u32, kind: u8, name: &[u8]) {
        let topic = hub_wire::topic_of(kind, name);
        let Some(entry) = self.topics.get_mut(&topic) else { return };
        if entry.waiting.remove(&client).is_none() {
            let Some(at) = entry.clients.iter().position(|&other| other == client) else {
                return;
            };
            entry.clients.swap_remove(at);
        }
        if entry.clients.is_empty() && entry.waiting.is_empty() {
            self.topics.remove(&topic);
        }
        self.put(UNSUBSCRIBE, &topic);
    }

    /// Answered by `Subscribed` once the hub has applied all earlier calls: it no longer counts what was unsubscribed.
    pub fn sync(&mut self, ticket: u64) {
        self.ask(ticket, Asked::Sync, &[b"PING"]);
    }

    /// Sends as much as the socket takes.
    pub fn flush(&mut self) {
        self.close_batch();
        let Some(mut socket) = self.socket.as_ref() else { return };
        let before = self.sent;
        while self.sent < self.out.len() {
            match socket.write(&self.out[self.sent..]) {
                Ok(bytes) => self.sent += bytes,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(_) => {
                    // `receive` finds the end of the stream and reports the loss.
                    let _ = socket.shutdown(Shutdown::Both);
                    (self.sent, self.has_unread) = (self.out.len(), true);
                }
            }
        }
        if self.sent > before && self.wants_write() {
            self.progressed = Some(Instant::now());
        }
        if self.sent >= self.out.len() - self.sent {
            self.out.drain(..take(&mut self.sent));
            if self.out.is_empty() {
                self.out.shrink_to(hub_wire::KEPT_BYTES);
            }
        }
    }

    /// Reports what has arrived. With edge-triggered polling, call it again while `has_events`.
    pub fn receive(&mut self, mut on: impl FnMut(Event)) {
        self.ready.drain(..).for_each(&mut on);
        let mut records = take(&mut self.records);
        if self.read(&mut records, &mut on).is_ok() {
            self.records = records;
            // Answers to probes leave records to send.
            return self.flush();
        }
        (self.socket, self.open, self.out, self.sent, self.has_unread) = (None, None, Vec::new(), 0, false);
        self.give_up(|_| true, "the connection to the hub was lost", &mut on);
        on(Event::Lost);
    }

    /// Fails the tickets that have waited longer than `timeout`, unless the hub is working off a backlog. The connection stays.
    pub fn expire(&mut self, timeout: Duration, mut on: impl FnMut(Event)) {
        self.close_batch();
        if self.progressed.is_none_or(|at| at.elapsed() >= timeout) {
            self.give_up(|since| since.elapsed() >= timeout, "the hub does not answer", &mut on);
        }
    }

    fn give_up(&mut self, is_over: impl Fn(Instant) -> bool, reason: &'static str, on: &mut impl FnMut(Event)) {
        while self.batches.front().is_some_and(|batch| is_over(batch.since)) {
            self.answer_batch(
                || {
                    Err(Fail::new(
                        "OUTCOMEUNKNOWN",
                        format!("{reason}; the message may have been published"),
                    ))
                },
                on,
            );
        }
        while let Some((&nonce, _)) = self.probes.first_key_value().filter(|(_, probe)| is_over(probe.since)) {
            self.answer_probe(nonce, Err(Fail::new("UNAVAILABLE", reason)), on);
        }
    }

    fn check_hub(&self) -> Result<(), Fail> {
        if self.socket.is_none() {
            return Err(Fail::new("UNAVAILABLE", "the hub does not answer"));
        } else if self.out.len() - self.sent > UNSENT_BYTES_MAX {
            let text = format!("the messages that wait for the hub are over the limit of {UNSENT_BYTES_MAX} bytes");
            return Err(Fail::new("UNAVAILABLE", text));
        }
        Ok(())
    }

    fn ask(&mut self, ticket: u64, asked: Asked, words: &[&[u8]]) {
        if !matches!(asked, Asked::Publish) && self.check_hub().is_err() {
            return self.ready.push(asked.answer(ticket, Ok(0)));
        }
        let at = *self.open.get_or_insert_with(|| {
            self.serial += 1;
            self.batches.push_back(Batch {
                id: self.serial,
                commands: 0,
                since: Instant::now(),
            });
            let at = hub_wire::begin_record(&mut self.out, REQUEST);
            self.out.extend_from_slice(&hub_wire::request_header(self.serial));
            // An array whose 16-bit length `close_batch` fills in.
            self.out.extend_from_slice(&[0xdc, 0, 0]);
            at
        });
        self.out.array(words.len());
        words.iter().for_each(|word| self.out.bytes(word));
        self.asked.push_back((ticket, asked));
        let batch = self.batches.back_mut().expect("a batch is open");
        batch.commands += 1;
        if batch.commands == BATCH_COMMANDS_MAX || self.out.len() - at >= BATCH_BYTES_MAX {
            self.close_batch();
        }
    }

    fn close_batch(&mut self) {
        if let (Some(at), Some(batch)) = (self.open.take(), self.batches.back()) {
            let length = at + hub_wire::PREFIX_BYTES + size_of::<Header>() + 1;
            self.out[length..length + 2].copy_from_slice(&batch.commands.to_be_bytes());
            hub_wire::end_record(&mut self.out, at);
        }
    }

    fn put(&mut self, kind: u8, body: &[u8]) {
        if self.socket.is_some() {
            self.close_batch();
            hub_wire::put_record(&mut self.out, kind, body);
        }
    }

    fn read(&mut self, records: &mut Records, on: &mut impl FnMut(Event)) -> io::Result<()> {
        for _ in 0..READS_MAX {
            let Some(socket) = &self.socket else { break };
            // A short read is not the last one: the end of the stream may follow it without a new edge.
            let before = records.buffered();
            self.has_unread = records.read(socket)? || records.buffered() > before;
            while let Some((kind, body)) = records.take()? {
                match kind {
                    REQUEST => self.take_reply(body, on),
                    FRAME => self.take_frame(body, on),
                    _ => None,
                }
                .ok_or(ErrorKind::InvalidData)?;
            }
            if !self.has_unread {
                break;
            }
        }
        Ok(())
    }

    fn take_reply(&mut self, body: &[u8], on: &mut impl FnMut(Event)) -> Option<()> {
        let (head, payload) = body.split_first_chunk()?;
        let mut results = Results(payload);
        let id = hub_wire::request_id(head);
        // An older hub drops replies when its queue is full.
        while self.batches.front().is_some_and(|batch| batch.id < id) {
            self.answer_batch(|| Err(Fail::new("OUTCOMEUNKNOWN", "the hub's reply was lost")), on);
        }
        if self.batches.front().is_none_or(|batch| batch.id != id) {
            return Some(());
        }
        let is_refused = head[1] & protocol::lines::header::ERROR != 0;
        if !is_refused {
            results.array().ok()?;
        }
        let refusal = results;
        let next = || {
            if is_refused {
                results = refusal;
            }
            next_result(&mut results).unwrap_or_else(|| Err(Fail::new("OUTCOMEUNKNOWN", "the hub's reply is malformed")))
        };
        self.answer_batch(next, on);
        Some(())
    }

    fn answer_batch(&mut self, mut next: impl FnMut() -> Result<i64, Fail>, on: &mut impl FnMut(Event)) {
        let commands = self.batches.pop_front().map_or(0, |batch| batch.commands);
        for (ticket, asked) in self.asked.drain(..commands as usize) {
            on(asked.answer(ticket, next()));
        }
    }

    fn take_frame(&mut self, frame: &[u8], on: &mut impl FnMut(Event)) -> Option<()> {
        let (topic, mut rest) = hub_wire::split_topic(frame)?;
        if topic[0] == PROBE {
            // The gateway follows slot moves by its own table, so it ignores refusals with FOREIGN.
            let result = match hub_wire::next_message(&mut rest)?.0 & (hub_wire::REFUSED | hub_wire::FOREIGN) {
                hub_wire::REFUSED => Err(Fail::err(
                    "the hub has reached its subscription limit of 102400 patterns or 10000000 topics",
                )),
                _ => Ok(()),
            };
            self.answer_probe(u64::from_le_bytes(topic[1..PROBE_BYTES].try_into().ok()?), result, on);
        } else if let Some(Topic { clients, .. }) = self.topics.get(topic).filter(|entry| !entry.clients.is_empty()) {
            while !rest.is_empty() {
                let (flags, channel, payload) = hub_wire::next_message(&mut rest)?;
                if flags & hub_wire::DROPPED != 0 {
                    on(Event::Dropped { clients });
                }
                if flags & hub_wire::FOREIGN != 0 {
                    continue;
                }
                on(Event::Message {
                    kind: topic[0],
                    topic: hub_wire::name_of(topic),
                    channel,
                    payload,
                    clients,
                });
            }
        }
        Some(())
    }

    fn answer_probe(&mut self, nonce: u64, result: Result<(), Fail>, on: &mut impl FnMut(Event)) {
        let Some(Probe {
            topic, client, ticket, ..
        }) = self.probes.remove(&nonce)
        else {
            return;
        };
        self.put(UNSUBSCRIBE, &probe_topic(nonce, &topic));
        if let Some(entry) = self
            .topics
            .get_mut(&topic)
            .filter(|entry| entry.waiting.get(&client) == Some(&nonce))
        {
            if result.is_ok() {
                entry.waiting.remove(&client);
                entry.clients.push(client);
            } else {
                self.unsubscribe(client, topic[0], hub_wire::name_of(&topic));
            }
        }
        on(Event::Subscribed { ticket, result });
    }
}

fn probe_topic(nonce: u64, topic: &[u8]) -> Vec<u8> {
    [&[PROBE][..], &nonce.to_le_bytes(), topic].concat()
}

/// Takes a count, PONG or an error from a reply.
fn next_result(results: &mut Results) -> Option<Result<i64, Fail>> {
    Some(match results.value().ok()? {
        Value::Int(count) => Ok(count),
        Value::Bytes(_) | Value::Status(_) => Ok(0),
        Value::Error(code, message, _) => Err(Fail::new(if code == "LIMIT" { "LIMIT" } else { "ERR" }, message.to_owned())),
        _ => return None,
    })
}
