//! The shard's role: primary, replica or one of several writers.

mod displacing;
mod failed_patterns;
mod fencing;
mod import_lock;
mod invalidating;
pub(super) mod invalidations;
pub(super) mod peers;
mod replica;
pub(super) mod stale;
mod syncing;

use super::Owner;
use shm::layout::{header, MAX_NODE};
use shm::memory::OwnerMap;

#[derive(Default)]
pub(super) struct Role {
    /// See `replica.rs`.
    replica: bool,
    fence: fencing::Fence,
    /// See `import_lock.rs`.
    import_lock: u64,
    /// Address of the primary, for refusals.
    primary: String,
    epoch: u32,
    /// Own number among several writers; 0 = there is one.
    node: u16,
    peer: peers::Peer,
    /// Entries up to this stamp are marked by the marking under way: see `stale.rs`.
    stale_to: u64,
    /// No entry is stale, as far as this owner has seen all marking.
    is_unmarked: bool,
    /// None unless a full sync of a replica has marked entries.
    displacing: Option<displacing::Displacing>,
    /// The replication region: see `syncing.rs`.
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
    pub fn is_replica(&self) -> bool {
        self.role.replica
    }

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

    /// Be writer number `node` of several, 0: the only one.
    pub fn set_node(&mut self, node: u64) -> Result<(), String> {
        if node > MAX_NODE as u64 {
            return Err(format!("node is {node}, it must be 0 to {MAX_NODE}"));
        }
        self.role.node = node as u16;
        self.recall_forgotten();
        self.map.store(header::NODE, node);
        Ok(())
    }
}
