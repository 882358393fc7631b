//! What the router remembers of a client: its unanswered requests, those that have to wait, and its unread replies.

use super::message::{Client, Request};
use protocol::sockets::Alarm;
use std::collections::{HashMap, VecDeque};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::Arc;

/// The large replies that libzmq holds for a client. It limits only their number.
pub struct Unread {
    bytes: AtomicUsize,
    /// The thread's alarm rings when the bytes fall below this.
    resume_below: usize,
    alarm: Arc<Alarm>,
}

/// A reply that counts as unread until it is dropped.
pub struct Queued(Vec<u8>, Arc<Unread>);

impl AsRef<Vec<u8>> for Queued {
    fn as_ref(&self) -> &Vec<u8> {
        &self.0
    }
}

impl Drop for Queued {
    fn drop(&mut self) {
        let Queued(payload, unread) = self;
        let before = unread.bytes.fetch_sub(payload.len(), Relaxed);
        if before >= unread.resume_below && before - payload.len() < unread.resume_below {
            unread.alarm.ring();
        }
    }
}

#[derive(Default)]
pub struct State {
    /// Without its waiters.
    pub outstanding: usize,
    /// Python has one of its requests, which no later one may overtake.
    pub is_asked: bool,
    pub deferred: VecDeque<Request<'static>>,
    pub deferred_bytes: usize,
    unread: Option<Arc<Unread>>,
}

impl State {
    pub fn unread_bytes(&self) -> usize {
        self.unread.as_ref().map_or(0, |unread| unread.bytes.load(Relaxed))
    }

    pub fn queue(&mut self, payload: Vec<u8>, resume_below: usize, alarm: &Arc<Alarm>) -> Queued {
        let new = || {
            Arc::new(Unread {
                bytes: AtomicUsize::new(0),
                resume_below,
                alarm: alarm.clone(),
            })
        };
        let unread = self.unread.get_or_insert_with(new);
        unread.bytes.fetch_add(payload.len(), Relaxed);
        Queued(payload, unread.clone())
    }

    fn is_idle(&self) -> bool {
        self.outstanding == 0 && !self.is_asked && self.deferred.is_empty() && self.unread_bytes() == 0
    }
}

/// A ROUTER does not report the end of a connection, so idle clients are forgotten whenever the table has doubled.
#[derive(Default)]
pub struct Clients {
    states: HashMap<Client, State>,
    sweep_at: usize,
}

impl Clients {
    pub fn get(&self, client: &Client) -> Option<&State> {
        self.states.get(client)
    }

    pub fn state(&mut self, client: &Client) -> &mut State {
        if self.states.len() >= self.sweep_at {
            self.states.retain(|_, state| !state.is_idle());
            self.sweep_at = (2 * self.states.len()).max(1024);
        }
        self.states.entry(client.clone()).or_default()
    }
}
