//! How one side wakes the other: a byte through a descriptor that both have an end of. Its end says that the other side is gone.
//!
//! Whether reading waits, and how long, is set where the descriptor comes from.

use crate::sockets::{self, RecvFlags};
use std::fs::File;
use std::io;
use std::mem::{ManuallyDrop, MaybeUninit};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

/// One read takes this many wake-up bytes, more than a socket of the default size holds.
const RINGS_PER_READ: usize = 512;

#[derive(Debug, PartialEq, Eq)]
pub enum Heard {
    Ring,
    Nothing,
    Gone,
}

pub struct Bell {
    file: ManuallyDrop<File>,
    /// A client checks this inode before each use, because its program may have closed the descriptor and reused the number.
    /// Workers have None.
    inode: Option<u64>,
}

impl Bell {
    pub fn of_owner(fd: OwnedFd) -> Bell {
        Bell {
            file: ManuallyDrop::new(File::from(fd)),
            inode: None,
        }
    }

    pub fn of_client(fd: OwnedFd) -> Bell {
        let file = ManuallyDrop::new(File::from(fd));
        let inode = inode_of(&file);
        Bell { file, inode }
    }

    /// Whether the descriptor is still the socket that it was.
    #[inline]
    fn is_whole(&self) -> bool {
        self.inode.is_none() || self.inode == inode_of(&self.file)
    }

    /// Wake the other side. Errors do not matter: a full socket already holds wake-ups, and `hear` reports a closed one.
    #[inline]
    pub fn ring(&self) {
        if self.is_whole() {
            // `write` could end this process with SIGPIPE if the other side is gone.
            let _ = rustix::net::send(&*self.file, &[0], sockets::SEND_NOW);
        }
    }

    /// Sleep for up to `ms`. Returns whether the other side has rung or is gone.
    pub fn rest(&self, ms: i32) -> bool {
        self.poll(libc::POLLIN, ms)
    }

    /// As `rest`, but also wakes when the socket has room.
    pub fn rest_for_room(&self, ms: i32) -> bool {
        self.poll(libc::POLLIN | libc::POLLOUT, ms)
    }

    #[allow(unsafe_code)]
    fn poll(&self, events: i16, ms: i32) -> bool {
        let mut waited = libc::pollfd {
            fd: self.as_raw_fd(),
            events,
            revents: 0,
        };
        // SAFETY: the call reads and writes the one structure that it is given.
        unsafe { libc::poll(&mut waited, 1, ms) != 0 }
    }

    /// Send without waiting. Returns how many bytes were sent, or None if the other side is gone.
    pub fn send(&self, data: &[u8]) -> Option<usize> {
        self.is_whole().then(|| sockets::send(&*self.file, data).ok()).flatten()
    }

    pub fn receive(&self, buffer: &mut Vec<u8>, waits: bool) -> Heard {
        let (room, flags) = (
            buffer.capacity() - buffer.len(),
            if waits { RecvFlags::empty() } else { RecvFlags::DONTWAIT },
        );
        self.read_with(|file| sockets::append(file, buffer, room, flags))
    }

    /// Consume all wake-ups, or wait for one until the socket's timeout. The caller must have announced that it sleeps.
    #[inline]
    pub fn hear(&self) -> Heard {
        self.read_rings(RecvFlags::empty())
    }

    #[inline]
    pub fn hear_now(&self) -> Heard {
        self.read_rings(RecvFlags::DONTWAIT)
    }

    #[inline]
    fn read_rings(&self, flags: RecvFlags) -> Heard {
        let mut rings = [MaybeUninit::uninit(); RINGS_PER_READ];
        self.read_with(|file| sockets::done(rustix::net::recv(file, &mut rings, flags).map(|(_, count)| count)))
    }

    #[inline]
    fn read_with(&self, read: impl FnOnce(&File) -> io::Result<Option<usize>>) -> Heard {
        match self.is_whole().then(|| read(&self.file)) {
            Some(Ok(Some(1..))) => Heard::Ring,
            Some(Ok(None)) => Heard::Nothing,
            _ => Heard::Gone,
        }
    }
}

/// The file's inode number, or 0 if the descriptor is closed. `fstat` is faster than `File::metadata`.
fn inode_of(file: &File) -> Option<u64> {
    Some(rustix::fs::fstat(file).map_or(0, |status| status.st_ino))
}

/// Returns -1 if the application has closed or reused the descriptor.
impl AsRawFd for Bell {
    fn as_raw_fd(&self) -> RawFd {
        if self.is_whole() {
            self.file.as_raw_fd()
        } else {
            -1
        }
    }
}

impl Drop for Bell {
    #[allow(unsafe_code)]
    fn drop(&mut self) {
        if self.is_whole() {
            // SAFETY: dropped once, here, and not used afterwards.
            unsafe { ManuallyDrop::drop(&mut self.file) };
        }
    }
}
