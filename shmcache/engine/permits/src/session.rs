//! One connection's local reads: check the permit, read, and check again.

use crate::layout::*;
use crate::mappings::{Mapped, Region};
use crate::reason::Reason;
use crate::view::ClusterRule;
use protocol::resp::RespSink;
use protocol::table::{self, Spec};
use protocol::Args;
use reads::instance::is_local;
use reads::local::Scratch;
use shm::clock::boot_us;
use shm::slots::slot_of;
use shm::{databases, forks};
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::sync::Arc;

/// A read is sent if its reply would make the unread local replies larger than this.
pub const UNREAD_BYTES_MAX: usize = 64 << 20;

/// The row of a command that may be answered locally.
#[inline]
pub fn local_spec(name: &[u8]) -> Option<&'static Spec> {
    table::find(name).filter(|spec| is_local(spec))
}

#[derive(Clone, Copy, Default)]
pub struct Stats {
    /// Reads that were answered from shared memory.
    pub local: u64,
    /// Reads that were tried and then left to the socket.
    pub sent: u64,
    /// Of the last such read, or of a failed handshake.
    pub reason: Option<Reason>,
}

struct Attached {
    region: Arc<Region>,
    at: u64,
    holder: u64,
    depth: u64,
    mapped: Option<Arc<Mapped>>,
}

pub struct Session {
    attached: Result<Attached, Reason>,
    scratch: Scratch,
    pub stats: Stats,
}

impl Default for Session {
    fn default() -> Session {
        Session {
            attached: Err(Reason::NoHandshake),
            scratch: Scratch::default(),
            stats: Stats::default(),
        }
    }
}

/// A corrupt region can fail a bounds check.
#[inline]
fn caught<T>(work: impl FnOnce() -> Result<T, Reason>) -> Result<T, Reason> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or(Err(Reason::Corrupt))
}

impl Session {
    /// Take the server's reply to `CLIENT SHM`, whatever it is.
    pub fn attach(&mut self, line: &[u8]) -> Result<(), Reason> {
        self.attached = caught(|| Attached::new(&Ticket::parse(line).ok_or(Reason::Unsupported)?));
        self.stats.reason = self.attached.as_ref().err().copied();
        self.stats.reason.map_or(Ok(()), Err)
    }

    /// Whether the gateway has the connection as idle and may be taken for alive.
    pub fn has_permit(&self, traffic: Traffic) -> bool {
        let is_valid = |own: &Attached| {
            own.permit(Some(traffic)).is_ok_and(|(terms, _)| is_unexpired(&terms))
                && own.region.pages.word(VIEW_SERIAL).is_multiple_of(2)
        };
        self.attached.as_ref().is_ok_and(is_valid)
    }

    /// Append the reply to a command of `local_spec` to the unread replies in `out`. False: the command must be sent.
    ///
    /// `traffic`: None if the caller knows by other means that it has read the replies to all its requests.
    #[inline]
    pub fn read(&mut self, spec: &Spec, args: &Args, traffic: Option<Traffic>, out: &mut Vec<u8>) -> bool {
        let (start, mut sink) = (out.len(), RespSink::behind(std::mem::take(out), false));
        let result = match &mut self.attached {
            Ok(own) => caught(|| own.read(spec, args, traffic, &mut self.scratch, &mut sink)),
            Err(reason) => Err(*reason),
        };
        *out = sink.out;
        match result {
            Ok(()) => self.stats.local += 1,
            Err(reason) => {
                out.truncate(start);
                (self.stats.sent, self.stats.reason) = (self.stats.sent + 1, Some(reason));
            }
        }
        result.is_ok()
    }
}

/// The lower bound notices a faked clock, by which keys would also expire at other times than in the gateway.
#[inline]
fn is_unexpired(terms: &Terms) -> bool {
    (1..=PERMIT_US).contains(&terms.until_us.wrapping_sub(boot_us()))
}

impl ClusterRule {
    fn allows(&self, spec: &Spec, args: &Args, reads_stale: bool) -> bool {
        let mut slots = spec.key_positions(args).map(|at| slot_of(args[at]));
        let is_own = slots
            .next()
            .is_some_and(|first| self.slots.has(first) && slots.all(|slot| slot == first));
        is_own && (self.is_primary || reads_stale)
    }
}

impl Attached {
    fn new(ticket: &Ticket) -> Result<Attached, Reason> {
        let region = Region::of(ticket)?;
        // A place without memory would be a SIGBUS on a full /dev/shm.
        if ticket.holder == 0 || ticket.place >= region.pages.word(PLACES).min(PLACES_MAX) {
            return Err(Reason::Corrupt);
        }
        Ok(Attached {
            region,
            at: permit_at(ticket.place),
            holder: ticket.holder,
            depth: forks::depth(),
            mapped: None,
        })
    }

    #[inline]
    fn permit(&self, traffic: Option<Traffic>) -> Result<(Terms, u64), Reason> {
        if forks::depth() != self.depth {
            return Err(Reason::Forked);
        }
        let (terms, serial) = Terms::load(&self.region.pages, self.at).ok_or(Reason::InFlight)?;
        match terms.grant {
            _ if terms.holder != self.holder => Err(Reason::Closed),
            _ if traffic.is_some_and(|own| own != terms.traffic) => Err(Reason::InFlight),
            _ if terms.database >= databases::COUNT => Err(Reason::Corrupt),
            Grant::Granted => Ok((terms, serial)),
            Grant::Busy => Err(Reason::InFlight),
            Grant::Denied => Err(Reason::Denied),
            Grant::Special => Err(Reason::Special),
        }
    }

    #[inline]
    fn read(
        &mut self,
        spec: &Spec,
        args: &Args,
        traffic: Option<Traffic>,
        scratch: &mut Scratch,
        out: &mut RespSink,
    ) -> Result<(), Reason> {
        let (terms, serial) = self.permit(traffic)?;
        if !is_unexpired(&terms) {
            return Err(Reason::Expired);
        }
        let pages = &self.region.pages;
        let view_serial = pages.word(VIEW_SERIAL);
        let mapped = match &mut self.mapped {
            Some(mapped) if mapped.serial == view_serial => mapped,
            outdated => outdated.insert(self.region.mapped(view_serial)?),
        };
        match () {
            _ if !mapped.instance.is_current() => return Err(Reason::Changed),
            _ if !spec.arity_fits(args.len()) => return Err(Reason::NeedsServer),
            _ if mapped
                .rule
                .as_ref()
                .is_some_and(|rule| !rule.allows(spec, args, terms.reads_stale)) =>
            {
                return Err(Reason::OtherSlot);
            }
            _ => out.resp3 = terms.resp3,
        }
        // The port writes errors, because it counts them.
        if mapped.instance.answer(terms.database, spec, args, scratch, out) != Some(Ok(())) {
            return Err(Reason::NeedsServer);
        }
        // This process may have been stopped for any time since the checks above.
        match () {
            _ if pages.word(self.at) != serial || pages.word(VIEW_SERIAL) != view_serial => Err(Reason::Changed),
            _ if !mapped.instance.is_current() => Err(Reason::Changed),
            _ if out.out.len() > mapped.unread_bytes_max.min(UNREAD_BYTES_MAX) => Err(Reason::TooLarge),
            _ => Ok(()),
        }
    }
}
