//! Databases in scripts and transactions. Commands about a whole database are composed of commands on its keys, so that they
//! belong to the open group in all shards.

use super::calls::Session;
use super::is;
use crate::commands::server::EXACT_KEYSPACE;
use crate::cross::Answer;
use protocol::number::parse_int;
use protocol::prefixes::{in_database, KeysAt};
use protocol::reply::Sink;
use protocol::table::Spec;
use protocol::{Args, Fail, Refused};
use shm::databases::{self, bare, prefix};
use shm::slots::slot_of;
use std::collections::HashSet;

const DELETED_AT_ONCE: usize = 1_000;

pub fn is_whole(name: &[u8]) -> bool {
    ["DBSIZE", "RANDOMKEY", "FLUSHDB", "FLUSHALL", "SWAPDB"]
        .iter()
        .any(|known| is(name, known))
}

pub fn database_of(text: &[u8], problem: &'static str) -> Result<u8, Fail> {
    let number = u8::try_from(parse_int(text).ok_or(Fail::err(problem))?).ok();
    number
        .filter(|&number| number < databases::COUNT)
        .ok_or(Fail::err("DB index is out of range"))
}

/// The stored names of the keys that start with a pattern.
fn keys(session: &mut Session, start: &[u8]) -> Result<Vec<Vec<u8>>, Fail> {
    let Answer::Array(keys) = session.ask(&[b"KEYS", &[start, b"*"].concat()])? else {
        return Ok(Vec::new());
    };
    Ok(keys
        .into_iter()
        .filter_map(|key| if let Answer::Bytes(key) = key { Some(key) } else { None })
        .collect())
}

/// Runs a command for which `is_whole` is true.
pub fn run(session: &mut Session, args: &Args, out: &mut Vec<u8>) -> Result<(), Fail> {
    let (name, own) = (args[0], prefix(session.database));
    if is(name, "DBSIZE") || is(name, "RANDOMKEY") {
        if own.is_empty() && (!session.owner.has_databases() || is(name, "DBSIZE")) || args.len() > 1 {
            return session.run(args, out);
        }
        if is(name, "DBSIZE") {
            return count(session).map(|keys| out.int(keys));
        }
        match keys(session, &own)? {
            keys if keys.is_empty() => out.nil(),
            keys => out.bytes(bare(&keys[session.owner.random() as usize % keys.len()])),
        }
        return Ok(());
    }
    if args.get(1) == Some(&&b"SWEEP"[..]) && !session.owner.in_group() {
        return session.run(args, out);
    }
    session.check_may_write()?;
    session.has_written = true;
    // This refusal undoes what the script or transaction has written so far.
    session.owner.check_sweep().map_err(|_| Refused::Unavailable)?;
    match args[1..] {
        [first, second] if is(name, "SWAPDB") => {
            let first = database_of(first, "invalid first DB index")?;
            let second = database_of(second, "invalid second DB index")?;
            if first != second {
                swap(session, first, second)?;
                session.owner.empty_at_peers_later([first, second]);
            }
        }
        _ if is(name, "SWAPDB") => return Err(Fail::arity("swapdb")),
        [_, _, ..] => return Err(Fail::syntax()),
        [mode] if !is(mode, "SYNC") && !is(mode, "ASYNC") => return Err(Fail::syntax()),
        _ if is(name, "FLUSHDB") => {
            delete(session, &own)?;
            session.owner.empty_at_peers_later([session.database]);
        }
        _ => {
            delete(session, b"")?;
            delete(session, databases::ANY_OTHER)?;
            session.owner.empty_at_peers_later(0..databases::COUNT);
        }
    }
    out.ok();
    Ok(())
}

/// The keys of the session's database in all shards.
fn count(session: &mut Session) -> Result<i64, Fail> {
    let Answer::Bytes(text) = session.ask(&[b"INFO", EXACT_KEYSPACE])? else {
        return Ok(0);
    };
    let start = format!("db{}:keys=", session.database);
    let row = text
        .split(|&byte| byte == b'\n')
        .find_map(|line| line.strip_prefix(start.as_bytes()));
    Ok(row
        .and_then(|row| parse_int(row.split(|&byte| byte == b',').next()?))
        .unwrap_or(0))
}

fn delete(session: &mut Session, start: &[u8]) -> Result<(), Fail> {
    for keys in keys(session, start)?.chunks(DELETED_AT_ONCE) {
        session.ask(
            &[&b"DEL"[..]]
                .into_iter()
                .chain(keys.iter().map(Vec::as_slice))
                .collect::<Vec<_>>(),
        )?;
    }
    Ok(())
}

fn swap(session: &mut Session, first: u8, second: u8) -> Result<(), Fail> {
    let prefixes = [prefix(first), prefix(second)];
    let stored = [keys(session, &prefixes[0])?, keys(session, &prefixes[1])?];
    if stored.iter().all(Vec::is_empty) {
        // The node may serve no slot for the spare name.
        return Ok(());
    }
    let names = stored
        .each_ref()
        .map(|keys| keys.iter().map(|key| bare(key)).collect::<HashSet<_>>());
    let is_free = |name: &Vec<u8>| names.iter().all(|names| !names.contains(&name[..]));
    let is_own = |name: &Vec<u8>| session.owner.serves_slot(slot_of(name));
    let spare = (0..)
        .map(|number| format!("SWAPDB {number}").into_bytes())
        .find(|name| is_free(name) && is_own(name))
        .unwrap_or_default();
    let spare = [&prefixes[0][..], &spare].concat();
    for &name in names[0].union(&names[1]) {
        let [one, other] = prefixes.each_ref().map(|prefix| [prefix, name].concat());
        let moves: &[_] = match names.each_ref().map(|names| names.contains(name)) {
            [true, true] => &[(&one, &spare), (&other, &one), (&spare, &other)],
            [true, false] => &[(&one, &other)],
            [false, _] => &[(&other, &one)],
        };
        moves
            .iter()
            .try_for_each(|(from, to)| session.ask(&[b"RENAME", from, to]).map(drop))?;
    }
    Ok(())
}

/// Runs a command in a database other than 0: adds the prefix to its keys and patterns, and removes it from the reply.
pub fn run_in_database(session: &mut Session, spec: &Spec, args: &Args, out: &mut Vec<u8>) -> Result<(), Fail> {
    let (database, keys) = (session.database, KeysAt::of(spec));
    if keys.depth == 0 {
        return in_database(database, spec, args, |args| session.run(args, out));
    }
    let mut answer = in_database(database, spec, args, |args| session.ask(args))?;
    remove_prefixes(&mut answer, keys, 0, 0);
    answer.write(out);
    Ok(())
}

fn remove_prefixes(answer: &mut Answer, keys: KeysAt, depth: usize, index: usize) {
    match answer {
        Answer::Bytes(key) if keys.is_key(depth, index) => *key = bare(key).to_vec(),
        Answer::Array(all) => (all.iter_mut().zip(0..)).for_each(|(one, index)| remove_prefixes(one, keys, depth + 1, index)),
        _ => {}
    }
}
