//! Replay applies the records of another host or of the disk, each only if it is newer than the key's entry. Records keep their
//! stamp and node, in the entry and in this shard's log. Groups stay atomic.

use super::budget::admission::Reserve;
use super::budget::room::LARGE_COMMAND_BYTES;
use super::collections::replay::is_element;
use super::{Entry, Owner};
use crate::index::{Found, PREFETCHED};
use protocol::Refused;
use shm::layout::*;
use shm::log::record::{record_bytes, records, Effect, Record, HEADER_BYTES};
use shm::log::sweep::Sweep;
use shm::log::Body;
use std::collections::VecDeque;

/// New memory is prefaulted only for at least this many bytes of records, because fewer may leave most of it unused.
const PREFAULT_BYTES_MIN: usize = 16 << 10;

#[derive(Debug)]
pub enum ApplyError {
    Corrupt(usize, &'static str),
    Refused(Refused),
    /// The record only refers to a value in the sender's region.
    Reference,
    /// A splice was made for another version of its value, so records before it are missing.
    Gap,
}

impl std::fmt::Display for ApplyError {
    fn fmt(&self, out: &mut std::fmt::Formatter) -> std::fmt::Result {
        match self {
            ApplyError::Corrupt(at, what) => write!(out, "the record at byte {at} is corrupt: {what}"),
            ApplyError::Refused(refused) => write!(out, "a record cannot be applied: {refused:?}"),
            ApplyError::Gap => write!(
                out,
                "a record changes another version of its collection: earlier records are missing"
            ),
            ApplyError::Reference => write!(out, "a set_ref record has no value: fetch it from its region first"),
        }
    }
}

impl From<Refused> for ApplyError {
    fn from(refused: Refused) -> ApplyError {
        ApplyError::Refused(refused)
    }
}

impl Owner {
    /// Replay records, and log those that take effect. Returns their number.
    pub fn apply(&mut self, data: &[u8]) -> Result<u64, ApplyError> {
        self.set_time();
        self.refresh_served();
        self.publish_syncs();
        // The writer may have used its memory reserve for these records, so this shard may too.
        let outer = self.grant_reserve(Reserve::All);
        self.begin_loading();
        let effective = self.replay_all(data);
        self.end_admission(outer);
        self.end_loading();
        // No housekeeping runs during a load, and other shards may need the memory.
        while self.is_loading() && self.free_dying() {}
        self.set_event(0);
        self.publish_gauges();
        effective
    }

    fn replay_all(&mut self, data: &[u8]) -> Result<u64, ApplyError> {
        let mut effective = 0;
        let mut group: Vec<Record> = Vec::new();
        let mut start = 0;
        self.replay_each(data, |owner, record, end| {
            if end <= start {
                return Ok(());
            }
            owner.admit_loaded(&record);
            let may_be_trim = record.more && record.effect == Effect::Delete && group.is_empty();
            if let Some((bytes, count)) = may_be_trim.then(|| owner.replay_trim(&data[start..])).flatten() {
                (start, effective) = (start + bytes, effective + count);
                return Ok(());
            }
            let single = !record.more && group.is_empty();
            check(&record, std::mem::replace(&mut start, end), single)?;
            if single {
                effective += owner.displacing_stale(|owner| owner.replay(&record))? as u64;
                return Ok(());
            }
            group.push(record);
            if !record.more {
                effective += owner.displacing_stale(|owner| owner.replay_group(&group))?;
                group.clear();
            }
            Ok(())
        })?;
        if !group.is_empty() {
            return Err(ApplyError::Corrupt(start, "the records end in the middle of a group"));
        }
        Ok(effective)
    }

    #[inline]
    pub(super) fn replay_each<'a>(
        &mut self,
        data: &'a [u8],
        replay: impl FnMut(&mut Owner, Record<'a>, usize) -> Result<(), ApplyError>,
    ) -> Result<(), ApplyError> {
        self.heap.prefaults = data.len() >= PREFAULT_BYTES_MIN;
        let result = self.replay_prefetched(data, replay);
        self.heap.prefaults = false;
        result
    }

    /// Replay the records in small batches, prefetching the buckets of the next batch but one, and the entries of the next.
    #[inline]
    fn replay_prefetched<'a>(
        &mut self,
        data: &'a [u8],
        mut replay: impl FnMut(&mut Owner, Record<'a>, usize) -> Result<(), ApplyError>,
    ) -> Result<(), ApplyError> {
        let mut ahead = VecDeque::with_capacity((data.len() / HEADER_BYTES as usize).min(3 * PREFETCHED));
        let (mut at, mut damage, mut due) = (0, None, 0);
        loop {
            let known = ahead.len();
            while at < data.len() && damage.is_none() && ahead.len() < known + PREFETCHED {
                match Record::decode(&data[at..]) {
                    Ok((record, length)) => {
                        at += length;
                        ahead.push_back((record, at, self.index.hash(record.key)));
                    }
                    Err(what) => damage = Some(ApplyError::Corrupt(at, what)),
                }
            }
            if ahead.is_empty() {
                return damage.map_or(Ok(()), Err);
            }
            for &(_, _, hash) in ahead.range(known..) {
                self.index.prefetch(&self.map, hash);
                self.hints.prefetch(self.index.marks_of(hash));
            }
            for &(_, _, hash) in ahead.range(due..known) {
                self.index.prefetch_behind(&self.map, &self.hints, hash);
            }
            for (record, end, _) in ahead.drain(..due) {
                replay(self, record, end)?;
            }
            due = known - due;
        }
    }

    /// Advance the shard's clock to this record's stamp, and return its previous value.
    #[inline]
    fn begin_record(&mut self, record: &Record) -> u64 {
        self.set_event(record.event);
        let newest = self.last_stamp;
        if record.stamp > newest {
            // Later stamps of this shard must be larger than all that it has seen.
            self.last_stamp = record.stamp;
            self.map.store(header::LAST_STAMP, record.stamp);
        }
        newest
    }

    pub(super) fn replay(&mut self, record: &Record) -> Result<bool, ApplyError> {
        let result = match record.body() {
            Body::Write | Body::PermitGap if !self.is_dropped_root(record) => self.replay_write(record),
            // Only the commit of a group can execute these.
            Body::Write
            | Body::PermitGap
            | Body::Sweep(_)
            | Body::PatternDeletion(_)
            | Body::UnknownSweep(_)
            | Body::Libraries(_) => {
                return Ok(self.replay_group(&[*record])? > 0);
            }
            Body::Flush(_) => {
                let newest = self.begin_record(record);
                Ok(self.replay_flush(record, newest))
            }
            Body::CollectionTombstone(collection) => {
                self.begin_record(record);
                Ok(!self.comes_too_late(record) && self.replay_collection_tombstone(collection, record.origin()))
            }
            Body::Mark(_) | Body::Notice(_) => {
                self.begin_record(record);
                Ok(false)
            }
        };
        self.end_group_operands();
        result
    }

    #[inline]
    fn replay_write(&mut self, record: &Record) -> Result<bool, ApplyError> {
        self.begin_record(record);
        if self.comes_too_late(record) {
            return Ok(false);
        }
        if let Some(is_effective) = is_element(record).then(|| self.replay_element(record)).transpose()?.flatten() {
            return Ok(is_effective);
        }
        let origin = record.origin();
        self.prepare_for_root(record);
        let found = self.index.find(&self.map, self.index.hash(record.key), record.key);
        if self.ignores(record, found.as_ref()) {
            return Ok(false);
        }
        if let Some(found) = &found {
            if self.confirms(found, record) {
                self.clear_stale(found);
                return Ok(false);
            }
            if !self.gives_way(found, record) {
                return Ok(false);
            }
        }
        match record.effect {
            Effect::Set => {
                if found.is_some_and(|found| self.replay_over(&found.into(), record)) {
                    return Ok(true);
                }
                let overruled = found.is_some_and(|found| self.overrules(&found, origin));
                // If the old entry is deleted to make room, that deletion must be older than the record.
                let before = Origin {
                    stamp: origin.stamp.saturating_sub(1),
                    ..origin
                };
                let offset = self.new_entry(
                    record.key,
                    record.kind,
                    record.value,
                    record.deadline,
                    origin,
                    Some(Some(before)),
                )?;
                self.map.set_stamp(offset, record.stamp);
                if overruled {
                    let origin = self.next_origin();
                    self.stage_delete(record.key, Effect::Delete, origin, false);
                    self.log.commit();
                }
                self.hold_slot(record.key);
                self.put_entry(
                    record.key,
                    record.value,
                    offset,
                    origin,
                    record.deadline,
                    found.is_some() || self.keeps_tombstones(),
                )?;
            }
            Effect::Delete | Effect::Expired | Effect::Evicted => match found {
                Some(found) if self.overrules(&found, origin) => self.erase(&found, record.effect),
                Some(found) => {
                    let buries = self.leaves_tombstone(record.effect) || self.resolves_conflicts();
                    if self.keeps_tombstones() && !buries {
                        self.note_forgotten(self.map.stamp(found.offset));
                    }
                    self.erase_as(&found, record.effect, origin, buries);
                }
                None => {
                    self.tell_leases(record.key, record.effect);
                    return Ok(self.leaves_tombstone(record.effect) && self.bury_unknown(record));
                }
            },
            Effect::Deadline => match found {
                Some(found) if found.meta.has_deadline() && !found.meta.is_tombstone() => {
                    if !self.map.can_restamp(found.offset, origin) {
                        let value = self.value(&found.into()).to_vec();
                        return self.replay(&Record {
                            effect: Effect::Set,
                            kind: Kind::String,
                            value: &value,
                            ..*record
                        });
                    }
                    self.change_deadline(record.key, found.place, found.offset, record.deadline, origin);
                }
                _ => return Ok(false),
            },
            Effect::Patch => match found {
                Some(found) if found.meta.kind_code() == Kind::String as u8 => {
                    if found.meta.is_short() || !self.replay_patch(found, record)? {
                        // A Set can reuse the memory of the old value.
                        let (value, deadline) = self.value_with(&found.into(), record);
                        return self.replay(&Record {
                            effect: Effect::Set,
                            kind: Kind::String,
                            deadline,
                            value: &value,
                            ..*record
                        });
                    }
                }
                _ => return Ok(false),
            },
            Effect::Splice => {
                let Some(found) = found.filter(|found| !found.meta.is_tombstone()) else {
                    return Ok(false);
                };
                let value = self.spliced(&found.into(), record)?;
                return self.replay(&Record {
                    effect: Effect::Set,
                    value: &value,
                    ..*record
                });
            }
            Effect::Changed => match found {
                Some(found) if self.is_large_root(&found) => self.change_root(record.key, &found, origin),
                _ => return Ok(false),
            },
            Effect::Flush | Effect::SetRef | Effect::Group => unreachable!("handled above, or refused by `check`"),
        }
        Ok(true)
    }

    /// True if the key's slot was flushed, or its collection deleted, after the record was made, or if this shard has dropped that collection.
    #[inline]
    pub(super) fn comes_too_late(&self, record: &Record) -> bool {
        !self.has_one_writer() && (self.flush_marks.refuse(record.key, record.origin()) || self.is_for_deleted_subkey(record))
            || self.is_for_dropped_subkey(record)
    }

    /// Whether the record replaces its key's entry, because that is older or a full sync has flagged it as stale.
    #[inline]
    pub(super) fn gives_way(&self, found: &Found, record: &Record) -> bool {
        if self.is_void(found.meta) {
            !record.effect.keeps_value()
        } else {
            let origin = self.origin_of(found);
            origin < record.origin() || origin == record.origin() && self.follows_hiding(found, record)
        }
    }

    /// Whether a full sync's record equals the stale entry. Values are compared too, because a replaced primary and its successor
    /// may have given one stamp to different values.
    #[inline]
    pub(super) fn confirms(&self, found: &Found, record: &Record) -> bool {
        if !found.meta.is_stale() || record.effect != Effect::Set || self.origin_of(found) != record.origin() {
            return false;
        }
        let entry = Entry {
            offset: found.offset,
            meta: found.meta,
            place: None,
        };
        // Peers never give one origin to two values, but may store one value in two forms.
        self.is_active_active()
            || entry.meta.kind_code() == record.kind as u8
                && self.value(&entry) == record.value
                && self.deadline(&entry) == record.deadline
    }

    /// Whether a full sync's record replaces a newer stale entry. A deletion is then logged first, or this shard's own replicas
    /// would ignore the record. Peers never do this: the deletion would remove other peers' writes.
    fn overrules(&self, found: &Found, origin: Origin) -> bool {
        self.has_one_writer() && found.meta.is_stale() && self.origin_of(found) >= origin
    }

    // ------------------------------------------------------------ groups

    /// Replay a group atomically, or record by record if the log or /dev/shm is too small for it.
    pub(super) fn replay_group(&mut self, group: &[Record]) -> Result<u64, ApplyError> {
        group.iter().for_each(|record| self.prepare_for_root(record));
        let bytes: u64 = group
            .iter()
            .map(|record| record_bytes(record.key.len(), record.value.len()))
            .sum();
        // A large group may exceed the memory limit until it has freed what it replaces, as it did at its writer.
        let is_large = bytes > LARGE_COMMAND_BYTES;
        let credit = if is_large && self.is_within_reserve() { 2 * bytes } else { 0 };
        let result = self.with_credit(credit, |owner| {
            owner.open_group();
            let effective = owner.replay_into_group(group, false).inspect_err(|_| owner.abandon_group())?;
            Ok(owner.commit_group().map(|()| effective)?)
        });
        match result {
            Err(ApplyError::Refused(Refused::GroupTooLarge | Refused::NoSpace)) if is_large && group.len() > 1 => self
                .together(group.iter().map(|record| record.key), |owner| {
                    group.iter().try_fold(0, |sum, record| Ok(sum + owner.replay(record)? as u64))
                }),
            result => result,
        }
    }

    /// Replay this shard's part of a replicated cross-shard transaction into the open atomic group.
    pub(crate) fn replay_part(&mut self, data: &[u8]) -> Result<u64, ApplyError> {
        self.publish_syncs();
        let decoded = records(data).map(|item| item.map(|(record, _)| record));
        let group: Vec<Record> = decoded
            .collect::<Result<_, _>>()
            .map_err(|(at, what)| ApplyError::Corrupt(at, what))?;
        for record in &group {
            check(record, 0, false)?;
            self.prepare_for_root(record);
        }
        let result = self.replay_into_group(&group, true);
        self.set_event(0);
        result
    }

    /// Replay records into the open transaction, and count the writes that take effect. `is_complete` lets crash recovery finish
    /// a FLUSHALL, FLUSHDB or SWAPDB on all served slots.
    fn replay_into_group(&mut self, group: &[Record], is_complete: bool) -> Result<u64, ApplyError> {
        let mut effective = 0;
        for coming in group.chunks(PREFETCHED) {
            if coming.len() > 2 {
                self.prefetch_hashes(coming.iter().map(|record| self.index.hash(record.key)).collect());
            }
            for record in coming {
                self.begin_record(record);
                match record.body() {
                    Body::Sweep(sweep) if record.node == 0 => self.add_sweep(Sweep { is_complete, ..sweep })?,
                    // An active-active peer's sweep is replayed from the records of its keys, each of which may have a conflict.
                    Body::Sweep(_) | Body::PatternDeletion(_) | Body::UnknownSweep(_) | Body::Mark(_) => {}
                    Body::Libraries(libraries) => self.replay_libraries(record, libraries)?,
                    _ if self.comes_too_late(record) => {}
                    Body::Notice(write) => self.replay_notice(&write),
                    Body::Write if is_element(record) => effective += u64::from(self.replay_element(record)? == Some(true)),
                    Body::Write | Body::PermitGap | Body::CollectionTombstone(_) => {
                        effective += self.replay_in_group(record)? as u64
                    }
                    Body::Flush(_) => unreachable!("refused by `check`"),
                }
                self.adopt_announced(record);
            }
        }
        Ok(effective)
    }

    fn replay_in_group(&mut self, record: &Record) -> Result<bool, ApplyError> {
        let origin = record.origin();
        // A group may have several records of one key, and this shard logs each of them.
        self.next_unit();
        let hash = self.index.hash(record.key);
        let (pending, found) = (
            self.pending_write(hash, record.key),
            self.index.find(&self.map, hash, record.key),
        );
        match (&pending, &found) {
            (None, found) if self.ignores(record, found.as_ref()) => return Ok(false),
            (Some(pending), _) if pending.origin >= origin => return Ok(false),
            (None, Some(found)) if self.confirms(found, record) => {
                self.clear_stale(found);
                return Ok(false);
            }
            (None, Some(found)) if !self.gives_way(found, record) => return Ok(false),
            (None, Some(found)) if self.overrules(found, origin) => self.erase(found, Effect::Delete),
            _ => {}
        }
        match record.effect {
            Effect::Set if self.is_dropped_root(record) => {
                // The peer that wrote the root may have freed subkeys for this shard's eviction, so it has to evict the key too.
                let origin = if self.is_loading() { origin } else { self.next_origin() };
                self.hold_slot(record.key);
                self.pend(record.key, None, origin, Effect::Evicted);
            }
            Effect::Set => {
                let offset = self.new_entry(record.key, record.kind, record.value, record.deadline, origin, None)?;
                self.map.set_stamp(offset, record.stamp);
                self.hold_slot(record.key);
                self.pend(record.key, Some(offset), origin, Effect::Set);
            }
            Effect::Delete | Effect::Expired | Effect::Evicted => {
                self.tell_leases(record.key, record.effect);
                let there = pending.map_or(found.is_some(), |pending| pending.offset.is_some());
                if self.keeps_tombstones() {
                    self.hold_slot(record.key);
                }
                self.pend(record.key, None, origin, record.effect);
                return Ok(there || self.keeps_tombstones());
            }
            Effect::Deadline | Effect::Changed | Effect::Patch | Effect::Splice => {
                let entry = match pending {
                    Some(pending) => pending.offset.map(|offset| self.pending_entry(offset)),
                    None => found.filter(|found| !found.meta.is_tombstone()).map(Entry::from),
                };
                let Some(entry) = entry else { return Ok(false) };
                self.note_operand(record.key);
                let kind = entry.meta.kind();
                let (value, deadline) = match record.effect {
                    Effect::Patch if kind != Kind::String => return Ok(false),
                    Effect::Patch if entry.meta.is_short() => self.value_with(&entry, record),
                    Effect::Patch => {
                        let (at, bytes) = record.patch().expect("it was checked");
                        self.patch_pending(record.key, &entry, at, bytes, Some(origin))?;
                        return Ok(true);
                    }
                    Effect::Splice => (self.spliced(&entry, record)?, record.deadline),
                    Effect::Changed => (self.value(&entry).to_vec(), self.deadline(&entry)),
                    _ if self.draft_deadline(record.key, &entry, record.deadline, Some(origin)) => return Ok(true),
                    _ => (self.value(&entry).to_vec(), record.deadline),
                };
                let offset = self.new_entry(record.key, kind, &value, deadline, origin, None)?;
                self.map.set_stamp(offset, record.stamp);
                self.pend(record.key, Some(offset), origin, Effect::Set);
            }
            Effect::Flush | Effect::SetRef | Effect::Group => unreachable!("refused by `check`"),
        }
        Ok(true)
    }
}

/// Refuse a record that no worker writes, or that cannot be applied here. `single` says that it is in no group.
#[inline]
pub(super) fn check(record: &Record, at: usize, single: bool) -> Result<(), ApplyError> {
    if record.kind == Kind::Tombstone {
        return Err(ApplyError::Corrupt(at, "its value is a tombstone"));
    }
    // The shard's clock would adopt it, and then overflow.
    if record.stamp > i64::MAX as u64 {
        return Err(ApplyError::Corrupt(at, "its stamp is thousands of years ahead"));
    }
    match record.effect {
        Effect::Set if record.kind.whole().is_some() != is_element(record) => Err(ApplyError::Corrupt(
            at,
            "only an element of a collection may have a subkey, and it must have one",
        )),
        Effect::SetRef | Effect::Group => Err(ApplyError::Reference),
        Effect::Patch if record.patch().is_none() => Err(ApplyError::Corrupt(at, "it changes no string")),
        Effect::Splice if !record.kind.is_collection() => Err(ApplyError::Corrupt(at, "it changes no collection")),
        Effect::Flush if !single => Err(ApplyError::Corrupt(at, "a flush cannot be part of a group")),
        Effect::Flush if !matches!(record.value.len(), 0 | shm::slots::SlotSet::BYTES) => {
            Err(ApplyError::Corrupt(at, "the scope of its flush is no slot bitmap"))
        }
        _ => Ok(()),
    }
}
