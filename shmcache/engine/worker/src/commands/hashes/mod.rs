//! Commands that change a hash. TTLs of fields are in `expiry`, and the reads in `reads::hashes`.

mod expiry;

use super::write::sum_text;
use crate::owner::collections::large::{Element, Large, Opened};
use crate::owner::{Entry, Owner};
use protocol::number::{float_of, int_arg, parse_int, Decimal};
use protocol::reply::Sink;
use protocol::table::Command;
use protocol::{Args, Fail};
use reads::hashes::Pair;
use shm::compact::{Builder, Compact};
use shm::layout::Kind;
use shm::name_sets::NameMap;
use smallvec::SmallVec;

/// Deadline of fields that are set.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Lasting {
    Forever,
    /// Whatever the field had.
    Kept,
    /// Unix ms, in the future.
    Until(u64),
}

pub fn run(owner: &mut Owner, command: Command, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let key = args[1];
    match command {
        Command::Hset | Command::Hmset => {
            let name = if command == Command::Hset { "hset" } else { "hmset" };
            if !args.len().is_multiple_of(2) {
                return Err(Fail::arity(name));
            }
            let new = set_fields(owner, key, &pairs_of(&args[2..]), Lasting::Forever)?;
            if command == Command::Hset {
                out.int(new as i64);
            } else {
                out.ok();
            }
        }
        Command::Hsetnx => {
            let is_new = field_of(owner, key, args[2])?.is_none();
            if is_new {
                set_fields(owner, key, &[(args[2], args[3])], Lasting::Forever)?;
            }
            out.flag(is_new);
        }
        Command::Hdel => {
            let gone = delete_fields(owner, key, &args[2..])?;
            out.int(gone as i64);
        }
        Command::Hincrby => {
            let by = int_arg(args[3])?;
            let old = match field_of(owner, key, args[2])? {
                Some(value) => parse_int(&value).ok_or_else(|| Fail::err("hash value is not an integer"))?,
                None => 0,
            };
            let new = old
                .checked_add(by)
                .ok_or_else(|| Fail::err("increment or decrement would overflow"))?;
            set_fields(owner, key, &[(args[2], new.to_string().as_bytes())], Lasting::Kept)?;
            out.int(new);
        }
        Command::Hincrbyfloat => {
            let text = float_sum(owner, args)?;
            set_fields(owner, key, &[(args[2], text.as_bytes())], Lasting::Kept)?;
            out.bytes(text.as_bytes());
        }
        _ => expiry::run(owner, command, args, out)?,
    }
    Ok(())
}

pub(super) fn pairs_of<'a>(args: &[&'a [u8]]) -> SmallVec<Pair<'a>, 4> {
    args.as_chunks::<2>().0.iter().map(|pair| (pair[0], pair[1])).collect()
}

/// A field's value.
fn field_of(owner: &mut Owner, key: &[u8], name: &[u8]) -> Result<Option<Vec<u8>>, Fail> {
    Ok(match owner.open(key, Kind::Hash)? {
        Opened::Missing => None,
        Opened::Compact(entry) => owner.small(&entry).field(name).map(<[u8]>::to_vec),
        Opened::Large(large) => owner.part(&large, name).map(|item| item.value.to_vec()),
    })
}

fn float_sum(owner: &mut Owner, args: &Args) -> Result<String, Fail> {
    let is_number = |text: &[u8]| Decimal::parse(text).is_some() || float_of(text).is_some();
    if !is_number(args[3]) {
        return Err(Fail::err("value is not a valid float"));
    }
    if float_of(args[3]).is_some_and(f64::is_infinite) {
        return Err(Fail::err("value is NaN or Infinity"));
    }
    let old = field_of(owner, args[1], args[2])?.unwrap_or_else(|| b"0".to_vec());
    if !is_number(&old) {
        return Err(Fail::err("hash value is not a float"));
    }
    sum_text(&old, args[3])
}

// ---------------------------------------------------------------- changes

/// Set fields; how many are new.
pub(super) fn set_fields(owner: &mut Owner, key: &[u8], pairs: &[Pair], lasting: Lasting) -> Result<usize, Fail> {
    let has_no_ttl = !matches!(lasting, Lasting::Until(_));
    match owner.open(key, Kind::Hash)? {
        Opened::Large(large) => set_parts(owner, key, &large, pairs, lasting),
        Opened::Compact(entry) => match has_no_ttl.then(|| rebuild(owner, &entry, pairs)).flatten() {
            Some((value, new)) => {
                let deadline = owner.deadline(&entry);
                owner.put(key, Kind::Hash, &value, deadline)?;
                Ok(new)
            }
            None => owner.within(|owner| {
                let large = owner.enlarge(key, Kind::Hash, &entry)?;
                set_parts(owner, key, &large, pairs, lasting)
            }),
        },
        Opened::Missing => {
            let deadline = if let Lasting::Until(deadline) = lasting { deadline } else { 0 };
            let elements = elements_of(pairs, deadline);
            owner.store(key, Kind::Hash, &elements, 0)?;
            Ok(elements.len())
        }
    }
}

/// The fields, each once: of one that is named twice the last value stands, in the place of the first.
fn elements_of(pairs: &[Pair], deadline: u64) -> Vec<Element> {
    let mut places = NameMap::with_capacity_and_hasher(pairs.len(), Default::default());
    let mut elements: Vec<Element> = Vec::with_capacity(pairs.len());
    for (field, value) in pairs {
        let place = *places.entry(field).or_insert(elements.len());
        if place == elements.len() {
            elements.push(Element {
                name: field.to_vec(),
                value: value.to_vec(),
                deadline,
            });
        } else {
            elements[place].value = value.to_vec();
        }
    }
    elements
}

/// A compact hash with these fields set, and how many are new; None if it has to become large.
fn rebuild(owner: &Owner, entry: &Entry, pairs: &[Pair]) -> Option<(Vec<u8>, usize)> {
    let (old, limit) = (owner.small(entry), owner.compact_limit(Kind::Hash));
    let given = pairs.iter().flat_map(|&(field, value)| [field, value]);
    let given_bytes = given.clone().map(<[u8]>::len).sum();
    if !limit.fits(old.count, given_bytes, given) {
        return None;
    }
    let mut builder = Builder::with_room(old.bytes() + given_bytes + 4 * pairs.len());
    let last = |name: &[u8]| pairs.iter().rev().find(|(field, _)| *field == name).map(|(_, value)| *value);
    let mut replaced = 0;
    for (field, value) in old.pairs() {
        builder.pair(field, last(field).inspect(|_| replaced += 1).unwrap_or(value));
    }
    let before = builder.count();
    for (index, (field, _)) in pairs.iter().enumerate() {
        if replaced < pairs.len() && old.field(field).is_none() && pairs[..index].iter().all(|(other, _)| other != field) {
            builder.pair(field, last(field).expect("it is there"));
        }
        if builder.count() > limit.elements {
            return None;
        }
    }
    let (new, value) = (builder.count() - before, builder.finish());
    let hash = Compact::parse(&value)?;
    limit.holds(Kind::Hash, hash).then_some((value, new))
}

fn set_parts(owner: &mut Owner, key: &[u8], large: &Large, pairs: &[Pair], lasting: Lasting) -> Result<usize, Fail> {
    owner.expect_parts(large, pairs.iter().map(|(field, value)| (*field, value.len())))?;
    owner.several(key, pairs.len(), |owner| {
        let mut new = 0;
        for (field, value) in pairs {
            let deadline = match lasting {
                Lasting::Forever => 0,
                Lasting::Kept => owner.part(large, field).map_or(0, |old| old.deadline),
                Lasting::Until(deadline) => deadline,
            };
            new += usize::from(!owner.put_part(large, field, value, deadline)?);
        }
        owner.put_root(key, large)?;
        Ok(new)
    })
}

/// Delete fields; how many there were. Without a field the key goes.
pub(super) fn delete_fields(owner: &mut Owner, key: &[u8], fields: &[&[u8]]) -> Result<usize, Fail> {
    match owner.open(key, Kind::Hash)? {
        Opened::Missing => Ok(0),
        Opened::Compact(entry) => {
            let old = owner.small(&entry);
            let mut builder = Builder::with_room(owner.value(&entry).len());
            for (field, value) in old.pairs() {
                if !fields.contains(&field) {
                    builder.pair(field, value);
                }
            }
            let gone = old.count - builder.count();
            if builder.count() == 0 {
                owner.remove(key);
            } else if gone > 0 {
                let deadline = owner.deadline(&entry);
                owner.put(key, Kind::Hash, &builder.finish(), deadline)?;
            }
            Ok(gone)
        }
        Opened::Large(large) => remove_parts(owner, key, &large, fields),
    }
}

/// Take parts of a large hash or set away; how many there were. Without any the key goes.
pub(super) fn remove_parts<N: AsRef<[u8]>>(owner: &mut Owner, key: &[u8], large: &Large, names: &[N]) -> Result<usize, Fail> {
    // The last part goes together with its key.
    let writes = names.len() + usize::from(owner.length(large) == 1);
    owner.several(key, writes, |owner| {
        let gone = names.iter().map(|name| owner.remove_part(large, name.as_ref()).map(usize::from)).sum::<Result<_, _>>()?;
        if owner.length(large) == 0 {
            owner.remove(key);
        } else if gone > 0 {
            owner.put_root(key, large)?;
        }
        Ok(gone)
    })
}
