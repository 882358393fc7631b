//! A hash table by collection id whose memory is proportional to its length at every moment.
//!
//! Linear hashing (Litwin 1980) with one chain for each record: an insertion splits one chain and a removal merges one.
//! A standard table doubles at once, and never shrinks.

use shm::memory::PrivateVec;
use shm::parts::CollectionId;

/// The end of a chain. A shard has fewer records: each takes more than 256 bytes of at most 1 TB.
const END: u32 = u32::MAX;

struct Record<T> {
    id: CollectionId,
    next: u32,
    value: T,
}

#[derive(Default)]
pub struct CollectionTable<T> {
    records: PrivateVec<Record<T>>,
    /// The first record of each chain.
    heads: PrivateVec<u32>,
}

impl<T: Default> CollectionTable<T> {
    #[cfg(test)]
    pub const RECORD_BYTES: u64 = (size_of::<Record<T>>() + size_of::<u32>()) as u64;

    #[inline]
    pub fn len(&self) -> usize {
        self.records.len()
    }

    /// The table must not be empty. Ids are hashes already.
    #[inline]
    fn chain_of(&self, id: CollectionId) -> usize {
        let span = self.heads.len().next_power_of_two();
        let chain = (id.id ^ u64::from(id.slot)) as usize & (span - 1);
        if chain < self.heads.len() {
            chain
        } else {
            chain - span / 2
        }
    }

    #[inline]
    fn find(&self, id: CollectionId) -> Option<usize> {
        if self.heads.is_empty() {
            return None;
        }
        let mut at = self.heads[self.chain_of(id)];
        while let Some(record) = self.records.get(at as usize) {
            if record.id == id {
                return Some(at as usize);
            }
            at = record.next;
        }
        None
    }

    #[inline]
    pub fn get(&self, id: &CollectionId) -> Option<&T> {
        self.find(*id).map(|at| &self.records[at].value)
    }

    #[inline]
    pub fn get_mut(&mut self, id: &CollectionId) -> Option<&mut T> {
        self.find(*id).map(|at| &mut self.records[at].value)
    }

    #[inline]
    pub fn get_or_default(&mut self, id: CollectionId) -> &mut T {
        let at = self.find(id).unwrap_or_else(|| self.add(id));
        &mut self.records[at].value
    }

    fn add(&mut self, id: CollectionId) -> usize {
        let at = self.records.len();
        assert!(at < END as usize, "too many large collections in one shard");
        let (next, value) = (END, T::default());
        self.records.push(Record { id, next, value });
        self.heads.push(END);
        if at > 0 {
            let split = std::mem::replace(&mut self.heads[at - (1 << at.ilog2())], END);
            self.link_all(split);
        }
        self.link(at);
        at
    }

    pub fn remove(&mut self, id: &CollectionId) {
        let Some(at) = self.find(*id) else { return };
        let last = self.records.len() - 1;
        self.unlink(at);
        if at != last {
            self.unlink(last);
            self.records.swap(at, last);
            self.link(at);
        }
        self.records.pop();
        let merged = self.heads.pop().expect("a chain for each record");
        self.link_all(merged);
    }

    fn link(&mut self, at: usize) {
        let chain = self.chain_of(self.records[at].id);
        self.records[at].next = std::mem::replace(&mut self.heads[chain], at as u32);
    }

    /// Put the records of a detached chain where they belong.
    fn link_all(&mut self, mut at: u32) {
        while at != END {
            let next = self.records[at as usize].next;
            self.link(at as usize);
            at = next;
        }
    }

    fn unlink(&mut self, at: usize) {
        let (chain, next) = (self.chain_of(self.records[at].id), self.records[at].next);
        let mut before = self.heads[chain] as usize;
        if before == at {
            self.heads[chain] = next;
            return;
        }
        while self.records[before].next as usize != at {
            before = self.records[before].next as usize;
        }
        self.records[before].next = next;
    }

    pub fn iter(&self) -> impl Iterator<Item = (CollectionId, &T)> {
        self.records.iter().map(|record| (record.id, &record.value))
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (CollectionId, &mut T)> {
        self.records.iter_mut().map(|record| (record.id, &mut record.value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shm::testing::Random;
    use std::collections::BTreeMap;

    #[test]
    fn it_is_a_map_while_it_grows_and_shrinks_to_nothing() {
        let (mut random, mut table, mut model) = (Random(3), CollectionTable::<u64>::default(), BTreeMap::new());
        for step in 0..40_000 {
            let (slot, id) = (random.below(2) as u16, random.below(300));
            let id = CollectionId { slot, id };
            if step / 10_000 % 2 == 0 && random.below(4) > 0 {
                *table.get_or_default(id) += step;
                *model.entry(id).or_default() += step;
            } else {
                table.remove(&id);
                model.remove(&id);
            }
            assert_eq!((table.get(&id), table.len()), (model.get(&id), model.len()));
            assert!(step % 100 > 0 || model.iter().all(|(id, value)| table.get(id) == Some(value)));
        }
        assert_eq!(table.len(), 0);
    }
}
