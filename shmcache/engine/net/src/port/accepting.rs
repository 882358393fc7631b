//! New connections. Python learns of one only when it needs to, so a client that connects for one read costs it nothing.

use super::connection::{Closing, Connection, Standing};
use super::{lock, tls, Context, Event, Io};
use protocol::{sockets, Args};
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// After so many new connections, the others have their turn.
const ACCEPTS_MAX: usize = 64;
/// Python hears of connections that were not accepted this often at most.
const COMPLAINT_TIME: Duration = Duration::from_secs(1);
const FULL: &[u8] = b"-ERR max number of clients reached\r\n";
const PROTECTED: &[u8] = b"-DENIED This port is in protected mode: the default user has no password, so only clients on this \
    host may connect. Set a password (--resp-password, or ACL SETUSER default from this host), or start \
    with --resp-protected no.\r\n";

#[derive(Clone, Copy)]
pub struct PortKind {
    pub has_tls: bool,
    pub is_sentinel: bool,
}

/// The terms on which clients are admitted.
#[derive(Clone, Default)]
pub struct Welcome {
    /// For the data ports and the Sentinel ports: whether a client must log in, and the default user's packed rights.
    pub logins: [(bool, Option<Vec<u8>>); 2],
    /// The data ports refuse other hosts.
    pub is_protected: bool,
    pub clients_max: usize,
    pub tls: Option<Arc<tls::Context>>,
    /// The reply to HELLO 2 and HELLO 3 at a data port, before and after the client's id.
    pub hellos: [[Vec<u8>; 2]; 2],
}

/// A socket that is no connection yet.
pub struct Accepted {
    pub id: u64,
    socket: OwnedFd,
    /// None on a Unix socket.
    peer: Option<SocketAddr>,
    kind: PortKind,
    since: Instant,
}

/// A connection that Python does not know yet.
pub struct Arrival {
    pub id: u64,
    pub peer: Option<SocketAddr>,
    pub local: Option<SocketAddr>,
    pub descriptor: RawFd,
    pub kind: PortKind,
    pub is_authenticated: bool,
    pub resp3: bool,
    pub since: Instant,
}

/// The first thread has the listening sockets.
#[derive(Default)]
pub(super) struct Listeners {
    /// Each with whether a client may be waiting.
    pub sockets: Vec<(OwnedFd, PortKind, bool)>,
    /// What the first thread has accepted for this one.
    pub handed_over: Vec<Accepted>,
    /// The last accept failed, perhaps for lack of descriptors, and is repeated after a pause.
    pub has_failed: bool,
    complained: Option<Instant>,
}

impl Listeners {
    pub fn has_waiting(&self) -> bool {
        self.sockets.iter().any(|(.., is_readable)| *is_readable)
    }
}

impl Io {
    /// Give the waiting clients their ids, and so their threads.
    pub(super) fn accept(&mut self) {
        self.listeners.has_failed = false;
        for accepted in std::mem::take(&mut self.listeners.handed_over) {
            self.welcome(accepted);
        }
        for number in 0..self.listeners.sockets.len() {
            for _ in 0..ACCEPTS_MAX {
                let (listener, kind, is_readable @ true) = &mut self.listeners.sockets[number] else {
                    break;
                };
                let (socket, peer) = match sockets::accept(listener) {
                    Ok(Some(found)) => found,
                    Ok(None) => {
                        *is_readable = false;
                        break;
                    }
                    Err(error) => {
                        self.listeners.has_failed = true;
                        self.complain(|| error.to_string());
                        break;
                    }
                };
                let shared = &self.cx.shared;
                let accepted = Accepted {
                    id: shared.next_id.fetch_add(1, Relaxed),
                    socket,
                    peer,
                    kind: *kind,
                    since: Instant::now(),
                };
                match shared.thread_of(accepted.id) {
                    own if own == self.number => self.welcome(accepted),
                    other => {
                        lock(&shared.mailboxes[other].accepted).push(accepted);
                        shared.mailboxes[other].alarm.ring();
                    }
                }
            }
        }
    }

    /// A client that comes after a new password or a demotion must not count as one from before, so Python looks first if anything has changed.
    /// At the limit, that detour gives other threads the time to close the connections that have ended.
    fn welcome(&mut self, accepted: Accepted) {
        let is_full = self.cx.shared.clients.load(Relaxed) >= self.cx.options.welcome.clients_max;
        match is_full || self.cx.options.checks_all || !self.cx.is_current() {
            true => self.cx.shared.tell(Event::Accepted(accepted)),
            false => self.admit(accepted),
        }
    }

    /// Make it a connection, which may only be sent its refusal.
    pub fn admit(
        &mut self,
        Accepted {
            id,
            socket,
            peer,
            kind,
            since,
        }: Accepted,
    ) {
        let (welcome, descriptor) = (&self.cx.options.welcome, socket.as_raw_fd());
        let tls = kind
            .has_tls
            .then(|| welcome.tls.as_ref().and_then(|context| context.accept(descriptor).ok()));
        if matches!(tls, Some(None)) || self.epoll.add(&socket, id).is_err() {
            return;
        }
        let mut connection = Box::new(Connection::new(id, socket, tls.flatten()));
        let (needs_login, rights) = &welcome.logins[usize::from(kind.is_sentinel)];
        connection.session.is_sentinel = kind.is_sentinel;
        connection.session.log_in(*needs_login, rights.as_deref());
        let is_foreign = peer.is_some_and(|peer| !peer.ip().to_canonical().is_loopback());
        let (most, is_denied) = (welcome.clients_max, welcome.is_protected && is_foreign && !kind.is_sentinel);
        let count = |clients: usize| (clients < most).then_some(clients + 1);
        if is_denied {
            connection.refuse(PROTECTED);
        } else if self.cx.shared.clients.try_update(Relaxed, Relaxed, count).is_err() {
            connection.refuse(FULL);
            self.cx.counts.rejected += 1;
            self.complain(|| format!("{most} clients are connected to this gateway (--resp-clients, CONFIG SET maxclients)"));
        } else {
            self.cx.counts.connections += 1;
            let arrival = Arrival {
                id,
                peer,
                local: None,
                descriptor,
                kind,
                is_authenticated: !needs_login,
                resp3: false,
                since,
            };
            self.arrivals.insert(id, arrival);
        }
        self.cx.due.push(id);
        self.connections.insert(id, connection);
    }

    /// From now on Python hears when these connections end.
    pub fn take_arrivals(&mut self) -> Vec<Arrival> {
        let complete = |(id, arrival): (u64, Arrival)| {
            let connection = self.connections.get_mut(&id)?;
            connection.standing = Standing::Known;
            let (local, resp3) = (sockets::local_address(&connection.stream.socket), connection.session.resp3);
            Some(Arrival { local, resp3, ..arrival })
        };
        std::mem::take(&mut self.arrivals).into_iter().filter_map(complete).collect()
    }

    /// A connection is being closed.
    pub(super) fn see_off(&mut self, connection: &Connection) {
        let shared = &self.cx.shared;
        if connection.standing == Standing::Refused {
            return;
        }
        shared.clients.fetch_sub(1, Relaxed);
        let arrival = self.arrivals.remove(&connection.id);
        if arrival.is_none() || connection.complaint.is_some() {
            let peer = arrival.and_then(|arrival| arrival.peer);
            shared.tell(Event::Closed(connection.id, connection.complaint, peer));
        }
    }

    fn complain(&mut self, reason: impl FnOnce() -> String) {
        if self.listeners.complained.is_none_or(|then| then.elapsed() >= COMPLAINT_TIME) {
            self.listeners.complained = Some(Instant::now());
            self.cx.shared.tell(Event::Unaccepted(reason()));
        }
    }
}

impl Connection {
    /// Whether this HELLO only chooses the protocol, and nothing that Python keeps has to change.
    pub(super) fn is_plain_hello(&self, args: &Args) -> bool {
        matches!(args, [_, b"2" | b"3"])
            && !(self.standing == Standing::Known || self.session.needs_login || self.session.is_sentinel)
            && self.is_idle()
    }

    pub(super) fn say_hello(&mut self, cx: &Context, version: &[u8]) {
        self.session.resp3 = version == b"3";
        let ([before, after], id) = (
            &cx.options.welcome.hellos[usize::from(self.session.resp3)],
            self.id.to_string(),
        );
        self.reply(|sink| sink.out.extend([before, id.as_bytes(), after].concat()));
    }

    fn refuse(&mut self, error: &[u8]) {
        self.push(error);
        (self.closing, self.standing) = (Closing::AfterReply, Standing::Refused);
    }
}
