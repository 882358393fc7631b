//! Byte positions in the header of a data region. Each group that one side reads often has a cache line of its own.
//! Fields that an older program did not know are zeros in its regions, and zero means what it did.

pub const MAGIC: u64 = 0;
pub const LAYOUT_VERSION: u64 = 8;
pub const REGION_BYTES: u64 = 16;
pub const PAGE_TABLE_BASE: u64 = 24;
pub const INDEX_BASE: u64 = 32;
pub const HEAP_BASE: u64 = 40;
pub const HASH_SEED: u64 = 48;
pub const SHARD: u64 = 56;
pub const SHARDS: u64 = 64;
pub const CREATED_MS: u64 = 72;
/// Short headers store their stamp relative to this (`entry.rs`). 0: the region has none (layout 1). It is set once.
pub const STAMP_BASE: u64 = 80;
/// Unix time in ms at which the clock of a `memory://` cache stands; 0: the system's clock counts, as for every server.
pub const FIXED_MS: u64 = 88;
/// The token of the import that has locked this shard; 0 = none (`owner/role/import_lock.rs`).
pub const IMPORT_LOCK: u64 = 96;
/// The digest of the function libraries that were logged last; 0 = none were (`log/libraries.rs`).
pub const LIBRARIES: u64 = 104;
/// An active-active peer has kept neither entry nor tombstone of a version up to this Unix ms (`owner/role/peers.rs`).
pub const FORGOTTEN_MS: u64 = 112;
/// The lowest bit of that word: a large collection did not fit when the files were loaded.
pub const DROPPED_AT_LOAD: u64 = 1;
/// 1: the instance gives neighbouring slots to different shards (`protocol/shm/slot_table.py`).
pub const IS_SPREAD: u64 = 120;

// Line 2 (128): all that a reader needs at each lookup.
pub const INDEX_STATE: u64 = 128;
pub const STATE: u64 = 136;
/// End of the memory a reader may touch, bytes from the region's start.
pub const HEAP_COMMITTED: u64 = 144;
/// What readers write into the hints at a hit: see `hints/mod.rs`.
pub const MARK_MODE: u64 = 152;
pub const MARK_CLOCK: u64 = 160;
pub const LFU_LOG_FACTOR: u64 = 168;
/// What a lookup has to mind besides, a bit each; 0: nothing. Bit 0: keys have intents. Bits 32 to 63: `reader/syncs.rs`.
pub const READER_FLAGS: u64 = 176;
/// Which accesses are noted for observers (`samples.rs`); 0: none.
pub const SAMPLE_RATES: u64 = 184;

// Line 3 (192): the owner's journal, written at each mutation.
/// Sequence number of the last log record that is in the data.
pub const APPLIED_SEQ: u64 = 192;
/// Log position behind that record: recovery redoes from here.
pub const APPLIED_POSITION: u64 = 224;
pub const LAST_STAMP: u64 = 200;
/// Bucket being changed, plus one; 0 = none.
pub const CHANGING_BUCKET: u64 = 208;
/// 1 after a clean stop, 0 while owned.
pub const CLEAN: u64 = 216;
/// Bucket that was closed last while other buckets changed, plus one (`owner/budget/room.rs`); 0 = none yet.
pub const CLOSED_BUCKET: u64 = 232;
/// When a write last lacked the free pages of other shards, unix ms.
pub const WAITED_MS: u64 = 240;
/// 1: this active-active peer has no collection that is compact by size (`owner/collections/compact_form.rs`).
pub const ENLARGED_FOR_PEERS: u64 = 248;

// Line 4 (256): identity of the owner, written at attach and at each tick.
pub const GENERATION: u64 = 256;
pub const OWNER_PID: u64 = 264;
pub const HEARTBEAT_MS: u64 = 272;
/// A retired region has no heartbeat, and records here how much of its heap has been copied (`reader/retired.rs`).
pub const RELEASED_TO: u64 = HEARTBEAT_MS;
pub const KEYS: u64 = 280;
pub const USED_BYTES: u64 = 288;
/// GENERATION of the last owner that heeded pins (`pins/`); 0 = none did.
pub const PINS_GENERATION: u64 = 296;
/// GENERATION of the last owner that joined the pool (`memory/pool.rs`); 0 = none did.
pub const POOL_GENERATION: u64 = 304;
/// USED_BYTES without deleted collections, and with the write under way. Earlier releases leave it stale.
pub const NEEDED_BYTES: u64 = 312;

// Line 5 (320): configuration that outlives the owner.
pub const MEMORY_BYTES: u64 = 320;
pub const POLICY: u64 = 328;
pub const EPOCH: u64 = 336;
pub const SAMPLES: u64 = 344;
pub const LFU_DECAY_MS: u64 = 352;

/// 1: this shard repeats what another instance writes (docs/internals/log-and-files.md).
pub const REPLICA: u64 = 360;
/// XXH3-64 of the slot bitmap that holds all entries' slots; 0 = not known.
pub const HELD_SLOTS: u64 = 368;
/// Own number among several writers, 0 = there is one writer.
pub const NODE: u64 = 376;
/// How long a deletion is remembered.
pub const TOMBSTONE_LIFE_MS: u64 = 384;
/// Entries of the kind Tombstone; KEYS does not count them.
pub const TOMBSTONES: u64 = 392;
/// Heads of large collections; KEYS does not count them.
pub const PARTS: u64 = 400;

/// Bit 0: keys of other databases than 0 have been written since everything was dropped last (`databases.rs`).
/// Bit 1: the node is sharded. With either bit, readers leave DBSIZE to the owner.
pub const DATABASES: u64 = 408;

/// Where the elements of large collections are. Below `ELEMENTS_MOVING`, each is an entry of the index, as in 0.3.0.
pub const ELEMENTS: u64 = 416;
pub const ELEMENTS_MOVING: u64 = 2;
pub const ELEMENTS_IN_TREES: u64 = 3;

/// What the slow log takes (`commands/slow.rs`): from so many microseconds on, and how many; each plus two, for 0 is the default and -1 is nothing.
pub const SLOW_US: u64 = 424;
pub const SLOW_ENTRIES: u64 = 432;
/// Milliseconds from which on a command is a latency spike (`commands/spikes.rs`); 0: none is.
pub const SPIKE_MS: u64 = 440;

// Line 8 (448): read while READER_FLAGS says so.
/// Marks on keys that are being written together, 512 bits (`intents.rs`).
pub const INTENTS: u64 = 448;

/// Flush marks, two words each (`owner/marks.rs`): a flush is remembered here instead of by a tombstone for each key.
pub const FLUSH_MARKS: u64 = 512;
pub const FLUSH_MARK_COUNT: usize = 64;
pub const FLUSH_MARK_BYTES: u64 = 16;

/// A prepared group (`owner/prepared.rs`): its token, 0 = there is none; the shard that decides about it; the log's head when it was prepared, and the
/// position behind its records.
pub const PREPARED_TOKEN: u64 = 1536;
pub const PREPARED_DECIDER: u64 = 1544;
pub const PREPARED_FROM: u64 = 1552;
pub const PREPARED_TO: u64 = 1560;
/// The limit in force minus MEMORY_BYTES, signed; and the lower limit that the owner works towards, 0 = none (`owner/budget/limit.rs`).
pub const LOAN_BYTES: u64 = 1568;
pub const GOAL_BYTES: u64 = 1584;
/// The limit for which the supervisor frees memory, which other shards must not draw; 0 = none.
pub const RESERVED_BYTES: u64 = 1592;
/// Bytes that views have pinned.
pub const VIEWED_BYTES: u64 = 1576;
/// A token for each shard: of the last transaction with that shard that was decided here.
pub const DECISIONS: u64 = 1600;
pub const DECISION_COUNT: u64 = 256;

/// Keys with a deadline.
pub const EXPIRES: u64 = 3648;
/// Figures of all owners that the region has had, a word each (`owner/stats.rs`): an owner goes on from what the one before it has told.
pub const FIGURES: u64 = 3656;
pub const FIGURE_COUNT: u64 = 31;
/// The figures `held_bytes` and `release_blocked`, which other workers read.
pub const HELD_BYTES: u64 = FIGURES + 23 * 8;
pub const RELEASE_BLOCKED: u64 = FIGURES + 24 * 8;
/// Executed commands by family.
pub const FAMILY_CALLS: u64 = FIGURES + FIGURE_COUNT * 8;
pub const FAMILY_COUNT: u64 = 24;

/// End of the last field; the header takes a page.
pub const END: u64 = FAMILY_CALLS + FAMILY_COUNT * 8;
pub const BYTES: u64 = 4096;
