//! Keeps a pipelined read from showing an earlier state than the units before it (docs/internals/gateway.md, "Reads in a wave").
//!
//! A read must not be in flight together with an earlier unit of another shard. If shared memory can answer it, it is *deferred*:
//! the sender executes it after the wave. Later writes then overtake it, so none of them may have its key or hash tag.

use crate::plan::{Reach, FOLLOWING_MAX};
use crate::pushes::{Effect, Hashes};
use crate::results::first_argument;
use std::num::NonZeroU64;
use std::ops::Range;
use xxhash_rust::xxh3::xxh3_64;

/// How units keep their reads in order.
#[derive(Debug, PartialEq, Eq)]
pub enum ReadOrder {
    /// The units before the end of this range run in parallel. The reads within it are deferred.
    Parallel(Range<usize>),
    /// One worker should execute so many units in order, because short waves would cost a round trip each.
    Joined(usize),
}

impl ReadOrder {
    /// `body`: the packed command of a unit. It is asked only if a write follows a deferred read.
    #[inline]
    pub fn of<'a>(
        units: impl ExactSizeIterator<Item = (Reach, Effect)> + DoubleEndedIterator + Clone,
        body: impl Fn(usize) -> &'a [u8],
    ) -> ReadOrder {
        let all = units.len();
        let Some(first) = first_overtaking(units.clone()) else {
            return ReadOrder::Parallel(all..all);
        };
        let effects = units.map(|unit| unit.1);
        match first_conflict(effects.clone(), first, body) {
            None => ReadOrder::Parallel(first..all),
            Some(end) if end >= FOLLOWING_MAX => ReadOrder::Parallel(first..end),
            Some(_) => ReadOrder::Joined(first_long_run_border(effects).unwrap_or(all)),
        }
    }
}

/// The first read that could overtake an earlier unit, if all units went to their shards at once.
#[inline]
fn first_overtaking(mut units: impl Iterator<Item = (Reach, Effect)> + Clone) -> Option<usize> {
    units.clone().find(|unit| unit.1.is_read())?;
    let mut earlier = Reach::Any;
    units.position(|(reach, effect)| {
        let is_first = earlier == Reach::Any;
        earlier = earlier.and(reach);
        effect.is_read() && !is_first && matches!(earlier, Reach::Several(_))
    })
}

/// The first unit from `first` on that can neither be deferred nor overtake the deferred reads.
fn first_conflict<'a>(
    effects: impl ExactSizeIterator<Item = Effect> + DoubleEndedIterator + Clone,
    first: usize,
    body: impl Fn(usize) -> &'a [u8],
) -> Option<usize> {
    let tag = |at: usize, effect: Effect| effect.has_one_key().then(|| tag_of(body(at))).flatten();
    let end = effects.clone().rposition(|effect| !effect.is_local())? + 1;
    let (mut tags, mut has_any_key) = (Hashes::with_capacity(end), false);
    for (at, effect) in effects.enumerate().take(end).skip(first) {
        match (effect.is_local(), tag(at, effect)) {
            (true, Some(tag)) => tags.insert(tag),
            (true, None) => has_any_key = true,
            (false, tag) if has_any_key || tag.is_none_or(|tag| tags.contains(tag)) => return Some(at),
            (false, _) => {}
        }
    }
    None
}

/// The hash of a packed command's hash tag, or else of its key. Slots would collide too often.
#[inline]
fn tag_of(body: &[u8]) -> Option<NonZeroU64> {
    NonZeroU64::new(xxh3_64(shm::slots::hash_tag(shm::databases::bare(first_argument(body)?))))
}

/// Where a long run of reads, or of other units, first borders on the other kind. Such a run is worth a wave of its own.
fn first_long_run_border(effects: impl Iterator<Item = Effect>) -> Option<usize> {
    let (mut start, mut reads) = (0, false);
    effects.enumerate().find_map(|(at, effect)| {
        if std::mem::replace(&mut reads, effect.is_read()) != reads {
            return (at - std::mem::replace(&mut start, at) >= FOLLOWING_MAX).then_some(at);
        }
        (start > 0 && at + 1 - start == FOLLOWING_MAX).then_some(start)
    })
}
