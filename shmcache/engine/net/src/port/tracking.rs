//! Client-side caching and WATCH: the thread tails the write logs while one of its clients needs to know of changes.
//!
//! A key is remembered before it is read. An invalidation waits for the replies that its client is owed, so it never
//! precedes the value that it concerns. A log overrun invalidates everything.

use super::connection::{Connection, Wait};
use super::pubsub::write_push;
use super::{Context, Request};
use hashlink::{LinkedHashMap, LinkedHashSet};
use protocol::reply::Sink;
use protocol::resp::RespSink;
use shm::databases::bare;
use shm::log::record::{records, Effect};
use shm::log::tailer::LogTailer;
use shm::parts::is_reserved;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

const READ_BYTES: usize = 256 << 10;
/// More invalidations than this do not wait for a client. It is told to drop all keys instead.
const LATE_NOTICE_BYTES_MAX: usize = 16 << 20;

pub enum Notice {
    /// A stored key that the client has read, with the stamp of its change.
    Reads(Vec<u8>, u64),
    /// The same for keys with a prefix that it tracks; None: all keys.
    Changed(Option<Vec<(Vec<u8>, u64)>>),
    /// From the client with this id, which redirects its invalidations.
    Redirected(u64, Option<Request>),
    /// The client that it redirects to is gone.
    Broken,
}

impl Notice {
    /// About what it takes in memory.
    fn bytes(&self) -> usize {
        let of_key = |key: &Vec<u8>| key.len() + size_of::<(Vec<u8>, u64)>();
        let keys = match self {
            Notice::Reads(key, _) => of_key(key),
            Notice::Changed(keys) => keys.iter().flatten().map(|(key, _)| of_key(key)).sum(),
            Notice::Redirected(_, keys) => keys.iter().flatten().map(of_key).sum(),
            Notice::Broken => 0,
        };
        size_of::<Notice>() + keys
    }

    fn for_all_keys(self) -> Notice {
        match self {
            Notice::Reads(..) | Notice::Changed(_) => Notice::Changed(None),
            Notice::Redirected(from, _) => Notice::Redirected(from, None),
            Notice::Broken => Notice::Broken,
        }
    }
}

/// CLIENT TRACKING of one client.
#[derive(Default)]
pub struct Tracking {
    pub is_broadcast: bool,
    pub is_optin: bool,
    pub is_optout: bool,
    pub no_loop: bool,
    /// 0: the client is told itself.
    pub redirect: u64,
    pub prefixes: Request,
    pub is_broken: bool,
    /// CLIENT CACHING, for the next command or transaction.
    pub caching: Option<bool>,
    /// NOLOOP: the sorted keys of its last write; their stamps before it, then those after it.
    pub own_keys: Request,
    pub own_stamps: Vec<u64>,
}

#[derive(Default)]
pub struct Changes {
    /// The tailers' name, which is also that of the thread's doorbell.
    pub name: String,
    logs: Arc<Vec<OwnedFd>>,
    /// Empty while no client needs them. None: the log has no free place.
    tailers: Vec<Option<LogTailer>>,
    was_needed: bool,
    pub clients: usize,
    /// Oldest first.
    readers: LinkedHashMap<Vec<u8>, HashSet<u64>>,
    /// The ids in all of these sets.
    items: usize,
    prefixes: BTreeMap<Vec<u8>, HashSet<u64>>,
    /// With whether it has NOLOOP.
    trackers: HashMap<u64, bool>,
    watchers: HashMap<Vec<u8>, HashSet<u64>>,
    /// True: a watched key was written. False: changes were missed, which matters only for missing keys.
    touched: HashMap<u64, bool>,
    /// For the thread to deliver.
    pub notices: Vec<(u64, Notice)>,
    buffer: Vec<u8>,
}

impl Changes {
    /// The logs of other regions than before.
    pub fn set_logs(&mut self, logs: Arc<Vec<OwnedFd>>) {
        self.logs = logs;
        if !std::mem::take(&mut self.tailers).is_empty() {
            self.need();
            self.invalidate_all(true);
        }
    }

    /// Follow the logs from now on.
    pub fn need(&mut self) {
        self.drain();
        self.was_needed = true;
        self.tailers.resize_with(self.logs.len(), || None);
        for (tailer, log) in self
            .tailers
            .iter_mut()
            .zip(self.logs.iter())
            .filter(|(tailer, _)| tailer.is_none())
        {
            *tailer = LogTailer::register(log.as_fd(), &self.name, None).ok();
        }
    }

    /// Tracking clients, tracked keys, their readers, and tracked prefixes.
    pub(super) fn totals(&self) -> [usize; 4] {
        [self.clients, self.readers.len(), self.items, self.prefixes.len()]
    }

    pub fn is_open(&self) -> bool {
        !self.tailers.is_empty()
    }

    fn is_blind(&self) -> bool {
        self.tailers.iter().any(Option::is_none)
    }

    /// Called ten times a second while the logs are open. `closes`: once a second.
    pub fn review(&mut self, closes: bool) {
        if self.is_blind() {
            self.need();
            self.invalidate_all(false);
        }
        if closes && self.clients == 0 && self.watchers.is_empty() && !std::mem::take(&mut self.was_needed) {
            self.tailers.clear();
        }
    }

    /// Only tracking needs the workers to wake the thread. False: there is something to read.
    pub fn may_sleep(&self) -> bool {
        self.notices.is_empty() && (self.clients == 0 || self.tailers.iter().flatten().all(LogTailer::prepare_wait))
    }

    /// Take note of all that has been written.
    pub fn drain(&mut self) {
        let mut buffer = std::mem::take(&mut self.buffer);
        let mut told: BTreeMap<Vec<u8>, Vec<(Vec<u8>, u64)>> = BTreeMap::new();
        let (mut is_flushed, mut has_missed) = (false, false);
        for shard in 0..self.tailers.len() {
            while let Some(tailer) = self.tailers[shard].as_mut().filter(|tailer| tailer.lag_bytes() > 0) {
                buffer.clear();
                if tailer.poll(READ_BYTES, &mut buffer).is_err() {
                    tailer.resume_at_oldest();
                    has_missed = true;
                    break;
                }
                for (record, _) in records(&buffer)
                    .flatten()
                    .filter(|(record, _)| !is_reserved(record.key) && !record.is_move())
                {
                    is_flushed |= matches!(record.effect, Effect::Flush);
                    if matches!(record.effect, Effect::Set | Effect::SetRef | Effect::Changed) || record.effect.is_partial() {
                        self.touched
                            .extend(self.watchers.get(record.key).into_iter().flatten().map(|&id| (id, true)));
                    }
                    if self.clients > 0 && !matches!(record.effect, Effect::Flush) {
                        self.invalidate(record.key, record.stamp);
                        for prefix in self.prefixes.keys().filter(|prefix| bare(record.key).starts_with(prefix)) {
                            told.entry(prefix.clone())
                                .or_default()
                                .push((record.key.to_vec(), record.stamp));
                        }
                    }
                }
                if buffer.len() < READ_BYTES / 2 {
                    break;
                }
            }
        }
        buffer.shrink_to(2 * READ_BYTES);
        self.buffer = buffer;
        if has_missed {
            self.invalidate_all(false);
        } else if is_flushed {
            self.tell_all();
        }
        for (prefix, keys) in told {
            self.notices.extend(
                self.prefixes[&prefix]
                    .iter()
                    .map(|&id| (id, Notice::Changed(Some(keys.clone())))),
            );
        }
    }

    /// A NOLOOP client stays a reader until it is known whose change this is. Stamp 0 is no change, but an eviction.
    fn invalidate(&mut self, key: &[u8], stamp: u64) {
        let Some(mut readers) = self.readers.remove(key) else { return };
        self.notices
            .extend(readers.iter().map(|&id| (id, Notice::Reads(key.to_vec(), stamp))));
        self.items -= readers.len();
        readers.retain(|id| stamp != 0 && self.trackers.get(id) == Some(&true));
        self.items += readers.len();
        if !readers.is_empty() {
            self.readers.insert(key.to_vec(), readers);
        }
    }

    fn tell_all(&mut self) {
        if !self.readers.is_empty() || !self.prefixes.is_empty() {
            self.readers.clear();
            self.items = 0;
            self.notices
                .extend(self.trackers.keys().map(|&id| (id, Notice::Changed(None))));
        }
    }

    /// Any key may have changed. `is_certain`: stamps do not tell either.
    pub fn invalidate_all(&mut self, is_certain: bool) {
        self.tell_all();
        for &id in self.watchers.values().flatten() {
            *self.touched.entry(id).or_default() |= is_certain;
        }
    }

    /// These keys may change without a record in the logs. Clients that track prefixes may have any of them.
    pub fn invalidate_where(&mut self, is_lost: impl Fn(&[u8]) -> bool) {
        let lost: Request = self.readers.keys().filter(|key| is_lost(key)).cloned().collect();
        lost.iter().for_each(|key| self.invalidate(key, 0));
        let by_prefix: HashSet<u64> = self.prefixes.values().flatten().copied().collect();
        self.notices
            .extend(by_prefix.into_iter().map(|id| (id, Notice::Changed(None))));
        let watchers = self.watchers.iter().filter(|(key, _)| is_lost(key)).flat_map(|(_, ids)| ids);
        self.touched.extend(watchers.map(|&id| (id, true)));
    }

    /// The client is about to read these keys. Returns those that it had not read before.
    pub fn remember(&mut self, id: u64, mut keys: Request, keys_max: usize) -> Request {
        self.drain();
        keys.retain(|key| match self.readers.get_mut(key) {
            Some(readers) => readers.insert(id),
            None => self.readers.insert(key.clone(), HashSet::from([id])).is_none(),
        });
        self.items += keys.len();
        self.limit(keys_max);
        keys
    }

    /// Invalidate the oldest keys above the limit.
    pub fn limit(&mut self, keys_max: usize) {
        while let Some((oldest, _)) = self.readers.front().filter(|_| self.readers.len() > keys_max) {
            self.invalidate(&oldest.clone(), 0);
        }
    }

    pub fn forget(&mut self, id: u64, keys: &[Vec<u8>]) {
        for key in keys {
            let Some(readers) = self.readers.get_mut(key) else { continue };
            self.items -= usize::from(readers.remove(&id));
            if readers.is_empty() {
                self.readers.remove(key);
            }
        }
    }

    pub fn watch(&mut self, id: u64, key: Vec<u8>) {
        self.watchers.entry(key).or_default().insert(id);
    }

    pub fn unwatch(&mut self, id: u64, keys: impl Iterator<Item = Vec<u8>>) {
        self.touched.remove(&id);
        for key in keys {
            if self
                .watchers
                .get_mut(&key)
                .is_some_and(|watchers| watchers.remove(&id) && watchers.is_empty())
            {
                self.watchers.remove(&key);
            }
        }
    }

    pub fn touch(&mut self, id: u64) {
        self.touched.insert(id, true);
    }

    pub fn is_touched(&mut self, id: u64, has_missing_keys: bool) -> bool {
        self.drain();
        let is_doubtful = self.touched.contains_key(&id) || self.is_blind();
        self.touched.get(&id) == Some(&true) || has_missing_keys && is_doubtful
    }
}

impl Tracking {
    /// Whether the change lies between the stamps before and after the client's own write.
    fn is_own(&mut self, key: &[u8], stamp: u64) -> bool {
        let found = self.own_keys.binary_search_by(|own| own[..].cmp(key)).ok();
        let Some(at) = found.filter(|_| self.own_stamps.len() == 2 * self.own_keys.len()) else {
            return false;
        };
        let (before, after) = (self.own_stamps[at], &mut self.own_stamps[self.own_keys.len() + at]);
        // A deleted key has no stamp: the deletion is its first change after the one that it had.
        if *after == 0 && before != 0 && stamp > before {
            *after = stamp;
        }
        before < stamp && stamp <= *after
    }
}

impl Connection {
    #[inline]
    pub(super) fn tracks_reads(&self) -> bool {
        self.tracking
            .as_ref()
            .is_some_and(|own| !own.is_broadcast && own.caching.unwrap_or(!own.is_optin))
    }

    #[inline]
    pub(super) fn has_no_loop(&self) -> bool {
        self.tracking.as_ref().is_some_and(|tracking| tracking.no_loop)
    }

    /// CLIENT TRACKING ON or OFF.
    pub fn track(&mut self, cx: &mut Context, tracking: Option<Tracking>) {
        let changes = &mut cx.changes;
        if tracking.is_some() {
            changes.need();
        }
        for prefix in self.tracking.take().into_iter().flat_map(|former| former.prefixes) {
            if changes
                .prefixes
                .get_mut(&prefix)
                .is_some_and(|ids| ids.remove(&self.id) && ids.is_empty())
            {
                changes.prefixes.remove(&prefix);
            }
        }
        changes.trackers.remove(&self.id);
        if let Some(tracking) = tracking {
            changes.trackers.insert(self.id, tracking.no_loop);
            for prefix in &tracking.prefixes {
                changes.prefixes.entry(prefix.clone()).or_default().insert(self.id);
            }
            self.tracking = Some(Box::new(tracking));
        }
        changes.clients = changes.trackers.len();
        if changes.clients == 0 {
            changes.readers.clear();
            changes.items = 0;
        }
    }

    pub(super) fn notify(&mut self, cx: &mut Context, notice: Notice) {
        self.late_notice_bytes += notice.bytes();
        self.late_notices.push(notice);
        if self.wait == Wait::Nothing && self.queue.units.is_empty() && !self.exec.is_replaying() {
            self.release_notices(cx);
        }
        if self.late_notice_bytes > LATE_NOTICE_BYTES_MAX {
            let mut kinds = HashSet::new();
            let all = std::mem::take(&mut self.late_notices).into_iter().map(Notice::for_all_keys);
            self.late_notices
                .extend(all.filter(|notice| kinds.insert(std::mem::discriminant(notice))));
            self.late_notice_bytes = 0;
        }
    }

    /// A blocked client hears of changes without its reply. Returns whether there were any.
    pub(super) fn tell_blocked(&mut self, cx: &mut Context) -> bool {
        let is_told = !self.late_notices.is_empty()
            && !self.is_output_full()
            && (self.is_blocked() || self.wait == Wait::Handed && self.queue.is_blocking());
        if is_told {
            self.release_notices(cx);
        }
        is_told
    }

    /// A blocked client may consult its cache as soon as it has its reply, so it first hears of all changes so far.
    /// Only those of the command's own keys follow the reply.
    #[cold]
    pub(super) fn tell_served(&mut self, cx: &mut Context, at: usize) {
        let keys = self.queue.keys_of(at);
        cx.changes.drain();
        let own = cx.changes.notices.extract_if(.., |(id, _)| *id == self.id);
        self.late_notices.extend(own.map(|(_, notice)| notice));
        let follows = |notice: &mut Notice| matches!(notice, Notice::Reads(key, _) if keys.contains(key));
        let later: Vec<Notice> = self.late_notices.extract_if(.., follows).collect();
        self.release_notices(cx);
        self.late_notices.extend(later);
    }

    pub(super) fn release_notices(&mut self, cx: &mut Context) {
        if self.late_notices.is_empty() || self.is_output_full() {
            return;
        }
        self.late_notice_bytes = 0;
        for notice in std::mem::take(&mut self.late_notices) {
            let mut sink = RespSink::behind(std::mem::take(&mut self.output.data), self.session.resp3);
            self.write_notice(cx, notice, &mut sink);
            self.output.data = sink.out;
        }
    }

    fn write_notice(&mut self, cx: &mut Context, notice: Notice, out: &mut RespSink) {
        let is_subscribed = self.is_subscribed();
        let keys = match (notice, &mut self.tracking) {
            (Notice::Redirected(_, keys), _) if self.session.resp3 || is_subscribed => keys,
            (Notice::Broken, Some(tracking)) => {
                tracking.is_broken = true;
                if self.session.resp3 {
                    write_push(&[b"tracking-redir-broken"], 1, out);
                    out.int(tracking.redirect as i64);
                }
                return;
            }
            (notice @ (Notice::Reads(..) | Notice::Changed(_)), Some(tracking)) => {
                let keys = match notice {
                    // What it had read before it began to track by prefixes does not matter.
                    Notice::Reads(..) if tracking.is_broadcast => return,
                    Notice::Reads(key, stamp) if tracking.is_own(&key, stamp) => return,
                    Notice::Reads(key, stamp) => {
                        if tracking.no_loop && stamp != 0 {
                            cx.changes.forget(self.id, std::slice::from_ref(&key));
                        }
                        Some(vec![(key, stamp)])
                    }
                    Notice::Changed(keys) => keys,
                    _ => return,
                };
                // A prefix can match keys that the user has no permission for.
                let rights = self.session.rights().filter(|_| tracking.is_broadcast);
                let of_others = |keys: Vec<(Vec<u8>, u64)>| -> Request {
                    let keys = keys
                        .iter()
                        .filter(|(key, stamp)| !tracking.is_own(key, *stamp))
                        .map(|(key, _)| bare(key))
                        .filter(|key| rights.is_none_or(|rights| rights.may_read(key)));
                    keys.collect::<LinkedHashSet<_>>().into_iter().map(<[u8]>::to_vec).collect()
                };
                match keys.map(of_others) {
                    Some(keys) if keys.is_empty() => return,
                    keys if tracking.redirect != 0 => {
                        return cx
                            .changes
                            .notices
                            .push((tracking.redirect, Notice::Redirected(self.id, keys)))
                    }
                    keys if self.session.resp3 => keys,
                    _ => return,
                }
            }
            _ => return,
        };
        write_push(
            if self.session.resp3 {
                &[b"invalidate"]
            } else {
                &[b"message", b"__redis__:invalidate"]
            },
            1,
            out,
        );
        match keys {
            None => out.nil(),
            Some(keys) => {
                out.array(keys.len());
                keys.iter().for_each(|key| out.bytes(key));
            }
        }
    }
}
