//! Commands that a lock-free reader can answer.

pub mod hashes;
pub mod instance;
pub mod lists;
pub mod random;
pub mod sets;
pub mod shards;
pub mod view;
pub mod zsets;

use crate::commands::reply::Sink;
use crate::commands::table::Spec;
use crate::commands::{read, table, Args, Fail};
use view::View;

/// Run a command flagged LOCAL that has a key.
#[inline]
pub fn read_local<V: View, S: Sink>(view: &mut V, spec: &Spec, args: &Args, out: &mut S) -> Result<(), Fail> {
    match spec.family {
        table::HASH => hashes::read(view, spec.command, args, out),
        table::LIST => lists::read(view, spec.command, args, out),
        table::SET => sets::read(view, spec.command, args, out),
        table::ZSET => zsets::read(view, spec.command, args, out),
        _ => read::run(view, spec.command, args, out),
    }
}
