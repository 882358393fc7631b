//! The annex: behind the ring, in the same object, lie groups that are too large for it. The ring has one record for each, which says where.
//!
//! A group's place is given to another only after the ring's tail has passed that record, so readers validate what they copied as they do
//! for the ring itself (`ring.rs`). Nobody maps the annex: it is read and written by system calls, which tell of missing memory by an error.

use crate::clock::now_ms;
use crate::layout::{log, PAGE_BYTES};
use crate::memory::SharedMap;
use std::io;
use std::os::unix::fs::FileExt;

/// A larger group is refused.
pub const MAX_GROUP_BYTES: u64 = 1 << 30;
/// Groups that all tailers have read stay for so long, for replicas that come back.
pub const KEPT_MS: u64 = 60_000;
/// Groups that all replicas have too stay for so long, for a tailer that restarts. The next large group takes their place earlier.
pub const SPARE_MS: u64 = 5_000;
/// All but the newest group take at most so many times the ring's size.
const RINGS_MAX: u64 = 8;

/// A place in the object; the group there is needed until the ring's tail has passed `end`.
#[derive(Clone, Copy, Debug)]
struct Taken {
    from: u64,
    to: u64,
    end: u64,
    written_ms: u64,
}

#[derive(Default)]
pub struct Annex {
    /// In the order of their records.
    taken: Vec<Taken>,
    /// Where the next group will be written; its memory is there.
    reserved: Option<(u64, u64)>,
}

impl Annex {
    /// Take over what a former owner left: all of it may still be needed up to `head`.
    pub fn attach(map: &SharedMap, head: u64) -> Annex {
        let object_bytes = map
            .object()
            .and_then(|object| object.metadata())
            .map_or(0, |object| object.len());
        let (from, to) = (Self::base(map), object_bytes);
        let left = (to > from).then_some(Taken {
            from,
            to,
            end: head,
            written_ms: now_ms(),
        });
        Annex {
            taken: left.into_iter().collect(),
            reserved: None,
        }
    }

    fn base(map: &SharedMap) -> u64 {
        (log::RING_AT + map.load(log::RING_BYTES)).next_multiple_of(PAGE_BYTES)
    }

    pub fn is_empty(&self) -> bool {
        self.taken.is_empty()
    }

    /// Up to where the ring must be given up, so that the older groups and `bytes` more keep to their bound.
    pub fn surplus_end(&self, map: &SharedMap, bytes: u64) -> Option<u64> {
        let mut left = (RINGS_MAX * map.load(log::RING_BYTES)).saturating_sub(bytes);
        let kept = self.taken.iter().rev().take_while(|taken| {
            let size = taken.to - taken.from;
            let fits = size <= left;
            left = left.saturating_sub(size);
            fits
        });
        let surplus = self.taken.len() - kept.count();
        self.taken[..surplus].last().map(|taken| taken.end)
    }

    /// Up to where the ring can be given up, for the groups before `position` that are at least so old.
    pub fn idle_end(&self, position: u64, age_ms: u64) -> Option<u64> {
        let now = now_ms();
        let is_idle = |taken: &&Taken| position >= taken.end && taken.written_ms + age_ms <= now;
        self.taken.iter().take_while(is_idle).last().map(|taken| taken.end)
    }

    /// The ring's tail is at `tail`: give back the memory of what lies before.
    pub fn forget(&mut self, map: &SharedMap, tail: u64) {
        let before = self.taken.len();
        self.taken.retain(|taken| taken.end > tail);
        if self.taken.len() < before {
            self.trim(map);
        }
    }

    /// Forget a group that was written and not published. The tail must never move to its `end`, which is no record's.
    pub fn discard(&mut self, map: &SharedMap, head: u64) {
        if self.taken.pop_if(|taken| taken.end > head).is_some() {
            self.trim(map);
        }
    }

    /// Have memory for a group of `bytes`.
    pub fn reserve(&mut self, map: &SharedMap, bytes: u64) -> io::Result<()> {
        let mut at = Self::base(map);
        let mut in_place = self.taken.clone();
        in_place.sort_unstable_by_key(|taken| taken.from);
        for taken in in_place {
            if at + bytes <= taken.from {
                break;
            }
            at = at.max(taken.to);
        }
        let to = (at + bytes).next_multiple_of(PAGE_BYTES);
        if let Err(error) = map.commit(at, to - at) {
            self.trim(map);
            return Err(error);
        }
        self.reserved = Some((at, to));
        Ok(())
    }

    /// The reserved place is not needed after all.
    pub fn release(&mut self, map: &SharedMap) {
        if self.reserved.take().is_some() {
            self.trim(map);
        }
    }

    pub fn is_reserved(&self) -> bool {
        self.reserved.is_some()
    }

    /// Write a piece of a group, `offset` bytes into the reserved place. Returns where that place is.
    pub fn write(&self, map: &SharedMap, offset: u64, piece: &[u8]) -> u64 {
        let (from, _) = self.reserved.expect("a place was reserved");
        map.object()
            .and_then(|object| object.write_all_at(piece, from + offset))
            .expect("its memory was taken");
        from
    }

    /// The group that was written is needed until the tail has passed `end`.
    pub fn keep(&mut self, end: u64) {
        let (from, to) = self.reserved.take().expect("a place was reserved");
        self.taken.push(Taken {
            from,
            to,
            end,
            written_ms: now_ms(),
        });
    }

    /// Cut off what lies behind the last group.
    fn trim(&self, map: &SharedMap) {
        let end = self.taken.iter().map(|taken| taken.to).max().unwrap_or(Self::base(map));
        // Else it stays, and is used again.
        let _ = map.object().and_then(|object| object.set_len(end));
    }
}

/// Read `bytes` of a group at `from`. False if they are not there any more.
pub fn read(map: &SharedMap, from: u64, bytes: usize, out: &mut Vec<u8>) -> io::Result<bool> {
    let object = map.object()?;
    if object.metadata()?.len() < from.saturating_add(bytes as u64) {
        return Ok(false);
    }
    let start = out.len();
    out.resize(start + bytes, 0);
    match object.read_exact_at(&mut out[start..], from) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        Err(error) => Err(error),
    }
}
