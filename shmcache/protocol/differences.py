"""How single commands differ from Redis, for the command reference (`reference.py`).

What concerns many commands, or the Python client alone, is in docs/reference/compatibility.md.
"""

from typing import Final

_FIELD_TTL: Final = "HEXPIRE, HEXPIREAT, HPEXPIRE, HPEXPIREAT, HGETEX, HSETEX"
_BLOCKING_POPS: Final = "BLMOVE, BLMPOP, BLPOP, BRPOP, BRPOPLPUSH, BZMPOP, BZPOPMAX, BZPOPMIN"
_RADIUS: Final = "GEORADIUS, GEORADIUS_RO, GEORADIUSBYMEMBER, GEORADIUSBYMEMBER_RO"
_LEXICOGRAPHIC: Final = "ZLEXCOUNT, ZRANGE, ZRANGEBYLEX, ZREMRANGEBYLEX, ZREVRANGEBYLEX"

DIFFERENCES: Final[tuple[tuple[str, str], ...]] = (
    # Commands that Redis does not have
    ("LEASE, FILL, LEAVE, UNLEASE", "Redis has no such command. See [leases](../internals/leases.md)."),
    (
        "PEERDEL",
        "Redis has no such command. See [active-active](../operations/replication.md#invalidate-keys). "
        "STRINGS spares other types, and locks. A transaction refuses it.",
    ),
    (
        "UNCOUNTED, CACHECOUNT",
        "Redis has no such command. `Cache` uses them for [its statistics](metrics.md#functions).",
    ),
    (
        "GETSTAMP, KEYSTAMP, CHECKSTAMP",
        "Redis has no such command. See [compare-and-set](../guides/client.md#compare-and-set).",
    ),
    # Strings
    (
        "SET",
        "IFSTAMP ([compare-and-set](../guides/client.md#compare-and-set)) and WAIT "
        "([a queue for locks](../internals/leases.md)) are extensions. Combining NX or XX with IFEQ or IFNE "
        "is a syntax error; Redis 8.8 accepts them after the condition.",
    ),
    (
        "SET, DELEX",
        "For ACLs, IFEQ, IFNE, IFDEQ and IFDNE also read the key.",
    ),
    ("DELIFEQ", "It is a command of Valkey. For ACLs, it also reads the key."),
    (
        "INCRBYFLOAT, INCREX",
        "Up to 10^20, the arithmetic is decimal and rounds to 17 places; Redis uses a long double. "
        "Larger results are 64-bit floats, in their shortest decimal form. Hexadecimal numbers are rejected.",
    ),
    (
        "INCREX",
        "ENEW is an extension: only a key that the command creates gets the TTL. "
        "With ENX, so does an existing key without a TTL.",
    ),
    (
        "LCS",
        "It fails with LIMIT if (length1 + 1) x (length2 + 1) exceeds 2^27, whatever `proto-max-bulk-len` "
        "is. It needs one bit for each cell of that table, or two rows with LEN.",
    ),
    (
        "SETBIT, BITFIELD, PFADD",
        "A command that changes nothing writes nothing.",
    ),
    (
        "BITFIELD",
        "With OVERFLOW SAT, SET of a number near -2^63 into a shorter signed field stores the field's "
        "minimum. Redis 7.0 stores its maximum.",
    ),
    (
        "PFCOUNT",
        "Values have Redis' layout and hash, so they can move between the two. The estimate (Ertl's "
        "estimator) can differ within the standard error of 0.81 %. PFCOUNT never writes to the key.",
    ),
    ("PFADD", "If the client retries it after a lost reply, it may return 0 although it changed the key."),
    # Keys
    ("DEL", "If the client retries it after a lost reply, it may return 0 although it deleted the key."),
    (
        "SCAN",
        "The cursor also encodes the shard. A step that reaches a shard's end continues in the next shard. "
        "All databases share a shard's index, and a step passes over up to 20,000 keys of the others.",
    ),
    ("RANDOMKEY", "Over TCP, the Python client picks a shard first, so keys are not equally likely."),
    (
        "RENAME",
        "A large collection is copied unless both names have the same `{hash tag}`; active-active peers "
        "always copy it. A large string is copied if the command is cross-shard or in a transaction. A copy "
        "needs memory, and pauses the shards of both names for a time proportional to its size.",
    ),
    (
        "SORT, SORT_RO",
        "ALPHA compares bytes and ignores the locale. With BY and ALPHA, ties are ordered by element. "
        "If the user lacks `%R~*`, BY and GET fail with the ordinary key permission error.",
    ),
    (
        "RESTORE",
        "It reads [Redis' format](../operations/import-export.md#dump-and-restore). IDLETIME and FREQ are "
        "validated and ignored. If a payload repeats an element, the last one wins; Redis rejects it. "
        "APPEND is an extension: it adds the payload's elements to an existing collection.",
    ),
    (
        "MIGRATE",
        "It does not block other clients. A key that they change meanwhile is sent again, up to ten times. "
        "It sends one key at a time, so pipelines of DUMP and RESTORE are far faster for many keys.",
    ),
    (
        "OBJECT ENCODING",
        "A string's encoding follows from its value, so APPEND, SETRANGE and SETBIT do not make a short "
        "string `raw`. A compact collection is `listpack`, or `intset` for a set of up to 512 integers, as "
        "in Redis 7.2. A large one is `hashtable`, `skiplist` or `quicklist`. It stays large when it "
        "shrinks, except for a list that LTRIM or LPOP rewrites. A collection that is compact only by its "
        "total size reports the large encoding, as in Redis, but only while it has a long element.",
    ),
    ("OBJECT REFCOUNT", "Redis returns 2147483647 for small shared integers."),
    (
        "OBJECT IDLETIME",
        "It may be too low, but never too high. A use counts as of the end of its tick of the eviction "
        "clock, which advances whenever 1/64 of the keys have been written. The ticks of `allkeys-density` "
        "are 1/14 of the limit, count mostly added bytes, and date a use less exactly. So without writes the "
        "answer stays 0, as it does under policies other than density and LRU, which record no reads. It is "
        "at most the age of the worker. Hits in a near cache do not count.",
    ),
    # Hashes and sets
    (
        "HSCAN, SSCAN",
        "COUNT counts elements, not buckets: approximately, and up to 100,000. A compact collection is "
        "returned in one batch, a large one in hash order.",
    ),
    ("HRANDFIELD, SRANDMEMBER", "A count below -1,048,576 fails with LIMIT."),
    (
        "HLEN",
        "It counts an expired field until that is reclaimed, within about a second. Nothing else does.",
    ),
    (_FIELD_TTL, "Once a field has had a TTL, its hash stays in the large encoding."),
    (_FIELD_TTL, "The notification `hexpired` is emitted only for the last field of a hash, before `del`."),
    ("HSETEX", "NX and XX, which test the key, are Valkey's options."),
    # Lists
    ("LINDEX, LSET", "It takes O(log n) time in a large list."),
    ("LINSERT", "Once the pivot is found, the insertion takes O(log n) time."),
    ("LPOS", "RANK -9223372036854775808 is an error, as in Redis 7.2."),
    (_BLOCKING_POPS, "A hexadecimal timeout is rejected. One between -0.001 and 0 means no timeout."),
    # Sorted sets and geospatial indexes
    ("ZINTER, ZINTERSTORE, ZUNION, ZUNIONSTORE", "AGGREGATE COUNT of Redis 8 is not supported."),
    (
        "ZADD",
        "As in Redis 8.8, only a large sorted set preserves the score -0. Hexadecimal scores of over 53 bits "
        "are rounded digit by digit; Redis rounds once.",
    ),
    (
        "ZSCAN",
        "NOSCORES is Valkey's option. A batch has about COUNT members, "
        "up to 1/64 of the sorted set if that is more, or all of a compact one.",
    ),
    (
        _LEXICOGRAPHIC,
        "A lexicographic range over members with different scores is unspecified, as in Redis, and the "
        "results can differ.",
    ),
    (
        f"{_RADIUS}, GEOSEARCH, GEOSEARCHSTORE",
        "Near the poles and the date line, it finds every member in the shape, also those outside the nine "
        "cells that Redis searches. Unsorted results have another order, so ANY may pick other members.",
    ),
    # Streams
    (
        "XADD, XTRIM",
        "Trimming with `~` removes whole blocks of `stream-node-max-entries` entries, counted from the first "
        "entry that the stream ever had.",
    ),
    (
        "XADD",
        "With `--node`, the sequence number of a generated ID includes the node number, so that "
        "active-active peers generate different IDs. IDMP and IDMPAUTO are not supported.",
    ),
    (
        "XREADGROUP",
        "With CLAIM and BLOCK, a pending entry that becomes idle does "
        "not end the wait: the next call claims it, so use a finite timeout.",
    ),
    (
        "XREADGROUP, XCLAIM, XAUTOCLAIM",
        "An attempt that delivers nothing is not replicated or saved. So after a restart, a promotion or a "
        "slot move, XINFO CONSUMERS counts `idle` from then; a copy of the stream has only the last "
        "delivery. Creating a consumer aborts a WATCH of the stream. XAUTOCLAIM and a read with `>` deliver "
        "only the entries that fit into one reply.",
    ),
    ("XINFO GROUPS, XINFO STREAM", "`lag` is nil where Redis reports a negative number."),
    ("XINFO STREAM", "`radix-tree-keys` and `radix-tree-nodes` are made up: there is no radix tree."),
    # Transactions and databases
    (
        "EXEC",
        "Commands that touch no data (PING, CONFIG, PUBLISH, SUBSCRIBE) run after the others; their replies "
        "keep their positions. If a worker dies and the result is unknown, the reply is OUTCOMEUNKNOWN: the "
        "transaction then took effect in all shards or in none.",
    ),
    (
        "WATCH",
        "The expiry of a hash field does not count as a change, nor does a command that leaves the key as it "
        "was. Creating or deleting a stream's group or consumer (XGROUP, XREADGROUP) does count.",
    ),
    ("FLUSHDB", "Once a database other than 0 is in use, it deletes key by key while all clients wait."),
    ("SWAPDB", "It moves key by key while all clients wait, with a keyspace notification for each key."),
    (
        "SWAPDB",
        "It is refused if a key of database 0 has over 65,532 bytes. Keys take 4 bytes "
        "more in other databases, so a full cache may refuse it with OOM.",
    ),
    (
        "FLUSHALL, FLUSHDB, SWAPDB",
        "In a transaction or script, it works key by key as part of it, and locks all shards.",
    ),
    # Scripts
    (
        "SCRIPT KILL, FUNCTION KILL",
        "It also aborts a script that has written, and discards the writes. Redis replies UNKILLABLE.",
    ),
    (
        "FUNCTION LOAD",
        "While a library loads, it sees every Lua module that its functions see, but cannot call commands.",
    ),
    ("FUNCTION STATS", "It shows the name of the running command in lower case."),
    # Pub/sub
    (
        "PUBLISH, SPUBLISH, SUBSCRIBE, SSUBSCRIBE",
        "A channel name must have 1 to 4,096 bytes and no zero byte.",
    ),
    # Connections
    (
        "CLIENT KILL, CLIENT LIST, CLIENT PAUSE, CLIENT UNBLOCK, MONITOR, ACL LOG",
        "With `--resp-processes`, it covers only the clients of this connection's gateway process.",
    ),
    ("CLIENT PAUSE", "Expired keys are still deleted during a WRITE pause."),
    (
        "CLIENT TRACKING",
        "REDIRECT needs a client of the same gateway process. A writer that uses another gateway process or "
        "the Python client may get its reply before the invalidation is sent. A key that a transaction reads "
        "and changes may be invalidated twice. NOLOOP does not suppress the invalidations of a cross-shard "
        "command or transaction. In a transaction, the keys of all scripts are tracked, not only of those "
        "that read.",
    ),
    # Server
    (
        "INFO",
        "Counters are summed over the shards; other fields are the first shard's. In `keyspace`, `avg_ttl` "
        "is the average over all databases. Connection counters in `stats` cover "
        "this connection's gateway process, and "
        "`cpu` covers that process and the workers. `errorstats` has at most 128 rows, and counts other "
        "codes under `errorstat_OTHERS`.",
    ),
    (
        "INFO, MEMORY STATS",
        "Memory statistics describe shared memory: `allocated` is the entries and the index, `active` their "
        "pages, and `resident` what is taken from /dev/shm. The write logs count as the replication backlog.",
    ),
    (
        "INFO, LATENCY HISTOGRAM",
        "Command statistics cover the workers and this connection's gateway process. A cross-shard command "
        "counts once per shard, and OBJECT has one row for all subcommands. Latency buckets double in size. "
        "`latency-tracking no` hides the latencies, but they are still recorded.",
    ),
    ("LATENCY", "The only events are `command` and `fast-command`, as the workers execute them."),
    (
        "MEMORY USAGE",
        "It counts the entry, its index word, and all pages of a large collection, "
        "rounded up to the allocator's size classes. SAMPLES has no effect.",
    ),
    (
        "SLOWLOG GET",
        "Command names are in upper case, and IDs are timestamps in microseconds. A cross-shard command has "
        "an entry for each shard that was slow. The client's address and name are known only for clients of "
        "this gateway process, and not for cross-shard transactions. Fast commands that were timed together "
        "share one entry, marked `(one of N)`. Reads from shared memory appear only with a threshold of 0.",
    ),
    (
        "MONITOR",
        "It shows administrative commands too, except AUTH, HELLO, ACL and CONFIG. A script's calls appear "
        "as `lua` when it has ended, up to 1 MB of them.",
    ),
    ("COMMANDLOG", "It is a command of Valkey. Only the type `slow` exists: it is the log of SLOWLOG."),
    (
        "HOTKEYS",
        "It uses sampled accesses, including those of the Python client. A key's CPU time is an estimate: "
        "its share of the accesses times the workers' CPU time. NET and SLOTS are refused, and SAMPLE has no "
        "effect. A session lasts at most 600 seconds and belongs to one gateway process.",
    ),
    (
        "SYNC, REPLCONF",
        "It serves `redis-cli --rdb`, `--functions-rdb` and `--cluster backup`. No writes follow the file, "
        "and a Redis replica is refused. The gateway builds the file in "
        "memory, up to 512 MB and without a checksum. Each key is consistent, but the file is not a "
        "point-in-time snapshot.",
    ),
    ("DEBUG", "It is always enabled. SLEEP blocks only this connection."),
    ("COMMAND DOCS", "It returns no arguments or history."),
    ("COMMAND INFO", "It returns no tips. `denyoom` and `no_multi` describe shmcache's behaviour."),
    ("CONFIG GET", "`requirepass` reads as `(hidden)`, because only its hash is stored."),
    (
        "CONFIG SET",
        "Redis options that have no meaning here are stored and read back, without effect. "
        "`maxmemory` cannot exceed the size that the shared memory was laid out for. `maxmemory 0` restores "
        "`--memory`, although this gateway process reads it back as 0. "
        "`hash-max-listpack-entries` and the related limits are effective up to 65,522, and a restarted "
        "worker returns to the server's option. "
        "`notify-keyspace-events` accepts `d` and `m`, but emits no such events. "
        "TLS paths cannot be set; the server [reloads](../guides/redis-clients.md#tls) changed files.",
    ),
    (
        "SAVE, BGSAVE, BGREWRITEAOF",
        "It writes a [snapshot](../operations/persistence.md#from-a-running-instance), not an RDB file, to "
        "`--data-dir`, or else to the directory that `CONFIG GET dir` names. A start loads that directory "
        "only if `--data-dir` names it. The same holds for CONFIG SET of `save`, `appendonly` and "
        "`appendfsync`.",
    ),
    (
        "REPLICAOF, SLAVEOF",
        "The address is the `--listen` address of another shmcache instance, not a Redis port. "
        "The command is refused inside MULTI, and in a cluster. If the primary does not answer within 2 s, "
        "NO ONE is a failover: that primary becomes a replica when it returns.",
    ),
    (
        "SENTINEL",
        "Every node of a [cluster](../operations/cluster.md) answers it at its Redis port, with that port's "
        "users and passwords, and at `--resp-sentinel`. The master's name is the replica set's. The events "
        "are `+switch-master`, `+slave`, `+sentinel`, and `sdown` and `odown` of the master and replicas. "
        "Ping times and offsets are 0. Outside a cluster, and with `--resp-cluster`, the command is unknown.",
    ),
    (
        "CLUSTER NODES, CLUSTER SHARDS",
        "With `--resp-cluster`, the bus port, ping times and replication offsets are 0, and the epoch is "
        "that of the node's replica set plus the number of slot changes. A replica that lags "
        "or is in a full sync counts as failed.",
    ),
    (
        "CLUSTER SLOTS",
        "With `--resp-cluster`, each of several replica sets starts with 64 ranges. While a primary is "
        "silent, the nodes of its set name the standby; other nodes do so once it has taken over.",
    ),
    (
        "WAIT",
        "It covers the earlier writes of all clients. It also blocks inside MULTI, and covers its writes. "
        "A replica stops counting after 3 s of silence. In a cluster, the result is 0 until the standby "
        "has the writes. A replica that forwards writes forwards WAIT, too. Any other replica counts its own "
        "replicas, and refuses WAIT on a connection that has sent a write. WAIT fails with OUTCOMEUNKNOWN "
        "if the instance has begun a full or partial sync since the connection's last write. "
        "Scripts cannot call it. In the Python client and the command line, the client's timeout ends it.",
    ),
    (
        "WAITAOF",
        "As for WAIT, but it is never forwarded: a replica answers for its own disk and its own replicas, "
        "and refuses a `numreplicas` above 0 if it forwards writes. Replicas count only for an "
        "instance with up to 512 workers.",
    ),
    (
        "ACL SETUSER",
        "Command rules keep their order, without those that later rules undo; Redis rewrites them in the "
        "shortest form. Rules for commands and categories that only Redis 8.8, Valkey 9.1 or modules have "
        "(`+xnack`, `+json.get`) are kept and logged, without effect; other unknown names are rejected. "
        "Valkey's `db=...` and `resetdbs` are kept and logged, and make that user's rules or that selector "
        "allow nothing; `alldbs` is accepted. `%R` without a pattern is a syntax error, and so is Unicode "
        "white space in a pattern.",
    ),
    (
        "ACL SETUSER, ACL LOAD",
        "It closes the connections that use a lost permission for a blocking command, a subscription, "
        "MONITOR, client tracking or SYNC. Redis closes only subscribers that have lost a channel.",
    ),
    ("ACL LOAD", "If the file has no user `default`, that user is unchanged. Redis removes its password."),
    ("ACL LOG", "It omits commands that were denied inside scripts."),
)
"""Names of commands or subcommands, and a note that applies to each of them."""
