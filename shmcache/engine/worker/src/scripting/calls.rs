//! redis.call: checks a command of a script, and runs it in the script's database.

use super::limits::TOLD_BYTES_MAX;
use super::publishing::Publisher;
use super::tally::Tally;
use super::{info, is, is_retried, keyspaces, lossy};
use crate::commands::latencies::Latencies;
use crate::commands::leases::changes_leases;
use crate::cross::{failure_in, Answer};
use crate::owner::Owner;
use protocol::acl::{Denial, Rights};
use protocol::reply::Sink;
use protocol::reply_types::{Reply, PLAIN};
use protocol::results::error_code;
use protocol::rows::is_command;
use protocol::table::{Command, Spec, COMMANDS, WRITE};
use protocol::{resolve, table, Args, Fail, WRONG_SET};
use std::time::Instant;

/// Commands that scripts can call although no shard knows them, with their arities.
const KEYLESS: [(&str, i32); 5] = [("SELECT", 2), ("SWAPDB", 3), ("PUBLISH", 3), ("SPUBLISH", 3), ("PUBSUB", -2)];

/// The state of one running script.
pub struct Session<'a> {
    pub owner: &'a mut Owner,
    pub latencies: &'a mut Latencies,
    pub tally: &'a mut Tally,
    pub publisher: &'a mut Publisher,
    /// The EVAL or FCALL.
    pub command: &'a Args<'a>,
    /// Libraries and functions, for the marker file.
    pub function_counts: (usize, usize),
    /// None for a caller without restrictions.
    pub rights: Option<&'a Rights>,
    pub database: u8,
    pub told: Option<&'a mut Told>,
    pub may_write: bool,
    pub write_error: Option<&'a Fail>,
    pub is_resp3: bool,
    /// Set when a shard cannot be locked: the script must stop.
    pub abort: Option<Fail>,
    pub has_written: bool,
}

/// The calls of a script, for MONITOR and client-side caching.
#[derive(Default)]
pub struct Told {
    calls: Vec<u8>,
    count: usize,
    bytes: usize,
    /// Beyond the limit, each command is listed once more, without arguments.
    names: Vec<Vec<u8>>,
}

impl Told {
    fn add(&mut self, database: u8, mut args: &Args) {
        self.bytes += args.iter().map(|arg| arg.len() + 1).sum::<usize>();
        if self.bytes > TOLD_BYTES_MAX {
            if self.names.len() >= COMMANDS.len() || self.names.iter().any(|name| name == args[0]) {
                return;
            }
            self.names.push(args[0].to_vec());
            args = &args[..1];
        }
        self.count += 1;
        self.calls.array(1 + args.len());
        self.calls.int(database.into());
        args.iter().for_each(|arg| self.calls.bytes(arg));
    }

    /// What precedes the result in `[calls, result]`.
    pub fn finish(self) -> Vec<u8> {
        let mut out = vec![0x92];
        out.array(self.count);
        [out, self.calls].concat()
    }
}

impl Session<'_> {
    /// Writes the reply of a command. Returns its shape if the script speaks RESP3.
    pub fn call(&mut self, args: &Args, out: &mut Vec<u8>) -> Option<&'static Reply> {
        let spec = table::find(args[0]);
        if let Err(fail) = self.admit(spec, args).and_then(|()| self.dispatch(spec, args, out)) {
            out.clear();
            match fail.code {
                "MOVED" => out.error(
                    "CROSSSLOT",
                    "Script attempted to access a key of another shard: declare all keys, with one {hash tag}",
                ),
                // WRONGSET would tell the caller that nothing was executed, but the script keeps its earlier writes.
                WRONG_SET => {
                    let slot = fail.message.split(':').next().unwrap_or_default();
                    let advice = "declare all keys, with one {hash tag}";
                    out.error(
                        "CROSSSLOT",
                        &format!("Script attempted to access a non local key ({slot}): {advice}"),
                    );
                }
                code if is_retried(code) => self.abort = Some(fail),
                code => out.error(code, &fail.message),
            }
        }
        self.is_resp3.then(|| spec.map_or(&PLAIN, |spec| spec.reply_to(args)))
    }

    fn admit(&mut self, spec: Option<&Spec>, args: &Args) -> Result<(), Fail> {
        let arity = spec
            .map(|spec| spec.arity)
            .or_else(|| KEYLESS.iter().find(|(name, _)| is(args[0], name)).map(|row| row.1));
        let problem = match arity {
            None if is_command(&args[..1]) => "This Redis command is not allowed from script",
            None => "Unknown Redis command called from script",
            Some(arity) if !table::arity_fits(arity, args.len()) => "Wrong number of args calling Redis command from script",
            Some(_) => match self.rights.and_then(|rights| rights.denial(args)) {
                Some(Denial::Command(_)) => "The user executing the script can't run this command or subcommand",
                Some(Denial::Key(_)) => {
                    "The user executing the script can't access at least one of the keys mentioned in the command arguments"
                }
                Some(Denial::Channel(_)) => "The user executing the script can't publish to the channel mentioned in the command",
                None => {
                    self.told.iter_mut().for_each(|told| told.add(self.database, args));
                    return Ok(());
                }
            },
        };
        Err(Fail::err(problem))
    }

    fn dispatch(&mut self, spec: Option<&'static Spec>, args: &Args, out: &mut Vec<u8>) -> Result<(), Fail> {
        match spec {
            Some(spec) if spec.flags & table::ALL_SHARDS != 0 && keyspaces::is_whole(args[0]) => keyspaces::run(self, args, out),
            Some(spec) if spec.command == Command::Info => info::run(self, args, out),
            Some(spec) if self.database != 0 => keyspaces::run_in_database(self, spec, args, out),
            Some(_) => self.run(args, out),
            None if is(args[0], "SWAPDB") => keyspaces::run(self, args, out),
            None if is(args[0], "SELECT") => {
                self.database = keyspaces::database_of(args[1], "value is not an integer or out of range")?;
                out.ok();
                Ok(())
            }
            None if is(args[0], "PUBSUB") && !is_command(args) => Err(Fail::err(format!(
                "unknown subcommand '{}'. Try PUBSUB HELP.",
                lossy(args[1])
            ))),
            None => {
                let answer = if is(args[0], "PUBSUB") {
                    self.publisher.inspect(args)
                } else {
                    self.check_may_write().and_then(|()| self.publisher.publish(args))
                };
                self.latencies.ended = Instant::now();
                answer.map(|answer| answer.write(out))
            }
        }
    }

    pub fn check_may_write(&self) -> Result<(), Fail> {
        if self.may_write {
            Ok(())
        } else {
            Err(Fail::err("Write commands are not allowed from read-only scripts."))
        }
    }

    /// Runs a command of the engine, whose keys have their database prefix. An error that concerns shards is returned; all
    /// others are written as the reply.
    #[inline]
    pub fn run(&mut self, args: &Args, out: &mut Vec<u8>) -> Result<(), Fail> {
        let (spec, start) = (resolve(args)?, out.len());
        if spec.flags & WRITE != 0 {
            self.check_may_write()?;
            self.write_error
                .map_or(Ok(()), |fail| Err(Fail::new(fail.code, fail.message.clone())))?;
            self.has_written = true;
        }
        if changes_leases(spec) {
            self.owner.confirm_guesses()?;
        }
        let (begun, errors) = (Instant::now(), self.owner.counters.errors);
        self.owner.run(spec, args, out);
        self.latencies.ended = Instant::now();
        let ns = (self.latencies.ended - begun).as_nanos() as u64;
        self.tally.add_command(spec, self.owner.counters.errors - errors, ns);
        match error_code(&out[start..]) {
            Some(code) if is_retried(code) || code == WRONG_SET => Err(failure_in(&out[start..])),
            _ => Ok(()),
        }
    }

    /// As `run`, but returns the reply or its error.
    pub fn ask(&mut self, args: &Args) -> Result<Answer, Fail> {
        let mut reply = Vec::new();
        self.run(args, &mut reply)?;
        Answer::of(&reply)?.checked()
    }
}
