//! A line: the memory that one local client shares with one shard's owner (`lines/`).
//!
//! ```text
//! 0        64           320         576      4096             4096 + size of a ring
//! | header | requests … | replies … |        | request ring   | reply ring        |
//!
//! requests, replies: a cache line each for
//!   HEAD          bytes written since the line began; the writer's
//!   TAIL          bytes taken; the reader's
//!   DATA_WAITED   1: the reader sleeps until there is something
//!   SPACE_WAITED  1: the writer sleeps until there is room
//!
//! frame in a ring: one word with the payload's bytes, 24 bytes of header (docs/internals/protocol.md), the payload, zeros up to a word
//! ```
//! It is never opened a second time: a worker or a client that begins anew begins a new line.

pub const MAGIC: u64 = 0;
pub const LAYOUT_VERSION: u64 = 8;
/// The owner's. 1: no lease ends with this line, so its client may close it.
pub const HAS_NO_LEASES: u64 = 16;
/// The client's. 1: it has closed the line and lives on, so its permits wait for a renewal through another line.
pub const KEEPS_PERMITS: u64 = 24;
/// The owner's. No PARK frame with a larger request id has written anything, even if the owner is killed.
pub const PARK_WROTE: u64 = 32;
/// The client's. The owner refuses commands whose reply would be larger. 0 = whatever fits into a message.
pub const REPLY_BYTES_MAX: u64 = 40;

/// The two rings' control words.
pub const REQUESTS: u64 = 64;
pub const REPLIES: u64 = 320;
pub const HEAD: u64 = 0;
pub const TAIL: u64 = 64;
pub const DATA_WAITED: u64 = 128;
pub const SPACE_WAITED: u64 = 192;

pub const RINGS_AT: u64 = 4096;
/// Size of each ring: of a line for single requests, and of one for processes that speak for many. Larger messages go through in pieces.
pub const RING_BYTES: u64 = 32 << 10;
pub const LARGE_RING_BYTES: u64 = 256 << 10;

/// Size of a line with such rings.
pub const fn line_bytes(ring_bytes: u64) -> u64 {
    RINGS_AT + 2 * ring_bytes
}

/// The reverse. None: no line has this size.
pub fn ring_bytes(line_bytes: u64) -> Option<u64> {
    [RING_BYTES, LARGE_RING_BYTES]
        .into_iter()
        .find(|&bytes| self::line_bytes(bytes) == line_bytes)
}

pub const FRAME_HEADER_BYTES: usize = 24;

const _: () = {
    assert!(
        RING_BYTES.is_power_of_two()
            && LARGE_RING_BYTES.is_power_of_two()
            && RINGS_AT.is_multiple_of(super::PAGE_BYTES)
    );
    assert!(REQUESTS + SPACE_WAITED < REPLIES && REPLIES + SPACE_WAITED < RINGS_AT);
};
