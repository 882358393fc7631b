//! A connection's queue of units: commands as the shards take them, and what becomes of their results.

use super::connection::{Connection, Flow};
use super::huge::Huge;
use super::redirects::Slots;
use super::rows::Row;
use super::stream::empty;
use super::waves::{Failure, Known};
use super::{Context, Request};
use protocol::keys::script_keys;
use protocol::lines::header::{ASKS_CONFINED, SCRIPTS};
use protocol::plan::Reach;
use protocol::prefixes::{in_database, KeysAt};
use protocol::pushes::Effect;
use protocol::reply::Sink;
use protocol::reply_types::{Reply, PLAIN};
use protocol::results::Results;
use protocol::table::Spec;
use protocol::{table, Args};
use rmp::encode::{write_bool, write_map_len};
use shm::databases;
use smallvec::SmallVec;
use std::ops::Range;

/// A queue is sent when it has this many commands or bytes.
const QUEUE_COMMANDS: usize = 2048;
const QUEUE_BYTES: usize = 256 << 10;
/// NOLOOP is not honoured for a unit that writes more keys.
const OWN_KEYS_MAX: usize = 1000;
pub const BY_TEXT: u8 = 1;
pub const BY_DIGEST: u8 = 2;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Command,
    /// It is parked if it finds nothing.
    Blocking,
    /// Its body begins with MULTI. An EXEC's reply is an array; a command that NOLOOP has wrapped has only its own.
    Transaction {
        is_exec: bool,
    },
    /// Its body is the channel, then the message.
    Publish {
        is_shard: bool,
        channel_bytes: usize,
    },
}

pub enum State {
    Unsent,
    Sent,
    Failed(Failure),
    /// Its reply in `Queue::replies`.
    Done(Range<usize>),
}

/// What to do with one result.
pub enum Form {
    Reply(&'static Reply, KeysAt),
    /// `[calls, result]` of a script, with the tracked keys that are forgotten if it has read nothing.
    Told(Request),
    /// The stamp of a watched key.
    Watched(Vec<u8>),
    /// The stamp of a key before or after a write of a NOLOOP client.
    OwnStamp,
    /// Of MULTI and CHECKSTAMP.
    Ignored,
    /// No result: a command of a transaction that the port or Python answers.
    Replayed(Vec<u8>),
}

pub struct Unit {
    pub kind: Kind,
    pub state: State,
    pub body: Range<usize>,
    pub forms: Range<usize>,
    pub commands: u32,
    pub reach: Reach,
    pub effect: Effect,
    /// With `--resp-cluster`.
    pub slots: Slots,
    pub writes: bool,
    /// Header flags: SCRIPTS, and ASKS_CONFINED while a script of it may touch undeclared keys.
    pub scripts: u8,
    /// The hash of its last script.
    pub script: u64,
    /// BY_TEXT and BY_DIGEST: how it names its scripts.
    pub namings: u8,
    /// A blocking command that has found nothing, or was parked.
    pub has_waited: bool,
    /// Python has it, because its worker ended.
    pub was_lost: bool,
    /// It has SCRIPT or FUNCTION commands, which Python sends.
    pub is_for_python: bool,
    pub is_silent: bool,
    pub tries: u8,
}

#[derive(Default)]
pub struct Queue {
    pub units: Vec<Unit>,
    /// The replies of the units before this one are in the output.
    pub written: usize,
    /// The units' commands as msgpack.
    pub bodies: Vec<u8>,
    pub forms: Vec<Form>,
    pub replies: Vec<u8>,
    /// The latest run of reads after other units.
    pub read_run: Range<usize>,
    /// The command of the latest deferred read, which the next one mostly repeats.
    pub read_row: Option<&'static Row>,
    pub huge: Huge,
}

impl Queue {
    /// A unit that begins at the end of the queue.
    pub fn unit(&self, kind: Kind, is_silent: bool, slots: Slots) -> Unit {
        Unit {
            kind,
            state: State::Unsent,
            body: self.bodies.len()..0,
            forms: self.forms.len()..0,
            commands: 0,
            reach: Reach::Any,
            effect: Effect::None,
            slots,
            writes: false,
            scripts: 0,
            script: 0,
            namings: 0,
            has_waited: false,
            was_lost: false,
            is_for_python: false,
            is_silent,
            tries: 0,
        }
    }

    #[inline]
    pub fn add(&mut self, mut unit: Unit) {
        (unit.body.end, unit.forms.end) = (self.bodies.len(), self.forms.len());
        self.units.push(unit);
    }

    /// The reply from `start` on is complete.
    pub fn add_ready(&mut self, start: usize) {
        match self.units.last_mut() {
            Some(Unit {
                state: State::Done(reply),
                ..
            }) if reply.end == start => reply.end = self.replies.len(),
            _ => self.add(Unit {
                state: State::Done(start..self.replies.len()),
                ..self.unit(Kind::Command, false, Slots::None)
            }),
        }
    }

    #[inline]
    pub fn is_full(&self) -> bool {
        self.forms.len() >= QUEUE_COMMANDS || self.bodies.len() + self.replies.len() >= QUEUE_BYTES
    }

    /// Whether only a blocking command is unanswered.
    pub fn is_blocking(&self) -> bool {
        self.units.get(self.written).is_some_and(|unit| unit.kind == Kind::Blocking)
    }

    pub fn clear(&mut self) {
        empty(&mut self.units);
        empty(&mut self.forms);
        empty(&mut self.bodies);
        protocol::lines::buffers::empty(&mut self.replies);
        (self.written, self.read_run, self.huge) = Default::default();
    }

    /// Append a command that is the port's own.
    pub fn write(&mut self, unit: &mut Unit, name: &str, args: &Args, form: Form) {
        write_command(name, args, 0, &mut self.bodies);
        self.forms.push(form);
        unit.commands += 1;
    }

    /// Begin a transaction; `end_transaction` fills in the number of its commands.
    pub fn begin_transaction(&mut self, unit: &mut Unit) {
        self.bodies.extend_from_slice(MULTI);
        self.forms.push(Form::Ignored);
        unit.commands += 1;
    }

    pub fn end_transaction(&mut self, unit: &Unit) {
        let count = &mut self.bodies[unit.body.start..][MULTI.len() - 4..MULTI.len()];
        count.copy_from_slice(&(unit.commands - 1).to_be_bytes());
    }

    /// The keys of a unit that is one command.
    pub fn keys_of(&self, unit: usize) -> Request {
        let words = read_command(self.body(unit));
        let spec = words.first().and_then(|name| table::find(name));
        spec.map_or(Vec::new(), |spec| {
            spec.key_positions(&words).map(|at| words[at].to_vec()).collect()
        })
    }
}

/// `["MULTI", n]`, with four bytes for the number.
pub const MULTI: &[u8] = b"\x92\xa5MULTI\xce\0\0\0\0";

/// `more`: values that the caller appends.
#[inline]
pub fn write_command(name: &str, args: &Args, more: usize, out: &mut Vec<u8>) {
    out.array(1 + args.len() + more);
    out.status(name);
    args.iter().for_each(|arg| out.bytes(arg));
}

/// The reverse of `write_command`.
#[inline]
pub fn read_command(body: &[u8]) -> SmallVec<&[u8], 8> {
    let mut body = Results(body);
    let mut words = SmallVec::new();
    for _ in 0..body.array().unwrap_or(0) {
        words.push(body.word().unwrap_or_default());
    }
    words
}

/// XREAD and XREADGROUP block only with BLOCK.
pub fn may_block(spec: &Spec, args: &Args) -> bool {
    spec.keys_after.is_none() || spec.option_at(args, "BLOCK").is_some()
}

/// The keys of a command (`spec`) or script (None), as they are stored.
pub fn stored_keys(database: u8, spec: Option<&Spec>, args: &Args) -> Request {
    let stored = |at: usize| [&databases::prefix(database), args[at]].concat();
    match spec {
        Some(spec) => spec.key_positions(args).map(stored).collect(),
        None => script_keys(args).map(stored).collect(),
    }
}

impl Connection {
    /// Queue a command, or a script if `spec` is None, as a unit of its own.
    #[inline]
    pub(super) fn add_command(&mut self, cx: &mut Context, row: &Row, spec: Option<&Spec>, args: &Args, kind: Kind) -> Flow {
        let mut unit = self.queue.unit(kind, self.is_silent(), self.slots);
        if kind == Kind::Command && row.writes && self.has_no_loop() {
            if !self.queue.units.is_empty() {
                return Flow::Again;
            }
            unit.kind = Kind::Transaction { is_exec: false };
            self.queue.begin_transaction(&mut unit);
            self.write_own(
                cx,
                &mut unit,
                stored_keys(self.session.database, spec, args),
                |own, cx, unit| {
                    own.write_command(cx, unit, row, spec, args, own.session.database);
                },
            );
            self.queue.end_transaction(&unit);
        } else {
            self.write_command(cx, &mut unit, row, spec, args, self.session.database);
        }
        let flow = if unit.kind == Kind::Command { Flow::Next } else { Flow::Last };
        self.queue.add(unit);
        flow
    }

    /// Queue SCRIPT EXISTS. Workers share their scripts, so any of them can answer.
    pub(super) fn find_scripts(&mut self, args: &Args) -> Flow {
        let mut unit = self.queue.unit(Kind::Command, self.is_silent(), self.slots);
        (unit.scripts, unit.namings) = (SCRIPTS, BY_DIGEST);
        self.queue
            .write(&mut unit, "SCRIPT", &args[1..], Form::Reply(&PLAIN, KeysAt::default()));
        self.queue.add(unit);
        Flow::Next
    }

    /// The log does not say who wrote. The stamps of a NOLOOP client's keys before and after its unit do.
    pub(super) fn write_own(
        &mut self,
        cx: &mut Context,
        unit: &mut Unit,
        mut keys: Request,
        write: impl FnOnce(&mut Self, &mut Context, &mut Unit),
    ) {
        keys.sort_unstable();
        keys.dedup();
        keys.truncate(if keys.len() > OWN_KEYS_MAX { 0 } else { keys.len() });
        keys.iter()
            .for_each(|key| self.queue.write(unit, "KEYSTAMP", &[key], Form::OwnStamp));
        write(self, cx, unit);
        keys.iter()
            .for_each(|key| self.queue.write(unit, "KEYSTAMP", &[key], Form::OwnStamp));
        if let Some(tracking) = &mut self.tracking {
            (tracking.own_keys, tracking.own_stamps) = (keys, Vec::new());
        }
    }

    /// Append a client's command to a unit.
    #[inline]
    pub(super) fn write_command(
        &mut self,
        cx: &mut Context,
        unit: &mut Unit,
        row: &Row,
        spec: Option<&Spec>,
        args: &Args,
        database: u8,
    ) {
        let is_tracked = (spec.is_none() || !row.writes) && self.tracks_reads();
        let fresh = match is_tracked {
            true => cx
                .changes
                .remember(self.id, stored_keys(database, spec, args), cx.options.tracked_keys_max),
            false => Vec::new(),
        };
        unit.commands += 1;
        unit.writes |= row.writes;
        let slots = cx.topology.as_ref().map(|topology| &topology.slots);
        if let Some(spec) = spec {
            unit.reach = unit.reach.and(slots.map_or(Reach::Any, |slots| match self.slots {
                Slots::One(slot) if spec.flags & table::ALL_SHARDS == 0 => slots.of_slot(slot),
                _ => slots.of_command(spec, args),
            }));
            let first = args.get(1).copied().unwrap_or_default();
            unit.effect = unit.effect.and(Effect::of_command(spec, args.len(), first, database));
            in_database(database, spec, args, |args| self.queue.write_body(spec.name, &args[1..]));
            let keys = if database == 0 { KeysAt::default() } else { KeysAt::of(spec) };
            return self.queue.forms.push(Form::Reply(spec.reply_to(args), keys));
        }
        // A function's name must not stand for a script.
        unit.script = xxhash_rust::xxh3::xxh3_64_with_seed(args[1], row.name.starts_with("FCALL").into());
        let known = cx.scripts.get(&unit.script).copied();
        unit.scripts |= SCRIPTS;
        unit.namings |= match row.name {
            "EVAL" | "EVAL_RO" => BY_TEXT,
            "EVALSHA" | "EVALSHA_RO" => BY_DIGEST,
            _ => 0,
        };
        match known {
            Some(Known::Confined { .. }) if !row.writes => unit.effect = unit.effect.and(Effect::Read),
            Some(Known::Confined { may_push: true }) => unit.effect = unit.effect.and(Effect::of_script(args[1])),
            Some(Known::Confined { may_push: false }) => unit.effect = unit.effect.and(Effect::Write(None)),
            // Its wave goes to one shard, which also keeps the order of pushes.
            _ => unit.scripts |= ASKS_CONFINED,
        }
        if let Some(slots) = slots {
            let reach = slots.of_keys(args[script_keys(args)].iter().copied());
            unit.reach = unit.reach.and(if known == Some(Known::Wide) {
                slots.everywhere()
            } else {
                reach
            });
        }
        let is_told = cx.options.has_monitors || !fresh.is_empty();
        write_for_caller(
            row.name,
            args,
            self.session.restriction.as_ref().map(|user| &user.packed[..]),
            database,
            is_told,
            false,
            &mut self.queue.bodies,
        );
        self.queue.forms.push(if is_told {
            Form::Told(fresh)
        } else {
            Form::Reply(&PLAIN, KeysAt::default())
        });
    }
}

/// A command with the map that says for whom it runs; without one if it would be empty, unless `always`.
pub fn write_for_caller(
    name: &str,
    args: &Args,
    rights: Option<&[u8]>,
    database: u8,
    is_told: bool,
    always: bool,
    out: &mut Vec<u8>,
) {
    let entries = u32::from(rights.is_some()) + u32::from(database != 0 || always) + u32::from(is_told);
    write_command(name, &args[1..], usize::from(entries > 0), out);
    if entries == 0 {
        return;
    }
    let _ = write_map_len(out, entries);
    if let Some(rights) = rights {
        out.status("as");
        out.bytes(rights);
    }
    if database != 0 || always {
        out.status("db");
        out.int(database.into());
    }
    if is_told {
        out.status("tell");
        let _ = write_bool(out, true);
    }
}
