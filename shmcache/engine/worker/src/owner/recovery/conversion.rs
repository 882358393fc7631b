//! The conversion of a region of 0.3.0 or earlier, where each element of a large collection is an entry of the index.
//!
//! An element enters its tree before it leaves the index, so the next worker repeats an interrupted conversion. Readers are kept out
//! until it ends. No record is logged, and no key is evicted.

use crate::owner::collections::elements::{ElementWrite, Route};
use crate::owner::Owner;
use protocol::Refused;
use shm::intents::Intents;
use shm::layout::check::OwnError;
use shm::layout::policy::Policy;
use shm::layout::*;
use shm::log::Effect;
use shm::parts::{id_in, is_part_key, name_and_value};
use shm::tree::Element;

/// The heartbeat and the progress are published after so many buckets.
const REPORT_BUCKETS: u64 = 1024;

impl Owner {
    #[inline]
    pub(in crate::owner) fn has_trees(&self) -> bool {
        self.map.load(header::ELEMENTS) == header::ELEMENTS_IN_TREES
    }

    /// The log must have been redone.
    pub(super) fn convert_collections(&mut self) -> Result<(), OwnError> {
        self.set_intents(Intents::ALL);
        self.map.publish(header::ELEMENTS, header::ELEMENTS_MOVING);
        while self.walk_slice(REPORT_BUCKETS).map_err(OwnError::Damaged)? {
            self.report_conversion();
        }
        for root in self
            .collections
            .all_roots(usize::MAX)
            .into_iter()
            .flatten()
            .collect::<Vec<_>>()
        {
            if let Some(found) = self.found_at(root) {
                self.index.begin_change(&mut self.map, found.place.bucket);
                self.map.store(root.at() + WORD, found.meta.fenced().0);
                self.index.end_change(&mut self.map, found.place.bucket);
            }
        }
        let policy = std::mem::replace(&mut self.evictor.policy, Policy::NoEviction);
        let moved = self.with_credit(self.used_bytes() + EXTENT_BYTES, Owner::move_subkeys);
        self.evictor.policy = policy;
        moved.map_err(|_| OwnError::NoSpace("converting the large collections needs more room in /dev/shm".into()))?;
        self.map.publish(header::ELEMENTS, header::ELEMENTS_IN_TREES);
        self.review_walked_collections();
        Ok(())
    }

    fn report_conversion(&mut self) {
        self.set_time();
        self.map.store(header::HEARTBEAT_MS, self.now_ms);
        self.publish_gauges();
    }

    fn move_subkeys(&mut self) -> Result<(), Refused> {
        // A split moves entries only to a later bucket, but a merge would move them to an earlier one.
        self.walked_until_ms = u64::MAX;
        let mut bucket = 0;
        while bucket < self.index.state.buckets() {
            self.prefetch_bucket(bucket + 2);
            let mut keys = Vec::new();
            self.index.for_each(&self.map, bucket, |_, word| {
                let meta = self.map.meta(word.offset());
                keys.extend((meta.is_part() && !meta.is_head()).then(|| self.key_at(word.offset()).to_vec()));
            });
            keys.iter().try_for_each(|key| self.move_subkey(key))?;
            bucket += 1;
            if bucket.is_multiple_of(REPORT_BUCKETS) {
                self.report_conversion();
            }
        }
        self.walked_until_ms = 0;
        Ok(())
    }

    fn move_subkey(&mut self, key: &[u8]) -> Result<(), Refused> {
        let find = |owner: &Owner| owner.index.find(&owner.map, owner.index.hash(key), key);
        let Some(found) = find(self) else { return Ok(()) };
        if let Some(kind) = found.meta.kind().whole().filter(|_| is_part_key(key)) {
            let (id, stored) = (id_in(key), self.value(&found.into()).to_vec());
            let (name, value) = name_and_value(key, &stored);
            let element = Element {
                name: &name,
                value,
                deadline: self.deadline(&found.into()),
                is_chunk: found.meta.kind() == Kind::ListChunk,
            };
            let write = ElementWrite::new(self.origin_of(&found), Effect::Set, 0, false);
            if self.stamped_head(id).is_none_or(|stamped| stamped.head.kind == kind) {
                self.write_element((id, kind, &name), Some(element), write, Route::Unlogged)?;
            }
        }
        // Making room may have moved the entry.
        find(self).iter().for_each(|found| self.unlink(found));
        Ok(())
    }
}
