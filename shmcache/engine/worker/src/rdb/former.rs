//! Payloads of the first releases, which had a format of their own. They are read for ever.
//!
//! ```text
//! | version (1) | kind (1) | body | CRC-32C of all before it (4, little-endian) |
//!
//! string: its bytes    hash: field, value, deadline …    list: element …    set: member …    sorted set: score (8, little-endian), member …
//! stream: name and value of each part (owner/collections/stream.rs) …
//! ```
//! A string in a body is its length as a LEB128 number, then its bytes; a deadline is unix ms as a LEB128 number, 0 = none.

use super::source::{Read, Source, Trouble};
use super::Visit;
use crate::owner::collections::stream::Part;
use shm::layout::Kind;

const VERSION: u8 = 1;
const HEADER_BYTES: usize = 2;

/// Kind and body of a payload that is one of these.
pub fn open(payload: &[u8]) -> Option<(Kind, &[u8])> {
    let (data, crc) = payload.split_last_chunk::<4>()?;
    if data.len() < HEADER_BYTES || data[0] != VERSION || crc32c::crc32c(data).to_le_bytes() != *crc {
        return None;
    }
    let kind = Kind::from_code(data[1]).filter(|&kind| kind == Kind::String || kind.is_collection())?;
    Some((kind, &data[HEADER_BYTES..]))
}

fn number(source: &mut Source) -> Read<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = source.byte()?;
        number |= ((byte & 0x7f) as u64) << shift;
        if byte & 0x80 == 0 {
            return Ok(number);
        }
    }
    Err(Trouble::Bad)
}

fn string<'a>(source: &mut Source<'a>) -> Read<&'a [u8]> {
    let length = number(source)?;
    source.take(length)
}

pub fn read(kind: Kind, body: &[u8], visit: &mut Visit) -> Read<()> {
    let mut source = Source::new(body, 0);
    while !source.is_empty() {
        match kind {
            Kind::Hash => visit(string(&mut source)?, string(&mut source)?, number(&mut source)?)?,
            Kind::List => visit(&[], string(&mut source)?, 0)?,
            Kind::Set => visit(string(&mut source)?, &[], 0)?,
            Kind::Zset => {
                let score = source.binary_score()?;
                visit(string(&mut source)?, &score.to_le_bytes(), 0)?;
            }
            _ => {
                let name = string(&mut source)?;
                Part::of_name(name).ok_or(Trouble::Bad)?;
                visit(name, string(&mut source)?, 0)?;
            }
        }
    }
    Ok(())
}
