//! The figures of a shard. Counters stand in the region's header page as well, so that the next owner goes on from there and nobody sees one fall:
//! they are written at each tick, and before they are told to anybody.

use super::Owner;
use protocol::table::FAMILIES;
use shm::hints::ClientTotals;
use shm::layout::{header, Meta, Offset, WORD};
use shm::log::tailer::tailers;
use shm::log::{summary, waiting};
use shm::memory::OwnerMap;
use std::time::{Duration, Instant};

/// Buckets to look into for the mean time to live, and keys that are enough.
const TTL_BUCKETS: u64 = 256;
const TTL_KEYS: u64 = 64;

/// Of all owners that the region has had.
#[derive(Default)]
pub struct Counters {
    pub hits: u64,
    pub misses: u64,
    pub expired: u64,
    pub evicted: u64,
    pub commands: u64,
    pub batches: u64,
    pub errors: u64,
    pub compactions: u64,
    /// Deletions that were forgotten before their time, or not remembered at all, for want of memory.
    pub tombstones_dropped: u64,
    pub flush_marks_dropped: u64,
    /// Time in which the owner did not wait for work.
    pub busy_ns: u64,
    /// Commands that took longer than the slow log's threshold.
    pub slow: u64,
    /// Messages that the worker received, and those that it refused as a whole.
    pub messages: u64,
    pub refused: u64,
    /// Gauge: when the clock of the marks was turned last, unix ms.
    pub tick_began_ms: u64,
    /// Gauge: how long the latest evicted entries had not been used, on average.
    pub eviction_age_ms: u64,
    /// Gauge: the most memory that was in use.
    pub peak_bytes: u64,
    /// FLUSHALL and FLUSHDB.
    pub flushes: u64,
    /// Grows when a write is refused for lack of memory.
    pub out_of_memory: u64,
    /// New keys that had been evicted recently; only `allkeys-density` counts them.
    pub refaults: u64,
    /// Memory that went back to the system.
    pub released_bytes: u64,
    /// Gauges: see `release.rs`.
    pub taken_bytes: u64,
    pub releasable_bytes: u64,
    pub held_bytes: u64,
    pub release_blocked: u64,
    /// Gauge: the limit, or what writes may use while a lowered one is being reached.
    pub ceiling_bytes: u64,
    /// Gauge: the keys of waiting writes, which are not evicted (`operands.rs`).
    pub spared_bytes: u64,
    /// Gauges: see `private_memory.rs`.
    pub private_bytes: u64,
    pub tolerated_bytes: u64,
    /// Commands that ran in a transaction which locked other shards.
    pub cross_commands: u64,
    /// Gauge: the part of the pool that statistics add to the limit (`budget/pool.rs`).
    pub pool_bytes: u64,
    /// Expired hash fields, and the commands that scripts have called. The log's header keeps these two (`summary.rs`).
    pub expired_subkeys: u64,
    pub script_calls: u64,
    /// How many records of expiries this worker has logged.
    pub expiry_records: u64,
    /// Executed commands by family.
    pub families: [u64; FAMILIES.len()],
}

const _: () = assert!(FAMILIES.len() as u64 <= header::FAMILY_COUNT);

impl Counters {
    /// As the owner before has left them.
    pub fn load(map: &OwnerMap, log: &shm::memory::SharedMap) -> Counters {
        let mut counters = Counters::default();
        [counters.expired_subkeys, counters.script_calls] = summary::COUNTS.load(log);
        for (at, (_, word)) in counters.words().into_iter().enumerate() {
            *word = map.load(header::FIGURES + at as u64 * WORD);
        }
        for (at, count) in counters.families.iter_mut().enumerate() {
            *count = map.load(header::FAMILY_CALLS + at as u64 * WORD);
        }
        counters
    }

    #[inline]
    pub fn count_script_calls(&mut self, calls: u64) {
        self.commands += calls;
        self.script_calls += calls;
    }

    fn publish(&mut self, map: &mut OwnerMap) {
        for (at, (_, word)) in self.words().into_iter().enumerate() {
            map.store(header::FIGURES + at as u64 * WORD, *word);
        }
        for (at, count) in self.families.iter().enumerate() {
            map.store(header::FAMILY_CALLS + at as u64 * WORD, *count);
        }
    }

    /// In the order of the header's words, which is for ever: new ones come last.
    fn words(&mut self) -> [(&'static str, &mut u64); 31] {
        [
            ("hits", &mut self.hits),
            ("misses", &mut self.misses),
            ("expired", &mut self.expired),
            ("evicted", &mut self.evicted),
            ("commands", &mut self.commands),
            ("batches", &mut self.batches),
            ("errors", &mut self.errors),
            ("compactions", &mut self.compactions),
            ("tombstones_dropped", &mut self.tombstones_dropped),
            ("flush_marks_dropped", &mut self.flush_marks_dropped),
            ("busy_ns", &mut self.busy_ns),
            ("slow", &mut self.slow),
            ("messages", &mut self.messages),
            ("refused", &mut self.refused),
            ("tick_began_ms", &mut self.tick_began_ms),
            ("eviction_age_ms", &mut self.eviction_age_ms),
            ("peak_bytes", &mut self.peak_bytes),
            ("flushes", &mut self.flushes),
            ("out_of_memory", &mut self.out_of_memory),
            ("refaults", &mut self.refaults),
            ("released_bytes", &mut self.released_bytes),
            ("taken_bytes", &mut self.taken_bytes),
            ("releasable_bytes", &mut self.releasable_bytes),
            ("held_bytes", &mut self.held_bytes),
            ("release_blocked", &mut self.release_blocked),
            ("ceiling_bytes", &mut self.ceiling_bytes),
            ("spared_bytes", &mut self.spared_bytes),
            ("private_bytes", &mut self.private_bytes),
            ("tolerated_bytes", &mut self.tolerated_bytes),
            ("cross_commands", &mut self.cross_commands),
            ("pool_bytes", &mut self.pool_bytes),
        ]
    }
}

/// The figures that a header holds, by name.
pub fn figures_in(load: impl Fn(u64) -> u64) -> Vec<(&'static str, u64)> {
    let mut names = Counters::default();
    let words = names.words().into_iter().enumerate();
    words
        .map(|(at, (name, _))| (name, load(header::FIGURES + at as u64 * WORD)))
        .collect()
}

/// How much of its time an owner works: all of it, but for what the caller says that it has waited.
pub struct Work {
    since: Instant,
    waited: Duration,
}

impl Work {
    pub fn begin() -> Work {
        Work {
            since: Instant::now(),
            waited: Duration::ZERO,
        }
    }

    #[inline]
    pub fn wait(&mut self, time: Duration) {
        self.waited += time;
    }

    /// Since the last call.
    fn take_ns(&mut self) -> u64 {
        let Work { since, waited } = std::mem::replace(self, Work::begin());
        (self.since - since).saturating_sub(waited).as_nanos() as u64
    }
}

/// All of it at one moment.
pub struct Stats {
    pub keys: u64,
    pub expires: u64,
    /// Too low while the shard is rebuilding.
    pub databases: shm::databases::Counts,
    /// What keys with a deadline have left, on average; an estimate.
    pub mean_ttl_ms: u64,
    pub tombstones: u64,
    pub parts: u64,
    pub flush_marks: u64,
    pub used_bytes: u64,
    pub memory_bytes: u64,
    pub heap_used_bytes: u64,
    pub heap_committed_bytes: u64,
    pub heap_free_page_bytes: u64,
    pub index_bytes: u64,
    pub hints_bytes: u64,
    pub log_bytes: u64,
    pub log_head: u64,
    pub log_seq: u64,
    pub last_stamp: u64,
    pub buckets: u64,
    pub clients: ClientTotals,
    pub tailers: Vec<(String, u64, u64, u64)>,
}

impl Owner {
    /// Memory of an entry, with the room that it has to grow.
    pub fn entry_taken_bytes(&self, offset: Offset, meta: Meta) -> u64 {
        self.heap.taken(offset, meta.entry_bytes())
    }

    /// True while the walk after an attach is under way: keys and memory are estimates.
    pub fn is_rebuilding(&self) -> bool {
        self.walk.is_some()
    }

    /// Gauges and counters, for other processes and the next owner.
    pub fn publish_figures(&mut self) {
        self.publish_gauges();
        self.map.store(header::EXPIRES, self.tally.expires);
        self.counters.busy_ns += self.work.take_ns();
        (self.counters.taken_bytes, self.counters.releasable_bytes) = (self.taken_bytes(), self.releasable_bytes());
        (self.counters.held_bytes, self.counters.release_blocked) = (self.held_bytes(), self.is_release_blocked().into());
        self.counters.pool_bytes = self.part_of_pool();
        self.counters.ceiling_bytes = self.ceiling_bytes().max(self.nominal_bytes());
        self.counters.spared_bytes = self.spared_bytes();
        (self.counters.private_bytes, self.counters.tolerated_bytes) = (self.private_bytes(), self.tolerated_bytes());
        self.counters.flush_marks_dropped = self.flush_marks.dropped;
        self.counters.publish(&mut self.map);
    }

    #[inline]
    pub(super) fn summarize_gauges(&mut self, used_bytes: u64) {
        self.counters.peak_bytes = self.counters.peak_bytes.max(used_bytes);
        let [keys, expires] = if self.is_sharded() { self.served_keys() } else { [self.tally.keys, self.tally.expires] };
        let (heap, Counters { peak_bytes, hits, misses, expired, evicted, .. }) = (&self.heap, &self.counters);
        let (in_heap, committed, free, index) = (heap.used_bytes(), heap.committed_bytes(), heap.free_page_bytes(), self.index.used_bytes());
        summary::GAUGES.store(self.log.map(), [keys, expires, used_bytes, *peak_bytes, in_heap, committed, free, index, *hits, *misses, *expired, *evicted]);
        summary::COUNTS.store(self.log.map(), [self.counters.expired_subkeys, self.counters.script_calls]);
    }

    #[inline]
    pub(crate) fn summarize_scripts(&mut self) {
        let figures = self.scripts.as_mut().map(|scripts| scripts.figures().map(|(_, value)| value as u64));
        summary::OF_SCRIPTS.store(self.log.map(), figures.unwrap_or_default());
    }

    /// Complete the summary, after a tick.
    pub(super) fn summarize(&mut self) {
        self.summarize_scripts();
        let ([user_ms, system_ms], ttl_ms) = (shm::system::cpu_ms(), self.mean_ttl_ms());
        let deadline_ms = if self.tally.expires == 0 { 0 } else { self.now_ms.saturating_add(ttl_ms) };
        summary::OF_TICKS.store(self.log.map(), [self.hints.committed_bytes(), user_ms, system_ms, deadline_ms]);
        summary::GENERATION.store(self.log.map(), [self.generation()]);
    }

    /// It takes two system calls for each of them.
    pub fn living_clients(&self) -> u64 {
        self.hints.living_clients()
    }

    /// Published at once, so that an observer who misses the keys also sees the cause.
    pub fn count_flush(&mut self) {
        self.counters.flushes += 1;
        self.counters.publish(&mut self.map);
    }

    /// From some buckets all over the index.
    fn mean_ttl_ms(&self) -> u64 {
        let buckets = self.index.state.buckets();
        let (mut seen, mut left_ms) = (0, 0u64);
        for probe in 0..TTL_BUCKETS.min(buckets) {
            if self.tally.expires == 0 || seen >= TTL_KEYS {
                break;
            }
            // Others each time.
            let bucket = (probe * buckets / TTL_BUCKETS.min(buckets) + self.now_ms) % buckets;
            self.index.for_each(&self.map, bucket, |_, word| {
                if word.has_deadline() && !word.is_tombstone() && !word.is_part() {
                    seen += 1;
                    left_ms = left_ms.saturating_add(self.map.stored_deadline(word.offset()).saturating_sub(self.now_ms));
                }
            });
        }
        left_ms / seen.max(1)
    }

    pub fn stats(&self) -> Stats {
        let [keys, expires] = self.served_keys();
        Stats {
            keys,
            expires,
            databases: self.served_databases(),
            mean_ttl_ms: self.mean_ttl_ms(),
            tombstones: self.tally.tombstones,
            parts: self.tally.parts,
            flush_marks: self.flush_marks.count(),
            used_bytes: self.used_bytes(),
            memory_bytes: self.share_bytes(),
            heap_used_bytes: self.heap.used_bytes(),
            heap_committed_bytes: self.heap.committed_bytes(),
            heap_free_page_bytes: self.heap.free_page_bytes(),
            index_bytes: self.index.used_bytes(),
            hints_bytes: self.hints.committed_bytes(),
            log_bytes: self.log.ring_bytes(),
            log_head: self.log.head(),
            log_seq: self.log.seq,
            last_stamp: self.last_stamp,
            buckets: self.index.state.buckets(),
            clients: self.hints.clients(),
            tailers: tailers(self.log.map()),
        }
    }

    /// Whether a tailer sleeps and is to be woken.
    #[inline]
    pub fn wakes_tailers(&self) -> bool {
        self.log.head() != self.told_up_to && waiting::is_anyone(self.log.map())
    }

    /// Names of the tailers that sleep and now have something to read: to be called after writes, each name comes once per sleep.
    pub fn waiting_tailers(&mut self) -> Vec<String> {
        // Who went to sleep since has read all of it.
        if self.log.head() == self.told_up_to {
            return Vec::new();
        }
        self.told_up_to = self.log.head();
        waiting::take_names(self.log.map())
    }
}
