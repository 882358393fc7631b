//! A shard's membership in the pool (`shm/src/memory/pool.rs`): what it publishes, reserves and gives back.
//!
//! A member's limit stays just above the memory that it has taken, so free memory needs no help from any other process.

use super::drawing::Awaited;
use super::limit::{minimum_bytes, with_step};
use super::neighbours::{demand_bytes, Neighbours, Sums};
use crate::cross::Workers;
use crate::owner::Owner;
use shm::clock::now_ms;
use shm::layout::header;

/// A cache has room while its shards leave this part of all memory unneeded. That covers their steps. With the smallest
/// limits of empty shards, 85 % remain for data.
pub const ROOM_DIVISOR: u64 = 12;
/// Shards return their free pages at once when less than this part of all memory is in the pool.
const SCARCE_DIVISOR: u64 = 32;
/// They also do for so long after a write has waited, in which a dormant worker ticks.
const WAITED_MS: u64 = 1_500;
/// A reservation lasts so long until the limit reaches it, and then so long until it is used.
const RESERVATION_MS: u64 = 5_000;
const GRANT_MS: u64 = 1_000;
/// After a slice of work for a waiting write, the limit stays for so long.
const SLICE_GAP_MS: u64 = 100;

#[derive(Default)]
pub(super) struct Pool {
    /// None: the shard is no member, and only the supervisor changes its limit.
    pub neighbours: Option<Neighbours>,
    pub awaited: Option<Awaited>,
    /// When a small write last found the cache full, unix ms.
    pub full_at_ms: u64,
    /// A write has found the cache full, and no tick has found room since.
    pub is_full: bool,
    has_other_share: bool,
    kept_until_ms: u64,
    reserved_until_ms: u64,
    /// The memory in use when the reservation began.
    reserved_from_bytes: u64,
}

impl Owner {
    /// Draw and trim from now on.
    pub fn join_pool(&mut self, workers: Box<dyn Workers>) {
        let (own, shards) = self.shard();
        self.budget.pool.neighbours = Some(Neighbours::new(own as u16, shards as u16, workers));
        self.reserve_limit(0);
        if self.draws() {
            // The previous owner may have been killed in a draw.
            self.trim_limit(self.held_bytes().max(self.used_bytes()));
        }
        self.publish_figures();
        self.publish_limit();
        self.map.publish(header::POOL_GENERATION, self.generation);
    }

    /// Limits do not bind a replica: the supervisor has them follow its use.
    #[inline]
    pub(crate) fn draws(&self) -> bool {
        self.budget.pool.neighbours.is_some() && !self.is_replica()
    }

    pub(super) fn neighbours(&self) -> &Neighbours {
        self.budget.pool.neighbours.as_ref().expect("the shard is in the pool")
    }

    /// All zero outside the pool.
    pub(super) fn sums(&mut self, finds_stopped: bool) -> Sums {
        let (share, pool) = (self.share_bytes(), &mut self.budget.pool);
        let sums = pool
            .neighbours
            .as_mut()
            .map(|all| all.sums(share, self.now_ms, finds_stopped))
            .unwrap_or_default();
        pool.has_other_share = sums.has_other_share;
        sums
    }

    /// The memory limit of the whole instance.
    pub fn instance_bytes(&self) -> u64 {
        self.share_bytes().saturating_mul(self.shard().1)
    }

    /// The limit plus this shard's part of the pool: what statistics show, and what tables are sized for.
    pub fn nominal_bytes(&self) -> u64 {
        self.memory_bytes().saturating_add(self.counters.pool_bytes)
    }

    pub(in crate::owner) fn part_of_pool(&mut self) -> u64 {
        let (sums, share, limit) = (self.sums(false), self.share_bytes(), self.budget.limit_bytes);
        let pool = if sums.shares == 0 {
            0
        } else {
            (sums.shares + share).saturating_sub(sums.limits + limit)
        };
        let demand = demand_bytes(share, limit, self.used_bytes());
        (u128::from(pool) * u128::from(demand) / u128::from(sums.demands + demand).max(1)) as u64
    }

    /// The highest limit that a draw may set. Shares that a program has set one by one are limits.
    pub(super) fn drawable_bytes(&self) -> u64 {
        match self.budget.pool.has_other_share && self.budget.limit_bytes <= self.share_bytes() {
            true => self.share_bytes(),
            false => self.capacity_bytes(),
        }
    }

    /// The memory in use, without the deleted collections that are still being freed.
    #[inline]
    pub(in crate::owner) fn needed_bytes(&self) -> u64 {
        let dying = if self.collections.is_any_dying() {
            self.dying_bytes()
        } else {
            0
        };
        self.used_bytes().saturating_sub(dying)
    }

    pub(super) fn has_room_with(&self, sums: &Sums, bytes: u64) -> bool {
        let (total, own) = (sums.shares + self.share_bytes(), self.needed_bytes().saturating_add(bytes));
        own <= self.drawable_bytes() && sums.needs + own <= total - total / ROOM_DIVISOR
    }

    /// Whether the shard can have `bytes` more once the others have returned their free pages.
    pub(in crate::owner) fn cache_has_room(&mut self, bytes: u64) -> bool {
        self.draws() && self.budget.pool.full_at_ms != self.now_ms && {
            let sums = self.sums(false);
            self.has_room_with(&sums, bytes)
        }
    }

    pub(super) fn note_full(&mut self, for_small_writes: bool) {
        self.budget.pool.is_full = true;
        if for_small_writes {
            self.budget.pool.full_at_ms = self.now_ms;
        }
    }

    /// Have the other shards return their free pages.
    pub(super) fn ask_for_pages(&mut self) {
        self.map.store(header::WAITED_MS, now_ms());
    }

    /// The other shards that have lacked pages since the running unit began.
    pub(crate) fn shards_without_pages(&self) -> impl Iterator<Item = u16> + '_ {
        self.budget
            .pool
            .neighbours
            .iter()
            .flat_map(|all| all.waiting_since(self.now_ms))
    }

    /// The bytes that views have pinned in the other shards, and the memory that all views may take a part of.
    pub(in crate::owner) fn viewed_elsewhere(&mut self) -> (u64, u64) {
        let is_member = self.budget.pool.neighbours.is_some();
        (
            self.sums(false).viewed,
            if is_member {
                self.instance_bytes()
            } else {
                self.memory_bytes()
            },
        )
    }

    /// Keep other shards from drawing the memory that the supervisor frees for this limit. 0 ends the reservation.
    pub fn reserve_limit(&mut self, limit_bytes: u64) {
        self.budget.pool.reserved_until_ms = now_ms() + RESERVATION_MS;
        self.budget.pool.reserved_from_bytes = self.used_bytes();
        self.map.store(header::RESERVED_BYTES, limit_bytes);
    }

    /// The supervisor's order. In the pool it is a draw, because other workers may have taken the memory since.
    pub fn raise_limit(&mut self, limit_bytes: u64) {
        match self.draws() {
            true => _ = self.draw_limit(0, limit_bytes, false),
            false => self.set_limit(limit_bytes),
        }
    }

    /// The limit for a new share. If the data of all shards do not fit, each loses the same fraction.
    pub(super) fn limit_for_share(&mut self, share_bytes: u64) -> u64 {
        let (own, total) = (self.used_bytes(), share_bytes.saturating_mul(self.shard().1));
        let (others, minimum) = (self.sums(false).data, minimum_bytes(share_bytes));
        let part = u128::from(own) * u128::from(total) / u128::from(own + others).max(1);
        self.budget.limit_bytes.min(part as u64).max(minimum)
    }

    pub(super) fn keep_limit(&mut self) {
        self.budget.pool.kept_until_ms = self.now_ms + SLICE_GAP_MS;
    }

    fn trim_limit(&mut self, kept_bytes: u64) {
        let kept_bytes = kept_bytes.max(minimum_bytes(self.share_bytes()));
        if kept_bytes < self.budget.limit_bytes {
            self.move_limit(kept_bytes);
        }
    }

    /// Returns the limit that is still reserved.
    fn review_reserved_limit(&mut self) -> u64 {
        let (reserved, reach) = (
            self.map.load(header::RESERVED_BYTES),
            with_step(self.used_bytes(), self.share_bytes()),
        );
        let (is_granted, pool) = (self.budget.limit_bytes >= reserved, &mut self.budget.pool);
        let left_ms = if is_granted { GRANT_MS } else { RESERVATION_MS };
        pool.reserved_until_ms = pool.reserved_until_ms.min(self.now_ms + left_ms);
        let is_over = self.now_ms > pool.reserved_until_ms || is_granted && reach >= reserved || reach < pool.reserved_from_bytes;
        if reserved != 0 && is_over {
            self.reserve_limit(0);
        }
        self.map.load(header::RESERVED_BYTES)
    }

    /// At each tick. A limit below the pages that are taken makes `tidy_heap` return them.
    pub(in crate::owner) fn review_pool(&mut self) {
        let reserved = self.review_reserved_limit();
        if !self.draws() {
            return;
        }
        let (sums, used, held) = (self.sums(false), self.used_bytes(), self.held_bytes());
        let (has_room, total) = (self.has_room_with(&sums, 0), sums.shares + self.share_bytes());
        self.budget.pool.is_full &= !has_room;
        if !self.draw_limit(0, used, true) && has_room {
            self.ask_for_pages();
        }
        let is_scarce = sums.claims + held > total - total / SCARCE_DIVISOR || self.now_ms.abs_diff(sums.waited_ms) < WAITED_MS;
        // In a full cache, a shard that gave up each dip in its use would lose its memory to those with smaller values.
        let returns_pages = has_room && is_scarce && !self.is_release_blocked();
        let kept = with_step(used, self.share_bytes()).max(if returns_pages { 0 } else { self.taken_bytes() });
        if !(1..=SLICE_GAP_MS).contains(&self.budget.pool.kept_until_ms.saturating_sub(self.now_ms)) {
            self.trim_limit(kept.max(reserved));
        }
    }

    /// Whether other shards may soon ask for this one's free pages.
    pub(in crate::owner) fn has_pages_to_offer(&self) -> bool {
        self.draws() && self.budget.release.idle_since.is_some() && !self.is_release_blocked()
    }
}
