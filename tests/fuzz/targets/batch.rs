//! Batches: a parsed batch is one msgpack value, survives a round trip, and has its keys among its arguments.
#![no_main]

use protocol::decode::{Batch, Decoder};
use protocol::lines::Header;
use protocol::{bundle, resolve};

fn check(payload: &[u8], is_transaction: bool) {
    let value = Decoder { data: payload, at: 0 }.value();
    let Ok(batch) = Batch::parse(payload, is_transaction) else {
        return;
    };
    assert_eq!(value, Ok(payload));
    let commands: Vec<_> = (0..batch.count()).map(|number| batch.args(number)).collect();
    let written = fuzz::batch_of(&commands.iter().map(|args| &args[..]).collect::<Vec<_>>());
    let again = Batch::parse(&written, is_transaction).expect("a valid batch");
    let mut moved = Batch::parse(payload, is_transaction).expect("a valid batch").detached();
    moved.adopt([b"header", payload].concat(), 6);
    for (number, args) in commands.iter().enumerate() {
        assert!(again.args(number) == *args && moved.args(number) == *args);
        assert_eq!(moved.requester(number), batch.requester(number));
        assert_eq!(moved.has_text_name(number), batch.has_text_name(number));
        if let Ok(spec) = resolve(args) {
            let mut positions = spec.key_positions(args).chain(spec.key_rule().patterns(&args[..]));
            assert!(positions.all(|at| (1..args.len()).contains(&at)));
        }
    }
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let [options, payload @ ..] = input else { return };
    check(payload, options & 1 == 1);
    let mut header = Header::default();
    header[2] = options >> 1;
    for (_, part) in bundle::parts(&header, payload).into_iter().flatten() {
        check(part, false);
    }
});
