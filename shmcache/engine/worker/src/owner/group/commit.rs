//! The commit of a group: reserve all that it needs, publish its records in one store, and link its entries.

use super::notices::Notice;
use super::{is_large, Group, Listed, KEPT_VALUE_BYTES_MAX};
use crate::index::{Found, Place, PREFETCHED};
use crate::owner::overlay::Pending;
use crate::owner::patch::drafts::Drafts;
use crate::owner::Owner;
use protocol::Refused;
use shm::failpoint::{pass, FailPoint};
use shm::intents::Intents;
use shm::layout::*;
use shm::log::annex::MAX_GROUP_BYTES;
use shm::log::mark::Mark;
use shm::log::record::{record_bytes, FLAG_CREATED, FLAG_MORE};
use shm::log::sweep::Sweep;
use shm::log::{splice, Body, Effect};
use smallvec::SmallVec;
use std::collections::BTreeMap;

const ANY_SUBKEY: [u8; shm::parts::NAME_AT] = *b"\xffP\0\xff          ";

impl Owner {
    /// Make the open group's writes real, all or none.
    pub fn commit_group(&mut self) -> Result<(), Refused> {
        self.check_admitted()?;
        if self.holds_others() {
            return self.commit_with_others();
        }
        self.check_group()?;
        let Some(mut group) = self.group.take() else { return Ok(()) };
        if self.stage_group(&mut group) {
            self.log.commit();
            pass(FailPoint::GroupLogged);
            self.note_sweep(group.sweep.as_deref());
            self.publish_libraries();
            self.link_writes(group.listed(), Some(&group));
        } else {
            self.end_drafts(false);
        }
        self.close_group(group);
        Ok(())
    }

    /// As `commit_group`, for a group with a mark and without other shards.
    pub(crate) fn commit_marked(&mut self, mark: Option<Mark>) -> Result<(), Refused> {
        self.group.get_or_insert_default().mark = mark;
        self.commit_group()
    }

    /// The end of a committed group: free the entries that it has not linked.
    pub(in crate::owner) fn close_group(&mut self, mut group: Group) {
        self.end_drafts(true);
        self.end_script_effects(true);
        self.end_group_operands();
        self.release_reserved();
        group
            .listed
            .iter()
            .for_each(|&at| group.overlay.writes[at].pending.offset = None);
        group
            .overlay
            .writes
            .iter()
            .for_each(|write| self.free_pending(Some(write.pending)));
        self.spare_overlay = group.overlay.recycled();
        for (database, stamp) in group.emptied {
            self.empty_at_peers(database, &[], stamp);
        }
        if let Some(sweep) = group.sweep {
            self.run_sweep(&sweep);
        }
    }

    pub(super) fn commit_writes(&mut self, writes: &[(&[u8], Pending)]) {
        self.stage_writes(writes.iter().copied(), &[], &Drafts::default(), &[]);
        self.log.commit();
        pass(FailPoint::GroupLogged);
        self.link_writes(writes.iter().copied(), None);
        self.release_reserved();
    }

    /// See that nothing can refuse the open group's commit any more; else it is abandoned.
    pub(in crate::owner) fn check_group(&mut self) -> Result<(), Refused> {
        self.reserve_for_group().inspect_err(|&refused| {
            self.note_shortage(&refused.into());
            self.abandon_group();
        })
    }

    pub(in crate::owner) fn reserve_for_group(&mut self) -> Result<(), Refused> {
        self.unwrite_group();
        self.settle_drafts()?;
        // The group stays open meanwhile, so that making room does not evict what it is about to change. Reads need no memory.
        let writes = self.group.as_ref().map_or(&[][..], |group| &group.overlay.writes);
        if !self.has_writes() {
            return Ok(());
        }
        let entries = writes.iter().filter(|write| write.pending.own_entry().is_some()).count();
        self.reserve_heads()?;
        let (heads, credit) = (self.collections.drafts.head_count(), self.collections.drafts.replaced_bytes);
        self.with_credit(credit, |owner| owner.reserve(entries + heads, Owner::group_bytes))
    }

    /// Encode the group's mark, and its writes in the order of their stamps, without those that change nothing. False if there is no record.
    pub(in crate::owner) fn stage_group(&mut self, group: &mut Group) -> bool {
        let overlay = &group.overlay;
        for coming in overlay.writes.chunks(PREFETCHED).filter(|coming| coming.len() > 1) {
            self.prefetch_hashes(coming.iter().map(|write| write.hash).collect());
        }
        let changes = |&at: &usize| {
            let (key, write) = (overlay.key(at), &overlay.writes[at]);
            if write.pending.is_change() {
                // After a later write of the whole value, it is only of use as an event.
                let is_kept = !is_large(&self.map, &write.pending, KEPT_VALUE_BYTES_MAX);
                return is_kept
                    || overlay
                        .find(write.hash, key)
                        .is_some_and(|latest| overlay.writes[latest].pending.is_change());
            }
            if is_large(&self.map, &write.pending, self.log.max_value_bytes() as u64) {
                // The record would be a reference, which must not point to an entry that the group itself frees.
                return overlay.find(write.hash, key) == Some(at);
            }
            let has_event = write.pending.offset.is_some() || write.pending.announced.is_some();
            has_event || self.keeps_tombstones() || write.pending.existed.unwrap_or_else(|| self.linked(key).is_some())
        };
        group.listed = (0..overlay.writes.len()).filter(changes).collect();
        let unlisted = self.unlisted_notices(group);
        group.listed.sort_unstable_by_key(|&at| overlay.writes[at].pending.origin);
        let elements = &self.collections.drafts.writes.writes;
        let is_needed = |&at: &usize| {
            let write = &elements[at].pending;
            write.effect == Effect::Set || write.has_existed || self.keeps_tombstones()
        };
        group.listed_elements = (0..elements.len()).filter(is_needed).collect();
        group.listed_elements.sort_by_key(|&at| elements[at].pending.origin);
        let has_records = !group.listed.is_empty() || !group.listed_elements.is_empty();
        let has_changes = has_records || self.libraries.is_changed();
        self.stage_mark(group.mark.as_ref(), has_changes || group.sweep.is_some());
        self.stage_sweep(group.sweep.as_deref(), has_changes);
        self.stage_libraries(has_records);
        self.stage_writes(
            group.listed(),
            &group.listed_elements,
            &group.drafts,
            &group.notices.sorted_with(&unlisted),
        );
        group.mark.is_some() || group.sweep.is_some() || has_changes
    }

    /// The first record of a group that has one.
    fn stage_mark(&mut self, mark: Option<&Mark>, more: bool) {
        if let Some(mark) = mark {
            self.note_stamp(mark.stamp);
            self.stage_body(
                &Body::Mark(&mark.value),
                Origin {
                    stamp: mark.stamp,
                    node: mark.node,
                },
                more,
            );
        }
    }

    /// Encode the records of a group.
    fn stage_writes<'a>(
        &mut self,
        writes: impl ExactSizeIterator<Item = Listed<'a>> + Clone,
        mut elements: &[usize],
        drafts: &Drafts,
        notices: &[&Notice],
    ) {
        if !self.has_slots() {
            writes.clone().for_each(|(key, _)| self.hold_slot(key));
        }
        let (event, count) = (self.event(), writes.len());
        let mut notices = notices.iter().peekable();
        // By key: the entry of its latest record, if that is a collection's.
        let mut logged = BTreeMap::<&[u8], Offset>::new();
        for (index, (key, pending)) in writes.enumerate() {
            while let Some(notice) = notices.next_if(|notice| notice.origin < pending.origin) {
                self.stage_elements(&mut elements, Some(notice.origin));
                self.stage_notice(notice);
            }
            self.stage_elements(&mut elements, Some(pending.origin));
            let more = index + 1 < count || !elements.is_empty();
            self.set_event(pending.event);
            let previous = logged.remove(key);
            match pending.offset {
                Some(_) if pending.is_change() => self.stage_drafted(drafts, key, &pending, more),
                Some(offset) => {
                    let meta = self.map.meta(offset);
                    let existed = self.existed_before(key, &pending);
                    let flags = if more { FLAG_MORE } else { 0 } | if existed { 0 } else { FLAG_CREATED };
                    // For a longer value, the log has reserved only the room of a reference.
                    let bytes = meta.value_bytes() as usize;
                    let splice = (meta.is_collection()
                        && (splice::VALUE_BYTES_MIN..=self.log.max_value_bytes()).contains(&bytes))
                    .then(|| {
                        logged.insert(key, offset);
                        self.splice_between(
                            if pending.existed.is_some() {
                                previous
                            } else {
                                self.linked(key)
                            }?,
                            offset,
                        )
                    });
                    if let Some(splice) = splice.flatten() {
                        self.stage_splice(key, &splice, offset, pending.origin, flags);
                    } else {
                        // The slice borrows the map only, but the method takes all of self: copy.
                        let value = SmallVec::<u8, 128>::from(self.map.slice(offset.at() + meta.value_at(), meta.value_bytes()));
                        self.stage_set(key, &value, offset, pending.origin, self.map.deadline(offset, meta), flags);
                    }
                }
                None => self.stage_delete(key, pending.effect, pending.origin, more),
            }
            self.log.spill();
        }
        self.stage_elements(&mut elements, None);
        self.set_event(event);
    }

    /// Encode the records of the first `elements`, up to the origin of the record that follows them. None: all, and the group ends.
    #[inline]
    fn stage_elements(&mut self, elements: &mut &[usize], until: Option<Origin>) {
        let mut buffer = SmallVec::new();
        while let Some((&at, rest)) = elements.split_first() {
            if until.is_some_and(|until| self.collections.drafts.writes.writes[at].pending.origin > until) {
                break;
            }
            *elements = rest;
            self.stage_drafted_element(at, until.is_some() || !rest.is_empty(), &mut buffer);
            self.log.spill();
        }
    }

    /// Commit the drafted trees, and link the group's writes.
    pub(in crate::owner) fn link_group(&mut self, group: &Group) {
        self.set_committing(true);
        self.link_heads();
        self.link_drafts(group);
        self.link_all(group.listed());
        // These come last, because no overflow buckets are reserved for them.
        for &at in group
            .listed_elements
            .iter()
            .take(if self.keeps_tombstones() { usize::MAX } else { 0 })
        {
            let writes = &self.collections.drafts.writes;
            let (key, write) = (writes.key(at).to_vec(), writes.writes[at].pending);
            self.settle_tombstone(&key, &write);
        }
    }

    /// Link what the log has.
    fn link_writes<'a>(&mut self, writes: impl Iterator<Item = Listed<'a>> + Clone, group: Option<&Group>) {
        if group.is_some_and(|group| group.sweep.is_some()) {
            self.set_intents(Intents::ALL);
        }
        // To `together`, each head counts as one element.
        let heads = group.map_or(0, |_| self.collections.drafts.head_count().min(2));
        let keys = writes
            .clone()
            .map(|(key, _)| key)
            .chain(std::iter::repeat_n(&ANY_SUBKEY[..], heads));
        self.together(keys, |owner| match group {
            Some(group) => owner.link_group(group),
            None => owner.link_all(writes),
        });
        self.applied();
    }

    fn link_all<'a>(&mut self, writes: impl Iterator<Item = Listed<'a>>) {
        self.set_committing(true);
        for (key, pending) in writes.filter(|(_, pending)| !pending.is_change()) {
            match pending.offset {
                Some(offset) => {
                    let place = self.reserved_place_for(key);
                    if !place
                        .1
                        .is_some_and(|old| self.commit_over(&old.into(), key, Kind::String, offset))
                    {
                        self.link(place, key, offset);
                    }
                }
                None => {
                    if let Some(found) = self.index.find(&self.map, self.index.hash(key), key) {
                        self.unlink(&found);
                    }
                    let buries = self.leaves_tombstone(pending.effect) || self.resolves_conflicts();
                    if buries && pending.event != shm::events::MISSED {
                        self.bury(key, pending.origin);
                    }
                }
            }
            pass(FailPoint::GroupHalfApplied);
        }
        self.set_committing(false);
    }

    /// As `place_for`, without making room.
    #[inline]
    pub(in crate::owner) fn reserved_place_for(&mut self, key: &[u8]) -> (Place, Option<Found>) {
        self.heap.reserved_buckets = self.heap.reserved_buckets.saturating_sub(1);
        let hash = self.index.hash(key);
        if let Some(found) = self.index.find(&self.map, hash, key) {
            return (found.place, Some(found));
        }
        let place = self
            .index
            .empty_place(&mut self.map, &mut self.heap, &mut self.hints, hash)
            .unwrap_or_else(|_| {
                let overflow = self
                    .spare_buckets
                    .pop()
                    .expect("`reserve` has an overflow bucket for each key");
                self.index.place_in(&mut self.map, &self.hints, hash, overflow)
            });
        (place, None)
    }

    /// The group has ended: give back what `reserve` has taken and the group has not used.
    #[inline]
    pub(super) fn release_reserved(&mut self) {
        self.log.end_large();
        self.heap.reserved_buckets = 0;
        while let Some(overflow) = self.spare_buckets.pop() {
            self.heap.free_bucket(&mut self.map, overflow);
        }
    }

    /// Whether the open group, with all of its values, is larger than a frame for replicas may be.
    pub(super) fn exceeds_frame(&self) -> bool {
        let writes = self.group.iter().flat_map(|group| &group.overlay.writes);
        let value_bytes = |offset: Offset| self.map.meta(offset).value_bytes() as usize;
        let bytes = writes.map(|write| record_bytes(write.key_bytes as usize, write.pending.own_entry().map_or(0, value_bytes)));
        bytes.sum::<u64>() + self.element_bytes(usize::MAX) > MAX_GROUP_BYTES
    }

    /// What the open group takes in the log.
    fn group_bytes(&self) -> u64 {
        let Some(group) = &self.group else { return 0 };
        let logged_bytes = |pending: &Pending| match pending.offset {
            Some(_) if pending.is_change() => group.drafts.logged_bytes(pending),
            offset => offset.map_or(0, |offset| self.logged_bytes(offset)),
        };
        let writes = group.overlay.writes.iter();
        writes
            .map(|write| record_bytes(write.key_bytes as usize, logged_bytes(&write.pending)))
            .chain(group.mark.iter().map(Mark::record_bytes))
            .chain(group.sweep.iter().map(|_| Sweep::RECORD_BYTES_MAX))
            .chain([
                group.notices.bytes,
                self.libraries.bytes(),
                self.element_bytes(self.log.max_value_bytes()),
            ])
            .sum()
    }

    /// What the records of the open group's elements take, if longer values than this are references.
    fn element_bytes(&self, value_bytes_max: usize) -> u64 {
        let bytes = self.collections.drafts.writes.writes.iter().map(|write| {
            let value_bytes = write.pending.value_bytes as usize;
            record_bytes(
                write.key_bytes as usize,
                if value_bytes <= value_bytes_max { value_bytes } else { 16 },
            )
        });
        bytes.sum()
    }

    pub(super) fn logged_bytes(&self, offset: Offset) -> usize {
        let value = self.map.meta(offset).value_bytes() as usize;
        if value <= self.log.max_value_bytes() {
            value
        } else {
            16
        }
    }

    /// Room for the overflow buckets that new keys may need, and for the records, which take `bytes`: nothing may fail once the log has a group.
    pub(super) fn reserve(&mut self, count: usize, bytes: impl Fn(&Owner) -> u64) -> Result<(), Refused> {
        self.heap.reserved_buckets = count as u64;
        while let Err(full) = self.heap.reserve_buckets(&mut self.map, count as u64) {
            self.make_way(full)?;
        }
        // On a full /dev/shm, only the free buckets that have marks already can be used. The group takes them now.
        let taken = if self.commit_bucket_marks() { 0 } else { count };
        while self.spare_buckets.len() < taken {
            match self.index.empty_overflow(&mut self.map, &mut self.heap, &mut self.hints) {
                Ok(overflow) => self.spare_buckets.push(overflow),
                Err(_) if self.evict_one() => {}
                Err(_) => return Err(Refused::NoSpace),
            }
        }
        if bytes(self) <= self.log.max_group_bytes() {
            return Ok(());
        }
        self.log.expect_large();
        let reserved = self.log.reserve(bytes(self));
        if !matches!(reserved, Some(Ok(()))) {
            self.log.end_large();
        }
        reserved.ok_or(Refused::GroupTooLarge)?.map_err(|_| Refused::NoSpace)
    }
}
