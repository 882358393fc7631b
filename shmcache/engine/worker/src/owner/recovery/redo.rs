//! After a kill, the new worker redoes the last records of its log, which the data may have completely, in part or not at all.

use crate::owner::collections::replay::is_element;
use crate::owner::head::Head;
use crate::owner::Owner;
use protocol::Refused;
use shm::layout::check::OwnError;
use shm::layout::*;
use shm::log::{Body, Effect, Record};

impl Owner {
    pub(in crate::owner) fn redo(&mut self, record: &Record) -> Result<(), OwnError> {
        match record.body() {
            _ if record.event == shm::events::DROPPING => {}
            Body::Mark(_) | Body::Notice(_) => {}
            // `finish_sweep` executes it. The relay repeats a sweep that is not complete.
            Body::Sweep(sweep) => self.note_sweep(Some(&sweep)),
            Body::Libraries(libraries) => self.note_libraries(libraries.packed),
            // A pattern deletion changes no data here, so it is redone as the deletion that stores it.
            Body::Write
            | Body::Flush(_)
            | Body::CollectionTombstone(_)
            | Body::PermitGap
            | Body::PatternDeletion(_)
            | Body::UnknownSweep(_) => self.redo_effect(record)?,
        }
        Ok(())
    }

    /// After a crash, apply a record that was logged but perhaps not applied, unless the key is already as new.
    fn redo_effect(&mut self, record: &Record) -> Result<(), OwnError> {
        let refused = |refused: Refused| OwnError::NoSpace(format!("redoing record {}: {refused:?}", record.seq));
        // Before its conversion, a region has its elements in the index.
        if is_element(record) && self.has_trees() && self.redo_element(record).map_err(refused)?.is_some() {
            return Ok(());
        }
        let origin = record.origin();
        let found = self.index.find(&self.map, self.index.hash(record.key), record.key);
        let newer = found.is_none_or(|found| self.origin_of(&found) < origin);
        match record.effect {
            Effect::Flush => {
                // Another peer's entry may have the flush's own stamp, so a peer compares each entry.
                let all_older = record.node == 0 && self.last_stamp <= record.stamp;
                self.flush_scope(origin, record.value, all_older);
            }
            // Overwrite in place if possible: making room would change buckets, and one of them may be half written.
            Effect::Set if newer && self.redo_over(found, record) => {}
            Effect::Set if newer => {
                let offset = self
                    .new_entry(record.key, record.kind, record.value, record.deadline, origin, None)
                    .map_err(refused)?;
                self.map.set_stamp(offset, record.stamp);
                let place = self.place_for(record.key).map_err(refused)?;
                self.link(place, record.key, offset);
            }
            Effect::SetRef if newer => {
                let (at, value_bytes) = record.place().expect("a reference has 16 bytes");
                let offset = Offset(at);
                let head = Head {
                    key: record.key,
                    meta: Meta::new(record.kind, record.key.len(), value_bytes as usize, record.deadline != 0)
                        .with_node(record.node),
                    deadline: record.deadline,
                    origin,
                };
                let value_at = offset.at() + head.meta.value_at();
                match found.filter(|old| old.offset.at() + old.meta.value_at() == value_at) {
                    Some(old) => self.put_head(&old, &head),
                    None => {
                        // The value is complete, but the kill may have interrupted the writing of the entry's header.
                        self.write_head(offset, &head);
                        // The scan that rebuilds the heap may have passed this entry's bucket already.
                        self.heap.adopt(offset, head.meta.entry_bytes());
                        let place = self.place_for(record.key).map_err(refused)?;
                        self.link(place, record.key, offset);
                    }
                }
            }
            Effect::Delete | Effect::Expired | Effect::Evicted => {
                if let (Some(found), true) = (found, newer) {
                    self.unlink(&found);
                }
                // A MISSED deletion and the deletion of a stale entry leave no tombstone.
                let buries = self.leaves_tombstone(record.effect) && record.event != shm::events::MISSED;
                if newer && buries && !found.is_some_and(|found| self.is_void(found.meta)) {
                    self.bury(record.key, origin);
                }
            }
            Effect::Deadline => {
                if let (Some(found), true) = (found, newer) {
                    self.store_stamp(found.place, found.offset, Some(record.deadline), origin);
                }
            }
            Effect::Changed => {
                if let (Some(found), true) = (found, newer) {
                    self.store_stamp(found.place, found.offset, None, origin);
                }
            }
            Effect::Patch if newer && found.is_some() => self.redo_patch(record).map_err(refused)?,
            Effect::Splice => {
                // The key is missing if a later record of the group has deleted it.
                if let Some(value) = found
                    .filter(|_| newer)
                    .and_then(|found| self.spliced(&found.into(), record).ok())
                {
                    self.redo(&Record {
                        effect: Effect::Set,
                        value: &value,
                        ..*record
                    })?;
                }
            }
            Effect::Set | Effect::SetRef | Effect::Patch => {}
            Effect::Group => unreachable!("its records were read instead"),
        }
        Ok(())
    }
}
