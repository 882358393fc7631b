//! RESTORE payloads without their checksum: an accepted value survives DUMP and RESTORE, and commands work on it.
#![no_main]

use fuzz::{Shard, ROOM_BYTES};
use worker::rdb::{crc64::crc64, libraries, Payload};

type Elements = Vec<(Vec<u8>, Vec<u8>, u64)>;

/// Sorted by name, which keeps the order of a list.
fn elements(payload: &[u8]) -> Result<Elements, protocol::Fail> {
    let (payload, mut found) = (Payload::open(payload, ROOM_BYTES)?, Elements::new());
    if payload.kind.is_collection() {
        payload.visit(&mut |name, value, deadline| {
            found.push((name.into(), value.into(), deadline));
            Ok(())
        })?;
    } else {
        found.push((Vec::new(), payload.string()?.into(), 0));
    }
    found.sort_by(|one, other| one.0.cmp(&other.0));
    Ok(found)
}

fn check(payload: &[u8]) {
    let _ = libraries(payload, ROOM_BYTES);
    // A shard costs far more than the parser.
    if elements(payload).is_err() {
        return;
    }
    let mut shard = Shard::empty();
    if shard.run(&[b"RESTORE", b"first", b"0", payload]).is_ok() {
        let dump = shard.run(&[b"DUMP", b"first"]).expect("a payload or nil");
        if !dump.is_empty() {
            match shard.run(&[b"RESTORE", b"second", b"0", &dump]) {
                Ok(_) => assert_eq!(elements(&shard.run(&[b"DUMP", b"second"]).unwrap()), elements(&dump)),
                Err(message) => assert!(message.contains("memory"), "{message}"),
            }
        }
        let _ = shard.run(&[b"RESTORE", b"second", b"0", payload, b"APPEND"]);
        shard.exercise(b"first");
        shard.exercise(b"second");
    }
    shard.verify();
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    match input {
        [b'R', redis @ ..] => check(&[redis, &crc64(0, redis).to_le_bytes()].concat()),
        [b'F', former @ ..] => check(&[former, &crc32c::crc32c(former).to_le_bytes()].concat()),
        _ => {}
    }
});
