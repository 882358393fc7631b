//! RESP requests: the result does not depend on how the input is split, and a parsed request survives a round trip.
#![no_main]

use protocol::requests::{write_request, Parser};

type Requests = Vec<Vec<Vec<u8>>>;

fn parse(data: &[u8], step: usize, needs_login: bool) -> (Requests, Option<String>) {
    let (mut parser, mut at, mut requests) = (Parser::default(), 0, Vec::new());
    for end in (0..data.len()).step_by(step).map(|begin| data.len().min(begin + step)) {
        loop {
            match parser.parse(&data[at..end], needs_login) {
                Ok(Some(bytes)) => {
                    assert!(bytes > 0 && bytes >= parser.expected_bytes());
                    requests.push(parser.words(&data[at..end]).iter().map(|word| word.to_vec()).collect());
                    at += bytes;
                    parser.reset();
                }
                Ok(None) => break,
                Err(error) => {
                    assert!(!error.contains(['\r', '\n']));
                    return (requests, Some(error));
                }
            }
        }
    }
    (requests, None)
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let [options, data @ ..] = input else { return };
    let needs_login = options & 1 == 1;
    let whole = parse(data, input.len(), needs_login);
    assert_eq!(parse(data, 1 + usize::from(options >> 1), needs_login), whole);
    let mut written = Vec::new();
    for words in &whole.0 {
        write_request(&words.iter().map(Vec::as_slice).collect::<Vec<_>>(), &mut written);
    }
    assert_eq!(parse(&written, written.len() + 1, false), (whole.0, None));
});
