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
use protocol::scores::score_arg;
use protocol::table::{Spec, WRITE};
use protocol::{Args, Fail};
use shm::layout::roots::score_of;
use shm::layout::Kind;
use shm::name_sets::NameSet;

/// Members that one request looks up.
const PROBE_MEMBERS_MAX: usize = 1_000;
const PAGE_MEMBERS_MAX: usize = 4 * PROBE_MEMBERS_MAX;
/// A lookup costs about as much as copying this many members.
const PROBE_COST: usize = 4;

pub fn sets(owner: &mut Owner, spec: &Spec, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let (operation, keys, limit) = sets::algebra::parse(spec.command, args)?;
    let kinds = vec![Kind::Set; keys.len()];
    let sizes = sizes_of(owner, keys, &kinds)?;
    if let Some(limit) = limit.filter(|&limit| sizes.iter().all(|&size| size > limit)) {
        return count_common(owner, keys, &kinds, &sizes, limit).map(|count| out.int(count as i64));
    }
    let sources = fetch(owner, spec, keys, &kinds, sizes, operation)?;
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
    let types = each(owner, request.keys.iter().map(|&key| vec![&b"TYPE"[..], key]).collect())?;
    let kinds = types.iter().map(|name| match name {
        Answer::Status(name) if name == "set" => Ok(Kind::Set),
        Answer::Status(name) if name == "zset" || name == "none" => Ok(Kind::Zset),
        _ => Err(Fail::wrong_type()),
    });
    let kinds: Vec<Kind> = kinds.collect::<Result<_, _>>()?;
    let options = request.options()?;
    let sizes = sizes_of(owner, request.keys, &kinds)?;
    if sizes.iter().all(|&size| size > options.limit) {
        return count_common(owner, request.keys, &kinds, &sizes, options.limit).map(|count| out.int(count as i64));
    }
    let fetched = fetch(owner, spec, request.keys, &kinds, sizes, request.operation)?;
    let sources: Vec<Source> = fetched
        .iter()
        .map(|(size, members)| Source::Fetched(*size, members))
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

fn sizes_of(owner: &mut Owner, keys: &[&[u8]], kinds: &[Kind]) -> Result<Vec<usize>, Fail> {
    let counts = keys
        .iter()
        .zip(kinds)
        .map(|(&key, &kind)| vec![if kind == Kind::Set { &b"SCARD"[..] } else { b"ZCARD" }, key]);
    Ok(each(owner, counts.collect())?
        .iter()
        .map(|size| size.int() as usize)
        .collect())
}

/// The size of an intersection, up to `limit`. The smallest source is read in pages, which double, until that is reached.
fn count_common(owner: &mut Owner, keys: &[&[u8]], kinds: &[Kind], sizes: &[usize], limit: usize) -> Result<usize, Fail> {
    let base = (0..keys.len()).min_by_key(|&at| sizes[at]).unwrap_or(0);
    let (key, shard) = (keys[base], owner.shard_of(keys[base]));
    let (mut count, mut cursor, mut page) = (0, b"0".to_vec(), limit.min(PAGE_MEMBERS_MAX));
    let mut read = 0;
    while count < limit && read < sizes[base] {
        let found = if kinds[base] == Kind::Set {
            // No member comes twice, because the shard is locked.
            let step = owner.at(shard, &[b"SSCAN", key, &cursor, b"COUNT", page.to_string().as_bytes()])?;
            let Answer::Array(mut step) = step else { break };
            let (Some(found), Some(Answer::Bytes(next))) = (step.pop(), step.pop()) else {
                break;
            };
            cursor = next;
            found
        } else {
            let (first, last) = (read.to_string(), (read + page - 1).to_string());
            owner.at(shard, &[b"ZRANGE", key, first.as_bytes(), last.as_bytes()])?
        };
        let mut members: Vec<Vec<u8>> = strings(&found).map(<[u8]>::to_vec).collect();
        read = if kinds[base] == Kind::Set && cursor == b"0" {
            sizes[base]
        } else {
            read + members.len().max(1)
        };
        for at in (0..keys.len()).filter(|&at| at != base) {
            let names: Vec<&[u8]> = members.iter().map(|name| &name[..]).collect();
            members = probe(owner, keys[at], kinds[at], &names)?
                .into_iter()
                .map(|(_, name)| name)
                .collect();
        }
        (count, page) = (count + members.len(), (2 * page).min(PAGE_MEMBERS_MAX));
    }
    Ok(count.min(limit))
}

/// The size of each source, and those of its members that can affect the result.
fn fetch(
    owner: &mut Owner,
    spec: &Spec,
    keys: &[&[u8]],
    kinds: &[Kind],
    sizes: Vec<usize>,
    operation: Operation,
) -> Result<Vec<(usize, Vec<Member>)>, Fail> {
    let base = match operation {
        Operation::Union => (0..keys.len()).max_by_key(|&at| sizes[at]),
        Operation::Intersection => (0..keys.len()).min_by_key(|&at| sizes[at]),
        Operation::Difference => None,
    };
    let base = base.unwrap_or(0);
    let (whole, probed): (Vec<usize>, Vec<usize>) = (0..keys.len()).partition(|&at| sizes[at] <= sizes[base] * PROBE_COST);
    let mut members = vec![Vec::new(); keys.len()];
    let mut room = ReplyRoom::UNLIMITED;
    if operation == Operation::Union && spec.flags & WRITE == 0 {
        // The reply has the members of each source, perhaps without their scores.
        room = ReplyRoom(sizes.iter().map(|size| owner.reply_room().0 + size * size_of::<f64>()).sum());
    }
    let dumps = owner.for_reply(room, |owner| {
        each(owner, whole.iter().map(|&at| vec![&b"DUMP"[..], keys[at]]).collect())
    })?;
    for (at, dump) in whole.into_iter().zip(dumps) {
        let Answer::Bytes(dump) = dump else { continue };
        Payload::open(&dump, owner.granted_bytes().max(owner.instance_bytes()) as usize)?.visit(&mut |name, value, _| {
            members[at].push((if kinds[at] == Kind::Set { 1.0 } else { score_of(value) }, name.to_vec()));
            Ok(())
        })?;
    }
    for at in probed {
        let names: Vec<&[u8]> = members[base].iter().map(|(_, name)| &name[..]).collect();
        members[at] = probe(owner, keys[at], kinds[at], &names)?;
    }
    Ok(sizes.into_iter().zip(members).collect())
}

/// Those of `names` that the key has, with their scores.
pub fn probe(owner: &mut Owner, key: &[u8], kind: Kind, names: &[&[u8]]) -> Result<Vec<Member>, Fail> {
    let command: &[u8] = if kind == Kind::Set { b"SMISMEMBER" } else { b"ZMSCORE" };
    let mut found = Vec::new();
    for names in names.chunks(PROBE_MEMBERS_MAX) {
        let answers = owner.at(owner.shard_of(key), &[&[command, key], names].concat())?;
        for (name, answer) in names.iter().zip(elements(&answers)) {
            match answer {
                Answer::Int(1) => found.push((1.0, name.to_vec())),
                Answer::Bytes(score) => found.push((score_arg(score)?, name.to_vec())),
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
