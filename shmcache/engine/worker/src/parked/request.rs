//! What a blocking command waits for, and for how long.

use crate::commands::lists::moves::{check_timeout, keys_by_number};
use crate::commands::readiness::Condition;
use crate::commands::streams::args::id_arg;
use crate::commands::streams::Reads;
use crate::owner::collections::stream::StreamId;
use crate::owner::Owner;
use protocol::table::{Command, Spec};
use protocol::{resolve, table, Args, Fail};
use rmp::decode::read_array_len;
use shm::layout::Kind;

/// The second command of a batch `[["PARK"], command]`; None for any other batch.
#[inline]
pub fn command_of(mut batch: &[u8]) -> Option<&[u8]> {
    if read_array_len(&mut batch).ok()? != 2 || read_array_len(&mut batch).ok()? != 1 {
        return None;
    }
    batch
        .strip_prefix(b"\xa4PARK")
        .or_else(|| batch.strip_prefix(b"\xc4\x04PARK"))
}

/// The positions of the keys that a blocking command waits for: all of its keys except the target of a move.
pub fn awaited_keys<'a>(spec: &Spec, args: &Args<'a>) -> impl Iterator<Item = usize> + use<'a> {
    spec.key_positions(args).take(if is_move(spec) { 1 } else { usize::MAX })
}

fn is_move(spec: &Spec) -> bool {
    matches!(spec.command, Command::Blmove | Command::Brpoplpush)
}

/// The state of a key that lets a command proceed. Waiters with equal wants share a queue.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Want {
    List,
    Zset,
    /// A stream entry after this id.
    After(StreamId),
    /// An entry that this consumer group has not read, or the end of the group.
    Group(Box<[u8]>),
}

impl Want {
    /// `$` is resolved later, and `+` waits only at an empty stream.
    pub fn after(id: &[u8]) -> Result<Want, Fail> {
        Ok(Want::After(id_arg(if matches!(id, b"$" | b"+") { b"0" } else { id }, 0)?))
    }

    pub fn is_met(&self, owner: &mut Owner, key: &[u8]) -> bool {
        let kind = owner.lookup(key).and_then(|entry| Kind::from_code(entry.meta.kind_code()));
        let is_met = match self {
            Want::List => kind == Some(Kind::List),
            Want::Zset => kind == Some(Kind::Zset),
            Want::After(id) => kind == Some(Kind::Stream) && Condition::After(*id).holds(owner, key),
            Want::Group(name) => Condition::Group(name).holds(owner, key),
        };
        owner.unpin();
        is_met
    }

    /// The last two arguments of AWAIT.
    pub fn words(&self) -> (&'static [u8], Vec<u8>) {
        match self {
            Want::List => (b"LIST", Vec::new()),
            Want::Zset => (b"ZSET", Vec::new()),
            Want::After(id) => (b"AFTER", format!("{}-{}", id.ms, id.seq).into_bytes()),
            Want::Group(name) => (b"GROUP", name.to_vec()),
        }
    }
}

pub struct Request {
    pub spec: &'static Spec,
    pub args: Vec<Vec<u8>>,
    /// The position of each awaited key.
    pub awaited: Vec<(usize, Want)>,
    /// 0: no limit.
    pub timeout_ms: u64,
    pub writes: bool,
    /// It is another worker's AWAIT (`watches.rs`).
    pub is_watch: bool,
}

impl Request {
    /// The keys that must stay served while it waits. Another worker's watch has none: that worker cancels it.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let awaited = self.awaited.iter().map(|(at, _)| &self.args[*at][..]);
        awaited.chain(self.target()).filter(|_| !self.is_watch)
    }

    /// None: the command does not wait, or running it reports what is wrong with it.
    pub fn parse(args: &Args) -> Result<Option<Request>, Fail> {
        let Some(spec) = resolve(args).ok().filter(|spec| spec.flags & table::BLOCKING != 0) else {
            return Ok(Request::of_watch(args));
        };
        let keys = awaited_keys(spec, args);
        let (timeout_ms, awaited) = if spec.family == table::STREAM {
            let Ok(reads) = Reads::parse(args, spec.command == Command::Xreadgroup) else {
                return Ok(None);
            };
            let wants = reads.ids.iter().map(|id| match reads.group {
                Some((name, _)) => Some(Want::Group(name.into())),
                None => Want::after(id).ok(),
            });
            let (Some(ms), Some(wants)) = (reads.block_ms, wants.collect::<Option<Vec<Want>>>()) else {
                return Ok(None);
            };
            (ms, (args.len() - 2 * wants.len()..).zip(wants).collect())
        } else {
            let ms = check_timeout(args[if spec.numkeys > 0 { 1 } else { args.len() - 1 }])?;
            if spec.numkeys > 0 && keys_by_number(args, spec.numkeys).is_err() {
                return Ok(None);
            }
            let want = if spec.family == table::ZSET { Want::Zset } else { Want::List };
            (ms, keys.map(|at| (at, want.clone())).collect())
        };
        Ok(Some(Request {
            spec,
            args: args.iter().map(|arg| arg.to_vec()).collect(),
            awaited,
            timeout_ms,
            writes: spec.flags & table::WRITE != 0,
            is_watch: false,
        }))
    }

    /// `AWAIT key kind argument` waits like a command, and is then answered by one that only counts.
    fn of_watch(args: &Args) -> Option<Request> {
        let &[name, key, kind, argument] = args else { return None };
        let (counter, want): (&[u8], _) = match (name, kind) {
            (b"AWAIT", b"LIST") => (b"LLEN", Want::List),
            (b"AWAIT", b"ZSET") => (b"ZCARD", Want::Zset),
            (b"AWAIT", b"AFTER") => (b"EXISTS", Want::After(id_arg(argument, 0).ok()?)),
            (b"AWAIT", b"GROUP") => (b"EXISTS", Want::Group(argument.into())),
            _ => return None,
        };
        Some(Request {
            spec: resolve(&[counter, key]).ok()?,
            args: vec![counter.to_vec(), key.to_vec()],
            awaited: vec![(1, want)],
            timeout_ms: 0,
            writes: false,
            is_watch: true,
        })
    }

    /// The key that a move pushes to.
    pub fn target(&self) -> Option<&[u8]> {
        is_move(self.spec).then(|| &self.args[2][..])
    }

    /// The command for some of `awaited`: for the first of `picked`, unless it is XREAD.
    pub fn command_for(&self, picked: &[usize]) -> Vec<&[u8]> {
        let (first, keys) = (self.awaited[0].0, self.awaited.len());
        let picked = if self.spec.command == Command::Xread {
            picked
        } else {
            &picked[..1]
        };
        let mut positions: Vec<usize> = (0..first).chain(picked.iter().map(|at| first + at)).collect();
        if self.spec.family == table::STREAM {
            positions.extend(picked.iter().map(|at| first + keys + at));
        } else {
            positions.extend(first + keys..self.args.len());
        }
        let mut args: Vec<&[u8]> = positions.into_iter().map(|at| &self.args[at][..]).collect();
        if self.spec.numkeys > 0 {
            args[self.spec.numkeys] = b"1";
        }
        args
    }
}
