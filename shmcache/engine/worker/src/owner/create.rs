//! Making a shard's regions, opening those that are there, and changing settings live.

use super::budget::Budget;
use super::collections::large::CompactLimits;
use super::collections::Collections;
use super::evict::Evictor;
use super::group::Group;
use super::marks::FlushMarks;
use super::role::Role;
use super::slots::Slots;
use super::stats::{Counters, Work};
use super::tally::Tally;
use super::together::intents_in;
use super::tombstone::{DEFAULT_TOMBSTONE_LIFE_MS, MAX_TOMBSTONE_LIFE_MS};
use super::{Owner, Recovery};
use crate::commands::slow::{DEFAULT_ENTRIES, DEFAULT_THRESHOLD_US, MAX_ENTRIES};
use crate::deadlines::Deadlines;
use crate::heap::Heap;
use crate::index::{Index, FIRST_LEVEL};
use shm::clock::{now_ms, now_us, Clock};
use shm::entropy::random_u64;
use shm::hints::Hints;
use shm::layout::check::OwnError;
use shm::layout::classes::CLASSES;
use shm::layout::policy::Policy;
use shm::layout::*;
use shm::log::writer::MIN_LOG_BYTES;
use shm::log::LogWriter;
use shm::memory::{format_object, OwnerMap};
use shm::pins::table::Table;
use std::os::fd::BorrowedFd;
use std::time::Instant;

#[derive(Clone, Debug)]
pub struct Options {
    pub memory_bytes: u64,
    /// Address space for the heap: the memory limit can be raised up to this.
    pub capacity_bytes: u64,
    pub log_bytes: u64,
    pub shard: u64,
    pub shards: u64,
    pub is_spread: bool,
    pub policy: Policy,
}

pub const MIN_CAPACITY_BYTES: u64 = 64 << 20;
pub const MAX_CAPACITY_BYTES: u64 = 16 << 40;
pub const MAX_LOG_BYTES: u64 = 1 << 30;
pub const DEFAULT_SAMPLES: u64 = 10;
pub const DEFAULT_LFU_LOG_FACTOR: u64 = 10;
pub const DEFAULT_LFU_DECAY_MS: u64 = 60_000;
/// Least bytes that a key costs: entry, its share of a bucket. Bounds the index by the heap.
const LEAST_KEY_BYTES: u64 = 32;

/// The most pages that the heap takes for a memory limit, with the reserve (`admission.rs`) and a partly filled slab of each class.
/// Otherwise it keeps to a lower bound (`release.rs`).
pub fn page_limit(memory_bytes: u64) -> u64 {
    (memory_bytes + memory_bytes / 8) / PAGE_BYTES + CLASSES as u64 * SLAB_PAGES + EXTENT_PAGES
}

fn max_buckets(capacity_bytes: u64) -> u64 {
    capacity_bytes / LEAST_KEY_BYTES / 4
}

impl Owner {
    /// Format three objects, whatever they held, and own them.
    pub fn create(data: BorrowedFd, hints: BorrowedFd, log: BorrowedFd, options: &Options) -> Result<Owner, OwnError> {
        let begun = Instant::now();
        if options.memory_bytes < MIN_MEMORY_BYTES {
            return Err(OwnError::Setting(format!(
                "memory_bytes is {}, the least is {MIN_MEMORY_BYTES}",
                options.memory_bytes
            )));
        }
        if options.capacity_bytes < options.memory_bytes || options.capacity_bytes > MAX_CAPACITY_BYTES {
            return Err(OwnError::Setting(format!(
                "capacity_bytes is {}, it must be between memory_bytes and {MAX_CAPACITY_BYTES}",
                options.capacity_bytes
            )));
        }
        if options.log_bytes < MIN_LOG_BYTES || options.log_bytes > MAX_LOG_BYTES || !options.log_bytes.is_multiple_of(PAGE_BYTES)
        {
            return Err(OwnError::Setting(format!(
                "log_bytes is {}, it must be a multiple of {PAGE_BYTES} between {MIN_LOG_BYTES} and {MAX_LOG_BYTES}",
                options.log_bytes
            )));
        }
        let heap_pages = (page_limit(options.capacity_bytes) * PAGE_BYTES).next_multiple_of(EXTENT_BYTES) / PAGE_BYTES;
        let buckets = max_buckets(options.capacity_bytes);
        let page_table_base = header::BYTES;
        let index_base = (page_table_base + heap_pages).next_multiple_of(EXTENT_BYTES);
        let heap_base = (index_base + buckets * BUCKET_BYTES).next_multiple_of(EXTENT_BYTES);
        let region_bytes = heap_base + heap_pages * PAGE_BYTES;
        format_object(data, region_bytes, page_table_base + heap_pages)?;
        let mut map = OwnerMap::new(data, region_bytes)?;
        let log = LogWriter::create(log, options.log_bytes)?;
        let now = now_ms();
        let state = IndexState::new(0, FIRST_LEVEL, 0);
        for (field, value) in [
            (header::LAYOUT_VERSION, LAYOUT_VERSION),
            (header::REGION_BYTES, region_bytes),
            (header::PAGE_TABLE_BASE, page_table_base),
            (header::INDEX_BASE, index_base),
            (header::HEAP_BASE, heap_base),
            // Keys that collide on purpose must not be computable.
            (header::HASH_SEED, random_u64()),
            (header::ELEMENTS, header::ELEMENTS_IN_TREES),
            (header::SHARD, options.shard),
            (header::SHARDS, options.shards),
            (header::IS_SPREAD, options.is_spread.into()),
            (header::CREATED_MS, now),
            (header::INDEX_STATE, state.0),
            (header::HEAP_COMMITTED, heap_base),
            (header::MEMORY_BYTES, options.memory_bytes),
            (header::SAMPLES, DEFAULT_SAMPLES),
            (header::LFU_LOG_FACTOR, DEFAULT_LFU_LOG_FACTOR),
            (header::LFU_DECAY_MS, DEFAULT_LFU_DECAY_MS),
        ] {
            map.store(field, value);
        }
        options.policy.store(&mut map, 0);
        let mut index = Index::new(&map, buckets);
        let hints_fd = hints;
        let mut hints = Hints::create(hints, region_bytes - index_base)?;
        index
            .commit_buckets(&map, &mut hints, state.buckets())
            .map_err(|_| OwnError::NoSpace("no memory for the index".into()))?;
        let mut heap = Heap::new(&map);
        heap.pins = Table::own(&map, hints_fd)?;
        let deadlines = Deadlines::new(now, state.buckets(), true);
        // Last: before this the region is nobody's.
        map.publish(header::MAGIC, MAGIC_DATA);
        let recovery = Recovery {
            created: true,
            clean: true,
            ..Recovery::default()
        };
        let mut owner = Owner::assemble(map, heap, index, hints, log, deadlines, recovery, 0, begun);
        owner.serve();
        Ok(owner)
    }

    #[allow(clippy::too_many_arguments)]
    pub(super) fn assemble(
        map: OwnerMap,
        heap: Heap,
        index: Index,
        hints: Hints,
        log: LogWriter,
        deadlines: Deadlines,
        recovery: Recovery,
        last_stamp: u64,
        begun: Instant,
    ) -> Owner {
        let (evictor, counters) = (Evictor::new(&map, &hints), Counters::load(&map, log.map()));
        let mut owner = Owner {
            heap,
            index,
            hints,
            log,
            role: Role::load(&map),
            slots: Slots::load(&map),
            budget: Budget::load(&map),
            execution: Default::default(),
            deadlines,
            evictor,
            sampling: Default::default(),
            group: None::<Group>,
            told_up_to: u64::MAX,
            prepared: None,
            intents: intents_in(&map),
            peers: None,
            spare_overlay: Default::default(),
            script_flushes: 0,
            scripts: None,
            walk: None,
            now_ms: now_ms(),
            now_us: now_us(),
            clock: Clock::default(),
            last_stamp,
            tally: Tally::load(&map),
            databases: Default::default(),
            collections: Collections::default(),
            id_salt: random_u64(),
            removed: Default::default(),
            hidden: Default::default(),
            leases: super::lease_table::LeaseTable::new(),
            parked: Default::default(),
            invalidations: Default::default(),
            dropped: Default::default(),
            spare_buckets: Vec::new(),
            compact_limits: CompactLimits::default(),
            tombstone_life_ms: match map.load(header::TOMBSTONE_LIFE_MS) {
                0 => DEFAULT_TOMBSTONE_LIFE_MS,
                life => life.min(MAX_TOMBSTONE_LIFE_MS),
            },
            tombstone_bucket: 0,
            flush_marks: FlushMarks::load(&map),
            walked_until_ms: 0,
            pins_reviewed_ms: 0,
            generation: map.load(header::GENERATION) + 1,
            counters,
            work: Work::begin(),
            recovery,
            sweep_failure: None,
            swapped_before: 0,
            libraries: Default::default(),
            map,
        };
        owner.flush_marks.dropped = owner.counters.flush_marks_dropped;
        if owner.is_replica() || !owner.has_one_writer() {
            // A full sync may have begun under a former owner.
            owner.walked_until_ms = owner.now_ms + super::role::stale::STEP_WAIT_MS;
        }
        owner.hints.place_heap_marks(owner.index.mark_at(owner.map.load(header::HEAP_BASE)));
        owner.limit_pages();
        owner.map.store(header::CLEAN, 0);
        owner.map.store(header::OWNER_PID, std::process::id() as u64);
        owner.map.store(header::HEARTBEAT_MS, owner.now_ms);
        if owner.heap.pins.is_some() {
            owner.map.store(header::PINS_GENERATION, owner.generation);
        }
        owner.map.store(header::GENERATION, owner.generation);
        owner.evictor.publish(&mut owner.map);
        owner.publish_gauges();
        owner.recovery.keys = owner.tally.keys;
        owner.recovery.duration_us = begun.elapsed().as_micros() as u64;
        owner
    }

    /// Readers may read: called when recovery is through.
    pub(super) fn serve(&mut self) {
        self.evict_excess_gradually();
        if self.map.load(header::STATE) != STATE_SHARDED {
            self.map.publish(header::STATE, STATE_SERVING);
        }
    }

    pub fn retire(&mut self) {
        self.map.publish(header::STATE, STATE_RETIRED);
    }

    /// A clean stop.
    pub fn close(&mut self) {
        self.publish_figures();
        self.map.publish(header::CLEAN, self.unfinished_sweep().is_none().into());
        self.map.publish(header::OWNER_PID, 0);
    }

    pub fn set_sampling(
        &mut self,
        samples: Option<u64>,
        lfu_log_factor: Option<u64>,
        lfu_decay_ms: Option<u64>,
    ) -> Result<(), String> {
        if let Some(samples) = samples {
            if !(1..=64).contains(&samples) {
                return Err(format!("samples is {samples}, it must be 1 to 64"));
            }
            self.evictor.samples = samples;
        }
        self.evictor.lfu_log_factor = lfu_log_factor.unwrap_or(self.evictor.lfu_log_factor).min(1 << 20);
        self.evictor.lfu_decay_ms = lfu_decay_ms.unwrap_or(self.evictor.lfu_decay_ms);
        self.evictor.publish(&mut self.map);
        Ok(())
    }

    /// What the slow log takes, and later owners' as well: microseconds, entries.
    pub fn set_slow(&mut self, threshold_us: i64, entries: usize) {
        self.map.store(header::SLOW_US, (threshold_us.max(-1) + 2) as u64);
        self.map.store(header::SLOW_ENTRIES, entries as u64 + 2);
    }

    pub fn set_spike_ms(&mut self, ms: u64) {
        self.map.store(header::SPIKE_MS, ms);
    }

    pub fn spike_ms(&self) -> u64 {
        self.map.load(header::SPIKE_MS)
    }

    pub fn slow(&self) -> (i64, usize) {
        let (us, entries) = (self.map.load(header::SLOW_US), self.map.load(header::SLOW_ENTRIES));
        (
            if us == 0 { DEFAULT_THRESHOLD_US } else { us as i64 - 2 },
            if entries == 0 {
                DEFAULT_ENTRIES
            } else {
                (entries as usize).saturating_sub(2).min(MAX_ENTRIES)
            },
        )
    }

    pub fn policy(&self) -> Policy {
        self.evictor.policy
    }

    pub fn samples(&self) -> u64 {
        self.evictor.samples
    }

    /// (Factor, ms between two steps down) of the counters of an LFU policy.
    pub fn lfu(&self) -> (u64, u64) {
        (self.evictor.lfu_log_factor, self.evictor.lfu_decay_ms)
    }
}

pub(super) fn buckets_in(map: &OwnerMap) -> u64 {
    (map.load(header::HEAP_BASE) - map.load(header::INDEX_BASE)) / BUCKET_BYTES
}
