//! Reading a segment of the append-only file (`shmcache/persistence/segments.py`), whose blocks may hold one write each.
//!
//! A cursor checks the numbering of all blocks, and that no shard's log has a gap. It verifies the checksums of its own shards'
//! blocks, and reads only the headers of the others. So the workers of a start together verify each block once.

use super::block::{crc32, Head, CHECKED_FROM, GOES_ON, HEAD_BYTES, KIND_END, KIND_LOG};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// Plain blocks are joined until their records have this size.
const RUN_BYTES: usize = 512 << 10;
/// A read takes twice as much as the previous one, within these bounds.
const READ_BYTES_MIN: usize = 256;
const READ_BYTES_MAX: usize = 128 << 10;
/// After a skip of so many bytes, reads begin small again: a system call costs less than copying them.
const JUMP_BYTES: u64 = 2 << 10;

#[derive(Debug)]
pub enum SegmentError {
    /// At this offset.
    Damaged(u64, String),
    Io(io::Error),
}

impl From<io::Error> for SegmentError {
    fn from(error: io::Error) -> SegmentError {
        SegmentError::Io(error)
    }
}

/// What a cursor does with the blocks of one shard.
#[derive(Clone, Copy)]
pub struct Track {
    /// Where its next block must begin in its log.
    pub position: u64,
    /// Blocks that end behind this position are returned, and the others only verified. None: all are skipped.
    pub wanted_from: Option<u64>,
}

/// The blocks up to some offset.
#[derive(Clone, Copy, Default)]
pub struct Extent {
    pub end: u64,
    pub blocks: u32,
    pub last_stamp: u64,
    pub last_ms: u64,
    /// The last one is the end marker.
    pub is_ended: bool,
}

pub struct SegmentCursor {
    window: Window,
    /// Has taken the file's id.
    hasher: crc32fast::Hasher,
    tracks: BTreeMap<u32, Track>,
    /// All blocks that were read.
    pub sound: Extent,
    /// Those in whole rounds. A returned block counts from the next call on, since the caller may find it corrupt.
    pub whole: Extent,
    /// The shards and first positions of the blocks between these two.
    open: Vec<(u32, u64)>,
    goes_on: bool,
}

impl SegmentCursor {
    /// `offset`: of the first block.
    pub fn new(file: File, file_id: &[u8], offset: u64, tracks: BTreeMap<u32, Track>) -> io::Result<SegmentCursor> {
        let extent = Extent {
            end: offset,
            ..Extent::default()
        };
        Ok(SegmentCursor {
            window: Window::new(file)?,
            hasher: crc32fast::Hasher::new_with_initial(crc32(file_id, 0)),
            tracks,
            sound: extent,
            whole: extent,
            open: Vec::new(),
            goes_on: false,
        })
    }

    /// Each shard's position at the end of `whole`.
    pub fn positions(&self) -> BTreeMap<u32, u64> {
        let mut positions: BTreeMap<_, _> = self.tracks.iter().map(|(&shard, track)| (shard, track.position)).collect();
        positions.extend(self.open.iter().rev().copied());
        positions
    }

    /// Put the next wanted block's stored bytes into `out`, and return its offset and header. None at the end of the file.
    ///
    /// With `may_join`, consecutive plain blocks come as one, with the first one's header but for its sizes and last stamp.
    pub fn read(&mut self, out: &mut Vec<u8>, may_join: bool) -> Result<Option<(u64, Head)>, SegmentError> {
        out.clear();
        let mut run: Option<(u64, Head)> = None;
        loop {
            if !self.goes_on {
                self.whole = self.sound;
                self.open.clear();
            }
            let at = self.sound.end;
            if at >= self.window.file_bytes {
                return Ok(run);
            }
            let head =
                Head::parse(self.window.at(at, HEAD_BYTES, HEAD_BYTES)?).map_err(|what| SegmentError::Damaged(at, what))?;
            let wanted_from = match self.tracks.get(&head.shard) {
                Some(track) if head.kind == KIND_LOG => track.wanted_from,
                _ => Some(u64::MAX),
            };
            let is_wanted = wanted_from.is_some_and(|from| head.to_position > from);
            let joins = may_join && head.is_plain() && out.len() + head.stored_bytes as usize <= RUN_BYTES;
            if is_wanted && run.is_some() && !joins {
                return Ok(run);
            }
            if at + HEAD_BYTES as u64 + u64::from(head.stored_bytes) > self.window.file_bytes {
                return Err(SegmentError::Damaged(at, "the file ends within a block".into()));
            }
            if wanted_from.is_some() {
                self.verify(at, &head, is_wanted.then_some(&mut *out))?;
            }
            self.pass(&head).map_err(|what| SegmentError::Damaged(at, what))?;
            if is_wanted && !joins {
                return Ok(Some((at, head)));
            }
            if is_wanted {
                let (_, first) = run.get_or_insert((at, head));
                (first.stored_bytes, first.raw_bytes) = (out.len() as u32, out.len() as u32);
                first.last_stamp = first.last_stamp.max(head.last_stamp);
            }
        }
    }

    /// Check a block's checksum, and append its stored bytes to `out`.
    #[inline]
    fn verify(&mut self, at: u64, head: &Head, mut out: Option<&mut Vec<u8>>) -> Result<(), SegmentError> {
        let (stored_at, mut hasher) = (at + HEAD_BYTES as u64, self.hasher.clone());
        let (mut from, end) = (at + CHECKED_FROM as u64, stored_at + u64::from(head.stored_bytes));
        if let Some(out) = &mut out {
            out.reserve(head.stored_bytes as usize);
        }
        while from < end {
            let left = (end - from) as usize;
            let part = self.window.at(from, 1, left + HEAD_BYTES)?;
            let part = &part[..left.min(part.len())];
            if part.is_empty() {
                return Err(SegmentError::Damaged(at, "the file ends within a block".into()));
            }
            hasher.update(part);
            if let Some(out) = &mut out {
                out.extend_from_slice(&part[(stored_at.saturating_sub(from) as usize).min(part.len())..]);
            }
            from += part.len() as u64;
        }
        if hasher.finalize() != head.checksum {
            return Err(SegmentError::Damaged(at, "wrong checksum".into()));
        }
        Ok(())
    }

    /// Go behind a block. `sound` moves also if the block is intact and yet does not belong here: no crash leaves such a block.
    #[inline]
    fn pass(&mut self, head: &Head) -> Result<(), String> {
        let before = self.sound;
        if head.number != before.blocks {
            return Err(format!("found block {}, expected block {}", head.number, before.blocks));
        }
        self.sound = Extent {
            end: before.end + HEAD_BYTES as u64 + u64::from(head.stored_bytes),
            blocks: before.blocks + 1,
            last_stamp: before.last_stamp.max(head.last_stamp),
            last_ms: head.time_ms,
            is_ended: head.kind == KIND_END,
        };
        // After an error the round stays open.
        self.goes_on = true;
        let (shard, from, to) = (head.shard, head.from_position, head.to_position);
        match (head.kind, self.tracks.get_mut(&shard)) {
            _ if before.is_ended => return Err("there are data after the end marker".into()),
            (KIND_END, _) => {}
            (KIND_LOG, Some(track)) if from == track.position && to > from => {
                self.open.push((shard, from));
                track.position = to;
            }
            (KIND_LOG, track) => {
                let expected = track.map_or("None".into(), |track| track.position.to_string());
                return Err(format!(
                    "records of shard {shard} from {from} to {to}, expected from {expected}"
                ));
            }
            (kind, _) => return Err(format!("a block of kind {kind} in a log segment")),
        }
        self.goes_on = head.codec & GOES_ON != 0;
        Ok(())
    }
}

/// A buffer over a file that is read forwards, with skips.
struct Window {
    file: File,
    file_bytes: u64,
    buffer: Box<[u8]>,
    /// The buffer has `filled` bytes of the file from `start` on.
    start: u64,
    filled: usize,
}

impl Window {
    fn new(file: File) -> io::Result<Window> {
        Ok(Window {
            file_bytes: file.metadata()?.len(),
            file,
            buffer: vec![0; READ_BYTES_MAX].into(),
            start: 0,
            filled: 0,
        })
    }

    /// The bytes from `at` on: at least `least`, unless the file ends. A read asks for `wanted` or more.
    #[inline]
    fn at(&mut self, at: u64, least: usize, wanted: usize) -> io::Result<&[u8]> {
        if at < self.start || at + least as u64 > self.start + self.filled as u64 {
            self.fill(at, wanted)?;
        }
        Ok(&self.buffer[(at - self.start) as usize..self.filled])
    }

    fn fill(&mut self, at: u64, wanted: usize) -> io::Result<()> {
        let has_jumped = at > self.start + self.filled as u64 + JUMP_BYTES;
        let bytes = wanted.max(if has_jumped { 0 } else { 2 * self.filled });
        let bytes = bytes.clamp(READ_BYTES_MIN, READ_BYTES_MAX);
        (self.start, self.filled) = (at, 0);
        while self.filled < bytes {
            match self
                .file
                .read_at(&mut self.buffer[self.filled..bytes], at + self.filled as u64)
            {
                Ok(0) => break,
                Ok(read) => self.filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
