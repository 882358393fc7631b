//! Redo: doing again, after a kill, what the log says and the data may have already, in part or not at all.

use crate::owner::head::Head;
use crate::owner::Owner;
use protocol::Refused;
use shm::layout::check::OwnError;
use shm::layout::*;
use shm::log::record::{Effect, Record};

impl Owner {
    /// A record of our own log was found good when it was written, so it is done unless the entry says that it was.
    pub(in crate::owner) fn redo(&mut self, record: &Record) -> Result<(), OwnError> {
        if record.is_mark() || record.replaced_write().is_some() || record.event == shm::events::DROPPING {
            return Ok(());
        }
        if let Some(sweep) = record.own_sweep() {
            // `finish_sweep` runs it. The relay repeats one that is not complete.
            self.note_sweep(Some(&sweep));
            return Ok(());
        }
        if let Some(packed) = record.libraries() {
            self.note_libraries(packed);
            return Ok(());
        }
        let refused = |refused: Refused| OwnError::NoSpace(format!("redoing record {}: {refused:?}", record.seq));
        let origin = record.origin();
        let found = self.index.find(&self.map, self.index.hash(record.key), record.key);
        let newer = found.is_none_or(|found| self.origin_of(&found) < origin);
        match record.effect {
            Effect::Flush => {
                // With several nodes another's entry may have the very stamp: then each is looked at.
                let all_older = record.node == 0 && self.last_stamp <= record.stamp;
                self.flush_scope(origin, record.value, all_older);
            }
            // Without memory of its own if it can be: making room would change buckets, of which one may be half written over.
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
                        // The value is there; its head may have been written over an older one, and not to the end.
                        self.write_head(offset, &head);
                        // Linked by nothing that the walk could find in a bucket it has passed.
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
                // A sweep of stale entries buries none.
                let buries = self.buries_for(record.effect) && record.event != shm::events::MISSED;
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
                if let Some(value) = found.filter(|_| newer).and_then(|found| self.spliced(&found.into(), record).ok()) {
                    self.redo(&Record { effect: Effect::Set, value: &value, ..*record })?;
                }
            }
            Effect::Set | Effect::SetRef | Effect::Patch => {}
            Effect::Group => unreachable!("its records were read instead"),
        }
        Ok(())
    }
}
