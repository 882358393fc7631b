//! What a log record means. Code that reads the log matches on `Record::body`, so a new kind has to be handled there.
//!
//! Most records write a key. The other kinds are stored as the deletion of a key that no entry has, so a release that does
//! not know them finds nothing to delete. Only this file knows those keys:
//! ```text
//! mark                      | PREFIX | 'x' |
//! libraries                 | PREFIX | slot 0 | collection id 0 | 0xf0 |
//! sweep, pattern deletion   | PREFIX | slot 0 | collection id 0 | 0xf1 |
//! permit gap                | PREFIX | slot   | collection id 0 | 0xf2 |
//! notice                    | PREFIX | slot   | collection id 0 | the write's effect (1) |
//! collection tombstone      | PREFIX | slot   | collection id 0 | the collection's id (8) |
//! ```

use super::libraries::Libraries;
use super::pattern_deletion::PatternDeletion;
use super::record::{record_bytes, Effect, Record};
use super::sweep::Sweep;
use crate::parts::{id_in, is_part_key, is_reserved, name_in, part_key, CollectionId, PartKey, NAME_AT, PREFIX};
use crate::slots::slot_of;

pub const MARK_KEY: [u8; 5] = [PREFIX[0], PREFIX[1], PREFIX[2], PREFIX[3], b'x'];
const LIBRARIES: u8 = 0xf0;
const SWEEP: u8 = 0xf1;
const PERMIT_GAP: u8 = 0xf2;

/// The name of the log tailer that needs keyspace events. `Body::Notice` records are logged only while it is registered.
pub const EVENTS_TAILER: &str = "hub";

pub enum Body<'a> {
    /// The record's effect applies to its key or subkey.
    Write,
    /// Deletes the older keys of the slots in this bitmap. An empty bitmap stands for all slots.
    Flush(&'a [u8]),
    /// Begins one shard's part of a cross-shard transaction, and lists the shards that have a part (`mark.rs`).
    Mark(&'a [u8]),
    Sweep(Sweep),
    PatternDeletion(PatternDeletion<'a>),
    /// A record with the reserved key of `Sweep`, but a value that this release cannot decode. Replay skips it.
    UnknownSweep(&'a [u8]),
    Libraries(Libraries<'a>),
    /// Carries the keyspace event of this write, which a later write of the same group has replaced. The value is omitted.
    Notice(Record<'a>),
    /// An active-active peer has deleted all subkeys of this collection up to the record's stamp.
    CollectionTombstone(CollectionId),
    /// A no-op record whose stamp tells when a semaphore permit may have changed holders.
    PermitGap,
}

pub enum Route<'a> {
    Slot,
    /// The record concerns the whole instance. It goes to the shard of slot 0, and stays valid if that slot moves.
    Instance,
    /// The record goes to each shard that has a slot of this bitmap.
    Slots(&'a [u8]),
    Nowhere,
}

/// Where a record may stand in an atomic group.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Grouping {
    Anywhere,
    /// The record takes effect after the other writes of its group, so later groups must not be joined to that group.
    Last,
    Alone,
}

/// Whether a record with this key may be something other than a write.
#[inline]
pub(super) fn is_special(key: &[u8]) -> bool {
    is_reserved(key) && (!is_part_key(key) || id_in(key).id == 0)
}

pub fn collection_tombstone_key(collection: CollectionId) -> PartKey {
    part_key(collection.slot, 0, &collection.id.to_le_bytes())
}

pub fn permit_gap_key(slot: u16) -> PartKey {
    part_key(slot, 0, &[PERMIT_GAP])
}

/// The length in the log of a `Notice` for this key, or of a `Libraries` record with this value.
pub fn special_bytes(value: &[u8]) -> u64 {
    record_bytes(NAME_AT + 1, value.len())
}

impl<'a> Record<'a> {
    #[inline]
    pub fn body(&self) -> Body<'a> {
        match self.effect {
            Effect::Flush => Body::Flush(self.value),
            _ if is_special(self.key) => self.special_body(),
            _ => Body::Write,
        }
    }

    #[cold]
    fn special_body(&self) -> Body<'a> {
        if self.key == MARK_KEY {
            return Body::Mark(self.value);
        } else if self.effect != Effect::Delete || !is_part_key(self.key) {
            return Body::Write;
        }
        match (id_in(self.key).slot, name_in(self.key)) {
            // An earlier release may have passed the record on without its value.
            (0, [LIBRARIES]) if !self.value.is_empty() => Body::Libraries(Libraries {
                packed: self.value,
                stated_ms: self.created.then_some(self.deadline),
            }),
            (0, [SWEEP]) => Sweep::decode(self.value, self.stamp, self.created)
                .map(Body::Sweep)
                .or_else(|| PatternDeletion::decode(self.value).map(Body::PatternDeletion))
                .unwrap_or(Body::UnknownSweep(self.value)),
            (_, [PERMIT_GAP]) => Body::PermitGap,
            (_, &[code]) => Effect::from_code(code).map_or(Body::Write, |effect| {
                Body::Notice(Record {
                    effect,
                    key: self.value,
                    value: &[],
                    ..*self
                })
            }),
            (slot, name) => name.try_into().map_or(Body::Write, |id| {
                Body::CollectionTombstone(CollectionId {
                    slot,
                    id: u64::from_le_bytes(id),
                })
            }),
        }
    }

    /// Encode `body` in this record's key, value and flags, and call `take` with the result.
    pub fn storing<T>(self, body: &Body, take: impl FnOnce(Record) -> T) -> T {
        let of_instance = |name| part_key(0, 0, &[name]);
        let plain = Record {
            effect: Effect::Delete,
            event: 0,
            ..self
        };
        match body {
            Body::Write | Body::Flush(_) | Body::UnknownSweep(_) | Body::CollectionTombstone(_) | Body::PermitGap => take(self),
            Body::Mark(value) => take(Record {
                key: &MARK_KEY,
                value,
                ..plain
            }),
            Body::Sweep(sweep) => take(Record {
                key: &of_instance(SWEEP),
                value: &sweep.value(),
                created: sweep.is_complete,
                ..plain
            }),
            Body::PatternDeletion(deletion) => take(Record {
                key: &of_instance(SWEEP),
                value: &deletion.value(),
                ..plain
            }),
            Body::Libraries(libraries) => take(Record {
                key: &of_instance(LIBRARIES),
                value: libraries.packed,
                created: libraries.stated_ms.is_some(),
                deadline: libraries.stated_ms.unwrap_or(0),
                ..plain
            }),
            Body::Notice(write) => take(Record {
                key: &part_key(slot_of(write.key), 0, &[write.effect as u8]),
                value: write.key,
                event: write.event,
                created: write.created,
                deadline: write.deadline,
                ..plain
            }),
        }
    }
}

impl Body<'_> {
    #[inline]
    pub fn route(&self) -> Route<'_> {
        match self {
            Body::Write | Body::Notice(_) | Body::CollectionTombstone(_) | Body::PermitGap => Route::Slot,
            Body::Libraries(_) => Route::Instance,
            Body::Flush(scope) | Body::UnknownSweep(scope) => Route::Slots(scope),
            Body::Sweep(sweep) => Route::Slots(sweep.scope()),
            Body::PatternDeletion(deletion) => Route::Slots(deletion.scope),
            // A mark lists the sender's shards. The receiver's transactions get marks of their own.
            Body::Mark(_) => Route::Nowhere,
        }
    }

    #[inline]
    pub fn grouping(&self) -> Grouping {
        match self {
            Body::Write | Body::Mark(_) | Body::Libraries(_) | Body::Notice(_) | Body::PermitGap => Grouping::Anywhere,
            Body::Sweep(_) | Body::PatternDeletion(_) | Body::UnknownSweep(_) => Grouping::Last,
            Body::Flush(_) | Body::CollectionTombstone(_) => Grouping::Alone,
        }
    }
}
