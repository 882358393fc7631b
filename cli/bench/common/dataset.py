"""Gigabytes of keys and values that are the same for every server, generated a batch at a time."""

import socket
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final, Self

import numpy as np
import psutil

from shmcache.errors import ShmcacheError

from .launcher import HOST, WAIT_S_MAX
from .region import key_of

GB: Final = 1 << 30
_BATCH: Final = 1000
"""The last three digits of a key are its place in the batch."""
_KEY_BYTES: Final = len(key_of(0))
_OVERHEAD_BYTES: Final = 24
"""What shmcache needs for a key in addition to its name and value; see `shmcache bench memory`."""
_PEER_OVERHEAD_BYTES: Final = 72
"""An upper estimate of the same for Redis 8 and Valkey 9."""
_SPARE_BYTES: Final = 512 << 20
"""What the host must still have available with one more server."""
_IN_FLIGHT_BYTES: Final = 1 << 20
_SAMPLE_BATCHES: Final = 50
_SAMPLE_STEP: Final = 37
_OK: Final = b"+OK\r\n"

_PLACEHOLDERS: Final = {"#": ("0", 10), "%": ("1", 9), "@": ("a", 26), "?": ("\0", 256)}
"""In a template: the first byte that can replace it, and the number of choices."""
_ITEM: Final = '{"sku":"@@@-#####","name":"@@@@@@ @@@@@","quantity":%,"price":%#.##,"in_stock":true}'
_ORDER: Final = (
    '{"id":%########,"created_at":"2026-0%-1#T1#:2#:3#Z","status":"shipped","currency":"EUR",'
    '"customer":{"id":%######,"login":"@@@@@@@@","language":"en","city":"@@@@@@@@"},'
    f'"items":[{",".join([_ITEM] * 9)}],"note":"'
)
KINDS: Final = {
    "64-json": '{"id":%#######,"user":"@@@@@@@@@","plan":"basic","score":%##.##}',
    "64-random": "?" * 64,
    # 990 bytes fit the size class of 1,024 in shmcache and in the peers, so no server wastes memory.
    "1k-json": _ORDER.ljust(988, "@") + '"}',
    "1k-random": "?" * 990,
}
"""The template of each kind of value."""


class WrongData(ShmcacheError):
    """A server lacks a key of the data set, or has another value."""


class NoMemory(ShmcacheError):
    """The host has no room for another server."""


def require_memory(needed_bytes: int, what: str) -> None:
    """Raises NoMemory, which is better than the kernel's OOM killer."""
    available = max(0, psutil.virtual_memory().available - _SPARE_BYTES)
    if needed_bytes > available:
        raise NoMemory(
            f"no memory for {what}: {needed_bytes / GB:.1f} GB needed, {available / GB:.1f} GB free"
        )


@dataclass(frozen=True)
class Dataset:
    template: str
    keys: int

    @classmethod
    def of_size(cls, template: str, gb: float) -> Self:
        """As many keys as take that much of shmcache's memory."""
        return cls(template, max(1, round(gb * GB / cls(template, 1).size_bytes)))

    @property
    def size_bytes(self) -> int:
        """What it takes in shmcache's memory, within a few percent."""
        return self.keys * (_KEY_BYTES + len(self.template) + _OVERHEAD_BYTES)

    @property
    def peer_bytes(self) -> int:
        return self.size_bytes + self.keys * (_PEER_OVERHEAD_BYTES - _OVERHEAD_BYTES)

    @property
    def memory_limit(self) -> int:
        """A `--memory` under which nothing is evicted."""
        return self.size_bytes * 9 // 8 + (256 << 20)

    @cached_property
    def _ranges(self) -> tuple[np.ndarray, np.ndarray]:
        firsts, counts = zip(*(_PLACEHOLDERS.get(one, (one, 1)) for one in self.template), strict=True)
        return np.array([ord(first) for first in firsts], np.uint8), np.array(counts, np.uint16)

    def _values(self, first: int) -> np.ndarray:
        """Those of the batch that begins with this key. None repeats, because that would compress."""
        firsts, counts = self._ranges
        noise = np.random.SFC64(first).random_raw(_BATCH * len(firsts) // 8).view(np.uint8)
        values: np.ndarray = (noise.reshape(_BATCH, -1) * counts >> 8).astype(np.uint8) + firsts
        return values[: self.keys - first]

    def commands(self) -> Iterator[np.ndarray]:
        """Batches with a SET in RESP in each row. The next batch overwrites the previous one."""
        head, width = b"*3\r\n$3\r\nSET\r\n$%d\r\n" % _KEY_BYTES, len(self.template)
        tail = b"\r\n$%d\r\n%s\r\n" % (width, bytes(width))
        batch = np.array([np.frombuffer(head + key_of(n) + tail, np.uint8) for n in range(_BATCH)])
        for first in range(0, self.keys, _BATCH):
            rows = batch[: self.keys - first]
            rows[:, len(head) : len(head) + _KEY_BYTES - 3] = np.frombuffer(key_of(first)[:-3], np.uint8)
            rows[:, -2 - width : -2] = self._values(first)
            yield rows

    def fill(self, port: int) -> None:
        """Write all keys to a Redis port. Raises WrongData, OSError."""
        with socket.create_connection((HOST, port), WAIT_S_MAX) as server, server.makefile("rb") as replies:

            def receive(count: int) -> None:
                if (found := replies.read1(len(_OK) * count) if count else b"") and b"-" not in found:
                    found += replies.read(len(_OK) * count - len(found))
                if found != _OK * count:
                    raise WrongData(f"a SET was answered with {found.replace(_OK, b'')[:200]!r}")

            unanswered = 0
            for rows in self.commands():
                server.sendall(rows.data)
                unanswered += len(rows)
                due = max(0, unanswered - _IN_FLIGHT_BYTES // rows.shape[1])
                receive(due)
                unanswered -= due
            receive(unanswered)

    @cached_property
    def sample(self) -> dict[bytes, bytes]:
        """About a thousand keys from the first batch to the last, with their values."""
        batches = np.linspace(0, (self.keys - 1) // _BATCH, _SAMPLE_BATCHES).round().astype(int).tolist()
        return {
            key_of(batch * _BATCH + at * _SAMPLE_STEP): value.tobytes()
            for batch in sorted(set(batches))
            for at, value in enumerate(self._values(batch * _BATCH)[::_SAMPLE_STEP])
        }

    def check(self, client: Any, whose: str) -> None:
        """Count the keys and compare the sample, with either library's client. Raises WrongData."""
        if (found := client.dbsize()) != self.keys:
            raise WrongData(f"{whose} has {found:,} keys instead of {self.keys:,}")
        for key, value in self.sample.items():
            if client.get(key) != value:
                raise WrongData(f"{whose} has a wrong value for {key.decode()}")
