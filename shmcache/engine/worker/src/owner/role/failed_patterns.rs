//! A primary executes a failed `clear` or `delete_matching`, and frees the patterns that hide nothing any more
//! (docs/internals/outages.md).
//!
//! Housekeeping scans the index in slices. Until the scan has passed a covered key, a lookup deletes it, as if it had expired.
//! So no command builds on a version that is about to be deleted.

use super::invalidations::Invalidations;
use crate::index::Found;
use crate::owner::Owner;
use reads::reserved::{is_lock, may_be_reserved};
use shm::caches::mark::{Mark, Scope};
use shm::caches::table::Id;
use shm::caches::Caches;
use shm::databases::has_prefix;
use shm::events::event;
use shm::layout::Kind;
use shm::log::Effect;
use std::time::Duration;

const DEL: u8 = event("del");
/// The delay between scans for a pattern of invalidated keys, while such keys still exist.
const RESCAN_MS: u64 = 300_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// The pattern joins the first scan that begins at or after this time.
    Waiting { until_ms: u64 },
    /// The running index scan checks this pattern, and has left no invalidated key behind yet.
    Scanning,
    /// The pattern matches nothing in this shard any more, but may in others.
    Finished,
}

struct Pattern {
    id: Id,
    mark: Mark<'static>,
    progress: Progress,
}

#[derive(Default)]
pub(super) struct FailedPatterns {
    patterns: Vec<Pattern>,
    cursor: u64,
}

impl Owner {
    /// Whether this shard may execute failed `clear` and `delete_matching` calls. It may not while old values can still arrive
    /// from another instance.
    fn settles_patterns(&self) -> bool {
        self.removes_keys() && !self.is_active_active() && self.serves_all_slots()
    }

    pub(super) fn load_patterns(&mut self, region: &Caches) {
        let marks = if self.settles_patterns() {
            region.patterns()
        } else {
            Vec::new()
        };
        let known = std::mem::take(&mut self.invalidations.failed.patterns);
        self.invalidations.failed.patterns.extend(marks.into_iter().map(|(id, mark)| {
            let progress = known.iter().find(|pattern| pattern.id == id).map(|pattern| pattern.progress);
            Pattern {
                id,
                mark,
                progress: progress.unwrap_or(Progress::Waiting { until_ms: 0 }),
            }
        }));
    }

    fn is_covered(&self, mark: &Mark, found: &Found) -> bool {
        let key = self.key_at(found.offset);
        let is_string = found.meta.kind_code() == Kind::String as u8 && !found.meta.is_part();
        let is_spared = || {
            let value = self.value(&(*found).into());
            is_lock(key, value, self.map.stamp(found.offset))
                || matches!(mark.scope, Scope::Values { prefix_bytes, .. }
                    if may_be_reserved(key.get(prefix_bytes as usize..).unwrap_or_default(), value))
        };
        is_string && !has_prefix(key) && mark.covers(key, self.map.stamp(found.offset)) && !is_spared()
    }

    /// Delete this entry if a `clear` or `delete_matching` that failed in an outage covers it. Returns whether it did.
    #[inline]
    pub(in crate::owner) fn erase_if_outdated(&mut self, found: &Found) -> bool {
        !self.invalidations.failed.patterns.is_empty() && self.erase_if_covered(found)
    }

    #[cold]
    fn erase_if_covered(&mut self, found: &Found) -> bool {
        let mut open = self
            .invalidations
            .failed
            .patterns
            .iter()
            .filter(|pattern| pattern.progress != Progress::Finished);
        let is_covered = open.any(|Pattern { mark, .. }| mark.scope.deletes() && self.is_covered(mark, found));
        let erases = is_covered && self.removes_keys() && !self.is_foreign(found.offset);
        if erases {
            self.with_event(DEL, |owner| owner.erase(found, Effect::Delete));
        }
        erases
    }

    /// Scan the index for keys that match failed deletions, for up to `budget`. Returns whether more work is due at once.
    pub(in crate::owner) fn scan_for_patterns(&mut self, budget: Duration) -> bool {
        if self.invalidations.failed.patterns.is_empty() || self.is_mid_transaction() {
            return false;
        }
        if !self.settles_patterns() {
            self.settle_invalidations();
            return false;
        }
        let scans = self.invalidations.failed.begin_or_continue(self.now_ms);
        if scans {
            let next = self.walk_buckets(self.invalidations.failed.cursor, budget, Owner::scan_bucket);
            self.invalidations.failed.note_slice(next);
            self.publish_gauges();
        }
        let (shard, Invalidations { region, failed, .. }) = (self.shard(), &mut self.invalidations);
        let region = region.as_ref().expect("the patterns come from it");
        failed
            .patterns
            .retain(|pattern| pattern.progress != Progress::Finished || !region.finish_pattern(pattern.id, shard));
        scans
    }

    fn scan_bucket(&mut self, bucket: u64) {
        for word in self.words_where(bucket, &[], |meta| !meta.is_part()) {
            let Some(found) = self.found_word(bucket, word) else {
                continue;
            };
            if self.erase_if_covered(&found) || self.is_expired(&found.into()) {
                continue;
            }
            for at in 0..self.invalidations.failed.patterns.len() {
                let Pattern { mark, progress, .. } = &self.invalidations.failed.patterns[at];
                if *progress == Progress::Scanning && !mark.scope.deletes() && self.is_covered(mark, &found) {
                    self.invalidations.failed.patterns[at].progress = Progress::Waiting {
                        until_ms: self.now_ms + RESCAN_MS,
                    };
                }
            }
        }
    }
}

impl FailedPatterns {
    /// Begin a scan for the patterns that are due, unless one runs. Returns whether a scan runs now.
    fn begin_or_continue(&mut self, now_ms: u64) -> bool {
        let is_scanning = |patterns: &[Pattern]| patterns.iter().any(|pattern| pattern.progress == Progress::Scanning);
        if !is_scanning(&self.patterns) {
            self.cursor = 0;
            for Pattern { progress, .. } in &mut self.patterns {
                if matches!(*progress, Progress::Waiting { until_ms } if until_ms <= now_ms) {
                    *progress = Progress::Scanning;
                }
            }
        }
        is_scanning(&self.patterns)
    }

    fn note_slice(&mut self, next: u64) {
        self.cursor = next;
        for Pattern { progress, .. } in &mut self.patterns {
            if next == 0 && *progress == Progress::Scanning {
                *progress = Progress::Finished;
            }
        }
    }
}
