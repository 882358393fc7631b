//! Command execution: from arguments to a reply, over the owner (all commands) or a lock-free reader (those flagged LOCAL).

pub(crate) mod algebra;
pub mod batch;
pub(crate) mod dump;
pub(crate) mod hashes;
pub mod latencies;
pub mod leases;
pub(crate) mod lists;
mod memory;
pub(crate) mod names;
mod object;
pub(crate) mod readiness;
pub mod server;
mod runs;
pub(crate) mod sets;
pub mod slow;
pub(crate) mod sort;
pub mod spikes;
mod stamps;
pub(crate) mod streams;
pub mod strings;
mod subcommand;
pub mod suspended;
pub mod timing;
pub mod view;
mod write;
pub mod zsets;

use crate::cross;
use crate::owner::collections::large::WrongKind;
use crate::owner::Owner;
use protocol::reply::{Bounded, ReplyRoom, Sink};
use protocol::table::{Command, Spec};
use protocol::{unserved, Args, Fail, Reason};
use reads::read_local;
use shm::slots::slot_of;

impl From<WrongKind> for Fail {
    fn from(_: WrongKind) -> Fail {
        Fail::wrong_type()
    }
}

impl Owner {
    /// Run one command and write its reply. Nothing but the reply tells of a failure.
    #[inline]
    pub fn run(&mut self, spec: &Spec, args: &Args, out: &mut impl Sink) {
        self.run_as(spec, args, spec.event, out);
    }

    /// The same; its changes are called `event`.
    #[inline]
    pub fn run_as(&mut self, spec: &Spec, args: &Args, event: u8, out: &mut impl Sink) {
        let mark = out.mark();
        self.set_event(event);
        self.next_command();
        let outer = self.begin_admission(spec, args);
        let result = self.carry_out(spec, args, out);
        self.end_admission(outer);
        self.unpin();
        self.release_operands();
        self.set_event(0);
        if let Err(fail) = result {
            out.rewind(mark);
            self.refuse(fail, out);
        } else if self.in_group() && spec.flags & protocol::table::WRITE != 0 {
            self.note_write();
        }
    }

    /// Run a command here, or with the other shards that it needs.
    #[inline]
    pub(crate) fn carry_out(&mut self, spec: &Spec, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
        let mark = out.mark();
        // A write has taken effect by the time its reply is too large, unless only an option such as STORE makes it one.
        let room = if spec.flags & protocol::table::WRITE == 0 || spec.named.is_some() { self.reply_room() } else { ReplyRoom::UNLIMITED };
        Bounded::within(out, room, |out| match self.try_run(spec, args, out) {
            Err(fail) if fail.code == "MOVED" && self.reaches() => {
                out.rewind(mark);
                let result = cross::run(self, spec, args, out);
                if self.is_syncing() {
                    self.check_one_entry(spec, args)?;
                }
                result
            }
            result => result,
        })
    }

    /// Whether this shard takes the command at present.
    #[inline]
    fn admit(&self, spec: &Spec, args: &Args) -> Result<(), Fail> {
        let is_routed = self.has_slots() && !self.gathers();
        let mut elsewhere = None;
        if is_routed || self.is_sharded() {
            for at in spec.key_positions(args) {
                let slot = slot_of(args[at]);
                if !self.serves_slot(slot) {
                    return Err(unserved(slot));
                }
                if is_routed && !self.owns_slot(slot) {
                    elsewhere.get_or_insert(slot);
                }
            }
        }
        if self.is_replica() && spec.flags & protocol::table::WRITE != 0 {
            return Err(Fail::new("READONLY", self.refusal()).because(Reason::Replica));
        }
        if let Some(slot) = elsewhere {
            return Err(Fail::new("MOVED", format!("slot {slot} belongs to another shard")));
        }
        if self.in_group() && !spec.has_keys() && spec.flags & protocol::table::WRITE != 0 {
            return Err(Fail::err(format!("{} has no key: not allowed in a transaction", spec.name)));
        }
        if spec.flags & protocol::table::ALL_SHARDS != 0 && self.in_group() && self.reaches() {
            return Err(Fail::new("MOVED", "all shards are concerned"));
        }
        Ok(())
    }

    #[inline]
    pub(crate) fn try_run(&mut self, spec: &Spec, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
        self.admit(spec, args)?;
        if self.is_syncing() {
            self.check_one_entry(spec, args)?;
        }
        self.note_operands(spec, args);
        let stamp = self.last_stamp();
        let result = self.run_admitted(spec, args, out).inspect_err(|fail| self.note_shortage(fail));
        if !self.has_one_writer() && self.last_stamp() == stamp && spec.flags & protocol::table::WRITE != 0 && result.is_ok() {
            self.invalidate_missed(spec, args);
        }
        self.sample_command(spec, args);
        result
    }

    #[inline(always)]
    fn run_admitted(&mut self, spec: &Spec, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
        if spec.flags & protocol::table::LOCAL != 0 && spec.has_keys() {
            return read_local(self, spec, args, out);
        }
        match spec.family {
            protocol::table::HASH => return hashes::run(self, spec.command, args, out),
            protocol::table::LIST => return lists::run(self, spec.command, args, out),
            protocol::table::SET => return sets::run(self, spec.command, args, out),
            protocol::table::ZSET => return zsets::run(self, spec.command, args, out),
            protocol::table::STREAM => return streams::run(self, spec.command, args, out),
            _ => {}
        }
        match spec.command {
            Command::Scan | Command::Keys | Command::Randomkey | Command::Dbsize => reads::scan::run(self, spec.command, args, out),
            Command::Ping | Command::Echo | Command::Time | Command::Info => server::run(self, spec.command, args, out),
            Command::Object => object::run(self, args, out),
            Command::Memory => memory::run(self, args, out),
            Command::Sort | Command::SortRo => sort::run(self, args, out),
            Command::Dump | Command::Restore => dump::run(self, spec.command, args, out),
            Command::Lease | Command::Fill | Command::Leave | Command::Unlease => leases::run(self, spec.command, args, out),
            Command::Peerdel => self.delete_at_peers(args).map(|()| out.ok()),
            Command::Cachecount => leases::count(self, args, out),
            Command::Checkstamp => stamps::check(self, args, out),
            _ => write::run(self, spec.command, args, out),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::owner::testing::{run, Regions};
    use protocol::table::COMMANDS;
    use shm::layout::policy::Policy;

    #[test]
    fn each_row_has_its_function() {
        let mut owner = Regions::new().create(16 << 20, 1 << 20, Policy::ALL[0].1);
        for spec in COMMANDS {
            for arguments in [spec.arity.unsigned_abs() as usize, spec.arity.unsigned_abs() as usize + 2] {
                let mut args = vec![&b"1"[..]; arguments];
                args[0] = spec.name.as_bytes();
                // One that is in no module's match panics.
                assert!(!run(&mut owner, &args).is_empty(), "{}", spec.name);
            }
        }
    }
}
