//! Wakes a process that sleeps at a doorbell, a Unix datagram socket (`protocol/connections/doorbell.py`).

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

/// Keeps its sockets connected, because a path lookup costs as much as the ring.
#[derive(Default)]
pub struct Ringer(HashMap<PathBuf, UnixDatagram>);

/// A full doorbell has been rung already.
fn send(socket: &UnixDatagram) -> io::Result<()> {
    match socket.send(&[0]) {
        Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
        _ => Ok(()),
    }
}

fn connect(path: &Path) -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    socket.connect(path)?;
    Ok(socket)
}

impl Ringer {
    /// Never blocks. Nothing happens if no process listens at `path`.
    pub fn ring(&mut self, path: &Path) {
        if self.0.get(path).is_some_and(|socket| send(socket).is_ok()) {
            return;
        }
        // A successor may have bound the path.
        self.0.remove(path);
        if let Some(socket) = connect(path).ok().filter(|socket| send(socket).is_ok()) {
            self.0.insert(path.to_owned(), socket);
        }
    }
}
