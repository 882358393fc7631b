//! Reading, writing and expiring single elements of large collections, and their log records.
//!
//! An element is logged under its subkey (`shm/src/parts.rs`). Outside a group, each write commits a new head. On active-active
//! peers, a deleted element leaves a tombstone in the index, under the same subkey.

use super::large::Large;
use super::tree::change::Target;
use super::tree::heads::Stamped;
use super::tree::items::{Item, Items};
use crate::index::Found;
use crate::owner::Owner;
use protocol::Refused;
use shm::events::{ENLARGED, IMPORTED};
use shm::failpoint::{pass, FailPoint};
use shm::layout::classes::entry_footprint;
use shm::layout::{Kind, Offset, Origin, MAX_VALUE_BYTES};
use shm::log::record::{FLAG_CREATED, FLAG_MORE};
use shm::log::{Effect, Record};
use shm::parts::{id_in, key_of, stored_value, CollectionId, LONG_KEY_BYTES, LONG_START_BYTES, MAX_NAME_BYTES};
use shm::tree::*;

/// Housekeeping removes so many expired fields of one hash at a time.
const EXPIRED_SLICE: usize = 64;

/// What the log is to say of an element.
#[derive(Clone, Copy)]
pub(in crate::owner) struct ElementWrite {
    pub origin: Origin,
    pub effect: Effect,
    pub event: u8,
    pub leaves_tombstone: bool,
    /// See `Head::is_open`.
    pub opens_head: bool,
    /// `write_element` sets these two for the writes of a group.
    pub has_existed: bool,
    pub value_bytes: u32,
}

impl ElementWrite {
    pub fn new(origin: Origin, effect: Effect, event: u8, leaves_tombstone: bool) -> ElementWrite {
        ElementWrite {
            origin,
            effect,
            event,
            leaves_tombstone,
            opens_head: false,
            has_existed: false,
            value_bytes: 0,
        }
    }

    /// Whether it is a command's write, which is newer than all earlier ones of its collection. A copy or an import is not.
    #[inline]
    pub fn is_in_order(&self) -> bool {
        !matches!(self.event, 0 | IMPORTED) && self.effect != Effect::Expired
    }
}

/// How a write takes effect.
#[derive(Clone, Copy, PartialEq)]
pub(in crate::owner) enum Route {
    /// With the open group, or else at once.
    Group,
    /// At once, also while a group is open. That must not have changed the collection.
    Direct,
    /// The same without a record, because the log has one already or needs none.
    Unlogged,
}

/// An element's collection, the kind of that, and its name.
pub(in crate::owner) type Address<'a> = (CollectionId, Kind, &'a [u8]);

impl Owner {
    /// Whether a write of this origin may conflict with another node's, so that its element must keep its own stamp.
    #[inline]
    pub(in crate::owner) fn needs_stamp(&self, origin: Origin) -> bool {
        origin.node != 0 || self.keeps_tombstones()
    }

    /// Store or remove an element. Returns whether it has existed, and whether anything has changed.
    #[inline]
    pub(in crate::owner) fn write_element(
        &mut self,
        address: Address,
        element: Option<Element>,
        write: ElementWrite,
        route: Route,
    ) -> Result<(bool, bool), Refused> {
        let (_, kind, name) = address;
        let is_single = |element: &Element| {
            let is_large = name.len() + element.value.len() > PACKED_ELEMENT_BYTES_MAX;
            is_large || self.needs_stamp(write.origin) || !formats_of(kind)[tree_of(kind, name)].can_pack(element)
        };
        let single = element
            .filter(is_single)
            .map(|element| self.new_single(address, element, write.origin));
        self.write_target(
            address,
            Target {
                name,
                element,
                single: single.transpose()?,
            },
            write,
            route,
        )
    }

    /// The entry of a single leaf. The one that it replaces counts as room.
    fn new_single(&mut self, (id, kind, name): Address, element: Element, origin: Origin) -> Result<Offset, Refused> {
        let (key, value) = (key_of(id, name), stored_value(name, element.value));
        let is_tight = !self.has_room_for((key.len() + value.len()) as u64);
        let old = is_tight.then(|| self.single_leaf(id, name)).flatten();
        let credit = old.map_or(0, |old| entry_footprint(old.meta.entry_bytes()));
        let offset = self.with_credit(credit, |owner| {
            owner.new_entry(&key, element.kind_in(kind), &value, element.deadline, origin, None)
        })?;
        self.map.set_stamp(offset, origin.stamp);
        Ok(offset)
    }

    /// The single leaf of an element, in the form of an index entry. Only its offset and meta are valid.
    pub(in crate::owner) fn single_leaf(&self, id: CollectionId, name: &[u8]) -> Option<Found> {
        let slot = self.with_trees(self.stamped_head(id)?.head, |trees| trees.single_of(name))?;
        Some(Found::unlinked(Offset(slot.at()), self.map.meta(Offset(slot.at()))))
    }

    /// As `write_element`, with the entry of a single leaf.
    pub(in crate::owner) fn write_target(
        &mut self,
        (id, kind, name): Address,
        target: Target,
        mut write: ElementWrite,
        route: Route,
    ) -> Result<(bool, bool), Refused> {
        let mut head = self.stamped_head(id).unwrap_or(Stamped::empty(kind, write.origin.stamp));
        head.is_stale &= route == Route::Unlogged;
        let (has_stamp, was_open) = (self.needs_stamp(write.origin), head.head.is_open);
        head.head.is_open = !write.is_in_order() && (was_open || write.opens_head || head.head.is_empty());
        if !has_stamp && write.effect != Effect::Expired && write.origin.stamp != 0 {
            head.stamp = if write.is_in_order() {
                write.origin.stamp
            } else {
                head.stamp.min(write.origin.stamp)
            };
        }
        let is_followed = kind == Kind::Stream && !self.collections.consumers.is_empty() && tree_of(kind, name) == 1;
        let old = is_followed.then(|| self.with_trees(head.head, |trees| trees.get(name, |old| old.value.to_vec())));
        let (key, is_drafted) = (key_of(id, name), route == Route::Group && self.in_group());
        if let Some(element) = target
            .element
            .filter(|_| kind == Kind::Hash && target.single.is_none() && route == Route::Group)
            && !is_drafted
            && !was_open
            && self.overwrite_field((id, head), &key, element, &write)
        {
            return Ok((true, true));
        }
        let outcome = self.change_trees((id, head), target, |change| {
            write.has_existed = change.has_existed;
            if !change.has_effect() {
                return Ok((write.has_existed, false));
            }
            if is_drafted {
                change.draft();
                return Ok((write.has_existed, true));
            }
            let entry = change.owner.new_head(id, &change.head, change.credit())?;
            let owner = &mut *change.owner;
            let place = |offset| match owner.find_head(id) {
                Some(old) => Ok::<_, Refused>((offset, (old.place, Some(old)))),
                None => Ok((
                    offset,
                    owner.place_for(&head_key(id)).inspect_err(|_| owner.free_entry(offset))?,
                )),
            };
            let new = entry.map(place).transpose()?;
            if route != Route::Unlogged {
                owner.hold_slot(&key);
                let flags = if write.has_existed { 0 } else { FLAG_CREATED };
                owner.stage_element(&key, kind, target, &write, flags);
                owner.log.commit();
                pass(FailPoint::LogPublished);
            }
            owner.link_head(id, new);
            Ok((write.has_existed, true))
        })?;
        if let Some(old) = old {
            self.collections
                .consumers
                .follow(id, name, old.as_deref(), target.element.map(|new| new.value));
        }
        if has_stamp && outcome.1 {
            self.collections.note_stamp(id, write.origin.stamp);
        }
        if is_drafted && (outcome.1 || self.keeps_tombstones()) {
            let rest_bytes = if name.len() > MAX_NAME_BYTES {
                name.len() - LONG_START_BYTES
            } else {
                0
            };
            write.value_bytes = target.element.map_or(0, |new| rest_bytes + new.value.len()) as u32;
            self.hold_slot(&key);
            self.collections.drafts.note_write(self.index.hash(&key), &key, write);
        } else if outcome.1 {
            self.settle_tombstone(&key, &write);
            if route != Route::Unlogged {
                self.applied();
            }
        }
        Ok(outcome)
    }

    /// Write a packed field's new value over an old one of the same size, as `overwrite.rs` does for strings. False if that is not
    /// possible. After a kill, the head's bucket stays closed until the record is redone.
    #[inline]
    fn overwrite_field(&mut self, (id, head): (CollectionId, Stamped), key: &[u8], new: Element, write: &ElementWrite) -> bool {
        let old = Items::of(&self.map, &head.head, 0).locate(Format::Fields.key(new.name, &[]));
        let fits =
            |(old, _): &(Item, _)| old.value.len() == new.value.len() && old.deadline == new.deadline && old.value != new.value;
        // As for a string, a full shard takes no writes.
        let value_at = old
            .filter(fits)
            .and_then(|(_, value_at)| value_at)
            .filter(|_| self.has_room_for(0));
        let Some((value_at, found)) =
            value_at.and_then(|at| Some((at, self.find_head(id).filter(|found| !found.meta.is_stale())?)))
        else {
            return false;
        };
        // A write fills its last word, so the start of the next item is written again.
        let (mut words, end) = (
            smallvec::SmallVec::<u8, 64>::from(new.value),
            value_at + new.value.len() as u64,
        );
        words.extend_from_slice_copy(self.map.slice(end, shm::layout::padded(end) - end));
        let (name, element, single) = (new.name, Some(new), None);
        self.stage_element(key, Kind::Hash, Target { name, element, single }, write, 0);
        self.log.commit();
        pass(FailPoint::LogPublished);
        self.index.begin_change(&mut self.map, found.place.bucket);
        self.map.write(value_at, &words);
        pass(FailPoint::ValueOverwritten);
        self.map.set_stamp(found.offset, head.stamp);
        self.index.end_change(&mut self.map, found.place.bucket);
        self.applied();
        true
    }

    /// After an element's write is committed, give it the tombstone that it should have, or none.
    #[inline]
    pub(in crate::owner) fn settle_tombstone(&mut self, key: &[u8], write: &ElementWrite) {
        if !self.keeps_tombstones() {
            return;
        }
        let found = self.index.find(&self.map, self.index.hash(key), key);
        found
            .iter()
            .filter(|found| found.meta.is_tombstone())
            .for_each(|found| self.unlink(found));
        if write.leaves_tombstone {
            self.bury(key, write.origin);
            self.grow_index();
        }
    }

    #[inline]
    fn stage_element(&mut self, key: &[u8], kind: Kind, target: Target, write: &ElementWrite, flags: u8) {
        let record = Record {
            event: write.event,
            more: flags & FLAG_MORE != 0,
            ..self.record(write.effect, write.origin, key)
        };
        let Some(element) = target.element else {
            return self.log.stage(record);
        };
        let (value, reference): (_, [[u8; 8]; 2]);
        value = stored_value(target.name, element.value);
        let mut record = Record {
            kind: element.kind_in(kind),
            created: flags & FLAG_CREATED != 0,
            deadline: element.deadline,
            value: &value,
            ..record
        };
        if let Some(offset) = target.single.filter(|_| !self.log.wants_value(value.len())) {
            reference = [offset.0, value.len() as u64].map(u64::to_le_bytes);
            self.log.note_outside(value.len() as u64);
            (record.effect, record.value) = (Effect::SetRef, reference.as_flattened());
        }
        self.log.stage(record);
    }

    /// Stage the record of the open group's write at this position. Its value is taken from the drafted tree.
    pub(in crate::owner) fn stage_drafted_element(&mut self, at: usize, more: bool, buffer: &mut smallvec::SmallVec<u8, 512>) {
        let writes = &self.collections.drafts.writes;
        let (key, write) = (shm::parts::PartKey::from(writes.key(at)), writes.writes[at].pending);
        let (id, flags) = (id_in(&key), if more { FLAG_MORE } else { 0 });
        let (mut name, mut target) = (shm::parts::name_in(&key), None);
        let Some(Stamped { head, .. }) = self.stamped_head(id).filter(|_| write.effect == Effect::Set) else {
            let (element, single) = (None, None);
            return self.stage_element(&key, Kind::Hash, Target { name, element, single }, &write, flags);
        };
        let long_name = (key.len() == LONG_KEY_BYTES).then(|| self.with_trees(head, |trees| trees.long_name(&key)));
        name = long_name.as_ref().and_then(Option::as_deref).unwrap_or(name);
        let is_referenced = !self.log.wants_value(write.value_bytes as usize);
        let single = is_referenced
            .then(|| self.single_leaf(id, name))
            .flatten()
            .map(|found| found.offset);
        buffer.clear();
        self.with_trees(head, |trees| {
            trees.get(name, |element| {
                buffer.extend_from_slice_copy(element.value);
                target = Some((element.deadline, element.is_chunk));
            })
        });
        let (deadline, is_chunk) = target.expect("the group has written the element");
        let element = Some(Element {
            name,
            value: buffer,
            deadline,
            is_chunk,
        });
        self.stage_element(&key, head.kind, Target { name, element, single }, &write, flags);
    }

    // ------------------------------------------------------------ commands

    #[inline]
    fn own_write(&mut self, effect: Effect) -> ElementWrite {
        // Without an event, a replica would take the record for a copy.
        let event = if self.event() == 0 && self.has_one_writer() {
            ENLARGED
        } else {
            self.event()
        };
        ElementWrite::new(self.next_origin(), effect, event, self.leaves_tombstone(effect))
    }

    /// False for a field that has expired, but is not removed yet.
    #[inline]
    pub fn is_live(&self, item: &Item) -> bool {
        item.deadline == 0 || item.deadline > self.expiry_ms()
    }

    /// A live element, but no entry of a stream. An expired field is removed on the way.
    #[inline]
    pub fn part(&mut self, large: &Large, name: &[u8]) -> Option<Item<'_>> {
        if self.expire_field_if_due(large, name) {
            return None;
        }
        self.stored_part(large, name)
    }

    /// As `part`, but it may have expired. A sorted set's member has only its value.
    #[inline]
    pub fn stored_part(&self, large: &Large, name: &[u8]) -> Option<Item<'_>> {
        let head = self.head(large.collection(), large.kind);
        if large.kind == Kind::Zset {
            return Items::of(&self.map, &head, 1).find(Format::ScoresByMember.key(&member_name(name), &[]));
        }
        let tree = tree_of(large.kind, name);
        Items::of(&self.map, &head, tree).find(formats_of(large.kind)[tree].key(name, &[]))
    }

    /// Returns whether a live element of that name has existed.
    #[inline]
    pub fn put_part(&mut self, large: &Large, name: &[u8], value: &[u8], deadline: u64) -> Result<bool, Refused> {
        let is_chunk = false;
        self.put_item(
            large,
            Item {
                name,
                value,
                deadline,
                is_chunk,
            },
        )
    }

    pub fn put_item(&mut self, large: &Large, item: Item) -> Result<bool, Refused> {
        let is_long = item.name.len() > MAX_NAME_BYTES;
        // The names in a stream's second tree have 16 bits for the length of the group's name.
        if is_long && large.kind == Kind::Stream {
            return Err(Refused::NameTooLong);
        }
        if item.value.len() + if is_long { item.name.len() - LONG_START_BYTES } else { 0 } > MAX_VALUE_BYTES {
            return Err(Refused::ValueTooLong);
        }
        let has_expired = self.expire_field_if_due(large, item.name);
        let (address, write) = ((large.collection(), large.kind, item.name), self.own_write(Effect::Set));
        let (has_existed, _) = self.write_element(address, Some(item), write, Route::Group)?;
        if is_long {
            self.collections.note_long_name(large.collection());
        }
        Ok(has_existed && !has_expired)
    }

    /// False if there is none. Only a full /dev/shm refuses it.
    pub fn remove_part(&mut self, large: &Large, name: &[u8]) -> Result<bool, Refused> {
        let has_expired = self.expire_field_if_due(large, name);
        let (address, write) = ((large.collection(), large.kind, name), self.own_write(Effect::Delete));
        let (has_existed, _) = self.write_element(address, None, write, Route::Group)?;
        if !has_existed && self.keeps_tombstones() && !self.in_group() {
            self.delete_unknown(&key_of(large.collection(), name));
        }
        Ok(has_existed && !has_expired)
    }

    // ------------------------------------------------------------ expiry

    /// Whether this is an expired field. It is removed, unless the open group has changed its hash or the shard is a replica.
    #[inline]
    fn expire_field_if_due(&mut self, large: &Large, name: &[u8]) -> bool {
        let id = large.collection();
        let may_be_due = || (1..=self.expiry_ms()).contains(&self.head(id, Kind::Hash).tops[0].expiry());
        let is_due =
            large.kind == Kind::Hash && may_be_due() && self.stored_part(large, name).is_some_and(|old| !self.is_live(&old));
        if is_due && self.removes_keys() && self.serves_slot(id.slot) && !self.is_changing(id) {
            self.expire_field(id, name);
            self.drop_if_emptied_soon(id);
        }
        is_due
    }

    /// On a full /dev/shm the field stays, and no command sees it.
    fn expire_field(&mut self, id: CollectionId, name: &[u8]) -> bool {
        // At a peer, the expiry concerns only this version (`role/peers.rs`).
        let version = self.is_active_active().then(|| self.single_leaf(id, name)).flatten();
        let version = version.map(|found| self.origin_of(&found));
        let origin = match version {
            Some(version) => self.origin_after(version),
            None => self.next_origin(),
        };
        let write = ElementWrite::new(origin, Effect::Expired, 0, false);
        let is_removed = self.write_element((id, Kind::Hash, name), None, write, Route::Direct).is_ok();
        if is_removed {
            self.count_expired_field();
            if let Some(version) = version {
                self.bury(&key_of(id, name), version);
                self.grow_index();
            }
        }
        is_removed
    }

    pub(in crate::owner) fn count_expired_field(&mut self) {
        self.counters.expiry_records += 1;
        self.counters.expired_subkeys += 1;
    }

    /// Remove some expired fields below a head. False if that is not possible at present.
    pub(in crate::owner) fn expire_fields(&mut self, head: Offset) -> bool {
        let (id, head, now_ms) = (self.collection_at(head), self.head_at(head).head, self.expiry_ms());
        if self.is_changing(id) || head.kind != Kind::Hash {
            return false;
        }
        let (mut names, mut open) = (Vec::new(), vec![head.tops[0]]);
        let is_due = |time: u64| (1..=now_ms).contains(&time);
        self.with_trees(head, |trees| {
            let view = trees.view(0);
            while let Some(slot) = open.pop().filter(|_| names.len() < EXPIRED_SLICE) {
                match (!slot.is_single())
                    .then(|| view.node(slot, LEVELS_MAX))
                    .transpose()?
                    .filter(|node| node.level > 0)
                {
                    Some(branch) => {
                        let slots = (0..branch.slots()).map(|number| view.slot(branch, number));
                        open.extend(slots.filter(|slot| is_due(slot.expiry())));
                    }
                    None => {
                        let leaf = Head { tops: [slot; 2], ..head };
                        let due = Items::of(&self.map, &leaf, 0).all().filter(|item| is_due(item.deadline));
                        names.extend(due.map(|item| item.name.to_vec()));
                    }
                }
            }
            Ok(())
        });
        let is_done = !names.is_empty() && names.iter().all(|name| self.expire_field(id, name));
        match self.in_group() {
            true => self.drop_if_emptied_soon(id),
            false => self.drop_if_emptied(id),
        }
        is_done
    }
}
