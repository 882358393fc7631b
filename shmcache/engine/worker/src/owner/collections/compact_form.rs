//! Which hashes, sets and sorted sets are compact (docs/internals/memory.md, "Compact by size").
//!
//! The options limit the number of elements and the size of each. A collection beyond them can still be *compact by size*.

use super::large::{decode, CompactLimit};
use crate::owner::{ApplyError, Entry, Owner};
use protocol::number::parse_int;
use shm::compact::Compact;
use shm::layout::roots::root_value;
use shm::layout::{header, log, Kind, Meta, Offset, Origin};
use shm::log::pacing::is_paced_by;
use shm::log::{splice, Effect, Record};
use shm::parts::part_key;
use shm::slots::slot_of;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const TOTAL_BYTES_MAX: usize = 2 << 10;
const INTEGERS_MAX: usize = 512;
const INTEGERS_BYTES_MAX: usize = 4 << 10;

impl CompactLimit {
    /// Whether `count` elements that take `bytes` are compact. `strings` are their fields, values and members.
    #[inline]
    pub fn fits<'a>(&self, count: usize, bytes: usize, mut strings: impl Iterator<Item = &'a [u8]>) -> bool {
        if count <= self.elements {
            return bytes <= self.total_bytes || strings.all(|string| string.len() <= self.element_bytes);
        }
        count <= self.integers && bytes <= INTEGERS_BYTES_MAX && strings.all(|string| parse_int(string).is_some())
    }

    /// As `fits`, of an encoded value.
    pub fn holds(&self, kind: Kind, value: Compact) -> bool {
        match kind {
            Kind::Zset => self.fits(value.count, value.bytes(), value.scored().map(|(_, member)| member)),
            _ => self.fits(value.count, value.bytes(), value.strings()),
        }
    }

    /// Add the rules by size, if these are a server's default options (`config/collection_options.py`).
    fn by_size(self, kind: Kind) -> CompactLimit {
        match (kind, self.elements, self.element_bytes) {
            (Kind::Hash, 512, 64) | (Kind::Set | Kind::Zset, 128, 64) => CompactLimit {
                total_bytes: TOTAL_BYTES_MAX,
                integers: if kind == Kind::Set { INTEGERS_MAX } else { 0 },
                ..self
            },
            _ => self,
        }
    }
}

impl Owner {
    pub fn compact_limit(&self, kind: Kind) -> CompactLimit {
        match self.node() {
            0 => self.compact_limits.of(kind).by_size(kind),
            _ => self.compact_limits.of(kind),
        }
    }

    /// The value of the record that turns the entry `old` into `new`. None if the whole value has to be logged.
    #[inline]
    pub(in crate::owner) fn splice_between(&self, old: Offset, new: Offset) -> Option<Vec<u8>> {
        let (before, after) = (self.map.meta(old), self.map.meta(new));
        let is_update = after.is_collection() && before.kind_code() == after.kind_code() && !before.is_stale();
        // A copy that has evicted the key for its TTL must get it back when that is removed.
        let is_alike = is_update && before.has_deadline() == after.has_deadline() && self.map.stamp(old) < self.map.stamp(new);
        if !is_alike || after.value_bytes() < splice::VALUE_BYTES_MIN as u64 || !self.logs_splices() {
            return None;
        }
        let value = |offset: Offset, meta: Meta| self.map.slice(offset.at() + meta.value_at(), meta.value_bytes());
        splice::between(after.kind(), value(old, before), value(new, after))
            .filter(|splice| splice.len() <= self.log.max_value_bytes())
    }

    /// Only an AOF or a replica gains by them. The receivers of a sweep have replaced the previous values already.
    fn logs_splices(&self) -> bool {
        // The keeper paces the log only while it writes an AOF.
        let is_shipped = self.log.has_tailer("relay") || is_paced_by(self.log.map(), "keeper");
        is_shipped && self.has_one_writer() && self.log.map().load(log::SWEEP_STAMP) == 0
    }

    /// The value that a Splice record makes of an entry.
    pub(in crate::owner) fn spliced(&self, entry: &Entry, record: &Record) -> Result<Vec<u8>, ApplyError> {
        let old = (entry.meta.kind_code() == record.kind as u8).then(|| self.value(entry));
        old.and_then(|old| splice::apply(old, record.value)).ok_or(ApplyError::Gap)
    }

    pub fn is_compact_by_size(&self, kind: Kind, value: Compact) -> bool {
        let limit = self.compact_limits.of(kind);
        limit.by_size(kind).holds(kind, value) && !limit.holds(kind, value)
    }

    /// Before an active-active peer serves: enlarge all that is compact by size, and unpack all trees. The next start repeats an unfinished walk.
    pub fn enlarge_for_peers(&mut self) -> Result<(), ApplyError> {
        if self.map.load(header::ENLARGED_FOR_PEERS) != 0 {
            return Ok(());
        }
        let (mut bucket, mut keys) = (0, Vec::new());
        // A split moves keys only to a later bucket.
        while bucket < self.index.state.buckets() {
            self.bucket_entries(bucket, |entry| {
                if entry.meta.is_collection() && self.is_compact_by_size(entry.meta.kind(), self.small(&entry)) {
                    keys.push(self.key_at(entry.offset).to_vec());
                }
            });
            for key in keys.drain(..) {
                if let Some(entry) = self.lookup(&key) {
                    let records = self.enlarging_records(&key, &entry);
                    self.keeping(Some(&key), |owner| owner.apply(&records))?;
                }
            }
            bucket += 1;
        }
        self.learn_collections();
        self.collections.ids().into_iter().try_for_each(|id| self.unpack(id))?;
        self.map.store(header::ENLARGED_FOR_PEERS, 1);
        Ok(())
    }

    /// Id and stamp derive from the entry alone. So peers with the same copy agree, and an old copy overrules no later write.
    fn enlarging_records(&self, key: &[u8], entry: &Entry) -> Vec<u8> {
        let (kind, stamp, node) = (entry.meta.kind(), self.stamp(entry) + 1, entry.meta.node());
        let id = xxh3_64_with_seed(self.value(entry), xxh3_64_with_seed(key, stamp));
        let mut records = Vec::new();
        let mut add = |key: &[u8], kind, value: &[u8], deadline, more| {
            let mut record = self.record(Effect::Set, Origin { stamp, node }, key);
            (record.kind, record.event, record.deadline, record.more) = (kind, shm::events::ENLARGED, deadline, more);
            Record { value, ..record }.encode(&mut records);
        };
        for element in decode(kind, self.small(entry)) {
            let subkey = part_key(slot_of(key), id, &element.name);
            add(&subkey, kind.part(), &element.value, 0, true);
        }
        add(key, kind, &root_value(id, false), self.deadline(entry), false);
        records
    }
}

#[cfg(test)]
mod tests {
    use crate::owner::testing::{run, Regions};
    use crate::owner::Owner;
    use shm::failpoint::{arm, FailPoint};
    use shm::layout::policy::Policy;
    use shm::log::LogTailer;
    use std::os::fd::AsFd;
    use std::panic::{catch_unwind, AssertUnwindSafe};

    /// Each word pushes to the list, deletes it, or makes it anew. Several words are the units of one group.
    fn write(owner: &mut Owner, words: &str) {
        if words.len() > 1 {
            owner.open_group();
        }
        for word in words.bytes() {
            owner.next_unit();
            match word {
                b'd' => run(owner, &[b"DEL", b"k"]),
                b'n' => run(owner, &[&[&b"RPUSH"[..], b"k"][..], &[&[word; 40][..]; 20]].concat()),
                _ => run(owner, &[b"LPUSH", b"k", &[word]]),
            };
        }
        if words.len() > 1 {
            owner.commit_group().unwrap();
        }
    }

    #[test]
    fn splices_are_redone_after_a_kill() {
        let list = |owner: &mut Owner| owner.lookup(b"k").map(|entry| owner.value(&entry).to_vec());
        let points = [
            FailPoint::LogPublished,
            FailPoint::GroupLogged,
            FailPoint::GroupHalfApplied,
            FailPoint::EntryFreed,
        ];
        let mut crashes = 0;
        for (words, point, after) in ["a", "abc", "ad", "adnb"].into_iter().flat_map(|words| {
            points
                .into_iter()
                .flat_map(move |point| (0..4).map(move |after| (words, point, after)))
        }) {
            let [regions, calm] = [Regions::new(), Regions::new()];
            let [mut owner, mut expected] = [&regions, &calm].map(|one| one.create(16 << 20, 1 << 20, Policy::NoEviction));
            write(&mut owner, "n");
            let tailer = LogTailer::register(regions.log.as_fd(), "relay", None).unwrap();
            arm(Some(point), after);
            crashes += u32::from(catch_unwind(AssertUnwindSafe(|| write(&mut owner, words))).is_err());
            arm(None, 0);
            drop(owner);
            assert!(words.contains('n') || tailer.lag_bytes() < 500);
            write(&mut expected, &format!("n{words}"));
            let mut owner = regions.attach().unwrap();
            assert_eq!(list(&mut owner), list(&mut expected), "{words} {point:?} {after}");
            owner.verify().unwrap();
        }
        assert!(crashes > 15, "{crashes}");
    }
}
