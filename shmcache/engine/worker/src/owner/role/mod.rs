//! The shard's role in replication. `mode.rs` has the rules of each role.

mod displacing;
mod failed_patterns;
mod fencing;
mod import_lock;
pub(super) mod invalidations;
mod mode;
mod peer_deletions;
pub(super) mod peers;
mod replica;
pub(super) mod stale;
mod syncing;

use super::Owner;
use shm::layout::{header, MAX_NODE};
use shm::memory::OwnerMap;

#[derive(Default)]
pub(super) struct Role {
    replica: bool,
    fence: fencing::Fence,
    /// The token of the import that has locked the shard, or 0.
    import_lock: u64,
    /// The primary's address, for the error message of a refused write.
    primary: String,
    epoch: u32,
    /// This instance's number among active-active peers; 0 without peers.
    node: u16,
    peer: peers::Peer,
    /// The running full sync flags the entries up to this stamp as stale (`stale.rs`).
    stale_to: u64,
    /// The shard was empty when the full sync began, so no entry is stale.
    has_no_stale: bool,
    /// Set while a replica may drop stale entries to make room for a full sync.
    displacing: Option<displacing::Displacing>,
    region: Option<shm::acks::Acks>,
}

impl Role {
    pub fn load(map: &OwnerMap) -> Role {
        Role {
            replica: map.load(header::REPLICA) != 0,
            fence: fencing::Fence::new(map.load(header::LAST_STAMP)),
            import_lock: map.load(header::IMPORT_LOCK),
            epoch: map.load(header::EPOCH) as u32,
            node: map.load(header::NODE).min(MAX_NODE as u64) as u16,
            ..Role::default()
        }
    }
}

impl Owner {
    #[inline]
    pub fn epoch(&self) -> u32 {
        self.role.epoch
    }

    #[inline]
    pub fn node(&self) -> u16 {
        self.role.node
    }

    pub fn set_epoch(&mut self, epoch: u32) {
        self.role.epoch = epoch;
        self.map.store(header::EPOCH, epoch as u64);
    }

    pub fn set_node(&mut self, node: u64) -> Result<(), String> {
        if node > MAX_NODE as u64 {
            return Err(format!("node is {node}, it must be 0 to {MAX_NODE}"));
        }
        self.role.node = node as u16;
        if node == 0 {
            self.map.store(header::ENLARGED_FOR_PEERS, 0);
        }
        self.recall_forgotten();
        self.map.store(header::NODE, node);
        Ok(())
    }
}
