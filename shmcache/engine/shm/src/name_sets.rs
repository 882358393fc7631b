//! Sets and maps of names for the length of a command. The standard hasher takes longer than all else that is done with a short name.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, Hasher};
use std::sync::LazyLock;
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub type NameSet<'a> = HashSet<&'a [u8], NameHashes>;
pub type NameMap<'a, T> = HashMap<&'a [u8], T, NameHashes>;

/// So many linear searches cost about as much as building a set.
pub const SEARCHES_MAX: usize = 16;

/// Tells whether a name is among `names`, about `lookups` times.
#[inline]
pub fn membership<'a, I: Iterator<Item = &'a [u8]> + Clone>(names: I, lookups: usize) -> impl Fn(&[u8]) -> bool + use<'a, I> {
    let set = (lookups > SEARCHES_MAX).then(|| {
        let mut set = NameSet::with_capacity_and_hasher(names.clone().count(), Default::default());
        set.extend(names.clone());
        set
    });
    move |name| match &set {
        Some(set) => set.contains(name),
        None => names.clone().any(|other| crate::compact::same(other, name)),
    }
}

/// Seeded, so that nobody can choose names that collide.
#[derive(Clone, Copy)]
pub struct NameHashes(u64);

impl Default for NameHashes {
    fn default() -> NameHashes {
        static SEED: LazyLock<u64> = LazyLock::new(crate::entropy::random_u64);
        NameHashes(*SEED)
    }
}

impl BuildHasher for NameHashes {
    type Hasher = NameHasher;

    fn build_hasher(&self) -> NameHasher {
        NameHasher(self.0)
    }
}

pub struct NameHasher(u64);

impl Hasher for NameHasher {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64_with_seed(bytes, self.0);
    }

    /// The length comes first, and is in the hash of the bytes as well.
    #[inline]
    fn write_usize(&mut self, _length: usize) {}

    fn finish(&self) -> u64 {
        self.0
    }
}

/// For ids that are hashes already, or numbers that follow each other.
#[derive(Default)]
pub struct IdHasher(u64);

impl Hasher for IdHasher {
    fn write(&mut self, _bytes: &[u8]) {
        unreachable!("ids are numbers")
    }

    #[inline]
    fn write_u64(&mut self, id: u64) {
        self.0 = id;
    }

    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }
}
