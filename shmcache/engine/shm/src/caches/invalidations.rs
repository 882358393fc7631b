//! Marks for the writes and deletions of `Cache` that have not reached the server (docs/internals/outages.md).
//!
//! `Cache` readers miss on the versions that a mark covers. This file decides which mark a failed call leaves, and which wider
//! one stands in for it if `table.rs` has no room.

use super::mark::{Kind, Mark, Scope, GROUP, TEXT_BYTES_MAX};
use super::table::{bucket_of, Id, Table, FLOOR, KEY_MARKS, NEWEST, NEWEST_PATTERN, PATTERNS, PLACES, WORDS};
use super::Caches;
use crate::clock::{next_stamp, now_us};
use crate::glob;
use crate::memory::commit;
use std::ops::Range;
use std::os::fd::BorrowedFd;

/// The other places for patterns are kept for the wider ones that stand in for further patterns.
const PATTERNS_MAX: u64 = PLACES / 2;
/// The other places are kept for the patterns of whole caches.
const WIDER_PATTERNS_MAX: u64 = PLACES * 3 / 4;

/// Where a key was missing when its write was dropped.
pub struct Missing<'a> {
    /// The code of the slot table.
    pub table: u16,
    pub shard: usize,
    /// The last stamp of each shard, from before the key's lookup.
    pub last_stamps: &'a [u64],
}

/// The stamp of this moment, for a host whose shards have come as far as `last_stamp`.
pub fn present_stamp(last_stamp: u64) -> u64 {
    next_stamp(last_stamp, now_us()) - 1
}

fn pattern_of_long(key: &[u8]) -> Vec<u8> {
    let start = key[..TEXT_BYTES_MAX / 2 - 1].iter().flat_map(|&byte| [b'\\', byte]);
    start.chain(*b"*").collect()
}

/// The length of the start that two patterns share, up to a separator that is in no character class.
fn shared_bytes(one: &[u8], other: &[u8]) -> usize {
    let same = one
        .iter()
        .zip(other)
        .take_while(|(one, other)| one == other && **one != b'[')
        .count();
    one[..same]
        .iter()
        .rposition(|byte| b":._-/|".contains(byte))
        .map_or(0, |at| at + 1)
}

impl Caches {
    #[inline(always)]
    fn table<'a>(&'a self) -> Table<impl Fn(u64) -> &'a std::sync::atomic::AtomicU64> {
        Table(|at| self.map.word(at))
    }

    /// If this is false before a lookup, what it finds is valid.
    #[inline(always)]
    pub fn has_marks(&self) -> bool {
        self.table().header(KEY_MARKS) | self.table().header(NEWEST_PATTERN) != 0
    }

    /// Whether any mark, also a freed one, may have covered this version.
    pub fn was_ever_marked(&self, stamp: u64) -> bool {
        let newest = self.table().header(NEWEST);
        newest != 0 && stamp <= newest
    }

    /// Whether this version of a key, which has these tags, is hidden.
    pub fn hides<'a>(&self, key: &[u8], stamp: u64, mut tags: impl Iterator<Item = &'a [u8]>) -> bool {
        self.marks_key(key, stamp, |_| true)
            || self.marks_pattern(key, stamp)
            || tags.any(|tag| self.marks_key(tag, stamp, |kind| kind != Kind::Renewed))
    }

    fn marks_key(&self, key: &[u8], stamp: u64, counts: impl Fn(Kind) -> bool) -> bool {
        let table = self.table();
        table.header(KEY_MARKS) != 0 && table.any(bucket_of(key), |mark| counts(mark.kind) && mark.covers(key, stamp))
    }

    pub fn marks_pattern(&self, key: &[u8], stamp: u64) -> bool {
        let table = self.table();
        let (newest, floor) = (table.header(NEWEST_PATTERN), table.header(FLOOR));
        let is_covered = || table.any(PATTERNS, |mark| mark.covers(key, stamp));
        newest != 0 && stamp <= newest && (floor != 0 && stamp <= floor || is_covered() || floor != table.header(FLOOR))
    }

    /// A shard's counter, which grows before and after a client marks its keys.
    #[inline(always)]
    pub fn changes(&self, shard: u64) -> u64 {
        self.table().changes(shard)
    }

    /// Make a shard, or all shards, void their load leases and look at the marks before the next batch.
    pub fn announce(&self, shard: Option<u64>) {
        self.table().announce(shard);
    }

    /// The places for patterns, if they have been used. Until then their words may have no memory.
    fn pattern_places(&self) -> Range<u64> {
        PATTERNS.start..if self.table().header(NEWEST_PATTERN) == 0 {
            PATTERNS.start
        } else {
            PATTERNS.end
        }
    }

    pub fn patterns(&self) -> Vec<(Id, Mark<'static>)> {
        let mut found = Vec::new();
        self.table().each(self.pattern_places(), |id, mark| {
            found.extend(mark.map(|mark| (id, mark.into_owned())))
        });
        found
    }

    /// For operators: the patterns that hide stored values.
    pub fn hiding_patterns(&self) -> Vec<Vec<u8>> {
        let marks = self
            .patterns()
            .into_iter()
            .filter(|(_, mark)| !matches!(mark.scope, Scope::Unseen { .. }));
        let floor = (self.table().header(FLOOR) != 0).then(|| b"*".to_vec());
        floor
            .into_iter()
            .chain(marks.map(|(_, mark)| mark.text.into_owned()))
            .collect()
    }

    fn insert(&self, fd: BorrowedFd, usable: u64, mark: &Mark) -> bool {
        let commits = |at, bytes| commit(fd, at, bytes).is_ok();
        if self.has_words.get().is_none() && !commits(WORDS.start, WORDS.end - WORDS.start) {
            return false;
        }
        self.has_words.get_or_init(|| ());
        let places = if mark.kind == Kind::Pattern {
            PATTERNS
        } else {
            bucket_of(&mark.text)
        };
        self.table().insert(places, usable, mark, commits)
    }

    /// Store a pattern unless `count_max` others would remain beside it.
    fn insert_pattern(&self, fd: BorrowedFd, count_max: u64, mark: &Mark) -> bool {
        let others = self.patterns().iter().filter(|(_, other)| !mark.includes(other)).count();
        (others as u64) < count_max && self.insert(fd, PLACES, mark)
    }

    /// Mark a key or tag up to the stamp `last`. Without room, mark the pattern `all` of its cache instead.
    ///
    /// After a miss most applications write, so the marks of missing keys get only a quarter of the table.
    pub fn mark_key(&self, fd: BorrowedFd, kind: Kind, key: &[u8], last: u64, missing: Option<Missing>, all: &[u8]) {
        let usable = if missing.is_some() { PLACES / 4 } else { PLACES };
        if self.insert(fd, usable, &Mark::new(kind, key, 0..=last)) {
            return;
        }
        match missing {
            Some(missing) => {
                let unseen = self.unseen(all, last, missing);
                if !self.insert_pattern(fd, WIDER_PATTERNS_MAX, &unseen) {
                    // One mark for all shards replaces those that have piled up.
                    let patterns = self.patterns();
                    let earlier = patterns
                        .iter()
                        .map(|(_, mark)| mark)
                        .filter(|mark| mark.text == all && !mark.scope.deletes());
                    let first = earlier.fold(*unseen.stamps.start(), |first, mark| first.min(*mark.stamps.start()));
                    self.mark_cache(fd, &Mark::new(Kind::Pattern, all, first..=unseen.last()));
                }
            }
            None if key.len() > TEXT_BYTES_MAX && kind == Kind::Key => {
                self.mark_pattern(fd, &pattern_of_long(key), last, Scope::Unknown, all);
            }
            None => self.mark_cache(fd, &Mark::new(Kind::Pattern, all, 0..=last)),
        }
    }

    /// The mark for the versions that are still to come in a missing key's shard. It continues the cache's earlier marks for the
    /// shards that have stored nothing since, so that one mark serves a whole outage.
    fn unseen<'a>(
        &self,
        all: &'a [u8],
        last: u64,
        Missing {
            table,
            shard,
            last_stamps,
        }: Missing,
    ) -> Mark<'a> {
        let (group, mut firsts) = ((shard / GROUP) as u16, Box::new([u64::MAX; GROUP]));
        firsts[shard % GROUP] = last_stamps[shard] + 1;
        let mut last = last;
        for (_, mark) in self.patterns().iter().filter(|(_, mark)| mark.text == all) {
            let Scope::Unseen {
                table: its_table,
                group: its_group,
                firsts: earlier,
            } = &mark.scope
            else {
                continue;
            };
            if (*its_table, *its_group) == (table, group) {
                let shards = firsts
                    .iter_mut()
                    .zip(earlier.iter())
                    .zip(&last_stamps[shard / GROUP * GROUP..]);
                for ((first, earlier), _) in shards.filter(|&(_, &stamp)| stamp <= mark.last()) {
                    (*first, last) = (*earlier.min(first), last.max(mark.last()));
                }
            }
        }
        let first = firsts.iter().fold(u64::MAX, |one, &other| one.min(other));
        Mark::pattern(all, first..=last, Scope::Unseen { table, group, firsts })
    }

    /// For a worker: hide a key up to the stamp `last`. Without room, extend a pattern that matches it.
    pub fn mark_renewed(&self, fd: BorrowedFd, key: &[u8], last: u64) {
        // It begins at 1, so that it does not replace a client's mark.
        if key.len() > TEXT_BYTES_MAX {
            self.mark_pattern(fd, &pattern_of_long(key), last, Scope::Unknown, b"*");
        } else if !self.insert(fd, PLACES / 2, &Mark::new(Kind::Renewed, key, 1..=last)) {
            let texts = self.patterns().into_iter().map(|(_, mark)| mark.text);
            let narrowest = texts.filter(|text| glob::matches(text, key)).max_by_key(|text| text.len());
            self.mark_pattern(fd, narrowest.as_deref().unwrap_or(b"*"), last, Scope::Unknown, b"*");
        }
    }

    /// Mark a pattern. Without room, mark the start that it shares with another one, such as `rights:*` for `rights:7:*`, or
    /// else `all`.
    pub fn mark_pattern(&self, fd: BorrowedFd, text: &[u8], last: u64, scope: Scope, all: &[u8]) {
        let mark = Mark::pattern(text, 0..=last, scope);
        if text == all {
            return self.mark_cache(fd, &mark);
        }
        if self.insert_pattern(fd, PATTERNS_MAX, &mark) {
            return;
        }
        let shared = self.patterns().iter().map(|(_, other)| shared_bytes(text, &other.text)).max();
        let family = [&text[..shared.unwrap_or(0)], b"*"].concat();
        if family.len() <= all.len() || !self.insert_pattern(fd, WIDER_PATTERNS_MAX, &Mark::new(Kind::Pattern, &family, 0..=last))
        {
            self.mark_cache(fd, &Mark::new(Kind::Pattern, all, 0..=last));
        }
    }

    /// Store the pattern of a whole cache. Without room, the oldest pattern is widened to all keys.
    fn mark_cache(&self, fd: BorrowedFd, mark: &Mark) {
        let (table, patterns) = (self.table(), self.patterns());
        let oldest = patterns.iter().map(|(id, other)| (other.last(), *id)).min();
        if let Some((stamp, id)) = oldest.filter(|_| patterns.len() as u64 == PLACES) {
            table.raise_floor(stamp);
            table.free(id);
        }
        if !self.insert(fd, PLACES, mark) {
            table.raise_floor(mark.last());
        } else if *mark.stamps.start() == 0 && matches!(mark.scope, Scope::Unknown | Scope::Clear) {
            let prefix = mark.text.strip_suffix(b"*").unwrap_or(&mark.text);
            table.free_replaced(PATTERNS, |_, other| {
                other.text.starts_with(prefix) && other.last() < mark.last() && (mark.scope.deletes() || !other.scope.deletes())
            });
        }
    }

    /// For a worker: free the marks of keys and tags for which `is_done` is true, and replace corrupt marks.
    pub fn settle(&self, last_stamp: u64, mut is_done: impl FnMut(&Mark) -> bool) {
        let table = self.table();
        let first = if table.header(KEY_MARKS) == 0 { PATTERNS.start } else { 0 };
        table.each(first..self.pattern_places().end, |id, mark| {
            if mark.is_none() {
                table.raise_floor(present_stamp(last_stamp).max(table.header(NEWEST)));
            }
            if mark.is_none_or(|mark| mark.kind != Kind::Pattern && is_done(&mark)) {
                table.free(id);
            }
        });
    }

    /// For a worker: see `Table::finish`.
    pub fn finish_pattern(&self, id: Id, (shard, shards): (u64, u64)) -> bool {
        self.table().finish(id, shard, shards)
    }
}
