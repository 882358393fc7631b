//! The lock-free table of marks. Any process inserts, reads and frees them, and may be killed at any instruction.
//!
//! A place has a word, and room for a mark. A mark never changes while its identity stands in the word.
//! ```text
//! word: 0, free --claim--> 1, being filled --[P] publish--> the mark's identity --[F] free--> 0
//! ```
//! * [P] A reader that loads an identity sees that mark's bytes, and the header fields that announce it.
//! * [C] A reader that sees bytes of a place's next mark finds the word changed, and discards what it has read.
//! * [F] A reader that finds a mark gone sees what has made it needless: the deletions, or a wider mark and [R].
//! * [R] `REPLACEMENTS` grows before a mark is freed in favour of a wider one, which may stand where a search has already been.
//! * [N] `NEWEST_PATTERN` changes after each claim of a pattern's place, so it is never reset while a pattern is being stored.
//! * [D] The worker that frees a pattern sees the deletions of all shards.

use super::mark::{self, Mark};
use super::FIXED_BYTES;
use crate::layout::WORD;
use crate::sync::Ordering::{Acquire, Relaxed, Release, SeqCst};
use crate::sync::{fence, Word};
use std::ops::Range;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// At least the number of marks of keys and tags.
pub const KEY_MARKS: u64 = 0;
/// At least the last stamp that any pattern, or `FLOOR`, covers. It is 0 if there is neither.
pub const NEWEST_PATTERN: u64 = 8;
/// The last stamp that any mark has ever covered.
pub const NEWEST: u64 = 16;
/// All versions up to this stamp are invalid. It replaces a mark that is corrupt or has no room.
pub const FLOOR: u64 = 24;
const REPLACEMENTS: u64 = 64;
/// A word for each pattern, with the shards that have finished with it. They report in groups, one group after the other.
/// ```text
///  63                                          24 23     16 15                    0
/// | hash of the identity and the number of shards | group | a bit for each shard |
/// ```
const PROGRESS_AT: u64 = 1024;
const PROGRESS_SHARDS: u64 = 16;
/// A word for each shard, which grows before and after a client marks its keys.
const CHANGES_AT: u64 = 4096;
const SHARDS_MAX: u64 = 1024;

const BUCKETS: u64 = 1024;
/// The places of a bucket. The models need few.
pub const PLACES: u64 = if cfg!(loom) { 2 } else { 64 };
pub const PATTERNS: Range<u64> = BUCKETS * PLACES..(BUCKETS + 1) * PLACES;
pub const WORDS: Range<u64> = FIXED_BYTES..(FIXED_BYTES + PATTERNS.end * WORD).next_multiple_of(4096);
const MARK_BYTES: u64 = mark::BYTES as u64;
pub const END: u64 = mark_at(PATTERNS.end);
const CLAIMED: u64 = 1;
const SEARCHES_MAX: usize = 8;

/// Names a stored mark. Its place may be reused, but not with the same identity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Id {
    place: u64,
    identity: u64,
}

pub fn bucket_of(key: &[u8]) -> Range<u64> {
    let first = xxh3_64(key) % BUCKETS * PLACES;
    first..first + PLACES
}

const fn mark_at(place: u64) -> u64 {
    WORDS.end + place * MARK_BYTES
}

/// The function returns the word at an offset of the caches region.
pub struct Table<F>(pub F);

impl<'a, W: Word + 'a, F: Fn(u64) -> &'a W> Table<F> {
    /// Pairs with [P], [R] and [F].
    #[inline(always)]
    pub fn header(&self, field: u64) -> u64 {
        self.0(field).load(Acquire)
    }

    fn word(&self, place: u64) -> &'a W {
        self.0(WORDS.start + place * WORD)
    }

    fn change(&self, field: u64, change: impl Fn(u64) -> u64) {
        self.0(field).update(|old| Some(change(old)));
    }

    /// Call `visit` for each used place. A corrupt mark is None.
    pub fn each(&self, places: Range<u64>, mut visit: impl FnMut(Id, Option<Mark>)) {
        for place in places {
            let identity = self.word(place).load(Acquire); // pairs with [P] and [F]
            if identity <= CLAIMED {
                continue;
            }
            let mut buffer = [0; mark::BYTES];
            let mark = Mark::decode(identity, &mut buffer, |start, out| {
                for (at, bytes) in (mark_at(place) + start as u64..).step_by(8).zip(out.as_chunks_mut::<8>().0) {
                    bytes.copy_from_slice(&self.0(at).load(Relaxed).to_le_bytes());
                }
            });
            fence(Acquire); // pairs with [C]
            if self.word(place).load(Acquire) == identity {
                visit(Id { place, identity }, mark);
            }
        }
    }

    /// Whether one of these marks is corrupt or wanted.
    pub fn any(&self, places: Range<u64>, is_wanted: impl Fn(&Mark) -> bool) -> bool {
        for _ in 0..SEARCHES_MAX {
            let (before, mut is_found) = (self.header(REPLACEMENTS), false);
            self.each(places.clone(), |_, mark| is_found |= mark.as_ref().is_none_or(&is_wanted));
            if is_found || self.header(REPLACEMENTS) == before {
                return is_found;
            }
        }
        true
    }

    /// Store a mark in one of the first `usable` places, and free the marks that it includes. False if there is no room.
    ///
    /// `commit` takes memory for the bytes at an offset.
    pub fn insert(&self, places: Range<u64>, usable: u64, mark: &Mark, commit: impl Fn(u64, u64) -> bool) -> bool {
        if mark.text.len() > mark::TEXT_BYTES_MAX {
            return false;
        }
        let claims = |place: &u64| self.word(*place).update(|word| (word == 0).then_some(CLAIMED));
        let Some(own) = places.clone().take(usable as usize).find(claims) else {
            return false;
        };
        if !commit(mark_at(own), MARK_BYTES) {
            self.word(own).store(0, Release); // [F]
            return false;
        }
        fence(Release); // [C]
        let (identity, bytes) = mark.encode();
        for (at, bytes) in (mark_at(own)..).step_by(8).zip(bytes.as_chunks().0) {
            self.0(at).store(u64::from_le_bytes(*bytes), Relaxed);
        }
        self.change(NEWEST, |newest| newest.max(mark.last()));
        match PATTERNS.contains(&own) {
            true => self.raise_newest_pattern(mark.last()),
            false => self.change(KEY_MARKS, |count| count.wrapping_add(1)),
        }
        self.word(own).store(identity, Release); // [P]

        // Of two marks with the same last stamp, only the one in the higher place frees the other, so one always stays.
        self.free_replaced(places, |id, other| {
            mark.includes(other) && (other.last(), id.place) < (mark.last(), own)
        });
        true
    }

    fn raise_newest_pattern(&self, stamp: u64) {
        // [N]
        self.change(NEWEST_PATTERN, |newest| stamp.max(newest.saturating_add(1)));
    }

    pub fn raise_floor(&self, stamp: u64) {
        self.change(NEWEST, |newest| newest.max(stamp));
        self.change(FLOOR, |floor| floor.max(stamp));
        self.raise_newest_pattern(stamp);
    }

    pub fn free(&self, Id { place, identity }: Id) {
        // [F]
        if self.word(place).update(|word| (word == identity).then_some(0)) && !PATTERNS.contains(&place) {
            self.change(KEY_MARKS, |count| count.wrapping_sub(1));
        }
    }

    pub fn free_replaced(&self, places: Range<u64>, is_replaced: impl Fn(Id, &Mark) -> bool) {
        self.each(places, |id, mark| {
            if mark.is_some_and(|mark| is_replaced(id, &mark)) {
                self.change(REPLACEMENTS, |count| count.wrapping_add(1)); // [R]
                self.free(id);
            }
        });
    }

    /// A shard has no version that this pattern covers. The last shard frees it. Call this again until it returns true, which
    /// means that the pattern is gone.
    pub fn finish(&self, id: Id, shard: u64, shards: u64) -> bool {
        if self.word(id.place).load(Acquire) != id.identity {
            return true;
        }
        let tag = xxh3_64_with_seed(&shards.to_le_bytes(), id.identity) >> 24;
        let (progress, group) = (
            self.0(PROGRESS_AT + (id.place - PATTERNS.start) * WORD),
            shard / PROGRESS_SHARDS,
        );
        let start_of = |group: u64| tag << 24 | group << 16;
        let members = PROGRESS_SHARDS.min(shards - group * PROGRESS_SHARDS);
        // A word with another tag is that of an earlier mark or worker count. [D]
        progress.update(|word| {
            let word = if word >> 24 == tag { word } else { start_of(0) };
            let joined = (word >> 16 == start_of(group) >> 16).then_some(word | 1 << (shard % PROGRESS_SHARDS))?;
            Some(if u64::from((joined as u16).count_ones()) == members {
                start_of(group + 1)
            } else {
                joined
            })
        });
        // Pairs with [D].
        let is_finished = progress.load(Acquire) == start_of(shards.div_ceil(PROGRESS_SHARDS));
        if is_finished {
            self.free(id);
            self.reset_newest_pattern();
        }
        is_finished
    }

    /// After the last pattern, readers need not search any more.
    fn reset_newest_pattern(&self) {
        let newest = self.header(NEWEST_PATTERN); // pairs with [N]
        if self.header(FLOOR) == 0 && PATTERNS.into_iter().all(|place| self.word(place).load(Acquire) == 0) {
            self.0(NEWEST_PATTERN).update(|now| (now == newest).then_some(0)); // [F]
        }
    }

    /// Pairs with the fence in `announce`.
    #[inline(always)]
    pub fn changes(&self, shard: u64) -> u64 {
        self.0(CHANGES_AT + shard % SHARDS_MAX * WORD).load(SeqCst)
    }

    /// Change the counter of a shard, or of all shards. The caller's later loads, and its reading of the clock, come after that.
    pub fn announce(&self, shard: Option<u64>) {
        for shard in shard.map_or(0..SHARDS_MAX, |shard| shard..shard + 1) {
            self.change(CHANGES_AT + shard % SHARDS_MAX * WORD, |count| count.wrapping_add(1));
        }
        fence(SeqCst);
    }
}

#[cfg(all(test, loom))]
mod models {
    use super::*;
    use crate::caches::mark::Scope;
    use crate::sync::AtomicU64;
    use loom::thread;
    use std::collections::HashMap;
    use std::sync::Arc;

    /// The words that patterns use. `DELETED` has a word for each of two shards.
    #[derive(Clone)]
    struct Region(Arc<HashMap<u64, AtomicU64>>);
    const DELETED: u64 = 128;

    impl Region {
        fn new() -> Region {
            let header = [
                KEY_MARKS,
                NEWEST_PATTERN,
                NEWEST,
                FLOOR,
                REPLACEMENTS,
                DELETED,
                DELETED + WORD,
            ];
            let places = PATTERNS.flat_map(|place| {
                let own = [WORDS.start + place * WORD, PROGRESS_AT + (place - PATTERNS.start) * WORD];
                (0..6).map(move |word| mark_at(place) + word * WORD).chain(own)
            });
            Region(Arc::new(places.chain(header).map(|at| (at, AtomicU64::new(0))).collect()))
        }

        fn table<'a>(&'a self) -> Table<impl Fn(u64) -> &'a AtomicU64> {
            Table(|at| &self.0[&at])
        }

        fn insert(&self, text: &[u8], last: u64) {
            assert!(self
                .table()
                .insert(PATTERNS, PLACES, &Mark::pattern(text, 0..=last, Scope::Clear), |_, _| true));
        }

        fn first(&self) -> Id {
            let mut ids = Vec::new();
            self.table().each(PATTERNS, |id, _| ids.push(id));
            ids[0]
        }

        fn hides(&self, key: &[u8]) -> bool {
            self.table().header(NEWEST_PATTERN) != 0 && self.table().any(PATTERNS, |mark| mark.covers(key, 1))
        }

        fn spawn(&self, work: impl FnOnce(Region) + 'static) -> thread::JoinHandle<()> {
            let region = self.clone();
            thread::spawn(move || work(region))
        }
    }

    fn model(run: fn(Region)) {
        let mut builder = loom::model::Builder::new();
        builder.preemption_bound = Some(2);
        builder.check(move || run(Region::new()));
    }

    #[test]
    fn a_search_finds_a_mark_that_moves_to_an_earlier_place() {
        model(|region| {
            region.insert(b"other", 5);
            region.insert(b"key", 5);
            region.table().free(region.first());
            let reader = region.spawn(|region| assert!(region.hides(b"key")));
            region.insert(b"key", 6);
            reader.join().unwrap();
        });
    }

    #[test]
    fn a_reused_place_never_looks_corrupt() {
        model(|region| {
            region.insert(b"old", 5);
            let id = region.first();
            let reader = region.spawn(|region| region.table().each(PATTERNS, |_, mark| assert!(mark.is_some())));
            region.table().free(id);
            region.insert(b"new", 6);
            reader.join().unwrap();
        });
    }

    #[test]
    fn the_end_of_the_last_pattern_does_not_conceal_the_next() {
        model(|region| {
            region.insert(b"old", 9);
            let id = region.first();
            let writer = region.spawn(|region| region.insert(b"new", 5));
            assert!(region.table().finish(id, 0, 1));
            writer.join().unwrap();
            assert!(region.hides(b"new"));
        });
    }

    #[test]
    fn a_reader_sees_the_pattern_or_the_deletions_of_all_shards() {
        model(|region| {
            region.insert(b"*", 5);
            let id = region.first();
            let finish = move |region: &Region, shard| {
                region.0[&(DELETED + shard * WORD)].store(1, Relaxed);
                region.table().finish(id, shard, 2);
            };
            let reader = region.spawn(|region| {
                assert!(region.hides(b"key") || [0, WORD].iter().all(|at| region.0[&(DELETED + at)].load(Relaxed) == 1));
            });
            let other = region.spawn(move |region| finish(&region, 1));
            finish(&region, 0);
            [reader, other].into_iter().for_each(|thread| thread.join().unwrap());
            assert_eq!(region.table().header(NEWEST_PATTERN), 0);
        });
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use crate::caches::mark::Scope;
    use crate::sync::AtomicU64;

    #[test]
    fn a_pattern_stays_until_all_shards_of_one_worker_count_have_finished() {
        let words: Vec<_> = (0..END / WORD).map(|_| AtomicU64::new(0)).collect();
        let table = Table(|at| &words[(at / WORD) as usize]);
        for shards in [2, 16, 17, 64, SHARDS_MAX] {
            for late in [0, shards / 2, shards - 1] {
                assert!(table.insert(
                    PATTERNS,
                    PLACES,
                    &Mark::pattern(b"*", 0..=shards + late, Scope::Clear),
                    |_, _| true
                ));
                let mut ids = Vec::new();
                table.each(PATTERNS, |id, _| ids.push(id));
                assert!(!table.finish(ids[0], late, shards + 1));
                let round = |with_late: bool| {
                    let reporting = (0..shards).rev().filter(|&shard| with_late || shard != late);
                    reporting.fold(false, |is_gone, shard| table.finish(ids[0], shard, shards) | is_gone)
                };
                assert!(!(0..shards).step_by(8).any(|_| round(false)));
                assert!((0..shards).step_by(16).any(|_| round(true)));
                assert_eq!(table.header(NEWEST_PATTERN), 0);
            }
        }
    }
}
