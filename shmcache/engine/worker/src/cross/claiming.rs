//! A coordinator's claims (`shm::claims`). With one it may lock its shards in any order, and all at once.
//!
//! A round claims its declared shards before it opens a group, and waits if it cannot. A shard that turns out to be
//! needed later extends the claim. If that fails, the unit is aborted and runs again with all shards claimed.

use super::Peers;
use crate::commands::batch::Job;
use crate::commands::suspended::Obstacle;
use crate::owner::Owner;
use protocol::results::error_code;
use protocol::sockets::Ringer;
use protocol::{table, Refused};
use shm::claims::{Board, ShardSet};
use shm::clock::monotonic_us;
use std::path::PathBuf;
use std::time::Duration;

/// With `stays_awake`: how long a worker spins for the next message of a round, and after a round while a coordinator waits.
const ROUND_SPIN: Duration = Duration::from_millis(2);
const AFTER_ROUND_US: u64 = 1_000;

#[derive(Default)]
pub struct Claims {
    /// None without shared memory for it.
    board: Option<Board>,
    /// Each worker's wake-up socket.
    bells: Vec<PathBuf>,
    ringer: Ringer,
    /// Calls of `Owner::claim` that `end_claim` has not followed yet.
    scopes: u32,
    /// False while some coordinators take no claims. All then lock in ascending order.
    pub(super) fans_out: bool,
    /// The last attempt to lock a shard has met another coordinator.
    pub(super) is_contended: bool,
    /// Waking a worker costs the sender some 10 us, so a request to many sleeping ones is slow.
    stays_awake: bool,
    awake_until: u64,
}

impl Claims {
    pub(super) fn round_spin(&self) -> Duration {
        ROUND_SPIN * self.stays_awake.into()
    }

    fn note_round(&mut self) {
        if let Some(board) = self.board.as_ref().filter(|_| self.stays_awake) {
            let now = monotonic_us();
            self.awake_until = if board.has_waiter(now) { now + AFTER_ROUND_US } else { 0 };
        }
    }

    fn wake(&mut self) {
        for worker in self.board.iter_mut().flat_map(|board| board.to_wake.drain(..)) {
            self.ringer.ring(&self.bells[worker as usize]);
        }
    }
}

impl Peers {
    /// `since`: as in `Owner::claim`; None if the caller does not wait.
    pub(super) fn claim(&mut self, shards: ShardSet, since: Option<&mut u64>) -> bool {
        let claims = &mut self.claims;
        let Some(board) = &mut claims.board else { return true };
        if board.is_holding() {
            return board.extend(shards);
        }
        let now = monotonic_us();
        let began = since.as_ref().map(|since| if **since == 0 { now } else { **since });
        if board.claim(shards, began, now) {
            let (is_complete, stamp) = board.survey();
            (claims.fans_out, self.last_stamp) = (is_complete, self.last_stamp.max(stamp));
            return true;
        }
        if let Some(since) = since.filter(|since| **since == 0) {
            *since = now;
            self.counts.claim_waits += 1;
        }
        board.check_holders(now, |worker| self.workers.is_running(worker));
        claims.wake();
        false
    }

    pub(super) fn release(&mut self) {
        if let Some(board) = self.claims.board.as_mut().filter(|board| board.is_holding()) {
            board.release(self.last_stamp, monotonic_us());
            self.claims.wake();
            self.claims.note_round();
        }
    }

    /// A caller of `Owner::claim` may run its unit again.
    pub(super) fn release_unless_scoped(&mut self) {
        if self.claims.scopes == 0 {
            self.release();
        }
    }

    /// The innermost caller of `Owner::claim` is done, but an outer one may run further commands.
    pub(super) fn release_at_decision(&mut self) {
        if self.claims.scopes <= 1 {
            self.release();
        }
    }
}

impl Owner {
    /// After `set_peers`. `bells`: each worker's wake-up socket.
    pub fn join_board(&mut self, board: Board, bells: Vec<PathBuf>, stays_awake: bool) {
        self.peers().claims = Claims {
            board: Some(board),
            bells,
            stays_awake,
            ..Claims::default()
        };
    }

    /// Returns whether no worker is left on it.
    pub fn leave_board(&mut self) -> bool {
        std::mem::take(&mut self.peers().claims).board.is_some_and(Board::leave)
    }

    /// Claim shards until `end_claim`. A failure sets `since`, which keeps the caller's place until it resets it to 0.
    pub(crate) fn claim(&mut self, shards: ShardSet, since: &mut u64) -> bool {
        let peers = self.peers();
        let is_claimed = peers.claim(shards, Some(since));
        peers.claims.scopes += u32::from(is_claimed);
        is_claimed
    }

    pub(crate) fn end_claim(&mut self) {
        let peers = self.peers();
        peers.claims.scopes -= 1;
        peers.release_unless_scoped();
    }

    /// Whether a caller whose `claim` has failed should try again now.
    pub(crate) fn may_claim(&self, since: u64) -> bool {
        let board = self.peers.as_ref().and_then(|peers| peers.claims.board.as_ref());
        board.is_none_or(|board| board.may_claim(since, monotonic_us()))
    }

    /// After a failed `claim`: the worker, if any, that has held one of the shards for long.
    pub(crate) fn stalled_by(&self, shards: ShardSet) -> Option<u16> {
        let board = self.peers.as_ref()?.claims.board.as_ref()?;
        board.stalled_by(shards.with(ShardSet::of([self.own_shard()])), monotonic_us())
    }

    /// Suspend a job after its failed claim. `stalled_by`: as from `stalled_by`.
    pub(super) fn wait_for_claim(&mut self, job: &mut Job, shards: ShardSet, stalled_by: Option<u16>) {
        let mut specs = (job.next..job.batch.count()).filter_map(|number| table::find(job.batch.arg(number, 0)));
        if stalled_by.is_some() && specs.any(|spec| spec.flags & table::BLOCKING != 0) {
            // The consumer may leave during a long wait, and would take an element with it. One that stays repeats its try.
            if let Some(board) = &mut self.peers().claims.board {
                board.reserve(shards, job.claim_since, monotonic_us());
            }
            return job.fail_up_to(job.batch.count(), &Refused::Unavailable.into());
        }
        job.lack.get_or_insert_default().obstacle = Some(Obstacle::Claim { stalled_by });
    }

    pub(super) fn round_spin(&self) -> Duration {
        self.peers.as_ref().map_or(Duration::ZERO, |peers| peers.claims.round_spin())
    }

    pub(super) fn note_round(&mut self) {
        self.peers.iter_mut().for_each(|peers| peers.claims.note_round());
    }

    /// How long the worker should spin because another round is likely.
    #[inline]
    pub(crate) fn awake_time(&mut self) -> Duration {
        let Some(peers) = self.peers.as_mut().filter(|peers| peers.claims.awake_until != 0) else {
            return Duration::ZERO;
        };
        let left_us = peers.claims.awake_until.saturating_sub(monotonic_us());
        if left_us == 0 {
            peers.claims.awake_until = 0;
        }
        Duration::from_micros(left_us)
    }

    #[inline]
    pub(crate) fn take_contention(&mut self) -> bool {
        self.peers
            .as_mut()
            .is_some_and(|peers| std::mem::take(&mut peers.claims.is_contended))
    }
}

impl Job<'_> {
    /// After contention: if that has aborted the unit at `start`, take back its results, which begin at `out_bytes`.
    #[cold]
    pub(crate) fn runs_again(&mut self, start: usize, out_bytes: usize) -> bool {
        let runs_again = self.may_await_claim && error_code(&self.out[out_bytes..]) == Some("UNAVAILABLE");
        if runs_again {
            self.out.truncate(out_bytes);
            (self.next, self.claims_all) = (start, true);
        }
        runs_again
    }
}
