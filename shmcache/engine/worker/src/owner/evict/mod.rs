//! Eviction by sampling, fed by the marks that readers leave.
//!
//! `victims` chooses what goes, `aging` and `density` keep the marks, and `locks` knows which keys go last.
//! `ahead` evicts before writes need the memory.

mod aging;
mod ahead;
mod density;
mod ghosts;
mod locks;
mod ranks;
mod victims;

use super::tombstone::DROP_PROBES;
use super::{Entry, Owner};
use crate::index::Found;
use ahead::Pressure;
use density::Density;
use locks::Locks;
use shm::hints::{Hints, COUNTER_INIT, MARK_CLOCK, MARK_COUNTER, MARK_DENSITY};
use shm::layout::policy::Policy;
use shm::layout::*;
use shm::memory::OwnerMap;
use victims::Pool;

pub struct Evictor {
    pub policy: Policy,
    pub samples: u64,
    pub lfu_log_factor: u64,
    pub lfu_decay_ms: u64,
    mode: u64,
    clock: u64,
    /// When each turn of the clock began, unix ms; 0 = not known.
    turned_ms: Box<[u64; 256]>,
    /// When this owner began to age marks of this mode, unix ms.
    marks_since_ms: u64,
    writes: u64,
    sweep_bucket: u64,
    decayed_ms: u64,
    /// The limit was lowered: entries go until they fit, or no more may.
    pub shrinks: bool,
    pressure: Pressure,
    pool: Pool,
    density: Box<Density>,
    locks: Locks,
    seed: u64,
    /// The mark of the key that the running command has used last; 0 = none.
    used_at: u64,
}

impl Evictor {
    pub fn new(map: &OwnerMap, hints: &Hints) -> Evictor {
        let policy = Policy::stored(|field| map.load(field));
        Evictor {
            policy,
            samples: map.load(header::SAMPLES).clamp(1, 64),
            lfu_log_factor: map.load(header::LFU_LOG_FACTOR),
            lfu_decay_ms: map.load(header::LFU_DECAY_MS),
            mode: policy.mark_mode(),
            clock: map.load(header::MARK_CLOCK) & 0xff,
            turned_ms: Box::new([0; 256]),
            marks_since_ms: shm::clock::now_ms(),
            writes: 0,
            sweep_bucket: 0,
            decayed_ms: 0,
            shrinks: false,
            pressure: Pressure::None,
            pool: Pool::default(),
            density: Box::new(Density::new(hints)),
            locks: Locks::default(),
            seed: shm::entropy::random_u64() | 1,
            used_at: 0,
        }
    }

    /// Put the settings where readers and later owners find them.
    pub fn publish(&mut self, map: &mut OwnerMap) {
        if std::mem::replace(&mut self.mode, self.policy.mark_mode()) != self.mode {
            self.marks_since_ms = shm::clock::now_ms();
        }
        self.pool.clear();
        map.store(header::SAMPLES, self.samples);
        map.store(header::LFU_LOG_FACTOR, self.lfu_log_factor);
        map.store(header::LFU_DECAY_MS, self.lfu_decay_ms);
        self.policy.store(map, self.clock);
    }

    /// xorshift64 (Marsaglia 2003): sampling needs speed, not secrecy.
    #[inline]
    pub fn random(&mut self) -> u64 {
        self.seed ^= self.seed << 13;
        self.seed ^= self.seed >> 7;
        self.seed ^= self.seed << 17;
        self.seed
    }

    /// A lookup of the running command. The write that may follow is no further use.
    #[inline]
    pub fn touch_once(&mut self, hints: &Hints, at: u64) {
        self.touch(hints, at);
        self.used_at = at;
    }

    #[inline]
    pub fn end_command(&mut self) {
        self.used_at = 0;
    }

    #[inline]
    pub fn touch(&mut self, hints: &Hints, at: u64) {
        if self.mode == MARK_DENSITY {
            return hints.touch_density(at, hints::COMMON_PLACE);
        }
        // Only counters would notice a second use.
        if self.mode == MARK_COUNTER && at == self.used_at {
            return;
        }
        let (mode, clock, factor) = (self.mode, self.clock, self.lfu_log_factor);
        hints.touch(at, hints::COMMON_PLACE, mode, clock, factor, || self.random());
    }

    /// A key with this hash may be about to be added.
    #[inline]
    pub fn prefetch_key(&self, hash: u64) {
        self.density.ghosts.prefetch(hash);
    }

    /// All entries are gone.
    pub fn forget(&mut self) {
        self.pool.clear();
        self.locks.clear();
        self.density.ghosts.clear();
    }

    /// The owner's own memory that counts against the limit.
    #[inline]
    pub fn charged_bytes(&self) -> u64 {
        self.density.ghosts.charged_bytes()
    }
}

impl Owner {
    pub fn set_policy(&mut self, policy: Policy) {
        if policy != self.evictor.policy {
            *self.evictor.density = Density::new(&self.hints);
            if policy == Policy::AllKeysDensity {
                self.clear_marks();
            }
        }
        self.evictor.policy = policy;
        self.evict_excess_gradually();
        self.evictor.publish(&mut self.map);
    }

    /// Give a new entry its first mark.
    #[inline]
    pub(super) fn mark_new(&mut self, word_at: u64, hash: u64, meta: Meta) {
        let mark = match self.evictor.mode {
            MARK_CLOCK => self.evictor.clock as u8,
            MARK_COUNTER => COUNTER_INIT,
            MARK_DENSITY if meta.is_part() || meta.is_tombstone() => 0,
            MARK_DENSITY => self.admit_key(hash),
            _ => return,
        };
        self.hints.set_mark(self.index.mark_at(word_at), mark);
    }

    /// Free some memory: garbage or a tombstone if there is one, else a key. False if nothing may go.
    pub(super) fn evict_one(&mut self) -> bool {
        if self.free_dying() || self.drop_tombstone(DROP_PROBES) {
            return true;
        }
        if self.evicts() && self.may_drop() {
            let victim = self.next_victim();
            if victim.is_none() && self.drop_rootless() {
                return true;
            }
            if let Some(victim) = victim.or_else(|| self.last_victim()) {
                self.evict(&victim);
                self.evictor.pressure = Pressure::Evicting;
                return true;
            }
        }
        self.drop_tombstone(u64::MAX) || self.evictor.density.ghosts.clear()
    }

    fn evict(&mut self, found: &Found) {
        self.note_age(&Entry::from(*found));
        self.review_loaded_at_eviction();
        if self.evictor.mode == MARK_DENSITY {
            self.leave_ghost(found);
        }
        self.drop_key(found);
    }
}
