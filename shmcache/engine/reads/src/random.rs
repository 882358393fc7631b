//! Random elements: HRANDFIELD, SRANDMEMBER and ZRANDMEMBER.

use crate::collections::if_small;
use crate::hashes::{write_pair, write_value, Pair};
use crate::view::{Elements, View};
use crate::zset_view::{look, write_one, Ranked, Scored};
use protocol::number::range_arg;
use protocol::reply::Sink;
use protocol::{Args, Fail};
use shm::compact::Compact;
use shm::layout::roots::score_of;
use shm::layout::Kind;
use std::collections::HashSet;

/// Elements that a negative count may ask for: they are more than there are, so nothing else bounds the answer.
const REPEATED_MAX: i64 = 1 << 20;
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

    /// Places in a compact collection of `total` elements.
    fn numbers(self, total: usize, dice: &mut Dice) -> Vec<usize> {
        match self {
            _ if total == 0 => Vec::new(),
            Wanted::One => vec![dice.below(total)],
            Wanted::Different(count) => different(count, total, dice),
            Wanted::Any(count) => (0..count).map(|_| dice.below(total)).collect(),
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

fn random<V: View, S: Sink>(view: &mut V, kind: Kind, key: &[u8], wanted: Wanted, values: bool, out: &mut S) -> Result<(), Fail> {
    let mut dice = Dice(view.draw());
    let small = if_small(view, key, kind, |compact| {
        if let (Wanted::One, Kind::Set, Some(set)) = (wanted, kind, compact) {
            return write_value(set.strings().nth(dice.below(set.count)), out);
        }
        let pairs = pairs_in(kind, compact);
        let numbers = wanted.numbers(pairs.len(), &mut dice);
        write_chosen(numbers.into_iter().map(|number| pairs[number]), wanted, values, out);
    })?;
    if small.is_none() {
        write_chosen(view.large(key, kind)?.random(wanted, &mut dice), wanted, values, out);
    }
    Ok(())
}

fn write_chosen<'a>(mut chosen: impl ExactSizeIterator<Item = Pair<'a>>, wanted: Wanted, values: bool, out: &mut impl Sink) {
    if let Wanted::One = wanted {
        return write_value(chosen.next().map(|(name, _)| name), out);
    }
    out.array(chosen.len() * (1 + values as usize));
    chosen.for_each(|pair| write_pair(pair, true, values, out));
}

/// ZRANDMEMBER key [count [WITHSCORES]].
pub fn random_scored<V: View, S: Sink>(view: &mut V, args: &Args, out: &mut S) -> Result<(), Fail> {
    let (wanted, scores) = Wanted::with_option(args, b"withscores")?;
    let mut dice = Dice(view.draw());
    look(view, args[1], |ranked| {
        let chosen: Vec<Scored> = match (wanted, ranked) {
            (Wanted::One, _) => {
                return match ranked.at(dice.below(ranked.count().max(1))) {
                    Some((_, member)) => out.bytes(member),
                    None => out.nil(),
                }
            }
            (_, Ranked::Small(all)) => wanted
                .numbers(all.len(), &mut dice)
                .into_iter()
                .map(|number| all[number])
                .collect(),
            (_, Ranked::Large(large)) => large
                .random(wanted, &mut dice)
                .map(|(member, value)| (score_of(value), member))
                .collect(),
        };
        out.array(chosen.len() * (1 + scores as usize));
        chosen.into_iter().for_each(|one| write_one(one, scores, out));
    })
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
