//! Mapped shared memory. One of the few modules that touch raw memory; everything above it is safe code.
//!
//! Four views with different rights:
//! * [`OwnerMap`]: the data region as its only writer sees it. Nobody else can change it, so plain slices may be lent, tied to `&self`, while all
//!   stores take `&mut self`.
//! * [`ReaderMap`]: the data region as everybody else sees it, read-only. It changes under the reader: only relaxed atomic words leave it,
//!   each checked against the bounds.
//! * [`SharedMap`]: a region with several writers (hints, log): only atomic words and bytes.
//! * [`Pages`]: a small region whose layout Python defines: only atomic words, with release and acquire.
//!
//! Bytes are moved as whole aligned words with relaxed atomic loads and stores, which is what makes a race between the owner
//! and a reader defined behaviour: the reader gets stale or mixed *words*, and the bucket protocol throws those away.
#![allow(unsafe_code)]

mod collapser;
mod object;
mod owner;
mod pages;
pub mod pool;
mod private;
mod private_copy;
mod reader;
mod shared;

pub use collapser::Collapser;
pub use object::{commit, format_object, object_bytes, object_inode, release};
pub use owner::OwnerMap;
pub use pages::Pages;
pub use private::PrivateVec;
pub use private_copy::PrivateCopy;
pub use reader::ReaderMap;
pub use shared::SharedMap;

use crate::layout::{padded, EXTENT_BYTES, WORD};
use crate::sync::Ordering;
use crate::system::{self, Advice};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::sync::atomic::{AtomicU64, AtomicU8};

/// Ask the processor to load this into its cache.
#[inline(always)]
pub fn prefetch<T>(address: *const T) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch has no effect on memory, and cannot fault.
    unsafe {
        std::arch::x86_64::_mm_prefetch(address.cast(), std::arch::x86_64::_MM_HINT_T0)
    }
    #[cfg(target_arch = "aarch64")]
    // SAFETY: as above.
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address, options(readonly, nostack, preserves_flags))
    }
    let _ = address;
}

/// No smaller region gets huge pages from a `Collapser`.
const ALIGNED_BYTES_MIN: u64 = 32 * EXTENT_BYTES;

/// One mapping of one shared memory object, unmapped on drop.
struct Mapping {
    base: *mut u8,
    bytes: u64,
}

// SAFETY: the mapping is plain memory that lives as long as the value; `base` is never re-pointed. Which accesses are allowed from
// which thread is decided by the views below (atomics only where there can be several).
unsafe impl Send for Mapping {}
// SAFETY: as above.
unsafe impl Sync for Mapping {}

impl Mapping {
    fn new(fd: BorrowedFd, bytes: u64, writable: bool) -> io::Result<Mapping> {
        Mapping::part(fd, 0, bytes, writable)
    }

    fn part(fd: BorrowedFd, at: u64, bytes: u64, writable: bool) -> io::Result<Mapping> {
        let protection = libc::PROT_READ | if writable { libc::PROT_WRITE } else { 0 };
        let reserved = (at == 0 && bytes >= ALIGNED_BYTES_MIN)
            .then(|| Mapping::reserve(bytes))
            .transpose()?;
        let (address, fixed) = reserved
            .as_ref()
            .map_or((std::ptr::null_mut(), 0), |reserved| (reserved.base, libc::MAP_FIXED));
        let flags = libc::MAP_SHARED | libc::MAP_NORESERVE | fixed;
        // SAFETY: the mapping replaces the reservation, or lies at an address of the kernel's choice.
        let base = unsafe {
            libc::mmap(
                address.cast(),
                bytes as usize,
                protection,
                flags,
                fd.as_raw_fd(),
                at as libc::off_t,
            )
        };
        if base == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        let mapping = reserved.unwrap_or_else(|| Mapping {
            base: base.cast(),
            bytes,
        });
        // Huge pages, where /dev/shm offers them, save most TLB misses.
        mapping.advise(0, bytes, Advice::HugePages);
        mapping.advise(0, bytes, Advice::NoCoreDump);
        Ok(mapping)
    }

    /// Address space that begins at a multiple of an extent. The kernel maps huge pages only there.
    fn reserve(bytes: u64) -> io::Result<Mapping> {
        let (kept, extent) = (bytes.next_multiple_of(system::page_bytes()) as usize, EXTENT_BYTES as usize);
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
        // SAFETY: the mapping is new, and only its own two ends are unmapped.
        unsafe {
            let start = libc::mmap(std::ptr::null_mut(), kept + extent, libc::PROT_NONE, flags, -1, 0);
            if start == libc::MAP_FAILED {
                return Err(io::Error::last_os_error());
            }
            let skipped = (start as usize).wrapping_neg() % extent;
            libc::munmap(start, skipped);
            libc::munmap(start.byte_add(skipped + kept), extent - skipped);
            Ok(Mapping {
                base: start.byte_add(skipped).cast(),
                bytes,
            })
        }
    }

    /// Fault in pages for writing, so that the mapping's advice decides their size. Failure is no error.
    fn populate(&self, at: u64, bytes: u64) {
        self.advise(at, bytes, Advice::Populate);
    }

    fn advise(&self, at: u64, bytes: u64, advice: Advice) {
        let _ = self.try_advise(at, bytes, advice);
    }

    fn try_advise(&self, at: u64, bytes: u64, advice: Advice) -> io::Result<()> {
        self.check(at, bytes);
        // SAFETY: the range is within the mapping.
        unsafe { system::advise(self.base.add(at as usize), bytes as usize, advice) }
    }

    #[inline(always)]
    fn check(&self, at: u64, bytes: u64) {
        if at.checked_add(bytes).is_none_or(|end| end > self.bytes) {
            outside(at, bytes, self.bytes);
        }
    }

    #[inline(always)]
    fn word(&self, at: u64) -> &AtomicU64 {
        self.check(at, WORD);
        assert!(at.is_multiple_of(WORD));
        // SAFETY: in bounds and aligned (checked above; mappings begin at a page); the memory lives as long as `self`; shared
        // access to it is only ever atomic, or excluded by `&mut OwnerMap`.
        unsafe { &*self.base.add(at as usize).cast::<AtomicU64>() }
    }

    /// `COUNT` relaxed loads with one bounds check.
    #[inline(always)]
    fn words<const COUNT: usize>(&self, at: u64) -> [u64; COUNT] {
        self.check(at, COUNT as u64 * WORD);
        assert!(at.is_multiple_of(WORD));
        let mut words = [0; COUNT];
        for (number, word) in words.iter_mut().enumerate() {
            // SAFETY: the word is aligned, and in the range checked above.
            *word = unsafe { self.word_unchecked(at + number as u64 * WORD) }.load(Ordering::Relaxed);
        }
        words
    }

    #[inline(always)]
    fn byte(&self, at: u64) -> &AtomicU8 {
        self.check(at, 1);
        // SAFETY: as in `word`; bytes and words are never mixed on one place (marks and page table are bytes only).
        unsafe { &*self.base.add(at as usize).cast::<AtomicU8>() }
    }

    /// Copy `out.len()` bytes that begin at `at`, in aligned words, relaxed.
    #[inline(always)]
    fn copy_out(&self, at: u64, out: &mut [u8]) {
        // SAFETY: both types have the same layout, and `fill` stores only initialised bytes.
        self.fill(at, unsafe { &mut *(std::ptr::from_mut(out) as *mut [MaybeUninit<u8>]) });
    }

    /// As `copy_out`. It initialises all of `out`.
    #[inline]
    fn fill(&self, mut at: u64, mut out: &mut [MaybeUninit<u8>]) {
        let skipped = at % WORD;
        if skipped != 0 && !out.is_empty() {
            let head = word_bytes(self.word(at - skipped).load(Ordering::Relaxed) >> (skipped * 8));
            match out.first_chunk_mut() {
                // The next word overwrites the excess.
                Some(first) => *first = head,
                None => out.copy_from_slice(&head[..out.len()]),
            }
            let taken = out.len().min((WORD - skipped) as usize);
            (at, out) = (padded(at), &mut out[taken..]);
        }
        self.check(at, padded(out.len() as u64));
        // SAFETY: the source is in bounds, and `out` is no part of the mapping.
        let moved = unsafe { move_block(self.base.add(at as usize), out.as_mut_ptr().cast(), out.len()) };
        let (words, rest) = out[moved..].as_chunks_mut::<8>();
        let mut place = at + moved as u64;
        for chunk in words {
            // SAFETY: the word is aligned, and in the range checked above.
            *chunk = word_bytes(unsafe { self.word_unchecked(place) }.load(Ordering::Relaxed));
            place += WORD;
        }
        if !rest.is_empty() {
            // SAFETY: the word is aligned, and in the range checked above.
            let last = word_bytes(unsafe { self.word_unchecked(place) }.load(Ordering::Relaxed));
            rest.copy_from_slice(&last[..rest.len()]);
        }
    }

    /// The reverse. The first word keeps its bytes before `at`, and the last is padded with zeros.
    #[inline]
    fn copy_in(&self, mut at: u64, mut data: &[u8]) {
        let skipped = at % WORD;
        if skipped != 0 && !data.is_empty() {
            let word = self.word(at - skipped);
            let head = data
                .first_chunk()
                .map_or_else(|| tail_word(data), |first| u64::from_le_bytes(*first));
            word.store(
                low_bytes(word.load(Ordering::Relaxed), skipped) | head << (skipped * 8),
                Ordering::Relaxed,
            );
            (at, data) = (padded(at), &data[data.len().min((WORD - skipped) as usize)..]);
        }
        self.check(at, padded(data.len() as u64));
        // SAFETY: the destination is in bounds, and no slice of the mapping is lent while it is written.
        let moved = unsafe { move_block(data.as_ptr(), self.base.add(at as usize), data.len()) };
        let (words, rest) = data[moved..].as_chunks();
        let mut place = at + moved as u64;
        for chunk in words {
            let word = u64::from_le_bytes(*chunk);
            // SAFETY: the word is aligned, and in the range checked above.
            unsafe { self.word_unchecked(place) }.store(word, Ordering::Relaxed);
            place += WORD;
        }
        if !rest.is_empty() {
            // SAFETY: the word is aligned, and in the range checked above.
            unsafe { self.word_unchecked(place) }.store(tail_word(data), Ordering::Relaxed);
        }
    }

    /// True if the bytes at the aligned `at` are `data` (relaxed words: a race makes it wrong, validation catches it).
    #[inline]
    fn equals(&self, at: u64, data: &[u8]) -> bool {
        assert!(at.is_multiple_of(WORD));
        self.check(at, padded(data.len() as u64));
        let (words, rest) = data.as_chunks();
        let mut place = at;
        for chunk in words {
            let word = u64::from_le_bytes(*chunk);
            // SAFETY: the word is aligned, and in the range checked above.
            if unsafe { self.word_unchecked(place) }.load(Ordering::Relaxed) != word {
                return false;
            }
            place += WORD;
        }
        let rest = rest.len() as u64;
        // SAFETY: the word is aligned, and in the range checked above.
        rest == 0 || low_bytes(unsafe { self.word_unchecked(place) }.load(Ordering::Relaxed), rest) == tail_word(data)
    }

    /// # Safety
    /// `at` is a multiple of `WORD`, and the word lies within the mapping.
    #[inline(always)]
    unsafe fn word_unchecked(&self, at: u64) -> &AtomicU64 {
        debug_assert!(at.is_multiple_of(WORD) && at + WORD <= self.bytes);
        // SAFETY: as in `word`, whose checks the caller has made.
        unsafe { &*self.base.add(at as usize).cast::<AtomicU64>() }
    }

    #[inline(always)]
    fn prefetch(&self, at: u64) {
        if at < self.bytes {
            prefetch(self.base.wrapping_add(at as usize));
        }
    }
}

/// Copy the whole words of a long range with one instruction, and return their size. To the compiler that is a series of relaxed atomic
/// words, which `memcpy` is not. The processor does not reorder it with the accesses before and after it.
///
/// # Safety
/// Both ranges are valid for `bytes`, and do not overlap.
#[inline(always)]
unsafe fn move_block(from: *const u8, to: *mut u8, bytes: usize) -> usize {
    #[cfg(target_arch = "x86_64")]
    if bytes >= 1024 {
        // SAFETY: as the caller promises.
        unsafe {
            std::arch::asm!("rep movsq", inout("rsi") from => _, inout("rdi") to => _, inout("rcx") bytes / 8 => _, options(nostack, preserves_flags));
        }
        return bytes / 8 * 8;
    }
    let _ = (from, to, bytes);
    0
}

/// Out of line: a message in place would make every access keep its arguments on the stack.
#[cold]
#[inline(never)]
fn outside(at: u64, bytes: u64, region_bytes: u64) -> ! {
    panic!("access outside the region: {at}+{bytes} of {region_bytes}")
}

/// The little-endian bytes of a word.
#[inline(always)]
fn word_bytes(word: u64) -> [MaybeUninit<u8>; 8] {
    // SAFETY: any eight bytes are a value of the result's type.
    unsafe { std::mem::transmute(word.to_le()) }
}

/// The first `count` bytes of a word, at most seven.
#[inline(always)]
fn low_bytes(word: u64, count: u64) -> u64 {
    word & ((1 << (count * 8)) - 1)
}

/// The one to seven bytes behind the last whole word, padded with zeros. A copy would call `memcpy` and stall the load after it.
#[inline(always)]
fn tail_word(data: &[u8]) -> u64 {
    match data.last_chunk() {
        Some(last) => u64::from_le_bytes(*last) >> (64 - data.len() % 8 * 8),
        None => data.iter().rfold(0, |word, &byte| word << 8 | byte as u64),
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: mapped by `new` with this length, and no reference into it outlives `self`.
        unsafe { libc::munmap(self.base.cast(), self.bytes as usize) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tail_is_padded_with_zeros() {
        let data: Vec<u8> = (200..230).collect();
        for length in (1..data.len()).filter(|length| length % 8 != 0) {
            let mut expected = data[length / 8 * 8..length].to_vec();
            expected.resize(8, 0);
            assert_eq!(tail_word(&data[..length]).to_le_bytes()[..], expected);
        }
    }
}
