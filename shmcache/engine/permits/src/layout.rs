//! A gateway's permit region. The gateway is its only writer.
//!
//! ```text
//!        0  MAGIC         "shmcper1"; the digit is the format
//!        8  TOKEN         random; the handshake repeats it
//!       16  CLOCKS        digest of the gateway's time namespace
//!       24  PLACES        number of permits that have memory
//!       64  VIEW_SERIAL   sequence lock of the next two fields; odd for ever once the region is revoked
//!       72  VIEW_BYTES    0: no read is local
//!      128  VIEW          `view.rs`
//!   256 KB  permits, 64 bytes each:
//!           +0   SERIAL    sequence lock
//!           +8   HOLDER    the connection's id; 0: closed
//!           +16  RECEIVED  request bytes that the port has consumed since the handshake
//!           +24  SENT      reply bytes that it has produced
//!           +32  UNTIL_US  CLOCK_BOOTTIME
//!           +40  SESSION   bits 0-7 database, 8 RESP3, 9 READONLY, 16-23 `Grant`
//! ```
//! All stores release and all loads acquire (`Pages`), so a reader that sees a new field also sees the odd serial before it.

use shm::memory::Pages;

pub const MAGIC: u64 = u64::from_le_bytes(*b"shmcper1");
pub const MAGIC_AT: u64 = 0;
pub const TOKEN: u64 = 8;
pub const CLOCKS: u64 = 16;
pub const PLACES: u64 = 24;
pub const VIEW_SERIAL: u64 = 64;
pub const VIEW_BYTES: u64 = 72;
pub const VIEW: u64 = 128;
pub const VIEW_BYTES_MAX: u64 = PERMITS - VIEW;
const PERMITS: u64 = 256 << 10;
pub const PERMIT_BYTES: u64 = 64;
/// More than a gateway can have clients.
pub const PLACES_MAX: u64 = 1 << 17;
pub const REGION_BYTES: u64 = permit_at(PLACES_MAX);

/// A permit ends this long after its connection's last request, so a client notices a dead gateway.
pub const PERMIT_US: u64 = 1_000_000;

pub const fn permit_at(place: u64) -> u64 {
    PERMITS + place * PERMIT_BYTES
}

/// Equal in processes whose CLOCK_BOOTTIME is the same (time_namespaces(7)).
pub fn own_clocks() -> u64 {
    xxhash_rust::xxh3::xxh3_64(&std::fs::read("/proc/self/timens_offsets").unwrap_or_default())
}

/// Bytes on a connection since the handshake.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Traffic {
    pub requests: u64,
    pub replies: u64,
}

/// Whether a connection may read locally, or why not.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub enum Grant {
    /// A request is incomplete or unanswered.
    #[default]
    Busy,
    Granted,
    /// It must log in, or its user may not read everything.
    Denied,
    /// Reads have another effect or reply in its state.
    Special,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Terms {
    pub holder: u64,
    pub traffic: Traffic,
    pub until_us: u64,
    pub database: u8,
    pub resp3: bool,
    /// It has sent READONLY.
    pub reads_stale: bool,
    pub grant: Grant,
}

impl Terms {
    #[inline]
    pub fn store(&self, region: &Pages, at: u64) {
        let flags = u64::from(self.resp3) | u64::from(self.reads_stale) << 1;
        let session = u64::from(self.database) | flags << 8 | (self.grant as u64) << 16;
        let serial = region.word(at) | 1;
        let (requests, replies) = (self.traffic.requests, self.traffic.replies);
        for (field, value) in (0..).zip([serial, self.holder, requests, replies, self.until_us, session]) {
            region.store(at + 8 * field, value);
        }
        region.store(at, serial.wrapping_add(1));
    }

    /// With the serial that they had; None if they are being written.
    #[inline]
    pub fn load(region: &Pages, at: u64) -> Option<(Terms, u64)> {
        let word = |field: u64| region.word(at + 8 * field);
        let (serial, holder, requests, replies, until_us, session) = (word(0), word(1), word(2), word(3), word(4), word(5));
        let terms = Terms {
            holder,
            traffic: Traffic { requests, replies },
            until_us,
            database: session as u8,
            resp3: session >> 8 & 1 == 1,
            reads_stale: session >> 9 & 1 == 1,
            grant: *[Grant::Busy, Grant::Granted, Grant::Denied, Grant::Special].get((session >> 16) as usize)?,
        };
        (serial % 2 == 0 && word(0) == serial).then_some((terms, serial))
    }
}

/// The reply to `CLIENT SHM`: one line, so an adapter needs no RESP parser.
#[derive(PartialEq, Eq, Debug)]
pub struct Ticket<'a> {
    pub region: &'a str,
    pub token: u64,
    pub place: u64,
    pub holder: u64,
}

impl<'a> Ticket<'a> {
    pub fn text(&self) -> String {
        format!("SHM {} {} {} {}", self.region, self.token, self.place, self.holder)
    }

    /// The line may have RESP's `+` and line end.
    pub fn parse(line: &'a [u8]) -> Option<Ticket<'a>> {
        let text = std::str::from_utf8(line.strip_prefix(b"+").unwrap_or(line)).ok()?;
        let mut words = text.strip_prefix("SHM ")?.split_ascii_whitespace();
        let region = words.next()?;
        let mut number = || words.next()?.parse().ok();
        Some(Ticket {
            region,
            token: number()?,
            place: number()?,
            holder: number()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsFd;
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

    #[test]
    fn a_reader_never_gets_parts_of_two_permits() {
        let object = shm::testing::memory();
        shm::memory::format_object(object.as_fd(), 4096, 4096).unwrap();
        let (region, is_done) = (Pages::map(object.as_fd(), true).unwrap(), AtomicBool::new(false));
        let terms = |number: u64| Terms {
            holder: number,
            traffic: Traffic {
                requests: 2 * number,
                replies: 3 * number,
            },
            until_us: 4 * number,
            database: number as u8,
            resp3: number % 2 == 1,
            reads_stale: number % 3 == 1,
            grant: [Grant::Busy, Grant::Granted, Grant::Denied, Grant::Special][number as usize % 4],
        };
        std::thread::scope(|scope| {
            scope.spawn(|| {
                (1..=500_000).for_each(|number| terms(number).store(&region, 64));
                is_done.store(true, Relaxed);
            });
            while !is_done.load(Relaxed) {
                if let Some((found, _)) = Terms::load(&region, 64) {
                    assert_eq!(found, terms(found.holder));
                }
            }
        });
        assert_eq!(Terms::load(&region, 64), Some((terms(500_000), 1_000_000)));
    }
}
