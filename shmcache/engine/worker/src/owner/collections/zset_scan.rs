//! The steps of ZSCAN in a large sorted set.
//!
//! A scan needs an order that scores do not change, and a sorted set stores only that of its scores. So the first step
//! chooses the cheaper of two orders that need no memory:
//! * **By name**, for a set that is a small part of its shard. Each step hashes all members and selects the next ones.
//! * **By index**, for the others. The steps walk the shard's index as SCAN does, and keep the set's members.
//!
//! ```text
//!  47            16 15      2   1          0
//! | position       | check   | by index | 0 |
//! ```
//! A position in the index holds only for one collection id and hash seed. A cursor with a wrong check restarts the scan by
//! name, which nothing invalidates, so the scan ends. The cursors of earlier releases are odd, and restart it too.

use super::large::Large;
use super::order::Item;
use super::{id_at, is_part_entry, item_at};
use crate::owner::Owner;
use shm::layout::Offset;
use shm::parts::{name_in, part_key};
use shm::reader::walk::{is_behind, next_cursor};
use xxhash_rust::xxh3::xxh3_64;

const POSITION_SHIFT: u32 = 16;
const CHECK_MASK: u16 = !3;
const BY_INDEX: u16 = 2;

/// A scan by name exceeds COUNT to end in so many steps, which keeps its cost linear.
const PASSES: usize = 64;
/// A step returns no further members once it has so many bytes.
const BATCH_BYTES_MAX: usize = 16 << 20;
/// The choice of the order assumes no larger batches unless COUNT asks for them.
const BATCH_MEMBERS_MAX: usize = 1000;
/// Hashing so many bytes takes as long as fetching a member.
const BYTES_PER_FETCH: usize = 256;
/// An entry of the index costs about as much as so many members of the order.
const INDEX_COST: usize = 2;
/// A step by index reads at most so many buckets, or COUNT if that is more.
const BUCKETS_MAX: usize = 4096;

impl Owner {
    /// The next cursor, and about `count` members.
    pub fn scan_zset(&mut self, key: &[u8], large: &Large, cursor: u64, count: usize) -> (u64, Vec<Item>) {
        self.order(large);
        let by_name = xxh3_64(key) as u16 & CHECK_MASK;
        let by_index = self.index.hash(&part_key(large.slot, large.id, &[])) as u16 & CHECK_MASK | BY_INDEX;
        let (tag, position) = match cursor as u16 {
            // The index lacks the members that the open group has added.
            _ if cursor == 0 && !self.is_waiting(key) && self.is_index_cheaper(large, count) => (by_index, 0),
            tag if tag == by_name || tag == by_index => (tag, cursor >> POSITION_SHIFT),
            _ => (by_name, 0),
        };
        let (next, items) = match tag == by_index {
            true => self.step_by_index(large, position, count),
            false => self.step_by_name(large, position, count),
        };
        (
            if next == 0 {
                0
            } else {
                next << POSITION_SHIFT | u64::from(tag)
            },
            items,
        )
    }

    fn stored_name(&self, item: Item) -> &[u8] {
        name_in(self.key_at(Offset(item.at())))
    }

    fn is_index_cheaper(&self, large: &Large, count: usize) -> bool {
        let order = self.known_order(large);
        let passes = order.len() / (order.len() / PASSES).min(BATCH_MEMBERS_MAX).max(count);
        let name_bytes = order.first().map_or(0, |item| self.stored_name(item).len());
        let pass_cost = order.len() * (1 + name_bytes / BYTES_PER_FETCH);
        let entries = self.tally.entries().max(self.index.state.buckets()) as usize;
        order.len() > BATCH_MEMBERS_MAX && entries * INDEX_COST < passes.saturating_mul(pass_cost)
    }

    /// A position is a 32-bit hash. Members with equal hashes are in one batch.
    fn step_by_name(&self, large: &Large, from: u64, count: usize) -> (u64, Vec<Item>) {
        let count = count.max(self.known_order(large).len() / PASSES);
        let hashed = self
            .each_item(large)
            .map(|item| (xxh3_64(self.stored_name(item)) >> 32, item));
        let (mut batch, mut last) = (Vec::new(), u64::MAX);
        for member in hashed {
            if (from..=last).contains(&member.0) {
                batch.push(member);
                if batch.len().is_multiple_of(2 * count) {
                    last = batch.select_nth_unstable_by_key(count, |member| member.0).1 .0;
                    batch.retain(|member| member.0 <= last);
                }
            }
        }
        batch.sort_unstable_by_key(|member| member.0);
        let (mut items, mut bytes) = (Vec::new(), 0);
        for equal in batch.chunk_by(|one, other| one.0 == other.0) {
            if items.len() >= count || bytes >= BATCH_BYTES_MAX {
                return (equal[0].0, items);
            }
            items.extend(equal.iter().map(|member| member.1));
            bytes += equal.iter().map(|member| self.item_name(member.1).len()).sum::<usize>();
        }
        (last.wrapping_add(1), items)
    }

    /// A position is a cursor of `reads::scan`.
    fn step_by_index(&self, large: &Large, mut cursor: u64, count: usize) -> (u64, Vec<Item>) {
        let (state, mut items, mut bytes) = (self.index.state, Vec::new(), 0);
        for _ in 0..BUCKETS_MAX.max(count) {
            let bucket = state.bucket_of(cursor);
            let next = next_cursor(cursor, state.local_level(bucket));
            self.prefetch_bucket(state.bucket_of(next));
            self.index.for_each(&self.map, bucket, |_, word| {
                let linked = word.offset();
                if !is_part_entry(&self.map, linked.0) || id_at(&self.map, linked.0) != large.collection() {
                    return;
                }
                let key = self.key_at(linked);
                let hash = self.index.hash(key);
                let visible = self.pending_write(hash, key).map_or(Some(linked), |pending| pending.offset);
                // After the index has shrunk, the cursor can be in the middle of a bucket.
                if let Some(offset) = visible.filter(|_| !is_behind(cursor, hash)) {
                    let item = item_at(&self.map, offset.0);
                    bytes += self.item_name(item).len();
                    items.push(item);
                }
            });
            cursor = next;
            if cursor == 0 || items.len() >= count || bytes >= BATCH_BYTES_MAX {
                break;
            }
        }
        (cursor, items)
    }
}
