//! Partial writes and TTL changes of a long string in an open group.
//!
//! The linked entry stays as it is, and where it is, until the commit. The group reads a *draft*: a private copy with its
//! changes. Each change is a write of the overlay, and becomes a log record. The commit makes all changes of an entry in
//! place while its bucket is closed, so readers see all of them or none.
//!
//! The group writes the whole value instead if it outgrows its room, has a view, or is shorter than its changes' records.

use super::WHOLE_BYTES;
use crate::index::Found;
use crate::owner::group::Group;
use crate::owner::overlay::Pending;
use crate::owner::{Entry, Owner};
use protocol::Refused;
use shm::failpoint::{pass, FailPoint};
use shm::layout::*;
use shm::log::record::{record_bytes, records};
use shm::log::{Effect, Record};
use shm::memory::PrivateCopy;
use smallvec::SmallVec;
use std::collections::BTreeMap;

/// Copying less than this is faster than a mapping and its page faults.
const MAPPED_BYTES_MIN: u64 = 128 << 10;
/// In one group. A process has about 65,000 mappings.
const DRAFTS_MAX: usize = 4096;
/// The private memory of a group's drafts is below this, plus the pages that it changes.
const COPIED_BYTES_MAX: u64 = 32 << 20;

/// One without bytes changes only the TTL.
pub struct Change {
    at: usize,
    bytes: SmallVec<u8, 16>,
    deadline: u64,
    origin: Origin,
}

impl Change {
    pub fn of(record: &Record) -> Change {
        let (at, bytes) = record.patch().unwrap_or_default();
        Change {
            at,
            bytes: bytes.into(),
            deadline: record.deadline,
            origin: record.origin(),
        }
    }

    fn end(&self) -> usize {
        self.at + self.bytes.len()
    }
}

pub struct Draft {
    /// The value and its room. None before the first partial write.
    copy: Option<PrivateCopy>,
    length: usize,
    changes: Vec<Change>,
    logged_bytes: u64,
}

impl Draft {
    fn last(&self) -> &Change {
        self.changes.last().expect("a draft has a change")
    }

    pub fn deadline(&self) -> u64 {
        self.last().deadline
    }

    pub fn stamp(&self) -> u64 {
        self.last().origin.stamp
    }

    pub fn bytes(&self) -> Option<&[u8]> {
        self.copy.as_ref().map(PrivateCopy::bytes)
    }
}

#[derive(Default)]
pub struct Drafts {
    /// By the offset of the linked entry.
    entries: BTreeMap<u64, Draft>,
    copied_bytes: u64,
}

impl Drafts {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The change that a write of the overlay stands for.
    fn change(&self, pending: &Pending) -> &Change {
        let changes = &self.entries[&pending.offset.expect("a change has an entry").0].changes;
        &changes[changes.partition_point(|change| change.origin < pending.origin)]
    }

    /// The length of the value in that write's record, at most.
    pub fn logged_bytes(&self, pending: &Pending) -> usize {
        16 + self.change(pending).bytes.len()
    }
}

impl Owner {
    pub(in crate::owner) fn has_drafts(&self) -> bool {
        self.group.as_ref().is_some_and(|group| !group.drafts.is_empty())
    }

    #[inline]
    pub(in crate::owner) fn draft_at(&self, offset: Offset) -> Option<&Draft> {
        self.group.as_ref()?.drafts.entries.get(&offset.0)
    }

    #[inline]
    pub(in crate::owner) fn draft_of(&self, entry: &Entry) -> Option<&Draft> {
        entry.place.is_none().then(|| self.draft_at(entry.offset))?
    }

    /// The entry of a write in the overlay.
    #[inline]
    pub(in crate::owner) fn pending_entry(&self, offset: Offset) -> Entry {
        let meta = self.map.meta(offset);
        let meta = self
            .draft_at(offset)
            .map_or(meta, |draft| meta.with_value_bytes(draft.length as u64));
        Entry {
            offset,
            meta,
            place: None,
        }
    }

    fn takes_changes(&self, old: &Entry) -> bool {
        let is_plain = old.meta.kind_code() == Kind::String as u8 && !old.meta.is_stale() && self.has_one_writer();
        if !is_plain || old.meta.value_bytes() < WHOLE_BYTES as u64 || self.is_lock(old) {
            return false;
        }
        let has_room = |Group { drafts, .. }: &Group| drafts.entries.len() < DRAFTS_MAX && drafts.copied_bytes < COPIED_BYTES_MAX;
        self.draft_of(old).is_some() || old.place.is_some() && self.group.as_ref().is_none_or(has_room)
    }

    /// Whether a draft can take all of these partial writes.
    pub(super) fn can_draft(&self, key: &[u8], old: &Entry, writes: &[(usize, &[u8])]) -> bool {
        let before = self.draft_of(old).map_or(0, |draft| draft.logged_bytes);
        let logged: u64 = writes
            .iter()
            .map(|(_, bytes)| record_bytes(key.len(), 16 + bytes.len()))
            .sum();
        self.takes_changes(old)
            && before + logged <= old.meta.value_bytes()
            && self.used_bytes() <= self.memory_limit()
            && writes
                .iter()
                .all(|(at, bytes)| bytes.len() <= self.log.max_value_bytes() && self.may_reach(old, at + bytes.len()))
    }

    pub(super) fn draft_patch(&mut self, key: &[u8], old: &Entry, at: usize, bytes: &[u8], origin: Origin) {
        let change = Change {
            at,
            bytes: bytes.into(),
            deadline: self.deadline(old),
            origin,
        };
        self.pend_change(key, old.offset, change, Effect::Patch);
    }

    /// False if the entry must be rewritten for that TTL. `origin` None: a local write.
    pub(in crate::owner) fn draft_deadline(&mut self, key: &[u8], old: &Entry, deadline: u64, origin: Option<Origin>) -> bool {
        let is_possible = self.in_group() && deadline != 0 && old.meta.has_deadline() && self.takes_changes(old);
        if is_possible {
            let origin = origin.unwrap_or_else(|| self.next_origin());
            self.pend_change(
                key,
                old.offset,
                Change {
                    at: 0,
                    bytes: SmallVec::new(),
                    deadline,
                    origin,
                },
                Effect::Deadline,
            );
        }
        is_possible
    }

    fn pend_change(&mut self, key: &[u8], offset: Offset, change: Change, effect: Effect) {
        self.pend(key, Some(offset), change.origin, effect);
        let mut drafts = std::mem::take(&mut self.group.as_mut().expect("a group is open").drafts);
        self.add_change(&mut drafts, offset, change);
        self.group.as_mut().expect("a group is open").drafts = drafts;
    }

    fn add_change(&self, drafts: &mut Drafts, offset: Offset, change: Change) {
        let meta = self.map.meta(offset);
        let empty = || Draft {
            copy: None,
            length: meta.value_bytes() as usize,
            changes: Vec::new(),
            logged_bytes: 0,
        };
        let draft = drafts.entries.entry(offset.0).or_insert_with(empty);
        if change.end() > 0 {
            let copy = draft.copy.get_or_insert_with(|| {
                let (at, bytes) = (
                    offset.at() + meta.value_at(),
                    self.heap.room_of(offset, meta.entry_bytes()) - meta.value_at(),
                );
                let mapped = (bytes >= MAPPED_BYTES_MIN).then(|| self.map.copy_on_write(at, bytes));
                mapped.flatten().unwrap_or_else(|| {
                    drafts.copied_bytes += bytes;
                    self.map.slice(at, bytes).into()
                })
            });
            copy.bytes_mut()[draft.length.min(change.at)..change.at].fill(0);
            copy.bytes_mut()[change.at..change.end()].copy_from_slice(&change.bytes);
            draft.length = draft.length.max(change.end());
        }
        draft.logged_bytes += record_bytes(meta.key_bytes() as usize, 16 + change.bytes.len());
        draft.changes.push(change);
    }

    /// Rebuilds a draft without this change and the later ones.
    pub(in crate::owner) fn undo_changes(&self, drafts: &mut Drafts, undone: &Pending) {
        let offset = undone.offset.expect("a change has an entry");
        if drafts
            .entries
            .get(&offset.0)
            .is_some_and(|draft| draft.last().origin >= undone.origin)
        {
            let changes = drafts.entries.remove(&offset.0).into_iter().flat_map(|draft| draft.changes);
            changes
                .filter(|change| change.origin < undone.origin)
                .for_each(|change| self.add_change(drafts, offset, change));
        }
    }

    /// The linked entries whose key's latest write is a change, with that write.
    fn changed_entries(&self, group: &Group) -> SmallVec<(Found, Pending), 2> {
        let changed = group.drafts.entries.keys().filter_map(|&offset| {
            let found = self.found_at(Offset(offset)).expect("an entry with a draft stays linked");
            let key = self.key_at(found.offset);
            let latest = group.overlay.writes[group.overlay.find(self.index.hash(key), key)?].pending;
            latest.is_change().then_some((found, latest))
        });
        changed.collect()
    }

    /// Before the commit, while it can still be refused: values that a reader needs unchanged get a new entry.
    pub(in crate::owner) fn settle_drafts(&mut self) -> Result<(), Refused> {
        let Some(group) = self.group.as_ref().filter(|group| !group.drafts.is_empty()) else {
            return Ok(());
        };
        for (found, latest) in self.changed_entries(group) {
            let overwrites = self
                .draft_at(found.offset)
                .is_some_and(|draft| overwrites(&found, &draft.changes));
            let is_viewed = overwrites && self.heap.is_viewed(found.offset, found.meta.entry_bytes());
            // A slow reader is no reason to refuse the group.
            let bytes = found.meta.entry_bytes();
            let fits_twice =
                bytes + if self.evicts() { bytes } else { self.used_bytes() } < self.memory_limit().max(self.nominal_bytes());
            if is_viewed || fits_twice && self.must_leave(&found.into(), found.place) {
                let key = self.key_at(found.offset).to_vec();
                let offset = self.roomy_entry(&key, &self.pending_entry(found.offset), 0, &[])?;
                self.set_origin(offset, latest.origin);
                let overlay = &mut self.group.as_mut().expect("a group is open").overlay;
                let at = overlay.find(self.index.hash(&key), &key).expect("the key has a change");
                overlay.writes[at].pending = Pending {
                    offset: Some(offset),
                    effect: Effect::Set,
                    ..latest
                };
            }
        }
        Ok(())
    }

    pub(in crate::owner) fn stage_drafted(&mut self, drafts: &Drafts, key: &[u8], pending: &Pending, more: bool) {
        let change = drafts.change(pending);
        let record = Record {
            deadline: change.deadline,
            more,
            ..self.record(pending.effect, pending.origin, key)
        };
        match pending.offset.filter(|_| pending.effect == Effect::Patch) {
            Some(entry) => self.stage_patch(record, change.at, &change.bytes, entry),
            None => {
                self.tell_leases(key, Effect::Deadline);
                self.keep_hidden(key, None, pending.origin.stamp);
                self.log.stage(record);
            }
        }
    }

    /// The log has the group.
    pub(in crate::owner) fn link_drafts(&mut self, group: &Group) {
        for (found, _) in self.changed_entries(group) {
            self.write_changes(found.offset, &group.drafts.entries[&found.offset.0].changes);
            pass(FailPoint::GroupHalfApplied);
        }
    }

    /// Redoes the patches in place before all other records: a new owner takes the room after a value for free memory.
    pub(in crate::owner) fn redo_changes(&mut self, redo: &[u8]) {
        let mut entries = BTreeMap::<u64, Vec<Change>>::new();
        for (record, _) in records(redo)
            .flatten()
            .filter(|(record, _)| matches!(record.effect, Effect::Patch | Effect::Deadline))
        {
            let Some(found) = self.index.find(&self.map, self.index.hash(record.key), record.key) else {
                continue;
            };
            // A patch has the TTL too, so an earlier change of that is not needed.
            let is_in_place = record.patched_entry() == Some(found.offset.0) || entries.contains_key(&found.offset.0);
            if is_in_place && self.origin_of(&found) < record.origin() {
                entries.entry(found.offset.0).or_default().push(Change::of(&record));
            }
        }
        entries
            .iter()
            .for_each(|(&offset, changes)| self.write_changes(Offset(offset), changes));
    }

    /// A kill leaves the old stamp, and writing all changes again gives the same value.
    fn write_changes(&mut self, offset: Offset, changes: &[Change]) {
        let found = self.found_at(offset).expect("the entry is linked");
        let is_viewed = overwrites(&found, changes) && !self.shut_out_views(found.place.bucket, offset, found.meta);
        let copy = is_viewed.then(|| self.copy_for_changes(&found, changes)).flatten();
        let offset = copy.unwrap_or(offset);
        if copy.is_none() {
            self.index.begin_change(&mut self.map, found.place.bucket);
        }
        for change in changes {
            self.write_bytes(
                &Entry {
                    offset,
                    meta: self.map.meta(offset),
                    place: None,
                },
                change.at,
                &change.bytes,
            );
            pass(FailPoint::ValueOverwritten);
        }
        let last = changes.last().expect("a draft has a change");
        self.store_stamp(
            found.place,
            offset,
            (last.deadline != 0).then_some(last.deadline),
            last.origin,
        );
        if copy.is_some() {
            let key = self.key_at(offset).to_vec();
            return self.link((found.place, Some(found)), &key, offset);
        }
        self.evictor.touch(&self.hints, self.index.mark_at(found.place.at));
        self.turn_clock(changes.iter().map(|change| change.bytes.len() as u64).sum(), 0);
    }

    /// A view has begun since `settle_drafts`, and the commit can no longer evict or fail. So the copy may exceed the memory
    /// limit. None if the system has no memory for it: then that view sees the changes.
    fn copy_for_changes(&mut self, found: &Found, changes: &[Change]) -> Option<Offset> {
        let length = changes
            .iter()
            .map(|change| change.end() as u64)
            .fold(found.meta.value_bytes(), u64::max);
        let limits = (self.heap.page_limit, self.heap.page_bound);
        (self.heap.page_limit, self.heap.page_bound) = (u64::MAX, u64::MAX);
        let copy = self
            .heap
            .allocate(&mut self.map, found.meta.with_value_bytes(length).entry_bytes());
        (self.heap.page_limit, self.heap.page_bound) = limits;
        copy.ok()
            .inspect(|copy| self.map.copy(found.offset.at(), copy.at(), found.meta.entry_bytes()))
    }
}

/// Whether a view would see the changes. None reaches beyond the value's end.
fn overwrites(found: &Found, changes: &[Change]) -> bool {
    changes
        .iter()
        .any(|change| !change.bytes.is_empty() && (change.at as u64) < found.meta.value_bytes())
}
