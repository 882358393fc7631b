//! Commands that would find nothing in the other shards. Shared memory shows that, so no other worker has to wake up.
//!
//! Such a command runs in this shard alone, where the other shards' keys are missing too, and so its arguments are still checked.

use crate::commands::streams::args::id_arg;
use crate::commands::streams::Reads;
use crate::commands::{lists, streams, zsets};
use crate::owner::collections::stream::{State, StreamId, STATE};
use crate::owner::Owner;
use crate::parked::awaited_keys;
use protocol::reply::Sink;
use protocol::table::{Command, Spec};
use protocol::{Args, Fail};
use shm::layout::roots::root_id;
use shm::layout::Kind;
use shm::memory::ReaderMap;
use shm::parts::CollectionId;
use shm::reader::moment::Moment;
use shm::reader::{Glimpse, ShardReader, Unread};
use shm::slots::slot_of;
use shm::tree::Trees;

/// It covers a root, and the state of a stream.
const COPIED_BYTES_MAX: u64 = 64;

/// None if the command has to lock its shards. No group is open.
pub fn run(owner: &mut Owner, spec: &Spec, args: &Args, out: &mut impl Sink) -> Option<Result<(), Fail>> {
    use Command::*;
    match spec.command {
        Blpop | Brpop | Lmpop | Blmpop | Blmove | Brpoplpush => {
            has_nothing_to_pop(owner, spec, args).then(|| lists::run(owner, spec.command, args, out))
        }
        Bzpopmin | Bzpopmax | Zmpop | Bzmpop => {
            has_nothing_to_pop(owner, spec, args).then(|| zsets::run(owner, spec.command, args, out))
        }
        Xread => has_nothing_to_read(owner, args)?.then(|| streams::run(owner, Xread, args, out)),
        _ => None,
    }
}

fn has_nothing_to_pop(owner: &mut Owner, spec: &Spec, args: &Args) -> bool {
    let keys = awaited_keys(spec, args).map(|at| args[at]);
    let (own, others): (Vec<_>, Vec<_>) = keys.partition(|key| owner.shard_of(key) == owner.own_shard());
    own.iter().all(|key| owner.lookup(key).is_none())
        && owner.last_ids(&others).is_some_and(|ids| ids.iter().all(Option::is_none))
}

fn has_nothing_to_read(owner: &mut Owner, args: &Args) -> Option<bool> {
    let reads = Reads::parse(args, false).ok()?;
    let is_remote = |(key, _): &(&[u8], &[u8])| owner.shard_of(key) != owner.own_shard();
    let pairs = reads.keys.iter().copied().zip(reads.ids.iter().copied());
    let (keys, ids): (Vec<_>, Vec<_>) = pairs.filter(is_remote).unzip();
    let lasts = owner.last_ids(&keys)?;
    let is_read = |(id, last): (&&[u8], &Option<StreamId>)| {
        last.is_none_or(|last| *id == b"$" || *id != b"+" && id_arg(id, 0).is_ok_and(|id| id >= last))
    };
    let has_nothing = ids.iter().zip(&lasts).all(is_read);
    for (key, last) in keys.iter().zip(&lasts).filter(|_| has_nothing) {
        owner.reader_of(key).route().count_many(last.is_some(), 1);
    }
    Some(has_nothing)
}

/// An entry's kind, and the start of its value.
fn copy(map: &ReaderMap, Glimpse { offset, meta }: Glimpse) -> (u8, Vec<u8>) {
    let mut value = vec![0; meta.value_bytes().min(COPIED_BYTES_MAX) as usize];
    map.read(offset.at() + meta.value_at(), &mut value);
    (meta.kind_code(), value)
}

impl Owner {
    /// The last ids of other shards' streams at one moment, with None for a missing key. None if a key has another type,
    /// or if only its worker can tell.
    pub(crate) fn last_ids(&mut self, keys: &[&[u8]]) -> Option<Vec<Option<StreamId>>> {
        for key in keys {
            self.attach_reader(self.shard_of(key))?;
        }
        self.look_at_streams(keys).ok()
    }

    fn look_at_streams(&self, keys: &[&[u8]]) -> Result<Vec<Option<StreamId>>, Unread> {
        let (mut moment, mut ids) = (Moment::default(), Vec::new());
        for key in keys {
            let reader = self.reader_of(key);
            ids.push(match moment.read(reader.route(), reader.hash(key), key, None, copy)? {
                // It may be a large collection that has yet to arrive.
                _ if reader.syncs().is_running() => return Err(Unread::Busy),
                None => None,
                // With active-active peers, an entry may be newer than its stream's state.
                Some((kind, root)) if kind == Kind::Stream as u8 && self.has_one_writer() => {
                    let (slot, id) = (slot_of(key), root_id(&root).ok_or(Unread::Busy)?);
                    let state = reader.read_trees(CollectionId { slot, id }, |pages, &head| {
                        let buffers = &mut Default::default();
                        Trees { pages, head, buffers }.get(STATE, |state| State::of_value(state.value))
                    });
                    Some(state?.flatten().ok_or(Unread::Busy)?.last)
                }
                Some(_) => return Err(Unread::Busy),
            });
        }
        moment.changed()?.is_empty().then_some(ids).ok_or(Unread::Busy)
    }

    fn attach_reader(&mut self, shard: u16) -> Option<()> {
        let is_stale = |reader: &ShardReader| reader.is_retired_for_commands();
        if self.peers().readers[shard as usize].as_ref().is_none_or(is_stale) {
            self.peers().readers[shard as usize] = None;
            let mut reader = self.peers().workers.open_reader(shard)?;
            self.live_slots().into_iter().for_each(|live| reader.set_served(live));
            self.peers().readers[shard as usize] = Some(reader);
        }
        Some(())
    }

    fn reader_of(&self, key: &[u8]) -> &ShardReader {
        let peers = self.peers.as_ref().expect("there are other shards");
        peers.readers[peers.shard_of(key) as usize].as_ref().expect("it was attached")
    }
}
