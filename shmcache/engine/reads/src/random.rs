//! Random elements: HRANDFIELD, SRANDMEMBER and ZRANDMEMBER.

use crate::collections::{each, is_live, open, Collection, Large};
use crate::hashes::{write_pair, write_value, Pair};
use crate::view::View;
use crate::zset_view::{write_one, Scored};
use protocol::number::range_arg;
use protocol::reply::Sink;
use protocol::{Args, Fail};
use shm::compact::Compact;
use shm::layout::roots::score_of;
use shm::layout::Kind;
use shm::tree::{Element, Pages, Torn};
use std::collections::HashSet;

/// Elements that a negative count may ask for: they are more than there are, so nothing else bounds the answer.
const REPEATED_MAX: i64 = 1 << 20;
/// So many samples may include an expired field before the live fields are listed.
const EXPIRED_TRIES: usize = 4;

/// Random numbers (Sebastiano Vigna's SplitMix64).
pub struct Dice(pub u64);

impl Dice {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub fn below(&mut self, end: usize) -> usize {
        ((self.next() as u128 * end as u128) >> 64) as usize
    }
}

/// `count` different numbers below `total` (Robert Floyd's sampling); all, in order, if they are no more.
pub fn different(count: usize, total: usize, dice: &mut Dice) -> Vec<usize> {
    if count >= total {
        return (0..total).collect();
    }
    let mut seen = HashSet::with_capacity(count);
    let mut numbers = Vec::with_capacity(count);
    for end in total - count..total {
        let any = dice.below(end + 1);
        let number = if seen.insert(any) { any } else { end };
        seen.insert(number);
        numbers.push(number);
    }
    numbers
}

#[derive(Clone, Copy)]
pub enum Wanted {
    One,
    Different(usize),
    /// The same may come again.
    Any(usize),
}

impl Wanted {
    /// Of `HRANDFIELD key [count [option]]` and its like; also whether the option was given.
    pub(super) fn with_option(args: &Args, option: &[u8]) -> Result<(Wanted, bool), Fail> {
        if args.len() <= 2 {
            return Ok((Wanted::One, false));
        }
        let given = args.len() == 4;
        let count = range_arg(args[2], -i64::MAX, None)?;
        if args.len() > 4 || (given && !args[3].eq_ignore_ascii_case(option)) {
            return Err(Fail::syntax());
        }
        if given && count.unsigned_abs() > i64::MAX as u64 / 2 {
            return Err(Fail::err("value is out of range"));
        }
        Ok((Wanted::of(count)?, given))
    }

    /// Ranks in a collection of `total` elements.
    fn numbers(self, total: usize, dice: &mut Dice) -> Vec<usize> {
        match self {
            _ if total == 0 => Vec::new(),
            Wanted::One => vec![dice.below(total)],
            Wanted::Different(count) => different(count, total, dice),
            Wanted::Any(count) => (0..count).map(|_| dice.below(total)).collect(),
        }
    }

    /// Begin the reply for so many elements, each of one or two strings.
    fn begin(self, count: usize, values: bool, out: &mut impl Sink) {
        match self {
            Wanted::One if count == 0 => out.nil(),
            Wanted::One => {}
            _ => out.array(count * (1 + values as usize)),
        }
    }

    fn of(count: i64) -> Result<Wanted, Fail> {
        match count {
            0.. => Ok(Wanted::Different(count as usize)),
            _ if count < -REPEATED_MAX => Err(Fail::new(
                "LIMIT",
                format!("at most {REPEATED_MAX} random elements with repetitions"),
            )),
            _ => Ok(Wanted::Any(count.unsigned_abs() as usize)),
        }
    }
}

/// HRANDFIELD.
pub fn random_fields<V: View, S: Sink>(view: &mut V, args: &Args, out: &mut S) -> Result<(), Fail> {
    let (wanted, values) = Wanted::with_option(args, b"withvalues")?;
    random(view, Kind::Hash, args[1], wanted, values, out)
}

/// SRANDMEMBER.
pub fn random_members<V: View, S: Sink>(view: &mut V, args: &Args, out: &mut S) -> Result<(), Fail> {
    let wanted = match args.len() {
        2 => Wanted::One,
        3 => Wanted::of(range_arg(args[2], -i64::MAX, None)?)?,
        _ => return Err(Fail::syntax()),
    };
    random(view, Kind::Set, args[1], wanted, false, out)
}

pub fn pairs_in<'a>(kind: Kind, compact: Option<Compact<'a>>) -> Vec<Pair<'a>> {
    match (kind, compact) {
        (_, None) => Vec::new(),
        (Kind::Hash, Some(compact)) => compact.pairs().collect(),
        (_, Some(compact)) => compact.strings().map(|member| (member, &[][..])).collect(),
    }
}

/// ZRANDMEMBER key [count [WITHSCORES]].
pub fn random_scored<V: View, S: Sink>(view: &mut V, args: &Args, out: &mut S) -> Result<(), Fail> {
    let (wanted, scores) = Wanted::with_option(args, b"withscores")?;
    random(view, Kind::Zset, args[1], wanted, scores, out)
}

fn random<V: View, S: Sink>(view: &mut V, kind: Kind, key: &[u8], wanted: Wanted, values: bool, out: &mut S) -> Result<(), Fail> {
    let dice = &mut Dice(view.draw());
    open(view, key, kind, |collection| {
        match (collection, kind, wanted) {
            (Collection::Large(large), ..) => write_sample(large, wanted, values, dice, out)?,
            (Collection::Small(Some(set)), Kind::Set, Wanted::One) => write_value(set.strings().nth(dice.below(set.count)), out),
            (Collection::Small(zset), Kind::Zset, _) => {
                let all: Vec<Scored> = zset.unwrap_or_default().scored().collect();
                let ranks = wanted.numbers(all.len(), dice);
                wanted.begin(ranks.len(), values, out);
                ranks.into_iter().for_each(|rank| write_one(all[rank], values, out));
            }
            (Collection::Small(compact), ..) => {
                let pairs = pairs_in(kind, compact);
                let ranks = wanted.numbers(pairs.len(), dice);
                wanted.begin(ranks.len(), values, out);
                ranks.into_iter().for_each(|rank| write_pair(pairs[rank], true, values, out));
            }
        }
        Ok(())
    })
}

fn write_sample<S: Sink>(
    mut large: Large<impl Pages>,
    wanted: Wanted,
    values: bool,
    dice: &mut Dice,
    out: &mut S,
) -> Result<(), Torn> {
    let (kind, total) = (large.trees.head.kind, large.trees.count());
    let write = |element: Element, out: &mut S| match kind {
        Kind::Zset => write_one((score_of(element.value), element.name), values, out),
        _ => write_pair((element.name, element.value), true, values, out),
    };
    match wanted {
        // Donald Knuth's selection sampling takes one pass and no memory.
        Wanted::Different(count) if count > (total / 4).min(REPEATED_MAX as usize) => {
            let mut unseen = large.live_count()?;
            let mut left = count.min(unseen);
            wanted.begin(left, values, out);
            large.each_live(|element| {
                if left > 0 && dice.below(unseen) < left {
                    write(element, out);
                    left -= 1;
                }
                unseen = unseen.saturating_sub(1);
            })
        }
        _ => {
            let ranks = live_ranks(&mut large, wanted, dice)?;
            wanted.begin(ranks.len(), values, out);
            let tree = &mut large.trees.view(0);
            ranks
                .into_iter()
                .try_for_each(|rank| each(tree, rank..rank + 1, false, |element| write(element, out)))
        }
    }
}

/// The ranks of a sample of the elements that have not expired.
fn live_ranks(large: &mut Large<impl Pages>, wanted: Wanted, dice: &mut Dice) -> Result<Vec<usize>, Torn> {
    let (total, now_ms) = (large.trees.count(), large.now_ms);
    if !large.has_expired_fields() {
        return Ok(wanted.numbers(total, dice));
    }
    let tree = &mut large.trees.view(0);
    for _ in 0..EXPIRED_TRIES {
        let (ranks, mut are_live) = (wanted.numbers(total, dice), true);
        for &rank in &ranks {
            if are_live {
                each(tree, rank..rank + 1, false, |field| {
                    are_live = is_live(field.deadline, now_ms)
                })?;
            }
        }
        if are_live {
            return Ok(ranks);
        }
    }
    let (mut live, mut rank) = (Vec::new(), 0);
    each(tree, 0..total, false, |field| {
        live.extend(is_live(field.deadline, now_ms).then_some(rank));
        rank += 1;
    })?;
    Ok(wanted
        .numbers(live.len(), dice)
        .into_iter()
        .map(|number| live[number])
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_different_and_even() {
        let mut dice = Dice(5);
        let mut hits = [0; 10];
        for _ in 0..10_000 {
            let mut numbers = different(3, 10, &mut dice);
            numbers.sort_unstable();
            numbers.dedup();
            assert_eq!(numbers.len(), 3);
            numbers.into_iter().for_each(|number| hits[number] += 1);
        }
        assert!(hits.iter().all(|&count| (2_700..3_300).contains(&count)), "{hits:?}");
        assert_eq!(different(9, 4, &mut dice), [0, 1, 2, 3]);
    }
}
