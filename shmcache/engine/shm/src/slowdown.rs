//! Lets a test slow or hold an owner's background work, so that a small shard has unfinished work for as long as a large one.
//!
//! Always compiled in, like the fail points. The test's file has a little-endian u64 for each kind of work: the least time
//! between two slices, in milliseconds.

use crate::clock::monotonic_us;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::Mutex;

#[derive(Clone, Copy)]
pub enum Work {
    Walk,
    Expiry,
    MemoryMove,
    Eviction,
    Freeing,
    Compaction,
    IndexGrowth,
}

/// In the order of `Work`.
pub const WORK_NAMES: [&str; 7] = [
    "walk",
    "expiry",
    "memory move",
    "eviction",
    "freeing",
    "compaction",
    "index growth",
];

struct Pauses {
    file: File,
    last_us: [u64; WORK_NAMES.len()],
}

static IS_ON: AtomicBool = AtomicBool::new(false);
static PAUSES: Mutex<Option<Pauses>> = Mutex::new(None);

/// All owners of this process obey the file from now on.
pub fn obey(file: Option<File>) {
    IS_ON.store(file.is_some(), Relaxed);
    let last_us = [monotonic_us(); WORK_NAMES.len()];
    *PAUSES.lock().expect("no holder panics") = file.map(|file| Pauses { file, last_us });
}

/// Whether a slice of this work may run now.
#[inline]
pub fn allows(work: Work) -> bool {
    !IS_ON.load(Relaxed) || is_due(work as usize)
}

#[cold]
fn is_due(work: usize) -> bool {
    let mut pauses = PAUSES.lock().expect("no holder panics");
    let Some(Pauses { file, last_us }) = pauses.as_mut() else {
        return true;
    };
    let (mut word, now_us) = ([0; 8], monotonic_us());
    let pause_ms = file
        .read_exact_at(&mut word, 8 * work as u64)
        .map_or(0, |()| u64::from_le_bytes(word));
    let is_due = (now_us - last_us[work]) / 1000 >= pause_ms;
    if is_due {
        last_us[work] = now_us;
    }
    is_due
}
