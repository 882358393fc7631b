//! The pin table as the server sees it. Clients write it, so every count in it is bounded before use.

use super::*;
use crate::memory::{object_bytes, release, OwnerMap, SharedMap};
use crate::system;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::AtomicU64;

/// Viewers whose locks are tested in one sweep.
const SWEPT_MAX: u64 = 64;

/// Visit each pin of a table, with its viewer's pid.
pub(super) fn scan<'a>(word: impl Fn(u64) -> &'a AtomicU64, mut visit: impl FnMut(u64, Pin)) {
    // Acquire: pairs with the store that ends a pin, so the viewer's reads are over.
    let load = |at| word(at).load(Ordering::Acquire);
    begin_scan();
    for page in (1..=load(USED).min(VIEWERS_MAX)).map(|number| number * PAGE_BYTES) {
        for place in 0..load(page + USED).min(PLACES) {
            let pin = Pin(load(page + PINS_AT + place * WORD));
            if pin.count() != 0 {
                visit(load(page + PID), pin);
            }
        }
    }
}

/// Pinned pages of the data region: sorted ranges that do not touch.
#[derive(Default)]
pub struct Pinned(pub Vec<Range<u64>>);

impl Pinned {
    fn of(mut ranges: Vec<Range<u64>>) -> Pinned {
        ranges.sort_unstable_by_key(|range| range.start);
        ranges.dedup_by(|next, last| {
            let touches = next.start <= last.end;
            if touches {
                last.end = last.end.max(next.end);
            }
            touches
        });
        Pinned(ranges)
    }

    /// Treat these pages as pinned too.
    pub fn keep(&mut self, pages: impl Iterator<Item = u64>) {
        *self = Pinned::of(self.0.drain(..).chain(pages.map(|page| page..page + 1)).collect());
    }

    pub fn overlaps(&self, pages: Range<u64>) -> bool {
        let next = self.0.partition_point(|range| range.end <= pages.start);
        self.0.get(next).is_some_and(|range| range.start < pages.end)
    }

    pub fn bytes(&self) -> u64 {
        self.0.iter().map(|range| (range.end - range.start) * PAGE_BYTES).sum()
    }

    /// Those of a retired region. If its table is gone, the whole heap counts as pinned.
    pub fn of_retired(data: &OwnerMap, hints: Option<BorrowedFd>) -> Pinned {
        if data.load(header::PINS_GENERATION) == 0 {
            return Pinned::default();
        }
        let at = table_at(|field| data.load(field));
        let whole = hints.filter(|&fd| object_bytes(fd).is_ok_and(|bytes| bytes >= at + TABLE_BYTES));
        match whole.and_then(|fd| Table::map(fd, at).ok()) {
            Some(table) if table.map.load(SEED) == data.load(header::HASH_SEED) => table.pinned(0..u64::MAX),
            _ => Pinned(std::iter::once(data.load(header::HEAP_BASE) / PAGE_BYTES..data.bytes() / PAGE_BYTES).collect()),
        }
    }

    /// Give the memory of these bytes back to the system, except for pinned pages.
    pub fn release_others(&self, fd: BorrowedFd, bytes: Range<u64>) -> io::Result<()> {
        let mut from = bytes.start;
        let kept = self.0.iter().map(|range| (range.start * PAGE_BYTES, range.end * PAGE_BYTES));
        for (start, end) in kept.chain([(bytes.end, bytes.end)]) {
            if from < start.min(bytes.end) {
                release(fd, from, start.min(bytes.end) - from)?;
            }
            from = from.max(end);
        }
        Ok(())
    }
}

pub struct Table {
    map: SharedMap,
    object: File,
    at: u64,
    swept: u64,
}

impl Table {
    /// With memory for its first page.
    fn map(hints: BorrowedFd, at: u64) -> io::Result<Table> {
        crate::memory::commit(hints, at, PAGE_BYTES)?;
        Ok(Table {
            map: SharedMap::part(hints, at, TABLE_BYTES)?,
            object: hints.try_clone_to_owned()?.into(),
            at,
            swept: 0,
        })
    }

    /// For an owner. None: the region never had a table, and there is no memory for one.
    pub fn own(data: &OwnerMap, hints: BorrowedFd) -> io::Result<Option<Table>> {
        let table = match Table::map(hints, table_at(|field| data.load(field))) {
            Err(_) if data.load(header::PINS_GENERATION) == 0 => return Ok(None),
            table => table?,
        };
        table.object.set_len(object_bytes(hints)?.max(table.at + TABLE_BYTES))?;
        if table.map.load(SEED) != data.load(header::HASH_SEED) {
            table.map.store(USED, 0);
            table.map.store(SEED, data.load(header::HASH_SEED));
        }
        Ok(Some(table))
    }

    /// Whether any process has ever viewed here. Only advice: there is no fence.
    #[inline]
    pub fn is_used(&self) -> bool {
        self.map.load(USED) != 0
    }

    /// The pinned ones of these pages.
    pub fn pinned(&self, within: Range<u64>) -> Pinned {
        let (mut ranges, end) = (Vec::new(), within.end.min(u64::MAX / PAGE_BYTES));
        let word = |at| self.map.word(at);
        scan(word, |_, pin| {
            let pages = pin.pages().start.max(within.start)..pin.pages().end.min(end);
            if !pages.is_empty() {
                ranges.push(pages);
            }
        });
        Pinned::of(ranges)
    }

    /// Pids and the bytes that they pin, the largest first.
    pub fn viewers(&self) -> Vec<(u64, u64)> {
        let mut bytes = std::collections::BTreeMap::new();
        scan(|at| self.map.word(at), |pid, pin| *bytes.entry(pid).or_insert(0) += pin.count() * PAGE_BYTES);
        let mut viewers = Vec::from_iter(bytes);
        viewers.sort_by_key(|&(_, bytes)| std::cmp::Reverse(bytes));
        viewers
    }

    /// Free some pages that no process maps any more. Only the owner does so, between its scans: a viewer that moves
    /// its pins to another page cannot slip past one.
    pub fn sweep(&mut self) {
        let used = self.map.load(USED).min(VIEWERS_MAX);
        for _ in 0..used.min(SWEPT_MAX) {
            self.swept = self.swept % used + 1;
            let page = self.swept * PAGE_BYTES;
            let pid = self.map.word(page + PID);
            if pid.load(Ordering::Acquire) != 0 && !system::is_held(self.object.as_fd(), self.at + page) {
                self.map.store(page + USED, 0);
                pid.store(0, Ordering::Release); // pairs with `Page::claim`
            }
        }
    }
}
