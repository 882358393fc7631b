//! A shard's entries as log records: the parts of a shard stream (`stream.rs`).

use super::elements::TreeWalk;
use super::walk::{KeyBuffer, Sight, Visitor};
use super::{ShardReader, Unread};
use crate::layout::roots::{root_value, HiddenRoot, HIDDEN_ROOT_BYTES};
use crate::layout::{flush_marks, header, Kind};
use crate::log::record::{Effect, Record};
use crate::parts::CollectionId;
use crate::slots::{in_scope, slot_of};

/// Which entries are copied.
#[derive(Default)]
pub struct Scope {
    /// A bitmap; empty for all slots.
    pub slots: Vec<u8>,
    /// Of a region that is no longer written to: the entries and leaves that begin between these two places.
    pub within: Option<(u64, u64)>,
    /// The elements of trees are left out.
    pub skips_trees: bool,
}

/// What `copy_buckets` has left to `copy_large`.
pub enum LargeValue {
    Entry { key: Vec<u8>, bytes: usize },
    Tree(TreeWalk),
}

impl LargeValue {
    /// The size of the value that is copied next; 0 for small elements.
    pub fn bytes(&self) -> usize {
        match self {
            LargeValue::Entry { bytes, .. } => *bytes,
            LargeValue::Tree(walk) => walk.next_bytes,
        }
    }
}

/// What an entry outside the scope counts towards a part's size.
const SKIPPED_BYTES: usize = 32;

struct Copy<'a> {
    key: KeyBuffer,
    epoch: u32,
    /// The length of `records` at which the part is full.
    full_at: usize,
    records: &'a mut Vec<u8>,
    large: &'a mut Vec<LargeValue>,
    scope: &'a Scope,
    skipped_bytes: usize,
}

fn is_wanted(scope: &Scope, key: &[u8]) -> bool {
    scope.slots.is_empty() || in_scope(&scope.slots, slot_of(key))
}

impl Visitor for Copy<'_> {
    fn mark(&self) -> usize {
        self.records.len()
    }

    fn rewind(&mut self, mark: usize) {
        self.records.truncate(mark);
    }

    #[inline]
    fn visit(&mut self, sight: &Sight) {
        let key = sight.key(&mut self.key);
        if !is_wanted(self.scope, key) {
            self.skipped_bytes += SKIPPED_BYTES;
            return;
        }
        let deleted = sight.is_tombstone();
        let record = Record {
            seq: 0,
            stamp: sight.stamp(),
            epoch: self.epoch,
            node: sight.meta().node(),
            effect: if deleted { Effect::Delete } else { Effect::Set },
            kind: if deleted {
                Kind::String
            } else {
                Kind::from_code(sight.meta().kind_code()).unwrap_or(Kind::String)
            },
            event: 0,
            more: false,
            created: false,
            // A tombstone's own deadline says when it may be forgotten here, nothing about the key.
            deadline: if deleted { 0 } else { sight.deadline },
            key,
            value: &[],
        };
        if deleted && sight.meta().value_bytes() == HIDDEN_ROOT_BYTES as u64 {
            // The root goes first, as in the log: alone, the tombstone would delete an older root and its subkeys.
            let mut value = [0; HIDDEN_ROOT_BYTES];
            sight.value(0, &mut value);
            if let Some(hidden) = HiddenRoot::parse(&value) {
                let root = Record {
                    effect: Effect::Set,
                    kind: hidden.kind,
                    deadline: hidden.deadline,
                    value: &root_value(hidden.id, hidden.has_long_names),
                    ..record
                };
                root.encode(self.records);
            }
        }
        let value_bytes = if deleted { 0 } else { sight.meta().value_bytes() as usize };
        record.encode_with(value_bytes, self.records, |room| sight.value(0, room));
    }

    fn visit_packed(&mut self, record: &Record) {
        let epoch = self.epoch;
        Record { epoch, ..*record }.encode(self.records);
    }

    fn go_on(&mut self) -> bool {
        self.records.len() + self.skipped_bytes < self.full_at && self.large.is_empty()
    }

    fn defers(&mut self, key: &[u8], bytes: usize) -> bool {
        if is_wanted(self.scope, key) {
            self.large.push(LargeValue::Entry { key: key.to_vec(), bytes });
        }
        true
    }

    fn defers_tree(&mut self, collection: CollectionId) {
        if !self.scope.skips_trees && in_scope(&self.scope.slots, collection.slot) {
            self.large.push(LargeValue::Tree(TreeWalk::new(collection)));
        }
    }

    fn within(&self) -> Option<(u64, u64)> {
        self.scope.within
    }
}

impl ShardReader {
    /// The flushes that the shard remembers, as records.
    pub(crate) fn flush_records(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (origin, ranges) in flush_marks::flushes(|field| self.header_acquire(field)) {
            let record = Record {
                seq: 0,
                stamp: origin.stamp,
                epoch: self.header(header::EPOCH) as u32,
                node: origin.node,
                effect: Effect::Flush,
                kind: Kind::String,
                event: 0,
                more: false,
                created: false,
                deadline: 0,
                key: &[],
                value: &flush_marks::scope(&ranges),
            };
            record.encode(&mut out);
        }
        out
    }

    /// Append the entries from `cursor` on, up to the bucket with which they take `max_bytes`; large values and trees go to `large`.
    /// Returns the next cursor, 0 at the end, and what the entries outside the scope have counted.
    pub(crate) fn copy_buckets(
        &self,
        cursor: u64,
        max_bytes: usize,
        scope: &Scope,
        records: &mut Vec<u8>,
        large: &mut Vec<LargeValue>,
    ) -> Result<(u64, usize), Unread> {
        let mut copy = self.copy(max_bytes, scope, records, large);
        Ok((self.walk(cursor, &mut copy)?, copy.skipped_bytes))
    }

    /// Append a key's entry as it is now, or about `max_bytes` of a tree's elements. Returns whether nothing is left of it.
    pub(crate) fn copy_large(
        &self,
        value: &mut LargeValue,
        max_bytes: usize,
        scope: &Scope,
        records: &mut Vec<u8>,
    ) -> Result<bool, Unread> {
        let mut none = Vec::new();
        let mut copy = self.copy(max_bytes, scope, records, &mut none);
        match value {
            LargeValue::Entry { key, .. } => self.visit_key(key, &mut copy).map(|()| true),
            LargeValue::Tree(walk) => walk.advance(self, &mut copy),
        }
    }

    fn copy<'a>(&self, max_bytes: usize, scope: &'a Scope, records: &'a mut Vec<u8>, large: &'a mut Vec<LargeValue>) -> Copy<'a> {
        Copy {
            key: KeyBuffer::default(),
            epoch: self.header(header::EPOCH) as u32,
            full_at: records.len() + max_bytes,
            records,
            large,
            scope,
            skipped_bytes: 0,
        }
    }
}
