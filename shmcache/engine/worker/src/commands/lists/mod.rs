//! The arguments and replies of list commands. `changes` edits a list, `moves` handles several; reads are in `reads::lists`.

pub(crate) mod changes;
pub(crate) mod moves;

use crate::owner::collections::large::Opened;
use crate::owner::collections::list::End;
use crate::owner::Owner;
use changes::{insert, pop, push, remove_equal, set_element, trim};
use protocol::number::{int_arg, range_arg};
use protocol::reply::Sink;
use protocol::table::Command;
use protocol::{Args, Fail};
use shm::layout::Kind;

pub fn run(owner: &mut Owner, command: Command, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let key = args[1];
    match command {
        Command::Lpush | Command::Rpush | Command::Lpushx | Command::Rpushx => {
            let end = if matches!(command, Command::Lpush | Command::Lpushx) {
                End::Left
            } else {
                End::Right
            };
            let only_existing = matches!(command, Command::Lpushx | Command::Rpushx);
            let length = push(owner, key, &args[2..], end, only_existing)?;
            out.int(length as i64);
        }
        Command::Lpop => pop_command(owner, args, End::Left, "lpop", out)?,
        Command::Rpop => pop_command(owner, args, End::Right, "rpop", out)?,
        Command::Lset => {
            set_element(owner, key, args[2], args[3])?;
            out.ok();
        }
        Command::Linsert => {
            let after = match args[2].to_ascii_lowercase().as_slice() {
                b"before" => false,
                b"after" => true,
                _ => return Err(Fail::syntax()),
            };
            let length = insert(owner, key, args[3], args[4], after)?;
            out.int(length);
        }
        Command::Lrem => {
            let count = int_arg(args[2])?;
            let gone = remove_equal(owner, key, count, args[3])?;
            out.int(gone as i64);
        }
        Command::Ltrim => {
            let (first, last) = (int_arg(args[2])?, int_arg(args[3])?);
            trim(owner, key, first, last)?;
            out.ok();
        }
        Command::Lpos => positions(owner, args, out)?,
        _ => moves::run(owner, command, args, out)?,
    }
    Ok(())
}

fn pop_command(owner: &mut Owner, args: &Args, end: End, name: &str, out: &mut impl Sink) -> Result<(), Fail> {
    if args.len() > 3 {
        return Err(Fail::arity(name));
    }
    let count = match args.get(2) {
        Some(text) => Some(range_arg(text, 0, Some("value is out of range, must be positive"))? as usize),
        None => None,
    };
    let Some(popped) = pop(owner, args[1], end, count.unwrap_or(1))? else {
        out.nil();
        return Ok(());
    };
    match count {
        Some(_) => array(&popped, out),
        None => out.bytes(&popped[0]),
    }
    Ok(())
}

pub(super) fn array(elements: &[Vec<u8>], out: &mut impl Sink) {
    out.array(elements.len());
    elements.iter().for_each(|element| out.bytes(element));
}

// ---------------------------------------------------------------- LPOS

struct Search<'a> {
    element: &'a [u8],
    /// Negative: from the end.
    rank: i64,
    /// 0: all.
    count: usize,
    /// How many elements are compared at most; 0: all.
    most: usize,
}

impl Search<'_> {
    /// Positions of the matches; `elements` come from the end if the rank is negative.
    fn run<'e>(&self, length: usize, elements: impl Iterator<Item = &'e [u8]>) -> Vec<usize> {
        let mut found = Vec::new();
        let mut to_skip = self.rank.unsigned_abs() - 1;
        let most = if self.most == 0 { length } else { self.most };
        for (step, element) in elements.take(most).enumerate() {
            if element != self.element {
                continue;
            }
            if to_skip > 0 {
                to_skip -= 1;
                continue;
            }
            found.push(if self.rank < 0 { length - 1 - step } else { step });
            if self.count != 0 && found.len() >= self.count {
                break;
            }
        }
        found
    }
}

fn positions(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let mut search = Search {
        element: args[2],
        rank: 1,
        count: 1,
        most: 0,
    };
    let mut several = false;
    let mut options = args[3..].iter();
    while let Some(option) = options.next() {
        let value = options.next().ok_or_else(Fail::syntax)?;
        match option.to_ascii_lowercase().as_slice() {
            b"rank" => {
                search.rank = range_arg(value, -i64::MAX, None)?;
                if search.rank == 0 {
                    return Err(Fail::err(
                        "RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list",
                    ));
                }
            }
            b"count" => {
                search.count = range_arg(value, 0, Some("COUNT can't be negative"))? as usize;
                several = true;
            }
            b"maxlen" => search.most = range_arg(value, 0, Some("MAXLEN can't be negative"))? as usize,
            _ => return Err(Fail::syntax()),
        }
    }
    let found = match owner.open(args[1], Kind::List)? {
        Opened::Missing => Vec::new(),
        Opened::Compact(entry) => {
            let list = owner.small(&entry);
            if search.rank < 0 {
                let elements: Vec<&[u8]> = list.strings().collect();
                search.run(elements.len(), elements.into_iter().rev())
            } else {
                search.run(list.count, list.strings())
            }
        }
        Opened::Large(large) => {
            let length = owner.length(&large);
            if search.rank < 0 {
                search.run(length, owner.list_backward(&large))
            } else {
                search.run(length, owner.list_range(&large, 0..length))
            }
        }
    };
    if several {
        out.array(found.len());
        found.iter().for_each(|&at| out.int(at as i64));
    } else {
        match found.first() {
            Some(&at) => out.int(at as i64),
            None => out.nil(),
        }
    }
    Ok(())
}
