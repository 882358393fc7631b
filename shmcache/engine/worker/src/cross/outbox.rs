//! The commands that a transaction has yet to send to one shard, as a batch, and that shard's latest results.

use protocol::decode::Decoder;
use protocol::reply::Sink;
use protocol::results::error_code;
use protocol::{Args, Fail};

/// An outbox of this size is flushed before its unit goes on.
const OUTBOX_BYTES_MAX: usize = 1 << 20;
const ARRAY_HEADER_BYTES: usize = 5;
/// In `predicted`: any result but an error. No MessagePack value starts with this byte.
pub const ANY_SUCCESS: u8 = 0xc1;

#[derive(Default)]
pub struct Outbox {
    /// Room for a mark and the array's header, then the commands.
    buffer: Vec<u8>,
    headroom: usize,
    commands: u32,
    /// The next flush concerns this shard: it has commands, or is to be locked or prepared.
    pub is_due: bool,
    pub writes: bool,
    /// The unit of the round that sent the last command.
    unit: u32,
    /// Scratch space of `split.rs`.
    pub keys: usize,
    /// The results that its first commands must have (`forecast.rs`).
    pub predicted: Vec<u8>,
    results: Vec<u8>,
    read: usize,
}

impl Outbox {
    pub fn new(mark_bytes_max: usize) -> Outbox {
        let headroom = mark_bytes_max + ARRAY_HEADER_BYTES;
        Outbox {
            buffer: vec![0; headroom],
            headroom,
            ..Outbox::default()
        }
    }

    /// Whether this is the unit's first command here. Units count from 1; outside of rounds the number is 0.
    #[inline]
    pub fn enter(&mut self, unit: u32) -> bool {
        std::mem::replace(&mut self.unit, unit) != unit
    }

    /// Begin a command; `arguments` calls of `argument` must follow.
    #[inline]
    pub fn begin(&mut self, unit: u32, name: &str, arguments: usize, writes: bool) {
        self.buffer.array(1 + arguments);
        // A name of type str begins a unit.
        if self.enter(unit) {
            self.buffer.status(name);
        } else {
            self.buffer.bytes(name.as_bytes());
        }
        self.commands += 1;
        self.is_due = true;
        self.writes |= writes;
    }

    #[inline]
    pub fn argument(&mut self, argument: &[u8]) {
        self.buffer.bytes(argument);
    }

    #[inline]
    pub fn add(&mut self, unit: u32, name: &str, arguments: &Args, writes: bool) {
        self.begin(unit, name, arguments.len(), writes);
        arguments.iter().for_each(|argument| self.argument(argument));
    }

    #[inline]
    pub fn bytes(&self) -> usize {
        self.buffer.len() - self.headroom
    }

    #[inline]
    pub fn is_full(&self) -> bool {
        self.bytes() + self.predicted.len() > OUTBOX_BYTES_MAX
    }

    /// The batch, behind a mark.
    pub fn payload(&mut self, mark: &[u8]) -> &[u8] {
        let array = self.headroom - ARRAY_HEADER_BYTES;
        self.buffer[array] = 0xdd;
        self.buffer[array + 1..self.headroom].copy_from_slice(&self.commands.to_be_bytes());
        self.buffer[array - mark.len()..array].copy_from_slice(mark);
        &self.buffer[array - mark.len()..]
    }

    /// The batch was executed. False if `results` is not the reply to it, or not as predicted.
    pub fn answered(&mut self, results: Vec<u8>) -> bool {
        let mut decoder = Decoder { data: &results, at: 0 };
        let is_reply = decoder.array() == Ok(self.commands as usize) && self.skip_predicted(&mut decoder);
        (self.read, self.results) = (decoder.at, results);
        self.predicted.clear();
        self.buffer.truncate(self.headroom);
        (self.commands, self.is_due, self.writes) = (0, false, false);
        is_reply
    }

    /// False if a result is not as predicted.
    fn skip_predicted(&self, results: &mut Decoder) -> bool {
        let mut predicted = &self.predicted[..];
        while let [first, rest @ ..] = predicted {
            predicted = match results.value() {
                Ok(result) if *first == ANY_SUCCESS && error_code(result).is_none() => rest,
                Ok(result) if predicted.starts_with(result) => &predicted[result.len()..],
                _ => return false,
            };
        }
        true
    }

    /// The next result, encoded. With `opens`, an array is entered instead: its elements are the next results.
    #[inline]
    pub fn next_result(&mut self, opens: bool) -> Option<&[u8]> {
        let mut decoder = Decoder {
            data: &self.results,
            at: self.read,
        };
        if !opens || decoder.array().is_err() {
            decoder.at = self.read;
            decoder.value().ok()?;
        }
        let start = std::mem::replace(&mut self.read, decoder.at);
        Some(&self.results[start..self.read])
    }

    /// Whether an unread result is a refusal for memory.
    pub fn lacked_memory(&self) -> bool {
        let mut decoder = Decoder {
            data: &self.results,
            at: self.read,
        };
        std::iter::from_fn(|| decoder.value().ok()).any(|result| error_code(result).is_some_and(Fail::is_memory_code))
    }

    /// The transaction has ended. The buffer keeps up to `kept_bytes`.
    pub fn reset(&mut self, kept_bytes: usize) {
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.truncate(self.headroom);
        buffer.shrink_to(kept_bytes);
        *self = Outbox {
            buffer,
            headroom: self.headroom,
            ..Outbox::default()
        };
    }
}
