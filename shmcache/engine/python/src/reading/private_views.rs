//! `PrivateView`: a pinned value in a copy-on-write mapping of its own (docs/internals/values.md).
#![allow(unsafe_code)]

use super::views::PyView;
use pyo3::ffi;
use pyo3::prelude::*;
use shm::layout::EXTENT_BYTES;
use shm::system::{self, Advice};
use std::ffi::c_int;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

static RESERVATIONS: AtomicUsize = AtomicUsize::new(0);

/// Address space, unmapped on drop with all that was mapped into it.
struct Reservation {
    address: usize,
    bytes: usize,
}

impl Reservation {
    fn new(bytes: usize, count_max: usize) -> io::Result<Reservation> {
        if RESERVATIONS.load(Relaxed) >= count_max {
            return Err(io::Error::other(format!("this process holds {count_max} private views")));
        }
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
        // SAFETY: a fresh mapping at an address of the kernel's choice aliases nothing.
        let address = unsafe { libc::mmap(std::ptr::null_mut(), bytes, libc::PROT_NONE, flags, -1, 0) };
        if address == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        RESERVATIONS.fetch_add(1, Relaxed);
        let address = address as usize;
        Ok(Reservation { address, bytes })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        // SAFETY: the range is this value's own, and each buffer in it has kept the value alive.
        unsafe { libc::munmap(self.address as *mut _, self.bytes) };
        RESERVATIONS.fetch_sub(1, Relaxed);
    }
}

#[pyclass(name = "PrivateView", module = "shmcache._engine", frozen)]
pub struct PyPrivateView {
    address: usize,
    bytes: usize,
    _space: Reservation,
    /// Pages that the caller has not written still show the region.
    _pin: Py<PyView>,
}

impl PyPrivateView {
    /// `pin` protects these bytes of the region.
    pub fn map(region: &File, at: usize, bytes: usize, pin: Py<PyView>, count_max: usize) -> io::Result<Self> {
        let (skipped, extent) = (at % system::page_bytes() as usize, EXTENT_BYTES as usize);
        let (offset, length) = (at - skipped, skipped + bytes);
        let space = Reservation::new(length + extent, count_max)?;
        // The kernel maps a huge page only where the address and the offset agree modulo its size.
        let start = space.address + offset.wrapping_sub(space.address) % extent;
        let (fd, access) = (region.as_raw_fd(), libc::PROT_READ | libc::PROT_WRITE);
        let flags = libc::MAP_PRIVATE | libc::MAP_NORESERVE | libc::MAP_FIXED;
        // SAFETY: the mapping replaces a part of the reservation, which nothing uses yet.
        if unsafe { libc::mmap(start as *mut _, length, access, flags, fd, offset as libc::off_t) } == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        for advice in [Advice::HugePages, Advice::NoCoreDump] {
            // SAFETY: the range is the new mapping.
            let _ = unsafe { system::advise(start as *mut _, length, advice) };
        }
        Ok(PyPrivateView {
            address: start + skipped,
            bytes,
            _space: space,
            _pin: pin,
        })
    }
}

#[pymethods]
impl PyPrivateView {
    /// SAFETY: called by Python, with a `view` to fill in.
    unsafe fn __getbuffer__(slf: Bound<Self>, view: *mut ffi::Py_buffer, flags: c_int) -> PyResult<()> {
        let &PyPrivateView { address, bytes, .. } = slf.get();
        // SAFETY: the buffer holds a reference to `slf`, and with it the mapping and the pin. Stores go to private pages.
        match unsafe { ffi::PyBuffer_FillInfo(view, slf.as_ptr(), address as *mut _, bytes as isize, 0, flags) } {
            0 => Ok(()),
            _ => Err(PyErr::fetch(slf.py())),
        }
    }
}
