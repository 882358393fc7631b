//! INCREX: an increment with bounds and a TTL. Errors are checked in the order of Redis 8.8, and no option may be repeated.

use super::assign::{Lifetime, DEL, PERSIST};
use crate::commands::write::string_entry;
use crate::owner::{Entry, Owner};
use protocol::number::{float_of, format_float, parse_int, Decimal};
use protocol::reply::Sink;
use protocol::{Args, Fail};
use shm::events::event;
use shm::layout::Kind;

const EXPIRE: u8 = event("expire");
const INCRBYFLOAT: u8 = event("incrbyfloat");

#[derive(Clone, Copy)]
enum Number {
    /// Wide enough for the sum of two arguments.
    Int(i128),
    /// As in INCRBYFLOAT, the decimal counts if both operands have one.
    Float(f64, Option<Decimal>),
}
use Number::{Float, Int};

impl Number {
    fn parse(text: &[u8], is_float: bool, what: &str) -> Result<Number, Fail> {
        let (number, kind) = match is_float {
            true => (float_of(text).map(|near| Float(near, Decimal::parse(text))), "a valid float"),
            false => (parse_int(text).map(|int| Int(int.into())), "an integer or out of range"),
        };
        number.ok_or_else(|| Fail::err(format!("{what} is not {kind}")))
    }

    fn plus(self, other: Number) -> Number {
        match (self, other) {
            (Int(one), Int(other)) => Int(one + other),
            (Float(one, exact), Float(other, more)) => Float(one + other, exact.zip(more).map(|(a, b)| a.plus(b))),
            _ => unreachable!("a command's numbers are of one kind"),
        }
    }

    fn minus(self, other: Number) -> Number {
        self.plus(match other {
            Int(int) => Int(-int),
            Float(near, exact) => Float(-near, exact.map(Decimal::negated)),
        })
    }

    fn exceeds(self, other: Number) -> bool {
        match self.minus(other) {
            Int(int) => int > 0,
            Float(near, exact) => exact.map_or(near > 0.0, Decimal::is_positive),
        }
    }

    fn finite(self, message: &'static str) -> Result<Number, Fail> {
        match self {
            Float(near, _) if !near.is_finite() => Err(Fail::err(message)),
            _ => Ok(self),
        }
    }

    fn with_text<T>(self, take: impl FnOnce(&[u8]) -> T) -> T {
        match self {
            Int(int) => take(itoa::Buffer::new().format(int as i64).as_bytes()),
            Float(_, Some(exact)) => take(exact.to_string().as_bytes()),
            Float(near, None) => take(format_float(near).as_bytes()),
        }
    }
}

/// Which keys get the TTL.
#[derive(Clone, Copy, PartialEq)]
enum Expiring {
    All,
    /// ENX
    WithoutTtl,
    /// ENEW, an extension.
    Created,
}

struct Request {
    by: Number,
    lower: Number,
    upper: Number,
    saturates: bool,
    /// Unix ms, or 0 for PERSIST. None keeps the TTL.
    deadline: Option<u64>,
    expiring: Expiring,
}

fn parse(owner: &Owner, options: &Args) -> Result<Request, Fail> {
    let (mut by, mut lower, mut upper, mut saturates) = (None, None, None, false);
    let (mut lifetime, mut expiring, mut words) = (Lifetime::Unsaid, Expiring::All, options.iter());
    while let Some(option) = words.next() {
        let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
        let mut value = || words.next().ok_or_else(Fail::syntax);
        match lifetime {
            _ if by.is_none() && (is("byint") || is("byfloat")) => {
                let number = Number::parse(value()?, is("byfloat"), "Increment")?;
                by = Some(number.finite("BYFLOAT increment cannot be Infinity")?);
            }
            _ if lower.is_none() && is("lbound") => lower = Some(*value()?),
            _ if upper.is_none() && is("ubound") => upper = Some(*value()?),
            _ if !saturates && is("saturate") => saturates = true,
            _ if expiring == Expiring::All && is("enx") => expiring = Expiring::WithoutTtl,
            _ if expiring == Expiring::All && is("enew") => expiring = Expiring::Created,
            Lifetime::Unsaid if is("persist") => lifetime = Lifetime::Word,
            Lifetime::Unsaid => lifetime = lifetime.with(option, Some(value()?), "persist")?.ok_or_else(Fail::syntax)?,
            _ => return Err(Fail::syntax()),
        }
        if matches!(lifetime, Lifetime::Word) && expiring != Expiring::All {
            return Err(Fail::syntax());
        }
    }
    let by = by.unwrap_or(Int(1));
    let (is_float, least, most) = match by {
        Int(_) => (false, Int(i64::MIN.into()), Int(i64::MAX.into())),
        Float(..) => (true, Float(f64::MIN, None), Float(f64::MAX, None)),
    };
    let lower = lower.map_or(Ok(least), |text| Number::parse(text, is_float, "LBOUND"))?;
    let upper = upper.map_or(Ok(most), |text| Number::parse(text, is_float, "UBOUND"))?;
    if lower.exceeds(upper) {
        return Err(Fail::err("LBOUND can't be greater than UBOUND"));
    }
    let deadline = match (lifetime, expiring) {
        (Lifetime::Unsaid, Expiring::WithoutTtl) => return Err(Fail::err("ENX flag requires an expiration")),
        (Lifetime::Unsaid, Expiring::Created) => return Err(Fail::err("ENEW flag requires an expiration")),
        (Lifetime::Word, _) => Some(0),
        _ => lifetime.deadline(owner, "increx")?,
    };
    Ok(Request {
        by,
        lower,
        upper,
        saturates,
        deadline,
        expiring,
    })
}

pub fn run(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let request = parse(owner, &args[2..])?;
    let (entry, is_float) = (string_entry(owner, args[1])?, matches!(request.by, Float(..)));
    let text = entry.map_or(&b"0"[..], |entry| owner.value(&entry));
    let old = Number::parse(text, is_float, "value")?.finite("value cannot be Infinity")?;
    let new = match old.plus(request.by) {
        sum if sum.exceeds(request.upper) => request.saturates.then_some(request.upper),
        sum if request.lower.exceeds(sum) => request.saturates.then_some(request.lower),
        sum => Some(sum),
    };
    let result = new.unwrap_or(old);
    let applied = result.minus(old).finite("applied increment would be Infinity")?;
    if matches!(applied, Int(int) if i64::try_from(int).is_err()) {
        return Err(Fail::err("applied increment would overflow"));
    }
    if is_float {
        owner.set_event(INCRBYFLOAT);
    }
    if let Some(new) = new {
        new.with_text(|text| store(owner, args[1], entry, text, &request))?;
    }
    out.array(2);
    for number in [result, applied] {
        match number {
            Int(int) => out.int(int as i64),
            Float(..) => number.with_text(|text| out.bytes(text)),
        }
    }
    Ok(())
}

fn store(owner: &mut Owner, key: &[u8], old: Option<Entry>, value: &[u8], request: &Request) -> Result<(), Fail> {
    let before = old.map_or(0, |entry| owner.deadline(&entry));
    let changed = request.deadline.filter(|&deadline| match request.expiring {
        Expiring::All => deadline != 0 || before != 0,
        Expiring::WithoutTtl => before == 0,
        Expiring::Created => old.is_none(),
    });
    match changed {
        Some(deadline) if deadline != 0 && deadline <= owner.expiry_ms() => {
            owner.set_event(DEL);
            owner.remove(key);
        }
        // A record has one event, so two notifications need two writes.
        Some(deadline) if owner.notifies() => {
            owner.grouped(|owner| {
                owner.put(key, Kind::String, value, deadline)?;
                owner.next_command();
                owner.set_event(if deadline == 0 { PERSIST } else { EXPIRE });
                owner.put(key, Kind::String, value, deadline)
            })?;
        }
        _ => {
            owner.put_over(old.as_ref(), key, Kind::String, value, changed.unwrap_or(before))?;
        }
    }
    Ok(())
}
