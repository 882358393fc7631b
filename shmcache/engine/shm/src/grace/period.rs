//! The owner's side of a grace period, and its note of what holds one up.
//!
//! A reader without /proc or file locks has no lock on its place, so no period passes while its process lives.

use super::{barrier, Busy};
use crate::clock::now_ms;
use crate::layout::hints;
use crate::memory::SharedMap;
use crate::presence;
use std::os::fd::BorrowedFd;

/// The note of a blocker is out of date unless the owner has confirmed it within this time.
const NOTE_LIFE_MS: u64 = 5000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Reason {
    InLookup = 1,
    UnlockedReader,
    NoBarrier,
}

const REASONS: [(Reason, &str); 3] = [
    (Reason::InLookup, "lookup"),
    (Reason::UnlockedReader, "unlocked reader"),
    (Reason::NoBarrier, "no barrier"),
];

/// With the reader's pid; 0 if that is not known.
type Blocker = (Reason, u64);

pub struct Period {
    /// The places and counters that are still awaited. None: the barrier has failed.
    awaited: Option<Vec<(u64, Busy)>>,
}

fn counter_at(place: u64, is_shared: bool) -> u64 {
    place
        + if is_shared {
            hints::CLIENT_SHARED_LOOKUPS
        } else {
            hints::CLIENT_SERIAL_LOOKUPS
        }
}

impl Period {
    /// The memory must be unreachable already.
    pub fn begin(map: &SharedMap) -> Period {
        let counters = hints::all_places().flat_map(|place| [(place, false), (place, true)]);
        let note = |(place, is_shared)| Some((place, Busy::note(map.half(counter_at(place, is_shared)), is_shared)?));
        Period {
            awaited: barrier().then(|| counters.filter_map(note).collect()),
        }
    }

    fn blocker(&mut self, object: BorrowedFd, map: &SharedMap) -> Option<Blocker> {
        if self.awaited.is_none() {
            *self = Period::begin(map);
        }
        let Some(awaited) = &mut self.awaited else {
            return Some((Reason::NoBarrier, 0));
        };
        awaited.retain(|&(place, busy)| {
            // Forked children keep the lock of a parent that has ended, but use at most its shared counter.
            !busy.is_over(map.half(counter_at(place, busy.is_shared)))
                && presence::is_locked(object, place)
                && (busy.is_shared || !presence::has_ended(map.load(place + presence::LOCKED)))
        });
        awaited
            .first()
            .map(|&(place, _)| (Reason::InLookup, map.load(place + hints::CLIENT_PID)))
    }

    /// Whether no reader can still be on its way into the period's memory. If one can, the hints say why.
    pub fn has_passed(&mut self, object: BorrowedFd, map: &SharedMap) -> bool {
        let is_unlocked = |&place: &u64| !presence::has_locked(map, place) && presence::lives(None, map, place);
        let blocker = match hints::client_places().find(is_unlocked) {
            Some(place) => Some((Reason::UnlockedReader, map.load(place + hints::CLIENT_PID))),
            None => self.blocker(object, map),
        };
        let note = blocker.map_or(0, |(reason, pid)| (reason as u64) << 32 | pid as u32 as u64);
        if map.load(hints::BLOCKER) != note || !is_confirmed(|at| map.load(at)) {
            map.store(hints::BLOCKED_SINCE_MS, now_ms());
            map.store(hints::BLOCKER, note);
        }
        map.store(hints::BLOCKER_CONFIRMED_MS, now_ms());
        blocker.is_none()
    }
}

fn is_confirmed(load: impl Fn(u64) -> u64) -> bool {
    load(hints::BLOCKER_CONFIRMED_MS).abs_diff(now_ms()) < NOTE_LIFE_MS
}

/// For tools, from the hints' header: the reason why memory waits, the reader's pid, and for how many milliseconds.
pub fn noted_blocker(load: impl Fn(u64) -> u64) -> Option<(&'static str, u32, u64)> {
    let note = load(hints::BLOCKER);
    let &(_, name) = REASONS.iter().find(|&&(reason, _)| reason as u64 == note >> 32)?;
    is_confirmed(&load).then(|| (name, note as u32, now_ms().saturating_sub(load(hints::BLOCKED_SINCE_MS))))
}
