//! Keeps a pipelined job from arriving before its data (docs/internals/gateway.md).
//!
//! A *push* is a unit that can serve a blocked consumer of a list, sorted set or stream. It must not be in flight together with an
//! earlier write in another shard. The exception is a write to a key that the wave has pushed to, such as LTRIM after LPUSH.

use crate::plan::Reach;
use crate::table::{Command, Spec, ALL_SHARDS, DENYOOM, LIST, STREAM, WRITE, ZSET};
use std::collections::HashSet;
use std::hash::{BuildHasherDefault, Hasher};
use std::num::{NonZeroU32, NonZeroU64};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The hash of the only key that a unit writes. None if it may write several.
type Key = Option<NonZeroU64>;
/// Identifies a command name or a script. None for a transaction, which is like no other unit.
type Name = Option<NonZeroU32>;

/// What a unit does, as far as the order of pushes and reads is concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It touches no key, or the caller keeps its order by other means.
    None,
    /// It only reads, and needs a worker.
    Read,
    /// It only reads, and its sender can answer it from shared memory.
    LocalRead {
        has_one_key: bool,
    },
    Write(Key),
    Push(Key),
    /// It may push, and it may write the data of a later job. Two of the same name count as two pushes.
    Both(Key, Name),
}

/// Whether the command gives a key a value of any type.
#[inline]
fn places_any_type(spec: &Spec) -> bool {
    use Command::*;
    matches!(spec.command, Copy | Move | Rename | Renamenx | Restore)
}

/// Whether the command can make an element available to a consumer.
#[inline]
pub fn may_push(spec: &Spec) -> bool {
    match spec.command {
        // These need memory, but add no element.
        Command::Lset | Command::Xsetid => false,
        // SORT has STORE, and XGROUP SETID delivers entries again.
        Command::Sort | Command::Xgroup => true,
        _ => spec.flags & DENYOOM != 0 && matches!(spec.family, LIST | ZSET | STREAM) || places_any_type(spec),
    }
}

impl Effect {
    /// `words`: their number, with the name. `first`: the first argument. `database`: 0 if keys have their prefixes.
    #[inline]
    pub fn of_command(spec: &Spec, words: usize, first: &[u8], database: u8) -> Effect {
        if spec.flags & WRITE == 0 {
            let reads_keys = spec.has_keys() || spec.flags & ALL_SHARDS != 0;
            return if reads_keys { Effect::Read } else { Effect::None };
        }
        let writes_only_first =
            spec.keys.0 == 1 && spec.named.is_none() && (spec.keys.1 == 1 || words == 2 || spec.access == "OW update, RO access");
        let key = writes_only_first.then(|| xxh3_64_with_seed(first, database.into()));
        match key.and_then(NonZeroU64::new) {
            key if !may_push(spec) => Effect::Write(key),
            key if key.is_some() && !places_any_type(spec) => Effect::Push(key),
            key => Effect::Both(key, NonZeroU32::new(spec.command as u32 + 1)),
        }
    }

    /// The effect of a script that may push. `script`: its text, digest or function name.
    pub fn of_script(script: &[u8]) -> Effect {
        Effect::Both(None, NonZeroU32::new(xxh3_64_with_seed(script, 0) as u32))
    }

    /// The effect of a transaction that has both parts.
    #[inline]
    pub fn and(self, other: Effect) -> Effect {
        use Effect::{Both, Push, Write};
        match (self, other) {
            (Effect::None, only) | (only, Effect::None) => only,
            (Effect::Read, only) | (only, Effect::Read) => only,
            (Write(one), Write(other)) => Write(one.filter(|_| one == other)),
            (Push(one), Push(other)) => Push(one.filter(|_| one == other)),
            (Push(one), Write(other)) | (Write(other), Push(one)) if one.is_some() && one == other => Push(one),
            _ => Both(None, None),
        }
    }

    #[inline]
    pub fn is_read(self) -> bool {
        self == Effect::Read || self.is_local()
    }

    #[inline]
    pub fn is_local(self) -> bool {
        matches!(self, Effect::LocalRead { .. })
    }

    /// Whether it is known to write only one key, or to be a local read of one.
    #[inline]
    pub(crate) fn has_one_key(self) -> bool {
        use Effect::{Both, LocalRead, Push, Write};
        matches!(
            self,
            LocalRead { has_one_key: true } | Write(Some(_)) | Push(Some(_)) | Both(Some(_), _)
        )
    }

    #[inline]
    fn pushes(self) -> bool {
        matches!(self, Effect::Push(_) | Effect::Both(..))
    }
}

/// For keys that are hashes already.
#[derive(Default)]
struct Identity(u64);

impl Hasher for Identity {
    fn write(&mut self, _: &[u8]) {
        unreachable!("the keys are of type u64");
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

type Keys = HashSet<NonZeroU64, BuildHasherDefault<Identity>>;

/// A set of hashes. Most are small, and most lookups ask for the latest, so the table is filled only on demand.
#[derive(Default)]
pub(crate) struct Hashes {
    recent: smallvec::SmallVec<NonZeroU64, 32>,
    older: Keys,
    /// The table's size when it is first needed.
    capacity: usize,
}

impl Hashes {
    pub(crate) fn with_capacity(capacity: usize) -> Hashes {
        Hashes {
            capacity,
            ..Hashes::default()
        }
    }

    #[inline]
    pub(crate) fn insert(&mut self, key: NonZeroU64) {
        self.recent.push(key);
    }

    #[inline]
    pub(crate) fn contains(&mut self, key: NonZeroU64) -> bool {
        self.recent.last() == Some(&key) || {
            if self.recent.len() >= self.recent.capacity() {
                self.older.reserve(std::mem::take(&mut self.capacity));
                self.older.extend(self.recent.drain(..));
            }
            self.recent.contains(&key) || self.older.contains(&key)
        }
    }
}

/// Earlier units that a push has to wait for: their shards, and the key or name that all of them share, if any.
struct Awaited<T>(Reach, Option<T>);

impl<T: Copy + PartialEq> Awaited<T> {
    const NOTHING: Self = Awaited(Reach::Any, None);

    fn add(&mut self, reach: Reach, label: Option<T>) {
        *self = Awaited(self.0.and(reach), label.filter(|_| self.0 == Reach::Any || self.1 == label));
    }

    fn all_have(&self, label: Option<T>) -> bool {
        label.is_some() && self.1 == label
    }

    fn may_be_overtaken_at(&self, reach: Reach) -> bool {
        self.0 != Reach::Any && matches!(self.0.and(reach), Reach::Several(_))
    }
}

/// The position of the first push that could overtake an earlier write, if all units went to their shards at once.
fn first_overtaking(mut units: impl Iterator<Item = (Reach, Effect)>) -> Option<usize> {
    let (mut pushed, mut writes, mut mixed) = (Hashes::default(), Awaited::NOTHING, Awaited::NOTHING);
    units.position(|(reach, effect)| {
        // A unit without keys runs in the first shard.
        let reach = reach.and(Reach::One(reach.shard()));
        let (key, name) = match effect {
            Effect::None | Effect::Read | Effect::LocalRead { .. } => return false,
            Effect::Write(key) => {
                if !key.is_some_and(|key| pushed.contains(key)) {
                    writes.add(reach, key);
                }
                return false;
            }
            Effect::Push(key) => (key, None),
            Effect::Both(key, name) => (key, name),
        };
        let overtakes = writes.may_be_overtaken_at(reach) || mixed.may_be_overtaken_at(reach) && !mixed.all_have(name);
        if writes.all_have(key) {
            writes = Awaited::NOTHING;
        }
        if let Some(key) = key {
            pushed.insert(key);
        }
        if matches!(effect, Effect::Both(..)) {
            mixed.add(reach, name);
        }
        overtakes
    })
}

/// How units keep their pushes after their earlier writes.
#[derive(Debug, PartialEq, Eq)]
pub enum Order {
    /// So many units run in parallel. The rest, if any, can run in parallel after them.
    Parallel(usize),
    /// Writes and pushes alternate within so many units. One worker should execute them in order, because each further wave would
    /// cost a round trip, and perhaps an fsync.
    Alternating(usize),
}

impl Order {
    pub fn of(units: impl ExactSizeIterator<Item = (Reach, Effect)> + DoubleEndedIterator + Clone) -> Order {
        let end = units.clone().rposition(|unit| unit.1.pushes()).map_or(0, |last| last + 1);
        let (all, units) = (units.len(), units.take(end));
        match (end > 1).then(|| first_overtaking(units.clone())).flatten() {
            None => Order::Parallel(all),
            Some(first) if first_overtaking(units.skip(first)).is_none() => Order::Parallel(first),
            Some(_) => Order::Alternating(end),
        }
    }
}
