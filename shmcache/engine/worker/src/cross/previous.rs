//! Sweeps beside workers of the previous release, during a rolling upgrade. This file goes with `compat/previous.py`.
//!
//! Each locked shard keeps its readers out (CLOSE), and then executes its part by itself (SWEEP). A kill may leave some parts undone.

use super::message::{CLOSE, SWEEP, SWEEP_PART};
use super::parted::sweep_part;
use super::Answer;
use crate::owner::Owner;
use protocol::reply::Sink;
use protocol::{Fail, Refused};
use shm::clock::next_stamp;
use shm::intents::Intents;
use shm::log::sweep::Action;

impl Owner {
    /// All shards are locked.
    pub(super) fn sweep_with_previous(&mut self, action: Action) -> Result<(), Fail> {
        self.peers().ask_all(CLOSE).inspect_err(|_| self.drop_others())?;
        self.set_intents(Intents::ALL);
        let told = self.peers().tell_all(SWEEP, &action.databases());
        let mut result = self.sweep_alone(action);
        for answer in self.peers().last_answers(told) {
            let results = answer.ok_or_else(|| match action {
                // A second attempt would swap the other shards back.
                Action::Swap(..) => Fail::err("a worker did not answer: the databases may be partly swapped"),
                _ => Refused::Unavailable.into(),
            });
            result = result
                .and(results.and_then(|results| Answer::all(&results)?.into_iter().try_for_each(|one| one.checked().map(drop))));
        }
        let last = self.peers().last_stamp;
        self.note_stamp(last);
        result
    }

    fn sweep_alone(&mut self, action: Action) -> Result<(), Fail> {
        let stamp = next_stamp(self.last_stamp(), self.now_us);
        let part = sweep_part(stamp, action);
        let result = self.grouped(|owner| owner.add_part(SWEEP_PART, &part));
        self.set_intents(Intents::default());
        Ok(result.and(self.sweep_failure.take().map_or(Ok(()), Err))?)
    }

    /// The answer to the coordinator.
    pub(super) fn sweep_asked(&mut self, databases: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        out.array(1);
        match Action::of(databases)
            .ok_or_else(Fail::syntax)
            .and_then(|action| self.sweep_alone(action))
        {
            Ok(()) => out.ok(),
            Err(fail) => out.fail(&fail),
        }
        out
    }
}
