//! The one store of replies that wait for replicas, the disk, other shards' logs or the standby's function libraries.
//!
//! The store does no I/O and reads no clock. The worker supplies the `Progress` of this shard's log, and answers a
//! `Question` about the logs of other shards.

use super::Route;
use crate::ack::Ack;
use protocol::lines::Header;

/// How far the replicas and the disk are in this shard's log.
pub struct Progress {
    /// Of each replica that has acknowledged anything.
    pub positions: Vec<u64>,
    /// The number of replicas that count.
    pub replicas: u32,
    /// How many acknowledgements each named level needs now.
    pub named: Vec<u32>,
    /// Without a relay no acknowledgement can arrive.
    pub has_relay: bool,
    /// The position on the disk.
    pub durable: u64,
    /// Why that position does not advance; empty if it does.
    pub disk_trouble: String,
    /// The standby has the present function libraries, or there is no standby.
    pub has_libraries: bool,
    /// How long a reply waits for replicas, for the disk and for the libraries.
    pub timeouts_ms: [u32; 3],
    /// How many replies may wait in all, and for the libraries. Later ones are due at once.
    pub limits: [usize; 2],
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
    /// The verdict itself (the control call `settle`).
    Verdict,
}

pub struct Held {
    pub route: Route,
    pub header: Header,
    pub body: Body,
    pub ack: Ack,
    pub needs_disk: bool,
    /// Other shards whose logs have a part of the write.
    pub shards: Vec<u16>,
    /// The standby must have the function libraries first. The timeouts for the logs begin after that.
    pub needs_libraries: bool,
}

/// An id, and the shards to ask for these acknowledgements. The worker calls `HeldReplies::settle` once for each shard.
pub type Question = (u64, Ack, Vec<u16>);

struct Entry {
    id: u64,
    held: Held,
    /// The end of the log when the reply was made.
    position: u64,
    since_us: u64,
    /// Answers to its question that are still missing, and the worst of the others.
    missing: usize,
    worst: Option<Verdict>,
}

impl Entry {
    fn ask(&mut self) -> Option<Question> {
        let shards = (!self.held.needs_libraries).then(|| std::mem::take(&mut self.held.shards))?;
        self.missing = shards.len();
        (self.missing > 0).then_some((self.id, self.held.ack, shards))
    }

    /// In this shard's log.
    fn verdict(&self, progress: &Progress) -> Verdict {
        if self.held.needs_libraries {
            return Verdict { acknowledged: 0, needed: 1, is_durable: true };
        }
        let acknowledged = match self.position {
            // Every replica has an empty log, also one that has never acknowledged anything.
            0 => progress.replicas,
            position => progress.positions.iter().filter(|&&reached| reached >= position).count() as u32,
        };
        let level = self.held.ack.level;
        let needed = u32::try_from(level).unwrap_or_else(|_| progress.named[!level as usize]);
        Verdict { acknowledged, needed, is_durable: !self.held.needs_disk || progress.durable >= self.position }
    }

    fn is_due(&self, progress: &Progress, now_us: u64) -> bool {
        let has_waited = |ms: u32| now_us >= self.since_us + u64::from(ms) * 1000;
        let ([ack_ms, disk_ms, libraries_ms], verdict) = (progress.timeouts_ms, self.verdict(progress));
        if self.held.needs_libraries {
            has_waited(self.held.ack.timeout_ms.unwrap_or(libraries_ms))
        } else if verdict.acknowledged < verdict.needed {
            has_waited(self.held.ack.timeout_ms.unwrap_or(ack_ms)) || !(progress.has_relay || self.held.needs_disk)
        } else {
            verdict.is_durable || !progress.disk_trouble.is_empty() || has_waited(disk_ms)
        }
    }
}

#[derive(Default)]
pub struct HeldReplies {
    /// By ascending id.
    entries: Vec<Entry>,
    last_id: u64,
    /// The worker takes them.
    pub questions: Vec<Question>,
}

impl HeldReplies {
    pub fn count(&self) -> usize {
        self.entries.len()
    }

    pub fn need_libraries(&self) -> bool {
        self.entries.iter().any(|entry| entry.held.needs_libraries)
    }

    pub fn push(&mut self, held: Held, position: u64, now_us: u64) {
        self.last_id += 1;
        let mut entry = Entry { id: self.last_id, held, position, since_us: now_us, missing: 0, worst: None };
        self.questions.extend(entry.ask());
        self.entries.push(entry);
    }

    /// Record one answer to a question. Its reply may be gone already.
    pub fn settle(&mut self, id: u64, verdict: Verdict) {
        let Ok(at) = self.entries.binary_search_by_key(&id, |entry| entry.id) else { return };
        let entry = &mut self.entries[at];
        entry.missing -= 1;
        entry.worst = Some(verdict.or_worse(entry.worst));
    }

    /// Remove the replies that have what they need or have timed out, oldest first; all replies if `is_forced`.
    pub fn take_due(&mut self, progress: &Progress, now_us: u64, is_forced: bool) -> Vec<(Verdict, Held)> {
        let mut kept = [0, 0];
        let due = self.entries.extract_if(.., |entry| {
            if progress.has_libraries && std::mem::take(&mut entry.held.needs_libraries) {
                entry.since_us = now_us;
                self.questions.extend(entry.ask());
            }
            let is_over_limit = kept[0] >= progress.limits[0] || entry.held.needs_libraries && kept[1] >= progress.limits[1];
            let is_due = is_forced || entry.missing == 0 && (is_over_limit || entry.is_due(progress, now_us));
            kept[0] += usize::from(!is_due);
            kept[1] += usize::from(!is_due && entry.held.needs_libraries);
            is_due
        });
        due.map(|entry| (entry.verdict(progress).or_worse(entry.worst), entry.held)).collect()
    }
}
