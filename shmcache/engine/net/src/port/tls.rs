//! TLS by the OpenSSL library that Python's `ssl` module uses, so that both accept the same certificates.
//!
//! The library is loaded at run time: the engine neither links nor ships it.
#![allow(unsafe_code)]

use std::ffi::{c_char, c_int, c_long, c_void, CString};
use std::io;
use std::os::fd::RawFd;
use std::ptr::{null, null_mut};

type Handle = *mut c_void;

/// The defaults of Python's `ssl` module.
const CIPHERS: &str = "@SECLEVEL=2:ECDH+AESGCM:ECDH+CHACHA20:ECDH+AES:DHE+AES:!aNULL:!eNULL:!aDSS:!SHA1:!AESCCM";
// Constants of openssl/ssl.h.
const CTRL_MODE: c_int = 33;
const CTRL_SET_READ_AHEAD: c_int = 41;
const CTRL_SET_MIN_PROTO_VERSION: c_int = 123;
/// ENABLE_PARTIAL_WRITE, ACCEPT_MOVING_WRITE_BUFFER and RELEASE_BUFFERS.
const MODES: c_long = 0x1 | 0x2 | 0x10;
/// CIPHER_SERVER_PREFERENCE and NO_RENEGOTIATION.
const OPTIONS: u64 = 1 << 22 | 1 << 30;
const TLS_1_2: c_long = 0x0303;
const FILETYPE_PEM: c_int = 1;
const VERIFY_PEER: c_int = 1;
const VERIFY_FAIL_IF_NO_PEER_CERT: c_int = 2;
const ERROR_WANT_READ: c_int = 2;
const ERROR_WANT_WRITE: c_int = 3;

macro_rules! library {
    ($($name:ident($($argument:ty),*) -> $result:ty;)*) => {
        #[allow(non_snake_case)]
        #[derive(Clone, Copy)]
        struct Library { $($name: unsafe extern "C" fn($($argument),*) -> $result),* }

        impl Library {
            fn open(path: &str) -> Option<Library> {
                let path = CString::new(path).ok()?;
                // SAFETY: the names end with a zero, each symbol has the signature that OpenSSL documents, and the
                // library is never unloaded.
                unsafe {
                    let library = libc::dlopen(path.as_ptr(), libc::RTLD_NOW).as_mut()?;
                    Some(Library { $($name: std::mem::transmute::<Handle, unsafe extern "C" fn($($argument),*) -> $result>(
                        libc::dlsym(library, concat!(stringify!($name), "\0").as_ptr().cast()).as_mut()?,
                    )),* })
                }
            }
        }
    };
}

library! {
    TLS_server_method() -> Handle;
    ERR_clear_error() -> ();
    SSL_CTX_new(Handle) -> Handle;
    SSL_CTX_free(Handle) -> ();
    SSL_CTX_ctrl(Handle, c_int, c_long, Handle) -> c_long;
    SSL_CTX_set_options(Handle, u64) -> u64;
    SSL_CTX_set_cipher_list(Handle, *const c_char) -> c_int;
    SSL_CTX_set_session_id_context(Handle, *const c_char, u32) -> c_int;
    SSL_CTX_use_certificate_chain_file(Handle, *const c_char) -> c_int;
    SSL_CTX_use_PrivateKey_file(Handle, *const c_char, c_int) -> c_int;
    SSL_CTX_load_verify_locations(Handle, *const c_char, *const c_char) -> c_int;
    SSL_CTX_set_verify(Handle, c_int, Handle) -> ();
    SSL_new(Handle) -> Handle;
    SSL_free(Handle) -> ();
    SSL_set_fd(Handle, c_int) -> c_int;
    SSL_set_accept_state(Handle) -> ();
    SSL_is_init_finished(Handle) -> c_int;
    SSL_has_pending(Handle) -> c_int;
    SSL_read(Handle, *mut u8, c_int) -> c_int;
    SSL_write(Handle, *const u8, c_int) -> c_int;
    SSL_get_error(Handle, c_int) -> c_int;
    SSL_shutdown(Handle) -> c_int;
}

/// A server's certificate and options.
pub struct Context(Library, Handle);

// SAFETY: OpenSSL allows any thread to make sessions from a context that is no longer changed.
unsafe impl Send for Context {}
// SAFETY: as above.
unsafe impl Sync for Context {}

impl Context {
    /// `libraries`: where to look for OpenSSL, in order. With a `ca`, clients' certificates are verified.
    pub fn new(libraries: &[String], cert: &[u8], key: &[u8], ca: &[u8], needs_cert: bool) -> Result<Context, &'static str> {
        let found = libraries.iter().find_map(|path| Library::open(path));
        let ssl = found.ok_or("cannot load the OpenSSL library: install libssl 3 or 1.1")?;
        let [cert, key, ca, ciphers] = [cert, key, ca, CIPHERS.as_bytes()].map(|text| CString::new(text).unwrap_or_default());
        // SAFETY: the calls get a context that is not null, and strings that end with a zero and outlive them.
        unsafe {
            let raw: Handle = (ssl.SSL_CTX_new)((ssl.TLS_server_method)())
                .as_mut()
                .ok_or("OpenSSL is out of memory")?;
            let context = Context(ssl, raw);
            (ssl.SSL_CTX_ctrl)(raw, CTRL_MODE, MODES, null_mut());
            (ssl.SSL_CTX_ctrl)(raw, CTRL_SET_READ_AHEAD, 1, null_mut());
            (ssl.SSL_CTX_set_options)(raw, OPTIONS);
            if !ca.is_empty() {
                let mode = VERIFY_PEER | if needs_cert { VERIFY_FAIL_IF_NO_PEER_CERT } else { 0 };
                (ssl.SSL_CTX_set_verify)(raw, mode, null_mut());
            }
            let is_loaded = (ssl.SSL_CTX_ctrl)(raw, CTRL_SET_MIN_PROTO_VERSION, TLS_1_2, null_mut()) == 1
                && (ssl.SSL_CTX_set_cipher_list)(raw, ciphers.as_ptr()) == 1
                && (ssl.SSL_CTX_set_session_id_context)(raw, c"shmcache".as_ptr(), 8) == 1
                && (ssl.SSL_CTX_use_certificate_chain_file)(raw, cert.as_ptr()) == 1
                && (ssl.SSL_CTX_use_PrivateKey_file)(raw, key.as_ptr(), FILETYPE_PEM) == 1
                && (ca.is_empty() || (ssl.SSL_CTX_load_verify_locations)(raw, ca.as_ptr(), null()) == 1);
            (ssl.ERR_clear_error)();
            is_loaded
                .then_some(context)
                .ok_or("OpenSSL refused the certificate, the key or the CA")
        }
    }

    /// The socket must stay open as long as the session.
    pub fn accept(&self, socket: RawFd) -> io::Result<Session> {
        let ssl = self.0;
        // SAFETY: the context is valid, and the session takes its own reference to it.
        unsafe {
            let raw: Handle = (ssl.SSL_new)(self.1).as_mut().ok_or(io::ErrorKind::OutOfMemory)?;
            let session = Session {
                ssl,
                raw,
                is_broken: false,
            };
            (ssl.SSL_set_accept_state)(raw);
            ((ssl.SSL_set_fd)(raw, socket) == 1)
                .then_some(session)
                .ok_or(io::ErrorKind::OutOfMemory.into())
        }
    }
}

impl Drop for Context {
    fn drop(&mut self) {
        // SAFETY: this is the only reference that Rust has.
        unsafe { (self.0.SSL_CTX_free)(self.1) }
    }
}

/// One connection. The first reads make the handshake.
pub struct Session {
    ssl: Library,
    raw: Handle,
    is_broken: bool,
}

// SAFETY: a session may move between threads; `&mut` keeps it to one at a time.
unsafe impl Send for Session {}

impl Session {
    /// As `sockets::receive`. Any failure is an end.
    pub fn receive(&mut self, room: &mut [u8]) -> Option<usize> {
        // SAFETY: the call fills in at most as many bytes as it is told.
        let count = unsafe { (self.ssl.SSL_read)(self.raw, room.as_mut_ptr(), room.len() as c_int) };
        self.outcome(count).unwrap_or(Some(0))
    }

    /// As `sockets::send`. After 0, the next call must begin with the same bytes.
    pub fn send(&mut self, data: &[u8]) -> io::Result<usize> {
        // SAFETY: the call reads at most as many bytes as it is told.
        let count = unsafe { (self.ssl.SSL_write)(self.raw, data.as_ptr(), data.len().min(1 << 30) as c_int) };
        Ok(self.outcome(count)?.unwrap_or(0))
    }

    pub fn is_established(&self) -> bool {
        // SAFETY: the session is valid.
        unsafe { (self.ssl.SSL_is_init_finished)(self.raw) == 1 }
    }

    /// Whether it has read more from the socket than it has returned.
    pub fn has_pending(&self) -> bool {
        // SAFETY: the session is valid.
        unsafe { (self.ssl.SSL_has_pending)(self.raw) == 1 }
    }

    fn outcome(&mut self, count: c_int) -> io::Result<Option<usize>> {
        if count > 0 {
            return Ok(Some(count as usize));
        }
        // SAFETY: the session is valid. Each failure empties the thread's error queue, as `SSL_get_error` requires.
        let error = unsafe {
            let error = (self.ssl.SSL_get_error)(self.raw, count);
            (self.ssl.ERR_clear_error)();
            error
        };
        if matches!(error, ERROR_WANT_READ | ERROR_WANT_WRITE) {
            return Ok(None);
        }
        self.is_broken = true;
        Err(io::ErrorKind::ConnectionAborted.into())
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // SAFETY: the session is valid until it is freed here.
        unsafe {
            if !self.is_broken {
                (self.ssl.SSL_shutdown)(self.raw);
                (self.ssl.ERR_clear_error)();
            }
            (self.ssl.SSL_free)(self.raw);
        }
    }
}
