//! Decoding of a batch: a msgpack array of commands (docs/internals/protocol.md).

use crate::number::parse_int;
use crate::Fail;
use rmp::Marker;
use smallvec::SmallVec;
use std::borrow::Cow;
use std::ops::Range;
use Unfit::Malformed;

/// Of one command. Each takes 24 bytes while it runs, however short it is.
pub(crate) const MAX_ARGUMENTS: usize = 1 << 23;

/// The map behind a command's last argument: on whose behalf the command runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Requester<'a> {
    /// `as`: the ACL rules of a restricted user.
    pub rights: Option<&'a [u8]>,
    /// `db`
    pub database: usize,
    /// `tell`: the result is `[calls, result]`.
    pub is_told: bool,
}

impl<'a> Requester<'a> {
    fn decode(mut map: &'a [u8]) -> Option<Requester<'a>> {
        let fields = rmp::decode::read_map_len(&mut map).ok()?;
        let (mut decoder, mut found) = (Decoder { data: map, at: 0 }, Requester::default());
        for _ in 0..fields {
            let (name, mut value) = (decoder.value().ok()?, decoder.value().ok()?);
            match name {
                b"\xa2as" if value == b"\xc0" => {}
                b"\xa2as" => found.rights = rmp::decode::read_bin_len(&mut value).ok().map(|_| Some(value))?,
                b"\xa2db" => found.database = rmp::decode::read_int(&mut value).ok()?,
                b"\xa4tell" => found.is_told = rmp::decode::read_bool(&mut value).ok()?,
                _ => return None,
            }
        }
        (found.database < shm::databases::COUNT as usize).then_some(found)
    }
}

enum Argument {
    /// Bytes of the payload.
    Payload(usize, usize),
    /// Bytes of the arena: numbers written out.
    Arena(usize, usize),
}

impl Argument {
    #[inline]
    fn of<'a>(&self, payload: &'a [u8], arena: &'a [u8]) -> &'a [u8] {
        match *self {
            Argument::Payload(from, to) => &payload[from..to],
            Argument::Arena(from, to) => &arena[from..to],
        }
    }
}

pub struct Decoder<'a> {
    pub data: &'a [u8],
    pub at: usize,
}

impl<'a> Decoder<'a> {
    #[inline]
    fn take(&mut self, bytes: usize) -> Result<&'a [u8], Unfit> {
        let end = self
            .at
            .checked_add(bytes)
            .filter(|&end| end <= self.data.len())
            .ok_or(Malformed("it ends in the middle"))?;
        let taken = &self.data[self.at..end];
        self.at = end;
        Ok(taken)
    }

    #[inline]
    fn number(&mut self, bytes: usize) -> Result<u64, Unfit> {
        Ok(self.take(bytes)?.iter().fold(0, |number, &byte| number << 8 | byte as u64))
    }

    #[inline]
    fn marker(&mut self) -> Result<Marker, Unfit> {
        Ok(Marker::from_u8(self.take(1)?[0]))
    }

    #[inline]
    pub fn array(&mut self) -> Result<usize, Unfit> {
        Ok(match self.marker()? {
            Marker::FixArray(length) => length as usize,
            Marker::Array16 => self.number(2)? as usize,
            Marker::Array32 => self.number(4)? as usize,
            _ => return Err(Malformed("an array was expected")),
        })
    }

    #[inline]
    fn peek(&self) -> Marker {
        Marker::from_u8(self.data.get(self.at).copied().unwrap_or(0xc0))
    }

    /// The encoding of the next value, of any type.
    pub fn value(&mut self) -> Result<&'a [u8], Unfit> {
        use Marker::*;
        let (start, mut left) = (self.at, 1);
        while left > 0 {
            let (bytes, inner) = match self.marker()? {
                FixPos(_) | FixNeg(_) | Null | True | False => (0, 0),
                U8 | I8 => (1, 0),
                U16 | I16 | FixExt1 => (2, 0),
                U32 | I32 | F32 => (4, 0),
                U64 | I64 | F64 => (8, 0),
                FixExt2 => (3, 0),
                FixExt4 => (5, 0),
                FixExt8 => (9, 0),
                FixExt16 => (17, 0),
                Ext8 => (self.number(1)? + 1, 0),
                Ext16 => (self.number(2)? + 1, 0),
                Ext32 => (self.number(4)? + 1, 0),
                FixStr(length) => (length.into(), 0),
                Bin8 | Str8 => (self.number(1)?, 0),
                Bin16 | Str16 => (self.number(2)?, 0),
                Bin32 | Str32 => (self.number(4)?, 0),
                FixArray(length) => (0, length.into()),
                Array16 => (0, self.number(2)?),
                Array32 => (0, self.number(4)?),
                FixMap(length) => (0, 2 * u64::from(length)),
                Map16 => (0, 2 * self.number(2)?),
                Map32 => (0, 2 * self.number(4)?),
                Reserved => return Err(Malformed("a value has no type")),
            };
            self.take(bytes as usize)?;
            left = left - 1 + inner;
        }
        Ok(&self.data[start..self.at])
    }

    #[inline]
    fn argument(&mut self, arena: &mut Vec<u8>) -> Result<Argument, Unfit> {
        let length = match self.marker()? {
            Marker::FixStr(length) => length as usize,
            Marker::Bin8 | Marker::Str8 => self.number(1)? as usize,
            Marker::Bin16 | Marker::Str16 => self.number(2)? as usize,
            Marker::Bin32 | Marker::Str32 => self.number(4)? as usize,
            number => {
                let start = arena.len();
                let mut digits = itoa::Buffer::new();
                let text = match number {
                    Marker::FixPos(value) => digits.format(value),
                    Marker::FixNeg(value) => digits.format(value),
                    Marker::U8 => digits.format(self.number(1)?),
                    Marker::U16 => digits.format(self.number(2)?),
                    Marker::U32 => digits.format(self.number(4)?),
                    Marker::U64 => digits.format(self.number(8)?),
                    Marker::I8 => digits.format(self.number(1)? as i8),
                    Marker::I16 => digits.format(self.number(2)? as i16),
                    Marker::I32 => digits.format(self.number(4)? as i32),
                    Marker::I64 => digits.format(self.number(8)? as i64),
                    Marker::F64 => {
                        let value = f64::from_bits(self.number(8)?);
                        arena.extend_from_slice(super::number::format_float(value).as_bytes());
                        ""
                    }
                    _ => return Err(Malformed("an argument must be bin, str, int or float")),
                };
                arena.extend_from_slice(text.as_bytes());
                return Ok(Argument::Arena(start, arena.len()));
            }
        };
        let start = self.at;
        self.take(length)?;
        Ok(Argument::Payload(start, self.at))
    }
}

/// A decoded batch. Commands are addressed by their numbers.
pub struct Batch<'a> {
    payload: Cow<'a, [u8]>,
    arguments: SmallVec<Argument, 8>,
    /// By command: where its arguments end.
    ends: SmallVec<usize, 4>,
    arena: Vec<u8>,
    /// Commands that end in a map, ascending, with its place in the payload.
    maps: Vec<(usize, Range<usize>)>,
}

impl<'a> Batch<'a> {
    /// Decode all of a batch before any of it runs, so that a malformed one changes nothing.
    #[inline(always)]
    pub fn parse(payload: &'a [u8], is_transaction: bool) -> Result<Batch<'a>, Unfit> {
        let mut decoder = Decoder { data: payload, at: 0 };
        let commands = decoder.array()?;
        let too_large =
            |name, most| Unfit::TooLarge(format!("a {name} can have at most {most} commands; this one has {commands}"));
        match is_transaction {
            true if commands > MAX_TRANSACTION_COMMANDS => return Err(too_large("transaction", MAX_TRANSACTION_COMMANDS)),
            false if commands > MAX_TRANSACTION_COMMANDS + 1 => return Err(too_large("batch", MAX_BATCH_COMMANDS)),
            _ => {}
        }
        let mut batch = Batch {
            payload: Cow::Borrowed(payload),
            arguments: SmallVec::with_capacity((commands * 3).min(payload.len())),
            ends: SmallVec::with_capacity(commands.min(payload.len())),
            arena: Vec::new(),
            maps: Vec::new(),
        };
        // A MULTI unit counts as one command.
        let (mut units, mut next_unit) = (0, if is_transaction { commands } else { 0 });
        for number in 0..commands {
            batch.add_command(&mut decoder)?;
            if number == next_unit {
                units += 1;
                next_unit += 1 + batch.multi_at(number).unwrap_or(0);
            }
            if units > MAX_BATCH_COMMANDS {
                return Err(too_large("batch", MAX_BATCH_COMMANDS));
            }
        }
        if next_unit > commands {
            return Err(Malformed("MULTI must be followed by as many commands as it says"));
        }
        if decoder.at != payload.len() {
            return Err(Malformed("something follows the batch"));
        }
        Ok(batch)
    }

    #[inline]
    fn add_command(&mut self, decoder: &mut Decoder) -> Result<(), Unfit> {
        let count = decoder.array()?;
        if count == 0 {
            return Err(Malformed("a command has no name"));
        }
        if count > MAX_ARGUMENTS {
            return Err(Unfit::TooLarge(format!(
                "a command can have at most {MAX_ARGUMENTS} arguments; this one has {count}"
            )));
        }
        for left in (0..count).rev() {
            if left == 0 && count > 1 && matches!(decoder.peek(), Marker::FixMap(_) | Marker::Map16 | Marker::Map32) {
                let start = decoder.at;
                self.maps.push((self.ends.len(), start..start + decoder.value()?.len()));
            } else {
                self.arguments.push(decoder.argument(&mut self.arena)?);
            }
        }
        self.ends.push(self.arguments.len());
        Ok(())
    }

    /// The same batch with a copy of its payload.
    pub fn into_owned(self) -> Batch<'static> {
        Batch {
            payload: Cow::Owned(self.payload.into_owned()),
            ..self
        }
    }

    /// The same batch without a payload, until `adopt`.
    pub fn detached(self) -> Batch<'static> {
        Batch {
            payload: Cow::Borrowed(&[]),
            ..self
        }
    }

    /// Take a buffer in which the payload begins at `start`.
    pub fn adopt(&mut self, buffer: Vec<u8>, start: usize) {
        for argument in &mut self.arguments {
            if let Argument::Payload(from, to) = argument {
                (*from, *to) = (*from + start, *to + start);
            }
        }
        self.maps
            .iter_mut()
            .for_each(|(_, map)| *map = map.start + start..map.end + start);
        self.payload = Cow::Owned(buffer);
    }

    #[inline]
    pub fn bytes(&self) -> usize {
        self.payload.len()
    }

    #[inline]
    pub fn count(&self) -> usize {
        self.ends.len()
    }

    /// The names and arguments of all commands.
    pub fn words(&self) -> usize {
        self.arguments.len()
    }

    #[inline]
    fn arguments_of(&self, number: usize) -> &[Argument] {
        &self.arguments[number.checked_sub(1).map_or(0, |before| self.ends[before])..self.ends[number]]
    }

    pub fn command_bytes(&self, number: usize) -> usize {
        let bytes = |(Argument::Payload(from, to) | Argument::Arena(from, to)): &Argument| to - from;
        self.arguments_of(number).iter().map(bytes).sum()
    }

    /// A command's arguments, the name first.
    #[inline(always)]
    pub fn args(&self, number: usize) -> SmallVec<&[u8], 8> {
        let (payload, arena, all) = (&self.payload[..], &self.arena[..], self.arguments_of(number));
        if all.len() > 8 {
            return Vec::from_iter(all.iter().map(|one| one.of(payload, arena))).into();
        }
        let mut words = SmallVec::inline::<8>(std::array::from_fn(|at| {
            all.get(at).map_or(&[][..], |one| one.of(payload, arena))
        }));
        words.truncate(all.len());
        words
    }

    /// One argument of a command; empty if it has fewer.
    #[inline]
    pub fn arg(&self, number: usize, at: usize) -> &[u8] {
        self.arguments_of(number)
            .get(at)
            .map_or(&[], |one| one.of(&self.payload, &self.arena))
    }

    /// Whether a command's name is a short str, not bin. Between workers that begins a unit.
    #[inline]
    pub fn has_text_name(&self, number: usize) -> bool {
        // The byte before a bin is its length, which for a name is no marker of a str.
        matches!(self.arguments_of(number)[0], Argument::Payload(from, _) if matches!(Marker::from_u8(self.payload[from - 1]), Marker::FixStr(_)))
    }

    /// The n of `["MULTI", n]`; more than any batch holds if it is no count.
    #[inline]
    pub fn multi_at(&self, number: usize) -> Option<usize> {
        let is_multi = self.arguments_of(number).len() == 2 && self.arg(number, 0) == b"MULTI";
        is_multi.then(|| {
            let count = parse_int(self.arg(number, 1)).and_then(|count| u32::try_from(count).ok());
            count.unwrap_or(u32::MAX) as usize
        })
    }

    /// None if the command does not end in a map.
    #[inline]
    pub fn requester(&self, number: usize) -> Option<Result<Requester<'_>, Fail>> {
        let at = self.maps.binary_search_by_key(&number, |(of, _)| *of).ok()?;
        let found = Requester::decode(&self.payload[self.maps[at].1.clone()]);
        Some(found.ok_or_else(|| Fail::err("malformed map of caller and database at the end of a command")))
    }
}

/// A longer one does not arrive: `MESSAGE_BYTES_MAX` of the Python side, less some framing.
pub const MAX_REPLY_BYTES: usize = (512 << 20) + (512 << 10);
/// With so much in one reply the rest of the batch is not executed: its sender asks again, also for what it reads only.
pub const FULL_REPLY_BYTES: usize = 256 << 20;
/// The same for a BRIEF frame.
pub const BRIEF_REPLY_BYTES: usize = 1 << 20;
/// One batch must not hold the shard for long: who has more to do sends several.
pub const MAX_BATCH_COMMANDS: usize = 16_384;
/// A transaction cannot be divided.
pub const MAX_TRANSACTION_COMMANDS: usize = 1 << 20;

/// Why nothing of a batch is carried out.
#[derive(Debug, PartialEq, Eq)]
pub enum Unfit {
    /// The payload is not what `docs/internals/protocol.md` describes.
    Malformed(&'static str),
    TooLarge(String),
    /// Its only command waits, in the place of this ticket or else 0 (`owner/lease_table.rs`).
    Parked(u64),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_may_be_longer_than_a_batch() {
        let payload = |count: usize| [&[0xdd][..], &(count as u32).to_be_bytes(), &b"\x91\xa4PING".repeat(count)].concat();
        let is_too_large =
            |count, is_transaction| matches!(Batch::parse(&payload(count), is_transaction), Err(Unfit::TooLarge(_)));
        assert!(!is_too_large(MAX_BATCH_COMMANDS, false));
        assert!(is_too_large(MAX_BATCH_COMMANDS + 1, false));
        assert!(!is_too_large(MAX_TRANSACTION_COMMANDS, true));
        assert!(is_too_large(MAX_TRANSACTION_COMMANDS + 1, true));
    }

    #[test]
    fn malformed_batches_are_refused_whole() {
        for payload in [
            &b""[..],
            b"\x91",
            b"\x91\x90",
            b"\xc0",
            b"\x91\x91\xc0",
            b"\x91\x91\xc4\x05ab",
            b"\x90\x00",
            b"\x91\x92\xa5MULTI\x01",
            b"\x91\x92\xa5MULTI\xff",
            b"\x91\x93\xa4ECHO\x80\x01",
            b"\xdd\xff\xff\xff\xff",
            b"\x91\xdd\xff\xff\xff\xff",
        ] {
            assert!(Batch::parse(payload, false).is_err(), "{payload:?}");
        }
        assert!(Batch::parse(b"\x90", false).is_ok());
    }

    #[test]
    fn a_map_behind_the_last_argument_names_the_requester() {
        let batch = Batch::parse(
            b"\x93\x91\xa1A\x92\xa1B\x83\xa2as\xc4\x01r\xa2db\x03\xa4tell\xc3\x92\xa1C\x81\xa2db\x90",
            false,
        );
        let batch = batch.expect("a batch");
        let wanted = Requester {
            rights: Some(b"r"),
            database: 3,
            is_told: true,
        };
        assert_eq!((batch.requester(0), batch.requester(1)), (None, Some(Ok(wanted))));
        assert_eq!(&batch.args(1)[..], [b"B"]);
        assert!(batch.requester(2).is_some_and(|found| found.is_err()));
    }
}
