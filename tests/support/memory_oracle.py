"""Random large writes to an instance and to a real Redis, while the data stay below 85 % of `--memory`.

The oracle computes the size of the data from the lengths that Redis reports. It deletes keys until the next
unit fits with all its copies, so any eviction or OOM is a fault. What a stopped worker claims counts in
addition, because it cannot return its free pages.

A seed determines the steps, except that a worker's claim when it stops can cause further deletions.
"""

import contextlib
import functools
import itertools
import random
import time
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import redis

import shmcache
from shmcache._engine import key_slot, taken_bytes_max
from shmcache.protocol.shm.slot_table import SlotTable
from shmcache.server.common.gather import read_regions
from shmcache.server.supervisor.regions import list_objects
from tests.support.instance import CheckFailed, running_instance, wait_until
from tests.support.room import MB, PATIENCE_S, stats
from tests.support.seeds import SEED_VARIABLE
from tests.support.signals import stopped

SHARE_BYTES = 16 * MB
PAGE_BYTES = 4096
EMPTY_SHARD_BYTES = 128 << 10
"""The index, and the roots of the collections."""
STEPS_SHOWN = 20

KINDS = {
    "string": ("STRLEN", "GET"),
    "hash": ("HLEN", "HGETALL"),
    "list": ("LLEN", "LRANGE", 0, -1),
    "set": ("SCARD", "SMEMBERS"),
    "zset": ("ZCARD", "ZRANGE", 0, -1),
    "stream": ("XLEN", "XRANGE", "-", "+"),
    # A list of very large elements, for blocked commands.
    "jobs": ("LLEN", "LRANGE", 0, -1),
    # Many small strings with one hash tag.
    "burst": ("EXISTS", "MGET"),
    # Zeros that fill the cache cheaply.
    "ballast": ("STRLEN", "GETRANGE", -9, -1),
}
"""The command for the length, then the one for the contents with its arguments."""
TYPES = list(KINDS)[:6]
FORMS = ["alone", "pipeline", "multi", "script"]
STORES = {
    "sets": [
        ("set", "SUNIONSTORE {0} {1} {2}"),
        ("set", "SINTERSTORE {0} {1} {1}"),
        ("set", "SDIFFSTORE {0} {1} {2}"),
    ],
    "sorted sets": [
        ("zset", "ZUNIONSTORE {0} 2 {1} {2}"),
        ("zset", "ZINTERSTORE {0} 2 {1} {1}"),
        ("zset", "ZDIFFSTORE {0} 1 {1}"),
        ("zset", "ZRANGESTORE {0} {1} 1 -1"),
    ],
    "others": [("list", "SORT {1} BY nosort STORE {0}"), ("string", "BITOP XOR {0} {1} {2}")],
}
"""The type of the keys, and the command. `{0}` is the destination."""
SHRINKS = [
    ("list", "LTRIM {} 0 3"),
    ("zset", "ZREMRANGEBYRANK {} 3 -1"),
    ("stream", "XTRIM {} MAXLEN 3"),
    ("string", "GETDEL {}"),
    ("hash", "PEXPIREAT {} 1"),
]

SCRIPT = """
local replies, at = {}, 1
while at <= #ARGV do
    local last = at + ARGV[at]
    replies[#replies + 1] = redis.call(unpack(ARGV, at + 1, last))
    at = last + 1
end
return replies
"""


@functools.cache
def tag_of(shard, shards):
    table, tags = SlotTable(shards), (f"{{{number}}}" for number in itertools.count())
    return next(tag for tag in tags if table.shard_of(key_slot(tag)) == shard)


def headers(instance):
    return list(read_regions(instance.name, instance.options["workers"]).headers.values())


def evicted(instance):
    return sum(shard["evicted"] for shard in headers(instance))


def shard_table(instance):
    return "\n".join(
        f"shard {shard['shard']:2}: "
        + ", ".join(f"{name} {shard[name + '_bytes'] / MB:5.1f} MB" for name in ("limit", "used", "held"))
        + f", evicted {shard['evicted']}"
        for shard in headers(instance)
    )


def taken_bytes(instance):
    """By `st_blocks`. One pass could count memory twice while it moves to another shard."""
    passes = [{item.name: item.allocated_bytes for item in list_objects(instance.name)} for _ in range(2)]
    return sum(min(one[name] for one in passes) for name in passes[0] if name.endswith((".data", ".hints")))


def patient_instance(workers, memory_bytes, **options):
    return running_instance(
        workers=workers,
        memory=memory_bytes,
        resp="127.0.0.1:0",
        worker_timeout=0,
        script_time=PATIENCE_S * 1000,
        log_level="warning",
        **options,
    )


def redis_client(port):
    return redis.Redis("127.0.0.1", port, socket_timeout=PATIENCE_S, retry=None)


def execute(client, form, commands, keys):
    """Returns the replies, or raises the first error."""
    if form == "alone":
        return [client.execute_command(*command) for command in commands]
    if form == "script":
        words = [word for command in commands for word in (len(command), *command)]
        return client.eval(SCRIPT, len(keys), *keys, *words)
    pipeline = client.pipeline(transaction=form == "multi")
    for command in commands:
        pipeline.execute_command(*command)
    # redis-py would take seconds to format large arguments for its error message.
    replies = pipeline.execute(raise_on_error=False)
    for reply in replies:
        if isinstance(reply, Exception):
            raise reply
    return replies


def blocked_move(client, instance, source, target, element):
    """Serves a blocked BLMOVE by a push, and returns both replies."""
    table = SlotTable(instance.options["workers"])
    shards = {table.shard_of(key_slot(key)) for key in (source, target)}
    with ThreadPoolExecutor(1) as pool:
        move = pool.submit(client.blmove, source, target, PATIENCE_S, "LEFT", "RIGHT")
        wait_until(
            lambda: move.done() or any(stats(instance, shard)["blocked_commands"] for shard in shards),
            PATIENCE_S,
            "BLMOVE blocks",
        )
        try:
            length = client.rpush(source, element)
        except Exception:
            client.rpush(source, "ends the wait")
            raise
        return [length, move.result()]


def _plain(reply):
    if isinstance(reply, list | tuple):
        return [_plain(part) for part in reply]
    return True if reply in ("OK", b"OK") else reply


def _brief(thing):
    if isinstance(thing, list | tuple | set | dict):
        more = f" and {len(thing) - 6} more" if len(thing) > 6 else ""
        return f"({' '.join(map(_brief, itertools.islice(thing, 6)))}{more})"
    return f"<{len(thing)} bytes>" if isinstance(thing, bytes) and len(thing) > 20 else str(thing)


class Key(NamedTuple):
    name: str
    kind: str
    shard: int
    burst_keys: int = 0

    @property
    def names(self):
        return [f"{self.name}:{number}" for number in range(self.burst_keys)] or [self.name]


class Write(NamedTuple):
    commands: list
    keys: list
    need_bytes: int
    """All that it writes. What it replaces or removes counts until the unit has ended."""


class Oracle:
    def __init__(self, instance, clients, reference, seed):
        self.instance, self.clients, self.reference = instance, clients, reference
        self.workers, self.memory_bytes = instance.options["workers"], instance.options["memory"]
        self.chance = random.Random(f"{seed} {self.workers} {instance.options['policy']}")
        self.room_bytes = int(0.85 * self.memory_bytes)
        self.typical_bytes = min(SHARE_BYTES, self.room_bytes // 4)
        self.element_bytes = {kind: self.chance.choice([20_000, 60_000, 250_000]) for kind in TYPES[1:]}
        self.element_bytes |= {"jobs": self.typical_bytes // 2, "burst": 8000}
        self.busy_shards = self.chance.sample(range(self.workers), min(3, self.workers))
        self.sizes = {}
        self.absent = {}
        """The claim of each shard whose worker is stopped."""
        self.steps = []
        self.evicted_before = evicted(instance)
        self._numbers = itertools.count(1)
        self._decks = {}
        self._operands = []

    # Choices

    def _deal(self, *choices):
        """Each choice comes once before any comes again, so that a short run covers them."""
        if not self._decks.get(choices):
            self._decks[choices] = self.chance.sample(choices, len(choices))
        return self._decks[choices].pop()

    def _size(self):
        return int(
            self.typical_bytes * self._deal(0.05, 0.2, 0.5, 0.6, 1, 1.3) * self.chance.uniform(0.9, 1.1)
        )

    def _value(self, size):
        return (self.chance.randbytes(251) * (size // 251 + 1))[:size]

    def _new_key(self, kind, shard=None):
        while shard is None or shard in self.absent:
            shard = self.chance.choice(
                self.busy_shards if self.chance.random() < 0.7 else range(self.workers)
            )
        return Key(f"{tag_of(shard, self.workers)}{kind}{next(self._numbers)}", kind, shard)

    def _free_keys(self, *kinds):
        """The writes of a unit share no key, so that the need of each is known beforehand."""
        keys = (key for key in self.sizes if key.kind in kinds and key.shard not in self.absent)
        return [key for key in keys if key not in self._operands]

    def _target(self, kind):
        key = self.chance.choice([*self._free_keys(kind), self._new_key(kind)])
        self._operands.append(key)
        return key

    def _source(self, *kinds):
        if not self._free_keys(*kinds):
            self._run("pipeline", self._fill(self._new_key(self.chance.choice(kinds)), self._size()))
        key = self.chance.choice(self._free_keys(*kinds) or [self._new_key(kinds[0])])
        self._operands.append(key)
        return key

    # Accounting

    def _bytes(self, kind, length):
        if kind not in self.element_bytes:
            # APPEND and SETRANGE leave a quarter as room to grow.
            return length + (length // 4 if kind == "string" else 0) + 2 * PAGE_BYTES
        pages = (self.element_bytes[kind] + 128) // PAGE_BYTES + 1
        return length * pages * PAGE_BYTES

    def _data_by_shard(self):
        data = [EMPTY_SHARD_BYTES] * self.workers
        for key, size in self.sizes.items():
            data[key.shard] += size
        return [max(size, self.absent.get(shard, 0)) for shard, size in enumerate(data)]

    def _make_room(self, write):
        """Returns False if the write cannot fit beside the keys that must stay."""
        allowed = self.room_bytes - write.need_bytes
        keys = [key for key in self._free_keys(*KINDS) if key not in write.keys]
        if sum(self._data_by_shard()) - sum(self.sizes[key] for key in keys) > allowed:
            return False
        self.chance.shuffle(keys)
        keys.sort(key=lambda key: key.kind != "ballast")
        while sum(self._data_by_shard()) > allowed:
            key = keys.pop()
            self._compare("alone", Write([(self._deal("DEL", "UNLINK"), *key.names)], [key], 0))
        return True

    # Writes

    def _fill(self, key, size):
        if key.kind == "string":
            return Write(
                [("SET", key.name, self._value(size), "EX", 100_000)], [key], self._bytes("string", size)
            )
        each = self.element_bytes[key.kind]
        items = [(next(self._numbers), self._value(each)) for _ in range(size // each + 1)]
        if key.kind == "stream":
            commands = [("XADD", key.name, f"{number}-0", "field", value) for number, value in items]
        elif key.kind in ("hash", "zset"):
            commands = [("HSET" if key.kind == "hash" else "ZADD", key.name, *itertools.chain(*items))]
        else:
            name = "SADD" if key.kind == "set" else self._deal("LPUSH", "RPUSH")
            commands = [(name, key.name, *(value for _, value in items))]
        return Write(commands, [key], self._bytes(key.kind, len(items)))

    def _add(self, kind):
        return self._fill(self._target(kind), self._size())

    def _mset(self, name):
        keys, size = [self._target("string") for _ in range(3)], self._size() // 2
        words = [word for key in keys for word in (key.name, self._value(size))]
        return Write([(name, *words)], keys, 3 * self._bytes("string", size))

    def _grow(self, name):
        key, size = self._source("string"), self._size()
        words = (self._value(size),) if name == "APPEND" else (size, self._value(100))
        return Write([(name, key.name, *words)], [key], self.sizes.get(key, 0) + self._bytes("string", size))

    def _copy(self, name):
        source = self._source(*TYPES)
        if source not in self.sizes:
            return self._add(source.kind)
        target = self._target(source.kind)
        if name == "RESTORE":
            words = (target.name, 0, self.reference.dump(source.name), "REPLACE")
        else:
            words = (source.name, target.name, *["REPLACE"] * (name == "COPY"))
        return Write([(name, *words)], [source, target], self.sizes[source])

    def _store(self, family):
        # SORT with STORE may lock all shards, also a stopped one.
        kind, line = self._deal(*STORES["sets" if self.absent and family == "others" else family])
        sources = [self._source(kind) for _ in range(1 + ("{2}" in line))]
        keys = [self._target(kind), *sources]
        command = line.format(*(key.name for key in keys)).split()
        return Write([command], keys, sum(self.sizes.get(key, 0) for key in sources))

    def _shrink(self, _):
        kind, line = self._deal(*SHRINKS)
        key = self._source(kind)
        return Write([line.format(key.name).split()], [key], 0)

    def _write(self):
        build, argument = self._deal(
            *((self._add, kind) for kind in TYPES),
            *((self._grow, name) for name in ("APPEND", "SETRANGE")),
            *((self._copy, name) for name in ("COPY", "RENAME", "RESTORE")),
            *((self._store, family) for family in STORES),
            (self._mset, "MSET"),
            (self._shrink, None),
        )
        return build(argument)

    # Steps

    def step(self):
        form = self._deal(*FORMS, *FORMS, "blocked", "burst")
        if form == "blocked":
            source, target = self._new_key("jobs"), self._target("jobs")
            push = ("RPUSH", source.name, self._value(self.element_bytes["jobs"]))
            move = ("LMOVE", source.name, target.name, "LEFT", "RIGHT")
            self._run(form, Write([push, move], [source, target], 2 * self._bytes("jobs", 1)))
        elif form == "burst":
            each = self.element_bytes[form]
            key = self._new_key(form)._replace(burst_keys=self.typical_bytes // each)
            commands = [("SET", name, self._value(each), "EX", 100_000) for name in key.names]
            self._run("pipeline", Write(commands, [key], self._bytes(form, len(commands))))
        else:
            writes = [self._write() for _ in range(1 if form == "alone" else self._deal(1, 2))]
            commands = [command for write in writes for command in write.commands]
            keys = [key for write in writes for key in write.keys]
            self._run(form, Write(commands, keys, sum(write.need_bytes for write in writes)))
        self._operands.clear()

    def add_ballast(self):
        """Fills the shards unevenly, until only a few large writes have room."""
        for shard in itertools.cycle(self.chance.sample(range(self.workers), self.workers)):
            if sum(self._data_by_shard()) > self.room_bytes - 4 * self.typical_bytes:
                return
            key, size = (
                self._new_key("ballast", shard),
                int(self.typical_bytes * self.chance.uniform(0.6, 0.95)),
            )
            self._run(
                "alone", Write([("SETRANGE", key.name, size, "end")], [key], self._bytes(key.kind, size))
            )

    def flush(self):
        command = (self._deal("FLUSHALL", "FLUSHDB"), self.chance.choice(["SYNC", "ASYNC"]))
        self._compare("alone", Write([command], list(self.sizes), 0))

    def stop_a_worker(self):
        shard = self.chance.choice(self.busy_shards)
        # Its answer shows that it has finished its part of the last unit.
        stats(self.instance, shard)
        with stopped(self.instance.worker_pid(shard)):
            header = headers(self.instance)[shard]
            self.absent[shard] = max(header[name] for name in ("limit_bytes", "held_bytes", "used_bytes"))
            self.steps.append(f"shard {shard} is stopped, and claims {self.absent[shard] / MB:.1f} MB")
            for _ in range(2):
                self.step()
            self.absent.clear()
            self.steps.append(f"shard {shard} continues")

    def kill_a_worker(self):
        """The kill comes at about the time when the worker takes memory for a write."""
        key = self._new_key("string")
        write = Write([("SETRANGE", key.name, self.typical_bytes, "x")], [key], self.typical_bytes + MB)
        assert self._make_room(write)
        self.steps.append(f"kill shard {key.shard} during {_brief(write.commands)}")
        with ThreadPoolExecutor(1) as pool:
            reply = pool.submit(self.clients["native"].execute_command, *write.commands[0])
            time.sleep(self.chance.uniform(0, 0.01))
            generation = self.instance.kill_worker(key.shard)
            self.instance.wait_healed(key.shard, generation, PATIENCE_S)
            with contextlib.suppress(shmcache.errors.OutcomeUnknown):
                reply.result()
        assert self.clients["native"].strlen(key.name) in (0, self.typical_bytes + 1), "a partial write"
        self.clients["native"].delete(key.name)
        self._check_memory()

    def _run(self, form, write):
        if self._make_room(write):
            self._compare(form, write)

    # Checks

    def _compare(self, form, write):
        way = self.chance.choice(list(self.clients))
        client, names = self.clients[way], [key.name for key in write.keys]
        self.steps.append(
            f"{sum(self._data_by_shard()) / MB:.1f} + {write.need_bytes / MB:.1f} MB, {way}, {form}, "
            f"shards {_brief([key.shard for key in write.keys])}: {_brief(write.commands)}"
        )
        if form == "blocked":
            ours = blocked_move(client, self.instance, *names, write.commands[0][2])
        else:
            ours = execute(client, form, write.commands, names)
        theirs = execute(self.reference, form, write.commands, names)
        self._check_memory()
        assert _plain(ours) == _plain(theirs), f"the replies are {_brief(ours)}, in Redis {_brief(theirs)}"
        for key in write.keys:
            if length := self._read(KINDS[key.kind][0], *key.names):
                self.sizes[key] = self._bytes(key.kind, length)
            else:
                self.sizes.pop(key, None)
        if self.chance.random() < 0.2:
            self._check_contents(write.keys)

    def _read(self, *command):
        ours, theirs = (one.execute_command(*command) for one in (self.clients["native"], self.reference))
        assert _plain(ours) == _plain(theirs), (
            f"{_brief(command)} is {_brief(ours)}, in Redis {_brief(theirs)}"
        )
        return theirs

    def _check_contents(self, keys):
        for key in keys:
            _, name, *words = KINDS[key.kind]
            self._read(name, *key.names, *words)

    def _check_memory(self):
        count = evicted(self.instance) - self.evicted_before
        assert not count, f"keys were evicted: {count}"
        taken = taken_bytes(self.instance)
        bound = self.workers * taken_bytes_max(self.memory_bytes // self.workers)
        assert taken <= bound, f"the regions take {taken / MB:.1f} MB, above the bound of {bound / MB:.1f} MB"

    def check_all(self):
        self._check_memory()
        self._read("DBSIZE")
        self._check_contents(self.sizes)


@contextlib.contextmanager
def memory_oracle(instance, redis_port, seed):
    with (
        shmcache.connect(instance.url, timeout=PATIENCE_S) as native,
        redis_client(instance.resp_port) as port,
        redis_client(redis_port) as reference,
    ):
        reference.flushall()
        oracle = Oracle(instance, {"native": native, "Redis port": port}, reference, seed)
        try:
            yield oracle
            oracle.check_all()
        except Exception as error:
            lines = [
                f"{type(error).__name__}: {error}",
                f"{SEED_VARIABLE}={seed}; 85 % are {oracle.room_bytes / MB:.1f} MB",
                "The last steps (data + need):",
                *[f"{number:4} {step}" for number, step in enumerate(oracle.steps)][-STEPS_SHOWN:],
                shard_table(instance),
            ]
            raise CheckFailed("\n".join(lines)) from None
