//! What the commands that a reader answers see of an instance: its keys, and its shards.

use crate::scan::{Names, Walk};
use crate::shards::Shards;
use crate::view::{Busy, Part, Seen, View};
use crate::{read_local, scan};
use protocol::reply::{Bounded, ReplyRoom, Sink};
use protocol::table::{Command, Spec};
use protocol::{Args, Fail, ASK_OWNER};
use shm::clock::now_ms;
use shm::layout::{header, IndexState, STATE_SHARDED};
use shm::memory::ReaderMap;
use shm::reader::moment::{Moment, LOOKS};
use shm::reader::syncs::Syncs;
use shm::reader::walk::{KeyBuffer, Sight, Visitor};
use shm::reader::{Glimpse, ShardReader, Unread};
use std::convert::Infallible;

/// The kinds of `look_at`: as `View::look`, `peek` and `look_again`. With AGAIN, the first look is part of the moment, and was sampled.
const USE: u8 = 0;
const PEEK: u8 = 1;
const AGAIN: u8 = 2;

/// Reading commands over all shards.
pub struct Local<'a> {
    pub(crate) reader: &'a Shards,
    /// The last value looked at. Taken back by who reads on.
    pub scratch: Vec<u8>,
    /// Why the last look saw nothing.
    pub failed: Option<Unread>,
    /// The looks at keys that are to belong together; None: each stands for itself.
    moment: Option<Moment<'a>>,
    /// What a look adds to the hits or misses.
    weight: u64,
}

impl View for Local<'_> {
    const CONCURRENT: bool = true;
    type Large<'a> = Infallible where Self: 'a;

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
        self.weight = 0;
        let result = read(self);
        self.weight = 1;
        result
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
    pub fn new(reader: &'a Shards, scratch: Vec<u8>) -> Local<'a> {
        Local {
            reader,
            scratch,
            failed: None,
            moment: None,
            weight: 1,
        }
    }

    /// It takes no closure and is not inlined, because each of its 200 callers would get a copy of the whole lookup.
    #[inline(never)]
    fn look_at<const HOW: u8>(&mut self, key: &[u8], part: Part) -> Result<Option<Seen<'_>>, Busy> {
        let shard = self.reader.shard_of(key);
        let scratch = &mut self.scratch;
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
            None => shard.read(key, copy),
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
                    value: &self.scratch,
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
        // Elements of a large collection are entries of their own.
        let has_several = match spec.command {
            Command::Hmget | Command::Smismember | Command::Zmscore | Command::Geopos | Command::Geodist => args.len() > 3,
            _ => spec.keys.1 != 1 && spec.key_positions(args).nth(1).is_some(),
        };
        if !has_several {
            return read_local(self, spec, args, out);
        }
        if spec.command == Command::Mget {
            return self.mget_into(&args[1..], out);
        }
        let mark = out.mark();
        for _ in 0..LOOKS {
            self.moment = Some(Moment::default());
            let result = read_local(self, spec, args, out);
            let has_changed = result.as_ref().is_err_and(|fail| fail.code == ASK_OWNER) || self.meet().is_err();
            if !has_changed || self.failed.is_some() {
                return result;
            }
            out.rewind(mark);
        }
        Err(Busy.into())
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
