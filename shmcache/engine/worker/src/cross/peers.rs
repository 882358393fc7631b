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
//! A claim (`claiming.rs`) keeps other coordinators away, so all shards are asked at once. If a worker has no row on the board, shards are
//! locked in ascending order instead, and the coordinator owns the lowest.
//!
//! A worker that misses a timeout, or is found stopped, is *unresponsive* until it accepts a new channel. Commands that need its shard are refused before
//! they lock any other, so that healthy shards do not wait for it again and again.

mod commit;

use super::claiming::Claims;
use super::forecast::Forecast;
pub use super::message::VERSION;
use super::message::{Message, ASK, ASK_AND_PREPARE, BUSY, DONE, DROP, RUN};
use super::outbox::Outbox;
use super::Workers;
use crate::owner::budget::admission::Reserve;
use protocol::lines::{Gone, Line};
use protocol::reply::{ReplyRoom, Sink};
use protocol::Refused;
use shm::claims::ShardSet;
use shm::log::mark::Mark;
use shm::slots::slot_of;
use shm::log::pacing::WatchedLog;
use std::time::{Duration, Instant};

/// So long a shard is waited for that serves others; then nothing is done, and whoever asked may ask again.
const HOLD_TIME: Duration = Duration::from_millis(200);
const BUSY_PAUSE: Duration = Duration::from_micros(200);
const GONE_PAUSE: Duration = Duration::from_millis(5);
/// So long a shard that is held may take for what it is asked.
const ANSWER_TIME: Duration = Duration::from_secs(30);
/// A shard is locked first if its batch is larger: the transfer must not count against HOLD_TIME.
const LOCKING_BYTES_MAX: usize = 256 << 10;
/// Longest sleep before the line is looked at again.
const LOOK_MS: i32 = 100;

struct Held {
    shard: u16,
    writes: bool,
    is_prepared: bool,
    asked_at: Instant,
}

/// A request whose answer is outstanding.
struct Posted {
    shard: u16,
    prepares: bool,
    at: Instant,
}

/// Of this worker as a coordinator. docs/reference/metrics.md describes them.
#[derive(Clone, Copy, Default)]
pub struct Counts {
    pub transactions: u64,
    pub round_trips: u64,
    pub locks: u64,
    pub second_prepares: u64,
    pub claim_waits: u64,
}

pub struct Peers {
    pub(super) claims: Claims,
    pub(super) counts: Counts,
    own: u16,
    /// Slot -> shard.
    slots: Vec<u16>,
    lines: Vec<Option<Line>>,
    logs: Vec<Option<Box<WatchedLog>>>,
    /// By shard, once `unlocked.rs` has needed it.
    pub(super) readers: Vec<Option<shm::reader::ShardReader>>,
    /// By shard: its worker has not confirmed its last commit, so its log may lack that part so far.
    is_unconfirmed: Vec<bool>,
    pub(super) workers: Box<dyn Workers>,
    /// By shard. An unresponsive one has no line.
    is_unresponsive: Vec<bool>,
    /// By shard, the own one included.
    pub(super) outboxes: Vec<Outbox>,
    pub(super) forecast: Forecast,
    /// The number of the running unit in its round, from 1; 0 outside of rounds.
    pub(super) unit: u32,
    /// The commands of the round so far.
    pub(super) commands: u64,
    /// The transaction has deferred a command or a lock.
    pub(super) has_deferred: bool,
    /// Ascending.
    posted: Vec<Posted>,
    /// What is left for the results of all shards, if they go to a client (`Owner::for_reply`).
    pub(super) reply_room: Option<ReplyRoom>,
    /// For the next requests, as in `Message`.
    pub reserve: Reserve,
    pub event: u8,
    flushes_scripts: bool,
    pub may_wait: bool,
    /// By the transaction under way, in ascending order.
    held: Vec<Held>,
    /// The same once it is decided.
    told: Vec<Held>,
    /// The place of `apply_together` among the coordinators that wait for a claim.
    pub(super) applies_since: u64,
    /// Of the transaction under way, or the last one.
    token: u64,
    /// The own region says that it is not decided yet.
    pub is_announced: bool,
    /// Its time, unix us.
    pub now_us: u64,
    /// If the next requests also prepare the written shards: their mark, None if there is one part. Its stamp is a guess, for not all shards have answered.
    pub guess: Option<Option<Mark>>,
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
            claims: Claims::default(),
            counts: Counts::default(),
            own,
            slots,
            lines: (0..shards).map(|_| None).collect(),
            logs: (0..shards).map(|_| None).collect(),
            readers: (0..shards).map(|_| None).collect(),
            is_unconfirmed: vec![false; shards],
            workers,
            is_unresponsive: vec![false; shards],
            outboxes: (0..shards).map(|_| Outbox::new(size_of::<u64>() + shards * size_of::<u16>())).collect(),
            forecast: Forecast::default(),
            unit: 0,
            commands: 0,
            has_deferred: false,
            posted: Vec::new(),
            reply_room: None,
            reserve: Reserve::None,
            event: 0,
            flushes_scripts: false,
            may_wait: false,
            held: Vec::new(),
            told: Vec::new(),
            applies_since: 0,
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

    /// Whether a transaction is under way.
    pub fn holds(&self) -> bool {
        !self.held.is_empty() || self.failed.is_some() || self.unit != 0 || self.has_deferred
    }

    /// Whether commands with predicted results are yet to be sent.
    pub fn has_predicted(&self) -> bool {
        self.has_deferred && self.outboxes.iter().any(|outbox| !outbox.predicted.is_empty())
    }

    pub fn holds_any(&self) -> bool {
        !self.held.is_empty()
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
        let now = shm::clock::now_us() << 8 | self.own as u64 & 255;
        self.token = (self.token + 256).max(now);
        self.token
    }

    /// Lock these shards, as far as they are not locked yet.
    pub fn hold(&mut self, shards: impl Iterator<Item = u16>) -> Result<(), Refused> {
        for shard in shards {
            self.outboxes[shard as usize].is_due |= shard != self.own && !self.is_held(shard);
        }
        self.post_due();
        self.collect()
    }

    /// Whether these shards may be locked: they lie behind this one, and are not known to be unresponsive.
    #[inline]
    pub fn may_lock(&self, shards: &[u16]) -> bool {
        shards.iter().all(|&shard| shard >= self.own && !self.is_unresponsive[shard as usize])
    }

    /// Another one of these shards whose log has a lagging tailer, and the name of that.
    pub fn laggard(&mut self, shards: &[u16]) -> Option<(u16, String)> {
        let own = self.own;
        shards.iter().filter(|&&shard| shard != own).find_map(|&shard| Some((shard, self.log(shard)?.laggard()?)))
    }

    #[inline]
    fn log(&mut self, shard: u16) -> Option<&mut WatchedLog> {
        let log = &mut self.logs[shard as usize];
        if log.is_none() {
            *log = self.workers.watch_log(shard).map(Box::new);
        }
        log.as_deref_mut()
    }

    /// A position of another shard's log that no replica or disk reaches without all parts that this worker has decided.
    pub fn log_end(&mut self, shard: u16) -> u64 {
        // A prepared part is the next group of its log.
        let beyond = u64::from(self.is_unconfirmed[shard as usize]);
        self.log(shard).map_or(u64::MAX, |log| log.head() + beyond)
    }

    /// Whether a command that runs here at once is the first of its unit.
    #[inline]
    pub fn enters_own(&mut self) -> bool {
        self.outboxes[self.own as usize].enter(self.unit)
    }

    /// Whether the transaction has written in a shard, or will with the next flush.
    pub fn writes_in(&self, shard: u16) -> bool {
        self.outboxes[shard as usize].writes || self.held.iter().any(|held| held.shard == shard && held.writes)
    }

    /// Whether there is a line to the shard. A worker that accepts one is responsive.
    fn connect(&mut self, shard: u16) -> bool {
        let place = &mut self.lines[shard as usize];
        if place.is_none() {
            // A new worker may have a new log.
            (*place, self.logs[shard as usize]) = (self.workers.open(shard), None);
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
        self.flushes_scripts = true;
        let told = self.ask_again(|_| true);
        self.flushes_scripts = false;
        told
    }

    /// Send some of the locked shards a request, even without commands.
    fn ask_again(&mut self, is_asked: impl Fn(&Held) -> bool) -> Result<(), Refused> {
        for held in self.held.iter().filter(|held| is_asked(held)) {
            self.outboxes[held.shard as usize].is_due = true;
        }
        self.hold(std::iter::empty())
    }

    fn is_held(&self, shard: u16) -> bool {
        self.held.binary_search_by_key(&shard, |held| held.shard).is_ok()
    }

    fn next_due(&self, from: u16) -> Option<u16> {
        (from..self.shards()).find(|&shard| shard != self.own && self.outboxes[shard as usize].is_due)
    }

    /// Send the due outboxes. In ascending order, only one of them may lock a further shard. `collect` must follow.
    pub fn post_due(&mut self) {
        let Some(first) = self.next_due(0).filter(|_| self.failed.is_none()) else { return };
        let due = ShardSet::of(std::iter::successors(Some(first), |&shard| self.next_due(shard + 1)));
        self.claims.is_contended = !self.claim(due, None);
        self.failed = self.claims.is_contended.then_some(Refused::Unavailable);
        let (highest, fans_out) = (self.held.last().map_or(self.own, |held| held.shard), self.claims.fans_out);
        let mut next = Some(first);
        while let Some(shard) = next.filter(|_| self.failed.is_none()) {
            let is_new = !self.is_held(shard);
            if is_new && shard < highest && !fans_out {
                self.failed = Some(Refused::Wider);
            } else if is_new && !self.connect(shard) && self.is_unresponsive[shard as usize] {
                self.failed = Some(Refused::Unavailable);
            }
            next = self.next_due(shard + 1);
        }
        let mut next = self.next_due(0);
        while let Some(shard) = next.filter(|_| self.failed.is_none()) {
            self.post(shard);
            next = self.next_due(shard + 1).filter(|_| fans_out || shard <= highest);
        }
    }

    /// Take the answers to `post_due`, and ask the other due shards in ascending order. The results are in the outboxes.
    pub fn collect(&mut self) -> Result<(), Refused> {
        loop {
            self.counts.round_trips += u64::from(!self.posted.is_empty());
            // Also after a failure: a shard that answers is locked, and has to be released.
            while !self.posted.is_empty() {
                let posted = self.posted.remove(0);
                if let Err(refused) = self.receive(posted) {
                    self.failed.get_or_insert(refused);
                }
            }
            match (self.failed, self.next_due(0)) {
                (Some(refused), _) => return Err(refused),
                (None, Some(_)) if self.claims.fans_out => self.post_due(),
                (None, Some(shard)) => self.post(shard),
                (None, None) => return Ok(()),
            }
        }
    }

    /// Whether the next request to a shard only locks it.
    fn locks_first(&self, shard: u16) -> bool {
        self.outboxes[shard as usize].bytes() > LOCKING_BYTES_MAX && !self.is_held(shard)
    }

    fn post(&mut self, shard: u16) {
        if self.held.is_empty() && self.posted.is_empty() && !self.is_announced {
            self.renew_token();
        }
        let prepares = self.guess.is_some() && !self.locks_first(shard) && self.writes_in(shard);
        let posted = Posted { shard, prepares, at: Instant::now() };
        self.send_outbox(&posted);
        self.posted.push(posted);
    }

    /// A failure shows when the answer is awaited.
    fn send_outbox(&mut self, &Posted { shard, prepares, .. }: &Posted) {
        if !self.is_held(shard) {
            self.connect(shard);
        }
        let mark = told(self.guess.as_ref().filter(|_| prepares).and_then(Option::as_ref));
        let only_locks = self.locks_first(shard);
        let mut outbox = std::mem::take(&mut self.outboxes[shard as usize]);
        let payload = if only_locks { b"\x90" } else { outbox.payload(&mark) };
        self.send_marked(shard, if prepares { ASK_AND_PREPARE } else { ASK }, mark.len(), payload);
        self.outboxes[shard as usize] = outbox;
    }

    /// Await the answer to an outbox. Once a shard has answered it is locked.
    fn receive(&mut self, posted: Posted) -> Result<(), Refused> {
        let (shard, is_first, only_locks) = (posted.shard, !self.is_held(posted.shard), self.locks_first(posted.shard));
        let until = Instant::now() + if is_first { HOLD_TIME } else { ANSWER_TIME };
        let (done, results) = loop {
            let mut answer = self.answer(shard, until.saturating_duration_since(Instant::now()));
            let is_taken = |line: &Line| line.taken() >= line.sent();
            if is_first && matches!(answer, Ok(None)) && self.lines[shard as usize].as_ref().is_some_and(is_taken) {
                // The worker is executing the batch, which may take long.
                answer = self.answer(shard, ANSWER_TIME);
            }
            match answer {
                Ok(Some((done @ (DONE | RUN), _, results))) => break (done, results),
                Ok(Some((BUSY, ..))) if is_first && self.claims.fans_out => {
                    self.claims.is_contended = true;
                    return Err(Refused::Unavailable);
                }
                Ok(Some((BUSY, ..))) if is_first => std::thread::sleep(BUSY_PAUSE),
                Ok(Some((refused, ..))) => {
                    if is_first {
                        self.send(shard, DROP, &[]);
                    }
                    return Err(Refused::from_number(refused - 1));
                }
                Err(Gone) if is_first => {
                    self.mark_unresponsive(shard);
                    std::thread::sleep(GONE_PAUSE);
                }
                // A late worker may come to the request yet, and then finds the line closed.
                Ok(None) | Err(Gone) => {
                    self.mark_unresponsive(shard);
                    return Err(Refused::Unavailable);
                }
            }
            if Instant::now() >= until {
                return Err(Refused::Unavailable);
            }
            self.send_outbox(&posted);
        };
        if is_first {
            self.counts.transactions += u64::from(self.held.is_empty());
            self.counts.locks += 1;
            self.is_unconfirmed[shard as usize] = false;
            let at = self.held.partition_point(|held| held.shard < shard);
            self.held.insert(at, Held { shard, writes: false, is_prepared: false, asked_at: posted.at });
        }
        if only_locks {
            return Ok(());
        }
        let held = self.held.iter_mut().find(|held| held.shard == shard).expect("it is held");
        let outbox = &mut self.outboxes[shard as usize];
        held.writes |= outbox.writes;
        held.is_prepared = posted.prepares && done == DONE;
        self.reply_room.as_mut().map_or(Ok(()), |room| room.take(results.len()))?;
        let is_expected = outbox.answered(results);
        self.forecast.was_wrong |= !is_expected;
        is_expected.then_some(()).ok_or(Refused::Unavailable)
    }

    fn send(&mut self, shard: u16, kind: u8, payload: &[u8]) {
        self.send_marked(shard, kind, 0, payload);
    }

    /// By the line that there is: another one would be to a worker that knows nothing of the transaction. `mark_bytes`: with what the payload begins.
    fn send_marked(&mut self, shard: u16, kind: u8, mark_bytes: usize, payload: &[u8]) {
        let message = Message {
            kind,
            event: self.event,
            reserve: self.reserve,
            flushes_scripts: self.flushes_scripts,
            may_wait: self.may_wait,
            decider: self.own,
            mark_bytes: mark_bytes as u16,
            token: self.token,
            moment: self.now_us,
        };
        self.lines[shard as usize].iter().for_each(|line| line.limit_replies(self.reply_room.unwrap_or_default()));
        self.lines[shard as usize].take_if(|line| line.send(&message.header(), payload).is_err());
    }

    /// The next answer to this transaction: what it says, a stamp, the payload. None if it is too late, or the worker is stopped.
    fn answer(&mut self, shard: u16, time: Duration) -> Result<Option<(u8, u64, Vec<u8>)>, Gone> {
        let line = self.lines[shard as usize].as_mut().ok_or(Gone)?;
        let until = Instant::now() + time;
        while Instant::now() < until {
            let Some(place) = line.listen_awake(self.claims.round_spin(), LOOK_MS)? else {
                if self.workers.is_stopped(shard) {
                    break;
                }
                continue;
            };
            let (header, payload) = line.frame(place);
            let message = Message::read(header);
            // Others belong to what was given up.
            if message.token == self.token {
                self.last_stamp = self.last_stamp.max(message.moment);
                let payload = payload.to_vec();
                line.release_frames();
                return Ok(Some((message.kind, message.moment, payload)));
            }
        }
        Ok(None)
    }

    /// End the transaction: give all that is held back as it was.
    pub fn drop_all(&mut self) {
        (self.failed, self.guess, self.unit, self.has_deferred) = (None, None, 0, false);
        let kept_bytes = protocol::lines::buffers::kept_per_shard(self.outboxes.len());
        self.outboxes.iter_mut().for_each(|outbox| outbox.reset(kept_bytes));
        self.commands = 0;
        self.forecast.clear();
        for held in std::mem::take(&mut self.held) {
            self.send(held.shard, DROP, &[]);
        }
        self.release_unless_scoped();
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
