//! libshmcache: the C interface of `permits::handle`. `shmcache/library/include/shmcache.h` is its documentation.
//!
//! # Safety
//! In all functions, a handle is null or one of `shmcache_open` that no other thread uses meanwhile. Any other pointer is null
//! or valid for its type, or for the length that follows it.
#![allow(unsafe_code, clippy::missing_safety_doc)]

use permits::handle::{Handle, GREETING};
use std::ffi::{c_char, c_int};
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::sync::Once;

#[repr(C)]
pub struct Stats {
    local: u64,
    sent: u64,
    reason: *const c_char,
}

/// `otherwise` is the result for a null handle and after a panic, which must not unwind into C.
#[inline]
fn with<T>(handle: Option<&mut Handle>, otherwise: T, work: impl FnOnce(&mut Handle) -> T) -> T {
    let result = handle.and_then(|handle| catch_unwind(AssertUnwindSafe(|| work(handle))).ok());
    result.unwrap_or(otherwise)
}

#[inline]
unsafe fn bytes<'a>(data: *const c_char, length: usize) -> &'a [u8] {
    match data.is_null() {
        true => &[],
        // SAFETY: the caller's promise above.
        false => unsafe { std::slice::from_raw_parts(data.cast(), length) },
    }
}

#[unsafe(no_mangle)]
pub extern "C" fn shmcache_open() -> Box<Handle> {
    // The standard error is the program's. The hook is this library's alone, and `shmcache_stats` reports the failure.
    static QUIET: Once = Once::new();
    QUIET.call_once(|| std::panic::set_hook(Box::new(|_| {})));
    Box::default()
}

#[unsafe(no_mangle)]
pub extern "C" fn shmcache_close(handle: Option<Box<Handle>>) {
    let _ = catch_unwind(AssertUnwindSafe(|| drop(handle)));
}

#[unsafe(no_mangle)]
pub extern "C" fn shmcache_greeting(length: Option<&mut usize>) -> *const c_char {
    length.into_iter().for_each(|length| *length = GREETING.len());
    GREETING.as_ptr().cast()
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn shmcache_attach(handle: Option<&mut Handle>, line: *const c_char, length: usize) -> c_int {
    // SAFETY: the caller's promise above.
    let line = unsafe { bytes(line, length) };
    with(handle, false, |handle| handle.attach(line)).into()
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn shmcache_offer(handle: Option<&mut Handle>, requests: *const c_char, length: usize) -> usize {
    // SAFETY: the caller's promise above.
    let requests = unsafe { bytes(requests, length) };
    with(handle, 0, |handle| handle.offer(requests))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn shmcache_take(handle: Option<&mut Handle>, buffer: *mut c_char, room: usize) -> usize {
    // SAFETY: `take` lends at most `room` bytes of its own memory. The buffer may be uninitialised, so it is no slice.
    let copy = |replies: &[u8]| unsafe { std::ptr::copy_nonoverlapping(replies.as_ptr(), buffer.cast(), replies.len()) };
    with(handle.filter(|_| !buffer.is_null()), 0, |handle| handle.take(room, copy))
}

#[unsafe(no_mangle)]
pub extern "C" fn shmcache_sent(handle: Option<&mut Handle>, length: usize) {
    with(handle, (), |handle| handle.sent(length))
}

#[unsafe(no_mangle)]
pub extern "C" fn shmcache_received(handle: Option<&mut Handle>, length: usize) {
    with(handle, (), |handle| handle.received(length))
}

#[unsafe(no_mangle)]
pub extern "C" fn shmcache_is_alive(handle: Option<&mut Handle>) -> c_int {
    with(handle, false, |handle| handle.is_alive()).into()
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn shmcache_get(
    handle: Option<&mut Handle>,
    key: *const c_char,
    key_length: usize,
    value: Option<&mut *const c_char>,
    value_length: Option<&mut usize>,
) -> c_int {
    let (Some(value), Some(value_length), false) = (value, value_length, key.is_null()) else {
        return 0;
    };
    // SAFETY: the caller's promise above.
    let key = unsafe { bytes(key, key_length) };
    let get = |handle: &mut Handle| {
        let found = handle.get(key)?;
        (*value, *value_length) = found.map_or((std::ptr::null(), 0), |found| (found.as_ptr().cast(), found.len()));
        Some(())
    };
    with(handle, None, get).is_some().into()
}

#[unsafe(no_mangle)]
pub extern "C" fn shmcache_stats(handle: Option<&mut Handle>) -> Stats {
    let stats = with(handle, Default::default(), |handle| handle.stats());
    Stats {
        local: stats.local,
        sent: stats.sent,
        reason: stats.reason.map_or(c"", |reason| reason.text()).as_ptr(),
    }
}
