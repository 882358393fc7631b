//! A sorted set in its order, compact or large, as the commands that read it see it.

use crate::collections::{each, open, proceed_if, Collection};
use crate::view::View;
use protocol::reply::Sink;
use protocol::scores::{with_score_text, LexBound, ScoreBound};
use protocol::Fail;
use shm::layout::roots::score_of;
use shm::layout::Kind;
use shm::tree::{self, score_sort, Key, Pages, Slot, Torn, LEVELS_MAX};
use std::cell::RefCell;
use std::ops::Range;

pub type Scored<'a> = (f64, &'a [u8]);

pub enum Ranked<'a, P> {
    Small(Vec<Scored<'a>>),
    /// The size, and the tree of scores. That becomes None when a read fails, and `look` then discards the result.
    Large(usize, RefCell<Option<tree::View<'a, P>>>),
}

/// Look at a sorted set; a missing one is empty. Fails with WRONGTYPE.
pub fn look<V: View, T>(view: &mut V, key: &[u8], visit: impl FnOnce(&Ranked<'_, V::Pages<'_>>) -> T) -> Result<T, Fail> {
    open(view, key, Kind::Zset, |zset| {
        let ranked = match zset {
            Collection::Small(compact) => {
                let zset = compact.unwrap_or_default();
                let mut all = Vec::with_capacity(zset.count.min(zset.bytes()));
                all.extend(zset.scored());
                Ranked::Small(all)
            }
            Collection::Large(large) => Ranked::Large(large.trees.count(), RefCell::new(Some(large.trees.view(0)))),
        };
        let answer = visit(&ranked);
        let is_torn = matches!(&ranked, Ranked::Large(_, tree) if tree.borrow().is_none());
        (!is_torn).then_some(answer).ok_or(Torn)
    })
}

/// Read a tree unless an earlier read has failed.
#[inline]
fn attempt<V, T: Default>(tree: &RefCell<Option<V>>, read: impl FnOnce(&mut V) -> Result<T, Torn>) -> T {
    let mut tree = tree.borrow_mut();
    tree.as_mut().ok_or(Torn).and_then(read).unwrap_or_else(|Torn| {
        *tree = None;
        T::default()
    })
}

impl<P: Pages> Ranked<'_, P> {
    pub fn count(&self) -> usize {
        match self {
            Ranked::Small(all) => all.len(),
            Ranked::Large(count, _) => *count,
        }
    }

    /// How many members have a lower score, or with `or_equal` no higher one.
    fn scores_below(&self, bound: f64, or_equal: bool) -> usize {
        match self {
            Ranked::Small(all) => all.partition_point(|&(score, _)| score < bound || or_equal && score == bound),
            Ranked::Large(count, tree) => {
                let sort = score_sort(bound).saturating_add(or_equal.into());
                attempt(tree, |tree| sorts_below(tree, sort)).min(*count)
            }
        }
    }

    fn members_before(&self, before: impl Fn(&[u8]) -> bool) -> usize {
        match self {
            Ranked::Small(all) => all.partition_point(|&(_, member)| before(member)),
            Ranked::Large(count, tree) => attempt(tree, |tree| names_before(tree, before)).min(*count),
        }
    }

    /// Ranks of a range of scores.
    pub fn by_score(&self, min: ScoreBound, max: ScoreBound) -> Range<usize> {
        let start = self.scores_below(min.score, min.excluded);
        start..self.scores_below(max.score, !max.excluded).max(start)
    }

    /// Ranks of a range of members; it means something where all scores are equal.
    pub fn by_member(&self, min: LexBound, max: LexBound) -> Range<usize> {
        let start = self.members_before(|member| min.is_above(member));
        start..self.members_before(|member| max.reaches(member)).max(start)
    }

    /// Visit the members of these ranks, which must exist. `visit` must not use this set.
    pub fn each(&self, ranks: Range<usize>, backward: bool, mut visit: impl FnMut(Scored)) {
        match (self, backward) {
            (Ranked::Small(all), false) => all[ranks].iter().for_each(|&one| visit(one)),
            (Ranked::Small(all), true) => all[ranks].iter().rev().for_each(|&one| visit(one)),
            (Ranked::Large(_, tree), _) => attempt(tree, |tree| {
                each(tree, ranks, backward, |member| visit((score_of(member.value), member.name)))
            }),
        }
    }

    pub fn at(&self, rank: usize) -> Option<(f64, Vec<u8>)> {
        let mut found = None;
        if rank < self.count() {
            self.each(rank..rank + 1, false, |(score, member)| {
                found = Some((score, member.to_vec()))
            });
        }
        found
    }
}

/// How many elements have a lower sort word.
pub(crate) fn sorts_below(tree: &mut tree::View<impl Pages>, sort: u64) -> Result<usize, Torn> {
    // This spares the descent for a range that is open at its start.
    if sort <= tree.top.sort() {
        return Ok(0);
    }
    Ok(tree.rank(Key { sort, name: &[] })?.0 as usize)
}

/// The rank of the first element whose name is not `before`, by a binary search on each level.
fn names_before<P: Pages>(tree: &mut tree::View<P>, before: impl Fn(&[u8]) -> bool) -> Result<usize, Torn> {
    // It counts the first elements below a slot that are `before`, up to `most`.
    let leading = |tree: &mut tree::View<P>, top: Slot, most: usize| {
        let (pages, format, buffers, mut count) = (tree.pages, tree.format, &mut *tree.buffers, 0);
        tree::View {
            pages,
            format,
            top,
            buffers,
        }
        .visit(0, false, |element, _| {
            let is_before = before(element.name);
            count += usize::from(is_before);
            proceed_if(is_before && count < most)
        })?;
        Ok(count)
    };
    let (mut slot, mut above, mut rank) = (tree.top, LEVELS_MAX, 0);
    while !slot.is_empty() && !slot.is_single() {
        let node = tree.node(slot, above)?;
        if node.level == 0 {
            break;
        }
        let (mut low, mut high) = (1, node.slots());
        while low < high {
            let middle = (low + high) / 2;
            match leading(tree, tree.slot(node, middle), 1)? {
                0 => high = middle,
                _ => low = middle + 1,
            }
        }
        rank += (0..low - 1)
            .map(|number| tree.slot(node, number).count() as usize)
            .sum::<usize>();
        (slot, above) = (tree.slot(node, low - 1), node.level);
        // This validates the slot, which could be taken for an empty tree otherwise.
        tree.pages.open(node.at)?;
    }
    Ok(rank + leading(tree, slot, slot.count() as usize)?)
}

pub fn write_score(score: f64, out: &mut impl Sink) {
    with_score_text(score, |text| out.bytes(text));
}

pub fn write_one((score, member): Scored, scores: bool, out: &mut impl Sink) {
    out.bytes(member);
    if scores {
        write_score(score, out);
    }
}
