//! Replies are written into a sink as they arise: msgpack for the wire, Python objects in the bindings.

use crate::decode::MAX_REPLY_BYTES;
use crate::results::{Results, Value};
use crate::{Fail, Reason, Refused};
use rmp::encode as mp;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

pub trait Sink {
    fn nil(&mut self);
    fn int(&mut self, value: i64);
    fn bytes(&mut self, data: &[u8]);
    /// A status such as "OK".
    fn status(&mut self, text: &str);
    /// The next `length` replies are its elements.
    fn array(&mut self, length: usize);
    fn error(&mut self, code: &str, message: &str);
    /// Where the reply in progress begins; `rewind` takes back what came after.
    fn mark(&self) -> usize;
    fn rewind(&mut self, mark: usize);

    /// An error with its reason, where the format has a place for one.
    fn error_with(&mut self, code: &str, message: &str, _reason: Option<Reason>) {
        self.error(code, message);
    }

    fn fail(&mut self, fail: &Fail) {
        self.error_with(fail.code, &fail.message, fail.reason);
    }

    fn ok(&mut self) {
        self.status("OK");
    }

    fn flag(&mut self, value: bool) {
        self.int(value as i64);
    }
}

/// A sink that writes bytes, so that a value can be copied straight into it. The reply's type must be `Plain`.
pub trait Encoder: Sink {
    fn buffer(&mut self) -> &mut Vec<u8>;
    /// As `bytes`, of the `length` bytes that `append` adds to the buffer.
    fn bytes_with(&mut self, length: usize, append: impl FnOnce(&mut Vec<u8>));
}

/// The limit of this process's replies, from shared memory and from workers. An application may read as much as it likes.
pub static REPLY_BYTES_MAX: AtomicUsize = AtomicUsize::new(usize::MAX);

/// The kernel may take so much of a reply at once, so a reply may exceed `--resp-output` by as much.
pub const SOCKET_BYTES_MAX: usize = 8 << 20;
/// What a short string takes in RESP in addition to what it takes in MessagePack.
pub const RESP_FRAMING_BYTES: usize = 6;

/// The bytes that a reply may still take. Without it, a command could build gigabytes before their size is checked.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplyRoom(pub usize);

/// What fits into a message.
impl Default for ReplyRoom {
    fn default() -> ReplyRoom {
        ReplyRoom(MAX_REPLY_BYTES)
    }
}

impl ReplyRoom {
    pub const UNLIMITED: ReplyRoom = ReplyRoom(usize::MAX);

    #[inline]
    pub fn of_process() -> ReplyRoom {
        ReplyRoom(REPLY_BYTES_MAX.load(Relaxed))
    }

    /// Count one value with its shortest framing. After a failure nothing else fits.
    #[inline(always)]
    pub fn take(&mut self, bytes: usize) -> Result<(), Refused> {
        let rest = self.0.checked_sub(bytes + 2);
        self.0 = rest.unwrap_or(0);
        rest.map(drop).ok_or(Refused::ReplyTooLarge)
    }

    #[inline]
    pub fn copy(&mut self, value: &[u8]) -> Result<Vec<u8>, Refused> {
        self.take(value.len()).map(|()| value.to_vec())
    }

    /// As `copy`, with the framing of RESP.
    #[inline]
    pub fn copy_popped(&mut self, value: &[u8]) -> Result<Vec<u8>, Refused> {
        self.take(value.len() + RESP_FRAMING_BYTES).map(|()| value.to_vec())
    }

    /// Whether an encoded result says that there was no room.
    #[inline]
    pub fn has_refused(result: &[u8]) -> bool {
        Results(result).reason() == Some(Reason::ReplyTooLarge)
    }
}

/// Drops the values that have no room.
pub struct Bounded<'a, S> {
    sink: &'a mut S,
    whole: ReplyRoom,
    room: ReplyRoom,
    has_dropped: bool,
}

impl<'a, S: Sink> Bounded<'a, S> {
    /// After an error, the caller rewinds `sink`.
    #[inline(always)]
    pub fn within(sink: &'a mut S, room: ReplyRoom, write: impl FnOnce(&mut Self) -> Result<(), Fail>) -> Result<(), Fail> {
        let mut bounded = Bounded { sink, whole: room, room, has_dropped: false };
        let result = write(&mut bounded);
        if bounded.has_dropped { result.and(Err(Refused::ReplyTooLarge.into())) } else { result }
    }
}

impl<S: Sink> Sink for Bounded<'_, S> {
    #[inline(always)]
    fn bytes(&mut self, data: &[u8]) {
        match self.room.take(data.len()) {
            Ok(()) => self.sink.bytes(data),
            Err(_) => self.has_dropped = true,
        }
    }

    #[inline(always)]
    fn nil(&mut self) {
        self.sink.nil();
    }

    #[inline(always)]
    fn int(&mut self, value: i64) {
        self.sink.int(value);
    }

    #[inline(always)]
    fn status(&mut self, text: &str) {
        self.sink.status(text);
    }

    #[inline(always)]
    fn array(&mut self, length: usize) {
        self.sink.array(length);
    }

    fn error(&mut self, code: &str, message: &str) {
        self.sink.error(code, message);
    }

    fn error_with(&mut self, code: &str, message: &str, reason: Option<Reason>) {
        self.sink.error_with(code, message, reason);
    }

    #[inline(always)]
    fn mark(&self) -> usize {
        self.sink.mark()
    }

    /// A command that rewinds begins its reply again.
    fn rewind(&mut self, mark: usize) {
        self.sink.rewind(mark);
        (self.room, self.has_dropped) = (self.whole, false);
    }
}

/// What an encoder needs beside a value's bytes, at most.
pub(crate) const FRAMING_BYTES: usize = 32;

impl Encoder for Vec<u8> {
    #[inline]
    fn buffer(&mut self) -> &mut Vec<u8> {
        self
    }

    #[inline]
    fn bytes_with(&mut self, length: usize, append: impl FnOnce(&mut Vec<u8>)) {
        self.reserve(length + FRAMING_BYTES);
        mp::write_bin_len(self, length as u32).expect("a Vec takes everything");
        append(self);
    }
}

/// Type of the msgpack extension that carries an error: data is msgpack `[code, message]`.
pub const ERROR_EXTENSION: i8 = 1;
/// The start of its optional third element, the map `{"reason": name}`.
pub const REASON_FIELD: &[u8] = b"\x81\xa6reason";

/// `fields`: the encoded third element, or nothing.
pub fn write_error(out: &mut Vec<u8>, code: &str, message: &str, fields: &[u8]) {
    let mut data = Vec::with_capacity(code.len() + message.len() + fields.len() + 8);
    data.array(2 + usize::from(!fields.is_empty()));
    data.status(code);
    data.status(message);
    data.extend_from_slice(fields);
    mp::write_ext_meta(out, data.len() as u32, ERROR_EXTENSION).expect("a Vec takes everything");
    out.extend_from_slice(&data);
}

/// Whether every result in a batch's reply is an error.
pub fn is_refused(reply: &[u8]) -> bool {
    let mut results = Results(reply);
    (0..results.array().unwrap_or(0)).all(|_| matches!(results.value(), Ok(Value::Error(..))))
}

/// msgpack as `docs/internals/protocol.md` has it. Writing into a Vec cannot fail.
impl Sink for Vec<u8> {
    #[inline]
    fn nil(&mut self) {
        self.push(0xc0);
    }

    #[inline]
    fn int(&mut self, value: i64) {
        match value {
            0..128 => self.push(value as u8),
            _ => drop(mp::write_sint(self, value)),
        }
    }

    #[inline]
    fn bytes(&mut self, data: &[u8]) {
        match u8::try_from(data.len()) {
            Ok(bytes) => {
                self.extend_from_slice(&[0xc4, bytes]);
                self.extend_from_slice(data);
            }
            Err(_) => mp::write_bin(self, data).expect("a Vec takes everything"),
        }
    }

    #[inline]
    fn status(&mut self, text: &str) {
        match text.len() {
            bytes @ 0..32 => {
                self.push(0xa0 | bytes as u8);
                self.extend_from_slice(text.as_bytes());
            }
            _ => mp::write_str(self, text).expect("a Vec takes everything"),
        }
    }

    #[inline]
    fn array(&mut self, length: usize) {
        match length {
            0..16 => self.push(0x90 | length as u8),
            _ => drop(mp::write_array_len(self, length as u32)),
        }
    }

    fn error(&mut self, code: &str, message: &str) {
        self.error_with(code, message, None);
    }

    fn error_with(&mut self, code: &str, message: &str, reason: Option<Reason>) {
        let mut fields = Vec::new();
        if let Some(reason) = reason {
            fields.extend_from_slice(REASON_FIELD);
            fields.status(reason.name());
        }
        write_error(self, code, message, &fields);
    }

    fn mark(&self) -> usize {
        self.len()
    }

    fn rewind(&mut self, mark: usize) {
        self.truncate(mark);
    }
}
