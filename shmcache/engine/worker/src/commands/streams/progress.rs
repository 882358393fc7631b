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

    /// How many entries a group has read that has come to `id`; `before` it that many. None where deletions keep that from being known.
    pub fn read(&self, before: Option<u64>, id: StreamId) -> Option<u64> {
        match before {
            Some(read) if !self.has_holes(id) => Some(read + 1),
            _ => self.distance(id),
        }
    }

    /// How many entries it has still to read; less than none if it was told that it has read more than there were.
    pub fn lag(&self, group: &Group) -> Option<i64> {
        let read = match group.read {
            _ if self.state.added == 0 => return Some(0),
            Some(read) if !self.has_holes(group.last) => Some(read),
            _ => self.distance(group.last),
        };
        read.map(|read| self.state.added as i64 - read as i64)
    }

    /// Whether something was deleted from an id on.
    fn has_holes(&self, from: StreamId) -> bool {
        let deleted = self.state.max_deleted;
        deleted != StreamId::default() && self.first.is_some_and(|first| first <= deleted) && from <= deleted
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
