//! Memory by pattern, counted by a reader in stretches of the hash space (docs/reference/metrics.md). It marks no key as used.
//!
//! A large collection's elements count where the walk meets its head, so a sample need not contain the collection's root.
//! Heads carry only an id; the owner tells the key. The largest collections are not sampled, because one of them can outweigh
//! all other keys. Each stretch counts an equal share of them instead.

mod shapes;

use super::walk::{KeyBuffer, Sight, Visitor};
use super::{ShardReader, Unread};
use crate::layout::classes::{entry_footprint, COLLECTION_BYTES};
use crate::layout::roots::{root_id, FORM_COMPACT, ROOT_BYTES};
use crate::layout::{header, Meta, WORD};
use crate::parts::CollectionId;
use crate::tree::{collection_of_head, Torn};
use crate::{clock, databases, glob, parts};
use shapes::Shapes;
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;

pub const STRETCHES: usize = 64;
/// Upper ends of the classes of TTL and idle time. Two more classes follow: longer, and no TTL.
const SPANS_MS: [u64; 3] = [60_000, 3_600_000, 86_400_000];
const CLASSES: usize = SPANS_MS.len() + 2;
/// A walk pauses after so many buckets, or when it has met parts of so many collections.
const SLICE_BUCKETS: usize = 16_384;
const SLICE_COLLECTIONS: usize = 16_384;
/// Memory for the keys of large collections. Beyond it the smaller collections are forgotten and asked for again.
const KNOWN_BYTES_MAX: usize = 32 << 20;
/// A collection is counted exactly if it has this part of its shard's memory, and the sample's part of it is not tiny.
const EXACT_DIVISOR: u64 = 4096;
const SHARE_BYTES_MIN: u64 = 256;

/// Sums of one group of keys.
pub struct Tally {
    pub keys: [u64; STRETCHES],
    pub bytes: [u64; STRETCHES],
    pub ttl_bytes: [u64; CLASSES],
    pub idle_bytes: [u64; CLASSES],
}

impl Default for Tally {
    fn default() -> Tally {
        Tally {
            keys: [0; STRETCHES],
            bytes: [0; STRETCHES],
            ttl_bytes: [0; CLASSES],
            idle_bytes: [0; CLASSES],
        }
    }
}

impl Tally {
    fn join(&mut self, other: &Tally) {
        let add = |sums: &mut [u64], more: &[u64]| sums.iter_mut().zip(more).for_each(|(sum, more)| *sum += more);
        add(&mut self.keys, &other.keys);
        add(&mut self.bytes, &other.bytes);
        add(&mut self.ttl_bytes, &other.ttl_bytes);
        add(&mut self.idle_bytes, &other.idle_bytes);
    }
}

/// Unix ms; no deadline is 0.
#[derive(Clone, Copy)]
struct Times {
    deadline: u64,
    used: u64,
}

/// One of the largest keys.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Ranked {
    pub bytes: u64,
    pub key: Vec<u8>,
    pub kind: u8,
    pub elements: Option<u64>,
}

/// A large collection.
pub struct Known {
    pub key: Vec<u8>,
    pub kind: u8,
    /// Of its root and the parts that were met.
    pub bytes: u64,
    times: Times,
}

struct Seen {
    key: Range<usize>,
    meta: Meta,
    stamp: u64,
    deadline: u64,
    mark: u8,
    /// The beginning of a collection's value.
    head: [u8; ROOT_BYTES],
    /// If the entry is a head, the memory of its trees.
    tree_bytes: Option<u64>,
}

/// The entries of one bucket.
#[derive(Default)]
struct Bucket {
    buffer: KeyBuffer,
    keys: Vec<u8>,
    entries: Vec<Seen>,
}

impl Visitor for Bucket {
    fn mark(&self) -> usize {
        self.entries.len()
    }

    fn rewind(&mut self, mark: usize) {
        self.entries.truncate(mark);
        self.keys.truncate(self.entries.last().map_or(0, |seen| seen.key.end));
    }

    fn visit(&mut self, sight: &Sight) {
        let (start, meta, mut head) = (self.keys.len(), sight.meta(), [0; ROOT_BYTES]);
        self.keys.extend_from_slice(sight.key(&mut self.buffer));
        if meta.is_collection() {
            sight.value(0, &mut head[..ROOT_BYTES.min(meta.value_bytes() as usize)]);
        }
        let (key, stamp) = (start..self.keys.len(), sight.stamp());
        self.entries.push(Seen {
            key,
            meta,
            stamp,
            deadline: sight.deadline,
            mark: sight.mark(),
            head,
            tree_bytes: sight.head().map(|head| head.bytes),
        });
    }

    fn go_on(&mut self) -> bool {
        false
    }

    fn copies_values(&self) -> bool {
        false
    }
}

/// As MEMORY USAGE counts an entry.
fn footprint(meta: Meta) -> u64 {
    entry_footprint(meta.entry_bytes()) + WORD
}

#[derive(Default)]
pub struct Groups {
    globs: Vec<Vec<u8>>,
    /// By database and number of the glob.
    pub matched: HashMap<(u8, usize), Tally>,
    pub shapes: Shapes,
    /// Entries that have expired or were deleted, and are not freed yet.
    pub dead_bytes: u64,
    stretch: usize,
    now_ms: u64,
}

impl Groups {
    /// False if the key has expired.
    fn count(&mut self, key: &[u8], keys: u64, bytes: u64, times: Times) -> bool {
        let class = |ms: u64| SPANS_MS.iter().filter(|&&span| ms >= span).count();
        let ttl = match times.deadline {
            0 => CLASSES - 1,
            deadline if deadline > self.now_ms => class(deadline - self.now_ms - 1),
            _ => {
                self.dead_bytes += bytes;
                return false;
            }
        };
        let add = |tally: &mut Tally| {
            tally.keys[self.stretch] += keys;
            tally.bytes[self.stretch] += bytes;
            tally.ttl_bytes[ttl] += bytes;
            tally.idle_bytes[class(self.now_ms.saturating_sub(times.used))] += bytes;
        };
        let (database, name) = (if databases::has_prefix(key) { key[2] } else { 0 }, databases::bare(key));
        match self.globs.iter().position(|pattern| glob::matches(pattern, name)) {
            Some(number) => add(self.matched.entry((database, number)).or_default()),
            None => self.shapes.count(database, name, add),
        }
        true
    }
}

#[derive(Default)]
pub struct Survey {
    pub groups: Groups,
    /// Parts of collections whose keys are not known.
    pub unnamed: Tally,
    pub entries: u64,
    /// Without large collections.
    pub largest: BTreeSet<Ranked>,
    largest_max: usize,
    /// For each mark, when its tick of the eviction clock began; empty if that is not known.
    ticks_ms: Vec<u64>,
    known: HashMap<CollectionId, Known>,
    known_bytes: usize,
    /// Bytes of the parts that are not counted yet, by collection.
    pending: HashMap<CollectionId, u64>,
    /// What all stretches together count for the shard's largest collections.
    shares: HashMap<CollectionId, u64>,
}

impl Survey {
    pub fn new(globs: Vec<Vec<u8>>, largest_max: usize) -> Survey {
        Survey {
            groups: Groups {
                globs,
                ..Groups::default()
            },
            largest_max,
            ..Survey::default()
        }
    }

    fn times(&self, stamp: u64, deadline: u64, mark: u8) -> Times {
        let mut used = stamp >> 16;
        if self.ticks_ms.len() == 256 {
            used = used.max(self.ticks_ms[mark as usize]);
        }
        Times { deadline, used }
    }

    /// Find the largest collections of a shard, of which the stretches will cover one in `step` entries.
    pub fn begin_shard(&mut self, shard: &ShardReader, step: u64) {
        self.shares.clear();
        if step <= 1 || shard.header(header::PARTS) == 0 {
            return;
        }
        let share_min = (shard.header(header::USED_BYTES) / EXACT_DIVISOR / step).max(SHARE_BYTES_MIN);
        // After an error, the remaining collections are sampled like all others.
        let _ = shard.each_head(|pages, glimpse, head| {
            if head.bytes / step >= share_min {
                let key = glimpse.key(pages.lookup);
                pages.reading.confirm().map_err(|()| Torn)?;
                self.shares.insert(collection_of_head(&key), head.bytes / step);
            }
            Ok(())
        });
    }

    pub fn begin_stretch(&mut self, stretch: usize, ticks_ms: Vec<u64>) {
        (self.groups.stretch, self.ticks_ms) = (stretch % STRETCHES, ticks_ms);
        let up_to = |bytes: u64, stretches: usize| bytes * stretches as u64 / STRETCHES as u64;
        let share = |bytes| up_to(bytes, stretch + 1) - up_to(bytes, stretch);
        self.pending.extend(self.shares.iter().map(|(&id, &bytes)| (id, share(bytes))));
    }

    /// Count a slice of the entries whose hashes, with reversed bits, lie in `first..=last`. Returns where to go on.
    pub fn walk(&mut self, shard: &ShardReader, first: u64, last: u64) -> Result<Option<u64>, Unread> {
        self.groups.now_ms = clock::now_ms();
        let (mut bucket, mut at) = (Bucket::default(), first);
        for _ in 0..SLICE_BUCKETS {
            bucket.rewind(0);
            at = match shard.walk(at.reverse_bits(), &mut bucket) {
                Err(Unread::Busy) if at != first => break,
                next => next?.reverse_bits(),
            };
            let is_last = at == 0 || at > last;
            for seen in &bucket.entries {
                let key = &bucket.keys[seen.key.clone()];
                if !is_last || shard.hash(key).reverse_bits() <= last {
                    self.count(key, seen);
                }
            }
            if is_last {
                return Ok(None);
            }
            if self.pending.len() >= SLICE_COLLECTIONS {
                break;
            }
        }
        Ok(Some(at))
    }

    fn count(&mut self, key: &[u8], seen: &Seen) {
        self.entries += 1;
        let bytes = footprint(seen.meta) + root_id(&seen.head).map_or(0, |_| COLLECTION_BYTES);
        if seen.meta.is_tombstone() {
            self.groups.dead_bytes += bytes;
        } else if let Some(tree_bytes) = seen.tree_bytes {
            let id = collection_of_head(key);
            *self.pending.entry(id).or_default() += bytes + if self.shares.contains_key(&id) { 0 } else { tree_bytes };
        } else if parts::is_part_key(key) {
            *self.pending.entry(parts::id_in(key)).or_default() += bytes;
        } else if self
            .groups
            .count(key, 1, bytes, self.times(seen.stamp, seen.deadline, seen.mark))
        {
            let has_room = self.largest.len() < self.largest_max;
            if (has_room || self.largest.first().is_some_and(|least| least.bytes < bytes)) && root_id(&seen.head).is_none() {
                let count = u32::from_le_bytes(seen.head[4..8].try_into().expect("four bytes"));
                let elements = (seen.head[0] == FORM_COMPACT).then_some(count as u64);
                self.largest.insert(Ranked {
                    bytes,
                    key: key.to_vec(),
                    kind: seen.meta.kind_code(),
                    elements,
                });
                if self.largest.len() > self.largest_max {
                    self.largest.pop_first();
                }
            }
        }
    }

    /// Count the pending parts of known collections. Returns the ids of the others, which `name` has to be called for.
    pub fn settle(&mut self) -> Vec<CollectionId> {
        self.pending.retain(|id, bytes| {
            let Some(known) = self.known.get_mut(id) else { return true };
            self.groups.count(&known.key, 0, *bytes, known.times);
            known.bytes += *bytes;
            false
        });
        self.pending.keys().copied().collect()
    }

    /// Count the pending parts of a collection. None: it has no key any more.
    pub fn name(&mut self, shard: &ShardReader, id: CollectionId, key: Option<&[u8]>) {
        let lookup = shard.enter();
        let root = key.map(|key| {
            shard.find::<_, false>(&lookup, shard.hash(key), key, |map, root| {
                (root.meta, map.stamp(root.offset), root.deadline(map))
            })
        });
        let Ok(root) = root.transpose() else { return };
        let bytes = self.pending.remove(&id).unwrap_or(0);
        let (Some(key), Some((Some(((meta, stamp, deadline), word_at)), _))) = (key, root) else {
            self.groups.dead_bytes += bytes;
            return;
        };
        let times = self.times(stamp, deadline, shard.hints.mark(shard.map.mark_at(word_at)));
        drop(lookup);
        if self.groups.count(key, 0, bytes, times) {
            self.remember(
                id,
                Known {
                    key: key.to_vec(),
                    kind: meta.kind_code(),
                    bytes: bytes + footprint(meta) + COLLECTION_BYTES,
                    times,
                },
            );
        }
        if self.known_bytes > KNOWN_BYTES_MAX {
            for (id, known) in self.take_collections(self.known.len() / 4) {
                self.remember(id, known);
            }
        }
    }

    fn remember(&mut self, id: CollectionId, known: Known) {
        self.known_bytes += known.key.len() + 2 * size_of::<Known>();
        self.known.insert(id, known);
    }

    /// Count the parts that are still pending as unnamed.
    pub fn give_up(&mut self) {
        self.unnamed.bytes[self.groups.stretch] += self.pending.drain().map(|(_, bytes)| bytes).sum::<u64>();
    }

    /// Forget all large collections, and return the largest.
    pub fn take_collections(&mut self, most: usize) -> Vec<(CollectionId, Known)> {
        self.known_bytes = 0;
        let mut all: Vec<_> = self.known.drain().collect();
        all.sort_unstable_by_key(|(id, known)| (u64::MAX - known.bytes, *id));
        all.truncate(most);
        all
    }
}
