//! Groups: several writes that take effect together, also through a kill.
//!
//! While a group is open its writes go to an overlay that only the owner's own lookups see: entries are written in the heap
//! but no index word points at them. Commit publishes all records in one store and then links; a kill before that leaves nothing, a kill
//! after it is redone from the log.

mod commit;
pub(super) mod libraries;
mod notices;
mod sweep;

use super::budget::admission::GroupAdmission;
use super::collections::rooted_at;
use super::budget::credit::MANY_WRITES;
use super::overlay::{Overlay, Pending};
use super::patch::drafts::Drafts;
use super::prepared::Written;
use super::Owner;
use crate::index::PREFETCHED;
use notices::Notices;
use protocol::Refused;
use shm::databases;
use shm::intents::Intents;
use shm::layout::*;
use shm::log::mark::Mark;
use shm::log::record::record_bytes;
use shm::log::sweep::Sweep;
use shm::log::Effect;
use shm::memory::OwnerMap;
use shm::parts::is_part_key;
use smallvec::SmallVec;
use std::collections::HashSet;

/// A later unit of the group replaces the record of a larger value, instead of adding one.
const KEPT_VALUE_BYTES_MAX: u64 = 16 << 10;

fn is_large(map: &OwnerMap, pending: &Pending, most: u64) -> bool {
    pending.offset.is_some_and(|offset| map.meta(offset).value_bytes() > most)
}

/// Whether a write ends the large collection whose root is pending. That root is logged too, because every host
/// frees the subkeys when it sees the root go.
fn removes_root(map: &OwnerMap, before: &Pending, next: Option<Offset>) -> bool {
    let id_at = |offset: Option<Offset>| rooted_at(map, offset?.0);
    id_at(before.offset).is_some_and(|id| id_at(next) != Some(id))
}

/// What restores the overlay. Added writes need no item: they are popped.
struct Undo {
    /// The overlay's length at the start.
    length: usize,
    replaced: SmallVec<Replaced, 4>,
}

struct Replaced {
    at: usize,
    before: Pending,
    /// The overlay's length at that time.
    length: usize,
}

/// A key and its write.
type Listed<'a> = (&'a [u8], Pending);

#[derive(Default)]
pub struct Group {
    pub(super) overlay: Overlay,
    pub(super) drafts: Drafts,
    notices: Notices,
    /// While a command of several writes runs inside the group.
    undo: Option<Undo>,
    /// The positions of the writes that the log gets, in the order of their stamps (`stage_group`).
    listed: Vec<usize>,
    /// Likewise for the writes of elements, which the trees' drafts have.
    listed_elements: Vec<usize>,
    /// If it is a part of a transaction over several shards.
    pub(super) mark: Option<Mark>,
    /// It runs after the group's writes are linked.
    pub(super) sweep: Option<Box<Sweep>>,
    /// At an active-active peer: the databases that it flushes or swaps, and the stamp before which the other peers empty them.
    pub(super) emptied: Vec<(u8, u64)>,
    /// Its records lie behind the log's head (`prepared.rs`).
    pub(super) written: Option<Written>,
    pub(super) admission: GroupAdmission,
    /// By database: the keys that it adds, less those that it deletes. Kept from the first DBSIZE on.
    added: Option<Box<[i64; databases::COUNT as usize]>>,
}

impl Group {
    pub(super) fn listed(&self) -> impl ExactSizeIterator<Item = Listed<'_>> + Clone {
        self.listed.iter().map(|&at| (self.overlay.key(at), self.overlay.writes[at].pending))
    }

    pub(super) fn intents(&self) -> Intents {
        if self.sweep.is_some() {
            return Intents::ALL;
        }
        let mut intents = Intents::default();
        let of_keys = self.listed.iter().filter(|&&at| !is_part_key(self.overlay.key(at)));
        of_keys.for_each(|&at| intents.add(self.overlay.writes[at].hash));
        intents
    }
}

impl Owner {
    pub fn in_group(&self) -> bool {
        self.group.is_some()
    }

    /// Whether the open group has done anything.
    pub fn has_writes(&self) -> bool {
        self.group.as_ref().is_some_and(|group| !group.overlay.writes.is_empty())
            || !self.collections.drafts.is_empty()
            || self.libraries.is_changed()
    }

    pub fn open_group(&mut self) {
        debug_assert!(self.group.is_none());
        // A unit that starts over may succeed.
        self.cancel_wait();
        let overlay = std::mem::take(&mut self.spare_overlay);
        self.group = Some(Group { overlay, ..Group::default() });
    }

    /// Another unit begins within the open group.
    pub fn next_unit(&mut self) {
        if let Some(group) = &mut self.group {
            group.overlay.unit_start = group.overlay.writes.len();
            group.admission.next_unit();
            group.notices.command_start = self.last_stamp;
        }
    }

    /// The bytes of records that fit into the log's ring as one group.
    pub fn group_bytes_max(&self) -> u64 {
        self.log.max_group_bytes()
    }

    /// The open group's latest write of a key.
    #[inline]
    pub(super) fn pending_write(&self, hash: u64, key: &[u8]) -> Option<Pending> {
        let overlay = &self.group.as_ref()?.overlay;
        overlay.find(hash, key).map(|at| overlay.writes[at].pending)
    }

    /// The key's pending entry is to be changed in place. False if it must not be, because an undo or an earlier unit needs it.
    pub(super) fn renew_pending(&mut self, key: &[u8], origin: Origin) -> bool {
        let event = self.event();
        let Some(Group { overlay, undo: None, .. }) = &mut self.group else { return false };
        let may_change = |&at: &usize| at >= overlay.unit_start || is_large(&self.map, &overlay.writes[at].pending, KEPT_VALUE_BYTES_MAX);
        let Some(at) = overlay.find(self.index.hash(key), key).filter(may_change) else { return false };
        let announced = self.keep_event(at);
        let pending = &mut self.group.as_mut().expect("a group is open").overlay.writes[at].pending;
        (pending.origin, pending.event, pending.announced) = (origin, event, announced);
        true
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

    /// Run `count` writes to the collection at `key` as one group.
    ///
    /// If the group is too large for the log or for /dev/shm, `writes` runs a second time, record by record. Only this shard's readers
    /// then find it atomic.
    pub fn several<T, E: From<Refused>>(
        &mut self,
        key: &[u8],
        count: usize,
        mut writes: impl FnMut(&mut Owner) -> Result<T, E>,
    ) -> Result<T, E> {
        if self.in_group() {
            return self.nested(writes);
        }
        if count <= 1 {
            return writes(self);
        }
        let is_long = count > MANY_WRITES;
        let outer = is_long.then(|| self.begin_long_write());
        self.open_group();
        let written = writes(self);
        // A trim does not know its length beforehand.
        let is_long = is_long || self.collections.drafts.writes.writes.len() > MANY_WRITES;
        let result = match written {
            Ok(_) if is_long && self.exceeds_frame() => None,
            Ok(value) => match self.commit_group() {
                Ok(()) => Some(Ok(value)),
                Err(Refused::GroupTooLarge) => None,
                Err(Refused::NoSpace) if is_long => None,
                Err(refused) => Some(Err(refused.into())),
            },
            Err(_) if outer.is_some() && self.has_lacked_space() => None,
            Err(error) => Some(Err(error)),
        };
        if self.in_group() {
            self.abandon_group();
        }
        outer.into_iter().for_each(|outer| self.end_credit(outer));
        result.unwrap_or_else(|| self.with_intents(self.intents_of(std::iter::once(key)), writes))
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
        group.undo = Some(Undo { length: group.overlay.writes.len(), replaced: SmallVec::new() });
        let savepoint = group.notices.savepoint();
        self.collections.drafts.begin_savepoint();
        let result = writes(self);
        self.end_savepoint(result.is_err());
        let Some(mut group) = self.group.take() else { return result };
        if result.is_err() {
            group.notices.roll_back(savepoint);
        }
        match group.undo.take() {
            Some(undo) if result.is_err() => self.roll_back(&mut group, &undo),
            Some(undo) => undo.replaced.iter().rev().for_each(|replaced| self.free_pending(Some(replaced.before))),
            None => {}
        }
        self.group = Some(group);
        result
    }

    /// Undo the writes of `nested`, the latest first.
    fn roll_back(&mut self, group: &mut Group, undo: &Undo) {
        let written = undo.replaced.iter().map(|replaced| replaced.at).chain(undo.length..group.overlay.writes.len());
        let undone = written.map(|at| group.overlay.writes[at].pending);
        undone.filter(Pending::is_change).for_each(|change| self.undo_changes(&mut group.drafts, &change));
        for replaced in undo.replaced.iter().rev() {
            (replaced.length..group.overlay.writes.len()).rev().for_each(|at| self.undo_write(group, at, None));
            self.undo_write(group, replaced.at, Some(replaced.before));
        }
        (undo.length..group.overlay.writes.len()).rev().for_each(|at| self.undo_write(group, at, None));
    }

    /// `before`: what the write has replaced. Without one, it is the overlay's last.
    fn undo_write(&mut self, group: &mut Group, at: usize, before: Option<Pending>) {
        group.added = None;
        let overlay = &mut group.overlay;
        let undone = overlay.writes[at].pending;
        match before {
            Some(before) => overlay.writes[at].pending = before,
            None => overlay.pop(),
        }
        self.free_pending(Some(undone));
    }

    /// Give each key its string, all or none. Nothing is looked up in between, so an open group's overlay is needed only inside one.
    pub fn put_strings<'a>(&mut self, mut pairs: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Result<(), Refused> {
        if self.in_group() {
            return self.nested(|owner| pairs.try_for_each(|(key, value)| owner.put(key, Kind::String, value, 0).map(drop)));
        }
        let pairs: SmallVec<(&[u8], &[u8]), PREFETCHED> = pairs.collect();
        if self.overwrite_all(&pairs) {
            return Ok(());
        }
        pairs.iter().for_each(|(key, _)| self.expire_if_due(key));
        self.expect_room(pairs.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum())?;
        let mut entries: Vec<(&[u8], Offset)> = Vec::with_capacity(pairs.len());
        let written = pairs.iter().try_for_each(|(key, value)| {
            entries.push((key, self.new_entry(key, Kind::String, value, 0, self.coming_origin(), None)?));
            Ok(())
        });
        let bytes = |owner: &Owner| {
            let bytes = |(key, offset): &(&[u8], Offset)| record_bytes(key.len(), owner.logged_bytes(*offset));
            entries.iter().map(bytes).sum()
        };
        if let Err(refused) = written.and_then(|()| self.reserve(entries.len(), bytes)) {
            entries.iter().for_each(|(_, offset)| self.free_entry(*offset));
            self.release_reserved();
            return Err(refused);
        }
        // A key that is named twice is new only once.
        let mut named = self.notifies().then(HashSet::new);
        // Their stamps are larger than those of what was evicted for them.
        let writes: Vec<(&[u8], Pending)> = entries
            .into_iter()
            .map(|(key, offset)| {
                let origin = self.next_origin();
                self.map.set_stamp(offset, origin.stamp);
                let announced = named.as_mut().is_some_and(|named| !named.insert(key)).then_some(true);
                (key, Pending { announced, ..Pending::new(Some(offset), origin, Effect::Set, self.event()) })
            })
            .collect();
        self.commit_writes(&writes);
        Ok(())
    }

    /// Delete keys, as one group unless there is no memory for its records; how many there were.
    pub fn remove_all(&mut self, keys: &[&[u8]]) -> usize {
        let bytes: u64 = keys.iter().map(|key| record_bytes(key.len(), 0)).sum();
        let remove = |owner: &mut Owner| keys.iter().filter(|key| owner.remove(key)).count();
        if keys.len() == 1 || self.in_group() {
            return remove(self);
        }
        if self.keeps_tombstones() || bytes > self.log.max_group_bytes() {
            // A deletion is never refused for memory.
            let removed = self.grouped(|owner| Ok::<_, Refused>(remove(owner)));
            return removed.unwrap_or_else(|_| self.together(keys.iter().copied(), remove));
        }
        let mut named = HashSet::with_capacity(keys.len());
        let mut writes: Vec<(&[u8], Pending)> = Vec::with_capacity(keys.len());
        for &key in keys {
            self.tell_leases(key, Effect::Delete);
            if self.lookup(key).is_some() && named.insert(key) {
                writes.push((key, Pending::new(None, self.next_origin(), Effect::Delete, self.event())));
            }
        }
        if !writes.is_empty() {
            self.commit_writes(&writes);
        }
        writes.len()
    }

    fn free_pending(&mut self, pending: Option<Pending>) {
        if let Some(offset) = pending.and_then(|pending| pending.own_entry()) {
            self.free_entry(offset);
        }
    }

    pub(super) fn pend(&mut self, key: &[u8], offset: Option<Offset>, origin: Origin, effect: Effect) {
        self.add_write(key, Pending::new(offset, origin, effect, self.event()));
    }

    fn add_write(&mut self, key: &[u8], mut pending: Pending) {
        let (hash, offset) = (self.index.hash(key), pending.offset);
        self.index.prefetch(&self.map, hash);
        let is_counted = self.group.as_ref().is_some_and(|group| group.added.is_some()) && !is_part_key(key);
        let existed = is_counted.then(|| self.pending_write(hash, key).map_or_else(|| self.is_stored(hash, key), |write| write.offset.is_some()));
        let group = self.group.as_mut().expect("a group is open");
        if let (Some(added), Some(existed)) = (&mut group.added, existed) {
            added[databases::number_of(key)] += i64::from(offset.is_some()) - i64::from(existed);
        }
        let overlay = &mut group.overlay;
        let latest = overlay.find(hash, key);
        match latest.map(|at| (at, &mut overlay.writes[at].pending)) {
            Some((at, before))
                if (at >= overlay.unit_start || is_large(&self.map, before, KEPT_VALUE_BYTES_MAX))
                    && !before.is_change()
                    && !removes_root(&self.map, before, offset) =>
            {
                pending.existed = before.existed;
                pending.announced = self.keep_event(at);
                let Group { overlay, undo, .. } = self.group.as_mut().expect("a group is open");
                let before = std::mem::replace(&mut overlay.writes[at].pending, pending);
                match undo {
                    Some(undo) => undo.replaced.push(Replaced { at, before, length: overlay.writes.len() }),
                    None => self.free_pending(Some(before)),
                }
            }
            earlier => {
                pending.existed = earlier.map(|(_, earlier)| earlier.offset.is_some());
                overlay.push(hash, key, pending);
            }
        }
    }

    /// Whether the open group has done something to the key.
    #[inline]
    pub fn is_waiting(&self, key: &[u8]) -> bool {
        self.in_group() && self.pending_write(self.index.hash(key), key).is_some()
    }

    /// The keys that the open group has created, with their kinds. The index has no live entry for them.
    pub fn waiting_keys(&self) -> Vec<(Vec<u8>, u8)> {
        let Some(group) = &self.group else { return Vec::new() };
        let live = group.overlay.latest().filter_map(|(key, write)| {
            let entry = self.pending_entry(write.pending.offset?);
            let is_linked = || self.is_there(self.index.find(&self.map, write.hash, key).as_ref());
            (!entry.meta.is_part() && !self.is_expired(&entry) && !is_linked()).then(|| (key.to_vec(), entry.meta.kind_code()))
        });
        live.collect()
    }

    /// The kind of a linked key as the open group sees it. None if the group has deleted it.
    #[inline]
    pub fn visible_kind(&self, key: &[u8], linked: Meta) -> Option<u8> {
        let Some(pending) = self.in_group().then(|| self.pending_write(self.index.hash(key), key)).flatten() else {
            return Some(linked.kind_code());
        };
        let entry = self.pending_entry(pending.offset?);
        (!self.is_expired(&entry)).then_some(entry.meta.kind_code())
    }

    fn is_stored(&self, hash: u64, key: &[u8]) -> bool {
        let found = self.index.find(&self.map, hash, key);
        found.is_some_and(|found| !(found.meta.has_deadline() && found.meta.is_tombstone()))
    }

    fn added_keys(&self) -> [i64; databases::COUNT as usize] {
        let mut added = [0; databases::COUNT as usize];
        let Some(group) = &self.group else { return added };
        if let Some(known) = &group.added {
            return **known;
        }
        for (key, write) in group.overlay.latest().filter(|(key, _)| !is_part_key(key)) {
            added[databases::number_of(key)] += i64::from(write.pending.offset.is_some()) - i64::from(self.is_stored(write.hash, key));
        }
        added
    }

    /// How many keys there are, as the open group sees it.
    pub fn visible_keys(&self) -> u64 {
        self.keys().saturating_add_signed(self.added_keys().iter().sum())
    }

    /// The same for one database.
    pub fn visible_keys_in(&mut self, database: usize) -> u64 {
        if self.has_databases() || self.is_sharded() {
            // Only the walk after an attach counts by database and slot. `tick` reports a damaged region.
            let _ = self.finish_walk();
        }
        let added = self.added_keys();
        self.group.iter_mut().for_each(|group| group.added = Some(Box::new(added)));
        let stored = match self.has_databases() {
            true => self.served_databases()[database][0],
            false => self.keys() * u64::from(database == 0),
        };
        stored.saturating_add_signed(added[database])
    }

    fn linked(&self, key: &[u8]) -> Option<Offset> {
        self.index
            .find(&self.map, self.index.hash(key), key)
            .map(|found| found.offset)
    }

    pub fn abandon_group(&mut self) {
        self.end_script_effects(false);
        self.drop_others();
        self.unwrite_group();
        let Some(Group { overlay, .. }) = self.group.take() else { return };
        self.end_group_operands();
        self.release_reserved();
        self.end_drafts(false);
        overlay.writes.iter().for_each(|write| self.free_pending(Some(write.pending)));
        self.spare_overlay = overlay.recycled();
    }
}
