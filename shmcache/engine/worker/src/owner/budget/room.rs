//! Making room: within the memory limit by evicting, side by side in the heap by moving.
//!
//! Nothing goes in vain. Before a large entry costs others their place, a look at the index tells whether that can make enough room. And the old value
//! counts as room for the new one. It still goes last (`credit.rs`). Only if /dev/shm or the region cannot hold both does it go first, when the new one
//! can no longer fail. Its deletion is then logged by itself, so a replica, or a successor after a kill, may find the key missing.

use super::admission::Reserve;
use super::credit::MANY_WRITES;
use super::shortage::{Shape, AT_ONCE_BYTES_MAX};
use crate::heap::Full;
use crate::index::{Found, BUCKET_SHARE_BYTES, FIRST_LEVEL};
use crate::owner::collections::large::Large;
use crate::owner::collections::rooted_at;
use crate::owner::collections::tree::change::UNLIMITED;
use crate::owner::Owner;
use protocol::Refused;
use shm::events::is_move;
use shm::failpoint::{pass, FailPoint};
use shm::layout::classes::{entry_footprint, COLLECTION_BYTES};
use shm::layout::policy::Policy;
use shm::layout::*;
use shm::log::annex::MAX_GROUP_BYTES;
use shm::log::Effect;
use smallvec::SmallVec;

/// Below this a command that adds to a collection is not looked at as a whole: what it may cost others in vain is not worth it.
pub(in crate::owner) const LARGE_COMMAND_BYTES: u64 = 1 << 20;

/// The old value of a key.
#[derive(Clone, Copy)]
pub(in crate::owner) struct Replaced<'a> {
    pub key: &'a [u8],
    /// Of the deletion, if it has to go first; None: a new one.
    pub deletion: Option<Origin>,
}

/// What evicting everything would free in the buckets seen so far, and what would stay.
pub(super) struct Survey {
    pub evictable_bytes: u64,
    pub staying_bytes: u64,
}

impl From<Full> for Refused {
    fn from(full: Full) -> Refused {
        match full {
            Full::Limit => Refused::OutOfMemory,
            Full::System => Refused::NoSpace,
        }
    }
}

impl Owner {
    /// Memory for an entry of `bytes`; evicts what the policy lets it. `replaced`: what goes as soon as the entry is linked.
    #[inline]
    pub(in crate::owner) fn allocate(&mut self, bytes: u64, replaced: Option<Replaced>) -> Result<Offset, Refused> {
        // A new key may need an overflow bucket as well.
        if bytes <= AT_ONCE_BYTES_MAX && self.used_bytes() + entry_footprint(bytes) + BUCKET_BYTES <= self.memory_limit()
            && let Ok(offset) = self.allocate_within_bound(bytes)
        {
            return Ok(offset);
        }
        // The open group frees the pages that it has replaced.
        self.with_credit(self.collections.drafts.replaced_bytes, |owner| owner.allocate_at_limit(bytes, replaced))
    }

    /// Whether entries of about so many bytes fit without making room.
    #[inline]
    pub(in crate::owner) fn has_room_for(&self, bytes: u64) -> bool {
        self.used_bytes() + entry_footprint(bytes + 4 * WORD) + BUCKET_BYTES <= self.memory_limit()
    }

    /// Memory for a page or a head. It may exceed the limit by `credit`, which the change frees afterwards.
    #[inline]
    pub(in crate::owner) fn allocate_page(&mut self, bytes: u64, credit: u64) -> Result<Offset, Refused> {
        if self.used_bytes() + entry_footprint(bytes) <= self.memory_limit().saturating_add(credit)
            && let Ok(offset) = self.allocate_within_bound(bytes)
        {
            return Ok(offset);
        }
        self.allocate_page_at_limit(bytes, credit)
    }

    #[cold]
    fn allocate_page_at_limit(&mut self, bytes: u64, credit: u64) -> Result<Offset, Refused> {
        if credit != UNLIMITED {
            return self.with_credit(credit, |owner| owner.allocate(bytes, None));
        }
        // A removal evicts nothing, unless /dev/shm is full.
        let limit = std::mem::replace(&mut self.heap.page_limit, u64::MAX);
        let result = loop {
            match self.heap.allocate(&mut self.map, bytes) {
                Ok(offset) => break Ok(offset),
                Err(full) if self.make_way(full).is_err() => break Err(Refused::NoSpace),
                Err(_) => {}
            }
        };
        self.heap.page_limit = limit;
        result
    }

    #[inline]
    fn allocate_within_bound(&mut self, bytes: u64) -> Result<Offset, Full> {
        self.heap.allocate_within(&mut self.map, bytes, self.heap.page_bound)
    }

    /// Evict first; the command's reserve is the last resort.
    #[cold]
    fn allocate_at_limit(&mut self, bytes: u64, replaced: Option<Replaced>) -> Result<Offset, Refused> {
        self.credit_overwritten();
        let result = match self.allocate_in_full(bytes, replaced) {
            Err(Refused::OutOfMemory | Refused::LargerThanMemory) if self.open_reserve() => self.allocate_in_full(bytes, replaced),
            result => result,
        };
        result.inspect_err(|&refused| self.note_lack(refused, bytes))
    }

    fn allocate_in_full(&mut self, bytes: u64, replaced: Option<Replaced>) -> Result<Offset, Refused> {
        let is_large = bytes > MAX_SLAB_ENTRY_BYTES;
        if is_large {
            // What is free, and what is in the way, must be known. A damaged region is found and told by `tick`.
            let _ = self.finish_walk();
            self.heap.reclaim();
        }
        let needed = entry_footprint(bytes) + BUCKET_BYTES;
        while !is_large && self.used_bytes() + needed > self.memory_limit() && self.free_dying() {}
        self.draw(needed)?;
        if is_large && self.draws() && !self.has_run(bytes) {
            self.draw_spare_pages(needed);
        }
        self.unreserve_for(needed);
        let old = self.old_value(replaced);
        let limit = match old {
            // A peer rewrites a collection's root with each change. That adds nothing, and must not count the subkeys each time.
            Some(old) if !is_large && bytes <= old.meta.entry_bytes() && self.is_large_root(&old) => u64::MAX,
            _ => self.memory_limit().saturating_add(old.map_or(0, |old| self.bytes_of(&old))),
        };
        // A lowered limit sinks with each write, too: the next one evicts twice the bytes that it takes.
        self.budget.ceiling_bytes = self.budget.ceiling_bytes.saturating_sub(needed);
        self.keeping(replaced.filter(|_| old.is_some()).map(|old| old.key), |owner| {
            if !is_large {
                // For the moment it is beside the old value, whatever the limit.
                owner.evict_until(needed, limit).and_then(|()| owner.allocate_small(bytes))
            } else if owner.may_allocate(needed, Shape::Run, limit) {
                owner.evict_until(needed, limit).and_then(|()| owner.allocate_large(bytes, replaced))
            } else {
                Err(owner.lack(needed))
            }
        })
    }

    fn old_value(&self, replaced: Option<Replaced>) -> Option<Found> {
        replaced.and_then(|old| self.index.find(&self.map, self.index.hash(old.key), old.key))
    }

    /// See at once whether entries of `bytes` in all, which a command is about to write, can fit.
    pub(in crate::owner) fn expect_room(&mut self, bytes: u64) -> Result<(), Refused> {
        if bytes <= MAX_SLAB_ENTRY_BYTES { Ok(()) } else { self.expect_entries(bytes) }
    }

    fn expect_entries(&mut self, bytes: u64) -> Result<(), Refused> {
        self.draw(bytes)?;
        if self.may_allocate(bytes, Shape::Entries, self.limit_with(self.granted_reserve())) {
            Ok(())
        } else {
            Err(self.lack(bytes))
        }
    }

    /// How many of `count` new parts fit into the reserve for growth. Each has `bytes` of name and value.
    pub fn parts_that_fit(&mut self, mut count: usize, bytes: usize) -> Result<usize, Refused> {
        let each = self.bytes_within(Kind::Stream, bytes, 0);
        let all_bytes = count as u64 * each;
        if !self.try_draw(all_bytes) {
            self.draw(all_bytes.min(self.instance_bytes()))?;
        }
        let limit = self.limit_with(Reserve::Growth);
        while count > 0 && !self.can_make_room(count as u64 * each, limit) {
            count /= 2;
        }
        Ok(count)
    }

    /// Why so many bytes have no room.
    fn lack(&self, bytes: u64) -> Refused {
        if bytes > self.memory_limit() {
            Refused::LargerThanMemory
        } else {
            Refused::OutOfMemory
        }
    }

    /// As `expect_room`, of names and lengths of values that a large collection gets. What it has already takes no more.
    pub fn expect_parts<'a>(&mut self, large: &Large, parts: impl Iterator<Item = (&'a [u8], usize)> + Clone) -> Result<(), Refused> {
        let sizes = parts.clone().map(|(name, length)| self.bytes_within(large.kind, name.len(), length));
        let (count, bytes) = sizes.fold((0, 0), |(count, sum), bytes| (count + 1, sum + bytes));
        if count <= MANY_WRITES && bytes <= LARGE_COMMAND_BYTES {
            return Ok(());
        }
        // Rounding adds a quarter at most.
        let least = bytes;
        if self.try_draw(least / 4 * 5) {
            return self.draw(least);
        }
        if !self.draws() && self.expect_room(least / 4 * 5).is_ok() {
            return Ok(());
        }
        let growth = |(name, length): (&[u8], usize)| {
            let bytes = |length| self.bytes_within(large.kind, name.len(), length);
            bytes(length).saturating_sub(self.stored_part(large, name).map_or(0, |old| bytes(old.value.len())))
        };
        let growth = parts.map(growth).sum();
        // Also without any growth: a shard that is over its limit refuses the write.
        self.expect_entries(growth)
    }

    /// As `expect_room`, of a collection that the key gets in place of what it has. Returns the credit that it needs, with which it
    /// must be one group, so that a replay of the log gives it credit too.
    pub(in crate::owner) fn make_room_for(&mut self, key: &[u8], bytes: u64) -> Result<u64, Refused> {
        self.keep(key);
        self.draw(bytes)?;
        if bytes <= MAX_SLAB_ENTRY_BYTES || self.used_bytes().saturating_add(bytes) <= self.memory_limit() {
            return Ok(0);
        }
        let old = self
            .index
            .find(&self.map, self.index.hash(key), key)
            .filter(|_| !self.in_group());
        let old_bytes = old.map_or(0, |old| self.bytes_of(&old));
        if !self.may_allocate(bytes, Shape::Entries, self.memory_limit().saturating_add(old_bytes)) {
            if self.open_reserve() {
                return self.make_room_for(key, bytes);
            }
            return Err(self.lack(bytes));
        }
        let Some(old) = old.filter(|_| old_bytes > MAX_SLAB_ENTRY_BYTES) else { return Ok(0) };
        self.must_complete();
        // A record takes up to twice the bytes of its subkey.
        if bytes <= MAX_GROUP_BYTES / 2 && self.has_space_for_group(bytes) {
            return Ok(old_bytes);
        }
        if !self.can_make_room(bytes, self.memory_limit()) {
            // Its elements have been copied, or are not wanted.
            self.unpin_collections();
            self.erase(&old, Effect::Delete);
        }
        Ok(0)
    }

    pub(super) fn evict_until(&mut self, needed: u64, limit: u64) -> Result<(), Refused> {
        while self.used_bytes().saturating_add(needed) > limit {
            if !self.shrink_index(1) && !self.evict_one() && !self.heap.reclaim() {
                return Err(Refused::OutOfMemory);
            }
        }
        Ok(())
    }

    /// An entry that fits into the limit. It exceeds the bound only if compacting and evicting do not help.
    fn allocate_small(&mut self, bytes: u64) -> Result<Offset, Refused> {
        self.heap.page_bound = self.page_bound(bytes);
        loop {
            match self.allocate_within_bound(bytes) {
                Ok(offset) => return Ok(offset),
                Err(Full::Limit) if self.walk.is_none() && self.draw_spare_pages(SLAB_BYTES) => {}
                Err(Full::Limit) if self.walk.is_some() => {
                    if !self.walk_for_slab() {
                        break;
                    }
                }
                Err(Full::Limit) if self.compact(false) => {}
                Err(Full::Limit) if self.has_many_free_pages() => break self.release_for(SLAB_PAGES),
                Err(Full::Limit) if self.evict_for_bound() => {}
                Err(_) => break,
            }
        }
        loop {
            match self.heap.allocate(&mut self.map, bytes) {
                Ok(offset) => return Ok(offset),
                Err(full) => self.make_way(full)?,
            }
        }
    }

    /// An entry that fits into the limit, if need be in place of the key's old value: now it is about pages side by side.
    ///
    /// An attempt may search the whole heap. So the work between two attempts doubles, and their number is logarithmic.
    fn allocate_large(&mut self, bytes: u64, replaced: Option<Replaced>) -> Result<Offset, Refused> {
        let needed = entry_footprint(bytes) + BUCKET_BYTES;
        let (mut slabs, mut slabs_left, mut evicted_bytes) = (1, self.heap.slab_numbers(), needed / 16);
        loop {
            let full = match self.allocate_beside(bytes) {
                Ok(offset) => return Ok(offset),
                Err(full) => full,
            };
            if full == Full::Limit && self.used_bytes() + needed <= self.memory_limit() && self.draw_pages(needed)? {
                continue;
            }
            let credit = self.old_value(replaced).map_or(0, |old| self.bytes_of(&old));
            if full == Full::Limit && credit > 0
                && let Ok(offset) = self.with_credit(credit, |owner| owner.allocate_beside(bytes))
            {
                return Ok(offset);
            }
            // The key has one old value, so this succeeds once at most.
            if self.give_up_old_value(bytes, replaced) {
                continue;
            }
            let compacted = (0..slabs.min(slabs_left)).take_while(|_| self.compact(true)).count() as u64;
            if compacted > 0 {
                (slabs, slabs_left) = (2 * compacted, slabs_left - compacted);
                continue;
            }
            let before = self.used_bytes();
            let committed = before - self.heap.used_bytes() + self.heap.committed_bytes();
            if full == Full::Limit || self.can_make_room(needed, committed) {
                // Less than was wanted may be enough.
                let _ = self.evict_until(0, before.saturating_sub(evicted_bytes));
            }
            if self.used_bytes() >= before {
                self.open_bucket();
                return Err(full.into());
            }
            evicted_bytes = evicted_bytes.saturating_mul(2);
        }
    }

    /// Pages for a large entry, if moving other entries is all that it takes.
    fn allocate_beside(&mut self, bytes: u64) -> Result<Offset, Full> {
        let (needed, pages) = (entry_footprint(bytes) + BUCKET_BYTES, bytes.div_ceil(PAGE_BYTES));
        if self.used_bytes().saturating_add(needed) > self.memory_limit() {
            self.heap.page_bound = self.page_bound(0);
            return Err(Full::Limit);
        }
        self.heap.page_bound = self.page_bound(needed);
        if !self.has_run(bytes) && !self.clear_stretch(pages, None, self.heap.page_bound) {
            self.release_for(pages);
        }
        self.heap.allocate(&mut self.map, bytes).or_else(|full| {
            // Holes cost no moving, so a search prefers them. On a full /dev/shm it must leave them out.
            let taken_max = if full == Full::System { self.heap.pool.taken_pages() } else { u64::MAX };
            if self.clear_stretch(pages, None, taken_max) { self.heap.allocate(&mut self.map, bytes) } else { Err(full) }
        })
    }

    /// Delete the key's old value if the new one then has room. False if it stays.
    fn give_up_old_value(&mut self, bytes: u64, replaced: Option<Replaced>) -> bool {
        let Some(old) = self.old_value(replaced).filter(|old| !self.heap.is_viewed(old.offset, old.meta.entry_bytes())) else {
            return false;
        };
        let helps = if old.meta.entry_bytes() > MAX_SLAB_ENTRY_BYTES {
            let taken = [self.heap.page_bound, u64::MAX, self.heap.pool.taken_pages()];
            taken.into_iter().any(|taken_max| self.clear_stretch(bytes.div_ceil(PAGE_BYTES), Some(old.offset), taken_max))
        } else {
            self.used_bytes().saturating_add(entry_footprint(bytes) + BUCKET_BYTES) > self.memory_limit()
        };
        // Its word may have moved.
        let Some(old) = self.old_value(replaced).filter(|old| helps && self.shut_out_views(old.place.bucket, old.offset, old.meta)) else {
            return false;
        };
        let deletion = replaced.and_then(|old| old.deletion).unwrap_or_else(|| self.next_origin());
        self.take_out(&old, deletion);
        while self.free_dying() {}
        true
    }

    /// Delete the value that a key has until it gets a new one, which is now certain to follow. `link` opens the bucket again.
    fn take_out(&mut self, old: &Found, origin: Origin) {
        let key = SmallVec::<u8, 64>::from(self.key_at(old.offset));
        let event = if is_move(self.event()) { self.event() } else { 0 };
        self.with_event(event, |owner| owner.stage_delete(&key, Effect::Delete, origin, false));
        self.log.commit();
        pass(FailPoint::LogPublished);
        self.map.store(header::CLOSED_BUCKET, old.place.bucket + 1);
        self.index.begin_change(&mut self.map, old.place.bucket);
        self.map.store(old.place.at, IndexWord::EMPTY.0);
        pass(FailPoint::WordSwung);
        self.forget_entry(old);
        self.applied();
    }

    /// The new value does not come after all.
    fn open_bucket(&mut self) {
        let bucket = self.map.load(header::CLOSED_BUCKET);
        // The bucket of an earlier write may have been merged since, and its page punched.
        if (1..=self.index.state.buckets()).contains(&bucket) && self.map.load(self.index.bucket_at(bucket - 1)) & 1 == 1 {
            self.index.end_change(&mut self.map, bucket - 1);
        }
    }

    /// What goes when this entry goes: it, and the collection whose root it is.
    pub(in crate::owner) fn bytes_of(&self, found: &Found) -> u64 {
        if self.heap.is_viewed(found.offset, found.meta.entry_bytes()) {
            return 0;
        }
        let entry = entry_footprint(found.meta.entry_bytes());
        entry + rooted_at(&self.map, found.offset.0).map_or(0, |id| COLLECTION_BYTES + self.tree_bytes(id))
    }

    /// There are no pages for a slab: learn what is free, or empty a sparse slab. False if neither helps.
    fn find_pages(&mut self) -> bool {
        // A damaged region is found and told by `tick`.
        if self.walk.is_some() { self.finish_walk().is_ok() } else { self.compact(false) }
    }

    /// The heap has all the pages that it can get: find some among them, else evict.
    pub(in crate::owner) fn make_way(&mut self, full: Full) -> Result<(), Refused> {
        if self.heap.recall(&mut self.map) || self.find_pages() || full == Full::Limit && self.draw_pages(SLAB_BYTES)? || self.evict_one() {
            return Ok(());
        }
        Err(full.into())
    }

    // ------------------------------------------------------------ what evicting can do

    /// Whether `needed` bytes fit into `limit` after evicting all that may go. The look at the index costs at most as much as filling the memory
    /// that is wanted; if it does not come to an end by then, the answer is yes.
    fn can_make_room(&self, needed: u64, limit: u64) -> bool {
        self.shortfall(needed, limit) == 0
    }

    /// The most that would still be missing then.
    pub(super) fn shortfall(&self, needed: u64, limit: u64) -> u64 {
        let missing = self.used_bytes().saturating_add(needed).saturating_sub(limit);
        if missing == 0 {
            return 0;
        }
        if needed > limit || !self.evicts() && self.tally.tombstones == 0 && !self.collections.is_any_dying() {
            return missing;
        }
        let buckets = self.index.state.buckets();
        let seen = buckets.min(needed / 8);
        let mut survey = self.begin_survey();
        for bucket in 0..seen {
            self.survey_bucket(bucket, &mut survey);
            if survey.evictable_bytes >= missing {
                return 0;
            }
        }
        if seen < buckets || survey.staying_bytes + needed <= limit { 0 } else { missing - survey.evictable_bytes }
    }

    pub(super) fn begin_survey(&self) -> Survey {
        // The index shrinks with its entries.
        let index_bytes = match self.may_shrink() {
            true => (BUCKET_BYTES + WORD) << FIRST_LEVEL,
            false => self.used_bytes() - self.heap.used_bytes() - self.collection_bytes(),
        };
        Survey { evictable_bytes: self.collections.garbage.bytes, staying_bytes: index_bytes + self.heap.aside_bytes() }
    }

    pub(super) fn survey_bucket(&self, bucket: u64, survey: &mut Survey) {
        self.index.prefetch_bucket(&self.map, (bucket + 1).min(self.index.state.buckets() - 1));
        self.index.for_each(&self.map, bucket, |_, word| {
            let bytes = entry_footprint(self.meta_of(word.offset()).entry_bytes()) + self.bytes_below(word.offset());
            if self.may_go(word) {
                survey.evictable_bytes += bytes;
            } else {
                survey.staying_bytes += bytes + BUCKET_SHARE_BYTES;
            }
        });
    }

    /// Whether this owner evicts living keys.
    pub(crate) fn evicts(&self) -> bool {
        !self.is_replica() && self.evictor.policy != Policy::NoEviction && self.import_lock() == 0
    }

    /// Whether the entry of this word would go if everything went that may.
    fn may_go(&self, word: IndexWord) -> bool {
        let offset = word.offset();
        let meta = self.meta_of(offset);
        if meta.is_head() {
            let id = self.collection_at(offset);
            let roots = self.collections.roots(id);
            return self.serves_slot(id.slot) && !self.is_collection_needed(id) && roots.iter().all(|&root| self.may_evict(Offset(root)));
        }
        word.is_tombstone() || self.may_evict(offset)
    }

    /// Whether the policy lets this key go, and nobody needs it at the moment.
    fn may_evict(&self, offset: Offset) -> bool {
        let meta = self.meta_of(offset);
        self.evicts() && (!self.evictor.policy.volatile_only() || meta.has_deadline()) && !self.is_needed(offset, meta)
    }

    /// Whether the command or the group under way works with this key, or a view or a slot move does.
    pub(in crate::owner) fn is_needed(&self, offset: Offset, meta: Meta) -> bool {
        self.is_kept(offset)
            || self.is_waiting(self.key_at(offset))
            || self.is_operand(self.key_at(offset))
            || meta.is_collection() && rooted_at(&self.map, offset.0).is_some_and(|id| self.is_collection_needed(id))
            || self.heap.is_viewed(offset, meta.entry_bytes())
            || self.is_foreign(offset)
            || self.swapped_before != 0 && self.map.stamp(offset) < self.swapped_before
    }
}
