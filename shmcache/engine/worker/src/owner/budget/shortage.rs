//! What a write lacks when it is refused for memory, and whether it waits for that (docs/internals/memory-limit.md, "Waiting for room").
//!
//! A unit that may wait is refused with OOM like any other, which undoes it. `commands/suspended.rs` then takes that result back.

use super::admission::Reserve;
use crate::owner::execution::needed::Needed;
use crate::owner::Owner;
use protocol::{Fail, Refused};
use shm::layout::PAGE_BYTES;
use std::time::{Duration, Instant};

/// A write evicts for itself up to so many entries of average size, and so many bytes. It also takes so many bytes from the system.
const AT_ONCE_ENTRIES_MAX: u64 = 4096;
pub(super) const AT_ONCE_BYTES_MAX: u64 = 16 << 20;
/// A write of this size borrows even during a pause: asking costs less than receiving it did.
pub const LARGE_WRITE_BYTES: u64 = 1 << 20;
/// A write above this part of the limit may fill the shard before the supervisor brings free memory, so it asks for that.
const SUDDEN_DIVISOR: u64 = 8;
/// Added to what is missing, for rounding and for the index.
const MARGIN_BYTES: u64 = 128 << 10;
/// A shard that evicts borrows at least its limit divided by this, so that a growing collection asks seldom.
const STEP_DIVISOR: u64 = 64;
/// How long a part of another worker's transaction remembers its shortage.
const ASKED_LIFE: Duration = Duration::from_secs(5);
/// As the needed limit: the write waits for other shards' free pages (`drawing.rs`), and needs nothing from the supervisor.
const ANY_LIMIT: u64 = 1;

#[derive(Clone, Default)]
pub struct Shortage {
    /// The least limit with which the write can fit; 0 if evicting makes room.
    pub needed_bytes: u64,
    /// The limit with which it evicts nothing.
    pub wanted_bytes: u64,
    pub is_large: bool,
    /// The memory in use at the refusal, with what the unit had written by then.
    used_bytes: u64,
    /// The size of its entry, if pages side by side are to be cleared for it; else 0.
    pub(super) run_bytes: u64,
    /// What the write was working on: see `Owner::is_needed`.
    pub(super) needed: Needed,
}

/// What a write allocates.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Shape {
    /// One entry of known size.
    Run,
    /// Several entries. Rounding may add a quarter to their estimated size.
    Entries,
}

/// What the running unit may wait for.
#[derive(Clone, Copy, Default)]
pub struct MayWait {
    pub to_evict: bool,
    pub to_borrow: bool,
    pub is_large: bool,
}

#[derive(Default)]
pub(super) struct Shortages {
    can_borrow: Option<bool>,
    may_wait: MayWait,
    /// `Owner::effects` before the running unit.
    effects: u64,
    /// Why `may_allocate` has said no, if it did the last time.
    latest: Option<Shortage>,
    /// The largest of the running unit.
    largest: Option<Shortage>,
    /// Whether the unit's last refusal can be waited for; None before the first.
    verdict: Option<bool>,
    pub must_wait: bool,
    /// Of a part of another worker's transaction, with that transaction's time.
    asked: Option<(u64, Shortage)>,
    asked_at: Option<Instant>,
    coordinator_waits: bool,
    /// Until then small writes are refused without an attempt to borrow.
    paused_until: Option<Instant>,
    /// Why the last attempt to borrow failed.
    refusal: String,
}

fn larger(one: Option<Shortage>, other: Shortage) -> Option<Shortage> {
    one.into_iter()
        .chain([other])
        .max_by_key(|shortage| (shortage.needed_bytes, shortage.wanted_bytes))
}

impl Owner {
    /// The running unit may have effects that `Owner::effects` does not count.
    pub(crate) fn note_effects(&mut self) {
        self.budget.shortages.effects = u64::MAX;
    }

    /// Whether `end_unit` has anything to do.
    #[inline]
    pub(crate) fn has_refusal(&self) -> bool {
        self.budget.shortages.verdict.is_some()
    }

    /// Whether the unit waits, and its shortage if that is in this shard.
    pub(crate) fn end_unit(&mut self) -> (bool, Option<Shortage>) {
        self.budget.shortages.verdict = None;
        (
            std::mem::take(&mut self.budget.shortages.must_wait),
            self.budget.shortages.largest.take(),
        )
    }

    /// Whether the allocation that has just failed would succeed by evicting or waiting.
    pub(in crate::owner) fn is_deferred(&self) -> bool {
        self.budget
            .shortages
            .latest
            .as_ref()
            .is_some_and(|latest| latest.needed_bytes <= ANY_LIMIT)
    }

    pub fn note_failed_borrow(&mut self, refusal: String, pause: Duration) {
        (self.budget.shortages.refusal, self.budget.shortages.paused_until) =
            (refusal, self.budget.shortages.paused_until.max(Some(Instant::now() + pause)));
    }

    /// The worker takes suspended jobs from now on.
    pub fn allow_suspension(&mut self, can_borrow: bool) {
        self.budget.shortages.can_borrow = Some(can_borrow);
    }

    /// None unless the worker takes suspended jobs.
    #[inline]
    pub(crate) fn can_borrow(&self) -> Option<bool> {
        self.budget.shortages.can_borrow
    }

    /// Whether the running unit leaves nothing, and runs again.
    #[inline]
    pub(crate) fn must_wait(&self) -> bool {
        self.budget.shortages.must_wait
    }

    #[inline]
    pub(in crate::owner) fn cancel_wait(&mut self) {
        self.budget.shortages.must_wait = false;
    }

    /// No write waits for room until the next `begin_unit`.
    #[inline]
    pub(crate) fn forbid_waits(&mut self) {
        (self.budget.shortages.may_wait, self.budget.shortages.coordinator_waits) = Default::default();
    }

    #[inline]
    pub(crate) fn begin_unit(&mut self, may_wait: MayWait) {
        (self.budget.shortages.may_wait, self.budget.shortages.effects) = (may_wait, self.effects());
    }

    /// Counts the log's records, without those of eviction and expiry.
    #[inline]
    fn effects(&self) -> u64 {
        self.log
            .seq
            .wrapping_sub(self.counters.evicted)
            .wrapping_sub(self.counters.expiry_records)
    }

    /// Whether the running unit has changed nothing so far.
    pub(in crate::owner) fn can_repeat(&self) -> bool {
        self.budget.shortages.effects == self.effects()
    }

    /// The records since `can_repeat` gave this answer have changed no key's content.
    pub(in crate::owner) fn disregard_records(&mut self, could_repeat: bool) {
        if could_repeat {
            self.budget.shortages.effects = self.effects();
        }
    }

    pub(crate) fn set_coordinator_waits(&mut self, waits: bool) {
        self.budget.shortages.coordinator_waits = waits;
    }

    /// Whether the running unit would run again if another shard refused it.
    #[inline]
    pub(crate) fn may_wait_for_pages(&self) -> bool {
        self.draws() && self.may_borrow(false) && self.can_repeat()
    }

    /// Whether the running unit can wait for other shards' free pages. If so, it must fail now.
    pub(super) fn waits_for_pages(&mut self) -> bool {
        let may_wait = self.budget.shortages.coordinator_waits || self.may_borrow(true) && self.can_repeat();
        if may_wait {
            self.budget.shortages.latest = Some(Shortage {
                needed_bytes: ANY_LIMIT,
                wanted_bytes: ANY_LIMIT,
                is_large: true,
                ..Shortage::default()
            });
        }
        may_wait
    }

    /// Whether a write may now evict until `bytes` more fit into `limit`. If not, it must fail.
    pub(super) fn may_allocate(&mut self, bytes: u64, shape: Shape, limit: u64) -> bool {
        if (!self.evicts() || self.evictor.policy.volatile_only()) && self.used_bytes().saturating_add(bytes) > limit {
            // Parts whose root is not known would count as evictable, and keys would be evicted for a write that then fails.
            self.learn_collections();
        }
        let (used_bytes, at_once_bytes) = (self.used_bytes(), self.at_once_bytes());
        let missing = used_bytes.saturating_add(bytes).saturating_sub(limit);
        // Moving the entries out of a run takes as long as evicting them.
        let run_bytes = if shape == Shape::Run && bytes > at_once_bytes {
            bytes
        } else {
            0
        };
        let must_move =
            || run_bytes > 0 && used_bytes + run_bytes <= self.memory_bytes() + at_once_bytes && !self.has_run(run_bytes);
        let is_sudden = bytes >= LARGE_WRITE_BYTES.max(self.memory_bytes() / SUDDEN_DIVISOR);
        let asks_first = missing > 0 && is_sudden && self.budget.shortages.can_borrow == Some(true);
        let must_evict = || self.evicts() && (missing > at_once_bytes || asks_first || must_move());
        // The kernel takes several times as long to provide new pages as the write takes to fill them.
        let must_take = || {
            let fits = run_bytes > 0 && used_bytes + run_bytes <= self.memory_bytes();
            fits && self.pages_to_take(run_bytes).count() as u64 * PAGE_BYTES > AT_ONCE_BYTES_MAX
        };
        self.budget.shortages.latest = if bytes <= limit && self.may_defer() && (must_evict() || must_take()) {
            // The old value counts as room, if `limit` says so.
            let wanted_bytes = (used_bytes + bytes + MARGIN_BYTES).saturating_sub(limit - self.memory_bytes());
            Some(Shortage {
                needed_bytes: 0,
                wanted_bytes: wanted_bytes.max(1),
                run_bytes,
                ..self.shortage(bytes, missing)
            })
        } else if let shortfall @ 1.. = self.shortfall(bytes, limit) {
            let rounding = if shape == Shape::Run { 0 } else { bytes / 4 };
            let mut shortage = self.shortage(bytes, shortfall);
            // Without eviction that is only wanted, because the write may fit without it.
            shortage.needed_bytes += if self.evicts() { rounding } else { 0 };
            shortage.wanted_bytes += rounding + missing - shortfall;
            Some(shortage)
        } else {
            None
        };
        self.budget.shortages.latest.is_none()
    }

    fn at_once_bytes(&self) -> u64 {
        (self.used_bytes() / (self.tally.keys + self.tally.parts).max(1) * AT_ONCE_ENTRIES_MAX).min(AT_ONCE_BYTES_MAX)
    }

    /// Running a script twice may take longer than evicting. A command with a reserve would use that instead of failing.
    fn may_defer(&self) -> bool {
        let may_wait = self.budget.shortages.may_wait.to_evict && self.can_repeat();
        may_wait && !self.in_script() && self.granted_reserve() == Reserve::None && self.walk.is_none()
    }

    /// Before memory is filled for a value: refuse one that the shard cannot hold.
    pub fn expect_value(&mut self, bytes: u64) -> Result<(), Refused> {
        if bytes > self.granted_bytes() {
            self.draw(bytes)?;
        }
        if bytes <= self.granted_bytes() {
            return Ok(());
        }
        let missing = self.used_bytes().saturating_add(bytes).saturating_sub(self.memory_bytes());
        self.budget.shortages.latest = Some(self.shortage(bytes, missing));
        Err(Refused::LargerThanMemory)
    }

    fn shortage(&self, bytes: u64, missing: u64) -> Shortage {
        let limit = self.budget.limit_bytes;
        let wanted_bytes = limit + missing + MARGIN_BYTES;
        let needed_bytes = match self.evicts() {
            // All other keys may go. If they cannot, the next attempt finds that out.
            true if bytes > limit => wanted_bytes.min(bytes + bytes / 32 + MARGIN_BYTES),
            true => wanted_bytes.max(limit + limit / STEP_DIVISOR),
            false => wanted_bytes,
        };
        Shortage {
            needed_bytes,
            wanted_bytes,
            is_large: bytes >= LARGE_WRITE_BYTES,
            used_bytes: self.used_bytes(),
            run_bytes: 0,
            needed: self.save_needed(),
        }
    }

    /// A command or a commit has failed in this shard.
    #[cold]
    pub(crate) fn note_shortage(&mut self, fail: &Fail) {
        if fail.code != "OOM" {
            return;
        }
        let excess = self.used_bytes().saturating_sub(self.memory_bytes());
        let shortage = self
            .budget
            .shortages
            .latest
            .take()
            .unwrap_or_else(|| self.shortage(0, excess));
        let may_wait = shortage.needed_bytes == 0 || self.may_borrow(shortage.is_large);
        let (is_asked, now_us, shortages) = (self.is_asked(), self.now_us, &mut self.budget.shortages);
        if may_wait {
            shortages.largest = larger(shortages.largest.take(), shortage);
        } else if is_asked {
            let same = shortages.asked.take().filter(|(at_us, _)| *at_us == now_us);
            shortages.asked = larger(same.map(|(_, asked)| asked), shortage).map(|asked| (now_us, asked));
            shortages.asked_at = Some(Instant::now());
        }
        if may_wait || shortages.may_wait.to_borrow {
            shortages.verdict = Some(may_wait);
        }
    }

    fn may_borrow(&self, is_large: bool) -> bool {
        let Shortages {
            may_wait, paused_until, ..
        } = &self.budget.shortages;
        may_wait.to_borrow && (is_large || may_wait.is_large || paused_until.is_none_or(|until| self.time() >= until))
    }

    /// Whether the running unit waits instead of failing like this. If it does, its group must be abandoned.
    /// `is_undone`: its effects are in a group; else the log tells whether it had any.
    pub(crate) fn waits_instead(&mut self, fail: &Fail, is_undone: bool) -> bool {
        if fail.code != "OOM" {
            return false;
        }
        // Without a verdict, another shard has refused.
        let can_wait = self.budget.shortages.verdict.unwrap_or_else(|| self.may_borrow(false));
        let is_deferred = self
            .budget
            .shortages
            .largest
            .as_ref()
            .is_some_and(|largest| largest.needed_bytes == 0);
        if can_wait && (is_undone || is_deferred || self.can_repeat()) {
            (self.budget.shortages.verdict, self.budget.shortages.must_wait) = (Some(true), true);
        }
        self.budget.shortages.must_wait
    }

    /// The shortage of a unit that has been undone. It may have failed long before its end, so it asks for more.
    pub(crate) fn for_whole_unit(&self, mut shortage: Shortage) -> Shortage {
        let written = shortage.used_bytes.saturating_sub(self.used_bytes());
        if shortage.needed_bytes != 0 {
            shortage.needed_bytes += if self.evicts() { written / 8 } else { 0 };
            shortage.wanted_bytes = shortage.needed_bytes.max(shortage.wanted_bytes + written);
        }
        shortage
    }

    /// What this shard's part of another worker's transaction has lately lacked.
    pub fn take_asked_shortage(&mut self) -> Option<Shortage> {
        let is_recent = self.budget.shortages.asked_at.is_some_and(|at| at.elapsed() < ASKED_LIFE);
        let asked = self.budget.shortages.asked.take().filter(|_| is_recent);
        asked.map(|(_, shortage)| self.for_whole_unit(shortage))
    }

    /// Add the limit to the refusal of a value that is too large.
    pub(crate) fn explained(&self, fail: Fail) -> Fail {
        if !fail.is_for_memory() || fail != Refused::LargerThanMemory.into() {
            return fail;
        }
        let mut message = format!(
            "{}. The shard's limit is {:.1}MB",
            fail.message,
            self.nominal_bytes().min(self.instance_bytes()) as f64 / f64::from(1 << 20)
        );
        if !self.budget.shortages.refusal.is_empty() {
            message += &format!(", and it cannot borrow enough: {}", self.budget.shortages.refusal);
        }
        Fail {
            message: message.into(),
            ..fail
        }
    }
}
