//! Replica mode: the shard repeats what a primary writes, and decides nothing by itself. It neither expires nor evicts (the primary's records
//! say what went), refuses writing commands, and is held to what region and system can give rather than to the memory limit: evicting would make
//! it another cache than its primary.

use crate::owner::create::page_limit;
use crate::owner::Owner;
use shm::layout::*;

/// Longest address that a refusal names.
pub const MAX_PRIMARY_BYTES: usize = 256;

impl Owner {
    pub fn is_replica(&self) -> bool {
        self.replica
    }

    pub fn set_replica(&mut self, replica: bool) {
        let is_promoted = self.replica && !replica;
        self.replica = replica;
        if replica {
            self.leases.end_all();
        }
        if is_promoted {
            self.fence.note_promotion();
            self.has_loaded_data = true;
            self.evict_excess_gradually();
            if self.node == 0 {
                // A promotion ends the full sync, so its walks no longer keep the index from shrinking.
                self.walked_until_ms = 0;
                self.condemn_rootless_at_tick();
            }
        }
        self.map.store(header::REPLICA, replica as u64);
        self.limit_pages();
    }

    /// Leave the memory above the limit to housekeeping, so that no single write has to evict all of it.
    pub(in crate::owner) fn evict_excess_gradually(&mut self) {
        self.ceiling_bytes = if self.evicts() { self.used_bytes() } else { 0 };
        self.evictor.shrinks = true;
    }

    /// Where to write instead, for the refusal. It is not kept in the region.
    pub fn set_primary(&mut self, address: &str) -> Result<(), String> {
        if address.len() > MAX_PRIMARY_BYTES {
            return Err(format!("an address has at most {MAX_PRIMARY_BYTES} bytes"));
        }
        self.primary = address.into();
        Ok(())
    }

    /// What a writing command is told.
    pub fn refusal(&self) -> String {
        if self.primary.is_empty() {
            return "this instance is a replica: write to its primary".into();
        }
        format!("this instance is a replica of {}: write there", self.primary)
    }

    /// Bytes that entries and index may take.
    #[inline]
    pub(in crate::owner) fn memory_limit(&self) -> u64 {
        if self.replica {
            u64::MAX
        } else {
            self.memory_bytes.max(self.ceiling_bytes).max(self.admission.raised_limit)
        }
    }

    pub(in crate::owner) fn limit_pages(&mut self) {
        self.place_reserve();
        self.heap.page_bound = self.page_bound(0);
        self.heap.page_limit = if self.replica {
            u64::MAX
        } else {
            page_limit(self.admission.base_bytes)
        };
    }
}
