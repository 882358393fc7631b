//! The slots of a node's replica set, in a cluster of several sets (docs/internals/cluster.md).
//!
//! Such a node holds no key of another set, and must not report one as missing either.

use crate::commands::table::Spec;
use crate::commands::{Args, Fail};
use crate::layout::SLOT_COUNT;
use crate::slots::slot_of;
use std::sync::Arc;

/// The error code for a key of another set.
pub const WRONG_SET: &str = "WRONGSET";

/// Slot s is bit s % 8 of byte s / 8.
#[derive(Clone)]
pub struct SetSlots(Arc<[u8; SLOT_COUNT / 8]>);

impl SetSlots {
    pub fn new(bitmap: &[u8; SLOT_COUNT / 8]) -> SetSlots {
        SetSlots(Arc::new(*bitmap))
    }

    /// Not inlined, so that the callers' code stays small for the instances that have no sets.
    #[inline(never)]
    pub fn has(&self, key: &[u8]) -> bool {
        let slot = slot_of(key) as usize;
        self.0[slot / 8] >> (slot % 8) & 1 == 1
    }

    pub fn check<'a>(&self, keys: impl IntoIterator<Item = &'a [u8]>) -> Result<(), Fail> {
        keys.into_iter()
            .find(|key| !self.has(key))
            .map_or(Ok(()), |key| Err(refusal(key)))
    }

    /// Check the keys that a command names, also after STORE. SORT's patterns are checked as it follows them (`Owner::reach`).
    #[inline(never)]
    pub fn check_command(&self, spec: &Spec, args: &Args) -> Result<(), Fail> {
        let stored = spec.named.and_then(|named| named.stored(args));
        self.check(spec.key_positions(args).map(|at| args[at]).chain(stored))
    }
}

#[cold]
fn refusal(key: &[u8]) -> Fail {
    let advice = "connect with a shmcache client of the server's release, or with a Redis Cluster client, \
        and give keys that are used together one {hash tag}";
    Fail::new(
        WRONG_SET,
        format!("slot {} belongs to another replica set: {advice}", slot_of(key)),
    )
}
