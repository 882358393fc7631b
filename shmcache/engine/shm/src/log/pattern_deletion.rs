//! The record with which an active-active peer has the other peers delete keys by a pattern (docs/internals/peers.md).
//!
//! Replay skips it. The other peers' relays have their workers execute it in steps.
//! ```text
//! value   | 3 | strings only | 0 | slot bitmap | the pattern | each exception |
//! pattern | bytes of the glob, u32 | bytes of the value, u32 | glob |
//! ```

use super::skim::skim_all;
use super::Body;
use crate::slots::SlotSet;

/// The first byte of the record's value. It distinguishes the record from FLUSHDB and SWAPDB, which have the same key.
const ACTION: u8 = 3;

/// Keys that match the glob, and whose value has this length. 0 stands for any length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pattern<'a> {
    pub glob: &'a [u8],
    pub value_bytes: u32,
}

#[derive(Debug, PartialEq, Eq)]
pub struct PatternDeletion<'a> {
    /// A bitmap of the slots in which keys are deleted.
    pub scope: &'a [u8],
    pub is_for_strings: bool,
    pub glob: &'a [u8],
    pub exceptions: Vec<Pattern<'a>>,
}

impl PatternDeletion<'_> {
    pub fn value(&self) -> Vec<u8> {
        debug_assert_eq!(self.scope.len(), SlotSet::BYTES);
        let mut value = [&[ACTION, self.is_for_strings.into(), 0], self.scope].concat();
        let first = Pattern {
            glob: self.glob,
            value_bytes: 0,
        };
        for pattern in [first].iter().chain(&self.exceptions) {
            value.extend((pattern.glob.len() as u32).to_le_bytes());
            value.extend(pattern.value_bytes.to_le_bytes());
            value.extend(pattern.glob);
        }
        value
    }
}

fn take_pattern<'a>(rest: &mut &'a [u8]) -> Option<Pattern<'a>> {
    let (glob_bytes, after) = rest.split_first_chunk()?;
    let (value_bytes, after) = after.split_first_chunk()?;
    let (glob, after) = after.split_at_checked(u32::from_le_bytes(*glob_bytes) as usize)?;
    *rest = after;
    Some(Pattern {
        glob,
        value_bytes: u32::from_le_bytes(*value_bytes),
    })
}

impl<'a> PatternDeletion<'a> {
    pub(super) fn decode(value: &'a [u8]) -> Option<Self> {
        let (&[ACTION, is_for_strings, _], rest) = value.split_first_chunk()? else {
            return None;
        };
        let (scope, mut rest) = rest.split_at_checked(SlotSet::BYTES)?;
        let glob = take_pattern(&mut rest)?.glob;
        let exceptions = std::iter::from_fn(|| take_pattern(&mut rest)).collect();
        rest.is_empty().then_some(PatternDeletion {
            scope,
            is_for_strings: is_for_strings != 0,
            glob,
            exceptions,
        })
    }
}

pub fn find_all(data: &[u8]) -> impl Iterator<Item = &[u8]> {
    skim_all(data)
        .filter(|record| matches!(record.body(), Body::PatternDeletion(_)))
        .map(|record| record.bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_keeps_its_patterns_and_is_no_sweep() {
        let deletion = PatternDeletion {
            scope: &[5; SlotSet::BYTES],
            is_for_strings: true,
            glob: b"user:*",
            exceptions: vec![Pattern {
                glob: b"",
                value_bytes: 24,
            }],
        };
        let value = deletion.value();
        assert_eq!(PatternDeletion::decode(&value), Some(deletion));
        assert!(crate::log::sweep::Sweep::decode(&value, 0, false).is_none());
        let without_exception = value.len() - 8;
        for end in (0..value.len()).filter(|&end| end != without_exception) {
            assert_eq!(PatternDeletion::decode(&value[..end]), None);
        }
    }
}
