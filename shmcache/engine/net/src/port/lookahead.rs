//! Looking ahead in a client's input for the keys of its next reads, in order to prefetch them.
//!
//! It has a parser of its own and changes nothing. So a wrong guess, such as a key after SELECT, only wastes a prefetch.

use super::rows;
use protocol::requests::Parser;
use reads::shards::Shards;
use shm::databases;
use shm::reader::prefetch::{prefetch, KEYS_AHEAD};
use smallvec::SmallVec;

/// A longer request ends the search, which is therefore cheap whatever the client sends.
const REQUEST_BYTES_MAX: usize = 512;

/// Prefetch the keys of the single-key reads that `input` begins with. Returns the bytes of those requests.
pub fn look_ahead(reader: &Shards, parser: &mut Parser, input: &[u8], database: u8) -> usize {
    let mut keys = SmallVec::<_, KEYS_AHEAD>::new();
    let bytes = scan(parser, input, |key| {
        let shard = reader.shard_of(key).shard;
        let hash = match database {
            0 => shard.hash(key),
            _ => {
                let mut stored = SmallVec::<u8, 128>::from(databases::prefix(database));
                stored.extend_from_slice_copy(key);
                shard.hash(&stored)
            }
        };
        keys.push((shard, hash));
    });
    prefetch(keys.iter().copied());
    bytes
}

/// Visit the keys of up to `KEYS_AHEAD` single-key reads at the start of `input`, and return their bytes.
#[inline]
fn scan(parser: &mut Parser, input: &[u8], mut visit: impl FnMut(&[u8])) -> usize {
    let mut rest = input;
    for _ in 0..KEYS_AHEAD {
        parser.reset();
        match parser.parse(&rest[..rest.len().min(REQUEST_BYTES_MAX)], false) {
            Ok(Some(bytes)) if rows::is_read(parser.name(rest), parser.count()) => {
                visit(parser.word(rest, 1));
                rest = &rest[bytes..];
            }
            _ => break,
        }
    }
    input.len() - rest.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use protocol::requests::write_request;

    #[test]
    fn corrupt_input_yields_only_the_keys_that_a_connection_would_parse() {
        let (mut seed, mut parser, mut total) = (7u64, Parser::default(), 0);
        let mut random = |below: usize| {
            seed = seed.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            (seed >> 33) as usize % below
        };
        for _ in 0..20_000 {
            let mut input = Vec::new();
            for _ in 0..1 + random(8) {
                let key: Vec<u8> = (0..1 << random(10)).map(|_| b"*$\r\n\"1-k"[random(8)]).collect();
                match random(12) {
                    0 => input.extend_from_slice(b"get 'inline'\r\n"),
                    1 => write_request(&[&b"GET"[..]][..random(2)], &mut input),
                    2 => write_request(&[b"DEL", &key], &mut input),
                    _ => write_request(&[b"GET", &key], &mut input),
                }
            }
            for _ in 0..random(3) {
                let at = random(input.len());
                input[at] = b"*$\r\n9-\0\xff"[random(8)];
            }
            input.truncate(random(2 * input.len()));
            let mut rest = &input[..];
            let bytes = scan(&mut parser, &input, |key| {
                let mut own = Parser::default();
                let bytes = own.parse(rest, false).unwrap().unwrap();
                assert!(own.name(rest).eq_ignore_ascii_case(b"GET") && own.words(rest)[1] == key);
                (rest, total) = (&rest[bytes..], total + 1);
            });
            assert_eq!(bytes, input.len() - rest.len());
        }
        assert!(total > 10_000);
    }
}
