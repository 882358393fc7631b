//! The primary lease of a cluster node, as its workers read it from the cluster region (docs/internals/cluster.md).
//!
//! The lease is checked before a batch runs and again before its reply, never between its commands: that would split a transaction.
//! A fenced shard also neither expires nor evicts, so its log gains no records that the next primary lacks.

use crate::owner::Owner;
use shm::clock::boot_us;
use shm::log::body::permit_gap_key;
use shm::log::Effect;
use shm::memory::Pages;
use shm::served::{LEASE_EPOCH_AT, LEASE_UNTIL_AT};
use shm::slots::{slot_of, SlotSet};

/// The lease epoch of a shard outside a cluster, which may always write.
const UNFENCED: u64 = 1;
/// After a failover or slot move, semaphore permits are granted only to their former holders for this long.
const RECLAIM_US: u64 = 2_000_000;

#[derive(Default)]
pub(super) struct Fence {
    /// When `lease_epoch` last read the clock.
    checked_us: u64,
    /// The primary lease had expired at the latest check. This does not change within a batch.
    pub is_closed: bool,
    /// The primary lease's epoch at the latest check; 0 if it had expired.
    epoch: u64,
    resumed_us: u64,
    /// Slots that the node has lately begun to serve, and when it gained the last of them.
    gained: Option<(SlotSet, u64)>,
    /// The shard's last stamp before it resumed writing or gained slots.
    stamp_before: u64,
    /// Lets `logged_stamp` ignore `raise_stamp`: ((log head, `last_stamp`) after that call, `logged_stamp` before it).
    unraised: Option<((u64, u64), u64)>,
}

impl Fence {
    pub fn new(last_stamp: u64) -> Fence {
        Fence {
            stamp_before: last_stamp,
            ..Fence::default()
        }
    }

    #[inline]
    fn epoch_at(&mut self, region: Option<&Pages>, last_stamp: u64, now_us: impl FnOnce(u64) -> u64) -> u64 {
        let Some(region) = region else { return UNFENCED };
        self.checked_us = now_us(self.checked_us);
        let epoch = region.word(LEASE_EPOCH_AT);
        // The second load of the epoch detects a lease that already belongs to the next one.
        self.is_closed = self.checked_us >= region.word(LEASE_UNTIL_AT) || region.word(LEASE_EPOCH_AT) != epoch;
        let epoch = if self.is_closed { 0 } else { epoch };
        if epoch != self.epoch {
            self.epoch = epoch;
            self.note_resumption(last_stamp, self.checked_us);
            self.resumed_us = self.checked_us;
        }
        epoch
    }

    /// Remember the last stamp before the shard accepts writes again. Calls within `RECLAIM_US` of a promotion or lease change
    /// are ignored.
    #[cold]
    fn note_resumption(&mut self, last_stamp: u64, now_us: u64) {
        if now_us >= self.resumed_us + RECLAIM_US {
            self.stamp_before = last_stamp;
        }
    }

    /// Note that the shard takes writes again, after it was a replica or a paused primary.
    pub fn note_promotion(&mut self, last_stamp: u64) {
        self.stamp_before = last_stamp;
        self.resumed_us = boot_us();
    }
}

impl Owner {
    /// The epoch in which the shard may write now; 0 if it is fenced.
    #[inline]
    pub fn lease_epoch(&mut self) -> u64 {
        self.role
            .fence
            .epoch_at(self.slots.cluster_region(), self.last_stamp, |_| boot_us())
    }

    /// The primary lease's epoch, or 0 if it had expired when the clock was last read. That suffices before a batch, because
    /// `lease_epoch` is checked after it.
    #[inline]
    pub fn recent_lease_epoch(&mut self) -> u64 {
        self.role
            .fence
            .epoch_at(self.slots.cluster_region(), self.last_stamp, |checked_us| checked_us)
    }

    /// Make later writes get stamps above `stamp`.
    pub fn raise_stamp(&mut self, stamp: u64) {
        let before = self.logged_stamp();
        self.note_stamp(stamp);
        self.role.fence.unraised = Some(((self.log.head(), self.last_stamp), before));
    }

    /// The stamp of the last log record, or a later one. Unlike `last_stamp`, it ignores `raise_stamp`.
    pub(super) fn logged_stamp(&self) -> u64 {
        let now = (self.log.head(), self.last_stamp);
        let unraised = self.role.fence.unraised.filter(|&(then, _)| then == now);
        unraised.map_or(self.last_stamp, |(_, stamp)| stamp)
    }

    /// Give clients time to reclaim their semaphore permits, which a new worker does not know.
    pub fn await_permit_holders(&mut self) {
        self.role.fence.resumed_us = boot_us();
    }

    /// Log a no-op record before granting a semaphore permit that another client may have held. From the log's last stamp, later
    /// workers learn the latest time at which a permit can have changed holders.
    pub fn log_permit_gap(&mut self, key: &[u8]) {
        if !self.leases.has_permit_gap {
            return;
        }
        let (subkey, origin) = (permit_gap_key(slot_of(key)), self.next_origin());
        if self.in_group() {
            // The group may be abandoned.
            return self.pend(&subkey, None, origin, Effect::Delete);
        }
        self.leases.has_permit_gap = false;
        self.stage_delete(&subkey, Effect::Delete, origin, false);
        self.log.commit();
        self.applied();
    }

    /// After a failover, a client may reclaim a semaphore permit that it last renewed at most this long ago. No earlier worker
    /// can have given that permit to another client.
    pub fn renewal_age_ms_max(&self, hold_ms: u64) -> u64 {
        (self.now_ms + hold_ms.min(RECLAIM_US / 1000)).saturating_sub((self.role.fence.stamp_before >> 16) + 2)
    }

    pub(in crate::owner) fn note_gained_slots(&mut self, slots: &SlotSet) {
        let now_us = boot_us();
        self.role.fence.note_resumption(self.last_stamp, now_us);
        self.leases.has_permit_gap = true;
        let recent = self.role.fence.gained.take().filter(|(_, at_us)| now_us < at_us + RECLAIM_US);
        self.role.fence.gained = Some((recent.map_or_else(|| slots.clone(), |(recent, _)| recent.or(slots)), now_us));
    }

    /// How much longer clients may reclaim this semaphore's permits after a failover or slot move.
    pub fn reclaim_ms(&self, key: &[u8]) -> Option<u64> {
        let gained = self.role.fence.gained.as_ref().filter(|(slots, _)| slots.has(slot_of(key)));
        let since_us = self.role.fence.resumed_us.max(gained.map_or(0, |(_, at_us)| *at_us));
        if since_us == 0 {
            return None;
        }
        let left_us = (since_us + RECLAIM_US).saturating_sub(boot_us());
        (left_us > 0).then(|| left_us.div_ceil(1000))
    }

    /// Skip the lease check for a cross-shard batch, because its coordinating shard has made it.
    pub fn admit_part(&mut self) {
        self.role.fence.is_closed = false;
    }
}
