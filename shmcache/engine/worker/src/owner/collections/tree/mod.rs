//! The worker's side of a large collection's trees (`shm/src/tree/`, docs/internals/tree.md).
//!
//! `edit` copies the pages of one tree, `change` makes that the write of one element, and `drafts` keeps the changes of a group
//! until its commit. `heads` commits them, `items` reads, and `upkeep` frees, moves and verifies pages.

pub(in crate::owner) mod change;
pub(in crate::owner) mod drafts;
mod edit;
pub(in crate::owner) mod heads;
pub mod items;
pub(in crate::owner) mod upkeep;

/// The worker reads only pages that a worker has written.
pub const SOUND: &str = "a tree in the region is corrupt";
