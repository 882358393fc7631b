//! Sweeps: FLUSHALL, FLUSHDB and SWAPDB as one log record, which is the whole command for one shard.
//!
//! Replay executes the record on all keys that are older, so no kill, snapshot or replica splits the command. The shard then
//! also logs the effect on each key, for tailers that follow single keys.
//! ```text
//! value   | number of databases | first | second | slot bitmap, as in a flush |
//! ```

use super::record::HEADER_BYTES;
use crate::databases;
use crate::parts::is_part_key;
use crate::slots::{in_scope, slot_of, SlotSet};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    FlushAll,
    Flush(u8),
    /// SWAPDB of two databases, with the lower number first.
    Swap(u8, u8),
}

impl Action {
    /// No number means FLUSHALL, one FLUSHDB, and two SWAPDB.
    pub fn of(numbers: &[u8]) -> Option<Action> {
        match *numbers {
            _ if numbers.iter().any(|&number| number >= databases::COUNT) => None,
            [] => Some(Action::FlushAll),
            [database] => Some(Action::Flush(database)),
            [first, second] if first != second => Some(Action::Swap(first.min(second), first.max(second))),
            _ => None,
        }
    }

    pub fn databases(self) -> Vec<u8> {
        match self {
            Action::FlushAll => vec![],
            Action::Flush(database) => vec![database],
            Action::Swap(first, second) => vec![first, second],
        }
    }

    pub fn encode(self) -> [u8; 3] {
        match self {
            Action::FlushAll => [0, 0, 0],
            Action::Flush(database) => [1, database, 0],
            Action::Swap(first, second) => [2, first, second],
        }
    }

    pub fn decode([count, numbers @ ..]: [u8; 3]) -> Option<Action> {
        Action::of(numbers.get(..count as usize)?)
    }
}

#[derive(Clone)]
pub struct Sweep {
    pub action: Action,
    /// The sweep applies to the keys with a smaller stamp.
    pub stamp: u64,
    /// The affected slots. None stands for all.
    pub slots: Option<SlotSet>,
    /// After a crash, a new worker may finish the operation on all slots that it serves.
    pub is_complete: bool,
}

impl Sweep {
    pub const RECORD_BYTES_MAX: u64 = HEADER_BYTES + 32 + SlotSet::BYTES as u64;

    pub fn scope(&self) -> &[u8] {
        self.slots.as_ref().map_or(&[], SlotSet::bytes)
    }

    /// Whether the sweep deletes this key. For FLUSHDB, a subkey gives false, because it does not name its database.
    pub fn surely_deletes(&self, key: &[u8]) -> bool {
        let is_flushed = match self.action {
            Action::FlushAll => true,
            Action::Flush(database) => !is_part_key(key) && databases::number_of(key) == database as usize,
            Action::Swap(..) => false,
        };
        is_flushed && in_scope(self.scope(), slot_of(key))
    }

    pub(super) fn value(&self) -> Vec<u8> {
        [&self.action.encode(), self.scope()].concat()
    }

    pub(super) fn decode(value: &[u8], stamp: u64, is_complete: bool) -> Option<Sweep> {
        let (action, scope) = value.split_first_chunk()?;
        let slots = match scope {
            [] => None,
            bitmap => Some(SlotSet::of(bitmap.try_into().ok()?)),
        };
        Some(Sweep {
            action: Action::decode(*action)?,
            stamp,
            slots,
            is_complete,
        })
    }
}
