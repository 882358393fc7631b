//! A reader's place in the hints, and the guard that makes its counter busy.
//!
//! A forked child takes a place of its own at its first lookup. If it cannot open the hints again, it uses its parent's
//! shared counter, whose lock it has inherited.

use super::{enter_serial, enter_shared, leave_serial, leave_shared, next_idle, Counter};
use crate::clock::now_ms;
use crate::layout::{hints, PAGE_BYTES};
use crate::memory::SharedMap;
use crate::system::{self, Lock};
use crate::{forks, presence};
use std::fs::{File, OpenOptions};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::PathBuf;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::Mutex;

/// No process has this `forks::depth`.
const NEVER: u64 = u64::MAX;

/// These attempts reuse the places of killed clients.
const ATTEMPTS_BEFORE_VACANT: usize = 2;

pub struct Registration {
    place: AtomicU64,
    /// The `forks::depth` of the process that may use the serial counter.
    serial_depth: AtomicU64,
    /// The `forks::depth` of the last process that has asked for a place.
    depth: AtomicU64,
    /// The reader's user runs one command at a time.
    is_serial: AtomicBool,
    /// Path, device and inode of the hints; None for an observer.
    origin: Option<(PathBuf, u64, u64)>,
    /// Mappings that hold the locks taken after forks, so that no descriptor has to.
    locks: Mutex<Vec<SharedMap>>,
}

/// While it exists, the owner punches no memory that was reachable at some time since it was made.
pub struct Guard<'a> {
    counter: &'a AtomicU32,
    /// The serial counter's value; 0: it is the shared one.
    busy: u32,
}

impl Drop for Guard<'_> {
    #[inline(always)]
    fn drop(&mut self) {
        match self.busy {
            0 => leave_shared(self.counter),
            busy => leave_serial(self.counter, busy),
        }
    }
}

/// Hits and misses in a place since a reader has taken or left it.
pub fn recent_reads(map: &SharedMap, place: u64) -> u64 {
    reads(map, place).saturating_sub(map.load(place + hints::CLIENT_READS_BEFORE))
}

fn reads(map: &SharedMap, place: u64) -> u64 {
    map.load(place + hints::CLIENT_HITS)
        .wrapping_add(map.load(place + hints::CLIENT_MISSES))
}

/// The hits and misses of former holders are kept: they are part of the totals.
fn begin(map: &SharedMap, place: u64) {
    map.store(place + hints::CLIENT_ATTACHED_MS, now_ms());
    map.store(place + hints::CLIENT_READS_BEFORE, reads(map, place));
}

/// A place that no other process maps a lock for, so that its counters are this reader's alone.
fn take_place(own: BorrowedFd, map: &SharedMap) -> Option<u64> {
    let lock = |place, kind| system::set_lock(own, place, kind).is_ok();
    // Readers without locks share the last place when the table is full.
    let places = || hints::client_places().take(hints::CLIENTS as usize - 1);
    // An attempt on a taken place is a system call that passes all locks. So only a few are tried before the vacant ones.
    let is_vacant = |&place: &u64| map.load(place + hints::CLIENT_PID) == 0;
    let taken = places().take_while(|place| !is_vacant(place)).count();
    let scattered = (std::process::id().wrapping_mul(0x9e37_79b9) >> 16) as usize % taken.max(1);
    let first = if taken > ATTEMPTS_BEFORE_VACANT { scattered } else { 0 };
    let quick = places()
        .skip(first)
        .take(ATTEMPTS_BEFORE_VACANT)
        .chain(places().filter(is_vacant));
    let in_turn = places().skip(first).chain(places().take(first));
    let place = quick
        .chain(in_turn)
        .find(|&place| lock(place, Lock::Write) && presence::take(Some(own), map, place))?;
    map.half(place + hints::CLIENT_SERIAL_LOOKUPS).set(0);
    map.half(place + hints::CLIENT_SHARED_LOOKUPS).set(0);
    begin(map, place);
    lock(place, Lock::Read);
    Some(place)
}

fn join_common_place(own: BorrowedFd, map: &SharedMap) -> bool {
    let counter = map.half(hints::COMMON_PLACE + hints::CLIENT_SHARED_LOOKUPS);
    let left = counter.load(Relaxed);
    if !presence::is_locked(own, hints::COMMON_PLACE) {
        // A reader may have been killed in a lookup.
        counter.replace(|value| (value == left).then(|| next_idle(value)));
    }
    system::set_lock(own, hints::COMMON_PLACE, Lock::Read).is_ok()
}

/// Without /proc or locks. The owner punches no memory while such a reader lives (`period.rs`).
fn take_unlocked_place(map: &SharedMap) -> u64 {
    let place = hints::client_places().find(|&place| presence::take(None, map, place));
    place
        .inspect(|&place| begin(map, place))
        .unwrap_or(hints::MARKS_AT - hints::CLIENT_BYTES)
}

fn origin_of(own: BorrowedFd) -> Option<(PathBuf, u64, u64)> {
    let link = format!("/proc/self/fd/{}", own.as_raw_fd());
    let found = std::fs::metadata(&link).ok()?;
    Some((std::fs::read_link(link).ok()?, found.dev(), found.ino()))
}

impl Registration {
    /// `own`: what `presence::reopen` gave, and `map` maps. Observers, and clients that find the table full, share a place.
    pub fn new(own: Option<BorrowedFd>, map: &SharedMap, is_client: bool) -> Registration {
        let as_client = own.filter(|_| is_client && forks::watch());
        let place = as_client.and_then(|own| take_place(own, map));
        let place = place.or_else(|| own.filter(|&own| join_common_place(own, map)).map(|_| hints::COMMON_PLACE));
        Registration {
            place: AtomicU64::new(place.unwrap_or_else(|| take_unlocked_place(map))),
            serial_depth: AtomicU64::new(NEVER),
            depth: AtomicU64::new(forks::depth()),
            is_serial: AtomicBool::new(false),
            origin: as_client.and_then(origin_of),
            locks: Mutex::default(),
        }
    }

    #[inline(always)]
    pub fn place(&self) -> u64 {
        self.place.load(Relaxed)
    }

    /// Promise that calls of `enter_command` never overlap, or take that back. Only a new reader may promise it.
    pub fn set_serial(&self, map: &SharedMap, is_serial: bool) {
        self.is_serial.store(is_serial, Relaxed);
        let is_alone = self.place() != hints::COMMON_PLACE && presence::has_locked(map, self.place());
        let is_usable = is_serial && is_alone && system::register_for_barriers();
        // Release: `enter_command` in another thread of a forked child must see the new place.
        self.serial_depth
            .store(if is_usable { forks::depth() } else { NEVER }, Release);
    }

    #[inline(always)]
    pub fn enter_command<'a>(&self, map: &'a SharedMap) -> Guard<'a> {
        if self.serial_depth.load(Acquire) != forks::depth() {
            return self.enter(map);
        }
        let counter = map.half(self.place() + hints::CLIENT_SERIAL_LOOKUPS);
        let busy = enter_serial(counter);
        Guard { counter, busy }
    }

    /// For any thread at any time.
    #[inline(never)]
    pub fn enter<'a>(&self, map: &'a SharedMap) -> Guard<'a> {
        let depth = forks::depth();
        if self.depth.load(Relaxed) != depth && self.depth.swap(depth, Relaxed) != depth {
            self.leave_parents_place(map);
        }
        let counter = map.half(self.place() + hints::CLIENT_SHARED_LOOKUPS);
        enter_shared(counter);
        Guard { counter, busy: 0 }
    }

    #[cold]
    fn leave_parents_place(&self, map: &SharedMap) -> Option<()> {
        // The fork may have met the mutex locked.
        let mut locks = self.locks.try_lock().ok()?;
        let object = self.open_again()?;
        let lock = SharedMap::fixed(object.as_fd(), PAGE_BYTES).ok()?;
        self.place.store(take_place(object.as_fd(), map)?, Relaxed);
        locks.push(lock);
        self.set_serial(map, self.is_serial.load(Relaxed));
        Some(())
    }

    /// The hints, as another open file.
    pub fn open_again(&self) -> Option<File> {
        let (path, device, inode) = self.origin.as_ref()?;
        let object = OpenOptions::new()
            .read(true)
            .write(true)
            .custom_flags(libc::O_NOFOLLOW)
            .open(path)
            .ok()?;
        // The path may name a later instance's object.
        let found = object.metadata().ok()?;
        ((found.dev(), found.ino()) == (*device, *inode)).then_some(object)
    }

    /// Give the place up, unless it is the parent's.
    pub fn end(&self, map: &SharedMap) {
        let (place, pid) = (self.place(), std::process::id() as u64);
        if map.load(place + hints::CLIENT_PID) == pid {
            map.store(place + hints::CLIENT_READS_BEFORE, reads(map, place));
            let _ = map.word(place + hints::CLIENT_PID).compare_exchange(pid, 0, AcqRel, Relaxed);
        }
    }
}
