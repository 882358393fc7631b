//! `allkeys-density`: its clock, the sweep that ages marks and ghosts, and the score of an entry.
//!
//! A tick passes when writes have added 1/14 of the memory limit. Each tick has one sweep, which advances with
//! the writes. It reads only marks, in the order of their addresses, and never the index.

use super::ghosts::Ghosts;
use super::ranks::{Ranks, STEP_TICKS};
use crate::index::Found;
use crate::owner::collections::rooted_at;
use crate::owner::Owner;
use shm::hints::density_mark::{AGES, COPIES, MARKS, USES};
use shm::hints::{density_mark, Hints};
use shm::layout::classes::entry_footprint;
use shm::layout::*;
use std::ops::Range;

const TICKS_PER_TURNOVER: u64 = 14;
const TICKS_PER_UPDATE: u64 = 4;
/// Until the first eviction all written bytes count by this fraction as well, so that idle times stay known.
const WRITTEN_DIVISOR: u64 = 16;
/// Buckets, slabs and sets of ghosts that the sweep passes for one added byte at most. It bounds shards that were larger.
const SWEPT_PER_BYTE_MAX: u64 = 4;
/// The sweep advances after at most so many bytes.
const STRIDE_BYTES_MAX: u64 = 4096;
/// Entries of a lower age were used recently. They are those of the last three ticks, and some of a fourth: at least a fifth of the limit.
const IDLE_AGE: usize = 4;
const _: () = assert!(STEP_TICKS[IDLE_AGE - 1] == 1 && (IDLE_AGE as u64 - 1) * 5 > TICKS_PER_TURNOVER);
/// Scores from here on belong to entries that were not used recently.
pub const IDLE_SCORE: u64 = (IDLE_AGE as u64) << u32::BITS;
/// Up to this age, which lasts until six ticks or more have passed, a large entry can count as being in use.
const IN_USE_AGE_MAX: usize = 5;
/// The newest keys are those of the last two or three eighths of a tick: at least 1/64 of all bytes.
const NEWEST_PARTS: u64 = 8;

pub struct Density {
    pub ghosts: Ghosts,
    ranks: Ranks,
    /// The readers' counters at the last update of the ranks.
    hits_seen: [[u32; COPIES]; MARKS],
    tick: u64,
    tick_began_ms: u64,
    /// Bytes that were added in this tick.
    progress: u64,
    /// The progress at which the sweep goes on.
    next_stride: u64,
    /// How far this tick's sweep is in the buckets, the slabs and the ghosts.
    swept: [u64; 3],
    /// What this tick's sweep makes of each mark.
    older: [u8; MARKS],
    /// For each age, the earliest time at which such an entry was last used, unix ms; 0 = not known.
    pub used_since_ms: [u64; AGES],
    /// The same for the latest time, as of the end of the last tick.
    pub used_until_ms: [u64; AGES],
    /// The last stamp at the start of the latest parts of ticks, oldest first, and the part that is under way.
    part_stamps: [u64; 3],
    part: u64,
}

fn grows_older(age: usize, tick: u64) -> bool {
    age < AGES - 1 && tick.is_multiple_of(STEP_TICKS[age])
}

fn older_marks(tick: u64) -> [u8; MARKS] {
    let steps: [usize; AGES] = std::array::from_fn(|age| if grows_older(age, tick) { USES } else { 0 });
    std::array::from_fn(|mark| (mark + steps[mark / USES]) as u8)
}

impl Density {
    pub fn new(hints: &Hints) -> Density {
        Density {
            ghosts: Ghosts::default(),
            ranks: Ranks::new(),
            hits_seen: std::array::from_fn(|mark| hints.hits_on(mark)),
            tick: 1,
            tick_began_ms: 0,
            progress: 0,
            next_stride: 0,
            swept: [0; 3],
            older: older_marks(1),
            used_since_ms: [0; AGES],
            used_until_ms: [0; AGES],
            part_stamps: [0; 3],
            part: 0,
        }
    }

    /// Whether an entry with this stamp is among the newest.
    pub fn is_newest(&self, stamp: u64) -> bool {
        stamp > self.part_stamps[0]
    }

    /// The sweep is complete.
    fn begin_tick(&mut self, now_ms: u64) {
        for age in (1..AGES).rev().filter(|&age| grows_older(age, self.tick)) {
            self.used_since_ms[age] = self.used_since_ms[age - 1];
        }
        self.used_until_ms[0] = now_ms;
        for age in (1..AGES).rev().filter(|&age| grows_older(age - 1, self.tick)) {
            self.used_until_ms[age] = self.used_until_ms[age - 1];
        }
        self.used_since_ms[0] = std::mem::replace(&mut self.tick_began_ms, now_ms);
        self.tick += 1;
        (self.progress, self.swept, self.older) = (0, [0; 3], older_marks(self.tick));
    }

    /// Any client may have written the counters, so no mark is credited with more hits than there are keys.
    fn update_ranks(&mut self, hints: &Hints, keys: u64) {
        for (mark, seen) in self.hits_seen.iter_mut().enumerate() {
            let now = hints.hits_on(mark);
            let growth = now
                .iter()
                .zip(&*seen)
                .map(|(now, seen)| (now.wrapping_sub(*seen) as i32).max(0) as u64);
            self.ranks.used[mark] += growth.sum::<u64>().min(keys) as f64;
            *seen = now;
        }
        self.ranks.update();
    }
}

impl Owner {
    /// The first mark of a new key.
    #[inline]
    pub(super) fn admit_key(&mut self, hash: u64) -> u8 {
        let density = &mut self.evictor.density;
        let Some(mark) = density.ghosts.take(hash) else { return 0 };
        density.ranks.used[mark as usize] += 1.0;
        self.counters.refaults += 1;
        density_mark::used_again(mark)
    }

    /// This entry is about to be evicted. Half of its memory pays for the ghosts, until all of them are paid for.
    pub(super) fn leave_ghost(&mut self, found: &Found) {
        let hash = self.index.hash_of(&self.map, found.offset);
        let (limit_bytes, density) = (self.memory_bytes(), &mut self.evictor.density);
        density.ghosts.fit(self.tally.keys, limit_bytes, found.meta.entry_bytes() / 2);
        if let Some(lost) = density
            .ghosts
            .insert(hash, self.hints.mark(self.index.mark_at(found.place.at)))
        {
            density.ranks.lost[lost as usize] += 1.0;
        }
    }

    /// Give up the ghosts when most keys have gone, or the limit was lowered.
    pub(in crate::owner) fn review_ghosts(&mut self) {
        if self
            .evictor
            .density
            .ghosts
            .is_too_large(self.tally.keys, self.nominal_bytes())
        {
            self.evictor.density.ghosts.clear();
        }
    }

    /// So many bytes were written, of which `added` took more memory.
    #[inline]
    pub(super) fn advance_density(&mut self, written: u64, added: u64) {
        let density = &mut self.evictor.density;
        density.progress += match density.ghosts.charged_bytes() {
            0 => added.max(written / WRITTEN_DIVISOR),
            _ => added,
        };
        if density.progress >= density.next_stride {
            self.sweep_marks();
        }
    }

    /// Bring the sweep as far as the tick has come.
    #[inline(never)]
    fn sweep_marks(&mut self) {
        // A shard that is less than half full has shorter ticks, so that its marks tell idle times.
        let turnover_bytes = self.nominal_bytes().clamp(self.used_bytes(), 2 * self.used_bytes());
        let density = &mut self.evictor.density;
        let sizes = [self.index.state.buckets(), self.heap.slab_numbers(), density.ghosts.sets()];
        let whole = (turnover_bytes / TICKS_PER_TURNOVER).max(sizes.iter().sum::<u64>().div_ceil(SWEPT_PER_BYTE_MAX));
        let done = density.progress.min(whole);
        let [buckets, slabs, ghosts] = std::array::from_fn(|area| {
            let (from, to) = (
                density.swept[area],
                (u128::from(sizes[area]) * u128::from(done) / u128::from(whole)) as u64,
            );
            density.swept[area] = from.max(to);
            from.min(to)..to
        });
        let older = density.older;
        density.ghosts.translate(ghosts, &older);
        let part = density.tick * NEWEST_PARTS + done * NEWEST_PARTS / whole;
        if part > density.part {
            density.part = part;
            density.part_stamps = [density.part_stamps[1], density.part_stamps[2], self.last_stamp];
        }
        if done == whole {
            density.begin_tick(self.now_ms);
            self.counters.tick_began_ms = self.now_ms;
            if density.tick.is_multiple_of(TICKS_PER_UPDATE) {
                density.update_ranks(&self.hints, self.tally.keys);
                self.evictor.pool.clear();
            }
        }
        density.next_stride = density.progress + (whole / NEWEST_PARTS / 2).clamp(1, STRIDE_BYTES_MAX);
        self.translate_marks(buckets, slabs, &older);
    }

    /// The marks of another policy mean nothing to this one.
    pub(super) fn clear_marks(&mut self) {
        self.translate_marks(0..self.index.state.buckets(), 0..self.heap.slab_numbers(), &[0; MARKS]);
    }

    /// Change the marks of these buckets, and of the overflow buckets in these slabs.
    fn translate_marks(&mut self, buckets: Range<u64>, slabs: Range<u64>, table: &[u8; MARKS]) {
        let first_at = self.index.mark_at(self.index.bucket_at(buckets.start));
        self.hints
            .translate_marks(first_at, (buckets.end - buckets.start) * BUCKET_BYTES / WORD, table);
        for slab in slabs.filter_map(|number| self.heap.bucket_slab(number)) {
            let first_at = self.index.mark_at(slab.0);
            // The marks of places that were never used may have no memory yet.
            if self.hints.commit_marks(first_at, SLAB_BYTES / WORD).is_ok() {
                self.hints.translate_marks(first_at, SLAB_BYTES / WORD, table);
            }
        }
    }

    /// Bytes times ticks that keeping this entry costs for each hit, as a number that sorts alike. Recently used entries
    /// come after all others, the older ones first.
    #[inline]
    pub(super) fn density_score(&self, word: IndexWord, mark: u8) -> u64 {
        let offset = word.offset();
        let own_bytes = offset
            .short_bytes()
            .or_else(|| self.heap.place_bytes(offset))
            .unwrap_or_else(|| entry_footprint(self.meta_of(offset).entry_bytes()));
        let root = if self.tally.parts > 0 {
            rooted_at(&self.map, offset.0)
        } else {
            None
        };
        let tree_bytes = root.map_or(0, |id| self.tree_bytes(id));
        let mean_bytes = || self.heap.used_bytes() / (self.tally.keys + self.tally.parts).max(1);
        // A mark counts one hit a tick, however many there are. That would never pay for a large entry, so one that
        // is in use counts at most as an average one.
        let (age, uses) = (density_mark::age(mark), density_mark::uses(mark));
        let is_in_use = age <= IN_USE_AGE_MAX && (tree_bytes > 0 || uses > 1);
        let bytes = if is_in_use {
            own_bytes.min(mean_bytes())
        } else {
            own_bytes + tree_bytes
        };
        let cost = bytes as f32 * self.evictor.density.ranks.ticks_per_hit(density_mark::index(mark));
        (age.min(IDLE_AGE) as u64) << u32::BITS | u64::from(cost.to_bits())
    }
}
