//! One client's connection, and the loop that parses its requests and writes its replies in order.

pub(super) mod census;
mod state;

use self::census::Share;
pub use self::state::*;
use super::lookahead::look_ahead;
use super::permits::Permitted;
use super::reading::WAIT_CREDIT;
use super::redirects::Slots;
use super::rows::Row;
use super::stream::{empty, Buffer, Stream};
use super::tracking::{Notice, Tracking};
use super::transactions::Transaction;
use super::units::{read_command, Kind, Queue, State};
use super::{rows, tls, Context, Event, Question, Request};
use hashlink::LinkedHashSet;
use permits::layout::Traffic;
use protocol::requests::Parser;
use protocol::resp::RespSink;
use protocol::{Args, Fail};
use shm::system::HUGE_BUFFER_BYTES;
use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::time::Instant;

/// After this many commands, or `STEP_BYTES` of replies, the other connections have their turn.
const STEP_COMMANDS: usize = 1024;
const STEP_BYTES: usize = 64 << 10;
/// Output up to this size may wait for a batched send (`batches.rs`). Larger output is sent at once, while in the CPU cache.
const BATCHED_BYTES_MAX: usize = 8 << 10;

pub struct Connection {
    pub id: u64,
    /// The client's permit to read shared memory (CLIENT SHM). It precedes `stream`, to be dropped first.
    pub(super) permitted: Option<Box<Permitted>>,
    pub(super) stream: Stream,
    pub(super) traffic: Traffic,
    pub input: Buffer,
    pub output: Buffer,
    pub(super) parser: Parser,
    /// The keys in this many bytes of `input` have been prefetched.
    pub(super) prefetched: usize,
    pub(super) queue: Queue,

    pub session: Session,
    pub exec: Exec,
    pub closing: Closing,
    pub(super) wait: Wait,
    pub(super) blocked: Blocked,
    pub(super) clearance: Clearance,
    pub(super) standing: Standing,
    pub(super) complaint: Option<Complaint>,

    /// The input has ended, or cannot be parsed any further.
    pub(super) has_ended: bool,
    /// The last read from the socket returned at least `BULK_BYTES`.
    pub(super) is_bulk: bool,
    /// The last turn ended before it had reached the end of the input.
    pub(super) is_behind: bool,
    /// The connection is scheduled to send a Pub/Sub message.
    pub(super) is_due: bool,
    /// Reading the socket is postponed because of a backlog.
    pub(super) is_deferred: bool,

    /// Measures how often cross-shard reads have waited for this client's earlier commands. From `WAIT_DEBT_MAX` on, they go to
    /// the workers instead of shared memory.
    pub(super) wait_debt: usize,
    pub(super) share: Share,
    /// With `--resp-cluster`, the hash slots of the command that is beginning.
    pub(super) slots: Slots,
    /// How many full syncs had begun before the client's last write. A later one may have discarded that write.
    pub(super) syncs_at_write: Option<u64>,
    /// The watched keys and their stamps. A missing key has the stamp 0.
    pub watched: HashMap<Vec<u8>, u64>,
    pub tracking: Option<Box<Tracking>>,
    pub topics: [LinkedHashSet<Vec<u8>>; 3],
    /// Messages and invalidations wait here while they would overtake a reply.
    pub(super) late_pushes: Vec<u8>,
    pub(super) late_notices: Vec<Notice>,
    pub(super) late_notice_bytes: usize,

    pub heard: Instant,
    pub(super) written: Instant,
    pub last_command: &'static str,
    pub(super) over_soft_limit_since: Option<Instant>,
}

#[derive(PartialEq, Eq)]
pub(super) enum Flow {
    Next,
    /// Later commands wait for this one's reply.
    Last,
    /// The command has not begun: it waits for earlier commands or for Python.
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
                awaits_room: false,
            },
            input: Buffer::default(),
            output: Buffer::default(),
            parser: Parser::default(),
            prefetched: 0,
            queue: Queue::default(),
            session: Session {
                needs_login: true,
                ..Session::default()
            },
            exec: Exec::None,
            closing: Closing::No,
            wait: Wait::Nothing,
            blocked: Blocked::default(),
            clearance: Clearance::default(),
            standing: Standing::New,
            complaint: None,
            has_ended: false,
            is_bulk: false,
            is_behind: false,
            is_due: false,
            is_deferred: false,
            wait_debt: 0,
            share: Share::default(),
            slots: Slots::None,
            syncs_at_write: None,
            watched: HashMap::new(),
            tracking: None,
            topics: Default::default(),
            late_pushes: Vec::new(),
            late_notice_bytes: 0,
            late_notices: Vec::new(),
            heard: Instant::now(),
            written: Instant::now(),
            last_command: "NULL",
            over_soft_limit_since: None,
        }
    }

    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.wait == Wait::Nothing && self.queue.units.is_empty() && !self.exec.is_replaying()
    }

    #[inline]
    pub(super) fn is_silent(&self) -> bool {
        match self.exec {
            Exec::Replaying { is_silent, .. } => is_silent || self.session.replies == Replies::Off,
            _ => self.session.replies != Replies::On,
        }
    }

    pub(super) fn has_tls(&self) -> bool {
        self.stream.tls.is_some()
    }

    pub fn is_parked(&self) -> bool {
        matches!(self.wait, Wait::Parked(..))
    }

    pub fn is_blocked(&self) -> bool {
        matches!(self.wait, Wait::Parked(..) | Wait::Replicas { .. })
    }

    pub fn awaited(&self) -> Request {
        match self.queue.units.len().checked_sub(1) {
            Some(unit) if self.is_parked() => self.queue.keys_of(unit),
            _ => Vec::new(),
        }
    }

    /// The unanswered blocking command, whose keys have their database prefix. Empty if there is none.
    pub fn blocking_command(&self) -> Request {
        let mut units = self.queue.units.iter();
        let unit = units.rposition(|unit| unit.kind == Kind::Blocking && !matches!(unit.state, State::Done(_)));
        let words = unit.map(|unit| read_command(self.queue.body(unit)));
        words.iter().flatten().map(|word| word.to_vec()).collect()
    }

    pub fn pending(&self) -> usize {
        self.queue.units.len()
    }

    /// Do all that can be done without waiting. Returns whether the output is left for a batch of system calls (`batches.rs`).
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
        if matches!(self.wait, Wait::Hub(_)) {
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

    /// Parse and start the commands in `input`. Returns whether there may be more to do.
    fn begin_commands(&mut self, cx: &mut Context) -> bool {
        if self.exec.is_replaying() {
            return self.go_on_with_exec(cx);
        }
        if self.input.rest().is_empty() || self.closing >= Closing::AfterReply || self.is_stalled() || cx.is_draining {
            return false;
        }
        let (mut input, mut parser) = (std::mem::take(&mut self.input), std::mem::take(&mut self.parser));
        // The topology is checked after the input has arrived, since this process may have been paused before that.
        let checks = cx.options.checks_all || !cx.is_current();
        let (mut at, mut has_more, full) = (0, true, self.output.data.len() + STEP_BYTES);
        let mut timer = super::commands::Timer::default();
        self.is_behind = true;
        if self.is_bulk {
            self.queue.bodies.reserve(input.rest().len().min(5 * STEP_BYTES));
        }
        for _ in 0..STEP_COMMANDS {
            let data = &input.rest()[at..];
            let bytes = match parser.parse(data, self.session.needs_login) {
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
                // If the request has to be copied, huge pages make that faster.
                protocol::lines::buffers::reserve(&mut self.queue.bodies, bytes + STEP_BYTES);
            }
            let flow = match &parser.words(data)[..] {
                [] => Flow::Next,
                args => {
                    // The request can keep the input buffer instead of being copied, but then the input after it is copied.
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
        let is_local = self.queue.units.is_empty() && !self.exec.is_queuing() && !self.session.needs_login;
        let Some(topology) = cx
            .topology
            .as_ref()
            .filter(|_| is_local && rows::is_read(args[0], args.len()))
        else {
            return 0;
        };
        look_ahead(
            &topology.memory.reader,
            &mut cx.lookahead_parser,
            input,
            self.session.database,
        )
    }

    /// Write a reply that is known now. It is sent after those of the earlier commands.
    #[inline]
    pub(super) fn reply<T>(&mut self, write: impl FnOnce(&mut RespSink) -> T) -> T {
        let (is_silent, is_behind) = (self.is_silent(), !self.queue.units.is_empty());
        let buffer = if is_behind {
            &mut self.queue.replies
        } else {
            &mut self.output.data
        };
        let mut sink = RespSink::behind(std::mem::take(buffer), self.session.resp3);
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
            database: self.session.database,
            args: args.iter().map(|arg| arg.to_vec()).collect(),
            queued: self.exec.queued().map(queued),
            is_in_exec: self.exec.is_replaying(),
            slot: self.slots.only(),
        });
        self.wait = Wait::Python {
            question,
            is_silent: self.is_silent(),
        };
        if question == Question::Call && row.writes {
            self.syncs_at_write = Some(cx.waits.syncs_begun());
        }
        if question == Question::Call {
            Flow::Last
        } else {
            Flow::Again
        }
    }

    /// Resume the connection with Python's reply to a command. After a permission check, no reply allows the command, and a reply
    /// refuses it.
    pub fn answer(&mut self, cx: &mut Context, reply: Option<&[u8]>) {
        let Wait::Python { question, is_silent } = self.wait else {
            return;
        };
        self.wait = Wait::Nothing;
        self.heard = Instant::now();
        let Some(reply) = reply else {
            return self.clearance.grant(question);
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
        if let Exec::Replaying { steps, .. } = &mut self.exec {
            steps.pop_front();
        } else if let Ok(Some(bytes)) = self.parser.parse(self.input.rest(), false) {
            is_exec = self.parser.words(self.input.rest())[0].eq_ignore_ascii_case(b"EXEC");
            self.input.consume(bytes);
            self.parser.reset();
        }
        cx.counts.commands += 1;
        self.end_command();
        if is_exec && self.exec.is_queuing() {
            self.discard(cx);
        }
        self.exec.doom();
    }

    #[inline]
    pub(super) fn end_command(&mut self) {
        self.session.replies.end_command();
        self.clearance = Clearance::default();
    }

    /// Execute CLIENT REPLY. The reply to ON itself is sent.
    pub fn set_replies(&mut self, wanted: Replies) {
        self.session.replies.set(wanted);
        if let Wait::Python { is_silent, .. } = &mut self.wait {
            *is_silent &= self.session.replies == Replies::Off;
        }
    }

    pub fn push(&mut self, data: &[u8]) {
        let is_late = self.exec.is_replaying() || matches!(self.wait, Wait::Hub(_));
        (if is_late {
            &mut self.late_pushes
        } else {
            &mut self.output.data
        })
        .extend_from_slice(data);
    }

    fn release_late(&mut self, cx: &mut Context) {
        if !self.exec.is_replaying() {
            self.output.data.extend_from_slice(&std::mem::take(&mut self.late_pushes));
            self.release_notices(cx);
        }
    }

    /// Clear the transaction, subscriptions, tracking and session modes, on RESET or disconnect.
    pub fn reset(&mut self, cx: &mut Context) {
        self.discard(cx);
        self.unsubscribe_all(cx);
        self.track(cx, None);
        self.set_replies(Replies::On);
        (self.session.database, self.session.is_monitor, self.session.reads_stale) = (0, false, false);
    }

    pub(super) fn give_up(&mut self, complaint: Complaint) {
        (self.closing, self.complaint) = (Closing::Now, Some(complaint));
    }
}
