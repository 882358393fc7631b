//! Reads the msgpack results that workers and the hub write (`reply.rs`).

use crate::reply::{ERROR_EXTENSION, REASON_FIELD};
use crate::{Fail, Reason};
use rmp::Marker;

const SET_EXTENSION: i8 = 2;
/// The payload is none that a worker sends.
#[derive(Debug, PartialEq, Eq)]
pub struct Malformed;

impl From<Malformed> for Fail {
    fn from(_: Malformed) -> Fail {
        Fail::err("another shard's answer is malformed")
    }
}

pub enum Value<'a> {
    Nil,
    Bool(bool),
    Int(i64),
    Float(f64),
    Bytes(&'a [u8]),
    Status(&'a str),
    /// Code, message and reason.
    Error(&'a str, &'a str, Option<Reason>),
    /// So many values follow.
    Array(usize),
    Map(usize),
    /// An array.
    Set(Results<'a>),
}

/// The first argument of a packed command. None for a transaction, which begins with `["MULTI", n]`.
#[inline]
pub fn first_argument(command: &[u8]) -> Option<&[u8]> {
    let mut command = Results(command);
    command.array().ok().and_then(|_| command.word())?;
    command.word()
}

#[derive(Clone, Copy)]
pub struct Results<'a>(pub &'a [u8]);

impl<'a> Results<'a> {
    #[inline]
    fn take(&mut self, bytes: usize) -> Result<&'a [u8], Malformed> {
        self.0.split_off(..bytes).ok_or(Malformed)
    }

    #[inline]
    fn number(&mut self, bytes: usize) -> Result<usize, Malformed> {
        Ok(self.take(bytes)?.iter().fold(0, |number, &byte| number << 8 | byte as usize))
    }

    #[inline]
    fn sized(&mut self, bytes: usize) -> Result<&'a [u8], Malformed> {
        self.number(bytes).and_then(|length| self.take(length))
    }

    fn extension(&mut self, bytes: usize) -> Result<Value<'a>, Malformed> {
        let (kind, mut inner) = (self.number(1)? as i8, Results(self.take(bytes)?));
        if kind == SET_EXTENSION {
            return Ok(Value::Set(inner));
        }
        match (kind, inner.value()?, inner.value()?, inner.value()?) {
            (ERROR_EXTENSION, Value::Array(2..), Value::Status(code), Value::Status(message)) => {
                let name = inner
                    .0
                    .strip_prefix(REASON_FIELD)
                    .and_then(|name| rmp::decode::read_str_from_slice(name).ok());
                let reason = name.and_then(|(name, _)| Reason::named(name));
                Ok(Value::Error(code, message, reason))
            }
            _ => Err(Malformed),
        }
    }

    #[inline]
    pub fn value(&mut self) -> Result<Value<'a>, Malformed> {
        let status = |text| std::str::from_utf8(text).map(Value::Status).map_err(|_| Malformed);
        let mark = self.number(1)? as u8;
        Ok(match Marker::from_u8(mark) {
            Marker::Null => Value::Nil,
            Marker::True | Marker::False => Value::Bool(mark == 0xc3),
            Marker::FixPos(_) | Marker::FixNeg(_) => Value::Int(mark as i8 as i64),
            Marker::U8 | Marker::U16 | Marker::U32 | Marker::U64 => {
                Value::Int(self.number(1 << (mark - 0xcc))?.try_into().map_err(|_| Malformed)?)
            }
            Marker::I8 | Marker::I16 | Marker::I32 | Marker::I64 => {
                let unused = 64 - (8 << (mark - 0xd0));
                Value::Int((self.number(1 << (mark - 0xd0))? as i64) << unused >> unused)
            }
            Marker::F64 => Value::Float(f64::from_bits(self.number(8)? as u64)),
            Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => Value::Bytes(self.sized(1 << (mark - 0xc4))?),
            Marker::FixStr(bytes) => status(self.take(bytes as usize)?)?,
            Marker::Str8 | Marker::Str16 | Marker::Str32 => status(self.sized(1 << (mark - 0xd9))?)?,
            Marker::FixArray(length) => Value::Array(length as usize),
            Marker::Array16 | Marker::Array32 => Value::Array(self.number(2 << (mark - 0xdc))?),
            Marker::FixMap(length) => Value::Map(length as usize),
            Marker::Map16 | Marker::Map32 => Value::Map(self.number(2 << (mark - 0xde))?),
            Marker::Ext8 | Marker::Ext16 | Marker::Ext32 => {
                self.number(1 << (mark - 0xc7)).and_then(|bytes| self.extension(bytes))?
            }
            Marker::F32 | Marker::Reserved => return Err(Malformed),
            _ => self.extension(1 << (mark - 0xd4))?,
        })
    }

    /// The next value if it is a string of under 256 bytes, as most elements of arrays are.
    #[inline(always)]
    pub fn short_bytes(&mut self) -> Option<&'a [u8]> {
        let [0xc4, length, rest @ ..] = self.0 else { return None };
        let (bytes, rest) = rest.split_at_checked(*length as usize)?;
        self.0 = rest;
        Some(bytes)
    }

    /// The next value if it is a command's name or a string argument.
    #[inline(always)]
    pub fn word(&mut self) -> Option<&'a [u8]> {
        if let [mark @ 0xa0..=0xbf, ..] = self.0 {
            return Some(&self.take(1 + usize::from(mark & 0x1f)).ok()?[1..]);
        }
        self.short_bytes().or_else(|| match self.value() {
            Ok(Value::Bytes(word)) => Some(word),
            Ok(Value::Status(name)) => Some(name.as_bytes()),
            _ => None,
        })
    }

    #[inline]
    pub fn array(&mut self) -> Result<usize, Malformed> {
        if let [mark @ 0x90..=0x9f, rest @ ..] = self.0 {
            self.0 = rest;
            return Ok(usize::from(mark & 0x0f));
        }
        match self.value()? {
            Value::Array(length) => Ok(length),
            _ => Err(Malformed),
        }
    }

    /// Code and message, if the next result is an error.
    #[inline]
    pub fn error(mut self) -> Option<(&'a str, &'a str)> {
        match self.0.first()? {
            0xc7..=0xc9 | 0xd4..=0xd8 => match self.value() {
                Ok(Value::Error(code, message, _)) => Some((code, message)),
                _ => None,
            },
            _ => None,
        }
    }

    /// The reason, if the next result is an error that has one.
    #[inline]
    pub fn reason(mut self) -> Option<Reason> {
        self.error()?;
        let Ok(Value::Error(.., reason)) = self.value() else {
            return None;
        };
        reason
    }

    pub fn skip(&mut self, mut values: usize) -> Result<(), Malformed> {
        while values > 0 {
            values -= 1;
            if self.short_bytes().is_some() {
                continue;
            }
            match self.value()? {
                Value::Array(length) => values += length,
                Value::Map(length) => values += 2 * length,
                _ => {}
            }
        }
        Ok(())
    }
}

/// The code of an encoded result that is an error.
#[inline]
pub fn error_code(result: &[u8]) -> Option<&str> {
    Results(result).error().map(|(code, _)| code)
}
