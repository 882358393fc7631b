//! What the commands that a reader answers see of an instance: its keys, and its shards.

use crate::collections::{open, Collection};
use crate::scan::{Names, Walk};
use crate::shards::Shards;
use crate::view::{Busy, Part, Seen, View};
use crate::{read_local, scan};
use protocol::reply::{Bounded, ReplyRoom, Sink};
use protocol::table::{Command, Spec};
use protocol::{Args, Fail, ASK_OWNER};
use shm::clock::now_ms;
use shm::layout::{header, IndexState, Kind, STATE_SHARDED};
use shm::memory::ReaderMap;
use shm::parts::CollectionId;
use shm::reader::moment::{Moment, LOOKS};
use shm::reader::syncs::Syncs;
use shm::reader::trees::ValidatedPages;
use shm::reader::walk::{KeyBuffer, Sight, Visitor};
use shm::reader::{Glimpse, ShardReader, Ticket, Unread};
use shm::tree::{Buffers, Torn, Trees};

/// The kinds of `look_at`: as `View::look`, `peek` and `look_again`. With AGAIN, the first look is part of the moment, and was sampled.
const USE: u8 = 0;
const PEEK: u8 = 1;
const AGAIN: u8 = 2;

/// A lookup of one element is repeated more often than other reads (`LOOKS`), because it is short.
const LOOKUP_ATTEMPTS: usize = 8;
/// Larger copies are freed after their command.
const KEPT_BYTES_MAX: usize = 1 << 20;

/// Room for copies. Keep it between commands, so that they do not allocate.
#[derive(Default)]
pub struct Scratch {
    /// The value of the latest look.
    value: Vec<u8>,
    buffers: Buffers,
}

impl Scratch {
    /// Call it after a command.
    #[inline]
    pub fn trim(&mut self) {
        if self.value.capacity() > KEPT_BYTES_MAX {
            self.value = Vec::new();
        }
    }
}

/// Reading commands over all shards.
pub struct Local<'a> {
    pub(crate) reader: &'a Shards,
    scratch: &'a mut Scratch,
    /// Why the last look saw nothing.
    pub failed: Option<Unread>,
    /// The looks at keys that are to belong together; None: each stands for itself.
    moment: Option<Moment<'a>>,
    /// What a look adds to the hits or misses.
    weight: u64,
    /// The hash and ticket of the latest `look`, unless `moment` has them.
    root: Option<(u64, Ticket)>,
    /// A write has interfered with a read of trees, so another attempt may succeed.
    has_conflict: bool,
}

impl View for Local<'_> {
    const CONCURRENT: bool = true;
    type Pages<'a> = ValidatedPages<'a>;

    fn time_ms(&mut self) -> u64 {
        self.reader.shards[0].time_ms()
    }

    fn look<T>(&mut self, key: &[u8], part: Part, visit: impl FnOnce(Option<Seen>) -> T) -> Result<T, Busy> {
        self.look_at::<USE>(key, part).map(visit)
    }

    fn peek<T>(&mut self, key: &[u8], visit: impl FnOnce(Option<Seen>) -> T) -> Result<T, Busy> {
        self.look_at::<PEEK>(key, Part::Nothing).map(visit)
    }

    fn look_again<T>(&mut self, key: &[u8], visit: impl FnOnce(Option<Seen>) -> T) -> Result<T, Busy> {
        self.look_at::<AGAIN>(key, Part::All).map(visit)
    }

    fn uncounted<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> T {
        let weight = std::mem::take(&mut self.weight);
        let result = read(self);
        self.weight = weight;
        result
    }

    #[inline]
    fn trees<T>(
        &mut self,
        _key: &[u8],
        kind: Kind,
        collection: CollectionId,
        read: impl FnOnce(&mut Trees<'_, ValidatedPages<'_>>, u64) -> Result<T, Torn>,
    ) -> Result<T, Busy> {
        let shard = &self.reader.shards[self.reader.slots[collection.slot as usize] as usize];
        let (syncs, buffers) = (shard.syncs(), &mut self.scratch.buffers);
        if syncs.is_running() {
            return Err(Busy);
        }
        let found = shard.read_trees_once(collection, |pages, &head| {
            if head.kind != kind {
                return Ok(None);
            }
            let now_ms = if head.tops[0].expiry() == 0 { 0 } else { shard.time_ms() };
            let result = read(&mut Trees { pages, head, buffers }, now_ms);
            if pages.largest_copy_bytes() > KEPT_BYTES_MAX {
                *buffers = Buffers::default();
            }
            result.map(Some)
        });
        let found = found.map_err(|unread| self.fail(unread))?;
        self.confirm_trees(shard, syncs, found.is_err())?;
        // Without a head of this kind, the region is not converted yet, or the worker is changing the key.
        found.ok().flatten().flatten().ok_or(Busy)
    }

    fn syncs(&self, slot: u16) -> Syncs {
        self.reader.shards[self.reader.slots[slot as usize] as usize].syncs()
    }

    fn draw(&mut self) -> u64 {
        self.reader.shards[0].random()
    }

    fn meet(&mut self) -> Result<(), Busy> {
        let Some(moment) = &mut self.moment else { return Ok(()) };
        match moment.changed() {
            Ok(changed) if changed.is_empty() => {
                *moment = Moment::default();
                Ok(())
            }
            Ok(_) => Err(Busy),
            Err(unread) => Err(self.fail(unread)),
        }
    }
}

impl<'a> Local<'a> {
    #[inline]
    pub fn new(reader: &'a Shards, scratch: &'a mut Scratch) -> Local<'a> {
        Local {
            reader,
            scratch,
            failed: None,
            moment: None,
            weight: 1,
            root: None,
            has_conflict: false,
        }
    }

    /// Trees belong to a key only if its root has not changed meanwhile, and no sync has run.
    #[inline(never)]
    fn confirm_trees(&mut self, shard: &ShardReader, syncs: Syncs, is_torn: bool) -> Result<(), Busy> {
        if !shard.syncs().is_idle_since(syncs) {
            return Err(Busy);
        }
        let is_unchanged = self.root.take().map_or(Ok(true), |(hash, ticket)| shard.is_unchanged(hash, ticket));
        self.has_conflict = !is_unchanged.map_err(|unread| self.fail(unread))? || is_torn;
        (!self.has_conflict).then_some(()).ok_or(Busy)
    }

    /// Repeat a read while writes interfere with it. Only the first attempt counts as a hit or a miss.
    #[inline(always)]
    fn retry<T>(&mut self, attempts: impl Fn() -> usize, mut read: impl FnMut(&mut Self, bool) -> T) -> T {
        let (weight, mut attempt) = (self.weight, 1);
        loop {
            let result = read(self, attempt > 1);
            if !std::mem::take(&mut self.has_conflict) || self.failed.is_some() || attempt >= attempts() {
                self.weight = weight;
                return result;
            }
            (self.weight, attempt) = (0, attempt + 1);
        }
    }

    /// Look up one element, for a caller that needs no encoded reply. `find` may be called several times.
    #[inline]
    pub fn find<T>(
        &mut self,
        key: &[u8],
        kind: Kind,
        mut find: impl FnMut(Collection<'_, '_, ValidatedPages<'_>>) -> Result<T, Torn>,
    ) -> Result<T, Fail> {
        self.retry(|| LOOKUP_ATTEMPTS, |local, _| open(local, key, kind, &mut find))
    }

    /// It takes no closure and is not inlined, because each of its 200 callers would get a copy of the whole lookup.
    #[inline(never)]
    fn look_at<const HOW: u8>(&mut self, key: &[u8], part: Part) -> Result<Option<Seen<'_>>, Busy> {
        let shard = self.reader.shard_of(key);
        let scratch = &mut self.scratch.value;
        let copy = |map: &ReaderMap, glimpse: Glimpse| {
            let total = glimpse.meta.value_bytes();
            let (start, length) = part.of(total);
            scratch.clear();
            map.append(glimpse.offset.at() + glimpse.meta.value_at() + start, length as usize, scratch);
            let deadline = map.deadline(glimpse.offset, glimpse.meta);
            (map.stamp(glimpse.offset), deadline, glimpse.meta.kind_code(), total)
        };
        let found = match &mut self.moment {
            _ if HOW == AGAIN => shard.reread(shard.hash(key), key, copy),
            Some(moment) if HOW == PEEK => moment.peek(shard, key, copy),
            None if HOW == PEEK => shard.peek(key, copy),
            Some(moment) => moment.read(shard, shard.hash(key), key, None, copy),
            None => {
                let hash = shard.hash(key);
                shard.read_with_ticket(hash, key, copy).map(|(found, ticket)| {
                    self.root = Some((hash, ticket));
                    found
                })
            }
        };
        match found {
            Err(unread) => Err(self.fail(unread)),
            Ok(None) => {
                shard.count_many(false, self.weight);
                Ok(None)
            }
            Ok(Some((stamp, deadline, kind_code, total))) => {
                shard.count_many(true, self.weight);
                Ok(Some(Seen {
                    stamp,
                    deadline,
                    kind_code,
                    total,
                    value: &self.scratch.value,
                }))
            }
        }
    }

    /// Answer a command flagged LOCAL that has keys; several of them, or several elements, as they are at one moment.
    #[inline]
    pub fn read(&mut self, spec: &Spec, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
        Bounded::within(out, ReplyRoom::of_process(), |out| self.read_consistently(spec, args, out))
    }

    #[inline]
    fn read_consistently(&mut self, spec: &Spec, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
        use Command::*;
        let has_several = match spec.command {
            Mget if args.len() > 2 => return self.mget_into(&args[1..], out),
            // They look up their center before they search.
            Geosearch | GeoradiusRo | GeoradiusbymemberRo => true,
            _ => spec.keys.1 != 1 && spec.key_positions(args).nth(1).is_some(),
        };
        let attempts = || match spec.command {
            Hget | Hexists | Hstrlen | Hlen | Sismember | Scard | Zscore | Zrank | Zrevrank | Zcard | Lindex | Llen | Xlen => LOOKUP_ATTEMPTS,
            Hmget | Smismember | Zmscore | Geopos | Geodist | Geohash => LOOKUP_ATTEMPTS,
            _ => LOOKS,
        };
        let mark = out.mark();
        self.retry(attempts, |local, is_repeated| {
            if is_repeated {
                out.rewind(mark);
            }
            if has_several {
                local.moment = Some(Moment::default());
            }
            let result = read_local(local, spec, args, out);
            if has_several && (result.as_ref().is_err_and(|fail| fail.code == ASK_OWNER) || local.meet().is_err()) {
                local.has_conflict = true;
                return Err(Busy.into());
            }
            result
        })
    }

    pub(crate) fn fail(&mut self, unread: Unread) -> Busy {
        self.failed = Some(unread);
        Busy
    }

    /// The keys of all shards. Busy during a sweep; a sweep between two shards shows in a second count.
    fn total(&self) -> Result<u64, Busy> {
        let shards = &self.reader.shards;
        let count = || shards.iter().map(|shard| shard.header(header::KEYS)).sum::<u64>();
        let mut total = count();
        for _ in 0..3 {
            if shards.iter().any(|shard| shard.is_closed()) {
                return Err(Busy);
            }
            if std::mem::replace(&mut total, count()) == total {
                break;
            }
        }
        Ok(total)
    }

    /// Then the header's count includes keys that the node does not serve.
    fn is_sharded(&self) -> bool {
        self.reader.shards.iter().any(|shard| shard.served_serial() != 0 || shard.header(header::STATE) == STATE_SHARDED)
    }

    pub fn over_all_shards(&mut self, command: Command, args: &[&[u8]], out: &mut impl Sink) -> Result<(), Fail> {
        let total = self.total()?;
        match command {
            // Where only some of the keys count it takes more than a look.
            Command::Dbsize | Command::Randomkey if self.reader.has_databases() || self.is_sharded() => return Err(Busy.into()),
            Command::Dbsize => out.int(total as i64),
            Command::Randomkey => {
                // A random shard first; another one if that is empty.
                let first = now_ms() as usize;
                let shards = &self.reader.shards;
                for step in 0..shards.len() {
                    let mut walk = ShardWalk::new(&shards[(first + step) % shards.len()]);
                    if walk.keys() > 0 || step + 1 == shards.len() {
                        let result = scan::run(&mut walk, command, args, out);
                        self.failed = walk.failed;
                        return result;
                    }
                }
            }
            Command::Keys => {
                let mut names = Names::within(ReplyRoom::of_process());
                for shard in self.reader.shards.iter() {
                    let mut walk = ShardWalk::new(shard);
                    let result = walk.all(|key| scan::is_wanted(key, Some(args[1])), &mut names);
                    self.failed = walk.failed;
                    result?;
                }
                names.write(out)?;
            }
            _ => return Err(Fail::err("use Reader.scan, a shard at a time")),
        }
        Ok(())
    }
}

/// The names of living keys of which `keep` says so.
struct Matching<'a, F> {
    keep: F,
    now_ms: u64,
    key: KeyBuffer,
    names: &'a mut Names,
}

impl<F: Fn(&[u8]) -> bool> Visitor for Matching<'_, F> {
    fn mark(&self) -> usize {
        self.names.count()
    }

    fn rewind(&mut self, mark: usize) {
        self.names.truncate(mark);
    }

    #[inline]
    fn visit(&mut self, sight: &Sight) {
        let is_over = sight.deadline != 0 && sight.deadline <= self.now_ms;
        if !(is_over || sight.is_tombstone() || sight.meta().is_part()) {
            let key = sight.key(&mut self.key);
            if (self.keep)(key) {
                self.names.push(key);
            }
        }
    }

    fn go_on(&mut self) -> bool {
        true
    }
}

/// Steps over the buckets of one shard. It shows the keys of served slots, and fails if these change.
pub struct ShardWalk<'a> {
    reader: &'a ShardReader,
    served_serial: u64,
    /// Why the last step failed.
    pub failed: Option<Unread>,
}

impl ShardWalk<'_> {
    pub fn new(reader: &ShardReader) -> ShardWalk<'_> {
        ShardWalk { reader, served_serial: reader.served_serial(), failed: None }
    }

    fn checked<T>(&mut self, found: Result<T, Unread>) -> Result<T, Busy> {
        let found = found.and_then(|found| match self.reader {
            reader if reader.is_retired_for_commands() => Err(Unread::Retired),
            reader if reader.served_serial() != self.served_serial => Err(Unread::Busy),
            _ => Ok(found),
        });
        found.map_err(|unread| {
            self.failed = Some(unread);
            Busy
        })
    }
}

impl Walk for ShardWalk<'_> {
    fn state(&self) -> IndexState {
        self.reader.index_state()
    }

    fn bucket(&mut self, bucket: u64, mut keep: impl FnMut(&[u8]) -> bool) -> Result<Vec<(Vec<u8>, u8)>, Busy> {
        let mut found = self.reader.bucket_keys(bucket);
        if let Ok(keys) = &mut found {
            keys.retain(|(key, _)| keep(key) && (self.served_serial == 0 || self.reader.serves(self.served_serial, None, key)));
        }
        self.checked(found)
    }

    fn hash(&self, key: &[u8]) -> u64 {
        self.reader.hash(key)
    }

    fn random(&mut self) -> u64 {
        self.reader.random()
    }

    fn all(&mut self, keep: impl Fn(&[u8]) -> bool, names: &mut Names) -> Result<(), Busy> {
        let (reader, serial) = (self.reader, self.served_serial);
        let mut matching = Matching {
            keep: |key: &[u8]| keep(key) && reader.serves(serial, None, key),
            now_ms: reader.time_ms(),
            key: KeyBuffer::default(),
            names,
        };
        let mut cursor = 0;
        loop {
            cursor = self.checked(reader.walk(cursor, &mut matching))?;
            if cursor == 0 {
                return Ok(());
            }
        }
    }

    fn keys(&self) -> u64 {
        self.reader.header(header::KEYS)
    }
}
