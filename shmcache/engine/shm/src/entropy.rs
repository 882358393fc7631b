//! Random numbers from the kernel, for seeds and ids.
//!
//! Workers are forked from the supervisor. `RandomState` keeps its keys in a thread-local that a fork copies, so
//! all workers would draw the same numbers from it. Nothing that must differ between processes may come from there.

use std::cell::Cell;

thread_local! {
    static COUNTER: Cell<Option<u64>> = const { Cell::new(None) };
}

/// For simulations: this thread's numbers follow from the seed. None: they come from the kernel again.
pub fn seed(seed: Option<u64>) {
    COUNTER.set(seed);
}

/// 64 random bits. Each call is a system call.
#[allow(unsafe_code)]
pub fn random_u64() -> u64 {
    unsafe extern "C" {
        // glibc, musl and macOS all have it, but the crate libc does not declare it for musl.
        fn getentropy(buffer: *mut libc::c_void, length: usize) -> libc::c_int;
    }
    if let Some(counter) = COUNTER.get() {
        COUNTER.set(Some(counter.wrapping_add(1)));
        return xxhash_rust::xxh3::xxh3_64(&counter.to_le_bytes());
    }
    let mut bytes = [0u8; 8];
    // SAFETY: the call writes `bytes.len()` bytes to the buffer. It is not interrupted by signals.
    let result = unsafe { getentropy(bytes.as_mut_ptr().cast(), bytes.len()) };
    assert!(result == 0, "getentropy failed: {}", std::io::Error::last_os_error());
    u64::from_le_bytes(bytes)
}
