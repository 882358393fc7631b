//! The slow log: the latest commands whose own execution took long. What they waited for before that is not in it.

use shm::databases::bare;
use std::collections::VecDeque;
use std::time::{SystemTime, UNIX_EPOCH};

pub const DEFAULT_THRESHOLD_US: i64 = 10_000;
pub const DEFAULT_ENTRIES: usize = 128;
pub const MAX_ENTRIES: usize = 100_000;
/// Of one command, as Redis keeps it.
const WORDS: usize = 32;
const WORD_BYTES: usize = 128;
/// Commands that are timed together are told apart from this threshold on; below it each is timed by itself.
const TOGETHER_NS: u64 = 100_000;

pub struct Slow {
    /// When it ended, unix us. Each has another: it is its number, too.
    pub at_us: u64,
    pub took_us: u64,
    /// The message that it came in, and its place there.
    pub request: u64,
    pub place: usize,
    pub words: Vec<Vec<u8>>,
}

pub struct SlowLog {
    threshold_us: i64,
    length_max: usize,
    /// Newest last.
    pub entries: VecDeque<Slow>,
    last_us: u64,
    /// The message that is being carried out.
    pub request: u64,
}

impl SlowLog {
    pub fn new(threshold_us: i64, length_max: usize) -> SlowLog {
        SlowLog {
            threshold_us,
            length_max,
            entries: VecDeque::new(),
            last_us: 0,
            request: 0,
        }
    }

    /// Negative: nothing is noted.
    pub fn configure(&mut self, threshold_us: i64, length_max: usize) {
        (self.threshold_us, self.length_max) = (threshold_us, length_max);
        let over = self.entries.len().saturating_sub(length_max);
        self.entries.drain(..over);
    }

    #[inline]
    pub fn threshold_ns(&self) -> u64 {
        u64::try_from(self.threshold_us).map_or(u64::MAX, |us| us.saturating_mul(1000))
    }

    /// Whether quick commands may have one look at the clock together.
    #[inline]
    pub fn allows_groups(&self) -> bool {
        self.threshold_ns() >= TOGETHER_NS
    }

    /// Remember a command; `together`: it is the first of so many, one of which took long.
    pub fn note(&mut self, args: &[&[u8]], ns: u64, place: usize, together: usize) {
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |time| time.as_micros() as u64);
        self.last_us = now.max(self.last_us + 1);
        let mut words = shortened(args);
        if together > 1 {
            words.push(format!("(one of {together})").into_bytes());
        }
        if self.entries.len() >= self.length_max {
            self.entries.pop_front();
        }
        if self.length_max > 0 {
            self.entries.push_back(Slow {
                at_us: self.last_us,
                took_us: ns / 1000,
                request: self.request,
                place,
                words,
            });
        }
    }
}

/// A command as the slow log has it.
pub fn shortened(args: &[&[u8]]) -> Vec<Vec<u8>> {
    let word = |arg: &&[u8]| {
        let arg = bare(arg);
        let kept = &arg[..arg.len().min(WORD_BYTES)];
        match arg.len() - kept.len() {
            0 => kept.to_vec(),
            more => [kept, format!("... ({more} more bytes)").as_bytes()].concat(),
        }
    };
    if args.len() <= WORDS {
        return args.iter().map(word).collect();
    }
    let mut words: Vec<Vec<u8>> = args[..WORDS - 1].iter().map(word).collect();
    words.push(format!("... ({} more arguments)", args.len() - WORDS + 1).into_bytes());
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_go_and_what_is_long_is_cut() {
        let mut log = SlowLog::new(10, 2);
        for number in 0..5u8 {
            log.note(&[b"SET", &[b'0' + number]], 20_000, 0, 1);
        }
        let kept: Vec<_> = log.entries.iter().map(|slow| slow.words[1][0]).collect();
        assert_eq!(kept, b"34");
        assert!(log.entries[0].at_us < log.entries[1].at_us);
        log.configure(-1, 1);
        assert_eq!((log.entries.len(), log.threshold_ns()), (1, u64::MAX));
        let long = [b'x'; 130];
        let cut = shortened(&[&long[..]; 33]);
        assert_eq!((cut.len(), &cut[0][128..]), (32, &b"... (2 more bytes)"[..]));
        assert_eq!(cut[31], b"... (2 more arguments)");
    }
}
