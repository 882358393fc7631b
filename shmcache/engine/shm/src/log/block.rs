//! The header of a block in a snapshot or AOF segment. `shmcache/persistence/blocks.py` describes the files and writes them.
//!
//! ```text
//!  0  "SHMB"          4  CRC-32         8  stored bytes    12 kind (2), codec (2)
//! 16  number         20  raw bytes     24  records         28 shard
//! 32  from position  40  to position   48  first sequence  56 last sequence
//! 64  last stamp     72  time, ms      80  synced to
//! ```
//! The checksum covers the file's id, the header from byte 8 on, and the stored bytes.

pub const MAGIC: &[u8] = b"SHMB";
pub const HEAD_BYTES: usize = 88;
pub const CHECKED_FROM: usize = 8;

pub const KIND_LOG: u16 = 2;
pub const KIND_END: u16 = 3;
/// The next block belongs to the same round. All other bits of the codec say how the bytes are stored.
pub const GOES_ON: u16 = 4;

#[derive(Clone, Copy, Debug)]
pub struct Head {
    pub checksum: u32,
    pub stored_bytes: u32,
    pub kind: u16,
    pub codec: u16,
    pub number: u32,
    pub raw_bytes: u32,
    pub records: u32,
    pub shard: u32,
    pub from_position: u64,
    pub to_position: u64,
    pub first_seq: u64,
    pub last_seq: u64,
    pub last_stamp: u64,
    pub time_ms: u64,
    pub synced_to: u64,
}

impl Head {
    /// The header at the start of `data`. An error says what is wrong with it.
    #[inline]
    pub fn parse(data: &[u8]) -> Result<Head, String> {
        let Some(data) = data.first_chunk::<HEAD_BYTES>() else {
            return Err("the file ends within a block header".into());
        };
        if !data.starts_with(MAGIC) {
            return Err("no valid block header".into());
        }
        let half = |at: usize| u32::from_le_bytes(data[at..at + 4].try_into().expect("four bytes"));
        let word = |at: usize| u64::from_le_bytes(data[at..at + 8].try_into().expect("eight bytes"));
        Ok(Head {
            checksum: half(4),
            stored_bytes: half(8),
            kind: half(12) as u16,
            codec: (half(12) >> 16) as u16,
            number: half(16),
            raw_bytes: half(20),
            records: half(24),
            shard: half(28),
            from_position: word(32),
            to_position: word(40),
            first_seq: word(48),
            last_seq: word(56),
            last_stamp: word(64),
            time_ms: word(72),
            synced_to: word(80),
        })
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        let kind_and_codec = u32::from(self.kind) | u32::from(self.codec) << 16;
        let halves = [
            self.checksum,
            self.stored_bytes,
            kind_and_codec,
            self.number,
            self.raw_bytes,
            self.records,
            self.shard,
        ];
        let words = [
            self.from_position,
            self.to_position,
            self.first_seq,
            self.last_seq,
            self.last_stamp,
            self.time_ms,
            self.synced_to,
        ];
        let mut bytes = Vec::with_capacity(HEAD_BYTES);
        bytes.extend_from_slice(MAGIC);
        bytes.extend(halves.into_iter().flat_map(u32::to_le_bytes));
        bytes.extend(words.into_iter().flat_map(u64::to_le_bytes));
        bytes
    }

    /// Whether the stored bytes are the records themselves.
    pub fn is_plain(&self) -> bool {
        self.codec & !GOES_ON == 0 && self.raw_bytes == self.stored_bytes
    }
}

/// The CRC-32 of zlib, continued from `value`.
pub fn crc32(data: &[u8], value: u32) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(value);
    hasher.update(data);
    hasher.finalize()
}
