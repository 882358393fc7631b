//! The sessions of one thread: the writes that each has pending, and the replies that its client may lack. No I/O.
//!
//! Invariant: the id of each admitted write is pending, is that of a kept reply, or is at most `Session::forgotten`.

use super::message::Route;
use hashlink::{DefaultHashBuilder, LinkedHashMap};
use protocol::lines::{header as fields, Header, SESSION_PREFIX, TOKEN_BYTES};
use shm::clock::monotonic_coarse_us;
use smallvec::SmallVec;
use std::collections::{HashMap, HashSet, VecDeque};
use std::time::Duration;

/// What a session takes without its replies, with the spare room of its tables.
const SESSION_BYTES: usize = 1024;
const SPARE_REPLIES: usize = 4;
const SPARE_PENDING: usize = 28;
const SWEEP_PAUSE_US: u64 = 1_000_000;

/// A token and the number of its socket.
type Name = [u8; TOKEN_BYTES + 1];

fn name_of(client: &[u8]) -> Option<&Name> {
    <&Name>::try_from(client).ok().filter(|name| name.starts_with(SESSION_PREFIX))
}

pub fn is_token(client: &[u8]) -> bool {
    name_of(client).is_some()
}

/// `limits.py` explains them. `count` and `total_bytes` are one thread's share.
#[derive(Clone, Copy)]
pub struct SessionLimits {
    pub count: usize,
    pub replies: usize,
    pub bytes: usize,
    pub total_bytes: usize,
    pub age_us: u64,
    pub outcomes_bytes: usize,
}

pub enum Outcome {
    /// `[hop ..., header, payload]`
    Reply(Vec<Vec<u8>>),
    Pending,
    Never,
    Forgotten,
}

struct Kept {
    until_us: u64,
    hops: Box<[Vec<u8>]>,
    header: Header,
    payload: SmallVec<u8, 24>,
}

/// Of a kept reply. Its queue may be half empty, and each allocation has an overhead.
fn cost(hops: &[Vec<u8>], payload: &[u8]) -> usize {
    2 * size_of::<Kept>() + 24 + payload.len() + hops.iter().map(|hop| 64 + hop.len()).sum::<usize>()
}

#[derive(Default)]
struct Session {
    curve_key: Box<[u8]>,
    is_closed: bool,
    /// It is in `Sessions::keeping`.
    is_listed: bool,
    /// The highest id that it has forgotten.
    forgotten: u64,
    pending: HashSet<u64, DefaultHashBuilder>,
    /// The oldest first.
    kept: VecDeque<Kept>,
    bytes: usize,
}

impl Session {
    /// Forget the oldest replies. Returns their bytes.
    fn forget_while(&mut self, must_go: impl Fn(&Session) -> bool) -> usize {
        let before = self.bytes;
        while !self.kept.is_empty() && must_go(self) {
            let reply = self.kept.pop_front().expect("there is one");
            self.forgotten = self.forgotten.max(fields::request_id(&reply.header));
            self.bytes -= cost(&reply.hops, &reply.payload);
        }
        if self.kept.capacity() > 2 * self.kept.len() + SPARE_REPLIES {
            self.kept.shrink_to(self.kept.len() * 3 / 2 + SPARE_REPLIES);
        }
        before - self.bytes
    }
}

pub struct Sessions {
    limits: SessionLimits,
    /// The least recently used first.
    all: LinkedHashMap<Name, Session>,
    /// Those that may have replies. Sweeps visit no others.
    keeping: HashSet<Name>,
    /// Of all kept replies.
    bytes: usize,
    sweep_at_us: Option<u64>,
}

impl Sessions {
    pub fn new(limits: SessionLimits) -> Sessions {
        Sessions {
            limits,
            all: LinkedHashMap::new(),
            keeping: HashSet::new(),
            bytes: 0,
            sweep_at_us: None,
        }
    }

    fn get(&mut self, client: &[u8]) -> Option<&mut Session> {
        self.all.get_mut(name_of(client)?)
    }

    /// An existing session stays as it is. `id`: of the hello. An evicted session of this token may have had lower ones.
    pub fn open(&mut self, client: &[u8], curve_key: &[u8], id: u64) {
        let Some(name) = name_of(client).filter(|name| !self.all.contains_key(*name)) else {
            return;
        };
        self.all.insert(
            *name,
            Session {
                curve_key: curve_key.into(),
                forgotten: id,
                ..Session::default()
            },
        );
        if self.all.len() > self.limits.count {
            let (name, oldest) = self.all.pop_front().expect("there is one");
            self.keeping.remove(&name);
            self.bytes -= oldest.bytes;
        }
        self.make_room();
    }

    /// False for a token without an open session. `curve_key`: None if it has been checked.
    pub fn admits(&mut self, client: &[u8], curve_key: Option<&[u8]>) -> bool {
        let fits = |session: &mut Session| !session.is_closed && curve_key.is_none_or(|key| *key == *session.curve_key);
        name_of(client).is_none_or(|name| self.all.to_back(name).is_some_and(fits))
    }

    /// False if there is no such session. `curve_key`: None if the router itself closes it.
    pub fn close(&mut self, client: &[u8], curve_key: Option<&[u8]>) -> bool {
        let session = self
            .get(client)
            .filter(|session| curve_key.is_none_or(|key| *key == *session.curve_key));
        session.map(|session| session.is_closed = true).is_some()
    }

    /// The client has all replies so far.
    pub fn release(&mut self, client: &[u8], curve_key: &[u8]) {
        let session = self
            .get(client)
            .filter(|session| !session.is_closed && *curve_key == *session.curve_key);
        self.bytes -= session.map_or(0, |session| session.forget_while(|_| true));
    }

    pub fn note_write(&mut self, client: &[u8], id: u64) {
        if let Some(session) = self.get(client) {
            session.pending.insert(id);
        }
    }

    /// Keep the reply if it is that of a pending write.
    pub fn note_reply(&mut self, route: &Route, header: &Header, payload: &[u8]) {
        let Some(name) = name_of(&route.client) else { return };
        let Some(session) = self.all.get_mut(name) else { return };
        let (limits, id, bytes) = (&self.limits, fields::request_id(header), cost(&route.hops, payload));
        if !session.pending.remove(&id) {
            return;
        }
        if session.pending.capacity() > 8 * session.pending.len() + SPARE_PENDING {
            session.pending.shrink_to(SPARE_PENDING);
        }
        if bytes > limits.bytes {
            session.forgotten = session.forgotten.max(id);
            return;
        }
        self.bytes -= session.forget_while(|own| own.kept.len() >= limits.replies || own.bytes + bytes > limits.bytes);
        let until_us = monotonic_coarse_us() + limits.age_us;
        session.kept.push_back(Kept {
            until_us,
            hops: route.hops[..].into(),
            header: *header,
            payload: SmallVec::from(payload),
        });
        session.bytes += bytes;
        self.bytes += bytes;
        if !std::mem::replace(&mut session.is_listed, true) {
            self.keeping.insert(*name);
            self.sweep_at_us.get_or_insert(until_us);
        }
        self.make_room();
    }

    /// Cut the largest sessions down to one level. That frees an eighth of the room, so it is rare.
    fn make_room(&mut self) {
        let room = self.limits.total_bytes.saturating_sub(self.all.len() * SESSION_BYTES);
        if self.bytes <= room {
            return;
        }
        let sizes: Vec<usize> = self.keeping.iter().map(|name| self.all[name].bytes).collect();
        let mut level = self.limits.bytes;
        while sizes.iter().map(|&bytes| bytes.min(level)).sum::<usize>() > room / 8 * 7 {
            level = level * 3 / 4;
        }
        self.sweep(|session| session.bytes > level);
    }

    fn sweep(&mut self, must_go: impl Fn(&Session) -> bool) {
        let mut next_us = None;
        self.keeping.retain(|name| {
            let session = &mut self.all[name];
            self.bytes -= session.forget_while(&must_go);
            next_us = session
                .kept
                .front()
                .map(|oldest| oldest.until_us)
                .into_iter()
                .chain(next_us)
                .min();
            session.is_listed = !session.kept.is_empty();
            if !session.is_listed {
                session.kept.shrink_to_fit();
            }
            session.is_listed
        });
        self.sweep_at_us = next_us.map(|next_us| next_us.max(monotonic_coarse_us() + SWEEP_PAUSE_US));
    }

    /// Forget old replies. Returns when to call it again.
    pub fn expire(&mut self) -> Option<Duration> {
        let (sweep_at_us, now_us) = (self.sweep_at_us?, monotonic_coarse_us());
        if sweep_at_us <= now_us {
            self.sweep(|session| session.kept[0].until_us <= now_us);
        }
        Some(Duration::from_micros(self.sweep_at_us? - now_us))
    }

    /// Replies beyond `outcomes_bytes` are reported as pending, except for the first.
    pub fn outcomes(&self, client: &[u8], ids: &[u64]) -> Option<Vec<Outcome>> {
        let session = self.all.get(name_of(client)?)?;
        let mut replies: HashMap<u64, Option<&Kept>, DefaultHashBuilder> = ids.iter().map(|&id| (id, None)).collect();
        for reply in &session.kept {
            if let Some(place) = replies.get_mut(&fields::request_id(&reply.header)) {
                *place = Some(reply);
            }
        }
        let mut bytes = 0;
        let outcome = |id: &u64| match replies[id] {
            _ if session.pending.contains(id) => Outcome::Pending,
            Some(reply) if bytes > 0 && bytes + cost(&reply.hops, &reply.payload) > self.limits.outcomes_bytes => {
                Outcome::Pending
            }
            Some(Kept {
                hops, header, payload, ..
            }) => {
                bytes += cost(hops, payload);
                Outcome::Reply(hops.iter().cloned().chain([header.to_vec(), payload.to_vec()]).collect())
            }
            None if *id > session.forgotten => Outcome::Never,
            None => Outcome::Forgotten,
        };
        Some(ids.iter().map(outcome).collect())
    }
}
