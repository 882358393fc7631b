//! The planner: which shard gets a unit, and which units of a pipeline may be in flight together.
//!
//! A unit is what runs atomically: a command, a script or a transaction. The Redis port and the Python client share this module.

use crate::pushes::{Effect, Order};
use crate::read_order::ReadOrder;
use crate::table::{Command, Spec};
use crate::{table, Args};
use shm::layout::SLOT_COUNT;
use shm::slots::slot_of;

/// The shards that a unit needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// It has no keys.
    Any,
    One(u16),
    /// The lowest of several, which coordinates the others.
    Several(u16),
}

impl Reach {
    /// The reach of a unit that has both parts.
    #[inline]
    pub fn and(self, other: Reach) -> Reach {
        match (self, other) {
            (Reach::Any, only) | (only, Reach::Any) => only,
            (Reach::One(one), Reach::One(other)) if one == other => self,
            _ => Reach::Several(self.shard().min(other.shard())),
        }
    }

    /// The shard that the unit is sent to.
    #[inline]
    pub fn shard(self) -> u16 {
        match self {
            Reach::Any => 0,
            Reach::One(shard) | Reach::Several(shard) => shard,
        }
    }
}

/// Which shard owns which slot.
#[derive(Clone)]
pub struct SlotMap {
    shard_of: Vec<u16>,
    /// By shard: one of its slots, for the header of a frame.
    slot_in: Vec<u16>,
}

impl SlotMap {
    /// `shard_of` has an entry below `shards` for every slot.
    pub fn new(shard_of: Vec<u16>, shards: usize) -> SlotMap {
        assert_eq!(shard_of.len(), SLOT_COUNT);
        let mut slot_in = vec![0; shards];
        for (slot, &shard) in shard_of.iter().enumerate().rev() {
            slot_in[shard as usize] = slot as u16;
        }
        SlotMap { shard_of, slot_in }
    }

    #[inline]
    pub fn shards(&self) -> usize {
        self.slot_in.len()
    }

    #[inline]
    pub fn slot_in(&self, shard: u16) -> u16 {
        self.slot_in[shard as usize]
    }

    #[inline]
    pub fn shard_of(&self, key: &[u8]) -> u16 {
        match self.shards() {
            1 => 0,
            _ => self.shard_of[slot_of(key) as usize],
        }
    }

    /// The key's shard, and a slot for the header of its frame: the key's own, unless there is only one shard.
    #[inline]
    pub fn place(&self, key: &[u8]) -> (u16, u16) {
        if self.shards() == 1 {
            return (0, 0);
        }
        let slot = slot_of(key);
        (self.shard_of[slot as usize], slot)
    }

    #[inline]
    pub fn of_slot(&self, slot: u16) -> Reach {
        Reach::One(self.shard_of[slot as usize])
    }

    pub fn everywhere(&self) -> Reach {
        Reach::One(0).and(Reach::One(self.shards() as u16 - 1))
    }

    #[inline]
    pub fn of_keys<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) -> Reach {
        let mut reach = Reach::Any;
        for key in keys {
            reach = reach.and(Reach::One(self.shard_of(key)));
            if reach == Reach::Several(0) {
                break;
            }
        }
        reach
    }

    #[inline]
    pub fn of_command(&self, spec: &Spec, args: &Args) -> Reach {
        if spec.flags & table::ALL_SHARDS != 0 || spec.named.is_some_and(|named| named.are_in(args)) {
            return self.everywhere();
        }
        self.of_keys(spec.key_positions(args).map(|at| args[at]))
    }
}

/// The first units of a pipeline, which may be in flight together without losing their order. The rest waits for their replies.
#[derive(Debug, PartialEq, Eq)]
pub struct Wave {
    pub units: usize,
    /// All of them go to this shard in one frame. None: each goes to its own shard.
    pub joined: Option<u16>,
    /// The local reads from this unit on are not sent. The sender executes them in order, once the wave is answered.
    defers_from: usize,
}

/// Single-shard units in front of a cross-shard unit join its frame, unless there are more than this.
const JOINING_MAX: usize = 8;
/// So many single-shard units behind a cross-shard unit get a wave of their own. In its frame they would lock their shards.
pub(crate) const FOLLOWING_MAX: usize = 64;

impl Wave {
    /// `body`: the packed command of a unit.
    pub fn of<'a>(
        units: impl ExactSizeIterator<Item = (Reach, Effect)> + DoubleEndedIterator + Clone,
        body: impl Fn(usize) -> &'a [u8],
    ) -> Wave {
        let wave = Wave::by_reach(units.clone().map(|unit| unit.0));
        if wave.joined.is_some() || wave.units == 1 {
            return wave;
        }
        Wave::by_effect(units.take(wave.units), body)
    }

    /// The first wave of units that have no cross-shard write: it keeps their pushes and reads in order.
    pub fn by_effect<'a>(
        units: impl ExactSizeIterator<Item = (Reach, Effect)> + DoubleEndedIterator + Clone,
        body: impl Fn(usize) -> &'a [u8],
    ) -> Wave {
        let (all, reaches) = (units.len(), units.clone().map(|unit| unit.0));
        match Order::of(units.clone()) {
            Order::Alternating(end) => Wave::joining(reaches, if all - end < FOLLOWING_MAX { all } else { end }),
            Order::Parallel(end) => match ReadOrder::of(units.take(end), body) {
                ReadOrder::Joined(end) => Wave::joining(reaches, end),
                ReadOrder::Parallel(deferring) => Wave {
                    defers_from: deferring.start,
                    ..Wave::parallel(deferring.end)
                },
            },
        }
    }

    #[inline]
    pub fn defers(&self, unit: usize, effect: Effect) -> bool {
        unit >= self.defers_from && effect.is_local()
    }

    fn parallel(units: usize) -> Wave {
        Wave {
            units,
            joined: None,
            defers_from: units,
        }
    }

    fn joining(reaches: impl Iterator<Item = Reach>, units: usize) -> Wave {
        Wave {
            joined: Some(reaches.take(units).fold(Reach::Any, Reach::and).shard()),
            ..Wave::parallel(units)
        }
    }

    /// The longest wave in which no cross-shard unit overtakes or is overtaken.
    fn by_reach(reaches: impl ExactSizeIterator<Item = Reach> + Clone) -> Wave {
        let all = reaches.len();
        match reaches.clone().position(|reach| matches!(reach, Reach::Several(_))) {
            None => Wave::parallel(all),
            Some(units) if units > JOINING_MAX => Wave::parallel(units),
            Some(_) => {
                let mut run = 0;
                let long_run_end = reaches.clone().position(|reach| {
                    run = if matches!(reach, Reach::Several(_)) { 0 } else { run + 1 };
                    run == FOLLOWING_MAX
                });
                Wave::joining(reaches, long_run_end.map_or(all, |end| end + 1 - FOLLOWING_MAX))
            }
        }
    }
}

/// Whether a gateway has to see the command by itself: it may wait, or changes which leases its connection holds.
#[inline]
pub fn needs_connection(spec: &Spec, args: &Args) -> bool {
    match spec.command {
        Command::Set => args.len() > 5 && spec.option_at(args, "WAIT").is_some(),
        command => matches!(command, Command::Lease | Command::Fill | Command::Leave),
    }
}

#[cfg(test)]
mod tests {
    use super::Reach::{Any, One, Several};
    use super::*;

    #[test]
    fn a_unit_goes_to_its_lowest_shard() {
        assert_eq!(Any.and(One(2)).and(One(2)), One(2));
        assert_eq!(One(2).and(One(1)).and(One(3)), Several(1));
        assert_eq!(Several(2).and(One(2)), Several(2));
    }

    #[test]
    fn a_cross_shard_unit_never_overtakes_or_is_overtaken() {
        let wave = |reaches: &[Reach]| {
            let wave = Wave::by_reach(reaches.iter().copied());
            (wave.units, wave.joined)
        };
        assert_eq!(wave(&[One(1), One(2)]), (2, None));
        assert_eq!(wave(&[One(3), Several(2), One(1)]), (3, Some(1)));
        assert_eq!(wave(&[&[One(3); 20][..], &[Several(2)]].concat()), (20, None));
        assert_eq!(wave(&[&[One(3), Several(2)], &[One(1); 100][..]].concat()), (2, Some(2)));
    }
}
