//! Mapped shared memory. One of the few modules that touch raw memory; everything above it is safe code.
//!
//! Three views with different rights:
//! * [`OwnerMap`]: the data region as its only writer sees it. Nobody else can change it, so plain slices may be lent, tied to `&self`, while all
//!   stores take `&mut self`.
//! * [`ReaderMap`]: the data region as everybody else sees it, read-only. It changes under the reader: only relaxed atomic words leave it,
//!   each checked against the bounds.
//! * [`SharedMap`]: a region with several writers (hints, log): only atomic words and bytes.
//!
//! Bytes are moved as whole aligned words with relaxed atomic loads and stores, which is what makes a race between the owner
//! and a reader defined behaviour: the reader gets stale or mixed *words*, and the bucket protocol throws those away.
#![allow(unsafe_code)]

use crate::clock::now_ms;
use crate::layout::{padded, EXTENT_BYTES, PAGE_BYTES, WORD};
use crate::sync::Ordering;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicU8};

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
        // SAFETY: a fresh shared mapping at an address of the kernel's choice aliases nothing of ours.
        let base = unsafe {
            libc::mmap(
                std::ptr::null_mut(),
                bytes as usize,
                protection,
                libc::MAP_SHARED | libc::MAP_NORESERVE,
                fd.as_raw_fd(),
                at as libc::off_t,
            )
        };
        if base == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        // Readers jump about: read-ahead would be wasted. Huge pages, where /dev/shm offers them, save most TLB misses. Both are
        // advice, so failure is no error.
        // SAFETY: the range is the mapping just made.
        unsafe {
            libc::madvise(base, bytes as usize, libc::MADV_HUGEPAGE);
            libc::madvise(base, bytes as usize, libc::MADV_DONTDUMP);
        }
        Ok(Mapping {
            base: base.cast(),
            bytes,
        })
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
        std::array::from_fn(|number| self.word_unchecked(at + number as u64 * WORD).load(Ordering::Relaxed))
    }

    #[inline(always)]
    fn byte(&self, at: u64) -> &AtomicU8 {
        self.check(at, 1);
        // SAFETY: as in `word`; bytes and words are never mixed on one place (marks and page table are bytes only).
        unsafe { &*self.base.add(at as usize).cast::<AtomicU8>() }
    }

    /// Copy `out.len()` bytes that begin at `at`, in aligned words, relaxed.
    #[inline]
    fn copy_out(&self, mut at: u64, mut out: &mut [u8]) {
        let skipped = at % WORD;
        if skipped != 0 && !out.is_empty() {
            let head = (self.word(at - skipped).load(Ordering::Relaxed) >> (skipped * 8)).to_le_bytes();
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
        let moved = unsafe { move_block(self.base.add(at as usize), out.as_mut_ptr(), out.len()) };
        let mut words = out[moved..].chunks_exact_mut(8);
        let mut place = at + moved as u64;
        for chunk in &mut words {
            // An array: the compiler does not see by itself that a chunk's copy is one move.
            let chunk: &mut [u8; 8] = chunk.try_into().expect("eight bytes");
            *chunk = self.word_unchecked(place).load(Ordering::Relaxed).to_le_bytes();
            place += WORD;
        }
        let rest = words.into_remainder();
        if !rest.is_empty() {
            let last = self.word_unchecked(place).load(Ordering::Relaxed).to_le_bytes();
            rest.copy_from_slice(&last[..rest.len()]);
        }
    }

    /// The reverse. The first word keeps its bytes before `at`, and the last is padded with zeros.
    #[inline]
    fn copy_in(&self, mut at: u64, mut data: &[u8]) {
        let skipped = at % WORD;
        if skipped != 0 && !data.is_empty() {
            let word = self.word(at - skipped);
            let head = data.first_chunk().map_or_else(|| tail_word(data), |first| u64::from_le_bytes(*first));
            word.store(low_bytes(word.load(Ordering::Relaxed), skipped) | head << (skipped * 8), Ordering::Relaxed);
            (at, data) = (padded(at), &data[data.len().min((WORD - skipped) as usize)..]);
        }
        self.check(at, padded(data.len() as u64));
        // SAFETY: the destination is in bounds, and no slice of the mapping is lent while it is written.
        let moved = unsafe { move_block(data.as_ptr(), self.base.add(at as usize), data.len()) };
        let mut words = data[moved..].chunks_exact(8);
        let mut place = at + moved as u64;
        for chunk in &mut words {
            let word = u64::from_le_bytes(chunk.try_into().expect("eight bytes"));
            self.word_unchecked(place).store(word, Ordering::Relaxed);
            place += WORD;
        }
        if !words.remainder().is_empty() {
            self.word_unchecked(place).store(tail_word(data), Ordering::Relaxed);
        }
    }

    /// True if the bytes at the aligned `at` are `data` (relaxed words: a race makes it wrong, validation catches it).
    #[inline]
    fn equals(&self, at: u64, data: &[u8]) -> bool {
        debug_assert!(at.is_multiple_of(WORD));
        self.check(at, padded(data.len() as u64));
        let mut words = data.chunks_exact(8);
        let mut place = at;
        for chunk in &mut words {
            let word = u64::from_le_bytes(chunk.try_into().expect("eight bytes"));
            if self.word_unchecked(place).load(Ordering::Relaxed) != word {
                return false;
            }
            place += WORD;
        }
        let rest = words.remainder().len() as u64;
        rest == 0 || low_bytes(self.word_unchecked(place).load(Ordering::Relaxed), rest) == tail_word(data)
    }

    /// For the loops above, which have checked the whole range.
    #[inline(always)]
    fn word_unchecked(&self, at: u64) -> &AtomicU64 {
        debug_assert!(at.is_multiple_of(WORD) && at + WORD <= self.bytes);
        // SAFETY: the callers checked [at, at + 8) to be in bounds, and begin at aligned places.
        unsafe { &*self.base.add(at as usize).cast::<AtomicU64>() }
    }

    #[inline(always)]
    fn prefetch(&self, at: u64) {
        #[cfg(target_arch = "x86_64")]
        if at < self.bytes {
            // SAFETY: a prefetch has no effect on memory and the address is inside the mapping.
            unsafe { std::arch::x86_64::_mm_prefetch(self.base.add(at as usize).cast(), std::arch::x86_64::_MM_HINT_T0) }
        }
        #[cfg(not(target_arch = "x86_64"))]
        let _ = at;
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

/// Size of the object behind a descriptor, bytes.
pub fn object_bytes(fd: BorrowedFd) -> io::Result<u64> {
    // SAFETY: `stat` is plain data that fstat fills.
    let mut stat: libc::stat = unsafe { std::mem::zeroed() };
    // SAFETY: a valid descriptor (borrowed) and a valid place for the answer.
    if unsafe { libc::fstat(fd.as_raw_fd(), &mut stat) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(stat.st_size as u64)
}

pub fn system_page_bytes() -> u64 {
    // SAFETY: the call only asks.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) as u64 }
}

/// Take memory for a part of an object.
pub fn commit(fd: BorrowedFd, at: u64, bytes: u64) -> io::Result<()> {
    Growing::new(fd)?.commit(at, bytes)
}

/// Give the memory of whole pages back; they read as zeros from then on.
pub fn release(fd: BorrowedFd, at: u64, bytes: u64) -> io::Result<()> {
    let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
    // SAFETY: plain system call on a borrowed descriptor.
    match unsafe { libc::fallocate(fd.as_raw_fd(), mode, at as libc::off_t, bytes as libc::off_t) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// A shared memory object that grows: address space up to its size, memory only where committed.
struct Growing {
    fd: OwnedFd,
    /// After a refusal: this many bytes or more are not asked for again before that moment (unix ms), and how long the wait was.
    refused_bytes: AtomicU64,
    refused_until_ms: AtomicU64,
    wait_ms: AtomicU64,
}

/// How long the system is left alone after it had no memory: longer each time.
const FIRST_WAIT_MS: u64 = 5;
const LONGEST_WAIT_MS: u64 = 1000;

impl Growing {
    fn new(fd: BorrowedFd) -> io::Result<Growing> {
        // SAFETY: duplicates a descriptor that the caller lends; the copy is ours.
        let copy = unsafe { libc::fcntl(fd.as_raw_fd(), libc::F_DUPFD_CLOEXEC, 3) };
        if copy < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: just made, owned by nobody else.
        let fd = unsafe { OwnedFd::from_raw_fd(copy) };
        Ok(Growing {
            fd,
            refused_bytes: AtomicU64::new(u64::MAX),
            refused_until_ms: AtomicU64::new(0),
            wait_ms: AtomicU64::new(0),
        })
    }

    /// Of the object's file system; 0 if it does not tell.
    fn free_bytes(&self) -> u64 {
        // SAFETY: zeros are a valid `statvfs`, and the call writes only into it.
        unsafe {
            let mut found: libc::statvfs = std::mem::zeroed();
            libc::fstatvfs(self.fd.as_raw_fd(), &mut found);
            found.f_bavail.saturating_mul(found.f_frsize)
        }
    }

    /// Take memory for [at, at + bytes): without it, touching a page of a full tmpfs is a SIGBUS.
    fn commit(&self, at: u64, bytes: u64) -> io::Result<()> {
        let refused_bytes = self.refused_bytes.load(Ordering::Relaxed);
        if bytes >= refused_bytes {
            let left_ms = self.refused_until_ms.load(Ordering::Relaxed).saturating_sub(now_ms());
            // More than the longest wait: the clock was set back.
            if (1..=LONGEST_WAIT_MS).contains(&left_ms) {
                return Err(io::Error::from_raw_os_error(libc::ENOSPC));
            }
        }
        loop {
            // SAFETY: plain system call on our own descriptor.
            match unsafe { libc::posix_fallocate(self.fd.as_raw_fd(), at as libc::off_t, bytes as libc::off_t) } {
                0 => {
                    if bytes >= refused_bytes {
                        self.refused_bytes.store(u64::MAX, Ordering::Relaxed);
                        self.wait_ms.store(0, Ordering::Relaxed);
                    }
                    return Ok(());
                }
                libc::EINTR => continue,
                error => {
                    let wait_ms = (self.wait_ms.load(Ordering::Relaxed) * 2).clamp(FIRST_WAIT_MS, LONGEST_WAIT_MS);
                    self.wait_ms.store(wait_ms, Ordering::Relaxed);
                    self.refused_until_ms.store(now_ms() + wait_ms, Ordering::Relaxed);
                    self.refused_bytes.store(bytes.min(refused_bytes), Ordering::Relaxed);
                    return Err(io::Error::from_raw_os_error(error));
                }
            }
        }
    }
}

/// Set the size of an object and take memory for its first `committed` bytes.
pub fn format_object(fd: BorrowedFd, bytes: u64, committed: u64) -> io::Result<()> {
    // SAFETY: plain system calls on a borrowed descriptor. Emptying first makes old content zeros.
    unsafe {
        if libc::ftruncate(fd.as_raw_fd(), 0) != 0 || libc::ftruncate(fd.as_raw_fd(), bytes as libc::off_t) != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Growing::new(fd)?.commit(0, committed.next_multiple_of(PAGE_BYTES).min(bytes))
}

/// The data region in the hands of its only writer.
pub struct OwnerMap {
    mapping: Mapping,
    growing: Growing,
}

impl OwnerMap {
    /// The caller vouches that no other process owns this region (the worker holds a lock on the descriptor).
    pub fn new(fd: BorrowedFd, bytes: u64) -> io::Result<OwnerMap> {
        Ok(OwnerMap {
            mapping: Mapping::new(fd, bytes, true)?,
            growing: Growing::new(fd)?,
        })
    }

    pub fn commit(&self, at: u64, bytes: u64) -> io::Result<()> {
        // A failed `fallocate` frees only the pages that it has taken itself.
        if self.growing.free_bytes() >= bytes + EXTENT_BYTES {
            self.request_huge_pages(at, bytes);
        }
        self.growing.commit(at, bytes)
    }

    /// A tmpfs with `huge=advise` gives huge pages only at page faults, not to `fallocate`. So this faults in the first page
    /// of each extent. Failure is no error: kernels before 5.14 lack the call.
    fn request_huge_pages(&self, at: u64, bytes: u64) {
        let end = (at + bytes).min(self.mapping.bytes);
        for extent in (at.next_multiple_of(EXTENT_BYTES)..end).step_by(EXTENT_BYTES as usize) {
            // SAFETY: the page is within the mapping. The call changes no byte, and reports an error instead of SIGBUS.
            unsafe { libc::madvise(self.mapping.base.add(extent as usize).cast(), 1, libc::MADV_POPULATE_WRITE) };
        }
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
        for at in (0..bytes).step_by(WORD as usize) {
            let word = self.mapping.word_unchecked(from + at).load(Ordering::Relaxed);
            self.mapping.word_unchecked(to + at).store(word, Ordering::Relaxed);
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

    /// As `write`, in one block copy. The caller has the range to itself, as the writer of a line's ring has its room.
    #[inline]
    pub fn write_exclusive(&self, at: u64, data: &[u8]) {
        let (words, tail) = data.split_at(data.len() & !(WORD as usize - 1));
        self.mapping.check(at, words.len() as u64);
        // SAFETY: in bounds, and `data` is no part of the mapping, which lends no slices. No thread accesses the range meanwhile.
        unsafe { std::ptr::copy_nonoverlapping(words.as_ptr(), self.mapping.base.add(at as usize), words.len()) };
        self.mapping.copy_in(at + words.len() as u64, tail);
    }

    /// Append bytes that the caller has to itself. A process that writes them meanwhile only garbles the copy.
    #[inline]
    pub fn append_exclusive(&self, at: u64, bytes: u64, out: &mut Vec<u8>) {
        self.mapping.check(at, bytes);
        out.reserve(bytes as usize);
        // SAFETY: the source is in bounds, and the copy initializes the reserved bytes before the length covers them.
        unsafe {
            std::ptr::copy_nonoverlapping(self.mapping.base.add(at as usize), out.as_mut_ptr().add(out.len()), bytes as usize);
            out.set_len(out.len() + bytes as usize);
        }
    }

    pub fn bytes(&self) -> u64 {
        self.mapping.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsFd;
    use std::time::{Duration, Instant};

    #[test]
    fn a_tail_is_padded_with_zeros() {
        let data: Vec<u8> = (200..230).collect();
        for length in (1..data.len()).filter(|length| length % 8 != 0) {
            let mut expected = data[length / 8 * 8..length].to_vec();
            expected.resize(8, 0);
            assert_eq!(tail_word(&data[..length]).to_le_bytes()[..], expected);
        }
    }

    #[test]
    fn a_system_without_memory_is_left_alone_longer_each_time() {
        // An object that must not grow refuses as a full system does.
        // SAFETY: plain system calls on a descriptor that is our own.
        let object = unsafe {
            let fd = libc::memfd_create(c"shmcache-test".as_ptr(), libc::MFD_CLOEXEC | libc::MFD_ALLOW_SEALING);
            assert_eq!(libc::ftruncate(fd, 1 << 20), 0);
            assert_eq!(libc::fcntl(fd, libc::F_ADD_SEALS, libc::F_SEAL_GROW), 0);
            OwnedFd::from_raw_fd(fd)
        };
        let growing = Growing::new(object.as_fd()).unwrap();
        let begun = Instant::now();
        let (mut asked, mut calls) = (0, 0);
        while begun.elapsed() < Duration::from_millis(200) {
            let error = growing.commit(1 << 20, 1 << 20).unwrap_err();
            asked += (error.raw_os_error() != Some(libc::ENOSPC)) as u32;
            calls += 1;
        }
        assert!((1..8).contains(&asked) && calls > 100, "{asked} of {calls}");
        // Less than was refused may be there.
        growing.commit(0, 1 << 19).unwrap();
        assert_eq!(
            growing.commit(1 << 20, 1 << 20).unwrap_err().raw_os_error(),
            Some(libc::ENOSPC)
        );
    }
}
