//! What commands on streams are given: ids, ranges of them, how to trim.

use crate::owner::collections::stream::StreamId;
use protocol::number::int_arg;
use protocol::{Args, Fail};
use smallvec::SmallVec;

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

#[derive(Clone, Copy)]
pub enum Keep {
    Newest(usize),
    From(StreamId),
}

/// What a deletion does about the consumer groups' references to an entry.
#[derive(Clone, Copy, Default, PartialEq)]
pub enum References {
    /// KEEPREF: pending entries stay.
    #[default]
    Keep,
    /// DELREF: they are deleted too.
    Delete,
    /// ACKED: only entries that every group has read and acknowledged are deleted.
    Acked,
}

impl References {
    pub fn named(word: &[u8]) -> Option<References> {
        let all = [("keepref", References::Keep), ("delref", References::Delete), ("acked", References::Acked)];
        all.into_iter().find_map(|(name, policy)| word.eq_ignore_ascii_case(name.as_bytes()).then_some(policy))
    }
}

/// How a stream is trimmed.
#[derive(Clone, Copy)]
pub struct Trim {
    pub keep: Keep,
    pub references: References,
    /// Only whole nodes go.
    is_rough: bool,
    /// So many entries at most, 0: any number.
    limit: Option<usize>,
}

impl Trim {
    /// How many entries go of `count`, of which the first `doomed` might, if `node` stand together as they do in a node of Redis' trees; `gone`: how many
    /// were before them.
    pub fn among(&self, count: usize, doomed: usize, node: usize, gone: usize) -> usize {
        if !self.is_rough {
            return doomed;
        }
        let most = match self.limit.unwrap_or(LIMIT_NODES * node) {
            0 => doomed,
            limit => limit.min(doomed),
        };
        // The first node may have lost some of its entries, the last has room for more.
        let first = node - gone % node;
        match most {
            _ if most == count => count,
            _ if most < first => 0,
            _ => first + (most - first) / node * node,
        }
    }
}

/// Options of XADD and XTRIM.
#[derive(Default)]
pub struct Changes {
    pub trim: Option<Trim>,
    pub only_existing: bool,
    /// Index of the first argument that is none of them.
    pub rest: usize,
}

/// Nodes that go at most when a stream is trimmed roughly without a limit.
const LIMIT_NODES: usize = 100;

impl Changes {
    /// `adds`: of XADD, whose options end with the id.
    pub fn parse(args: &Args, adds: bool) -> Result<Changes, Fail> {
        let mut changes = Changes::default();
        let (mut keep, mut is_rough, mut limit, mut policy) = (None, false, None, None);
        let mut at = 2;
        while let Some(&word) = args.get(at) {
            let more = args.len() - at - 1;
            let lower: SmallVec<[u8; 32]> = word.iter().map(u8::to_ascii_lowercase).collect();
            match lower.as_slice() {
                b"*" if adds => break,
                b"maxlen" | b"minid" if more > 0 => {
                    if keep.is_some() {
                        return Err(Fail::err(
                            "syntax error, MAXLEN and MINID options at the same time are not compatible",
                        ));
                    }
                    is_rough = more > 1 && args[at + 1] == b"~";
                    at += 1 + (more > 1 && matches!(args[at + 1], b"~" | b"=")) as usize;
                    keep = Some(match lower.as_slice() {
                        b"maxlen" => Keep::Newest(not_negative(args[at], "MAXLEN")?),
                        _ => Keep::From(id_arg(args[at], 0)?),
                    });
                }
                b"limit" if more > 0 => {
                    at += 1;
                    limit = Some(not_negative(args[at], "LIMIT")?);
                }
                b"nomkstream" if adds => changes.only_existing = true,
                b"keepref" | b"delref" | b"acked" if policy.is_none() => policy = References::named(word),
                _ if adds => break,
                _ => return Err(Fail::syntax()),
            }
            at += 1;
        }
        match (keep, limit) {
            (None, Some(limit)) if limit > 0 => Err(Fail::err(
                "syntax error, LIMIT cannot be used without specifying a trimming strategy",
            )),
            (None, _) if !adds => Err(Fail::err("syntax error, XTRIM must be called with a trimming strategy")),
            (_, Some(_)) if !is_rough => Err(Fail::err("syntax error, LIMIT cannot be used without the special ~ option")),
            _ => {
                let references = policy.unwrap_or_default();
                changes.trim = keep.map(|keep| Trim { keep, references, is_rough, limit });
                changes.rest = at;
                Ok(changes)
            }
        }
    }
}

fn not_negative(text: &[u8], name: &str) -> Result<usize, Fail> {
    usize::try_from(int_arg(text)?).map_err(|_| Fail::err(format!("The {name} argument must be >= 0.")))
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
