//! The commands that a lock-free reader can answer. Each is written once against `View`, which the owner implements too.
//!
//! Writes are not a goal. A reader that keeps conflicting with them answers `ASK_OWNER`.

pub mod batches;
pub mod bitfield;
pub mod bits;
pub mod collections;
mod direct;
mod element_scans;
pub mod geo;
pub mod hashes;
pub mod hyperloglog;
pub mod instance;
pub mod lcs;
pub mod lists;
pub mod local;
pub mod random;
pub mod reserved;
pub mod scan;
pub mod sets;
pub mod shards;
pub mod streams;
pub mod strings;
pub mod view;
pub mod zset_ranges;
pub mod zset_view;
pub mod zsets;

use protocol::reply::Sink;
use protocol::table::Spec;
use protocol::{table, Args, Fail};
use view::View;

/// Whether a command flagged LOCAL looks into a collection.
pub fn reads_elements(spec: &Spec) -> bool {
    matches!(
        spec.family,
        table::HASH | table::LIST | table::SET | table::ZSET | table::STREAM
    )
}

/// Run a command flagged LOCAL that has a key.
#[inline]
pub fn read_local<V: View, S: Sink>(view: &mut V, spec: &Spec, args: &Args, out: &mut S) -> Result<(), Fail> {
    match spec.family {
        table::HASH => hashes::read(view, spec.command, args, out),
        table::LIST => lists::read(view, spec.command, args, out),
        table::SET => sets::read(view, spec.command, args, out),
        table::ZSET => zsets::read(view, spec.command, args, out),
        table::STREAM => streams::read(view, spec.command, args, out),
        _ => strings::run(view, spec.command, args, out),
    }
}
