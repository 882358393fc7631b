//! `HubCore`: the native part of the hub process.

use crate::convert::{borrow_fd, zmq_socket};
use crate::log::PyLogTailer;
use net::hub::key_events::{is_rename, KeyEvents};
use net::hub::{Hub, Limits, Work};
use protocol::hub_wire::{Origin, CHANNEL, SHARD};
use pyo3::prelude::*;
use pyo3::types::{IntoPyDict, PyBytes, PyDict, PyList, PyTuple};
use pyo3::IntoPyObjectExt;
use shm::clock::now_ms;
use shm::glob;
use shm::log::{Body, Effect};
use shm::slots::SlotSet;
use std::os::fd::RawFd;
use std::time::Duration;

/// Of one log in one call of `read_key_events`, roughly, so that other messages do not wait for a flood of writes.
const KEY_EVENTS_MAX: usize = 2048;

#[pyclass(name = "HubCore", module = "shmcache._engine")]
pub struct PyHubCore(Hub);

#[pymethods]
impl PyHubCore {
    #[new]
    fn new(generation: u64, limits: &Bound<PyDict>) -> PyResult<Self> {
        let get = |name: &str| limits.as_any().get_item(name)?.extract::<usize>();
        let limits = Limits {
            message_bytes: get("message_bytes")?,
            queue_frames: get("queue_frames")?,
            queue_bytes: get("queue_bytes")?,
            replay_messages: get("replay_messages")?,
            replay_seconds: get("replay_seconds")? as u64,
            replay_bytes: get("replay_bytes")?,
            topics: get("topics")?,
            patterns: get("patterns")?,
            cached_matches: get("cached_matches")?,
            tracked_channels: get("tracked_channels")?,
            seen_messages: get("seen_messages")?,
            hops: get("hops")? as u8,
            streams: get("streams")?,
            stream_topics: get("stream_topics")?,
        };
        Ok(PyHubCore(Hub::new(generation, limits)?))
    }

    #[getter]
    fn generation(&self) -> u64 {
        self.0.channels.generation
    }

    fn set_linked(&mut self, is_linked: bool) {
        self.0.channels.is_linked = is_linked;
    }

    fn set_own_slots(&mut self, bitmap: &[u8]) -> PyResult<()> {
        self.0.channels.own_slots = Some(SlotSet::of(bitmap.try_into()?));
        Ok(())
    }

    fn notify_foreign(&mut self) -> bool {
        self.0.channels.notify_foreign()
    }

    fn shard_refusal(&self, channel: &[u8]) -> Option<(&'static str, String)> {
        let fail = self.0.channels.check_set(SHARD, channel).err()?;
        Some((fail.code, fail.message.into_owned()))
    }

    fn refusal(&self, kind: [u8; 1], channel: &[u8], size: usize) -> Option<(&'static str, String)> {
        let fail = self.0.channels.check(kind[0], channel, size).err()?;
        Some((fail.code, fail.message.into_owned()))
    }

    fn listen(&mut self, listener_fd: RawFd, outer_fd: RawFd) -> PyResult<()> {
        Ok(self
            .0
            .listen(borrow_fd(&listener_fd)?.try_clone_to_owned()?.into(), outer_fd)?)
    }

    #[allow(unsafe_code)]
    fn add_sides(&mut self, sides: Vec<(usize, usize)>, unchecked_bytes: usize) -> PyResult<()> {
        self.0.remote.unchecked_bytes = unchecked_bytes;
        for (control, out) in sides {
            // SAFETY: Python lends both sockets, as `_engine.pyi` requires.
            let (control, out) = unsafe { (zmq_socket(control)?, zmq_socket(out)?) };
            self.0.add_side(control, out)?;
        }
        Ok(())
    }

    fn take_requests<'py>(&mut self, py: Python<'py>) -> Vec<(u8, Vec<Bound<'py, PyBytes>>)> {
        let requests = self.0.remote.requests.drain(..);
        requests
            .map(|(side, frames)| (side, frames.iter().map(|frame| PyBytes::new(py, frame)).collect()))
            .collect()
    }

    fn take_heard(&mut self, side: u8) -> (Vec<RawFd>, bool) {
        self.0.remote.controls.take_heard(side)
    }

    fn revoke(&mut self, side: u8, keys: net::router::Keys) -> Vec<RawFd> {
        self.0.remote.controls.revoke(side, &keys)
    }

    fn take_sent(&mut self) -> Vec<(Vec<u8>, usize, usize)> {
        self.0.remote.take_sent()
    }

    fn send_frame(&mut self, frame: &[u8]) {
        self.0.remote.send(frame.to_vec());
    }

    fn serve(&mut self, py: Python, timeout_s: f64) -> Option<(RawFd, Vec<u8>)> {
        py.detach(|| self.0.serve(Duration::from_secs_f64(timeout_s.max(0.0))))
    }

    fn reply(&mut self, peer: RawFd, body: &[u8]) {
        self.0.reply(peer, body);
    }

    fn flush<'py>(&mut self, py: Python<'py>) -> PyResult<Vec<Bound<'py, PyTuple>>> {
        let convert = |work| match work {
            Work::Frame(frame) => ("frame", frame).into_pyobject(py),
            Work::Subscriptions => ("subscriptions", py.None()).into_pyobject(py),
            Work::Refused(count) => ("refused", count).into_pyobject(py),
            Work::Unaccepted(error) => ("unaccepted", error.to_string()).into_pyobject(py),
            Work::Forward {
                kind,
                channel,
                payload,
                origin,
            } => {
                let entry = (
                    vec![kind],
                    channel,
                    payload,
                    origin.hub,
                    origin.number,
                    origin.hops,
                    origin.unix_ms,
                );
                ("forward", entry).into_pyobject(py)
            }
            Work::FirstSubscriber(topic) => ("subscribe", topic).into_pyobject(py),
            Work::LastSubscriber(topic) => ("unsubscribe", topic).into_pyobject(py),
            Work::Probe(probe) => ("probe", probe).into_pyobject(py),
        };
        self.0.flush().into_iter().map(convert).collect()
    }

    fn tick(&mut self) {
        self.0.tick();
    }

    fn close(&mut self) {
        self.0.close();
    }

    fn execute(&mut self, flags: u8, payload: &[u8]) -> Option<Vec<u8>> {
        let mut results = Vec::new();
        self.0.execute(flags, payload, &mut results).then_some(results)
    }

    fn publish<'py>(&mut self, py: Python<'py>, is_shard: bool, channel: &[u8], payload: &[u8]) -> PyResult<Bound<'py, PyAny>> {
        match self
            .0
            .channels
            .publish(if is_shard { SHARD } else { CHANNEL }, channel, payload, now_ms())
        {
            Ok(receivers) => receivers.into_bound_py_any(py),
            Err(fail) => (fail.code, fail.message).into_bound_py_any(py),
        }
    }

    fn read_key_events(&mut self, tailer: &mut PyLogTailer, letters: &str, mut stamp: u64, out: &Bound<PyList>) -> PyResult<u64> {
        let (mut events, mut found) = (KeyEvents::new(letters), Vec::new());
        let read = tailer.read_to_head(|record| {
            let record = if let Body::Notice(write) = record.body() {
                write
            } else {
                record
            };
            let mut messages = Vec::new();
            stamp = stamp.max(record.stamp);
            events.each_message(&record, |channel, payload| {
                if self.0.channels.is_watched(channel) {
                    messages.push((channel.to_vec(), payload.to_vec()));
                }
            });
            let rename = is_rename(&record).then(|| (record.key.to_vec(), record.effect == Effect::Delete));
            if rename.is_some() || !messages.is_empty() {
                found.push((stamp, rename, messages));
            }
            found.len() < KEY_EVENTS_MAX
        });
        found.into_iter().try_for_each(|row| out.append(row))?;
        read.map(|()| stamp)
    }

    fn announce(&mut self, channel: &[u8], payload: &[u8]) -> bool {
        self.0.channels.announce(channel, payload)
    }

    fn take(&mut self, kind: &[u8], channel: &[u8], payload: &[u8], origin: (u64, u64, u64, u64)) -> bool {
        let (hub, number, hops, unix_ms) = origin;
        let origin = Origin {
            hub,
            number,
            hops: hops.min(u8::MAX as u64) as u8,
            unix_ms,
        };
        let kind = kind.first().copied().unwrap_or(CHANNEL);
        self.0.channels.take(kind, channel, payload, origin)
    }

    fn skip(&mut self, topic: &[u8], count: u64) {
        self.0.channels.skip(topic, count);
    }

    fn skip_channel(&mut self, channel: &[u8], count: u64) {
        self.0.channels.skip_channel(channel, count);
    }

    fn count_dropped(&mut self, topic: &[u8], count: u64) {
        self.0.channels.count_dropped(topic, count);
    }

    fn subscribe(&mut self, topic: &[u8]) {
        self.0.channels.subscribe(None, topic);
    }

    fn unsubscribe(&mut self, topic: &[u8]) {
        self.0.channels.unsubscribe(None, topic);
    }

    fn answer_probe(&mut self, probe: &[u8]) {
        self.0.channels.answer_probe(probe, true);
    }

    fn subscribers(&self, topic: &[u8]) -> u64 {
        self.0.channels.table.count(topic)
    }

    fn clients(&self, topic: &[u8]) -> u64 {
        self.0.channels.table.clients(topic)
    }

    fn pattern_clients(&mut self, channel: &[u8]) -> u64 {
        let channels = &mut self.0.channels;
        let patterns = channels.table.matching(channel, &channels.limits);
        patterns.iter().map(|pattern| channels.table.clients(pattern)).sum()
    }

    fn topics(&self) -> Vec<&[u8]> {
        let table = &self.0.channels.table;
        table.topics.keys().chain(table.prefixes.keys()).map(Vec::as_slice).collect()
    }

    fn names(&self, kind: [u8; 1], pattern: &[u8]) -> Vec<&[u8]> {
        let names = self.0.channels.table.names(kind[0]);
        names.filter(|name| glob::matches(pattern, name)).collect()
    }

    #[getter]
    fn patterns(&self) -> usize {
        let table = &self.0.channels.table;
        table.patterns.topics().filter(|topic| table.clients(topic) > 0).count()
    }

    fn replayed(&mut self, topic: &[u8], upto: u64, messages: u64, age_ms: u64, after: u64, bytes_max: usize) -> Vec<&[u8]> {
        self.0.tick();
        let oldest_ms = if age_ms == 0 { 0 } else { now_ms().saturating_sub(age_ms) };
        let mut bytes = 0;
        let frames = self.0.channels.replay.select(topic, upto, messages, oldest_ms, after);
        let fits = |frame: &&[u8]| {
            bytes += frame.len();
            bytes <= bytes_max.max(frame.len())
        };
        frames.take_while(fits).collect()
    }

    fn stats<'py>(&mut self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        self.0.tick();
        let channels = &self.0.channels;
        let (counts, table) = (&channels.counts, &channels.table);
        let subscriptions = table
            .topics
            .values()
            .chain(table.prefixes.values())
            .map(|entry| entry.count)
            .sum();
        let figures = [
            ("generation", channels.generation),
            ("published", counts.published),
            ("delivered", counts.delivered),
            ("dropped", counts.dropped),
            ("cut", counts.cut),
            ("missed_upstream", counts.missed_upstream),
            ("forgotten_channels", counts.forgotten_channels),
            ("channels", channels.tracked.len() as u64),
            ("topics", (table.topics.len() + table.prefixes.len()) as u64),
            ("subscriptions", subscriptions),
            ("patterns", table.patterns.count as u64),
            ("client_channels", table.names(CHANNEL).count() as u64),
            ("client_shard_channels", table.names(SHARD).count() as u64),
            ("client_patterns", self.patterns() as u64),
            ("refused_subscriptions", counts.refused_subscriptions),
            ("replay_messages", channels.replay.count() as u64),
            ("replay_bytes", channels.replay.bytes as u64),
            ("requests", counts.requests),
            ("clients", channels.peers.count as u64),
        ];
        figures.into_py_dict(py)
    }

    fn busiest(&self, count: usize) -> Vec<(&[u8], u64, u64, u64)> {
        let tracked = self.0.channels.tracked.iter();
        let mut rows: Vec<_> = tracked
            .map(|(topic, channel)| (&topic[..], channel.messages, channel.seq, channel.dropped))
            .collect();
        rows.sort_by_key(|row| std::cmp::Reverse(row.1));
        rows.truncate(count);
        rows
    }
}
