//! Regions in tmpfs or a memfd: `fallocate`, locks of open file descriptions, and `membarrier`.

use super::{page_bytes, Advice, Lock, Token};
use crate::layout::PAGE_BYTES;
use rustix::fs::FallocateFlags;
use rustix::io::{retry_on_intr, Errno};
use rustix::thread::{membarrier, sched_getaffinity, sched_setaffinity, MembarrierCommand};
use std::fs::OpenOptions;
use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};

/// The crate `libc` lacks it for musl.
const MADV_COLLAPSE: libc::c_int = 25;

pub fn allocate(fd: BorrowedFd, bytes: Range<u64>) -> io::Result<()> {
    let page = page_bytes();
    if page == PAGE_BYTES {
        return fallocate(fd, bytes);
    }
    // A failed call frees the pages of its range that were never touched. So a page that another range may have taken gets its own call.
    let head_end = bytes.start.next_multiple_of(page).min(bytes.end);
    let tail_start = (bytes.end / page * page).max(head_end);
    let parts = [bytes.start..head_end, tail_start..bytes.end, head_end..tail_start];
    parts
        .into_iter()
        .filter(|part| !part.is_empty())
        .try_for_each(|part| fallocate(fd, part))
}

pub fn punch(fd: BorrowedFd, bytes: Range<u64>) -> io::Result<()> {
    #[cfg(any(test, feature = "testing"))]
    let Some(bytes) = crate::testing::zero_partial_pages(fd, bytes) else {
        return Ok(());
    };
    let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    Ok(retry_on_intr(|| {
        rustix::fs::fallocate(fd, mode, bytes.start, bytes.end - bytes.start)
    })?)
}

/// Unlike the system call, libc's function also works on file systems that cannot preallocate.
fn fallocate(fd: BorrowedFd, bytes: Range<u64>) -> io::Result<()> {
    // SAFETY: the call takes no pointer.
    let call = || match unsafe { libc::posix_fallocate(fd.as_raw_fd(), bytes.start as _, (bytes.end - bytes.start) as _) } {
        0 => Ok(()),
        error => Err(Errno::from_raw_os_error(error)),
    };
    Ok(retry_on_intr(call)?)
}

pub fn reopen(fd: BorrowedFd) -> io::Result<OwnedFd> {
    let path = format!("/proc/self/fd/{}", fd.as_raw_fd());
    Ok(OpenOptions::new().read(true).write(true).open(path)?.into())
}

pub fn set_lock(fd: BorrowedFd, at: u64, lock: Lock) -> io::Result<()> {
    lock_call(fd, libc::F_OFD_SETLK, at..at + 1, lock).map(drop)
}

pub fn conflict(fd: BorrowedFd, bytes: Range<u64>, lock: Lock) -> io::Result<Option<u64>> {
    let found = lock_call(fd, libc::F_OFD_GETLK, bytes, lock)?;
    Ok((i32::from(found.l_type) != libc::F_UNLCK).then_some(found.l_start as u64))
}

fn lock_call(fd: BorrowedFd, command: libc::c_int, bytes: Range<u64>, lock: Lock) -> io::Result<libc::flock> {
    // SAFETY: `flock` is plain data; zero is right for all that is not set below.
    let mut wanted: libc::flock = unsafe { std::mem::zeroed() };
    wanted.l_type = match lock {
        Lock::None => libc::F_UNLCK,
        Lock::Read => libc::F_RDLCK,
        Lock::Write => libc::F_WRLCK,
    } as libc::c_short;
    wanted.l_whence = libc::SEEK_SET as libc::c_short;
    wanted.l_start = bytes.start as libc::off_t;
    wanted.l_len = (bytes.end - bytes.start) as libc::off_t;
    // SAFETY: a borrowed descriptor, and a `flock` that outlives the call.
    match unsafe { libc::fcntl(fd.as_raw_fd(), command, &mut wanted) } {
        0 => Ok(wanted),
        _ => Err(io::Error::last_os_error()),
    }
}

/// The file's mappings hold the lock, so the token is empty.
pub fn hold(fd: BorrowedFd, at: u64) -> io::Result<Option<Token>> {
    Ok(set_lock(fd, at, Lock::Write).ok().map(|()| Token::default()))
}

pub fn is_held(fd: BorrowedFd, at: u64) -> bool {
    !matches!(conflict(fd, at..at + 1, Lock::Write), Ok(None))
}

pub fn register_for_barriers() -> bool {
    membarrier(MembarrierCommand::RegisterGlobalExpedited).is_ok()
}

pub fn barrier() -> bool {
    membarrier(MembarrierCommand::GlobalExpedited).is_ok()
}

/// # Safety
/// The bytes lie in one mapping.
pub unsafe fn advise(address: *mut u8, bytes: usize, advice: Advice) -> io::Result<()> {
    let advice = match advice {
        Advice::HugePages => libc::MADV_HUGEPAGE,
        Advice::SmallPages => libc::MADV_NOHUGEPAGE,
        Advice::NoCoreDump => libc::MADV_DONTDUMP,
        Advice::Populate => libc::MADV_POPULATE_WRITE,
        Advice::Collapse => MADV_COLLAPSE,
    };
    // SAFETY: a mapping begins at a page, so the start of the address's page is in it too. No advice changes a byte.
    unsafe {
        let skipped = address as usize % libc::sysconf(libc::_SC_PAGESIZE) as usize;
        match libc::madvise(address.sub(skipped).cast(), bytes + skipped, advice) {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }
}

/// The core on which the main thread last ran, which is field 39 in proc_pid_stat(5).
fn main_thread_core() -> Option<usize> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // Field 2 is the name of the process in brackets, and may contain spaces.
    stat.rsplit_once(") ")?.1.split(' ').nth(39 - 3)?.parse().ok()
}

pub fn away_from_main_thread<T>(work: impl FnOnce() -> T) -> T {
    let (Ok(allowed), Some(core)) = (sched_getaffinity(None), main_thread_core()) else {
        return work();
    };
    let mut others = allowed;
    others.unset(core);
    // The kernel refuses an empty set, so a thread that has only this core stays on it.
    let _ = sched_setaffinity(None, &others);
    let result = work();
    let _ = sched_setaffinity(None, &allowed);
    result
}
