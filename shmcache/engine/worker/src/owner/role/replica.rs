//! Becoming a replica, and being promoted. A replica ignores its memory limit as far as the system allows, because an eviction
//! would make its data differ from its primary's.

use crate::owner::Owner;
use shm::layout::*;

pub const MAX_PRIMARY_BYTES: usize = 256;

impl Owner {
    pub fn set_replica(&mut self, replica: bool) {
        let is_promoted = self.role.replica && !replica;
        self.role.replica = replica;
        if replica {
            self.leases.end_all();
            self.map.store(header::ENLARGED_FOR_PEERS, 0);
        }
        if is_promoted {
            let stamp = self.logged_stamp();
            self.role.fence.note_promotion(stamp);
            self.role.displacing = None;
            self.keep_stale_heads();
            self.note_loaded_data();
            self.take_over_consumers();
            self.evict_excess_gradually();
            if self.has_one_writer() {
                // A promotion ends the full sync, so its walks no longer keep the index from shrinking.
                self.walked_until_ms = 0;
                self.condemn_rootless_at_tick();
            }
        }
        self.map.store(header::REPLICA, replica as u64);
        self.limit_pages();
    }

    /// Set the primary's address for READONLY errors. A restarted worker needs it again.
    pub fn set_primary(&mut self, address: &str) -> Result<(), String> {
        if address.len() > MAX_PRIMARY_BYTES {
            return Err(format!("an address has at most {MAX_PRIMARY_BYTES} bytes"));
        }
        self.role.primary = address.into();
        Ok(())
    }

    pub fn refusal(&self) -> String {
        if self.role.primary.is_empty() {
            return "this instance is a replica: write to its primary".into();
        }
        format!("this instance is a replica of {}: write there", self.role.primary)
    }
}
