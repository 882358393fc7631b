//! Replica mode: the shard repeats what a primary writes, and decides nothing by itself. It neither expires nor evicts (the primary's records
//! say what went), refuses writing commands, and is held to what region and system can give rather than to the memory limit: evicting would make
//! it another cache than its primary.

use crate::owner::Owner;
use shm::layout::*;

/// Longest address that a refusal names.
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
            self.note_loaded_data();
            self.take_over_consumers();
            self.evict_excess_gradually();
            if self.role.node == 0 {
                // A promotion ends the full sync, so its walks no longer keep the index from shrinking.
                self.walked_until_ms = 0;
                self.condemn_rootless_at_tick();
            }
        }
        self.map.store(header::REPLICA, replica as u64);
        self.limit_pages();
    }

    /// Where to write instead, for the refusal. It is not kept in the region.
    pub fn set_primary(&mut self, address: &str) -> Result<(), String> {
        if address.len() > MAX_PRIMARY_BYTES {
            return Err(format!("an address has at most {MAX_PRIMARY_BYTES} bytes"));
        }
        self.role.primary = address.into();
        Ok(())
    }

    /// What a writing command is told.
    pub fn refusal(&self) -> String {
        if self.role.primary.is_empty() {
            return "this instance is a replica: write to its primary".into();
        }
        format!("this instance is a replica of {}: write there", self.role.primary)
    }
}
