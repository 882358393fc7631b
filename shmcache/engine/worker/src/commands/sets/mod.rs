//! Commands that change one set. Commands on several are in `algebra`, and the reads in `reads::sets`.

use super::algebra;
use super::hashes::remove_parts;
use crate::owner::collections::large::{Element, Large, Opened};
use crate::owner::{Entry, Owner};
use protocol::number::parse_int;
use protocol::reply::Sink;
use protocol::table::Command;
use protocol::{Args, Fail};
use reads::random::{different, Dice};
use shm::compact::{same, string_bytes, Builder};
use shm::events::event;
use shm::layout::Kind;
use shm::name_sets::{membership, NameSet};

const SADD: u8 = event("sadd");
const SREM: u8 = event("srem");

pub fn run(owner: &mut Owner, command: Command, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    match command {
        Command::Sadd => {
            let new = add(owner, args[1], &args[2..])?;
            out.int(new as i64);
        }
        Command::Srem => {
            let gone = remove(owner, args[1], &args[2..])?;
            out.int(gone as i64);
        }
        Command::Smove => {
            let moved = move_member(owner, args[1], args[2], args[3])?;
            out.flag(moved);
        }
        Command::Spop if args.len() == 2 => match pop(owner, args[1], 1)?.first() {
            Some(member) => out.bytes(member),
            None => out.nil(),
        },
        Command::Spop if args.len() == 3 => {
            let count = parse_int(args[2]).filter(|&count| count >= 0);
            let count = count.ok_or_else(|| Fail::err("value is out of range, must be positive"))?;
            let members = pop(owner, args[1], count as usize)?;
            out.array(members.len());
            members.iter().for_each(|member| out.bytes(member));
        }
        Command::Spop => return Err(Fail::syntax()),
        _ => algebra::run(owner, command, args, out)?,
    }
    Ok(())
}

/// A set of these members, each once.
pub(super) fn elements_of<'a>(members: impl Iterator<Item = &'a [u8]>) -> Vec<Element> {
    let mut seen = NameSet::default();
    members.filter(|member| seen.insert(*member)).map(Element::of_set).collect()
}

/// Add members; how many are new.
fn add(owner: &mut Owner, key: &[u8], members: &[&[u8]]) -> Result<usize, Fail> {
    match owner.open(key, Kind::Set)? {
        Opened::Large(large) => add_parts(owner, key, &large, members),
        Opened::Compact(entry) => match extended(owner, &entry, members) {
            Extended::Same => Ok(0),
            Extended::Small(value, new) => {
                let deadline = owner.deadline(&entry);
                owner.put(key, Kind::Set, &value, deadline)?;
                Ok(new)
            }
            Extended::TooLarge => owner.within(|owner| {
                let large = owner.enlarge(key, Kind::Set, &entry)?;
                add_parts(owner, key, &large, members)
            }),
        },
        Opened::Missing => {
            let elements = elements_of(members.iter().copied());
            owner.store(key, Kind::Set, &elements, 0)?;
            Ok(elements.len())
        }
    }
}

/// What a compact set is with some members more.
enum Extended {
    Same,
    Small(Vec<u8>, usize),
    TooLarge,
}

fn extended(owner: &Owner, entry: &Entry, members: &[&[u8]]) -> Extended {
    let (old, limit) = (owner.small(entry), owner.compact_limit(Kind::Set));
    let is_old = membership(old.strings(), members.len());
    let mut new: Vec<&[u8]> = Vec::new();
    for member in members {
        if !is_old(member) && !new.iter().any(|other| same(other, member)) {
            new.push(member);
        }
        if old.count + new.len() > limit.elements.max(limit.integers) && !new.is_empty() {
            return Extended::TooLarge;
        }
    }
    if new.is_empty() {
        return Extended::Same;
    }
    let new_bytes: usize = new.iter().map(|member| string_bytes(member)).sum();
    let bytes = old.bytes() + new_bytes;
    // So many members are integers, and need not be parsed again.
    let unchecked = old.strings().take(if old.count > limit.elements { 0 } else { old.count });
    if !limit.fits(old.count + new.len(), bytes, new.iter().copied().chain(unchecked)) {
        return Extended::TooLarge;
    }
    let mut builder = Builder::with_room(bytes);
    builder.strings(&old);
    new.iter().for_each(|member| builder.string(member));
    Extended::Small(builder.finish(), new.len())
}

fn add_parts(owner: &mut Owner, key: &[u8], large: &Large, members: &[&[u8]]) -> Result<usize, Fail> {
    owner.expect_parts(large, members.iter().map(|member| (*member, 0)))?;
    owner.several(key, members.len(), |owner| {
        let mut new = 0;
        for member in members {
            if owner.part(large, member).is_none() {
                owner.put_part(large, member, &[], 0)?;
                new += 1;
            }
        }
        if new > 0 {
            owner.put_root(key, large)?;
        }
        Ok(new)
    })
}

/// Remove members; how many there were. Without a member the key goes.
fn remove(owner: &mut Owner, key: &[u8], members: &[&[u8]]) -> Result<usize, Fail> {
    match owner.open(key, Kind::Set)? {
        Opened::Missing => Ok(0),
        Opened::Compact(entry) => {
            let goes = membership(members.iter().copied(), members.len().min(owner.small(&entry).count));
            keep(owner, key, &entry, |member, _| !goes(member))
        }
        Opened::Large(large) => remove_parts(owner, key, &large, members),
    }
}

/// Keep some of a compact set's members, by name and position; how many are gone.
fn keep(owner: &mut Owner, key: &[u8], entry: &Entry, mut keeps: impl FnMut(&[u8], usize) -> bool) -> Result<usize, Fail> {
    let old = owner.small(entry);
    let mut builder = Builder::with_room(owner.value(entry).len());
    for (place, member) in old.strings().enumerate() {
        if keeps(member, place) {
            builder.string(member);
        }
    }
    let gone = old.count - builder.count();
    if builder.count() == 0 {
        owner.remove(key);
    } else if gone > 0 {
        let deadline = owner.deadline(entry);
        owner.put(key, Kind::Set, &builder.finish(), deadline)?;
    }
    Ok(gone)
}

fn has(owner: &mut Owner, key: &[u8], member: &[u8]) -> Result<bool, Fail> {
    Ok(match owner.open(key, Kind::Set)? {
        Opened::Missing => false,
        Opened::Compact(entry) => owner.small(&entry).has_member(member),
        Opened::Large(large) => owner.part(&large, member).is_some(),
    })
}

fn move_member(owner: &mut Owner, from: &[u8], to: &[u8], member: &[u8]) -> Result<bool, Fail> {
    if owner.use_key(from).is_none() {
        return Ok(false);
    }
    owner.open(to, Kind::Set)?;
    if !has(owner, from, member)? {
        return Ok(false);
    }
    if from != to {
        owner.grouped(|owner| {
            owner.set_event(SREM);
            remove(owner, from, &[member])?;
            owner.set_event(SADD);
            add(owner, to, &[member]).map(|_| ())
        })?;
    }
    Ok(true)
}

/// Take random members away.
fn pop(owner: &mut Owner, key: &[u8], count: usize) -> Result<Vec<Vec<u8>>, Fail> {
    let mut dice = Dice(owner.random());
    match owner.open(key, Kind::Set)? {
        Opened::Missing => Ok(Vec::new()),
        Opened::Compact(entry) => {
            let mut chosen: Vec<usize> = different(count, owner.small(&entry).count, &mut dice);
            chosen.sort_unstable();
            let mut members = Vec::with_capacity(chosen.len());
            keep(owner, key, &entry, |member, place| {
                let goes = chosen.get(members.len()) == Some(&place);
                if goes {
                    members.push(member.to_vec());
                }
                !goes
            })?;
            Ok(members)
        }
        Opened::Large(large) => {
            let (items, mut room) = (owner.items(&large), owner.reply_room());
            let chosen = different(count, items.count(), &mut dice).into_iter().filter_map(|rank| items.seek(rank));
            let members: Vec<Vec<u8>> = chosen.map(|(item, _)| room.copy_popped(item.name)).collect::<Result<_, _>>()?;
            if members.len() == owner.length(&large) {
                // Its parts are freed in slices, between commands.
                owner.remove(key);
            } else {
                remove_parts(owner, key, &large, &members)?;
            }
            Ok(members)
        }
    }
}
