//! Commands that wait to be sent, by replica set. They leave in waves, which keep the order of the commands on each key.

use crate::decode::MAX_BATCH_COMMANDS;
use crate::dispatch::{next_wave, Unit};
use crate::lines::header::TRANSACTION;
use crate::plan::{Reach, SlotMap};
use crate::prefixes::in_database;
use crate::pushes::Effect;
use crate::reply::Sink;
use crate::table::Spec;
use crate::Args;
use shm::layout::SLOT_COUNT;
use shm::slots::slot_of;

pub struct SetFrame {
    pub set: usize,
    pub shard: u16,
    pub slot: u16,
    pub flags: u8,
    pub payload: Vec<u8>,
}

struct Set {
    slots: SlotMap,
    data: Vec<u8>,
    units: Vec<Unit>,
    /// The number of commands in each unit.
    sizes: Vec<usize>,
    sent: usize,
}

/// The unit that is being added.
struct Draft {
    data: Vec<u8>,
    commands: usize,
    set: Option<u16>,
    reach: Reach,
    spans_sets: bool,
}

pub struct Batches {
    set_of: Vec<u16>,
    sets: Vec<Set>,
    draft: Draft,
    frame_bytes: usize,
    commands: usize,
    bytes: usize,
}

/// So many commands keep a worker busy for a few milliseconds.
const FULL_COMMANDS: usize = 4096;

impl Batches {
    /// `set_of`: for each slot, an index into `sets`. `frame_bytes`: only a single unit makes a larger frame.
    pub fn new(set_of: Vec<u16>, sets: Vec<SlotMap>, frame_bytes: usize) -> Batches {
        assert_eq!(set_of.len(), SLOT_COUNT);
        let set = |slots| Set {
            slots,
            data: Vec::new(),
            units: Vec::new(),
            sizes: Vec::new(),
            sent: 0,
        };
        Batches {
            set_of,
            sets: sets.into_iter().map(set).collect(),
            draft: Draft {
                data: Vec::new(),
                commands: 0,
                set: None,
                reach: Reach::Any,
                spans_sets: false,
            },
            frame_bytes,
            commands: 0,
            bytes: 0,
        }
    }

    pub fn is_full(&self) -> bool {
        self.commands >= FULL_COMMANDS || self.bytes >= self.frame_bytes
    }

    /// Begin a unit: a command or a transaction. An unfinished one is dropped.
    #[inline]
    pub fn begin(&mut self) {
        let draft = &mut self.draft;
        draft.data.clear();
        draft.data.shrink_to(self.frame_bytes);
        (draft.commands, draft.set, draft.reach, draft.spans_sets) = (0, None, Reach::Any, false);
    }

    /// Add a command with the right arity to the unit.
    #[inline]
    pub fn push(&mut self, database: u8, spec: &Spec, args: &Args) {
        let Batches { draft, set_of, sets, .. } = self;
        in_database(database, spec, args, |args| {
            if sets.len() > 1 {
                for at in spec.key_positions(args) {
                    let set = set_of[slot_of(args[at]) as usize];
                    draft.spans_sets |= *draft.set.get_or_insert(set) != set;
                }
            }
            let slots = &sets[draft.set.unwrap_or(0) as usize].slots;
            draft.reach = draft.reach.and(slots.of_command(spec, args));
            draft.commands += 1;
            draft.data.array(args.len());
            draft.data.status(spec.name);
            args[1..].iter().for_each(|arg| draft.data.bytes(arg));
        });
    }

    /// False, and the unit is dropped, if its keys are in several sets.
    #[inline]
    pub fn end(&mut self) -> bool {
        let draft = &self.draft;
        if draft.spans_sets {
            return false;
        }
        if draft.commands > 0 {
            let set = &mut self.sets[draft.set.unwrap_or(0) as usize];
            let start = set.data.len();
            set.data.extend_from_slice(&draft.data);
            set.units.push(Unit {
                bytes: start..set.data.len(),
                reach: draft.reach,
                // Consumers use the source until the cutover.
                effect: Effect::None,
                flags: 0,
            });
            set.sizes.push(draft.commands);
            self.commands += draft.commands;
            self.bytes += draft.data.len();
        }
        true
    }

    /// Frames that may be in flight together. The next wave must wait for their replies. Empty if nothing is left.
    pub fn take_wave(&mut self) -> Vec<SetFrame> {
        let mut frames = Vec::new();
        for (number, set) in self.sets.iter_mut().enumerate() {
            set.take_wave(number, self.frame_bytes, &mut frames);
        }
        if frames.is_empty() {
            (self.commands, self.bytes) = (0, 0);
        }
        frames
    }
}

/// A transaction also has a result for its MULTI.
fn results_of(commands: usize) -> usize {
    commands + usize::from(commands > 1)
}

/// What MULTI adds to a payload, at most.
const MULTI_BYTES: usize = 16;

impl Set {
    fn take_wave(&mut self, number: usize, frame_bytes: usize, frames: &mut Vec<SetFrame>) {
        if self.sent == self.units.len() {
            self.data.clear();
            self.data.shrink_to(2 * frame_bytes);
            self.units.clear();
            self.sizes.clear();
            self.sent = 0;
            return;
        }
        let (mut results, mut bytes) = (0, 0);
        let fitting = (self.sent..self.units.len()).take_while(|&at| {
            results += results_of(self.sizes[at]);
            bytes += self.units[at].bytes.len() + MULTI_BYTES;
            results <= MAX_BATCH_COMMANDS && bytes <= frame_bytes
        });
        let places = self.sent..self.sent + fitting.count().max(1);
        for frame in next_wave(&self.units, &self.data, places, self.slots.shards()).0 {
            let (flags, payload) = self.pack(&frame.places);
            frames.push(SetFrame {
                set: number,
                shard: frame.shard,
                slot: self.slots.slot_in(frame.shard),
                flags,
                payload,
            });
            self.sent += frame.places.len();
        }
    }

    /// A transaction that is alone in its frame takes the header's flag, with which it may be longer than a batch.
    fn pack(&self, places: &[usize]) -> (u8, Vec<u8>) {
        let is_lone_transaction = matches!(places, [only] if self.sizes[*only] > 1);
        let results: usize = places.iter().map(|&at| results_of(self.sizes[at])).sum();
        let mut payload = Vec::new();
        payload.array(results - usize::from(is_lone_transaction));
        for &at in places {
            if self.sizes[at] > 1 && !is_lone_transaction {
                payload.array(2);
                payload.status("MULTI");
                payload.int(self.sizes[at] as i64);
            }
            payload.extend_from_slice(&self.data[self.units[at].bytes.clone()]);
        }
        (if is_lone_transaction { TRANSACTION } else { 0 }, payload)
    }
}
