//! A replica's syncs, as lock-free readers see them in the upper half of `header::READER_FLAGS`.
//!
//! The owner stores the count before it changes an entry for the sync, so a reader that has seen such an entry finds the count odd,
//! or the sync ended. During a sync, a read of several entries is left to the worker.

use super::ShardReader;
use crate::layout::header;
use std::sync::atomic::{AtomicU64, Ordering};

const SHIFT: u32 = 32;

/// Grows by 1 at both ends of a sync.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct Syncs(pub u32);

impl Syncs {
    #[inline]
    fn of(flags: u64) -> Syncs {
        Syncs((flags >> SHIFT) as u32)
    }

    #[inline]
    pub fn is_running(self) -> bool {
        self.0 & 1 == 1
    }

    /// Whether no sync has run at any time since `before` was loaded.
    #[inline]
    pub fn is_idle_since(self, before: Syncs) -> bool {
        self == before && !self.is_running()
    }

    /// Only for the owner.
    #[inline]
    pub fn publish(self, flags: &AtomicU64) {
        let changed = Syncs::of(flags.load(Ordering::Relaxed)).0 ^ self.0;
        if changed != 0 {
            flags.fetch_xor(u64::from(changed) << SHIFT, Ordering::Release); // pairs with `ShardReader::syncs`
        }
    }
}

impl ShardReader {
    #[inline]
    pub fn syncs(&self) -> Syncs {
        Syncs::of(self.header_acquire(header::READER_FLAGS))
    }
}
