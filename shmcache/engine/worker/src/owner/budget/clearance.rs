//! Making room for a waiting write in slices, between other requests.

use super::room::Survey;
use super::shortage::Shortage;
use crate::owner::Owner;
use shm::layout::EXTENT_PAGES;
use std::ops::Range;
use std::time::{Duration, Instant};

/// One step looks at so many buckets, or evicts so many bytes.
const STEP_BUCKETS: u64 = 32;
const STEP_BYTES: u64 = 4 << 10;
/// Slices end if other writes have taken all that they freed for this long.
const STALL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress {
    Unfinished,
    Done,
    /// The write has to evict for itself, or be refused.
    Failed,
}

pub struct Clearance {
    shortage: Shortage,
    /// What the write adds to the memory in use.
    growth_bytes: u64,
    /// Nothing is evicted before enough is known to be evictable. The next bucket to look at; None from then on.
    survey: Option<(u64, Survey)>,
    /// The fewest bytes that were missing, and when.
    best: Option<(u64, Instant)>,
    /// The heap pages that the entry needs and that have no memory yet; None until it has room.
    new_pages: Option<Range<u64>>,
}

impl Owner {
    /// To be called when the write has just been undone.
    pub(crate) fn begin_clearance(&self, shortage: Shortage) -> Clearance {
        let growth_bytes = shortage.wanted_bytes.saturating_sub(self.used_bytes());
        Clearance {
            shortage,
            growth_bytes,
            survey: Some((0, self.begin_survey())),
            best: None,
            new_pages: None,
        }
    }

    /// Work for about `budget`.
    pub fn clear(&mut self, clearance: &mut Clearance, budget: Duration) -> Progress {
        self.set_time();
        self.refresh_served();
        self.lease_epoch();
        if !self.removes_keys() {
            return Progress::Failed;
        }
        self.restore_needed(&clearance.shortage.needed);
        self.keep_limit();
        let bytes = clearance.growth_bytes.max(clearance.shortage.run_bytes);
        if !self.draw_limit(0, self.used_bytes() + bytes, true) && self.cache_has_room(bytes) {
            self.unpin();
            return Progress::Failed;
        }
        let mut progress = self.clear_step(clearance);
        while progress == Progress::Unfinished && self.time().elapsed() < budget {
            progress = self.clear_step(clearance);
        }
        self.unpin();
        self.publish_gauges();
        progress
    }

    /// Take one extent of the entry's pages from the system, and fault it in.
    fn take_pages(&mut self, clearance: &mut Clearance) -> Progress {
        let pages = clearance
            .new_pages
            .get_or_insert_with(|| self.pages_to_take(clearance.shortage.run_bytes));
        let extent = pages.start..pages.end.min((pages.start + 1).next_multiple_of(EXTENT_PAGES));
        if extent.is_empty() {
            return Progress::Done;
        }
        pages.start = extent.end;
        match self.heap.pool.prefault(&mut self.map, extent) {
            Ok(()) => Progress::Unfinished,
            Err(_) => Progress::Failed,
        }
    }

    fn clear_step(&mut self, clearance: &mut Clearance) -> Progress {
        let used = self.used_bytes();
        let missing = (used + clearance.growth_bytes).saturating_sub(self.memory_bytes());
        if missing == 0 {
            // If the entry fits only in place of its old value, the write itself clears the rest.
            let run_bytes = clearance.shortage.run_bytes;
            clearance.best = None;
            if run_bytes == 0 || used + run_bytes > self.memory_bytes() {
                return Progress::Done;
            }
            return match self.has_run(run_bytes) {
                true => self.take_pages(clearance),
                false if self.prepare_run(run_bytes) => Progress::Unfinished,
                false => Progress::Failed,
            };
        }
        if !self.evicts() {
            return Progress::Failed;
        }
        if let Some((next, survey)) = &mut clearance.survey {
            let buckets = self.index.state.buckets();
            (*next..buckets.min(*next + STEP_BUCKETS)).for_each(|bucket| self.survey_bucket(bucket, survey));
            *next += STEP_BUCKETS;
            let is_complete = *next >= buckets;
            if survey.evictable_bytes >= missing
                || is_complete && survey.staying_bytes + clearance.growth_bytes <= self.memory_bytes()
            {
                clearance.survey = None;
            } else if is_complete {
                return Progress::Failed;
            }
            return Progress::Unfinished;
        }
        let best = clearance
            .best
            .filter(|(least, _)| *least <= missing)
            .unwrap_or((missing, self.time()));
        clearance.best = Some(best);
        match self.time() - best.1 < STALL && self.evict_until(missing.min(STEP_BYTES), used).is_ok() {
            true => Progress::Unfinished,
            false => Progress::Failed,
        }
    }
}
