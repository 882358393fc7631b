//! Records of elements from another host, from disk, or from this shard's own log after a kill (docs/internals/tree.md).
//!
//! Packed elements have no stamps, so the head's stamp decides about the records of node 0:
//! * A command's record takes effect unless it is older than the head, and raises the head's stamp.
//! * A copy or an imported record always takes effect, and can only lower that stamp. So all records that follow it take effect too.
//! * An expiry that is older than the head removes only a field whose TTL had ended by then.
//!
//! A copy from 0.3.0 can begin with any element, and be followed by the older records of others. So a head that a copy has created
//! is *open*: the next command's record takes effect too.
//!
//! The records of active-active peers become single leaves, which have stamps. There the last write wins.

use super::elements::{ElementWrite, Route};
use super::tree::change::Target;
use crate::owner::{ApplyError, Owner};
use protocol::Refused;
use shm::layout::{Kind, Offset};
use shm::log::{Effect, Record};
use shm::parts::{id_in, is_part_key, name_and_value, LONG_KEY_BYTES};
use shm::tree::{single_in, Buffers, Element};
use std::borrow::Cow;

/// Whether a record's key is the subkey of an element. Id 0 is reserved for records that write no key.
#[inline]
pub(in crate::owner) fn is_element(record: &Record) -> bool {
    is_part_key(record.key) && id_in(record.key).id != 0
}

impl Owner {
    /// The complete name of a record's element. None for a long name that the collection does not have.
    fn name_of<'a>(&self, record: &Record<'a>) -> Option<Cow<'a, [u8]>> {
        if record.effect == Effect::Set || record.key.len() != LONG_KEY_BYTES {
            return Some(name_and_value(record.key, record.value).0);
        }
        let head = self.stamped_head(id_in(record.key))?.head;
        self.with_trees(head, |trees| trees.long_name(record.key)).map(Cow::Owned)
    }

    /// Whether a record of node 0 is to take effect.
    fn is_due(&self, record: &Record, write: &mut ElementWrite, name: &[u8]) -> bool {
        let Some(stamped) = self.stamped_head(id_in(record.key)) else {
            return true;
        };
        let is_new = stamped.head.is_open || record.stamp >= stamped.stamp;
        if record.effect != Effect::Expired {
            return is_new || !write.is_in_order();
        }
        let deadline = self.with_trees(stamped.head, |trees| trees.get(name, |field| field.deadline));
        // The record of the TTL may have been omitted (`log/frame.rs`). Or this is a repetition, and the field's write must follow.
        write.opens_head = !deadline.is_some_and(|deadline| (1..=record.stamp >> 16).contains(&deadline));
        is_new || !write.opens_head
    }

    /// Whether an active-active peer's record wins against the element's leaf, its tombstone, or the open group's write.
    fn wins(&mut self, record: &Record, name: Option<&[u8]>, is_redone: bool) -> bool {
        let (hash, writes) = (self.index.hash(record.key), &self.collections.drafts.writes);
        if let Some(at) = writes.find(hash, record.key) {
            return writes.writes[at].pending.origin < record.origin();
        }
        let found = name.and_then(|name| self.single_leaf(id_in(record.key), name));
        let found = found.or_else(|| self.index.find(&self.map, hash, record.key));
        match found {
            _ if is_redone => found.is_none_or(|found| self.origin_of(&found) < record.origin()),
            _ if self.ignores(record, found.as_ref()) => false,
            Some(found) if self.confirms(&found, record) => {
                self.clear_stale(&found);
                false
            }
            _ => found.is_none_or(|found| self.gives_way(&found, record)),
        }
    }

    /// Replay an element's record, into the open group if there is one. Returns whether it has taken effect; None if it deletes an
    /// element that is missing, and only concerns the tombstones in the index.
    pub(in crate::owner) fn replay_element(&mut self, record: &Record) -> Result<Option<bool>, ApplyError> {
        let id = id_in(record.key);
        if let Some(stale) = self.collections.may_have_stale.then(|| self.find_head(id)).flatten()
            && self.is_void(stale.meta)
            && !self.is_changing(id)
        {
            self.erase_stale_head(&stale);
        }
        loop {
            match self.apply_element(record, Route::Group) {
                // Only outside the change can the collection itself be evicted.
                Err(Refused::OutOfMemory) if !self.in_group() && self.evict_one() => {
                    if self.comes_too_late(record) {
                        return Ok(Some(false));
                    }
                }
                result => return Ok(result?),
            }
        }
    }

    /// After a kill. A deletion of a missing element returns None, as in `replay_element`.
    pub(in crate::owner) fn redo_element(&mut self, record: &Record) -> Result<Option<bool>, Refused> {
        let Some((at, _)) = record.place().filter(|_| record.effect == Effect::SetRef) else {
            return self.apply_element(record, Route::Unlogged);
        };
        let (id, single) = (id_in(record.key), Offset(at));
        let mut write = ElementWrite::new(record.origin(), Effect::Set, record.event, false);
        let name = self.name_of(record);
        let old = name.as_ref().and_then(|name| self.single_leaf(id, name));
        let is_due = match self.needs_stamp(write.origin) {
            true => self.wins(record, name.as_deref(), true),
            false => self.is_due(record, &mut write, &[]) && old.is_none_or(|old| old.offset != single),
        };
        let Some(kind) = record.kind.whole().filter(|_| is_due) else {
            return Ok(Some(false));
        };
        self.heap.adopt(single, self.map.meta(single).entry_bytes());
        let mut buffers = Buffers::default();
        let stored = single_in(&self.map, at, true, &mut buffers).expect(super::tree::SOUND);
        // The tree needs only a score or a chunk's count of the value.
        let (name, value) = (stored.name.to_vec(), stored.value[..stored.value.len().min(1 << 16)].to_vec());
        let element = Some(Element {
            name: &name,
            value: &value,
            deadline: stored.deadline,
            is_chunk: stored.is_chunk,
        });
        let target = Target {
            name: &name,
            element,
            single: Some(single),
        };
        self.write_target((id, kind, &name), target, write, Route::Unlogged)
            .map(|_| Some(true))
    }

    fn apply_element(&mut self, record: &Record, route: Route) -> Result<Option<bool>, Refused> {
        let (id, origin, is_redone) = (id_in(record.key), record.origin(), route == Route::Unlogged);
        let is_removal = matches!(record.effect, Effect::Delete | Effect::Expired | Effect::Evicted);
        let leaves_tombstone = is_removal && (self.leaves_tombstone(record.effect) || !is_redone && self.resolves_conflicts());
        let effect = if is_removal { record.effect } else { Effect::Set };
        let mut write = ElementWrite::new(origin, effect, record.event, leaves_tombstone);
        let (name, head) = (self.name_of(record), self.stamped_head(id).map(|stamped| stamped.head));
        let is_due = match self.needs_stamp(origin) {
            true => self.wins(record, name.as_deref(), is_redone),
            false => name.as_ref().is_some_and(|name| self.is_due(record, &mut write, name)),
        };
        let kind = if record.effect == Effect::Set {
            record.kind.whole()
        } else {
            head.map(|head| head.kind)
        };
        if !is_due || head.is_some_and(|head| Some(head.kind) != kind) {
            return Ok(Some(false));
        }
        let (Some(name), Some(kind)) = (name, kind) else {
            return Ok(self.delete_missing(record, write));
        };
        let kept = match (record.effect, head) {
            (Effect::Deadline, Some(head)) => self.with_trees(head, |trees| trees.get(&name, |old| old.value.to_vec())),
            _ => None,
        };
        let value = (record.effect == Effect::Set).then(|| name_and_value(record.key, record.value).1);
        let element = value.or(kept.as_deref()).map(|value| Element {
            name: &name,
            value,
            deadline: record.deadline,
            is_chunk: record.kind == Kind::ListChunk,
        });
        if element.is_none() && !is_removal {
            return Ok(Some(false));
        }
        if let Some(old) = (is_removal && self.keeps_tombstones())
            .then(|| self.single_leaf(id, &name))
            .flatten()
        {
            // The end of a full sync deletes stale elements without tombstones.
            write.leaves_tombstone &= !(is_redone && self.is_void(old.meta));
            if !leaves_tombstone {
                self.note_forgotten(self.map.stamp(old.offset));
            }
        }
        let (_, has_changed) = self.write_element((id, kind, &name), element, write, route)?;
        if has_changed && record.effect == Effect::Expired && !is_redone && !self.in_group() {
            self.count_expired_field();
        }
        self.collections.note_record(id, record.event, self.now_ms);
        Ok(match self.keeps_tombstones() && !has_changed {
            true => self.in_group().then_some(true),
            false => Some(has_changed),
        })
    }

    /// A deletion in a collection without elements, or of a long name that it lacks.
    fn delete_missing(&mut self, record: &Record, write: ElementWrite) -> Option<bool> {
        if !self.keeps_tombstones() || write.effect == Effect::Set {
            return Some(false);
        }
        self.in_group().then(|| {
            self.hold_slot(record.key);
            self.collections
                .drafts
                .note_write(self.index.hash(record.key), record.key, write);
            true
        })
    }
}
