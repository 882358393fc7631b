//! RDB files: the result does not depend on how the input is split, and each key comes with a valid payload.
#![no_main]

use fuzz::ROOM_BYTES;
use worker::rdb::file::{Damage, DumpFile, Found};
use worker::rdb::Payload;

fn parse(data: &[u8], step: usize) -> (Vec<Found>, Result<u64, Damage>) {
    let (mut file, mut pieces, mut all) = (DumpFile::default(), data.chunks(step), Vec::new());
    while !file.is_done() {
        match file.next(ROOM_BYTES) {
            Ok(Some(found)) => all.push(found),
            Ok(None) => file.feed(pieces.next().unwrap_or_default()),
            Err(damage) => return (all, Err(damage)),
        }
    }
    (all, Ok(file.rest().0))
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let [step, data @ ..] = input else { return };
    let whole = parse(data, input.len());
    assert_eq!(parse(data, 1 + usize::from(*step)), whole);
    for found in whole.0 {
        if let Found::Key {
            payload: Ok((kind, payload)),
            ..
        } = found
        {
            let payload = Payload::open(&payload, ROOM_BYTES).expect("a correct checksum");
            assert_eq!(payload.kind, kind);
            payload.visit(&mut |_, _, _| Ok(())).expect("the value that the file had");
        }
    }
});
