//! ZRANGESTORE, geospatial searches, SORT and BITOP across shards: each source is read in its own shard, and the destination is only written.

use super::algebra::{encode, probe, store, strings};
use super::each;
use crate::commands::algebra::operations::Members;
use crate::commands::sort;
use crate::commands::strings::bits;
use crate::cross::Answer;
use crate::owner::Owner;
use crate::rdb::writing::Writing;
use protocol::reply::{ReplyRoom, Sink};
use protocol::table::{Command, Spec};
use protocol::{Args, Fail};
use reads::geo::search::Query;
use shm::layout::Kind;
use std::borrow::Cow;
use std::collections::VecDeque;
use std::rc::Rc;

/// BITOP fetches the prefixes of so many sources together. Only a source that fills its prefix takes a round trip of its own.
const BATCH_SOURCES: usize = 256;
const PREFIX_BYTES: usize = 16 << 10;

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
fn select(owner: &mut Owner, read: &Args) -> Result<Members<Rc<[u8]>>, Fail> {
    let found = owner.at(owner.shard_of(read[1]), read)?;
    let names: Vec<&[u8]> = strings(&found).collect();
    let scores = probe(owner, read[1], Kind::Zset, &names)?;
    Ok(scores
        .into_iter()
        .zip(names)
        .filter_map(|(score, name)| Some((score?, name.into())))
        .collect())
}

pub fn geo(owner: &mut Owner, spec: &Spec, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let (name, key_at) = match spec.command {
        Command::Geosearchstore => ("GEOSEARCH", 2),
        Command::Georadius => ("GEORADIUS_RO", 1),
        _ => ("GEORADIUSBYMEMBER_RO", 1),
    };
    let (key, shard) = (args[key_at], owner.shard_of(args[key_at]));
    let exists = owner.at(shard, &[b"ZCARD", key])?.int() > 0;
    let query = Query::parse_with(spec.command, args, key_at, exists, |member| {
        Ok(probe(owner, key, Kind::Zset, &[member])?.pop().flatten())
    })?;
    let kept = (key_at..args.len()).filter(|at| query.store_positions.binary_search(at).is_err());
    let read: Vec<&[u8]> = std::iter::once(name.as_bytes()).chain(kept.map(|at| args[at])).collect();
    let Some(target) = query.target else {
        return owner.at(shard, &read).map(|found| found.write(out));
    };
    let members = select(owner, &read)?;
    let scored = members.iter().map(|(score, name)| (query.stored_score(*score), &name[..]));
    store(owner, spec, target, encode(Kind::Zset, scored), out)
}

pub fn sort(owner: &mut Owner, spec: &Spec, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let (key, shard) = (args[1], owner.shard_of(args[1]));
    let mut options = sort::parse(&args[2..], spec.command == Command::Sort)?;
    options.order_sets(owner.in_script(), || {
        Ok(owner.at(shard, &[b"TYPE", key])? == Answer::Status("set".into()))
    })?;
    let room = options.room_for_elements(owner);
    let found = options.as_read(key, |read| owner.for_reply(room, |owner| owner.at(shard, read)))?;
    let elements = strings(&found).map(<[u8]>::to_vec).collect();
    drop(found);
    let mut list = Writing::new(Kind::List, 0, false);
    options.apply_patterns(owner, elements, look_up, out, |value| list.put(&[], &value, 0))?;
    let Some(target) = options.store else { return Ok(()) };
    store(owner, spec, target, (list.count() as usize, list.finish()), out)
}

/// A `sort::LookUp` that sends each shard one request, or two for the fields of hashes.
fn look_up(owner: &mut Owner, keys: &[&[u8]], field: Option<&[u8]>, room: &mut ReplyRoom) -> Result<sort::Values, Fail> {
    owner.check_served(keys.iter().copied())?;
    let (mut values, mut places) = (vec![None; keys.len()], Vec::from_iter(0..keys.len()));
    if field.is_some() {
        let types = each(owner, keys.iter().map(|&key| vec![&b"TYPE"[..], key]).collect())?;
        places.retain(|&at| matches!(&types[at], Answer::Status(name) if name == "hash"));
    }
    // Unlike GET, MGET answers nil for another type.
    let read = |&at: &usize| field.map_or_else(|| vec![&b"MGET"[..], keys[at]], |field| vec![b"HGET", keys[at], field]);
    let answers = owner.for_reply(*room, |owner| each(owner, places.iter().map(read).collect()))?;
    for (at, mut answer) in places.into_iter().zip(answers) {
        if let Answer::Array(one) = &mut answer {
            answer = one.pop().unwrap_or(Answer::Nil);
        }
        if let Answer::Bytes(value) = answer {
            room.take(value.len())?;
            values[at] = Some(value);
        }
    }
    Ok(values)
}

pub fn bitop(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let is_remote = |owner: &Owner, key: &[u8]| owner.shard_of(key) != owner.own_shard();
    let remote: Vec<&[u8]> = args[3..].iter().copied().filter(|key| is_remote(owner, key)).collect();
    let (mut batches, mut prefixes) = (remote.chunks(BATCH_SOURCES), VecDeque::new());
    let last_byte = (PREFIX_BYTES - 1).to_string();
    let result = bits::combined(owner, args, |owner, key| {
        if !is_remote(owner, key) {
            return bits::own_source(owner, key);
        }
        if prefixes.is_empty() {
            let keys = batches.next().unwrap_or_default().iter();
            let reads = keys.map(|&key| vec![&b"GETRANGE"[..], key, b"0", last_byte.as_bytes()]);
            prefixes.extend(each(owner, reads.collect())?);
        }
        Ok(match prefixes.pop_front() {
            Some(Answer::Bytes(value)) if value.len() < PREFIX_BYTES => Cow::Owned(value),
            _ => match owner.at(owner.shard_of(key), &[b"GET", key])? {
                Answer::Bytes(value) => Cow::Owned(value),
                _ => Cow::default(),
            },
        })
    })?;
    let write: &Args = match result.len() {
        0 => &[b"DEL", args[2]],
        _ => &[b"SET", args[2], &result],
    };
    owner.at(owner.shard_of(args[2]), write)?;
    out.int(result.len() as i64);
    Ok(())
}
