//! Pins: a reader's claim on the pages of a value that it views in place. They are hazard pointers.
//!
//! ```text
//! reader                                        owner, before it reuses or changes a large entry's pages
//! find the entry; v = its bucket's version      change the bucket's version, or the flush epoch
//! store the pin                                 fence(SeqCst)  [O]
//! fence(SeqCst)  [R]                            load all pins
//! version still v? else unpin and retry         pinned: leave these pages as they are
//! ```
//! If [R] comes first, the owner sees the pin. If [O] comes first, the reader sees the new version.
//!
//! The pin table lies behind the marks in the hints object. A viewer maps only its own page for writing.
//! ```text
//! page 0       | hash seed of the data region | pages used so far |
//! pages 1...   | pid, 0 = free | places used so far | ... | from byte 64 on: 504 pins, 0 = free |
//!
//!       63                               20 19              0
//! pin  | first page in the data region     | number of pages |
//! ```
//! A viewer holds the first byte of its page (`system::hold`). That ends with the last process that has the page.

pub mod table;
pub mod viewer;

use crate::layout::{header, hints, MAX_VALUE_BYTES, PAGE_BYTES, WORD};
use crate::sync::{fence, Ordering, Word};
use std::ops::Range;

/// Bit of `header::READER_FLAGS`: the bound is reached, and no further value may be pinned.
pub const NO_VIEWS: u64 = 8;
/// The bound is the instance's memory divided by this. Outside the pool it holds for each shard.
pub const SHARE: u64 = 4;
pub const VIEWERS_MAX: u64 = 1024;
pub const PLACES: u64 = (PAGE_BYTES - PINS_AT) / WORD;

const SEED: u64 = 0;
const PID: u64 = 0;
const USED: u64 = 8;
const PINS_AT: u64 = 64;
pub const TABLE_BYTES: u64 = (1 + VIEWERS_MAX) * PAGE_BYTES;
const COUNT_BITS: u32 = 20;
const _: () = assert!(MAX_VALUE_BYTES as u64 / PAGE_BYTES + 1 < 1 << COUNT_BITS);

/// Where the table begins in the hints object: aligned for every page size of the system.
pub fn table_at(header: impl Fn(u64) -> u64) -> u64 {
    (hints::MARKS_AT + (header(header::REGION_BYTES) - header(header::INDEX_BASE)) / WORD).next_multiple_of(1 << 16)
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pin(u64);

impl Pin {
    pub fn of(at: u64, bytes: u64) -> Pin {
        let first = at / PAGE_BYTES;
        Pin(first << COUNT_BITS | ((at + bytes).div_ceil(PAGE_BYTES) - first))
    }

    pub fn pages(self) -> Range<u64> {
        let first = self.0 >> COUNT_BITS;
        first..first + self.count()
    }

    fn count(self) -> u64 {
        self.0 & ((1 << COUNT_BITS) - 1)
    }
}

/// The reader's half. It validates its lookup afterwards.
#[inline]
fn publish(place: &impl Word, pin: Pin) {
    // Release: the place's former pin may be seen to end by this store.
    place.store(pin.0, Ordering::Release);
    fence(Ordering::SeqCst); // [R]
}

/// The owner's half: after the version has changed, before it loads pins.
#[inline]
fn begin_scan() {
    fence(Ordering::SeqCst); // [O]
}

#[cfg(all(test, loom))]
mod models {
    use super::*;
    use crate::bucket::{begin_read, validate};
    use crate::sync::AtomicU64;
    use loom::sync::Arc;
    use loom::thread;

    /// The owner closes a bucket and writes over the value unless it is pinned, while a reader takes a view.
    fn race(publish: fn(&AtomicU64, Pin), begin_scan: fn()) {
        loom::model(move || {
            let shared = Arc::new([0; 3].map(AtomicU64::new));
            let theirs = shared.clone();
            let owner = thread::spawn(move || {
                let [version, place, value] = &*theirs;
                version.store(1, Ordering::Release);
                fence(Ordering::Release);
                begin_scan();
                if place.load(Ordering::Acquire) == 0 {
                    value.store(99, Ordering::Relaxed);
                }
            });
            let [version, place, value] = &*shared;
            let has_view = begin_read(version).is_some_and(|ticket| {
                publish(place, Pin(1));
                validate(version, ticket)
            });
            owner.join().unwrap();
            assert!(!has_view || value.load(Ordering::Relaxed) == 0, "a viewed value was changed");
        });
    }

    #[test]
    fn a_viewed_value_is_never_changed() {
        race(publish, begin_scan);
    }

    #[test]
    #[should_panic(expected = "a viewed value was changed")]
    fn the_readers_fence_is_needed() {
        race(|place, pin| place.store(pin.0, Ordering::Release), begin_scan);
    }

    #[test]
    #[should_panic(expected = "a viewed value was changed")]
    fn the_owners_fence_is_needed() {
        race(publish, || ());
    }
}
