//! DUMP and RESTORE: a key's value, of any kind, as the bytes that Redis gives and takes (rdb/). The key's own deadline is not in them.
//!
//! An import of ours may bring a collection in several payloads: RESTORE ... APPEND adds the elements of one to what is there.

use super::write::invalid_expire;
use crate::owner::collections::large::{decode, Element, Large, Opened};
use crate::owner::collections::list::End;
use crate::owner::collections::score_sort;
use crate::owner::collections::stream::{State, STATE};
use crate::owner::Owner;
use crate::rdb::source::{Read, Trouble};
use crate::rdb::writing::{string_payload, Writing};
use crate::rdb::Payload;
use protocol::number::int_arg;
use protocol::reply::{ReplyRoom, Sink};
use protocol::table::Command;
use protocol::{Args, Fail};
use shm::layout::roots::score_of;
use shm::layout::Kind;
use shm::name_sets::NameSet;

/// Elements that are taken together, and about what they may have.
const BATCH: usize = 1_000;
const BATCH_BYTES: u64 = 4 << 20;

pub fn run(owner: &mut Owner, command: Command, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    if command == Command::Restore {
        return restore(owner, args, out);
    }
    match dump(owner, args[1], owner.reply_room())? {
        Some(payload) => out.bytes(&payload),
        None => out.nil(),
    }
    Ok(())
}

pub fn dump(owner: &mut Owner, key: &[u8], mut room: ReplyRoom) -> Result<Option<Vec<u8>>, Fail> {
    let Some(entry) = owner.access(key) else { return Ok(None) };
    let kind = entry.meta.kind();
    if !kind.is_collection() {
        room.take(owner.value(&entry).len())?;
        return Ok(Some(string_payload(owner.value(&entry))));
    }
    let writing = match owner.opened(key, kind, entry) {
        Opened::Missing => return Ok(None),
        Opened::Compact(entry) => {
            let mut writing = Writing::new(kind, 0, false);
            for element in decode(kind, owner.small(&entry)) {
                writing.put(&element.name, &element.value, 0);
            }
            writing
        }
        Opened::Large(large) => dump_large(owner, &large, room)?,
    };
    // All fields of a hash may have expired just now.
    Ok((kind == Kind::Stream || writing.count() > 0).then(|| writing.finish()))
}

fn dump_large(owner: &mut Owner, large: &Large, room: ReplyRoom) -> Result<Writing, Fail> {
    let put = |writing: &mut Writing, name: &[u8], value: &[u8], deadline| {
        writing.put(name, value, deadline);
        (writing.bytes() <= room.0).then_some(()).ok_or(protocol::Refused::ReplyTooLarge)
    };
    let length = owner.length(large);
    if large.kind == Kind::List {
        let mut writing = Writing::new(large.kind, 0, false);
        owner
            .list_range(large, 0..length)
            .try_for_each(|element| put(&mut writing, &[], element, 0))?;
        return Ok(writing);
    }
    let head = owner.head(large.collection(), large.kind);
    let fields = (head.tops[0].expiry() != 0).then(|| owner.items(large).all());
    let deadlines = fields.into_iter().flatten().filter(|item| owner.is_live(item)).map(|item| item.deadline);
    let mut writing = Writing::new(large.kind, deadlines.filter(|&at| at != 0).min().unwrap_or(0), false);
    let fits = owner.each_element(&head, |item| !owner.is_live(&item) || put(&mut writing, item.name, item.value, item.deadline).is_ok());
    fits.then_some(()).ok_or(protocol::Refused::ReplyTooLarge)?;
    Ok(writing)
}

struct Options {
    replace: bool,
    append: bool,
    absolute: bool,
}

/// IDLETIME and FREQ are checked and have no effect: neither is kept for a single key.
fn options_of(args: &[&[u8]]) -> Result<Options, Fail> {
    let mut options = Options {
        replace: false,
        append: false,
        absolute: false,
    };
    let (mut idle, mut frequency) = (false, false);
    let mut rest = args.iter();
    while let Some(word) = rest.next() {
        match word.to_ascii_lowercase().as_slice() {
            b"replace" => options.replace = true,
            b"append" => options.append = true,
            b"absttl" => options.absolute = true,
            b"idletime" if !frequency && !rest.as_slice().is_empty() => {
                idle = true;
                if int_arg(rest.next().expect("it is there"))? < 0 {
                    return Err(Fail::err("Invalid IDLETIME value, must be >= 0"));
                }
            }
            b"freq" if !idle && !rest.as_slice().is_empty() => {
                frequency = true;
                if !(0..=255).contains(&int_arg(rest.next().expect("it is there"))?) {
                    return Err(Fail::err("Invalid FREQ value, must be >= 0 and <= 255"));
                }
            }
            _ => return Err(Fail::syntax()),
        }
    }
    if options.replace && options.append {
        return Err(Fail::syntax());
    }
    Ok(options)
}

pub fn restore(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let key = args[1];
    let options = options_of(&args[4..])?;
    let taken = owner.lookup(key).is_some();
    if taken && !options.replace && !options.append {
        return Err(Fail::new("BUSYKEY", "Target key name already exists."));
    }
    let ttl = int_arg(args[2])?;
    if ttl < 0 {
        return Err(Fail::err("Invalid TTL value, must be >= 0"));
    }
    let deadline = match ttl as u64 {
        0 => 0,
        at if options.absolute => at,
        ttl => ttl
            .checked_add(owner.now_ms)
            .filter(|&at| at <= i64::MAX as u64)
            .ok_or_else(|| invalid_expire("restore"))?,
    };
    // The shard may borrow the other shards' memory.
    let payload = Payload::open(args[3], owner.granted_bytes().max(owner.share_bytes()).saturating_mul(owner.shard().1) as usize)?;
    let is_gone = deadline != 0 && deadline <= owner.expiry_ms();
    if payload.kind == Kind::String {
        let value = payload.string()?;
        if is_gone {
            owner.remove(key);
        } else {
            owner.put(key, Kind::String, &value, deadline)?;
        }
    } else {
        // All of it is looked through before any of it counts.
        let (living, bytes) = count(owner, &payload)?;
        if is_gone || living == 0 && !options.append {
            owner.remove(key);
        } else if taken && options.append {
            append(owner, key, &payload)?;
        } else if living <= BATCH && bytes <= BATCH_BYTES && payload.kind != Kind::Stream {
            let elements = small(&payload, owner.expiry_ms())?;
            owner.store(key, payload.kind, &elements, deadline)?;
        } else {
            owner.store_filled(key, payload.kind, deadline, bytes, |owner, large| {
                fill(owner, large, &payload, &mut |owner, elements| {
                    Ok(owner.put_more(large, elements)?)
                })
            })?;
        }
    }
    out.ok();
    Ok(())
}

fn is_living(deadline: u64, now_ms: u64) -> bool {
    deadline == 0 || deadline > now_ms
}

/// How many elements have not expired, and about what they take. Only a stream may have had none.
fn count(owner: &Owner, payload: &Payload) -> Result<(usize, u64), Fail> {
    let (mut all, mut living, mut bytes) = (0, 0, 0);
    payload.visit(&mut |name, value, deadline| {
        all += 1;
        living += is_living(deadline, owner.expiry_ms()) as usize;
        bytes += owner.bytes_within(payload.kind, name.len(), value.len());
        Ok(())
    })?;
    if all == 0 {
        return Err(Trouble::Bad.into());
    }
    Ok((living, bytes))
}

/// The elements of a small collection, as `store` wants them. Where two have one name the last one counts.
fn small(payload: &Payload, now_ms: u64) -> Result<Vec<Element>, Fail> {
    let mut elements: Vec<Element> = Vec::new();
    payload.visit(&mut |name, value, deadline| {
        if is_living(deadline, now_ms) {
            elements.push(Element {
                name: name.to_vec(),
                value: value.to_vec(),
                deadline,
            });
        }
        Ok(())
    })?;
    if payload.kind != Kind::List {
        let mut seen = NameSet::default();
        let is_last: Vec<bool> = elements.iter().rev().map(|element| seen.insert(&element.name[..])).collect();
        let mut is_last = is_last.into_iter().rev();
        elements.retain(|_| is_last.next() == Some(true));
    }
    if payload.kind == Kind::Zset {
        let place = |element: &Element| score_sort(score_of(&element.value));
        elements.sort_by(|one, other| place(one).cmp(&place(other)).then_with(|| one.name.cmp(&other.name)));
    }
    Ok(elements)
}

/// Give a large collection the elements of a payload, by what puts some of them at a time.
fn fill(
    owner: &mut Owner,
    large: &Large,
    payload: &Payload,
    put: &mut dyn FnMut(&mut Owner, &[Element]) -> Read<()>,
) -> Result<(), Fail> {
    let (now_ms, mut batch, mut bytes, mut state) = (owner.expiry_ms(), Vec::new(), 0, State::default());
    payload.visit(&mut |name, value, deadline| {
        if large.kind == Kind::Stream && name == STATE {
            state = State::of_value(value);
        } else if is_living(deadline, now_ms) {
            batch.push(Element {
                name: name.to_vec(),
                value: value.to_vec(),
                deadline,
            });
            bytes += owner.bytes_within(large.kind, name.len(), value.len());
            if batch.len() == BATCH || bytes > BATCH_BYTES {
                put(owner, &batch)?;
                batch.clear();
                bytes = 0;
            }
        }
        Ok(())
    })?;
    put(owner, &batch).map_err(Fail::from)?;
    if large.kind == Kind::Stream {
        // Whatever is said of a stream, it has had its entries.
        let (known, count) = (owner.stream_state(large), owner.entry_count(large));
        let top = owner
            .entry_at(large, count.wrapping_sub(1))
            .filter(|_| count > 0)
            .unwrap_or_default();
        state.last = state.last.max(known.last).max(top);
        state.max_deleted = state.max_deleted.max(known.max_deleted);
        state.added = state.added.max(known.added).max(count as u64);
        owner.put_stream_state(large, state)?;
    }
    Ok(())
}

fn append(owner: &mut Owner, key: &[u8], payload: &Payload) -> Result<(), Fail> {
    let large = match owner.open(key, payload.kind)? {
        Opened::Large(large) => large,
        Opened::Compact(entry) => owner.enlarge(key, payload.kind, &entry)?,
        Opened::Missing => return Err(Fail::err("no such key")),
    };
    owner.within(|owner| {
        if large.kind == Kind::List {
            return fill(owner, &large, payload, &mut |owner, elements| {
                let elements: Vec<&[u8]> = elements.iter().map(|element| &element.value[..]).collect();
                // The batch before may have had it written anew.
                if let Opened::Large(large) = owner.open(key, Kind::List).map_err(Fail::from)? {
                    owner.push_elements(key, large, &elements, End::Right)?;
                }
                Ok(())
            });
        }
        fill(owner, &large, payload, &mut |owner, elements| {
            Ok(owner.put_more(&large, elements)?)
        })?;
        Ok(owner.put_root(key, &large)?)
    })
}
