//! Senders whose frames the engine passes on, because an earlier write of theirs waits for room.
//!
//! A line has one sender, unless it is shared. Then the request id tells the sender (docs/internals/protocol.md, "Lines").

use crate::owner::lease_table::SHARED_LINE;
use protocol::lines::header::{SENDER_BITS, UNORDERED};

/// A line's number, and a number within that line.
pub type Sender = (u64, u64);

#[inline]
pub fn sender_of(line: u64, request: u64) -> Sender {
    match (line & SHARED_LINE, request & UNORDERED) {
        (0, _) => (line, 0),
        (_, 0) => (line, request & SENDER_BITS),
        _ => (line, request),
    }
}

#[derive(Default)]
pub struct WaitingSenders(std::collections::BTreeSet<Sender>);

impl WaitingSenders {
    #[inline]
    pub fn has(&self, line: u64, request: u64) -> bool {
        !self.0.is_empty() && self.0.contains(&sender_of(line, request))
    }

    pub fn set(&mut self, sender: Sender, is_waiting: bool) {
        if is_waiting {
            self.0.insert(sender);
        } else {
            self.0.remove(&sender);
        }
    }
}
