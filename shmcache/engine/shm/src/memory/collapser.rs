//! The thread that turns extents of a data region into huge pages (docs/internals/memory.md, "Huge pages").
//!
//! The kernel gives memory to the holes of an extent that it collapses. So no hole may be punched meanwhile: see `cancel`.

use super::Mapping;
use crate::layout::EXTENT_BYTES;
use crate::system::{self, Advice};
use std::collections::BTreeSet;
use std::io;
use std::mem::ManuallyDrop;
use std::ops::Range;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

/// After an extent that is in use, the next such extent waits for this multiple of the time that it took.
const PAUSE_PER_WORK: u32 = 8;
/// The pause after a failure. It doubles, because the kernel compacts memory for each attempt.
const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// Extents by their offsets.
#[derive(Default)]
struct Requests {
    /// Nothing is copied for these, and no reader waits.
    empty: BTreeSet<u64>,
    in_use: BTreeSet<u64>,
    running: Option<u64>,
    is_closed: bool,
}

#[derive(Default)]
struct Shared {
    requests: Mutex<Requests>,
    changed: Condvar,
}

pub struct Collapser {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Collapser {
    /// None without support by the kernel. It must be dropped before the mapping.
    pub(super) fn start(&Mapping { base, bytes }: &Mapping) -> Option<Collapser> {
        let (mapping, shared) = (ManuallyDrop::new(Mapping { base, bytes }), Arc::<Shared>::default());
        let own = system::can_collapse().then(|| shared.clone())?;
        let thread = Builder::new()
            .name("huge-pages".into())
            .spawn(move || own.run(&mapping))
            .ok()?;
        Some(Collapser {
            shared,
            thread: Some(thread),
        })
    }

    /// For an extent that will soon be used. From now on it may have memory.
    pub fn prepare(&self, extent: u64) {
        self.shared.lock().empty.insert(extent);
        self.shared.changed.notify_all();
    }

    /// For an extent without holes. It may be a huge page already.
    pub fn convert(&self, extent: u64) {
        let mut requests = self.shared.lock();
        requests.empty.remove(&extent);
        requests.in_use.insert(extent);
        self.shared.changed.notify_all();
    }

    /// On return, the thread leaves the extents that these bytes touch alone.
    pub(super) fn cancel(&self, bytes: Range<u64>) {
        let extents = bytes.start / EXTENT_BYTES * EXTENT_BYTES..bytes.end;
        let is_running = |requests: &mut Requests| requests.running.is_some_and(|extent| extents.contains(&extent));
        let mut requests = self
            .shared
            .changed
            .wait_while(self.shared.lock(), is_running)
            .expect(NO_PANIC);
        for extent in extents.step_by(EXTENT_BYTES as usize) {
            requests.empty.remove(&extent);
            requests.in_use.remove(&extent);
        }
    }
}

impl Drop for Collapser {
    fn drop(&mut self) {
        self.shared.lock().is_closed = true;
        self.shared.changed.notify_all();
        self.thread.take().map(JoinHandle::join);
    }
}

const NO_PANIC: &str = "nothing panics under this lock";

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Requests> {
        self.requests.lock().expect(NO_PANIC)
    }

    fn run(&self, mapping: &Mapping) {
        let (mut due, mut backoff, mut last) = (Instant::now(), Duration::ZERO, 0);
        let mut requests = self.lock();
        while !requests.is_closed {
            let began = Instant::now();
            let empty = requests.empty.first().filter(|_| backoff <= BACKOFF_MIN || began >= due);
            // In a circle, so that an extent that always fails holds up no other.
            let in_use = requests.in_use.range(last + 1..).next().or(requests.in_use.first());
            let Some(&extent) = empty.or(in_use.filter(|_| began >= due)) else {
                requests = match due > began {
                    true => self.changed.wait_timeout(requests, due - began).expect(NO_PANIC).0,
                    false => self.changed.wait(requests).expect(NO_PANIC),
                };
                continue;
            };
            let is_in_use = requests.in_use.remove(&extent);
            requests.empty.remove(&extent);
            requests.running = Some(extent);
            drop(requests);
            // A collapse can keep its core for milliseconds, and requests that are queued on that core would wait.
            let failure = system::away_from_main_thread(|| collapse(mapping, extent)).err();
            backoff = failure
                .as_ref()
                .map_or(Duration::ZERO, |_| (backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX));
            due = due.max(Instant::now() + backoff);
            // Empty extents cause no pause. Otherwise a bulk load would postpone all conversions until its end.
            if is_in_use {
                (due, last) = (due.max(Instant::now() + began.elapsed() * PAUSE_PER_WORK), extent);
            }
            requests = self.lock();
            requests.running = None;
            // EINVAL: huge pages are forbidden. Other causes pass.
            if is_in_use && failure.is_some_and(|error| error.raw_os_error() != Some(libc::EINVAL)) {
                requests.in_use.insert(extent);
            }
            self.changed.notify_all();
        }
    }
}

fn collapse(mapping: &Mapping, extent: u64) -> io::Result<()> {
    // The kernel refuses an extent without any page.
    mapping.try_advise(extent, 1, Advice::Populate)?;
    mapping.try_advise(extent, EXTENT_BYTES, Advice::Collapse)
}
