//! PFADD and PFMERGE. The format is in `reads::hyperloglog`.

use crate::commands::write::{changed_part, replace, string_entry};
use crate::owner::Owner;
use protocol::reply::Sink;
use protocol::table::Command;
use protocol::{Args, Fail};
use reads::hyperloglog::{pack, Family, Sketch, Unions, EMPTY};
use smallvec::SmallVec;

/// Each part of a sketch that changes is one write.
const PART_BYTES: usize = 512;

pub fn write(owner: &mut Owner, command: Command, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    match command {
        Command::Pfadd => add(owner, args, out),
        Command::Pfmerge => merge(owner, args, out),
        other => unreachable!("{other:?} writes no HyperLogLog"),
    }
}

/// Writes only if a register rises (or there is no key yet).
pub(crate) fn add(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let entry = string_entry(owner, args[1])?;
    let old = Sketch::open(entry.as_ref().map_or(EMPTY, |entry| owner.value(entry)))?;
    let places: SmallVec<_, 4> = args[2..].iter().map(|element| old.family.place(element)).collect();
    let risen = old.raised(&places)?.or_else(|| entry.is_none().then(|| EMPTY.to_vec()));
    if let Some(value) = &risen {
        // A dense sketch has 12 KB, and changes in one place for each element.
        if entry.is_none_or(|entry| owner.value(&entry).len() != value.len()) {
            replace(owner, args[1], entry, value)?;
        } else {
            let before = entry.map_or(&[][..], |entry| owner.value(&entry));
            let parts = value
                .chunks(PART_BYTES)
                .enumerate()
                .filter(|(number, part)| !before[number * PART_BYTES..].starts_with(part))
                .map(|(number, part)| changed_part(before, number * PART_BYTES, part));
            let writes: Vec<_> = parts.collect();
            owner.patch_all(args[1], entry.as_ref(), &writes)?;
        }
    }
    out.flag(risen.is_some());
    Ok(())
}

fn merge(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let mut unions = Unions::default();
    for key in &args[1..] {
        if let Some(entry) = string_entry(owner, key)? {
            unions.add(owner.value(&entry))?;
        }
    }
    let (family, union) = match (unions.redis.is_empty, unions.former.is_empty) {
        (false, false) => return Err(Fail::err(
            "a HyperLogLog of an older release cannot be merged with a newer one, as they hash differently: PFCOUNT adds them",
        )),
        (true, false) => (Family::Former, unions.former),
        _ => (Family::Redis, unions.redis),
    };
    let entry = string_entry(owner, args[1])?;
    let old = entry
        .as_ref()
        .map(|entry| Sketch::open(owner.value(entry))?.ranks())
        .transpose()?;
    if old.as_ref() != Some(&union.ranks) || owner.notifies() {
        replace(owner, args[1], entry, &pack(family, &union.ranks))?;
    }
    out.ok();
    Ok(())
}
