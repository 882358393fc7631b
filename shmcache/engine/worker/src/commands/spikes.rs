//! Latency spikes: commands that took so many milliseconds, by the second in which they ended. LATENCY shows them.

use std::collections::VecDeque;
use std::time::{SystemTime, UNIX_EPOCH};

/// As Redis names them.
pub const EVENTS: [&str; 2] = ["command", "fast-command"];
const SAMPLES: usize = 160;

/// Of one event.
#[derive(Default, Clone)]
pub struct Spikes {
    /// Second (unix) and the most milliseconds in it, the newest last.
    pub samples: VecDeque<(u64, u64)>,
    pub most_ms: u64,
}

#[derive(Default)]
pub struct SpikesByEvent {
    /// 0: none are noted.
    pub threshold_ms: u64,
    pub events: [Spikes; EVENTS.len()],
}

impl SpikesByEvent {
    #[inline]
    pub fn threshold_ns(&self) -> u64 {
        match self.threshold_ms {
            0 => u64::MAX,
            ms => ms.saturating_mul(1_000_000),
        }
    }

    pub fn note(&mut self, event: usize, ns: u64) {
        if ns < self.threshold_ns() {
            return;
        }
        let second = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_secs());
        let (ms, spikes) = (ns / 1_000_000, &mut self.events[event]);
        spikes.most_ms = spikes.most_ms.max(ms);
        match spikes.samples.back_mut() {
            Some(last) if last.0 == second => last.1 = last.1.max(ms),
            _ => spikes.samples.push_back((second, ms)),
        }
        if spikes.samples.len() > SAMPLES {
            spikes.samples.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_has_one_sample() {
        let mut spikes = SpikesByEvent::default();
        spikes.note(0, u64::MAX - 1);
        assert!(spikes.events[0].samples.is_empty(), "nobody asked for them");
        spikes.threshold_ms = 10;
        for ms in [9, 11, 40, 30] {
            spikes.note(0, ms * 1_000_000);
        }
        assert_eq!(spikes.events[0].most_ms, 40);
        // Or two, if one has just ended.
        assert!((1..=2).contains(&spikes.events[0].samples.len()));
    }
}
