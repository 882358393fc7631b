//! Python objects to argument bytes, replies to Python objects.
#![allow(unsafe_code)]

use crate::errors::EngineError;
use protocol::number::format_float;
use protocol::reply::Sink;
use pyo3::buffer::PyBuffer;
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyBytes, PyFloat, PyInt, PyList, PyString};
use shm::layout::SLOT_COUNT;
use std::borrow::Cow;
use std::os::fd::{BorrowedFd, FromRawFd, OwnedFd};

/// Lend the bytes of a bytes, str, int, float or buffer object.
#[inline]
pub fn bytes_of<T>(object: &Bound<PyAny>, take: impl FnOnce(&[u8]) -> T) -> PyResult<T> {
    Ok(take(&borrow_bytes(object)?))
}

/// The argument bytes of an object. Those of a str or bytes are not copied.
#[inline(always)]
pub fn borrow_bytes<'a>(object: &'a Bound<PyAny>) -> PyResult<Cow<'a, [u8]>> {
    if let Ok(text) = object.cast_exact::<PyString>() {
        return Ok(text.to_str()?.as_bytes().into());
    }
    if let Ok(bytes) = object.cast_exact::<PyBytes>() {
        return Ok(bytes.as_bytes().into());
    }
    Ok(to_bytes(object)?.into())
}

/// A copy of the argument bytes of an object.
pub fn to_bytes(object: &Bound<PyAny>) -> PyResult<Vec<u8>> {
    if let Ok(bytes) = object.cast::<PyBytes>() {
        return Ok(bytes.as_bytes().to_vec());
    }
    if let Ok(text) = object.cast::<PyString>() {
        return Ok(text.to_str()?.as_bytes().to_vec());
    }
    if !object.is_instance_of::<PyBool>() {
        if let Ok(number) = object.cast::<PyInt>() {
            return Ok(number.str()?.to_str()?.as_bytes().to_vec());
        }
        if let Ok(number) = object.cast::<PyFloat>() {
            return Ok(format_float(number.value()).into_bytes());
        }
        if let Ok(buffer) = PyBuffer::<u8>::get(object) {
            return buffer.to_vec(object.py());
        }
    }
    Err(PyTypeError::new_err(format!(
        "a key or value must be bytes, str, int, float or a buffer, not {}",
        object.get_type().name()?
    )))
}

/// Move the buffer's contents into a `bytes` object, without the GIL. A large buffer shrinks meanwhile, so its contents never exist twice.
pub fn drain_into_bytes<'py>(py: Python<'py>, buffer: &mut Vec<u8>) -> PyResult<Bound<'py, PyBytes>> {
    const STEP_BYTES: usize = 4 << 20;
    let length = buffer.len();
    if length == 0 {
        return Ok(PyBytes::new(py, &[]));
    }
    // SAFETY: the GIL is held. Without a source the call makes a new object with `length` bytes that are not initialised, or returns
    // null. Only this function refers to it until all of them are written.
    let (bytes, room) = unsafe {
        let object = pyo3::ffi::PyBytes_FromStringAndSize(std::ptr::null(), length as isize);
        let bytes = Bound::from_owned_ptr_or_err(py, object)?.cast_into_unchecked::<PyBytes>();
        let start = pyo3::ffi::PyBytes_AsString(object).cast::<std::mem::MaybeUninit<u8>>();
        (bytes, std::slice::from_raw_parts_mut(start, length))
    };
    py.detach(|| {
        for (step, part) in room.chunks_mut(STEP_BYTES).enumerate().rev() {
            let start = step * STEP_BYTES;
            // SAFETY: the buffer has `part.len()` bytes from `start` on, and is another allocation.
            unsafe { std::ptr::copy_nonoverlapping(buffer[start..].as_ptr(), part.as_mut_ptr().cast(), part.len()) };
            buffer.truncate(start);
            buffer.shrink_to(start.max(STEP_BYTES));
        }
    });
    Ok(bytes)
}

/// The bytes of a contiguous buffer.
///
/// # Safety
/// Nothing writes to the buffer's memory while the result is in use.
pub unsafe fn buffer_bytes(buffer: &PyBuffer<u8>) -> PyResult<&[u8]> {
    if !buffer.is_c_contiguous() {
        return Err(PyTypeError::new_err("the buffer is not contiguous"));
    }
    Ok(match buffer.len_bytes() {
        0 => &[],
        // SAFETY: the exporter keeps these contiguous bytes in place until `buffer` is dropped.
        length => unsafe { std::slice::from_raw_parts(buffer.buf_ptr().cast(), length) },
    })
}

/// A `bytes` object for each pair of head and body. All are filled in one release of the GIL.
pub fn join_into_bytes<'py>(py: Python<'py>, pairs: &[[&[u8]; 2]]) -> PyResult<Vec<Bound<'py, PyBytes>>> {
    let (mut objects, mut rooms) = (Vec::new(), Vec::new());
    for [head, body] in pairs {
        let length = head.len() + body.len();
        // SAFETY: as in `drain_into_bytes`. `objects` keeps each room alive until it is written.
        unsafe {
            let object = pyo3::ffi::PyBytes_FromStringAndSize(std::ptr::null(), length as isize);
            objects.push(Bound::from_owned_ptr_or_err(py, object)?.cast_into_unchecked::<PyBytes>());
            let start = pyo3::ffi::PyBytes_AsString(object).cast::<std::mem::MaybeUninit<u8>>();
            rooms.push(std::slice::from_raw_parts_mut(start, length));
        }
    }
    py.detach(|| {
        for (room, [head, body]) in rooms.into_iter().zip(pairs) {
            let start = room.as_mut_ptr().cast::<u8>();
            // SAFETY: the room has the length of both, and is another allocation.
            unsafe {
                std::ptr::copy_nonoverlapping(head.as_ptr(), start, head.len());
                std::ptr::copy_nonoverlapping(body.as_ptr(), start.add(head.len()), body.len());
            }
        }
    });
    Ok(objects)
}

/// A descriptor that the caller keeps open during the call. The result borrows the argument, so it cannot outlive the call.
pub fn borrow_fd(&fd: &i32) -> PyResult<BorrowedFd<'_>> {
    // SAFETY: fcntl only asks whether the number is an open descriptor.
    if fd < 0 || unsafe { libc::fcntl(fd, libc::F_GETFD) } < 0 {
        return Err(EngineError::new_err(format!("{fd} is not an open file descriptor")));
    }
    // SAFETY: open just now; the caller's object keeps it open while the call runs, and nothing keeps the borrow longer.
    Ok(unsafe { BorrowedFd::borrow_raw(fd) })
}

/// A descriptor that Python has given away.
///
/// # Safety
/// `fd` is open, and nothing else uses or closes it afterwards.
pub unsafe fn owned_fd(fd: i32) -> OwnedFd {
    // SAFETY: as the caller promises.
    unsafe { OwnedFd::from_raw_fd(fd) }
}

/// A socket that Python lends to the engine.
///
/// # Safety
/// `address` is pyzmq's `Socket.underlying`. The socket stays open while the result is in use, and one thread uses it at a time.
pub unsafe fn zmq_socket(address: usize) -> PyResult<protocol::zmq::Socket> {
    // SAFETY: as the caller promises.
    unsafe { protocol::zmq::Socket::at(address) }.ok_or_else(|| EngineError::new_err("libzmq is not loaded"))
}

/// A slot table, 16384 little-endian u16, that names shards below `shards` only.
pub fn slot_table(bytes: &[u8], shards: usize) -> PyResult<Vec<u16>> {
    if bytes.len() != SLOT_COUNT * 2 {
        return Err(EngineError::new_err(format!(
            "a slot table has {} bytes, not {}",
            SLOT_COUNT * 2,
            bytes.len()
        )));
    }
    let slots: Vec<u16> = bytes
        .as_chunks::<2>()
        .0
        .iter()
        .map(|pair| u16::from_le_bytes([pair[0], pair[1]]))
        .collect();
    // By the largest, which takes no branch for each slot: relays ask for every frame.
    if slots.iter().max().is_some_and(|&shard| shard as usize >= shards) {
        return Err(EngineError::new_err("the slot table names a shard that is not given"));
    }
    Ok(slots)
}

/// A bit per slot: bit s%8 of byte s/8.
pub fn slot_bitmap(bytes: &[u8]) -> PyResult<&[u8; SLOT_COUNT / 8]> {
    bytes
        .try_into()
        .map_err(|_| EngineError::new_err(format!("a slot bitmap has {} bytes", SLOT_COUNT / 8)))
}

/// Map a cluster region.
pub fn served_slots(fd: i32) -> PyResult<shm::served::ServedSlots> {
    shm::served::ServedSlots::map(borrow_fd(&fd)?).map_err(|error| EngineError::new_err(error.to_string()))
}

/// Builds the Python objects of one reply.
pub struct PySink<'py> {
    py: Python<'py>,
    decode: bool,
    /// Arrays being filled: elements and how many are to come.
    open: Vec<(Vec<Bound<'py, PyAny>>, usize)>,
    /// The first element's error. It becomes the result when the arrays are complete.
    failed: Option<PyErr>,
    done: Option<PyResult<Bound<'py, PyAny>>>,
}

impl<'py> PySink<'py> {
    pub fn new(py: Python<'py>, decode: bool) -> PySink<'py> {
        PySink {
            py,
            decode,
            open: Vec::new(),
            failed: None,
            done: None,
        }
    }

    pub fn finish(self) -> PyResult<Bound<'py, PyAny>> {
        self.done.expect("every command replies")
    }

    fn put(&mut self, object: PyResult<Bound<'py, PyAny>>) {
        let mut object = object;
        while let Some((items, missing)) = self.open.last_mut() {
            match object {
                Ok(item) => items.push(item),
                Err(error) => self.failed = self.failed.take().or(Some(error)),
            }
            *missing -= 1;
            if *missing > 0 {
                return;
            }
            let (items, _) = self.open.pop().expect("just seen");
            object = PyList::new(self.py, items).map(Bound::into_any);
        }
        self.done = Some(self.failed.take().map_or(object, Err));
    }
}

impl Sink for PySink<'_> {
    fn nil(&mut self) {
        let none = self.py.None().into_bound(self.py);
        self.put(Ok(none));
    }

    fn int(&mut self, value: i64) {
        let number = PyInt::new(self.py, value).into_any();
        self.put(Ok(number));
    }

    fn bytes(&mut self, data: &[u8]) {
        let object = value_object(self.py, data, self.decode);
        self.put(object);
    }

    fn status(&mut self, text: &str) {
        let text = PyString::new(self.py, text).into_any();
        self.put(Ok(text));
    }

    fn array(&mut self, length: usize) {
        if length == 0 {
            let empty = PyList::empty(self.py).into_any();
            self.put(Ok(empty));
        } else {
            self.open.push((Vec::with_capacity(length.min(1 << 16)), length));
        }
    }

    fn error(&mut self, code: &str, message: &str) {
        self.open.clear();
        self.done = Some(Err(super::errors::command_error(self.py, code, message)));
    }

    fn mark(&self) -> usize {
        0
    }

    fn rewind(&mut self, _: usize) {
        self.open.clear();
        (self.failed, self.done) = (None, None);
    }
}

/// bytes, or str if decoding.
#[inline]
pub fn value_object<'py>(py: Python<'py>, data: &[u8], decode: bool) -> PyResult<Bound<'py, PyAny>> {
    if decode {
        Ok(PyString::from_bytes(py, data)?.into_any())
    } else {
        Ok(PyBytes::new(py, data).into_any())
    }
}
