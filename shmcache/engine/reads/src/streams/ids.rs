//! The ids of a stream's entries, and the names that they have in its tree.

/// The first byte of an entry's name.
pub const ENTRY: u8 = 0;
pub const ID_BYTES: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct StreamId {
    pub ms: u64,
    pub seq: u64,
}

impl StreamId {
    pub const MAX: StreamId = StreamId {
        ms: u64::MAX,
        seq: u64::MAX,
    };

    pub fn next(self) -> Option<StreamId> {
        match self.seq.checked_add(1) {
            Some(seq) => Some(StreamId { seq, ..self }),
            None => self.ms.checked_add(1).map(|ms| StreamId { ms, seq: 0 }),
        }
    }

    pub fn previous(self) -> Option<StreamId> {
        match self.seq.checked_sub(1) {
            Some(seq) => Some(StreamId { seq, ..self }),
            None => self.ms.checked_sub(1).map(|ms| StreamId { ms, seq: u64::MAX }),
        }
    }

    pub fn to_bytes(self) -> [u8; ID_BYTES] {
        ((self.ms as u128) << 64 | self.seq as u128).to_be_bytes()
    }

    /// The id that ends a name.
    pub fn at_end_of(name: &[u8]) -> StreamId {
        let bytes = name.last_chunk::<ID_BYTES>().copied().unwrap_or_default();
        let both = u128::from_be_bytes(bytes);
        StreamId {
            ms: (both >> 64) as u64,
            seq: both as u64,
        }
    }
}

impl std::fmt::Display for StreamId {
    fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        write!(f, "{}-{}", self.ms, self.seq)
    }
}

/// The id is big-endian, so that names sort as their ids do.
pub fn entry_name(id: StreamId) -> [u8; 1 + ID_BYTES] {
    let mut name = [ENTRY; 1 + ID_BYTES];
    name[1..].copy_from_slice(&id.to_bytes());
    name
}
