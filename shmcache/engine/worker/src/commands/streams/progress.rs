//! How far a consumer group has come, as far as that is known: deletions keep it from being counted.

use crate::owner::collections::large::Large;
use crate::owner::collections::stream::{Group, State, StreamId};
use crate::owner::Owner;
use std::cmp::Ordering;

/// What of a stream tells how far a group has come.
pub struct Extent {
    state: State,
    count: u64,
    /// Id of the first entry.
    first: Option<StreamId>,
}

impl Extent {
    pub fn of(owner: &mut Owner, large: &Large) -> Extent {
        let count = owner.entry_count(large);
        Extent {
            state: owner.stream_state(large),
            count: count as u64,
            first: owner.entry_at(large, 0).filter(|_| count > 0),
        }
    }

    /// The group after it has read its next entry, `id`.
    pub fn advanced(&self, group: Group, id: StreamId) -> Group {
        let read = self.counter(&group).map(|read| read + 1).or_else(|| self.distance(id));
        Group { last: id, read }
    }

    /// How many entries the group has yet to read. None if that is unknown, or if XSETID has contradicted its counter.
    pub fn lag(&self, group: &Group) -> Option<u64> {
        if self.first.is_none_or(|first| group.last.max(self.state.max_deleted) < first) {
            return Some(self.count);
        }
        let read = self.counter(group).or_else(|| self.distance(group.last))?;
        self.state.added.checked_sub(read)
    }

    /// The group's counter, unless entries that it has not read may have been trimmed or deleted.
    fn counter(&self, group: &Group) -> Option<u64> {
        let is_intact = self.first.is_some_and(|first| first <= group.last) && self.state.max_deleted < group.last;
        group.read.filter(|_| is_intact)
    }

    /// How many entries were ever added up to an id, its own included, where that is known without having counted.
    fn distance(&self, id: StreamId) -> Option<u64> {
        let State {
            last,
            max_deleted,
            added,
        } = self.state;
        let Some(first) = self.first else {
            return (id <= last).then_some(added);
        };
        if id == last {
            return Some(added);
        }
        if id > last || max_deleted != StreamId::default() && max_deleted >= first {
            return None;
        }
        let before = added.saturating_sub(self.count);
        match id.cmp(&first) {
            Ordering::Less => Some(before),
            Ordering::Equal => Some(before + 1),
            Ordering::Greater => None,
        }
    }
}
