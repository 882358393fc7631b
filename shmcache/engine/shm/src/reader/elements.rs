//! Copies of a tree's elements for shard streams, digests and log frames, which have no worker to fall back on.
//!
//! Every write replaces the head, so a large tree may never be read in one version. Each leaf is therefore validated and kept
//! separately, and after a conflict the walk descends again to the last key that it has kept. It meets every element whose key
//! exists throughout. A member whose score changes has a new key and may be missed, but the log has that change.

use super::lookup::Lookup;
use super::retired::each_link;
use super::trees::ValidatedPages;
use super::walk::{Visitor, LARGE_VALUE_BYTES};
use super::{Glimpse, ShardReader, Unread, SPINS, YIELDS};
use crate::layout::{header, tag_of, Offset};
use crate::log::record::{Effect, Record};
use crate::parts::{self, CollectionId, LONG_KEY_BYTES};
use crate::tree::{formats_of, head_key, tree_of, Buffers, Element, Head, Key, Leaf, Pages, Slot, Torn, Trees, View, LEVELS_MAX};
use std::ops::ControlFlow::{self, Break, Continue};

type TreeView<'a, 'b> = View<'a, ValidatedPages<'b>>;
type OwnedKey = (u64, Vec<u8>);

fn borrowed((sort, name): &OwnedKey) -> Key<'_> {
    Key { sort: *sort, name }
}

/// One version of a collection's trees.
pub(super) struct Version<'a> {
    shard: &'a ShardReader,
    collection: CollectionId,
    pages: ValidatedPages<'a>,
    head: Head,
    stamp: u64,
}

impl<'a> Version<'a> {
    fn view<'b>(&'b self, tree: usize, buffers: &'b mut Buffers) -> TreeView<'b, 'a> {
        View {
            pages: &self.pages,
            format: formats_of(self.head.kind)[tree],
            top: self.head.tops[tree],
            buffers,
        }
    }

    fn visit_packed(&self, element: Element, visitor: &mut impl Visitor) {
        let key = parts::key_of(self.collection, element.name);
        visitor.visit_packed(&Record {
            stamp: self.stamp,
            effect: Effect::Set,
            kind: element.kind_in(self.head.kind),
            deadline: element.deadline,
            value: &parts::stored_value(element.name, element.value),
            ..Record::deletion(&key)
        });
    }

    /// Visit the single leaf of this key, with a stamp of at most `stamp_max` if its node is 0. A large value takes longer to
    /// copy than a hot head lasts, so the copy also counts if a later version still links the same leaf.
    fn visit_single(&self, tree: usize, key: Key, slot: Slot, stamp_max: u64, visitor: &mut impl Visitor) -> Result<(), Torn> {
        let (lookup, offset, meta) = (self.pages.lookup, Offset(slot.at()), self.pages.open(slot.at())?);
        let (mark, stamp) = (visitor.mark(), lookup.stamp(offset));
        if !meta.is_part() || meta.key_bytes() > LONG_KEY_BYTES as u64 || self.pages.reading.confirm().is_err() {
            return Err(Torn);
        }
        let mut sight = self.shard.sight(lookup, Glimpse { offset, meta }, 0);
        if meta.node() == 0 {
            sight.stamp_max = stamp_max;
        }
        visitor.visit(&sight);
        let is_linked = |later: &Version| {
            let found = later.view(tree, &mut Buffers::default()).single_of(key)?;
            let is_same = found.is_some_and(|found| found.at() == slot.at()) && lookup.stamp(offset) == stamp;
            Ok(is_same && later.pages.open(slot.at())?.0 == meta.0)
        };
        if self.pages.reading.confirm().is_ok()
            || self.shard.with_head(lookup, self.collection, false, is_linked) == Ok(Some(true))
        {
            return Ok(());
        }
        visitor.rewind(mark);
        Err(Torn)
    }
}

/// Call `take` with each element of a packed leaf, until it breaks. An error after the first call means that the leaf is corrupt.
fn each_packed<T>(
    view: &TreeView,
    slot: Slot,
    mut take: impl FnMut(Key, Element) -> ControlFlow<T>,
) -> Result<ControlFlow<T>, Torn> {
    let (node, mut body, mut decoded, mut at) = (view.node(slot, 1)?, Vec::new(), Vec::new(), 0);
    let leaf = Leaf::of(view.format, view.pages.bytes(node.body_at(), node.body_bytes, &mut body)?)?;
    while at < leaf.items.len() {
        let element;
        (element, at) = leaf.element_at(at, &mut decoded)?;
        if let Break(result) = take(view.format.key(element.name, element.value), element) {
            return Ok(Break(result));
        }
    }
    Ok(Continue(()))
}

/// Call `take` with the leaf in which `from` belongs and all later ones, until it breaks. It must open each, to validate the path.
fn each_leaf<T>(
    view: &mut TreeView,
    (slot, above): (Slot, u8),
    mut from: Option<Key>,
    take: &mut impl FnMut(&mut TreeView, Slot) -> Result<ControlFlow<T>, Torn>,
) -> Result<ControlFlow<T>, Torn> {
    let node = (!slot.is_single() && above > 1).then(|| view.node(slot, above)).transpose()?;
    let Some(branch) = node.filter(|node| node.level > 0) else {
        return take(view, slot);
    };
    for number in from.map_or(Ok(0), |key| view.child(branch, key))?..branch.slots() {
        let child = (view.slot(branch, number), branch.level);
        if let Break(result) = each_leaf(view, child, from.take(), take)? {
            return Ok(Break(result));
        }
    }
    Ok(Continue(()))
}

fn last_key(view: &mut TreeView) -> Result<OwnedKey, Torn> {
    let (mut slot, mut above) = (view.top, LEVELS_MAX);
    while !slot.is_single() {
        let node = view.node(slot, above)?;
        if node.level == 0 {
            let mut last = OwnedKey::default();
            let keep = |key: Key, _: Element| {
                last.0 = key.sort;
                key.name.clone_into(&mut last.1);
                Continue::<()>(())
            };
            return each_packed(view, slot, keep).map(|_| last);
        }
        (slot, above) = (view.slot(node, node.slots() - 1), node.level);
    }
    Ok((slot.sort(), view.single(slot, false)?.name.to_vec()))
}

/// Why the walk of one tree has stopped.
#[derive(PartialEq)]
enum Stop {
    Paused,
    Ended,
}

/// The progress of a walk through one collection.
pub struct TreeWalk {
    collection: CollectionId,
    tree: usize,
    /// The last key that was visited in this tree.
    after: Option<OwnedKey>,
    /// The key that was last when the walk of this tree began. Later ones are in the log, and could keep the walk from ending.
    last: Option<OwnedKey>,
    /// With `Visitor::within`, the leaves that are still to be visited. A search by key would open released leaves.
    leaves: Option<Vec<Slot>>,
    has_advanced: bool,
    /// The walk pauses once before a large value, and notes its size here.
    pub next_bytes: usize,
}

impl TreeWalk {
    pub fn new(collection: CollectionId) -> TreeWalk {
        TreeWalk {
            collection,
            tree: 0,
            after: None,
            last: None,
            leaves: None,
            has_advanced: false,
            next_bytes: 0,
        }
    }

    /// Visit leaves until the visitor stops. Returns whether the walk has ended. After `Busy`, nothing has been visited.
    pub fn advance(&mut self, shard: &ShardReader, visitor: &mut impl Visitor) -> Result<bool, Unread> {
        self.has_advanced = false;
        let (lookup, may_be_retired) = (shard.enter(), visitor.within().is_some());
        match shard.with_head(&lookup, self.collection, may_be_retired, |version| {
            self.visit_trees(version, visitor)
        }) {
            Err(Unread::Busy) if self.has_advanced => Ok(false),
            stop => Ok(stop? != Some(Stop::Paused)),
        }
    }

    fn visit_trees(&mut self, version: &Version, visitor: &mut impl Visitor) -> Result<Stop, Torn> {
        let mut buffers = Buffers::default();
        while self.tree < version.head.element_trees() {
            let view = &mut version.view(self.tree, &mut buffers);
            let flow = match visitor.within() {
                _ if view.top.is_empty() => Continue(()),
                Some(within) => self.visit_within(version, view, within, visitor)?,
                None => {
                    // The receiver skips the records that are older than the first element, so `last` must be as new as that.
                    if self.after.is_none() {
                        self.last = Some(last_key(view)?);
                    }
                    let (top, from) = ((view.top, LEVELS_MAX), self.after.clone());
                    let take = &mut |view: &mut TreeView, slot| self.visit_leaf(version, view, slot, visitor);
                    each_leaf(view, top, from.as_ref().map(borrowed), take)?
                }
            };
            if flow == Break(Stop::Paused) {
                return Ok(Stop::Paused);
            }
            (self.tree, self.after, self.last, self.leaves) = (self.tree + 1, None, None, None);
        }
        Ok(Stop::Ended)
    }

    fn visit_within(
        &mut self,
        version: &Version,
        view: &mut TreeView,
        (start, end): (u64, u64),
        visitor: &mut impl Visitor,
    ) -> Result<ControlFlow<Stop>, Torn> {
        if self.leaves.is_none() {
            let mut leaves = Vec::new();
            each_link(view, |slot, node| {
                if node.is_none_or(|node| node.level == 0) && (start..end).contains(&slot.at()) {
                    leaves.push(slot);
                }
            })?;
            leaves.reverse();
            self.leaves = Some(leaves);
        }
        while let Some(&slot) = self.leaves.as_ref().and_then(|leaves| leaves.last()) {
            // After a pause this leaf comes again, and `after` hides the elements that were visited.
            if let Break(stop) = self.visit_leaf(version, view, slot, visitor)? {
                return Ok(Break(stop));
            }
            self.leaves.as_mut().and_then(Vec::pop);
        }
        Ok(Continue(()))
    }

    fn is_visited(&self, key: Key) -> bool {
        self.after.as_ref().is_some_and(|after| key <= borrowed(after))
    }

    fn is_beyond_last(&self, key: Key) -> bool {
        self.last.as_ref().is_some_and(|last| key > borrowed(last))
    }

    fn note_visited(&mut self, key: Key) {
        let after = self.after.get_or_insert_default();
        after.0 = key.sort;
        key.name.clone_into(&mut after.1);
        (self.has_advanced, self.next_bytes) = (true, 0);
    }

    fn visit_leaf(
        &mut self,
        version: &Version,
        view: &mut TreeView,
        slot: Slot,
        visitor: &mut impl Visitor,
    ) -> Result<ControlFlow<Stop>, Torn> {
        let mut has_visited = false;
        let flow = if slot.is_single() {
            let bytes = view.pages.open(slot.at())?.value_bytes();
            let (sort, name) = (slot.sort(), view.single(slot, false)?.name);
            let key = Key { sort, name };
            if self.is_beyond_last(key) {
                return Ok(Break(Stop::Ended));
            }
            if !self.is_visited(key) {
                if bytes > LARGE_VALUE_BYTES && self.next_bytes == 0 {
                    self.next_bytes = bytes as usize;
                    return Ok(Break(Stop::Paused));
                }
                // Except on a peer, no copied stamp may exceed the head's, so that the log that follows applies.
                let is_peer = version.shard.header(header::NODE) != 0;
                version.visit_single(self.tree, key, slot, if is_peer { u64::MAX } else { version.stamp }, visitor)?;
                self.note_visited(key);
                has_visited = true;
            }
            Continue(())
        } else {
            each_packed(view, slot, |key, element| {
                if self.is_beyond_last(key) {
                    return Break(Stop::Ended);
                }
                if has_visited || !self.is_visited(key) {
                    version.visit_packed(element, visitor);
                    self.note_visited(key);
                    has_visited = true;
                }
                Continue(())
            })?
        };
        Ok(if has_visited && !visitor.go_on() && flow.is_continue() {
            Break(Stop::Paused)
        } else {
            flow
        })
    }
}

impl ShardReader {
    /// Call `read` with the current version of a collection's trees, until no write interferes. None if there is no head.
    fn with_head<T>(
        &self,
        lookup: &Lookup,
        collection: CollectionId,
        may_be_retired: bool,
        mut read: impl FnMut(&Version) -> Result<T, Torn>,
    ) -> Result<Option<T>, Unread> {
        let key = head_key(collection);
        let hash = self.hash(&key);
        let is_head = |Glimpse { offset, meta }, _| {
            meta.is_head() && meta.key_bytes() == key.len() as u64 && lookup.equals(offset.at() + meta.key_at(), &key)
        };
        for attempt in 0..SPINS + YIELDS {
            if attempt > 0 {
                self.wait(attempt);
            }
            let state = self.state();
            if self.is_retired() && !may_be_retired {
                return Err(Unread::Retired);
            }
            let Some(reading) = lookup.begin_reading(state, state.bucket_of(hash)) else {
                continue;
            };
            let Ok(found) = reading.search(|word| word.is_part() && word.tag() == tag_of(hash), is_head) else {
                continue;
            };
            let found = found.map(|(glimpse, _)| (glimpse.head(lookup), lookup.stamp(glimpse.offset)));
            if reading.confirm().is_err() || self.state().bucket_of(hash) != state.bucket_of(hash) {
                continue;
            }
            let Some((head, stamp)) = found else { return Ok(None) };
            let version = head.map(|head| Version {
                shard: self,
                collection,
                pages: ValidatedPages::new(lookup, reading),
                head,
                stamp,
            });
            if let Some(Ok(result)) = version.map(|version| read(&version)) {
                return Ok(Some(result));
            }
        }
        Err(Unread::Busy)
    }

    /// Visit the entry or element that a log record's key names, if it exists. A single leaf keeps its own stamp.
    pub(crate) fn visit_logged(&self, key: &[u8], visitor: &mut impl Visitor) -> Result<(), Unread> {
        if !parts::is_part_key(key) {
            return self.visit_key(key, visitor);
        }
        let (lookup, mut buffers) = (self.enter(), Buffers::default());
        let read = |version: &Version| {
            let (pages, head, buffers) = (&version.pages, version.head, &mut buffers);
            let mut trees = Trees { pages, head, buffers };
            let name = match key.len() {
                LONG_KEY_BYTES => trees.long_name(key)?,
                _ => Some(parts::name_in(key).to_vec()),
            };
            let Some(name) = name else { return Ok(()) };
            match trees.single_of(&name)? {
                Some(slot) => {
                    let key = Key {
                        sort: slot.sort(),
                        name: &name,
                    };
                    version.visit_single(tree_of(head.kind, &name), key, slot, u64::MAX, visitor)
                }
                None => trees.get(&name, |element| version.visit_packed(element, visitor)).map(drop),
            }
        };
        self.with_head(&lookup, parts::id_in(key), false, read).map(drop)
    }
}
