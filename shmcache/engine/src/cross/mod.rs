//! Commands over several shards: one worker, the owner of the lowest shard that is concerned, carries each of them out for all.
//!
//! It holds the other shards meanwhile (`peers`): their workers do what it asks (`asked`), and nothing else. All that is written lies in open groups, which nobody
//! sees, until all shards are prepared and the coordinator's log decides (`owner/prepared.rs`). So a command, a transaction, a script is there whole for
//! everybody or not at all, whoever is killed.
//!
//! What can be put together from commands on single keys is (`parts`). All others find their keys in the coordinator's group for a moment, copied there, and
//! what they have stored goes to its owner (`gather`).

mod answer;
mod asked;
mod gather;
mod parts;
pub mod peers;
mod sweep;
mod workers;

pub use answer::{failure_in, Answer};
pub use asked::{refuse, serve, Ended};
pub use peers::Peers;
pub use workers::Workers;

use crate::commands::reply::Sink;
use crate::commands::table::{Command, Spec, ALL_SHARDS, WRITE};
use crate::commands::{resolve, Args, Fail};
use crate::failpoint::{pass, FailPoint};
use crate::lines::Header;
use crate::log::mark::{self, Mark};
use crate::owner::{Owner, Refused};
use peers::batch;

/// Code of the answer to who has to ask the first shard instead.
pub const WIDER: &str = "WIDER";

/// Run a command that has been refused because a key lies in another shard.
pub fn run(owner: &mut Owner, spec: &Spec, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    if owner.in_group() {
        return across(owner, spec, args, out);
    }
    let mut keys = spec.key_positions(args).map(|at| owner.shard_of(args[at]));
    let (Some(first), lowest) = (keys.next(), keys.min()) else {
        return Err(moved());
    };
    let own = owner.own_shard();
    // The first shard also gets what others could not do with their keys alone.
    let is_elsewhere = lowest.is_none() && first != own && !(own == 0 && spec.named.is_some());
    if is_elsewhere || lowest.unwrap_or(first).min(first) < own {
        // Its sender knows other owners than there are.
        return Err(moved());
    }
    let mark = out.mark();
    let mut result = alone(owner, spec, args, out, false);
    if own == 0 && result.as_ref().is_err_and(|fail| fail.code == WIDER) {
        out.rewind(mark);
        result = alone(owner, spec, args, out, true);
    }
    result
}

/// As a transaction by itself. `holds_all`: which shards it takes only it will know.
fn alone(owner: &mut Owner, spec: &Spec, args: &Args, out: &mut impl Sink, holds_all: bool) -> Result<(), Fail> {
    owner.open_group();
    if parts::asks_once(spec.command) && spec.flags & WRITE != 0 && !holds_all {
        owner.guess_mark(spec, args);
        if owner.peers().guess.is_some() {
            owner.announce_next();
        }
    }
    let held = if holds_all { owner.hold_all() } else { Ok(()) };
    let done = held.map_err(Fail::from).and_then(|()| across(owner, spec, args, out));
    let done = match done {
        Ok(()) => owner.commit_group().map_err(Fail::from),
        Err(fail) => {
            owner.abandon_group();
            Err(fail)
        }
    };
    owner.peers().guess = None;
    debug_assert!(!owner.peers().is_announced);
    done
}

/// Kind of the frame by which a worker is given a reply that rests on other shards' logs, too, and may have to wait for them.
pub const RESTING: u8 = 16;

/// The reply's header, marked so.
pub fn resting(header: &Header) -> Header {
    let mut marked = *header;
    (marked[0], marked[1]) = (peers::VERSION, RESTING);
    marked
}

/// The queue in which it would wait, how many logs there are, the shard of each, the reply.
pub fn rests_on(queue: u16, rests: &[u16], reply: &[u8]) -> Vec<u8> {
    let mut payload = Vec::with_capacity(4 + 2 * rests.len() + reply.len());
    payload.extend_from_slice(&queue.to_le_bytes());
    payload.extend_from_slice(&(rests.len() as u16).to_le_bytes());
    for shard in rests {
        payload.extend_from_slice(&shard.to_le_bytes());
    }
    payload.extend_from_slice(reply);
    payload
}

fn moved() -> Fail {
    Fail::new("MOVED", "a key belongs to another shard")
}

/// Within the open group.
fn across(owner: &mut Owner, spec: &Spec, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let mut shards: Vec<u16> = spec.key_positions(args).map(|at| owner.shard_of(args[at])).collect();
    shards.sort_unstable();
    shards.dedup();
    if shards.is_empty() {
        return parts::everywhere(owner, spec, args, out);
    }
    owner.note_time();
    if let ([shard], false) = (&shards[..], spec.named.is_some()) {
        return owner.at(*shard, args).map(|answer| answer.write(out));
    }
    if parts::asks_once(spec.command) {
        owner.peers().check_responsive(&shards)?;
    } else {
        // These do not ask in the order of shards.
        owner.hold(shards.iter().copied())?;
    }
    use Command::*;
    match spec.command {
        Del | Unlink | Exists | Touch => parts::count(owner, args, out),
        Mget => parts::values(owner, args, out),
        Mset => parts::set(owner, args, out),
        Msetnx => parts::set_new(owner, args, out),
        Checkstamp => parts::check(owner, args, out),
        Lmove | Blmove | Rpoplpush | Brpoplpush => parts::move_element(owner, spec.command, args, out),
        Smove => parts::move_member(owner, args, out),
        Rename | Renamenx | Move | Copy => parts::rename(owner, spec.command, args, out),
        Blpop | Brpop | Bzpopmin | Bzpopmax | Lmpop | Blmpop | Zmpop | Bzmpop => parts::first(owner, spec, args, out),
        Xread | Xreadgroup => parts::read_streams(owner, spec.command, args, out),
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
        self.peers.is_some() && !self.is_asked && !self.gathers
    }

    /// Whether there are other shards.
    #[inline]
    pub fn has_peers(&self) -> bool {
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
    pub fn open_line(&mut self, shard: u16) -> Option<crate::lines::Line> {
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
        let now_us = self.now_us;
        self.peers().now_us = now_us;
    }

    /// Have the open group hold these shards, ascending ones.
    pub fn hold(&mut self, shards: impl Iterator<Item = u16>) -> Result<(), Refused> {
        self.note_time();
        self.peers().hold(shards)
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

    /// Have the open group hold the shards of all these commands.
    pub fn hold_for<'a>(&mut self, commands: impl Iterator<Item = impl AsRef<[&'a [u8]]>>) -> Result<(), Refused> {
        let peers = self.peers();
        let mut is_needed = vec![false; peers.shards() as usize];
        for args in commands {
            let args = args.as_ref();
            let Ok(spec) = resolve(args) else { continue };
            if spec.flags & ALL_SHARDS != 0 || spec.named.is_some_and(|named| named.are_in(args)) {
                is_needed.fill(true);
            }
            spec.key_positions(args)
                .for_each(|at| is_needed[peers.shard_of(args[at]) as usize] = true);
        }
        let needed: Vec<u16> = (0..peers.shards()).filter(|&shard| is_needed[shard as usize]).collect();
        self.hold(needed.into_iter())
    }

    /// Run one command where its keys are, within the open group. An error is none of the results.
    fn at(&mut self, shard: u16, args: &Args) -> Result<Answer, Fail> {
        let mut answers = self.several_at(shard, &[args], 0)?;
        Ok(answers.pop().expect("one result"))
    }

    /// The same with several commands of one shard, whose changes are called `event`, 0: as the commands say.
    fn several_at(&mut self, shard: u16, commands: &[&Args], event: u8) -> Result<Vec<Answer>, Fail> {
        let mut writes = false;
        for args in commands {
            writes |= resolve(args)?.flags & WRITE != 0;
        }
        let batch = batch(commands);
        let reserve = self.granted_reserve();
        let results = if shard == self.own_shard() {
            let outer = std::mem::replace(&mut self.is_asked, true);
            let results = self.run_asked(&batch, event, reserve);
            self.is_asked = outer;
            results.map_err(|_| Fail::err("a part of the command is too large"))?
        } else {
            self.peers().reserve = reserve;
            self.peers().ask(shard, &batch, writes, event)?
        };
        let answers = Answer::all(&results)?;
        if answers.len() != commands.len() {
            return Err(answer::Malformed.into());
        }
        let answers: Vec<Answer> = answers.into_iter().map(Answer::checked).collect::<Result<_, _>>()?;
        if writes {
            self.note_write();
        }
        Ok(answers)
    }

    /// Commit the open group in all shards that it holds.
    pub(crate) fn commit_with_others(&mut self) -> Result<(), Refused> {
        let peers = self.peers();
        if let Some(refused) = peers.failed.or_else(|| peers.confirm_reads().err()) {
            self.abandon_group();
            return Err(refused);
        }
        let (written, token, own) = (peers.written(), peers.token(), peers.own());
        if written.is_empty() {
            self.drop_others();
            return self.commit_group();
        }
        pass(FailPoint::OthersAsked);
        let (guess, are_prepared) = (peers.guess.take(), peers.are_prepared());
        let mut mark = guess.filter(|mark| are_prepared && self.fits(mark));
        if mark.is_none() {
            mark = self.mark_for(&written);
            if !self.peers().is_announced {
                self.peers().is_announced = true;
                self.announce(token);
            }
            if let Err(refused) = self.peers().prepare(mark.as_ref()) {
                self.abandon_group();
                return Err(refused);
            }
        }
        pass(FailPoint::OthersPrepared);
        self.prepare_group(token, own as u64, mark)?;
        self.commit_prepared(&written);
        pass(FailPoint::DecidedForOthers);
        self.peers().is_announced = false;
        let last = self.peers().commit();
        self.note_stamp(last);
        Ok(())
    }

    /// The mark of the open group's parts, if there are several: in these shards, and perhaps here.
    fn mark_for(&mut self, written: &[u64]) -> Option<Mark> {
        let own = self.has_writes().then(|| self.own_shard());
        let shards: Vec<u16> = own.into_iter().chain(written.iter().map(|&shard| shard as u16)).collect();
        let before = self.last_stamp().max(self.peers().last_stamp);
        (shards.len() > 1).then(|| Mark::new(before + mark::STAMPS_BEFORE, self.node(), &shards))
    }

    /// Before the shards of a command that asks each once have told their stamps: they have one clock, and are seldom ahead of it.
    fn guess_mark(&mut self, spec: &Spec, args: &Args) {
        let mut shards: Vec<u16> = spec.key_positions(args).map(|at| self.shard_of(args[at])).collect();
        shards.sort_unstable();
        shards.dedup();
        let before = self.last_stamp().max(self.peers().last_stamp);
        let stamp = (before + mark::STAMPS_BEFORE).max((self.now_ms + 1) << 16);
        let mark = (shards.len() > 1).then(|| Mark::new(stamp, self.node(), &shards));
        self.peers().guess = mark;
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

    /// The next transaction has other shards prepare their parts as soon as they are asked.
    fn announce_next(&mut self) {
        let token = self.peers().renew_token();
        self.peers().is_announced = true;
        self.announce(token);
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
        self.is_asked = true;
        self.open_group();
    }

    pub(crate) fn end_asked(&mut self) {
        self.is_asked = false;
        self.publish_gauges();
    }
}
