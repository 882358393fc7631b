//! Statistics of scripts and of the commands that they call. They count when their group is committed, because the scripts of
//! an abandoned group usually run again.

use super::{Entry, ENTRIES};
use crate::commands::latencies::Latencies;
use protocol::calls::Calls;
use protocol::table::Spec;

/// The calls of one command in one group.
struct Called {
    spec: &'static Spec,
    calls: u32,
    failed: u64,
    ns: u64,
}

#[derive(Default)]
pub struct Tally {
    /// By `Entry`.
    pub entries: [Calls; ENTRIES.len()],
    /// The open group's scripts: whether each failed, and its time.
    open_entries: Vec<(Entry, bool, u64)>,
    open: Vec<Called>,
    committed: Vec<Called>,
}

impl Tally {
    #[inline]
    pub fn add_entry(&mut self, entry: Entry, has_failed: bool, ns: u64) {
        self.open_entries.push((entry, has_failed, ns));
    }

    #[inline]
    pub fn add_command(&mut self, spec: &'static Spec, failed: u64, ns: u64) {
        match self.open.iter_mut().find(|called| called.spec.command == spec.command) {
            Some(called) => {
                called.calls = called.calls.saturating_add(1);
                called.failed += failed;
                called.ns += ns;
            }
            None => self.open.push(Called {
                spec,
                calls: 1,
                failed,
                ns,
            }),
        }
    }

    /// Returns the number of commands that count from now on.
    #[inline]
    pub fn end_group(&mut self, is_committed: bool) -> u64 {
        if !is_committed {
            self.open_entries.clear();
            self.open.clear();
        }
        while let Some((entry, has_failed, ns)) = self.open_entries.pop() {
            if let Some(calls) = self.entries.get_mut(entry as usize) {
                calls.note(1, has_failed.into(), ns);
            }
        }
        let commands = self.open.iter().map(|called| u64::from(called.calls)).sum();
        self.committed.append(&mut self.open);
        commands
    }

    #[inline]
    pub fn record(&mut self, latencies: &mut Latencies) {
        while let Some(called) = self.committed.pop() {
            latencies.record(called.spec, called.calls, called.ns, called.failed);
        }
    }
}
