//! The one store of replies that wait for replicas, the disk or other shards' logs.
//!
//! The store does no I/O and reads no clock. `Lines` supplies the `Progress` of this shard's log, and `other_logs.rs` answers a
//! `Question` about the logs of other shards. An acknowledgement costs time only for the replies that it concerns.

use super::Route;
use crate::ack::Ack;
use protocol::lines::Header;
use std::collections::BTreeMap;

/// How far the replicas and the disk are in this shard's log.
#[derive(Clone, Default)]
pub struct Progress {
    /// Of each replica that has acknowledged anything.
    pub positions: Vec<u64>,
    /// The number of replicas that count.
    pub replicas: u32,
    pub has_standby: bool,
    /// Without a relay a write that needs replicas fails at once. WAIT waits, because the first replica starts the relay.
    pub has_relay: bool,
    /// The position on the disk.
    pub durable: u64,
    /// Why that position does not advance; empty if it does.
    pub disk_trouble: String,
    /// How long a reply waits for replicas, and for the disk.
    pub timeouts_ms: [u32; 2],
    /// How many replies may wait. Later ones are due at once.
    pub limit: usize,
}

impl Progress {
    /// Whether only `positions` and `durable` differ.
    fn has_terms_of(&self, other: &Progress) -> bool {
        let terms = |own: &Progress| (own.replicas, own.has_standby, own.has_relay, own.timeouts_ms, own.disk_trouble.is_empty());
        terms(self) == terms(other)
    }

    /// The ranges of log positions, each without its start, that a replica or the disk has reached since `before`.
    fn gains<'a>(&'a self, before: &'a Progress) -> impl Iterator<Item = (u64, u64)> + 'a {
        let former = before.positions.iter().copied().chain(std::iter::repeat(0));
        let all = former.zip(self.positions.iter().copied()).chain([(before.durable, self.durable)]);
        all.filter(|(from, to)| from < to)
    }
}

/// What a write has reached.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Verdict {
    pub acknowledged: u32,
    pub needed: u32,
    pub is_durable: bool,
}

impl Verdict {
    fn or_worse(self, other: Option<Verdict>) -> Verdict {
        let other = other.unwrap_or(self);
        let surplus = |verdict: &Verdict| i64::from(verdict.acknowledged) - i64::from(verdict.needed);
        let is_durable = self.is_durable && other.is_durable;
        Verdict { is_durable, ..std::cmp::min_by_key(self, other, surplus) }
    }
}

pub enum Body {
    /// This payload, or an error if the verdict falls short.
    Payload(Vec<u8>),
    /// The number of acknowledgements (the control call `wait`).
    Count,
    /// No reply: the verdict settles this entry of another store.
    Part(Id),
}

pub struct Held {
    pub route: Route,
    pub header: Header,
    pub body: Body,
    pub ack: Ack,
    pub needs_disk: bool,
    /// Other shards whose logs have a part of the write.
    pub shards: Vec<u16>,
}

/// The end of the log when a reply was made, and a serial number. Both only grow.
pub type Id = (u64, u64);

/// An id, and the shards to ask for these acknowledgements. `HeldReplies::settle` must follow once for each shard.
pub type Question = (Id, Ack, Vec<u16>);

struct Entry {
    id: Id,
    held: Held,
    since_us: u64,
    /// Answers to its question that are still missing, and the worst of the others.
    missing: usize,
    worst: Option<Verdict>,
}

impl Entry {
    fn ask(&mut self) -> Option<Question> {
        let shards = std::mem::take(&mut self.held.shards);
        self.missing = shards.len();
        (self.missing > 0).then_some((self.id, self.held.ack, shards))
    }

    /// In this shard's log.
    fn verdict(&self, progress: &Progress) -> Verdict {
        let acknowledged = match self.id.0 {
            // Every replica has an empty log, also one that has never acknowledged anything.
            0 => progress.replicas,
            position => progress.positions.iter().filter(|&&reached| reached >= position).count() as u32,
        };
        let needed = self.held.ack.needed(progress.replicas, progress.has_standby);
        Verdict { acknowledged, needed, is_durable: !self.held.needs_disk || progress.durable >= self.id.0 }
    }

    /// When it is due, unless the replicas or the disk advance.
    fn due_at_us(&self, progress: &Progress) -> u64 {
        let after = |ms: u32| self.since_us + u64::from(ms) * 1000;
        let ([ack_ms, disk_ms], verdict) = (progress.timeouts_ms, self.verdict(progress));
        let may_wait = progress.has_relay || self.held.needs_disk || matches!(self.held.body, Body::Count);
        match () {
            _ if self.missing > 0 => u64::MAX,
            _ if verdict.acknowledged < verdict.needed => match may_wait {
                true => after(self.held.ack.timeout_ms.unwrap_or(ack_ms)),
                false => 0,
            },
            _ if verdict.is_durable || !progress.disk_trouble.is_empty() => 0,
            _ => after(disk_ms),
        }
    }
}

/// Scans for timeouts are at least 1 µs apart for each so many replies. That bounds their share of the worker's time.
const SCANNED_PER_US: u64 = 4;

#[derive(Default)]
pub struct HeldReplies {
    entries: BTreeMap<Id, Entry>,
    last_number: u64,
    /// The entries that are new or were settled since the last `take_due`.
    touched: Vec<Id>,
    /// Of the last `take_due`.
    seen: Progress,
    /// No entry that has been seen times out before then.
    scan_at_us: u64,
    scanned_us: u64,
    pub questions: Vec<Question>,
}

impl HeldReplies {
    pub fn count(&self) -> usize {
        self.entries.len()
    }

    /// Whether the reply to a write waits for replicas.
    pub fn has_unacknowledged(&self) -> bool {
        self.entries.values().any(|entry| entry.held.ack.level != 0 && matches!(entry.held.body, Body::Payload(_)))
    }

    pub fn push(&mut self, held: Held, position: u64, now_us: u64) {
        self.last_number += 1;
        let id = (position, self.last_number);
        let mut entry = Entry { id, held, since_us: now_us, missing: 0, worst: None };
        self.questions.extend(entry.ask());
        self.entries.insert(id, entry);
        self.touched.push(id);
    }

    /// Record one answer to a question. Its reply may be gone already.
    pub fn settle(&mut self, id: Id, verdict: Verdict) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        entry.missing -= 1;
        entry.worst = Some(verdict.or_worse(entry.worst));
        self.touched.push(id);
    }

    /// The entries that may have become due, oldest first.
    fn candidates(&mut self, progress: &Progress, now_us: u64, is_forced: bool) -> Vec<Id> {
        let mut ids = std::mem::take(&mut self.touched);
        let is_time = now_us >= self.scan_at_us.max(self.scanned_us + self.count() as u64 / SCANNED_PER_US);
        if is_forced || is_time || self.count() > progress.limit || !progress.has_terms_of(&self.seen) {
            (self.scan_at_us, self.scanned_us) = (u64::MAX, now_us);
            return self.entries.keys().copied().collect();
        }
        for (from, to) in progress.gains(&self.seen) {
            ids.extend(self.entries.range((from + 1, 0)..=(to, u64::MAX)).map(|(id, _)| id));
        }
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    /// Remove the replies that have what they need or have timed out, oldest first; all replies if `is_forced`.
    pub fn take_due(&mut self, progress: &Progress, now_us: u64, is_forced: bool) -> Vec<(Verdict, Held)> {
        let (mut due, mut kept) = (Vec::new(), 0);
        for id in self.candidates(progress, now_us, is_forced) {
            let entry = self.entries.get_mut(&id).expect("only this function removes entries");
            let due_at_us = entry.due_at_us(progress);
            if is_forced || now_us >= due_at_us || kept >= progress.limit && entry.missing == 0 {
                let entry = self.entries.remove(&id).expect("it was just found");
                due.push((entry.verdict(progress).or_worse(entry.worst), entry.held));
            } else {
                self.scan_at_us = self.scan_at_us.min(due_at_us);
                kept += 1;
            }
        }
        self.seen = progress.clone();
        due
    }
}
