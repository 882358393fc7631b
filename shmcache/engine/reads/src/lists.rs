//! Commands that read a list.

use crate::collections::{open, proceed_if, Collection};
use crate::view::View;
use protocol::number::int_arg;
use protocol::reply::Sink;
use protocol::table::Command;
use protocol::{Args, Fail};
use shm::compact::Compact;
use shm::layout::Kind;
use shm::tree::{Pages, Torn, Trees};
use std::ops::Range;

/// Ranks of a range of positions in a list of this length, as LRANGE has them; empty if there are none.
pub fn ranks(first: i64, last: i64, length: usize) -> Range<usize> {
    let length = length as i64;
    let from_start = |at: i64| if at < 0 { at.saturating_add(length) } else { at };
    let (first, last) = (from_start(first).max(0), from_start(last).min(length - 1));
    if first > last {
        0..0
    } else {
        first as usize..last as usize + 1
    }
}

/// The rank of one position; None if it is outside.
pub fn rank(at: i64, length: usize) -> Option<usize> {
    let at = if at < 0 { at.checked_add(length as i64)? } else { at };
    usize::try_from(at).ok().filter(|&at| at < length)
}

/// LLEN, LRANGE, LINDEX.
pub fn read<V: View, S: Sink>(view: &mut V, command: Command, args: &Args, out: &mut S) -> Result<(), Fail> {
    let range = match command {
        Command::Lrange => (int_arg(args[2])?, int_arg(args[3])?),
        _ => (0, -1),
    };
    // The ranks to send, after whatever comes before them in the reply.
    let begin = |length: Option<usize>, out: &mut S| {
        Ok::<_, Fail>(match (command, length) {
            (Command::Llen, _) => {
                out.int(length.unwrap_or(0) as i64);
                0..0
            }
            (Command::Lrange, _) => {
                let ranks = ranks(range.0, range.1, length.unwrap_or(0));
                out.array(ranks.len());
                ranks
            }
            // Redis does not look at the index if the key is missing.
            _ => match length
                .map(|length| int_arg(args[2]).map(|at| rank(at, length)))
                .transpose()?
                .flatten()
            {
                Some(rank) => rank..rank + 1,
                None => {
                    out.nil();
                    0..0
                }
            },
        })
    };
    open(view, args[1], Kind::List, |list| {
        let exists = !matches!(list, Collection::Small(None));
        match (begin(exists.then(|| list.count()), out), list) {
            (Ok(ranks), _) if ranks.is_empty() => {}
            (Ok(ranks), Collection::Small(list)) => {
                let elements = list.unwrap_or_default().strings().skip(ranks.start);
                elements.take(ranks.len()).for_each(|element| out.bytes(element));
            }
            (Ok(ranks), Collection::Large(large)) => each_value(large.trees, ranks, |element| out.bytes(element))?,
            (Err(fail), _) => return Ok(Err(fail)),
        }
        Ok(Ok(()))
    })?
}

/// Visit exactly the elements of these ranks in a large list, or fail.
#[inline]
pub fn each_value(trees: &mut Trees<impl Pages>, ranks: Range<usize>, mut visit: impl FnMut(&[u8])) -> Result<(), Torn> {
    let mut left = ranks.len();
    if left > 0 {
        trees.view(0).visit(ranks.start as u64, false, |item, skipped| {
            let before = left;
            let mut take = |value: &[u8]| {
                visit(value);
                left -= 1;
            };
            if item.is_chunk {
                let chunk = Compact::parse(item.value).unwrap_or_default();
                chunk.strings().skip(skipped as usize).take(before).for_each(take);
            } else {
                take(item.value);
            }
            // A chunk without elements is corrupt.
            proceed_if(left > 0 && left < before)
        })?;
    }
    (left == 0).then_some(()).ok_or(Torn)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_cut_as_in_redis() {
        assert_eq!(ranks(0, -1, 5), 0..5);
        assert_eq!(ranks(-100, 1, 5), 0..2);
        assert_eq!(ranks(3, 100, 5), 3..5);
        assert!(ranks(5, 9, 5).is_empty() && ranks(0, -100, 5).is_empty() && ranks(i64::MIN, i64::MIN, 5).is_empty());
        assert_eq!(ranks(i64::MIN, i64::MAX, 5), 0..5);
        assert_eq!(
            (rank(-1, 5), rank(4, 5), rank(5, 5), rank(-6, 5), rank(i64::MIN, 5)),
            (Some(4), Some(4), None, None, None)
        );
    }
}
