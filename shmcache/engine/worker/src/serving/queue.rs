//! Frames that have come to a unit that needs other shards, and later frames of their senders.
//!
//! They run together at the end of a pass over the lines. While their shards are claimed, they stay here, and the worker
//! serves other senders and coordinators. A long or unusual wait moves a sender's frames to the worker's Python.

use super::admission::Admitted;
use super::senders::Sender;
use super::{respond, Lines, Mode, Turn};
use crate::commands::batch::Job;
use crate::commands::latencies::Latencies;
use crate::commands::suspended::Obstacle;
use crate::owner::Owner;

/// So many frames wait for common rounds at most.
pub(super) const QUEUED_MAX: usize = 256;
/// The same for their arguments, which then take about half a millisecond. Single-shard frames wait meanwhile.
const QUEUED_ARGUMENTS_MAX: usize = 1024;
/// The limits while they wait for a claim.
const WAITING_MAX: usize = 1024;
const WAITING_BYTES_MAX: usize = 64 << 20;

#[derive(Default)]
pub(super) struct Queue {
    pub frames: Vec<Admitted>,
    pub jobs: Vec<Job<'static>>,
    /// Other shards that the frames have written in so far.
    rests: Vec<u16>,
}

impl Queue {
    /// Since when the first frame waits for its claim.
    #[inline]
    pub fn waits_since(&self) -> Option<u64> {
        self.jobs.first().map(|job| job.claim_since).filter(|&since| since != 0)
    }

    pub fn is_full(&self) -> bool {
        let batches = self.jobs.iter().map(|job| &job.batch);
        match self.waits_since() {
            None => self.jobs.len() >= QUEUED_MAX || batches.map(|batch| batch.words()).sum::<usize>() >= QUEUED_ARGUMENTS_MAX,
            Some(_) => self.jobs.len() >= WAITING_MAX || batches.map(|batch| batch.bytes()).sum::<usize>() >= WAITING_BYTES_MAX,
        }
    }

    #[inline]
    pub fn has(&self, sender: Sender) -> bool {
        self.frames.iter().any(|frame| frame.sender() == sender)
    }

    pub fn rest_on(&mut self, owner: &mut Owner) {
        self.rests.append(&mut owner.take_rests());
        self.rests.sort_unstable();
        self.rests.dedup();
    }
}

impl Lines {
    /// Whether the next turn has to come within `claims::RETRY_US`, even if no bell rings.
    #[inline]
    pub fn awaits_claim(&self, owner: &Owner) -> bool {
        !self.queue.jobs.is_empty() || owner.parked.claim_since != 0
    }

    /// Run the queued frames as far as their shards are free, and answer each as soon as it is done.
    pub(super) fn run_queue(&mut self, owner: &mut Owner, latencies: &mut Latencies, turn: &mut Turn) {
        let waits_since = self.queue.waits_since();
        if self.rule.mode != Mode::Answers || waits_since.is_some() && (owner.parked.is_draining || self.queue.is_full()) {
            return self.pass_on(|_| true, turn);
        }
        if waits_since.is_some_and(|since| !owner.may_claim(since)) {
            return;
        }
        let is_denied = |frame: &&Admitted| frame.denial(owner).is_some();
        let denied: Vec<Sender> = self.queue.frames.iter().filter(is_denied).map(Admitted::sender).collect();
        self.pass_on(|sender| denied.contains(&sender), turn);
        while !self.queue.jobs.is_empty() {
            let mut queue = std::mem::take(&mut self.queue);
            let done = owner.resume(&mut queue.jobs, latencies);
            queue.rest_on(owner);
            for (mut frame, job) in queue.frames.drain(..done).zip(queue.jobs.drain(..done)) {
                frame.note_writes(&job, &self.rule);
                self.answer_queued(&frame, job.out, &queue.rests, owner, turn);
            }
            self.queue = queue;
            let Some(lack) = self.queue.jobs.first().and_then(|job| job.lack.as_ref()) else {
                continue;
            };
            if let Some(Obstacle::Claim { stalled_by: None }) = lack.obstacle {
                self.queue.jobs[0].lack = None;
                return;
            }
            let first = self.queue.frames[0].sender();
            self.pass_on(|sender| sender == first, turn);
        }
        self.queue.rests.clear();
    }

    fn answer_queued(&mut self, frame: &Admitted, reply: Vec<u8>, rests: &[u16], owner: &mut Owner, turn: &mut Turn) {
        let Some(line) = self.lines.get_mut(&frame.line) else {
            // The frame may have got a lease after the end of its line.
            return self.ended.push(frame.line);
        };
        let answered = respond(frame, reply, rests, line, &mut self.held, owner, &self.rule);
        if !line.is_pushed() && !self.awake.contains(&frame.line) {
            self.awake.push(frame.line);
        }
        self.note(frame.line, answered, turn);
    }

    /// Suspend the frames of these senders, in order.
    pub(super) fn pass_on(&mut self, is_passed: impl Fn(Sender) -> bool, turn: &mut Turn) {
        if !self.queue.frames.iter().any(|frame| is_passed(frame.sender())) {
            return;
        }
        let (frames, jobs) = (std::mem::take(&mut self.queue.frames), std::mem::take(&mut self.queue.jobs));
        for (frame, job) in frames.into_iter().zip(jobs) {
            if is_passed(frame.sender()) {
                self.suspend(&frame, job, self.queue.rests.clone(), turn);
            } else {
                self.queue.frames.push(frame);
                self.queue.jobs.push(job);
            }
        }
    }
}
