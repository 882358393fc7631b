//! Marks for the writes and deletions of `Cache` that have not reached the server (docs/internals/outages.md).
//!
//! A mark names a key, a tag or a glob pattern, and a range of stamps. `Cache` readers miss on those versions. The primary deletes a
//! marked key or tag before its next batch, and frees the mark. A pattern deletes nothing, because it may match other users' keys.
//!
//! A mark never changes. Its word is 0 while the place is free, 1 while a client fills it, and then the checksum of
//! ```text
//! 0            8             16     18       24
//! | first stamp | last stamp | kind | length | key or pattern |
//! ```

use super::{Caches, FIXED_BYTES};
use crate::clock::{next_stamp, now_us};
use crate::glob;
use crate::layout::WORD;
use crate::memory::commit;
use std::ops::{Range, RangeInclusive};
use std::os::fd::BorrowedFd;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use xxhash_rust::xxh3::xxh3_64;

/// At least the number of marks of keys and tags.
const KEY_MARKS: u64 = 0;
/// The last stamp that any pattern, or `FLOOR`, has covered.
const NEWEST_PATTERN: u64 = 8;
/// The last stamp that any mark has covered.
const NEWEST: u64 = 16;
/// All versions up to this stamp are invalid. It replaces a mark that is corrupt or has no room.
const FLOOR: u64 = 24;
/// Grows before a mark is freed in favour of a wider one.
const REPLACEMENTS: u64 = 64;
/// A word for each shard, which grows before and after a client marks its keys.
const CHANGES_AT: u64 = 4096;
const SHARDS_MAX: u64 = 1024;

const BUCKETS: u64 = 1024;
const PLACES: u64 = 64;
const PATTERNS: Range<u64> = BUCKETS * PLACES..(BUCKETS + 1) * PLACES;
const WORDS_AT: u64 = FIXED_BYTES;
const MARKS_AT: u64 = (WORDS_AT + PATTERNS.end * WORD).next_multiple_of(4096);
const MARK_BYTES: u64 = 512;
const HEAD_BYTES: usize = 24;
const TEXT_BYTES_MAX: usize = MARK_BYTES as usize - HEAD_BYTES;
pub(super) const END: u64 = MARKS_AT + PATTERNS.end * MARK_BYTES;
const CLAIMED: u64 = 1;
const SEARCHES_MAX: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Key,
    /// A tag's stamp changes with its TTL, so a later stamp does not show that it was replaced.
    Tag,
    Pattern,
    /// A hidden value has got a new stamp with its TTL. This mark deletes nothing, as the one before it may be a pattern.
    Renewed,
}

pub struct Mark<'a> {
    pub kind: Kind,
    pub text: &'a [u8],
    pub stamps: RangeInclusive<u64>,
}

/// The stamp of this moment, for a host whose shards have come as far as `last_stamp`.
pub fn present_stamp(last_stamp: u64) -> u64 {
    next_stamp(last_stamp, now_us()) - 1
}

fn bucket_of(key: &[u8]) -> Range<u64> {
    let first = xxh3_64(key) % BUCKETS * PLACES;
    first..first + PLACES
}

fn pattern_of_long(key: &[u8]) -> Vec<u8> {
    let start = key[..TEXT_BYTES_MAX / 2 - 1].iter().flat_map(|&byte| [b'\\', byte]);
    start.chain(*b"*").collect()
}

fn checksum(bytes: &[u8]) -> u64 {
    xxh3_64(bytes) | 2
}

impl Caches {
    fn header(&self, field: u64) -> u64 {
        self.map.word(field).load(SeqCst)
    }

    fn word(&self, place: u64) -> &AtomicU64 {
        self.map.word(WORDS_AT + place * WORD)
    }

    /// Call `visit` with the place, the word and the mark of each used place. A corrupt mark is None.
    fn each(&self, places: Range<u64>, mut visit: impl FnMut(u64, u64, Option<Mark>)) {
        for (place, word) in places
            .map(|place| (place, self.word(place).load(SeqCst)))
            .filter(|&(_, word)| word > CLAIMED)
        {
            let (mut bytes, at) = ([0; MARK_BYTES as usize], MARKS_AT + place * MARK_BYTES);
            let (first, last, form) = (self.map.load(at), self.map.load(at + 8), self.map.load(at + 16));
            let bytes = &mut bytes[..HEAD_BYTES + ((form >> 16) as usize).min(TEXT_BYTES_MAX)];
            self.map.read(at, bytes);
            let kind = [Kind::Key, Kind::Tag, Kind::Pattern, Kind::Renewed]
                .get(form as u16 as usize)
                .filter(|_| checksum(bytes) == word);
            std::sync::atomic::fence(SeqCst);
            if self.word(place).load(SeqCst) == word {
                visit(
                    place,
                    word,
                    kind.map(|&kind| Mark {
                        kind,
                        text: &bytes[HEAD_BYTES..],
                        stamps: first..=last,
                    }),
                );
            }
        }
    }

    /// Whether one of these marks is corrupt or `covers` the version.
    fn any(&self, places: Range<u64>, covers: impl Fn(&Mark) -> bool) -> bool {
        for _ in 0..SEARCHES_MAX {
            let (before, mut is_found) = (self.header(REPLACEMENTS), false);
            self.each(places.clone(), |_, _, mark| is_found |= mark.as_ref().is_none_or(&covers));
            // A replacement may have moved a mark to a place that the search had passed.
            if is_found || self.header(REPLACEMENTS) == before {
                return is_found;
            }
        }
        true
    }

    /// If this is false before a lookup, what it finds is valid.
    #[inline(always)]
    pub fn has_marks(&self) -> bool {
        self.header(KEY_MARKS) | self.header(NEWEST_PATTERN) != 0
    }

    /// Whether any mark, also a freed one, may have covered this version.
    pub fn was_ever_marked(&self, stamp: u64) -> bool {
        stamp <= self.header(NEWEST) && self.header(NEWEST) != 0
    }

    /// Whether this version of a key, which has these tags, is hidden.
    pub fn hides<'a>(&self, key: &[u8], stamp: u64, mut tags: impl Iterator<Item = &'a [u8]>) -> bool {
        self.marks_key(key, stamp, |_| true)
            || self.marks_pattern(key, stamp)
            || tags.any(|tag| self.marks_key(tag, stamp, |kind| kind != Kind::Renewed))
    }

    fn marks_key(&self, key: &[u8], stamp: u64, counts: impl Fn(Kind) -> bool) -> bool {
        let covers = |mark: &Mark| counts(mark.kind) && mark.stamps.contains(&stamp) && mark.text == key;
        self.header(KEY_MARKS) != 0 && self.any(bucket_of(key), covers)
    }

    pub fn marks_pattern(&self, key: &[u8], stamp: u64) -> bool {
        let (newest, floor) = (self.header(NEWEST_PATTERN), self.header(FLOOR));
        let covers = |mark: &Mark| mark.stamps.contains(&stamp) && glob::matches(mark.text, key);
        newest != 0
            && stamp <= newest
            && (floor != 0 && stamp <= floor || self.any(PATTERNS, covers) || floor != self.header(FLOOR))
    }

    #[inline(always)]
    pub fn changes(&self, shard: u64) -> u64 {
        self.header(CHANGES_AT + shard % SHARDS_MAX * WORD)
    }

    /// Make a shard, or all shards, void their load leases and look at the marks before the next batch.
    pub fn announce(&self, shard: Option<u64>) {
        for shard in shard.map_or(0..SHARDS_MAX, |shard| shard..shard + 1) {
            self.map.word(CHANGES_AT + shard % SHARDS_MAX * WORD).fetch_add(1, SeqCst);
        }
    }

    fn raise(&self, fields: &[u64], stamp: u64) {
        for &field in fields {
            self.map.word(field).fetch_max(stamp, SeqCst);
        }
    }

    fn raise_floor(&self, stamp: u64) {
        self.raise(&[NEWEST, NEWEST_PATTERN, FLOOR], stamp);
    }

    fn free(&self, place: u64, word: u64) {
        if self.word(place).compare_exchange(word, 0, SeqCst, SeqCst).is_ok() && place < PATTERNS.start {
            self.map.word(KEY_MARKS).fetch_sub(1, SeqCst);
        }
    }

    /// Store a mark in one of the first `usable` places, and free the marks that it includes. False if there is no room.
    fn insert(&self, fd: BorrowedFd, places: Range<u64>, usable: u64, mark: &Mark) -> bool {
        if !self.has_words.load(SeqCst) && commit(fd, WORDS_AT, MARKS_AT - WORDS_AT).is_err() {
            return false;
        }
        self.has_words.store(true, SeqCst);
        let claims = |place: &u64| self.word(*place).compare_exchange(0, CLAIMED, SeqCst, SeqCst).is_ok();
        let Some(own) = places
            .clone()
            .take(usable as usize)
            .filter(|_| mark.text.len() <= TEXT_BYTES_MAX)
            .find(claims)
        else {
            return false;
        };
        let (at, first, last) = (MARKS_AT + own * MARK_BYTES, *mark.stamps.start(), *mark.stamps.end());
        if commit(fd, at, MARK_BYTES).is_err() {
            self.word(own).store(0, SeqCst);
            return false;
        }
        let head = [first, last, mark.kind as u64 | (mark.text.len() as u64) << 16].map(u64::to_le_bytes);
        let bytes = [head.as_flattened(), mark.text].concat();
        self.map.write(at, &bytes);
        self.raise(
            if mark.kind == Kind::Pattern {
                &[NEWEST, NEWEST_PATTERN]
            } else {
                &[NEWEST]
            },
            last,
        );
        self.map.word(KEY_MARKS).fetch_add(u64::from(own < PATTERNS.start), SeqCst);
        self.word(own).store(checksum(&bytes), SeqCst);
        // Of two equal marks, exactly one stays.
        self.free_replaced(places, |place, other| {
            other.text == mark.text && first <= *other.stamps.start() && (*other.stamps.end(), place) < (last, own)
        });
        true
    }

    /// Mark a key or tag up to the stamp `last`. Without room, mark the pattern `all` of its cache instead.
    ///
    /// `missing_at`: the shard's stamp, if the key is missing there. After a miss most applications write, so such marks get only half
    /// of the table. Their pattern covers only the versions that are still to come.
    pub fn mark_key(&self, fd: BorrowedFd, kind: Kind, key: &[u8], last: u64, missing_at: Option<u64>, all: &[u8]) {
        if key.len() > TEXT_BYTES_MAX && kind == Kind::Key {
            return self.mark_pattern(fd, &pattern_of_long(key), last, all);
        }
        let usable = if missing_at.is_some() { PLACES / 2 } else { PLACES };
        if !self.insert(
            fd,
            bucket_of(key),
            usable,
            &Mark {
                kind,
                text: key,
                stamps: 0..=last,
            },
        ) {
            self.mark_cache(fd, all, missing_at.map_or(0, |stamp| stamp + 1)..=last);
        }
    }

    /// For a worker: hide a key up to the stamp `last`. Without room, extend a pattern that matches it.
    pub fn mark_renewed(&self, fd: BorrowedFd, text: &[u8], last: u64) {
        // It begins at 1, so that it does not replace a client's mark.
        let mark = Mark {
            kind: Kind::Renewed,
            text,
            stamps: 1..=last,
        };
        if text.len() > TEXT_BYTES_MAX {
            self.mark_pattern(fd, &pattern_of_long(text), last, b"*");
        } else if !self.insert(fd, bucket_of(text), PLACES / 2, &mark) {
            let mut pattern = b"*".to_vec();
            self.each(PATTERNS, |_, _, mark| {
                if let Some(mark) = mark.filter(|mark| mark.text.len() > pattern.len() && glob::matches(mark.text, text)) {
                    pattern = mark.text.to_vec();
                }
            });
            self.mark_pattern(fd, &pattern, last, b"*");
        }
    }

    /// As `mark_key`. Half of the places for patterns are kept for those of whole caches.
    pub fn mark_pattern(&self, fd: BorrowedFd, text: &[u8], last: u64, all: &[u8]) {
        if !self.insert(
            fd,
            PATTERNS,
            PLACES / 2,
            &Mark {
                kind: Kind::Pattern,
                text,
                stamps: 0..=last,
            },
        ) {
            self.mark_cache(fd, all, 0..=last);
        }
    }

    /// Without room, the oldest pattern is widened to all keys.
    fn mark_cache(&self, fd: BorrowedFd, all: &[u8], stamps: RangeInclusive<u64>) {
        let (mut first, last) = stamps.into_inner();
        let (mut used, mut oldest) = (0, (u64::MAX, 0, 0));
        let places = if self.header(NEWEST_PATTERN) == 0 { 0..0 } else { PATTERNS };
        self.each(places, |place, word, mark| {
            (used, oldest) = (
                used + 1,
                oldest.min((mark.as_ref().map_or(last, |mark| *mark.stamps.end()), place, word)),
            );
            if let Some(mark) = mark.filter(|mark| mark.text == all && *mark.stamps.end() >= first) {
                first = first.min(*mark.stamps.start());
            }
        });
        if let (PLACES, (stamp, place, word)) = (used, oldest) {
            self.raise_floor(stamp);
            self.free(place, word);
        }
        if !self.insert(
            fd,
            PATTERNS,
            PLACES,
            &Mark {
                kind: Kind::Pattern,
                text: all,
                stamps: first..=last,
            },
        ) {
            self.raise_floor(last);
        } else if first == 0 {
            let prefix = all.strip_suffix(b"*").unwrap_or(all);
            self.free_replaced(PATTERNS, |_, mark| mark.text.starts_with(prefix) && *mark.stamps.end() < last);
        }
    }

    fn free_replaced(&self, places: Range<u64>, is_replaced: impl Fn(u64, &Mark) -> bool) {
        self.each(places, |place, word, mark| {
            if mark.is_some_and(|mark| is_replaced(place, &mark)) {
                self.map.word(REPLACEMENTS).fetch_add(1, SeqCst);
                self.free(place, word);
            }
        });
    }

    /// For a worker: free the marks of keys and tags for which `is_done` is true, and replace corrupt marks.
    pub fn settle(&self, last_stamp: u64, mut is_done: impl FnMut(&Mark) -> bool) {
        let first = if self.header(KEY_MARKS) == 0 { PATTERNS.start } else { 0 };
        let end = if self.header(NEWEST_PATTERN) == 0 {
            PATTERNS.start
        } else {
            PATTERNS.end
        };
        self.each(first..end, |place, word, mark| {
            if mark.is_none() {
                self.raise_floor(present_stamp(last_stamp).max(self.header(NEWEST)));
            }
            if mark.is_none_or(|mark| mark.kind != Kind::Pattern && is_done(&mark)) {
                self.free(place, word);
            }
        });
    }
}
