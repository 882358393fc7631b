//! One shard's part of FLUSHALL, FLUSHDB or SWAPDB outside of transactions (`log/sweep.rs`). `cross/parted.rs` commits it in all shards.
//!
//! Readers are kept out from the commit until the last key is done. The log's header names the running sweep, so a successor finishes
//! it: the keys that are left have a smaller stamp than the sweep.
//!
//! A replica, or a start that loads the AOF, gives its results the sweep's stamp. The primary's records of the same keys are newer
//! and follow in the log, so they decide if a key could not be moved.

use crate::commands::names::rename;
use crate::index::Found;
use crate::owner::budget::admission::Reserve;
use crate::owner::{ApplyError, Entry, Owner};
use protocol::{table, Fail, Refused};
use reads::scan::Names;
use shm::databases::{self, bare, number_of, prefix};
use shm::intents::Intents;
use shm::layout::classes::entry_footprint;
use shm::layout::{log, Meta, Origin, MAX_KEY_BYTES, SLOT_COUNT};
use shm::log::record::FLAG_MORE;
use shm::log::sweep::{Action, Sweep};
use shm::log::{Body, Effect, Record};
use shm::slots::{in_scope, slot_of};
use shm::sync::Ordering;
use std::sync::LazyLock;
use std::time::Duration;

/// Entries of a bucket are prefetched so many buckets before its turn.
const BUCKETS_AHEAD: u64 = 4;
const PACING_PAUSE: Duration = Duration::from_micros(200);

/// For each slot, a number that hashes to it.
static TAGS: LazyLock<Vec<u32>> = LazyLock::new(|| {
    let mut tags = vec![0; SLOT_COUNT];
    let (mut number, mut missing) = (0, SLOT_COUNT);
    while missing > 0 {
        number += 1;
        let tag = &mut tags[slot_of(itoa::Buffer::new().format(number).as_bytes()) as usize];
        missing -= usize::from(*tag == 0);
        *tag = number;
    }
    tags
});

fn event_of(command: &[u8]) -> u8 {
    table::find(command).map_or(0, |spec| spec.event)
}

impl Owner {
    /// Add a sweep to the open group. Those of an upstream's several shards become one.
    pub(crate) fn add_sweep(&mut self, mut sweep: Sweep) -> Result<(), Refused> {
        let own = if self.is_replica() || !sweep.is_complete {
            self.slots.owned.clone()
        } else {
            self.slots.owned_and_served()
        };
        sweep.slots = sweep.slots.into_iter().chain(own).reduce(|slots, own| slots.and(&own));
        if let (Action::Swap(0, _), false) = (sweep.action, self.replays(&sweep)) {
            self.check_prefixes(&sweep)?;
        }
        let group = self.group.as_mut().expect("a group is open");
        if let Some(other) = group.sweep.take() {
            sweep.slots = sweep.slots.zip(other.slots).map(|(slots, others)| slots.or(&others));
        }
        group.sweep = Some(Box::new(sweep));
        Ok(())
    }

    /// A swap gives the keys of database 0 a prefix. That may make a key too long, or move its entry to a larger size class.
    fn check_prefixes(&mut self, sweep: &Sweep) -> Result<(), Refused> {
        let (mut longest, mut before, mut after) = (0, 0, 0);
        self.each_swept(sweep, |key, meta| {
            let key_bytes = bare(key).len() + if number_of(key) == 0 { databases::PREFIX_BYTES } else { 0 };
            longest = longest.max(key_bytes);
            before += entry_footprint(meta.entry_bytes());
            after += entry_footprint(meta.entry_bytes_with_key(key_bytes as u64));
        });
        if longest > MAX_KEY_BYTES {
            Err(Refused::KeyTooLong)
        } else if after > before && !self.may_grow_by(after - before) {
            Err(Refused::OutOfMemory)
        } else {
            Ok(())
        }
    }

    /// Whether the sweep is another instance's, or an earlier one of this instance.
    fn replays(&self, sweep: &Sweep) -> bool {
        self.is_replica() || !sweep.is_complete
    }

    pub(in crate::owner) fn stage_sweep(&mut self, sweep: Option<&Sweep>, more: bool) {
        let Some(sweep) = sweep else { return };
        self.note_stamp(sweep.stamp);
        self.stage_body(&Body::Sweep(sweep.clone()), self.origin_for(sweep), more);
    }

    fn origin_for(&self, sweep: &Sweep) -> Origin {
        Origin {
            stamp: sweep.stamp,
            node: if self.replays(sweep) { 0 } else { self.node() },
        }
    }

    /// After the sweep's record is published, and before it counts as applied.
    #[inline]
    pub(in crate::owner) fn note_sweep(&mut self, sweep: Option<&Sweep>) {
        if let Some(sweep) = sweep.filter(|sweep| sweep.is_complete) {
            let [count, first, second] = sweep.action.encode();
            let header = self.log.map();
            header.store(log::SWEEP_ACTION, u32::from_le_bytes([count, first, second, 0]).into());
            header.word(log::SWEEP_STAMP).store(sweep.stamp, Ordering::Release);
        }
    }

    /// The sweep that a killed owner has left.
    pub(in crate::owner) fn unfinished_sweep(&self) -> Option<Sweep> {
        let [count, first, second, ..] = self.log.map().load(log::SWEEP_ACTION).to_le_bytes();
        Some(Sweep {
            action: Action::decode([count, first, second])?,
            stamp: Some(self.log.map().load(log::SWEEP_STAMP)).filter(|&stamp| stamp != 0)?,
            slots: self.slots.owned_and_served(),
            is_complete: true,
        })
    }

    /// A successor calls this once it knows its slots.
    pub fn finish_sweep(&mut self) {
        if let Some(sweep) = self.unfinished_sweep() {
            self.set_time();
            self.run_sweep(&sweep);
            self.sweep_failure = None;
        }
    }

    /// Execute a committed sweep. It fails only on a full /dev/shm, and leaves the reason in `sweep_failure`.
    pub(in crate::owner) fn run_sweep(&mut self, sweep: &Sweep) {
        self.set_intents(Intents::ALL);
        let outer = self.grant_reserve(Reserve::All);
        // Some keys may grow before others shrink. `check_prefixes` has admitted the sum.
        self.sweep_failure = self.with_credit(self.used_bytes(), |owner| owner.sweep_keys(sweep)).err();
        self.end_admission(outer);
        self.set_event(0);
        self.publish_gauges();
        self.log.map().word(log::SWEEP_STAMP).store(0, Ordering::Release);
        self.set_intents(Intents::default());
    }

    fn sweep_keys(&mut self, sweep: &Sweep) -> Result<(), Refused> {
        for prefix in sweep.action.databases().into_iter().map(prefix) {
            // A key that is being loaded may not be there.
            self.leases.void_prefix(&prefix);
        }
        if sweep.action == Action::FlushAll || sweep.action == Action::Flush(0) && !self.has_databases() {
            // A peer's flush must be newer than what it has received since.
            let origin = if self.keeps_tombstones() {
                self.next_origin()
            } else {
                self.origin_for(sweep)
            };
            self.flush_as(origin, sweep.scope(), self.last_stamp <= origin.stamp, 0);
            return Ok(());
        }
        if self.is_active_active() && !self.replays(sweep) {
            for database in sweep.action.databases() {
                self.empty_at_peers(database, sweep.scope(), sweep.stamp);
            }
        }
        let mut names = Names::within(protocol::reply::ReplyRoom::UNLIMITED);
        self.each_swept(sweep, |key, _| names.push(key));
        match sweep.action {
            Action::Swap(first, second) => self.swap(sweep, &names, [prefix(first), prefix(second)]),
            _ => {
                self.count_flush();
                self.set_event(event_of(b"UNLINK"));
                for key in names.iter() {
                    if let Some(found) = self.older(key, sweep) {
                        let origin = if self.replays(sweep) {
                            self.origin_for(sweep)
                        } else {
                            self.next_origin()
                        };
                        self.erase_as(&found, Effect::Delete, origin, self.keeps_tombstones());
                        self.wait_for_tailers();
                    }
                }
                Ok(())
            }
        }
    }

    /// Back-pressure between two keys. The shard serves nothing during a sweep, so the worker can sleep.
    fn wait_for_tailers(&mut self) {
        while self.laggard().is_some() {
            std::thread::sleep(PACING_PAUSE);
        }
    }

    /// The keys that the sweep has yet to handle, also those that have expired.
    fn each_swept(&self, sweep: &Sweep, mut visit: impl FnMut(&[u8], Meta)) {
        let (numbers, buckets) = (sweep.action.databases(), self.index.state.buckets());
        if !self.has_databases() && !numbers.contains(&0) {
            return;
        }
        for bucket in 0..buckets {
            self.index
                .prefetch_bucket(&self.map, (bucket + BUCKETS_AHEAD).min(buckets - 1));
            self.index.for_each(&self.map, bucket, |_, word| {
                let (offset, key) = (word.offset(), self.key_at(word.offset()));
                let meta = self.map.meta(offset);
                let is_key = !(meta.is_part() || meta.is_tombstone() || self.is_void(meta));
                let is_swept = is_key && numbers.contains(&(number_of(key) as u8)) && self.map.stamp(offset) < sweep.stamp;
                if is_swept && in_scope(sweep.scope(), slot_of(key)) {
                    visit(key, meta);
                }
            });
        }
    }

    fn older(&self, key: &[u8], sweep: &Sweep) -> Option<Found> {
        let found = self.index.find(&self.map, self.index.hash(key), key)?;
        (!found.meta.is_tombstone() && !self.is_void(found.meta) && self.map.stamp(found.offset) < sweep.stamp).then_some(found)
    }

    /// A key that is refused stays where it is, and the others go on.
    fn swap(&mut self, sweep: &Sweep, names: &Names, prefixes: [Vec<u8>; 2]) -> Result<(), Refused> {
        let mut keys: Vec<&[u8]> = names.iter().map(bare).collect();
        keys.sort_unstable();
        keys.dedup();
        let mut result = Ok(());
        self.swapped_before = sweep.stamp;
        for key in keys {
            let [one, other] = prefixes.each_ref().map(|prefix| [prefix, key].concat());
            if self.replays(sweep) {
                // The primary's records follow, and report a lack of memory.
                let _ = self.replay_exchange(sweep, &one, &other);
            } else if exchange(self, &one, &other).is_err() {
                self.log_again([&one, &other]);
                result = Err(Refused::NoSpace);
            }
            self.unpin();
            self.wait_for_tailers();
        }
        self.swapped_before = 0;
        result
    }

    fn replay_exchange(&mut self, sweep: &Sweep, one: &[u8], other: &[u8]) -> Result<u64, ApplyError> {
        let entries = [other, one].map(|key| self.older(key, sweep).map(Entry::from));
        let values = entries
            .each_ref()
            .map(|entry| entry.as_ref().map(|entry| self.value(entry).to_vec()));
        self.set_event(event_of(b"MOVE"));
        let record = |at: usize| {
            let deletion = self.record(Effect::Delete, self.origin_for(sweep), [one, other][at]);
            entries[at]
                .as_ref()
                .zip(values[at].as_ref())
                .map_or(deletion, |(entry, value)| Record {
                    effect: Effect::Set,
                    // This causes no notification, because the primary's record of the key follows.
                    event: shm::events::ENLARGED,
                    kind: entry.meta.kind(),
                    deadline: self.deadline(entry),
                    value,
                    ..deletion
                })
        };
        // A collection gets its new name first, or its subkeys would count as garbage.
        let order = if entries[0].is_some() { [0, 1] } else { [1, 0] };
        self.replay_group(&order.map(record))
    }

    /// Log two keys as they are, which needs no memory. That corrects a replay of the sweep.
    fn log_again(&mut self, keys: [&[u8]; 2]) {
        self.set_event(0);
        let mut writes = keys.map(|key| {
            let found = self.index.find(&self.map, self.index.hash(key), key);
            (key, found.filter(|found| !found.meta.is_tombstone()))
        });
        // A collection gets its name back first.
        writes.sort_by_key(|write| write.1.is_none());
        let origin = self.next_origin();
        for ((key, found), more) in writes.into_iter().zip([true, false]) {
            let Some(found) = found else {
                self.stage_delete(key, Effect::Delete, origin, more);
                continue;
            };
            let (value, deadline) = (self.value(&found.into()).to_vec(), self.deadline(&found.into()));
            if self.map.can_restamp(found.offset, origin) {
                self.store_stamp(found.place, found.offset, None, origin);
            }
            self.stage_set(key, &value, found.offset, origin, deadline, if more { FLAG_MORE } else { 0 });
        }
        self.log.commit();
        self.applied();
    }
}

/// `other` has the prefix of a database.
fn exchange(owner: &mut Owner, one: &[u8], other: &[u8]) -> Result<(), Fail> {
    let give = |owner: &mut Owner, from: &[u8], to: &[u8]| rename(owner, &[b"RENAME", from, to], true).map(drop);
    owner.set_event(event_of(b"MOVE"));
    match (owner.lookup(one).is_some(), owner.lookup(other).is_some()) {
        (false, false) => Ok(()),
        (true, false) => give(owner, one, other),
        (false, true) => give(owner, other, one),
        (true, true) => {
            // In the same slot, so that the elements of a large collection need not move.
            let name = format!("{{{}}}SWAPDB", TAGS[slot_of(one) as usize]);
            let mut spare = [&other[..databases::PREFIX_BYTES], name.as_bytes()].concat();
            while owner.lookup(&spare).is_some() {
                spare.push(b'+');
            }
            owner.set_event(event_of(b"RENAME"));
            [one, other, &spare].iter().for_each(|key| owner.keep(key));
            owner.several(one, 3, |owner| {
                give(owner, one, &spare)?;
                give(owner, other, one)?;
                give(owner, &spare, other)
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::owner::testing::{run, Regions};
    use crate::owner::Owner;
    use shm::databases::prefix;
    use shm::failpoint::{arm, FailPoint};
    use shm::layout::policy::Policy;
    use shm::reader::Unread;
    use std::panic::{catch_unwind, AssertUnwindSafe};

    /// The keys `a`, `b` and `c` of databases 0 and 1.
    fn names() -> Vec<Vec<u8>> {
        let of = |database| [b"a", b"b", b"c"].map(|key| [&prefix(database), &key[..]].concat());
        [of(0), of(1)].concat()
    }

    fn state(owner: &mut Owner) -> String {
        let first = |name: &Vec<u8>| owner.lookup(name).map_or('-', |entry| owner.value(&entry)[0] as char);
        names().iter().map(first).collect()
    }

    #[test]
    fn a_killed_sweep_is_finished_or_has_not_begun() {
        const BEFORE: &str = "12--34";
        let sweeps: [(&[&[u8]], &str); 3] = [
            (&[b"FLUSHALL", b"SWEEP"], "------"),
            (&[b"FLUSHDB", b"SWEEP", b"1"], "12----"),
            (&[b"FLUSHDB", b"SWEEP", b"0", b"1"], "-3412-"),
        ];
        use FailPoint::*;
        let points = [
            LogWritten,
            GroupLogged,
            LogPublished,
            IntentsSet,
            WordSwung,
            GroupHalfApplied,
            FlushEpoch,
            Applied,
        ];
        let mut finished = 0;
        for (command, after) in sweeps {
            for (point, passages) in points
                .into_iter()
                .flat_map(|point| (0..4).map(move |passages| (point, passages)))
            {
                let regions = Regions::new();
                let mut owner = regions.create(16 << 20, 1 << 20, Policy::NoEviction);
                for (name, value) in names().iter().zip(BEFORE.bytes()).filter(|pair| pair.1 != b'-') {
                    run(
                        &mut owner,
                        &[b"SET", name, &vec![value; if value == b'4' { 40_000 } else { 1 }]],
                    );
                }
                arm(Some(point), passages);
                let _ = catch_unwind(AssertUnwindSafe(|| run(&mut owner, command)));
                arm(None, 0);
                drop(owner);
                let mut owner = regions.attach().unwrap();
                if owner.unfinished_sweep().is_some() {
                    assert_eq!(regions.reader().read(b"a", |_, _| ()), Err(Unread::Busy));
                    finished += 1;
                }
                owner.set_cluster(None);
                let found = state(&mut owner);
                assert!(found == BEFORE || found == after, "{command:?} {point:?} {passages}: {found}");
                assert!(regions.reader().read(b"a", |_, _| ()).is_ok());
                owner.verify().unwrap();
            }
        }
        assert!(finished > 20, "successors have finished {finished} sweeps");
    }
}
