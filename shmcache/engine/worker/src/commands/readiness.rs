//! `LEASE ... UNTIL`: a client sleeps until its blocking command or lock can succeed (docs/internals/leases.md).
//!
//! The wait takes nothing from the key, so a client that dies or is cancelled while it waits loses no element.

use super::streams::args::id_arg;
use super::streams::stream;
use crate::owner::collections::stream::StreamId;
use crate::owner::lease_table::{Claim, Want};
use crate::owner::Owner;
use protocol::Fail;

pub enum Condition<'a> {
    Exists,
    Missing,
    /// The stream has an entry after this id.
    After(StreamId),
    /// The stream has an entry that this consumer group has not read.
    Group(&'a [u8]),
}

impl<'a> Condition<'a> {
    pub fn parse(words: &mut impl Iterator<Item = &'a [u8]>) -> Result<Condition<'a>, Fail> {
        let mut next = || words.next().ok_or_else(Fail::syntax);
        Ok(match &next()?.to_ascii_uppercase()[..] {
            b"EXISTS" => Condition::Exists,
            b"MISSING" => Condition::Missing,
            b"AFTER" => Condition::After(id_arg(next()?, 0)?),
            b"GROUP" => Condition::Group(next()?),
            _ => return Err(Fail::syntax()),
        })
    }

    /// True if the condition holds and no competitor is first. Otherwise the request is parked, if it may wait.
    pub fn take_turn(&self, owner: &mut Owner, claim: Claim, hold_ms: u64, wait_ms: u64) -> bool {
        let group = self.group(claim.holder);
        let claim = Claim {
            want: Want::Turn,
            group: &group,
            ..claim
        };
        let holds = self.holds(owner, claim.key);
        if holds && owner.leases.take_turn(claim, hold_ms) {
            return true;
        }
        let expiry_ms = match self {
            Condition::Missing => owner.lookup(claim.key).map_or(0, |entry| owner.deadline(&entry)),
            _ => 0,
        };
        owner.leases.wait(claim, wait_ms, expiry_ms.checked_sub(owner.now_ms));
        false
    }

    /// The name of the waiters that compete with this one. XREAD consumes nothing, so its waiter has no competitor.
    fn group(&self, holder: &[u8]) -> Vec<u8> {
        match self {
            Condition::Exists => b"e".to_vec(),
            Condition::Missing => b"m".to_vec(),
            Condition::After(_) => [b"h", holder].concat(),
            Condition::Group(name) => [b"g", *name].concat(),
        }
    }

    /// Also true if the client's command would fail: the client then gets the error from that command.
    pub fn holds(&self, owner: &mut Owner, key: &[u8]) -> bool {
        let (large, last) = match *self {
            Condition::Exists => return owner.lookup(key).is_some(),
            Condition::Missing => return owner.lookup(key).is_none(),
            Condition::After(id) => match stream(owner, key) {
                Ok(Some(large)) => (large, id),
                found => return found.is_err(),
            },
            Condition::Group(name) => {
                let Ok(Some(large)) = stream(owner, key) else { return true };
                let Some(group) = owner.group(&large, name) else { return true };
                (large, group.last)
            }
        };
        last.next()
            .is_some_and(|first| !owner.entry_ranks(&large, first, StreamId::MAX).is_empty())
    }
}
