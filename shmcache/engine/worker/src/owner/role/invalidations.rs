//! The owner deletes the keys whose writes were dropped during an outage (`shm/src/caches/invalidations.rs`).

use super::failed_patterns::FailedPatterns;
use crate::owner::Owner;
use shm::caches::functions::Counts;
use shm::caches::mark::{Kind, Mark};
use shm::caches::Caches;
use shm::envelope::Envelope;
use shm::events::event;
use shm::layout::{self, hints};
use shm::slots::slot_of;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

/// How often the worker retries deleting the keys that clients have marked invalid during an outage.
const REVIEW_MS: u64 = 5000;
const SET: u8 = event("set");

#[derive(Default)]
pub(in crate::owner) struct Invalidations {
    pub(super) region: Option<Arc<Caches>>,
    /// The descriptor of `region`, with which it can grow.
    fd: Option<OwnedFd>,
    /// This shard's counter of client invalidations, as last read from `region`.
    changes: u64,
    /// Some invalidated keys are still to be deleted.
    is_due: bool,
    reviewed_ms: u64,
    pub(super) failed: FailedPatterns,
}

impl Owner {
    /// At a worker's start, open the region in which clients mark keys whose writes failed, and delete those keys.
    pub fn set_caches(&mut self, fd: BorrowedFd) -> io::Result<()> {
        self.invalidations.fd = Some(fd.try_clone_to_owned()?);
        self.invalidations.region = Some(Arc::new(Caches::open(fd)?));
        self.set_time();
        self.refresh_served();
        self.lease_epoch();
        self.review_invalidations();
        Ok(())
    }

    fn caches(&self) -> Option<&Caches> {
        self.invalidations.region.as_deref()
    }

    /// Add the hits and misses of `Cache` reads that a router has answered to the shard's statistics.
    pub(crate) fn count_for_cache(&self, hits: u64, misses: u64) {
        self.hints.count(hints::COMMON_PLACE, hints::CLIENT_HITS, hits);
        self.hints.count(hints::COMMON_PLACE, hints::CLIENT_MISSES, misses);
    }

    pub(crate) fn count_function(&self, row: &[u8], counts: Counts) {
        self.caches().inspect(|caches| caches.count(row, counts));
    }

    /// If a write only changes an invalidated value's TTL, invalidate its new `stamp` too, so that reads still miss. `value` is
    /// the written value, if any.
    #[inline]
    pub(in crate::owner) fn keep_hidden(&self, key: &[u8], value: Option<&[u8]>, stamp: u64) {
        if let Some(region) = self.caches().filter(|region| region.has_marks()) {
            self.mark_if_renewed(region, key, value, stamp);
        }
    }

    #[cold]
    fn mark_if_renewed(&self, region: &Caches, key: &[u8], value: Option<&[u8]>, stamp: u64) {
        let found = self.index.find(&self.map, self.index.hash(key), key);
        let old = found.filter(|old| old.meta.kind_code() == layout::Kind::String as u8);
        let Some(old) = old.filter(|old| region.was_ever_marked(self.map.stamp(old.offset))) else {
            return;
        };
        let envelope_of = |value| Envelope::read(value).unwrap_or_default().0;
        let (old_stamp, old_value) = (self.map.stamp(old.offset), self.value(&old.into()));
        let envelope = envelope_of(old_value);
        // A TTL change can also arrive as the whole value: in a full sync, or when `touch` removes the time of the refresh.
        let is_renewed = value.is_none_or(|value| {
            self.event() != SET && value == old_value || envelope.fresh_until_ms != 0 && envelope_of(value).fresh_until_ms == 0
        });
        if is_renewed && region.hides(key, old_stamp, envelope.tags.iter().map(|tag| tag.0)) {
            let fd = self.invalidations.fd.as_ref().expect("it is set with the region");
            region.mark_renewed(fd.as_fd(), key, stamp);
        }
    }

    /// Delete the keys that clients have marked as outdated because their writes failed. Call this before each batch, after
    /// reading the clock.
    #[inline]
    pub(crate) fn follow_invalidations(&mut self) {
        let Some(changes) = self.caches().map(|region| region.changes(self.shard().0)) else {
            return;
        };
        if changes != self.invalidations.changes {
            (self.invalidations.changes, self.invalidations.is_due) = (changes, true);
            // A load may have read its source before the dropped deletion.
            self.leases.void_where(|_| true);
        }
        if self.invalidations.is_due && self.removes_keys() {
            self.settle_invalidations();
        }
    }

    pub(in crate::owner) fn review_invalidations(&mut self) {
        self.follow_invalidations();
        if self.now_ms.abs_diff(self.invalidations.reviewed_ms) >= REVIEW_MS {
            self.invalidations.reviewed_ms = self.now_ms;
            self.settle_invalidations();
        }
    }

    pub(super) fn is_mid_transaction(&self) -> bool {
        self.in_group() || self.prepared() != 0 || self.has_drafts()
    }

    #[cold]
    pub(super) fn settle_invalidations(&mut self) {
        let is_busy = self.is_mid_transaction();
        self.invalidations.is_due = is_busy || !self.removes_keys();
        if let Some(region) = self.invalidations.region.clone().filter(|_| !is_busy) {
            region.settle(self.last_stamp, |mark| self.settle_mark(&region, mark));
            self.load_patterns(&region);
            self.publish_gauges();
        }
    }

    /// Delete the key that a client has invalidated, if possible. Returns whether `mark` can be freed.
    fn settle_mark(&mut self, region: &Caches, mark: &Mark) -> bool {
        let (kind, key, stamps) = (mark.kind, &*mark.text, &mark.stamps);
        let slot = slot_of(key);
        if !self.owns_slot(slot) {
            return false;
        }
        let entry = self.lookup(key);
        if kind == Kind::Renewed {
            return entry.is_none_or(|entry| self.stamp(&entry) > *stamps.end());
        }
        if !self.removes_keys() || !self.serves_slot(slot) {
            // The primary is another host. An old version may still arrive from there.
            let is_replaced = kind == Kind::Key && entry.is_some_and(|entry| self.stamp(&entry) > *stamps.end());
            return is_replaced || kind == Kind::Key && [1, *stamps.end()].iter().all(|&stamp| region.marks_pattern(key, stamp));
        }
        let entry = entry.filter(|entry| entry.meta.kind_code() == layout::Kind::String as u8);
        if entry.is_none_or(|entry| kind == Kind::Key && !stamps.contains(&self.stamp(&entry))) {
            return true;
        }
        let args: [&[u8]; 2] = [b"DEL", key];
        self.run(protocol::resolve(&args).expect("DEL takes a key"), &args, &mut Vec::new());
        self.lookup(key).is_none()
    }
}
