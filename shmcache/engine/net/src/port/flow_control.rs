//! When a connection reads and writes its socket, the limits of its buffers, and its timeouts.

use super::connection::{Closing, Complaint, Connection, Verdict, Wait};
use super::stream::Buffer;
use super::units::{Kind, Queue};
use super::{tls, Context, Event};
use protocol::reply::ReplyRoom;
use protocol::sockets;
use std::time::Duration;

/// With this much unsent output, a client's requests wait.
const OUTPUT_HIGH_BYTES: usize = 1 << 20;
/// With this much input, requests run despite `OUTPUT_HIGH_BYTES`, because the client may not read before it has sent everything.
const INPUT_URGENT_BYTES: usize = 64 << 20;
/// With this much input, reading stops until the commands have caught up. It is below the smallest query buffer limit.
const INPUT_HIGH_BYTES: usize = 32 << 10;
/// After a socket read of this size, the next one waits while a shard has a backlog, so that buffered input stays in the
/// processor's cache.
const BULK_BYTES: usize = 8 << 10;
const INPUT_LOGIN_BYTES_MAX: usize = 1 << 20;
const HANDSHAKE_TIME: Duration = Duration::from_secs(10);
const IDLE_TIME: Duration = Duration::from_secs(2);

impl Connection {
    /// Whether a batch of system calls (`batches.rs`) may use the socket.
    pub(super) fn is_ordinary(&self) -> bool {
        self.closing == Closing::No && !(self.has_ended || self.has_tls() || self.stream.has_hung_up || self.stream.is_full)
    }

    pub(super) fn may_read_in_batch(&self) -> bool {
        self.stream.is_readable && !self.is_bulk && self.is_ordinary() && self.may_read()
    }

    pub(super) fn may_read(&self) -> bool {
        let catches_up = match self.wait {
            Wait::Nothing => self.is_behind && !self.is_stalled(),
            Wait::Units(_) if self.is_bulk => return false,
            Wait::Units(_) | Wait::Hub(_) => true,
            Wait::Handed => self.queue.units.last().is_some_and(|unit| unit.kind != Kind::Blocking),
            // These may wait for long, and only reading shows that the client has hung up.
            Wait::Parked(..) | Wait::Replicas { .. } | Wait::Python { .. } => false,
        };
        !(self.has_ended
            || self.is_deferred
            || self.closing >= Closing::AfterReply
            || catches_up && self.input.rest().len() > INPUT_HIGH_BYTES)
    }

    pub(super) fn read(&mut self, cx: &mut Context) {
        if !self.stream.is_readable || !self.may_read() {
            return;
        }
        if self.is_bulk && !self.is_blocked() && cx.has_backlog() {
            self.is_deferred = true;
            return cx.deferred.push_back(self.id);
        }
        let bytes = self.stream.receive(&mut cx.room, &mut self.input.data, self.is_bulk);
        self.note_received(cx, bytes);
    }

    pub(super) fn note_received(&mut self, cx: &mut Context, bytes: Option<usize>) {
        match bytes {
            None => {}
            Some(0) => self.has_ended = true,
            Some(bytes) => {
                cx.counts.bytes_in += bytes as u64;
                self.traffic.requests += bytes as u64;
                (self.heard, self.is_bulk) = (cx.now, bytes >= BULK_BYTES);
            }
        }
        if self.has_ended && matches!(self.wait, Wait::Replicas { .. }) && self.exec.is_replaying() {
            // The rest of the transaction still runs.
            self.end_wait(cx, Verdict::Nil);
        }
        // A client that has hung up must not be served an element, nor have a held write executed.
        if self.has_ended && matches!(self.wait, Wait::Replicas { .. }) {
            self.closing = Closing::Now;
        } else if self.has_ended && self.is_parked() {
            // Its worker may have found data at once. Otherwise `dispatch` closes the connection.
            self.unpark(cx, Verdict::Nil);
        } else if self.has_ended && (self.wait != Wait::Nothing || !self.input.rest().is_empty()) {
            cx.shared.tell(Event::HungUp(self.id));
        }
        let most = if self.session.needs_login || self.session.is_sentinel {
            INPUT_LOGIN_BYTES_MAX
        } else {
            cx.options.input_bytes_max
        };
        if self.input.rest().len() > most {
            self.give_up(Complaint::Other("its query buffer is over the limit"));
        }
    }

    pub fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Whether the client's commands wait until it reads replies. Disconnecting it instead would lose popped elements.
    pub(super) fn is_stalled(&self) -> bool {
        self.output.rest().len() > OUTPUT_HIGH_BYTES && (self.input.rest().len() < INPUT_URGENT_BYTES || self.is_output_full())
    }

    /// Whether unsent output is over the reply limit. Invalidations and the rest of a transaction then wait too.
    pub(super) fn is_output_full(&self) -> bool {
        self.output.rest().len() > ReplyRoom::of_process().0
    }

    /// Send the output, and close the connection if it is finished. With `is_done`, no further command can begin with the input so far.
    pub(super) fn flush(&mut self, cx: &mut Context, is_done: bool) {
        self.renew_permit(cx);
        let ends = self.is_idle()
            && match self.closing {
                Closing::AfterReply | Closing::Now => true,
                Closing::WhenIdle if self.input.rest().is_empty() && !self.exec.is_queuing() => true,
                _ => self.has_ended && is_done && !self.is_stalled(),
            };
        if ends && self.stream.tls.as_ref().is_none_or(tls::Session::is_established) {
            // The last reply and the end go out together: in between, a pool would take the connection for a live one.
            sockets::cork(&self.stream.socket);
        }
        let was_stalled = self.is_stalled();
        match self.stream.send(&mut self.output) {
            Ok(bytes) => self.note_sent(cx, bytes),
            Err(_) => self.closing = Closing::Now,
        }
        if ends && self.stream.tls.as_ref().is_some_and(|tls| !tls.is_established()) {
            // A client that is refused gets its error after the handshake, which only writing continues.
            self.stream.is_full = false;
        }
        if ends {
            self.closing = self.closing.max(if self.output.rest().is_empty() {
                Closing::Now
            } else {
                Closing::AfterReply
            });
        }
        if was_stalled && !self.is_stalled() {
            cx.due.push(self.id);
        }
        self.check_output(cx);
    }

    pub(super) fn note_sent(&mut self, cx: &mut Context, bytes: usize) {
        if bytes > 0 {
            cx.counts.bytes_out += bytes as u64;
            self.traffic.replies += bytes as u64;
            self.written = cx.now;
        }
    }

    fn check_output(&mut self, cx: &Context) {
        let (unsent, listens) = (
            self.output.rest().len() + self.late_pushes.len(),
            self.session.is_monitor || self.is_subscribed(),
        );
        let (hard_bytes, soft_bytes, seconds) = cx.options.output[usize::from(listens)];
        let is_over = hard_bytes > 0 && unsent > hard_bytes;
        let since = &mut self.over_soft_limit_since;
        *since = (soft_bytes > 0 && unsent > soft_bytes).then(|| since.unwrap_or(cx.now));
        if is_over || since.is_some_and(|since| cx.now - since > Duration::from_secs(seconds)) {
            self.give_up(Complaint::Unread(if listens { "messages" } else { "replies" }));
        }
    }

    /// Enforce the timeouts, and free the buffers of an idle connection. This runs once a second.
    pub(super) fn check_timeouts(&mut self, cx: &mut Context) {
        if self.is_stalled() && std::mem::take(&mut self.stream.is_full) {
            // Epoll reports room only when a third of the socket's buffer is free, which a slow client takes seconds to read.
            self.flush(cx, false);
        }
        self.check_output(cx);
        let (idle, timeout) = (cx.now.saturating_duration_since(self.heard), cx.options.idle_timeout);
        let may_stay = self.wait != Wait::Nothing || self.session.is_monitor || self.is_subscribed();
        let is_unborn = self.stream.tls.as_ref().is_some_and(|tls| !tls.is_established());
        let is_silent = idle.min(cx.now.saturating_duration_since(self.written)) > timeout;
        if !timeout.is_zero() && is_silent && !may_stay || is_unborn && idle > HANDSHAKE_TIME {
            self.closing = Closing::Now;
        }
        if idle > IDLE_TIME && self.queue.units.is_empty() {
            self.queue = Queue::default();
            for buffer in [&mut self.input, &mut self.output]
                .into_iter()
                .filter(|buffer| buffer.rest().is_empty())
            {
                *buffer = Buffer::default();
            }
        }
    }
}
