//! The shards' msgpack results as RESP.

use protocol::prefixes::KeysAt;
use protocol::reply::Sink;
use protocol::resp::RespSink;
use protocol::results::{Malformed, Results, Value};
use protocol::Fail;
use shm::databases::bare;
use std::collections::BTreeMap;

/// A script's result may be nested this deep.
const DEPTH_MAX: usize = 4096;
/// Scripts may reply with any code; further codes are not counted by name.
const CODES_MAX: usize = 256;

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

/// Write the next result as the type that the sink expects.
#[inline]
pub fn write(from: &mut Results, keys: KeysAt, out: &mut RespSink, errors: &mut Errors) -> Result<(), Malformed> {
    write_at(from, (0, 0), keys, out, errors)
}

fn write_at(
    from: &mut Results,
    place: (usize, usize),
    keys: KeysAt,
    out: &mut RespSink,
    errors: &mut Errors,
) -> Result<(), Malformed> {
    let (depth, index) = place;
    let is_key = keys.is_key(depth, index);
    let mut elements = |from: &mut Results, count: usize, out: &mut RespSink| match depth {
        DEPTH_MAX => Err(Malformed),
        _ => (0..count).try_for_each(|index| {
            let Some(data) = from.short_bytes() else {
                return write_at(from, (depth + 1, index), keys, out, errors);
            };
            out.bytes(if keys.is_key(depth + 1, index) { bare(data) } else { data });
            Ok(())
        }),
    };
    match from.value()? {
        Value::Nil => out.nil(),
        Value::Int(number) => out.int(number),
        Value::Bytes(data) => out.bytes(if is_key { bare(data) } else { data }),
        Value::Status(text) => out.status(text),
        Value::Array(length) => {
            out.array(length);
            elements(from, length, out)?;
        }
        Value::Bool(is_true) => out.boolean(is_true),
        Value::Float(number) => out.float(number),
        Value::Map(length) => {
            out.aggregate(b'%', length);
            elements(from, 2 * length, out)?;
        }
        Value::Set(mut members) => {
            let length = members.array()?;
            out.aggregate(b'~', length);
            elements(&mut members, length, out)?;
        }
        Value::Error(code, message, _) => errors.write(code, message, &mut out.out),
    }
    Ok(())
}
