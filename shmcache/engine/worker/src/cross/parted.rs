//! Transactions whose parts are no commands: a sweep, and log records that a replica applies to several shards at once.
//!
//! The worker of shard 0 locks the shards, sends each its part and the mark, and decides as for any transaction.

use super::message::{RECORDS, SWEEP_PART};
use super::moved;
use crate::owner::{ApplyError, Owner};
use protocol::{Fail, Refused};
use shm::claims::ShardSet;
use shm::clock::next_stamp;
use shm::failpoint::{pass, FailPoint};
use shm::log::mark::{Mark, STAMPS_BEFORE};
use shm::log::steps::pieces;
use shm::log::sweep::{Action, Sweep};

/// A part goes to its worker in messages of this size.
const PIECE_BYTES: usize = 16 << 20;

impl Owner {
    /// Execute FLUSHALL, FLUSHDB or SWAPDB in all shards.
    pub fn sweep(&mut self, action: Action) -> Result<(), Fail> {
        self.note_effects();
        if self.own_shard() != 0 {
            return Err(moved());
        }
        let (mut shards, mut before) = (vec![0], self.last_stamp());
        if self.has_other_shards() {
            shards = (0..self.peers().shards()).collect();
            let held = self.hold(shards.iter().copied()).and_then(|()| self.check_common_view());
            held.inspect_err(|_| self.drop_others())?;
            before = before.max(self.peers().last_stamp);
        }
        let stamp = next_stamp(before, self.now_us) + STAMPS_BEFORE;
        let part = [&stamp.to_le_bytes()[..], &action.encode()].concat();
        let parts: Vec<_> = shards.iter().map(|&shard| (shard, &part[..])).collect();
        // Also with one shard, because the mark makes a replica apply the sweep to all of its shards at once.
        self.commit_parts(SWEEP_PART, &parts, Some(Mark::new(stamp, self.node(), &shards)))?;
        match self.sweep_failure.take() {
            Some(_) => Err(Fail::new(
                "NOSPACE",
                "/dev/shm is full: some keys have stayed in their database",
            )),
            None => Ok(()),
        }
    }

    /// On shard 0 of a replica: apply records to several shards atomically. `stamp`: their largest. After a refusal nothing is done.
    ///
    /// The caller repeats the call after `Unavailable`, and keeps its place among the waiting coordinators meanwhile.
    pub fn apply_together(&mut self, parts: &[(u16, &[u8])], stamp: u64) -> Result<(), Refused> {
        self.set_time();
        self.refresh_served();
        let shards: Vec<u16> = parts.iter().map(|part| part.0).collect();
        let result = if shards == [0] {
            self.commit_parts(RECORDS, parts, None)
        } else if !self.has_other_shards() {
            Err(Refused::Wider)
        } else {
            let mut since = self.peers().applies_since;
            let is_claimed = self.claim(ShardSet::of(shards.iter().copied()), &mut since);
            self.peers().applies_since = if is_claimed { 0 } else { since };
            if !is_claimed {
                return Err(Refused::Unavailable);
            }
            let result = self.apply_claimed(parts, &shards, stamp);
            self.end_claim();
            self.take_rests();
            result
        };
        self.publish_gauges();
        result
    }

    fn apply_claimed(&mut self, parts: &[(u16, &[u8])], shards: &[u16], stamp: u64) -> Result<(), Refused> {
        self.hold(shards.iter().copied()).inspect_err(|_| self.drop_others())?;
        // The mark has the upstream's stamp if it can, so that this replica's data do not look newer than they are.
        let stamp = stamp.max(self.last_stamp().max(self.peers().last_stamp) + 1);
        self.commit_parts(
            RECORDS,
            parts,
            (shards.len() > 1).then(|| Mark::new(stamp, self.node(), shards)),
        )
    }

    /// The other shards among `parts` are locked.
    fn commit_parts(&mut self, kind: u8, parts: &[(u16, &[u8])], mark: Option<Mark>) -> Result<(), Refused> {
        let own = parts.iter().find(|part| part.0 == 0).map(|part| part.1);
        let own_mark = mark.clone().filter(|_| own.is_some());
        self.open_group();
        if !self.holds_others() {
            own.map_or(Ok(()), |part| self.add_part(kind, part))
                .inspect_err(|_| self.abandon_group())?;
            return self.commit_marked(own_mark);
        }
        self.announce_once();
        let mut sent = Vec::new();
        for &(shard, part) in parts.iter().filter(|part| part.0 != 0) {
            let messages = if kind == RECORDS {
                pieces(part, PIECE_BYTES).collect()
            } else {
                vec![part]
            };
            sent.extend(self.peers().send_part(shard, kind, &messages, mark.as_ref()));
        }
        let added = own.map_or(Ok(()), |part| self.add_part(kind, part));
        let written = added.and_then(|()| self.write_group(own_mark.clone()).map(drop));
        written
            .and(self.peers().confirm_all(&sent))
            .inspect_err(|_| self.abandon_group())?;
        pass(FailPoint::OthersPrepared);
        if !self.is_replica() && self.lease_epoch() == 0 {
            self.abandon_group();
            return Err(Refused::Unavailable);
        }
        self.decide_for_others(own_mark, kind == SWEEP_PART)
    }

    /// Add this shard's part to the open group. Workers change roles one by one, so this one may have another than its coordinator.
    pub(super) fn add_part(&mut self, kind: u8, part: &[u8]) -> Result<(), Refused> {
        if self.is_replica() != (kind == RECORDS) {
            return Err(if kind == RECORDS {
                Refused::Wider
            } else {
                Refused::Unavailable
            });
        }
        if kind == RECORDS {
            return self.replay_part(part).map(drop).map_err(|error| match error {
                ApplyError::Refused(refused) if !self.is_displacing() => refused,
                // The relay then applies the parts separately, which drops stale entries or reports the reason.
                _ => Refused::GroupTooLarge,
            });
        }
        let (stamp, action) = part.split_first_chunk().ok_or(Refused::Unavailable)?;
        self.add_sweep(Sweep {
            action: action.try_into().ok().and_then(Action::decode).ok_or(Refused::Unavailable)?,
            stamp: u64::from_le_bytes(*stamp),
            slots: None,
            is_complete: true,
        })
    }
}
