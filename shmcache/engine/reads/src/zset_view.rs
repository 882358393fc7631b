//! A sorted set in its order, compact or large, as the commands that read it see it.

use crate::collections::if_small;
use crate::view::{Elements, View};
use protocol::reply::Sink;
use protocol::scores::{with_score_text, LexBound, ScoreBound};
use protocol::Fail;
use shm::layout::Kind;
use std::ops::Range;

pub type Scored<'a> = (f64, &'a [u8]);

pub enum Ranked<'a, L> {
    Small(Vec<Scored<'a>>),
    Large(&'a L),
}

/// Look at a sorted set; a missing one is empty. A reader of a large one is told to ask the owner. Fails with WRONGTYPE.
pub fn look<V: View, T>(view: &mut V, key: &[u8], visit: impl for<'a, 'v> FnOnce(&Ranked<'a, V::Large<'v>>) -> T) -> Result<T, Fail> {
    let mut visit = Some(visit);
    let mut visit = || visit.take().expect("one of two ways is gone");
    let small = if_small(view, key, Kind::Zset, |compact| {
        let zset = compact.unwrap_or_default();
        let mut all = Vec::with_capacity(zset.count.min(zset.bytes()));
        all.extend(zset.scored());
        visit()(&Ranked::Small(all))
    })?;
    match small {
        Some(answer) => Ok(answer),
        None => Ok(visit()(&Ranked::Large(&view.large(key, Kind::Zset)?))),
    }
}

impl<'a, L: Elements> Ranked<'a, L> {
    pub fn count(&self) -> usize {
        match self {
            Ranked::Small(all) => all.len(),
            Ranked::Large(large) => large.count(),
        }
    }

    /// How many stand before the first whose score is not `before`.
    fn scores_before(&self, before: impl Fn(f64) -> bool) -> usize {
        match self {
            Ranked::Small(all) => all.partition_point(|&(score, _)| before(score)),
            Ranked::Large(large) => large.scores_before(before),
        }
    }

    fn members_before(&self, before: impl Fn(&[u8]) -> bool) -> usize {
        match self {
            Ranked::Small(all) => all.partition_point(|&(_, member)| before(member)),
            Ranked::Large(large) => large.members_before(before),
        }
    }

    /// Ranks of a range of scores.
    pub fn by_score(&self, min: ScoreBound, max: ScoreBound) -> Range<usize> {
        let start = self.scores_before(|score| min.is_above(score));
        start..self.scores_before(|score| max.reaches(score)).max(start)
    }

    /// Ranks of a range of members; it means something where all scores are equal.
    pub fn by_member(&self, min: LexBound, max: LexBound) -> Range<usize> {
        let start = self.members_before(|member| min.is_above(member));
        start..self.members_before(|member| max.reaches(member)).max(start)
    }

    /// Those of these ranks, which must exist, one after the other.
    pub fn each(&self, ranks: Range<usize>, backward: bool, mut visit: impl FnMut(Scored<'a>)) {
        match (self, backward) {
            (Ranked::Small(all), false) => all[ranks].iter().for_each(|&one| visit(one)),
            (Ranked::Small(all), true) => all[ranks].iter().rev().for_each(|&one| visit(one)),
            (Ranked::Large(large), _) => large.scored(ranks, backward, visit),
        }
    }

    pub fn at(&self, rank: usize) -> Option<Scored<'a>> {
        let mut found = None;
        if rank < self.count() {
            self.each(rank..rank + 1, false, |one| found = Some(one));
        }
        found
    }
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
