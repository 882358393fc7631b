//! XLEN, XRANGE and XREVRANGE, and the arguments and replies that all stream commands share.

pub mod ids;

use crate::collections::{each, length, open, Collection};
use crate::streams::ids::{entry_name, StreamId};
use crate::view::View;
use protocol::number::int_arg;
use protocol::reply::Sink;
use protocol::table::Command;
use protocol::{Args, Fail};
use shm::compact::Compact;
use shm::layout::Kind;
use shm::tree::{Format, Pages, Torn, Trees};
use std::ops::Range;

/// Two numbers of up to 20 digits, and a hyphen.
const ID_TEXT_BYTES_MAX: usize = 41;

pub fn read<V: View, S: Sink>(view: &mut V, command: Command, args: &Args, out: &mut S) -> Result<(), Fail> {
    match command {
        Command::Xlen => length(view, args[1], Kind::Stream).map(|length| out.int(length as i64)),
        Command::Xrange | Command::Xrevrange => range(view, args, command == Command::Xrevrange, out),
        other => unreachable!("{other:?} is flagged LOCAL and has no reader"),
    }
}

fn range<V: View>(view: &mut V, args: &Args, backward: bool, out: &mut impl Sink) -> Result<(), Fail> {
    let (first, last) = if backward { (args[3], args[2]) } else { (args[2], args[3]) };
    let (first, last) = (start_arg(first)?, end_arg(last)?);
    let mut most = None;
    let mut options = args[4..].iter();
    while let Some(word) = options.next() {
        match options.next() {
            Some(count) if word.eq_ignore_ascii_case(b"count") => most = Some(count_arg(count)?),
            _ => return Err(Fail::syntax()),
        }
    }
    open(view, args[1], Kind::Stream, |stream| {
        match stream {
            // A stream is never compact.
            Collection::Small(_) => out.array(0),
            Collection::Large(_) if most == Some(0) => out.nil(),
            Collection::Large(large) => {
                let ranks = entry_ranks(large.trees, first, last)?;
                let count = ranks.len().min(most.unwrap_or(usize::MAX));
                let start = if backward { ranks.end - count } else { ranks.start };
                out.array(count);
                each(&mut large.trees.view(0), start..start + count, backward, |entry| {
                    write_entry(StreamId::at_end_of(entry.name), entry.value, out)
                })?;
            }
        }
        Ok(())
    })
}

/// The ranks of the entries with these ids and those between them.
pub fn entry_ranks(trees: &mut Trees<impl Pages>, first: StreamId, last: StreamId) -> Result<Range<usize>, Torn> {
    let count = trees.count();
    let mut rank = |id| Ok(trees.view(0).rank(Format::Entries.key(&entry_name(id), &[]))?.0 as usize);
    let start = if first == StreamId::default() { 0 } else { rank(first)? };
    Ok(start..last.next().map_or(Ok(count), rank)?.max(start))
}

// ---------------------------------------------------------------- replies

pub fn write_id(id: StreamId, out: &mut impl Sink) {
    let (mut ms, mut seq, mut text) = (itoa::Buffer::new(), itoa::Buffer::new(), [b'-'; ID_TEXT_BYTES_MAX]);
    let (ms, seq) = (ms.format(id.ms).as_bytes(), seq.format(id.seq).as_bytes());
    let text = &mut text[..ms.len() + 1 + seq.len()];
    text[..ms.len()].copy_from_slice(ms);
    text[ms.len() + 1..].copy_from_slice(seq);
    out.bytes(text);
}

/// `[id, [field, value, ...]]`
pub fn write_entry(id: StreamId, value: &[u8], out: &mut impl Sink) {
    out.array(2);
    write_id(id, out);
    write_fields(value, out);
}

pub fn write_fields(value: &[u8], out: &mut impl Sink) {
    let Some(fields) = Compact::parse(value) else {
        return out.array(0);
    };
    out.array(2 * fields.pairs().count());
    for (field, value) in fields.pairs() {
        out.bytes(field);
        out.bytes(value);
    }
}

// ---------------------------------------------------------------- arguments

fn invalid_id() -> Fail {
    Fail::err("Invalid stream ID specified as stream command argument")
}

fn number(text: &[u8]) -> Option<u64> {
    // `parse` would take a sign.
    let text = std::str::from_utf8(text)
        .ok()
        .filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()))?;
    text.parse().ok()
}

/// Milliseconds, and the sequence number if there is one.
fn halves(text: &[u8]) -> Option<(u64, Option<&[u8]>)> {
    match text.iter().position(|&byte| byte == b'-') {
        Some(at) => Some((number(&text[..at])?, Some(&text[at + 1..]))),
        None => Some((number(text)?, None)),
    }
}

/// An id as it stands; `seq` is the sequence number of one that has none.
pub fn id_arg(text: &[u8], seq: u64) -> Result<StreamId, Fail> {
    parse_id(text, seq).ok_or_else(invalid_id)
}

pub fn parse_id(text: &[u8], seq: u64) -> Option<StreamId> {
    let (ms, rest) = halves(text)?;
    let seq = rest.map_or(Some(seq), number)?;
    Some(StreamId { ms, seq })
}

/// The id of a new entry: `ms-*` leaves the sequence number to the stream.
pub fn new_id_arg(text: &[u8]) -> Result<(u64, Option<u64>), Fail> {
    match halves(text).ok_or_else(invalid_id)? {
        (ms, Some(b"*")) => Ok((ms, None)),
        (ms, Some(seq)) => Ok((ms, Some(number(seq).ok_or_else(invalid_id)?))),
        (ms, None) => Ok((ms, Some(0))),
    }
}

/// An end of a range, and whether it is itself outside.
fn bound(text: &[u8], seq: u64) -> Result<(StreamId, bool), Fail> {
    match text {
        b"-" => Ok((StreamId::default(), false)),
        b"+" => Ok((StreamId::MAX, false)),
        [b'(', rest @ ..] => Ok((id_arg(rest, seq)?, true)),
        _ => Ok((id_arg(text, seq)?, false)),
    }
}

/// The first id of a range: `-`, an id, or `(` and the one before it.
pub fn start_arg(text: &[u8]) -> Result<StreamId, Fail> {
    match bound(text, 0)? {
        (id, true) => id.next().ok_or_else(|| Fail::err("invalid start ID for the interval")),
        (id, false) => Ok(id),
    }
}

/// The last one.
pub fn end_arg(text: &[u8]) -> Result<StreamId, Fail> {
    match bound(text, u64::MAX)? {
        (id, true) => id.previous().ok_or_else(|| Fail::err("invalid end ID for the interval")),
        (id, false) => Ok(id),
    }
}

pub fn ids_arg(texts: &[&[u8]]) -> Result<Vec<StreamId>, Fail> {
    texts.iter().map(|text| id_arg(text, 0)).collect()
}

/// A number of entries; what is below nothing is nothing.
pub fn count_arg(text: &[u8]) -> Result<usize, Fail> {
    Ok(usize::try_from(int_arg(text)?).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_two_numbers() {
        let id = |ms, seq| StreamId { ms, seq };
        assert_eq!(parse_id(b"5", 7), Some(id(5, 7)));
        assert_eq!(parse_id(b"05-18446744073709551615", 0), Some(id(5, u64::MAX)));
        for wrong in [
            &b""[..],
            b"-",
            b"+",
            b"-1",
            b"+1",
            b"1-",
            b"-5",
            b"1-2-3",
            b"18446744073709551616",
            b" 1",
            b"1-*",
        ] {
            assert!(parse_id(wrong, 0).is_none(), "{wrong:?}");
        }
        assert!(matches!(new_id_arg(b"5-*"), Ok((5, None))));
        assert!(matches!(start_arg(b"(5"), Ok(at) if at == id(5, 1)));
        assert!(matches!(end_arg(b"(5"), Ok(at) if at == id(5, u64::MAX - 1)));
        assert!(start_arg(b"(+").is_err() && end_arg(b"(0-0").is_err());
    }
}
