//! LEASE, FILL, LEAVE, UNLEASE, CACHECOUNT, and SET with WAIT (docs/internals/leases.md).
//!
//! A command that parks its request also writes the reply for a caller that cannot wait.

use super::readiness::Condition;
use super::strings::assign::deadline_option;
use super::write::string_entry;
use crate::owner::lease_table::{Claim, Dismissal, Failure, Want, MAX_LEASES};
use crate::owner::Owner;
use protocol::number::parse_int;
use protocol::reply::Sink;
use protocol::table::{Command, Spec};
use protocol::{Args, Fail, Refused};
use reads::view::expect_string;
use shm::clock::next_stamp;
use shm::layout::{Kind, MAX_KEY_BYTES};
use std::ops::RangeInclusive;

/// Of `hold_ms` and WAIT.
pub const MAX_LEASE_MS: u64 = 600_000;
pub const MAX_HOLDER_BYTES: usize = 64;
pub const MAX_FAILURE_MS: u64 = 60_000;
pub const MAX_FAILURE_BYTES: usize = 1024;
pub const MAX_DETAIL_BYTES: usize = 16 << 10;
const COUNT_MAX: u64 = 1 << 30;
const ANY: RangeInclusive<u64> = 0..=i64::MAX as u64;

/// An abandoned group does not undo these commands.
#[inline]
pub fn changes_leases(spec: &Spec) -> bool {
    matches!(spec.command, Command::Lease | Command::Fill | Command::Leave | Command::Unlease)
}

pub fn run(owner: &mut Owner, command: Command, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    owner.leases.expire();
    let key = args[1];
    match command {
        Command::Lease => lease(owner, args, out)?,
        Command::Leave => out.flag(leave(owner, args)?),
        Command::Fill => {
            let deadline = deadline_option(owner, &args[4..], "fill")?;
            match owner.fill(key, number(args[2], "a token", ANY)?, args[3], deadline)? {
                Some(stamp) => out.int(stamp as i64),
                None => out.nil(),
            }
        }
        Command::Unlease => out.int(owner.leases.void_prefix(key) as i64),
        other => unreachable!("{other:?} is no command of leases"),
    }
    Ok(())
}

pub fn count(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let mut numbers = [0; 6];
    for (at, (text, most)) in args[2..].iter().zip([COUNT_MAX, COUNT_MAX, COUNT_MAX, COUNT_MAX, 1 << 48, 1 << 48]).enumerate() {
        numbers[at] = number(text, "a count", 0..=most)?;
    }
    let [hits, misses, waits, loads, load_us, tag] = numbers;
    match args[8..] {
        [] => owner.count_for_cache(hits, misses),
        [function] => owner.count_function(function, [hits, waits, loads, load_us, tag]),
        _ => return Err(Fail::syntax()),
    }
    out.ok();
    Ok(())
}

fn number(text: &[u8], name: &str, range: RangeInclusive<u64>) -> Result<u64, Fail> {
    parse_int(text)
        .and_then(|number| u64::try_from(number).ok())
        .filter(|number| range.contains(number))
        .ok_or_else(|| Fail::err(format!("{name} must be an integer from {} to {}", range.start(), range.end())))
}

fn claim<'a>(want: Want, args: &Args<'a>) -> Result<Claim<'a>, Fail> {
    let (key, holder) = (args[1], args[2]);
    if key.len() > MAX_KEY_BYTES {
        return Err(Refused::KeyTooLong.into());
    }
    if !(1..=MAX_HOLDER_BYTES).contains(&holder.len()) {
        return Err(Fail::err(format!("a holder must have 1 to {MAX_HOLDER_BYTES} bytes")));
    }
    Ok(Claim {
        want,
        key,
        holder,
        group: b"",
    })
}

#[derive(Default)]
struct Options<'a> {
    until: Option<Condition<'a>>,
    seen: Option<u64>,
    wait_ms: u64,
    no_value: bool,
    keep: bool,
    detail: bool,
    renew: Option<u64>,
    permits: Option<u64>,
    reclaim: bool,
}

impl<'a> Options<'a> {
    fn parse(args: &Args<'a>) -> Result<Options<'a>, Fail> {
        let (mut options, mut words) = (Options::default(), args.iter());
        while let Some(word) = words.next() {
            let mut value = |name, range| number(words.next().ok_or_else(Fail::syntax)?, name, range);
            match &word.to_ascii_uppercase()[..] {
                b"SEEN" => options.seen = Some(value("a stamp", ANY)?),
                b"WAIT" => options.wait_ms = value("WAIT", 0..=MAX_LEASE_MS)?,
                b"NOVALUE" => options.no_value = true,
                b"KEEP" => options.keep = true,
                b"DETAIL" => options.detail = true,
                b"RENEW" if args.len() == 2 => options.renew = Some(value("a token", ANY)?),
                b"PERMITS" => options.permits = Some(value("PERMITS", 1..=MAX_LEASES as u64)?),
                b"RECLAIM" if args.len() == 3 && options.permits.is_some() => options.reclaim = true,
                b"RECLAIM" if args.len() == 4 && options.permits.is_some() && args[3].eq_ignore_ascii_case(b"detail") => {
                    (options.reclaim, options.detail) = (true, true);
                    return Ok(options);
                }
                b"UNTIL" => options.until = Some(Condition::parse(&mut words.by_ref().copied())?),
                _ => return Err(Fail::syntax()),
            }
        }
        let loads = options.seen.is_some() || options.no_value || options.keep || options.detail;
        if u8::from(loads) + u8::from(options.permits.is_some()) + u8::from(options.until.is_some()) > 1 {
            return Err(Fail::syntax());
        }
        Ok(options)
    }
}

/// Begin a reply that has so many items behind its word.
fn say(word: &str, items: usize, out: &mut impl Sink) {
    out.array(1 + items);
    out.status(word);
}

fn say_token(token: Option<u64>, otherwise: &str, out: &mut impl Sink) {
    let Some(token) = token else { return say(otherwise, 0, out) };
    say("LOAD", 1, out);
    out.int(token as i64);
}

fn say_failed(failure: &Failure, options: &Options, out: &mut impl Sink) {
    say("FAILED", 1 + usize::from(options.detail), out);
    out.bytes(&failure.text);
    if options.detail {
        out.bytes(&failure.detail);
    }
}

fn lease(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let options = Options::parse(&args[4..])?;
    let claim = claim(options.permits.map_or(Want::Load, |_| Want::Permit), args)?;
    let hold_ms = number(args[3], "hold_ms", 1..=MAX_LEASE_MS)?;
    if let Some(token) = options.renew {
        let is_held = [Want::Load, Want::Permit]
            .iter()
            .any(|&want| owner.leases.token_of(Claim { want, ..claim }) == Some(token));
        let is_released = owner.leases.released_token(claim) == Some(token);
        if is_held {
            owner.leases.renew(token, hold_ms);
        } else if is_released {
            // The hold starts again if the key is free.
            owner.leases.grant(claim, 1, hold_ms, 0);
        }
        say_token((is_held || is_released).then_some(token), "VOID", out);
    } else if options.reclaim {
        let most = owner.reclaim_ms(claim.key).and(options.permits).unwrap_or(0);
        match owner.leases.reclaim(claim, most as usize, hold_ms) {
            Some(token) if options.detail => {
                say("LOAD", 2, out);
                out.int(token as i64);
                out.int(owner.renewal_age_ms_max(hold_ms) as i64);
            }
            token => say_token(token, "VOID", out),
        }
    } else if let Some(dismissal) = owner.leases.dismissal() {
        match dismissal {
            Dismissal::Withdrawn => say("BUSY", 0, out),
            Dismissal::Failed(failure) => say_failed(&failure, &options, out),
        }
    } else if let Some(condition) = &options.until {
        let is_ready = condition.take_turn(owner, claim, hold_ms, options.wait_ms);
        say(if is_ready { "READY" } else { "BUSY" }, 0, out);
    } else if let Some(left_ms) = reserved_ms(owner, claim) {
        owner.leases.wait(claim, options.wait_ms, Some(left_ms));
        say("BUSY", 0, out);
    } else if claim.want == Want::Permit || !say_loaded(owner, claim.key, &options, out)? {
        let stamp = next_stamp(owner.last_stamp(), owner.now_us);
        let token = owner
            .leases
            .grant(claim, options.permits.unwrap_or(1) as usize, hold_ms, stamp);
        match token {
            Some(token) if options.keep => owner.leases.keep(token),
            Some(_) if claim.want == Want::Permit => owner.log_permit_gap(claim.key),
            Some(_) => {}
            None => owner.leases.wait(claim, options.wait_ms, None),
        }
        say_token(token, "BUSY", out);
    }
    Ok(())
}

/// How long a request for a new permit has to wait, because holders from before a failover or a slot move may have all of them.
fn reserved_ms(owner: &Owner, claim: Claim) -> Option<u64> {
    let is_new = claim.want == Want::Permit && owner.leases.token_of(claim).is_none();
    is_new.then(|| owner.reclaim_ms(claim.key)).flatten()
}

/// Reply with the key's new value or remembered failure. False if it has neither.
fn say_loaded(owner: &mut Owner, key: &[u8], options: &Options, out: &mut impl Sink) -> Result<bool, Fail> {
    if let Some(entry) = string_entry(owner, key)?.filter(|entry| Some(owner.stamp(entry)) != options.seen) {
        say("HIT", if options.no_value { 1 } else { 2 }, out);
        out.int(owner.stamp(&entry) as i64);
        if !options.no_value {
            out.bytes(owner.value(&entry));
            owner.use_key(key);
        }
        return Ok(true);
    }
    Ok(owner.leases.failure(key).inspect(|failure| say_failed(failure, options, out)).is_some())
}

fn leave(owner: &mut Owner, args: &Args) -> Result<bool, Fail> {
    let (key, token) = (args[1], number(args[2], "a token", ANY)?);
    let failure = match args[3..] {
        [] => None,
        [word, holder] if word.eq_ignore_ascii_case(b"holder") && token == 0 => return Ok(owner.leases.withdraw(key, holder)),
        [word, text, ms, ref rest @ ..] if word.eq_ignore_ascii_case(b"error") => {
            let detail = match *rest {
                [] => &[][..],
                [word, detail] if word.eq_ignore_ascii_case(b"detail") => detail,
                _ => return Err(Fail::syntax()),
            };
            if detail.len() > MAX_DETAIL_BYTES {
                return Err(Fail::err(format!("DETAIL has at most {MAX_DETAIL_BYTES} bytes")));
            }
            if text.len() > MAX_FAILURE_BYTES {
                return Err(Fail::err(format!("the text of ERROR can have at most {MAX_FAILURE_BYTES} bytes")));
            }
            Some((text, detail, number(ms, "the time of ERROR", 0..=MAX_FAILURE_MS)?))
        }
        _ => return Err(Fail::syntax()),
    };
    match (owner.leases.get(key, token).map(|lease| lease.want), failure) {
        (None, _) => return Ok(false),
        (Some(Want::Load), Some((text, detail, lasts_ms))) => owner.leases.fail(token, text, detail, lasts_ms),
        _ => owner.leases.end(token),
    }
    Ok(true)
}

/// `SET key holder NX WAIT ms`: whether the key is this holder's now.
pub fn lock(owner: &mut Owner, args: &Args, deadline: u64, wait: &[u8]) -> Result<bool, Fail> {
    let (claim, wait_ms) = (claim(Want::Lock, args)?, number(wait, "WAIT", 0..=MAX_LEASE_MS)?);
    if owner.leases.dismissal().is_some() {
        return Ok(false);
    }
    let expires = match owner.lookup(claim.key) {
        None if owner.leases.is_next(claim) => {
            owner.write_as_lock(true, |owner| owner.put(claim.key, Kind::String, claim.holder, deadline))?;
            return Ok(true);
        }
        // A repetition of the request that has set it.
        Some(entry) if expect_string(entry.meta.kind_code()).is_ok() && owner.value(&entry) == claim.holder => return Ok(true),
        entry => entry.map_or(0, |entry| owner.deadline(&entry)),
    };
    owner.leases.wait(claim, wait_ms, expires.checked_sub(owner.now_ms));
    Ok(false)
}
