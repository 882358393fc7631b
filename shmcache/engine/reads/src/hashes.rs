//! Commands that read a hash.

use crate::collections::{length, open, Collection};
use crate::view::View;
use crate::{element_scans, random};
use protocol::reply::Sink;
use protocol::table::Command;
use protocol::{Args, Fail};
use shm::layout::Kind;

pub type Pair<'a> = (&'a [u8], &'a [u8]);

/// Commands that a lock-free reader answers too.
pub fn read<V: View, S: Sink>(view: &mut V, command: Command, args: &Args, out: &mut S) -> Result<(), Fail> {
    let (key, fields) = (args[1], &args[2..]);
    match command {
        Command::Hexists | Command::Hstrlen => {
            match open(view, key, Kind::Hash, |mut hash| hash.field(fields[0], <[u8]>::len))? {
                length if command == Command::Hexists => out.flag(length.is_some()),
                length => out.int(length.unwrap_or(0) as i64),
            }
        }
        Command::Hget | Command::Hmget => open(view, key, Kind::Hash, |mut hash| {
            if command == Command::Hmget {
                out.array(fields.len());
            }
            for field in fields {
                hash.field(field, |value| out.bytes(value))?.unwrap_or_else(|| out.nil());
            }
            Ok(())
        })?,
        Command::Hlen => out.int(length(view, key, Kind::Hash)? as i64),
        Command::Hgetall | Command::Hkeys | Command::Hvals => {
            let (names, values) = (command != Command::Hvals, command != Command::Hkeys);
            let each = names as usize + values as usize;
            open(view, key, Kind::Hash, |hash| match hash {
                Collection::Small(compact) => {
                    let hash = compact.unwrap_or_default();
                    out.array(hash.pairs().count() * each);
                    hash.pairs().for_each(|pair| write_pair(pair, names, values, out));
                    Ok(())
                }
                Collection::Large(mut large) => {
                    out.array(large.live_count()? * each);
                    large.each_live(|field| write_pair((field.name, field.value), names, values, out))
                }
            })?
        }
        Command::Hscan => element_scans::scan(view, Kind::Hash, args, out)?,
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
