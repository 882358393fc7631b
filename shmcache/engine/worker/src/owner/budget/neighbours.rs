//! What the headers of the instance's other shards say about their memory.

use super::limit::{limit_in, minimum_bytes, with_step};
use crate::cross::Workers;
use shm::layout::*;
use shm::memory::pool::claim_in;
use shm::memory::ReaderMap;

/// A region whose heartbeat is older is opened again so often, because it may have been deleted and replaced.
const REOPEN_MS: u64 = 2_000;

/// Sums over the other shards, in bytes. A shard without a header counts with a full share.
#[derive(Default)]
pub(super) struct Sums {
    pub shares: u64,
    pub limits: u64,
    pub data: u64,
    /// With reservations.
    pub claims: u64,
    /// What they would still claim after returning all that they can.
    pub needs: u64,
    /// See `demand_bytes`.
    pub demands: u64,
    pub viewed: u64,
    /// One of them can still return a notable amount.
    pub has_surplus: bool,
    pub has_other_share: bool,
    /// When one of them last waited for pages, unix ms.
    pub waited_ms: u64,
}

struct Neighbour {
    shard: u16,
    header: Option<ReaderMap>,
    opened_ms: u64,
    /// It had this claim when a wait for its pages timed out. No write waits for it again until that changes.
    stalled_claim: u64,
}

pub(super) struct Neighbours {
    all: Vec<Neighbour>,
    workers: Box<dyn Workers>,
}

/// Statistics divide the pool in proportion to this, so that shards which use little show their share as their limit.
pub(super) fn demand_bytes(share: u64, limit: u64, used: u64) -> u64 {
    share.max(used + used / 2).saturating_sub(limit)
}

impl Neighbours {
    pub fn new(own: u16, shards: u16, workers: Box<dyn Workers>) -> Neighbours {
        let unopened = |shard| Neighbour {
            shard,
            header: None,
            opened_ms: 0,
            stalled_claim: 0,
        };
        let all = (0..shards).filter(|&shard| shard != own).map(unopened).collect();
        Neighbours { all, workers }
    }

    /// Their shares plus `own_share`, minus their claims.
    pub fn available_bytes(&self, own_share: u64, counts_reservations: bool) -> u64 {
        let (mut shares, mut claims) = (own_share, 0);
        for page in self.all.iter().filter_map(|one| one.header.as_ref()) {
            let reserved = if counts_reservations {
                page.load(header::RESERVED_BYTES)
            } else {
                0
            };
            claims += claim_in(|at| page.word(at)).max(reserved);
            shares += page.load(header::MEMORY_BYTES);
        }
        shares.saturating_sub(claims)
    }

    /// `finds_stopped`: the pages of stopped workers count as needed. That takes system calls.
    pub fn sums(&mut self, own_share: u64, now_ms: u64, finds_stopped: bool) -> Sums {
        let mut sums = Sums::default();
        let is_serving = |page: &ReaderMap| matches!(page.load(header::STATE), STATE_SERVING | STATE_SHARDED);
        for one in &mut self.all {
            let is_recent =
                |page: &ReaderMap| now_ms < page.load(header::HEARTBEAT_MS).max(one.opened_ms).saturating_add(REOPEN_MS);
            if !one.header.as_ref().is_some_and(|page| is_serving(page) && is_recent(page)) {
                one.header = self.workers.map_header(one.shard).or(one.header.take()).filter(is_serving);
                one.opened_ms = now_ms;
            }
            let Some(page) = &one.header else {
                for sum in [&mut sums.shares, &mut sums.limits, &mut sums.claims, &mut sums.needs] {
                    *sum += own_share;
                }
                continue;
            };
            let load = |at| page.load(at);
            let (share, used, reserved) = (
                load(header::MEMORY_BYTES),
                load(header::USED_BYTES),
                load(header::RESERVED_BYTES),
            );
            let (limit, claim) = (limit_in(load), claim_in(|at| page.word(at)));
            let is_member = load(header::POOL_GENERATION) == load(header::GENERATION);
            let data = if is_member { load(header::NEEDED_BYTES) } else { used };
            let pages = if load(header::RELEASE_BLOCKED) != 0 {
                load(header::HELD_BYTES)
            } else {
                0
            };
            let need = data.max(pages).max(reserved).max(minimum_bytes(share));
            let has_surplus = claim > with_step(with_step(need, share), share);
            one.stalled_claim = if one.stalled_claim == claim && has_surplus { claim } else { 0 };
            let is_stuck = one.stalled_claim != 0 || has_surplus && finds_stopped && self.workers.is_stopped(one.shard);
            sums.shares += share;
            sums.limits += limit;
            sums.data += used;
            sums.claims += claim.max(reserved);
            sums.needs += if is_stuck { claim } else { need };
            sums.demands += demand_bytes(share, limit, used);
            sums.viewed += load(header::VIEWED_BYTES);
            sums.has_surplus |= has_surplus && !is_stuck;
            sums.has_other_share |= share.abs_diff(own_share) > 1;
            sums.waited_ms = sums.waited_ms.max(load(header::WAITED_MS));
        }
        sums
    }

    pub fn note_stall(&mut self) {
        for one in &mut self.all {
            one.stalled_claim = one.header.as_ref().map_or(0, |page| claim_in(|at| page.word(at)));
        }
    }

    pub fn waiting_since(&self, unix_ms: u64) -> impl Iterator<Item = u16> + '_ {
        let waits = move |page: &ReaderMap| page.load(header::WAITED_MS) >= unix_ms;
        self.all
            .iter()
            .filter(move |one| one.header.as_ref().is_some_and(waits))
            .map(|one| one.shard)
    }
}
