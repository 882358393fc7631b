//! Intersection, union and difference of sets.

use crate::commands::zsets::algebra::Operation;
use crate::owner::collections::large::{Element, Opened};
use crate::owner::Owner;
use protocol::number::parse_int;
use protocol::reply::Sink;
use protocol::table::Command;
use protocol::{Args, Fail};
use shm::events::event;
use shm::layout::Kind;
use shm::name_sets::{membership, NameSet};

const DEL: u8 = event("del");
/// Further compact sets of one command are searched linearly, which takes no memory.
const TABLES_MAX: usize = 64;
/// Redis returns up to this many integers in ascending order.
const INTSET_MAX: usize = 512;

/// The operation, its sources, and the limit of SINTERCARD.
type Request<'a> = (Operation, &'a Args<'a>, Option<usize>);

pub fn parse<'a>(command: Command, args: &'a Args<'a>) -> Result<Request<'a>, Fail> {
    Ok(match command {
        Command::Sintercard => card_args(args).map(|(keys, limit)| (Operation::Intersection, keys, Some(limit)))?,
        Command::Sinter => (Operation::Intersection, &args[1..], None),
        Command::Sinterstore => (Operation::Intersection, &args[2..], None),
        Command::Sunion => (Operation::Union, &args[1..], None),
        Command::Sunionstore => (Operation::Union, &args[2..], None),
        Command::Sdiff => (Operation::Difference, &args[1..], None),
        Command::Sdiffstore => (Operation::Difference, &args[2..], None),
        other => unreachable!("{other:?} is no set command"),
    })
}

pub fn run(owner: &mut Owner, command: Command, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let (operation, keys, limit) = parse(command, args)?;
    let sets = open_all(owner, keys)?;
    let members = match operation {
        Operation::Intersection => intersection(owner, &sets, limit.unwrap_or(usize::MAX)),
        Operation::Union => union(owner, &sets),
        Operation::Difference => difference(owner, &sets),
    };
    if limit.is_some() {
        out.int(members.len() as i64);
        return Ok(());
    }
    let stores = matches!(command, Command::Sinterstore | Command::Sunionstore | Command::Sdiffstore);
    if !stores {
        let sorted = (members.len() <= INTSET_MAX).then(|| reads::sets::ascending(members.iter().copied()));
        let members = sorted.flatten().unwrap_or(members);
        out.array(members.len());
        members.into_iter().for_each(|member| out.bytes(member));
        return Ok(());
    }
    // Each is there once.
    let elements: Vec<Element> = members.into_iter().map(Element::of_set).collect();
    if elements.is_empty() {
        owner.set_event(DEL);
    }
    owner.store(args[1], Kind::Set, &elements, 0)?;
    out.int(elements.len() as i64);
    Ok(())
}

/// Keys and limit of SINTERCARD numkeys key ... [LIMIT n].
fn card_args<'a, 'b>(args: &'b Args<'a>) -> Result<(&'b [&'a [u8]], usize), Fail> {
    let count = parse_int(args[1]).filter(|&count| count > 0);
    let count = count.ok_or_else(|| Fail::err("numkeys should be greater than 0"))?;
    if count > args.len() as i64 - 2 {
        return Err(Fail::err("Number of keys can't be greater than number of args"));
    }
    let (keys, rest) = args[2..].split_at(count as usize);
    let mut limit = 0;
    for option in rest.chunks(2) {
        match option {
            [word, number] if word.eq_ignore_ascii_case(b"limit") => {
                limit = parse_int(number)
                    .filter(|&limit| limit >= 0)
                    .ok_or_else(|| Fail::err("LIMIT can't be negative"))?;
            }
            _ => return Err(Fail::syntax()),
        }
    }
    Ok((keys, if limit == 0 { usize::MAX } else { limit as usize }))
}

/// The sets, all looked at before any is read: what has expired goes now, and no entry moves later.
fn open_all(owner: &mut Owner, keys: &[&[u8]]) -> Result<Vec<Opened>, Fail> {
    for key in keys {
        owner.lookup(key);
    }
    let mut sets = Vec::with_capacity(keys.len());
    for key in keys {
        sets.push(owner.open(key, Kind::Set)?);
    }
    Ok(sets)
}

fn size(owner: &Owner, set: &Opened) -> usize {
    match set {
        Opened::Missing => 0,
        Opened::Compact(entry) => owner.small(entry).count,
        Opened::Large(large) => owner.length(large),
    }
}

type Test<'a> = Box<dyn Fn(&[u8]) -> bool + 'a>;

/// Tells whether the set has a member, about `lookups` times.
fn test_of<'a>(owner: &'a Owner, set: &'a Opened, lookups: usize) -> Test<'a> {
    match set {
        Opened::Missing => Box::new(|_| false),
        Opened::Compact(entry) => Box::new(membership(owner.small(entry).strings(), lookups)),
        Opened::Large(large) => {
            let items = owner.items(large);
            Box::new(move |member| items.find(shm::tree::Format::Members.key(member, &[])).is_some())
        }
    }
}

fn tests_of<'a>(owner: &'a Owner, sets: &[&'a Opened], lookups: usize) -> Vec<Test<'a>> {
    let test = |at: usize| test_of(owner, sets[at], if at < TABLES_MAX { lookups } else { 0 });
    (0..sets.len()).map(test).collect()
}

fn members<'a>(owner: &'a Owner, set: &'a Opened) -> Box<dyn Iterator<Item = &'a [u8]> + 'a> {
    match set {
        Opened::Missing => Box::new(std::iter::empty()),
        Opened::Compact(entry) => Box::new(owner.small(entry).strings()),
        Opened::Large(large) => Box::new(owner.items(large).all().map(|item| item.name)),
    }
}

/// The smallest's members that all others have, up to `limit`.
fn intersection<'a>(owner: &'a Owner, sets: &'a [Opened], limit: usize) -> Vec<&'a [u8]> {
    let mut by_size: Vec<&Opened> = sets.iter().collect();
    by_size.sort_by_key(|set| size(owner, set));
    let Some((smallest, others)) = by_size.split_first() else {
        return Vec::new();
    };
    let others = tests_of(owner, others, size(owner, smallest));
    members(owner, smallest)
        .filter(|member| others.iter().all(|has| has(member)))
        .take(limit)
        .collect()
}

fn union<'a>(owner: &'a Owner, sets: &'a [Opened]) -> Vec<&'a [u8]> {
    let largest = sets.iter().map(|set| size(owner, set)).max().unwrap_or(0);
    let mut seen = NameSet::with_capacity_and_hasher(largest, Default::default());
    sets.iter()
        .flat_map(|set| members(owner, set))
        .filter(|member| seen.insert(*member))
        .collect()
}

/// The first's members that no other has. Smaller sets are read and larger ones searched, so each costs at most its own size.
fn difference<'a>(owner: &'a Owner, sets: &'a [Opened]) -> Vec<&'a [u8]> {
    let (read, searched): (Vec<&Opened>, Vec<&Opened>) =
        sets[1..].iter().partition(|set| size(owner, set) < size(owner, &sets[0]));
    let gone: NameSet = read.into_iter().flat_map(|set| members(owner, set)).collect();
    let searched = tests_of(owner, &searched, size(owner, &sets[0]));
    members(owner, &sets[0])
        .filter(|member| !gone.contains(member) && !searched.iter().any(|has| has(member)))
        .collect()
}
