//! Which hashes, sets and sorted sets are compact (docs/internals/memory.md, "Compact by size").
//!
//! The options limit the number of elements and the size of each. A collection beyond them can still be *compact by size*.

use super::large::{decode, CompactLimit, PART_BYTES};
use crate::owner::{ApplyError, Entry, Owner};
use protocol::number::parse_int;
use protocol::Refused;
use shm::compact::Compact;
use shm::layout::roots::root_value;
use shm::layout::{header, Kind, Origin};
use shm::log::pacing::is_paced_by;
use shm::log::{Effect, Record};
use shm::parts::part_key;
use shm::slots::slot_of;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const TOTAL_BYTES_MAX: usize = 2 << 10;
const INTEGERS_MAX: usize = 512;
const INTEGERS_BYTES_MAX: usize = 4 << 10;
/// Any update may send a value of this size to the AOF and to replicas.
const SHIPPED_BYTES_MAX: usize = 512;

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
    /// The limit for a collection that is written as a whole.
    pub fn compact_limit(&self, kind: Kind) -> CompactLimit {
        match self.node() {
            0 => self.compact_limits.of(kind).by_size(kind),
            _ => self.compact_limits.of(kind),
        }
    }

    /// The limit for a value that has `bytes` after an update of `count` elements with `changed_bytes` in all.
    pub fn update_limit(&self, kind: Kind, bytes: usize, count: usize, changed_bytes: usize) -> CompactLimit {
        if self.floods_log(bytes, count, changed_bytes) {
            self.compact_limits.of(kind)
        } else {
            self.compact_limit(kind)
        }
    }

    /// Whether an AOF or a replica would get over twice as much as for the same update of a large collection.
    fn floods_log(&self, bytes: usize, count: usize, changed_bytes: usize) -> bool {
        // The keeper paces the log only while it writes an AOF.
        bytes > SHIPPED_BYTES_MAX.max(2 * (changed_bytes + count * PART_BYTES as usize))
            && (self.log.has_tailer("relay") || is_paced_by(self.log.map(), "keeper"))
    }

    pub fn is_compact_by_size(&self, kind: Kind, value: Compact) -> bool {
        let limit = self.compact_limits.of(kind);
        limit.by_size(kind).holds(kind, value) && !limit.holds(kind, value)
    }

    /// Whether a value that has only lost `gone` elements or changed its TTL should become large. That must take only free memory.
    pub(in crate::owner) fn should_enlarge(&self, kind: Kind, value: Compact, gone: usize) -> bool {
        let large_bytes = value.bytes() as u64 + value.count as u64 * PART_BYTES;
        self.floods_log(value.bytes(), gone, 0)
            && self.used_bytes() + 2 * large_bytes <= self.nominal_bytes()
            && self.is_compact_by_size(kind, value)
    }

    /// Write what is left of a compact collection without `gone` of its elements.
    pub fn put_rest(&mut self, key: &[u8], kind: Kind, value: &[u8], deadline: u64, gone: usize) -> Result<(), Refused> {
        match Compact::parse(value).filter(|&rest| self.should_enlarge(kind, rest, gone)) {
            Some(rest) => self.store_large(key, kind, &decode(kind, rest), deadline).map(drop),
            None => self.put(key, kind, value, deadline).map(drop),
        }
    }

    /// Before an active-active peer serves: enlarge all that is compact by size. The next start repeats an unfinished walk.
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
