//! Replies to blocked commands (`crate::parked`). One that has written is fenced and held like any other write.

use super::admission::{reply_header, Admitted, HAS_WRITTEN};
use super::{Lines, Mode, Route, Turn};
use crate::commands::latencies::Latencies;
use crate::owner::Owner;
use crate::parked::Origin;
use std::time::Duration;

impl Lines {
    /// Do what is due for blocked commands. To be called between frames.
    #[inline(always)]
    pub(super) fn serve_parked(&mut self, owner: &mut Owner, latencies: &mut Latencies, turn: &mut Turn) {
        while let Some((line, memory)) = self.added.pop() {
            if self.contains(line) {
                owner.parked.add_line(line, memory);
            }
        }
        let since = owner.parked.claim_since;
        let is_due = owner.parked.due_in() == Some(Duration::ZERO) || since != 0 && owner.may_claim(since);
        if is_due && self.rule.mode != Mode::Held && owner.prepared() == 0 {
            self.serve_due(owner, latencies, turn);
        }
    }

    #[inline(never)]
    fn serve_due(&mut self, owner: &mut Owner, latencies: &mut Latencies, turn: &mut Turn) {
        self.end_leases(owner);
        owner.serve_parked(latencies);
        for reply in std::mem::take(&mut owner.parked.replies) {
            turn.served += 1;
            let Origin { line, header, ack } = reply.origin;
            if reply.lease.is_some() {
                let frame = Admitted::new(line, &header, ack, reply.lease, HAS_WRITTEN);
                self.finish(&frame, Route::Line(line), reply.payload, &reply.rests, owner);
            } else {
                self.send(
                    Route::Line(line),
                    (reply_header(&header, owner.last_stamp(), &self.rule), reply.payload),
                );
            }
        }
    }
}
