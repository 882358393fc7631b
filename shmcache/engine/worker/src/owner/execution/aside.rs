//! Trying something out: what it writes is seen by nobody, and nothing of it stays.

use crate::owner::Owner;
use shm::layout::header;

impl Owner {
    /// Do something in the open group, whatever memory it takes, and take all that it has written back.
    pub fn aside<T>(&mut self, work: impl FnOnce(&mut Owner) -> T) -> T {
        let mut result = None;
        // A failed command leaves the group as it was.
        let _: Result<(), ()> = self.without_limit(|owner| {
            owner.within(|owner| {
                result = Some(work(owner));
                Err(())
            })
        });
        self.heap.page_bound = self.page_bound(0);
        result.expect("the work is done")
    }

    /// Give later stamps than this one.
    pub fn note_stamp(&mut self, stamp: u64) {
        if stamp > self.last_stamp {
            self.last_stamp = stamp;
            self.map.store(header::LAST_STAMP, stamp);
        }
    }
}
