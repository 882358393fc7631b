//! The readers' side of a shard: a read-only mapping, no lock, no trust.
//!
//! A lookup holds a ticket of its bucket (see `bucket.rs`), follows words and lengths only inside the committed heap (`lookup.rs`), copies what it wants, and
//! throws the copy away unless the ticket, the flush epoch and, for a miss, the key's bucket are still the same.

pub mod copy;
pub mod digest;
mod elements;
mod large_keys;
mod lookup;
pub mod moment;
pub mod prefetch;
pub mod retired;
pub mod route;
pub mod survey;
mod sampling;
pub mod syncs;
pub mod trees;
pub mod walk;

use crate::clock::now_ms;
use crate::grace::registration::Registration;
use crate::hints::{Hints, SLOW_TO_READ_BYTES};
use crate::layout::check::OwnError;
use crate::layout::*;
use crate::memory::{object_bytes, object_inode, ReaderMap};
use crate::samples::{rings_at, Countdown, Samples};
use crate::served::ServedSlots;
use crate::sync::Ordering;
use crate::{bucket, intents, presence};
use lookup::{Lookup, Reading, Region};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::AtomicU64;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Tries at once, then with the processor given up between, before the owner is to be asked.
const SPINS: u32 = 200;
const YIELDS: u32 = 20;

#[derive(Debug, PartialEq, Eq, Clone, Copy)]
pub enum Unread {
    /// The bucket kept changing, or its owner died in the middle of a change; or the node does not serve the key's slot.
    Busy,
    /// This region is no longer the instance's.
    Retired,
}

/// Where a lookup found its answer, and when: `ShardReader::holds`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Ticket {
    bucket: u64,
    version: u64,
    flush_epoch: u16,
    served_serial: u64,
}

/// The Unix time by which the region's keys expire.
#[inline]
fn time_ms(fixed_ms: u64) -> u64 {
    match fixed_ms {
        0 => now_ms(),
        fixed => fixed,
    }
}

/// An entry in the middle of a lookup: nothing is certain yet.
#[derive(Clone, Copy)]
pub struct Glimpse {
    pub offset: Offset,
    pub meta: Meta,
}

impl Glimpse {
    #[inline]
    fn deadline(self, map: &ReaderMap) -> u64 {
        map.deadline(self.offset, self.meta)
    }

    #[inline]
    fn is_live(self, map: &ReaderMap) -> bool {
        let deadline = self.deadline(map);
        self.meta.kind_code() != TOMBSTONE_CODE && (deadline == 0 || deadline > time_ms(map.load(header::FIXED_MS)))
    }

    fn key(self, map: &ReaderMap) -> Vec<u8> {
        let mut key = vec![0; self.meta.key_bytes() as usize];
        map.read(self.offset.at() + self.meta.key_at(), &mut key);
        key
    }
}

pub struct ShardReader {
    map: Region,
    hints: Hints,
    samples: Samples,
    countdown: Countdown,
    registration: Registration,
    /// The state of `random`.
    draws: AtomicU64,
    seed: u64,
    /// None outside of a cluster.
    served: Option<ServedSlots>,
    /// STATE_SERVING_MASK if there is `served`, else all bits.
    state_mask: u64,
    /// Of the data and the hints.
    pub inodes: [u64; 2],
}

impl ShardReader {
    pub fn open(data: BorrowedFd, hints: BorrowedFd) -> Result<ShardReader, OwnError> {
        ShardReader::attach(data, hints, true)
    }

    /// As `open`, but it does not count as a client.
    pub fn observe(data: BorrowedFd, hints: BorrowedFd) -> Result<ShardReader, OwnError> {
        ShardReader::attach(data, hints, false)
    }

    fn attach(data: BorrowedFd, hints: BorrowedFd, is_client: bool) -> Result<ShardReader, OwnError> {
        let bytes = object_bytes(data)?;
        if bytes < header::BYTES {
            return Err(OwnError::Layout(format!("a data region of {bytes} bytes")));
        }
        let map = ReaderMap::new(data, bytes)?;
        crate::layout::check::check_header(|at| map.load(at), bytes)?;
        ShardReader::with_map(map, object_inode(data)?, hints, is_client)
    }

    /// A reader for another thread: it has its own place and counters in the hints, and shares the data's mapping.
    /// Its commands must never overlap (`set_serial`).
    pub fn for_thread(&self) -> Option<ShardReader> {
        let hints = self.registration.open_again()?;
        let mut reader = ShardReader::with_map(self.map.share(), self.inodes[0], hints.as_fd(), true).ok()?;
        self.served.iter().for_each(|served| reader.set_served(served.clone()));
        reader.set_serial(true);
        Some(reader)
    }

    fn with_map(map: ReaderMap, inode: u64, hints: BorrowedFd, is_client: bool) -> Result<ShardReader, OwnError> {
        let (bytes, inodes) = (map.bytes(), [inode, object_inode(hints)?]);
        let samples = Samples::map(hints, rings_at(|field| map.load(field)))?;
        let own = presence::reopen(hints).ok();
        let own = own.as_ref().map(AsFd::as_fd);
        let mut hints = Hints::attach(own.unwrap_or(hints), bytes - map.load(header::INDEX_BASE)).map_err(OwnError::Layout)?;
        hints.place_heap_marks(crate::hints::mark_at(map.load(header::INDEX_BASE), map.load(header::HEAP_BASE)));
        Ok(ShardReader {
            registration: Registration::new(own, hints.map(), is_client),
            draws: AtomicU64::new(crate::entropy::random_u64()),
            seed: map.load(header::HASH_SEED),
            map: Region::new(map),
            hints,
            samples,
            countdown: Countdown::new(crate::entropy::random_u64()),
            served: None,
            state_mask: u64::MAX,
            inodes,
        })
    }

    /// Answer only for these slots.
    pub fn set_served(&mut self, served: ServedSlots) {
        (self.served, self.state_mask) = (Some(served), STATE_SERVING_MASK);
    }

    pub fn cluster_region(&self) -> Option<&crate::memory::Pages> {
        self.served.as_ref().map(ServedSlots::region)
    }

    /// Promise that the lookups of commands never overlap, which makes them cheaper, or take that back.
    pub fn set_serial(&self, is_serial: bool) {
        self.registration.set_serial(self.hints.map(), is_serial);
    }

    #[inline(always)]
    fn enter_command(&self) -> Lookup<'_> {
        self.map.guarded(self.registration.enter_command(self.hints.map()))
    }

    /// For any thread at any time. A walk enters once for each bucket, so it never holds up a grace period for long.
    #[inline]
    pub fn enter(&self) -> Lookup<'_> {
        self.map.guarded(self.registration.enter(self.hints.map()))
    }

    pub fn header(&self, field: u64) -> u64 {
        self.map.load(field)
    }

    /// The Unix time by which its keys expire.
    #[inline]
    pub fn time_ms(&self) -> u64 {
        time_ms(self.map.load(header::FIXED_MS))
    }

    /// As `header`; what the owner wrote before this field is seen afterwards.
    #[inline]
    pub fn header_acquire(&self, field: u64) -> u64 {
        self.map.word(field).load(Ordering::Acquire)
    }

    #[inline]
    pub fn state(&self) -> IndexState {
        IndexState(self.map.word(header::INDEX_STATE).load(Ordering::Acquire))
    }

    /// What the index takes without its overflow buckets, which go with the keys.
    pub fn index_bytes(&self) -> u64 {
        self.state().buckets() * BUCKET_BYTES
    }

    /// The key's hash in this shard.
    #[inline]
    pub fn hash(&self, key: &[u8]) -> u64 {
        xxh3_64_with_seed(key, self.seed)
    }

    /// As `Route::read`.
    #[inline]
    pub fn read<T>(&self, key: &[u8], copy: impl FnMut(&ReaderMap, Glimpse) -> T) -> Result<Option<T>, Unread> {
        self.route().read(key, copy)
    }

    /// A command's lookup; `IS_USE`: it leaves a mark for eviction. With its ticket the caller can check that several keys belong together (`moment.rs`).
    #[inline]
    fn read_ticketed<T, const IS_USE: bool>(
        &self,
        slot: Option<u16>,
        hash: u64,
        key: &[u8],
        copy: impl FnMut(&ReaderMap, Glimpse) -> T,
    ) -> Result<(Option<T>, Ticket), Unread> {
        if IS_USE && self.map.load(header::MARK_MODE) != crate::hints::MARK_NONE {
            // The marks are a cache miss of their own, which can overlap with the bucket's.
            self.hints.prefetch(crate::hints::mark_at(0, self.state().bucket_of(hash) * BUCKET_BYTES));
        }
        let lookup = self.enter_command();
        let (found, ticket) = self.find_served(&lookup, slot, hash, key, copy)?;
        let value = found.map(|(value, place)| {
            if IS_USE {
                self.touch(&lookup, place);
            }
            value
        });
        drop(lookup);
        self.sample(hash, key, value.is_some());
        Ok((value, ticket))
    }

    /// As `find`, of a live entry. Hit or miss, the node must have served the slot from before the lookup until after it.
    #[inline]
    fn find_served<T>(
        &self,
        lookup: &Lookup,
        slot: Option<u16>,
        hash: u64,
        key: &[u8],
        copy: impl FnMut(&ReaderMap, Glimpse) -> T,
    ) -> Result<(Option<(T, u64)>, Ticket), Unread> {
        let served_serial = self.served_serial();
        if !self.serves(served_serial, slot, key) {
            return Err(self.unserved());
        }
        let (found, ticket) = self.find::<T, true>(lookup, hash, key, copy)?;
        if self.served_serial() != served_serial {
            return Err(Unread::Busy);
        }
        Ok((found, Ticket { served_serial, ..ticket }))
    }

    /// The caller of a retired region has to attach again: the next one may serve the slot.
    #[cold]
    fn unserved(&self) -> Unread {
        if self.is_retired() { Unread::Retired } else { Unread::Busy }
    }

    #[inline]
    pub fn is_retired(&self) -> bool {
        self.map.load(header::STATE) & STATE_SERVING_MASK != STATE_SERVING
    }

    /// The same for a command, which must not read a sharded node without checking its slots.
    #[inline]
    pub fn is_retired_for_commands(&self) -> bool {
        self.map.load(header::STATE) & self.state_mask != STATE_SERVING
    }

    /// The region is retired, or some keys have intents.
    #[cold]
    fn look_closer<const LIVE: bool>(&self, hash: u64) -> Result<(), Unread> {
        if self.is_retired() || LIVE && self.is_retired_for_commands() {
            return Err(Unread::Retired);
        }
        if LIVE {
            self.await_intent(hash)?;
        }
        Ok(())
    }

    /// Wait while a key is being written together with others: some microseconds, in which most groups are linked.
    #[cold]
    fn await_intent(&self, hash: u64) -> Result<(), Unread> {
        let word = self.map.word(header::INTENTS + intents::word_of(hash) as u64 * WORD);
        for attempt in 0..SPINS {
            if !intents::is_set(word, hash) {
                return Ok(());
            }
            self.wait(attempt);
        }
        Err(Unread::Busy)
    }

    /// Whether every key has an intent, as during a sweep.
    pub fn is_closed(&self) -> bool {
        let word = |number: usize| self.map.load(header::INTENTS + number as u64 * WORD);
        self.has_intents() && intents::Intents::of(word) == intents::Intents::ALL
    }

    #[inline]
    fn has_intents(&self) -> bool {
        intents::flag(self.map.word(header::READER_FLAGS)) != 0
    }

    /// Whether the answer to a lookup would still be the same.
    #[inline]
    fn holds(&self, hash: u64, ticket: Ticket) -> bool {
        let is_current = |state: IndexState| state.flush_epoch() == ticket.flush_epoch && state.bucket_of(hash) == ticket.bucket;
        let lookup = self.enter_command();
        // A bucket that was merged since the lookup may be a hole by now.
        is_current(self.state())
            && bucket::validate(lookup.word(self.map.bucket_at(ticket.bucket)), ticket.version)
            && self.served_serial() == ticket.served_serial
            && is_current(self.state())
    }

    /// As `read`, but the entry as it is: also past its deadline, also a tombstone; and it counts as no access.
    pub fn read_raw<T>(&self, key: &[u8], copy: impl FnMut(&ReaderMap, Glimpse) -> T) -> Result<Option<T>, Unread> {
        let (found, _) = self.find::<T, false>(&self.enter(), self.hash(key), key, copy)?;
        Ok(found.map(|(value, _)| value))
    }

    /// What `copy` made of the key's entry, with the place of its word. `LIVE`: only of one that a command would find.
    #[inline]
    fn find<T, const LIVE: bool>(
        &self,
        lookup: &Lookup,
        hash: u64,
        key: &[u8],
        mut copy: impl FnMut(&ReaderMap, Glimpse) -> T,
    ) -> Result<(Option<(T, u64)>, Ticket), Unread> {
        for attempt in 0..SPINS + YIELDS {
            if attempt > 0 {
                self.wait(attempt);
            }
            let state = self.state();
            let mask = if LIVE { self.state_mask } else { STATE_SERVING_MASK };
            let is_special = (self.map.load(header::STATE) & mask) ^ STATE_SERVING | intents::flag(self.map.word(header::READER_FLAGS));
            if is_special != 0 {
                self.look_closer::<LIVE>(hash)?;
            }
            let bucket = state.bucket_of(hash);
            let Some(reading) = lookup.begin_reading(state, bucket) else {
                continue;
            };
            let has_key = |Glimpse { offset, meta }, _| {
                meta.key_bytes() == key.len() as u64 && lookup.equals(offset.at() + meta.key_at(), key)
            };
            let Ok(found) = reading.search(|word| word.tag() == tag_of(hash), has_key) else {
                continue;
            };
            let answer = match found {
                Some((glimpse, place)) if !LIVE || glimpse.is_live(lookup) => Some((copy(lookup, glimpse), place)),
                _ => None,
            };
            if !reading.is_unchanged() {
                if found.is_some_and(|(glimpse, _)| glimpse.meta.value_bytes() >= SLOW_TO_READ_BYTES) {
                    self.hints.ask_for_time(bucket);
                }
                continue;
            }
            let after = self.state();
            if after != state && (after.flush_epoch() != state.flush_epoch() || after.bucket_of(hash) != bucket) {
                continue;
            }
            let ticket = Ticket {
                bucket,
                version: reading.version,
                flush_epoch: state.flush_epoch(),
                served_serial: 0,
            };
            return Ok((answer, ticket));
        }
        Err(Unread::Busy)
    }

    #[cold]
    fn wait(&self, attempt: u32) {
        self.hints.count(self.registration.place(), hints::CLIENT_RETRIES, 1);
        if attempt < SPINS {
            std::hint::spin_loop();
        } else {
            std::thread::yield_now();
        }
    }

    /// Marks go back to the system with their buckets, so this is part of the lookup.
    #[inline]
    fn touch(&self, _: &Lookup, word_at: u64) {
        let mode = self.map.load(header::MARK_MODE);
        if mode != crate::hints::MARK_NONE {
            let (clock, factor) = (self.map.load(header::MARK_CLOCK), self.map.load(header::LFU_LOG_FACTOR));
            self.hints
                .touch(self.map.mark_at(word_at), self.registration.place(), mode, clock, factor, || self.random());
        }
    }

    #[inline]
    pub fn count(&self, hit: bool) {
        self.count_many(hit, 1);
    }

    #[inline]
    pub fn count_many(&self, hit: bool, amount: u64) {
        self.hints
            .count(self.registration.place(), if hit { hints::CLIENT_HITS } else { hints::CLIENT_MISSES }, amount);
    }

    /// A number that changes from call to call. Threads may get the same one.
    pub fn random(&self) -> u64 {
        // A Weyl sequence, mixed (the finaliser of SplitMix64, Steele et al. 2014). The place sets forked children apart.
        let next = self.draws.load(Ordering::Relaxed).wrapping_add(0x9e37_79b9_7f4a_7c15);
        self.draws.store(next, Ordering::Relaxed);
        let next = next ^ self.registration.place() << 40;
        let mixed = (next ^ next >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed ^ mixed >> 27
    }

    pub fn index_state(&self) -> IndexState {
        self.state()
    }

    /// Keys and kinds of one bucket's live entries, consistent. None: the bucket does not exist in the state that is in force.
    pub fn bucket_keys(&self, bucket: u64) -> Result<Vec<(Vec<u8>, u8)>, Unread> {
        let lookup = self.enter();
        for attempt in 0..SPINS + YIELDS {
            if attempt > 0 {
                self.wait(attempt);
            }
            if self.is_retired() {
                return Err(Unread::Retired);
            }
            let state = self.state();
            if bucket >= state.buckets() {
                return Ok(Vec::new());
            }
            let Some(reading) = lookup.begin_reading(state, bucket) else {
                continue;
            };
            let Ok(keys) = live_keys(&lookup, reading) else { continue };
            if reading.is_unchanged() && self.state() == state {
                return Ok(keys);
            }
        }
        Err(Unread::Busy)
    }
}

fn live_keys(map: &ReaderMap, reading: Reading) -> Result<Vec<(Vec<u8>, u8)>, ()> {
    let mut keys = Vec::new();
    reading.visit_all(
        |word| !word.is_tombstone(),
        |glimpse, _| {
            if !glimpse.meta.is_part() && glimpse.is_live(map) {
                keys.push((glimpse.key(map), glimpse.meta.kind_code()));
            }
        },
    )?;
    Ok(keys)
}

impl Drop for ShardReader {
    fn drop(&mut self) {
        self.registration.end(self.hints.map());
    }
}
