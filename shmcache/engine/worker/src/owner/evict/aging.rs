//! How access marks grow older, and what they tell about an entry's last use.

use crate::owner::{Entry, Owner};
use shm::hints::{density_mark, COUNTER_INIT, MARK_CLOCK, MARK_COUNTER, MARK_DENSITY};
use shm::layout::header;

/// The clock turns each time 1/TICKS of the keys has been written.
const TICKS: u64 = 64;
/// Older than this many ticks is all the same, and is kept from looking young.
const OLDEST: u8 = 176;

impl Owner {
    /// One key was written: turn the clock when it is time, and sweep on. `added`: the part of its bytes that took more memory.
    #[inline]
    pub(in crate::owner) fn turn_clock(&mut self, written: u64, added: u64) {
        if self.evictor.mode == MARK_DENSITY {
            return self.advance_density(written, added);
        }
        if self.evictor.mode != MARK_CLOCK {
            return;
        }
        self.evictor.writes += 1;
        if self.evictor.writes.is_multiple_of(4) {
            // A round over all buckets takes 0.6 turns of the keys (4 writes a bucket of 6.8), less than the 1.25 that lie between
            // OLDEST and the wrap.
            let next = self.evictor.sweep_bucket + 1;
            self.evictor.sweep_bucket = if next < self.index.state.buckets() { next } else { 0 };
            let clock = self.evictor.clock as u8;
            self.change_marks(self.evictor.sweep_bucket, |mark| {
                if clock.wrapping_sub(mark) > OLDEST {
                    clock.wrapping_sub(OLDEST)
                } else {
                    mark
                }
            });
        }
        if self.evictor.writes >= (self.tally.keys / TICKS).max(8) {
            self.evictor.writes = 0;
            self.evictor.clock = (self.evictor.clock + 1) & 0xff;
            self.map.store(header::MARK_CLOCK, self.evictor.clock);
            self.evictor.turned_ms[self.evictor.clock as usize] = self.now_ms;
            self.counters.tick_began_ms = self.now_ms;
        }
    }

    /// Lower all access counters by one per `lfu_decay_ms`, `slice` buckets at a time. True while a round is under way.
    pub(in crate::owner) fn decay_counters(&mut self, slice: u64) -> bool {
        let evictor = &mut self.evictor;
        if evictor.mode != MARK_COUNTER || evictor.lfu_decay_ms == 0 {
            return false;
        }
        if evictor.decayed_ms == 0 {
            evictor.decayed_ms = self.now_ms;
        }
        if evictor.sweep_bucket == 0 {
            if self.now_ms < evictor.decayed_ms + evictor.lfu_decay_ms {
                return false;
            }
            evictor.decayed_ms = self.now_ms;
        }
        let buckets = self.index.state.buckets();
        let end = (evictor.sweep_bucket + slice).min(buckets);
        for bucket in evictor.sweep_bucket..end {
            self.change_marks(bucket, |mark| mark.saturating_sub(1));
        }
        self.evictor.sweep_bucket = if end >= buckets { 0 } else { end };
        self.evictor.sweep_bucket != 0
    }

    fn change_marks(&self, bucket: u64, change: impl Fn(u8) -> u8) {
        self.index.for_each(&self.map, bucket, |place, _| {
            let at = self.index.mark_at(place.at);
            let (old, new) = (self.hints.mark(at), change(self.hints.mark(at)));
            if new != old {
                self.hints.set_mark(at, new);
            }
        });
    }

    /// The earliest time at which an entry with this mark was last used, unix ms; 0 = not known.
    fn marked_ms(&self, mark: u8) -> u64 {
        match self.evictor.mode {
            // The oldest marks may be older than they say.
            MARK_CLOCK if (self.evictor.clock as u8).wrapping_sub(mark) < OLDEST => self.evictor.turned_ms[mark as usize],
            MARK_DENSITY => self.evictor.density.used_since_ms[density_mark::age(mark)],
            _ => 0,
        }
    }

    fn mark_of(&self, entry: &Entry) -> Option<u8> {
        entry.place.map(|place| self.hints.mark(self.index.mark_at(place.at)))
    }

    /// When an entry was last used, unix ms, as far as its stamp and its mark tell.
    pub fn used_ms(&self, entry: &Entry) -> u64 {
        (self.stamp(entry) >> 16).max(self.mark_of(entry).map_or(0, |mark| self.marked_ms(mark)))
    }

    /// The latest time at which an entry may have been used, unix ms. That is now if the marks do not exclude it.
    pub fn used_until_ms(&self, entry: &Entry) -> u64 {
        let evictor = &self.evictor;
        let marked_ms = match (evictor.mode, self.mark_of(entry)) {
            (MARK_CLOCK, Some(mark)) if mark != evictor.clock as u8 => evictor.turned_ms[mark.wrapping_add(1) as usize],
            // The running sweep may have aged the mark already, and again after a split of its bucket.
            (MARK_DENSITY, Some(mark)) if density_mark::age(mark) > 2 => {
                evictor.density.used_until_ms[density_mark::age(mark) - 2]
            }
            _ => self.now_ms,
        };
        marked_ms.max(evictor.marks_since_ms).max(self.stamp(entry) >> 16)
    }

    /// `marked_ms` of each mark. Empty if the policy's marks tell no time.
    pub fn ticks_ms(&self) -> Vec<u64> {
        let marks = (0..=u8::MAX).filter(|_| matches!(self.evictor.mode, MARK_CLOCK | MARK_DENSITY));
        marks.map(|mark| self.marked_ms(mark)).collect()
    }

    /// How often a key is used, by its mark; None if the policy does not count.
    pub fn frequency(&self, entry: &Entry) -> Option<u8> {
        // An entry that only a transaction sees has no mark yet.
        let mark = self.mark_of(entry);
        match self.evictor.mode {
            MARK_COUNTER => Some(mark.unwrap_or(COUNTER_INIT)),
            MARK_DENSITY => Some(mark.map_or(0, density_mark::uses) as u8),
            _ => None,
        }
    }

    /// This one is evicted: its age counts for an eighth.
    pub(super) fn note_age(&mut self, entry: &Entry) {
        let (age, mean) = (self.now_ms.saturating_sub(self.used_ms(entry)), self.counters.eviction_age_ms);
        self.counters.eviction_age_ms = if mean == 0 { age } else { (mean * 7 + age) / 8 };
    }
}
