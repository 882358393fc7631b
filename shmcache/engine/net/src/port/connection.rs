//! One client: its state, and the loop that takes requests in and puts replies out in their order.

pub(super) mod census;

use self::census::Share;
use super::lookahead::look_ahead;
use super::permits::Permitted;
use super::reading::WAIT_CREDIT;
use super::redirects::Slots;
use super::rows::Row;
use super::stream::{empty, Buffer, Stream};
use super::tracking::{Notice, Tracking};
use super::transactions::{Step, Transaction};
use super::units::{read_command, Kind, Queue, State};
use super::{rows, tls, Context, Event, Question, Request};
use hashlink::LinkedHashSet;
use permits::layout::Traffic;
use protocol::acl::Rights;
use protocol::requests::Parser;
use protocol::resp::RespSink;
use protocol::table::COMMANDS;
use protocol::{Args, Fail};
use reads::instance::is_local;
use shm::system::HUGE_BUFFER_BYTES;
use std::collections::{HashMap, VecDeque};
use std::os::fd::OwnedFd;
use std::time::Instant;

/// After so many commands or bytes of replies, the other connections have their turn.
const STEP_COMMANDS: usize = 1024;
const STEP_BYTES: usize = 64 << 10;
/// More output is sent at once, while it is in the processor's cache.
const BATCHED_BYTES_MAX: usize = 8 << 10;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Closing {
    No,
    /// Once all that has arrived is answered, but not within a request or a transaction.
    WhenIdle,
    /// Once the commands that were begun are answered.
    AfterReply,
    Now,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wait {
    Nothing,
    /// So many units of a wave, at the shards or the hub.
    Units(usize),
    /// Shard and number of the frame.
    Parked(u16, u64),
    /// Python has a wave.
    Handed,
    /// The flag says that the reply is dropped.
    Python(Question, bool),
    /// So many confirmations of the hub.
    Subscriptions(usize),
    /// It is blocked in WAIT or WAITAOF.
    Replicas,
}

/// What a parked command ends with, if it has not been served.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Nil,
    Unblocked,
    /// Python continues it.
    Recalled,
}

pub struct Connection {
    pub id: u64,
    /// After CLIENT SHM. It precedes `stream`, so the permit ends before the socket is closed.
    pub(super) permitted: Option<Box<Permitted>>,
    pub(super) stream: Stream,
    /// Bytes that were read from the socket and written to it.
    pub(super) traffic: Traffic,
    pub input: Buffer,
    pub output: Buffer,
    pub(super) parser: Parser,
    /// The keys of so many bytes of `input` have been prefetched.
    pub(super) prefetched: usize,
    pub(super) queue: Queue,
    pub(super) wait: Wait,
    pub(super) verdict: Option<Verdict>,
    /// Its last blocking command had to wait, so the next one is parked without a try.
    pub(super) parks_at_once: bool,
    /// What the waits of its multi-key reads have cost, less what local reads have saved (`reading.rs`).
    pub(super) wait_debt: usize,
    /// Messages have put it among the connections that can go on.
    pub(super) is_due: bool,
    /// Epoll reports when its socket has room.
    pub(super) awaits_room: bool,
    pub closing: Closing,
    /// The input has ended, or cannot be parsed any further.
    pub(super) has_ended: bool,
    /// Its last read had at least `BULK_BYTES`.
    pub(super) is_bulk: bool,
    /// It is in `Context::deferred`.
    pub(super) is_deferred: bool,
    /// The last turn ended before it had reached the end of the input.
    pub(super) is_behind: bool,
    /// Why the port gave up on it.
    pub(super) complaint: &'static str,
    /// It was not admitted, and counts as no client.
    pub(super) is_refused: bool,
    /// Python has taken its `Arrival`.
    pub(super) is_known: bool,
    pub(super) share: Share,

    pub resp3: bool,
    pub database: u8,
    pub needs_login: bool,
    /// None: the user may do everything.
    pub rights: Option<Rights>,
    /// The same as scripts take them along.
    pub packed_rights: Vec<u8>,
    /// The user may run every local read on every key.
    pub(super) reads_all: bool,
    /// CLIENT SETINFO: the library's name, its version, and the first name that it had.
    pub library: [Vec<u8>; 3],
    pub is_monitor: bool,
    /// It came by a Sentinel port, which may have no password. The hub never learns of its subscriptions.
    pub is_sentinel: bool,
    /// It has sent READONLY.
    pub reads_stale: bool,
    /// This replica may lack writes that it has forwarded for the connection (`late_writes.py`).
    pub has_late_writes: bool,
    /// With `--resp-cluster`: those of the command that is being begun.
    pub(super) slots: Slots,
    /// CLIENT REPLY OFF and SKIP.
    pub is_muted: bool,
    pub skips_reply: bool,
    /// The reply to the WAIT that it is blocked in is dropped.
    pub(super) is_wait_silent: bool,
    /// `Acks::syncs_begun` before its last write.
    pub(super) syncs_at_write: Option<u64>,
    /// Python has allowed the next command.
    pub(super) is_checked: bool,
    pub(super) has_asked_for_hub: bool,
    pub(super) has_asked_for_slot: bool,

    pub transaction: Option<Transaction>,
    /// Keys and their stamps; 0 for a missing key.
    pub watched: HashMap<Vec<u8>, u64>,
    /// What is left of an EXEC that has commands for the port or Python. It comes before further input.
    pub(super) replay: VecDeque<Step>,
    pub(super) is_in_exec: bool,
    pub(super) is_exec_silent: bool,
    pub tracking: Option<Box<Tracking>>,
    /// Channels, patterns and shard channels.
    pub topics: [LinkedHashSet<Vec<u8>>; 3],
    /// The replies to a SUBSCRIBE that the hub has not confirmed yet, and the names that it adds.
    pub(super) subscribing: (Vec<u8>, u8, Request),
    /// Messages and invalidations that must not overtake a reply.
    pub(super) late_pushes: Vec<u8>,
    pub(super) late_notices: Vec<Notice>,
    pub(super) late_notice_bytes: usize,

    pub heard: Instant,
    pub(super) written: Instant,
    pub last_command: &'static str,
    pub(super) over_soft_limit_since: Option<Instant>,
}

/// What became of a command.
#[derive(PartialEq, Eq)]
pub(super) enum Flow {
    Next,
    /// Later commands wait for its reply.
    Last,
    /// It has not begun: it waits for the earlier commands or for Python.
    Again,
}

impl Connection {
    pub fn new(id: u64, socket: OwnedFd, tls: Option<tls::Session>) -> Connection {
        Connection {
            id,
            permitted: None,
            traffic: Traffic::default(),
            stream: Stream {
                tls,
                socket,
                is_readable: true,
                has_hung_up: false,
                is_full: false,
            },
            input: Buffer::default(),
            output: Buffer::default(),
            parser: Parser::default(),
            prefetched: 0,
            queue: Queue::default(),
            wait: Wait::Nothing,
            verdict: None,
            parks_at_once: false,
            wait_debt: 0,
            closing: Closing::No,
            has_ended: false,
            is_bulk: false,
            is_deferred: false,
            is_behind: false,
            complaint: "",
            is_refused: false,
            is_known: false,
            share: Share::default(),
            resp3: false,
            database: 0,
            needs_login: true,
            rights: None,
            packed_rights: Vec::new(),
            reads_all: false,
            library: Default::default(),
            is_monitor: false,
            is_sentinel: false,
            reads_stale: false,
            has_late_writes: false,
            slots: Slots::None,
            is_muted: false,
            skips_reply: false,
            is_wait_silent: false,
            syncs_at_write: None,
            is_checked: false,
            has_asked_for_hub: false,
            has_asked_for_slot: false,
            is_due: false,
            awaits_room: false,
            transaction: None,
            watched: HashMap::new(),
            replay: VecDeque::new(),
            is_in_exec: false,
            is_exec_silent: false,
            tracking: None,
            topics: Default::default(),
            subscribing: Default::default(),
            late_pushes: Vec::new(),
            late_notice_bytes: 0,
            late_notices: Vec::new(),
            heard: Instant::now(),
            written: Instant::now(),
            last_command: "NULL",
            over_soft_limit_since: None,
        }
    }

    /// Rights that cannot be read allow nothing but a new login.
    pub fn log_in(&mut self, needs_login: bool, rights: Option<&[u8]>) {
        self.rights = rights.and_then(Rights::unpack);
        self.packed_rights = rights.unwrap_or_default().to_vec();
        self.needs_login = needs_login || rights.is_some() && self.rights.is_none();
        let local = COMMANDS
            .iter()
            .filter(|spec| is_local(spec))
            .map(|spec| spec.command as usize);
        self.reads_all = self.rights.as_ref().is_none_or(|rights| rights.reads_all(local));
    }

    /// Whether all commands that were begun are answered.
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.wait == Wait::Nothing && self.queue.units.is_empty() && !self.is_in_exec
    }

    #[inline]
    pub(super) fn is_silent(&self) -> bool {
        self.is_muted
            || if self.is_in_exec {
                self.is_exec_silent
            } else {
                self.skips_reply
            }
    }

    pub(super) fn has_tls(&self) -> bool {
        self.stream.tls.is_some()
    }

    pub fn is_parked(&self) -> bool {
        matches!(self.wait, Wait::Parked(..))
    }

    pub fn is_blocked(&self) -> bool {
        self.is_parked() || self.wait == Wait::Replicas
    }

    /// The keys that its parked command waits for.
    pub fn awaited(&self) -> Request {
        match self.queue.units.len().checked_sub(1) {
            Some(unit) if self.is_parked() => self.queue.keys_of(unit),
            _ => Vec::new(),
        }
    }

    /// Its unanswered blocking command, with keys as they are stored. Empty if there is none.
    pub fn blocking_command(&self) -> Request {
        let mut units = self.queue.units.iter();
        let unit = units.rposition(|unit| unit.kind == Kind::Blocking && !matches!(unit.state, State::Done(_)));
        let words = unit.map(|unit| read_command(self.queue.body(unit)));
        words.iter().flatten().map(|word| word.to_vec()).collect()
    }

    pub fn pending(&self) -> usize {
        self.queue.units.len()
    }

    /// Do all that can be done without waiting. Returns whether it has left its output for the batch to send.
    pub(super) fn advance(&mut self, cx: &mut Context, is_batch: bool) -> bool {
        self.read(cx);
        let mut has_more = false;
        for is_first in [true, false] {
            if self.wait == Wait::Nothing && self.closing != Closing::Now {
                self.dispatch(cx);
            }
            let has_stalled_reads = self.is_stalled() && !self.queue.units.is_empty();
            if is_first && self.wait == Wait::Nothing && !has_stalled_reads {
                self.release_late(cx);
                has_more = self.begin_commands(cx);
            }
        }
        if matches!(self.wait, Wait::Subscriptions(_)) {
            self.subscribe_ahead(cx);
        }
        // While a pipeline goes on, its replies are collected for one write.
        let sends = !matches!(self.wait, Wait::Units(_)) || self.output.rest().len() >= STEP_BYTES;
        let is_left = sends && is_batch && self.is_ordinary() && (1..=BATCHED_BYTES_MAX).contains(&self.output.rest().len());
        if is_left {
            self.renew_permit(cx);
        } else if sends {
            self.flush(cx, !has_more);
        }
        if self.wait == Wait::Nothing && has_more || self.stream.is_readable && self.may_read() {
            cx.due.push(self.id);
        }
        is_left
    }

    /// Begin the commands that have arrived. Returns whether there may be more to do.
    fn begin_commands(&mut self, cx: &mut Context) -> bool {
        if self.is_in_exec {
            return self.go_on_with_exec(cx);
        }
        if self.input.rest().is_empty() || self.closing >= Closing::AfterReply || self.is_stalled() || cx.is_draining {
            return false;
        }
        let (mut input, mut parser) = (std::mem::take(&mut self.input), std::mem::take(&mut self.parser));
        // After the packet has arrived: a check before that would miss a pause of this process in between.
        let checks = cx.options.checks_all || !cx.is_current();
        let (mut at, mut has_more, full) = (0, true, self.output.data.len() + STEP_BYTES);
        let mut timer = super::commands::Timer::default();
        self.is_behind = true;
        if self.is_bulk {
            self.queue.bodies.reserve(input.rest().len().min(5 * STEP_BYTES));
        }
        for _ in 0..STEP_COMMANDS {
            let data = &input.rest()[at..];
            let bytes = match parser.parse(data, self.needs_login) {
                Ok(Some(bytes)) => bytes,
                Ok(None) => {
                    (has_more, self.is_behind) = (!self.queue.units.is_empty(), false);
                    self.wait_debt = self.wait_debt.saturating_sub(WAIT_CREDIT);
                    break;
                }
                Err(complaint) => {
                    self.fail(cx, &Fail::err(format!("Protocol error: {complaint}")));
                    self.closing = Closing::AfterReply;
                    break;
                }
            };
            let is_huge = bytes >= HUGE_BUFFER_BYTES;
            if is_huge && !self.queue.units.is_empty() {
                break;
            }
            if is_huge && self.is_bulk {
                // If it has to be copied, huge pages make that faster.
                protocol::lines::buffers::reserve(&mut self.queue.bodies, bytes + STEP_BYTES);
            }
            let flow = match &parser.words(data)[..] {
                [] => Flow::Next,
                args => {
                    // Keeping its buffer means copying the later input instead.
                    if is_huge && data.len() < 2 * bytes {
                        self.queue.offer_huge(args);
                    } else if at >= self.prefetched && bytes < data.len() {
                        self.prefetched = at + self.look_ahead(cx, args, data);
                    }
                    self.begin(cx, args, checks, &mut timer)
                }
            };
            if flow != Flow::Again {
                at += bytes;
                parser.reset();
            }
            let goes_on =
                flow == Flow::Next || flow == Flow::Last && self.may_repeat_try() && data[bytes..].starts_with(&data[..bytes]);
            if !goes_on || is_huge || self.output.data.len() >= full || self.queue.is_full() {
                break;
            }
        }
        timer.stop(cx);
        self.prefetched = self.prefetched.saturating_sub(at);
        if self.is_bulk && self.queue.bodies.is_empty() {
            // Shared memory has answered everything, so no reply will free what was reserved.
            empty(&mut self.queue.bodies);
        }
        self.queue.keep_huge(&mut input, at);
        if parser.expected_bytes() >= HUGE_BUFFER_BYTES && input.rest().len() >= HUGE_BUFFER_BYTES / 4 {
            input.expect(parser.expected_bytes());
        }
        (self.input, self.parser) = (input, parser);
        has_more
    }

    /// If this request begins a run of local reads in `input`, prefetch their keys. Returns the bytes of those requests.
    #[inline]
    fn look_ahead(&self, cx: &mut Context, args: &Args, input: &[u8]) -> usize {
        let is_local =
            (self.queue.units.is_empty() || self.queue.reads.is_open) && self.transaction.is_none() && !self.needs_login;
        let Some(topology) = cx
            .topology
            .as_ref()
            .filter(|_| is_local && rows::is_read(args[0], args.len()))
        else {
            return 0;
        };
        look_ahead(&topology.memory.reader, &mut cx.lookahead_parser, input, self.database)
    }

    /// Write a reply that is known now, in its place among those that are not.
    #[inline]
    pub(super) fn reply<T>(&mut self, write: impl FnOnce(&mut RespSink) -> T) -> T {
        let (is_silent, is_behind) = (self.is_silent(), !self.queue.units.is_empty());
        let buffer = if is_behind {
            &mut self.queue.replies
        } else {
            &mut self.output.data
        };
        let mut sink = RespSink::behind(std::mem::take(buffer), self.resp3);
        let start = sink.out.len();
        let result = write(&mut sink);
        *buffer = sink.out;
        if is_silent {
            buffer.truncate(start);
        } else if is_behind {
            self.queue.add_ready(start);
        }
        result
    }

    pub(super) fn fail(&mut self, cx: &mut Context, fail: &Fail) {
        self.reply(|sink| cx.counts.errors.fail(fail, &mut sink.out));
    }

    /// Ask Python about a command, once the earlier ones are answered.
    pub(super) fn ask(&mut self, cx: &mut Context, question: Question, row: &Row, args: &Args) -> Flow {
        if !self.queue.units.is_empty() {
            return Flow::Again;
        }
        let queued = |transaction: &Transaction| {
            if row.name == "EXEC" {
                transaction.requests()
            } else {
                Vec::new()
            }
        };
        cx.shared.tell(Event::Asked {
            id: self.id,
            question,
            database: self.database,
            args: args.iter().map(|arg| arg.to_vec()).collect(),
            queued: self.transaction.as_ref().map(queued),
            is_in_exec: self.is_in_exec,
            slot: self.slots.only(),
        });
        self.wait = Wait::Python(question, self.is_silent());
        if question == Question::Call && row.writes {
            self.syncs_at_write = Some(cx.waits.syncs_begun());
        }
        if question == Question::Call {
            Flow::Last
        } else {
            Flow::Again
        }
    }

    /// Python's answer to a question. A check without a reply allows the command; one with a reply refuses it.
    pub fn answer(&mut self, cx: &mut Context, reply: Option<&[u8]>) {
        let Wait::Python(question, is_silent) = self.wait else {
            return;
        };
        self.wait = Wait::Nothing;
        self.heard = Instant::now();
        let Some(reply) = reply else {
            self.is_checked = matches!(question, Question::Check | Question::Hub);
            self.has_asked_for_hub = question == Question::Hub;
            self.has_asked_for_slot |= question == Question::Slot;
            return;
        };
        // The sync of a demoted primary may begin while its WAIT is forwarded.
        let is_wait = question == Question::Call && self.last_command == "WAIT";
        match self.check_last_write(cx.waits.syncs_begun()) {
            _ if is_silent => {}
            Err(fail) if is_wait => cx.counts.errors.fail(&fail, &mut self.output.data),
            _ => self.output.data.extend_from_slice(reply),
        }
        if question == Question::Call {
            return;
        }
        let mut is_exec = false;
        if self.is_in_exec {
            self.replay.pop_front();
        } else if let Ok(Some(bytes)) = self.parser.parse(self.input.rest(), false) {
            is_exec = self.parser.words(self.input.rest())[0].eq_ignore_ascii_case(b"EXEC");
            self.input.consume(bytes);
            self.parser.reset();
        }
        cx.counts.commands += 1;
        (self.skips_reply, self.is_checked, self.has_asked_for_slot) = (false, false, false);
        match &mut self.transaction {
            Some(_) if is_exec => self.discard(cx),
            Some(transaction) => transaction.is_broken = true,
            None => {}
        }
    }

    /// CLIENT REPLY OFF, ON (whose own reply is sent), or SKIP for None.
    pub fn mute(&mut self, is_muted: Option<bool>) {
        (self.is_muted, self.skips_reply) = (is_muted.unwrap_or(self.is_muted), is_muted.is_none());
        if let Wait::Python(_, is_silent) = &mut self.wait {
            *is_silent &= self.is_muted;
        }
    }

    /// Send what is no reply to a command.
    pub fn push(&mut self, data: &[u8]) {
        let is_late = self.is_in_exec || matches!(self.wait, Wait::Subscriptions(_));
        (if is_late {
            &mut self.late_pushes
        } else {
            &mut self.output.data
        })
        .extend_from_slice(data);
    }

    fn release_late(&mut self, cx: &mut Context) {
        if !self.is_in_exec {
            self.output.data.extend_from_slice(&std::mem::take(&mut self.late_pushes));
            self.release_notices(cx);
        }
    }

    /// RESET, as far as the port keeps the state; also at the end.
    pub fn reset(&mut self, cx: &mut Context) {
        self.discard(cx);
        self.unsubscribe_all(cx);
        self.track(cx, None);
        self.mute(Some(false));
        (self.database, self.is_monitor, self.reads_stale) = (0, false, false);
    }

    pub(super) fn give_up(&mut self, complaint: &'static str) {
        (self.closing, self.complaint) = (Closing::Now, complaint);
    }
}
