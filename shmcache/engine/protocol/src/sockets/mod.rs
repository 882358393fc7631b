//! System calls on descriptors that others have opened: waiting for many, receiving, sending, waking.
#![allow(unsafe_code)]

use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

#[cfg(target_os = "linux")]
mod linux;
mod ringer;

#[cfg(target_os = "linux")]
pub use linux::*;
pub use ringer::Ringer;

/// As `receive`, appending up to `most` bytes.
pub fn append(socket: &OwnedFd, into: &mut Vec<u8>, most: usize) -> io::Result<Option<usize>> {
    into.reserve(most);
    // SAFETY: the call fills in at most the reserved bytes, and the length then covers only those that it has filled in.
    unsafe {
        let count = done(libc::recv(
            socket.as_raw_fd(),
            into.as_mut_ptr().add(into.len()).cast(),
            most,
            libc::MSG_DONTWAIT,
        ))?;
        into.set_len(into.len() + count.unwrap_or(0));
        Ok(count)
    }
}

/// What is there, up to the room; None if there is nothing. Zero: the other side has ended.
pub fn receive(socket: &OwnedFd, room: &mut [u8]) -> io::Result<Option<usize>> {
    // SAFETY: the call fills in as many bytes as it is told that there is room for.
    let count = unsafe { libc::recv(socket.as_raw_fd(), room.as_mut_ptr().cast(), room.len(), libc::MSG_DONTWAIT) };
    done(count)
}

/// Send as much as the kernel takes at once: how many bytes.
pub fn send(socket: &impl AsRawFd, data: &[u8]) -> io::Result<usize> {
    // On macOS, MSG_DONTWAIT does not keep `send` from waiting for room (`sosendcheck` in XNU).
    let _mode = cfg!(not(target_os = "linux")).then(|| NonBlocking::new(socket.as_raw_fd()));
    let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
    // SAFETY: the call reads the bytes that it is given.
    let count = unsafe { libc::send(socket.as_raw_fd(), data.as_ptr().cast(), data.len(), flags) };
    Ok(done(count)?.unwrap_or(0))
}

/// Keeps a descriptor in non-blocking mode until it is dropped.
struct NonBlocking {
    fd: RawFd,
    flags: libc::c_int,
}

impl NonBlocking {
    fn new(fd: RawFd) -> NonBlocking {
        // SAFETY: the calls take no pointer. If the first fails, so do the others.
        unsafe {
            let flags = libc::fcntl(fd, libc::F_GETFL);
            libc::fcntl(fd, libc::F_SETFL, flags | libc::O_NONBLOCK);
            NonBlocking { fd, flags }
        }
    }
}

impl Drop for NonBlocking {
    fn drop(&mut self) {
        // SAFETY: as in `new`.
        unsafe { libc::fcntl(self.fd, libc::F_SETFL, self.flags) };
    }
}

/// Send what is corked, and the end of the stream.
pub fn end_writes(socket: &OwnedFd) {
    // SAFETY: the call takes no pointer.
    unsafe { libc::shutdown(socket.as_raw_fd(), libc::SHUT_WR) };
}

fn done(count: isize) -> io::Result<Option<usize>> {
    if count >= 0 {
        return Ok(Some(count as usize));
    }
    let error = io::Error::last_os_error();
    match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted => Ok(None),
        _ => Err(error),
    }
}
