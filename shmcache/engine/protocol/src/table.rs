//! The command table: the one place where commands are described. The executor, the clients, the router, the command line and the reference
//! pages are driven by it; `_engine.COMMANDS` exports it to Python.

use crate::keys::{KeysAfter, NamedKeys};
use crate::reply_types::Reply;
use crate::{keys, reply_types};
use shm::events::{event, same};

pub const WRITE: u32 = 1;
pub const READONLY: u32 = 2;
pub const FAST: u32 = 4;
/// Refused at the memory limit, as in Redis; other commands may use the reserve (`owner/budget/admission.rs`).
pub const DENYOOM: u32 = 8;
/// Doing it again leaves the same state: a client may repeat it when the answer was lost.
pub const IDEMPOTENT: u32 = 16;
/// A lock-free reader can answer it.
pub const LOCAL: u32 = 32;
/// Has no key: concerns every shard.
pub const ALL_SHARDS: u32 = 64;
/// Waits for an element if there is none. The engine tries once and answers nil; whoever serves the client asks again when the key changed.
pub const BLOCKING: u32 = 128;

pub const FLAG_NAMES: &[(u32, &str)] = &[
    (WRITE, "write"),
    (READONLY, "readonly"),
    (FAST, "fast"),
    (DENYOOM, "denyoom"),
    (IDEMPOTENT, "idempotent"),
    (LOCAL, "local"),
    (ALL_SHARDS, "all_shards"),
    (BLOCKING, "blocking"),
];

/// Families of the latency histograms.
pub const FAMILIES: &[&str] = &[
    "read", "write", "counter", "expiry", "scan", "keyspace", "server", "hash", "list", "set", "zset", "stream",
];

/// Numbers of families whose commands have a module of their own.
pub const HASH: usize = family("hash");
pub const LIST: usize = family("list");
pub const SET: usize = family("set");
pub const ZSET: usize = family("zset");
pub const STREAM: usize = family("stream");

pub struct Spec {
    pub command: Command,
    pub name: &'static str,
    /// With the name; negative: at least that many.
    pub arity: i32,
    /// First key, last key, step: counted from the name; (0, 0, 0) without keys; last -1 is the last argument.
    /// A first key that is not 1 has a subcommand or operation before it (OBJECT ENCODING key, BITOP AND destination ...).
    pub keys: (i32, i32, i32),
    /// Position of the argument that says how many keys follow it; 0: there is none. The step of `keys` applies to them too.
    pub numkeys: usize,
    pub keys_after: Option<KeysAfter>,
    /// Keys that only some options name.
    pub named: Option<&'static NamedKeys>,
    /// What its changes are called (`events.rs`), unless it says otherwise while it runs; empty: it does.
    pub event: u8,
    pub flags: u32,
    /// How one command over several shards is split and merged.
    pub split: &'static str,
    pub family: usize,
    /// Redis' group of it, and categories of the ACL that do not follow from that and the flags.
    pub group: &'static str,
    /// What it does with its first key, and with the others if that is something else, in Redis' words; empty: it reads or changes them all.
    ///
    /// `RO` reads, `RW` changes, `OW` overwrites, `RM` removes a key; `access`: the client learns of the value; `insert`, `update`, `delete`: of its content.
    pub access: &'static str,
    /// What its result is; see `reply_to`.
    pub reply: &'static Reply,
    /// Its arguments, in the notation of docs/reference/commands.md.
    pub syntax: &'static str,
    pub summary: &'static str,
}

const fn family(name: &str) -> usize {
    let mut index = 0;
    while index < FAMILIES.len() {
        if same(FAMILIES[index], name) {
            return index;
        }
        index += 1;
    }
    panic!("no such family")
}

/// Where keys stand: `(first last step)`, and besides, in this order, `count` with the place of their number, `after` a word, `named` by options.
macro_rules! keys {
    (fixed ($first:literal $last:literal $step:literal $($more:tt)*)) => {
        ($first, $last, $step)
    };
    (fixed $none:tt) => {
        (0, 0, 0)
    };
    (count ($($fixed:literal)* count $at:literal)) => {
        $at
    };
    (count $none:tt) => {
        0
    };
    (after ($($fixed:literal)* after $word:ident)) => {
        Some(keys::$word)
    };
    (after $none:tt) => {
        None
    };
    (named ($($fixed:literal)* named $options:ident)) => {
        Some(&keys::$options)
    };
    (named $none:tt) => {
        None
    };
}

macro_rules! commands {
    ($($id:ident $name:literal $arity:literal $keys:tt [$($flag:ident)|*] $split:literal $family:literal $group:literal $access:literal $reply:ident $event:literal $syntax:literal $summary:literal;)*) => {
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[repr(u8)]
        pub enum Command { $($id),* }

        /// The commands that the engine carries out, sorted by name; the position is the command's number.
        pub const COMMANDS: &[Spec] = &[$(Spec {
            command: Command::$id, name: $name, arity: $arity, keys: keys!(fixed $keys), numkeys: keys!(count $keys), keys_after: keys!(after $keys), named: keys!(named $keys),
            event: event($event), flags: $($flag)|*, split: $split, family: family($family), group: $group, access: $access, reply: &reply_types::$reply, syntax: $syntax, summary: $summary,
        }),*];
    };
}

// Name and arity, keys, flags, over several shards, histogram, group with further ACL categories, access, reply, event, syntax, summary.
commands! {
    Append      "APPEND"       3 (1 1 1) [WRITE | FAST | DENYOOM] "none" "write" "string" "RW insert" PLAIN "append" "<key> <value>" "Append to a string and return its new length.";
    Bitcount    "BITCOUNT"    -2 (1 1 1) [READONLY | LOCAL] "none" "read" "bitmap" "" PLAIN "" "<key> [<start> <end> [BYTE|BIT]]" "Count the set bits in a string.";
    Bitfield    "BITFIELD"    -2 (1 1 1) [WRITE | DENYOOM] "none" "write" "bitmap" "" PLAIN "setbit" "<key> [GET <type> <offset> | SET <type> <offset> <value> | INCRBY <type> <offset> <increment> | OVERFLOW (WRAP|SAT|FAIL)] ..." "Read and write integers of any bit width inside a string.";
    BitfieldRo  "BITFIELD_RO" -2 (1 1 1) [READONLY | FAST | LOCAL] "none" "read" "bitmap" "" PLAIN "" "<key> [GET <type> <offset>] ..." "Read integers of any bit width from a string.";
    Bitop       "BITOP"       -4 (2 -1 1) [WRITE | DENYOOM] "none" "write" "bitmap" "OW update, RO access" PLAIN "set" "(AND|OR|XOR|NOT|DIFF|DIFF1|ANDOR|ONE) <destination> <key> [<key> ...]" "Combine strings bit by bit, store the result and return its length.";
    Bitpos      "BITPOS"      -3 (1 1 1) [READONLY | LOCAL] "none" "read" "bitmap" "" PLAIN "" "<key> <bit> [<start> [<end> [BYTE|BIT]]]" "Return the position of the first bit with the given value.";
    Blmove      "BLMOVE"       6 (1 2 1) [WRITE | DENYOOM | BLOCKING] "none" "list" "list" "RW access delete, RW insert" PLAIN "" "<source> <destination> (LEFT|RIGHT) (LEFT|RIGHT) <timeout>" "Like LMOVE, but block until the source has an element.";
    Blmpop      "BLMPOP"      -5 (count 2) [WRITE | BLOCKING] "none" "list" "list" "RW access delete" FIRST_ELEMENTS "" "<timeout> <numkeys> <key> [<key> ...] (LEFT|RIGHT) [COUNT <count>]" "Like LMPOP, but block until one of the lists has an element.";
    Blpop       "BLPOP"       -3 (1 -2 1) [WRITE | BLOCKING] "none" "list" "list" "RW access delete" FIRST_ELEMENT "lpop" "<key> [<key> ...] <timeout>" "Pop from the head of the first non-empty list, blocking until there is one.";
    Brpop       "BRPOP"       -3 (1 -2 1) [WRITE | BLOCKING] "none" "list" "list" "RW access delete" FIRST_ELEMENT "rpop" "<key> [<key> ...] <timeout>" "Pop from the tail of the first non-empty list, blocking until there is one.";
    Brpoplpush  "BRPOPLPUSH"   4 (1 2 1) [WRITE | DENYOOM | BLOCKING] "none" "list" "list" "RW access delete, RW insert" PLAIN "" "<source> <destination> <timeout>" "Like RPOPLPUSH, but block until the source has an element.";
    Bzmpop      "BZMPOP"      -5 (count 2) [WRITE | BLOCKING] "none" "zset" "sorted-set" "RW access delete" FIRST_MEMBERS "" "<timeout> <numkeys> <key> [<key> ...] (MIN|MAX) [COUNT <count>]" "Like ZMPOP, but block until one of the sorted sets has a member.";
    Bzpopmax    "BZPOPMAX"    -3 (1 -2 1) [WRITE | FAST | BLOCKING] "none" "zset" "sorted-set" "RW access delete" FIRST_MEMBER "zpopmax" "<key> [<key> ...] <timeout>" "Pop the highest-scored member of the first non-empty sorted set, blocking until there is one.";
    Bzpopmin    "BZPOPMIN"    -3 (1 -2 1) [WRITE | FAST | BLOCKING] "none" "zset" "sorted-set" "RW access delete" FIRST_MEMBER "zpopmin" "<key> [<key> ...] <timeout>" "Pop the lowest-scored member of the first non-empty sorted set, blocking until there is one.";
    Cachecount  "CACHECOUNT"  -8 (1 1 1) [READONLY | FAST] "none" "server" "server" "RO" OK "" "<key> <hits> <misses> <waits> <loads> <load-microseconds> <tag> [<function>]" "Add a cache's hits and misses to the statistics of the key's shard, or, with a function, its counts to that function's row. Cache sends it over TCP.";
    Checkstamp  "CHECKSTAMP"  -3 (1 -1 2) [READONLY | FAST] "none" "read" "server" "" OK "" "<key> <stamp> [<key> <stamp> ...]" "Fail with ABORTED unless each key has the given version. As the first command of a transaction, it aborts all of it.";
    Copy        "COPY"        -3 (1 2 1) [WRITE | DENYOOM] "none" "keyspace" "generic" "RO access, OW update" TRUTH "copy_to" "<source> <destination> [DB <db>] [REPLACE]" "Copy a key with its TTL.";
    Dbsize      "DBSIZE"       1 () [READONLY | FAST | LOCAL | ALL_SHARDS] "sum" "server" "server keyspace" "" PLAIN "" "" "Return the number of keys.";
    Decr        "DECR"         2 (1 1 1) [WRITE | FAST | DENYOOM] "none" "counter" "string" "" PLAIN "incrby" "<key>" "Subtract 1 from an integer and return the result.";
    Decrby      "DECRBY"       3 (1 1 1) [WRITE | FAST | DENYOOM] "none" "counter" "string" "" PLAIN "incrby" "<key> <decrement>" "Subtract from an integer and return the result.";
    Del         "DEL"         -2 (1 -1 1) [WRITE | IDEMPOTENT] "sum" "keyspace" "generic" "RM delete" PLAIN "" "<key> [<key> ...]" "Delete keys and return how many existed.";
    Delex       "DELEX"       -2 (1 1 1) [WRITE | FAST] "none" "write" "string" "RW access delete" PLAIN "" "<key> [IFEQ <value> | IFNE <value> | IFDEQ <digest> | IFDNE <digest>]" "Delete a key, optionally only if its value or digest equals or differs from the given one.";
    Delifeq     "DELIFEQ"      3 (1 1 1) [WRITE | FAST] "none" "write" "string" "RW access delete" PLAIN "" "<key> <value>" "Delete a string if it equals the given value.";
    Digest      "DIGEST"       2 (1 1 1) [READONLY | FAST | LOCAL] "none" "read" "string" "" PLAIN "" "<key>" "Return the XXH3 hash of a string as 16 hexadecimal digits, for IFDEQ and IFDNE.";
    Dump        "DUMP"         2 (1 1 1) [READONLY] "none" "keyspace" "generic" "" BINARY "" "<key>" "Serialize a key's value for RESTORE.";
    Echo        "ECHO"         2 () [READONLY | FAST] "any" "server" "connection" "" PLAIN "" "<message>" "Return the message.";
    Exists      "EXISTS"      -2 (1 -1 1) [READONLY | FAST | LOCAL] "sum" "read" "generic" "RO" PLAIN "" "<key> [<key> ...]" "Count how many of the keys exist. A repeated key counts each time.";
    Expire      "EXPIRE"      -3 (1 1 1) [WRITE | FAST] "none" "expiry" "generic" "RW update" TRUTH "expire" "<key> <seconds> [NX|XX|GT|LT]" "Set a key's TTL in seconds.";
    Expireat    "EXPIREAT"    -3 (1 1 1) [WRITE | FAST | IDEMPOTENT] "none" "expiry" "generic" "RW update" TRUTH "expire" "<key> <unix-seconds> [NX|XX|GT|LT]" "Set a key's expiry time in Unix seconds.";
    Expiretime  "EXPIRETIME"   2 (1 1 1) [READONLY | FAST | LOCAL] "none" "read" "generic" "" PLAIN "" "<key>" "Return a key's expiry time in Unix seconds: -1 without a TTL, -2 if the key is missing.";
    Fill        "FILL"        -4 (1 1 1) [WRITE | DENYOOM | IDEMPOTENT] "none" "write" "string" "OW update" PLAIN "set" "<key> <token> <value> [EX <seconds> | PX <milliseconds> | EXAT <unix-seconds> | PXAT <unix-milliseconds>]" "Store a value that was loaded under a lease. Return its version, or nil if the lease is no longer valid.";
    Flushall    "FLUSHALL"    -1 () [WRITE | IDEMPOTENT | ALL_SHARDS] "ok" "keyspace" "server dangerous keyspace" "" OK "" "[ASYNC|SYNC]" "Delete the keys of all databases.";
    Flushdb     "FLUSHDB"     -1 () [WRITE | IDEMPOTENT | ALL_SHARDS] "ok" "keyspace" "server dangerous keyspace" "" OK "" "[ASYNC|SYNC]" "Delete the keys of the current database.";
    Geoadd      "GEOADD"      -5 (1 1 1) [WRITE | DENYOOM] "none" "zset" "geo" "RW update" PLAIN "zadd" "<key> [NX|XX] [CH] <longitude> <latitude> <member> [<longitude> <latitude> <member> ...]" "Add or move members of a geospatial index and return how many are new.";
    Geodist     "GEODIST"     -4 (1 1 1) [READONLY | LOCAL] "none" "zset" "geo" "" FLOAT "" "<key> <member1> <member2> [M|KM|FT|MI]" "Return the distance between two members.";
    Geohash     "GEOHASH"     -2 (1 1 1) [READONLY | LOCAL] "none" "zset" "geo" "" TEXTS "" "<key> [<member> ...]" "Return the 11-character geohash of each member.";
    Geopos      "GEOPOS"      -2 (1 1 1) [READONLY | LOCAL] "none" "zset" "geo" "" PLACES "" "<key> [<member> ...]" "Return the longitude and latitude of each member.";
    Georadius   "GEORADIUS"   -6 (1 1 1 named BEHIND_PLACE) [WRITE | DENYOOM] "none" "zset" "geo" "" FOUND "georadiusstore" "<key> <longitude> <latitude> <radius> (M|KM|FT|MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT <count> [ANY]] [ASC|DESC] [STORE <destination> | STOREDIST <destination>]" "Find the members within a radius of a point, and optionally store them.";
    Georadiusbymember "GEORADIUSBYMEMBER" -5 (1 1 1 named BEHIND_MEMBER) [WRITE | DENYOOM] "none" "zset" "geo" "" FOUND "georadiusstore" "<key> <member> <radius> (M|KM|FT|MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT <count> [ANY]] [ASC|DESC] [STORE <destination> | STOREDIST <destination>]" "Find the members within a radius of a member, and optionally store them.";
    GeoradiusbymemberRo "GEORADIUSBYMEMBER_RO" -5 (1 1 1) [READONLY | LOCAL] "none" "zset" "geo" "" FOUND "" "<key> <member> <radius> (M|KM|FT|MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT <count> [ANY]] [ASC|DESC]" "Find the members within a radius of a member.";
    GeoradiusRo "GEORADIUS_RO" -6 (1 1 1) [READONLY | LOCAL] "none" "zset" "geo" "" FOUND "" "<key> <longitude> <latitude> <radius> (M|KM|FT|MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT <count> [ANY]] [ASC|DESC]" "Find the members within a radius of a point.";
    Geosearch   "GEOSEARCH"   -7 (1 1 1) [READONLY | LOCAL] "none" "zset" "geo" "" FOUND "" "<key> (FROMMEMBER <member> | FROMLONLAT <longitude> <latitude>) (BYRADIUS <radius> | BYBOX <width> <height>) (M|KM|FT|MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT <count> [ANY]] [ASC|DESC]" "Find the members inside a circle or a box.";
    Geosearchstore "GEOSEARCHSTORE" -8 (1 2 1) [WRITE | DENYOOM] "none" "zset" "geo" "OW update, RO access" PLAIN "geosearchstore" "<destination> <source> (FROMMEMBER <member> | FROMLONLAT <longitude> <latitude>) (BYRADIUS <radius> | BYBOX <width> <height>) (M|KM|FT|MI) [COUNT <count> [ANY]] [ASC|DESC] [STOREDIST]" "Store the result of GEOSEARCH as a sorted set and return its size.";
    Get         "GET"          2 (1 1 1) [READONLY | FAST | LOCAL] "none" "read" "string" "" PLAIN "" "<key>" "Return a string value, or nil if the key is missing.";
    Getbit      "GETBIT"       3 (1 1 1) [READONLY | FAST | LOCAL] "none" "read" "bitmap" "" PLAIN "" "<key> <offset>" "Return one bit of a string. Bits past the end are 0.";
    Getdel      "GETDEL"       2 (1 1 1) [WRITE | FAST] "none" "write" "string" "RW access delete" PLAIN "" "<key>" "Return a string value and delete the key.";
    Getex       "GETEX"       -2 (1 1 1) [WRITE | FAST] "none" "expiry" "string" "" PLAIN "expire" "<key> [EX <seconds> | PX <milliseconds> | EXAT <unix-seconds> | PXAT <unix-milliseconds> | PERSIST]" "Return a string value, and set or remove its TTL.";
    Getrange    "GETRANGE"     4 (1 1 1) [READONLY | LOCAL] "none" "read" "string" "" PLAIN "" "<key> <start> <end>" "Return a substring. Both ends are inclusive, and negative offsets count from the end.";
    Getset      "GETSET"       3 (1 1 1) [WRITE | FAST | DENYOOM] "none" "write" "string" "" PLAIN "set" "<key> <value>" "Set a string value and return the previous one.";
    Getstamp    "GETSTAMP"     2 (1 1 1) [READONLY | FAST | LOCAL] "none" "read" "string" "" STAMPED "" "<key>" "Return a string value and its version, for compare-and-set with SET IFSTAMP.";
    Hdel        "HDEL"        -3 (1 1 1) [WRITE | FAST | IDEMPOTENT] "none" "hash" "hash" "RW delete" PLAIN "hdel" "<key> <field> [<field> ...]" "Delete hash fields and return how many existed.";
    Hexists     "HEXISTS"      3 (1 1 1) [READONLY | FAST | LOCAL] "none" "hash" "hash" "RO" TRUTH "" "<key> <field>" "Check whether a hash has a field.";
    Hexpire     "HEXPIRE"     -6 (1 1 1) [WRITE | FAST] "none" "hash" "hash" "RW update" PLAIN "hexpire" "<key> <seconds> [NX|XX|GT|LT] FIELDS <numfields> <field> [<field> ...]" "Set the TTL of hash fields in seconds. Each field's reply is 1 (set), 2 (deleted), 0 (condition not met) or -2 (missing).";
    Hexpireat   "HEXPIREAT"   -6 (1 1 1) [WRITE | FAST] "none" "hash" "hash" "RW update" PLAIN "hexpire" "<key> <unix-seconds> [NX|XX|GT|LT] FIELDS <numfields> <field> [<field> ...]" "Like HEXPIRE, with an expiry time in Unix seconds.";
    Hexpiretime "HEXPIRETIME" -5 (1 1 1) [READONLY | FAST] "none" "hash" "hash" "" PLAIN "" "<key> FIELDS <numfields> <field> [<field> ...]" "Return the expiry times of hash fields in Unix seconds: -1 without a TTL, -2 if the field is missing.";
    Hget        "HGET"         3 (1 1 1) [READONLY | FAST | LOCAL] "none" "hash" "hash" "" PLAIN "" "<key> <field>" "Return the value of a hash field.";
    Hgetall     "HGETALL"      2 (1 1 1) [READONLY | LOCAL] "none" "hash" "hash" "" MAP "" "<key>" "Return all fields and values of a hash.";
    Hgetdel     "HGETDEL"     -5 (1 1 1) [WRITE | FAST] "none" "hash" "hash" "RW access delete" PLAIN "hdel" "<key> FIELDS <numfields> <field> [<field> ...]" "Return the values of hash fields and delete the fields.";
    Hgetex      "HGETEX"      -5 (1 1 1) [WRITE | FAST] "none" "hash" "hash" "" PLAIN "hexpire" "<key> [EX <seconds> | PX <milliseconds> | EXAT <unix-seconds> | PXAT <unix-milliseconds> | PERSIST] FIELDS <numfields> <field> [<field> ...]" "Return the values of hash fields, and set or remove their TTL.";
    Hincrby     "HINCRBY"      4 (1 1 1) [WRITE | FAST | DENYOOM] "none" "hash" "hash" "" PLAIN "hincrby" "<key> <field> <increment>" "Add an integer to a hash field and return the result.";
    Hincrbyfloat "HINCRBYFLOAT" 4 (1 1 1) [WRITE | FAST | DENYOOM] "none" "hash" "hash" "" FLOAT "hincrbyfloat" "<key> <field> <increment>" "Add a floating-point number to a hash field and return the result.";
    Hkeys       "HKEYS"        2 (1 1 1) [READONLY | LOCAL] "none" "hash" "hash" "" PLAIN "" "<key>" "Return the field names of a hash.";
    Hlen        "HLEN"         2 (1 1 1) [READONLY | FAST | LOCAL] "none" "hash" "hash" "RO" PLAIN "" "<key>" "Return the number of fields in a hash.";
    Hmget       "HMGET"       -3 (1 1 1) [READONLY | FAST | LOCAL] "none" "hash" "hash" "" PLAIN "" "<key> <field> [<field> ...]" "Return the values of several hash fields.";
    Hmset       "HMSET"       -4 (1 1 1) [WRITE | FAST | DENYOOM | IDEMPOTENT] "none" "hash" "hash" "RW update" TRUTH "hset" "<key> <field> <value> [<field> <value> ...]" "Set hash fields and return OK.";
    Hpersist    "HPERSIST"    -5 (1 1 1) [WRITE | FAST] "none" "hash" "hash" "RW update" PLAIN "hpersist" "<key> FIELDS <numfields> <field> [<field> ...]" "Remove the TTL of hash fields. Each field's reply is 1 (removed), -1 (no TTL) or -2 (missing).";
    Hpexpire    "HPEXPIRE"    -6 (1 1 1) [WRITE | FAST] "none" "hash" "hash" "RW update" PLAIN "hexpire" "<key> <milliseconds> [NX|XX|GT|LT] FIELDS <numfields> <field> [<field> ...]" "Like HEXPIRE, with a TTL in milliseconds.";
    Hpexpireat  "HPEXPIREAT"  -6 (1 1 1) [WRITE | FAST] "none" "hash" "hash" "RW update" PLAIN "hexpire" "<key> <unix-milliseconds> [NX|XX|GT|LT] FIELDS <numfields> <field> [<field> ...]" "Like HEXPIRE, with an expiry time in Unix milliseconds.";
    Hpexpiretime "HPEXPIRETIME"-5 (1 1 1) [READONLY | FAST] "none" "hash" "hash" "" PLAIN "" "<key> FIELDS <numfields> <field> [<field> ...]" "Like HEXPIRETIME, in Unix milliseconds.";
    Hpttl       "HPTTL"       -5 (1 1 1) [READONLY | FAST] "none" "hash" "hash" "" PLAIN "" "<key> FIELDS <numfields> <field> [<field> ...]" "Like HTTL, in milliseconds.";
    Hrandfield  "HRANDFIELD"  -2 (1 1 1) [READONLY | LOCAL] "none" "hash" "hash" "" SOME_FIELDS "" "<key> [<count> [WITHVALUES]]" "Return random fields of a hash. A negative count allows repeats.";
    Hscan       "HSCAN"       -3 (1 1 1) [READONLY | LOCAL] "none" "hash" "hash" "" HASH_STEP "" "<key> <cursor> [MATCH <pattern>] [COUNT <count>] [NOVALUES]" "Return the next batch of a hash's fields and values, and a new cursor.";
    Hset        "HSET"        -4 (1 1 1) [WRITE | FAST | DENYOOM | IDEMPOTENT] "none" "hash" "hash" "RW update" PLAIN "hset" "<key> <field> <value> [<field> <value> ...]" "Set hash fields and return how many are new.";
    Hsetex      "HSETEX"      -6 (1 1 1) [WRITE | FAST | DENYOOM] "none" "hash" "hash" "RW update" PLAIN "hset" "<key> [NX|XX] [FNX|FXX] [EX <seconds> | PX <milliseconds> | EXAT <unix-seconds> | PXAT <unix-milliseconds> | KEEPTTL] FIELDS <numfields> <field> <value> [<field> <value> ...]" "Set hash fields with a TTL. Return 1 if they were set.";
    Hsetnx      "HSETNX"       4 (1 1 1) [WRITE | FAST | DENYOOM] "none" "hash" "hash" "RW insert" PLAIN "hset" "<key> <field> <value>" "Set a hash field unless it exists.";
    Hstrlen     "HSTRLEN"      3 (1 1 1) [READONLY | FAST | LOCAL] "none" "hash" "hash" "RO" PLAIN "" "<key> <field>" "Return the length of a hash field's value in bytes.";
    Httl        "HTTL"        -5 (1 1 1) [READONLY | FAST] "none" "hash" "hash" "" PLAIN "" "<key> FIELDS <numfields> <field> [<field> ...]" "Return the TTLs of hash fields in seconds: -1 without a TTL, -2 if the field is missing.";
    Hvals       "HVALS"        2 (1 1 1) [READONLY | LOCAL] "none" "hash" "hash" "" PLAIN "" "<key>" "Return the values of a hash.";
    Incr        "INCR"         2 (1 1 1) [WRITE | FAST | DENYOOM] "none" "counter" "string" "" PLAIN "incrby" "<key>" "Add 1 to an integer and return the result.";
    Incrby      "INCRBY"       3 (1 1 1) [WRITE | FAST | DENYOOM] "none" "counter" "string" "" PLAIN "incrby" "<key> <increment>" "Add to an integer and return the result.";
    Incrbyfloat "INCRBYFLOAT"  3 (1 1 1) [WRITE | FAST | DENYOOM] "none" "counter" "string" "" FLOAT "incrbyfloat" "<key> <increment>" "Add a floating-point number to a value and return the result.";
    Increx      "INCREX"      -2 (1 1 1) [WRITE | FAST | DENYOOM] "none" "counter" "string" "" SCORES "incrby" "<key> [BYINT <increment> | BYFLOAT <increment>] [LBOUND <number>] [UBOUND <number>] [SATURATE] [EX <seconds> | PX <milliseconds> | EXAT <unix-seconds> | PXAT <unix-milliseconds> | PERSIST] [ENX|ENEW]" "Add to a number within bounds, and set its TTL. Return the result and the applied increment.";
    Info        "INFO"        -1 () [READONLY | ALL_SHARDS] "text" "server" "server dangerous" "" PLAIN "" "[<section> ...]" "Return the server's state and counters as text.";
    Keys        "KEYS"         2 () [READONLY | LOCAL | ALL_SHARDS] "concat" "scan" "generic dangerous" "" PLAIN "" "<pattern>" "Return all keys that match a glob pattern.";
    Keystamp    "KEYSTAMP"     2 (1 1 1) [READONLY | FAST | LOCAL] "none" "read" "server" "" PLAIN "" "<key>" "Return the version of a key of any type, or 0 if it is missing.";
    Lcs         "LCS"         -3 (1 2 1) [READONLY | LOCAL] "none" "read" "string" "" MATCHES "" "<key1> <key2> [LEN] [IDX] [MINMATCHLEN <length>] [WITHMATCHLEN]" "Return the longest common subsequence of two strings.";
    Lease       "LEASE"       -4 (1 1 1) [WRITE | IDEMPOTENT] "none" "write" "string" "" PLAIN "" "<key> <holder> <hold-milliseconds> ([SEEN <stamp>] [WAIT <milliseconds>] [NOVALUE] [KEEP] [DETAIL] | RENEW <token> | PERMITS <count> [WAIT <milliseconds> | RECLAIM [DETAIL]] | UNTIL (EXISTS | MISSING | AFTER <id> | GROUP <group>) [WAIT <milliseconds>])" "Return a key's value, or grant one client the right to load it (stampede protection). PERMITS acquires a semaphore instead, and UNTIL waits for a condition.";
    Leave       "LEAVE"       -3 (1 1 1) [WRITE | FAST | IDEMPOTENT] "none" "write" "string" "RW update" PLAIN "" "<key> (<token> [ERROR <text> <milliseconds> [DETAIL <bytes>]] | 0 HOLDER <holder>)" "Release a lease or a permit, optionally passing an error to its waiters. HOLDER releases whatever that holder has.";
    Lindex      "LINDEX"       3 (1 1 1) [READONLY | LOCAL] "none" "list" "list" "" PLAIN "" "<key> <index>" "Return the list element at an index. Negative indexes count from the tail.";
    Linsert     "LINSERT"      5 (1 1 1) [WRITE | DENYOOM] "none" "list" "list" "RW insert" PLAIN "linsert" "<key> (BEFORE|AFTER) <pivot> <element>" "Insert an element next to the first occurrence of the pivot. Return the new length, or -1 if the pivot is missing.";
    Llen        "LLEN"         2 (1 1 1) [READONLY | FAST | LOCAL] "none" "list" "list" "RO" PLAIN "" "<key>" "Return the length of a list.";
    Lmove       "LMOVE"        5 (1 2 1) [WRITE | DENYOOM] "none" "list" "list" "RW access delete, RW insert" PLAIN "" "<source> <destination> (LEFT|RIGHT) (LEFT|RIGHT)" "Pop an element from one list, push it onto another and return it.";
    Lmpop       "LMPOP"       -4 (count 1) [WRITE] "none" "list" "list" "RW access delete" FIRST_ELEMENTS "" "<numkeys> <key> [<key> ...] (LEFT|RIGHT) [COUNT <count>]" "Pop elements from the first non-empty list, and return its key and the elements.";
    Lpop        "LPOP"        -2 (1 1 1) [WRITE | FAST] "none" "list" "list" "RW access delete" ELEMENTS "lpop" "<key> [<count>]" "Pop elements from the head of a list.";
    Lpos        "LPOS"        -3 (1 1 1) [READONLY] "none" "list" "list" "" PLAIN "" "<key> <element> [RANK <rank>] [COUNT <count>] [MAXLEN <length>]" "Return the indexes at which a list has an element.";
    Lpush       "LPUSH"       -3 (1 1 1) [WRITE | FAST | DENYOOM] "none" "list" "list" "RW insert" PLAIN "lpush" "<key> <element> [<element> ...]" "Push elements onto the head of a list and return its new length.";
    Lpushx      "LPUSHX"      -3 (1 1 1) [WRITE | FAST | DENYOOM] "none" "list" "list" "RW insert" PLAIN "lpush" "<key> <element> [<element> ...]" "Like LPUSH, but only if the list exists.";
    Lrange      "LRANGE"       4 (1 1 1) [READONLY | LOCAL] "none" "list" "list" "" PLAIN "" "<key> <start> <stop>" "Return a range of list elements. Both ends are inclusive, and negative indexes count from the tail.";
    Lrem        "LREM"         4 (1 1 1) [WRITE] "none" "list" "list" "RW delete" PLAIN "lrem" "<key> <count> <element>" "Remove occurrences of an element: from the head if count is positive, from the tail if negative, all if 0.";
    Lset        "LSET"         4 (1 1 1) [WRITE | DENYOOM | IDEMPOTENT] "none" "list" "list" "RW update" OK "lset" "<key> <index> <element>" "Replace the list element at an index.";
    Ltrim       "LTRIM"        4 (1 1 1) [WRITE] "none" "list" "list" "RW delete" OK "ltrim" "<key> <start> <stop>" "Keep only a range of a list. Both ends are inclusive.";
    Memory      "MEMORY"      -2 (2 2 1) [READONLY] "none" "keyspace" "server" "" PLAIN "" "<subcommand> [<arg> ...]" "Inspect memory use.";
    Mget        "MGET"        -2 (1 -1 1) [READONLY | FAST | LOCAL] "values" "read" "string" "" PLAIN "" "<key> [<key> ...]" "Return the string values of several keys.";
    Move        "MOVE"         3 (1 1 1) [WRITE | FAST] "none" "keyspace" "generic" "" TRUTH "move" "<key> <db>" "Move a key to another database, unless it already exists there.";
    Mset        "MSET"        -3 (1 -1 2) [WRITE | DENYOOM | IDEMPOTENT] "pairs" "write" "string" "OW update" OK "set" "<key> <value> [<key> <value> ...]" "Set several string values atomically.";
    Msetex      "MSETEX"      -4 (0 0 2 count 1) [WRITE | DENYOOM] "none" "write" "string" "OW update" PLAIN "set" "<numkeys> <key> <value> [<key> <value> ...] [NX|XX] [EX <seconds> | PX <milliseconds> | EXAT <unix-seconds> | PXAT <unix-milliseconds> | KEEPTTL]" "Set several string values atomically, with a condition on all keys and a TTL. Return 1 if they were set.";
    Msetnx      "MSETNX"      -3 (1 -1 2) [WRITE | DENYOOM] "none" "write" "string" "OW insert" TRUTH "set" "<key> <value> [<key> <value> ...]" "Set several string values, but only if none of the keys exists.";
    Object      "OBJECT"      -2 (2 2 1) [READONLY] "none" "keyspace" "generic" "" PLAIN "" "<subcommand> [<arg> ...]" "Inspect how a key is stored and used.";
    Peerdel     "PEERDEL"     -2 () [WRITE | IDEMPOTENT | ALL_SHARDS] "ok" "keyspace" "server dangerous keyspace" "" OK "" "<pattern> [STRINGS] [EXCEPT <pattern> <length>] ..." "Have the other active-active peers delete their older keys that match a pattern.";
    Persist     "PERSIST"      2 (1 1 1) [WRITE | FAST] "none" "expiry" "generic" "RW update" TRUTH "persist" "<key>" "Remove a key's TTL.";
    Pexpire     "PEXPIRE"     -3 (1 1 1) [WRITE | FAST] "none" "expiry" "generic" "RW update" TRUTH "expire" "<key> <milliseconds> [NX|XX|GT|LT]" "Set a key's TTL in milliseconds.";
    Pexpireat   "PEXPIREAT"   -3 (1 1 1) [WRITE | FAST | IDEMPOTENT] "none" "expiry" "generic" "RW update" TRUTH "expire" "<key> <unix-milliseconds> [NX|XX|GT|LT]" "Set a key's expiry time in Unix milliseconds.";
    Pexpiretime "PEXPIRETIME"  2 (1 1 1) [READONLY | FAST | LOCAL] "none" "read" "generic" "" PLAIN "" "<key>" "Like EXPIRETIME, in Unix milliseconds.";
    Pfadd       "PFADD"       -2 (1 1 1) [WRITE | FAST | DENYOOM | IDEMPOTENT] "none" "write" "hyperloglog" "RW insert" PLAIN "pfadd" "<key> [<element> ...]" "Add elements to a HyperLogLog. Return 1 if its estimate may have changed.";
    Pfcount     "PFCOUNT"     -2 (1 -1 1) [READONLY | LOCAL] "none" "read" "hyperloglog" "RW access" PLAIN "" "<key> [<key> ...]" "Estimate the number of distinct elements in the union of HyperLogLogs.";
    Pfmerge     "PFMERGE"     -2 (1 -1 1) [WRITE | DENYOOM | IDEMPOTENT] "none" "write" "hyperloglog" "RW access insert, RO access" OK "pfadd" "<destination> [<source> ...]" "Merge HyperLogLogs into the destination.";
    Ping        "PING"        -1 () [READONLY | FAST] "any" "server" "connection" "" PONG "" "[<message>]" "Return PONG, or the message.";
    Psetex      "PSETEX"       4 (1 1 1) [WRITE | DENYOOM] "none" "write" "string" "OW update" OK "set" "<key> <milliseconds> <value>" "Set a string value with a TTL in milliseconds.";
    Pttl        "PTTL"         2 (1 1 1) [READONLY | FAST | LOCAL] "none" "read" "generic" "" PLAIN "" "<key>" "Like TTL, in milliseconds.";
    Randomkey   "RANDOMKEY"    1 () [READONLY | LOCAL | ALL_SHARDS] "any" "scan" "generic" "" PLAIN "" "" "Return a random key.";
    Rename      "RENAME"       3 (1 2 1) [WRITE] "none" "keyspace" "generic" "RW access delete, OW update" OK "rename" "<key> <newkey>" "Rename a key, replacing any key of the new name.";
    Renamenx    "RENAMENX"     3 (1 2 1) [WRITE | FAST] "none" "keyspace" "generic" "RW access delete, OW insert" TRUTH "rename" "<key> <newkey>" "Rename a key unless the new name exists.";
    Restore     "RESTORE"     -4 (1 1 1) [WRITE | DENYOOM] "none" "keyspace" "generic dangerous" "OW update" PLAIN "restore" "<key> <milliseconds> <payload> [REPLACE|APPEND] [ABSTTL] [IDLETIME <seconds> | FREQ <frequency>]" "Create a key from the output of DUMP. A TTL of 0 means no expiry.";
    Rpop        "RPOP"        -2 (1 1 1) [WRITE | FAST] "none" "list" "list" "RW access delete" ELEMENTS "rpop" "<key> [<count>]" "Pop elements from the tail of a list.";
    Rpoplpush   "RPOPLPUSH"    3 (1 2 1) [WRITE | DENYOOM] "none" "list" "list" "RW access delete, RW insert" PLAIN "" "<source> <destination>" "Move the tail element of one list to the head of another and return it.";
    Rpush       "RPUSH"       -3 (1 1 1) [WRITE | FAST | DENYOOM] "none" "list" "list" "RW insert" PLAIN "rpush" "<key> <element> [<element> ...]" "Push elements onto the tail of a list and return its new length.";
    Rpushx      "RPUSHX"      -3 (1 1 1) [WRITE | FAST | DENYOOM] "none" "list" "list" "RW insert" PLAIN "rpush" "<key> <element> [<element> ...]" "Like RPUSH, but only if the list exists.";
    Sadd        "SADD"        -3 (1 1 1) [WRITE | FAST | DENYOOM] "none" "set" "set" "RW insert" PLAIN "sadd" "<key> <member> [<member> ...]" "Add members to a set and return how many are new.";
    Scan        "SCAN"        -2 () [READONLY | LOCAL | ALL_SHARDS] "cursor" "scan" "generic" "" KEYS_STEP "" "<cursor> [MATCH <pattern>] [COUNT <count>] [TYPE <type>]" "Return the next batch of keys and a new cursor. Cursor 0 starts and ends an iteration.";
    Scard       "SCARD"        2 (1 1 1) [READONLY | FAST | LOCAL] "none" "set" "set" "RO" PLAIN "" "<key>" "Return the number of members in a set.";
    Sdiff       "SDIFF"       -2 (1 -1 1) [READONLY] "none" "set" "set" "" SET "" "<key> [<key> ...]" "Return the members of the first set that are in none of the others.";
    Sdiffstore  "SDIFFSTORE"  -3 (1 -1 1) [WRITE | DENYOOM] "none" "set" "set" "OW update, RO access" PLAIN "sdiffstore" "<destination> <key> [<key> ...]" "Store the result of SDIFF and return its size.";
    Set         "SET"         -3 (1 1 1) [WRITE | DENYOOM] "none" "write" "string" "" OK "set" "<key> <value> [NX [WAIT <milliseconds>] | XX | IFEQ <value> | IFNE <value> | IFDEQ <digest> | IFDNE <digest> | IFSTAMP <stamp>] [GET] [EX <seconds> | PX <milliseconds> | EXAT <unix-seconds> | PXAT <unix-milliseconds> | KEEPTTL]" "Set a string value, optionally with a condition and a TTL.";
    Setbit      "SETBIT"       4 (1 1 1) [WRITE | DENYOOM] "none" "write" "bitmap" "" PLAIN "setbit" "<key> <offset> <bit>" "Set or clear one bit of a string and return its previous value.";
    Setex       "SETEX"        4 (1 1 1) [WRITE | DENYOOM] "none" "write" "string" "OW update" OK "set" "<key> <seconds> <value>" "Set a string value with a TTL in seconds.";
    Setnx       "SETNX"        3 (1 1 1) [WRITE | FAST | DENYOOM] "none" "write" "string" "OW insert" TRUTH "set" "<key> <value>" "Set a string value unless the key exists.";
    Setrange    "SETRANGE"     4 (1 1 1) [WRITE | DENYOOM | IDEMPOTENT] "none" "write" "string" "RW update" PLAIN "setrange" "<key> <offset> <value>" "Overwrite part of a string and return its new length.";
    Sinter      "SINTER"      -2 (1 -1 1) [READONLY] "none" "set" "set" "" SET "" "<key> [<key> ...]" "Return the intersection of sets.";
    Sintercard  "SINTERCARD"  -3 (count 1) [READONLY] "none" "set" "set" "" PLAIN "" "<numkeys> <key> [<key> ...] [LIMIT <limit>]" "Return the size of the intersection of sets.";
    Sinterstore "SINTERSTORE" -3 (1 -1 1) [WRITE | DENYOOM] "none" "set" "set" "RW update, RO access" PLAIN "sinterstore" "<destination> <key> [<key> ...]" "Store the intersection of sets and return its size.";
    Sismember   "SISMEMBER"    3 (1 1 1) [READONLY | FAST | LOCAL] "none" "set" "set" "RO" PLAIN "" "<key> <member>" "Check whether a set has a member.";
    Smembers    "SMEMBERS"     2 (1 1 1) [READONLY | LOCAL] "none" "set" "set" "" SET "" "<key>" "Return all members of a set.";
    Smismember  "SMISMEMBER"  -3 (1 1 1) [READONLY | FAST | LOCAL] "none" "set" "set" "" PLAIN "" "<key> <member> [<member> ...]" "Check for each member whether a set has it.";
    Smove       "SMOVE"        4 (1 2 1) [WRITE | FAST] "none" "set" "set" "RW access delete, RW insert" TRUTH "" "<source> <destination> <member>" "Move a member from one set to another. Return 1 if the source had it.";
    Sort        "SORT"        -2 (1 1 1 named SORTED) [WRITE | DENYOOM] "none" "keyspace" "generic dangerous list set sortedset" "" PLAIN "sortstore" "<key> [BY <pattern>] [LIMIT <offset> <count>] [GET <pattern>] ... [ASC|DESC] [ALPHA] [STORE <destination>]" "Sort the elements of a list, set or sorted set, and return or store them.";
    SortRo      "SORT_RO"     -2 (1 1 1 named SORTED_ONLY) [READONLY] "none" "keyspace" "generic dangerous list set sortedset" "" PLAIN "" "<key> [BY <pattern>] [LIMIT <offset> <count>] [GET <pattern>] ... [ASC|DESC] [ALPHA]" "Like SORT, without STORE.";
    Spop        "SPOP"        -2 (1 1 1) [WRITE | FAST] "none" "set" "set" "RW access delete" SOME_MEMBERS "spop" "<key> [<count>]" "Remove random members from a set and return them.";
    Srandmember "SRANDMEMBER" -2 (1 1 1) [READONLY | LOCAL] "none" "set" "set" "" PLAIN "" "<key> [<count>]" "Return random members of a set. A negative count allows repeats.";
    Srem        "SREM"        -3 (1 1 1) [WRITE | FAST | IDEMPOTENT] "none" "set" "set" "RW delete" PLAIN "srem" "<key> <member> [<member> ...]" "Remove members from a set and return how many existed.";
    Sscan       "SSCAN"       -3 (1 1 1) [READONLY | LOCAL] "none" "set" "set" "" SET_STEP "" "<key> <cursor> [MATCH <pattern>] [COUNT <count>]" "Return the next batch of a set's members and a new cursor.";
    Strlen      "STRLEN"       2 (1 1 1) [READONLY | FAST | LOCAL] "none" "read" "string" "RO" PLAIN "" "<key>" "Return the length of a string in bytes.";
    Substr      "SUBSTR"       4 (1 1 1) [READONLY | LOCAL] "none" "read" "string" "" PLAIN "" "<key> <start> <end>" "An older name of GETRANGE.";
    Sunion      "SUNION"      -2 (1 -1 1) [READONLY] "none" "set" "set" "" SET "" "<key> [<key> ...]" "Return the union of sets.";
    Sunionstore "SUNIONSTORE" -3 (1 -1 1) [WRITE | DENYOOM] "none" "set" "set" "OW update, RO access" PLAIN "sunionstore" "<destination> <key> [<key> ...]" "Store the union of sets and return its size.";
    Time        "TIME"         1 () [READONLY | FAST] "any" "server" "server" "" TIME "" "" "Return the server's clock as Unix seconds and microseconds.";
    Touch       "TOUCH"       -2 (1 -1 1) [READONLY | FAST | LOCAL] "sum" "read" "generic" "RO" PLAIN "" "<key> [<key> ...]" "Mark keys as recently used and return how many exist.";
    Ttl         "TTL"          2 (1 1 1) [READONLY | FAST | LOCAL] "none" "read" "generic" "" PLAIN "" "<key>" "Return a key's remaining TTL in seconds: -1 without a TTL, -2 if the key is missing.";
    Type        "TYPE"         2 (1 1 1) [READONLY | FAST | LOCAL] "none" "read" "generic" "RO" PLAIN "" "<key>" "Return the data type of a key, or none if it is missing.";
    Uncounted   "UNCOUNTED"   -3 (1 1 1) [READONLY | LOCAL] "none" "read" "string" "" PLAIN "" "<key> (GET | GETSTAMP | KEYSTAMP | EXISTS | PTTL | GETRANGE <start> <end>)" "Run a read of the key without counting a hit or a miss. Cache reads this way, and counts its own results.";
    Unlease     "UNLEASE"      2 () [WRITE | IDEMPOTENT | ALL_SHARDS] "sum" "keyspace" "server dangerous keyspace" "" PLAIN "" "<prefix>" "Invalidate the load leases of all keys with a prefix and return their number.";
    Unlink      "UNLINK"      -2 (1 -1 1) [WRITE | FAST | IDEMPOTENT] "sum" "keyspace" "generic" "RM delete" PLAIN "" "<key> [<key> ...]" "The same as DEL.";
    Xack        "XACK"        -4 (1 1 1) [WRITE | FAST | IDEMPOTENT] "none" "stream" "stream" "RW update" PLAIN "" "<key> <group> <id> [<id> ...]" "Acknowledge stream entries for a consumer group and return how many were pending.";
    Xackdel     "XACKDEL"     -6 (1 1 1) [WRITE | FAST] "none" "stream" "stream" "RW update delete" PLAIN "xdel" "<key> <group> [KEEPREF|DELREF|ACKED] IDS <numids> <id> [<id> ...]" "Acknowledge and delete stream entries. Each entry's reply is 1 (deleted), 2 (kept for another group) or -1 (not pending).";
    Xadd        "XADD"        -5 (1 1 1) [WRITE | FAST | DENYOOM] "none" "stream" "stream" "RW update" PLAIN "xadd" "<key> [NOMKSTREAM] [KEEPREF|DELREF|ACKED] [(MAXLEN|MINID) [=|~] <threshold> [LIMIT <count>]] (*|<id>) <field> <value> [<field> <value> ...]" "Add an entry to a stream and return its ID.";
    Xautoclaim  "XAUTOCLAIM"  -6 (1 1 1) [WRITE | FAST] "none" "stream" "stream" "RW delete" AUTOCLAIMED "" "<key> <group> <consumer> <min-idle-milliseconds> <start> [COUNT <count>] [JUSTID]" "Transfer the next idle pending entries to a consumer. Return a cursor, the entries and the IDs of deleted entries.";
    Xclaim      "XCLAIM"      -6 (1 1 1) [WRITE | FAST] "none" "stream" "stream" "RW update" CLAIMED "" "<key> <group> <consumer> <min-idle-milliseconds> <id> [<id> ...] [IDLE <milliseconds>] [TIME <unix-milliseconds>] [RETRYCOUNT <count>] [FORCE] [JUSTID] [LASTID <id>]" "Transfer the given pending entries to a consumer.";
    Xdel        "XDEL"        -3 (1 1 1) [WRITE | FAST | IDEMPOTENT] "none" "stream" "stream" "RW delete" PLAIN "xdel" "<key> <id> [<id> ...]" "Delete stream entries and return how many existed.";
    Xdelex      "XDELEX"      -5 (1 1 1) [WRITE | FAST] "none" "stream" "stream" "RW delete" PLAIN "xdel" "<key> [KEEPREF|DELREF|ACKED] IDS <numids> <id> [<id> ...]" "Delete stream entries. DELREF also removes them from pending lists, and ACKED keeps those that a group still needs. Each entry's reply is 1 (deleted), 2 (kept) or -1 (missing).";
    Xgroup      "XGROUP"      -2 (2 2 1) [WRITE] "none" "stream" "stream" "" OK "" "<subcommand> [<arg> ...]" "Manage consumer groups.";
    Xinfo       "XINFO"       -2 (2 2 1) [READONLY] "none" "stream" "stream" "" ABOUT_STREAM "" "<subcommand> [<arg> ...]" "Inspect streams, consumer groups and consumers.";
    Xlen        "XLEN"         2 (1 1 1) [READONLY | LOCAL | FAST] "none" "stream" "stream" "RO" PLAIN "" "<key>" "Return the number of entries in a stream.";
    Xpending    "XPENDING"    -3 (1 1 1) [READONLY] "none" "stream" "stream" "" PENDING "" "<key> <group> [[IDLE <milliseconds>] <start> <end> <count> [<consumer>]]" "Summarize or list the entries that a consumer group has not acknowledged.";
    Xrange      "XRANGE"      -4 (1 1 1) [READONLY | LOCAL] "none" "stream" "stream" "" RANGE "" "<key> <start> <end> [COUNT <count>]" "Return the stream entries in a range of IDs. - and + are the lowest and the highest ID.";
    Xread       "XREAD"       -4 (after STREAMS) [READONLY | BLOCKING] "none" "stream" "stream" "" READ "" "[COUNT <count>] [BLOCK <milliseconds>] STREAMS <key> [<key> ...] <id> [<id> ...]" "Read the entries after the given IDs, optionally blocking. The ID $ selects only new entries, and + the last entry.";
    Xreadgroup  "XREADGROUP"  -7 (after GROUP_STREAMS) [WRITE | BLOCKING] "none" "stream" "stream" "RO access" READ "" "GROUP <group> <consumer> [COUNT <count>] [BLOCK <milliseconds>] [CLAIM <min-idle-milliseconds>] [NOACK] STREAMS <key> [<key> ...] <id> [<id> ...]" "Read entries as a consumer of a group. The ID > selects entries that the group has not received yet.";
    Xrevrange   "XREVRANGE"   -4 (1 1 1) [READONLY | LOCAL] "none" "stream" "stream" "" RANGE "" "<key> <end> <start> [COUNT <count>]" "Like XRANGE, from the highest ID to the lowest.";
    Xsetid      "XSETID"      -3 (1 1 1) [WRITE | FAST | DENYOOM] "none" "stream" "stream" "RW update" OK "xsetid" "<key> <id> [ENTRIESADDED <count>] [MAXDELETEDID <id>]" "Set the last ID of a stream.";
    Xtrim       "XTRIM"       -4 (1 1 1) [WRITE] "none" "stream" "stream" "RW delete" PLAIN "" "<key> (MAXLEN|MINID) [=|~] <threshold> [LIMIT <count>] [KEEPREF|DELREF|ACKED]" "Delete the oldest entries of a stream and return their number.";
    Zadd        "ZADD"        -4 (1 1 1) [WRITE | FAST | DENYOOM] "none" "zset" "sorted-set" "RW update" SCORE "zadd" "<key> [NX|XX] [GT|LT] [CH] [INCR] <score> <member> [<score> <member> ...]" "Add members to a sorted set or update their scores. Return how many are new.";
    Zcard       "ZCARD"        2 (1 1 1) [READONLY | FAST | LOCAL] "none" "zset" "sorted-set" "RO" PLAIN "" "<key>" "Return the number of members in a sorted set.";
    Zcount      "ZCOUNT"       4 (1 1 1) [READONLY | FAST | LOCAL] "none" "zset" "sorted-set" "" PLAIN "" "<key> <min> <max>" "Count the members in a score range.";
    Zdiff       "ZDIFF"       -3 (count 1) [READONLY] "none" "zset" "sorted-set" "" MEMBERS_FLAT "" "<numkeys> <key> [<key> ...] [WITHSCORES]" "Return the members of the first sorted set that are in none of the others.";
    Zdiffstore  "ZDIFFSTORE"  -4 (1 1 1 count 2) [WRITE | DENYOOM | IDEMPOTENT] "none" "zset" "sorted-set" "OW update, RO access" PLAIN "zdiffstore" "<destination> <numkeys> <key> [<key> ...]" "Store the result of ZDIFF and return its size.";
    Zincrby     "ZINCRBY"      4 (1 1 1) [WRITE | FAST | DENYOOM] "none" "zset" "sorted-set" "" SCORE "zincr" "<key> <increment> <member>" "Add to a member's score and return the new score.";
    Zinter      "ZINTER"      -3 (count 1) [READONLY] "none" "zset" "sorted-set" "" MEMBERS "" "<numkeys> <key> [<key> ...] [WEIGHTS <weight> [<weight> ...]] [AGGREGATE (SUM|MIN|MAX)] [WITHSCORES]" "Return the intersection of sorted sets.";
    Zintercard  "ZINTERCARD"  -3 (count 1) [READONLY] "none" "zset" "sorted-set" "" PLAIN "" "<numkeys> <key> [<key> ...] [LIMIT <limit>]" "Return the size of the intersection of sorted sets.";
    Zinterstore "ZINTERSTORE" -4 (1 1 1 count 2) [WRITE | DENYOOM] "none" "zset" "sorted-set" "OW update, RO access" PLAIN "zinterstore" "<destination> <numkeys> <key> [<key> ...] [WEIGHTS <weight> [<weight> ...]] [AGGREGATE (SUM|MIN|MAX)]" "Store the intersection of sorted sets and return its size.";
    Zlexcount   "ZLEXCOUNT"    4 (1 1 1) [READONLY | FAST | LOCAL] "none" "zset" "sorted-set" "" PLAIN "" "<key> <min> <max>" "Count the members in a lexicographic range.";
    Zmpop       "ZMPOP"       -4 (count 1) [WRITE] "none" "zset" "sorted-set" "RW access delete" FIRST_MEMBERS "" "<numkeys> <key> [<key> ...] (MIN|MAX) [COUNT <count>]" "Pop members from the first non-empty sorted set, and return its key and the members with their scores.";
    Zmscore     "ZMSCORE"     -3 (1 1 1) [READONLY | FAST | LOCAL] "none" "zset" "sorted-set" "" SCORES "" "<key> <member> [<member> ...]" "Return the scores of several members.";
    Zpopmax     "ZPOPMAX"     -2 (1 1 1) [WRITE | FAST] "none" "zset" "sorted-set" "RW access delete" POPPED "zpopmax" "<key> [<count>]" "Pop the members with the highest scores.";
    Zpopmin     "ZPOPMIN"     -2 (1 1 1) [WRITE | FAST] "none" "zset" "sorted-set" "RW access delete" POPPED "zpopmin" "<key> [<count>]" "Pop the members with the lowest scores.";
    Zrandmember "ZRANDMEMBER" -2 (1 1 1) [READONLY | LOCAL] "none" "zset" "sorted-set" "" MEMBERS_FLAT "" "<key> [<count> [WITHSCORES]]" "Return random members of a sorted set. A negative count allows repeats.";
    Zrange      "ZRANGE"      -4 (1 1 1) [READONLY | LOCAL] "none" "zset" "sorted-set" "" MEMBERS "" "<key> <start> <stop> [BYSCORE|BYLEX] [REV] [LIMIT <offset> <count>] [WITHSCORES]" "Return the members in a range of ranks, scores or names. LIMIT needs BYSCORE or BYLEX.";
    Zrangebylex "ZRANGEBYLEX" -4 (1 1 1) [READONLY | LOCAL] "none" "zset" "sorted-set" "" PLAIN "" "<key> <min> <max> [LIMIT <offset> <count>]" "Return the members in a lexicographic range.";
    Zrangebyscore "ZRANGEBYSCORE" -4 (1 1 1) [READONLY | LOCAL] "none" "zset" "sorted-set" "" MEMBERS "" "<key> <min> <max> [WITHSCORES] [LIMIT <offset> <count>]" "Return the members in a score range.";
    Zrangestore "ZRANGESTORE" -5 (1 2 1) [WRITE | DENYOOM] "none" "zset" "sorted-set" "OW update, RO access" PLAIN "zrangestore" "<destination> <source> <start> <stop> [BYSCORE|BYLEX] [REV] [LIMIT <offset> <count>]" "Store the result of ZRANGE and return its size.";
    Zrank       "ZRANK"       -3 (1 1 1) [READONLY | FAST | LOCAL] "none" "zset" "sorted-set" "" RANK "" "<key> <member> [WITHSCORE]" "Return a member's rank, counted from the lowest score.";
    Zrem        "ZREM"        -3 (1 1 1) [WRITE | FAST | IDEMPOTENT] "none" "zset" "sorted-set" "RW delete" PLAIN "zrem" "<key> <member> [<member> ...]" "Remove members from a sorted set and return how many existed.";
    Zremrangebylex "ZREMRANGEBYLEX" 4 (1 1 1) [WRITE | IDEMPOTENT] "none" "zset" "sorted-set" "RW delete" PLAIN "zremrangebylex" "<key> <min> <max>" "Remove the members in a lexicographic range and return their number.";
    Zremrangebyrank "ZREMRANGEBYRANK" 4 (1 1 1) [WRITE] "none" "zset" "sorted-set" "RW delete" PLAIN "zremrangebyrank" "<key> <start> <stop>" "Remove the members in a range of ranks and return their number.";
    Zremrangebyscore "ZREMRANGEBYSCORE" 4 (1 1 1) [WRITE | IDEMPOTENT] "none" "zset" "sorted-set" "RW delete" PLAIN "zremrangebyscore" "<key> <min> <max>" "Remove the members in a score range and return their number.";
    Zrevrange   "ZREVRANGE"   -4 (1 1 1) [READONLY | LOCAL] "none" "zset" "sorted-set" "" MEMBERS "" "<key> <start> <stop> [WITHSCORES]" "Return the members in a range of ranks, highest score first.";
    Zrevrangebylex "ZREVRANGEBYLEX" -4 (1 1 1) [READONLY | LOCAL] "none" "zset" "sorted-set" "" PLAIN "" "<key> <max> <min> [LIMIT <offset> <count>]" "Like ZRANGEBYLEX, in descending order.";
    Zrevrangebyscore "ZREVRANGEBYSCORE" -4 (1 1 1) [READONLY | LOCAL] "none" "zset" "sorted-set" "" MEMBERS "" "<key> <max> <min> [WITHSCORES] [LIMIT <offset> <count>]" "Like ZRANGEBYSCORE, in descending order.";
    Zrevrank    "ZREVRANK"    -3 (1 1 1) [READONLY | FAST | LOCAL] "none" "zset" "sorted-set" "" RANK "" "<key> <member> [WITHSCORE]" "Return a member's rank, counted from the highest score.";
    Zscan       "ZSCAN"       -3 (1 1 1) [READONLY | LOCAL] "none" "zset" "sorted-set" "" ZSET_STEP "" "<key> <cursor> [MATCH <pattern>] [COUNT <count>] [NOSCORES]" "Return the next batch of a sorted set's members and scores, and a new cursor.";
    Zscore      "ZSCORE"       3 (1 1 1) [READONLY | FAST | LOCAL] "none" "zset" "sorted-set" "" SCORE "" "<key> <member>" "Return a member's score.";
    Zunion      "ZUNION"      -3 (count 1) [READONLY] "none" "zset" "sorted-set" "" MEMBERS "" "<numkeys> <key> [<key> ...] [WEIGHTS <weight> [<weight> ...]] [AGGREGATE (SUM|MIN|MAX)] [WITHSCORES]" "Return the union of sorted sets.";
    Zunionstore "ZUNIONSTORE" -4 (1 1 1 count 2) [WRITE | DENYOOM] "none" "zset" "sorted-set" "OW update, RO access" PLAIN "zunionstore" "<destination> <numkeys> <key> [<key> ...] [WEIGHTS <weight> [<weight> ...]] [AGGREGATE (SUM|MIN|MAX)]" "Store the union of sorted sets and return its size.";
}

/// A command that Python answers, or a subcommand (`CONFIG SET`).
pub struct Other {
    pub name: &'static str,
    pub arity: i32,
    pub keys: (i32, i32, i32),
    pub numkeys: usize,
    pub keys_after: Option<KeysAfter>,
    /// Redis' words for them, and `always`: subscribers may give it, too; `at_once`: MULTI does not queue it; `nomonitor`: MONITOR does not show it.
    pub flags: &'static str,
    /// As in `Spec`; empty: that of the command.
    pub group: &'static str,
    pub access: &'static str,
    pub syntax: &'static str,
    pub summary: &'static str,
}

macro_rules! others {
    ($($name:literal $arity:literal $keys:tt $flags:literal $group:literal $access:literal $syntax:literal $summary:literal;)*) => {
        /// Sorted by name. Some are in `COMMANDS`, too: the gateway answers them itself.
        pub const OTHERS: &[Other] = &[$(Other {
            name: $name, arity: $arity, keys: keys!(fixed $keys), numkeys: keys!(count $keys), keys_after: keys!(after $keys), flags: $flags, group: $group,
            access: $access, syntax: $syntax, summary: $summary,
        }),*];
    };
}

others! {
    "ACL" -2 () "loading nomonitor noscript stale" "server" "" "<subcommand> [<arg> ...]" "Manage users and their permissions.";
    "ACL CAT" -2 () "loading noscript stale" "" "" "[<category>]" "List the command categories, or the commands in one.";
    "ACL DELUSER" -3 () "admin loading noscript stale" "" "" "<username> [<username> ...]" "Delete users and close their connections.";
    "ACL DRYRUN" -4 () "admin loading noscript stale" "" "" "<username> <command> [<arg> ...]" "Check whether a user may run a command, without running it.";
    "ACL GENPASS" -2 () "loading noscript stale" "" "" "[<bits>]" "Return a random hexadecimal password, by default of 256 bits.";
    "ACL GETUSER" 3 () "admin loading noscript stale" "" "" "<username>" "Return a user's permissions.";
    "ACL LIST" 2 () "admin loading noscript stale" "" "" "" "List the users in the format of an ACL file.";
    "ACL LOAD" 2 () "admin loading noscript stale" "" "" "" "Replace the users with those in the ACL file.";
    "ACL LOG" -2 () "admin loading noscript stale" "" "" "[<count> | RESET]" "Return or clear the log of denied commands and failed logins.";
    "ACL SAVE" 2 () "admin loading noscript stale" "" "" "" "Write the users to the ACL file.";
    "ACL SETUSER" -3 () "admin loading noscript stale" "" "" "<username> [<rule> ...]" "Create or change a user.";
    "ACL USERS" 2 () "admin loading noscript stale" "" "" "" "List the user names.";
    "ACL WHOAMI" 2 () "loading noscript stale" "" "" "" "Return this connection's user name.";
    "ASKING" 1 () "fast" "cluster connection" "" "" "With --resp-cluster, do nothing: the server never replies ASK.";
    "AUTH" -2 () "allow_busy fast loading no_auth nomonitor noscript stale" "connection" "" "[<username>] <password>" "Authenticate this connection.";
    "BGREWRITEAOF" 1 () "admin no_async_loading noscript" "server" "" "" "Start a snapshot, after which older segments of the append-only file are deleted.";
    "BGSAVE" -1 () "admin no_async_loading noscript" "server" "" "[SCHEDULE]" "Start a snapshot in the background.";
    "CLIENT" -2 () "admin loading noscript stale" "connection" "" "<subcommand> [<arg> ...]" "Inspect and manage connections.";
    "CLIENT CACHING" 3 () "loading noscript stale" "" "" "(YES|NO)" "Choose whether the keys of the next command are tracked.";
    "CLIENT GETNAME" 2 () "loading noscript stale" "" "" "" "Return this connection's name.";
    "CLIENT GETREDIR" 2 () "loading noscript stale" "" "" "" "Return the ID of the client that receives this connection's invalidations.";
    "CLIENT ID" 2 () "loading noscript stale" "" "" "" "Return this connection's ID.";
    "CLIENT INFO" 2 () "loading noscript stale" "" "" "" "Describe this connection in the format of CLIENT LIST.";
    "CLIENT KILL" -3 () "admin loading noscript stale" "" "" "(<ip:port> | (ID <id> [<id> ...] | TYPE <type> | ADDR <ip:port> | LADDR <ip:port> | IP <ip> | USER <username> | NAME <name> | LIB-NAME <name> | LIB-VER <version> | DB <db> | IDLE <seconds> | MAXAGE <seconds> | SKIPME (YES|NO)) ...)" "Close the connections that match all filters.";
    "CLIENT LIST" -2 () "admin loading noscript stale" "" "" "[ID <id> [<id> ...] | TYPE <type> | ADDR <ip:port> | LADDR <ip:port> | IP <ip> | USER <username> | NAME <name> | LIB-NAME <name> | LIB-VER <version> | DB <db> | IDLE <seconds> | MAXAGE <seconds> | SKIPME (YES|NO)] ..." "List the connections.";
    "CLIENT NO-EVICT" 3 () "admin loading noscript stale" "" "" "(ON|OFF)" "Keep this connection open when clients use too much memory.";
    "CLIENT NO-TOUCH" 3 () "loading noscript stale" "" "" "(ON|OFF)" "Accepted for compatibility. It has no effect.";
    "CLIENT PAUSE" -3 () "admin loading noscript stale" "" "" "<milliseconds> [WRITE|ALL]" "Delay all commands, or all writes, for a time.";
    "CLIENT REPLY" 3 () "loading noscript stale" "" "" "(ON|OFF|SKIP)" "Choose whether this connection gets replies.";
    "CLIENT SETINFO" 4 () "loading noscript stale" "" "" "(LIB-NAME|LIB-VER) <value>" "Record the name or version of this connection's client library.";
    "CLIENT SETNAME" 3 () "loading noscript stale" "" "" "<name>" "Set this connection's name.";
    "CLIENT SHM" 3 () "loading noscript stale no_auth" "" "" "<reader-version>" "Ask for a permit to read this host's shared memory. libshmcache sends it.";
    "CLIENT TRACKING" -3 () "loading noscript stale" "" "" "(ON|OFF) [REDIRECT <id>] [PREFIX <prefix>] ... [BCAST] [OPTIN] [OPTOUT] [NOLOOP]" "Turn invalidation messages for client-side caching on or off.";
    "CLIENT TRACKINGINFO" 2 () "loading noscript stale" "" "" "" "Return this connection's tracking settings.";
    "CLIENT UNBLOCK" -3 () "admin loading noscript stale" "" "" "<id> [TIMEOUT|ERROR]" "Interrupt another connection's blocking command.";
    "CLIENT UNPAUSE" 2 () "admin loading noscript stale" "" "" "" "End a CLIENT PAUSE early.";
    "CLUSTER" -2 () "loading stale" "cluster" "" "<subcommand> [<arg> ...]" "Describe the cluster. Without --resp-cluster, the instance appears as one node that owns all hash slots.";
    "CLUSTER ADDSLOTS" -3 () "admin no_async_loading stale" "" "" "<slot> [<slot> ...]" "Always fails: use `shmcache cluster`.";
    "CLUSTER ADDSLOTSRANGE" -4 () "admin no_async_loading stale" "" "" "<start> <end> [<start> <end> ...]" "Always fails: use `shmcache cluster`.";
    "CLUSTER BUMPEPOCH" 2 () "admin no_async_loading stale" "" "" "" "Always fails: use `shmcache cluster`.";
    "CLUSTER COUNT-FAILURE-REPORTS" 3 () "admin stale" "" "" "<node>" "Always fails: use `shmcache cluster`.";
    "CLUSTER COUNTKEYSINSLOT" 3 () "stale" "" "" "<slot>" "Count the keys in a hash slot, by scanning its shard.";
    "CLUSTER DELSLOTS" -3 () "admin no_async_loading stale" "" "" "<slot> [<slot> ...]" "Always fails: use `shmcache cluster`.";
    "CLUSTER DELSLOTSRANGE" -4 () "admin no_async_loading stale" "" "" "<start> <end> [<start> <end> ...]" "Always fails: use `shmcache cluster`.";
    "CLUSTER FAILOVER" -2 () "admin no_async_loading stale" "" "" "[FORCE|TAKEOVER]" "Always fails: use `shmcache cluster`.";
    "CLUSTER FLUSHSLOTS" 2 () "admin no_async_loading stale" "" "" "" "Always fails: use `shmcache cluster`.";
    "CLUSTER FORGET" 3 () "admin no_async_loading stale" "" "" "<node>" "Always fails: use `shmcache cluster`.";
    "CLUSTER GETKEYSINSLOT" 4 () "stale" "" "" "<slot> <count>" "Return keys of a hash slot, by scanning its shard.";
    "CLUSTER INFO" 2 () "stale" "" "" "" "Return the state of the cluster.";
    "CLUSTER KEYSLOT" 3 () "stale" "" "" "<key>" "Return the hash slot of a key.";
    "CLUSTER LINKS" 2 () "stale" "" "" "" "Always fails: use `shmcache cluster`.";
    "CLUSTER MEET" -4 () "admin no_async_loading stale" "" "" "<ip> <port> [<bus-port>]" "Always fails: use `shmcache cluster`.";
    "CLUSTER MYID" 2 () "stale" "" "" "" "Return this node's ID.";
    "CLUSTER MYSHARDID" 2 () "stale" "" "" "" "Return the ID of this node's replica set.";
    "CLUSTER NODES" 2 () "stale" "" "" "" "Describe each node as a line of text.";
    "CLUSTER REPLICAS" 3 () "admin stale" "" "" "<node>" "With --resp-cluster, describe the replicas of a primary as CLUSTER NODES does.";
    "CLUSTER REPLICATE" 3 () "admin no_async_loading stale" "" "" "<node>" "Always fails: use `shmcache cluster`.";
    "CLUSTER RESET" -2 () "admin noscript stale" "" "" "[HARD|SOFT]" "Always fails: use `shmcache cluster`.";
    "CLUSTER SAVECONFIG" 2 () "admin no_async_loading stale" "" "" "" "Always fails: use `shmcache cluster`.";
    "CLUSTER SET-CONFIG-EPOCH" 3 () "admin no_async_loading stale" "" "" "<epoch>" "Always fails: use `shmcache cluster`.";
    "CLUSTER SETSLOT" -4 () "admin no_async_loading stale" "" "" "<slot> <state> [<node>]" "Always fails: use `shmcache cluster`.";
    "CLUSTER SHARDS" 2 () "stale" "" "" "" "Return the hash slots and the nodes of each replica set.";
    "CLUSTER SLAVES" 3 () "admin stale" "" "" "<node>" "An older name of CLUSTER REPLICAS.";
    "CLUSTER SLOTS" 2 () "stale" "" "" "" "Like CLUSTER SHARDS, in the older reply format.";
    "COMMAND" -1 () "loading stale" "server connection" "" "[<subcommand> [<arg> ...]]" "Describe the commands. Without a subcommand, return COMMAND INFO for all of them.";
    "COMMAND COUNT" 2 () "loading stale" "" "" "" "Return the number of commands.";
    "COMMAND DOCS" -2 () "loading stale" "" "" "[<command> ...]" "Return the summary and group of commands.";
    "COMMAND GETKEYS" -4 () "loading stale" "" "" "<command> <arg> [<arg> ...]" "Return the keys among a command's arguments.";
    "COMMAND GETKEYSANDFLAGS" -4 () "loading stale" "" "" "<command> <arg> [<arg> ...]" "Like COMMAND GETKEYS, with the way in which each key is accessed.";
    "COMMAND INFO" -2 () "loading stale" "" "" "[<command> ...]" "Return the arity, flags and key positions of commands.";
    "COMMAND LIST" -2 () "loading stale" "" "" "[FILTERBY (MODULE <module> | ACLCAT <category> | PATTERN <pattern>)]" "List the command names.";
    "COMMANDLOG" -2 () "admin loading stale" "server" "" "<subcommand> [<arg> ...]" "Inspect the log of slow commands as in Valkey.";
    "COMMANDLOG GET" 4 () "admin loading stale" "" "" "<count> SLOW" "The same as SLOWLOG GET.";
    "COMMANDLOG LEN" 3 () "admin loading stale" "" "" "SLOW" "The same as SLOWLOG LEN.";
    "COMMANDLOG RESET" 3 () "admin loading stale" "" "" "SLOW" "The same as SLOWLOG RESET.";
    "CONFIG" -2 () "admin loading nomonitor noscript stale" "server" "" "<subcommand> [<arg> ...]" "Read and change options at run time.";
    "CONFIG GET" -3 () "admin loading noscript stale" "" "" "<pattern> [<pattern> ...]" "Return the options that match glob patterns, with their values.";
    "CONFIG RESETSTAT" 2 () "admin loading noscript stale" "" "" "" "Reset the statistics that INFO reports.";
    "CONFIG REWRITE" 2 () "admin loading noscript stale" "" "" "" "Always fails: the server does not write its configuration file.";
    "CONFIG SET" -4 () "admin loading noscript stale" "" "" "<option> <value> [<option> <value> ...]" "Change options. If one value is invalid, none is changed.";
    "DEBUG" -2 () "admin loading noscript stale" "server" "" "(SLEEP <seconds> | OBJECT <key> | PROTOCOL <type> | ERROR <text> | DIGEST | HELP | <other> [<arg> ...])" "Support test suites. DEBUG HELP lists the other subcommands, such as RELOAD and SET-ACTIVE-EXPIRE, which do nothing.";
    "DISCARD" 1 () "allow_busy at_once fast loading noscript stale" "transactions" "" "" "Cancel the transaction and stop watching keys.";
    "ECHO" 2 () "fast loading stale" "connection" "" "<message>" "Return the message.";
    "EVAL" -3 (count 2) "noscript write" "scripting" "" "<script> <numkeys> [<key> ...] [<arg> ...]" "Run a Lua script atomically.";
    "EVALSHA" -3 (count 2) "noscript write" "scripting" "" "<sha1> <numkeys> [<key> ...] [<arg> ...]" "Run a cached Lua script, identified by the SHA-1 of its source.";
    "EVALSHA_RO" -3 (count 2) "noscript readonly" "scripting" "" "<sha1> <numkeys> [<key> ...] [<arg> ...]" "Like EVALSHA, but the script may not write.";
    "EVAL_RO" -3 (count 2) "noscript readonly" "scripting" "" "<script> <numkeys> [<key> ...] [<arg> ...]" "Like EVAL, but the script may not write.";
    "EXEC" 1 () "at_once loading noscript skip_slowlog stale" "transactions" "" "" "Execute the queued commands atomically. Return nil if a watched key has changed.";
    "FAILOVER" -1 () "admin noscript stale" "server" "" "[<arg> ...]" "Always fails. In a cluster, use SENTINEL FAILOVER.";
    "FCALL" -3 (count 2) "noscript write" "scripting" "" "<function> <numkeys> [<key> ...] [<arg> ...]" "Call a function of a Lua library atomically.";
    "FCALL_RO" -3 (count 2) "noscript readonly" "scripting" "" "<function> <numkeys> [<key> ...] [<arg> ...]" "Like FCALL, for functions with the no-writes flag.";
    "FUNCTION" -2 () "noscript write" "scripting" "" "<subcommand> [<arg> ...]" "Manage Lua function libraries.";
    "FUNCTION DELETE" 3 () "noscript write" "" "" "<library>" "Delete a library.";
    "FUNCTION DUMP" 2 () "noscript" "" "" "" "Serialize all libraries for FUNCTION RESTORE.";
    "FUNCTION FLUSH" -2 () "noscript write" "" "" "[ASYNC|SYNC]" "Delete all libraries.";
    "FUNCTION KILL" 2 () "allow_busy noscript" "" "" "" "Abort the running function.";
    "FUNCTION LIST" -2 () "noscript" "" "" "[LIBRARYNAME <pattern>] [WITHCODE]" "List the libraries and their functions.";
    "FUNCTION LOAD" -3 () "denyoom noscript write" "" "" "[REPLACE] <code>" "Create a library from Lua source.";
    "FUNCTION RESTORE" -3 () "denyoom noscript write" "" "" "<payload> [FLUSH|APPEND|REPLACE]" "Load libraries from the output of FUNCTION DUMP.";
    "FUNCTION STATS" 2 () "allow_busy noscript" "" "" "" "Return the number of libraries and functions, and the running function.";
    "HELLO" -1 () "allow_busy fast loading no_auth nomonitor noscript stale" "connection" "" "[(2|3) [AUTH <username> <password>] [SETNAME <name>]]" "Choose RESP2 or RESP3, optionally authenticate, and return the server's properties.";
    "HOTKEYS" -2 () "admin noscript" "server" "" "<subcommand> [<arg> ...]" "Find the keys that are used most.";
    "HOTKEYS GET" 2 () "admin noscript" "" "" "" "Return the results of the current or latest tracking session.";
    "HOTKEYS RESET" 2 () "admin noscript" "" "" "" "Discard the results of a stopped session.";
    "HOTKEYS START" -5 () "admin noscript" "" "" "METRICS 1 CPU [COUNT <count>] [DURATION <seconds>] [SAMPLE <ratio>]" "Start a tracking session.";
    "HOTKEYS STOP" 2 () "admin noscript" "" "" "" "Stop the session and keep its results.";
    "INFO" -1 () "loading stale" "server dangerous" "" "[<section> ...]" "Return the server's state and counters as text.";
    "LASTSAVE" 1 () "fast loading stale" "server admin dangerous" "" "" "Return the Unix time at which the latest snapshot finished.";
    "LATENCY" -2 () "admin loading noscript stale" "server" "" "<subcommand> [<arg> ...]" "Inspect latency spikes and histograms.";
    "LATENCY DOCTOR" 2 () "admin loading noscript stale" "" "" "" "Return a text report on latency spikes.";
    "LATENCY GRAPH" 3 () "admin loading noscript stale" "" "" "<event>" "Draw an event's latency spikes as text.";
    "LATENCY HISTOGRAM" -2 () "admin loading noscript stale" "" "" "[<command> ...]" "Return latency histograms of commands.";
    "LATENCY HISTORY" 3 () "admin loading noscript stale" "" "" "<event>" "Return an event's worst latency for each second that had a spike.";
    "LATENCY LATEST" 2 () "admin loading noscript stale" "" "" "" "Return each event's latest and worst spike that reached latency-monitor-threshold.";
    "LATENCY RESET" -2 () "admin loading noscript stale" "" "" "[<event> ...]" "Clear the recorded spikes.";
    "LOLWUT" -1 () "fast readonly" "server" "" "[<arg> ...]" "Return the version. Arguments are ignored.";
    "MEMORY" -2 (2 2 1) "readonly" "server" "" "<subcommand> [<arg> ...]" "Inspect memory use.";
    "MEMORY DOCTOR" 2 () "" "" "" "" "Return a fixed text that refers to shmcache doctor.";
    "MEMORY MALLOC-STATS" 2 () "" "" "" "" "Return a fixed text that refers to MEMORY STATS.";
    "MEMORY PURGE" 2 () "" "" "" "" "Accepted for compatibility. It has no effect.";
    "MEMORY STATS" 2 () "" "" "" "" "Return a breakdown of memory use.";
    "MEMORY USAGE" -3 (2 2 1) "readonly" "" "RO" "<key> [SAMPLES <count>]" "Return the number of bytes that a key uses.";
    "MIGRATE" -6 (3 3 1 after MIGRATED) "write" "generic dangerous" "RW access delete" "<host> <port> <key> <db> <milliseconds> [COPY] [REPLACE] [AUTH <password> | AUTH2 <username> <password>] [KEYS <key> [<key> ...]]" "Move keys to another server. With KEYS, the first key argument must be empty.";
    "MODULE" -2 () "admin noscript" "server" "" "<subcommand> [<arg> ...]" "Redis modules are not supported.";
    "MODULE LIST" 2 () "admin noscript" "" "" "" "Return an empty list.";
    "MODULE LOAD" -3 () "admin no_async_loading noscript" "" "" "<path> [<arg> ...]" "Always fails: modules are not supported.";
    "MODULE LOADEX" -3 () "admin no_async_loading noscript" "" "" "<path> [<option> ...]" "Always fails: modules are not supported.";
    "MODULE UNLOAD" 3 () "admin no_async_loading noscript" "" "" "<name>" "Always fails: modules are not supported.";
    "MONITOR" 1 () "admin loading nomonitor noscript stale" "server" "" "" "Stream the commands that Redis clients send.";
    "MULTI" 1 () "allow_busy at_once fast loading noscript stale" "transactions" "" "" "Start a transaction: queue the following commands until EXEC.";
    "OBJECT ENCODING" 3 (2 2 1) "readonly" "" "RO" "<key>" "Return Redis' name for the way a value is stored.";
    "OBJECT FREQ" 3 (2 2 1) "readonly" "" "RO" "<key>" "Return a key's access counter. It needs an LFU eviction policy or allkeys-density.";
    "OBJECT IDLETIME" 3 (2 2 1) "readonly" "" "RO" "<key>" "Estimate the seconds since a key was last used. It fails with an LFU eviction policy.";
    "OBJECT REFCOUNT" 3 (2 2 1) "readonly" "" "RO" "<key>" "Return 1 for any key that exists.";
    "PING" -1 () "always fast" "connection" "" "[<message>]" "Return PONG, or the message.";
    "PSUBSCRIBE" -2 () "always loading noscript pubsub stale" "pubsub" "" "<pattern> [<pattern> ...]" "Subscribe to the channels that match glob patterns.";
    "PUBLISH" 3 () "fast loading pubsub stale" "pubsub" "" "<channel> <message>" "Send a message to the subscribers of a channel.";
    "PUBSUB" -2 () "loading pubsub stale" "pubsub" "" "<subcommand> [<arg> ...]" "Inspect channels and subscriptions.";
    "PUBSUB CHANNELS" -2 () "loading pubsub stale" "" "" "[<pattern>]" "List the channels that have subscribers.";
    "PUBSUB NUMPAT" 2 () "loading pubsub stale" "" "" "" "Return the number of subscribed patterns.";
    "PUBSUB NUMSUB" -2 () "loading pubsub stale" "" "" "[<channel> ...]" "Return the number of subscribers of each channel.";
    "PUBSUB SHARDCHANNELS" -2 () "loading pubsub stale" "" "" "[<pattern>]" "List the shard channels that have subscribers.";
    "PUBSUB SHARDNUMSUB" -2 () "loading pubsub stale" "" "" "[<channel> ...]" "Return the number of subscribers of each shard channel.";
    "PUNSUBSCRIBE" -1 () "always loading noscript pubsub stale" "pubsub" "" "[<pattern> ...]" "Unsubscribe from the given patterns, or from all.";
    "QUIT" -1 () "allow_busy always at_once fast loading no_auth noscript stale" "connection" "" "" "Close this connection.";
    "READONLY" 1 () "fast loading stale" "cluster connection" "" "" "In a cluster, accept stale reads on this connection: a replica neither redirects them nor closes it at a failover.";
    "READWRITE" 1 () "fast loading stale" "cluster connection" "" "" "In a cluster, undo READONLY.";
    "REPLCONF" -1 () "admin allow_busy loading noscript stale" "server" "" "[<option> <value>] ..." "Prepare this connection for SYNC. The options are rdb-only, rdb-filter-only and capa.";
    "REPLICAOF" 3 () "admin no_async_loading no_multi noscript stale" "server" "" "(<host> <port> | NO ONE)" "Make this instance a replica of another, or promote it to a primary.";
    "RESET" 1 () "allow_busy always at_once fast loading no_auth noscript stale" "connection" "" "" "Return this connection to its initial state.";
    "ROLE" 1 () "fast loading noscript stale" "server admin dangerous" "" "" "Return the replication role, with the primary or the replicas.";
    "SAVE" 1 () "admin no_async_loading no_multi noscript" "server" "" "" "Take a snapshot and wait until it is on disk.";
    "SCRIPT" -2 () "all_shards idempotent noscript readonly" "scripting" "" "<subcommand> [<arg> ...]" "Manage the cache of Lua scripts.";
    "SCRIPT DEBUG" 3 () "noscript" "" "" "(YES|SYNC|NO)" "Only NO is accepted: there is no Lua debugger.";
    "SCRIPT EXISTS" -3 () "noscript" "" "" "<sha1> [<sha1> ...]" "Check which scripts are cached.";
    "SCRIPT FLUSH" -2 () "noscript" "" "" "[ASYNC|SYNC]" "Empty the script cache.";
    "SCRIPT KILL" 2 () "allow_busy noscript" "" "" "" "Abort the running script.";
    "SCRIPT LOAD" 3 () "noscript stale" "" "" "<script>" "Cache a script and return its SHA-1.";
    "SELECT" 2 () "fast loading stale" "connection" "" "<db>" "Switch this connection to a database, from 0 to 15.";
    "SENTINEL" -2 () "admin loading noscript stale" "server" "" "<subcommand> [<arg> ...]" "In a cluster, find the primary and the replicas as with Redis Sentinel.";
    "SENTINEL CKQUORUM" 3 () "admin loading noscript stale" "" "" "<set>" "Check that the set takes writes and could fail over.";
    "SENTINEL FAILOVER" 3 () "admin loading noscript stale" "" "" "<set>" "Start a planned failover to the standby.";
    "SENTINEL GET-MASTER-ADDR-BY-NAME" 3 () "admin loading noscript stale" "" "" "<set>" "Return the host and Redis port of the primary.";
    "SENTINEL MASTER" 3 () "admin loading noscript stale" "" "" "<set>" "Describe the primary.";
    "SENTINEL MASTERS" 2 () "admin loading noscript stale" "" "" "" "Describe the primary of this node's set, in a list.";
    "SENTINEL MYID" 2 () "admin loading noscript stale" "" "" "" "Return this node's Sentinel ID.";
    "SENTINEL REPLICAS" 3 () "admin loading noscript stale" "" "" "<set>" "Describe the replicas.";
    "SENTINEL SENTINELS" 3 () "admin loading noscript stale" "" "" "<set>" "Describe the other nodes of the set as Sentinels.";
    "SENTINEL SLAVES" 3 () "admin loading noscript stale" "" "" "<set>" "An older name of SENTINEL REPLICAS.";
    "SHUTDOWN" -1 () "admin allow_busy loading no_multi noscript stale" "server" "" "[NOSAVE|SAVE] [NOW] [FORCE] [ABORT]" "Stop the whole instance gracefully. SAVE takes a snapshot first.";
    "SLAVEOF" 3 () "admin no_async_loading no_multi noscript stale" "server" "" "(<host> <port> | NO ONE)" "An older name of REPLICAOF.";
    "SLOWLOG" -2 () "admin loading stale" "server" "" "<subcommand> [<arg> ...]" "Inspect the log of slow commands.";
    "SLOWLOG GET" -2 () "admin loading stale" "" "" "[<count>]" "Return the latest slow commands: 10 by default, all for -1.";
    "SLOWLOG LEN" 2 () "admin loading stale" "" "" "" "Return the number of entries in the slow log.";
    "SLOWLOG RESET" 2 () "admin loading stale" "" "" "" "Clear the slow log.";
    "SPUBLISH" 3 () "fast loading pubsub stale" "pubsub" "" "<channel> <message>" "Send a message to the subscribers of a shard channel.";
    "SSUBSCRIBE" -2 () "always loading noscript pubsub stale" "pubsub" "" "<channel> [<channel> ...]" "Subscribe to shard channels.";
    "SUBSCRIBE" -2 () "always loading noscript pubsub stale" "pubsub" "" "<channel> [<channel> ...]" "Subscribe to channels.";
    "SUNSUBSCRIBE" -1 () "always loading noscript pubsub stale" "pubsub" "" "[<channel> ...]" "Unsubscribe from the given shard channels, or from all.";
    "SWAPDB" 3 () "fast write" "server dangerous keyspace" "" "<db1> <db2>" "Swap the keys of two databases.";
    "SYNC" 1 () "admin no_async_loading no_multi noscript" "server" "" "" "Return all data as an RDB file, and close the connection.";
    "TIME" 1 () "fast loading stale" "server" "" "" "Return the server's clock as Unix seconds and microseconds.";
    "UNSUBSCRIBE" -1 () "always loading noscript pubsub stale" "pubsub" "" "[<channel> ...]" "Unsubscribe from the given channels, or from all.";
    "UNWATCH" 1 () "allow_busy fast loading noscript stale" "transactions" "" "" "Stop watching all keys.";
    "WAIT" 3 () "noscript" "generic connection" "" "<numreplicas> <milliseconds>" "Wait until enough replicas have all earlier writes, and return how many do.";
    "WAITAOF" 4 () "noscript" "server" "" "<numlocal> <numreplicas> <milliseconds>" "Wait until all earlier writes are fsynced to the append-only file, here and on enough replicas.";
    "WATCH" -2 (1 -1 1) "allow_busy at_once fast loading noscript stale" "transactions" "RO" "<key> [<key> ...]" "Make the next EXEC fail if one of the keys changes first.";
    "XGROUP CREATE" -5 (2 2 1) "denyoom write" "" "RW insert" "<key> <group> (<id>|$) [MKSTREAM] [ENTRIESREAD <count>]" "Create a consumer group that reads the entries after an ID.";
    "XGROUP CREATECONSUMER" 5 (2 2 1) "denyoom write" "" "RW insert" "<key> <group> <consumer>" "Add a consumer to a group.";
    "XGROUP DELCONSUMER" 5 (2 2 1) "write" "" "RW delete" "<key> <group> <consumer>" "Remove a consumer from a group and forget its pending entries.";
    "XGROUP DESTROY" 4 (2 2 1) "write" "" "RW delete" "<key> <group>" "Delete a consumer group.";
    "XGROUP SETID" -5 (2 2 1) "write" "" "RW update" "<key> <group> (<id>|$) [ENTRIESREAD <count>]" "Set the ID after which a consumer group continues.";
    "XINFO CONSUMERS" 4 (2 2 1) "readonly" "" "RO access" "<key> <group>" "Describe the consumers of a group.";
    "XINFO GROUPS" 3 (2 2 1) "readonly" "" "RO access" "<key>" "Describe the consumer groups of a stream.";
    "XINFO STREAM" -3 (2 2 1) "readonly" "" "RO access" "<key> [FULL [COUNT <count>]]" "Describe a stream.";
}

/// Places of the table by name: a power of two, four times the commands or more, so that a name is found at the first look mostly.
pub const PLACES: usize = 1024;

/// The number of each command plus one, by the hash of its name; one whose place is taken has the next that is free. 0 is a free place.
static BY_NAME: [u16; PLACES] = {
    assert!(COMMANDS.len() * 4 <= PLACES);
    let mut places = [0; PLACES];
    let mut number = 0;
    while number < COMMANDS.len() {
        let mut at = place_of(COMMANDS[number].name.as_bytes());
        while places[at] != 0 {
            at = (at + 1) % PLACES;
        }
        places[at] = number as u16 + 1;
        number += 1;
    }
    places
};

/// FNV-1a (Fowler, Noll and Vo) of a name, letters in either case alike.
#[inline]
pub const fn place_of(name: &[u8]) -> usize {
    let mut hash: u32 = 0x811c_9dc5;
    let mut at = 0;
    while at < name.len() {
        hash = (hash ^ (name[at] & !0x20) as u32).wrapping_mul(0x0100_0193);
        at += 1;
    }
    (hash ^ hash >> 16) as usize % PLACES
}

/// The row of a command by its name in any case.
#[inline]
pub fn find(name: &[u8]) -> Option<&'static Spec> {
    if name.len() > NAME_MAX {
        return None;
    }
    let mut at = place_of(name);
    loop {
        let spec = &COMMANDS[(BY_NAME[at] as usize).checked_sub(1)?];
        if spec.name.as_bytes().eq_ignore_ascii_case(name) {
            return Some(spec);
        }
        at = (at + 1) % PLACES;
    }
}

/// No name is longer, bytes; a test holds the table to it.
const NAME_MAX: usize = 24;

impl Spec {
    /// Whether the command, or its subcommand, is refused at the memory limit.
    #[inline]
    pub fn denies_oom(&self, args: &[&[u8]]) -> bool {
        let creates = |word: &&[u8]| word.eq_ignore_ascii_case(b"CREATE") || word.eq_ignore_ascii_case(b"CREATECONSUMER");
        self.flags & DENYOOM != 0 || self.command == Command::Xgroup && args.get(1).is_some_and(creates)
    }

    #[inline]
    pub fn arity_fits(&self, arguments: usize) -> bool {
        arity_fits(self.arity, arguments)
    }
}

#[inline]
pub fn arity_fits(arity: i32, arguments: usize) -> bool {
    arguments == arity as usize || arity < 0 && arguments >= arity.unsigned_abs() as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_sorted_and_found_in_any_case() {
        assert!(COMMANDS.windows(2).all(|pair| pair[0].name < pair[1].name));
        for (number, spec) in COMMANDS.iter().enumerate() {
            assert_eq!(spec.command as usize, number);
            assert!(spec.name.len() <= NAME_MAX);
            assert_eq!(
                find(spec.name.to_lowercase().as_bytes()).map(|found| found.name),
                Some(spec.name)
            );
            assert_ne!(
                spec.flags & WRITE != 0,
                spec.flags & READONLY != 0,
                "{} writes or reads",
                spec.name
            );
        }
        assert!(find(b"NOSUCH").is_none());
        assert!(OTHERS.windows(2).all(|pair| pair[0].name < pair[1].name));
    }
}
