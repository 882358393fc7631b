"""What each release has stored, as its own server wrote it: `tests/fixtures/releases/COMMIT[-KIND].xz`.

`python -m tests.support.record_release` writes these files. Each is a `Recording` in msgpack.
"""

import lzma
import os
import struct
import time
import zlib
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

import msgpack

from tests.support.instance import RunningInstance
from tests.support.values import value_of

FOLDER = Path(__file__).parents[1] / "fixtures/releases"
CACHE_PROGRAM = FOLDER / "cache_program.py"
NAME = "recorded-01"
"""The recorded instance's name. It is as long as those of test instances, which replace it."""
DATABASES = (0, 3)

FULL_MEMORY_BYTES = 8 << 20
FULL_MEMBERS = {b"%0415d" % number: number for number in range(200)}
"""Members of this size grow the most in a tree."""
FULL_SETS = [f"{{b}}:set:{number}" for number in range(52)]
FULL_STRINGS = [f"{{a}}:string:{number}" for number in range(300)]
"""The two hash tags belong to different shards, so only one shard has collections."""


@dataclass
class Recording:
    options: dict[str, Any]
    """The options with which a test starts its instance."""
    objects: dict[str, Any] = field(default_factory=dict)
    """For each object in /dev/shm, by the end of its name: its size, and its ranges that have memory."""
    runtime: dict[str, bytes] = field(default_factory=dict)
    """The files beside its sockets, likewise. Releases before 0.3.0 keep their function libraries there."""
    files: dict[str, bytes | None] = field(default_factory=dict)
    """`data/`, `archive/` and the exports, by relative path. A directory has None."""
    last: dict[str, Any] = field(default_factory=dict)
    """The `contents` of the objects and of the data directory."""
    backed_up: dict[str, Any] = field(default_factory=dict)
    """The `contents` of the archive and of the exports, which lack the last writes."""
    cached: dict[str, str] = field(default_factory=dict)
    """What the release's own `Cache` and backends returned to `CACHE_PROGRAM`."""

    @staticmethod
    def load(name: str) -> Recording:
        return Recording(**msgpack.unpackb(lzma.decompress((FOLDER / f"{name}.xz").read_bytes())))

    def save(self, name: str) -> None:
        packed = lzma.compress(msgpack.packb(asdict(self)), preset=9 | lzma.PRESET_EXTREME)
        (FOLDER / f"{name}.xz").write_bytes(packed)

    def write_files(self, folder: Path) -> None:
        for name, data in self.files.items():
            if data is None:
                (folder / name).mkdir(0o700)
            else:
                (folder / name).write_bytes(data)

    def write_memory(self, node: RunningInstance) -> None:
        """Write what survives a kill but not a reboot, as if this instance had left it."""
        for suffix, data in self.runtime.items():
            (node.folder / f"{node.name}.{suffix}").write_bytes(data)
        for suffix, (size, ranges) in self.objects.items():
            path = f"/dev/shm/shmcache.{node.name}.{suffix}"
            with open(os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600), "r+b", 0) as file:
                file.truncate(size)
                for start, data in ranges:
                    os.pwrite(file.fileno(), data, start)
                if suffix == "directory":
                    os.pwrite(file.fileno(), replaced_in_directory(file.read(), NAME, node.name), 0)


def replaced_in_directory(region: bytes, old: str, new: str) -> bytes:
    """Replace a text in both bodies of a directory region, and renew their checksums."""
    assert len(old) == len(new)
    result = bytearray(region.replace(old.encode(), new.encode()))
    (body_bytes,) = struct.unpack_from("<Q", region, 24)
    for start in (64, 64 + body_bytes):
        body = slice(start + 4, start + body_bytes)
        # Layout version 3 inverts the checksum, which this difference preserves.
        change = zlib.crc32(region[body]) ^ zlib.crc32(result[body])
        struct.pack_into("<I", result, start, struct.unpack_from("<I", region, start)[0] ^ change)
    return bytes(result)


def contents(connect) -> dict[str, Any]:
    """Every key's expiry time and value, and the function libraries.

    `connect(database)` returns a client of redis-py or of this package. Keys that have expired by this
    process's clock are left out, because the recorded server's clock is years behind.
    """
    found = {}
    for database in DATABASES:
        with connect(database) as client:
            for key in client.keys("*"):
                if not 0 < (expiry_ms := client.pexpiretime(key)) < time.time() * 1000:
                    found[f"{database} {key!r}"] = _plain([expiry_ms, *_details(client, key)])
    with connect(0) as client:
        libraries = _plain(client.execute_command("FUNCTION", "LIST", "WITHCODE"))
    return found | {"libraries": sorted(text for text in _leaves(libraries) if str(text).startswith("#!lua"))}


def _details(client, key):
    value = value_of(client, key)
    assert value is not None, key
    if isinstance(value, dict):
        return value, client.hpexpiretime(key, *sorted(value))
    return (value, client.pfcount(key)) if key.endswith(b":sketch") else (value,)


def _plain(value):
    """Lists, numbers and text, in an order that depends on neither the client nor the server."""
    match value:
        case dict():
            return sorted(map(_plain, value.items()))
        case set():
            return sorted(map(_plain, value))
        case list() | tuple():
            return list(map(_plain, value))
        case bytes():
            return value.decode("latin-1")
    return value


def _leaves(value):
    return [leaf for one in value for leaf in _leaves(one)] if isinstance(value, list) else [value]
