//! A shared memory object's size, and taking and returning its memory.

use crate::clock::now_ms;
use crate::layout::PAGE_BYTES;
use crate::system;
use rustix::fs::{fstat, ftruncate};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicU64, Ordering};

/// Size of the object behind a descriptor, bytes.
pub fn object_bytes(fd: BorrowedFd) -> io::Result<u64> {
    Ok(fstat(fd)?.st_size as u64)
}

/// It tells an object from a later one of the same name.
pub fn object_inode(fd: BorrowedFd) -> io::Result<u64> {
    Ok(fstat(fd)?.st_ino)
}

/// Take memory for a part of an object.
pub fn commit(fd: BorrowedFd, at: u64, bytes: u64) -> io::Result<()> {
    Growing::new(fd)?.commit(at, bytes)
}

/// Give the memory of whole pages back; they read as zeros from then on.
pub fn release(fd: BorrowedFd, at: u64, bytes: u64) -> io::Result<()> {
    system::punch(fd, at..at + bytes)
}

/// A shared memory object that grows: address space up to its size, memory only where committed.
pub(super) struct Growing {
    pub fd: OwnedFd,
    /// After a refusal: this many bytes or more are not asked for again before that moment (unix ms), and how long the wait was.
    refused_bytes: AtomicU64,
    refused_until_ms: AtomicU64,
    wait_ms: AtomicU64,
}

/// How long the system is left alone after it had no memory: longer each time.
const FIRST_WAIT_MS: u64 = 5;
const LONGEST_WAIT_MS: u64 = 1000;

impl Growing {
    pub fn new(fd: BorrowedFd) -> io::Result<Growing> {
        Ok(Growing {
            fd: fd.try_clone_to_owned()?,
            refused_bytes: AtomicU64::new(u64::MAX),
            refused_until_ms: AtomicU64::new(0),
            wait_ms: AtomicU64::new(0),
        })
    }

    /// The next position from `at` on that has data (SEEK_DATA) or none (SEEK_HOLE). A page that was never written counts as none.
    pub fn seek(&self, at: u64, whence: libc::c_int) -> Option<u64> {
        // SAFETY: plain system call on our own descriptor, whose position nothing uses.
        u64::try_from(unsafe { libc::lseek(self.fd.as_raw_fd(), at as libc::off_t, whence) }).ok()
    }

    /// Take memory for [at, at + bytes): without it, touching a page of a full tmpfs is a SIGBUS.
    pub fn commit(&self, at: u64, bytes: u64) -> io::Result<()> {
        let refused_bytes = self.refused_bytes.load(Ordering::Relaxed);
        if bytes >= refused_bytes {
            let left_ms = self.refused_until_ms.load(Ordering::Relaxed).saturating_sub(now_ms());
            // More than the longest wait: the clock was set back.
            if (1..=LONGEST_WAIT_MS).contains(&left_ms) {
                return Err(io::Error::from_raw_os_error(libc::ENOSPC));
            }
        }
        let result = system::allocate(self.fd.as_fd(), at..at + bytes);
        if result.is_err() {
            let wait_ms = (self.wait_ms.load(Ordering::Relaxed) * 2).clamp(FIRST_WAIT_MS, LONGEST_WAIT_MS);
            self.wait_ms.store(wait_ms, Ordering::Relaxed);
            self.refused_until_ms.store(now_ms() + wait_ms, Ordering::Relaxed);
            self.refused_bytes.store(bytes.min(refused_bytes), Ordering::Relaxed);
        } else if bytes >= refused_bytes {
            self.refused_bytes.store(u64::MAX, Ordering::Relaxed);
            self.wait_ms.store(0, Ordering::Relaxed);
        }
        result
    }
}

/// Set the size of an object and take memory for its first `committed` bytes.
pub fn format_object(fd: BorrowedFd, bytes: u64, committed: u64) -> io::Result<()> {
    // Emptying the object first turns its old content into zeros.
    ftruncate(fd, 0)?;
    ftruncate(fd, bytes)?;
    Growing::new(fd)?.commit(0, committed.next_multiple_of(PAGE_BYTES).min(bytes))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use rustix::fs::{fcntl_add_seals, memfd_create, MemfdFlags, SealFlags};

    #[test]
    fn a_system_without_memory_is_left_alone_longer_each_time() {
        // An object that must not grow refuses as a full system does.
        let object = memfd_create(c"shmcache-test", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING).unwrap();
        ftruncate(&object, 1 << 20).unwrap();
        fcntl_add_seals(&object, SealFlags::GROW).unwrap();
        let growing = Growing::new(object.as_fd()).unwrap();
        let asks_system = || growing.commit(1 << 20, 1 << 20).unwrap_err().raw_os_error() != Some(libc::ENOSPC);
        for turn in 0..10 {
            growing.refused_until_ms.store(0, Ordering::Relaxed);
            assert!(asks_system());
            assert_eq!(
                growing.wait_ms.load(Ordering::Relaxed),
                LONGEST_WAIT_MS.min(FIRST_WAIT_MS << turn)
            );
        }
        // Less than was refused may be there.
        growing.commit(0, 1 << 19).unwrap();
        let until_ms = growing.refused_until_ms.load(Ordering::Relaxed);
        // A busy machine may have let the wait pass.
        assert!(!asks_system() || now_ms() >= until_ms);
        assert!((0..100).any(|_| !asks_system()));
    }
}
