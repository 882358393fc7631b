//! What a change of a key is called in messages about keys (the names of Redis' keyspace notifications). The write log carries the number of the name, so that
//! whoever reads it, here or on a replica, can tell not only that a key changed but how.

/// Events: the class letter of `notify-keyspace-events`, and the name. The number of a row is in the log: add at the end, never reuse one. 0 is no event.
pub const EVENTS: &[(char, &str)] = &[
    (' ', ""),
    ('$', "set"),
    ('$', "setrange"),
    ('$', "append"),
    ('$', "incrby"),
    ('$', "incrbyfloat"),
    ('$', "setbit"),
    ('$', "pfadd"),
    ('g', "del"),
    ('g', "expire"),
    ('g', "persist"),
    ('g', "rename"),
    ('g', "copy_to"),
    ('g', "restore"),
    ('l', "sortstore"),
    ('h', "hset"),
    ('h', "hincrby"),
    ('h', "hincrbyfloat"),
    ('h', "hdel"),
    ('h', "hexpire"),
    ('h', "hpersist"),
    ('l', "lpush"),
    ('l', "rpush"),
    ('l', "lpop"),
    ('l', "rpop"),
    ('l', "linsert"),
    ('l', "lset"),
    ('l', "lrem"),
    ('l', "ltrim"),
    ('s', "sadd"),
    ('s', "srem"),
    ('s', "spop"),
    ('s', "sinterstore"),
    ('s', "sunionstore"),
    ('s', "sdiffstore"),
    ('z', "zadd"),
    ('z', "zincr"),
    ('z', "zrem"),
    ('z', "zremrangebyrank"),
    ('z', "zremrangebyscore"),
    ('z', "zremrangebylex"),
    ('z', "zpopmin"),
    ('z', "zpopmax"),
    ('z', "zinterstore"),
    ('z', "zunionstore"),
    ('z', "zdiffstore"),
    ('z', "zrangestore"),
    ('z', "geosearchstore"),
    ('z', "georadiusstore"),
    ('t', "xadd"),
    ('t', "xdel"),
    ('t', "xtrim"),
    ('t', "xsetid"),
    ('t', "xgroup-create"),
    ('t', "xgroup-setid"),
    ('t', "xgroup-destroy"),
    ('t', "xgroup-createconsumer"),
    ('t', "xgroup-delconsumer"),
    // Each of these stands for two notifications (`net/src/hub/key_events.rs`).
    ('g', "move"),
    ('h', "hsetex"),
    ('h', "hexpired"),
    // Of slot moves (`owner/slots/transfer.rs`). They cause no notification.
    (' ', "imported"),
    (' ', "dropping"),
    (' ', "dropped"),
    // A compact collection became a large one, or a replayed SWAPDB has moved a key. The command's own event follows.
    (' ', "enlarged"),
    // A write has missed a key that its active-active peer may have evicted (`role/peer_deletions.rs`).
    (' ', "missed"),
];

pub const ENLARGED: u8 = event("enlarged");
pub const MISSED: u8 = event("missed");
pub const IMPORTED: u8 = event("imported");
pub const DROPPING: u8 = event("dropping");
pub const DROPPED: u8 = event("dropped");

/// Whether a change only moves keys between replica sets.
#[inline]
pub fn is_move(event: u8) -> bool {
    matches!(event, IMPORTED | DROPPING | DROPPED)
}

/// The only event of an expiry record: a hash's last field has expired.
pub const HEXPIRED: u8 = event("hexpired");

pub const fn same(one: &str, other: &str) -> bool {
    let (one, other) = (one.as_bytes(), other.as_bytes());
    if one.len() != other.len() {
        return false;
    }
    let mut at = 0;
    while at < one.len() {
        if one[at] != other[at] {
            return false;
        }
        at += 1;
    }
    true
}

/// The number of an event: `const LPOP: u8 = event("lpop")`.
pub const fn event(name: &str) -> u8 {
    let mut number = 0;
    while number < EVENTS.len() {
        if same(EVENTS[number].1, name) {
            return number as u8;
        }
        number += 1;
    }
    panic!("no such event")
}

const _: () = assert!(EVENTS.len() <= 128, "a record has seven bits for it");
