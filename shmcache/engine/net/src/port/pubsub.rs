//! PUBLISH and subscriptions, through the thread's one connection to the hub.

use super::commands::Timer;
use super::connection::{Closing, Connection, Flow, Wait};
use super::rows::Row;
use super::units::{Kind, State};
use super::{rows, Context, Failure, Map, Question, Request};
use crate::hub::feed::Event;
use protocol::hub_wire::SUBSCRIPTIONS_MAX;
use protocol::reply::Sink;
use protocol::requests::Parser;
use protocol::resp::RespSink;
use protocol::{Args, Fail, WRONG_SET};
use shm::glob::matches;
use std::collections::HashSet;
use std::os::fd::AsRawFd;
use std::time::Duration;

const KINDS: [u8; 3] = *b"cps";
/// Of the replies that wait for the hub together.
const AHEAD_BYTES_MAX: usize = 64 << 10;
/// For the names of all subscriptions of one client of a Sentinel port.
const SENTINEL_TOPICS_BYTES_MAX: usize = 1024;
const HUB_TIMEOUT: Duration = Duration::from_secs(5);
/// A ticket is a connection's id without the gateway's number, then the place of a unit.
const UNIT_BITS: u32 = 16;

fn place(kind: u8) -> usize {
    KINDS.iter().position(|&known| known == kind).unwrap_or(0)
}

/// Begin an out-of-band message with these elements, and `more`.
pub fn write_push(words: &Args, more: usize, out: &mut RespSink) {
    out.aggregate(b'>', words.len() + more);
    words.iter().for_each(|word| out.bytes(word));
}

impl Connection {
    #[inline]
    pub fn is_subscribed(&self) -> bool {
        self.topics.iter().any(|names| !names.is_empty())
    }

    /// Whether it is subscribed to one of these channels, by name or by a pattern.
    pub fn hears_any(&self, channels: &[Vec<u8>]) -> bool {
        let [names, patterns, _] = &self.topics;
        let hears = |channel: &Vec<u8>| names.contains(channel) || patterns.iter().any(|own| matches(own, channel));
        self.is_subscribed() && channels.iter().any(hears)
    }

    /// The size of its subscriptions' names with these added.
    fn topics_bytes(&self, kind: u8, names: &Args) -> usize {
        let added = names.iter().filter(|name| !self.topics[place(kind)].contains(**name));
        let known = self.topics.iter().flatten().map(Vec::len);
        known.chain(added.map(|name| name.len())).sum()
    }

    /// Repeated names count once.
    fn has_room_for(&self, kind: u8, names: &Args) -> bool {
        let room = SUBSCRIPTIONS_MAX - self.topics.iter().map(|names| names.len()).sum::<usize>();
        let added = names.iter().filter(|name| !self.topics[place(kind)].contains(**name));
        names.len() <= room || added.collect::<HashSet<_>>().len() <= room
    }

    fn listener(&self) -> u32 {
        self.stream.socket.as_raw_fd() as u32
    }

    /// Without a hub, Python starts one or waits for it.
    fn reach_hub(&mut self, cx: &mut Context, row: &Row, args: &Args) -> Option<Flow> {
        (!cx.feed.connect() && !self.clearance.has_awaited_hub()).then(|| self.ask(cx, Question::Hub, row, args))
    }

    pub(super) fn publish(&mut self, cx: &mut Context, row: &Row, args: &Args, is_shard: bool) -> Flow {
        if let Some(flow) = self.reach_hub(cx, row, args) {
            return flow;
        }
        let unit = self.queue.unit(
            Kind::Publish {
                is_shard,
                channel_bytes: args[1].len(),
            },
            self.is_silent(),
            self.slots,
        );
        args[1..].iter().for_each(|part| self.queue.bodies.extend_from_slice(part));
        self.queue.add(unit);
        Flow::Next
    }

    /// The connection's earlier writes are done, so subscribers find them.
    pub(super) fn send_messages(&mut self, cx: &mut Context, wave: &[usize]) {
        for &at in wave {
            let unit = &mut self.queue.units[at];
            if let Kind::Publish { is_shard, channel_bytes } = unit.kind {
                let (channel, message) = self.queue.bodies[unit.body.clone()].split_at(channel_bytes);
                cx.feed.publish(is_shard, channel, message, self.id << UNIT_BITS | at as u64);
                unit.state = State::Sent;
            }
        }
        self.wait = Wait::Units(wave.len());
    }

    /// The replies go out when the hub has applied the change. They are messages: CLIENT REPLY does not drop them.
    pub(super) fn subscribe(&mut self, cx: &mut Context, row: &Row, args: &Args, kind: u8, is_on: bool) -> Result<Flow, Fail> {
        let uses_hub = !self.session.is_sentinel;
        if !self.queue.units.is_empty() {
            return Ok(Flow::Again);
        } else if is_on && self.session.is_sentinel && self.topics_bytes(kind, &args[1..]) > SENTINEL_TOPICS_BYTES_MAX {
            return Err(Fail::err(format!(
                "the subscriptions of a Sentinel client can have at most {SENTINEL_TOPICS_BYTES_MAX} bytes"
            )));
        } else if let Some(flow) = (is_on && uses_hub).then(|| self.reach_hub(cx, row, args)).flatten() {
            return Ok(flow);
        } else if is_on && !self.has_room_for(kind, &args[1..]) {
            return Err(Fail::err(format!(
                "a client can have at most {SUBSCRIPTIONS_MAX} subscriptions"
            )));
        }
        let (listener, ticket, name) = (self.listener(), self.id << UNIT_BITS, row.name.to_lowercase());
        let others = if kind == b's' { 0 } else { self.topics[1 - place(kind)].len() };
        let topics = &mut self.topics[place(kind)];
        let all: Vec<Vec<u8>> = topics
            .iter()
            .take(if args.len() == 1 { usize::MAX } else { 0 })
            .cloned()
            .collect();
        let (mut told, mut added, mut has_left) = (RespSink::new(self.session.resp3, 0), Vec::new(), false);
        for topic in args[1..].iter().copied().chain(all.iter().map(Vec::as_slice)) {
            if is_on && !topics.contains(topic) {
                topics.insert(topic.to_vec());
                if uses_hub {
                    added.push(topic.to_vec());
                    cx.feed.subscribe(listener, kind, topic, ticket);
                }
            } else if !is_on && topics.remove(topic) && uses_hub {
                cx.feed.unsubscribe(listener, kind, topic);
                has_left = true;
            }
            write_push(&[name.as_bytes(), topic], 1, &mut told);
            told.int((others + topics.len()) as i64);
        }
        if told.out.is_empty() {
            write_push(&[name.as_bytes()], 2, &mut told);
            told.nil();
            told.int(others as i64);
        }
        let syncs = has_left && cx.feed.fd().is_some();
        if syncs {
            cx.feed.sync(ticket);
        } else if added.is_empty() && self.wait == Wait::Nothing {
            self.output.data.extend_from_slice(&told.out);
            return Ok(Flow::Next);
        }
        cx.subscribers.insert(listener.into(), self.id);
        let mut pending = match std::mem::replace(&mut self.wait, Wait::Nothing) {
            Wait::Hub(pending) => pending,
            _ => Box::default(),
        };
        pending.confirmations_left += added.len() + usize::from(syncs);
        pending.replies.append(&mut told.out);
        pending.kind = kind;
        pending.added.append(&mut added);
        self.wait = Wait::Hub(pending);
        Ok(Flow::Last)
    }

    /// Begin the SUBSCRIBEs and UNSUBSCRIBEs behind one that awaits the hub. Celery subscribes to each task without waiting for the
    /// reply, and would miss a result if another client's later PUBLISH overtook that.
    pub(super) fn subscribe_ahead(&mut self, cx: &mut Context) {
        let is_plain = !self.exec.is_replaying() && self.closing == Closing::No && cx.options.redirects.is_none();
        let has_room = |wait: &Wait| matches!(wait, Wait::Hub(own) if own.kind == b'c' && own.replies.len() < AHEAD_BYTES_MAX);
        if !is_plain || !has_room(&self.wait) || cx.options.checks_all || !cx.is_current() || !cx.feed.connect() {
            return;
        }
        let (mut input, mut parser, mut timer) = (std::mem::take(&mut self.input), Parser::default(), Timer::default());
        while has_room(&self.wait) {
            let Ok(Some(bytes)) = parser.parse(input.rest(), false) else {
                break;
            };
            let args = parser.words(input.rest());
            let may_begin = args.len() > 1
                && rows::find(args[0]).is_some_and(|row| match row.name {
                    "SUBSCRIBE" => !self.is_denied(row, &args) && self.has_room_for(b'c', &args[1..]),
                    // The channel's messages must come before that reply.
                    "UNSUBSCRIBE" => !self.is_denied(row, &args) && self.late_pushes.is_empty(),
                    _ => false,
                });
            if !may_begin || self.begin(cx, &args, false, &mut timer) == Flow::Again {
                break;
            }
            drop(args);
            input.consume(bytes);
            parser.reset();
            self.parser.reset();
            self.prefetched = 0;
        }
        timer.stop(cx);
        self.input = input;
    }

    /// End subscriptions without a request, as Redis does when their slot has moved.
    pub(super) fn leave_shard_channels(&mut self, cx: &mut Context, is_lost: impl Fn(&[u8]) -> bool) {
        let lost: Request = self.topics[place(b's')]
            .iter()
            .filter(|name| is_lost(name))
            .cloned()
            .collect();
        for channel in lost {
            self.topics[place(b's')].remove(&channel);
            cx.feed.unsubscribe(self.listener(), b's', &channel);
            let mut told = RespSink::new(self.session.resp3, 0);
            write_push(&[b"sunsubscribe", &channel], 1, &mut told);
            told.int(self.topics[place(b's')].len() as i64);
            self.push(&told.out);
            cx.due.push(self.id);
        }
    }

    /// The hub's refusal of the current command as a Redis client gets it.
    fn hub_error(&self, cx: &Context, fail: Fail) -> Fail {
        match (&cx.options.redirects, self.slots.only()) {
            (Some(redirects), Some(slot)) if fail.code == WRONG_SET => redirects.channel_error(slot, self),
            _ => fail,
        }
    }

    fn confirmed(&mut self, cx: &mut Context, result: Result<(), Fail>) {
        let (listener, result) = (self.listener(), result.map_err(|fail| self.hub_error(cx, fail)));
        let Wait::Hub(pending) = &mut self.wait else { return };
        if let (Err(fail), false) = (result, pending.added.is_empty()) {
            for topic in pending.added.drain(..) {
                self.topics[place(pending.kind)].remove(&topic);
                cx.unsubscribed.push((listener, pending.kind, topic));
            }
            pending.replies.clear();
            cx.counts.errors.fail(&fail, &mut pending.replies);
        }
        pending.confirmations_left -= 1;
        if pending.confirmations_left == 0 {
            self.output.data.extend_from_slice(&pending.replies);
            self.wait = Wait::Nothing;
            if !self.exec.is_replaying() {
                self.output.data.extend_from_slice(&std::mem::take(&mut self.late_pushes));
            }
            cx.due.push(self.id);
        }
    }

    pub(super) fn unsubscribe_all(&mut self, cx: &mut Context) {
        let listener = self.listener();
        for (kind, topics) in KINDS.into_iter().zip(&mut self.topics) {
            topics.drain().for_each(|topic| cx.feed.unsubscribe(listener, kind, &topic));
        }
        cx.subscribers.remove(&listener.into());
    }
}

/// Hand the hub's replies and messages to their connections. `base`: the bits that all ids of this gateway have.
pub fn hear_hub(cx: &mut Context, connections: &mut Map<Box<Connection>>, base: u64, expires: bool) {
    let mut feed = std::mem::take(&mut cx.feed);
    let mut encoded = [RespSink::new(false, 0), RespSink::new(true, 0)];
    let mut published = [(0, 0); 2];
    let mut on = |event: Event| match event {
        Event::Published { ticket, result } => {
            let Some(connection) = connections.get_mut(&(base | ticket >> UNIT_BITS)) else {
                return;
            };
            let at = ticket as usize & ((1 << UNIT_BITS) - 1);
            let result = match result {
                Err(fail) if fail.code == WRONG_SET && cx.options.redirects.is_some() && !connection.exec.is_replaying() => {
                    return connection.lose(cx, at, Failure::refused(fail.code, &fail.message));
                }
                result => result.map_err(|fail| connection.hub_error(cx, fail)),
            };
            let count = &mut published[usize::from(matches!(
                connection.queue.units[at].kind,
                Kind::Publish { is_shard: true, .. }
            ))];
            *count = (count.0 + 1, count.1 + u64::from(result.is_err()));
            connection.complete(at, |out| match result {
                Ok(receivers) => [":", itoa::Buffer::new().format(receivers), "\r\n"]
                    .iter()
                    .for_each(|part| out.extend(part.bytes())),
                Err(fail) => cx.counts.errors.fail(&fail, out),
            });
            connection.landed(cx);
        }
        Event::Subscribed { ticket, result } => {
            if let Some(connection) = connections.get_mut(&(base | ticket >> UNIT_BITS)) {
                connection.confirmed(cx, result);
            }
        }
        // In a cluster only the gateway speaks on Sentinel's channels: a message there could send clients anywhere.
        Event::Message {
            kind: b'c' | b'p',
            channel: b"+switch-master" | b"+sentinel" | b"+slave" | b"+reboot" | b"+sdown" | b"-sdown" | b"+odown" | b"-odown",
            ..
        } if cx.options.is_in_cluster => {}
        Event::Message {
            kind,
            topic,
            channel,
            payload,
            clients,
        } => {
            encoded.iter_mut().for_each(|sink| sink.out.clear());
            for client in clients {
                let id = cx.subscribers.get(&(*client).into());
                let Some(connection) = id.and_then(|id| connections.get_mut(id)) else {
                    continue;
                };
                let sink = &mut encoded[usize::from(connection.session.resp3)];
                match kind {
                    _ if !sink.out.is_empty() => {}
                    b'p' => write_push(&[b"pmessage", topic, channel, payload], 0, sink),
                    b's' => write_push(&[b"smessage", channel, payload], 0, sink),
                    _ => write_push(&[b"message", channel, payload], 0, sink),
                }
                connection.push(&sink.out);
                if !std::mem::replace(&mut connection.is_due, true) {
                    cx.due.push(connection.id);
                }
            }
        }
        // As in Redis, a subscriber learns of a loss by the end of its connection.
        Event::Dropped { clients } => {
            for id in clients.iter().filter_map(|&client| cx.subscribers.get(&client.into())) {
                if let Some(connection) = connections.get_mut(id) {
                    connection.give_up(super::Complaint::Other("its queue at the hub has overflowed"));
                    cx.due.push(*id);
                }
            }
        }
        Event::Lost => cx.hub_fd = None,
    };
    feed.receive(&mut on);
    if expires {
        feed.expire(HUB_TIMEOUT, &mut on);
    }
    for (listener, kind, topic) in cx.unsubscribed.drain(..) {
        feed.unsubscribe(listener, kind, &topic);
    }
    cx.feed = feed;
    for (name, (calls, failed)) in ["PUBLISH", "SPUBLISH"]
        .into_iter()
        .zip(published)
        .filter(|(_, count)| count.0 > 0)
    {
        cx.calls(rows::find(name.as_bytes()).expect("it is in the table"))
            .0
            .note(calls, failed, 1000);
    }
}
