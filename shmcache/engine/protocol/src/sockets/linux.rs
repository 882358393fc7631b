//! What only servers use: epoll, accept, eventfd and TCP_CORK.

use rustix::event::epoll::{self, Event, EventData, EventFlags};
use rustix::event::{eventfd, poll, EventfdFlags, PollFd, PollFlags, Timespec};
use rustix::io::Errno;
use rustix::net::{acceptfrom_with, getsockname, sockopt, SocketFlags};
use std::io;
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::time::Duration;

const EVENTS_MAX: usize = 256;
pub const READABLE: u32 = EventFlags::IN.bits();
pub const WRITABLE: u32 = EventFlags::OUT.bits();
/// The other side sends nothing more, or the socket is broken.
pub const ENDED: u32 = EventFlags::HUP.union(EventFlags::RDHUP).union(EventFlags::ERR).bits();
const EDGES: u32 = EventFlags::ET.union(EventFlags::RDHUP).bits();

#[derive(Default)]
pub struct Events(Vec<(u64, u32)>);

impl Events {
    pub fn iter(&self) -> impl Iterator<Item = (u64, u32)> + '_ {
        self.0.iter().copied()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

pub struct Epoll<Fd = OwnedFd>(pub Fd);

impl Epoll {
    pub fn new() -> io::Result<Epoll> {
        Ok(Epoll(epoll::create(epoll::CreateFlags::CLOEXEC)?))
    }
}

/// Borrow a raw descriptor for `epoll_ctl`. libzmq and Python provide only descriptor numbers.
fn borrowed(fd: &impl AsRawFd) -> rustix::io::Result<BorrowedFd<'_>> {
    match fd.as_raw_fd() {
        // SAFETY: the descriptor is only passed to `epoll_ctl`, which refuses a closed one.
        fd @ 0.. => Ok(unsafe { BorrowedFd::borrow_raw(fd) }),
        _ => Err(Errno::BADF),
    }
}

impl<Fd: AsFd> Epoll<Fd> {
    fn add_for(&self, fd: &impl AsRawFd, token: u64, events: u32) -> io::Result<()> {
        Ok(epoll::add(
            &self.0,
            borrowed(fd)?,
            EventData::new_u64(token),
            EventFlags::from_bits_retain(events),
        )?)
    }

    pub fn modify(&self, fd: &impl AsRawFd, token: u64, events: u32) -> io::Result<()> {
        Ok(epoll::modify(
            &self.0,
            borrowed(fd)?,
            EventData::new_u64(token),
            EventFlags::from_bits_retain(events),
        )?)
    }

    /// Report a descriptor's input, edge-triggered.
    pub fn add(&self, fd: &impl AsRawFd, token: u64) -> io::Result<()> {
        self.add_for(fd, token, READABLE | EDGES)
    }

    /// After `add`, also report when the descriptor has room.
    pub fn add_writes(&self, fd: &impl AsRawFd, token: u64) {
        let _ = self.modify(fd, token, READABLE | WRITABLE | EDGES);
    }

    /// Report input level-triggered, with the descriptor's number as its token.
    pub fn add_level(&self, fd: RawFd) -> io::Result<()> {
        self.add_for(&fd, fd as u64, READABLE)
    }

    /// Stop watching a descriptor. Closing it does not suffice while duplicates exist.
    pub fn remove(&self, fd: &impl AsRawFd) {
        let _ = borrowed(fd).and_then(|fd| epoll::delete(&self.0, fd));
    }

    /// Wait until a descriptor is ready, a signal arrives, or the timeout passes. That is rounded up to milliseconds.
    pub fn wait(&self, events: &mut Events, timeout: Option<Duration>) {
        events.0.clear();
        let mut room = [MaybeUninit::<Event>::uninit(); EVENTS_MAX];
        let timeout = timeout.and_then(|timeout| Timespec::try_from(timeout).ok());
        if let Ok((ready, _)) = epoll::wait(&self.0, &mut room, timeout.as_ref()) {
            events
                .0
                .extend(ready.iter().map(|&Event { flags, data, .. }| (data.u64(), flags.bits())));
        }
    }

    /// Whether `wait` would return something. This consumes no event.
    pub fn has_events(&self) -> bool {
        poll(&mut [PollFd::new(&self.0, PollFlags::IN)], Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
    }
}

/// The next client of a non-blocking listener, non-blocking itself, with its address unless it is a Unix socket. None if none waits.
pub fn accept(listener: &OwnedFd) -> io::Result<Option<(OwnedFd, Option<SocketAddr>)>> {
    loop {
        match acceptfrom_with(listener, SocketFlags::NONBLOCK | SocketFlags::CLOEXEC) {
            Ok((socket, peer)) => return Ok(Some((socket, peer.and_then(|peer| peer.try_into().ok())))),
            Err(Errno::AGAIN) => return Ok(None),
            Err(Errno::CONNABORTED | Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// The bound address; None for Unix sockets.
pub fn local_address(socket: &OwnedFd) -> Option<SocketAddr> {
    getsockname(socket).ok()?.try_into().ok()
}

/// Wakes another thread: its descriptor is readable from `ring` until `silence`.
pub struct Alarm(OwnedFd);

impl Alarm {
    pub fn new() -> io::Result<Alarm> {
        Ok(Alarm(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?))
    }

    pub fn ring(&self) {
        let _ = rustix::io::write(&self.0, &1u64.to_ne_bytes());
    }

    pub fn silence(&self) {
        let _ = rustix::io::read(&self.0, &mut [0; 8]);
    }
}

impl AsRawFd for Alarm {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

/// Have TCP hold back a partial packet until the socket is closed.
pub fn cork(socket: &OwnedFd) {
    let _ = sockopt::set_tcp_cork(socket, true);
}
