//! One thread of the router: an epoll loop over its sockets and its lines to the workers.

use super::routing::Routing;
use super::sockets::Listeners;
use super::Shared;
use crate::sharing::Turns;
use protocol::lines::Line;
use protocol::sockets::{Alarm, Epoll, Events, ENDED};
use protocol::zmq::{Frame, Socket};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// From one socket, before the thread looks at the workers' replies again.
const MESSAGES_PER_TURN: usize = 128;

// Tokens in the epoll. A line has its shard's number.
const ALARM: u64 = u64::MAX;
const SOCKETS_FROM: u64 = 1 << 32;

pub struct Loop {
    pub routing: Routing<Listeners>,
    epoll: Arc<Epoll>,
    alarm: Arc<Alarm>,
    frames: Vec<Frame>,
    is_stopping: bool,
}

pub struct Thread {
    state: Turns<Loop>,
    alarm: Arc<Alarm>,
}

impl Thread {
    /// `sockets`: with their numbers. The thread owns them until `Loop::stop`.
    pub fn start(shared: Arc<Shared>, number: usize, sockets: Vec<(u8, Socket)>) -> io::Result<Arc<Thread>> {
        let (epoll, alarm, mut listeners) = (Arc::new(Epoll::new()?), Arc::new(Alarm::new()?), Listeners::default());
        epoll.add(&*alarm, ALARM)?;
        for (number, mut socket) in sockets {
            epoll.add(&socket.fd(), SOCKETS_FROM + u64::from(number))?;
            listeners.add(number, socket);
        }
        let routing = Routing::new(shared, number, alarm.clone(), listeners);
        let state = Loop {
            routing,
            epoll: epoll.clone(),
            alarm: alarm.clone(),
            frames: Vec::new(),
            is_stopping: false,
        };
        let thread = Arc::new(Thread {
            state: Turns::new(state),
            alarm,
        });
        let own = thread.clone();
        crate::sharing::spawn(format!("router {number}"), move || own.run(&epoll))?;
        Ok(thread)
    }

    fn run(&self, epoll: &Epoll) {
        let mut events = Events::default();
        loop {
            let mut state = self.state.next_turn();
            if state.is_stopping {
                return;
            }
            let wait = state.turn(&events);
            drop(state);
            epoll.wait(&mut events, wait);
        }
    }

    /// Work on the state between two turns. `wakes`: the thread has a turn afterwards.
    pub fn with<T>(&self, wakes: bool, work: impl FnOnce(&mut Loop) -> T) -> T {
        let result = work(&mut self.state.between_turns());
        if wakes {
            self.alarm.ring();
        }
        result
    }
}

impl Loop {
    /// Do what there is to do, and return how long to sleep.
    fn turn(&mut self, events: &Events) -> Option<Duration> {
        for (token, heard) in events.iter() {
            match token {
                ALARM => self.alarm.silence(),
                SOCKETS_FROM.. => self
                    .routing
                    .outlet
                    .numbered(token as u8)
                    .into_iter()
                    .for_each(|one| one.is_due = true),
                shard => {
                    // The event may be of a line that Python has replaced since, so the present line is asked.
                    let lane = self.routing.lane(shard as usize);
                    lane.has_ended |= lane
                        .line
                        .as_mut()
                        .is_some_and(|line| line.rang() || heard & ENDED != 0 && line.has_ended());
                }
            }
        }
        self.routing.serve_lanes(Instant::now);
        let has_deferred = self.routing.resume_clients();
        let has_unread = self.receive(MESSAGES_PER_TURN);
        let wait = self.routing.prepare_sleep();
        if has_deferred || has_unread {
            return Some(Duration::ZERO);
        }
        wait
    }

    /// Take up to so many messages from each socket. Returns whether there may be more.
    fn receive(&mut self, count: usize) -> bool {
        for at in 0..self.routing.outlet.0.len() {
            for _ in 0..count {
                let listener = &mut self.routing.outlet.0[at];
                let may_receive = listener.is_due && !self.routing.awaits_view;
                let Some(client) = may_receive.then(|| listener.receive(&mut self.frames)).flatten() else {
                    break;
                };
                let curve_key = self.frames.last().map_or(&[][..], Frame::user_id);
                self.routing.accept(client, curve_key, &self.frames[1..]);
            }
        }
        self.frames.clear();
        !self.routing.awaits_view && self.routing.outlet.0.iter().any(|listener| listener.is_due)
    }

    /// Nothing happens if the shard has a line already.
    pub fn add_line(&mut self, shard: usize, line: Line) -> io::Result<()> {
        if self.routing.lane(shard).line.is_none() {
            self.epoll.add(line.bell(), shard as u64)?;
            self.routing.add_line(shard, line);
        }
        Ok(())
    }

    /// Refuse all that no worker has, including up to `messages_max` from each socket, and give the sockets back.
    pub fn stop(&mut self, messages_max: usize) {
        self.routing.close();
        self.routing.awaits_view = false;
        self.routing.outlet.set_all_due();
        self.receive(messages_max);
        self.routing.outlet.0.clear();
        self.is_stopping = true;
    }
}
