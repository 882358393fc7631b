//! The slots that a cluster node serves, read live from its cluster region (docs/internals/slot-moves.md).
//!
//! The agent changes the bitmap between two increments of a serial. Each bit is valid at any time, so an odd serial
//! blocks nobody. The serial tells a reader that was paused whether its slot may have left and come back meanwhile.

use crate::memory::Pages;
use crate::slots::SlotSet;
use std::io;
use std::os::fd::BorrowedFd;
use std::sync::atomic::{fence, Ordering};
use std::sync::Arc;

/// Positions in the cluster region (`protocol/shm/cluster.py`).
pub const SERVED_SERIAL_AT: u64 = 80;
pub const CUTOVER_AT: u64 = 88;
pub const SERVED_SLOTS_AT: u64 = 576;

#[derive(Clone)]
pub struct ServedSlots(Arc<Pages>);

impl ServedSlots {
    pub fn map(region: BorrowedFd) -> io::Result<ServedSlots> {
        let pages = Pages::new(region)?;
        if pages.bytes() < SERVED_SLOTS_AT + SlotSet::BYTES as u64 {
            return Err(io::Error::other("the cluster region is not ready"));
        }
        Ok(ServedSlots(Arc::new(pages)))
    }

    pub fn region(&self) -> &Pages {
        &self.0
    }

    /// 0 while the node is not sharded. The load is ordered after the loads before it, and before those after it.
    #[inline]
    pub fn serial(&self) -> u64 {
        fence(Ordering::Acquire);
        self.0.word(SERVED_SERIAL_AT)
    }

    /// Only of a sharded node.
    #[inline]
    pub fn bit(&self, slot: u16) -> bool {
        self.0.word(SERVED_SLOTS_AT + u64::from(slot / 64) * 8) >> (slot % 64) & 1 == 1
    }

    /// None while the node is not sharded.
    pub fn copy(&self) -> Option<SlotSet> {
        (self.serial() != 0).then(|| SlotSet::of_words(|number| self.0.word(SERVED_SLOTS_AT + number as u64 * 8)))
    }

    /// Whether some slots are between two replica sets: a sweep of this node could miss their keys.
    pub fn is_cutover(&self) -> bool {
        self.0.word(CUTOVER_AT) != 0
    }
}

/// Where the cluster region has the end of the lease, in microseconds of CLOCK_BOOTTIME.
pub const LEASE_UNTIL_AT: u64 = 64;
/// Where it has the lease's epoch. The agent ends the lease before it changes this word.
pub const LEASE_EPOCH_AT: u64 = 72;
