//! A reader's pins in one shard.
//!
//! After a fork parent and child map the same page, and both need its pins. So neither writes it again: each copies the
//! pins to a new page before its next change. The shared page stays locked until both have left it.

use super::*;
use crate::memory::{commit, object_bytes, ReaderMap, SharedMap};
use crate::forks;
use crate::reader::ShardReader;
use crate::system::{self, Lock, Token};
use std::fs::OpenOptions;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// After no page was to be had.
const RETRY: Duration = Duration::from_secs(1);

/// On Linux it keeps no descriptor: its mappings hold the lock.
struct Page {
    /// One page of the system, in which ours begins at `at`.
    own: SharedMap,
    at: u64,
    table: ReaderMap,
    forks: u64,
    _token: Token,
}

impl Page {
    fn claim(path: &PathBuf, shard: &ShardReader) -> Option<Page> {
        let forks = forks::watch().then(forks::count)?;
        // The owner would not see a forked child's token. The child keeps the page that it has inherited.
        if system::is_portable() && shard.header(header::OWNER_PID) != std::process::id() as u64 {
            return None;
        }
        let object = OpenOptions::new().read(true).write(true).open(path).ok()?;
        let (fd, table_at) = (object.as_fd(), table_at(|field| shard.header(field)));
        object_bytes(fd).ok().filter(|&bytes| bytes >= table_at + TABLE_BYTES)?;
        commit(fd, table_at, PAGE_BYTES).ok()?;
        let table = SharedMap::part(fd, table_at, TABLE_BYTES).ok()?;
        // The path may name a later instance's object.
        if table.load(SEED) != shard.header(header::HASH_SEED) {
            return None;
        }
        for number in 1..=VIEWERS_MAX {
            let page = number * PAGE_BYTES;
            if number > table.load(USED) {
                commit(fd, table_at + page, PAGE_BYTES).ok()?;
                table.word(USED).fetch_max(number, Ordering::SeqCst);
            }
            let is_free = || table.word(page + PID).load(Ordering::Acquire) == 0;
            if !is_free() {
                continue;
            }
            let Some(token) = system::hold(fd, table_at + page).ok()? else {
                continue;
            };
            if !is_free() {
                system::set_lock(fd, table_at + page, Lock::None).ok()?;
                continue;
            }
            table.word(page + PID).store(std::process::id() as u64, Ordering::Release);
            let at = page % system::page_bytes();
            return Some(Page {
                own: SharedMap::part(fd, table_at + page - at, at + PAGE_BYTES).ok()?,
                at,
                table: ReaderMap::part(fd, table_at, TABLE_BYTES).ok()?,
                forks,
                _token: token,
            });
        }
        None
    }

    fn place(&self, place: usize) -> &AtomicU64 {
        self.own.word(self.at + PINS_AT + place as u64 * WORD)
    }

    fn publish(&self, place: usize, pin: Pin) {
        let used = self.own.load(self.at + USED).max(place as u64 + 1);
        self.own.store(self.at + USED, used);
        publish(self.place(place), pin);
    }

    fn is_pinned_by_anyone(&self, pin: Pin) -> bool {
        let mut is_found = false;
        table::scan(|at| self.table.word(at), |_, other| is_found |= other == pin);
        is_found
    }
}

#[derive(Default)]
pub struct Viewer {
    /// Of the shard's hints object.
    path: PathBuf,
    page: Option<Page>,
    failed_at: Option<Instant>,
    /// By place: the pin, and how many views share it.
    held: Vec<(Pin, u64)>,
    held_bytes: u64,
    /// The same of this process in all shards.
    total_bytes: Arc<AtomicU64>,
}

impl Viewer {
    pub fn new(path: PathBuf) -> Viewer {
        Viewer {
            path,
            ..Viewer::default()
        }
    }

    /// The viewers of all shards of an instance.
    pub fn for_instance(paths: Vec<PathBuf>) -> impl Iterator<Item = Viewer> {
        let total_bytes = Arc::<AtomicU64>::default();
        paths.into_iter().map(move |path| Viewer {
            total_bytes: total_bytes.clone(),
            ..Viewer::new(path)
        })
    }

    fn is_over_bound(&self, shard: &ShardReader) -> bool {
        let bound = shard.header(header::MEMORY_BYTES) / SHARE;
        match shard.header(header::POOL_GENERATION) == shard.header(header::GENERATION) {
            true => self.total_bytes.load(Ordering::Relaxed) > bound * shard.header(header::SHARDS),
            false => self.held_bytes > bound,
        }
    }

    /// A page with all held pins that no other process shares.
    fn own_page(&mut self, shard: &ShardReader) -> Option<&Page> {
        if self.page.as_ref().is_none_or(|page| page.forks != forks::count()) {
            if self.failed_at.is_some_and(|at| at.elapsed() < RETRY) {
                return None;
            }
            let page = Page::claim(&self.path, shard);
            self.failed_at = page.is_none().then(Instant::now);
            let page = page?;
            for (place, &(pin, _)) in self.held.iter().enumerate() {
                page.publish(place, pin);
            }
            self.page = Some(page);
        }
        self.page.as_ref()
    }

    /// Pin a large value during a lookup; the pin holds if the lookup is then found valid. Returns its place.
    /// None: a limit is reached, or the owner knows no pins.
    pub fn pin(&mut self, shard: &ShardReader, pin: Pin) -> Option<usize> {
        if shard.header(header::PINS_GENERATION) != shard.header(header::GENERATION) {
            return None;
        }
        if let Some(place) = self.held.iter().position(|held| held.0 == pin) {
            self.held[place].1 += 1;
            return Some(place);
        }
        let place = self.held.iter().position(|held| held.1 == 0).unwrap_or(self.held.len());
        // The owner sets the flag at a tick: too late for a loop over all keys.
        let is_bound = shard.header(header::READER_FLAGS) & NO_VIEWS != 0 || self.is_over_bound(shard);
        let page = self.own_page(shard)?;
        if place as u64 == PLACES || is_bound && !page.is_pinned_by_anyone(pin) {
            return None;
        }
        page.publish(place, pin);
        self.held.resize(self.held.len().max(place + 1), (Pin(0), 0));
        self.held[place] = (pin, 1);
        self.held_bytes += pin.count() * PAGE_BYTES;
        self.total_bytes.fetch_add(pin.count() * PAGE_BYTES, Ordering::Relaxed);
        Some(place)
    }

    pub fn unpin(&mut self, shard: &ShardReader, place: usize) {
        let (pin, views) = &mut self.held[place];
        *views -= 1;
        if *views > 0 {
            return;
        }
        self.total_bytes.fetch_sub(pin.count() * PAGE_BYTES, Ordering::Relaxed);
        self.held_bytes -= std::mem::replace(pin, Pin(0)).count() * PAGE_BYTES;
        if let Some(page) = self.own_page(shard) {
            page.place(place).store(0, Ordering::Release); // pairs with `table::scan`
        } else if self.held_bytes == 0 {
            self.page = None;
        }
    }
}
