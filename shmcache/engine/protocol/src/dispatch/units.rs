//! A client's commands as units: what the planner needs to know of each, and the frames of a wave.

use crate::keys::script_keys;
use crate::lines::header::{READ_ONLY, SCRIPTS};
use crate::plan::{Reach, SlotMap, Wave};
use crate::pushes::Effect;
use crate::table::Spec;
use crate::{table, Args};
use smallvec::SmallVec;
use std::ops::Range;

/// A command that one worker answers.
#[derive(Clone, Copy)]
pub enum Kind {
    Command(&'static Spec),
    Script { is_read_only: bool },
}

impl Kind {
    /// None for unknown commands, and for those whose results from all shards have to be merged.
    #[inline]
    pub fn of(name: &str) -> Option<Kind> {
        match name {
            "EVAL" | "EVALSHA" | "FCALL" => Some(Kind::Script { is_read_only: false }),
            "EVAL_RO" | "EVALSHA_RO" | "FCALL_RO" => Some(Kind::Script { is_read_only: true }),
            _ => table::find(name.as_bytes())
                .filter(|spec| spec.flags & table::ALL_SHARDS == 0)
                .map(Kind::Command),
        }
    }

    #[inline]
    pub fn spec(self) -> Option<&'static Spec> {
        match self {
            Kind::Command(spec) => Some(spec),
            Kind::Script { .. } => None,
        }
    }

    /// The header flags of a frame with only this command.
    #[inline]
    pub fn flags(self) -> u8 {
        match self {
            Kind::Command(spec) if spec.flags & table::WRITE == 0 => READ_ONLY,
            Kind::Command(_) => 0,
            Kind::Script { is_read_only: true } => SCRIPTS | READ_ONLY,
            Kind::Script { is_read_only: false } => SCRIPTS,
        }
    }

    /// Whether its only key is its first argument. Such a command is routed alike by every release and slot map.
    #[inline]
    pub fn has_one_key(self) -> bool {
        self.spec().is_some_and(|spec| {
            (spec.keys.0, spec.keys.1, spec.numkeys) == (1, 1, 0) && spec.keys_after.is_none() && spec.named.is_none()
        })
    }

    /// `words`: their number, with the name. `first`: the first argument.
    #[inline]
    pub fn effect(self, words: usize, first: &[u8]) -> Effect {
        match self {
            Kind::Command(spec) => Effect::of_command(spec, words, first, 0),
            Kind::Script { is_read_only: true } => Effect::Read,
            Kind::Script { is_read_only: false } => Effect::of_script(first),
        }
    }

    pub fn reach(self, slots: &SlotMap, args: &Args) -> Reach {
        match self {
            Kind::Command(spec) => slots.of_command(spec, args),
            Kind::Script { .. } => slots.of_keys(script_keys(args).map(|at| args[at])),
        }
    }
}

/// One packed command of a pipeline.
pub struct Unit {
    pub bytes: Range<usize>,
    pub reach: Reach,
    pub effect: Effect,
    pub flags: u8,
}

/// The units that go to one shard together.
#[derive(Debug, PartialEq, Eq)]
pub struct Frame {
    pub shard: u16,
    pub flags: u8,
    /// Positions in the pipeline, ascending.
    pub places: SmallVec<usize, 2>,
}

impl Frame {
    /// All of these units for one shard.
    pub fn joined(units: &[Unit], places: Range<usize>, shard: u16) -> Frame {
        Frame {
            shard,
            flags: units[places.clone()].iter().fold(READ_ONLY, with),
            places: places.collect(),
        }
    }
}

fn with(flags: u8, unit: &Unit) -> u8 {
    flags & unit.flags & READ_ONLY | (flags | unit.flags) & SCRIPTS
}

/// The frames of the first wave among `places`, its deferred reads, and its end.
pub fn next_wave(units: &[Unit], data: &[u8], places: Range<usize>, shards: usize) -> (Vec<Frame>, Vec<usize>, usize) {
    // A script may use keys that it has not declared, so no other frame may be in flight beside it. It does not join a
    // frame for another shard, where each of its calls would be a round trip.
    let next = &units[places.clone()];
    let is_script = |unit: &Unit| unit.flags & SCRIPTS != 0;
    let wave = match next.iter().position(|unit| shards > 1 && is_script(unit)) {
        Some(0) => {
            // Only the first shard never sends a script elsewhere, which would let the next one overtake it.
            let at_first = next
                .iter()
                .take_while(|unit| is_script(unit) && unit.reach.shard() == 0)
                .count();
            let places = places.start..places.start + at_first.max(1);
            return (
                vec![Frame::joined(units, places.clone(), next[0].reach.shard())],
                Vec::new(),
                places.end,
            );
        }
        script => Wave::of(
            next[..script.unwrap_or(next.len())]
                .iter()
                .map(|unit| (unit.reach, unit.effect)),
            |at| &data[next[at].bytes.clone()],
        ),
    };
    let places = places.start..places.start + wave.units;
    if let Some(shard) = wave.joined {
        return (vec![Frame::joined(units, places.clone(), shard)], Vec::new(), places.end);
    }
    let mut frames: Vec<Frame> = Vec::new();
    let (mut frame_of, mut deferred) = (vec![None; shards], Vec::new());
    for place in places.clone() {
        if wave.defers(place - places.start, units[place].effect) {
            deferred.push(place);
            continue;
        }
        let shard = units[place].reach.shard();
        let at = *frame_of[shard as usize].get_or_insert_with(|| {
            frames.push(Frame::joined(units, 0..0, shard));
            frames.len() - 1
        });
        frames[at].flags = with(frames[at].flags, &units[place]);
        frames[at].places.push(place);
    }
    (frames, deferred, places.end)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wave(units: &[(u16, u8)]) -> Vec<(u16, u8, Vec<usize>)> {
        let unit = |&(shard, flags)| Unit {
            bytes: 0..0,
            reach: Reach::One(shard),
            effect: Effect::None,
            flags,
        };
        let units: Vec<Unit> = units.iter().map(unit).collect();
        let frames = next_wave(&units, &[], 0..units.len(), 3).0.into_iter();
        frames
            .map(|frame| (frame.shard, frame.flags, frame.places.to_vec()))
            .collect()
    }

    #[test]
    fn a_frame_is_read_only_if_all_of_its_units_are() {
        let frames = wave(&[(2, READ_ONLY), (1, READ_ONLY), (2, 0)]);
        assert_eq!(frames, [(2, 0, vec![0, 2]), (1, READ_ONLY, vec![1])]);
    }

    #[test]
    fn nothing_is_in_flight_beside_a_script() {
        assert_eq!(wave(&[(2, SCRIPTS), (2, SCRIPTS)]), [(2, SCRIPTS, vec![0])]);
        assert_eq!(wave(&[(1, 0), (2, SCRIPTS), (1, 0)]), [(1, 0, vec![0])]);
        assert_eq!(wave(&[(0, SCRIPTS), (0, SCRIPTS), (1, 0)]), [(0, SCRIPTS, vec![0, 1])]);
    }
}
