//! The board on which coordinators claim shards against each other (docs/internals/transactions.md).
//!
//! A claim only prevents deadlock, so a wrong one costs a timeout. Each worker writes only its own row, one cache line:
//!
//! ```text
//! | since, 62 bits; kind, 2 bits | seen | stamp | 0 | shards, 256 bits |
//! ```
//!
//! Every change is followed by a fence and a scan of the other rows. Of two workers that change their rows at once, at
//! least one therefore sees the other: two claims never both succeed, and no waiter misses a release.
//!
//! ```text
//! claim                               release
//! row = holding, or waiting           row = idle
//! fence(seqcst)        [C]            fence(seqcst)              [C]
//! a conflict? then wait, or sleep     wake the waiters that can proceed
//! ```

use crate::memory::SharedMap;
use crate::sync::Ordering::{Relaxed, SeqCst};
use crate::sync::{fence, Word};
use std::cmp::Ordering::{Equal, Greater};

const STATE: usize = 0;
const SEEN: usize = 1;
const STAMP: usize = 2;
const SHARDS: usize = 4;
const SET_WORDS: usize = if cfg!(loom) { 1 } else { 4 };
const ROW_WORDS: usize = 8;
pub const ROW_BYTES: u64 = 8 * ROW_WORDS as u64;

/// The worker has stopped, or is of a release without claims.
const ABSENT: u64 = 0;
const IDLE: u64 = 1;
const WAITING: u64 = 2;
const HOLDING: u64 = 3;
const KIND_BITS: u32 = 2;

/// A waiter of this age is no longer overtaken.
const PRIORITY_US: u64 = 1_000;
/// A waiter tries again this often, even if it is not woken.
pub const RETRY_US: u64 = 10_000;
/// One that has not done so for this long is busy or dead, or has given up.
const STALE_US: u64 = 5 * RETRY_US;
/// A hold of this length, such as a slow script's, suspends the priority of its waiters. They would spread the stall.
const LONG_HOLD_US: u64 = 50_000;
/// A reservation outlasts the longest pause between two tries of a client. It lends its priority for longer, because
/// older ones may come first.
const RESERVED_US: u64 = 150_000;
const RESERVED_PRIORITY_US: u64 = 3 * RESERVED_US;
/// Waiters ask this often whether a holder still runs.
const OVERDUE_US: u64 = 200_000;

/// Shards from 256 on share their bits with lower ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardSet([u64; SET_WORDS]);

impl ShardSet {
    pub const ALL: ShardSet = ShardSet([u64::MAX; SET_WORDS]);

    #[inline]
    pub fn of(shards: impl IntoIterator<Item = u16>) -> ShardSet {
        let mut set = ShardSet::default();
        shards
            .into_iter()
            .for_each(|shard| set.0[shard as usize / 64 % SET_WORDS] |= 1 << (shard % 64));
        set
    }

    #[inline]
    pub fn with(self, other: ShardSet) -> ShardSet {
        ShardSet(std::array::from_fn(|at| self.0[at] | other.0[at]))
    }

    fn meets(self, other: ShardSet) -> bool {
        self.0.iter().zip(other.0).any(|(one, other)| one & other != 0)
    }
}

pub trait Words {
    type Word: Word;

    fn at(&self, number: usize) -> &Self::Word;
}

impl Words for SharedMap {
    type Word = std::sync::atomic::AtomicU64;

    #[inline]
    fn at(&self, number: usize) -> &Self::Word {
        self.word(8 * number as u64)
    }
}

#[derive(Clone, Copy, Default)]
struct Row {
    worker: u16,
    kind: u64,
    /// When its command began to wait. All times are microseconds of the monotonic clock.
    since: u64,
    /// Orders this worker's own commands; `since` may be a reservation's. Other workers do not see it.
    ticket: u64,
    /// A waiter's last attempt, or the start of a hold.
    seen: u64,
    shards: ShardSet,
}

impl Row {
    fn is_waiting(&self, now: u64) -> bool {
        self.kind == WAITING && now < self.seen + STALE_US
    }

    fn has_priority(&self, now: u64) -> bool {
        self.is_waiting(now) && now >= self.since + PRIORITY_US
    }

    fn blocks(&self, other: &Row, now: u64) -> bool {
        let is_ahead = (self.since, self.worker) < (other.since, other.worker);
        self.shards.meets(other.shards) && (self.kind == HOLDING || is_ahead && self.has_priority(now))
    }
}

pub struct Board<W = SharedMap> {
    words: W,
    own: Row,
    /// The row of this worker's stalled waiter, while a younger command of it overtakes.
    displaced: Option<Row>,
    /// Shown instead of an idle row: see `reserve`.
    reservation: Option<Row>,
    /// By worker: `seen` of a hold that counts for nothing, because its worker was dead or stopped.
    void: Vec<u64>,
    checked_at: u64,
    /// Such a worker overtakes no waiter, or two of them could take turns for ever.
    has_held_long: bool,
    /// The caller has to wake these workers.
    pub to_wake: Vec<u16>,
}

impl<W: Words> Board<W> {
    /// This clears the claim of the worker's predecessor.
    pub fn join(words: W, worker: u16, workers: u16) -> Board<W> {
        let own = Row {
            worker,
            ..Row::default()
        };
        let mut board = Board {
            words,
            own,
            displaced: None,
            reservation: None,
            void: vec![0; workers as usize],
            checked_at: 0,
            has_held_long: false,
            to_wake: Vec::new(),
        };
        board.word(worker, STAMP).store(0, Relaxed);
        board.show(IDLE);
        board
    }

    /// Returns whether it was the last worker.
    pub fn leave(mut self) -> bool {
        self.show(ABSENT);
        self.workers().all(|worker| self.word(worker, STATE).load(Relaxed) == ABSENT)
    }

    fn word(&self, worker: u16, field: usize) -> &W::Word {
        self.words.at(worker as usize * ROW_WORDS + field)
    }

    fn workers(&self) -> std::ops::Range<u16> {
        0..self.void.len() as u16
    }

    fn show(&mut self, kind: u64) {
        self.own.kind = kind;
        let Row {
            worker,
            since,
            seen,
            shards,
            ..
        } = self.own;
        if kind >= WAITING {
            self.word(worker, SEEN).store(seen, Relaxed);
            (0..SET_WORDS).for_each(|at| self.word(worker, SHARDS + at).store(shards.0[at], Relaxed));
        }
        self.word(worker, STATE)
            .store(if kind >= WAITING { since << KIND_BITS | kind } else { kind }, Relaxed);
        fence(SeqCst); // [C]
    }

    /// The other workers that wait or hold.
    fn others(&self) -> impl Iterator<Item = Row> + '_ {
        let rows = self
            .workers()
            .filter(|&worker| worker != self.own.worker)
            .filter_map(|worker| {
                let load = |field| self.word(worker, field).load(Relaxed);
                let state = Some(load(STATE)).filter(|&state| state > IDLE)?;
                let shards = ShardSet(std::array::from_fn(|at| load(SHARDS + at)));
                Some(Row {
                    worker,
                    kind: state % (1 << KIND_BITS),
                    since: state >> KIND_BITS,
                    ticket: 0,
                    seen: load(SEEN),
                    shards,
                })
            });
        rows.filter(|row| row.seen != self.void[row.worker as usize])
    }

    /// A worker that has held one of these shards for long.
    pub fn stalled_by(&self, shards: ShardSet, now: u64) -> Option<u16> {
        let stalls = |row: &Row| row.kind == HOLDING && now >= row.seen + LONG_HOLD_US && row.shards.meets(shards);
        self.others().find(stalls).map(|row| row.worker)
    }

    fn may_overtake(&self, waiter: &Row, now: u64) -> bool {
        !self.has_held_long && self.stalled_by(waiter.shards, now).is_some()
    }

    fn is_free(&self, wanted: &Row, now: u64) -> bool {
        let mut blockers = self.others().filter(|row| row.blocks(wanted, now));
        blockers.all(|row| row.kind == WAITING && self.may_overtake(&row, now))
    }

    pub fn has_waiter(&self, now: u64) -> bool {
        self.others().any(|row| row.is_waiting(now))
    }

    /// End a claim, or an attempt, with a row of this kind.
    fn fall_back(&mut self, kind: u64, now: u64) {
        let reservation = self.reservation.filter(|row| kind == IDLE && row.is_waiting(now));
        let displaced = self.displaced.take().or(reservation);
        self.own = displaced.unwrap_or(self.own);
        self.show(displaced.map_or(kind, |row| row.kind));
    }

    /// Show the claim. It stands unless another worker has done the same meanwhile.
    fn take(&mut self) -> bool {
        self.show(HOLDING);
        !self
            .others()
            .any(|row| row.kind == HOLDING && row.shards.meets(self.own.shards))
    }

    pub fn is_holding(&self) -> bool {
        self.own.kind == HOLDING
    }

    /// Claim these shards and the worker's own, all or none. With `since`, a failure makes the worker a waiter.
    pub fn claim(&mut self, shards: ShardSet, since: Option<u64>, now: u64) -> bool {
        let shards = shards.with(ShardSet::of([self.own.worker]));
        self.reservation.take_if(|row| now >= row.seen + RESERVED_PRIORITY_US);
        let ticket = since.unwrap_or(now);
        let wanted = Row {
            since: self.reservation.map_or(ticket, |row| row.since.min(ticket)),
            ticket,
            seen: now,
            shards,
            ..self.own
        };
        // The row belongs to the oldest of this worker's waiting commands.
        if self.own.is_waiting(now) && self.own.ticket < ticket {
            if !self.may_overtake(&self.own, now) {
                return false;
            }
            self.displaced = Some(self.own);
        }
        self.own = wanted;
        let was_free = self.is_free(&wanted, now);
        if was_free && self.take() {
            return true;
        }
        self.fall_back(if since.is_some() { WAITING } else { IDLE }, now);
        // Others may have seen the attempt, and a release may have missed this waiter.
        if was_free || since.is_some() && self.is_free(&wanted, now) {
            self.choose_waiters(now);
        }
        false
    }

    /// The waiter `since` was refused, and its sender will repeat it. Keep its place for this worker's next commands.
    pub fn reserve(&mut self, shards: ShardSet, since: u64, now: u64) {
        let (first, others) = self
            .reservation
            .map_or((since, ShardSet::of([self.own.worker])), |row| (row.since, row.shards));
        self.reservation = Some(Row {
            kind: WAITING,
            since: first,
            ticket: u64::MAX,
            seen: now + RESERVED_US - STALE_US,
            shards: shards.with(others),
            ..self.own
        });
        if self.own.ticket == since && !self.is_holding() {
            self.fall_back(IDLE, now);
        }
    }

    /// Add shards to the claim that the worker holds. That overtakes waiters, so that its locks end sooner.
    #[inline]
    pub fn extend(&mut self, shards: ShardSet) -> bool {
        let before = self.own.shards;
        self.own.shards = before.with(shards);
        let is_held = self.own.shards == before || self.take();
        if !is_held {
            self.own.shards = before;
        }
        is_held
    }

    /// `stamp`: the largest of its transactions, from which the next coordinator guesses a mark.
    pub fn release(&mut self, stamp: u64, now: u64) {
        self.has_held_long = now >= self.own.seen + LONG_HOLD_US;
        self.word(self.own.worker, STAMP).store(stamp, Relaxed);
        self.fall_back(IDLE, now);
        self.choose_waiters(now);
    }

    /// Oldest first, and only one of those that want the same shard.
    fn choose_waiters(&mut self, now: u64) {
        let mut rows: Vec<Row> = self
            .others()
            .chain(Some(self.own).filter(|own| own.kind == WAITING))
            .collect();
        rows.sort_unstable_by_key(|row| (row.kind != HOLDING, row.since, row.worker));
        let mut taken = ShardSet::default();
        for row in rows {
            let is_woken = row.is_waiting(now) && !row.shards.meets(taken);
            self.to_wake.extend(is_woken.then_some(row.worker));
            if is_woken || row.kind == HOLDING || row.has_priority(now) {
                taken = taken.with(row.shards);
            }
        }
    }

    /// Whether the waiter `since` should try again: it may succeed, or has to show that it still waits.
    pub fn may_claim(&self, since: u64, now: u64) -> bool {
        let own = &self.own;
        match since.cmp(&own.ticket) {
            Equal if own.is_waiting(now) => now >= own.seen + RETRY_US || self.is_free(own, now),
            Greater if own.is_waiting(now) => self.stalled_by(own.shards, now).is_some(),
            _ => true,
        }
    }

    /// Ignore the overdue claims of workers that do not run.
    pub fn check_holders(&mut self, now: u64, mut is_running: impl FnMut(u16) -> bool) {
        let is_overdue = |row: &Row| row.kind == HOLDING && now >= row.seen + OVERDUE_US;
        if now >= self.checked_at + OVERDUE_US {
            for row in self.others().filter(is_overdue).collect::<Vec<_>>() {
                self.checked_at = now;
                self.void[row.worker as usize] = if is_running(row.worker) { 0 } else { row.seen };
            }
        }
    }

    /// Whether all workers take claims, and the largest stamp that one has released.
    pub fn survey(&self) -> (bool, u64) {
        self.workers().fold((true, 0), |(is_complete, stamp), worker| {
            let load = |field| self.word(worker, field).load(Relaxed);
            (is_complete && load(STATE) != ABSENT, stamp.max(load(STAMP)))
        })
    }
}

#[cfg(test)]
mod tests;
