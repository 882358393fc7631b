//! A batch as it comes from the wire: msgpack array of commands in, msgpack array of results out.

use super::latencies::Latencies;
use super::reply::Sink;
use super::table::{self, Spec};
use super::{resolve, Args, Fail};
use crate::index::EXPECTED;
use crate::owner::admission::Reserve;
use crate::owner::lease_table::Caller;
use crate::owner::Owner;
use rmp::Marker;
use smallvec::SmallVec;
use std::time::Instant;

pub const FLAG_TRANSACTION: u32 = 1;
pub const FLAG_READ_ONLY: u32 = 2;
/// Commands of one kind that follow each other, and take no time, have one look at the clock together: each would take a tenth of what they do.
const TIMED_TOGETHER: usize = 8;
/// With so much in one reply the rest of the batch is not executed: its sender asks again, also for what it reads only.
const FULL_REPLY_BYTES: usize = 256 << 20;
/// A longer one does not arrive: `MESSAGE_BYTES_MAX` of the Python side, less some framing.
const MAX_REPLY_BYTES: usize = (512 << 20) + (512 << 10);
const NOT_EXECUTED: &str = "not executed: the earlier replies already fill the message";
const QUICK_NS: u64 = 2_000;
/// One batch must not hold the shard for long: who has more to do sends several.
pub const MAX_BATCH_COMMANDS: usize = 16_384;
/// A transaction cannot be divided.
pub const MAX_TRANSACTION_COMMANDS: usize = 1 << 20;
/// Of one command. Each takes 24 bytes while it runs, however short it is.
const MAX_ARGUMENTS: usize = 1 << 23;

/// Why nothing of a batch is carried out.
#[derive(Debug, PartialEq, Eq)]
pub enum Unfit {
    /// The payload is not what `docs/internals/protocol.md` describes.
    Malformed(&'static str),
    TooLarge(String),
    /// Its only command waits, in the place of this ticket or else 0 (`owner/lease_table.rs`).
    Parked(u64),
}

use Unfit::Malformed;

enum Argument {
    /// Bytes of the payload.
    Payload(usize, usize),
    /// Bytes of the arena: numbers written out.
    Arena(usize, usize),
}

impl Argument {
    #[inline]
    fn of<'a>(&self, payload: &'a [u8], arena: &'a [u8]) -> &'a [u8] {
        match *self {
            Argument::Payload(from, to) => &payload[from..to],
            Argument::Arena(from, to) => &arena[from..to],
        }
    }
}

struct Decoder<'a> {
    data: &'a [u8],
    at: usize,
}

impl<'a> Decoder<'a> {
    #[inline]
    fn take(&mut self, bytes: usize) -> Result<&'a [u8], Unfit> {
        let end = self
            .at
            .checked_add(bytes)
            .filter(|&end| end <= self.data.len())
            .ok_or(Malformed("it ends in the middle"))?;
        let taken = &self.data[self.at..end];
        self.at = end;
        Ok(taken)
    }

    #[inline]
    fn number(&mut self, bytes: usize) -> Result<u64, Unfit> {
        Ok(self.take(bytes)?.iter().fold(0, |number, &byte| number << 8 | byte as u64))
    }

    #[inline]
    fn marker(&mut self) -> Result<Marker, Unfit> {
        Ok(Marker::from_u8(self.take(1)?[0]))
    }

    #[inline]
    fn array(&mut self) -> Result<usize, Unfit> {
        Ok(match self.marker()? {
            Marker::FixArray(length) => length as usize,
            Marker::Array16 => self.number(2)? as usize,
            Marker::Array32 => self.number(4)? as usize,
            _ => return Err(Malformed("an array was expected")),
        })
    }

    #[inline]
    fn argument(&mut self, arena: &mut Vec<u8>) -> Result<Argument, Unfit> {
        let length = match self.marker()? {
            Marker::FixStr(length) => length as usize,
            Marker::Bin8 | Marker::Str8 => self.number(1)? as usize,
            Marker::Bin16 | Marker::Str16 => self.number(2)? as usize,
            Marker::Bin32 | Marker::Str32 => self.number(4)? as usize,
            number => {
                let start = arena.len();
                let mut digits = itoa::Buffer::new();
                let text = match number {
                    Marker::FixPos(value) => digits.format(value),
                    Marker::FixNeg(value) => digits.format(value),
                    Marker::U8 => digits.format(self.number(1)?),
                    Marker::U16 => digits.format(self.number(2)?),
                    Marker::U32 => digits.format(self.number(4)?),
                    Marker::U64 => digits.format(self.number(8)?),
                    Marker::I8 => digits.format(self.number(1)? as i8),
                    Marker::I16 => digits.format(self.number(2)? as i16),
                    Marker::I32 => digits.format(self.number(4)? as i32),
                    Marker::I64 => digits.format(self.number(8)? as i64),
                    Marker::F64 => {
                        let value = f64::from_bits(self.number(8)?);
                        arena.extend_from_slice(super::number::format_float(value).as_bytes());
                        ""
                    }
                    _ => return Err(Malformed("an argument must be bin, str, int or float")),
                };
                arena.extend_from_slice(text.as_bytes());
                return Ok(Argument::Arena(start, arena.len()));
            }
        };
        let start = self.at;
        self.take(length)?;
        Ok(Argument::Payload(start, self.at))
    }
}

/// One command of a batch: the range of its arguments.
type Parsed = (SmallVec<[Argument; 8]>, SmallVec<[usize; 4]>, Vec<u8>);

/// Decode a whole batch before anything of it runs: a malformed one changes nothing.
fn parse(payload: &[u8], flags: u32) -> Result<Parsed, Unfit> {
    let mut decoder = Decoder { data: payload, at: 0 };
    let commands = decoder.array()?;
    let (name, most) = match flags & FLAG_TRANSACTION {
        0 => ("batch", MAX_BATCH_COMMANDS),
        _ => ("transaction", MAX_TRANSACTION_COMMANDS),
    };
    if commands > most {
        return Err(Unfit::TooLarge(format!(
            "a {name} can have at most {most} commands; this one has {commands}"
        )));
    }
    let mut arguments = SmallVec::with_capacity((commands * 3).min(payload.len()));
    let mut ends = SmallVec::with_capacity(commands.min(payload.len()));
    let mut arena = Vec::new();
    for _ in 0..commands {
        let count = decoder.array()?;
        if count == 0 {
            return Err(Malformed("a command has no name"));
        }
        if count > MAX_ARGUMENTS {
            return Err(Unfit::TooLarge(format!(
                "a command can have at most {MAX_ARGUMENTS} arguments; this one has {count}"
            )));
        }
        for _ in 0..count {
            arguments.push(decoder.argument(&mut arena)?);
        }
        ends.push(arguments.len());
    }
    if decoder.at != payload.len() {
        return Err(Malformed("something follows the batch"));
    }
    Ok((arguments, ends, arena))
}

/// The words of one command.
#[inline]
fn words_of<'a>(arguments: &[Argument], payload: &'a [u8], arena: &'a [u8]) -> SmallVec<[&'a [u8]; 8]> {
    arguments.iter().map(|argument| argument.of(payload, arena)).collect()
}

/// Whether a batch contains a write command.
pub fn has_write(payload: &[u8]) -> bool {
    let Ok((arguments, ends, arena)) = parse(payload, FLAG_TRANSACTION) else {
        return false;
    };
    let starts = std::iter::once(0).chain(ends.iter().copied()).take(ends.len());
    starts
        .filter_map(|start| table::find(arguments[start].of(payload, &arena)))
        .any(|spec| spec.flags & table::WRITE != 0)
}

/// Answer a batch of commands that only read: `read` writes a result, or says that it cannot. None: another one has to answer all of it.
pub fn read_batch(payload: &[u8], mut read: impl FnMut(&'static Spec, &Args, &mut Vec<u8>) -> bool) -> Option<Vec<u8>> {
    let (arguments, ends, arena) = parse(payload, FLAG_READ_ONLY).ok()?;
    let mut out = Vec::with_capacity(64 + ends.len() * 16);
    out.array(ends.len());
    let mut from = 0;
    for to in ends {
        let args = words_of(&arguments[from..to], payload, &arena);
        if out.len() > FULL_REPLY_BYTES || !read(resolve(&args).ok()?, &args, &mut out) {
            return None;
        }
        from = to;
    }
    Some(out)
}

impl Owner {
    /// Run a batch. The reply's array has one result per command, in order.
    pub fn execute(&mut self, payload: &[u8], flags: u32, latencies: &mut Latencies) -> Result<Vec<u8>, Unfit> {
        self.run_batch(payload, flags, latencies, None)
    }

    /// As `execute`, for a caller that may hold leases by its line, and wait.
    #[inline]
    pub fn execute_for(
        &mut self,
        caller: Caller,
        payload: &[u8],
        flags: u32,
        latencies: &mut Latencies,
    ) -> Result<Vec<u8>, Unfit> {
        self.leases.caller = caller;
        let reply = self.execute(payload, flags, latencies);
        self.leases.caller = Caller::default();
        reply
    }

    /// Run a batch as a transaction that is not committed but prepared (`owner/prepared.rs`), unless it is refused as a whole: `prepared` tells.
    pub fn prepare(
        &mut self,
        payload: &[u8],
        flags: u32,
        token: u64,
        decider: u64,
        latencies: &mut Latencies,
    ) -> Result<Vec<u8>, Unfit> {
        self.run_batch(payload, flags | FLAG_TRANSACTION, latencies, Some((token, decider)))
    }

    fn run_batch(
        &mut self,
        payload: &[u8],
        flags: u32,
        latencies: &mut Latencies,
        prepares: Option<(u64, u64)>,
    ) -> Result<Vec<u8>, Unfit> {
        let (arguments, ends, arena) = parse(payload, flags)?;
        self.set_time();
        let mut out = Vec::with_capacity(64 + ends.len() * 16);
        out.array(ends.len());
        let transaction = flags & FLAG_TRANSACTION != 0;
        if transaction {
            self.open_transaction();
        }
        if transaction || ends.len() > 1 {
            self.leases.caller.ticket = 0;
        }
        let mut watch = Watch::begin(latencies, self.time(), self.counters.errors);
        // Commands up to this one ran together with others before them.
        let mut done = 0;
        let mut aborted = None;
        let mut is_full = false;
        let bytes_of = |argument: &Argument| argument.of(payload, &arena);
        let arguments_of = |number: usize| &arguments[number.checked_sub(1).map_or(0, |before| ends[before])..ends[number]];
        let args_of = |number: usize| -> SmallVec<[&[u8]; 8]> { arguments_of(number).iter().map(bytes_of).collect() };
        // The same for what is seldom asked: the other one stays small enough to be put in its place.
        let slow_args_of = |number: usize| arguments_of(number).iter().map(bytes_of).collect();
        // Whoever has a transaction prepared by shards says everything to each of them.
        self.is_asked = prepares.is_some();
        if transaction && self.reaches() {
            // What cannot be held is told at the commit.
            let _ = self.hold_for((0..ends.len()).map(args_of));
        }
        for number in 0..ends.len() {
            if ends.len() > 1 && number.is_multiple_of(EXPECTED) {
                let heads = (number..ends.len()).take(EXPECTED).map(|number| {
                    let args = arguments_of(number);
                    std::array::from_fn(|at| args.get(at).map_or(&[][..], bytes_of))
                });
                self.expect_commands(heads);
            }
            if number < done {
                continue;
            }
            let before = out.len();
            is_full |= !transaction && before > FULL_REPLY_BYTES;
            if is_full {
                out.error("MOVED", NOT_EXECUTED);
                continue;
            }
            let args = args_of(number);
            let resolved = resolve(&args);
            if let Some(slow) = watch.before(resolved.as_ref().ok().copied(), self.counters.errors) {
                self.counters.slow += watch.note_slow(&slow, number, &slow_args_of);
            }
            match resolved {
                Ok(spec) if flags & FLAG_READ_ONLY != 0 && spec.flags & table::WRITE != 0 => self.refuse(
                    Fail::new("READONLY", format!("{} writes; the batch is flagged read-only", spec.name)),
                    &mut out,
                ),
                result if transaction && number == 0 && is_check(&args) => {
                    let checked = result.and_then(|spec| self.carry_out(spec, &args, &mut out));
                    self.unpin();
                    if let Err(fail) = checked {
                        aborted = Some(fail);
                        break;
                    }
                }
                Ok(spec) => {
                    if spec.keys.1 != 1 && args.len() > 3 {
                        // MSET and its like touch many places.
                        self.expect_keys(spec.key_positions(&args).take(EXPECTED).map(|at| args[at]));
                    }
                    let mut count = self.push_run(spec, &args, (number + 1..ends.len()).map(args_of), &mut out);
                    if count == 0 {
                        self.run(spec, &args, &mut out);
                        count = 1;
                    }
                    done = number + count;
                    watch.count += count;
                    if out.len() > MAX_REPLY_BYTES && spec.flags & table::WRITE == 0 {
                        out.truncate(before);
                        is_full = !transaction && number > 0;
                        if is_full {
                            out.error("MOVED", NOT_EXECUTED);
                        } else {
                            self.refuse(
                                Fail::new("ERR", "the reply is larger than 512 MB: request less at a time"),
                                &mut out,
                            );
                        }
                    }
                }
                Err(fail) => self.refuse(fail, &mut out),
            }
        }
        if let Some(former) = self.leases.parked.take() {
            // The command is counted when it is answered.
            return Err(Unfit::Parked(former));
        }
        if let Some(slow) = watch.before(None, self.counters.errors) {
            self.counters.slow += watch.note_slow(&slow, ends.len(), &slow_args_of);
        }
        if transaction {
            if aborted.is_some() {
                self.abandon_group();
                self.counters.errors += 1;
            } else {
                let done = match prepares {
                    None => self.commit_group(),
                    Some((token, decider)) => self.prepare_group(token, decider, None),
                };
                aborted = done.err().map(Fail::from);
            }
            if let Some(fail) = aborted {
                self.counters.out_of_memory += u64::from(fail.is_for_memory());
                // Nothing of it was done: every command says so.
                out.clear();
                out.array(ends.len());
                for _ in &ends {
                    out.error(fail.code, &fail.message);
                }
            }
        }
        self.is_asked = false;
        self.counters.commands += ends.len() as u64;
        self.counters.batches += 1;
        self.publish_gauges();
        Ok(out)
    }

    /// Run commands within the open group of another worker's transaction; their results. `event`: what their changes are called, 0: as they say.
    /// `reserve`: that of the command of which they are parts.
    pub fn run_asked(&mut self, payload: &[u8], event: u8, reserve: Reserve) -> Result<Vec<u8>, Unfit> {
        let (arguments, ends, arena) = parse(payload, FLAG_TRANSACTION)?;
        let outer = std::mem::replace(&mut self.admission.reserve, reserve);
        let mut out = Vec::with_capacity(64);
        out.array(ends.len());
        let mut from = 0;
        for to in ends {
            let args = words_of(&arguments[from..to], payload, &arena);
            match resolve(&args) {
                Ok(spec) => self.run_as(spec, &args, if event == 0 { spec.event } else { event }, &mut out),
                Err(fail) => self.refuse(fail, &mut out),
            }
            from = to;
        }
        self.end_admission(outer);
        Ok(out)
    }

    pub(super) fn refuse(&mut self, fail: Fail, out: &mut impl Sink) {
        self.counters.errors += 1;
        self.counters.out_of_memory += u64::from(fail.is_for_memory());
        self.note_failure(&fail);
        out.error(fail.code, &fail.message);
    }
}

/// Times the commands of a batch.
struct Watch<'a> {
    latencies: &'a mut Latencies,
    begun: Instant,
    spec: Option<&'static Spec>,
    count: usize,
    errors: u64,
    /// So were the last ones.
    is_quick: bool,
}

/// Commands that were timed together, one of which took long.
struct Slow {
    count: usize,
    ns: u64,
    is_fast: bool,
}

impl Slow {
    /// What that one took, at the least: many quick ones together take their time, too.
    #[inline]
    fn own_ns(count: usize, ns: u64) -> u64 {
        ns.saturating_sub(QUICK_NS * (count as u64 - 1))
    }
}

impl Watch<'_> {
    fn begin(latencies: &mut Latencies, begun: Instant, errors: u64) -> Watch<'_> {
        latencies.ended = begun;
        latencies.begun.get_or_insert(begun);
        Watch {
            latencies,
            begun,
            spec: None,
            count: 0,
            errors,
            is_quick: false,
        }
    }

    /// Something else follows, or nothing: note what was done since the last look. The result is for `note_slow`.
    #[inline(always)]
    fn before(&mut self, next: Option<&'static Spec>, errors: u64) -> Option<Slow> {
        let is_same = next.is_some_and(|next| self.spec.is_some_and(|spec| std::ptr::eq(next, spec)));
        if is_same && self.is_quick && self.count < TIMED_TOGETHER {
            return None;
        }
        self.look(next, is_same, errors)
    }

    fn look(&mut self, next: Option<&'static Spec>, is_same: bool, errors: u64) -> Option<Slow> {
        let mut slow = None;
        if let Some(spec) = self.spec {
            let now = Instant::now();
            if self.count > 0 {
                let ns = (now - self.begun).as_nanos() as u64;
                self.latencies.record(spec, self.count as u32, ns, errors - self.errors);
                self.is_quick = ns < QUICK_NS * self.count as u64 && self.latencies.slow.allows_groups();
                if Slow::own_ns(self.count, ns) >= self.latencies.notable_ns() {
                    slow = Some(Slow {
                        count: self.count,
                        ns,
                        is_fast: spec.flags & table::FAST != 0,
                    });
                }
            }
            self.begun = now;
            self.latencies.ended = now;
            self.is_quick &= is_same;
        }
        (self.spec, self.count, self.errors) = (next, 0, errors);
        slow
    }

    /// Put them into the slow log, and among the latency spikes. `end`: the number of the command behind them. How many took long.
    #[cold]
    fn note_slow<'a>(&mut self, slow: &Slow, end: usize, args_of: &dyn Fn(usize) -> Vec<&'a [u8]>) -> u64 {
        let own_ns = Slow::own_ns(slow.count, slow.ns);
        self.latencies.spikes.note(slow.is_fast as usize, own_ns);
        let (log, first) = (&mut self.latencies.slow, end - slow.count);
        if own_ns < log.threshold_ns() {
            return 0;
        }
        if is_inner(&args_of(first)) {
            return 0;
        }
        if log.allows_groups() {
            log.note(&args_of(first), slow.ns, first, slow.count);
            return 1;
        }
        for number in first..end {
            log.note(&args_of(number), slow.ns / slow.count as u64, number, 1);
        }
        slow.count as u64
    }
}

/// What clients of ours add to their users' commands.
fn is_inner(args: &[&[u8]]) -> bool {
    is_check(args) || args[0].eq_ignore_ascii_case(b"KEYSTAMP")
}

/// A check at the head of a transaction decides about all of it.
fn is_check(args: &[&[u8]]) -> bool {
    args[0].eq_ignore_ascii_case(b"CHECKSTAMP")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_may_be_longer_than_a_batch() {
        let payload = |count: usize| [&[0xdd][..], &(count as u32).to_be_bytes(), &b"\x91\xa4PING".repeat(count)].concat();
        let is_too_large = |count, flags| matches!(parse(&payload(count), flags), Err(Unfit::TooLarge(_)));
        assert!(!is_too_large(MAX_BATCH_COMMANDS, 0));
        assert!(is_too_large(MAX_BATCH_COMMANDS + 1, 0));
        assert!(!is_too_large(MAX_TRANSACTION_COMMANDS, FLAG_TRANSACTION));
        assert!(is_too_large(MAX_TRANSACTION_COMMANDS + 1, FLAG_TRANSACTION));
    }

    #[test]
    fn malformed_batches_are_refused_whole() {
        for payload in [
            &b""[..],
            b"\x91",
            b"\x91\x90",
            b"\xc0",
            b"\x91\x91\xc0",
            b"\x91\x91\xc4\x05ab",
            b"\x90\x00",
            b"\xdd\xff\xff\xff\xff",
            b"\x91\xdd\xff\xff\xff\xff",
        ] {
            assert!(parse(payload, 0).is_err(), "{payload:?}");
        }
        assert!(parse(b"\x90", 0).is_ok());
    }
}
