//! Commands over several shards that are put together from commands on single keys. What may fail comes first, so that a transaction in which one of them fails
//! has nothing of it.

use super::gather::copy_of;
use super::{split, Answer};
use crate::commands::names::{copy_target, in_database};
use crate::commands::streams::Reads;
use crate::owner::Owner;
use crate::scripting::info::text_of;
use protocol::reply::Sink;
use protocol::table::{Command, Spec};
use protocol::{resolve, Args, Fail};
use shm::events::event;

pub fn set_new(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    if args.len().is_multiple_of(2) {
        return Err(Fail::arity("msetnx"));
    }
    let mut run = |args: &Args| split::run(owner, resolve(args)?, args);
    let exists: Vec<&[u8]> = std::iter::once(&b"EXISTS"[..]).chain(args[1..].iter().step_by(2).copied()).collect();
    let is_free = run(&exists)?.int() == 0;
    if is_free {
        run(&[&[&b"MSET"[..]], &args[1..]].concat())?;
    }
    out.flag(is_free);
    Ok(())
}

/// Keyless commands of a transaction or a script that concern all shards.
pub fn everywhere(owner: &mut Owner, spec: &Spec, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    owner.hold_all()?;
    let shards = owner.peers().shards();
    if spec.command == Command::Scan {
        return scan(owner, args, shards, out);
    }
    let mut answers = Vec::with_capacity(shards as usize);
    for shard in 0..shards {
        answers.push(owner.at(shard, args)?);
    }
    match spec.split {
        "text" => out.bytes(protocol::info::sum(&answers.iter().map(text_of).collect::<Vec<_>>()).as_bytes()),
        "sum" => out.int(answers.iter().map(Answer::int).sum()),
        "concat" => {
            let lists = answers.into_iter().flat_map(|answer| match answer {
                Answer::Array(found) => found,
                _ => Vec::new(),
            });
            Answer::Array(lists.collect()).write(out);
        }
        "any" => {
            let found: Vec<&Answer> = answers.iter().filter(|&answer| *answer != Answer::Nil).collect();
            match found.len() {
                0 => out.nil(),
                many => found[owner.random() as usize % many].write(out),
            }
        }
        _ => answers[0].write(out),
    }
    Ok(())
}

/// The public cursor is that of a shard times the number of shards, plus the shard's number (`protocol/commands.py`).
fn scan(owner: &mut Owner, args: &Args, shards: u16, out: &mut impl Sink) -> Result<(), Fail> {
    let reads::scan::ScanArgs { cursor, count, .. } = reads::scan::ScanArgs::parse(args)?;
    let (mut cursor, mut keys, shards) = (cursor, Vec::new(), shards as u64);
    loop {
        let (shard, inner) = (cursor % shards, (cursor / shards).to_string());
        let left = (count - keys.len() as u64).to_string();
        let step = [&[args[0], inner.as_bytes()], &args[2..], &[b"COUNT", left.as_bytes()]].concat();
        let Answer::Array(mut answer) = owner.at(shard as u16, &step)? else {
            return Err(protocol::results::Malformed.into());
        };
        let (Some(Answer::Array(found)), Some(Answer::Bytes(next))) = (answer.pop(), answer.pop()) else {
            return Err(protocol::results::Malformed.into());
        };
        keys.extend(found);
        cursor = match reads::scan::cursor_arg(&next)? {
            0 => (shard + 1) % shards,
            inner => inner * shards + shard,
        };
        // At a shard's end, the rest of COUNT goes to the next shard.
        if !(1..shards).contains(&cursor) || keys.len() as u64 >= count {
            break;
        }
    }
    Answer::Array(vec![Answer::Bytes(cursor.to_string().into_bytes()), Answer::Array(keys)]).write(out);
    Ok(())
}

pub fn move_element(owner: &mut Owner, command: Command, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let (from, to) = (args[1], args[2]);
    let is_left = |word: &[u8]| match word.to_ascii_lowercase().as_slice() {
        b"left" => Ok(true),
        b"right" => Ok(false),
        _ => Err(Fail::syntax()),
    };
    let (takes_left, puts_left) = match command {
        Command::Lmove | Command::Blmove => (is_left(args[3])?, is_left(args[4])?),
        _ => (false, true),
    };
    if matches!(command, Command::Blmove | Command::Brpoplpush) {
        crate::commands::lists::moves::check_timeout(args[args.len() - 1])?;
    }
    let (source, target) = (owner.shard_of(from), owner.shard_of(to));
    let place: &[u8] = if takes_left { b"0" } else { b"-1" };
    let element = match owner.for_reply(owner.reply_room(), |owner| owner.at(source, &[b"LINDEX", from, place]))? {
        Answer::Bytes(element) => element,
        _ => {
            out.nil();
            return Ok(());
        }
    };
    owner.at(target, &[if puts_left { b"LPUSH" } else { b"RPUSH" }, to, &element])?;
    owner.at(source, &[if takes_left { b"LPOP" } else { b"RPOP" }, from])?;
    out.bytes(&element);
    Ok(())
}

pub fn move_member(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let (source, target) = (owner.shard_of(args[1]), owner.shard_of(args[2]));
    let found = owner.several_at(source, &[&[b"EXISTS", args[1]], &[b"SISMEMBER", args[1], args[3]]], 0)?;
    if found[0].int() != 0 {
        // Also when there is nothing to move it must be a set.
        owner.at(target, &[b"SCARD", args[2]])?;
    }
    let is_there = found[1].int() != 0;
    if is_there {
        owner.at(target, &[b"SADD", args[2], args[3]])?;
        owner.at(source, &[b"SREM", args[1], args[3]])?;
    }
    out.flag(is_there);
    Ok(())
}

/// RENAME, RENAMENX, MOVE, COPY.
pub fn rename(owner: &mut Owner, command: Command, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let (to, replaces) = match command {
        Command::Copy => copy_target(args)?,
        Command::Move => (in_database(args[1], args[2])?, false),
        _ => (args[2].to_vec(), command == Command::Rename),
    };
    let (source, target) = (owner.shard_of(args[1]), owner.shard_of(&to));
    // The name of another database may be none of the command's keys.
    owner.hold([source.min(target), source.max(target)].into_iter())?;
    let is_taken = !replaces && owner.at(target, &[b"EXISTS", &to])?.int() != 0;
    let found = if is_taken { None } else { copy_of(owner, args[1])? };
    let exists = found.is_some() || is_taken && owner.at(source, &[b"TOUCH", args[1]])?.int() != 0;
    if !exists && matches!(command, Command::Rename | Command::Renamenx) {
        return Err(Fail::err("no such key"));
    }
    let Some((payload, deadline)) = found else {
        out.flag(false);
        return Ok(());
    };
    let called = event(if command == Command::Copy { "copy_to" } else { "rename" });
    let restore: &Args = &[b"RESTORE", &to, &deadline, &payload, b"REPLACE", b"ABSTTL"];
    let outer = owner.grant_reserve(owner.reserve_for_move(payload.len(), deadline != b"0"));
    let restored = owner.several_at(target, &[restore], called);
    owner.grant_reserve(outer);
    restored?;
    if command != Command::Copy {
        owner.several_at(source, &[&[b"DEL", args[1]]], called)?;
    }
    if command == Command::Rename {
        out.ok();
    } else {
        out.flag(true);
    }
    Ok(())
}

/// Commands that take from the first key that has something.
pub fn first(owner: &mut Owner, spec: &Spec, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let keys: Vec<usize> = spec.key_positions(args).collect();
    let (before, after) = (&args[..keys[0]], &args[keys[keys.len() - 1] + 1..]);
    if after.is_empty() {
        // Something has to stand behind the keys of all these commands.
        return Err(Fail::syntax());
    }
    for at in keys {
        let mut one = [before, &args[at..=at], after].concat();
        if spec.numkeys > 0 {
            one[spec.numkeys] = b"1";
        }
        let answer = owner.at(owner.shard_of(args[at]), &one)?;
        if answer != Answer::Nil {
            answer.write(out);
            return Ok(());
        }
    }
    out.nil();
    Ok(())
}

pub fn read_streams(owner: &mut Owner, command: Command, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let reads = Reads::parse(args, command == Command::Xreadgroup)?;
    let options = &args[..args.len() - 2 * reads.keys.len()];
    if let Some((group, _)) = reads.group {
        // A stream that will fail must do so before an earlier one delivers entries, which its error would lose.
        for (&key, &id) in reads.keys.iter().zip(reads.ids) {
            let shard = owner.shard_of(key);
            let is_valid = id != b"$"
                && owner.at(shard, &[&b"XPENDING"[..], key, group, b"-", b"+", b"1"]).is_ok()
                && (id == b">" || owner.at(shard, &[&b"XREAD"[..], b"COUNT", b"1", b"STREAMS", key, id]).is_ok());
            if !is_valid {
                // For the error in XREADGROUP's own words. Any id but `>` delivers nothing new.
                owner.at(shard, &[options, &[key, if id == b">" { b"0" } else { id }]].concat())?;
            }
        }
    }
    let mut found = Vec::new();
    for (&key, &id) in reads.keys.iter().zip(reads.ids) {
        let one = [options, &[key, id]].concat();
        if let Answer::Array(streams) = owner.at(owner.shard_of(key), &one)? {
            found.extend(streams);
        }
    }
    if found.is_empty() {
        out.nil();
    } else {
        Answer::Array(found).write(out);
    }
    Ok(())
}
