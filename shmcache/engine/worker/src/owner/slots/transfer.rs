//! What a slot move asks of a shard: the barrier, imports and drops (docs/internals/slot-moves.md).
//!
//! A drop logs two flush records. DROPPING lets every host of the replica set delete the slots' entries in slices,
//! without records. DROPPED is an ordinary flush that deletes the rest, so a kill or a missed DROPPING loses nothing.

use crate::owner::{ApplyError, Owner};
use protocol::{Fail, Refused, WRONG_SET};
use shm::events::{DROPPED, DROPPING, IMPORTED};
use shm::layout::Origin;
use shm::log::{Body, Effect, Record};
use shm::slots::{slot_of, SlotSet};
use std::time::{Duration, Instant};

/// Buckets walked between two looks at the clock.
const SLICE_BUCKETS: u64 = 32;
const BUCKETS_AHEAD: u64 = 4;
/// Names tried for a key of the moving slots. Every slot has several among them.
const COPY_END_KEYS_MAX: u32 = 1 << 20;
/// Newer than every entry.
const LATEST: Origin = Origin {
    stamp: u64::MAX,
    node: 0,
};

pub(super) struct Dropping {
    slots: SlotSet,
    /// Where the walk goes on. It goes round until the slots are empty, so the index may shrink meanwhile.
    bucket: u64,
}

impl Owner {
    /// From now on the log gets no write, expiry or eviction in these slots. Fails if one of them is served.
    pub fn barrier(&mut self, slots: &SlotSet) -> Result<(), Fail> {
        if self.in_group() || self.prepared() != 0 {
            return Err(Refused::Unavailable.into());
        }
        self.set_time();
        self.refresh_served();
        let served = self
            .slots
            .served
            .as_ref()
            .map_or_else(|| slots.clone(), |served| served.and(slots));
        let first = served.iter().next();
        first.map_or(Ok(()), |slot| {
            Err(Fail::new(WRONG_SET, format!("this node still serves slot {slot}")))
        })
    }

    /// This shard's part of slots that are not served, if the shard may log records of its own.
    fn admit_transfer(&mut self, slots: &SlotSet) -> Result<SlotSet, Fail> {
        self.barrier(slots)?;
        if self.is_replica() || self.lease_epoch() == 0 {
            return Err(Fail::new("UNAVAILABLE", "this node takes no writes at present; not executed"));
        }
        Ok(self.slots.owned.as_ref().map_or_else(|| slots.clone(), |own| own.and(slots)))
    }

    /// Apply another replica set's records of these slots, and skip all others. Returns how many took effect.
    ///
    /// The policy may evict keys of served slots for them. No client reads the slots, so a group need not be atomic.
    /// An import without records ends a copy: see `log_copy_end`.
    pub fn import(&mut self, data: &[u8], slots: &SlotSet) -> Result<u64, Fail> {
        let own = self.admit_transfer(slots)?;
        if self.dropping().is_some_and(|dropping| !dropping.and(&own).is_empty()) {
            return Err(Fail::err("these slots are still being dropped"));
        }
        let effective = match data {
            [] => self.log_copy_end(&own).map(|()| 0),
            _ => self.import_records(data, slots, &own),
        };
        self.set_event(0);
        self.publish_gauges();
        effective.map_err(|error| match error {
            ApplyError::Refused(Refused::OutOfMemory | Refused::LargerThanMemory) => {
                let (shard, used, limit) = (self.shard().0, self.used_bytes(), self.memory_bytes());
                Fail::new(
                    "OOM",
                    format!("the target has no room for the moving keys: its shard {shard} uses {used} of {limit} bytes"),
                )
            }
            ApplyError::Refused(refused) => refused.into(),
            other => Fail::err(other.to_string()),
        })
    }

    /// Log a write with a new stamp that leaves the data as they are.
    ///
    /// After a reboot of a replica set, the node with the newest stamp leads. Imported records keep their old stamps, so a
    /// node with half of a copy could tie with the others. Only effective records reach a replica's log, hence the pair.
    fn log_copy_end(&mut self, own: &SlotSet) -> Result<(), ApplyError> {
        if own.is_empty() {
            return Ok(());
        }
        let is_unused = |key: &Vec<u8>| own.has(slot_of(key)) && self.index.find(&self.map, self.index.hash(key), key).is_none();
        let mut keys = (0..COPY_END_KEYS_MAX).map(|number| format!("shmcache:moved:{number}").into_bytes());
        let Some(key) = keys.find(is_unused) else { return Ok(()) };
        for effect in [Effect::Set, Effect::Delete] {
            let origin = self.next_origin();
            let outcome = self.replay(&Record {
                event: IMPORTED,
                ..self.record(effect, origin, &key)
            });
            // A full shard must not fail a move for this.
            if let Err(ApplyError::Refused(_)) = outcome {
                break;
            }
            outcome?;
        }
        Ok(())
    }

    fn import_records(&mut self, data: &[u8], slots: &SlotSet, own: &SlotSet) -> Result<u64, ApplyError> {
        let (mut effective, mut start) = (0, 0);
        self.replay_each(data, |owner, record, end| {
            let at = std::mem::replace(&mut start, end);
            crate::owner::apply::check(&record, at, true)?;
            let mut record = Record {
                event: IMPORTED,
                more: false,
                ..record
            };
            let scope;
            let slot = slot_of(record.key);
            match record.body() {
                Body::Flush(bitmap) => {
                    scope = SlotSet::of_scope(bitmap).and(own);
                    if scope.is_empty() {
                        return Ok(());
                    }
                    record.value = scope.bytes();
                }
                Body::Mark(_) | Body::Sweep(_) | Body::PatternDeletion(_) | Body::UnknownSweep(_) => return Ok(()),
                _ if !slots.has(slot) => return Ok(()),
                _ if !own.has(slot) => return Err(ApplyError::Corrupt(at, "its key belongs to another shard")),
                // The source has counted them.
                Body::Write if matches!(record.effect, Effect::Expired | Effect::Evicted) => record.effect = Effect::Delete,
                Body::Write | Body::Libraries(_) | Body::Notice(_) | Body::CollectionTombstone(_) | Body::PermitGap => {}
            }
            effective += u64::from(owner.replay(&record)?);
            Ok(())
        })?;
        Ok(effective)
    }

    /// Delete entries of these slots for about `budget`. True when none is left; until then it is to be repeated.
    pub fn drop_slots(&mut self, slots: &SlotSet, budget: Duration) -> Result<bool, Fail> {
        let own = self.admit_transfer(slots)?;
        if own.is_empty() {
            return Ok(true);
        }
        if !self.is_vacant(&own) && !self.holds_only(&own) {
            if self.dropping().is_none_or(|dropping| !own.without(dropping).is_empty()) {
                self.log_drop(DROPPING, &own);
            }
            let begun = Instant::now();
            while (self.walk_slice(SLICE_BUCKETS).map_err(Fail::err)? || self.drop_some()) && begun.elapsed() < budget {}
            self.publish_gauges();
            return Ok(false);
        }
        self.log_drop(DROPPED, &own);
        self.publish_gauges();
        Ok(true)
    }

    fn log_drop(&mut self, event: u8, slots: &SlotSet) {
        let origin = self.next_origin();
        self.flush_as(origin, slots.bytes(), true, event);
    }

    /// Whether a replica has to keep up with its primary's drop: the rest would be deleted at once.
    pub(in crate::owner) fn follows_drop(&self) -> bool {
        self.is_replica() && self.dropping().is_some()
    }

    fn dropping(&self) -> Option<&SlotSet> {
        Some(&self.slots.cluster.as_ref()?.dropping.as_ref()?.slots)
    }

    /// The effect of a DROPPING record.
    pub(in crate::owner) fn begin_drop(&mut self, slots: SlotSet) {
        if let Some(cluster) = &mut self.slots.cluster {
            let before = cluster.dropping.take();
            cluster.dropping = Some(Dropping {
                slots: before.map_or_else(|| slots.clone(), |before| before.slots.or(&slots)),
                bucket: 0,
            });
        }
    }

    /// The effect of a DROPPED record.
    pub(in crate::owner) fn finish_drop(&mut self, origin: Origin, scope: &[u8], all_older: bool) {
        let slots = SlotSet::of_scope(scope);
        // The flush would walk all buckets again.
        while self.census().is_some() && self.drop_some() {}
        self.flush_scope(origin, scope, all_older);
        self.keep_slots(&slots);
        self.collections.release_foreign();
    }

    /// Take these slots out of the drop that is under way.
    pub(in crate::owner) fn keep_slots(&mut self, slots: &SlotSet) {
        if let Some(cluster) = &mut self.slots.cluster {
            let rest = cluster.dropping.take().map(|before| Dropping {
                slots: before.slots.without(slots),
                ..before
            });
            cluster.dropping = rest.filter(|rest| !rest.slots.is_empty());
        }
    }

    /// Walk some buckets for the drop that is under way. False if there is nothing to do now.
    pub(in crate::owner) fn drop_some(&mut self) -> bool {
        let (Some(cluster), Some(served)) = (&mut self.slots.cluster, &self.slots.served) else {
            return false;
        };
        let Some(dropping) = cluster.dropping.as_mut().filter(|_| cluster.census.foreign_entries != 0) else {
            return false;
        };
        // A replica may serve the slots for a moment longer.
        let (slots, buckets) = (dropping.slots.without(served), self.index.state.buckets());
        let first = if dropping.bucket < buckets { dropping.bucket } else { 0 };
        if first == 0 && cluster.census.entries_in(&slots) == 0 {
            return false;
        }
        let end = (first + SLICE_BUCKETS).min(buckets);
        dropping.bucket = end;
        for bucket in first..end {
            self.index
                .prefetch_bucket(&self.map, (bucket + BUCKETS_AHEAD).min(buckets - 1));
            self.flush_bucket(bucket, LATEST, slots.bytes(), false);
        }
        true
    }

    /// Whether these slots are known to have no entry.
    pub(in crate::owner) fn is_vacant(&self, slots: &SlotSet) -> bool {
        self.census().is_some_and(|census| census.entries_in(slots) == 0)
    }

    /// Whether all entries are known to lie in these slots.
    pub(in crate::owner) fn holds_only(&self, slots: &SlotSet) -> bool {
        self.census()
            .is_some_and(|census| census.entries_in(slots) == census.total_entries())
    }
}
