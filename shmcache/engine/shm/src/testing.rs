//! Anonymous memory and seeded random numbers, for tests.
#![allow(unsafe_code)]

use std::os::fd::{FromRawFd, OwnedFd};

pub fn memory() -> OwnedFd {
    // SAFETY: a constant name; the new descriptor is ours.
    unsafe {
        let fd = libc::memfd_create(c"shmcache-test".as_ptr(), libc::MFD_CLOEXEC);
        assert!(fd >= 0);
        OwnedFd::from_raw_fd(fd)
    }
}

/// xorshift64 (Marsaglia 2003), seeded so that a failure can be repeated.
pub struct Random(pub u64);

impl Random {
    pub fn number(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.number() % bound
    }
}
