//! The arguments of SUNION, ZINTERSTORE and their kin.

use protocol::number::{int_arg, parse_int};
use protocol::scores::score_arg;
use protocol::table::Command;
use protocol::{Args, Fail};
use shm::layout::Kind;

#[derive(Clone, Copy, PartialEq)]
pub enum Operation {
    Union,
    Intersection,
    Difference,
}

#[derive(Clone, Copy)]
pub enum Aggregate {
    Sum,
    Min,
    Max,
}

impl Aggregate {
    pub fn of(self, one: f64, other: f64) -> f64 {
        match self {
            // Infinities of both signs cancel each other out.
            Aggregate::Sum => finite_or_zero(one + other),
            Aggregate::Min => one.min(other),
            Aggregate::Max => one.max(other),
        }
    }
}

pub fn finite_or_zero(value: f64) -> f64 {
    if value.is_nan() {
        0.0
    } else {
        value
    }
}

/// A command up to its `Options`, which are parsed after the types of its keys are checked.
pub struct Request<'a> {
    pub operation: Operation,
    /// The type of the result. A command on sorted sets also takes plain sets.
    pub kind: Kind,
    pub keys: &'a Args<'a>,
    pub stores: bool,
    pub counts: bool,
    options: &'a Args<'a>,
    limit: usize,
}

impl<'a> Request<'a> {
    pub fn parse(command: Command, args: &'a Args<'a>) -> Result<Request<'a>, Fail> {
        use Command::*;
        let operation = match command {
            Sunion | Sunionstore | Zunion | Zunionstore => Operation::Union,
            Sdiff | Sdiffstore | Zdiff | Zdiffstore => Operation::Difference,
            Sinter | Sinterstore | Sintercard | Zinter | Zinterstore | Zintercard => Operation::Intersection,
            other => unreachable!("{other:?} combines no sets"),
        };
        let stores = matches!(
            command,
            Sunionstore | Sdiffstore | Sinterstore | Zunionstore | Zdiffstore | Zinterstore
        );
        let mut request = Request {
            operation,
            kind: Kind::Set,
            keys: &args[1 + usize::from(stores)..],
            stores,
            counts: matches!(command, Sintercard | Zintercard),
            options: &[],
            limit: usize::MAX,
        };
        match command {
            Sunion | Sunionstore | Sdiff | Sdiffstore | Sinter | Sinterstore => {}
            Sintercard => (request.keys, request.limit) = card_args(args)?,
            _ => {
                let count = int_arg(request.keys[0])?;
                if count < 1 {
                    let name = String::from_utf8_lossy(args[0]).to_lowercase();
                    return Err(Fail::err(format!("at least 1 input key is needed for '{name}' command")));
                }
                (request.keys, request.options) = request.keys[1..].split_at_checked(count as usize).ok_or_else(Fail::syntax)?;
                request.kind = Kind::Zset;
            }
        }
        Ok(request)
    }
}

/// Keys and limit of SINTERCARD numkeys key ... [LIMIT n].
fn card_args<'a, 'b>(args: &'b Args<'a>) -> Result<(&'b [&'a [u8]], usize), Fail> {
    let count = parse_int(args[1]).filter(|&count| count > 0);
    let count = count.ok_or_else(|| Fail::err("numkeys should be greater than 0"))?;
    if count > args.len() as i64 - 2 {
        return Err(Fail::err("Number of keys can't be greater than number of args"));
    }
    let (keys, rest) = args[2..].split_at(count as usize);
    let mut limit = 0;
    for option in rest.chunks(2) {
        match option {
            [word, number] if word.eq_ignore_ascii_case(b"limit") => {
                limit = parse_int(number)
                    .filter(|&limit| limit >= 0)
                    .ok_or_else(|| Fail::err("LIMIT can't be negative"))?;
            }
            _ => return Err(Fail::syntax()),
        }
    }
    Ok((keys, if limit == 0 { usize::MAX } else { limit as usize }))
}

pub struct Options {
    pub weights: Vec<f64>,
    pub aggregate: Aggregate,
    pub with_scores: bool,
    /// The limit of SINTERCARD and ZINTERCARD.
    pub limit: usize,
}

impl Options {
    pub fn parse(request: &Request) -> Result<Options, Fail> {
        let (keys, stores, counts) = (request.keys.len(), request.stores, request.counts);
        let mut options = Options {
            weights: vec![1.0; keys],
            aggregate: Aggregate::Sum,
            with_scores: false,
            limit: request.limit,
        };
        let combines = request.operation != Operation::Difference && !counts;
        let mut rest = request.options;
        while let Some((word, after)) = rest.split_first() {
            rest = match (word.to_ascii_lowercase().as_slice(), after) {
                (b"weights", _) if combines && after.len() >= keys => {
                    for (weight, text) in options.weights.iter_mut().zip(after) {
                        *weight = score_arg(text).map_err(|_| Fail::err("weight value is not a float"))?;
                    }
                    &after[keys..]
                }
                (b"aggregate", [what, after @ ..]) if combines => {
                    options.aggregate = match what.to_ascii_lowercase().as_slice() {
                        b"sum" => Aggregate::Sum,
                        b"min" => Aggregate::Min,
                        b"max" => Aggregate::Max,
                        _ => return Err(Fail::syntax()),
                    };
                    after
                }
                (b"withscores", _) if !stores && !counts => {
                    options.with_scores = true;
                    after
                }
                (b"limit", [limit, after @ ..]) if counts => {
                    let limit = int_arg(limit).ok().and_then(|limit| usize::try_from(limit).ok());
                    let limit = limit.ok_or_else(|| Fail::err("LIMIT can't be negative"))?;
                    options.limit = if limit == 0 { usize::MAX } else { limit };
                    after
                }
                _ => return Err(Fail::syntax()),
            };
        }
        Ok(options)
    }
}
