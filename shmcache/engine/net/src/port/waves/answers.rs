//! Turning a worker's answer to a unit into its reply, or into a failure that `waves.rs` repeats.

use super::{Failure, Known};
use crate::port::connection::{Connection, Exec, Verdict};
use crate::port::results::write;
use crate::port::transactions::Step;
use crate::port::units::{Form, Kind, State};
use crate::port::{rows, Context, Event};
use protocol::plan::Reach;
use protocol::prefixes::KeysAt;
use protocol::reply::Sink;
use protocol::reply_types::PLAIN;
use protocol::resp::RespSink;
use protocol::results::{Malformed, Results, Value};
use protocol::{Reason, WRONG_SET};
use std::collections::VecDeque;
use std::time::Duration;

/// If a blocking command is answered this quickly, the client's next one is first tried without blocking.
const PARKED_BRIEFLY: Duration = Duration::from_micros(300);

impl Connection {
    /// Handle a shard's answer to the queued command or transaction number `at`, which was in flight for `took`.
    #[inline]
    pub(in crate::port) fn take_answer(
        &mut self,
        cx: &mut Context,
        at: usize,
        mut results: Results,
        took: Duration,
    ) -> Result<(), Malformed> {
        let is_parked = self.is_parked();
        if is_parked && results.error().is_none() {
            results.skip(1)?;
        }
        let unit = &mut self.queue.units[at];
        let is_unblocked = unit.kind == Kind::Blocking && matches!(self.blocked.verdict, Some(Verdict::Nil | Verdict::Unblocked));
        if is_unblocked && matches!(results.error(), Some(("UNAVAILABLE", _))) {
            // The last try after CLIENT UNBLOCK is not worth a wait.
            results = Results(b"\xc0");
        }
        let is_empty = unit.kind == Kind::Blocking && results.0.first() == Some(&0xc0);
        unit.has_waited |= is_empty;
        if is_parked {
            self.blocked.parks_at_once = took > PARKED_BRIEFLY;
        }
        match results.error() {
            Some(("WIDER", _)) => {
                unit.reach = Reach::Several(0);
                unit.state = State::Failed(Failure::NotExecuted);
                cx.learn(unit, Known::Wide);
            }
            Some(("MOVED" | "UNAVAILABLE", _)) => {
                // A parked command keeps its place while its shards are claimed, and a try does not.
                self.blocked.parks_at_once |= unit.kind == Kind::Blocking && self.blocked.verdict.is_none();
                unit.state = State::Failed(Failure::NotExecuted);
            }
            // Python turns this error into MOVED, except for a script, which may have written before it failed.
            Some(("READONLY", _)) if cx.options.redirects.is_some() && (unit.scripts == 0 || unit.kind != Kind::Command) => {
                unit.state = State::Failed(Failure::NotExecuted);
            }
            Some((WRONG_SET, message)) if cx.options.redirects.is_some() => {
                unit.state = State::Failed(Failure::refused(WRONG_SET, message))
            }
            Some(_) if is_parked && results.reason() == Some(Reason::Demoted) => self.recall(at),
            _ if is_empty && (cx.is_draining || self.has_ended) => unit.state = State::Unsent,
            _ if is_empty => match self.blocked.after_nothing(is_parked, matches!(unit.reach, Reach::Several(_))) {
                None => (unit.state, unit.tries) = (State::Unsent, 0),
                Some(Verdict::Nil) => self.take_results(cx, at, &mut results)?,
                Some(Verdict::Unblocked) => self.complete(at, |out| {
                    cx.counts
                        .errors
                        .write("UNBLOCKED", "client unblocked via CLIENT UNBLOCK", out)
                }),
                Some(Verdict::Recalled) => self.recall(at),
            },
            _ => self.take_results(cx, at, &mut results)?,
        }
        if is_parked {
            self.heard = cx.now;
        }
        self.landed(cx);
        Ok(())
    }

    /// Answer the EXEC that was just queued, which has no command for the shards.
    pub(in crate::port) fn take_local_exec(&mut self, cx: &mut Context) {
        self.take_results(cx, self.queue.units.len() - 1, &mut Results(b"\xa2OK"))
            .expect("that is the result of MULTI");
    }

    fn recall(&mut self, at: usize) {
        self.queue.units[at].state = State::Failed(Failure::refused("UNBLOCKED", "the role has changed"));
    }

    #[inline]
    pub(in crate::port) fn take_results(&mut self, cx: &mut Context, at: usize, results: &mut Results) -> Result<(), Malformed> {
        if self.tracking.is_some() && at == self.queue.written && self.queue.is_blocking() {
            self.tell_served(cx, at);
        }
        let unit = &self.queue.units[at];
        let (forms, is_exec) = (unit.forms.clone(), unit.kind == Kind::Transaction { is_exec: true });
        let is_reply = |form: &&Form| matches!(form, Form::Reply(..) | Form::Told(_) | Form::Replayed(_));
        let mut sink = RespSink::behind(std::mem::take(&mut self.queue.replies), self.session.resp3);
        let start = sink.out.len();
        if let (Kind::Transaction { .. }, Some((code, message))) = (unit.kind, results.error()) {
            // Nothing was done, so the port's own commands in it do not run either.
            let replies = self.queue.forms[forms].iter().filter(is_reply).count();
            if code == "ABORTED" {
                sink.nil_array();
            } else {
                is_exec.then(|| sink.array(replies));
                (0..replies).for_each(|_| cx.counts.errors.write(code, message, &mut sink.out));
            }
        } else if unit.kind == Kind::Blocking && results.0.first() == Some(&0xc0) {
            sink.nil_array();
        } else {
            if is_exec {
                sink.array(self.queue.forms[forms.clone()].iter().filter(is_reply).count());
            }
            let (mut from, mut steps) = (start, VecDeque::new());
            for form in forms {
                if let Form::Replayed(request) = &mut self.queue.forms[form] {
                    steps.extend([Step::Reply(sink.out.split_off(from)), Step::Command(std::mem::take(request))]);
                    from = sink.out.len();
                } else {
                    self.take_result(cx, form, results, &mut sink)?;
                }
            }
            if !steps.is_empty() {
                steps.push_back(Step::Reply(sink.out.split_off(from)));
                self.exec = Exec::Replaying {
                    steps,
                    is_silent: self.queue.units[at].is_silent,
                };
            }
        }
        if self.queue.units[at].is_silent {
            sink.out.truncate(start);
        }
        self.queue.units[at].state = State::Done(start..sink.out.len());
        self.queue.replies = sink.out;
        Ok(())
    }

    #[inline]
    fn take_result(
        &mut self,
        cx: &mut Context,
        form: usize,
        results: &mut Results,
        sink: &mut RespSink,
    ) -> Result<(), Malformed> {
        let mut stamp = || {
            results.value().map(|value| {
                if let Value::Int(stamp) = value {
                    Some(stamp as u64)
                } else {
                    None
                }
            })
        };
        let (earlier, later) = self.queue.forms.split_at_mut(form + 1);
        match &mut earlier[form] {
            Form::Reply(reply, keys) => {
                sink.expect(reply);
                return write(results, *keys, sink, &mut cx.counts.errors);
            }
            Form::Watched(key) => match stamp()? {
                Some(stamp) => self.watched.get_mut(key).into_iter().for_each(|watched| *watched = stamp),
                None => cx.changes.touch(self.id),
            },
            Form::OwnStamp => {
                let stamp = stamp()?;
                self.tracking
                    .iter_mut()
                    .for_each(|tracking| tracking.own_stamps.extend(stamp));
            }
            Form::Told(fresh) => {
                // A later command may read the same keys.
                let is_last = later.iter().all(|form| matches!(form, Form::OwnStamp));
                if results.error().is_none() && results.array()? == 2 && !take_calls(cx, results)? && is_last {
                    cx.changes.forget(self.id, fresh);
                }
                sink.expect(&PLAIN);
                return write(results, KeysAt::default(), sink, &mut cx.counts.errors);
            }
            Form::Ignored | Form::Replayed(_) => results.skip(1)?,
        }
        Ok(())
    }
}

/// Show monitors the commands that a script has called. Returns whether any of them read a key.
fn take_calls(cx: &mut Context, results: &mut Results) -> Result<bool, Malformed> {
    let mut has_read = false;
    for _ in 0..results.array()? {
        let (mut database, mut words) = (0, Vec::new());
        for _ in 0..results.array()? {
            match results.value()? {
                Value::Int(number) => database = number as u8,
                Value::Bytes(word) => words.push(shm::databases::bare(word).to_vec()),
                _ => return Err(Malformed),
            }
        }
        let row = words.first().and_then(|name| rows::find(name));
        has_read |= row.is_some_and(|row| !row.writes && matches!(row.action, rows::Action::Data(_)));
        if cx.options.has_monitors {
            cx.shared.tell(Event::Called(database, words));
        }
    }
    Ok(has_read)
}
