//! Why a read was sent. docs/guides/local-reads.md explains each text.

use std::ffi::CStr;
use std::io;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    NoHandshake,
    Unsupported,
    OtherHost,
    NoPermission,
    Unmappable,
    OtherClocks,
    Forked,
    InFlight,
    Expired,
    Closed,
    Denied,
    Special,
    Suspended,
    Changed,
    OtherSlot,
    NeedsServer,
    TooLarge,
    Corrupt,
}

impl Reason {
    pub fn text(self) -> &'static CStr {
        match self {
            Reason::NoHandshake => c"no handshake was made",
            Reason::Unsupported => c"the server refused the handshake",
            Reason::OtherHost => c"the server's regions are not in this /dev/shm",
            Reason::NoPermission => c"no permission to open the regions",
            Reason::Unmappable => c"the regions cannot be mapped",
            Reason::OtherClocks => c"the server is in another time namespace",
            Reason::Forked => c"the connection was opened before a fork",
            Reason::InFlight => c"an earlier request is in flight",
            Reason::Expired => c"the permit is due for renewal",
            Reason::Closed => c"the server has closed the connection",
            Reason::Denied => c"the user may not read every key",
            Reason::Special => c"the connection is in a transaction, subscribed, tracking or muted",
            Reason::Suspended => c"the server checks every command",
            Reason::Changed => c"the server's role, users or regions have changed",
            Reason::OtherSlot => c"this node does not serve the slot",
            Reason::NeedsServer => c"the reply is an error, or needs the worker",
            Reason::TooLarge => c"the unread replies are too large",
            Reason::Corrupt => c"a region is corrupt",
        }
    }
}

impl From<io::Error> for Reason {
    fn from(error: io::Error) -> Reason {
        match error.kind() {
            io::ErrorKind::NotFound => Reason::OtherHost,
            io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => Reason::NoPermission,
            _ => Reason::Unmappable,
        }
    }
}
