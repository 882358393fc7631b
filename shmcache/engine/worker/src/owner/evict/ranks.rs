//! What an entry with a given mark is worth: the hits to expect from it per tick that it stays.
//!
//! This is the hit density of LHD (Beckmann, Chen, Cidon, NSDI 2018), taken over the best horizon for each mark
//! (Gittins 1979) instead of the whole lifetime. The chance of a use at each age is a Kaplan-Meier estimate.

use shm::hints::density_mark::{AGES, MARKS, USES};

/// Ticks that a mark stays at each age. The last age never ends; its number is for the ranks only.
pub const STEP_TICKS: [u64; AGES] = [1, 1, 1, 1, 2, 2, 3, 4, 6, 8, 12, 16, 24, 32, 48, 64];
/// The share of the observations that each update keeps.
const DECAY: f64 = 0.95;
/// The weight of recency and frequency as such. They decide only where nothing was observed.
const PRIOR: f64 = 1e-6;

pub struct Ranks {
    /// Keys that were used again, by the mark that they or their ghosts had.
    pub used: [f64; MARKS],
    /// Ghosts that were dropped without such a use.
    pub lost: [f64; MARKS],
    /// The inverse of each rank.
    ticks_per_hit: [f32; MARKS],
}

/// Consecutive ages, for an entry that has reached the first of them.
#[derive(Clone, Copy)]
struct Span {
    hits: f64,
    ticks: f64,
    /// The chance to pass all of them unused.
    survival: f64,
}

impl Ranks {
    pub fn new() -> Ranks {
        let mut ranks = Ranks {
            used: [0.0; MARKS],
            lost: [0.0; MARKS],
            ticks_per_hit: [0.0; MARKS],
        };
        ranks.update();
        ranks
    }

    /// Positive and finite.
    #[inline]
    pub fn ticks_per_hit(&self, mark: usize) -> f32 {
        self.ticks_per_hit[mark]
    }

    /// The chance of a use at each age, whatever the number of uses. It stands in for marks with few observations.
    fn overall_chances(&self) -> [f64; AGES] {
        let (mut chances, mut reached) = ([0.0; AGES], 0.0);
        for age in (0..AGES).rev() {
            let sum = |counts: &[f64; MARKS]| counts[age * USES..][..USES].iter().sum::<f64>();
            reached += sum(&self.used) + sum(&self.lost);
            chances[age] = if reached > 0.0 { sum(&self.used) / reached } else { 0.0 };
        }
        chances
    }

    /// Compute the ranks from the observations, and let these fade.
    pub fn update(&mut self) {
        let overall = self.overall_chances();
        let mut later = Vec::<Span>::with_capacity(AGES);
        for uses in 0..USES {
            let mut reached = 0.0;
            later.clear();
            for age in (0..AGES).rev() {
                let mark = age * USES + uses;
                reached += self.used[mark] + self.lost[mark];
                let chance = (self.used[mark] + overall[age]) / (reached + 1.0);
                let ticks = STEP_TICKS[age] as f64 * (1.0 - chance / 2.0);
                let mut span = Span {
                    hits: chance,
                    ticks,
                    survival: 1.0 - chance,
                };
                // Extend the horizon while waiting longer pays.
                while let Some(next) = later.last().filter(|next| next.hits * span.ticks >= span.hits * next.ticks) {
                    span.hits += span.survival * next.hits;
                    span.ticks += span.survival * next.ticks;
                    span.survival *= next.survival;
                    later.pop();
                }
                later.push(span);
                let prior = PRIOR * (2 * uses + 1) as f64 / (age + 1) as f64;
                self.ticks_per_hit[mark] = (1.0 / (span.hits / span.ticks + prior)) as f32;
            }
        }
        self.used.iter_mut().chain(&mut self.lost).for_each(|count| *count *= DECAY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranks_are_finite_whatever_was_counted() {
        let counts = [0.0, f64::MIN_POSITIVE, 1.0, u64::MAX as f64];
        for pattern in 0..256 {
            let count = |digit: usize| counts[pattern >> (2 * digit) & 3];
            let mut ranks = Ranks::new();
            ranks.used = std::array::from_fn(|mark| count(mark / USES % 2));
            ranks.lost = std::array::from_fn(|mark| count(2 + mark % 2));
            ranks.update();
            assert!(
                ranks.ticks_per_hit.iter().all(|ticks| ticks.is_finite() && *ticks > 0.0),
                "{pattern}"
            );
        }
    }

    #[test]
    fn without_observations_the_old_and_the_unused_go_first() {
        let ranks = Ranks::new();
        assert!((USES..MARKS).all(|mark| ranks.ticks_per_hit(mark) > ranks.ticks_per_hit(mark - USES)));
        assert!((1..USES).all(|mark| ranks.ticks_per_hit(mark) < ranks.ticks_per_hit(mark - 1)));
    }

    #[test]
    fn in_a_loop_a_key_gains_until_it_is_due() {
        for due in 1..AGES - 1 {
            let mut ranks = Ranks::new();
            ranks.used[due * USES] = 1000.0;
            ranks.update();
            let ticks = |age: usize| ranks.ticks_per_hit(age * USES);
            assert!((0..due).all(|age| ticks(age) > ticks(age + 1)), "{due}");
            assert!(ticks(due + 1) > ticks(0), "{due}");
        }
    }
}
