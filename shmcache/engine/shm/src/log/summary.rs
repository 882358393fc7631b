//! A shard's statistics for INFO, which the gateway reads without a request to the worker.
//!
//! They are words in the header of the write log, because the other regions' headers are full. A worker of an earlier
//! release leaves them alone, so they count only while their generation is the shard's.
//!
//! ```text
//! log::SUMMARY_AT:  | generation | GAUGES | OF_TICKS | OF_SCRIPTS | COUNTS |
//! ```

use crate::layout::{log, WORD};
use crate::memory::SharedMap;

/// Consecutive words, with the names of the control call `stats`. Their places are a format.
pub struct Words<const COUNT: usize> {
    at: u64,
    pub names: [&'static str; COUNT],
}

pub const GENERATION: Words<1> = Words {
    at: log::SUMMARY_AT,
    names: ["generation"],
};
/// Stored before each reply.
pub const GAUGES: Words<12> = GENERATION.then([
    "keys",
    "expires",
    "used_bytes",
    "peak_bytes",
    "heap_used_bytes",
    "heap_committed_bytes",
    "heap_free_page_bytes",
    "index_bytes",
    "hits",
    "misses",
    "expired",
    "evicted",
]);
/// `mean_deadline_ms` is a Unix time, so that it stays right while the worker sleeps; 0: no key had a TTL.
pub const OF_TICKS: Words<4> = GAUGES.then(["hints_bytes", "cpu_user_ms", "cpu_system_ms", "mean_deadline_ms"]);
pub const OF_SCRIPTS: Words<5> = OF_TICKS.then(["scripts", "script_bytes", "functions", "libraries", "lua_bytes"]);
/// Stored with the gauges. A new worker continues them.
pub const COUNTS: Words<2> = OF_SCRIPTS.then(["expired_subkeys", "script_calls"]);

const _: () = assert!(COUNTS.then([]).at <= log::RING_AT);

impl<const COUNT: usize> Words<COUNT> {
    const fn then<const NEXT: usize>(&self, names: [&'static str; NEXT]) -> Words<NEXT> {
        Words {
            at: self.at + COUNT as u64 * WORD,
            names,
        }
    }

    #[inline(always)]
    pub fn store(&self, header: &SharedMap, values: [u64; COUNT]) {
        header.store_words(self.at, values);
    }

    pub fn load(&self, header: &SharedMap) -> [u64; COUNT] {
        std::array::from_fn(|number| header.load(self.at + number as u64 * WORD))
    }
}
