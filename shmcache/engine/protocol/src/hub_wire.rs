//! Records, frames and names of pub/sub, as `protocol/wire/streams.py` and `protocol/wire/channels.py` draw them.

use crate::lines::{header, Header};
use crate::Fail;
use std::io::{self, ErrorKind, Read};

// Kinds of topics.
pub const CHANNEL: u8 = b'c';
pub const PATTERN: u8 = b'p';
pub const SHARD: u8 = b's';
pub const PROBE: u8 = b'?';

// Types of records.
pub const SUBSCRIBE: u8 = b'+';
pub const UNSUBSCRIBE: u8 = b'-';
pub const REQUEST: u8 = b'r';
pub const FRAME: u8 = b'm';

pub const NAME_BYTES_MAX: usize = 4_096;
/// The longest channel name that a message's header can describe. Only keyspace channels exceed `NAME_BYTES_MAX`.
pub const CARRIED_NAME_BYTES_MAX: usize = u16::MAX as usize;
pub const SUBSCRIPTIONS_MAX: usize = 1_000_000;
pub const PAYLOAD_BYTES_MAX: usize = 64 << 20;
/// Larger than any accepted message, so that an oversized one gets an error reply.
pub const RECORD_BYTES_MAX: usize = PAYLOAD_BYTES_MAX + (1 << 20);
pub const PREFIX_BYTES: usize = 5;
/// A probe is this many bytes (kind and nonce), then a topic.
pub const PROBE_BYTES: usize = 9;
/// Flag in the answer to a probe: the subscription is over a limit.
pub const REFUSED: u8 = 1;
/// Beside `REFUSED`: the shard channel belongs to another replica set.
pub const FOREIGN: u8 = 2;
/// Flag for multiplexed connections: a full queue has dropped messages of the topic. With `FOREIGN`, older gateways skip it.
pub const DROPPED: u8 = 4;
/// Subscribing to this declares that the connection carries many clients. Older hubs ignore it as a probe without a topic.
pub const MULTIPLEXED: &[u8] = b"?multiple\0";

pub const VERSION: u8 = 1;
pub const HEADER_BYTES: usize = 64;
const READ_BYTES: usize = 64 << 10;
/// Capacity that an empty buffer keeps.
pub const KEPT_BYTES: usize = 1 << 20;

/// Where and when a message was published.
#[derive(Clone, Copy, Default)]
pub struct Origin {
    pub hub: u64,
    pub number: u64,
    pub hops: u8,
    pub unix_ms: u64,
}

#[derive(Clone, Copy, Default)]
pub struct Message<'a> {
    pub kind: u8,
    pub flags: u8,
    pub seq: u64,
    pub topic_seq: u64,
    pub generation: u64,
    pub origin: Origin,
    pub channel: &'a [u8],
    pub payload: &'a [u8],
}

impl Message<'_> {
    pub fn write(&self, out: &mut Vec<u8>) {
        let Origin {
            hub,
            number,
            hops,
            unix_ms,
        } = self.origin;
        let first = u32::from_le_bytes([VERSION, self.kind, hops, self.flags]) as u64 | (self.channel.len() as u64) << 32;
        let words = [
            first,
            self.payload.len() as u64,
            self.seq,
            self.topic_seq,
            self.generation,
            hub,
            number,
            unix_ms,
        ];
        out.extend_from_slice(words.map(u64::to_le_bytes).as_flattened());
        out.extend_from_slice(self.channel);
        out.extend_from_slice(self.payload);
    }
}

/// Takes flags, channel and payload of the next message from the rest of a frame.
pub fn next_message<'a>(rest: &mut &'a [u8]) -> Option<(u8, &'a [u8], &'a [u8])> {
    let (head, body) = rest
        .split_first_chunk::<HEADER_BYTES>()
        .filter(|(head, _)| head[0] == VERSION)?;
    let (channel, body) = body.split_at_checked(u16::from_le_bytes([head[4], head[5]]) as usize)?;
    let (payload, after) = body.split_at_checked(u32::from_le_bytes(*head[8..].first_chunk()?) as usize)?;
    *rest = after;
    Some((head[3], channel, payload))
}

/// Splits a frame behind its topic. A probe's nonce may contain zero bytes.
pub fn split_topic(frame: &[u8]) -> Option<(&[u8], &[u8])> {
    let from = if *frame.first()? == PROBE { PROBE_BYTES } else { 0 };
    let end = frame.get(from..)?.iter().position(|&byte| byte == 0)?;
    Some(frame.split_at(from + end + 1))
}

pub fn topic_of(kind: u8, name: &[u8]) -> Vec<u8> {
    [&[kind], name, &[0]].concat()
}

pub fn name_of(topic: &[u8]) -> &[u8] {
    &topic[1..topic.len() - 1]
}

/// Whether this is the topic of one channel or pattern, and not a prefix of several.
pub fn is_whole(topic: &[u8]) -> bool {
    matches!(topic, [CHANNEL | PATTERN | SHARD, name @ .., 0] if !name.is_empty() && !name.contains(&0))
}

/// The topic that a ZeroMQ subscription means, and whether it is another hub's.
///
/// A hub subscribes to a topic and the version byte that follows it in every frame.
pub fn split_link(subscription: &[u8]) -> (&[u8], bool) {
    match subscription {
        [topic @ .., VERSION] if is_whole(topic) => (topic, true),
        _ => (subscription, false),
    }
}

pub fn check_name(name: &[u8]) -> Result<(), Fail> {
    if name.is_empty() {
        Err(Fail::err("a channel name must not be empty"))
    } else if name.len() > NAME_BYTES_MAX {
        let bytes = name.len();
        let text = format!("a channel name of {bytes} bytes is over the limit of {NAME_BYTES_MAX} (CHANNEL_NAME_BYTES_MAX)");
        Err(Fail::new("LIMIT", text))
    } else if name.contains(&0) {
        let shown = name[..name.len().min(40)].escape_ascii();
        Err(Fail::err(format!("channel b'{shown}' contains a zero byte")))
    } else {
        Ok(())
    }
}

/// The header of a request without a deadline, or of a successful reply.
pub fn request_header(id: u64) -> Header {
    let mut head = Header::default();
    head[0] = header::VERSION;
    head[8..16].copy_from_slice(&id.to_le_bytes());
    head
}

pub fn request_id(head: &Header) -> u64 {
    u64::from_le_bytes(*head[8..].first_chunk().expect("a field of the header"))
}

/// Begins a record and returns its position for `end_record`.
pub fn begin_record(out: &mut Vec<u8>, kind: u8) -> usize {
    out.extend_from_slice(&[0, 0, 0, 0, kind]);
    out.len() - PREFIX_BYTES
}

pub fn end_record(out: &mut [u8], at: usize) {
    let length = (out.len() - at - 4) as u32;
    out[at..at + 4].copy_from_slice(&length.to_le_bytes());
}

pub fn put_record(out: &mut Vec<u8>, kind: u8, body: &[u8]) {
    let at = begin_record(out, kind);
    out.extend_from_slice(body);
    end_record(out, at);
}

/// Cuts a stream into records.
#[derive(Default)]
pub struct Records {
    data: Vec<u8>,
    start: usize,
    end: usize,
}

impl Records {
    /// Reads once and returns whether more may be waiting. The end of the stream is an error.
    pub fn read(&mut self, mut source: impl Read) -> io::Result<bool> {
        if self.start > 0 {
            self.data.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        // The buffer starts small and grows with use: a hub has thousands of quiet connections.
        let room = self.data.len().clamp(512, READ_BYTES);
        if self.data.len() < self.end + room {
            self.data.resize(self.end + room, 0);
        }
        match source.read(&mut self.data[self.end..self.end + room]) {
            Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
            Ok(bytes) => {
                self.end += bytes;
                if bytes == room && room < READ_BYTES {
                    self.data.resize(self.data.len().max(4 * room), 0);
                }
                Ok(bytes == room)
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
            Err(error) if error.kind() == ErrorKind::Interrupted => Ok(true),
            Err(error) => Err(error),
        }
    }

    pub fn buffered(&self) -> usize {
        self.end - self.start
    }

    /// Type and body of the next complete record. An empty or oversized record is an error.
    pub fn take(&mut self) -> io::Result<Option<(u8, &[u8])>> {
        if self.start == self.end && self.data.len() > KEPT_BYTES {
            *self = Records::default();
        }
        let Some((&[a, b, c, d, kind], rest)) = self.data[self.start..self.end].split_first_chunk() else {
            return Ok(None);
        };
        let length = u32::from_le_bytes([a, b, c, d]) as usize;
        if !(1..=RECORD_BYTES_MAX).contains(&length) {
            return Err(ErrorKind::InvalidData.into());
        }
        let Some(body) = rest.get(..length - 1) else { return Ok(None) };
        self.start += PREFIX_BYTES + body.len();
        Ok(Some((kind, body)))
    }
}

/// Takes a msgpack string or binary from the front of `data`.
#[inline]
pub fn next_bytes<'a>(data: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = match **data {
        [marker @ 0xa0..=0xbf, ref rest @ ..] => ((marker & 0x1f) as usize, rest),
        [0xc4 | 0xd9, a, ref rest @ ..] => (a as usize, rest),
        [0xc5 | 0xda, a, b, ref rest @ ..] => (u16::from_be_bytes([a, b]) as usize, rest),
        [0xc6 | 0xdb, a, b, c, d, ref rest @ ..] => (u32::from_be_bytes([a, b, c, d]) as usize, rest),
        _ => return None,
    };
    let (bytes, after) = rest.split_at_checked(length)?;
    *data = after;
    Some(bytes)
}
