//! Byte layout of a shard's regions, versions 1 and 2. `docs/internals/memory.md` gives the reasons for it.
//!
//! Every number in shared memory is a little-endian integer of fixed width; every reference is an
//! [`Offset`]: bytes from the start of the data region, a multiple of 8. All access goes by aligned
//! 64-bit words (see `memory/`), so that a racing reader sees old or new words, never halves.
//!
//! # Data region
//! ```text
//! 0         4096            index_base        heap_base                     region_bytes
//! | Header  | page table …  | buckets …       | heap pages …                 |
//! ```
//! All three areas are address space reserved at creation; memory is taken (fallocate) as each grows.
//!
//! # Index word: one place in a bucket
//! ```text
//!  63            48 47                                        3 2 1 0
//! +----------------+-------------------------------------------+-+-+-+
//! | tag (16)       | offset / 8 (45)                           |t|v|l|
//! +----------------+-------------------------------------------+-+-+-+
//! l: link to an overflow bucket (last place only)   v: the entry has a deadline   t: it is a tombstone
//! ```
//! 0 is an empty place (no entry lies at offset 0). Bit 47 marks a subkey. Bit 46 marks a short entry or a small overflow bucket, whose size is in bits 40 to 45.
//!
//! # Bucket: one cache line
//! ```text
//! word 0      version: odd while the owner changes the bucket or its overflow chain
//! words 1..7  index words; the last may be a link to an overflow bucket (`layout/chain.rs`)
//! ```
//!
//! # Entry
//! A long or short header (`layout/entry.rs`), an optional deadline, key and value. The second word of a long header:
//! ```text
//! meta:
//!  63       55  54 53 52    49 48            32 31 30 29                       0
//! +-----------+---+--+--------+----------------+--+--+--------------------------+
//! | node (9)  | s |v |kind (4)| key bytes (17) |0 |n | value bytes (30)         |
//! +-----------+---+--+--------+----------------+--+--+--------------------------+
//! n: set by 0.3.0 in the roots of collections with long names   roots and heads add 2^29 to their length (`Meta::fenced`)
//! v: has a deadline   s: stale, a full sync has not confirmed it yet   node: who wrote it, 0 = the only writer
//! ```
//!
//! # State of the index (linear hashing, Litwin 1980)
//! ```text
//!  63            48 47     40 39                                              0
//! +----------------+---------+------------------------------------------------+
//! | flush epoch    | level L | split s                                        |
//! +----------------+---------+------------------------------------------------+
//! ```
//! There are 2^L + s buckets. A hash belongs to bucket h mod 2^L, or, if that is below s, to h mod 2^(L+1).
//! The flush epoch changes when all buckets are dropped at once.

/// Version of everything in this file. A region of another version is refused, never guessed at.
pub const LAYOUT_VERSION: u64 = 1;
/// Version of the hints region. It stands for the whole shard: 2 has added short headers, and 3 trees (`tree/`).
pub const TREE_LAYOUT_VERSION: u64 = 3;
/// Version of the log region. 2 has added patches and large groups, and 3 long names (`parts.rs`).
pub const LOG_VERSION: u64 = 3;
/// What tailers and replicas declare that they can apply. 4: splices.
pub const RECORDS_VERSION: u64 = 4;
pub const MAGIC_DATA: u64 = u64::from_le_bytes(*b"shmcDATA");
pub const MAGIC_HINTS: u64 = u64::from_le_bytes(*b"shmcHINT");
pub const MAGIC_LOG: u64 = u64::from_le_bytes(*b"shmc_LOG");
pub const MAGIC_LINE: u64 = u64::from_le_bytes(*b"shmcLINE");

pub const WORD: u64 = 8;
pub const SLOT_COUNT: usize = 16384;
pub const MAX_KEY_BYTES: usize = 1 << 16;
pub const MAX_VALUE_BYTES: usize = 512 << 20;
/// Smallest memory limit of a shard: below, the rounding of pages would be most of it.
pub const MIN_MEMORY_BYTES: u64 = 1 << 20;

/// Distance from the start of the data region, in bytes. That of a short entry also has its size: `at` gives the position.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct Offset(pub u64);

impl Offset {
    pub const NONE: Offset = Offset(0);
}

// ---------------------------------------------------------------- header of the data region

pub mod check;
pub mod classes;
pub mod flush_marks;
pub mod header;
pub mod line;

/// Values of `header::STATE`.
pub const STATE_SERVING: u64 = 1;
pub const STATE_RETIRED: u64 = 2;
/// Serving, on a sharded node. A reader that does not check the served slots takes the region for retired.
pub const STATE_SHARDED: u64 = 3;
/// `state & STATE_SERVING_MASK` is STATE_SERVING in both serving states.
pub const STATE_SERVING_MASK: u64 = !(STATE_SHARDED ^ STATE_SERVING);

// ---------------------------------------------------------------- index words and buckets

pub mod chain;
pub use chain::{Span, SMALL_BUCKET_BYTES};

pub const BUCKET_BYTES: u64 = 64;
pub const PLACES: usize = 7;

/// One place of a bucket: tag, offset and flags in a word.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IndexWord(pub u64);

impl IndexWord {
    pub const EMPTY: IndexWord = IndexWord(0);
    const LINK: u64 = 1;
    const HAS_DEADLINE: u64 = 2;
    const TOMBSTONE: u64 = 4;
    /// The entry is a part of a collection. No region is so large that offsets need this bit.
    const PART: u64 = 1 << 47;
    const OFFSET_MASK: u64 = Self::PART - 8;

    #[inline]
    pub fn entry(tag: u16, offset: Offset, meta: Meta) -> IndexWord {
        debug_assert!(offset.at() & !Self::OFFSET_MASK == 0 && offset.is_short() == meta.is_short());
        let deadline = if meta.has_deadline() { Self::HAS_DEADLINE } else { 0 };
        let tombstone = if meta.is_tombstone() { Self::TOMBSTONE } else { 0 };
        let part = if meta.is_part() { Self::PART } else { 0 };
        IndexWord((tag as u64) << 48 | offset.0 | deadline | tombstone | part)
    }

    #[inline]
    pub fn link(offset: Offset) -> IndexWord {
        debug_assert!(offset.0 & !Self::OFFSET_MASK == 0);
        IndexWord(offset.0 | Self::LINK)
    }

    #[inline]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    #[inline]
    pub fn is_link(self) -> bool {
        self.0 & Self::LINK != 0
    }

    #[inline]
    pub fn has_deadline(self) -> bool {
        self.0 & Self::HAS_DEADLINE != 0
    }

    #[inline]
    pub fn is_tombstone(self) -> bool {
        self.0 & Self::TOMBSTONE != 0
    }

    /// Regions of the first release lack this bit until their conversion (`header::ELEMENTS`).
    #[inline]
    pub fn is_part(self) -> bool {
        self.0 & Self::PART != 0 && !self.is_link()
    }

    #[inline]
    pub fn tag(self) -> u16 {
        (self.0 >> 48) as u16
    }

    #[inline]
    pub fn offset(self) -> Offset {
        let deadline = if self.0 & entry::SHORT != 0 { Self::HAS_DEADLINE } else { 0 };
        Offset(self.0 & (Self::OFFSET_MASK | deadline))
    }
}

/// The tag lies in the top bits of the hash; buckets take the low ones.
#[inline]
pub fn tag_of(hash: u64) -> u16 {
    (hash >> 48) as u16
}

/// `header::INDEX_STATE`, unpacked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IndexState(pub u64);

impl IndexState {
    const SPLIT_MASK: u64 = (1 << 40) - 1;

    pub fn new(flush_epoch: u16, level: u32, split: u64) -> IndexState {
        debug_assert!(level < 40 && split < 1 << level);
        IndexState((flush_epoch as u64) << 48 | (level as u64) << 40 | split)
    }

    #[inline]
    pub fn flush_epoch(self) -> u16 {
        (self.0 >> 48) as u16
    }

    #[inline]
    pub fn level(self) -> u32 {
        (self.0 >> 40) as u32 & 0xff
    }

    #[inline]
    pub fn split(self) -> u64 {
        self.0 & Self::SPLIT_MASK
    }

    #[inline]
    pub fn buckets(self) -> u64 {
        (1 << self.level()) + self.split()
    }

    #[inline]
    pub fn bucket_of(self, hash: u64) -> u64 {
        let low = hash & ((1 << self.level()) - 1);
        if low < self.split() {
            hash & ((2 << self.level()) - 1)
        } else {
            low
        }
    }

    /// How many low hash bits all keys of `bucket` share: L+1 if it has been split or is the new half, else L.
    #[inline]
    pub fn local_level(self, bucket: u64) -> u32 {
        let half = 1 << self.level();
        if bucket < self.split() || bucket >= half {
            self.level() + 1
        } else {
            self.level()
        }
    }

    /// The state after one more bucket has been split.
    pub fn next(self) -> IndexState {
        if self.split() + 1 == 1 << self.level() {
            IndexState::new(self.flush_epoch(), self.level() + 1, 0)
        } else {
            IndexState::new(self.flush_epoch(), self.level(), self.split() + 1)
        }
    }

    /// The state before the last bucket was split off.
    pub fn previous(self) -> IndexState {
        match self.split() {
            0 => IndexState::new(self.flush_epoch(), self.level() - 1, (1 << (self.level() - 1)) - 1),
            split => IndexState::new(self.flush_epoch(), self.level(), split - 1),
        }
    }
}

// ---------------------------------------------------------------- entries

mod entry;
mod kind;
pub mod policy;
pub mod roots;
pub use entry::{SHORT_ENTRY_BYTES_MAX, SHORT_KEY_BYTES_MAX, SHORT_REGION_BYTES_MAX, SHORT_STAMPS};
pub use kind::Kind;

/// Largest number of a node.
pub const MAX_NODE: u16 = 511;

/// When and by whom something was written. Of two writes of a key the one with the larger origin stands.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Origin {
    pub stamp: u64,
    pub node: u16,
}

/// Kind, sizes and flags of an entry: the second word of a long header, or decoded from a short one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Meta(pub u64);

impl Meta {
    const HAS_DEADLINE: u64 = 1 << 53;
    const STALE: u64 = 1 << 54;
    /// Decoded from a short header. The bit is never stored.
    const SHORT: u64 = 1 << 31;
    const LONG_NAMES: u64 = 1 << 30;
    const FENCE: u64 = MAX_VALUE_BYTES as u64;
    const NODE_SHIFT: u32 = 55;
    const KEY_SHIFT: u32 = 32;
    const KEY_MASK: u64 = (1 << 17) - 1;
    const KIND_SHIFT: u32 = 49;
    const KIND_MASK: u64 = 15;
    /// A tree's page has this in place of a kind. No entry or log record has it.
    const PAGE: u64 = 13;
    /// Likewise the head of a collection's trees.
    const HEAD: u64 = 14;

    /// A head's expiry time is that of its earliest field. It only schedules work, and never hides the head.
    #[inline]
    pub fn of_head(key_bytes: usize, value_bytes: usize, has_deadline: bool) -> Meta {
        let string = Meta::new(Kind::String, key_bytes, value_bytes, has_deadline).fenced();
        Meta(string.0 & !(Self::KIND_MASK << Self::KIND_SHIFT) | Self::HEAD << Self::KIND_SHIFT)
    }

    #[inline]
    pub fn is_head(self) -> bool {
        u64::from(self.kind_code()) == Self::HEAD
    }

    /// Readers of earlier releases would report a tree's elements as missing. They see a length above 512 MB in a fenced
    /// entry, and ask the worker. The value must not be empty.
    #[inline]
    pub fn fenced(self) -> Meta {
        Meta(self.0 | Self::FENCE)
    }

    /// Pages change their size with every write. So that they need slabs of few classes, they are padded, and the padding counts as
    /// their key.
    #[inline]
    pub fn of_page(bytes_after_meta: u64) -> Meta {
        let bytes = padded(2 * WORD + bytes_after_meta);
        let padding = bytes.next_multiple_of(if bytes <= 256 { 32 } else { 64 }) - bytes;
        Meta(bytes_after_meta | padding << Self::KEY_SHIFT | Self::PAGE << Self::KIND_SHIFT)
    }

    #[inline]
    pub fn is_page(self) -> bool {
        u64::from(self.kind_code()) == Self::PAGE
    }

    #[inline]
    pub fn new(kind: Kind, key_bytes: usize, value_bytes: usize, has_deadline: bool) -> Meta {
        debug_assert!(key_bytes <= crate::parts::LONG_KEY_BYTES && value_bytes <= MAX_VALUE_BYTES);
        Meta(
            value_bytes as u64
                | (key_bytes as u64) << Self::KEY_SHIFT
                | (kind as u64) << Self::KIND_SHIFT
                | if has_deadline { Self::HAS_DEADLINE } else { 0 },
        )
    }

    #[inline]
    pub fn with_node(self, node: u16) -> Meta {
        debug_assert!(node <= MAX_NODE);
        Meta(self.0 & ((1 << Self::NODE_SHIFT) - 1) | (node as u64) << Self::NODE_SHIFT)
    }

    #[inline]
    pub fn with_value_bytes(self, bytes: u64) -> Meta {
        debug_assert!(bytes <= MAX_VALUE_BYTES as u64);
        Meta(self.0 & !0xffff_ffff | bytes)
    }

    #[inline]
    pub fn is_short(self) -> bool {
        self.0 & Self::SHORT != 0
    }

    /// The same entry with a long header.
    #[inline]
    pub fn long(self) -> Meta {
        Meta(self.0 & !Self::SHORT)
    }

    #[inline]
    pub fn node(self) -> u16 {
        (self.0 >> Self::NODE_SHIFT) as u16
    }

    #[inline]
    pub fn is_stale(self) -> bool {
        self.0 & Self::STALE != 0
    }

    #[inline]
    pub fn is_tombstone(self) -> bool {
        self.kind_code() == Kind::Tombstone as u8
    }

    /// No key, but the head of a large collection's trees, or one of its elements.
    #[inline]
    pub fn is_part(self) -> bool {
        const PARTS: u16 = 1 << Kind::HashPart as u8
            | 1 << Kind::ListPart as u8
            | 1 << Kind::SetPart as u8
            | 1 << Kind::ZsetPart as u8
            | 1 << Kind::StreamPart as u8
            | 1 << Kind::ListChunk as u8
            | 1 << Meta::HEAD;
        PARTS >> self.kind_code() & 1 == 1
    }

    /// A hash, list, set, sorted set or stream, whole or its root.
    #[inline]
    pub fn is_collection(self) -> bool {
        (Kind::Hash as u8..=Kind::Zset as u8).contains(&self.kind_code()) || self.kind_code() == Kind::Stream as u8
    }

    #[inline]
    pub fn value_bytes(self) -> u64 {
        let stored = self.0 & (Self::LONG_NAMES - 1);
        stored - if stored > Self::FENCE { Self::FENCE } else { 0 }
    }

    #[inline]
    pub fn key_bytes(self) -> u64 {
        self.0 >> Self::KEY_SHIFT & Self::KEY_MASK
    }

    /// The kind of an entry that an owner wrote.
    #[inline]
    pub fn kind(self) -> Kind {
        Kind::from_code(self.kind_code()).expect("the owner wrote it")
    }

    #[inline]
    pub fn kind_code(self) -> u8 {
        (self.0 >> Self::KIND_SHIFT & Self::KIND_MASK) as u8
    }

    #[inline]
    pub fn has_deadline(self) -> bool {
        self.0 & Self::HAS_DEADLINE != 0
    }

    /// Where the key begins, from the entry's start.
    #[inline]
    pub fn key_at(self) -> u64 {
        (2 + u64::from(self.has_deadline()) - u64::from(self.is_short())) * WORD
    }

    /// Where the value begins, from the entry's start. In a short entry that may be inside a word.
    #[inline]
    pub fn value_at(self) -> u64 {
        self.key_at() + if self.is_short() { self.key_bytes() } else { padded(self.key_bytes()) }
    }

    #[inline]
    pub fn entry_bytes(self) -> u64 {
        padded(self.value_at() + self.value_bytes())
    }

    /// The size of such an entry with a key of another length.
    pub fn entry_bytes_with_key(self, key_bytes: u64) -> u64 {
        padded(self.key_at() + if self.is_short() { key_bytes } else { padded(key_bytes) } + self.value_bytes())
    }
}

/// Kind of an entry that stands for a deleted key: no command finds it, replication ships it as a deletion.
pub const TOMBSTONE_CODE: u8 = 15;

#[inline]
pub fn padded(bytes: u64) -> u64 {
    (bytes + 7) & !7
}

// ---------------------------------------------------------------- heap

pub const PAGE_BYTES: u64 = 4096;
/// Pages of one slab: a run of entries of one size class.
pub const SLAB_PAGES: u64 = 16;
pub const SLAB_BYTES: u64 = SLAB_PAGES * PAGE_BYTES;
/// Largest entry that lives in a slab; a larger one has a run of pages of its own.
pub const MAX_SLAB_ENTRY_BYTES: u64 = 16384;
/// Memory is taken from the system in pieces of this size.
pub const EXTENT_BYTES: u64 = 2 << 20;
pub const EXTENT_PAGES: u64 = EXTENT_BYTES / PAGE_BYTES;

/// Page table: one byte per heap page, the size class plus one at the first page of a slab, 0 elsewhere. Pages of large entries and free
/// pages need no mark: the walk of the index finds the former, the rest is the latter.
pub const NO_SLAB: u8 = 0;
/// Layout 2: the page has no memory (`heap/pool.rs`).
pub const HOLE: u8 = 255;
/// The page is becoming a hole, or ceasing to be one. After a kill, the next owner punches it.
pub const HOLE_CHANGING: u8 = 254;

// ---------------------------------------------------------------- hints region

/// The hints region: `[header page][client table][marks][pin table][sample rings]` (`pins/`, `samples.rs`). Anyone attached may write in it.
pub mod hints {
    pub const MAGIC: u64 = 0;
    pub const LAYOUT_VERSION: u64 = 8;
    /// `MAGIC_HINTS` once the sample rings have memory.
    pub const SAMPLES_COMMITTED: u64 = 16;
    /// For tools: what holds up a grace period (a reason above a pid, 0 = nothing), since when, and when the owner looked last.
    pub const BLOCKER: u64 = 24;
    pub const BLOCKED_SINCE_MS: u64 = 32;
    pub const BLOCKER_CONFIRMED_MS: u64 = 40;
    /// Who copies a long value that goes on changing: its bucket plus one, times 8, and how often it is to be spared.
    pub const HURRIED: u64 = 64;
    /// Observers set a bit for the samples that they want, and the owner clears it at its next tick.
    pub const SAMPLES_WANTED: u64 = 128;
    /// A place outside the client table, for observers and for clients that find the table full.
    pub const COMMON_PLACE: u64 = 192;
    /// Hits by the mark that they found, under `allkeys-density` (`hints/density_mark.rs`).
    pub const USED_AT: u64 = 256;
    pub const CLIENTS_AT: u64 = 4096;
    pub const CLIENT_BYTES: u64 = 64;
    pub const CLIENTS: u64 = 1024;
    /// Fields of a client's place.
    pub const CLIENT_PID: u64 = 0;
    pub const CLIENT_HITS: u64 = 8;
    pub const CLIENT_MISSES: u64 = 16;
    pub const CLIENT_RETRIES: u64 = 24;
    pub const CLIENT_ATTACHED_MS: u64 = 32;
    /// Two counters of 32 bits (`grace/`).
    pub const CLIENT_SERIAL_LOOKUPS: u64 = 40;
    pub const CLIENT_SHARED_LOOKUPS: u64 = 44;
    /// Hits and misses of the place's former holders. (The word before is `presence::LOCKED`.)
    pub const CLIENT_READS_BEFORE: u64 = 56;
    /// Marks: a byte for each word of the data region from the first bucket on; only those of buckets and overflow buckets have memory.
    pub const MARKS_AT: u64 = CLIENTS_AT + CLIENTS * CLIENT_BYTES;

    pub fn client_places() -> impl Iterator<Item = u64> {
        (0..CLIENTS).map(|number| CLIENTS_AT + number * CLIENT_BYTES)
    }

    pub fn all_places() -> impl Iterator<Item = u64> {
        client_places().chain([COMMON_PLACE])
    }
}

// ---------------------------------------------------------------- log region

/// The log region: `[header page][tailer table in it][ring][annex]`; the annex is there while it has something (`log/annex.rs`).
pub mod log {
    pub const MAGIC: u64 = 0;
    pub const LAYOUT_VERSION: u64 = 8;
    pub const RING_BYTES: u64 = 16;
    /// The id of the request that the owner is executing, 0 = none. After a crash it tells the gateway which one to blame.
    pub const RUNNING: u64 = 24;
    /// Positions count bytes since the log began; position mod RING_BYTES is the place in the ring.
    pub const HEAD: u64 = 64;
    pub const HEAD_SEQ: u64 = 72;
    /// The largest stamp of the published records. The owner's last stamp can be larger than any in its log.
    pub const HEAD_STAMP: u64 = 80;
    /// The total size of the values and groups that records refer to, because the ring does not hold them.
    pub const OUTSIDE_BYTES: u64 = 88;
    /// The stamp of the sweep (`log/sweep.rs`) that the owner is executing, 0 = none; and its action.
    pub const SWEEP_STAMP: u64 = 96;
    pub const SWEEP_ACTION: u64 = 104;
    /// One more than the position from which a known replica may still fetch (`log/annex.rs`). 0: no relay has said so.
    pub const REPLICAS_FROM: u64 = 112;
    /// Everything below has been, or is about to be, overwritten.
    pub const TAIL: u64 = 128;
    /// A bit for each tailer that sleeps until there is something to read (`log/waiting.rs`).
    pub const WAITING: u64 = 192;
    /// A word for each tailer (`log/pacing.rs`).
    pub const PACING_AT: u64 = 256;
    pub const TAILERS_AT: u64 = 1024;
    pub const TAILER_BYTES: u64 = 64;
    pub const TAILERS: u64 = 32;
    /// Fields of a tailer's place.
    pub const TAILER_PID: u64 = 0;
    pub const TAILER_POSITION: u64 = 8;
    pub const TAILER_SEEN_MS: u64 = 16;
    pub const TAILER_NAME: u64 = 24;
    pub const TAILER_NAME_BYTES: u64 = 24;
    /// The newest version of records that it reads, which workers of 0.4.0 check. (The word before is `presence::LOCKED`.)
    pub const TAILER_READS: u64 = 56;
    /// See `log/summary.rs`.
    pub const SUMMARY_AT: u64 = 3072;
    pub const RING_AT: u64 = 4096;
}

const _: () = {
    assert!(header::DECISIONS + header::DECISION_COUNT * 8 == header::EXPIRES);
    assert!(header::END <= header::BYTES);
    assert!(BUCKET_BYTES == WORD * (PLACES as u64 + 1));
    assert!(MAX_VALUE_BYTES < 1 << 30 && crate::parts::LONG_KEY_BYTES < 1 << 17);
    assert!(log::TAILERS_AT + log::TAILERS * log::TAILER_BYTES <= log::SUMMARY_AT);
    assert!(log::PACING_AT + log::TAILERS * WORD <= log::TAILERS_AT);
    assert!(log::TAILERS <= 64, "a bit each in the word WAITING");
    assert!(log::TAILER_NAME + log::TAILER_NAME_BYTES <= crate::presence::LOCKED && crate::presence::LOCKED < log::TAILER_READS);
    assert!(log::TAILER_READS + WORD <= log::TAILER_BYTES);
    assert!(hints::MARKS_AT.is_multiple_of(4096));
    assert!(EXTENT_BYTES.is_multiple_of(SLAB_BYTES));
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_words_keep_what_is_put_in() {
        let last = Offset(0x3fff_ffff_fff8);
        let word = IndexWord::entry(0xbeef, last, Meta::new(Kind::Tombstone, 1, 0, true));
        assert!(word.is_tombstone() && !word.is_part());
        assert_eq!((word.tag(), word.offset()), (0xbeef, last));
        let part = IndexWord::entry(0xbeef, last, Meta::new(Kind::ListPart, 1, 0, false));
        assert!(part.is_part() && !part.has_deadline());
        assert_eq!((part.tag(), part.offset()), (0xbeef, last));
        assert!(word.has_deadline() && !word.is_link() && !word.is_empty());
        assert!(IndexWord::link(Offset(64)).is_link());
    }

    #[test]
    fn meta_holds_the_largest_key_and_value() {
        let meta = Meta::new(Kind::String, MAX_KEY_BYTES, MAX_VALUE_BYTES, true).with_node(MAX_NODE);
        assert_eq!(meta.node(), MAX_NODE);
        assert!(!meta.is_stale() && Meta(meta.0 | Meta::STALE).entry_bytes() == meta.entry_bytes());
        assert_eq!(meta.key_bytes(), MAX_KEY_BYTES as u64);
        assert_eq!(meta.value_bytes(), MAX_VALUE_BYTES as u64);
        assert_eq!(meta.kind_code(), Kind::String as u8);
        assert!(meta.has_deadline());
    }

    #[test]
    fn each_hash_has_one_bucket_at_every_size() {
        let mut state = IndexState::new(0, 1, 0);
        for _ in 0..100 {
            for hash in 0..1000u64 {
                let bucket = state.bucket_of(hash);
                assert!(bucket < state.buckets());
                let mask = (1u64 << state.local_level(bucket)) - 1;
                assert_eq!(hash & mask, bucket, "a bucket holds the hashes that end in its number");
            }
            let before = state.buckets();
            assert_eq!(state.next().previous(), state);
            state = state.next();
            assert_eq!(state.buckets(), before + 1);
        }
    }
}
