//! The private buffers of channels. A host has a channel for each pair of client and worker, and most are idle.
//!
//! So an empty buffer keeps little memory. Each thread keeps one large buffer for all its channels: the allocator of a
//! client would return that memory to the kernel, and every large frame would cause page faults.

use std::cell::Cell;

/// The most that an empty buffer keeps.
const KEPT_BYTES: usize = 8 << 10;
/// The most that a thread keeps.
const SPARE_BYTES: usize = 1 << 20;

thread_local! {
    /// Always empty.
    static SPARE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// The most that a buffer keeps if its thread has one for each of so many shards.
pub fn kept_per_shard(shards: usize) -> usize {
    KEPT_BYTES.max(SPARE_BYTES / 2 / shards)
}

#[inline]
pub fn empty(buffer: &mut Vec<u8>) {
    buffer.clear();
    if buffer.capacity() > KEPT_BYTES {
        offer(std::mem::take(buffer));
    }
}

/// Make room for `bytes` more.
#[inline]
pub fn reserve(buffer: &mut Vec<u8>, bytes: usize) {
    if buffer.len() + bytes > buffer.capacity().max(KEPT_BYTES) {
        return grow(buffer, bytes);
    }
    buffer.reserve(bytes);
}

#[inline(never)]
fn grow(buffer: &mut Vec<u8>, bytes: usize) {
    take_spare(buffer);
    buffer.reserve(bytes);
    shm::system::prefer_huge_pages(&mut buffer.spare_capacity_mut()[..bytes]);
}

fn take_spare(buffer: &mut Vec<u8>) {
    // A C program may call libshmcache while it exits, after the thread's variables are gone.
    let _ = SPARE.try_with(|kept| {
        let mut spare = kept.take();
        if spare.capacity() > buffer.capacity() {
            spare.append(buffer);
            *buffer = spare;
        } else {
            kept.set(spare);
        }
    });
}

/// The thread keeps the larger of this empty buffer and its spare.
fn offer(mut buffer: Vec<u8>) {
    buffer.shrink_to(SPARE_BYTES);
    SPARE.set(std::cmp::max_by_key(buffer, SPARE.take(), Vec::capacity));
}
