//! Results of commands that another shard has run, as values.

use protocol::reply::Sink;
use protocol::results::{Malformed, Results, Value};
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

/// Codes of errors, for a `Fail` to name: all that the engine has.
const CODES: &[&str] = &[
    "ABORTED",
    "BUSYGROUP",
    "BUSYKEY",
    "INVALIDOBJ",
    "LIMIT",
    "LOADING",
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
        let mut results = Results(payload);
        match next(&mut results, 0)? {
            Answer::Array(answers) if results.0.is_empty() => Ok(answers),
            _ => Err(Malformed),
        }
    }

    /// One encoded result.
    pub fn of(result: &[u8]) -> Result<Answer, Malformed> {
        next(&mut Results(result), 0)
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

fn next(results: &mut Results, depth: usize) -> Result<Answer, Malformed> {
    Ok(match results.value()? {
        Value::Nil => Answer::Nil,
        Value::Int(number) => Answer::Int(number),
        Value::Bytes(data) => Answer::Bytes(data.into()),
        Value::Status(text) => Answer::Status(text.into()),
        Value::Error(code, message, reason) => Answer::Error(code.into(), message.into(), reason),
        Value::Array(length) if depth < DEPTH_MAX => {
            let mut answers = Vec::with_capacity(length.min(results.0.len()));
            for _ in 0..length {
                answers.push(next(results, depth + 1)?);
            }
            Answer::Array(answers)
        }
        _ => return Err(Malformed),
    })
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
