//! How a Python client's requests reach the workers: planned into frames (`units.rs`), sent over lines, and awaited.
//!
//! Only the usual case is handled here. Retries, redirects and errors are left to the client's `exchange`.

mod units;

use crate::bundle::{Bundle, ID_BIT};
use crate::lines::{header as fields, Gone, Header, Link, Session, Spin};
use shm::clock::monotonic_coarse_us;
use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

pub use units::{next_wave, Frame, Kind, Unit};

/// Looks for an answer before other threads may run: some microseconds.
const LOOKS: u32 = 128;

/// A signal that another thread has taken is noticed after this time.
const SLEEP_MS: u64 = 1000;

/// One counter for the process, also for Python, so the ids of each connection rise.
static NUMBERS: AtomicU64 = AtomicU64::new(1);

#[inline(always)]
pub fn next_request_id() -> u64 {
    NUMBERS.fetch_add(1, Relaxed)
}

/// A request that is out.
pub struct Asked {
    pub number: u64,
    /// Until when it may be executed.
    until_us: u64,
    spin: Spin,
}

/// The fields of a request's header.
pub struct Request {
    pub flags: u8,
    pub slot: u16,
    /// The instance's epoch, or a plan tag (`protocol/wire/plans.py`).
    pub epoch: u32,
    /// Until when it may be executed, by this host's monotonic clock.
    pub until_us: u64,
    /// By how much the server's monotonic clock is ahead of this host's, at least. A connection to a router has its own.
    pub ahead_us: i64,
}

impl Request {
    /// A new request id, and the header with it.
    #[inline(always)]
    pub fn numbered(&self) -> (u64, Header) {
        let number = next_request_id();
        (number, self.header(number, None))
    }

    #[inline(always)]
    fn header(&self, number: u64, session: Option<&Session>) -> Header {
        let ahead_us = session.map_or(self.ahead_us, |session| session.ahead_us);
        let mut header: Header = [0; size_of::<Header>()];
        header[0] = fields::VERSION;
        header[1] = fields::HOST_CLOCK | self.flags;
        header[2..4].copy_from_slice(&self.slot.to_le_bytes());
        header[4..8].copy_from_slice(&self.epoch.to_le_bytes());
        header[8..16].copy_from_slice(&number.to_le_bytes());
        header[16..].copy_from_slice(&self.until_us.saturating_add_signed(ahead_us).max(1).to_le_bytes());
        header
    }
}

/// `is_further`: the call has sent another request by this link.
#[inline(always)]
pub fn ask(line: &mut Link, request: &Request, payload: &[u8], is_further: bool) -> Result<Asked, Gone> {
    let number = next_request_id();
    let header = request.header(number, line.session());
    match is_further {
        true => line.send_more(&header, payload)?,
        false => line.send(&header, payload)?,
    }
    Ok(Asked {
        number,
        until_us: request.until_us,
        spin: line.begin(),
    })
}

/// Send the requests to a router as one bundle.
pub fn ask_all(line: &mut Link, requests: &[(Request, &[u8])]) -> Result<Vec<Asked>, Gone> {
    let (first, mut bundle) = (NUMBERS.fetch_add(requests.len() as u64, Relaxed), Bundle::default());
    let add = |(number, (request, payload)): (u64, &(Request, &[u8]))| {
        bundle.push(&request.header(number, line.session()), payload);
        Asked { number, until_us: request.until_us, spin: Spin::default() }
    };
    let asked = (first..).zip(requests).map(add).collect();
    line.send(&bundle.header(first | ID_BIT), &bundle.payload).map(|()| asked)
}

impl Asked {
    /// Look for the answer without sleeping, some microseconds at most.
    #[inline]
    pub fn look(&mut self, line: &mut Link) -> Result<Option<Range<usize>>, Gone> {
        while let Some(place) = line.look(&mut self.spin, LOOKS)? {
            if self.is_answer(line, &place) {
                return Ok(Some(place));
            }
        }
        Ok(None)
    }

    /// Look for the answer as long as that has paid lately, without sleeping.
    pub fn linger(&self, line: &mut Link) -> Result<Option<Range<usize>>, Gone> {
        Ok(line.linger()?.filter(|place| self.is_answer(line, place)))
    }

    /// Wait for it as `Link::wait` does. None: something else came, or nothing.
    pub fn wait(&mut self, line: &mut Link) -> Result<Option<Range<usize>>, Gone> {
        let place = line.wait_on(std::mem::take(&mut self.spin))?;
        Ok(place.filter(|place| self.is_answer(line, place)))
    }

    /// The same for an answer that may take long: the end of a line tells that its worker is gone, so nobody has to look.
    /// It sleeps for `most`, in whole milliseconds and at least one.
    pub fn sleep(&mut self, line: &mut Link, most: std::time::Duration) -> Result<Option<Range<usize>>, Gone> {
        let Link::Line(own) = line else { return self.wait(line) };
        let left_ms = self.until_us.saturating_sub(monotonic_coarse_us()) / 1000;
        let place = own.listen_for(left_ms.min(most.as_millis() as u64).clamp(1, SLEEP_MS) as i32)?;
        Ok(place.filter(|place| self.is_answer(line, place)))
    }

    /// Answers to earlier requests, whose callers have given up, may come first.
    #[inline]
    fn is_answer(&self, line: &Link, place: &Range<usize>) -> bool {
        line.frame(place.clone()).0[8..16] == self.number.to_le_bytes()
    }
}

/// Whether an answer is a batch's results, of this instance itself.
#[inline]
pub fn is_plain(header: &Header) -> bool {
    header[1] & (fields::ERROR | fields::FORWARDED) == 0
}
