//! What a shard may do in each role. Other code asks for a column of `Mode::rules`, never for a mode or a node number.
//!
//! Two states hold in any mode, and only suspend rules: a closed fence or an import lock (`Owner::removes_keys`), and the
//! load from disk (`Owner::resolves_conflicts`).

use crate::owner::Owner;
use shm::log::Effect;

#[derive(Clone, Copy)]
enum Mode {
    Primary,
    /// A replica, or a primary that is paused for a switchover.
    Replica,
    /// One of several active-active instances.
    Peer,
    /// This replica keeps tombstones like its active-active primary, so that it can take its place.
    ReplicaOfPeer,
}

struct Rules {
    /// The shard executes writing commands, expires keys and evicts. Otherwise it only repeats its primary's records.
    decides: bool,
    /// All writes of a key come from one log, in order. So a record may build on the previous value instead of repeating it.
    has_one_writer: bool,
    /// A deleted key leaves a tombstone, which keeps out the older writes that arrive later.
    keeps_tombstones: bool,
    /// The shard takes commands and other instances' records at the same time.
    is_active_active: bool,
}

impl Mode {
    #[inline(always)]
    #[rustfmt::skip]
    fn rules(self) -> Rules {
        let (decides, has_one_writer, keeps_tombstones, is_active_active) = match self {
            Mode::Primary       => (true,  true,  false, false),
            Mode::Replica       => (false, true,  false, false),
            Mode::Peer          => (true,  false, true,  true),
            Mode::ReplicaOfPeer => (false, false, true,  false),
        };
        Rules { decides, has_one_writer, keeps_tombstones, is_active_active }
    }
}

impl Owner {
    #[inline(always)]
    fn rules(&self) -> Rules {
        Mode::rules(match (self.role.replica, self.role.node) {
            (false, 0) => Mode::Primary,
            (true, 0) => Mode::Replica,
            (false, 1..) => Mode::Peer,
            (true, 1..) => Mode::ReplicaOfPeer,
        })
    }

    #[inline]
    pub fn is_replica(&self) -> bool {
        !self.rules().decides
    }

    #[inline]
    pub fn has_one_writer(&self) -> bool {
        self.rules().has_one_writer
    }

    #[inline]
    pub fn keeps_tombstones(&self) -> bool {
        self.rules().keeps_tombstones
    }

    #[inline]
    pub fn is_active_active(&self) -> bool {
        self.rules().is_active_active
    }

    /// Whether the shard deletes expired keys and evicts at present.
    #[inline]
    pub(in crate::owner) fn removes_keys(&self) -> bool {
        self.rules().decides && !self.role.fence.is_closed && self.role.import_lock == 0
    }

    /// Whether replayed records come from another peer. During a load they are this instance's own.
    #[inline]
    pub(in crate::owner) fn resolves_conflicts(&self) -> bool {
        self.is_active_active() && !self.is_loading()
    }

    /// Whether this removal leaves a tombstone. Expiry and eviction must not block other peers' writes.
    #[inline]
    pub(in crate::owner) fn leaves_tombstone(&self, effect: Effect) -> bool {
        self.keeps_tombstones() && effect == Effect::Delete
    }
}
