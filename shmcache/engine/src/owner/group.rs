//! Groups: several writes that take effect together, also through a kill.
//!
//! While a group is open its writes go to an overlay that only the owner's own lookups see: entries are written in the heap
//! but no index word points at them. Commit publishes all records in one store and then links; a kill before that leaves nothing, a kill
//! after it is redone from the log.

use super::admission::GroupAdmission;
use super::{Owner, Refused};
use crate::failpoint::{pass, FailPoint};
use crate::index::EXPECTED;
use crate::layout::*;
use crate::log::mark::{self, Mark};
use crate::log::record::{record_bytes, FLAG_CREATED, FLAG_MORE};
use crate::log::{Effect, Record};
use crate::parts::is_part_key;
use smallvec::SmallVec;
use std::collections::{HashMap, HashSet};

/// Writes of one command above this are not made one group.
pub(super) const MANY: usize = 1000;

/// A write that waits for its group's commit.
#[derive(Clone, Copy)]
pub struct Pending {
    /// None: the key is deleted.
    pub offset: Option<Offset>,
    pub origin: Origin,
    /// What the log will call it.
    pub effect: Effect,
    event: u8,
}

/// A key and what is done to it.
pub type Write = (Vec<u8>, Pending);

#[derive(Default)]
pub struct Group {
    pending: HashMap<Vec<u8>, Pending>,
    /// How many keys there will be more, or fewer, by the group.
    more: i64,
    /// While a command of several writes runs inside the group: what each of its writes replaced, so that all can be taken back.
    undo: Option<Vec<(Vec<u8>, Option<Pending>)>>,
    /// If it is a part of a transaction over several shards.
    pub(super) mark: Option<Mark>,
    pub(super) admission: GroupAdmission,
}

impl Group {
    /// What the open group did to the key: None nothing, Some(None) deleted it.
    pub fn get(&self, key: &[u8]) -> Option<Option<Offset>> {
        self.pending.get(key).map(|pending| pending.offset)
    }

    pub fn pending(&self, key: &[u8]) -> Option<Pending> {
        self.pending.get(key).copied()
    }

    /// The entry that a key has by this group was changed where it lies. False, and it must not be: what it was may be wanted back.
    pub fn renew(&mut self, key: &[u8], origin: Origin, event: u8) -> bool {
        let pending = self.pending.get_mut(key).filter(|_| self.undo.is_none());
        if let Some(pending) = pending {
            (pending.origin, pending.event) = (origin, event);
            return true;
        }
        false
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.pending.contains_key(key)
    }
}

impl Owner {
    pub fn in_group(&self) -> bool {
        self.group.is_some()
    }

    /// Whether the open group has done anything.
    pub fn has_writes(&self) -> bool {
        self.group.as_ref().is_some_and(|group| !group.pending.is_empty())
    }

    pub fn open_group(&mut self) {
        debug_assert!(self.group.is_none());
        self.group = Some(Group::default());
    }

    /// Run `writes` as one group (or as part of the one that is open). If it fails nothing of it is done.
    pub fn grouped<T, E: From<Refused>>(&mut self, writes: impl FnOnce(&mut Owner) -> Result<T, E>) -> Result<T, E> {
        if self.in_group() {
            return self.nested(writes);
        }
        self.open_group();
        match writes(self) {
            Ok(value) => {
                self.commit_group()?;
                Ok(value)
            }
            Err(error) => {
                self.abandon_group();
                Err(error)
            }
        }
    }

    /// `count` writes to one collection, as one group if the log has room for it (else a kill may leave some of them). `writes` may be run twice.
    pub fn several<T, E: From<Refused>>(
        &mut self,
        count: usize,
        mut writes: impl FnMut(&mut Owner) -> Result<T, E>,
    ) -> Result<T, E> {
        if self.in_group() {
            return self.nested(writes);
        }
        if count > MANY {
            self.must_complete();
        }
        if count <= 1 || count > MANY {
            return writes(self);
        }
        self.open_group();
        match writes(self) {
            Err(error) => {
                self.abandon_group();
                Err(error)
            }
            Ok(value) => match self.commit_group() {
                Ok(()) => Ok(value),
                Err(Refused::GroupTooLarge) => writes(self),
                Err(refused) => Err(refused.into()),
            },
        }
    }

    /// `writes` that are no group by themselves: in an open group all of them are done or none.
    pub fn within<T, E>(&mut self, writes: impl FnOnce(&mut Owner) -> Result<T, E>) -> Result<T, E> {
        if self.in_group() {
            self.nested(writes)
        } else {
            writes(self)
        }
    }

    /// `writes` inside the open group: if they fail the group is as it was before them. Inside others of this kind they are part of those, which
    /// must fail with them.
    fn nested<T, E>(&mut self, writes: impl FnOnce(&mut Owner) -> Result<T, E>) -> Result<T, E> {
        let group = self.group.as_mut().expect("a group is open");
        if group.undo.is_some() {
            return writes(self);
        }
        group.undo = Some(Vec::new());
        let result = writes(self);
        let undo = self.group.as_mut().and_then(|group| group.undo.take()).unwrap_or_default();
        for (key, before) in undo.into_iter().rev() {
            if result.is_err() {
                self.reorder_back(&key, before);
                let more = self.counted(&key, before) - self.counted(&key, self.done_to(&key));
                self.group.iter_mut().for_each(|group| group.more += more);
            }
            let superfluous = match (&result, before, &mut self.group) {
                (Err(_), Some(before), Some(group)) => group.pending.insert(key, before),
                (Err(_), None, Some(group)) => group.pending.remove(&key),
                (_, before, _) => before,
            };
            self.free_pending(superfluous);
        }
        result
    }

    /// Give each key its string, all or none. Nothing is looked up in between, so an open group's overlay is needed only inside one.
    pub fn put_strings<'a>(&mut self, mut pairs: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Result<(), Refused> {
        if self.in_group() {
            return self.nested(|owner| pairs.try_for_each(|(key, value)| owner.put(key, Kind::String, value, 0).map(drop)));
        }
        let pairs: SmallVec<[(&[u8], &[u8]); EXPECTED]> = pairs.collect();
        if self.overwrite_all(&pairs) {
            return Ok(());
        }
        pairs.iter().for_each(|(key, _)| self.expire_if_due(key));
        self.expect_room(pairs.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum())?;
        let mut entries: Vec<(&[u8], Offset)> = Vec::with_capacity(pairs.len());
        let written = pairs.iter().try_for_each(|(key, value)| {
            entries.push((key, self.new_entry(key, Kind::String, value, 0, self.node, None)?));
            Ok(())
        });
        let bytes = |owner: &Owner| {
            let bytes = |(key, offset): &(&[u8], Offset)| record_bytes(key.len(), owner.logged_bytes(*offset));
            entries.iter().map(bytes).sum()
        };
        if let Err(refused) = written.and_then(|()| self.reserve(entries.len(), bytes)) {
            entries.iter().for_each(|(_, offset)| self.free_entry(*offset));
            return Err(refused);
        }
        // Their stamps are larger than those of what was evicted for them.
        let writes: Vec<(&[u8], Pending)> = entries
            .into_iter()
            .map(|(key, offset)| {
                let origin = self.next_origin();
                self.map.store(offset.0, origin.stamp);
                let event = self.event;
                let pending = Pending {
                    offset: Some(offset),
                    origin,
                    effect: Effect::Set,
                    event,
                };
                (key, pending)
            })
            .collect();
        self.commit_writes(&writes);
        Ok(())
    }

    /// Delete keys, as one group if the log has room for it; how many there were.
    pub fn remove_all(&mut self, keys: &[&[u8]]) -> usize {
        let bytes: u64 = keys.iter().map(|key| record_bytes(key.len(), 0)).sum();
        if keys.len() == 1 || self.in_group() || self.buries() || bytes > self.log.max_group_bytes() {
            return self.together(keys.iter().copied(), |owner| {
                keys.iter().filter(|key| owner.remove(key)).count()
            });
        }
        let mut named = HashSet::with_capacity(keys.len());
        let mut writes: Vec<(&[u8], Pending)> = Vec::with_capacity(keys.len());
        for &key in keys {
            self.tell_leases(key, Effect::Delete);
            if self.lookup(key).is_some() && named.insert(key) {
                let pending = Pending {
                    offset: None,
                    origin: self.next_origin(),
                    effect: Effect::Delete,
                    event: self.event,
                };
                writes.push((key, pending));
            }
        }
        if !writes.is_empty() {
            self.commit_writes(&writes);
        }
        writes.len()
    }

    fn free_pending(&mut self, pending: Option<Pending>) {
        if let Some(Pending {
            offset: Some(offset), ..
        }) = pending
        {
            self.free_entry(offset);
        }
    }

    pub(super) fn pend(&mut self, key: &[u8], offset: Option<Offset>, origin: Origin, effect: Effect) {
        if is_part_key(key) {
            // A walk that is still under way would find again what the group deletes.
            let _ = self.find_parts();
            let seen = self.visible(key);
            self.collections
                .reorder(&self.map, seen.map(|at| at.0), offset.map(|at| at.0), self.now_ms);
        }
        let was = self.counted(key, self.done_to(key));
        let group = self.group.as_mut().expect("a group is open");
        group.more += (offset.is_some() && !is_part_key(key)) as i64 - was;
        let before = group.pending.insert(
            key.to_vec(),
            Pending {
                offset,
                origin,
                effect,
                event: self.event,
            },
        );
        match &mut group.undo {
            Some(undo) => undo.push((key.to_vec(), before)),
            None => self.free_pending(before),
        }
    }

    /// The entry of a key as the group sees it.
    pub(super) fn visible(&self, key: &[u8]) -> Option<Offset> {
        match self.group.as_ref().and_then(|group| group.get(key)) {
            Some(offset) => offset,
            None => self.linked(key),
        }
    }

    /// Whether the open group has done something to the key.
    #[inline]
    pub fn is_waiting(&self, key: &[u8]) -> bool {
        self.group.as_ref().is_some_and(|group| group.contains(key))
    }

    /// Keys that the open group has written, with their kinds.
    pub fn waiting_keys(&self) -> Vec<(Vec<u8>, u8)> {
        let Some(group) = &self.group else { return Vec::new() };
        let live = group.pending.iter().filter_map(|(key, pending)| {
            let offset = pending.offset?;
            let meta = Meta(self.map.load(offset.0 + WORD));
            let deadline = self.deadline_at(offset, meta);
            (!meta.is_part() && (deadline == 0 || deadline > self.now_ms)).then(|| (key.clone(), meta.kind_code()))
        });
        live.collect()
    }

    /// How many keys there are, as the open group sees it.
    pub fn visible_keys(&self) -> u64 {
        let more = self.group.as_ref().map_or(0, |group| group.more);
        self.keys().saturating_add_signed(more)
    }

    fn done_to(&self, key: &[u8]) -> Option<Pending> {
        self.group.as_ref().and_then(|group| group.pending(key))
    }

    /// 1 if a key lives after what a group has done to it, 0 if not, or if it is a part.
    fn counted(&self, key: &[u8], done: Option<Pending>) -> i64 {
        if is_part_key(key) {
            return 0;
        }
        if let Some(pending) = done {
            return pending.offset.is_some() as i64;
        }
        let found = self.index.find(&self.map, self.index.hash(key), key);
        found.is_some_and(|found| !(found.meta.has_deadline() && found.meta.is_tombstone())) as i64
    }

    fn linked(&self, key: &[u8]) -> Option<Offset> {
        self.index
            .find(&self.map, self.index.hash(key), key)
            .map(|found| found.offset)
    }

    /// What the group did to a part is taken back to what it was before.
    fn reorder_back(&mut self, key: &[u8], before: Option<Pending>) {
        if is_part_key(key) {
            let to = before.map_or_else(|| self.linked(key), |pending| pending.offset);
            let from = self.visible(key);
            self.collections
                .reorder(&self.map, from.map(|at| at.0), to.map(|at| at.0), self.now_ms);
        }
    }

    pub fn abandon_group(&mut self) {
        self.drop_others();
        let keys: Vec<Vec<u8>> = match &self.group {
            Some(group) => group.pending.keys().filter(|key| is_part_key(key)).cloned().collect(),
            None => return,
        };
        for key in keys {
            self.reorder_back(&key, None);
        }
        if let Some(group) = self.group.take() {
            for pending in group.pending.into_values() {
                self.free_pending(Some(pending));
            }
        }
    }

    /// Make the open group's writes real, all or none.
    pub fn commit_group(&mut self) -> Result<(), Refused> {
        self.check_admitted()?;
        if self.holds_others() {
            return self.commit_with_others();
        }
        self.check_group()?;
        let Some(group) = self.group.take() else { return Ok(()) };
        let writes = self.in_order(group.pending.into_iter());
        self.stage_mark(group.mark.as_ref(), !writes.is_empty());
        if !writes.is_empty() || group.mark.is_some() {
            self.commit_writes(&writes);
        }
        Ok(())
    }

    fn commit_writes<K: AsRef<[u8]>>(&mut self, writes: &[(K, Pending)]) {
        self.stage_writes(writes);
        self.log.commit();
        pass(FailPoint::GroupLogged);
        self.link_writes(writes);
    }

    /// See that nothing can refuse the open group's commit any more; else it is abandoned.
    pub(super) fn check_group(&mut self) -> Result<(), Refused> {
        // The group stays open meanwhile, so that making room does not evict what it is about to change.
        let pending = self.group.as_ref().map_or(0, |group| group.pending.len());
        if pending == 0 {
            // Reads need no memory.
            return Ok(());
        }
        let checked = self.reserve(pending, Owner::group_bytes);
        if checked.is_err() {
            self.abandon_group();
        }
        checked
    }

    /// What the open group is to do.
    pub(super) fn group_writes(&self) -> Vec<Write> {
        let pending = self.group.iter().flat_map(|group| &group.pending);
        self.in_order(pending.map(|(key, pending)| (key.clone(), *pending)))
    }

    /// Writes in the order of their stamps, without what changes nothing.
    fn in_order(&self, writes: impl Iterator<Item = Write>) -> Vec<Write> {
        let mut writes: Vec<Write> = writes.collect();
        writes.sort_unstable_by_key(|(_, pending)| pending.origin);
        writes.retain(|(key, pending)| pending.offset.is_some() || self.buries() || self.linked(key).is_some());
        writes
    }

    /// The first record of a group that has one.
    pub(super) fn stage_mark(&mut self, mark: Option<&Mark>, more: bool) {
        if let Some(mark) = mark {
            self.note_stamp(mark.stamp);
            self.log.stage(Record {
                seq: 0,
                stamp: mark.stamp,
                epoch: self.epoch,
                node: mark.node,
                effect: Effect::Delete,
                kind: Kind::String,
                event: 0,
                more,
                created: false,
                deadline: 0,
                key: &mark::KEY,
                value: &mark.value,
            });
        }
    }

    /// Encode the records of a group.
    pub(super) fn stage_writes<K: AsRef<[u8]>>(&mut self, writes: &[(K, Pending)]) {
        if self.slots.is_none() {
            writes.iter().for_each(|(key, _)| self.hold_slot(key.as_ref()));
        }
        let event = self.event;
        for (index, (key, pending)) in writes.iter().enumerate() {
            let (key, more) = (key.as_ref(), index + 1 < writes.len());
            self.event = pending.event;
            match pending.offset {
                Some(offset) => {
                    let meta = Meta(self.map.load(offset.0 + WORD));
                    let deadline = self.deadline_at(offset, meta);
                    // The slice borrows the map only, but the method takes all of self: copy.
                    let value = SmallVec::<[u8; 128]>::from_slice(self.map.slice(offset.0 + meta.value_at(), meta.value_bytes()));
                    let flags = if more { FLAG_MORE } else { 0 }
                        | if meta.is_part() || self.is_there(self.index.find(&self.map, self.index.hash(key), key).as_ref()) {
                            0
                        } else {
                            FLAG_CREATED
                        };
                    self.stage_set(key, &value, offset, pending.origin, deadline, flags);
                }
                None => self.stage_delete(key, pending.effect, pending.origin, more),
            }
        }
        self.event = event;
    }

    /// Link what the log has.
    pub(super) fn link_writes<K: AsRef<[u8]>>(&mut self, writes: &[(K, Pending)]) {
        self.together(writes.iter().map(|(key, _)| key.as_ref()), |owner| owner.link_all(writes));
        self.applied();
    }

    fn link_all<K: AsRef<[u8]>>(&mut self, writes: &[(K, Pending)]) {
        self.committing = true;
        for (key, pending) in writes {
            let key = key.as_ref();
            match pending.offset {
                Some(offset) => {
                    let place = self.place_for(key).expect("buckets are reserved");
                    self.link(place, key, offset);
                }
                None => {
                    if let Some(found) = self.index.find(&self.map, self.index.hash(key), key) {
                        self.unlink(&found);
                    }
                    if self.buries() {
                        self.bury(key, pending.origin);
                    }
                }
            }
            pass(FailPoint::GroupHalfApplied);
        }
        self.committing = false;
    }

    /// What the open group takes in the log.
    fn group_bytes(&self) -> u64 {
        let marks = self.group.iter().flat_map(|group| &group.mark);
        let writes = self.group.iter().flat_map(|group| &group.pending);
        writes
            .map(|(key, pending)| record_bytes(key.len(), pending.offset.map_or(0, |offset| self.logged_bytes(offset))))
            .chain(marks.map(|mark| record_bytes(mark::KEY.len(), mark.value.len())))
            .sum()
    }

    fn logged_bytes(&self, offset: Offset) -> usize {
        let value = Meta(self.map.load(offset.0 + WORD)).value_bytes() as usize;
        if value <= self.log.max_value_bytes() {
            value
        } else {
            16
        }
    }

    /// Room for the overflow buckets that new keys may need, and for the records, which take `bytes`: nothing may fail once the log has a group.
    fn reserve(&mut self, count: usize, bytes: impl Fn(&Owner) -> u64) -> Result<(), Refused> {
        while let Err(full) = self.heap.reserve_buckets(&mut self.map, count as u64) {
            self.make_way(full)?;
        }
        if bytes(self) <= self.log.max_group_bytes() {
            return Ok(());
        }
        self.log.expect_large(true);
        let reserved = self.log.reserve(bytes(self));
        if !matches!(reserved, Some(Ok(()))) {
            self.log.expect_large(false);
        }
        reserved.ok_or(Refused::GroupTooLarge)?.map_err(|_| Refused::NoSpace)
    }
}
