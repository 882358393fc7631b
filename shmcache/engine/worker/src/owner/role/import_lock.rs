//! The import lock (docs/internals/following.md). While a shard follows a Redis, only Redis decides which keys go: the
//! shard neither expires nor evicts, and commands see expired keys, as they do on a Redis replica.

use crate::owner::Owner;
use shm::layout::header;

impl Owner {
    #[inline]
    pub fn import_lock(&self) -> u64 {
        self.role.import_lock
    }

    pub fn set_import_lock(&mut self, token: u64) {
        self.role.import_lock = token;
        self.map.store(header::IMPORT_LOCK, token);
        if token != 0 {
            // They would take the elements that the import pushes.
            self.unblock_writers();
            self.leases.end_all();
        }
    }

    /// The time against which TTLs are checked.
    #[inline]
    pub fn expiry_ms(&self) -> u64 {
        if self.role.import_lock | self.swapped_before == 0 {
            self.now_ms
        } else {
            0
        }
    }
}
