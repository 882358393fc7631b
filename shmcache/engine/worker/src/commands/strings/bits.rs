//! SETBIT and BITOP.

use crate::commands::write::{patch, string_entry};
use crate::owner::Owner;
use protocol::reply::Sink;
use protocol::table::Command;
use protocol::{Args, Fail};
use reads::bits::bit_offset;
use shm::layout::Kind;
use std::borrow::Cow;

pub fn write(owner: &mut Owner, command: Command, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    match command {
        Command::Setbit => setbit(owner, args, out),
        Command::Bitop => bitop(owner, args, out),
        other => unreachable!("{other:?} writes no bits"),
    }
}

fn setbit(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let offset = bit_offset(args[2], 0)?;
    let on = match args[3] {
        b"0" => false,
        b"1" => true,
        _ => return Err(Fail::err("bit is not an integer or out of range")),
    };
    let entry = string_entry(owner, args[1])?;
    let (byte, mask) = ((offset / 8) as usize, 0x80 >> (offset % 8));
    let old = entry.and_then(|entry| owner.value(&entry).get(byte).copied());
    let was = old.is_some_and(|old| old & mask != 0);
    // A bit that is so already needs no write.
    if old.is_none() || was != on {
        let old = old.unwrap_or(0);
        patch(owner, args[1], entry, byte, &[if on { old | mask } else { old & !mask }])?;
    }
    out.flag(was);
    Ok(())
}

/// Apply an operation to each byte. `other` is no longer than `bytes`, and is padded with zeros.
fn combine(bytes: &mut [u8], other: &[u8], operation: fn(u8, u8) -> u8) {
    let (shared, rest) = bytes.split_at_mut(other.len());
    shared
        .iter_mut()
        .zip(other)
        .for_each(|(byte, other)| *byte = operation(*byte, *other));
    rest.iter_mut().for_each(|byte| *byte = operation(*byte, 0));
}

/// A source of BITOP in this shard. A missing key is empty.
pub fn own_source<'a>(owner: &'a mut Owner, key: &[u8]) -> Result<Cow<'a, [u8]>, Fail> {
    let entry = string_entry(owner, key)?;
    Ok(Cow::Borrowed(entry.map_or(&b""[..], |entry| owner.value(&entry))))
}

/// The value that BITOP stores. It reads one source at a time, in their order.
pub fn combined(
    owner: &mut Owner,
    args: &Args,
    mut read: impl for<'a> FnMut(&'a mut Owner, &[u8]) -> Result<Cow<'a, [u8]>, Fail>,
) -> Result<Vec<u8>, Fail> {
    let name = String::from_utf8_lossy(args[1]).to_ascii_uppercase();
    // DIFF, DIFF1 and ANDOR combine the first source with the union of the others.
    let operation: fn(u8, u8) -> u8 = match name.as_str() {
        "AND" | "ANDOR" => |first, other| first & other,
        "OR" => |first, other| first | other,
        "XOR" | "ONE" => |first, other| first ^ other,
        "DIFF" => |first, others| first & !others,
        "DIFF1" => |first, others| !first & others,
        "NOT" => |first, _| !first,
        _ => return Err(Fail::syntax()),
    };
    let with_union = matches!(name.as_str(), "DIFF" | "DIFF1" | "ANDOR");
    if name == "NOT" && args.len() != 4 {
        return Err(Fail::err("BITOP NOT must be called with a single source key."));
    }
    if with_union && args.len() < 5 {
        return Err(Fail::err(format!(
            "BITOP {name} must be called with at least two source keys."
        )));
    }
    let mut result = read(owner, args[3])?.into_owned();
    // The union of the other sources; for ONE, the bits that several sources have.
    let mut extra = Vec::new();
    for key in &args[4..] {
        let other = &*read(owner, key)?;
        result.resize(result.len().max(other.len()), 0);
        extra.resize(if with_union || name == "ONE" { result.len() } else { 0 }, 0);
        if with_union {
            combine(&mut extra, other, |union, other| union | other);
        } else {
            let seen = extra.iter_mut().zip(&result).zip(other);
            seen.for_each(|((several, odd), other)| *several |= odd & other);
            combine(&mut result, other, operation);
        }
    }
    match name.as_str() {
        "ONE" => combine(&mut result, &extra, |odd, several| odd & !several),
        "AND" | "OR" | "XOR" => {}
        _ => combine(&mut result, &extra, operation),
    }
    Ok(result)
}

fn bitop(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let result = combined(owner, args, own_source)?;
    if result.is_empty() {
        owner.remove(args[2]);
    } else {
        owner.put(args[2], Kind::String, &result, 0)?;
    }
    out.int(result.len() as i64);
    Ok(())
}
