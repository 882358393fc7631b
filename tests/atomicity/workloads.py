"""What the oracle's writer runs: cycles of atomic writes, with the reads that would show half of one."""

import dataclasses

from tests.support.payloads import sealed, text
from tests.support.write_commands import FAR_MS

VERSION = "700000000"
"""The writer replaces this text with a higher number in each cycle."""
HASH_TAG = "{k}"


@dataclasses.dataclass(frozen=True)
class Workload:
    """Commands are text, or lists of words. In a step, `;` joins commands to a transaction."""

    name: str
    steps: list
    """One cycle. After a failed write the cycle restarts, so the first step must be valid in every state."""
    reads: list
    setup: list = dataclasses.field(default_factory=list)
    batch: int = 1
    """Versions that the writer sends in one pipeline, so that a cheap step keeps the server busy."""
    config: str = ""
    """Arguments of CONFIG SET at the primary."""
    is_full: bool = False
    """Whether the writer first fills the memory with keys that have a TTL."""
    seconds: float = 0.1
    """The least time for which a turn continues after its fault."""
    needs_wait: bool = False
    """Whether the first read depends on WAIT, which does not cover a replica's replica."""

    @property
    def has_one_key(self):
        """Whether the reads concern only the key `{k}`, which no write moves between databases."""
        keys = {word for read in self.reads for word in read.split()[1:2]}
        return keys == {HASH_TAG} and not any("other" in read for read in self.reads) and self.name != "MOVE"


def each(template, numbers):
    return " ".join(template.replace("#", f"{number:05}") for number in numbers)


# Collections lose 1,500 elements, and keep enough to stay large. Lists need over 1,000 chunks.
ALL, CHANGED, PROBES = range(1, 2101), range(1, 1501), (1, 2, 400, 800, 1200, 1499, 1500, 2100)
NAMES, IDS, PROBED = each("m#", CHANGED), each("#-0", CHANGED), each("m#", PROBES)
FIELDS = f"FIELDS {len(CHANGED)} {NAMES}"
ELEMENTS = each("element-#", range(24_000))
KEYS, PROBED_KEYS = each("key#", CHANGED), each("key#", PROBES)

HASH = ["HSET {k}a " + each("m# v", ALL)]
SET = ["SADD {k}a " + each("m#", ALL)]
ZSET = ["ZADD {k}a " + each("# m#", ALL)]
LIST = [f"RPUSH {{k}}a {ELEMENTS} " + each("last", range(600))]
STREAM = [
    *(f"XADD {{k}}a {number} f v" for number in ALL),
    *("XGROUP CREATE {k}a g 0", "XREADGROUP GROUP g me COUNT 1500 STREAMS {k}a >"),
]
READ_HASH = ["HLEN {k}", f"HMGET {{k}} {PROBED}"]
READ_TTLS = [f"HPEXPIRETIME {{k}} FIELDS {len(PROBES)} {PROBED}", "HLEN {k}"]
READ_SET = ["SCARD {k}", f"SMISMEMBER {{k}} {PROBED}"]
READ_ZSET = ["ZCARD {k}", f"ZMSCORE {{k}} {PROBED}", "ZRANGE {k} 0 0"]
READ_LIST = ["LLEN {k}", "LINDEX {k} 0", "LINDEX {k} 500", "LINDEX {k} -1"]
READ_STREAM = ["XLEN {k}", "XRANGE {k} - + COUNT 1", "XPENDING {k} g"]


def changes(setup, reads, *commands):
    """Each command changes a fresh copy of the collection `{k}a`."""
    for command in commands:
        yield Workload(command.split()[0], ["DEL {k} other; COPY {k}a {k}", command], reads, setup)


def replacements(setup, reads, *commands):
    """Each command replaces `{k}` alternately from its own shard and from another: `@` is the source."""
    for command in commands:
        steps = [command.replace("@", source) for source in ("{k}a", "b")]
        yield Workload(command.split()[0], steps, reads, setup)


def sources(command, element):
    """Two collections of 5,000 elements, which share some."""
    starts = {"{k}a": 1, "b": 1000}
    return [f"{command} {key} " + each(element, range(n, n + 5000)) for key, n in starts.items()]


def restore(first):
    members = b"".join(text(b"m%05d" % number) for number in range(first, first + 5000))
    return ["RESTORE", "{k}", "0", sealed(b"\x02\x80" + (5000).to_bytes(4, "big") + members), "REPLACE"]


def library():
    """`covers` returns whether the library is at least as new as a key that is written after it."""
    register = "redis.register_function{function_name='%s', flags={'no-writes'}, callback=function(k) %s end}"
    covers = f"return {VERSION} >= tonumber(redis.call('GET', k[1])) and 'covered' or 'library is behind'"
    lines = ("#!lua name=oracle", register % ("covers", covers), register % ("version", f"return {VERSION}"))
    return ["FUNCTION", "LOAD", "REPLACE", "\n".join(lines)]


SETS, ZSETS, PLACES = sources("SADD", "m#"), sources("ZADD", "# m#"), sources("GEOADD", "1.# 1 m#")
MSET = "MSET " + each(f"key# {VERSION}", CHANGED)
READ_KEYS = [f"MGET {PROBED_KEYS}", f"EXISTS {PROBED_KEYS}"]
FEW_KEYS = each("key#", PROBES[:6]).split()
READ_FEW = [*(f"GET {key}" for key in FEW_KEYS), f"MGET {' '.join(FEW_KEYS)}"]
PUSHES = ("LPUSH", "LPUSHX", "RPUSH", "RPUSHX")
SCRIPT = "for _, key in ipairs(KEYS) do redis.call('SET', key, ARGV[1]) end"
PAIRS = each(f"m# {VERSION}", ALL)

# fmt: off
REPLACEMENTS = [
    *replacements(SETS, READ_SET, "COPY @ {k} REPLACE", "SUNIONSTORE {k} @", "SINTERSTORE {k} @ @",
                  "SDIFFSTORE {k} @ nothing"),
    *replacements(ZSETS, READ_ZSET, "ZUNIONSTORE {k} 1 @", "ZINTERSTORE {k} 1 @", "ZDIFFSTORE {k} 1 @",
                  "ZRANGESTORE {k} @ 0 -1"),
    *replacements(PLACES, READ_ZSET, "GEORADIUS @ 1 1 99 km STORE {k}",
                  "GEORADIUSBYMEMBER @ m02000 99 km STORE {k}",
                  "GEOSEARCHSTORE {k} @ FROMLONLAT 1 1 BYRADIUS 99 km"),
    *replacements(SETS, READ_LIST, "SORT @ ALPHA STORE {k}"),
    Workload("RESTORE", [restore(1), restore(1000)], READ_SET),
    Workload("RENAME", ["DEL {k}new; COPY {k}a {k}new", "RENAME {k}new {k}",
                        "DEL other; COPY b other", "RENAME other {k}"], READ_SET, SETS),
    Workload("SET", [f"SET {{k}} {VERSION}:{'x' * 300_000}:{VERSION}"], ["GET {k}", "STRLEN {k}"]),
    Workload("SWAPDB", ["SWAPDB 0 1", "SWAPDB 1 0"], READ_KEYS,
             ["MSET " + each("key# zero", CHANGED), "SELECT 1", "MSET " + each("key# one", CHANGED[1:]),
              "SELECT 0"]),
]
WORKLOADS = [
    Workload("HSET", ["HSET {k} " + each(f"m# {VERSION}", range(20_000))],
             ["HMGET {k} " + each("m#", (*range(0, 20_000, 3000), 19_999)), "HLEN {k}"]),
    Workload("HMSET", [f"HMSET {{k}} {PAIRS}"], READ_HASH),
    Workload("HSETEX", [f"HSETEX {{k}} EX 999 FIELDS {len(ALL)} {PAIRS}"], READ_HASH),
    *changes(HASH, READ_HASH, f"HDEL {{k}} {NAMES}", f"HGETDEL {{k}} {FIELDS}"),
    *changes(HASH, READ_TTLS, f"HEXPIRE {{k}} 999 {FIELDS}", f"HPEXPIRE {{k}} 0 {FIELDS}",
             f"HEXPIREAT {{k}} {FAR_MS // 1000} {FIELDS}", f"HPEXPIREAT {{k}} {FAR_MS} {FIELDS}",
             f"HGETEX {{k}} EX 999 {FIELDS}"),
    *changes([*HASH, f"HEXPIRE {{k}}a 999 {FIELDS}"], READ_TTLS, f"HPERSIST {{k}} {FIELDS}"),
    *changes(["SADD {k}a " + each("n#", ALL)], READ_SET, f"SADD {{k}} {NAMES}"),
    *changes(SET, READ_SET, f"SREM {{k}} {NAMES}"),
    *changes(SET, ["SCARD {k}"], "SPOP {k} 1500"),
    *changes(SET, ["SUNION nothing other", "EXISTS {k} other"], "SMOVE {k} other m00001"),
    *changes(SET, [f"SMISMEMBER {{k}} {PROBED}", "EXISTS {k} other"], "RENAMENX {k} other", "UNLINK {k}",
             "EXPIRE {k} 0", "PEXPIRE {k} 0", "EXPIREAT {k} 1", "PEXPIREAT {k} 1"),
    Workload("MOVE", ["SELECT 1; DEL {k}; SELECT 0; DEL {k}; COPY {k}a {k}", "MOVE {k} 1"], READ_SET, SET),
    *changes(ZSET, READ_ZSET, "ZADD {k} " + each("-# m#", CHANGED), "GEOADD {k} " + each("1.# 1 m#", CHANGED),
             f"ZREM {{k}} {NAMES}", "ZREMRANGEBYRANK {k} 0 1499", "ZREMRANGEBYSCORE {k} 0 1500",
             "ZPOPMIN {k} 1500", "ZPOPMAX {k} 1500", "ZMPOP 1 {k} MIN COUNT 1500",
             "BZMPOP 1 1 {k} MAX COUNT 1500"),
    *changes(["ZADD {k}a " + each("0 m#", ALL)], READ_ZSET, "ZREMRANGEBYLEX {k} - [m01500"),
    *changes(LIST, READ_LIST, *(f"{push} {{k}} {ELEMENTS}" for push in PUSHES),
             "LPOP {k} 24000", "RPOP {k} 24000", "LMPOP 1 {k} LEFT COUNT 24000",
             "BLMPOP 1 1 {k} RIGHT COUNT 24000"),
    *changes([*LIST, *LIST, *LIST], READ_LIST, "LTRIM {k} 24000 -1"),
    *changes(["RPUSH {k}a " + each("element-# removed", range(15_000))], READ_LIST, "LREM {k} 0 removed"),
    *changes(["RPUSH {k}a " + each("m#", ALL)], ["LLEN {k}", "EXISTS {k} other"],
             "LMOVE {k} other LEFT LEFT", "BLMOVE {k} other LEFT LEFT 1", "RPOPLPUSH {k} other",
             "BRPOPLPUSH {k} other 1"),
    *changes(STREAM, READ_STREAM, "XADD {k} MAXLEN 600 9999 f v", "XTRIM {k} MAXLEN 600", f"XDEL {{k}} {IDS}",
             f"XDELEX {{k}} DELREF IDS 1500 {IDS}", f"XACK {{k}} g {IDS}", f"XACKDEL {{k}} g IDS 1500 {IDS}",
             f"XCLAIM {{k}} g other 0 {IDS} JUSTID", "XAUTOCLAIM {k} g other 0 0 COUNT 1500 JUSTID",
             "XGROUP DELCONSUMER {k} g me"),
    *changes(STREAM[:-1], READ_STREAM, "XREADGROUP GROUP g me COUNT 1500 STREAMS {k} >"),
    Workload("MSET", [MSET], READ_KEYS),
    Workload("MSET-few", ["MSET " + each(f"key# {VERSION}", PROBES[:6])], READ_FEW, batch=10, seconds=1),
    Workload("MSETEX", [f"MSETEX 1500 {MSET[5:]} EX 999"], READ_KEYS),
    Workload("MSETNX", [f"DEL {KEYS}", f"MSETNX {MSET[5:]}"], READ_KEYS),
    Workload("DEL", [MSET, f"DEL {KEYS}"], READ_KEYS),
    Workload("FLUSHDB", [MSET, "FLUSHDB"], READ_KEYS),
    Workload("FLUSHALL", [MSET, "FLUSHALL"], READ_KEYS),
    Workload("MULTI", ["; ".join([*(f"SET {key} {VERSION}" for key in FEW_KEYS), f"HSET {{k}} {PAIRS}"])],
             READ_FEW + READ_HASH),
    Workload("EVAL", [["EVAL", SCRIPT, "6", *FEW_KEYS, VERSION]], READ_FEW, batch=30),
    Workload("FUNCTION", [library(), "WAIT 1 1000", f"SET {{k}} {VERSION}"],
             ["FCALL_RO covers 1 {k}", "FCALL_RO version 0"], config="appendfsync always", needs_wait=True),
    *REPLACEMENTS,
]
# fmt: on
WORKLOADS += [
    dataclasses.replace(one, name=f"{one.name}-{policy}", config=f"maxmemory-policy {policy}", is_full=True)
    # No policy that could evict the workload's own keys.
    for policy in ("volatile-lru", "noeviction")
    for one in REPLACEMENTS
]
