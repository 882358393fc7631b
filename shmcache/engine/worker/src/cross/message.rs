//! The headers of the frames between workers (`peers.rs` shows their order).

use crate::owner::budget::admission::Reserve;
use protocol::lines::Header;

/// Of the headers' first byte: all other frames have the version of docs/internals/protocol.md.
pub const VERSION: u8 = 3;

/// What a frame asks for (the headers' second byte).
pub const ASK: u8 = 1;
pub const PREPARE: u8 = 2;
pub const COMMIT: u8 = 3;
pub const DROP: u8 = 4;
/// Both at once: the last request before the decision.
pub const ASK_AND_PREPARE: u8 = 5;
/// What a locked shard adds to its group (`parted.rs`).
pub const RECORDS: u8 = 8;
pub const SWEEP_PART: u8 = 9;

/// The answers' second byte: done, or the number of what refuses it plus one.
pub const DONE: u8 = 0;
/// Done, but for the preparing: the shard has given larger stamps than that of the mark.
pub const RUN: u8 = 254;
/// The shard holds a part whose coordinator has died: ask again.
pub const BUSY: u8 = 255;

/// In the headers' fourth byte, above the number of the reserve.
const FLUSHES_SCRIPTS: u8 = 0x80;
/// Only members of the pool set it.
const MAY_WAIT: u8 = 0x40;

/// Fields of a frame between workers.
pub struct Message {
    pub kind: u8,
    /// Of an ASK: what its changes are called, 0 if their own commands say it.
    pub event: u8,
    /// Of an ASK: how far its commands may exceed the memory limit.
    pub reserve: Reserve,
    /// Of an ASK: the transaction has run SCRIPT FLUSH.
    pub flushes_scripts: bool,
    /// Of an ASK: after a refusal for memory, the coordinator waits and runs the unit again.
    pub may_wait: bool,
    /// Of a request: the shard that decides.
    pub decider: u16,
    /// Of a request that prepares: so much of its payload, at the beginning, says which mark the part has (`told`).
    pub mark_bytes: u16,
    pub token: u64,
    /// Of a request: the time at which all of it happens, unix us. Of an answer: the largest stamp.
    pub moment: u64,
}

impl Message {
    pub fn read(header: &Header) -> Message {
        let word = |at: usize| u64::from_le_bytes(header[at..at + 8].try_into().expect("eight bytes"));
        Message {
            kind: header[1],
            event: header[2],
            reserve: Reserve::from_number(header[3] & !(FLUSHES_SCRIPTS | MAY_WAIT)),
            may_wait: header[3] & MAY_WAIT != 0,
            flushes_scripts: header[3] & FLUSHES_SCRIPTS != 0,
            decider: u16::from_le_bytes([header[4], header[5]]),
            mark_bytes: u16::from_le_bytes([header[6], header[7]]),
            token: word(8),
            moment: word(16),
        }
    }

    pub fn header(&self) -> Header {
        let mut header = Header::default();
        (header[0], header[1]) = (VERSION, self.kind);
        header[2] = self.event;
        header[3] = self.reserve as u8 | if self.flushes_scripts { FLUSHES_SCRIPTS } else { 0 };
        header[3] |= if self.may_wait { MAY_WAIT } else { 0 };
        header[4..6].copy_from_slice(&self.decider.to_le_bytes());
        header[6..8].copy_from_slice(&self.mark_bytes.to_le_bytes());
        header[8..16].copy_from_slice(&self.token.to_le_bytes());
        header[16..].copy_from_slice(&self.moment.to_le_bytes());
        header
    }
}
