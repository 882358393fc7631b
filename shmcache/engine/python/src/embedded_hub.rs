//! `EmbeddedHub`: pub/sub of `memory://`, with the hub's requests and frames (`protocol::hub_wire`).
//!
//! It is native because scripts publish while no Python code may run. `net::hub` needs Linux and a thread that serves it.
//! The mutex is held only together with the interpreter's lock, and no Python code runs under it.

use protocol::decode::Batch;
use protocol::hub_wire::{self, Message, CHANNEL, PATTERN, PROBE, PROBE_BYTES, SHARD};
use protocol::reply::Sink;
use protocol::{Args, Fail};
use pyo3::exceptions::{PyBlockingIOError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use shm::{forks, glob};
use std::collections::{HashMap, HashSet, VecDeque};
use std::io::{Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

const RESERVED_PREFIX: &str = "__shmcache__:";

/// One subscriber's unread frames. `reader` is readable while there are any.
struct Queue {
    frames: VecDeque<Arc<[u8]>>,
    bytes: usize,
    topics: HashSet<Vec<u8>>,
    reader: UnixStream,
    writer: UnixStream,
}

impl Queue {
    fn push(&mut self, frame: &Arc<[u8]>) {
        if self.frames.is_empty() {
            let _ = self.writer.write(&[0]);
        }
        self.bytes += frame.len();
        self.frames.push_back(frame.clone());
    }

    fn pop(&mut self) -> Option<Arc<[u8]>> {
        let frame = self.frames.pop_front()?;
        self.bytes -= frame.len();
        if self.frames.is_empty() {
            let _ = self.reader.read(&mut [0]);
        }
        Some(frame)
    }
}

#[derive(Default)]
struct Topic {
    seq: u64,
    queues: HashSet<RawFd>,
}

#[derive(Default)]
struct Hub {
    generation: u64,
    message_bytes_max: usize,
    queue_bytes_max: usize,
    /// Only those with subscribers.
    topics: HashMap<Vec<u8>, Topic>,
    patterns: HashSet<Vec<u8>>,
    queues: HashMap<RawFd, Queue>,
}

fn frame(topic: &[u8], message: Message) -> Arc<[u8]> {
    let mut frame = topic.to_vec();
    message.write(&mut frame);
    frame.into()
}

impl Hub {
    fn subscribers(&self, topic: &[u8]) -> i64 {
        self.topics.get(topic).map_or(0, |topic| topic.queues.len() as i64)
    }

    /// The topics that a message of this size would go to, and the number of their subscriptions.
    fn route(&self, kind: u8, channel: &[u8], bytes: usize) -> Result<(Vec<Vec<u8>>, i64), Fail> {
        hub_wire::check_name(channel)?;
        if channel.starts_with(RESERVED_PREFIX.as_bytes()) {
            return Err(Fail::err(format!("channels that begin with {RESERVED_PREFIX} are reserved")));
        }
        if bytes > self.message_bytes_max {
            let most = self.message_bytes_max;
            let text = format!("a message of {bytes} bytes is over the limit of {most} (channel_message_size)");
            return Err(Fail::new("LIMIT", text));
        }
        let mut topics = vec![hub_wire::topic_of(kind, channel)];
        if kind == CHANNEL {
            let matches = |pattern: &&Vec<u8>| glob::matches(hub_wire::name_of(pattern), channel);
            topics.extend(self.patterns.iter().filter(matches).cloned());
        }
        let receivers = topics.iter().map(|topic| self.subscribers(topic)).sum();
        Ok((topics, receivers))
    }

    fn publish(&mut self, kind: u8, channel: &[u8], payload: &[u8]) -> Result<i64, Fail> {
        let (names, receivers) = self.route(kind, channel, payload.len())?;
        for name in names {
            let Some(topic) = self.topics.get_mut(&name) else { continue };
            topic.seq += 1;
            let message = Message {
                kind: name[0],
                seq: topic.seq,
                topic_seq: topic.seq,
                generation: self.generation,
                channel,
                payload,
                ..Message::default()
            };
            let frame = frame(&name, message);
            for fd in &topic.queues {
                if let Some(queue) = self.queues.get_mut(fd).filter(|queue| queue.bytes < self.queue_bytes_max) {
                    queue.push(&frame);
                }
            }
        }
        Ok(receivers)
    }

    fn command(&mut self, args: &Args, out: &mut Vec<u8>) -> Result<(), Fail> {
        match *args {
            [b"PING"] => out.status("PONG"),
            [b"PUBLISH", channel, payload] => out.int(self.publish(CHANNEL, channel, payload)?),
            [b"SPUBLISH", channel, payload] => out.int(self.publish(SHARD, channel, payload)?),
            [b"PUBSUB", question, ref words @ ..] => match question.strip_prefix(b"SHARD") {
                Some(question) => self.inspect(SHARD, question, words, out)?,
                None => self.inspect(CHANNEL, question, words, out)?,
            },
            _ => return Err(Fail::err("unknown hub command")),
        }
        Ok(())
    }

    fn inspect(&self, kind: u8, question: &[u8], words: &Args, out: &mut Vec<u8>) -> Result<(), Fail> {
        match (question, words) {
            (b"CHANNELS", [pattern]) => {
                let topics = self.topics.keys().filter(|topic| topic[0] == kind);
                let names = topics.map(|topic| hub_wire::name_of(topic));
                let names: Vec<_> = names.filter(|name| glob::matches(pattern, name)).collect();
                out.array(names.len());
                names.into_iter().for_each(|name| out.bytes(name));
            }
            (b"NUMSUB", names) => {
                out.array(2 * names.len());
                for name in names {
                    out.bytes(name);
                    out.int(self.subscribers(&hub_wire::topic_of(kind, name)));
                }
            }
            (b"NUMPAT", []) if kind == CHANNEL => out.int(self.patterns.len() as i64),
            (b"RECEIVERS", [channel, size @ ..]) => {
                let bytes = size.first().and_then(|size| std::str::from_utf8(size).ok()?.parse().ok());
                out.int(self.route(kind, channel, bytes.unwrap_or(0))?.1);
            }
            _ => return Err(Fail::err("unknown PUBSUB subcommand or wrong number of arguments")),
        }
        Ok(())
    }

    fn subscribe(&mut self, fd: RawFd, topic: &[u8]) {
        let Some(queue) = self.queues.get_mut(&fd) else { return };
        if let Some(([PROBE, ..], probed)) = topic.split_at_checked(PROBE_BYTES) {
            let answer = Message {
                kind: PROBE,
                topic_seq: self.topics.get(probed).map_or(0, |topic| topic.seq),
                generation: self.generation,
                ..Message::default()
            };
            queue.push(&frame(topic, answer));
        } else if hub_wire::is_whole(topic) {
            queue.topics.insert(topic.to_vec());
            self.topics.entry(topic.to_vec()).or_default().queues.insert(fd);
            if topic[0] == PATTERN {
                self.patterns.insert(topic.to_vec());
            }
        }
    }

    fn unsubscribe(&mut self, fd: RawFd, name: &[u8]) {
        if let Some(queue) = self.queues.get_mut(&fd) {
            queue.topics.remove(name);
        }
        let Some(topic) = self.topics.get_mut(name) else { return };
        topic.queues.remove(&fd);
        if topic.queues.is_empty() {
            self.topics.remove(name);
            self.patterns.remove(name);
        }
    }
}

#[pyclass(name = "EmbeddedHub", module = "shmcache._engine", frozen)]
pub struct PyEmbeddedHub {
    hub: Mutex<Hub>,
    /// `forks::depth` of its process.
    depth: u64,
}

impl PyEmbeddedHub {
    fn hub(&self) -> MutexGuard<'_, Hub> {
        self.hub.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The results of a batch of commands, or of a message in the short form. None if it is malformed.
    pub fn results(&self, payload: &[u8]) -> Option<Vec<u8>> {
        let (mut hub, mut out) = (self.hub(), Vec::new());
        let mut run = |args: &Args, out: &mut Vec<u8>| hub.command(args, out).unwrap_or_else(|fail| out.fail(&fail));
        if let kind @ (CHANNEL | SHARD) = *payload.first()? {
            let (topic, data) = hub_wire::split_topic(payload)?;
            let name = if kind == SHARD { "SPUBLISH" } else { "PUBLISH" };
            out.array(1);
            run(&[name.as_bytes(), hub_wire::name_of(topic), data], &mut out);
        } else {
            let batch = Batch::parse(payload, false).ok()?;
            out.array(batch.count());
            (0..batch.count()).for_each(|number| run(&batch.args(number), &mut out));
        }
        Some(out)
    }
}

#[pymethods]
impl PyEmbeddedHub {
    #[new]
    #[pyo3(signature = (*, message_bytes_max, queue_bytes_max))]
    fn new(message_bytes_max: usize, queue_bytes_max: usize) -> Self {
        forks::watch();
        let depth = forks::depth();
        let hub = Mutex::new(Hub {
            generation: depth + 1,
            message_bytes_max,
            queue_bytes_max,
            ..Hub::default()
        });
        PyEmbeddedHub { hub, depth }
    }

    #[getter]
    fn is_inherited(&self) -> bool {
        self.depth != forks::depth()
    }

    fn execute(&self, payload: &[u8]) -> PyResult<Vec<u8>> {
        self.results(payload)
            .ok_or_else(|| PyValueError::new_err("malformed request"))
    }
}

#[pyclass(name = "EmbeddedSub", module = "shmcache._engine")]
pub struct PyEmbeddedSub {
    hub: Py<PyEmbeddedHub>,
    /// The key of its queue; -1 after `close`.
    #[pyo3(get)]
    fd: RawFd,
}

#[pymethods]
impl PyEmbeddedSub {
    #[new]
    fn new(hub: Py<PyEmbeddedHub>) -> PyResult<Self> {
        let (reader, writer) = UnixStream::pair()?;
        reader.set_nonblocking(true)?;
        let (fd, (frames, bytes, topics)) = (reader.as_raw_fd(), Default::default());
        let queue = Queue {
            frames,
            bytes,
            topics,
            reader,
            writer,
        };
        hub.get().hub().queues.insert(fd, queue);
        Ok(PyEmbeddedSub { hub, fd })
    }

    fn subscribe(&self, topic: &[u8]) {
        self.hub.get().hub().subscribe(self.fd, topic);
    }

    fn unsubscribe(&self, topic: &[u8]) {
        self.hub.get().hub().unsubscribe(self.fd, topic);
    }

    #[pyo3(signature = (_flags, /))]
    fn recv<'py>(&self, py: Python<'py>, _flags: i32) -> PyResult<Bound<'py, PyBytes>> {
        let frame = self.hub.get().hub().queues.get_mut(&self.fd).and_then(Queue::pop);
        Ok(PyBytes::new(py, &frame.ok_or_else(|| PyBlockingIOError::new_err(()))?))
    }

    fn close(&mut self) {
        let (mut hub, fd) = (self.hub.get().hub(), std::mem::replace(&mut self.fd, -1));
        for topic in hub.queues.remove(&fd).into_iter().flat_map(|queue| queue.topics) {
            hub.unsubscribe(fd, &topic);
        }
    }
}

impl Drop for PyEmbeddedSub {
    fn drop(&mut self) {
        self.close();
    }
}
