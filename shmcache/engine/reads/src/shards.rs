//! The lock-free readers of all shards of an instance.

use shm::layout::header;
use shm::layout::policy::Policy;
use shm::reader::route::Route;
use shm::reader::ShardReader;
use shm::slots::slot_of;
use std::sync::Arc;

/// A clone shares the readers. The fields have their own `Arc`s: one around the struct would add a load to every lookup.
#[derive(Clone)]
pub struct Shards {
    pub shards: Arc<[ShardReader]>,
    /// For each slot, its place in `shards`.
    pub slots: Arc<[u16]>,
}

impl Shards {
    /// Readers for another thread, whose lookups then write to no shared counter. Without /proc, these same readers.
    /// The thread keeps its `former` readers if they are of the same attachment.
    pub fn for_thread(&self, former: Option<&Shards>) -> Shards {
        if let Some(former) = former.filter(|former| Arc::ptr_eq(&former.slots, &self.slots)) {
            return former.clone();
        }
        let shards = self.shards.iter().map(ShardReader::for_thread).collect::<Option<_>>();
        Shards {
            shards: shards.unwrap_or_else(|| self.shards.clone()),
            slots: self.slots.clone(),
        }
    }

    pub fn has_databases(&self) -> bool {
        self.shards.iter().any(|shard| shard.header(header::DATABASES) & 1 != 0)
    }

    #[inline]
    pub fn shard_of(&self, key: &[u8]) -> Route<'_> {
        // One shard needs no hash slot.
        match &*self.shards {
            [only] => only.route(),
            shards => {
                let slot = slot_of(key);
                Route {
                    shard: &shards[self.slots[slot as usize] as usize],
                    slot: Some(slot),
                }
            }
        }
    }

    /// Whether all shards are over their memory limits and have nothing to evict.
    pub fn is_full(&self) -> bool {
        self.shards.iter().all(|shard| {
            let limit = shard.header(header::MEMORY_BYTES);
            let evicts = Policy::stored(|field| shard.header(field)) != Policy::NoEviction;
            shard.header(header::USED_BYTES) > limit
                && (!evicts || shard.header(header::KEYS) == 0 || shard.index_bytes() > limit)
        })
    }
}
