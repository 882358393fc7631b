//! Sending a connection's units, a wave at a time.
//!
//! A unit that was not executed is sent again here. Python takes over when that needs a pause or a decision,
//! and when there is no channel to a worker that takes units.

mod answers;

use super::commands::Timer;
use super::connection::{Closing, Connection, Verdict, Wait};
use super::huge::Huge;
use super::shards::{Item, Lane, Shard};
use super::units::{write_command, Form, Kind, Queue, State, Unit, BY_DIGEST, BY_TEXT, MULTI};
use super::{Context, Event};
use protocol::decode::BRIEF_REPLY_BYTES;
use protocol::lines::header::ASKS_CONFINED;
use protocol::plan::{Reach, Wave};
use protocol::reply::Sink;
use protocol::results::Results;
use smallvec::SmallVec;

const TRIES_MAX: u8 = 3;
/// A larger transaction does not fit in a batch, so Python sends it in a frame of its own.
const UNIT_COMMANDS_MAX: u32 = 8192;
/// A wave with so many bytes for each shard, and for each unit, is not gathered with others: that would be one more copy.
const LARGE_BYTES: (usize, usize) = (32 << 10, 2 << 10);
const SCRIPTS_MAX: usize = 4096;

#[derive(Clone)]
pub enum Failure {
    NotExecuted,
    /// Its worker ended after it had taken the frame.
    Lost,
    /// The error with which the unit or its whole frame was answered.
    Refused(Vec<u8>),
}

impl Failure {
    #[cold]
    pub(super) fn refused(code: &str, message: &str) -> Failure {
        let mut error = Vec::new();
        error.error(code, message);
        Failure::Refused(error)
    }
}

/// What a worker has told of a script.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Known {
    /// It can only touch its declared keys.
    Confined { may_push: bool },
    /// It has needed more shards than its keys have.
    Wide,
}

/// A unit for Python.
pub struct Handed {
    /// A msgpack array of its commands.
    pub commands: Vec<u8>,
    pub is_transaction: bool,
    pub is_blocking: bool,
    pub slot: Option<u16>,
    pub failure: Failure,
}

/// What Python has made of it.
pub enum Outcome<'a> {
    /// A msgpack array.
    Results(&'a [u8]),
    /// A reply for the whole unit, as RESP.
    Reply(&'a [u8]),
    /// It was not executed, because the client should first read the earlier replies.
    Postponed,
}

impl Context {
    pub(super) fn has_backlog(&self) -> bool {
        self.shards.active().any(|shard| shard.has_backlog(self.now))
    }

    /// Remember something about a unit's last script, if it has one.
    pub(super) fn learn(&mut self, unit: &Unit, known: Known) {
        if self.scripts.len() >= SCRIPTS_MAX {
            self.scripts.clear();
        }
        // A transaction may have ended before its script ran.
        if unit.scripts != 0 && (known == Known::Wide || unit.kind == Kind::Command) {
            // A reply speaks of all scripts in its frame, so a later one may be less precise.
            let entry = self.scripts.entry(unit.script).or_insert(known);
            if known != (Known::Confined { may_push: true }) || *entry == Known::Wide {
                *entry = known;
            }
        }
    }

    fn usable(&mut self, shard: u16) -> Option<&mut Shard> {
        let shard = self.shards.get(shard as usize)?;
        (!shard.is_retired).then_some(shard)
    }
}

impl Unit {
    pub(super) fn is_done(&self) -> bool {
        matches!(self.state, State::Done(_))
    }

    /// Whether it is a read that shared memory answers when the units before it are answered.
    #[inline]
    pub(super) fn is_deferrable(&self) -> bool {
        self.effect.is_local() && matches!(self.state, State::Unsent)
    }

    fn is_publish(&self) -> bool {
        matches!(self.kind, Kind::Publish { .. })
    }
}

/// A worker stops a frame whose reply is full, and so does Python. The rest is sent again as the client reads, however often that takes.
impl Queue {
    fn is_cut_short(&self) -> bool {
        let is_left = |unit: &Unit| matches!(unit.state, State::Failed(Failure::NotExecuted | Failure::Lost));
        self.units.get(self.written).is_some_and(is_left)
    }

    fn drop_written_replies(&mut self) {
        let mut kept = Vec::new();
        for unit in &mut self.units[self.written..] {
            if let State::Done(reply) = &mut unit.state {
                let start = kept.len();
                kept.extend_from_slice(&self.replies[reply.clone()]);
                *reply = start..kept.len();
            }
        }
        // A try that has brought so much was no failure.
        if self.replies.len() - kept.len() > BRIEF_REPLY_BYTES {
            self.units[self.written..].iter_mut().for_each(|unit| unit.tries = 0);
        }
        self.replies = kept;
    }
}

impl Connection {
    /// No unit is in flight: write out the replies that are in order, and send the next wave.
    pub(super) fn dispatch(&mut self, cx: &mut Context) {
        let (mut timer, mut prefetched) = (Timer::default(), 0);
        while let Some(unit) = self.queue.units.get(self.queue.written) {
            if unit.is_deferrable() {
                if self.is_stalled() {
                    return timer.stop(cx);
                }
                self.read_next(cx, &mut prefetched, &mut timer);
            }
            let State::Done(reply) = &self.queue.units[self.queue.written].state else {
                break;
            };
            if !reply.is_empty() {
                self.output.append(&self.queue.replies[reply.clone()]);
            }
            self.queue.written += 1;
            self.blocked.verdict = None;
        }
        timer.stop(cx);
        if self.queue.replies.len() > BRIEF_REPLY_BYTES && self.queue.is_cut_short() {
            self.queue.drop_written_replies();
        }
        if self.is_stalled() && self.queue.is_cut_short() {
            return;
        }
        let queue = &mut self.queue;
        let Some(first) = queue.units.get(queue.written) else {
            if queue.written > 0 {
                queue.clear();
            }
            return;
        };
        if first.has_waited && self.has_ended {
            // A client that has hung up must not be served a later element.
            self.closing = Closing::Now;
            return;
        }
        let has_failed = matches!(first.state, State::Failed(_));
        // The failed units of a wave are repeated together, past its deferred reads.
        let is_open = |unit: &Unit| !(unit.is_done() || has_failed && unit.is_deferrable());
        let open = (queue.written..queue.units.len()).filter(|&at| is_open(&queue.units[at]));
        let is_alike = |&at: &usize| {
            let unit = &queue.units[at];
            unit.is_publish() == first.is_publish() && matches!(unit.state, State::Failed(_)) == has_failed
        };
        let mut wave: SmallVec<usize, 32> = open.take_while(is_alike).collect();
        // Deferring the last reads costs no round trip, and keeps their replies within the output limit.
        while wave.len() > 1 && queue.units[wave[wave.len() - 1]].is_deferrable() {
            wave.pop();
        }
        match (first.is_publish(), has_failed) {
            (true, false) => return self.send_messages(cx, &wave),
            (true, true) => return self.hand_over(cx, &wave),
            _ => {}
        }
        let units = &queue.units;
        if cx.is_draining {
            // A blocking command stays unsent until the connection ends with the process.
            wave.truncate(wave.iter().take_while(|&&at| units[at].kind != Kind::Blocking).count());
            if wave.is_empty() {
                self.wait = Wait::Units(1);
                return;
            }
        }
        if wave.iter().any(|&at| units[at].writes) {
            self.syncs_at_write = Some(cx.waits.syncs_begun());
        }
        let planned = wave.iter().map(|&at| (units[at].reach, units[at].effect));
        let plan = Wave::of(planned, |number| queue.body(wave[number]));
        let (is_direct, bytes_max) = cx
            .topology
            .as_ref()
            .map_or((false, 0), |found| (found.is_direct, found.message_bytes));
        let shard_of = |unit: &Unit| plan.joined.unwrap_or(unit.reach.shard());
        // While a script may touch undeclared keys, nothing may be in flight at another shard.
        // EVAL decides whether EVALSHA finds its script, in any shard, so the two never share a wave.
        let (mut has_scripts, mut is_spread, mut namings, mut bytes) = (false, false, 0, 0);
        let mut fitting = SmallVec::<usize, 32>::with_capacity(plan.units);
        for (number, &at) in wave[..plan.units].iter().enumerate() {
            let unit = &units[at];
            if plan.defers(number, unit.effect) {
                continue;
            }
            namings |= unit.namings;
            has_scripts |= unit.scripts & ASKS_CONFINED != 0;
            is_spread |= shard_of(unit) != shard_of(first);
            bytes += unit.body.len();
            if number > 0 && (has_scripts && is_spread || namings == BY_TEXT | BY_DIGEST || bytes >= bytes_max / 2) {
                break;
            }
            fitting.push(at);
        }
        let is_sendable = |&at: &usize| {
            let unit: &Unit = &units[at];
            let may_repeat = matches!(unit.state, State::Unsent | State::Failed(Failure::NotExecuted)) && unit.tries < TRIES_MAX;
            let fits = unit.commands <= UNIT_COMMANDS_MAX && unit.body.len() + 64 <= bytes_max;
            may_repeat && fits && !unit.is_for_python && cx.usable(shard_of(unit)).is_some()
        };
        if !is_direct || !fitting.iter().all(is_sendable) {
            return self.hand_over(cx, &wave);
        }
        let (count, wave) = (fitting.len(), fitting);
        if first.kind == Kind::Blocking && self.blocked.parks_at_once && !self.has_ended {
            return self.park(cx, wave[0]);
        }
        // A worker holds the reply to a whole frame, so reads share none with writes. Scripts may be either.
        let holds_replies = cx.has_ack || cx.waits.disk_holds_replies();
        let is_alone = holds_replies && wave.iter().any(|&at| units[at].scripts != 0 && units[at].writes);
        let only_reads = (cx.has_paced_log || holds_replies) && wave.iter().all(|&at| !units[at].writes);
        let lane = match (plan.joined, only_reads) {
            (None, false) => Lane::Single,
            (Some(_), false) => Lane::Joined,
            (None, true) => Lane::SingleReads,
            (Some(_), true) => Lane::JoinedReads,
        };
        let bytes = self.queue.units[wave[count - 1]].body.end - self.queue.units[wave[0]].body.start;
        let mut begun: SmallVec<u16, 8> = SmallVec::new();
        let shards = if plan.joined.is_some() {
            1
        } else {
            count.min(cx.shards.count())
        };
        let is_large = is_alone || bytes >= LARGE_BYTES.0 * shards && bytes >= LARGE_BYTES.1 * count;
        for &at in &wave {
            let unit = &mut self.queue.units[at];
            let number = shard_of(unit);
            let shard = cx.usable(number).expect("it was checked");
            if !begun.contains(&number) {
                begun.push(number);
                shard.make_room(lane, bytes);
                is_alone.then(|| shard.send(lane));
            }
            let item = Item {
                connection: self.id,
                unit: at as u32,
                commands: unit.commands,
            };
            let body = if is_large {
                &[]
            } else {
                &self.queue.bodies[unit.body.clone()]
            };
            shard.add(lane, item, body, unit.writes, unit.scripts);
            (unit.state, unit.tries) = (State::Sent, unit.tries + 1);
        }
        for number in begun.into_iter().filter(|_| is_large) {
            let shard = cx.usable(number).expect("it was checked");
            if let Huge::Kept(batch) = &self.queue.huge {
                // `make_room` has sent the units of other connections.
                shard.send_by(lane, |line, header, _| line.send_owned(header, Box::new(batch.clone())));
                continue;
            }
            let units = wave
                .iter()
                .map(|&at| &self.queue.units[at])
                .filter(|unit| shard_of(unit) == number);
            let bodies: SmallVec<&[u8], 16> = units.map(|unit| &self.queue.bodies[unit.body.clone()]).collect();
            shard.send_with(lane, &bodies);
        }
        self.wait = Wait::Units(count);
    }

    /// Whether the blocking command that was just queued may be tried together with an identical one. If it finds nothing, neither will that.
    pub(super) fn may_repeat_try(&self) -> bool {
        let is_try = |unit: &Unit| unit.kind == Kind::Blocking && matches!(unit.reach, Reach::One(_));
        !self.blocked.parks_at_once && self.wait == Wait::Nothing && self.queue.units.first().is_some_and(is_try)
    }

    /// Have a blocking command wait at its shard.
    fn park(&mut self, cx: &mut Context, at: usize) {
        let body = [b"\x91\xa4PARK", self.queue.body(at)].concat();
        let unit = &mut self.queue.units[at];
        let shard = cx.usable(unit.reach.shard()).expect("it was checked");
        shard.add(
            Lane::Parked,
            Item {
                connection: self.id,
                unit: at as u32,
                commands: 2,
            },
            &body,
            unit.writes,
            0,
        );
        self.wait = Wait::Parked(unit.reach.shard(), shard.send(Lane::Parked));
        (unit.state, unit.tries, unit.has_waited) = (State::Sent, unit.tries + 1, true);
    }

    /// End a WAIT, or the wait of a parked command unless it is being served. Returns whether there is one.
    pub fn unpark(&mut self, cx: &mut Context, verdict: Verdict) -> bool {
        if matches!(self.wait, Wait::Replicas { .. }) {
            self.end_wait(cx, verdict);
            return true;
        }
        let Wait::Parked(shard, number) = self.wait else {
            return false;
        };
        self.blocked.verdict = Some(verdict);
        if let Some(shard) = cx.shards.get(shard as usize) {
            let mut body = Vec::new();
            write_command("UNPARK", &[itoa::Buffer::new().format(number).as_bytes()], 0, &mut body);
            shard.add(
                Lane::Parked,
                Item {
                    connection: 0,
                    unit: 0,
                    commands: 1,
                },
                &body,
                false,
                0,
            );
            shard.send(Lane::Parked);
        }
        true
    }

    /// The gateway is about to stop. Returns whether a command that has begun still lacks its reply.
    pub fn drain(&mut self, cx: &mut Context) -> bool {
        if matches!(self.wait, Wait::Parked(..)) && self.blocked.verdict.is_none() {
            self.unpark(cx, Verdict::Recalled);
        }
        self.flush(cx, true);
        let is_due = self.wait == Wait::Nothing && !self.is_idle() && !self.is_stalled();
        is_due || self.queue.units.iter().any(|unit| matches!(unit.state, State::Sent))
    }

    fn hand_over(&mut self, cx: &mut Context, wave: &[usize]) {
        let blocking = wave.iter().position(|&at| self.queue.units[at].kind == Kind::Blocking);
        let handed = wave[..blocking.map_or(wave.len(), |at| at + 1)].iter().map(|&at| {
            let state = std::mem::replace(&mut self.queue.units[at].state, State::Sent);
            self.queue.units[at].was_lost = matches!(state, State::Failed(Failure::Lost));
            let unit = &self.queue.units[at];
            let is_transaction = matches!(unit.kind, Kind::Transaction { .. });
            let mut commands = Vec::new();
            let body = self.queue.body(at);
            if let Kind::Publish { channel_bytes, .. } = unit.kind {
                // Only shard channels are ever refused.
                commands.array(1);
                write_command(
                    "SPUBLISH",
                    &[&body[..channel_bytes], &body[channel_bytes..]],
                    0,
                    &mut commands,
                );
            } else {
                commands.array(unit.commands as usize - usize::from(is_transaction));
                commands.extend_from_slice(&body[if is_transaction { MULTI.len() } else { 0 }..]);
            }
            let failure = match state {
                State::Failed(failure) => failure,
                _ => Failure::NotExecuted,
            };
            Handed {
                commands,
                is_transaction,
                is_blocking: unit.kind == Kind::Blocking,
                slot: unit.slots.only(),
                failure,
            }
        });
        cx.shared.tell(Event::Units(self.id, handed.collect()));
        self.wait = Wait::Handed;
    }

    /// Python has finished the units that it was handed.
    pub fn finish(&mut self, cx: &mut Context, outcomes: Vec<Outcome>) {
        let handed = (0..self.queue.units.len()).filter(|&at| matches!(self.queue.units[at].state, State::Sent));
        for (at, outcome) in handed.collect::<Vec<_>>().into_iter().zip(outcomes) {
            match outcome {
                Outcome::Postponed => {
                    let unit = &mut self.queue.units[at];
                    unit.state = State::Failed(if unit.was_lost { Failure::Lost } else { Failure::NotExecuted });
                }
                Outcome::Reply(reply) => {
                    self.doubt_stamps(cx, at);
                    self.complete(at, |out| out.extend_from_slice(reply));
                }
                Outcome::Results(payload) => {
                    let mut results = Results(payload);
                    if results.array().and_then(|_| self.take_results(cx, at, &mut results)).is_err() {
                        self.closing = Closing::Now;
                    }
                }
            }
        }
        self.wait = Wait::Nothing;
    }

    /// A WATCH that got no stamp makes EXEC fail.
    fn doubt_stamps(&mut self, cx: &mut Context, at: usize) {
        if matches!(self.queue.forms.get(self.queue.units[at].forms.start), Some(Form::Watched(_))) {
            cx.changes.touch(self.id);
        }
    }

    /// Give a unit its reply.
    pub(super) fn complete(&mut self, at: usize, write: impl FnOnce(&mut Vec<u8>)) {
        let (unit, replies) = (&mut self.queue.units[at], &mut self.queue.replies);
        let start = replies.len();
        write(replies);
        if unit.is_silent {
            replies.truncate(start);
        }
        unit.state = State::Done(start..replies.len());
    }

    /// One unit of the wave is no longer in flight.
    #[inline]
    pub(super) fn landed(&mut self, cx: &mut Context) {
        self.wait = match self.wait {
            Wait::Units(left @ 2..) => Wait::Units(left - 1),
            _ => {
                cx.due.push(self.id);
                Wait::Nothing
            }
        };
    }

    pub(super) fn lose(&mut self, cx: &mut Context, at: usize, failure: Failure) {
        self.queue.units[at].state = State::Failed(failure);
        self.landed(cx);
    }
}
