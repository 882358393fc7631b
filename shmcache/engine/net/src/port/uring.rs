//! Receiving from several sockets, or sending to them, with one system call of io_uring.
//!
//! With MSG_DONTWAIT every operation ends within its submission, so the kernel keeps no buffer and epoll still reports readiness.
//! An operation that fails is left to the plain system call, which finds the cause.
#![allow(unsafe_code)]

use io_uring::{opcode, squeue, types::Fd, IoUring};
use std::io::ErrorKind;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::LazyLock;

pub const BATCH: usize = 32;

/// The bytes that each operation has moved.
pub type Moved = [usize; BATCH];

/// Without io_uring, it moves nothing.
#[derive(Default)]
pub struct Ring {
    ring: Option<IoUring>,
    is_tried: bool,
}

/// A seccomp filter may kill the caller of io_uring, so a child process tries it first. A filter may also allow a ring but not
/// its use.
pub static IS_HARMLESS: LazyLock<bool> = LazyLock::new(|| {
    // SAFETY: the child only makes system calls: a ring neither allocates nor locks. `waitpid` fills in the one integer.
    unsafe {
        if libc::prctl(libc::PR_GET_SECCOMP) == 0 {
            return true;
        }
        let (child, mut status) = (libc::fork(), -1);
        if child == 0 {
            // No core dump.
            libc::prctl(libc::PR_SET_DUMPABLE, 0 as libc::c_ulong);
            libc::_exit(IoUring::new(BATCH as u32).is_ok_and(|ring| ring.submit().is_err()).into());
        }
        while child > 0 && libc::waitpid(child, &mut status, 0) < 0 && *libc::__errno_location() == libc::EINTR {}
        status == 0
    }
});

/// The feature came with Linux 5.12. Earlier kernels charge rings to the limit of locked memory.
fn open() -> Option<IoUring> {
    let ring = IoUring::new(BATCH as u32).ok()?;
    (ring.params().is_feature_native_workers() && ring.submit().is_ok()).then_some(ring)
}

impl Ring {
    /// The first call opens it, so a port with few clients never does.
    pub fn is_usable(&mut self) -> bool {
        if !std::mem::replace(&mut self.is_tried, true) && *IS_HARMLESS {
            self.ring = open();
        }
        self.ring.is_some()
    }

    pub fn receive<'a>(&mut self, reads: impl Iterator<Item = (&'a OwnedFd, &'a mut [u8])>) -> Moved {
        let entries = reads.map(|(socket, room)| {
            let operation = opcode::Recv::new(Fd(socket.as_raw_fd()), room.as_mut_ptr(), room.len() as u32);
            operation.flags(libc::MSG_DONTWAIT).build()
        });
        // SAFETY: the sockets and buffers are borrowed for longer than this call.
        unsafe { self.run(entries.collect()) }
    }

    pub fn send<'a>(&mut self, writes: impl Iterator<Item = (&'a OwnedFd, &'a [u8])>) -> Moved {
        let entries = writes.map(|(socket, data)| {
            let operation = opcode::Send::new(Fd(socket.as_raw_fd()), data.as_ptr(), data.len() as u32);
            operation.flags(libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL).build()
        });
        // SAFETY: as in `receive`.
        unsafe { self.run(entries.collect()) }
    }

    /// # Safety
    /// The entries' descriptors and buffers are valid during the call.
    unsafe fn run(&mut self, entries: Vec<squeue::Entry>) -> Moved {
        assert!(entries.len() <= BATCH);
        let (mut moved, mut missing) = ([0; BATCH], entries.len());
        let Some(ring) = &mut self.ring else { return moved };
        for (number, entry) in entries.into_iter().enumerate() {
            // SAFETY: the loop below ends only when each entry is complete, or can never be submitted.
            unsafe { ring.submission().push(&entry.user_data(number as u64)) }.expect("the queue was empty");
        }
        while missing > 0 {
            let result = ring.submit_and_wait(missing);
            for completion in ring.completion() {
                moved[completion.user_data() as usize] = completion.result().max(0) as usize;
                missing -= 1;
            }
            if result.is_err_and(|error| error.kind() != ErrorKind::Interrupted) && ring.submission().len() == missing {
                self.ring = None;
                break;
            }
        }
        moved
    }
}
