//! The hash slots that the shard owns and that its node serves.

pub(super) mod census;
pub(crate) mod serving;
mod transfer;

use super::Owner;
use shm::layout::header;
use shm::memory::{OwnerMap, Pages};
use shm::slots::{slot_of, SlotSet};
use xxhash_rust::xxh3::xxh3_64;

#[derive(Default)]
pub(super) struct Slots {
    /// The slots of this shard; None = all.
    pub(super) owned: Option<SlotSet>,
    cluster: Option<Box<serving::Cluster>>,
    /// The slots that the node serves, as of the running unit; None unless it is sharded.
    served: Option<SlotSet>,
    view_number: u64,
    /// HELD_SLOTS of the header: see `flush.rs`.
    held: u64,
}

/// Never 0, which says that nothing is known.
fn held_hash(slots: &[u8]) -> u64 {
    xxh3_64(slots) | 1
}

impl Slots {
    pub fn load(map: &OwnerMap) -> Slots {
        Slots {
            held: map.load(header::HELD_SLOTS),
            ..Slots::default()
        }
    }

    /// None outside of a cluster.
    #[inline]
    pub fn cluster_region(&self) -> Option<&Pages> {
        self.cluster.as_ref().map(|cluster| cluster.live.region())
    }

    /// None = all.
    pub fn owned_and_served(&self) -> Option<SlotSet> {
        self.owned
            .iter()
            .chain(&self.served)
            .cloned()
            .reduce(|own, served| own.and(&served))
    }

    /// Whether the header says that this bitmap contains the slot of every entry.
    pub fn holds_all_in(&self, scope: &[u8]) -> bool {
        held_hash(scope) == self.held
    }

    pub fn clear_census(&mut self) {
        self.cluster
            .iter_mut()
            .for_each(|cluster| cluster.census = census::Census::new());
    }
}

impl Owner {
    #[inline]
    pub fn owns_slot(&self, slot: u16) -> bool {
        self.slots.owned.as_ref().is_none_or(|slots| slots.has(slot))
    }

    /// Own only these slots; None: all.
    pub fn set_slots(&mut self, slots: Option<SlotSet>) {
        let held = match &slots {
            Some(bits) if self.is_empty() => held_hash(bits.bytes()),
            Some(bits) if held_hash(bits.bytes()) == self.slots.held => self.slots.held,
            _ => 0,
        };
        self.set_held_slots(held);
        self.slots.owned = slots;
    }

    #[inline]
    pub fn has_slots(&self) -> bool {
        self.slots.owned.is_some()
    }

    fn set_held_slots(&mut self, held: u64) {
        if self.slots.held != held {
            self.slots.held = held;
            self.map.publish(header::HELD_SLOTS, held);
        }
    }

    /// A key is about to be written: to be called before its record is published.
    #[inline]
    pub(super) fn hold_slot(&mut self, key: &[u8]) {
        // Commands are held to the own slots; only replayed records, and an owner that was not told its slots, go beyond.
        if self.slots.held != 0 && (self.slots.owned.is_none() || !self.owns_slot(slot_of(key))) {
            self.set_held_slots(0);
        }
    }

    /// After a flush.
    pub(super) fn hold_own_slots_if_empty(&mut self) {
        if let (true, Some(slots)) = (self.is_empty(), &self.slots.owned) {
            self.set_held_slots(held_hash(slots.bytes()));
        }
    }
}
