//! The caches region: what the `Cache` objects of a host tell each other and the workers. Any client may write anything here.
//!
//! It is one object for the whole instance, so that it outlasts a change of the worker count and a load from disk.
//! ```text
//! 0        4 KB               16 KB           FIXED_BYTES         + 512 KB
//! | header | a counter a shard | `functions.rs` | a word for each mark | the marks (`table.rs`) |
//! ```
//! A worker takes memory for the first `FIXED_BYTES`. Clients take the rest when they write marks.

pub mod functions;
pub mod invalidations;
pub mod mark;
pub mod table;

use crate::memory::{object_bytes, SharedMap};
use std::io;
use std::os::fd::BorrowedFd;
use std::sync::OnceLock;

pub const FIXED_BYTES: u64 = functions::END.next_multiple_of(4096);
pub const BYTES: u64 = table::END;

pub struct Caches {
    map: SharedMap,
    /// This process knows that the words of the marks have their memory.
    has_words: OnceLock<()>,
}

impl Caches {
    /// It keeps no descriptor.
    pub fn open(fd: BorrowedFd) -> io::Result<Caches> {
        if object_bytes(fd)? < BYTES {
            return Err(io::Error::other("the caches region is not ready"));
        }
        SharedMap::fixed(fd, BYTES).map(|map| Caches {
            map,
            has_words: OnceLock::new(),
        })
    }
}
