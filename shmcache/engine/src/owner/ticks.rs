//! When the owner ticks (`housekeeping.rs`), and for how long.

use super::Owner;
use crate::commands::latencies::Latencies;
use std::time::{Duration, Instant};

/// The pause between two ticks without requests, and with them.
const IDLE_PAUSE: Duration = Duration::from_millis(100);
const BUSY_PAUSE: Duration = Duration::from_millis(20);
/// The pause with requests while the last tick left work undone: clients share the processors with the owner.
const UNFINISHED_PAUSE: Duration = Duration::from_millis(2);
/// The longest work of a tick, roughly; half of it with requests.
const WORK: Duration = Duration::from_millis(1);

#[derive(Default)]
pub struct Ticks {
    last: Option<Instant>,
    /// The owner's count of messages at the last tick.
    messages: u64,
    was_busy: bool,
    is_unfinished: bool,
}

impl Ticks {
    /// The time until the next tick, unless requests come.
    pub fn due_in(&self, owner: &Owner, now: Instant) -> Duration {
        let pause = match (self.is_unfinished, owner.counters.messages != self.messages) {
            (false, false) => IDLE_PAUSE,
            (false, true) => BUSY_PAUSE,
            (true, false) if !self.was_busy => Duration::ZERO,
            (true, _) if owner.follows_drop() => Duration::ZERO,
            (true, _) => UNFINISHED_PAUSE,
        };
        self.last
            .map_or(Duration::ZERO, |last| (last + pause).saturating_duration_since(now))
    }

    /// An error says how the region contradicts itself.
    pub fn tick(&mut self, owner: &mut Owner, latencies: &Latencies) -> Result<(), String> {
        self.was_busy = std::mem::replace(&mut self.messages, owner.counters.messages) != owner.counters.messages;
        owner.leases.expire();
        owner.counters.families = latencies.counts();
        self.is_unfinished = owner.tick(if self.was_busy { WORK / 2 } else { WORK })?;
        self.last = Some(Instant::now());
        Ok(())
    }
}
