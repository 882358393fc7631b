//! A replica in a full sync drops stale entries early when it has no room for the old and the new data.
//!
//! It is logged like the deletion of stale entries at the end (`stale.rs`). The sync brings every entry that the
//! primary has, so a dropped key is missing only until its turn.
//!
//! A large collection loses its stale roots before its head, so readers do not see it empty. A stale head
//! under a root that is not stale goes only if the system has no memory left.

use crate::owner::{ApplyError, Owner};
use protocol::Refused;
use shm::layout::*;
use shm::log::Effect;
use shm::slots::SlotSet;

/// A search for stale entries visits this many buckets, unless a record is waiting for the memory.
const SLICE_BUCKETS: u64 = 64;

pub(super) struct Displacing {
    /// The slots of the running full sync. Stale flags in other slots are left from an aborted one.
    slots: SlotSet,
    /// Stale entries are deleted while memory use exceeds this: the shard's limit, or its higher use when the sync began.
    ceiling_bytes: u64,
    stage: Stage,
    /// The next bucket to search for stale entries.
    bucket: u64,
    has_dropped: bool,
}

/// Which stale entries are deleted to make room. A pass over all buckets that finds none begins the next stage.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Keys,
    SubkeysOfCurrentRoots,
    Nothing,
}

impl Owner {
    /// Allow stale entries in these slots to be deleted early, to make room for the full sync.
    pub(super) fn begin_displacing(&mut self, scope: &[u8]) {
        if !self.is_replica() {
            return;
        }
        let slots = SlotSet::of_scope(scope);
        let (slots, ceiling_bytes) = match self.role.displacing.take() {
            Some(before) => (before.slots.or(&slots), before.ceiling_bytes),
            None => (slots, self.nominal_bytes().max(self.used_bytes())),
        };
        self.role.displacing = Some(Displacing {
            slots,
            ceiling_bytes,
            stage: Stage::Keys,
            bucket: 0,
            has_dropped: false,
        });
    }

    pub(crate) fn is_displacing(&self) -> bool {
        self.role.displacing.is_some()
    }

    pub(super) fn end_displacing(&mut self, scope: &[u8]) {
        if let Some(displacing) = &mut self.role.displacing {
            displacing.slots = displacing.slots.without(&SlotSet::of_scope(scope));
        }
        self.role.displacing.take_if(|displacing| displacing.slots.is_empty());
    }

    /// Run `replay`. While it is refused for lack of memory, drop stale entries and repeat it.
    #[inline]
    pub(in crate::owner) fn displacing_stale<T>(
        &mut self,
        mut replay: impl FnMut(&mut Owner) -> Result<T, ApplyError>,
    ) -> Result<T, ApplyError> {
        let mut wanted_bytes = SLAB_BYTES;
        loop {
            let result = replay(self);
            let Some(Displacing { ceiling_bytes, .. }) = self.role.displacing else {
                return result;
            };
            if !matches!(result, Err(ApplyError::Refused(Refused::NoSpace | Refused::OutOfMemory))) {
                if self.used_bytes() > ceiling_bytes {
                    self.drop_stale(ceiling_bytes, Stage::Keys, SLICE_BUCKETS);
                }
                return result;
            }
            // An error means a corrupt region, which `tick` reports.
            let _ = self.finish_walk();
            let before = self.used_bytes();
            self.drop_stale(before.saturating_sub(wanted_bytes), Stage::SubkeysOfCurrentRoots, u64::MAX);
            if self.used_bytes() >= before {
                return result;
            }
            wanted_bytes = wanted_bytes.saturating_mul(2);
        }
    }

    /// If /dev/shm is full, delete some stale entries, since another shard may need the memory. Returns whether more can go.
    pub(in crate::owner) fn drop_stale_for_others(&mut self) -> bool {
        let has_stale = self
            .role
            .displacing
            .as_ref()
            .is_some_and(|known| known.stage != Stage::Nothing);
        has_stale && self.map.lacks(SLAB_BYTES) && self.drop_stale(0, Stage::SubkeysOfCurrentRoots, SLICE_BUCKETS)
    }

    /// Delete stale entries until the shard uses `goal_bytes`, `buckets` are visited, or stage `last` has ended. Returns false in
    /// the last case.
    #[cold]
    fn drop_stale(&mut self, goal_bytes: u64, last: Stage, buckets: u64) -> bool {
        // The roots of a collection are not known before the walk after an attach has ended.
        if self.walk.is_some() || self.in_group() || self.prepared() != 0 {
            return false;
        }
        let Some(mut search) = self.role.displacing.take() else {
            return false;
        };
        self.set_event(0);
        for _ in 0..buckets {
            if search.stage > last || self.used_bytes() <= goal_bytes {
                break;
            }
            if search.bucket < self.index.state.buckets() {
                self.prefetch_walk(search.bucket);
                for word in self.words_where(search.bucket, search.slots.bytes(), Meta::is_stale) {
                    search.has_dropped |= self.drop_word(search.bucket, word, search.stage);
                }
                if search.stage == Stage::SubkeysOfCurrentRoots {
                    let mut deleted = 0;
                    let is_done = self.sweep_leaves(search.bucket, search.slots.bytes(), Effect::Delete, |_| true, &mut deleted);
                    search.has_dropped |= deleted > 0;
                    if !is_done {
                        continue;
                    }
                }
                search.bucket += 1;
                continue;
            }
            search.bucket = 0;
            search.stage = match (std::mem::take(&mut search.has_dropped), search.stage) {
                (true, stage) => stage,
                (false, Stage::Keys) => Stage::SubkeysOfCurrentRoots,
                (false, _) => Stage::Nothing,
            };
        }
        let has_more = search.stage <= last;
        self.role.displacing = Some(search);
        has_more
    }

    fn drop_word(&mut self, bucket: u64, word: IndexWord, stage: Stage) -> bool {
        let Some(found) = self.found_word(bucket, word) else {
            return false;
        };
        if found.meta.is_head() {
            let roots = self.collections.roots(self.collection_at(found.offset)).to_vec();
            let is_stale = |root: &u64| self.map.meta(Offset(*root)).is_stale();
            let (stale, current): (Vec<u64>, Vec<u64>) = roots.into_iter().partition(is_stale);
            if !current.is_empty() && stage == Stage::Keys {
                return false;
            }
            for root in stale {
                if let Some(root) = self.found_at(Offset(root)) {
                    self.erase_stale(&root);
                }
            }
        }
        // A root's deletion may have moved the word.
        let is_dropped = self
            .found_word(bucket, word)
            .inspect(|found| self.erase_stale(found))
            .is_some();
        while self.free_garbage() {}
        is_dropped
    }
}
