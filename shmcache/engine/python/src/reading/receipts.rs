//! `Receipt`: names one version of a value, so that `memoize(copy=False)` can validate its object without reading the value.

use super::fetcher::{copy_envelope, is_current};
use super::reader::PyReader;
use super::value_file::Version;
use super::views::Viewers;
use pyo3::prelude::*;
use shm::envelope::{self, Envelope, Fingerprint};
use shm::layout::header;
use shm::reader::route::Route;
use shm::reader::ShardReader;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

#[pyclass(name = "Receipt", module = "shmcache._engine", frozen)]
pub struct PyReceipt {
    /// Weak, so that a kept result does not keep a stopped server's memory mapped.
    viewers: Weak<Viewers>,
    pub(super) name: Vec<u8>,
    /// The caller's. The decoded hit that follows shows whether this version matches it.
    fingerprint: Fingerprint,
    writer: [u64; 3],
    version: Version,
    fresh_until_ms: u64,
    tags: Vec<(Vec<u8>, [u8; 8])>,
    idle_sweeps: AtomicU64,
}

/// The region and its worker. Another one may give the same stamp to another value.
#[inline]
fn writer_of(shard: &ShardReader) -> [u64; 3] {
    [
        shard.inodes[0],
        shard.header(header::HASH_SEED),
        shard.header(header::GENERATION),
    ]
}

impl PyReceipt {
    /// None if the key cannot be read. This is no use of the key.
    #[inline(never)]
    pub fn of(viewers: &Arc<Viewers>, name: &[u8], fingerprint: Fingerprint) -> Option<PyReceipt> {
        let (shard, mut start) = (viewers.reader.get().shard_of(name), [0; envelope::BYTES_MAX]);
        let writer = writer_of(&shard);
        let found = shard.reread(shard.hash(name), name, |map, glimpse| {
            (Version::of(map, glimpse), copy_envelope(map, glimpse, &mut start))
        });
        let (version, envelope_bytes) = found.ok()??;
        let (envelope, _) = Envelope::read(&start[..envelope_bytes]).unwrap_or_default();
        Some(PyReceipt {
            viewers: Arc::downgrade(viewers),
            name: name.to_vec(),
            fingerprint,
            writer,
            idle_sweeps: AtomicU64::new(0),
            version,
            fresh_until_ms: envelope.fresh_until_ms,
            tags: envelope
                .tags
                .iter()
                .map(|&(key, generation)| (key.to_vec(), *generation))
                .collect(),
        })
    }

    /// The key's shard, if this version is still a hit. `IS_USE`: eviction sees a read of the key.
    #[inline]
    pub fn confirm<'a, const IS_USE: bool>(&self, reader: &'a PyReader, fingerprint: &Fingerprint) -> Option<Route<'a>> {
        let (shard, has_marks) = (reader.shard_of(&self.name), reader.has_marks());
        let version = match IS_USE {
            true => {
                self.idle_sweeps.store(0, Relaxed);
                shard.read(&self.name, Version::of)
            }
            false => shard.reread(shard.hash(&self.name), &self.name, Version::of),
        };
        let is_same = version == Ok(Some(self.version)) && writer_of(&shard) == self.writer && *fingerprint == self.fingerprint;
        let envelope = Envelope {
            fresh_until_ms: self.fresh_until_ms,
            tags: self.tags.iter().map(|(key, generation)| (&key[..], generation)).collect(),
            ..Envelope::default()
        };
        (is_same && is_current(reader, &envelope, has_marks.then_some((&self.name, self.version.0))) == Ok(true)).then_some(shard)
    }
}

#[pymethods]
impl PyReceipt {
    fn count_sweep(&self) -> u64 {
        self.idle_sweeps.fetch_add(1, Relaxed) + 1
    }

    fn is_valid(&self) -> bool {
        let confirm = |viewers: Arc<Viewers>| self.confirm::<false>(viewers.reader.get(), &self.fingerprint).is_some();
        self.viewers.upgrade().is_some_and(confirm)
    }
}
