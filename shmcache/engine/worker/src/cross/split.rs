//! Commands that each shard can execute without results from the others: those with all keys in one shard, and MSET, DEL and their kin.
//! `defer` puts the parts into the outboxes; after a flush, `merge` makes one result of theirs.

use super::answer::failure_in;
use super::peers::Peers;
use super::Answer;
use crate::owner::Owner;
use protocol::reply::Sink;
use protocol::results::{error_code, Malformed};
use protocol::table::{Command, Spec, WRITE};
use protocol::{Args, Fail};

/// The error of a part.
pub struct Failed {
    pub fail: Fail,
    /// Another part has written.
    pub is_partial: bool,
}

impl From<Malformed> for Failed {
    fn from(malformed: Malformed) -> Failed {
        Failed {
            fail: malformed.into(),
            is_partial: true,
        }
    }
}

/// Whether a command consists of keys, each with what follows it, that do not depend on each other.
pub fn is_separable(spec: &Spec, args: &Args) -> bool {
    use Command::*;
    match spec.command {
        Del | Unlink | Exists | Touch | Mget => true,
        Mset | Checkstamp => !args.len().is_multiple_of(2),
        _ => false,
    }
}

#[inline]
pub fn is_one_shard(shards: &[u16]) -> bool {
    shards.iter().all(|&shard| shard == shards[0])
}

impl Peers {
    /// `shards`: that of each key. If they differ, the command must be separable.
    pub fn defer(&mut self, spec: &Spec, args: &Args, shards: &[u16]) {
        let writes = spec.flags & WRITE != 0;
        if is_one_shard(shards) {
            return self.outboxes[shards[0] as usize].add(self.unit, spec.name, &args[1..], writes);
        }
        let step = spec.keys.2 as usize;
        shards.iter().for_each(|&shard| self.outboxes[shard as usize].keys += 1);
        for (&shard, words) in shards.iter().zip(args[1..].chunks(step)) {
            let outbox = &mut self.outboxes[shard as usize];
            match std::mem::take(&mut outbox.keys) {
                0 => {}
                keys => outbox.begin(self.unit, spec.name, keys * step, writes),
            }
            words.iter().for_each(|word| outbox.argument(word));
        }
    }

    /// Append the result of the next deferred command to `out`, unless it is an error.
    pub fn merge(&mut self, spec: &Spec, shards: &[u16], out: &mut Vec<u8>) -> Result<(), Failed> {
        if is_one_shard(shards) {
            let result = self.outboxes[shards[0] as usize].next_result(false).ok_or(Malformed)?;
            if error_code(result).is_some() {
                return Err(Failed {
                    fail: failure_in(result),
                    is_partial: false,
                });
            }
            out.extend_from_slice(result);
            return Ok(());
        }
        let (mut sum, mut fail, mut is_partial) = (0, None, false);
        shards.iter().for_each(|&shard| self.outboxes[shard as usize].keys = 1);
        for &shard in shards {
            let outbox = &mut self.outboxes[shard as usize];
            if std::mem::take(&mut outbox.keys) == 0 {
                continue;
            }
            let mut result = outbox.next_result(true).ok_or(Malformed)?;
            if error_code(result).is_some() {
                fail.get_or_insert_with(|| failure_in(result));
            } else {
                // An MGET leaves its values unread.
                is_partial |= spec.flags & WRITE != 0 || spec.command == Command::Mget;
                sum += rmp::decode::read_int(&mut result).unwrap_or(0);
            }
        }
        match (fail, spec.command) {
            (Some(fail), _) => return Err(Failed { fail, is_partial }),
            (None, Command::Mset | Command::Checkstamp) => out.ok(),
            (None, Command::Mget) => {
                out.array(shards.len());
                for &shard in shards {
                    out.extend_from_slice(self.outboxes[shard as usize].next_result(false).ok_or(Malformed)?);
                }
            }
            (None, _) => out.int(sum),
        }
        Ok(())
    }
}

/// Run a separable command at once, within the open group.
pub fn run(owner: &mut Owner, spec: &Spec, args: &Args) -> Result<Answer, Fail> {
    if !is_separable(spec, args) {
        return Err(Fail::arity(spec.name));
    }
    let shards: Vec<u16> = spec.key_positions(args).map(|at| owner.shard_of(args[at])).collect();
    owner.flush_predicted(0)?;
    owner.forget_forecast(spec, args);
    owner.peers().defer(spec, args, &shards);
    owner.flush_outboxes(0)?;
    let mut result = Vec::new();
    let merged = owner.peers().merge(spec, &shards, &mut result);
    if spec.flags & WRITE != 0 && merged.as_ref().map_or_else(|failed| failed.is_partial, |()| true) {
        owner.note_write();
    }
    merged.map_err(|failed| failed.fail)?;
    Ok(Answer::of(&result)?)
}
