//! Commands that give a key another name, or another database: RENAME, RENAMENX, COPY, MOVE.

use crate::owner::collections::large::Opened;
use crate::owner::{Entry, Owner};
use protocol::number::int_arg;
use protocol::reply::Sink;
use protocol::{Args, Fail};
use shm::databases;
use shm::slots::slot_of;

fn no_such_key() -> Fail {
    Fail::err("no such key")
}

/// True if it was done; false if the new name is taken and must not be replaced.
pub fn rename(owner: &mut Owner, args: &Args, replace: bool) -> Result<bool, Fail> {
    let entry = owner.lookup(args[1]).ok_or_else(no_such_key)?;
    if args[1] == args[2] {
        return Ok(replace);
    }
    // The lookup also deletes a target that has expired.
    if owner.lookup(args[2]).is_some() && !replace {
        return Ok(false);
    }
    // The source of MOVE or SWAPDB is no operand.
    owner.keep(args[1]);
    owner.together(args[1..3].iter().copied(), |owner| give_name(owner, args, entry))?;
    Ok(true)
}

fn give_name(owner: &mut Owner, args: &Args, entry: Entry) -> Result<(), Fail> {
    if owner.rename(args[1], &entry, args[2])? {
        return Ok(());
    }
    // That attempt may have moved the value.
    let entry = owner.lookup(args[1]).ok_or_else(no_such_key)?;
    let kind = entry.meta.kind();
    let needs_new_id = kind.is_collection() && (slot_of(args[1]) != slot_of(args[2]) || owner.is_active_active());
    if let Some(Opened::Large(large)) = needs_new_id.then(|| owner.opened(args[1], kind, entry)) {
        // Its parts lie in the slot of its key: they are written anew. On a peer, a concurrent write can bring the old key
        // back, and the two keys must not share their parts.
        return Ok(owner.copy_large(&large, args[2], Some(args[1]))?);
    }
    let (value, deadline) = (owner.value(&entry).to_vec(), owner.deadline(&entry));
    owner.rewrite(&entry, |owner| {
        owner.grouped(|owner| {
            owner.put(args[2], kind, &value, deadline)?;
            owner.remove(args[1]);
            Ok(())
        })
    })
}

/// The name of a key in the database that an argument says.
pub fn in_database(key: &[u8], database: &[u8]) -> Result<Vec<u8>, Fail> {
    let number = u8::try_from(int_arg(database)?)
        .ok()
        .filter(|&number| number < databases::COUNT);
    let mut name = databases::prefix(number.ok_or_else(|| Fail::err("DB index is out of range"))?);
    name.extend_from_slice(databases::bare(key));
    Ok(name)
}

/// True if it was done; false if there is no such key, or the other database has one of that name.
pub fn move_to(owner: &mut Owner, args: &Args) -> Result<bool, Fail> {
    let name = in_database(args[1], args[2])?;
    if name == args[1] {
        return Err(Fail::err("source and destination objects are the same"));
    }
    owner.reach(&name)?;
    if owner.lookup(args[1]).is_none() {
        return Ok(false);
    }
    rename(owner, &[args[0], args[1], &name], false)
}

/// The name of the copy, and whether it may replace what has that name.
pub fn copy_target(args: &Args) -> Result<(Vec<u8>, bool), Fail> {
    let mut replace = false;
    let mut to = args[2].to_vec();
    let mut options = args[3..].iter();
    while let Some(option) = options.next() {
        if option.eq_ignore_ascii_case(b"replace") {
            replace = true;
        } else if option.eq_ignore_ascii_case(b"db") {
            to = in_database(args[2], options.next().ok_or_else(Fail::syntax)?)?;
        } else {
            return Err(Fail::syntax());
        }
    }
    if args[1] == to {
        return Err(Fail::err("source and destination objects are the same"));
    }
    Ok((to, replace))
}

pub fn copy(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let (to, replace) = copy_target(args)?;
    owner.reach(&to)?;
    let Some(entry) = owner.use_key(args[1]) else {
        out.flag(false);
        return Ok(());
    };
    if !replace && owner.lookup(&to).is_some() {
        out.flag(false);
        return Ok(());
    }
    let kind = entry.meta.kind();
    let (value, deadline) = (owner.value(&entry).to_vec(), owner.deadline(&entry));
    let opened = kind.is_collection().then(|| owner.opened(args[1], kind, entry));
    if let Some(Opened::Large(large)) = opened {
        owner.copy_large(&large, &to, None)?;
    } else {
        owner.put(&to, kind, &value, deadline)?;
    }
    out.flag(true);
    Ok(())
}
