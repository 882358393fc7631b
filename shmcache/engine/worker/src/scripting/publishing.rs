//! PUBLISH and PUBSUB in scripts, over the hub's stream socket (`protocol/wire/streams.py`).
//!
//! Messages are sent after their script's writes are committed, so that subscribers find those writes.

use super::limits::{HUB_TIMEOUT, PUBLISHED_BYTES_MAX, PUBLISHED_MAX};
use super::{is, Settings};
use crate::cross::Answer;
use protocol::lines::{header, Header};
use protocol::reply::Sink;
use protocol::{Args, Fail};
use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

const REQUEST: u8 = b'r';
/// One request to the hub carries at most this much, or a single message.
const BATCH_BYTES_MAX: usize = 256 << 10;
const BATCH_MESSAGES_MAX: usize = 1_000;
/// The hub gets another `HUB_TIMEOUT` for each part of this size in a request.
const BYTES_PER_TIMEOUT: u32 = 2 << 20;

pub struct Publisher {
    pub settings: Arc<Settings>,
    socket: Option<UnixStream>,
    /// Encoded commands of the open group, and their size.
    pending: Vec<Vec<u8>>,
    pending_bytes: usize,
    committed: Vec<Vec<u8>>,
    committed_bytes: usize,
}

fn encode(args: &Args) -> Vec<u8> {
    let mut out = Vec::new();
    out.array(args.len());
    out.status(&super::lossy(args[0]).to_uppercase());
    args[1..].iter().for_each(|arg| out.bytes(arg));
    out
}

fn exchange(socket: &mut UnixStream, commands: &[Vec<u8>]) -> io::Result<Vec<u8>> {
    let mut request = vec![0; 5 + size_of::<Header>()];
    (request[4], request[5]) = (REQUEST, header::VERSION);
    request.array(commands.len());
    commands.iter().for_each(|command| request.extend_from_slice(command));
    let length = request.len() as u32 - 4;
    request[..4].copy_from_slice(&length.to_le_bytes());
    let timeout = Some(HUB_TIMEOUT * (1 + length / BYTES_PER_TIMEOUT));
    socket.set_read_timeout(timeout)?;
    socket.set_write_timeout(timeout)?;
    socket.write_all(&request)?;
    let mut length = [0; 4];
    socket.read_exact(&mut length)?;
    let mut reply = vec![0; u32::from_le_bytes(length) as usize];
    socket.read_exact(&mut reply)?;
    Ok(reply)
}

fn last_answer(results: &[u8]) -> Result<Answer, Fail> {
    let answers = Answer::all(results)?;
    answers.into_iter().try_fold(Answer::Nil, |_, answer| answer.checked())
}

impl Publisher {
    pub fn new(settings: Arc<Settings>) -> Publisher {
        Publisher {
            settings,
            socket: None,
            pending: Vec::new(),
            pending_bytes: 0,
            committed: Vec::new(),
            committed_bytes: 0,
        }
    }

    fn connect(&self) -> Result<UnixStream, Fail> {
        let path = self
            .settings
            .path("stream.sock")
            .ok_or(Fail::err("this instance has no hub"))?;
        let connect = || UnixStream::connect(&path);
        let mut socket = connect();
        if socket.is_err() && self.settings.host.start_hub() {
            let until = Instant::now() + HUB_TIMEOUT;
            while socket.is_err() && Instant::now() < until {
                std::thread::sleep(Duration::from_millis(2));
                socket = connect();
            }
        }
        socket.map_err(|_| Fail::err("pub/sub is turned off on this instance, or its hub is not running"))
    }

    /// The result of the last command, or the first error.
    fn ask(&mut self, commands: &[Vec<u8>]) -> Result<Answer, Fail> {
        if let Some(results) = self.settings.host.ask_own_hub(commands) {
            return last_answer(&results);
        }
        let was_connected = self.socket.is_some();
        let mut socket = self.socket.take().map_or_else(|| self.connect(), Ok)?;
        let reply = match exchange(&mut socket, commands) {
            Ok(reply) => reply,
            // The hub has restarted since the last request, and has not received this one.
            Err(error) if was_connected && error.kind() == io::ErrorKind::BrokenPipe => return self.ask(commands),
            Err(error) => return Err(Fail::err(format!("the hub did not answer: {error}"))),
        };
        self.socket = Some(socket);
        let payload = reply.get(1 + size_of::<Header>()..).filter(|_| reply[2] & header::ERROR == 0);
        last_answer(payload.ok_or(Fail::err("the hub refused the request"))?)
    }

    /// Answers PUBSUB.
    pub fn inspect(&mut self, args: &Args) -> Result<Answer, Fail> {
        let lists_all = args.len() == 2 && (is(args[1], "CHANNELS") || is(args[1], "SHARDCHANNELS"));
        let (name, pattern) = (args[1].to_ascii_uppercase(), lists_all.then_some(&b"*"[..]));
        self.ask(&[encode(&[&[args[0], &name], &args[2..], pattern.as_slice()].concat())])
    }

    /// Queues PUBLISH or SPUBLISH, and returns the number of subscribers that the message would reach now.
    /// Fails if the hub would refuse the message.
    pub fn publish(&mut self, args: &Args) -> Result<Answer, Fail> {
        let bytes = self.pending_bytes + args[1].len() + args[2].len();
        if self.pending.len() >= PUBLISHED_MAX || bytes > PUBLISHED_BYTES_MAX {
            let limit =
                format!("a script can publish at most {PUBLISHED_MAX} messages, with {PUBLISHED_BYTES_MAX} bytes in total");
            return Err(Fail::err(limit));
        }
        let question: &[u8] = if is(args[0], "PUBLISH") {
            b"RECEIVERS"
        } else {
            b"SHARDRECEIVERS"
        };
        let size = args[2].len().to_string();
        let receivers = self.inspect(&[b"PUBSUB", question, args[1], size.as_bytes()])?;
        self.pending.push(encode(args));
        self.pending_bytes = bytes;
        Ok(receivers)
    }

    #[inline]
    pub fn end_group(&mut self, is_committed: bool) {
        let bytes = std::mem::take(&mut self.pending_bytes);
        if is_committed && !self.pending.is_empty() {
            self.committed.append(&mut self.pending);
            self.committed_bytes += bytes;
        }
        self.pending.clear();
    }

    /// Whether the committed messages should not wait for the end of the batch.
    pub fn is_full(&self) -> bool {
        self.committed.len() >= BATCH_MESSAGES_MAX || self.committed_bytes >= BATCH_BYTES_MAX
    }

    #[inline]
    pub fn send(&mut self) {
        while !self.committed.is_empty() {
            let mut bytes = 0;
            let fits = |command: &&Vec<u8>| {
                bytes += command.len();
                bytes <= BATCH_BYTES_MAX
            };
            let count = self.committed.iter().take(BATCH_MESSAGES_MAX).take_while(fits).count().max(1);
            let batch: Vec<_> = self.committed.drain(..count).collect();
            self.committed_bytes = 0;
            if let Err(fail) = self.ask(&batch) {
                self.settings
                    .host
                    .log(3, "messages of a script were not published", &fail.message);
                if self.socket.is_none() {
                    self.committed.clear();
                }
            }
        }
    }
}
