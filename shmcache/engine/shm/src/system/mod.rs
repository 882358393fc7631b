//! The system calls that differ between platforms (docs/internals/platforms.md).
//!
//! * `linux.rs`: regions that any process may map, with memory that goes back to the system.
//! * `portable.rs`: regions of one process and its forks, in ordinary files. It needs only POSIX, and macOS uses it.
//!
//! Linux compiles both, so that its tests can select the portable one. No lookup calls anything here.
#![allow(unsafe_code)]

#[cfg(target_os = "linux")]
mod linux;
mod portable;

use std::io;
use std::ops::Range;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};

pub use clocks::*;
pub use portable::Token;

#[cfg(target_os = "linux")]
mod clocks {
    pub use libc::{CLOCK_BOOTTIME, CLOCK_MONOTONIC, CLOCK_MONOTONIC_COARSE};
}

/// Linux's names for the clocks of macOS, whose CLOCK_MONOTONIC goes on during sleep, and whose `time.monotonic` does not.
#[cfg(not(target_os = "linux"))]
mod clocks {
    pub use libc::{
        CLOCK_MONOTONIC as CLOCK_BOOTTIME, CLOCK_UPTIME_RAW as CLOCK_MONOTONIC, CLOCK_UPTIME_RAW as CLOCK_MONOTONIC_COARSE,
    };
}

static IS_PORTABLE: AtomicBool = AtomicBool::new(cfg!(not(target_os = "linux")));

/// For tests on Linux, before the process makes its first region.
pub fn use_portable() {
    IS_PORTABLE.store(true, Ordering::Relaxed);
}

pub fn is_portable() -> bool {
    #[cfg(any(test, feature = "testing"))]
    if crate::testing::simulated() == crate::testing::Simulated::Portable {
        return true;
    }
    IS_PORTABLE.load(Ordering::Relaxed)
}

/// 4, 16 or 64 KiB. The system takes and frees memory only in these pages; the formats count in `layout::PAGE_BYTES`.
pub fn page_bytes() -> u64 {
    #[cfg(any(test, feature = "testing"))]
    if let crate::testing::Simulated::Pages(bytes) = crate::testing::simulated() {
        return bytes;
    }
    rustix::param::page_size() as u64
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lock {
    None,
    Read,
    Write,
}

/// None of these changes a byte that is in use.
#[derive(Clone, Copy)]
pub enum Advice {
    HugePages,
    SmallPages,
    NoCoreDump,
    /// Fault the pages in for writing. A missing page is an error, not a SIGBUS. Kernels before 5.14 lack it.
    Populate,
    /// Make huge pages of them now, whatever the options of the mount. Kernels before 6.1 lack it.
    Collapse,
}

/// Defines functions that call those of the same name in the platform's module.
macro_rules! calls {
    ($($(#[$doc:meta])* fn $name:ident($($argument:ident: $kind:ty),*) -> $result:ty;)*) => {$(
        $(#[$doc])*
        pub fn $name($($argument: $kind),*) -> $result {
            #[cfg(target_os = "linux")]
            if !is_portable() {
                return linux::$name($($argument),*);
            }
            portable::$name($($argument),*)
        }
    )*};
}

calls! {
    /// Take memory for these bytes, and extend the object to their end.
    fn allocate(fd: BorrowedFd, bytes: Range<u64>) -> io::Result<()>;
    /// Make these bytes zeros, and free the system's pages that lie entirely in them.
    fn punch(fd: BorrowedFd, bytes: Range<u64>) -> io::Result<()>;
    /// Open the same object again. A lock belongs to one open file, and never conflicts with descriptors that share it.
    fn reopen(fd: BorrowedFd) -> io::Result<OwnedFd>;
    /// Change this open file's lock on the byte at `at`. The lock ends with the file's last descriptor and mapping.
    fn set_lock(fd: BorrowedFd, at: u64, lock: Lock) -> io::Result<()>;
    /// The start of some lock of another open file that prevents `lock` on these bytes.
    fn conflict(fd: BorrowedFd, bytes: Range<u64>, lock: Lock) -> io::Result<Option<u64>>;
    /// Hold the byte at `at` until the token and the file's mappings are gone, also in forked children. None: it is held.
    fn hold(fd: BorrowedFd, at: u64) -> io::Result<Option<Token>>;
    /// In doubt it is.
    fn is_held(fd: BorrowedFd, at: u64) -> bool;
    /// Let `barrier` reach this process and its forks. False before Linux 4.16, or if seccomp refuses.
    /// The first call waits some 15 ms for the kernel if the process has several threads.
    fn register_for_barriers() -> bool;
    /// Run a fence on every processor with a registered process. False if the kernel refuses.
    fn barrier() -> bool;
}

/// # Safety
/// The bytes lie in one mapping.
pub unsafe fn advise(address: *mut u8, bytes: usize, advice: Advice) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if !is_portable() {
        // SAFETY: as the caller promises.
        return unsafe { linux::advise(address, bytes, advice) };
    }
    let _ = (address, bytes, advice);
    Err(io::ErrorKind::Unsupported.into())
}

/// From this size on, a private buffer is worth huge pages. numpy has the same threshold.
pub const HUGE_BUFFER_BYTES: usize = 4 << 20;

/// For private memory that is about to be filled.
#[inline]
pub fn prefer_huge_pages(room: &mut [std::mem::MaybeUninit<u8>]) {
    if room.len() >= HUGE_BUFFER_BYTES {
        // SAFETY: the slice is mapped.
        let _ = unsafe { advise(room.as_mut_ptr().cast(), room.len(), Advice::HugePages) };
    }
}

/// Whether the kernel knows `Advice::Collapse`, and its huge pages have the size of an extent.
pub fn can_collapse() -> bool {
    // SAFETY: the range is empty, so the kernel checks only the advice.
    page_bytes() == crate::layout::PAGE_BYTES && unsafe { advise(std::ptr::null_mut(), 0, Advice::Collapse) }.is_ok()
}

/// Run `work` in the calling thread, but not on the core that the main thread last used. It needs a second allowed core.
pub fn away_from_main_thread<T>(work: impl FnOnce() -> T) -> T {
    cfg_select! {
        target_os = "linux" => linux::away_from_main_thread(work),
        _ => work(),
    }
}

/// This process' CPU time in user and in system mode.
pub fn cpu_ms() -> [u64; 2] {
    // SAFETY: zeros are a valid `rusage`, and the call writes only into it.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_SELF, &mut usage);
        usage
    };
    [usage.ru_utime, usage.ru_stime].map(|time| time.tv_sec as u64 * 1000 + time.tv_usec as u64 / 1000)
}

/// A larger private anonymous mapping with the content of the old one, which is gone then. MAP_FAILED: no memory.
///
/// # Safety
/// `old` is such a mapping of `old_bytes`, unless these are 0, and no reference into it exists.
pub unsafe fn grow_private(old: *mut libc::c_void, old_bytes: usize, bytes: usize) -> *mut libc::c_void {
    #[cfg(target_os = "linux")]
    if old_bytes > 0 && !is_portable() {
        // SAFETY: as the caller promises.
        return unsafe { libc::mremap(old, old_bytes, bytes, libc::MREMAP_MAYMOVE) };
    }
    let (access, flags) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
    // SAFETY: the new mapping overlaps nothing, and is larger than the old one.
    unsafe {
        let new = libc::mmap(std::ptr::null_mut(), bytes, access, flags, -1, 0);
        if old_bytes > 0 && new != libc::MAP_FAILED {
            std::ptr::copy_nonoverlapping(old.cast::<u8>(), new.cast(), old_bytes);
            libc::munmap(old, old_bytes);
        }
        new
    }
}

/// Of the object's file system; None if it does not tell.
pub fn free_bytes(fd: BorrowedFd) -> Option<u64> {
    let found = rustix::fs::fstatvfs(fd).ok()?;
    (found.f_blocks > 0).then(|| found.f_bavail.saturating_mul(found.f_frsize))
}

/// The effective user of this process.
pub fn user_id() -> u32 {
    rustix::process::geteuid().as_raw()
}
