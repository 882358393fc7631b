//! Lookups of a reader while the owner or the agent changes what they read.

use crate::owner::testing::{run, Regions};
use shm::layout::policy::Policy;
use shm::reader::moment::Moment;
use shm::reader::Unread;
use shm::served::{ServedSlots, SERVED_SERIAL_AT, SERVED_SLOTS_AT};
use shm::slots::SlotSet;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;

#[test]
fn a_length_is_not_returned_once_its_entry_may_have_been_freed() {
    let regions = Regions::new();
    let mut owner = regions.create(16 << 20, 1 << 20, Policy::NoEviction);
    run(&mut owner, &[b"SET", b"key", b"value"]);
    let reader = regions.reader();
    let (lookup, state) = (reader.enter(), reader.state());
    let reading = lookup.begin_reading(state, state.bucket_of(reader.hash(b"key"))).unwrap();
    let (glimpse, word_at) = reading.search(|_| true, |_, _| true).unwrap().unwrap();
    run(&mut owner, &[b"DEL", b"key"]);
    assert!(reading.glimpse(word_at, glimpse.offset).is_err());
}

#[test]
fn a_lookup_fails_if_its_slot_may_have_left_and_come_back() {
    let (regions, unused) = (Regions::new(), Regions::new());
    let cluster = std::fs::File::from(unused.data.as_fd().try_clone_to_owned().unwrap());
    let set_serial = |serial: u64| cluster.write_all_at(&serial.to_le_bytes(), SERVED_SERIAL_AT).unwrap();
    cluster.write_all_at(SlotSet::all().bytes(), SERVED_SLOTS_AT).unwrap();
    let mut owner = regions.create(16 << 20, 1 << 20, Policy::NoEviction);
    run(&mut owner, &[b"SET", b"key", b"v"]);
    let mut reader = regions.reader();
    reader.set_served(ServedSlots::map(cluster.as_fd()).unwrap());
    assert_eq!(reader.read(b"key", |_, _| set_serial(2)), Err(Unread::Busy));
    assert_eq!(reader.read(b"key", |_, _| set_serial(6)), Err(Unread::Busy));
    let mut moment = Moment::default();
    assert_eq!(
        moment.read(reader.route(), reader.hash(b"missing"), b"missing", None, |_, _| ()),
        Ok(None)
    );
    assert_eq!(moment.changed(), Ok(vec![]));
    set_serial(10);
    assert_eq!(moment.changed(), Ok(vec![0]));
}
