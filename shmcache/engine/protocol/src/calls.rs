//! Calls, failures and durations of each command.

use crate::table::{Command, COMMANDS};

/// Steps of the single commands' times: up to 1,024 ns, 2,048 ns and so on, the last one a minute and more.
pub const STEPS: usize = 27;

/// What one command has done so far.
#[derive(Clone, Default)]
pub struct Calls {
    pub calls: u64,
    pub failed: u64,
    pub total_ns: u64,
    /// How many took as long as each step, and longer than the one before.
    pub steps: [u64; STEPS],
}

impl Calls {
    /// `calls`, `failed` of them, that took `ns` each.
    #[inline]
    pub fn note(&mut self, calls: u64, failed: u64, ns: u64) {
        self.calls += calls;
        self.failed += failed;
        self.total_ns += calls * ns;
        self.steps[step_of(ns)] += calls;
    }
}

/// By the command's number.
pub struct CallsByCommand(Vec<Calls>);

impl Default for CallsByCommand {
    fn default() -> CallsByCommand {
        CallsByCommand(vec![Calls::default(); COMMANDS.len()])
    }
}

impl CallsByCommand {
    /// `calls` of one command, `failed` of them, that took `ns` each.
    #[inline]
    pub fn note(&mut self, command: Command, calls: u64, failed: u64, ns: u64) {
        self.0[command as usize].note(calls, failed, ns);
    }

    /// Add what was counted elsewhere, which begins anew.
    pub fn take(&mut self, other: &mut CallsByCommand) {
        for (all, more) in self.0.iter_mut().zip(&mut other.0).filter(|(_, more)| more.calls > 0) {
            let more = std::mem::take(more);
            all.calls += more.calls;
            all.failed += more.failed;
            all.total_ns += more.total_ns;
            for (step, count) in all.steps.iter_mut().zip(more.steps) {
                *step += count;
            }
        }
    }

    /// Those that were called.
    pub fn called(&self) -> impl Iterator<Item = (&'static str, &Calls)> {
        let all = COMMANDS.iter().zip(&self.0);
        all.map(|(spec, calls)| (spec.name, calls))
            .filter(|(_, calls)| calls.calls > 0)
    }
}

#[inline]
fn step_of(ns: u64) -> usize {
    let thousands = ns.saturating_sub(1) >> 10;
    ((u64::BITS - thousands.leading_zeros()) as usize).min(STEPS - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_holds_all_up_to_its_bound() {
        assert_eq!([0, 1, 1024].map(step_of), [0; 3]);
        for step in 1..STEPS - 1 {
            let bound = 1024 << step;
            assert_eq!([bound / 2 + 1, bound].map(step_of), [step; 2]);
        }
        assert_eq!(step_of(u64::MAX), STEPS - 1);
    }

    #[test]
    fn only_what_was_called_is_told() {
        let mut calls = CallsByCommand::default();
        calls.note(Command::Get, 3, 1, 2000);
        calls.note(Command::Get, 1, 0, 500);
        let [(name, get)] = calls.called().collect::<Vec<_>>()[..] else {
            panic!()
        };
        assert_eq!((name, get.calls, get.failed, get.total_ns), ("GET", 4, 1, 6500));
        assert_eq!(get.steps[..2], [1, 3]);
    }
}
