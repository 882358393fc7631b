//! Mappings of regions with several writers.

use super::object::{release, Growing};
use super::Mapping;
use crate::layout::WORD;
use crate::sync::Ordering;
use crate::system::Advice;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicU8};

/// A region that several processes write.
pub struct SharedMap {
    mapping: Mapping,
    /// None: all its memory is there from the start.
    growing: Option<Growing>,
}

impl SharedMap {
    /// As `fixed`, of the bytes from `at` on, a multiple of the system's page size.
    pub fn part(fd: BorrowedFd, at: u64, bytes: u64) -> io::Result<SharedMap> {
        Mapping::part(fd, at, bytes, true).map(|mapping| SharedMap { mapping, growing: None })
    }

    pub fn new(fd: BorrowedFd, bytes: u64) -> io::Result<SharedMap> {
        Ok(SharedMap {
            mapping: Mapping::new(fd, bytes, true)?,
            growing: Some(Growing::new(fd)?),
        })
    }

    #[inline(always)]
    pub fn prefetch(&self, at: u64) {
        self.mapping.prefetch(at);
    }

    /// A map that takes no memory and keeps no descriptor: of an object whose owner takes it, or of a memfd, which has no limit of its own
    /// and cannot shrink.
    pub fn fixed(fd: BorrowedFd, bytes: u64) -> io::Result<SharedMap> {
        Ok(SharedMap {
            mapping: Mapping::new(fd, bytes, true)?,
            growing: None,
        })
    }

    pub fn commit(&self, at: u64, bytes: u64) -> io::Result<()> {
        self.growing.as_ref().map_or(Ok(()), |growing| growing.commit(at, bytes))
    }

    /// From `at` on the region is used sparsely, so a huge page would be mostly waste.
    pub fn avoid_huge_pages(&self, at: u64) {
        self.mapping.advise(at, self.bytes() - at, Advice::SmallPages);
    }

    /// Before `commit` of a page there: `fallocate` does not follow the mapping's advice.
    pub fn request_small_page(&self, at: u64) {
        self.mapping.populate(at, 1);
    }

    /// Punch a hole. No other process may be on its way into it.
    pub fn release(&self, at: u64, bytes: u64) -> io::Result<()> {
        release(self.growing.as_ref().ok_or(io::ErrorKind::Unsupported)?.fd.as_fd(), at, bytes)
    }

    /// The first run of written pages from `at` on, within the mapping.
    pub fn next_data(&self, at: u64) -> Option<Range<u64>> {
        let growing = self.growing.as_ref()?;
        let start = growing.seek(at, libc::SEEK_DATA).filter(|&start| start < self.bytes())?;
        Some(start..growing.seek(start, libc::SEEK_HOLE)?.min(self.bytes()))
    }

    /// The object itself, for what lies in it behind the mapping.
    pub fn object(&self) -> io::Result<File> {
        let growing = self.growing.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        growing.fd.try_clone().map(File::from)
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
    pub fn store(&self, at: u64, value: u64) {
        self.mapping.word(at).store(value, Ordering::Relaxed);
    }

    /// With one bounds check.
    #[inline(always)]
    pub fn store_words<const COUNT: usize>(&self, at: u64, values: [u64; COUNT]) {
        self.mapping.check(at, COUNT as u64 * WORD);
        assert!(at.is_multiple_of(WORD));
        for (number, value) in (0..).zip(values) {
            // SAFETY: the word is aligned, and in the range checked above.
            unsafe { self.mapping.word_unchecked(at + number * WORD) }.store(value, Ordering::Relaxed);
        }
    }

    #[inline(always)]
    pub fn byte(&self, at: u64) -> &AtomicU8 {
        self.mapping.byte(at)
    }

    /// Half of a word that is never accessed as a whole.
    #[inline(always)]
    pub fn half(&self, at: u64) -> &AtomicU32 {
        self.mapping.check(at, 4);
        assert!(at.is_multiple_of(4));
        // SAFETY: as in `Mapping::word`.
        unsafe { &*self.mapping.base.add(at as usize).cast::<AtomicU32>() }
    }

    #[inline(always)]
    pub fn write(&self, at: u64, data: &[u8]) {
        self.mapping.copy_in(at, data);
    }

    #[inline(always)]
    pub fn read(&self, at: u64, out: &mut [u8]) {
        self.mapping.copy_out(at, out);
    }

    /// As `write`, in one block copy.
    ///
    /// # Safety
    /// No other thread accesses the range through this mapping during the call.
    #[inline]
    pub unsafe fn write_exclusive(&self, at: u64, data: &[u8]) {
        let (words, tail) = data.split_at(data.len() & !(WORD as usize - 1));
        self.mapping.check(at, words.len() as u64);
        // SAFETY: in bounds, and `data` is no part of the mapping, which lends no slices. The caller excludes other threads.
        unsafe { std::ptr::copy_nonoverlapping(words.as_ptr(), self.mapping.base.add(at as usize), words.len()) };
        self.mapping.copy_in(at + words.len() as u64, tail);
    }

    /// Append bytes that the caller has to itself. A process that writes them meanwhile only garbles the copy.
    ///
    /// # Safety
    /// No other thread writes to the range through this mapping during the call.
    #[inline]
    pub unsafe fn append_exclusive(&self, at: u64, bytes: u64, out: &mut Vec<u8>) {
        self.mapping.check(at, bytes);
        out.reserve(bytes as usize);
        // SAFETY: the source is in bounds, and the copy initializes the reserved bytes before the length covers them.
        unsafe {
            std::ptr::copy_nonoverlapping(
                self.mapping.base.add(at as usize),
                out.as_mut_ptr().add(out.len()),
                bytes as usize,
            );
            out.set_len(out.len() + bytes as usize);
        }
    }

    pub fn bytes(&self) -> u64 {
        self.mapping.bytes
    }
}
