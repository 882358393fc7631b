//! Sampled accesses: readers and the owner note some accesses in two rings while an observer wants them.
//!
//! * [`Ring::Draws`] takes accesses that are drawn by chance, for hot keys.
//! * [`Ring::Trace`] takes all accesses of the keys whose hash lies in a range, for the hit ratio curve.
//!
//! The rings lie behind the pin table in the hints object. The owner takes memory for them before it publishes
//! [`Rates`] (`owner/sampling.rs`), and nobody touches them earlier. Each observer has its own position. A ring is a
//! cache line with its head, then samples of two words: the key's hash, and
//! ```text
//!  63    58 57   56 55                  30 29                0
//! | lap    | event | time to live, 0.1 s  | weight, or bytes  |
//! ```
//! Like all hints, samples are advice: any client can write them.

use crate::layout::classes::{class_bytes, class_of};
use crate::layout::{Meta, MAX_SLAB_ENTRY_BYTES, PAGE_BYTES, WORD};
use crate::memory::SharedMap;
use crate::pins;
use crate::sync::Ordering;
use std::io;
use std::os::fd::BorrowedFd;
use std::sync::atomic::{AtomicBool, AtomicI64};

const RING_SAMPLES: u64 = 1 << 14;
const HEAD_BYTES: u64 = 64;
const RING_BYTES: u64 = HEAD_BYTES + RING_SAMPLES * 2 * WORD;
pub const BYTES: u64 = 2 * RING_BYTES;
const AMOUNT_MAX: u64 = (1 << 30) - 1;
const TTL_MAX: u64 = (1 << 26) - 1;
const TTL_UNIT_MS: u64 = 100;
/// A hit is left out of the trace if its key is among so many last samples: a hot key would flood the ring.
const RECENT: u64 = 8;

/// Level n traces one key in 2^n. Observers ask for it by bit n of `hints::SAMPLES_WANTED`.
pub const LEVELS: usize = 31;
/// The bit by which they ask for draws.
pub const DRAWS_BIT: usize = LEVELS;
/// The rate that takes everything.
pub const ALL: u32 = 1 << 31;

/// `header::SAMPLE_RATES`: the trace's rate above that of the draws, each in parts of `ALL`.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Rates(pub u64);

impl Rates {
    pub fn new(draws: u32, trace: u32) -> Rates {
        Rates((trace as u64) << 32 | draws as u64)
    }

    #[inline(always)]
    pub fn of(self, ring: Ring) -> u32 {
        (self.0 >> (32 * ring as u32)) as u32
    }

    /// By the hash's high bits: the low ones choose the bucket.
    #[inline(always)]
    pub fn traces(self, hash: u64) -> bool {
        ((hash >> 33) as u32) < self.of(Ring::Trace)
    }
}

/// Chooses the accesses that are drawn, by one subtraction each. Threads that share it may lose a step.
#[derive(Default)]
pub struct Countdown(AtomicI64);

impl Countdown {
    /// From a random point, so that a client with few accesses has its fair chance.
    pub fn new(random: u64) -> Countdown {
        Countdown(AtomicI64::new((random % ALL as u64) as i64))
    }

    /// Count an access. True if `take_draw` would be.
    #[inline(always)]
    pub fn step(&self, rates: Rates) -> bool {
        let left = self.0.load(Ordering::Relaxed) - rates.of(Ring::Draws) as i64;
        self.0.store(left, Ordering::Relaxed);
        left < 0
    }

    /// Whether the last access is drawn. The way to the next draw is `ALL` on average; a fixed one would alias with loops.
    pub fn take_draw(&self, rates: Rates, random: u64) -> bool {
        let left = self.0.load(Ordering::Relaxed);
        if left < 0 {
            let rate = rates.of(Ring::Draws).min(ALL) as u64;
            let way = rate + (((random >> 32) * 2 * (ALL as u64 - rate)) >> 32);
            self.0.store((left + way as i64).max(0), Ordering::Relaxed);
        }
        left < 0
    }
}

/// Tells the owner that it has looked up a traced key, so that it need not hash the keys of all other commands again.
#[derive(Default)]
pub struct Tripwire {
    /// Traced hashes are below it.
    bound: u64,
    is_tripped: AtomicBool,
}

impl Tripwire {
    pub fn follow(&mut self, rates: Rates) {
        self.bound = (rates.of(Ring::Trace) as u64).saturating_mul(1 << 33);
        self.reset();
    }

    #[inline(always)]
    pub fn pass(&self, hash: u64) {
        if hash < self.bound {
            self.is_tripped.store(true, Ordering::Relaxed);
        }
    }

    #[inline(always)]
    pub fn is_tripped(&self) -> bool {
        self.is_tripped.load(Ordering::Relaxed)
    }

    pub fn reset(&mut self) {
        *self.is_tripped.get_mut() = false;
    }
}

#[derive(Clone, Copy)]
pub enum Ring {
    Draws,
    Trace,
}

impl Ring {
    fn head_at(self) -> u64 {
        self as u64 * RING_BYTES
    }

    fn sample_at(self, position: u64) -> u64 {
        self.head_at() + HEAD_BYTES + position % RING_SAMPLES * 2 * WORD
    }
}

/// Never 0, which is unwritten memory.
fn lap_of(position: u64) -> u64 {
    position / RING_SAMPLES % 63 + 1
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Event {
    Read,
    Write,
}

/// Hash; whether it is a write; a draw's weight, or the entry's bytes (0: there is none); ms to live (0: for ever).
pub type Sample = (u64, bool, u64, u64);

/// Where the rings begin in the hints object: aligned for every page size of the system.
pub fn rings_at(header: impl Fn(u64) -> u64) -> u64 {
    (pins::table_at(header) + pins::TABLE_BYTES).next_multiple_of(1 << 16)
}

pub struct Samples {
    map: SharedMap,
}

impl Samples {
    pub fn map(hints: BorrowedFd, at: u64) -> io::Result<Samples> {
        SharedMap::part(hints, at, BYTES).map(|map| Samples { map })
    }

    pub fn head(&self, ring: Ring) -> u64 {
        self.map.load(ring.head_at())
    }

    fn push(&self, ring: Ring, hash: u64, details: u64) {
        let position = self.map.word(ring.head_at()).fetch_add(1, Ordering::Relaxed);
        let at = ring.sample_at(position);
        self.map.store(at, hash);
        self.map.word(at + WORD).store(lap_of(position) << 58 | details, Ordering::Release); // pairs with `since`
    }

    /// Note a drawn access, with the number of accesses that it stands for.
    pub fn draw(&self, rates: Rates, hash: u64, event: Event) {
        let weight = (ALL / rates.of(Ring::Draws).max(1)) as u64;
        self.push(Ring::Draws, hash, (event as u64) << 56 | weight.min(AMOUNT_MAX));
    }

    /// Whether a hit of this key would tell nothing new.
    pub fn is_recent(&self, hash: u64) -> bool {
        let head = self.head(Ring::Trace);
        (1..=RECENT).any(|back| self.map.load(Ring::Trace.sample_at(head.wrapping_sub(back))) == hash)
    }

    /// Note an access of a traced key, with the entry that it has afterwards and its deadline.
    pub fn trace(&self, hash: u64, event: Event, entry: Option<(Meta, u64)>, now_ms: u64) {
        let details = entry.map_or(0, |(meta, deadline)| {
            let bytes = match meta.entry_bytes() {
                bytes @ ..=MAX_SLAB_ENTRY_BYTES => class_bytes(class_of(bytes)),
                bytes => bytes.next_multiple_of(PAGE_BYTES),
            };
            let ttl = deadline.saturating_sub(now_ms).div_ceil(TTL_UNIT_MS);
            ttl.clamp((deadline != 0) as u64, TTL_MAX) << 30 | bytes.min(AMOUNT_MAX)
        });
        self.push(Ring::Trace, hash, (event as u64) << 56 | details);
    }

    /// The samples from `position` on, which moves to the head, and how many were overwritten or not complete.
    pub fn since(&self, ring: Ring, position: &mut u64) -> (Vec<Sample>, u64) {
        let head = self.head(ring);
        let count = head.saturating_sub(std::mem::replace(position, head));
        let read = |position| {
            let at = ring.sample_at(position);
            let word = self.map.word(at + WORD).load(Ordering::Acquire); // pairs with `push`
            let ttl_ms = (word >> 30 & TTL_MAX) * TTL_UNIT_MS;
            (word >> 58 == lap_of(position)).then(|| (self.map.load(at), word >> 56 & 1 == 1, word & AMOUNT_MAX, ttl_ms))
        };
        let samples: Vec<Sample> = (head - count.min(RING_SAMPLES)..head).filter_map(read).collect();
        let lost = count - samples.len() as u64;
        (samples, lost)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use xxhash_rust::xxh3::xxh3_64;

    #[test]
    fn each_place_in_a_loop_is_drawn_at_the_rate() {
        for weight in [1, 2, 3, 8, 64, 1000] {
            let (rates, countdown, mut drawn) = (Rates::new(ALL / weight, 0), Countdown::default(), [0u32; 8]);
            for access in 0..8 * 4000 * weight {
                let is_drawn = countdown.step(rates) && countdown.take_draw(rates, xxh3_64(&access.to_le_bytes()));
                drawn[access as usize % 8] += is_drawn as u32;
            }
            let tolerance = if weight == 1 { 0 } else { 250 };
            assert!(drawn.iter().all(|count| count.abs_diff(4000) <= tolerance), "{weight}: {drawn:?}");
        }
    }

    #[test]
    fn the_tripwire_agrees_with_the_rates() {
        for rates in (0..=32).map(|level| Rates::new(ALL, ALL.checked_shr(level).unwrap_or(0))) {
            let mut wire = Tripwire::default();
            wire.follow(rates);
            for hash in (0..64).flat_map(|bit| [1 << bit, (1 << bit) - 1]) {
                wire.reset();
                wire.pass(hash);
                assert_eq!(wire.is_tripped(), rates.traces(hash));
            }
        }
    }
}
