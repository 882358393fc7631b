//! A collection's elements, compact or in trees, for the worker and for lock-free readers.

use crate::view::{Busy, Part, View};
use protocol::Fail;
use shm::compact::Compact;
use shm::layout::roots::{root_id, score_of};
use shm::layout::Kind;
use shm::parts::CollectionId;
use shm::slots::slot_of;
use shm::tree::{self, Element, Pages, Torn, Trees};
use std::ops::{ControlFlow, Range};

pub enum Collection<'a, 't, P> {
    /// None if the key is missing.
    Small(Option<Compact<'a>>),
    Large(Large<'a, 't, P>),
}

pub struct Large<'a, 't, P> {
    pub trees: &'a mut Trees<'t, P>,
    /// Hash fields with a deadline up to this Unix time have expired.
    pub now_ms: u64,
}

enum Root<T> {
    Answer(T),
    Large(u64),
    Missing,
}

/// During a sync, a missing key may be a large collection that has yet to arrive.
fn confirm_missing<V: View>(view: &mut V, key: &[u8]) -> Result<(), Busy> {
    let slot = slot_of(key);
    let before = view.syncs(slot);
    let is_missing = before.0 == 0 || view.look_again(key, |seen| seen.is_none())? && view.syncs(slot).is_idle_since(before);
    is_missing.then_some(()).ok_or(Busy)
}

/// Call `read` with the collection at a key. Fails with WRONGTYPE. After `ASK_OWNER`, discard what `read` has written.
#[inline]
pub fn open<V: View, T>(
    view: &mut V,
    key: &[u8],
    kind: Kind,
    read: impl FnOnce(Collection<'_, '_, V::Pages<'_>>) -> Result<T, Torn>,
) -> Result<T, Fail> {
    let mut read = Some(read);
    let mut read = || read.take().expect("a key has only one form");
    let root = view.look(key, Part::All, |seen| match seen {
        None => Ok(Root::Missing),
        Some(seen) if seen.kind_code != kind as u8 => Err(Fail::wrong_type()),
        Some(seen) => match (root_id(seen.value), Compact::parse(seen.value)) {
            (Some(id), _) => Ok(Root::Large(id)),
            // The worker may be of a later release that knows this form.
            (None, None) if V::CONCURRENT => Err(Busy.into()),
            (None, compact) => Ok(Root::Answer(read()(Collection::Small(compact)))),
        },
    })??;
    let answer = match root {
        Root::Answer(answer) => answer,
        Root::Missing => confirm_missing(view, key).map(|()| read()(Collection::Small(None)))?,
        Root::Large(id) => {
            let collection = CollectionId { slot: slot_of(key), id };
            Ok(view.trees(key, kind, collection, |trees, now_ms| {
                read()(Collection::Large(Large { trees, now_ms }))
            })?)
        }
    };
    answer.map_err(|Torn| Busy.into())
}

/// The number of elements, including expired fields that the worker has yet to remove.
pub fn length<V: View>(view: &mut V, key: &[u8], kind: Kind) -> Result<usize, Fail> {
    open(view, key, kind, |collection| Ok(collection.count()))
}

impl<P: Pages> Collection<'_, '_, P> {
    #[inline]
    pub fn count(&self) -> usize {
        match self {
            Collection::Small(compact) => compact.map_or(0, |compact| compact.count),
            Collection::Large(large) => large.trees.count(),
        }
    }

    /// Call `take` with the value of a hash's field.
    #[inline]
    pub fn field<T>(&mut self, name: &[u8], take: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, Torn> {
        match self {
            Collection::Small(hash) => Ok(hash.and_then(|hash| hash.field(name)).map(take)),
            Collection::Large(Large { trees, now_ms }) => Ok(trees
                .get(name, |field| is_live(field.deadline, *now_ms).then(|| take(field.value)))?
                .flatten()),
        }
    }

    #[inline]
    pub fn has_member(&mut self, member: &[u8]) -> Result<bool, Torn> {
        match self {
            Collection::Small(set) => Ok(set.is_some_and(|set| set.has_member(member))),
            Collection::Large(large) => Ok(large.trees.get(member, |_| ())?.is_some()),
        }
    }

    #[inline]
    pub fn score(&mut self, member: &[u8]) -> Result<Option<f64>, Torn> {
        match self {
            Collection::Small(zset) => Ok(zset.and_then(|zset| zset.score(member))),
            Collection::Large(large) => large.trees.get(member, |found| score_of(found.value)),
        }
    }
}

#[inline]
pub fn is_live(deadline: u64, now_ms: u64) -> bool {
    deadline == 0 || deadline > now_ms
}

impl<P: Pages> Large<'_, '_, P> {
    pub fn has_expired_fields(&self) -> bool {
        !is_live(self.trees.head.tops[0].expiry(), self.now_ms)
    }

    /// Visit all elements of a hash, set or sorted set that have not expired.
    #[inline]
    pub fn each_live(&mut self, mut visit: impl FnMut(Element)) -> Result<(), Torn> {
        // The top slot decides, as in `live_count`, so that both agree even if it is corrupt.
        let (count, now_ms) = (self.trees.count(), if self.has_expired_fields() { self.now_ms } else { 0 });
        each(&mut self.trees.view(0), 0..count, false, |element| {
            if is_live(element.deadline, now_ms) {
                visit(element);
            }
        })
    }

    pub fn live_count(&mut self) -> Result<usize, Torn> {
        if !self.has_expired_fields() {
            return Ok(self.trees.count());
        }
        let mut count = 0;
        self.each_live(|_| count += 1).map(|()| count)
    }
}

/// Visit exactly the elements of these ranks, or fail. It is not for lists, whose chunks take several ranks.
#[inline]
pub fn each(
    tree: &mut tree::View<impl Pages>,
    ranks: Range<usize>,
    backward: bool,
    mut visit: impl FnMut(Element),
) -> Result<(), Torn> {
    let mut left = ranks.len();
    if left > 0 {
        let after = tree.top.count().checked_sub(ranks.end as u64).ok_or(Torn)?;
        tree.visit(if backward { after } else { ranks.start as u64 }, backward, |element, _| {
            visit(element);
            left -= 1;
            proceed_if(left > 0)
        })?;
    }
    (left == 0).then_some(()).ok_or(Torn)
}

#[inline]
pub fn proceed_if(condition: bool) -> ControlFlow<()> {
    match condition {
        true => ControlFlow::Continue(()),
        false => ControlFlow::Break(()),
    }
}
