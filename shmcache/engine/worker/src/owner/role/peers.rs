//! What an active-active peer removes for itself, and what it must not take back (docs/internals/peers.md).
//!
//! An expiry or eviction concerns only the version that this shard has. Other peers ignore its record, except for the eviction
//! of a large collection, whose later subkeys could not rebuild it.

use crate::index::Found;
use crate::owner::Owner;
use shm::events::MISSED;
use shm::layout::policy::Policy;
use shm::layout::roots::root_id;
use shm::layout::*;
use shm::log::{Effect, Record};
use shm::parts::is_part_key;
use smallvec::SmallVec;

/// The size of the table `Peer::forgotten`. Keys that collide in it are treated as evicted together, which only causes misses.
const CELLS: usize = 1 << 16;
/// `header::FORGOTTEN_MS` rises in steps of this size, because each change costs all readers a cache miss.
const FORGOTTEN_STEP_MS: u64 = 64;

/// The writes that a peer has received, as spans: the writer's node, and the first and last Unix ms of the stamps.
#[derive(Default)]
pub struct Seen(Vec<[u64; 3]>);

impl Seen {
    pub fn of(spans: &[[u64; 3]]) -> Seen {
        Seen(spans.to_vec())
    }

    pub(super) fn has(&self, origin: Origin) -> bool {
        let covers =
            |&[node, first, last]: &[u64; 3]| node == u64::from(origin.node) && (first..=last).contains(&(origin.stamp >> 16));
        self.0.iter().any(covers)
    }

    /// Whether the record comes from a full sync, and repeats a write that was received before.
    #[inline]
    pub fn has_copy(&self, record: &Record) -> bool {
        record.event == 0 && record.effect == Effect::Set && self.has(record.origin())
    }
}

#[derive(Default)]
pub(super) struct Peer {
    /// The newest stamp that this worker has evicted, indexed by `cell_of` the key's hash. Empty before the first eviction.
    forgotten: Vec<u64>,
    /// The newest stamp of any entry that an earlier worker of this shard has removed without a tombstone.
    forgotten_before: u64,
    /// A key written up to this stamp may be missing here although another peer has it.
    unknown_until: u64,
    /// The writes that this instance has received. It is set only while the records of a full sync are applied.
    seen: Seen,
    /// Readers are sent to the worker, because the instance has not caught up with its peers.
    pub is_catching_up: bool,
}

impl Owner {
    /// At a worker's start, load how recent the entries are that its predecessors removed without tombstones.
    pub(super) fn recall_forgotten(&mut self) {
        self.role.peer.unknown_until = self.last_stamp;
        if self.counters.evicted + self.counters.tombstones_dropped > 0 {
            self.role.peer.forgotten_before = self.map.load(header::FORGOTTEN_MS) << 16;
        }
    }

    pub fn set_catching_up(&mut self, is_catching_up: bool) {
        if self.role.peer.is_catching_up {
            self.role.peer.unknown_until = self.last_stamp;
        }
        if std::mem::replace(&mut self.role.peer.is_catching_up, is_catching_up) != is_catching_up && self.prepared() == 0 {
            self.set_intents(Default::default());
        }
    }

    #[inline]
    pub(in crate::owner) fn is_catching_up(&self) -> bool {
        self.role.peer.is_catching_up
    }

    /// Run `apply` for another peer's full sync. Writes in `seen` were received before, so they recreate no missing key.
    pub fn with_seen<T>(&mut self, seen: Seen, apply: impl FnOnce(&mut Owner) -> T) -> T {
        self.role.peer.seen = seen;
        let result = apply(self);
        self.role.peer.seen = Seen::default();
        result
    }

    /// Note in the header that a version with this stamp is gone, and has left no tombstone.
    pub(in crate::owner) fn note_forgotten(&mut self, stamp: u64) {
        let forgotten_ms = ((stamp >> 16) + 1).next_multiple_of(FORGOTTEN_STEP_MS);
        let word = self.map.load(header::FORGOTTEN_MS);
        if forgotten_ms > word {
            self.map
                .store(header::FORGOTTEN_MS, forgotten_ms | word & header::DROPPED_AT_LOAD);
        }
    }

    /// Note that loading from disk has dropped a collection, so that the relay requests those writes from its peers again.
    pub(in crate::owner) fn note_dropped_at_load(&mut self) {
        let word = self.map.load(header::FORGOTTEN_MS);
        self.map.store(header::FORGOTTEN_MS, word | header::DROPPED_AT_LOAD);
    }

    /// Remember an evicted key's hash and stamp, to reject older writes that are still on their way.
    pub(in crate::owner) fn forget_version(&mut self, hash: u64, stamp: u64) {
        self.note_forgotten(stamp);
        self.role.peer.forgotten.resize(CELLS, 0);
        let cell = &mut self.role.peer.forgotten[cell_of(hash)];
        *cell = stamp.max(*cell);
    }

    /// The version to give a deletion so that it beats any value of the key that this shard has evicted, but no later write. None
    /// if the shard has evicted nothing, or its policy is `noeviction`.
    pub(super) fn after_evicted(&self, hash: u64) -> Option<Origin> {
        let peer = &self.role.peer;
        let may_have_evicted = self.counters.evicted > 0 || self.role.region.as_ref().is_some_and(|region| region.has_evicted());
        let cell = peer.forgotten.get(cell_of(hash)).copied().unwrap_or(0);
        (may_have_evicted && self.evictor.policy != Policy::NoEviction).then(|| Origin {
            stamp: cell.max(peer.unknown_until) + 1,
            node: self.node(),
        })
    }

    /// Whether this shard skips a record from another active-active peer. `found` is the key's entry.
    #[inline]
    pub(in crate::owner) fn ignores(&self, record: &Record, found: Option<&Found>) -> bool {
        if record.event == MISSED {
            return !found.is_some_and(|found| self.yields_to_miss(found));
        }
        if !self.resolves_conflicts() {
            return false;
        }
        match record.effect {
            Effect::Expired => true,
            Effect::Evicted => !found.is_some_and(|found| self.is_large_root(found)),
            Effect::Set if found.is_none() => self.role.peer.seen.has(record.origin()) || self.may_be_replaced(record),
            _ => false,
        }
    }

    /// Whether to delete this entry because a write at another peer did not find the key, which may have been evicted there.
    #[cold]
    fn yields_to_miss(&self, found: &Found) -> bool {
        let policy = self.evictor.policy;
        let is_evictable =
            policy != Policy::NoEviction && (!policy.volatile_only() || self.map.deadline(found.offset, found.meta) != 0);
        !found.meta.is_tombstone() && (!self.resolves_conflicts() || is_evictable && !self.is_large_root(found))
    }

    /// Whether this shard may have evicted a newer value of the record's key, so that storing the record would revive an old one.
    fn may_be_replaced(&self, record: &Record) -> bool {
        let Peer {
            forgotten,
            forgotten_before,
            ..
        } = &self.role.peer;
        let cell = if forgotten.is_empty() {
            0
        } else {
            forgotten[cell_of(self.index.hash(record.key))]
        };
        let policy = self.evictor.policy;
        record.stamp <= cell.max(*forgotten_before)
            && policy != Policy::NoEviction
            && (record.deadline != 0 || !policy.volatile_only())
            && !is_part_key(record.key)
            && !(record.kind.is_collection() && root_id(record.value).is_some())
    }

    /// Whether an expired large collection must stay until the peers are heard: one may have extended its TTL, and would not send
    /// the elements again.
    #[inline]
    pub(in crate::owner) fn awaits_renewal(&self, found: &Found) -> bool {
        let region = self
            .role
            .region
            .as_ref()
            .filter(|_| self.is_active_active() && self.is_large_root(found));
        region.is_some_and(|region| self.map.stored_deadline(found.offset) > region.peers_known_ms())
    }

    pub(in crate::owner) fn erase_version(&mut self, found: &Found, effect: Effect) {
        let (version, is_root) = (self.origin_of(found), self.is_large_root(found));
        let key = SmallVec::<u8, 64>::from(self.key_at(found.offset));
        // The deletion of a root needs a stamp above those of all its subkeys.
        let origin = if is_root {
            self.next_origin()
        } else {
            self.origin_after(version)
        };
        if effect == Effect::Evicted {
            self.forget_version(self.index.hash(&key), version.stamp);
            return self.erase_as(found, effect, origin, is_root);
        }
        self.erase_as(found, effect, origin, false);
        // A tombstone with the root's own stamp would be taken for a hidden root (`hidden_roots.rs`).
        let stamp = version.stamp + u64::from(is_root);
        self.bury(&key, Origin { stamp, ..version });
    }

    /// Remove an entry that a full sync has shown to be deleted at another peer.
    pub(super) fn erase_absent(&mut self, found: &Found) {
        let (origin, evicted) = (self.origin_of_absence(found), self.counters.evicted);
        self.erase_as(found, Effect::Evicted, origin, false);
        self.counters.evicted = evicted;
    }

    /// The origin of such a removal.
    pub(in crate::owner) fn origin_of_absence(&mut self, found: &Found) -> Origin {
        let origin = self.origin_after(self.origin_of(found));
        self.note_forgotten(origin.stamp);
        self.role.peer.unknown_until = self.role.peer.unknown_until.max(origin.stamp);
        origin
    }

    /// The smallest stamp and node that win a conflict against `version`.
    pub(in crate::owner) fn origin_after(&mut self, version: Origin) -> Origin {
        self.note_stamp(version.stamp + 1);
        Origin {
            stamp: version.stamp + 1,
            node: self.node(),
        }
    }
}

/// A key's place in `Peer::forgotten`. It avoids the hash's low bits, which choose the key's bucket.
fn cell_of(hash: u64) -> usize {
    (hash >> 24) as usize % CELLS
}
