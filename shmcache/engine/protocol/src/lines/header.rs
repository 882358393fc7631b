//! Fields of a frame's header (docs/internals/protocol.md): those that the engine sets or looks at.

pub const VERSION: u8 = 2;
pub const SLOT_MAX: u16 = 16_383;

// Flags.
pub const TRANSACTION: u8 = 1;
pub const READ_ONLY: u8 = 2;
pub const CONTROL: u8 = 4;
pub const ERROR: u8 = 8;
pub const OPTIONS: u8 = 16;
pub const HOST_CLOCK: u8 = 32;
pub const FORWARDED: u8 = 64;
pub const SCRIPTS: u8 = 128;
/// In a request of a session: the client has the replies to all its earlier requests.
pub const CAUGHT_UP: u8 = 8;
/// In a request: tell whether all its scripts can only touch their declared keys. A reply says so with SCRIPTS.
pub const ASKS_CONFINED: u8 = 64;
/// In a reply with SCRIPTS: none of those scripts can push (`pushes.rs`).
pub const NO_PUSHES: u8 = 2;
/// Those with which the engine can answer a request.
pub const PLAIN: u8 = TRANSACTION | READ_ONLY | OPTIONS | HOST_CLOCK | SCRIPTS | ASKS_CONFINED;

pub fn slot(header: &super::Header) -> u16 {
    u16::from_le_bytes([header[2], header[3]])
}

/// Or a plan tag.
pub fn epoch(header: &super::Header) -> u32 {
    u32::from_le_bytes(*header[4..].first_chunk().expect("four bytes"))
}

pub fn request_id(header: &super::Header) -> u64 {
    u64::from_le_bytes(*header[8..].first_chunk().expect("eight bytes"))
}

pub fn renumbered(mut header: super::Header, request_id: u64) -> super::Header {
    header[8..16].copy_from_slice(&request_id.to_le_bytes());
    header
}

/// In a reply: the shard's last stamp.
pub fn deadline_us(header: &super::Header) -> u64 {
    u64::from_le_bytes(*header.last_chunk().expect("the last field"))
}

/// In a request id: the frame need not stay in order with any other.
pub const UNORDERED: u64 = 1 << 61;
/// Otherwise these bits tell the sender.
pub const SENDER_BITS: u64 = 0xfff << 48;
