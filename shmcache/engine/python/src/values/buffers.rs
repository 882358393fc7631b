//! Large Python buffers. The page faults of fresh memory cost four times as much as a copy, so they get huge pages.
#![allow(unsafe_code)]

use crate::convert::buffer_bytes;
use pyo3::buffer::PyBuffer;
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use shm::system::{prefer_huge_pages, HUGE_BUFFER_BYTES};
use std::mem::MaybeUninit;

pub type Room = [MaybeUninit<u8>];

/// A new `bytes` object.
///
/// # Safety
/// Unless it fails, `fill` writes every byte.
pub unsafe fn filled_bytes(
    py: Python<'_>,
    length: usize,
    fill: impl FnOnce(&mut Room) -> PyResult<()>,
) -> PyResult<Bound<'_, PyBytes>> {
    // SAFETY: without a source the call makes an object with `length` uninitialised bytes, or returns null. Nothing else
    // refers to those bytes.
    let (bytes, room) = unsafe {
        let object = pyo3::ffi::PyBytes_FromStringAndSize(std::ptr::null(), length as isize);
        let bytes = Bound::from_owned_ptr_or_err(py, object)?.cast_into_unchecked::<PyBytes>();
        (
            bytes,
            std::slice::from_raw_parts_mut(pyo3::ffi::PyBytes_AsString(object).cast(), length),
        )
    };
    prefer_huge_pages(room);
    fill(room).map(|()| bytes)
}

/// Lends the memory of a writable buffer.
///
/// # Safety
/// `fill` stores only initialised bytes. Nothing else accesses the buffer meanwhile, so `fill` must not run Python code.
pub unsafe fn with_room<T>(buffer: &PyBuffer<u8>, fill: impl FnOnce(&mut Room) -> T) -> PyResult<T> {
    if buffer.readonly() || !buffer.is_c_contiguous() {
        return Err(PyTypeError::new_err("the buffer is read-only or not contiguous"));
    }
    let room: &mut Room = match buffer.len_bytes() {
        0 => &mut [],
        // SAFETY: the exporter keeps these bytes in place, and the caller promises exclusive access.
        length => unsafe { std::slice::from_raw_parts_mut(buffer.buf_ptr().cast(), length) },
    };
    prefer_huge_pages(room);
    Ok(fill(room))
}

pub fn joined<'py>(py: Python<'py>, parts: &[&[u8]]) -> PyResult<Bound<'py, PyBytes>> {
    // SAFETY: the room has the length of all parts, and is another allocation.
    unsafe {
        filled_bytes(py, parts.iter().map(|part| part.len()).sum(), |room| {
            parts.iter().fold(room.as_mut_ptr().cast::<u8>(), |next, part| {
                std::ptr::copy_nonoverlapping(part.as_ptr(), next, part.len());
                next.add(part.len())
            });
            Ok(())
        })
    }
}

#[pyfunction]
pub fn join_buffers(py: Python<'_>, parts: Vec<PyBuffer<u8>>) -> PyResult<Bound<'_, PyBytes>> {
    // SAFETY: the GIL is held and no Python code runs. `_engine.pyi` forbids writes by native threads.
    let parts = parts.iter().map(|part| unsafe { buffer_bytes(part) });
    joined(py, &parts.collect::<PyResult<Vec<_>>>()?)
}

#[pyfunction]
fn checksum_buffers(py: Python<'_>, parts: Vec<PyBuffer<u8>>) -> PyResult<u32> {
    let is_read_only = parts.iter().all(|part| part.readonly());
    // SAFETY: the GIL keeps Python's threads from writing to a writable part. `_engine.pyi` forbids all other writes.
    let parts = parts.iter().map(|part| unsafe { buffer_bytes(part) });
    let parts = parts.collect::<PyResult<Vec<_>>>()?;
    let checksum = || parts.iter().fold(0, |sum, part| crc32c::crc32c_append(sum, part));
    Ok(if is_read_only { py.detach(checksum) } else { checksum() })
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    module.add("HUGE_BUFFER_BYTES", HUGE_BUFFER_BYTES)?;
    functions!(module, checksum_buffers, join_buffers)
}
