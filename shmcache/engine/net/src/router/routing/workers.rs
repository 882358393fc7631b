//! Requests on their way to the workers, and the workers' replies.

use super::{unavailable, Routing};
use crate::router::lanes::{Lane, Sent, Waiting};
use crate::router::message::{Outlet, Request};
use crate::router::sessions::Outcome;
use crate::router::{checks, Event};
use protocol::lines::{header as fields, Header, Line};
use protocol::Fail;
use shm::layout::log::HEAD_STAMP;
use std::borrow::Cow;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

impl<O: Outlet> Routing<O> {
    /// Whatever the caller does with the lane, the next turn visits it.
    pub fn lane(&mut self, shard: usize) -> &mut Lane {
        let lane = &mut self.lanes[shard];
        if !std::mem::replace(&mut lane.is_active, true) {
            self.active.push(shard);
        }
        lane
    }

    pub(super) fn dispatch(&mut self, shard: usize, request: Request, is_waiter: bool) {
        let (limits, id) = (self.shared.limits, request.id());
        let lane = self.lane(shard);
        if !lane.is_up() && lane.backlog_bytes + request.payload.len() <= limits.backlog_bytes {
            let refused_at = Instant::now() + limits.unavailable_wait;
            lane.push_backlog(Waiting {
                request: request.into_owned(),
                is_waiter,
                refused_at,
            });
            return self.counts.waiting += 1;
        }
        let Some((number, end)) = lane.is_up().then(|| lane.send(&request, limits.backlog_bytes)).flatten() else {
            return self.give_up(
                shard,
                request,
                is_waiter,
                format!("the worker of shard {shard} is not running"),
            );
        };
        let withdrawal = is_waiter.then(|| checks::withdrawal(&request)).flatten();
        lane.sent.insert(
            number,
            Sent {
                route: request.route,
                id,
                is_waiter,
                withdrawal,
                end,
            },
        );
    }

    pub(super) fn give_up(&mut self, shard: usize, request: Request, is_waiter: bool, reason: String) {
        self.shared.loads[shard].fetch_sub(1, Relaxed);
        self.settle(&request.route.client, is_waiter);
        self.refuse(request.route, &request.header, unavailable(reason + "; not executed"));
    }

    pub(super) fn pop_backlog(&mut self, shard: usize) -> Option<Waiting> {
        self.lanes[shard].pop_backlog().inspect(|_| self.counts.waiting -= 1)
    }

    /// Close a session, and tell what became of its writes. None if it is unknown, or has another key.
    pub fn outcomes(&mut self, client: &[u8], curve_key: &[u8], ids: &[u64]) -> Option<Vec<Outcome>> {
        if !self.sessions.close(client, Some(curve_key)) {
            return None;
        }
        self.withdraw(|request| *request.route.client == *client, "the session was closed");
        self.sessions.outcomes(client, ids)
    }

    /// Refuse some of the requests that wait for a worker.
    pub(super) fn withdraw(&mut self, is_meant: impl Fn(&Request) -> bool, reason: &str) {
        for shard in 0..self.lanes.len() {
            for waiting in self.lanes[shard].withdraw(&is_meant) {
                self.counts.waiting -= 1;
                self.give_up(shard, waiting.request, waiting.is_waiter, reason.into());
            }
        }
    }

    fn remove_sent(&mut self, shard: usize, number: u64) -> Option<Sent> {
        let sent = self.lanes[shard].sent.remove(&number)?;
        self.shared.loads[shard].fetch_sub(1, Relaxed);
        self.settle(&sent.route.client, sent.is_waiter);
        Some(sent)
    }

    /// The lane must have no line. Its backlog is sent in order.
    pub fn add_line(&mut self, shard: usize, line: Line) {
        let lane = self.lane(shard);
        (lane.line, lane.is_draining, lane.has_ended) = (Some(line), false, false);
        while let Some(waiting) = self.pop_backlog(shard) {
            self.dispatch(shard, waiting.request, waiting.is_waiter);
        }
    }

    fn take_replies(&mut self, shard: usize) {
        let Some(mut line) = self.lanes[shard].line.take() else {
            return;
        };
        // What a worker has answered before its end still counts.
        let mut has_ended = line.push().is_err();
        while let Ok(Some(place)) = line.next_frame().inspect_err(|_| has_ended = true) {
            let (header, payload) = line.frame(place);
            let Some(Sent { mut route, id, .. }) = self.remove_sent(shard, fields::request_id(header)) else {
                continue;
            };
            if header[1] & fields::ERROR == 0 && route.envelope().is_some() {
                let stamps: Vec<u8> = self
                    .view
                    .logs
                    .iter()
                    .flat_map(|log| log.word(HEAD_STAMP).to_le_bytes())
                    .collect();
                route = route.with_envelope(if stamps.iter().any(|&byte| byte != 0) { &stamps } else { &[] });
            }
            self.answer(&route, &fields::renumbered(*header, id), Cow::Borrowed(payload));
        }
        line.release_frames();
        let lane = &mut self.lanes[shard];
        (lane.line, lane.has_ended) = (Some(line), lane.has_ended || has_ended);
    }

    /// Close the line after its last replies. Of a request that the worker has taken, only the client can decide what to do.
    pub fn end_line(&mut self, shard: usize) {
        let lane = &mut self.lanes[shard];
        lane.has_ended |= lane.line.as_mut().is_some_and(Line::has_ended);
        self.take_replies(shard);
        let lane = &mut self.lanes[shard];
        let Some(line) = lane.line.take() else { return };
        // A worker that still runs may yet take the rest.
        let taken = if std::mem::take(&mut lane.has_ended) {
            line.taken()
        } else {
            u64::MAX
        };
        let mut numbers: Vec<u64> = lane.sent.keys().copied().collect();
        numbers.sort_unstable_by_key(|number| number & !fields::SENDER_BITS);
        for number in numbers {
            let Sent { route, id, end, .. } = self.remove_sent(shard, number).expect("it was listed");
            let fail = if end > taken {
                unavailable("the worker exited before it received the request; not executed")
            } else {
                Fail::new(
                    "OUTCOMEUNKNOWN",
                    "the worker has exited; the request may or may not have been executed",
                )
                .because(protocol::Reason::WorkerExited)
            };
            self.refuse(route, &fields::renumbered(Header::default(), id), fail);
        }
    }

    /// Hand on the workers' replies, and refuse what has waited too long for a worker.
    pub fn serve_lanes(&mut self, now: impl Fn() -> Instant) {
        for at in 0..self.active.len() {
            let shard = self.active[at];
            self.take_replies(shard);
            if self.lanes[shard].has_ended {
                self.end_line(shard);
                self.shared.events.push(Event::Lost(self.thread, shard));
            }
            while self.lanes[shard]
                .backlog
                .front()
                .is_some_and(|waiting| waiting.refused_at <= now())
            {
                let Waiting { request, is_waiter, .. } = self.pop_backlog(shard).expect("there is one");
                self.give_up(
                    shard,
                    request,
                    is_waiter,
                    format!("the worker of shard {shard} is not running"),
                );
            }
        }
        self.send_due_collections(now);
    }

    /// Ask the workers to ring. Returns how long the thread may sleep; None: until it is woken.
    pub fn prepare_sleep(&mut self) -> Option<Duration> {
        let mut wait = self
            .collections
            .next_due()
            .map(|due| due.saturating_duration_since(Instant::now()));
        let mut limit = |time: Duration| wait = Some(wait.map_or(time, |wait| wait.min(time)));
        self.sessions.expire().into_iter().for_each(&mut limit);
        self.active.retain(|&shard| {
            let lane = &mut self.lanes[shard];
            if lane.has_ended || !lane.sent.is_empty() && lane.line.as_mut().is_some_and(|line| !line.may_sleep()) {
                limit(Duration::ZERO);
            }
            if let Some(waiting) = lane.backlog.front() {
                limit(waiting.refused_at.saturating_duration_since(Instant::now()));
            }
            lane.is_active = lane.has_ended || !lane.sent.is_empty() || !lane.backlog.is_empty();
            lane.is_active
        });
        wait
    }
}
