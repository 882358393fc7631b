//! Commands over several shards: one worker, the owner of the lowest shard that is concerned, carries each of them out for all.
//!
//! It holds the other shards meanwhile (`peers`): their workers do what it asks (`asked`), and nothing else. All that is written lies in open groups, which nobody
//! sees, until all shards are prepared and the coordinator's log decides (`owner/prepared.rs`). So a command, a transaction, a script is there whole for
//! everybody or not at all, whoever is killed.
//!
//! Units commit together in rounds (`round`). MSET and its kin are divided among the shards (`split`); some commands are made of steps on single keys (`parts`). All others find their keys in the coordinator's group for a moment, copied there, and
//! what they have stored goes to its owner (`gather`).

mod answer;
mod asked;
mod claiming;
pub(crate) mod forecast;
mod gather;
mod history;
mod message;
mod outbox;
mod parted;
mod parts;
pub mod peers;
pub(crate) mod round;
mod split;
mod unlocked;
mod workers;

pub use answer::{failure_in, Answer};
pub use asked::{refuse, serve, Ended};
pub use peers::Peers;
pub use workers::Workers;

use crate::owner::budget::admission::Reserve;
use crate::owner::Owner;
use protocol::reply::{ReplyRoom, Sink};
use protocol::table::{Command, Spec, WRITE};
use protocol::{resolve, Args, Fail, Refused, WIDER};
use shm::clock::next_stamp;
use shm::failpoint::{pass, FailPoint};
use shm::log::mark::{self, Mark};

/// A guessed mark allows for so many writes that another shard has made unknown to this one, and for so much time until that shard is locked.
const UNSEEN_STAMPS: u64 = 128;
const UNSEEN_US: u64 = 500;

/// Run a command that has been refused because a key lies in another shard.
pub fn run(owner: &mut Owner, spec: &Spec, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    if owner.in_group() {
        return across(owner, spec, args, out);
    }
    let own = owner.own_shard();
    let shards = || spec.key_positions(args).map(|at| owner.shard_of(args[at]));
    let is_elsewhere = match spec.named {
        // It may come to the shard of any of its keys. The first shard also gets what others could not do with their keys alone.
        Some(_) => own != 0 && shards().all(|shard| shard != own),
        None => shards().min().is_none_or(|lowest| lowest < own || lowest != own && shards().count() == 1),
    };
    if is_elsewhere {
        // Its sender knows other owners than there are.
        return Err(moved());
    }
    if let Some(result) = unlocked::run(owner, spec, args, out) {
        return result;
    }
    let (mark, mut locks_all) = (out.mark(), false);
    loop {
        let result = owner.grouped(|owner| {
            if locks_all {
                owner.hold_all()?;
            }
            across(owner, spec, args, out)
        });
        // Which shards the command needs may show only while it runs.
        if own != 0 || !result.as_ref().is_err_and(|fail| fail.code == WIDER) || std::mem::replace(&mut locks_all, true) {
            return result;
        }
        out.rewind(mark);
    }
}

fn moved() -> Fail {
    Fail::new("MOVED", "a key belongs to another shard")
}

/// Within the open group.
fn across(owner: &mut Owner, spec: &Spec, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    owner.note_operands(spec, args);
    if let Some(answer) = owner.predict(spec, args) {
        answer.write(out);
        return Ok(());
    }
    let mut shards: Vec<u16> = spec.key_positions(args).map(|at| owner.shard_of(args[at])).collect();
    shards.sort_unstable();
    shards.dedup();
    let room = owner.reply_room();
    if shards.is_empty() {
        return owner.for_reply(room, |owner| parts::everywhere(owner, spec, args, out));
    }
    owner.note_time();
    if let ([shard], false) = (&shards[..], spec.named.is_some()) {
        return owner.for_reply(room, |owner| owner.call_at(*shard, spec, args)).map(|answer| answer.write(out));
    }
    if owner.deletes_singly(spec, args) {
        out.nil();
        return args[1..].iter().try_for_each(|key| owner.carry_out(spec, &[args[0], key], &mut Vec::new()));
    }
    use Command::*;
    if matches!(spec.command, Del | Unlink | Exists | Touch | Mget | Mset | Checkstamp) {
        return owner.for_reply(room, |owner| split::run(owner, spec, args)).map(|answer| answer.write(out));
    }
    // These do not ask in the order of shards.
    owner.hold(shards.iter().copied())?;
    match spec.command {
        Msetnx => parts::set_new(owner, args, out),
        Lmove | Blmove | Rpoplpush | Brpoplpush => parts::move_element(owner, spec.command, args, out),
        Smove => parts::move_member(owner, args, out),
        Rename | Renamenx | Move | Copy => parts::rename(owner, spec.command, args, out),
        Blpop | Brpop | Bzpopmin | Bzpopmax | Lmpop | Blmpop | Zmpop | Bzmpop => owner.for_reply(room, |owner| parts::first(owner, spec, args, out)),
        Xread | Xreadgroup => owner.for_reply(room, |owner| parts::read_streams(owner, spec.command, args, out)),
        _ => gather::run(owner, spec, args, out),
    }
}

impl Owner {
    /// Tell the owner how other shards are reached.
    pub fn set_peers(&mut self, peers: Peers) {
        self.peers = Some(Box::new(peers));
    }

    /// Whether a command that needs other shards gets them: not within one that another worker, or this one, carries out by pieces.
    #[inline]
    pub fn reaches(&self) -> bool {
        self.peers.is_some() && !self.is_asked() && !self.gathers()
    }

    /// Whether there are other shards.
    #[inline]
    pub fn has_other_shards(&self) -> bool {
        self.peers.is_some()
    }

    /// Whether the open group holds other shards.
    #[inline]
    pub fn holds_others(&self) -> bool {
        self.peers.as_ref().is_some_and(|peers| peers.holds())
    }

    fn peers(&mut self) -> &mut Peers {
        self.peers.as_mut().expect("there are other shards")
    }

    /// A new line to another shard's worker, for the caller's own use.
    pub fn open_line(&mut self, shard: u16) -> Option<protocol::lines::Line> {
        self.peers().workers.open(shard)
    }

    pub fn own_shard(&self) -> u16 {
        self.peers.as_ref().map_or(0, |peers| peers.own())
    }

    pub fn shard_of(&self, key: &[u8]) -> u16 {
        self.peers.as_ref().map_or(0, |peers| peers.shard_of(key))
    }

    /// All that the open group does elsewhere happens at its time.
    fn note_time(&mut self) {
        let (now_us, may_wait) = (self.now_us, self.may_wait_for_pages());
        let peers = self.peers();
        (peers.now_us, peers.may_wait) = (now_us, may_wait);
    }

    /// Have the open group hold these shards, ascending ones.
    pub fn hold(&mut self, shards: impl Iterator<Item = u16>) -> Result<(), Refused> {
        self.note_time();
        self.peers().hold(shards)
    }

    /// The open group may need this shard. If `is_certain`, or in ascending order, the next flush locks it; otherwise its first use does.
    pub fn hold_later(&mut self, shard: u16, is_certain: bool) {
        let peers = self.peers();
        // A sender that declares a lower shard has an outdated plan, and gets WIDER.
        peers.claims.fans_out &= shard >= peers.own();
        peers.outboxes[shard as usize].is_due |= is_certain || !peers.claims.fans_out;
        peers.has_deferred = true;
    }

    /// See `Peers::log_end`.
    pub fn log_end_of(&mut self, shard: u16) -> u64 {
        self.peers().log_end(shard)
    }

    pub fn cross_counts(&self) -> peers::Counts {
        self.peers.as_ref().map_or_else(Default::default, |peers| peers.counts)
    }

    pub fn hold_all(&mut self) -> Result<(), Refused> {
        let shards = self.peers().shards();
        self.hold(0..shards)
    }

    /// Make the other workers forget their scripts. The open group locks all shards.
    pub fn flush_scripts_of_peers(&mut self) -> Result<(), Refused> {
        self.hold_all()?;
        self.peers().flush_scripts()
    }

    /// See `Peers::may_lock`.
    #[inline]
    fn may_lock(&self, shards: &[u16]) -> bool {
        self.peers.as_ref().is_some_and(|peers| peers.may_lock(shards))
    }

    /// The results that `ask` gets from all shards must fit into this room together. Otherwise the transaction fails.
    fn for_reply<T>(&mut self, room: ReplyRoom, ask: impl FnOnce(&mut Owner) -> T) -> T {
        let outer = self.peers().reply_room.replace(room);
        let result = ask(self);
        self.peers().reply_room = outer;
        result
    }

    /// Have each shard execute its outbox, this one while the others do. `event`: what the changes are called, 0: as the commands say.
    fn flush_outboxes(&mut self, event: u8) -> Result<(), Fail> {
        self.note_time();
        // Predicted commands must not get the reserve of a later one. If that lacks it, the script runs again without predictions.
        let is_lowered = self.granted_reserve() != Reserve::None && self.peers().has_predicted();
        let reserve = if is_lowered { Reserve::None } else { self.granted_reserve() };
        let peers = self.peers();
        (peers.reserve, peers.event) = (reserve, event);
        peers.post_due();
        let (own, room) = (peers.own() as usize, peers.reply_room.unwrap_or_default().min(ReplyRoom::default()));
        if peers.outboxes[own].is_due && peers.failed.is_none() {
            let mut outbox = std::mem::take(&mut peers.outboxes[own]);
            let outer = self.set_asked(true);
            let results = self.run_asked(outbox.payload(&[]), event, reserve, room);
            self.set_asked(outer);
            let peers = self.peers();
            let answered = results.and_then(|results| {
                peers.reply_room.as_mut().map_or(Ok(()), |room| room.take(results.len()))?;
                outbox.answered(results).then_some(()).ok_or(Refused::GroupTooLarge)
            });
            (peers.outboxes[own], peers.failed) = (outbox, answered.err().or(peers.failed));
        }
        let peers = self.peers();
        let guess = peers.guess.clone().filter(|_| peers.failed.is_none());
        if let Some(mark) = guess.filter(|mark| self.has_writes() && mark.as_ref().is_none_or(|mark| self.fits(mark))) {
            // The other shards are writing their records now. After a refusal the commit tries again, and reports it.
            let _ = self.write_group(mark);
        }
        let peers = self.peers();
        let collected = peers.collect();
        (peers.reserve, peers.event) = (Reserve::None, 0);
        if is_lowered && collected.is_ok() && peers.outboxes.iter().any(|outbox| outbox.lacked_memory()) {
            peers.forecast.was_wrong = true;
            return Err((*peers.failed.insert(Refused::Unavailable)).into());
        }
        Ok(collected?)
    }

    /// Before commands that run at once join the outboxes. Predicted commands must not get their event.
    fn flush_predicted(&mut self, event: u8) -> Result<(), Refused> {
        if event == 0 || !self.peers().has_predicted() {
            return Ok(());
        }
        self.hold(std::iter::empty())
    }

    /// Make the next flush the transaction's last: it also prepares the other shards that are written in.
    fn prepare_with_flush(&mut self) {
        let (own, has_writes) = (self.own_shard(), self.has_writes());
        let peers = self.peers();
        peers.outboxes[own as usize].writes |= has_writes;
        let shards: Vec<u16> = (0..peers.shards()).filter(|&shard| peers.writes_in(shard)).collect();
        if shards.iter().all(|&shard| shard == own) {
            return;
        }
        shards.iter().for_each(|&shard| peers.outboxes[shard as usize].is_due = true);
        // A write takes at least four bytes of its outbox, usually far more.
        let writes = peers.outboxes.iter().map(|outbox| outbox.bytes() as u64 / 4).max().unwrap_or(0);
        let before = peers.last_stamp.max(self.last_stamp()) + UNSEEN_STAMPS + writes;
        let stamp = next_stamp(before, self.now_us + UNSEEN_US) + mark::STAMPS_BEFORE;
        self.peers().guess = Some((shards.len() > 1).then(|| Mark::new(stamp, self.node(), &shards)));
        self.announce_once();
    }

    /// Run one command where its keys are, within the open group. An error is none of the results.
    fn at(&mut self, shard: u16, args: &Args) -> Result<Answer, Fail> {
        let mut answers = self.several_at(shard, &[args], 0)?;
        Ok(answers.pop().expect("one result"))
    }

    /// The same with several commands of one shard, whose changes are called `event`, 0: as the commands say.
    fn several_at(&mut self, shard: u16, commands: &[&Args], event: u8) -> Result<Vec<Answer>, Fail> {
        let specs: Vec<&Spec> = commands.iter().map(|args| resolve(args)).collect::<Result<_, _>>()?;
        let writes = specs.iter().any(|spec| spec.flags & WRITE != 0);
        self.flush_predicted(event)?;
        for (spec, args) in specs.iter().zip(commands) {
            self.forget_forecast(spec, args);
            let peers = self.peers();
            peers.outboxes[shard as usize].add(peers.unit, spec.name, &args[1..], writes);
        }
        self.flush_outboxes(event)?;
        let outbox = &mut self.peers().outboxes[shard as usize];
        let answers = commands.iter().map(|_| Answer::of(outbox.next_result(false).ok_or(protocol::results::Malformed)?)?.checked());
        let answers = answers.collect::<Result<Vec<Answer>, Fail>>()?;
        if writes {
            self.note_write();
        }
        Ok(answers)
    }

    /// Commit the open group in all shards that it holds.
    pub(crate) fn commit_with_others(&mut self) -> Result<(), Refused> {
        let peers = self.peers();
        peers.outboxes.iter_mut().for_each(|outbox| outbox.is_due = outbox.bytes() > 0);
        if peers.failed.is_none() && peers.has_predicted() {
            self.prepare_with_flush();
            // A failure stays in `failed`.
            let _ = self.flush_outboxes(0);
        }
        let peers = self.peers();
        if let Some(refused) = peers.failed.or_else(|| peers.confirm_reads().err()).or_else(|| self.check_common_view().err()) {
            self.abandon_group();
            return Err(refused);
        }
        let peers = self.peers();
        self.counters.cross_commands += if peers.holds_any() { peers.commands.max(1) } else { 0 };
        let peers = self.peers();
        let written = peers.written();
        if written.is_empty() {
            self.drop_others();
            return self.commit_group();
        }
        pass(FailPoint::OthersAsked);
        let (guess, are_prepared) = (peers.guess.take(), peers.are_prepared());
        let has_guessed = guess.is_some();
        let mark = match guess.filter(|mark| are_prepared && (self.is_written() || mark.as_ref().is_none_or(|mark| self.fits(mark)))) {
            Some(mark) => mark,
            None => {
                let mark = self.mark_for(&written);
                self.announce_once();
                self.peers().counts.second_prepares += u64::from(has_guessed);
                self.peers().prepare(mark.as_ref()).inspect_err(|_| self.abandon_group())?;
                mark
            }
        };
        pass(FailPoint::OthersPrepared);
        if self.lease_epoch() == 0 {
            self.abandon_group();
            return Err(Refused::Unavailable);
        }
        self.decide_for_others(mark, false)
    }

    /// All other parts are prepared. `keeps_claim`: the shards stay busy after the decision, so other coordinators must go on waiting.
    fn decide_for_others(&mut self, mark: Option<Mark>, keeps_claim: bool) -> Result<(), Refused> {
        let peers = self.peers();
        let (written, token, own) = (peers.written(), peers.token(), peers.own());
        peers.last_stamp = peers.last_stamp.max(mark.as_ref().map_or(0, |mark| mark.stamp));
        self.prepare_group(token, own as u64, mark)?;
        self.decide(&written, |owner| {
            pass(FailPoint::DecidedForOthers);
            owner.peers().tell_decision(keeps_claim);
        });
        let (last, failure) = self.peers().await_commits();
        self.sweep_failure = self.sweep_failure.or(failure);
        self.note_stamp(last);
        Ok(())
    }

    /// Each held shard loaded the served slots after this one. If they have not changed since, all have the same view.
    fn check_common_view(&self) -> Result<(), Refused> {
        self.is_view_current().then_some(()).ok_or(Refused::Unavailable)
    }

    /// The mark of the open group's parts, if there are several: in these shards, and perhaps here.
    fn mark_for(&mut self, written: &[u64]) -> Option<Mark> {
        let own = self.has_writes().then(|| self.own_shard());
        let mut shards: Vec<u16> = own.into_iter().chain(written.iter().map(|&shard| shard as u16)).collect();
        shards.sort_unstable();
        let before = self.last_stamp().max(self.peers().last_stamp);
        (shards.len() > 1).then(|| Mark::new(before + mark::STAMPS_BEFORE, self.node(), &shards))
    }

    /// Whether the mark's stamp is larger than all that were given here, with room for some more.
    fn fits(&self, mark: &Mark) -> bool {
        self.last_stamp() + mark::STAMPS_BEFORE <= mark.stamp
    }

    /// The mark that another worker has told (`peers::told`).
    fn mark_in(&self, payload: &[u8]) -> Option<Mark> {
        let (stamp, value) = payload.split_first_chunk::<8>()?;
        Some(Mark {
            stamp: u64::from_le_bytes(*stamp),
            node: self.node(),
            value: value.to_vec(),
        })
    }

    /// Other shards may prepare their parts from now on.
    fn announce_once(&mut self) {
        let peers = self.peers();
        if !std::mem::replace(&mut peers.is_announced, true) {
            let token = if peers.holds_any() { peers.token() } else { peers.renew_token() };
            self.announce(token);
        }
    }

    /// Give back the shards that the open group holds.
    pub(crate) fn drop_others(&mut self) {
        let Some(peers) = &mut self.peers else { return };
        peers.drop_all();
        if std::mem::take(&mut peers.is_announced) {
            self.withdraw();
        }
    }

    /// Other shards on whose logs the last reply rests, if it does.
    pub fn take_rests(&mut self) -> Vec<u16> {
        self.peers
            .as_mut()
            .map_or(Vec::new(), |peers| std::mem::take(&mut peers.rests))
    }

    /// From here on another worker's transaction has this shard. `now_us`: when all of it happens.
    pub(crate) fn begin_asked(&mut self, now_us: u64) {
        (self.now_us, self.now_ms) = (now_us, now_us / 1000);
        self.refresh_served();
        self.set_asked(true);
        self.open_group();
    }

    pub(crate) fn end_asked(&mut self) {
        self.set_asked(false);
        self.note_round();
        self.publish_gauges();
    }
}
