//! The atomic removal of a long range of a sorted set's members or of a stream's entries.
//!
//! A group would hold a copy of each changed page and of each name. A trim publishes its records first, and then removes the
//! elements in slices, under the key's intent. After a kill, redo removes the rest.

use super::bulk::SLICE;
use super::elements::ElementWrite;
use super::large::Large;
use super::replay::is_element;
use super::rooted_at;
use super::tree::change::Target;
use super::tree::items::Items;
use crate::index::Found;
use crate::owner::budget::credit::MANY_WRITES;
use crate::owner::Owner;
use protocol::Refused;
use shm::failpoint::{pass, FailPoint};
use shm::layout::{Origin, SLAB_BYTES};
use shm::log::record::{record_bytes, records};
use shm::log::{Effect, Record};
use shm::parts::{id_in, key_of, name_in, CollectionId, LONG_KEY_BYTES, NAME_AT};
use std::ops::Range;

/// A slice frees more than it takes, but its pages may need new slabs of every class.
const SPARE_BYTES: u64 = 32 * SLAB_BYTES;

impl Owner {
    /// Remove the elements of these ranks. False if the caller has to use a group.
    pub fn remove_range(&mut self, key: &[u8], large: &Large, ranks: Range<usize>) -> bool {
        if ranks.len() <= MANY_WRITES {
            return false;
        }
        let (id, head) = (large.collection(), self.head(large.collection(), large.kind));
        let (mut bytes, mut left) = (record_bytes(key.len(), 0), ranks.len());
        Items::of(&self.map, &head, 0).each(ranks.start, |element, _| {
            bytes += record_bytes((NAME_AT + element.name.len()).min(LONG_KEY_BYTES), 0);
            left -= 1;
            left > 0
        });
        if self.begin_trim(key, id, bytes).is_none() {
            return false;
        }
        let (origin, mut rank) = (self.next_origin(), ranks.start);
        while rank < ranks.end {
            let names;
            (names, rank) = self.names_from(&head, 0, rank, ranks.end - rank);
            for subkey in names.iter().map(|name| key_of(id, name)) {
                self.stage_removal(&subkey, origin);
            }
        }
        let (root_origin, mut left) = (self.next_origin(), ranks.len());
        self.finish_trim(key, id, [origin, root_origin], |owner| {
            let names = (left > 0).then(|| owner.names_from(&owner.head(id, large.kind), 0, ranks.start, left).0);
            names.inspect(|names| left -= names.len()).unwrap_or_default()
        });
        true
    }

    /// Replay the group at the start of `data` if it is another host's trim. Returns its bytes and the number of its records.
    pub(in crate::owner) fn replay_trim(&mut self, data: &[u8]) -> Option<(usize, u64)> {
        let decoded = || records(data).map_while(|item| item.ok().map(|(record, _)| record));
        let first = decoded().next().filter(is_element)?;
        let id = id_in(first.key);
        let is_removal = |record: &Record| {
            let is_own = is_element(record) && id_in(record.key) == id && record.key.len() != LONG_KEY_BYTES;
            is_own && record.more && record.effect == Effect::Delete && record.origin() == first.origin()
        };
        let (count, bytes) = decoded().take_while(is_removal).fold((0, 0), |(count, bytes), record| {
            (count + 1, bytes + record_bytes(record.key.len(), record.value.len()) as usize)
        });
        let (last, last_bytes) = Record::decode(&data[bytes..]).ok().filter(|_| count > MANY_WRITES)?;
        let head = self.stamped_head(id)?;
        let is_new =
            ElementWrite::new(first.origin(), Effect::Delete, first.event, false).is_in_order() && first.stamp > head.stamp;
        let is_trim = last.effect == Effect::Changed && !last.more && last.node == 0 && first.node == 0;
        let root = self.index.find(&self.map, self.index.hash(last.key), last.key)?;
        let is_newer = self.origin_of(&root) < last.origin() && (first.stamp..=i64::MAX as u64).contains(&last.stamp);
        (is_new && is_trim && is_newer && !head.is_stale).then_some(())?;
        self.begin_trim(last.key, id, (bytes + last_bytes) as u64)?;
        self.note_stamp(last.stamp);
        self.set_event(last.event);
        decoded()
            .take(count)
            .for_each(|record| self.stage_removal(record.key, first.origin()));
        let mut names = decoded().take(count).map(|record| name_in(record.key).to_vec());
        self.finish_trim(last.key, id, [first.origin(), last.origin()], |_| {
            names.by_ref().take(SLICE).collect()
        });
        Some((bytes + last_bytes, count as u64 + 1))
    }

    fn root_of(&self, key: &[u8], id: CollectionId) -> Option<Found> {
        let found = self.index.find(&self.map, self.index.hash(key), key);
        found.filter(|root| rooted_at(&self.map, root.offset.0) == Some(id) && !root.meta.is_stale())
    }

    /// Reserve room for so many bytes of records. None if a trim could fail after their publication.
    fn begin_trim(&mut self, key: &[u8], id: CollectionId, bytes: u64) -> Option<()> {
        self.root_of(key, id).filter(|_| !self.in_group() && self.has_one_writer())?;
        self.log.expect_large();
        let has_room = matches!(self.log.reserve(bytes), Some(Ok(()))) && self.has_space_for_group(SPARE_BYTES);
        if !has_room {
            self.log.end_large();
        }
        has_room.then_some(())
    }

    fn stage_removal(&mut self, subkey: &[u8], origin: Origin) {
        self.log.stage(Record {
            more: true,
            ..self.record(Effect::Delete, origin, subkey)
        });
        self.log.spill();
    }

    /// Publish the staged records with that of the root, and remove slices of names until one is empty.
    fn finish_trim(
        &mut self,
        key: &[u8],
        id: CollectionId,
        [origin, root_origin]: [Origin; 2],
        mut next_names: impl FnMut(&Owner) -> Vec<Vec<u8>>,
    ) {
        let root = self.root_of(key, id).expect("`begin_trim` has found it");
        self.stage_change(key, root.meta.kind(), None, root_origin);
        self.log.commit();
        pass(FailPoint::GroupLogged);
        // An eviction would log a record, and so mark the trim as applied.
        let policy = std::mem::replace(&mut self.evictor.policy, shm::layout::policy::Policy::NoEviction);
        self.with_intents(self.intents_of(std::iter::once(key)), |owner| {
            while let Some(names) = Some(next_names(owner)).filter(|names| !names.is_empty()) {
                owner
                    .remove_slice(id, &names, origin.stamp)
                    .expect("there was room for the pages");
            }
            let root = owner.root_of(key, id).expect("nothing is evicted");
            owner.store_stamp(root.place, root.offset, None, root_origin);
        });
        self.evictor.policy = policy;
        self.applied();
    }

    /// Remove these elements under one new head, without records.
    fn remove_slice(&mut self, id: CollectionId, names: &[Vec<u8>], stamp: u64) -> Result<(), Refused> {
        for name in names {
            let Some(mut head) = self.stamped_head(id) else { break };
            (head.stamp, head.head.is_open) = (stamp, false);
            let (element, single) = (None, None);
            self.change_trees((id, head), Target { name, element, single }, |change| {
                change.draft();
                Ok(())
            })?;
        }
        self.reserve_heads()?;
        self.link_heads();
        self.end_drafts(true);
        Ok(())
    }
}
