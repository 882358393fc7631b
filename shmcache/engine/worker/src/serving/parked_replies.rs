//! Replies to blocked commands (`crate::parked`). One that has written is fenced and held like any other write.

use super::held::Held;
use super::{outcome_unknown, reply_header, Lines, Mode, Passed, Rule, Turn};
use crate::cross;
use crate::owner::Owner;
use crate::parked::Reply;
use shm::clock::monotonic_us;
use std::time::Duration;

/// Kind of the frame that gives the worker's Python a reply to hold. Its payload is that of `cross::rests_on`, with the
/// request's options in front of the reply, and their length in place of the queue.
pub const SERVED: u8 = 17;

impl Lines {
    /// Do what is due for blocked commands. To be called between frames.
    #[inline(always)]
    pub(super) fn serve_parked(&mut self, owner: &mut Owner, rule: &Rule, turn: &mut Turn) {
        while let Some((line, memory)) = self.added.pop() {
            if self.contains(line) {
                owner.parked.add_line(line, memory);
            }
        }
        if owner.parked.due_in() == Some(Duration::ZERO) && rule.mode != Mode::Held && owner.prepared() == 0 {
            self.serve_due(owner, rule, turn);
        }
    }

    #[inline(never)]
    fn serve_due(&mut self, owner: &mut Owner, rule: &Rule, turn: &mut Turn) {
        self.end_leases(owner);
        owner.serve_parked();
        for reply in std::mem::take(&mut owner.parked.replies) {
            turn.served += 1;
            turn.passed.extend(self.deliver(reply, owner, rule));
        }
    }

    /// Send or hold a reply, or return it for the worker's Python.
    fn deliver(&mut self, reply: Reply, owner: &mut Owner, rule: &Rule) -> Option<Passed> {
        let (line, options, payload) = (reply.origin.line, reply.origin.options, reply.payload);
        let header = reply_header(&reply.origin.header, owner, rule);
        let position = owner.log_position();
        let queue = if options.is_empty() {
            Some(0)
        } else {
            self.held.split(&options).map(|(queue, _)| queue)
        };
        if reply.lease.is_some_and(|epoch| owner.lease_epoch() != epoch) {
            let (header, payload) = outcome_unknown(header);
            self.reply(line, &header, &payload);
        } else if reply.lease.is_none() || queue == Some(0) && rule.mode == Mode::Answers {
            self.reply(line, &header, &payload);
        } else if let Some(queue) = queue.filter(|_| rule.mode != Mode::Passes && reply.rests.is_empty() && !self.held.is_full())
        {
            let held = Held {
                position,
                since_us: monotonic_us(),
                line,
                header,
                payload,
            };
            self.held.push(queue, held);
        } else {
            let mut header = cross::resting(&header);
            header[1] = SERVED;
            let payload = cross::rests_on(options.len() as u16, &reply.rests, &[options, payload].concat());
            return Some(Passed::new(line, header, payload));
        }
        None
    }
}
