//! The bound on the memory that a shard takes, and how free memory goes back to the system.
//!
//! Taken are the heap's pages, the index, the marks and the owner's private memory. Housekeeping retires heap pages at once when the shard is above its
//! bound, and after a wait when much is free. It prefers whole extents, which keeps huge pages whole. Retired pages, and those of
//! merged buckets and idle marks, become holes once no reader can be on its way into them (`grace/`).

use super::moving::Progress;
use crate::owner::Owner;
use shm::grace::period::Period;
use shm::layout::classes::CLASSES;
use shm::layout::*;
use shm::system;
use std::io;
use std::time::{Duration, Instant};

/// The bound exceeds the limit by this fraction of it.
const SLACK_DIVISOR: u64 = 32;
/// Compaction begins when less than this fraction of the bound is left for new slabs and runs.
const AHEAD_DIVISOR: u64 = 128;
/// A smaller shard has too few slabs for all classes: it exceeds its bound by partly filled slabs instead of evicting.
const STRICT_LIMIT_BYTES_MIN: u64 = 16 << 20;
/// Memory goes back when more than this fraction of the used memory was free for IDLE_WAIT. Half of that stays.
const IDLE_DIVISOR: u64 = 16;
const IDLE_WAIT: Duration = Duration::from_secs(10);
/// A grace period that lasts longer counts as blocked.
const GRACE_WAIT_MAX: Duration = Duration::from_secs(1);
/// After so many failures in a row no more extents are emptied, and after twice as many no more slabs.
const FAILURES_MAX: u32 = 8;
/// Header, client table, pin table and sample rings.
const FIXED_BYTES: u64 = 1 << 20;
/// The parts of the regions end inside so many of the system's pages.
const PARTIAL_PAGES: u64 = 12;

/// What a shard with this limit takes from /dev/shm at most, without its log. `uses_reserve`: it cannot evict when it is full.
pub fn taken_bytes_max(limit_bytes: u64, uses_reserve: bool) -> u64 {
    let (bound, slabs) = (bound_of(limit_bytes), CLASSES as u64 * SLAB_BYTES);
    let most = match uses_reserve {
        true => crate::owner::create::page_limit(limit_bytes) * PAGE_BYTES,
        false => bound.max((bound + slabs).min(bound_of(STRICT_LIMIT_BYTES_MIN))),
    };
    // The page table has a byte for each page.
    most + most / PAGE_BYTES + FIXED_BYTES + PARTIAL_PAGES * (system::page_bytes() - PAGE_BYTES)
}

fn bound_of(limit_bytes: u64) -> u64 {
    limit_bytes.saturating_add(limit_bytes / SLACK_DIVISOR)
}

#[derive(Default)]
enum Stage {
    #[default]
    Idle,
    Waiting(Period, Instant),
    Punching,
    /// The file system has refused a hole.
    Unsupported,
}

#[derive(Default)]
pub(super) struct Release {
    stage: Stage,
    /// Since when much memory is free.
    pub idle_since: Option<Instant>,
    /// The memory in use at that time.
    idle_used_bytes: u64,
    /// IDLE_WAIT is over, and that memory is going back.
    pub is_shedding: bool,
    failures: u32,
    pub copying: super::huge_pages::Copying,
}

impl Owner {
    pub fn taken_bytes(&self) -> u64 {
        self.heap.committed_bytes() + self.needed_beside_heap() + self.idle_beside_heap()
    }

    fn needed_beside_heap(&self) -> u64 {
        self.index.needed_bytes() + self.heap.idle_marks().needed_bytes() + self.private_bytes()
    }

    fn idle_beside_heap(&self) -> u64 {
        self.index.idle_bytes() + self.heap.idle_marks().bytes() + self.heap.pool.prepared.pages() * PAGE_BYTES
    }

    /// The part of `taken_bytes` that can go back, if readers allow it.
    pub fn releasable_bytes(&self) -> u64 {
        (self.heap.spare_pages() + self.heap.pool.retired_pages()) * PAGE_BYTES + self.idle_beside_heap()
    }

    /// The smallest limit whose bound covers what is taken. Partly filled slabs that cannot be joined do not count.
    pub fn held_bytes(&self) -> u64 {
        let held = self.taken_bytes() - self.taken_bytes().div_ceil(SLACK_DIVISOR + 1);
        let is_settled = self.walk.is_none() && self.releasable_bytes() == 0;
        if is_settled {
            held.min(self.memory_bytes().max(self.used_bytes()))
        } else {
            held
        }
    }

    /// The bound once `needed` more bytes are in use. It follows the use where that may exceed the limit.
    fn bound_bytes(&self, needed: u64) -> u64 {
        bound_of(self.memory_bytes().max(self.used_bytes() + needed))
    }

    /// The heap's part of that, in pages.
    pub(in crate::owner) fn page_bound(&self, needed: u64) -> u64 {
        self.bound_bytes(needed).saturating_sub(self.needed_beside_heap()) / PAGE_BYTES
    }

    /// Whether memory has to go back now, and can.
    pub(in crate::owner) fn is_over_bound(&self) -> bool {
        self.taken_bytes() > self.bound_bytes(0) && !self.is_release_blocked()
    }

    /// Whether free pages can go back to the system. The portable backing has no holes.
    pub(super) fn has_holes(&self) -> bool {
        !system::is_portable() && !matches!(self.budget.release.stage, Stage::Unsupported)
    }

    pub fn is_release_blocked(&self) -> bool {
        !self.has_holes() || matches!(self.budget.release.stage, Stage::Waiting(_, since) if since.elapsed() > GRACE_WAIT_MAX)
    }

    /// Evict a key because partly filled slabs take more than the bound allows. Held locks and large keys stay.
    /// A write with credit exceeds the bound instead, because it frees as much afterwards.
    pub(super) fn evict_for_bound(&mut self) -> bool {
        let is_strict = self.memory_bytes() >= STRICT_LIMIT_BYTES_MIN && self.evicts() && self.removes_keys();
        self.free_dying()
            || is_strict
                && !self.admits_loaded()
                && self.budget.credit.bytes == 0
                && !self.cache_has_room(SLAB_BYTES)
                && (self.draw_pages(SLAB_BYTES) == Ok(true) || self.evict_smaller_than(self.memory_bytes() / SLACK_DIVISOR))
    }

    /// Only the end of the walk after an attach shows which pages are free. Until then each new slab exceeds the bound, and pays
    /// with a share of the walk instead of waiting for all of it. True if the walk has ended.
    pub(super) fn walk_for_slab(&mut self) -> bool {
        let slabs_max = self.heap.page_bound / AHEAD_DIVISOR / SLAB_PAGES;
        let buckets = self.index.state.buckets().div_ceil(slabs_max.max(1));
        // A damaged region is found and told by `tick`.
        self.walk_slice(buckets) == Ok(false)
    }

    /// Large entries can leave many runs that are too short for a slab.
    pub(super) fn has_many_free_pages(&self) -> bool {
        self.heap.pool.free.pages() >= SLAB_PAGES.max(self.heap.page_bound / AHEAD_DIVISOR)
    }

    /// For a write: exchange scattered free pages for room for `pages` new ones, unless a reader is in the way.
    pub(super) fn release_for(&mut self, pages: u64) {
        // A larger excess, as after the limit was lowered, is left to housekeeping.
        let wanted = (self.heap.pool.taken_pages() + pages)
            .saturating_sub(self.heap.page_bound)
            .min(pages + EXTENT_PAGES);
        if self.may_exceed_bound(pages) || self.is_release_blocked() || self.walk.is_some() || self.heap.spare_pages() < wanted {
            return;
        }
        while self.heap.pool.free.pages() < wanted && self.compact(true) {}
        while self.heap.pool.retired_pages() < wanted && self.heap.pool.retire_longest(wanted - self.heap.pool.retired_pages()) {}
        while self.punch_some() {}
    }

    /// At each tick, before `tidy_heap`.
    pub(in crate::owner) fn review_release(&mut self) {
        self.heap.page_bound = self.page_bound(0);
        let kept = self.used_bytes() / IDLE_DIVISOR + EXTENT_BYTES.min(self.memory_bytes() / SLACK_DIVISOR);
        let (now, is_idle) = (self.time(), self.releasable_bytes() > kept);
        let since = self.budget.release.idle_since.unwrap_or(now);
        let is_due = now.saturating_duration_since(since) >= IDLE_WAIT;
        self.budget.release.is_shedding |= is_idle && is_due;
        // While the shard drains, compaction would move entries that are about to go: the wait starts again.
        let starts = self.budget.release.idle_since.is_none() || self.used_bytes() < self.budget.release.idle_used_bytes / 4 * 3;
        if starts {
            self.budget.release.idle_used_bytes = self.used_bytes();
        }
        self.budget.release.idle_since = (is_idle && !is_due).then_some(if starts { now } else { since });
    }

    /// Have `tidy_heap` return the idle memory without IDLE_WAIT.
    pub(in crate::owner) fn begin_shedding(&mut self) {
        self.budget.release.is_shedding = true;
    }

    /// One slice of compaction or release. False if there is nothing to do now.
    pub(in crate::owner) fn tidy_heap(&mut self) -> bool {
        // A prepared group has its overflow buckets reserved.
        if self.walk.is_some() || self.prepared.is_some() || self.in_group() {
            return false;
        }
        if let Some(progress) = self.continue_emptying() {
            match progress {
                Progress::Going => {}
                Progress::Emptied => self.budget.release.failures = self.budget.release.failures.saturating_sub(1),
                Progress::Stuck => self.budget.release.failures += 1,
            }
            return true;
        }
        let is_busy = self.punch_some() || self.retire_some() || self.compact_ahead();
        if !is_busy {
            (self.budget.release.failures, self.budget.release.copying) = Default::default();
        }
        is_busy
    }

    /// Begin to empty a slab before a write needs its pages.
    fn compact_ahead(&mut self) -> bool {
        let (pool, bound) = (&self.heap.pool, self.heap.page_bound);
        let available = pool.free.pages() + pool.retired_pages() + self.heap.room(bound);
        available < bound.min(pool.taken_pages()) / AHEAD_DIVISOR && self.begin_compaction()
    }

    fn begin_compaction(&mut self) -> bool {
        if self.budget.release.failures < 2 * FAILURES_MAX {
            self.heap.emptying = self.heap.hold_sparse_slab(true);
        }
        self.heap.emptying.is_some()
    }

    /// One step towards retiring the heap pages that should go back.
    fn retire_some(&mut self) -> bool {
        let (pool, spare) = (&self.heap.pool, self.heap.spare_pages());
        let excess = (pool.taken_pages() - pool.retired_pages()).saturating_sub(self.heap.page_bound);
        let idle = spare.saturating_sub(self.used_bytes() / IDLE_DIVISOR / 2 / PAGE_BYTES);
        let wanted = excess.max(if self.budget.release.is_shedding { idle } else { 0 });
        if wanted > 0 && self.has_holes() {
            if self.heap.pool.retire_extents(wanted) {
                return true;
            }
            // Slabs reach into an extent at both ends.
            if spare >= EXTENT_PAGES + 2 * SLAB_PAGES && self.budget.release.failures < FAILURES_MAX {
                if self.is_release_blocked() {
                    return false;
                }
                self.heap.emptying = self.heap.hold_sparse_extent();
                self.budget.release.failures += u32::from(self.heap.emptying.is_none());
                return true;
            }
            if excess > 0 && self.begin_copying(excess) {
                return true;
            }
            if self.heap.pool.free.pages() < wanted && self.begin_compaction() || self.heap.pool.retire_longest(wanted) {
                return true;
            }
        }
        self.budget.release.is_shedding = false;
        // Loaded data that fit the limit stay whole until a write has to evict.
        excess > 0 && spare == 0 && self.has_holes() && !self.budget.has_loaded_data && self.evict_for_bound()
    }

    /// One step of a release: begin a grace period, or punch a hole after it. False while there is none, or it lasts.
    fn punch_some(&mut self) -> bool {
        match &mut self.budget.release.stage {
            Stage::Unsupported => return false,
            Stage::Idle => {
                let has_idle = self.idle_beside_heap() > 0 && (self.budget.release.is_shedding || self.is_over_bound());
                if !self.has_holes() || self.heap.pool.retired_pages() == 0 && !has_idle {
                    return false;
                }
                self.heap.pool.begin_leaving();
                self.heap.idle_marks_mut().begin_leaving();
                self.index.begin_leaving();
                self.budget.release.stage = Stage::Waiting(self.hints.begin_grace(), Instant::now());
            }
            Stage::Waiting(period, _) => {
                if !self.hints.has_passed(period) {
                    return false;
                }
                self.budget.release.stage = Stage::Punching;
            }
            Stage::Punching => match self.punch_next() {
                Ok(0) => self.budget.release.stage = Stage::Idle,
                Ok(bytes) => self.counters.released_bytes += bytes,
                Err(_) => {
                    self.budget.release.stage = Stage::Unsupported;
                    self.heap.pool.recall();
                }
            },
        }
        true
    }

    /// Returns the bytes that went back; 0 when nothing is left of this grace period's memory.
    fn punch_next(&mut self) -> io::Result<u64> {
        if let Some(page) = self.heap.idle_marks_mut().next_leaving() {
            self.hints.release_heap_marks(page)?;
            return Ok(system::page_bytes());
        }
        match self.index.punch_some(&mut self.map, &mut self.hints)? {
            0 => self.heap.pool.punch_some(&mut self.map),
            bytes => Ok(bytes),
        }
    }

    /// Take memory for the marks of all free overflow buckets, which cannot be used without. False if the system has none.
    pub(in crate::owner) fn commit_bucket_marks(&mut self) -> bool {
        while let Some(&page) = self.heap.idle_marks().uncommitted.first() {
            if self.hints.commit_heap_marks(page).is_err() {
                return false;
            }
            self.heap.idle_marks_mut().uncommitted.remove(&page);
        }
        true
    }

    /// The page table grows with the heap. Only owners and their tools read it, so no grace period is needed.
    pub(in crate::owner) fn trim_page_table(&mut self) {
        let from = self.heap.pool.table_end(self.heap.pool.end);
        // After an error the table merely keeps its memory.
        let _ = self.map.release(from, self.map.load(header::INDEX_BASE) - from);
    }
}
