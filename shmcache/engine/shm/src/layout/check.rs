//! The check of a data region's header before an owner or a reader uses it.

use super::*;
use std::io;

/// Why regions cannot be owned.
#[derive(Debug)]
pub enum OwnError {
    /// A setting is out of its bounds.
    Setting(String),
    /// The region is not one of ours or of another layout version.
    Layout(String),
    /// The region contradicts itself.
    Damaged(String),
    NoSpace(String),
    Io(io::Error),
}

impl From<io::Error> for OwnError {
    fn from(error: io::Error) -> OwnError {
        match error.raw_os_error() {
            Some(libc::ENOSPC) | Some(libc::ENOMEM) => OwnError::NoSpace(error.to_string()),
            _ => OwnError::Io(error),
        }
    }
}

/// Check a data region's header; returns its size.
pub fn check_header(load: impl Fn(u64) -> u64, object_bytes: u64) -> Result<(), OwnError> {
    if load(header::MAGIC) != MAGIC_DATA {
        return Err(OwnError::Layout(
            "not a shmcache data region (or its creation was interrupted)".into(),
        ));
    }
    let version = load(header::LAYOUT_VERSION);
    if version != LAYOUT_VERSION {
        return Err(OwnError::Layout(format!(
            "the region has layout version {version}, this release needs {LAYOUT_VERSION}"
        )));
    }
    let (table, index, heap, committed, bytes) = (
        load(header::PAGE_TABLE_BASE),
        load(header::INDEX_BASE),
        load(header::HEAP_BASE),
        load(header::HEAP_COMMITTED),
        load(header::REGION_BYTES),
    );
    let in_order = header::BYTES <= table
        && table < index
        && index < heap
        && heap <= committed
        && committed <= bytes
        && bytes <= object_bytes;
    let aligned = table == header::BYTES
        && [index, heap, committed].iter().all(|at| at.is_multiple_of(PAGE_BYTES))
        && table + (committed.max(heap) - heap) / PAGE_BYTES <= index;
    let state = IndexState(load(header::INDEX_STATE));
    let plausible =
        state.level() < 40 && state.split() < 1 << state.level() && state.buckets() * BUCKET_BYTES <= heap.saturating_sub(index);
    if !in_order || !aligned || !plausible {
        return Err(OwnError::Damaged("the header's numbers contradict each other".into()));
    }
    Ok(())
}
