//! What a tailer ships: whole groups with the positions they span, and the large values in them.
//!
//! # Values that the ring does not hold
//! A SetRef record refers to a value in the data region. The frame has a plain Set instead, with the value read from there.
//! * A record is published before it is applied, so the entry is looked up only when APPLIED_POSITION has passed the record's
//!   group. If that takes long, because the worker has died, the result is `Busy`.
//! * The entry may have been replaced or deleted since. Then the record is dropped, which leaves a *gap* up to its *successor*,
//!   the key's later record. A replica that was promoted within a gap would lose an acknowledged value. So the frame is extended
//!   to the log's head, before which all successors lie. A further gap extends it again.
//! * The shard never had the states within a gap. So the relay makes one group of the rest of the frame (`Frame::join_gaps`), and
//!   the AOF notes their time (`Frame::note_gaps`), which point-in-time recovery refuses.
//! * A slot move's drop is sent before that group. A sweep or any other flush ends the group: if a value is still missing then,
//!   nothing hides those states (`Frame::is_torn`).
//!
//! A successor without a value, such as a Deadline record, also becomes a Set, or is dropped in turn. A packed
//! element has no stamp to show whether it has changed again. Its current value is sent, and its gap stays open.
//!
//! # Receivers that lack partial records
//! With `whole`, patches and splices are treated like SetRef records, so such a receiver gets whole values.

use super::body::Body;
use super::mark::{add_needs, Needs};
use super::merge::join;
use super::moved::drops_first;
use super::record::{Effect, Record, Regrouped};
use super::ring;
use super::skim::skim_all;
use super::sweep::Sweep;
use super::tailer::{read_groups_until, LogTailer, TailError};
use crate::layout::{header, log, Kind, WORD};
use crate::reader::walk::{Sight, Visitor};
use crate::reader::{ShardReader, Unread};
use std::cell::Cell;
use std::collections::HashSet;
use std::time::{Duration, Instant};

/// A larger frame is refused, and its receiver takes a full sync instead.
pub const MAX_FRAME_BYTES: usize = 2 << 30;

/// How long a tailer waits for the worker to apply a record that it has logged.
const APPLY_TIMEOUT: Duration = Duration::from_millis(2);

#[derive(Debug)]
pub enum FrameError {
    Tail(TailError),
    /// The data region cannot be read just now; nothing was consumed.
    Unread(Unread),
    TooLarge,
}

impl From<TailError> for FrameError {
    fn from(error: TailError) -> FrameError {
        FrameError::Tail(error)
    }
}

impl From<Unread> for FrameError {
    fn from(error: Unread) -> FrameError {
        FrameError::Unread(error)
    }
}

/// Whole groups of the log, from one position to another.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Frame {
    pub from: u64,
    pub to: u64,
    /// The range of sequence numbers includes omitted records, so consecutive frames leave no holes.
    pub first_seq: u64,
    pub last_seq: u64,
    pub last_stamp: u64,
    pub count: u64,
    pub needs: Needs,
    pub records: Vec<u8>,
    /// An overwritten large value was omitted, and a flush lies between it and its key's next record. A replica could show a
    /// state that never existed, so it needs a full sync.
    pub is_torn: bool,
    /// The offset in `records` of the first group from which an overwritten large value was omitted.
    first_gap: Option<usize>,
    /// The stamps from the first record whose large value was omitted, to the last record that replaces such a value.
    gap_stamps: Option<(u64, u64)>,
}

impl LogTailer {
    /// The next records, of about `max_bytes` and up to about the stamp `until`. If there is a `reader`, it fills in large
    /// values, and with `whole` it turns partial updates into whole values. An error leaves the position unchanged.
    pub fn poll_frame(
        &mut self,
        max_bytes: usize,
        reader: Option<&ShardReader>,
        whole: bool,
        until: u64,
    ) -> Result<Option<Frame>, FrameError> {
        // The values that short references stand for count too. Otherwise the tailer would seem stalled while it copies them.
        let referred = Cell::new(0);
        self.poll_frame_until(max_bytes, reader, whole, |record| {
            if let (Effect::SetRef, Some((_, bytes))) = (record.effect, record.place()) {
                referred.set(bytes.saturating_add(referred.get()));
            }
            record.stamp >= until || referred.get() >= max_bytes as u64
        })
    }

    /// Read the next records, ending after the first group that refers to a large value: `max_bytes` of references could stand
    /// for gigabytes.
    pub fn poll_short_frame(&mut self, max_bytes: usize, reader: &ShardReader, whole: bool) -> Result<Option<Frame>, FrameError> {
        let refers = |record: &Record| record.effect == Effect::SetRef || whole && record.effect.is_partial();
        self.poll_frame_until(max_bytes, Some(reader), whole, refers)
    }

    fn poll_frame_until(
        &mut self,
        max_bytes: usize,
        reader: Option<&ShardReader>,
        whole: bool,
        is_last: impl Fn(&Record) -> bool + Copy,
    ) -> Result<Option<Frame>, FrameError> {
        let mut frame = Frame {
            from: self.position,
            to: self.position,
            ..Frame::default()
        };
        let mut gaps = Gaps {
            whole,
            ..Gaps::default()
        };
        let mut must_reach = 0;
        loop {
            let start = frame.records.len();
            let next = read_groups_until(&self.map, frame.to, max_bytes, is_last, &mut frame.records)?;
            let has_references = frame.account(start, whole);
            if let (true, Some(reader)) = (has_references || !gaps.keys.is_empty(), reader) {
                wait_until_applied(reader, next)?;
                let raw = frame.records.split_off(start);
                if gaps.resolve(reader, &raw, &mut frame)? {
                    must_reach = ring::readable_to(self.map.word(log::HEAD));
                }
            }
            if frame.records.len() > MAX_FRAME_BYTES {
                return Err(FrameError::TooLarge);
            }
            let stuck = next == frame.to;
            frame.to = next;
            if stuck || next >= must_reach {
                break;
            }
        }
        if frame.to == frame.from {
            return Ok(None);
        }
        self.position = frame.to;
        self.report();
        Ok(Some(frame))
    }
}

impl Frame {
    pub fn join_gaps(mut self) -> Frame {
        let Some(start) = self.first_gap else { return self };
        if skim_all(&self.records[start..]).any(|record| record.dropped_slots().is_some()) {
            let (drops, rest) = drops_first(&self.records.split_off(start));
            self.records.extend(drops.iter().chain(&rest));
            self.count = skim_all(&self.records).count() as u64;
        }
        join(&mut self.records[start..]);
        self
    }

    /// If an overwritten large value was omitted, append a record of the affected period, which point-in-time recovery refuses.
    pub fn note_gaps(mut self) -> Frame {
        if let Some((stamp, deadline)) = self.gap_stamps.filter(|_| self.first_gap.is_some()) {
            let base = Record {
                seq: self.last_seq,
                stamp,
                deadline,
                ..Record::deletion(&[])
            };
            base.storing(&Body::Mark(&[]), |mark| mark.encode(&mut self.records));
            self.count += 1;
        }
        self
    }

    /// Count the verified records from byte `start` on. Returns whether one of them needs its value from the data region.
    fn account(&mut self, start: usize, whole: bool) -> bool {
        let mut has_references = false;
        for record in skim_all(&self.records[start..]) {
            has_references |= record.is(Effect::SetRef) || whole && record.effect().is_some_and(Effect::is_partial);
            if self.first_seq == 0 {
                self.first_seq = record.seq();
            }
            self.last_seq = record.seq();
            self.last_stamp = self.last_stamp.max(record.stamp());
            self.count += 1;
            if let Body::Mark(shards) = record.body() {
                add_needs(shards, record.stamp(), &mut self.needs);
            }
        }
        has_references
    }
}

/// The stamp ranges in which these AOF records lack a large value that was overwritten before being copied.
pub fn noted_gaps(records: &[u8]) -> Vec<(u64, u64)> {
    let marks = skim_all(records)
        .filter(|record| matches!(record.body(), Body::Mark(_)))
        .flat_map(|mark| Record::decode(mark.bytes));
    marks
        .filter(|(mark, _)| mark.deadline != 0)
        .map(|(mark, _)| (mark.stamp, mark.deadline))
        .collect()
}

fn widened(stamps: Option<(u64, u64)>, (first, last): (u64, u64)) -> Option<(u64, u64)> {
    Some(stamps.map_or((first, last), |known| (known.0.min(first), known.1.max(last))))
}

/// The keys whose large values were omitted because they are overwritten, and whose next record is not in the frame yet.
#[derive(Default)]
struct Gaps {
    /// Patches and splices are replaced by whole values.
    whole: bool,
    keys: HashSet<Vec<u8>>,
    /// The last group had a FLUSHDB or SWAPDB that did not delete all of `keys`.
    outlast_sweep: bool,
}

impl Gaps {
    /// Append the groups in `raw` to the frame, with values instead of references. Returns whether an overwritten value was
    /// omitted.
    fn resolve(&mut self, reader: &ShardReader, raw: &[u8], frame: &mut Frame) -> Result<bool, FrameError> {
        let mut out = Regrouped::onto(std::mem::take(&mut frame.records));
        let (mut dropped, mut has_gap, mut group_start) = (0, false, out.bytes.len());
        let (mut at, mut group_stamps, mut was_open) = (0, None, !self.keys.is_empty());
        let mut sweep: Option<Sweep> = None;
        while at < raw.len() {
            let (record, length) = Record::decode(&raw[at..]).map_err(|what| TailError::Corrupt(frame.to, what))?;
            // A flush record directly after a sweep shows that the sweep has deleted all keys of the shard.
            let is_flush = record.effect == Effect::Flush && !record.is_move();
            frame.is_torn |=
                std::mem::take(&mut self.outlast_sweep) != is_flush && !self.keys.is_empty() && frame.first_gap.is_some();
            if let (Body::Sweep(found), 0) = (record.body(), record.node) {
                sweep.get_or_insert(found);
            }
            let wants_value = match record.effect {
                Effect::SetRef => true,
                effect if effect.is_partial() && self.whole => true,
                effect if effect.keeps_value() => self.keys.contains(record.key),
                _ => false,
            };
            if !wants_value {
                // Any record that sets or deletes a key closes that key's gap.
                if !self.keys.is_empty() && !record.effect.keeps_value() {
                    self.keys.remove(record.key);
                }
                out.push(&raw[at..at + length]);
            } else {
                let mut may_be_newer = false;
                let is_written = out.push_if(|bytes| write_value(reader, &record, bytes, &mut may_be_newer))?;
                dropped += u64::from(!is_written);
                if is_written && !may_be_newer {
                    self.keys.remove(record.key);
                } else {
                    self.keys.insert(record.key.to_vec());
                    has_gap = true;
                    // Active-active peers apply writes in different orders anyway, so their groups are not joined.
                    frame.first_gap = frame.first_gap.or((record.node == 0).then_some(group_start));
                }
            }
            group_stamps = widened(group_stamps, (record.stamp, record.stamp));
            if !record.more {
                if let Some(sweep) = sweep.take() {
                    self.keys.retain(|key| !sweep.surely_deletes(key));
                    self.outlast_sweep = !self.keys.is_empty();
                }
                let is_open = !self.keys.is_empty();
                if let Some(stamps) = group_stamps.take().filter(|_| was_open || is_open) {
                    frame.gap_stamps = widened(frame.gap_stamps, stamps);
                }
                was_open = is_open;
                out.end_group();
                group_start = out.bytes.len();
            }
            if out.bytes.len() > MAX_FRAME_BYTES {
                return Err(FrameError::TooLarge);
            }
            at += length;
        }
        frame.records = out.bytes;
        frame.count -= dropped;
        Ok(has_gap)
    }
}

/// Append the record as a Set with its value from the data region. False: the value is not there any more.
fn write_value(reader: &ShardReader, record: &Record, out: &mut Vec<u8>, may_be_newer: &mut bool) -> Result<bool, Unread> {
    let start = out.len();
    let mut writer = ValueWriter {
        record,
        out,
        may_be_newer,
    };
    reader.visit_logged(record.key, &mut writer)?;
    Ok(out.len() > start)
}

struct ValueWriter<'a> {
    record: &'a Record<'a>,
    out: &'a mut Vec<u8>,
    /// The value is that of a packed element, and its collection has been written since the record.
    may_be_newer: &'a mut bool,
}

impl ValueWriter<'_> {
    /// A record that keeps the value may lack the deadline, so that comes from the data region too.
    fn write(&mut self, kind: Kind, deadline: u64, bytes: usize, fill: impl FnOnce(&mut [u8])) {
        let set = Record {
            effect: Effect::Set,
            kind,
            deadline,
            value: &[],
            ..*self.record
        };
        set.encode_with(bytes, self.out, fill);
    }
}

impl Visitor for ValueWriter<'_> {
    fn mark(&self) -> usize {
        self.out.len()
    }

    fn rewind(&mut self, mark: usize) {
        self.out.truncate(mark);
    }

    fn visit(&mut self, sight: &Sight) {
        let meta = sight.meta();
        if sight.stamp() == self.record.stamp && meta.node() == self.record.node {
            let kind = Kind::from_code(meta.kind_code()).unwrap_or(Kind::String);
            self.write(kind, sight.deadline, meta.value_bytes() as usize, |room| sight.value(0, room));
        }
    }

    fn visit_packed(&mut self, found: &Record) {
        // A SetRef's value is too large to be packed, so a later record has replaced it.
        if self.record.effect != Effect::SetRef {
            *self.may_be_newer = found.stamp != self.record.stamp;
            self.write(found.kind, found.deadline, found.value.len(), |room| {
                room.copy_from_slice(found.value)
            });
        }
    }

    fn go_on(&mut self) -> bool {
        false
    }
}

/// Wait briefly until the worker has applied all records before `position`.
fn wait_until_applied(reader: &ShardReader, position: u64) -> Result<(), Unread> {
    debug_assert!(position.is_multiple_of(WORD));
    let mut until: Option<Instant> = None;
    while reader.header_acquire(header::APPLIED_POSITION) < position {
        match until {
            None => until = Some(Instant::now() + APPLY_TIMEOUT),
            Some(end) if Instant::now() > end => return Err(Unread::Busy),
            Some(_) => std::thread::yield_now(),
        }
    }
    Ok(())
}
