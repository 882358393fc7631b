//! Results of commands that another shard has run, as values.

use protocol::reply::{Sink, ERROR_EXTENSION, REASON_FIELD};
use protocol::{Fail, Reason};

/// Arrays in arrays that a result may have.
const DEPTH_MAX: usize = 32;

#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    Nil,
    Int(i64),
    Bytes(Vec<u8>),
    Status(String),
    Error(String, String, Option<Reason>),
    Array(Vec<Answer>),
}

/// The payload is none that a worker sends.
#[derive(Debug, PartialEq, Eq)]
pub struct Malformed;

impl From<Malformed> for Fail {
    fn from(_: Malformed) -> Fail {
        Fail::err("another shard's answer is malformed")
    }
}

/// Codes of errors, for a `Fail` to name: all that the engine has.
const CODES: &[&str] = &[
    "ABORTED",
    "BUSYGROUP",
    "BUSYKEY",
    "INVALIDOBJ",
    "LIMIT",
    "MOVED",
    "NOGROUP",
    "NOSPACE",
    "OOM",
    "READONLY",
    "UNAVAILABLE",
    "WIDER",
    "WRONGSET",
    "WRONGTYPE",
];

impl Answer {
    /// The results of a batch.
    pub fn all(payload: &[u8]) -> Result<Vec<Answer>, Malformed> {
        let mut decoder = Decoder { data: payload };
        match decoder.answer(0)? {
            Answer::Array(answers) if decoder.data.is_empty() => Ok(answers),
            _ => Err(Malformed),
        }
    }

    /// One encoded result.
    pub fn of(result: &[u8]) -> Result<Answer, Malformed> {
        Decoder { data: result }.answer(0)
    }

    /// The answer, unless it is an error.
    pub fn checked(self) -> Result<Answer, Fail> {
        match self {
            Answer::Error(code, message, reason) => {
                let code = CODES.iter().find(|&&known| known == code).copied();
                Err(Fail { reason, ..Fail::new(code.unwrap_or("ERR"), message) })
            }
            answer => Ok(answer),
        }
    }

    pub fn int(&self) -> i64 {
        match self {
            Answer::Int(value) => *value,
            _ => 0,
        }
    }

    pub fn write(&self, out: &mut impl Sink) {
        match self {
            Answer::Nil => out.nil(),
            Answer::Int(value) => out.int(*value),
            Answer::Bytes(data) => out.bytes(data),
            Answer::Status(text) => out.status(text),
            Answer::Error(code, message, reason) => out.error_with(code, message, *reason),
            Answer::Array(answers) => {
                out.array(answers.len());
                answers.iter().for_each(|answer| answer.write(out));
            }
        }
    }
}

/// The error that an encoded result is.
pub fn failure_in(result: &[u8]) -> Fail {
    let answer = Answer::of(result).map_err(Fail::from);
    answer.and_then(Answer::checked).err().unwrap_or_else(|| Fail::err("the transaction was aborted"))
}

struct Decoder<'a> {
    data: &'a [u8],
}

impl<'a> Decoder<'a> {
    fn take(&mut self, bytes: usize) -> Result<&'a [u8], Malformed> {
        let (taken, rest) = self.data.split_at_checked(bytes).ok_or(Malformed)?;
        self.data = rest;
        Ok(taken)
    }

    fn number(&mut self, bytes: usize) -> Result<u64, Malformed> {
        Ok(self.take(bytes)?.iter().fold(0, |number, &byte| number << 8 | byte as u64))
    }

    fn text(&mut self, bytes: usize) -> Result<String, Malformed> {
        String::from_utf8(self.take(bytes)?.to_vec()).map_err(|_| Malformed)
    }

    fn array(&mut self, length: usize, depth: usize) -> Result<Answer, Malformed> {
        if depth == DEPTH_MAX {
            return Err(Malformed);
        }
        let mut answers = Vec::with_capacity(length.min(self.data.len()));
        for _ in 0..length {
            answers.push(self.answer(depth + 1)?);
        }
        Ok(Answer::Array(answers))
    }

    fn answer(&mut self, depth: usize) -> Result<Answer, Malformed> {
        Ok(match self.number(1)? as u8 {
            0xc0 => Answer::Nil,
            mark @ 0x00..=0x7f => Answer::Int(mark as i64),
            mark @ 0xe0..=0xff => Answer::Int(mark as i8 as i64),
            mark @ 0xcc..=0xcf => Answer::Int(i64::try_from(self.number(1 << (mark - 0xcc))?).map_err(|_| Malformed)?),
            0xd0 => Answer::Int(self.number(1)? as i8 as i64),
            0xd1 => Answer::Int(self.number(2)? as i16 as i64),
            0xd2 => Answer::Int(self.number(4)? as i32 as i64),
            0xd3 => Answer::Int(self.number(8)? as i64),
            mark @ 0xc4..=0xc6 => {
                let length = self.number(1 << (mark - 0xc4))? as usize;
                Answer::Bytes(self.take(length)?.to_vec())
            }
            mark @ 0xa0..=0xbf => Answer::Status(self.text((mark & 31) as usize)?),
            mark @ 0xd9..=0xdb => {
                let length = self.number(1 << (mark - 0xd9))? as usize;
                Answer::Status(self.text(length)?)
            }
            mark @ 0x90..=0x9f => self.array((mark & 15) as usize, depth)?,
            mark @ (0xdc | 0xdd) => {
                let length = self.number(2 << (mark - 0xdc))? as usize;
                self.array(length, depth)?
            }
            mark @ (0xd4..=0xd8 | 0xc7..=0xc9) => {
                let length = if mark >= 0xd4 {
                    1 << (mark - 0xd4)
                } else {
                    self.number(1 << (mark - 0xc7))? as usize
                };
                if self.number(1)? as u8 as i8 != ERROR_EXTENSION {
                    return Err(Malformed);
                }
                let mut inner = Decoder {
                    data: self.take(length)?,
                };
                let (0x92..=0x93, Answer::Status(code), Answer::Status(message)) = (inner.number(1)?, inner.answer(DEPTH_MAX)?, inner.answer(DEPTH_MAX)?) else {
                    return Err(Malformed);
                };
                let name = inner.data.strip_prefix(REASON_FIELD).and_then(|name| rmp::decode::read_str_from_slice(name).ok());
                Answer::Error(code, message, name.and_then(|(name, _)| Reason::named(name)))
            }
            _ => return Err(Malformed),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> (Vec<u8>, Vec<Answer>) {
        let answers = vec![
            Answer::Status("OK".into()),
            Answer::Int(-70_000),
            Answer::Int(i64::MAX),
            Answer::Nil,
            Answer::Bytes(vec![b'x'; 300]),
            Answer::Error("WRONGTYPE".into(), "bad".into(), None),
            Answer::Error("READONLY".into(), "no".into(), Some(Reason::Replica)),
            Answer::Array(vec![Answer::Int(1), Answer::Array(vec![])]),
        ];
        let mut payload = Vec::new();
        Answer::Array(answers.clone()).write(&mut payload);
        (payload, answers)
    }

    #[test]
    fn what_a_shard_says_comes_back_as_it_was() {
        let (payload, answers) = sample();
        assert_eq!(Answer::all(&payload), Ok(answers.clone()));
        assert_eq!(answers[5].clone().checked().err(), Some(Fail::new("WRONGTYPE", "bad")));
        for end in 0..payload.len() {
            assert_eq!(Answer::all(&payload[..end]), Err(Malformed));
        }
        let deep = [vec![0x91; 100], vec![0xc0]].concat();
        assert_eq!(Answer::all(&deep), Err(Malformed));
    }
}
