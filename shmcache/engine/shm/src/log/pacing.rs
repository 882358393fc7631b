//! Back-pressure: a tailer may name the lag at which writers shall wait for it (docs/internals/log-and-files.md).
//!
//! ```text
//! a tailer's word at PACING_AT:   63            32 31                     0
//!                                 [ holder's pid  | largest lag, in bytes ]
//! ```
//!
//! The pid keeps a dead tailer's word from applying to its successor.
//! All of this is advice: a stale word makes a write wait a moment more or less, and overruns are detected as without it.

use super::tailer::{name_at, places_of};
use crate::clock::monotonic_us;
use crate::layout::{log, WORD};
use crate::memory::{Pages, SharedMap};
use std::collections::VecDeque;
use std::io;
use std::os::fd::BorrowedFd;

/// A tailer that has records to read, and has not moved for so long, is ignored until it moves.
const STALL_US: u64 = 2_000_000;
/// The tailers are checked again after so many bytes, or a sixteenth of the ring.
const CHECK_BYTES: u64 = 256 << 10;
/// So many bytes outside the ring count as one inside it: the annex holds eight rings.
const OUTSIDE_PER_BYTE: u64 = 8;
const SAMPLES_MAX: usize = 4096;

/// The word of the tailer with this place in the table.
pub(super) fn word_at(place: u64) -> u64 {
    log::PACING_AT + (place - log::TAILERS_AT) / log::TAILER_BYTES * WORD
}

pub(super) fn pack(pid: u64, lag_bytes_max: u64) -> u64 {
    pid << 32 | lag_bytes_max.min(u32::MAX as u64)
}

/// Whether a tailer of this name, which is shorter than a word, has asked writers to wait for it.
pub fn is_paced_by(map: &SharedMap, name: &str) -> bool {
    places_of(map, name).any(|place| map.load(word_at(place)) as u32 != 0)
}

/// Whether any tailer of the log has asked for that.
pub fn is_paced(header: &Pages) -> bool {
    (0..log::TAILERS).any(|index| header.word(log::PACING_AT + index * WORD) as u32 != 0)
}

/// One writer's view of a log's pacing tailers.
#[derive(Default)]
pub struct Pacer {
    /// No tailer lags too far while the head, with the weight outside the ring, is below this.
    permitted: u64,
    /// By tailer: a position before the head, and when the tailer was first seen there.
    behind: [Option<(u64, u64)>; log::TAILERS as usize],
    /// Heads, each with the weight outside the ring up to there.
    samples: VecDeque<(u64, u64)>,
}

impl Pacer {
    /// The name of a tailer that the next write should wait for.
    #[inline]
    pub fn laggard(&mut self, map: &SharedMap) -> Option<String> {
        let (head, outside) = (map.load(log::HEAD), map.load(log::OUTSIDE_BYTES) / OUTSIDE_PER_BYTE);
        if head + outside < self.permitted {
            return None;
        }
        self.check(map, head, outside, monotonic_us())
    }

    #[cold]
    fn check(&mut self, map: &SharedMap, head: u64, outside: u64, now_us: u64) -> Option<String> {
        self.sample(head, outside);
        let (mut room, mut laggard) = (CHECK_BYTES.min(map.load(log::RING_BYTES) / 16), None);
        for index in 0..self.behind.len() {
            let place = log::TAILERS_AT + index as u64 * log::TAILER_BYTES;
            let (word, before) = (map.load(word_at(place)), self.behind[index].take());
            let lag_max = word as u32 as u64;
            if lag_max == 0 || word >> 32 != map.load(place + log::TAILER_PID) {
                continue;
            }
            let position = map.load(place + log::TAILER_POSITION);
            if !(map.load(log::TAIL)..head).contains(&position) {
                continue;
            }
            let since_us = before.filter(|seen| seen.0 == position).map_or(now_us, |seen| seen.1);
            self.behind[index] = Some((position, since_us));
            if now_us - since_us < STALL_US {
                let lag = head - position + outside.saturating_sub(self.outside_at(position));
                room = room.min(lag_max.saturating_sub(lag));
                laggard = laggard.or((lag >= lag_max).then_some(place));
            }
        }
        self.permitted = head + outside + room;
        laggard.map(|place| name_at(map, place))
    }

    fn sample(&mut self, head: u64, outside: u64) {
        if self.samples.back().is_none_or(|last| last.1 != outside) {
            if self.samples.len() == SAMPLES_MAX {
                self.samples.pop_front();
            }
            self.samples.push_back((head, outside));
        }
    }

    fn outside_at(&self, position: u64) -> u64 {
        self.samples[self.samples.partition_point(|sample| sample.0 <= position).saturating_sub(1)].1
    }
}

/// The log of another process, for a coordinator or a relay that makes it write.
pub struct WatchedLog {
    header: SharedMap,
    pacer: Pacer,
}

impl WatchedLog {
    pub fn open(fd: BorrowedFd) -> io::Result<WatchedLog> {
        SharedMap::fixed(fd, log::RING_AT).map(|header| WatchedLog {
            header,
            pacer: Pacer::default(),
        })
    }

    pub fn head(&self) -> u64 {
        self.header.load(log::HEAD)
    }

    #[inline]
    pub fn laggard(&mut self) -> Option<String> {
        self.pacer.laggard(&self.header)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::{LogTailer, LogWriter};
    use std::os::fd::AsFd;

    const HALF: u64 = 512 << 10;

    fn paced_log() -> (LogWriter, LogTailer) {
        let object = crate::testing::memory();
        let writer = LogWriter::create(object.as_fd(), 2 * HALF).unwrap();
        let tailer = LogTailer::register(object.as_fd(), "keeper", None).unwrap();
        tailer.pace(u64::MAX);
        (writer, tailer)
    }

    #[test]
    fn a_stalled_tailer_is_ignored_until_it_moves() {
        let ((writer, mut tailer), mut pacer) = (paced_log(), Pacer::default());
        assert_eq!(pacer.check(writer.map(), HALF - 8, 0, 0), None);
        assert_eq!(pacer.check(writer.map(), HALF, 0, STALL_US - 1).as_deref(), Some("keeper"));
        assert_eq!(pacer.check(writer.map(), HALF, 0, STALL_US), None);
        tailer.position = 8;
        tailer.report();
        assert!(pacer.check(writer.map(), HALF + 8, 0, STALL_US).is_some());
        drop(tailer);
        assert_eq!(pacer.check(writer.map(), HALF + 8, 0, STALL_US), None);
    }

    #[test]
    fn values_outside_the_ring_count_until_they_are_read() {
        let ((writer, mut tailer), mut pacer) = (paced_log(), Pacer::default());
        assert_eq!(pacer.check(writer.map(), 0, 0, 0), None);
        assert!(pacer.check(writer.map(), 64, HALF, 0).is_some());
        tailer.position = 64;
        tailer.report();
        assert_eq!(pacer.check(writer.map(), 128, HALF, 0), None);
    }
}
