//! How often commands ran and failed, and how long they took: families in histograms, single commands in steps that double, which can be added up
//! over shards and processes.

use super::slow::{SlowLog, DEFAULT_ENTRIES, DEFAULT_THRESHOLD_US};
use super::spikes::SpikesByEvent;
use crate::owner::Owner;
use hdrhistogram::Histogram;
use protocol::calls::CallsByCommand;
use protocol::table::{Spec, FAMILIES};
use protocol::Args;
use std::time::Instant;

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
    pub fn run(&mut self, owner: &mut Owner, spec: &Spec, args: &Args, out: &mut Vec<u8>) {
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
