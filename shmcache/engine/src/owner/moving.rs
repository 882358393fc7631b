//! Moving entries and overflow buckets, so that pages come free side by side.

use super::Owner;
use crate::failpoint::{pass, FailPoint};
use crate::heap::Obstacle;
use crate::index::Found;
use crate::layout::*;
use smallvec::SmallVec;

/// Stretches that are tried: each but the last had something in it that could not be moved.
const STRETCHES_MAX: usize = 8;

impl Owner {
    /// Empty the sparsest slab by moving its entries into others of its class. False if nothing can be gained.
    pub(super) fn compact(&mut self) -> bool {
        // A slab without entries gains its pages at no cost.
        if self.heap.drop_empty_slab(&mut self.map) {
            return true;
        }
        let Some(sparse) = self.heap.sparsest() else { return false };
        let Some(&first) = sparse.entries.first() else { return false };
        self.heap.avoid(first);
        let mut moved = Vec::with_capacity(sparse.entries.len());
        for from in sparse.entries {
            match self.move_entry(from) {
                Moved::Done(bytes) => moved.push((from, bytes)),
                Moved::Unlinked => {}
                Moved::NoRoom => break,
            }
        }
        let gained = !moved.is_empty();
        if !gained {
            self.heap.admit(first);
        }
        for (from, bytes) in moved {
            self.heap.free(&mut self.map, from, bytes);
        }
        self.counters.compactions += gained as u64;
        gained
    }

    /// Have `pages` free pages side by side, but for those of the entry at `spare`. False if moving does not do it.
    pub(super) fn clear_stretch(&mut self, pages: u64, spare: Option<Offset>) -> bool {
        if self.walk.is_some() {
            return false;
        }
        let mut fixed = SmallVec::<[u64; STRETCHES_MAX]>::new();
        while fixed.len() < STRETCHES_MAX {
            let Some(stretch) = self.heap.choose_stretch(pages, spare, &fixed) else {
                return false;
            };
            if let Err(page) = self.heap.hold_stretch(&mut self.map, &stretch) {
                fixed.push(page);
                continue;
            }
            let mut moved = Vec::new();
            let mut stuck = None;
            for (page, obstacle) in self.heap.obstacles(&stretch, spare) {
                let is_moved = match obstacle {
                    Obstacle::Entry(from) => match self.move_entry(from) {
                        Moved::Done(bytes) => Some((from, bytes)),
                        _ => None,
                    },
                    Obstacle::Overflow(from) => self
                        .index
                        .move_overflow(&mut self.map, &mut self.heap, &mut self.hints, from)
                        .then_some((from, BUCKET_BYTES)),
                };
                match is_moved {
                    Some(entry) => moved.push(entry),
                    None => {
                        stuck = Some(page);
                        break;
                    }
                }
            }
            for (from, bytes) in moved {
                self.heap.free(&mut self.map, from, bytes);
            }
            self.heap.release_stretch(&mut self.map, &stretch);
            self.counters.compactions += 1;
            match stuck {
                None => return true,
                Some(page) => fixed.push(page),
            }
        }
        false
    }

    /// Copy an entry elsewhere and have the index point there; the caller frees the old place.
    fn move_entry(&mut self, from: Offset) -> Moved {
        // An entry that nothing points at belongs to the write under way: it stays.
        let Some(found) = self.found_in_place(from) else {
            return Moved::Unlinked;
        };
        let bytes = found.meta.entry_bytes();
        let Ok(to) = self.heap.allocate(&mut self.map, bytes) else {
            return Moved::NoRoom;
        };
        let to = to.holding(found.meta);
        self.map.copy(from.at(), to.at(), bytes);
        let word = IndexWord::entry(found.word.tag(), to, found.meta);
        self.index.swing(&mut self.map, found.place, word);
        self.collection_moved(from, to, found.meta);
        pass(FailPoint::EntryMoved);
        Moved::Done(bytes)
    }

    /// As `found_at`, for a place that the heap names. Only the index knows the form of its entry, so each possible one is tried.
    fn found_in_place(&self, place: Offset) -> Option<Found> {
        let Some(bytes) = self.heap.place_bytes(place).filter(|&bytes| bytes <= SHORT_ENTRY_BYTES_MAX) else {
            return self.found_at(place);
        };
        let forms = [place.short(bytes, false), place.short(bytes, true), place].into_iter();
        let mut possible = forms.filter(|&offset| offset.header_bytes() <= bytes && self.map.meta(offset).entry_bytes() == bytes);
        possible.find_map(|offset| self.found_at(offset))
    }

    /// The index's view of the entry at this offset, if it is linked.
    pub(super) fn found_at(&self, offset: Offset) -> Option<Found> {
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

enum Moved {
    /// So many bytes.
    Done(u64),
    Unlinked,
    NoRoom,
}
