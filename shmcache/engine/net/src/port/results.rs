//! The shards' msgpack results as RESP.

use protocol::prefixes::KeysAt;
use protocol::reply::{Sink, ERROR_EXTENSION};
use protocol::resp::RespSink;
use protocol::Fail;
use rmp::Marker;
use shm::databases::bare;
use std::collections::BTreeMap;

/// A script's result may be nested this deep.
const DEPTH_MAX: usize = 4096;
const SET_EXTENSION: i8 = 2;
/// Scripts may reply with any code; further codes are not counted by name.
const CODES_MAX: usize = 256;

/// The payload is none that a worker sends.
#[derive(Debug)]
pub struct Malformed;

/// Error replies by their codes.
#[derive(Default)]
pub struct Errors(pub BTreeMap<String, u64>);

impl Errors {
    /// Write an error reply, and count it.
    pub fn write(&mut self, code: &str, message: &str, out: &mut Vec<u8>) {
        let name = if self.0.len() < CODES_MAX || self.0.contains_key(code) {
            code
        } else {
            "OTHERS"
        };
        *self.0.entry(name.chars().take(64).collect()).or_default() += 1;
        let line = ["-", code, if message.is_empty() { "" } else { " " }, message].concat();
        out.extend_from_slice(line.replace(['\r', '\n'], " ").as_bytes());
        out.extend_from_slice(b"\r\n");
    }

    pub fn fail(&mut self, fail: &Fail, out: &mut Vec<u8>) {
        self.write(fail.code, &fail.message, out);
    }
}

pub enum Value<'a> {
    Nil,
    Bool(bool),
    Int(i64),
    Float(f64),
    Bytes(&'a [u8]),
    Status(&'a str),
    Error(&'a str, &'a str),
    /// So many values follow.
    Array(usize),
    Map(usize),
    /// An array.
    Set(Results<'a>),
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
            (ERROR_EXTENSION, Value::Array(2..), Value::Status(code), Value::Status(message)) => Ok(Value::Error(code, message)),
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
            Marker::U8 | Marker::U16 | Marker::U32 | Marker::U64 => Value::Int(self.number(1 << (mark - 0xcc))? as i64),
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

    pub fn array(&mut self) -> Result<usize, Malformed> {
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
                Ok(Value::Error(code, message)) => Some((code, message)),
                _ => None,
            },
            _ => None,
        }
    }

    pub fn skip(&mut self, mut values: usize) -> Result<(), Malformed> {
        while values > 0 {
            values -= 1;
            match self.value()? {
                Value::Array(length) => values += length,
                Value::Map(length) => values += 2 * length,
                _ => {}
            }
        }
        Ok(())
    }

    /// Write the next result as the type that the sink expects.
    #[inline]
    pub fn write(&mut self, keys: KeysAt, out: &mut RespSink, errors: &mut Errors) -> Result<(), Malformed> {
        self.write_at((0, 0), keys, out, errors)
    }

    fn write_at(
        &mut self,
        place: (usize, usize),
        keys: KeysAt,
        out: &mut RespSink,
        errors: &mut Errors,
    ) -> Result<(), Malformed> {
        let (depth, index) = place;
        let is_key = keys.is_key(depth, index);
        let mut elements = |from: &mut Results, count: usize, out: &mut RespSink| match depth {
            DEPTH_MAX => Err(Malformed),
            _ => (0..count).try_for_each(|index| from.write_at((depth + 1, index), keys, out, errors)),
        };
        match self.value()? {
            Value::Nil => out.nil(),
            Value::Int(number) => out.int(number),
            Value::Bytes(data) => out.bytes(if is_key { bare(data) } else { data }),
            Value::Status(text) => out.status(text),
            Value::Array(length) => {
                out.array(length);
                elements(self, length, out)?;
            }
            Value::Bool(is_true) => out.boolean(is_true),
            Value::Float(number) => out.float(number),
            Value::Map(length) => {
                out.aggregate(b'%', length);
                elements(self, 2 * length, out)?;
            }
            Value::Set(mut members) => {
                let length = members.array()?;
                out.aggregate(b'~', length);
                elements(&mut members, length, out)?;
            }
            Value::Error(code, message) => errors.write(code, message, &mut out.out),
        }
        Ok(())
    }
}
