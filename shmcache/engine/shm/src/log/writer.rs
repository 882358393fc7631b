//! The owner's end of the log: appends whole groups, publishes each at once.

use super::annex::{Annex, KEPT_MS, MAX_GROUP_BYTES, SPARE_MS};
use super::pacing::Pacer;
use super::record::{Effect, Record, FILLER};
use super::ring;
use super::tailer::{places_of, tailers};
use crate::failpoint::{pass, FailPoint};
use crate::layout::{log, LOG_VERSION, MAGIC_LOG, WORD};
use crate::memory::{format_object, SharedMap};
use crate::sync::Ordering;
use std::io;
use std::os::fd::BorrowedFd;

pub const MIN_LOG_BYTES: u64 = 64 << 10;
/// In a group that is too large for the ring, longer values go as references.
pub const SMALL_VALUE_BYTES: usize = 1024;
/// See `wants_value`.
const UNREAD_VALUE_BYTES: usize = 8 << 10;
/// See `make_room`.
const PREFETCH_BYTES: u64 = 2 << 10;
/// See `spill`.
const PIECE_BYTES: usize = 256 << 10;

pub struct LogWriter {
    map: SharedMap,
    ring_bytes: u64,
    head: u64,
    tail: u64,
    /// Where these two are in the ring: to divide for each record would cost as much as its checksum.
    head_at: u64,
    tail_at: u64,
    /// Sequence number of the last record.
    pub seq: u64,
    /// Encoded records of the group being written.
    staged: Vec<u8>,
    /// Lengths of the staged records: fillers go between whole records.
    lengths: Vec<u32>,
    /// Of the records between the first staged one and the second, which are in the annex already.
    spilled_bytes: u64,
    /// The largest stamps of the staged group, of the group behind the head, and of all published records.
    staged_stamp: u64,
    written_stamp: u64,
    head_stamp: u64,
    annex: Annex,
    /// The group under way is too large for the ring, unless its values are references.
    is_large: bool,
    gap: Gap,
    pacer: Box<Pacer>,
}

/// Whether records are left out of the log: see `begin_gap`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Gap {
    None,
    AfterNextGroup,
    Open,
}

impl LogWriter {
    /// Bytes of the log object with a ring of `ring_bytes`.
    fn object_bytes(ring_bytes: u64) -> u64 {
        log::RING_AT + ring_bytes
    }

    pub fn create(fd: BorrowedFd, ring_bytes: u64) -> io::Result<LogWriter> {
        let bytes = Self::object_bytes(ring_bytes);
        format_object(fd, bytes, bytes)?;
        let map = SharedMap::new(fd, bytes)?;
        map.store(log::LAYOUT_VERSION, LOG_VERSION);
        map.store(log::RING_BYTES, ring_bytes);
        map.word(log::MAGIC).store(MAGIC_LOG, Ordering::Release);
        Ok(LogWriter {
            map,
            ring_bytes,
            head: 0,
            tail: 0,
            head_at: 0,
            tail_at: 0,
            seq: 0,
            staged: Vec::new(),
            lengths: Vec::new(),
            spilled_bytes: 0,
            staged_stamp: 0,
            written_stamp: 0,
            head_stamp: 0,
            annex: Annex::default(),
            is_large: false,
            gap: Gap::None,
            pacer: Box::default(),
        })
    }

    /// Take over an existing log. `seq` is the last applied record's and `position` the place behind it; later records are the
    /// caller's to redo, after which it sets `seq`.
    pub fn attach(map: SharedMap, seq: u64) -> LogWriter {
        let (ring_bytes, head, tail) = (map.load(log::RING_BYTES), map.load(log::HEAD), map.load(log::TAIL));
        let annex = Annex::attach(&map, head);
        map.store(log::LAYOUT_VERSION, LOG_VERSION);
        LogWriter {
            annex,
            is_large: false,
            gap: Gap::None,
            pacer: Box::default(),
            staged_stamp: 0,
            written_stamp: 0,
            head_stamp: map.load(log::HEAD_STAMP),
            map,
            ring_bytes,
            head,
            tail,
            head_at: head % ring_bytes,
            tail_at: tail % ring_bytes,
            seq,
            staged: Vec::new(),
            lengths: Vec::new(),
            spilled_bytes: 0,
        }
    }

    pub fn map(&self) -> &SharedMap {
        &self.map
    }

    /// Position behind the last published record.
    pub fn head(&self) -> u64 {
        self.head
    }

    pub fn ring_bytes(&self) -> u64 {
        self.ring_bytes
    }

    /// See `Pacer::laggard`.
    #[inline]
    pub fn laggard(&mut self) -> Option<String> {
        self.pacer.laggard(&self.map)
    }

    /// Count bytes that tailers have to read outside the ring.
    pub fn note_outside(&self, bytes: u64) {
        self.map.store(log::OUTSIDE_BYTES, self.map.load(log::OUTSIDE_BYTES) + bytes);
    }

    /// Values above this go as references: one record must never push most of the ring out.
    pub fn max_value_bytes(&self) -> usize {
        let most = (self.ring_bytes / 16) as usize;
        if self.is_large {
            most.min(SMALL_VALUE_BYTES)
        } else {
            most
        }
    }

    /// For a write outside a group. Until a log has had a tailer, only recovery reads it, and that needs no copy of a long value.
    #[inline]
    pub fn wants_value(&self, bytes: usize) -> bool {
        // Tailers take the first free place and leave their names.
        let has_had_tailer = || [log::TAILER_PID, log::TAILER_NAME].iter().any(|field| self.map.load(log::TAILERS_AT + field) != 0);
        bytes <= self.max_value_bytes() && (bytes <= UNREAD_VALUE_BYTES || has_had_tailer())
    }

    /// A group may take half of the ring, fillers included.
    pub fn max_group_bytes(&self) -> u64 {
        self.ring_bytes / 2
    }

    /// The next group is too large for the ring with its values in it.
    pub fn expect_large(&mut self) {
        self.is_large = true;
    }

    /// Undo `expect_large` and `reserve`.
    #[inline]
    pub fn end_large(&mut self) {
        if self.is_large {
            self.is_large = false;
            self.annex.release(&self.map);
        }
    }

    /// Have room for a group whose records take `bytes`. None: it is too large for any.
    pub fn reserve(&mut self, bytes: u64) -> Option<io::Result<()>> {
        if bytes <= self.max_group_bytes() || self.gap == Gap::Open {
            return Some(Ok(()));
        }
        if bytes > MAX_GROUP_BYTES {
            return None;
        }
        if let Some(end) = self.annex.surplus_end(&self.map, bytes).max(self.unneeded_end(0)) {
            self.give_up(end);
        }
        Some(self.annex.reserve(&self.map, bytes))
    }

    /// Give back the memory of large groups that nobody will ask for.
    pub fn tidy(&mut self) {
        if self.annex.is_empty() {
            return;
        }
        self.give_up(self.unneeded_end(SPARE_MS).unwrap_or(0));
    }

    /// The end of the large groups that all tailers have read, and that replicas have had for `age_ms`, or have not fetched for long.
    fn unneeded_end(&self, age_ms: u64) -> Option<u64> {
        let (all, replicas_from) = (tailers(&self.map), self.map.load(log::REPLICAS_FROM).checked_sub(1));
        if all.is_empty() && replicas_from.is_none() {
            return self.annex.idle_end(u64::MAX, 0);
        }
        // The relay reads for its replicas, and not at all while it has none.
        let (relays, others): (Vec<_>, Vec<_>) = all.iter().partition(|tailer| tailer.0 == "relay");
        let read = others.iter().map(|tailer| tailer.2).min().unwrap_or(u64::MAX);
        // A relay that has just started has not said yet what its replicas need.
        let fetched = replicas_from.unwrap_or(if relays.is_empty() { u64::MAX } else { 0 });
        self.annex.idle_end(read.min(fetched), age_ms).max(self.annex.idle_end(read, KEPT_MS))
    }

    /// Move the tail to this position, which is a record's end.
    fn give_up(&mut self, end: u64) {
        if end > self.tail {
            (self.tail, self.tail_at) = (end, end % self.ring_bytes);
            ring::give_up(self.map.word(log::TAIL), self.tail);
        }
        self.annex.forget(&self.map, self.tail);
    }

    /// Add a record to the group; its sequence number is given here.
    #[inline]
    pub fn stage(&mut self, mut record: Record) {
        self.staged_stamp = self.staged_stamp.max(record.stamp);
        if self.gap != Gap::Open {
            self.seq += 1;
            record.seq = self.seq;
            self.encode(&record);
        }
    }

    #[inline]
    fn encode(&mut self, record: &Record) {
        let before = self.staged.len();
        record.encode(&mut self.staged);
        self.lengths.push((self.staged.len() - before) as u32);
    }

    /// Between the records of a group: if it has a place in the annex, move them there in pieces, which bounds the private memory.
    /// No tailer knows that place before the group is published.
    #[inline]
    pub fn spill(&mut self) {
        if self.staged.len() >= PIECE_BYTES && self.annex.is_reserved() {
            self.write_piece();
        }
    }

    /// The first record stays staged, because the ring's record is made from it.
    #[cold]
    fn write_piece(&mut self) {
        let first_bytes = self.lengths[0] as usize;
        let piece = &self.staged[first_bytes..];
        self.annex.write(&self.map, first_bytes as u64 + self.spilled_bytes, piece);
        self.spilled_bytes += piece.len() as u64;
        self.staged.truncate(first_bytes);
        self.lengths.truncate(1);
    }

    /// Whether a tailer of this name, which is shorter than a word, is registered.
    #[inline]
    pub fn has_tailer(&self, name: &str) -> bool {
        places_of(&self.map, name).next().is_some()
    }

    /// Write the staged group and make it readable, whole.
    #[inline]
    pub fn commit(&mut self) {
        match self.gap {
            Gap::None => {}
            Gap::AfterNextGroup => self.gap = Gap::Open,
            Gap::Open => return self.is_large = false,
        }
        let end = self.write();
        pass(FailPoint::LogWritten);
        self.publish(end);
    }

    /// Leave records out until `end_gap`. The first group is still written, so that other data have another position.
    pub fn begin_gap(&mut self) {
        self.gap = Gap::AfterNextGroup;
    }

    /// A tailer from before the gap finds the log overrun. The caller has applied all records.
    pub fn end_gap(&mut self) {
        if std::mem::replace(&mut self.gap, Gap::None) == Gap::Open {
            self.give_up(self.head);
            self.written_stamp = std::mem::take(&mut self.staged_stamp);
            self.publish(self.head);
        }
    }

    /// Write the staged group behind the head, where nobody reads. Returns the position behind it. `publish` or `unwrite` must follow.
    #[inline]
    pub fn write(&mut self) -> u64 {
        self.written_stamp = std::mem::take(&mut self.staged_stamp);
        if self.staged.len() as u64 > self.max_group_bytes() || self.is_large && self.spilled_bytes > 0 {
            return self.write_to_annex();
        }
        self.end_large();
        self.write_to_ring()
    }

    /// Forget the group behind the head. `seq`: the last sequence number before it.
    pub fn unwrite(&mut self, seq: u64) {
        self.seq = seq;
        self.annex.discard(&self.map, self.head);
    }

    /// The staged group goes to the annex, and to the ring a record that says so.
    #[cold]
    fn write_to_annex(&mut self) -> u64 {
        self.is_large = false;
        let bytes = self.staged.len() as u64 + self.spilled_bytes;
        if !self.annex.is_reserved() {
            // One record with a key as long as the smallest rings: nobody had to ask for so little.
            self.annex.reserve(&self.map, bytes).expect("memory for one record");
        }
        self.write_piece();
        self.spilled_bytes = 0;
        // Its memory is not kept.
        let encoded = std::mem::take(&mut self.staged);
        self.note_outside(bytes);
        let at = self.annex.write(&self.map, 0, &encoded);
        let place = [at.to_le_bytes(), bytes.to_le_bytes()].concat();
        let (first, _) = Record::decode(&encoded).expect("it was encoded just now");
        let record = Record {
            effect: Effect::Group,
            event: 0,
            more: false,
            created: false,
            deadline: 0,
            key: &[],
            value: &place,
            ..first
        };
        record.encode(&mut self.staged);
        self.lengths = vec![self.staged.len() as u32];
        let end = self.write_to_ring();
        self.annex.keep(end);
        end
    }

    #[inline]
    fn write_to_ring(&mut self) -> u64 {
        let staged = std::mem::take(&mut self.staged);
        let (mut position, mut at) = (self.head, self.head_at);
        let mut from = 0;
        for index in 0..self.lengths.len() {
            let length = self.lengths[index] as u64;
            let to_end = self.ring_bytes - at;
            if to_end < length {
                self.make_room(position + to_end);
                self.map.store(log::RING_AT + at, (to_end as u32 | FILLER) as u64);
                position += to_end;
                at = 0;
            }
            self.make_room(position + length);
            self.map.write(log::RING_AT + at, &staged[from..from + length as usize]);
            position += length;
            at = self.behind(at, length);
            from += length as usize;
        }
        self.staged = staged;
        self.staged.clear();
        self.lengths.clear();
        position
    }

    /// Make what was written up to `end` readable.
    #[inline]
    pub fn publish(&mut self, end: u64) {
        self.head_at = self.behind(self.head_at, end - self.head);
        self.head = end;
        // Advice for tools; recovery counts from the data region's journal.
        self.map.store(log::HEAD_SEQ, self.seq);
        ring::publish(self.map.word(log::HEAD), end);
        // After the head, so that a kill never leaves a stamp here that no tailer can reach.
        self.head_stamp = self.head_stamp.max(self.written_stamp);
        self.map.store(log::HEAD_STAMP, self.head_stamp);
    }

    /// As `publish`, of a log that has no writer at present.
    pub fn move_head(map: &SharedMap, end: u64) {
        ring::publish(map.word(log::HEAD), end);
    }

    /// The place in the ring that lies `bytes` behind another; at most a ring's length.
    #[inline]
    fn behind(&self, at: u64, bytes: u64) -> u64 {
        let next = at + bytes;
        if next < self.ring_bytes {
            next
        } else {
            next - self.ring_bytes
        }
    }

    /// Move the tail over whole records until `new_head` fits; some records ahead, so that it is rare.
    #[inline]
    fn make_room(&mut self, new_head: u64) {
        if new_head - self.tail <= self.ring_bytes {
            return;
        }
        let ahead = (self.ring_bytes / 16).min(64 << 10);
        let wanted = (new_head + ahead - self.ring_bytes).min(self.head);
        while self.tail < wanted {
            let length = (self.map.load(log::RING_AT + self.tail_at) as u32 & !FILLER) as u64;
            if length < WORD || !length.is_multiple_of(WORD) || length > self.head - self.tail {
                // Damaged by somebody else: what it leads to cannot be found, so all of it is given up.
                (self.tail, self.tail_at) = (self.head, self.head_at);
                break;
            }
            // Each record's header tells where the next one is, so the processor cannot load them ahead.
            let ahead_at = log::RING_AT + self.tail_at + PREFETCH_BYTES;
            (0..length.min(PREFETCH_BYTES / 2)).step_by(64).for_each(|line| self.map.prefetch(ahead_at + line));
            self.tail += length;
            self.tail_at = self.behind(self.tail_at, length);
        }
        debug_assert!(new_head - self.tail <= self.ring_bytes);
        ring::give_up(self.map.word(log::TAIL), self.tail);
        pass(FailPoint::LogTailMoved);
    }
}
