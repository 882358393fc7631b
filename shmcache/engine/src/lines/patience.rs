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

const SPIN: Duration = Duration::from_micros(80);
const SPIN_MIN: Duration = Duration::from_micros(20);
/// So many times what it took of late: what comes late is still caught, and little is lost when nothing comes any more.
const MARGIN: u32 = 8;
const PROBE_EVERY: u32 = 64;
/// Looks between two looks at the clock.
const LOOKS: u32 = 16;
/// A spin yields after this time, or at once if the last one shared its core.
const YIELD_AFTER: Duration = Duration::from_micros(8);
/// A yield of this length has run another process. One that outlasts `SPIN` was no better than a sleep.
const YIELD_SWITCHED: Duration = Duration::from_nanos(2500);
/// A yield of this length has given a whole time slice away.
const YIELD_SLICE: Duration = Duration::from_micros(700);
/// The waits without yields after a long one. Only lost time slices make them grow.
const SUSPENSION_MIN: u32 = 16;
const SUSPENSION_MAX: u32 = 8192;

/// How many cores this process had when it began to talk; that it keeps to one of them since changes nothing.
fn cores() -> usize {
    static CORES: OnceLock<usize> = OnceLock::new();
    *CORES.get_or_init(|| available_parallelism().map_or(usize::MAX, usize::from))
}

pub struct Patience {
    /// What it is at full length: nothing with one core.
    full: Duration,
    time: Duration,
    waits: u32,
    shares_core: bool,
    /// The waits that are left without yields, and the length of the next such suspension.
    suspended: u32,
    suspension: u32,
}

impl Default for Patience {
    fn default() -> Patience {
        Patience::of(if cores() > 1 { SPIN } else { Duration::ZERO })
    }
}

/// One wait.
#[derive(Default)]
pub struct Spin {
    /// When somebody had looked in vain: until then nobody needs a clock.
    began: Option<Instant>,
    /// How long it had lasted when the clock was looked at last.
    lasted: Duration,
    time: Duration,
    looks: u32,
    /// None: it does not yield.
    yields_after: Option<Duration>,
    longest_yield: Duration,
}

impl Patience {
    fn of(full: Duration) -> Patience {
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
        if self.waits.is_multiple_of(PROBE_EVERY) {
            self.time = self.full;
        }
        Spin {
            time: self.time,
            yields_after: (self.suspended == 0).then_some(if self.shares_core { Duration::ZERO } else { YIELD_AFTER }),
            ..Spin::default()
        }
    }

    /// `came`: what was waited for is there.
    #[inline]
    pub fn end(&mut self, spin: &Spin, came: bool) {
        // Where nobody looked a second time nothing was learned.
        if spin.began.is_none() {
            return;
        }
        self.review_yields(spin.longest_yield);
        self.time = if came {
            let enough = (spin.lasted * MARGIN).clamp(SPIN_MIN, self.full);
            enough.max((self.time * 7 + enough) / 8)
        } else if self.time <= SPIN_MIN {
            Duration::ZERO
        } else {
            self.time / 2
        };
    }

    #[inline]
    fn review_yields(&mut self, longest: Duration) {
        self.shares_core = longest >= YIELD_SWITCHED;
        if longest >= YIELD_SLICE {
            (self.suspended, self.suspension) = (self.suspension, (self.suspension * 4).min(SUSPENSION_MAX));
        } else if longest >= SPIN {
            self.suspended = SUSPENSION_MIN;
        } else if self.shares_core {
            self.suspension = (self.suspension - self.suspension.div_ceil(16)).max(SUSPENSION_MIN);
        } else {
            self.suspended = self.suspended.saturating_sub(1);
        }
    }
}

impl Spin {
    /// When it began, if anybody has looked in vain since.
    #[inline]
    pub fn waited_from(&self) -> Option<Instant> {
        self.began
    }

    #[inline]
    pub fn looks(&self) -> u32 {
        self.looks
    }

    /// Whether to look once more.
    #[inline(always)]
    pub fn lasts(&mut self) -> bool {
        if self.time.is_zero() {
            return false;
        }
        let began = *self.began.get_or_insert_with(Instant::now);
        self.looks += 1;
        std::hint::spin_loop();
        if self.yields_after.is_some_and(|after| self.lasted >= after) {
            self.give_way(began);
        } else if self.looks.is_multiple_of(LOOKS) {
            self.lasted = began.elapsed();
        }
        self.lasted < self.time
    }

    #[cold]
    fn give_way(&mut self, began: Instant) {
        let before = Instant::now();
        std::thread::yield_now();
        let after = Instant::now();
        (self.lasted, self.longest_yield) = (after - began, self.longest_yield.max(after - before));
        self.looks += LOOKS;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_lost_where_nothing_comes_and_found_again_where_something_does() {
        let mut patience = Patience::of(SPIN);
        for _ in 0..8 {
            let mut spin = patience.begin();
            while spin.lasts() {}
            patience.end(&spin, false);
        }
        assert_eq!(patience.time, Duration::ZERO);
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
    fn beside_a_busy_process_few_waits_yield() {
        let mut patience = Patience::of(SPIN);
        let mut yielding = |waits: usize, took: Duration| {
            let yields = |_: &usize| {
                let yields = patience.begin().yields_after.is_some();
                patience.review_yields(if yields { took } else { Duration::ZERO });
                yields
            };
            (0..waits).filter(yields).count()
        };
        assert!(yielding(100_000, YIELD_SLICE) < 20);
        yielding(SUSPENSION_MAX as usize, YIELD_SWITCHED);
        assert_eq!(yielding(1000, YIELD_SWITCHED), 1000);
        assert_eq!(yielding(1700, SPIN), 100);
    }
}
