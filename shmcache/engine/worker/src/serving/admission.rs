//! The rules for every batch, whichever way it arrives: `admit` before it runs, `conclude` after it, `release` if its reply was held.

use super::held::{Body, Held, HeldReplies, Progress};
use super::{Lines, Options, Route, Rule};
use crate::ack::{Ack, Pause, PAUSED};
use crate::commands::batch::Job;
use crate::owner::Owner;
use protocol::lines::{header, Header};
use protocol::reply::{is_refused, write_error, ReplyRoom, Sink};
use rmp::Marker;
use shm::clock::{is_to_come, monotonic_us};

/// The code and the message of an error that answers a whole frame.
pub type Refusal<'a> = (&'a str, &'a str);

const DISK_TIMEOUT: &str = "the write did not reach the disk in time";
/// The fields of an error for a write that was executed: `{"reason": "in_memory"}`.
const IN_MEMORY: &[u8] = b"\x81\xa6reason\xa9in_memory";
const LEASE_ENDED: Refusal = (
    "OUTCOMEUNKNOWN",
    "the primary lease ended during the write; it may be lost in a failover",
);

/// The value of `Admitted::before` for a frame that is known to have written.
pub(super) const HAS_WRITTEN: u64 = u64::MAX;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Denied {
    Late,
    NoLease,
    Paused,
}

impl Denied {
    pub fn refusal(self) -> Refusal<'static> {
        match self {
            Denied::Late => ("DEADLINE", "the request timed out before execution"),
            Denied::NoLease => ("UNAVAILABLE", "this node has no primary lease; not executed"),
            Denied::Paused => ("UNAVAILABLE", PAUSED),
        }
    }
}

/// A frame that the engine executes.
#[derive(Clone, Copy)]
pub struct Admitted {
    /// 0 if it came by the socket.
    pub(super) line: u64,
    pub(super) header: Header,
    pub(super) ack: Ack,
    /// As in `Options`.
    pub(super) reply_room: Option<ReplyRoom>,
    /// The epoch of the primary lease, if it may write.
    pub(super) lease: Option<u64>,
    /// The log's position before it.
    pub(super) before: u64,
    /// Its reply's answer to ASKS_CONFINED.
    pub(super) script_flags: u8,
    /// It is known to have executed no write command.
    pub(super) has_only_read: bool,
}

impl Admitted {
    #[inline]
    pub(super) fn new(line: u64, header: &Header, ack: Ack, lease: Option<u64>, before: u64) -> Admitted {
        Admitted {
            line,
            header: *header,
            ack,
            reply_room: None,
            lease,
            before,
            script_flags: 0,
            has_only_read: false,
        }
    }

    #[inline]
    pub(super) fn room_within(&self, of_line: ReplyRoom) -> ReplyRoom {
        self.reply_room.map_or(of_line, |room| room.min(ReplyRoom::default()))
    }

    /// Whether its reply waits if it has written.
    #[inline]
    fn may_wait(&self, rule: &Rule) -> bool {
        self.header[1] & header::READ_ONLY == 0 && (self.ack.level != 0 || rule.durable.is_some())
    }

    /// To be called when its job is done.
    #[inline]
    pub(super) fn note_writes(&mut self, job: &Job, rule: &Rule) {
        self.has_only_read = self.may_wait(rule) && job.has_only_read();
    }

    /// Why it may not continue after a wait.
    pub(super) fn denial(&self, owner: &mut Owner) -> Option<Denied> {
        match () {
            _ if self.has_lost_lease(owner) => Some(Denied::NoLease),
            _ if is_late(&self.header) => Some(Denied::Late),
            _ => (self.lease.is_some() && owner.parked.pause.delays(self.ack)).then_some(Denied::Paused),
        }
    }

    #[inline]
    pub(super) fn has_lost_lease(&self, owner: &mut Owner) -> bool {
        self.lease.is_some_and(|epoch| owner.lease_epoch() != epoch)
    }
}

/// A deadline without HOST_CLOCK is the time that is left, so it has not passed.
#[inline]
pub(super) fn is_late(header: &Header) -> bool {
    let deadline_us = header::deadline_us(header);
    deadline_us != 0 && header[1] & header::HOST_CLOCK != 0 && !is_to_come(deadline_us)
}

#[inline]
pub(super) fn admit(
    line: u64,
    header: &Header,
    Options { ack, reply_room }: Options,
    owner: &mut Owner,
) -> Result<Admitted, Denied> {
    if is_late(header) {
        return Err(Denied::Late);
    }
    let may_write = header[1] & (header::READ_ONLY | header::CONTROL) == 0 && !owner.is_replica();
    match may_write.then(|| owner.recent_lease_epoch()) {
        Some(0) => Err(Denied::NoLease),
        Some(_) if owner.parked.pause.delays(ack) => Err(Denied::Paused),
        lease => Ok(Admitted {
            reply_room,
            ..Admitted::new(line, header, ack, lease, owner.log_position())
        }),
    }
}

/// Hold the reply to an executed frame, or return the frame to send now. `shards`: other shards that it may have written in.
#[inline]
pub(super) fn conclude(
    frame: &Admitted,
    route: &Route,
    reply: Vec<u8>,
    shards: &[u16],
    held: &mut HeldReplies,
    owner: &mut Owner,
    rule: &Rule,
) -> Option<(Header, Vec<u8>)> {
    let mut header = reply_header(&frame.header, owner.last_stamp(), rule);
    if frame.has_lost_lease(owner) {
        return Some(refused(header, LEASE_ENDED, &[], owner));
    }
    header[1] = frame.script_flags;
    // A frame that began and ended at a replica has written nothing, whatever its flags say.
    let may_wait = frame.may_wait(rule) && !frame.has_only_read && (frame.lease.is_some() || !owner.is_replica());
    let shards = if may_wait { shards } else { &[] };
    let position = owner.log_position();
    // A write that changed nothing waits too: the reason may be an earlier write that is not safe yet. A repeated DEL finds
    // its key gone, and the first DEL must not be lost after that reply. A refusal promises nothing.
    let waits_for_log =
        may_wait && (frame.ack.level != 0 || Some(position) > rule.durable) && (position != frame.before || !is_refused(&reply));
    if !waits_for_log && shards.is_empty() {
        return Some((header, reply));
    }
    let reply = Held {
        route: route.clone(),
        header,
        body: Body::Payload(reply),
        ack: frame.ack,
        needs_disk: rule.durable.is_some(),
        shards: shards.to_vec(),
    };
    held.push(reply, position, monotonic_us());
    None
}

#[inline]
pub(super) fn reply_header(request: &Header, stamp: u64, rule: &Rule) -> Header {
    let mut answer = *request;
    answer[1] = 0;
    answer[4..8].copy_from_slice(&rule.epoch.to_le_bytes());
    answer[16..].copy_from_slice(&stamp.to_le_bytes());
    answer
}

/// The error that replaces the reply with this header. `fields`: an encoded map, or nothing.
#[cold]
pub(super) fn refused(mut header: Header, (code, message): Refusal, fields: &[u8], owner: &mut Owner) -> (Header, Vec<u8>) {
    owner.counters.refused += 1;
    header[1] = header::ERROR;
    header[16..].fill(0);
    let mut payload = Vec::new();
    write_error(&mut payload, code, message, fields);
    (header, payload)
}

/// The reply to the control call `wait`.
pub(super) fn held_count(route: Route, request: &Header, ack: Ack, rule: &Rule) -> Held {
    Held {
        route,
        header: reply_header(request, 0, rule),
        body: Body::Count,
        ack,
        needs_disk: false,
        shards: Vec::new(),
    }
}

impl Lines {
    /// Read the relay's pause before frames run. A stopping worker pauses too, so that its held replies drain.
    #[inline]
    pub(super) fn note_pause(&self, owner: &mut Owner) {
        let counts = match owner.parked.is_draining {
            true => Some((0, u8::MAX)),
            false => self.acks.as_ref().and_then(|(acks, _)| acks.pause()),
        };
        owner.parked.pause = match (counts, &self.acks) {
            (Some((available, expected)), Some((acks, shard))) => Pause {
                available,
                expected,
                replicas: acks.replicas(),
                has_standby: acks.standby_position(*shard).is_some(),
            },
            _ => Pause::default(),
        };
    }

    /// Have `release` answer the control call `wait` when the replicas have the whole log.
    pub fn count_acks(&mut self, route: Route, request: &Header, ack: Ack, owner: &Owner) {
        let held = held_count(route, request, ack, &self.rule);
        self.held.push(held, owner.log_position(), monotonic_us());
    }

    /// `release` with the present acknowledgements.
    pub fn release_due(&mut self, owner: &mut Owner) {
        if self.held.count() == 0 {
            return;
        }
        let mut progress = Progress {
            // If the disk is no longer waited for, every reply has what it needs of it.
            durable: self.rule.durable.unwrap_or(u64::MAX),
            disk_trouble: self.rule.disk_trouble.clone(),
            timeouts_ms: self.rule.held_timeouts_ms,
            limit: self.rule.held_limit,
            ..Progress::default()
        };
        if let Some((acks, shard)) = &self.acks {
            acks.request_ring(*shard);
            (progress.positions, progress.replicas) = (acks.positions(*shard), acks.replicas());
            (progress.has_standby, progress.has_relay) = (acks.standby_position(*shard).is_some(), true);
        }
        let now_us = monotonic_us();
        self.settle_parts(&progress, now_us, owner);
        self.release(&progress, owner);
        // Fencing may have ended all replies.
        if self.held.count() == 0 {
            self.settle_parts(&progress, now_us, owner);
        }
        if let Some((acks, shard)) = self.acks.as_ref().filter(|_| self.held.count() == 0) {
            acks.cancel_ring(*shard);
        }
    }

    /// Answer the held replies that are due. Without the primary lease, all are due and no write succeeds.
    pub(super) fn release(&mut self, progress: &Progress, owner: &mut Owner) {
        let is_fenced = owner.lease_epoch() == 0;
        for (verdict, held) in self.held.take_due(progress, monotonic_us(), is_fenced) {
            let (acknowledged, needed, mut out) = (verdict.acknowledged, verdict.needed, Vec::new());
            let answer = match held.body {
                Body::Payload(_) if is_fenced => refused(held.header, LEASE_ENDED, &[], owner),
                Body::Payload(_) if !verdict.is_durable => {
                    let reason = Some(&progress.disk_trouble[..]).filter(|trouble| !trouble.is_empty());
                    let message = format!("{}; executed in memory only", reason.unwrap_or(DISK_TIMEOUT));
                    refused(held.header, ("NOTDURABLE", &message), IN_MEMORY, owner)
                }
                Body::Payload(_) if acknowledged < needed => {
                    out.push(Marker::FixMap(2).to_u8());
                    for (name, count) in [("acknowledged", acknowledged), ("needed", needed)] {
                        out.status(name);
                        out.int(count.into());
                    }
                    let message = format!("applied locally, acknowledged by {acknowledged} of {needed} replicas");
                    refused(held.header, ("NOTREPLICATED", &message), &out, owner)
                }
                Body::Payload(payload) => (held.header, payload),
                Body::Part(_) => unreachable!("parts have their own stores"),
                Body::Count => {
                    out.array(1);
                    out.int(if is_fenced { 0 } else { acknowledged.into() });
                    (held.header, out)
                }
            };
            self.send(held.route, answer);
        }
    }
}
