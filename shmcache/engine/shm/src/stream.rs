//! The shard stream: a copy of a shard that any reader can take while the worker goes on writing. Snapshots, full syncs, slot
//! moves, exports and a change of the worker count all read it.
//!
//! ```text
//!   [flushes] part, log up to its position, part, log up to its position, ... last part, log up to the head
//! ```
//!
//! # Why the records, applied in this order, give the shard's state
//! A *part* is the entries of some buckets, some leaves of a tree, or one large value.
//! The worker stores APPLIED_POSITION (release) after the effects of
//! the records below it, and the stream loads it (acquire) before it reads a part. It reads no part until that position has reached
//! the log that it has already given out. So:
//! * No part is older than a log record before it: a deleted key does not come back.
//! * Each later write follows in the log, which has no gap. A record that a part already includes has no newer stamp, and changes nothing.
//!   An element's record may take effect again, but all later ones follow it.
//!
//! A part may include writes beyond its position. The stream therefore ends only at the head that the log had after the last part.
//!
//! # A stream whose tailer paces the writers
//! Writers that are faster than the stream refill the log as it is read, so each part would be followed by half a ring. Such a
//! stream therefore reads no more log than entries until its walk ends. Several parts in a row are one larger part to the rules above.

use crate::layout::{header, SLOT_COUNT};
use crate::log::libraries::{self, Files};
use crate::log::moved::count_keys;
use crate::log::{split, FrameError, LogTailer, TailError};
use crate::reader::copy::{LargeValue, Scope};
use crate::reader::{ShardReader, Unread};
use crate::slots::in_scope;
use std::time::Instant;

/// Entries that are read at a time. A worker on the same core waits for so long.
const PART_BYTES: usize = 64 << 10;
/// A pacing stream reads at most so many bytes of entries while its log is due.
const LOG_LEAD_BYTES_MAX: i64 = 1 << 20;

/// What one call has appended to its buffer.
#[derive(Debug, Default)]
pub struct StreamFrame {
    /// Keys among the entries, without subkeys.
    pub keys: usize,
    /// The largest stamp of the log that was read.
    pub last_stamp: u64,
}

pub struct ShardStream {
    scope: Scope,
    /// Slot -> 1 if the log's records of that slot are kept, else 0. Empty: all are.
    log_filter: Vec<u16>,
    owes_flushes: bool,
    /// If set, the stream begins with the function libraries of these files.
    pub libraries: Option<Files>,
    /// Where the walk of the index goes on; None at its end.
    cursor: Option<u64>,
    /// Large values and trees of the buckets that were read. Each gets parts of its own.
    large: Vec<LargeValue>,
    /// The log is due up to this position.
    log_due: u64,
    /// The bytes of log that were read, less those of parts.
    log_lead: i64,
    is_complete: bool,
    yield_at: Instant,
}

impl ShardStream {
    /// `filters_log`: the scope's slots also select the log's records. `flushes`: begin with the flushes that the shard remembers.
    pub fn new(scope: Scope, filters_log: bool, flushes: bool) -> ShardStream {
        let slots = if filters_log && !scope.slots.is_empty() {
            SLOT_COUNT as u16
        } else {
            0
        };
        ShardStream {
            log_filter: (0..slots).map(|slot| in_scope(&scope.slots, slot) as u16).collect(),
            scope,
            owes_flushes: flushes,
            libraries: None,
            cursor: Some(0),
            large: Vec::new(),
            log_due: 0,
            log_lead: 0,
            is_complete: false,
            yield_at: Instant::now(),
        }
    }

    /// Whether the records so far are the shard's state at the tailer's position.
    pub fn is_walked(&self) -> bool {
        self.is_complete
    }

    /// How much of the index has been read. The cursor counts with its bits reversed.
    pub fn permille(&self) -> u32 {
        match self.cursor {
            _ if self.is_complete => 1000,
            Some(cursor) => ((cursor.reverse_bits() as u128 * 1000) >> 64) as u32,
            None => 999,
        }
    }

    /// The size of the large value that is the next part; 0 if buckets or small elements come next.
    pub fn next_value_bytes(&self) -> usize {
        self.large.last().map_or(0, LargeValue::bytes)
    }

    /// Append the next records, about `max_bytes`, to the empty `out`. A value that does not fit waits for the next call, and a larger
    /// one than `max_bytes` goes alone. After the walk only the log follows.
    ///
    /// After `Unread::Busy` the caller may try again. After any other error the stream has a gap.
    pub fn read(
        &mut self,
        reader: &ShardReader,
        mut log: Option<&mut LogTailer>,
        max_bytes: usize,
        whole: bool,
        out: &mut Vec<u8>,
    ) -> Result<StreamFrame, FrameError> {
        if self.is_complete {
            return self.read_log(reader, log, max_bytes, whole, out);
        }
        let mut frame = StreamFrame::default();
        // Entries outside the scope count too, so that a frame of few slots takes no longer than others.
        let mut work = 0;
        loop {
            let room = max_bytes.saturating_sub(work).max(1);
            let owes_part = self.log_lead > 0 && (self.cursor.is_some() || !self.large.is_empty());
            let step = match log.as_deref_mut() {
                Some(tailer) if tailer.position < self.log_due && !(owes_part && tailer.is_pacing() && !tailer.is_sweeping()) => {
                    let due = (self.log_due - tailer.position) as usize;
                    self.copy_log(reader, tailer, room.min(due), whole, out, &mut frame)
                }
                _ if work > 0 && self.next_value_bytes() > room => return Ok(frame),
                tailer => self.copy_part(reader, tailer.as_deref(), room, out, &mut frame),
            };
            match step {
                Err(FrameError::Unread(Unread::Busy)) if work > 0 => return Ok(frame),
                step => work += step?.max(1),
            }
            let has_log = log.as_ref().is_none_or(|tailer| tailer.position >= self.log_due);
            self.is_complete = self.cursor.is_none() && self.large.is_empty() && has_log;
            if self.is_complete || work >= max_bytes {
                return Ok(frame);
            }
        }
    }

    /// As `read`, but only the log, up to its head. A caller that pauses keeps the ring from overrunning the stream with it.
    pub fn read_log(
        &mut self,
        reader: &ShardReader,
        log: Option<&mut LogTailer>,
        max_bytes: usize,
        whole: bool,
        out: &mut Vec<u8>,
    ) -> Result<StreamFrame, FrameError> {
        let mut frame = StreamFrame::default();
        if let Some(tailer) = log {
            self.copy_log(reader, tailer, max_bytes, whole, out, &mut frame)?;
        }
        Ok(frame)
    }

    /// Returns the work that it took, in bytes.
    fn copy_part(
        &mut self,
        reader: &ShardReader,
        log: Option<&LogTailer>,
        room: usize,
        out: &mut Vec<u8>,
        frame: &mut StreamFrame,
    ) -> Result<usize, FrameError> {
        self.yield_core();
        let applied = reader.header_acquire(header::APPLIED_POSITION);
        if log.is_some_and(|tailer| applied < tailer.position) {
            // The worker is between a log record and its effect, or was killed there.
            return Err(Unread::Busy.into());
        }
        if log.is_some_and(|tailer| tailer.is_sweeping()) {
            // The sweep's record may have been given out already, and would not cover the keys of this part.
            self.log_due = self.log_due.max(applied);
            return Err(Unread::Busy.into());
        }
        if let Some(files) = &self.libraries {
            // Like a part, they are no older than `applied`. They are a step of their own, so a busy bucket cannot lose them.
            let packed = files
                .read(reader.header_acquire(header::LIBRARIES))
                .map_err(|_| Unread::Busy)?;
            out.extend(libraries::statement(packed.as_deref().unwrap_or(libraries::NONE)));
            self.libraries = None;
            return Ok(out.len());
        }
        if let Some((start, _)) = &mut self.scope.within {
            *start = reader.released_to().max(*start);
        }
        let start = out.len();
        let mut work = 0;
        if let Some(value) = self.large.last_mut() {
            if reader.copy_large(value, room.min(PART_BYTES), &self.scope, out)? {
                self.large.pop();
            }
        } else if let Some(cursor) = self.cursor {
            let (next, skipped_bytes) = reader.copy_buckets(cursor, room.min(PART_BYTES), &self.scope, out, &mut self.large)?;
            (self.cursor, work) = ((next != 0).then_some(next), skipped_bytes);
        }
        frame.keys += count_keys(&out[start..]);
        if std::mem::take(&mut self.owes_flushes) {
            // Read after the part, they include each flush that it has seen. The log may no longer have them.
            out.splice(start..start, reader.flush_records());
        }
        self.log_due = match log {
            Some(tailer) if self.cursor.is_none() && self.large.is_empty() => tailer.position + tailer.lag_bytes(),
            _ => applied,
        };
        work += out.len() - start;
        self.log_lead -= work as i64;
        Ok(work)
    }

    /// Returns the bytes that it has read.
    fn copy_log(
        &mut self,
        reader: &ShardReader,
        tailer: &mut LogTailer,
        max_bytes: usize,
        whole: bool,
        out: &mut Vec<u8>,
        frame: &mut StreamFrame,
    ) -> Result<usize, FrameError> {
        let Some(mut read) = tailer.poll_short_frame(max_bytes, reader, whole)? else {
            self.log_due = tailer.position;
            return Ok(0);
        };
        let bytes = read.records.len();
        self.log_lead = (self.log_lead + bytes as i64).min(LOG_LEAD_BYTES_MAX);
        frame.last_stamp = frame.last_stamp.max(read.last_stamp);
        if !self.log_filter.is_empty() {
            let parts = split::split(&read.records, &self.log_filter, 2, 0);
            read.records = parts.map_err(|(_, what)| TailError::Corrupt(read.from, what))?.swap_remove(1);
        }
        if read.records.len() > out.capacity() {
            // A large value is not copied again.
            read.records.splice(..0, out.drain(..));
            *out = read.records;
        } else {
            out.extend_from_slice(&read.records);
        }
        Ok(bytes)
    }

    /// Let a worker on the same core serve its requests. On an overloaded host a yield waits for all other processes, so the
    /// stream then runs for as long as it has waited.
    fn yield_core(&mut self) {
        let began = Instant::now();
        if began >= self.yield_at {
            std::thread::yield_now();
            let now = Instant::now();
            self.yield_at = now + (now - began);
        }
    }
}
