//! The keys and large collections that the running command works on. Eviction spares them until the command ends.

use crate::owner::Owner;
use shm::layout::Offset;
use shm::parts::CollectionId;
use smallvec::SmallVec;

/// The list of pinned collections is searched linearly. A command's further collections become operands.
const PINNED_MAX: usize = 16;
#[derive(Clone, Default)]
pub(in crate::owner) struct Needed {
    keys: SmallVec<SmallVec<u8, 64>, 2>,
    collections: SmallVec<CollectionId, 4>,
}

impl Owner {
    /// Keep a collection from being evicted until the command ends.
    pub(in crate::owner) fn pin(&mut self, id: CollectionId) {
        if self.execution.needed.collections.len() >= PINNED_MAX {
            self.note_collection_operand(id);
        } else if !self.execution.needed.collections.contains(&id) {
            self.execution.needed.collections.push(id);
        }
    }

    /// A command ends.
    #[inline]
    pub fn unpin(&mut self) {
        self.evictor.end_command();
        self.execution.needed.collections.clear();
        self.execution.needed.keys.clear();
    }

    /// Do not evict this key before the command ends.
    pub fn keep(&mut self, key: &[u8]) {
        self.execution.needed.keys.push(SmallVec::from(key));
    }

    /// Do not evict this key during `work`.
    #[inline]
    pub(in crate::owner) fn keeping<T>(&mut self, key: Option<&[u8]>, work: impl FnOnce(&mut Owner) -> T) -> T {
        let before = self.execution.needed.keys.len();
        key.into_iter().for_each(|key| self.keep(key));
        let result = work(self);
        self.execution.needed.keys.truncate(before);
        result
    }

    pub(in crate::owner) fn is_kept(&self, offset: Offset) -> bool {
        self.execution
            .needed
            .keys
            .iter()
            .any(|kept| kept.as_slice() == self.key_at(offset))
    }

    pub(in crate::owner) fn is_pinned(&self, id: CollectionId) -> bool {
        self.execution.needed.collections.contains(&id)
    }

    pub(in crate::owner) fn unpin_collections(&mut self) {
        self.execution.needed.collections.clear();
    }

    /// For a write that waits for room.
    pub(in crate::owner) fn save_needed(&self) -> Needed {
        self.execution.needed.clone()
    }

    pub(in crate::owner) fn restore_needed(&mut self, needed: &Needed) {
        self.execution.needed = needed.clone();
    }
}
