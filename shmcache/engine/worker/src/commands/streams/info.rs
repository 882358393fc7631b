//! XINFO: what is known of a stream, its groups and their consumers. Answers are names and values in turn.

use super::args::count_arg;
use super::groups::{misused, no_group_of};
use super::progress::Extent;
use super::{stream, write_entries, write_id};
use crate::commands::subcommand::{subcommand, Form};
use crate::owner::collections::large::Large;
use crate::owner::collections::stream::{Group, StreamId};
use crate::owner::Owner;
use protocol::reply::Sink;
use protocol::{Args, Fail};

const FORMS: &[Form] = &[("consumers", 4..=4), ("groups", 3..=3), ("stream", 3..=usize::MAX)];
/// Entries, and pending ones of each group and consumer, that FULL shows unless told otherwise.
const FULL_COUNT: usize = 10;

pub fn run(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let Some(word) = subcommand("XINFO", FORMS, args, out)? else {
        return Ok(());
    };
    let large = stream(owner, args[2])?.ok_or_else(|| Fail::err("no such key").because(protocol::Reason::NoKey))?;
    match word {
        "groups" => {
            let names = owner.groups(&large);
            out.array(names.len());
            for name in names {
                out.array(12);
                let pending = owner.pending_ranks(&large, &name, StreamId::default(), StreamId::MAX).len();
                let consumers = owner.consumer_count(&large, &name);
                field("name", out).bytes(&name);
                field("consumers", out).int(consumers as i64);
                field("pending", out).int(pending as i64);
                write_progress(owner, &large, &name, out);
            }
        }
        "consumers" => write_consumers(owner, args, &large, out)?,
        _ => write_stream(owner, args, &large, out)?,
    }
    Ok(())
}

/// The name of what is written next.
fn field<'a, S: Sink>(name: &str, out: &'a mut S) -> &'a mut S {
    out.bytes(name.as_bytes());
    out
}

fn write_number(value: Option<u64>, out: &mut impl Sink) {
    match value {
        Some(value) => out.int(value as i64),
        None => out.nil(),
    }
}

/// How far a group has come: three fields.
fn write_progress(owner: &mut Owner, large: &Large, name: &[u8], out: &mut impl Sink) {
    let unknown = Group {
        last: StreamId::default(),
        read: None,
    };
    let group = owner.group(large, name).unwrap_or(unknown);
    write_id(group.last, field("last-delivered-id", out));
    write_number(group.read, field("entries-read", out));
    write_number(Extent::of(owner, large).lag(&group), field("lag", out));
}

fn idle(owner: &Owner, since_ms: u64) -> i64 {
    if since_ms == u64::MAX {
        return -1;
    }
    owner.now_ms.saturating_sub(since_ms) as i64
}

fn pending_count(owner: &mut Owner, large: &Large, group: &[u8], consumer: &[u8]) -> usize {
    owner.pending_ids(large, group).get(consumer).map_or(0, |ids| ids.len())
}

fn write_consumers(owner: &mut Owner, args: &Args, large: &Large, out: &mut impl Sink) -> Result<(), Fail> {
    let group = args[3];
    if owner.group(large, group).is_none() {
        return Err(no_group_of(args[2], group));
    }
    let names = owner.consumers(large, group);
    out.array(names.len());
    for name in names {
        let Some(consumer) = owner.seen_consumer(large, group, &name) else {
            continue;
        };
        out.array(8);
        field("name", out).bytes(&name);
        field("pending", out).int(pending_count(owner, large, group, &name) as i64);
        field("idle", out).int(idle(owner, consumer.seen_ms.max(owner.attempts_known_since_ms())));
        field("inactive", out).int(idle(owner, consumer.active_ms));
    }
    Ok(())
}

fn write_stream(owner: &mut Owner, args: &Args, large: &Large, out: &mut impl Sink) -> Result<(), Fail> {
    let full = match &args[3..] {
        [] => None,
        [word, rest @ ..] if word.eq_ignore_ascii_case(b"full") => match rest {
            [] => Some(FULL_COUNT),
            // 0 is all of them.
            [word, count] if word.eq_ignore_ascii_case(b"count") => {
                Some(count_arg(count)?).map(|count| if count == 0 { usize::MAX } else { count })
            }
            _ => return Err(misused(args)),
        },
        _ => return Err(misused(args)),
    };
    let (state, count) = (owner.stream_state(large), owner.entry_count(large));
    let first = owner.entry_at(large, 0).filter(|_| count > 0);
    out.array(if full.is_some() { 18 } else { 20 });
    field("length", out).int(count as i64);
    // What a tree of Redis' making would have.
    let nodes = count.div_ceil(owner.compact_limits.stream_node());
    field("radix-tree-keys", out).int(nodes as i64);
    field("radix-tree-nodes", out).int(nodes as i64 + 1);
    write_id(state.last, field("last-generated-id", out));
    write_id(state.max_deleted, field("max-deleted-entry-id", out));
    field("entries-added", out).int(state.added as i64);
    write_id(first.unwrap_or_default(), field("recorded-first-entry-id", out));
    let groups = owner.groups(large);
    let Some(most) = full else {
        field("groups", out).int(groups.len() as i64);
        for (name, rank) in [("first-entry", 0), ("last-entry", count.saturating_sub(1))] {
            let out = field(name, out);
            match owner.entry_at(large, rank) {
                Some(id) => super::write_entry(id, &owner.stream_entry(large, id).unwrap_or_default(), out),
                None => out.nil(),
            }
        }
        return Ok(());
    };
    write_entries(owner, large, 0..count.min(most), field("entries", out));
    field("groups", out).array(groups.len());
    for group in groups {
        write_group(owner, large, &group, most, out);
    }
    Ok(())
}

/// A group with all that FULL tells of it.
fn write_group(owner: &mut Owner, large: &Large, group: &[u8], most: usize, out: &mut impl Sink) {
    let ranks = owner.pending_ranks(large, group, StreamId::default(), StreamId::MAX);
    out.array(14);
    field("name", out).bytes(group);
    write_progress(owner, large, group, out);
    field("pel-count", out).int(ranks.len() as i64);
    field("pending", out).array(ranks.len().min(most));
    for pending in owner.pendings(large, ranks).take(most) {
        out.array(4);
        write_id(pending.id, out);
        out.bytes(&pending.consumer);
        out.int(pending.delivered_ms as i64);
        out.int(pending.count as i64);
    }
    let names = owner.consumers(large, group);
    field("consumers", out).array(names.len());
    for name in names {
        let (seen, count) = (owner.seen_consumer(large, group, &name), pending_count(owner, large, group, &name));
        let of_it = owner.pendings_of(large, group, &name, StreamId::default()).take(most);
        let of_it: Vec<_> = of_it.map(|pending| (pending.id, pending.delivered_ms, pending.count)).collect();
        out.array(10);
        field("name", out).bytes(&name);
        field("seen-time", out).int(seen.map_or(0, |consumer| consumer.seen_ms as i64));
        field("active-time", out).int(seen.map_or(-1, |consumer| consumer.active_ms as i64));
        field("pel-count", out).int(count as i64);
        field("pending", out).array(of_it.len());
        for (id, delivered_ms, deliveries) in of_it {
            out.array(3);
            write_id(id, out);
            out.int(delivered_ms as i64);
            out.int(deliveries as i64);
        }
    }
}
