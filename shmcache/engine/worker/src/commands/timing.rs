//! Timing of a batch's commands, for the latency histograms and the slow log.

use super::batch::is_check;
use super::latencies::Latencies;
use protocol::decode::Batch;
use protocol::table::{self, Spec};
use std::time::Instant;

/// Commands of one kind that follow each other, and take no time, have one look at the clock together: each would take a tenth of what they do.
const TIMED_TOGETHER: usize = 8;
const QUICK_NS: u64 = 2_000;

/// Times the commands of a batch.
pub struct Watch<'a> {
    pub latencies: &'a mut Latencies,
    begun: Instant,
    spec: Option<&'static Spec>,
    pub count: usize,
    errors: u64,
    /// So were the last ones.
    is_quick: bool,
}

/// Commands that were timed together, one of which took long.
pub struct Slow {
    count: usize,
    ns: u64,
    is_fast: bool,
}

impl Slow {
    /// What that one took, at the least: many quick ones together take their time, too.
    #[inline]
    fn own_ns(count: usize, ns: u64) -> u64 {
        ns.saturating_sub(QUICK_NS * (count as u64 - 1))
    }
}

impl Watch<'_> {
    pub fn begin(latencies: &mut Latencies, begun: Instant, errors: u64) -> Watch<'_> {
        latencies.ended = begun;
        latencies.begun.get_or_insert(begun);
        Watch {
            latencies,
            begun,
            spec: None,
            count: 0,
            errors,
            is_quick: false,
        }
    }

    /// Leave out the time of a command that has timed itself.
    pub fn skip_to(&mut self, now: Instant) {
        (self.begun, self.latencies.ended) = (now, now);
    }

    /// Something else follows, or nothing: note what was done since the last look. The result is for `note_slow`.
    #[inline(always)]
    pub fn before(&mut self, next: Option<&'static Spec>, errors: u64) -> Option<Slow> {
        let is_same = next.is_some_and(|next| self.spec.is_some_and(|spec| std::ptr::eq(next, spec)));
        if is_same && self.is_quick && self.count < TIMED_TOGETHER {
            return None;
        }
        self.look(next, is_same, errors)
    }

    fn look(&mut self, next: Option<&'static Spec>, is_same: bool, errors: u64) -> Option<Slow> {
        let mut slow = None;
        if let Some(spec) = self.spec {
            let now = Instant::now();
            if self.count > 0 {
                let ns = (now - self.begun).as_nanos() as u64;
                self.latencies.record(spec, self.count as u32, ns, errors - self.errors);
                self.is_quick = ns < QUICK_NS * self.count as u64 && self.latencies.slow.allows_groups();
                if Slow::own_ns(self.count, ns) >= self.latencies.notable_ns() {
                    slow = Some(Slow {
                        count: self.count,
                        ns,
                        is_fast: spec.flags & table::FAST != 0,
                    });
                }
            }
            self.begun = now;
            self.latencies.ended = now;
            self.is_quick &= is_same;
        }
        (self.spec, self.count, self.errors) = (next, 0, errors);
        slow
    }

    /// The time since the last look, which no command that runs here is charged with. No command may be waiting to be recorded.
    pub fn lap(&mut self) -> u64 {
        self.latencies.ended = Instant::now();
        (self.latencies.ended - std::mem::replace(&mut self.begun, self.latencies.ended)).as_nanos() as u64
    }

    /// Record a command that was timed elsewhere. Returns 1 if it was slow.
    pub fn record(&mut self, spec: &Spec, ns: u64, has_failed: bool, number: usize, batch: &Batch) -> u64 {
        self.latencies.record(spec, 1, ns, has_failed.into());
        if ns < self.latencies.notable_ns() {
            return 0;
        }
        let is_fast = spec.flags & table::FAST != 0;
        self.note_slow(&Slow { count: 1, ns, is_fast }, number + 1, batch)
    }

    /// Put them into the slow log, and among the latency spikes. `end`: the number of the command behind them. How many took long.
    #[cold]
    pub fn note_slow(&mut self, slow: &Slow, end: usize, batch: &Batch) -> u64 {
        let own_ns = Slow::own_ns(slow.count, slow.ns);
        self.latencies.spikes.note(slow.is_fast as usize, own_ns);
        let (log, first) = (&mut self.latencies.slow, end - slow.count);
        if own_ns < log.threshold_ns() {
            return 0;
        }
        if is_inner(&batch.args(first)) {
            return 0;
        }
        if log.allows_groups() {
            log.note(&batch.args(first), slow.ns, first, slow.count);
            return 1;
        }
        for number in first..end {
            log.note(&batch.args(number), slow.ns / slow.count as u64, number, 1);
        }
        slow.count as u64
    }
}

/// What clients of ours add to their users' commands.
fn is_inner(args: &[&[u8]]) -> bool {
    is_check(args) || args[0].eq_ignore_ascii_case(b"KEYSTAMP")
}
