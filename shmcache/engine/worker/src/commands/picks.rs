//! Some elements of a hash or a set: random ones, and the steps of HSCAN and SSCAN.
//!
//! The parts of a large one are in the order of their names' hashes, and a cursor is a place in that order, so that what is there from the first
//! step to the last is given once or more, whatever comes and goes meanwhile. A compact one is given at once.

use super::hashes::live_items;
use crate::owner::collections::large::{Large, Opened};
use crate::owner::collections::order::{Item, Order};
use crate::owner::Owner;
use protocol::number::int_arg;
use protocol::reply::Sink;
use protocol::{Args, Fail};
use reads::hashes::{write_pair, Pair};
use reads::random::{different, pairs_in, Dice, Wanted};
use reads::scan::{cursor_arg, MAX_COUNT};
use shm::glob;
use shm::layout::Kind;
use std::collections::HashSet;

/// Times that a random field may have expired before all are looked at.
const EXPIRED_TRIES: usize = 20;

/// `count` different items of an order; all if they are no more.
pub fn different_items(order: Order, count: usize, dice: &mut Dice) -> Vec<Item> {
    let total = order.len();
    if count >= total {
        return order.iter().collect();
    }
    if count > total / 4 {
        // Donald Knuth's selection sampling: one pass, each is taken with the chance that is left.
        let mut items = Vec::with_capacity(count);
        for (passed, item) in order.iter().enumerate() {
            if dice.below(total - passed) < count - items.len() {
                items.push(item);
            }
        }
        return items;
    }
    let mut seen = HashSet::with_capacity(count);
    let mut items = Vec::with_capacity(count);
    while items.len() < count {
        match order.random(|end| dice.below(end)) {
            Some(item) if seen.insert(item.at()) => items.push(item),
            Some(_) => {}
            None => break,
        }
    }
    items
}

pub fn random_items(owner: &Owner, large: &Large, wanted: Wanted, dice: &mut Dice) -> Vec<Item> {
    let order = owner.known_order(large);
    let lives = |item: &Item| large.kind != Kind::Hash || owner.item_lives(*item);
    let (different, count) = match wanted {
        Wanted::One => (false, 1),
        Wanted::Different(count) => (true, count),
        Wanted::Any(count) => (false, count),
    };
    let mut items = Vec::new();
    if different {
        items = different_items(order, count, dice);
        if items.iter().all(lives) {
            return items;
        }
    } else {
        let mut tries = 0;
        while items.len() < count && tries < EXPIRED_TRIES {
            match order.random(|end| dice.below(end)) {
                Some(item) if lives(&item) => {
                    items.push(item);
                    tries = 0;
                }
                Some(_) => tries += 1,
                None => break,
            }
        }
        if items.len() == count {
            return items;
        }
    }
    // Some have expired and are not reclaimed yet: choose among the others.
    let living = live_items(owner, large);
    if different {
        self::different(count, living.len(), dice)
            .into_iter()
            .map(|number| living[number])
            .collect()
    } else if living.is_empty() {
        Vec::new()
    } else {
        (0..count).map(|_| living[dice.below(living.len())]).collect()
    }
}

// ---------------------------------------------------------------- HSCAN, SSCAN

pub(super) struct Options<'a> {
    pattern: Option<&'a [u8]>,
    pub(super) count: usize,
    pub(super) values: bool,
}

impl<'a> Options<'a> {
    pub(super) fn parse(args: &[&'a [u8]], kind: Kind) -> Result<Options<'a>, Fail> {
        let mut options = Options {
            pattern: None,
            count: 10,
            values: kind != Kind::Set,
        };
        let mut rest = args.iter();
        while let Some(word) = rest.next() {
            if kind != Kind::Set && word.eq_ignore_ascii_case(if kind == Kind::Hash { b"novalues" } else { b"noscores" }) {
                options.values = false;
                continue;
            }
            let value = *rest.next().ok_or_else(Fail::syntax)?;
            if word.eq_ignore_ascii_case(b"match") {
                options.pattern = Some(value);
            } else if word.eq_ignore_ascii_case(b"count") {
                let count = int_arg(value)?;
                if count < 1 {
                    return Err(Fail::syntax());
                }
                options.count = (count as u64).min(MAX_COUNT) as usize;
            } else {
                return Err(Fail::syntax());
            }
        }
        Ok(options)
    }

    pub(super) fn keeps(&self, name: &[u8]) -> bool {
        self.pattern.is_none_or(|pattern| glob::matches(pattern, name))
    }
}

/// A cursor counts groups of names that share this many high bits of their hashes, from 1 on.
const CURSOR_SHIFT: u32 = 16;

/// HSCAN key cursor [MATCH pattern] [COUNT n] [NOVALUES], and SSCAN.
pub fn scan(owner: &mut Owner, kind: Kind, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let cursor = cursor_arg(args[2])?;
    let opened = owner.open(args[1], kind)?;
    if let Opened::Missing = opened {
        write_step(0, &[], false, out);
        return Ok(());
    }
    let options = Options::parse(&args[3..], kind)?;
    match opened {
        Opened::Missing => {}
        Opened::Compact(entry) => {
            let compact = owner.small(&entry);
            let sorted = (kind == Kind::Set).then(|| reads::sets::ascending(compact.strings()));
            let mut pairs = match sorted.flatten() {
                Some(members) => members.into_iter().map(|member| (member, &[][..])).collect(),
                None => pairs_in(kind, Some(compact)),
            };
            pairs.retain(|pair| options.keeps(pair.0));
            write_step(0, &pairs, options.values, out);
        }
        Opened::Large(large) => {
            let (next, items) = step(owner, &large, cursor, options.count);
            let mut pairs: Vec<Pair> = items
                .iter()
                .map(|&item| (owner.item_name(item), owner.item_value(item)))
                .collect();
            pairs.retain(|pair| options.keeps(pair.0));
            write_step(next, &pairs, options.values, out);
        }
    }
    Ok(())
}

/// Living items from a cursor on, about `count`, in whole groups; and the next cursor.
fn step(owner: &mut Owner, large: &Large, cursor: u64, count: usize) -> (u64, Vec<Item>) {
    owner.order(large);
    let order = owner.known_order(large);
    let group = |item: &Item| item.sort >> CURSOR_SHIFT;
    let from = order.first_not(|item| group(item) + 1 < cursor);
    let (mut seen, mut last) = (0, None);
    let mut items = Vec::new();
    for item in order.forward(from) {
        if seen >= count && last != Some(group(&item)) {
            return (group(&item) + 1, items);
        }
        (seen, last) = (seen + 1, Some(group(&item)));
        if owner.item_lives(item) {
            items.push(item);
        }
    }
    (0, items)
}

fn write_step(cursor: u64, pairs: &[Pair], values: bool, out: &mut impl Sink) {
    out.array(2);
    out.bytes(cursor.to_string().as_bytes());
    out.array(pairs.len() * (1 + values as usize));
    pairs.iter().for_each(|&pair| write_pair(pair, true, values, out));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_of_an_order_are_different_and_even() {
        let name = |at: u64| -> &'static [u8] { Box::leak(at.to_be_bytes().to_vec().into_boxed_slice()) };
        let mut orders = crate::owner::collections::order::Orders::new(1);
        // More blocks than are counted through.
        let total = 60_000u64;
        for sort in 0..total {
            let (position, _) = orders.order(0).find(sort, name(sort), name);
            orders.edit(0, |editor| editor.insert(position, Item::new(sort, sort, 1)));
        }
        let mut dice = Dice(6);
        for count in [1usize, 10, 20_000, 59_999, 70_000] {
            let mut items = different_items(orders.order(0), count, &mut dice);
            let mean = items.iter().map(|item| item.at() as f64).sum::<f64>() / items.len() as f64;
            assert!(count < 1000 || (mean - 30_000.0).abs() < 1_000.0, "{mean}");
            items.sort_unstable_by_key(|item| item.at());
            items.dedup();
            assert_eq!(items.len(), count.min(total as usize));
        }
    }
}
