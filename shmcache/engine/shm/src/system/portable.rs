//! Regions of one process, in sparse files.
//!
//! No memory goes back before a region is closed, so there are no grace periods, and readers need neither locks nor barriers.
//!
//! Views still need a sign of life, because a forked child keeps those that it has inherited. POSIX locks are not inherited,
//! but descriptors are: a holder keeps one end of a socket pair, and the other end reports when all its copies are closed.

use super::{free_bytes, Lock};
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::ops::Range;
use std::os::fd::{BorrowedFd, IntoRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

/// Device, inode, and the byte in that file.
type Byte = (u64, u64, u64);

/// What this process has handed out, each with the watching end.
static HELD: Mutex<Vec<(Byte, UnixStream)>> = Mutex::new(Vec::new());

/// The holder's end, with its inode.
#[derive(Default)]
pub struct Token(Option<(File, u64)>);

impl Drop for Token {
    fn drop(&mut self) {
        let Some((end, inode)) = self.0.take() else { return };
        // A daemon closes all descriptors, and may have another file under this number by now.
        if end.metadata().is_ok_and(|found| found.ino() == inode) {
            drop(end);
            // Close the watching end too: the owner may be gone.
            drop(still_held());
        } else {
            let _ = end.into_raw_fd();
        }
    }
}

/// Nothing is reserved: this only refuses what a full disk certainly cannot store.
pub fn allocate(fd: BorrowedFd, bytes: Range<u64>) -> io::Result<()> {
    if free_bytes(fd).is_some_and(|free| free < bytes.end - bytes.start) {
        return Err(io::Error::from_raw_os_error(libc::ENOSPC));
    }
    let file = File::from(fd.try_clone_to_owned()?);
    if file.metadata()?.len() < bytes.end {
        file.set_len(bytes.end)?;
    }
    Ok(())
}

pub fn punch(_: BorrowedFd, _: Range<u64>) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

pub fn reopen(_: BorrowedFd) -> io::Result<OwnedFd> {
    Err(ErrorKind::Unsupported.into())
}

pub fn set_lock(_: BorrowedFd, _: u64, _: Lock) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

pub fn conflict(_: BorrowedFd, _: Range<u64>, _: Lock) -> io::Result<Option<u64>> {
    Err(ErrorKind::Unsupported.into())
}

/// Only this process's `is_held` sees the result.
pub fn hold(fd: BorrowedFd, at: u64) -> io::Result<Option<Token>> {
    let (byte, mut held) = (byte_of(fd, at)?, still_held()?);
    if held.iter().any(|(other, _)| *other == byte) {
        return Ok(None);
    }
    let (watching, end) = UnixStream::pair()?;
    watching.set_nonblocking(true)?;
    let end = File::from(OwnedFd::from(end));
    let inode = end.metadata()?.ino();
    held.push((byte, watching));
    Ok(Some(Token(Some((end, inode)))))
}

pub fn is_held(fd: BorrowedFd, at: u64) -> bool {
    let (Ok(byte), Ok(held)) = (byte_of(fd, at), still_held()) else {
        return true;
    };
    held.iter().any(|(other, _)| *other == byte)
}

fn byte_of(fd: BorrowedFd, at: u64) -> io::Result<Byte> {
    let found = File::from(fd.try_clone_to_owned()?).metadata()?;
    Ok((found.dev(), found.ino(), at))
}

fn still_held() -> io::Result<MutexGuard<'static, Vec<(Byte, UnixStream)>>> {
    static DEPTH: AtomicU64 = AtomicU64::new(0);
    // A fork may have met the mutex locked, so nothing waits for it for long.
    let attempt = |_| HELD.try_lock().inspect_err(|_| std::thread::yield_now()).ok();
    let mut held = (0..1000).find_map(attempt).ok_or(ErrorKind::WouldBlock)?;
    let depth = crate::forks::depth();
    if DEPTH.swap(depth, Ordering::Relaxed) != depth {
        // They are the parent's, and this process may have closed their descriptors.
        std::mem::forget(std::mem::take(&mut *held));
    }
    held.retain_mut(|(_, watching)| !matches!(watching.read(&mut [0]), Ok(0)));
    Ok(held)
}

pub fn register_for_barriers() -> bool {
    false
}

pub fn barrier() -> bool {
    false
}
