//! Lua scripts and functions: EVAL, FCALL and their variants, SCRIPT and FUNCTION (docs/internals/scripting.md).
//!
//! All writes of a script form one group. A script that fails keeps its earlier writes, as in Redis; one that is stopped
//! leaves none.

mod cache;
mod calls;
mod confined;
mod dialect;
mod errors;
mod functions;
pub mod info;
mod keyspaces;
mod library;
pub mod limits;
mod lua;
mod publishing;
mod redis;
mod runtime;
mod sandbox;
pub mod shebang;
mod stdlib;
mod tally;
#[cfg(test)]
mod tests;
mod timer;
mod tokens;
mod values;

use crate::commands::latencies::Latencies;
use crate::owner::Owner;
use cache::Cache;
use calls::{Session, Told};
use functions::Functions;
use protocol::acl::Rights;
use protocol::calls::Calls;
use protocol::decode::Requester;
use protocol::keys::script_keys;
use protocol::number::parse_int;
use protocol::reply::Sink;
use protocol::results::error_code;
use protocol::{Args, Fail, WIDER};
use publishing::Publisher;
use runtime::{Context, Program, Runtime};
use shebang::Flags;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tally::Tally;

/// What scripts need from the worker's process.
pub trait Host: Send + Sync {
    /// `level` is one of Redis' four, from 0 (debug) to 3 (warning).
    fn log(&self, level: u8, event: &str, text: &str);
    /// Asks the supervisor to start the hub. False if pub/sub is turned off.
    fn start_hub(&self) -> bool;
    /// The results of encoded commands, if the hub is in this process (`memory://`).
    fn ask_own_hub(&self, _commands: &[Vec<u8>]) -> Option<Vec<u8>> {
        None
    }
}

pub struct Settings {
    /// The runtime directory. None in an application's process (`memory://`), where scripts use no file, signal or socket.
    pub folder: Option<PathBuf>,
    pub instance: String,
    pub shard: u16,
    pub shards: u16,
    pub time_limit: Duration,
    pub redis_version: String,
    pub run_id: String,
    pub host: Box<dyn Host>,
}

impl Settings {
    fn path(&self, suffix: &str) -> Option<PathBuf> {
        Some(self.folder.as_ref()?.join(format!("{}.{suffix}", self.instance)))
    }

    fn worker_path(&self, shard: u16, suffix: &str) -> Option<PathBuf> {
        self.path(&format!("w{shard}.{suffix}"))
    }
}

/// A command of this module. The first six run a script.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Debug)]
pub enum Entry {
    EvalSha,
    Eval,
    Fcall,
    EvalShaRo,
    EvalRo,
    FcallRo,
    Script,
    Function,
    /// A command about a whole database: see `keyspaces.rs`.
    Keyspace,
}

const ENTRIES: [(&str, Entry); 8] = [
    ("EVALSHA", Entry::EvalSha),
    ("EVAL", Entry::Eval),
    ("FCALL", Entry::Fcall),
    ("EVALSHA_RO", Entry::EvalShaRo),
    ("EVAL_RO", Entry::EvalRo),
    ("FCALL_RO", Entry::FcallRo),
    ("SCRIPT", Entry::Script),
    ("FUNCTION", Entry::Function),
];

fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

fn lossy(text: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(text)
}

impl Entry {
    #[inline]
    pub fn of(name: &[u8]) -> Option<Entry> {
        let found = ENTRIES.iter().find(|(known, _)| is(name, known)).map(|found| found.1);
        found.or_else(|| keyspaces::is_whole(name).then_some(Entry::Keyspace))
    }

    pub fn is_function(self) -> bool {
        matches!(self, Entry::Fcall | Entry::FcallRo)
    }

    pub fn runs_script(self) -> bool {
        self < Entry::Script
    }
}

/// Whether senders repeat a command that fails with this code.
fn is_retried(code: &str) -> bool {
    matches!(code, WIDER | "UNAVAILABLE" | "MOVED" | "REPLAN")
}

/// One worker's scripts and functions.
pub struct Scripts {
    runtime: Runtime,
    cache: Cache,
    functions: Functions,
    publisher: Publisher,
    /// The rules of the last restricted caller, packed and unpacked.
    rights: Option<(Vec<u8>, Arc<Rights>)>,
    tally: Tally,
    /// While set, writes fail with this error. So does a script whose flags declare that it may write.
    pub write_error: Option<Fail>,
}

/// Why a command has no result of its own.
enum Failure {
    Error(Fail),
    /// The open group must be abandoned.
    Abort(Fail),
    /// The same, because the script was stopped.
    Stopped,
}

impl From<Fail> for Failure {
    fn from(fail: Fail) -> Failure {
        Failure::Error(fail)
    }
}

/// One command, and the context of its batch.
pub struct Request<'a> {
    pub entry: Entry,
    pub args: &'a Args<'a>,
    pub requester: Requester<'a>,
    pub may_write: bool,
    /// For the result. The commands that a script calls have the default.
    pub reply_room: protocol::reply::ReplyRoom,
    /// The position in the batch.
    pub place: usize,
    /// Whether the script was stopped. If its round runs again unit by unit, it fails at once.
    pub was_stopped: bool,
    /// Set if it is a script that can only touch its declared keys.
    pub is_confined: bool,
    pub may_push: bool,
    /// Set if it is a script that has called a write command.
    pub has_written: bool,
}

/// One run of a script.
#[derive(Clone, Copy)]
struct Attempt {
    now: Instant,
    /// It runs again if a result that it got from `cross/history.rs` was wrong.
    may_guess: bool,
}

impl Scripts {
    pub fn new(settings: Settings, owner: &Owner) -> Scripts {
        // A marker of the previous worker describes no running script.
        let _ = settings.worker_path(settings.shard, "script").map(std::fs::remove_file);
        let settings = Arc::new(settings);
        Scripts {
            cache: Cache::new(&settings),
            functions: Functions::new(owner.library_files().cloned()),
            publisher: Publisher::new(settings.clone()),
            runtime: Runtime::new(settings),
            rights: None,
            tally: Tally::default(),
            write_error: None,
        }
    }

    pub fn calls(&self) -> impl Iterator<Item = (&'static str, &Calls)> {
        ENTRIES
            .iter()
            .map(|entry| entry.0)
            .zip(&self.tally.entries)
            .filter(|(_, calls)| calls.calls > 0)
    }

    pub fn figures(&mut self) -> [(&'static str, usize); 5] {
        let ((scripts, script_bytes), (libraries, functions)) = (self.cache.size(), self.functions.counts());
        let lua_bytes = self.runtime.used_bytes();
        [
            ("scripts", scripts),
            ("script_bytes", script_bytes),
            ("functions", functions),
            ("libraries", libraries),
            ("lua_bytes", lua_bytes),
        ]
    }

    /// Counts the FUNCTION commands that may have changed the libraries.
    pub fn library_changes(&self) -> u64 {
        self.functions.changes
    }

    /// Whether a function, or a script by its SHA-1, exists and declares `no-writes`.
    pub fn only_reads(&mut self, is_function: bool, name: &[u8], flushes: u64) -> bool {
        self.cache.follow_flushes(flushes, &mut self.runtime);
        let found = match is_function {
            true => self.functions.find(&mut self.runtime, name),
            false => self.cache.by_sha(&mut self.runtime, name),
        };
        found.is_ok_and(|program| program.flags.is_some_and(|flags| flags.no_writes))
    }

    fn rights(&mut self, packed: &[u8]) -> Result<Arc<Rights>, Fail> {
        if let Some((_, rights)) = self.rights.as_ref().filter(|(known, _)| known == packed) {
            return Ok(rights.clone());
        }
        let rights = Arc::new(Rights::unpack(packed).ok_or(Fail::err("the user's permissions cannot be read"))?);
        self.rights = Some((packed.to_vec(), rights.clone()));
        Ok(rights)
    }

    /// Finds the script or function of a command, and checks that it may run.
    fn program(&mut self, Request { entry, args, .. }: &Request) -> Result<Program, Fail> {
        let is_function = entry.is_function();
        match parse_int(args[2]) {
            None if is_function => return Err(Fail::err("Bad number of keys provided")),
            None => return Err(Fail::err("value is not an integer or out of range")),
            Some(..0) => return Err(Fail::err("Number of keys can't be negative")),
            Some(count) if count as usize > args.len() - 3 => {
                return Err(Fail::err("Number of keys can't be greater than number of args"))
            }
            Some(_) => {}
        }
        self.runtime.limit_size();
        let program = match entry {
            Entry::Eval | Entry::EvalRo => self.cache.by_text(&mut self.runtime, args[1]),
            _ if is_function => self.functions.find(&mut self.runtime, args[1]),
            _ => self.cache.by_sha(&mut self.runtime, args[1]),
        }?;
        match (program.flags, &self.write_error) {
            (None | Some(Flags { no_writes: true, .. }), _) => Ok(program),
            _ if *entry >= Entry::EvalShaRo => Err(Fail::err("Can not execute a script with write flag using *_ro command.")),
            (_, Some(fail)) => Err(Fail::new(fail.code, fail.message.clone())),
            _ => Ok(program),
        }
    }

    fn execute(
        &mut self,
        owner: &mut Owner,
        latencies: &mut Latencies,
        request: &mut Request,
        attempt: Attempt,
        told: Option<&mut Told>,
        out: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        let Request {
            entry, args, requester, ..
        } = *request;
        if entry != Entry::Keyspace && args.len() < 2 + usize::from(entry.runs_script()) {
            return Err(Fail::arity(&lossy(args[0])).into());
        }
        if request.was_stopped {
            return Err(Failure::Stopped);
        }
        self.cache.follow_flushes(owner.script_flushes, &mut self.runtime);
        let program = match entry {
            Entry::Script => return self.cache.command(&mut self.runtime, owner, args, out),
            Entry::Function => {
                return self
                    .functions
                    .command(&mut self.runtime, owner, self.write_error.as_ref(), args, out)
            }
            Entry::Keyspace => None,
            _ => Some(self.program(request)?),
        };
        request.is_confined = program.as_ref().is_some_and(|program| program.is_confined);
        request.may_push = program.as_ref().is_none_or(|program| program.may_push);
        let flags = program.as_ref().and_then(|program| program.flags);
        let rights = requester.rights.map(|packed| self.rights(packed)).transpose()?;
        let only_reads = entry.runs_script() && entry >= Entry::EvalShaRo || flags.is_some_and(|flags| flags.no_writes);
        let mut session = Session {
            owner,
            latencies,
            tally: &mut self.tally,
            publisher: &mut self.publisher,
            command: args,
            function_counts: self.functions.counts(),
            rights: rights.as_deref(),
            database: requester.database as u8,
            told,
            may_write: request.may_write && !only_reads,
            write_error: self.write_error.as_ref(),
            is_resp3: false,
            abort: None,
            has_written: false,
        };
        let Some(program) = program else {
            return Ok(keyspaces::run(&mut session, args, out)?);
        };
        for &key in &args[script_keys(args)] {
            shm::databases::with_key(session.database, key, |key| session.owner.note_operand(key));
        }
        session.owner.begin_script(flags.map(|flags| flags.allow_oom));
        // A function could keep a wrong guess in its library's variables.
        if !program.is_function {
            session
                .owner
                .begin_guessing(xxhash_rust::xxh3::xxh3_64(program.name.as_bytes()), attempt.may_guess);
        }
        let result = self.runtime.run(&program, &mut session, attempt.now, request.reply_room, out);
        request.has_written |= session.has_written;
        owner.end_script();
        result
    }
}

impl Owner {
    /// Runs a command of this module and writes its result. Returns when it ended.
    ///
    /// Outside a group, a script gets one of its own. Inside one, it abandons the group if it is stopped or cannot lock a shard.
    pub(crate) fn run_scripting(&mut self, request: &mut Request, latencies: &mut Latencies, out: &mut Vec<u8>) -> Instant {
        let Request {
            entry,
            args,
            requester,
            place,
            ..
        } = *request;
        if self.is_sharded()
            && entry.runs_script()
            && let Err(fail) = self.check_served(args[script_keys(args)].iter().copied())
        {
            out.fail(&fail);
            return Instant::now();
        }
        let is_counted = request.was_stopped;
        let (is_inside, start) = (self.in_group(), out.len());
        let has_own_group = !is_inside && entry.runs_script();
        if !is_inside {
            self.set_time();
        }
        let begun = if is_inside { Instant::now() } else { self.time() };
        let mut told;
        let (mut locks_all, mut may_guess, mut now) = (false, has_own_group, begun);
        let mut may_defer = true;
        loop {
            told = requester.is_told.then(Told::default);
            let mut result = if has_own_group {
                self.begin_deferring(may_defer);
                self.open_for_script(entry, args, locks_all)
            } else {
                Ok(())
            };
            result = result.and_then(|()| {
                let mut scripts = self.scripts.take().ok_or(Fail::err("scripts run only in a worker"))?;
                let attempt = Attempt { now, may_guess };
                let result = scripts.execute(self, latencies, request, attempt, told.as_mut(), out);
                self.scripts = Some(scripts);
                self.summarize_scripts();
                result
            });
            let has_guessed = self.end_guessing();
            if let Err(Failure::Abort(_) | Failure::Stopped) = result {
                self.abandon_group();
            } else if has_own_group {
                result = self
                    .commit_group()
                    .map_err(|refused| Failure::Abort(refused.into()))
                    .and(result);
            }
            let (fail, is_aborted) = match result {
                Ok(()) => break,
                Err(Failure::Error(fail)) => (fail, false),
                Err(Failure::Abort(fail)) => (fail, has_own_group),
                Err(Failure::Stopped) => {
                    request.was_stopped = true;
                    (runtime::Interrupted::Stopped.into(), false)
                }
            };
            out.truncate(start);
            if has_own_group && !locks_all && fail.code == WIDER && self.own_shard() == 0 {
                locks_all = true;
            } else if is_aborted && has_guessed && !self.must_wait() {
                may_guess = false;
            } else if is_aborted && self.may_stem_from_deferral(&fail) {
                (may_guess, may_defer) = (false, false);
            } else if is_aborted && self.waits_instead(&fail, true) {
                // It is counted when it runs again.
                out.fail(&fail);
                return Instant::now();
            } else {
                out.fail(&fail);
                break;
            }
            now = Instant::now();
        }
        let (ended, code) = (Instant::now(), error_code(&out[start..]));
        if is_counted || code.is_some_and(is_retried) {
            // Only one attempt counts.
            return ended;
        }
        let ns = (ended - begun).as_nanos() as u64;
        let is_final = !self.in_group();
        if let Some(Scripts { tally, .. }) = self.scripts.as_deref_mut() {
            tally.add_entry(entry, code.is_some(), ns);
            if is_final {
                self.counters.count_script_calls(tally.end_group(true));
            }
            tally.record(latencies);
        }
        latencies.note_alone(self, ns, place, args);
        if let Some(told) = told.filter(|_| is_inside == self.in_group()) {
            out.splice(start..start, told.finish());
        }
        if self.scripts.as_ref().is_some_and(|scripts| scripts.publisher.is_full()) {
            self.send_script_messages();
        }
        ended
    }

    fn open_for_script(&mut self, entry: Entry, args: &Args, locks_all: bool) -> Result<(), Failure> {
        self.open_group();
        if locks_all {
            return self.hold_all().map_err(|refused| Failure::Abort(refused.into()));
        }
        for at in script_keys(args) {
            let shard = self.shard_of(args[at]);
            if shard != self.own_shard() {
                self.hold_later(shard, entry.is_function());
            }
        }
        if entry.is_function() {
            // An abort does not restore its library's variables.
            self.confirm_guesses().map_err(|refused| Failure::Abort(refused.into()))?;
        }
        Ok(())
    }

    /// Settles what scripts did outside the shard, when their group is committed or abandoned.
    #[inline]
    pub(crate) fn end_script_effects(&mut self, is_committed: bool) {
        self.drop_libraries();
        if let Some(scripts) = &mut self.scripts {
            scripts.publisher.end_group(is_committed);
            scripts.functions.end_group(is_committed);
            self.counters.count_script_calls(scripts.tally.end_group(is_committed));
        }
    }

    /// Adds the commands of scripts whose transaction or round was committed. It must run before `latencies` is read.
    #[inline]
    pub fn record_script_calls(&mut self, latencies: &mut Latencies) {
        if let Some(scripts) = &mut self.scripts {
            scripts.tally.record(latencies);
        }
    }

    /// Publishes the messages of committed scripts. It must run before their replies are sent.
    #[inline]
    pub fn send_script_messages(&mut self) {
        if let Some(scripts) = &mut self.scripts {
            scripts.publisher.send();
        }
    }
}
