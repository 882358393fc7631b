//! Tests that span several parts of the owner.

mod chain;
pub(crate) mod crash;
mod crash_nodes;
mod group;
mod hash;
mod list;
mod reader;
mod replay;
mod room;
mod stories;
mod stream;
mod tree;
mod zset;
