//! The blocks of AOF segments and snapshots: a header survives a round trip, and joined blocks have the same records.
#![no_main]

use shm::log::block::{crc32, Head, CHECKED_FROM, HEAD_BYTES};
use shm::log::segment::{SegmentCursor, SegmentError, Track};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;

const FILE_ID: &[u8] = b"0123456789abcdef";

/// The wanted bytes and the end of the last whole round, or the damage.
fn read(file: &File, tracks: &BTreeMap<u32, Track>, may_join: bool) -> Result<(Vec<u8>, u64), (u64, String)> {
    let mut cursor = SegmentCursor::new(file.try_clone().unwrap(), FILE_ID, 0, tracks.clone()).unwrap();
    let (mut all, mut stored) = (Vec::new(), Vec::new());
    loop {
        match cursor.read(&mut stored, may_join) {
            Ok(Some((_, head))) => assert_eq!(head.stored_bytes as usize, stored.len()),
            Ok(None) => return Ok((all, cursor.whole.end)),
            Err(SegmentError::Damaged(offset, what)) => return Err((offset, what)),
            Err(SegmentError::Io(error)) => panic!("{error}"),
        }
        all.extend(&stored);
    }
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let [wanted, data @ ..] = input else { return };
    let (mut data, mut at, mut tracks) = (data.to_vec(), 0, BTreeMap::new());
    while let Ok(head) = Head::parse(&data[at..]) {
        assert_eq!(head.to_bytes(), data[at..at + HEAD_BYTES]);
        let Some(block) = data[at..].get_mut(..HEAD_BYTES + head.stored_bytes as usize) else {
            break;
        };
        // A checksum of zero stays wrong.
        if head.checksum != 0 {
            let checksum = crc32(&block[CHECKED_FROM..], crc32(FILE_ID, 0));
            block[4..8].copy_from_slice(&checksum.to_le_bytes());
        }
        if head.shard < 8 {
            let (position, wanted_from) = (head.from_position, (wanted >> head.shard & 1 == 1).then_some(head.first_seq));
            tracks.entry(head.shard).or_insert(Track { position, wanted_from });
        }
        at += block.len();
    }
    let mut file = File::from(shm::testing::memory());
    file.write_all(&data).unwrap();
    assert_eq!(read(&file, &tracks, true), read(&file, &tracks, false));
});
