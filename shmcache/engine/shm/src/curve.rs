//! Small LRU caches that predict a shard's misses at other sizes, from its traced accesses (`samples.rs`).
//!
//! The accesses of one key in 2^level, chosen by hash, go through caches with that share of the memory. The level rises
//! when there are too many keys. After SHARDS and miniature simulations (Waldspurger et al., FAST 2015 and ATC 2017).

use crate::samples::{Sample, LEVELS};
use hashlink::LinkedHashMap;

/// The modelled sizes, in percent of the present one.
pub const PERCENTS: [u64; 5] = [80, 100, 120, 150, 200];

#[derive(Clone, Copy)]
struct Entry {
    /// 0: the real cache does not have it.
    bytes: u64,
    deadline: f64,
    /// The real cache has just missed the key.
    was_missed: bool,
}

/// Scaled up to all keys.
#[derive(Default, Clone, Copy)]
pub struct Counts {
    pub misses: u64,
    pub assumed_misses: u64,
    pub assumed_hits: u64,
}

/// It starts empty beside a real cache that does not. Until it is full, an unknown key fares as it really did.
#[derive(Default)]
pub struct Cache {
    room_bytes: u64,
    used_bytes: u64,
    entries: LinkedHashMap<u64, Entry>,
    pub is_warm: bool,
    pub counts: Counts,
}

impl Cache {
    pub fn keys(&self) -> usize {
        self.entries.len()
    }

    fn read(&mut self, key: u64, real: Entry, now: f64, weight: u64) {
        match self.entries.to_back(&key) {
            Some(entry) if entry.deadline > now => {
                entry.was_missed |= real.bytes == 0;
                return;
            }
            None if !self.is_warm && real.bytes != 0 => self.counts.assumed_hits += weight,
            None if !self.is_warm => {
                self.counts.misses += weight;
                self.counts.assumed_misses += weight;
            }
            _ => self.counts.misses += weight,
        }
        self.write(key, real, now);
    }

    fn write(&mut self, key: u64, mut entry: Entry, now: f64) {
        if let Some(old) = self.entries.remove(&key) {
            self.used_bytes -= old.bytes;
            if old.was_missed && old.deadline > now {
                // This cache had the key, so nobody would have loaded it again.
                entry.deadline = old.deadline;
            }
        }
        if entry.bytes == 0 {
            return;
        }
        self.entries.insert(key, entry);
        self.used_bytes += entry.bytes;
        while self.used_bytes > self.room_bytes {
            let (_, oldest) = self.entries.pop_front().expect("some bytes are used");
            self.used_bytes -= oldest.bytes;
            self.is_warm = true;
        }
    }

    fn retain(&mut self, stays: impl Fn(u64, &Entry) -> bool) {
        self.entries.retain(|&key, entry| {
            let stays = stays(key, entry);
            self.used_bytes -= if stays { 0 } else { entry.bytes };
            stays
        });
    }
}

/// A cache for each of `PERCENTS`. Times are seconds on any one clock.
#[derive(Default)]
pub struct ShardModel {
    pub caches: [Cache; PERCENTS.len()],
    pub level: u32,
    pub real_misses: u64,
    pub sampled_reads: u64,
    keys_max: usize,
    /// What the index takes for each key.
    overhead_bytes: u64,
    has_deadlines: bool,
}

impl ShardModel {
    pub fn new(memory_bytes: u64, keys_max: usize, overhead_bytes: u64) -> ShardModel {
        let caches = PERCENTS.map(|percent| Cache { room_bytes: memory_bytes * percent / 100, ..Cache::default() });
        ShardModel { caches, keys_max, overhead_bytes, ..ShardModel::default() }
    }

    /// False if the sample does not belong to this level.
    pub fn feed(&mut self, (key, is_write, entry_bytes, ttl_ms): Sample, now: f64) -> bool {
        if key.leading_zeros() < self.level {
            return false;
        }
        let real = Entry {
            bytes: if entry_bytes == 0 { 0 } else { entry_bytes + self.overhead_bytes },
            deadline: if ttl_ms == 0 { f64::INFINITY } else { now + ttl_ms as f64 / 1000.0 },
            was_missed: false,
        };
        self.has_deadlines |= ttl_ms != 0;
        if is_write {
            self.caches.iter_mut().for_each(|cache| cache.write(key, real, now));
        } else {
            let weight = 1 << self.level;
            self.sampled_reads += 1;
            self.real_misses += if real.bytes == 0 { weight } else { 0 };
            self.caches.iter_mut().for_each(|cache| cache.read(key, real, now, weight));
        }
        if self.largest().keys() > self.keys_max {
            self.halve();
        }
        true
    }

    pub fn largest(&self) -> &Cache {
        &self.caches[PERCENTS.len() - 1]
    }

    /// Follow half as many keys.
    pub fn halve(&mut self) {
        if self.level + 1 < LEVELS as u32 {
            self.level += 1;
            for cache in &mut self.caches {
                cache.room_bytes /= 2;
                cache.retain(|key, _| key.leading_zeros() >= self.level);
            }
        }
    }

    pub fn expire(&mut self, now: f64) {
        if self.has_deadlines {
            self.caches.iter_mut().for_each(|cache| cache.retain(|_, entry| entry.deadline > now));
        }
    }

    /// The real cache was emptied: from here on the model knows all that it holds.
    pub fn flush(&mut self) {
        for cache in &mut self.caches {
            cache.retain(|_, _| false);
            cache.is_warm = true;
        }
    }

    pub fn restart_counts(&mut self) {
        (self.real_misses, self.sampled_reads) = (0, 0);
        self.caches.iter_mut().for_each(|cache| cache.counts = Counts::default());
    }
}
