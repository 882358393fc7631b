//! The data region as its only writer maps it.

use super::object::{release, Growing};
use super::{Collapser, Mapping, PrivateCopy};
use crate::layout::{EXTENT_BYTES, WORD};
use crate::sync::Ordering;
use crate::system;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::AtomicU64;

/// The data region in the hands of its only writer.
pub struct OwnerMap {
    /// It is dropped before the mapping.
    collapser: Option<Collapser>,
    mapping: Mapping,
    growing: Growing,
}

impl OwnerMap {
    /// The caller vouches that no other process owns this region (the worker holds a lock on the descriptor).
    pub fn new(fd: BorrowedFd, bytes: u64) -> io::Result<OwnerMap> {
        Ok(OwnerMap {
            collapser: None,
            mapping: Mapping::new(fd, bytes, true)?,
            growing: Growing::new(fd)?,
        })
    }

    /// Not for a process that forks.
    pub fn start_collapser(&mut self) {
        self.collapser = Collapser::start(&self.mapping);
    }

    pub fn collapser(&self) -> Option<&Collapser> {
        self.collapser.as_ref()
    }

    /// None if the system cannot map shared memory privately.
    pub fn copy_on_write(&self, at: u64, bytes: u64) -> Option<PrivateCopy> {
        self.mapping.check(at, bytes);
        PrivateCopy::mapped(self.growing.fd.as_fd(), at, bytes)
    }

    pub fn commit(&self, at: u64, bytes: u64) -> io::Result<()> {
        // A failed `fallocate` frees only the pages that it has taken itself.
        if system::free_bytes(self.growing.fd.as_fd()).unwrap_or(0) >= bytes + EXTENT_BYTES {
            self.request_huge_pages(at, bytes);
        }
        self.growing.commit(at, bytes)
    }

    /// A tmpfs with `huge=advise` gives huge pages only at page faults, not to `fallocate`. So this faults in the first page
    /// of each extent.
    fn request_huge_pages(&self, at: u64, bytes: u64) {
        let end = (at + bytes).min(self.mapping.bytes);
        for extent in (at.next_multiple_of(EXTENT_BYTES)..end).step_by(EXTENT_BYTES as usize) {
            self.mapping.populate(extent, 1);
        }
    }

    /// Whether the file system has less than `bytes` left.
    pub fn lacks(&self, bytes: u64) -> bool {
        system::free_bytes(self.growing.fd.as_fd()).is_some_and(|free| free < bytes)
    }

    /// Fault in pages that have memory.
    pub fn populate(&self, at: u64, bytes: u64) {
        self.mapping.populate(at, bytes);
    }

    /// Punch a hole. No reader may be on its way into it.
    pub fn release(&mut self, at: u64, bytes: u64) -> io::Result<()> {
        self.collapser().inspect(|collapser| collapser.cancel(at..at + bytes));
        release(self.growing.fd.as_fd(), at, bytes)
    }

    /// Where the written pages end that begin at `at`.
    pub fn next_hole(&self, at: u64) -> u64 {
        self.growing.seek(at, libc::SEEK_HOLE).unwrap_or(at)
    }

    #[inline(always)]
    pub fn load(&self, at: u64) -> u64 {
        self.mapping.word(at).load(Ordering::Relaxed)
    }

    #[inline(always)]
    pub fn store(&mut self, at: u64, value: u64) {
        self.mapping.word(at).store(value, Ordering::Relaxed);
    }

    /// A store that everything before it precedes: for journal words and what readers synchronise on.
    #[inline(always)]
    pub fn publish(&mut self, at: u64, value: u64) {
        self.mapping.word(at).store(value, Ordering::Release);
    }

    /// The word itself, for the bucket protocol. Never a word that `slice` may lend.
    #[inline(always)]
    pub fn word(&self, at: u64) -> &AtomicU64 {
        self.mapping.word(at)
    }

    #[inline(always)]
    pub fn byte(&self, at: u64) -> u8 {
        self.mapping.byte(at).load(Ordering::Relaxed)
    }

    #[inline(always)]
    pub fn store_byte(&mut self, at: u64, value: u8) {
        self.mapping.byte(at).store(value, Ordering::Relaxed);
    }

    #[inline(always)]
    pub fn write(&mut self, at: u64, data: &[u8]) {
        self.mapping.copy_in(at, data);
    }

    #[inline(always)]
    pub fn words<const COUNT: usize>(&self, at: u64) -> [u64; COUNT] {
        self.mapping.words(at)
    }

    #[inline(always)]
    pub fn equals(&self, at: u64, data: &[u8]) -> bool {
        self.mapping.equals(at, data)
    }

    /// Copy whole words within the region; the two ranges do not overlap.
    pub fn copy(&mut self, from: u64, to: u64, bytes: u64) {
        self.mapping.check(from, bytes);
        self.mapping.check(to, bytes);
        assert!((from | to | bytes).is_multiple_of(WORD));
        for at in (0..bytes).step_by(WORD as usize) {
            // SAFETY: both words are aligned, and in the ranges checked above.
            let (source, target) = unsafe { (self.mapping.word_unchecked(from + at), self.mapping.word_unchecked(to + at)) };
            target.store(source.load(Ordering::Relaxed), Ordering::Relaxed);
        }
    }

    /// Bytes of the region, lent until the next change.
    #[inline(always)]
    pub fn slice(&self, at: u64, bytes: u64) -> &[u8] {
        self.mapping.check(at, bytes);
        // SAFETY: in bounds; this process is the region's only writer and all stores need `&mut self`, so
        // the bytes stand still while the slice lives. (Versions, which `word` lends, are not entry bytes.)
        unsafe { std::slice::from_raw_parts(self.mapping.base.add(at as usize), bytes as usize) }
    }

    #[inline(always)]
    pub fn prefetch(&self, at: u64) {
        self.mapping.prefetch(at);
    }

    pub fn bytes(&self) -> u64 {
        self.mapping.bytes
    }
}
