"""All memory that a full server takes for each data type, shared and private, against `--memory`."""

import itertools
from collections.abc import Callable, Iterable, Iterator
from typing import Final, Literal

import psutil

from shmcache import Client
from shmcache.protocol.shm.names import region_name
from shmcache.protocol.shm.regions import opened

from ..common.region import DENSITY, VALUE, allocated_bytes, key_of
from ..common.results import Row
from ..common.temporary import instance

_Command = tuple[bytes | str | int | float, ...]
_Type = Callable[[bytes], Iterable[_Command]]
_WORKERS: Final = 2
_COUNTED_REGIONS: Final[tuple[Literal["data", "hints"], ...]] = ("data", "hints")
_ELEMENTS: Final = range(1000)
_SMALL: Final = range(20)
_NAMES: Final = [b"element:%06d" % number for number in _ELEMENTS]
_BATCH_WORDS: Final = 5000
_WRITTEN_LIMITS: Final = 1.5
"""So many times the limit is written of each type."""
_TTL_S: Final = 86_400
_TINY_SETS: Final = "for n = 1, 255 do redis.call('SET', KEYS[1] .. string.char(n), '', 'EX', ARGV[1]) end"
"""A script, because sending 60 million commands would take most of the benchmark's time."""
_BATCH_BYTES_MAX: Final = 1 << 20


def _flat(rows: Iterable[_Command]) -> _Command:
    return tuple(itertools.chain.from_iterable(rows))


_FIELDS: Final = _flat((name, b"value") for name in _NAMES)
_SCORED: Final = _flat(enumerate(_NAMES))
_PLACES: Final = _flat((number / 10, number / 20, name) for number, name in enumerate(_NAMES))


def _stream(key: bytes, entries: int) -> Iterator[_Command]:
    yield from [("XADD", key, "*", "field", "value")] * entries
    yield "XGROUP", "CREATE", key, "group", 0
    yield "XREADGROUP", "GROUP", "group", "consumer", "STREAMS", key, ">"


TYPES: Final[dict[str, _Type]] = {
    "strings": lambda key: [("MSET", *_flat((b"{%b}%d" % (key, n), VALUE) for n in _SMALL))],
    "tiny strings with a TTL": lambda key: [("EVAL", _TINY_SETS, 1, b"{%b}" % key[-6:], _TTL_S)],
    "hashes": lambda key: [("HSET", key, *_FIELDS)],
    "hashes with expiring fields": lambda key: [
        ("HSETEX", key, "EX", _TTL_S, "FIELDS", len(_SMALL), *_FIELDS[: 2 * len(_SMALL)])
    ],
    "sets": lambda key: [("SADD", key, *_NAMES)],
    "sets of numbers": lambda key: [("SADD", key, *_ELEMENTS)],
    "sorted sets": lambda key: [("ZADD", key, *_SCORED)],
    "geospatial indexes": lambda key: [("GEOADD", key, *_PLACES)],
    "lists": lambda key: [("RPUSH", key, *_NAMES)],
    "streams with pending entries": lambda key: _stream(key, 200),
    "streams of one entry": lambda key: [("XADD", key, "*", "field", "value")],
}
"""The commands that make one key, or a few."""


class _Server:
    def __init__(self, name: str, client: Client) -> None:
        self._name, self._client, self._numbers = name, client, itertools.count()
        supervisor = next(
            child for child in psutil.Process().children() if f"--name={name}" in child.cmdline()
        )
        self._processes = [supervisor, *supervisor.children(recursive=True)]
        self._idle_bytes = self._taken_bytes()

    def _taken_bytes(self) -> int:
        """The regions without the write logs, and the anonymous memory of all processes."""
        taken = sum(info.rss - info.shared for info in map(psutil.Process.memory_info, self._processes))
        for shard, kind in itertools.product(range(_WORKERS), _COUNTED_REGIONS):
            with opened(region_name(self._name, shard, kind)) as fd:
                taken += allocated_bytes((fd,))
        return int(taken)

    def _write(self, commands: Iterable[_Command]) -> None:
        pipeline = self._client.pipeline(transaction=False)
        for command in commands:
            pipeline.execute_command(*command)
        pipeline.execute()

    def fill(self, make: _Type, bytes_wanted: float, key_bytes: float) -> int:
        """Returns the most memory that was taken meanwhile, above that of the idle server."""
        per_batch = max(
            1, min(_BATCH_WORDS // sum(map(len, make(b"key"))), int(_BATCH_BYTES_MAX / key_bytes))
        )
        peak = 0
        for _ in range(int(bytes_wanted / key_bytes / per_batch) + 1):
            keys = map(key_of, itertools.islice(self._numbers, per_batch))
            self._write(command for key in keys for command in make(key))
            peak = max(peak, self._taken_bytes())
        return peak - self._idle_bytes

    def key_bytes(self, make: _Type) -> float:
        """What the commands for one key add to the used memory. The server must be empty, and is so again."""
        before, count = self._client.info()["used_memory"], 20
        self._write(command for number in range(count) for command in make(key_of(number)))
        added: int = self._client.info()["used_memory"] - before
        self._client.flushall()
        return added / count


def peaks(limit_bytes: int, names: Iterable[str], policy: str = DENSITY) -> dict[str, int]:
    """The most memory taken while one server is filled with each of these types in turn."""
    with (
        instance(memory=limit_bytes, workers=_WORKERS, policy=policy, pin="false") as name,
        Client(f"shm://{name}", timeout=60) as client,
    ):
        server = _Server(name, client)
        sizes = {kind: server.key_bytes(TYPES[kind]) for kind in names}
        return {kind: server.fill(TYPES[kind], _WRITTEN_LIMITS * limit_bytes, sizes[kind]) for kind in sizes}


def rows(limit_bytes: int) -> Iterator[Row]:
    """A new server for each type. Then one for all, in which LRU replaces each type by the next."""

    def row(work: str, peak: int) -> Row:
        target, note = "<= 1.05 at 1 GB", f"limit {limit_bytes / 2**20:.0f} MB"
        return Row(f"all memory taken / limit, {work}", peak / limit_bytes, "ratio", target, note=note)

    for kind in TYPES:
        yield row(kind, peaks(limit_bytes, [kind])[kind])
    yield row("all types in turn", max(peaks(limit_bytes, TYPES, "allkeys-lru").values()))
