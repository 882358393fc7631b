//! The kernel's view of a connection whose descriptor libzmq or a line owns, and may close at any time.
#![allow(unsafe_code)]

use std::os::fd::RawFd;

/// The local address. A Unix socket has none, so it has its inode, which TCP sockets lack on macOS.
type Name = ([u8; 32], libc::ino_t);

fn name_of(fd: RawFd) -> Option<Name> {
    let (mut address, mut bytes) = ([0u8; 32], 32);
    // SAFETY: the calls write only to the places that they are given, and zeros are a valid `stat`.
    unsafe {
        let mut status: libc::stat = std::mem::zeroed();
        let is_socket = libc::getsockname(fd, address.as_mut_ptr().cast(), &mut bytes) == 0;
        let has_port = address[2..4] != [0, 0];
        (is_socket && (has_port || libc::fstat(fd, &mut status) == 0)).then_some((address, status.st_ino))
    }
}

#[derive(Clone, Copy)]
pub struct TcpWatch {
    fd: RawFd,
    name: Option<Name>,
}

impl TcpWatch {
    pub fn new(fd: RawFd) -> TcpWatch {
        TcpWatch { fd, name: name_of(fd) }
    }

    /// Whether the descriptor is still the same connection.
    pub fn is_open(&self) -> bool {
        self.name.is_some() && name_of(self.fd) == self.name
    }

    /// Bytes received, bytes acknowledged, and whether the kernel holds bytes that the peer has not acknowledged.
    pub fn traffic(&self) -> Option<(u64, u64, bool)> {
        #[cfg(target_os = "linux")]
        use libc::TCP_INFO;
        /// TCP_CONNECTION_INFO.
        #[cfg(not(target_os = "linux"))]
        const TCP_INFO: libc::c_int = 0x106;

        let (mut info, mut bytes) = ([0u8; 152], 152);
        // SAFETY: the call writes at most `bytes` bytes.
        let result = unsafe { libc::getsockopt(self.fd, libc::IPPROTO_TCP, TCP_INFO, info.as_mut_ptr().cast(), &mut bytes) };
        let count = |at: usize| u64::from_ne_bytes(*info[at..].first_chunk().expect("eight bytes"));
        let is_set = |at: usize| info[at..at + 4] != [0; 4];
        (result == 0 && self.is_open()).then(|| match cfg!(target_os = "linux") {
            // `tcp_info`: bytes_received, bytes_acked, unacked and notsent_bytes.
            true => (count(128), count(120), is_set(24) || is_set(144)),
            // `tcp_connection_info`: rxbytes, txbytes, txretransmitbytes and snd_sbbytes. It has no count of acknowledged
            // bytes, but those that were sent are at most one window ahead.
            false => (count(88), count(64).saturating_sub(count(72)), is_set(32)),
        })
    }
}
