//! The eviction policies: their names, and how a region's header stores them.

use crate::hints::density_mark::DENSITY_CLOCK;
use crate::hints::{MARK_CLOCK, MARK_COUNTER, MARK_DENSITY, MARK_NONE};
use crate::layout::header;
use crate::memory::OwnerMap;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u64)]
pub enum Policy {
    NoEviction = 0,
    AllKeysLru = 1,
    AllKeysLfu = 2,
    AllKeysRandom = 3,
    VolatileLru = 4,
    VolatileLfu = 5,
    VolatileRandom = 6,
    VolatileTtl = 7,
    AllKeysDensity = 8,
}

impl Policy {
    pub const ALL: [(&'static str, Policy); 9] = [
        ("noeviction", Policy::NoEviction),
        ("allkeys-lru", Policy::AllKeysLru),
        ("allkeys-lfu", Policy::AllKeysLfu),
        ("allkeys-random", Policy::AllKeysRandom),
        ("volatile-lru", Policy::VolatileLru),
        ("volatile-lfu", Policy::VolatileLfu),
        ("volatile-random", Policy::VolatileRandom),
        ("volatile-ttl", Policy::VolatileTtl),
        ("allkeys-density", Policy::AllKeysDensity),
    ];

    pub fn from_name(name: &str) -> Option<Policy> {
        Self::ALL.iter().find(|(known, _)| *known == name).map(|&(_, policy)| policy)
    }

    /// The policy that a header names.
    pub fn stored(load: impl Fn(u64) -> u64) -> Policy {
        let code = load(header::POLICY);
        match Self::ALL.iter().find(|&&(_, policy)| policy as u64 == code) {
            Some((_, Policy::AllKeysLru)) if load(header::MARK_CLOCK) == DENSITY_CLOCK => Policy::AllKeysDensity,
            Some(&(_, policy)) => policy,
            None => Policy::NoEviction,
        }
    }

    /// Put the policy into a header. Owners of earlier releases take an unknown code for `noeviction`, and their readers
    /// leave no marks in an unknown mode. So density is stored as `allkeys-lru` with a clock that stands still.
    pub fn store(self, map: &mut OwnerMap, clock: u64) {
        let (policy, clock) = match self {
            Policy::AllKeysDensity => (Policy::AllKeysLru, DENSITY_CLOCK),
            other => (other, clock),
        };
        map.store(header::MARK_CLOCK, clock);
        map.store(header::POLICY, policy as u64);
        map.publish(header::MARK_MODE, policy.mark_mode());
    }

    pub fn name(self) -> &'static str {
        Self::ALL
            .iter()
            .find(|&&(_, policy)| policy == self)
            .expect("all policies are listed")
            .0
    }

    pub fn volatile_only(self) -> bool {
        matches!(
            self,
            Policy::VolatileLru | Policy::VolatileLfu | Policy::VolatileRandom | Policy::VolatileTtl
        )
    }

    pub fn mark_mode(self) -> u64 {
        match self {
            Policy::AllKeysLru | Policy::VolatileLru => MARK_CLOCK,
            Policy::AllKeysLfu | Policy::VolatileLfu => MARK_COUNTER,
            Policy::AllKeysDensity => MARK_DENSITY,
            _ => MARK_NONE,
        }
    }
}
