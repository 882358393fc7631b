//! Log records that have a correct checksum, but that no worker writes.

use crate::owner::testing::Regions;
use crate::owner::ApplyError;
use shm::layout::policy::Policy;
use shm::layout::Kind;
use shm::log::record::{Effect, Record};

#[test]
fn an_element_under_an_ordinary_key_is_corrupt() {
    use Kind::*;
    let regions = Regions::new();
    let mut owner = regions.create(4 << 20, 1 << 20, Policy::NoEviction);
    for kind in [HashPart, ListPart, SetPart, ZsetPart, StreamPart, ListChunk] {
        let record = Record {
            effect: Effect::Set,
            kind,
            stamp: 1,
            ..Record::deletion(b"key")
        };
        let mut data = Vec::new();
        record.encode(&mut data);
        assert!(matches!(owner.apply(&data), Err(ApplyError::Corrupt(0, _))), "{kind:?}");
        assert_eq!(owner.verify(), Ok(0));
    }
}

#[test]
fn a_stamp_that_would_overflow_the_clock_is_corrupt() {
    let regions = Regions::new();
    let mut owner = regions.create(4 << 20, 1 << 20, Policy::NoEviction);
    let data = crate::owner::testing::set_record(b"key", b"value", u64::MAX);
    assert!(matches!(owner.apply(&data), Err(ApplyError::Corrupt(0, _))));
    assert!(owner.last_stamp() < 1 << 63);
}
