//! A cluster node's count of entries by slot. It tells without a walk how much of a shard is *foreign*: in slots that
//! the node does not serve.

use shm::databases::{self, Counts};
use shm::layout::{Meta, SLOT_COUNT};
use shm::slots::SlotSet;

/// What an entry is counted under.
#[derive(Clone, Copy)]
pub(in crate::owner) struct Home {
    pub database: usize,
    /// Only computed on a cluster node.
    pub slot: u16,
}

pub(in crate::owner) struct Census {
    /// Keys and subkeys.
    entries: Vec<u32>,
    /// As `Counts`, by database and slot. A database that never had a key has an empty table.
    keys: [Vec<[u32; 2]>; databases::COUNT as usize],
    total_entries: u64,
    pub foreign_entries: u64,
    pub foreign_keys: Counts,
}

impl Census {
    pub fn new() -> Census {
        Census {
            entries: vec![0; SLOT_COUNT],
            keys: Default::default(),
            total_entries: 0,
            foreign_entries: 0,
            foreign_keys: Counts::default(),
        }
    }

    /// `change`: 1 or -1.
    pub fn count(&mut self, Home { database, slot }: Home, meta: Meta, change: i32, is_foreign: bool) {
        let entries = &mut self.entries[slot as usize];
        *entries = entries.saturating_add_signed(change);
        self.total_entries = self.total_entries.saturating_add_signed(change.into());
        self.foreign_entries = self
            .foreign_entries
            .saturating_add_signed(i64::from(change) * i64::from(is_foreign));
        if meta.is_part() || meta.is_tombstone() {
            return;
        }
        let table = &mut self.keys[database];
        table.resize(SLOT_COUNT, [0; 2]);
        let [keys, expires] = &mut table[slot as usize];
        *keys = keys.saturating_add_signed(change);
        *expires = expires.saturating_add_signed(change * i32::from(meta.has_deadline()));
        if is_foreign {
            crate::owner::recovery::rebuild::count(database, meta, change.into(), &mut self.foreign_keys);
        }
    }

    pub fn set_foreign(&mut self, foreign: &SlotSet) {
        self.foreign_entries = self.entries_in(foreign);
        for (table, sums) in self
            .keys
            .iter()
            .zip(&mut self.foreign_keys)
            .filter(|(table, _)| !table.is_empty())
        {
            *sums = [0, 1].map(|column| foreign.iter().map(|slot| u64::from(table[slot as usize][column])).sum());
        }
    }

    pub fn entries_in(&self, slots: &SlotSet) -> u64 {
        slots.iter().map(|slot| u64::from(self.entries[slot as usize])).sum()
    }

    pub fn total_entries(&self) -> u64 {
        self.total_entries
    }
}
