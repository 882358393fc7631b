//! Types of values in Redis' files and payloads.

use shm::layout::Kind;

pub const STRING: u8 = 0;
pub const LIST: u8 = 1;
pub const SET: u8 = 2;
pub const ZSET: u8 = 3;
pub const HASH: u8 = 4;
pub const ZSET_BINARY: u8 = 5;
pub const MODULE: u8 = 7;
pub const HASH_ZIPMAP: u8 = 9;
pub const LIST_ZIPLIST: u8 = 10;
pub const SET_INTEGERS: u8 = 11;
pub const ZSET_ZIPLIST: u8 = 12;
pub const HASH_ZIPLIST: u8 = 13;
pub const LIST_ZIPLISTS: u8 = 14;
pub const STREAM_1: u8 = 15;
pub const HASH_LISTPACK: u8 = 16;
pub const ZSET_LISTPACK: u8 = 17;
pub const LIST_LISTPACKS: u8 = 18;
pub const STREAM_2: u8 = 19;
pub const SET_LISTPACK: u8 = 20;
pub const STREAM_3: u8 = 21;
/// Of a candidate of Redis 7.4, without the earliest deadline; in files and payloads of Valkey another form.
pub const HASH_EARLY: u8 = 22;
pub const HASH_LISTPACK_EARLY: u8 = 23;
pub const HASH_WITH_DEADLINES: u8 = 24;
pub const HASH_LISTPACK_WITH_DEADLINES: u8 = 25;
pub const STREAM_4: u8 = 26;
pub const STREAM_5: u8 = 27;
/// Redis 8.8; skipped in files.
pub const ARRAY: u8 = 28;

/// No value, but a library of functions.
pub const LIBRARY: u8 = 245;

/// From this version on it is Valkey's own count.
pub const VALKEY: u16 = 80;

/// Redis 8.10 stores the field names that hashes share once: four types of values, and the record of a template.
pub fn is_hash_template(code: u8, version: u16) -> bool {
    matches!(code, 29..=32 | 242) && version < VALKEY
}

/// What a value of a type is here; None for one that is not known.
pub fn kind_of(code: u8, version: u16) -> Option<Kind> {
    Some(match code {
        STRING => Kind::String,
        LIST | LIST_ZIPLIST | LIST_ZIPLISTS | LIST_LISTPACKS => Kind::List,
        SET | SET_INTEGERS | SET_LISTPACK => Kind::Set,
        ZSET | ZSET_BINARY | ZSET_ZIPLIST | ZSET_LISTPACK => Kind::Zset,
        HASH | HASH_ZIPMAP | HASH_ZIPLIST | HASH_LISTPACK | HASH_EARLY => Kind::Hash,
        STREAM_1 | STREAM_2 | STREAM_3 => Kind::Stream,
        _ if version >= VALKEY => return None,
        HASH_LISTPACK_EARLY | HASH_WITH_DEADLINES | HASH_LISTPACK_WITH_DEADLINES => Kind::Hash,
        STREAM_4 | STREAM_5 => Kind::Stream,
        _ => return None,
    })
}

/// The first version that has it, of those that `writing` uses: the older, the more releases take it.
pub fn version_of(code: u8) -> u16 {
    match code {
        HASH_WITH_DEADLINES => 12,
        STREAM_3 => 11,
        STREAM_2 | LIBRARY => 10,
        _ => 8,
    }
}
