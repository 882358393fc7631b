//! A key's shard and slot, and the check that a cluster node serves the slot during the whole lookup.

use super::{Glimpse, ShardReader, Ticket, Unread};
use crate::memory::ReaderMap;
use crate::served::ServedSlots;
use crate::slots::slot_of;
use std::ops::Deref;

/// Where a key and its subkeys are looked up.
#[derive(Clone, Copy)]
pub struct Route<'a> {
    pub shard: &'a ShardReader,
    /// None if the choice of the shard did not need it.
    pub slot: Option<u16>,
}

impl Deref for Route<'_> {
    type Target = ShardReader;

    #[inline]
    fn deref(&self) -> &ShardReader {
        self.shard
    }
}

impl Route<'_> {
    /// Find the key's live entry and copy what is wanted with `copy`, which may be called several times and whose result counts
    /// only if the lookup says so.
    #[inline]
    pub fn read<T>(self, key: &[u8], copy: impl FnMut(&ReaderMap, Glimpse) -> T) -> Result<Option<T>, Unread> {
        self.read_hashed(self.hash(key), key, copy)
    }

    #[inline]
    pub fn read_hashed<T>(self, hash: u64, key: &[u8], copy: impl FnMut(&ReaderMap, Glimpse) -> T) -> Result<Option<T>, Unread> {
        Ok(self.shard.read_ticketed::<T, true>(self.slot, hash, key, copy)?.0)
    }

    /// As `read_hashed`, with a ticket for `ShardReader::is_unchanged`.
    #[inline]
    pub fn read_with_ticket<T>(
        self,
        hash: u64,
        key: &[u8],
        copy: impl FnMut(&ReaderMap, Glimpse) -> T,
    ) -> Result<(Option<T>, Ticket), Unread> {
        self.shard.read_ticketed::<T, true>(self.slot, hash, key, copy)
    }

    /// As `read`, but no use of the key.
    #[inline]
    pub fn peek<T>(self, key: &[u8], copy: impl FnMut(&ReaderMap, Glimpse) -> T) -> Result<Option<T>, Unread> {
        Ok(self.shard.read_ticketed::<T, false>(self.slot, self.hash(key), key, copy)?.0)
    }

    /// As `read_hashed`, of a key that the command has read before: it is no further access.
    #[inline]
    pub fn reread<T>(self, hash: u64, key: &[u8], copy: impl FnMut(&ReaderMap, Glimpse) -> T) -> Result<Option<T>, Unread> {
        let (found, _) = self.shard.find_served(&self.enter_command(), self.slot, hash, key, copy)?;
        Ok(found.map(|(value, _)| value))
    }
}

impl ShardReader {
    /// The route of a key whose slot is not known yet.
    #[inline]
    pub fn route(&self) -> Route<'_> {
        Route { shard: self, slot: None }
    }

    /// 0 unless the node is sharded.
    #[inline]
    pub fn served_serial(&self) -> u64 {
        self.served.as_ref().map_or(0, ServedSlots::serial)
    }

    /// Whether the node serves a key. The answer counts only if `serial`, loaded before, is still the same afterwards.
    #[inline]
    pub fn serves(&self, serial: u64, slot: Option<u16>, key: &[u8]) -> bool {
        serial == 0
            || self
                .served
                .as_ref()
                .is_some_and(|served| served.bit(slot.unwrap_or_else(|| slot_outlined(key))))
    }
}

/// Keeps the checksum out of the code of every lookup.
#[inline(never)]
fn slot_outlined(key: &[u8]) -> u16 {
    slot_of(key)
}
