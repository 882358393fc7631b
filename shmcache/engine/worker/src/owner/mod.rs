//! The owner: the only writer of a shard.
//!
//! Every mutation goes the same way, and a kill between any two steps loses nothing that was acknowledged:
//! 1. memory for the new entry (evicting if need be), entry written, a place in the index found: nobody sees any of it;
//! 2. the effect record is published in the log;
//! 3. the index word is swung to the new entry, the old entry freed;
//! 4. the journal word APPLIED_POSITION moves behind the record.
//!
//! After a kill before 2 there is garbage that the rebuild of the heap reclaims; after 2 recovery redoes the records behind
//! APPLIED_POSITION. A group of records (a transaction) is published by one store, so it is redone whole or never was.
//! (`overwrite.rs` is the short way for a value of the same size.)

mod apply;
pub mod budget;
pub mod collections;
mod create;
mod evict;
pub mod execution;
mod expiry;
pub mod flush;
mod group;
mod head;
mod housekeeping;
pub mod lease_table;
mod leases;
mod loading;
pub mod marks;
mod overlay;
mod overwrite;
mod patch;
mod prepared;
mod recovery;
pub mod role;
mod sampling;
pub(crate) mod slots;
mod stats;
mod tally;
#[cfg(test)]
pub mod testing;
#[cfg(test)]
pub(crate) mod tests;
pub mod ticks;
mod together;
mod tombstone;
mod views;
mod write;

pub use apply::ApplyError;
pub use budget::release::taken_bytes_max;
pub use create::{Options, MIN_CAPACITY_BYTES};
pub use prepared::Decisions;
pub use recovery::Recovery;
pub use role::peers::Seen;
pub use stats::figures_in;

use crate::cross::Peers;
use crate::deadlines::Deadlines;
use crate::heap::Heap;
use crate::index::{Found, Index, Place};
use budget::Budget;
use collections::large::CompactLimits;
use collections::Collections;
use evict::Evictor;
use execution::Execution;
use group::Group;
use marks::FlushMarks;
use patch::drafts::Draft;
use prepared::Prepared;
use recovery::rebuild::Walk;
use role::Role;
use shm::clock::Clock;
use shm::hints::Hints;
use shm::intents::Intents;
use shm::layout::*;
use shm::log::LogWriter;
use shm::memory::OwnerMap;
use slots::Slots;
use stats::{Counters, Work};
use std::time::{Duration, Instant};
use tally::Tally;

/// An entry as commands see it: valid until the next write.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    pub offset: Offset,
    pub meta: Meta,
    /// None for one that only the open group sees.
    place: Option<Place>,
}

impl From<Found> for Entry {
    fn from(found: Found) -> Entry {
        Entry {
            offset: found.offset,
            meta: found.meta,
            place: Some(found.place),
        }
    }
}

/// The fields of `Role`, `Slots`, `Budget` and `Execution` are private to their folders, whose methods of `Owner` use them.
pub struct Owner {
    map: OwnerMap,
    heap: Heap,
    index: Index,
    hints: Hints,
    log: LogWriter,
    role: Role,
    slots: Slots,
    budget: Budget,
    execution: Execution,
    /// End of the log when sleeping tailers were woken last.
    told_up_to: u64,
    deadlines: Deadlines,
    evictor: Evictor,
    sampling: sampling::Sampling,
    invalidations: role::invalidations::Invalidations,
    group: Option<Group>,
    /// The buffers for the next group.
    spare_overlay: overlay::Overlay,
    prepared: Option<Prepared>,
    /// As in the header (`together.rs`).
    intents: Intents,
    /// The other shards, if there are any.
    pub(crate) peers: Option<Box<Peers>>,
    /// How many transactions of other workers have flushed the script cache.
    pub script_flushes: u64,
    /// None outside workers, and while a script runs.
    pub scripts: Option<Box<crate::scripting::Scripts>>,
    libraries: group::libraries::Libraries,
    /// The walk of the index after an attach; None when it is through. `tally` and the heap's used bytes are estimates until then.
    walk: Option<Walk>,
    clock: Clock,
    /// Unix ms, read once per batch: all commands of a batch see one time.
    pub now_ms: u64,
    /// The same in microseconds, for TIME.
    pub now_us: u64,
    last_stamp: u64,
    tally: Tally,
    /// The keys by database. During the walk after an attach, only the buckets that it has passed count.
    databases: shm::databases::Counts,
    collections: Collections,
    /// Random bits in the id of each collection that this owner creates.
    id_salt: u64,
    removed: collections::collection_tombstones::RemovedRoots,
    hidden: collections::hidden_roots::HiddenRoots,
    dropped: collections::dropped::Dropped,
    /// Overflow buckets that are set aside for the open group's commit: see `Owner::reserve`.
    spare_buckets: Vec<Offset>,
    pub leases: lease_table::LeaseTable,
    pub parked: crate::parked::Parked,
    pub compact_limits: CompactLimits,
    tombstone_life_ms: u64,
    /// Where the search for tombstones to drop goes on.
    tombstone_bucket: u64,
    flush_marks: FlushMarks,
    /// Until then a walk over the buckets in several steps may be under way, unix ms.
    walked_until_ms: u64,
    pins_reviewed_ms: u64,
    generation: u64,
    pub counters: Counters,
    pub work: Work,
    pub recovery: Recovery,
    /// During SWAPDB, its stamp: older keys are not evicted, and none expires, because replicas move them too. Otherwise 0.
    swapped_before: u64,
    /// Why the last sweep has left keys in their database. The code that replies to the command takes it.
    pub(crate) sweep_failure: Option<protocol::Refused>,
}

impl Owner {
    /// Read the clock: to be called at the start of each batch.
    #[inline]
    pub fn set_time(&mut self) {
        self.clock.read();
        self.now_us = self.clock.wall_us;
        self.now_ms = self.now_us / 1000;
    }

    /// Stop the clock at this Unix time, for readers too. Returns how much more than the real time has passed since the last reading.
    pub fn fix_time(&mut self, unix_us: u64) -> Duration {
        let before = self.clock;
        self.clock.fixed_us = Some(unix_us);
        self.set_time();
        self.map.store(header::FIXED_MS, self.now_ms.max(1));
        Duration::from_micros(unix_us.saturating_sub(before.wall_us)).saturating_sub(self.clock.at - before.at)
    }

    /// The moment of the last `set_time`.
    #[inline]
    pub fn time(&self) -> Instant {
        self.clock.at
    }

    /// Position behind the last record of the log.
    pub fn log_position(&self) -> u64 {
        self.log.head()
    }

    /// The name of a tailer that the next write should wait for.
    #[inline]
    pub(crate) fn laggard(&mut self) -> Option<String> {
        self.log.laggard()
    }

    /// The largest stamp that was given or seen here.
    pub fn last_stamp(&self) -> u64 {
        self.last_stamp
    }

    /// Those that the node serves.
    pub fn keys(&self) -> u64 {
        self.served_keys()[0]
    }

    pub fn generation(&self) -> u64 {
        self.generation
    }

    pub fn shard(&self) -> (u64, u64) {
        (self.map.load(header::SHARD), self.map.load(header::SHARDS))
    }

    /// What counts against the memory limit: entries, overflow buckets, buckets, marks, ghosts, and the records of large collections.
    #[inline]
    pub fn used_bytes(&self) -> u64 {
        let private = self.evictor.charged_bytes() + self.collection_bytes();
        self.heap.used_bytes() + self.index.used_bytes() / BUCKET_BYTES * (BUCKET_BYTES + WORD) + private
    }

    /// The live entry of a key. An expired one is deleted on the way (but see `replica.rs`).
    #[inline]
    pub fn lookup(&mut self, key: &[u8]) -> Option<Entry> {
        self.look_up::<false>(key)
    }

    /// `REPLACES`: a write of the key follows.
    #[inline]
    fn look_up<const REPLACES: bool>(&mut self, key: &[u8]) -> Option<Entry> {
        let hash = self.index.hash(key);
        if let Some(pending) = self.pending_write(hash, key) {
            let entry = self.pending_entry(pending.offset?);
            return (!self.is_expired(&entry)).then_some(entry);
        }
        let found = self.index.find(&self.map, hash, key)?;
        let entry = Entry::from(found);
        if found.meta.has_deadline() && found.meta.is_tombstone() {
            return None;
        }
        if found.meta.has_deadline() && self.is_expired(&entry) {
            // A replica deletes when its primary says so.
            if self.removes_keys() && !self.is_foreign(found.offset) && (REPLACES || !self.awaits_renewal(&found)) {
                self.erase(&found, shm::log::Effect::Expired);
            }
            return None;
        }
        (!self.erase_if_outdated(&found)).then_some(entry)
    }

    /// Delete a key that has expired before a write replaces it, so that the log records the expiry.
    #[inline]
    pub fn expire_if_due(&mut self, key: &[u8]) {
        // Until the walk after an attach ends, the count is an estimate.
        if self.tally.expires != 0 || self.walk.is_some() {
            self.look_up::<true>(key);
        }
    }

    /// The key's hash in this shard.
    pub fn hash_key(&self, key: &[u8]) -> u64 {
        self.index.hash(key)
    }

    #[inline]
    pub fn prefetch(&self, key: &[u8]) {
        self.index.prefetch(&self.map, self.index.hash(key));
    }

    /// As `lookup`, and a use of the key for eviction, whether or not the command changes it.
    #[inline]
    pub fn use_key(&mut self, key: &[u8]) -> Option<Entry> {
        let entry = self.lookup(key);
        if let Some(Entry { place: Some(place), meta, .. }) = entry
            && !meta.is_part()
        {
            self.evictor.touch_once(&self.hints, self.index.mark_at(place.at));
        }
        entry
    }

    /// As `use_key`, counted as a hit or a miss.
    #[inline]
    pub fn access(&mut self, key: &[u8]) -> Option<Entry> {
        let entry = self.use_key(key);
        self.count_read(key, entry.as_ref());
        entry
    }

    #[inline]
    pub fn count_read(&mut self, key: &[u8], entry: Option<&Entry>) {
        match entry {
            Some(_) => self.counters.hits += 1,
            None => self.counters.misses += 1,
        }
        self.sample_read(key, entry);
    }

    #[inline]
    pub fn value(&self, entry: &Entry) -> &[u8] {
        if let Some(bytes) = self.draft_of(entry).and_then(Draft::bytes) {
            return &bytes[..entry.meta.value_bytes() as usize];
        }
        self.map
            .slice(entry.offset.at() + entry.meta.value_at(), entry.meta.value_bytes())
    }

    #[inline]
    pub fn key_at(&self, offset: Offset) -> &[u8] {
        let meta = self.map.meta(offset);
        self.map.slice(offset.at() + meta.key_at(), meta.key_bytes())
    }

    #[inline]
    pub fn stamp(&self, entry: &Entry) -> u64 {
        self.draft_of(entry).map_or_else(|| self.map.stamp(entry.offset), Draft::stamp)
    }

    /// Unix ms; 0 = none.
    #[inline]
    pub fn deadline(&self, entry: &Entry) -> u64 {
        self.draft_of(entry).map_or_else(|| self.map.deadline(entry.offset, entry.meta), Draft::deadline)
    }

    #[inline]
    fn is_expired(&self, entry: &Entry) -> bool {
        let deadline = self.deadline(entry);
        deadline != 0 && deadline <= self.expiry_ms()
    }

    pub fn index_state(&self) -> IndexState {
        self.index.state
    }

    /// Keys' entries of one bucket, without expired and foreign ones.
    pub fn bucket_entries(&self, bucket: u64, mut visit: impl FnMut(Entry)) {
        self.live_entries(bucket, |entry| {
            if !entry.meta.is_part() && !self.is_foreign(entry.offset) {
                visit(entry);
            }
        });
    }

    /// All of one bucket but tombstones and what expired.
    fn live_entries(&self, bucket: u64, mut visit: impl FnMut(Entry)) {
        self.index.for_each(&self.map, bucket, |place, word| {
            let entry = Entry {
                offset: word.offset(),
                meta: self.map.meta(word.offset()),
                place: Some(place),
            };
            if !word.is_tombstone() && (entry.meta.is_head() || !self.is_expired(&entry)) {
                visit(entry);
            }
        });
    }

    /// The entry that this word of the bucket's chain points at, if it still stands there.
    fn found_word(&self, bucket: u64, word: IndexWord) -> Option<Found> {
        let mut at = None;
        self.index.for_each(&self.map, bucket, |place, other| {
            if other == word {
                at = Some(place);
            }
        });
        let offset = word.offset();
        at.map(|place| Found {
            place,
            word,
            offset,
            meta: self.map.meta(offset),
        })
    }

    pub fn random(&mut self) -> u64 {
        self.evictor.random()
    }
}
