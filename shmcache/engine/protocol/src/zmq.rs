//! Sending and receiving on a socket of pyzmq's own libzmq, without the GIL.
//!
//! Python creates, secures, connects and closes the socket. A second libzmq would be outside pyzmq's authentication, so the
//! functions are resolved at run time through pyzmq's extension module.
#![allow(unsafe_code)]

use std::ffi::{c_char, c_int, c_void, CStr, CString};
use std::io::{Error, ErrorKind};
use std::ops::Deref;
use std::os::fd::RawFd;
use std::ptr::from_mut;
use std::sync::OnceLock;

// Constants of zmq.h.
const DONTWAIT: c_int = 1;
const SNDMORE: c_int = 2;
const FD: c_int = 14;
const EVENTS: c_int = 15;
const POLLIN: c_int = 1;
const SRCFD: c_int = 2;

type Handle = *mut c_void;
type Free = unsafe extern "C" fn(Handle, Handle);

/// `zmq_msg_t`. libzmq itself moves it by copying its bytes.
#[repr(C, align(8))]
struct Raw([u8; 64]);

macro_rules! library {
    ($($name:ident($($argument:ty),*) -> $result:ty;)*) => {
        struct Library { $($name: unsafe extern "C" fn($($argument),*) -> $result),* }

        impl Library {
            fn open(path: &str) -> Option<Library> {
                let path = CString::new(path).ok()?;
                // SAFETY: the names end with a zero, each symbol has the signature in zmq.h, and Python never unloads a module.
                unsafe {
                    let library = libc::dlopen(path.as_ptr(), libc::RTLD_NOW | libc::RTLD_NOLOAD).as_mut()?;
                    Some(Library { $($name: std::mem::transmute::<Handle, unsafe extern "C" fn($($argument),*) -> $result>(
                        libc::dlsym(library, concat!(stringify!($name), "\0").as_ptr().cast()).as_mut()?,
                    )),* })
                }
            }
        }
    };
}

library! {
    zmq_getsockopt(Handle, c_int, *mut c_int, *mut usize) -> c_int;
    zmq_msg_close(*mut Raw) -> c_int;
    zmq_msg_data(*const Raw) -> *const u8;
    zmq_msg_get(*const Raw, c_int) -> c_int;
    zmq_msg_gets(*const Raw, *const c_char) -> *const c_char;
    zmq_msg_init(*mut Raw) -> c_int;
    zmq_msg_init_data(*mut Raw, *const u8, usize, Free, Handle) -> c_int;
    zmq_msg_more(*const Raw) -> c_int;
    zmq_msg_recv(*mut Raw, Handle, c_int) -> c_int;
    zmq_msg_send(*mut Raw, Handle, c_int) -> c_int;
    zmq_msg_size(*const Raw) -> usize;
    zmq_send(Handle, *const u8, usize, c_int) -> c_int;
}

static LIBRARY: OnceLock<Library> = OnceLock::new();

/// Resolve the functions through a module that is loaded already. False if it does not export them.
pub fn load(module_path: &str) -> bool {
    LIBRARY.get().is_some()
        || Library::open(module_path)
            .map(|found| LIBRARY.get_or_init(|| found))
            .is_some()
}

#[inline]
fn library() -> &'static Library {
    LIBRARY.get().expect("a socket exists only after `load`")
}

/// Repeat a call that a signal has interrupted. Returns whether it has succeeded.
#[inline]
fn succeeds(mut call: impl FnMut() -> c_int) -> bool {
    while call() < 0 {
        if Error::last_os_error().kind() != ErrorKind::Interrupted {
            return false;
        }
    }
    true
}

/// One frame of a message.
pub struct Frame(Raw);

// SAFETY: libzmq passes messages between its threads.
unsafe impl Send for Frame {}

impl Frame {
    fn empty() -> Frame {
        let mut raw = Raw([0; 64]);
        // SAFETY: the call initialises the structure, and cannot fail.
        unsafe { (library().zmq_msg_init)(&mut raw) };
        Frame(raw)
    }

    /// A zero-copy frame. The thread that has sent or discarded it drops `owner`.
    pub fn of<T: AsRef<Vec<u8>> + Send + 'static>(owner: T) -> Frame {
        unsafe extern "C" fn free<T>(_: Handle, owner: Handle) {
            // SAFETY: libzmq calls this once, with the pointer that `of` has made from a box.
            drop(unsafe { Box::from_raw(owner.cast::<T>()) });
        }
        let (mut raw, data) = (Raw([0; 64]), owner.as_ref().as_slice() as *const [u8]);
        let owner = Box::into_raw(Box::new(owner)).cast();
        // SAFETY: the bytes are on the heap, and stay unchanged until `free`.
        let result = unsafe { (library().zmq_msg_init_data)(&mut raw, data.cast(), data.len(), free::<T>, owner) };
        assert_eq!(result, 0, "libzmq is out of memory");
        Frame(raw)
    }

    /// The sender's CURVE key, as pyzmq's authenticator has named it. Empty without CURVE.
    pub fn user_id(&self) -> &[u8] {
        // SAFETY: the message is initialised. The result is null, or a string that lasts as long as the message.
        unsafe {
            let text = (library().zmq_msg_gets)(&self.0, c"User-Id".as_ptr());
            if text.is_null() {
                return &[];
            }
            CStr::from_ptr(text).to_bytes()
        }
    }

    /// The descriptor of the connection by which it came.
    pub fn source(&self) -> Option<RawFd> {
        // SAFETY: the message is initialised.
        Some(unsafe { (library().zmq_msg_get)(&self.0, SRCFD) }).filter(|&fd| fd >= 0)
    }
}

impl Deref for Frame {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        // SAFETY: the message is initialised, and its bytes last as long as it is neither moved nor closed.
        unsafe {
            match (library().zmq_msg_size)(&self.0) {
                0 => &[],
                bytes => std::slice::from_raw_parts((library().zmq_msg_data)(&self.0), bytes),
            }
        }
    }
}

impl Drop for Frame {
    #[inline]
    fn drop(&mut self) {
        // SAFETY: the message is initialised. Sending leaves an empty one.
        unsafe { (library().zmq_msg_close)(&mut self.0) };
    }
}

pub struct Socket(Handle);

// SAFETY: a socket may move to another thread across a memory barrier (zmq_socket(3)), and each use needs `&mut`.
unsafe impl Send for Socket {}
// SAFETY: no method takes `&self`.
unsafe impl Sync for Socket {}

impl Socket {
    /// None before `load` has succeeded.
    ///
    /// # Safety
    /// `address` is pyzmq's `Socket.underlying`. The socket outlives this object, and is never used by two threads at once.
    pub unsafe fn at(address: usize) -> Option<Socket> {
        LIBRARY.get().map(|_| Socket(address as Handle))
    }

    fn option(&mut self, name: c_int) -> c_int {
        let (mut value, mut bytes) = (0, size_of::<c_int>());
        // SAFETY: both options are integers.
        succeeds(|| unsafe { (library().zmq_getsockopt)(self.0, name, &mut value, from_mut(&mut bytes)) });
        value
    }

    /// It signals a change only once, and any other call may take that signal. So `receive` must fail last before a sleep.
    pub fn fd(&mut self) -> RawFd {
        self.option(FD)
    }

    pub fn has_message(&mut self) -> bool {
        self.option(EVENTS) & POLLIN != 0
    }

    /// Replace `frames` by the next message, of which it keeps `frames_max`. False if there is none.
    ///
    /// `waits`: until the socket's timeout or a signal.
    pub fn receive(&mut self, frames: &mut Vec<Frame>, frames_max: usize, waits: bool) -> bool {
        frames.clear();
        loop {
            let mut frame = Frame::empty();
            let waits = waits && frames.is_empty();
            // SAFETY: the message is initialised.
            let mut receive = || unsafe { (library().zmq_msg_recv)(&mut frame.0, self.0, if waits { 0 } else { DONTWAIT }) };
            // The frames of a message arrive together, so only the first can be missing.
            if !(if waits { receive() >= 0 } else { succeeds(receive) }) {
                return false;
            }
            // SAFETY: as above.
            let has_more = unsafe { (library().zmq_msg_more)(&frame.0) } != 0;
            if frames.len() < frames_max {
                frames.push(frame);
            }
            if !has_more {
                return true;
            }
        }
    }

    /// Send a copy without waiting. False if the queue is full, which only a message's first frame can find.
    #[inline]
    pub fn send(&mut self, data: &[u8], has_more: bool) -> bool {
        let flags = DONTWAIT | if has_more { SNDMORE } else { 0 };
        // SAFETY: the call reads the bytes that it is given.
        succeeds(|| unsafe { (library().zmq_send)(self.0, data.as_ptr(), data.len(), flags) })
    }

    pub fn send_last(&mut self, mut frame: Frame) {
        // SAFETY: the message is initialised.
        succeeds(|| unsafe { (library().zmq_msg_send)(&mut frame.0, self.0, DONTWAIT) });
    }
}
