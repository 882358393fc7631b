//! Owning regions that a former owner left, however it ended.

mod conversion;
pub(super) mod rebuild;
mod redo;
mod short_headers;

use super::create::buckets_in;
use super::{overwrite, prepared, Owner};
use crate::deadlines::Deadlines;
use crate::heap::Heap;
use crate::index::Index;
use rebuild::Walk;
use shm::clock::now_ms;
use shm::hints::Hints;
use shm::intents::Intents;
use shm::layout::check::{check_header, OwnError};
use shm::layout::*;
use shm::log::record::records;
use shm::log::tailer::{map_log, read_groups, TailError};
use shm::log::LogWriter;
use shm::memory::{object_bytes, OwnerMap, SharedMap};
use shm::pins::table::Table;
use smallvec::SmallVec;
use std::os::fd::BorrowedFd;
use std::time::Instant;

/// What owning the regions took.
#[derive(Debug, Default, Clone)]
pub struct Recovery {
    pub created: bool,
    /// The former owner closed them.
    pub clean: bool,
    pub keys: u64,
    pub repaired_buckets: u64,
    pub redone_records: u64,
    pub duration_us: u64,
}

impl Owner {
    pub fn attach(data: BorrowedFd, hints: BorrowedFd, log: BorrowedFd) -> Result<Owner, OwnError> {
        Owner::attach_deciding(data, hints, log, false)
    }

    /// `commit`: another shard's decision about what the former owner may have prepared (`prepared.rs`).
    pub fn attach_deciding(data: BorrowedFd, hints: BorrowedFd, log: BorrowedFd, commit: bool) -> Result<Owner, OwnError> {
        let begun = Instant::now();
        let bytes = object_bytes(data)?;
        if bytes < header::BYTES {
            return Err(OwnError::Layout(format!("a data region of {bytes} bytes")));
        }
        let mut map = OwnerMap::new(data, bytes)?;
        check_header(|at| map.load(at), bytes)?;
        let hints_fd = hints;
        let mut hints = Hints::attach(hints_fd, bytes - map.load(header::INDEX_BASE)).map_err(OwnError::Layout)?;
        hints.own(hints_fd)?;
        hints.restore_header();
        let log_map = map_log(log).map_err(|error| match error {
            TailError::Io(error) => OwnError::Io(error),
            other => OwnError::Layout(format!("the log: {other:?}")),
        })?;
        let mut recovery = Recovery {
            clean: map.load(header::CLEAN) == 1,
            ..Recovery::default()
        };

        let mut index = Index::new(&map, buckets_in(&map));
        index.assume_committed(&map, &mut hints);
        let mut mended = SmallVec::<u64, 2>::new();
        for journal in [header::CHANGING_BUCKET, header::CLOSED_BUCKET] {
            let changing = map.load(journal).checked_sub(1).filter(|_| !recovery.clean);
            mended.extend(changing.filter(|bucket| !mended.contains(bucket) && index.repair(&mut map, &hints, *bucket)));
        }
        prepared::resolve(&mut map, &log_map, commit);
        let redo = redo_records(&map, &log_map)?;
        for &bucket in &mended {
            recovery.repaired_buckets += 1;
            if !overwrite::may_be_torn(&map, &index, bucket, &redo) {
                index.end_change(&mut map, bucket);
            }
        }
        let marks_bytes = index.used_bytes() / BUCKET_BYTES * (BUCKET_BYTES + WORD);
        let used_bytes = map.load(header::USED_BYTES).saturating_sub(marks_bytes);
        let mut heap = Heap::unknown(&mut map, used_bytes).ok_or_else(|| OwnError::Damaged("the page table is impossible".into()))?;
        heap.pins = Table::own(&map, hints_fd)?;

        let mut last_stamp = map.load(header::LAST_STAMP);
        let mut seq = map.load(header::APPLIED_SEQ);
        for (record, _) in records(&redo).flatten() {
            last_stamp = last_stamp.max(record.stamp);
            seq = record.seq;
        }
        let deadlines = Deadlines::new(map.load(header::CREATED_MS).min(now_ms()), index.state.buckets(), false);
        let log = LogWriter::attach(log_map, seq);
        let mut owner = Owner::assemble(map, heap, index, hints, log, deadlines, recovery, last_stamp, begun);
        for page in owner.hints.find_heap_marks() {
            owner.heap.idle_marks_mut().note(page);
        }
        // Redoing needs no more memory than the limit had granted, but must not evict before all of it is done.
        owner.walk = Some(Walk::default());
        owner.collections.may_have_stale = true;
        owner.note_loaded_data();
        (owner.heap.page_limit, owner.heap.page_bound) = (u64::MAX, u64::MAX);
        // Of what was linked in part readers are to see nothing before all of it is.
        let intents = owner.intents_of(records(&redo).flatten().map(|(record, _)| record.key));
        owner.set_intents(owner.intents.with(intents));
        owner.redo_changes(&redo);
        for (record, _) in records(&redo).flatten() {
            owner.without_limit(|owner| owner.redo(&record))?;
            owner.recovery.redone_records += 1;
        }
        for bucket in mended.into_iter().filter(|&bucket| bucket < owner.index.state.buckets()).collect::<Vec<_>>() {
            if owner.map.load(owner.index.bucket_at(bucket)) & 1 == 1 {
                owner.index.end_change(&mut owner.map, bucket);
            }
        }
        owner.limit_pages();
        owner.note_attached();
        owner.applied();
        if !owner.has_trees() {
            owner.convert_collections()?;
        }
        owner.use_short_headers();
        owner.set_intents(owner.unfinished_sweep().map_or_else(Intents::default, |_| Intents::ALL));
        owner.publish_gauges();
        owner.recovery.keys = owner.tally.keys;
        owner.recovery.duration_us = begun.elapsed().as_micros() as u64;
        owner.serve();
        Ok(owner)
    }
}

/// The log records that the data may not have.
fn redo_records(map: &OwnerMap, log: &SharedMap) -> Result<Vec<u8>, OwnError> {
    let mut redo = Vec::new();
    let mut position = map.load(header::APPLIED_POSITION);
    let head = log.load(shm::layout::log::HEAD);
    let tail = log.load(shm::layout::log::TAIL);
    if position > head || position < tail || [position, head, tail].iter().any(|at| !at.is_multiple_of(WORD)) {
        return Err(OwnError::Damaged(format!(
            "the data is applied to log position {position}, the log has up to {head}"
        )));
    }
    while position < head {
        position = read_groups(log, position, usize::MAX, &mut redo)
            .map_err(|error| OwnError::Damaged(format!("the log: {error:?}")))?;
    }
    Ok(redo)
}
