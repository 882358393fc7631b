//! `--resp-cluster`: which commands a Redis Cluster node redirects or refuses.

use super::connection::{Connection, Flow};
use super::rows::{is_one_of, Action, Row};
use super::{Context, Question};
use protocol::keys::script_keys;
use protocol::number::parse_int;
use protocol::table::Command;
use protocol::{rows, Args, Fail};
use shm::databases;
use shm::layout::SLOT_COUNT;
use shm::slots::{slot_of, SlotSet};

/// Where the slots are served, as Python last saw it.
pub struct Redirects {
    /// By slot: the number of its replica set. This node's set is 0.
    sets: Vec<u16>,
    /// The slots whose commands Python may hold because they are moving. Slot s is bit s % 8 of byte s / 8.
    held: Vec<u8>,
    /// By set: `HOST:PORT` of its primary for clients without and with TLS, if they can be sent there.
    primaries: Vec<Option<[String; 2]>>,
    /// This node executes the commands of its set, or Python holds or refuses them.
    pub(super) is_primary: bool,
}

impl Redirects {
    /// None unless each slot has one of the sets.
    pub fn new(sets: Vec<u16>, held: Vec<u8>, primaries: Vec<Option<[String; 2]>>, is_primary: bool) -> Option<Redirects> {
        let is_complete = sets.len() == SLOT_COUNT && sets.iter().all(|&set| usize::from(set) < primaries.len());
        (is_complete && held.len() == SLOT_COUNT / 8).then_some(Redirects {
            sets,
            held,
            primaries,
            is_primary,
        })
    }

    #[inline]
    pub(super) fn is_own(&self, slot: u16) -> bool {
        self.sets[usize::from(slot)] == 0
    }

    #[inline]
    fn is_held(&self, slot: u16) -> bool {
        self.held[usize::from(slot / 8)] >> (slot % 8) & 1 == 1
    }

    pub(super) fn is_served(&self, slot: u16) -> bool {
        self.is_own(slot) && !self.is_held(slot)
    }

    pub(super) fn served(&self) -> SlotSet {
        let bit = |slot: usize| u64::from(self.is_served(slot as u16)) << (slot % 64);
        SlotSet::of_words(|word| (64 * word..64 * word + 64).map(bit).sum())
    }

    /// The error for a shard channel that the hub has refused, although the port had admitted it.
    pub(super) fn channel_error(&self, slot: u16, client: &Connection) -> Fail {
        match self.is_own(slot) {
            _ if client.exec.is_replaying() => moved_in_exec(slot),
            true => Fail::new("TRYAGAIN", format!("Slot {slot} is being moved")),
            false => self.error(slot, client),
        }
    }

    #[cold]
    fn error(&self, slot: u16, client: &Connection) -> Fail {
        match &self.primaries[usize::from(self.sets[usize::from(slot)])] {
            Some(addresses) => Fail::new("MOVED", format!("{slot} {}", addresses[usize::from(client.has_tls())])),
            None => Fail::new("CLUSTERDOWN", "The cluster is down"),
        }
    }
}

/// MOVED would make the client repeat a transaction that has committed.
#[cold]
fn moved_in_exec(slot: u16) -> Fail {
    Fail::err(format!(
        "slot {slot} was moved during the transaction, so this command was not executed"
    ))
}

/// The slots of a command's or transaction's keys.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Slots {
    #[default]
    None,
    One(u16),
    Several,
}

impl Slots {
    pub fn only(self) -> Option<u16> {
        match self {
            Slots::One(slot) => Some(slot),
            _ => None,
        }
    }

    #[inline]
    pub fn and(self, other: Slots) -> Slots {
        match (self, other) {
            (Slots::None, only) | (only, Slots::None) => only,
            _ if self == other => self,
            _ => Slots::Several,
        }
    }

    #[inline]
    fn at(args: &Args, positions: impl Iterator<Item = usize>) -> Slots {
        positions.fold(Slots::None, |slots, at| slots.and(Slots::One(slot_of(args[at]))))
    }

    /// Shard channels count as keys.
    #[inline]
    fn of(row: &Row, args: &Args) -> Slots {
        match row.action_for(args) {
            Action::Data(spec) => Slots::at(args, spec.key_positions(args)),
            Action::Script => Slots::at(args, script_keys(args)),
            Action::Watch | Action::Subscribe { kind: b's', .. } => Slots::at(args, 1..args.len()),
            Action::Publish { is_shard: true } => Slots::at(args, 1..2),
            Action::Call if row.name == "MIGRATE" => {
                rows::Row::of(args).map_or(Slots::None, |row| Slots::at(args, row.rule.positions(args)))
            }
            _ => Slots::None,
        }
    }
}

impl Connection {
    /// Answer or hold a command that this node must not execute now. Otherwise return None, and leave its slots in `self.slots`.
    ///
    /// `knows_role`: Python has no news of this node's role. Without that, only other sets' commands are redirected.
    #[inline]
    pub(super) fn redirect(&mut self, cx: &mut Context, row: &Row, args: &Args, knows_role: bool) -> Option<Flow> {
        let redirects = cx.options.redirects.as_deref()?;
        let queued = self.exec.queued().filter(|_| matches!(row.action, Action::Exec));
        let (is_exec, writes) = (queued.is_some(), queued.map_or(row.writes, |queued| queued.writes));
        self.slots = queued.map_or_else(|| Slots::of(row, args), |queued| queued.slots);
        let fail = match self.slots {
            Slots::None => return None,
            Slots::Several => Fail::new("CROSSSLOT", "Keys in request don't hash to the same slot"),
            Slots::One(slot) => {
                let is_channel = matches!(row.action, Action::Publish { .. } | Action::Subscribe { .. });
                let may_run = redirects.is_primary || !knows_role || is_channel || self.session.reads_stale && !writes;
                let is_own = redirects.is_own(slot);
                // Python's news may be that the slot has arrived.
                let is_unsure = if is_own {
                    may_run && redirects.is_held(slot)
                } else {
                    !knows_role || redirects.is_held(slot)
                };
                if is_unsure && !self.clearance.has_awaited_slot && !self.exec.is_replaying() {
                    return Some(self.ask(cx, Question::Slot, row, args));
                }
                match (is_own, self.exec.is_replaying()) {
                    // The rest of a transaction that has committed runs in any role.
                    (true, is_in_exec) if may_run || is_in_exec => return None,
                    (false, true) => moved_in_exec(slot),
                    _ => redirects.error(slot, self),
                }
            }
        };
        if !is_exec {
            return Some(self.reject(cx, Some(row), fail));
        }
        // Clients follow this error, so it does not become EXECABORT.
        cx.calls(row).1 += 1;
        self.discard(cx);
        self.fail(cx, &fail);
        Some(Flow::Next)
    }
}

impl Context {
    /// The error of a command that needs another database or undeclared keys. In a transaction it is that command's result.
    #[inline]
    pub(super) fn cluster_refusal(&self, row: &Row, args: &Args) -> Option<Fail> {
        self.options.redirects.as_ref()?;
        let message = match row.action {
            Action::Select if parse_int(args[1])? != 0 => "SELECT is not allowed in cluster mode",
            Action::Call if row.name == "SWAPDB" => "SWAPDB is not allowed in cluster mode",
            Action::Data(spec) => match spec.command {
                Command::Move => "MOVE is not allowed in cluster mode",
                Command::Copy if copy_database(&args[3..])? != 0 => "Copying to another database is not allowed in cluster mode",
                Command::Sort | Command::SortRo => sort_refusal(&args[2..], spec.command == Command::Sort)?,
                _ => return None,
            },
            _ => return None,
        };
        Some(Fail::err(message))
    }
}

/// None if the options are invalid, which the worker reports.
fn copy_database(options: &Args) -> Option<u8> {
    let (mut options, mut database) = (options.iter(), 0);
    while let Some(option) = options.next() {
        if is_one_of(option, &["DB"]) {
            let number = u8::try_from(parse_int(options.next()?)?).ok();
            database = number.filter(|&number| number < databases::COUNT)?;
        } else if !is_one_of(option, &["REPLACE"]) {
            return None;
        }
    }
    Some(database)
}

/// None also if an invalid option comes first, which the worker reports.
fn sort_refusal(options: &Args, may_store: bool) -> Option<&'static str> {
    let mut options = options.iter();
    loop {
        match &options.next()?.to_ascii_uppercase()[..] {
            b"ASC" | b"DESC" | b"ALPHA" => {}
            b"LIMIT" => _ = parse_int(options.next()?).and(parse_int(options.next()?))?,
            b"STORE" if may_store => _ = options.next()?,
            b"BY" => {
                if options.next()?.contains(&b'*') {
                    return Some("BY option of SORT denied in Cluster mode.");
                }
            }
            b"GET" => return options.next().and(Some("GET option of SORT denied in Cluster mode.")),
            _ => return None,
        }
    }
}
