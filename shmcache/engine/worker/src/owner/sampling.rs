//! The owner's part in sampled accesses (`samples.rs`): it sets the rates for all readers, and notes its own commands.

use super::{Entry, Owner};
use protocol::table::{Command, Spec, WRITE};
use protocol::Args;
use shm::layout::header;
use shm::parts::is_part_key;
use shm::samples::{rings_at, Countdown, Event, Rates, Ring, Samples, ALL, DRAWS_BIT, LEVELS};
use shm::slots::slot_of;
use std::time::{Duration, Instant};

/// Sampling ends so long after the last request.
const REQUEST_LIFE: Duration = Duration::from_secs(2);
/// A wide trace is costly: it ends so long after its observer has gone over to a narrower one.
const NARROWING: Duration = Duration::from_millis(250);
/// The rate of draws follows the load in steps of this length.
const STEP: Duration = Duration::from_millis(90);
/// Draws a second that an instance aims at, and that a shard aims at at least.
const DRAWS_PER_S: u64 = 1000;
const SHARD_DRAWS_PER_S_MIN: u64 = 200;
/// One access in so many is drawn.
const FIRST_WEIGHT: u32 = 64;
const WEIGHT_MAX: u32 = 1 << 18;

#[derive(Default)]
pub struct Sampling {
    /// As in the header.
    rates: Rates,
    countdown: Countdown,
    /// None until the first request.
    samples: Option<Samples>,
    /// When each bit of `hints::SAMPLES_WANTED` was seen last.
    requests: [Option<Instant>; LEVELS + 1],
    /// The start of the present step, and the head of the draws then.
    step: Option<(Instant, u64)>,
}

impl Sampling {
    pub fn is_on(&self) -> bool {
        self.rates.0 != 0
    }

    /// The widest that is wanted.
    fn trace_level(&self, now: Instant) -> Option<usize> {
        let requests = &self.requests[..LEVELS];
        let newest = requests.iter().flatten().max().filter(|at| now - **at < REQUEST_LIFE)?;
        requests.iter().position(|request| request.is_some_and(|at| *newest - at < NARROWING))
    }

    fn next_rates(&mut self, now: Instant, draws_per_s: u64) -> Rates {
        let Some(samples) = &self.samples else { return Rates(0) };
        let trace = self.trace_level(now).map_or(0, |level| ALL >> level);
        if self.requests[DRAWS_BIT].is_none_or(|at| now - at >= REQUEST_LIFE) {
            self.step = None;
            return Rates::new(0, trace);
        }
        let (head, rate) = (samples.head(Ring::Draws), self.rates.of(Ring::Draws));
        let weight = match self.step {
            None => FIRST_WEIGHT,
            Some((begun, _)) if now - begun < STEP => return Rates::new(rate, trace),
            Some((begun, from)) => {
                let excess = head.saturating_sub(from) as f64 / (now - begun).as_secs_f64() / draws_per_s as f64;
                // The rate falls at once and rises slowly, so that a load in bursts is not sampled whole.
                ((ALL / rate) as f64 * excess.max(0.7)) as u32
            }
        };
        self.step = Some((now, head));
        Rates::new(ALL / weight.clamp(1, WEIGHT_MAX), trace)
    }
}

impl Owner {
    /// Follow the observers' requests. Sampling stays off while the host has no memory for the rings.
    pub(super) fn review_sampling(&mut self, now: Instant) {
        let wanted = self.hints.take_sample_requests();
        if wanted != 0 {
            for bit in (0..=LEVELS).filter(|bit| wanted >> bit & 1 == 1) {
                self.sampling.requests[bit] = Some(now);
            }
            if self.sampling.samples.is_none() {
                self.sampling.samples = self.hints.commit_samples(rings_at(|field| self.map.load(field))).ok();
            }
            if self.sampling.samples.is_some() {
                self.hints.confirm_samples();
            }
        }
        let draws_per_s = (DRAWS_PER_S / self.shard().1.max(1)).max(SHARD_DRAWS_PER_S_MIN);
        self.sampling.rates = self.sampling.next_rates(now, draws_per_s);
        self.index.tripwire.follow(self.sampling.rates);
        // Storing only a change keeps the cache line shared among readers.
        if self.map.load(header::SAMPLE_RATES) != self.sampling.rates.0 {
            self.map.publish(header::SAMPLE_RATES, self.sampling.rates.0);
        }
    }

    /// After a command has run.
    #[inline(always)]
    pub(crate) fn sample_command(&mut self, spec: &Spec, args: &Args) {
        let rates = self.sampling.rates;
        if rates.0 != 0 && (self.sampling.countdown.step(rates) || self.index.tripwire.is_tripped()) {
            self.note_command(spec, args);
        }
    }

    #[cold]
    #[inline(never)]
    fn note_command(&mut self, spec: &Spec, args: &Args) {
        let is_drawn = self.sampling.countdown.take_draw(self.sampling.rates, self.evictor.random());
        let writes = spec.flags & WRITE != 0 && !matches!(spec.command, Command::Lease | Command::Leave | Command::Unlease | Command::Peerdel);
        for key in spec.key_positions(args).map(|at| args[at]) {
            let hash = self.index.hash(key);
            let is_traced = writes && self.sampling.rates.traces(hash);
            if !(is_drawn || is_traced) || !self.owns_slot(slot_of(key)) {
                continue;
            }
            let entry = if is_traced { self.lookup(key) } else { None };
            let Some(samples) = &self.sampling.samples else { return };
            if is_drawn {
                samples.draw(self.sampling.rates, hash, if writes { Event::Write } else { Event::Read });
            }
            if is_traced {
                samples.trace(hash, Event::Write, entry.map(|entry| (entry.meta, self.deadline(&entry))), self.now_ms);
            }
        }
        // A group does not look up again what it has written.
        if !self.in_group() {
            self.index.tripwire.reset();
        }
    }

    /// After a lookup that counts as a hit or a miss.
    #[inline(always)]
    pub(super) fn sample_read(&self, key: &[u8], entry: Option<&Entry>) {
        if self.index.tripwire.is_tripped() {
            self.note_read(key, entry);
        }
    }

    #[cold]
    #[inline(never)]
    fn note_read(&self, key: &[u8], entry: Option<&Entry>) {
        let hash = self.index.hash(key);
        let Some(samples) = &self.sampling.samples else { return };
        if self.sampling.rates.traces(hash) && !is_part_key(key) && !(entry.is_some() && samples.is_recent(hash)) {
            samples.trace(hash, Event::Read, entry.map(|entry| (entry.meta, self.deadline(entry))), self.now_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trace_narrows_sooner_than_it_ends() {
        let (mut sampling, begun) = (Sampling::default(), Instant::now());
        let at = |ms| begun + Duration::from_millis(ms);
        sampling.requests[2] = Some(at(0));
        assert_eq!(sampling.trace_level(at(1900)), Some(2));
        sampling.requests[5] = Some(at(100));
        assert_eq!(sampling.trace_level(at(100)), Some(2));
        sampling.requests[5] = Some(at(300));
        assert_eq!(sampling.trace_level(at(300)), Some(5));
        assert_eq!(sampling.trace_level(at(2300)), None);
    }
}
