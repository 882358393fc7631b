//! A connected line, for tests.

use super::*;
use shm::layout::line::{line_bytes, RING_BYTES};
use shm::testing::memory;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

pub(crate) const FRAME_BYTES_MAX: usize = 4 << 20;
pub(crate) const BYTES: u64 = line_bytes(RING_BYTES);

/// Client, owner, and the memory between them.
pub fn pair() -> (Line, Line, OwnedFd) {
    let object = memory();
    shm::memory::format_object(object.as_fd(), BYTES, BYTES).unwrap();
    format(object.as_fd()).unwrap();
    let (ours, theirs) = UnixStream::pair().unwrap();
    ours.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
    theirs.set_nonblocking(true).unwrap();
    let client = Line::client(object.as_fd(), ours.into(), FRAME_BYTES_MAX).unwrap();
    let owner = Line::owner(object.as_fd(), theirs.into(), FRAME_BYTES_MAX).unwrap();
    (client, owner, object)
}

pub fn header(number: u64) -> Header {
    let mut header = [0; FRAME_HEADER_BYTES];
    header[0] = 2;
    header[8..16].copy_from_slice(&number.to_le_bytes());
    header
}
