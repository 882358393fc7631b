//! The checks of every command, and the choice of who answers it: the port, a shard or Python.

use super::connection::{Connection, Exec, Flow};
use super::rows::{is_one_of, shown, Action, Row};
use super::units::Kind;
use super::{rows, Context, Question};
use protocol::number::int_arg;
use protocol::plan::needs_connection;
use protocol::reply::Sink;
use protocol::table::Spec;
use protocol::{table, unknown_command, Args, Fail};
use reads::instance::is_local;
use shm::databases;
use std::time::Instant;

/// Counts and times the commands that the port answers itself. Consecutive calls of one command are timed together.
#[derive(Default)]
pub struct Timer(Option<(&'static Row, Instant, u64, u64)>);

impl Timer {
    #[inline]
    pub fn start(&mut self, cx: &mut Context, row: &'static Row) {
        if !self.0.is_some_and(|(timed, ..)| std::ptr::eq(timed, row)) {
            self.stop(cx);
            self.0 = Some((row, Instant::now(), 0, 0));
        }
    }

    #[inline]
    pub fn count(&mut self, has_failed: bool) {
        if let Some((_, _, calls, failed)) = &mut self.0 {
            *calls += 1;
            *failed += u64::from(has_failed);
        }
    }

    #[inline]
    pub fn stop(&mut self, cx: &mut Context) {
        if let Some((row, begun, calls @ 1.., failed)) = self.0.take() {
            cx.calls(row).0.note(calls, failed, begun.elapsed().as_nanos() as u64 / calls);
        }
    }
}

pub fn database_of(word: &[u8]) -> Result<u8, Fail> {
    let number = u8::try_from(int_arg(word)?).ok();
    number
        .filter(|&number| number < databases::COUNT)
        .ok_or(Fail::err("DB index is out of range"))
}

/// Whether Python must run the command, because it goes to all shards or uses the connection's stampede-protection leases.
#[inline]
fn needs_python(spec: &Spec, args: &Args) -> bool {
    needs_connection(spec, args) || spec.flags & table::ALL_SHARDS != 0
}

impl Connection {
    /// Check a command, then answer or queue it. With `checks`, Python must allow it first.
    #[inline]
    pub(super) fn begin(&mut self, cx: &mut Context, args: &Args, checks: bool, timer: &mut Timer) -> Flow {
        let row = rows::find(args[0]);
        let flow = match row {
            Some(row) if row.takes(args) => self.admit(cx, row, args, checks, timer),
            _ => self.reject(
                cx,
                row,
                row.map_or_else(|| unknown_command(args), |row| Fail::arity(row.name)),
            ),
        };
        if flow != Flow::Again {
            cx.counts.commands += u64::from(!self.exec.is_replaying());
            self.end_command();
            if let Some(tracking) = &mut self.tracking {
                let keeps = self.exec.is_queuing() || row.is_some_and(|row| row.name == "CLIENT");
                tracking.caching = tracking.caching.filter(|_| keeps);
            }
        }
        flow
    }

    /// Refuse a command before it runs. That dooms its transaction.
    #[cold]
    pub(super) fn reject(&mut self, cx: &mut Context, row: Option<&Row>, mut fail: Fail) -> Flow {
        if let Some(row) = row {
            cx.calls(row).1 += 1;
        }
        self.exec.doom();
        if row.is_some_and(|row| row.name == "EXEC") {
            self.discard(cx);
            let code = if fail.code == "ERR" {
                String::new()
            } else {
                format!("{} ", fail.code)
            };
            fail = Fail::new(
                "EXECABORT",
                format!("Transaction discarded because of: {code}{}", fail.message),
            );
        }
        self.fail(cx, &fail);
        Flow::Next
    }

    #[inline]
    pub(super) fn is_denied(&self, row: &Row, args: &Args) -> bool {
        match self.session.rights() {
            _ if self.session.needs_login => !row.has("no_auth"),
            Some(rights) => rights.denial(args).is_some(),
            None => false,
        }
    }

    #[inline]
    fn admit(&mut self, cx: &mut Context, row: &'static Row, args: &Args, checks: bool, timer: &mut Timer) -> Flow {
        let is_queued = self.exec.is_queuing() && !row.runs_at_once;
        self.last_command = match row.subcommand(args) {
            Ok(subcommand) => subcommand.map_or(row.name, |part| part.name),
            Err(fail) if is_queued || self.session.restriction.is_some() || cx.options.redirects.is_some() => {
                return self.reject(cx, None, fail);
            }
            Err(_) => row.name,
        };
        if matches!(row.action_for(args), Action::Greet) && !self.is_special() && !self.session.is_sentinel {
            // CLIENT SHM needs no login or permission, and ignores CLIENT PAUSE.
            return self.run(cx, row, args, timer);
        }
        if self.session.needs_login && !checks && !self.clearance.is_checked() && !row.has("no_auth") {
            return self.reject(cx, Some(row), Fail::new("NOAUTH", "Authentication required."));
        }
        let is_denied = !self.clearance.is_checked() && self.is_denied(row, args);
        if cx.options.redirects.is_some()
            && !is_denied
            && let Some(flow) = self.redirect(cx, row, args, self.clearance.is_checked() || !checks)
        {
            return flow;
        }
        let may_be_refused = is_queued && cx.topology.as_ref().is_some_and(|topology| topology.is_read_only);
        if !self.clearance.is_checked() && (checks || may_be_refused || is_denied) {
            return self.ask(cx, Question::Check, row, args);
        }
        if !self.session.resp3 && self.is_subscribed() && !self.exec.is_replaying() && !row.has("always") {
            let allowed = "only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context";
            self.fail(
                cx,
                &Fail::err(format!("Can't execute '{}': {allowed}", shown(args[0]).to_lowercase())),
            );
            return Flow::Next;
        }
        if is_queued {
            return self.enqueue(cx, row, args);
        }
        if let Some(fail) = cx.cluster_refusal(row, args) {
            timer.start(cx, row);
            timer.count(true);
            self.fail(cx, &fail);
            return Flow::Next;
        }
        self.run(cx, row, args, timer)
    }

    #[inline]
    fn run(&mut self, cx: &mut Context, row: &'static Row, args: &Args, timer: &mut Timer) -> Flow {
        let result = match row.action_for(args) {
            Action::Data(spec) if !needs_python(spec, args) => return self.data(cx, row, spec, args, timer),
            Action::Call if row.name == "HELLO" && self.is_plain_hello(args) => {
                timer.start(cx, row);
                self.say_hello(cx, args[1]);
                Ok(Flow::Next)
            }
            Action::Data(_) | Action::Call => return self.ask(cx, Question::Call, row, args),
            Action::Script => return self.add_command(cx, row, None, args, Kind::Command),
            Action::Publish { is_shard } => return self.publish(cx, row, args, is_shard),
            action => {
                timer.start(cx, row.own_part(args).unwrap_or(row));
                self.session_command(cx, row, action, args)
            }
        };
        if result != Ok(Flow::Again) {
            timer.count(result.is_err());
        }
        result.unwrap_or_else(|fail| {
            self.fail(cx, &fail);
            Flow::Next
        })
    }

    fn session_command(&mut self, cx: &mut Context, row: &Row, action: Action, args: &Args) -> Result<Flow, Fail> {
        match action {
            Action::Subscribe { kind, is_on } => return self.subscribe(cx, row, args, kind, is_on),
            Action::Exec => return self.exec(cx),
            Action::Greet => return self.greet(cx, args),
            Action::FindScripts => return Ok(self.find_scripts(args)),
            Action::SetInfo => self.set_info(args[2], args[3])?,
            Action::Wait => return self.wait_for_replicas(cx, row, args),
            Action::Watch => return self.watch(cx, &args[1..]),
            Action::Ping if args.len() > 2 => return Err(Fail::arity("ping")),
            Action::Ping | Action::Echo => {
                let is_message = !self.session.resp3 && self.is_subscribed() && row.name == "PING";
                self.reply(|out| match args.get(1) {
                    text if is_message => {
                        out.array(2);
                        out.bytes(b"pong");
                        out.bytes(text.unwrap_or(&&[][..]));
                    }
                    Some(text) => out.bytes(text),
                    None => out.status("PONG"),
                });
                return Ok(Flow::Next);
            }
            Action::Select => self.session.database = database_of(args[1])?,
            Action::Multi if self.exec.is_queuing() => return Err(Fail::err("MULTI calls can not be nested")),
            Action::Multi => self.exec = Exec::Queuing(Default::default()),
            Action::Discard if !self.exec.is_queuing() => return Err(Fail::err("DISCARD without MULTI")),
            _ => self.discard(cx),
        }
        self.reply(Sink::ok);
        Ok(Flow::Next)
    }

    fn set_info(&mut self, option: &[u8], value: &[u8]) -> Result<(), Fail> {
        let options = ["lib-name", "lib-ver"];
        let at = options.iter().position(|name| is_one_of(option, &[name]));
        let at = at.ok_or_else(|| Fail::err(format!("Unrecognized option '{}'", shown(option).replace(['\r', '\n'], " "))))?;
        if !value.iter().all(u8::is_ascii_graphic) {
            return Err(Fail::err(format!(
                "{} cannot contain spaces, newlines or special characters.",
                options[at]
            )));
        }
        self.session.library[at] = value.to_vec();
        if self.session.library[2].is_empty() {
            self.session.library[2] = self.session.library[0].clone();
        }
        Ok(())
    }

    #[inline]
    fn data(&mut self, cx: &mut Context, row: &'static Row, spec: &'static Spec, args: &Args, timer: &mut Timer) -> Flow {
        if spec.flags & table::BLOCKING != 0 && super::units::may_block(spec, args) {
            // `$` must mean the same in the try and in the wait, so a stream read has no separate try.
            self.blocked.parks_at_once |= spec.keys_after.is_some();
            return self.add_command(cx, row, Some(spec), args, Kind::Blocking);
        }
        // A log record may be visible before its value, so a tracked read asks the worker, which sees both.
        if !is_local(spec) || self.tracks_reads() || self.may_need_primary(cx) {
            timer.stop(cx);
            return self.add_command(cx, row, Some(spec), args, Kind::Command);
        }
        self.begin_read(cx, row, spec, args, timer)
    }
}
