//! Consumer groups: XGROUP, XREADGROUP, XACK, XPENDING.
//!
//! What is delivered, claimed or acknowledged leaves the key as it is, for WATCH and for those who wait for entries: its root is not written. It is when
//! groups and consumers come and go, as there are messages about that.

use super::args::{count_arg, end_arg, id_arg, ids_arg, start_arg};
use super::progress::Extent;
use super::{stream, write_fields, write_id, Reads};
use crate::commands::subcommand::{subcommand, Form};
use crate::owner::collections::large::Large;
use crate::owner::collections::stream::{Consumer, Group, Pending, StreamId};
use crate::owner::Owner;
use protocol::number::int_arg;
use protocol::reply::{ReplyRoom, Sink, RESP_FRAMING_BYTES};
use protocol::table::Command;
use protocol::{Args, Fail, Refused};
use shm::compact::Compact;
use shm::databases::bare;
use shm::events;

const FORMS: &[Form] = &[
    ("create", 5..=usize::MAX),
    ("setid", 5..=usize::MAX),
    ("destroy", 4..=4),
    ("createconsumer", 5..=5),
    ("delconsumer", 5..=5),
];

pub fn run(owner: &mut Owner, command: Command, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    match command {
        Command::Xreadgroup => read(owner, args, out),
        Command::Xack => acknowledge(owner, args, out),
        Command::Xpending => pending(owner, args, out),
        _ => manage(owner, args, out),
    }
}

pub(super) fn no_group(key: &[u8], group: &[u8], whence: &str) -> Fail {
    let (key, group) = (String::from_utf8_lossy(bare(key)), String::from_utf8_lossy(group));
    Fail::new("NOGROUP", format!("No such key '{key}' or consumer group '{group}'{whence}"))
}

pub(super) fn no_group_of(key: &[u8], group: &[u8]) -> Fail {
    let (key, group) = (String::from_utf8_lossy(bare(key)), String::from_utf8_lossy(group));
    Fail::new("NOGROUP", format!("No such consumer group '{group}' for key name '{key}'"))
}

/// Of a subcommand that is known, with arguments that are not.
pub(super) fn misused(args: &Args) -> Fail {
    let (name, word) = (
        String::from_utf8_lossy(args[0]).to_uppercase(),
        String::from_utf8_lossy(args[1]),
    );
    Fail::err(format!(
        "unknown subcommand or wrong number of arguments for '{word}'. Try {name} HELP."
    ))
}

/// Stream and group at a key; an error if one of them is not there.
pub(super) fn group_at(owner: &mut Owner, key: &[u8], name: &[u8]) -> Result<(Large, Group), Fail> {
    let large = stream(owner, key)?;
    let found = large.and_then(|large| Some((large, owner.group(&large, name)?)));
    found.ok_or_else(|| no_group(key, name, ""))
}

/// Note that a consumer has asked, making it if there is none, of which the key's event tells; `is_given`: it also gets something.
pub(super) fn meet(owner: &mut Owner, key: &[u8], large: &Large, group: &[u8], name: &[u8], is_given: bool) -> Result<(), Fail> {
    let (now, known) = (owner.now_ms, owner.consumer(large, group, name));
    if known.is_none() {
        owner.set_event(events::event("xgroup-createconsumer"));
        owner.put_root(key, large)?;
        owner.set_event(0);
    }
    let active_ms = if is_given {
        now
    } else {
        known.map_or(u64::MAX, |known| known.active_ms)
    };
    owner.put_consumer(large, group, name, Consumer { seen_ms: now, active_ms })?;
    Ok(())
}

/// A consumer has asked, and got nothing. Only its first attempt is a write, and a full shard goes without that.
pub(super) fn meet_in_vain(owner: &mut Owner, key: &[u8], large: &Large, group: &[u8], name: &[u8]) -> Result<(), Fail> {
    if owner.consumer(large, group, name).is_some() {
        owner.note_attempt(large, group, name);
        return Ok(());
    }
    match owner.several(key, 2, |owner| meet(owner, key, large, group, name, false)) {
        Err(fail) if fail.is_for_memory() => Ok(()),
        met => met,
    }
}

/// How many of these entries a reply gets: all if they fit. Otherwise it gets a quarter of its room, because the Redis
/// port's limit also counts the connection's other replies. The consumer gets the others with its next reads.
pub(super) fn count_that_fit(entry_bytes: impl Iterator<Item = usize>, room: &mut ReplyRoom) -> Result<usize, Fail> {
    let (mut share, mut in_share, mut count) = (ReplyRoom(room.0 / 4), 0, 0);
    for bytes in entry_bytes {
        match room.take(bytes) {
            Ok(()) => (in_share, count) = (in_share + usize::from(share.take(bytes).is_ok()), count + 1),
            Err(refused) if count == 0 => return Err(refused.into()),
            Err(_) => return Ok(in_share.max(1)),
        }
    }
    Ok(count)
}

/// What an entry takes in a reply.
pub(super) fn entry_bytes(owner: &Owner, large: &Large, id: StreamId) -> usize {
    bytes_in_reply(&owner.stream_entry(large, id).unwrap_or_default())
}

fn bytes_in_reply(value: &[u8]) -> usize {
    const ID_BYTES: usize = 40;
    ID_BYTES + value.len() + Compact::parse(value).map_or(0, |fields| fields.count * 2 * RESP_FRAMING_BYTES)
}

/// Whether a read that has already delivered entries ends here, instead of failing.
fn ends_read(fail: &Fail) -> bool {
    fail.is_for_memory() || *fail == Refused::ReplyTooLarge.into()
}

// ---------------------------------------------------------------- XGROUP

fn manage(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let Some(word) = subcommand("XGROUP", FORMS, args, out)? else {
        return Ok(());
    };
    let (key, name) = (args[2], args[3]);
    let creates = word == "create";
    let (makes_stream, read) = if creates || word == "setid" {
        group_options(args, creates)?
    } else {
        (false, None)
    };
    let found = stream(owner, key)?;
    if found.is_none() && !makes_stream {
        return Err(Fail::err(
            "The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to create an empty stream automatically.",
        ));
    }
    let read = read.map(|read| read.min(found.map_or(0, |large| owner.stream_state(&large).added)));
    let known = found.and_then(|large| owner.group(&large, name));
    if creates {
        if known.is_some() {
            // An id that is none is told first.
            id_or_last(owner, found.as_ref(), args[4])?;
            return Err(Fail::new("BUSYGROUP", "Consumer Group name already exists"));
        }
        return create(owner, args, found, read, out);
    }
    let large = found.expect("only CREATE goes on without one");
    if word == "destroy" {
        out.flag(known.is_some());
        return match known {
            Some(_) => {
                let pending = owner.pending_ranks(&large, name, StreamId::default(), StreamId::MAX).len();
                let count = pending + owner.consumer_count(&large, name) + 1;
                change(owner, key, &large, "xgroup-destroy", count, |owner| {
                    owner.remove_group(&large, name)?;
                    Ok(())
                })
            }
            None => Ok(()),
        };
    }
    if known.is_none() {
        return Err(no_group_of(key, name));
    }
    match word {
        "setid" => {
            let last = match args[4] {
                b"-" | b"+" => start_arg(args[4])?,
                id => id_or_last(owner, Some(&large), id)?,
            };
            change(owner, key, &large, "xgroup-setid", 1, |owner| {
                Ok(owner.put_group(&large, name, Group { last, read })?)
            })?;
            out.ok();
        }
        "createconsumer" => {
            let is_new = owner.consumer(&large, name, args[4]).is_none();
            if is_new {
                owner.several(key, 2, |owner| meet(owner, key, &large, name, args[4], false))?;
            }
            out.flag(is_new);
        }
        _ => {
            let gone = delete_consumer(owner, key, &large, name, args[4])?;
            out.int(gone as i64);
        }
    }
    Ok(())
}

/// A change of so many parts, of which the key's event tells.
fn change(
    owner: &mut Owner,
    key: &[u8],
    large: &Large,
    event: &'static str,
    count: usize,
    mut make: impl FnMut(&mut Owner) -> Result<(), Fail>,
) -> Result<(), Fail> {
    let event = events::event(event);
    owner.several(key, count + 1, |owner| {
        make(owner)?;
        owner.set_event(event);
        owner.put_root(key, large)?;
        Ok(())
    })
}

/// Whether CREATE may make the stream, and how many entries the group is said to have read.
fn group_options(args: &Args, creates: bool) -> Result<(bool, Option<u64>), Fail> {
    let (mut makes_stream, mut read) = (false, None);
    let mut options = args[5..].iter();
    while let Some(word) = options.next() {
        if creates && word.eq_ignore_ascii_case(b"mkstream") {
            makes_stream = true;
        } else if let (true, Some(count)) = (word.eq_ignore_ascii_case(b"entriesread"), options.next()) {
            read = match int_arg(count)? {
                -1 => None,
                count => Some(u64::try_from(count).map_err(|_| Fail::err("value for ENTRIESREAD must be positive or -1"))?),
            };
        } else {
            return Err(misused(args));
        }
    }
    Ok((makes_stream, read))
}

fn id_or_last(owner: &Owner, large: Option<&Large>, text: &[u8]) -> Result<StreamId, Fail> {
    match text {
        b"$" => Ok(large.map_or(StreamId::default(), |large| owner.stream_state(large).last)),
        _ => id_arg(text, 0),
    }
}

fn create(owner: &mut Owner, args: &Args, found: Option<Large>, read: Option<u64>, out: &mut impl Sink) -> Result<(), Fail> {
    let (key, name) = (args[2], args[3]);
    let last = id_or_last(owner, found.as_ref(), args[4])?;
    owner.grouped(|owner| {
        let large = match found {
            Some(large) => large,
            None => owner.new_stream(key)?,
        };
        change(owner, key, &large, "xgroup-create", 1, |owner| {
            Ok(owner.put_group(&large, name, Group { last, read })?)
        })
    })?;
    out.ok();
    Ok(())
}

/// How many entries were pending for it.
fn delete_consumer(owner: &mut Owner, key: &[u8], large: &Large, group: &[u8], name: &[u8]) -> Result<usize, Fail> {
    if owner.consumer(large, group, name).is_none() {
        return Ok(0);
    }
    let ids = owner.pending_ids(large, group).get(name).cloned().unwrap_or_default();
    change(owner, key, large, "xgroup-delconsumer", ids.len() + 1, |owner| {
        for &id in &ids {
            owner.remove_pending(large, group, id)?;
        }
        owner.remove_consumer(large, group, name)?;
        Ok(())
    })?;
    Ok(ids.len())
}

// ---------------------------------------------------------------- XREADGROUP

fn read(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let reads = Reads::parse(args, true)?;
    let (group, consumer) = reads.group.expect("it was asked for");
    // All of it is looked at before anything is done.
    let (mut wanted, mut room) = (Vec::new(), owner.reply_room());
    for (&key, &id) in reads.keys.iter().zip(reads.ids) {
        let large = stream(owner, key)?.filter(|large| owner.group(large, group).is_some());
        let large = large.ok_or_else(|| no_group(key, group, " in XREADGROUP with GROUP option"))?;
        let after = match id {
            b">" => None,
            b"$" => {
                return Err(Fail::err(
                    "The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set.",
                ))
            }
            _ => Some(id_arg(id, 0)?),
        };
        for pending in after.map_or(Vec::new(), |after| unacknowledged(owner, &large, &reads, after)) {
            room.take(entry_bytes(owner, &large, pending.id))?;
        }
        wanted.push((key, large, after));
    }
    let read = |owner: &mut Owner| {
        let (mut answers, mut room) = (Vec::new(), room);
        for &(key, large, after) in &wanted {
            let entries = match after {
                Some(after) => Some(history(owner, key, &large, &reads, after)?.into_iter().map(|id| (id, None)).collect()),
                None => match claim_and_deliver(owner, key, &large, &reads, &mut room) {
                    // What the streams before it have delivered must reach the consumer.
                    Err(fail) if ends_read(&fail) && !answers.is_empty() => None,
                    delivered => Some(delivered?).filter(|entries| !entries.is_empty()),
                },
            };
            if entries.as_ref().is_none_or(Vec::is_empty) {
                meet_in_vain(owner, key, &large, group, consumer)?;
            }
            answers.extend(entries.map(|entries| (key, large, entries)));
        }
        Ok::<_, Fail>(answers)
    };
    // Several streams, and claims before deliveries, are one group. Within a group, each step must be able to fail by itself.
    let answers = match (wanted.len() > 1 || reads.claim_ms.is_some()) && !owner.in_group() {
        true => owner.several(wanted[0].0, reads.most.max(2), read)?,
        false => read(owner)?,
    };
    if answers.is_empty() {
        out.nil();
        return Ok(());
    }
    out.array(answers.len());
    for (key, large, entries) in answers {
        out.array(2);
        out.bytes(key);
        out.array(entries.len());
        for (id, figures) in entries {
            out.array(if figures.is_some() { 4 } else { 2 });
            write_id(id, out);
            match owner.stream_entry(&large, id) {
                Some(value) => write_fields(&value, out),
                // It was deleted after it had been delivered.
                None => out.nil(),
            }
            figures.into_iter().flatten().for_each(|figure| out.int(figure as i64));
        }
    }
    Ok(())
}

/// An entry; with CLAIM also its idle time in ms and the number of its earlier deliveries.
type Delivered = (StreamId, Option<[u64; 2]>);

/// The entries for the id `>`: with CLAIM the idle ones, longest idle first, and then the new ones.
fn claim_and_deliver(owner: &mut Owner, key: &[u8], large: &Large, reads: &Reads, room: &mut ReplyRoom) -> Result<Vec<Delivered>, Fail> {
    let (name, consumer) = reads.group.expect("it was asked for");
    let now = owner.now_ms;
    let idle_ms = |pending: &Pending| now.saturating_sub(pending.delivered_ms);
    let mut idle = reads.claim_ms.map_or(Vec::new(), |least_ms| owner.idle_pendings(large, name, least_ms, reads.most));
    idle.truncate(count_that_fit(idle.iter().map(|pending| entry_bytes(owner, large, pending.id)), room)?);
    if !idle.is_empty() {
        owner.several(key, idle.len() + 2, |owner| {
            meet(owner, key, large, name, consumer, true)?;
            for pending in &idle {
                let claimed = Pending {
                    id: pending.id,
                    consumer: consumer.to_vec(),
                    delivered_ms: now,
                    count: pending.count + 1,
                };
                owner.put_pending(large, name, &claimed)?;
            }
            Ok::<_, Fail>(())
        })?;
    }
    let new = match deliver(owner, key, large, reads, reads.most - idle.len(), room) {
        Err(fail) if ends_read(&fail) && !idle.is_empty() => None,
        delivered => delivered?,
    };
    let claimed = idle.iter().map(|pending| (pending.id, Some([idle_ms(pending), pending.count])));
    Ok(claimed.chain(new.into_iter().flatten().map(|id| (id, reads.claim_ms.map(|_| [0, 0])))).collect())
}

/// What a pending entry stores in addition to the names of group and consumer: id, delivery time, count.
const PENDING_BYTES: usize = 32;

/// Give a consumer what its group has not read yet; None if that is nothing.
fn deliver(owner: &mut Owner, key: &[u8], large: &Large, reads: &Reads, most: usize, room: &mut ReplyRoom) -> Result<Option<Vec<StreamId>>, Fail> {
    let (name, consumer) = reads.group.expect("it was asked for");
    let group = owner.group(large, name).expect("it was seen");
    let Some(first) = group.last.next() else { return Ok(None) };
    let ranks = owner.entry_ranks(large, first, StreamId::MAX);
    let (mut ids, mut sizes, mut left) = (Vec::new(), Vec::new(), room.0);
    owner.each_entry(large, ranks, |id, value| {
        ids.push(id);
        sizes.push(bytes_in_reply(value));
        left = left.saturating_sub(sizes[sizes.len() - 1]);
        ids.len() < most && left > 0
    });
    ids.truncate(count_that_fit(sizes.into_iter().take(most), room)?);
    if ids.is_empty() {
        return Ok(None);
    }
    if !reads.no_ack {
        // Pending entries are new data: a full shard delivers fewer, until the consumer acknowledges some.
        ids.truncate(owner.parts_that_fit(ids.len(), name.len() + consumer.len() + PENDING_BYTES)?);
    }
    if ids.is_empty() {
        return Err(Refused::OutOfMemory.into());
    }
    let extent = Extent::of(owner, large);
    let group = ids.iter().fold(group, |group, &id| extent.advanced(group, id));
    let now = owner.now_ms;
    owner.several(key, ids.len() + 2, |owner| {
        meet(owner, key, large, name, consumer, true)?;
        for &id in ids.iter().filter(|_| !reads.no_ack) {
            let pending = Pending {
                id,
                consumer: consumer.to_vec(),
                delivered_ms: now,
                count: 1,
            };
            owner.put_pending(large, name, &pending)?;
        }
        // Last: of many entries whatever ends this half way has some delivered again, and none lost.
        owner.put_group(large, name, group)?;
        Ok::<_, Fail>(())
    })?;
    Ok(Some(ids))
}

fn unacknowledged(owner: &mut Owner, large: &Large, reads: &Reads, after: StreamId) -> Vec<Pending> {
    let (name, consumer) = reads.group.expect("it was asked for");
    match after.next() {
        Some(first) => owner.pendings_of(large, name, consumer, first).take(reads.most).collect(),
        None => Vec::new(),
    }
}

/// What was given to a consumer before, and is not acknowledged.
fn history(owner: &mut Owner, key: &[u8], large: &Large, reads: &Reads, after: StreamId) -> Result<Vec<StreamId>, Fail> {
    let (name, consumer) = reads.group.expect("it was asked for");
    let found = unacknowledged(owner, large, reads, after);
    if found.is_empty() {
        return Ok(Vec::new());
    }
    let now = owner.now_ms;
    owner.several(key, found.len() + 1, |owner| {
        meet(owner, key, large, name, consumer, true)?;
        for pending in &found {
            if owner.stream_entry(large, pending.id).is_some() {
                let again = Pending {
                    delivered_ms: now,
                    count: pending.count + 1,
                    ..pending.clone()
                };
                owner.put_pending(large, name, &again)?;
            }
        }
        Ok::<_, Fail>(())
    })?;
    Ok(found.into_iter().map(|pending| pending.id).collect())
}

// ---------------------------------------------------------------- XACK, XPENDING

fn acknowledge(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let name = args[2];
    let found = stream(owner, args[1])?.filter(|large| owner.group(large, name).is_some());
    let Some(large) = found else {
        out.int(0);
        return Ok(());
    };
    let ids = ids_arg(&args[3..])?;
    let gone = owner.several(args[1], ids.len(), |owner| {
        ids.iter().map(|&id| Ok(usize::from(owner.remove_pending(&large, name, id)?))).sum::<Result<usize, Fail>>()
    })?;
    out.int(gone as i64);
    Ok(())
}

fn pending(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let (key, name) = (args[1], args[2]);
    if args.len() == 3 {
        let (large, _) = group_at(owner, key, name)?;
        return summary(owner, &large, name, out);
    }
    let has_idle = args[3].eq_ignore_ascii_case(b"idle");
    let at = if has_idle { 5 } else { 3 };
    if !(at + 3..=9).contains(&args.len()) {
        return Err(Fail::syntax());
    }
    let least_idle = if has_idle { int_arg(args[4])? } else { 0 };
    let most = count_arg(args[at + 2])?;
    let (first, last) = (start_arg(args[at])?, end_arg(args[at + 1])?);
    let (large, _) = group_at(owner, key, name)?;
    let now = owner.now_ms;
    let idle = |pending: &Pending| now.saturating_sub(pending.delivered_ms) as i64;
    let mut room = owner.reply_room();
    let mut chosen = |all: &mut dyn Iterator<Item = Pending>| -> Result<Vec<Pending>, Fail> {
        let found = all.filter(|pending| idle(pending) >= least_idle).take(most);
        found.map(|pending| Ok(room.take(pending.consumer.len()).map(|()| pending)?)).collect()
    };
    let found: Vec<Pending> = match args.get(at + 3) {
        Some(consumer) => chosen(&mut owner.pendings_of(&large, name, consumer, first).take_while(|pending| pending.id <= last))?,
        None => {
            let ranks = owner.pending_ranks(&large, name, first, last);
            chosen(&mut owner.pendings(&large, ranks))?
        }
    };
    out.array(found.len());
    for pending in found {
        out.array(4);
        write_id(pending.id, out);
        out.bytes(&pending.consumer);
        out.int(idle(&pending));
        out.int(pending.count as i64);
    }
    Ok(())
}

/// How many there are, the first and the last, and how many each consumer has.
fn summary(owner: &mut Owner, large: &Large, name: &[u8], out: &mut impl Sink) -> Result<(), Fail> {
    let of_each = owner.pending_ids(large, name);
    let first = of_each.values().filter_map(|ids| ids.first()).min();
    let last = of_each.values().filter_map(|ids| ids.last()).max();
    out.array(4);
    out.int(of_each.values().map(|ids| ids.len() as i64).sum());
    let Some((&first, &last)) = first.zip(last) else {
        (0..3).for_each(|_| out.nil());
        return Ok(());
    };
    write_id(first, out);
    write_id(last, out);
    out.array(of_each.len());
    for (consumer, ids) in of_each {
        out.array(2);
        out.bytes(consumer);
        out.bytes(ids.len().to_string().as_bytes());
    }
    Ok(())
}
