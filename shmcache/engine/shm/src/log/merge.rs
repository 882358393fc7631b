//! The logs of an upstream's shards, merged into the steps in which a replica applies them.
//!
//! Groups are ordered by the largest stamp that their log has had so far. That keeps each log's order, and makes the parts of a
//! transaction neighbours (`mark.rs`). A run of groups without a cross-shard write is a plain step, whose parts the workers apply
//! independently. Any other step is one transaction at the replica, and takes the writes between its cross-shard writes along.

use super::body::{Body, Grouping};
use super::moved::drops_first;
use super::record::continue_group;
use super::skim::{skim, skim_all};
use super::split::{split, Damage};
use crate::slots::slot_of;
use std::collections::HashMap;

/// An atomic step ends after this many bytes, because its shards serve no requests meanwhile.
const STEP_BYTES: usize = 256 << 10;
/// An atomic step also ends after 20 ms of stamps, because point-in-time recovery cannot split it.
const STEP_STAMPS: u64 = 20 << 16;

pub struct Step {
    /// The largest stamp of an atomic step; None for a plain step.
    pub stamp: Option<u64>,
    pub parts: Vec<Vec<u8>>,
}

#[derive(Default)]
struct Group<'a> {
    bytes: &'a [u8],
    /// The sort key: the largest stamp in this log up to this group, then a counter that keeps ties in log order.
    order: (u64, u64),
    /// The stamps of the cross-shard transactions that the group belongs to. After `join` there can be several.
    marks: Vec<u64>,
    is_atomic: bool,
    is_repeated: bool,
    has_sweep: bool,
    stands_alone: bool,
    is_drop: bool,
}

/// Order the frames' atomic groups by stamp, and split them into steps for the replica's `shards`. A frame is an upstream shard's
/// number and its verified records. All transactions must be complete. Groups up to the stamp `repeated` may be applied already,
/// so they become one atomic step, which revives no deleted key.
pub fn merge(frames: &[(usize, &[u8])], repeated: u64, slots: &[u16], shards: usize) -> Result<Vec<Step>, Damage> {
    let (mut groups, mut orders) = (Vec::new(), HashMap::new());
    for &(log, records) in frames {
        add_groups(records, slots, orders.entry(log).or_default(), &mut groups);
    }
    groups.sort_by_key(|group| group.order);
    for group in groups.iter_mut().take_while(|group| group.order.0 <= repeated) {
        (group.is_repeated, group.is_atomic) = (true, !group.stands_alone);
    }
    let marks = groups
        .iter()
        .enumerate()
        .flat_map(|(at, group)| group.marks.iter().map(move |&stamp| (stamp, at)));
    let last_parts: HashMap<u64, usize> = marks.collect();
    let (mut steps, mut start) = (Vec::new(), 0);
    while start < groups.len() {
        let is_atomic = groups[start].is_atomic;
        let end = match is_atomic {
            true => atomic_end(&groups, start, &last_parts),
            false => start + groups[start..].iter().take_while(|group| !group.is_atomic).count(),
        };
        let mut records = groups[start..end]
            .iter()
            .map(|group| group.bytes)
            .collect::<Vec<_>>()
            .concat();
        if is_atomic && groups[start..end].iter().any(|group| group.is_drop) {
            let drops;
            (drops, records) = drops_first(&records);
            steps.push(Step {
                stamp: None,
                parts: split(&drops, slots, shards, 0)?,
            });
        }
        steps.push(Step {
            stamp: is_atomic.then_some(groups[end - 1].order.0),
            parts: split(&records, slots, shards, 0)?,
        });
        start = end;
    }
    Ok(steps)
}

fn add_groups<'a>(mut records: &'a [u8], slots: &[u16], order: &mut (u64, u64), groups: &mut Vec<Group<'a>>) {
    let (mut group, mut bytes, mut first_shard) = (Group::default(), 0, None);
    while let Some(record) = skim(&records[bytes..]) {
        bytes += record.bytes.len();
        *order = (*order).max((record.stamp(), 0));
        let body = record.body();
        if let Body::Mark(_) = body {
            group.marks.push(record.stamp());
        } else if record.has_more || first_shard.is_some() {
            let shard = slots[slot_of(record.key) as usize];
            group.is_atomic |= *first_shard.get_or_insert(shard) != shard;
        }
        group.has_sweep |= body.grouping() == Grouping::Last;
        group.stands_alone |= body.grouping() == Grouping::Alone;
        group.is_drop |= record.dropped_slots().is_some();
        if !record.has_more {
            (group.bytes, records) = records.split_at(bytes);
            // The sweeps of a replica with one worker have no mark.
            group.is_atomic |= group.has_sweep || !group.marks.is_empty();
            group.order = *order;
            groups.push(std::mem::take(&mut group));
            (bytes, first_shard, order.1) = (0, None, order.1 + 1);
        }
    }
}

/// The end index of the atomic step that begins at `start`. FLUSHALL, FLUSHDB and SWAPDB end a step, because they run last.
fn atomic_end(groups: &[Group], start: usize, last_parts: &HashMap<u64, usize>) -> usize {
    let (mut end, mut last_part, mut bytes, mut has_sweep) = (start + 1, start, 0, false);
    for (at, group) in groups.iter().enumerate().skip(start) {
        let is_full = bytes >= STEP_BYTES || group.order.0 - groups[start].order.0 > STEP_STAMPS;
        if group.stands_alone && !group.is_drop || (has_sweep || is_full && !group.is_repeated) && at > last_part {
            break;
        }
        last_part = group.marks.iter().map(|stamp| last_parts[stamp]).fold(last_part, usize::max);
        (bytes, has_sweep) = (bytes + group.bytes.len(), has_sweep || group.has_sweep);
        if group.is_atomic {
            end = at + 1;
        }
    }
    end
}

/// Join these groups into one, as far as their `Grouping` allows, so that readers see no state between them.
pub fn join(records: &mut [u8]) {
    let (mut at, mut previous, mut has_sweep) = (0, None, false);
    while let Some(record) = skim(&records[at..]) {
        let (end, grouping, has_more) = (at + record.bytes.len(), record.body().grouping(), record.has_more);
        let stands_alone = grouping == Grouping::Alone;
        has_sweep |= grouping == Grouping::Last;
        if let Some(start) = previous.filter(|_| !stands_alone) {
            continue_group(&mut records[start..at]);
        }
        let is_last = stands_alone || !has_more && std::mem::take(&mut has_sweep);
        (previous, at) = ((!is_last).then_some(at), end);
    }
}

pub fn bytes_up_to_stamp(records: &[u8], stamp: u64) -> usize {
    let (mut at, mut end) = (0, 0);
    for record in skim_all(records).take_while(|record| record.stamp() <= stamp) {
        at += record.bytes.len();
        end = if record.has_more { end } else { at };
    }
    end
}

pub fn bytes_up_to_seq(records: &[u8], seq: u64) -> usize {
    let earlier = skim_all(records).take_while(|record| record.seq() <= seq);
    earlier.map(|record| record.bytes.len()).sum()
}
