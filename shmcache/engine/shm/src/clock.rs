//! Time and stamps.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Unix time in microseconds.
#[inline]
pub fn now_us() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |time| time.as_micros() as u64)
}

/// Unix time in milliseconds.
#[inline]
pub fn now_ms() -> u64 {
    now_us() / 1000
}

/// Microseconds of the monotonic clock that all processes of the host share (`time.monotonic` in Python).
#[inline]
pub fn monotonic_us() -> u64 {
    clock_us(crate::system::CLOCK_MONOTONIC)
}

/// The same clock at its last tick, up to COARSE_US ago: a sixth of the time that the exact one takes.
#[inline]
pub fn monotonic_coarse_us() -> u64 {
    clock_us(crate::system::CLOCK_MONOTONIC_COARSE)
}

/// The longest tick that kernels have (100 a second).
const COARSE_US: u64 = 10_000;

/// Whether a moment of the monotonic clock is yet to come. Mostly it is far away, which takes no exact look.
#[inline]
pub fn is_to_come(moment_us: u64) -> bool {
    monotonic_coarse_us() + COARSE_US < moment_us || monotonic_us() <= moment_us
}

#[inline]
#[allow(unsafe_code)]
fn clock_us(clock: libc::clockid_t) -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call fills the place that it is given; it cannot fail for these clocks.
    unsafe { libc::clock_gettime(clock, &mut time) };
    time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1000
}

/// Monotonic time that goes on while the host is suspended.
#[inline]
pub fn boot_us() -> u64 {
    clock_us(crate::system::CLOCK_BOOTTIME)
}

/// Both clocks by one look at the monotonic one: how far they are apart is asked again after a millisecond.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    pub at: Instant,
    /// Unix time in microseconds at that moment.
    pub wall_us: u64,
    /// If set, `wall_us` stays at it.
    pub fixed_us: Option<u64>,
    asked_at: Instant,
    asked_us: u64,
}

const ASKED_EVERY: Duration = Duration::from_millis(1);
/// Two looks that belong together take no longer.
const APART: Duration = Duration::from_micros(5);

impl Default for Clock {
    fn default() -> Clock {
        let look = || (Instant::now(), now_us());
        let (mut at, mut wall_us) = look();
        for _ in 0..3 {
            if at.elapsed() <= APART {
                break;
            }
            // This thread was stopped between the two.
            (at, wall_us) = look();
        }
        Clock {
            at,
            wall_us,
            fixed_us: None,
            asked_at: at,
            asked_us: wall_us,
        }
    }
}

impl Clock {
    #[inline]
    pub fn read(&mut self) {
        self.at = Instant::now();
        let since = self.at - self.asked_at;
        if let Some(fixed_us) = self.fixed_us {
            self.wall_us = fixed_us;
        } else if since >= ASKED_EVERY {
            *self = Clock::default();
        } else {
            self.wall_us = self.asked_us + since.as_micros() as u64;
        }
    }
}

/// Hybrid logical clock (Kulkarni et al., "Logical Physical Clocks", OPODIS 2014) packed in a word:
/// ```text
///  63                                     16 15              0
/// +-----------------------------------------+-----------------+
/// | unix ms (48)                            | us, counter (16)|
/// +-----------------------------------------+-----------------+
/// ```
/// Each stamp is larger than all before it, also when the wall clock steps back or more than 65536 writes fall into a millisecond
/// (the counter then carries into the next one). The microsecond comes in steps of 64: by it, writes of several shards can be told apart.
#[inline]
pub fn next_stamp(last: u64, now_us: u64) -> u64 {
    let stamp = (last + 1).max(((now_us / 1000) << 16) + (now_us % 1000) * 64);
    stamp + u64::from(is_lock_stamp(stamp))
}

/// Stamps that end in these bits are reserved for locks (`owner/evict/locks.rs`). Earlier releases also gave them to
/// other writes, at most to one in 32.
const LOCK_BITS: u64 = 31;

/// The first lock stamp from this stamp on.
#[inline]
pub fn lock_stamp(stamp: u64) -> u64 {
    stamp | LOCK_BITS
}

#[inline]
pub fn is_lock_stamp(stamp: u64) -> bool {
    stamp == lock_stamp(stamp)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_clocks_go_together() {
        let mut clock = Clock::default();
        for _ in 0..1000 {
            let before = (Instant::now(), now_us());
            clock.read();
            let after = (Instant::now(), now_us());
            assert!(before.0 <= clock.at && clock.at <= after.0);
            let apart_us = APART.as_micros() as u64 + 2;
            assert!(before.1 <= clock.wall_us + apart_us && clock.wall_us <= after.1 + apart_us);
            std::thread::sleep(Duration::from_micros(5));
        }
    }

    #[test]
    fn stamps_rise_whatever_the_wall_clock_does() {
        let mut last = 0;
        for now_us in [5_000, 5_000, 7_999, 3_000, 3_000, 8_000] {
            let stamp = next_stamp(last, now_us);
            assert!(stamp > last);
            last = stamp;
        }
        assert_eq!(last, 8 << 16);
        assert!(next_stamp(0, 8_001) > last);
        assert_eq!(next_stamp(0, 8_999) >> 16, 8);
    }
}
