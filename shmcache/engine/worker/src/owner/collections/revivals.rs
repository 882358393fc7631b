//! Large collections that lose their last root during a load, and get one again later.
//!
//! The entries of a snapshot or slot move may be newer than the log records that follow them (`shm/src/stream.rs`). So a key's new
//! value can replace a collection before the record of the RENAME or SWAPDB that gave this collection another name.
//!
//! A load cannot keep every deleted collection, because the files may hold many times the memory limit. It frees them, notices a
//! root that comes afterwards, and starts again. The next pass keeps that collection until its last root.

use shm::parts::CollectionId;
use std::collections::{HashMap, HashSet};

#[derive(Default)]
pub(super) struct Revivals {
    /// This pass has freed subkeys of these.
    freed: HashSet<CollectionId>,
    /// Of all passes: the newest stamp of a root that came after that.
    last_roots: HashMap<CollectionId, u64>,
    /// Those of `last_roots` that this pass still waits for.
    awaited: HashMap<CollectionId, u64>,
    has_lost: bool,
}

impl Revivals {
    /// False if the collection has to be kept.
    pub fn begin_freeing(&mut self, id: CollectionId) -> bool {
        let may_go = !self.awaited.contains_key(&id);
        self.freed.extend(may_go.then_some(id));
        may_go
    }

    pub fn note_root(&mut self, id: CollectionId, stamp: u64) {
        if self.freed.contains(&id) {
            // If the stamp did not help, the collection is kept to the end. So the passes end.
            let last = self.last_roots.entry(id).or_default();
            self.has_lost |= *last != u64::MAX;
            *last = if stamp > *last { stamp } else { u64::MAX };
        } else if self.awaited.get(&id).is_some_and(|&last| stamp >= last) {
            self.awaited.remove(&id);
        }
    }

    /// Begin another pass. Returns whether the last one has lost subkeys.
    pub fn restart(&mut self) -> bool {
        (self.freed, self.awaited) = (HashSet::new(), self.last_roots.clone());
        std::mem::take(&mut self.has_lost)
    }

    /// No further root comes.
    pub fn end_waits(&mut self) {
        self.awaited.clear();
    }
}
