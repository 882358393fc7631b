//! What commands on streams are given: ids, ranges of them, how to trim.

use crate::owner::collections::stream::StreamId;
use protocol::number::int_arg;
use protocol::{Args, Fail};
pub use reads::streams::{count_arg, end_arg, id_arg, ids_arg, new_id_arg, parse_id, start_arg};
use smallvec::SmallVec;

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
            let lower: SmallVec<u8, 32> = word.iter().map(u8::to_ascii_lowercase).collect();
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
