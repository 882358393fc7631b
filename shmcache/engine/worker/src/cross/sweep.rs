//! A sweep (`commands/sweep.rs`) over all shards, at one moment for every observer.
//!
//! The worker of shard 0 holds all shards. Each sets the intents of all keys (CLOSE). Only then does each do its part
//! (SWEEP), clear the intents and serve again: a client that has seen one part done finds the others done or closed.
//! No group is involved, so the log's size is no bound, and a kill may leave some parts undone.

use super::message::{CLOSE, SWEEP};
use super::{moved, Answer};
use crate::commands::sweep::Sweep;
use crate::owner::budget::admission::Reserve;
use crate::owner::Owner;
use protocol::reply::Sink;
use protocol::{Fail, Refused};
use shm::intents::Intents;

impl Owner {
    /// Carry a sweep out in all shards.
    pub fn sweep(&mut self, sweep: Sweep) -> Result<(), Fail> {
        self.note_effects();
        if !self.has_peers() {
            return self.sweep_here(sweep);
        }
        if self.own_shard() != 0 {
            return Err(moved());
        }
        let held = self.hold_all().and_then(|()| self.check_common_view());
        if let Err(refused) = held.and_then(|()| self.peers().ask_all(CLOSE)) {
            self.drop_others();
            return Err(refused.into());
        }
        self.set_intents(Intents::ALL);
        let told = self.peers().tell_all(SWEEP, &sweep.databases());
        let mut result = self.sweep_here(sweep);
        for answer in self.peers().last_answers(told) {
            result = result.and(outcome(sweep, answer));
        }
        let last = self.peers().last_stamp;
        self.note_stamp(last);
        result
    }

    fn sweep_here(&mut self, sweep: Sweep) -> Result<(), Fail> {
        self.set_intents(Intents::ALL);
        let outer = self.grant_reserve(Reserve::All);
        let result = sweep.run(self);
        self.end_admission(outer);
        self.set_event(0);
        self.publish_gauges();
        self.set_intents(Intents::default());
        result
    }

    /// Do the part of a held shard; the answer to the coordinator.
    pub(super) fn sweep_asked(&mut self, databases: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        out.array(1);
        match Sweep::of(databases)
            .ok_or_else(Fail::syntax)
            .and_then(|sweep| self.sweep_here(sweep))
        {
            Ok(()) => out.ok(),
            Err(fail) => out.fail(&fail),
        }
        out
    }
}

fn outcome(sweep: Sweep, answer: Option<Vec<u8>>) -> Result<(), Fail> {
    match (answer, sweep) {
        (Some(results), _) => Answer::all(&results)?.into_iter().try_for_each(|one| one.checked().map(drop)),
        // A second attempt would swap the other shards back.
        (None, Sweep::Swap(..)) => Err(Fail::err("a worker did not answer: the databases may be partly swapped")),
        (None, _) => Err(Refused::Unavailable.into()),
    }
}
