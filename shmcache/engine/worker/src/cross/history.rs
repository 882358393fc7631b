//! Predicts the result of a script's call to another shard from earlier runs of that script, as a processor predicts branches.
//!
//! Most calls of real scripts always get the same result: OK, 1, a setting. Once a call has repeated its result often enough, the script gets
//! that result at once, and the command is deferred. `forecast.rs` verifies it before anything is committed.

use super::Answer;
use protocol::table::Spec;
use protocol::Args;

/// Calls that are remembered. Two with the same position replace each other.
const CALLS: usize = 4096;
/// Equal results before the first prediction. Each change of a predicted result multiplies them by `BACKOFF`.
const REPEATS_MIN: u32 = 8;
const REPEATS_MAX: u32 = 8192;
const BACKOFF: u32 = 4;
/// Larger results are not predicted.
const TEXT_BYTES_MAX: usize = 64;
const ELEMENTS_MAX: usize = 16;

/// One call of one script.
#[derive(Clone, Copy)]
pub struct Call(u64);

impl Call {
    /// The key's length tells the calls of one command apart, but not the keys that differ in an id.
    pub fn of(script: u64, spec: &Spec, args: &Args) -> Call {
        let shape = [spec.command as u64, args.len() as u64, args[1].len() as u64].map(u64::to_le_bytes);
        Call(xxhash_rust::xxh3::xxh3_64_with_seed(shape.as_flattened(), script))
    }
}

struct Record {
    call: u64,
    result: Option<Answer>,
    repeats: u32,
    needed: u32,
}

#[derive(Default)]
pub struct History(Vec<Option<Record>>);

fn is_short(answer: &Answer, is_element: bool) -> bool {
    match answer {
        Answer::Bytes(text) => text.len() <= TEXT_BYTES_MAX,
        Answer::Array(all) => !is_element && all.len() <= ELEMENTS_MAX && all.iter().all(|one| is_short(one, true)),
        _ => true,
    }
}

impl History {
    pub fn predict(&self, Call(call): Call) -> Option<&Answer> {
        let record = self.0.get(call as usize % CALLS)?.as_ref()?;
        record
            .result
            .as_ref()
            .filter(|_| record.call == call && record.repeats >= record.needed)
    }

    /// Whether the last real result was an error, or long.
    pub fn was_unusual(&self, Call(call): Call) -> bool {
        matches!(self.0.get(call as usize % CALLS), Some(Some(record)) if record.call == call && record.result.is_none())
    }

    /// Record a real result. None: an error.
    pub fn observe(&mut self, Call(call): Call, result: Option<&Answer>) {
        self.0.resize_with(CALLS, || None);
        let (place, result) = (
            &mut self.0[call as usize % CALLS],
            result.filter(|answer| is_short(answer, false)),
        );
        let needed = match place.as_mut().filter(|record| record.call == call) {
            Some(record) if result.is_some() && record.result.as_ref() == result => {
                record.repeats = record.repeats.saturating_add(1);
                return;
            }
            Some(record) if record.repeats >= record.needed => (record.needed * BACKOFF).min(REPEATS_MAX),
            Some(record) => record.needed,
            None => REPEATS_MIN,
        };
        *place = Some(Record {
            call,
            result: result.cloned(),
            repeats: 1,
            needed,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The wrong predictions and the right ones, when a wrong one is followed by the real result.
    fn run(results: impl Iterator<Item = Answer>) -> (usize, usize) {
        let (mut history, mut wrong, mut right) = (History::default(), 0, 0);
        for result in results {
            match history.predict(Call(7)).map(|predicted| *predicted == result) {
                Some(true) => right += 1,
                predicted => {
                    wrong += usize::from(predicted.is_some());
                    history.observe(Call(7), Some(&result));
                }
            }
        }
        assert!(history.predict(Call(7 + CALLS as u64)).is_none());
        (wrong, right)
    }

    #[test]
    fn only_short_results_that_repeat_are_predicted() {
        assert_eq!(run((0..100).map(|_| Answer::Int(1))), (0, 92));
        assert_eq!(run((0..100).map(Answer::Int)), (0, 0));
        assert_eq!(run((0..100).map(|_| Answer::Bytes(vec![0; 65]))), (0, 0));
    }

    #[test]
    fn a_result_that_changes_regularly_is_mispredicted_only_a_few_times() {
        for period in [10, 100, 1000] {
            assert!(
                run((0..100_000).map(|number| Answer::Int(number / period))).0 <= 4,
                "{period}"
            );
        }
    }
}
