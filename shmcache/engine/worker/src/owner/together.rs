//! Several keys that are written as one: until all of them are, readers wait for each (`intents.rs`).

use super::Owner;
use shm::failpoint::{pass, FailPoint};
use shm::intents::{self, Intents};
use shm::layout::*;
use shm::memory::OwnerMap;
use shm::parts::is_part_key;

/// Those that a former owner has left.
pub(super) fn intents_in(map: &OwnerMap) -> Intents {
    Intents::of(|number| map.load(header::INTENTS + number as u64 * WORD))
}

impl Owner {
    /// Intents of keys. Parts of collections have none: who reads one looks at its collection's key behind it.
    pub(super) fn intents_of<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) -> Intents {
        let mut intents = Intents::default();
        keys.filter(|key| !is_part_key(key))
            .for_each(|key| intents.add(self.index.hash(key)));
        intents
    }

    /// Have these in shared memory, and no others.
    pub(crate) fn set_intents(&mut self, intents: Intents) {
        let intents = if self.is_catching_up() { Intents::ALL } else { intents };
        let words = |number: usize| self.map.word(header::INTENTS + number as u64 * WORD);
        intents::publish(self.map.word(header::READER_FLAGS), words, &self.intents, &intents);
        self.intents = intents;
        pass(FailPoint::IntentsSet);
    }

    /// Run `writes`, of which readers of these keys see nothing before all are done. One key, also with one of its elements, needs nothing for it; in an open group its commit does it.
    pub fn together<'a, T>(&mut self, keys: impl Iterator<Item = &'a [u8]> + Clone, writes: impl FnOnce(&mut Owner) -> T) -> T {
        // Whether there was a key, and an element.
        let mut seen = [false; 2];
        let has_several = keys
            .clone()
            .any(|key| std::mem::replace(&mut seen[is_part_key(key) as usize], true));
        if self.in_group() || !has_several {
            return writes(self);
        }
        let intents = self.intents_of(keys);
        self.with_intents(intents, writes)
    }

    /// Run `writes` with these besides those that there are.
    pub(super) fn with_intents<T>(&mut self, intents: Intents, writes: impl FnOnce(&mut Owner) -> T) -> T {
        let before = self.intents;
        let all = before.with(intents);
        if all == before {
            return writes(self);
        }
        self.set_intents(all);
        let result = writes(self);
        self.set_intents(before);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{run, Regions};
    use super::*;
    use crate::commands::latencies::Latencies;
    use shm::layout::policy::Policy;
    use shm::reader::moment::Moment;
    use shm::reader::{ShardReader, Unread};
    use std::os::fd::AsFd;
    use std::panic::{catch_unwind, AssertUnwindSafe};

    type Read = Result<Option<Vec<u8>>, Unread>;
    type Values<'a> = [Option<&'a [u8]>; 4];

    fn read(reader: &ShardReader, key: &[u8]) -> Read {
        reader.read(key, |map, glimpse| {
            let mut value = vec![0; glimpse.meta.value_bytes() as usize];
            map.read(glimpse.offset.at() + glimpse.meta.value_at(), &mut value);
            value
        })
    }

    fn has_intents(regions: &Regions) -> bool {
        let reader = regions.reader();
        reader.header(header::READER_FLAGS) != 0 || (0..8).any(|number| reader.header(header::INTENTS + number * WORD) != 0)
    }

    /// Of what a reader finds some is as before the command and some as after it.
    fn is_half(found: &[Read], before: &[Option<&[u8]>], after: &[Option<&[u8]>]) -> bool {
        let is_any = |wanted: &[Option<&[u8]>], other: &[Option<&[u8]>]| {
            let mut pairs = found.iter().zip(wanted.iter().zip(other));
            pairs.any(|(found, (wanted, other))| wanted != other && found.as_ref().is_ok_and(|found| found.as_deref() == *wanted))
        };
        is_any(before, after) && is_any(after, before)
    }

    const KEYS: [&[u8]; 4] = [b"a", b"b", b"c", b"d"];

    #[test]
    fn nobody_finds_half_of_a_command_whose_owner_was_killed() {
        let large = vec![b'x'; 40_000];
        let (old, new): (Option<&[u8]>, Option<&[u8]>) = (Some(b"old"), Some(b"new"));
        let commands: [(&[&[u8]], Values); 6] = [
            (
                &[b"MSET", b"a", b"new", b"b", b"new", b"c", b"new"],
                [new, new, new, Some(&large)],
            ),
            (
                &[b"MSET", b"a", b"longer", b"b", b"longer"],
                [Some(b"longer"), Some(b"longer"), old, Some(&large)],
            ),
            (&[b"DEL", b"a", b"b", b"a", b"d"], [None, None, old, None]),
            (&[b"RENAME", b"a", b"d"], [None, old, old, old]),
            (&[b"RENAME", b"d", b"a"], [Some(&large), old, old, None]),
            (&[b"FLUSHALL"], [None; 4]),
        ];
        let points = [
            FailPoint::LogPublished,
            FailPoint::GroupLogged,
            FailPoint::IntentsSet,
            FailPoint::ValueOverwritten,
            FailPoint::WordSwung,
            FailPoint::BucketEven,
            FailPoint::GroupHalfApplied,
            FailPoint::FlushEpoch,
            FailPoint::FlushBuckets,
            FailPoint::HeadWritten,
            FailPoint::Applied,
        ];
        let mut waited = 0;
        for ((command, after), point, passages) in commands
            .iter()
            .flat_map(|command| points.map(|point| (command, point)))
            .flat_map(|(command, point)| [0, 1, 2, 100].map(|passages| (command, point, passages)))
        {
            let regions = Regions::new();
            let mut owner = regions.create(16 << 20, 1 << 20, Policy::NoEviction);
            run(&mut owner, &[b"MSET", b"a", b"old", b"b", b"old", b"c", b"old", b"d", &large]);
            let before = [old, old, old, Some(&large[..])];
            shm::failpoint::arm(Some(point), passages);
            let is_killed = catch_unwind(AssertUnwindSafe(|| run(&mut owner, command))).is_err();
            drop(owner);
            let look = || KEYS.map(|key| read(&regions.reader(), key));
            let what = format!("{} {point:?} {passages}", String::from_utf8_lossy(command[0]));
            let found = look();
            waited += found.contains(&Err(Unread::Busy)) as u32;
            assert!(!is_half(&found, &before, after), "{what}: {found:?}");
            if is_killed {
                // Its successor is killed, too, while it redoes the log.
                shm::failpoint::arm(Some(point), 1);
                let _ = catch_unwind(AssertUnwindSafe(|| regions.attach()));
                assert!(!is_half(&look(), &before, after), "{what}, twice");
            }
            shm::failpoint::arm(None, 0);
            regions.attach().unwrap().verify().unwrap();
            assert!(!has_intents(&regions), "{what}");
            let found = look().map(Result::unwrap);
            let found = found.each_ref().map(Option::as_deref);
            assert!(found == before || found == *after, "{what}: {found:?}");
        }
        assert!(waited > 20, "readers had to wait {waited} times");
    }

    #[test]
    fn a_prepared_key_is_not_read_before_it_is_decided() {
        for commits in [true, false] {
            for is_killed in [true, false] {
                let regions = Regions::new();
                let mut owner = regions.create(16 << 20, 1 << 20, Policy::NoEviction);
                run(&mut owner, &[b"MSET", b"a", b"old", b"b", b"old"]);
                owner.set_time();
                let payload = b"\x91\x93\xa3SET\xa1a\xa3new";
                owner.prepare(payload, 0, 7, 1, &mut Latencies::default()).expect("a batch");
                let reader = regions.reader();
                assert_eq!(read(&reader, b"a"), Err(Unread::Busy));
                // With one hash seed in 512, both keys have the same intent.
                let is_shared = owner.intents_of([&b"b"[..]].into_iter()) == owner.intents;
                assert_eq!(read(&reader, b"b"), if is_shared { Err(Unread::Busy) } else { Ok(Some(b"old".to_vec())) });
                if is_killed {
                    drop(owner);
                    assert_eq!(read(&reader, b"a"), Err(Unread::Busy));
                    let (data, hints, log) = (regions.data.as_fd(), regions.hints.as_fd(), regions.log.as_fd());
                    Owner::attach_deciding(data, hints, log, commits).expect("a region");
                } else if commits {
                    owner.commit_prepared(&[]);
                } else {
                    owner.abandon_prepared();
                }
                let wanted: &[u8] = if commits { b"new" } else { b"old" };
                assert_eq!(read(&reader, b"a"), Ok(Some(wanted.to_vec())));
                assert!(!has_intents(&regions));
            }
        }
    }

    fn look<'a>(moment: &mut Moment<'a>, shard: &'a ShardReader, key: &[u8], again: Option<usize>) -> u64 {
        let length = moment.read(shard.route(), shard.hash(key), key, again, |_, glimpse| glimpse.meta.value_bytes());
        length.unwrap().unwrap_or(0)
    }

    #[test]
    fn what_changed_since_is_looked_at_again() {
        let regions = [Regions::new(), Regions::new()];
        let mut owners = regions
            .each_ref()
            .map(|one| one.create(16 << 20, 1 << 20, Policy::NoEviction));
        let shards = regions.each_ref().map(Regions::reader);
        let set = |owner: &mut Owner, value: &[u8]| run(owner, &[b"MSET", b"a", value, b"b", value]);
        for owner in &mut owners {
            set(owner, b"1");
        }
        let mut moment = Moment::with_capacity(3);
        assert_eq!(look(&mut moment, &shards[0], b"a", None), 1);
        assert_eq!(look(&mut moment, &shards[1], b"a", None), 1);
        set(&mut owners[0], b"22");
        assert_eq!(look(&mut moment, &shards[0], b"b", None), 2);
        assert_eq!(moment.changed(), Ok(vec![0]));
        assert_eq!(look(&mut moment, &shards[0], b"a", Some(0)), 2);
        assert_eq!(moment.changed(), Ok(vec![]));
        // All keys are gone at once, whatever their buckets say.
        run(&mut owners[1], &[b"FLUSHALL"]);
        assert_eq!(moment.changed(), Ok(vec![1]));
        assert_eq!(look(&mut moment, &shards[1], b"a", Some(1)), 0);
        // The index grows: other keys' buckets are of no interest.
        for number in 0..5000u32 {
            run(&mut owners[1], &[b"SET", &number.to_le_bytes(), b"x"]);
        }
        assert_eq!(look(&mut moment, &shards[1], b"a", Some(1)), 0);
        assert_eq!(moment.changed(), Ok(vec![]));
    }
}
