//! An owner that its callers drive: the engine of `memory://` (docs/internals/client.md). It has no thread and no socket.
//!
//! Each call runs one batch, then the waiters that are due, and the housekeeping if its time has come.

use super::submitted::{Request, Submitted};
use super::{Lines, Route, Turn};
use crate::commands::latencies::Latencies;
use crate::owner::lease_table::{OWN_LINE, TICKET_LATER};
use crate::owner::ticks::Ticks;
use crate::owner::Owner;
use protocol::decode::Decoder;
use protocol::lines::{header, Header};
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// Requests that wait for a lock or a lease. Further ones are answered at once, and their callers ask again.
const WAITERS_MAX: usize = 65_536;
/// A smaller step of the clock is the noise between two readings.
const STEP_MIN: Duration = Duration::from_millis(5);
/// The longest time for removing the keys that a step has expired.
const SWEEP_TIME: Duration = Duration::from_secs(1);
const RETIRED: (&str, &str) = ("UNAVAILABLE", "the cache was replaced by an empty one; not executed");

#[derive(Default)]
pub struct Embedded {
    lines: Lines,
    ticks: Ticks,
    /// By ticket.
    waiters: HashMap<u64, (Header, Vec<u8>)>,
    last_ticket: u64,
    is_retired: bool,
}

impl Embedded {
    /// Execute a batch. False if it would have to wait and `may_wait` is not set: then it has changed nothing.
    #[inline]
    pub fn submit(
        &mut self,
        mut header: Header,
        payload: &[u8],
        may_wait: bool,
        owner: &mut Owner,
        latencies: &mut Latencies,
    ) -> bool {
        // No request waits in a queue, so none is late. Options concern replicas, and there are none.
        header[16..].fill(0);
        let mut rest = Decoder { data: payload, at: 0 };
        let batch = match header[1] & header::OPTIONS != 0 && rest.value().is_ok() {
            true => &payload[rest.at..],
            false => payload,
        };
        self.last_ticket += 1;
        let ticket = match may_wait {
            false => TICKET_LATER,
            true if self.waiters.len() < WAITERS_MAX => self.last_ticket,
            true => 0,
        };
        self.run(header, batch, ticket, owner, latencies)
    }

    #[inline]
    fn run(&mut self, header: Header, batch: &[u8], ticket: u64, owner: &mut Owner, latencies: &mut Latencies) -> bool {
        let route = Route::Line(OWN_LINE);
        if self.is_retired {
            self.lines.refuse(route, &header, RETIRED, owner);
            return true;
        }
        owner.counters.messages += 1;
        let request = Request {
            route,
            header,
            batch,
            options: Default::default(),
            refusal: None,
            ticket,
        };
        match self.lines.submit(request, owner, latencies) {
            Submitted::Taken => {}
            Submitted::Ticketed(_) if ticket == TICKET_LATER => return false,
            Submitted::Ticketed(former) => {
                // A holder asks again only after it has given up its former request.
                self.waiters.remove(&former);
                self.waiters.insert(ticket, (header, batch.to_vec()));
            }
            Submitted::Suspended(_) => unreachable!("only a worker lets batches wait for room"),
        }
        true
    }

    /// Answer the waiters that are due, and tick. An error says how the region contradicts itself.
    #[inline]
    pub fn catch_up(&mut self, now: Instant, owner: &mut Owner, latencies: &mut Latencies) -> Result<(), String> {
        if self.is_retired {
            return Ok(());
        }
        if self.ticks.due_in(owner, now).is_zero() {
            self.ticks.tick(owner, latencies)?;
        }
        while let Some(ticket) = (!self.waiters.is_empty()).then(|| owner.leases.next_due()).flatten() {
            if let Some((header, batch)) = self.waiters.remove(&ticket) {
                self.run(header, &batch, ticket, owner, latencies);
            }
            if !self.waiters.contains_key(&ticket) {
                owner.leases.end_wait(ticket);
            }
        }
        self.lines.serve_parked(owner, latencies, &mut Turn::default());
        Ok(())
    }

    /// The time until `catch_up` has a waiter to answer, unless requests come.
    pub fn due_in(owner: &Owner) -> Option<Duration> {
        owner.leases.due_in().into_iter().chain(owner.parked.due_in()).min()
    }

    /// The replies so far, in order.
    #[inline]
    pub fn replies(&mut self) -> &mut Vec<(Header, Vec<u8>)> {
        &mut self.lines.own_replies
    }

    /// Stop the owner's and the readers' clock at this Unix time. Leases and waits age by a step forward, too.
    pub fn set_clock(&mut self, unix_us: u64, owner: &mut Owner) -> Result<(), String> {
        if self.is_retired {
            return Ok(());
        }
        let step = owner.fix_time(unix_us);
        if step < STEP_MIN {
            return Ok(());
        }
        owner.leases.ahead_us += step.as_micros() as u64;
        let began = Instant::now();
        while owner.tick(Duration::from_millis(10))? && began.elapsed() < SWEEP_TIME {}
        Ok(())
    }

    /// Refuse all waiting and all further requests. It writes nothing to the regions, which a forked child shares with its parent.
    pub fn retire(&mut self, owner: &mut Owner) {
        self.is_retired = true;
        owner.drain_parked();
        for reply in std::mem::take(&mut owner.parked.replies) {
            self.lines.refuse(Route::Line(OWN_LINE), &reply.origin.header, RETIRED, owner);
        }
        for (header, _) in std::mem::take(&mut self.waiters).into_values() {
            self.lines.refuse(Route::Line(OWN_LINE), &header, RETIRED, owner);
        }
    }
}
