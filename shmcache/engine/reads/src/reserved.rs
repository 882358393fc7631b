//! Tells the tags and locks of `shmcache.Cache` from a user's value at a key such as `tag:rust` (`cache/encoding/reserved.py`).

use protocol::number::parse_int;
use shm::clock::is_lock_stamp;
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
            false => is_hex(value),
        }
}

fn is_hex(value: &[u8]) -> bool {
    value.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Whether this is a lock of the client, of redis-py, or of a `Cache` with any prefix. `key` has that prefix.
///
/// redis-py's token is a version 1 UUID that was written with NX, which the stamp shows. Its version and the high bits
/// of its time, from 2019 to 2061, tell it from a cached MD5 digest.
pub fn is_lock(key: &[u8], value: &[u8], stamp: u64) -> bool {
    match value.len() {
        24 => value.starts_with(b"shmlock") || value.starts_with(b"10c4ed") && key.windows(5).any(|part| part == b"lock:"),
        32 => {
            is_lock_stamp(stamp)
                && is_hex(value)
                && (&b"11e9"[..]..&b"1218"[..]).contains(&&value[12..16])
                && b"89ab".contains(&value[16])
        }
        _ => false,
    }
}
