//! The memory limit: the shard's configured *share*, plus a *loan* from the pool (`pool.rs`) or from other shards.
//!
//! A move changes only the loan, which is one signed word of the header.

use crate::owner::Owner;
use shm::layout::*;
use std::fs::File;
use std::io::Write;

/// A shard that evicts towards a goal keeps this part of it free, as `evict/ahead.rs` would.
const HEADROOM_DIVISOR: u64 = 64;
/// The limit follows the memory in use after so many evictions.
const STEP_VICTIMS: usize = 32;
/// A shard keeps at least this part of its share as its limit.
pub const MINIMUM_DIVISOR: u64 = 16;
/// A member of the pool keeps this part of its share free, or of its use if that is more.
const STEP_DIVISOR: u64 = 32;
/// A supervisor without a pool finds more memory for a shard when less than this part of the limit is free.
const SHORTAGE_DIVISOR: u64 = 4;
/// The shortage is signalled each time the free memory halves, from that part of the limit to 1/32.
const HALVINGS_MIN: u32 = SHORTAGE_DIVISOR.ilog2();
const HALVINGS_MAX: u32 = 5;
/// It takes a loan back when less than this part of the limit is in use.
const IDLE_LOAN_DIVISOR: u64 = 4;

/// A lower limit that housekeeping works towards.
#[derive(Clone, Copy)]
pub struct Goal {
    pub limit_bytes: u64,
    /// Keys below this size may be evicted for it. Held locks never are.
    pub victim_bytes_max: u64,
    /// The limit may fall below the memory in use. Otherwise it stops there.
    pub is_forced: bool,
}

#[derive(Default)]
pub(super) struct Lending {
    goal: Option<Goal>,
    /// An eventfd.
    shortage: Option<File>,
    halvings: u32,
    was_over: bool,
    had_idle_loan: bool,
}

/// The limit that a header holds.
pub fn limit_in(load: impl Fn(u64) -> u64) -> u64 {
    let limit = load(header::MEMORY_BYTES).saturating_add_signed(load(header::LOAN_BYTES) as i64);
    limit.min(capacity_in(load))
}

/// The largest limit that a region allows.
pub fn capacity_in(load: impl Fn(u64) -> u64) -> u64 {
    (load(header::REGION_BYTES) - load(header::HEAP_BASE)) / 9 * 8
}

pub(super) fn minimum_bytes(share_bytes: u64) -> u64 {
    share_bytes.min(MIN_MEMORY_BYTES.max(share_bytes / MINIMUM_DIVISOR))
}

pub(super) fn with_step(bytes: u64, share_bytes: u64) -> u64 {
    bytes.saturating_add(bytes.max(share_bytes) / STEP_DIVISOR)
}

impl Owner {
    pub fn share_bytes(&self) -> u64 {
        self.map.load(header::MEMORY_BYTES)
    }

    pub fn capacity_bytes(&self) -> u64 {
        capacity_in(|at| self.map.load(at))
    }

    /// Change the share, and scale the limit with it. With less than is in use, all goes that may be evicted, and what
    /// needs memory is refused.
    pub fn set_memory(&mut self, share_bytes: u64) -> Result<(), String> {
        let most = self.capacity_bytes();
        if share_bytes > most {
            return Err(format!("memory_bytes is {share_bytes}, this region allows {most}"));
        }
        let scaled = (u128::from(self.memory_bytes()) * u128::from(share_bytes)).checked_div(self.share_bytes().into());
        let scaled = if self.draws() {
            Some(self.limit_for_share(share_bytes).into())
        } else {
            scaled
        };
        self.reserve_limit(0);
        self.budget.has_loaded_data &= share_bytes >= self.share_bytes();
        self.map.store(header::MEMORY_BYTES, share_bytes);
        self.set_limit(scaled.map_or(share_bytes, |limit| limit.clamp(1, most.into()) as u64));
        Ok(())
    }

    /// Change the limit at once, within the region's capacity, and drop the goal.
    pub fn set_limit(&mut self, limit_bytes: u64) {
        (self.budget.lending.goal, self.budget.lending.halvings) = (None, 0);
        self.apply_limit(limit_bytes.min(self.capacity_bytes()));
        self.publish_limit();
    }

    fn apply_limit(&mut self, limit_bytes: u64) {
        self.move_limit(limit_bytes);
        self.evict_excess_gradually();
    }

    /// Change the limit without publishing it.
    pub(super) fn move_limit(&mut self, limit_bytes: u64) {
        let is_lifted = self.budget.memory_bytes == u64::MAX;
        (self.budget.limit_bytes, self.budget.memory_bytes) = (limit_bytes, limit_bytes);
        self.limit_pages();
        if is_lifted {
            self.budget.memory_bytes = u64::MAX;
        }
    }

    /// The limit falls only in ticks, so never while a transaction is prepared.
    pub fn lower_limit(&mut self, goal: Goal) {
        self.budget.lending.goal = Some(goal);
        self.publish_limit();
    }

    /// Whether the next tick is due at once.
    pub fn has_goal(&self) -> bool {
        self.budget.lending.goal.is_some()
    }

    /// One step towards the goal. False if there is nothing more to do now.
    pub(in crate::owner) fn approach_goal(&mut self) -> bool {
        // During the walk after an attach, the memory in use is an estimate.
        let Some(goal) = self.budget.lending.goal.filter(|_| self.walk.is_none()) else {
            return false;
        };
        let may_evict = goal.victim_bytes_max > 0 && self.evicts() && self.removes_keys();
        let headroom = if may_evict { goal.limit_bytes / HEADROOM_DIVISOR } else { 0 };
        let goes_on = may_evict
            && (0..STEP_VICTIMS).all(|_| {
                self.used_bytes() + headroom > goal.limit_bytes
                    && (self.free_dying()
                        || self.expire_some()
                        || self.shrink_index(1)
                        || self.tally.keys > 0 && self.evict_smaller_than(goal.victim_bytes_max))
            });
        let kept = if goal.is_forced { 0 } else { self.used_bytes() + headroom };
        self.apply_limit(self.memory_bytes().min(kept.max(goal.limit_bytes)));
        self.budget.lending.goal = goes_on.then_some(goal);
        goes_on
    }

    /// Called after `held_bytes` is published: other processes must not see a lower limit beside an older figure.
    pub(in crate::owner) fn publish_limit(&mut self) {
        self.map
            .publish(header::LOAN_BYTES, self.budget.limit_bytes.wrapping_sub(self.share_bytes()));
        self.map.publish(
            header::GOAL_BYTES,
            self.budget.lending.goal.map_or(0, |goal| goal.limit_bytes),
        );
    }

    pub fn signal_shortage(&mut self, eventfd: File) {
        self.budget.lending.shortage = Some(eventfd);
    }

    /// Tell the worker that the shard is filling up or no longer needs its loan, so that free memory moves before a
    /// shard has to evict. In the pool, the supervisor needs to hear only of a full cache.
    pub(in crate::owner) fn review_shortage(&mut self) {
        let free = match (self.draws(), self.budget.pool.is_full) {
            (true, true) => 0,
            (true, false) => self.memory_bytes(),
            (false, _) => self.memory_bytes().saturating_sub(self.used_bytes()),
        };
        let halvings = (self.memory_bytes() / free.max(1)).max(1).ilog2().min(HALVINGS_MAX);
        let before = std::mem::replace(&mut self.budget.lending.halvings, halvings);
        // The worker also warns of loaded data that exceed the limit.
        let is_over = self.tolerated_excess_bytes() > 0;
        let was_over = std::mem::replace(&mut self.budget.lending.was_over, is_over);
        let has_idle_loan = self.memory_bytes() > self.share_bytes().max(self.used_bytes() * IDLE_LOAN_DIVISOR);
        let had_idle_loan = std::mem::replace(&mut self.budget.lending.had_idle_loan, has_idle_loan);
        let is_due = halvings > before && halvings >= HALVINGS_MIN || is_over && !was_over || has_idle_loan && !had_idle_loan;
        if let Some(eventfd) = self.budget.lending.shortage.as_mut().filter(|_| is_due) {
            // It fails only if the counter is full, and then the worker wakes anyway.
            let _ = eventfd.write(&1u64.to_ne_bytes());
        }
    }
}
