//! Reads at a replica during a full sync. Each entry is a value that the primary had, but two may be from different times.
//!
//! The relay's count of syncs decides (`Acks::syncs`). Each shard copies it into its header before it changes an entry, so that
//! lock-free readers leave these reads to the worker (`shm/src/reader/syncs.rs`).

use crate::commands::batch::{Job, Unit};
use crate::owner::Owner;
use crate::scripting::Entry;
use protocol::table::{Command, Spec, STREAM, WRITE};
use protocol::{resolve, Args, Fail, Reason};
use shm::acks::Acks;
use shm::layout::header;
use shm::layout::roots::root_id;
use shm::reader::syncs::Syncs;

fn loading() -> Fail {
    let text = "this replica is in a sync, and answers only reads of one string or small collection: retry, or use the primary";
    Fail::new("LOADING", text).because(Reason::Replica)
}

fn has_several_keys(spec: &Spec, args: &Args) -> bool {
    spec.key_positions(args).nth(1).is_some() || spec.named.is_some_and(|named| named.are_in(args))
}

impl Owner {
    pub fn follow_syncs(&mut self, region: Acks) {
        self.role.region = Some(region);
        self.publish_syncs();
    }

    pub(crate) fn publish_syncs(&self) {
        if let Some(region) = &self.role.region {
            region.syncs().publish(self.map.word(header::READER_FLAGS));
        }
    }

    #[inline]
    pub(crate) fn is_syncing(&self) -> bool {
        self.is_replica() && self.role.region.as_ref().map(Acks::syncs).is_some_and(Syncs::is_running)
    }

    /// Fail with LOADING during a replica's full sync.
    #[inline]
    pub(crate) fn check_complete(&self) -> Result<(), Fail> {
        match self.is_syncing() {
            true => Err(loading()),
            false => Ok(()),
        }
    }

    /// During a sync: refuse a read of several keys, or of a large collection's elements.
    #[cold]
    pub(crate) fn check_one_entry(&mut self, spec: &Spec, args: &Args) -> Result<(), Fail> {
        if spec.flags & WRITE != 0 {
            return Ok(());
        }
        let has_elements =
            reads::reads_elements(spec) || spec.family == STREAM || matches!(spec.command, Command::Dump | Command::SortRo);
        // Another shard checks its own key.
        let is_own = |&at: &usize| self.shard_of(args[at]) == self.own_shard();
        let key = spec.key_positions(args).next().filter(|_| has_elements).filter(is_own);
        // A missing key may be a large collection that has yet to arrive.
        let entry = key.map(|at| self.lookup(args[at]));
        let is_large = |entry: crate::owner::Entry| entry.meta.is_collection() && root_id(self.value(&entry)).is_some();
        match entry.is_some_and(|entry| entry.is_none_or(is_large)) || has_several_keys(spec, args) {
            true => Err(loading()),
            false => Ok(()),
        }
    }

    /// During a full sync, refuse transactions that read keys, and cross-shard reads: their keys could be from different times.
    #[cold]
    pub(crate) fn check_one_read(&self, job: &Job, unit: &Unit) -> Result<(), Fail> {
        let (mut reads, mut writes) = (false, false);
        for args in unit.commands.clone().map(|number| job.batch.args(number)) {
            match resolve(&args) {
                Ok(spec) if spec.flags & WRITE != 0 => writes = true,
                Ok(spec) => reads |= unit.is_transaction && spec.has_keys() || has_several_keys(spec, &args),
                Err(_) => reads |= Entry::of(args[0]).is_some_and(Entry::runs_script),
            }
        }
        match (reads, writes) {
            (false, _) => Ok(()),
            (true, false) => Err(loading()),
            (true, true) => Err(Fail::new("READONLY", self.refusal()).because(Reason::Replica)),
        }
    }
}
