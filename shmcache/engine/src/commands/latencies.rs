//! How often commands ran and failed, and how long they took: families in histograms, single commands in steps that double, which can be added up
//! over shards and processes.

use super::reply::Sink;
use super::slow::{SlowLog, DEFAULT_ENTRIES, DEFAULT_THRESHOLD_US};
use super::spikes::SpikesByEvent;
use super::table::{Command, Spec, COMMANDS, FAMILIES};
use super::Args;
use crate::owner::Owner;
use hdrhistogram::Histogram;
use std::time::Instant;

/// Steps of the single commands' times: up to 1,024 ns, 2,048 ns and so on, the last one a minute and more.
pub const STEPS: usize = 27;

/// What one command has done so far.
#[derive(Clone, Default)]
pub struct Calls {
    pub calls: u64,
    pub failed: u64,
    pub total_ns: u64,
    /// How many took as long as each step, and longer than the one before.
    pub steps: [u64; STEPS],
}

impl Calls {
    /// `calls`, `failed` of them, that took `ns` each.
    #[inline]
    pub fn note(&mut self, calls: u64, failed: u64, ns: u64) {
        self.calls += calls;
        self.failed += failed;
        self.total_ns += calls * ns;
        self.steps[step_of(ns)] += calls;
    }
}

/// By the command's number.
pub struct CallsByCommand(Vec<Calls>);

impl Default for CallsByCommand {
    fn default() -> CallsByCommand {
        CallsByCommand(vec![Calls::default(); COMMANDS.len()])
    }
}

impl CallsByCommand {
    /// `calls` of one command, `failed` of them, that took `ns` each.
    #[inline]
    pub fn note(&mut self, command: Command, calls: u64, failed: u64, ns: u64) {
        self.0[command as usize].note(calls, failed, ns);
    }

    /// Add what was counted elsewhere, which begins anew.
    pub fn take(&mut self, other: &mut CallsByCommand) {
        for (all, more) in self.0.iter_mut().zip(&mut other.0).filter(|(_, more)| more.calls > 0) {
            let more = std::mem::take(more);
            all.calls += more.calls;
            all.failed += more.failed;
            all.total_ns += more.total_ns;
            for (step, count) in all.steps.iter_mut().zip(more.steps) {
                *step += count;
            }
        }
    }

    /// Those that were called.
    pub fn called(&self) -> impl Iterator<Item = (&'static str, &Calls)> {
        let all = COMMANDS.iter().zip(&self.0);
        all.map(|(spec, calls)| (spec.name, calls))
            .filter(|(_, calls)| calls.calls > 0)
    }
}

#[inline]
fn step_of(ns: u64) -> usize {
    let thousands = ns.saturating_sub(1) >> 10;
    ((u64::BITS - thousands.leading_zeros()) as usize).min(STEPS - 1)
}

/// Of all that an owner has executed.
pub struct Latencies {
    families: Vec<Histogram<u32>>,
    pub commands: CallsByCommand,
    /// What former owners have executed, by family.
    before: [u64; FAMILIES.len()],
    /// When the first batch was begun since somebody took this.
    pub begun: Option<Instant>,
    /// When the last one ended, or its last command that was timed.
    pub ended: Instant,
    pub slow: SlowLog,
    pub spikes: SpikesByEvent,
}

impl Default for Latencies {
    fn default() -> Latencies {
        // Two significant digits, up to a minute.
        let histogram = || Histogram::new_with_bounds(1, 60_000_000_000, 2).expect("constant bounds are valid");
        Latencies {
            families: FAMILIES.iter().map(|_| histogram()).collect(),
            commands: CallsByCommand::default(),
            before: [0; FAMILIES.len()],
            begun: None,
            ended: Instant::now(),
            slow: SlowLog::new(DEFAULT_THRESHOLD_US, DEFAULT_ENTRIES),
            spikes: SpikesByEvent::default(),
        }
    }
}

impl Latencies {
    /// Those of an owner that goes on from what others have done.
    pub fn after(before: [u64; FAMILIES.len()]) -> Latencies {
        Latencies {
            before,
            ..Latencies::default()
        }
    }

    /// Commands that take as long are worth a closer look.
    #[inline]
    pub fn notable_ns(&self) -> u64 {
        self.slow.threshold_ns().min(self.spikes.threshold_ns())
    }

    /// Executed commands by family.
    pub fn counts(&self) -> [u64; FAMILIES.len()] {
        std::array::from_fn(|family| self.before[family] + self.families[family].len())
    }

    /// Have the owner run a command that comes alone, not in a batch.
    pub fn run(&mut self, owner: &mut Owner, spec: &Spec, args: &Args, out: &mut impl Sink) {
        let (begun, errors) = (Instant::now(), owner.counters.errors);
        owner.run(spec, args, out);
        self.ended = Instant::now();
        self.record(spec, 1, (self.ended - begun).as_nanos() as u64, owner.counters.errors - errors);
    }

    /// Note a script, if it was slow.
    pub fn note_alone(&mut self, owner: &mut Owner, ns: u64, place: usize, args: &Args) {
        self.spikes.note(0, ns);
        if ns >= self.slow.threshold_ns() {
            owner.counters.slow += 1;
            self.slow.note(args, ns, place, 1);
        }
    }

    /// `calls` of a command, `failed` of them, that took `ns` together.
    #[inline]
    pub fn record(&mut self, spec: &Spec, calls: u32, ns: u64, failed: u64) {
        let each = ns / calls as u64;
        self.families[spec.family].saturating_record_n(each.max(1), calls);
        self.commands.note(spec.command, calls as u64, failed, each);
    }

    /// (family, count, p50, p99, p99.9, max), ns.
    pub fn summary(&self) -> Vec<(&'static str, [u64; 5])> {
        let counts = self.counts();
        FAMILIES
            .iter()
            .zip(&self.families)
            .zip(counts)
            .map(|((&name, histogram), count)| {
                // The search would pass all buckets of an empty one.
                let at = |quantile| if histogram.is_empty() { 0 } else { histogram.value_at_quantile(quantile) };
                (name, [count, at(0.5), at(0.99), at(0.999), histogram.max()])
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_holds_all_up_to_its_bound() {
        assert_eq!([0, 1, 1024].map(step_of), [0; 3]);
        for step in 1..STEPS - 1 {
            let bound = 1024 << step;
            assert_eq!([bound / 2 + 1, bound].map(step_of), [step; 2]);
        }
        assert_eq!(step_of(u64::MAX), STEPS - 1);
    }

    #[test]
    fn only_what_was_called_is_told() {
        let mut calls = CallsByCommand::default();
        calls.note(Command::Get, 3, 1, 2000);
        calls.note(Command::Get, 1, 0, 500);
        let [(name, get)] = calls.called().collect::<Vec<_>>()[..] else {
            panic!()
        };
        assert_eq!((name, get.calls, get.failed, get.total_ns), ("GET", 4, 1, 6500));
        assert_eq!(get.steps[..2], [1, 3]);
    }
}
