//! The table of functions: the counts of each memoized function and loader. The callers name a row after code, never after a key.
//! ```text
//! 0      8      16      24      32        40    48       56     240        248
//! | hash | hits | waits | loads | load µs | tag | length | name | last use | proof |
//! ```
//! Clients and workers of 0.3.0 use the same rows, and name theirs after keys. They never write `proof`, a copy of the name's hash,
//! so only a row that has it is reported. It also exposes a half-written name, and therefore no access needs an ordering.

use super::Caches;
use crate::clock::now_ms;
use crate::layout::WORD;
use crate::sync::Ordering::Relaxed;
use xxhash_rust::xxh3::xxh3_64;

const ROWS_AT: u64 = 16 << 10;
const ROW_BYTES: u64 = 256;
const TAG_AT: u64 = 40;
const LENGTH_AT: u64 = 48;
const NAME_AT: u64 = 56;
const USED_MS_AT: u64 = 240;
const PROOF_AT: u64 = 248;
const NAME_BYTES_MAX: usize = (USED_MS_AT - NAME_AT) as usize;
const ROWS: u64 = 256;
/// The row of the functions that find no room. Only 0.3.0 uses the 64 rows before it.
const OTHERS_AT: u64 = ROWS_AT + (ROWS + 64) * ROW_BYTES;
const PROBES_MAX: u64 = 32;
/// After so long without a use, a row may be given to another function.
const IDLE_MS_MIN: u64 = 3_600_000;
pub(super) const END: u64 = OTHERS_AT + ROW_BYTES;

/// Hits, waits, loads, microseconds of loading, and the hex digits of a memoized function's own tag as a number, or 0.
pub type Counts = [u64; 5];

fn hash_of(name: &[u8]) -> u64 {
    xxh3_64(name).max(1)
}

fn probes(hash: u64) -> impl Iterator<Item = u64> {
    (0..PROBES_MAX).map(move |probe| ROWS_AT + hash.wrapping_add(probe) % ROWS * ROW_BYTES)
}

impl Caches {
    /// None unless the row has a proof of its name.
    fn name_at<'a>(&self, at: u64, buffer: &'a mut [u8; NAME_BYTES_MAX]) -> Option<&'a [u8]> {
        let name = buffer.get_mut(..self.map.load(at + LENGTH_AT) as usize)?;
        self.map.read(at + NAME_AT, name);
        ([self.map.load(at), self.map.load(at + PROOF_AT)] == [hash_of(name); 2]).then_some(name)
    }

    /// A row of 0.3.0 has no time of its last use, and counts as idle for ever.
    fn idle_ms(&self, at: u64, now_ms: u64) -> u64 {
        if self.map.load(at + PROOF_AT) == self.map.load(at) {
            now_ms.abs_diff(self.map.load(at + USED_MS_AT))
        } else {
            u64::MAX
        }
    }

    /// The row with this hash, or else a free one. A row never becomes free again, so the search may end there.
    fn find_row(&self, hash: u64) -> Option<u64> {
        probes(hash).find(|&at| [0, hash].contains(&self.map.load(at)))
    }

    /// None if there is no room, or another function has just taken it.
    fn claim_row(&self, hash: u64, now_ms: u64) -> Option<u64> {
        let idlest = || probes(hash).max_by_key(|&at| self.idle_ms(at, now_ms));
        let at = self.find_row(hash).or_else(idlest)?;
        let former = self.map.load(at);
        if former == hash {
            return Some(at);
        }
        if former != 0 && self.idle_ms(at, now_ms) < IDLE_MS_MIN {
            return None;
        }
        match self.map.word(at).compare_exchange(former, hash, Relaxed, Relaxed) {
            Ok(0) => {}
            Ok(_) => (WORD..=LENGTH_AT)
                .step_by(WORD as usize)
                .for_each(|field| self.map.store(at + field, 0)),
            Err(winner) => return (winner == hash).then_some(at),
        }
        Some(at)
    }

    /// Add to a function's row. A long name loses its start.
    pub fn count(&self, name: &[u8], [amounts @ .., tag]: Counts) {
        let name = &name[name.len().saturating_sub(NAME_BYTES_MAX)..];
        let (hash, now_ms) = (hash_of(name), now_ms());
        let row = (!name.is_empty()).then(|| self.claim_row(hash, now_ms)).flatten();
        if let Some(at) = row {
            self.map.store(at + USED_MS_AT, now_ms);
            if self.name_at(at, &mut [0; NAME_BYTES_MAX]).is_none() {
                self.map.write(at + NAME_AT, name);
                self.map.store(at + LENGTH_AT, name.len() as u64);
                self.map.store(at + PROOF_AT, hash);
            }
            if tag != 0 {
                self.map.store(at + TAG_AT, tag);
            }
        }
        for (field, amount) in (1..).zip(amounts).filter(|&(_, amount)| amount != 0) {
            self.map
                .word(row.unwrap_or(OTHERS_AT) + field * WORD)
                .fetch_add(amount, Relaxed);
        }
    }

    /// The name, the counts and the idle milliseconds of each used row. The row of all others has no name, and is never idle.
    pub fn rows(&self) -> Vec<(Vec<u8>, Counts, u64)> {
        let counts = |at| [1, 2, 3, 4, 5].map(|field| self.map.load(at + field * WORD));
        let read = |at| {
            let name = self.name_at(at, &mut [0; NAME_BYTES_MAX])?.to_vec();
            // Two processes may have taken two idle rows for one name.
            (self.find_row(hash_of(&name)) == Some(at)).then(|| (name, counts(at), self.idle_ms(at, now_ms())))
        };
        let named = (0..ROWS).filter_map(|row| read(ROWS_AT + row * ROW_BYTES));
        let rows = named.chain([(Vec::new(), counts(OTHERS_AT), 0)]);
        rows.filter(|(_, counts, _)| *counts != [0; 5]).collect()
    }
}
