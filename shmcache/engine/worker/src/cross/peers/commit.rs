//! How a coordinator ends a transaction in the shards that it has locked: prepare, decision, and their confirmations.

use super::{told, Peers, ANSWER_TIME};
use crate::cross::message::{COMMIT, DONE, DROP, PREPARE};
use protocol::lines::Gone;
use protocol::Refused;
use shm::failpoint::{pass, FailPoint};
use shm::log::mark::Mark;
use std::time::{Duration, Instant};

const SUCCESSOR_TIME: Duration = Duration::from_secs(5);
/// No killed worker has a successor that serves within this time.
const SUCCESSOR_TIME_MIN: Duration = Duration::from_millis(1);

impl Peers {
    /// Await the answer of a locked shard to a request without commands.
    fn confirmed(&mut self, shard: u16) -> Result<(), Refused> {
        match self.answer(shard, ANSWER_TIME) {
            Ok(Some((DONE, ..))) => Ok(()),
            Ok(Some((refused, ..))) => Err(Refused::from_number(refused - 1)),
            Ok(None) | Err(Gone) => {
                self.mark_unresponsive(shard);
                Err(Refused::Unavailable)
            }
        }
    }

    /// Check that the shards that were only read are still held. The successor of a killed worker serves others, so what was read there may be stale.
    pub fn confirm_reads(&mut self) -> Result<(), Refused> {
        self.ask_again(|held| !held.writes && held.asked_at.elapsed() >= SUCCESSOR_TIME_MIN)
    }

    /// Whether all that were written in are prepared already.
    pub fn are_prepared(&self) -> bool {
        self.held.iter().all(|held| held.is_prepared || !held.writes)
    }

    /// See that all that were written in can commit, those that are prepared once more. `mark`: that of their parts, None if there is but one.
    pub fn prepare(&mut self, mark: Option<&Mark>) -> Result<(), Refused> {
        let mark = told(mark);
        let written: Vec<u16> = self.written().into_iter().map(|shard| shard as u16).collect();
        written
            .iter()
            .for_each(|&shard| self.send_marked(shard, PREPARE, mark.len(), &mark));
        self.confirm_all(&written)
    }

    /// Send a locked shard its part, and have it prepare that. Returns the shard once for each answer that is due.
    pub fn send_part(&mut self, shard: u16, kind: u8, messages: &[&[u8]], mark: Option<&Mark>) -> Vec<u16> {
        self.held.iter_mut().for_each(|held| held.writes |= held.shard == shard);
        messages.iter().for_each(|message| self.send(shard, kind, message));
        let mark = told(mark);
        self.send_marked(shard, PREPARE, mark.len(), &mark);
        vec![shard; messages.len() + 1]
    }

    /// Await an answer for each of these. Every answer is taken, also after a refusal.
    pub fn confirm_all(&mut self, shards: &[u16]) -> Result<(), Refused> {
        self.counts.round_trips += 1;
        shards.iter().map(|&shard| self.confirmed(shard)).fold(Ok(()), Result::and)
    }

    /// Tell all that it is decided. Groups that this worker commits before `await_commits` do not concern them.
    pub fn tell_decision(&mut self, keeps_claim: bool) {
        self.is_announced = false;
        for at in 0..self.held.len() {
            self.send(self.held[at].shard, if self.held[at].writes { COMMIT } else { DROP }, &[]);
            pass(FailPoint::SomeOthersTold);
        }
        self.counts.round_trips += 1;
        self.told = std::mem::take(&mut self.held);
        if !keeps_claim {
            self.release_at_decision();
        }
    }

    /// Await the commits; the largest stamp of theirs, and the failure of a sweep. A worker that is gone meanwhile has a successor, which finds the decision.
    pub fn await_commits(&mut self) -> (u64, Option<Refused>) {
        let held = std::mem::take(&mut self.told);
        let (mut last, mut gone, mut failure) = (0, Vec::new(), None);
        for held in held.iter().filter(|held| held.writes) {
            let answer = self.answer(held.shard, ANSWER_TIME);
            self.is_unconfirmed[held.shard as usize] = !matches!(answer, Ok(Some(_)));
            match answer {
                Ok(Some((done, stamp, _))) => {
                    (last, failure) = (last.max(stamp), failure.or(done.checked_sub(1).map(Refused::from_number)))
                }
                // Its part is prepared, and intents keep readers off its keys until it continues and commits.
                Ok(None) if self.workers.is_stopped(held.shard) => {
                    self.mark_unresponsive(held.shard);
                    last = last.max(self.last_stamp);
                }
                _ => gone.push(held.shard),
            }
            if !self.rests.contains(&held.shard) {
                self.rests.push(held.shard);
            }
        }
        self.drop_all();
        // After all others have answered: this is another transaction.
        for shard in gone {
            self.wait_for_successor(shard);
        }
        (last, failure)
    }

    /// A worker is gone that had its part prepared. Its successor serves nobody before it has done what was decided.
    fn wait_for_successor(&mut self, shard: u16) {
        self.lines[shard as usize] = None;
        // It locks that one shard without a claim, and waits if the shard is busy.
        self.release();
        self.claims.fans_out = false;
        let until = Instant::now() + SUCCESSOR_TIME;
        loop {
            self.outboxes[shard as usize].is_due = true;
            self.post(shard);
            let is_back = self.collect().is_ok();
            self.drop_all();
            if is_back || Instant::now() >= until {
                return;
            }
        }
    }
}
