//! Read-only mappings.

use super::{object_bytes, Mapping};
use crate::sync::Ordering;
use std::io;
use std::os::fd::BorrowedFd;
use std::sync::atomic::AtomicU64;

/// The data region in the hands of anyone else: read-only to the MMU.
pub struct ReaderMap {
    mapping: Mapping,
}

/// A small region that Python reads as a buffer of bytes. Unlike Python's own mapping it keeps no descriptor: a program that closes all that
/// it has, as a daemon does, would have another file under that number, and lose it when the mapping goes.
pub struct Pages {
    mapping: Mapping,
}

impl Pages {
    pub fn new(fd: BorrowedFd) -> io::Result<Pages> {
        Ok(Pages {
            mapping: Mapping::new(fd, object_bytes(fd)?, false)?,
        })
    }

    /// A word as it is now. Panics outside of the region.
    #[inline]
    pub fn word(&self, at: u64) -> u64 {
        self.mapping.word(at).load(Ordering::Relaxed)
    }

    /// Where its bytes begin, and how many there are. They are there as long as `self`.
    pub fn place(&self) -> (*mut u8, usize) {
        (self.mapping.base, self.mapping.bytes as usize)
    }
}

impl ReaderMap {
    /// Of the bytes from `at` on, a multiple of the system's page size.
    pub fn part(fd: BorrowedFd, at: u64, bytes: u64) -> io::Result<ReaderMap> {
        Mapping::part(fd, at, bytes, false).map(|mapping| ReaderMap { mapping })
    }

    /// Where these bytes are in this process. They stand still only while they are pinned.
    pub fn address(&self, at: u64, bytes: u64) -> usize {
        self.mapping.check(at, bytes);
        self.mapping.base as usize + at as usize
    }

    pub fn new(fd: BorrowedFd, bytes: u64) -> io::Result<ReaderMap> {
        Ok(ReaderMap {
            mapping: Mapping::new(fd, bytes, false)?,
        })
    }

    #[inline(always)]
    pub fn word(&self, at: u64) -> &AtomicU64 {
        self.mapping.word(at)
    }

    #[inline(always)]
    pub fn load(&self, at: u64) -> u64 {
        self.mapping.word(at).load(Ordering::Relaxed)
    }

    #[inline(always)]
    pub fn words<const COUNT: usize>(&self, at: u64) -> [u64; COUNT] {
        self.mapping.words(at)
    }

    #[inline(always)]
    pub fn equals(&self, at: u64, data: &[u8]) -> bool {
        self.mapping.equals(at, data)
    }

    #[inline(always)]
    pub fn read(&self, at: u64, out: &mut [u8]) {
        self.mapping.copy_out(at, out);
    }

    #[inline(always)]
    pub fn prefetch(&self, at: u64) {
        self.mapping.prefetch(at);
    }

    pub fn bytes(&self) -> u64 {
        self.mapping.bytes
    }
}
