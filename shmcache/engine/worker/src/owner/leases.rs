//! Where writes meet leases: what voids a token, and the write of FILL (docs/internals/leases.md).

use super::lease_table::Want;
use super::Owner;
use protocol::Refused;
use shm::layout::{Kind, Origin};
use shm::log::Effect;

impl Owner {
    /// To be called for each record of a key, and for a deletion that finds nothing.
    #[inline]
    pub(super) fn tell_leases(&mut self, key: &[u8], effect: Effect) {
        self.parked.touch(key);
        if !self.leases.is_empty() {
            let is_harmless = self.leases.keeps_value || matches!(effect, Effect::Expired | Effect::Evicted | Effect::Deadline);
            // Among several writers FILL has its lease's stamp: at the peers it would lose to any record since.
            self.leases.touch(key, !is_harmless || self.keeps_tombstones());
        }
    }

    /// Store a loaded value, which ends the lease. Returns the write's stamp; None if the token is void.
    pub fn fill(&mut self, key: &[u8], token: u64, value: &[u8], deadline: u64) -> Result<Option<u64>, Refused> {
        let lease = self.leases.get(key, token).filter(|lease| lease.want == Want::Load);
        // A write of the open group voids the token only at the commit.
        let Some(stamp) = lease.map(|lease| lease.stamp).filter(|_| !self.is_waiting(key)) else {
            return Ok(None);
        };
        if !self.keeps_tombstones() {
            self.leases.filling = Some(token);
            let written = self.put(key, Kind::String, value, deadline);
            self.leases.filling = None;
            return written.map(Some);
        }
        let origin = Origin { stamp, node: self.node() };
        let offset = self.new_entry(key, Kind::String, value, deadline, origin, None)?;
        if self.leases.get(key, token).is_none() {
            // The old value was evicted to make room.
            self.free_entry(offset);
            return Ok(None);
        }
        self.note_stamp(stamp);
        self.map.set_stamp(offset, stamp);
        self.hold_slot(key);
        if self.in_group() {
            self.pend(key, Some(offset), origin, Effect::Set);
        } else {
            self.leases.filling = Some(token);
            let written = self.put_entry(key, value, offset, origin, deadline, true);
            self.leases.filling = None;
            written?;
        }
        Ok(Some(stamp))
    }
}
