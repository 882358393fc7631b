//! Set algebra and ZRANGESTORE across shards, at a cost that follows the work and not the size of the sources.
//!
//! An intersection reads its smallest source, a difference its first. Of a much larger source it fetches only these members. The result is computed
//! in the coordinator's private memory and sent to the destination's shard as one RESTORE.

use super::each;
use crate::commands::zsets::algebra::{Member, Operation, Source};
use crate::commands::{sets, zsets};
use crate::cross::Answer;
use crate::owner::Owner;
use crate::rdb::writing::Writing;
use crate::rdb::Payload;
use protocol::reply::{ReplyRoom, Sink};
use protocol::results::Malformed;
use protocol::scores::score_arg;
use protocol::table::{Command, Spec, WRITE};
use protocol::{Args, Fail};
use reads::scan::cursor_arg;
use shm::layout::roots::score_of;
use shm::layout::Kind;
use shm::name_sets::NameSet;
use std::collections::{HashMap, HashSet};
use std::rc::Rc;

/// Members that one request looks up.
const PROBE_MEMBERS_MAX: usize = 1_000;
const PAGE_MEMBERS_MAX: usize = 4 * PROBE_MEMBERS_MAX;
const PAGE_BYTES: usize = 512 << 10;
/// A lookup costs about as much as copying this many members.
const PROBE_COST: usize = 4;

pub fn sets(owner: &mut Owner, spec: &Spec, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let (operation, keys, limit) = sets::algebra::parse(spec.command, args)?;
    let kinds = vec![Kind::Set; keys.len()];
    let keys = &distinct(keys, operation).0;
    let sources = fetch(
        owner,
        spec,
        keys,
        &kinds[..keys.len()],
        operation,
        limit.unwrap_or(usize::MAX),
        false,
    )?;
    let mut all = sources.iter().map(|(_, members)| members.iter().map(|(_, name)| &name[..]));
    let members: Vec<&[u8]> = if operation == Operation::Union {
        let mut seen = NameSet::default();
        all.flatten().filter(|name| seen.insert(*name)).collect()
    } else if operation == Operation::Difference {
        let first = all.next();
        let gone: NameSet = all.flatten().collect();
        first.into_iter().flatten().filter(|name| !gone.contains(name)).collect()
    } else {
        let mut members: Vec<&[u8]> = all.next().into_iter().flatten().collect();
        for other in all.map(NameSet::from_iter) {
            members.retain(|name| other.contains(name));
        }
        members
    };
    if spec.flags & WRITE != 0 {
        return store(
            owner,
            spec,
            args[1],
            encode(Kind::Set, members.into_iter().map(|name| (1.0, name))),
            out,
        );
    }
    match limit {
        Some(limit) => out.int(members.len().min(limit) as i64),
        None => {
            out.array(members.len());
            members.into_iter().for_each(|name| out.bytes(name));
        }
    }
    Ok(())
}

pub fn sorted_sets(owner: &mut Owner, spec: &Spec, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let request = zsets::algebra::Request::parse(spec.command, args)?;
    let (keys, places) = distinct(request.keys, request.operation);
    let types = each(owner, keys.iter().map(|&key| vec![&b"TYPE"[..], key]).collect())?;
    let kinds = types.iter().map(|name| match name {
        Answer::Status(name) if name == "set" => Ok(Kind::Set),
        Answer::Status(name) if name == "zset" || name == "none" => Ok(Kind::Zset),
        _ => Err(Fail::wrong_type()),
    });
    let kinds: Vec<Kind> = kinds.collect::<Result<_, _>>()?;
    let options = request.options()?;
    let fetched = fetch(owner, spec, &keys, &kinds, request.operation, options.limit, true)?;
    let sources: Vec<Source> = places
        .into_iter()
        .map(|at| Source::Fetched(fetched[at].0, &fetched[at].1))
        .collect();
    let Some(result) = request.combine(owner, &sources, &options, out) else {
        return Ok(());
    };
    let encoded = encode(Kind::Zset, result.into_iter());
    store(owner, spec, args[1], encoded, out)
}

pub fn range(owner: &mut Owner, spec: &Spec, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    crate::commands::zsets::ranges::check_store(args)?;
    let members = select(owner, &[&[&b"ZRANGE"[..]], &args[2..]].concat())?;
    store(
        owner,
        spec,
        args[1],
        encode(Kind::Zset, members.iter().map(|(score, name)| (*score, &name[..]))),
        out,
    )
}

/// The members that a read of a sorted set returns. Their scores are looked up, because BYLEX does not allow WITHSCORES, and WITHHASH rounds.
pub fn select(owner: &mut Owner, read: &Args) -> Result<Vec<Member>, Fail> {
    let found = owner.at(owner.shard_of(read[1]), read)?;
    probe(owner, read[1], Kind::Zset, &strings(&found).collect::<Vec<_>>())
}

/// The keys to fetch, and the place of each given key among them. The first key of a difference has a role of its own.
fn distinct<'a>(keys: &Args<'a>, operation: Operation) -> (Vec<&'a [u8]>, Vec<usize>) {
    let (mut found, mut places) = (Vec::new(), HashMap::new());
    let place_of = |(at, &key): (usize, &&'a [u8])| {
        *places
            .entry((key, at == 0 && operation == Operation::Difference))
            .or_insert_with(|| {
                found.push(key);
                found.len() - 1
            })
    };
    let places = keys.iter().enumerate().map(place_of).collect();
    (found, places)
}

/// The size of each source, and those of its members that can affect the result. `limit`: that of a count.
/// Without `needs_scores`, the only source may be the result itself.
fn fetch(
    owner: &mut Owner,
    spec: &Spec,
    keys: &[&[u8]],
    kinds: &[Kind],
    operation: Operation,
    limit: usize,
    needs_scores: bool,
) -> Result<Vec<(usize, Vec<Member>)>, Fail> {
    let counts =
        (keys.iter().zip(kinds)).map(|(&key, &kind)| vec![if kind == Kind::Set { &b"SCARD"[..] } else { b"ZCARD" }, key]);
    let questions = counts.chain(keys.iter().map(|&key| vec![&b"MEMORY"[..], b"USAGE", key]));
    let numbers: Vec<usize> = each(owner, questions.collect())?
        .iter()
        .map(|one| one.int() as usize)
        .collect();
    let (sizes, bytes) = numbers.split_at(keys.len());
    let base = match operation {
        Operation::Union => (0..keys.len()).max_by_key(|&at| sizes[at]),
        Operation::Intersection => (0..keys.len()).min_by_key(|&at| sizes[at]),
        Operation::Difference => None,
    };
    let base = base.unwrap_or(0);
    let (whole, probed): (Vec<usize>, Vec<usize>) = (0..keys.len()).partition(|&at| sizes[at] <= sizes[base] * PROBE_COST);
    let is_large = whole.iter().map(|&at| bytes[at]).sum::<usize>() > owner.reply_room().0 / 2;
    if is_large || limit < sizes[base] {
        let only_counts = matches!(spec.command, Command::Sintercard | Command::Zintercard);
        let room = if only_counts || spec.flags & WRITE != 0 {
            ReplyRoom::UNLIMITED
        } else {
            owner.reply_room()
        };
        let page = |at: usize| (PAGE_BYTES * sizes[at] / bytes[at].max(1)).clamp(1, PAGE_MEMBERS_MAX);
        let paging = Paging {
            keys,
            kinds,
            pages: (0..keys.len()).map(page).collect(),
            needs_scores,
        };
        let members = match operation {
            Operation::Union => paging.unite(owner, room)?,
            _ => paging.filter(owner, base, operation, limit, room)?,
        };
        if !needs_scores {
            let result: Vec<Member> = members.into_iter().flatten().collect();
            return Ok(vec![(result.len(), result)]);
        }
        return Ok(sizes.iter().copied().zip(members).collect());
    }
    let mut members: Vec<Vec<Member>> = vec![Vec::new(); keys.len()];
    let dumps = owner.for_reply(ReplyRoom::UNLIMITED, |owner| {
        each(owner, whole.iter().map(|&at| vec![&b"DUMP"[..], keys[at]]).collect())
    })?;
    for (at, dump) in whole.into_iter().zip(dumps) {
        let Answer::Bytes(dump) = dump else { continue };
        Payload::open(&dump, owner.granted_bytes().max(owner.instance_bytes()) as usize)?.visit(&mut |name, value, _| {
            members[at].push((if kinds[at] == Kind::Set { 1.0 } else { score_of(value) }, name.into()));
            Ok(())
        })?;
    }
    for at in probed {
        let names: Vec<&[u8]> = members[base].iter().map(|(_, name)| &name[..]).collect();
        members[at] = probe(owner, keys[at], kinds[at], &names)?;
    }
    Ok(sizes.iter().copied().zip(members).collect())
}

/// Reads sources in pages. It keeps only the members of the result, and one copy of each name.
struct Paging<'a> {
    keys: &'a Args<'a>,
    kinds: &'a [Kind],
    /// The members in the largest page of each source.
    pages: Vec<usize>,
    /// Otherwise a member is kept for only one of its sources.
    needs_scores: bool,
}

impl Paging<'_> {
    fn unite(&self, owner: &mut Owner, mut room: ReplyRoom) -> Result<Vec<Vec<Member>>, Fail> {
        let (mut members, mut names) = (vec![Vec::new(); self.keys.len()], HashSet::<Rc<[u8]>>::new());
        for (at, all) in members.iter_mut().enumerate() {
            let mut cursor = Some(0);
            while let Some(from) = cursor {
                let found;
                (cursor, found) = self.read(owner, at, from, self.pages[at])?;
                for (score, name) in probe(owner, self.keys[at], self.kinds[at], &strings(&found).collect::<Vec<_>>())? {
                    if let Some(known) = names.get(&name) {
                        all.extend(self.needs_scores.then(|| (score, known.clone())));
                    } else {
                        room.take(name.len())?;
                        names.insert(name.clone());
                        all.push((score, name));
                    }
                }
            }
        }
        Ok(members)
    }

    /// An intersection or a difference. The first page of `base` has at most `limit` members, and the next ones double.
    fn filter(
        &self,
        owner: &mut Owner,
        base: usize,
        operation: Operation,
        limit: usize,
        mut room: ReplyRoom,
    ) -> Result<Vec<Vec<Member>>, Fail> {
        let mut members = vec![Vec::new(); self.keys.len()];
        let (mut cursor, mut page) = (Some(0), limit.min(self.pages[base]));
        while let Some(from) = cursor.filter(|_| members[base].len() < limit) {
            let found;
            (cursor, found) = self.read(owner, base, from, page)?;
            let mut names: Vec<&[u8]> = strings(&found).collect();
            let mut probed = vec![Vec::new(); self.keys.len()];
            for at in (0..self.keys.len()).filter(|&at| at != base) {
                probed[at] = probe(owner, self.keys[at], self.kinds[at], &names)?;
                let has: NameSet = probed[at].iter().map(|(_, name)| &name[..]).collect();
                names.retain(|name| has.contains(name) == (operation == Operation::Intersection));
            }
            names.iter().try_for_each(|name| room.take(name.len()))?;
            probed[base] = probe(owner, self.keys[base], self.kinds[base], &names)?;
            let kept: HashSet<Rc<[u8]>> = probed[base].iter().map(|(_, name)| name.clone()).collect();
            for (at, some) in probed
                .into_iter()
                .enumerate()
                .filter(|&(at, _)| self.needs_scores || at == base)
            {
                members[at].extend(
                    some.into_iter()
                        .filter_map(|(score, name)| Some((score, kept.get(&name)?.clone()))),
                );
            }
            page = (2 * page).min(self.pages[base]);
        }
        Ok(members)
    }

    /// The next cursor, and the names of a page. None comes twice, because the shard is locked.
    fn read(&self, owner: &mut Owner, at: usize, cursor: u64, count: usize) -> Result<(Option<u64>, Answer), Fail> {
        let (key, first) = (self.keys[at], cursor.to_string());
        if self.kinds[at] == Kind::Zset {
            let next = cursor + count as u64;
            let found = owner.at(
                owner.shard_of(key),
                &[b"ZRANGE", key, first.as_bytes(), (next - 1).to_string().as_bytes()],
            )?;
            return Ok(((elements(&found).len() == count).then_some(next), found));
        }
        let step = owner.at(
            owner.shard_of(key),
            &[b"SSCAN", key, first.as_bytes(), b"COUNT", count.to_string().as_bytes()],
        )?;
        let [Answer::Bytes(next), found] = elements(&step) else {
            return Err(Malformed.into());
        };
        Ok((Some(cursor_arg(next)?).filter(|&next| next != 0), found.clone()))
    }
}

/// Those of `names` that the key has, with their scores.
pub fn probe(owner: &mut Owner, key: &[u8], kind: Kind, names: &[&[u8]]) -> Result<Vec<Member>, Fail> {
    let command: &[u8] = if kind == Kind::Set { b"SMISMEMBER" } else { b"ZMSCORE" };
    let mut found = Vec::new();
    for names in names.chunks(PROBE_MEMBERS_MAX) {
        let answers = owner.at(owner.shard_of(key), &[&[command, key], names].concat())?;
        for (name, answer) in names.iter().zip(elements(&answers)) {
            match answer {
                Answer::Int(1) => found.push((1.0, Rc::from(*name))),
                Answer::Bytes(score) => found.push((score_arg(score)?, Rc::from(*name))),
                _ => {}
            }
        }
    }
    Ok(found)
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
