//! Read-only mappings.

use super::Mapping;
use crate::sync::Ordering;
use std::io;
use std::mem::{ManuallyDrop, MaybeUninit};
use std::os::fd::BorrowedFd;
use std::sync::atomic::AtomicU64;
use std::sync::Arc;

/// The data region in the hands of anyone else: read-only to the MMU. A clone shares the mapping, and so its page tables.
pub struct ReaderMap {
    /// Address and size of `owner`, so that no access has to load that pointer first.
    mapping: ManuallyDrop<Mapping>,
    owner: Arc<Mapping>,
}

impl Clone for ReaderMap {
    fn clone(&self) -> ReaderMap {
        ReaderMap::of(self.owner.clone())
    }
}

impl ReaderMap {
    fn of(owner: Arc<Mapping>) -> ReaderMap {
        let (base, bytes) = (owner.base, owner.bytes);
        ReaderMap {
            mapping: ManuallyDrop::new(Mapping { base, bytes }),
            owner,
        }
    }

    /// Of the bytes from `at` on, a multiple of the system's page size.
    pub fn part(fd: BorrowedFd, at: u64, bytes: u64) -> io::Result<ReaderMap> {
        Mapping::part(fd, at, bytes, false).map(|mapping| ReaderMap::of(Arc::new(mapping)))
    }

    /// Where these bytes are in this process. They stand still only while they are pinned.
    pub fn address(&self, at: u64, bytes: u64) -> usize {
        self.mapping.check(at, bytes);
        self.mapping.base as usize + at as usize
    }

    pub fn new(fd: BorrowedFd, bytes: u64) -> io::Result<ReaderMap> {
        ReaderMap::part(fd, 0, bytes)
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

    /// As `read`. It initialises all of `out`.
    #[inline(always)]
    pub fn fill(&self, at: u64, out: &mut [MaybeUninit<u8>]) {
        self.mapping.fill(at, out);
    }

    /// As `read`, to the end of `out`.
    #[inline(always)]
    pub fn append(&self, at: u64, bytes: usize, out: &mut Vec<u8>) {
        // Copying up to the end of a word is faster.
        let copied = (crate::layout::padded(at + bytes as u64) - at) as usize;
        out.reserve(copied);
        self.mapping.fill(at, &mut out.spare_capacity_mut()[..copied]);
        // SAFETY: `fill` has initialised at least these bytes.
        unsafe { out.set_len(out.len() + bytes) };
    }

    #[inline(always)]
    pub fn prefetch(&self, at: u64) {
        self.mapping.prefetch(at);
    }

    pub fn bytes(&self) -> u64 {
        self.mapping.bytes
    }
}
