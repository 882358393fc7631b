//! Reading commands with a key, over anything that can look at an entry: the owner or a lock-free reader.

use crate::hashes::write_value;
use crate::view::{expect_string, string_of, Part, View};
use crate::{bitfield, bits, hyperloglog, lcs};
use protocol::number::int_arg;
use protocol::reply::Sink;
use protocol::table::Command;
use protocol::{Args, Fail};
use shm::layout::Kind;
use xxhash_rust::xxh3::xxh3_64;

#[inline]
pub fn run<V: View, S: Sink>(view: &mut V, command: Command, args: &Args, out: &mut S) -> Result<(), Fail> {
    match command {
        Command::Get => view.look(args[1], Part::All, |seen| string_of(seen).map(|value| write_value(value, out)))?,
        Command::Mget => {
            out.array(args.len() - 1);
            for (index, key) in args[1..].iter().enumerate() {
                if let Some(ahead) = args.get(index + 5) {
                    view.prefetch(ahead);
                }
                view.look(key, Part::All, |seen| match seen {
                    // As in Redis: what is no string is no value, not an error.
                    Some(seen) if seen.kind_code == Kind::String as u8 => out.bytes(seen.value),
                    _ => out.nil(),
                })?;
            }
            Ok(())
        }
        Command::Getstamp => view.look(args[1], Part::All, |seen| match seen {
            Some(seen) => {
                expect_string(seen.kind_code)?;
                out.array(2);
                out.bytes(seen.value);
                out.int(seen.stamp as i64);
                Ok(())
            }
            None => {
                out.nil();
                Ok(())
            }
        })?,
        Command::Uncounted => uncounted(view, args, out),
        Command::Digest => view.look(args[1], Part::All, |seen| {
            string_of(seen).map(|value| write_value(value.map(digest).as_ref().map(String::as_bytes), out))
        })?,
        Command::Strlen => view.look(args[1], Part::Nothing, |seen| {
            let total = seen.as_ref().map_or(0, |seen| seen.total);
            string_of(seen).map(|_| out.int(total as i64))
        })?,
        Command::Getrange | Command::Substr => {
            let part = Part::Range(int_arg(args[2])?, int_arg(args[3])?);
            view.look(args[1], part, |seen| string_of(seen).map(|value| out.bytes(value.unwrap_or_default())))?
        }
        Command::Exists | Command::Touch => {
            let mut count = 0;
            for key in &args[1..] {
                count += match command {
                    Command::Touch => view.look(key, Part::Nothing, |seen| seen.is_some() as i64)?,
                    _ => view.peek(key, |seen| seen.is_some() as i64)?,
                };
            }
            out.int(count);
            Ok(())
        }
        Command::Keystamp => {
            let stamp = view.look(args[1], Part::Nothing, |seen| seen.map_or(0, |seen| seen.stamp))?;
            out.int(stamp as i64);
            Ok(())
        }
        Command::Type => {
            let name = view.peek(args[1], |seen| {
                seen.and_then(|seen| Kind::from_code(seen.kind_code))
                    .map_or("none", Kind::name)
            })?;
            out.status(name);
            Ok(())
        }
        Command::Ttl => time_left(view, args[1], out, |deadline, now| seconds(deadline - now)),
        Command::Pttl => time_left(view, args[1], out, |deadline, now| deadline - now),
        Command::Expiretime => time_left(view, args[1], out, |deadline, _| seconds(deadline)),
        Command::Pexpiretime => time_left(view, args[1], out, |deadline, _| deadline),
        Command::Getbit | Command::Bitcount | Command::Bitpos => bits::read(view, command, args, out),
        Command::BitfieldRo => bitfield::read_only(view, args, out),
        Command::Pfcount => hyperloglog::count(view, args, out),
        Command::Lcs => lcs::run(view, args, out),
        other => unreachable!("{other:?} is flagged LOCAL and has no reader"),
    }
}

#[inline(never)]
fn uncounted<V: View, S: Sink>(view: &mut V, args: &Args, out: &mut S) -> Result<(), Fail> {
    use Command::*;
    let inner = [args[2], args[1], args.get(3).copied().unwrap_or_default(), args.get(4).copied().unwrap_or_default()];
    let inner = inner.get(..args.len() - 1).ok_or_else(Fail::syntax)?;
    match (protocol::table::find(inner[0]).map(|spec| spec.command), inner.len()) {
        (Some(command @ (Get | Getstamp | Keystamp | Exists | Pttl)), 2) | (Some(command @ Getrange), 4) => {
            view.uncounted(|view| run(view, command, inner, out))
        }
        _ => Err(Fail::syntax()),
    }
}

/// Rounded to the nearest second; a deadline may be the largest number there is.
fn seconds(ms: i64) -> i64 {
    if ms < 0 {
        ms / 1000
    } else {
        ((ms as u64 + 500) / 1000) as i64
    }
}

fn time_left<V: View, S: Sink>(view: &mut V, key: &[u8], out: &mut S, answer: impl FnOnce(i64, i64) -> i64) -> Result<(), Fail> {
    let now = view.time_ms() as i64;
    let deadline = view.peek(key, |seen| seen.map(|seen| seen.deadline as i64))?;
    out.int(match deadline {
        None => -2,
        Some(0) => -1,
        Some(deadline) => answer(deadline, now),
    });
    Ok(())
}

/// The reply of DIGEST.
pub fn digest(value: &[u8]) -> String {
    format!("{:016x}", xxh3_64(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_cut_as_in_redis() {
        let range = |first, last| Part::Range(first, last).of(5);
        assert_eq!(range(0, -1), (0, 5));
        assert_eq!(range(-100, 1), (0, 2));
        assert_eq!(range(0, -100), (0, 1));
        assert_eq!(range(-100, -101), (0, 0));
        assert_eq!(range(i64::MIN, i64::MAX), (0, 5));
        assert_eq!(range(5, 9), (0, 0));
    }

    #[test]
    fn the_latest_deadline_has_seconds() {
        assert_eq!(seconds(i64::MAX), i64::MAX / 1000 + 1);
        assert_eq!(seconds(1499), 1);
        assert_eq!(seconds(1500), 2);
    }
}
