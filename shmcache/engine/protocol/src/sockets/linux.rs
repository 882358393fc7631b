//! What only servers use: epoll, accept, eventfd and TCP_CORK.

use std::io;
use std::net::{Ipv6Addr, SocketAddr, SocketAddrV6};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::time::Duration;

/// Taken from an epoll at a time.
const EVENTS: usize = 256;
pub const READABLE: u32 = libc::EPOLLIN as u32;
pub const WRITABLE: u32 = libc::EPOLLOUT as u32;
/// The other side sends nothing more, or the socket is broken.
pub const ENDED: u32 = (libc::EPOLLHUP | libc::EPOLLRDHUP | libc::EPOLLERR) as u32;

/// What was heard: which descriptor, by the token that it was added with, and its events.
pub struct Events {
    events: [libc::epoll_event; EVENTS],
    count: usize,
}

impl Default for Events {
    fn default() -> Events {
        Events {
            events: [libc::epoll_event { events: 0, u64: 0 }; EVENTS],
            count: 0,
        }
    }
}

impl Events {
    pub fn iter(&self) -> impl Iterator<Item = (u64, u32)> + '_ {
        self.events[..self.count].iter().map(|event| (event.u64, event.events))
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Wait for an epoll, whole milliseconds and at least as long as told; None: until there is something. A signal is nothing.
    pub fn wait(&mut self, epoll: BorrowedFd, wait: Option<Duration>) {
        let wait_ms = wait.map_or(-1, |wait| wait.as_micros().div_ceil(1000) as i32);
        // SAFETY: the call fills in as many events as it is told that there is room for.
        let count = unsafe { libc::epoll_wait(epoll.as_raw_fd(), self.events.as_mut_ptr(), EVENTS as i32, wait_ms) };
        self.count = count.max(0) as usize;
    }
}

/// Add a descriptor to an epoll, edge-triggered.
pub fn watch(epoll: BorrowedFd, fd: RawFd, token: u64) -> io::Result<()> {
    let events = (libc::EPOLLIN | libc::EPOLLRDHUP | libc::EPOLLET) as u32;
    let mut event = libc::epoll_event { events, u64: token };
    // SAFETY: the call reads the one structure that it is given.
    let result = unsafe { libc::epoll_ctl(epoll.as_raw_fd(), libc::EPOLL_CTL_ADD, fd, &mut event) };
    if result < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(())
    }
}

/// Whether a wait on this epoll would return something. It takes no event.
pub fn has_events(epoll: BorrowedFd) -> bool {
    let mut watched = libc::pollfd { fd: epoll.as_raw_fd(), events: libc::POLLIN, revents: 0 };
    // SAFETY: the call uses the one structure that it is given.
    unsafe { libc::poll(&mut watched, 1, 0) > 0 }
}

/// Tells of each change once (edge-triggered).
pub struct Epoll(OwnedFd);

impl Epoll {
    pub fn new() -> io::Result<Epoll> {
        // SAFETY: the call takes no pointer; what it returns belongs to nobody else.
        Ok(Epoll(unsafe { owned(libc::epoll_create1(libc::EPOLL_CLOEXEC)) }?))
    }

    pub fn add(&self, fd: &impl AsRawFd, token: u64) -> io::Result<()> {
        watch(std::os::fd::AsFd::as_fd(&self.0), fd.as_raw_fd(), token)
    }

    /// Also report when a descriptor that was added has room.
    pub fn add_writes(&self, fd: &impl AsRawFd, token: u64) {
        let events = (libc::EPOLLIN | libc::EPOLLOUT | libc::EPOLLRDHUP | libc::EPOLLET) as u32;
        let mut event = libc::epoll_event { events, u64: token };
        // SAFETY: as in `add`.
        unsafe { libc::epoll_ctl(self.0.as_raw_fd(), libc::EPOLL_CTL_MOD, fd.as_raw_fd(), &mut event) };
    }

    /// To be called before a descriptor is closed of which there are copies: it would be told of for ever.
    pub fn remove(&self, fd: &impl AsRawFd) {
        // SAFETY: the call takes no structure for this.
        unsafe { libc::epoll_ctl(self.0.as_raw_fd(), libc::EPOLL_CTL_DEL, fd.as_raw_fd(), std::ptr::null_mut()) };
    }

    pub fn wait(&self, events: &mut Events, wait: Option<Duration>) {
        use std::os::fd::AsFd;
        events.wait(self.0.as_fd(), wait);
    }
}

/// # Safety
/// `fd` is negative, or an open descriptor that has no other owner.
unsafe fn owned(fd: RawFd) -> io::Result<OwnedFd> {
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: as the caller promises.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// The next client of a non-blocking listener, non-blocking itself, with its address unless it is a Unix socket. None if none waits.
pub fn accept(listener: &OwnedFd) -> io::Result<Option<(OwnedFd, Option<SocketAddr>)>> {
    let flags = libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC;
    loop {
        // SAFETY: `with_address` lends room for the address and its size.
        let (fd, peer) = with_address(|address, size| unsafe { libc::accept4(listener.as_raw_fd(), address, size, flags) });
        // SAFETY: `accept4` has returned a new descriptor, or -1.
        match unsafe { owned(fd) } {
            Ok(socket) => return Ok(Some((socket, peer))),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
            Err(error) if matches!(error.kind(), io::ErrorKind::ConnectionAborted | io::ErrorKind::Interrupted) => {}
            Err(error) => return Err(error),
        }
    }
}

/// None for a Unix socket.
pub fn local_address(socket: &OwnedFd) -> Option<SocketAddr> {
    // SAFETY: as in `accept`.
    with_address(|address, size| unsafe { libc::getsockname(socket.as_raw_fd(), address, size) }).1
}

fn with_address(call: impl FnOnce(*mut libc::sockaddr, &mut libc::socklen_t) -> RawFd) -> (RawFd, Option<SocketAddr>) {
    // SAFETY: the structure is plain data.
    let mut six: libc::sockaddr_in6 = unsafe { std::mem::zeroed() };
    let result = call(std::ptr::from_mut(&mut six).cast(), &mut (size_of_val(&six) as libc::socklen_t));
    let port = u16::from_be(six.sin6_port);
    let address = match i32::from(six.sin6_family) {
        // `sockaddr_in` has family and port in the same places, and its address in the next four bytes.
        libc::AF_INET => Some(SocketAddr::from((six.sin6_flowinfo.to_ne_bytes(), port))),
        libc::AF_INET6 => Some(SocketAddrV6::new(Ipv6Addr::from(six.sin6_addr.s6_addr), port, 0, 0).into()),
        _ => None,
    };
    (result, address)
}

/// Wakes another thread: its descriptor is readable from `ring` until `silence`.
pub struct Alarm(OwnedFd);

impl Alarm {
    pub fn new() -> io::Result<Alarm> {
        // SAFETY: as in `Epoll::new`.
        Ok(Alarm(unsafe {
            owned(libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK))
        }?))
    }

    pub fn ring(&self) {
        // SAFETY: the call reads the eight bytes that it is given. It fails only if there are more rings than anybody counts.
        unsafe { libc::write(self.0.as_raw_fd(), 1u64.to_ne_bytes().as_ptr().cast(), 8) };
    }

    pub fn silence(&self) {
        let mut count = [0u8; 8];
        // SAFETY: the call fills in the eight bytes that it is given.
        unsafe { libc::read(self.0.as_raw_fd(), count.as_mut_ptr().cast(), 8) };
    }
}

impl AsRawFd for Alarm {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

/// Have TCP hold back a partial packet until the socket is closed.
pub fn cork(socket: &OwnedFd) {
    // SAFETY: the call reads the one integer that it is given.
    unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_CORK,
            std::ptr::from_ref(&1i32).cast(),
            4,
        )
    };
}
