//! Moving entries and overflow buckets out of pages that are being emptied (`heap/emptying.rs`).

use crate::heap::{Emptying, Wanted};
use crate::index::Found;
use crate::owner::Owner;
use shm::failpoint::{pass, FailPoint};
use shm::layout::classes::{entry_footprint, is_bucket_class};
use shm::layout::*;
use smallvec::SmallVec;
use std::ops::Range;

/// Slabs or stretches that are tried: each but the last had something in it that could not be moved.
const TRIES_MAX: usize = 8;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Progress {
    Going,
    Emptied,
    /// Something cannot be moved.
    Stuck,
}

enum Unmoved {
    /// It belongs to the write under way, or is an overflow bucket without entries.
    Unlinked,
    NoRoom,
}

impl Owner {
    /// Empty one sparse slab at once. False if nothing can be gained. A write that needs overflow buckets must leave their slabs alone.
    pub(in crate::owner) fn compact(&mut self, with_buckets: bool) -> bool {
        for _ in 0..TRIES_MAX {
            let Some(job) = self.heap.hold_sparse_slab(with_buckets) else {
                break;
            };
            if self.empty_now(job).is_ok() {
                return true;
            }
        }
        false
    }

    /// Have `pages` free pages side by side, but for those of the entry at `spare`. False if moving does not do it within `taken_max` pages.
    pub(super) fn clear_stretch(&mut self, pages: u64, spare: Option<Offset>, taken_max: u64) -> bool {
        let mut fixed = SmallVec::<u64, TRIES_MAX>::new();
        while self.walk.is_none() && fixed.len() < TRIES_MAX {
            let Some(job) = self.heap.hold_stretch(
                &mut self.map,
                &Wanted {
                    pages,
                    spare,
                    fixed: &fixed,
                    taken_max,
                },
            ) else {
                break;
            };
            match job.and_then(|job| self.empty_now(job)) {
                Ok(()) => return true,
                Err(page) => fixed.push(page),
            }
        }
        false
    }

    /// Whether an entry of `bytes` gets its pages without moving others.
    pub(super) fn has_run(&self, bytes: u64) -> bool {
        bytes <= MAX_SLAB_ENTRY_BYTES || self.lacking_pages(bytes).is_some()
    }

    /// The pages that such an entry would take from the system; none if it has no run.
    pub(super) fn pages_to_take(&self, bytes: u64) -> Range<u64> {
        self.lacking_pages(bytes).unwrap_or_default()
    }

    fn lacking_pages(&self, bytes: u64) -> Option<Range<u64>> {
        let taken_max = self
            .page_bound(entry_footprint(bytes) + BUCKET_BYTES)
            .min(self.heap.page_limit);
        self.heap.pool.lacking(bytes.div_ceil(PAGE_BYTES), taken_max)
    }

    /// One slice of work towards `has_run`, between requests. False if that is reached, or if moving does not help.
    pub(super) fn prepare_run(&mut self, bytes: u64) -> bool {
        if self.has_run(bytes) || self.prepared.is_some() {
            return false;
        }
        if self.walk.is_some() {
            return self.walk_slice(crate::owner::recovery::rebuild::SLICE_BUCKETS).is_ok();
        }
        if let Some(progress) = self.continue_emptying() {
            return progress != Progress::Stuck;
        }
        let wanted = Wanted {
            pages: bytes.div_ceil(PAGE_BYTES),
            spare: None,
            fixed: &[],
            taken_max: self.page_bound(bytes),
        };
        self.heap.emptying = self.heap.hold_stretch(&mut self.map, &wanted).and_then(Result::ok);
        self.heap.emptying.is_some()
    }

    /// One slice of what housekeeping is emptying; None if there is nothing.
    pub(super) fn continue_emptying(&mut self) -> Option<Progress> {
        let mut job = self.heap.emptying.take()?;
        let progress = self.move_slice(&mut job);
        match progress {
            Progress::Going => self.heap.emptying = Some(job),
            _ => self.end_emptying(job, progress),
        }
        Some(progress)
    }

    /// An error is the first page of what could not be moved.
    fn empty_now(&mut self, mut job: Emptying) -> Result<(), u64> {
        let mut progress = Progress::Going;
        while progress == Progress::Going {
            progress = self.move_slice(&mut job);
        }
        let page = job.page();
        self.end_emptying(job, progress);
        if progress == Progress::Emptied {
            Ok(())
        } else {
            Err(page)
        }
    }

    fn end_emptying(&mut self, job: Emptying, progress: Progress) {
        self.counters.compactions += u64::from(job.has_moved);
        self.heap.end_emptying(&mut self.map, job, progress == Progress::Stuck);
    }

    /// Move up to 32 small entries, or a large one.
    fn move_slice(&mut self, job: &mut Emptying) -> Progress {
        // The pages of deleted trees cannot be moved.
        if self.free_garbage() {
            return Progress::Going;
        }
        if let Some(mut helper) = job.helper.take() {
            let progress = self.move_slice(&mut helper);
            match progress {
                Progress::Going => job.helper = Some(helper),
                _ => self.end_emptying(*helper, progress),
            }
            return if progress == Progress::Stuck {
                Progress::Stuck
            } else {
                Progress::Going
            };
        }
        let Some((class, places)) = self.heap.obstacles(job) else {
            return Progress::Emptied;
        };
        let bucket_class = class.filter(|&class| is_bucket_class(class));
        if bucket_class.is_none() {
            for offset in places.iter().flat_map(|&place| self.forms_of(place)) {
                self.index.prefetch(&self.map, self.index.hash_of(&self.map, offset));
            }
        }
        for place in places {
            let moved = match bucket_class {
                Some(class) => self.move_bucket(place, class, job.taken_max),
                None => self.move_entry(place, job.taken_max),
            };
            match moved {
                Ok(()) => job.has_moved = true,
                Err(Unmoved::NoRoom) if class.is_some() && !job.is_one_slab() => {
                    job.helper = self.heap.hold_sparse_slab(true).map(Box::new);
                    return if job.helper.is_some() {
                        Progress::Going
                    } else {
                        Progress::Stuck
                    };
                }
                Err(_) => return Progress::Stuck,
            }
        }
        Progress::Going
    }

    fn move_bucket(&mut self, from: Offset, class: usize, taken_max: u64) -> Result<(), Unmoved> {
        self.heap
            .reserve_places(&mut self.map, class, 1, taken_max)
            .map_err(|_| Unmoved::NoRoom)?;
        if !self.index.move_overflow(&mut self.map, &mut self.heap, &mut self.hints, from) {
            return Err(Unmoved::Unlinked);
        }
        self.heap.free_bucket(&mut self.map, from);
        Ok(())
    }

    /// Copy an entry elsewhere, have the index point there, and free its place.
    fn move_entry(&mut self, from: Offset, taken_max: u64) -> Result<(), Unmoved> {
        let Some(found) = self.forms_of(from).find_map(|offset| self.found_at(offset)) else {
            return self.move_page(from, taken_max);
        };
        if self.draft_at(found.offset).is_some() {
            return Err(Unmoved::Unlinked);
        }
        let bytes = found.meta.entry_bytes();
        let to = self
            .heap
            .allocate_within(&mut self.map, bytes, taken_max)
            .map_err(|_| Unmoved::NoRoom)?;
        let to = to.holding(found.meta);
        self.map.copy(from.at(), to.at(), bytes);
        pass(FailPoint::EntryCopied);
        let word = IndexWord::entry(found.word.tag(), to, found.meta);
        self.index.swing(&mut self.map, found.place, word);
        self.collection_moved(from, to, found.meta);
        pass(FailPoint::EntryMoved);
        self.heap.free(&mut self.map, from, bytes);
        Ok(())
    }

    /// The same for a page or a single leaf of a tree.
    fn move_page(&mut self, from: Offset, taken_max: u64) -> Result<(), Unmoved> {
        let slot = self.slot_of_page(from).ok_or(Unmoved::Unlinked)?;
        let bytes = self.map.meta(from).entry_bytes();
        let to = self
            .heap
            .allocate_within(&mut self.map, bytes, taken_max)
            .map_err(|_| Unmoved::NoRoom)?;
        self.map.copy(from.at(), to.at(), bytes);
        pass(FailPoint::EntryCopied);
        self.relink_page(slot, to);
        pass(FailPoint::EntryMoved);
        self.heap.free(&mut self.map, from, bytes);
        Ok(())
    }

    /// The offsets that the entry in a place may have. Only the index knows whether its header is short.
    fn forms_of(&self, place: Offset) -> impl Iterator<Item = Offset> + '_ {
        let small = self.heap.place_bytes(place).filter(|&bytes| bytes <= SHORT_ENTRY_BYTES_MAX);
        let short = small
            .into_iter()
            .flat_map(move |bytes| [place.short(bytes, false), place.short(bytes, true)]);
        let fills = |offset: Offset, bytes| offset.header_bytes() <= bytes && self.map.meta(offset).entry_bytes() == bytes;
        short
            .chain([place])
            .filter(move |&offset| small.is_none_or(|bytes| fills(offset, bytes)))
    }

    /// The index's view of the entry at this offset, if it is linked.
    pub(in crate::owner) fn found_at(&self, offset: Offset) -> Option<Found> {
        let hash = self.index.hash_of(&self.map, offset);
        let bucket = self.index.state.bucket_of(hash);
        let mut found = None;
        self.index.for_each(&self.map, bucket, |place, word| {
            if word.offset() == offset {
                found = Some(Found {
                    place,
                    word,
                    offset,
                    meta: self.map.meta(offset),
                });
            }
        });
        found
    }
}
