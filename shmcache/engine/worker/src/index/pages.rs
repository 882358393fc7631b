//! The memory of the buckets and their marks: taken a step ahead of the splits, and given back after merges or a flush.

use super::Index;
use crate::heap::Full;
use shm::clock::now_us;
use shm::failpoint::{pass, FailPoint};
use shm::hints::Hints;
use shm::layout::*;
use shm::memory::OwnerMap;
use std::io;

/// The buckets of one page of marks, and those of 256 KiB.
const STEP_BUCKETS_MIN: u64 = PAGE_BYTES / WORD;
const STEP_BUCKETS_MAX: u64 = 4096;
const EXTENT_BUCKETS: u64 = EXTENT_BYTES / BUCKET_BYTES;

/// A shard with a smaller index may be too small for an idle extent.
const PREPARED_BUCKETS_MIN: u64 = 5 * EXTENT_BUCKETS;

/// All counts are buckets from the first on.
pub(super) struct Pages {
    max: u64,
    /// These have memory for certain.
    committed: u64,
    /// These may have memory.
    taken: u64,
    /// These have existed at some time since the grace period began.
    reached: u64,
    /// For a bucket in a new page. A reader may still have a ticket from before the page was punched, so no earlier version is as high.
    first_version: u64,
    /// These were given to the collapser; None while the shard has no huge pages.
    converted: Option<u64>,
}

fn unused_version() -> u64 {
    now_us() << 10
}

impl Pages {
    pub(super) fn new(max: u64) -> Pages {
        Pages {
            max,
            committed: 0,
            taken: 0,
            reached: 0,
            converted: None,
            first_version: unused_version(),
        }
    }

    /// Rounded up to a step, which is about 1/16 in a small index.
    fn rounded(&self, buckets: u64) -> u64 {
        let step = (buckets / 16).next_power_of_two().clamp(STEP_BUCKETS_MIN, STEP_BUCKETS_MAX);
        buckets.next_multiple_of(step).min(self.max)
    }
}

impl Index {
    /// A former owner took memory for the buckets that exist and their marks, and perhaps for merged ones.
    pub fn assume_committed(&mut self, map: &OwnerMap, hints: &mut Hints) {
        let buckets = self.state.buckets();
        let written = (map.next_hole(self.bucket_at(buckets)) - self.base) / BUCKET_BYTES;
        (self.pages.committed, self.pages.taken) = (buckets, self.pages.rounded(written));
        hints.assume_committed(self.mark_at(self.base), buckets * WORD);
    }

    /// Memory for the first `buckets` buckets and their marks.
    pub fn commit_buckets(&mut self, map: &OwnerMap, hints: &mut Hints, buckets: u64) -> Result<(), Full> {
        self.pages.reached = self.pages.reached.max(buckets);
        if buckets <= self.pages.committed {
            return Ok(());
        }
        if buckets > self.pages.max {
            return Err(Full::Limit);
        }
        let wanted = self.pages.rounded(buckets);
        let (from, count) = (self.bucket_at(self.pages.committed), wanted - self.pages.committed);
        hints
            .commit_marks(self.mark_at(from), count * WORD)
            .map_err(|_| Full::System)?;
        map.commit(from, count * BUCKET_BYTES).map_err(|_| Full::System)?;
        (self.pages.committed, self.pages.taken) = (wanted, self.pages.taken.max(wanted));
        pass(FailPoint::IndexGrown);
        if let Some(collapser) = map.collapser().filter(|_| self.pages.converted.is_some()) {
            self.convert_extents(map);
            // The last step of an extent prepares the next one.
            let next_end = wanted + EXTENT_BUCKETS;
            if wanted.is_multiple_of(EXTENT_BUCKETS) && (PREPARED_BUCKETS_MIN..=self.pages.max).contains(&next_end) {
                collapser.prepare(self.bucket_at(wanted));
                self.pages.taken = self.pages.taken.max(next_end);
            }
        }
        Ok(())
    }

    /// Make huge pages of the complete extents, and from now on of new ones.
    pub fn convert_extents(&mut self, map: &OwnerMap) {
        let end = self.pages.committed / EXTENT_BUCKETS * EXTENT_BUCKETS;
        for first in (self.pages.converted.replace(end).unwrap_or(0)..end).step_by(EXTENT_BUCKETS as usize) {
            map.collapser().inspect(|collapser| collapser.convert(self.bucket_at(first)));
        }
    }

    /// Before a split uses this bucket.
    pub(super) fn renew_version(&self, map: &mut OwnerMap, bucket: u64) {
        if map.load(self.bucket_at(bucket)) == 0 {
            map.store(self.bucket_at(bucket), self.pages.first_version);
        }
    }

    /// The memory of buckets and marks that cannot go back.
    pub fn needed_bytes(&self) -> u64 {
        self.pages.rounded(self.state.buckets()) * (BUCKET_BYTES + WORD)
    }

    /// The memory of buckets and marks that no longer exist.
    pub fn idle_bytes(&self) -> u64 {
        (self.pages.taken * (BUCKET_BYTES + WORD)).saturating_sub(self.needed_bytes())
    }

    /// A grace period begins for the buckets that do not exist now.
    pub fn begin_leaving(&mut self) {
        self.pages.reached = self.state.buckets();
    }

    /// Give up to an extent of them back, once the grace period has passed. Returns the bytes.
    pub fn punch_some(&mut self, map: &mut OwnerMap, hints: &mut Hints) -> io::Result<u64> {
        let (kept, end) = (self.pages.rounded(self.pages.reached), self.pages.taken);
        if end <= kept {
            return Ok(0);
        }
        let first = kept.max((end - 1) / EXTENT_BUCKETS * EXTENT_BUCKETS);
        self.pages.committed = self.pages.committed.min(first);
        // Up to a system page of unused marks more: the previous hole has left the page that the two share.
        let unused = (end + shm::system::page_bytes() / WORD - STEP_BUCKETS_MIN)
            .min(self.pages.max)
            .max(end)
            - first;
        // The marks first: after a kill, the buckets' pages tell the next owner what is left.
        hints.release_marks(self.mark_at(self.bucket_at(first)), unused * WORD)?;
        pass(FailPoint::IndexPunched);
        map.release(self.bucket_at(first), unused * BUCKET_BYTES)?;
        (self.pages.taken, self.pages.first_version) = (first, unused_version());
        Ok((end - first) * (BUCKET_BYTES + WORD))
    }
}
