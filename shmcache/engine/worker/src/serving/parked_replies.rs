//! Replies to blocked commands (`crate::parked`). One that has written is fenced and held like any other write.

use super::admission::{reply_header, Admitted, HAS_WRITTEN};
use super::{Lines, Mode, Route, Turn};
use crate::commands::latencies::Latencies;
use crate::owner::Owner;
use crate::parked::Origin;
use std::time::{Duration, Instant};

/// A frame may be incomplete, or wait for a claim.
const EARLIER_FRAMES_WAIT_MAX: Duration = Duration::from_millis(50);

/// What had arrived when a cross-shard waiter became due: lines, and their ends.
pub(super) struct EarlierFrames {
    ends: Vec<(u64, u64)>,
    since: Instant,
}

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

    /// After a slow script, another shard's wake-up can be read before the UNPARK of a consumer that left earlier.
    fn has_earlier_frames(&mut self, owner: &Owner) -> bool {
        let unparsed = |line| self.lines.get(&line).map(|line| line.unparsed());
        let earlier = self.earlier_frames.get_or_insert_with(|| EarlierFrames {
            ends: Vec::from_iter(
                owner
                    .parked
                    .waiting_lines()
                    .filter_map(|line| Some((line, unparsed(line)?.end))),
            ),
            since: Instant::now(),
        });
        earlier
            .ends
            .retain(|&(line, end)| unparsed(line).is_some_and(|bytes| bytes.start < end));
        !earlier.ends.is_empty() && earlier.since.elapsed() < EARLIER_FRAMES_WAIT_MAX
    }

    #[inline(never)]
    fn serve_due(&mut self, owner: &mut Owner, latencies: &mut Latencies, turn: &mut Turn) {
        self.end_leases(owner);
        if owner.parked.has_deferred() && self.has_earlier_frames(owner) {
            return;
        }
        self.earlier_frames = None;
        owner.serve_parked(latencies);
        for reply in std::mem::take(&mut owner.parked.replies) {
            turn.served += 1;
            let Origin { line, header, ack, .. } = reply.origin;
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
