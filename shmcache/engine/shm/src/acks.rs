//! The replicas' acknowledgements, as workers and the Redis port read them from the replication region.
//!
//! The relay stores them; `protocol/shm/replication.py` draws the region. A *waiter* that needs a further acknowledgement sets
//! its bit in the region, and the relay rings only the waiters whose bits it finds. The fences are those of `log/waiting.rs`:
//!
//! ```text
//! waiter                              relay
//! waiting |= my bit                   position = acknowledged
//! fence(seqcst)        [W]            fence(seqcst)              [R]
//! enough positions? else sleep        take the bits, ring their waiters
//! ```

use crate::clock::is_to_come;
use crate::memory::Pages;
use crate::reader::syncs::Syncs;
use crate::sync::{fence, Ordering};
use std::io;
use std::sync::Arc;

const WORDS_AT: u64 = 64;
// Numbers of words. `Word` in `protocol/shm/replication.py` describes them.
pub const IS_REPLICA: u64 = 1;
pub const REPLICAS_KNOWN: u64 = 6;
pub const STANDBY_ROWS: u64 = 11;
pub const HAS_EVICTED: u64 = 17;
pub const FULL_SYNCS: u64 = 21;
pub const PAUSE: u64 = 22;
pub const PEERS_KNOWN_MS: u64 = 30;
pub const OFFLINE_ROWS: u64 = 31;
/// The first of the words with a bit for each waiter.
const WAITING: u64 = 32;
/// In `STANDBY_ROWS`: a standby has no row, so nothing counts as acknowledged.
pub const STANDBY_ABSENT: u64 = 1 << 61;

/// A row for each replica, with a position for each shard.
pub const ROWS_AT: u64 = 8768;
pub const ROWS: u64 = 32;
const SHARDS: u64 = 1024;
/// The column of shard 0's fsync: 1 + the position that the replica's append-only file has on disk, or 0 without a report.
/// An instance with more shards than this needs these columns for positions.
pub const FSYNCS_AT: u64 = SHARDS / 2;
/// A worker's number as a waiter is its shard. The threads of the Redis port follow.
pub const FIRST_PORT_WAITER: u64 = SHARDS;
/// With this waiter, an acknowledgement of any shard rings all waiting workers.
pub const ALL_WORKERS: u64 = SHARDS - 1;
pub const WAITERS: u64 = 2 * SHARDS;

const _: () = assert!(WAITING + WAITERS / 64 <= 64, "the region has 64 words");

/// The numbers of the bits that are set.
fn ones(mut bits: u64) -> impl Iterator<Item = u64> {
    std::iter::from_fn(move || {
        let lowest = (bits != 0).then(|| u64::from(bits.trailing_zeros()))?;
        bits &= bits - 1;
        Some(lowest)
    })
}

/// The offset of a waiter's word, and its bit.
fn bit_of(waiter: u64) -> (u64, u64) {
    assert!(waiter < WAITERS);
    (WORDS_AT + 8 * (WAITING + waiter / 64), 1 << (waiter % 64))
}

#[derive(Clone)]
pub struct Acks {
    region: Arc<Pages>,
    /// Only the standby can take over in a cluster, so no write counts as acknowledged before the standby has it.
    is_in_cluster: bool,
}

impl Acks {
    pub fn new(region: Arc<Pages>, is_in_cluster: bool) -> io::Result<Acks> {
        if !region.is_writable() || region.bytes() < ROWS_AT + 8 * ROWS * SHARDS {
            return Err(io::Error::other("the replication region is read-only or too small"));
        }
        Ok(Acks { region, is_in_cluster })
    }

    #[inline]
    fn word(&self, number: u64) -> u64 {
        self.region.word(WORDS_AT + 8 * number)
    }

    fn position(&self, row: u64, shard: u64) -> u64 {
        self.region.word(ROWS_AT + 8 * (SHARDS * row + shard))
    }

    pub fn is_replica(&self) -> bool {
        self.word(IS_REPLICA) != 0
    }

    /// Whether an active-active peer may lack keys because of evictions, also those before its start.
    pub fn has_evicted(&self) -> bool {
        self.word(HAS_EVICTED) != 0
    }

    /// The instance has all that its active-active peers wrote until this Unix ms.
    pub fn peers_known_ms(&self) -> u64 {
        self.word(PEERS_KNOWN_MS)
    }

    #[inline]
    pub fn syncs(&self) -> Syncs {
        Syncs(self.word(FULL_SYNCS) as u32)
    }

    /// How many full or partial syncs this instance has begun. Only these discard writes that it has applied.
    #[inline]
    pub fn syncs_begun(&self) -> u64 {
        self.word(FULL_SYNCS).div_ceil(2)
    }

    /// How many replicas count for "quorum" and "all".
    pub fn replicas(&self) -> u32 {
        self.word(REPLICAS_KNOWN) as u32
    }

    /// During a planned restart: how many replicas can acknowledge now, and how many will after it.
    #[inline]
    pub fn pause(&self) -> Option<(u8, u8)> {
        let word = self.word(PAUSE);
        (word != 0 && is_to_come((word >> 16) * 1000)).then_some((word as u8, (word >> 8) as u8))
    }

    /// Up to where all standbys have a shard's log; None if there is no standby.
    pub fn standby_position(&self, shard: u64) -> Option<u64> {
        let word = self.is_in_cluster.then(|| self.word(STANDBY_ROWS))?;
        if word & STANDBY_ABSENT != 0 {
            return Some(0);
        }
        let position = ones(word % (1 << ROWS)).map(|row| self.position(row, shard)).min()?;
        // After a change of the standbys, a row that was just read may belong to another replica.
        Some(if self.word(STANDBY_ROWS) == word { position } else { 0 })
    }

    /// No position beyond this one counts.
    fn ceiling(&self, shard: u64) -> u64 {
        match self.is_in_cluster {
            true => self.standby_position(shard).unwrap_or(0),
            false => u64::MAX,
        }
    }

    /// The position in a shard's log of each replica that has acknowledged any of it.
    pub fn positions(&self, shard: u64) -> Vec<u64> {
        let ceiling = self.ceiling(shard);
        let positions = (0..ROWS).map(|row| self.position(row, shard).min(ceiling));
        positions.filter(|&position| position > 0).collect()
    }

    /// A bit for the row of each online replica that has all these (shard, position); if `on_disk`, in its append-only file.
    pub fn rows_with(&self, ends: impl Iterator<Item = (u64, u64)> + Clone, on_disk: bool) -> u32 {
        let offline = self.word(OFFLINE_ROWS);
        let is_fsynced = |row, shard, end| shard < FSYNCS_AT && self.position(row, FSYNCS_AT + shard) > end;
        let has = |row, (shard, end)| self.position(row, shard) >= end && (!on_disk || is_fsynced(row, shard, end));
        let rows = ones(!offline % (1 << ROWS)).filter(|&row| ends.clone().all(|end| has(row, end)));
        let rows = rows.fold(0, |bits, row| bits | 1 << row);
        // A row may have passed to another replica meanwhile.
        let is_valid =
            rows != 0 && ends.clone().all(|(shard, end)| self.ceiling(shard) >= end) && self.word(OFFLINE_ROWS) == offline;
        if is_valid {
            rows
        } else {
            0
        }
    }

    /// How many online replicas have every shard's log up to its end in `ends`.
    pub fn count(&self, ends: &[u64], on_disk: bool) -> u32 {
        let rows = self.rows_with((0..).zip(ends.iter().copied()), on_disk);
        // A relay of an earlier release marks no row as offline, and every row has empty logs.
        rows.count_ones().min(self.replicas())
    }

    /// Have the relay ring this waiter after the next acknowledgement. Read the positions after this call.
    pub fn request_ring(&self, waiter: u64) {
        let (at, bit) = bit_of(waiter);
        if self.region.word(at) & bit == 0 {
            self.region.set_bits(at, bit);
            fence(Ordering::SeqCst); // [W]
        }
    }

    pub fn cancel_ring(&self, waiter: u64) {
        let (at, bit) = bit_of(waiter);
        self.region.take_bits(at, bit);
    }

    /// For the relay, after it has stored positions in these shards: the waiters to ring.
    pub fn take_waiters(&self, shards: &[u64]) -> Vec<u64> {
        fence(Ordering::SeqCst); // [R]
        let is_waiting = |&shard: &u64| {
            let (at, bit) = bit_of(shard);
            self.region.take_bits(at, bit) != 0
        };
        let (at, bit) = bit_of(ALL_WORKERS);
        let first = if self.region.word(at) & bit == 0 {
            FIRST_PORT_WAITER
        } else {
            0
        };
        // Descending: a worker sets its own bit before that of ALL_WORKERS.
        let others = (first / 64..WAITERS / 64)
            .rev()
            .map(|word| word * 64)
            .flat_map(|first| ones(self.region.take_bits(bit_of(first).0, u64::MAX)).map(move |bit| first + bit));
        shards.iter().copied().filter(is_waiting).chain(others).collect()
    }
}
