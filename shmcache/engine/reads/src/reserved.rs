//! Tells the tags and locks of `shmcache.Cache` from a user's value at a key such as `tag:rust` (`cache/encoding/reserved.py`).

use protocol::number::parse_int;
use shm::envelope::Envelope;

/// Whether the key, which has no prefix, and the length of its value are those of a tag or lock.
#[inline]
pub fn has_reserved_shape(key: &[u8], value_bytes: usize) -> bool {
    match value_bytes {
        8 => key.starts_with(b"tag:"),
        24 => key.starts_with(b"lock:"),
        _ => false,
    }
}

/// Whether some release may have written this value for a tag or lock.
pub fn may_be_reserved(key: &[u8], value: &[u8]) -> bool {
    has_reserved_shape(key, value.len())
        && match key.starts_with(b"tag:") {
            true => Envelope::read(value).is_none() && parse_int(value).is_none(),
            false => value.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')),
        }
}
