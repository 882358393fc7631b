//! Raising the limit from the pool, before a write evicts or is refused (docs/internals/memory-limit.md, "The pool").
//!
//! An empty pool is not a full cache: other shards may still hold the pages of deleted data. A write then waits for
//! them. One that cannot wait overdraws the pool, by at most the reserve of the whole instance.

use super::limit::with_step;
use super::shortage::LARGE_WRITE_BYTES;
use crate::owner::create::page_limit;
use crate::owner::Owner;
use protocol::Refused;
use shm::layout::*;
use shm::memory::pool;
use std::time::{Duration, Instant};

/// New pages are preferred to compaction while this part of all memory stays in the pool.
const PLENTY_DIVISOR: u64 = 8;
/// A unit may have been refused long before its end, so it waits for so many times its growth until then.
const GROWTH_FACTOR: u64 = 4;
/// A wait ends after so long without progress. That is enough for a killed worker to restart.
const STALL: Duration = Duration::from_secs(5);
/// The same if there is enough for what the unit is known to need.
const SHORT_STALL: Duration = Duration::from_millis(250);
/// The same for a unit that blocks its worker. The pages may lie in a shard that it has locked.
const BLOCKED_STALL: Duration = Duration::from_secs(1);

/// What the refused units of this shard wait for.
#[derive(Clone, Copy, Default)]
pub(super) struct Awaited {
    needed_bytes: u64,
    /// In how many shards they may write.
    shards: u64,
    /// The most that was available, and since when.
    best: Option<(u64, Instant)>,
}

impl Owner {
    /// Raise the limit to `wanted` plus a step, or at least to `least`. Returns whether it reaches `wanted`.
    pub(super) fn draw_limit(&mut self, least: u64, wanted: u64, counts_reservations: bool) -> bool {
        let (limit, share) = (self.budget.limit_bytes, self.share_bytes());
        if wanted <= limit || !self.draws() {
            return wanted <= limit;
        }
        self.map.store(header::HELD_BYTES, self.held_bytes());
        let (most, shards, neighbours) = (self.drawable_bytes(), self.shard().1, self.neighbours());
        let available = || neighbours.available_bytes(share, counts_reservations).min(most);
        // Steps shrink with the pool, so that all shards become full together.
        let step = |available: u64| available.saturating_sub(wanted) / shards;
        let choose = |available: u64| {
            (available >= least.max(limit + 1)).then(|| available.min(with_step(wanted, share)).min(wanted + step(available)))
        };
        if let Some(drawn) = pool::draw(self.map.word(header::LOAN_BYTES), share, available, choose) {
            self.move_limit(drawn);
        }
        wanted <= self.budget.limit_bytes
    }

    /// A full cache is checked once a millisecond for small writes.
    #[inline]
    fn may_draw(&self, bytes: u64) -> bool {
        (self.budget.pool.full_at_ms != self.now_ms || bytes >= LARGE_WRITE_BYTES) && self.draws()
    }

    /// Whether `bytes` more fit without an eviction, after a draw if the pool has them now.
    #[inline]
    pub fn try_draw(&mut self, bytes: u64) -> bool {
        let wanted = self.used_bytes().saturating_add(bytes);
        wanted <= self.memory_limit() || self.may_draw(bytes) && self.draw_limit(wanted, wanted, true)
    }

    /// Raise the limit for `bytes` more if the cache has room, else as far as possible. An error: the unit has to wait.
    #[inline]
    pub(super) fn draw(&mut self, bytes: u64) -> Result<(), Refused> {
        match self.may_draw(bytes) {
            true => self.draw_or_wait(self.used_bytes().saturating_add(bytes), bytes),
            false => Ok(()),
        }
    }

    /// The same for `bytes` of new pages, when the heap may take no more. Returns whether the limit has risen.
    pub(super) fn draw_pages(&mut self, bytes: u64) -> Result<bool, Refused> {
        let before = self.budget.limit_bytes;
        if self.may_draw(bytes) {
            self.draw_or_wait(self.held_bytes().max(before) + bytes, bytes)?;
        }
        Ok(self.budget.limit_bytes > before)
    }

    /// Raise the limit for `bytes` of new pages if the pool has plenty. Returns whether it has risen.
    pub(super) fn draw_spare_pages(&mut self, bytes: u64) -> bool {
        self.may_draw(bytes) && {
            let (wanted, kept) = (self.held_bytes() + bytes, self.instance_bytes() / PLENTY_DIVISOR);
            wanted > self.budget.limit_bytes && self.draw_limit(wanted + kept, wanted, true)
        }
    }

    /// For housekeeping: draw up to `bytes` of headroom. False if only eviction can make it.
    pub(in crate::owner) fn draw_headroom(&mut self, bytes: u64) -> bool {
        let has_room = self.may_draw(0) && (self.draw_limit(0, self.used_bytes() + bytes, true) || self.cache_has_room(0));
        if !has_room {
            self.note_full(true);
        }
        has_room
    }

    #[cold]
    fn draw_or_wait(&mut self, wanted: u64, bytes: u64) -> Result<(), Refused> {
        if bytes > self.instance_bytes() {
            return Ok(());
        }
        if wanted > self.budget.limit_bytes {
            let sums = self.sums(false);
            let may_have_room = self.has_room_with(&sums, bytes);
            if !self.draw_limit(wanted, wanted, true) {
                let sums = if may_have_room { self.sums(true) } else { sums };
                if !self.has_room_with(&sums, bytes) {
                    self.draw_limit(0, wanted, true);
                    self.note_full(bytes < LARGE_WRITE_BYTES);
                    return Ok(());
                }
                self.wait_or_overdraw(wanted, bytes)?;
            }
        }
        // The other shards of a large unit must not wait for memory that this one is filling.
        self.map.store(header::NEEDED_BYTES, self.needed_bytes() + bytes);
        Ok(())
    }

    fn wait_or_overdraw(&mut self, wanted: u64, bytes: u64) -> Result<(), Refused> {
        self.ask_for_pages();
        let has_pages = wanted <= self.held_bytes();
        if !has_pages && self.waits_for_pages() {
            let needed_bytes = self.needed_bytes() + bytes;
            let shards = if self.in_group() { self.shard().1 } else { 1 };
            let awaited = self.budget.pool.awaited.get_or_insert_default();
            (awaited.needed_bytes, awaited.shards) = (awaited.needed_bytes.max(needed_bytes), awaited.shards.max(shards));
            return Err(Refused::OutOfMemory);
        }
        if has_pages || self.block_for_overdraft(wanted) {
            self.move_limit((wanted + SLAB_BYTES).min(self.capacity_bytes()));
            self.publish_limit();
        }
        Ok(())
    }

    /// Whether this limit is within the overdraft. If not, block the worker while the others return pages.
    fn block_for_overdraft(&mut self, wanted: u64) -> bool {
        let (mut least, mut since) = (u64::MAX, Instant::now());
        while since.elapsed() < BLOCKED_STALL {
            let claims = self.sums(false).claims;
            if claims + wanted <= page_limit(self.instance_bytes()) * PAGE_BYTES {
                return true;
            }
            if claims < least {
                (least, since) = (claims, Instant::now());
            }
            self.ask_for_pages();
            std::thread::sleep(Duration::from_millis(1));
        }
        self.budget.pool.neighbours.iter_mut().for_each(|all| all.note_stall());
        false
    }

    /// Whether the units that were refused for lack of pages should go on waiting. The worker polls this.
    pub fn awaits_pages(&mut self) -> bool {
        let Some(mut awaited) = self.budget.pool.awaited.take().filter(|_| self.draws()) else {
            return false;
        };
        self.set_time();
        let (sums, growth) = (self.sums(true), awaited.needed_bytes.saturating_sub(self.needed_bytes()));
        // It is shifted by all memory, so that the repayment of an overdraft is progress too.
        let level = (2 * self.instance_bytes()).saturating_sub(sums.claims + self.used_bytes());
        let free = level.saturating_sub(self.instance_bytes());
        let best = awaited
            .best
            .filter(|(most, _)| *most >= level)
            .unwrap_or((level, self.time()));
        let (stalled, is_coming) = (
            self.time() - best.1,
            sums.has_surplus || self.needed_bytes() < self.used_bytes(),
        );
        let is_enough = free > growth * GROWTH_FACTOR * awaited.shards || free > growth && (!is_coming || stalled > SHORT_STALL);
        if is_enough || !self.has_room_with(&sums, growth) {
            return false;
        }
        if stalled > STALL {
            self.budget.pool.neighbours.iter_mut().for_each(|all| all.note_stall());
            return false;
        }
        awaited.best = Some(best);
        self.budget.pool.awaited = Some(awaited);
        self.ask_for_pages();
        true
    }
}
