//! The readers' side of a shard: a read-only mapping, no lock, no trust.
//!
//! A lookup holds a ticket of its bucket (see `bucket.rs`), follows words and lengths only inside the committed heap, copies what it wants, and
//! throws the copy away unless the ticket, the flush epoch and, for a miss, the key's bucket are still the same.

pub mod copy;
pub mod digest;
mod large_keys;
pub mod moment;
pub mod route;
pub mod survey;
mod sampling;
pub mod walk;

use crate::bucket;
use crate::clock::now_ms;
use crate::hints::{mark_at, Hints, SLOW_TO_READ_BYTES};
use crate::index::MAX_CHAIN;
use crate::intents;
use crate::layout::*;
use crate::memory::{object_bytes, ReaderMap};
use crate::owner::OwnError;
use crate::presence;
use crate::samples::{rings_at, Countdown, Samples};
use crate::served::ServedSlots;
use crate::sync::Ordering;
use std::os::fd::{AsFd, BorrowedFd};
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
#[derive(Clone, Copy)]
pub struct Ticket {
    bucket: u64,
    version: u64,
    flush_epoch: u16,
    served_serial: u64,
}

/// An entry in the middle of a lookup: nothing is certain yet.
#[derive(Clone, Copy)]
pub struct Glimpse {
    pub offset: Offset,
    pub meta: Meta,
}

pub struct ShardReader {
    map: ReaderMap,
    hints: Hints,
    samples: Samples,
    countdown: Countdown,
    client: u64,
    seed: u64,
    index_base: u64,
    heap_base: u64,
    /// None outside of a cluster.
    served: Option<ServedSlots>,
    /// STATE_SERVING_MASK if there is `served`, else all bits.
    state_mask: u64,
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
        crate::owner::check_header(|at| map.load(at), bytes)?;
        let samples = Samples::map(hints, rings_at(|field| map.load(field)))?;
        let own = presence::reopen(hints).ok();
        let own = own.as_ref().map(AsFd::as_fd);
        let hints = Hints::attach(own.unwrap_or(hints), bytes - map.load(header::INDEX_BASE)).map_err(OwnError::Layout)?;
        let client = if is_client { hints.register_client(own) } else { hints::OBSERVERS_PLACE };
        let (seed, index_base, heap_base) = (
            map.load(header::HASH_SEED),
            map.load(header::INDEX_BASE),
            map.load(header::HEAP_BASE),
        );
        Ok(ShardReader {
            map,
            hints,
            samples,
            countdown: Countdown::new(crate::entropy::random_u64()),
            client,
            seed,
            index_base,
            heap_base,
            served: None,
            state_mask: u64::MAX,
        })
    }

    /// Answer only for these slots.
    pub fn set_served(&mut self, served: ServedSlots) {
        (self.served, self.state_mask) = (Some(served), STATE_SERVING_MASK);
    }

    pub fn header(&self, field: u64) -> u64 {
        self.map.load(field)
    }

    /// As `header`; what the owner wrote before this field is seen afterwards.
    pub fn header_acquire(&self, field: u64) -> u64 {
        self.map.word(field).load(Ordering::Acquire)
    }

    #[inline]
    fn state(&self) -> IndexState {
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

    /// Warm the cache for a lookup: first the bucket, later, when that has come, the entry.
    #[inline]
    pub fn prefetch_bucket(&self, hash: u64) {
        self.map
            .prefetch(self.index_base + self.state().bucket_of(hash) * BUCKET_BYTES);
    }

    #[inline]
    pub fn prefetch_entry(&self, hash: u64) {
        let at = self.index_base + self.state().bucket_of(hash) * BUCKET_BYTES;
        for place in 1..=PLACES as u64 {
            let word = IndexWord(self.map.load(at + place * WORD));
            if word.tag() == tag_of(hash) && !word.is_link() {
                self.map.prefetch(word.offset().at());
                self.map.prefetch(word.offset().at() + BUCKET_BYTES);
            }
        }
    }

    /// As `Route::read`.
    #[inline]
    pub fn read<T>(&self, key: &[u8], copy: impl FnMut(&ReaderMap, Glimpse) -> T) -> Result<Option<T>, Unread> {
        self.route().read(key, copy)
    }

    /// A lookup that counts as an access. With its ticket the caller can check that several keys belong together (`moment.rs`).
    #[inline]
    fn read_ticketed<T>(
        &self,
        slot: Option<u16>,
        hash: u64,
        key: &[u8],
        copy: impl FnMut(&ReaderMap, Glimpse) -> T,
    ) -> Result<(Option<T>, Ticket), Unread> {
        let (found, ticket) = self.find_served(slot, hash, key, copy)?;
        let value = found.map(|(value, place)| {
            self.touch(place);
            value
        });
        self.sample(hash, key, value.is_some());
        Ok((value, ticket))
    }

    /// As `find`, of a live entry. Hit or miss, the node must have served the slot from before the lookup until after it.
    #[inline]
    fn find_served<T>(
        &self,
        slot: Option<u16>,
        hash: u64,
        key: &[u8],
        copy: impl FnMut(&ReaderMap, Glimpse) -> T,
    ) -> Result<(Option<(T, u64)>, Ticket), Unread> {
        let served_serial = self.served_serial();
        if !self.serves(served_serial, slot, key) {
            return Err(self.unserved());
        }
        let (found, ticket) = self.find::<T, true>(hash, key, copy)?;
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
        let version = self.map.word(self.index_base + ticket.bucket * BUCKET_BYTES);
        let holds = bucket::validate(version, ticket.version) && self.served_serial() == ticket.served_serial;
        let state = self.state();
        holds && state.flush_epoch() == ticket.flush_epoch && state.bucket_of(hash) == ticket.bucket
    }

    /// As `read`, but the entry as it is: also past its deadline, also a tombstone; and it counts as no access.
    pub fn read_raw<T>(&self, key: &[u8], copy: impl FnMut(&ReaderMap, Glimpse) -> T) -> Result<Option<T>, Unread> {
        let (found, _) = self.find::<T, false>(self.hash(key), key, copy)?;
        Ok(found.map(|(value, _)| value))
    }

    /// What `copy` made of the key's entry, with the place of its word. `LIVE`: only of one that a command would find.
    #[inline]
    fn find<T, const LIVE: bool>(
        &self,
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
            let version = self.index_base + bucket * BUCKET_BYTES;
            let Some(begun) = bucket::begin_read(self.map.word(version)) else {
                continue;
            };
            let Ok(found) = self.search(version, hash, key) else {
                continue;
            };
            let answer = match found {
                Some((glimpse, place)) if !LIVE || self.is_live(glimpse) => Some((copy(&self.map, glimpse), place)),
                _ => None,
            };
            if !bucket::validate(self.map.word(version), begun) {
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
                version: begun,
                flush_epoch: state.flush_epoch(),
                served_serial: 0,
            };
            return Ok((answer, ticket));
        }
        Err(Unread::Busy)
    }

    #[inline]
    fn deadline_of(&self, glimpse: Glimpse) -> u64 {
        self.map.deadline(glimpse.offset, glimpse.meta)
    }

    #[inline]
    fn is_live(&self, glimpse: Glimpse) -> bool {
        let deadline = self.deadline_of(glimpse);
        glimpse.meta.kind_code() != TOMBSTONE_CODE && (deadline == 0 || deadline > now_ms())
    }

    #[cold]
    fn wait(&self, attempt: u32) {
        self.hints.count(self.client, hints::CLIENT_RETRIES);
        if attempt < SPINS {
            std::hint::spin_loop();
        } else {
            std::thread::yield_now();
        }
    }

    /// The entry in this chain and the place of its word, by what can be seen just now. Err: what is seen cannot be.
    #[inline]
    fn search(&self, version: u64, hash: u64, key: &[u8]) -> Result<Option<(Glimpse, u64)>, ()> {
        let tag = tag_of(hash);
        let mut span = Span::of_bucket(version);
        for _ in 0..MAX_CHAIN {
            for word_at in span.places() {
                let word = IndexWord(self.map.load(word_at));
                if word.tag() == tag && word.is_entry() {
                    let offset = word.offset();
                    let meta = self.meta_at(offset)?;
                    if meta.key_bytes() == key.len() as u64 && self.map.equals(offset.at() + meta.key_at(), key) {
                        return Ok(Some((Glimpse { offset, meta }, word_at)));
                    }
                }
            }
            let Some(next) = self.overflow_after(span)? else { return Ok(None) };
            span = next;
        }
        Err(())
    }

    /// The next bucket of a chain. Err: it lies outside the heap.
    #[inline(always)]
    fn overflow_after(&self, span: Span) -> Result<Option<Span>, ()> {
        let Some(offset) = IndexWord(self.map.load(span.last_at)).linked() else {
            return Ok(None);
        };
        self.inside(offset, offset.bucket_bytes())?;
        Ok(Some(Span::of_overflow(offset)))
    }

    #[inline]
    fn inside(&self, offset: Offset, bytes: u64) -> Result<(), ()> {
        let end = self.map.load(header::HEAP_COMMITTED).min(self.map.bytes());
        if offset.at() >= self.heap_base && offset.at() + bytes <= end {
            Ok(())
        } else {
            Err(())
        }
    }

    /// Meta word of an entry that lies, by its own account, inside the heap.
    #[inline]
    fn meta_at(&self, offset: Offset) -> Result<Meta, ()> {
        self.inside(offset, offset.header_bytes())?;
        let meta = self.map.meta(offset);
        if meta.value_bytes() > MAX_VALUE_BYTES as u64 {
            return Err(());
        }
        self.inside(offset, meta.entry_bytes())?;
        Ok(meta)
    }

    #[inline]
    fn touch(&self, word_at: u64) {
        let mode = self.map.load(header::MARK_MODE);
        if mode != crate::hints::MARK_NONE {
            let (clock, factor) = (self.map.load(header::MARK_CLOCK), self.map.load(header::LFU_LOG_FACTOR));
            self.hints
                .touch(mark_at(self.index_base, word_at), self.client, mode, clock, factor, || self.random());
        }
    }

    #[inline]
    pub fn count(&self, hit: bool) {
        self.hints
            .count(self.client, if hit { hints::CLIENT_HITS } else { hints::CLIENT_MISSES });
    }

    pub fn random(&self) -> u64 {
        self.hints.random(self.client)
    }

    pub fn index_state(&self) -> IndexState {
        self.state()
    }

    /// Keys and kinds of one bucket's live entries, consistent. None: the bucket does not exist in the state that is in force.
    pub fn bucket_keys(&self, bucket: u64) -> Result<Vec<(Vec<u8>, u8)>, Unread> {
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
            let version = self.index_base + bucket * BUCKET_BYTES;
            let Some(ticket) = bucket::begin_read(self.map.word(version)) else {
                continue;
            };
            let Ok(keys) = self.collect(version) else { continue };
            if bucket::validate(self.map.word(version), ticket) && self.state() == state {
                return Ok(keys);
            }
        }
        Err(Unread::Busy)
    }

    fn collect(&self, version: u64) -> Result<Vec<(Vec<u8>, u8)>, ()> {
        let mut keys = Vec::new();
        let mut span = Span::of_bucket(version);
        for _ in 0..MAX_CHAIN {
            for word_at in span.places() {
                let word = IndexWord(self.map.load(word_at));
                if word.is_entry() && !word.is_tombstone() {
                    let meta = self.meta_at(word.offset())?;
                    if meta.key_bytes() > MAX_KEY_BYTES as u64 {
                        return Err(());
                    }
                    if !meta.is_part()
                        && self.is_live(Glimpse {
                            offset: word.offset(),
                            meta,
                        })
                    {
                        let mut key = vec![0; meta.key_bytes() as usize];
                        self.map.read(word.offset().at() + meta.key_at(), &mut key);
                        keys.push((key, meta.kind_code()));
                    }
                }
            }
            let Some(next) = self.overflow_after(span)? else { return Ok(keys) };
            span = next;
        }
        Err(())
    }
}

impl Drop for ShardReader {
    fn drop(&mut self) {
        self.hints.release_client(self.client);
    }
}
