//! Random numbers from the kernel, for seeds and ids.
//!
//! Workers are forked from the supervisor. `RandomState` keeps its keys in a thread-local that a fork copies, so
//! all workers would draw the same numbers from it. Nothing that must differ between processes may come from there.

use std::io::{Error, ErrorKind};

/// 64 random bits. Each call is a system call.
#[allow(unsafe_code)]
pub fn random_u64() -> u64 {
    let mut bytes = [0u8; 8];
    loop {
        // SAFETY: the kernel writes at most `bytes.len()` bytes to the buffer, which outlives the call.
        // The raw system call also works with C libraries that have no wrapper for it.
        let written = unsafe { libc::syscall(libc::SYS_getrandom, bytes.as_mut_ptr(), bytes.len(), 0) };
        if written == bytes.len() as libc::c_long {
            return u64::from_le_bytes(bytes);
        }
        let error = Error::last_os_error();
        assert!(error.kind() == ErrorKind::Interrupted, "getrandom failed: {error}");
    }
}
