//! Several requests to a router, or their replies, as one message (docs/internals/protocol.md).
//!
//! ```text
//! header:  the flag CONTROL; the slot field has the number of parts
//! payload: | 0xc1 | part | part | ...       part: | the payload's length, 4 bytes | header | payload |
//! ```
//!
//! msgpack never uses 0xc1, so no control call looks like a bundle.

use crate::lines::{header as fields, Header};
use crate::reply::Sink;

const MARK: u8 = 0xc1;
/// Before the payload of a read-only last part: the router executes that part once all others are answered.
pub const DEFERRED: u8 = MARK;
pub const PARTS_MAX: usize = 1024;
/// What a part adds to its payload.
pub const PART_BYTES: usize = 4 + size_of::<Header>();
/// Our client's id of a bundle is that of the first part with this bit, so it needs no table to understand a refusal.
pub const ID_BIT: u64 = 1 << 60;

pub struct Bundle {
    pub payload: Vec<u8>,
    pub parts: usize,
}

impl Default for Bundle {
    fn default() -> Bundle {
        Bundle {
            payload: vec![MARK],
            parts: 0,
        }
    }
}

impl Bundle {
    pub fn push(&mut self, header: &Header, payload: &[u8]) {
        self.payload.extend_from_slice(&(payload.len() as u32).to_le_bytes());
        self.payload.extend_from_slice(header);
        self.payload.extend_from_slice(payload);
        self.parts += 1;
    }

    pub fn header(&self, id: u64) -> Header {
        let mut header = fields::renumbered(Header::default(), id);
        header[..2].copy_from_slice(&[fields::VERSION, fields::CONTROL]);
        header[2..4].copy_from_slice(&(self.parts as u16).to_le_bytes());
        header
    }
}

#[inline]
pub fn is_bundle(header: &Header, payload: &[u8]) -> bool {
    header[1] & fields::CONTROL != 0 && payload.first() == Some(&MARK)
}

/// None if the bundle is malformed or empty, or has too many parts.
pub fn parts<'a>(header: &Header, payload: &'a [u8]) -> Option<Vec<(&'a Header, &'a [u8])>> {
    let count = Some(fields::slot(header) as usize).filter(|count| (1..=PARTS_MAX).contains(count))?;
    let (mut rest, mut parts) = (payload.strip_prefix(&[MARK])?, Vec::with_capacity(count));
    for _ in 0..count {
        let (bytes, part) = rest.split_first_chunk()?;
        let (header, part) = part.split_first_chunk()?;
        let (payload, next) = part.split_at_checked(u32::from_le_bytes(*bytes) as usize)?;
        parts.push((header, payload));
        rest = next;
    }
    rest.is_empty().then_some(parts)
}

/// The number of requests in a message of our client, or of replies in one to it.
#[inline]
pub fn count(header: &Header) -> usize {
    match fields::request_id(header) & ID_BIT {
        0 => 1,
        _ => fields::slot(header) as usize,
    }
}

/// Pass each reply in a message to our client to `take`. The refusal of a bundle is one for each of its parts.
#[inline]
pub fn each_reply(header: &Header, payload: &[u8], mut take: impl FnMut(&Header, &[u8])) {
    let id = fields::request_id(header);
    if id & ID_BIT == 0 {
        take(header, payload);
    } else if header[1] & fields::ERROR == 0 {
        parts(header, payload)
            .into_iter()
            .flatten()
            .for_each(|(header, payload)| take(header, payload));
    } else {
        let mut refusal = Vec::new();
        refusal.error("UNAVAILABLE", "the router has refused the bundle; not executed");
        (id ^ ID_BIT..)
            .take(count(header))
            .for_each(|id| take(&fields::renumbered(*header, id), &refusal));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bundle() -> Bundle {
        let mut bundle = Bundle::default();
        bundle.push(&fields::renumbered(Header::default(), 7), b"first");
        bundle.push(&fields::renumbered(Header::default(), 8), b"");
        bundle
    }

    #[test]
    fn only_a_complete_bundle_has_parts() {
        let (header, mut payload) = (bundle().header(1), bundle().payload);
        let found = parts(&header, &payload).unwrap().into_iter();
        assert!(found
            .map(|(header, payload)| (header[8], payload))
            .eq([(7, &b"first"[..]), (8, b"")]));
        assert!((0..payload.len()).all(|end| parts(&header, &payload[..end]).is_none()));
        payload.push(0);
        assert!(parts(&header, &payload).is_none());
    }

    #[test]
    fn a_refused_bundle_refuses_each_part() {
        let (mut header, mut found) = (bundle().header(7 | ID_BIT), Vec::new());
        header[1] = fields::ERROR;
        each_reply(&header, b"", |header, _| found.push((fields::request_id(header), header[1])));
        assert_eq!(found, [(7, fields::ERROR), (8, fields::ERROR)]);
    }
}
