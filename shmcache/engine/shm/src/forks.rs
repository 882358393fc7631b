//! Counts of this process's forks, kept by the C library: they include forks that bypass Python's hooks.
#![allow(unsafe_code)]

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::OnceLock;

static COUNT: AtomicU64 = AtomicU64::new(0);
static DEPTH: AtomicU64 = AtomicU64::new(0);

/// Start counting. False if the C library cannot.
pub fn watch() -> bool {
    extern "C" fn before() {
        COUNT.fetch_add(1, Ordering::SeqCst);
    }
    extern "C" fn in_child() {
        DEPTH.fetch_add(1, Ordering::SeqCst);
    }
    static IS_WATCHING: OnceLock<bool> = OnceLock::new();
    // SAFETY: the handlers only add to an atomic, and Python never unloads this library.
    *IS_WATCHING.get_or_init(|| unsafe { libc::pthread_atfork(Some(before), None, Some(in_child)) } == 0)
}

/// Changes at a fork, in parent and child.
pub fn count() -> u64 {
    COUNT.load(Ordering::SeqCst)
}

/// Changes at a fork, only in the child.
#[inline(always)]
pub fn depth() -> u64 {
    DEPTH.load(Ordering::Relaxed)
}
