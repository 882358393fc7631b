//! A worker's lines to the other workers of its instance, and the shards that it holds by them.
//!
//! ```text
//! coordinator                                       another worker
//! ASK token, commands          ───────────────────► opens a group, runs them in it; from here on it serves nobody else
//!                              ◄─────────────────── their results
//! ASK ...                      ◄──────────────────► as often as it takes
//! PREPARE mark                 ───────────────────► its group can be committed whatever happens (owner/prepared.rs)
//! decides: its own log's head moves
//! COMMIT, or DROP at any time  ───────────────────► done; it serves others again
//! ```
//! Shards are held in ascending order, and the coordinator owns the lowest of them: who waits for a shard holds lower ones only, so nobody waits in a circle.
//!
//! A worker that misses a timeout, or is found stopped, is *unresponsive* until it accepts a new channel. Commands that need its shard are refused before
//! they lock any other, so that healthy shards do not wait for it again and again.

use super::Workers;
use crate::commands::reply::Sink;
use crate::failpoint::{pass, FailPoint};
use crate::lines::{Gone, Header, Line};
use crate::log::mark::Mark;
use crate::owner::admission::Reserve;
use crate::owner::Refused;
use crate::slots::slot_of;
use std::borrow::Cow;
use std::time::{Duration, Instant};

/// Of the headers' first byte: all other frames have the version of docs/internals/protocol.md.
pub const VERSION: u8 = 3;

/// What a frame asks for (the headers' second byte).
pub const ASK: u8 = 1;
pub const PREPARE: u8 = 2;
pub const COMMIT: u8 = 3;
pub const DROP: u8 = 4;
/// Both at once, for a shard that is asked nothing else.
pub const ASK_AND_PREPARE: u8 = 5;
/// The two steps of a sweep (`sweep.rs`).
pub const CLOSE: u8 = 6;
pub const SWEEP: u8 = 7;

/// The answers' second byte: done, or the number of what refuses it plus one.
pub const DONE: u8 = 0;
/// Done, but for the preparing: the shard has given larger stamps than that of the mark.
pub const RUN: u8 = 254;
/// The shard is held by a transaction of an older client: ask again.
pub const BUSY: u8 = 255;

/// So long a shard is waited for that serves others; then nothing is done, and whoever asked may ask again.
const HOLD_TIME: Duration = Duration::from_millis(200);
const SUCCESSOR_TIME: Duration = Duration::from_secs(5);
/// No killed worker has a successor that serves within this time.
const SUCCESSOR_TIME_MIN: Duration = Duration::from_millis(1);
const BUSY_PAUSE: Duration = Duration::from_micros(200);
const GONE_PAUSE: Duration = Duration::from_millis(5);
/// So long a shard that is held may take for what it is asked.
const ANSWER_TIME: Duration = Duration::from_secs(30);
/// Longest sleep before the line is looked at again.
const LOOK_MS: i32 = 100;

/// In the headers' fourth byte, above the number of the reserve. Earlier releases send zero there, and ignore it.
const FLUSHES_SCRIPTS: u8 = 0x80;

/// Fields of a frame between workers.
pub struct Message {
    pub kind: u8,
    /// Of an ASK: what its changes are called, 0 if their own commands say it.
    pub event: u8,
    /// Of an ASK: how far its commands may exceed the memory limit.
    pub reserve: Reserve,
    /// Of an ASK: the transaction has run SCRIPT FLUSH.
    pub flushes_scripts: bool,
    /// Of a request: the shard that decides.
    pub decider: u16,
    /// Of a request that prepares: so much of its payload, at the beginning, says which mark the part has (`told`).
    pub mark_bytes: u16,
    pub token: u64,
    /// Of a request: the time at which all of it happens, unix us. Of an answer: the largest stamp.
    pub moment: u64,
}

impl Message {
    pub fn read(header: &Header) -> Message {
        let word = |at: usize| u64::from_le_bytes(header[at..at + 8].try_into().expect("eight bytes"));
        Message {
            kind: header[1],
            event: header[2],
            reserve: Reserve::from_number(header[3] & !FLUSHES_SCRIPTS),
            flushes_scripts: header[3] & FLUSHES_SCRIPTS != 0,
            decider: u16::from_le_bytes([header[4], header[5]]),
            mark_bytes: u16::from_le_bytes([header[6], header[7]]),
            token: word(8),
            moment: word(16),
        }
    }

    pub fn header(&self) -> Header {
        let mut header = Header::default();
        (header[0], header[1]) = (VERSION, self.kind);
        header[2] = self.event;
        header[3] = self.reserve as u8 | if self.flushes_scripts { FLUSHES_SCRIPTS } else { 0 };
        header[4..6].copy_from_slice(&self.decider.to_le_bytes());
        header[6..8].copy_from_slice(&self.mark_bytes.to_le_bytes());
        header[8..16].copy_from_slice(&self.token.to_le_bytes());
        header[16..].copy_from_slice(&self.moment.to_le_bytes());
        header
    }
}

struct Held {
    shard: u16,
    writes: bool,
    is_prepared: bool,
    asked_at: Instant,
}

pub struct Peers {
    own: u16,
    /// Slot -> shard.
    slots: Vec<u16>,
    lines: Vec<Option<Line>>,
    pub(super) workers: Box<dyn Workers>,
    /// By shard. An unresponsive one has no line.
    is_unresponsive: Vec<bool>,
    /// For the next requests, as in `Message`.
    pub reserve: Reserve,
    flushes_scripts: bool,
    /// By the transaction under way, in ascending order.
    held: Vec<Held>,
    /// Of the transaction under way, or the last one.
    token: u64,
    /// The own region says that it is not decided yet.
    pub is_announced: bool,
    /// Its time, unix us.
    pub now_us: u64,
    /// Of one command that asks each shard once, and writes in all that it asks: their mark. Its stamp is a guess, for they are prepared before all have been asked.
    pub guess: Option<Mark>,
    /// The largest that another worker has told.
    pub last_stamp: u64,
    /// Why nothing of the transaction under way can be done any more.
    pub failed: Option<Refused>,
    /// Other shards on whose logs rests what was done since somebody took them.
    pub rests: Vec<u16>,
}

impl Peers {
    /// `slots`: the shard of each slot.
    pub fn new(own: u16, slots: Vec<u16>, workers: Box<dyn Workers>) -> Peers {
        let shards = slots.iter().max().map_or(1, |&last| last as usize + 1).max(own as usize + 1);
        Peers {
            own,
            slots,
            lines: (0..shards).map(|_| None).collect(),
            workers,
            is_unresponsive: vec![false; shards],
            reserve: Reserve::None,
            flushes_scripts: false,
            held: Vec::new(),
            token: own as u64,
            is_announced: false,
            now_us: 0,
            guess: None,
            last_stamp: 0,
            failed: None,
            rests: Vec::new(),
        }
    }

    #[inline]
    pub fn own(&self) -> u16 {
        self.own
    }

    #[inline]
    pub fn shards(&self) -> u16 {
        self.lines.len() as u16
    }

    #[inline]
    pub fn shard_of(&self, key: &[u8]) -> u16 {
        self.slots[slot_of(key) as usize]
    }

    pub fn holds(&self) -> bool {
        !self.held.is_empty() || self.failed.is_some()
    }

    /// Shards that the transaction under way has written in.
    pub fn written(&self) -> Vec<u64> {
        let written = self.held.iter().filter(|held| held.writes);
        written.map(|held| held.shard as u64).collect()
    }

    pub fn token(&self) -> u64 {
        self.token
    }

    /// Another transaction begins.
    pub fn renew_token(&mut self) -> u64 {
        // Never the same twice, also by a successor; the low byte is the shard's own.
        let now = crate::clock::now_us() << 8 | self.own as u64 & 255;
        self.token = (self.token + 256).max(now);
        self.token
    }

    /// Hold these shards, in ascending order, as far as they are not held yet.
    pub fn hold(&mut self, shards: impl Iterator<Item = u16>) -> Result<(), Refused> {
        let shards: Vec<u16> = shards.filter(|&shard| shard != self.own).collect();
        self.check_responsive(&shards)?;
        for shard in shards {
            if !self.is_held(shard) {
                self.ask(shard, b"\x90", false, 0)?;
            }
        }
        Ok(())
    }

    /// Fail the transaction at once if one of these shards is unresponsive.
    pub fn check_responsive(&mut self, shards: &[u16]) -> Result<(), Refused> {
        for &shard in shards {
            if self.is_unresponsive[shard as usize] && !self.connect(shard) {
                return Err(*self.failed.get_or_insert(Refused::Unavailable));
            }
        }
        Ok(())
    }

    /// Whether there is a line to the shard. A worker that accepts one is responsive.
    fn connect(&mut self, shard: u16) -> bool {
        let place = &mut self.lines[shard as usize];
        if place.is_none() {
            *place = self.workers.open(shard);
            self.is_unresponsive[shard as usize] &= place.is_none();
        }
        place.is_some()
    }

    /// Without its line the worker knows that its shard is not locked any more, and looks up the decision on a prepared part.
    fn mark_unresponsive(&mut self, shard: u16) {
        self.lines[shard as usize] = None;
        self.is_unresponsive[shard as usize] = true;
    }

    /// Tell the workers of all locked shards to forget their scripts.
    pub fn flush_scripts(&mut self) -> Result<(), Refused> {
        let shards: Vec<u16> = self.held.iter().map(|held| held.shard).collect();
        self.flushes_scripts = true;
        let told = shards.into_iter().try_for_each(|shard| self.ask(shard, b"\x90", false, 0).map(drop));
        self.flushes_scripts = false;
        told
    }

    fn is_held(&self, shard: u16) -> bool {
        self.held.iter().any(|held| held.shard == shard)
    }

    /// Have a shard run a batch within the transaction; its results. `event`: what the changes are called.
    pub fn ask(&mut self, shard: u16, batch: &[u8], writes: bool, event: u8) -> Result<Vec<u8>, Refused> {
        if let Some(refused) = self.failed {
            return Err(refused);
        }
        let asked = if self.is_held(shard) {
            self.exchange(shard, ASK, event, batch)
        } else if shard > self.held.last().map_or(self.own, |held| held.shard) {
            self.check_responsive(&[shard]).and_then(|()| self.begin(shard, event, batch))
        } else {
            Err(Refused::Wider)
        };
        match asked {
            Ok(results) => {
                let held = self.held.iter_mut().find(|held| held.shard == shard).expect("it is held");
                held.writes |= writes;
                Ok(results)
            }
            Err(refused) => {
                self.failed = Some(refused);
                Err(refused)
            }
        }
    }

    /// The first that a shard is asked: once it answers it is held.
    fn begin(&mut self, shard: u16, event: u8, batch: &[u8]) -> Result<Vec<u8>, Refused> {
        let mark = told(self.guess.as_ref());
        let (kind, payload) = match mark.len() {
            0 => (ASK, Cow::Borrowed(batch)),
            _ => (ASK_AND_PREPARE, Cow::Owned([&mark, batch].concat())),
        };
        if self.held.is_empty() && !self.is_announced {
            self.renew_token();
        }
        let asked_at = Instant::now();
        let until = asked_at + HOLD_TIME;
        loop {
            self.connect(shard);
            let asked = self.send_marked(shard, kind, event, mark.len(), &payload);
            match asked.and_then(|()| self.answer(shard, until.saturating_duration_since(Instant::now()))) {
                Ok(Some((done @ (DONE | RUN), _, results))) => {
                    self.held.push(Held {
                        shard,
                        writes: false,
                        is_prepared: kind == ASK_AND_PREPARE && done == DONE,
                        asked_at,
                    });
                    return Ok(results);
                }
                Ok(Some((BUSY, ..))) => std::thread::sleep(BUSY_PAUSE),
                Ok(Some((refused, ..))) => {
                    let _ = self.send(shard, DROP, 0, &[]);
                    return Err(Refused::from_number(refused - 1));
                }
                // It may come to it yet, and find that nobody is there any more.
                Ok(None) => {
                    self.mark_unresponsive(shard);
                    return Err(Refused::Unavailable);
                }
                Err(Gone) => {
                    self.mark_unresponsive(shard);
                    std::thread::sleep(GONE_PAUSE);
                }
            }
            if Instant::now() >= until {
                return Err(Refused::Unavailable);
            }
        }
    }

    fn exchange(&mut self, shard: u16, kind: u8, event: u8, payload: &[u8]) -> Result<Vec<u8>, Refused> {
        let asked = self.send(shard, kind, event, payload);
        match asked.and_then(|()| self.answer(shard, ANSWER_TIME)) {
            Ok(Some((DONE, _, results))) => Ok(results),
            Ok(Some((refused, ..))) => Err(Refused::from_number(refused - 1)),
            Ok(None) | Err(Gone) => {
                self.mark_unresponsive(shard);
                Err(Refused::Unavailable)
            }
        }
    }

    fn send(&mut self, shard: u16, kind: u8, event: u8, payload: &[u8]) -> Result<(), Gone> {
        self.send_marked(shard, kind, event, 0, payload)
    }

    /// By the line that there is: another one would be to a worker that knows nothing of the transaction. `mark_bytes`: with what the payload begins.
    fn send_marked(&mut self, shard: u16, kind: u8, event: u8, mark_bytes: usize, payload: &[u8]) -> Result<(), Gone> {
        let message = Message {
            kind,
            event,
            reserve: self.reserve,
            flushes_scripts: self.flushes_scripts,
            decider: self.own,
            mark_bytes: mark_bytes as u16,
            token: self.token,
            moment: self.now_us,
        };
        let line = self.lines[shard as usize].as_mut().ok_or(Gone)?;
        line.send(&message.header(), payload)
    }

    /// The next answer to this transaction: what it says, a stamp, the payload. None if it is too late, or the worker is stopped.
    fn answer(&mut self, shard: u16, time: Duration) -> Result<Option<(u8, u64, Vec<u8>)>, Gone> {
        let line = self.lines[shard as usize].as_mut().ok_or(Gone)?;
        let until = Instant::now() + time;
        while Instant::now() < until {
            let Some(place) = line.listen_for(LOOK_MS)? else {
                if self.workers.is_stopped(shard) {
                    break;
                }
                continue;
            };
            let (header, payload) = line.frame(place);
            if header[0] != VERSION {
                // A worker of an earlier release says that it does not know such frames.
                return Ok(Some((BUSY, 0, Vec::new())));
            }
            let message = Message::read(header);
            // Others belong to what was given up.
            if message.token == self.token {
                self.last_stamp = self.last_stamp.max(message.moment);
                return Ok(Some((message.kind, message.moment, payload.to_vec())));
            }
        }
        Ok(None)
    }

    /// Check that the shards that were only read are still held. The successor of a killed worker serves others, so what was read there may be stale.
    pub fn confirm_reads(&mut self) -> Result<(), Refused> {
        let is_doubtful = |held: &&Held| !held.writes && held.asked_at.elapsed() >= SUCCESSOR_TIME_MIN;
        let doubtful: Vec<u16> = self.held.iter().filter(is_doubtful).map(|held| held.shard).collect();
        for shard in doubtful {
            self.ask(shard, b"\x90", false, 0)?;
        }
        Ok(())
    }

    /// Whether all that were written in are prepared already.
    pub fn are_prepared(&self) -> bool {
        self.held.iter().all(|held| held.is_prepared || !held.writes)
    }

    /// See that all that were written in can commit, those that are prepared once more. `mark`: that of their parts, None if there is but one.
    pub fn prepare(&mut self, mark: Option<&Mark>) -> Result<(), Refused> {
        let mark = told(mark);
        let left = self.held.iter().filter(|held| held.writes);
        let left: Vec<u16> = left.map(|held| held.shard).collect();
        let sent: Vec<_> = left
            .iter()
            .map(|&shard| self.send_marked(shard, PREPARE, 0, mark.len(), &mark))
            .collect();
        let mut result = Ok(());
        for (&shard, sent) in left.iter().zip(sent) {
            let answer = sent.and_then(|()| self.answer(shard, ANSWER_TIME));
            let answer = match answer {
                Ok(Some((DONE, ..))) => Ok(()),
                Ok(Some((refused, ..))) => Err(Refused::from_number(refused - 1)),
                Ok(None) | Err(Gone) => {
                    self.mark_unresponsive(shard);
                    Err(Refused::Unavailable)
                }
            };
            result = result.and(answer);
        }
        result
    }

    /// Tell all that it is decided; the largest stamp of theirs. One that is gone meanwhile has a successor, which finds the decision.
    pub fn commit(&mut self) -> u64 {
        let held = std::mem::take(&mut self.held);
        for held in &held {
            let kind = if held.writes { COMMIT } else { DROP };
            if self.send(held.shard, kind, 0, &[]).is_err() {
                self.lines[held.shard as usize] = None;
            }
            pass(FailPoint::SomeOthersTold);
        }
        let (mut last, mut gone) = (0, Vec::new());
        for held in held.iter().filter(|held| held.writes) {
            match self.answer(held.shard, ANSWER_TIME) {
                Ok(Some((_, stamp, _))) => last = last.max(stamp),
                // Its part is prepared, and intents keep readers off its keys until it continues and commits.
                Ok(None) if self.workers.is_stopped(held.shard) => {
                    self.mark_unresponsive(held.shard);
                    last = last.max(self.last_stamp);
                }
                _ => gone.push(held.shard),
            }
            if !self.rests.contains(&held.shard) {
                self.rests.push(held.shard);
            }
        }
        // After all others have answered: this is another transaction.
        for shard in gone {
            self.wait_for_successor(shard);
        }
        last
    }

    /// Have each held shard take a step.
    pub fn ask_all(&mut self, kind: u8) -> Result<(), Refused> {
        (0..self.held.len()).try_for_each(|at| self.exchange(self.held[at].shard, kind, 0, &[]).map(drop))
    }

    /// Send all held shards their last request, and return them for `last_answers`. Groups that are committed in between do not concern them.
    pub fn tell_all(&mut self, kind: u8, payload: &[u8]) -> Vec<u16> {
        let told: Vec<u16> = self.held.drain(..).map(|held| held.shard).collect();
        for &shard in &told {
            if self.send(shard, kind, 0, payload).is_err() {
                self.lines[shard as usize] = None;
            }
        }
        told
    }

    /// The answers to `tell_all`, None for a worker that is gone or late. The reply rests on the logs of the others.
    pub fn last_answers(&mut self, told: Vec<u16>) -> Vec<Option<Vec<u8>>> {
        let mut answers = Vec::new();
        for shard in told {
            // A sweep cannot be aborted, so a stopped worker gets the full time, too.
            let until = Instant::now() + ANSWER_TIME;
            let answer = loop {
                match self.answer(shard, until.saturating_duration_since(Instant::now())) {
                    Ok(None) if Instant::now() < until => {}
                    answer => break answer.ok().flatten(),
                }
            };
            if answer.is_none() {
                self.mark_unresponsive(shard);
            } else if !self.rests.contains(&shard) {
                self.rests.push(shard);
            }
            answers.push(answer.map(|(_, _, results)| results));
        }
        answers
    }

    /// A worker is gone that had its part prepared. Its successor serves nobody before it has done what was decided.
    fn wait_for_successor(&mut self, shard: u16) {
        self.lines[shard as usize] = None;
        let until = Instant::now() + SUCCESSOR_TIME;
        while self.begin(shard, 0, b"\x90").is_err() && Instant::now() < until {}
        self.drop_all();
    }

    /// Give all that is held back as it was.
    pub fn drop_all(&mut self) {
        self.failed = None;
        for held in std::mem::take(&mut self.held) {
            if self.send(held.shard, DROP, 0, &[]).is_err() {
                self.lines[held.shard as usize] = None;
            }
        }
    }
}

/// A mark as other workers are told it: its stamp, the shards.
fn told(mark: Option<&Mark>) -> Vec<u8> {
    mark.map_or(Vec::new(), |mark| [&mark.stamp.to_le_bytes(), &mark.value[..]].concat())
}

/// Commands as a batch.
pub fn batch(commands: &[&[&[u8]]]) -> Vec<u8> {
    let bytes = commands
        .iter()
        .flat_map(|args| args.iter())
        .map(|arg| arg.len() + 5)
        .sum::<usize>();
    let mut out = Vec::with_capacity(bytes + 8);
    out.array(commands.len());
    for args in commands {
        out.array(args.len());
        args.iter().for_each(|arg| out.bytes(arg));
    }
    out
}
