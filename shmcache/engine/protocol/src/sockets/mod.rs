//! System calls on descriptors that others have opened: waiting for many, receiving, sending, waking.
#![allow(unsafe_code)]

use rustix::fs::{fcntl_getfl, fcntl_setfl, OFlags};
use rustix::io::Errno;
use rustix::net::{self, recv, SendFlags};
use std::io;
use std::os::fd::{AsFd, OwnedFd};

#[cfg(target_os = "linux")]
mod linux;
mod ringer;

#[cfg(target_os = "linux")]
pub use linux::*;
pub use ringer::Ringer;
pub use rustix::net::RecvFlags;

/// Flags that keep `send` from blocking or raising SIGPIPE. `rustix` lacks MSG_NOSIGNAL on macOS.
pub const SEND_NOW: SendFlags = SendFlags::from_bits_retain((libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL) as u32);

/// Append up to `most` received bytes. None means retry later.
pub fn append(socket: &impl AsFd, into: &mut Vec<u8>, most: usize, flags: RecvFlags) -> io::Result<Option<usize>> {
    into.reserve(most);
    let count = done(recv(socket, &mut into.spare_capacity_mut()[..most], flags).map(|((filled, _), _)| filled.len()))?;
    // SAFETY: the call has filled in this many bytes after the old end.
    unsafe { into.set_len(into.len() + count.unwrap_or(0)) };
    Ok(count)
}

/// Read what has arrived, without waiting. Returns None if nothing has, and zero if the other side has closed.
pub fn receive(socket: &OwnedFd, room: &mut [u8]) -> io::Result<Option<usize>> {
    done(recv(socket, room, RecvFlags::DONTWAIT).map(|(count, _)| count))
}

pub fn send(socket: &impl AsFd, data: &[u8]) -> io::Result<usize> {
    // On macOS, MSG_DONTWAIT does not keep `send` from waiting for room (`sosendcheck` in XNU).
    let mode = cfg!(not(target_os = "linux")).then(|| fcntl_getfl(socket)).transpose()?;
    mode.map(|mode| fcntl_setfl(socket, mode | OFlags::NONBLOCK));
    let sent = net::send(socket, data, SEND_NOW);
    mode.map(|mode| fcntl_setfl(socket, mode));
    Ok(done(sent)?.unwrap_or(0))
}

/// Send what is corked, and the end of the stream.
pub fn end_writes(socket: &OwnedFd) {
    let _ = net::shutdown(socket, net::Shutdown::Write);
}

/// Map EAGAIN and EINTR to None: the system call should be retried later.
pub fn done(result: Result<usize, Errno>) -> io::Result<Option<usize>> {
    match result {
        Err(Errno::AGAIN | Errno::INTR) => Ok(None),
        result => Ok(Some(result?)),
    }
}
