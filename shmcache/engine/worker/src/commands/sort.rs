//! SORT: the elements of a list, set or sorted set, by themselves or by what other keys say of them.
//!
//! The keys that patterns name may lie in other shards: then the command is carried out over all of them (`cross`).

use crate::owner::collections::large::{Element, Opened};
use crate::owner::Owner;
use protocol::number::int_arg;
use protocol::reply::Sink;
use protocol::table::Command;
use protocol::{Args, Fail};
use shm::compact::Compact;
use shm::events::event;
use shm::layout::Kind;
use shm::parts::is_reserved;
use std::cmp::Ordering;

#[derive(Default)]
pub struct Options<'a> {
    by: Option<&'a [u8]>,
    get: Vec<&'a [u8]>,
    offset: i64,
    /// Negative: all.
    count: i64,
    descending: bool,
    alpha: bool,
    pub store: Option<&'a [u8]>,
}

impl Options<'_> {
    fn is_unsorted(&self) -> bool {
        self.by.is_some_and(|pattern| !pattern.contains(&b'*'))
    }

    /// Neither stored lists nor scripts may depend on the order that a set happens to have.
    pub fn order_sets(&mut self, in_script: bool, is_set: impl FnOnce() -> Result<bool, Fail>) -> Result<(), Fail> {
        if self.is_unsorted() && (self.store.is_some() || in_script) && is_set()? {
            (self.alpha, self.by) = (true, None);
        }
        Ok(())
    }

    /// Call `run` with the SORT_RO command that has these options.
    pub fn as_read<T>(&self, key: &[u8], run: impl FnOnce(&Args) -> T) -> T {
        let (offset, count) = (self.offset.to_string(), self.count.to_string());
        let mut args: Vec<&[u8]> = vec![b"SORT_RO", key, b"LIMIT", offset.as_bytes(), count.as_bytes()];
        args.extend(self.by.iter().flat_map(|&pattern| [&b"BY"[..], pattern]));
        args.extend(self.get.iter().flat_map(|&pattern| [&b"GET"[..], pattern]));
        args.extend(self.descending.then_some(&b"DESC"[..]));
        args.extend(self.alpha.then_some(&b"ALPHA"[..]));
        run(&args)
    }
}

pub fn parse<'a>(args: &[&'a [u8]], may_store: bool) -> Result<Options<'a>, Fail> {
    let mut options = Options {
        count: -1,
        ..Options::default()
    };
    let mut rest = args;
    while let Some((word, after)) = rest.split_first() {
        rest = match (word.to_ascii_lowercase().as_slice(), after) {
            (b"asc", _) => {
                options.descending = false;
                after
            }
            (b"desc", _) => {
                options.descending = true;
                after
            }
            (b"alpha", _) => {
                options.alpha = true;
                after
            }
            (b"limit", [offset, count, rest @ ..]) => {
                (options.offset, options.count) = (int_arg(offset)?, int_arg(count)?);
                rest
            }
            (b"store", [key, rest @ ..]) if may_store => {
                options.store = Some(key);
                rest
            }
            (b"by", [pattern, rest @ ..]) => {
                options.by = Some(pattern);
                rest
            }
            (b"get", [pattern, rest @ ..]) => {
                options.get.push(pattern);
                rest
            }
            _ => return Err(Fail::syntax()),
        };
    }
    Ok(options)
}

/// What an element is sorted by.
enum Weight {
    Number(f64),
    /// None: the key that should tell is missing. It comes first.
    Text(Option<Vec<u8>>),
}

pub fn run(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let is_ro = protocol::table::find(args[0]).is_some_and(|spec| spec.command == Command::SortRo);
    let mut options = parse(&args[2..], !is_ro)?;
    let (kind, mut elements) = elements_of(owner, args[1])?;
    options.order_sets(owner.in_script(), || Ok(kind == Some(Kind::Set)))?;
    if options.is_unsorted() {
        if options.descending && kind != Some(Kind::Set) {
            elements.reverse();
        }
    } else {
        elements = sorted(owner, elements, &options)?;
    }
    let range = limits(&options, elements.len());
    let chosen = &elements[range];
    let per_element = options.get.len().max(1);
    let mut values: Vec<Option<Vec<u8>>> = Vec::with_capacity(chosen.len() * per_element);
    for element in chosen {
        if options.get.is_empty() {
            values.push(Some(element.clone()));
        }
        for pattern in &options.get {
            values.push(look_up(owner, pattern, element)?);
        }
    }
    match options.store {
        None => {
            out.array(values.len());
            for value in &values {
                match value {
                    Some(value) => out.bytes(value),
                    None => out.nil(),
                }
            }
        }
        Some(target) => {
            let list: Vec<Element> = values
                .into_iter()
                .map(|value| Element {
                    value: value.unwrap_or_default(),
                    ..Element::default()
                })
                .collect();
            if list.is_empty() {
                owner.set_event(event("del"));
            }
            owner.store(target, Kind::List, &list, 0)?;
            out.int(list.len() as i64);
        }
    }
    Ok(())
}

fn elements_of(owner: &mut Owner, key: &[u8]) -> Result<(Option<Kind>, Vec<Vec<u8>>), Fail> {
    let Some(entry) = owner.access(key) else {
        return Ok((None, Vec::new()));
    };
    let kind = Kind::from_code(entry.meta.kind_code())
        .filter(|kind| matches!(kind, Kind::List | Kind::Set | Kind::Zset))
        .ok_or_else(Fail::wrong_type)?;
    let elements = owner.elements(key, kind, entry).into_iter();
    let elements = elements.map(|element| if kind == Kind::List { element.value } else { element.name });
    Ok((Some(kind), elements.collect()))
}

fn limits(options: &Options, length: usize) -> std::ops::Range<usize> {
    let start = options.offset.clamp(0, length as i64) as usize;
    let count = if options.count < 0 {
        length
    } else {
        options.count.min(length as i64) as usize
    };
    start..(start + count).min(length)
}

fn sorted(owner: &mut Owner, elements: Vec<Vec<u8>>, options: &Options) -> Result<Vec<Vec<u8>>, Fail> {
    let mut weighed = Vec::with_capacity(elements.len());
    for element in elements {
        let by = match options.by {
            Some(pattern) => look_up(owner, pattern, &element)?,
            None => Some(element.clone()),
        };
        let weight = if options.alpha {
            Weight::Text(by)
        } else {
            Weight::Number(by.map_or(Ok(0.0), |text| number(&text))?)
        };
        weighed.push((weight, element));
    }
    weighed.sort_by(|(one, element), (other, another)| {
        let order = match (one, other) {
            (Weight::Number(one), Weight::Number(other)) => one.partial_cmp(other).unwrap_or(Ordering::Equal),
            (Weight::Text(one), Weight::Text(other)) => one.cmp(other),
            _ => unreachable!("all have weights of one kind"),
        };
        let order = order.then_with(|| element.cmp(another));
        if options.descending {
            order.reverse()
        } else {
            order
        }
    });
    Ok(weighed.into_iter().map(|(_, element)| element).collect())
}

/// A weight as Redis reads it: nothing is 0, blanks may stand before; it ends where a text of C does.
fn number(text: &[u8]) -> Result<f64, Fail> {
    let wrong = || Fail::err("One or more scores can't be converted into double");
    let text = text.split(|&byte| byte == 0).next().unwrap_or_default();
    if text.is_empty() {
        return Ok(0.0);
    }
    let value: f64 = std::str::from_utf8(text)
        .map_err(|_| wrong())?
        .trim_ascii_start()
        .parse()
        .map_err(|_| wrong())?;
    let is_infinite = value.is_infinite() && !text.to_ascii_lowercase().windows(3).any(|word| word == b"inf");
    if value.is_nan() || is_infinite {
        return Err(wrong());
    }
    Ok(value)
}

/// The value of the key (or of a hash's field) that a pattern names for an element; `#` is the element itself.
fn look_up(owner: &mut Owner, pattern: &[u8], element: &[u8]) -> Result<Option<Vec<u8>>, Fail> {
    if pattern == b"#" {
        return Ok(Some(element.to_vec()));
    }
    let Some(star) = pattern.iter().position(|&byte| byte == b'*') else {
        return Ok(None);
    };
    let (before, after) = (&pattern[..star], &pattern[star + 1..]);
    // An arrow with nothing behind it is part of the key's name.
    let arrow = after
        .windows(2)
        .position(|two| two == b"->")
        .filter(|at| at + 2 < after.len());
    let (after, field) = match arrow {
        Some(at) => (&after[..at], Some(&after[at + 2..])),
        None => (after, None),
    };
    let key = [before, element, after].concat();
    if is_reserved(&key) {
        return Ok(None);
    }
    owner.reach(&key)?;
    let Some(field) = field else {
        let entry = owner
            .access(&key)
            .filter(|entry| entry.meta.kind_code() == Kind::String as u8);
        return Ok(entry.map(|entry| owner.value(&entry).to_vec()));
    };
    Ok(match owner.open(&key, Kind::Hash) {
        Err(_) | Ok(Opened::Missing) => None,
        Ok(Opened::Compact(entry)) => Compact::field(&owner.small(&entry), field).map(<[u8]>::to_vec),
        Ok(Opened::Large(large)) => {
            let part = owner.part(&large, field);
            // One of very many hashes, perhaps, and done with.
            owner.unpin();
            part.map(|part| owner.element_value(&part).to_vec())
        }
    })
}
