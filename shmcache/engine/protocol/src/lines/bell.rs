//! How one side wakes the other: a byte through a descriptor that both have an end of. Its end says that the other side is gone.
//!
//! Whether reading waits, and how long, is set where the descriptor comes from.

use crate::sockets;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::mem::{ManuallyDrop, MaybeUninit};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

/// More than a socket of the default size holds: the kernel charges some 750 bytes for each ring.
const RINGS_PER_READ: usize = 512;

#[derive(Debug, PartialEq, Eq)]
pub enum Heard {
    Ring,
    /// Nothing for as long as the descriptor waits.
    Nothing,
    /// The other side is gone.
    Gone,
}

pub struct Bell {
    file: ManuallyDrop<File>,
    /// In a client, whose program may close all descriptors, as a daemon does, and have other files under their numbers then: those must
    /// not be written, read or closed. An owner is a process of our own.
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

    /// Wake the other side. If it does not take it now there are rings enough that it has not heard; if it is gone, `hear` will tell.
    #[inline]
    #[allow(unsafe_code)]
    pub fn ring(&self) {
        if self.is_whole() {
            // Not by `write`: that may end a process (SIGPIPE) when the other side is gone.
            let flags = libc::MSG_NOSIGNAL | libc::MSG_DONTWAIT;
            // SAFETY: the call reads the one byte that it is given.
            unsafe { libc::send(self.file.as_raw_fd(), [0u8].as_ptr().cast(), 1, flags) };
        }
    }

    /// Sleep until it rings, or so many ms. True: it has rung, or the other side is gone.
    pub fn rest(&self, ms: i32) -> bool {
        self.poll(libc::POLLIN, ms)
    }

    /// The same, or until `send` takes more.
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

    /// Send through the descriptor what it takes now: how much that is; None: the other side is gone.
    pub fn send(&self, data: &[u8]) -> Option<usize> {
        self.is_whole().then(|| sockets::send(&*self.file, data).ok()).flatten()
    }

    /// Read what comes through the descriptor, as much as the buffer has room for without growing.
    #[allow(unsafe_code)]
    pub fn receive(&self, buffer: &mut Vec<u8>, waits: bool) -> Heard {
        if !self.is_whole() {
            return Heard::Gone;
        }
        let room = buffer.spare_capacity_mut();
        let flags = if waits { 0 } else { libc::MSG_DONTWAIT };
        // SAFETY: the call writes into the room that it is given.
        let came = unsafe { libc::recv(self.file.as_raw_fd(), room.as_mut_ptr().cast(), room.len(), flags) };
        match usize::try_from(came) {
            Ok(0) => Heard::Gone,
            Ok(came) => {
                // SAFETY: so many bytes were written behind the old end.
                unsafe { buffer.set_len(buffer.len() + came) };
                Heard::Ring
            }
            Err(_) if is_for_later(&io::Error::last_os_error()) => Heard::Nothing,
            Err(_) => Heard::Gone,
        }
    }

    /// Take note of all rings so far. Without any it waits as long as the descriptor does: only for a side that has announced its sleep.
    #[inline]
    pub fn hear(&self) -> Heard {
        self.read_rings(0)
    }

    /// As `hear`, without waiting.
    #[inline]
    pub fn hear_now(&self) -> Heard {
        self.read_rings(libc::MSG_DONTWAIT)
    }

    #[inline]
    #[allow(unsafe_code)]
    fn read_rings(&self, flags: i32) -> Heard {
        if !self.is_whole() {
            return Heard::Gone;
        }
        let mut rings = MaybeUninit::<[u8; RINGS_PER_READ]>::uninit();
        // SAFETY: the call writes into the room that it is given, which is never read.
        match unsafe { libc::recv(self.file.as_raw_fd(), rings.as_mut_ptr().cast(), RINGS_PER_READ, flags) } {
            0 => Heard::Gone,
            1.. => Heard::Ring,
            _ if is_for_later(&io::Error::last_os_error()) => Heard::Nothing,
            _ => Heard::Gone,
        }
    }
}

fn is_for_later(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
}

/// Zero, which no file has, for a descriptor that is closed.
#[allow(unsafe_code)]
fn inode_of(file: &File) -> Option<u64> {
    let mut status = MaybeUninit::<libc::stat>::zeroed();
    // SAFETY: the call fills in the structure that it is given, which zeros are a value of, too. `metadata` asks for more, and takes longer.
    let status = unsafe {
        libc::fstat(file.as_raw_fd(), status.as_mut_ptr());
        status.assume_init()
    };
    Some(status.st_ino)
}

/// -1 if the descriptor is not the bell's any more.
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
