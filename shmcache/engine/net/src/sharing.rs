//! How a native thread and Python share state. The thread never takes the GIL.

use protocol::sockets::Alarm;
use std::os::fd::{AsRawFd, RawFd};
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard, PoisonError};

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Start an I/O thread. A panic aborts the process: the supervisor restarts that, but would not notice a dead thread.
pub fn spawn(name: String, run: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
    let guarded = || catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|_| std::process::abort());
    std::thread::Builder::new()
        .name(name)
        .stack_size(16 << 20)
        .spawn(guarded)
        .map(drop)
}

/// What the threads have for Python. The descriptor is readable while events are due.
pub struct EventQueue<Event> {
    /// With whether the alarm has rung for them.
    events: Mutex<(Vec<Event>, bool)>,
    alarm: Alarm,
}

impl<Event> EventQueue<Event> {
    pub fn new() -> std::io::Result<Self> {
        Ok(EventQueue {
            events: Mutex::default(),
            alarm: Alarm::new()?,
        })
    }

    pub fn push(&self, event: Event) {
        self.push_batched(event, 1);
    }

    /// The event may wait until there are `batch` of them, or until the next `push`.
    pub fn push_batched(&self, event: Event, batch: usize) {
        let (events, has_rung) = &mut *lock(&self.events);
        events.push(event);
        if events.len() >= batch && !std::mem::replace(has_rung, true) {
            self.alarm.ring();
        }
    }

    pub fn take(&self) -> Vec<Event> {
        let mut events = lock(&self.events);
        self.alarm.silence();
        std::mem::take(&mut *events).0
    }
}

impl<Event> AsRawFd for EventQueue<Event> {
    fn as_raw_fd(&self) -> RawFd {
        self.alarm.as_raw_fd()
    }
}

/// A thread's state, which it holds except while it sleeps. Other callers get it between two turns.
pub struct Turns<State> {
    state: Mutex<State>,
    /// Callers that wait for the lock.
    wanted: AtomicUsize,
}

impl<State> Turns<State> {
    pub fn new(state: State) -> Self {
        Turns {
            state: Mutex::new(state),
            wanted: AtomicUsize::new(0),
        }
    }

    /// For the thread, which lets waiting callers go first.
    pub fn next_turn(&self) -> MutexGuard<'_, State> {
        while self.wanted.load(Relaxed) > 0 {
            std::thread::yield_now();
        }
        lock(&self.state)
    }

    pub fn between_turns(&self) -> MutexGuard<'_, State> {
        self.wanted.fetch_add(1, Relaxed);
        let state = lock(&self.state);
        self.wanted.fetch_sub(1, Relaxed);
        state
    }
}
