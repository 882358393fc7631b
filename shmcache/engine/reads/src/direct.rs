//! GET and MGET, whose values are copied from shared memory straight into the encoded reply.

use crate::local::Local;
use crate::view::{expect_string, Busy};
use protocol::reply::{Encoder, ReplyRoom, Sink};
use protocol::results::{Results, Value};
use protocol::table::{Command, Spec};
use protocol::{Args, Fail};
use shm::layout::Kind;
use shm::memory::ReaderMap;
use shm::reader::moment::{Moment, CHANGES};
use shm::reader::prefetch::{prefetch, KEYS_AHEAD};
use shm::reader::route::Route;
use shm::reader::{Glimpse, Unread};
use std::ops::Range;

struct Key<'a> {
    route: Route<'a>,
    hash: u64,
    /// Its encoded value in the output.
    reply: Range<usize>,
}

impl Local<'_> {
    /// As `read`. After an error, the caller rewinds `out`.
    #[inline]
    pub fn encode(&mut self, spec: &Spec, args: &Args, out: &mut impl Encoder) -> Result<(), Fail> {
        match spec.command {
            Command::Get => {
                let (route, start) = (self.reader.shard_of(args[1]), out.mark());
                let found = route.read(args[1], |map, glimpse| copy(map, glimpse, start, out));
                self.conclude(route, found, start, out)?.map_or(Ok(()), expect_string)
            }
            Command::Mget => self.mget(&args[1..], out),
            _ => self.read(spec, args, out),
        }
    }

    /// MGET for a sink that is no `Encoder`.
    pub(crate) fn mget_into(&mut self, names: &Args, out: &mut impl Sink) -> Result<(), Fail> {
        let mut packed = Vec::new();
        self.mget(names, &mut packed)?;
        let mut values = Results(&packed);
        out.array(values.array()?);
        for _ in names {
            match values.value()? {
                Value::Bytes(value) => out.bytes(value),
                _ => out.nil(),
            }
        }
        Ok(())
    }

    /// Count a lookup, and make its reply nil unless it has found a string.
    #[inline]
    fn conclude(
        &mut self,
        route: Route,
        found: Result<Option<u8>, Unread>,
        start: usize,
        out: &mut impl Encoder,
    ) -> Result<Option<u8>, Busy> {
        let kind = found.map_err(|unread| self.fail(unread))?;
        route.count(kind.is_some());
        if kind != Some(Kind::String as u8) {
            out.buffer().truncate(start);
            out.nil();
        }
        Ok(kind)
    }

    /// The values are a consistent snapshot. Only the keys that have changed meanwhile are read again.
    fn mget<E: Encoder>(&mut self, names: &Args, out: &mut E) -> Result<(), Fail> {
        let ReplyRoom(bytes_max) = ReplyRoom::of_process();
        let (reader, mut moment) = (self.reader, Moment::with_capacity(names.len()));
        let keys = names.iter().map(|name| {
            let route = reader.shard_of(name);
            Key {
                route,
                hash: route.hash(name),
                reply: 0..0,
            }
        });
        let mut keys: Vec<Key> = keys.collect();
        out.array(keys.len());
        let (first, mut unread) = (out.mark(), Vec::from_iter(0..keys.len()));
        for round in 0..CHANGES {
            for group in unread.chunks(KEYS_AHEAD) {
                prefetch(group.iter().map(|&number| (keys[number].route.shard, keys[number].hash)));
                for &number in group {
                    let (key, start, again) = (&mut keys[number], out.mark(), (round > 0).then_some(number));
                    let found = moment.read(key.route, key.hash, names[number], again, |map, glimpse| {
                        copy(map, glimpse, start, out)
                    });
                    self.conclude(key.route, found, start, out)?;
                    key.reply = start..out.mark();
                    if out.mark() - first > bytes_max {
                        // A later round also counts the values that it has replaced.
                        return Err(if round == 0 {
                            protocol::Refused::ReplyTooLarge.into()
                        } else {
                            Busy.into()
                        });
                    }
                }
            }
            unread = moment.changed().map_err(|unread| self.fail(unread))?;
            if !unread.is_empty() {
                continue;
            }
            if round > 0 {
                // The newer values were appended.
                let all = out.buffer().split_off(first);
                for Key { reply, .. } in keys {
                    out.buffer().extend_from_slice(&all[reply.start - first..reply.end - first]);
                }
            }
            return Ok(());
        }
        Err(Busy.into())
    }
}

/// Write a string's value at `start`, in place of an earlier attempt's. Returns the entry's kind.
#[inline(always)]
fn copy(map: &ReaderMap, Glimpse { offset, meta }: Glimpse, start: usize, out: &mut impl Encoder) -> u8 {
    out.buffer().truncate(start);
    if meta.kind_code() == Kind::String as u8 {
        let bytes = meta.value_bytes() as usize;
        out.bytes_with(bytes, |buffer| map.append(offset.at() + meta.value_at(), bytes, buffer));
    }
    meta.kind_code()
}
