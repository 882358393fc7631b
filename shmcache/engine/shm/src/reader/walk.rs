//! Walking a shard without its owner: every entry, tombstones and expired ones too, while the index changes and grows.
//!
//! The cursor is SCAN's (`scan.rs`): a split moves nothing out of the interval that a cursor has still to cover, so an entry that is there
//! throughout is met at least once. Each bucket is read consistently under its ticket; only its large values are read afterwards, each
//! under a ticket of its own, because a change of any other key of the bucket would void a copy that takes long. Such a value is
//! then that of the same moment or newer; its key may be gone, which is newer too.

use super::lookup::{Lookup, Reading};
use super::trees::ValidatedPages;
use super::{Glimpse, ShardReader, Unread, SPINS, YIELDS};
use crate::layout::*;
use crate::log::record::Record;
use crate::memory::ReaderMap;
use crate::parts::CollectionId;
use crate::tree::{collection_of_head, Head, Torn, HEAD_KEY_BYTES};

/// Values above this are read one by one.
pub(super) const LARGE_VALUE_BYTES: u64 = 64 << 10;

/// The cursors of a `Prefetcher`, and the buckets between two of them.
const PREFETCH_STAGES: usize = 4;
const BUCKETS_AHEAD: u32 = 2;

/// An entry in the middle of a visit: nothing is certain yet, but that it lies inside the heap.
pub struct Sight<'a> {
    map: &'a ReaderMap,
    glimpse: Glimpse,
    pub deadline: u64,
    /// The place of its index word; 0 for a large value that is read by itself.
    word_at: u64,
    shard: &'a ShardReader,
    pub(super) stamp_max: u64,
}

impl Glimpse {
    /// None if this entry is not a head.
    pub(super) fn head(self, map: &ReaderMap) -> Option<Head> {
        let Glimpse { offset, meta } = self;
        let is_head = meta.is_head() && meta.key_bytes() == HEAD_KEY_BYTES as u64 && meta.value_bytes() == Head::BYTES as u64;
        is_head.then(|| Head::of(map.words(offset.at() + meta.value_at())))?
    }
}

impl Sight<'_> {
    pub fn meta(&self) -> Meta {
        self.glimpse.meta
    }

    pub fn stamp(&self) -> u64 {
        self.map.stamp(self.glimpse.offset).min(self.stamp_max)
    }

    pub fn head(&self) -> Option<Head> {
        self.glimpse.head(self.map)
    }

    /// Its access mark; 0 for a large value that is read by itself.
    pub fn mark(&self) -> u8 {
        if self.word_at == 0 {
            return 0;
        }
        self.shard.hints.mark(self.shard.map.mark_at(self.word_at))
    }

    pub fn is_tombstone(&self) -> bool {
        self.glimpse.meta.kind_code() == TOMBSTONE_CODE
    }

    /// Copy the key into `key`.
    #[inline]
    pub fn key<'k>(&self, key: &'k mut KeyBuffer) -> &'k [u8] {
        let room = &mut key.0[..self.glimpse.meta.key_bytes() as usize];
        self.map.read(self.glimpse.offset.at() + self.glimpse.meta.key_at(), room);
        room
    }

    /// Copy value bytes from `start` on.
    #[inline]
    pub fn value(&self, start: u64, out: &mut [u8]) {
        let at = self.glimpse.offset.at() + self.glimpse.meta.value_at();
        self.map.read(at + start, out)
    }
}

/// The keys and headers of large values and heads.
type LargeValues = Vec<(Vec<u8>, Meta)>;

/// Room for any key.
pub struct KeyBuffer(Box<[u8]>);

impl Default for KeyBuffer {
    fn default() -> KeyBuffer {
        KeyBuffer(vec![0; crate::parts::LONG_KEY_BYTES].into())
    }
}

/// What is made of the entries. A bucket may be visited several times until it was seen in peace.
pub trait Visitor {
    /// How much has been collected.
    fn mark(&self) -> usize;
    /// Forget what was collected after that mark.
    fn rewind(&mut self, mark: usize);
    fn visit(&mut self, sight: &Sight);
    /// Visit an element of a packed leaf, as a record with its head's stamp (`elements.rs`). It is already validated.
    fn visit_packed(&mut self, _record: &Record) {}
    /// A bucket or leaf is complete and certain. False: stop behind it.
    fn go_on(&mut self) -> bool;
    /// If not, heads and entries with large values are visited with their bucket.
    fn copies_values(&self) -> bool {
        true
    }
    /// A complete bucket has this key, with a large value. True: the walk leaves it to the visitor.
    fn defers(&mut self, _key: &[u8], _bytes: usize) -> bool {
        false
    }
    /// A complete bucket has this collection's head. The walk leaves the elements to the visitor (`TreeWalk`).
    fn defers_tree(&mut self, _collection: CollectionId) {}
    /// Of a region that nobody writes to any more: only the entries that begin between these two places. The region may be
    /// retired, and large values are read like all others.
    fn within(&self) -> Option<(u64, u64)> {
        None
    }
}

impl ShardReader {
    /// Walk from `cursor` (0: the start) until the visitor stops it. Returns the next cursor, 0 when the walk is through. If a bucket cannot be read the
    /// walk ends before it, and that is an error only if it was the first.
    pub fn walk(&self, mut cursor: u64, visitor: &mut impl Visitor) -> Result<u64, Unread> {
        let mut first = true;
        let mut large = Vec::new();
        let mut ahead = Prefetcher::new(self, cursor);
        loop {
            let mark = visitor.mark();
            let bits = match self.visit_bucket(cursor, visitor, &mut large, &mut ahead) {
                Ok(bits) => bits,
                Err(unread) => {
                    visitor.rewind(mark);
                    if first || unread == Unread::Retired {
                        return Err(unread);
                    }
                    return Ok(cursor);
                }
            };
            first = false;
            cursor = next_cursor(cursor, bits);
            if !visitor.go_on() || cursor == 0 {
                return Ok(cursor);
            }
        }
    }

    /// Visit the bucket at `cursor`; how many low hash bits its keys share.
    fn visit_bucket(&self, cursor: u64, visitor: &mut impl Visitor, large: &mut LargeValues, ahead: &mut Prefetcher) -> Result<u32, Unread> {
        let bits = self.visit_small(cursor, visitor, large, ahead)?;
        for (key, meta) in large.iter() {
            if !meta.is_head() && !visitor.defers(key, meta.value_bytes() as usize) {
                self.visit_key(key, visitor)?;
            }
        }
        // Nothing can fail from here on, so a bucket that is repeated defers no tree twice.
        for (key, _) in large.drain(..).filter(|(key, meta)| meta.is_head() && key.len() == HEAD_KEY_BYTES) {
            visitor.defers_tree(collection_of_head(&key));
        }
        Ok(bits)
    }

    /// Visit one key, if it is there.
    pub(super) fn visit_key(&self, key: &[u8], visitor: &mut impl Visitor) -> Result<(), Unread> {
        let mark = visitor.mark();
        let found = self.read_raw(key, |map, glimpse| {
            visitor.rewind(mark);
            visitor.visit(&self.sight(map, glimpse, 0));
        });
        if found != Ok(Some(())) {
            // It may have been there in an attempt that did not count.
            visitor.rewind(mark);
        }
        found.map(drop)
    }

    fn visit_small(&self, cursor: u64, visitor: &mut impl Visitor, large: &mut LargeValues, ahead: &mut Prefetcher) -> Result<u32, Unread> {
        let mark = visitor.mark();
        let lookup = self.enter();
        ahead.step(self, &lookup, PREFETCH_STAGES);
        for attempt in 0..SPINS + YIELDS {
            if attempt > 0 {
                self.wait(attempt);
            }
            if self.is_retired() && visitor.within().is_none() {
                return Err(Unread::Retired);
            }
            visitor.rewind(mark);
            large.clear();
            let state = self.state();
            let bucket = state.bucket_of(cursor);
            let Some(reading) = lookup.begin_reading(state, bucket) else {
                continue;
            };
            // Where a bucket was merged the walk is in the middle of the new interval: what lies before has been visited.
            let from = if bucket == cursor { None } else { Some(cursor) };
            if self.visit_chain(&lookup, reading, from, visitor, large).is_err() || !reading.is_unchanged() {
                continue;
            }
            // The bucket may have been split between the two looks: then its interval is another.
            let after = self.state();
            let same_interval = after.bucket_of(cursor) == bucket && after.local_level(bucket) == state.local_level(bucket);
            if after.flush_epoch() == state.flush_epoch() && same_interval {
                return Ok(state.local_level(bucket));
            }
        }
        Err(Unread::Busy)
    }

    fn visit_chain(
        &self,
        map: &ReaderMap,
        reading: Reading,
        from: Option<u64>,
        visitor: &mut impl Visitor,
        large: &mut LargeValues,
    ) -> Result<(), ()> {
        let within = visitor.within();
        let is_within = |offset: Offset| within.is_none_or(|(start, end)| (start..end).contains(&offset.at()));
        reading.visit_all(
            // A head may have leaves in any range.
            |word| is_within(word.offset()) || word.is_part() && self.has_trees(),
            |glimpse, word_at| {
                if from.is_some_and(|cursor| is_behind(cursor, self.hash(&glimpse.key(map)))) {
                    return;
                }
                let is_large = glimpse.meta.value_bytes() > LARGE_VALUE_BYTES && within.is_none();
                if (is_large || glimpse.meta.is_head()) && visitor.copies_values() {
                    large.push((glimpse.key(map), glimpse.meta));
                } else if within.is_none() || is_within(glimpse.offset) && map.stamp(glimpse.offset) != 0 {
                    // A stamp of 0 is memory that an earlier release has copied and released without recording its progress.
                    visitor.visit(&self.sight(map, glimpse, word_at));
                }
            },
        )
    }

    /// False only in a region from before 0.4.0 whose move to other shards was interrupted. A start converts all others.
    fn has_trees(&self) -> bool {
        self.header(header::ELEMENTS) >= header::ELEMENTS_MOVING
    }

    /// Call `take` with every head, much faster than a walk. Writes may make it miss or repeat one. The region may be retired.
    pub(super) fn each_head(&self, mut take: impl FnMut(&ValidatedPages, Glimpse, Head) -> Result<(), Torn>) -> Result<(), Unread> {
        let mut visit = |bucket| {
            let (lookup, state) = (&self.enter(), self.state());
            if bucket >= state.buckets() {
                return Some(());
            }
            let (reading, mut result) = (lookup.begin_reading(state, bucket)?, Ok(()));
            let take_head = |glimpse: Glimpse, _| {
                if let Some(head) = glimpse.head(lookup).filter(|_| result.is_ok()) {
                    result = take(&ValidatedPages::new(lookup, reading), glimpse, head);
                }
            };
            reading.visit_all(IndexWord::is_part, take_head).and(reading.confirm()).ok().and(result.ok())
        };
        for bucket in 0..if self.has_trees() { self.state().buckets() } else { 0 } {
            let mut attempts = 1..SPINS + YIELDS;
            while visit(bucket).is_none() {
                self.wait(attempts.next().ok_or(Unread::Busy)?);
            }
        }
        Ok(())
    }

    #[inline]
    pub(super) fn sight<'a>(&'a self, map: &'a ReaderMap, glimpse: Glimpse, word_at: u64) -> Sight<'a> {
        Sight {
            map,
            glimpse,
            deadline: glimpse.deadline(map),
            word_at,
            shard: self,
            stamp_max: u64::MAX,
        }
    }
}

/// The cursor jumps about in memory, so more cursors run ahead of it. The first prefetches a bucket, the second what that points
/// to, and each further one what the next bucket of the chain points to.
struct Prefetcher([u64; PREFETCH_STAGES]);

impl Prefetcher {
    fn new(shard: &ShardReader, cursor: u64) -> Prefetcher {
        let mut ahead = Prefetcher([cursor; PREFETCH_STAGES]);
        let lookup = shard.enter();
        for stages in 1..=PREFETCH_STAGES {
            (0..BUCKETS_AHEAD).for_each(|_| ahead.step(shard, &lookup, stages));
        }
        ahead
    }

    /// Move the first so many cursors on by a bucket.
    #[inline]
    fn step(&mut self, shard: &ShardReader, lookup: &Lookup, stages: usize) {
        let state = shard.state();
        for (stage, cursor) in self.0[..stages].iter_mut().enumerate() {
            let bucket = state.bucket_of(*cursor);
            if stage == 0 {
                shard.map.prefetch(shard.map.bucket_at(bucket));
            } else if let Some(reading) = lookup.begin_reading(state, bucket) {
                reading.prefetch(stage - 1);
            }
            *cursor = next_cursor(*cursor, state.local_level(bucket));
        }
    }
}

/// The cursor after the bucket of `bits` low hash bits that `cursor` lies in; 0 when that was the last.
pub fn next_cursor(cursor: u64, bits: u32) -> u64 {
    let mask = (1u64 << bits) - 1;
    let mut next = cursor | !mask;
    next = next.reverse_bits().wrapping_add(1).reverse_bits();
    next & mask
}

/// Whether a walk that is at this cursor has passed the keys of this hash.
pub fn is_behind(cursor: u64, hash: u64) -> bool {
    hash.reverse_bits() < cursor.reverse_bits()
}
