//! Consecutive pushes, pops or XADDs with `*` on one large collection run as one, so that a part and the root are written once.
//!
//! Replies, stamps, log records and events are the same as if the commands had run one by one. A run that fails writes nothing, and
//! its commands run singly.

use super::lists::changes::pop;
use super::lists::moves::check_timeout;
use super::streams::args::Changes;
use super::streams::{add_all, adds_before_trimming, write_id};
use crate::owner::collections::large::{Large, Opened};
use crate::owner::collections::list::End;
use crate::owner::collections::stream::entry_value;
use crate::owner::Owner;
use protocol::reply::Sink;
use protocol::table::{Command, Spec, BLOCKING};
use protocol::Args;
use shm::layout::Kind;
use smallvec::SmallVec;

/// So many commands at most, with so many bytes of elements: the smallest log has room for a group of them.
const COMMANDS: usize = 64;
const BYTES: usize = 16 << 10;

/// The commands that follow in the batch.
pub(super) trait Commands<'a>: Iterator<Item = SmallVec<&'a [u8], 8>> {}
impl<'a, T: Iterator<Item = SmallVec<&'a [u8], 8>>> Commands<'a> for T {}

impl Owner {
    /// Run a command with those of `next` that are like it. Returns how many have run; 0 if it has to run by itself.
    #[inline]
    pub(super) fn run_merged<'a>(&mut self, spec: &Spec, args: &Args<'a>, next: impl Commands<'a>, out: &mut impl Sink) -> usize {
        // In active-active mode, and in a group, each change writes a new root.
        if !self.has_one_writer() || self.in_group() {
            return 0;
        }
        let next = next.take(COMMANDS - 1);
        match spec.command {
            Command::Lpush => self.push_run(spec, args, End::Left, next, out),
            Command::Rpush => self.push_run(spec, args, End::Right, next, out),
            Command::Lpop | Command::Blpop => self.pop_run(spec, args, End::Left, next, out),
            Command::Rpop | Command::Brpop => self.pop_run(spec, args, End::Right, next, out),
            Command::Xadd => self.add_run(spec, args, next, out),
            _ => 0,
        }
    }

    /// `run` executes commands like this one on its collection, if that is large, and returns their number.
    fn run_on_large(&mut self, spec: &Spec, args: &Args, kind: Kind, run: impl FnOnce(&mut Owner, Large) -> usize) -> usize {
        if self.admit(spec, args).is_err() {
            return 0;
        }
        let mut count = 0;
        if let Ok(Opened::Large(large)) = self.open(args[1], kind) {
            self.set_event(spec.event);
            let outer = self.begin_admission(spec, args);
            count = run(self, large);
            self.end_admission(outer);
            self.repeat_root(args[1], count.saturating_sub(1));
        }
        (0..count).for_each(|_| self.sample_command(spec, args));
        self.unpin();
        self.set_event(0);
        count
    }

    fn push_run<'a>(&mut self, spec: &Spec, args: &Args<'a>, end: End, next: impl Commands<'a>, out: &mut impl Sink) -> usize {
        let &[name, key, element] = args else { return 0 };
        let mut bytes = element.len();
        let alike = next.map_while(|args| match args[..] {
            [other, same, element] if other == name && same == key => {
                bytes += element.len();
                (bytes <= BYTES).then_some(element)
            }
            _ => None,
        });
        let elements: SmallVec<&[u8], COMMANDS> = std::iter::once(element).chain(alike).collect();
        if elements.len() == 1 || self.parked.is_awaited(key) {
            return 0;
        }
        self.run_on_large(spec, args, Kind::List, |owner, large| {
            let Ok(length) = owner.push_elements(key, large, &elements, end) else {
                return 0;
            };
            (length + 1 - elements.len()..=length).for_each(|length| out.int(length as i64));
            elements.len()
        })
    }

    /// Identical pops of one element, while they leave the list with some.
    fn pop_run<'a>(&mut self, spec: &Spec, args: &Args<'a>, end: End, next: impl Commands<'a>, out: &mut impl Sink) -> usize {
        let (key, is_blocking) = (args[1], spec.flags & BLOCKING != 0);
        if args.len() != 2 + usize::from(is_blocking) {
            return 0;
        }
        let count = 1 + next.take_while(|other| other[..] == *args).count();
        if count == 1 || is_blocking && check_timeout(args[2]).is_err() {
            return 0;
        }
        self.run_on_large(spec, args, Kind::List, |owner, large| {
            let length = owner.length(&large);
            let count = count.min(length.saturating_sub(1));
            let ranks = if end == End::Left { 0..count } else { length - count..length };
            // A long reply is the concern of single commands, which know its limit.
            if owner.list_range(&large, ranks).map(<[u8]>::len).sum::<usize>() > BYTES {
                return 0;
            }
            let popped = pop(owner, key, end, count).ok().flatten().unwrap_or_default();
            for element in &popped {
                if is_blocking {
                    out.array(2);
                    out.bytes(key);
                }
                out.bytes(element);
            }
            popped.len()
        })
    }

    /// An XADD that trims anything runs by itself, because its deletions and its event come between two entries.
    fn add_run<'a>(&mut self, spec: &Spec, args: &Args<'a>, next: impl Commands<'a>, out: &mut impl Sink) -> usize {
        let Ok(Changes { trim, rest: id_at, .. }) = Changes::parse(args, true) else {
            return 0;
        };
        let (fields_at, mut bytes) = (id_at + 1, 0);
        let mut joins = |other: &Args| {
            bytes += other.iter().map(|arg| arg.len() + 2).sum::<usize>();
            let has_pairs = other.len() > fields_at && (other.len() - fields_at).is_multiple_of(2);
            bytes <= BYTES && has_pairs && other[..id_at] == args[..id_at] && other[id_at] == b"*"
        };
        if !joins(args) {
            return 0;
        }
        let mut alike = next.take_while(|other| joins(other)).peekable();
        if alike.peek().is_none() || self.parked.is_awaited(args[1]) {
            return 0;
        }
        self.run_on_large(spec, args, Kind::Stream, |owner, large| {
            let most = trim.map_or(COMMANDS, |by| adds_before_trimming(owner, &large, by, COMMANDS));
            if most < 2 {
                return 0;
            }
            let later = alike.take(most - 1).map(|other| entry_value(&other[fields_at..]));
            let values: Vec<_> = std::iter::once(entry_value(&args[fields_at..])).chain(later).collect();
            let ids = add_all(owner, args[1], &large, &values).unwrap_or_default();
            ids.iter().for_each(|&id| write_id(id, out));
            ids.len()
        })
    }
}
