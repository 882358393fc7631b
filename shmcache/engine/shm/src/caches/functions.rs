//! The table of loads, by memoized function or key pattern. A row begins with the first load, and is never freed.
//! ```text
//! 0      8      16      24      32        40    48       56
//! | hash | hits | waits | loads | load µs | tag | length | name |
//! ```

use super::Caches;
use crate::layout::WORD;
use crate::reader::survey::shapes::{function_in, write_shape};
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use xxhash_rust::xxh3::xxh3_64;

const ROWS_AT: u64 = 16 << 10;
const ROW_BYTES: u64 = 256;
const NAME_AT: u64 = 56;
const LENGTH_AT: u64 = 48;
const TAG_AT: u64 = 40;
const NAME_BYTES_MAX: usize = (ROW_BYTES - NAME_AT) as usize;
/// Patterns have rows of their own, because keys that contain names can have any number of shapes.
const FUNCTIONS: u64 = 256;
const PATTERNS: u64 = 64;
/// The row of the loads that find no room.
const OTHERS: u64 = FUNCTIONS + PATTERNS;
const PROBES_MAX: u64 = 32;
pub(super) const END: u64 = ROWS_AT + (OTHERS + 1) * ROW_BYTES;

/// What a cache reports of a key.
#[derive(Clone, Copy, Default)]
pub struct Counts {
    pub hits: u64,
    pub misses: u64,
    pub waits: u64,
    pub loads: u64,
    pub load_us: u64,
    /// The hex digits of a memoized function's own tag, as a number; 0 for other loads.
    pub tag: u64,
}

impl From<[u64; 6]> for Counts {
    fn from([hits, misses, waits, loads, load_us, tag]: [u64; 6]) -> Counts {
        Counts {
            hits,
            misses,
            waits,
            loads,
            load_us,
            tag,
        }
    }
}

/// Without a last `separator` and so many hex digits.
fn without_digest(text: &[u8], separator: u8, digits: usize) -> &[u8] {
    match text.len().checked_sub(digits + 1).map(|at| text.split_at(at)) {
        Some((start, [first, rest @ ..])) if *first == separator && rest.iter().all(u8::is_ascii_hexdigit) => start,
        _ => text,
    }
}

/// The name of a key's row: `shop:app.price(*)` for a memoized function, else a pattern such as `shop:user:*`.
pub fn row_name(key: &[u8]) -> Vec<u8> {
    // The suffixes are those of `cache/loading/variants.py`, and of a function's further closures.
    let (key, mut name) = (without_digest(key, b'~', 32), Vec::with_capacity(64));
    match function_in(key) {
        Some((_, end)) => write_shape(&[without_digest(&key[..end], b'.', 12), b"()"].concat(), &mut name),
        None => write_shape(key, &mut name),
    }
    if let Some(at) = name.iter().rposition(|&byte| byte == b':').filter(|_| !name.contains(&b'*')) {
        name.splice(at + 1.., *b"*");
    }
    name.drain(..name.len().saturating_sub(NAME_BYTES_MAX));
    name
}

impl Caches {
    fn row_at(&self, name: &[u8], creates: bool) -> Option<u64> {
        let hash = xxh3_64(name).max(1);
        let (first, rows) = if name.ends_with(b"(*)") {
            (0, FUNCTIONS)
        } else {
            (FUNCTIONS, PATTERNS)
        };
        for at in (0..PROBES_MAX).map(|probe| ROWS_AT + (first + hash.wrapping_add(probe) % rows) * ROW_BYTES) {
            if creates {
                let _ = self.map.word(at).compare_exchange(0, hash, Relaxed, Relaxed);
            }
            match self.map.load(at) {
                0 => return None,
                found if found != hash => continue,
                _ if creates && self.map.load(at + LENGTH_AT) == 0 => {
                    self.map.write(at + NAME_AT, name);
                    self.map.word(at + LENGTH_AT).store(name.len() as u64, Release);
                    // pairs with `rows`
                }
                _ => {}
            }
            return Some(at);
        }
        creates.then_some(ROWS_AT + OTHERS * ROW_BYTES)
    }

    pub fn count(
        &self,
        key: &[u8],
        Counts {
            hits,
            waits,
            loads,
            load_us,
            tag,
            ..
        }: Counts,
    ) {
        let Some(at) = (hits | waits | loads != 0)
            .then(|| self.row_at(&row_name(key), waits | loads != 0))
            .flatten()
        else {
            return;
        };
        for (field, amount) in (1..).zip([hits, waits, loads, load_us]).filter(|&(_, amount)| amount != 0) {
            self.map.word(at + field * WORD).fetch_add(amount, Relaxed);
        }
        if tag != 0 {
            self.map.store(at + TAG_AT, tag);
        }
    }

    /// The name, hits, waits, loads, microseconds of loading and tag of each used row. The row of all others has no name.
    pub fn rows(&self) -> Vec<(Vec<u8>, [u64; 5])> {
        let read = |row| {
            let at = ROWS_AT + row * ROW_BYTES;
            let mut name = vec![0; (self.map.word(at + LENGTH_AT).load(Acquire) as usize).min(NAME_BYTES_MAX)];
            self.map.read(at + NAME_AT, &mut name);
            let counts = [1, 2, 3, 4, 5].map(|field| self.map.load(at + field * WORD));
            (name.is_empty() == (row == OTHERS) && counts != [0; 5]).then_some((name, counts))
        };
        (0..=OTHERS).filter_map(read).collect()
    }
}
