//! Commands that read one set.

use crate::collections::{if_small, look_for};
use crate::random;
use crate::view::{Elements, View};
use protocol::number::parse_int;
use protocol::reply::Sink;
use protocol::table::Command;
use protocol::{Args, Fail};
use shm::compact::Compact;
use shm::layout::Kind;
use shm::name_sets::membership;

/// The members in the order of Redis' intset. None unless all of them are integers. Sets are stored unsorted.
pub fn ascending<'a>(set: impl Iterator<Item = &'a [u8]>) -> Option<Vec<&'a [u8]>> {
    let mut members: Vec<_> = set.map(|member| Some((parse_int(member)?, member))).collect::<Option<_>>()?;
    members.sort_unstable_by_key(|&(number, _)| number);
    Some(members.into_iter().map(|(_, member)| member).collect())
}

/// Commands that a lock-free reader answers too.
pub fn read<V: View, S: Sink>(view: &mut V, command: Command, args: &Args, out: &mut S) -> Result<(), Fail> {
    let members = &args[2..];
    match command {
        Command::Sismember => {
            let small = |compact: Option<Compact>| compact.is_some_and(|set| set.has_member(members[0]));
            let there = look_for(view, args[1], Kind::Set, members, small, |found| found[0].is_some())?;
            out.flag(there);
        }
        Command::Smismember => {
            let small = |compact: Option<Compact>| {
                let has = membership(compact.unwrap_or_default().strings(), members.len());
                members.iter().map(|member| has(member)).collect::<Vec<bool>>()
            };
            let there = look_for(view, args[1], Kind::Set, members, small, |found| {
                found.iter().map(Option::is_some).collect()
            })?;
            out.array(there.len());
            there.into_iter().for_each(|there| out.flag(there));
        }
        Command::Scard => match if_small(view, args[1], Kind::Set, |compact| compact.map_or(0, |set| set.count))? {
            Some(count) => out.int(count as i64),
            None => out.int(view.large(args[1], Kind::Set)?.count() as i64),
        },
        Command::Smembers => {
            let small = if_small(view, args[1], Kind::Set, |compact| {
                let set = compact.unwrap_or_default();
                if let Some(members) = ascending(set.strings()) {
                    out.array(members.len());
                    return members.iter().for_each(|member| out.bytes(member));
                }
                out.array(set.strings().count());
                set.strings().for_each(|member| out.bytes(member));
            })?;
            if small.is_none() {
                let large = view.large(args[1], Kind::Set)?;
                let members = large.pairs();
                out.array(members.len());
                members.for_each(|(member, _)| out.bytes(member));
            }
        }
        Command::Srandmember => random::random_members(view, args, out)?,
        other => unreachable!("{other:?} is flagged LOCAL and has no reader"),
    }
    Ok(())
}
