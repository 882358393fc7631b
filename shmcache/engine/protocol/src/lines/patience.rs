//! Adaptive spinning before a sleep. Waking a process on an idle core takes some 50 us, longer than most answers.
//!
//! While answers arrive during the spin, it lasts several times as long as they took. Each spin in vain halves it, down to zero. One wait in
//! `PROBE_EVERY` spins at full length again, because spinning only pays if both sides do it. With one core nobody spins.
//!
//! The awaited process may be queued on the spinner's own core, so a spin that does not end at once calls `sched_yield`. If that lets a busy
//! process run for long, the answer lies unread meanwhile, whereas a sleeper would be woken at once. Yielding is then suspended for some waits.

use std::sync::OnceLock;
use std::thread::available_parallelism;
use std::time::{Duration, Instant};

// Times are nanoseconds, which keeps a `Spin` small and its arithmetic cheap.
const SPIN: u32 = 80_000;
const SPIN_MIN: u32 = 20_000;
/// A spin lasts so many times as long as answers took lately.
const MARGIN: u32 = 8;
const PROBE_EVERY: u32 = 64;
/// Polls between two clock readings.
const LOOKS: u32 = 16;
/// A spin yields after this time, or at once if the last one shared its core.
const YIELD_AFTER: u32 = 8_000;
/// A yield of this length has run another process. One that outlasts `SPIN` was no better than a sleep.
const YIELD_SWITCHED: u32 = 2_500;
/// A yield of this length has given a whole time slice away.
const YIELD_SLICE: u32 = 700_000;
/// The waits without yields after a long one. Each lost time slice quadruples them; about 350 useful yields undo that.
const SUSPENSION_MIN: u32 = 16;
const SUSPENSION_MAX: u32 = 8192;
const SUSPENSION_DECAY: u32 = 256;

/// How many cores this process had at its first wait. Pinning it later changes nothing.
fn cores() -> usize {
    static CORES: OnceLock<usize> = OnceLock::new();
    *CORES.get_or_init(|| available_parallelism().map_or(usize::MAX, usize::from))
}

fn nanoseconds(time: Duration) -> u32 {
    time.as_nanos().try_into().unwrap_or(u32::MAX)
}

pub struct Patience {
    /// The longest spin: zero with one core.
    full: u32,
    time: u32,
    waits: u32,
    shares_core: bool,
    /// The waits that are left without yields, and the length of the next such suspension.
    suspended: u32,
    suspension: u32,
}

impl Default for Patience {
    fn default() -> Patience {
        Patience::of(if cores() > 1 { SPIN } else { 0 })
    }
}

/// One wait.
#[derive(Default)]
pub struct Spin {
    /// The time of the first poll in vain.
    began: Option<Instant>,
    /// As of the last clock reading.
    lasted: u32,
    time: u32,
    looks: u32,
    /// `u32::MAX`: never.
    yields_after: u32,
    longest_yield: u32,
}

impl Patience {
    fn of(full: u32) -> Patience {
        Patience {
            full,
            time: full,
            waits: 0,
            shares_core: false,
            suspended: 0,
            suspension: SUSPENSION_MIN,
        }
    }

    #[inline]
    pub fn begin(&mut self) -> Spin {
        self.waits = self.waits.wrapping_add(1);
        if self.waits.is_multiple_of(PROBE_EVERY) || self.suspended == 1 {
            self.time = self.full;
        }
        self.suspended = self.suspended.saturating_sub(1);
        Spin {
            time: self.time,
            yields_after: match self.suspended {
                0 if self.shares_core => 0,
                0 => YIELD_AFTER,
                _ => u32::MAX,
            },
            ..Spin::default()
        }
    }

    /// As `begin`, but the spin lasts for `awake`, unless a yield shows that another process wants the core.
    #[inline]
    pub fn begin_for(&mut self, awake: Duration) -> Spin {
        let mut spin = self.begin();
        if !awake.is_zero() && self.full > 0 && spin.yields_after == YIELD_AFTER {
            spin.time = spin.time.max(nanoseconds(awake));
        }
        spin
    }

    /// `came`: the answer is there.
    #[inline]
    pub fn end(&mut self, spin: &Spin, came: bool) {
        // An answer at the first poll says nothing about waiting.
        if spin.began.is_none() {
            return;
        }
        self.review_yields(spin.longest_yield);
        self.time = if came {
            let enough = spin.lasted.saturating_mul(MARGIN).clamp(SPIN_MIN, self.full);
            enough.max((self.time * 7 + enough) / 8)
        } else if self.time <= SPIN_MIN {
            0
        } else {
            self.time / 2
        };
    }

    #[inline]
    fn review_yields(&mut self, longest: u32) {
        self.shares_core = longest >= YIELD_SWITCHED;
        match longest {
            YIELD_SLICE.. => (self.suspended, self.suspension) = (self.suspension, (self.suspension * 4).min(SUSPENSION_MAX)),
            SPIN.. => self.suspended = SUSPENSION_MIN,
            YIELD_SWITCHED.. => self.suspension = (self.suspension - self.suspension.div_ceil(SUSPENSION_DECAY)).max(SUSPENSION_MIN),
            _ => {}
        }
    }
}

impl Spin {
    /// The time of the first poll in vain, if there was one.
    #[inline]
    pub fn waited_from(&self) -> Option<Instant> {
        self.began
    }

    /// The last reading of the clock, once the answer has not come at once.
    #[inline]
    pub fn late_now(&self) -> Option<Instant> {
        self.began.filter(|_| self.lasted >= YIELD_AFTER).map(|began| began + Duration::from_nanos(self.lasted.into()))
    }

    #[inline]
    pub fn looks(&self) -> u32 {
        self.looks
    }

    /// Whether to poll once more.
    #[inline(always)]
    pub fn lasts(&mut self) -> bool {
        if self.time == 0 {
            return false;
        }
        let began = *self.began.get_or_insert_with(Instant::now);
        self.looks += 1;
        std::hint::spin_loop();
        if self.lasted >= self.yields_after {
            self.give_way(began);
        } else if self.looks.is_multiple_of(LOOKS) {
            self.lasted = nanoseconds(began.elapsed()).min(u32::MAX - 1);
        }
        self.lasted < self.time
    }

    #[cold]
    fn give_way(&mut self, began: Instant) {
        let before = Instant::now();
        std::thread::yield_now();
        let after = Instant::now();
        self.lasted = nanoseconds(after - began);
        self.longest_yield = self.longest_yield.max(nanoseconds(after - before));
        self.looks += LOOKS;
        if self.longest_yield >= YIELD_SWITCHED {
            self.time = self.time.min(SPIN);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_lost_where_nothing_comes_and_found_again_where_something_does() {
        // Yields would make the result depend on the host's load.
        let mut patience = Patience {
            suspended: u32::MAX,
            ..Patience::of(SPIN)
        };
        for _ in 0..8 {
            let mut spin = patience.begin();
            while spin.lasts() {}
            patience.end(&spin, false);
        }
        assert_eq!(patience.time, 0);
        assert!(!patience.begin().lasts());
        for _ in 0..PROBE_EVERY + 100 {
            let mut spin = patience.begin();
            spin.lasts();
            patience.end(&spin, true);
        }
        assert!(
            patience.time >= SPIN_MIN && patience.time < SPIN,
            "as long as it pays, no longer"
        );
    }

    #[test]
    fn only_a_process_with_a_core_of_its_own_stays_awake() {
        let (mut patience, awake) = (Patience::of(SPIN), Duration::from_millis(2));
        let mut spin = patience.begin_for(awake);
        assert_eq!(spin.time, 2_000_000);
        spin.longest_yield = YIELD_SWITCHED;
        while spin.lasts() && spin.time > SPIN {}
        spin.give_way(Instant::now());
        patience.end(&spin, true);
        assert!(spin.time == SPIN && patience.begin_for(awake).time <= SPIN);
        assert_eq!(Patience::of(0).begin_for(awake).time, 0);
    }

    #[test]
    fn beside_a_busy_process_few_waits_yield() {
        let mut patience = Patience::of(SPIN);
        let mut yielding = |waits: usize, took: u32| {
            let yields = |_: &usize| {
                let yields = patience.begin().yields_after != u32::MAX;
                patience.review_yields(if yields { took } else { 0 });
                yields
            };
            (0..waits).filter(yields).count()
        };
        assert!(yielding(100_000, YIELD_SLICE) < 20);
        yielding(SUSPENSION_MAX as usize, YIELD_SWITCHED);
        assert_eq!(yielding(1000, YIELD_SWITCHED), 1000);
        assert_eq!(yielding(1600, SPIN), 100);
    }
}
