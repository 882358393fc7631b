//! Places in a table of a shared region, each of one process: taken, and known to be free when that process has ended in any way.
//!
//! A process number alone tells little: it means another process in another pid namespace, and comes again. So who takes a place also holds a lock on
//! its first byte, which the kernel ends with the last mapping of what was opened. A process without /proc goes by the number only.

use crate::memory::SharedMap;
use crate::sync::Ordering;
use crate::system::{self, Lock};
use rustix::process::{test_kill_process, Pid};
use std::os::fd::BorrowedFd;
use std::os::unix::fs::MetadataExt;

pub use system::reopen;

/// Fields of a place: the holder's number, and, if it holds the lock, the same once more, below the pid namespace in which it is told.
const PID: u64 = 0;
pub const LOCKED: u64 = 48;

/// Take a place if it is free. `own`: what `reopen` gave, and `map` maps; None (no /proc): the number has to do.
pub fn take(own: Option<BorrowedFd>, map: &SharedMap, place: u64) -> bool {
    let pid = std::process::id() as u64;
    let word = map.word(place + PID);
    let holder = word.load(Ordering::Relaxed);
    let mark = map.load(place + LOCKED);
    let locked = own.is_some_and(|fd| system::set_lock(fd, place, Lock::Write).is_ok());
    // A forked child may still map what the last holder has given up: then there is no lock to be had, and the place is free all the same.
    let free = match holder {
        0 => true,
        _ if mark as u32 as u64 == holder && own.is_some() => locked || has_ended(mark),
        _ => (locked || own.is_none()) && !process_lives(holder),
    };
    if free
        && word
            .compare_exchange(holder, pid, Ordering::AcqRel, Ordering::Relaxed)
            .is_ok()
    {
        map.store(place + LOCKED, if locked { namespace() << 32 | pid } else { 0 });
        return true;
    }
    if let (true, Some(fd)) = (locked, own) {
        let _ = system::set_lock(fd, place, Lock::None);
    }
    false
}

/// Whether the holder of a place lives. `fd`: not what a holder has opened.
pub fn lives(fd: Option<BorrowedFd>, map: &SharedMap, place: u64) -> bool {
    let (holder, mark) = (map.load(place + PID), map.load(place + LOCKED));
    match fd {
        _ if holder == 0 => false,
        Some(fd) if mark as u32 as u64 == holder => {
            !has_ended(mark) && matches!(system::conflict(fd, place..place + 1, Lock::Write), Ok(Some(_)))
        }
        _ => process_lives(holder),
    }
}

/// Whether the place's holder has marked it as locked. The holder may have ended since.
pub fn has_locked(map: &SharedMap, place: u64) -> bool {
    let holder = map.load(place + PID);
    holder != 0 && map.load(place + LOCKED) as u32 as u64 == holder
}

/// Whether another open file has a lock of any kind on the byte at `at`. In doubt it has.
pub fn is_locked(fd: BorrowedFd, at: u64) -> bool {
    !matches!(system::conflict(fd, at..at + 1, Lock::Write), Ok(None))
}

/// Whether who left this mark is certainly gone. Its lock may be held all the same, by a forked child that still maps the region.
pub fn has_ended(mark: u64) -> bool {
    let (namespace_then, pid) = (mark >> 32, mark as u32 as u64);
    !process_lives(pid) && namespace_then != 0 && namespace_then == namespace()
}

/// Which pid namespace this process is in, a number of 32 bits; 0 if it is not to be found out.
fn namespace() -> u64 {
    std::fs::metadata("/proc/self/ns/pid").map_or(0, |found| found.ino() as u32 as u64)
}

/// False only if there is certainly no such process in this pid namespace.
fn process_lives(pid: u64) -> bool {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
    pid.is_some_and(|pid| test_kill_process(pid) != Err(rustix::io::Errno::SRCH))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use std::os::fd::AsFd;

    #[test]
    fn a_place_is_free_when_its_lock_is_whatever_its_number_says() {
        crate::testing::simulate(crate::testing::Simulated::Nothing);
        let object = crate::testing::memory();
        crate::memory::format_object(object.as_fd(), 4096, 4096).unwrap();
        let open = || {
            let own = reopen(object.as_fd()).unwrap();
            let map = SharedMap::new(own.as_fd(), 4096).unwrap();
            (own, map)
        };
        let ((first, map), (second, other)) = (open(), open());
        assert!(take(Some(first.as_fd()), &map, 64));
        // No such process, as seen from here, but it holds the lock; its descriptor is closed.
        map.store(64, 1 << 21);
        map.store(64 + LOCKED, 1 << 21);
        drop(first);
        assert!(lives(Some(second.as_fd()), &other, 64));
        assert!(!take(Some(second.as_fd()), &other, 64));
        // This very process has its number, and the holder is gone.
        map.store(64, std::process::id() as u64);
        map.store(64 + LOCKED, std::process::id() as u64);
        drop(map);
        assert!(!lives(Some(second.as_fd()), &other, 64));
        assert!(take(Some(second.as_fd()), &other, 64));
        // Of a process without locks.
        other.store(128, std::process::id() as u64);
        assert!(!take(Some(second.as_fd()), &other, 128));
        other.store(128, 1 << 21);
        assert!(take(Some(second.as_fd()), &other, 128));
    }
}
