//! The command table: the one place where commands are described. The executor, the clients, the router, the command line and the reference
//! pages are driven by it; `_engine.COMMANDS` exports it to Python.

use super::events::{event, same};
use super::keys::{self, KeysAfter, NamedKeys};
use super::reply_types::{self, Reply};

pub const WRITE: u32 = 1;
pub const READONLY: u32 = 2;
pub const FAST: u32 = 4;
/// Refused at the memory limit, as in Redis; other commands may use the reserve (`owner/admission.rs`).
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
    /// Position of the argument that says how many keys follow it; 0: there is none.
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
    ($($id:ident $name:literal $arity:literal $keys:tt [$($flag:ident)|*] $split:literal $family:literal $group:literal $access:literal $reply:ident $event:literal $summary:literal;)*) => {
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[repr(u8)]
        pub enum Command { $($id),* }

        /// The commands that the engine carries out, sorted by name; the position is the command's number.
        pub const COMMANDS: &[Spec] = &[$(Spec {
            command: Command::$id, name: $name, arity: $arity, keys: keys!(fixed $keys), numkeys: keys!(count $keys), keys_after: keys!(after $keys), named: keys!(named $keys),
            event: event($event), flags: $($flag)|*, split: $split, family: family($family), group: $group, access: $access, reply: &reply_types::$reply, summary: $summary,
        }),*];
    };
}

// Name and arity, keys, flags, over several shards, histogram, group with further ACL categories, access, reply, event, summary.
commands! {
    Append      "APPEND"       3 (1 1 1) [WRITE | FAST | DENYOOM] "none" "write" "string" "RW insert" PLAIN "append" "Append to a value; the new length.";
    Bitcount    "BITCOUNT"    -2 (1 1 1) [READONLY | LOCAL] "none" "read" "bitmap" "" PLAIN "" "How many bits are set [start end [BYTE|BIT]].";
    Bitfield    "BITFIELD"    -2 (1 1 1) [WRITE | DENYOOM] "none" "write" "bitmap" "" PLAIN "setbit" "Integers of any width inside a value [GET type offset] [SET type offset value] [INCRBY type offset by] [OVERFLOW WRAP|SAT|FAIL] ...";
    BitfieldRo  "BITFIELD_RO" -2 (1 1 1) [READONLY | FAST | LOCAL] "none" "read" "bitmap" "" PLAIN "" "As BITFIELD with GET only.";
    Bitop       "BITOP"       -4 (2 -1 1) [WRITE | DENYOOM] "none" "write" "bitmap" "OW update, RO access" PLAIN "set" "Store AND, OR, XOR or NOT of values under a key; the result's length.";
    Bitpos      "BITPOS"      -3 (1 1 1) [READONLY | LOCAL] "none" "read" "bitmap" "" PLAIN "" "Position of the first bit that is 0 or 1 [start [end [BYTE|BIT]]].";
    Blmove      "BLMOVE"       6 (1 2 1) [WRITE | DENYOOM | BLOCKING] "none" "list" "list" "RW access delete, RW insert" PLAIN "" "As LMOVE; waits up to a timeout (seconds, 0: for ever) for an element.";
    Blmpop      "BLMPOP"      -5 (count 2) [WRITE | BLOCKING] "none" "list" "list" "RW access delete" FIRST_ELEMENTS "" "As LMPOP, after a timeout (seconds, 0: for ever) for which it waits.";
    Blpop       "BLPOP"       -3 (1 -2 1) [WRITE | BLOCKING] "none" "list" "list" "RW access delete" FIRST_ELEMENT "lpop" "[key, first element] of the first list that has any; waits up to a timeout (seconds, 0: for ever).";
    Brpop       "BRPOP"       -3 (1 -2 1) [WRITE | BLOCKING] "none" "list" "list" "RW access delete" FIRST_ELEMENT "rpop" "As BLPOP, the last element.";
    Brpoplpush  "BRPOPLPUSH"   4 (1 2 1) [WRITE | DENYOOM | BLOCKING] "none" "list" "list" "RW access delete, RW insert" PLAIN "" "As RPOPLPUSH; waits up to a timeout (seconds, 0: for ever) for an element.";
    Bzmpop      "BZMPOP"      -5 (count 2) [WRITE | BLOCKING] "none" "zset" "sorted-set" "RW access delete" FIRST_MEMBERS "" "As ZMPOP, after a timeout (seconds, 0: for ever) for which it waits.";
    Bzpopmax    "BZPOPMAX"    -3 (1 -2 1) [WRITE | FAST | BLOCKING] "none" "zset" "sorted-set" "RW access delete" FIRST_MEMBER "zpopmax" "As BZPOPMIN, the member of the highest score.";
    Bzpopmin    "BZPOPMIN"    -3 (1 -2 1) [WRITE | FAST | BLOCKING] "none" "zset" "sorted-set" "RW access delete" FIRST_MEMBER "zpopmin" "[key, member, score] of the lowest score in the first sorted set that has any; waits up to a timeout (seconds, 0: for ever).";
    Checkstamp  "CHECKSTAMP"  -3 (1 -1 2) [READONLY | FAST] "none" "read" "server" "" OK "" "OK if keys have these stamps (key stamp ...), else ABORTED; at the head of a transaction all of it is given up then.";
    Copy        "COPY"        -3 (1 2 1) [WRITE | DENYOOM] "none" "keyspace" "generic" "RO access, OW update" TRUTH "copy_to" "Copy a key's value and deadline to another key [DB n] [REPLACE].";
    Dbsize      "DBSIZE"       1 () [READONLY | FAST | LOCAL | ALL_SHARDS] "sum" "server" "server keyspace" "" PLAIN "" "Number of keys.";
    Decr        "DECR"         2 (1 1 1) [WRITE | FAST | DENYOOM] "none" "counter" "string" "" PLAIN "incrby" "Subtract one from an integer.";
    Decrby      "DECRBY"       3 (1 1 1) [WRITE | FAST | DENYOOM] "none" "counter" "string" "" PLAIN "incrby" "Subtract from an integer.";
    Del         "DEL"         -2 (1 -1 1) [WRITE | IDEMPOTENT] "sum" "keyspace" "generic" "RM delete" PLAIN "" "Delete keys; how many there were.";
    Delex       "DELEX"       -2 (1 1 1) [WRITE | FAST] "none" "write" "string" "RW access delete" PLAIN "" "Delete a key [IFEQ value|IFNE value]; 1 if it was deleted.";
    Dump        "DUMP"         2 (1 1 1) [READONLY] "none" "keyspace" "generic" "" PLAIN "" "A key's value as bytes that RESTORE takes, here and in Redis.";
    Echo        "ECHO"         2 () [READONLY | FAST] "any" "server" "connection" "" PLAIN "" "The argument.";
    Exists      "EXISTS"      -2 (1 -1 1) [READONLY | FAST | LOCAL] "sum" "read" "generic" "RO" PLAIN "" "How many of the keys exist (one named twice counts twice).";
    Expire      "EXPIRE"      -3 (1 1 1) [WRITE | FAST] "none" "expiry" "generic" "RW update" TRUTH "expire" "Set a key's time to live, seconds [NX|XX|GT|LT].";
    Expireat    "EXPIREAT"    -3 (1 1 1) [WRITE | FAST | IDEMPOTENT] "none" "expiry" "generic" "RW update" TRUTH "expire" "Set a key's deadline, unix seconds [NX|XX|GT|LT].";
    Expiretime  "EXPIRETIME"   2 (1 1 1) [READONLY | FAST | LOCAL] "none" "read" "generic" "" PLAIN "" "A key's deadline, unix seconds; -1 none, -2 no key.";
    Fill        "FILL"        -4 (1 1 1) [WRITE | DENYOOM | IDEMPOTENT] "none" "write" "string" "OW update" PLAIN "set" "Store what was loaded under a lease: key token value [EX s|PX ms|EXAT s|PXAT ms]; the stamp, nil if the token is void.";
    Flushall    "FLUSHALL"    -1 () [WRITE | IDEMPOTENT | ALL_SHARDS] "ok" "keyspace" "server dangerous keyspace" "" OK "" "Delete everything [ASYNC|SYNC].";
    Flushdb     "FLUSHDB"     -1 () [WRITE | IDEMPOTENT | ALL_SHARDS] "ok" "keyspace" "server dangerous keyspace" "" OK "" "Delete everything, unless databases of the Redis port after 0 have keys.";
    Geoadd      "GEOADD"      -5 (1 1 1) [WRITE | DENYOOM] "none" "zset" "geo" "RW update" PLAIN "zadd" "Give members places (longitude latitude member ...) [NX|XX] [CH]; how many are new.";
    Geodist     "GEODIST"     -4 (1 1 1) [READONLY | LOCAL] "none" "zset" "geo" "" FLOAT "" "The distance of two members [M|KM|FT|MI].";
    Geohash     "GEOHASH"     -2 (1 1 1) [READONLY | LOCAL] "none" "zset" "geo" "" TEXTS "" "Geohashes of members, 11 characters.";
    Geopos      "GEOPOS"      -2 (1 1 1) [READONLY | LOCAL] "none" "zset" "geo" "" PLACES "" "[longitude, latitude] of members.";
    Georadius   "GEORADIUS"   -6 (1 1 1 named BEHIND_PLACE) [WRITE | DENYOOM] "none" "zset" "geo" "" FOUND "georadiusstore" "Members within a radius of a place [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT n [ANY]] [ASC|DESC] [STORE key] [STOREDIST key].";
    Georadiusbymember "GEORADIUSBYMEMBER" -5 (1 1 1 named BEHIND_MEMBER) [WRITE | DENYOOM] "none" "zset" "geo" "" FOUND "georadiusstore" "As GEORADIUS, around a member.";
    GeoradiusbymemberRo "GEORADIUSBYMEMBER_RO" -5 (1 1 1) [READONLY | LOCAL] "none" "zset" "geo" "" FOUND "" "As GEORADIUSBYMEMBER without STORE.";
    GeoradiusRo "GEORADIUS_RO" -6 (1 1 1) [READONLY | LOCAL] "none" "zset" "geo" "" FOUND "" "As GEORADIUS without STORE.";
    Geosearch   "GEOSEARCH"   -7 (1 1 1) [READONLY | LOCAL] "none" "zset" "geo" "" FOUND "" "Members around FROMMEMBER member or FROMLONLAT longitude latitude, within BYRADIUS radius unit or BYBOX width height unit [ASC|DESC] [COUNT n [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH].";
    Geosearchstore "GEOSEARCHSTORE" -8 (1 2 1) [WRITE | DENYOOM] "none" "zset" "geo" "OW update, RO access" PLAIN "geosearchstore" "Store what GEOSEARCH finds as a sorted set, with STOREDIST by distance; how many.";
    Get         "GET"          2 (1 1 1) [READONLY | FAST | LOCAL] "none" "read" "string" "" PLAIN "" "A key's value.";
    Getbit      "GETBIT"       3 (1 1 1) [READONLY | FAST | LOCAL] "none" "read" "bitmap" "" PLAIN "" "A bit of a value; 0 behind its end.";
    Getdel      "GETDEL"       2 (1 1 1) [WRITE | FAST] "none" "write" "string" "RW access delete" PLAIN "" "A key's value, deleting it.";
    Getex       "GETEX"       -2 (1 1 1) [WRITE | FAST] "none" "expiry" "string" "" PLAIN "expire" "A key's value, setting its deadline [EX s|PX ms|EXAT s|PXAT ms|PERSIST].";
    Getrange    "GETRANGE"     4 (1 1 1) [READONLY | LOCAL] "none" "read" "string" "" PLAIN "" "Part of a value, both ends included, negative from the end.";
    Getset      "GETSET"       3 (1 1 1) [WRITE | FAST | DENYOOM] "none" "write" "string" "" PLAIN "set" "Set a value; the old one.";
    Getstamp    "GETSTAMP"     2 (1 1 1) [READONLY | FAST | LOCAL] "none" "read" "string" "" STAMPED "" "[value, stamp] for SET ... IFSTAMP.";
    Hdel        "HDEL"        -3 (1 1 1) [WRITE | FAST | IDEMPOTENT] "none" "hash" "hash" "RW delete" PLAIN "hdel" "Delete fields; how many there were.";
    Hexists     "HEXISTS"      3 (1 1 1) [READONLY | FAST | LOCAL] "none" "hash" "hash" "RO" TRUTH "" "Whether a field exists.";
    Hexpire     "HEXPIRE"     -6 (1 1 1) [WRITE | FAST] "none" "hash" "hash" "RW update" PLAIN "hexpire" "Set fields' time to live, seconds [NX|XX|GT|LT] FIELDS n field ...; for each -2 no field, 0 not met, 1 set, 2 deleted.";
    Hexpireat   "HEXPIREAT"   -6 (1 1 1) [WRITE | FAST] "none" "hash" "hash" "RW update" PLAIN "hexpire" "As HEXPIRE, a moment in unix seconds.";
    Hexpiretime "HEXPIRETIME" -5 (1 1 1) [READONLY | FAST] "none" "hash" "hash" "" PLAIN "" "Deadlines of fields, unix seconds FIELDS n field ...; -1 none, -2 no field.";
    Hget        "HGET"         3 (1 1 1) [READONLY | FAST | LOCAL] "none" "hash" "hash" "" PLAIN "" "A field's value.";
    Hgetall     "HGETALL"      2 (1 1 1) [READONLY | LOCAL] "none" "hash" "hash" "" MAP "" "All fields and values.";
    Hgetdel     "HGETDEL"     -5 (1 1 1) [WRITE | FAST] "none" "hash" "hash" "RW access delete" PLAIN "hdel" "Values of fields, deleting them FIELDS n field ....";
    Hgetex      "HGETEX"      -5 (1 1 1) [WRITE | FAST] "none" "hash" "hash" "" PLAIN "hexpire" "Values of fields, setting their deadline [EX s|PX ms|EXAT s|PXAT ms|PERSIST] FIELDS n field ....";
    Hincrby     "HINCRBY"      4 (1 1 1) [WRITE | FAST | DENYOOM] "none" "hash" "hash" "" PLAIN "hincrby" "Add to a field's integer.";
    Hincrbyfloat "HINCRBYFLOAT" 4 (1 1 1) [WRITE | FAST | DENYOOM] "none" "hash" "hash" "" FLOAT "hincrbyfloat" "Add to a field's number.";
    Hkeys       "HKEYS"        2 (1 1 1) [READONLY | LOCAL] "none" "hash" "hash" "" PLAIN "" "All fields.";
    Hlen        "HLEN"         2 (1 1 1) [READONLY | FAST | LOCAL] "none" "hash" "hash" "RO" PLAIN "" "Number of fields.";
    Hmget       "HMGET"       -3 (1 1 1) [READONLY | FAST | LOCAL] "none" "hash" "hash" "" PLAIN "" "Values of fields.";
    Hmset       "HMSET"       -4 (1 1 1) [WRITE | FAST | DENYOOM | IDEMPOTENT] "none" "hash" "hash" "RW update" TRUTH "hset" "Set fields.";
    Hpersist    "HPERSIST"    -5 (1 1 1) [WRITE | FAST] "none" "hash" "hash" "RW update" PLAIN "hpersist" "Take fields' deadlines away FIELDS n field ...; for each 1 done, -1 none, -2 no field.";
    Hpexpire    "HPEXPIRE"    -6 (1 1 1) [WRITE | FAST] "none" "hash" "hash" "RW update" PLAIN "hexpire" "As HEXPIRE, ms.";
    Hpexpireat  "HPEXPIREAT"  -6 (1 1 1) [WRITE | FAST] "none" "hash" "hash" "RW update" PLAIN "hexpire" "As HEXPIRE, a moment in unix ms.";
    Hpexpiretime "HPEXPIRETIME"-5 (1 1 1) [READONLY | FAST] "none" "hash" "hash" "" PLAIN "" "Deadlines of fields, unix ms FIELDS n field ...; -1 none, -2 no field.";
    Hpttl       "HPTTL"       -5 (1 1 1) [READONLY | FAST] "none" "hash" "hash" "" PLAIN "" "Fields' time to live, ms FIELDS n field ...; -1 none, -2 no field.";
    Hrandfield  "HRANDFIELD"  -2 (1 1 1) [READONLY | LOCAL] "none" "hash" "hash" "" SOME_FIELDS "" "A random field, or [count [WITHVALUES]] of them; a negative count may repeat some.";
    Hscan       "HSCAN"       -3 (1 1 1) [READONLY] "none" "hash" "hash" "" HASH_STEP "" "A step through the fields and values [MATCH pattern] [COUNT n] [NOVALUES].";
    Hset        "HSET"        -4 (1 1 1) [WRITE | FAST | DENYOOM] "none" "hash" "hash" "RW update" PLAIN "hset" "Set fields; how many are new.";
    Hsetex      "HSETEX"      -6 (1 1 1) [WRITE | FAST | DENYOOM] "none" "hash" "hash" "RW update" PLAIN "hset" "Set fields and their deadline [FNX|FXX] [EX s|PX ms|EXAT s|PXAT ms|KEEPTTL] FIELDS n field value ...; 1 if done.";
    Hsetnx      "HSETNX"       4 (1 1 1) [WRITE | FAST | DENYOOM] "none" "hash" "hash" "RW insert" PLAIN "hset" "Set a field if there is none.";
    Hstrlen     "HSTRLEN"      3 (1 1 1) [READONLY | FAST | LOCAL] "none" "hash" "hash" "RO" PLAIN "" "Length of a field's value, bytes.";
    Httl        "HTTL"        -5 (1 1 1) [READONLY | FAST] "none" "hash" "hash" "" PLAIN "" "Fields' time to live, seconds FIELDS n field ...; -1 none, -2 no field.";
    Hvals       "HVALS"        2 (1 1 1) [READONLY | LOCAL] "none" "hash" "hash" "" PLAIN "" "All values.";
    Incr        "INCR"         2 (1 1 1) [WRITE | FAST | DENYOOM] "none" "counter" "string" "" PLAIN "incrby" "Add one to an integer.";
    Incrby      "INCRBY"       3 (1 1 1) [WRITE | FAST | DENYOOM] "none" "counter" "string" "" PLAIN "incrby" "Add to an integer.";
    Incrbyfloat "INCRBYFLOAT"  3 (1 1 1) [WRITE | FAST | DENYOOM] "none" "counter" "string" "" FLOAT "incrbyfloat" "Add to a number.";
    Info        "INFO"        -1 () [READONLY | ALL_SHARDS] "text" "server" "server dangerous" "" PLAIN "" "State and counters as text.";
    Keys        "KEYS"         2 () [READONLY | LOCAL | ALL_SHARDS] "concat" "scan" "generic dangerous" "" PLAIN "" "All keys that match a pattern.";
    Keystamp    "KEYSTAMP"     2 (1 1 1) [READONLY | FAST | LOCAL] "none" "read" "server" "" PLAIN "" "The stamp of a key of any kind, 0 if there is none.";
    Lcs         "LCS"         -3 (1 2 1) [READONLY | LOCAL] "none" "read" "string" "" MATCHES "" "Longest common subsequence of two values [LEN] [IDX] [MINMATCHLEN n] [WITHMATCHLEN].";
    Lease       "LEASE"       -4 (1 1 1) [WRITE | IDEMPOTENT] "none" "write" "string" "" PLAIN "" "A key's value, or the sole right to load it: key holder hold_ms [SEEN stamp] [WAIT ms] [NOVALUE] [KEEP] [DETAIL], or RENEW token, or PERMITS n [WAIT ms].";
    Leave       "LEAVE"       -3 (1 1 1) [WRITE | FAST | IDEMPOTENT] "none" "write" "string" "RW update" PLAIN "" "End a lease: key token [ERROR text ms [DETAIL bytes]], or key 0 HOLDER holder; 1 if there was one.";
    Lindex      "LINDEX"       3 (1 1 1) [READONLY | LOCAL] "none" "list" "list" "" PLAIN "" "The element at a position, negative from the end.";
    Linsert     "LINSERT"      5 (1 1 1) [WRITE | DENYOOM] "none" "list" "list" "RW insert" PLAIN "linsert" "Put an element BEFORE or AFTER the first that equals another; the new length, -1 if there is no such element.";
    Llen        "LLEN"         2 (1 1 1) [READONLY | FAST | LOCAL] "none" "list" "list" "RO" PLAIN "" "Number of elements.";
    Lmove       "LMOVE"        5 (1 2 1) [WRITE | DENYOOM] "none" "list" "list" "RW access delete, RW insert" PLAIN "" "Take an element from an end of one list and put it to an end of another (LEFT|RIGHT LEFT|RIGHT).";
    Lmpop       "LMPOP"       -4 (count 1) [WRITE] "none" "list" "list" "RW access delete" FIRST_ELEMENTS "" "[key, elements] from an end (LEFT|RIGHT) of the first list that has any [COUNT n].";
    Lpop        "LPOP"        -2 (1 1 1) [WRITE | FAST] "none" "list" "list" "RW access delete" ELEMENTS "lpop" "Take the first element, or the first ones [count].";
    Lpos        "LPOS"        -3 (1 1 1) [READONLY] "none" "list" "list" "" PLAIN "" "Positions of an element [RANK n] [COUNT n] [MAXLEN n].";
    Lpush       "LPUSH"       -3 (1 1 1) [WRITE | FAST | DENYOOM] "none" "list" "list" "RW insert" PLAIN "lpush" "Put elements before the first, one after the other; the new length.";
    Lpushx      "LPUSHX"      -3 (1 1 1) [WRITE | FAST | DENYOOM] "none" "list" "list" "RW insert" PLAIN "lpush" "As LPUSH if the list exists.";
    Lrange      "LRANGE"       4 (1 1 1) [READONLY | LOCAL] "none" "list" "list" "" PLAIN "" "Elements from one position to another, both included, negative from the end.";
    Lrem        "LREM"         4 (1 1 1) [WRITE] "none" "list" "list" "RW delete" PLAIN "lrem" "Remove elements that equal one: the first n, the last -n, or all (0); how many there were.";
    Lset        "LSET"         4 (1 1 1) [WRITE | DENYOOM | IDEMPOTENT] "none" "list" "list" "RW update" OK "lset" "Replace the element at a position.";
    Ltrim       "LTRIM"        4 (1 1 1) [WRITE] "none" "list" "list" "RW delete" OK "ltrim" "Keep the elements from one position to another, both included.";
    Memory      "MEMORY"      -2 (2 2 1) [READONLY] "none" "keyspace" "server" "" PLAIN "" "USAGE key [SAMPLES n]: bytes that a key takes with all its parts.";
    Mget        "MGET"        -2 (1 -1 1) [READONLY | FAST | LOCAL] "values" "read" "string" "" PLAIN "" "The values of keys.";
    Move        "MOVE"         3 (1 1 1) [WRITE | FAST] "none" "keyspace" "generic" "" TRUTH "" "Give a key to another database of the Redis port, if that has none of the same name.";
    Mset        "MSET"        -3 (1 -1 2) [WRITE | DENYOOM | IDEMPOTENT] "pairs" "write" "string" "OW update" OK "set" "Set several keys.";
    Msetnx      "MSETNX"      -3 (1 -1 2) [WRITE | DENYOOM] "none" "write" "string" "OW insert" TRUTH "set" "Set several keys if none exists.";
    Object      "OBJECT"      -2 (2 2 1) [READONLY] "none" "keyspace" "generic" "" PLAIN "" "What is known of a key: ENCODING, REFCOUNT, IDLETIME or FREQ of it; HELP.";
    Persist     "PERSIST"      2 (1 1 1) [WRITE | FAST] "none" "expiry" "generic" "RW update" TRUTH "persist" "Take a key's deadline away.";
    Pexpire     "PEXPIRE"     -3 (1 1 1) [WRITE | FAST] "none" "expiry" "generic" "RW update" TRUTH "expire" "Set a key's time to live, ms [NX|XX|GT|LT].";
    Pexpireat   "PEXPIREAT"   -3 (1 1 1) [WRITE | FAST | IDEMPOTENT] "none" "expiry" "generic" "RW update" TRUTH "expire" "Set a key's deadline, unix ms [NX|XX|GT|LT].";
    Pexpiretime "PEXPIRETIME"  2 (1 1 1) [READONLY | FAST | LOCAL] "none" "read" "generic" "" PLAIN "" "A key's deadline, unix ms; -1 none, -2 no key.";
    Pfadd       "PFADD"       -2 (1 1 1) [WRITE | FAST | DENYOOM | IDEMPOTENT] "none" "write" "hyperloglog" "RW insert" PLAIN "pfadd" "Count elements in a HyperLogLog; 1 if its estimate may have changed.";
    Pfcount     "PFCOUNT"     -2 (1 -1 1) [READONLY | LOCAL] "none" "read" "hyperloglog" "RW access" PLAIN "" "About how many different elements HyperLogLogs have counted, together.";
    Pfmerge     "PFMERGE"     -2 (1 -1 1) [WRITE | DENYOOM | IDEMPOTENT] "none" "write" "hyperloglog" "RW access insert, RO access" OK "pfadd" "Merge HyperLogLogs into the first.";
    Ping        "PING"        -1 () [READONLY | FAST] "any" "server" "connection" "" PONG "" "PONG, or the argument.";
    Psetex      "PSETEX"       4 (1 1 1) [WRITE | DENYOOM] "none" "write" "string" "OW update" OK "set" "Set a value with a time to live, ms.";
    Pttl        "PTTL"         2 (1 1 1) [READONLY | FAST | LOCAL] "none" "read" "generic" "" PLAIN "" "A key's time to live, ms; -1 none, -2 no key.";
    Randomkey   "RANDOMKEY"    1 () [READONLY | LOCAL | ALL_SHARDS] "any" "scan" "generic" "" PLAIN "" "Some key.";
    Rename      "RENAME"       3 (1 2 1) [WRITE] "none" "keyspace" "generic" "RW access delete, OW update" OK "rename" "Give a key another name, atomically.";
    Renamenx    "RENAMENX"     3 (1 2 1) [WRITE | FAST] "none" "keyspace" "generic" "RW access delete, OW insert" TRUTH "rename" "Rename if the new name is free.";
    Restore     "RESTORE"     -4 (1 1 1) [WRITE | DENYOOM] "none" "keyspace" "generic dangerous" "OW update" PLAIN "restore" "Make a key of what DUMP gave, with a time to live in ms (0: none) [REPLACE | APPEND] [ABSTTL] [IDLETIME s] [FREQ n].";
    Rpop        "RPOP"        -2 (1 1 1) [WRITE | FAST] "none" "list" "list" "RW access delete" ELEMENTS "rpop" "Take the last element, or the last ones [count].";
    Rpoplpush   "RPOPLPUSH"    3 (1 2 1) [WRITE | DENYOOM] "none" "list" "list" "RW access delete, RW insert" PLAIN "" "Move the last element of a list before the first of another.";
    Rpush       "RPUSH"       -3 (1 1 1) [WRITE | FAST | DENYOOM] "none" "list" "list" "RW insert" PLAIN "rpush" "Put elements behind the last, one after the other; the new length.";
    Rpushx      "RPUSHX"      -3 (1 1 1) [WRITE | FAST | DENYOOM] "none" "list" "list" "RW insert" PLAIN "rpush" "As RPUSH if the list exists.";
    Sadd        "SADD"        -3 (1 1 1) [WRITE | FAST | DENYOOM] "none" "set" "set" "RW insert" PLAIN "sadd" "Add members; how many are new.";
    Scan        "SCAN"        -2 () [READONLY | LOCAL | ALL_SHARDS] "cursor" "scan" "generic" "" KEYS_STEP "" "A step through all keys [MATCH pattern] [COUNT n] [TYPE kind].";
    Scard       "SCARD"        2 (1 1 1) [READONLY | FAST | LOCAL] "none" "set" "set" "RO" PLAIN "" "Number of members.";
    Sdiff       "SDIFF"       -2 (1 -1 1) [READONLY] "none" "set" "set" "" SET "" "Members of the first set that no other has.";
    Sdiffstore  "SDIFFSTORE"  -3 (1 -1 1) [WRITE | DENYOOM] "none" "set" "set" "OW update, RO access" PLAIN "sdiffstore" "SDIFF, stored under the first key; how many.";
    Set         "SET"         -3 (1 1 1) [WRITE | DENYOOM] "none" "write" "string" "" OK "set" "Set a value [NX [WAIT ms]|XX|IFEQ value|IFNE value|IFSTAMP stamp] [GET] [EX s|PX ms|EXAT s|PXAT ms|KEEPTTL].";
    Setbit      "SETBIT"       4 (1 1 1) [WRITE | DENYOOM] "none" "write" "bitmap" "" PLAIN "setbit" "Set or clear a bit; what it was.";
    Setex       "SETEX"        4 (1 1 1) [WRITE | DENYOOM] "none" "write" "string" "OW update" OK "set" "Set a value with a time to live, seconds.";
    Setnx       "SETNX"        3 (1 1 1) [WRITE | FAST | DENYOOM] "none" "write" "string" "OW insert" TRUTH "set" "Set a value if there is none.";
    Setrange    "SETRANGE"     4 (1 1 1) [WRITE | DENYOOM | IDEMPOTENT] "none" "write" "string" "RW update" PLAIN "setrange" "Overwrite part of a value; its new length.";
    Sinter      "SINTER"      -2 (1 -1 1) [READONLY] "none" "set" "set" "" SET "" "Members that all sets have.";
    Sintercard  "SINTERCARD"  -3 (count 1) [READONLY] "none" "set" "set" "" PLAIN "" "How many members all sets have: number of keys, keys [LIMIT n].";
    Sinterstore "SINTERSTORE" -3 (1 -1 1) [WRITE | DENYOOM] "none" "set" "set" "RW update, RO access" PLAIN "sinterstore" "SINTER, stored under the first key; how many.";
    Sismember   "SISMEMBER"    3 (1 1 1) [READONLY | FAST | LOCAL] "none" "set" "set" "RO" PLAIN "" "Whether it is a member.";
    Smembers    "SMEMBERS"     2 (1 1 1) [READONLY | LOCAL] "none" "set" "set" "" SET "" "All members.";
    Smismember  "SMISMEMBER"  -3 (1 1 1) [READONLY | FAST | LOCAL] "none" "set" "set" "" PLAIN "" "Which are members.";
    Smove       "SMOVE"        4 (1 2 1) [WRITE | FAST] "none" "set" "set" "RW access delete, RW insert" TRUTH "" "Move a member to another set; 1 if it was there.";
    Sort        "SORT"        -2 (1 1 1 named SORTED) [WRITE | DENYOOM] "none" "keyspace" "generic dangerous list set sortedset" "" PLAIN "sortstore" "Elements of a list, set or sorted set, sorted [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA] [STORE key].";
    SortRo      "SORT_RO"     -2 (1 1 1 named SORTED_ONLY) [READONLY] "none" "keyspace" "generic dangerous list set sortedset" "" PLAIN "" "As SORT without STORE.";
    Spop        "SPOP"        -2 (1 1 1) [WRITE | FAST] "none" "set" "set" "RW access delete" SOME_MEMBERS "spop" "Take away a random member, or [count] of them.";
    Srandmember "SRANDMEMBER" -2 (1 1 1) [READONLY | LOCAL] "none" "set" "set" "" PLAIN "" "A random member, or [count] of them; a negative count may repeat some.";
    Srem        "SREM"        -3 (1 1 1) [WRITE | FAST | IDEMPOTENT] "none" "set" "set" "RW delete" PLAIN "srem" "Remove members; how many there were.";
    Sscan       "SSCAN"       -3 (1 1 1) [READONLY] "none" "set" "set" "" SET_STEP "" "A step through the members [MATCH pattern] [COUNT n].";
    Strlen      "STRLEN"       2 (1 1 1) [READONLY | FAST | LOCAL] "none" "read" "string" "RO" PLAIN "" "A value's length, bytes.";
    Substr      "SUBSTR"       4 (1 1 1) [READONLY | LOCAL] "none" "read" "string" "" PLAIN "" "As GETRANGE.";
    Sunion      "SUNION"      -2 (1 -1 1) [READONLY] "none" "set" "set" "" SET "" "Members that any of the sets has.";
    Sunionstore "SUNIONSTORE" -3 (1 -1 1) [WRITE | DENYOOM] "none" "set" "set" "OW update, RO access" PLAIN "sunionstore" "SUNION, stored under the first key; how many.";
    Time        "TIME"         1 () [READONLY | FAST] "any" "server" "server" "" TIME "" "[unix seconds, microseconds].";
    Touch       "TOUCH"       -2 (1 -1 1) [READONLY | FAST | LOCAL] "sum" "read" "generic" "RO" PLAIN "" "Mark keys as used; how many exist.";
    Ttl         "TTL"          2 (1 1 1) [READONLY | FAST | LOCAL] "none" "read" "generic" "" PLAIN "" "A key's time to live, seconds; -1 none, -2 no key.";
    Type        "TYPE"         2 (1 1 1) [READONLY | FAST | LOCAL] "none" "read" "generic" "RO" PLAIN "" "A key's kind, or none.";
    Unlease     "UNLEASE"      2 () [WRITE | IDEMPOTENT | ALL_SHARDS] "sum" "keyspace" "server dangerous keyspace" "" PLAIN "" "Void the load leases of keys with a prefix; how many there were.";
    Unlink      "UNLINK"      -2 (1 -1 1) [WRITE | FAST | IDEMPOTENT] "sum" "keyspace" "generic" "RM delete" PLAIN "" "As DEL.";
    Xack        "XACK"        -4 (1 1 1) [WRITE | FAST | IDEMPOTENT] "none" "stream" "stream" "RW update" PLAIN "" "Say that a group has dealt with entries (key group id ...); how many were pending.";
    Xadd        "XADD"        -5 (1 1 1) [WRITE | FAST | DENYOOM] "none" "stream" "stream" "RW update" PLAIN "xadd" "Add an entry [NOMKSTREAM] [MAXLEN|MINID [=|~] n [LIMIT n]] *|id field value ...; its id.";
    Xautoclaim  "XAUTOCLAIM"  -6 (1 1 1) [WRITE | FAST] "none" "stream" "stream" "RW delete" AUTOCLAIMED "" "As XCLAIM, the next entries that are pending for so long (key group consumer ms start) [COUNT n] [JUSTID]; [where to go on, entries, deleted ids].";
    Xclaim      "XCLAIM"      -6 (1 1 1) [WRITE | FAST] "none" "stream" "stream" "RW update" CLAIMED "" "Give pending entries to another consumer (key group consumer ms id ...) [IDLE ms] [TIME ms] [RETRYCOUNT n] [FORCE] [JUSTID] [LASTID id].";
    Xdel        "XDEL"        -3 (1 1 1) [WRITE | FAST | IDEMPOTENT] "none" "stream" "stream" "RW delete" PLAIN "xdel" "Delete entries; how many there were.";
    Xgroup      "XGROUP"      -2 (2 2 1) [WRITE] "none" "stream" "stream" "" OK "" "CREATE, SETID or DESTROY a group, CREATECONSUMER or DELCONSUMER one of its consumers; HELP.";
    Xinfo       "XINFO"       -2 (2 2 1) [READONLY] "none" "stream" "stream" "" ABOUT_STREAM "" "What is known of a STREAM, its GROUPS, or the CONSUMERS of one; HELP.";
    Xlen        "XLEN"         2 (1 1 1) [READONLY | FAST] "none" "stream" "stream" "RO" PLAIN "" "Number of entries.";
    Xpending    "XPENDING"    -3 (1 1 1) [READONLY] "none" "stream" "stream" "" PENDING "" "What a group was given and has not acknowledged: a summary, or the entries [[IDLE ms] start end count [consumer]].";
    Xrange      "XRANGE"      -4 (1 1 1) [READONLY] "none" "stream" "stream" "" RANGE "" "Entries from one id to another, - and + being the ends [COUNT n].";
    Xread       "XREAD"       -4 (after STREAMS) [READONLY | BLOCKING] "none" "stream" "stream" "" READ "" "Entries behind given ids of streams [COUNT n] [BLOCK ms] STREAMS key ... id ...; $ is the last one.";
    Xreadgroup  "XREADGROUP"  -7 (after GROUP_STREAMS) [WRITE | BLOCKING] "none" "stream" "stream" "RO access" READ "" "As XREAD for a consumer (GROUP group consumer) [COUNT n] [BLOCK ms] [NOACK] STREAMS key ... id ...; > is what its group was not given yet.";
    Xrevrange   "XREVRANGE"   -4 (1 1 1) [READONLY] "none" "stream" "stream" "" RANGE "" "As XRANGE backward, the upper end first.";
    Xsetid      "XSETID"      -3 (1 1 1) [WRITE | FAST | DENYOOM] "none" "stream" "stream" "RW update" OK "xsetid" "Set a stream's last id [ENTRIESADDED n] [MAXDELETEDID id].";
    Xtrim       "XTRIM"       -4 (1 1 1) [WRITE] "none" "stream" "stream" "RW delete" PLAIN "" "Delete the oldest entries (MAXLEN|MINID [=|~] n) [LIMIT n]; how many.";
    Zadd        "ZADD"        -4 (1 1 1) [WRITE | FAST | DENYOOM] "none" "zset" "sorted-set" "RW update" SCORE "zadd" "Give members scores (score member ...) [NX|XX] [GT|LT] [CH] [INCR]; how many are new.";
    Zcard       "ZCARD"        2 (1 1 1) [READONLY | FAST | LOCAL] "none" "zset" "sorted-set" "RO" PLAIN "" "Number of members.";
    Zcount      "ZCOUNT"       4 (1 1 1) [READONLY | FAST | LOCAL] "none" "zset" "sorted-set" "" PLAIN "" "How many scores lie in a range.";
    Zdiff       "ZDIFF"       -3 (count 1) [READONLY] "none" "zset" "sorted-set" "" MEMBERS_FLAT "" "Members of the first sorted set that no other has, by their number [WITHSCORES].";
    Zdiffstore  "ZDIFFSTORE"  -4 (1 1 1 count 2) [WRITE | DENYOOM | IDEMPOTENT] "none" "zset" "sorted-set" "OW update, RO access" PLAIN "zdiffstore" "Store what ZDIFF gives; how many.";
    Zincrby     "ZINCRBY"      4 (1 1 1) [WRITE | FAST | DENYOOM] "none" "zset" "sorted-set" "" SCORE "zincr" "Add to a member's score; the new score.";
    Zinter      "ZINTER"      -3 (count 1) [READONLY] "none" "zset" "sorted-set" "" MEMBERS "" "Members that all sorted sets have, by their number [WEIGHTS w ...] [AGGREGATE SUM|MIN|MAX] [WITHSCORES].";
    Zintercard  "ZINTERCARD"  -3 (count 1) [READONLY] "none" "zset" "sorted-set" "" PLAIN "" "How many members all sorted sets have [LIMIT n].";
    Zinterstore "ZINTERSTORE" -4 (1 1 1 count 2) [WRITE | DENYOOM] "none" "zset" "sorted-set" "OW update, RO access" PLAIN "zinterstore" "Store what ZINTER gives; how many.";
    Zlexcount   "ZLEXCOUNT"    4 (1 1 1) [READONLY | FAST | LOCAL] "none" "zset" "sorted-set" "" PLAIN "" "How many members lie in a range, all having one score.";
    Zmpop       "ZMPOP"       -4 (count 1) [WRITE] "none" "zset" "sorted-set" "RW access delete" FIRST_MEMBERS "" "[key, [member, score] ...] of the lowest or highest scores (MIN|MAX) in the first sorted set that has any [COUNT n].";
    Zmscore     "ZMSCORE"     -3 (1 1 1) [READONLY | FAST | LOCAL] "none" "zset" "sorted-set" "" SCORES "" "Scores of members.";
    Zpopmax     "ZPOPMAX"     -2 (1 1 1) [WRITE | FAST] "none" "zset" "sorted-set" "RW access delete" POPPED "zpopmax" "Take the member of the highest score, or several [count]; with scores.";
    Zpopmin     "ZPOPMIN"     -2 (1 1 1) [WRITE | FAST] "none" "zset" "sorted-set" "RW access delete" POPPED "zpopmin" "Take the member of the lowest score, or several [count]; with scores.";
    Zrandmember "ZRANDMEMBER" -2 (1 1 1) [READONLY | LOCAL] "none" "zset" "sorted-set" "" MEMBERS_FLAT "" "A random member, or several: different ones, with a negative count any [count [WITHSCORES]].";
    Zrange      "ZRANGE"      -4 (1 1 1) [READONLY | LOCAL] "none" "zset" "sorted-set" "" MEMBERS "" "Members in a range of ranks, scores or members [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES].";
    Zrangebylex "ZRANGEBYLEX" -4 (1 1 1) [READONLY | LOCAL] "none" "zset" "sorted-set" "" PLAIN "" "Members in a range of members, all having one score [LIMIT offset count].";
    Zrangebyscore "ZRANGEBYSCORE" -4 (1 1 1) [READONLY | LOCAL] "none" "zset" "sorted-set" "" MEMBERS "" "Members in a range of scores [WITHSCORES] [LIMIT offset count].";
    Zrangestore "ZRANGESTORE" -5 (1 2 1) [WRITE | DENYOOM] "none" "zset" "sorted-set" "OW update, RO access" PLAIN "zrangestore" "Store what ZRANGE gives of another sorted set; how many.";
    Zrank       "ZRANK"       -3 (1 1 1) [READONLY | FAST | LOCAL] "none" "zset" "sorted-set" "" RANK "" "How many members stand before one [WITHSCORE].";
    Zrem        "ZREM"        -3 (1 1 1) [WRITE | FAST | IDEMPOTENT] "none" "zset" "sorted-set" "RW delete" PLAIN "zrem" "Remove members; how many there were.";
    Zremrangebylex "ZREMRANGEBYLEX" 4 (1 1 1) [WRITE | IDEMPOTENT] "none" "zset" "sorted-set" "RW delete" PLAIN "zremrangebylex" "Remove a range of members, all having one score; how many.";
    Zremrangebyrank "ZREMRANGEBYRANK" 4 (1 1 1) [WRITE] "none" "zset" "sorted-set" "RW delete" PLAIN "zremrangebyrank" "Remove a range of ranks; how many.";
    Zremrangebyscore "ZREMRANGEBYSCORE" 4 (1 1 1) [WRITE | IDEMPOTENT] "none" "zset" "sorted-set" "RW delete" PLAIN "zremrangebyscore" "Remove a range of scores; how many.";
    Zrevrange   "ZREVRANGE"   -4 (1 1 1) [READONLY | LOCAL] "none" "zset" "sorted-set" "" MEMBERS "" "As ZRANGE, the highest first [WITHSCORES].";
    Zrevrangebylex "ZREVRANGEBYLEX" -4 (1 1 1) [READONLY | LOCAL] "none" "zset" "sorted-set" "" PLAIN "" "As ZRANGEBYLEX backward, the upper end first.";
    Zrevrangebyscore "ZREVRANGEBYSCORE" -4 (1 1 1) [READONLY | LOCAL] "none" "zset" "sorted-set" "" MEMBERS "" "As ZRANGEBYSCORE backward, the upper end first.";
    Zrevrank    "ZREVRANK"    -3 (1 1 1) [READONLY | FAST | LOCAL] "none" "zset" "sorted-set" "" RANK "" "How many members stand behind one [WITHSCORE].";
    Zscan       "ZSCAN"       -3 (1 1 1) [READONLY] "none" "zset" "sorted-set" "" ZSET_STEP "" "A step through the members and scores [MATCH pattern] [COUNT n].";
    Zscore      "ZSCORE"       3 (1 1 1) [READONLY | FAST | LOCAL] "none" "zset" "sorted-set" "" SCORE "" "A member's score.";
    Zunion      "ZUNION"      -3 (count 1) [READONLY] "none" "zset" "sorted-set" "" MEMBERS "" "Members of all sorted sets, by their number [WEIGHTS w ...] [AGGREGATE SUM|MIN|MAX] [WITHSCORES].";
    Zunionstore "ZUNIONSTORE" -4 (1 1 1 count 2) [WRITE | DENYOOM] "none" "zset" "sorted-set" "OW update, RO access" PLAIN "zunionstore" "Store what ZUNION gives; how many.";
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
    /// Of a subcommand's arguments.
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
    "ACL" -2 () "loading nomonitor noscript stale" "server" "" "" "Users and their rights.";
    "ACL CAT" -2 () "loading noscript stale" "" "" "[<category>]" "The categories, or the commands of one.";
    "ACL DELUSER" -3 () "admin loading noscript stale" "" "" "<username> [<username> ...]" "Remove users, and end their connections.";
    "ACL DRYRUN" -4 () "admin loading noscript stale" "" "" "<username> <command> [<arg> ...]" "Whether a user may do that.";
    "ACL GENPASS" -2 () "loading noscript stale" "" "" "[<bits>]" "A random password in hexadecimal, of 256 bits if nothing else is said.";
    "ACL GETUSER" 3 () "admin loading noscript stale" "" "" "<username>" "What a user may do.";
    "ACL LIST" 2 () "admin loading noscript stale" "" "" "" "The users as they stand in an ACL file.";
    "ACL LOAD" 2 () "admin loading noscript stale" "" "" "" "Take the users of the ACL file.";
    "ACL LOG" -2 () "admin loading noscript stale" "" "" "[<count> | RESET]" "What was refused lately, by this gateway.";
    "ACL SAVE" 2 () "admin loading noscript stale" "" "" "" "Write the users to the ACL file.";
    "ACL SETUSER" -3 () "admin loading noscript stale" "" "" "<username> [<rule> ...]" "Make or change a user.";
    "ACL USERS" 2 () "admin loading noscript stale" "" "" "" "The names of the users.";
    "ACL WHOAMI" 2 () "loading noscript stale" "" "" "" "The user of this connection.";
    "ASKING" 1 () "fast" "cluster connection" "" "" "No slot is on its way elsewhere.";
    "AUTH" -2 () "allow_busy fast loading no_auth nomonitor noscript stale" "connection" "" "" "Log in: [user] password.";
    "BGREWRITEAOF" 1 () "admin no_async_loading noscript" "server" "" "" "Begin a snapshot, after which older segments of the append-only file go.";
    "BGSAVE" -1 () "admin no_async_loading noscript" "server" "" "" "Begin a snapshot [SCHEDULE].";
    "CLIENT" -2 () "admin loading noscript stale" "connection" "" "" "About connections.";
    "CLIENT CACHING" 3 () "loading noscript stale" "" "" "(YES|NO)" "Whether the keys of the next command are tracked.";
    "CLIENT GETNAME" 2 () "loading noscript stale" "" "" "" "The name of this connection.";
    "CLIENT GETREDIR" 2 () "loading noscript stale" "" "" "" "Where its invalidations go.";
    "CLIENT ID" 2 () "loading noscript stale" "" "" "" "The number of this connection.";
    "CLIENT INFO" 2 () "loading noscript stale" "" "" "" "This connection, as LIST shows it.";
    "CLIENT KILL" -3 () "admin loading noscript stale" "" "" "(<ip:port> | <option> <value> [<option> <value> ...])" "Close connections. Options: ID, TYPE, ADDR, LADDR, USER, MAXAGE (seconds), SKIPME (yes|no).";
    "CLIENT LIST" -2 () "admin loading noscript stale" "" "" "[TYPE <type> | ID <id> [<id> ...]]" "The connections of this gateway.";
    "CLIENT NO-EVICT" 3 () "admin loading noscript stale" "" "" "(ON|OFF)" "Keep this connection when memory for clients is short.";
    "CLIENT NO-TOUCH" 3 () "loading noscript stale" "" "" "(ON|OFF)" "Reads are no accesses.";
    "CLIENT PAUSE" -3 () "admin loading noscript stale" "" "" "<milliseconds> [WRITE|ALL]" "Hold back commands.";
    "CLIENT REPLY" 3 () "loading noscript stale" "" "" "(ON|OFF|SKIP)" "Whether commands are answered.";
    "CLIENT SETINFO" 4 () "loading noscript stale" "" "" "(LIB-NAME|LIB-VER) <value>" "The library of this connection.";
    "CLIENT SETNAME" 3 () "loading noscript stale" "" "" "<name>" "Name this connection.";
    "CLIENT TRACKING" -3 () "loading noscript stale" "" "" "(ON|OFF) [REDIRECT <id>] [PREFIX <prefix> ...] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]" "Tell of changed keys.";
    "CLIENT TRACKINGINFO" 2 () "loading noscript stale" "" "" "" "What TRACKING was asked for.";
    "CLIENT UNBLOCK" -3 () "admin loading noscript stale" "" "" "<id> [TIMEOUT|ERROR]" "End the waiting of a connection.";
    "CLIENT UNPAUSE" 2 () "admin loading noscript stale" "" "" "" "End a pause.";
    "CLUSTER" -2 () "loading stale" "cluster" "" "" "Slots and nodes.";
    "CLUSTER ADDSLOTS" -3 () "admin no_async_loading stale" "" "" "" "Only in a cluster of Redis.";
    "CLUSTER ADDSLOTSRANGE" -4 () "admin no_async_loading stale" "" "" "" "Only in a cluster of Redis.";
    "CLUSTER BUMPEPOCH" 2 () "admin no_async_loading stale" "" "" "" "Only in a cluster of Redis.";
    "CLUSTER COUNT-FAILURE-REPORTS" 3 () "admin stale" "" "" "" "Only in a cluster of Redis.";
    "CLUSTER COUNTKEYSINSLOT" 3 () "stale" "" "" "<slot>" "How many keys it has.";
    "CLUSTER DELSLOTS" -3 () "admin no_async_loading stale" "" "" "" "Only in a cluster of Redis.";
    "CLUSTER DELSLOTSRANGE" -4 () "admin no_async_loading stale" "" "" "" "Only in a cluster of Redis.";
    "CLUSTER FAILOVER" -2 () "admin no_async_loading stale" "" "" "" "Only in a cluster of Redis.";
    "CLUSTER FLUSHSLOTS" 2 () "admin no_async_loading stale" "" "" "" "Only in a cluster of Redis.";
    "CLUSTER FORGET" 3 () "admin no_async_loading stale" "" "" "" "Only in a cluster of Redis.";
    "CLUSTER GETKEYSINSLOT" 4 () "stale" "" "" "<slot> <count>" "Keys of it.";
    "CLUSTER INFO" 2 () "stale" "" "" "" "The state of the cluster: one node.";
    "CLUSTER KEYSLOT" 3 () "stale" "" "" "<key>" "Its slot.";
    "CLUSTER LINKS" 2 () "stale" "" "" "" "Only in a cluster of Redis.";
    "CLUSTER MEET" -4 () "admin no_async_loading stale" "" "" "" "Only in a cluster of Redis.";
    "CLUSTER MYID" 2 () "stale" "" "" "" "The name of this node.";
    "CLUSTER MYSHARDID" 2 () "stale" "" "" "" "The same: it is alone.";
    "CLUSTER NODES" 2 () "stale" "" "" "" "The nodes as text.";
    "CLUSTER REPLICAS" 3 () "admin stale" "" "" "" "Only in a cluster of Redis.";
    "CLUSTER REPLICATE" 3 () "admin no_async_loading stale" "" "" "" "Only in a cluster of Redis.";
    "CLUSTER RESET" -2 () "admin noscript stale" "" "" "" "Only in a cluster of Redis.";
    "CLUSTER SAVECONFIG" 2 () "admin no_async_loading stale" "" "" "" "Only in a cluster of Redis.";
    "CLUSTER SET-CONFIG-EPOCH" 3 () "admin no_async_loading stale" "" "" "" "Only in a cluster of Redis.";
    "CLUSTER SETSLOT" -4 () "admin no_async_loading stale" "" "" "" "Only in a cluster of Redis.";
    "CLUSTER SHARDS" 2 () "stale" "" "" "" "Slots, and the nodes that have them.";
    "CLUSTER SLAVES" 3 () "admin stale" "" "" "" "Only in a cluster of Redis.";
    "CLUSTER SLOTS" 2 () "stale" "" "" "" "As SHARDS, in an older form.";
    "COMMAND" -1 () "loading stale" "server connection" "" "" "The commands: COUNT, DOCS, INFO, GETKEYS, LIST.";
    "COMMAND COUNT" 2 () "loading stale" "" "" "" "How many commands there are.";
    "COMMAND DOCS" -2 () "loading stale" "" "" "[<command> ...]" "What they do.";
    "COMMAND GETKEYS" -4 () "loading stale" "" "" "<command> <arg> [<arg> ...]" "The keys among its arguments.";
    "COMMAND GETKEYSANDFLAGS" -4 () "loading stale" "" "" "<command> <arg> [<arg> ...]" "The same, and what becomes of each.";
    "COMMAND INFO" -2 () "loading stale" "" "" "[<command> ...]" "Arguments, flags, keys.";
    "COMMAND LIST" -2 () "loading stale" "" "" "[FILTERBY (MODULE <module> | ACLCAT <category> | PATTERN <pattern>)]" "Their names.";
    "CONFIG" -2 () "admin loading nomonitor noscript stale" "server" "" "" "Options.";
    "CONFIG GET" -3 () "admin loading noscript stale" "" "" "<pattern> [<pattern> ...]" "Options and their values.";
    "CONFIG RESETSTAT" 2 () "admin loading noscript stale" "" "" "" "Begin to count anew.";
    "CONFIG REWRITE" 2 () "admin loading noscript stale" "" "" "" "Refused: there is no file of Redis' options.";
    "CONFIG SET" -4 () "admin loading noscript stale" "" "" "<option> <value> [<option> <value> ...]" "Change options, all or none.";
    "DEBUG" -2 () "admin loading noscript stale" "server" "" "" "For test suites: SLEEP, OBJECT, SET-ACTIVE-EXPIRE, ...";
    "DISCARD" 1 () "allow_busy at_once fast loading noscript stale" "transactions" "" "" "Forget the transaction.";
    "ECHO" 2 () "fast loading stale" "connection" "" "" "The argument.";
    "EVAL" -3 (count 2) "noscript write" "scripting" "" "" "Run a script: its text, the number of keys, the keys, arguments.";
    "EVALSHA" -3 (count 2) "noscript write" "scripting" "" "" "Run a script that the shard knows, by the SHA-1 of its text.";
    "EVALSHA_RO" -3 (count 2) "noscript readonly" "scripting" "" "" "As EVALSHA; the script may not write.";
    "EVAL_RO" -3 (count 2) "noscript readonly" "scripting" "" "" "As EVAL; the script may not write.";
    "EXEC" 1 () "at_once loading noscript skip_slowlog stale" "transactions" "" "" "Carry out the transaction.";
    "FCALL" -3 (count 2) "noscript write" "scripting" "" "" "Call a function of a library: its name, the number of keys, the keys, arguments.";
    "FCALL_RO" -3 (count 2) "noscript readonly" "scripting" "" "" "As FCALL, for functions flagged no-writes.";
    "FUNCTION" -2 () "noscript write" "scripting" "" "" "Libraries of functions: LOAD, LIST, DELETE, FLUSH, DUMP, RESTORE, STATS.";
    "FUNCTION DELETE" 3 () "noscript write" "" "" "<library>" "Remove a library.";
    "FUNCTION DUMP" 2 () "noscript" "" "" "" "All libraries as bytes that RESTORE takes.";
    "FUNCTION FLUSH" -2 () "noscript write" "" "" "[ASYNC|SYNC]" "Remove all libraries.";
    "FUNCTION KILL" 2 () "allow_busy noscript" "" "" "" "End the function that runs.";
    "FUNCTION LIST" -2 () "noscript" "" "" "[LIBRARYNAME <pattern>] [WITHCODE]" "The libraries.";
    "FUNCTION LOAD" -3 () "denyoom noscript write" "" "" "[REPLACE] <text>" "Make a library.";
    "FUNCTION RESTORE" -3 () "denyoom noscript write" "" "" "<bytes> [FLUSH|APPEND|REPLACE]" "Take what DUMP gave.";
    "FUNCTION STATS" 2 () "allow_busy noscript" "" "" "" "How many there are, and what runs.";
    "HELLO" -1 () "allow_busy fast loading no_auth nomonitor noscript stale" "connection" "" "" "Choose the protocol [2|3 [AUTH user password] [SETNAME name]].";
    "INFO" -1 () "loading stale" "server dangerous" "" "" "State and counters as text [section ...].";
    "LASTSAVE" 1 () "fast loading stale" "server admin dangerous" "" "" "When the last snapshot ended, unix seconds.";
    "LATENCY" -2 () "admin loading noscript stale" "server" "" "" "Commands that took long: LATEST, HISTORY event, GRAPH event, DOCTOR, RESET [event ...]; HISTOGRAM [command ...].";
    "LATENCY DOCTOR" 2 () "admin loading noscript stale" "" "" "" "A report on events.";
    "LATENCY GRAPH" 3 () "admin loading noscript stale" "" "" "<event>" "Drawn in letters.";
    "LATENCY HISTOGRAM" -2 () "admin loading noscript stale" "" "" "[<command> ...]" "How long they took.";
    "LATENCY HISTORY" 3 () "admin loading noscript stale" "" "" "<event>" "The worst of each second in which there were any.";
    "LATENCY LATEST" 2 () "admin loading noscript stale" "" "" "" "Commands that took latency-monitor-threshold ms: the latest, the longest.";
    "LATENCY RESET" -2 () "admin loading noscript stale" "" "" "[<event> ...]" "Forget them.";
    "LOLWUT" -1 () "fast readonly" "server" "" "" "The version.";
    "MEMORY" -2 (2 2 1) "readonly" "server" "" "" "Memory: USAGE key, STATS, DOCTOR, PURGE, MALLOC-STATS.";
    "MEMORY DOCTOR" 2 () "" "" "" "" "A report on memory.";
    "MEMORY MALLOC-STATS" 2 () "" "" "" "" "Where to look instead.";
    "MEMORY PURGE" 2 () "" "" "" "" "Nothing is to be done.";
    "MEMORY STATS" 2 () "" "" "" "" "What memory is used for.";
    "MEMORY USAGE" -3 (2 2 1) "readonly" "" "RO" "<key> [SAMPLES <count>]" "Bytes that it takes.";
    "MIGRATE" -6 (3 3 1 after MIGRATED) "write" "generic dangerous" "RW access delete" "" "host port key|'' database timeout [COPY] [REPLACE] [AUTH password | AUTH2 user password] [KEYS key ...]: move keys to another server.";
    "MODULE" -2 () "admin noscript" "server" "" "" "Modules of Redis: LIST. There are none.";
    "MODULE LIST" 2 () "admin noscript" "" "" "" "The modules of Redis: none.";
    "MODULE LOAD" -3 () "admin no_async_loading noscript" "" "" "<path> [<arg> ...]" "Refused: there are no modules.";
    "MODULE LOADEX" -3 () "admin no_async_loading noscript" "" "" "<path> [<option> ...]" "Refused: there are no modules.";
    "MODULE UNLOAD" 3 () "admin no_async_loading noscript" "" "" "<name>" "Refused: there are no modules.";
    "MONITOR" 1 () "admin loading nomonitor noscript stale" "server" "" "" "Show all commands of this gateway process.";
    "MULTI" 1 () "allow_busy at_once fast loading noscript stale" "transactions" "" "" "Begin a transaction.";
    "OBJECT ENCODING" 3 (2 2 1) "readonly" "" "RO" "<key>" "The form of its value.";
    "OBJECT FREQ" 3 (2 2 1) "readonly" "" "RO" "<key>" "How often it is used, a logarithmic count; with an lfu policy only.";
    "OBJECT IDLETIME" 3 (2 2 1) "readonly" "" "RO" "<key>" "Seconds since it was used last, as far as that is known; not with an lfu policy.";
    "OBJECT REFCOUNT" 3 (2 2 1) "readonly" "" "RO" "<key>" "Always 1.";
    "PING" -1 () "always fast" "connection" "" "" "PONG, or the argument.";
    "PSUBSCRIBE" -2 () "always loading noscript pubsub stale" "pubsub" "" "" "Receive what is published.";
    "PUBLISH" 3 () "fast loading pubsub stale" "pubsub" "" "" "Send a message to all subscribers of a channel.";
    "PUBSUB" -2 () "loading pubsub stale" "pubsub" "" "" "CHANNELS, NUMSUB, NUMPAT, SHARDCHANNELS, SHARDNUMSUB.";
    "PUBSUB CHANNELS" -2 () "loading pubsub stale" "" "" "[<pattern>]" "Channels with subscribers.";
    "PUBSUB NUMPAT" 2 () "loading pubsub stale" "" "" "" "How many patterns are subscribed.";
    "PUBSUB NUMSUB" -2 () "loading pubsub stale" "" "" "[<channel> ...]" "How many subscribers each has.";
    "PUBSUB SHARDCHANNELS" -2 () "loading pubsub stale" "" "" "[<pattern>]" "Shard channels with subscribers.";
    "PUBSUB SHARDNUMSUB" -2 () "loading pubsub stale" "" "" "[<channel> ...]" "How many subscribers each shard channel has.";
    "PUNSUBSCRIBE" -1 () "always loading noscript pubsub stale" "pubsub" "" "" "Receive it no longer.";
    "QUIT" -1 () "allow_busy always at_once fast loading no_auth noscript stale" "connection" "" "" "Close the connection.";
    "READONLY" 1 () "fast loading stale" "cluster connection" "" "" "Reads are answered by every node.";
    "READWRITE" 1 () "fast loading stale" "cluster connection" "" "" "As READONLY.";
    "REPLICAOF" 3 () "admin no_async_loading no_multi noscript stale" "server" "" "" "Follow another instance (its router's address), or NO ONE.";
    "RESET" 1 () "allow_busy always at_once fast loading no_auth noscript stale" "connection" "" "" "Forget what this connection has set.";
    "ROLE" 1 () "fast loading noscript stale" "server admin dangerous" "" "" "Primary or replica, and of whom.";
    "SAVE" 1 () "admin no_async_loading no_multi noscript" "server" "" "" "Make a snapshot and wait for it.";
    "SCRIPT" -2 () "all_shards idempotent noscript readonly" "scripting" "" "" "The scripts that the shards know: LOAD, EXISTS, FLUSH.";
    "SCRIPT DEBUG" 3 () "noscript" "" "" "(YES|SYNC|NO)" "Whether scripts are debugged: only NO is taken.";
    "SCRIPT EXISTS" -3 () "noscript" "" "" "<sha1> [<sha1> ...]" "Which are known.";
    "SCRIPT FLUSH" -2 () "noscript" "" "" "[ASYNC|SYNC]" "Forget all.";
    "SCRIPT KILL" 2 () "allow_busy noscript" "" "" "" "End the script that runs.";
    "SCRIPT LOAD" 3 () "noscript stale" "" "" "<text>" "Keep a script; its SHA-1.";
    "SELECT" 2 () "fast loading stale" "connection" "" "" "Choose a database.";
    "SHUTDOWN" -1 () "admin allow_busy loading no_multi noscript stale" "server" "" "" "Stop the instance [NOSAVE|SAVE] [NOW] [FORCE] [ABORT].";
    "SLAVEOF" 3 () "admin no_async_loading no_multi noscript stale" "server" "" "" "As REPLICAOF.";
    "SLOWLOG" -2 () "admin loading stale" "server" "" "" "Commands that took long: GET [n], LEN, RESET.";
    "SLOWLOG GET" -2 () "admin loading stale" "" "" "[<count>]" "The latest, -1 for all.";
    "SLOWLOG LEN" 2 () "admin loading stale" "" "" "" "How many there are.";
    "SLOWLOG RESET" 2 () "admin loading stale" "" "" "" "Forget them.";
    "SPUBLISH" 3 () "fast loading pubsub stale" "pubsub" "" "" "The same to a shard channel.";
    "SSUBSCRIBE" -2 () "always loading noscript pubsub stale" "pubsub" "" "" "Receive what is published.";
    "SUBSCRIBE" -2 () "always loading noscript pubsub stale" "pubsub" "" "" "Receive what is published.";
    "SUNSUBSCRIBE" -1 () "always loading noscript pubsub stale" "pubsub" "" "" "Receive it no longer.";
    "SWAPDB" 3 () "fast write" "server dangerous keyspace" "" "" "Exchange the keys of two databases.";
    "TIME" 1 () "fast loading stale" "server" "" "" "[unix seconds, microseconds].";
    "UNSUBSCRIBE" -1 () "always loading noscript pubsub stale" "pubsub" "" "" "Receive it no longer.";
    "UNWATCH" 1 () "allow_busy fast loading noscript stale" "transactions" "" "" "Forget what is watched.";
    "WAIT" 3 () "noscript" "generic connection" "" "" "How many replicas have all writes so far; waits for that many, at most so many ms.";
    "WAITAOF" 4 () "noscript" "server" "" "" "Whether all writes so far are in the append-only file on the disk; waits for that, at most so many ms.";
    "WATCH" -2 (1 -1 1) "allow_busy at_once fast loading noscript stale" "transactions" "RO" "" "Let the transaction fail if one of these keys is changed.";
    "XGROUP CREATE" -5 (2 2 1) "denyoom write" "" "RW insert" "<key> <group> (<id>|$) [MKSTREAM] [ENTRIESREAD <n>]" "Make a group that reads what comes after an id.";
    "XGROUP CREATECONSUMER" 5 (2 2 1) "denyoom write" "" "RW insert" "<key> <group> <consumer>" "Make a consumer.";
    "XGROUP DELCONSUMER" 5 (2 2 1) "write" "" "RW delete" "<key> <group> <consumer>" "Delete one, and what is pending for it.";
    "XGROUP DESTROY" 4 (2 2 1) "write" "" "RW delete" "<key> <group>" "Delete a group.";
    "XGROUP SETID" -5 (2 2 1) "write" "" "RW update" "<key> <group> (<id>|$) [ENTRIESREAD <n>]" "Have a group go on after another id.";
    "XINFO CONSUMERS" 4 (2 2 1) "readonly" "" "RO access" "<key> <group>" "What is known of a group's consumers.";
    "XINFO GROUPS" 3 (2 2 1) "readonly" "" "RO access" "<key>" "What is known of a stream's groups.";
    "XINFO STREAM" -3 (2 2 1) "readonly" "" "RO access" "<key> [FULL [COUNT <n>]]" "What is known of a stream.";
}

/// Places of the table by name: a power of two, four times the commands or more, so that a name is found at the first look mostly.
const PLACES: usize = 1024;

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
const fn place_of(name: &[u8]) -> usize {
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
        let arity = self.arity as i64;
        if arity >= 0 {
            arguments as i64 == arity
        } else {
            arguments as i64 >= -arity
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::owner::testing::{run, Regions};
    use crate::owner::Policy;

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

    #[test]
    fn each_row_has_its_function() {
        let mut owner = Regions::new().create(16 << 20, 1 << 20, Policy::ALL[0].1);
        for spec in COMMANDS {
            for arguments in [spec.arity.unsigned_abs() as usize, spec.arity.unsigned_abs() as usize + 2] {
                let mut args = vec![&b"1"[..]; arguments];
                args[0] = spec.name.as_bytes();
                // One that is in no module's match panics.
                assert!(!run(&mut owner, &args).is_empty(), "{}", spec.name);
            }
        }
    }
}
