//! A large entry's name and deadline change without its value: the head is written anew in front of it, and ends where the old one ended.
//!
//! The two heads overlap. So the record comes first, as always; then no word points at the entry until the new head is whole. A kill in between leaves a value
//! without a head, which `redo` writes again: the record has all of it.

use super::{Entry, Owner};
use crate::index::Found;
use protocol::Refused;
use shm::failpoint::{pass, FailPoint};
use shm::layout::*;
use shm::log::{Effect, Record};

/// What stands before an entry's value.
#[derive(Clone, Copy)]
pub(super) struct Head<'a> {
    pub key: &'a [u8],
    pub meta: Meta,
    /// Unix ms, 0 = none.
    pub deadline: u64,
    pub origin: Origin,
}

impl Head<'_> {
    /// Where the entry begins if its value lies here.
    fn before(&self, value_at: u64) -> Offset {
        Offset(value_at - self.meta.value_at())
    }
}

impl Owner {
    /// Give a key's large value another deadline, and another name if `to` is one. False if the value has to be written anew for it.
    pub(super) fn change_head(&mut self, key: &[u8], to: &[u8], deadline: u64) -> Result<bool, Refused> {
        if to.len() > MAX_KEY_BYTES {
            return Err(Refused::KeyTooLong);
        }
        let renames = key != to;
        let found = self.index.find(&self.map, self.index.hash(key), key);
        let fits = |found: &Found| found.meta.entry_bytes() > MAX_SLAB_ENTRY_BYTES && !found.meta.is_part();
        // Where deletions are remembered, a tombstone could take the place of the value that a redo has yet to link.
        let Some(found) = found.filter(|found| fits(found) && !self.in_group() && !(renames && self.keeps_tombstones())) else {
            return Ok(false);
        };
        let value_bytes = found.meta.value_bytes();
        let mut head = Head {
            key: to,
            meta: Meta::new(found.meta.kind(), to.len(), value_bytes as usize, deadline != 0).with_node(self.node()),
            deadline,
            origin: Origin {
                stamp: 0,
                node: self.node(),
            },
        };
        let value_at = found.offset.at() + found.meta.value_at();
        let offset = head.before(value_at);
        let bytes = (found.meta.entry_bytes(), head.meta.entry_bytes());
        if head.meta.value_at() > value_at || !self.heap.can_reshape(found.offset, bytes.0, offset, bytes.1) {
            return Ok(false);
        }
        if renames && (self.heap.reserve_buckets(&mut self.map, 1).is_err() || !self.commit_bucket_marks()) {
            return Ok(false);
        }
        self.note_database(to);
        self.hold_slot(to);
        self.tell_leases(to, Effect::Set);
        if renames {
            let origin = self.next_origin();
            self.stage_delete(key, Effect::Delete, origin, true);
        }
        head.origin = self.next_origin();
        if !renames {
            self.keep_hidden(key, None, head.origin.stamp);
        }
        let is_new = renames && !self.is_there(self.index.find(&self.map, self.index.hash(to), to).as_ref());
        let mut reference = [0; 16];
        reference[..8].copy_from_slice(&offset.0.to_le_bytes());
        reference[8..].copy_from_slice(&value_bytes.to_le_bytes());
        let goes_whole = value_bytes <= self.log.max_value_bytes() as u64;
        self.log.note_outside(if goes_whole { 0 } else { value_bytes });
        self.log.stage(Record {
            kind: found.meta.kind(),
            created: is_new,
            deadline,
            value: if goes_whole {
                self.map.slice(value_at, value_bytes)
            } else {
                &reference
            },
            ..self.record(if goes_whole { Effect::Set } else { Effect::SetRef }, head.origin, to)
        });
        self.log.commit();
        pass(FailPoint::LogPublished);
        self.put_head(&found, &head);
        self.applied();
        Ok(true)
    }

    /// Step 3: the entry with this head in place of the one that was found, whose value it takes.
    pub(super) fn put_head(&mut self, old: &Found, head: &Head) {
        let offset = head.before(old.offset.at() + old.meta.value_at());
        self.index.begin_change(&mut self.map, old.place.bucket);
        self.map.store(old.place.at, IndexWord::EMPTY.0);
        pass(FailPoint::WordSwung);
        let stays = old.meta.key_bytes() == head.key.len() as u64 && self.key_at(old.offset) == head.key;
        let home = self.home_at(old.offset);
        self.heap.reshape(old.offset, old.meta.entry_bytes(), offset);
        self.write_head(offset, head);
        self.entry_removed(old.place.bucket, old.meta, home);
        if stays {
            let word = IndexWord::entry(old.word.tag(), offset, head.meta);
            self.map.store(old.place.at, word.0);
            self.index.end_change(&mut self.map, old.place.bucket);
            self.entry_added(old.place.bucket, head.meta, home);
            if head.deadline != 0 {
                self.deadlines.note(old.place.bucket, head.deadline);
            }
            self.evictor.touch(&self.hints, self.index.mark_at(old.place.at));
            self.turn_clock(0, 0);
            return;
        }
        self.index.end_change(&mut self.map, old.place.bucket);
        let place = self.place_for(head.key).expect("buckets are reserved");
        self.link(place, head.key, offset);
        self.index.trim(&mut self.map, &mut self.heap, &self.hints, old.place.bucket);
    }

    pub(super) fn write_head(&mut self, offset: Offset, head: &Head) {
        self.map.write_header(offset, head.meta, head.deadline);
        self.map.set_stamp(offset, head.origin.stamp);
        self.map.write(offset.at() + head.meta.key_at(), head.key);
        pass(FailPoint::HeadWritten);
    }

    /// Give a key's large value another name, in place of what that has. False if the value has to be written anew for it.
    pub fn rename(&mut self, key: &[u8], entry: &Entry, to: &[u8]) -> Result<bool, Refused> {
        let deadline = self.deadline(entry);
        if self.is_small(entry) || self.in_group() || self.keeps_tombstones() {
            return Ok(false);
        }
        if !self.change_head(key, to, deadline)? {
            // Entries of older releases have no room before them. Written anew this one does, in the place that it has.
            let value = self.value(entry).to_vec();
            self.with_event(0, |owner| owner.put(key, entry.meta.kind(), &value, deadline))?;
            return self.change_head(key, to, deadline);
        }
        Ok(true)
    }

    /// Write an entry anew for a name or a deadline. While it is small, the memory limit does not refuse that, only the end of the pages does.
    pub fn rewrite<T>(&mut self, entry: &Entry, write: impl FnOnce(&mut Owner) -> T) -> T {
        if !self.is_small(entry) {
            return write(self);
        }
        let bound = self.heap.page_bound;
        let result = self.without_limit(write);
        self.heap.page_bound = bound;
        result
    }

    fn is_small(&self, entry: &Entry) -> bool {
        entry.meta.entry_bytes() <= MAX_SLAB_ENTRY_BYTES
    }
}
