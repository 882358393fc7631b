//! The sources of set algebra across shards. They are read by commands, in pages, which also see the open transaction's writes.
//!
//! The coordinator keeps the result in its private memory, and sends it to the destination's shard as one RESTORE.

use super::each;
use crate::commands::algebra::operations::{combine, scores_among, Members, Sources, PAGE_MEMBERS_MAX};
use crate::commands::algebra::request::{Operation, Options, Request};
use crate::cross::Answer;
use crate::owner::Owner;
use crate::rdb::writing::Writing;
use protocol::reply::{ReplyRoom, Sink};
use protocol::results::Malformed;
use protocol::scores::score_arg;
use protocol::table::Spec;
use protocol::{Args, Fail};
use reads::scan::cursor_arg;
use shm::layout::Kind;
use std::collections::HashMap;
use std::rc::Rc;

/// Members that one request looks up.
const PROBE_MEMBERS_MAX: usize = 1_000;
const PAGE_BYTES: usize = 512 << 10;
/// A lookup costs about as much as copying this many members.
const PROBE_COST: usize = 4;
/// The sources that a command may hold besides its result, by their MEMORY USAGE.
const HELD_BYTES_MAX: usize = 32 << 20;

pub fn run(owner: &mut Owner, spec: &Spec, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let request = Request::parse(spec.command, args)?;
    let room = if request.stores || request.counts {
        ReplyRoom::UNLIMITED
    } else {
        owner.reply_room()
    };
    let stored = owner.for_reply(ReplyRoom::UNLIMITED, |owner| {
        let mut sources = Remote::open(owner, &request)?;
        let options = Options::parse(&request)?;
        sources.fetch_small(request.operation, options.limit)?;
        combine(&request, &options, &mut sources, room, out)
    })?;
    let Some(all) = stored else { return Ok(()) };
    let encoded = encode(request.kind, all.iter().map(|(score, name)| (*score, &name[..])));
    drop(all);
    store(owner, spec, args[1], encoded, out)
}

struct Source<'a> {
    key: &'a [u8],
    kind: Kind,
    size: usize,
    bytes: usize,
    /// All of its members, if they have been fetched.
    held: Option<Members<Rc<[u8]>>>,
}

impl Source<'_> {
    /// The members in one page.
    fn page(&self) -> usize {
        (PAGE_BYTES * self.size / self.bytes.max(1)).clamp(1, PAGE_MEMBERS_MAX)
    }
}

struct Remote<'a> {
    owner: &'a mut Owner,
    /// One for each distinct key.
    sources: Vec<Source<'a>>,
    /// The source of each key of the command.
    places: Vec<usize>,
    held_bytes: usize,
}

impl<'a> Remote<'a> {
    fn open(owner: &'a mut Owner, request: &Request<'a>) -> Result<Remote<'a>, Fail> {
        let (mut keys, mut known) = (Vec::new(), HashMap::new());
        let place_of = |&key: &&'a [u8]| {
            *known.entry(key).or_insert_with(|| {
                keys.push(key);
                keys.len() - 1
            })
        };
        let places = request.keys.iter().map(place_of).collect();
        let mut kinds = vec![request.kind; keys.len()];
        if request.kind == Kind::Zset {
            let types = each(owner, keys.iter().map(|&key| vec![&b"TYPE"[..], key]).collect())?;
            for (kind, _) in kinds
                .iter_mut()
                .zip(types)
                .filter(|(_, name)| matches!(name, Answer::Status(name) if name == "set"))
            {
                *kind = Kind::Set;
            }
        }
        // SCARD and ZCARD fail for other types.
        let questions = keys.iter().zip(&kinds).flat_map(|(&key, &kind)| {
            [
                vec![if kind == Kind::Set { &b"SCARD"[..] } else { b"ZCARD" }, key],
                vec![b"MEMORY", b"USAGE", key],
            ]
        });
        let numbers = each(owner, questions.collect())?;
        let sources = (keys.into_iter().zip(kinds).zip(numbers.as_chunks::<2>().0))
            .map(|((key, kind), numbers)| Source {
                key,
                kind,
                size: numbers[0].int() as usize,
                bytes: numbers[1].int() as usize,
                held: None,
            })
            .collect();
        Ok(Remote {
            owner,
            sources,
            places,
            held_bytes: 0,
        })
    }

    /// Fetch the sources of one page together, except where a few lookups are cheaper.
    fn fetch_small(&mut self, operation: Operation, limit: usize) -> Result<(), Fail> {
        let lookups = match operation {
            Operation::Union => usize::MAX,
            Operation::Intersection => self.sources.iter().map(|source| source.size).fold(limit, usize::min),
            Operation::Difference => self.size(0),
        };
        let (mut small, mut reads) = (Vec::new(), Vec::new());
        for (at, source) in self.sources.iter_mut().enumerate() {
            if source.size == 0 {
                source.held = Some(Vec::new());
            } else if source.size <= source.page().min(lookups.saturating_mul(PROBE_COST))
                && self.held_bytes + source.bytes <= HELD_BYTES_MAX
            {
                self.held_bytes += source.bytes;
                small.push(at);
                reads.push(match source.kind {
                    Kind::Set => vec![&b"SMEMBERS"[..], source.key],
                    _ => vec![b"ZRANGE", source.key, b"0", b"-1", b"WITHSCORES"],
                });
            }
        }
        for (at, found) in small.into_iter().zip(each(self.owner, reads)?) {
            self.sources[at].held = Some(members_of(self.sources[at].kind, &found)?);
        }
        Ok(())
    }
}

impl Sources for Remote<'_> {
    type Name = Rc<[u8]>;
    /// A position, or the cursor of a scan. None after the last page.
    type Cursor = Option<u64>;

    fn size(&self, at: usize) -> usize {
        self.sources[self.places[at]].size
    }

    fn begin(&self, _at: usize) -> Option<u64> {
        Some(0)
    }

    /// No member comes twice, because its shard is locked.
    fn page(&mut self, at: usize, cursor: &mut Option<u64>, count: usize) -> Result<Members<Rc<[u8]>>, Fail> {
        let source = &self.sources[self.places[at]];
        let (key, shard, count) = (source.key, self.owner.shard_of(source.key), count.min(source.page()));
        while let Some(from) = cursor.take() {
            if let Some(held) = &source.held {
                return Ok(held.clone());
            }
            let first = from.to_string();
            // Large members may be neighbours by rank. A scan is slower, but it spreads them over its pages.
            if source.kind == Kind::Zset && source.bytes <= HELD_BYTES_MAX {
                let next = from + count as u64;
                *cursor = (next < source.size as u64).then_some(next);
                let last = (next - 1).to_string();
                return members_of(
                    Kind::Zset,
                    &self
                        .owner
                        .at(shard, &[b"ZRANGE", key, first.as_bytes(), last.as_bytes(), b"WITHSCORES"])?,
                );
            }
            let scan = if source.kind == Kind::Set { b"SSCAN" } else { b"ZSCAN" };
            let step = self
                .owner
                .at(shard, &[scan, key, first.as_bytes(), b"COUNT", count.to_string().as_bytes()])?;
            let [Answer::Bytes(next), found] = elements(&step) else {
                return Err(Malformed.into());
            };
            *cursor = Some(cursor_arg(next)?).filter(|&next| next != 0);
            if !elements(found).is_empty() {
                return members_of(source.kind, found);
            }
        }
        Ok(Vec::new())
    }

    fn scores(&mut self, at: usize, members: &[(f64, Rc<[u8]>)]) -> Result<Vec<Option<f64>>, Fail> {
        let source = &self.sources[self.places[at]];
        if let Some(held) = &source.held {
            return Ok(scores_among(held.iter().map(|(score, name)| (*score, &name[..])), members));
        }
        probe(
            self.owner,
            source.key,
            source.kind,
            &members.iter().map(|(_, name)| &name[..]).collect::<Vec<_>>(),
        )
    }

    fn reserve(&mut self, at: usize) -> bool {
        let source = &self.sources[self.places[at]];
        let bytes = if source.held.is_some() { 0 } else { source.bytes };
        let fits = self.held_bytes + bytes <= HELD_BYTES_MAX;
        self.held_bytes += if fits { bytes } else { 0 };
        fits
    }
}

/// The members in an array of names, which for a sorted set alternate with their scores.
fn members_of(kind: Kind, found: &Answer) -> Result<Members<Rc<[u8]>>, Fail> {
    let (mut strings, mut members) = (strings(found), Vec::new());
    while let Some(name) = strings.next() {
        let score = if kind == Kind::Set {
            1.0
        } else {
            score_arg(strings.next().ok_or(Malformed)?)?
        };
        members.push((score, name.into()));
    }
    Ok(members)
}

/// The score that the key has for each of `names`.
pub fn probe(owner: &mut Owner, key: &[u8], kind: Kind, names: &[&[u8]]) -> Result<Vec<Option<f64>>, Fail> {
    let command: &[u8] = if kind == Kind::Set { b"SMISMEMBER" } else { b"ZMSCORE" };
    let mut scores = Vec::with_capacity(names.len());
    for names in names.chunks(PROBE_MEMBERS_MAX) {
        for answer in elements(&owner.at(owner.shard_of(key), &[&[command, key], names].concat())?) {
            scores.push(match answer {
                Answer::Int(1) => Some(1.0),
                Answer::Bytes(score) => Some(score_arg(score)?),
                _ => None,
            });
        }
    }
    Ok(scores)
}

fn elements(answer: &Answer) -> &[Answer] {
    match answer {
        Answer::Array(elements) => elements,
        _ => &[],
    }
}

/// The elements of an array. Nil counts as an empty string.
pub fn strings(answer: &Answer) -> impl Iterator<Item = &[u8]> {
    elements(answer).iter().map(|element| match element {
        Answer::Bytes(bytes) => &bytes[..],
        _ => &[],
    })
}

/// The number of members, and their payload for RESTORE.
pub fn encode<'a>(kind: Kind, members: impl Iterator<Item = (f64, &'a [u8])>) -> (usize, Vec<u8>) {
    let mut writing = Writing::new(kind, 0, false);
    members.for_each(|(score, name)| writing.put(name, &score.to_le_bytes(), 0));
    (writing.count() as usize, writing.finish())
}

pub fn store(
    owner: &mut Owner,
    spec: &Spec,
    key: &[u8],
    (count, payload): (usize, Vec<u8>),
    out: &mut impl Sink,
) -> Result<(), Fail> {
    let shard = owner.shard_of(key);
    match count {
        0 => owner.several_at(shard, &[&[b"DEL", key]], 0)?,
        _ => owner.several_at(shard, &[&[b"RESTORE", key, b"0", &payload, b"REPLACE"]], spec.event)?,
    };
    out.int(count as i64);
    Ok(())
}
