//! A request as the router holds it: `[client][hop ...][header][payload]` (docs/internals/protocol.md).

use super::clients::Queued;
use protocol::lines::{header as fields, Header};
use protocol::{bundle, Fail};
use smallvec::SmallVec;
use std::borrow::Cow;
use std::ops::Deref;

/// The start of the last hop of a write that a replica has forwarded (`protocol/wire/envelopes.py`).
pub const ENVELOPE: &[u8] = b"\0\xffSHMFWD";
/// Each forwarding replica adds two frames.
pub const FRAMES_MAX: usize = 64;

/// A connection's identity, and then the number of its socket: identities of two sockets may be equal.
pub type Client = SmallVec<u8, 24>;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Route {
    pub client: Client,
    pub hops: Vec<Vec<u8>>,
}

impl Route {
    pub fn direct(client: Client) -> Route {
        Route {
            client,
            hops: Vec::new(),
        }
    }

    pub fn socket(&self) -> u8 {
        *self.client.last().expect("it ends with the socket's number")
    }

    /// What follows the mark in the envelope of a forwarded write.
    pub fn envelope(&self) -> Option<&[u8]> {
        self.hops.get(1..)?.last()?.strip_prefix(ENVELOPE)
    }

    pub fn with_envelope(mut self, contents: &[u8]) -> Route {
        if self.envelope().is_some() {
            *self.hops.last_mut().expect("it has one") = [ENVELOPE, contents].concat();
        }
        self
    }
}

fn header_fault(header: &Header) -> Option<String> {
    let (version, slot) = (header[0], fields::slot(header));
    if version != fields::VERSION {
        return Some(format!(
            "protocol version {version}; this release supports version {}",
            fields::VERSION
        ));
    }
    (slot > fields::SLOT_MAX).then(|| format!("slot {slot} is not in 0..{}", fields::SLOT_MAX))
}

#[derive(Clone, Debug)]
pub struct Request<'a> {
    pub route: Route,
    pub header: Header,
    pub payload: Cow<'a, [u8]>,
    /// Of its connection. Empty without CURVE.
    pub curve_key: Cow<'a, [u8]>,
}

impl<'a> Request<'a> {
    /// `frames`: those after the identity. An error has the route for its reply.
    pub fn parse(client: Client, frames: &'a [impl Deref<Target = [u8]>]) -> Result<Request<'a>, (Route, Fail)> {
        let mut route = Route::direct(client);
        let malformed = |route, text: String| Err((route, Fail::new("PROTOCOL", text)));
        let [hops @ .., header, payload] = frames else {
            return malformed(route, "malformed message: expected [header][payload]".into());
        };
        if frames.len() >= FRAMES_MAX {
            return malformed(route, format!("malformed message: it has {FRAMES_MAX} frames or more"));
        }
        route.hops = hops.iter().map(|hop| hop.to_vec()).collect();
        let Ok(header) = Header::try_from(&**header) else {
            return malformed(
                route,
                format!("a header has {} bytes, not {}", size_of::<Header>(), header.len()),
            );
        };
        if let Some(text) = header_fault(&header) {
            return malformed(route, text);
        }
        Ok(Request {
            route,
            header,
            payload: Cow::Borrowed(payload),
            curve_key: Cow::Borrowed(&[]),
        })
    }

    /// The requests in a bundle: at least one.
    pub fn parts(&self) -> Result<Vec<Request<'_>>, Fail> {
        let malformed = |text: &str| Err(Fail::new("PROTOCOL", format!("malformed bundle: {text}")));
        if !self.route.hops.is_empty() {
            return malformed("it has frames before its header");
        }
        let Some(parts) = bundle::parts(&self.header, &self.payload) else {
            return malformed(&format!(
                "expected as many parts as its slot field says, from 1 to {}",
                bundle::PARTS_MAX
            ));
        };
        if let Some(text) = parts.iter().find_map(|(header, _)| header_fault(header)) {
            return malformed(&text);
        }
        if !parts.is_sorted_by(|one, next| fields::request_id(one.0).checked_add(1) == Some(fields::request_id(next.0))) {
            return malformed("the ids of its parts are not consecutive");
        }
        let request = |(&header, payload)| Request {
            route: self.route.clone(),
            header,
            payload: Cow::Borrowed(payload),
            curve_key: Cow::Borrowed(&self.curve_key),
        };
        Ok(parts.into_iter().map(request).collect())
    }

    pub fn id(&self) -> u64 {
        fields::request_id(&self.header)
    }

    pub fn flags(&self) -> u8 {
        self.header[1]
    }

    pub fn may_write(&self) -> bool {
        self.flags() & (fields::READ_ONLY | fields::CONTROL) == 0
    }

    /// Make a time of this host's clock from a deadline that says how much time is left.
    pub fn fix_deadline(&mut self) {
        let left_us = fields::deadline_us(&self.header);
        if left_us != 0 && self.flags() & fields::HOST_CLOCK == 0 {
            self.header[1] |= fields::HOST_CLOCK;
            self.header[16..].copy_from_slice(&(left_us.min(1 << 62) + shm::clock::monotonic_us()).to_le_bytes());
        }
    }

    pub fn into_owned(self) -> Request<'static> {
        Request {
            payload: Cow::Owned(self.payload.into_owned()),
            curve_key: Cow::Owned(self.curve_key.into_owned()),
            route: self.route,
            header: self.header,
        }
    }
}

/// Of a reply.
pub enum Payload<'a> {
    Small(&'a [u8]),
    /// It counts as unread until libzmq has passed it to the kernel.
    Large(Queued),
}

/// Where replies go.
pub trait Outlet {
    /// False if the reply is lost, because its client is gone or has a full queue.
    fn send(&mut self, route: &Route, header: &Header, payload: Payload) -> bool;
}
