//! SORT: the elements of a list, set or sorted set, by themselves or by what other keys say of them.
//!
//! The keys that patterns name may lie in other shards: then the command is carried out over all of them (`cross`).

use crate::owner::collections::large::{Element, Opened};
use crate::owner::Owner;
use protocol::number::int_arg;
use protocol::reply::{ReplyRoom, Sink};
use protocol::table::Command;
use protocol::{Args, Fail};
use reads::hashes::write_value;
use shm::compact::Compact;
use shm::events::event;
use shm::layout::{Kind, MAX_KEY_BYTES};
use shm::parts::is_reserved;
use std::cmp::Ordering;
use std::collections::HashMap;

/// Keys that one call of a `LookUp` gets.
const LOOKUPS_MAX: usize = 4096;

pub type Values = Vec<Option<Vec<u8>>>;
/// Reads the strings at some keys, or one field of the hashes there. Other types count as missing.
pub type LookUp = fn(&mut Owner, &[&[u8]], Option<&[u8]>, &mut ReplyRoom) -> Result<Values, Fail>;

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

    /// The pattern of the keys that have the weights.
    fn weights(&self) -> Option<&[u8]> {
        self.by.filter(|pattern| pattern.contains(&b'*'))
    }

    /// A list to store may be as large as the data.
    fn room_for_result(&self, owner: &Owner) -> ReplyRoom {
        match self.store {
            None => owner.reply_room(),
            Some(_) => ReplyRoom(ReplyRoom::default().0.max(owner.granted_bytes().max(owner.instance_bytes()) as usize)),
        }
    }

    pub fn room_for_elements(&self, owner: &Owner) -> ReplyRoom {
        let are_result = self.get.is_empty() && self.weights().is_none();
        self.room_for_result(owner).max(if are_result { ReplyRoom(0) } else { ReplyRoom::default() })
    }

    /// Call `run` with the SORT_RO command that returns the elements for `apply_patterns`.
    pub fn as_read<T>(&self, key: &[u8], run: impl FnOnce(&Args) -> T) -> T {
        if self.weights().is_some() {
            return run(&[b"SORT_RO", key, b"BY", b"nosort"]);
        }
        let (offset, count) = (self.offset.to_string(), self.count.to_string());
        let mut args: Vec<&[u8]> = vec![b"SORT_RO", key, b"LIMIT", offset.as_bytes(), count.as_bytes()];
        args.extend(self.by.iter().flat_map(|&pattern| [&b"BY"[..], pattern]));
        args.extend(self.descending.then_some(&b"DESC"[..]));
        args.extend(self.alpha.then_some(&b"ALPHA"[..]));
        run(&args)
    }

    /// Write the reply, or give `store` the values of the list to store.
    /// `elements`: all of them if other keys have the weights; otherwise the chosen ones, in order.
    pub fn apply_patterns(
        &self,
        owner: &mut Owner,
        mut elements: Vec<Vec<u8>>,
        look_up: LookUp,
        out: &mut impl Sink,
        mut store: impl FnMut(Vec<u8>),
    ) -> Result<(), Fail> {
        if let Some(pattern) = self.weights() {
            // The repeated elements of a list share their weight.
            let (mut distinct, mut places) = (Vec::new(), HashMap::with_capacity(elements.len()));
            let mut place_of = |element| {
                *places.entry(element).or_insert_with(|| {
                    distinct.push(element);
                    distinct.len() - 1
                })
            };
            let places: Vec<usize> = elements.iter().map(|element| place_of(&element[..])).collect();
            let weights = values_for(owner, pattern, &distinct, look_up, &mut ReplyRoom::default())?;
            elements = sorted(places.into_iter().map(|at| weights[at].as_deref()).zip(elements), self)?;
            let chosen = limits(self, elements.len());
            elements.truncate(chosen.end);
            elements.drain(..chosen.start);
        }
        if self.store.is_none() {
            out.array(elements.len() * self.get.len().max(1));
        }
        let mut emit = |value: Option<Vec<u8>>| match self.store {
            Some(_) => store(value.unwrap_or_default()),
            None => write_value(value.as_deref(), out),
        };
        if self.get.is_empty() {
            elements.into_iter().map(Some).for_each(emit);
            return Ok(());
        }
        let mut room = self.room_for_result(owner);
        // A missing value takes room, too: that of RESP's nil, or of an element to store.
        let missing_bytes = if self.store.is_none() { 3 } else { size_of::<Element>() };
        for rows in elements.chunks((LOOKUPS_MAX * 16 / self.get.len()).clamp(1, LOOKUPS_MAX)) {
            let columns = self.get.iter().map(|pattern| values_for(owner, pattern, rows, look_up, &mut room));
            let mut columns: Vec<Values> = columns.collect::<Result<_, _>>()?;
            for row in 0..rows.len() {
                for column in &mut columns {
                    if column[row].is_none() {
                        room.take(missing_bytes)?;
                    }
                    emit(column[row].take());
                }
            }
        }
        Ok(())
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
                options.by = options.by.filter(|_| options.is_unsorted()).or(Some(pattern));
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
enum Weight<'a> {
    Number(f64),
    /// None: the key that should tell is missing. It comes first.
    Text(Option<&'a [u8]>),
}

pub fn run(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let is_ro = protocol::table::find(args[0]).is_some_and(|spec| spec.command == Command::SortRo);
    let mut options = parse(&args[2..], !is_ro)?;
    let elements = elements_of(owner, args[1], &mut options)?;
    let mut list = Vec::new();
    options.apply_patterns(owner, elements, look_up, out, |value| list.push(Element { value, ..Element::default() }))?;
    let Some(target) = options.store else { return Ok(()) };
    if list.is_empty() {
        owner.set_event(event("del"));
    }
    owner.store(target, Kind::List, &list, 0)?;
    out.int(list.len() as i64);
    Ok(())
}

/// The elements for `Options::apply_patterns`.
fn elements_of(owner: &mut Owner, key: &[u8], options: &mut Options) -> Result<Vec<Vec<u8>>, Fail> {
    let Some(entry) = owner.access(key) else {
        return Ok(Vec::new());
    };
    let kind = Kind::from_code(entry.meta.kind_code())
        .filter(|kind| matches!(kind, Kind::List | Kind::Set | Kind::Zset))
        .ok_or_else(Fail::wrong_type)?;
    options.order_sets(owner.in_script(), || Ok(kind == Kind::Set))?;
    let opened = owner.opened(key, kind, entry);
    let length = match &opened {
        Opened::Missing => 0,
        Opened::Compact(entry) => owner.small(entry).count,
        Opened::Large(large) => owner.length(large),
    };
    // Without sorting, only the chosen elements are read.
    let (chosen, is_reversed) = (limits(options, length), options.is_unsorted() && options.descending && kind != Kind::Set);
    let ranks = match (options.is_unsorted(), is_reversed) {
        (false, _) => 0..length,
        (true, false) => chosen.clone(),
        (true, true) => length - chosen.end..length - chosen.start,
    };
    let mut elements: Vec<&[u8]> = match &opened {
        Opened::Missing => Vec::new(),
        Opened::Compact(entry) if kind == Kind::Zset => {
            owner.small(entry).scored().map(|(_, member)| member).take(ranks.end).skip(ranks.start).collect()
        }
        Opened::Compact(entry) => match (kind == Kind::Set).then(|| reads::sets::ascending(owner.small(entry).strings())).flatten() {
            Some(members) => members[ranks].to_vec(),
            None => owner.small(entry).strings().take(ranks.end).skip(ranks.start).collect(),
        },
        Opened::Large(large) if kind == Kind::List => owner.list_range(large, ranks).collect(),
        Opened::Large(large) => owner.items(large).range(ranks).map(|item| item.name).collect(),
    };
    if is_reversed {
        elements.reverse();
    } else if options.by.is_none() {
        elements = sorted(elements.into_iter().map(|element| (Some(element), element)), options)?.drain(chosen).collect();
    }
    let mut room = options.room_for_elements(owner);
    Ok(elements.into_iter().map(|element| room.copy(element)).collect::<Result<_, _>>()?)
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

fn sorted<'a, E: Ord>(elements: impl Iterator<Item = (Option<&'a [u8]>, E)>, options: &Options) -> Result<Vec<E>, Fail> {
    let mut weighed = Vec::with_capacity(elements.size_hint().0);
    for (by, element) in elements {
        let weight = if options.alpha {
            Weight::Text(by)
        } else {
            Weight::Number(by.map_or(Ok(0.0), number)?)
        };
        weighed.push((weight, element));
    }
    weighed.sort_by(|(one, element), (other, another)| {
        let order = match (one, other) {
            (Weight::Number(one), Weight::Number(other)) => one.partial_cmp(other).unwrap_or(Ordering::Equal),
            (Weight::Text(Some(one)), Weight::Text(Some(other))) if std::ptr::eq(*one, *other) => Ordering::Equal,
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

/// The value of the key (or of a hash's field) that a pattern names for each element; `#` is the element itself.
fn values_for(owner: &mut Owner, pattern: &[u8], elements: &[impl AsRef<[u8]>], look_up: LookUp, room: &mut ReplyRoom) -> Result<Values, Fail> {
    if pattern == b"#" {
        return Ok(elements.iter().map(|element| room.copy(element.as_ref()).map(Some)).collect::<Result<_, _>>()?);
    }
    let Some(star) = pattern.iter().position(|&byte| byte == b'*') else {
        return Ok(vec![None; elements.len()]);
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
    let mut values = Vec::with_capacity(elements.len());
    for elements in elements.chunks(LOOKUPS_MAX) {
        // No user's key has a reserved name, or a longer one.
        let key_of = |element: &[u8]| {
            let fits = before.len() + element.len() + after.len() <= MAX_KEY_BYTES;
            fits.then(|| [before, element, after].concat()).filter(|key| !is_reserved(key))
        };
        let keys: Values = elements.iter().map(AsRef::as_ref).map(key_of).collect();
        let valid: Vec<&[u8]> = keys.iter().filter_map(Option::as_deref).collect();
        let mut found = look_up(owner, &valid, field, room)?.into_iter();
        values.extend(keys.iter().map(|key| key.as_ref().and_then(|_| found.next()?)));
    }
    Ok(values)
}

/// The `LookUp` for keys of this shard.
fn look_up(owner: &mut Owner, keys: &[&[u8]], field: Option<&[u8]>, room: &mut ReplyRoom) -> Result<Values, Fail> {
    let mut value_at = |key: &[u8]| {
        owner.reach(key)?;
        let value = match field {
            None => {
                let entry = owner.access(key).filter(|entry| entry.meta.kind_code() == Kind::String as u8);
                entry.map(|entry| room.copy(owner.value(&entry)))
            }
            Some(field) => match owner.open(key, Kind::Hash) {
                Err(_) | Ok(Opened::Missing) => None,
                Ok(Opened::Compact(entry)) => Compact::field(&owner.small(&entry), field).map(|value| room.copy(value)),
                Ok(Opened::Large(large)) => {
                    let value = owner.part(&large, field).map(|item| room.copy(item.value));
                    // One of very many hashes, perhaps, and done with.
                    owner.unpin();
                    value
                }
            },
        };
        Ok(value.transpose()?)
    };
    keys.iter().map(|key| value_at(key)).collect()
}
