//! Union, intersection and difference over `Sources`, which may be in any shard. A member of a plain set has the score 1.
//!
//! An intersection reads its smallest source in pages, a difference its first, and both look these members up in the others.

use super::request::{finite_or_zero, Operation, Options, Request};
use crate::commands::zsets::changes::sort;
use protocol::reply::{ReplyRoom, Sink};
use protocol::Fail;
use reads::zset_view::write_one;
use shm::compact::same;
use shm::layout::Kind;
use shm::name_sets::{NameHashes, NameMap, SEARCHES_MAX};
use std::borrow::Borrow;
use std::collections::hash_map::{Entry, HashMap};
use std::collections::HashSet;
use std::hash::Hash;

pub const PAGE_MEMBERS_MAX: usize = 4_000;
/// A source is searched, to save memory, if that takes at most so many lookups for each of its members.
const SEARCH_FACTOR_MAX: usize = 16;
/// Redis returns up to this many integers in ascending order.
const INTSET_MAX: usize = 512;

pub type Members<Name> = Vec<(f64, Name)>;

/// The keys of a command, by their position. They do not change while it runs.
pub trait Sources {
    type Name: Borrow<[u8]> + Clone + Ord + Hash;
    type Cursor;

    fn size(&self, at: usize) -> usize;

    fn begin(&self, at: usize) -> Self::Cursor;

    /// The next members, about `count` of them at most. Only the page after the last member is empty.
    fn page(&mut self, at: usize, cursor: &mut Self::Cursor, count: usize) -> Result<Members<Self::Name>, Fail>;

    /// The score that a source has for each of `members`.
    fn scores(&mut self, at: usize, members: &[(f64, Self::Name)]) -> Result<Vec<Option<f64>>, Fail>;

    /// Reserve memory for all names of a source. False if there is not enough.
    fn reserve(&mut self, at: usize) -> bool;
}

/// `Sources::scores` for a small source whose members are all at hand.
pub fn scores_among<'a, Name: Borrow<[u8]>>(
    all: impl Iterator<Item = (f64, &'a [u8])> + Clone,
    members: &[(f64, Name)],
) -> Vec<Option<f64>> {
    let names = members.iter().map(|(_, name)| name.borrow());
    if members.len() <= SEARCHES_MAX {
        return names
            .map(|name| Some(all.clone().find(|other| same(other.1, name))?.0))
            .collect();
    }
    let mut table = NameMap::with_capacity_and_hasher(all.clone().count(), Default::default());
    table.extend(all.map(|(score, name)| (name, score)));
    names.map(|name| table.get(name).copied()).collect()
}

/// Write the reply, or return the members to store. Fails as soon as the names of the result exceed `room`.
pub fn combine<S: Sources>(
    request: &Request,
    options: &Options,
    sources: &mut S,
    room: ReplyRoom,
    out: &mut impl Sink,
) -> Result<Option<Members<S::Name>>, Fail> {
    let mut order: Vec<usize> = (0..request.keys.len()).collect();
    if request.operation == Operation::Intersection || request.operation == Operation::Union && request.kind == Kind::Zset {
        // Redis adds the scores in this order, which affects the rounding.
        order.sort_by_key(|&at| sources.size(at));
    }
    let mut all = match request.operation {
        Operation::Union => union(sources, &order, options, room)?,
        Operation::Intersection => intersection(sources, &order, options, room)?,
        Operation::Difference => difference(sources, &order, room)?,
    };
    if request.counts {
        out.int(all.len().min(options.limit) as i64);
        return Ok(None);
    }
    if request.kind == Kind::Zset {
        sort(&mut all);
    }
    if request.stores {
        return Ok(Some(all));
    }
    out.array(all.len() * (1 + usize::from(options.with_scores)));
    let names = all.iter().map(|(_, name)| name.borrow());
    let may_be_intset = request.kind == Kind::Set && all.len() <= INTSET_MAX;
    match may_be_intset.then(|| reads::sets::ascending(names)).flatten() {
        Some(integers) => integers.into_iter().for_each(|name| out.bytes(name)),
        None => (all.iter()).for_each(|(score, name)| write_one((*score, name.borrow()), options.with_scores, out)),
    }
    Ok(None)
}

fn each_page<S: Sources>(
    sources: &mut S,
    at: usize,
    mut visit: impl FnMut(&mut S, Members<S::Name>) -> Result<(), Fail>,
) -> Result<(), Fail> {
    let mut cursor = sources.begin(at);
    loop {
        let page = sources.page(at, &mut cursor, PAGE_MEMBERS_MAX)?;
        if page.is_empty() {
            return Ok(());
        }
        visit(sources, page)?;
    }
}

fn union<S: Sources>(sources: &mut S, order: &[usize], options: &Options, mut room: ReplyRoom) -> Result<Members<S::Name>, Fail> {
    let largest = order.iter().map(|&at| sources.size(at)).max().unwrap_or(0);
    let mut all: Members<S::Name> = Vec::with_capacity(largest);
    let mut places = HashMap::with_capacity_and_hasher(largest, NameHashes::default());
    for &at in order {
        each_page(sources, at, |_, page| {
            for (score, name) in page {
                let score = finite_or_zero(score * options.weights[at]);
                match places.entry(name) {
                    Entry::Occupied(place) => {
                        let (sum, _): &mut (f64, _) = &mut all[*place.get()];
                        *sum = options.aggregate.of(*sum, score);
                    }
                    Entry::Vacant(place) => {
                        room.take(place.key().borrow().len())?;
                        all.push((score, place.key().clone()));
                        place.insert(all.len() - 1);
                    }
                }
            }
            Ok(())
        })?;
    }
    Ok(all)
}

fn intersection<S: Sources>(
    sources: &mut S,
    order: &[usize],
    options: &Options,
    room: ReplyRoom,
) -> Result<Members<S::Name>, Fail> {
    filter(sources, order[0], options.limit, room, |sources, page| {
        (page.iter_mut()).for_each(|(score, _)| *score = finite_or_zero(*score * options.weights[order[0]]));
        order[1..].iter().try_for_each(|&at| {
            // As in Redis, a product that is not a number counts as zero only for the first source. Later, it makes the sum zero.
            retain(sources, at, page, |sum, score| {
                score
                    .inspect(|score| *sum = options.aggregate.of(*sum, score * options.weights[at]))
                    .is_some()
            })
        })
    })
}

/// Smaller sources are read and larger ones searched, so the cost of each follows its own size.
/// Of a small source that does not fit in memory, only the members that the first has are kept.
fn difference<S: Sources>(sources: &mut S, order: &[usize], room: ReplyRoom) -> Result<Members<S::Name>, Fail> {
    let (mut gone, mut searched) = (HashSet::<S::Name, NameHashes>::default(), Vec::new());
    let base = sources.size(order[0]);
    for &at in &order[1..] {
        let fits = sources.size(at) < base && sources.reserve(at);
        if fits || sources.size(at) * SEARCH_FACTOR_MAX < base {
            each_page(sources, at, |sources, mut page| {
                if !fits {
                    retain(sources, order[0], &mut page, |_, score| score.is_some())?;
                }
                gone.extend(page.into_iter().map(|(_, name)| name));
                Ok(())
            })?;
        } else {
            searched.push(at);
        }
    }
    filter(sources, order[0], usize::MAX, room, |sources, page| {
        page.retain(|(_, name)| !gone.contains::<S::Name>(name));
        (searched.iter()).try_for_each(|&at| retain(sources, at, page, |_, score| score.is_none()))
    })
}

/// The members of `base` that `narrow` leaves in its pages, until there are `limit`. The first page has at most so many, and the next ones double.
fn filter<S: Sources>(
    sources: &mut S,
    base: usize,
    limit: usize,
    mut room: ReplyRoom,
    mut narrow: impl FnMut(&mut S, &mut Members<S::Name>) -> Result<(), Fail>,
) -> Result<Members<S::Name>, Fail> {
    let (mut all, mut cursor, mut count) = (Vec::new(), sources.begin(base), limit.min(PAGE_MEMBERS_MAX));
    while all.len() < limit {
        let mut page = sources.page(base, &mut cursor, count)?;
        if page.is_empty() {
            break;
        }
        narrow(sources, &mut page)?;
        page.iter().try_for_each(|(_, name)| room.take(name.borrow().len()))?;
        all.append(&mut page);
        count = (2 * count).min(PAGE_MEMBERS_MAX);
    }
    Ok(all)
}

/// Keep the members that `keep` accepts, given their score in the source `at`.
fn retain<S: Sources>(
    sources: &mut S,
    at: usize,
    page: &mut Members<S::Name>,
    mut keep: impl FnMut(&mut f64, Option<f64>) -> bool,
) -> Result<(), Fail> {
    if !page.is_empty() {
        let mut scores = sources.scores(at, page)?.into_iter();
        page.retain_mut(|(sum, _)| keep(sum, scores.next().flatten()));
    }
    Ok(())
}
