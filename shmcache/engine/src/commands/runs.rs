//! Consecutive pushes, pops or `XADD key *` on one large collection run as one, so that a part and the root are written once.
//!
//! Replies, stamps, log records and events are the same as if the commands had run one by one.

use super::list_changes::pop;
use super::list_moves::check_timeout;
use super::reply::Sink;
use super::streams::{add_all, write_id};
use super::table::{Command, Spec, BLOCKING};
use super::Args;
use crate::layout::Kind;
use crate::owner::large::Opened;
use crate::owner::list::End;
use crate::owner::stream::entry_value;
use crate::owner::Owner;
use smallvec::SmallVec;

/// So many commands at most, with so many bytes of elements: the smallest log has room for a group of them. If there is no memory all are refused.
const COMMANDS: usize = 64;
const BYTES: usize = 16 << 10;

impl Owner {
    /// Run a command with those of `next` that are like it. Returns how many have run; 0 if it has to run by itself.
    pub(super) fn run_merged<'a>(
        &mut self,
        spec: &Spec,
        args: &Args<'a>,
        next: impl Iterator<Item = SmallVec<[&'a [u8]; 8]>>,
        out: &mut impl Sink,
    ) -> usize {
        let end = match spec.command {
            Command::Lpush => End::Left,
            Command::Rpush => End::Right,
            Command::Xadd => return self.add_run(spec, args, next, out),
            Command::Lpop | Command::Blpop => return self.pop_run(spec, args, End::Left, next, out),
            Command::Rpop | Command::Brpop => return self.pop_run(spec, args, End::Right, next, out),
            _ => return 0,
        };
        // Among several writers, and in a group, a root is written anew with each change.
        let (&[name, key, element], 0, false) = (args, self.node(), self.in_group()) else {
            return 0;
        };
        let mut bytes = element.len();
        let alike = next.map_while(|args| match args[..] {
            [other, same, element] if other == name && same == key => {
                bytes += element.len();
                (bytes <= BYTES).then_some(element)
            }
            _ => None,
        });
        let elements: SmallVec<[&[u8]; COMMANDS]> = std::iter::once(element).chain(alike.take(COMMANDS - 1)).collect();
        if elements.len() == 1 || self.parked.is_awaited(key) || self.admit(spec, args).is_err() {
            return 0;
        }
        let Ok(Opened::Large(large)) = self.open(key, Kind::List) else {
            self.unpin();
            return 0;
        };
        self.event = spec.event;
        let outer = self.begin_admission(spec, args);
        let pushed = self.push_elements(key, large, &elements, end);
        self.end_admission(outer);
        match pushed {
            Ok(length) => {
                self.repeat_root(key, elements.len() - 1);
                (length + 1 - elements.len()..=length).for_each(|length| out.int(length as i64));
            }
            Err(refused) => elements.iter().for_each(|_| self.refuse(refused.into(), out)),
        }
        elements.iter().for_each(|_| self.sample_command(spec, args));
        self.unpin();
        self.event = 0;
        elements.len()
    }

    /// Identical pops of one element, while they leave the list with some. If the run fails nothing is written, and its commands run singly.
    fn pop_run<'a>(
        &mut self,
        spec: &Spec,
        args: &Args<'a>,
        end: End,
        next: impl Iterator<Item = SmallVec<[&'a [u8]; 8]>>,
        out: &mut impl Sink,
    ) -> usize {
        let (key, is_blocking) = (args[1], spec.flags & BLOCKING != 0);
        if args.len() != 2 + usize::from(is_blocking) || self.node() != 0 || self.in_group() {
            return 0;
        }
        let count = 1 + next.take(COMMANDS - 1).take_while(|other| other[..] == *args).count();
        if count == 1 || is_blocking && check_timeout(args[2]).is_err() || self.admit(spec, args).is_err() {
            return 0;
        }
        let mut popped = Vec::new();
        if let Ok(Opened::Large(large)) = self.open(key, Kind::List) {
            let count = count.min(self.length(&large).saturating_sub(1));
            // A long reply is the concern of single commands, which know its limit.
            let ranks = if end == End::Left {
                0..count
            } else {
                self.length(&large) - count..self.length(&large)
            };
            if self.list_range(&large, ranks).map(<[u8]>::len).sum::<usize>() <= BYTES {
                self.event = spec.event;
                let outer = self.begin_admission(spec, args);
                popped = pop(self, key, end, count).ok().flatten().unwrap_or_default();
                self.end_admission(outer);
                self.repeat_root(key, popped.len().saturating_sub(1));
            }
        }
        for element in &popped {
            if is_blocking {
                out.array(2);
                out.bytes(key);
            }
            out.bytes(element);
            self.sample_command(spec, args);
        }
        self.unpin();
        self.event = 0;
        popped.len()
    }

    /// The same for XADD. If the run fails nothing is written, and its commands run singly.
    fn add_run<'a>(
        &mut self,
        spec: &Spec,
        args: &Args<'a>,
        next: impl Iterator<Item = SmallVec<[&'a [u8]; 8]>>,
        out: &mut impl Sink,
    ) -> usize {
        let mut bytes = 0;
        let mut joins = |other: &Args| {
            bytes += other.iter().map(|arg| arg.len() + 2).sum::<usize>();
            bytes <= BYTES && other.len() >= 5 && other.len() % 2 == 1 && other[..2] == args[..2] && other[2] == b"*"
        };
        if self.node() != 0 || self.in_group() || !joins(args) {
            return 0;
        }
        let alike = next.take(COMMANDS - 1).take_while(|other| joins(other));
        let mut values: Vec<Vec<u8>> = alike.map(|other| entry_value(&other[3..])).collect();
        if values.is_empty() || self.parked.is_awaited(args[1]) || self.admit(spec, args).is_err() {
            return 0;
        }
        values.insert(0, entry_value(&args[3..]));
        let mut ids = Vec::new();
        if let Ok(Opened::Large(large)) = self.open(args[1], Kind::Stream) {
            self.event = spec.event;
            let outer = self.begin_admission(spec, args);
            ids = add_all(self, args[1], &large, &values).unwrap_or_default();
            self.end_admission(outer);
            self.repeat_root(args[1], ids.len().saturating_sub(1));
        }
        for &id in &ids {
            write_id(id, out);
            self.sample_command(spec, args);
        }
        self.unpin();
        self.event = 0;
        ids.len()
    }
}
