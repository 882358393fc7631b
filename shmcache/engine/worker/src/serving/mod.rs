//! All lines of one owner. Plain batches and a relay's records are executed here. Other frames are passed on to the worker's Python, which
//! answers control calls and submits batches (`submitted.rs`). `admission.rs` has the rules for both ways.
//!
//! A line is *awake* while the owner looks at it by itself. When nothing has come for a while it is told to ring, and is left alone until its
//! bell does (the caller waits for all bells at once).

mod admission;
pub mod embedded;
pub mod held;
mod other_logs;
mod parked_replies;
mod queue;
mod relayed;
pub mod senders;
pub mod submitted;
#[cfg(test)]
mod tests;
mod waking;

pub use admission::Refusal;

use crate::ack::Ack;
use crate::commands::batch::{Job, FLAG_BRIEF, FLAG_READ_ONLY, FLAG_SCRIPTS, FLAG_TRANSACTION};
use crate::commands::latencies::Latencies;
use crate::commands::suspended::Suspended;
use crate::owner::lease_table::{Caller, OWN_LINE, TICKET_LATER};
use crate::owner::Owner;
use crate::{cross, parked};
use admission::{admit, conclude, held_count, is_late, reply_header, Admitted};
use held::HeldReplies;
use protocol::decode::Unfit;
use protocol::lines::patience::Patience;
use protocol::lines::{header, Gone, Header, Line};
use queue::{Queue, QUEUED_MAX};
use senders::{sender_of, Sender, WaitingSenders};
use shm::acks::Acks;
use shm::clock::monotonic_us;
use shm::name_sets::IdHasher;
use protocol::reply::ReplyRoom;
use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::time::{Duration, Instant};
use submitted::Waiting;

/// How long frames are answered before the caller gets its turn.
const TURN_TIME: Duration = Duration::from_micros(500);

/// How often a turn checks the bells of the sleeping lines: while it spins, and while it serves.
const BELLS_SPINNING: Duration = Duration::from_micros(10);
const BELLS_SERVING: Duration = Duration::from_micros(100);

/// What the engine does with plain batches.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Mode {
    #[default]
    Answers,
    /// Nothing: the worker refuses writes at present, and checks that again for each request.
    Passes,
    /// The same, while the shard holds a part whose coordinator has died. Other coordinators get BUSY.
    Held,
}

/// The state of the worker that the engine acts on. The caller keeps it current.
#[derive(Default)]
pub struct Rule {
    pub mode: Mode,
    /// For replies.
    pub epoch: u32,
    /// The level of batches without options.
    pub ack: i8,
    /// The log's position on the disk; None if no reply waits for the disk.
    pub durable: Option<u64>,
    /// These three are as in `held::Progress`.
    pub disk_trouble: String,
    pub held_timeouts_ms: [u32; 2],
    pub held_limit: usize,
}

/// What the options before a batch mean to the engine.
#[derive(Clone, Copy, Default)]
pub struct Options {
    pub ack: Ack,
    /// Replaces the line's limit, for a batch that a replica has forwarded or for MIGRATE's DUMP. Such a batch is also brief.
    pub reply_room: Option<ReplyRoom>,
}

/// Where a reply goes.
#[derive(Clone)]
pub enum Route {
    Line(u64),
    /// The frames that precede the header in a message of the worker's ZeroMQ socket.
    Socket(Vec<Vec<u8>>),
}

impl Route {
    /// Lines are numbered from 1.
    fn line(&self) -> u64 {
        match self {
            Route::Line(number) => *number,
            Route::Socket(_) => 0,
        }
    }
}

/// A frame that the caller answers by `Lines::reply`, or submits.
pub struct Passed {
    pub line: u64,
    pub header: Header,
    /// Empty if it is suspended.
    pub payload: Vec<u8>,
    pub suspended: Option<Waiting>,
}

impl Passed {
    pub(super) fn new(line: u64, header: Header, payload: Vec<u8>) -> Passed {
        Passed { line, header, payload, suspended: None }
    }
}

/// What a turn came to.
#[derive(Default)]
pub struct Turn {
    pub served: u32,
    /// How often a part of a large frame has arrived.
    pieces: u32,
    pub passed: Vec<Passed>,
    /// No line is awake: the caller may wait for the bells.
    pub is_idle: bool,
    /// It has ended because a bell rang.
    pub is_rung: bool,
}

#[derive(Default)]
pub struct Lines {
    pub rule: Rule,
    lines: HashMap<u64, Line, BuildHasherDefault<IdHasher>>,
    awake: Vec<u64>,
    /// Lines whose leases are yet to be ended.
    ended: Vec<u64>,
    /// Those among them whose clients live on.
    survived: Vec<u64>,
    /// Lines that are marked as holding leases because their last reply came by `reply`.
    unchecked: Vec<u64>,
    /// Lines that `owner.parked` does not know yet.
    pub(super) added: Vec<(u64, std::sync::Arc<shm::memory::SharedMap>)>,
    pub held: HeldReplies,
    pub other_logs: other_logs::OtherLogs,
    /// With this shard's number. None while the instance has no relay.
    pub acks: Option<(Acks, u64)>,
    pub tailers: waking::Tailers,
    /// Messages that the caller has yet to send by its socket.
    pub outbox: Vec<Vec<Vec<u8>>>,
    /// Replies to `OWN_LINE` that the caller has yet to take.
    own_replies: Vec<(Header, Vec<u8>)>,
    /// Encoded options that ask only for acknowledgements or a reply limit. Batches behind them are plain.
    pub known_options: Vec<(Vec<u8>, Options)>,
    /// Requests that were refused for lack of the primary lease.
    pub fenced_writes: u64,
    pub waiting: WaitingSenders,
    earlier_frames: Option<parked_replies::EarlierFrames>,
    patience: Patience,
    queue: Queue,
}

impl Admitted {
    fn sender(&self) -> Sender {
        sender_of(self.line, request_id(&self.header))
    }
}

impl Lines {
    /// Take up a line under a number that was never used before.
    pub fn add(&mut self, number: u64, line: Line) {
        self.added.push((number, line.map.clone()));
        self.lines.insert(number, line);
        self.awake.push(number);
    }

    /// Its bell rang, of which the caller is told once for each ring; or its client `is_gone`.
    pub fn wake(&mut self, number: u64, is_gone: bool) {
        let Some(line) = self.lines.get_mut(&number) else { return };
        if is_gone || line.rang() {
            // Nobody is left to read an answer.
            self.remove(number);
        } else if !self.awake.contains(&number) {
            self.awake.push(number);
        }
    }

    pub fn remove(&mut self, number: u64) {
        self.end(number);
        self.awake.retain(|&other| other != number);
    }

    fn end(&mut self, number: u64) {
        if self.lines.remove(&number).is_some_and(|line| line.keeps_permits()) {
            self.survived.push(number);
        }
        self.ended.push(number);
    }

    /// End the leases and waits of the lines that have ended, and tell the other lines when they have no lease left.
    #[inline]
    pub fn end_leases(&mut self, owner: &mut Owner) {
        while let Some(number) = self.ended.pop() {
            self.survived.drain(..).for_each(|line| owner.leases.detach_permits(line));
            owner.leases.end_line(number);
            owner.parked.end_line(number);
        }
        while let Some(number) = self.unchecked.pop().or_else(|| owner.leases.next_released_line()) {
            if let Some(line) = self.lines.get(&number) {
                line.set_may_hold_leases(owner.leases.has_line(number));
            }
        }
    }

    pub fn contains(&self, number: u64) -> bool {
        self.lines.contains_key(&number)
    }

    pub fn count(&self) -> usize {
        self.lines.len()
    }

    /// Answer a frame that was passed on. Nothing happens if its line has ended since.
    pub fn reply(&mut self, number: u64, header: &Header, payload: &[u8]) {
        let Some(line) = self.lines.get_mut(&number) else {
            // The frame may have got a lease after the end of its line.
            return self.ended.push(number);
        };
        line.set_may_hold_leases(true);
        self.unchecked.push(number);
        if line.send(header, payload).is_err() {
            self.remove(number);
        } else if !line.is_pushed() && !self.awake.contains(&number) {
            self.awake.push(number);
        }
    }

    fn send(&mut self, route: Route, (header, payload): (Header, Vec<u8>)) {
        match route {
            Route::Line(OWN_LINE) => self.own_replies.push((header, payload)),
            Route::Line(number) => self.reply(number, &header, &payload),
            Route::Socket(mut message) => {
                message.extend([header.to_vec(), payload]);
                self.outbox.push(message);
            }
        }
    }

    /// Answer one frame of each line that is awake and has any. Frames that need other shards run last, together.
    pub fn look(&mut self, owner: &mut Owner, latencies: &mut Latencies, turn: &mut Turn) {
        for at in 0..self.awake.len() {
            let (number, mut skipped) = (self.awake[at], 0);
            while let Some(line) = self.lines.get_mut(&number) {
                match answer(number, line, owner, latencies, &self.rule, (&mut self.held, &self.known_options, &self.waiting), &mut self.queue) {
                    Ok(Answered::Queued) if !self.queue.is_full() => continue,
                    Ok(Answered::Queued) => self.run_queue(owner, latencies, turn),
                    Ok(Answered::Blocked(blocked)) => {
                        self.run_queue(owner, latencies, turn);
                        self.pass_on(|sender| sender == blocked, turn);
                        continue;
                    }
                    Ok(Answered::Orphaned(header, payload)) => {
                        // Nothing may run beside a prepared part: the caller ends it before all else.
                        return turn.passed.insert(0, Passed::new(number, header, payload));
                    }
                    Ok(Answered::Suspended(suspended)) => self.suspend(&suspended.0, suspended.1, owner.take_rests(), turn),
                    Ok(Answered::Nothing) => {}
                    Ok(Answered::Piece) => {
                        turn.pieces += 1;
                        latencies.ended = Instant::now();
                    }
                    Ok(Answered::Done) => {
                        turn.served += 1;
                        skipped += 1;
                        // A shared line may have more frames for the same round.
                        if self.queue.frames.last().is_some_and(|last| last.line == number) && skipped < QUEUED_MAX {
                            continue;
                        }
                    }
                    answered => self.note(number, answered, turn),
                }
                break;
            }
        }
        if !self.queue.jobs.is_empty() {
            self.run_queue(owner, latencies, turn);
        }
    }

    /// Pass on a frame that waits for room. Its sender's later frames are passed on, too, until the caller ends that.
    #[cold]
    fn suspend(&mut self, frame: &Admitted, job: Job<'static>, rests: Vec<u16>, turn: &mut Turn) {
        self.waiting.set(frame.sender(), true);
        let suspended = Some(Waiting { job: Suspended::new(job, rests), frame: *frame });
        turn.passed.push(Passed { line: frame.line, header: frame.header, payload: Vec::new(), suspended });
    }

    #[inline]
    fn note(&mut self, line: u64, answered: Result<Answered, Gone>, turn: &mut Turn) {
        match answered {
            Ok(Answered::Done) => turn.served += 1,
            Ok(Answered::Passed(header, payload)) => turn.passed.push(Passed::new(line, header, payload)),
            Ok(_) => {}
            Err(Gone) => self.end(line),
        }
    }

    /// Answer what has come, until there is nothing or the caller is needed.
    ///
    /// If it were generic, the calling crate would compile all commands again.
    pub fn turn(&mut self, owner: &mut Owner, latencies: &mut Latencies, has_rung: &dyn Fn() -> bool) -> Turn {
        let mut polled = None;
        let mut is_rung = |now: Instant, interval: Duration| {
            let is_due = now >= *polled.get_or_insert(now) + interval;
            if is_due {
                polled = Some(now);
            }
            is_due && has_rung()
        };
        let mut turn = Turn::default();
        let mut until = None;
        let mut spin = self.patience.begin_for(owner.awake_time());
        latencies.begun = None;
        owner.lease_epoch();
        self.note_pause(owner);
        self.serve_parked(owner, latencies, &mut turn);
        if self.awake.is_empty() && !self.queue.jobs.is_empty() {
            self.run_queue(owner, latencies, &mut turn);
            self.serve_parked(owner, latencies, &mut turn);
        }
        while !self.awake.is_empty() {
            let before = turn.served + turn.pieces;
            self.look(owner, latencies, &mut turn);
            self.serve_parked(owner, latencies, &mut turn);
            if let (Some(began), Some(came)) = (spin.waited_from(), latencies.begun.take()) {
                owner.work.wait(came - began);
            }
            if !turn.passed.is_empty() {
                return turn;
            }
            if turn.served + turn.pieces > before {
                // Log tailers sleep until the caller wakes them.
                let now = latencies.ended;
                turn.is_rung = is_rung(now, BELLS_SERVING);
                if turn.is_rung || now >= *until.get_or_insert(now + TURN_TIME) || owner.wakes_tailers() {
                    self.patience.end(&spin, true);
                    return turn;
                }
                self.patience.end(&spin, true);
                spin = self.patience.begin_for(owner.awake_time());
            } else if spin.lasts() {
                turn.is_rung = spin.late_now().is_some_and(|now| is_rung(now, BELLS_SPINNING));
                if turn.is_rung {
                    spin.waited_from().into_iter().for_each(|began| owner.work.wait(began.elapsed()));
                    self.patience.end(&spin, false);
                    return turn;
                }
            } else {
                let lines = &mut self.lines;
                self.awake
                    .retain(|number| lines.get_mut(number).is_some_and(|line| !line.may_sleep_answering()));
                // Something is coming, in pieces: the caller has others to look after.
                if !self.awake.is_empty() && Instant::now() >= *until.get_or_insert_with(|| Instant::now() + TURN_TIME) {
                    return turn;
                }
            }
        }
        if let Some(began) = spin.waited_from() {
            owner.work.wait(began.elapsed());
        }
        self.patience.end(&spin, false);
        turn.is_idle = true;
        turn
    }
}

enum Answered {
    Nothing,
    /// A part of a large frame has arrived. The worker stays awake for the next.
    Piece,
    Done,
    Passed(Header, Vec<u8>),
    /// A coordinator is gone, and has left this shard's part prepared.
    Orphaned(Header, Vec<u8>),
    Queued,
    Suspended(Box<(Admitted, Job<'static>)>),
    /// The frame is still unread: the queued frames of this sender come first.
    Blocked(Sender),
}

fn answer(
    number: u64,
    line: &mut Line,
    owner: &mut Owner,
    latencies: &mut Latencies,
    rule: &Rule,
    (held, known_options, waiting): (&mut HeldReplies, &[(Vec<u8>, Options)], &WaitingSenders),
    queued: &mut Queue,
) -> Result<Answered, Gone> {
    line.push()?;
    // A client that does not take its answers is not answered more: so what waits for room has a bound.
    if !line.is_pushed() {
        return Ok(Answered::Nothing);
    }
    let received = line.received();
    let Some(place) = line.next_frame()? else {
        return Ok(if line.received() == received { Answered::Nothing } else { Answered::Piece });
    };
    let (header, payload) = line.frame(place.clone());
    let is_peer = header[0] == cross::peers::VERSION;
    let is_behind = waiting.has(number, request_id(header));
    let may_run = !is_behind && rule.mode == Mode::Answers;
    // A frame that is denied is passed on, and refused when it is submitted.
    let admitted = plain(header, payload, known_options, rule).filter(|_| may_run);
    let admitted = admitted.and_then(|(options, batch)| Some((admit(number, header, options, owner).ok()?, batch)));
    let sender = sender_of(number, request_id(header));
    if queued.has(sender) {
        // No frame overtakes an earlier one of its sender.
        let batch = admitted.filter(|(_, batch)| parked::command_of(batch).is_none());
        let job = batch.and_then(|(frame, batch)| Some((job_of(&frame, batch, line.reply_room(), owner).ok()?, frame)));
        let Some((job, frame)) = job.filter(|(job, _)| !job.may_wait()) else {
            line.unread(place);
            return Ok(Answered::Blocked(sender));
        };
        queued.jobs.push(job.into_owned());
        queued.frames.push(frame);
        return Ok(Answered::Queued);
    }
    if is_peer {
        let (header, payload) = (*header, payload.to_vec());
        let answered = asked(line, owner, &header, &payload, rule.mode);
        latencies.ended = Instant::now();
        return answered;
    }
    if let Some((mut frame, batch)) = admitted {
        // What is malformed changes nothing, and is passed on to who can say what is wrong with it.
        // So is a command that has to wait.
        let reply = if let Some(command) = parked::command_of(batch) {
            let origin = parked::Origin { line: number, header: *header, ack: frame.ack, reply_room: frame.room_within(line.reply_room()) };
            let Some(executed) = owner.park(origin, command, latencies).transpose() else {
                return Ok(Answered::Done);
            };
            executed.ok()
        } else {
            // A job is large, so it is not moved unless it has to wait.
            let mut job = job_of(&frame, batch, line.reply_room(), owner);
            match job.as_mut().map(|job| (owner.start(job, latencies), job)) {
                Ok((Ok(true), job)) => {
                    if job.is_confined && header[1] & header::ASKS_CONFINED != 0 {
                        frame.script_flags = header::SCRIPTS | if job.may_push { 0 } else { header::NO_PUSHES };
                    }
                    frame.note_writes(job, rule);
                    Some(std::mem::take(&mut job.out))
                }
                Ok((Ok(false), stopped)) if stopped.lack.is_some() => {
                    // A large value is not copied.
                    let (start, mut job) = (place.end - batch.len(), job.map(Job::detached).expect("it has begun"));
                    job.batch.adopt(line.take_buffer(), start);
                    return Ok(Answered::Suspended(Box::new((frame, job))));
                }
                Ok((Ok(false), _)) => {
                    queued.jobs.extend(job.map(Job::into_owned));
                    queued.frames.push(frame);
                    queued.rest_on(owner);
                    return Ok(Answered::Queued);
                }
                _ => None,
            }
        };
        if let Some(reply) = reply {
            return respond(&frame, reply, &owner.take_rests(), line, held, owner, rule);
        }
    } else if header[..2] == [header::VERSION, header::CONTROL] && may_run {
        latencies.begun.get_or_insert_with(Instant::now);
        let applied = relayed::apply(payload, owner);
        latencies.ended = Instant::now();
        if let Some(reply) = applied {
            let answer = reply_header(header, owner.last_stamp(), rule);
            line.send(&answer, &reply)?;
            return Ok(Answered::Done);
        }
    }
    if header[0] == header::VERSION && header[1] & !header::HOST_CLOCK == header::CONTROL && may_run && !is_late(header)
        && let Some(ack) = Ack::of_wait_call(payload)
    {
        let reply = held_count(Route::Line(number), header, ack, rule);
        held.push(reply, owner.log_position(), monotonic_us());
        latencies.ended = Instant::now();
        return Ok(Answered::Done);
    }
    Ok(Answered::Passed(*header, payload.to_vec()))
}

pub fn request_id(header: &Header) -> u64 {
    u64::from_le_bytes(header[8..16].try_into().expect("eight bytes"))
}

#[inline(always)]
fn job_flags(header: &Header, reply_room: Option<ReplyRoom>) -> u32 {
    let flag = |bit: u8, flag: u32| if header[1] & bit != 0 { flag } else { 0 };
    let brief = reply_room.map_or(0, |_| FLAG_BRIEF);
    brief | flag(header::TRANSACTION, FLAG_TRANSACTION) | flag(header::READ_ONLY, FLAG_READ_ONLY) | flag(header::SCRIPTS, FLAG_SCRIPTS)
}

#[inline(always)]
fn job_of<'a>(frame: &Admitted, batch: &'a [u8], reply_room: ReplyRoom, owner: &Owner) -> Result<Job<'a>, Unfit> {
    let mut job = Job::new(batch, job_flags(&frame.header, frame.reply_room))?;
    if job.has_function_command() {
        // It runs alone, so that `Lines::submit` sees whether it has changed the libraries.
        return Err(Unfit::Malformed("FUNCTION is passed on"));
    }
    job.allow_waits(owner);
    job.request = request_id(&frame.header);
    job.caller = Caller { line: frame.line, ticket: TICKET_LATER, reply_room: frame.room_within(reply_room) };
    Ok(job)
}

/// Send the reply to an executed frame, unless it has to wait. `rests`: other shards that it may have written in.
#[inline]
fn respond(frame: &Admitted, reply: Vec<u8>, rests: &[u16], line: &mut Line, held: &mut HeldReplies, owner: &mut Owner, rule: &Rule) -> Result<Answered, Gone> {
    let Some((answer, reply)) = conclude(frame, &Route::Line(frame.line), reply, rests, held, owner, rule) else {
        return Ok(Answered::Done);
    };
    if owner.leases.has_line(frame.line) {
        line.set_may_hold_leases(true);
    }
    line.send_buffer(&answer, reply)?;
    Ok(Answered::Done)
}

/// Another worker's transaction takes this shard.
fn asked(line: &mut Line, owner: &mut Owner, header: &Header, payload: &[u8], mode: Mode) -> Result<Answered, Gone> {
    if mode == Mode::Held {
        cross::refuse(line, owner, header)?;
        return Ok(Answered::Done);
    }
    owner.admit_part();
    Ok(match cross::serve(line, owner, header, payload)? {
        cross::Ended::Done => Answered::Done,
        cross::Ended::Orphaned { token, decider } => {
            Answered::Orphaned(*header, [token.to_le_bytes(), decider.to_le_bytes()].concat())
        }
    })
}

/// The options and the batch of a frame that needs nothing but the engine.
#[inline]
fn plain<'a>(header: &Header, payload: &'a [u8], known_options: &[(Vec<u8>, Options)], rule: &Rule) -> Option<(Options, &'a [u8])> {
    let slot = u16::from_le_bytes([header[2], header[3]]);
    if header[0] != header::VERSION || header[1] & !header::PLAIN != 0 || slot > header::SLOT_MAX {
        None
    } else if header[1] & header::OPTIONS == 0 {
        Some((Options { ack: Ack { level: rule.ack, timeout_ms: None }, reply_room: None }, payload))
    } else {
        known_options.iter().find_map(|(encoded, options)| Some((*options, payload.strip_prefix(&encoded[..])?)))
    }
}
