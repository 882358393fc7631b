//! MULTI, EXEC and WATCH. The shards' commands of a transaction are one unit; the others are replayed after it.

use super::commands::{database_of, Timer};
use super::connection::{Closing, Complaint, Connection, Exec, Flow, Wait};
use super::redirects::Slots;
use super::rows::{is_one_of, Action, Row};
use super::units::{stored_keys, write_for_caller, Form, Kind, State, Unit};
use super::{rows, Context, Request};
use protocol::lines::header::{ASKS_CONFINED, SCRIPTS};
use protocol::plan::Reach;
use protocol::reply::Sink;
use protocol::reply_types::PLAIN;
use protocol::requests::{write_request, Parser};
use protocol::{Args, Fail, Refused};
use shm::databases;

const QUEUED_MAX: usize = 1_000_000;
/// The shards run these subcommands of SCRIPT and FUNCTION, so that later commands of the transaction see their effect.
const OF_SHARDS: [&str; 7] = ["DELETE", "DUMP", "EXISTS", "FLUSH", "LIST", "LOAD", "RESTORE"];

#[derive(Default)]
pub struct Transaction {
    pub requests: Vec<u8>,
    pub count: usize,
    pub is_broken: bool,
    denies_oom: bool,
    /// The hash slots of the commands before the first error, as in Redis.
    pub(super) slots: Slots,
    pub(super) writes: bool,
}

pub enum Step {
    Reply(Vec<u8>),
    Command(Vec<u8>),
}

fn each(mut requests: &[u8], mut visit: impl FnMut(&'static Row, &Args, &[u8])) {
    let mut parser = Parser::default();
    while let Ok(Some(bytes)) = parser.parse(requests, false) {
        let args = parser.words(requests);
        visit(rows::find(args[0]).expect("it was queued"), &args, &requests[..bytes]);
        drop(args);
        parser.reset();
        requests = &requests[bytes..];
    }
}

impl Transaction {
    pub fn requests(&self) -> Vec<Request> {
        let mut found = Vec::new();
        each(&self.requests, |_, args, _| {
            found.push(args.iter().map(|arg| arg.to_vec()).collect())
        });
        found
    }
}

impl Connection {
    pub(super) fn enqueue(&mut self, cx: &mut Context, row: &Row, args: &Args) -> Flow {
        let Exec::Queuing(transaction) = &mut self.exec else {
            unreachable!("the caller has checked")
        };
        let denies_oom = row.denies_oom(args);
        if matches!(row.action, Action::Call) && row.has("no_multi") {
            return self.reject(cx, None, Fail::err("Command not allowed inside a transaction"));
        } else if denies_oom && cx.is_full() {
            return self.reject(cx, Some(row), Refused::OutOfMemory.into());
        } else if transaction.count >= QUEUED_MAX {
            return self.reject(
                cx,
                None,
                Fail::err(format!("a transaction can have at most {QUEUED_MAX} commands")),
            );
        }
        if transaction.requests.len() > cx.options.input_bytes_max {
            self.give_up(Complaint::Other("its transaction is over the query buffer limit"));
            return Flow::Last;
        }
        transaction.requests.reserve(512);
        write_request(args, &mut transaction.requests);
        transaction.count += 1;
        transaction.denies_oom |= denies_oom;
        if !transaction.is_broken {
            transaction.slots = transaction.slots.and(self.slots);
            transaction.writes |= row.writes;
        }
        self.reply(|out| out.status("QUEUED"));
        Flow::Next
    }

    pub(super) fn discard(&mut self, cx: &mut Context) {
        self.exec.take_queued();
        if !self.watched.is_empty() {
            let counts = &cx.shared.watched_keys;
            self.watched.keys().for_each(|key| counts.remove(counts.hash(key)));
            cx.changes.unwatch(self.id, std::mem::take(&mut self.watched).into_keys());
        }
    }

    /// Execute WATCH. EXEC detects changes by comparing stamps. The write log reveals a key that was created and deleted again.
    pub(super) fn watch(&mut self, cx: &mut Context, keys: &Args) -> Result<Flow, Fail> {
        if self.exec.is_queuing() {
            return Err(Fail::err("WATCH inside MULTI is not allowed"));
        } else if !self.queue.units.is_empty() {
            return Ok(Flow::Again);
        }
        cx.changes.need();
        for key in keys {
            let key = [&databases::prefix(self.session.database), *key].concat();
            if !self.watched.contains_key(&key) {
                self.watched.insert(key.clone(), 0);
                let mut unit = self.queue.unit(Kind::Command, true, self.slots);
                unit.reach = cx
                    .topology
                    .as_ref()
                    .map_or(Reach::Any, |topology| Reach::One(topology.slots.shard_of(&key)));
                self.queue.write(&mut unit, "KEYSTAMP", &[&key], Form::Watched(key.clone()));
                self.queue.add(unit);
                cx.shared.watched_keys.add(cx.shared.watched_keys.hash(&key));
                cx.changes.watch(self.id, key);
            }
        }
        self.reply(Sink::ok);
        Ok(Flow::Last)
    }

    pub(super) fn exec(&mut self, cx: &mut Context) -> Result<Flow, Fail> {
        // The client's own earlier writes may touch a watched key.
        if (self.has_no_loop() || !self.watched.is_empty()) && !self.queue.units.is_empty() {
            return Ok(Flow::Again);
        }
        let transaction = self.exec.take_queued().ok_or(Fail::err("EXEC without MULTI"))?;
        let is_touched =
            !self.watched.is_empty() && cx.changes.is_touched(self.id, self.watched.values().any(|&stamp| stamp == 0));
        let watched: Vec<_> = self
            .watched
            .iter()
            .map(|(key, stamp)| (key.clone(), stamp.to_string()))
            .collect();
        self.discard(cx);
        if transaction.is_broken {
            return Err(Fail::new("EXECABORT", "Transaction discarded because of previous errors."));
        } else if transaction.denies_oom && cx.is_full() {
            let full = Fail::from(Refused::OutOfMemory);
            return Err(Fail::new(
                "EXECABORT",
                format!("Transaction discarded because of: OOM {}", full.message),
            ));
        } else if is_touched {
            self.reply(|out| out.nil_array());
            return Ok(Flow::Next);
        }
        let mut unit = self
            .queue
            .unit(Kind::Transaction { is_exec: true }, self.is_silent(), self.slots);
        self.queue.begin_transaction(&mut unit);
        if !watched.is_empty() {
            let pairs: Vec<&[u8]> = watched.iter().flat_map(|(key, stamp)| [&key[..], stamp.as_bytes()]).collect();
            self.queue.write(&mut unit, "CHECKSTAMP", &pairs, Form::Ignored);
            let keys = watched.iter().map(|(key, _)| &key[..]);
            unit.reach = cx
                .topology
                .as_ref()
                .map_or(Reach::Any, |topology| topology.slots.of_keys(keys));
        }
        let (mut own_keys, mut database) = (Vec::new(), self.session.database);
        if self.has_no_loop() {
            each(&transaction.requests, |row, args, _| match row.action {
                _ if cx.cluster_refusal(row, args).is_some() => {}
                Action::Select => database = database_of(args[1]).unwrap_or(database),
                Action::Data(spec) if row.writes => own_keys.extend(stored_keys(database, Some(spec), args)),
                Action::Script if row.writes => own_keys.extend(stored_keys(database, None, args)),
                _ => {}
            });
        }
        let is_wrapped = !own_keys.is_empty();
        self.write_own(cx, &mut unit, own_keys, |own, cx, unit| {
            own.write_queued(cx, unit, &transaction.requests)
        });
        self.queue.end_transaction(&unit);
        let replays = self.queue.forms[unit.forms.start..]
            .iter()
            .any(|form| matches!(form, Form::Replayed(_)));
        let is_local = unit.commands == 1;
        self.queue.add(unit);
        if is_local {
            self.take_local_exec(cx);
        }
        Ok(if replays || is_wrapped { Flow::Last } else { Flow::Next })
    }

    fn write_queued(&mut self, cx: &mut Context, unit: &mut Unit, requests: &[u8]) {
        let mut database = self.session.database;
        each(requests, |row, args, request| {
            let is_of_scripts = matches!(row.name, "SCRIPT" | "FUNCTION") && is_one_of(args[1], &OF_SHARDS);
            let is_of_database = matches!(row.name, "FLUSHALL" | "FLUSHDB" | "SWAPDB" | "DBSIZE" | "RANDOMKEY");
            match row.action_for(args) {
                // The user's rules may have changed since it was queued. The replay gives either error.
                _ if self.is_denied(row, args) || cx.cluster_refusal(row, args).is_some() => {
                    self.queue.forms.push(Form::Replayed(request.to_vec()))
                }
                _ if is_of_scripts || is_of_database => {
                    write_for_caller(
                        row.name,
                        args,
                        None,
                        if is_of_database { database } else { 0 },
                        false,
                        is_of_database,
                        &mut self.queue.bodies,
                    );
                    self.queue.forms.push(Form::Reply(&PLAIN, Default::default()));
                    unit.commands += 1;
                    unit.reach = cx
                        .topology
                        .as_ref()
                        .map_or(Reach::Any, |topology| topology.slots.everywhere());
                    unit.writes |= row.writes;
                    unit.scripts = SCRIPTS | ASKS_CONFINED;
                    unit.is_for_python |= is_of_scripts;
                }
                Action::Data(spec) => self.write_command(cx, unit, row, Some(spec), args, database),
                Action::Script => self.write_command(cx, unit, row, None, args, database),
                action => {
                    if let Action::Select = action {
                        database = database_of(args[1]).unwrap_or(database);
                    }
                    self.queue.forms.push(Form::Replayed(request.to_vec()));
                }
            }
        });
    }

    /// The connection is to be closed. Returns whether a committed transaction has to run to its end first, without replies.
    pub(super) fn lingers(&mut self, cx: &mut Context) -> bool {
        let is_owed = |form: &Form| matches!(form, Form::Replayed(request) if !request.is_empty());
        let is_in_flight = matches!(self.wait, Wait::Units(_) | Wait::Handed) && self.queue.forms.iter().any(is_owed);
        // Without news, this function has already returned true, and the connection has made no progress since.
        let has_news = !self.has_ended || !self.output.rest().is_empty();
        if !(has_news && (self.exec.is_replaying() || is_in_flight)) {
            return false;
        }
        for unit in &mut self.queue.units {
            unit.is_silent = true;
            if let State::Done(reply) = &mut unit.state {
                reply.end = reply.start;
            }
        }
        self.output = Default::default();
        (self.closing, self.has_ended) = (Closing::AfterReply, true);
        if let Exec::Replaying { is_silent, .. } = &mut self.exec {
            *is_silent = true;
        }
        cx.due.push(self.id);
        true
    }

    /// Send a committed EXEC's replies and run its remaining commands. Returns false if the output is full.
    pub(super) fn go_on_with_exec(&mut self, cx: &mut Context) -> bool {
        let mut timer = Timer::default();
        while self.wait == Wait::Nothing && self.queue.units.is_empty() {
            if self.is_output_full() && matches!(&self.exec, Exec::Replaying { steps, .. } if !steps.is_empty()) {
                timer.stop(cx);
                return false;
            }
            match self.exec.next_step() {
                None => break,
                Some(Step::Reply(reply)) => self.reply(|out| out.out.extend_from_slice(&reply)),
                Some(Step::Command(request)) => {
                    let mut flow = Flow::Next;
                    each(&request, |row, args, _| match row.name {
                        "MONITOR" => self.fail(cx, &Fail::err("MONITOR isn't allowed for DENY BLOCKING client")),
                        "SSUBSCRIBE" => self.fail(cx, &Fail::err("SSUBSCRIBE isn't allowed for a DENY BLOCKING client")),
                        _ => flow = self.begin(cx, args, false, &mut timer),
                    });
                    if let (Flow::Again, Exec::Replaying { steps, .. }) = (flow, &mut self.exec) {
                        steps.push_front(Step::Command(request));
                    }
                }
            }
        }
        timer.stop(cx);
        true
    }
}
