//! Commands on streams. Consumer groups are in `groups` and `claims`, deletion is in `deletion`, XINFO in `info`.

pub(crate) mod args;
mod claims;
mod deletion;
mod groups;
mod info;
mod progress;

use crate::owner::collections::large::{Large, Opened};
use crate::owner::collections::stream::{entry_value, StreamId};
use crate::owner::Owner;
use args::{count_arg, id_arg, new_id_arg, Changes};
pub(super) use deletion::adds_before_trimming;
use deletion::{delete, delete_by_policy, trim};
use protocol::reply::Sink;
use protocol::table::Command;
use protocol::{Args, Fail};
pub(super) use reads::streams::{write_entry, write_fields, write_id};
use shm::layout::{Kind, MAX_NODE};
use std::ops::Range;

pub fn run(owner: &mut Owner, command: Command, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    match command {
        Command::Xadd => add(owner, args, out),
        Command::Xdel => delete(owner, args, out),
        Command::Xdelex => delete_by_policy(owner, args, None, out),
        Command::Xackdel => delete_by_policy(owner, args, Some(args[2]), out),
        Command::Xtrim => {
            let changes = Changes::parse(args, false)?;
            let gone = match (stream(owner, args[1])?, changes.trim) {
                (Some(large), Some(by)) => trim(owner, args[1], &large, by)?,
                _ => 0,
            };
            out.int(gone as i64);
            Ok(())
        }
        Command::Xsetid => set_id(owner, args, out),
        Command::Xread => read(owner, args, out),
        Command::Xinfo => info::run(owner, args, out),
        Command::Xclaim | Command::Xautoclaim => claims::run(owner, command, args, out),
        _ => groups::run(owner, command, args, out),
    }
}

/// The stream at a key; None without one.
pub(super) fn stream(owner: &mut Owner, key: &[u8]) -> Result<Option<Large>, Fail> {
    Ok(match owner.open(key, Kind::Stream)? {
        Opened::Large(large) => Some(large),
        // There are no compact ones.
        Opened::Missing | Opened::Compact(_) => None,
    })
}

pub(super) fn write_entries(owner: &Owner, large: &Large, ranks: Range<usize>, out: &mut impl Sink) {
    out.array(ranks.len());
    owner.each_entry(large, ranks, |id, value| {
        write_entry(id, value, out);
        true
    });
}

// ---------------------------------------------------------------- adding, trimming

fn add(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let key = args[1];
    let options = Changes::parse(args, true)?;
    let wanted = match args.get(options.rest) {
        Some(&b"*") | None => None,
        Some(text) => Some(new_id_arg(text)?),
    };
    let fields = args.get(options.rest + 1..).unwrap_or_default();
    if fields.is_empty() || !fields.len().is_multiple_of(2) {
        return Err(Fail::arity("xadd"));
    }
    if wanted == Some((0, Some(0))) {
        return Err(Fail::err("The ID specified in XADD must be greater than 0-0"));
    }
    let found = stream(owner, key)?;
    if found.is_none() && options.only_existing {
        out.nil();
        return Ok(());
    }
    let value = entry_value(fields);
    // Creating, adding and trimming are one group.
    let writes = 1 + usize::from(found.is_none() || options.trim.is_some());
    let id = owner.several(key, writes, |owner| {
        let large = found.map_or_else(|| owner.new_stream(key), Ok)?;
        let id = add_to(owner, key, &large, wanted, &value)?;
        options.trim.map(|by| trim(owner, key, &large, by)).transpose()?;
        Ok::<_, Fail>(id)
    })?;
    write_id(id, out);
    Ok(())
}

fn add_to(
    owner: &mut Owner,
    key: &[u8],
    large: &Large,
    wanted: Option<(u64, Option<u64>)>,
    value: &[u8],
) -> Result<StreamId, Fail> {
    let mut state = owner.stream_state(large);
    if !owner.has_one_writer() {
        // Another node may have added a later entry, and its state lost against an older one of ours.
        let count = owner.entry_count(large);
        let top = owner.entry_at(large, count.wrapping_sub(1)).filter(|_| count > 0);
        state.last = state.last.max(top.unwrap_or_default());
    }
    let id = next_id(state.last, wanted, owner.now_ms, owner.node())?;
    state.last = id;
    state.added += 1;
    owner.several(key, 2, |owner| {
        owner.put_entry_of(large, id, value)?;
        owner.put_stream_state(large, state)?;
        owner.put_root(key, large)?;
        Ok::<_, Fail>(())
    })?;
    Ok(id)
}

/// Append entries with generated ids as one group, which writes the state and the root once. Not for active-active nodes.
pub(super) fn add_all(owner: &mut Owner, key: &[u8], large: &Large, values: &[Vec<u8>]) -> Result<Vec<StreamId>, Fail> {
    let mut state = owner.stream_state(large);
    let mut ids = Vec::with_capacity(values.len());
    for _ in values {
        state.last = next_id(state.last, None, owner.now_ms, 0)?;
        ids.push(state.last);
    }
    state.added += values.len() as u64;
    owner.grouped(|owner| {
        ids.iter().zip(values).try_for_each(|(&id, value)| owner.put_entry_of(large, id, value))?;
        owner.put_stream_state(large, state)?;
        owner.put_root(key, large)
    })?;
    Ok(ids)
}

/// The first id after another whose sequence number tells the node: where several write, no two make the same.
fn next_of_node(last: StreamId, node: u16) -> Option<StreamId> {
    const NODES: u64 = MAX_NODE as u64 + 1;
    let ahead = (node as u64 + NODES - last.seq % NODES) % NODES;
    match last.seq.checked_add(if ahead == 0 { NODES } else { ahead }) {
        Some(seq) => Some(StreamId { seq, ..last }),
        None => last.ms.checked_add(1).map(|ms| StreamId { ms, seq: node as u64 }),
    }
}

/// The id of the next entry: as it is wanted, or made of the time.
fn next_id(last: StreamId, wanted: Option<(u64, Option<u64>)>, now_ms: u64, node: u16) -> Result<StreamId, Fail> {
    let next = if node == 0 { last.next() } else { next_of_node(last, node) };
    let next = next.ok_or_else(|| Fail::err("The stream has exhausted the last possible ID, unable to add more items"))?;
    let id = match wanted {
        None if now_ms > last.ms => StreamId {
            ms: now_ms,
            seq: node as u64,
        },
        None => next,
        Some((ms, Some(seq))) => StreamId { ms, seq },
        Some((ms, None)) if ms == last.ms => StreamId {
            ms,
            // Of the last one of this millisecond there is none after it.
            seq: last.seq.saturating_add(1),
        },
        Some((ms, None)) => StreamId { ms, seq: 0 },
    };
    if id <= last {
        return Err(Fail::err(
            "The ID specified in XADD is equal or smaller than the target stream top item",
        ));
    }
    Ok(id)
}

fn set_id(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let last = id_arg(args[2], 0)?;
    let (mut added, mut max_deleted) = (None, StreamId::default());
    let mut options = args[3..].iter();
    while let Some(word) = options.next() {
        match (word.to_ascii_lowercase().as_slice(), options.next()) {
            (b"entriesadded", Some(text)) => {
                let number = u64::try_from(protocol::number::int_arg(text)?);
                added = Some(number.map_err(|_| Fail::err("entries_added must be positive"))?);
            }
            (b"maxdeletedid", Some(text)) => {
                max_deleted = id_arg(text, 0)?;
                if last < max_deleted {
                    return Err(Fail::err(
                        "The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                    ));
                }
            }
            _ => return Err(Fail::syntax()),
        }
    }
    let large = stream(owner, args[1])?.ok_or_else(|| Fail::err("no such key"))?;
    let mut state = owner.stream_state(&large);
    // An import follows its source, and Redis 7.0 accepts such an id.
    if last < state.max_deleted && owner.import_lock() == 0 {
        return Err(Fail::err("The ID specified in XSETID is smaller than current max_deleted_entry_id"));
    }
    let count = owner.entry_count(&large);
    if count > 0 {
        if owner.entry_at(&large, count - 1).is_some_and(|top| last < top) {
            return Err(Fail::err(
                "The ID specified in XSETID is smaller than the target stream top item",
            ));
        }
        if added.is_some_and(|added| added < count as u64) {
            return Err(Fail::err(
                "The entries_added specified in XSETID is smaller than the target stream length",
            ));
        }
    }
    state.last = last;
    state.added = added.unwrap_or(state.added);
    if max_deleted != StreamId::default() {
        state.max_deleted = max_deleted;
    }
    owner.several(args[1], 2, |owner| {
        owner.put_stream_state(&large, state)?;
        owner.put_root(args[1], &large)?;
        Ok::<_, Fail>(())
    })?;
    out.ok();
    Ok(())
}

// ---------------------------------------------------------------- reading

/// Keys, ids, and options of XREAD and XREADGROUP.
pub struct Reads<'a> {
    pub most: usize,
    pub no_ack: bool,
    pub block_ms: Option<u64>,
    /// CLAIM: pending entries that were idle for so many ms are delivered first.
    pub claim_ms: Option<u64>,
    /// Group and consumer.
    pub group: Option<(&'a [u8], &'a [u8])>,
    pub keys: &'a [&'a [u8]],
    pub ids: &'a [&'a [u8]],
}

impl<'a> Reads<'a> {
    /// BLOCK is checked and has no effect here: who waits is the caller's affair.
    pub fn parse(args: &'a Args<'a>, of_group: bool) -> Result<Reads<'a>, Fail> {
        let mut reads = Reads {
            most: usize::MAX,
            no_ack: false,
            block_ms: None,
            claim_ms: None,
            group: None,
            keys: &[],
            ids: &[],
        };
        let mut at = 1;
        while at < args.len() {
            let more = args.len() - at - 1;
            match args[at].to_ascii_lowercase().as_slice() {
                b"block" if more > 0 => {
                    at += 1;
                    let ms = protocol::number::parse_int(args[at]).ok_or_else(|| Fail::err("timeout is not an integer or out of range"))?;
                    reads.block_ms = Some(ms.try_into().map_err(|_| Fail::err("timeout is negative"))?);
                }
                b"count" if more > 0 => {
                    at += 1;
                    // As many as there are, like without it.
                    reads.most = Some(count_arg(args[at])?).filter(|&most| most > 0).unwrap_or(usize::MAX);
                }
                b"streams" if more > 0 => {
                    let rest = &args[at + 1..];
                    if !rest.len().is_multiple_of(2) {
                        return Err(Fail::err(
                            "Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.",
                        ));
                    }
                    (reads.keys, reads.ids) = rest.split_at(rest.len() / 2);
                    break;
                }
                b"group" if more > 1 => {
                    if !of_group {
                        return Err(Fail::err(
                            "The GROUP option is only supported by XREADGROUP. You called XREAD instead.",
                        ));
                    }
                    reads.group = Some((args[at + 1], args[at + 2]));
                    at += 2;
                }
                b"claim" if more > 0 => {
                    if !of_group {
                        return Err(Fail::err(
                            "The CLAIM option is only supported by XREADGROUP. You called XREAD instead.",
                        ));
                    }
                    at += 1;
                    let ms = protocol::number::parse_int(args[at]).ok_or_else(|| Fail::err("min-idle-time is not an integer or out of range"))?;
                    reads.claim_ms = Some(u64::try_from(ms).map_err(|_| Fail::err("min-idle-time must be a positive integer"))?);
                }
                b"noack" => {
                    if !of_group {
                        return Err(Fail::err(
                            "The NOACK option is only supported by XREADGROUP. You called XREAD instead.",
                        ));
                    }
                    reads.no_ack = true;
                }
                _ => return Err(Fail::syntax()),
            }
            at += 1;
        }
        if reads.keys.is_empty() {
            return Err(Fail::syntax());
        }
        if of_group && reads.group.is_none() {
            return Err(Fail::err("Missing GROUP option for XREADGROUP"));
        }
        Ok(reads)
    }
}

fn read(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let reads = Reads::parse(args, false)?;
    let mut found = Vec::new();
    for (&key, &id) in reads.keys.iter().zip(reads.ids) {
        let large = stream(owner, key)?;
        let after = match id {
            // What comes from now on: nothing yet.
            b"$" => continue,
            b"+" => {
                // The last entry.
                if let Some(large) = large {
                    let all = owner.entry_ranks(&large, StreamId::default(), StreamId::MAX);
                    if !all.is_empty() {
                        found.push((key, large, all.end - 1..all.end));
                    }
                }
                continue;
            }
            b">" => {
                return Err(Fail::err(
                    "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
                ))
            }
            _ => id_arg(id, 0)?,
        };
        let (Some(large), Some(first)) = (large, after.next()) else {
            continue;
        };
        let ranks = owner.entry_ranks(&large, first, StreamId::MAX);
        if !ranks.is_empty() {
            found.push((key, large, ranks.start..ranks.end.min(ranks.start.saturating_add(reads.most))));
        }
    }
    if found.is_empty() {
        out.nil();
        return Ok(());
    }
    out.array(found.len());
    for (key, large, ranks) in found {
        out.array(2);
        out.bytes(key);
        write_entries(owner, &large, ranks, out);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_never_make_the_same_id() {
        let mut last = StreamId { ms: 5, seq: 3 };
        for node in [3, 3, 1, 511, 7] {
            let next = next_of_node(last, node).unwrap();
            assert!(next > last && next.seq % 512 == node as u64 && next.seq - last.seq <= 512);
            last = next;
        }
        let end = StreamId {
            ms: 5,
            seq: u64::MAX - 3,
        };
        assert_eq!(next_of_node(end, 7), Some(StreamId { ms: 6, seq: 7 }));
        assert_eq!(next_of_node(StreamId { ms: u64::MAX, ..end }, 7), None);
    }
}
