//! When the owner ticks (`housekeeping.rs`), and for how long.

use super::Owner;
use crate::commands::latencies::Latencies;
use std::time::{Duration, Instant};

/// The pause between two ticks without requests, and with them.
const IDLE_PAUSE: Duration = Duration::from_millis(100);
const BUSY_PAUSE: Duration = Duration::from_millis(20);
/// The pause with requests while the last tick left work undone: clients share the processors with the owner.
const UNFINISHED_PAUSE: Duration = Duration::from_micros(500);
/// After this long without requests the owner is dormant: it ticks when it wakes for any reason, and when a key expires.
const DORMANT_AFTER: Duration = Duration::from_secs(5);
/// Without requests, only the CPU time and the mean TTL of the summary get stale.
const IDLE_SUMMARY_PAUSE: Duration = Duration::from_secs(10);
/// The longest work of a tick, roughly. With requests it is half of that if the work is urgent, and otherwise a quarter.
const WORK: Duration = Duration::from_millis(1);
/// With requests, a tick works for this part of the pause before it. Short ticks keep the tail latency low.
const PAUSE_PER_WORK: u32 = 4;
/// Between sparse requests, ticks are short and follow each other closely. The pause lets other threads use the core.
const SHORT_WORK: Duration = Duration::from_micros(125);
const SHORT_PAUSE: Duration = Duration::from_micros(25);

#[derive(Default)]
pub struct Ticks {
    last: Option<Instant>,
    /// The owner's count of messages at the last tick.
    messages: u64,
    was_busy: bool,
    /// A request has come within `IDLE_PAUSE`.
    expects_requests: bool,
    is_unfinished: bool,
    /// The last tick that followed requests, or the first tick.
    busy_at: Option<Instant>,
    /// The pause after the last tick, if the owner is dormant.
    dormant_pause: Option<Duration>,
    dormant_pause_max: Duration,
    summarized_at: Option<Instant>,
    /// No request has come since then.
    is_summarized: bool,
}

impl Ticks {
    pub fn new(dormant_pause_max: Duration) -> Ticks {
        Ticks {
            dormant_pause_max,
            ..Ticks::default()
        }
    }

    pub fn is_dormant(&self) -> bool {
        self.dormant_pause.is_some()
    }

    /// The time until the next tick, unless requests come.
    pub fn due_in(&self, owner: &Owner, now: Instant) -> Duration {
        let pause = match (
            self.is_unfinished || owner.has_goal(),
            owner.counters.messages != self.messages,
        ) {
            (false, false) => self.dormant_pause.unwrap_or(IDLE_PAUSE),
            (false, true) => BUSY_PAUSE,
            (true, false) if !self.was_busy && self.expects_requests => SHORT_PAUSE,
            (true, false) if !self.was_busy => Duration::ZERO,
            (true, _) if owner.is_housekeeping_urgent() => Duration::ZERO,
            (true, _) => UNFINISHED_PAUSE,
        };
        self.last
            .map_or(Duration::ZERO, |last| (last + pause).saturating_duration_since(now))
    }

    fn budget(&self, owner: &Owner) -> Duration {
        match self.last.filter(|_| self.is_unfinished || owner.has_goal()) {
            _ if !self.was_busy && self.expects_requests => SHORT_WORK,
            _ if !self.was_busy => WORK,
            Some(_) if owner.is_housekeeping_urgent() => WORK / 2,
            Some(last) => (last.elapsed().max(UNFINISHED_PAUSE) / PAUSE_PER_WORK).min(2 * SHORT_WORK),
            None => SHORT_WORK,
        }
    }

    /// An error says how the region contradicts itself.
    pub fn tick(&mut self, owner: &mut Owner, latencies: &Latencies) -> Result<(), String> {
        self.was_busy = std::mem::replace(&mut self.messages, owner.counters.messages) != owner.counters.messages;
        owner.leases.expire();
        owner.counters.families = latencies.counts();
        self.is_unfinished = owner.tick(self.budget(owner))?;
        let now = Instant::now();
        self.last = Some(now);
        let pause = if self.was_busy || !self.is_summarized {
            BUSY_PAUSE
        } else {
            IDLE_SUMMARY_PAUSE
        };
        self.is_summarized &= !self.was_busy;
        if self.summarized_at.is_none_or(|at| now - at >= pause) {
            (self.summarized_at, self.is_summarized) = (Some(now), true);
            owner.summarize();
        }
        let busy_at = self.busy_at.filter(|_| !self.was_busy).unwrap_or(now);
        (self.busy_at, self.expects_requests) = (Some(busy_at), now - busy_at < IDLE_PAUSE);
        let is_dormant = now - busy_at >= DORMANT_AFTER && !owner.polls_shared_memory() && !owner.has_pages_to_offer();
        self.dormant_pause = is_dormant.then(|| owner.next_expiry_in().min(self.dormant_pause_max).max(IDLE_PAUSE));
        Ok(())
    }
}

impl Owner {
    fn is_housekeeping_urgent(&self) -> bool {
        self.follows_drop() || self.is_over_bound()
    }

    /// Whether ticks follow what other processes change without a request: pins, sampling rates, and the cluster
    /// region while clients wait.
    fn polls_shared_memory(&self) -> bool {
        let has_waiters = self.parked.counts().0 != 0 || self.leases.due_in().is_some();
        self.slots.cluster_region().is_some() && has_waiters || self.heap.has_had_viewers() || self.sampling.is_on()
    }

    fn next_expiry_in(&self) -> Duration {
        Duration::from_millis(self.deadlines.earliest_ms().saturating_sub(self.now_ms))
    }
}
