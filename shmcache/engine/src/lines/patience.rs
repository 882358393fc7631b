//! How long it pays to look again and again before one sleeps: to wake a sleeper on an idle core takes some 50 us, longer than most answers.
//!
//! As long as what is waited for comes while one looks, one looks for some times as long as that took; when it does not come, half as long each
//! time, and in the end not at all (the idea of adaptive mutexes). One wait in PROBE_EVERY tries it again at full length: only if both sides look at the same time
//! does either find that it pays. With one core nobody ever looks: what is waited for would have to run on it.
//!
//! Nobody gives way (`sched_yield`) between looks: where others compute that costs whole turns of theirs (a third of the SETs, p99 four times as
//! long), while who sleeps is woken soon.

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

/// How many cores this process had when it began to talk; that it keeps to one of them since changes nothing.
pub fn cores() -> usize {
    static CORES: OnceLock<usize> = OnceLock::new();
    *CORES.get_or_init(|| available_parallelism().map_or(usize::MAX, usize::from))
}

pub struct Patience {
    /// What it is at full length: nothing with one core.
    full: Duration,
    time: Duration,
    waits: u32,
}

impl Default for Patience {
    fn default() -> Patience {
        let full = if cores() > 1 { SPIN } else { Duration::ZERO };
        Patience {
            full,
            time: full,
            waits: 0,
        }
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
}

impl Patience {
    #[inline]
    pub fn begin(&mut self) -> Spin {
        self.waits = self.waits.wrapping_add(1);
        if self.waits.is_multiple_of(PROBE_EVERY) {
            self.time = self.full;
        }
        Spin {
            time: self.time,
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
        self.time = if came {
            let enough = (spin.lasted * MARGIN).clamp(SPIN_MIN, self.full);
            enough.max((self.time * 7 + enough) / 8)
        } else if self.time <= SPIN_MIN {
            Duration::ZERO
        } else {
            self.time / 2
        };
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
    #[inline]
    pub fn lasts(&mut self) -> bool {
        if self.time.is_zero() {
            return false;
        }
        let began = *self.began.get_or_insert_with(Instant::now);
        self.looks += 1;
        std::hint::spin_loop();
        if self.looks.is_multiple_of(LOOKS) {
            self.lasted = began.elapsed();
        }
        self.lasted < self.time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_lost_where_nothing_comes_and_found_again_where_something_does() {
        let mut patience = Patience {
            full: SPIN,
            time: SPIN,
            waits: 0,
        };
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
}
