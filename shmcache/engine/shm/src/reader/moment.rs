//! Several keys, of any shards, as they were at one moment.
//!
//! Each look is whole by itself. When all have been taken, and behind them no key has an intent, and after that no key's bucket has changed since it was looked
//! at, then all were there together: in between (`intents.rs`). Where one has changed MGET looks at that alone again, other commands begin anew.

use super::route::Route;
use super::{Glimpse, ShardReader, Ticket, Unread};
use crate::memory::ReaderMap;

/// So often a command looks at all its keys before the owner is to be asked.
pub const LOOKS: usize = 3;
/// The same for who looks again only at what has changed.
pub const CHANGES: usize = 10;

struct Look<'a> {
    shard: &'a ShardReader,
    hash: u64,
    ticket: Ticket,
}

/// Looks that are to belong together.
#[derive(Default)]
pub struct Moment<'a> {
    looks: Vec<Look<'a>>,
}

impl<'a> Moment<'a> {
    pub fn with_capacity(keys: usize) -> Moment<'a> {
        Moment {
            looks: Vec::with_capacity(keys),
        }
    }

    /// As `Route::read_hashed`. `again`: in place of this one of the looks.
    #[inline]
    pub fn read<T>(
        &mut self,
        Route { shard, slot }: Route<'a>,
        hash: u64,
        key: &[u8],
        again: Option<usize>,
        copy: impl FnMut(&ReaderMap, Glimpse) -> T,
    ) -> Result<Option<T>, Unread> {
        let (value, ticket) = shard.read_ticketed::<T, true>(slot, hash, key, copy)?;
        match again {
            Some(number) => self.looks[number].ticket = ticket,
            None => self.looks.push(Look { shard, hash, ticket }),
        }
        Ok(value)
    }

    /// As `Route::peek`.
    #[inline]
    pub fn peek<T>(
        &mut self,
        Route { shard, slot }: Route<'a>,
        key: &[u8],
        copy: impl FnMut(&ReaderMap, Glimpse) -> T,
    ) -> Result<Option<T>, Unread> {
        let hash = shard.hash(key);
        let (value, ticket) = shard.read_ticketed::<T, false>(slot, hash, key, copy)?;
        self.looks.push(Look { shard, hash, ticket });
        Ok(value)
    }

    /// Numbers of the looks that do not belong to the others any more. None: there was a moment of all.
    pub fn changed(&self) -> Result<Vec<usize>, Unread> {
        let mut changed = Vec::new();
        for look in &self.looks {
            if look.shard.has_intents() {
                look.shard.await_intent(look.hash)?;
            }
            if look.shard.syncs().is_running() && self.looks.len() > 1 {
                return Err(Unread::Busy);
            }
        }
        // Only now: see `intents.rs`.
        for (number, look) in self.looks.iter().enumerate() {
            if !look.shard.holds(look.hash, look.ticket) {
                changed.push(number);
            }
        }
        Ok(changed)
    }
}

impl ShardReader {
    /// The check of `Moment::changed` for one key, which needs no allocation.
    #[inline]
    pub fn is_unchanged(&self, hash: u64, ticket: Ticket) -> Result<bool, Unread> {
        if self.has_intents() {
            self.await_intent(hash)?;
        }
        Ok(self.holds(hash, ticket))
    }
}
