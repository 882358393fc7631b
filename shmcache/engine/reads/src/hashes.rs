//! Commands that read a hash.

use crate::collections::{if_small, look_for};
use crate::random;
use crate::view::{Elements, View};
use protocol::reply::Sink;
use protocol::table::Command;
use protocol::{Args, Fail};
use shm::compact::Compact;
use shm::layout::Kind;

pub type Pair<'a> = (&'a [u8], &'a [u8]);

/// Commands that a lock-free reader answers too.
pub fn read<V: View, S: Sink>(view: &mut V, command: Command, args: &Args, out: &mut S) -> Result<(), Fail> {
    let fields = &args[2..];
    match command {
        Command::Hexists => {
            let small = |compact: Option<Compact>| compact.is_some_and(|hash| hash.field(fields[0]).is_some());
            let there = look_for(view, args[1], Kind::Hash, fields, small, |found| found[0].is_some())?;
            out.flag(there);
        }
        Command::Hstrlen => {
            let small = |compact: Option<Compact>| compact.and_then(|hash| hash.field(fields[0])).map_or(0, <[u8]>::len);
            let length = look_for(view, args[1], Kind::Hash, fields, small, |found| {
                found[0].as_ref().map_or(0, Vec::len)
            })?;
            out.int(length as i64);
        }
        Command::Hget | Command::Hmget => {
            let room = view.reply_room();
            let values = look_for(
                view,
                args[1],
                Kind::Hash,
                fields,
                |compact| {
                    let mut room = room;
                    let values = fields.iter().map(|name| compact.and_then(|hash| hash.field(name)));
                    values
                        .map(|value| value.map(|value| room.copy(value)).transpose())
                        .collect::<Result<Vec<_>, _>>()
                },
                Ok,
            )??;
            if command == Command::Hmget {
                out.array(values.len());
            }
            values.iter().for_each(|value| write_value(value.as_deref(), out));
        }
        Command::Hlen => match if_small(view, args[1], Kind::Hash, |compact| compact.map_or(0, |hash| hash.count))? {
            Some(length) => out.int(length as i64),
            None => out.int(view.large(args[1], Kind::Hash)?.count() as i64),
        },
        Command::Hgetall | Command::Hkeys | Command::Hvals => {
            let (names, values) = (command != Command::Hvals, command != Command::Hkeys);
            let each = names as usize + values as usize;
            let small = if_small(view, args[1], Kind::Hash, |compact| {
                let hash = compact.unwrap_or_default();
                out.array(hash.pairs().count() * each);
                hash.pairs().for_each(|pair| write_pair(pair, names, values, out));
            })?;
            if small.is_none() {
                let large = view.large(args[1], Kind::Hash)?;
                let pairs = large.pairs();
                out.array(pairs.len() * each);
                pairs.for_each(|pair| write_pair(pair, names, values, out));
            }
        }
        Command::Hrandfield => random::random_fields(view, args, out)?,
        other => unreachable!("{other:?} is flagged LOCAL and has no reader"),
    }
    Ok(())
}

pub fn write_value(value: Option<&[u8]>, out: &mut impl Sink) {
    match value {
        Some(value) => out.bytes(value),
        None => out.nil(),
    }
}

pub fn write_pair((name, value): Pair, names: bool, values: bool, out: &mut impl Sink) {
    if names {
        out.bytes(name);
    }
    if values {
        out.bytes(value);
    }
}
