"""The keys that a cluster must hold. Each is written once, atomically, and its name gives its value."""

import hashlib
import itertools
from dataclasses import dataclass

from shmcache._engine import key_slot
from shmcache.errors import OutOfMemory, ShmcacheError

TTL_S = 1_000_000
_KINDS = ("hash", "hash", "list", "set", "zset", "stream")
_SIZES = {"string": (1, 200), "blob": (1, 92_000), "collection": (200, 100), "ballast": (200, 1000)}
"""Elements, and the bytes of each. Such collections are not compact."""
_BATCH = {"string": 300, "blob": 3, "collection": 12}


@dataclass(frozen=True)
class Key:
    name: str
    kind: str
    size: str
    has_ttl: bool

    @property
    def slot(self):
        return key_slot(self.name)

    @property
    def bytes(self):
        return _SIZES[self.size][0] * _SIZES[self.size][1]

    def elements(self):
        """They do not compress, and they sort in this order."""
        count, size = _SIZES[self.size]
        noise = hashlib.shake_128(self.name.encode()).digest(count * size)
        return [b"%04d" % at + noise[at * size : (at + 1) * size] for at in range(count)]

    def write(self, pipeline):
        elements, run = self.elements(), pipeline.execute_command
        numbered = list(itertools.chain.from_iterable(enumerate(elements)))
        match self.kind:
            case "string":
                run("SET", self.name, *elements)
            case "hash" | "zset":
                run("HSET" if self.kind == "hash" else "ZADD", self.name, *numbered)
            case "list" | "set":
                run("RPUSH" if self.kind == "list" else "SADD", self.name, *elements)
            case "stream":
                for element in elements:
                    pipeline.xadd(self.name, {"element": element})
        if self.has_ttl:
            pipeline.expire(self.name, TTL_S)

    def read(self, client):
        """The elements that a collection has."""
        match self.kind:
            case "hash":
                return sorted(client.hgetall(self.name).values())
            case "zset":
                return client.zrange(self.name, 0, -1)
            case "list":
                return client.lrange(self.name, 0, -1)
            case "set":
                return sorted(client.smembers(self.name))
        return [fields[b"element"] for _, fields in client.xrange(self.name)]


def names(prefix, is_wanted):
    """Key names whose slots are wanted."""
    return (name for number in itertools.count() if is_wanted(key_slot(name := f"{prefix}:{number}")))


def batch(pick, prefix, is_wanted, *, is_skewed, ballast_bytes):
    """New keys for one set. Only keys with a TTL fill the cache, so every evicting policy can make room."""
    free = names(prefix, is_wanted)
    if is_skewed:
        tag = next(free)
        free = (f"{{{tag}}}{number}" for number in itertools.count())
    counts = _BATCH | {"ballast": ballast_bytes // (_SIZES["ballast"][0] * _SIZES["ballast"][1])}
    kinds = {"string": ["string"], "blob": ["string"], "collection": _KINDS, "ballast": _KINDS[:-1]}
    return [
        Key(next(free), pick.choice(kinds[size]), size, size == "ballast" or pick.random() < 0.3)
        for size, count in counts.items()
        for _ in range(count)
    ]


def write(client, keys):
    """Keys of one set. Returns those that were stored before the first OOM."""
    groups = [[key] for key in keys if key.size != "string"]
    stored = []
    for group in filter(None, [[key for key in keys if key.size == "string"], *groups]):
        transaction = client.pipeline(transaction=True)
        for key in group:
            key.write(transaction)
        try:
            transaction.execute()
        except OutOfMemory:
            break
        stored += group
    return stored


def examine(client, keys):
    """Returns the missing keys, and a description of each wrong one."""
    strings = [key for key in keys if key.kind == "string"]
    values = dict(zip(strings, client.mget([key.name for key in strings]) if strings else (), strict=True))
    pipeline = client.pipeline(transaction=False)
    for key in keys:
        pipeline.ttl(key.name)
    missing, wrong = set(), []
    for key, ttl in zip(keys, pipeline.execute(), strict=True):
        try:
            found = list(filter(None, [values[key]])) if key in values else key.read(client)
        except ShmcacheError as error:
            wrong.append(f"the {key.kind} {key.name} cannot be read: {error!r}")
            continue
        # A key may be evicted between the two reads.
        if not found and (ttl == -2 or not client.exists(key.name)):
            missing.add(key)
        elif found != (elements := key.elements()):
            right = len(set(found) & set(elements))
            wrong.append(
                f"the {key.kind} {key.name} has {len(found)} elements, {right} of its {len(elements)}"
            )
        elif ttl != -2 and (ttl > 0) != key.has_ttl:
            wrong.append(f"the {key.kind} {key.name} has the TTL {ttl}")
    return missing, wrong
