//! Memory admission: which commands may exceed the memory limit, and what a refusal does to the open group.
//!
//! The limit refuses only what Redis refuses at `maxmemory`: commands flagged `denyoom`. All others may use the
//! *reserve* once eviction frees nothing more. The reserve ends where the heap's pages do (`create::page_limit`).
//!
//! A write that is refused for memory discards the whole transaction, or a script that has written before.

use crate::owner::create::page_limit;
use crate::owner::Owner;
use protocol::table::Spec;
use protocol::{Args, Fail, Reason, Refused};
use shm::layout::{MAX_SLAB_ENTRY_BYTES, PAGE_BYTES};

/// New data may exceed the limit by this fraction of it plus `GROWTH_BYTES`.
const GROWTH_DIVISOR: u64 = 10;
const GROWTH_BYTES: u64 = 4 << 20;

fn growth_limit(base_bytes: u64) -> u64 {
    base_bytes + base_bytes / GROWTH_DIVISOR + GROWTH_BYTES
}

/// How far a command may exceed the memory limit. The numbers are sent between workers.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Reserve {
    #[default]
    None = 0,
    /// For new data. The rest stays available to the commands that free memory.
    Growth = 1,
    All = 2,
}

impl Reserve {
    pub fn from_number(number: u8) -> Reserve {
        match number {
            1 => Reserve::Growth,
            2 => Reserve::All,
            _ => Reserve::None,
        }
    }
}

#[derive(Default)]
pub(super) struct Admission {
    /// Of the running command.
    reserve: Reserve,
    /// The limit for the rest of the running command once it has needed its reserve, else 0.
    pub(in crate::owner) raised_limit: u64,
    /// Where the reserve begins: see `place_reserve`.
    pub(in crate::owner) base_bytes: u64,
}

/// What the open group knows about admission.
#[derive(Default)]
pub struct GroupAdmission {
    is_transaction: bool,
    /// A write command has succeeded, in any shard.
    has_written: bool,
    /// Why the group must not be committed.
    refused: Option<Refused>,
}

impl GroupAdmission {
    pub(in crate::owner) fn next_unit(&mut self) {
        (self.is_transaction, self.has_written) = (false, false);
    }
}

impl Owner {
    /// The open group's current unit is a MULTI.
    pub(crate) fn note_transaction(&mut self) {
        if let Some(group) = &mut self.group {
            group.admission.is_transaction = true;
        }
    }

    /// Whether a write command of the current unit has succeeded, in any shard.
    pub(crate) fn has_written(&self) -> bool {
        self.group.as_ref().is_some_and(|group| group.admission.has_written)
    }

    /// The reserve begins at the limit. If the limit was lowered so far that little would be left of it, it begins at
    /// the memory in use. A reserve that is merely in use does not move, else each restart would enlarge it.
    pub(in crate::owner) fn place_reserve(&mut self) {
        let (limit, used) = (self.memory_bytes() + self.tolerated_excess_bytes(), self.used_bytes());
        let threshold = growth_limit(limit).midpoint(page_limit(limit) * PAGE_BYTES);
        self.budget.admission.base_bytes = if used > threshold { used } else { limit };
    }

    /// Grant a command its reserve. Returns that of the enclosing command, for `end_admission`.
    #[inline]
    pub(crate) fn begin_admission(&mut self, spec: &Spec, args: &Args) -> Reserve {
        let outer = self.budget.admission.reserve;
        if !spec.denies_oom(args) {
            self.budget.admission.reserve = Reserve::All;
        }
        outer
    }

    /// The same for work that no single command stands for.
    #[inline]
    pub(crate) fn grant_reserve(&mut self, reserve: Reserve) -> Reserve {
        std::mem::replace(&mut self.budget.admission.reserve, reserve)
    }

    #[inline]
    pub(crate) fn end_admission(&mut self, outer: Reserve) {
        (self.budget.admission.reserve, self.budget.admission.raised_limit) = (outer, 0);
    }

    /// The reserve for a key that moves to another shard. A large one that the policy may evict gets none: it would stay
    /// above that shard's limit, and be evicted right after the reply.
    pub(crate) fn reserve_for_move(&self, bytes: usize, has_ttl: bool) -> Reserve {
        let is_evictable = self.evicts() && (has_ttl || !self.evictor.policy.volatile_only());
        if is_evictable && bytes as u64 > MAX_SLAB_ENTRY_BYTES {
            return Reserve::None;
        }
        self.budget.admission.reserve
    }

    /// The running command was admitted as a whole, so the limit must not stop it half way.
    pub(in crate::owner) fn must_complete(&mut self) {
        self.budget.admission.reserve = Reserve::All;
    }

    /// The reserve of the running command, or of the script that calls it.
    pub(crate) fn granted_reserve(&self) -> Reserve {
        if self.script_may_exceed_limit() {
            return self.budget.admission.reserve.max(Reserve::Growth);
        }
        self.budget.admission.reserve
    }

    /// Bytes that entries and index may take with this reserve.
    pub(super) fn limit_with(&self, reserve: Reserve) -> u64 {
        let base = self.budget.admission.base_bytes + self.budget.credit.bytes;
        match reserve {
            Reserve::None => self.memory_limit(),
            Reserve::Growth => self.memory_bytes().max(growth_limit(base)),
            Reserve::All => self.memory_limit().max(page_limit(base) * PAGE_BYTES),
        }
    }

    /// Whether the data may grow by `bytes` into the reserve, while those of the other shards grow too. Data beyond the reserve
    /// could not be loaded again.
    pub(in crate::owner) fn may_grow_by(&mut self, bytes: u64) -> bool {
        // Drawing only what the reserve cannot hold leaves the rest of the pool to the others.
        let limit = (self.used_bytes() + bytes) / (GROWTH_DIVISOR + 1) * GROWTH_DIVISOR;
        let drawn = limit.saturating_sub(self.used_bytes());
        self.try_draw(drawn);
        self.shortfall(bytes, self.limit_with(Reserve::Growth)) == 0 || self.cache_has_room(drawn * self.shard().1)
    }

    /// The most that the shard can hold while this command runs.
    pub fn granted_bytes(&self) -> u64 {
        match self.granted_reserve() {
            Reserve::None => self.memory_bytes(),
            reserve => self.limit_with(reserve),
        }
    }

    /// Raise the limit for the rest of the command. False if the command has no reserve, or uses it already.
    pub(super) fn open_reserve(&mut self) -> bool {
        let limit = self.limit_with(self.granted_reserve());
        let is_higher = limit > self.memory_limit();
        if is_higher {
            self.budget.admission.raised_limit = limit;
        }
        is_higher
    }

    #[inline]
    pub(crate) fn note_write(&mut self) {
        if let Some(group) = &mut self.group {
            group.admission.has_written = true;
        }
    }

    /// A command has failed. A script that has not written yet may handle the error, as in Redis.
    pub(crate) fn note_failure(&mut self, fail: &Fail) {
        let Some(group) = self.group.as_mut().map(|group| &mut group.admission) else {
            return;
        };
        if fail.is_for_memory() && (group.is_transaction || group.has_written || self.budget.shortages.must_wait) {
            group.refused.get_or_insert(match (fail.code, fail.reason) {
                ("NOSPACE", _) => Refused::NoSpace,
                (_, Some(Reason::LargerThanMemory)) => Refused::LargerThanMemory,
                _ => Refused::OutOfMemory,
            });
        }
    }

    /// Abandon the open group if one of its commands was refused for memory.
    pub(in crate::owner) fn check_admitted(&mut self) -> Result<(), Refused> {
        let Some(refused) = self.group.as_ref().and_then(|group| group.admission.refused) else {
            return Ok(());
        };
        self.abandon_group();
        Err(refused)
    }
}
