//! Prepared groups: this shard's part of a transaction over several shards, ready to be committed and not yet.
//!
//! The records of a prepared group are in the ring, behind the log's head, where nobody reads; words of the header say so. To commit it is one store that
//! moves the head, and then what follows any group's commit; to abandon it is to forget it. In between the owner does nothing else.
//!
//! All shards of a transaction end the same way because one of them, the *decider*, decides: its own commit says for each other shard which transaction it
//! committed. T is the transaction's token, j another shard that holds T:
//! ```text
//! decider                                            who asks for shard j
//! DECISIONS[j] = T, for each j        (relaxed)      PREPARED_TOKEN (acquire)  -- pairs with [D]
//! log head = behind the group         (release)      == T: not decided yet
//! PREPARED_TOKEN = 0                  (release) [D]  else: committed if DECISIONS[j] == T
//! ```
//! DECISIONS[j] stays until it was asked for: before it knows, shard j takes part in nothing else. A decider that is killed in between leaves PREPARED_TOKEN
//! as it is; its successor looks at the log's head, and takes the decisions back if it has not moved, before it clears the token. Without
//! writes of its own the decider has no head to move; then clearing the token decides.
//!
//! Each part begins with a mark (`log/mark.rs`), by which those who take the logs to a disk or to another host keep it together with the others.
//!
//! A killed participant's successor asks before it attaches, and is told the answer (`Owner::attach`): so a group that was prepared outlives its owner.

use super::Owner;
use protocol::Refused;
use shm::failpoint::{pass, FailPoint};
use shm::intents::Intents;
use shm::layout::*;
use shm::log::mark::Mark;
use shm::log::LogWriter;
use shm::memory::{object_bytes, OwnerMap, ReaderMap, SharedMap};
use shm::sync::Ordering;
use std::io;
use std::os::fd::BorrowedFd;

/// What this owner holds for a transaction.
pub struct Prepared {
    token: u64,
    intents: Intents,
}

/// The records of an open group that lie behind the log's head.
#[derive(Clone, Copy)]
pub struct Written {
    /// The log's end once they are committed.
    end: u64,
    /// The log's last sequence number before them.
    seq: u64,
}

impl Owner {
    /// Token of the prepared group; 0 = there is none.
    pub fn prepared(&self) -> u64 {
        self.prepared.as_ref().map_or(0, |prepared| prepared.token)
    }

    /// Make the open group one that can be committed whatever happens; also once more. If that is refused, nothing of it is done.
    pub fn prepare_group(&mut self, token: u64, decider: u64, mark: Option<Mark>) -> Result<(), Refused> {
        if self.prepared.take().is_some() {
            // Once more, with another mark.
            self.map.publish(header::PREPARED_TOKEN, 0);
        }
        self.check_admitted()?;
        let end = self.write_group(mark).inspect_err(|_| self.abandon_group())?;
        let (head, intents) = (self.log.head(), self.group.get_or_insert_default().intents());
        pass(FailPoint::PreparedWritten);
        if decider != self.map.load(header::SHARD) {
            // Before the decider decides: who sees its part must not find the state before it here.
            self.set_intents(intents);
        }
        self.map.store(header::PREPARED_DECIDER, decider);
        self.map.store(header::PREPARED_FROM, head);
        self.map.store(header::PREPARED_TO, end);
        self.map.publish(header::PREPARED_TOKEN, token);
        self.prepared = Some(Prepared { token, intents });
        pass(FailPoint::GroupPrepared);
        Ok(())
    }

    /// Write the open group's records behind the log's head, unless they are there with this mark. Returns their end. The group must get no
    /// further writes.
    pub(crate) fn write_group(&mut self, mark: Option<Mark>) -> Result<u64, Refused> {
        let group = self.group.get_or_insert_default();
        if let Some(written) = group.written.filter(|_| group.mark == mark) {
            return Ok(written.end);
        }
        let stamp = mark.as_ref().map(|mark| mark.stamp);
        group.mark = mark;
        self.reserve_for_group()?;
        if stamp.is_some_and(|stamp| stamp <= self.last_stamp) && !self.is_replica() {
            // To make room took more deletions than there are stamps for.
            return Err(Refused::Unavailable);
        }
        let (mut group, seq) = (self.group.take().unwrap_or_default(), self.log.seq);
        let end = if self.stage_group(&mut group) { self.log.write() } else { self.log.head() };
        self.group.insert(group).written = Some(Written { end, seq });
        Ok(end)
    }

    /// Whether the open group's records lie behind the log's head.
    pub(crate) fn is_written(&self) -> bool {
        self.group.as_ref().is_some_and(|group| group.written.is_some())
    }

    /// Forget the records that `write_group` has written.
    #[inline]
    pub(super) fn unwrite_group(&mut self) {
        if let Some(written) = self.group.as_mut().and_then(|group| group.written.take()) {
            self.log.unwrite(written.seq);
        }
    }

    /// As the decider, say that nothing is decided of this transaction yet. To be done before any other shard prepares its part: its worker may be killed, and the
    /// successor asks at once.
    pub(crate) fn announce(&mut self, token: u64) {
        let head = self.log.head();
        self.map.store(header::PREPARED_DECIDER, self.map.load(header::SHARD));
        self.map.store(header::PREPARED_FROM, head);
        self.map.store(header::PREPARED_TO, head);
        self.map.publish(header::PREPARED_TOKEN, token);
    }

    /// Nothing will be done of what was announced.
    pub(crate) fn withdraw(&mut self) {
        self.map.publish(header::PREPARED_TOKEN, 0);
    }

    /// Commit the prepared group; as its decider, for these other shards as well.
    pub fn commit_prepared(&mut self, shards: &[u64]) {
        self.decide(shards, |_| {});
    }

    /// The same. `tell` runs when the decision is irrevocable, so that the other shards link their parts while this one does.
    pub(crate) fn decide(&mut self, shards: &[u64], tell: impl FnOnce(&mut Owner)) {
        let Some(prepared) = self.prepared.take() else { return };
        // Before others can learn of the decision.
        self.set_intents(prepared.intents);
        for shard in shards {
            self.map.store(decision(*shard), prepared.token);
            pass(FailPoint::DecisionNoted);
        }
        let group = self.group.take().unwrap_or_default();
        let end = group.written.map(|written| written.end).filter(|&end| end != self.log.head());
        if let Some(end) = end {
            self.log.publish(end);
            pass(FailPoint::PreparedPublished);
        }
        self.map.publish(header::PREPARED_TOKEN, 0);
        self.publish_libraries();
        tell(self);
        if end.is_some() {
            self.note_sweep(group.sweep.as_deref());
            self.link_group(&group);
            self.applied();
        } else {
            self.end_drafts(false);
        }
        self.close_group(group);
        self.set_intents(Intents::default());
    }

    /// Forget the prepared group.
    pub fn abandon_prepared(&mut self) {
        if self.prepared.take().is_none() {
            return;
        }
        self.map.publish(header::PREPARED_TOKEN, 0);
        self.abandon_group();
        self.set_intents(Intents::default());
    }
}

fn decision(shard: u64) -> u64 {
    header::DECISIONS + shard % header::DECISION_COUNT * WORD
}

/// End what a former owner had prepared, before its log is redone; `commit`: as its decider has decided.
pub(super) fn resolve(map: &mut OwnerMap, log: &SharedMap, commit: bool) {
    let token = map.load(header::PREPARED_TOKEN);
    if token == 0 {
        return;
    }
    let (from, to) = (map.load(header::PREPARED_FROM), map.load(header::PREPARED_TO));
    let head = log.load(shm::layout::log::HEAD);
    let is_decider = map.load(header::PREPARED_DECIDER) == map.load(header::SHARD);
    let mut is_committed = from < to && head == to;
    if !is_committed && commit && !is_decider && head == from {
        LogWriter::move_head(log, to);
        is_committed = true;
    }
    if is_decider && !is_committed {
        for place in 0..header::DECISION_COUNT {
            let at = header::DECISIONS + place * WORD;
            if map.load(at) == token {
                map.store(at, 0);
            }
        }
    }
    map.publish(header::PREPARED_TOKEN, 0);
}

/// The header of a shard's data region, seen by whoever waits for a decision.
pub struct Decisions {
    map: ReaderMap,
}

impl Decisions {
    pub fn open(data: BorrowedFd) -> io::Result<Decisions> {
        if object_bytes(data)? < header::BYTES {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "not a data region"));
        }
        let map = ReaderMap::new(data, header::BYTES)?;
        if map.load(header::MAGIC) != MAGIC_DATA || map.load(header::LAYOUT_VERSION) != LAYOUT_VERSION {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "not a data region of this layout"));
        }
        Ok(Decisions { map })
    }

    /// Token and decider of the group that the shard's owner has prepared; zeros if there is none.
    pub fn prepared(&self) -> (u64, u64) {
        let token = self.map.word(header::PREPARED_TOKEN).load(Ordering::Acquire);
        (token, self.map.load(header::PREPARED_DECIDER))
    }

    /// Asked of the decider: whether it committed the transaction for that shard; None: it has not decided yet.
    pub fn outcome(&self, token: u64, shard: u64) -> Option<bool> {
        // Pairs with [D].
        if self.map.word(header::PREPARED_TOKEN).load(Ordering::Acquire) == token {
            return None;
        }
        Some(self.map.load(decision(shard)) == token)
    }

    /// Asked of a decider without an owner: the outcome that its successor will find (`resolve`).
    pub fn final_outcome(&self, token: u64, shard: u64, log: &SharedMap) -> bool {
        self.outcome(token, shard).unwrap_or_else(|| {
            let (from, to) = (self.map.load(header::PREPARED_FROM), self.map.load(header::PREPARED_TO));
            from < to && log.load(shm::layout::log::HEAD) == to && self.map.load(decision(shard)) == token
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{run, Regions};
    use super::*;
    use crate::commands::latencies::Latencies;
    use shm::layout::policy::Policy;
    use shm::log::{body::MARK_KEY as KEY, mark::STAMPS_BEFORE};
    use shm::log::record::records;
    use shm::log::tailer::read_groups;
    use std::os::fd::AsFd;

    fn value(owner: &mut Owner, key: &[u8]) -> Option<Vec<u8>> {
        owner.lookup(key).map(|entry| owner.value(&entry).to_vec())
    }

    /// A shard with k = old, and k = new prepared.
    fn prepared(regions: &Regions, decider: u64) -> Owner {
        let mut owner = regions.create(64 << 20, 1 << 20, Policy::NoEviction);
        run(&mut owner, &[b"SET", b"k", b"old"]);
        owner.set_time();
        let payload = b"\x92\x93\xa3SET\xa1k\xa3new\x92\xa3DEL\xa1x";
        owner
            .prepare(payload, 0, 7, decider, &mut Latencies::default())
            .expect("a batch");
        assert_eq!(owner.prepared(), 7);
        owner
    }

    #[test]
    fn a_prepared_group_is_committed_or_forgotten() {
        for commits in [true, false] {
            let regions = Regions::new();
            let mut owner = prepared(&regions, 0);
            let asked = Decisions::open(regions.data.as_fd()).expect("a region");
            assert_eq!((asked.prepared(), asked.outcome(7, 3)), ((7, 0), None));
            let head = owner.log_position();
            if commits {
                owner.commit_prepared(&[3]);
            } else {
                owner.abandon_prepared();
            }
            assert_eq!(owner.log_position() > head, commits);
            assert_eq!(asked.outcome(7, 3), Some(commits));
            assert_eq!(asked.outcome(7, 4), Some(false));
            assert_eq!(
                value(&mut owner, b"k").as_deref(),
                Some(if commits { &b"new"[..] } else { b"old" })
            );
            run(&mut owner, &[b"SET", b"after", b"1"]);
            owner.verify().expect("right accounts");
            drop(owner);
            let mut next = regions.attach().expect("a region");
            assert_eq!(
                value(&mut next, b"k").as_deref(),
                Some(if commits { &b"new"[..] } else { b"old" })
            );
            assert_eq!(value(&mut next, b"after").as_deref(), Some(&b"1"[..]));
        }
    }

    #[test]
    fn a_part_that_is_prepared_again_has_the_last_mark_alone() {
        let regions = Regions::new();
        let mut owner = regions.create(64 << 20, 1 << 20, Policy::NoEviction);
        let start = owner.log_position();
        owner.open_group();
        run(&mut owner, &[b"SET", b"k", b"v"]);
        let moment = owner.last_stamp() + STAMPS_BEFORE;
        for stamp in [moment, moment + STAMPS_BEFORE] {
            let mark = Mark::new(stamp, 0, &[0, 3]);
            owner.prepare_group(7, 0, Some(mark)).expect("there is room");
        }
        owner.commit_prepared(&[3]);
        let mut log = Vec::new();
        read_groups(owner.log.map(), start, usize::MAX, &mut log).expect("a group");
        let found: Vec<_> = records(&log).map(|item| item.expect("a record").0).collect();
        let told: Vec<_> = found.iter().map(|record| (record.seq, record.key, record.more)).collect();
        assert_eq!(told, [(1, &KEY[..], true), (2, b"k", false)]);
        assert_eq!((found[0].stamp, found[0].value), (moment + STAMPS_BEFORE, &[0, 0, 3, 0][..]));
        run(&mut owner, &[b"SET", b"k", b"after"]);
        owner.verify().expect("right accounts");
    }

    #[test]
    fn a_killed_participant_does_what_was_decided() {
        for commits in [true, false] {
            let regions = Regions::new();
            drop(prepared(&regions, 5));
            let (data, hints, log) = (regions.data.as_fd(), regions.hints.as_fd(), regions.log.as_fd());
            let mut next = Owner::attach_deciding(data, hints, log, commits).expect("a region");
            assert_eq!(
                value(&mut next, b"k").as_deref(),
                Some(if commits { &b"new"[..] } else { b"old" })
            );
            run(&mut next, &[b"SET", b"k", b"newest"]);
            next.verify().expect("right accounts");
        }
    }

    #[test]
    fn a_decider_that_is_killed_before_it_decided_has_decided_nothing() {
        let regions = Regions::new();
        let mut owner = prepared(&regions, 0);
        owner.map.store(decision(3), 7);
        drop(owner);
        let mut next = regions.attach().expect("a region");
        assert_eq!(value(&mut next, b"k").as_deref(), Some(&b"old"[..]));
        assert_eq!(
            Decisions::open(regions.data.as_fd()).expect("a region").outcome(7, 3),
            Some(false)
        );
    }
}
