//! Commands that read their keys together: those of other shards are copied into the open group, where the ordinary function finds them. All of that is taken back,
//! and what the command has stored goes to the owner of its key. MSETEX and the commands of `algebra` and `stores` need no such copies.

mod algebra;
mod stores;

use super::Answer;
use crate::commands::dump::{dump, restore};
use crate::commands::strings::assign;
use crate::owner::Owner;
use protocol::reply::{ReplyRoom, Sink};
use protocol::table::{Command, Spec, WRITE};
use protocol::{Args, Fail};

/// A key's value as RESTORE takes it, and its deadline as text.
pub type Copied = (Vec<u8>, Vec<u8>);

/// None if there is no such key.
pub fn copy_of(owner: &mut Owner, key: &[u8]) -> Result<Option<Copied>, Fail> {
    let shard = owner.shard_of(key);
    let mut found = owner.several_at(shard, &[&[b"DUMP", key], &[b"PEXPIRETIME", key]], 0)?;
    Ok(match &mut found[..] {
        [Answer::Bytes(payload), deadline] => Some((std::mem::take(payload), deadline.int().max(0).to_string().into_bytes())),
        _ => None,
    })
}

/// Where the result is stored.
fn target<'a>(spec: &Spec, args: &Args<'a>) -> Option<&'a [u8]> {
    if spec.flags & WRITE == 0 {
        return None;
    }
    spec.key_positions(args).next().map(|at| args[at])
}

pub fn run(owner: &mut Owner, spec: &Spec, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    use Command::*;
    match spec.command {
        Sinter | Sintercard | Sinterstore | Sunion | Sunionstore | Sdiff | Sdiffstore => algebra::run(owner, spec, args, out),
        Zinter | Zintercard | Zinterstore | Zunion | Zunionstore | Zdiff | Zdiffstore => algebra::run(owner, spec, args, out),
        Zrangestore => stores::range(owner, spec, args, out),
        Geosearchstore | Georadius | Georadiusbymember => stores::geo(owner, spec, args, out),
        Sort | SortRo => stores::sort(owner, spec, args, out),
        Bitop => stores::bitop(owner, args, out),
        Msetex => set_strings(owner, args).map(|is_set| out.flag(is_set)),
        _ => run_on_copies(owner, spec, args, out),
    }
}

/// Run commands on single keys, with one request for each shard. The key follows the command's name, or MEMORY USAGE.
fn each(owner: &mut Owner, commands: Vec<Vec<&[u8]>>) -> Result<Vec<Answer>, Fail> {
    let mut places: Vec<(u16, usize)> = commands.iter().map(|args| owner.shard_of(args[1 + usize::from(args[0] == b"MEMORY")])).zip(0..).collect();
    places.sort_unstable();
    let mut answers = vec![Answer::Nil; commands.len()];
    for same in places.chunk_by(|one, other| one.0 == other.0) {
        let batch: Vec<&Args> = same.iter().map(|&(_, at)| &commands[at][..]).collect();
        for (&(_, at), answer) in same.iter().zip(owner.several_at(same[0].0, &batch, 0)?) {
            answers[at] = answer;
        }
    }
    Ok(answers)
}

/// MSETEX, as one SET for each key.
fn set_strings(owner: &mut Owner, args: &Args) -> Result<bool, Fail> {
    let request = assign::Msetex::parse(owner, args)?;
    let pairs = request.pairs.as_chunks::<2>().0.iter();
    if let Some(must_exist) = request.must_exist {
        let found = each(owner, pairs.clone().map(|pair| vec![&b"EXISTS"[..], pair[0]]).collect())?;
        if found.iter().any(|found| (found.int() != 0) != must_exist) {
            return Ok(false);
        }
    }
    let deadline = request.deadline.unwrap_or(0).to_string();
    let lifetime: &Args = match request.deadline {
        None => &[b"KEEPTTL"],
        Some(0) => &[],
        Some(_) => &[b"PXAT", deadline.as_bytes()],
    };
    each(owner, pairs.map(|pair| [&[&b"SET"[..]], &pair[..], lifetime].concat()).collect())?;
    Ok(true)
}

fn run_on_copies(owner: &mut Owner, spec: &Spec, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let target = target(spec, args);
    let (result, stored, event) = owner.aside(|owner| {
        owner.set_gathering(true);
        let keys: Vec<&[u8]> = spec.key_positions(args).map(|at| args[at]).collect();
        let done = fetch(owner, &keys).and_then(|()| {
            owner.set_event(spec.event);
            owner.try_run(spec, args, out)
        });
        let event = owner.event();
        owner.set_gathering(false);
        let stored = target.map(|key| {
            let deadline = owner.lookup(key).map_or(0, |entry| owner.deadline(&entry));
            (key, dump(owner, key, ReplyRoom::UNLIMITED), deadline.to_string())
        });
        (done, stored, event)
    });
    result?;
    if let Some((key, payload, deadline)) = stored {
        let shard = owner.shard_of(key);
        owner.hold(std::iter::once(shard))?;
        match payload? {
            Some(payload) => {
                let restore: &Args = &[b"RESTORE", key, deadline.as_bytes(), &payload, b"REPLACE", b"ABSTTL"];
                owner.several_at(shard, &[restore], event)?;
            }
            None => {
                owner.several_at(shard, &[&[b"DEL", key]], event)?;
            }
        }
    }
    Ok(())
}

/// Copy the keys of other shards into the open group.
fn fetch(owner: &mut Owner, keys: &[&[u8]]) -> Result<(), Fail> {
    let keys: Vec<&[u8]> = keys.iter().copied().filter(|key| owner.shard_of(key) != owner.own_shard()).collect();
    let asked = keys.iter().flat_map(|&key| [vec![&b"DUMP"[..], key], vec![&b"PEXPIRETIME"[..], key]]);
    for (key, found) in keys.iter().zip(each(owner, asked.collect())?.as_chunks::<2>().0) {
        if let Answer::Bytes(payload) = &found[0] {
            let deadline = found[1].int().max(0).to_string();
            let args: &Args = &[b"RESTORE", key, deadline.as_bytes(), payload, b"REPLACE", b"ABSTTL"];
            restore(owner, args, &mut Vec::new())?;
        }
    }
    Ok(())
}

impl Owner {
    /// Check a key whose name a command has computed. If it is another shard's, the command has to run across shards.
    pub fn reach(&mut self, key: &[u8]) -> Result<(), Fail> {
        self.check_served([key])?;
        self.note_operand(key);
        if !self.has_slots() || self.owns_slot(shm::slots::slot_of(key)) {
            return Ok(());
        }
        Err(super::moved())
    }
}
