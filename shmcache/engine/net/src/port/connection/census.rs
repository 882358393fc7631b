//! Totals of all connections, for INFO. Each connection keeps them up to date, so reading them visits no connection.

use super::{Connection, Wait};
use crate::port::{lock, Context, Io, Map, Thread};
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex};

/// A `KeyCounts` has this many locks, so that threads seldom wait for each other.
const STRIPES: usize = 32;

/// Counts the distinct keys that clients watch, or are blocked on, by their hashes.
#[derive(Default)]
pub struct KeyCounts {
    hasher: RandomState,
    stripes: [Mutex<Map<usize>>; STRIPES],
}

impl KeyCounts {
    pub fn hash(&self, key: &[u8]) -> u64 {
        self.hasher.hash_one(key)
    }

    fn stripe(&self, hash: u64) -> &Mutex<Map<usize>> {
        &self.stripes[(hash >> 32) as usize % STRIPES]
    }

    pub fn add(&self, hash: u64) {
        *lock(self.stripe(hash)).entry(hash).or_default() += 1;
    }

    pub fn remove(&self, hash: u64) {
        let mut counts = lock(self.stripe(hash));
        if let Some(count @ 1..) = counts.remove(&hash).map(|count| count - 1) {
            counts.insert(hash, count);
        }
    }

    fn distinct(&self) -> usize {
        self.stripes.iter().map(|stripe| lock(stripe).len()).sum()
    }
}

/// The bytes in buffers and transactions, then the numbers of subscribed, watching and blocked clients.
type Sums = [usize; 4];

/// What one connection has added to the totals.
#[derive(Default)]
pub(in crate::port) struct Share {
    sums: Sums,
    /// The shard and frame number of the connection's blocked command.
    parked: Option<(u16, u64)>,
    awaited: Vec<u64>,
}

#[derive(Default)]
pub(in crate::port) struct Census {
    sums: Sums,
    /// The largest input and output in the current second, and in the one before.
    peaks: [[usize; 2]; 2],
}

impl Census {
    /// Begin a new second for the peak buffer sizes.
    pub fn age_peaks(&mut self) {
        self.peaks = [[0; 2], self.peaks[0]];
    }
}

impl Connection {
    /// Bring the totals up to date with this connection, after it has had its turn.
    #[inline]
    pub(in crate::port) fn recount(&mut self, cx: &mut Context) {
        let (input, output) = (self.input.rest().len(), self.output.rest().len());
        let queued = self.exec.queued().map_or(0, |queued| queued.requests.len());
        let sums = [
            input + output + queued,
            self.is_subscribed().into(),
            (!self.watched.is_empty()).into(),
            self.is_blocked().into(),
        ];
        let parked = match self.wait {
            Wait::Parked(shard, frame) => Some((shard, frame)),
            _ => None,
        };
        let peaks = &mut cx.census.peaks[0];
        *peaks = [peaks[0].max(input), peaks[1].max(output)];
        if (sums, parked) != (self.share.sums, self.share.parked) {
            self.set_share(cx, sums, parked);
        }
    }

    pub(in crate::port) fn uncount(&mut self, cx: &mut Context) {
        self.set_share(cx, Sums::default(), None);
    }

    fn set_share(&mut self, cx: &mut Context, sums: Sums, parked: Option<(u16, u64)>) {
        let former = std::mem::replace(&mut self.share.sums, sums);
        cx.census.sums = std::array::from_fn(|at| cx.census.sums[at] + sums[at] - former[at]);
        if std::mem::replace(&mut self.share.parked, parked) != parked {
            let (counts, keys) = (&cx.shared.awaited_keys, parked.map(|_| self.awaited()));
            let hashes: Vec<u64> = keys.iter().flatten().map(|key| counts.hash(key)).collect();
            hashes.iter().for_each(|&hash| counts.add(hash));
            let former = std::mem::replace(&mut self.share.awaited, hashes);
            former.into_iter().for_each(|hash| counts.remove(hash));
        }
    }
}

/// Sums over all threads for INFO, in the order of `Totals` in `gateway/connection.py`.
pub fn totals(threads: &[Arc<Thread>]) -> Vec<usize> {
    let (mut sums, mut peaks, mut keys) = ([0; 9], [0; 2], [0; 2]);
    let mut add = |Io { cx, connections, .. }: &mut Io| {
        let (census, changes) = (&cx.census, &cx.changes);
        let own = [connections.len()].into_iter().chain(census.sums).chain(changes.totals());
        sums.iter_mut().zip(own).for_each(|(sum, count)| *sum += count);
        // A thread without connections does not age its peaks.
        if !connections.is_empty() {
            peaks = std::array::from_fn(|at| peaks[at].max(census.peaks[0][at]).max(census.peaks[1][at]));
        }
        keys = [&cx.shared.watched_keys, &cx.shared.awaited_keys].map(KeyCounts::distinct);
    };
    threads.iter().for_each(|thread| thread.with(false, &mut add));
    [&sums[..], &peaks, &keys].concat()
}
