//! A worker's view of the slots that its node serves (docs/internals/slot-moves.md).
//!
//! The view changes only between two units. Entries of other slots are *foreign*: commands do not see them, and the
//! shard neither expires nor evicts them.

use super::census::{Census, Home};
use super::transfer::Dropping;
use crate::deadlines::Deadlines;
use crate::owner::Owner;
use protocol::table::Spec;
use protocol::{unserved, Args, Fail, WRONG_SET};
use shm::databases::{self, Counts};
use shm::layout::{header, Meta, Offset, STATE_SERVING, STATE_SHARDED};
use shm::served::ServedSlots;
use shm::slots::{slot_of, SlotSet};

/// What only the shards of a cluster node have.
pub(super) struct Cluster {
    pub live: ServedSlots,
    pub census: Census,
    pub dropping: Option<Dropping>,
    /// The serial of the view.
    serial: u64,
    is_cutover: bool,
}

impl Cluster {
    /// An odd serial does not change with every bit.
    fn is_current(&self, served: &Option<SlotSet>) -> bool {
        let is_same = || self.live.copy() == *served && self.live.is_cutover() == self.is_cutover;
        self.live.serial() == self.serial && (self.serial.is_multiple_of(2) || is_same())
    }
}

impl Owner {
    /// None outside of a cluster.
    pub(crate) fn live_slots(&self) -> Option<ServedSlots> {
        self.slots.cluster.as_ref().map(|cluster| cluster.live.clone())
    }

    /// Obey the lease and the served slots of this cluster region from now on; None: the shard is in no cluster.
    pub fn set_cluster(&mut self, live: Option<ServedSlots>) {
        self.slots.cluster = live.map(|live| {
            Box::new(Cluster {
                live,
                census: Census::new(),
                dropping: None,
                serial: 0,
                is_cutover: false,
            })
        });
        self.slots.served = None;
        if self.slots.cluster.is_some() {
            let mut offsets = Vec::new();
            for bucket in 0..self.walk.as_ref().map_or(self.index.state.buckets(), |walk| walk.next_bucket) {
                self.index.for_each(&self.map, bucket, |_, word| offsets.push(word.offset()));
                offsets
                    .drain(..)
                    .for_each(|at| self.count_in_census(self.home_at(at), self.meta_of(at), 1));
            }
        }
        self.lease_epoch();
        self.refresh_served();
        self.finish_sweep();
        if self.slots.served.is_none() {
            self.publish_databases(self.has_databases());
            self.map.publish(header::STATE, STATE_SERVING);
        }
    }

    /// Whether the view is what the region says now.
    #[inline]
    pub(crate) fn is_view_current(&self) -> bool {
        self.slots
            .cluster
            .as_ref()
            .is_none_or(|cluster| cluster.is_current(&self.slots.served))
    }

    /// To be called before a batch or round. It does nothing within a unit.
    #[inline]
    pub fn refresh_served(&mut self) {
        if !self.is_view_current() && !self.in_group() && self.prepared() == 0 && !self.parked.is_serving() {
            self.load_served();
        }
    }

    #[cold]
    fn load_served(&mut self) {
        let Some(cluster) = &mut self.slots.cluster else { return };
        cluster.serial = cluster.live.serial();
        cluster.is_cutover = cluster.live.is_cutover();
        let served = cluster.live.copy().unwrap_or_else(SlotSet::all);
        let before = self.slots.served.replace(served.clone()).unwrap_or_else(SlotSet::all);
        let had_foreign = cluster.census.foreign_entries != 0 || self.walk.is_some();
        cluster.census.set_foreign(&SlotSet::all().without(&served));
        self.slots.view_number += 1;
        self.publish_databases(self.has_databases());
        if self.map.load(header::STATE) == STATE_SERVING {
            // Readers of earlier releases take this state for a retired region, and the epoch restarts their lookups.
            self.map.publish(header::STATE, STATE_SHARDED);
            self.index.restart_lookups(&mut self.map);
        }
        let (lost, gained) = (before.without(&served), served.without(&before));
        if !lost.is_empty() {
            self.leases.end_where(|key| lost.has(slot_of(key)));
            self.end_unserved_waits(&served);
        }
        if !gained.is_empty() {
            self.note_gained_slots(&gained);
            self.keep_slots(&gained);
            self.take_over_consumers();
            self.collections.release_foreign();
            // The copy is complete, so none of its roots is on its way.
            match (self.walk.is_none(), self.is_replica()) {
                (true, false) => self.condemn_rootless(),
                (true, true) => self.condemn_imported_rootless(),
                (false, _) => {}
            }
            if had_foreign {
                self.deadlines = Deadlines::new(self.map.load(header::CREATED_MS), self.index.state.buckets(), false);
            }
        }
    }

    /// Changes with the view; 0 unless the node is sharded.
    #[inline]
    pub(crate) fn view_number(&self) -> u64 {
        self.slots.view_number
    }

    #[inline]
    pub(crate) fn is_sharded(&self) -> bool {
        self.slots.served.is_some()
    }

    pub(in crate::owner) fn serves_all_slots(&self) -> bool {
        self.slots
            .served
            .as_ref()
            .is_none_or(|served| served.bytes().iter().all(|&byte| byte == u8::MAX))
    }

    #[inline]
    pub(crate) fn serves_slot(&self, slot: u16) -> bool {
        self.slots.served.as_ref().is_none_or(|served| served.has(slot))
    }

    /// Not inlined, so that the callers' code stays small for the instances that are not sharded.
    #[inline(never)]
    pub(crate) fn check_served<'a>(&self, keys: impl IntoIterator<Item = &'a [u8]>) -> Result<(), Fail> {
        self.slots.served.as_ref().map_or(Ok(()), |served| check(served, keys))
    }

    /// The same for the keys that a command names. SORT's patterns are checked as it follows them (`reach`).
    pub(crate) fn check_command(&self, spec: &Spec, args: &Args) -> Result<(), Fail> {
        self.check_served(spec.key_positions(args).map(|at| args[at]))
    }

    /// A sweep during a cutover would spare the keys that are between two replica sets.
    pub(crate) fn check_sweep(&self) -> Result<(), Fail> {
        if self.slots.cluster.as_ref().is_some_and(|cluster| cluster.is_cutover) {
            return Err(Fail::new(
                WRONG_SET,
                "slots are moving to or from this replica set: not executed, try again",
            ));
        }
        Ok(())
    }

    #[inline]
    pub(in crate::owner) fn is_foreign(&self, offset: Offset) -> bool {
        self.may_have_foreign() && !self.serves_slot(slot_of(self.key_at(offset)))
    }

    #[inline]
    pub(in crate::owner) fn may_have_foreign(&self) -> bool {
        self.is_sharded() && self.census().is_none_or(|census| census.foreign_entries != 0)
    }

    /// None outside of a cluster, and until the walk after an attach has ended.
    #[inline]
    pub(in crate::owner) fn census(&self) -> Option<&Census> {
        self.slots
            .cluster
            .as_ref()
            .filter(|_| self.walk.is_none())
            .map(|cluster| &cluster.census)
    }

    #[inline]
    pub(in crate::owner) fn home_at(&self, offset: Offset) -> Home {
        let key = self.key_at(offset);
        Home {
            database: databases::number_of(key),
            slot: if self.slots.cluster.is_some() { slot_of(key) } else { 0 },
        }
    }

    #[inline]
    pub(in crate::owner) fn count_in_census(&mut self, home: Home, meta: Meta, change: i32) {
        if let Some(cluster) = &mut self.slots.cluster {
            let is_foreign = self.slots.served.as_ref().is_some_and(|served| !served.has(home.slot));
            cluster.census.count(home, meta, change, is_foreign);
        }
    }

    /// Too low until the walk after an attach has ended.
    pub(super) fn foreign_keys(&self) -> Counts {
        self.slots
            .cluster
            .as_ref()
            .map_or_else(Counts::default, |cluster| cluster.census.foreign_keys)
    }

    /// The served keys of all databases, and how many of them have a deadline.
    pub(in crate::owner) fn served_keys(&self) -> [u64; 2] {
        let foreign = self.foreign_keys();
        let subtract = |all: u64, column: usize| all.saturating_sub(foreign.iter().map(|counts| counts[column]).sum());
        [subtract(self.tally.keys, 0), subtract(self.tally.expires, 1)]
    }

    /// The same by database.
    pub(in crate::owner) fn served_databases(&self) -> Counts {
        let foreign = self.foreign_keys();
        std::array::from_fn(|number| [0, 1].map(|column| self.databases[number][column].saturating_sub(foreign[number][column])))
    }
}

pub(crate) fn check<'a>(served: &SlotSet, keys: impl IntoIterator<Item = &'a [u8]>) -> Result<(), Fail> {
    keys.into_iter()
        .map(slot_of)
        .find(|&slot| !served.has(slot))
        .map_or(Ok(()), |slot| Err(unserved(slot)))
}
