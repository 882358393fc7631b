//! Evicting ahead: housekeeping keeps a little memory free in a full shard, so that writes seldom have to evict.

use super::DROP_PROBES;
use crate::owner::Owner;

/// In smaller shards the headroom would last for too few writes.
const LIMIT_BYTES_MIN: u64 = 64 << 20;
/// The headroom is the limit divided by this. Eviction begins when half of it is left.
const HEADROOM_DIVISOR: u64 = 64;
/// With so many headrooms free, the shard is no longer full.
const HEADROOMS_OF_ROOM: u64 = 4;

#[derive(Clone, Copy, PartialEq)]
pub enum Pressure {
    /// No key had to be evicted. Data that only just fit stay whole.
    None,
    Full,
    Evicting,
}

impl Owner {
    /// One step towards the headroom. False if there is nothing to do.
    pub(in crate::owner) fn evict_ahead(&mut self) -> bool {
        let headroom = self.memory_bytes() / HEADROOM_DIVISOR;
        let free = self.memory_bytes().saturating_sub(self.used_bytes());
        let wanted = match self.evictor.pressure {
            Pressure::None => return false,
            Pressure::Full => headroom / 2,
            Pressure::Evicting => headroom,
        };
        if free > HEADROOMS_OF_ROOM * headroom || self.memory_bytes() < LIMIT_BYTES_MIN || !self.evicts() {
            self.evictor.pressure = Pressure::None;
            return false;
        }
        // During the walk after an attach, the memory in use is an estimate.
        if free >= wanted || !self.removes_keys() || self.walk.is_some() || self.tolerated_excess_bytes() > 0 {
            self.evictor.pressure = Pressure::Full;
            return false;
        }
        if self.draw_headroom(headroom) {
            self.evictor.pressure = Pressure::None;
            return false;
        }
        let has_freed = self.free_dying() || self.drop_tombstone(DROP_PROBES) || self.evict_smaller_than(headroom);
        // After a failure, wait until a write has to evict again.
        self.evictor.pressure = if has_freed { Pressure::Evicting } else { Pressure::None };
        has_freed
    }

    /// Held locks and larger victims go only for a write that needs their memory.
    pub(in crate::owner) fn evict_smaller_than(&mut self, bytes: u64) -> bool {
        let Some(victim) = self.may_drop().then(|| self.next_victim()).flatten() else {
            return false;
        };
        let is_smaller = self.bytes_of(&victim) < bytes;
        if is_smaller {
            self.evict(&victim);
        } else {
            self.put_back(&victim);
        }
        is_smaller
    }
}
