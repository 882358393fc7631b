//! SET and the commands that set a value or a deadline as its options do: SETEX, PSETEX, MSETEX, GETEX.
//!
//! Options are read first, their numbers after: a wrong option is told before a wrong number. An option may be repeated (the last one
//! counts), but not contradicted.

use super::conditions::Comparison;
use crate::commands::leases;
use crate::commands::write::{invalid_expire, string_entry, write_option};
use crate::owner::{Entry, Owner};
use protocol::number::{int_arg, parse_int};
use protocol::reply::Sink;
use protocol::{Args, Fail};
use reads::view::expect_string;
use shm::events::event;
use shm::layout::Kind;

pub(super) const DEL: u8 = event("del");
pub(super) const PERSIST: u8 = event("persist");

#[derive(Clone, Copy, PartialEq)]
enum Condition {
    Always,
    Absent,
    Present,
    Stamp(u64),
    Compared(Comparison),
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Unit {
    Ex,
    Px,
    Exat,
    Pxat,
}

#[derive(Clone, Copy)]
pub(super) enum Lifetime<'a> {
    /// Nothing was said.
    Unsaid,
    /// KEEPTTL or PERSIST, whichever the command has.
    Word,
    Given(Unit, &'a [u8]),
}

impl<'a> Lifetime<'a> {
    /// With a further option: `word` (KEEPTTL or PERSIST), or a unit and the number behind it. `Ok(None)` if `option` is none of them.
    pub(super) fn with(self, option: &[u8], next: Option<&&'a [u8]>, word: &str) -> Result<Option<Lifetime<'a>>, Fail> {
        if option.eq_ignore_ascii_case(word.as_bytes()) {
            return match self {
                Lifetime::Given(..) => Err(Fail::syntax()),
                _ => Ok(Some(Lifetime::Word)),
            };
        }
        let unit = match () {
            _ if option.eq_ignore_ascii_case(b"ex") => Unit::Ex,
            _ if option.eq_ignore_ascii_case(b"px") => Unit::Px,
            _ if option.eq_ignore_ascii_case(b"exat") => Unit::Exat,
            _ if option.eq_ignore_ascii_case(b"pxat") => Unit::Pxat,
            _ => return Ok(None),
        };
        let contradicts = match self {
            Lifetime::Unsaid => false,
            Lifetime::Word => true,
            Lifetime::Given(before, _) => before != unit,
        };
        match next {
            Some(number) if !contradicts => Ok(Some(Lifetime::Given(unit, number))),
            _ => Err(Fail::syntax()),
        }
    }

    /// Unix ms; None if no number was given.
    pub(super) fn deadline(self, owner: &Owner, command: &str) -> Result<Option<u64>, Fail> {
        let Lifetime::Given(unit, number) = self else {
            return Ok(None);
        };
        let (factor, from) = match unit {
            Unit::Ex => (1000, owner.now_ms as i64),
            Unit::Px => (1, owner.now_ms as i64),
            Unit::Exat => (1000, 0),
            Unit::Pxat => (1, 0),
        };
        deadline(int_arg(number)?, factor, from, command).map(Some)
    }
}

fn deadline(value: i64, factor: i64, from: i64, command: &str) -> Result<u64, Fail> {
    let ms = value.checked_mul(factor).and_then(|ms| ms.checked_add(from));
    match ms {
        Some(ms) if value > 0 => Ok(ms as u64),
        _ => Err(invalid_expire(command)),
    }
}

/// The deadline that `[EX s|PX ms|EXAT s|PXAT ms]` says; 0 without any.
pub fn deadline_option(owner: &Owner, options: &Args, command: &str) -> Result<u64, Fail> {
    let lifetime = match options {
        [] => return Ok(0),
        [unit, number] => Lifetime::Unsaid.with(unit, Some(number), "")?,
        _ => None,
    };
    lifetime
        .ok_or_else(Fail::syntax)?
        .deadline(owner, command)?
        .ok_or_else(Fail::syntax)
}

pub fn set(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    if args.len() == 3 {
        owner.put(args[1], Kind::String, args[2], 0)?;
        out.ok();
        return Ok(());
    }
    let (mut condition, mut lifetime, mut get) = (Condition::Always, Lifetime::Unsaid, false);
    let (mut compared, mut wait) = (&b""[..], None);
    let mut at = 3;
    while at < args.len() {
        let option = args[at];
        let choose = |old: Condition, new: Condition| {
            if old == Condition::Always || old == new {
                Ok(new)
            } else {
                Err(Fail::syntax())
            }
        };
        if option.eq_ignore_ascii_case(b"nx") {
            condition = choose(condition, Condition::Absent)?;
        } else if option.eq_ignore_ascii_case(b"xx") {
            condition = choose(condition, Condition::Present)?;
        } else if option.eq_ignore_ascii_case(b"ifstamp") {
            at += 1;
            let stamp = args.get(at).and_then(|text| parse_int(text)).filter(|&stamp| stamp >= 0);
            let stamp = stamp.ok_or_else(|| Fail::err("a stamp must be an integer that GETSTAMP returned, or 0 for a missing key"))?;
            let wanted = if stamp == 0 {
                Condition::Absent
            } else {
                Condition::Stamp(stamp as u64)
            };
            condition = choose(condition, wanted)?;
        } else if option.eq_ignore_ascii_case(b"get") {
            get = true;
        } else if let Some(more) = lifetime.with(option, args.get(at + 1), "keepttl")? {
            lifetime = more;
            at += matches!(more, Lifetime::Given(..)) as usize;
        } else if let Some(&value) = args.get(at + 1) {
            at += 1;
            match Comparison::named(option) {
                Some(comparison) => (condition, compared) = (choose(condition, Condition::Compared(comparison))?, value),
                None if option.eq_ignore_ascii_case(b"wait") => wait = Some(value),
                None => return Err(Fail::syntax()),
            }
        } else {
            return Err(Fail::syntax());
        }
        at += 1;
    }
    let deadline = lifetime.deadline(owner, "set")?;
    if let Some(wait) = wait {
        if condition != Condition::Absent || get {
            return Err(Fail::err("WAIT needs NX, and does not go with GET"));
        }
        match leases::lock(owner, args, deadline.unwrap_or(0), wait)? {
            true => out.ok(),
            false => out.nil(),
        }
        return Ok(());
    }
    let entry = if get || matches!(condition, Condition::Compared(_)) {
        string_entry(owner, args[1])?
    } else {
        owner.use_key(args[1])
    };
    let old = if get {
        entry.map(|entry| owner.reply_room().copy(owner.value(&entry))).transpose()?
    } else {
        None
    };
    let met = match condition {
        Condition::Always => true,
        Condition::Absent => entry.is_none(),
        Condition::Present => entry.is_some(),
        Condition::Compared(comparison) => comparison.holds(entry.map(|entry| owner.value(&entry)), compared)?,
        Condition::Stamp(stamp) => entry.is_some_and(|entry| owner.stamp(&entry) == stamp),
    };
    if met {
        let keeps = matches!(lifetime, Lifetime::Word);
        let is_renewal = matches!(condition, Condition::Compared(comparison) if comparison.if_equal) && deadline.is_some();
        let is_lock = !get && (condition == Condition::Absent || is_renewal)
            || entry.is_some_and(|old| owner.is_lock(&old) && owner.value(&old) == args[2]);
        let deadline = (!keeps).then(|| deadline.unwrap_or(0));
        owner.write_as_lock(is_lock, |owner| assign(owner, args[1], args[2], entry, deadline))?;
    }
    match (get, met) {
        (true, _) => write_option(old.as_deref(), out),
        (false, true) => out.ok(),
        (false, false) => out.nil(),
    }
    Ok(())
}

/// Store a value with a deadline (0: none), or with that of the `old` entry. A deadline in the past deletes the key.
fn assign(owner: &mut Owner, key: &[u8], value: &[u8], old: Option<Entry>, deadline: Option<u64>) -> Result<(), Fail> {
    if deadline.is_some_and(|deadline| deadline != 0 && deadline <= owner.expiry_ms()) {
        owner.set_event(DEL);
        owner.remove(key);
        return Ok(());
    }
    if deadline.is_none() {
        // A deadline that stays is no event.
        owner.set_event(0);
    }
    let deadline = deadline.unwrap_or_else(|| old.map_or(0, |entry| owner.deadline(&entry)));
    owner.put(key, Kind::String, value, deadline)?;
    Ok(())
}

pub struct Msetex<'a> {
    pub pairs: &'a Args<'a>,
    /// XX or NX.
    pub must_exist: Option<bool>,
    /// Unix ms, 0 for none; None for KEEPTTL.
    pub deadline: Option<u64>,
}

impl<'a> Msetex<'a> {
    pub fn parse(owner: &Owner, args: &'a Args<'a>) -> Result<Msetex<'a>, Fail> {
        let count = parse_int(args[1]).filter(|count| (1..=i32::MAX as i64).contains(count));
        let count = count.ok_or_else(|| Fail::err("invalid numkeys value"))? as usize;
        let (pairs, options) = (args[2..].split_at_checked(2 * count)).ok_or_else(|| Fail::err("wrong number of key-value pairs"))?;
        let (mut must_exist, mut lifetime, mut at) = (None, Lifetime::Unsaid, 0);
        while let Some(option) = options.get(at) {
            at += 1;
            let is_xx = option.eq_ignore_ascii_case(b"xx");
            if (is_xx || option.eq_ignore_ascii_case(b"nx")) && must_exist != Some(!is_xx) {
                must_exist = Some(is_xx);
            } else {
                lifetime = lifetime.with(option, options.get(at), "keepttl")?.ok_or_else(Fail::syntax)?;
                at += matches!(lifetime, Lifetime::Given(..)) as usize;
            }
        }
        let deadline = lifetime.deadline(owner, "msetex")?.unwrap_or(0);
        let deadline = (!matches!(lifetime, Lifetime::Word)).then_some(deadline);
        Ok(Msetex { pairs, must_exist, deadline })
    }
}

pub fn msetex(owner: &mut Owner, args: &Args) -> Result<bool, Fail> {
    let Msetex { pairs, must_exist, deadline } = Msetex::parse(owner, args)?;
    let mut pairs = pairs.as_chunks::<2>().0.iter();
    if must_exist.is_some_and(|wanted| pairs.clone().any(|pair| owner.use_key(pair[0]).is_some() != wanted)) {
        return Ok(false);
    }
    owner.grouped(|owner| {
        pairs.try_for_each(|pair| {
            let old = deadline.is_none().then(|| owner.lookup(pair[0])).flatten();
            assign(owner, pair[0], pair[1], old, deadline)
        })
    })?;
    Ok(true)
}

pub fn set_with_ttl(owner: &mut Owner, args: &Args, factor: i64, name: &str, out: &mut impl Sink) -> Result<(), Fail> {
    let deadline = deadline(int_arg(args[2])?, factor, owner.now_ms as i64, name)?;
    owner.put(args[1], Kind::String, args[3], deadline)?;
    out.ok();
    Ok(())
}

pub fn getex(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let mut lifetime = Lifetime::Unsaid;
    let mut at = 2;
    while at < args.len() {
        lifetime = lifetime
            .with(args[at], args.get(at + 1), "persist")?
            .ok_or_else(Fail::syntax)?;
        at += 1 + matches!(lifetime, Lifetime::Given(..)) as usize;
    }
    let Some(entry) = owner.access(args[1]) else {
        out.nil();
        return Ok(());
    };
    expect_string(entry.meta.kind_code())?;
    owner.reply_room().take(owner.value(&entry).len())?;
    // If the deadline is refused, so is this.
    out.bytes(owner.value(&entry));
    let deadline = match lifetime {
        Lifetime::Word => Some(0),
        _ => lifetime.deadline(owner, "getex")?,
    };
    if let (Some(deadline), Some(entry)) = (deadline, owner.lookup(args[1])) {
        if deadline != 0 && deadline <= owner.expiry_ms() {
            owner.set_event(DEL);
            owner.remove(args[1]);
        } else {
            if deadline == 0 {
                owner.set_event(PERSIST);
            }
            owner.set_deadline(args[1], &entry, deadline)?;
        }
    }
    Ok(())
}
