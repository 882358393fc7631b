//! XCLAIM and XAUTOCLAIM: entries that were given to one consumer of a group, and not acknowledged, go to another one.

use super::args::{id_arg, parse_id, start_arg};
use super::groups::{count_that_fit, entry_bytes, group_at, meet, meet_in_vain};
use super::{write_entry, write_id};
use super::progress::Extent;
use crate::owner::collections::large::Large;
use crate::owner::collections::stream::{Group, Pending, StreamId};
use crate::owner::Owner;
use protocol::number::parse_int;
use protocol::reply::Sink;
use protocol::table::Command;
use protocol::{Args, Fail};

/// Pending entries that XAUTOCLAIM looks at for each that it may claim.
const LOOKS: usize = 10;
const AUTOCLAIM_COUNT: usize = 100;
/// Ids of so many are as long as an array can be.
const AUTOCLAIM_COUNT_MAX: usize = isize::MAX as usize / size_of::<StreamId>();

pub fn run(owner: &mut Owner, command: Command, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    if command == Command::Xclaim {
        claim(owner, args, out)
    } else {
        claim_next(owner, args, out)
    }
}

fn number(text: &[u8], what: &str) -> Result<i64, Fail> {
    parse_int(text).ok_or_else(|| Fail::err(format!("Invalid {what} for XCLAIM")))
}

/// What is done to the entries that are claimed.
struct Terms {
    least_idle_ms: u64,
    delivered_ms: u64,
    count: Option<u64>,
    /// Also entries that are not pending.
    force: bool,
    only_ids: bool,
    last: StreamId,
}

impl Terms {
    fn parse(args: &[&[u8]], least_idle_ms: u64, now: u64) -> Result<Terms, Fail> {
        let mut terms = Terms {
            least_idle_ms,
            delivered_ms: now,
            count: None,
            force: false,
            only_ids: false,
            last: StreamId::default(),
        };
        let mut options = args.iter();
        while let Some(word) = options.next() {
            let lower = word.to_ascii_lowercase();
            match lower.as_slice() {
                b"force" => terms.force = true,
                b"justid" => terms.only_ids = true,
                b"idle" | b"time" | b"retrycount" | b"lastid" if !options.as_slice().is_empty() => {
                    let text = options.next().expect("it is there");
                    match lower.as_slice() {
                        b"lastid" => terms.last = id_arg(text, 0)?,
                        b"retrycount" => terms.count = u64::try_from(number(text, "RETRYCOUNT option argument")?).ok(),
                        word => {
                            let given = number(
                                text,
                                if word == b"idle" {
                                    "IDLE option argument"
                                } else {
                                    "TIME option argument"
                                },
                            )?;
                            let at = if word == b"idle" {
                                (now as i64).saturating_sub(given)
                            } else {
                                given
                            };
                            // What has not come yet is now.
                            terms.delivered_ms = u64::try_from(at).map_or(now, |at| at.min(now));
                        }
                    }
                }
                _ => {
                    let shown = String::from_utf8_lossy(word);
                    return Err(Fail::err(format!("Unrecognized XCLAIM option '{shown}'")));
                }
            }
        }
        Ok(terms)
    }
}

fn claim(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let (key, name, consumer) = (args[1], args[2], args[3]);
    let (large, group) = group_at(owner, key, name)?;
    let least_idle = number(args[4], "min-idle-time argument")?.max(0) as u64;
    // Ids end where something else begins.
    let ids: Vec<StreamId> = args[5..].iter().map_while(|text| parse_id(text, 0)).collect();
    let terms = Terms::parse(&args[5 + ids.len()..], least_idle, owner.now_ms)?;
    if !terms.only_ids {
        let mut room = owner.reply_room();
        ids.iter().try_for_each(|&id| room.take(entry_bytes(owner, &large, id)))?;
    }
    let claimed = owner.several(key, 2 * ids.len() + 2, |owner| {
        if terms.last > group.last {
            // Redis 7.0 replicates XREADGROUP as one XCLAIM for each entry, without the group's read counter.
            let is_read = owner.import_lock() != 0 && ids == [terms.last];
            let read = if is_read { Extent::of(owner, &large).advanced(group, terms.last).read } else { group.read };
            owner.put_group(&large, name, Group { last: terms.last, read })?;
        }
        let mut claimed = Vec::new();
        for &id in &ids {
            if take(owner, &large, name, consumer, id, &terms)? {
                claimed.push(id);
            }
        }
        meet_claimer(owner, key, &large, name, consumer, &claimed)?;
        Ok::<_, Fail>(claimed)
    })?;
    write_claimed(owner, &large, &claimed, terms.only_ids, out);
    Ok(())
}

fn meet_claimer(owner: &mut Owner, key: &[u8], large: &Large, group: &[u8], name: &[u8], claimed: &[StreamId]) -> Result<(), Fail> {
    match claimed {
        [_, ..] => meet(owner, key, large, group, name, true),
        // Redis replicates the removal of a deleted entry as XCLAIM, which is no attempt of that consumer.
        [] if owner.import_lock() != 0 => Ok(()),
        [] => meet_in_vain(owner, key, large, group, name),
    }
}

/// Give one entry to a consumer; whether it was done.
fn take(owner: &mut Owner, large: &Large, group: &[u8], consumer: &[u8], id: StreamId, terms: &Terms) -> Result<bool, Fail> {
    let known = owner.pending(large, group, id);
    if owner.stream_entry(large, id).is_none() {
        owner.remove_pending(large, group, id)?;
        return Ok(false);
    }
    let now = owner.now_ms;
    let count = match &known {
        Some(pending) if now.saturating_sub(pending.delivered_ms) < terms.least_idle_ms => return Ok(false),
        Some(pending) => pending.count,
        None if terms.force => 1,
        None => return Ok(false),
    };
    let pending = Pending {
        id,
        consumer: consumer.to_vec(),
        delivered_ms: terms.delivered_ms,
        count: terms.count.unwrap_or(count + !terms.only_ids as u64),
    };
    owner.put_pending(large, group, &pending)?;
    Ok(true)
}

fn write_claimed(owner: &Owner, large: &Large, ids: &[StreamId], only_ids: bool, out: &mut impl Sink) {
    out.array(ids.len());
    for &id in ids {
        match owner.stream_entry(large, id) {
            Some(value) if !only_ids => write_entry(id, &value, out),
            _ => write_id(id, out),
        }
    }
}

fn claim_next(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let (key, name, consumer) = (args[1], args[2], args[3]);
    let least_idle = parse_int(args[4]).ok_or_else(|| Fail::err("Invalid min-idle-time argument for XAUTOCLAIM"))?;
    let first = start_arg(args[5])?;
    let (mut most, mut only_ids) = (AUTOCLAIM_COUNT, false);
    let mut options = args[6..].iter();
    while let Some(word) = options.next() {
        if word.eq_ignore_ascii_case(b"justid") {
            only_ids = true;
        } else if let (true, Some(count)) = (word.eq_ignore_ascii_case(b"count"), options.next()) {
            let count = parse_int(count).and_then(|count| usize::try_from(count).ok());
            most = count
                .filter(|count| (1..=AUTOCLAIM_COUNT_MAX).contains(count))
                .ok_or_else(|| Fail::err("COUNT must be > 0"))?;
        } else {
            return Err(Fail::syntax());
        }
    }
    let (large, _) = group_at(owner, key, name)?;
    let terms = Terms {
        only_ids,
        ..Terms::parse(&[], least_idle.max(0) as u64, owner.now_ms)?
    };
    let ranks = owner.pending_ranks(&large, name, first, StreamId::MAX);
    let looks = most.saturating_mul(LOOKS);
    let ahead: Vec<StreamId> = owner
        .pendings(&large, ranks)
        .take(looks.saturating_add(1))
        .map(|pending| pending.id)
        .collect();
    let sizes = ahead.iter().take(looks).map(|&id| if only_ids { 0 } else { entry_bytes(owner, &large, id) });
    let looks = count_that_fit(sizes, &mut owner.reply_room())?;
    let (claimed, gone, next) = owner.several(key, ahead.len().min(most) + 2, |owner| {
        let (mut claimed, mut gone, mut next) = (Vec::new(), Vec::new(), StreamId::default());
        for (number, &id) in ahead.iter().enumerate() {
            if claimed.len() + gone.len() == most || number == looks {
                next = id;
                break;
            }
            let is_there = owner.stream_entry(&large, id).is_some();
            if take(owner, &large, name, consumer, id, &terms)? {
                claimed.push(id);
            } else if !is_there {
                gone.push(id);
            }
        }
        meet_claimer(owner, key, &large, name, consumer, &claimed)?;
        Ok::<_, Fail>((claimed, gone, next))
    })?;
    out.array(3);
    write_id(next, out);
    write_claimed(owner, &large, &claimed, only_ids, out);
    out.array(gone.len());
    gone.into_iter().for_each(|id| write_id(id, out));
    Ok(())
}
