//! Commands that read one set.

use crate::collections::{length, open, Collection};
use crate::view::View;
use crate::{element_scans, random};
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
    let (key, members) = (args[1], &args[2..]);
    match command {
        Command::Sismember => out.flag(open(view, key, Kind::Set, |mut set| set.has_member(members[0]))?),
        Command::Smismember => open(view, key, Kind::Set, |mut set| {
            out.array(members.len());
            if let Collection::Small(compact) = set {
                let has = membership(compact.unwrap_or_default().strings(), members.len());
                members.iter().for_each(|member| out.flag(has(member)));
                return Ok(());
            }
            members
                .iter()
                .try_for_each(|member| set.has_member(member).map(|there| out.flag(there)))
        })?,
        Command::Scard => out.int(length(view, key, Kind::Set)? as i64),
        Command::Smembers => open(view, key, Kind::Set, |set| match set {
            Collection::Small(compact) => {
                write_compact(compact.unwrap_or_default(), out);
                Ok(())
            }
            Collection::Large(mut large) => {
                out.array(large.live_count()?);
                large.each_live(|member| out.bytes(member.name))
            }
        })?,
        Command::Sscan => element_scans::scan(view, Kind::Set, args, out)?,
        Command::Srandmember => random::random_members(view, args, out)?,
        other => unreachable!("{other:?} is flagged LOCAL and has no reader"),
    }
    Ok(())
}

fn write_compact(set: Compact, out: &mut impl Sink) {
    if let Some(members) = ascending(set.strings()) {
        out.array(members.len());
        return members.iter().for_each(|member| out.bytes(member));
    }
    out.array(set.strings().count());
    set.strings().for_each(|member| out.bytes(member));
}
