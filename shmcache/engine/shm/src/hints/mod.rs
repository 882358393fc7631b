//! The hints region: marks of access by index position and the counters of attached clients. Advice only: anyone attached
//! may write anything here, and the worst it can do is a lower hit ratio, wrong statistics or a wrong grace period (`grace/`).
//!
//! A mark is one byte, its meaning set by the eviction policy in force (`header::MARK_MODE`):
//! * clock: the tick of the last access. The owner turns the clock by one each time 1/64 of the keys has been written, and a
//!   sweep keeps old marks from looking young when the byte wraps.
//! * counter: a logarithmic access counter as in Redis' LFU (Morris 1978), lowered by a sweep.
//! * density: an age and a number of uses (`density_mark.rs`).

pub mod density_mark;

use crate::grace::period::Period;
use crate::grace::registration::recent_reads;
use crate::layout::{hints, MAGIC_HINTS, PAGE_BYTES, TREE_LAYOUT_VERSION, WORD};
use crate::memory::{format_object, object_bytes, SharedMap};
use crate::presence;
use crate::samples::{self, Samples};
use crate::sync::Ordering;
use crate::system;
use std::collections::HashSet;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

pub const MARK_NONE: u64 = 0;
pub const MARK_CLOCK: u64 = 1;
pub const MARK_COUNTER: u64 = 2;
/// Known only to the owner: the header says MARK_CLOCK and `density_mark::DENSITY_CLOCK`.
pub const MARK_DENSITY: u64 = 3;

/// A new key's counter, so that it is not the first to go (Redis: LFU_INIT_VAL).
pub const COUNTER_INIT: u8 = 5;

/// Shorter values are copied between two changes.
pub const SLOW_TO_READ_BYTES: u64 = 16 << 10;

/// So many changes give a reader time before it has to ask again.
const SPARED: u64 = 7;

/// An observer asks for draws by this bit of `hints::SAMPLES_WANTED`, because workers of 0.4.0 ignore `samples::DRAWS_BIT` there.
const WANTS_DRAWS_BIT: usize = 32;

pub struct Hints {
    map: SharedMap,
    /// Pages of marks that the owner knows to have memory.
    committed_pages: HashSet<u64>,
    /// Where the marks of overflow buckets begin.
    heap_marks_at: u64,
    /// The owner asks by it which clients live.
    object: Option<OwnedFd>,
}

/// Where the mark of the index word at `word_at` lies: a byte for each word from the first bucket on, buckets and overflow buckets alike.
#[inline]
pub fn mark_at(index_base: u64, word_at: u64) -> u64 {
    hints::MARKS_AT + (word_at - index_base) / WORD
}

/// The system's pages that have the marks of these heap pages, numbered from that of the first.
pub fn heap_mark_pages(heap_pages: Range<u64>) -> Range<u64> {
    let page_bytes = system::page_bytes();
    // The index takes whole extents, so its marks take whole pages.
    let at = |heap_page| hints::MARKS_AT % page_bytes + heap_page * PAGE_BYTES / WORD;
    at(heap_pages.start) / page_bytes..at(heap_pages.end).div_ceil(page_bytes)
}

/// `fd`: as in `presence::lives`.
pub fn living_clients(fd: Option<BorrowedFd>, map: &SharedMap) -> u64 {
    hints::all_places().filter(|&place| presence::lives(fd, map, place)).count() as u64
}

impl Hints {
    /// `covered_bytes`: of the data region, from the first bucket to the end.
    pub fn create(fd: BorrowedFd, covered_bytes: u64) -> io::Result<Hints> {
        let bytes = hints::MARKS_AT + covered_bytes / WORD;
        format_object(fd, bytes, hints::MARKS_AT)?;
        let hints = Hints {
            map: SharedMap::new(fd, bytes)?,
            committed_pages: HashSet::new(),
            heap_marks_at: u64::MAX,
            object: fd.try_clone_to_owned().ok(),
        };
        hints.restore_header();
        Ok(hints)
    }

    /// The hints of a data region with `covered_bytes` from its first bucket to its end. Only the size is checked: what stands in
    /// the region, its header included, anyone may have overwritten, and that must keep no reader and no next owner out.
    pub fn attach(fd: BorrowedFd, covered_bytes: u64) -> Result<Hints, String> {
        let bytes = object_bytes(fd).map_err(|error| error.to_string())?;
        let wanted = hints::MARKS_AT + covered_bytes / WORD;
        if bytes < wanted {
            return Err(format!("a hints region of {bytes} bytes, the data region needs {wanted}"));
        }
        let map = SharedMap::fixed(fd, wanted).map_err(|error| error.to_string())?;
        Ok(Hints {
            map,
            committed_pages: HashSet::new(),
            heap_marks_at: u64::MAX,
            object: None,
        })
    }

    /// For an owner that attaches: unlike a reader, it takes memory for the region.
    pub fn own(&mut self, fd: BorrowedFd) -> io::Result<()> {
        self.map = SharedMap::new(fd, self.map.bytes())?;
        self.object = fd.try_clone_to_owned().ok();
        Ok(())
    }

    /// For the owner: the header as it has to be.
    pub fn restore_header(&self) {
        self.map.store(hints::LAYOUT_VERSION, TREE_LAYOUT_VERSION);
        self.map.word(hints::MAGIC).store(MAGIC_HINTS, Ordering::Release);
    }

    /// For the owner: memory for the marks in [at, at + bytes).
    pub fn commit_marks(&mut self, at: u64, bytes: u64) -> io::Result<()> {
        let (first, last) = (at / PAGE_BYTES, (at + bytes - 1) / PAGE_BYTES);
        if (first..=last).all(|page| self.committed_pages.contains(&page)) {
            return Ok(());
        }
        let end = ((last + 1) * PAGE_BYTES).min(self.map.bytes());
        if at >= self.heap_marks_at {
            (first..=last).for_each(|page| self.map.request_small_page(page * PAGE_BYTES));
        }
        self.map.commit(first * PAGE_BYTES, end - first * PAGE_BYTES)?;
        self.committed_pages.extend(first..=last);
        Ok(())
    }

    /// Marks from `at` on belong to overflow buckets, which are scattered: in huge pages they would take an eighth of the heap.
    pub fn place_heap_marks(&mut self, at: u64) {
        self.heap_marks_at = at;
        self.map.avoid_huge_pages(at.min(self.map.bytes()));
    }

    /// For the owner: memory for this page of the overflow buckets' marks.
    pub fn commit_heap_marks(&mut self, page: u64) -> io::Result<()> {
        let bytes = self.heap_mark_bytes(page);
        self.commit_marks(bytes.start, bytes.end.min(self.map.bytes()) - bytes.start)
    }

    /// For the owner: give back this page of the overflow buckets' marks.
    pub fn release_heap_marks(&mut self, page: u64) -> io::Result<()> {
        let bytes = self.heap_mark_bytes(page);
        self.release_marks(bytes.start, bytes.end - bytes.start)
    }

    /// The first page may also have marks of the index, which are left out.
    fn heap_mark_bytes(&self, page: u64) -> Range<u64> {
        let page_bytes = system::page_bytes();
        let start = (self.heap_marks_at / page_bytes + page) * page_bytes;
        start.max(self.heap_marks_at)..start + page_bytes
    }

    /// For the owner: give back pages of marks that no reader can reach.
    pub fn release_marks(&mut self, at: u64, bytes: u64) -> io::Result<()> {
        for page in at / PAGE_BYTES..(at + bytes).div_ceil(PAGE_BYTES) {
            self.committed_pages.remove(&page);
        }
        self.map.release(at, bytes)
    }

    /// For an owner that attaches: the pages of the overflow buckets' marks that a former owner has written.
    pub fn find_heap_marks(&mut self) -> Vec<u64> {
        let runs = std::iter::successors(self.map.next_data(self.heap_marks_at), |run| self.map.next_data(run.end));
        let runs: Vec<_> = runs.collect();
        self.committed_pages.extend(runs.iter().flat_map(|run| run.start / PAGE_BYTES..run.end / PAGE_BYTES));
        let page_bytes = system::page_bytes();
        let pages = runs.into_iter().flat_map(|run| run.start / page_bytes..run.end.div_ceil(page_bytes));
        pages.map(|page| page - self.heap_marks_at / page_bytes).collect()
    }

    /// For the owner: the sample rings at `at`, with memory.
    pub fn commit_samples(&self, at: u64) -> io::Result<Samples> {
        self.map.commit(at, samples::BYTES)?;
        Samples::map(self.map.object()?.as_fd(), at)
    }

    /// For the owner, after `commit_samples`.
    pub fn confirm_samples(&self) {
        if !self.has_samples() {
            self.map.store(hints::SAMPLES_COMMITTED, MAGIC_HINTS);
        }
    }

    /// Readers ask this besides the rates, so that no single damaged word sends them to rings without memory.
    pub fn has_samples(&self) -> bool {
        self.map.load(hints::SAMPLES_COMMITTED) == MAGIC_HINTS
    }

    pub fn request_samples(&self, bit: usize) {
        let bit = if bit == samples::DRAWS_BIT { WANTS_DRAWS_BIT } else { bit };
        self.map.word(hints::SAMPLES_WANTED).fetch_or(1 << bit, Ordering::Relaxed);
    }

    pub fn take_sample_requests(&self) -> u64 {
        let wanted = self.map.word(hints::SAMPLES_WANTED).swap(0, Ordering::Relaxed);
        wanted & u32::MAX as u64 | (wanted >> WANTS_DRAWS_BIT & 1) << samples::DRAWS_BIT
    }

    /// For the owner, after it has made some memory unreachable.
    pub fn begin_grace(&mut self) -> Period {
        Period::begin(&self.map)
    }

    /// Whether that memory may be punched. It never waits.
    pub fn has_passed(&self, period: &mut Period) -> bool {
        (self.object.as_ref()).is_some_and(|object| period.has_passed(object.as_fd(), &self.map))
    }

    /// For a reader's `Registration`.
    #[inline(always)]
    pub fn map(&self) -> &SharedMap {
        &self.map
    }

    /// A former owner did that.
    pub fn assume_committed(&mut self, at: u64, bytes: u64) {
        self.committed_pages.extend(at / PAGE_BYTES..=(at + bytes - 1) / PAGE_BYTES);
    }

    pub fn committed_bytes(&self) -> u64 {
        hints::MARKS_AT + self.committed_pages.len() as u64 * PAGE_BYTES
    }

    #[inline(always)]
    pub fn mark(&self, at: u64) -> u8 {
        self.map.byte(at).load(Ordering::Relaxed)
    }

    #[inline(always)]
    pub fn set_mark(&self, at: u64, value: u8) {
        self.map.byte(at).store(value, Ordering::Relaxed);
    }

    #[inline(always)]
    pub fn prefetch(&self, at: u64) {
        self.map.prefetch(at);
    }

    /// Note an access by the client at `place`. `random` is any evenly spread number.
    #[inline(always)]
    pub fn touch(&self, at: u64, place: u64, mode: u64, clock: u64, lfu_log_factor: u64, random: impl FnOnce() -> u64) {
        match mode {
            MARK_CLOCK if clock == density_mark::DENSITY_CLOCK => self.touch_density(at, place),
            // Storing only what changes keeps the cache line shared among readers.
            MARK_CLOCK if self.mark(at) != clock as u8 => self.set_mark(at, clock as u8),
            MARK_COUNTER => {
                let count = self.mark(at);
                if count < u8::MAX {
                    let above = count.saturating_sub(COUNTER_INIT) as u64;
                    if random().is_multiple_of(above * lfu_log_factor + 1) {
                        self.set_mark(at, count + 1);
                    }
                }
            }
            _ => {}
        }
    }

    /// A long value in this bucket changed while it was copied.
    #[cold]
    pub fn ask_for_time(&self, bucket: u64) {
        self.map.store(hints::HURRIED, (bucket + 1) << 3 | SPARED);
    }

    /// For the owner: whether somebody asked for time in this bucket. A few changes long it has it.
    #[inline]
    pub fn gives_time(&self, bucket: u64) -> bool {
        let hurried = self.map.load(hints::HURRIED);
        let gives = hurried >> 3 == bucket + 1 && hurried & SPARED != 0;
        if gives {
            self.map.store(hints::HURRIED, hurried - 1);
        }
        gives
    }

    pub fn living_clients(&self) -> u64 {
        living_clients(self.object.as_ref().map(AsFd::as_fd), &self.map)
    }

    /// Sums over all clients' places.
    pub fn clients(&self) -> ClientTotals {
        let mut totals = ClientTotals::default();
        for place in hints::all_places() {
            // Wrapping: the numbers may be anything.
            let add = |sum: &mut u64, field| *sum = sum.wrapping_add(self.map.load(place + field));
            add(&mut totals.hits, hints::CLIENT_HITS);
            add(&mut totals.misses, hints::CLIENT_MISSES);
            add(&mut totals.retries, hints::CLIENT_RETRIES);
        }
        totals
    }

    /// Of each living client: pid, pid namespace (0: not known), when it attached, and its reads since.
    pub fn attached(&self, fd: BorrowedFd) -> Vec<(u64, u64, u64, u64)> {
        let row = |place| {
            let word = |field: u64| self.map.load(place + field);
            let reads = recent_reads(&self.map, place);
            (word(hints::CLIENT_PID), word(presence::LOCKED) >> 32, word(hints::CLIENT_ATTACHED_MS), reads)
        };
        hints::client_places().filter(|&place| presence::lives(Some(fd), &self.map, place)).map(row).collect()
    }

    /// Add to a client's counter. Not an atomic addition: two threads may lose a count, but no reader ever waits for another.
    #[inline(always)]
    pub fn count(&self, place: u64, field: u64, amount: u64) {
        let word = self.map.word(place + field);
        word.store(word.load(Ordering::Relaxed).wrapping_add(amount), Ordering::Relaxed);
    }
}

#[derive(Default, Clone, Copy)]
pub struct ClientTotals {
    pub hits: u64,
    pub misses: u64,
    pub retries: u64,
}
