//! Commands that walk the index: SCAN, KEYS, RANDOMKEY, DBSIZE.
//!
//! The cursor counts through the low hash bits from the highest down (Pieter Noordhuis' reverse binary cursor, as in Redis). The
//! bucket of level l at a cursor stands for an interval of that order, and a split halves the interval without moving anything out of
//! it; a merge joins two intervals. So a key that is there from the first step to the last is returned once, however the index grows and shrinks meanwhile.

use crate::view::Busy;
use protocol::number::parse_int;
use protocol::reply::{ReplyRoom, Sink};
use protocol::table::Command;
use protocol::{Args, Fail, Refused};
use shm::databases::{is_shown, number_of};
use shm::glob;
use shm::layout::{IndexState, Kind};
use shm::reader::walk::{is_behind, next_cursor};

/// What can be walked.
pub trait Walk {
    fn state(&self) -> IndexState;
    /// Keys and kinds of a bucket's live entries that pass `keep`.
    fn bucket(&mut self, bucket: u64, keep: impl FnMut(&[u8]) -> bool) -> Result<Vec<(Vec<u8>, u8)>, Busy>;
    /// The same of keys that an open group has created: they are in no bucket.
    fn waiting(&self) -> Vec<(Vec<u8>, u8)> {
        Vec::new()
    }
    fn hash(&self, key: &[u8]) -> u64;
    fn random(&mut self) -> u64;
    fn keys(&self) -> u64;

    /// Those of database 0.
    fn size(&mut self) -> u64 {
        self.keys()
    }

    fn reply_room(&self) -> ReplyRoom {
        ReplyRoom::of_process()
    }

    /// All keys of which `keep` says so, behind the names that are there.
    fn all(&mut self, keep: impl Fn(&[u8]) -> bool, names: &mut Names) -> Result<(), Busy>;
}

/// Many names, one behind the other.
pub struct Names {
    room: ReplyRoom,
    has_dropped: bool,
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Names {
    pub fn within(room: ReplyRoom) -> Names {
        Names { room, has_dropped: false, bytes: Vec::new(), ends: Vec::new() }
    }

    pub fn push(&mut self, name: &[u8]) {
        if self.bytes.len() + 2 * self.ends.len() + name.len() > self.room.0 {
            self.has_dropped = true;
            return;
        }
        self.bytes.extend_from_slice(name);
        self.ends.push(self.bytes.len());
    }

    pub fn count(&self) -> usize {
        self.ends.len()
    }

    /// Forget all behind the first `count`.
    pub fn truncate(&mut self, count: usize) {
        self.ends.truncate(count);
        self.bytes.truncate(self.ends.last().copied().unwrap_or(0));
    }

    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut start = 0;
        self.ends
            .iter()
            .map(move |&end| &self.bytes[std::mem::replace(&mut start, end)..end])
    }

    pub fn write(&self, out: &mut impl Sink) -> Result<(), Fail> {
        if self.has_dropped {
            return Err(Refused::ReplyTooLarge.into());
        }
        out.array(self.ends.len());
        self.iter().for_each(|name| out.bytes(name));
        Ok(())
    }
}

/// Keys that one step may ask for at most.
pub const MAX_COUNT: u64 = 100_000;
const DEFAULT_COUNT: u64 = 10;
/// Buckets that one step may look at, however few keys it asks for: in an index that was larger once, most are empty. Some ten microseconds.
const BUCKETS: u64 = 4096;
/// Keys of other databases that one step passes over, unless COUNT is more. About a millisecond.
const SKIPPED_KEYS_MAX: u64 = 20_000;

/// One step: the next cursor, and the keys that pass `keep` among about `count` of the pattern's database.
pub fn step(
    walk: &mut impl Walk,
    mut cursor: u64,
    count: u64,
    pattern: Option<&[u8]>,
    mut keep: impl FnMut(&[u8], u8) -> bool,
) -> Result<(u64, Vec<Vec<u8>>), Busy> {
    let count = count.clamp(1, MAX_COUNT);
    let mut keys = Vec::new();
    if cursor == 0 {
        // The group may be committed before the next step. The scan need not return keys that are created later.
        let waiting = walk.waiting().into_iter();
        keys.extend(waiting.filter(|(key, kind)| keep(key, *kind)).map(|(key, _)| key));
    }
    let (mut visited, mut skipped) = (0, 0);
    let database = pattern.map_or(0, number_of);
    for _ in 0..BUCKETS.max(count * 10) {
        let (bucket, bits) = loop {
            let state = walk.state();
            let bucket = state.bucket_of(cursor);
            let mut found = walk.bucket(bucket, |key| {
                let is_scanned = if database == 0 { is_shown(key, pattern) } else { number_of(key) == database };
                skipped += u64::from(!is_scanned);
                is_scanned
            })?;
            if bucket != cursor {
                // The index has shrunk: the walk is in the middle of the new interval.
                found.retain(|(key, _)| !is_behind(cursor, walk.hash(key)));
            }
            // A reader's bucket may have been split or merged between the two looks: then its interval is another.
            let after = walk.state();
            let is_same = after.bucket_of(cursor) == bucket && after.local_level(bucket) == state.local_level(bucket);
            if is_same && after.flush_epoch() == state.flush_epoch() {
                break (found, state.local_level(bucket));
            }
        };
        visited += bucket.len() as u64;
        keys.extend(bucket.into_iter().filter(|(key, kind)| keep(key, *kind)).map(|(key, _)| key));
        cursor = next_cursor(cursor, bits);
        if cursor == 0 || visited >= count || skipped >= count.max(SKIPPED_KEYS_MAX) {
            break;
        }
    }
    Ok((cursor, keys))
}

pub fn run(walk: &mut impl Walk, command: Command, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    match command {
        Command::Dbsize => {
            out.int(walk.size() as i64);
            Ok(())
        }
        Command::Randomkey => {
            match random_key(walk)? {
                Some(key) => out.bytes(&key),
                None => out.nil(),
            }
            Ok(())
        }
        Command::Keys => {
            let mut names = Names::within(walk.reply_room());
            walk.all(|key| is_wanted(key, Some(args[1])), &mut names)?;
            names.write(out)
        }
        Command::Scan => {
            let scan = ScanArgs::parse(args)?;
            let (cursor, keys) = scan.step(walk)?;
            out.array(2);
            out.bytes(cursor.to_string().as_bytes());
            write_keys(&keys, out);
            Ok(())
        }
        other => unreachable!("{other:?} does not walk"),
    }
}

/// Whether a walk with this pattern, or none, shows a key.
#[inline]
pub fn is_wanted(key: &[u8], pattern: Option<&[u8]>) -> bool {
    is_shown(key, pattern) && pattern.is_none_or(|pattern| glob::matches(pattern, key))
}

fn write_keys(keys: &[Vec<u8>], out: &mut impl Sink) {
    out.array(keys.len());
    for key in keys {
        out.bytes(key);
    }
}

/// A random bucket's random key; a few probes, then the first key that a walk from there meets.
fn random_key(walk: &mut impl Walk) -> Result<Option<Vec<u8>>, Busy> {
    let start = walk.random();
    let mut waiting = walk.waiting();
    waiting.retain(|(key, _)| is_shown(key, None));
    if !waiting.is_empty() && start % walk.keys().max(1) < waiting.len() as u64 {
        let index = (walk.random() % waiting.len() as u64) as usize;
        return Ok(Some(waiting.swap_remove(index).0));
    }
    for probe in 0..100 {
        let at = if probe == 0 { start } else { walk.random() };
        let bucket = at % walk.state().buckets();
        let mut found = walk.bucket(bucket, |key| is_shown(key, None))?;
        if !found.is_empty() {
            let index = (walk.random() % found.len() as u64) as usize;
            return Ok(Some(found.swap_remove(index).0));
        }
    }
    let buckets = walk.state().buckets();
    for step in 0..buckets {
        let bucket = (start % buckets + step) % buckets;
        if let Some((key, _)) = walk.bucket(bucket, |key| is_shown(key, None))?.pop() {
            return Ok(Some(key));
        }
    }
    Ok(waiting.pop().map(|(key, _)| key))
}

/// As in Redis 7.0, an empty cursor is 0.
pub fn cursor_arg(text: &[u8]) -> Result<u64, Fail> {
    if text.is_empty() {
        return Ok(0);
    }
    let cursor = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    cursor.ok_or_else(|| Fail::err("invalid cursor"))
}

pub struct ScanArgs<'a> {
    pub cursor: u64,
    pub pattern: Option<&'a [u8]>,
    pub count: u64,
    /// Kinds of another name have no keys.
    pub kind: Option<&'a [u8]>,
}

impl<'a> ScanArgs<'a> {
    pub fn parse(args: &[&'a [u8]]) -> Result<ScanArgs<'a>, Fail> {
        let mut scan = ScanArgs {
            cursor: cursor_arg(args[1])?,
            pattern: None,
            count: DEFAULT_COUNT,
            kind: None,
        };
        let mut options = args[2..].iter();
        while let Some(option) = options.next() {
            let value = *options.next().ok_or_else(Fail::syntax)?;
            if option.eq_ignore_ascii_case(b"match") {
                scan.pattern = Some(value);
            } else if option.eq_ignore_ascii_case(b"count") {
                let count = parse_int(value).ok_or_else(|| Fail::err("value is not an integer or out of range"))?;
                if count < 1 {
                    return Err(Fail::syntax());
                }
                scan.count = count as u64;
            } else if option.eq_ignore_ascii_case(b"type") {
                scan.kind = Some(value);
            } else {
                return Err(Fail::syntax());
            }
        }
        Ok(scan)
    }

    pub fn step(&self, walk: &mut impl Walk) -> Result<(u64, Vec<Vec<u8>>), Busy> {
        step(walk, self.cursor, self.count, self.pattern, |key, code| {
            is_wanted(key, self.pattern)
                && self.kind.is_none_or(|wanted| {
                    Kind::from_code(code).is_some_and(|kind| wanted.eq_ignore_ascii_case(kind.name().as_bytes()))
                })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Cursors visit every hash once, whatever the level, and growing in the middle skips none.
    #[test]
    fn no_hash_is_skipped_while_the_index_grows() {
        for grow_every in [1, 2, 3, 7] {
            let mut state = IndexState::new(0, 3, 0);
            let mut seen = vec![false; 1 << 10];
            let (mut cursor, mut steps) = (0, 0);
            loop {
                let bucket = state.bucket_of(cursor);
                for (hash, seen) in seen.iter_mut().enumerate() {
                    *seen |= state.bucket_of(hash as u64) == bucket;
                }
                cursor = next_cursor(cursor, state.local_level(bucket));
                if cursor == 0 {
                    break;
                }
                steps += 1;
                if steps % grow_every == 0 && state.buckets() < 100 {
                    state = state.next();
                }
            }
            assert!(seen.iter().all(|&seen| seen));
        }
    }

    /// An index with a key for each hash below 64. Its last bucket is merged away just before it is read.
    struct Shrinking(IndexState);

    impl Walk for Shrinking {
        fn state(&self) -> IndexState {
            self.0
        }

        fn bucket(&mut self, bucket: u64, _: impl FnMut(&[u8]) -> bool) -> Result<Vec<(Vec<u8>, u8)>, Busy> {
            if bucket > 3 && bucket == self.0.buckets() - 1 {
                self.0 = self.0.previous();
            }
            let keys = (0..64).filter(|&key| self.0.bucket_of(u64::from(key)) == bucket);
            Ok(keys.map(|key| (vec![key], 0)).collect())
        }

        fn hash(&self, key: &[u8]) -> u64 {
            key[0].into()
        }

        fn random(&mut self) -> u64 {
            0
        }

        fn keys(&self) -> u64 {
            64
        }

        fn all(&mut self, _: impl Fn(&[u8]) -> bool, _: &mut Names) -> Result<(), Busy> {
            unreachable!("a scan reads buckets")
        }
    }

    #[test]
    fn no_key_is_skipped_if_its_bucket_is_merged_during_the_read() {
        let mut index = Shrinking(IndexState::new(0, 3, 4));
        let Ok((0, mut keys)) = step(&mut index, 0, 1000, None, |_, _| true) else {
            panic!("the scan has not ended");
        };
        keys.sort();
        assert!(index.0.buckets() < 12);
        assert_eq!(keys, (0..64).map(|key| vec![key]).collect::<Vec<_>>());
    }
}
